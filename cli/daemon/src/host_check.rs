//! The checks of `system doctor`: whether this host can run the agent. They are the attempts that the agent makes, as the same user.

use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::statvfs::{FsFlags, statvfs};
use orch_api::error::chain;
use orch_api::node;
use orch_api::router::Serve;
use orch_api::unenforced::CONTROLLERS;
use orch_engine::apparmor;
use orch_engine::cgroup::Layout;
use orch_engine::confinement::UNMASK_PROC;
use orch_engine::engine::read_format;
use orch_engine::privilege::Privilege;
use orch_engine::probe::Probe;
use orch_engine::storage::{StorageKind, overlay_obstacle};
use orch_launch::Finding;
use orch_netd::wireguard::Implementation;
use orch_notice::{self as notice, Notice};

use crate::rootless::{self, ways_to_more_ids};

/// The limits of a single id.
const ONE_ID: &str = "this user has no subordinate ids, so all users of a container share one: each of them owns all files, \
                                 and a step of a build cannot change its user";
/// Root who may not change the network.
pub(crate) const FOREIGN_NETWORK: &str = "orch may not change this network: root of a user namespace needs a network of its own; an ordinary user needs none";

/// The check that fails in place of that of overlayfs, if the data directory takes no writes.
const DISK: &str = "disk";
/// How long the disk has for an answer that it finds in memory.
const DISK_TIMEOUT: Duration = Duration::from_secs(5);
const REPAIR_DISK: &str = "`dmesg` has the errors of the disk; reboot to check it and to mount it for writing again";

/// The limits of a masked /proc.
fn masked_procfs() -> String {
    format!(
        "/proc is masked, so containers share this one: they see all processes here, and can read each other's files and variables. \
         Only their root can listen on ports below 1024. To change that: {UNMASK_PROC}"
    )
}

/// The limits of an ordinary user whose kernel lacks something of nftables.
pub(crate) fn unfiltered(missing: &str) -> Notice {
    notice::kernel_lacks_filter(&missing)
}

/// See [`has_locked_noexec`].
pub(crate) const NOEXEC: &str = "has copy storage on a file system that is mounted `noexec`";

/// Whether no program in this folder can run. Only the host's root can lift that for a container's copy.
pub(crate) fn has_locked_noexec(folder: &Path) -> bool {
    Privilege::current().is_in_user_namespace
        && statvfs(folder).is_ok_and(|found| found.flags().contains(FsFlags::ST_NOEXEC))
}

/// See [`ignores_modes`].
pub(crate) const NO_MODES: &str = "is on a file system that ignores the modes of files, like a drive of Windows in WSL, so all users could read its \
                                   secrets and keys";
/// The remedy for [`NO_MODES`] and [`NOEXEC`].
pub(crate) const OTHER_FILE_SYSTEM: &str = "set ORCH_DATA_DIR to a folder on another file system";

/// Whether a new folder in this one stays open to other users, although its mode closes it.
pub(crate) fn ignores_modes(folder: &Path) -> bool {
    let probe = folder.join(format!(".orch-modes-{}", std::process::id()));
    if std::fs::create_dir(&probe).is_err() {
        return false;
    }
    let _ = std::fs::set_permissions(&probe, std::fs::Permissions::from_mode(0o700));
    let is_open = probe.metadata().is_ok_and(|found| found.permissions().mode() & 0o077 != 0);
    let _ = std::fs::remove_dir(&probe);
    is_open
}

fn passed(check: &'static str, found: impl Into<String>) -> Finding {
    Finding { check, ok: true, found: found.into(), remedy: String::new() }
}

fn failed(check: &'static str, found: impl Into<String>, remedy: impl Into<String>) -> Finding {
    Finding { check, ok: false, found: found.into(), remedy: remedy.into() }
}

