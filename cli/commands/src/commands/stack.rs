//! Commands that apply, change, list and watch a stack, and the wait for its state.

pub(super) mod act;
pub(super) mod apply;
mod as_compose;
mod attached;
pub(crate) mod change;
pub(super) mod ci;
pub(super) mod collector;
pub(super) mod config;
pub(super) mod copy;
pub(super) mod data;
pub(super) mod down;
pub(super) mod environment;
pub(super) mod follow;
pub(super) mod graph;
mod host_check;
mod last_lines;
pub(super) mod list;
pub(super) mod local_files;
pub(super) mod missing_stack;
pub(crate) mod reconnect;
pub(super) mod report;
pub(super) mod up;
pub(super) mod watch;
pub(crate) mod way_back;
