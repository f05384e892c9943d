//! Makes an ordinary user root of a user namespace, with a mount namespace that it owns. Root without its capabilities, as in a CI job's
//! container, counts as an ordinary user.
//!
//! Agent, shims, relay and the Docker socket share these namespaces, which live as long as any of them: a new agent joins those of a
//! process that is left. All stay in the host's network and PID namespaces.

mod id_map;
mod scope;

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use orch_engine::confinement::Confinement;
use orch_engine::probe::{Probe, UNEXPLAINED};
use orch_engine::runtime::{LaunchError, user_namespace_with_maps};
use orch_netd::rootless::network_exists;
use orch_notice::{self as notice, Notice};
use rustix::thread::CapabilitySet;

use id_map::{IdMaps, holds};
pub(crate) use id_map::{RECORD_FILE, ways_to_more_ids};

/// Ubuntu's switch: with it, a user namespace has no capabilities unless a profile allows them.
const APPARMOR_RESTRICTION: &str = "/proc/sys/kernel/apparmor_restrict_unprivileged_userns";

/// Shorter than the time after which the agent recreates its socket.
const NETWORK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A tmpfs in the data directory marks the mount namespace. This link in it leads to the run directory of the last agent.
const MARK: &str = "namespace/run";

/// Whether this process needs a user namespace to run containers. After [`enter`] it does not.
pub(crate) fn lacks_privileges() -> bool {
    !nix::unistd::geteuid().is_root() || !holds(CapabilitySet::SYS_ADMIN | CapabilitySet::NET_ADMIN)
}

/// Whether this process belongs to an ordinary user. The first call must precede [`enter`], after which that user is root.
pub(crate) fn is_rootless(run_dir: &Path) -> bool {
    static IS_ROOTLESS: std::sync::OnceLock<bool> = std::sync::OnceLock::new();
    // A process that the agent starts, and the agent after a restart, are in the namespaces already.
    *IS_ROOTLESS.get_or_init(|| lacks_privileges() || network_exists(run_dir))
}

/// Enters the namespaces of this agent. The process must have one thread and hold the lock of the data directory. Returns warnings.
pub(crate) fn enter(data_dir: &Path, run_dir: &Path, instance: &str) -> Result<Vec<Notice>> {
    if !lacks_privileges() {
        return Ok(Vec::new());
    }
    scope::enter(instance);
    let (data_dir, run_dir) = (data_dir.canonicalize()?, run_dir.canonicalize()?);
    let mark = data_dir.join(MARK);
    let mut warnings = Vec::new();
    if !join_former(&mark, &run_dir)? {
        warnings = create_for(&data_dir)?;
        let folder = mark.parent().unwrap_or(&data_dir);
        std::fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
        mount(Some("orch"), folder, Some("tmpfs"), MsFlags::empty(), Some("mode=700")).context("mark the namespace")?;
    }
    let new = mark.with_extension(std::process::id().to_string());
    std::os::unix::fs::symlink(&run_dir, &new)
        .and_then(|()| std::fs::rename(&new, &mark))
        .context("mark the namespace")?;
    Ok(warnings)
}

/// Joins the namespaces of the former agent, if a process is left in them. From others, its containers could not be stopped.
fn join_former(mark: &Path, run_dir: &Path) -> Result<bool> {
    let Some((process, former)) = member(mark) else { return Ok(false) };
    anyhow::ensure!(
        former == run_dir || !network_exists(&seen_by(&process, &former)),
        "the containers of this data directory use the run directory {}; set ORCH_RUN_DIR to it",
        former.display()
    );
    let has_joined = join(&process).is_ok();
    anyhow::ensure!(
        has_joined || lacks_privileges(),
        "the namespaces of the former agent ended while they were joined; try again"
    );
    Ok(has_joined)
}

