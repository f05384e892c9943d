//! The engine that a user has chosen for Docker's commands. The links must never act on this host instead.

use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::exit::{Exit, Failure};

/// A choice, as an option of orch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// None is made.
    Default,
    /// `--host`.
    Host(String),
    /// `--context`.
    Context(String),
}

impl Target {
    /// By the typed options, `DOCKER_HOST`, `DOCKER_CONTEXT` and the current context of Docker's client, in this order.
    ///
    /// # Errors
    /// When the choice is the socket of another engine.
    pub fn find(host: Option<&str>, context: Option<&str>) -> Result<Self, Failure> {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        // Docker's name for "no context".
        if let Some(context) = context.filter(|context| *context != "default") {
            return Ok(Self::Context(context.to_owned()));
        }
        if let Some(host) = host.filter(|host| !host.is_empty()).map(str::to_owned).or_else(|| variable("DOCKER_HOST"))
        {
            return Self::of_host(&host, "unset DOCKER_HOST");
        }
        let current = || Some(json(&config_folder()?.join("config.json"))["currentContext"].as_str()?.to_owned());
        let name = variable("DOCKER_CONTEXT").or_else(current);
        let Some(name) = name.filter(|name| context.is_none() && !matches!(name.as_str(), "" | "default")) else {
            return Ok(Self::Default);
        };
        match host_of_context(&name) {
            Some(host) => Self::of_host(&host, &format!("Docker's context is {name}; set DOCKER_CONTEXT=default")),
            None => Ok(Self::Context(name)),
        }
    }

    fn of_host(host: &str, way_out: &str) -> Result<Self, Failure> {
        let Some(socket) = host.strip_prefix("unix://") else { return Ok(Self::Host(host.to_owned())) };
        // Ansible always names Docker's usual socket. On a host without Docker, that means this host's engine.
        if USUAL_SOCKETS.contains(&socket) && !Path::new(socket).exists() {
            return Ok(Self::Default);
        }
        let path = Path::new(socket);
        let is_of_orch = |folder: &Path| folder.join("orch.sock").exists() || folder.ends_with("orch");
        if path.ends_with("docker.sock") && !path.exists() && path.parent().is_some_and(is_of_orch) {
            return Err(Failure::new(Exit::Failed, format!("orch's socket {socket} is off"))
                .hint(format!("`orch system docker-socket on` switches it on; or {way_out}")));
        }
        let agent = std::fs::canonicalize(socket).ok().and_then(|path| Some(path.parent()?.join("orch.sock")));
        match agent.filter(|agent| agent.exists()) {
            Some(agent) => Ok(Self::Host(format!("unix://{}", agent.display()))),
            None => Err(Failure::new(Exit::Failed, format!("{socket} is no socket of orch"))
                .hint(format!("{way_out} to reach the agent of this host"))),
        }
    }

    /// As words of a command line.
    pub fn words(self) -> Vec<String> {
        match self {
            Self::Default => Vec::new(),
            Self::Host(host) => vec![format!("--host={host}")],
            Self::Context(name) => vec![format!("--context={name}")],
        }
    }
}

/// Where Docker's clients look for an engine by default.
const USUAL_SOCKETS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];

/// `docker --config`.
static TYPED_FOLDER: std::sync::OnceLock<String> = std::sync::OnceLock::new();

/// Makes `docker --config` the value of `DOCKER_CONFIG` for [`variable`].
pub fn set_config_folder(folder: String) {
    // The command line is read once.
    let _ = TYPED_FOLDER.set(folder);
}

/// A variable of the environment, or the option that replaces it.
pub fn variable(name: &str) -> Option<std::ffi::OsString> {
    TYPED_FOLDER.get().filter(|_| name == "DOCKER_CONFIG").map(Into::into).or_else(|| std::env::var_os(name))
}

/// The folder of Docker's client.
pub(crate) fn config_folder() -> Option<PathBuf> {
    let folder = |name: &str| variable(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    folder("DOCKER_CONFIG").or_else(|| Some(folder("HOME")?.join(".docker")))
}

/// Null for a file that cannot be read.
fn json(path: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(path).unwrap_or_default()).unwrap_or_default()
}

fn host_of_context(name: &str) -> Option<String> {
    let folders = std::fs::read_dir(config_folder()?.join("contexts/meta")).ok()?;
    let found = folders.flatten().map(|folder| json(&folder.path().join("meta.json"))).find(|it| it["Name"] == name)?;
    Some(found["Endpoints"]["docker"]["Host"].as_str()?.to_owned())
}
