//! Reads JSON, sorts and collects with little machine code for each type.
//!
//! The compiler copies a generic function for each of its uses. The copies of serde's readers and of the standard library's sort would
//! cost megabytes.
#![forbid(unsafe_code)]

mod collect;
pub mod json;
mod order;

pub use collect::Collect;
pub use order::Order;
