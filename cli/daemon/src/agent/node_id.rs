//! The ID of this node, stored in `<data>/node-id`. The node's certificate and the control state of a single host contain it too and are
//! used to repair a damaged file: with another ID, the host would remove its own containers.

use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result};
use orch_scheduler::Control;
use orch_scheduler::peer::entry;
use orch_spec::id::NodeId;

use super::instance;
use crate::certified_node;

const NODE_ID_FILE: &str = "node-id";
const NODE_ID_BYTES: usize = 10;

/// The control state of this host belongs to another node ID.
#[derive(Debug, thiserror::Error)]
#[error("the control state belongs to node {0}")]
pub(super) struct OtherNode(pub(super) NodeId);

/// Rejects a directory with files of other programs before anything is created in it.
pub(super) fn check_data_dir(data_dir: &Path) -> Result<()> {
    let is_ours = data_dir.join(NODE_ID_FILE).exists() || entry::has_left(data_dir) || is_used(data_dir);
    let ours = [
        "lost+found",
        "agent.lock",
        "node-id.part",
        "id-map.part",
        "left",
        instance::INSTANCE_FILE,
        crate::rootless::RECORD_FILE,
    ];
    let foreign = std::fs::read_dir(data_dir)
        .with_context(|| format!("read {}", data_dir.display()))?
        .flatten()
        .find(|entry| !is_ours && !ours.iter().any(|name| entry.file_name() == *name));
    if let Some(entry) = foreign {
        anyhow::bail!(
            "{} is not a data directory of orch: it contains {:?} but no node-id; set ORCH_DATA_DIR to an empty folder",
            data_dir.display(),
            entry.file_name()
        );
    }
    Ok(())
}

/// Whether the directory was used by a node and still contains its ID elsewhere.
fn is_used(data_dir: &Path) -> bool {
    data_dir.join("control/log").exists() || data_dir.join("identity/cert.pem").exists()
}

/// The ID from the certificate or the file. Without either, a new one, which [`confirm`] compares with the control state.
pub(super) fn find(data_dir: &Path) -> Result<NodeId> {
    let path = data_dir.join(NODE_ID_FILE);
    let written = match std::fs::read(&path) {
        Ok(bytes) => Some(String::from_utf8_lossy(&bytes).trim().to_owned()),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => None,
        Err(e) => return Err(e).with_context(|| format!("read {}", path.display())),
    };
    if let Some(id) = certified_node::read(data_dir)? {
        return Ok(id);
    }
    let is_id =
        |text: &String| text.len() == 2 * NODE_ID_BYTES && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    if let Some(text) = written.filter(is_id) {
        return Ok(NodeId(text));
    }
    let mut bytes = [0u8; NODE_ID_BYTES];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    let id = NodeId(hex::encode(bytes));
    if !is_used(data_dir) {
        // Written first, because a directory with other files but without this one is rejected.
        write(data_dir, &id)?;
    }
    Ok(id)
}

/// Compares the ID with the control state of a single host.
pub(super) async fn confirm(control: &Control, node: &NodeId) -> Result<(), OtherNode> {
    // The state is complete after this. If it is unavailable, the control plane reports that to its clients.
    let _ = control.read_index().await;
    let founder = control.read(|state| {
        let is_known = state.nodes.contains_key(node) || state.members.managers.values().any(|m| m.node == *node);
        state.members.managers.values().next().filter(|_| !is_known).map(|manager| manager.node.clone())
    });
    founder.map_or(Ok(()), |founder| Err(OtherNode(founder)))
}

/// Repairs the file if it contains another ID.
pub(super) fn repair(data_dir: &Path, id: &NodeId) -> Result<()> {
    let path = data_dir.join(NODE_ID_FILE);
    if std::fs::read(&path).is_ok_and(|text| text.trim_ascii() == id.as_str().as_bytes()) {
        return Ok(());
    }
    tracing::warn!(path = %path.display(), node = %id, "repaired the damaged node ID file");
    write(data_dir, id)
}

fn write(data_dir: &Path, id: &NodeId) -> Result<()> {
    let (path, part) = (data_dir.join(NODE_ID_FILE), data_dir.join("node-id.part"));
    std::fs::write(&part, id.as_str()).with_context(|| format!("create {}", part.display()))?;
    orch_durable::rename(&part, &path).with_context(|| format!("create {}", path.display()))
}
