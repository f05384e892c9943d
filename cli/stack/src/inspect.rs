//! Commands that only read: `ps` and the other listings, `status`, `why`, `events`, `top`, `stats`, `env`, `graph`, `report`, `config`.

pub mod config;
pub mod environment;
pub mod events;
pub mod graph;
pub mod list;
mod planned_command;
pub(crate) mod remains;
pub mod report;
pub mod statistics;
pub mod status;
mod usage_history;
pub mod why;
