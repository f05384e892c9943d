//! Backups of folders in restic's repository format, in a folder or on S3. Start at [`Repository`].
//!
//! A backup is a snapshot of restic with the stack as its host, the tags `name=NAME` and `cause=CAUSE`, and the paths
//! `/snapshot.json` and `/volumes/KEY`. restic can check, restore and prune the repository, and keep its own snapshots
//! in it.
//!
//! Files are written in the order packs, index, snapshot, and removed in the reverse order, each durable before the
//! next, so a kill at any point leaves a valid repository. What is read is foreign input: checked, and bounded.
//!
//! All calls block. An operation runs four workers, a lock one thread that refreshes it, and S3 one thread for its
//! connections. There is no cache on disk, and no lookup of users or hosts through the C library.
#![forbid(unsafe_code)]

mod archive;
mod attributes;
mod backup;
mod blob;
mod block;
mod cipher;
mod config;
mod descent;
mod error;
mod id;
mod index;
mod json;
mod key;
mod location;
mod lock;
mod name;
mod pack;
mod passphrase;
mod prune;
mod repository;
mod restore;
mod snapshot;
mod storage;
mod survey;
mod threads;
mod tree;
mod vault;

pub use backup::{Backup, FileVersion, NewBackup, Progress, StoredVolume};
pub use error::Error;
pub use location::{Access, Credentials, Location, Timeouts};
pub use repository::Repository;
