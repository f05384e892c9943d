//! Sends the standing folder of replicated volumes to another node.
//!
//! The volume replica writes the changes to a journal and syncs it before it touches a file, so after a crash it has the former state or, by
//! applying the journal again, the new one. The id of a manifest names each state.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::Path;

use super::delta::{self, Record};
use super::manifest::Manifest;
use super::{CLOSED_FILE, SnapshotError, SnapshotStore, Turn, VOLUMES_DIRECTORY, open_folder, space};
use crate::container::directory::remove_tree;
use crate::files::io_error::IoError;
use crate::volume::VolumeError;

const JOURNAL_FILE: &str = "journal";
/// Has the id of the state of a volume replica.
const STATE_FILE: &str = "state";
const MANIFEST_PREFIX: &str = "manifest-";
/// Names the manifest that was made last, whose digests need not be computed again.
const NEWEST_FILE: &str = "newest";
const BUFFER_BYTES: usize = 256 << 10;
/// Bytes of a journal between two looks at the free space.
const SPACE_CHECK_BYTES: u64 = 32 << 20;

fn read_manifest(folder: &Path, id: &str) -> Option<Manifest> {
    let file = folder.join(format!("{MANIFEST_PREFIX}{}", super::folder_name(id)));
    let manifest: Manifest = postcard::from_bytes(&std::fs::read(file).ok()?).ok()?;
    // It is not synced.
    (manifest.id().ok()? == id).then_some(manifest)
}

fn read_state(turn: &Turn<'_>) -> Option<String> {
    std::fs::read_to_string(turn.folder.join(STATE_FILE)).ok()
}

/// Applies a complete journal, if there is one.
pub(super) fn apply_journal(turn: &Turn<'_>) -> Result<(), SnapshotError> {
    let (path, volumes) = (turn.folder.join(JOURNAL_FILE), turn.folder.join(VOLUMES_DIRECTORY));
    let apply = |journal: File| -> io::Result<String> {
        let mut journal = BufReader::with_capacity(BUFFER_BYTES, journal);
        let Record::Begin { base, result } = delta::read_record(&mut journal, &mut Vec::new())? else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        if base.is_none() {
            remove_tree(&volumes)?;
            std::fs::create_dir(&volumes)?;
        }
        delta::apply_changes(&mut journal, &File::open(&volumes)?.into()).map(|()| result)
    };
    let result = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        journal => journal.and_then(apply).map_err(IoError::on("apply", &path))?,
    };
    std::fs::write(turn.folder.join(STATE_FILE), result).map_err(IoError::on("write", &turn.folder))?;
    turn.sync()?;
    let removed = std::fs::remove_file(&path).and_then(|()| File::open(&turn.folder)?.sync_all());
    Ok(removed.map_err(IoError::on("remove", &path))?)
}

impl SnapshotStore {
    /// Lets `claim` move the folder of a volume out of a replica, if that has it.
    pub(crate) fn take_from_replica(
        &self,
        id: &str,
        key: &str,
        claim: impl FnOnce(&Path) -> Result<(), VolumeError>,
    ) -> Result<(), SnapshotError> {
        let turn = self.turn(id);
        apply_journal(&turn)?;

        let place = turn.place(key);
        if place.exists() {
            claim(&place)?;
        }
        Ok(())
    }

    /// The id of the state that a volume replica has; `None` = it has none.
    ///
    /// # Errors
    /// When its journal cannot be applied.
    pub fn replica_state(&self, id: &str) -> Result<Option<String>, SnapshotError> {
        let turn = self.turn(id);
        apply_journal(&turn)?;
        Ok(read_state(&turn))
    }

