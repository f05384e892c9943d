//! The only way in which the files of a volume go, and their way back from the trash.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use orch_stamp::{Proof, Stamp};

use super::{
    INCOMPLETE_VOLUME_PREFIX, Stored, Trashed, VOLUME_FILE, VolumeError, VolumeInfo, VolumeStore, check, mount_points,
};
use crate::container::directory::{discard, remove_tree};
use crate::files::io_error::IoError;
use crate::files::rename::exchange;
use crate::holds::{Holder, Object, Reason, Unheld};
use crate::host::clock::now;
use crate::runtime::record::read_json;

/// Why the files of a volume may be deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Removal {
    /// A person has asked for it.
    Requested,
    /// The same, and a snapshot has this place for its folder.
    Saved(PathBuf),
    /// A person has asked to remove what is unused.
    Pruned,
    /// Another node has just shown this copy. It counts only if that has all writes of the one here.
    Covered(Proof),
    /// No reason but that there are no files, or only those that the move of this name has copied.
    Unused(Option<String>),
}

impl Removal {
    fn reason(&self) -> Reason {
        match self {
            Self::Requested | Self::Saved(_) => Reason::Named,
            Self::Covered(_) => Reason::Covered,
            Self::Pruned | Self::Unused(_) => Reason::Unused,
        }
    }

    /// Whether the files may be the last copy of their data.
    fn may_be_mistake(&self) -> bool {
        matches!(self, Self::Requested | Self::Saved(_) | Self::Pruned)
    }
}

/// Where the files of a volume have gone.
#[derive(Debug)]
#[must_use = "the caller frees the space"]
pub(crate) enum Removed {
    /// Into the trash or a snapshot.
    Kept,
    /// They wait for their deletion at this path.
    Discarded(PathBuf),
}

impl VolumeInfo {
    /// Refuses to delete its files for a reason that does not hold.
    pub(super) fn check_removal(&self, why: &Removal) -> Result<(), VolumeError> {
        let holds = match why {
            Removal::Requested | Removal::Saved(_) | Removal::Pruned => true,
            Removal::Covered(proof) => self.stamp.as_ref().is_some_and(|stamp| stamp.is_covered_by(proof)),
            Removal::Unused(copy_of) => copy_of.is_some() && self.copy_of == *copy_of && self.stamp.is_some(),
        };
        if holds || self.is_empty() { Ok(()) } else { Err(VolumeError::HasFiles { name: self.name.clone() }) }
    }

    /// Whether its removal would lose something. A file system of its own keeps its files.
    fn has_data(&self) -> bool {
        self.file_system.is_none() && !self.is_empty()
    }
}

impl VolumeStore {
    /// Removes a volume.
    pub(crate) fn remove(
        &self,
        name: &str,
        why: &Removal,
        others: impl FnOnce() -> Vec<Holder>,
    ) -> Result<Removed, VolumeError> {
        check(name)?;
        let unheld = self.claim(name, why.reason(), others)?;
        // Unmount first: the files on a file server must not be deleted.
        let _mounting = self.mounting.lock();
        self.unmount(name)?;

        let _changing = self.changing.lock();
        self.delete(&self.inspect(name)?, why, &unheld, None)
    }

    /// Takes the folder of a volume away, if the reason holds. The folder `successor` takes its place in the same rename. The caller holds
    /// the lock of changes.
    pub(super) fn delete(
        &self,
        volume: &VolumeInfo,
        why: &Removal,
        unheld: &Unheld,
        successor: Option<&Path>,
    ) -> Result<Removed, VolumeError> {
        unheld.assert_of(&Object::Volume(volume.name.clone()));
        volume.check_removal(why)?;
        let folder = self.root.join(&volume.name);
        // A file system of its own is unmounted by now. An empty anonymous volume is the common case, and has no mount in it.
        if volume.file_system.is_none()
            && !(volume.anonymous && volume.is_empty())
            && let Some(below) = mount_points(&folder).map_err(IoError::on("look for mounts in", &folder))?.first()
        {
            return Err(VolumeError::HasMount { name: volume.name.clone(), path: folder.join(below) });
        }

        // The snapshot may have a copy, which gives way, or an earlier volume of this name, which does not.
        if let Removal::Saved(place) = why
            && !place.join(VOLUME_FILE).exists()
        {
            let copy = save(&folder, place, successor).map_err(IoError::on("move into its snapshot", &folder))?;
            let discarded = copy.and_then(|copy| discard_on_any_disk(&copy, &self.discarded, &self.root).ok());
            return Ok(discarded.map_or(Removed::Kept, Removed::Discarded));
        }
        if why.may_be_mistake() && volume.has_data() {
            let vacate = |place: &Path| vacate(&folder, place, successor);
            let is_kept = self.trash.put(&volume.name, self.stored(&volume.name)?, vacate);
            if is_kept.map_err(IoError::on("remove", &folder))? {
                return Ok(Removed::Kept);
            }
        }

        let former = match successor {
            Some(successor) => exchange(successor, &folder).map(|()| successor),
            None => Ok(folder.as_path()),
        };
        let discarded = former.and_then(|former| discard_on_any_disk(former, &self.discarded, &self.root));
        Ok(Removed::Discarded(discarded.map_err(IoError::on("remove", &folder))?))
    }

