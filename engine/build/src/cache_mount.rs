//! Cache mounts (`RUN --mount=type=cache`): folders that later builds see again, and that no image contains.
//!
//! ```text
//! <root>/<digest of the id>[-n]/data    one folder; n > 0 for further ones of `sharing=private`
//! ```

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use orch_dockerfile::plan::{Permissions, Sharing};
use orch_engine::image::Digest;
use parking_lot::{Condvar, Mutex};

use crate::cancel::Cancel;
use crate::error::StepFailure;

/// All cache mounts of this host.
pub(crate) struct CacheMounts {
    root: PathBuf,
    users: Arc<Users>,
}

#[derive(Default)]
struct Users {
    /// The number of steps that use each folder; `None` for exclusive use.
    counts: Mutex<BTreeMap<PathBuf, Option<usize>>>,
    changed: Condvar,
}

/// A folder in use.
pub(crate) struct Used {
    home: PathBuf,
    users: Arc<Users>,
}

impl Used {
    /// The folder to mount.
    pub(crate) fn path(&self) -> PathBuf {
        self.home.join("data")
    }
}

impl Drop for Used {
    fn drop(&mut self) {
        let mut counts = self.users.counts.lock();
        match counts.get_mut(&self.home) {
            Some(Some(count)) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(&self.home)),
        }
        drop(counts);
        self.users.changed.notify_all();
        // Pruning goes by the last-used time.
        let now = std::fs::File::open(&self.home).and_then(|home| home.set_modified(SystemTime::now()));
        if let Err(error) = now {
            tracing::debug!(%error, "cannot update the last-used time of a cache mount");
        }
    }
}

impl CacheMounts {
    pub(crate) fn new(root: PathBuf) -> Self {
        Self { root, users: Arc::default() }
    }

    /// Acquires the folder with this id; a new one is filled first.
    pub(crate) fn acquire(
        &self,
        id: &str,
        sharing: Sharing,
        permissions: Permissions,
        cancel: &Cancel,
        fill: impl FnOnce(&Path) -> Result<(), StepFailure>,
    ) -> Result<Used, StepFailure> {
        let name = &Digest::of(id.as_bytes()).hex()[..32];
        let mut counts = self.users.counts.lock();
        let home = loop {
            let first = self.root.join(name);
            let free = match sharing {
                Sharing::Private => {
                    let others = (1..).map(|number| self.root.join(format!("{name}-{number}")));
                    std::iter::once(first).chain(others).find(|home| !counts.contains_key(home))
                }
                Sharing::Shared => Some(first).filter(|home| counts.get(home) != Some(&None)),
                Sharing::Locked => Some(first).filter(|home| !counts.contains_key(home)),
            };
            if let Some(home) = free {
                break home;
            }
            cancel.check()?;
            self.users.changed.wait_for(&mut counts, crate::CANCEL_CHECK_INTERVAL);
        };
        match (sharing, counts.get_mut(&home)) {
            (Sharing::Shared, Some(Some(count))) => *count += 1,
            (Sharing::Shared, _) => drop(counts.insert(home.clone(), Some(1))),
            _ => drop(counts.insert(home.clone(), None)),
        }
        // No other step can acquire a new folder while it is filled.
        let used = Used { home, users: Arc::clone(&self.users) };
        let made = self.make(&used, permissions, fill);
        drop(counts);
        made.map(|()| used)
    }

    fn make(
        &self,
        used: &Used,
        permissions: Permissions,
        fill: impl FnOnce(&Path) -> Result<(), StepFailure>,
    ) -> Result<(), StepFailure> {
        if used.path().exists() {
            return Ok(());
        }
        let new = used.home.join("new");
        orch_engine::depth::remove_all(&new).or_else(|error| match error.kind() {
            io::ErrorKind::NotFound => Ok(()),
            _ => Err(error),
        })?;
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&new)?;
        fill(&new)?;
        std::fs::set_permissions(&new, std::fs::Permissions::from_mode(permissions.mode))?;
        orch_engine::owner::set(std::fs::File::open(&new)?, permissions.uid.into(), permissions.gid.into())?;
        std::fs::rename(&new, used.path())?;
        Ok(())
    }

    /// All folders with their bytes and last use.
    pub(crate) fn list(&self) -> io::Result<Vec<(PathBuf, u64, SystemTime)>> {
        let mut found = Vec::new();
        for entry in std::fs::read_dir(&self.root)? {
            let entry = entry?;
            found.push((entry.path(), bytes_below(&entry.path()), entry.metadata()?.modified()?));
        }
        Ok(found)
    }

    /// Removes the folders that are not in use and were unused for this time. Returns the bytes freed.
    pub(crate) fn prune(&self, unused: Duration) -> io::Result<u64> {
        let mut freed = 0;
        for (home, bytes, used) in self.list()? {
            let counts = self.users.counts.lock();
            if counts.contains_key(&home) || !used.elapsed().is_ok_and(|age| age >= unused) {
                continue;
            }
            orch_engine::depth::remove_all(&home)?;
            freed += bytes;
        }
        Ok(freed)
    }
}

/// Bytes on disk. Files that vanish meanwhile do not count.
fn bytes_below(path: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let Ok(entries) = std::fs::read_dir(path) else { return 0 };
    let size = |entry: std::fs::DirEntry| {
        let Ok(stat) = entry.metadata() else { return 0 };
        stat.blocks() * 512 + if stat.is_dir() { bytes_below(&entry.path()) } else { 0 }
    };
    entries.flatten().map(size).sum()
}
