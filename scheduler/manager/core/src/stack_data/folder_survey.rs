//! What the nodes have at the sources of bind mounts. The leader asks them, and an entry records their answers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use orch_notice::{self as notice, Notice};
use orch_spec::id::NodeId;
use orch_spec::model::{ServiceSpec, StackSpec};
use orch_spec::task::TaskState;

use super::legacy;
use crate::answer::Changes;
use crate::consequence::Consequence;
use crate::log::command::{ApplyStack, FolderSurvey};
use crate::moment::Moment;
use crate::settle::Settling;
use crate::state::{Finding, Folder, FolderWriter, NodeState, Release, ServiceRef, State, Task, data_binds};
use crate::task::place::meets;

/// A folder with a stack's data, and the path that a stack file mounts in its place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FolderChange {
    /// `None` = all services that mount the folder.
    pub service: Option<String>,
    pub old: String,
    pub new: String,
    /// The nodes that have `old`; empty = unknown.
    pub homes: BTreeSet<NodeId>,
}

/// The directory of the first of a stack's files.
pub(super) fn project_of(files: &[String]) -> &str {
    files.first().and_then(|file| Path::new(file).parent()?.to_str()).unwrap_or_default()
}

impl FolderSurvey {
    /// Whether a node has the folder with this ID at one of the surveyed paths.
    fn has_moved(&self, node: &NodeId, folder_id: Option<u64>) -> bool {
        folder_id.is_some()
            && self.found.values().any(|answers| answers.get(node).is_some_and(|answer| answer.folder_id == folder_id))
    }
}

impl State {
    /// The paths that decide where the services of a stack run.
    pub fn folder_paths(&self, stack: &str) -> BTreeSet<String> {
        let Some(record) = self.stacks.get(stack) else { return BTreeSet::new() };
        let specs = record.services.values().map(|service| &self.revision(service.revision).spec);
        let mounted = specs.flat_map(|spec| data_binds(spec)).map(|(path, _)| path.clone());
        mounted.chain(self.included(record).into_values()).collect()
    }

    /// The folders that a stack can write to, or could before its `down`, and in which no node has seen a write yet.
    pub fn unwritten_folders(&self, stack: &str) -> BTreeSet<String> {
        let mut paths = BTreeSet::new();
        for (path, folder) in self.folders.get(stack).into_iter().flatten() {
            let left = folder.writers.values().flat_map(|writer| &writer.left);
            if folder
                .homes()
                .into_iter()
                .chain(left)
                .any(|home| folder.found.get(home).is_some_and(|finding| finding.is_unwritten))
            {
                paths.insert(path.clone());
            }
        }
        paths
    }

    /// Whether a node lacks a folder that a stack has written to. Its disk may yet come.
    pub fn awaits_folders(&self, stack: &str) -> bool {
        self.folders.get(stack).into_iter().flat_map(BTreeMap::values).any(Folder::is_awaited)
    }

    /// Whether no container of a service runs. One that waits for its restart policy does not.
    pub(crate) fn is_between_runs(&self, stack: &str, service: &str) -> bool {
        let runs = |task: &Task| task.has_process() && task.status.state != TaskState::Restarting;
        self.service_tasks(stack, service).all(|task| task.was_started() && !runs(task))
    }

    /// Whether a ready node has not answered for a path of a stack.
    pub fn lacks_findings(&self, stack: &str) -> bool {
        for path in self.folder_paths(stack) {
            let Some(folder) = self.folder(stack, &path) else { return true };
            if self.nodes.iter().any(|(id, node)| node.state == NodeState::Ready && !folder.found.contains_key(id)) {
                return true;
            }
        }
        false
    }

    /// Whether a new version of a service needs no answer of the nodes: its replicas stay where they run, with the same folders.
    pub fn keeps_folders(&self, stack: &str, service: &str, spec: &ServiceSpec) -> bool {
        if data_binds(spec).next().is_none() {
            return true;
        }
        let Some(record) = self.stacks.get(stack).and_then(|record| record.services.get(service)) else { return false };

        let present = &self.revision(record.revision).spec;
        let is_same = data_binds(present).eq(data_binds(spec))
            && present.deploy.placement == spec.deploy.placement
            && present.deploy.replicas == spec.deploy.replicas;

        let mut replicas = self.service_tasks(stack, service).filter(|task| task.is_replica());
        is_same && replicas.all(|task| self.stays_on_its_node(task, spec))
    }

