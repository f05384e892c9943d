//! What this node remembers: the logs of removed containers, samples of services, and the last exit of a container.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::extract::{Path, Query, State};
use axum::http::Response;
use axum::{Json, Router};
use orch_api::history::{Diagnosis, FormerLine, FormerLogQuery, Usage, UsageQuery, selects};
use orch_api::router::Serve;
use orch_api::routes;
use orch_engine::config::ContainerId;
use orch_engine::logs::Stream;
use orch_engine::logs::entry::format_time;
use orch_engine::logs::reader::{LogQuery, LogReader};
use tokio::sync::mpsc;

use super::log::{LOG_CHUNK_BYTES, time};
use super::{Answer, Refusal, blocking, find};
use crate::history::logs::KeptLog;
use crate::monitoring::{last_exit, sampler};
use crate::state::task::lacks_policy_to_heal;
use crate::{Shared, now_ms};

pub(super) fn routes() -> Router<Arc<Shared>> {
    Router::new()
        .serve(&routes::NODE_FORMER_LOGS, former_logs)
        .serve(&routes::REMOVE_FORMER_LOGS, remove_former_logs)
        .serve(&routes::NODE_USAGE, usage)
        .serve(&routes::CONTAINER_DIAGNOSIS, diagnosis)
}

async fn former_logs(
    State(shared): State<Arc<Shared>>,
    Path(stack): Path<String>,
    Query(query): Query<FormerLogQuery>,
) -> Result<Response<Body>, Refusal> {
    let since = time(query.since.as_deref())?;
    let lines = LogQuery { tail: query.tail, since, until: time(query.until.as_deref())?, ..LogQuery::default() };

    let (sender, receiver) = mpsc::channel(4);
    tokio::task::spawn_blocking(move || {
        let cluster = shared.lock().assignment.cluster.clone();
        let is_selected = |log: &KeptLog| {
            log.stack == stack
                && log.cluster == cluster
                && [&log.service, &log.declared_service].iter().any(|name| selects(query.services.as_deref(), name))
                && query.slot.is_none_or(|slot| slot == log.slot)
        };

        let mut logs = Vec::new();
        for (kept, folder) in shared.history.logs.find(is_selected) {
            let is_too_old = since.is_some_and(|since| (since / 1_000_000).max(0).unsigned_abs() > kept.removed_at);
            // A container whose removal has failed still has its own log.
            if is_too_old || shared.engine.inspect(&ContainerId(kept.container.clone())).is_ok() {
                continue;
            }
            match LogReader::open(&folder, lines.clone(), || true) {
                Ok(reader) => logs.push((kept, reader)),
                Err(error) => return drop(sender.blocking_send(Err(std::io::Error::other(crate::chain(&error))))),
            }
        }

        send_merged(logs, &sender);
    });

    let stream =
        futures_util::stream::unfold(receiver, |mut receiver| async move { Some((receiver.recv().await?, receiver)) });
    Ok(Response::new(Body::from_stream(stream)))
}

/// Sends the lines of several logs in the order of their times, until the client disconnects.
fn send_merged(mut logs: Vec<(KeptLog, LogReader)>, to: &mpsc::Sender<std::io::Result<Bytes>>) {
    let mut heads: BinaryHeap<Reverse<(i64, usize, Stream, String)>> = BinaryHeap::new();
    let mut without_head: Vec<usize> = (0..logs.len()).collect();
    let mut chunk = Vec::new();

    loop {
        for index in without_head.drain(..) {
            match logs[index].1.next() {
                Some(Ok(line)) => heads.push(Reverse((line.time, index, line.stream, line.text))),
                Some(Err(error)) => return drop(to.blocking_send(Err(std::io::Error::other(crate::chain(&error))))),
                None => {}
            }
        }

        let Some(Reverse((time, index, stream, log))) = heads.pop() else { break };
        without_head.push(index);

        let KeptLog { service, slot, .. } = &logs[index].0;
        let stream = stream.name().to_owned();
        let line =
            FormerLine { service: service.clone(), slot: *slot, time: format_time(time), stream, log, warning: None };
        if serde_json::to_writer(&mut chunk, &line).is_ok() {
            chunk.push(b'\n');
        }

        if chunk.len() >= LOG_CHUNK_BYTES && to.blocking_send(Ok(std::mem::take(&mut chunk).into())).is_err() {
            return;
        }
    }

    if !chunk.is_empty() {
        let _ = to.blocking_send(Ok(chunk.into()));
    }
}

async fn remove_former_logs(State(shared): State<Arc<Shared>>, Path(stack): Path<String>) -> Answer<()> {
    shared.blocking(move |shared| shared.history.logs.remove(|kept| kept.stack == stack)).await?;
    Ok(Json(()))
}

async fn usage(
    State(shared): State<Arc<Shared>>,
    Path(stack): Path<String>,
    Query(query): Query<UsageQuery>,
) -> Answer<Usage> {
    let query = query.bounded(now_ms() / 1000);
    blocking(move || {
        let periods = shared.history.samples.read(&stack, &query, || sampler::latest(&shared));
        Ok(Json(Usage { step: query.step, periods, warnings: Vec::new() }))
    })
    .await
}

async fn diagnosis(State(shared): State<Arc<Shared>>, Path(id): Path<String>) -> Answer<Diagnosis> {
    let container = find(&shared, &id)?;
    blocking(move || {
        let mut diagnosis = Diagnosis::default();
        let pid = shared.engine.inspect(&container)?.state.pid;
        if pid > 0 {
            diagnosis.listeners = crate::health::sockets::listeners(pid);
        }

        let Some(task) = shared.lock().task_of(&container).cloned() else { return Ok(Json(diagnosis)) };
        diagnosis.last_exit = last_exit::describe(&shared, &task);
        let state = shared.lock();
        if diagnosis.last_exit.is_none()
            && let Some(seen) = state.observed.tasks.get(&task)
        {
            diagnosis.lacks_restart_policy = state.task(&task).is_some_and(|task| lacks_policy_to_heal(task, seen));
            diagnosis.last_exit.clone_from(&seen.record.last_exit);
            diagnosis.check_error.clone_from(&seen.check_error);
        }
        Ok(Json(diagnosis))
    })
    .await
}
