//! Stack files: text in, values and messages out.

mod cases;
mod limits;
mod reading;
mod snapshots;
