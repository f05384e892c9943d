//! The session between a node and a manager: one upgraded connection with frames of a length and JSON. Large frames of [`Rows`]
//! are compressed with zstd.
//!
//! A manager sends each assignment as a [`Difference`], after the [`Rows`] that have changed. Between nodes whose [`TABLE_FORMAT`]s differ,
//! it begins with [`ManagerMessage::Complete`] and goes on with [`ManagerMessage::Change`]s, numbered without a gap. A node that cannot
//! follow closes the connection, and the next one begins with a complete assignment. The node sends [`NodeMessage`], numbered by itself; the
//! manager acknowledges with [`ManagerMessage::Taken`] what the log has, and the node repeats the rest on its next connection.
#![forbid(unsafe_code)]

mod link;
mod task_edit;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use orch_api::cluster::{AuthorityPhase, PeerView};
use orch_api::lease::LeaseGrant;
use orch_assignment::{Assignment, NodeReport, TaskAssignment, Topic};
use orch_spec::id::TaskId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

pub use self::link::NodeLink;
pub use self::task_edit::{Gap, TaskEdit};

/// `Upgrade` header of a node's session.
pub const SESSION: &str = "orch-session";
/// `Upgrade` header of heartbeats.
pub const HEARTBEAT: &str = "orch-heartbeat";
/// `Upgrade` header of messages between managers.
pub const RAFT: &str = "orch-raft";
/// Largest frame: an assignment of a node that is full, with all its secrets and configs.
pub const MAX_FRAME: usize = 64 << 20;
/// The format of tables. It must grow when a node of an earlier version could not read a row, or would take two rows for one.
pub const TABLE_FORMAT: u32 = 3;
/// How much of a frame is copied to be written with its length, bytes: one record of TLS. Many nodes may get a large frame at once.
const MAX_COPIED_FRAME: usize = 16 << 10;

/// Manager to node.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ManagerMessage {
    /// Changes a table, with effect from the next [`ManagerMessage::Difference`] on.
    Rows(Rows),
    /// Completes the next assignment.
    Difference(Difference),
    /// The complete desired state of the node.
    Complete(Box<Assignment>),
    /// The difference to the previous assignment.
    Change {
        /// Counts from 1 after the complete one.
        number: u64,
        /// The difference.
        change: Box<AssignmentChange>,
    },
    /// Reports up to this number are in the log.
    Taken(u64),
    /// The managers and the leader.
    Managers {
        /// All of them.
        managers: Vec<PeerView>,
        /// The leader's node; empty = none.
        leader: String,
        /// Names of nodes and clients whose certificates are revoked.
        revoked: Vec<String>,
        /// The certificates that the node should have; `None` from an older manager.
        #[serde(default)]
        authority: Option<AuthorityPhase>,
    },
    /// The node's role has changed: it asks for a new certificate.
    Role(String),
}

/// The change of a table. It is the same for all nodes, so a manager encodes it once. Rows stay text, which their checksum is of.
#[derive(Clone, Serialize, Deserialize)]
pub struct Rows {
    /// The table.
    pub topic: Topic,
    /// It starts from an empty table.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub whole: bool,
    /// The rows that go.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<Box<RawValue>>,
    /// The rows that come.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub added: Vec<Box<RawValue>>,
}

impl std::fmt::Debug for Rows {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Rows have the keys of certificates.
        f.debug_struct("Rows").field("topic", &self.topic).finish_non_exhaustive()
    }
}

/// What has changed in the [`Parts`](orch_assignment::Parts) of an assignment. The first of a connection starts from nothing.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Difference {
    /// The new version.
    pub version: u64,
    /// The new version of the endpoints.
    pub endpoints_version: u64,
    /// The node's address and its own part, unless both are the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own: Option<(Option<IpAddr>, Box<Assignment>)>,
    /// The changes of its tasks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<TaskEdit>,
    /// The checksum that its tasks must have now, if they have changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tasks_checksum: Option<u32>,
    /// The tables that have changed, with the checksums that they must have now; `None` = the node drops it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tables: Vec<(Topic, Option<u64>)>,
}

/// Node to manager.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NodeMessage {
    /// Grows by one from 1 in each connection.
    pub number: u64,
    /// What.
    pub report: NodeReport,
}

/// A heartbeat from a node to the leader, and its answer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Beat {
    /// Grows by one.
    pub number: u64,
    /// In an answer: whether the answering manager leads and counted the heartbeat.
    #[serde(default)]
    pub counted: bool,
    /// In an answer: the leader, when it is another manager.
    #[serde(default)]
    pub leader: Option<PeerView>,
    /// In an answer of the leader: the renewal of the node's leases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseGrant>,
    /// In an answer: how often the manager wants heartbeats, milliseconds; 0 = as often as in a small cluster.
    #[serde(default)]
    pub interval_ms: u64,
    /// From a node: its agent restarts as planned, and another process sends this heartbeat. Managers of 0.3.0 and earlier take it for
    /// one of the agent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restarting: bool,
    /// From a node: why it cannot store anything. The heartbeat then does not count, except for managers of 0.4.0 and earlier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
}

