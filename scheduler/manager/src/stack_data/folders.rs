//! Asks the nodes what they have at the sources of bind mounts, and records that for placement.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::body::to_bytes;
use orch_api::clock::now_ms;
use orch_api::fan_out::fan_out;
use orch_api::host_paths::{PathKind, PathView, PathsQuery};
use orch_api::route::RawCall;
use orch_api::routes;
use orch_api::snapshot::SnapshotView;
use orch_core::{Command, Finding, FolderSurvey, NodeState, PathContent, SkipReason, StackSnapshot, State};
use orch_notice::Notice;
use orch_spec::id::NodeId;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::host_paths::{MAX_ANSWER_BYTES, NODE_TIMEOUT};
use super::{Data, legacy};

/// How old the findings may be at a failover, and how late a lost folder is noticed. Requests and drains ask again by themselves.
const SURVEY_INTERVAL: Duration = Duration::from_secs(300);
/// The same for a folder without writes, which lets its service leave a lost node. After a write it must hold the service there.
const WRITES_INTERVAL: Duration = Duration::from_secs(2);
/// A node that has just joined may not accept requests yet. The delay doubles, up to the interval.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(500);

fn finding(view: &PathView) -> Finding {
    let content = match view.kind {
        PathKind::Missing => PathContent::Missing,
        PathKind::EmptyFolder => PathContent::EmptyFolder,
        PathKind::EmptyFile => PathContent::EmptyFile,
        PathKind::Data => PathContent::Data,
        PathKind::Special => PathContent::Special,
    };
    let PathView { kind: _, is_network, identity, folder_id, is_unwritten, has_lost_writes } = *view;
    Finding { content, is_network, identity, folder_id, is_unwritten, has_lost_writes }
}

impl Data {
    /// By path, the findings of the nodes that answer.
    pub(crate) async fn inspect_paths(&self, paths: BTreeSet<String>) -> BTreeMap<String, BTreeMap<NodeId, Finding>> {
        let paths: Vec<String> = paths.into_iter().collect();
        let nodes = self.ready_nodes();
        let answers = fan_out(&nodes, |node| self.findings_of(node, &paths)).await;

        let mut found: BTreeMap<String, BTreeMap<NodeId, Finding>> =
            paths.iter().map(|path| (path.clone(), BTreeMap::new())).collect();
        for (node, findings) in nodes.iter().zip(answers) {
            for (of_path, finding) in found.values_mut().zip(findings.unwrap_or_default()) {
                of_path.insert(node.clone(), finding);
            }
        }
        found
    }

    pub(super) fn ready_nodes(&self) -> Vec<NodeId> {
        self.read(|state| {
            state.nodes.iter().filter(|(_, node)| node.state == NodeState::Ready).map(|(id, _)| id.clone()).collect()
        })
    }

    /// The findings of a node in the order of the paths; `None` if it does not answer.
    pub(super) async fn findings_of(&self, node: &NodeId, paths: &[String]) -> Option<Vec<Finding>> {
        let answer = async {
            let call = routes::INSPECT_PATHS.with([], &paths.to_vec()).into_raw();
            if let Some(views) = self.answer_of::<Vec<PathView>>(node, call).await {
                return Some(views.iter().map(finding).collect());
            }

            // An older agent only tells which paths have no files.
            let mut findings = Vec::new();
            for path in paths {
                let query = PathsQuery { path: vec![path.clone()], skips_hidden: false };
                let empty: Vec<String> = self.answer_of(node, routes::EMPTY_PATHS.with([], &query).into_raw()).await?;
                let content = if empty.is_empty() { PathContent::Data } else { PathContent::EmptyFolder };
                findings.push(Finding { content, ..Finding::default() });
            }
            Some(findings)
        };
        tokio::time::timeout(NODE_TIMEOUT, answer).await.ok()?
    }

