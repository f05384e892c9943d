//! The user's registry logins for a command: each registry is looked up once, and credential helpers run concurrently.
//!
//! The first of these sources with a login for a registry is used:
//!
//! | rank | source | reason |
//! |---|---|---|
//! | 1 | `DOCKER_AUTH_CONFIG`, the content of a file | set for one job |
//! | 2 | `REGISTRY_AUTH_FILE`, podman's variable | the file was named explicitly |
//! | 3 | `config.json` in `DOCKER_CONFIG`, else in `~/.docker` | **`orch login` writes here**: Docker, Compose and others read it |
//! | 4 | `containers/auth.json` in `XDG_RUNTIME_DIR`, else in `/run/containers/UID` | `podman login` writes here |
//! | 5 | `containers/auth.json` in `XDG_CONFIG_HOME`, else in `~/.config` | podman's persistent file |
//! | 6 | with sudo: 3 to 5 of the user who called it, whose helpers run as that user | root often has none |
//!
//! In a file, the registry's entry in `credHelpers` precedes `credsStore`, which precedes `auths`; `auths` is ignored if a helper is named.
//! In `auths`, the key with the longest path wins. An invalid file or a failing helper is only a warning: the registry is then accessed
//! without a login, which is enough for public images.

mod file;
mod program;
mod server;
mod sources;
mod store;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use orch_api::error::chain;
use orch_api::registry::RegistryLogin;
use orch_notice::{self as notice, Notice};

use crate::printer;
use file::LoginFile;
use program::{Helper, HelperContext};
pub use server::Server;
use sources::LoginSources;
pub use store::{LoginStore, StoreError, Stored};

/// The logins for the registries of these images. Warnings go to stderr.
pub async fn for_images<'n>(images: impl IntoIterator<Item = &'n str>) -> Vec<RegistryLogin> {
    // Invalid image names are left for the agent to reject.
    for_servers(images.into_iter().filter_map(Server::of_image).collect()).await
}

/// The logins for these registries or repositories. Warnings go to stderr.
pub async fn for_servers(repositories: Vec<Server>) -> Vec<RegistryLogin> {
    if repositories.is_empty() {
        return Vec::new();
    }
    let found = Found::at(&LoginSources::of_process(), repositories).await;
    printer::warnings(&found.warnings);
    found.logins.into_iter().map(|found| found.login).collect()
}

/// A login and its source.
#[derive(Debug, Clone, PartialEq, Eq)]
struct FoundLogin {
    login: RegistryLogin,
    place: String,
}

/// Result of a search.
#[derive(Debug, Default)]
struct Found {
    logins: Vec<FoundLogin>,
    warnings: BTreeSet<Notice>,
}

impl Found {
    /// Searches these sources.
    async fn at(sources: &LoginSources, repositories: Vec<Server>) -> Self {
        let mut found = Self::default();
        let mut files = Vec::new();
        let inline =
            sources.inline.as_ref().map(|text| LoginFile::parse("DOCKER_AUTH_CONFIG", text.as_bytes()).map(Some));
        let inline = inline.into_iter().map(|read| (read, sources.context("".as_ref())));
        for (read, context) in
            inline.chain(sources.files.iter().map(|path| (LoginFile::read(path), sources.context(path))))
        {
            match read {
                Ok(file) => files.extend(file.map(|file| (file, context))),
                Err(fault) => drop(found.warnings.insert(notice::logins_ignored(&fault))),
            }
        }
        let mut hosts: BTreeMap<String, BTreeSet<Server>> = BTreeMap::new();
        for repository in repositories {
            hosts.entry(repository.host.clone()).or_default().insert(repository);
        }
        for part in
            join_all(hosts.into_iter().map(|(host, repositories)| Self::of_host(&files, host, repositories))).await
        {
            found.logins.extend(part.logins);
            found.warnings.extend(part.warnings);
        }
        found
    }

    async fn of_host(files: &[(LoginFile, HelperContext)], host: String, mut repositories: BTreeSet<Server>) -> Self {
        let mut found = Self::default();
        let mut queried = BTreeSet::new();
        let registry = Server { host, path: String::new() };
        for (file, context) in files {
            if repositories.is_empty() {
                break;
            }
            let Some(name) = file.helper(&registry) else {
                repositories.retain(|repository| !found.take(file, repository));
                continue;
            };
            if !queried.insert((name, context.user.as_ref().map(|user| user.uid))) {
                continue;
            }
            let answer = match Helper::new(name, context) {
                Ok(helper) => helper.get(&registry).await,
                Err(fault) => Err(fault),
            };
            match answer {
                Ok(None) => {}
                Ok(Some(login)) => {
                    found.logins.push(FoundLogin { login, place: format!("docker-credential-{name}") });
                    break;
                }
                Err(fault) => {
                    let place = file.place();
                    found.warnings.insert(notice::credential_helper_failed(&registry, &chain(&fault), &place));
                }
            }
        }
        found
    }

    /// Adds the login for a repository from a file; returns whether the file has one.
    fn take(&mut self, file: &LoginFile, repository: &Server) -> bool {
        match file.login(repository) {
            Ok(Some(login)) => {
                if !self.logins.iter().any(|found| found.login.server == login.server) {
                    self.logins.push(FoundLogin { login, place: file.place().to_owned() });
                }
                true
            }
            Ok(None) => false,
            Err(fault) => {
                self.warnings.insert(notice::login_unreadable(&fault));
                false
            }
        }
    }
}

#[cfg(test)]
mod tests;