/// The difference of two assignments.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AssignmentChange {
    /// The new one with only those tasks that are new or different.
    pub assignment: Assignment,
    /// The unchanged parts, which are left out of `assignment`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub same: BTreeSet<Part>,
    /// All tasks of the new one in their order; those that are not in `assignment` stay as they were.
    pub order: Vec<TaskId>,
}

/// A part of an assignment that is left out when nothing in it has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Part {
    /// Networks.
    Networks,
    /// Volumes.
    Volumes,
    /// Names.
    Names,
    /// Services.
    Services,
    /// Mesh ports.
    MeshPorts,
}

impl AssignmentChange {
    /// What turns one assignment into another.
    pub fn between(old: &Assignment, new: &Assignment) -> Self {
        let known: BTreeMap<&TaskId, &Arc<TaskAssignment>> = old.tasks.iter().map(|task| (&task.id, task)).collect();
        let order = new.tasks.iter().map(|task| task.id.clone()).collect();
        let tasks = new.tasks.iter().filter(|task| known.get(&task.id) != Some(task)).cloned().collect();
        let mut assignment = Assignment { tasks, ..new.clone() };
        let mut same = BTreeSet::new();
        let mut leave_out = |part, is_same: bool| is_same && same.insert(part);
        if leave_out(Part::Networks, old.networks == new.networks) {
            assignment.networks.clear();
        }
        if leave_out(Part::Volumes, old.volumes == new.volumes) {
            assignment.volumes.clear();
        }
        if leave_out(Part::Names, old.names == new.names) {
            assignment.names.clear();
        }
        if leave_out(Part::Services, old.services == new.services) {
            assignment.services.clear();
        }
        if leave_out(Part::MeshPorts, old.mesh_ports == new.mesh_ports) {
            assignment.mesh_ports.clear();
        }
        Self { assignment, same, order }
    }

    /// The new assignment.
    ///
    /// # Errors
    /// [`Gap`] when `old` is not what the change was made from.
    pub fn apply(self, old: &Assignment) -> Result<Assignment, Gap> {
        let mut assignment = self.assignment;
        let mut changed: BTreeMap<TaskId, Arc<TaskAssignment>> =
            std::mem::take(&mut assignment.tasks).into_iter().map(|task| (task.id.clone(), task)).collect();
        let known: BTreeMap<&TaskId, &Arc<TaskAssignment>> = old.tasks.iter().map(|task| (&task.id, task)).collect();
        for id in self.order {
            let task = changed.remove(&id).or_else(|| known.get(&id).map(|task| (*task).clone()));
            assignment.tasks.push(task.ok_or(Gap(id))?);
        }
        for part in self.same {
            match part {
                Part::Networks => assignment.networks.clone_from(&old.networks),
                Part::Volumes => assignment.volumes.clone_from(&old.volumes),
                Part::Names => assignment.names.clone_from(&old.names),
                Part::Services => assignment.services.clone_from(&old.services),
                Part::MeshPorts => assignment.mesh_ports.clone_from(&old.mesh_ports),
            }
        }
        Ok(assignment)
    }
}