    pub(super) async fn answer_of<T: DeserializeOwned>(&self, node: &NodeId, call: RawCall) -> Option<T> {
        let body = self.ask(node, call, None).await.ok()?;
        serde_json::from_slice(&to_bytes(body, MAX_ANSWER_BYTES).await.ok()?).ok()
    }

    /// The folders of a stack that are gone. `paths`: those of a request. It records nothing.
    pub(crate) async fn gone_folders(&self, stack: &str, mut paths: BTreeSet<String>) -> Vec<String> {
        paths.extend(self.read(|state| state.folder_paths(stack)));
        let survey = FolderSurvey {
            stack: stack.to_owned(),
            found: self.inspect_paths(paths).await,
            is_requested: true,
            ..Default::default()
        };
        self.read(|state| state.lost_folders(&survey)).iter().map(ToString::to_string).collect()
    }

    /// Records what the nodes have at the paths of a stack, and at further `paths`. Returns warnings. After a failure the former findings
    /// stay. For `is_requested`, see [`FolderSurvey`].
    pub(crate) async fn survey_folders(&self, stack: &str, paths: BTreeSet<String>, is_requested: bool) -> Vec<Notice> {
        self.record_survey(FolderSurvey { stack: stack.to_owned(), is_requested, ..FolderSurvey::default() }, paths)
            .await
    }

    /// The same before a `start` or `restart`.
    pub(crate) async fn survey_before_start(&self, stack: &str) -> Vec<Notice> {
        let survey =
            FolderSurvey { stack: stack.to_owned(), is_requested: true, is_start: true, ..FolderSurvey::default() };
        self.record_survey(survey, BTreeSet::new()).await
    }

    /// The view of a snapshot that tells which of the folders that it lacks have no writes. The nodes are asked after the capture, so no
    /// write before it is missed. No node here has seen the writes before a backup.
    pub(super) async fn view_with_writes(&self, snapshot: &StackSnapshot) -> SnapshotView {
        let mut view = crate::view::snapshot::snapshot(snapshot);
        let is_folder = |path: &String| snapshot.content.skipped.get(path) == Some(&SkipReason::Bind);
        if snapshot.is_imported || !snapshot.content.skipped.keys().any(is_folder) {
            return view;
        }

        let stack = snapshot.taker();
        if !self.read(|state| state.unwritten_folders(&stack)).is_empty() {
            self.survey_folders(&stack, BTreeSet::new(), false).await;
        }
        for mount in view.skipped.iter_mut().filter(|mount| is_folder(&mount.source)) {
            mount.is_unwritten = !self.read(|state| state.has_writes_to_keep(&stack, &mount.source));
        }
        view
    }

    async fn record_survey(&self, mut survey: FolderSurvey, mut paths: BTreeSet<String>) -> Vec<Notice> {
        let stack = &survey.stack.clone();

        // A request may replace a folder that has been written since the last survey, also before a `down`.
        paths.extend(self.read(|state| &state.folder_paths(stack) | &state.unwritten_folders(stack)));
        if paths.is_empty() || self.read(legacy::folders_have_no_records) {
            return Vec::new();
        }

        survey.found = self.inspect_paths(paths).await;
        if !self.read(|state| state.is_news(&survey)) {
            return Vec::new();
        }
        self.propose_survey(survey).await
    }

    /// Returns warnings.
    pub(super) async fn propose_survey(&self, survey: FolderSurvey) -> Vec<Notice> {
        let stack = survey.stack.clone();
        // In a task of its own, the entry is the leader's: it has neither the number nor the rights of the client's request.
        let control = self.control().clone();
        match tokio::spawn(async move { control.propose(Command::RecordFolders(survey)).await }).await {
            Ok(Ok((_, answer))) => answer.warnings,
            Ok(Err(error)) => {
                tracing::debug!(stack, %error, "failed to record the folders of a stack");
                Vec::new()
            }
            Err(_) => Vec::new(),
        }
    }
}

/// Runs until the control plane stops.
pub(super) async fn run(data: Data) {
    data.control()
        .while_leading(|| async {
            tokio::join!(lead(&data), watch_writes(&data));
        })
        .await;
}

