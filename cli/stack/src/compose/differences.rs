//! Under Compose's name, says where a command leaves something else than Compose would: the rows of "Differences from Compose" in
//! docs/stack-file.md. A note appears only when its row applies, and `tests/peers/differential` accepts a difference only with its note.
//! A dry run has the same notes.
//!
//! This module asks the agent and prints. [`deployment`], [`action`] and [`down`] decide, from a [`scene::Scene`].

mod action;
mod deployment;
mod down;
mod left_volumes;
mod scene;

use std::collections::{BTreeMap, BTreeSet};

use orch_api::change::ServiceEdits;
use orch_api::client::{Client, escape};
use orch_api::control::{ApplyRequest, ApplyResponse, PlanView, StackView, UpOptions};
use orch_api::routes;
use orch_console::args::{Run, Up};
use orch_console::settings::Settings;
use orch_console::{printer, proxies};
use orch_docker_command::docker;
use orch_notice::{self as notice, Notice};
use orch_spec::model::{DependencyCondition, HealthTest, StackSpec};
use orch_spec::request::{Action, Change, Effect, Orphans, Services};

use self::left_volumes::LeftVolumes;
use self::scene::Scene;
use crate::project::names::has_process;
use crate::project::stack_file;

/// What Compose does with the anonymous volumes of a container that the command recreates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Anonymous {
    /// In `up` and `create`.
    Kept,
    /// In `scale` and `run`.
    Renewed,
}

/// What the notes need from before a command; `None` under orch's own name. No error here keeps a command from its work.
pub(crate) struct Comparison<T>(Option<(StackView, T)>);

/// A command that applies the stack file.
pub(crate) struct Applying {
    left_volumes: LeftVolumes,
    edits: Vec<ServiceEdits>,
}

/// A command on existing containers, with the stack file if there is a valid one.
pub(crate) struct Changing {
    change: Change,
    file: Option<StackSpec>,
    named: Vec<String>,
}

async fn view(client: &Client, stack: &str) -> StackView {
    client.call(&routes::STACK, [stack], &()).await.unwrap_or_default()
}

fn print(notes: impl IntoIterator<Item = Notice>) {
    for note in notes {
        printer::say(note);
    }
}

impl Comparison<Applying> {
    /// Call it before the request is sent.
    pub(crate) async fn of_request(settings: &Settings, client: &Client, request: &ApplyRequest) -> Self {
        if !settings.dialect.is_compose() {
            return Self(None);
        }
        let stack = &request.spec.name;
        let left_volumes = LeftVolumes::before(client, request).await;
        // Dependencies are recreated too.
        let of_all = ApplyRequest { options: UpOptions::default(), ..request.clone() };
        let edits = client.call(&routes::PLAN_EDITS, [stack], &of_all).await.unwrap_or_default();
        Self(Some((view(client, stack).await, Applying { left_volumes, edits })))
    }

    /// For `up`, `create`, `scale`, and the dependencies of `run`.
    pub(crate) async fn note_deployment(
        &self,
        client: &Client,
        request: &ApplyRequest,
        response: &ApplyResponse,
        anonymous: Anonymous,
    ) {
        let Some((before, Applying { left_volumes, edits })) = &self.0 else { return };
        left_volumes.warn_of_reuse(client, request, response).await;
        let options = &request.options;
        let scene = Scene::new(Some(&request.spec), &options.services, !options.no_deps, before, &response.plan);
        let mut configured = BTreeMap::new();
        proxies::add_to(&mut configured);
        print(deployment::other_proxies(&scene, edits, &configured));
        print(deployment::notes(&scene, options));
        if anonymous == Anonymous::Renewed {
            print(deployment::kept_anonymous_volumes(&scene));
        }
        for (kind, name) in deployment::idle_objects(&scene, options) {
            if docker::get(client, &format!("/{kind}s/{}", escape(name))).await.is_err() {
                print([notice::object_created_later(&kind, &name)]);
            }
        }
    }
}

impl Comparison<Changing> {
    /// Call it before the change is sent.
    pub(crate) async fn of_change(settings: &Settings, client: &Client, stack: &str, change: &Change) -> Self {
        if !settings.dialect.is_compose() {
            return Self(None);
        }
        let named = match &change.selection.services {
            Services::Named(named) | Services::Present(named) => Vec::from_iter(named.iter().cloned()),
            Services::All | Services::Orphans | Services::Tasks(_) => Vec::new(),
        };
        let file = match stack_file::read_model(settings, &named) {
            Some(Err(error)) => {
                print([notice::invalid_file_ignored(&error)]);
                None
            }
            file => file.and_then(Result::ok),
        };
        Self(Some((view(client, stack).await, Changing { change: change.clone(), file, named })))
    }

    /// For `start`, `restart`, `kill`, `unpause` and the other actions.
    pub(crate) fn note_action(&self, action: Action, plan: &PlanView) {
        let Some((before, Changing { change, file, named })) = &self.0 else { return };
        let scene = Scene::new(file.as_ref(), named, action == Action::Start, before, plan);
        if change.selection.services == Services::Orphans {
            print(action::removed_orphans(&scene));
        } else {
            print(action::notes(&scene, action));
        }
    }

    /// `plan` is `None` if the stack is already down.
    pub(crate) async fn note_down(&self, client: &Client, plan: Option<&PlanView>) {
        let Some((before, Changing { change, file, named })) = &self.0 else { return };
        let Effect::Down(options) = &change.effect else { return };
        let empty = PlanView::default();
        let scene = Scene::new(file.as_ref(), named, true, before, plan.unwrap_or(&empty));
        print(down::notes(&scene, change.selection.orphans == Orphans::Remove, options.volumes));
        if options.volumes && !named.is_empty() {
            let volumes = client.call(&routes::VOLUMES, [], &()).await.unwrap_or_default();
            print(down::kept_volumes(&scene, &volumes));
        }
    }
}

/// For the container of `run` itself.
pub(crate) async fn note_run(settings: &Settings, client: &Client, file: &StackSpec, name: &str, args: &Run) {
    let Some(service) = file.services.get(name) else { return };
    if !settings.dialect.is_compose() {
        return;
    }
    if args.detach && service.healthcheck.as_ref().is_some_and(|check| check.test != HealthTest::Disabled) {
        print([notice::run_without_health_check(&name)]);
    }
    if args.no_deps || service.pre_start.is_empty() {
        return;
    }
    let tasks = view(client, &file.name).await.tasks;
    let has_replica = tasks.iter().any(|task| task.service == name && !task.one_off && has_process(task));
    if !has_replica || service.pre_start.iter().any(|step| step.per_replica) {
        print([notice::run_runs_steps(&name)]);
    }
}

/// For an `up` that ends with the first exit of one of these services.
pub(crate) fn note_abort(settings: &Settings, file: &StackSpec, started: &BTreeSet<String>, args: &Up) {
    let Some(from) = &args.exit_code_from else { return };
    if !settings.dialect.is_compose() {
        return;
    }
    let mut awaited = BTreeSet::new();
    for service in started.iter().filter_map(|name| file.services.get(name)) {
        for (name, dependency) in &service.depends_on {
            if dependency.condition == DependencyCondition::CompletedSuccessfully
                && name != from
                && started.contains(name)
            {
                awaited.insert(name.as_str());
            }
        }
    }
    if !awaited.is_empty() {
        let awaited = Vec::from_iter(awaited).join(", ");
        print([notice::completion_does_not_abort(&awaited)]);
    }
}
