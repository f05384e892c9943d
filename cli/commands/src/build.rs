//! The images that the services of a stack build: what each build needs, and in which order. Pure.

pub(crate) mod bake;
pub(crate) mod graph;
pub(crate) mod request;
