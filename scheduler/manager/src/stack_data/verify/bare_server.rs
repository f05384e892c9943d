//! Whether a backup is enough for a bare server. The copy of a verification runs on the present nodes, which have much more.

use std::collections::BTreeSet;

use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::snapshot::step::Step;
use orch_core::{SnapshotContent, StackSnapshot};
use orch_notice::{self as notice, Notice};
use orch_spec::model::{MountSource, StackSpec, VolumeSpec};

use super::failed;
use crate::stack_data::Repository;
use crate::stack_data::backup_images::{further_images, is_needed, without_registry};
use crate::stack_data::document::Extras;

/// Every host has its own files at these paths.
const SYSTEM_PATHS: [&str; 9] =
    ["/dev", "/proc", "/sys", "/run", "/var/run", "/etc/localtime", "/etc/timezone", "/etc/os-release", "/lib/modules"];

/// A warning for each thing that a person must give a new server.
pub(super) fn needs(snapshot: &StackSnapshot, extras: &Extras) -> Vec<Notice> {
    let content = &snapshot.content;
    let mut warnings = Vec::new();

    if extras.stored_images.is_none() {
        let text = notice::backup_without_images();
        warnings.push(text.to_owned());
        if content.sent_files().any(|name| !extras.sent_files.contains(name)) {
            let text = notice::backup_without_sent_files();
            warnings.push(text.to_owned());
        }
    }

    for path in host_paths(snapshot) {
        warnings.push(notice::new_server_needs_files(&path));
    }
    for path in required_paths(snapshot) {
        warnings.push(notice::new_server_needs_path(&path));
    }

    for (kind, objects) in [("secret", &content.spec.secrets), ("config", &content.spec.configs)] {
        for object in objects.values().filter(|object| object.external && object.content.is_none()) {
            warnings.push(notice::new_server_needs_object(&kind, &object.name));
        }
    }
    for network in content.spec.networks.values().filter(|network| network.external) {
        warnings.push(notice::new_server_needs_network(&network.name));
    }

    for (name, service) in &content.spec.services {
        let keys: BTreeSet<&str> =
            service.deploy.placement.constraints.iter().map(|constraint| constraint.key.as_str()).collect();
        for key in keys.into_iter().filter(|key| *key != "node.role" && *key != "node.platform.os") {
            warnings.push(notice::new_server_needs_label(&name, &key));
        }
    }
    warnings
}

/// The paths of the host that services read, and that the backup lacks. The snapshot itself names the writable ones.
pub(crate) fn host_paths(snapshot: &StackSnapshot) -> BTreeSet<&String> {
    let content = &snapshot.content;
    let excluded = content.spec.snapshot_policy().exclude;
    let folders = snapshot.parts.iter().filter(|part| part.is_folder()).map(|part| part.name.as_str());
    let provided: Vec<&str> = folders.chain(SYSTEM_PATHS).chain(excluded.iter().map(String::as_str)).collect();

    let mut paths = BTreeSet::new();
    for mount in content.spec.services.values().flat_map(|service| &service.volumes) {
        if let MountSource::Bind { path, .. } = &mount.source
            && path != "/"
            && !content.skipped.contains_key(path)
            && !provided.iter().any(|folder| is_in(path, folder))
        {
            paths.insert(path);
        }
    }
    paths
}

/// The paths without which a container does not start, and that [`host_paths`] lacks because no backup is meant to have their files.
fn required_paths(snapshot: &StackSnapshot) -> BTreeSet<&String> {
    let spec = &snapshot.content.spec;
    let named = host_paths(snapshot);

    let mut paths = BTreeSet::new();
    for mount in spec.services.values().flat_map(|service| &service.volumes) {
        let Some(path) = required_path(spec, &mount.source) else { continue };
        let is_restored = snapshot.parts.iter().any(|part| part.is_folder() && is_in(path, &part.name));
        if !named.contains(path) && !is_restored {
            paths.insert(path);
        }
    }
    paths
}

/// The path of the host that must exist before a mount is made, unless every host has it.
fn required_path<'s>(spec: &'s StackSpec, source: &'s MountSource) -> Option<&'s String> {
    match source {
        MountSource::Bind { path, create_host_path: false, .. } => {
            let is_usual = path == "/" || SYSTEM_PATHS.iter().any(|folder| is_in(path, folder));
            (!is_usual).then_some(path)
        }
        MountSource::Volume { name: Some(key), .. } => {
            let options = &spec.volumes.get(key)?.driver_opts;
            let disk = options.get("device").filter(|device| device.starts_with("/dev/"));
            VolumeSpec::bound_folder(options).or(disk)
        }
        _ => None,
    }
}

fn is_in(path: &str, folder: &str) -> bool {
    std::path::Path::new(path).starts_with(folder)
}

/// The images that a restore needs, and for which a backup has neither the files nor a registry.
fn lacking_images(content: &SnapshotContent, extras: &Extras) -> BTreeSet<String> {
    let Some(stored) = &extras.stored_images else { return BTreeSet::new() };
    let of_services =
        without_registry(content).into_iter().filter(|image| !stored.contains(image)).map(|image| image.name);
    let further = further_images(content).into_iter().filter(|name| stored.iter().all(|image| image.name != **name));
    let sent = content.sent_files().filter(|name| !extras.sent_files.contains(name));
    of_services.chain(further.chain(sent).cloned()).filter(|name| is_needed(content, name)).collect()
}

impl Repository<'_> {
    /// Reads the images of the backup that was found last, and asks the registries for the others. Returns warnings.
    pub(super) async fn check_images(
        &self,
        backup: &str,
        snapshot: &StackSnapshot,
    ) -> Result<Vec<Notice>, ErrorDetail> {
        let content = &snapshot.content;
        let lacking: Vec<_> = lacking_images(content, &self.extras).into_iter().collect();
        if !lacking.is_empty() {
            let text = format!("backup {} lacks images that no registry has: {}", snapshot.name, lacking.join(", "));
            return Err(failed(text).with_hint("`orch up` provides them again; then make a new backup"));
        }

        self.fetch_sent_files(backup, snapshot, true).await?;
        self.fetch_images(backup, content, true).await?;
        let mut warnings = Vec::new();
        if self.extras.stored_images.is_none() {
            return Ok(warnings);
        }

        self.job.begin("asking the registries for the images");
        let used = content.images.iter().filter(|(service, _)| content.replicas.get(*service) != Some(&0));
        let references: BTreeSet<_> = used.filter_map(|(_, id)| content.digests.get(id)).collect();
        for reference in references {
            let find = Step::FindInRegistry { reference: reference.clone() };
            let Err(error) = self.data.step::<()>(self.job, self.data.own_node(), &find).await else { continue };
            if error.code != ErrorCode::Unauthenticated {
                let text =
                    format!("a new server cannot pull {reference} for backup {}: {}", snapshot.name, error.message);
                return Err(
                    failed(text).with_hint("if the registry has lost the image, `orch image push` sends it again")
                );
            }
            warnings.push(notice::new_server_needs_login(&reference));
        }
        Ok(warnings)
    }
}
