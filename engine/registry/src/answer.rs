//! Converts a registry's refusal (error documents, plain texts, headers) into a [`Failure`].

use std::time::Duration;

use reqwest::StatusCode;
use reqwest::header::{HeaderMap, RETRY_AFTER};
use serde::Deserialize;

use crate::failure::Failure;

/// Characters of a registry's message that are shown. Docker Hub's longest message has 160.
const MAX_MESSAGE_CHARS: usize = 300;

/// The missing object in the message for an unknown repository.
pub(crate) const MISSING_REPOSITORY: &str = "a repository of this name";

/// Retry delay for a registry that reports too many requests without a time.
const THROTTLE_DELAY: Duration = Duration::from_secs(1);

/// `{"errors":[{"code":"…","message":"…"}]}`, or the same fields without the list, as token servers send them.
#[derive(Deserialize)]
struct ErrorDocument {
    #[serde(default)]
    errors: Vec<ErrorEntry>,
    #[serde(default)]
    details: Option<String>,
    #[serde(default)]
    message: Option<String>,
    #[serde(default)]
    error_description: Option<String>,
    #[serde(default)]
    error: Option<serde_json::Value>,
}

#[derive(Deserialize)]
struct ErrorEntry {
    #[serde(default)]
    code: Option<String>,
    #[serde(default)]
    message: Option<String>,
}

/// Makes foreign text safe for a terminal and short enough for a message.
pub(crate) fn printable(text: &str) -> String {
    let mut shown = String::new();
    for word in text.split_whitespace() {
        if !shown.is_empty() {
            shown.push(' ');
        }
        // Beside control characters, those that change the direction of the text around them.
        let hidden = |c: &char| {
            c.is_control()
                || matches!(c, '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
        };
        shown.extend(word.chars().filter(|c| !hidden(c)));
        if shown.chars().count() > MAX_MESSAGE_CHARS {
            return shown.chars().take(MAX_MESSAGE_CHARS).chain(['…']).collect();
        }
    }
    shown
}

/// The registry's message, or the name of the status when it has none.
pub(crate) fn said(status: StatusCode, body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let words = match serde_json::from_str::<ErrorDocument>(&text) {
        Ok(document) => words_of(document),
        // The page of a proxy or a web server in between: its markup does not help people.
        Err(_) if text.trim_start().starts_with('<') => title(&text).unwrap_or_default().to_owned(),
        Err(_) => text.into_owned(),
    };
    let words = printable(&words);
    if words.is_empty() { status.canonical_reason().unwrap_or("no reason given").to_owned() } else { words }
}

fn words_of(document: ErrorDocument) -> String {
    let entries: Vec<String> = document
        .errors
        .into_iter()
        .map(|entry| match (entry.code, entry.message) {
            (Some(code), Some(message)) => format!("{}: {message}", code.to_ascii_lowercase()),
            (code, message) => message.or(code).unwrap_or_default(),
        })
        .collect();
    if !entries.is_empty() {
        return entries.join("; ");
    }
    let error = document.error.map(|error| error.as_str().map_or_else(|| error.to_string(), str::to_owned));
    document.details.or(document.message).or(document.error_description).or(error).unwrap_or_default()
}

fn title(page: &str) -> Option<&str> {
    let lower = page.to_ascii_lowercase();
    let start = lower.find("<title>")? + "<title>".len();
    let end = start + lower[start..].find("</title>")?;
    page.get(start..end)
}

/// The failure that an answer means. `what` is the requested object, `user` the login.
pub(crate) fn failure(
    host: &str,
    what: &str,
    user: Option<&str>,
    status: StatusCode,
    headers: &HeaderMap,
    body: &[u8],
) -> Failure {
    let said = said(status, body);
    let host = host.to_owned();
    match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
            Failure::Login { host, user: user.map(str::to_owned), said }
        }
        StatusCode::NOT_FOUND => {
            let what = if said.starts_with("name_unknown") { MISSING_REPOSITORY } else { what };
            Failure::Missing { host, what: what.to_owned(), advice: None }
        }
        StatusCode::TOO_MANY_REQUESTS => rate_limit(host, user, headers, said),
        // Go's servers answer so when they expect TLS.
        StatusCode::BAD_REQUEST if said.contains("HTTP request to an HTTPS server") => Failure::Answer {
            host,
            status: status.as_u16(),
            said: format!("{said}; it is configured as a registry without TLS, but has it"),
        },
        _ => Failure::Answer { host, status: status.as_u16(), said },
    }
}