    /// Whether a task is to run, and its node takes the version `spec`, too.
    fn stays_on_its_node(&self, task: &Task, spec: &ServiceSpec) -> bool {
        let Some(id) = &task.node else { return false };
        let Some(node) = self.nodes.get(id) else { return false };
        !task.is_kept_stopped() && node.takes_tasks() && (!self.places_tasks() || meets(self, spec, id, node))
    }

    /// The folders that an `up` exchanges although its file does not ask for that, because it is in another directory.
    /// An included folder counts in any case.
    pub fn unasked_folder_changes(&self, up: &ApplyStack) -> Vec<FolderChange> {
        let stack = &up.spec.name;
        let mut changes = Vec::new();

        let included = up.spec.snapshot_policy().include;
        let policy =
            if included.is_empty() { None } else { self.settings_of(stack).and_then(|settings| settings.policy) };
        for (key, old) in policy.iter().flat_map(|policy| &policy.include) {
            if let Some(new) = included.get(key).filter(|new| *new != old) {
                let homes = self.homes_of(stack, old).cloned().unwrap_or_default();
                changes.push(FolderChange { service: None, old: old.clone(), new: new.clone(), homes });
            }
        }

        let project = project_of(&up.files);
        for (old, folder) in self.folders.get(stack).into_iter().flatten() {
            for (service, writer) in folder.writers.iter().filter(|(_, writer)| writer.project != project) {
                let mut binds = up.spec.services.get(service).into_iter().flat_map(data_binds);
                if let Some((new, _)) = binds.find(|(_, mount)| writer.target.as_ref() == Some(&mount.target))
                    && new != old
                    && Path::new(new).file_name() == Path::new(old).file_name()
                {
                    let service = Some(service.clone());
                    let homes = writer.nodes.clone();
                    changes.push(FolderChange { service, old: old.clone(), new: new.clone(), homes });
                }
            }
        }
        changes
    }

    /// The folders that may have the data of a stack that is down, as far as this file writes to them.
    pub fn left_folders(&self, spec: &StackSpec) -> BTreeSet<String> {
        let stack = &spec.name;
        let mut left = BTreeSet::new();
        if self.stacks.contains_key(stack) {
            return left;
        }

        for (path, mount) in spec.services.values().flat_map(data_binds) {
            let Some(folder) = self.folder(stack, path) else { continue };
            let may_be_data = !self.is_never_data(stack, path) || self.is_data_folder(stack, path);
            if !mount.read_only && folder.is_mounted_for_writing() && may_be_data {
                left.insert(path.clone());
            }
        }
        left
    }

    /// Whether the entry of a survey would change a record.
    pub fn is_news(&self, survey: &FolderSurvey) -> bool {
        let (folders, _) = self.surveyed_folders(survey);
        let has_changed = self.folders.get(&survey.stack).map_or(!folders.is_empty(), |present| *present != folders);
        has_changed
            || !self.recovered_included_folders(survey).is_empty()
            || !self.lost_homes(survey, &folders).is_empty()
    }

    /// Whether a home has not been asked since a container has created its folder.
    pub fn lacks_new_folders(&self, stack: &str) -> bool {
        for folder in self.folders.get(stack).into_iter().flat_map(BTreeMap::values) {
            for (service, writer) in folder.writers.iter().filter(|(_, writer)| writer.target.is_some()) {
                let mut findings = writer.nodes.iter().filter_map(|node| folder.found.get(node));
                let is_unseen = findings.any(|finding| !finding.exists() && finding.folder_id.is_none());
                if is_unseen && self.service_tasks(stack, service).any(Task::has_process) {
                    return true;
                }
            }
        }
        false
    }

    /// The folders that a survey finds gone, or with other files, although services have written to them.
    pub fn lost_folders(&self, survey: &FolderSurvey) -> Vec<Consequence> {
        self.lost_homes(survey, &self.surveyed_folders(survey).0)
    }

    /// What a survey finds of the services whose homes no longer have their folders. `surveyed`: the new records.
    fn lost_homes(&self, survey: &FolderSurvey, surveyed: &BTreeMap<String, Folder>) -> Vec<Consequence> {
        let stack = &survey.stack;
        let was_ready = self
            .releases
            .get(stack)
            .is_some_and(|releases| !releases.is_reset && releases.kept.iter().any(Release::is_ready));

        let mut found = Vec::new();
        for path in survey.found.keys() {
            let Some(folder) = surveyed.get(path) else { continue };
            for (service, writer) in &folder.writers {
                found.extend(self.late_writes(survey, service, path, writer));
                if !was_ready || writer.target.is_none() || writer.nodes.is_empty() {
                    continue;
                }

                let has_rested = self.has_rested(stack, service);
                if writer.nodes.iter().all(|node| self.has_lost_folder(survey, node, path, folder, has_rested)) {
                    found.push(Consequence::GoneFolder { service: service.clone(), folder: path.clone() });
                }
                if survey.is_requested && has_rested {
                    found.extend(self.change_of_node(
                        ServiceRef { stack, name: service },
                        path,
                        &writer.nodes.iter().collect(),
                    ));
                }
            }
        }
        found
    }

