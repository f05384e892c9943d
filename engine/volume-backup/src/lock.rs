//! restic's locks: files that say who uses the repository. A process writes its own, then looks for others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};
use orch_duration::StoredTime;
use parking_lot::Mutex;
use rustix::process::{Pid, test_kill_process};
use serde::{Deserialize, Serialize};

use crate::cipher::random;
use crate::error::Error;
use crate::id::Id;
use crate::json::Time;
use crate::storage::{Kind, Name};
use crate::vault::Vault;

/// restic's age of a stale lock.
const STALE_AGE: SignedDuration = SignedDuration::from_mins(30);

/// The holder stops relying on its lock earlier, because the clocks of hosts differ.
const TRUSTED_AGE: SignedDuration = SignedDuration::from_mins(22);

/// Several refreshes can fail before the lock is lost.
const REFRESH_INTERVAL: Duration = Duration::from_secs(240);

/// The delay between attempts doubles up to this, because each attempt costs requests.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sharing {
    /// For reading and adding.
    Shared,
    /// For removing data.
    Exclusive,
}

#[derive(Clone, Serialize, Deserialize)]
struct LockFile {
    time: Time,
    #[serde(default)]
    exclusive: bool,
    #[serde(default)]
    hostname: String,
    #[serde(default)]
    username: String,
    #[serde(default)]
    pid: i32,
    /// Not in restic's locks, and ignored by it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    process: Option<Process>,
    /// This file only says when another lock was seen, whose own time lay in the future.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    dates: Option<Id>,
}

/// What a pid refers to. Two containers or machines can have one host name, and pids are reused.
#[derive(Clone, Serialize, Deserialize)]
struct Process {
    boot: String,
    namespace: String,
    start: u64,
}

impl Process {
    fn own() -> Option<Self> {
        Some(Self {
            boot: std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim().to_owned(),
            namespace: std::fs::read_link("/proc/self/ns/pid").ok()?.to_str()?.to_owned(),
            start: status("self")?.1,
        })
    }
}

/// Whether a process has ended without being reaped, and its start in ticks.
fn status(pid: impl std::fmt::Display) -> Option<(bool, u64)> {
    let text = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
    let text = String::from_utf8_lossy(&text);
    let fields: Vec<&str> = text.rsplit_once(") ")?.1.split(' ').collect();
    // The first thread is a zombie while the others still finish their calls.
    let has_ended = matches!(*fields.first()?, "Z" | "X") && matches!(*fields.get(17)?, "0" | "1");
    Some((has_ended, fields.get(19)?.parse().ok()?))
}

fn uptime() -> Option<SignedDuration> {
    let text = std::fs::read_to_string("/proc/uptime").ok()?;
    Some(SignedDuration::from_secs(text.split('.').next()?.parse().ok()?))
}

impl LockFile {
    fn own(sharing: Sharing) -> Self {
        Self {
            time: Time::now(),
            exclusive: sharing == Sharing::Exclusive,
            hostname: nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned(),
            username: "orch".to_owned(),
            pid: std::process::id().cast_signed(),
            process: Process::own(),
            dates: None,
        }
    }

    fn age(&self) -> SignedDuration {
        Timestamp::now().duration_since(self.time.0)
    }

    fn is_from_the_future(&self) -> bool {
        let milliseconds = |time: Timestamp| u64::try_from(time.as_millisecond()).unwrap_or(0);
        StoredTime::exact(milliseconds(self.time.0)).read(milliseconds(Timestamp::now())).is_none()
    }

    fn is_stale(&self, own: &Self) -> bool {
        if self.age() > STALE_AGE {
            return true;
        }
        match (&self.process, &own.process) {
            _ if self.hostname != own.hostname => false,
            // restic in a container with the host's name records a pid of another namespace.
            (None, _) => false,
            (Some(other), Some(own)) if other.boot != own.boot => uptime().is_some_and(|uptime| self.age() > uptime),
            (Some(other), Some(own)) if other.namespace != own.namespace => false,
            (Some(other), _) => match status(self.pid) {
                Some((has_ended, start)) => has_ended || other.start != start,
                // `/proc` may hide the processes of other users.
                None => Pid::from_raw(self.pid.max(0))
                    .is_none_or(|pid| test_kill_process(pid) == Err(rustix::io::Errno::SRCH)),
            },
        }
    }
}

/// A lock that a thread refreshes until it is dropped.
pub(crate) struct Lock {
    held: Arc<Held>,
    refresher: Option<(Sender<()>, JoinHandle<()>)>,
}

