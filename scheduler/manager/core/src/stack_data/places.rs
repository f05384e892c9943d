//! Records the folders from which a stack was applied, and those with data that it has left.

use std::collections::BTreeSet;

use orch_spec::request::is_same_repository;

use super::legacy;
use crate::state::{Stack, State, project_folder};

/// Stacks that are gone and keep their record. Jobs of CI may use a new name each time.
const KEPT_GONE_STACKS: usize = 100;

impl State {
    /// Records that a stack begins without data, from another folder and repository than the last one of its name.
    pub(crate) fn note_new_owner(&mut self, planned: &Stack, is_applied_file: bool, now_ms: u64) {
        if legacy::records_no_places(self) {
            return;
        }
        if self.has_containers_or_volumes(&planned.name) || self.is_of_last_project(planned) {
            return;
        }

        // Only these stacks get a record: see `note_project`.
        let belongs_to_folder = is_applied_file && planned.data.expires_at.is_none();
        if belongs_to_folder || self.places.contains_key(&planned.name) {
            self.places.entry(planned.name.clone()).or_default().owned_since = now_ms;
        }
    }

    fn is_of_last_project(&self, planned: &Stack) -> bool {
        let places = self.places.get(&planned.name).filter(|places| !places.files.is_empty());
        let (files, repository) = match (places, self.releases.get(&planned.name)) {
            (Some(places), _) => (&places.files, places.repository.as_ref()),
            // It had a time to live, or an earlier version has deployed it.
            (None, Some(releases)) => (&releases.files, None),
            (None, None) => return false,
        };

        project_folder(files) == project_folder(&planned.files)
            || repository.zip(planned.repository.as_ref()).is_some_and(|(last, now)| is_same_repository(last, now))
    }

    /// See [`Places::owned_since`](crate::Places::owned_since).
    pub fn project_began_at(&self, stack: &str) -> u64 {
        self.places.get(stack).map_or(0, |places| places.owned_since)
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
        }
    }
}
