//! The image store.

mod archives;
mod hostile;
mod import;
mod layering;
mod names;
mod pack;
mod parts;
mod pulled;
mod room;
mod tar;
mod transfer;
mod tree;
