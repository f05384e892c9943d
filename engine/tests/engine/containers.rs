//! Containers of busybox, run by real shims.

mod adoption;
mod attaching;
mod copying;
mod damage;
mod executing;
mod lifecycle;
mod logging;
mod support;
mod user_namespaces;
mod volume_archives;
mod volumes;