/// Creates the namespaces with the ids of the data directory. Returns warnings.
fn create_for(data_dir: &Path) -> Result<Vec<Notice>> {
    let (maps, warning) = create_as_recorded(data_dir)?;
    if let Some(obstacle) = Probe::current().obstacle() {
        anyhow::bail!("{obstacle}");
    }
    let record = data_dir.join(RECORD_FILE);
    if !record.exists() {
        maps.write(&record)?;
    }
    Ok(warning.into_iter().collect())
}

/// Returns the maps, and why they have a single id although more were allowed.
fn create_as_recorded(data_dir: &Path) -> Result<(IdMaps, Option<Notice>)> {
    let allowed = IdMaps::allowed();
    let folder = data_dir.display();
    let Some(recorded) = IdMaps::read(&data_dir.join(RECORD_FILE))? else {
        // Its containers and layers are not those of a user namespace.
        anyhow::ensure!(
            !nix::unistd::geteuid().is_root() || !data_dir.join("engine/format").exists(),
            "{folder} belongs to an agent with the capabilities SYS_ADMIN and NET_ADMIN, which this process lacks; \
             add them, or set ORCH_DATA_DIR to an empty folder"
        );
        return create(allowed, true);
    };
    anyhow::ensure!(
        recorded.is_within(&allowed),
        "the files in {folder} belong to ids that this user can no longer use ({recorded}); restore them in /etc/subuid and /etc/subgid, \
         with newuidmap installed, or set ORCH_DATA_DIR to an empty folder"
    );
    let unused = (recorded.has_one_id() && !allowed.has_one_id()).then(|| notice::single_id_kept(&folder));
    create(recorded, false).map(|(maps, _)| (maps, unused))
}

/// Ends when a logout has removed an ordinary user's run directory, and the private network with it. Only a new agent can recover.
pub(crate) async fn network_is_lost(run_dir: &Path) {
    if !is_rootless(run_dir) {
        return std::future::pending().await;
    }
    while network_exists(run_dir) {
        tokio::time::sleep(NETWORK_CHECK_INTERVAL).await;
    }
    tracing::warn!("the run directory was removed: exiting");
}

/// Enters new namespaces as an agent would, for `doctor`. Returns a warning.
pub(crate) fn enter_for_checks(data_dir: &Path) -> Result<Option<String>> {
    scope::enter(&format!("doctor-{}", std::process::id()));
    create_as_recorded(data_dir).map(|(_, warning)| warning.map(String::from))
}

/// Creates the namespaces. Returns their maps, and why they have a single id although more were allowed.
fn create(maps: IdMaps, may_fall_back: bool) -> Result<(IdMaps, Option<Notice>)> {
    if nix::unistd::geteuid().is_root() {
        return create_as_root(&maps).map(|()| (maps, None));
    }
    let single = IdMaps::single();
    let helpers = maps.start_helpers()?;
    unshare(CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWNS).map_err(refusal)?;
    let warning = match helpers.map(id_map::Helpers::finish) {
        Some(Ok(())) => return check_capabilities().map(|()| (maps, None)),
        Some(Err(error)) if may_fall_back => Some(notice::subordinate_ids_unused(&error)),
        Some(Err(error)) => return Err(error),
        None => None,
    };
    single.write_own().map_err(|error| refusal(errno_of(&error)))?;
    check_capabilities().map(|()| (single, warning))
}

/// Root needs no helper for its maps.
fn create_as_root(maps: &IdMaps) -> Result<()> {
    // Since Linux 5.12, no other process may give root an id in a user namespace.
    anyhow::ensure!(
        holds(CapabilitySet::SETFCAP),
        "root needs the capability SETFCAP for a user namespace, and other users need none. Docker and Podman: `--user 1000` or \
         `--cap-add SETFCAP`; Kubernetes: `runAsUser: 1000` or `capabilities: {{add: [SETFCAP]}}`"
    );
    if maps.has_one_id() {
        unshare(CloneFlags::CLONE_NEWUSER).map_err(refusal)?;
        maps.write_own().map_err(|error| refusal(errno_of(&error)))?;
    } else {
        let (users, groups) = maps.texts();
        let namespace = user_namespace_with_maps(&users, &groups).map_err(|error| match error {
            LaunchError::UserNamespace { source, .. } => refusal(errno_of(&source)),
            other => other.into(),
        })?;
        setns(namespace, CloneFlags::CLONE_NEWUSER).map_err(refusal)?;
    }
    check_capabilities()
}

