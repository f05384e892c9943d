//! What a bound client may do with settings that only an admin can deploy.
//!
//! The client may release new versions of a service that keeps its folders of data and its log driver. Any other such setting makes the service
//! as good as root on its host: that service must stay exactly as it is, with its image, and no other may join it.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use orch_assignment::NodeFacts;
use orch_spec::model::{MountSource, MountSpec, NamespaceMode, NetworkMode, ServiceSpec};
use orch_spec::task::DesiredTask;

use super::is_of_host;
use crate::admission::bound::Bound;
use crate::admission::grants::given_to;
use crate::error::Forbidden;
use crate::plan::Records;
use crate::state::{Grant, Revision, RevisionId, Service, ServiceRef, Stack, State};

/// Nothing in or below these is a service's data.
const SYSTEM_FOLDERS: [&str; 15] = [
    "/bin",
    "/boot",
    "/dev",
    "/etc",
    "/lib",
    "/lib64",
    "/proc",
    "/run",
    "/sbin",
    "/sys",
    "/usr",
    "/var/run",
    "/var/spool",
    "/var/lib/orch",
    "/var/lib/docker",
];
/// Many services read these, and they hold no secret.
const PUBLIC_FILES: [&str; 3] = ["/etc/localtime", "/etc/timezone", "/etc/ssl/certs"];

impl Bound {
    /// Judges every service that a plan adds, changes or removes.
    pub(super) fn check_changed_services(&self, state: &State, records: &Records) -> Result<(), Forbidden> {
        let Some(planned) = &records.stack else { return Ok(()) };
        let present = state.stacks.get(&planned.name).map(|stack| &stack.services);

        for (name, service) in &planned.services {
            let deployed = present.and_then(|services| services.get(name));
            if deployed.is_some_and(|deployed| stays_as_it_is(state, records, name, deployed, service)) {
                continue;
            }

            let new = planned_revision(state, records, service.revision);
            let old = deployed.map(|deployed| &**state.revision(deployed.revision));
            let mut rest = without_granted(state, new, old);
            remove_recorded(state, ServiceRef { stack: &planned.name, name }, Arc::make_mut(&mut rest.spec));

            self.check_revision(state, name, &rest)?;
            if let Some(old) = old {
                // A service that is as good as root stays, even if its replacement is not.
                self.check_released(state, name, old)?;
            }
            self.check_joined(state, records, planned, name, &rest.spec)?;
            self.check_written_mounts(state, records, planned, name, new)?;
        }

        for (name, service) in present.into_iter().flatten() {
            if !planned.services.contains_key(name) {
                self.check_released(state, name, state.revision(service.revision))?;
            }
        }
        Ok(())
    }

    /// Refuses a service that can change the files of one that is as good as root.
    fn check_written_mounts(
        &self,
        state: &State,
        records: &Records,
        planned: &Stack,
        name: &str,
        writer: &Revision,
    ) -> Result<(), Forbidden> {
        for (other, service) in &planned.services {
            if other == name {
                continue;
            }
            let mounting = planned_revision(state, records, service.revision);
            if writes_to(writer, mounting) && self.check_released(state, other, mounting).is_err() {
                return Err(self.setting(format!("service {name}"), format!("writing to a mount of service {other}")));
            }
        }
        Ok(())
    }

    /// Refuses a service that is as good as root.
    pub(super) fn check_released(&self, state: &State, name: &str, revision: &Revision) -> Result<(), Forbidden> {
        self.check_revision(state, name, &without_granted(state, revision, Some(revision)))
    }

    /// Refuses a container that has more than a release of its service could have, as after an admin's `run --volume`.
    pub(super) fn check_within_service(
        &self,
        state: &State,
        service: ServiceRef<'_>,
        revision: &Revision,
    ) -> Result<(), Forbidden> {
        let deployed = state.service_record(service.stack, service.name).ok();
        let mut rest = without_granted(state, revision, deployed.map(|deployed| &**state.revision(deployed.revision)));
        remove_recorded(state, service, Arc::make_mut(&mut rest.spec));
        self.check_revision(state, service.name, &rest)
    }

