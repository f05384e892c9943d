//! What `undo` needs to take back the last removal of a stack's volumes.

use serde::{Deserialize, Serialize};

use super::stack_data::StackSnapshot;

/// The last removal of volumes from one stack. Their nodes keep the files in the trash, and only they know for how long.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Removal {
    /// The stack just before, as a snapshot without a name and without files. Its parts are the volumes that were removed.
    pub before: StackSnapshot,
    /// The stack was down, or went with its volumes. Its next `up` is then a release, even of the same file.
    pub ends_stack: bool,
    /// The stack had a time to live.
    pub is_disposable: bool,
    /// How long the stack had existed, milliseconds.
    pub stack_age: u64,
    /// When it was recorded, by the log's time. That may be far from any clock.
    #[serde(default)]
    pub time: u64,
}
