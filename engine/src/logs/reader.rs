//! Reads a container's log: the last lines, a time range, and new lines as they are written.
//!
//! A reader opens all files newest first, so that a concurrent rotation shows it the same file twice (recognized by its inode) and never
//! hides one. A follower watches the directory with inotify and checks the newest file's inode at the end of its own file: the writer
//! never appends to a renamed file, so a file that was renamed and then read to its end is complete.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, InotifyEvent};

use super::entry::{self, LogLine};
use super::{FILE_NAME, Stream, file_name};

/// Files beyond this number are ignored: orch never keeps that many.
const MAX_LOG_FILES: u32 = 1000;
/// Size of one read: some hundred lines.
const LOG_READ_BYTES: usize = 64 << 10;
/// The writer limits an entry (16 KiB of text, each byte escaped to at most six); a longer one is invalid.
pub const MAX_LOG_ENTRY_BYTES: usize = 1 << 20;
/// How often a follower checks whether the container is still running when it gets no inotify event.
const FOLLOW_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The first pause after a new exit record, which the engine hears of a moment later. It doubles.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A log could not be read.
#[derive(Debug, thiserror::Error)]
#[error("read the log in {directory}")]
pub struct LogError {
    /// The container's directory.
    pub directory: PathBuf,
    #[source]
    pub source: io::Error,
}

/// The lines to read.
#[derive(Debug, Clone, Default)]
pub struct LogQuery {
    /// Only the last lines of those selected by `stream`; `None` = all.
    pub tail: Option<u64>,
    /// Only lines since this time, ns since 1970.
    pub since: Option<i64>,
    /// Only lines until this time, ns since 1970; a follower ends then.
    pub until: Option<i64>,
    /// Wait for new lines until the container has exited.
    pub follow: bool,
    /// Only this stream.
    pub stream: Option<Stream>,
}

/// The result of [`LogReader::next_within`].
#[derive(Debug)]
pub enum Next {
    /// A line.
    Line(LogLine),
    /// No new line in the given time.
    Idle,
    /// The end of the log.
    End,
}

/// Stops a follower from another thread.
#[derive(Debug, Clone)]
pub struct LogStop(Arc<AtomicBool>);

impl LogStop {
    /// The reader returns [`Next::End`] within a fraction of a second.
    pub fn stop(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// An open log. Also an iterator, which blocks when following.
pub struct LogReader {
    directory: PathBuf,
    query: LogQuery,
    /// The first one is being read.
    files: VecDeque<File>,
    /// Without `follow`: the length of the last file when it was opened. A busy writer must not extend the answer.
    end: Option<u64>,
    /// Offset of the next unread entry in that file.
    offset: u64,
    buffer: Vec<u8>,
    /// Read part of the buffer.
    used: usize,
    /// Files were rotated away before they were read.
    gap: bool,
    watch: Option<Inotify>,
    /// Until the next check whether the container has ended.
    pause: Duration,
    ended: Box<dyn Fn() -> bool + Send>,
    stopped: Arc<AtomicBool>,
}

impl std::fmt::Debug for LogReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogReader")
            .field("directory", &self.directory)
            .field("query", &self.query)
            .finish_non_exhaustive()
    }
}

impl LogReader {
    /// Opens the log in a container's directory. `ended` returns whether the writer has finished: a follower then reads the rest and
    /// ends.
    ///
    /// # Errors
    /// When a file is there but cannot be read. No log at all is an empty log.
    pub fn open(
        directory: &Path,
        query: LogQuery,
        ended: impl Fn() -> bool + Send + 'static,
    ) -> Result<Self, LogError> {
        let fail = |source| LogError { directory: directory.to_owned(), source };
        // Watch before opening the files; otherwise a line written in between would go unnoticed until the next one.
        let watch = if query.follow { watch(directory) } else { None };
        let (files, _) = open_files(directory, None).map_err(fail)?;
        let length = files.back().map_or(Ok(0), |file| file.metadata().map(|file| file.len())).map_err(fail)?;
        let mut reader = Self {
            end: (!query.follow).then_some(length),
            directory: directory.to_owned(),
            query,
            files,
            offset: 0,
            buffer: Vec::new(),
            used: 0,
            gap: false,
            pause: EXIT_POLL_INTERVAL,
            watch,
            ended: Box::new(ended),
            stopped: Arc::new(AtomicBool::new(false)),
        };
        if let Some(tail) = reader.query.tail {
            reader.seek_tail(tail, length).map_err(fail)?;
        }
        Ok(reader)
    }

