//! Configures netd and the name server from the assignment, and probes the paths to other nodes.

pub(crate) mod cluster;
pub(crate) mod encryption;
pub(crate) mod lan;
pub(crate) mod names;
pub(crate) mod underlay;
