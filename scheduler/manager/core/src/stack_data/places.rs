//! Records the folders from which a stack was applied, and those with data that it has left.

use std::collections::BTreeSet;

use orch_spec::request::{is_same_repository, project_folder};

use super::legacy;
use crate::state::{Stack, State, Successor};

/// Stacks that are gone and keep their record. Jobs of CI may use a new name each time.
const KEPT_GONE_STACKS: usize = 100;

impl State {
    /// Records that a stack begins without data, under a name that another project has had.
    pub(crate) fn note_successor(&mut self, planned: &Stack) {
        if legacy::records_no_places(self) {
            return;
        }
        if self.has_containers_or_volumes(&planned.name) || !self.may_follow_other_project(planned) {
            return;
        }

        let (files, repository) = (planned.files.clone(), planned.repository.clone());
        let successor = Successor { files, repository, since: self.index, ..Successor::default() };
        self.places.entry(planned.name.clone()).or_default().successor = Some(successor);
    }

    /// An erasure cannot be undone, so this needs a sign that two projects are one. A refusal of `up` needs a sign that they are two.
    fn may_follow_other_project(&self, planned: &Stack) -> bool {
        let places = self.places.get(&planned.name);
        let is_other = |files, repository| !is_same_project(files, repository, planned);

        if let Some(last) = places.and_then(|places| places.successor.as_ref()) {
            return is_other(&last.files, last.repository.as_deref());
        }
        if let Some(last) = places.filter(|places| !places.files.is_empty()) {
            return !last.is_erased && is_other(&last.files, last.repository.as_deref());
        }

        // An earlier version has deployed it, or its record has given way. The data of a stack with a time to live was meant to go.
        match self.releases.get(&planned.name) {
            Some(last) => last.data.expires_at.is_none() && is_other(&last.files, None),
            None => self.removals.get(&planned.name).is_some_and(|removal| !removal.is_disposable),
        }
    }

    /// See [`Places::successor`](crate::Places::successor).
    pub fn succeeding_project(&self, stack: &str) -> Option<&Successor> {
        self.places.get(stack)?.successor.as_ref()
    }

    /// Records the data of these volumes, which a stack is about to remove.
    pub(super) fn note_removed_data(&mut self, stack: &str, volumes: &BTreeSet<String>) {
        let Some(successor) = self.places.get_mut(stack).and_then(|places| places.successor.as_mut()) else { return };
        for data in volumes.iter().filter_map(|name| self.volumes.get(name)?.data.as_ref()) {
            successor.note_removed(data.id.clone());
        }
    }

    /// Records the folder of a stack file that is being applied. A stack with a time to live belongs to no folder.
    pub(crate) fn note_project(&mut self, planned: &Stack) {
        if legacy::records_no_places(self) {
            return;
        }
        if planned.data.expires_at.is_some() {
            return;
        }

        let places = self.places.entry(planned.name.clone()).or_default();
        let is_new = places.applied == 0;
        // An earlier version has deployed it.
        if is_new && let Some(present) = self.stacks.get(&planned.name) {
            places.add_project(&present.files);
        }
        if std::mem::take(&mut places.is_erased) {
            places.projects.clear();
        }
        places.add_project(&planned.files);
        places.files.clone_from(&planned.files);
        places.repository.clone_from(&planned.repository);
        places.copy = planned.data.copy.as_ref().map(|copy| copy.name.clone());
        places.applied = self.index;

        if is_new {
            self.drop_oldest_places();
        }
    }

    /// Records the folders with data of a stack that is about to give them up.
    pub(crate) fn note_left_folders(&mut self, name: &str) {
        if legacy::records_no_places(self) {
            return;
        }
        if self.stacks.get(name).is_none_or(|stack| stack.data.expires_at.is_some()) {
            return;
        }

        let mut left = BTreeSet::new();
        for (path, _, homes) in self.data_folders().into_iter().filter(|(_, stack, _)| *stack == name) {
            left.extend(homes.into_iter().map(|node| (path.clone(), node.clone())));
        }
        if !left.is_empty() {
            self.places.entry(name.to_owned()).or_default().data.extend(left);
        }
    }

    fn drop_oldest_places(&mut self) {
        let gone = self.places.iter().filter(|(name, _)| !self.stacks.contains_key(*name));
        let mut gone: Vec<_> = gone.map(|(name, places)| (places.applied, name.clone())).collect();
        gone.sort();
        for (_, name) in gone.iter().rev().skip(KEPT_GONE_STACKS) {
            self.places.remove(name);
            self.forget_removed_stack(name);
        }
    }

    /// Drops the other records of a stack that has left no data. Its next `up` asks the nodes for its folders again.
    fn forget_removed_stack(&mut self, name: &str) {
        if self.has_containers_or_volumes(name) || self.snapshots.values().any(|snapshot| snapshot.taker() == name) {
            return;
        }

        self.folders.remove(name);
        self.kept_binds.remove(name);
        self.paused_schedules.remove(name);
        if self.stack_backups.get(name).is_some_and(|record| record.newest.is_empty()) {
            self.stack_backups.remove(name);
        }
    }
}

/// Two repositories decide: a server may give the folder of one customer to the next.
fn is_same_project(files: &[String], repository: Option<&str>, planned: &Stack) -> bool {
    match repository.zip(planned.repository.as_deref()) {
        Some((last, present)) => is_same_repository(last, present),
        None => project_folder(files) == project_folder(&planned.files),
    }
}
