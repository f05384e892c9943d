//! The routes of releases.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::{Path, State as Inject};
use orch_api::control::{ApplyResponse, Goal};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::release::{
    ReleaseDetail, ReleaseList, ReleaseOriginView, ReleaseState, ReleaseView, RollbackRequest, UndoView,
};
use orch_core::{Command, Release, ReleaseOrigin, ReleaseResult, Releases, State, Undo};
use orch_spec::snapshot::Cause;

use super::legacy::{self, unknown_to_a_manager};
use super::preflight::Plannable;
use super::{Body, Injected, Refused, Reply, not_found, response};
use crate::control::request;
use crate::view::snapshot::time;

fn require_support(state: &State) -> Result<(), Refused> {
    if legacy::has_no_releases(state) {
        return Err(unknown_to_a_manager("releases"));
    }
    Ok(())
}

fn view(state: &State, stack: &str, release: &Release) -> ReleaseView {
    let (result, error) = match &release.result {
        ReleaseResult::Deploying(_) => (ReleaseState::Deploying, None),
        ReleaseResult::Ready => (ReleaseState::Ready, None),
        ReleaseResult::Failed(why) => (ReleaseState::Failed, Some(why.clone())),
        ReleaseResult::Superseded => (ReleaseState::Superseded, None),
    };
    let origin = match release.origin {
        ReleaseOrigin::Up => ReleaseOriginView::Up,
        ReleaseOrigin::ServiceUpdate => ReleaseOriginView::ServiceUpdate,
        ReleaseOrigin::SecretUpdate => ReleaseOriginView::SecretUpdate,
        ReleaseOrigin::AutoUpdate => ReleaseOriginView::AutoUpdate,
        ReleaseOrigin::Rollback | ReleaseOrigin::FailureAction => ReleaseOriginView::Rollback,
        ReleaseOrigin::Restore => ReleaseOriginView::Restore,
    };

    ReleaseView {
        number: release.number,
        index: release.index,
        result,
        error,
        origin,
        created_at: time(release.created_at),
        initiator: release.initiator.clone(),
        source: release.source.clone().or_else(|| returned_source(state, stack, release)),
        snapshot: snapshot_name(state, release),
        returns_to: release.returns_to,
        earlier: state.release_before(stack, release).map(|earlier| earlier.number),
        changes: release.changes.clone(),
        consequences: release.consequences.iter().map(crate::view::plan::consequence).collect(),
    }
}

/// The commit that a way back has returned to, also by way of earlier ones.
fn returned_source(state: &State, stack: &str, release: &Release) -> Option<String> {
    let kept = &state.releases.get(stack)?.kept;
    let mut release = release;
    while release.source.is_none() {
        release = kept.iter().find(|target| Some(target.number) == release.returns_to)?;
    }
    release.source.clone()
}

fn snapshot_name(state: &State, release: &Release) -> Option<String> {
    let snapshot = state.snapshots.get(release.snapshot.as_ref()?)?;
    if snapshot.is_listed() { Some(snapshot.name.clone()) } else { None }
}

fn undo_view(state: &State, stack: &str, releases: &Releases, Undo { snapshot, release }: Undo<'_>) -> UndoView {
    let attempts: Vec<&Release> =
        releases.kept.iter().filter(|kept| kept.snapshot.is_some() && kept.returns_to.is_none()).collect();
    let first_attempt = releases.first_attempt().map(|(_, next)| next);
    let last_attempt = attempts.last().copied();
    let further_back = attempts.into_iter().rfind(|attempt| Some(attempt.number) <= release);

    let mut others = BTreeMap::new();
    for other in [first_attempt, last_attempt, further_back].into_iter().flatten() {
        if let Some(name) = snapshot_name(state, other).filter(|name| *name != snapshot.name) {
            others.insert(other.number, name);
        }
    }

    let newer = state.newest_data(stack).filter(|newer| newer.created_at > snapshot.created_at);
    let older = state.earlier_removal(stack, snapshot).map(|older| older.name.clone());
    UndoView {
        older: older.filter(|name| others.values().all(|other| other != name)),
        snapshot: snapshot.name.clone(),
        created_at: time(snapshot.created_at),
        release,
        is_redo: snapshot.cause == Cause::Restore,
        newer: newer.map(|newer| newer.name.clone()).filter(|name| others.values().all(|other| other != name)),
        others,
    }
}

pub(super) async fn list(Inject(server): Injected, Path(stack): Path<String>) -> Reply<ReleaseList> {
    server.control.read(|state| {
        require_support(state)?;
        let Some(releases) = state.releases.get(&stack) else {
            return state.stacks.get(&stack).map(|_| Json::default()).ok_or_else(|| not_found("stack", &stack));
        };

        let deployed = state.stacks.get(&stack);
        let undo = if state.is_undoing(&stack) { None } else { state.undo(&stack).ok() };
        let services = deployed.into_iter().flat_map(|record| record.services.keys());
        Ok(Json(ReleaseList {
            working_copies: services.filter(|name| state.is_working_copy(&stack, name)).cloned().collect(),
            releases: releases.kept.iter().rev().map(|release| view(state, &stack, release)).collect(),
            rollback: state.rollback_target(&stack, None).ok().map(|target| target.number),
            undo: undo.map(|undo| undo_view(state, &stack, releases, undo)),
            taken_back_images: releases.taken_back_images().map(|(_, image, _)| image.clone()).collect(),
            files: deployed.map_or(&releases.files, |record| &record.files).clone(),
            repo: deployed.map_or(&releases.data, |record| &record.data).repo().cloned(),
        }))
    })
}

pub(super) async fn inspect(
    Inject(server): Injected,
    Path((stack, number)): Path<(String, String)>,
) -> Reply<ReleaseDetail> {
    let number = number
        .parse()
        .map_err(|_| ErrorDetail::new(ErrorCode::Invalid, format!("`{number}` is not the number of a release")))?;

    server.control.read(|state| {
        require_support(state)?;
        let release = state.rollback_target(&stack, Some(number))?;
        let spec = |id| state.revision(id).spec.without_log_credentials();
        Ok(Json(ReleaseDetail {
            release: view(state, &stack, release),
            images: release.services.iter().map(|(name, version)| (name.clone(), version.image_id.clone())).collect(),
            services: release.services.iter().map(|(name, version)| (name.clone(), spec(version.revision))).collect(),
        }))
    })
}

pub(super) async fn rollback(
    Inject(server): Injected,
    Path(stack): Path<String>,
    body: Body<RollbackRequest>,
) -> Reply<ApplyResponse> {
    let Json(RollbackRequest { release, dry_run }) = body?;
    server.control.read(require_support)?;

    let plannable = Plannable::wait(&server, &stack).await;
    let number = server.control.read(|state| state.rollback_target(&stack, release).map(|target| target.number))?;

    // By its number: another release may become ready during the checks.
    let checked = plannable.check(Command::RollbackStack { stack: stack.clone(), release: Some(number) }).await?;
    let (index, planned) = server.control.read(|state| {
        state.plan_rollback(request::initiator().as_ref(), &stack, Some(number)).map(|planned| (state.index, planned))
    })?;
    if dry_run {
        return Ok(Json(response(index, planned)));
    }
    Ok(Json(checked.propose(Some(Goal::Ready)).await?.into_response()))
}