/// The route by which a client on another machine has this host checked. Only the agent can add the probes of paths.
pub(crate) fn routes(data_dir: std::path::PathBuf, agent: orch_agent::Agent) -> axum::Router {
    let check = move || {
        let hostname = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
        let view = |Finding { check, ok, found, remedy }| node::Finding { check: check.to_owned(), ok, found, remedy };
        let findings = findings(&data_dir).into_iter().map(view).chain(agent.check_paths()).collect();
        node::HostChecks { hostname, findings }
    };
    let handler = async move || axum::Json(tokio::task::spawn_blocking(check).await.unwrap_or_default());
    axum::Router::new().serve(&orch_api::routes::DOCTOR, handler)
}

/// Runs all checks. The process must have one thread: that of an ordinary user enters a user namespace.
pub fn findings(data_dir: &Path) -> Vec<Finding> {
    let is_rootless = rootless::lacks_privileges();
    // In the user namespace, systemd would take this user for root.
    let boot = start_at_boot(is_rootless);
    let user = match is_rootless.then(|| rootless::enter_for_checks(data_dir)).transpose() {
        Ok(warning) => user(is_rootless, warning.flatten()),
        Err(error) => return vec![failed("user", "without root's privileges", format!("{error:#}"))],
    };
    let release = nix::sys::utsname::uname().map(|name| name.release().to_string_lossy().into_owned());
    let mut list = vec![passed("user", user), passed("kernel", release.unwrap_or_default())];
    let probe = Probe::current();
    list.extend(probe.essentials.iter().map(|(name, obstacle)| match obstacle {
        Some(obstacle) => failed(name, &obstacle.found, &obstacle.remedy),
        None => passed(name, "available"),
    }));
    if probe.obstacle().is_some() {
        return list;
    }
    let nodes =
        if probe.creates_devices { "can be created" } else { "cannot be created; containers get binds of the host's" };
    if is_frozen(data_dir) {
        let found = format!("the disk of {} does not answer", data_dir.display());
        list.push(failed(DISK, found, "`dmesg` may say why; `fsfreeze --unfreeze` releases a frozen file system"));
        return list;
    }
    list.extend([control_groups(), storage(data_dir), passed("device nodes", nodes), apparmor()]);
    if probe.has_masked_procfs {
        list.push(passed("procfs", masked_procfs()));
    }
    if let Ok(enforces) = std::fs::read_to_string("/sys/fs/selinux/enforce") {
        let mode = if enforces.trim() == "1" { "enforcing" } else { "permissive" };
        list.push(passed("SELinux", format!("{mode}; orch sets no labels, so containers are not confined by it")));
    }
    list.extend(nftables(is_rootless));
    if !orch_netd::filters_bridges() {
        let found = "missing: CONFIG_NF_TABLES_BRIDGE, as in WSL 2; services with `x-egress` cannot run on this host";
        list.push(passed("bridge filter", found));
    }
    if !is_rootless {
        list.extend(host_network());
    }
    list.push(boot);
    list
}

fn start_at_boot(is_rootless: bool) -> Finding {
    const UNSTARTED: &str = "no; after a reboot, containers stay down until the first command";
    let name = "start at boot";
    if !Path::new("/run/systemd/system").exists() {
        return passed(name, format!("{UNSTARTED}, unless the host's init system runs `orch agent`"));
    }
    let mut systemctl = Command::new("systemctl");
    if is_rootless {
        systemctl.arg("--user");
    }
    let is_enabled = systemctl.args(["--quiet", "is-enabled", "orch"]).output().is_ok_and(|it| it.status.success());
    let found = match (is_enabled, is_rootless) {
        (true, false) => "yes, by systemd".to_owned(),
        (true, true) => "at your login, by systemd; at boot after `loginctl enable-linger`".to_owned(),
        (false, false) => format!("{UNSTARTED}; `systemctl enable --now orch` changes that"),
        (false, true) => format!("{UNSTARTED}; `systemctl --user enable --now orch` changes that"),
    };
    passed(name, found)
}