    fn has_rested(&self, stack: &str, service: &str) -> bool {
        if legacy::sees_no_writes(self) {
            return self.service_tasks(stack, service).all(|task| task.was_started() && !task.has_process());
        }
        self.is_between_runs(stack, service)
    }

    /// Ends the problems about the folders that a survey finds back in their place.
    fn forget_returned_folders(&mut self, survey: &FolderSurvey) {
        let is_back = |path: &String| {
            let Some(folder) = self.folder(&survey.stack, path) else { return false };
            survey.found.get(path).into_iter().flatten().any(|(node, answer)| {
                let awaited = folder.found.get(node).filter(|known| known.has_lost_writes);
                awaited.is_some_and(|known| answer.has_files() && known.folder_id == answer.folder_id)
            })
        };

        let mut ended = Vec::new();
        for unconfirmed in self.unconfirmed.get(&survey.stack).into_iter().flatten() {
            if matches!(&unconfirmed.consequence, Consequence::GoneFolder { folder, .. } if is_back(folder)) {
                ended.push((survey.stack.clone(), unconfirmed.clone()));
            }
        }
        self.forget_unconfirmed(&ended);
    }

    /// The nodes that a service has left because it had not written to a folder, and where it has after all: while it stopped, or
    /// while the node was cut off.
    fn late_writes(&self, survey: &FolderSurvey, service: &str, path: &str, writer: &FolderWriter) -> Vec<Consequence> {
        let Some(known) = self.folder(&survey.stack, path) else { return Vec::new() };
        if self.is_excluded(&survey.stack, path) {
            return Vec::new();
        }

        let homes = known.with_sharers(known.writers.values().flat_map(|writer| &writer.nodes).collect());
        let mut found = Vec::new();
        for (node, answer) in survey.found.get(path).into_iter().flatten() {
            let was_unwritten = known.found.get(node).is_some_and(|finding| finding.is_unwritten);
            if writer.left.contains(node) && was_unwritten && !answer.is_unwritten && !homes.contains(node) {
                found.push(self.left_folder(service, path, node));
            }
        }
        found
    }

    /// Whether a survey finds that a node no longer has the folder that a service wrote to. `has_rested`: no container of it runs.
    fn has_lost_folder(
        &self,
        survey: &FolderSurvey,
        node: &NodeId,
        path: &str,
        folder: &Folder,
        has_rested: bool,
    ) -> bool {
        let Some(answer) = survey.found.get(path).and_then(|answers| answers.get(node)) else { return false };
        let known = self.folder(&survey.stack, path).and_then(|known| known.found.get(node));
        let known_id = known.and_then(|known| known.folder_id);
        if survey.has_moved(node, known_id) {
            return false;
        }

        let is_other = known_id.is_some() && answer.folder_id != known_id;
        let is_missing = survey.is_requested && has_rested && !answer.exists();
        if legacy::sees_no_writes(self) {
            let is_filled = answer.has_files() && (has_rested || legacy::was_filled_by_person(self, folder));
            return is_other && !is_filled || is_missing;
        }

        // A service that rests waits for its folder, and says so itself.
        let was_data = self.is_data_folder(&survey.stack, path)
            || answer.has_lost_writes && !self.is_never_data(&survey.stack, path);
        let has_arrived = survey.moved.as_ref().is_some_and(|moved| moved.path == path);
        if !was_data || has_arrived || survey.is_start || has_rested && !survey.is_requested {
            return false;
        }

        // A person may have confirmed it.
        let was_reported = known.is_some_and(|known| known.has_lost_writes) && !answer.has_files();
        if was_reported && !survey.is_requested {
            return false;
        }

        let is_filled_by_person = answer.has_files() && (has_rested || answer.is_unwritten);
        is_other && !is_filled_by_person || is_missing
    }

