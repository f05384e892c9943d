//! Two services of a stack that may be one database under two names, as after a rename. They must never run at the same time: PostgreSQL's
//! lock file does not see into another container.

use orch_spec::model::{MountSource, MountSpec, ServiceSpec};

use crate::state::State;

/// A volume or a folder with data to which two services write.
struct CommonStore<'s> {
    /// Its key or path.
    name: &'s String,
    has_same_target: bool,
}

impl State {
    /// Whether two services write to the same volume or folder with data.
    pub(crate) fn have_common_store(&self, stack: &str, one: &ServiceSpec, other: &ServiceSpec) -> bool {
        !self.common_stores(stack, one, other).is_empty()
    }

    /// The common store of two services, if they have the same program or mount it at the same path. An upgrade changes one of the two:
    /// `postgres` to `postgis`, or the path with PostgreSQL 18.
    pub(crate) fn store_of_twins<'s>(
        &self,
        stack: &str,
        one: &'s ServiceSpec,
        other: &ServiceSpec,
    ) -> Option<&'s String> {
        let stores = self.common_stores(stack, one, other);
        let store = stores.iter().find(|store| store.has_same_target || is_same_program(one, other))?;
        Some(store.name)
    }

    /// Whether a release has had two services with a common store, so that they are meant to share it.
    pub(crate) fn were_meant_to_share(&self, stack: &str, one: &str, other: &str) -> bool {
        for release in self.releases.get(stack).into_iter().flat_map(|releases| &releases.kept) {
            let spec_of = |name: &str| release.services.get(name).map(|version| &self.revision(version.revision).spec);
            if let (Some(one), Some(other)) = (spec_of(one), spec_of(other))
                && self.have_common_store(stack, one, other)
            {
                return true;
            }
        }
        false
    }

    fn common_stores<'s>(&self, stack: &str, one: &'s ServiceSpec, other: &ServiceSpec) -> Vec<CommonStore<'s>> {
        let mut stores = Vec::new();
        for mount in written_mounts(one) {
            let name = match &mount.source {
                MountSource::Volume { name: Some(key), .. } => key,
                MountSource::Bind { path, .. } if self.is_data_folder(stack, path) => path,
                _ => continue,
            };
            for its in written_mounts(other).filter(|its| is_same_store(&its.source, &mount.source)) {
                stores.push(CommonStore { name, has_same_target: its.target == mount.target });
            }
        }
        stores
    }
}

fn written_mounts(spec: &ServiceSpec) -> impl Iterator<Item = &MountSpec> {
    spec.volumes.iter().filter(|mount| !mount.read_only)
}

/// Options such as `nocopy` make no other store.
fn is_same_store(one: &MountSource, other: &MountSource) -> bool {
    match (one, other) {
        (MountSource::Volume { name, subpath, .. }, MountSource::Volume { name: its, subpath: its_subpath, .. }) => {
            name == its && subpath == its_subpath
        }
        (MountSource::Bind { path, .. }, MountSource::Bind { path: its, .. }) => path == its,
        _ => false,
    }
}

fn is_same_program(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let is_same_build = one.build.is_some() && one.build == other.build;
    is_same_build || repository(&one.image) == repository(&other.image)
}

/// The name of an image without its tag and digest.
pub(crate) fn repository(image: &str) -> &str {
    let name = image.split('@').next().unwrap_or(image);
    match name.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => repository,
        _ => name,
    }
}