    /// A handle that stops this reader.
    pub fn stopper(&self) -> LogStop {
        LogStop(Arc::clone(&self.stopped))
    }

    /// The next line; a follower waits for at most `wait`.
    ///
    /// # Errors
    /// When a file cannot be read.
    pub fn next_within(&mut self, wait: Duration) -> Result<Next, LogError> {
        let deadline = Instant::now().checked_add(wait);
        loop {
            // Checked before the last read of the file, so that the final lines are not missed.
            let over = !self.query.follow || self.is_over();
            match self.read_line() {
                Ok(Some(line)) => {
                    if self.wants(&line) {
                        return Ok(Next::Line(line));
                    }
                }
                Ok(None) if over => return Ok(Next::End),
                Ok(None) => {
                    let left = deadline.map_or(FOLLOW_POLL_INTERVAL, |d| d.saturating_duration_since(Instant::now()));
                    if left.is_zero() {
                        return Ok(Next::Idle);
                    }
                    self.wait(left.min(self.pause));
                }
                Err(source) => return Err(LogError { directory: self.directory.clone(), source }),
            }
        }
    }

    fn is_over(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
            || (self.ended)()
            || self.query.until.is_some_and(|until| {
                SystemTime::now()
                    .duration_since(UNIX_EPOCH)
                    .is_ok_and(|now| now.as_nanos() > until.unsigned_abs().into())
            })
    }

    fn wants(&self, line: &LogLine) -> bool {
        self.query.stream.is_none_or(|stream| stream == line.stream)
            && self.query.since.is_none_or(|since| line.time >= since)
            && self.query.until.is_none_or(|until| line.time <= until)
    }

    /// The next complete entry, across files.
    fn read_line(&mut self) -> io::Result<Option<LogLine>> {
        loop {
            if let Some(length) = self.buffer[self.used..].iter().position(|&b| b == b'\n') {
                let line = entry::decode(&self.buffer[self.used..self.used + length]);
                self.used += length + 1;
                self.offset += length as u64 + 1;
                if line.is_some() {
                    return Ok(line);
                }
                continue;
            }
            if self.fill()? {
                continue;
            }
            // The end of this file, perhaps with a partial entry that the writer may still truncate: it is read again later.
            self.buffer.clear();
            self.used = 0;
            if self.files.len() < 2 {
                if self.end.is_some() {
                    return Ok(None);
                }
                let newer = self.newer_files()?;
                if newer.is_empty() {
                    return Ok(None);
                }
                let first = self.files.is_empty();
                self.files.extend(newer);
                if first {
                    self.offset = 0;
                    continue;
                }
                // Read what was appended before the rename was noticed, then leave the file.
                if self.fill()? {
                    continue;
                }
            }
            self.files.pop_front();
            self.offset = 0;
            if std::mem::take(&mut self.gap) {
                return Ok(Some(gap_notice()));
            }
        }
    }

    /// Reads more bytes into the buffer. False at the end of the file.
    fn fill(&mut self) -> io::Result<bool> {
        let Some(file) = self.files.front() else { return Ok(false) };
        self.buffer.drain(..self.used);
        self.used = 0;
        let held = self.buffer.len();
        if held > MAX_LOG_ENTRY_BYTES {
            // Not a valid entry: skip the buffered part; the rest will not decode.
            self.offset += held as u64;
            self.buffer.clear();
        }
        let held = self.buffer.len();
        let end = self.end.filter(|_| self.files.len() == 1);
        let left = end.and_then(|end| usize::try_from(end.saturating_sub(self.offset + held as u64)).ok());
        self.buffer.resize(held + left.map_or(LOG_READ_BYTES, |left| left.min(LOG_READ_BYTES)), 0);
        let got = loop {
            match file.read_at(&mut self.buffer[held..], self.offset + held as u64) {
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                other => break other,
            }
        };
        self.buffer.truncate(held + got.as_ref().copied().unwrap_or(0));
        Ok(got? > 0)
    }

