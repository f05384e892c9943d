//! The host names of routes.

/// The domains that no public CA certifies. The local one is limited to them.
pub const LOCAL_DOMAINS: [&str; 5] = [LOCALHOST, "test", "internal", "local", "home.arpa"];
const LOCALHOST: &str = "localhost";
/// The limits of DNS.
const MAX_NAME_BYTES: usize = 253;
const MAX_LABEL_BYTES: usize = 63;

/// A host name in lower case, without a final dot.
///
/// # Errors
/// Why it is none.
pub fn parse(text: &str) -> Result<String, String> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let is_label = |label: &str| {
        (1..=MAX_LABEL_BYTES).contains(&label.len())
            && label.bytes().all(|letter| letter.is_ascii_alphanumeric() || b"-_".contains(&letter))
            && label.trim_matches('-') == label
    };
    if name.len() <= MAX_NAME_BYTES && name.strip_prefix("*.").unwrap_or(&name).split('.').all(is_label) {
        return Ok(name);
    }
    let help = if text.is_ascii() {
        "write one such as shop.example.com, without scheme, port or path"
    } else {
        "write its `xn--` form"
    };
    Err(format!("{text:?} is no host name; {help}"))
}

fn is_in(host: &str, domain: &str) -> bool {
    host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// Whether the local CA certifies it.
pub fn is_local(host: &str) -> bool {
    LOCAL_DOMAINS.iter().any(|domain| is_in(host, domain))
}

/// Whether only the host itself may reach it.
pub fn is_localhost(host: &str) -> bool {
    is_in(host, LOCALHOST)
}

/// Whether a CA can check it by HTTP: it is no wildcard, no address and no single label.
pub(super) fn is_public(host: &str) -> bool {
    !host.contains(['*', '_']) && host.rsplit_once('.').is_some_and(|(_, last)| last.parse::<u64>().is_err())
}

/// The wildcard that covers a name.
pub fn wildcard(host: &str) -> Option<String> {
    host.split_once('.').filter(|(label, _)| !label.is_empty()).map(|(_, rest)| format!("*.{rest}"))
}

/// Whether one request could be for both: they are equal, or one is the wildcard of the other.
pub fn overlap(one: &str, other: &str) -> bool {
    let covers = |wide: &str, narrow: &str| wildcard(narrow).is_some_and(|wildcard| wildcard == wide);
    one == other || covers(one, other) || covers(other, one)
}

/// The name in a copy of its stack. Like the ports of a copy, it is not served to other machines.
pub(crate) fn in_copy(host: &str, copy: &str) -> String {
    let own =
        host.strip_suffix(LOCALHOST).filter(|_| is_localhost(host)).map_or_else(|| format!("{host}."), str::to_owned);
    format!("{own}{}.{LOCALHOST}", copy.trim_end_matches('-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_local_by_whole_labels() {
        assert!(["a.test", "*.a.home.arpa", "localhost"].into_iter().all(is_local));
        assert!(!["a.contest", "test.example.com", "notlocalhost"].into_iter().any(is_local));
        assert!(!["*.example.com", "192.0.2.1", "shop"].into_iter().any(is_public));
    }

    #[test]
    fn copies_get_names_below_localhost() {
        let names = ["a.example.com", "*.a.localhost", "localhost"].map(|host| in_copy(host, "fix"));
        assert_eq!(names, ["a.example.com.fix.localhost", "*.a.fix.localhost", "fix.localhost"]);
    }
}
