//! What all commands share: their grammar ([`args`]), their [`settings`], the way to an agent ([`connect`]), and their output
//! ([`printer`], [`exit`]).
//!
//! Deliberately absent: the commands themselves.
#![forbid(unsafe_code)]

pub mod args;
pub mod cells;
pub mod connect;
pub mod contexts;
pub mod credentials;
pub mod deletion;
pub mod dialect;
pub mod docker_target;
pub mod exit;
mod flag_values;
pub mod grammar;
pub mod input_file;
pub mod mac_ports;
pub mod next_step;
pub mod notation;
pub mod output_file;
pub mod printer;
pub mod proxies;
pub mod remote;
pub mod settings;
pub mod ssh;
mod table_width;
pub mod terminal;
pub mod units;
pub mod unsupported;
