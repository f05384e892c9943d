//! What can go wrong with a repository, and what to do about it.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// A failed operation. The reason of [`Error::Storage`], [`Error::Volume`] and [`Error::NotFreed`] is their source.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The text names no place for a repository.
    #[error("cannot use {text:?} as a repository: {reason}")]
    Location {
        /// The text, without a password that it may hold.
        text: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The place is missing or empty.
    #[error("there is no repository at {location}")]
    Missing {
        /// The place.
        location: String,
    },
    /// The place has files, but no `config`.
    #[error("{location} is not a repository and not empty: it contains {file:?}")]
    Occupied {
        /// The place.
        location: String,
        /// One of the files.
        file: String,
    },
    /// No key of the repository opens with the passphrase.
    #[error("wrong passphrase for the repository {location}")]
    Passphrase {
        /// The place.
        location: String,
    },
    /// A file of the repository is missing, changed, or beyond the limits.
    #[error("the repository is damaged: {file}: {reason}")]
    Damaged {
        /// The file, with the repository's location.
        file: String,
        /// What is wrong with it.
        reason: String,
    },
    /// Another process did not release its lock in time.
    #[error("the repository is locked by {holder} ({file})")]
    Locked {
        /// Process, host and time.
        holder: String,
        /// The lock's file.
        file: String,
    },
    /// The repository's disk or server failed.
    #[error("cannot {action} {file}")]
    Storage {
        /// A verb.
        action: &'static str,
        /// The file, with the repository's location.
        file: String,
        /// The answer of the kernel or the server.
        source: io::Error,
    },
    /// A file of the volume cannot be read or written.
    #[error("cannot {action} {}", path.display())]
    Volume {
        /// A verb.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
    /// Stored data was removed before its backup was complete, or a lock was lost. Another attempt can succeed.
    #[error("the operation was interrupted: {reason}")]
    Interrupted {
        /// What is gone.
        reason: String,
    },
    /// The repository has no such backup, or the backup no such volume.
    #[error("the repository has no {what}")]
    Unknown {
        /// What was asked for.
        what: String,
    },
    /// The request, or the repository's version, is not supported.
    #[error("{reason}")]
    Refused {
        /// A whole sentence.
        reason: String,
    },
    /// The backups are removed, and a new one is complete, but their data still takes space.
    #[error("the list of backups is updated, but the space of removed backups was not freed")]
    NotFreed {
        /// The reason.
        source: Box<Error>,
    },
}

impl Error {
    /// What the user can do.
    #[must_use]
    pub fn hint(&self) -> Option<&'static str> {
        Some(match self {
            Self::Location { .. } => "name an absolute path, or s3:https://HOST/BUCKET/PREFIX",
            Self::Missing { .. } => "check the location, and that its disk is mounted; the first push creates it",
            Self::Occupied { .. } => "name a missing or empty folder for a new repository",
            Self::Passphrase { .. } => {
                "use the repository's present passphrase; --passphrase-file and ORCH_PASSPHRASE override the stack file. \
                 `orch up --change-passphrase` gives the repository of a deployed stack the passphrase of the stack file"
            }
            Self::Damaged { .. } => "`restic check --read-data` lists all damage; other backups may be intact",
            Self::Locked { .. } => {
                "try again when that process has ended; the lock of a dead process on another host expires after 30 \
                 minutes"
            }
            Self::Storage { source, .. } => match source.kind() {
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                    "free space where the repository is; removing backups from it needs a few megabytes, too"
                }
                ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
                    "check the permissions; for S3 also AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_DEFAULT_REGION"
                }
                ErrorKind::TimedOut | ErrorKind::NotConnected => "check the server's address and the network",
                _ => return None,
            },
            Self::Volume { source, .. } if source.kind() == ErrorKind::StorageFull => "free space on this disk",
            Self::Interrupted { .. } => "try again",
            Self::NotFreed { source } => return source.hint(),
            Self::Volume { .. } | Self::Unknown { .. } | Self::Refused { .. } => return None,
        })
    }

    pub(crate) fn volume(action: &'static str, path: &Path, source: impl Into<io::Error>) -> Self {
        Self::Volume { action, path: path.to_owned(), source: source.into() }
    }

    /// Whether the storage takes no new file, although it can be read.
    pub(crate) fn is_unwritable(&self) -> bool {
        use ErrorKind::{PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
        matches!(self, Self::Storage { action: "write", source, .. }
            if matches!(source.kind(), PermissionDenied | ReadOnlyFilesystem | StorageFull | QuotaExceeded))
    }
}
