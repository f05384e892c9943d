//! The trash keeps removed volumes for a while: `volumes/.trash/<id>/<name>` is the former folder of a volume.
//!
//! A volume enters and leaves by one rename, so after a crash it is whole in one of the two places. The ID is the time of the removal.
//! One thread erases what has expired, and what a short disk needs. It sleeps while the trash is empty.

mod policy;

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use orch_duration::StoredTime;
use parking_lot::Mutex;

use self::policy::Disk;
use super::{DATA_DIRECTORY, Stored, VOLUME_FILE};
use crate::container::directory::{discard, make, remove_tree};
use crate::files::io_error::IoError;
use crate::host::clock::now;
use crate::runtime::record::read_json;
use crate::sys::clock::ClockDiscipline;

/// No volume has this name. The folder is among the volumes, because they may have a disk of their own.
const FOLDER: &str = ".trash";
/// Nothing expires this soon after the start: the leader may have to finish an `undo` that a crash has interrupted.
const START_DELAY: Duration = Duration::from_secs(60);
/// How long a volume stays once a synchronised clock says that it is long overdue. The host was off, or its time server is wrong.
const OVERDUE_STAY: Duration = Duration::from_secs(3600);
/// How long a volume stays for an `undo` that has begun. Its containers must stop first.
const RESERVATION: Duration = Duration::from_secs(3600);
/// So many of the volumes that were erased early are remembered, for the commands that miss them.
const REMEMBERED_ERASED: usize = 100;

/// A volume in the trash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trashed {
    pub id: String,
    pub name: String,
    pub is_anonymous: bool,
    /// The group of containers that it was created for.
    pub group: Option<String>,
    /// The ID of its data, if it has a stamp.
    pub data: Option<String>,
    /// When it was removed, ns since 1970.
    pub removed: i64,
    /// How long it had existed.
    age: Duration,
    /// A wrong clock has dated its creation or its removal.
    has_wrong_time: bool,
    /// Since when its times and the clock have not fitted together.
    in_doubt_since: Option<Instant>,
    reserved_until: Option<Instant>,
}

impl Trashed {
    fn new(removed_us: i64, name: &str, stored: Stored) -> Self {
        let removed = removed_us.saturating_mul(1000);
        let known_age = StoredTime::of(milliseconds(stored.created)).age_ms(milliseconds(removed));
        let age_here = known_age.map_or(Duration::MAX, Duration::from_millis);
        // Data that has come from another node is older than its copy here.
        let has_moved = stored.stamp.as_ref().is_some_and(|stamp| stamp.generation > 1);
        let age = if has_moved { age_here.max(orch_holder::stay_of_removed(Duration::MAX)) } else { age_here };

        Self {
            id: id_of(removed_us),
            name: name.to_owned(),
            is_anonymous: stored.anonymous,
            group: stored.group,
            data: stored.stamp.map(|stamp| stamp.id),
            removed,
            age,
            has_wrong_time: known_age.is_none(),
            in_doubt_since: None,
            reserved_until: None,
        }
    }

    /// When it is erased unless the disk gets short first, ns since 1970.
    pub fn expires(&self) -> i64 {
        self.removed
            .saturating_add(i64::try_from(orch_holder::stay_of_removed(self.age).as_nanos()).unwrap_or(i64::MAX))
    }

    /// [`Self::removed`] in milliseconds.
    pub fn removed_ms(&self) -> u64 {
        milliseconds(self.removed)
    }

    /// [`Self::expires`] in milliseconds.
    pub fn expires_ms(&self) -> u64 {
        milliseconds(self.expires())
    }

