//! The file `image-files` beside the `data` of a volume or a snapshot: a line of JSON, and then the listing. A start reads only that line.
//!
//! The file is replaced, and never changed, so snapshots share it by hard links. One that cannot be read counts as missing.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::listing::Listing;
use super::origin::Origin;

const RECORD_FILE: &str = "image-files";
/// The record for a folder that is about to replace `data`.
const PENDING_FILE: &str = "image-files.pending";
const INCOMPLETE_FILE: &str = "image-files.new";

/// The first line of a record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    /// The last image that the volume was compared with. The volume may hide its files.
    pub(crate) seen: Origin,
    /// The digest of that image's listing.
    pub(crate) seen_digest: String,
    /// The volume was empty when it got its first files. Otherwise the listing is empty, and everything counts as written.
    pub(crate) is_observed: bool,
    /// The inode of the folder that a pending record describes.
    #[serde(default)]
    inode: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Record {
    pub(crate) head: Head,
    /// The files that the volume has got from an image.
    pub(crate) listing: Listing,
}

impl Head {
    /// `place` is the folder that has `data`.
    pub(crate) fn read(place: &Path) -> Option<Self> {
        open(&place.join(RECORD_FILE)).map(|(head, _)| head)
    }
}

fn open(path: &Path) -> Option<(Head, BufReader<File>)> {
    let (mut file, mut line) = (BufReader::new(File::open(path).ok()?), String::new());
    file.read_line(&mut line).ok()?;
    Some((serde_json::from_str(&line).ok()?, file))
}

impl Record {
    /// The record of a volume that has got these files.
    pub(crate) fn of_copy(origin: &Origin, listing: Listing) -> Self {
        let head = Head { seen: origin.clone(), seen_digest: listing.digest(), is_observed: true, inode: 0 };
        Self { head, listing }
    }

    pub(crate) fn read(place: &Path) -> Option<Self> {
        let ((head, mut file), mut bytes) = (open(&place.join(RECORD_FILE))?, Vec::new());
        file.read_to_end(&mut bytes).ok()?;
        Some(Self { head, listing: postcard::from_bytes(&bytes).ok()? })
    }

    /// Writes a record without waiting for the disk. A power cut may leave none.
    pub(crate) fn create(&self, place: &Path) -> io::Result<()> {
        self.write_incomplete(place)?;
        fs::rename(place.join(INCOMPLETE_FILE), place.join(RECORD_FILE))
    }

    /// After a power cut, the volume has this record or the former one.
    pub(crate) fn replace(&self, place: &Path) -> io::Result<()> {
        self.write_incomplete(place)?;
        orch_durable::rename(&place.join(INCOMPLETE_FILE), &place.join(RECORD_FILE))
    }

    /// Writes the record that counts once `folder` has become the volume's data. [`settle`] follows.
    pub(crate) fn propose(mut self, place: &Path, folder: &Path) -> io::Result<()> {
        self.head.inode = folder.metadata()?.ino();
        self.write_incomplete(place)?;
        fs::rename(place.join(INCOMPLETE_FILE), place.join(PENDING_FILE))
    }

    fn write_incomplete(&self, place: &Path) -> io::Result<()> {
        let mut bytes = serde_json::to_vec(&self.head)?;
        bytes.push(b'\n');
        postcard::to_extend(&self.listing, &mut bytes).map_err(io::Error::other)?;

        fs::write(place.join(INCOMPLETE_FILE), bytes)
    }
}

/// Whether the pending record describes `data`.
fn is_pending_in_force(place: &Path, data: &Path) -> bool {
    open(&place.join(PENDING_FILE)).is_some_and(|(head, _)| data.metadata().is_ok_and(|data| data.ino() == head.inode))
}

/// Makes a pending record the record if its folder has become `data`, and else removes it.
pub(crate) fn settle(place: &Path, data: &Path) -> io::Result<()> {
    if !is_pending_in_force(place, data) {
        return remove(&place.join(PENDING_FILE));
    }

    orch_durable::rename(&place.join(PENDING_FILE), &place.join(RECORD_FILE))
}

/// Removes all files of a record.
pub(crate) fn forget(place: &Path) -> io::Result<()> {
    [PENDING_FILE, INCOMPLETE_FILE, RECORD_FILE].iter().try_for_each(|name| remove(&place.join(name)))
}

/// Gives a copy of a folder `data` the record of its source, or none if that has none.
pub(crate) fn carry(source: &Path, copy: &Path) -> io::Result<()> {
    let Some((from, to)) = source.parent().zip(copy.parent()) else { return Ok(()) };
    forget(to)?;

    let name = if is_pending_in_force(from, source) { PENDING_FILE } else { RECORD_FILE };
    let (record, carried) = (from.join(name), to.join(RECORD_FILE));
    match fs::hard_link(&record, &carried).or_else(|_| fs::copy(&record, &carried).map(drop)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_digest(digest: &str) -> Record {
        Record { head: Head { seen_digest: digest.to_owned(), ..Head::default() }, listing: Listing::default() }
    }

    #[test]
    fn record_matches_the_data_after_a_kill_on_either_side_of_the_exchange() {
        for (is_exchanged, expected) in [(false, "former"), (true, "newer")] {
            let [place, snapshot] = [(); 2].map(|()| tempfile::tempdir().unwrap());
            let [data, new] = ["data", "data.new"].map(|name| place.path().join(name));
            [&data, &new].iter().try_for_each(fs::create_dir).unwrap();
            with_digest("former").create(place.path()).unwrap();
            with_digest("newer").propose(place.path(), &new).unwrap();
            if is_exchanged {
                crate::files::rename::exchange(&data, &new).unwrap();
            }

            carry(&data, &snapshot.path().join("data")).unwrap();
            settle(place.path(), &data).unwrap();

            assert_eq!(Record::read(place.path()).unwrap().head.seen_digest, expected);
            assert_eq!(Record::read(snapshot.path()).unwrap().head.seen_digest, expected);
            assert!(!place.path().join(PENDING_FILE).exists());
        }
    }

    #[test]
    fn record_that_is_cut_counts_as_missing() {
        let place = tempfile::tempdir().unwrap();
        with_digest("whole").create(place.path()).unwrap();
        let bytes = fs::read(place.path().join(RECORD_FILE)).unwrap();
        for length in 0..bytes.len() {
            fs::write(place.path().join(RECORD_FILE), &bytes[..length]).unwrap();
            assert!(Record::read(place.path()).is_none(), "{length}");
        }
    }
}
