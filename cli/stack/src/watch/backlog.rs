//! Gives each update once to each storage of a service's containers. A repeat would overwrite what a program has written since. Pure.

use std::path::{Path, PathBuf};

use super::updates::{self, Files};

/// What holds the files below a path of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Storage {
    /// The writable layer of this container.
    Layer(String),
    /// A tmpfs, with the start of the container's current run. A stopped container has none.
    Memory { container: String, started_at: Option<u64> },
    /// A volume or a folder of a host, by a text that identifies its data.
    Lasting(String),
}

/// A storage at a path.
pub(crate) type Mount = (PathBuf, Storage);

/// Updates that a container has yet to get.
#[derive(Debug, Clone, Default)]
pub(crate) struct Pending {
    pub files: Files,
    /// The container reads some of the files only when it starts.
    pub restart: bool,
}

/// The updates of one service.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// All updates, for a new storage.
    history: Pending,
    /// The updates since the last copy into a mount, also for other paths.
    mounts: Vec<(Mount, Pending)>,
}

impl Pending {
    fn add(&mut self, later: Self) {
        updates::merge(&mut self.files, later.files);
        self.restart |= later.restart;
    }
}

impl Backlog {
    pub(crate) fn add(&mut self, new: &Pending) {
        self.history.add(new.clone());
        for (_, pending) in &mut self.mounts {
            pending.add(new.clone());
        }
    }

    /// Takes the updates for a container. Another one with the same volume does not get them again.
    pub(crate) fn take(&mut self, mounts: &[Mount]) -> Pending {
        let mut taken = Pending::default();
        for mount in mounts.iter().filter(|(_, storage)| !matches!(storage, Storage::Memory { started_at: None, .. })) {
            let Pending { mut files, restart } = std::mem::take(self.pending(mount));
            files.retain(|path, _| mount_of(mounts, path) == Some(mount));
            // A restart would empty a tmpfs again.
            taken.add(Pending { files, restart: restart && matches!(mount.1, Storage::Layer(_)) });
        }
        taken
    }

    /// Undoes [`Self::take`].
    pub(crate) fn put_back(&mut self, mounts: &[Mount], taken: &Pending) {
        for mount in mounts {
            self.pending(mount).add(taken.clone());
        }
    }

    /// Forgets the storages that have ended with their container or its run.
    pub(crate) fn retain(&mut self, exists: impl Fn(&Mount) -> bool) {
        self.mounts.retain(|(mount, _)| matches!(mount.1, Storage::Lasting(_)) || exists(mount));
    }

    fn pending(&mut self, mount: &Mount) -> &mut Pending {
        let at = self.mounts.iter().position(|(known, _)| known == mount).unwrap_or_else(|| {
            self.mounts.push((mount.clone(), self.history.clone()));
            self.mounts.len() - 1
        });
        &mut self.mounts[at].1
    }
}

fn mount_of<'m>(mounts: &'m [Mount], path: &str) -> Option<&'m Mount> {
    mounts.iter().filter(|(at, _)| Path::new(path).starts_with(at)).max_by_key(|(at, _)| at.components().count())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watch::updates::Update;

    #[test]
    fn each_storage_gets_an_update_once() {
        let mounts = |container: &str, started_at, volume: &str| -> [Mount; 3] {
            [
                ("/".into(), Storage::Layer(container.into())),
                ("/v".into(), Storage::Lasting(volume.into())),
                ("/v/tmp".into(), Storage::Memory { container: container.into(), started_at }),
            ]
        };
        let update = |path: &str| (path.to_owned(), Update { source: None, is_folder: false, has_changed_kind: false });
        let mut backlog = Backlog::default();
        backlog.add(&Pending { files: ["/v/a", "/v/tmp/b", "/var"].map(update).into(), restart: true });
        let failed = backlog.take(&mounts("gone", Some(1), "one"));
        backlog.put_back(&mounts("gone", Some(1), "one"), &failed);
        for (container, started_at, volume, paths, restart) in [
            ("first", None, "one", "/v/a /var", true),
            ("first", Some(1), "one", "/v/tmp/b", false),
            ("first", Some(1), "one", "", false),
            ("first", Some(2), "one", "/v/tmp/b", false),
            ("second", Some(2), "one", "/v/tmp/b /var", true),
            ("third", None, "two", "/v/a /var", true),
        ] {
            let mounts = mounts(container, started_at, volume);
            backlog.retain(|mount| mounts.contains(mount));
            let taken = backlog.take(&mounts);
            let found = taken.files.into_keys().collect::<Vec<_>>().join(" ");
            assert_eq!((found.as_str(), taken.restart), (paths, restart), "{mounts:?}");
        }
    }
}
