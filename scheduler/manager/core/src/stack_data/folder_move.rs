//! The move of a folder to another node. The leader copies the files, and a survey then records the new home.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use orch_notice::{self as notice, Notice};
use orch_spec::id::NodeId;

use crate::error::DataFault;
use crate::log::command::MovedFolder;
use crate::state::{KnownFolder, Revision, ServiceRef, Stack, State, Task, data_binds, paths_overlap};
use crate::task::place::{local_records, meets};
use crate::volume::left_behind;

/// What a move has to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FolderMove {
    /// The stack that writes to the folder.
    pub stack: String,
    /// The node that has the folder.
    pub from: NodeId,
    /// The deployed services that mount the folder, or something in it.
    pub services: BTreeSet<String>,
    /// What these services leave on the former node.
    pub warnings: Vec<Notice>,
}

impl State {
    /// The folders with data, each with its stack and the nodes that have it.
    pub fn data_folders(&self) -> Vec<(&String, &String, BTreeSet<&NodeId>)> {
        let mut found = Vec::new();
        for (stack, folders) in &self.folders {
            for (path, folder) in folders.iter().filter(|(_, folder)| folder.is_mounted_for_writing()) {
                if self.is_data_folder(stack, path) {
                    found.push((path, stack, folder.homes()));
                }
            }
        }
        found
    }

    /// Plans the move of a folder to the node `to`.
    ///
    /// # Errors
    /// When the folder has no single home, or its services could not follow it.
    pub fn plan_folder_move(&self, path: &str, to: &NodeId) -> Result<FolderMove, DataFault> {
        let refuse = |why: String| DataFault::Unmovable { folder: path.to_owned(), why };
        let (stack, from) = self.home_of_folder(path).map_err(refuse)?;

        let mut services = BTreeSet::new();
        let mut warnings = Vec::new();
        if let Some(record) = self.stacks.get(stack) {
            for (name, _, revision) in self.file_services(record) {
                if data_binds(&revision.spec).any(|(source, _)| Path::new(source).starts_with(path)) {
                    services.insert(name.clone());
                    if from != to {
                        self.check_can_follow(record, name, revision, path, to).map_err(refuse)?;
                        warnings.extend(self.warning_of_move(ServiceRef { stack, name }, revision, from));
                    }
                }
            }
        }
        Ok(FolderMove { stack: stack.clone(), from: from.clone(), services, warnings })
    }

    /// Anonymous volumes do not follow their service.
    pub(super) fn warning_of_move(
        &self,
        service: ServiceRef<'_>,
        revision: &Revision,
        from: &NodeId,
    ) -> Option<Notice> {
        let paths = left_behind::by_service(self, service, &revision.spec);
        if paths.is_empty() {
            return None;
        }

        let (name, host, paths) = (service.name, self.hostname(from), Vec::from_iter(paths).join(", "));
        Some(notice::anonymous_volume_left(&name, &paths, &host))
    }

    /// The only stack that writes to a folder, and the only node on which it does.
    fn home_of_folder(&self, path: &str) -> Result<(&String, &NodeId), String> {
        let mut found = None;
        for (stack, folders) in &self.folders {
            for (other, folder) in folders.iter().filter(|(_, folder)| folder.is_mounted_for_writing()) {
                if other != path && paths_overlap(other, path) && self.is_data_folder(stack, other) {
                    return Err(format!("it overlaps {other}, which stack {stack} writes to"));
                }
                if other == path
                    && let Some((first, _)) = found.replace((stack, folder))
                {
                    return Err(format!("both {first} and {stack} write to it"));
                }
            }
        }

        let Some((stack, folder)) = found else { return Err("no service writes to it".to_owned()) };
        if folder.found.values().any(|finding| finding.is_network) {
            return Err("it is on a network file system".to_owned());
        }
        let homes = folder.homes();
        match homes.first() {
            Some(home) if homes.len() == 1 => Ok((stack, home)),
            _ => Err(format!("stack {stack} writes to it on {} nodes", homes.len())),
        }
    }

    /// A service that runs must be able to go on running. One that is stopped may wait for the moves of its other data.
    fn check_can_follow(
        &self,
        stack: &Stack,
        name: &str,
        revision: &Revision,
        path: &str,
        to: &NodeId,
    ) -> Result<(), String> {
        let host = self.hostname(to);
        if !self.nodes.get(to).is_some_and(|node| node.takes_tasks() && meets(self, &revision.spec, to, node)) {
            return Err(format!("service {name} cannot run on {host}"));
        }

        let mut tasks = self.service_tasks(&stack.name, name).filter(|task| !task.is_kept_stopped());
        let Some(task) = tasks.find(|task| task.has_process()) else { return Ok(()) };
        if task.one_off || self.is_meant_to_complete(task) {
            return Err(format!("container {} has not finished", task.container_name));
        }
        match self.other_data(task, revision, path, to) {
            Some(other) => {
                Err(format!("service {name} also needs {other}; run `orch down`, move each, and run `orch up`"))
            }
            None => Ok(()),
        }
    }

    /// A volume or another folder that keeps a task from a node.
    fn other_data(&self, task: &Task, revision: &Revision, path: &str, to: &NodeId) -> Option<String> {
        let mut volumes = local_records(self, revision);
        if let Some(volume) = volumes.find(|volume| volume.pinned.as_ref().is_some_and(|home| home != to)) {
            return Some(format!("volume {}", volume.name));
        }

        let mut others = self.folders_of(task).into_iter().filter(|other| !Path::new(&other.path).starts_with(path));
        others.find(|other| other.nodes.as_ref().is_some_and(|nodes| !nodes.contains(to))).map(|other| other.path)
    }

    /// Makes a node the home of a folder. Its data keeps its origin, so backups go on as those of the same data.
    pub(super) fn record_moved_folder(&mut self, stack: &str, moved: &MovedFolder) {
        let MovedFolder { path, to, data_id } = moved;
        let folder = self.folders.get_mut(stack).and_then(|folders| folders.get_mut(path));
        for writer in folder.into_iter().flat_map(|folder| folder.writers.values_mut()) {
            writer.nodes = BTreeSet::from([to.clone()]);
        }

        let Some(record) = self.stack_backups.get_mut(stack) else { return };
        if let Some(homes) = record.homes.get_mut(path) {
            *homes = BTreeSet::from([to.clone()]);
        }
        if let (Some(known), Some(id)) = (record.folders.get_mut(path), data_id) {
            let restored = known.values().next().map(|former| former.origin().to_owned());
            *known = BTreeMap::from([(to.clone(), KnownFolder { id: id.clone(), restored })]);
        }
    }
}
