//! Commands that apply, change, list and watch a stack, and the wait for its state.

pub mod act;
pub(super) mod apply;
mod as_compose;
mod attached;
pub mod change;
pub mod ci;
pub mod collector;
pub mod config;
pub mod copy;
pub mod data;
pub mod down;
pub mod environment;
pub mod follow;
pub mod graph;
mod host_check;
mod last_lines;
pub mod list;
pub(super) mod local_files;
pub mod missing_stack;
pub mod reconnect;
pub mod report;
pub mod up;
pub mod watch;
pub(crate) mod way_back;
