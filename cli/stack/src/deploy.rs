//! The steps that `up`, `create`, `ci`, `run` and `watch` share to apply a stack file, and `plan`, which only shows their effect.

pub(crate) mod apply;
pub mod copy;
pub mod data;
mod given_folders;
pub(crate) mod host_check;
pub(crate) mod local_files;
pub(crate) mod outcome;
pub mod plan;
