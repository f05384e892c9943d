//! Containers that a launcher starts directly: their isolation, devices and limits.

mod attacks;
mod cgroup;
mod devices;
mod exec;
mod launch;
mod support;
mod user_namespace;
