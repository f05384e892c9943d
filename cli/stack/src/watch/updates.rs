//! The updates of files that a container has yet to get. Pure.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// Updates by absolute path in the container.
pub(crate) type Files = BTreeMap<String, Update>;

/// The latest state of one path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Update {
    /// The file on this host; a removed one has none.
    pub source: Option<PathBuf>,
    /// Whether it is, or last was, a folder.
    pub is_folder: bool,
    /// The path was a folder at one time and not at another. A link there would misdirect the updates below it.
    pub has_changed_kind: bool,
}

/// Adds later updates.
pub(crate) fn merge(files: &mut Files, later: Files) {
    for (target, mut update) in later {
        update.has_changed_kind |=
            files.get(&target).is_some_and(|before| before.has_changed_kind || before.is_folder != update.is_folder);
        files.insert(target, update);
    }
}
