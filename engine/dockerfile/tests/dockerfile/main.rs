//! Dockerfiles: recorded results of Docker's builder, and properties.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "tests")]

mod cases;
mod properties;
