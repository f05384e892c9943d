//! A container's directory, `containers/<id>/`: `config.json` and its copy, `upper/` and `work/` of its overlay, `run.json` and
//! `exit.json` of the shim, `log.json*`. In copy storage `upper/` is its whole root, and `upper.files` lists it.
//! It is created complete with one rename, and removed by one rename.

use std::fmt;
use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

use crate::config::{ContainerConfig, ContainerId};
use crate::container::duplicate::{self, Content};
use crate::host::identity::Identity;
use crate::runtime::record::{CONFIG_FILE, RUN_FILE, RunRecord, boot_id, read_json};

/// Prefix of incomplete directories; those left by a crash are removed at the next start.
const INCOMPLETE_CONTAINER_PREFIX: &str = ".new-";
/// An empty file that marks the directory of a container which is removed on exit. Its name survives a power cut that may destroy the
/// configuration.
const EPHEMERAL_FILE: &str = "ephemeral";

/// Creates a container's directory. It exists, complete and synced, only once this returns. A container that is removed on exit need not
/// survive a power cut and is not synced: three waits for the disk are most of the time of a short run.
/// `fill` gets the directory of its own files.
pub(crate) fn create(
    containers: &Path,
    config: &ContainerConfig,
    fill: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<PathBuf> {
    let new = containers.join(format!("{INCOMPLETE_CONTAINER_PREFIX}{}", config.id));
    let directory = containers.join(&config.id.0);
    remove_tree(&new)?;
    make(&new, 0o710)?;
    let result = (|| {
        // 0755 as with Docker: processes of any user must be able to traverse the root directory.
        make(&new.join("upper"), 0o755)?;
        make(&new.join("work"), 0o700)?;
        fill(&new.join("upper"))?;
        let durable = config.is_durable();
        let (path, text) = (new.join(CONFIG_FILE), serde_json::to_vec_pretty(config)?);
        write_new(&path, &text, durable)?;
        duplicate::write_copy(&path, &text);
        if durable {
            File::open(&new)?.sync_all()?;
        } else {
            write_new(&new.join(EPHEMERAL_FILE), b"", false)?;
        }
        crate::files::rename::to_new_name((nix::fcntl::AT_FDCWD, &new), (nix::fcntl::AT_FDCWD, &directory))?;
        if durable { File::open(containers)?.sync_all() } else { Ok(()) }
    })();
    match result {
        Ok(()) => Ok(directory),
        Err(e) => {
            // Leftovers are removed at the next start at the latest.
            let _ = remove_tree(&new);
            Err(e)
        }
    }
}

/// Asks ext4 to spread the directories of containers over its block groups, as `chattr +T` does. Without a journal, it checks all
/// recently deleted inodes of a group for each new file. Other file systems refuse the flag.
pub(crate) fn spread(containers: &Path) -> io::Result<()> {
    let folder = File::open(containers)?;
    Ok(ioctl_setflags(&folder, ioctl_getflags(&folder)? | IFlags::TOPDIR)?)
}

/// Replaces the configuration (rename, update), durably.
pub(crate) fn rewrite(directory: &Path, config: &ContainerConfig) -> io::Result<()> {
    let (path, text) = (directory.join(CONFIG_FILE), serde_json::to_vec_pretty(config)?);
    let new = directory.join("config.json.new");
    let _ = std::fs::remove_file(&new);
    write_new(&new, &text, false)?;
    duplicate::remove_copy(&path);
    orch_durable::rename(&new, &path)?;
    duplicate::write_copy(&path, &text);
    Ok(())
}

/// A container whose configuration cannot be read. Its directory is left untouched.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unreadable {
    /// The container: the directory's name.
    pub id: ContainerId,
    /// Its name, if it can still be read from the damaged file.
    pub name: Option<String>,
    /// Its directory.
    pub path: PathBuf,
    /// The reason.
    pub reason: String,
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, name, path, reason } = self;
        let (name, path) = (name.as_ref().unwrap_or(&id.0), path.display());
        write!(
            f,
            "the configuration of container {name} cannot be read ({reason}). Its files are kept in {path}. To give the container up, remove \
             that directory and start the agent again"
        )
    }
}

