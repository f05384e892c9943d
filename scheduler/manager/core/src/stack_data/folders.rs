//! The folders of the host that `x-snapshots.include` puts into snapshots. Their parts have the path in place of a volume's name.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use orch_notice::{self as notice, Notice};
use orch_spec::id::NodeId;
use orch_spec::model::{MountSource, MountSpec, VolumeSpec};
use orch_spec::snapshot::Cause;

use super::legacy;
use crate::error::DataFault;
use crate::plan::Records;
use crate::state::{KnownFolder, Revision, SkipReason, SnapshotPart, Stack, StackSnapshot, State, Volume};

/// By path and node.
type Folders = BTreeMap<String, BTreeMap<NodeId, KnownFolder>>;

/// Whether a path is a folder, or in it.
pub(super) fn is_within(path: &str, folder: &str) -> bool {
    Path::new(path).starts_with(folder)
}

impl State {
    /// The folders that a stack includes, by key.
    pub fn included(&self, stack: &Stack) -> BTreeMap<String, String> {
        if stack.data.copy.is_some() || legacy::includes_no_folders(self) {
            return BTreeMap::new();
        }
        stack.data.policy.as_ref().map(|policy| policy.include.clone()).unwrap_or_default()
    }

    /// Refuses the snapshot of an included folder whose disk is not there. Its mount point would become the newest backup.
    pub(super) fn check_has_folders(&self, stack: &Stack) -> Result<(), DataFault> {
        for path in self.included(stack).into_values() {
            if self.folder(&stack.name, &path).is_some_and(|folder| folder.is_awaited()) {
                return Err(DataFault::awaited_folder(&path));
            }
        }
        Ok(())
    }