fn rate_limit(host: String, user: Option<&str>, headers: &HeaderMap, said: String) -> Failure {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).map(printable);
    let limit =
        text("ratelimit-limit").and_then(|value| window(&value)).map(|limit| match text("docker-ratelimit-source") {
            Some(source) => format!("{limit} for {source}"),
            None => limit,
        });
    let login = crate::login::canonical_host(&host);
    let advice = match user {
        None => format!("log in with `orch login {login}`, or configure a mirror in /etc/orch/registries.toml"),
        Some(_) => "wait, or configure a mirror in /etc/orch/registries.toml".to_owned(),
    };
    // A quota takes hours to recover. Other limits are per second, and often have no retry time.
    let quota = limit.is_some() || said.contains("pull rate limit");
    let retry_after = retry_after(headers).or_else(|| (!quota).then_some(THROTTLE_DELAY));
    Failure::RateLimit { host, limit, said, retry_after, is_anonymous: user.is_none(), advice }
}

/// `100;w=21600` → `100 in 6 h`.
fn window(value: &str) -> Option<String> {
    let (count, rest) = value.split_once(';')?;
    let seconds: u64 = rest.trim().strip_prefix("w=")?.parse().ok()?;
    Some(match seconds {
        s if s % 3600 == 0 => format!("{count} in {} h", s / 3600),
        s if s % 60 == 0 => format!("{count} in {} min", s / 60),
        s => format!("{count} in {s} s"),
    })
}

/// `Retry-After` in seconds or as a date.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = value.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let date = jiff::fmt::rfc2822::parse(value).ok()?.timestamp();
    Some(Duration::from_secs(date.duration_since(jiff::Timestamp::now()).as_secs().max(0).unsigned_abs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_of_a_registry_are_found_in_any_form() {
        for (body, words) in [
            (
                r#"{"errors":[{"code":"DENIED","message":"requested access to the resource is denied"}]}"#,
                "denied: requested access to the resource is denied",
            ),
            (r#"{"errors":[{"message":"a"},{"code":"B"}]}"#, "a; B"),
            (r#"{"details":"incorrect username or password"}"#, "incorrect username or password"),
            (r#"{"error":"invalid_grant","error_description":"expired"}"#, "expired"),
            ("Too Many Requests (HAP429)\n", "Too Many Requests (HAP429)"),
            ("<html><head><title>413 Request Entity Too Large</title></head></html>", "413 Request Entity Too Large"),
            ("\u{1b}[31mred\u{1b}[0m\u{202e}\r\nline", "[31mred[0m line"),
            ("", "Forbidden"),
            ("[1]", "[1]"),
        ] {
            assert_eq!(said(StatusCode::FORBIDDEN, body.as_bytes()), words);
        }
        assert!(said(StatusCode::FORBIDDEN, "x".repeat(5000).as_bytes()).len() < 400);
    }

    #[test]
    fn a_rate_limit_names_its_window_its_source_and_the_way_out() {
        let mut headers = HeaderMap::new();
        headers.insert("ratelimit-limit", "100;w=21600".parse().unwrap());
        headers.insert("docker-ratelimit-source", "203.0.113.9".parse().unwrap());
        let body = br#"{"errors":[{"code":"TOOMANYREQUESTS","message":"You have reached your unauthenticated pull rate limit."}]}"#;
        let failure = failure("registry-1.docker.io", "", None, StatusCode::TOO_MANY_REQUESTS, &headers, body);
        let text = failure.to_string();
        for part in ["100 in 6 h for 203.0.113.9", "pull rate limit", "`orch login docker.io`", "mirror"] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!failure.is_transient());
    }

    #[test]
    fn retry_after_is_read_in_both_forms() {
        let with = |value: &str| retry_after(&HeaderMap::from_iter([(RETRY_AFTER, value.parse().unwrap())]));
        assert_eq!(with("7"), Some(Duration::from_secs(7)));
        assert_eq!(with("Wed, 21 Oct 2015 07:28:00 GMT"), Some(Duration::ZERO));
        assert_eq!(with("soon"), None);
    }
}
