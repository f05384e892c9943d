//! Reads the events of watched folders with inotify(7), and turns them into changes.
//!
//! A thread of its own reads them, so that the kernel's queue does not overflow while files are copied. An overflow loses nothing: all
//! folders are then compared with the [`Snapshot`]. On file systems that others change without events, that comparison is repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, InotifyEvent, WatchDescriptor};
use orch_notice as notice;
use tokio::sync::mpsc;

use super::rules::{Changed, Rule};
use super::snapshot::{Snapshot, Stamp};

/// How long no event must come before changes are reported. Editors and git replace a file within a millisecond.
const QUIET_TIME: Duration = Duration::from_millis(10);
/// Changes are reported after this time although events keep coming.
const REPORT_DELAY_MAX: Duration = Duration::from_millis(60);
/// A file that a process keeps open is reported after this time without a write.
const UNFINISHED_FILE_DELAY: Duration = Duration::from_millis(300);
/// Another write within this time may leave the same time of modification: the kernel's clock for files ticks every 1 to 10 ms.
const CLOCK_TICK: Duration = Duration::from_millis(20);

/// Pause between two comparisons, where no events come.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The pause is at least this many times as long as the last comparison took.
const POLL_PAUSE_FACTOR: u32 = 4;
/// Magic numbers (statfs(2)) of file systems that send no events for changes by another host: FUSE with virtiofs and sshfs, 9p, NFS, CIFS,
/// SMB2, Ceph, and the shared folders of VirtualBox.
const SILENT_FILE_SYSTEMS: [u32; 7] =
    [0x6573_5546, 0x0102_1997, 0x6969, 0xff53_4d42, 0xfe53_4d42, 0x00c3_6400, 0x786f_4256];

/// Starts watching the files of these rules. Returns all present ones, and the changes as they come.
///
/// # Errors
/// When the host's limits of inotify are exhausted.
pub(crate) fn watch(rules: Arc<Vec<Rule>>) -> io::Result<(Vec<Changed>, mpsc::UnboundedReceiver<Vec<Changed>>)> {
    let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC).map_err(|errno| match errno {
        Errno::EMFILE => io::Error::other(
            "cannot watch files: the user's limit of inotify instances is reached: raise the sysctl \
             fs.inotify.max_user_instances",
        ),
        errno => errno.into(),
    })?;
    let always_polls = std::env::var("ORCH_WATCH_POLL").is_ok_and(|value| orch_spec::load::is_true(&value));
    let mut folders = Folders {
        inotify,
        rules,
        paths: BTreeMap::new(),
        snapshot: Snapshot::default(),
        pending: BTreeMap::new(),
        error: None,
        has_warned: false,
        shares: BTreeSet::new(),
        next_poll: if always_polls { Some(Instant::now()) } else { None },
    };
    folders.scan();
    if let Some(error) = folders.error.take() {
        return Err(error);
    }
    let present = folders.snapshot.all();
    // Unbounded: a command that copies slowly must not delay the reading of events. Each path is in a message once.
    let (sender, changes) = mpsc::unbounded_channel();
    std::thread::Builder::new().name("watch".to_owned()).spawn(move || folders.run(&sender))?;
    Ok((present, changes))
}

struct Folders {
    inotify: Inotify,
    rules: Arc<Vec<Rule>>,
    /// Watched folders.
    paths: BTreeMap<WatchDescriptor, PathBuf>,
    snapshot: Snapshot,
    /// Paths with events, and when to look at them.
    pending: BTreeMap<PathBuf, Pending>,
    /// The first folder that could not be watched.
    error: Option<io::Error>,
    /// Only one folder gets a warning: all others would have the same reason.
    has_warned: bool,
    /// The paths of rules that have been on a shared folder.
    shares: BTreeSet<PathBuf>,
    /// When all files are compared next; `None` while events suffice.
    next_poll: Option<Instant>,
}

/// A path with events.
struct Pending {
    due: Instant,
    /// The file's content was written.
    is_written: bool,
}

