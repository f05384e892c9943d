//! Makes a volume equal to its snapshot again, in place. Only the pieces of files that differ are written.
//!
//! It is one round of a [`Mirror`] from the snapshot to the volume. That round needs to know what its target has, so a walk through the
//! volume comes first. A second call finishes what an interrupted one has begun.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use nix::fcntl::AtFlags;
use nix::sys::stat::{FileStat, fstat, fstatat};
use nix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use super::{
    Entry, Index, Mirror, SETTLING_NS, Source, Version, has_reliable_ctimes, is_directory, open_directory, remove,
    unless_gone,
};
use crate::copy::tree::names;
use crate::files::depth::MAX_DEPTH;
use crate::files::io_error::IoError;
use crate::snapshot::{Progress, SnapshotError, open_folder};

/// The versions that the files of a volume had when they last equalled a snapshot. It only saves work.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::snapshot) struct Baseline {
    /// Names the folder of that snapshot.
    source: String,
    index: Index,
}

impl Baseline {
    /// The index in a file, if that is about this source.
    pub(in crate::snapshot) fn read(path: &Path, source: &str) -> Index {
        let stored: Option<Self> = std::fs::read(path).ok().and_then(|bytes| postcard::from_bytes(&bytes).ok());
        stored.filter(|it| it.source == source).unwrap_or_default().index
    }

    /// Notes the present files of a volume as equal to a source. They are on the disk, and no process writes to them.
    pub(in crate::snapshot) fn write(path: &Path, source: &str, volume: &Path) -> io::Result<()> {
        let folder = OwnedFd::from(std::fs::File::open(volume)?);
        if !has_reliable_ctimes(&folder) {
            return Ok(());
        }
        // The clock of file systems.
        let now = clock_gettime(ClockId::CLOCK_REALTIME_COARSE)?;
        let now_ns = now.tv_sec().saturating_mul(1_000_000_000).saturating_add(now.tv_nsec());
        let index = Index(note(&folder, &fstat(&folder)?, now_ns, 0)?);
        let baseline = Self { source: source.to_owned(), index };
        std::fs::write(path, postcard::to_vec(&baseline).map_err(io::Error::other)?)
    }
}

/// The note of one file. It is settled if every later write gives the file another ctime.
fn note_file(stat: &FileStat, now_ns: i64) -> Entry {
    let version = Version::new(stat);
    // Some file systems keep only whole seconds.
    let tick_ns = if stat.st_ctime_nsec == 0 { SETTLING_NS } else { 1 };
    Entry { version, is_settled: version.changed_ns.saturating_add(tick_ns) <= now_ns, children: None }
}

fn note(folder: &OwnedFd, stat: &FileStat, now_ns: i64, depth: usize) -> io::Result<Entry> {
    let mut children = BTreeMap::new();
    for name in names(folder)? {
        let stat = fstatat(folder, &*name, AtFlags::AT_SYMLINK_NOFOLLOW)?;
        let child = if is_directory(&stat) && depth < MAX_DEPTH {
            note(&open_directory(folder, &name)?, &stat, now_ns, depth + 1)?
        } else {
            note_file(&stat, now_ns)
        };
        children.insert(name, child);
    }
    Ok(Entry { children: Some(children), ..note_file(stat, now_ns) })
}

/// The note that a round would have made of the source, had it written this file of the target.
fn as_copied(source: &FileStat, target: &FileStat, baselines: &[&Entry]) -> Entry {
    let is_equal = baselines.iter().any(|baseline| baseline.is_unchanged(target));
    Entry { version: Version::new(source), is_settled: is_equal, children: None }
}

/// Notes what a directory of the target has. It removes what the source lacks at once: the round may need that space.
fn survey(source: &OwnedFd, target: &OwnedFd, baselines: &[&Entry], depth: usize) -> io::Result<Entry> {
    let mut children = BTreeMap::new();
    let mut has_removed = false;
    for name in names(target)? {
        let Some(present) = unless_gone(fstatat(target, &*name, AtFlags::AT_SYMLINK_NOFOLLOW))? else { continue };
        let wanted = unless_gone(fstatat(source, &*name, AtFlags::AT_SYMLINK_NOFOLLOW))?;
        let Some(wanted) = wanted.filter(|it| is_directory(it) == is_directory(&present) && depth < MAX_DEPTH) else {
            remove(target, &name)?;
            has_removed = true;
            continue;
        };
        let known = Vec::from_iter(baselines.iter().filter_map(|baseline| baseline.child(&name)));
        let child = if is_directory(&present) {
            survey(&open_directory(source, &name)?, &open_directory(target, &name)?, &known, depth + 1)?
        } else {
            as_copied(&wanted, &present, &known)
        };
        children.insert(name, child);
    }
    let own = as_copied(&fstat(source)?, &fstat(target)?, baselines);
    Ok(Entry { children: Some(children), is_settled: own.is_settled && !has_removed, ..own })
}

/// Makes `target` equal to `source`, and writes it to the disk. Each of the `baselines` has versions in which files of the target equal
/// those of the source; all other files are compared.
pub(in crate::snapshot) fn reset(
    source: &Path,
    target: &Path,
    baselines: &[Index],
    progress: &Progress,
) -> Result<(), SnapshotError> {
    let (from, to) = (open_folder(source)?, open_folder(target)?);
    let baselines = Vec::from_iter(baselines.iter().map(|index| &index.0));
    let index = Index(survey(&from, &to, &baselines, 0).map_err(IoError::on("reset", target))?);
    Mirror::new(source, target, index, None)?.round(Source::Reset, progress)?;
    nix::unistd::syncfs(&to).map_err(|errno| IoError::on("write", target)(errno.into()))?;
    Ok(())
}
