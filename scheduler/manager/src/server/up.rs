//! The routes that take a stack file: `plan`, `up` and `run`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State as Inject};
use orch_api::change::ServiceEdits;
use orch_api::control::{ApplyRequest, ApplyResponse, RunRequest, RunResponse, TakeoverRequest};
use orch_api::error::{ErrorCode, ErrorDetail, Reason};
use orch_core::stack_data::missing_secrets;
use orch_core::{ApplyStack, Command, Edits, RunOneOff, StackSnapshot, State};
use orch_notice::{self as notice, Notice};
use orch_spec::id::TaskId;
use orch_spec::model::{ServiceSpec, StackSpec};
use orch_spec::request::UpOptions;

use super::backup_keys::{self, PassphraseChange};
use super::image::{self, MissingImage, Resolved};
use super::preflight::{Checked, Plannable};
use super::{Body, Injected, Refused, Reply, Server, legacy, response};
use crate::control::request;
use crate::stack_data::shared_binds;

/// An `up` that has passed the checks.
pub(super) struct Up<'s> {
    pub(super) checked: Checked<'s>,
    /// What is checked.
    pub(super) command: ApplyStack,
    /// The images that no node has. The `up` can be planned without them, but not applied.
    pub(super) missing: Vec<MissingImage>,
    /// A warning for each secret that keeps or loses its content, and one for the files that a new copy may only read.
    kept: Vec<Notice>,
}

impl<'s> Up<'s> {
    pub(super) async fn check(server: &'s Server, name: &str, request: ApplyRequest) -> Result<Self, Refused> {
        Self::check_with_data(server, name, request, None).await
    }

    /// `source`: the snapshot that fills the new volumes.
    pub(super) async fn check_with_data(
        server: &'s Server,
        name: &str,
        request: ApplyRequest,
        source: Option<&StackSnapshot>,
    ) -> Result<Self, Refused> {
        let ApplyRequest { mut spec, files, mut options, new_snapshot, change_passphrase, .. } = request;
        check_name(name, &spec)?;
        if change_passphrase {
            backup_keys::check_has_passphrase(&spec)?;
        }

        let plannable = Plannable::wait(server, name).await;
        options.unread_secrets = server.control.read(|state| keep_unread_secrets(state, &mut spec));
        let mut kept =
            server.control.read(|state| keep_secrets(state, &mut spec, &options.services, options.no_deps, source))?;
        if !options.share_binds {
            let is_new = server.control.read(|state| !state.stacks.contains_key(name));
            let mut files = shared_binds::protect_code(server.data.as_ref(), &server.control, &mut spec).await;
            // Each run of `ci` has a new copy, and no test misses the right to change a configuration file.
            files.retain(|path| options.ttl_ms.is_none() || !std::path::Path::new(path).is_file());
            if is_new && !files.is_empty() {
                let files = files.into_iter().collect::<Vec<_>>().join(", ");
                kept.push(notice::copy_mounts_read_only(&name, &files));
            }
        }

        let mut services = affected_services(server, &spec, &options.services, options.no_deps)?;
        services.retain(|(service, _)| options.scale.get(*service) != Some(&0));
        let changed: Vec<String> = services.iter().map(|(service, _)| (*service).to_owned()).collect();
        let Resolved { mut images, missing } = image::resolve(server, services.into_iter()).await;
        // An image that has yet to be pulled has no ID.
        images.extend(missing.iter().map(|image| (image.reference.clone(), String::new())));

        options.replaced_binds = replaced_binds(server, name, &options).await;
        let mut command = ApplyStack { spec, files, options, images };
        command.options.mounted_files = match &server.data {
            Some(data) => data.mounted_files(&command, &changed).await,
            None => BTreeMap::new(),
        };
        let mut checked = plannable.check(Command::ApplyStack(command.clone())).await?;
        checked.new_snapshot = new_snapshot;
        checked.warnings.extend_from_slice(&kept);
        Ok(Self { checked, command, missing, kept })
    }

    fn plan(&self, state: &State) -> Result<ApplyResponse, Refused> {
        let answer = state.plan_up(request::initiator().as_ref(), &self.command)?;
        let mut response = response(state.index, answer);
        image::plan_pulls(&mut response.plan, &self.missing);
        response.warnings.extend_from_slice(&self.kept);
        if legacy::plans_have_no_consequences(state) {
            return Ok(response);
        }

        response.has_consequences = Some(!response.plan.consequences.is_empty());
        Ok(response)
    }
}

