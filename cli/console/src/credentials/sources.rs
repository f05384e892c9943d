//! Sources of the user's registry logins, in order of precedence.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::Duration;

use super::program::{HELPER_TIMEOUT, HelperContext, User};

/// Sources of logins; see the table in [`crate::credentials`].
#[derive(Debug, Clone)]
pub(super) struct LoginSources {
    /// The content of `DOCKER_AUTH_CONFIG`.
    pub inline: Option<String>,
    /// Login files, in order of precedence.
    pub files: Vec<PathBuf>,
    /// Docker's file, which `orch login` writes; `None` without a home folder.
    pub docker: Option<PathBuf>,
    /// The user who called sudo.
    pub sudo_user: Option<User>,
    /// Overrides `PATH`.
    pub search_path: Option<OsString>,
    /// Timeout of credential helpers.
    pub timeout: Duration,
}

impl LoginSources {
    /// The sources of this process.
    pub(super) fn of_process() -> Self {
        let users = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
        Self::new(&crate::docker_target::variable, nix::unistd::geteuid().as_raw(), &users)
    }

    /// The sources for these variables and this user; `users` is the content of `/etc/passwd`.
    pub(super) fn new(variable: &dyn Fn(&str) -> Option<OsString>, uid: u32, users: &str) -> Self {
        let variable = |name: &str| variable(name).filter(|value| !value.is_empty());
        let folder = |name: &str| variable(name).map(PathBuf::from);
        let home = folder("HOME");
        let docker = folder("DOCKER_CONFIG").or_else(|| Some(home.as_ref()?.join(".docker")));
        let docker = docker.map(|folder| folder.join("config.json"));
        let runtime =
            folder("XDG_RUNTIME_DIR").map_or_else(|| format!("/run/containers/{uid}").into(), |f| f.join("containers"));
        let config = folder("XDG_CONFIG_HOME").or_else(|| Some(home.as_ref()?.join(".config")));
        let own = [
            folder("REGISTRY_AUTH_FILE"),
            docker.clone(),
            Some(runtime.join("auth.json")),
            config.map(|folder| folder.join("containers/auth.json")),
        ];
        let mut files: Vec<PathBuf> = own.into_iter().flatten().collect();
        let sudo_uid = variable("SUDO_UID").and_then(|uid| uid.to_str()?.parse().ok());
        let sudo_user = sudo_uid.filter(|behind| uid == 0 && *behind != 0).and_then(|uid| find_user(users, uid));
        if let Some(User { uid, home, .. }) = &sudo_user {
            let theirs = [
                home.join(".docker/config.json"),
                format!("/run/user/{uid}/containers/auth.json").into(),
                home.join(".config/containers/auth.json"),
            ];
            files.extend(theirs.into_iter().filter(|file| !files.contains(file)).collect::<Vec<_>>());
        }
        let inline = variable("DOCKER_AUTH_CONFIG").map(|text| text.to_string_lossy().into_owned());
        // On a terminal, the helper may ask for a passphrase, and the user can interrupt it.
        let timeout = if std::io::stderr().is_terminal() { Duration::MAX } else { HELPER_TIMEOUT };
        Self { inline, files, docker, sudo_user, search_path: None, timeout }
    }

    /// User that runs the helpers of a file: for files of the user who called sudo, that user, whose keychain they need.
    pub(super) fn context(&self, file: &std::path::Path) -> HelperContext {
        let runtime = |user: &User| PathBuf::from(format!("/run/user/{}", user.uid));
        let theirs = |user: &&User| file.starts_with(&user.home) || file.starts_with(runtime(user));
        let user = self.sudo_user.as_ref().filter(theirs).cloned();
        HelperContext { search_path: self.search_path.clone(), user, timeout: self.timeout }
    }
}

/// Finds a user in `/etc/passwd`, without glibc: a static binary has no name service.
fn find_user(users: &str, uid: u32) -> Option<User> {
    users.lines().find_map(|line| {
        let fields: Vec<&str> = line.split(':').collect();
        let [name, _, id, gid, _, home, ..] = fields[..] else { return None };
        (id.parse() == Ok(uid)).then_some(())?;
        Some(User { uid, gid: gid.parse().ok()?, name: name.to_owned(), home: PathBuf::from(home) })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sources(uid: u32, variables: &[(&str, &str)]) -> Vec<String> {
        let variable = |name: &str| variables.iter().find(|(n, _)| *n == name).map(|(_, value)| value.into());
        let users = "root:x:0:0::/root:/bin/sh\nana:x:1000:100:Ana:/home/ana:/bin/sh\n";
        let sources = LoginSources::new(&variable, uid, users);
        sources.files.iter().map(|file| file.display().to_string()).collect()
    }

    #[test]
    fn login_files_of_docker_and_podman_are_searched_in_order() {
        assert_eq!(
            sources(1000, &[("HOME", "/home/ana"), ("XDG_RUNTIME_DIR", "/run/user/1000")]),
            [
                "/home/ana/.docker/config.json",
                "/run/user/1000/containers/auth.json",
                "/home/ana/.config/containers/auth.json"
            ]
        );
        let variables = [
            ("REGISTRY_AUTH_FILE", "/ci/auth.json"),
            ("DOCKER_CONFIG", "/ci/docker"),
            ("XDG_CONFIG_HOME", "/ci/config"),
        ];
        assert_eq!(
            sources(7, &variables),
            [
                "/ci/auth.json",
                "/ci/docker/config.json",
                "/run/containers/7/auth.json",
                "/ci/config/containers/auth.json"
            ]
        );
    }

    #[test]
    fn with_sudo_the_files_of_the_calling_user_come_last() {
        assert_eq!(
            sources(0, &[("HOME", "/root"), ("SUDO_UID", "1000")]),
            [
                "/root/.docker/config.json",
                "/run/containers/0/auth.json",
                "/root/.config/containers/auth.json",
                "/home/ana/.docker/config.json",
                "/run/user/1000/containers/auth.json",
                "/home/ana/.config/containers/auth.json"
            ]
        );
        assert_eq!(sources(1000, &[("SUDO_UID", "1000")]), ["/run/containers/1000/auth.json"]);
    }
}
