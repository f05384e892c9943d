//! Jobs of the log as values. The thread that owns the disk runs them in order.

use bytes::Bytes;

use crate::storage::log::{Kind, Log, LogError};

/// Records for the log.
pub type Records = Vec<(Kind, Vec<u8>)>;

/// A numbered job. Jobs are run in order, and each is reported by its number.
#[derive(Debug)]
pub struct Write {
    /// Grows by one with every job.
    pub number: u64,
    /// The job.
    pub job: Job,
}

/// A job.
#[derive(Debug)]
pub enum Job {
    /// Append records.
    Append {
        /// The records.
        records: Records,
        /// Whether the records must be on disk before the job counts as done.
        sync: bool,
    },
    /// Reserve space for this many bytes.
    Reserve(usize),
    /// Mark the log as unusable, permanently, with the reason.
    Condemn(String),
    /// Replace everything by a raft snapshot and the records that follow it. `own` means that this only saves space: when it fails, the log
    /// stays as it is.
    Replace {
        /// The raft snapshot.
        snapshot: Bytes,
        /// The records that follow it.
        keep: Records,
        /// Whether the raft snapshot was built here rather than received.
        own: bool,
    },
}

/// The space of the log after a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// Bytes that can certainly be appended.
    pub room: u64,
    /// Size of the records, bytes.
    pub size: u64,
}

impl Write {
    /// Merges another append into this one: both share one fsync and are reported by the later number. Returns the other job when it cannot
    /// be merged.
    ///
    /// # Errors
    /// The other job, when one of them is not an append.
    pub fn merge(&mut self, other: Self) -> Result<(), Self> {
        match (&mut self.job, other) {
            (Job::Append { records, sync }, Self { number, job: Job::Append { records: more, sync: also } }) => {
                records.extend(more);
                *sync |= also;
                self.number = number;
                Ok(())
            }
            (_, other) => Err(other),
        }
    }

    /// Whether it appends records and waits for the disk.
    pub(crate) fn is_synced_append(&self) -> bool {
        matches!(self.job, Job::Append { sync: true, .. })
    }

    /// Whether it only reserves space, which is not retried when the disk is full.
    pub fn is_reservation(&self) -> bool {
        matches!(self.job, Job::Reserve(_))
    }
}

impl Job {
    /// Runs the job.
    ///
    /// # Errors
    /// See [`LogError`]. After [`LogError::Full`] the job can be retried.
    pub fn run(&self, log: &mut Log) -> Result<Space, LogError> {
        match self {
            Self::Append { records, sync } => log.append(borrowed(records), *sync)?,
            Self::Reserve(bytes) => log.reserve(*bytes)?,
            Self::Condemn(why) => log.condemn(why)?,
            Self::Replace { snapshot, keep, own } => match log.compact(snapshot, borrowed(keep)) {
                Err(error) if *own && !log.is_poisoned() => {
                    tracing::warn!(%error, "cannot store a snapshot: the control log stays as it is");
                }
                done => {
                    done?;
                    // Before another program takes the space that the former log has freed. The next proposal asks again.
                    let _ = log.reserve(super::REMOVAL_RESERVE_BYTES as usize);
                }
            },
        }
        Ok(Space { room: log.room(), size: log.size() })
    }

    /// Bytes that it takes from the log's space.
    pub(crate) fn cost(&self) -> u64 {
        match self {
            Self::Append { records, .. } => records.iter().map(|(_, payload)| Log::cost(payload) as u64).sum(),
            Self::Reserve(_) | Self::Condemn(_) | Self::Replace { .. } => 0,
        }
    }
}

fn borrowed(records: &Records) -> impl Iterator<Item = (Kind, &[u8])> {
    records.iter().map(|(kind, payload)| (*kind, payload.as_slice()))
}