/// Writes a frame: a big-endian `u32` length and the bytes.
///
/// # Errors
/// The connection's.
pub async fn write_bytes(writer: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> std::io::Result<()> {
    write_frames(writer, &[bytes]).await
}

/// Writes several frames, in as few packets as they need.
///
/// # Errors
/// The connection's.
pub async fn write_frames(writer: &mut (impl AsyncWrite + Unpin), frames: &[impl AsRef<[u8]>]) -> std::io::Result<()> {
    let mut pending = Vec::new();
    for frame in frames {
        let bytes = frame.as_ref();
        let length = u32::try_from(bytes.len()).map_err(|_| std::io::ErrorKind::InvalidInput)?;
        let (head, rest) = bytes.split_at(bytes.len().min(MAX_COPIED_FRAME));
        pending.extend(length.to_be_bytes());
        pending.extend_from_slice(head);
        if pending.len() > MAX_COPIED_FRAME {
            writer.write_all(&std::mem::take(&mut pending)).await?;
            writer.write_all(rest).await?;
        }
    }
    writer.write_all(&pending).await?;
    writer.flush().await
}

/// Reads a frame; `None` at the end of the connection.
///
/// # Errors
/// The connection's, and [`std::io::ErrorKind::InvalidData`] for a frame above the bound.
pub async fn read_bytes(reader: &mut (impl AsyncRead + Unpin), most: usize) -> std::io::Result<Option<Bytes>> {
    let mut length = [0; 4];
    match reader.read_exact(&mut length).await {
        Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => return Ok(None),
        other => other?,
    };
    let length = u32::from_be_bytes(length) as usize;
    if length > most {
        let text = format!("a frame of {length} bytes, where at most {most} are allowed");
        return Err(std::io::Error::new(std::io::ErrorKind::InvalidData, text));
    }
    // In pieces, so that a length alone takes no memory.
    let mut bytes = Vec::new();
    reader.take(length as u64).read_to_end(&mut bytes).await?;
    if bytes.len() < length {
        return Err(std::io::ErrorKind::UnexpectedEof.into());
    }
    Ok(Some(bytes.into()))
}

/// Writes a message.
///
/// # Errors
/// The connection's.
pub async fn write(writer: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> std::io::Result<()> {
    write_bytes(writer, &serde_json::to_vec(message)?).await
}

/// Writes several messages, in as few packets as they need.
///
/// # Errors
/// The connection's.
pub async fn write_all(writer: &mut (impl AsyncWrite + Unpin), messages: &[impl Serialize]) -> std::io::Result<()> {
    let frames: Vec<_> = messages.iter().map(serde_json::to_vec).collect::<Result<_, _>>()?;
    write_frames(writer, &frames).await
}

/// Reads a message; `None` at the end of the connection.
///
/// # Errors
/// The connection's, and [`std::io::ErrorKind::InvalidData`] for what is not understood.
pub async fn read<T: DeserializeOwned>(reader: &mut (impl AsyncRead + Unpin)) -> std::io::Result<Option<T>> {
    let Some(bytes) = read_bytes(reader, MAX_FRAME).await? else { return Ok(None) };
    Ok(Some(serde_json::from_slice(&bytes)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use orch_assignment::NameAssignment;
    use orch_spec::id::NetworkName;

    fn task(id: &str, generation: u64) -> Arc<TaskAssignment> {
        let text = serde_json::json!({
            "id": id, "stack": "s", "service": "a", "slot": 1, "container_name": id,
            "spec": orch_spec::model::ServiceSpec::default(), "spec_hash": "", "image_id": "", "desired": "running",
            "restart_generation": generation, "stop_timeout": null, "stop_signal": null, "remove_volumes": false,
            "network": "none", "pid_of": null, "ipc_of": null, "volumes": {}, "files": [],
            "renew_anonymous_volumes": false, "one_off": false,
        });
        serde_json::from_value(text).expect("a task")
    }

    fn assignment(version: u64, tasks: &[(&str, u64)], names: &[&str]) -> Assignment {
        let name = |name: &&str| NameAssignment {
            network: NetworkName::from("n"),
            name: (*name).to_owned(),
            addresses: Vec::new(),
        };
        Assignment {
            version,
            tasks: tasks.iter().map(|(id, generation)| task(id, *generation)).collect(),
            names: names.iter().map(name).collect(),
            ..Assignment::default()
        }
    }

    #[test]
    fn assignment_change_carries_only_differences() {
        let old = assignment(1, &[("a", 1), ("b", 1), ("c", 1)], &["x"]);
        for new in [
            assignment(2, &[("d", 1), ("a", 1), ("b", 2), ("c", 1)], &["x"]),
            assignment(2, &[("c", 1)], &[]),
            assignment(2, &[], &["y"]),
            old.clone(),
        ] {
            let change = AssignmentChange::between(&old, &new);
            let text = serde_json::to_vec(&change).unwrap();
            let change: AssignmentChange = serde_json::from_slice(&text).unwrap();
            assert!(change.assignment.tasks.len() < 3, "unchanged tasks are not sent");
            assert_eq!(change.apply(&old).unwrap(), new);
        }
    }

    #[test]
    fn change_of_another_assignment_is_refused() {
        let change = AssignmentChange::between(&assignment(1, &[("a", 1)], &[]), &assignment(2, &[("a", 1)], &[]));
        assert_eq!(change.apply(&assignment(1, &[("b", 1)], &[])), Err(Gap("a".into())));
    }

    #[tokio::test]
    async fn a_frame_that_claims_to_be_huge_takes_no_memory() {
        let mut bytes: &[u8] = &[0xff, 0xff, 0xff, 0xff, 1, 2];
        assert!(read_bytes(&mut bytes, MAX_FRAME).await.is_err());
        let mut bytes: &[u8] = &[0, 0, 0, 9, 1, 2];
        assert!(read_bytes(&mut bytes, MAX_FRAME).await.is_err(), "cut short");
        let mut bytes: &[u8] = &[];
        assert_eq!(read_bytes(&mut bytes, MAX_FRAME).await.unwrap(), None);
    }
}
