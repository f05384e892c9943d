//! Logins, and which of them is for which repository.

use std::fmt;

/// A login for one registry, or for the repositories below a path of it.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Login {
    /// `host[:port][/path]`; `docker.io` for Docker Hub. URLs as in Docker's configuration are understood, too.
    pub server: String,
    /// The user; empty with a token.
    pub username: String,
    /// The password or the token.
    pub secret: String,
    /// `secret` is an identity token (OAuth2 refresh token).
    pub identity_token: bool,
    /// `secret` is a bearer token for the registry itself: `registrytoken` of Docker's configuration.
    pub registry_token: bool,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login")
            .field("server", &self.server)
            .field("username", &self.username)
            .field("identity_token", &self.identity_token)
            .field("registry_token", &self.registry_token)
            .finish_non_exhaustive()
    }
}

/// The logins that one request may use.
#[derive(Debug, Clone, Default)]
pub struct Logins(Vec<Login>);

impl From<Vec<Login>> for Logins {
    fn from(logins: Vec<Login>) -> Self {
        Self(logins)
    }
}

impl Logins {
    /// The login for a repository on a host: the one with the longest path that the repository is in.
    pub fn find(&self, host: &str, repository: &str) -> Option<&Login> {
        let wanted = format!("{}/{repository}", canonical_host(host));
        self.0
            .iter()
            .map(|login| (canonical_server(&login.server), login))
            .filter(|(server, _)| {
                wanted.strip_prefix(server.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            })
            .max_by_key(|(server, _)| server.len())
            .map(|(_, login)| login)
    }
}

/// The name under which logins for a host are kept: Docker Hub has several hosts.
pub(crate) fn canonical_host(host: &str) -> String {
    match host.to_ascii_lowercase().as_str() {
        "index.docker.io" | "registry-1.docker.io" | "registry.hub.docker.com" => "docker.io".to_owned(),
        host => host.to_owned(),
    }
}

/// `https://index.docker.io/v1/` → `docker.io`. Docker's old keys are URLs whose path is the version of the protocol.
fn canonical_server(server: &str) -> String {
    let server = server.trim();
    let bare = server.split_once("://").map_or(server, |(_, rest)| rest).trim_end_matches('/');
    let (host, path) = bare.split_once('/').unwrap_or((bare, ""));
    let host = canonical_host(host);
    if path.is_empty() || path == "v1" || path == "v2" { host } else { format!("{host}/{path}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn logins(servers: &[&str]) -> Logins {
        let login = |server: &&str| Login { server: (*server).to_owned(), ..Login::default() };
        servers.iter().map(login).collect::<Vec<_>>().into()
    }

    #[test]
    fn the_longest_path_wins_and_parts_of_names_do_not_match() {
        let logins =
            logins(&["quay.io", "quay.io/team", "quay.io/team/app", "https://index.docker.io/v1/", "r.test:5000"]);
        for (host, repository, found) in [
            ("quay.io", "team/app", Some("quay.io/team/app")),
            ("quay.io", "team/application", Some("quay.io/team")),
            ("quay.io", "teams/app", Some("quay.io")),
            ("registry-1.docker.io", "library/busybox", Some("https://index.docker.io/v1/")),
            ("docker.io", "library/busybox", Some("https://index.docker.io/v1/")),
            ("r.test", "a", None),
            ("r.test:5000", "a", Some("r.test:5000")),
            ("r.test:50001", "a", None),
        ] {
            assert_eq!(logins.find(host, repository).map(|login| login.server.as_str()), found, "{host}/{repository}");
        }
    }

    #[test]
    fn debug_output_hides_the_secret() {
        let login = Login { username: "me".into(), secret: "hunter2".into(), ..Login::default() };
        assert!(!format!("{login:?}").contains("hunter2"));
    }
}
