//! The secrets of a build that log in to the server of a download. Their names and their order are BuildKit's.

use crate::plan::CopySource;

/// How a secret becomes the value of `Authorization`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoginForm {
    /// It is the whole value.
    Header,
    /// It follows `Bearer`.
    Bearer,
    /// It is the password of the user `x-access-token`.
    Password,
}

/// The names of the secrets that may log in for a source. The first one that the build has is used.
#[must_use]
pub fn secrets(source: &CopySource) -> Vec<(String, LoginForm)> {
    let (CopySource::Url { url, .. } | CopySource::Git { url, .. }) = source else { return Vec::new() };
    let Some(HttpAddress { host, .. }) = HttpAddress::parse(url) else { return Vec::new() };
    if matches!(source, CopySource::Git { .. }) {
        return vec![
            (format!("GIT_AUTH_HEADER.{host}"), LoginForm::Header),
            (format!("GIT_AUTH_TOKEN.{host}"), LoginForm::Password),
            ("GIT_AUTH_HEADER".to_owned(), LoginForm::Header),
            ("GIT_AUTH_TOKEN".to_owned(), LoginForm::Password),
        ];
    }
    let name = host.rsplit_once(':').filter(|(_, port)| !port.contains(']')).map_or(host, |(name, _)| name);
    let name = name.trim_matches(['[', ']']);
    vec![
        (format!("HTTP_AUTH_TOKEN_{name}"), LoginForm::Bearer),
        (format!("HTTP_AUTH_HEADER_{name}"), LoginForm::Header),
    ]
}

/// The parts of an `http` or `https` address.
#[derive(Debug, Clone, Copy)]
pub struct HttpAddress<'a> {
    /// Without `://`.
    pub scheme: &'a str,
    /// `user[:password]`.
    pub user: Option<&'a str>,
    /// `host[:port]`.
    pub host: &'a str,
    /// Everything after the host.
    pub rest: &'a str,
}

impl<'a> HttpAddress<'a> {
    /// `None` for another scheme, and for a host that HTTP clients read in different ways: a secret could reach the wrong one.
    #[must_use]
    pub fn parse(url: &'a str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://")?;
        let (authority, rest) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let (user, host) = authority.rsplit_once('@').map_or((None, authority), |(user, host)| (Some(user), host));
        let is_http = scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https");
        (is_http && !authority.contains('\\')).then_some(Self { scheme, user, host, rest })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::evaluate::remote_source;

    #[test]
    fn secrets_are_named_after_the_host() {
        let names = |url: &str| {
            let names = secrets(&remote_source(url).unwrap().unwrap()).into_iter().map(|(name, _)| name);
            names.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(
            names("https://me@h.test:8443/a.git#v1"),
            "GIT_AUTH_HEADER.h.test:8443 GIT_AUTH_TOKEN.h.test:8443 GIT_AUTH_HEADER GIT_AUTH_TOKEN"
        );
        assert_eq!(names("https://h.test:8443/a@b"), "HTTP_AUTH_TOKEN_h.test HTTP_AUTH_HEADER_h.test");
        assert_eq!(names("https://other.test\\@h.test/a"), "");
        assert_eq!(names("ssh://h.test/a.git"), "");
    }
}
