//! The checks of `system doctor`: whether this host can run the agent.

use std::path::Path;

use orch_engine::apparmor;
use orch_launch::Finding;

/// Runs all checks.
pub fn findings() -> Vec<Finding> {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let mut list = Vec::new();
    let mut check = |check, ok, found: String, remedy: &str| {
        list.push(Finding { check, ok, found, remedy: remedy.to_owned() });
    };
    let root = nix::unistd::geteuid().is_root();
    check("user", root, if root { "root".into() } else { "not root".into() }, "the agent needs root: use sudo");
    let release = nix::sys::utsname::uname().map(|u| u.release().to_string_lossy().into_owned()).unwrap_or_default();
    let mut numbers = release.split(['.', '-']).map(|n| n.parse::<u32>().unwrap_or(0));
    let version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    check(
        "kernel",
        version >= (5, 12),
        release,
        "orch needs Linux 5.12 or later (mount_setattr); 6.1 and later are tested",
    );
    let mounts = read("/proc/self/mounts");
    let has = |kind: &str| mounts.lines().any(|line| line.split(' ').nth(2) == Some(kind));
    let (v1, v2) = (has("cgroup"), has("cgroup2"));
    let cgroup = match (v1, v2) {
        (false, true) => "v2",
        (true, true) => "hybrid",
        (true, false) => "v1",
        (false, false) => "none",
    };
    check("control groups", v1 || v2, cgroup.into(), "mount cgroup2 at /sys/fs/cgroup");
    let filesystems = read("/proc/filesystems");
    let overlay = filesystems.lines().any(|l| l.trim_start_matches("nodev").trim() == "overlay");
    let loadable = |module: &str| read("/proc/modules").lines().any(|l| l.starts_with(module));
    check("overlayfs", overlay || loadable("overlay"), presence(overlay), "run `modprobe overlay`");
    for (name, path) in [
        ("network namespaces", "/proc/self/ns/net"),
        ("pid namespaces", "/proc/self/ns/pid"),
        ("ipc namespaces", "/proc/self/ns/ipc"),
        ("uts namespaces", "/proc/self/ns/uts"),
        ("cgroup namespaces", "/proc/self/ns/cgroup"),
    ] {
        let there = Path::new(path).exists();
        check(name, there, presence(there), "the kernel was built without them");
    }
    let seccomp = read("/proc/self/status").contains("Seccomp:");
    check("seccomp", seccomp, presence(seccomp), "the kernel was built without CONFIG_SECCOMP_FILTER");
    let (name, parser) = (apparmor::DEFAULT_PROFILE, "apparmor_parser");
    let profile = match apparmor::support() {
        apparmor::Support::On => format!("on; containers get the profile {name}"),
        apparmor::Support::NoParser if apparmor::is_loaded(name) => format!("on; the profile {name} is loaded"),
        apparmor::Support::NoParser => {
            format!("on, but containers run without a profile: {parser} is missing (package `apparmor`)")
        }
        apparmor::Support::Off => "off or not in this kernel; containers run without a profile".to_owned(),
    };
    check("AppArmor", true, profile, "");
    let forward = read("/proc/sys/net/ipv4/ip_forward");
    let note = if forward.trim() == "1" { "on" } else { "off; the agent enables it with the first network" };
    check("forwarding", true, note.to_owned(), "");
    let conntrack = Path::new("/proc/sys/net/netfilter").exists() || loadable("nf_conntrack");
    check("connection tracking", true, presence(conntrack), "");
    match orch_netd::foreign::obstacles() {
        Ok(obstacles) if obstacles.is_empty() => check("other firewalls", true, "none interferes".to_owned(), ""),
        Ok(obstacles) => obstacles.iter().for_each(|it| check("other firewalls", false, it.to_string(), &it.remedy)),
        Err(error) => check("other firewalls", true, format!("unknown: {error}"), ""),
    }
    if let Some(neighbours) = orch_netd::neighbours::observe() {
        check("neighbour table", !neighbours.is_full(), neighbours.to_string(), &neighbours.remedy());
    }
    list
}

fn presence(there: bool) -> String {
    if there { "available" } else { "missing" }.to_owned()
}