    /// Refuses to share namespaces or mounts with a service that reaches the host, also through others, or with an old container of one.
    fn check_joined(
        &self,
        state: &State,
        records: &Records,
        stack: &Stack,
        name: &str,
        spec: &ServiceSpec,
    ) -> Result<(), Forbidden> {
        let mut queue: Vec<String> = joined(spec).cloned().collect();
        let mut seen = BTreeSet::new();
        while let Some(other) = queue.pop() {
            let of_tasks = state.service_tasks(&stack.name, &other).map(|task| task.revision);
            let of_service = stack.services.get(&other).map(|service| service.revision);
            for id in of_tasks.chain(of_service) {
                if !seen.insert(id) {
                    continue;
                }

                let revision = planned_revision(state, records, id);
                if self.check_revision(state, &other, revision).is_err() {
                    return Err(self.setting(format!("service {name}"), format!("joining service {other}")));
                }
                queue.extend(joined(&revision.spec).cloned());
            }
        }
        Ok(())
    }
}

/// Whether a service can change files that another one mounts, and may run.
fn writes_to(writer: &Revision, other: &Revision) -> bool {
    for written in writer.spec.volumes.iter().filter(|mount| !mount.read_only) {
        for mounted in &other.spec.volumes {
            let is_shared = match (&written.source, &mounted.source) {
                (MountSource::Bind { path: written, .. }, MountSource::Bind { path: mounted, .. }) => {
                    Path::new(mounted).starts_with(written) || Path::new(written).starts_with(mounted) && mounted != "/"
                }
                (MountSource::Volume { name: Some(written), .. }, MountSource::Volume { name: Some(mounted), .. }) => {
                    writer.volumes.get(written) == other.volumes.get(mounted)
                }
                _ => false,
            };
            if is_shared {
                return true;
            }
        }
    }
    false
}

fn planned_revision<'s>(state: &'s State, records: &'s Records, id: RevisionId) -> &'s Revision {
    records.revisions.get(&id).unwrap_or_else(|| state.revision(id))
}

/// Whether a plan leaves a service with its image, its replicas and its specification, and starts nothing of it that a user has stopped.
fn stays_as_it_is(state: &State, records: &Records, name: &str, deployed: &Service, planned: &Service) -> bool {
    let has_same_image = deployed.image_id == planned.image_id || planned.image_id.is_empty();
    has_same_image
        && deployed.replicas == planned.replicas
        && is_same_version(state.revision(deployed.revision), planned_revision(state, records, planned.revision))
        && !starts_stopped(state, records, name)
}

/// Whether a plan starts a container of a service that a user has stopped.
fn starts_stopped(state: &State, records: &Records, service: &str) -> bool {
    let mut wanted =
        records.tasks.values().filter(|task| task.service == service && task.desired() == DesiredTask::Running);
    wanted.any(|new| state.slot_tasks(&new.stack, service, new.slot).any(|old| !old.one_off && old.is_kept_stopped()))
}

/// The services whose namespaces or mounts a service shares.
fn joined(spec: &ServiceSpec) -> impl Iterator<Item = &String> {
    let namespaces = [&spec.pid, &spec.ipc, &spec.uts, &spec.cgroup].into_iter();
    let namespaces =
        namespaces.filter_map(|mode| if let NamespaceMode::Service(name) = mode { Some(name) } else { None });
    let network = if let NetworkMode::Service(name) = &spec.network_mode { Some(name) } else { None };
    namespaces.chain(network).chain(spec.volumes_from.iter().map(|from| &from.source))
}

