//! Network namespaces, and running code inside them.
//!
//! A thread's namespace affects everything it does, so no caller's thread is ever moved. Work in another namespace runs on a new thread,
//! which ends there.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;

use nix::sched::{CloneFlags, setns};

/// The calling thread's network namespace.
const THREAD_NAMESPACE: &str = "/proc/thread-self/ns/net";

/// A network namespace, kept alive by this value.
#[derive(Debug)]
pub struct Namespace {
    file: File,
    /// Device and inode of the nsfs file, which identify the namespace.
    identity: (u64, u64),
}

impl Namespace {
    /// The calling thread's namespace.
    pub fn current() -> io::Result<Namespace> {
        Namespace::open(Path::new(THREAD_NAMESPACE))
    }

    /// The namespace of a file: `/proc/PID/ns/net`, or one that it is bound to.
    pub fn open(path: &Path) -> io::Result<Namespace> {
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        Ok(Namespace { file, identity: (metadata.dev(), metadata.ino()) })
    }

    /// Binds the calling thread's namespace to a file.
    pub(crate) fn bind_current(path: &Path) -> io::Result<Namespace> {
        File::options().create(true).append(true).open(path)?;
        nix::mount::mount(Some(THREAD_NAMESPACE), path, None::<&str>, nix::mount::MsFlags::MS_BIND, None::<&str>)?;
        Namespace::current()
    }

    /// Whether the calling thread is in it.
    pub fn is_current(&self) -> bool {
        std::fs::metadata(THREAD_NAMESPACE).is_ok_and(|m| (m.dev(), m.ino()) == self.identity)
    }

    /// Whether both are the same namespace.
    pub fn is(&self, other: &Namespace) -> bool {
        self.identity == other.identity
    }

    /// Moves the calling thread into it, permanently. Only for threads created for this.
    pub fn enter(&self) -> io::Result<()> {
        match setns(&self.file, CloneFlags::CLONE_NEWNET) {
            // Root of a user namespace may not enter the host's, even from there.
            Err(_) if self.is_current() => Ok(()),
            entered => Ok(entered?),
        }
    }

    /// Runs `work` inside: on this thread if it is there already, otherwise on a new one.
    ///
    /// # Errors
    /// When the thread cannot be created or may not enter (needs `CAP_SYS_ADMIN`).
    pub fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        if self.is_current() {
            return Ok(work());
        }
        thread::scope(|scope| {
            let inside = thread::Builder::new().name("netd-netns".into()).spawn_scoped(scope, || {
                self.enter()?;
                Ok(work())
            })?;
            inside.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }
}

impl AsRawFd for Namespace {
    fn as_raw_fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }
}

impl AsFd for Namespace {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}
