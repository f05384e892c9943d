//! Copying between the host and a container (`cp`): tar out, tar in.
//!
//! Nothing is executed in the container (CVE-2019-14271: a helper that loaded the container's libraries), no path is resolved twice, and
//! the kernel resolves every path within the container's root (CVE-2018-15664). A running container is accessed through its own mounts;
//! for a stopped one they are mounted as its next start would ([`stopped`]).

pub(crate) mod extract;
pub(crate) mod layer;
mod mounts;
pub(crate) mod owner;
pub(crate) mod pack;
mod pax;
pub(crate) mod stopped;
pub(crate) mod tree;

use std::io::{self, Read};
use std::path::PathBuf;

use nix::fcntl::OFlag;

pub use extract::{CopyIn, extract, verify_entries};
pub use layer::{Change, ChangeKind, record_creator};
pub use pack::PathStat;

/// A copy failed.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// The container's root could not be opened.
    #[error("open the file system of container {container}")]
    Root {
        /// The container's name.
        container: String,
        #[source]
        source: io::Error,
    },
    /// An operation on a path in the container failed.
    #[error("{doing} {path} in the container")]
    Inside {
        doing: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The archive could not be read.
    #[error("read the archive to copy")]
    Archive(#[source] io::Error),
    /// An entry would leave the destination.
    #[error("the archive's entry {0:?} has `..` in its path")]
    Outside(PathBuf),
    /// A directory that is empty at each start.
    #[error(
        "cannot copy to {0} while the container is stopped: a new file system (for example a tmpfs) is mounted there at each start"
    )]
    NotKept(PathBuf),
    /// An operation on the host failed.
    #[error("start copying")]
    Host(#[source] io::Error),
}

fn inside(doing: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> CopyError {
    let path = path.into();
    move |source| CopyError::Inside { doing, path, source }
}

/// A tar stream of files in a container. An error during the transfer is returned by the last read.
#[derive(Debug)]
pub struct CopyOut {
    /// Type, size and mode of the path.
    pub stat: PathStat,
    pub(crate) pipe: io::PipeReader,
    pub(crate) outcome: std::sync::mpsc::Receiver<Result<(), CopyError>>,
}

impl Read for CopyOut {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.pipe.read(buffer)?;
        if count == 0
            && !buffer.is_empty()
            && let Ok(Err(e)) = self.outcome.recv()
        {
            return Err(io::Error::other(e));
        }
        Ok(count)
    }
}

/// Flags for a descriptor of a path itself: nothing is opened and a link is not followed.
const PATH_ITSELF: OFlag = OFlag::O_PATH.union(OFlag::O_NOFOLLOW);
