//! Credential helpers: programs named `docker-credential-NAME` that store logins in a keychain or create them on demand.
//!
//! Protocol: the action is the argument, a server name or a login is the input, and the answer is the output. After a failure, the output
//! is the reason. A helper runs as the user whose file names it, without a shell.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use orch_api::registry::RegistryLogin;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

use super::file::TOKEN_USER;
use super::server::Server;

/// Helpers that request a token from a cloud need a second or two.
pub(super) const HELPER_TIMEOUT: Duration = Duration::from_secs(10);
/// Tokens have some kilobytes; a list has one line per registry.
const HELPER_OUTPUT_MAX_BYTES: usize = 1 << 20;
/// Longer reasons are cut.
const REASON_MAX_CHARS: usize = 200;

/// Prefix of a helper's message when it has no login.
const NOT_FOUND_PREFIX: &str = "credentials not found";

/// Why a helper failed.
#[derive(Debug, thiserror::Error)]
pub enum HelperError {
    /// The name is invalid.
    #[error("invalid name of a credential helper: {0}")]
    Name(String),
    /// The program does not exist.
    #[error("{0} is not installed, or not in PATH")]
    Missing(String),
    /// The program could not be started.
    #[error("cannot run {program}")]
    Run {
        /// The program.
        program: String,
        /// The system's error.
        #[source]
        source: std::io::Error,
    },
    /// Timeout.
    #[error("{program} did not answer within {time:?}")]
    Slow {
        /// The program.
        program: String,
        /// The timeout.
        time: Duration,
    },
    /// It failed.
    #[error("{program}: {reason}")]
    Failed {
        /// The program.
        program: String,
        /// First line of its output.
        reason: String,
    },
    /// It has no login.
    #[error("{0} has no login")]
    NotFound(String),
    /// The answer does not follow the protocol.
    #[error("invalid answer from {0}")]
    Answer(String),
}

/// A user of this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct User {
    /// User ID.
    pub uid: u32,
    /// Group ID.
    pub gid: u32,
    /// Name.
    pub name: String,
    /// Home folder.
    pub home: PathBuf,
}

/// How helpers are run.
#[derive(Debug, Clone)]
pub(crate) struct HelperContext {
    /// Overrides the `PATH` of this process.
    pub search_path: Option<OsString>,
    /// Runs helpers as another user.
    pub user: Option<User>,
    /// Timeout.
    pub timeout: Duration,
}

/// A credential helper.
pub(super) struct Helper {
    name: String,
    context: HelperContext,
}

#[derive(Serialize, Deserialize)]
struct Login {
    #[serde(rename = "ServerURL", default)]
    server: String,
    #[serde(rename = "Username")]
    username: String,
    #[serde(rename = "Secret")]
    secret: String,
}

impl Helper {
    /// The helper with this name in `credsStore` or `credHelpers`.
    pub(super) fn new(name: &str, context: &HelperContext) -> Result<Self, HelperError> {
        let valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        if name.is_empty() || !name.chars().all(valid) {
            return Err(HelperError::Name(name.to_owned()));
        }
        Ok(Self { name: format!("docker-credential-{name}"), context: context.clone() })
    }

    /// The login for a registry, if the helper has one.
    pub(super) async fn get(&self, server: &Server) -> Result<Option<RegistryLogin>, HelperError> {
        let answer = match self.ask("get", server.key().as_bytes()).await {
            Err(HelperError::NotFound(_)) => return Ok(None),
            answer => answer?,
        };
        let login: Login = serde_json::from_slice(&answer).map_err(|_| HelperError::Answer(self.name.clone()))?;
        let identity_token = login.username == TOKEN_USER;
        let username = if identity_token { String::new() } else { login.username };
        let found = RegistryLogin {
            server: server.to_string(),
            username,
            secret: login.secret,
            identity_token,
            registry_token: false,
        };
        Ok(Some(found).filter(|login| !login.secret.is_empty()))
    }

    /// Stores a login.
    pub(super) async fn store(&self, server: &Server, login: &RegistryLogin) -> Result<(), HelperError> {
        let username = if login.identity_token { TOKEN_USER } else { &login.username };
        let login = Login { server: server.key(), username: username.to_owned(), secret: login.secret.clone() };
        let input = serde_json::to_vec(&login).map_err(|_| HelperError::Answer(self.name.clone()))?;
        self.ask("store", &input).await.map(drop)
    }

    /// Removes a login; a missing one is not an error.
    pub(super) async fn erase(&self, server: &Server) -> Result<(), HelperError> {
        match self.ask("erase", server.key().as_bytes()).await {
            Err(HelperError::NotFound(_)) => Ok(()),
            answer => answer.map(drop),
        }
    }

    /// Registries with a login.
    pub(super) async fn list(&self) -> Result<Vec<Server>, HelperError> {
        let answer = self.ask("list", b"").await?;
        let users: Option<BTreeMap<String, String>> =
            serde_json::from_slice(&answer).map_err(|_| HelperError::Answer(self.name.clone()))?;
        Ok(users.unwrap_or_default().keys().map(|key| Server::of_key(key)).collect())
    }

    async fn ask(&self, verb: &str, input: &[u8]) -> Result<Vec<u8>, HelperError> {
        let program = || self.name.clone();
        let run = |source: std::io::Error| match source.kind() {
            std::io::ErrorKind::NotFound => HelperError::Missing(program()),
            _ => HelperError::Run { program: program(), source },
        };
        let mut child = self.command(verb).spawn().map_err(run)?;
        let mut answer = Vec::new();
        let exchange = async {
            if let Some(mut stdin) = child.stdin.take() {
                // Helpers that need no input may have closed it.
                let _ = stdin.write_all(input).await;
            }
            if let Some(stdout) = child.stdout.take() {
                stdout.take(HELPER_OUTPUT_MAX_BYTES as u64 + 1).read_to_end(&mut answer).await?;
            }
            if answer.len() > HELPER_OUTPUT_MAX_BYTES { Ok(None) } else { child.wait().await.map(Some) }
        };
        let ended = tokio::time::timeout(self.context.timeout, exchange).await;
        match ended.map_err(|_| HelperError::Slow { program: program(), time: self.context.timeout })?.map_err(run)? {
            None => Err(HelperError::Answer(program())),
            Some(status) if status.success() => Ok(answer),
            Some(status) => {
                let output = String::from_utf8_lossy(&answer);
                let line = output.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
                if line.starts_with(NOT_FOUND_PREFIX) {
                    return Err(HelperError::NotFound(program()));
                }
                // JSON may contain a login, which must not be shown.
                let reason =
                    if line.is_empty() || line.starts_with('{') { status.to_string() } else { line.to_owned() };
                Err(HelperError::Failed { program: program(), reason: reason.chars().take(REASON_MAX_CHARS).collect() })
            }
        }
    }

    fn command(&self, verb: &str) -> Command {
        let mut command = Command::new(&self.name);
        command.arg(verb).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        if let Some(path) = &self.context.search_path {
            command.env("PATH", path);
        }
        if let Some(user) = &self.context.user {
            command.uid(user.uid).gid(user.gid).env("HOME", &user.home);
            command.env("USER", &user.name).env("LOGNAME", &user.name);
            command.env("XDG_RUNTIME_DIR", format!("/run/user/{}", user.uid)).env_remove("XDG_CONFIG_HOME");
        }
        command
    }
}