impl Folders {
    fn run(mut self, changes: &mpsc::UnboundedSender<Vec<Changed>>) {
        let mut first_event = None;
        while !changes.is_closed() {
            let next = self.pending.values().map(|pending| pending.due).chain(self.next_poll).min();
            let timeout = next.map_or(PollTimeout::NONE, |next| {
                // Rounded up: with 0 ms the thread would spin until the time has come.
                let wait = next.saturating_duration_since(Instant::now()) + Duration::from_millis(1);
                PollTimeout::try_from(wait).unwrap_or(PollTimeout::MAX)
            });
            let waited = poll(&mut [PollFd::new(self.inotify.as_fd(), PollFlags::POLLIN)], timeout);
            let has_events = matches!(waited, Ok(1..));
            if has_events {
                first_event.get_or_insert_with(Instant::now);
                self.read_events();
            }
            let is_late = first_event.is_some_and(|first| first.elapsed() >= REPORT_DELAY_MAX);
            if has_events && !is_late {
                continue;
            }
            first_event = None;
            let mut found = self.look_at_pending();
            if self.next_poll.is_some_and(|due| due <= Instant::now()) {
                let began = Instant::now();
                found.append(&mut self.scan());
                self.next_poll = Some(Instant::now() + POLL_INTERVAL.max(began.elapsed() * POLL_PAUSE_FACTOR));
            }
            if !found.is_empty() && changes.send(found).is_err() {
                return;
            }
        }
    }

    fn read_events(&mut self) {
        loop {
            match self.inotify.read_events() {
                Ok(events) => {
                    for event in events {
                        self.take(event);
                    }
                }
                Err(Errno::EINTR) => {}
                Err(_) => return,
            }
        }
    }

    fn take(&mut self, event: InotifyEvent) {
        if event.mask.contains(AddWatchFlags::IN_Q_OVERFLOW) {
            for root in self.starts() {
                self.add(root, QUIET_TIME, false);
            }
            return;
        }
        if event.mask.contains(AddWatchFlags::IN_IGNORED) {
            self.paths.remove(&event.wd);
            return;
        }
        let (Some(folder), Some(name)) = (self.paths.get(&event.wd), event.name) else { return };
        let path = folder.join(name);
        let is_folder = event.mask.contains(AddWatchFlags::IN_ISDIR);
        if is_folder && event.mask.contains(AddWatchFlags::IN_MOVED_FROM) {
            self.forget_watches(&path);
        }
        let is_open = event.mask.intersects(AddWatchFlags::IN_CREATE | AddWatchFlags::IN_MODIFY)
            && !is_folder
            // Links are never closed.
            && path.symlink_metadata().is_ok_and(|found| found.is_file() && found.nlink() == 1);
        let is_written = event.mask.intersects(
            AddWatchFlags::IN_CREATE
                | AddWatchFlags::IN_MODIFY
                | AddWatchFlags::IN_CLOSE_WRITE
                | AddWatchFlags::IN_MOVED_TO,
        );
        self.add(path, if is_open { UNFINISHED_FILE_DELAY } else { QUIET_TIME }, is_written);
    }

    fn add(&mut self, path: PathBuf, delay: Duration, is_written: bool) {
        let due = Instant::now() + delay;
        let pending = self.pending.entry(path).or_insert(Pending { due, is_written });
        pending.due = due;
        pending.is_written |= is_written;
    }

    /// A folder that was moved keeps its watch, with a path that is no longer right.
    fn forget_watches(&mut self, folder: &Path) {
        let inotify = &self.inotify;
        self.paths.retain(|watch, path| {
            let moved = path.starts_with(folder);
            if moved {
                // The watch may be gone already.
                let _ = inotify.rm_watch(*watch);
            }
            !moved
        });
    }

    fn look_at_pending(&mut self) -> Vec<Changed> {
        let now = Instant::now();
        let due: Vec<PathBuf> =
            self.pending.iter().filter(|(_, pending)| pending.due <= now).map(|(path, _)| path.clone()).collect();
        let mut found = Vec::new();
        for path in due {
            let is_written = self.pending.remove(&path).is_some_and(|pending| pending.is_written);
            self.look(&path, is_written, &mut found);
        }
        if let Some(error) = self.error.take()
            && !self.has_warned
        {
            self.has_warned = true;
            orch_console::printer::say(notice::folders_not_watched(&error));
        }
        found
    }

    /// Looks at all files.
    fn scan(&mut self) -> Vec<Changed> {
        let mut found = Vec::new();
        self.shares.extend(self.rules.iter().map(|rule| rule.root().to_owned()).filter(|root| is_shared(root)));
        for start in self.starts() {
            self.look(&start, false, &mut found);
        }
        found
    }

    /// For each rule the closest existing folder above its path: the path itself may be replaced, or not exist yet.
    fn starts(&self) -> BTreeSet<PathBuf> {
        let above = |rule: &Rule| rule.root().ancestors().skip(1).find(|folder| folder.is_dir()).map(Path::to_owned);
        self.rules.iter().filter_map(above).collect()
    }