    /// Records a survey, and places the tasks that have waited for it. Returns warnings.
    pub(crate) fn record_folders(
        &mut self,
        moment: Moment,
        survey: &FolderSurvey,
        changes: &mut Changes,
    ) -> Vec<Notice> {
        if legacy::has_no_folder_records(self) {
            return Vec::new();
        }

        let stack = &survey.stack;
        if let Some(moved) = &survey.moved {
            self.record_moved_folder(stack, moved);
        }

        self.forget_returned_folders(survey);
        self.record_unwritten(stack, &survey.unwritten, &survey.settled);
        for consequence in &survey.late {
            self.await_confirmation(stack, consequence.clone(), moment.now_ms);
        }

        let (folders, mut warnings) = self.surveyed_folders(survey);
        let before = folders.clone();
        for consequence in self.lost_homes(survey, &folders) {
            let is_gone = matches!(consequence, Consequence::GoneFolder { .. });
            if is_gone {
                warnings.push(notice::consequence(&consequence));
            }
            // People remove a folder to start empty, and so does each job of CI.
            let is_meant = !self.stacks.contains_key(stack) || self.accepts_empty_folders(survey);
            if !is_gone || !is_meant {
                self.await_confirmation(stack, consequence, moment.now_ms);
            }
        }

        if folders.is_empty() {
            self.folders.remove(stack);
        } else {
            self.folders.insert(stack.clone(), folders);
        }
        for (path, node) in self.recovered_included_folders(survey) {
            self.stack_backups.entry(stack.clone()).or_default().homes.insert(path, BTreeSet::from([node]));
        }

        if self.stacks.contains_key(stack) {
            let mut settling = Settling::new(self, moment, changes);
            settling.mark_stack(stack);
            settling.mark_relocation(stack);
            settling.mark_placement();
            settling.run();
        }

        warnings.extend(self.moves_since(stack, &before));
        warnings
    }

    fn accepts_empty_folders(&self, survey: &FolderSurvey) -> bool {
        if legacy::sees_no_writes(self) {
            return false;
        }
        survey.is_requested
    }

    /// A warning for each service that has gone from its home in these records to a node with a copy.
    fn moves_since(&self, stack: &str, before: &BTreeMap<String, Folder>) -> Vec<Notice> {
        let mut warnings = Vec::new();
        for (path, folder) in before {
            for (service, writer) in folder.writers.iter().filter(|(_, writer)| !writer.nodes.is_empty()) {
                let Some(present) = self.folder(stack, path).and_then(|folder| folder.writers.get(service)) else {
                    continue;
                };
                if present.nodes.is_disjoint(&writer.nodes)
                    && let Some(home) = present.nodes.first()
                {
                    let host = self.hostname(home);
                    warnings.push(notice::folder_of_new_node_used(&service, &host, &path));
                }
            }
        }
        warnings
    }

    /// The included folders whose homes were removed, each with a node to which a user has brought the files.
    fn recovered_included_folders(&self, survey: &FolderSurvey) -> Vec<(String, NodeId)> {
        if !survey.is_requested {
            return Vec::new();
        }

        let mut recovered = Vec::new();
        for (path, answers) in &survey.found {
            if let Some(homes) = self.homes_of(&survey.stack, path)
                && homes.iter().all(|node| !self.nodes.contains_key(node))
                && let Some((node, _)) = answers.iter().find(|(_, answer)| answer.has_files())
            {
                recovered.push((path.clone(), node.clone()));
            }
        }
        recovered
    }

    /// The records of a stack after a survey, and a warning for each service that follows its folder.
    fn surveyed_folders(&self, survey: &FolderSurvey) -> (BTreeMap<String, Folder>, Vec<Notice>) {
        let mut folders = self.folders.get(&survey.stack).cloned().unwrap_or_default();
        let mut warnings = Vec::new();
        if survey.is_requested {
            // A rollback returns to the folders of former releases.
            let written: Option<BTreeSet<&String>> =
                self.stacks.get(&survey.stack).map(|stack| self.binds_of(stack).collect());
            folders.retain(|path, folder| {
                let may_return =
                    !folder.writers.is_empty() && written.as_ref().is_none_or(|written| written.contains(path));
                survey.found.contains_key(path) || may_return
            });
        }

        for (path, answers) in &survey.found {
            let folder = folders.entry(path.clone()).or_default();
            let before = folder.found.clone();
            add_findings(folder, answers, survey);
            for (node, answer) in answers {
                self.note_writes(survey, folder, node, answer, before.get(node));
            }
            if survey.is_requested {
                warnings.extend(self.follow_files(&survey.stack, path, folder, answers));
                if answers.values().any(Finding::exists) {
                    folder.found.retain(|node, _| self.nodes.contains_key(node));
                }
            }
        }
        (folders, warnings)
    }

