//! Volumes.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use orch_api::client::ClientError;
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::node::VolumeView;
use orch_api::placement::VolumeRemoval;
use orch_api::routes;
use orch_notice as notice;
use orch_spec::Holder;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::Docker;
use crate::body::{self, Query};
use crate::container::record::project_labels;
use crate::filter::{Filters, name_matches};
use crate::refusal::{Answer, Refusal};
use crate::version::Version;

/// The label of a volume that was created without a name.
const ANONYMOUS: &str = "com.docker.volume.anonymous";
const FILTERS: &[&str] = &["dangling", "driver", "label", "name"];

/// The body of `POST /volumes/create`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct CreateRequest {
    name: String,
    driver: String,
    driver_opts: BTreeMap<String, String>,
    labels: BTreeMap<String, String>,
    cluster_volume_spec: Option<Value>,
}

pub(crate) fn document(volume: &VolumeView) -> Value {
    json!({
        "Name": volume.name,
        "Driver": volume.driver,
        "Mountpoint": volume.mountpoint,
        "CreatedAt": volume.created_at,
        "Labels": if volume.labels.is_empty() { Value::Null } else { json!(volume.labels) },
        "Scope": "local",
        "Options": if volume.options.is_empty() { Value::Null } else { json!(volume.options) },
    })
}

impl Docker {
    /// The volumes of this node; those of stacks with Compose's labels.
    pub(crate) async fn volumes(&self) -> Answer<Vec<VolumeView>> {
        let mut volumes = self.orch.call(&routes::NODE_VOLUMES, [], &()).await?;
        let of_stacks = self.of_managers(&routes::VOLUMES).await?.unwrap_or_default();
        for volume in &mut volumes {
            if is_anonymous(volume) {
                volume.labels.insert(ANONYMOUS.to_owned(), String::new());
            }
            let Some(known) = of_stacks.iter().find(|known| known.name == volume.name) else { continue };
            volume.labels.extend(known.labels.clone());
            if !known.stack.is_empty() {
                volume.labels.extend(project_labels(&known.stack, "volume", &known.key));
            }
        }
        Ok(volumes)
    }

    fn volume_event(&self, action: &str, name: &str) {
        self.events.record("volume", action, name, BTreeMap::from([("driver".to_owned(), "local".to_owned())]));
    }

    /// The node decides as for a prune, which spares the data of other nodes. But as in Docker, a service without containers holds nothing.
    async fn remove_unused_volume(&self, name: &str) -> Result<(), ClientError> {
        let query = orch_api::query::VolumeRemovalQuery { unless_kept: true, covered_by: None };
        let refusal = match self.orch.call(&routes::REMOVE_NODE_VOLUME, [name], &query).await {
            Err(ClientError::Refused(refusal)) if matches!(refusal.code, ErrorCode::InUse | ErrorCode::Conflict) => {
                refusal
            }
            removed => return removed,
        };
        let in_use = |holders: &[Holder]| Err(ErrorDetail { message: in_brackets(holders), ..refusal.clone() }.into());
        // A container, or a mount point in the volume.
        if refusal.code == ErrorCode::Conflict {
            let users = self.orch.call(&routes::NODE_VOLUME, [name], &()).await?.used_by;
            if users.is_empty() {
                return Err(ClientError::Refused(refusal));
            }
            return in_use(&Vec::from_iter(users.into_iter().map(Holder::Container)));
        }
        // Only the answer of a prune lists the other holders.
        let pruned = self.orch.prune_volumes([name.to_owned()].into()).await?;
        match pruned.kept.unwrap_or_default().get(name) {
            Some(holders) if are_services(holders) => {
                self.orch.remove_volume(name, &VolumeRemoval::All).await.map(drop)
            }
            Some(holders) => in_use(holders),
            None if !pruned.removed.is_empty() => Ok(()),
            None => Err(ClientError::Refused(refusal)),
        }
    }

    async fn remove_volume(&self, name: &str) -> Answer<()> {
        if let Err(refusal) = self.remove_unused_volume(name).await.map_err(Refusal::from) {
            return Err(match refusal.status {
                StatusCode::NOT_FOUND => {
                    let elsewhere = self.volume_elsewhere(name).await.map(|text| format!(" on this node; {text}"));
                    Refusal::not_found(format!("get {name}: no such volume{}", elsewhere.unwrap_or_default()))
                }
                StatusCode::CONFLICT => {
                    Refusal::conflict(format!("remove {name}: volume is in use - {}", refusal.message))
                }
                _ => refusal,
            });
        }
        self.volume_event("destroy", name);
        Ok(())
    }

    /// For a volume that this node lacks: which node has its data, and how to remove it there.
    pub(crate) async fn volume_elsewhere(&self, name: &str) -> Option<String> {
        let volume = self.orch.call(&routes::VOLUME, [name], &()).await.ok()?;
        let is_in_cluster = self.orch.call(&routes::CLUSTER, [], &()).await.ok()?.has_other_nodes();
        if !is_in_cluster || volume.hostname.is_empty() || volume.removing {
            return None;
        }
        Some(notice::data_stays_on_node(&name, &volume.hostname).into())
    }
}

