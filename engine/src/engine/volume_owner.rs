//! An empty volume of root goes to the user of the first container that may write to it.

use super::{EngineError, Inner};
use crate::config::{ContainerConfig, MountKind};
use crate::privilege::Privilege;
use crate::runtime::{self, PrepareContext};

impl Inner {
    /// Gives a container's new volumes to its user.
    pub(super) fn give_volumes(&self, config: &ContainerConfig, context: &PrepareContext) -> Result<(), EngineError> {
        let privilege = Privilege::current();
        let acts_as_root = privilege.has_one_id() || config.keeps_id && privilege.is_in_user_namespace;
        if config.process.user.is_empty() || acts_as_root {
            return Ok(());
        }
        for name in written_volumes(config).filter(|name| self.volumes.is_unclaimed(name)) {
            // The start reports a user that does not exist.
            let Ok((uid, gid)) = runtime::user_of(config, context) else { return Ok(()) };
            if uid != 0 && privilege.missing_id(uid, &[gid]).is_none() && !self.must_stay_roots(name) {
                self.volumes.give(name, (uid, gid))?;
            }
        }
        Ok(())
    }

    /// Whether a container writes to the volume that could not do so under another owner.
    fn must_stay_roots(&self, volume: &str) -> bool {
        let writes = |config: &ContainerConfig| written_volumes(config).any(|name| name == volume);
        self.volume_users(volume).iter().any(|user| writes(&user.config) && runtime::is_plain_root(&user.config))
    }
}

/// The volumes to whose top folder a container may write.
fn written_volumes(config: &ContainerConfig) -> impl Iterator<Item = &str> {
    config.mounts.iter().filter(|mount| !mount.read_only).filter_map(|mount| match &mount.kind {
        MountKind::Volume { name, subpath, .. } if subpath.is_empty() => Some(name.as_str()),
        _ => None,
    })
}
