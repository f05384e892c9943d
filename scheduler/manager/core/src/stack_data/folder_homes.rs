//! The homes of folders: the nodes that have what services have written. `task::place::folders` keeps the services there.
//!
//! A service's home is the node of its first task. An included folder has one home for all its services, until a restore fills it on
//! another node. Global services have a folder on each node, and a volume with `o: bind` has a pin of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use orch_spec::id::NodeId;
use orch_spec::model::{MountSource, MountSpec, ServiceSpec};
use orch_spec::task::TaskState;

use super::folder_survey::project_of;
use super::legacy;
use crate::consequence::Consequence;
use crate::state::{
    Exchange, Finding, FolderWriter, ServiceRef, SkipReason, SnapshotPart, Stack, StackSnapshot, State, data_binds,
    writing_mount,
};
use crate::task::place::meets;

impl StackSnapshot {
    /// Whether a part has only what a restore has found on a node that was not the home of that folder.
    pub(super) fn is_stand_in(&self, part: &SnapshotPart) -> bool {
        let mut skipped = self.content.skipped.keys().filter_map(|place| place.rsplit_once('@'));
        let was_elsewhere = skipped.any(|(folder, _)| folder == part.name);
        let is_empty = part.size.is_some_and(|size| size.files == 0);
        part.is_folder() && was_elsewhere && (is_empty || self.left_folders.iter().any(|left| left.name == part.name))
    }
}

impl State {
    /// The homes of an included folder. It has several if tasks wrote to it on several nodes before it was included.
    pub(crate) fn homes_of(&self, stack: &str, folder: &str) -> Option<&BTreeSet<NodeId>> {
        self.stack_backups.get(stack)?.homes.get(folder)
    }

    /// The homes of an included folder that holds a service of the stack.
    pub(super) fn needed_homes(&self, stack: &Stack, folder: &str) -> BTreeSet<&NodeId> {
        let mounted =
            self.file_services(stack).flat_map(|(name, _, revision)| self.mounted_folders(&stack.name, name, revision));
        mounted
            .filter(|mounted| mounted.is_included && mounted.path == folder)
            .filter_map(|mounted| mounted.nodes)
            .flatten()
            .collect()
    }

    /// Gives homes to the folders of a stack that have none yet. So a stack that was deployed under former rules adopts its folders.
    pub(crate) fn pin_folders(&mut self, name: &str) {
        self.pin_included_folders(name);
        if legacy::has_no_folder_records(self) {
            return;
        }
        let Some(stack) = self.stacks.get(name) else { return };

        let mut writers = Vec::new();
        for (service, record) in &stack.services {
            if data_binds(&self.revision(record.revision).spec).any(|(_, mount)| !mount.read_only) {
                writers.push(service.clone());
            }
        }

        for (path, folder) in self.folders.get_mut(name).into_iter().flatten() {
            for (service, writer) in &mut folder.writers {
                if let Some(revision) =
                    stack.services.get(service).and_then(|record| self.revisions.get(&record.revision))
                {
                    writer.target = writing_mount(&revision.spec, path).map(|mount| mount.target.clone());
                }
            }
        }

        for service in writers {
            self.pin_written_folders(name, &service, false);
        }
    }

