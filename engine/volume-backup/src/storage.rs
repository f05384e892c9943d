//! The files of a repository as bytes, in a folder or in a bucket.

mod folder;
mod s3;

use std::fmt;
use std::io;

use crate::error::Error;
use crate::id::Id;
use crate::location::{Access, Location, Timeouts};

/// The folders of a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Key,
    Lock,
    Snapshot,
    Index,
    Pack,
}

impl Kind {
    pub(crate) const ALL: [Self; 5] = [Self::Key, Self::Lock, Self::Snapshot, Self::Index, Self::Pack];

    pub(crate) fn folder(self) -> &'static str {
        match self {
            Self::Key => "keys",
            Self::Lock => "locks",
            Self::Snapshot => "snapshots",
            Self::Index => "index",
            Self::Pack => "data",
        }
    }
}

/// A file of a repository. It is shown as its path there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Name {
    Config,
    /// Named by the digest of its content.
    File(Kind, Id),
}

impl Name {
    /// The file of that path, if the layout has one.
    fn parse(path: &str) -> Option<(Kind, Id)> {
        let kind = Kind::ALL.into_iter().find(|kind| path.split('/').next() == Some(kind.folder()))?;
        let id = Id::parse(path.rsplit('/').next()?)?;
        (Self::File(kind, id).to_string() == path).then_some((kind, id))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Config => f.write_str("config"),
            Self::File(Kind::Pack, id) => write!(f, "data/{:02x}/{id}", id.0[0]),
            Self::File(kind, id) => write!(f, "{}/{id}", kind.folder()),
        }
    }
}

/// The most files of one kind: 32 TB of packs, and a list of 160 MB.
const MAX_FILES: usize = 4_000_000;

/// One kind of storage. A missing file is `NotFound`, one that is too short `UnexpectedEof`, too long `FileTooLarge`.
trait Backend: Send + Sync {
    /// Creates the folder or bucket, unless it exists.
    fn create(&self) -> io::Result<()>;
    /// A file that a killed creation cannot have left.
    fn foreign_file(&self) -> io::Result<Option<String>>;
    fn list(&self, kind: Kind) -> io::Result<Vec<(Id, u64)>>;
    fn read(&self, name: Name, limit: usize) -> io::Result<Vec<u8>>;
    fn read_range(&self, name: Name, offset: u64, length: usize) -> io::Result<Vec<u8>>;
    /// The file appears whole and durable, or not at all. An existing `config` stays.
    fn write(&self, name: Name, content: Vec<u8>) -> io::Result<()>;
    /// Succeeds for a missing file, too.
    fn remove(&self, name: Name) -> io::Result<()>;
    /// Removes what killed writers left. The caller has the exclusive lock.
    fn remove_leftovers(&self) -> io::Result<()> {
        Ok(())
    }
}

/// A backend, with errors that name the file.
pub(crate) struct Storage {
    backend: Box<dyn Backend>,
    pub(crate) location: String,
    /// Each request takes a round trip, so few large ones are better than many small ones.
    pub(crate) is_remote: bool,
}

impl Storage {
    /// Touches neither disk nor network.
    pub(crate) fn new(access: &Access, timeouts: Timeouts) -> Result<Self, Error> {
        let location = access.location.to_string();
        let backend: Box<dyn Backend> = match &access.location {
            Location::Folder(path) => Box::new(folder::Folder::new(path)),
            Location::S3 { endpoint, bucket, prefix } => {
                let bucket = s3::S3::new(endpoint, bucket, prefix, access.credentials.as_ref(), timeouts);
                Box::new(bucket.map_err(|source| Error::Storage { action: "use", file: location.clone(), source })?)
            }
        };
        Ok(Self { backend, location, is_remote: matches!(access.location, Location::S3 { .. }) })
    }

    /// The path of a file or folder, with the repository's location.
    pub(crate) fn path(&self, name: impl fmt::Display) -> String {
        format!("{}/{name}", self.location.trim_end_matches('/'))
    }

    pub(crate) fn damaged(&self, name: impl fmt::Display, reason: impl fmt::Display) -> Error {
        Error::Damaged { file: self.path(name), reason: reason.to_string() }
    }

    fn failed(&self, action: &'static str, name: impl fmt::Display, source: io::Error) -> Error {
        match (action, source.kind()) {
            ("read", io::ErrorKind::NotFound) => self.damaged(name, "it is missing"),
            ("read", io::ErrorKind::UnexpectedEof) => self.damaged(name, "it is too short"),
            ("read", io::ErrorKind::FileTooLarge) => self.damaged(name, "it is too large"),
            _ => Error::Storage { action, file: self.path(name), source },
        }
    }

    pub(crate) fn create(&self) -> Result<(), Error> {
        self.backend.create().map_err(|error| self.failed("create", "", error))
    }

    pub(crate) fn foreign_file(&self) -> Result<Option<String>, Error> {
        self.backend.foreign_file().map_err(|error| self.failed("list", "", error))
    }

    /// The files and their sizes, sorted.
    pub(crate) fn sizes(&self, kind: Kind) -> Result<Vec<(Id, u64)>, Error> {
        let mut files = self.backend.list(kind).map_err(|error| self.failed("list", kind.folder(), error))?;
        files.sort_unstable();
        files.dedup_by_key(|(id, _)| *id);
        Ok(files)
    }

    pub(crate) fn list(&self, kind: Kind) -> Result<Vec<Id>, Error> {
        Ok(self.sizes(kind)?.into_iter().map(|(id, _)| id).collect())
    }

    /// The content, checked against the name; `None` if the file is missing.
    pub(crate) fn read(&self, name: Name, limit: usize) -> Result<Option<Vec<u8>>, Error> {
        match self.backend.read(name, limit) {
            Ok(content) if matches!(name, Name::File(_, id) if id != Id::of(&content)) => {
                Err(self.damaged(name, "its content does not match its name"))
            }
            Ok(content) => Ok(Some(content)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(self.failed("read", name, error)),
        }
    }

    pub(crate) fn is_corrupt(&self, kind: Kind, id: Id, limit: usize) -> bool {
        self.backend.read(Name::File(kind, id), limit).is_ok_and(|content| Id::of(&content) != id)
    }

    pub(crate) fn read_pack(&self, pack: Id, offset: u64, length: usize) -> Result<Vec<u8>, Error> {
        let name = Name::File(Kind::Pack, pack);
        self.backend.read_range(name, offset, length).map_err(|error| self.failed("read", name, error))
    }

    /// Stores the content under its digest.
    pub(crate) fn add(&self, kind: Kind, content: Vec<u8>) -> Result<Id, Error> {
        let id = Id::of(&content);
        self.write(Name::File(kind, id), content).map(|()| id)
    }

    pub(crate) fn write(&self, name: Name, content: Vec<u8>) -> Result<(), Error> {
        self.backend.write(name, content).map_err(|error| self.failed("write", name, error))
    }

    pub(crate) fn remove(&self, kind: Kind, id: Id) -> Result<(), Error> {
        let name = Name::File(kind, id);
        self.backend.remove(name).map_err(|error| self.failed("remove", name, error))
    }

    pub(crate) fn remove_leftovers(&self) -> Result<(), Error> {
        self.backend.remove_leftovers().map_err(|error| self.failed("clean", "tmp", error))
    }
}

fn too_many_files() -> io::Error {
    io::Error::other(format!("it has more than {MAX_FILES} files"))
}
