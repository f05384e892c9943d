//! One module for each group of commands, or for a step that several have. `orch-commands` dispatches to them.

pub mod build;
pub mod chunks;
pub mod compose_project;
pub mod copy;
pub mod debug;
pub mod each;
pub mod egress;
pub mod events;
mod image_upload;
pub mod ingress;
pub mod logs;
pub mod lookup;
mod named_service;
pub mod one_off;
pub mod port_forward;
pub mod release;
pub mod session;
pub mod snapshot;
mod snapshot_work;
pub mod stack;
pub mod statistics;
pub mod status;
pub mod transfer;
mod usage_history;
pub mod versions;
pub mod why;
