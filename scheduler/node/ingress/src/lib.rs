//! The HTTP proxy of a node: `orch ingress-proxy`.
//!
//! It faces strangers, so it is a process of its own that has no rights, no files and no way to call the agent. The agent binds its ports,
//! connects to it ([`Proxy`]) and sends the routes; the process ([`serve`]) keeps the last ones in memory and outlives the agent.
//!
//! The way of a request: `listener` (PROXY protocol, TLS) → [`http1`] or [`http2`] → `request` (route and restrictions; [`target`] and
//! [`headers`] are pure) → `relay` (`forward_auth`, `sticky`, `compress`) → `forward` → `backend`. `clients` limits connections and requests,
//! and ends those that stall. `rates` counts for `rate_limit`. `history` keeps the latest requests, and `answers` judges their statuses.
//!
//! Deliberately absent: caching, rewriting, and the ordering of certificates, which is the leader's work.
#![forbid(unsafe_code)]

mod answers;
mod backend;
mod body;
mod clients;
mod compress;
mod container_change;
mod exchange;
mod forward;
mod forward_auth;
mod framing;
pub mod headers;
mod history;
pub mod http1;
pub mod http2;
mod interim;
mod limits;
mod link;
mod listener;
mod preflight;
mod process;
mod protocol;
mod rates;
mod refusal;
mod relay;
mod request;
mod server;
mod sticky;
mod table;
pub mod target;
mod users;
mod workers;

pub use link::Proxy;
pub use process::serve;
pub use protocol::Statistics;
