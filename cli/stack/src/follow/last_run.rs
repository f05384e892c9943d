//! Reads the output that a message quotes of a container.

use orch_api::client::Client;
use orch_api::control::TaskView;
use orch_api::excerpt::{Excerpt, LINES_TO_READ};
use orch_api::node::LogQuery;
use orch_api::routes;
use orch_console::cells::timestamp;
use orch_spec::task::TaskState;

/// The query for the output of a failed task. Of a container that is restarted, one run shows the error.
pub(crate) fn query(task: &TaskView) -> LogQuery {
    let status = &task.status;
    let has_ended = matches!(status.state, TaskState::Exited | TaskState::Restarting);
    let is_one_of_many = has_ended && status.restarts > 0 && status.started_at.is_some();

    let since = if is_one_of_many { Some(timestamp(status.started_at)) } else { None };
    LogQuery { tail: Some(LINES_TO_READ), since, ..LogQuery::default() }
}

/// Empty if the node does not answer.
pub(crate) async fn read(client: &Client, task: &TaskView, query: &LogQuery) -> Excerpt {
    let mut output = Excerpt::default();
    if let Ok(mut log) = client.call(&routes::CONTAINER_LOGS, [&task.status.container], query).await {
        while let Ok(Some(line)) = log.next().await {
            output.push(&line.log);
        }
    }
    output
}
