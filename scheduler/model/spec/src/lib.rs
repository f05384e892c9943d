//! The stack file: text in, a typed and validated spec out, source spans kept. Pure.
//!
//! [`load::load`] makes a [`model::StackSpec`] out of Compose files; [`output`] prints the canonical tree for `config`;
//! [`render::render_plain`] prints the diagnostics. Nothing here reads a disk, an environment or a clock: files come through
//! the [`load::Source`] that the caller hands in, variables through the request.
//!
//! - `syntax`: YAML as a tree of [`node::Node`]s that know their places, variables, small values and diagnostics.
//! - [`extension`]: orch's own `x-` keys, with a module for the value of each.
//! - [`model`]: the typed model, and the small types that all parts of orch share.
//! - [`load`]: the way from files to the model: interpolation → merging by the tables of `schema` → checking and canonical form by
//!   the same tables → normalisation → checks across services → binding.

#![forbid(unsafe_code)]

pub mod extension;
mod syntax;

// Other crates name these modules without their folders.
pub use extension::{auto_update, egress, idle, ingress, job, lease, ready, replicate, schedule, snapshot, swarm};
pub use load::{copy, output};
pub use model::{
    address_pool, id, lan, log_driver, name, network_option, placeholder, request, role, short_text, signal, task,
    trust,
};
pub use syntax::{code, diagnostic, node, render, span};

pub use syntax::interpolate::{Variable, variables};
pub mod load;
pub mod model;
pub use load::schema::stack_schema;
pub use syntax::suggest::suggest;

pub use orch_duration::StoredTime;
pub use orch_holder::{Holder, RemovedVolume, sent_files, stay_of_removed};
