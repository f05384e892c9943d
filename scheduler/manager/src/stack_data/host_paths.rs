//! Asks the nodes about paths of their hosts. A node that does not answer is never a reason to refuse a request.

use std::time::Duration;

use axum::body::to_bytes;
use orch_api::fan_out::fan_out;
use orch_api::host_paths::MissingPaths;
use orch_api::route::RawCall;
use orch_api::routes;
use orch_spec::id::NodeId;

use super::Data;

/// Another node that takes longer is about to count as down.
pub(super) const NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// An answer repeats some of the paths of a stack file, which is far smaller.
pub(super) const MAX_ANSWER_BYTES: usize = 16 << 20;

impl Data {
    /// Those of these paths that every node lacks. If that is not known, the start of a container reports the problem.
    pub(crate) async fn missing_paths(&self, paths: Vec<String>) -> MissingPaths {
        let own_node = self.own_node();
        let others: Vec<NodeId> =
            self.read(|state| state.nodes.keys().filter(|node| *node != own_node).cloned().collect());
        let has_several_nodes = !others.is_empty();

        // Most paths exist on every node, and then no other node is asked.
        let mut paths = self.missing_on(own_node, &paths).await;
        for missing in fan_out(&others, |node| self.missing_on(node, &paths)).await {
            paths.retain(|path| missing.contains(path));
        }
        MissingPaths { paths, has_several_nodes }
    }

    async fn missing_on(&self, node: &NodeId, paths: &[String]) -> Vec<String> {
        if paths.is_empty() {
            return Vec::new();
        }
        self.ask_for_paths(node, routes::MISSING_PATHS.with([], &paths.to_vec()).into_raw()).await
    }

    /// The paths that a node names; none if it does not answer.
    async fn ask_for_paths(&self, node: &NodeId, call: RawCall) -> Vec<String> {
        let answer = async {
            let body = self.ask(node, call, None).await.unwrap_or_default();
            let bytes = to_bytes(body, MAX_ANSWER_BYTES).await.unwrap_or_default();
            serde_json::from_slice(&bytes).unwrap_or_default()
        };

        if node == self.own_node() {
            return answer.await;
        }
        if self.read(|state| self.control().is_unreachable(state, node)) {
            return Vec::new();
        }
        tokio::time::timeout(NODE_TIMEOUT, answer).await.unwrap_or_default()
    }
}
