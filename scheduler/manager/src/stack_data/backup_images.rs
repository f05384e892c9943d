//! The images that no registry has, in the backups of a stack: built, loaded and imported ones.
//!
//! A backup also has the images that services mount or use in `pre_start` steps. The stack knows those only by name, so a
//! snapshot asks the containers for their IDs.

use std::collections::{BTreeMap, BTreeSet};

use axum::body::to_bytes;
use orch_api::error::ErrorDetail;
use orch_api::inspect::{ContainerDetails, Mount, MountKind};
use orch_api::routes;
use orch_api::snapshot::step::{BackupImage, RepositoryAction, RepositoryAnswer, RepositoryJob, Step};
use orch_core::{Initiator, NodeState, SnapshotContent, State};
use orch_notice::{self as notice, Notice};
use orch_spec::id::NodeId;
use orch_spec::model::{MountSource, ServiceSpec};
use orch_spec::sent_files;
use orch_spec::task::TaskState;

use super::Data;
use super::backup::Repository;
use super::document::StoredImage;
use super::host_paths::NODE_TIMEOUT;
use crate::control::request;
use crate::http::refused::MAX_JSON_BYTES;

/// The images of services for which a backup names no registry.
pub(super) fn without_registry(content: &SnapshotContent) -> BTreeSet<StoredImage> {
    let mut images = BTreeSet::new();
    for (service, id) in content.images.iter().filter(|(_, id)| !id.is_empty() && !content.digests.contains_key(*id)) {
        if let Some(spec) = content.spec.services.get(service) {
            images.insert(StoredImage { id: id.clone(), name: spec.image.clone() });
        }
    }
    images
}

/// The names of the images that services use beside their own, without those of sent files.
pub(super) fn further_images(content: &SnapshotContent) -> BTreeSet<&String> {
    let all = content.spec.services.values().flat_map(ServiceSpec::further_images);
    all.filter(|name| !sent_files::is_image(name)).collect()
}

/// Whether a service that has containers uses an image of this name.
pub(super) fn is_needed(content: &SnapshotContent, name: &String) -> bool {
    let used = content.spec.services.iter().filter(|(service, _)| content.replicas.get(*service) != Some(&0));
    used.flat_map(|(_, service)| service.further_images().chain([&service.image])).any(|image| image == name)
}

/// Where a container has mounted an image.
struct ImageMount {
    node: NodeId,
    container: String,
    target: String,
}

/// The mount that shows best which image a name means in this version of a stack.
fn mount_of(state: &State, stack: &str, content: &SnapshotContent, name: &str) -> Option<ImageMount> {
    let mut mounts = Vec::new();
    for task in state.stack_tasks(stack).filter(|task| task.is_replica() && !task.status.container.is_empty()) {
        let Some(node) = &task.node else { continue };
        if state.nodes.get(node).is_none_or(|node| node.state != NodeState::Ready) {
            continue;
        }

        let spec = &*state.revision(task.revision).spec;
        let mount = spec
            .volumes
            .iter()
            .find(|mount| matches!(&mount.source, MountSource::Image { image, .. } if image == name));
        let Some(mount) = mount else { continue };

        let is_of_this_version = content.spec.services.get(&task.service) == Some(spec);
        let rank = (is_of_this_version, task.status.state == TaskState::Running);
        let container = task.status.container.clone();
        mounts.push((rank, ImageMount { node: node.clone(), container, target: mount.target.clone() }));
    }

    mounts.into_iter().max_by_key(|(rank, _)| *rank).map(|(_, mount)| mount)
}

impl Data {
    /// The IDs of the further images of a stack, by name: the one that a container mounts, or else the one that a new container would get.
    pub(super) async fn identify_further_images(
        &self,
        stack: &str,
        content: &SnapshotContent,
    ) -> BTreeMap<String, String> {
        let mut ids = BTreeMap::new();
        for name in further_images(content) {
            let find = async {
                match self.mounted_image(stack, content, name).await {
                    Some(id) => Some(id),
                    None => self.essentials(name).await.map(|(id, _)| id),
                }
            };
            let id = tokio::time::timeout(NODE_TIMEOUT, find).await.unwrap_or_default();
            ids.extend(id.map(|id| (name.clone(), id)));
        }
        ids
    }