    /// Files newer than the one being read, oldest first.
    fn newer_files(&mut self) -> io::Result<VecDeque<File>> {
        let Some(current) = self.files.front() else { return Ok(open_files(&self.directory, None)?.0) };
        let current = identity(current)?;
        match std::fs::metadata(self.directory.join(FILE_NAME)) {
            Ok(newest) if (newest.dev(), newest.ino()) == current => Ok(VecDeque::new()),
            Ok(_) => {
                let (files, gap) = open_files(&self.directory, Some(current))?;
                self.gap |= gap;
                Ok(files)
            }
            // The writer is between renaming and creating a file, or the container is being removed.
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(VecDeque::new()),
            Err(e) => Err(e),
        }
    }

    /// Seeks backward to the start of the last `tail` selected lines. A line in parts counts once.
    fn seek_tail(&mut self, tail: u64, last_length: u64) -> io::Result<()> {
        let mut lines = 0;
        let mut first = true;
        for index in (0..self.files.len()).rev() {
            let file = &self.files[index];
            let length = if index + 1 == self.files.len() { last_length } else { file.metadata()?.len() };
            let mut entries = Backward::new(file, length)?;
            while let Some((start, length)) = entries.previous()? {
                let Some(line) = entry::decode(&entries.held[entries.held.len() - length..]) else { continue };
                if self.query.stream.is_some_and(|stream| stream != line.stream) {
                    continue;
                }
                // Going backward, a line starts with its last part: the one with the newline, or the very last of the log.
                lines += u64::from(first || !line.is_partial());
                first = false;
                if lines > tail {
                    self.files.drain(..index);
                    self.offset = start + length as u64 + 1;
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn wait(&mut self, limit: Duration) {
        self.pause = FOLLOW_POLL_INTERVAL.min(self.pause * 2);
        let Some(watch) = &self.watch else {
            std::thread::sleep(limit);
            return;
        };
        let mut fds = [PollFd::new(watch.as_fd(), PollFlags::POLLIN)];
        let timeout = PollTimeout::try_from(limit).unwrap_or(PollTimeout::from(200_u8));
        let is_renamed = |event: &InotifyEvent| event.mask.contains(AddWatchFlags::IN_MOVED_TO);
        // A full buffer leaves the descriptor readable.
        if poll(&mut fds, timeout).is_ok_and(|ready| ready > 0)
            && watch.read_events().is_ok_and(|events| events.iter().any(is_renamed))
        {
            self.pause = EXIT_POLL_INTERVAL;
        }
    }
}

impl Iterator for LogReader {
    type Item = Result<LogLine, LogError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.next_within(Duration::from_secs(3600)) {
                Ok(Next::Line(line)) => return Some(Ok(line)),
                Ok(Next::Idle) => {}
                Ok(Next::End) => return None,
                Err(e) => return Some(Err(e)),
            }
        }
    }
}

/// Iterates over the entries of a file from its end.
struct Backward<'a> {
    file: &'a File,
    /// File offset of `held`.
    position: u64,
    /// Not yet visited, followed by the entry visited last.
    held: Vec<u8>,
    /// Bytes at the end of `held` that have been visited: the entry and its newline.
    visited: usize,
}

impl<'a> Backward<'a> {
    fn new(file: &'a File, length: u64) -> io::Result<Self> {
        let mut entries = Self { file, position: length, held: Vec::new(), visited: 0 };
        // After the last newline there is at most a partial entry.
        loop {
            if let Some(newline) = entries.held.iter().rposition(|&b| b == b'\n') {
                entries.held.truncate(newline + 1);
                return Ok(entries);
            }
            entries.held.clear();
            if !entries.read_more()? {
                return Ok(entries);
            }
        }
    }

