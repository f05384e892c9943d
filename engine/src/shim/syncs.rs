//! Disk syncs and unmounts in threads, while the shim's loop continues.
//!
//! The threads exit when nothing is left: many exits at once share the disk's group commits, and an idle shim has one thread again.
//! io_submit(2) is no alternative: destroying its context waits for a grace period of the kernel, 10 to 30 ms in which the loop is
//! blocked, and the host has few contexts. A container forked meanwhile is not affected: it uses neither the allocator nor any lock
//! (`crate::sys::child`).

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

use nix::sys::eventfd::{EfdFlags, EventFd};
use parking_lot::Mutex;

/// Files synced at once. A journal commits those that arrive together in one go.
const MAX_SYNC_THREADS: usize = 8;
/// Stack of a thread: it calls fsync(2) and pushes to a list.
const SYNC_STACK_BYTES: usize = 64 << 10;

/// The work on a descriptor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    /// Sync what is needed to read the file's content again (fdatasync).
    Data,
    /// Sync the whole file (fsync).
    All,
    /// Only close it: closing the last descriptor of an overlay unmounts it, which waits until the whole file system below is written
    /// (`ovl_sync_fs`).
    Close,
}

/// Descriptors that are being synced or closed.
#[derive(Debug)]
pub(super) struct Syncs {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    event: EventFd,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    waiting: VecDeque<Sync>,
    finished: Vec<(u64, io::Result<()>)>,
    threads: usize,
}

#[derive(Debug)]
struct Sync {
    number: u64,
    file: OwnedFd,
    work: Work,
}

impl Syncs {
    /// # Errors
    /// Those of eventfd(2).
    pub(super) fn new() -> io::Result<Self> {
        let event = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        Ok(Self { shared: Arc::new(Shared { event, state: Mutex::default() }) })
    }

    /// Readable when [`Self::finished`] has results.
    pub(super) fn event(&self) -> BorrowedFd<'_> {
        self.shared.event.as_fd()
    }

    /// Queues a descriptor.
    ///
    /// # Errors
    /// When no thread can be started: the descriptor is then closed here, without a sync.
    pub(super) fn begin(&self, file: OwnedFd, work: Work, number: u64) -> io::Result<()> {
        let mut state = self.shared.state.lock();
        state.waiting.push_back(Sync { number, file, work });
        if state.threads == MAX_SYNC_THREADS {
            return Ok(());
        }
        let shared = Arc::clone(&self.shared);
        let thread = std::thread::Builder::new().name("orch-sync".to_owned()).stack_size(SYNC_STACK_BYTES);
        match thread.spawn(move || shared.work()) {
            Ok(_) => state.threads += 1,
            Err(e) if state.threads == 0 => {
                state.waiting.pop_back();
                return Err(e);
            }
            // The running threads will handle it.
            Err(_) => {}
        }
        Ok(())
    }

    /// The results since the last call, by number.
    pub(super) fn finished(&self) -> Vec<(u64, io::Result<()>)> {
        // The event is reset before the list is read, so that no result is missed; it may be reset already.
        let _ = self.shared.event.read();
        std::mem::take(&mut self.shared.state.lock().finished)
    }
}

impl Shared {
    /// Runs until the queue is empty.
    fn work(&self) {
        loop {
            let Some(sync) = self.next() else { return };
            let result = match sync.work {
                Work::Data => nix::unistd::fdatasync(&sync.file),
                Work::All => nix::unistd::fsync(&sync.file),
                Work::Close => Ok(()),
            };
            drop(sync.file);
            self.state.lock().finished.push((sync.number, result.map_err(Into::into)));
            // Fails only when the counter is at its maximum, and then it is readable anyway.
            let _ = self.event.write(1);
        }
    }

    fn next(&self) -> Option<Sync> {
        let mut state = self.state.lock();
        let next = state.waiting.pop_front();
        if next.is_none() {
            state.threads -= 1;
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

    use super::*;

    #[test]
    fn every_file_is_synced_once_and_errors_are_returned() {
        let directory = tempfile::tempdir().unwrap();
        let syncs = Syncs::new().unwrap();
        let count = 5 * MAX_SYNC_THREADS as u64;
        for number in 0..count {
            let file = std::fs::File::create(directory.path().join(number.to_string())).unwrap();
            syncs.begin(file.into(), [Work::Data, Work::All, Work::Close][number as usize % 3], number).unwrap();
        }
        let (pipe, _other) = nix::unistd::pipe().unwrap();
        syncs.begin(pipe, Work::All, count).unwrap();
        let mut seen = BTreeSet::new();
        while seen.len() <= usize::try_from(count).unwrap() {
            poll(&mut [PollFd::new(syncs.event(), PollFlags::POLLIN)], PollTimeout::NONE).unwrap();
            for (number, outcome) in syncs.finished() {
                assert!(seen.insert(number), "{number} is reported twice");
                assert_eq!(outcome.is_err(), number == count, "{number}: {outcome:?}");
            }
        }
    }
}
