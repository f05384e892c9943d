//! Which folders of the hosts are data. A folder is data once a container has written to it. Until then it has configuration or code: it
//! holds no service on its node, blocks no rollback or copy, and is in no warning.

use std::path::Path;

use crate::state::{Folder, State, paths_overlap};

impl State {
    /// Whether a source of a stack's bind mounts is data. One that no node was asked about is.
    pub fn is_data_folder(&self, stack: &str, path: &str) -> bool {
        let Some(folder) = self.folder(stack, path) else { return true };
        if self.is_in_snapshots(stack, path) {
            return true;
        }
        if self.is_never_data(stack, path) {
            return false;
        }

        // A container may write to it by a mount of a folder above or below it.
        let others = self.folders.get(stack).into_iter().flatten();
        let mut around = others.filter(|(other, record)| !record.writers.is_empty() && paths_overlap(path, other));
        folder.is_written() || around.any(|(other, record)| record.is_written() && !self.is_never_data(stack, other))
    }

    /// Whether a folder is data, or has writes although it has the stack file or a build's context. Those are mostly caches, but may be a
    /// database. So they raise no objection to a change, but a backup does not claim to have them, and a move says where they stay.
    pub fn has_writes_to_keep(&self, stack: &str, path: &str) -> bool {
        self.is_data_folder(stack, path)
            || !self.is_excluded(stack, path) && self.folder(stack, path).is_some_and(Folder::is_written)
    }

    /// Whether a source of a stack's bind mounts has files that are no data. An empty folder is there to be filled.
    pub fn is_code_folder(&self, stack: &str, path: &str) -> bool {
        self.folder(stack, path).is_some_and(|folder| folder.has_files()) && !self.is_data_folder(stack, path)
    }

    fn is_in_snapshots(&self, stack: &str, path: &str) -> bool {
        let policy = self.settings_of(stack).and_then(|settings| settings.policy);
        policy.is_some_and(|policy| policy.include.values().any(|folder| Path::new(path).starts_with(folder)))
    }

    /// Whether a folder has `x-snapshot: false`.
    pub(crate) fn is_excluded(&self, stack: &str, path: &str) -> bool {
        let policy = self.settings_of(stack).and_then(|settings| settings.policy);
        policy.is_some_and(|policy| policy.exclude.iter().any(|excluded| excluded == path))
    }

    /// Whether a folder has `x-snapshot: false`, has the stack file, or is the context of a build. Programs leave caches there.
    pub(crate) fn is_never_data(&self, stack: &str, path: &str) -> bool {
        if self.is_excluded(stack, path) {
            return true;
        }

        let Some(folder) = self.folder(stack, path) else { return false };
        folder.writers.values().any(|writer| writer.is_context || Path::new(&writer.project) == Path::new(path))
    }
}
