//! Records the folders from which a stack was applied, and those with data that it has left.

use std::collections::BTreeSet;

use super::legacy;
use crate::state::{Stack, State};

/// Stacks that are gone and keep their record. Jobs of CI may use a new name each time.
const KEPT_GONE_STACKS: usize = 100;

impl State {
    /// Records the folder of a stack file that is being applied. A stack with a time to live belongs to no folder.
    pub(crate) fn note_project(&mut self, planned: &Stack) {
        if legacy::records_no_places(self) {
            return;
        }
        if planned.data.expires_at.is_some() {
            return;
        }

        let is_new = !self.places.contains_key(&planned.name);
        let places = self.places.entry(planned.name.clone()).or_default();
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
