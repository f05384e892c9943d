//! Host and path of a request. A path is matched as the laxest server would read it, or a guard on `/admin` would mean nothing.
//!
//! Servers differ in how they read `..`, backslashes, encoded slashes and broken escapes. Such a path is passed on as it is, unless one
//! of those readings could leave its route or reach other restrictions.

use orch_spec::ingress::Route;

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

/// Whether all servers read a segment as one name, or as none.
fn is_plain(segment: &str) -> bool {
    !decoded(segment).any(|byte| b"/\\\0".contains(&byte)) && name(segment).ne(*b".") && name(segment).ne(*b"..")
}

/// What all servers agree on, for a path that they read in different ways.
struct Certain {
    /// The names with which it begins.
    names: Vec<Vec<u8>>,
    /// It has `..`.
    climbs: bool,
}

fn certain(path: &str) -> Option<Certain> {
    let plain = path.split('/').position(|segment| !is_plain(segment))?;
    let mut names: Vec<Vec<u8>> = path.split('/').take(plain).map(|it| name(it).collect()).collect();
    let rest: Vec<u8> = path.split('/').skip(plain).flat_map(|it| decoded(it).chain(*b"/")).collect();
    let pieces =
        || rest.split(|byte| b"/\\".contains(byte)).map(|it| it.split(|byte| *byte == b';').next().unwrap_or(it));
    // A server that does not split `a%2Fb` takes it for no name of a route. One that meets NUL or a broken escape may make anything of it.
    names.extend(pieces().next().filter(|first| !first.contains(&0) && !matches!(*first, b"." | b"..")).map(Vec::from));
    names.retain(|name| !name.is_empty());
    let is_up = |piece: &&[u8]| *piece == b".." || piece.contains(&0) && piece.starts_with(b".");
    let climbs = pieces().filter(is_up).count();
    names.truncate(names.len().saturating_sub(climbs));
    Some(Certain { names, climbs: climbs > 0 })
}

/// The route of a path.
#[derive(Debug, PartialEq, Eq)]
pub enum Choice<'p, E> {
    /// This one, and what follows its prefix.
    Route(E, &'p str),
    /// None has it.
    None,
    /// It depends on the server whether the path stays in its route, or which restrictions it has.
    Ambiguous,
}

/// The order of the routes of a host: the longest path first, and a restricted one before another.
pub fn precedence(route: &Route) -> impl Ord + use<> {
    std::cmp::Reverse((route.path.len(), route.is_restricted()))
}

/// Chooses among the routes of a host, which are in the order of [`precedence`].
pub fn choose<'e, 'p, E>(entries: &'e [E], route: impl Fn(&E) -> &Route, path: &'p str) -> Choice<'p, &'e E> {
    // Many frameworks take `/ADMIN` for `/admin`.
    let mut matching =
        entries.iter().filter_map(|it| Some((it, strip_prefix(path, &route(it).path, route(it).is_restricted())?)));
    let Some((mut chosen, mut rest)) = matching.next() else { return Choice::None };
    // A strict server does not take `/api/;x/public` for `/api/public`, so the restriction of `/api` holds.
    if !route(chosen).is_restricted() && path.strip_suffix(rest) != Some(&route(chosen).path) {
        (chosen, rest) = matching.find(|(it, _)| route(it).is_restricted()).unwrap_or((chosen, rest));
    }
    let Some(Certain { names, climbs }) = certain(path) else { return Choice::Route(chosen, rest) };
    let own = route(chosen);
    let is_other_guard = |other: &&Route| other.is_restricted() && other.restrictions() != own.restrictions();
    // The service of `forward_auth` has rules for paths, too.
    if depth(own) > names.len()
        || climbs && own.forward_auth.is_some()
        || entries.iter().map(&route).filter(is_other_guard).any(|other| may_reach(&names, own, other))
    {
        return Choice::Ambiguous;
    }
    Choice::Route(chosen, rest)
}

/// Whether a server may take a path for one of the route `other`, although [`choose`] has given it to `own`. The `deny` and the
/// `rate_limit` of that route then hold, too.
pub(crate) fn may_mean(path: &str, own: &Route, other: &Route) -> bool {
    let is_spelled_as_own = path.starts_with(&own.path);
    let is_overruled = is_spelled_as_own && depth(other) < depth(own);
    if !is_overruled && strip_prefix(path, &other.path, true).is_some() {
        return true;
    }
    certain(path).is_some_and(|certain| may_reach(&certain.names, own, other))
}

