//! `WWW-Authenticate`: the authentication that a registry requires.

/// One way to authenticate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Challenge {
    /// A token of the server at `realm`.
    Bearer {
        realm: String,
        service: Option<String>,
        /// `repository:NAME:pull`, several separated by spaces.
        scope: Option<String>,
    },
    /// User and password with each request.
    Basic,
}

/// Longest header that is parsed. Real ones have some hundred bytes.
const MAX_HEADER_BYTES: usize = 8 << 10;

/// The challenge to answer, of all headers of a response: a token before a password.
pub(crate) fn choose<'a>(headers: impl IntoIterator<Item = &'a str>) -> Option<Challenge> {
    let mut challenges: Vec<Challenge> = headers.into_iter().flat_map(parse).collect();
    let bearer = challenges.iter().position(|challenge| matches!(challenge, Challenge::Bearer { .. }));
    match bearer {
        Some(at) => Some(challenges.swap_remove(at)),
        None => challenges.pop(),
    }
}

/// All challenges of one header that this client can answer.
fn parse(header: &str) -> Vec<Challenge> {
    let mut rest = Scanner(&header[..header.floor_char_boundary(MAX_HEADER_BYTES)]);
    let mut found: Vec<(String, Vec<(String, String)>)> = Vec::new();
    while let Some(word) = rest.word() {
        // `name=value` is a parameter of the last scheme, a word alone the next scheme.
        if rest.skip_char('=') {
            let value = rest.value();
            if let Some((_, parameters)) = found.last_mut() {
                parameters.push((word, value));
            }
        } else {
            found.push((word, Vec::new()));
        }
    }
    found.into_iter().filter_map(|(scheme, parameters)| challenge(&scheme, &parameters)).collect()
}

fn challenge(scheme: &str, parameters: &[(String, String)]) -> Option<Challenge> {
    let get = |name: &str| {
        let found = parameters.iter().find(|(key, _)| key == name).map(|(_, value)| value.clone());
        found.filter(|value| !value.is_empty())
    };
    match scheme {
        "basic" => Some(Challenge::Basic),
        "bearer" => Some(Challenge::Bearer { realm: get("realm")?, service: get("service"), scope: get("scope") }),
        _ => None,
    }
}

struct Scanner<'a>(&'a str);

impl Scanner<'_> {
    /// The next word in lower case, after blanks and commas.
    fn word(&mut self) -> Option<String> {
        let separator = |c: char| c.is_ascii_whitespace() || c == ',' || c == '=' || c == '"';
        self.0 = self.0.trim_start_matches(separator);
        let end = self.0.find(separator).unwrap_or(self.0.len());
        let (word, rest) = self.0.split_at(end);
        self.0 = rest;
        (!word.is_empty()).then(|| word.to_ascii_lowercase())
    }

    /// Whether this character comes next; blanks before and after it are allowed.
    fn skip_char(&mut self, wanted: char) -> bool {
        match self.0.trim_start().strip_prefix(wanted) {
            Some(rest) => {
                self.0 = rest.trim_start();
                true
            }
            None => false,
        }
    }

    /// A value, quoted or not.
    fn value(&mut self) -> String {
        let Some(quoted) = self.0.strip_prefix('"') else {
            let end = self.0.find(|c: char| c.is_ascii_whitespace() || c == ',').unwrap_or(self.0.len());
            let (value, rest) = self.0.split_at(end);
            self.0 = rest;
            return value.to_owned();
        };
        let mut value = String::new();
        let mut characters = quoted.char_indices();
        while let Some((at, c)) = characters.next() {
            match c {
                '"' => {
                    self.0 = &quoted[at + 1..];
                    return value;
                }
                '\\' => value.extend(characters.next().map(|(_, escaped)| escaped)),
                c => value.push(c),
            }
        }
        self.0 = "";
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bearer(realm: &str, service: Option<&str>, scope: Option<&str>) -> Option<Challenge> {
        let own = |text: Option<&str>| text.map(str::to_owned);
        Some(Challenge::Bearer { realm: realm.into(), service: own(service), scope: own(scope) })
    }

    #[test]
    fn challenges_of_real_registries_are_understood() {
        let hub = r#"Bearer realm="https://auth.docker.io/token",service="registry.docker.io",scope="repository:library/busybox:pull""#;
        let pull = Some("repository:library/busybox:pull");
        assert_eq!(choose([hub]), bearer("https://auth.docker.io/token", Some("registry.docker.io"), pull));
        for (headers, expected) in [
            (vec![r#"bearer REALM="https://a.test/t""#], bearer("https://a.test/t", None, None)),
            (vec![r#"Basic realm="x""#, r#"Bearer realm="https://a.test/t""#], bearer("https://a.test/t", None, None)),
            (
                vec![r#"Basic realm="x", Bearer realm="https://a.test/t" , service=plain"#],
                bearer("https://a.test/t", Some("plain"), None),
            ),
            (
                vec![
                    r#"Bearer realm="https://a.test/\"t\"",scope="a:b:pull c:d:pull,push",error="insufficient_scope""#,
                ],
                bearer("https://a.test/\"t\"", None, Some("a:b:pull c:d:pull,push")),
            ),
            (vec!["Basic"], Some(Challenge::Basic)),
            (vec!["Negotiate", r#"Basic realm="a, b=c""#], Some(Challenge::Basic)),
            (vec!["Negotiate"], None),
            (vec!["Bearer service=x"], None),
            (vec![""], None),
        ] {
            assert_eq!(choose(headers.iter().copied()), expected, "{headers:?}");
        }
    }

    #[test]
    fn no_header_makes_the_parser_fail_or_hang() {
        // A small generator instead of a library: the same headers at each run, made of the characters that matter.
        const PIECES: [&str; 14] =
            ["Bearer", "Basic", " ", ",", "=", "\"", "\\", "realm", "scope", "é", "\t", "x:y:pull", "\\\"", "  "];
        let mut state = 7u32;
        for _ in 0..20_000 {
            let mut header = String::new();
            for _ in 0..state % 13 + 1 {
                state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                header.push_str(PIECES[(state >> 16) as usize % PIECES.len()]);
            }
            let _ = choose([header.as_str()]);
            state = state.wrapping_add(1);
        }
    }

    #[test]
    fn a_long_header_is_cut() {
        // The limit falls between two characters, then inside one.
        for head in ["Bearer realm=\"", "Bearer  realm=\""] {
            let header = format!("{head}{}\",service=late", "é".repeat(MAX_HEADER_BYTES));
            let realm = "é".repeat((MAX_HEADER_BYTES - head.len()) / 2);
            assert_eq!(choose([header.as_str()]), bearer(&realm, None, None));
        }
    }
}
