//! What the proxy reads of a request by itself, and the SYN that wakes a container.

use orch_ingress::target::Choice;
use orch_ingress::{headers, http1, http2, target};
use orch_spec::ingress::Route;

use crate::idle::syn::Syn;

/// The pieces of which [`path`] makes paths.
const PIECES: [&str; 20] = [
    "/", "/", "/", "/a", "/b", "/..", "a", "b", "A", "x", ".", "..", ";", "%2F", "\\", "%5C", "%2e", "%61", "%00", "%z",
];
/// The routes of hosts. Equal letters after `!` are equal restrictions.
const HOSTS: [&[&str]; 6] =
    [&["/"], &["/", "/a!p"], &["/", "/a/b!p"], &["/!p", "/a"], &["/a"], &["/", "/a!p", "/a/b", "/a/b/a!q"]];

/// The habits of a server, as bits.
#[derive(Clone, Copy, Debug)]
struct Server(u8);

impl Server {
    const DECODES_FIRST: u8 = 1;
    const SPLITS_AT_BACKSLASH: u8 = 2;
    const DROPS_PARAMETERS_FIRST: u8 = 4;
    const DROPS_PARAMETERS_LAST: u8 = 8;
    const RESOLVES_DOTS: u8 = 16;
    const MERGES_SLASHES: u8 = 32;
    const ENDS_AT_NUL: u8 = 64;
    const IGNORES_CASE: u8 = 128;

    fn does(self, habit: u8) -> bool {
        self.0 & habit != 0
    }

    /// The segments of a path of [`PIECES`].
    fn read(self, path: &str) -> Vec<String> {
        let escapes = [("%2F", "/"), ("%5C", "\\"), ("%2e", "."), ("%61", "a"), ("%00", "\0")];
        let decode =
            |text: &str| escapes.iter().fold(text.to_owned(), |text, (escape, byte)| text.replace(escape, byte));
        let before = |text: &str, end: char, habit| {
            text.split(end).next().filter(|_| self.does(habit)).unwrap_or(text).to_owned()
        };
        let path =
            path.split('/').map(|it| before(it, ';', Self::DROPS_PARAMETERS_FIRST)).collect::<Vec<_>>().join("/");
        let path = before(&if self.does(Self::DECODES_FIRST) { decode(&path) } else { path }, '\0', Self::ENDS_AT_NUL);
        let mut segments = Vec::new();
        for segment in path[1..].split(|it| it == '/' || it == '\\' && self.does(Self::SPLITS_AT_BACKSLASH)) {
            match before(&decode(segment), ';', Self::DROPS_PARAMETERS_LAST).as_str() {
                "" if self.does(Self::MERGES_SLASHES) => {}
                "." if self.does(Self::RESOLVES_DOTS) => {}
                ".." if self.does(Self::RESOLVES_DOTS) => drop(segments.pop()),
                name if self.does(Self::IGNORES_CASE) => segments.push(name.to_lowercase()),
                name => segments.push(name.to_owned()),
            }
        }
        segments
    }
}

/// No server reads a path that is passed on as one of other restrictions, and a host with one route for all paths passes each.
pub(crate) fn path(input: &[u8]) -> bool {
    let path: String =
        ["/"].into_iter().chain(input.iter().take(12).map(|it| PIECES[usize::from(*it) % PIECES.len()])).collect();
    let readings: std::collections::BTreeMap<_, _> =
        (0..=u8::MAX).map(|it| (Server(it).read(&path), Server(it))).collect();
    let mut is_plain = true;
    for host in HOSTS {
        let route = |text: &&str| {
            let (path, users) =
                text.split_once('!').map_or((*text, None), |(path, users)| (path, Some(users.to_owned())));
            Route { path: path.to_owned(), basic_auth: users, ..Route::default() }
        };
        let mut routes: Vec<Route> = host.iter().map(route).collect();
        routes.sort_by_key(target::precedence);
        let Choice::Route(chosen, _) = target::choose(&routes, |it| it, &path) else {
            assert!(host != ["/"], "{path} is refused without a reason");
            is_plain &= !host[0].starts_with("/!") && host[0] != "/";
            continue;
        };
        for (segments, server) in &readings {
            let has = |route: &&Route| {
                segments.starts_with(&Vec::from_iter(route.path.split_terminator('/').skip(1).map(str::to_owned)))
            };
            // A restricted route also takes the spellings of its path that a strict server leaves to a shorter one.
            let read =
                routes.iter().find(has).filter(|it| !chosen.is_restricted() || it.path.len() > chosen.path.len());
            let is_passed = read.is_some_and(|it| it.is_restricted() && it.restrictions() != chosen.restrictions());
            assert!(!is_passed, "{server:?} reads {path} as {segments:?}, but of {host:?} it gets {}", chosen.path);
        }
    }
    is_plain
}