/// Whether a path that begins with these names may lead into a route below its own.
fn may_reach(names: &[Vec<u8>], own: &Route, other: &Route) -> bool {
    let mut pairs = other.path.split('/').filter(|segment| !segment.is_empty()).zip(names);
    depth(other) > depth(own) && pairs.all(|(wanted, name)| name.eq_ignore_ascii_case(wanted.as_bytes()))
}

fn depth(route: &Route) -> usize {
    route.path.split('/').filter(|segment| !segment.is_empty()).count()
}

/// A path with its query, with escapes for the bytes that hyper does not take; `None` if it has none. Browsers escape them, too.
pub fn escape(target: &[u8]) -> Option<Vec<u8>> {
    if target.iter().all(|byte| !matches!(byte, b'"' | b'<' | b'>' | b'`' | 0x80..)) {
        return None;
    }
    let (query, is_text) = (target.iter().position(|byte| *byte == b'?'), std::str::from_utf8(target).is_ok());
    let mut escaped = Vec::with_capacity(target.len());
    for (at, &byte) in target.iter().enumerate() {
        match (byte, query.is_some_and(|query| at > query), is_text) {
            (b'<' | b'>', ..) | (b'"', true, _) | (b'`', false, _) | (0x80.., _, false) => {
                escaped.extend(format!("%{byte:02X}").bytes())
            }
            _ => escaped.push(byte),
        }
    }
    (escaped.len() > target.len()).then_some(escaped)
}

/// What follows a prefix of whole segments: nothing, or a path.
fn strip_prefix<'p>(mut path: &'p str, prefix: &str, ignores_case: bool) -> Option<&'p str> {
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

    /// The path of the chosen route, where those with `!` are restricted.
    fn chosen(routes: &[&str], path: &str) -> String {
        let route = |text: &&str| Route {
            path: text.trim_end_matches('!').to_owned(),
            allow: text.ends_with('!').then(Vec::new),
            ..Route::default()
        };
        let mut routes: Vec<Route> = routes.iter().map(route).collect();
        routes.sort_by_key(precedence);
        match choose(&routes, |it| it, path) {
            Choice::Route(route, _) => route.path.clone(),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn odd_paths_pass_where_they_can_reach_no_other_restrictions() {
        for path in
            ["/@acme%2flib", "/api/queues/%2F/q", "/b/dir%5Cx", "/b/a\\b", "/b/c/..;x", "/b/./x", "/b/100%", "/b/%00"]
        {
            for routes in [&["/"][..], &["/!"], &["/", "/admin!"], &["/!", "/admin"], &["/!", "/admin!"]] {
                assert_eq!(chosen(routes, path), "/", "{routes:?} {path}");
            }
        }
        assert_eq!(
            ["/api/a%2Fb", "/api/a/../b", "/api/../b", "/api/a%2F..%2F..%2Fb"].map(|it| chosen(&["/api"], it)),
            ["/api", "/api", "Ambiguous", "Ambiguous"]
        );
    }

    #[test]
    fn bytes_are_escaped_only_where_hyper_would_refuse_them() {
        assert_eq!(escape(b"/\"`<?up{job=\"a\"}>`\xe9").unwrap(), b"/\"%60%3C?up{job=%22a%22}%3E`%E9");
        assert_eq!(escape("/é?é=|%zz".as_bytes()), None);
        for byte in 0x21..=0xff {
            let target = [b'/', byte, b'?', byte];
            let is_taken = hyper::Uri::try_from(escape(&target).unwrap_or(target.into())).is_ok();
            assert!(is_taken || byte == 0x7f, "{byte}");
        }
    }

    #[test]
    fn every_spelling_of_a_guarded_path_is_matched_or_refused() {
        for path in ["/admin", "//admin/", "/%61dmin/x", "/ADMIN", "/admin;a=b/x", "/;/admin", "/admin/a%2Fb"] {
            assert_eq!(chosen(&["/", "/admin!"], path), "/admin", "{path}");
        }
        for path in [
            "/x/../admin",
            "/./admin",
            "/x/%2e%2E/admin",
            "/x/..;/admin",
            "/%2fadmin",
            "/\\admin",
            "/admin%00",
            "/admin%2Fx",
            "/%zz",
            "/%2",
        ] {
            assert_eq!(chosen(&["/", "/admin!"], path), "Ambiguous", "{path}");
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