    /// The folder at a path on each node, as a stack has last found it.
    pub(super) fn known_folders(
        &self,
        stack: &str,
        path: &str,
    ) -> impl Iterator<Item = (&NodeId, &KnownFolder)> + use<'_> {
        self.stack_backups.get(stack).and_then(|record| record.folders.get(path)).into_iter().flatten()
    }

    /// [`Self::part`] for a volume or a folder of a stack.
    pub(super) fn part_of(&self, stack: &str, key: String, name: &str, node: &NodeId) -> SnapshotPart {
        let part = self.part(key, name, node);
        match self.known_folders(stack, name).find(|(other, _)| *other == node) {
            Some((_, known)) => SnapshotPart { data: Some(known.id.clone()), restored: known.restored.clone(), ..part },
            None => part,
        }
    }

    /// Gives the folders of a new snapshot the IDs that their nodes have found, by key. Returns what is known of them then.
    ///
    /// # Errors
    /// When a folder is gone that was saved before: the newest backup would lack it.
    pub(super) fn identify_folders(
        snapshot: &mut StackSnapshot,
        ids: &BTreeMap<String, String>,
    ) -> Result<Folders, DataFault> {
        let may_be_pushed = matches!(snapshot.cause, Cause::Schedule | Cause::Manual);
        for part in snapshot.parts.iter().filter(|part| part.is_folder() && !ids.contains_key(&part.key)) {
            if !may_be_pushed {
                Arc::make_mut(&mut snapshot.content).skipped.insert(part.name.clone(), SkipReason::Unreachable);
            } else if part.data.is_some() {
                let why = "the folder is gone; create it, or bring it back by `orch snapshot restore NAME`".to_owned();
                return Err(DataFault::Volume { volume: part.name.clone(), why });
            }
        }

        let mut found = Folders::new();
        for part in snapshot.parts.iter_mut().filter(|part| part.is_folder()) {
            let Some(id) = ids.get(&part.key) else { continue };
            if part.data.as_ref() != Some(id) {
                part.data = Some(id.clone());
                part.restored = None;
            }
            let known = KnownFolder { id: id.clone(), restored: part.restored.clone() };
            found.entry(part.name.clone()).or_default().insert(part.node.clone(), known);
        }
        Ok(found)
    }

    /// The folders that a restore has filled continue the data of its snapshot.
    pub(super) fn record_restored_folders(&mut self, id: &str, ids: &BTreeMap<String, String>) {
        let Some(restoring) = self.restores.get(id) else { return };
        let mut filled = Folders::new();
        for exchange in &restoring.exchanges {
            let Some(id) = ids.get(&exchange.key) else { continue };
            let known = KnownFolder { id: id.clone(), restored: exchange.origin.clone() };
            filled.entry(exchange.volume.clone()).or_default().insert(exchange.node.clone(), known);
        }
        self.remember_folders(&restoring.stack.clone(), filled);
    }

    pub(super) fn remember_folders(&mut self, stack: &str, folders: Folders) {
        if !folders.is_empty() {
            self.stack_backups.entry(stack.to_owned()).or_default().folders.extend(folders);
        }
    }

    /// Where a restore puts the included folders, by key: where the stack has them. If it is down, the user's file decides.
    ///
    /// A stack that exists does not follow the file: a restore from a second checkout would leave its data behind, out of reach of `undo`.
    pub(crate) fn present_folders(&self, stack: &str, of_file: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        if legacy::includes_no_folders(self) {
            return BTreeMap::new();
        }

        let policy = self.settings_of(stack).and_then(|settings| settings.policy);
        let mut folders = policy.map(|policy| policy.include.clone()).unwrap_or_default();
        if !self.stacks.contains_key(stack) {
            folders.extend(of_file.clone());
        }
        folders
    }

    /// Puts those folders into the `x-snapshots` of a restored stack. Returns a warning for each that the file has elsewhere.
    pub(super) fn record_present_folders(
        &self,
        records: &mut Records,
        of_file: &BTreeMap<String, String>,
    ) -> Vec<Notice> {
        let Some(Stack { name, data, .. }) = &mut records.stack else { return Vec::new() };
        let present = self.present_folders(name, of_file);
        if let Some(policy) = &mut data.policy {
            policy.move_included(&present);
        }

        let mut warnings = Vec::new();
        for (key, named) in of_file {
            if let Some(kept) = present.get(key)
                && kept != named
            {
                warnings.push(notice::restore_keeps_folder(&name, &kept, &named));
            }
        }
        warnings
    }

    /// The included folder that has the files of a path.
    pub(super) fn folder_with(&self, stack: &Stack, path: &str) -> Option<String> {
        self.included(stack).into_values().find(|folder| is_within(path, folder))
    }

    /// The included folder that has the files of a volume.
    pub(super) fn folder_of(&self, stack: &Stack, volume: &Volume) -> Option<String> {
        self.folder_with(stack, VolumeSpec::bound_folder(&volume.driver_opts)?)
    }

    /// Whether a service writes to a folder, by a bind mount or by a volume with `o: bind`.
    pub(super) fn writes_to_folder(&self, records: Option<&Records>, revision: &Revision, folder: &str) -> bool {
        let written = revision.spec.volumes.iter().filter(|mount| !mount.read_only);
        written.filter_map(|mount| self.host_path_of(records, revision, mount)).any(|path| is_within(path, folder))
    }

    /// The path of the host behind a bind mount, or behind a volume with `o: bind`.
    fn host_path_of<'s>(
        &'s self,
        records: Option<&'s Records>,
        revision: &Revision,
        mount: &'s MountSpec,
    ) -> Option<&'s String> {
        match &mount.source {
            MountSource::Bind { path, .. } => Some(path),
            MountSource::Volume { name: Some(key), .. } => {
                let name = revision.volumes.get(key)?;
                let volume = records.and_then(|records| records.volumes.get(name)).or(self.volumes.get(name))?;
                VolumeSpec::bound_folder(&volume.driver_opts)
            }
            _ => None,
        }
    }

    /// Whether the only node has a folder that was `found` on no node, because no container writes to it.
    fn needs_only_node(&self, found: &BTreeSet<&NodeId>) -> bool {
        if legacy::cluster_saves_no_unwritten_folder(self) {
            return !self.is_cluster();
        }
        found.is_empty() && !self.has_several_nodes()
    }

    /// A part for each included folder on each node where the stack writes to it.
    pub(super) fn folder_parts(&self, stack: &Stack) -> Vec<SnapshotPart> {
        let mut parts = Vec::new();
        for (key, folder) in self.included(stack) {
            let mut nodes = BTreeSet::new();
            for task in self.stack_tasks(&stack.name).filter(|task| task.is_replica()) {
                if self.writes_to_folder(None, self.revision(task.revision), &folder) {
                    nodes.extend(task.node.as_ref());
                }
            }
            // A snapshot must not lack the folder while its service waits for that node.
            nodes.extend(self.needed_homes(stack, &folder));
            if self.needs_only_node(&nodes) {
                nodes.extend(self.nodes.keys());
            }

            for node in &nodes {
                let key = if nodes.len() == 1 { key.clone() } else { format!("{key}@{}", self.hostname(node)) };
                parts.push(self.part_of(&stack.name, key, &folder, node));
            }
        }
        parts
    }

    /// The folder that gets a part of a snapshot. Ties the new tasks that write to it to the node of the part.
    ///
    /// The folder is one that the stack mounts after the restore. So a backup cannot name another path of the host than its containers reach.
    pub(super) fn folder_target(
        &self,
        records: &mut Records,
        part: &SnapshotPart,
        is_whole: bool,
        is_fill: bool,
    ) -> Result<Option<String>, DataFault> {
        if legacy::includes_no_folders(self) {
            return Ok(None);
        }
        let Some(stack) = records.stack.as_ref().filter(|stack| stack.data.copy.is_none()) else { return Ok(None) };

        let (key, host) = part.key.split_once('@').map_or((&*part.key, None), |(key, host)| (key, Some(host)));
        if host.is_some_and(|host| host != part.hostname) {
            return Ok(None);
        }

        let revision = |id| records.revisions.get(&id).unwrap_or_else(|| self.revision(id));
        let writes = |id, folder: &str| self.writes_to_folder(Some(records), revision(id), folder);
        let mut folders = Vec::new();
        folders.extend(self.included(stack).remove(key));
        if is_whole && part.is_folder() {
            // The folder was included when the snapshot was taken.
            folders.push(part.name.clone());
        }
        let found =
            folders.into_iter().find(|folder| stack.services.values().any(|service| writes(service.revision, folder)));
        let Some(folder) = found else { return Ok(None) };
        if is_fill && self.stack_tasks(&stack.name).any(|task| writes(task.revision, &folder)) {
            return Ok(None);
        }

        if self.places_tasks() && host.is_none() {
            self.tie_writers(records, part, &folder)?;
        }
        Ok(Some(folder))
    }

    /// Ties the new tasks that write to a folder, and their volumes in that folder, to the node of a part.
    fn tie_writers(&self, records: &mut Records, part: &SnapshotPart, folder: &str) -> Result<(), DataFault> {
        let mut tied = Vec::new();
        for task in records.tasks.values().filter(|task| !self.tasks.contains_key(&task.id)) {
            let revision = records.revisions.get(&task.revision).unwrap_or_else(|| self.revision(task.revision));
            if self.writes_to_folder(Some(records), revision, folder) && !revision.spec.deploy.mode.is_global() {
                tied.push((task.id.clone(), revision.volumes.clone()));
            }
        }

        for (id, volumes) in tied {
            let Some(task) = records.tasks.get_mut(&id) else { continue };
            if task.bound.replace(part.node.clone()).is_some_and(|other| other != part.node) {
                let why = format!(
                    "the snapshot has it on {}, and other data of service {} elsewhere",
                    part.hostname, task.service
                );
                return Err(DataFault::Volume { volume: folder.to_owned(), why });
            }

            for name in volumes.values() {
                if let Some(volume) = records.volumes.get(name).or(self.volumes.get(name))
                    && VolumeSpec::bound_folder(&volume.driver_opts).is_some_and(|path| is_within(path, folder))
                    && volume.pinned.as_ref().is_some_and(|node| *node != part.node)
                {
                    let mut volume = volume.clone();
                    volume.pin(&part.node, false);
                    records.volumes.insert(name.clone(), volume);
                }
            }
        }
        Ok(())
    }
}
