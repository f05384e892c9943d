//! Collects what the nodes remember of a stack: the logs of its removed containers, its samples, and the requests for its routes. A node
//! that does not answer gives a warning, and the rest is still of use.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, to_bytes};
use axum::extract::{Path, Query, State as Inject};
use axum::http::Response;
use axum::{Json, Router};
use bytes::BytesMut;
use futures_util::StreamExt;
use orch_api::clock::now_ms;
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::fan_out::fan_out;
use orch_api::history::{FormerLine, FormerLogQuery, Usage, UsagePeriod, UsageQuery};
use orch_api::ingress::{RequestQuery, Requests, StackRequestQuery, StackRequests};
use orch_api::route::RawCall;
use orch_api::router::Serve;
use orch_api::routes;
use orch_api::volume::{Cluster, Node};
use orch_notice::{self as notice, Notice};
use tokio::sync::mpsc;

use super::{Asked, Injected, Refused, Reply, Server};
use crate::http::lines;

/// A node reads a week of samples within a second. One that is about to count as down must not hold up the answer.
const NODE_TIMEOUT: Duration = Duration::from_secs(8);
/// Largest answer of a node with samples, bytes: 400 periods of 500 services.
const MAX_USAGE_BYTES: usize = 32 << 20;
/// Lines that are sent together.
const CHUNK_LINES: usize = 256;

pub(super) fn routes() -> Router<Arc<Server>> {
    Router::new()
        .serve(&routes::FORMER_LOGS, former_logs)
        .serve(&routes::STACK_USAGE, usage)
        .serve(&routes::STACK_INGRESS_REQUESTS, requests)
}

/// The answer of each node with its host name, or a warning.
async fn ask_all(server: &Server, call: impl Fn() -> RawCall) -> Vec<Result<(String, Body), Notice>> {
    let Some(nodes) = &server.nodes else { return Vec::new() };
    let call = &call;
    let ask = move |node: Node| async move {
        if node.is_down {
            return Err(missing(&node.hostname, "it is down"));
        }
        match tokio::time::timeout(NODE_TIMEOUT, nodes.open(&node.id, call())).await {
            Ok(Ok((response, _))) => Ok((node.hostname, response.into_body())),
            Ok(Err(error)) if error.code == ErrorCode::Unavailable => {
                Err(missing(&node.hostname, "it cannot be reached"))
            }
            Ok(Err(_)) => Err(missing(&node.hostname, "it refuses the request, as an older orch does")),
            Err(_) => Err(missing(&node.hostname, "it does not answer")),
        }
    };
    fan_out(Cluster::nodes(server), ask).await
}

fn missing(hostname: &str, why: &str) -> Notice {
    notice::history_missing(&hostname, &why)
}

/// Has the nodes remove the logs of a stack whose data is deleted. A node that is down keeps them until they expire.
pub(super) fn remove_logs(server: Arc<Server>, stack: String) {
    tokio::spawn(async move { ask_all(&server, || routes::REMOVE_FORMER_LOGS.with([&stack], &()).into_raw()).await });
}

/// Has the proxies forget the requests of a stack, which have the addresses of its visitors. Returns a warning for each node that keeps them.
pub(super) async fn erase_requests(server: &Server, stack: &str) -> Vec<Notice> {
    let answers = ask_all(server, || routes::ERASE_INGRESS_REQUESTS.with([stack], &()).into_raw()).await;
    let has_failed = answers.iter().any(Result::is_err);
    Vec::from_iter(has_failed.then(|| notice::requests_not_erased(&stack)))
}

async fn requests(
    Inject(server): Injected,
    Path(stack): Path<String>,
    query: Asked<StackRequestQuery>,
) -> Reply<StackRequests> {
    let Query(query) = query?;
    let ask = |node: Node| {
        let query = query.for_node(&node.id);
        let server = &server;
        async move { (requests_of(server, &node, &query).await, node) }
    };

    let mut all = StackRequests::default();
    for (answer, node) in fan_out(Cluster::nodes(&*server), ask).await {
        match answer {
            Ok(Requests { last, requests }) => {
                if requests.iter().any(|request| request.stack.is_empty() && !request.container.is_empty()) {
                    all.missing.insert(node.hostname, "its older proxy does not tell stacks apart".to_owned());
                }
                all.last.insert(node.id, last);
                all.requests.extend(requests.into_iter().filter(|request| request.stack == stack));
            }
            Err(why) => drop(all.missing.insert(node.hostname, why.to_owned())),
        }
    }
    Ok(Json(all))
}

async fn requests_of(server: &Server, node: &Node, query: &RequestQuery) -> Result<Requests, &'static str> {
    let nodes = server.nodes.as_ref().filter(|_| !node.is_down).ok_or("the node is down")?;
    let call = routes::INGRESS_REQUESTS.with([], query).into_raw();
    match tokio::time::timeout(NODE_TIMEOUT, nodes.ask(&node.id, call)).await {
        Ok(Ok(answer)) => serde_json::from_value(answer).map_err(|_| "its answer is incomplete"),
        Ok(Err(_)) | Err(_) => Err("the node does not answer"),
    }
}

