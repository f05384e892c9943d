//! Unmounts the file systems of volumes that are no longer in use.

use super::{Engine, Inner};
use crate::config::MountKind;
use crate::holds::Holder;

impl Engine {
    /// Unmounts the file systems of volumes whose last container has exited. Failures are retried by the next call.
    pub fn release_volumes(&self) {
        self.inner.release_volumes();
    }
}

impl Inner {
    pub(crate) fn release_volumes(&self) {
        self.volumes.unmount_unused(|name| self.active_user(name).is_some());
    }

    /// A container that mounts this volume and runs, or is being started.
    pub(super) fn active_user(&self, name: &str) -> Option<Holder> {
        self.all().iter().find_map(|container| {
            let config = container.config();
            let mounts =
                config.mounts.iter().any(|it| matches!(&it.kind, MountKind::Volume { name: its, .. } if its == name));
            let busy = || container.operation.is_locked();
            (mounts && (busy() || container.state().phase.is_alive())).then(|| config.holder())
        })
    }
}
