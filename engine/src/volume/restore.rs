//! Gives a volume the data of a snapshot. A restore exchanges their folders, so the snapshot keeps what the volume had. A reset does not.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use super::{DATA_DIRECTORY, Stored, VOLUME_FILE, VolumeError, VolumeInfo, VolumeStore, check};
use crate::files::io_error::IoError;
use crate::files::mount_table::mount_points;
use crate::holds::Holder;

/// How the folder of a snapshot becomes a volume.
#[derive(Debug, Clone, Default)]
pub struct Restore {
    /// The name of the volume.
    pub volume: String,
    /// Its labels, if it is new.
    pub labels: BTreeMap<String, String>,
    /// It is an anonymous one.
    pub is_anonymous: bool,
    /// A volume that has files stays as it is.
    pub keeps_files: bool,
}

impl Restore {
    fn new_record(&self) -> Stored {
        Stored { anonymous: self.is_anonymous, labels: self.labels.clone(), ..Stored::empty(None) }
    }
}

impl Stored {
    /// Makes the folder `place`, which is about to be renamed, that of a volume.
    pub(super) fn write_into(&self, place: &Path) -> io::Result<()> {
        let mut file = File::create(place.join(VOLUME_FILE))?;
        file.write_all(&serde_json::to_vec(self)?)?;
        file.sync_all()?;
        File::open(place)?.sync_all()
    }

    /// Other data needs another stamp, which the control plane gives it.
    fn restored_by(self, id: &str) -> Self {
        Self {
            restored: Some(id.to_owned()),
            stamp: None,
            copy_of: None,
            is_half_reset: false,
            ..self.with_other_files()
        }
    }
}

impl VolumeStore {
    /// Makes `place` the folder of a volume, and the volume's former folder `place`. `id` names the restore: a second call changes nothing.
    pub(crate) fn restore(
        &self,
        id: &str,
        place: &Path,
        restore: &Restore,
        user: impl Fn() -> Option<Holder>,
    ) -> Result<(), VolumeError> {
        let name = &restore.volume;
        let _changing = self.changing.lock();
        let (present, folder) = (self.find(name)?, self.root.join(name));
        let known = present.as_ref().map(|_| self.stored(name)).transpose()?;
        if known.as_ref().is_some_and(|known| known.restored.as_deref() == Some(id))
            || restore.keeps_files && present.as_ref().is_some_and(|volume| !volume.is_empty())
            || !place.join(DATA_DIRECTORY).is_dir()
        {
            return Ok(());
        }
        present.iter().try_for_each(|volume| self.check_idle(volume, &user))?;
        let stored = known.unwrap_or_else(|| restore.new_record()).with_age_of(place).restored_by(id);
        let exchange = || -> io::Result<()> {
            stored.write_into(place)?;
            if folder.exists() {
                crate::files::rename::exchange(place, &folder)
            } else {
                std::fs::rename(place, &folder)
            }?;
            File::open(&self.root)?.sync_all()
        };
        Ok(exchange().map_err(IoError::on("replace", &folder))?)
    }

    /// Whether the restore with this ID has given a volume its files.
    pub(crate) fn is_restored_by(&self, name: &str, id: &str) -> bool {
        self.stored(name).is_ok_and(|stored| stored.restored.as_deref() == Some(id))
    }

    /// Lets `rewrite` give the `data` of a volume other files. `id` names the restore: once that has succeeded, a call changes nothing.
    pub(crate) fn reset<E: From<VolumeError>>(
        &self,
        id: &str,
        restore: &Restore,
        user: impl Fn() -> Option<Holder>,
        rewrite: impl FnOnce(&Path) -> Result<(), E>,
    ) -> Result<(), E> {
        let name = &restore.volume;
        let changing = self.changing.lock();
        if self.find(name)?.is_none() {
            self.make(name, restore.new_record())?;
        }
        if self.stored(name)?.restored.as_deref() == Some(id) {
            return Ok(());
        }
        let volume = self.inspect(name)?;
        self.check_idle(&volume, &user)?;
        self.write_record(name, &Stored { is_half_reset: true, ..self.stored(name)? })?;
        // That may take long, and other volumes need not wait.
        drop(changing);
        rewrite(&volume.data)?;
        let _changing = self.changing.lock();
        Ok(self.write_record(name, &self.stored(name)?.restored_by(id))?)
    }

    /// Refuses a volume whose files are partly those of a snapshot.
    pub(crate) fn check_whole(&self, name: &str) -> Result<(), VolumeError> {
        if self.stored(name).is_ok_and(|it| it.is_half_reset) {
            return Err(VolumeError::HalfReset { name: name.to_owned() });
        }
        Ok(())
    }

    /// Moves the folder of a volume to `place`, if it is the data with the id `data`; any data, if that is `None`.
    pub(crate) fn move_out(
        &self,
        name: &str,
        data: Option<&str>,
        place: &Path,
        user: impl Fn() -> Option<Holder>,
    ) -> Result<(), VolumeError> {
        let _changing = self.changing.lock();
        let is_wanted =
            |volume: &VolumeInfo| data.is_none() || volume.stamp.as_ref().map(|stamp| stamp.id.as_str()) == data;
        let Some(volume) = self.find(name)?.filter(is_wanted) else { return Ok(()) };
        self.check_idle(&volume, &user)?;
        let folder = self.root.join(name);
        let moved = std::fs::rename(&folder, place).and_then(|()| File::open(&self.root)?.sync_all());
        Ok(moved.map_err(IoError::on("move", &folder))?)
    }

    pub(super) fn find(&self, name: &str) -> Result<Option<VolumeInfo>, VolumeError> {
        check(name)?;
        match self.inspect(name) {
            Err(VolumeError::NotFound { .. }) => Ok(None),
            volume => volume.map(Some),
        }
    }

    /// Refuses a volume whose folder cannot be moved now.
    pub(crate) fn check_idle(
        &self,
        volume: &VolumeInfo,
        user: &impl Fn() -> Option<Holder>,
    ) -> Result<(), VolumeError> {
        let (name, folder) = (volume.name.clone(), self.root.join(&volume.name));
        if let Some(user) = user() {
            return Err(VolumeError::mounted_by(name, user));
        }
        if volume.file_system.is_some() {
            return Err(VolumeError::Foreign { name });
        }
        match mount_points(&folder).map_err(IoError::on("look for mounts in", &folder))?.first() {
            Some(below) => Err(VolumeError::HasMount { name, path: folder.join(below) }),
            None => Ok(()),
        }
    }
}