    /// Without times to go by, its stay counts from when this process has noticed that.
    fn has_expired(&mut self, now: i64, instant: Instant, is_clock_synchronised: bool) -> bool {
        let is_after = |time, other| StoredTime::of(milliseconds(time)).read(milliseconds(other)).is_none();
        let stay = if self.has_wrong_time || is_after(self.removed, now) {
            orch_holder::stay_of_removed(Duration::MAX)
        } else if is_after(now, self.expires()) {
            // A clock that is ahead looks like a host that was off.
            let whole_stay = orch_holder::stay_of_removed(self.age);
            if is_clock_synchronised { whole_stay.min(OVERDUE_STAY) } else { whole_stay }
        } else {
            self.in_doubt_since = None;
            return self.expires() <= now;
        };

        instant.duration_since(*self.in_doubt_since.get_or_insert(instant)) >= stay
    }

    fn is_reserved(&self) -> bool {
        self.reserved_until.is_some_and(|until| Instant::now() < until)
    }
}

fn milliseconds(nanoseconds: i64) -> u64 {
    u64::try_from(nanoseconds / 1_000_000).unwrap_or(0)
}

fn id_of(removed_us: i64) -> String {
    format!("{removed_us:x}")
}

/// See the module.
#[derive(Debug)]
pub struct Trash {
    volumes: PathBuf,
    discarded: PathBuf,
    is_on: bool,
    /// By ID. The lock is held during each rename, and for nothing longer.
    kept: Mutex<BTreeMap<String, Trashed>>,
    /// Those that a short disk has taken, the newest last.
    erased: Mutex<VecDeque<Trashed>>,
    /// Held while files are deleted: the free space is not yet what it will be.
    erasing: Mutex<()>,
    wake: SyncSender<()>,
}

impl Trash {
    /// Reads the trash below `volumes`, and starts its thread. One that is not on is emptied.
    pub(super) fn open(volumes: &Path, discarded: &Path, is_on: bool) -> Result<Arc<Self>, IoError> {
        let folder = volumes.join(FOLDER);
        let kept = read_all(&folder).map_err(IoError::on("read", &folder))?;
        let _ = std::fs::remove_dir(&folder);

        let (wake, woken) = sync_channel(1);
        let trash = Arc::new(Self {
            volumes: volumes.to_owned(),
            discarded: discarded.to_owned(),
            is_on,
            kept: Mutex::new(kept),
            erased: Mutex::default(),
            erasing: Mutex::new(()),
            wake,
        });

        let watched = Arc::downgrade(&trash);
        let thread = std::thread::Builder::new().name("volume-trash".to_owned()).stack_size(256 << 10);
        thread.spawn(move || watch(&watched, &woken)).map_err(IoError::on("start a thread to empty", &folder))?;
        Ok(trash)
    }

    /// The volumes that it has, in the order of their removal.
    pub fn list(&self) -> Vec<Trashed> {
        self.kept.lock().values().cloned().collect()
    }

    /// Whether it has no volume.
    pub fn is_empty(&self) -> bool {
        self.kept.lock().is_empty()
    }

    /// The last volumes that it has erased early because the disk was short.
    pub fn erased_early(&self) -> Vec<Trashed> {
        self.erased.lock().iter().cloned().collect()
    }

    /// The files of a volume in it.
    pub(crate) fn data(&self, volume: &Trashed) -> PathBuf {
        self.place(volume).join(DATA_DIRECTORY)
    }

    fn slot(&self, id: &str) -> PathBuf {
        self.volumes.join(FOLDER).join(id)
    }

    fn place(&self, volume: &Trashed) -> PathBuf {
        self.slot(&volume.id).join(&volume.name)
    }

    /// Takes in a volume: `vacate` moves its folder to the given path. Returns `false`, and moves nothing, if the trash is off or the disk
    /// has no room even for a folder.
    pub(super) fn put(
        &self,
        name: &str,
        stored: Stored,
        vacate: impl FnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<bool> {
        if !self.is_on {
            return Ok(false);
        }

        let mut kept = self.kept.lock();
        let mut removed_us = now() / 1000;
        while self.slot(&id_of(removed_us)).exists() {
            removed_us += 1;
        }
        let volume = Trashed::new(removed_us, name, stored);

        let moved = make(&self.volumes.join(FOLDER), 0o700)
            .and_then(|()| make(&self.slot(&volume.id), 0o700))
            .and_then(|()| vacate(&self.place(&volume)));
        if let Err(error) = moved {
            self.remove_empty_folders(&volume.id);
            if !matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
                return Err(error);
            }
            self.remember_erased(volume);
            return Ok(false);
        }

        kept.insert(volume.id.clone(), volume);
        let _ = self.wake.try_send(());
        Ok(true)
    }

