//! Contexts: named hosts that commands connect to, in a small file of the user that every command reads and `orch context` changes.
//!
//! The host is the first of these that is set: `--host` or `--context`, `ORCH_HOST`, `ORCH_CONTEXT`, the context of `orch context use`,
//! this host.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::exit::{Exit, Failure};

/// The built-in context: the agent of this host.
pub(crate) const DEFAULT_CONTEXT: &str = "default";

/// A named host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Context {
    /// As for `--host`.
    pub host: String,
    /// Folder with the client certificate of a `tcp://` host; `None` = the default folder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cert_path: Option<PathBuf>,
    /// Free text.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub description: String,
}

/// The file of contexts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Contexts {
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
    pub(crate) fn read() -> Result<Self, Failure> {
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
    pub(crate) fn write(&self) -> Result<(), Failure> {
        let Some(path) = path() else {
            return Err(Failure::new(Exit::Failed, "no folder to store contexts in")
                .hint("set HOME, XDG_CONFIG_HOME or ORCH_CONFIG_DIR"));
        };
        let folder = path.parent().unwrap_or(Path::new("/"));
        let written = std::fs::create_dir_all(folder).and_then(|()| {
            let mut file = tempfile_in(folder)?;
            serde_json::to_writer_pretty(&mut file.1, self)?;
            file.1.write_all(b"\n")?;
            file.1.sync_all()?;
            std::fs::rename(&file.0, &path)
        });
        written.map_err(|e| Failure::new(Exit::Failed, format!("write {}: {e}", path.display())))
    }

    /// A context by name; `None` for this host.
    ///
    /// # Errors
    /// When there is no context of this name.
    pub(crate) fn find(&self, name: &str) -> Result<Option<&Context>, Failure> {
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
