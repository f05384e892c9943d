//! The engine on the real kernel and a real disk, as root.

#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "the lints know test functions, but not the functions that they share"
)]

mod containers;
mod image;
mod runtime;