/// Gives the secrets of an admin's `x-snapshots` their deployed contents, although the client may not read them. Returns their keys.
fn keep_unread_secrets(state: &State, spec: &mut Arc<StackSpec>) -> BTreeSet<String> {
    let initiator = request::initiator();
    let mut unread = BTreeSet::new();
    for (key, _) in missing_secrets(spec, &BTreeSet::new()) {
        if state.deployed_secret(initiator.as_ref(), spec, &key).is_some() {
            continue;
        }

        if let Some(content) = state.secret_of_same_policy(spec, &key)
            && let Some(secret) = Arc::make_mut(spec).secrets.get_mut(&key)
        {
            secret.content = Some(content);
            unread.insert(key);
        }
    }
    unread
}

/// Gives the secrets that the client lacks their deployed contents, or else those of `source`. Returns a warning for each, and for each
/// secret that becomes empty.
fn keep_secrets(
    state: &State,
    spec: &mut Arc<StackSpec>,
    chosen: &[String],
    no_deps: bool,
    source: Option<&StackSnapshot>,
) -> Result<Vec<Notice>, Refused> {
    let services = orch_core::plan::selected_services(state, spec, chosen, no_deps)?;
    let initiator = request::initiator();
    let emptied = state.emptied_secrets(initiator.as_ref(), spec);
    let mut warnings: Vec<_> = emptied.iter().map(|(key, why)| notice::secret_emptied(&key, &why)).collect();

    for (key, why) in missing_secrets(spec, &services) {
        let deployed = state.deployed_secret(initiator.as_ref(), spec, &key);
        // That is how CI deploys without the secret.
        let is_expected = deployed.is_some();
        let Some(content) = deployed.or_else(|| state.secret_in(initiator.as_ref(), source?, spec, &key)) else {
            let text = format!("cannot read secret `{key}`: {why}");
            let hint = "a secret can be left out only if the stack file names the same file or variable as before, \
                        and all its deployed users have one content, which this client may read";
            return Err(ErrorDetail::new(ErrorCode::Invalid, text)
                .with_hint(hint)
                .with_reason(Reason::InvalidFile)
                .into());
        };

        if !is_expected {
            warnings.push(notice::secret_of_snapshot(&key, &why));
        }
        if let Some(secret) = Arc::make_mut(spec).secrets.get_mut(&key) {
            secret.content = Some(content);
        }
    }
    Ok(warnings)
}

/// The value of [`UpOptions::replaced_binds`].
async fn replaced_binds(server: &Server, stack: &str, options: &UpOptions) -> BTreeMap<TaskId, Vec<String>> {
    let recreates = !options.no_recreate && !options.incidental && !server.control.read(legacy::keeps_replaced_binds);
    match &server.data {
        Some(data) if recreates => data.replaced_binds(stack).await,
        _ => BTreeMap::new(),
    }
}

fn check_name(name: &str, spec: &StackSpec) -> Result<(), ErrorDetail> {
    if spec.name == name {
        return Ok(());
    }
    let message = format!("the stack in the path is {name}, that of the body {}", spec.name);
    Err(ErrorDetail::new(ErrorCode::Invalid, message))
}

/// The services that a request changes: the selected ones and their dependencies.
fn affected_services<'a>(
    server: &Server,
    spec: &'a StackSpec,
    chosen: &[String],
    no_deps: bool,
) -> Result<Vec<(&'a str, &'a ServiceSpec)>, Refused> {
    let selected = server.control.read(|state| orch_core::plan::selected_services(state, spec, chosen, no_deps))?;
    let found = spec.services.iter().filter(|(name, _)| selected.contains(*name));
    Ok(found.map(|(name, service)| (name.as_str(), service)).collect())
}

pub(super) async fn plan(
    Inject(server): Injected,
    Path(name): Path<String>,
    body: Body<ApplyRequest>,
) -> Reply<ApplyResponse> {
    let Json(request) = body?;
    let up = Up::check(&server, &name, request).await?;
    let mut response = server.control.read(|state| up.plan(state))?;
    if server.control.read(legacy::has_no_releases) {
        return Ok(Json(response));
    }

    // A fresh snapshot does not count: another command has taken it, and it may lack writes.
    let stacks = server.control.snapshots_before(&Command::ApplyStack(up.command));
    response.needs_snapshot = Some(!stacks.is_empty());
    Ok(Json(response))
}

