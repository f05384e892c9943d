//! The folders of the host that `x-snapshots.include` puts into snapshots. Their parts have the path in place of a volume's name.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use orch_spec::model::{MountSource, MountSpec, VolumeSpec};
use orch_spec::snapshot::Policy;

use crate::error::DataFault;
use crate::plan::Records;
use crate::state::{Revision, SnapshotPart, Stack, State, Volume};

/// Whether a path is a folder, or in it.
pub(super) fn is_within(path: &str, folder: &str) -> bool {
    Path::new(path).starts_with(folder)
}

impl State {
    /// The folders that a stack includes, by key.
    pub(super) fn included(&self, stack: &Stack) -> BTreeMap<String, String> {
        let policy = stack.data.policy.as_ref().filter(|_| self.records_backups() && stack.data.copy.is_none());
        policy.map(|policy| Policy::new(policy).include).unwrap_or_default()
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
        let is_there = |mount: &MountSpec| match &mount.source {
            MountSource::Bind { path, .. } => Some(is_within(path, folder)),
            MountSource::Volume { name: Some(key), .. } => {
                let name = revision.volumes.get(key)?;
                let volume = records.and_then(|it| it.volumes.get(name)).or(self.volumes.get(name))?;
                Some(is_within(VolumeSpec::bound_folder(&volume.driver_opts)?, folder))
            }
            _ => None,
        };
        revision.spec.volumes.iter().any(|mount| !mount.read_only && is_there(mount) == Some(true))
    }

    /// A part for each included folder on each node where the stack writes to it.
    pub(super) fn folder_parts(&self, stack: &Stack) -> Vec<SnapshotPart> {
        let mut parts = Vec::new();
        for (key, folder) in self.included(stack) {
            let writes = |revision: &Revision| self.writes_to_folder(None, revision, &folder);
            let tasks =
                self.stack_tasks(&stack.name).filter(|it| it.is_replica() && writes(self.revision(it.revision)));
            let mut nodes: BTreeSet<_> = tasks.filter_map(|task| task.node.as_ref()).collect();
            // A single host has the folder also while no container mounts it.
            nodes.extend(self.nodes.keys().filter(|_| !self.is_cluster()));
            for node in &nodes {
                let key = if nodes.len() == 1 { key.clone() } else { format!("{key}@{}", self.hostname(node)) };
                parts.push(self.part(key, &folder, node));
            }
        }
        parts
    }

    /// The folder that gets a part of a snapshot. Ties the new tasks that write to it to the node of the part.
    ///
    /// It is one that the stack mounts after the restore. So a backup cannot name another path of the host than its containers reach.
    pub(super) fn folder_target(
        &self,
        records: &mut Records,
        part: &SnapshotPart,
        is_whole: bool,
        is_fill: bool,
    ) -> Result<Option<String>, DataFault> {
        let Some(stack) = records.stack.as_ref().filter(|it| self.records_backups() && it.data.copy.is_none()) else {
            return Ok(None);
        };
        let (key, host) = part.key.split_once('@').map_or((&*part.key, None), |(key, host)| (key, Some(host)));
        let revision = |id| records.revisions.get(&id).unwrap_or_else(|| self.revision(id));
        let writes = |id, folder: &str| self.writes_to_folder(Some(records), revision(id), folder);
        let mut folders = self.included(stack).remove(key).into_iter().chain(
            // It was included when the snapshot was taken.
            (is_whole && part.is_folder()).then(|| part.name.clone()),
        );
        let found = folders.find(|folder| stack.services.values().any(|it| writes(it.revision, folder)));
        let Some(folder) = found.filter(|_| host.is_none_or(|host| host == part.hostname)) else { return Ok(None) };
        if is_fill && self.stack_tasks(&stack.name).any(|task| writes(task.revision, &folder)) {
            return Ok(None);
        }
        let new =
            records.tasks.values().filter(|task| !self.tasks.contains_key(&task.id) && writes(task.revision, &folder));
        let tied = new.filter(|task| {
            self.is_cluster() && host.is_none() && !revision(task.revision).spec.deploy.mode.is_global()
        });
        let tied: Vec<_> = tied.map(|task| (task.id.clone(), revision(task.revision).volumes.clone())).collect();
        for (id, volumes) in tied {
            let Some(task) = records.tasks.get_mut(&id) else { continue };
            if task.bound.replace(part.node.clone()).is_some_and(|other| other != part.node) {
                let why = format!(
                    "the snapshot has it on {}, and other data of service {} elsewhere",
                    part.hostname, task.service
                );
                return Err(DataFault::Volume { volume: folder, why });
            }
            for name in volumes.values() {
                let is_it =
                    |it: &&Volume| VolumeSpec::bound_folder(&it.driver_opts).is_some_and(|it| is_within(it, &folder));
                let volume = records.volumes.get(name).or(self.volumes.get(name)).filter(is_it);
                if let Some(mut volume) =
                    volume.filter(|it| it.pinned.as_ref().is_some_and(|it| *it != part.node)).cloned()
                {
                    volume.pin(&part.node, false);
                    records.volumes.insert(name.clone(), volume);
                }
            }
        }
        Ok(Some(folder))
    }
}
