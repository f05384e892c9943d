//! Adapts a plan to a host that denies the runtime something: control groups, device nodes, ids, a procfs, or a higher priority.

use std::os::unix::fs::{FileTypeExt, MetadataExt};

use super::error::PrepareError;
use super::mounts::bind_source;
use super::plan::{LaunchPlan, MountSource, NamespacePlan, ProcessPlan, Space};
use crate::cgroup::Layout;
use crate::config::capability::capability_bit;
use crate::config::{ContainerConfig, Device, MountKind, NetworkNs, Seccomp};
use crate::host::confinement::UNMASK_PROC;
use crate::host::privilege::Privilege;
use crate::host::probe::{NewSysfs, Probe};
use crate::runtime::seccomp;
use crate::sys::raw::{MOUNT_ATTR_NODEV, MOUNT_ATTR_RDONLY};

/// Adapts the plan of a container.
///
/// # Errors
/// Names the setting that cannot work here.
pub(super) fn adapt(plan: &mut LaunchPlan, config: &ContainerConfig) -> Result<(), PrepareError> {
    let (layout, probe) = (&plan.cgroup.layout, Probe::current());
    check_processes(&plan.namespaces, layout, probe)?;
    adapt_process(&mut plan.process, config, layout, config.privileged)?;
    plan.binds_devices = !probe.creates_devices;
    if !layout.filters_devices() {
        plan.cgroup.devices = None;
        let is_restricted = |device: &&Device| ['r', 'w'].iter().any(|right| !device.permissions.contains(*right));
        if let Some(Device { source, permissions, .. }) = config.devices.iter().find(is_restricted) {
            let problem = format!(
                "access to {source} cannot be limited to `{permissions}` here: that takes root and control groups"
            );
            return Err(PrepareError::invalid("devices", problem));
        }
    }
    if Privilege::current().has_one_id() && !config.process.group_add.is_empty() {
        return Err(PrepareError::invalid("group_add", "further groups need subordinate ids"));
    }
    // In a user namespace its file belongs to the host's root.
    if let Some(sysctl) = plan.sysctls.extract_if(.., |sysctl| sysctl.name == "kernel.domainname").last() {
        plan.domainname = Some(sysctl.value);
    }
    if probe.has_masked_procfs {
        if let Some(sysctl) = plan.sysctls.iter().find(|sysctl| !sysctl.is_default) {
            let problem = format!("/proc/sys is read-only, because orch's own container masks /proc ({UNMASK_PROC})");
            return Err(PrepareError::invalid(format!("sysctls.{}", sysctl.name), problem));
        }
        plan.sysctls.clear();
    }
    if needs_device_guard(layout, config.privileged) {
        // An image may bring any node, also into a volume, and a bind may have the host's.
        plan.root.no_devices = true;
        let guarded = config.mounts.iter().filter(|mount| match &mount.kind {
            MountKind::Bind { source, .. } => !is_harmless_device(source.as_ref()),
            kind => matches!(kind, MountKind::Volume { .. }),
        });
        let sources: Vec<_> = guarded.map(|mount| std::path::Path::new(&mount.target)).collect();
        for mount in plan.mounts.iter_mut().filter(|mount| sources.contains(&std::path::Path::new(&mount.target))) {
            mount.attrs |= MOUNT_ATTR_NODEV;
        }
    }
    if layout.is_empty() {
        plan.mounts.retain(|mount| mount.source != MountSource::Cgroup);
    }
    let is_foreign = plan.namespaces.network == NetworkNs::Host && !probe.mounts_sysfs;
    for mount in plan.mounts.iter_mut().filter(|mount| mount.source == MountSource::Sys) {
        if is_foreign || probe.new_sysfs == NewSysfs::Refused {
            mount.source = bind_source("/sys".into());
        } else if probe.new_sysfs == NewSysfs::ReadOnly {
            mount.attrs |= MOUNT_ATTR_RDONLY;
        }
    }
    Ok(())
}

/// Adapts a container's first process, or an exec.
///
/// # Errors
/// When its user or a group does not exist here.
pub(super) fn adapt_process(
    process: &mut ProcessPlan,
    config: &ContainerConfig,
    layout: &Layout,
    privileged: bool,
) -> Result<(), PrepareError> {
    let privilege = Privilege::current();
    if needs_device_guard(layout, privileged) {
        process.capabilities &= !capability_bit("MKNOD").unwrap_or(0);
    }
    if privilege.is_in_user_namespace {
        // Only the host's root may lower it.
        let own = std::fs::read_to_string("/proc/self/oom_score_adj").ok().and_then(|text| text.trim().parse().ok());
        process.oom_score_adj = process.oom_score_adj.max(own.unwrap_or(0));
    }
    process.borrows_procfs = Probe::current().has_masked_procfs;
    if privilege.has_one_id() && may_switch_user(process, config) {
        process.user_switch = Some(seccomp::user_switch_filter());
        if process.filter.is_some() {
            process.filter = Some(seccomp::default_filter_with_user_switch(process.capabilities)?);
        }
    }
    if privilege.has_one_id() && config.layers.is_some() && process.uid == 0 {
        process.user_switch = Some(seccomp::owner_filter());
    }
    match privilege.missing_id(process.uid, &process.groups) {
        Some(problem) => Err(PrepareError::invalid("user", problem)),
        None => Ok(()),
    }
}

/// A custom profile may refuse the switch. In a step of a build, the new user's files would be root's, and so make a wrong image.
fn may_switch_user(process: &ProcessPlan, config: &ContainerConfig) -> bool {
    let is_root = (process.uid, process.gid) == (0, 0);
    let is_capable = capability_bit("SETUID").is_some_and(|bit| process.capabilities & bit != 0);
    is_root && is_capable && config.layers.is_none() && !matches!(config.process.seccomp, Seccomp::Profile(_))
}

/// Whether nothing else keeps the container from the host's devices. In a user namespace the kernel does.
fn needs_device_guard(layout: &Layout, privileged: bool) -> bool {
    !privileged && !layout.filters_devices() && !Privilege::current().is_in_user_namespace
}

fn check_processes(namespaces: &NamespacePlan, layout: &Layout, probe: &Probe) -> Result<(), PrepareError> {
    let problem = match namespaces.pid {
        Space::Host if !probe.mounts_procfs => {
            "`host` is not possible in a user namespace: it needs the host's root".to_owned()
        }
        Space::Host | Space::Of(_) if layout.is_empty() => {
            format!("shared processes can only be stopped through a control group, and {}", layout.why_missing(""))
        }
        _ => return Ok(()),
    };
    Err(PrepareError::invalid("pid", problem))
}

/// null, zero, full, random and urandom, which every container may open. Stack files bind /dev/null to hide a file.
fn is_harmless_device(path: &std::path::Path) -> bool {
    let is_harmless = |number| [3, 5, 7, 8, 9].iter().any(|minor| number == libc::makedev(1, *minor));
    path.metadata().is_ok_and(|found| found.file_type().is_char_device() && is_harmless(found.rdev()))
}
