//! What containers need from their node: a disk, images, networks, volumes, the proxy, leases and log drivers. Also the [`facts`] by which the
//! control plane knows what the node has.

pub(crate) mod copies;
pub(crate) mod disk_fault;
pub(crate) mod facts;
pub(crate) mod image;
pub(crate) mod ingress;
pub(crate) mod lease;
pub(crate) mod log_driver;
pub(crate) mod network;
pub(crate) mod volume_removal;