    /// Records on which nodes a service writes to its folders. `is_placed`: one of its tasks has just got a node.
    pub(crate) fn pin_written_folders(&mut self, name: &str, service: &str, is_placed: bool) {
        if legacy::has_no_folder_records(self) {
            return;
        }
        let Some(stack) = self.stacks.get(name) else { return };
        let Some(record) = stack.services.get(service) else { return };
        let spec = &self.revision(record.revision).spec;

        let mut pinned = Vec::new();
        let mut moves = Vec::new();
        for (path, mount) in data_binds(spec).filter(|(_, mount)| !mount.read_only) {
            let known = self.folder(name, path).and_then(|folder| folder.writers.get(service));
            let recorded = known.into_iter().flat_map(|writer| &writer.nodes);
            // A single host may have got another ID by a restore of its state.
            let homes: BTreeSet<&NodeId> =
                recorded.filter(|node| self.is_cluster() || self.nodes.contains_key(*node)).collect();
            // A single replica has the files of its own node, whatever further ones have left elsewhere.
            let has_surplus = record.replicas == 1 && homes.len() > 1;
            if !is_placed && !homes.is_empty() && !has_surplus {
                continue;
            }

            let mut nodes = self.writing_nodes(name, service, path, mount, homes.is_empty());
            if nodes.is_empty() {
                continue;
            }
            if record.replicas > 1 && !nodes.is_subset(&homes) {
                moves.extend(self.homes_left_by_replicas(ServiceRef { stack: name, name: service }, path, &nodes));
            }
            if record.replicas > 1 && (homes.len() > 1 || nodes.len() > 1) {
                nodes.extend(homes);
                // Replicas that a constraint moves one by one do not have a folder on each node.
                let is_allowed = |id: &&NodeId| self.nodes.get(*id).is_some_and(|node| meets(self, spec, id, node));
                if nodes.iter().any(is_allowed) {
                    nodes.retain(is_allowed);
                }
            }

            moves.extend(self.change_of_node(ServiceRef { stack: name, name: service }, path, &nodes));
            let project = known.map_or(project_of(&stack.files), |writer| &writer.project).to_owned();
            let is_context = self.is_build_context(spec, path);
            let mut left = known.map(|writer| &writer.left | &writer.nodes).unwrap_or_default();
            let unwritten = self.folder(name, path).map(|folder| folder.nodes_where(|finding| finding.is_unwritten));
            left.retain(|node| !nodes.contains(node) && unwritten.iter().any(|nodes| nodes.contains(node)));

            let nodes = nodes.into_iter().cloned().collect();
            let target = Some(mount.target.clone());
            pinned.push((path.clone(), FolderWriter { nodes, left, target, project, is_context }));
        }

        let now = self.changed_at();
        for consequence in moves {
            self.await_confirmation(name, consequence, now);
        }

        for (path, writer) in pinned {
            let folder = self.folders.entry(name.to_owned()).or_default().entry(path).or_default();
            if folder.writers.is_empty() {
                folder.had_files = writer.nodes.first().and_then(|node| folder.found.get(node)).map(Finding::has_files);
            }
            folder.writers.insert(service.to_owned(), writer);
        }
    }

    fn is_build_context(&self, spec: &ServiceSpec, path: &str) -> bool {
        if legacy::sees_no_writes(self) {
            return false;
        }
        spec.build_spec().is_some_and(|build| build.context == path)
    }

    /// A consequence for each node on which a replica has written to a folder, and which that replica leaves for one of `nodes`.
    fn homes_left_by_replicas(
        &self,
        service: ServiceRef<'_>,
        path: &str,
        nodes: &BTreeSet<&NodeId>,
    ) -> Vec<Consequence> {
        let Some(folder) = self.folder(service.stack, path) else { return Vec::new() };
        let Some(writer) = folder.writers.get(service.name).filter(|writer| writer.nodes.len() > 1) else {
            return Vec::new();
        };
        if legacy::sees_no_writes(self) || !self.has_writes_to_keep(service.stack, path) {
            return Vec::new();
        }

        let seeing = folder.with_sharers(nodes.clone());
        let written = folder.nodes_where(|finding| !finding.is_unwritten && finding.has_files());
        let left = writer.nodes.iter().filter(|node| written.contains(node) && !seeing.contains(node));
        left.map(|node| self.left_folder(service.name, path, node)).collect()
    }

    pub(super) fn left_folder(&self, service: &str, path: &str, node: &NodeId) -> Consequence {
        let (service, folder) = (service.to_owned(), path.to_owned());
        Consequence::LeftFolder { service, folder, hostname: self.hostname(node).to_owned(), node: node.clone() }
    }

    /// The nodes of the tasks of a service that write to a folder. `is_first`: the service has no home yet.
    fn writing_nodes(
        &self,
        stack: &str,
        service: &str,
        path: &str,
        mount: &MountSpec,
        is_first: bool,
    ) -> BTreeSet<&NodeId> {
        let must_exist = matches!(mount.source, MountSource::Bind { create_host_path: false, .. });
        let mut nodes = BTreeSet::new();
        for task in self.service_tasks(stack, service).filter(|task| task.is_replica() && !task.is_cleared()) {
            let Some(node) = task.node.as_ref().filter(|node| !self.removed_nodes.contains(*node)) else { continue };

            // A task that fails for lack of the folder must be free to try another node.
            let is_missing = self
                .folder(stack, path)
                .and_then(|folder| folder.found.get(node))
                .is_some_and(|finding| !finding.exists());
            let has_started = task.has_process() || task.status.state == TaskState::Exited;
            let fails = is_first && must_exist && is_missing && !has_started;
            if !fails && writing_mount(&self.revision(task.revision).spec, path).is_some() {
                nodes.insert(node);
            }
        }
        nodes
    }