    /// Compares a path, and all below it, with what is known.
    fn look(&mut self, path: &Path, is_written: bool, found: &mut Vec<Changed>) {
        let stamp = match path.symlink_metadata() {
            Ok(metadata) => Some(stamp(&metadata)),
            Err(error) if is_missing(&error) && !self.has_lost_share(path) => None,
            Err(error) => return self.keep_unread(path, &error),
        };
        let is_folder = stamp.is_some_and(|stamp| stamp.is_folder);
        if is_folder && self.rules.iter().all(|rule| rule.skips(path)) {
            return;
        }
        if stamp.is_none() || self.rules.iter().any(|rule| rule.concerns(path)) {
            found.append(&mut self.snapshot.record(path, stamp, is_written));
        }
        if !is_folder {
            return;
        }
        // Watched before it is read, so that no name is missed.
        self.watch_folder(path);
        let names: BTreeSet<PathBuf> =
            match path.read_dir().and_then(|all| all.map(|entry| Ok(entry?.path())).collect()) {
                Ok(names) => names,
                Err(error) if is_missing(&error) => BTreeSet::new(),
                Err(error) => return self.keep_unread(path, &error),
            };
        if self.has_lost_share(path) {
            return self.keep_unread(path, &io::Error::other("the shared folder is not mounted"));
        }
        found.append(&mut self.snapshot.record_names(path, &names));
        for name in names {
            self.look(&name, false, found);
        }
    }

    /// Whether a shared folder above or below the path was unmounted. Its files are not removed, only out of reach.
    fn has_lost_share(&self, path: &Path) -> bool {
        self.shares.iter().any(|root| (root.starts_with(path) || path.starts_with(root)) && !is_shared(root))
    }

    /// What cannot be read stays as it is known, so that containers keep their files.
    fn keep_unread(&mut self, path: &Path, error: &io::Error) {
        if !self.rules.iter().all(|rule| rule.skips(path)) {
            self.error.get_or_insert_with(|| io::Error::new(error.kind(), format!("{}: {error}", path.display())));
        }
    }

    fn watch_folder(&mut self, path: &Path) {
        if self.next_poll.is_none() && is_shared(path) {
            self.next_poll = Some(Instant::now());
        }
        let events = AddWatchFlags::IN_CLOSE_WRITE
            | AddWatchFlags::IN_MODIFY
            | AddWatchFlags::IN_ATTRIB
            | AddWatchFlags::IN_CREATE
            | AddWatchFlags::IN_DELETE
            | AddWatchFlags::IN_MOVED_FROM
            | AddWatchFlags::IN_MOVED_TO
            | AddWatchFlags::IN_ONLYDIR
            | AddWatchFlags::IN_DONT_FOLLOW;
        match self.inotify.add_watch(path, events) {
            Ok(watch) => {
                self.paths.insert(watch, path.to_owned());
            }
            // The folder is gone again; its parent has an event for that.
            Err(Errno::ENOENT | Errno::ENOTDIR) => {}
            Err(errno) => {
                self.error.get_or_insert_with(|| unwatched(path, errno));
            }
        }
    }
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// Whether the path, or the closest existing folder above it, is on a file system that sends no events.
fn is_shared(path: &Path) -> bool {
    let found = path
        .ancestors()
        .map(nix::sys::statfs::statfs)
        .find(|found| !matches!(found, Err(Errno::ENOENT | Errno::ENOTDIR)));
    // The numbers have 32 bits, whatever the width of the field.
    matches!(found, Some(Ok(found)) if SILENT_FILE_SYSTEMS.contains(&(found.filesystem_type().0 as u32)))
}

fn unwatched(path: &Path, errno: Errno) -> io::Error {
    let why = match errno {
        Errno::ENOSPC => "the user's limit of watched folders is reached: raise the sysctl fs.inotify.max_user_watches",
        errno => errno.desc(),
    };
    io::Error::new(io::Error::from(errno).kind(), format!("{}: {why}", path.display()))
}

fn stamp(metadata: &std::fs::Metadata) -> Stamp {
    let modified = i128::from(metadata.mtime()) * 1_000_000_000 + i128::from(metadata.mtime_nsec());
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| i128::try_from(now.as_nanos()).unwrap_or(0));
    Stamp {
        is_folder: metadata.is_dir(),
        inode: metadata.ino(),
        size: metadata.size(),
        modified,
        mode: metadata.mode(),
        is_fresh: (now - modified).abs() < i128::try_from(CLOCK_TICK.as_nanos()).unwrap_or(0),
    }
}