pub(crate) fn path_seeds() -> Vec<Vec<u8>> {
    vec![vec![6, 4, 3], vec![9, 4, 13, 9], vec![6, 12, 4, 0, 9], vec![9, 3, 5, 4]]
}

/// What hyper and h2 get does not depend on how the bytes arrive, as long as it is no refusal.
pub(crate) fn stream(input: &[u8]) -> bool {
    // A line is judged at its end at the latest.
    let lines = [input, b"\n"].concat();
    let whole = http1::checked([&lines[..]].into_iter());
    let is_refused = whole.windows(17).any(|it| it == b"Connection: close");
    assert!(is_refused || http1::checked(lines.chunks(3)) == whole);
    let frames = [&[0; 24], input].concat();
    assert!(http2::checked(frames.chunks(3)) == http2::checked([&frames[..]].into_iter()));
    !is_refused || input.first() == Some(&0)
}

pub(crate) fn stream_seeds() -> Vec<Vec<u8>> {
    vec![
        b"PUT /?a=\"b\" HTTP/1.1\r\nContent-Length: 3\r\n\r\nabcGET /<\xe9 HTTP/1.0\r\n\r\n".into(),
        b"PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n2;x\r\nab\r\n0\r\nA: b\r\n\r\nGET /?> HTTP/1.1\r\n\r\n".into(),
        b"\0\0\x08\x01\x04\0\0\0\x01\x82\x04\x04/?\"a\x87\0\0\x09\x01\x04\0\0\0\x03\x82\x44\x85\x63\xfc\xfe\x47\xff\x87".into(),
    ]
}

/// Two lines: `Host` and `X-Forwarded-For`.
pub(crate) fn head(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    let mut lines = text.lines();
    let [host, forwarded] = [(); 2].map(|()| lines.next().unwrap_or_default());
    assert!(target::host(host).is_none_or(|name| !name.contains(['/', '@', '\\', ' ', '*'])));
    let (proxy, client) = (std::net::IpAddr::from([10, 0, 0, 1]), [192, 0, 2, 1].into());
    let values = [forwarded.as_bytes(), b"192.0.2.1"].into_iter();
    assert_eq!(headers::client(proxy, values, &[proxy.into()]), Some(client), "no claim of a client counts");
    headers::client(proxy, [forwarded.as_bytes()].into_iter(), &[proxy.into()]);
    target::host(host).is_some()
}

pub(crate) fn head_seeds() -> Vec<Vec<u8>> {
    ["shop.test:80\n10.0.0.1", "[::1]\n[::2]:1, x"].map(Vec::from).into()
}

pub(crate) fn syn(input: &[u8]) -> bool {
    Syn::parse(input).inspect(|syn| assert_eq!(Syn::parse(&syn.packet).as_ref(), Some(syn))).is_some()
}

pub(crate) fn syn_seeds() -> Vec<Vec<u8>> {
    vec![
        [&[0x45, 0, 0, 40, 0, 0, 0, 0, 64, 6][..], &[1; 30]].concat(),
        [&[0x60, 0, 0, 0, 0, 21, 6, 64][..], &[1; 53]].concat(),
    ]
}
