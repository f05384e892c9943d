//! A snapshot copies the folder at a path. If a disk was mounted there later, a container still writes to the folder beneath it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::fan_out::fan_out;
use orch_api::routes;
use orch_core::{PathContent, State, data_binds};
use orch_spec::id::{NodeId, TaskId};

use super::Data;

/// A node that takes longer fails the snapshot itself.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// A running container that can write to an included folder.
struct Writer {
    task: TaskId,
    name: String,
    node: NodeId,
    path: String,
}

fn writers(state: &State, stack: &str) -> Vec<Writer> {
    let included = state.stacks.get(stack).map(|record| state.included(record)).unwrap_or_default();

    let mut writers = Vec::new();
    for task in state.stack_tasks(stack).filter(|task| task.has_process()) {
        let Some(node) = &task.node else { continue };
        for (path, mount) in data_binds(&state.revision(task.revision).spec) {
            if !mount.read_only && included.values().any(|folder| folder == path) {
                let (name, node, path) = (task.container_name.clone(), node.clone(), path.clone());
                writers.push(Writer { task: task.id.clone(), name, node, path });
            }
        }
    }
    writers
}

impl Data {
    /// Refuses a snapshot that would copy another folder than the one to which a container writes.
    pub(super) async fn check_no_hidden_folder(&self, stack: &str) -> Result<(), ErrorDetail> {
        let writers = self.read(|state| writers(state, stack));
        let nodes: BTreeSet<&NodeId> = writers.iter().map(|writer| &writer.node).collect();
        let answers = fan_out(&nodes, |node| async move {
            let answer = self
                .answer_of::<BTreeMap<TaskId, Vec<String>>>(node, routes::REPLACED_BINDS.with([stack], &()).into_raw());
            tokio::time::timeout(NODE_TIMEOUT, answer).await.ok()?
        });
        let replaced: BTreeMap<TaskId, Vec<String>> = answers.await.into_iter().flatten().flatten().collect();

        let is_replaced =
            |writer: &&Writer| replaced.get(&writer.task).is_some_and(|paths| paths.contains(&writer.path));
        let astray: Vec<&Writer> = writers.iter().filter(is_replaced).collect();
        if astray.is_empty() {
            return Ok(());
        }

        // The snapshot itself refuses a folder that is gone or empty.
        let found = self.inspect_paths(astray.iter().map(|writer| writer.path.clone()).collect()).await;
        let has_other_files = |writer: &&Writer| {
            let finding = found.get(&writer.path).and_then(|by_node| by_node.get(&writer.node));
            finding.is_some_and(|finding| finding.content == PathContent::Data)
        };
        let Some(Writer { name, path, .. }) = astray.into_iter().find(has_other_files) else { return Ok(()) };
        let text = format!(
            "container {name} writes to a folder that is no longer at {path}, as when a disk is mounted late; save its files with \
             `orch cp`, and then run `orch up`"
        );
        Err(ErrorDetail::new(ErrorCode::Conflict, text))
    }
}
