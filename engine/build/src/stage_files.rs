//! The files of a stage.

use orch_engine::image::{BuiltLayer, Digest, chain_of};
use orch_oci::History;

/// The layers and history of a stage after a step.
#[derive(Debug, Clone, Default)]
pub(crate) struct StageFiles {
    /// Lowest first.
    pub(crate) layers: Vec<BuiltLayer>,
    /// Oldest first, with those of the base.
    pub(crate) history: Vec<History>,
    /// A digest of all inputs of these files, computed without reading them; `None` if it depends on a download.
    pub(crate) recipe: Option<Digest>,
}

impl StageFiles {
    /// Identifies the files.
    pub(crate) fn identity(&self) -> Digest {
        identity(&self.layers)
    }
}

/// Identifies the files of these layers.
pub(crate) fn identity(layers: &[BuiltLayer]) -> Digest {
    chain_of(layers).unwrap_or_else(|| Digest::of(b"no layers"))
}
