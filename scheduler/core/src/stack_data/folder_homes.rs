//! An included folder holds the services that mount it on its node, as a volume does. Elsewhere they would start on an empty one.
//!
//! A folder's home is the node of the first task that writes to it, until a restore fills it on another one. Global services have a folder on
//! each node, and a volume with `o: bind` has a pin of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use orch_spec::id::NodeId;
use orch_spec::model::{MountSource, MountSpec};

use super::folders::is_within;
use crate::state::{
    Availability, Exchange, NodeState, Revision, SkipReason, SnapshotPart, Stack, StackSnapshot, State, Task,
};
use crate::task::place::MountedFolder;

impl StackSnapshot {
    /// Whether a part has only what a restore has found on a node that was not the home of that folder.
    pub(super) fn is_stand_in(&self, part: &SnapshotPart) -> bool {
        let was_elsewhere =
            self.content.skipped.keys().any(|it| it.rsplit_once('@').is_some_and(|it| it.0 == part.name));
        let is_empty = part.size.is_some_and(|it| it.files == 0);
        part.is_folder() && was_elsewhere && (is_empty || self.left_folders.iter().any(|it| it.name == part.name))
    }
}

impl State {
    pub(super) fn homes_of(&self, stack: &str, folder: &str) -> Option<&BTreeSet<NodeId>> {
        self.stack_backups.get(stack)?.homes.get(folder)
    }

    /// The included folders that hold the tasks of a specification.
    pub(crate) fn mounted_folders(&self, stack: &str, revision: &Revision) -> Vec<MountedFolder<'_>> {
        // Placement asks this for each task, and `included` parses the whole of `x-snapshots`.
        let has_binds = revision.spec.volumes.iter().any(|it| matches!(it.source, MountSource::Bind { .. }));
        if !has_binds || revision.spec.deploy.mode.is_global() {
            return Vec::new();
        }
        let Some(record) = self.stacks.get(stack) else { return Vec::new() };
        let mut folders = Vec::new();
        for path in self.included(record).into_values() {
            let mounts = || revision.spec.volumes.iter().filter(|mount| binds_within(mount, &path));
            if mounts().next().is_some() {
                let is_written = mounts().any(|mount| !mount.read_only);
                folders.push(MountedFolder { is_written, homes: self.homes_of(stack, &path), path });
            }
        }
        folders
    }

    /// The included folders that hold a task.
    pub(crate) fn folders_of(&self, task: &Task) -> Vec<MountedFolder<'_>> {
        self.mounted_folders(&task.stack, self.revision(task.revision))
    }

    /// Whether the node of a task is the home of a folder that it mounts, and is not being removed.
    pub(crate) fn is_held_by_folder(&self, task: &Task) -> bool {
        let is_home = |node| self.folders_of(task).iter().filter_map(|it| it.homes).any(|homes| homes.contains(node));
        task.node.as_ref().is_some_and(|node| is_home(node) && !self.removed_nodes.contains(node))
    }

    /// The homes of a folder that holds a service of the stack.
    pub(super) fn needed_homes(&self, stack: &Stack, folder: &str) -> BTreeSet<&NodeId> {
        let mounted = self.file_services(stack).flat_map(|(.., revision)| self.mounted_folders(&stack.name, revision));
        mounted.filter(|it| it.path == folder).filter_map(|it| it.homes).flatten().collect()
    }

    /// Gives each included folder that has no home the nodes of its writers, and forgets those that are no longer included.
    pub(crate) fn pin_folders(&mut self, name: &str) {
        let Some(stack) = self.stacks.get(name) else { return };
        // A single host may have got another ID by a restore of its state.
        let holds = |homes: &&BTreeSet<NodeId>| self.is_cluster() || homes.iter().all(|it| self.nodes.contains_key(it));
        let mut homes = BTreeMap::new();
        for folder in self.included(stack).into_values() {
            let nodes = match self.homes_of(name, &folder).filter(holds) {
                Some(nodes) => nodes.clone(),
                None => self.nodes_of_writers(name, &folder),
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
        let writes = |task: &Task| self.folders_of(task).iter().any(|it| it.is_written && it.path == folder);
        let writers = self.stack_tasks(stack).filter(|task| !task.is_retiring() && writes(task));
        writers.filter_map(|task| task.node.clone()).collect()
    }

    /// Makes the nodes on which a restore puts a folder its homes, unless it has one among them. `kept` is the snapshot of that restore.
    ///
    /// The files on a former home stay where they are. `kept` notes that, so `undo` returns to them and not to an empty folder.
    pub(super) fn pin_restored_folders(&mut self, stack: &str, places: &[&Exchange], kept: &mut StackSnapshot) {
        for place in places.iter().filter(|it| it.is_folder()) {
            let folder = &place.volume;
            let new = BTreeSet::from_iter(places.iter().filter(|it| it.volume == *folder).map(|it| it.node.clone()));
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
                snapshot.left_folders.retain(|it| it.name != *folder || it.node != place.node);
            }
            let homes = if homes.is_disjoint(&new) { new } else { &homes & &new };
            self.stack_backups.entry(stack.to_owned()).or_default().homes.insert(folder.clone(), homes);
        }
    }

    /// Why a task waits for the node of an included folder, with the ways out; `None` = it does not.
    pub fn folder_trouble(&self, task: &Task) -> Option<String> {
        for MountedFolder { path, homes, .. } in self.folders_of(task) {
            let is_awaited = |home: &&NodeId| task.node.as_ref().is_none_or(|node| node == *home);
            let Some(home) = homes.into_iter().flatten().find(is_awaited) else { continue };
            let Some(place) = self.home_trouble(home) else { continue };
            let mut backup = String::new();
            if self.node_state(home) == NodeState::Down {
                let origin =
                    self.known_folders(&task.stack, &path).find(|(its, _)| *its == home).map(|(_, it)| it.origin());
                if let Some(way) = self.backup_with(&path, origin, None) {
                    backup = format!(" {way}, or");
                }
            }
            return Some(format!(
                "folder {path} is on {place}{backup} an `orch up` without it in `x-snapshots.include` lets the service move"
            ));
        }
        None
    }

    /// Names the home of a folder and the first way out, if that node takes no tasks.
    fn home_trouble(&self, home: &NodeId) -> Option<String> {
        let Some(node) = self.nodes.get(home) else { return Some("a node that was removed:".to_owned()) };
        let host = &node.facts.hostname;
        if node.state == NodeState::Down {
            return Some(format!("{host}, which is down: bring it back, or"));
        }
        if node.availability != Availability::Active {
            return Some(format!("{host}, which is drained or paused: make it active, or"));
        }
        None
    }
}

/// Whether a mount is a bind of a folder, or of a path in it.
fn binds_within(mount: &MountSpec, folder: &str) -> bool {
    matches!(&mount.source, MountSource::Bind { path, .. } if is_within(path, folder))
}
