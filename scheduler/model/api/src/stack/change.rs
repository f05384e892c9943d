//! Changes of a deployed stack, and what becomes of a request.

use orch_notice::Notice;
use orch_spec::Holder;
use orch_spec::request::{Change, Goal, RequestResult};
use serde::{Deserialize, Serialize};

use crate::stack::control::{ApplyResponse, Reachability, StackChange};

/// What differs between a deployed service and its stack file. It has names, and no values.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ServiceEdits {
    /// The name of the service.
    pub service: String,
    /// The keys of the secrets with another content.
    pub secrets: Vec<String>,
    /// The keys of the configs with another content.
    pub configs: Vec<String>,
    /// The names of the variables that are changed, added or removed.
    pub variables: Vec<String>,
}

/// `down`, `start`, `stop`, `restart`, `pause`, `unpause`, `kill` and `rm`, of services or of single containers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ChangeRequest {
    /// What the user means.
    #[cfg_attr(test, schemars(with = "crate::wire::schema::Change"))]
    pub change: Change,
    /// See [`ApplyRequest::goal`](crate::control::ApplyRequest::goal).
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "Option<crate::wire::schema::Goal>"))]
    pub goal: Option<Goal>,
}

/// The answer to a [`ChangeRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[must_use = "a change has succeeded only when its result says so"]
pub struct ChangeResponse {
    /// The plan.
    pub applied: ApplyResponse,
    /// The services that it acts on; `None` = nothing of the stack exists.
    pub services: Option<Vec<String>>,
    /// No service is left out.
    pub is_whole: bool,
    /// Why something that the user may have meant is left alone.
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub notes: Vec<Notice>,
    /// The images that `down` was asked to name. The client asks its node to remove them.
    pub images: Vec<String>,
    /// For a plan with images: the holders of images that would end with the change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(test, schemars(with = "Vec<serde_json::Value>"))]
    pub ending: Vec<Holder>,
}

/// Asks a node whether it would remove an image after a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ImageRemovalPlan {
    /// The image.
    pub name: String,
    /// See [`ChangeResponse::ending`].
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "Vec<serde_json::Value>"))]
    pub ending: Vec<Holder>,
}

/// The lines that a client wants of a request.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ProgressQuery {
    /// The changes of its stack, too.
    pub progress: bool,
    /// Of those, only the changes of the task with this ID; empty = all.
    pub task: String,
}

/// One line of `GET /v1/stacks/{name}/requests/{id}`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum RequestLine {
    /// A change of the stack, for display.
    Progress(StackChange),
    /// The last line.
    End(RequestEnd),
}

/// How a request has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RequestEnd {
    /// Its result.
    #[cfg_attr(test, schemars(with = "crate::wire::schema::RequestResult"))]
    pub result: RequestResult,
    /// After a start: whether all nodes route traffic to the containers.
    #[serde(default)]
    pub reachability: Reachability,
}

impl From<RequestResult> for RequestEnd {
    fn from(result: RequestResult) -> Self {
        Self { result, reachability: Reachability::default() }
    }
}
