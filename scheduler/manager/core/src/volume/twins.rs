//! Two services of a stack that may be one database under two names, as after a rename. They must never run at the same time: PostgreSQL's
//! lock file does not see into another container.

use orch_spec::model::{MountSource, ServiceSpec, StackSpec};

use crate::state::{Revision, State};

/// A service, with the data that it may write to.
pub(crate) struct Writer<'s> {
    spec: &'s ServiceSpec,
    mounts: Vec<WrittenMount<'s>>,
}

struct WrittenMount<'s> {
    store: Store<'s>,
    /// `None` for `volumes_from`, which has the paths of its source.
    target: Option<&'s str>,
}

#[derive(PartialEq, Eq)]
enum Store<'s> {
    Volume {
        name: &'s str,
        subpath: Option<&'s str>,
    },
    Folder(&'s str),
    /// Those of this service or container.
    VolumesOf(&'s str),
}

impl<'s> Writer<'s> {
    pub(crate) fn deployed(state: &State, stack: &str, revision: &'s Revision) -> Self {
        Self::new(state, stack, &revision.spec, |key| revision.volumes.get(key))
    }

    pub(crate) fn of_file(state: &State, file: &'s StackSpec, spec: &'s ServiceSpec) -> Self {
        Self::new(state, &file.name, spec, |key| file.volumes.get(key).map(|volume| &volume.name))
    }

    fn new(state: &State, stack: &str, spec: &'s ServiceSpec, name_of: impl Fn(&str) -> Option<&'s String>) -> Self {
        let mut mounts = Vec::new();
        for mount in spec.volumes.iter().filter(|mount| !mount.read_only) {
            let store = match &mount.source {
                MountSource::Volume { name: Some(key), subpath, .. } if let Some(name) = name_of(key) => {
                    Store::Volume { name, subpath: subpath.as_deref() }
                }
                MountSource::Bind { path, .. } if state.is_data_folder(stack, path) => Store::Folder(path),
                _ => continue,
            };
            mounts.push(WrittenMount { store, target: Some(&mount.target) });
        }

        for from in spec.volumes_from.iter().filter(|from| !from.read_only) {
            mounts.push(WrittenMount { store: Store::VolumesOf(&from.source), target: None });
        }
        Self { spec, mounts }
    }

    pub(crate) fn has_common_store(&self, other: &Self) -> bool {
        self.mounts.iter().any(|mount| other.mounts.iter().any(|its| its.store == mount.store))
    }

    /// The data that this service would take over from `former`: it has the same program, or mounts that data at the same path. An upgrade
    /// changes one of the two, as from `postgres` to `postgis`. Data is left out that one of `running` uses just as `former` does: that
    /// program shares it.
    pub(crate) fn data_taken_from(&self, former: &Self, running: &[Self]) -> Option<String> {
        let is_shared = |mount: &WrittenMount<'_>| {
            running.iter().any(|other| other.has_same_program(former) && other.has_at_same_path(mount))
        };

        for mount in former.mounts.iter().filter(|mount| !is_shared(mount)) {
            let has_store = self.mounts.iter().any(|own| own.store == mount.store);
            if has_store && self.has_same_program(former) || self.has_at_same_path(mount) {
                return Some(match mount.store {
                    Store::Volume { name, .. } => format!("volume {name}"),
                    Store::Folder(path) => format!("the folder {path}"),
                    Store::VolumesOf(source) => format!("the volumes of {source}"),
                });
            }
        }
        None
    }

    fn has_at_same_path(&self, mount: &WrittenMount<'_>) -> bool {
        self.mounts.iter().any(|own| own.store == mount.store && own.target == mount.target)
    }

    fn has_same_program(&self, other: &Self) -> bool {
        let is_same_build = self.spec.build.is_some() && self.spec.build == other.spec.build;
        is_same_build || repository(&self.spec.image) == repository(&other.spec.image)
    }
}

/// The name of an image without its tag and digest.
pub(crate) fn repository(image: &str) -> &str {
    let name = image.split('@').next().unwrap_or(image);
    match name.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => repository,
        _ => name,
    }
}