struct Held {
    vault: Arc<Vault>,
    file: Mutex<(Id, LockFile)>,
}

impl Lock {
    pub(crate) fn take(vault: &Arc<Vault>, sharing: Sharing, timeout: Duration) -> Result<Self, Error> {
        let (start, mut delay) = (Instant::now(), Duration::from_millis(20));
        loop {
            match Self::attempt(vault, sharing) {
                Err(Error::Locked { .. }) if start.elapsed() < timeout => {}
                other => return other,
            }
            // Two processes that withdraw for each other must not return together.
            std::thread::sleep(delay.mul_f64(0.5 + f64::from(random::<1>()[0]) / 512.0));
            delay = (delay * 2).min(MAX_RETRY_DELAY);
        }
    }

    fn attempt(vault: &Arc<Vault>, sharing: Sharing) -> Result<Self, Error> {
        let file = LockFile::own(sharing);
        // Without this look, a waiting process would disturb others with each attempt.
        check_others(vault, &file, None)?;
        let id = vault.add(Kind::Lock, &file)?;
        let held = Arc::new(Held { vault: Arc::clone(vault), file: Mutex::new((id, file.clone())) });
        let mut lock = Self { held: Arc::clone(&held), refresher: None };
        check_others(vault, &file, Some(id))?;
        let (stop, stopped) = mpsc::channel();
        let refresher = std::thread::spawn(move || {
            while stopped.recv_timeout(REFRESH_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // `check` reports a lock that has become too old.
                let _ = held.refresh();
            }
        });
        lock.refresher = Some((stop, refresher));
        Ok(lock)
    }

    /// Fails if others may have taken the lock for stale. It precedes each step that relies on the lock.
    pub(crate) fn check(&self) -> Result<(), Error> {
        self.held.check(&self.held.file.lock())
    }
}

impl Held {
    fn check(&self, (id, file): &(Id, LockFile)) -> Result<(), Error> {
        if file.age() > TRUSTED_AGE || self.vault.read::<LockFile>(Kind::Lock, *id)?.is_none() {
            let path = self.vault.storage.path(Name::File(Kind::Lock, *id));
            return Err(Error::Interrupted { reason: format!("the lock {path} has expired or was removed") });
        }
        Ok(())
    }

    fn refresh(&self) -> Result<(), Error> {
        let mut held = self.file.lock();
        self.check(&held)?;
        let file = LockFile { time: Time::now(), ..held.1.clone() };
        let id = self.vault.add(Kind::Lock, &file)?;
        let (former, _) = std::mem::replace(&mut *held, (id, file));
        self.vault.storage.remove(Kind::Lock, former)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Some((stop, refresher)) = self.refresher.take() {
            drop(stop);
            let _ = refresher.join();
        }
        // A lock that stays becomes stale.
        let _ = self.held.vault.storage.remove(Kind::Lock, self.held.file.lock().0);
    }
}

/// Fails for a lock that excludes `own`. Stale locks are removed, because restic does not pass them by itself.
fn check_others(vault: &Vault, own: &LockFile, own_id: Option<Id>) -> Result<(), Error> {
    let path = |id| vault.storage.path(Name::File(Kind::Lock, id));
    let mut vanished = String::new();
    // A lock that vanishes may have been refreshed under a name that the list lacks. Ten times in a row it is busy.
    for _ in 0..10 {
        vanished.clear();
        let mut others = BTreeMap::new();
        for id in vault.storage.list(Kind::Lock)?.into_iter().filter(|id| Some(*id) != own_id) {
            match vault.read::<LockFile>(Kind::Lock, id) {
                Ok(None) => vanished = path(id),
                Ok(Some(other)) => drop(others.insert(id, other)),
                // A file that is no lock has no age, and would block the repository indefinitely.
                Err(Error::Damaged { .. }) => {}
                Err(error) => return Err(error),
            }
        }

        for id in stale_locks(&others, own) {
            others.remove(&id);
            let _ = vault.storage.remove(Kind::Lock, id);
        }

        let excludes = |other: &LockFile| other.dates.is_none() && (other.exclusive || own.exclusive);
        if let Some((&id, other)) = others.iter().find(|(_, other)| excludes(other)) {
            date_future_locks(vault, &others);
            let host = other.hostname.escape_debug();
            let holder = format!("process {} on {host}, last seen at {:.0}", other.pid, other.time.0);
            return Err(Error::Locked { holder, file: path(id) });
        }
        if vanished.is_empty() {
            return Ok(());
        }
    }
    Err(Error::Locked { holder: "other processes".to_owned(), file: vanished })
}

