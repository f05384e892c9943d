//! Stand-ins: a container that does not run cannot be entered, so an idle one with its files and settings takes its place.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use super::{Engine, EngineError, Inner};
use crate::config::{
    ContainerConfig, ContainerId, InjectedFile, Logging, MountKind, Namespaces, ProcessConfig, Share, UserNamespace,
};
use crate::storage::StorageKind;
use crate::sys::reaper;

impl Engine {
    /// Creates a stand-in for a container, with these secrets, configs and caller data. It has the original's mounts, and changes to its other
    /// files are its own. It is removed with the original at the latest.
    ///
    /// # Errors
    /// As [`Engine::create`].
    pub fn create_stand_in(
        &self,
        original: &ContainerId,
        id: ContainerId,
        files: Vec<InjectedFile>,
        caller: serde_json::Value,
    ) -> Result<(), EngineError> {
        let container = self.inner.container(original)?;
        // The original must not go before the stand-in is known.
        let _operation = container.operation.lock();
        let config = container.config();
        let mut layers = match self.inner.storage.kind {
            StorageKind::Overlay => self.inner.layers(&config)?,
            StorageKind::Copy => Vec::new(),
        };
        layers.push(container.directory.join("upper"));
        self.inner.create(ContainerConfig { files, caller, ..stand_in(&config, id, layers) })
    }

    /// Removes all stand-ins: their sessions have ended with the former agent.
    pub fn remove_stand_ins(&self) {
        self.inner.remove_stand_ins(None);
    }
}

impl Inner {
    /// Removes the stand-ins of one container, or of all.
    pub(super) fn remove_stand_ins(self: &Arc<Self>, of: Option<&ContainerId>) {
        for config in self.all().iter().map(|container| container.config()) {
            let is_meant = config.stand_in_for.as_ref().is_some_and(|its| of.is_none_or(|id| id == its));
            if is_meant
                && let Err(error) = self.remove(&config.id, true, false)
                && !matches!(error, EngineError::NotFound { .. })
            {
                tracing::warn!(container = config.name, error = crate::chain(&error), "failed to remove a stand-in");
            }
        }
    }
}

/// It leaves out what may have kept the original from starting: devices, kernel parameters, missing folders, other containers' namespaces.
fn stand_in(original: &ContainerConfig, id: ContainerId, layers: Vec<PathBuf>) -> ContainerConfig {
    let alone = |share: &Share| if matches!(share, Share::Container(_)) { Share::Private } else { share.clone() };
    let mut mounts = original.mounts.clone();
    mounts.retain(|mount| !matches!(&mount.kind, MountKind::Bind { source, .. } if !source.exists()));
    for mount in &mut mounts {
        if let MountKind::Volume { nocopy, .. } = &mut mount.kind {
            *nocopy = true;
        }
    }
    let spaces = &original.namespaces;
    ContainerConfig {
        name: format!("{}-debug-{}", original.name, id.short()),
        id,
        layers: Some(layers),
        process: ProcessConfig {
            args: vec![reaper::IDLE.to_string_lossy().into_owned()],
            // The original's user may not exist.
            user: String::new(),
            tty: false,
            stdin_open: false,
            ..original.process.clone()
        },
        hostname: if original.hostname.is_empty() { original.id.short().to_owned() } else { original.hostname.clone() },
        namespaces: Namespaces {
            network: spaces.network.clone(),
            pid: Share::Private,
            ipc: alone(&spaces.ipc),
            uts: alone(&spaces.uts),
            cgroup: alone(&spaces.cgroup),
        },
        user_namespace: original.user_namespace.ids().map_or(UserNamespace::Host, |_| UserNamespace::Auto),
        mounts,
        devices: Vec::new(),
        cdi_devices: Vec::new(),
        sysctls: BTreeMap::new(),
        init: true,
        logging: Logging { none: true, ..Logging::default() },
        labels: BTreeMap::new(),
        stand_in_for: Some(original.id.clone()),
        auto_remove: false,
        ephemeral: true,
        lease: None,
        ..original.clone()
    }
}
