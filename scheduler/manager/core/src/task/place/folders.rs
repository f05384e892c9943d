//! On which nodes a service finds the files of its bind mounts.
//!
//! | the service | runs on |
//! |---|---|
//! | mounts a folder of `x-snapshots.include` that has a home | that home |
//! | has written to the folder | its home; if a constraint excludes that, a node with a copy |
//! | could write to the folder but has not, and its home is down or drained | also a node that has files there; see `stand_ins` |
//! | mounts what another service writes | the home of that service; for a reader, also of one in another stack |
//! | is the first to mount the folder, or only reads it | a node that has files there; any node, if none has |
//! | writes to the folder on several nodes, or asks for that | any node |
//!
//! Nodes that see the same files, as on a network share, count as one. `stack_data::folder_homes` keeps the records.

use std::collections::BTreeSet;
use std::path::Path;

use orch_spec::id::NodeId;
use orch_spec::model::{MountSource, MountSpec, PublishMode, ServiceSpec};

use super::{legacy, local_records, meets};
use crate::consequence::Consequence;
use crate::state::{
    Availability, Finding, Folder, Node, NodeState, PathContent, Revision, ServiceRef, State, Task, data_binds,
    paths_overlap, writing_mount,
};

/// A folder that a service mounts.
#[derive(Debug)]
pub(crate) struct MountedFolder<'s> {
    pub(crate) path: String,
    pub(crate) is_written: bool,
    /// Snapshots include the folder, and `nodes` are its homes.
    pub(crate) is_included: bool,
    /// The nodes on which the service may run; `None` = all.
    pub(crate) nodes: Option<BTreeSet<&'s NodeId>>,
    /// The next task that writes to the folder decides where it is.
    pub(crate) is_new: bool,
}

impl MountedFolder<'_> {
    /// Whether the folder lets its service run on a node.
    pub(super) fn allows(&self, node: &NodeId) -> bool {
        self.nodes.as_ref().is_none_or(|nodes| nodes.contains(node))
    }
}

/// Stands in for the record of a folder that no node was asked about.
static UNKNOWN: Folder =
    Folder { found: std::collections::BTreeMap::new(), writers: std::collections::BTreeMap::new(), had_files: None };

/// One version of a service.
struct User<'s, 'a> {
    state: &'s State,
    stack: &'a str,
    service: &'a str,
    revision: &'a Revision,
    replicas: u32,
}

