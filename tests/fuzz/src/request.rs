//! What the proxy reads of a request by itself, and the SYN that wakes a container.

use orch_ingress::{headers, target};

use crate::idle::syn::Syn;

/// The segments of a path as a lax server reads them: it decodes first, and then resolves.
fn lax_segments(path: &str) -> Vec<Vec<u8>> {
    let mut pieces = path.split('%');
    let mut bytes = Vec::from(pieces.next().unwrap_or_default());
    for piece in pieces {
        bytes.push(u8::from_str_radix(&piece[..2], 16).expect("an accepted path has only whole escapes"));
        bytes.extend(piece[2..].bytes());
    }
    let mut segments = Vec::new();
    for segment in bytes.split(|byte| b"/\\".contains(byte)) {
        match segment.split(|byte| b";\0".contains(byte)).next().unwrap_or_default() {
            b"" | b"." => {}
            b".." => drop(segments.pop()),
            name => segments.push(name.to_ascii_lowercase()),
        }
    }
    segments
}

/// Three lines: path, `Host` and `X-Forwarded-For`.
pub(crate) fn head(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    let mut lines = text.lines();
    let [path, host, forwarded] = [(); 3].map(|()| lines.next().unwrap_or_default());
    assert!(target::host(host).is_none_or(|name| !name.contains(['/', '@', '\\', ' ', '*'])));
    let (proxy, client) = (std::net::IpAddr::from([10, 0, 0, 1]), [192, 0, 2, 1].into());
    let values = [forwarded.as_bytes(), b"192.0.2.1"].into_iter();
    assert_eq!(headers::client(proxy, values, &[proxy.into()]), Some(client), "no claim of a client counts");
    headers::client(proxy, [forwarded.as_bytes()].into_iter(), &[proxy.into()]);
    let is_accepted = target::is_unambiguous(path);
    if is_accepted {
        let is_guarded = lax_segments(path).starts_with(&[b"a".to_vec(), b"b".to_vec()]);
        assert_eq!(target::strip_prefix(path, "/a/b", true).is_some(), is_guarded, "{path}");
    }
    is_accepted
}

pub(crate) fn head_seeds() -> Vec<Vec<u8>> {
    ["/a/b/c\nshop.test:80\n10.0.0.1", "//%41;x/%62/.../%2e%2e%2e\n[::1]\n[::2]:1, x", "/c/..x/a/b"]
        .map(Vec::from)
        .into()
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
