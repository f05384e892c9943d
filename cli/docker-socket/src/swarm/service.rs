//! Services: their answers, and the requests that change them.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Instant;

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use axum::{Extension, Json};
use orch_api::control::{NetworkView, ServiceView, TaskView, UpdateState, UpdateView};
use orch_api::error::Reason;
use orch_api::query::ServiceQuery;
use orch_api::routes;
use orch_api::service::{ServiceDefinition, ServiceDetail, ServicePut};
use orch_spec::model::{DeployMode, ServiceSpec};
use orch_spec::swarm;
use orch_spec::task::DesiredTask;
use serde_json::{Value, json};

use super::describe::Place;
use super::document::Document;
use super::task_state::counts_as_running;
use super::{FILTERS, change, ending, find_by_prefix, in_network, out_of_sequence, time, version};
use crate::body::{self, Query};
use crate::connection::ConnectionId;
use crate::container::{endpoint, support};
use crate::filter::Filters;
use crate::refusal::{Answer, Refusal};
use crate::{Docker, any_case};

/// As in Swarm, where a name is a label of DNS.
const MAX_NAME_LENGTH: usize = 63;

/// Several polls of Docker's client.
const ROLLBACK_SHOWN_MS: u64 = 1000;

/// A service with its definition.
pub(super) struct Service {
    pub(super) detail: ServiceDetail,
    pub(super) definition: ServiceDefinition,
}

impl Service {
    pub(super) fn id(&self) -> String {
        id_of(&self.detail.service)
    }

    pub(super) fn place<'a>(&'a self, networks: &'a [NetworkView]) -> Place<'a> {
        let ServiceView { stack, name, one_shot, .. } = &self.detail.service;
        let is_alone = swarm::is_alone(stack, name, &self.definition.spec.labels);
        Place { stack, service: name, is_alone, restarts: self.definition.version > 0 && !one_shot, networks }
    }

    /// The last update, unless the service has changed since its end. A waiting client would take that end for its own.
    fn update(&self) -> Option<&UpdateView> {
        let ServiceDefinition { version, updated_at, .. } = self.definition;
        let update = self.detail.service.update.as_ref();
        update.filter(|it| it.begun >= version || it.finished_at.is_none_or(|end| end > updated_at))
    }

    /// The result for a waiting client, if tasks have ended.
    fn ending(&self) -> Option<(UpdateState, String)> {
        let view = &self.detail.service;
        let is_present = |task: &&TaskView| {
            !task.one_off && task.desired != DesiredTask::Removed && !self.definition.outdated_tasks.contains(&task.id)
        };
        let tasks: Vec<&TaskView> = self.detail.tasks.iter().filter(is_present).collect();
        ending::result(&tasks, view.desired, view.job.as_ref().map(|job| job.failed))
    }

    pub(super) fn to_json(&self, networks: &[NetworkView], inserts_defaults: bool) -> Value {
        let (view, definition, place) = (&self.detail.service, &self.definition, self.place(networks));
        let mut spec = change::shown(&definition.spec, place);
        if inserts_defaults {
            spec.insert_defaults();
        }
        // Outside of a cluster, orch records no times of a service but those of its tasks.
        let times = || self.detail.tasks.iter().map(|task| task.created_at);
        let or =
            |recorded: u64, of_tasks: Option<u64>| time(if recorded > 0 { recorded } else { of_tasks.unwrap_or(0) });
        let mut shown = json!({
            "ID": self.id(),
            "Version": version(definition.version),
            "CreatedAt": or(definition.created_at, times().min()),
            "UpdatedAt": or(definition.updated_at, times().max()),
            "Spec": spec.to_json(),
            "Endpoint": self.endpoint(&spec, networks),
            "ServiceStatus": self.status(),
        });
        if let Some(previous) = &definition.previous {
            shown["PreviousSpec"] = change::shown(previous, place).to_json();
        }
        // A waiting client reports success for `completed`, also if every task has failed. Only `service inspect` asks for the defaults.
        let is_false_success = |it: &&UpdateView| {
            it.state == UpdateState::Completed && it.failed > 0 && !self.detail.tasks.iter().any(counts_as_running)
        };
        if let Some(update) = self.update().filter(|it| inserts_defaults || !is_false_success(it)) {
            let message =
                if update.message.is_empty() { format!("update {}", update.state) } else { update.message.clone() };
            shown["UpdateStatus"] =
                json!({ "State": update.state, "StartedAt": time(update.started_at), "Message": message });
            // A rollback that keeps the old tasks ends at once, and a waiting client names only one that it has seen begin.
            let is_news = |end: u64| orch_api::clock::now_ms() < end + ROLLBACK_SHOWN_MS;
            if !inserts_defaults
                && update.state == UpdateState::RolledBack
                && update.finished_at.is_some_and(is_news)
                && !update.asked
            {
                shown["UpdateStatus"]["State"] = json!(UpdateState::RollingBack);
            }
            update.finished_at.into_iter().for_each(|end| shown["UpdateStatus"]["CompletedAt"] = json!(time(end)));
        } else if !inserts_defaults && let Some((state, message)) = self.ending() {
            shown["UpdateStatus"] = json!({ "State": state, "StartedAt": shown["UpdatedAt"], "Message": message });
        }
        if view.job.is_some() {
            shown["JobStatus"] =
                json!({ "JobIteration": version(definition.version), "LastExecution": shown["UpdatedAt"] });
        }
        shown
    }

