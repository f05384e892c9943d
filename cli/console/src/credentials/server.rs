//! Registry names: images use another form than login files and credential helpers.

use orch_oci::Reference;

/// Docker Hub in image names.
const DOCKER_HUB: &str = "docker.io";
/// Docker Hub in login files and for credential helpers.
const DOCKER_HUB_KEY: &str = "https://index.docker.io/v1/";

/// Scope of a login: a registry, or its repositories below a path.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Server {
    /// `host[:port]`; `docker.io` for Docker Hub.
    pub host: String,
    /// Empty for the whole registry.
    pub path: String,
}

impl Server {
    /// A whole registry, as typed by the user.
    pub fn of_host(typed: &str) -> Self {
        Self { path: String::new(), ..Self::of_key(typed) }
    }

    /// Registry and repository of an image; `None` for an invalid name.
    pub(crate) fn of_image(name: &str) -> Option<Self> {
        let reference = Reference::parse(name).ok()?;
        Some(Self { host: canonical_host(reference.registry()), path: reference.path().to_owned() })
    }

    /// Parses a key of a login file. Old keys are URLs, whose path belongs to the API; in podman's keys the path is that of repositories.
    pub(crate) fn of_key(key: &str) -> Self {
        let (is_url, rest) = key.split_once("://").map_or((false, key), |(_, rest)| (true, rest));
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let path = path.trim_matches('/');
        let names_repositories = !is_url && !matches!(path, "v1" | "v2");
        Self { host: canonical_host(host), path: if names_repositories { path.to_owned() } else { String::new() } }
    }

    /// The key for login files and credential helpers.
    pub fn key(&self) -> String {
        if self.host == DOCKER_HUB && self.path.is_empty() { DOCKER_HUB_KEY.to_owned() } else { self.to_string() }
    }

    /// Whether a login for this scope is valid for the repository.
    pub(crate) fn covers(&self, repository: &Self) -> bool {
        let rest = repository.path.strip_prefix(&self.path);
        self.host == repository.host
            && rest.is_some_and(|rest| self.path.is_empty() || rest.is_empty() || rest.starts_with('/'))
    }
}

impl std::fmt::Display for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.host)?;
        if self.path.is_empty() { Ok(()) } else { write!(f, "/{}", self.path) }
    }
}

fn canonical_host(host: &str) -> String {
    let host = host.to_ascii_lowercase();
    if matches!(host.as_str(), "" | "index.docker.io" | "registry-1.docker.io") { DOCKER_HUB.to_owned() } else { host }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registry_is_recognized_in_all_forms_of_its_key() {
        let table = [
            ("https://index.docker.io/v1/", "docker.io", "https://index.docker.io/v1/"),
            ("index.docker.io/v1", "docker.io", "https://index.docker.io/v1/"),
            ("docker.io", "docker.io", "https://index.docker.io/v1/"),
            ("https://Registry.example:5000/v2/", "registry.example:5000", "registry.example:5000"),
            ("http://registry.example", "registry.example", "registry.example"),
            ("registry.example/team/", "registry.example/team", "registry.example/team"),
            ("docker.io/me", "docker.io/me", "docker.io/me"),
        ];
        for (key, shown, written) in table {
            let server = Server::of_key(key);
            assert_eq!((server.to_string().as_str(), server.key().as_str()), (shown, written), "{key}");
        }
    }

    #[test]
    fn path_covers_repositories_below_it_but_no_partial_names() {
        let image = Server::of_image("registry.example/team/app:1").unwrap();
        for (key, covers) in [
            ("registry.example", true),
            ("registry.example/team", true),
            ("registry.example/team/app", true),
            ("registry.example/te", false),
            ("registry.example/team/app/more", false),
            ("registry.example:443", false),
        ] {
            assert_eq!(Server::of_key(key).covers(&image), covers, "{key}");
        }
        assert!(Server::of_key("https://index.docker.io/v1/").covers(&Server::of_image("postgres").unwrap()));
    }
}
