//! A snapshot copies the folder at a path. If a disk was mounted there later, a container still writes to the folder beneath it.

use std::collections::BTreeSet;
use std::path::Path;

use orch_api::error::{ErrorCode, ErrorDetail};
use orch_core::{PathContent, State, data_binds};
use orch_notice::{self as notice, Notice};
use orch_spec::id::{NodeId, TaskId};
use orch_spec::snapshot::Cause;

use super::Data;

/// A running container that can write to an included folder.
struct Writer {
    task: TaskId,
    name: String,
    node: NodeId,
    /// The source of its mount: the included folder, a folder above it, or something in it.
    source: String,
    included: String,
}

impl Writer {
    /// With a slash at its end, the path of a file leads nowhere.
    fn source_as_folder(&self) -> String {
        format!("{}/", self.source)
    }
}

fn writers(state: &State, stack: &str) -> Vec<Writer> {
    let included = state.stacks.get(stack).map(|record| state.included(record)).unwrap_or_default();
    let overlap = |one: &str, other: &str| Path::new(one).starts_with(other) || Path::new(other).starts_with(one);

    let mut writers = Vec::new();
    for task in state.stack_tasks(stack).filter(|task| task.has_process()) {
        let Some(node) = &task.node else { continue };
        for (source, _) in data_binds(&state.revision(task.revision).spec).filter(|(_, mount)| !mount.read_only) {
            writers.extend(included.values().filter(|folder| overlap(folder, source)).map(|folder| Writer {
                task: task.id.clone(),
                name: task.container_name.clone(),
                node: node.clone(),
                source: source.clone(),
                included: folder.clone(),
            }));
        }
    }
    writers
}

impl Data {
    /// Refuses a snapshot that would copy another folder than the one to which a container writes.
    ///
    /// One before a change only warns: the change acts on the folder at the path, and it is how the container gets there.
    pub(super) async fn check_hidden_folders(&self, stack: &str, cause: Cause) -> Result<Option<Notice>, ErrorDetail> {
        let Some(Writer { name, source, .. }) = self.writer_of_hidden_folder(stack).await else { return Ok(None) };
        if cause == Cause::Up {
            return Ok(Some(notice::snapshot_lacks_hidden_folder(&name, &source)));
        }

        let text = format!(
            "container {name} writes to a folder that is no longer at {source}, as when a disk is mounted late; save its files with \
             `orch cp`, and then run `orch up`"
        );
        Err(ErrorDetail::new(ErrorCode::Conflict, text))
    }

    async fn writer_of_hidden_folder(&self, stack: &str) -> Option<Writer> {
        let mut writers = self.read(|state| writers(state, stack));
        if writers.is_empty() {
            return None;
        }

        let replaced = self.replaced_binds(stack).await;
        writers.retain(|writer| replaced.get(&writer.task).is_some_and(|sources| sources.contains(&writer.source)));
        if writers.is_empty() {
            return None;
        }

        let mut paths = BTreeSet::new();
        for writer in &writers {
            paths.extend([writer.included.clone(), writer.source.clone(), writer.source_as_folder()]);
        }
        let found = self.inspect_paths(paths).await;

        writers.into_iter().find(|writer| {
            let content = |path: &String| Some(found.get(path)?.get(&writer.node)?.content);
            // Editors replace files, and the snapshot itself refuses an included folder that is gone or empty.
            let is_file = content(&writer.source) != content(&writer.source_as_folder());
            !is_file && content(&writer.included) == Some(PathContent::Data)
        })
    }
}