async fn usage(Inject(server): Injected, Path(stack): Path<String>, query: Asked<UsageQuery>) -> Reply<Usage> {
    let query = query?.0.bounded(now_ms() / 1000);
    let mut warnings = Vec::new();
    let mut sums = BTreeMap::new();

    for answer in ask_all(&server, || routes::NODE_USAGE.with([&stack], &query).into_raw()).await {
        let (hostname, body) = match answer {
            Ok(answer) => answer,
            Err(warning) => {
                warnings.push(warning);
                continue;
            }
        };
        let bytes = tokio::time::timeout(NODE_TIMEOUT, to_bytes(body, MAX_USAGE_BYTES)).await;
        match bytes.ok().and_then(|bytes| serde_json::from_slice::<Usage>(&bytes.ok()?).ok()) {
            Some(usage) => add(&mut sums, usage.periods),
            None => warnings.push(missing(&hostname, "its answer is incomplete")),
        }
    }
    Ok(Json(Usage { step: query.step, periods: sums.into_values().collect(), warnings }))
}

/// Adds the periods of a node to those of the others.
fn add(sums: &mut BTreeMap<(String, u64), UsagePeriod>, periods: Vec<UsagePeriod>) {
    for UsagePeriod { service, time, cpu_percent, memory, restarts, requests, errors } in periods {
        let sum =
            sums.entry((service.clone(), time)).or_insert(UsagePeriod { service, time, ..UsagePeriod::default() });
        sum.cpu_percent += cpu_percent;
        sum.memory = sum.memory.saturating_add(memory);
        sum.restarts = sum.restarts.saturating_add(restarts);
        sum.requests = sum.requests.saturating_add(requests);
        sum.errors = sum.errors.saturating_add(errors);
    }
}

async fn former_logs(
    Inject(server): Injected,
    Path(stack): Path<String>,
    query: Asked<FormerLogQuery>,
) -> Result<Response<Body>, Refused> {
    let Query(query) = query?;
    if let Some(time) = query.since.iter().chain(&query.until).find(|time| time.parse::<jiff::Timestamp>().is_err()) {
        return Err(ErrorDetail::new(ErrorCode::Invalid, format!("invalid time `{time}`: use RFC 3339")).into());
    }

    let answers = ask_all(&server, || routes::NODE_FORMER_LOGS.with([&stack], &query).into_raw()).await;
    let (sender, receiver) = mpsc::channel(4);
    tokio::spawn(async move { send_merged(answers, &sender).await });
    Ok(lines::stream(receiver))
}

/// Sends the lines of all nodes in the order of their times, until the client disconnects.
async fn send_merged(answers: Vec<Result<(String, Body), Notice>>, to: &lines::Sender) -> Result<(), ()> {
    let mut chunk = Vec::new();
    let mut logs = Vec::new();
    // Times sort as text, and a warning has none.
    let mut heads = BTreeMap::new();
    for answer in answers {
        match answer {
            Ok((hostname, body)) => {
                logs.push(NodeLog { hostname, chunks: body.into_data_stream(), buffer: BytesMut::new() })
            }
            Err(text) => chunk.push(warning(text)),
        }
    }

    for (index, log) in logs.iter_mut().enumerate() {
        heads.extend(log.next().await.map(|line| ((line.time.clone(), index), line)));
    }

    while let Some(((_, index), line)) = heads.pop_first() {
        if line.warning.is_none() {
            heads.extend(logs[index].next().await.map(|line| ((line.time.clone(), index), line)));
        }
        chunk.push(line);
        if chunk.len() >= CHUNK_LINES {
            lines::send(to, std::mem::take(&mut chunk)).await?;
        }
    }
    lines::send(to, chunk).await
}

fn warning(text: Notice) -> FormerLine {
    FormerLine { warning: Some(text), ..FormerLine::default() }
}

/// The lines that one node sends.
struct NodeLog {
    hostname: String,
    chunks: BodyDataStream,
    buffer: BytesMut,
}

impl NodeLog {
    /// An entry of a log has 16 KiB of text, and JSON makes at most six bytes of each.
    const MAX_LINE_BYTES: usize = 2 << 20;

    /// The next line; a warning is the last one.
    async fn next(&mut self) -> Option<FormerLine> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                match serde_json::from_slice(&self.buffer.split_to(end + 1)) {
                    Ok(line) => return Some(line),
                    Err(_) => break,
                }
            }
            match self.chunks.next().await {
                None if self.buffer.is_empty() => return None,
                Some(Ok(chunk)) if self.buffer.len() < Self::MAX_LINE_BYTES => self.buffer.extend_from_slice(&chunk),
                _ => break,
            }
        }
        Some(warning(missing(&self.hostname, "its answer is incomplete")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn lines_of_nodes_are_merged_by_time_and_a_broken_answer_is_a_warning() {
        let node = |name: &str, text: &'static str| Ok((name.to_owned(), Body::from(text)));
        let answers = vec![
            node("one", "{\"time\":\"1\"}\n{\"time\":\"4\"}\n"),
            node("two", "{\"time\":\"2\"}\n{\"time\":\"3\"}\n{\"ti"),
            Err(Notice::relayed("three is down")),
        ];
        let (sender, mut receiver) = mpsc::channel(4);
        send_merged(answers, &sender).await.unwrap();
        let chunk = receiver.recv().await.unwrap().unwrap();
        let lines = serde_json::Deserializer::from_slice(&chunk).into_iter::<FormerLine>().map(Result::unwrap);
        let texts: Vec<String> = lines.map(|line| line.warning.map_or(line.time, String::from)).collect();
        assert_eq!(texts, ["three is down", "1", "2", "3", &missing("two", "its answer is incomplete"), "4"]);
    }
}
