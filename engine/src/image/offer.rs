//! The description of an image that is transferred between stores or from a registry, and its validation before any blob is transferred.

use orch_oci::{Digest, ImageDocument, Manifest, Platform, media};
use serde::{Deserialize, Serialize};

use super::error::{LoadError, TransferError};
use super::{MAX_DOCUMENT_BYTES, MAX_LAYERS};

/// A name of an image and when it was assigned, milliseconds since the epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Naming {
    /// As the user wrote it, with tag.
    pub name: String,
    /// If two images claim one name, the later one gets it. 0 = now.
    pub since: u64,
    /// The digest, of an index or a manifest, by which a registry knows this name.
    #[serde(default)]
    pub digest: Option<Digest>,
    /// When the registry last confirmed the tag, milliseconds since the epoch; 0 = never.
    #[serde(default)]
    pub checked: u64,
}

/// The description of an image to be transferred.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The digest of its configuration.
    pub id: Digest,
    /// Its manifest, byte by byte.
    pub manifest: String,
    /// Its configuration, byte by byte.
    pub config: String,
    /// The names to assign.
    pub names: Vec<Naming>,
    /// Accept an image for another platform than this machine's, because it was requested explicitly.
    #[serde(default)]
    pub any_platform: bool,
}

/// A blob that is missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingContent {
    /// Its digest.
    pub digest: Digest,
    /// Its size in bytes.
    pub size: u64,
}

/// A validated offer.
pub(super) struct Checked {
    pub(super) manifest: Manifest,
    pub(super) config: ImageDocument,
}

/// Validates an offer before any blob is transferred.
pub(super) fn check(offer: &Offer) -> Result<Checked, TransferError> {
    let wrong = |reason: String| TransferError::Offer { id: offer.id, reason };
    if offer.manifest.len() as u64 > MAX_DOCUMENT_BYTES || offer.config.len() as u64 > MAX_DOCUMENT_BYTES {
        return Err(wrong(format!("is larger than the limit of {MAX_DOCUMENT_BYTES} bytes")));
    }
    let actual = Digest::of(offer.config.as_bytes());
    if actual != offer.id {
        return Err(TransferError::Digest { expected: offer.id, actual, was_resumed: false });
    }
    let parse = |error: serde_json::Error| wrong(format!("is malformed: {error}"));
    let kinds: Kinds = serde_json::from_slice(offer.manifest.as_bytes()).map_err(parse)?;
    if let Some(reason) = kinds.refusal() {
        return Err(TransferError::Kind { id: offer.id, reason });
    }
    let manifest: Manifest = serde_json::from_slice(offer.manifest.as_bytes()).map_err(parse)?;
    let config: ImageDocument = serde_json::from_slice(offer.config.as_bytes()).map_err(parse)?;
    if manifest.config.digest != offer.id {
        return Err(wrong(format!("has the manifest of another image, {}", manifest.config.digest)));
    }
    check_layers(&config, manifest.layers.len()).map_err(|error| wrong(error.to_string()))?;
    let wanted = Platform::host();
    // An image without a platform was built by a simple tool, probably here.
    let says = !config.platform.architecture.is_empty();
    if says && !offer.any_platform && !config.platform.satisfies(&wanted) {
        let (found, wanted) = (config.platform.to_string(), wanted.to_string());
        return Err(TransferError::Platform { id: offer.id, found, wanted });
    }
    Ok(Checked { manifest, config })
}

/// Checks that the number of layers matches the configuration and does not exceed overlayfs's maximum.
pub(super) fn check_layers(config: &ImageDocument, layers: usize) -> Result<(), LoadError> {
    let bad = |reason| Err(LoadError::Document { document: "an image configuration".into(), reason });
    if config.rootfs.diff_ids.len() != layers {
        return bad(format!("has {} diff ids for {layers} layers", config.rootfs.diff_ids.len()));
    }
    match layers {
        0..=MAX_LAYERS => Ok(()),
        _ => bad(format!("has {layers} layers; overlayfs can stack {MAX_LAYERS}")),
    }
}

/// The media types in a manifest.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Kinds {
    #[serde(default)]
    artifact_type: Option<String>,
    config: Kind,
    /// BuildKit writes `null` for an image without layers.
    layers: Option<Vec<Kind>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Kind {
    #[serde(default)]
    media_type: String,
}

impl Kinds {
    /// Why this is not an image that can run here. Unknown layer types are accepted: their content decides.
    fn refusal(&self) -> Option<String> {
        let config = self.config.media_type.as_str();
        let artifact = self.artifact_type.as_deref().unwrap_or_default();
        let all = || self.layers.iter().flatten().map(|layer| layer.media_type.as_str()).chain([config, artifact]);
        let any = |part: &str| all().any(|kind| kind.contains(part));
        let reason = if any("+encrypted") {
            "has encrypted layers, which orch cannot decrypt"
        } else if any("erofs") {
            "has layers in the EROFS format, which orch does not read: use an image with tar layers"
        } else if any("in-toto") || any("dev.cosign") || any("dev.sigstore") {
            "is an attestation or signature, not an image"
        } else if any("cncf.helm") {
            "is a Helm chart, not an image"
        } else if any("docker.ai") || any("cncf.model") || any("ollama") {
            "is an AI model, not an image that can run"
        } else if any("docker.plugin") {
            "is a Docker plug-in, not an image"
        } else if any("vnd.wasm") {
            "is a WebAssembly module, which orch does not run"
        } else {
            let is_image = [media::CONFIG, media::DOCKER_CONFIG].contains(&config) || !config.contains("/vnd.");
            let kind = if artifact.is_empty() { config } else { artifact };
            return (!is_image).then(|| format!("is an artifact of the type {kind:?}, not an image"));
        };
        Some(reason.to_owned())
    }
}
