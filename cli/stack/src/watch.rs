//! Watches source files for `develop.watch`: which files have changed, and what that causes.
//!
//! [`rules`], [`backlog`] and [`snapshot`] are pure; [`folders`] reads the kernel's events.

pub(crate) mod backlog;
pub(crate) mod folders;
pub(crate) mod rules;
pub(crate) mod snapshot;
pub(crate) mod updates;

/// What has happened to a file or folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// The path is new, or differs.
    Written,
    /// The path is gone, with everything below it.
    Removed,
}