    /// The previous entry: its file offset and length. Its bytes are the last of `held`.
    fn previous(&mut self) -> io::Result<Option<(u64, usize)>> {
        self.held.truncate(self.held.len() - self.visited);
        self.visited = 0;
        // The newline that ends the entry.
        loop {
            let Some(end) = self.held.len().checked_sub(1) else {
                if self.read_more()? {
                    continue;
                }
                return Ok(None);
            };
            let start = match self.held[..end].iter().rposition(|&b| b == b'\n') {
                Some(newline) => newline + 1,
                None if self.held.len() < MAX_LOG_ENTRY_BYTES && self.read_more()? => continue,
                None => 0,
            };
            self.held.truncate(end);
            self.visited = end - start;
            return Ok(Some((self.position + start as u64, end - start)));
        }
    }

    /// Prepends the previous block. False at the beginning of the file.
    fn read_more(&mut self) -> io::Result<bool> {
        let step = (LOG_READ_BYTES as u64).min(self.position);
        if step == 0 {
            return Ok(false);
        }
        let mut block = vec![0_u8; usize::try_from(step).expect("at most LOG_READ_BYTES")];
        self.file.read_exact_at(&mut block, self.position - step)?;
        self.position -= step;
        block.append(&mut self.held);
        self.held = block;
        Ok(true)
    }
}

/// Gaps are always reported: a follower that is slower than the container's output is told where lines are missing.
fn gap_notice() -> LogLine {
    let time =
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| i64::try_from(d.as_nanos()).unwrap_or(i64::MAX));
    let text = "orch: log lines are missing here: they were rotated away before they could be read\n".to_owned();
    LogLine { time, stream: Stream::Stderr, text }
}

/// The device and inode of a file.
pub fn identity(file: &File) -> io::Result<(u64, u64)> {
    file.metadata().map(|meta| (meta.dev(), meta.ino()))
}

/// Opens the files newer than `after`, or all, oldest first. During a rotation one name in the middle may be missing for a moment: two in
/// a row mean the end. Returns true when `after` no longer exists: lines in between are lost.
pub fn open_files(directory: &Path, after: Option<(u64, u64)>) -> io::Result<(VecDeque<File>, bool)> {
    let mut files = VecDeque::new();
    let mut seen = Vec::new();
    let mut missing = 0;
    for age in 0..MAX_LOG_FILES {
        let file = match File::open(directory.join(file_name(age))) {
            Ok(file) => file,
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                missing += 1;
                if missing == 2 {
                    break;
                }
                continue;
            }
            Err(e) => return Err(e),
        };
        missing = 0;
        let identity = identity(&file)?;
        if Some(identity) == after {
            return Ok((files, false));
        }
        if !seen.contains(&identity) {
            seen.push(identity);
            files.push_front(file);
        }
    }
    Ok((files, after.is_some()))
}

/// `None` when the user's inotify instances are exhausted: the follower then polls.
fn watch(directory: &Path) -> Option<Inotify> {
    let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC).ok()?;
    let what = AddWatchFlags::IN_MODIFY
        | AddWatchFlags::IN_CREATE
        | AddWatchFlags::IN_MOVED_TO
        | AddWatchFlags::IN_MOVE_SELF
        | AddWatchFlags::IN_ONLYDIR;
    inotify.add_watch(directory, what).ok()?;
    Some(inotify)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn reader_that_does_not_follow_ends_where_the_log_ended_when_it_was_opened() {
        let folder = tempfile::tempdir().unwrap();
        let mut file = File::create(folder.path().join(FILE_NAME)).unwrap();
        let mut write = |text: &str| {
            writeln!(file, r#"{{"log":"{text}\n","stream":"stdout","time":"2026-01-01T00:00:00.000000000Z"}}"#)
                .unwrap();
        };
        write("first");
        write("second");
        let open = |tail| LogReader::open(folder.path(), LogQuery { tail, ..LogQuery::default() }, || false).unwrap();
        let readers = [None, Some(1), Some(0)].map(open);
        write("late");
        let texts = readers.map(|reader| reader.map(|line| line.unwrap().text).collect::<String>());
        assert_eq!(texts, ["first\nsecond\n", "second\n", ""]);
    }
}
