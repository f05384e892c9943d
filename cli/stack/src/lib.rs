//! The [`commands`] that act on a stack, and what they need of its project: the [`stack_file`], builds, watched files and progress.
#![forbid(unsafe_code)]

pub mod build;
pub mod commands;
mod diagnostics;
mod git;
mod github;
mod lock_file;
mod progress;
mod shown_warnings;
pub mod stack_file;
pub mod trace;
mod watch;
