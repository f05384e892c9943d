//! The body of every refused request, and the error that a client makes of it.

use serde::{Deserialize, Serialize};

use crate::wire::word::words;

/// `{"error": {…}}`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ErrorBody {
    /// The error.
    pub error: ErrorDetail,
}

words! {
    /// The kind of an error, for programs.
    ErrorCode {
        /// The request is malformed or contradicts itself.
        Invalid = "invalid",
        /// The caller has no valid certificate or login.
        Unauthenticated = "unauthenticated",
        /// The caller lacks the right.
        Forbidden = "forbidden",
        /// A manager's answer to a node that was permanently removed from the cluster.
        Removed = "removed",
        /// The object does not exist.
        NotFound = "not_found",
        /// No node has the images that `subjects` names.
        ImageMissing = "image_missing",
        /// The present state does not allow the request.
        Conflict = "conflict",
        /// Something still uses the object.
        InUse = "in_use",
        /// The node has opened a later session.
        Superseded = "superseded",
        /// The body exceeds its limit.
        TooLarge = "too_large",
        /// The same request may succeed later.
        Unavailable = "unavailable",
        /// The new leader may carry out the request or already has: between managers only, which then ask that one.
        LeaderChanged = "leader_changed",
        /// The request took too long.
        Timeout = "timeout",
        /// The client has cancelled a build.
        Cancelled = "cancelled",
        /// Any other failure.
        Failed = "failed",
    }
}

/// The cause of an error, where a client must distinguish errors of one code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// The request means the stack's own repository, and there is none that its client may use.
    NoRepository,
    /// The agent does not have the route.
    UnknownRoute,
    /// The stack file has an error that leaves open what the request means.
    InvalidFile,
    /// The stack that the client has made is gone.
    OtherStack,
    /// The object has changed since its client has read it.
    OtherVersion,
    /// A node is up, or may still run containers, and holds no data that a removal would give up.
    NodeIsUp,
    /// A path in a container does not exist, or leads through a file.
    PathMissing,
    /// A path in a container is on a read-only file system.
    ReadOnly,
    /// A port of the host is in use.
    PortInUse,
    /// A volume has files that the request would replace.
    HasFiles,
    /// An image that is removed by its ID has several names.
    SeveralNames,
    /// A registry refuses a pull without a login.
    LoginRequired,
    /// A registry refuses the login of a pull.
    LoginRefused,
    /// A registry limits pulls without a login.
    AnonymousRateLimit,
    /// A file in a repository of backups is damaged.
    Damaged,
    /// The agent exits, and may have made the change before. Repeat the request with the same name.
    AgentExits,
    /// Another service publishes a port already.
    PortPublished,
    /// A time to live would remove data that exists already.
    LastingData,
    /// A snapshot has found the disk of a node full before it has copied anything.
    DiskFull,
    /// A snapshot would have paused the containers for longer than it may.
    LongPause,
    /// Any reason of a later version.
    #[serde(other)]
    Other,
}

/// What was wrong, why, and what to do.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[error("{message}")]
pub struct ErrorDetail {
    /// A stable word for programs: `not_found`, `conflict`, `invalid`, `unavailable`, `failed`, `image_missing`, …
    pub code: ErrorCode,
    /// The cause, if the code does not say enough.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<Reason>,
    /// One sentence for people: what was wrong and where.
    pub message: String,
    /// What to do about it, when known.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub hint: String,
    /// Docker's exit code for it (125, 126, 127), when the request was to run something.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// Further lines, one a problem.
    #[serde(default, skip_serializing_if = "<[String]>::is_empty")]
    pub details: Box<[String]>,
    /// What it is about, for programs: of `image_missing`, the references.
    #[serde(default, skip_serializing_if = "<[String]>::is_empty")]
    pub subjects: Box<[String]>,
}

impl ErrorDetail {
    /// An error of this code and message.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), ..Self::default() }
    }

    /// The same with a hint.
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = hint.into();
        self
    }

    /// The same with a reason.
    pub fn with_reason(self, reason: impl Into<Option<Reason>>) -> Self {
        Self { reason: reason.into(), ..self }
    }

    /// The same with Docker's exit code.
    pub fn with_exit_code(mut self, code: i32) -> Self {
        self.exit_code = Some(code);
        self
    }

    /// The HTTP status that belongs to the code.
    pub fn status(&self) -> u16 {
        match self.code {
            ErrorCode::NotFound | ErrorCode::ImageMissing => 404,
            ErrorCode::Conflict | ErrorCode::InUse | ErrorCode::Superseded => 409,
            ErrorCode::Invalid => 400,
            ErrorCode::Unauthenticated => 401,
            ErrorCode::Forbidden | ErrorCode::Removed => 403,
            ErrorCode::TooLarge => 413,
            ErrorCode::Unavailable | ErrorCode::LeaderChanged => 503,
            ErrorCode::Timeout => 504,
            _ => 500,
        }
    }
}

/// An error with all its causes, in one line.
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        // A transparent wrapper repeats its source.
        if !text.ends_with(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_of_a_later_version_is_readable() {
        let detail: ErrorDetail = serde_json::from_str(r#"{"code":"failed","reason":"later","message":"m"}"#).unwrap();
        assert_eq!(detail.reason, Some(Reason::Other));
    }

    #[test]
    fn known_and_unknown_codes_survive_a_round_trip() {
        for (word, code, status) in
            [("in_use", ErrorCode::InUse, 409), ("later", ErrorCode::Other("later".to_owned()), 500)]
        {
            let text = format!(r#"{{"code":"{word}","message":"m"}}"#);
            let detail: ErrorDetail = serde_json::from_str(&text).unwrap();
            assert_eq!((&detail.code, detail.status()), (&code, status));
            assert_eq!(serde_json::to_string(&detail).unwrap(), text);
        }
    }
}
