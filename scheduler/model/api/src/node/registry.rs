//! Pulling images from registries and pushing them there: requests, and the progress that the agent streams back.
//!
//! Logins are sent with the request that needs them. An agent keeps them in memory while that request runs and never writes them to disk.

use std::fmt;

use orch_notice::Notice;
use serde::{Deserialize, Serialize};

use crate::wire::error::ErrorDetail;

/// A login for one registry.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RegistryLogin {
    /// `host[:port]`, with a path when it holds only for repositories below that path. `docker.io` for Docker Hub.
    pub server: String,
    /// The user; empty with an identity token.
    #[serde(default)]
    pub username: String,
    /// The password or the identity token.
    pub secret: String,
    /// `secret` is an identity token (OAuth2 refresh token), not a password.
    #[serde(default)]
    pub identity_token: bool,
    /// `secret` is a bearer token for the registry itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub registry_token: bool,
}

impl fmt::Debug for RegistryLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegistryLogin")
            .field("server", &self.server)
            .field("username", &self.username)
            .finish_non_exhaustive()
    }
}

/// The leader's node, as automatic updates use it.
pub trait ImageSource: Clone + Send + Sync + 'static {
    /// The digest that a tag means now.
    fn resolve_tag(
        &self,
        name: &str,
        logins: Vec<RegistryLogin>,
    ) -> impl Future<Output = Result<String, ErrorDetail>> + Send;

    /// Pulls an image, and returns its id.
    fn pull(
        &self,
        image: PullImage,
        logins: Vec<RegistryLogin>,
    ) -> impl Future<Output = Result<String, ErrorDetail>> + Send;

    /// Checks the signature of an image by the present rules, also if the node has it.
    fn verify(
        &self,
        name: &str,
        digest: &str,
        logins: Vec<RegistryLogin>,
    ) -> impl Future<Output = Result<(), ErrorDetail>> + Send;

    /// Gives a name to the image that was pulled by this digest.
    fn move_tag(&self, name: String, digest: String) -> impl Future<Output = Result<(), ErrorDetail>> + Send;
}

/// When an image is pulled although it is there.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum PullWhen {
    /// Never: only a missing image is pulled.
    #[default]
    Missing,
    /// Always: the tag is resolved at the registry.
    Always,
    /// When the registry was last queried longer ago than this many seconds.
    OlderThan(u64),
}

/// One image of a [`PullRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PullImage {
    /// `name[:tag][@digest]` as the user wrote it.
    pub name: String,
    /// `os/architecture[/variant]`; empty for that of the node.
    #[serde(default)]
    pub platform: String,
    /// See [`PullWhen`].
    #[serde(default)]
    pub when: PullWhen,
}

/// Body of `POST /v1/images/pull`. The answer is a stream of [`TransferEvent`]s, one JSON object a line.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PullRequest {
    /// The images.
    pub images: Vec<PullImage>,
    /// Logins for their registries; images of others are pulled anonymously.
    #[serde(default)]
    pub logins: Vec<RegistryLogin>,
    /// A stack needs the images. Once nothing holds them, the agent may remove them from a disk that is short.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_for_stack: bool,
}

/// Body of `POST /v1/images/push`. The answer is a stream of [`TransferEvent`]s, one JSON object a line.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PushRequest {
    /// `name[:tag]`: where to, and what.
    pub images: Vec<String>,
    /// Logins for their registries.
    #[serde(default)]
    pub logins: Vec<RegistryLogin>,
    /// Layers that are stored uncompressed are sent as `gzip` (the default) or `zstd`.
    #[serde(default)]
    pub compression: String,
}

/// What is being done with an image.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum TransferStage {
    /// Another transfer must end first.
    #[default]
    Waiting,
    /// The name is being resolved at the registry.
    Resolving,
    /// Layers come; they are unpacked meanwhile.
    Pulling,
    /// All bytes have come; the rest is being unpacked and written to disk.
    Unpacking,
    /// Layers go.
    Pushing,
    /// Done: the image was transferred.
    Done,
    /// Done: nothing had to be transferred.
    UpToDate,
    /// It failed, see `error`. Other images of the request continue.
    Failed,
}

/// How far the transfer of one image is. Sent when the stage changes and a few times a second in between.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TransferEvent {
    /// The image as the request named it.
    pub image: String,
    /// See [`TransferStage`].
    pub stage: TransferStage,
    /// Bytes transferred so far, compressed, those of an interrupted earlier transfer included.
    #[serde(default)]
    pub current: u64,
    /// Bytes to transfer in all; 0 until known.
    #[serde(default)]
    pub total: u64,
    /// The registry or mirror that is used.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub from: String,
    /// What it waits for, for people: `no data from registry-1.docker.io for 12 s`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
    /// Warnings for people, each sent once.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub warnings: Vec<Notice>,
    /// At the end: the image's id, `sha256:…` of its configuration.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub id: String,
    /// At the end: the digest that the registry knows it by.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub digest: String,
    /// Why it failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorDetail>,
}

/// Body of `POST /v1/registry/login`: whether a registry accepts a login. Nothing is stored on the node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct LoginRequest {
    /// The login.
    pub login: RegistryLogin,
}

/// Answer to a [`LoginRequest`] that was accepted.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct LoginResponse {
    /// A token to keep instead of the password, where the registry gives one.
    #[serde(default)]
    pub identity_token: String,
}

impl fmt::Debug for LoginResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoginResponse").finish_non_exhaustive()
    }
}

/// Body of `POST /v1/registry/search`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SearchRequest {
    /// What to look for; `host/word` searches another registry than Docker Hub.
    pub term: String,
    /// At most so many; 0 for 25.
    #[serde(default)]
    pub limit: u32,
    /// Logins.
    #[serde(default)]
    pub logins: Vec<RegistryLogin>,
}

/// One repository that a search found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FoundRepository {
    /// As it is pulled.
    pub name: String,
    /// Its description.
    #[serde(default)]
    pub description: String,
    /// Stars.
    #[serde(default)]
    pub stars: u64,
    /// One of Docker's official images.
    #[serde(default)]
    pub official: bool,
}

/// Body of `POST /v1/images/outdated`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OutdatedRequest {
    /// Names with tags.
    pub images: Vec<String>,
    /// Logins.
    #[serde(default)]
    pub logins: Vec<RegistryLogin>,
}

/// What a tag means here and in its registry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TagState {
    /// The image as the request named it.
    pub image: String,
    /// The digest that it was pulled by; empty when it is not here or did not come from a registry.
    pub here: String,
    /// The digest that the tag has in the registry now; empty when the registry did not answer.
    pub registry: String,
    /// They differ.
    pub outdated: bool,
    /// Why the registry gave no digest.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
}

/// Body of `POST /v1/registry/tags` and `POST /v1/registry/manifest`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct LookupRequest {
    /// A repository, or an image.
    pub name: String,
    /// Logins.
    #[serde(default)]
    pub logins: Vec<RegistryLogin>,
}

/// The index or manifest that a name means in its registry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RemoteManifest {
    /// Its media type.
    pub media_type: String,
    /// `sha256:…`.
    pub digest: String,
    /// Its own size, bytes.
    pub size: u64,
    /// The platforms of its images, such as `linux/arm/v7`.
    pub platforms: Vec<String>,
}