    fn endpoint(&self, spec: &Document, networks: &[NetworkView]) -> Value {
        let (wanted, view) = (spec.endpoint_spec.clone().unwrap_or_default(), &self.detail.service);
        let mut assigned = Vec::from_iter(&view.ports);
        // The ports with a number first: those without must not take theirs.
        assigned.retain(|it| {
            !wanted.ports.iter().any(|port| port.published_port == it.host_ports.0 && port.protocol == it.protocol)
        });
        let mut ports = wanted.ports.clone();
        for port in ports.iter_mut().filter(|it| it.published_port == 0 && it.publish_mode == "ingress") {
            let found = assigned.iter().position(|it| it.target == port.target_port && it.protocol == port.protocol);
            port.published_port = found.map_or(0, |at| assigned.remove(at).host_ports.0);
        }
        let vips = networks.iter().flat_map(|network| {
            let addresses =
                self.detail.vips.get(&network.name).into_iter().flatten().filter(|_| wanted.mode != "dnsrr");
            addresses
                .map(|address| json!({ "NetworkID": endpoint::id(network), "Addr": in_network(*address, network) }))
        });
        json!({ "Spec": wanted, "Ports": ports, "VirtualIPs": Vec::from_iter(vips) })
    }

    fn status(&self) -> Value {
        let view = &self.detail.service;
        let running = self.detail.tasks.iter().filter(|it| counts_as_running(it)).count();
        let completed = view.job.as_ref().map_or(0, |job| job.completed);
        let desired = match self.definition.spec.deploy.mode {
            DeployMode::Replicated | DeployMode::Global => view.desired,
            DeployMode::ReplicatedJob => self.definition.spec.job_settings().max_concurrent.unwrap_or(view.desired),
            DeployMode::GlobalJob => view.desired.saturating_sub(completed),
        };
        json!({ "RunningTasks": running, "DesiredTasks": desired, "CompletedTasks": completed })
    }
}

fn id_of(view: &ServiceView) -> String {
    swarm::service_id(&view.stack, &view.name)
}

fn missing(reference: &str) -> Refusal {
    Refusal::not_found(format!("service {reference} not found"))
}

impl Docker {
    /// The service that orch knows by this name; `None` if there is none, or several.
    async fn defined(&self, name: &str) -> Answer<Option<Service>> {
        let found = match self.orch.call(&routes::SERVICE_DEFINITION, [name], &()).await.map_err(Refusal::from) {
            Err(refusal) if refusal.reason == Some(Reason::UnknownRoute) => {
                self.orch.call(&routes::SERVICE, [name], &()).await.map_err(Refusal::from)
            }
            found => found,
        };
        let mut detail = match found {
            Err(refusal) if refusal.is_not_found() || refusal.status == StatusCode::CONFLICT => return Ok(None),
            found => found?,
        };
        // A leader of 0.2.0 has none, and takes no writes.
        let definition = detail.definition.take().unwrap_or_else(|| {
            let mut spec = (*detail.spec).clone();
            (spec.scale, spec.deploy.replicas) = (None, Some(detail.service.desired));
            ServiceDefinition { spec, ..ServiceDefinition::default() }
        });
        Ok(Some(Service { detail, definition }))
    }

