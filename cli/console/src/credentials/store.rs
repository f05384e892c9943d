//! Stores and removes logins where Docker does: in its file, or with the credential helper that the file names.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use orch_api::registry::RegistryLogin;

use super::Found;
use super::file::{LoginFile, LoginFileError, edit};
use super::program::{Helper, HelperError};
use super::server::Server;
use super::sources::LoginSources;

/// Why a login was not stored or removed.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Neither `HOME` nor `DOCKER_CONFIG` is set.
    #[error("no folder to store logins in")]
    NoFolder,
    /// The file.
    #[error(transparent)]
    File(#[from] LoginFileError),
    /// The helper that the file names.
    #[error("the credential helper in {place} failed")]
    Helper {
        /// The file.
        place: String,
        /// What is wrong with the helper.
        #[source]
        fault: HelperError,
    },
}

/// Where a login was stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stored {
    /// In this file, unencrypted.
    InFile(PathBuf),
    /// By this helper.
    ByHelper(String),
}

/// Stores logins in Docker's file.
pub struct LoginStore {
    sources: LoginSources,
    path: PathBuf,
}

impl LoginStore {
    /// The store of the user.
    ///
    /// # Errors
    /// When neither `HOME` nor `DOCKER_CONFIG` is set.
    pub fn of_process() -> Result<Self, StoreError> {
        Self::new(LoginSources::of_process())
    }

    pub(super) fn new(sources: LoginSources) -> Result<Self, StoreError> {
        let path = sources.docker.clone().ok_or(StoreError::NoFolder)?;
        Ok(Self { sources, path })
    }

    /// Docker's file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Checks the file before the user enters a password.
    ///
    /// # Errors
    /// When it is invalid.
    pub fn check(&self) -> Result<(), StoreError> {
        self.file().map(drop)
    }

    fn file(&self) -> Result<LoginFile, StoreError> {
        Ok(LoginFile::read(&self.path)?.unwrap_or_default())
    }

    fn helper(&self, name: &str) -> Result<Helper, StoreError> {
        Helper::new(name, &self.sources.context(&self.path)).map_err(|fault| self.broken(fault))
    }

    fn broken(&self, fault: HelperError) -> StoreError {
        StoreError::Helper { place: self.path.display().to_string(), fault }
    }

    /// Stores a login for a registry, replacing an earlier one.
    ///
    /// # Errors
    /// When the file cannot be written or the helper fails. The password is then not written to the file.
    pub async fn save(&self, server: &Server, login: &RegistryLogin) -> Result<Stored, StoreError> {
        let file = self.file()?;
        let Some(name) = file.helper(server) else {
            edit(&self.path, |file| file.set(server, Some(login)))?;
            return Ok(Stored::InFile(self.path.clone()));
        };
        self.helper(name)?.store(server, login).await.map_err(|fault| self.broken(fault))?;
        // The empty entry lists the registry, and replaces a password from before the helper was configured.
        edit(&self.path, |file| file.set(server, None))?;
        Ok(Stored::ByHelper(format!("docker-credential-{name}")))
    }

    /// Removes the login for a registry; returns whether there was one.
    ///
    /// # Errors
    /// When the file cannot be written, or the helper fails.
    pub async fn remove(&self, server: &Server) -> Result<bool, StoreError> {
        let file = self.file()?;
        let mut known = false;
        if let Some(name) = file.helper(server) {
            let helper = self.helper(name)?;
            known = helper.get(server).await.map_err(|fault| self.broken(fault))?.is_some();
            helper.erase(server).await.map_err(|fault| self.broken(fault))?;
        }
        // A file without an entry for the registry is neither changed nor created.
        if file.servers().any(|kept| kept == *server) {
            known = true;
            edit(&self.path, |file| {
                file.remove(server);
                Ok(())
            })?;
        }
        Ok(known)
    }

    /// Registries with a login in this store.
    ///
    /// # Errors
    /// When the file is invalid, or the helper fails.
    pub async fn servers(&self) -> Result<BTreeSet<Server>, StoreError> {
        let file = self.file()?;
        let mut servers: BTreeSet<Server> = file.servers().collect();
        if let Some(name) = file.store() {
            servers.extend(self.helper(name)?.list().await.map_err(|fault| self.broken(fault))?);
        }
        Ok(servers)
    }

    /// The login that commands use for a registry, and its source.
    pub async fn used(&self, server: &Server) -> Option<(RegistryLogin, String)> {
        let found = Found::at(&self.sources, vec![server.clone()]).await;
        found.logins.into_iter().next().map(|found| (found.login, found.place))
    }
}
