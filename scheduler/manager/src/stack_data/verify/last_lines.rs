//! The last log lines of the containers that have failed in a verification. Their logs go with the copy.

use std::time::Duration;

use axum::body::to_bytes;
use orch_api::excerpt::Excerpt;
use orch_api::node::{LogLine, LogQuery};
use orch_api::routes;
use orch_core::Task;
use orch_spec::id::NodeId;
use orch_spec::task::TaskState;

use crate::http::refused::MAX_JSON_BYTES;
use crate::stack_data::Data;

/// They become part of an error, which must stay small.
const MAX_LINES: u64 = 20;
/// Usually the first failures show the reason.
const MAX_CONTAINERS: usize = 4;
/// For each container. All of them together must take less than the copy's time to live.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

fn has_failed(task: &Task) -> bool {
    let has_started = task.status.started_at.is_some() || task.status.state == TaskState::Exited;
    task.status.restarts > 0 || has_started && !task.is_ready()
}

impl Data {
    /// Each line begins with the name of its container.
    pub(super) async fn last_lines(&self, copy: &str) -> Vec<String> {
        let failed: Vec<_> = self.read(|state| {
            let tasks = state.stack_tasks(copy).filter(|task| has_failed(task));
            let place = |task: &Task| Some((task.node.clone()?, task.status.container.clone()));
            tasks.filter_map(|task| Some((task.container_name.clone(), place(task)?))).take(MAX_CONTAINERS).collect()
        });

        let mut lines = Vec::new();
        for (name, (node, container)) in failed {
            let Ok(Some(log)) = tokio::time::timeout(READ_TIMEOUT, self.log_of(&node, &container)).await else {
                continue;
            };
            if !log.is_empty() {
                lines.push(format!("--- last lines of {name}"));
            }
            for line in log.iter().map(|line| &line.log).collect::<Excerpt>().lines() {
                lines.push(format!("{name}  | {}", line.replace(char::is_control, " ")));
            }
        }
        lines
    }

    async fn log_of(&self, node: &NodeId, container: &str) -> Option<Vec<LogLine>> {
        let query = LogQuery { tail: Some(MAX_LINES), hooks: true, ..LogQuery::default() };
        let body = self.ask(node, routes::CONTAINER_LOGS.with([container], &query).into_raw(), None).await.ok()?;
        let bytes = to_bytes(body, MAX_JSON_BYTES).await.ok()?;
        Some(bytes.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok()).collect())
    }
}