    /// The services, without the runs of jobs: those go with their job.
    pub(super) async fn services(&self) -> Answer<Vec<Service>> {
        let mut services = Vec::new();
        for view in self.orch.call(&routes::SERVICES, [], &ServiceQuery::default()).await? {
            if view.job.as_ref().and_then(|job| job.run.as_ref()).is_none_or(|run| run.job == view.name) {
                services.extend(self.defined(&format!("{}/{}", view.stack, view.name)).await?);
            }
        }
        Ok(services)
    }

    /// A service by its ID, its name, or the beginning of its ID.
    pub(super) async fn service(&self, reference: &str) -> Answer<Service> {
        // orch also takes a name without its stack, which would remove `shop_web` for `web`.
        let is_meant = |it: &Service| {
            [it.id(), it.place(&[]).name(), it.detail.service.id.clone()].iter().any(|it| it == reference)
        };
        if let Some(found) = self.defined(reference).await?.filter(is_meant) {
            return Ok(found);
        }
        let all = self.orch.call(&routes::SERVICES, [], &ServiceQuery::default()).await?;
        let id = find_by_prefix("service", all.iter().map(id_of), reference)?;
        self.defined(&id).await?.ok_or_else(|| missing(reference))
    }

    /// Sends a request, after the pull of its image. Returns warnings. `present`: the specification that it changes.
    async fn put(
        self: &Arc<Self>,
        place: Place<'_>,
        mut put: ServicePut,
        present: Option<&ServiceSpec>,
        headers: &HeaderMap,
    ) -> Answer<Vec<String>> {
        if put.spec.image.is_empty() {
            return Err(Refusal::invalid("ContainerSpec: image reference must be provided"));
        }
        let began = Instant::now();
        let not_pulled =
            if change::pulls(&put, present) { self.pull_for_service(&put.spec.image, headers).await? } else { None };
        put.pull_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        match self.orch.call(&routes::PUT_SERVICE, [place.stack, place.service], &put).await {
            Ok(applied) => {
                let local =
                    not_pulled.map(|it| format!("the cluster's own {} is used: {}", put.spec.image, it.message));
                Ok(local.into_iter().chain(applied.warnings.into_iter().map(String::from)).collect())
            }
            Err(orch_api::client::ClientError::Refused(detail))
                if detail.code == orch_api::error::ErrorCode::ImageMissing =>
            {
                let why = not_pulled.map_or(detail.message, |it| it.message);
                Err(Refusal::invalid(format!("no node has the image {}: {why}", put.spec.image)))
            }
            Err(error) => Err(out_of_sequence(error.into())),
        }
    }
}

/// The document of a request, and warnings of the fields that orch does not know.
fn read(mut body: Value) -> Answer<(Document, Vec<String>)> {
    let (mut document, unknown): (Document, _) =
        any_case::read_naming_unknown(&mut body).map_err(|e| Refusal::invalid(format!("invalid service: {e}")))?;
    if document.task_template == Default::default() {
        return Err(Refusal::invalid("TaskSpec: missing runtime"));
    }
    document.complete();
    Ok((document, support::unknown(&unknown).collect()))
}

/// Stack and name of a new service, and whether it has that stack to itself.
fn locate(document: &Document) -> Answer<(String, String, bool)> {
    let generated = || format!("service-{:012x}", RandomState::new().hash_one(0) >> 16);
    let name = if document.name.is_empty() { generated() } else { document.name.clone() };
    let is_letter = |it: char| it.is_ascii_alphanumeric();
    let is_valid = |name: &str| {
        name.starts_with(is_letter)
            && name.ends_with(is_letter)
            && name.chars().all(|it| is_letter(it) || "-_".contains(it))
    };
    if name.len() > MAX_NAME_LENGTH {
        return Err(Refusal::invalid(format!("name must be {MAX_NAME_LENGTH} characters or fewer")));
    }
    if !is_valid(&name) {
        return Err(Refusal::invalid("name must be valid as a DNS name component"));
    }
    let stack = document.labels.get(swarm::NAMESPACE).filter(|it| !it.contains(char::is_uppercase));
    let in_stack = stack.and_then(|stack| Some((stack, name.strip_prefix(stack.as_str())?.strip_prefix('_')?)));
    Ok(match in_stack.filter(|(_, service)| is_valid(service)) {
        Some((stack, service)) => (stack.clone(), service.to_owned(), false),
        None => (name.to_ascii_lowercase(), name, true),
    })
}

