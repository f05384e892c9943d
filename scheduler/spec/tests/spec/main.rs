//! Stack files: text in, values and messages out.

mod cases;
mod limits;
mod own_keys;
mod reading;
mod snapshots;
