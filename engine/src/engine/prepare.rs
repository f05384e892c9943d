//! Turns a container's configuration into the start plan for its shim.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::files::chown_to_user;
use super::{Container, EngineError, FilesError, Inner, PartError};
use crate::config::{ContainerConfig, ContainerId, MountKind, Share};
use crate::copy::stopped::Stopped;
use crate::files::io_error::IoError;
use crate::image_files::origin::Origin;
use crate::lease::HostLease;
use crate::runtime::cdi::Registry;
use crate::runtime::{self, DeviceEdits, Identity, LaunchPlan, PrepareContext};

impl Inner {
    /// Compiles the start plan.
    pub(super) fn prepare(&self, container: &Container, config: &ContainerConfig) -> Result<Vec<u8>, EngineError> {
        let mut context = self.context(container, config)?;
        context.edits = self.device_edits(config)?;
        context.profile = self.profiles.choose(&config.apparmor, config.privileged)?;
        let plan = runtime::prepare(config, &context)?;
        if !plan.hooks.is_empty() {
            write_oci_configuration(&context.bundle, &plan)?;
        }
        if let Some(files) = &context.files {
            // The user's ids come from the image's passwd.
            chown_to_user(config, files, (plan.process.uid, plan.process.gid))?;
        }
        postcard::to_vec(&plan).map_err(|e| EngineError::Invalid(format!("cannot encode the start plan: {e}")))
    }

    /// The file of the host's lease.
    pub(super) fn lease_path(&self) -> PathBuf {
        HostLease::path(&self.config.run_dir, &self.boot_id)
    }

    /// The edits of a container's CDI devices.
    pub(super) fn device_edits(&self, config: &ContainerConfig) -> Result<DeviceEdits, EngineError> {
        if config.cdi_devices.is_empty() {
            return Ok(DeviceEdits::default());
        }
        Ok(Registry::read(&self.config.cdi_folders).edits(&config.cdi_devices)?)
    }

    /// The file system of a stopped container, as its next start would mount it.
    pub(crate) fn stopped(&self, container: &Container) -> Result<Stopped, EngineError> {
        let mut config = (*container.config()).clone();
        let context = match self.context(container, &config) {
            // Secrets and configs, kept in memory, are missing after a restart of the host; everything else is available.
            Err(EngineError::Part(PartError::Files(FilesError::Missing { .. }))) => {
                config.files.clear();
                self.context(container, &config)?
            }
            other => other?,
        };
        Ok(Stopped {
            mounts: runtime::mounts_of_stopped(&config, &context)?,
            lower: context.lower.into_iter().chain(context.init_layer).collect(),
            upper: context.upper,
            work: context.work,
            scratch: context.mountpoint,
            read_only: config.read_only,
        })
    }

    /// The lower directories of a container. Missing layers of its image are unpacked.
    pub(super) fn layers(&self, config: &ContainerConfig) -> Result<Vec<PathBuf>, EngineError> {
        match &config.layers {
            Some(layers) => Ok(layers.clone()),
            None => Ok(self.images.0.resolve(&config.image_id)?.layers),
        }
    }

    /// Gathers the inputs of a start. Before the first one, it fills empty volumes from the image, and gives new ones to the user.
    pub(super) fn context(
        &self,
        container: &Container,
        config: &ContainerConfig,
    ) -> Result<PrepareContext, EngineError> {
        let layers = self.layers(config)?;
        let mountable = |layers: &[PathBuf]| {
            self.storage.mountable(layers).map_err(IoError::on("merge an image's layers in", &self.config.data_dir))
        };
        let (mut volumes, mut images) = (BTreeMap::new(), BTreeMap::new());
        for mount in &config.mounts {
            match &mount.kind {
                MountKind::Volume { name, nocopy, subpath } => {
                    let data = self.volumes.data(name)?;
                    self.volumes.mount(name)?;
                    self.await_replacement(name);
                    if !nocopy && !self.volumes.has_run_with(name, container.state().started_at)? {
                        let is_shared = || self.volume_users(name).iter().any(|user| user.config.id != config.id);
                        let image = || self.images.0.find(&config.image_id).ok();
                        let origin = || Some(Origin::new(config, &image()?, &mount.target));
                        self.volumes.copy_up(
                            (name, subpath),
                            &mountable(&layers)?,
                            &mount.target,
                            origin,
                            is_shared,
                        )?;
                    }
                    volumes.insert(name.clone(), data);
                }
                MountKind::Image { image_id, .. } => {
                    images.insert(image_id.clone(), mountable(&self.images.0.resolve(image_id)?.layers)?);
                }
                MountKind::Bind { .. } | MountKind::Layers { .. } | MountKind::Tmpfs { .. } => {}
            }
        }
        let generated = self.generate(config)?;
        // A copy has all layers in it.
        let is_overlay = self.storage.kind == crate::storage::StorageKind::Overlay;
        let context = PrepareContext {
            instance: self.config.instance.clone(),
            lower: if is_overlay { layers } else { Vec::new() },
            init_layer: is_overlay.then(|| self.data.init_layer.clone()),
            upper: container.directory.join("upper"),
            work: container.directory.join("work"),
            mountpoint: self.config.run_dir.join("root"),
            hosts: generated.hosts,
            resolv_conf: generated.resolv_conf,
            hostname: generated.hostname,
            files: generated.files,
            volumes,
            images,
            containers: self.shared_containers(config),
            layout: self.layout.clone(),
            edits: DeviceEdits::default(),
            bundle: self.generated_dir(&config.id),
            lease: self.lease_path(),
            profile: None,
        };
        self.give_volumes(config, &context)?;
        Ok(context)
    }

    /// The running containers whose namespaces this one joins. Preparing fails for one that is missing here.
    fn shared_containers(&self, config: &ContainerConfig) -> BTreeMap<ContainerId, Identity> {
        let spaces = &config.namespaces;
        let shares = [&spaces.pid, &spaces.ipc, &spaces.uts, &spaces.cgroup];
        let ids = shares.into_iter().filter_map(|share| if let Share::Container(id) = share { Some(id) } else { None });
        ids.filter_map(|id| {
            let state = self.container(id).ok()?.state();
            state.phase.is_alive().then(|| (id.clone(), Identity { pid: state.pid, start_time: state.start_time }))
        })
        .collect()
    }
}

/// Device hooks read the path of the container's root file system from `config.json`.
fn write_oci_configuration(bundle: &Path, plan: &LaunchPlan) -> Result<(), EngineError> {
    let path = bundle.join("config.json");
    std::fs::write(&path, runtime::oci_configuration(plan).to_string()).map_err(IoError::on("write", &path))?;
    Ok(())
}