    /// Writes the changes of a standing folder since the state `base`; all of it if that state is not known.
    ///
    /// # Errors
    /// When the folder cannot be read, or `to` fails.
    pub fn send_changes(&self, id: &str, base: Option<&str>, to: impl Write) -> Result<(), SnapshotError> {
        let turn = self.turn(id);
        let (folder, volumes) = (&turn.folder, open_folder(&turn.folder.join(VOLUMES_DIRECTORY))?);
        // Otherwise an update has failed half way.
        if !self.standing.lock().contains_key(id) {
            return Err(SnapshotError::Outdated);
        }
        let send = || -> io::Result<()> {
            let newest = std::fs::read_to_string(folder.join(NEWEST_FILE)).unwrap_or_default();
            let known = read_manifest(folder, &newest);
            let new = Manifest::read(&volumes, known.as_ref().unwrap_or(&Manifest::default()))?;
            let old = if base == Some(&newest) { known } else { base.and_then(|base| read_manifest(folder, base)) };
            let result = new.id()?;
            for entry in std::fs::read_dir(folder)? {
                let name = entry?.file_name();
                if name.to_str().and_then(|name| name.strip_prefix(MANIFEST_PREFIX)).is_some_and(|id| Some(id) != base)
                {
                    std::fs::remove_file(folder.join(name))?;
                }
            }
            std::fs::write(
                folder.join(format!("{MANIFEST_PREFIX}{result}")),
                postcard::to_vec(&new).map_err(io::Error::other)?,
            )?;
            std::fs::write(folder.join(NEWEST_FILE), &result)?;
            let mut to = BufWriter::with_capacity(BUFFER_BYTES, to);
            let base = base.filter(|_| old.is_some()).map(str::to_owned);
            delta::write_record(&mut to, &Record::Begin { base, result })?;
            delta::write_changes(&old.unwrap_or_default(), &new, &volumes, &mut to)?;
            delta::write_record(&mut to, &Record::End)?;
            to.flush()
        };
        Ok(send().map_err(IoError::on("send", folder))?)
    }

    /// Brings a volume replica to the state that the changes lead to. It is on the disk when this returns.
    ///
    /// # Errors
    /// `Outdated`, `Space`, changes that end early, a failing disk. The replica then has the former or the new state.
    pub fn receive_changes(&self, id: &str, from: impl Read) -> Result<(), SnapshotError> {
        let turn = self.turn(id);
        turn.create()?;
        apply_journal(&turn)?;
        let partial = turn.folder.join(format!("{JOURNAL_FILE}.new"));
        let received = receive(&turn, BufReader::with_capacity(BUFFER_BYTES, from), &partial);
        let _ = std::fs::remove_file(&partial);
        received.and_then(|()| apply_journal(&turn))
    }
}

fn receive(turn: &Turn<'_>, mut from: impl Read, partial: &Path) -> Result<(), SnapshotError> {
    let failed = |error| IoError::on("receive", partial)(error);
    let mut journal = BufWriter::with_capacity(BUFFER_BYTES, File::create(partial).map_err(failed)?);
    let (mut buffer, mut bytes, mut checked, state) = (Vec::new(), 0, 0, read_state(turn));
    loop {
        let record = delta::read_record(&mut from, &mut buffer).map_err(failed)?;
        match (&record, bytes) {
            (Record::Begin { base, result }, 0) => {
                if turn.folder.join(CLOSED_FILE).exists() || base.is_some() && *base != state {
                    return Err(SnapshotError::Outdated);
                }
                if Some(result) == state.as_ref() {
                    return Ok(());
                }
            }
            (Record::Begin { .. }, _) | (_, 0) => return Err(failed(io::ErrorKind::InvalidData.into()).into()),
            _ => {}
        }
        let is_last = matches!(record, Record::End);
        delta::write_record(&mut journal, &record).map_err(failed)?;
        bytes += buffer.len() as u64;
        // The files may grow by as much as the journal has.
        if is_last || bytes - checked > SPACE_CHECK_BYTES {
            space::check(&turn.folder, bytes)?;
            checked = bytes;
        }
        if is_last {
            break;
        }
    }
    let commit = || {
        journal.into_inner()?;
        orch_durable::rename(partial, &turn.folder.join(JOURNAL_FILE))
    };
    Ok(commit().map_err(failed)?)
}