    /// Lets services start on empty folders whose only copy is on this node. The refusal without `force` has named them.
    /// Between an empty folder and the files of another node, a user has to choose.
    pub(crate) fn give_up_folders(&mut self, node: &NodeId) {
        let deployed = self.folders.iter_mut().filter(|(stack, _)| self.stacks.contains_key(*stack));
        for folder in deployed.flat_map(|(_, folders)| folders.values_mut()) {
            let is_home = |other: &NodeId| folder.writers.values().any(|writer| writer.nodes.contains(other));
            if folder.nodes_where(Finding::has_files).into_iter().any(|other| other != node && !is_home(other)) {
                continue;
            }

            folder.found.remove(node);
            for writer in folder.writers.values_mut() {
                writer.nodes.remove(node);
            }
        }
    }

    /// Ends the claims of a stack whose user gives up its data. The files stay, so a cluster remembers where they are.
    pub(crate) fn release_folders(&mut self, name: &str) {
        let may_return =
            self.stacks.get(name).is_some_and(|stack| stack.data.copy.is_none() && stack.data.expires_at.is_none());
        let keeps_homes = may_return && self.has_several_nodes();

        let Some(mut folders) = self.folders.remove(name) else { return };
        folders.retain(|_, folder| keeps_homes && !folder.writers.is_empty());
        for writer in folders.values_mut().flat_map(|folder| folder.writers.values_mut()) {
            writer.target = None;
        }

        if !folders.is_empty() {
            self.folders.insert(name.to_owned(), folders);
        }
    }

    /// Gives each included folder that has no home the nodes of its writers, and forgets those that are no longer included.
    pub(crate) fn pin_included_folders(&mut self, name: &str) {
        let Some(stack) = self.stacks.get(name) else { return };

        let mut homes = BTreeMap::new();
        for folder in self.included(stack).into_values() {
            let nodes = match self.homes_of(name, &folder) {
                // A single host may have got another ID by a restore of its state.
                Some(nodes) if self.is_cluster() || nodes.iter().all(|node| self.nodes.contains_key(node)) => {
                    nodes.clone()
                }
                _ => self.nodes_of_writers(name, &folder),
            };
            if !nodes.is_empty() {
                homes.insert(folder, nodes);
            }
        }

        if !homes.is_empty() || self.stack_backups.contains_key(name) {
            self.stack_backups.entry(name.to_owned()).or_default().homes = homes;
        }
    }

    /// The nodes of the tasks of a stack that write to an included folder.
    fn nodes_of_writers(&self, stack: &str, folder: &str) -> BTreeSet<NodeId> {
        let mut nodes = BTreeSet::new();
        for task in self.stack_tasks(stack).filter(|task| !task.is_retiring()) {
            if self.folders_of(task).iter().any(|mounted| mounted.is_written && mounted.path == folder) {
                nodes.extend(task.node.clone());
            }
        }
        nodes
    }

    /// Makes the nodes on which a restore puts a folder its homes, unless it has one among them. `kept` is the snapshot of that restore.
    ///
    /// The files on a former home stay where they are. `kept` notes that, so `undo` returns to them and not to an empty folder.
    pub(super) fn pin_restored_folders(&mut self, stack: &str, places: &[&Exchange], kept: &mut StackSnapshot) {
        for place in places.iter().filter(|place| place.is_folder()) {
            let folder = &place.volume;
            let new: BTreeSet<_> =
                places.iter().filter(|other| other.volume == *folder).map(|other| other.node.clone()).collect();
            let homes = self.homes_of(stack, folder).cloned().unwrap_or_default();

            if let Some(home) = homes.first()
                && homes.is_disjoint(&new)
                && self.places_tasks()
            {
                let left = self.part_of(stack, place.key.clone(), folder, home);
                let skipped = &mut Arc::make_mut(&mut kept.content).skipped;
                skipped.insert(format!("{folder}@{}", left.hostname), SkipReason::Unreachable);
                kept.left_folders.push(left);
            }
            for snapshot in self.snapshots.values_mut() {
                snapshot.left_folders.retain(|left| left.name != *folder || left.node != place.node);
            }

            let homes = if homes.is_disjoint(&new) { new } else { &homes & &new };
            self.stack_backups.entry(stack.to_owned()).or_default().homes.insert(folder.clone(), homes);
        }
    }
}