fn user(is_rootless: bool, warning: Option<String>) -> String {
    let privilege = Privilege::current();
    let who = match (is_rootless, privilege.own_user()) {
        (true, Some(_)) => "an ordinary user",
        (true, None) => "root without its privileges",
        (false, _) => "root of a user namespace",
    };
    match (privilege.is_in_user_namespace, privilege.has_one_id()) {
        (false, _) => "root".to_owned(),
        (true, false) => format!("{who}, with {} ids", privilege.user_count()),
        (true, true) => format!("{who}; {ONE_ID}; {}", warning.unwrap_or_else(ways_to_more_ids)),
    }
}

fn control_groups() -> Finding {
    let name = "control groups";
    let layout = match Layout::detect() {
        Ok(layout) => layout,
        Err(error) => return failed(name, chain(&error), "mount procfs at /proc"),
    };
    if layout.is_empty() {
        return passed(name, format!("none; limits have no effect: {}", layout.why_missing("")));
    }
    let missing = CONTROLLERS.into_iter().filter(|(controller, _)| !layout.has(controller));
    let notes =
        missing.map(|(controller, limit)| format!("; {limit} has no effect: {}", layout.why_missing(controller)));
    passed(name, layout.kind().to_owned() + &notes.collect::<String>())
}

/// Whether a change of this folder would wait. Another process tries, because no signal ends that wait.
fn is_frozen(folder: &Path) -> bool {
    let mut removal = Command::new("rmdir");
    removal.arg(folder.join(".orch-no-such-folder")).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let Ok(mut removal) = removal.spawn() else { return false };

    let began = Instant::now();
    while matches!(removal.try_wait(), Ok(None)) {
        if began.elapsed() > DISK_TIMEOUT {
            std::thread::spawn(move || removal.wait());
            return true;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    false
}

fn is_of_disk(error: &std::io::Error) -> bool {
    error.raw_os_error() == Some(nix::libc::EIO)
}

fn storage(data_dir: &Path) -> Finding {
    let (name, engine, other) =
        ("overlayfs", data_dir.join("engine"), "set ORCH_DATA_DIR to an empty folder that you can write to");
    let recorded = match std::fs::exists(&engine) {
        Ok(true) => read_format(&engine).map_err(anyhow::Error::from),
        Err(error) if is_of_disk(&error) => {
            Err(anyhow::Error::from(error).context(format!("read {}", engine.display())))
        }
        Ok(false) | Err(_) => Ok(None),
    };
    let recorded = match recorded {
        Ok(recorded) => recorded,
        Err(error) if error.root_cause().downcast_ref().is_some_and(is_of_disk) => {
            return failed(DISK, format!("{error:#}"), REPAIR_DISK);
        }
        Err(error) => return failed(name, format!("{error:#}"), other),
    };
    let place = if recorded.is_some() {
        &engine
    } else {
        data_dir.ancestors().find(|folder| folder.is_dir()).unwrap_or(Path::new("."))
    };
    let folder = data_dir.display();
    if ignores_modes(place) {
        return failed(name, format!("{folder} {NO_MODES}"), OTHER_FILE_SYSTEM);
    }
    match (recorded, overlay_obstacle(&place.join(format!(".orch-probe-{}", std::process::id())))) {
        (Some(StorageKind::Copy), _) | (None, Ok(Some(_))) if has_locked_noexec(place) => {
            failed(name, format!("{folder} {NOEXEC}"), OTHER_FILE_SYSTEM)
        }
        (Some(StorageKind::Copy), _) => passed(name, format!("not used; {folder} was created with copy storage")),
        (_, Ok(None)) => passed(name, "available"),
        (None, Ok(Some(why))) => passed(name, format!("not used; {folder} gets copy storage, because {why}")),
        (Some(_), Ok(Some(why))) => failed(
            name,
            format!("{folder} has overlay storage, and {why}"),
            format!("move it to a file system such as ext4, or {other}"),
        ),
        (_, Err(error)) => {
            // Another folder would hide all stacks and volumes.
            let (name, remedy) = match error.kind() {
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                    (DISK, "free some space: `orch system df` shows what takes it")
                }
                ErrorKind::ReadOnlyFilesystem if recorded.is_some() => (DISK, REPAIR_DISK),
                _ if is_of_disk(&error) => (DISK, REPAIR_DISK),
                _ => (name, other),
            };
            failed(name, format!("cannot write to {}: {error}", place.display()), remedy)
        }
    }
}

fn apparmor() -> Finding {
    let (name, parser) = (apparmor::DEFAULT_PROFILE, "apparmor_parser");
    let profile = match apparmor::support() {
        apparmor::Support::On => format!("on; containers get the profile {name}"),
        apparmor::Support::NoParser if apparmor::is_loaded(name) => format!("on; the profile {name} is loaded"),
        apparmor::Support::NoParser => {
            format!("on, but containers run without a profile: {parser} is missing (package `apparmor`)")
        }
        apparmor::Support::Off => "off or not in this kernel; containers run without a profile".to_owned(),
    };
    passed("AppArmor", profile)
}

fn nftables(is_rootless: bool) -> [Finding; 2] {
    let name = "nftables";
    let missing = orch_netd::missing_options(is_rootless);
    let tracking =
        passed("connection tracking", if missing.contains(&"CONFIG_NFT_CT") { "missing" } else { "available" });
    let rules = match missing.is_empty() {
        _ if !is_rootless && !orch_netd::may_administer() => failed(name, "not permitted", FOREIGN_NETWORK),
        true => passed(name, "available"),
        false if is_rootless => passed(name, unfiltered(&missing.join(", "))),
        false => failed(
            name,
            format!("missing: {}", missing.join(", ")),
            "load the modules, or use a kernel with these options; in WSL, run `wsl --update` in Windows",
        ),
    };
    [rules, tracking]
}

fn host_network() -> Vec<Finding> {
    let forwards = std::fs::read_to_string("/proc/sys/net/ipv4/ip_forward").is_ok_and(|text| text.trim() == "1");
    let mut list =
        vec![passed("forwarding", if forwards { "on" } else { "off; the agent enables it with the first network" })];
    let name = "other firewalls";
    match orch_netd::foreign::obstacles() {
        Ok(obstacles) if obstacles.is_empty() => list.push(passed(name, "none drops forwarded packets by default")),
        Ok(obstacles) => list.extend(obstacles.iter().map(|it| failed(name, it.to_string(), &it.remedy))),
        Err(error) => list.push(passed(name, format!("unknown: {error}"))),
    }
    for (route, link, subnet) in orch_netd::foreign::shadowing_routes().unwrap_or_default() {
        let found = format!("{route} by {link} takes addresses of the network {subnet}");
        list.push(failed("routes", found, "`orch down` and `orch up` give the network a free subnet"));
    }
    if let Some(chain) = orch_netd::foreign::closed_input_chains().unwrap_or_default().first() {
        let found = format!(
            "{chain} drops by default. Published ports bypass it; the ingress needs TCP 80 and 443 opened there, and so does a port \
             that containers call as host.docker.internal"
        );
        list.push(passed("input firewall", found));
    }
    let wireguard = match orch_netd::wireguard::implementation() {
        Ok(Implementation::Kernel) => "in the kernel".to_owned(),
        Ok(Implementation::User) => {
            "not in this kernel; a cluster that encrypts uses the slower one in user space".to_owned()
        }
        Err(why) => format!("this host cannot be in a cluster that encrypts: {why}"),
    };
    list.push(passed("WireGuard", wireguard));
    if let Some(table) = orch_netd::neighbours::observe() {
        list.push(Finding {
            check: "neighbour table",
            ok: !table.is_full(),
            found: table.to_string(),
            remedy: table.remedy(),
        });
    }
    list
}
