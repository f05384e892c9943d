//! Gives a volume or a folder of the host the files of a snapshot, in place. Unlike an exchange, that keeps nothing of the former data.

use std::path::Path;

use super::mirror::{self, Baseline, Index};
use super::{Progress, Size, SnapshotError, SnapshotStore, carry_record, open_folder, space};
use crate::files::io_error::IoError;

/// Beside the `data` of a volume: its [`Baseline`].
const BASELINE_FILE: &str = "baseline";

impl SnapshotStore {
    /// Checks that a snapshot has the folder `key`, and that its files, of this size, fit in place of those in `target`.
    ///
    /// # Errors
    /// `Missing`, `Space`.
    pub fn check_reset(&self, id: &str, key: &str, size: Size, target: Option<&Path>) -> Result<(), SnapshotError> {
        let source = self.data(id, key)?;
        let disk = target.into_iter().flat_map(Path::ancestors).find(|it| it.exists()).unwrap_or(&source);
        let needed = space::needed(size, space::has_reflinks(self.roots.volumes()) && target.is_none());
        let Err(refusal) = space::check(disk, needed) else { return Ok(()) };
        if target != Some(disk) {
            return Err(refusal);
        }
        let (present, _) = mirror::measure(&open_folder(disk)?, None).map_err(IoError::on("read", disk))?;
        space::check(disk, needed.saturating_sub(space::needed(present, false)))
    }

    /// Makes the `data` of a volume equal to the folder `key` of a snapshot. No process writes to it meanwhile.
    pub(crate) fn reset_volume(
        &self,
        id: &str,
        key: &str,
        data: &Path,
        progress: &Progress,
    ) -> Result<(), SnapshotError> {
        let (file, source) = (data.with_file_name(BASELINE_FILE), format!("{id}/{key}"));
        let baselines = [Index::read(&self.index_file(id, key)), Baseline::read(&file, &source)];
        mirror::reset(&self.data(id, key)?, data, &baselines, progress)?;
        carry_record(&self.data(id, key)?, data)?;
        if let Err(error) = Baseline::write(&file, &source, data) {
            tracing::debug!(%error, "the next reset of a volume will compare its files");
        }
        Ok(())
    }

    /// The same for a folder of the host. That gets no baseline: a program of the host may write to it at any time.
    pub(crate) fn reset_folder(
        &self,
        id: &str,
        key: &str,
        folder: &Path,
        progress: &Progress,
    ) -> Result<(), SnapshotError> {
        let source = self.data(id, key)?;
        self.check_folder(folder)?;
        std::fs::create_dir_all(folder).map_err(IoError::on("create", folder))?;
        mirror::reset(&source, folder, &[Index::read(&self.index_file(id, key))], progress)
    }
}
