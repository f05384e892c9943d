//! The last log lines of containers that fail during an update. A rollback removes a failed container at once, so the logs of the first new
//! containers are read from their creation on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use orch_api::client::Client;
use orch_api::control::{EventAction, TaskView};
use orch_api::excerpt::{Excerpt, LINES_TO_READ};
use orch_api::node::{FollowEnd, LogQuery};
use orch_api::routes;
use orch_console::printer;
use orch_spec::task::{DesiredTask, Health, TaskState};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::client::events;
use crate::progress::ObservedStack;

/// Logs that are read in advance. Each costs a connection to its node, and an update that gets past so many rarely fails.
const LOG_READERS_MAX: usize = 16;
/// Containers whose logs are shown: usually the first failures show the reason.
pub(super) const FAILED_CONTAINERS_MAX: usize = 4;
/// How long the first lines may take to arrive from a busy node. A container that printed nothing delays the error by as much.
const FIRST_LINES_TIMEOUT: Duration = Duration::from_secs(2);

/// Collects the last log lines of new containers.
pub(crate) struct LastLines {
    client: Client,
    /// Oldest first.
    readers: Vec<Reader>,
    /// Tasks whose log is or was read.
    followed: BTreeSet<String>,
    /// Tasks that the update has created or that have failed, as they were last seen, by id.
    new: BTreeMap<String, TaskView>,
    failed: BTreeSet<String>,
}

struct Reader {
    task: String,
    lines: watch::Receiver<Excerpt>,
    reading: tokio::task::JoinHandle<()>,
}

impl Reader {
    /// The lines so far; without any, waits for the first until `deadline`.
    async fn lines(&self, deadline: Instant) -> Excerpt {
        let mut lines = self.lines.clone();
        let _ = timeout_at(deadline, lines.wait_for(|lines| !lines.is_empty())).await;
        lines.borrow().clone()
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.reading.abort();
    }
}

impl LastLines {
    pub(crate) fn new(client: &Client) -> Self {
        Self {
            client: client.clone(),
            readers: Vec::new(),
            followed: BTreeSet::new(),
            new: BTreeMap::new(),
            failed: BTreeSet::new(),
        }
    }

    /// Starts reading the logs of new tasks, and stops for healthy ones.
    pub(crate) fn update(&mut self, observed: &ObservedStack) {
        for task in observed.tasks.values() {
            // A rollback may remove a task before any change has shown it as part of the update.
            let is_unseen_failure = task.desired == DesiredTask::Removed && observed.is_blamed(task);
            if observed.is_updated_to(task) || is_unseen_failure || self.new.contains_key(&task.id) {
                self.remember(task);
            }
        }
        // Changes are merged when they come fast, so a task may be gone without having been seen as failed.
        // The task's successor has the same name, and is up to date.
        let is_replaced = |task: &TaskView| observed.tasks.get(&task.id).is_none_or(|now| !now.up_to_date);
        let blamed = self.new.values().filter(|task| is_replaced(task) && observed.is_blamed(task));
        self.failed.extend(blamed.map(|task| task.id.clone()));
        for task in observed.failed_in_update() {
            if self.failed.len() < FAILED_CONTAINERS_MAX {
                self.failed.insert(task.id.clone());
                self.remember(task);
                self.follow(task);
            }
        }
        for task in observed.tasks.values().filter(|task| observed.is_updated_to(task)) {
            if task.status.health == Health::Healthy {
                self.readers.retain(|reader| reader.task != task.id);
            } else if self.followed.len() < LOG_READERS_MAX {
                self.follow(task);
            } else if !self.followed.contains(&task.id) && task.status.state == TaskState::Running {
                // The containers whose logs are read are no longer the newest.
                self.readers.retain(|reader| self.failed.contains(&reader.task));
            }
        }
    }

