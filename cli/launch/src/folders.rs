//! The default folders of an agent: the host's for root, and an ordinary user's own.

use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use nix::unistd::{AccessFlags, Gid, access, getegid, geteuid, getgroups};

/// Default of `ORCH_DATA_DIR` for root.
pub const DEFAULT_DATA_DIR: &str = "/var/lib/orch";
/// Default of `ORCH_RUN_DIR` for root.
pub const DEFAULT_RUN_DIR: &str = "/run/orch";

/// The group whose members may use root's agent, from /etc/group: a static binary cannot use the name services of the C library.
#[must_use]
pub fn orch_group() -> Option<Gid> {
    entry("/etc/group", 0, "orch")?.get(2)?.parse().ok().map(Gid::from_raw)
}

/// The fields of the line of /etc/group or /etc/passwd that has this value in this column.
fn entry(file: &str, column: usize, value: &str) -> Option<Vec<String>> {
    let text = std::fs::read_to_string(file).ok()?;
    let line = text.lines().find(|line| line.split(':').nth(column) == Some(value))?;
    Some(line.split(':').map(str::to_owned).collect())
}

fn has_orch_group() -> bool {
    orch_group().is_some_and(|group| getegid() == group || getgroups().is_ok_and(|groups| groups.contains(&group)))
}

/// Whether the user has become a member of the group `orch` after the login of this process.
#[must_use]
pub fn has_joined_since_login() -> bool {
    let Some(group) = entry("/etc/group", 0, "orch") else { return false };
    // An account of a directory service has no line.
    let account = entry("/etc/passwd", 2, &geteuid().to_string());
    let Some(user) = account.map(|fields| fields[0].clone()).or_else(|| std::env::var("USER").ok()) else {
        return false;
    };
    !has_orch_group() && group.get(3).is_some_and(|members| members.split(',').any(|member| member == user))
}

/// Whether root has an agent on this host, and commands go to the user's own only because the user has no access to it.
#[must_use]
pub fn passes_over_root_agent() -> bool {
    let is_chosen = variable("ORCH_DATA_DIR").is_some() || variable("ORCH_RUN_DIR").is_some();
    // Root's agent may be restarting.
    let has_root_agent = Path::new(DEFAULT_RUN_DIR).join("orch.sock").exists() || Path::new(DEFAULT_DATA_DIR).exists();
    has_root_agent && !is_chosen && !uses_root_agent()
}

/// Whether commands go to root's agent. For members of its group they do so also while it is down, so that they never see another set of
/// containers.
fn uses_root_agent() -> bool {
    geteuid().is_root()
        || access(&Path::new(DEFAULT_RUN_DIR).join("orch.sock"), AccessFlags::W_OK).is_ok()
        || has_orch_group()
        || has_joined_since_login()
}

/// Whether this is one of root's default folders, and this user cannot write to it.
#[must_use]
pub fn is_closed_default(folder: &Path) -> bool {
    let is_default = [DEFAULT_DATA_DIR, DEFAULT_RUN_DIR].iter().any(|default| folder == Path::new(default));
    is_default && !geteuid().is_root() && access(folder, AccessFlags::W_OK).is_err()
}

fn variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// The folder in an XDG variable, else that below the home folder.
fn xdg_folder(name: &str, below_home: &str) -> Option<PathBuf> {
    variable(name).filter(|folder| folder.is_absolute()).or_else(|| Some(variable("HOME")?.join(below_home)))
}

/// The data directory of the agent that commands use.
#[must_use]
pub fn data_dir() -> PathBuf {
    variable("ORCH_DATA_DIR")
        .unwrap_or_else(|| if uses_root_agent() { DEFAULT_DATA_DIR.into() } else { own_data_dir() })
}

/// The run directory of that agent.
///
/// # Errors
/// As [`own_run_dir`].
pub fn run_dir() -> Result<PathBuf> {
    match variable("ORCH_RUN_DIR") {
        Some(given) => Ok(given),
        None if uses_root_agent() => Ok(DEFAULT_RUN_DIR.into()),
        None => own_run_dir(),
    }
}

/// The data directory of this user's own agent.
#[must_use]
pub fn own_data_dir() -> PathBuf {
    xdg_folder("XDG_DATA_HOME", ".local/share").map_or(DEFAULT_DATA_DIR.into(), |folder| folder.join("orch"))
}

/// The runtime directory of this user's sessions. Under `su`, `sudo` and cron the variable is missing, or that of another user.
#[must_use]
pub fn session_dir() -> Option<PathBuf> {
    let uid = geteuid().as_raw();
    let is_own = |folder: &PathBuf| folder.is_absolute() && folder.metadata().is_ok_and(|found| found.uid() == uid);
    [variable("XDG_RUNTIME_DIR"), Some(format!("/run/user/{uid}").into())].into_iter().flatten().find(is_own)
}

/// The run directory of this user's own agent. Without a session it is in /tmp.
///
/// # Errors
/// When another user has taken that name: commands would send their secrets to that user's socket.
pub fn own_run_dir() -> Result<PathBuf> {
    let uid = geteuid().as_raw();
    let folder = PathBuf::from(format!("/tmp/orch-{uid}"));
    // Containers that cron has started before the login stay where they are.
    let is_in_use = || {
        folder.symlink_metadata().is_ok_and(|found| found.uid() == uid)
            && UnixStream::connect(folder.join("relay.sock")).is_ok()
    };
    if let Some(session) = session_dir().filter(|_| !is_in_use()) {
        return Ok(session.join("orch"));
    }
    // Whether it exists is checked next.
    let _ = std::fs::DirBuilder::new().mode(0o700).create(&folder);
    let Ok(found) = folder.symlink_metadata() else { return Ok(folder) };
    let is_safe = found.is_dir() && found.uid() == uid;
    ensure!(is_safe, "{} belongs to another user; set XDG_RUNTIME_DIR to a folder of your own", folder.display());
    Ok(folder)
}

/// This user's own registry configuration, if there is one.
#[must_use]
pub fn own_registries() -> Option<PathBuf> {
    Some(xdg_folder("XDG_CONFIG_HOME", ".config")?.join("orch/registries.toml")).filter(|file| file.exists())
}

/// Creates a run directory. That of an ordinary user is closed to others.
///
/// # Errors
/// Those of mkdir(2).
pub fn create_run_dir(path: &Path) -> Result<()> {
    let mode = if geteuid().is_root() { 0o755 } else { 0o700 };
    let created = std::fs::DirBuilder::new().recursive(true).mode(mode).create(path);
    created.with_context(|| format!("create the run directory {}", path.display()))
}
