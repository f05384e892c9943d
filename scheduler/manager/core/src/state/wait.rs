//! What a task waits for, with the text that users read after "waiting for".

use serde::{Deserialize, Serialize};

const TURN: &str = "turn";
const SUCCESSOR: &str = "successor";
const DEPENDENCY: &str = "dependency";
const SIBLING: &str = "sibling";

/// Something that a task waits for.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Wait {
    /// `dependency`, `dependent`, `endpoint`, `former`, `mounts`, `namespace`, `network`, `node`, `pre_start`, `sibling`, `successor` or
    /// `turn`. A text, so that a manager can also read the kinds of newer versions.
    pub kind: String,
    /// The service, container or network that it waits for.
    pub on: String,
    /// The text for users.
    pub text: String,
}

impl Wait {
    fn new(kind: &str, on: &str, text: String) -> Self {
        Self { kind: kind.to_owned(), on: on.to_owned(), text }
    }

    /// Whether it waits for other tasks of its job.
    pub(crate) fn is_turn(&self) -> bool {
        self.kind == TURN
    }

    /// The service in its `depends_on` that it waits for.
    pub(crate) fn awaited_service(&self) -> Option<&str> {
        if self.kind == DEPENDENCY { Some(&self.on) } else { None }
    }

    /// Whether it waits until other replicas of its service are available.
    pub(crate) fn is_for_siblings(&self) -> bool {
        self.kind == SIBLING
    }

    /// Whether it stays until its replacement can take over.
    pub(crate) fn is_for_successor(&self) -> bool {
        self.kind == SUCCESSOR
    }

    /// A service in its `depends_on`.
    pub(crate) fn dependency(service: &str, verb: &str, reason: &str) -> Self {
        Self::new(DEPENDENCY, service, format!("service {service} to {verb} ({reason})"))
    }

    /// A dependent container, which must stop first.
    pub(crate) fn dependent(container: &str) -> Self {
        Self::new("dependent", container, format!("dependent container {container} to stop"))
    }

    /// Load balancers that may still send connections to it.
    pub(crate) fn drained(container: &str) -> Self {
        Self::new("endpoint", container, "load balancers to drain it".to_owned())
    }

    /// The old container of its slot, or one that still holds its name, ports or address.
    pub(crate) fn former(container: &str) -> Self {
        Self::new("former", container, format!("the old container {container} to be removed"))
    }

    /// A container whose volumes it mounts.
    pub(crate) fn mounts(container: &str) -> Self {
        let text = format!("container {container}, whose volumes it mounts, to be created");
        Self::new("mounts", container, text)
    }

    /// A container whose namespace it joins. `event`: `be created` or `run`.
    pub(crate) fn namespace(container: &str, event: &str) -> Self {
        let text = format!("container {container}, whose namespace it joins, to {event}");
        Self::new("namespace", container, text)
    }

    /// A network that is being replaced.
    pub(crate) fn network(network: &str) -> Self {
        Self::new("network", network, format!("network {network} to be recreated"))
    }

    /// Waits for the files of a snapshot or a replica.
    pub(crate) fn restore() -> Self {
        Self::new(
            "restore",
            "",
            "its volumes to get their data (if that fails, as on a full disk, the leader logs why)".to_owned(),
        )
    }

    /// A node with room for it. `reason`: why there is none yet; may be empty.
    pub(crate) fn node(reason: &str) -> Self {
        let reason = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
        Self::new("node", "", format!("a node to run on{reason}"))
    }

    /// The replica that runs the shared `pre_start` steps. `reason`: why it failed there; may be empty.
    pub(crate) fn pre_start(container: &str, reason: &str) -> Self {
        let reason = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
        Self::new("pre_start", container, format!("container {container} to run `pre_start`{reason}"))
    }

    /// Other replicas of its service that are unavailable. `others`: one of them, with its state.
    pub(crate) fn siblings(container: &str, others: &str) -> Self {
        Self::new(SIBLING, container, format!("other replicas to become healthy: {others}"))
    }

    /// Its replacement. `event`: `be created` or `be ready`.
    pub(crate) fn successor(container: &str, event: &str) -> Self {
        Self::new(SUCCESSOR, container, format!("its replacement {container} to {event}"))
    }

    /// Other tasks of its job.
    pub(crate) fn turn(service: &str, limit: u32) -> Self {
        Self::new(TURN, service, format!("other tasks of the job to end (max_concurrent: {limit})"))
    }
}
