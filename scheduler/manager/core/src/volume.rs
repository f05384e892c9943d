//! Volumes: where their data is, what holds them, and their moves. Snapshots and replicas are in `stack_data`.

mod anonymous;
pub(crate) mod holders;
pub(crate) mod home;
pub(crate) mod left_behind;
mod legacy;
pub mod moves;
pub(crate) mod twins;
mod written;

use crate::state::{ServiceRef, Task};

fn service_of(task: &Task) -> ServiceRef<'_> {
    ServiceRef { stack: &task.stack, name: &task.service }
}