impl<'s> User<'s, '_> {
    /// Whether the service asks for replicas on several nodes. Swarm spreads them whatever they mount, so orch does that, too, unless
    /// the service has run with this folder on one node only.
    fn is_spread(&self, folder: &Folder) -> bool {
        let spec = &self.revision.spec;
        let placement = &spec.deploy.placement;
        let has_host_port = spec.ports.iter().any(|port| port.mode == PublishMode::Host && port.published.is_some());
        let asks = (1..self.replicas).contains(&placement.max_replicas_per_node)
            || !placement.spread.is_empty()
            || has_host_port
            || spec.labels.contains_key(orch_spec::swarm::LABEL) && !self.has_one_home(folder);
        self.replicas > 1 && asks
    }

    fn has_one_home(&self, folder: &Folder) -> bool {
        folder.writers.get(self.service).is_some_and(|writer| writer.nodes.len() == 1)
            && self.state.service_tasks(self.stack, self.service).any(Task::was_started)
    }

    /// Whether the constraints allow a node. A removed node may still have the files, so the service waits for them.
    fn accepts(&self, id: &NodeId) -> bool {
        self.state.nodes.get(id).is_none_or(|node| meets(self.state, &self.revision.spec, id, node))
    }

    /// Whether neither the constraints nor the other data of the service keep it from a node.
    fn can_use(&self, id: &NodeId) -> bool {
        let mut volumes = local_records(self.state, self.revision);
        self.accepts(id)
            && volumes.all(|volume| volume.pinned.as_ref().is_none_or(|home| home == id))
            && data_binds(&self.revision.spec)
                .all(|(path, mount)| mount.read_only || self.finds_written_files(path, id))
    }

    /// Whether a node has what the service has written to a folder. Only a single home holds the service.
    fn finds_written_files(&self, path: &str, id: &NodeId) -> bool {
        let folder = self.record(path);
        let Some(writer) = folder.writers.get(self.service) else { return true };
        let homes = &writer.nodes;
        if homes.len() != 1 {
            return true;
        }

        homes.contains(id)
            || folder.is_shared_by(homes.iter().chain([id]))
            || self.twins(path, &homes.iter().collect()).contains(id)
    }

    fn record(&self, path: &str) -> &'s Folder {
        self.state.folder(self.stack, path).unwrap_or(&UNKNOWN)
    }

    fn mounted(&self, path: &str, mount: &MountSpec, is_written: bool) -> MountedFolder<'s> {
        let folder = self.record(path);
        let mut mounted =
            MountedFolder { path: path.to_owned(), is_written, is_included: false, nodes: None, is_new: false };
        let is_special = folder.found.values().any(|finding| finding.content == PathContent::Special);
        if is_special || is_written && self.is_spread(folder) {
            return mounted;
        }

        if is_written
            && let Some(writer) = folder.writers.get(self.service)
            && !writer.nodes.is_empty()
        {
            mounted.nodes = self.own_nodes(path, writer.nodes.iter().collect());
            return mounted;
        }

        let homes = folder.with_sharers(self.homes_of_others(path, is_written));
        if !self.is_spread(folder) && homes.iter().any(|node| self.can_use(node)) {
            mounted.nodes = Some(homes);
            return mounted;
        }

        let mut filled = folder.nodes_where(Finding::has_files);
        if is_written {
            // Its constraints ask for a folder of its own at the path of another service.
            filled.retain(|node| !homes.contains(node));
        }
        if filled.is_empty() && matches!(mount.source, MountSource::Bind { create_host_path: false, .. }) {
            filled = folder.nodes_where(Finding::exists);
        }

        let is_shared = folder.found.len() > 1 && folder.is_shared_by(folder.found.keys());
        let has_copies = filled.len() > 1 && self.replicas > 1;
        mounted.is_new = is_written && !is_shared && !has_copies;
        if !filled.is_empty() {
            if !filled.iter().any(|node| self.can_use(node)) {
                filled.extend(folder.nodes_where(Finding::exists));
            }
            mounted.nodes = Some(folder.with_sharers(filled));
        }
        mounted
    }

    /// The nodes for a service that has written to a folder on `homes`.
    fn own_nodes(&self, path: &str, mut homes: BTreeSet<&'s NodeId>) -> Option<BTreeSet<&'s NodeId>> {
        let folder = self.record(path);
        if homes.len() > 1 && self.replicas > 1 && !folder.is_shared_by(homes.iter().copied()) {
            homes.extend(folder.nodes_where(Finding::has_files));
            return if folder.had_files == Some(true) { Some(homes) } else { None };
        }

        // The answer of a home may be older than the first write.
        let has_run = self.state.service_tasks(self.stack, self.service).any(Task::was_started);
        let is_empty =
            !has_run && homes.iter().all(|node| folder.found.get(*node).is_some_and(|finding| !finding.has_files()));
        let twins = self.twins(path, &homes);
        let mut homes = folder.with_sharers(homes);
        homes.extend(twins);
        if homes.iter().any(|node| self.accepts(node)) {
            return Some(homes);
        }

        let mut copies = folder.nodes_where(|finding| finding.has_files() || is_empty && finding.exists());
        copies.retain(|node| self.state.nodes.contains_key(*node) && self.accepts(node));
        Some(if copies.is_empty() { homes } else { copies })
    }

    /// The nodes that can stand in for the only home of a folder.
    fn twins(&self, path: &str, homes: &BTreeSet<&'s NodeId>) -> BTreeSet<&'s NodeId> {
        let Some(home) = homes.first() else { return BTreeSet::new() };
        if homes.len() > 1 {
            return BTreeSet::new();
        }
        let folder = self.record(path);
        let twins = self.state.stand_ins(self.stack, path, home);

        // Services that have shared the folder go on sharing it.
        let mut shared = BTreeSet::new();
        for writer in folder.writers.values().filter(|writer| writer.target.is_some()) {
            for node in writer.nodes.iter().filter(|node| twins.contains(node)) {
                if self.state.nodes.get(node).is_some_and(Node::takes_tasks) && self.accepts(node) {
                    shared.insert(node);
                }
            }
        }
        if shared.is_empty() { twins } else { shared }
    }

    /// The homes of the services that write to a path, or above or below it. A writer also succeeds former ones, as after a renaming.
    fn homes_of_others(&self, path: &str, is_written: bool) -> BTreeSet<&'s NodeId> {
        let state = self.state;
        let mut present = BTreeSet::new();
        let mut past = BTreeSet::new();
        for (other, folder) in state.folders.get(self.stack).into_iter().flatten() {
            if folder.writers.is_empty() || !paths_overlap(path, other) {
                continue;
            }
            for (service, writer) in &folder.writers {
                let record = state.stacks.get(self.stack).and_then(|stack| stack.services.get(service));
                if record.is_some_and(|record| writing_mount(&state.revision(record.revision).spec, other).is_some()) {
                    present.extend(&writer.nodes);
                } else if is_written {
                    past.extend(&writer.nodes);
                }
            }
        }
        if present.is_empty() && !is_written {
            return self.homes_in_other_stacks(path);
        }
        if present.is_empty() { past } else { present }
    }

    /// The homes of the services of other stacks that write to a path which no node has files at yet.
    fn homes_in_other_stacks(&self, path: &str) -> BTreeSet<&'s NodeId> {
        let state = self.state;
        if legacy::every_folder_is_data(state) || self.record(path).has_files() {
            return BTreeSet::new();
        }

        let others = state.folders.iter().filter(|(stack, _)| *stack != self.stack);
        let writers = others.filter_map(|(_, folders)| folders.get(path)).flat_map(|folder| folder.writers.values());
        writers.filter(|writer| writer.target.is_some()).flat_map(|writer| &writer.nodes).collect()
    }
}