pub(super) async fn edits(
    Inject(server): Injected,
    Path(name): Path<String>,
    body: Body<ApplyRequest>,
) -> Reply<Vec<ServiceEdits>> {
    let Json(ApplyRequest { spec, options, .. }) = body?;
    check_name(&name, &spec)?;

    let mut edited = Vec::new();
    for service in
        spec.services.keys().filter(|service| options.services.is_empty() || options.services.contains(service))
    {
        let edits = server.control.read(|state| state.edits(&spec, service));
        if edits != Edits::default() {
            edited.push(ServiceEdits {
                service: service.clone(),
                secrets: edits.secrets.into_iter().collect(),
                configs: edits.configs.into_iter().collect(),
                variables: edits.variables.into_iter().collect(),
            });
        }
    }
    Ok(Json(edited))
}

pub(super) async fn plan_takeover(
    Inject(server): Injected,
    Path(name): Path<String>,
    body: Body<TakeoverRequest>,
) -> Reply<ApplyResponse> {
    let Json(TakeoverRequest { apply, networks }) = body?;
    let up = Up::check(&server, &name, apply).await?;
    let state = server.control.read(|state| state.without_networks(&networks));
    Ok(Json(up.plan(&state)?))
}

pub(super) async fn apply(
    Inject(server): Injected,
    Path(name): Path<String>,
    body: Body<ApplyRequest>,
) -> Reply<ApplyResponse> {
    let Json(request) = body?;
    let goal = request.goal.clone();
    let changes_passphrase = request.change_passphrase;
    let up = Up::check(&server, &name, request).await?;
    image::refuse_missing(&up.missing)?;

    let shared = shared_binds::shared_path(&server.control, &up.command.spec);
    let passphrase = match &server.data {
        Some(data) if changes_passphrase => Some(PassphraseChange::begin(data, &up.command).await?),
        _ => None,
    };
    let mut response = up.checked.propose(goal).await?.into_response();
    if let Some(passphrase) = passphrase {
        response.warnings.extend(passphrase.finish().await);
    }

    if !up.command.options.share_binds
        && let Some((path, other)) = shared
    {
        response.warnings.push(notice::folder_shared(&other, &path));
    }
    response.warnings.extend(server.control.read(|state| crate::view::snapshot::backup_problems(state, &name)));
    Ok(Json(response))
}

pub(super) async fn run(
    Inject(server): Injected,
    Path(name): Path<String>,
    body: Body<RunRequest>,
) -> Reply<RunResponse> {
    let Json(mut request) = body?;
    let plannable = Plannable::wait(&server, &name).await;

    let mut warnings = Vec::new();
    let mut unread_secrets = BTreeSet::new();
    if let Some(spec) = request.stack.as_mut().filter(|spec| spec.name == name) {
        if !spec.snapshot_policy().secrets().any(|key| request.spec.uses_secret(key)) {
            unread_secrets = server.control.read(|state| keep_unread_secrets(state, spec));
        }
        let chosen = std::slice::from_ref(&request.service);
        warnings = server.control.read(|state| keep_secrets(state, spec, chosen, request.no_deps, None))?;
        let files = shared_binds::protect_code(server.data.as_ref(), &server.control, spec).await;
        shared_binds::mount_read_only(Arc::make_mut(&mut request.spec), &files);
    }

    let mut services = vec![(request.service.as_str(), &*request.spec)];
    if let Some(spec) = &request.stack {
        let others = affected_services(&server, spec, std::slice::from_ref(&request.service), request.no_deps)?;
        services.extend(others.into_iter().filter(|(service, _)| *service != request.service));
    }
    let Resolved { images, missing } = image::resolve(&server, services.into_iter()).await;

    let command = RunOneOff {
        spec: request.stack,
        stack: name,
        files: request.files,
        service: request.service,
        one_off: request.spec,
        container_name: request.container_name,
        start: request.start,
        no_deps: request.no_deps,
        use_aliases: request.use_aliases,
        remove_orphans: request.remove_orphans,
        ignore_orphans: request.ignore_orphans,
        remove_ended: request.remove_ended,
        unread_secrets,
        images,
    };
    let checked = plannable.check(Command::RunOneOff(command)).await?;
    image::refuse_missing(&missing)?;

    let proposed = checked.propose(request.goal).await?;
    let answer = proposed.answer;
    let Some(task) = answer.task else { return Err(ErrorDetail::new(ErrorCode::Failed, "no task was created").into()) };

    let container_name = server.control.read(|state| state.tasks.get(&task).map(|task| task.container_name.clone()));
    Ok(Json(RunResponse {
        index: proposed.index,
        task: task.to_string(),
        container_name: container_name.unwrap_or_default(),
        plan: crate::view::plan::plan(&answer.plan),
        warnings: [answer.warnings, warnings].concat(),
        request: answer.tracked,
    }))
}
