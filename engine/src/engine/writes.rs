//! Whether containers have written to a store: a volume, or a file or folder of the host.
//!
//! The shim's marks tell it ([`crate::runtime::writes`]). Without them, as without root or after a power cut, the times of change since the
//! container's start do; an edit by the host then counts, too. What neither can tell counts as written.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::written_paths::Place;
use super::{Container, ContainerInfo, Engine, Inner};
use crate::config::ContainerConfig;
use crate::files::lasting_id::lasting_id;
use crate::files::mount_table::mount_points;
use crate::image_files::written::has_written_files;
use crate::runtime::record::{WRITES_FILE, WriteRecord, read_json};
use crate::runtime::writes::Writes;

/// A walk of so many entries takes about 20 ms. A larger tree counts as written, and is not walked again.
const MAX_WALKED_ENTRIES: usize = 10_000;
/// The clock of file systems lags by up to one tick of the kernel.
const CLOCK_TICK_NS: i64 = 10_000_000;

/// What containers have done at a path of the host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PathWrites {
    /// A container has written to what is there now.
    pub is_written: bool,
    /// A container has written to a file or folder that was there, and is no longer.
    pub is_lost: bool,
}

impl Engine {
    /// What containers have done at each of these paths.
    pub fn path_writes(&self, paths: &[PathBuf]) -> Vec<PathWrites> {
        let places: Vec<Option<Place>> = paths.iter().map(|path| place_at(path)).collect();
        let is_asked = |mounted: &Place| {
            paths.contains(&mounted.path) || places.iter().flatten().any(|place| place.is_same_as(mounted))
        };
        for container in self.inner.all() {
            // A start or a removal keeps the writes of the last run by itself. The record of a start that has just begun would mislead.
            if container.state().phase.is_alive() || !container.operation.is_locked() {
                self.inner.collect_writes(&container, &is_asked);
            }
        }

        let written = self.inner.written_paths.lock();
        let answers = paths.iter().zip(&places).map(|(path, place)| PathWrites {
            is_written: place.as_ref().is_some_and(|place| written.contains(place)),
            is_lost: written.is_lost(path, place.as_ref()),
        });
        answers.collect()
    }

    /// Whether a volume has files at or below a path that no image has put there. Also if they cannot be read.
    pub fn is_volume_written(&self, name: &str, below: &Path) -> bool {
        let Ok(volume) = self.volumes().inspect(name) else { return true };
        volume.file_system.is_some() || has_written_files(&volume.data, below).unwrap_or(true)
    }

    /// The written sources of a container that has run, which its next start would find missing or empty.
    pub fn lost_bind_sources(&self, container: &ContainerInfo) -> Vec<PathBuf> {
        if container.state.started_at.is_none() || container.state.phase.is_alive() {
            return Vec::new();
        }

        let mut sources: Vec<PathBuf> = container.config.writable_binds().map(Path::to_owned).collect();
        sources.retain(|source| has_nothing(source));
        if sources.is_empty() {
            return sources;
        }

        let writes = self.path_writes(&sources);
        sources.into_iter().zip(writes).filter(|(_, writes)| writes.is_lost).map(|(source, _)| source).collect()
    }
}

impl Inner {
    /// Keeps what the last run of a container has written, before its record goes.
    pub(super) fn keep_writes(&self, container: &Container) {
        self.collect_writes(container, &|_| true);
    }

    /// Before a start: the same, and the container's sources are what belongs at their paths from now on.
    pub(super) fn note_bind_sources(&self, container: &Container) {
        self.keep_writes(container);
        for source in container.config().writable_binds() {
            let present = place_at(source);
            self.written_paths.lock().note_start(source, present.as_ref());
        }
    }

    fn collect_writes(&self, container: &Container, is_asked: &dyn Fn(&Place) -> bool) {
        let (config, state) = (container.config(), container.state());
        let Some(started_at) = state.started_at else { return };
        if config.writable_binds().next().is_none() {
            return;
        }

        let record = read_json::<WriteRecord>(&container.directory.join(WRITES_FILE)).ok().flatten();
        let mounts = match record.filter(|record| record.started_at >= started_at) {
            Some(record) => observed_mounts(record, state.phase.is_alive()),
            None => config.writable_binds().filter_map(place_at).map(|place| (place, Writes::Unobserved)).collect(),
        };

        for (place, writes) in mounts.into_iter().filter(|(place, _)| is_asked(place)) {
            let is_known = self.written_paths.lock().contains(&place);
            if is_known || has_written(&config, &place, writes, started_at) {
                self.written_paths.lock().add(place);
            }
        }
    }
}

/// The mounts of a record. A shim that has not lived to complete it may have missed events.
fn observed_mounts(record: WriteRecord, is_running: bool) -> Vec<(Place, Writes)> {
    let is_reliable = is_running || record.is_complete;
    let mut mounts = Vec::new();
    for mount in record.mounts {
        let writes = if mount.writes == Writes::None && !is_reliable { Writes::Unobserved } else { mount.writes };
        mounts.push((Place { path: mount.source, id: mount.source_id }, writes));
    }
    mounts
}

fn has_written(config: &ContainerConfig, mounted: &Place, writes: Writes, started_at: i64) -> bool {
    match writes {
        Writes::Seen => true,
        Writes::None if !may_pass_mark(config, &mounted.path) => false,
        Writes::None | Writes::Unobserved => match place_at(&mounted.path) {
            Some(present) if present.is_same_as(mounted) => {
                has_changed_since(&mounted.path, started_at - CLOCK_TICK_NS).unwrap_or(true)
            }
            // The host has put other files there, as a bundler does.
            _ => has_nothing(&mounted.path),
        },
    }
}

/// Whether a container can write to a source through another mount than the marked one.
fn may_pass_mark(config: &ContainerConfig, source: &Path) -> bool {
    let has_mounts_below = |points: Vec<PathBuf>| points.iter().any(|point| !point.as_os_str().is_empty());
    config.may_mount() || mount_points(source).is_ok_and(has_mounts_below)
}

pub(super) fn place_at(path: &Path) -> Option<Place> {
    Some(Place { path: path.to_owned(), id: lasting_id(&path.metadata().ok()?) })
}

/// Whether a path is missing, or an empty folder such as the mount point of a disk.
fn has_nothing(path: &Path) -> bool {
    match path.read_dir() {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Whether a file at or below a path has changed since a time, in ns since 1970. Folders do not count: a start makes mount points in them.
fn has_changed_since(path: &Path, time: i64) -> io::Result<bool> {
    let is_newer = |found: &Metadata| {
        found.is_file() && found.ctime().saturating_mul(1_000_000_000).saturating_add(found.ctime_nsec()) >= time
    };
    let top = path.metadata()?;
    if !top.is_dir() {
        return Ok(is_newer(&top));
    }

    let mut folders = vec![path.to_owned()];
    let mut walked = 0;
    while let Some(folder) = folders.pop() {
        for entry in folder.read_dir()? {
            let entry = entry?;
            let found = entry.metadata()?;
            walked += 1;
            if is_newer(&found) || walked > MAX_WALKED_ENTRIES {
                return Ok(true);
            }
            if found.is_dir() {
                folders.push(entry.path());
            }
        }
    }
    Ok(false)
}
