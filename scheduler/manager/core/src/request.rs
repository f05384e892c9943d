//! Requests: each command is planned, admitted, executed and settled (`apply`), and then gets its result (`tracking`).

pub(crate) mod apply;
pub(crate) mod auto_update;
mod copy_records;
mod dispatch;
mod events;
pub(crate) mod file_object;
pub(crate) mod initiator;
mod legacy;
pub(crate) mod place_volume;
mod removal;
mod repeated;
mod reserve;
pub(crate) mod start_job;
pub(crate) mod tracking;
