//! The long-running processes of orch: the [`agent`], and the one that serves Docker's clients ([`docker_process`]).
//!
//! Deliberately absent: the command line, and all output for users.
#![forbid(unsafe_code)]

pub mod agent;
pub mod docker_process;
pub mod host_check;
mod unix_socket;