    /// Decides whether the new finding of a node counts as written. `known`: its former one.
    fn note_writes(
        &self,
        survey: &FolderSurvey,
        folder: &mut Folder,
        node: &NodeId,
        answer: &Finding,
        known: Option<&Finding>,
    ) {
        let is_home = folder.writers.values().any(|writer| writer.nodes.contains(node));
        let Some(finding) = folder.found.get_mut(node) else { return };
        finding.has_lost_writes = false;
        if legacy::sees_no_writes(self) {
            finding.is_unwritten = false;
            return;
        }

        let known_id = known.and_then(|known| known.folder_id);
        if answer.has_lost_writes && !answer.has_files() {
            finding.is_unwritten = false;
            // The folder is still expected there: its disk may come late.
            if survey.is_start || !survey.is_requested {
                finding.folder_id = known_id;
                finding.has_lost_writes = true;
            }
        }

        // The node knows nothing of the containers of earlier versions.
        let is_same = known_id.is_none() || known_id == answer.folder_id;
        if is_home && is_same && known.is_some_and(|known| known.has_files() && !known.is_unwritten) {
            finding.is_unwritten = false;
        }
    }

    /// Gives a new home to each service that does not run, and whose home was removed or no longer has the folder.
    fn follow_files(
        &self,
        stack: &str,
        path: &str,
        folder: &mut Folder,
        answers: &BTreeMap<NodeId, Finding>,
    ) -> Vec<Notice> {
        // The files on the home of another service are no copy.
        let taken: BTreeSet<NodeId> = folder.writers.values().flat_map(|writer| &writer.nodes).cloned().collect();
        let mut free = answers.iter().filter(|(node, _)| !taken.contains(*node));
        let with_files = free.clone().find(|(_, answer)| answer.has_files());
        let with_folder = free.find(|(_, answer)| answer.exists());

        let mut warnings = Vec::new();
        for (service, writer) in &mut folder.writers {
            let mut tasks = self.service_tasks(stack, service);
            let runs = tasks.any(|task| task.has_process() || task.node.is_some() && !task.is_kept_stopped());
            if runs || writer.target.is_none() || writer.nodes.is_empty() {
                continue;
            }

            let remaining_homes: Vec<&NodeId> =
                writer.nodes.iter().filter(|node| self.nodes.contains_key(*node)).collect();
            if remaining_homes.iter().any(|node| answers.get(*node).is_none_or(Finding::exists)) {
                continue;
            }

            let (home, what) = match (with_files, with_folder) {
                (Some((node, _)), _) => (node, "the files"),
                (None, Some((node, _))) if remaining_homes.is_empty() => (node, "the empty folder"),
                _ => continue,
            };
            writer.nodes = BTreeSet::from([home.clone()]);
            if self.places_tasks() {
                let host = self.hostname(home);
                warnings.push(notice::folder_gone_from_node(&service, &path, &what, &host));
            }
        }
        warnings
    }
}

/// Takes the answers of the nodes into a record.
fn add_findings(folder: &mut Folder, answers: &BTreeMap<NodeId, Finding>, survey: &FolderSurvey) {
    // An identity changes when the folder is created. A silent node still shares the folder with the same others.
    let mut renamed = BTreeMap::new();
    for (node, answer) in answers {
        if let Some(identity) = folder.found.get(node).and_then(|known| known.identity) {
            renamed.insert(identity, answer.identity);
        }
    }

    for finding in folder.found.values_mut() {
        if let Some(identity) = finding.identity.and_then(|identity| renamed.get(&identity)) {
            finding.identity = *identity;
        }
    }

    for (node, answer) in answers {
        let mut finding = *answer;
        let is_home = folder.writers.values().any(|writer| writer.nodes.contains(node));
        // A user may still be copying the data to this node. The next request says that the copy is complete.
        let may_be_partial = !survey.is_requested && !is_home && folder.is_mounted_for_writing() && answer.has_files();
        if may_be_partial && let Some(known) = folder.found.get(node) {
            finding.content = known.content;
        }

        // The plan that follows must see that its new path has this very folder.
        let known = folder.found.get(node).and_then(|known| known.folder_id);
        if !answer.exists() && survey.has_moved(node, known) {
            finding.folder_id = known;
        }
        folder.found.insert(node.clone(), finding);
    }
}
