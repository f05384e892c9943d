//! An included folder holds the services that mount it on its node, as a volume does. Elsewhere they would start on an empty one.
//!
//! Its home is the node of the first task that writes to it, until a restore fills it on another one. Global services have a folder on
//! each node, and a volume with `o: bind` has a pin of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use orch_spec::id::NodeId;
use orch_spec::model::MountSource;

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
        let record = self.stacks.get(stack).filter(|_| has_binds && !revision.spec.deploy.mode.is_global());
        let mounted = |path: String| {
            let mounts =
                revision.spec.volumes.iter().filter(
                    |it| matches!(&it.source, MountSource::Bind { path: source, .. } if is_within(source, &path)),
                );
            let is_written = mounts.map(|it| !it.read_only).max()?;
            Some(MountedFolder { is_written, homes: self.homes_of(stack, &path), path })
        };
        record.into_iter().flat_map(|it| self.included(it).into_values()).filter_map(mounted).collect()
    }

    /// The same for a task.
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
        let writers = |folder: &String| -> BTreeSet<NodeId> {
            let writes = |task: &&Task| self.folders_of(task).iter().any(|it| it.is_written && it.path == *folder);
            self.stack_tasks(name)
                .filter(|it| !it.is_retiring())
                .filter(writes)
                .filter_map(|it| it.node.clone())
                .collect()
        };
        // A single host may have got another ID by a restore of its state.
        let holds = |homes: &&BTreeSet<NodeId>| self.is_cluster() || homes.iter().all(|it| self.nodes.contains_key(it));
        let homes = self.included(stack).into_values().filter_map(|folder| {
            let homes = self.homes_of(name, &folder).filter(holds).cloned().unwrap_or_else(|| writers(&folder));
            (!homes.is_empty()).then_some((folder, homes))
        });
        let homes: BTreeMap<_, _> = homes.collect();
        if !homes.is_empty() || self.stack_backups.contains_key(name) {
            self.stack_backups.entry(name.to_owned()).or_default().homes = homes;
        }
    }

    /// Makes the nodes on which a restore puts a folder its homes, unless it has one among them. `kept` is the snapshot of that restore.
    ///
    /// The files on a former home stay where they are. `kept` notes that, so `undo` returns to them and not to an empty folder.
    pub(super) fn pin_restored_folders(&mut self, stack: &str, places: &[&Exchange], kept: &mut StackSnapshot) {
        for place in places.iter().filter(|it| it.is_folder()) {
            let folder = &place.volume;
            let new = BTreeSet::from_iter(places.iter().filter(|it| it.volume == *folder).map(|it| it.node.clone()));
            let homes = self.homes_of(stack, folder).cloned().unwrap_or_default();
            if let Some(home) = homes.first().filter(|_| homes.is_disjoint(&new) && self.places_tasks()) {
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
        let trouble = |home: &NodeId| {
            let host = self.hostname(home);
            match self.nodes.get(home) {
                None => Some("a node that was removed:".to_owned()),
                Some(node) if node.state == NodeState::Down => {
                    Some(format!("{host}, which is down: bring it back, or"))
                }
                Some(node) if node.availability != Availability::Active => {
                    Some(format!("{host}, which is drained or paused: make it active, or"))
                }
                Some(_) => None,
            }
        };
        self.folders_of(task).into_iter().find_map(|MountedFolder { path, homes, .. }| {
            let home = homes?.iter().find(|home| task.node.as_ref().is_none_or(|node| node == *home))?;
            let place = trouble(home)?;
            let origin = self.known_folders(&task.stack, &path).find(|(its, _)| *its == home).map(|(_, it)| it.origin());
            let backup = self.backup_with(&path, origin, None).filter(|_| self.node_state(home) == NodeState::Down);
            let backup = backup.map(|way| format!(" {way}, or")).unwrap_or_default();
            Some(format!(
                "folder {path} is on {place}{backup} an `orch up` without it in `x-snapshots.include` lets the service move"
            ))
        })
    }
}