/// Whether two revisions differ only in the folders of their authors' sources.
fn is_same_version(old: &Revision, new: &Revision) -> bool {
    if std::ptr::eq(old, new) {
        return true;
    }

    let with_old_sources =
        ServiceSpec { build: old.spec.build.clone(), develop: old.spec.develop.clone(), ..(*new.spec).clone() };
    *old == Revision { spec: Arc::new(with_old_sources), ..new.clone() }
}

/// A revision without the settings that it may keep from the previous one.
fn without_granted(state: &State, new: &Revision, previous: Option<&Revision>) -> Revision {
    let mut rest = new.clone();
    let Some(old) = previous.map(|previous| &previous.spec) else { return rest };

    let spec = Arc::make_mut(&mut rest.spec);
    spec.volumes.retain(|mount| !(old.volumes.contains(mount) && is_data(state, mount)));
    spec.logging.take_if(|logging| old.logging.as_ref() == Some(logging));
    // A sidecar such as a VPN: its network gives no access to its processes or files.
    if matches!(spec.network_mode, NetworkMode::Service(_)) && spec.network_mode == old.network_mode {
        spec.network_mode = NetworkMode::None;
    }
    rest
}

/// Takes from a service the settings that an admin has given it, and that it may have again.
pub(super) fn remove_recorded(state: &State, service: ServiceRef<'_>, spec: &mut ServiceSpec) {
    let given = given_to(state, service);
    if is_root_by_record(state, &given) {
        return;
    }

    for grant in given {
        match grant {
            Grant::Bind(mount) => spec.volumes.retain(|other| other != mount),
            Grant::Logging(logging) if spec.logging.as_ref() == Some(logging) => spec.logging = None,
            Grant::NetworkOf(other) if spec.network_mode == NetworkMode::Service(other.clone()) => {
                spec.network_mode = NetworkMode::None;
            }
            _ => {}
        }
    }
}

/// Whether these grants make a service as good as root. Only an admin brings it back: the client could have changed its files meanwhile.
pub(super) fn is_root_by_record(state: &State, given: &[&Grant]) -> bool {
    given.iter().any(|grant| match grant {
        // Only the first such setting of a service is recorded, so it must not matter which one this is.
        Grant::HostAccess(_) => true,
        Grant::Bind(mount) => !is_data(state, mount),
        Grant::VolumeOptions { options, .. } => is_of_host(options),
        _ => false,
    })
}

/// Whether a mount is a bind of plain data, by which a container gains nothing else of its host.
fn is_data(state: &State, mount: &MountSpec) -> bool {
    let MountSource::Bind { path, .. } = &mount.source else { return false };
    if mount.read_only && PUBLIC_FILES.contains(&path.as_str()) {
        return true;
    }

    let path = Path::new(path);
    let is_home = ["/home", "/root"].map(Path::new).contains(&path) || path.parent() == Some(Path::new("/home"));
    let is_hidden = path.components().any(|part| part.as_os_str().as_encoded_bytes().starts_with(b"."));
    let is_socket = path.extension().is_some_and(|extension| extension == "sock");
    if is_home || is_hidden || is_socket || overlaps_system(state, path) {
        return false;
    }

    // The container could put a link to any path in the place of a mount below its own.
    mount.read_only || !has_mount_below(state, path)
}

/// Whether a path is in or above a folder of the system, or the data folder of a node.
fn overlaps_system(state: &State, path: &Path) -> bool {
    let data_dirs = state.nodes.values().filter_map(|node| node.facts.labels.get(NodeFacts::DATA_DIR));
    let mut folders = data_dirs.map(String::as_str).chain(SYSTEM_FOLDERS);
    folders.any(|folder| path.starts_with(folder) || Path::new(folder).starts_with(path))
}

/// Whether any service binds a path below this one.
fn has_mount_below(state: &State, path: &Path) -> bool {
    let mut mounts = state.revisions.values().flat_map(|revision| &revision.spec.volumes);
    mounts.any(|mount| match &mount.source {
        MountSource::Bind { path: other, .. } => Path::new(other) != path && Path::new(other).starts_with(path),
        _ => false,
    })
}