/// The containers found on disk.
#[derive(Debug, Default)]
pub(crate) struct Found {
    pub(crate) whole: Vec<(PathBuf, ContainerConfig)>,
    pub(crate) unreadable: Vec<Unreadable>,
}

/// Reads all containers and repairs damaged configurations from their copies. Removes only directories that no container has written to.
pub(crate) fn scan(containers: &Path) -> io::Result<Found> {
    let mut found = Found::default();
    for entry in std::fs::read_dir(containers)? {
        let entry = entry?;
        let (name, path) = (entry.file_name(), entry.path());
        let Some(name) = name.to_str() else { continue };
        if name.starts_with(INCOMPLETE_CONTAINER_PREFIX) {
            remove_tree(&path)?;
            continue;
        }
        let id = ContainerId(name.to_owned());
        match read_config(&path, &id) {
            Ok(config) => found.whole.push((path, config)),
            Err(_) if is_over(&path) => remove_tree(&path)?,
            Err(reason) => found.unreadable.push(Unreadable { id, name: name_in(&path), path, reason }),
        }
    }
    found.whole.sort_by(|a, b| a.1.id.cmp(&b.1.id));
    Ok(found)
}

fn read_config(directory: &Path, id: &ContainerId) -> Result<ContainerConfig, String> {
    let path = directory.join(CONFIG_FILE);
    let content = duplicate::read(&path).map_err(|e| e.to_string())?;
    let (Content::Whole(text) | Content::Restored(text) | Content::Unconfirmed(text)) = &content;
    let config = serde_json::from_slice::<ContainerConfig>(text).map_err(|e| e.to_string())?;
    if config.id != *id {
        return Err(format!("it contains the configuration of {}", config.id));
    }
    match content {
        Content::Whole(_) => {}
        Content::Unconfirmed(text) => duplicate::write_copy(&path, &text),
        Content::Restored(_) => {
            tracing::warn!(path = %path.display(), "restored a damaged container configuration from its copy");
            rewrite(directory, &config).map_err(|e| e.to_string())?;
        }
    }
    Ok(config)
}

/// Whether a directory without a readable configuration is a leftover: its container was to be removed on exit, and has exited.
fn is_over(directory: &Path) -> bool {
    let runs = match read_json::<RunRecord>(&directory.join(RUN_FILE)) {
        Ok(None) => false,
        Ok(Some(run)) => {
            let process = Identity { pid: run.pid, start_time: run.start_time };
            boot_id().map_or(true, |boot| boot == run.boot_id) && process.exists()
        }
        Err(_) => true,
    };
    directory.join(EPHEMERAL_FILE).exists() && !runs
}

/// The container name in a damaged configuration, which stays reserved.
fn name_in(directory: &Path) -> Option<String> {
    let text = std::fs::read(directory.join(CONFIG_FILE)).ok()?;
    let text = String::from_utf8_lossy(&text);
    // As `serde_json` writes it: fields of the outermost object are indented by two blanks.
    let line = text.lines().find_map(|line| line.strip_prefix("  \"name\": \""))?;
    line.strip_suffix("\",").map(str::to_owned)
}

/// Moves a directory into the folder `discarded` under an unused name.
pub(crate) fn discard(directory: &Path, discarded: &Path) -> io::Result<PathBuf> {
    let name = directory.file_name().unwrap_or_default().to_string_lossy().into_owned();
    for attempt in 0..u32::MAX {
        let target = discarded.join(format!("{name}.{attempt}"));
        if target.symlink_metadata().is_ok() {
            continue;
        }
        std::fs::rename(directory, &target)?;
        return Ok(target);
    }
    Err(io::ErrorKind::AlreadyExists.into())
}

/// Removes a tree if it exists. It follows no links.
pub(crate) fn remove_tree(path: &Path) -> io::Result<()> {
    match crate::files::depth::remove_all(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Creates a directory with this mode regardless of the umask; an existing one gets the mode.
pub(crate) fn make(path: &Path, mode: u32) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    match DirBuilder::new().mode(mode).create(path) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
        _ => {}
    }
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))
}

fn write_new(path: &Path, text: &[u8], durable: bool) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(text)?;
    if durable { file.sync_all() } else { Ok(()) }
}
