//! The network configuration as it was last applied to netd and the name server.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use orch_assignment::{Assignment, EncryptionAssignment, MeshPeer, NameAssignment, SharedSet};
use orch_netd::cluster::EncryptedPeer;
use orch_netd::key::Key;
use orch_netd::paths::BrokenPath;
use orch_netd::{DesiredCluster, NetworkId, Underlay};
use orch_spec::id::{NetworkName, TaskId};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::former_ports::FormerPorts;
use super::removals::Removals;
use super::served_network::ServedNetwork;
use super::underlays::Underlays;

/// The state of this node's networks.
#[derive(Default)]
pub(crate) struct Networking {
    /// Locked before the agent's state.
    pub(crate) names: Mutex<ServedNames>,
    /// The agent removes its networks for its exit. Held during a repair, and locked before the agent's state.
    pub(crate) is_released: Mutex<bool>,
    pub(crate) applying: Applying,
    pub(crate) underlays: Mutex<Underlays>,
    /// Where this host loses probes.
    pub(crate) broken_paths: Mutex<Vec<BrokenPath>>,
    /// Those have changed, and with them the node's facts.
    pub(crate) paths_changed: Notify,
    pub(crate) removals: Removals,
    pub(crate) former_ports: Mutex<FormerPorts>,
    /// A sandbox may have taken a namespace that netd creates ahead.
    pub(crate) sandbox_created: tokio::sync::Notify,
    /// The encryption that netd has got.
    pub(crate) encryption: watch::Sender<Option<Arc<Encrypting>>>,
}

impl Networking {
    /// Starts from the underlay that the previous agent has applied to netd.
    pub(crate) fn new(former: Option<Underlay>) -> Self {
        Self { underlays: Mutex::new(Underlays::new(former)), ..Self::default() }
    }
}

/// An assigned encryption, and what this node has made of it.
#[derive(Debug, PartialEq)]
pub(crate) struct Encrypting {
    pub(crate) assigned: EncryptionAssignment,
    pub(crate) peers: Arc<Vec<MeshPeer>>,
    /// The same with their keys, for netd.
    pub(crate) lowered_peers: Arc<BTreeMap<IpAddr, EncryptedPeer>>,
    /// Its present and next key, or why it has none.
    pub(crate) keys: Result<(Key, Option<Key>), String>,
}

/// The records that were last sent to the name server.
#[derive(Debug, Default)]
pub(crate) struct ServedNames {
    /// The names of the last assignment.
    pub(crate) assigned: SharedSet<NameAssignment>,
    pub(crate) networks: BTreeMap<NetworkName, ServedNetwork>,
    /// Tasks that were started here and whose names the control plane has not assigned yet.
    pub(crate) starting: BTreeSet<TaskId>,
}

/// An assignment with its translation for netd. The next one is translated from its difference to this one.
#[derive(Debug, Default)]
pub(crate) struct Lowered {
    pub(crate) assignment: Arc<Assignment>,
    pub(crate) desired: DesiredCluster,
}

/// The cluster network configuration that was last applied.
#[derive(Debug, Default)]
pub(crate) struct Applying {
    /// The version that was applied without any refusal. Locked before the assignment is read and until it is applied, so that two threads
    /// do not undo each other's changes.
    pub(crate) complete: Mutex<Option<u64>>,
    pub(crate) lowered: Mutex<Lowered>,
    /// The overlay networks that netd knows, with the MTU of their underlay.
    pub(crate) overlays: Mutex<Vec<(NetworkId, u32)>>,
    /// Ports that are not published here, because another program uses them, each with the reason.
    pub(crate) refused: Mutex<Vec<String>>,
    /// Since when this host lacks the address at which other nodes reach it.
    pub(crate) address_missing_since: Mutex<Option<Instant>>,
    /// The failures of the last attempt, which are logged once.
    failures: Mutex<Vec<String>>,
    /// Wakes the task that applies changes.
    pub(crate) changed: Notify,
}

impl Applying {
    /// Requests an update after a change outside the assignment.
    pub(crate) fn notify(&self) {
        self.changed.notify_one();
    }

    /// Logs those failures that the last attempt did not have.
    pub(crate) fn log(&self, failures: Vec<String>) {
        let mut known = self.failures.lock();
        for error in failures.iter().filter(|error| !known.contains(error)) {
            tracing::warn!(error, "part of the cluster network configuration failed, will retry");
        }
        *known = failures;
    }
}