    /// Makes a volume of the trash a volume again. One that has its name by now goes to the trash instead.
    pub(crate) fn bring_back(&self, id: &str, user: impl Fn(&str) -> Option<Holder>) -> Result<(), VolumeError> {
        let missing = || VolumeError::NotInTrash { id: id.to_owned() };
        let Trashed { name, group, .. } = self.trash.reserve(id).ok_or_else(missing)?;
        let unheld = self.claim(&name, Reason::Replaced, Vec::new)?;
        let _changing = self.changing.lock();
        let folder = self.root.join(&name);

        // The control plane may know the stamp of the present volume. To that, the former files are one more write.
        let mut stamp = None;
        if let Some(present) = self.find(&name)? {
            self.check_idle(&present, &|| user(&name))?;
            if let Some(owner) =
                self.stored(&name)?.group.filter(|owner| group.as_ref().is_some_and(|own| own != owner))
            {
                return Err(VolumeError::Busy { name, by: format!("stack {owner}") });
            }
            stamp = present.stamp.clone().filter(Stamp::is_live);
            if let Removed::Discarded(path) = self.delete(&present, &Removal::Requested, &unheld, None)? {
                remove_tree(&path).map_err(IoError::on("remove", &path))?;
            }
        }

        let taken = self.trash.take(id, |place| {
            self.remove_records(&name);
            std::fs::rename(place, &folder)
        });
        taken.map_err(IoError::on("bring back", &folder))?.ok_or_else(missing)?;

        let stored = self.stored(&name)?.with_other_files();
        self.write_record(&name, &Stored { stamp: stamp.or(stored.stamp.clone()), ..stored })?;
        Ok(self.sync()?)
    }

    /// Moves a volume of the trash to `place`, where a restore takes it from.
    pub(crate) fn move_from_trash(&self, id: &str, place: &Path) -> Result<(), VolumeError> {
        let taken = self.trash.take(id, |from| std::fs::rename(from, place));
        taken
            .map_err(IoError::on("move a volume of the trash to", place))?
            .map(drop)
            .ok_or_else(|| VolumeError::NotInTrash { id: id.to_owned() })
    }

    /// Puts the copy at `place` into the trash, as the volume `name` of a group that has existed for this long.
    pub(crate) fn trash_copy(&self, place: &Path, name: &str, group: &str, age: Duration) -> Result<(), VolumeError> {
        check(name)?;
        let created = now().saturating_sub(i64::try_from(age.as_nanos()).unwrap_or(i64::MAX));
        let stored = Stored { created, group: Some(group.to_owned()), ..Stored::default() };

        let moved = self.trash.put(name, stored.clone(), |to| {
            stored.write_into(place)?;
            std::fs::rename(place, to)
        });
        Ok(moved.map(drop).map_err(IoError::on("move into the trash", place))?)
    }

    /// Writes the names of the volumes to the disk.
    pub(super) fn sync(&self) -> Result<(), IoError> {
        File::open(&self.root).and_then(|root| root.sync_all()).map_err(IoError::on("write", &self.root))
    }
}

impl Stored {
    /// The record for the files at `place`. If they have been a volume before, they keep their age, which decides their next stay in the
    /// trash.
    pub(super) fn with_age_of(self, place: &Path) -> Self {
        let Ok(Some(former)) = read_json::<Self>(&place.join(VOLUME_FILE)) else { return self };
        Self { created: self.created.min(former.created), group: self.group.or(former.group), ..self }
    }
}

/// Gives a folder a name under which the next start deletes it. The folder `volumes` may be on a disk of its own.
pub(crate) fn discard_on_any_disk(folder: &Path, discarded: &Path, volumes: &Path) -> io::Result<PathBuf> {
    match discard(folder, discarded) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            // Linux compares the mounts before it looks for the file, so only this rename shows a missing folder.
            let unused = volumes.join(format!("{INCOMPLETE_VOLUME_PREFIX}discarded-{}", now()));
            std::fs::rename(folder, &unused).map(|()| unused)
        }
        discarded => discarded,
    }
}

/// Moves the folder of a volume to its place in a snapshot. A copy that is there stays until the volume has arrived. Returns its new path.
fn save(folder: &Path, place: &Path, successor: Option<&Path>) -> io::Result<Option<PathBuf>> {
    if !place.exists() {
        return vacate(folder, place, successor).map(|()| None);
    }

    // No key has this name. The removal of the snapshot deletes what a crash leaves there.
    let copy = place.with_added_extension("replaced+");
    remove_tree(&copy)?;
    std::fs::rename(place, &copy)?;

    vacate(folder, place, successor).inspect_err(|_| drop(std::fs::rename(&copy, place)))?;
    Ok(Some(copy))
}

/// Moves the folder of a volume to `place`. With a successor, its name is never without a folder.
fn vacate(folder: &Path, place: &Path, successor: Option<&Path>) -> io::Result<()> {
    let Some(successor) = successor else { return std::fs::rename(folder, place) };

    // The successor goes first. The next start deletes whatever is at its own path.
    std::fs::rename(successor, place)?;
    exchange(place, folder).inspect_err(|_| drop(std::fs::rename(place, successor)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_in_a_snapshot_stays_until_its_volume_has_arrived() -> io::Result<()> {
        let top = tempfile::tempdir()?;
        let [folder, place] = ["volume", "place"].map(|name| top.path().join(name));
        std::fs::create_dir_all(place.join("copied"))?;

        assert!(save(&folder, &place, None).is_err());
        assert!(place.join("copied").exists());

        std::fs::create_dir_all(folder.join("written"))?;
        let copy = save(&folder, &place, None)?;
        assert!(place.join("written").exists() && !folder.exists());
        assert!(copy.is_some_and(|copy| copy.join("copied").exists()));
        Ok(())
    }
}
