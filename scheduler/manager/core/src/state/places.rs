//! The folders that a stack has had to do with. They outlive its `down -v`, as the folders themselves do.

use std::collections::{BTreeSet, VecDeque};
use std::path::Path;

use orch_spec::id::NodeId;
use orch_spec::request::project_folder;
use serde::{Deserialize, Serialize};

/// CI may check a project out at a new path for each job.
const KEPT_PROJECTS: usize = 16;
/// An erasure spares and names the volumes that were removed before so many others.
const KEPT_REMOVED_DATA: usize = 256;

/// See [`State::places`](super::State::places).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Places {
    /// The folders from which a stack file was applied: the first one, and the latest ones.
    pub projects: Vec<String>,
    /// The files that were applied last.
    pub files: Vec<String>,
    /// Their git repository.
    pub repository: Option<String>,
    /// An admin has erased the stack since. The next project starts a new list of folders.
    pub is_erased: bool,
    /// The stack's name as a copy.
    pub copy: Option<String>,
    /// The folders with data that a `down -v` has left, each with its node.
    pub data: BTreeSet<(String, NodeId)>,
    /// Index of the last entry that has applied a stack file.
    pub applied: u64,
    /// Set if another project has had the name before, and may have left data in the trash.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub successor: Option<Successor>,
}

/// A project that has taken the name of an earlier one. The trash knows only names, so an erasure needs proof of what this one has removed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Successor {
    /// The files with which it began.
    pub files: Vec<String>,
    /// Their git repository.
    pub repository: Option<String>,
    /// Index of the entry at which it began.
    pub since: u64,
    /// The IDs of the data of the named volumes that it has removed, the newest last.
    pub removed_data: VecDeque<String>,
}

impl Successor {
    pub(crate) fn note_removed(&mut self, data: String) {
        if !self.removed_data.contains(&data) {
            self.removed_data.push_back(data);
        }
        if self.removed_data.len() > KEPT_REMOVED_DATA {
            self.removed_data.pop_front();
        }
    }
}

impl Places {
    pub(crate) fn add_project(&mut self, files: &[String]) {
        let Some(folder) = project_folder(files).and_then(Path::to_str) else { return };
        if self.projects.first().is_some_and(|first| first == folder) {
            return;
        }

        self.projects.retain(|known| known != folder);
        self.projects.push(folder.to_owned());
        if self.projects.len() > KEPT_PROJECTS {
            self.projects.remove(1);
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