fn errno_of(error: &std::io::Error) -> Errno {
    Errno::from_raw(error.raw_os_error().unwrap_or(0))
}

/// With Ubuntu's restriction, newuidmap succeeds and the namespace is useless.
fn check_capabilities() -> Result<()> {
    unshare(CloneFlags::CLONE_NEWNS).map_err(refusal)
}

fn refusal(errno: Errno) -> anyhow::Error {
    let is = |path: &str, value: &str| std::fs::read_to_string(path).is_ok_and(|text| text.trim() == value);
    // A filter that refuses the call even without flags is the first cause. The host's settings come before any other filter.
    let is_filtered = unshare(CloneFlags::empty()).is_err();
    let confined = Confinement::current().remedy(errno);
    let remedy = if is_filtered && let Some(remedy) = &confined {
        remedy.clone()
    } else if is(APPARMOR_RESTRICTION, "1") {
        let program = std::env::current_exe().unwrap_or_default();
        format!(
            "AppArmor restricts them. Install orch's package, or let the host's root put `abi <abi/4.0>, profile orch \"{}\" flags=(unconfined) {{ userns, }}` \
             into /etc/apparmor.d/orch and run `apparmor_parser -r /etc/apparmor.d/orch`",
            program.display()
        )
    } else if is("/proc/sys/kernel/unprivileged_userns_clone", "0") {
        "let root run `sysctl kernel.unprivileged_userns_clone=1`".to_owned()
    } else if errno == Errno::ENOSPC {
        "let root run `sysctl user.max_user_namespaces=65536`".to_owned()
    } else {
        confined.unwrap_or_else(|| format!("run orch as root; in a container, {UNEXPLAINED}"))
    };
    anyhow!("without root's privileges orch needs user namespaces, and cannot create one ({}): {remedy}", errno.desc())
}

/// The folder in /proc of a process that sees the mark, and the run directory that it names.
fn member(mark: &Path) -> Option<(PathBuf, PathBuf)> {
    let namespace = |process: &Path| std::fs::read_link(process.join("ns/pid")).ok();
    let (own, uid) = (namespace(Path::new("/proc/self")), nix::unistd::geteuid().as_raw());
    let is_ours = |process: &PathBuf| {
        process.metadata().is_ok_and(|found| found.uid() == uid)
            && std::fs::read_to_string(process.join("comm")).is_ok_and(|name| name.starts_with("orch"))
            && namespace(process) == own
    };
    let mut processes = std::fs::read_dir("/proc").ok()?.flatten().map(|entry| entry.path()).filter(is_ours);
    processes.find_map(|process| std::fs::read_link(seen_by(&process, mark)).ok().map(|run_dir| (process, run_dir)))
}

/// An absolute path in the mount namespace of a process.
fn seen_by(process: &Path, path: &Path) -> PathBuf {
    process.join("root").join(path.strip_prefix("/").unwrap_or(path))
}

fn join(process: &Path) -> Result<()> {
    let (user, mounts) = (File::open(process.join("ns/user"))?, File::open(process.join("ns/mnt"))?);
    let folder = std::env::current_dir();
    setns(user, CloneFlags::CLONE_NEWUSER).context("enter the user namespace")?;
    setns(mounts, CloneFlags::CLONE_NEWNS).context("enter the mount namespace")?;
    // Entering has changed it to the root. If it is gone, no relative path worked before either.
    let _ = folder.and_then(std::env::set_current_dir);
    Ok(())
}
