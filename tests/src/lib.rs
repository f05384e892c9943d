//! The scenario harness, and the house rules that a test can check.
//!
//! A scenario is one test function with one intent, written as a user would act: [`host::Host`] is an isolated machine (own network, mounts
//! and processes; created in milliseconds, deleted with the test) that runs `orch`. Scenarios wait with [`wait::eventually`], never with a
//! sleep. At the end, [`host::Host::leaves_no_trace`] compares the machine with its state before the scenario.
//!
//! The binary is `$ORCH`, else the one of the test's own profile; images come from `$ORCH_IMAGES`, built by `tests/images/build`. Containers
//! are real, so everything but the tidy checks needs root; without it, tests fail with that message.
#![forbid(unsafe_code)]

pub mod agent;
pub mod backup;
pub mod binary;
pub mod browser;
pub mod capture;
pub mod client;
pub mod cluster;
pub mod day;
pub mod disk;
pub mod docker_client;
pub mod guide;
pub mod guide_page;
pub mod history;
pub mod host;
pub mod host_kind;
pub mod http;
pub mod image;
pub mod ingress;
pub mod machine;
pub mod names;
pub mod nameserver;
pub mod output;
pub mod plaintext;
pub mod power;
pub mod process;
pub mod programs;
pub mod random;
pub mod reach;
pub mod receiver;
pub mod registry;
pub mod released;
pub mod segment;
pub mod sequence;
pub mod server;
pub mod servers;
pub mod terminal;
pub mod tidy;
pub mod traces;
pub mod wait;
