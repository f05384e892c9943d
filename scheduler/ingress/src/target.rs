//! Host and path of a request. A path is matched as the laxest server would read it, or a guard on `/admin` would mean nothing.

/// The longest name of DNS.
const MAX_HOST_BYTES: usize = 253;

/// The name in a `Host` header, in lower case, without port and final dot; `None` if it is malformed.
pub fn host(header: &str) -> Option<String> {
    let (name, port) = header.rsplit_once(':').filter(|_| !header.ends_with(']')).unwrap_or((header, ""));
    let name = name.strip_suffix('.').unwrap_or(name);
    let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    let is_address = || {
        name.strip_prefix('[')
            .and_then(|it| it.strip_suffix(']'))
            .is_some_and(|it| it.parse::<std::net::Ipv6Addr>().is_ok())
    };
    let is_valid = (1..=MAX_HOST_BYTES).contains(&name.len()) && (is_name || is_address());
    (is_valid && port.bytes().all(|byte| byte.is_ascii_digit())).then(|| name.to_ascii_lowercase())
}

/// The bytes of a segment. A malformed escape gives 0.
fn decoded(segment: &str) -> impl Iterator<Item = u8> {
    let mut bytes = segment.bytes();
    std::iter::from_fn(move || {
        let first = bytes.next()?;
        let mut digit = || u8::try_from(char::from(bytes.next()?).to_digit(16)?).ok();
        Some(if first == b'%' { digit().zip(digit()).map_or(0, |(high, low)| high << 4 | low) } else { first })
    })
}

/// The same without parameters, which Java's servers ignore.
fn name(segment: &str) -> impl Iterator<Item = u8> {
    decoded(segment).take_while(|byte| *byte != b';')
}

/// Whether all servers split a path into the same segments: it has no `.` or `..`, no backslash, and no encoded slash or NUL.
pub fn is_unambiguous(path: &str) -> bool {
    let is_plain = |it| !decoded(it).any(|byte| b"/\\\0".contains(&byte)) && name(it).ne(*b".") && name(it).ne(*b"..");
    path.starts_with('/') && path.split('/').all(is_plain)
}

/// What follows a prefix of whole segments: nothing, or a path.
pub fn strip_prefix<'p>(mut path: &'p str, prefix: &str, ignores_case: bool) -> Option<&'p str> {
    let fold = |byte: u8| if ignores_case { byte.to_ascii_lowercase() } else { byte };
    for wanted in prefix.split('/').filter(|segment| !segment.is_empty()) {
        let mut segment = "";
        while name(segment).next().is_none() {
            let rest = path.strip_prefix('/')?;
            (segment, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        }
        if name(segment).map(fold).ne(wanted.bytes().map(fold)) {
            return None;
        }
    }
    Some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_a_guarded_path_is_matched_or_refused() {
        for path in ["/admin", "//admin/", "/%61dmin/x", "/ADMIN", "/admin;a=b/x", "/;/admin"] {
            assert!(is_unambiguous(path) && strip_prefix(path, "/admin", true).is_some(), "{path}");
        }
        for path in [
            "/x/../admin",
            "/./admin",
            "/x/%2e%2E/admin",
            "/x/..;/admin",
            "/%2fadmin",
            "/\\admin",
            "/admin%00",
            "/%zz",
            "/%2",
            "*",
        ] {
            assert!(!is_unambiguous(path), "{path}");
        }
        assert_eq!(
            ["/a/b", "/a/b/c/", "/a/bc", "/a", "/A/b"].map(|it| strip_prefix(it, "/a/b", false)),
            [Some(""), Some("/c/"), None, None, None]
        );
    }

    #[test]
    fn hosts_have_one_form() {
        assert_eq!(["A.test.:80", "[::1]", "[::1]:8"].map(|it| host(it).unwrap()), ["a.test", "[::1]", "[::1]"]);
        assert!(
            ["", "a.test:x", "a.test:80@b.test", "a b", "*.test", "b.test/.a.test"].iter().all(|it| host(it).is_none())
        );
    }
}
