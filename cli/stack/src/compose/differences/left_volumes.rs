//! A new container continues the anonymous volumes that `down` or `rm` has left. Compose starts empty, so under its name orch says that.

use std::collections::BTreeSet;

use orch_api::client::Client;
use orch_api::control::{ApplyRequest, ApplyResponse, OperationAction};
use orch_api::query::ImageQuery;
use orch_api::routes;
use orch_console::printer;
use orch_notice as notice;
use orch_spec::model::{MountSource, ServiceSpec};
use orch_spec::task::anonymous_volume;

/// The anonymous volumes of the connected node that no container had before a request.
pub(crate) struct LeftVolumes(BTreeSet<String>);

impl LeftVolumes {
    /// Asks before the request is sent: afterwards, a new volume looks the same.
    pub(super) async fn before(client: &Client, request: &ApplyRequest) -> Self {
        if request.options.renew_anonymous_volumes {
            return Self(BTreeSet::new());
        }
        let volumes = client.call(&routes::NODE_VOLUMES, [], &()).await.unwrap_or_default();
        Self(volumes.into_iter().filter(|it| it.anonymous && it.used_by.is_empty()).map(|it| it.name).collect())
    }

    /// Names those that the new containers of the plan get.
    pub(super) async fn warn_of_reuse(&self, client: &Client, request: &ApplyRequest, response: &ApplyResponse) {
        if self.0.is_empty() {
            return;
        }
        let stack = &request.spec.name;
        for (name, service) in &request.spec.services {
            let operations = response.plan.operations.iter();
            let created = operations.filter(|it| it.action == OperationAction::Create && it.service == *name);
            let slots: Vec<u32> = created.filter_map(|it| slot_of(service, &it.resource)).collect();
            if slots.is_empty() {
                continue;
            }
            let mut paths = anonymous_paths(client, service).await;
            paths.retain(|path| {
                slots.iter().any(|slot| self.0.contains(&anonymous_volume(None, stack, name, *slot, path)))
            });
            if !paths.is_empty() {
                let paths = Vec::from_iter(paths).join(", ");
                printer::say(notice::anonymous_volume_reused(&name, &paths));
            }
        }
    }
}

/// The number of a new replica, from its name: a dry run creates no task that would tell it.
fn slot_of(service: &ServiceSpec, resource: &str) -> Option<u32> {
    let name = resource.strip_prefix("container ")?;
    if service.container_name.is_some() { Some(1) } else { name.rsplit(['-', '_']).next()?.parse().ok() }
}

/// Where a service has anonymous volumes: by its file, and by its image unless the file mounts something else there.
async fn anonymous_paths(client: &Client, service: &ServiceSpec) -> BTreeSet<String> {
    let image = client.call(&routes::INSPECT_IMAGE, [], &ImageQuery::new(&service.image)).await.unwrap_or_default();
    let plain = |path: &str| path.trim_end_matches('/').to_owned();
    let mut paths: BTreeSet<String> = orch_api::volume::declared_by_image(&image).map(|path| plain(path)).collect();
    for mount in &service.volumes {
        if matches!(mount.source, MountSource::Volume { name: None, .. }) {
            paths.insert(plain(&mount.target));
        } else {
            paths.remove(&plain(&mount.target));
        }
    }
    paths
}
