//! The images that the services of a stack build: what each build needs, and in which order. Pure.

pub mod bake;
pub mod graph;
pub mod request;
