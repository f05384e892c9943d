//! Reads a file while another thread is writing it.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

/// A reader that waits longer for more data gives up, so that stalled transfers do not occupy threads.
const STALLED_TIMEOUT: Duration = Duration::from_secs(5);

/// The current size of the file.
#[derive(Debug, Default)]
struct Length {
    bytes: u64,
    end: Option<End>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Whole,
    Abandoned,
}

#[derive(Debug, Default)]
struct Shared {
    length: Mutex<Length>,
    changed: Condvar,
}

impl Shared {
    fn length(&self) -> MutexGuard<'_, Length> {
        self.length.lock()
    }
}

/// The writer's side. Dropping it early ends the reader with an error.
#[derive(Debug)]
pub(super) struct Growth(Arc<Shared>);

/// The reader's side.
#[derive(Debug)]
pub(super) struct GrowingFile {
    file: File,
    at: u64,
    shared: Arc<Shared>,
}

pub(super) fn growing(file: File) -> (Growth, GrowingFile) {
    let shared = Arc::new(Shared::default());
    (Growth(Arc::clone(&shared)), GrowingFile { file, at: 0, shared })
}

impl Growth {
    /// Reports that this many bytes can be read.
    pub(super) fn reached(&self, bytes: u64) {
        self.0.length().bytes = bytes;
        self.0.changed.notify_all();
    }

    /// Reports that the file is complete.
    pub(super) fn finish(self, bytes: u64) {
        *self.0.length() = Length { bytes, end: Some(End::Whole) };
    }
}

impl Drop for Growth {
    fn drop(&mut self) {
        self.0.length().end.get_or_insert(End::Abandoned);
        self.0.changed.notify_all();
    }
}

impl Read for GrowingFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut length = self.shared.length();
        while length.bytes <= self.at {
            match length.end {
                Some(End::Whole) => return Ok(0),
                Some(End::Abandoned) => return Err(io::Error::other("the transfer ended early")),
                None => {}
            }
            let timeout = self.shared.changed.wait_for(&mut length, STALLED_TIMEOUT);
            if timeout.timed_out() && length.bytes <= self.at && length.end.is_none() {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
        let ready = usize::try_from(length.bytes - self.at).unwrap_or(usize::MAX).min(buffer.len());
        drop(length);
        let count = self.file.read_at(&mut buffer[..ready], self.at)?;
        self.at += count as u64;
        Ok(count)
    }
}
