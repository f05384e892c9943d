//! The folders that a stack has had to do with. They outlive its `down -v`, as the folders themselves do.

mod legacy;

use std::collections::BTreeSet;
use std::path::Path;

use orch_spec::id::NodeId;
use serde::{Deserialize, Serialize};

use super::{Stack, State};

/// CI may check a project out at a new path for each job.
const KEPT_PROJECTS: usize = 16;
/// Stacks that are gone and keep their record. Jobs of CI may use a new name each time.
const KEPT_GONE_STACKS: usize = 100;

/// See [`State::places`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Places {
    /// The folders from which a stack file was applied: the first one, and the latest ones.
    pub projects: Vec<String>,
    /// The stack's name as a copy.
    pub copy: Option<String>,
    /// The folders with data that a `down -v` has left, each with its node.
    pub data: BTreeSet<(String, NodeId)>,
    /// Index of the last entry that has applied a stack file.
    pub applied: u64,
}

impl Places {
    fn add_project(&mut self, files: &[String]) {
        // Only the first file counts: further ones are overrides.
        let Some(folder) = files.first().and_then(|file| Path::new(file).parent()?.to_str()) else { return };
        if folder.is_empty() || self.projects.first().is_some_and(|first| first == folder) {
            return;
        }

        self.projects.retain(|known| known != folder);
        self.projects.push(folder.to_owned());
        if self.projects.len() > KEPT_PROJECTS {
            self.projects.remove(1);
        }
    }
}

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
        places.add_project(&planned.files);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_of_ci_do_not_push_out_the_first_folder() {
        let mut places = Places::default();
        places.add_project(&["/srv/shop/stack.yaml".to_owned()]);
        for job in 0..100 {
            places.add_project(&[format!("/ci/{job}/stack.yaml")]);
        }

        assert_eq!(places.projects.len(), KEPT_PROJECTS);
        assert_eq!([&places.projects[0], &places.projects[KEPT_PROJECTS - 1]], ["/srv/shop", "/ci/99"]);
    }
}
