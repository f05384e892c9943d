//! What many commands need to talk to an agent: lookups, uploads, several names at once, streams across a restart, versions of nodes,
//! and agents of earlier versions.

pub mod chunks;
pub mod each;
pub(crate) mod events;
pub mod legacy;
pub mod lookup;
pub mod reconnect;
pub mod versions;
