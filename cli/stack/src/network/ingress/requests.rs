//! `ingress logs`: the latest requests of all proxies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::join_all;
use orch_api::client::{Client, ClientError};
use orch_api::control::NodeView;
use orch_api::error::ErrorCode;
use orch_api::ingress::{RequestLine, RequestQuery, Requests, StackRequestQuery, StackRequests};
use orch_api::routes;
use orch_console::printer::{self, Format};
use orch_notice as notice;

use crate::client::legacy::needs_newer_agent;

/// Between two questions for new requests.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(250);
/// A lost node must not hide the requests of the others.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// By node, the number of the last request that was read.
type Cursors = BTreeMap<String, u64>;

/// Where a client gets the requests, and how far it has read.
enum Source {
    Nodes(Vec<NodeView>, Cursors),
    /// A bound client may not call nodes. A manager collects the requests of each of her stacks.
    Stacks(BTreeMap<String, Cursors>),
}

/// Which requests are shown.
pub(super) struct Filter {
    pub(super) stack: Option<String>,
    /// A name or a wildcard.
    pub(super) host: Option<String>,
}

/// The requests since the last question.
#[derive(Default)]
struct News {
    requests: Vec<RequestLine>,
    /// By host name, why a node has sent none.
    missing: BTreeMap<String, String>,
    has_answer: bool,
}

impl Source {
    async fn find(client: &Client) -> Result<Self> {
        match client.call(&routes::NODES, [], &()).await {
            Err(ClientError::Refused(refusal)) if refusal.code == ErrorCode::Forbidden => {
                let stacks = client.call(&routes::STACKS, [], &()).await?;
                Ok(Self::Stacks(stacks.into_iter().map(|stack| (stack.name, Cursors::new())).collect()))
            }
            nodes => Ok(Self::Nodes(nodes?, Cursors::new())),
        }
    }

    async fn read(&mut self, client: &Client, host: Option<&String>) -> Result<News> {
        match self {
            Self::Nodes(nodes, cursors) => Ok(read_nodes(client, nodes, cursors, host).await),
            Self::Stacks(stacks) => read_stacks(client, stacks, host).await,
        }
    }
}

async fn read_nodes(client: &Client, nodes: &[NodeView], cursors: &mut Cursors, host: Option<&String>) -> News {
    let query =
        |node: &NodeView| RequestQuery { after: cursors.get(&node.id).copied().unwrap_or(0), host: host.cloned() };
    let answers = join_all(nodes.iter().map(|node| requests_of(client, node, query(node)))).await;

    let mut news = News::default();
    for (node, answer) in nodes.iter().zip(answers) {
        match answer {
            Ok(Requests { last, requests }) => {
                cursors.insert(node.id.clone(), last);
                news.requests.extend(requests);
                news.has_answer = true;
            }
            Err(error) => drop(news.missing.insert(node.hostname.clone(), error.to_string())),
        }
    }
    news
}

async fn requests_of(client: &Client, node: &NodeView, query: RequestQuery) -> Result<Requests> {
    anyhow::ensure!(!node.is_unreachable(), "the node is down");
    let call = client.send(routes::INGRESS_REQUESTS.with([], &query).on_node(&node.id));
    Ok(tokio::time::timeout(NODE_TIMEOUT, call).await.context("the node does not answer")??)
}

async fn read_stacks(client: &Client, stacks: &mut BTreeMap<String, Cursors>, host: Option<&String>) -> Result<News> {
    let mut news = News::default();
    for (stack, cursors) in stacks {
        let query = StackRequestQuery::continuing(cursors, host.cloned());
        let StackRequests { last, requests, missing } =
            client.call(&routes::STACK_INGRESS_REQUESTS, [stack], &query).await.map_err(needs_newer_agent)?;

        news.has_answer |= !last.is_empty();
        cursors.extend(last);
        news.requests.extend(requests);
        news.missing.extend(missing);
    }
    Ok(news)
}

pub(super) async fn show(
    client: &Client,
    format: &Format,
    filter: &Filter,
    follow: bool,
    mut tail: Option<usize>,
) -> Result<()> {
    let mut source = Source::find(client).await?;
    let mut silent = BTreeSet::new();
    let mut has_had_answer = false;
    loop {
        let News { mut requests, missing, has_answer } = source.read(client, filter.host.as_ref()).await?;
        for (node, why) in missing.iter().filter(|(node, _)| !silent.contains(*node)) {
            printer::say(notice::requests_missing(node, why));
        }
        has_had_answer |= has_answer;
        anyhow::ensure!(has_had_answer || missing.is_empty(), "no node has sent its requests");
        silent = missing.into_keys().collect();

        // An older proxy does not tell the stack.
        if let Some(stack) = &filter.stack {
            requests
                .retain(|request| request.stack == *stack || request.stack.is_empty() && !request.container.is_empty());
        }
        requests.sort_by(|one, other| one.time.cmp(&other.time));
        let shown = &requests[requests.len().saturating_sub(tail.take().unwrap_or(usize::MAX))..];
        if !shown.is_empty() {
            printer::listing(format, *format == Format::Table, shown, &[], |_| Vec::new(), line)?;
        }
        if !follow {
            return Ok(());
        }

        tokio::time::sleep(FOLLOW_INTERVAL).await;
        if let Source::Nodes(nodes, _) = &mut source
            && let Ok(present) = client.call(&routes::NODES, [], &()).await
        {
            *nodes = present;
        }
    }
}

fn line(request: &RequestLine) -> String {
    let RequestLine { time, node, client, host, method, path, status, bytes, duration_ms, container, reason, .. } =
        request;
    let reason = if reason.is_empty() { String::new() } else { format!("({reason})") };
    let end = [container.as_str(), &reason].join(" ");
    printer::inert(
        format!("{time} {node} {client} {method} {host}{path} {status} {bytes}B {duration_ms:.1}ms {}", end.trim())
            .trim_end(),
    )
}