/// Notices the first write to a folder soon.
async fn watch_writes(data: &Data) {
    loop {
        data.control().wait_until(SURVEY_INTERVAL, State::has_several_nodes).await;
        tokio::time::sleep(WRITES_INTERVAL).await;

        for (stack, paths) in data.read(unwritten_folders) {
            let survey = FolderSurvey {
                stack,
                found: data.inspect_paths(paths).await,
                is_requested: false,
                ..Default::default()
            };
            if data.read(|state| state.is_news(&survey)) {
                data.survey_folders(&survey.stack, BTreeSet::new(), false).await;
            }
        }
    }
}

/// The deployed stacks whose services may yet write to a folder, with those paths.
fn unwritten_folders(state: &State) -> Vec<(String, BTreeSet<String>)> {
    let stacks = state.folders.keys().filter(|stack| state.stacks.contains_key(*stack));
    let folders = stacks.map(|stack| (stack.clone(), state.unwritten_folders(stack)));
    folders.filter(|(_, paths)| !paths.is_empty()).collect()
}

/// Changes when a node, a path or a folder may have been added.
#[derive(PartialEq, Eq)]
struct Progress {
    has_no_records: bool,
    nodes: usize,
    ready_nodes: usize,
    stacks_with_new_folders: usize,
    stacks_to_settle: Vec<String>,
    revision_sequence: u64,
}

fn progress(state: &State) -> Progress {
    Progress {
        has_no_records: legacy::folders_have_no_records(state),
        nodes: state.nodes.len(),
        ready_nodes: state.nodes.values().filter(|node| node.state == NodeState::Ready).count(),
        stacks_with_new_folders: state.folders.keys().filter(|stack| state.lacks_new_folders(stack)).count(),
        stacks_to_settle: stacks_to_settle(state),
        revision_sequence: state.revision_sequence,
    }
}

fn stacks_to_settle(state: &State) -> Vec<String> {
    let is_due = |stack: &&String| !state.unwritten_to_settle(stack, now_ms()).is_empty();
    state.unwritten.keys().filter(is_due).cloned().collect()
}

fn has_unknown_folders(state: &State, stack: &str) -> bool {
    state.lacks_findings(stack) || state.lacks_new_folders(stack) || state.awaits_folders(stack)
}

/// The stacks to survey: all in a round, and between rounds those with unknown folders.
fn due_stacks(state: &State, is_round: bool) -> Vec<String> {
    if legacy::folders_have_no_records(state) {
        return Vec::new();
    }

    state.stacks.keys().filter(|stack| is_round || has_unknown_folders(state, stack)).cloned().collect()
}

/// Asks about new nodes and folders at once, and about all from time to time. The first round finds a disk that a reboot has not mounted.
async fn lead(data: &Data) {
    let mut next_round = Instant::now();
    let mut retry_delay = FIRST_RETRY_DELAY;

    loop {
        let seen = data.read(progress);
        let is_round = Instant::now() >= next_round;
        if is_round {
            next_round = Instant::now() + SURVEY_INTERVAL;
        }

        for stack in &seen.stacks_to_settle {
            data.settle_unwritten(stack).await;
        }

        let stacks = data.read(|state| due_stacks(state, is_round));
        for stack in &stacks {
            data.survey_folders(stack, BTreeSet::new(), false).await;
        }

        let mut delay = next_round.saturating_duration_since(Instant::now());
        if data.read(|state| stacks.iter().any(|stack| has_unknown_folders(state, stack))) {
            delay = delay.min(retry_delay);
            retry_delay = SURVEY_INTERVAL.min(retry_delay * 2);
        }
        if data.control().wait_until(delay, |state| progress(state) != seen).await {
            retry_delay = FIRST_RETRY_DELAY;
        }
        // `wait_until` returns at once after the control plane has stopped.
        tokio::task::yield_now().await;
    }
}
