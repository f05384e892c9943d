//! `debug`: an exec with the node's tools, in a container or in a stand-in for it.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::http::Response;
use hyper_util::rt::TokioIo;
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::node::ExecRequest;
use orch_api::stream::{Frame, Kind, write_frame};
use orch_engine::config::ContainerId;
use orch_engine::container::Phase;
use orch_engine::engine::ExecSession;
use orch_notice::{self as notice, Notice};

use super::session::{exec_options, not_started, pump_exec, switching, upgrade};
use super::{Refusal, blocking, find};
use crate::reconcile::execute::StandIn;
use crate::state::task::GOOD_RUN_MS;
use crate::{Shared, now_ms};

/// A command that has started.
struct Begun {
    session: ExecSession,
    stand_in: Option<StandIn>,
    /// Lines for the user, before the command's output.
    notes: Vec<Notice>,
}

pub(super) async fn debug(
    State(shared): State<Arc<Shared>>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response<Body>, Refusal> {
    let (request, on) = upgrade::<ExecRequest>(request).await?;
    let container = find(&shared, &id)?;
    if request.detach {
        return Err(
            ErrorDetail::new(ErrorCode::Invalid, "`detach` is not possible: the tools go with their client").into()
        );
    }

    let line_end = if request.tty { "\r\n" } else { "\n" };
    let awake = crate::health::sleep::Session::begin(&shared, &container).await;
    let Begun { session, stand_in, notes } = blocking(move || begin(&shared, &container, request)).await?;

    tokio::spawn(async move {
        if let Ok(upgraded) = on.await {
            let mut connection = TokioIo::new(upgraded);
            for note in notes {
                let _ = write_frame(&mut connection, &Frame::new(Kind::Stderr, (note.line() + line_end).into_bytes()))
                    .await;
            }
            pump_exec(connection, session).await;
        }
        tokio::task::spawn_blocking(move || drop((stand_in, awake)));
    });
    Ok(switching())
}

fn begin(shared: &Arc<Shared>, container: &ContainerId, request: ExecRequest) -> Result<Begun, Refusal> {
    let mut options = exec_options(request);
    let info = shared.engine.inspect(container)?;
    let obstacle = match info.state.phase {
        Phase::Running if is_crashing(shared, container) => "has just crashed",
        Phase::Running => {
            let mut session = shared.engine.debug(container, options).map_err(|e| not_started(&e))?;
            session.kill_on_drop = true;
            return Ok(Begun { session, stand_in: None, notes: Vec::new() });
        }
        Phase::Paused => "is paused",
        Phase::Created | Phase::Exited | Phase::Removing => "does not run",
    };

    let stand_in = StandIn::start(shared, container).map_err(|detail| detail.with_exit_code(125))?;
    if options.process.user.is_empty() {
        options.process.user.clone_from(&info.config.process.user);
    }
    let session = shared.engine.debug(&stand_in.id, options).map_err(|e| not_started(&e))?;

    let name = &info.config.name;
    let mut notes = vec![notice::stand_in_used(&name, &obstacle)];
    notes.extend(stand_in.offline.as_ref().map(|why| notice::stand_in_offline(&why)));
    Ok(Begun { session, stand_in: Some(stand_in), notes })
}

/// Whether the restart policy has just started it: it is likely to crash again, and would take the shell along.
fn is_crashing(shared: &Shared, container: &ContainerId) -> bool {
    let state = shared.lock();
    let Some(seen) = state.task_of(container).and_then(|task| state.observed.tasks.get(task)) else { return false };
    let started_at = seen.container.as_ref().and_then(|container| container.started_at);
    let is_young = started_at.is_none_or(|at| now_ms().saturating_sub(at) < GOOD_RUN_MS);
    seen.record.last_exit.is_some() && (is_young || seen.activity.is_some())
}
