//! What users read about folders that keep a service from running, or a node from leaving.

use std::collections::BTreeSet;

use orch_notice::{self as notice, Notice};
use orch_spec::id::NodeId;

use super::legacy;
use crate::error::Refusal;
use crate::state::{Availability, NodeState, State, Task, writing_mount};
use crate::task::place::{MountedFolder, unmet};

impl State {
    /// Why a task waits for the node of a folder, with the ways out; `None` = it does not.
    pub fn folder_trouble(&self, task: &Task) -> Option<String> {
        for folder in self.folders_of(task) {
            let Some(nodes) = &folder.nodes else { continue };
            let Some(home) = nodes.iter().find(|home| task.node.as_ref().is_none_or(|node| node == **home)) else {
                continue;
            };
            let Some(place) = self.home_trouble(task, home) else { continue };
            let has_open_node = nodes.iter().any(|node| self.home_trouble(task, node).is_none());
            if has_open_node && !folder.is_included {
                continue;
            }

            let path = &folder.path;
            let mut backup = String::new();
            if self.node_state(home) == NodeState::Down {
                let known = self.known_folders(&task.stack, path).find(|(node, _)| node == home);
                let origin = known.map(|(_, known)| known.origin());
                if let Some(way) = self.backup_with(path, origin, None) {
                    backup = format!(" {way}, or");
                }
            }
            let way = self.way_on(task, &folder, home);
            return Some(format!("folder {path} is on {place}{backup} {way}"));
        }
        None
    }

    /// Names the home of a folder and the first way out, if that node does not take the task.
    fn home_trouble(&self, task: &Task, home: &NodeId) -> Option<String> {
        let Some(node) = self.nodes.get(home) else { return Some("a node that was removed:".to_owned()) };
        let host = &node.facts.hostname;
        if node.state == NodeState::Down {
            return Some(format!("{host}, which is down: bring it back, or"));
        }
        if node.availability != Availability::Active {
            return Some(format!("{host}, which is drained or paused: make it active, or"));
        }

        if legacy::has_no_folder_records(self) {
            return None;
        }
        let missed = unmet(self, &self.revision(task.revision).spec, home, node)?;
        Some(format!("{host}, which {}:", missed.on_one()))
    }

    /// How a task can run without the home of a folder.
    fn way_on(&self, task: &Task, folder: &MountedFolder<'_>, home: &NodeId) -> String {
        if legacy::has_no_folder_records(self) {
            return legacy::WAY_FROM_INCLUDED_FOLDER.to_owned();
        }

        let Some(node) = self.nodes.get(home) else {
            let or_empty = if folder.is_included { "" } else { ", or create an empty one there" };
            return format!("copy it to the same path of another node{or_empty}, and run `orch up`");
        };

        let mut way = String::new();
        if folder.is_included {
            way.push_str("take it out of `x-snapshots.include`, ");
        }
        let is_excluded = unmet(self, &self.revision(task.revision).spec, home, node).is_some();
        way.push_str(if is_excluded {
            "copy it to the same path of a node that the service may use, and run `orch up`"
        } else if folder.is_written && !folder.is_new || folder.is_included {
            "copy it to the same path of another node, constrain its services to that node, and run `orch up`"
        } else {
            "copy it to the same path of another node, and run `orch up`"
        });

        if node.state == NodeState::Down && !folder.is_included {
            let host = &node.facts.hostname;
            way.push_str(&format!("; `orch node rm --force {host}` gives its files up"));
        }
        way
    }

    /// Refuses to let a node go that has the only copy of a folder which a stack uses, or has used until its `down`.
    ///
    /// # Errors
    /// When it has one.
    pub fn check_has_no_folders(&self, node: &NodeId) -> Result<(), Refusal> {
        let mut folders = BTreeSet::new();
        for stack in self.stacks.values() {
            for (name, service) in &stack.services {
                let mounted = self.mounted_folders(&stack.name, name, self.revision(service.revision));
                folders.extend(
                    mounted.into_iter().filter(|folder| self.is_only_on(folder, node)).map(|folder| folder.path),
                );
            }
        }

        let down = self.folders.iter().filter(|(stack, _)| !self.stacks.contains_key(*stack));
        for (path, folder) in down.flat_map(|(_, folders)| folders) {
            let is_home =
                folder.writers.values().any(|writer| writer.target.is_some() && writer.nodes.iter().eq([node]));
            if is_home && folder.with_sharers([node].into()).len() == 1 {
                folders.insert(path.clone());
            }
        }

        if folders.is_empty() {
            return Ok(());
        }
        Err(Refusal::OnlyFolder { node: self.hostname(node).to_owned(), folders: folders.into_iter().collect() })
    }

    /// A sentence for each pair of services that write to one path on different nodes, and so do not see each other's files.
    pub fn split_folders(&self, stack: &str) -> BTreeSet<Notice> {
        let mut sentences = BTreeSet::new();
        let Some(record) = self.stacks.get(stack) else { return sentences };
        for (path, folder) in self.folders.get(stack).into_iter().flatten() {
            let mut homes = Vec::new();
            for (name, writer) in folder.writers.iter().filter(|(_, writer)| writer.nodes.len() == 1) {
                let Some(service) = record.services.get(name) else { continue };
                if writing_mount(&self.revision(service.revision).spec, path).is_some() {
                    homes.extend(writer.nodes.first().map(|node| (name, node)));
                }
            }

            let mut homes = homes.into_iter();
            if let Some((one, here)) = homes.next()
                && let Some((other, there)) =
                    homes.find(|(_, there)| *there != here && !folder.is_shared_by([here, *there].into_iter()))
            {
                let here = self.hostname(here);
                let there = self.hostname(there);
                sentences.insert(notice::folder_not_shared(&one, &other, &path, &here, &there));
            }
        }
        sentences
    }
}
