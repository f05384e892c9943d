//! The client against registries on this host's own address: one that is scripted to misbehave, and Debian's `docker-registry`.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "tests and their parts")]

mod authentication;
mod debian;
mod depot;
mod network;
mod pull;
mod push;
mod resume;
mod scripted;
mod tls;
