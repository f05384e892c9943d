//! Two services of a stack that are one database under two names, as after a rename: the same program has the same data at the same path.
//! They must never run at the same time. PostgreSQL's lock file does not see into another container.

use orch_spec::model::{MountSource, ServiceSpec};

use crate::state::State;

impl State {
    /// The volume or folder that both services write to, if they are such twins.
    pub(crate) fn store_of_twins<'s>(
        &self,
        stack: &str,
        one: &'s ServiceSpec,
        other: &ServiceSpec,
    ) -> Option<&'s String> {
        let is_same_build = one.build.is_some() && one.build == other.build;
        if !is_same_build && repository(&one.image) != repository(&other.image) {
            return None;
        }

        for mount in one.volumes.iter().filter(|mount| !mount.read_only) {
            let mut written = other.volumes.iter().filter(|its| !its.read_only);
            if !written.any(|its| its.target == mount.target && its.source == mount.source) {
                continue;
            }
            match &mount.source {
                MountSource::Volume { name: Some(key), .. } => return Some(key),
                MountSource::Bind { path, .. } if self.is_data_folder(stack, path) => return Some(path),
                _ => {}
            }
        }
        None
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
