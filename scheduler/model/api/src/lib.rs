//! Request and response types of the API, and the client that the CLI and the agents use. Each folder uses only those above it:
//!
//! - `wire`: what all messages share, such as [`error`]s and the frames of a [`stream`].
//! - `metrics`: the text that Prometheus reads ([`exposition`]).
//! - `stack`: stacks, their services and their data. [`control`] has the views of the control plane.
//! - [`cluster`]: the cluster itself, and what its nodes ask each other.
//! - [`node`]: one node's containers, images, volumes and host.
//! - [`routes`]: the table of all routes, with their rights.
//! - [`client`]: the HTTP client, and what it does for agents of earlier versions.
//!
//! The servers are elsewhere: `orch-agent` has the routes of one node, `orch-scheduler` the others.
#![forbid(unsafe_code)]

pub mod client;
pub mod cluster;
mod metrics;
pub mod node;
pub mod routes;
mod stack;
mod wire;

// Other crates name these modules without their folders.
pub use client::{fan_out, operation, plane, request, tls, unenforced, volume};
pub use cluster::{backup, encryption, lease, placement, quorum, trust};
pub use metrics::{exposition, histogram};
pub use node::{build, docker, history, host_paths, image, inspect, link, prune, registry, trash};
pub use routes::{access, query, route, router};
pub use stack::{change, control, egress, ingress, job, object, release, service, snapshot, status};
pub use wire::{clock, error, excerpt, stream};