/// The locks whose holders have ended, and the files that date no lock any more.
fn stale_locks(others: &BTreeMap<Id, LockFile>, own: &LockFile) -> Vec<Id> {
    let mut stale = Vec::new();
    for (&id, other) in others {
        match other.dates {
            None if other.is_stale(own) => stale.push(id),
            None => {}
            Some(dated) if !others.get(&dated).is_some_and(LockFile::is_from_the_future) => stale.push(id),
            Some(dated) if other.age() > STALE_AGE => stale.extend([dated, id]),
            Some(_) => {}
        }
    }
    stale
}

/// Records the present time for the locks that have no age, because their clock or this one is wrong. A holder that lives replaces its
/// file within minutes, so one that stays is stale.
fn date_future_locks(vault: &Vault, others: &BTreeMap<Id, LockFile>) {
    let is_dated = |id: Id| others.values().any(|other| other.dates == Some(id) && !other.is_from_the_future());
    for (&id, other) in others {
        if other.dates.is_none() && other.is_from_the_future() && !is_dated(id) {
            // The next attempt repeats this.
            let _ = vault.add(Kind::Lock, &LockFile { dates: Some(id), ..LockFile::own(Sharing::Shared) });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cipher::Cipher;
    use crate::location::{Access, Location, Timeouts};
    use crate::storage::Storage;

    fn vault() -> (tempfile::TempDir, Arc<Vault>) {
        let top = tempfile::tempdir().unwrap();
        let access =
            Access { location: Location::Folder(top.path().into()), passphrase: "a".into(), credentials: None };
        let storage = Storage::new(&access, Timeouts::default()).unwrap();
        (top, Arc::new(Vault { storage, cipher: Cipher::new(&random()), compresses: true }))
    }

    #[test]
    fn lock_of_a_clock_that_was_ahead_expires_unless_its_holder_replaces_it() {
        for is_replaced in [false, true] {
            let (_top, vault) = vault();
            let take = || Lock::take(&vault, Sharing::Shared, Duration::ZERO);
            let files = || vault.storage.list(Kind::Lock).unwrap();
            let mut early = LockFile { hostname: "other".to_owned(), ..LockFile::own(Sharing::Exclusive) };
            early.time.0 += SignedDuration::from_hours(24 * 365);
            let early_id = vault.add(Kind::Lock, &early).unwrap();

            assert!(take().is_err() && take().is_err());
            assert_eq!(files().len(), 2);

            let date_id = files().into_iter().find(|id| *id != early_id).unwrap();
            let mut date: LockFile = vault.read(Kind::Lock, date_id).unwrap().unwrap();
            date.time.0 -= SignedDuration::from_mins(31);
            vault.add(Kind::Lock, &date).unwrap();
            vault.storage.remove(Kind::Lock, date_id).unwrap();
            if is_replaced {
                vault.add(Kind::Lock, &early).unwrap();
                vault.storage.remove(Kind::Lock, early_id).unwrap();
            }

            assert_eq!(take().is_err(), is_replaced);
            assert_eq!(files().len(), if is_replaced { 2 } else { 0 });
        }
    }

    #[test]
    fn refresh_renews_a_lock_but_does_not_revive_one() {
        let (_top, vault) = vault();
        let lock = Lock::take(&vault, Sharing::Shared, Duration::ZERO).unwrap();
        let age = |minutes| lock.held.file.lock().1.time.0 -= SignedDuration::from_mins(minutes);
        for _ in 0..2 {
            age(15);
            lock.held.refresh().unwrap();
            assert_eq!(vault.storage.list(Kind::Lock).unwrap(), [lock.held.file.lock().0]);
        }
        age(25);
        assert!(lock.held.refresh().is_err() && lock.check().is_err());
    }

    #[test]
    fn pid_counts_only_with_its_start_namespace_and_boot() {
        let own = LockFile::own(Sharing::Shared);
        let is_stale = |change: fn(&mut i32, &mut Process)| {
            let mut other = own.clone();
            change(&mut other.pid, other.process.as_mut().unwrap());
            other.is_stale(&own)
        };
        assert!(!is_stale(|_, _| {}));
        assert!(is_stale(|pid, _| *pid = i32::MAX));
        assert!(is_stale(|_, process| process.start += 1));
        assert!(!is_stale(|pid, process| (*pid, process.namespace) = (i32::MAX, String::new())));
        assert!(!is_stale(|pid, process| (*pid, process.boot) = (i32::MAX, String::new())));
    }
}