impl State {
    /// The record of a source of bind mounts.
    pub fn folder(&self, stack: &str, path: &str) -> Option<&Folder> {
        self.folders.get(stack)?.get(path)
    }

    /// The nodes that can take the place of a home that is down or drained, because a folder is no data.
    ///
    /// An empty folder is there to be filled: the first write may be newer than the last answer of a lost node, and some servers save only
    /// when they stop. So it holds its service, unless it has `x-snapshot: false`.
    fn stand_ins(&self, stack: &str, path: &str, home: &NodeId) -> BTreeSet<&NodeId> {
        let (Some(folder), Some(node)) = (self.folder(stack, path), self.nodes.get(home)) else {
            return BTreeSet::new();
        };
        if legacy::every_folder_is_data(self) || self.is_data_folder(stack, path) {
            return BTreeSet::new();
        }

        if node.availability != Availability::Drain && node.state != NodeState::Down {
            return BTreeSet::new();
        }

        let mut nodes = match folder.found.get(home) {
            Some(own) if own.has_files() => folder.nodes_where(Finding::has_files),
            Some(_) if self.is_excluded(stack, path) => folder.found.keys().collect(),
            _ => BTreeSet::new(),
        };
        nodes.remove(home);
        nodes
    }

    /// The folders that decide where one version of a service runs.
    pub(crate) fn mounted_folders(&self, stack: &str, service: &str, revision: &Revision) -> Vec<MountedFolder<'_>> {
        let spec = &revision.spec;
        // Placement asks this for each task, and `included` parses the whole of `x-snapshots`.
        let has_binds = spec.volumes.iter().any(|mount| matches!(mount.source, MountSource::Bind { .. }));
        if !has_binds || spec.deploy.mode.is_global() {
            return Vec::new();
        }

        let Some(record) = self.stacks.get(stack) else { return Vec::new() };
        let replicas = record.services.get(service).map_or(1, |service| service.replicas);
        let user = User { state: self, stack, service, revision, replicas };
        let judges_all = self.places_by_all_folders();
        let included = self.included(record);

        let mut folders = Vec::new();
        for path in included.values() {
            let Some(mount) = binds_within(spec, path).next() else { continue };
            let is_written = binds_within(spec, path).any(|mount| !mount.read_only);
            let homes = self.homes_of(stack, path);
            if homes.is_none() && judges_all {
                folders.push(MountedFolder { is_new: true, ..user.mounted(path, mount, is_written) });
                continue;
            }
            let nodes = homes.map(|homes| homes.iter().collect());
            let is_new = homes.is_none();
            folders.push(MountedFolder { path: path.clone(), is_written, is_included: true, nodes, is_new });
        }