/// Docker's answers have `null` for no warnings.
fn listed(warnings: [Vec<String>; 3]) -> Option<Vec<String>> {
    Some(warnings.concat()).filter(|it| !it.is_empty())
}

/// `GET /services`.
pub(crate) async fn list(State(docker): State<Arc<Docker>>, query: Query) -> Answer {
    let (filters, networks) = (Filters::parse(query.get("filters"), FILTERS)?, docker.networks().await?);
    let listed = |service: Service| {
        let shown = service.to_json(&networks, false);
        let labels = serde_json::from_value(shown["Spec"]["Labels"].clone()).unwrap_or_default();
        let matches = filters.any("id", |id| service.id().starts_with(id))
            && filters.any("name", |name| service.place(&[]).name().starts_with(name))
            && filters.any("mode", |mode| mode == service.detail.service.mode)
            && filters.any("runtime", |runtime| matches!(runtime, "" | "container"))
            && filters.labels(&labels);
        matches.then_some(shown)
    };
    Ok(Json(Vec::from_iter(docker.services().await?.into_iter().filter_map(listed))).into_response())
}

/// `GET /services/{id}`.
pub(crate) async fn inspect(State(docker): State<Arc<Docker>>, Path(reference): Path<String>, query: Query) -> Answer {
    let service = docker.service(&reference).await?;
    Ok(Json(service.to_json(&docker.networks().await?, query.flag("insertDefaults"))).into_response())
}

/// `POST /services/create`.
pub(crate) async fn create(
    State(docker): State<Arc<Docker>>,
    Extension(ConnectionId(connection)): Extension<ConnectionId>,
    headers: HeaderMap,
    body: body::Json<Value>,
) -> Answer {
    docker.require_manager().await?;
    let (document, unknown) = read(body.0)?;
    let ((stack, service, is_alone), networks) = (locate(&document)?, docker.networks().await?);
    let place = Place { stack: &stack, service: &service, is_alone, restarts: true, networks: &networks };
    let (put, judged) = change::create(document, place)?;
    let put = ServicePut { connection, ..put };
    let warnings = listed([unknown, judged, docker.put(place, put, None, &headers).await?]);
    Ok((StatusCode::CREATED, Json(json!({ "ID": swarm::service_id(&stack, &service), "Warnings": warnings })))
        .into_response())
}

/// `POST /services/{id}/update`.
pub(crate) async fn update(
    State(docker): State<Arc<Docker>>,
    Path(reference): Path<String>,
    query: Query,
    Extension(ConnectionId(connection)): Extension<ConnectionId>,
    headers: HeaderMap,
    body: body::Json<Value>,
) -> Answer {
    docker.require_manager().await?;
    let (document, unknown) = read(body.0)?;
    let (service, networks) = (docker.service(&reference).await?, docker.networks().await?);
    let (ServiceDefinition { spec, previous, version, .. }, place) = (&service.definition, service.place(&networks));
    // The request is made from this version, and the state machine checks that it is still the present one.
    super::check_version(&query, *version)?;
    let (put, judged) = match (query.get("rollback"), previous) {
        (None | Some("none"), _) => change::update(spec, document, place)?,
        (Some("previous"), Some(previous)) => (change::rollback(spec, previous), Vec::new()),
        (Some("previous"), None) => {
            return Err(Refusal::invalid(format!("service {} does not have a previous spec", place.name())));
        }
        (Some(other), _) => return Err(Refusal::invalid(format!("unrecognized rollback option {other}"))),
    };
    let put = ServicePut { version: Some(*version), connection, ..put };
    let warnings = listed([unknown, judged, docker.put(place, put, Some(spec), &headers).await?]);
    Ok(Json(json!({ "Warnings": warnings })).into_response())
}

/// `DELETE /services/{id}`. Its volumes stay.
pub(crate) async fn remove(State(docker): State<Arc<Docker>>, Path(reference): Path<String>) -> Answer {
    docker.require_manager().await?;
    let service = docker.service(&reference).await?;
    // As in Swarm, the answer does not wait for the containers.
    let _ = docker.orch.call(&routes::REMOVE_SERVICE, [&service.id()], &()).await?;
    Ok(StatusCode::OK.into_response())
}
