//! Contexts: named hosts that commands connect to, in a small file of the user that every command reads and `orch context` changes.
//!
//! The host is the first of these that is set: `--host` or `--context`, `ORCH_HOST`, `ORCH_CONTEXT`, the context of `orch context use`,
//! this host.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use orch_api::cluster::{ClusterView, PeerView};
use orch_api::control::NodeRole;
use serde::{Deserialize, Serialize};

use crate::exit::{Exit, Failure};
use crate::ssh::Ssh;

/// The built-in context: the agent of this host.
pub const DEFAULT_CONTEXT: &str = "default";

/// A named host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Context {
    /// As for `--host`.
    pub host: String,
    /// Folder with the client certificate of a `tcp://` host; `None` = the default folder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cert_path: Option<PathBuf>,
    /// Free text.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// The ID of the cluster of `host`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cluster: String,
    /// The URLs of its managers, for the time when `host` is lost. The one that answered last is the first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub managers: Vec<String>,
    /// The `ssh://` URLs by which nodes were reached, by node ID.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub nodes: BTreeMap<String, String>,
}

impl Context {
    /// The URLs of the hosts to ask, in order.
    pub fn hosts(&self) -> Vec<String> {
        let own = (!self.managers.contains(&self.host)).then(|| self.host.clone());
        self.managers.iter().cloned().chain(own).collect()
    }

    /// How a node is reached by ssh: as before, else as the context's host is, at the node's address in the cluster.
    pub fn ssh_to(&self, node: &PeerView) -> Option<Ssh> {
        let address = node.address.parse::<SocketAddr>().ok();
        let beside = || Some(Ssh::from_url(&self.host)?.beside(&address?.ip().to_string()));
        self.nodes.get(&node.node).and_then(|url| Ssh::from_url(url)).or_else(beside)
    }

    /// The context after the host at `url` has described its cluster.
    pub fn with_managers(&self, view: &ClusterView, url: &str) -> Self {
        let mut new = self.clone();
        if view.id != self.cluster {
            (new.cluster, new.managers, new.nodes) = Default::default();
        }
        // A context of a worker is for that host. A manager that has just joined knows no members yet.
        if !view.is_member() || view.role != NodeRole::Manager || view.members.is_empty() {
            return new;
        }
        new.cluster.clone_from(&view.id);
        new.nodes.extend(url.starts_with("ssh://").then(|| (view.node.clone(), url.to_owned())));
        let was_node = new.nodes.values().any(|it| *it == self.host);
        new.nodes.retain(|node, _| view.members.iter().any(|member| member.node == *node));
        // Its own host was removed.
        if was_node && new.nodes.values().all(|it| *it != self.host) && url.starts_with("ssh://") {
            url.clone_into(&mut new.host);
        }
        let of = |manager: &PeerView| match url.starts_with("ssh://") {
            true => new.ssh_to(manager).map(|ssh| ssh.to_string()),
            false => Some(format!("tcp://{}", manager.address)),
        };
        let others = view.managers.iter().filter(|manager| manager.node != view.node).filter_map(of);
        Self { managers: [url.to_owned()].into_iter().chain(others).collect(), ..new.clone() }
    }
}

/// The file of contexts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Contexts {
    /// Current context; empty = this host.
    pub current: String,
    /// By name.
    pub contexts: BTreeMap<String, Context>,
}

impl Contexts {
    /// Reads the file; empty if it does not exist or no configuration folder is known.
    ///
    /// # Errors
    /// When it exists and cannot be read.
    pub fn read() -> Result<Self, Failure> {
        let Some(path) = path() else { return Ok(Self::default()) };
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(e) if matches!(e.kind(), std::io::ErrorKind::NotFound | std::io::ErrorKind::NotADirectory) => {
                return Ok(Self::default());
            }
            Err(e) => {
                return Err(Failure::new(Exit::Failed, format!("read the contexts file {}: {e}", path.display()))
                    .hint(
                        "use `--context default` to connect to this host, or set ORCH_CONFIG_DIR to another folder",
                    ));
            }
        };
        serde_json::from_str(&text).map_err(|e| {
            Failure::new(Exit::Failed, format!("{} is not a valid contexts file: {e}", path.display()))
                .hint("repair it, or remove it and create the contexts again with `orch context create`")
        })
    }

    /// Writes the file atomically.
    ///
    /// # Errors
    /// When it cannot be written, or there is no folder for it.
    pub fn write(&self) -> Result<(), Failure> {
        let Some(path) = path() else {
            return Err(Failure::new(Exit::Failed, "no folder to store contexts in")
                .hint("set HOME, XDG_CONFIG_HOME or ORCH_CONFIG_DIR"));
        };
        let folder = path.parent().unwrap_or(Path::new("/"));
        let written = std::fs::create_dir_all(folder).and_then(|()| {
            let mut file = tempfile_in(folder)?;
            serde_json::to_writer_pretty(&mut file.1, self)?;
            file.1.write_all(b"\n")?;
            orch_durable::rename(&file.0, &path)
        });
        written.map_err(|e| Failure::new(Exit::Failed, format!("write {}: {e}", path.display())))
    }

    /// Reads the file, changes it and writes it. Commands that learn managers at the same time take turns.
    ///
    /// # Errors
    /// As [`Self::read`] and [`Self::write`].
    pub fn change(change: impl FnOnce(&mut Self)) -> Result<(), Failure> {
        let folder = path().and_then(|path| std::fs::File::open(path.parent()?).ok());
        folder.iter().for_each(|folder| drop(folder.lock()));
        let mut all = Self::read()?;
        change(&mut all);
        all.write()
    }

    /// Refuses a name that no context can have.
    ///
    /// # Errors
    /// With the rule.
    pub fn check_name(name: &str) -> Result<(), Failure> {
        if name == DEFAULT_CONTEXT || !orch_spec::name::is_plain(name) {
            return Err(Failure::usage(format!("invalid context name: {name}"))
                .hint("use letters, digits, `.`, `-` and `_`, starting with a letter or digit; `default` is reserved for this host"));
        }
        Ok(())
    }

    /// A context by name; `None` for this host.
    ///
    /// # Errors
    /// When there is no context of this name.
    pub fn find(&self, name: &str) -> Result<Option<&Context>, Failure> {
        if name.is_empty() || name == DEFAULT_CONTEXT {
            return Ok(None);
        }
        self.contexts.get(name).map(Some).ok_or_else(|| {
            Failure::usage(format!("no such context: {name}")).hint("`orch context ls` lists all contexts")
        })
    }
}

/// A new file beside the one that it replaces.
fn tempfile_in(folder: &Path) -> std::io::Result<(PathBuf, std::fs::File)> {
    let path = folder.join(format!(".contexts.{}", std::process::id()));
    let file = std::fs::File::create(&path)?;
    Ok((path, file))
}

/// Path of the file: in `ORCH_CONFIG_DIR`, else in the XDG configuration folder.
fn path() -> Option<PathBuf> {
    let variable = |name: &str| std::env::var_os(name).filter(|v| !v.is_empty()).map(PathBuf::from);
    let folder = variable("ORCH_CONFIG_DIR")
        .or_else(|| Some(variable("XDG_CONFIG_HOME")?.join("orch")))
        .or_else(|| Some(variable("HOME")?.join(".config/orch")))?;
    Some(folder.join("contexts.json"))
}