    async fn mounted_image(&self, stack: &str, content: &SnapshotContent, name: &str) -> Option<String> {
        let ImageMount { node, container, target } = self.read(|state| mount_of(state, stack, content, name))?;
        let call = routes::INSPECT_CONTAINER.with([container.as_str()], &()).into_raw();
        let body = to_bytes(self.ask(&node, call, None).await.ok()?, MAX_JSON_BYTES).await.ok()?;
        let details: ContainerDetails = serde_json::from_slice(&body).ok()?;

        let is_at_target = |mount: &Mount| std::path::Path::new(&mount.target) == std::path::Path::new(&target);
        let MountKind::Image { image_id, .. } = details.config.mounts.into_iter().find(is_at_target)?.kind else {
            return None;
        };
        Some(image_id)
    }
}

impl Repository<'_> {
    async fn move_images(
        &self,
        action: RepositoryAction,
        images: Vec<BackupImage>,
    ) -> Result<RepositoryAnswer, ErrorDetail> {
        let job = RepositoryJob::new(self.access.clone(), self.id.clone(), action);
        self.data.step(self.job, self.data.own_node(), &Step::Images { job: Box::new(job), images }).await
    }

    /// The images for a backup that this node has or could fetch. Also returns a warning for each other one that a restore needs.
    pub(super) async fn gather_images(
        &self,
        content: &SnapshotContent,
    ) -> Result<(Vec<StoredImage>, Vec<Notice>), ErrorDetail> {
        let mut wanted = without_registry(content);
        let mut lacking = BTreeSet::new();
        for name in further_images(content) {
            let id = match content.further_images.get(name) {
                Some(id) => Some(id.clone()),
                // The snapshots of former versions have only the name.
                None => self.data.essentials(name).await.map(|(id, _)| id),
            };
            match id {
                Some(id) => wanted.insert(StoredImage { id, name: name.clone() }),
                None => lacking.insert(name.clone()),
            };
        }

        let mut gathered = Vec::new();
        for image in wanted {
            let fetch = Step::FetchImages { ids: vec![image.id.clone()] };
            if self.data.step(self.job, self.data.own_node(), &fetch).await? {
                gathered.push(image);
            } else {
                lacking.insert(image.name);
            }
        }

        lacking.retain(|name| is_needed(content, name));
        let warning = |name| notice::backup_lacks_image(&name);
        Ok((gathered, lacking.into_iter().map(warning).collect()))
    }

    /// Stores gathered images as a further volume of a backup.
    pub(super) async fn store_images(
        &self,
        stack: &str,
        images: &[StoredImage],
    ) -> Result<RepositoryAnswer, ErrorDetail> {
        if images.is_empty() {
            return Ok(RepositoryAnswer::default());
        }
        self.job.begin("sending images");
        let images = images.iter().map(|image| BackupImage { id: image.id.clone(), ..BackupImage::default() });
        self.move_images(RepositoryAction::Store { stack: stack.to_owned() }, images.collect()).await
    }

    /// Takes the images that no node has from the backup that was found last. `reads_all`: all are read and checked.
    pub(super) async fn fetch_images(
        &self,
        backup: &str,
        content: &SnapshotContent,
        reads_all: bool,
    ) -> Result<(), ErrorDetail> {
        let Some(stored) = self.extras.stored_images.as_ref().filter(|images| !images.is_empty()) else {
            return Ok(());
        };

        let known = self.data.images().await?;
        let further = further_images(content);
        let mut images = Vec::new();
        for StoredImage { id, name } in stored {
            // A name that a node has stays with its present image.
            let gets_name = self.may_name(name) && self.data.essentials(name).await.is_none();
            let lacks_name = gets_name && further.contains(name);
            let is_present = known.iter().any(|image| image.id == *id) && !lacks_name;
            let has_platform = |service: &ServiceSpec| service.image == *name && service.platform.is_some();
            images.push(BackupImage {
                id: id.clone(),
                name: gets_name.then(|| name.clone()),
                is_present,
                any_platform: further.contains(name) || content.spec.services.values().any(has_platform),
            });
        }

        images.retain(|image| reads_all || !image.is_present);
        if !images.is_empty() {
            self.job.begin("fetching images");
            self.move_images(RepositoryAction::Fetch { backup: backup.to_owned() }, images).await?;
        }
        Ok(())
    }

    /// A bound client can forge the backups in its repository, and must not name the images of others by them.
    fn may_name(&self, image: &str) -> bool {
        if !self.is_bound {
            return true;
        }

        let initiator = request::initiator();
        let Some(Initiator::Client(client)) = &initiator else { return false };
        self.data.read(|state| {
            state.is_bound(initiator.as_ref()).unwrap_or(false) && state.check_image_name(client, image).is_ok()
        })
    }
}
