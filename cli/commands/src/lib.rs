//! The commands of orch, and those of Docker: args → settings → command → printer.
//!
//! Commands are clients of the API. Deliberately absent: the engine, the agent and raft.
#![forbid(unsafe_code)]

mod args;
mod build;
mod cells;
mod commands;
mod connect;
mod contexts;
mod credentials;
mod diagnostics;
mod dialect;
mod docker_target;
mod exit;
mod flag_values;
mod git;
mod github;
mod grammar;
mod lock_file;
mod notation;
mod output_file;
mod printer;
mod progress;
mod proxies;
mod remote;
mod settings;
mod shown_warnings;
mod ssh;
mod stack_file;
mod table_width;
mod terminal;
mod trace;
mod units;
mod unsupported;
mod watch;

pub use commands::docker::is_called as is_called_docker;
pub use commands::main;
