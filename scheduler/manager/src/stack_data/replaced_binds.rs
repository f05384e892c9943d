//! Asks the nodes which containers of a stack have a file or folder mounted that is no longer the one at its path.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use orch_api::fan_out::fan_out;
use orch_api::routes;
use orch_core::{NodeState, State, Task};
use orch_spec::id::{NodeId, TaskId};
use orch_spec::model::{MountSource, VolumeSpec};

use super::Data;

/// A node that takes longer is about to count as down, or has a file server that hangs. Its containers stay.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);

impl Data {
    /// The sources by task. An agent of an older version reports none.
    pub(crate) async fn replaced_binds(&self, stack: &str) -> BTreeMap<TaskId, Vec<String>> {
        let asked = self.read(|state| nodes_with_binds(state, stack));
        let answers = fan_out(&asked, |node| async move {
            let answer = self.answer_of(node, routes::REPLACED_BINDS.with([stack], &()).into_raw());
            let mut replaced: BTreeMap<TaskId, Vec<String>> =
                tokio::time::timeout(NODE_TIMEOUT, answer).await.ok()??;

            // A node speaks only for its own tasks.
            self.read(|state| {
                replaced.retain(|id, _| state.tasks.get(id).is_some_and(|task| task.node.as_ref() == Some(node)));
            });
            Some(replaced)
        });
        answers.await.into_iter().flatten().flatten().collect()
    }
}

fn nodes_with_binds(state: &State, stack: &str) -> BTreeSet<NodeId> {
    let tasks = state.stack_tasks(stack).filter(|task| task.was_started() && may_have_binds(state, task));
    let mut nodes: BTreeSet<NodeId> = tasks.filter_map(|task| task.node.clone()).collect();
    nodes.retain(|id| state.nodes.get(id).is_some_and(|node| node.state == NodeState::Ready));
    nodes
}

/// A volume with `o: bind` is a bind mount, too, and `volumes_from` may bring some.
fn may_have_binds(state: &State, task: &Task) -> bool {
    let revision = state.revision(task.revision);
    let mut volumes = revision.volumes.values().filter_map(|name| state.volumes.get(name));
    revision.spec.volumes.iter().any(|mount| matches!(mount.source, MountSource::Bind { .. }))
        || !revision.spec.volumes_from.is_empty()
        || volumes.any(|volume| VolumeSpec::bound_folder(&volume.driver_opts).is_some())
}
