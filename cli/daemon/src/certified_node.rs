//! The ID of this node, as its certificate states it.

use std::path::Path;

use anyhow::{Context, Result};
use orch_identity::Identity;
use orch_identity::certificate::Certificate;
use orch_spec::id::NodeId;

/// `None` on a host that is in no cluster.
pub(crate) fn read(data_dir: &Path) -> Result<Option<NodeId>> {
    let credentials = Identity::at(data_dir.join("identity")).credentials().context("read this node's identity")?;
    let Some(credentials) = credentials else { return Ok(None) };
    let certificate = credentials.chain.first().map_or(&[][..], |first| first.as_ref());
    Ok(Some(NodeId(Certificate::read(certificate).context("read this node's certificate")?.subject.name)))
}