    /// Gives up a volume: `claim` moves its folder away from the given path. Returns `None` if the trash does not have it.
    pub(super) fn take(&self, id: &str, claim: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<Option<Trashed>> {
        let mut kept = self.kept.lock();
        let Some(volume) = kept.get(id) else { return Ok(None) };

        claim(&self.place(volume))?;
        self.remove_empty_folders(id);
        Ok(kept.remove(id))
    }

    /// Keeps a volume from expiring while an `undo` prepares its return. Returns it, if the trash has it.
    pub fn reserve(&self, id: &str) -> Option<Trashed> {
        let mut kept = self.kept.lock();
        let volume = kept.get_mut(id)?;
        volume.reserved_until = Some(Instant::now() + RESERVATION);
        Some(volume.clone())
    }

    /// Deletes the files of a volume, and waits for that. Returns the volume, if the trash had it.
    ///
    /// # Errors
    /// A failing disk. The next start deletes the rest.
    pub fn erase(&self, id: &str) -> Result<Option<Trashed>, IoError> {
        let _erasing = self.erasing.lock();
        self.erase_in_turn(id)
    }

    fn erase_in_turn(&self, id: &str) -> Result<Option<Trashed>, IoError> {
        let mut files = None;
        let taken = self.take(id, |place| match discard(place, &self.discarded) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            // A full disk may have no room for another name.
            Err(_) => remove_tree(place),
            Ok(path) => {
                files = Some(path);
                Ok(())
            }
        });
        let volume = taken.map_err(IoError::on("erase", &self.slot(id)))?;

        if let Some(files) = files {
            remove_tree(&files).map_err(IoError::on("erase", &files))?;
        }
        Ok(volume)
    }

    /// Erases volumes, the youngest data first, until a tenth of the disk is free after `wanted` further bytes. The caller has checked
    /// that those bytes can fit.
    pub fn make_room(&self, wanted: u64) {
        let is_short = || !self.is_empty() && self.disk().is_ok_and(|disk| disk.is_short(wanted));
        if !is_short() {
            return;
        }

        let _erasing = self.erasing.lock();
        let mut volumes = self.list();
        volumes.sort_by_key(|volume| (volume.is_reserved(), volume.age, Reverse(volume.removed)));
        for volume in volumes {
            if !is_short() {
                return;
            }

            match self.erase_in_turn(&volume.id) {
                Ok(None) => {}
                Ok(Some(volume)) => self.remember_erased(volume),
                Err(error) => warn_of(&error),
            }
            // XFS and btrfs count the blocks as free only later. Older data must not go in the meantime.
            if is_short() {
                let _ = File::open(&self.volumes).map(nix::unistd::syncfs);
            }
        }
    }

    /// Erases the volumes that have expired at this time, ns since 1970.
    pub fn expire(&self, now: i64) {
        let is_clock_synchronised = ClockDiscipline::read().is_ok_and(|clock| clock.is_synchronised);
        let mut expired = Vec::new();
        for volume in self.kept.lock().values_mut() {
            if !self.is_on || volume.has_expired(now, Instant::now(), is_clock_synchronised) && !volume.is_reserved() {
                expired.push(volume.id.clone());
            }
        }

        for id in expired {
            if let Err(error) = self.erase(&id) {
                warn_of(&error);
            }
        }
    }

    fn remember_erased(&self, volume: Trashed) {
        tracing::info!(volume = volume.name, "erased a removed volume early: less than a tenth of the disk is free");
        let mut erased = self.erased.lock();
        if erased.len() == REMEMBERED_ERASED {
            erased.pop_front();
        }
        erased.push_back(volume);
    }

