//! The project on this machine: its stack file with the lock file and the diagnostics, its checkout, and what typed names mean in its stack.

pub(crate) mod diagnostics;
pub(crate) mod git;
pub(crate) mod github;
pub(crate) mod lock_file;
pub mod missing_stack;
pub(crate) mod named_service;
pub mod names;
pub mod place;
pub(crate) mod shown_warnings;
pub mod stack_file;
pub mod wrong_folder;
