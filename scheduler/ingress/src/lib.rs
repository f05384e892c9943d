//! The HTTP proxy of a node: `orch ingress-proxy`.
//!
//! It faces strangers, so it is a process of its own that has no rights, no files and no way to call the agent. The agent binds its ports,
//! connects to it ([`Proxy`]) and sends the routes; the process ([`serve`]) keeps the last ones in memory and outlives the agent.
//!
//! The way of a request: `listener` (TLS, HTTP) → `request` (route and restrictions; [`target`] and `headers` are pure) → `forward` → `backend`.
//! `clients` limits connections and requests, and ends those that stall.
//!
//! Deliberately absent: caching, compression, rewriting, and the ordering of certificates, which is the leader's work.
#![forbid(unsafe_code)]

mod backend;
mod batch;
mod body;
mod clients;
mod forward;
pub mod headers;
mod history;
mod link;
mod listener;
mod process;
mod protocol;
mod request;
mod server;
mod stream;
mod table;
pub mod target;
mod workers;

pub use link::Proxy;
pub use process::serve;
pub use protocol::Statistics;