    /// The caller holds the lock of the volumes.
    fn remove_empty_folders(&self, id: &str) {
        let _ = std::fs::remove_dir(self.slot(id));
        let _ = std::fs::remove_dir(self.volumes.join(FOLDER));
    }

    /// The free bytes of its disk.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.disk().map_or(0, |disk| disk.free_bytes)
    }

    fn disk(&self) -> nix::Result<Disk> {
        let found = nix::sys::statvfs::statvfs(&self.volumes)?;
        Ok(Disk {
            used_bytes: found.blocks().saturating_sub(found.blocks_free()) * found.fragment_size(),
            free_bytes: found.blocks_available() * found.fragment_size(),
            inodes: found.files(),
            free_inodes: found.files_available(),
        })
    }
}

fn warn_of(error: &IoError) {
    tracing::warn!(error = error as &dyn std::error::Error, "failed to erase a volume of the trash");
}

fn read_all(folder: &Path) -> io::Result<BTreeMap<String, Trashed>> {
    let slots = match std::fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        slots => slots?,
    };

    let mut kept = BTreeMap::new();
    for slot in slots {
        let slot = slot?;
        let id = slot.file_name().to_string_lossy().into_owned();
        let Some(removed_us) = i64::from_str_radix(&id, 16).ok().filter(|time| id_of(*time) == id) else { continue };
        let Some(Ok(place)) = std::fs::read_dir(slot.path()).ok().and_then(|mut places| places.next()) else {
            // A crash came between the folder and the rename.
            let _ = std::fs::remove_dir(slot.path());
            continue;
        };

        // Without its record, a volume counts as old.
        let stored = read_json(&place.path().join(VOLUME_FILE)).ok().flatten().unwrap_or_default();
        kept.insert(id, Trashed::new(removed_us, &place.file_name().to_string_lossy(), stored));
    }
    Ok(kept)
}

/// Runs until the trash is dropped.
fn watch(trash: &Weak<Trash>, woken: &Receiver<()>) {
    let began = Instant::now();
    while let Some(trash) = trash.upgrade() {
        if !trash.is_on || began.elapsed() > START_DELAY {
            trash.expire(now());
        }
        trash.make_room(0);

        let interval = trash.disk().ok().filter(|_| !trash.is_empty()).map(|disk| disk.check_interval());
        drop(trash);
        if woken.recv_timeout(interval.unwrap_or(Duration::MAX)) == Err(RecvTimeoutError::Disconnected) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_NS: i64 = 86_400_000_000_000;

    #[test]
    fn only_a_synchronised_clock_shortens_the_stay_of_an_overdue_volume() {
        let has_expired = |is_clock_synchronised: bool| {
            let mut volume = Trashed::new(101 * DAY_NS / 1000, "data", Stored::default());
            let noticed = Instant::now();
            volume.has_expired(500 * DAY_NS, noticed, is_clock_synchronised);
            [0, 2, 7 * 24].map(|hours| {
                volume.has_expired(500 * DAY_NS, noticed + Duration::from_hours(hours), is_clock_synchronised)
            })
        };

        assert_eq!(has_expired(true), [false, true, true]);
        assert_eq!(has_expired(false), [false, false, true]);
    }

    #[test]
    fn wrong_clock_does_not_shorten_the_stay_of_a_volume() {
        let has_expired = |created: i64, removed: i64, today: i64| {
            let stored = Stored { created: created * DAY_NS, ..Stored::default() };
            Trashed::new(removed * DAY_NS / 1000, "data", stored).has_expired(today * DAY_NS, Instant::now(), true)
        };

        assert!(has_expired(100, 101, 102));
        assert!(!has_expired(500, 101, 102), "a clock that was ahead has created it");
        assert!(!has_expired(100, 1, 102), "a clock that was behind has removed it");
        assert!(!has_expired(100, 101, 500), "the clock is ahead now");
    }
}
