//! The stamps of volumes.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use orch_stamp::{LocalCopy, Stamp};

use super::{Stored, VOLUME_FILE, VolumeError, VolumeInfo, VolumeStore, check};
use crate::files::io_error::IoError;

impl VolumeInfo {
    /// The volume as a copy of data.
    pub fn copy(&self) -> LocalCopy {
        self.stamp.clone().map_or(LocalCopy::Blank, LocalCopy::Stamped)
    }

    /// Whether it is stamped once it has data: it has a name, and its files are in the data directory.
    pub fn takes_stamp(&self) -> bool {
        !self.anonymous && self.file_system.is_none()
    }

    /// Whether it has no files.
    pub fn is_empty(&self) -> bool {
        self.file_system.is_none() && std::fs::read_dir(&self.data).is_ok_and(|mut files| files.next().is_none())
    }
}

impl VolumeStore {
    /// Gives a volume the stamp that `decide` returns for its present copy. A missing volume is created, for this group of containers
    /// and with these labels.
    ///
    /// # Errors
    /// `Name`, a full disk.
    pub fn restamp(
        &self,
        name: &str,
        group: Option<&str>,
        labels: &std::collections::BTreeMap<String, String>,
        decide: impl FnOnce(&LocalCopy) -> Option<Stamp>,
    ) -> Result<(), VolumeError> {
        check(name)?;
        let _changing = self.changing.lock();
        let copy = match self.inspect(name) {
            Err(VolumeError::NotFound { .. }) => LocalCopy::Missing,
            volume => volume?.copy(),
        };
        match decide(&copy) {
            None => Ok(()),
            stamp if copy == LocalCopy::Missing => {
                self.make(name, Stored { labels: labels.clone(), stamp, ..Stored::empty(group) })
            }
            Some(stamp) => self.write_stamp(name, stamp, group),
        }
    }

    /// Stamps a volume that has files and no stamp: one of an earlier version, or one that a standalone container has filled.
    ///
    /// # Errors
    /// A full disk.
    pub fn stamp_if_filled(&self, volume: &mut VolumeInfo) -> Result<(), VolumeError> {
        if volume.stamp.is_some() || volume.is_empty() { Ok(()) } else { self.stamp_if_blank(volume) }
    }

    /// Stamps a volume that has no stamp, even without files.
    ///
    /// # Errors
    /// A full disk.
    pub fn stamp_if_blank(&self, volume: &mut VolumeInfo) -> Result<(), VolumeError> {
        if volume.stamp.is_some() || !volume.takes_stamp() {
            return Ok(());
        }
        let _changing = self.changing.lock();
        if self.inspect(&volume.name)?.stamp.is_none() {
            self.write_stamp(&volume.name, new_stamp()?, None)?;
        }
        *volume = self.inspect(&volume.name)?;
        Ok(())
    }

    /// Notes that a container may write to a volume.
    pub(crate) fn note_writer(&self, name: &str) -> Result<(), VolumeError> {
        self.restamp(name, None, &std::collections::BTreeMap::new(), |copy| copy.stamp()?.before_write())
    }

    /// `group`: the one that has the volume now, if the caller knows. A move or a restore has created it without one.
    fn write_stamp(&self, name: &str, stamp: Stamp, group: Option<&str>) -> Result<(), VolumeError> {
        let stored = self.stored(name)?;
        let group = group.map(str::to_owned).or(stored.group.clone());
        // With any new stamp it is no longer the untouched copy of a move.
        self.write_record(name, &Stored { stamp: Some(stamp), copy_of: None, group, ..stored })
    }

    /// Replaces the record of a volume, durably.
    pub(super) fn write_record(&self, name: &str, stored: &Stored) -> Result<(), VolumeError> {
        let directory = self.root.join(name);
        let write = || -> io::Result<()> {
            let new = directory.join(format!("{VOLUME_FILE}.new"));
            std::fs::write(&new, serde_json::to_vec(stored)?)?;
            orch_durable::rename(&new, &directory.join(VOLUME_FILE))
        };
        Ok(write().map_err(IoError::on("stamp", &directory))?)
    }
}

/// The stamp of data that begins here.
pub(super) fn new_stamp() -> Result<Stamp, IoError> {
    let (source, mut bytes) = (Path::new("/dev/urandom"), [0; 8]);
    File::open(source).and_then(|mut file| file.read_exact(&mut bytes)).map_err(IoError::on("read", source))?;
    Ok(Stamp::first(format!("{:016x}", u64::from_le_bytes(bytes))))
}