        if judges_all {
            for (path, mount) in data_binds(spec) {
                if !included.values().any(|folder| Path::new(path).starts_with(folder)) {
                    folders.push(user.mounted(path, mount, !mount.read_only));
                }
            }
        }
        folders
    }

    /// Whether folders outside of `x-snapshots.include` decide where a service runs, too.
    fn places_by_all_folders(&self) -> bool {
        if legacy::knows_only_included_folders(self) {
            return false;
        }

        self.places_tasks()
    }

    /// The consequence if a service that has written to a folder on one node runs on one of `nodes`, which have other files there.
    pub(crate) fn change_of_node(
        &self,
        ServiceRef { stack, name: service }: ServiceRef<'_>,
        path: &str,
        nodes: &BTreeSet<&NodeId>,
    ) -> Option<Consequence> {
        let folder = self.folder(stack, path)?;
        let writer = folder.writers.get(service)?;
        if writer.nodes.len() != 1 || writer.target.is_none() || nodes.is_empty() || !self.places_tasks() {
            return None;
        }

        let home = writer.nodes.first()?;
        if !self.has_data_to_leave(stack, path) {
            return None;
        }
        for &node in nodes {
            let has_same_files = node == home || folder.is_shared_by([home, node].into_iter());
            if has_same_files || !folder.found.get(node).is_some_and(Finding::has_files) {
                return None;
            }
        }

        let hostname = self.nodes.get(home).map_or("a removed node", |node| &node.facts.hostname).to_owned();
        Some(Consequence::OtherNode {
            service: service.to_owned(),
            folder: path.to_owned(),
            hostname,
            node: home.clone(),
        })
    }

    fn has_data_to_leave(&self, stack: &str, path: &str) -> bool {
        if legacy::every_folder_is_data(self) {
            return true;
        }
        self.has_writes_to_keep(stack, path)
    }

    /// The folders that decide where a task runs.
    pub(crate) fn folders_of(&self, task: &Task) -> Vec<MountedFolder<'_>> {
        self.mounted_folders(&task.stack, &task.service, self.revision(task.revision))
    }

    /// The folders that keep a task from leaving its node.
    pub(crate) fn pinning_folders(&self, task: &Task) -> Vec<String> {
        let Some(node) = task.node.as_ref().filter(|node| !self.removed_nodes.contains(*node)) else {
            return Vec::new();
        };

        let mut paths = Vec::new();
        for folder in self.folders_of(task) {
            let is_home = folder.is_included && folder.nodes.as_ref().is_some_and(|nodes| nodes.contains(node));
            if is_home || self.is_only_on(&folder, node) {
                paths.push(folder.path);
            }
        }
        paths
    }

    /// Whether a node has the files of a folder, and no other node of the cluster does.
    pub(crate) fn is_only_on(&self, folder: &MountedFolder<'_>, node: &NodeId) -> bool {
        let Some(nodes) = &folder.nodes else { return false };
        nodes.contains(node) && nodes.iter().all(|other| *other == node || !self.nodes.contains_key(*other))
    }

    /// Whether a task cannot leave its node without the files of a folder.
    pub(crate) fn is_held_by_folder(&self, task: &Task) -> bool {
        !self.pinning_folders(task).is_empty()
    }

    /// Whether a user has moved the folder of a stopped task to another node. The task would start on an empty one.
    pub(crate) fn has_folder_elsewhere(&self, task: &Task) -> bool {
        let Some(node) = &task.node else { return false };
        if !task.is_kept_stopped() || task.has_process() {
            return false;
        }

        for (path, mount) in data_binds(&self.revision(task.revision).spec) {
            let Some(folder) = self.folder(&task.stack, path) else { continue };
            let homes = match folder.writers.get(&task.service) {
                Some(writer) if !mount.read_only => writer.nodes.iter().collect(),
                _ if legacy::every_folder_is_data(self) => continue,
                _ if mount.read_only => folder.nodes_where(Finding::has_files),
                _ => continue,
            };

            let has_other_home = !homes.is_empty() && !homes.contains(node);
            if has_other_home && folder.found.get(node).is_some_and(|finding| !finding.exists()) {
                return true;
            }
        }
        false
    }
}

/// The bind mounts of a folder, and of the paths in it.
fn binds_within<'s>(spec: &'s ServiceSpec, folder: &'s str) -> impl Iterator<Item = &'s MountSpec> {
    spec.volumes.iter().filter(move |mount| match &mount.source {
        MountSource::Bind { path, .. } => Path::new(path).starts_with(folder),
        _ => false,
    })
}

/// The nodes that have answered that they lack a folder.
fn nodes_without<'s>(state: &'s State, stack: &str, path: &str) -> BTreeSet<&'s NodeId> {
    if legacy::every_folder_is_data(state) {
        return BTreeSet::new();
    }
    state.folder(stack, path).map(|folder| folder.nodes_where(|finding| !finding.exists())).unwrap_or_default()
}

/// Adds the nodes on which replicas read a folder already. An update must not drive them away from there.
pub(super) fn keep_readers<'s>(state: &'s State, task: &Task, folders: &mut [MountedFolder<'s>]) {
    for folder in folders.iter_mut().filter(|folder| !folder.is_written && !folder.is_included) {
        let Some(nodes) = &mut folder.nodes else { continue };
        let lacking = nodes_without(state, &task.stack, &folder.path);
        for other in state.service_tasks(&task.stack, &task.service).filter(|other| !other.one_off) {
            if data_binds(&state.revision(other.revision).spec).any(|(path, _)| *path == folder.path) {
                nodes.extend(other.node.iter().filter(|node| !lacking.contains(node)));
            }
        }
    }
}