/// Whether only services without containers need a volume.
fn are_services(holders: &[Holder]) -> bool {
    holders.iter().all(|holder| matches!(holder, Holder::Service(_)))
}

/// The holders of a volume, as Docker lists its containers. The volume's record goes with it, so that counts only if it is the only one.
fn in_brackets(holders: &[Holder]) -> String {
    let has_others = holders.iter().any(|holder| !holder.is_record());
    let named = holders.iter().filter(|holder| !has_others || !holder.is_record());
    let mut texts: Vec<String> = named.map(Holder::to_string).collect();
    texts.dedup();
    format!("[{}]", texts.join(", "))
}

/// `GET /volumes`.
pub(crate) async fn list(State(docker): State<Arc<Docker>>, query: Query) -> Answer {
    let filters = Filters::parse(query.get("filters"), FILTERS)?;
    let dangling = filters.flag("dangling")?;
    let volumes = docker.volumes().await?;
    let matching = volumes.iter().filter(|volume| {
        filters.any("name", |name| name_matches(&volume.name, name))
            && filters.any("driver", |driver| driver == volume.driver)
            && dangling.is_none_or(|dangling| dangling == volume.used_by.is_empty())
            && filters.labels(&volume.labels)
    });
    let listed: Vec<Value> = matching.map(document).collect();
    Ok(Json(json!({ "Volumes": listed, "Warnings": null })).into_response())
}

/// `GET /volumes/{name}`.
pub(crate) async fn inspect(State(docker): State<Arc<Docker>>, Path(name): Path<String>) -> Answer {
    let volumes = docker.volumes().await?;
    let found = volumes.iter().find(|volume| volume.name == name);
    let missing = || Refusal::not_found(format!("get {name}: no such volume"));
    Ok(Json(document(found.ok_or_else(missing)?)).into_response())
}

/// `POST /volumes/create`.
pub(crate) async fn create(State(docker): State<Arc<Docker>>, body: body::Json<CreateRequest>) -> Answer {
    let body::Json(mut request) = body;
    if !matches!(request.driver.as_str(), "" | "local") {
        let message =
            format!("create {}: error looking up volume plugin {}: plugin not found", request.name, request.driver);
        return Err(Refusal::not_found(message));
    }
    if request.cluster_volume_spec.is_some() {
        return Err(Refusal::unsupported(
            "cluster volumes",
            "a named volume of a stack keeps its tasks on the node that has its data",
        ));
    }
    if request.name.is_empty() {
        request.labels.insert(ANONYMOUS.to_owned(), String::new());
    }
    let name = match request.name.as_str() {
        // An anonymous one: 64 hex digits, as those of containers.
        "" => (0..4).map(|_| format!("{:016x}", RandomState::new().hash_one(0))).collect(),
        name => name.to_owned(),
    };
    let exists = docker.orch.call(&routes::NODE_VOLUME, [&name], &()).await.is_ok();
    let wanted = VolumeView { name, labels: request.labels, options: request.driver_opts, ..VolumeView::default() };
    let created = docker.orch.call(&routes::CREATE_NODE_VOLUME, [], &wanted).await?;
    if !exists {
        docker.volume_event("create", &created.name);
    }
    Ok((StatusCode::CREATED, Json(document(&created))).into_response())
}

/// `DELETE /volumes/{name}`.
pub(crate) async fn remove(State(docker): State<Arc<Docker>>, Path(name): Path<String>, query: Query) -> Answer {
    match docker.remove_volume(&name).await {
        Err(refusal) if !(refusal.is_not_found() && query.flag("force")) => Err(refusal),
        _ => Ok(StatusCode::NO_CONTENT.into_response()),
    }
}

/// Whether it has a generated name, as one that a client creates without a name.
fn is_anonymous(volume: &VolumeView) -> bool {
    volume.anonymous || volume.labels.contains_key(ANONYMOUS)
}

/// `POST /volumes/prune`: anonymous ones, with the filter `all` also named ones. Older clients have no such filter, and ask their user
/// whether to remove all.
pub(crate) async fn prune(State(docker): State<Arc<Docker>>, version: Version, query: Query) -> Answer {
    let filters = Filters::parse(query.get("filters"), &["all", "label", "label!"])?;
    let all = filters.flag("all")?.unwrap_or(version < Version(42));
    // Only this API knows all labels of a volume: those of its node, of its record and of Compose. So it selects by names.
    let mut selected = docker.volumes().await?;
    selected.retain(|volume| (all || is_anonymous(volume)) && filters.labels(&volume.labels));
    let pruned = docker.orch.prune_volumes(selected.into_iter().map(|volume| volume.name).collect()).await?;
    for name in &pruned.removed {
        docker.volume_event("destroy", name);
    }
    let mut answer = json!({ "VolumesDeleted": pruned.removed, "SpaceReclaimed": pruned.reclaimed });
    let mut kept = pruned.kept.unwrap_or_default();
    kept.retain(|_, holders| are_services(holders));
    if !kept.is_empty() {
        let names = Vec::from_iter(kept.into_keys()).join(" ");
        let text =
            format!("the volumes of services without containers are kept; `docker volume rm {names}` removes them");
        answer["Warnings"] = json!([text]);
    }
    Ok(Json(answer).into_response())
}
