//! Builds whose steps only copy files, on the real kernel. Scenarios of `orch-tests` run commands, too.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::print_stdout, reason = "tests")]

#[path = "build/caching.rs"]
mod caching;
#[path = "build/copying.rs"]
mod copying;
#[path = "build/remote.rs"]
mod remote;
#[path = "build/support.rs"]
mod support;
