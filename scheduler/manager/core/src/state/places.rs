//! The folders that a stack has had to do with. They outlive its `down -v`, as the folders themselves do.

use std::collections::BTreeSet;
use std::path::Path;

use orch_spec::id::NodeId;
use serde::{Deserialize, Serialize};

/// CI may check a project out at a new path for each job.
const KEPT_PROJECTS: usize = 16;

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
    /// When its present project began under this name, milliseconds since the epoch. What was removed before may be another project's.
    pub owned_since: u64,
}

/// The folder of a project. Only the first file counts: further ones are overrides.
pub(crate) fn project_folder(files: &[String]) -> Option<&str> {
    Path::new(files.first()?).parent()?.to_str().filter(|folder| !folder.is_empty())
}

impl Places {
    pub(crate) fn add_project(&mut self, files: &[String]) {
        let Some(folder) = project_folder(files) else { return };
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
