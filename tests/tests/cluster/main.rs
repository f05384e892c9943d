//! Scenarios that need several hosts, with their one-host cases.

mod addresses;
mod authority;
mod backup;
mod clocks;
mod cluster_builds;
mod completion;
mod docker_api;
mod images;
mod leases;
mod membership;
mod mesh;
mod metrics;
mod misuse;
mod network_connect;
mod node_volumes;
mod operating;
mod power;
mod quorum;
mod registry;
mod remote;
mod removal;
mod rights;
mod rolling;
mod secrets;
mod security;
mod underlay;