    /// Copies a task only when it has changed: each change of the stack passes all tasks.
    fn remember(&mut self, task: &TaskView) {
        if self.new.get(&task.id) != Some(task) {
            self.new.insert(task.id.clone(), task.clone());
        }
    }

    fn follow(&mut self, task: &TaskView) {
        if !task.status.container.is_empty() && self.followed.insert(task.id.clone()) {
            self.readers.push(read(self.client.clone(), task));
        }
    }

    /// Prints the last lines of failed containers. If no failure was observed because it was too short, those of the newest containers.
    /// `since` is the index of the change.
    pub(crate) async fn print(&self, observed: &ObservedStack, stack: &str, since: Option<u64>) {
        let deadline = Instant::now() + FIRST_LINES_TIMEOUT;
        let mut has_printed = false;
        let ids: Vec<&String> = if self.failed.is_empty() {
            self.readers.iter().rev().map(|reader| &reader.task).collect()
        } else {
            self.failed.iter().collect()
        };
        let tasks = ids.into_iter().filter_map(|id| self.new.get(id));
        for task in tasks.take(FAILED_CONTAINERS_MAX) {
            let mut lines = match self.readers.iter().find(|reader| reader.task == task.id) {
                Some(reader) => reader.lines(deadline).await,
                None => Excerpt::default(),
            };
            // The container was removed before its log was read: its node keeps the last lines.
            if lines.is_empty() {
                lines = read(self.client.clone(), task).lines(deadline).await;
            }
            has_printed |= !lines.is_empty();
            print(&task.container_name, &lines);
        }
        if !has_printed && let Some(since) = since {
            let deadline = Instant::now() + FIRST_LINES_TIMEOUT;
            let removed = timeout_at(deadline, self.removed_failures(observed, stack, since)).await;
            for task in removed.unwrap_or_default().iter().take(FAILED_CONTAINERS_MAX) {
                print(&task.container_name, &read(self.client.clone(), task).lines(deadline).await);
            }
        }
    }

    /// Tasks that have failed and are gone, by the stack's events. A rollback can remove one before any change has shown it on its node.
    async fn removed_failures(&self, observed: &ObservedStack, stack: &str, since: u64) -> Vec<TaskView> {
        let mut failed = Vec::new();
        for mut event in events::since(&self.client, stack, since).await.unwrap_or_default() {
            // The exit code does not tell: npm exits with 1 when it is asked to stop.
            let has_failed = event.attributes.contains_key("crashed");
            let is_gone = observed.tasks.get(&event.id).is_none_or(|task| task.desired == DesiredTask::Removed);
            if event.action == EventAction::Die && has_failed && is_gone {
                let node = event.attributes.remove("node").unwrap_or_default();
                failed.push(TaskView { id: event.id, container_name: event.name, node, ..TaskView::default() });
            }
        }
        failed
    }
}

/// Prints the last log lines of a container.
pub(crate) fn print(container: &str, output: &Excerpt) {
    if !output.is_empty() {
        printer::message(&format!("--- last lines of {container}"));
        // Each line begins with the name: CI systems take some bare lines for their commands.
        for line in output.lines() {
            printer::message(&format!("{container}  | {}", printer::inert(&line)));
        }
    }
}

/// Reads a log until its container is removed.
fn read(client: Client, task: &TaskView) -> Reader {
    let (kept, lines) = watch::channel(Excerpt::default());
    let query = LogQuery {
        hooks: false,
        tail: Some(LINES_TO_READ),
        follow: true,
        until_end: FollowEnd::Removal,
        ..LogQuery::default()
    };
    let id = if task.status.container.is_empty() { &task.id } else { &task.status.container };
    let call = routes::CONTAINER_LOGS.with([id], &query).on_node(&task.node);
    let reading = tokio::spawn(async move {
        let Ok(mut log) = client.send(call).await else { return };
        while let Ok(Some(line)) = log.next().await {
            kept.send_modify(|kept| kept.push(&line.log));
        }
    });
    Reader { task: task.id.clone(), lines, reading }
}
