//! Refused requests, and the engine's errors as the API reports them.

use std::error::Error;
use std::io::{self, ErrorKind};

use axum::Json;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use orch_api::error::{ErrorBody, ErrorCode, ErrorDetail, Reason};
use orch_build::ChangeError;
use orch_engine::engine::{EngineError, PartError};
use orch_engine::holds::Holder;
use orch_engine::image::ImageError;
use orch_engine::volume::VolumeError;

use crate::chain;

/// A refused request.
pub(crate) struct Refusal(pub(crate) ErrorDetail);

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.0.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        (status, Json(ErrorBody { error: self.0 })).into_response()
    }
}

/// axum rejects a body or query that does not fit its route in plain text. This keeps the status and gives it the form of all other errors.
pub(crate) async fn rejection_as_json(response: Response) -> Response {
    let status = response.status();
    let kind = response.headers().get(CONTENT_TYPE);
    if !(status.is_client_error() && kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"))) {
        return response;
    }
    let text = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap_or_default();
    let error = ErrorDetail::new(ErrorCode::Invalid, format!("invalid request: {}", String::from_utf8_lossy(&text)));
    (status, Json(ErrorBody { error })).into_response()
}

impl From<ErrorDetail> for Refusal {
    fn from(detail: ErrorDetail) -> Self {
        Self(detail)
    }
}

impl From<EngineError> for Refusal {
    fn from(error: EngineError) -> Self {
        Self(detail(&error))
    }
}

impl From<ChangeError> for Refusal {
    fn from(error: ChangeError) -> Self {
        Self(ErrorDetail::new(ErrorCode::Invalid, error.to_string()))
    }
}

/// Converts an engine error to the API's type.
pub(crate) fn detail(error: &EngineError) -> ErrorDetail {
    let text = chain(error);
    match error {
        EngineError::NotFound { kind: "container", .. } => ErrorDetail::new(ErrorCode::NotFound, text)
            .with_hint("`orch container ls -a` lists the containers that exist"),
        EngineError::NotFound { .. } => ErrorDetail::new(ErrorCode::NotFound, text),
        EngineError::Conflict(_) | EngineError::Phase { .. } => ErrorDetail::new(ErrorCode::Conflict, text),
        EngineError::Invalid(_) => ErrorDetail::new(ErrorCode::Invalid, text),
        EngineError::NotStarted { code, .. } => ErrorDetail::new(ErrorCode::Failed, text).with_exit_code(*code),
        EngineError::Part(PartError::Image(image)) => image_detail(image),
        EngineError::Part(PartError::Volume(volume)) => volume_detail(volume),
        EngineError::Part(PartError::Copy(copy)) => {
            let reason = match copy.source().and_then(|source| source.downcast_ref()).map(io::Error::kind) {
                Some(ErrorKind::NotFound | ErrorKind::NotADirectory) => Some(Reason::PathMissing),
                Some(ErrorKind::ReadOnlyFilesystem) => Some(Reason::ReadOnly),
                _ => None,
            };
            ErrorDetail::new(ErrorCode::Failed, text).with_reason(reason)
        }
        _ => ErrorDetail::new(ErrorCode::Failed, text),
    }
}

/// The answer to a failed step of a snapshot.
pub(crate) fn snapshot_detail(error: &orch_engine::snapshot::SnapshotError) -> ErrorDetail {
    use orch_engine::snapshot::SnapshotError;
    let (code, hint) = match error {
        SnapshotError::Volume(error) => return volume_detail(error),
        SnapshotError::Missing { .. } => (ErrorCode::NotFound, ""),
        SnapshotError::Space { .. } => {
            (ErrorCode::Failed, "`orch system df` shows what takes the space, and which commands free some")
        }
        SnapshotError::Overdue { .. } => {
            let hint = "the containers go on; allow more with --max-pause or `max_pause`";
            return ErrorDetail::new(ErrorCode::Failed, chain(error)).with_hint(hint).with_reason(Reason::LongPause);
        }
        SnapshotError::Pause { .. } => (ErrorCode::Conflict, "a stack that is stopped needs no pause"),
        _ => (ErrorCode::Failed, ""),
    };
    ErrorDetail::new(code, chain(error)).with_hint(hint)
}

/// Converts a volume error to the API's type.
pub(crate) fn volume_detail(error: &VolumeError) -> ErrorDetail {
    let text = chain(error);
    match error {
        VolumeError::NotFound { .. } | VolumeError::NotInTrash { .. } => ErrorDetail::new(ErrorCode::NotFound, text),
        VolumeError::Exists { .. } | VolumeError::Foreign { .. } | VolumeError::HasMount { .. } => {
            ErrorDetail::new(ErrorCode::Conflict, text)
        }
        VolumeError::HasFiles { .. } => ErrorDetail::new(ErrorCode::Conflict, text)
            .with_reason(Reason::HasFiles)
            .with_hint("`orch volume import --force` replaces them"),
        VolumeError::Busy { .. } => {
            ErrorDetail::new(ErrorCode::InUse, text).with_hint("stop and remove what uses it first")
        }
        VolumeError::Held { name, holders } => match holders.first() {
            Some(Holder::Container(name)) => ErrorDetail::new(ErrorCode::Conflict, text)
                .with_hint(format!("`orch container rm -f {name}` removes it")),
            Some(Holder::DebugShell(_)) => ErrorDetail::new(ErrorCode::InUse, text).with_hint(Holder::DEBUG_SHELL_HINT),
            Some(Holder::Unknown) => {
                ErrorDetail::new(ErrorCode::Unavailable, text).with_hint("it needs contact to a manager")
            }
            Some(Holder::Record | Holder::Assignment | Holder::Data | Holder::Service(_)) => {
                ErrorDetail::new(ErrorCode::InUse, text)
                    .with_hint(format!("`orch volume rm {name}` removes it from all nodes"))
            }
            _ => ErrorDetail::new(ErrorCode::InUse, text),
        },
        VolumeError::Name { .. } => ErrorDetail::new(ErrorCode::Invalid, text),
        _ => ErrorDetail::new(ErrorCode::Failed, text),
    }
}

/// Converts an image store error to the API's type.
pub(crate) fn image_detail(error: &ImageError) -> ErrorDetail {
    let text = chain(error);
    match error {
        ImageError::NotFound { .. } => ErrorDetail::new(ErrorCode::NotFound, text)
            .with_hint("`orch image ls` lists the images here; `orch image load` and `orch image import` add images"),
        ImageError::InUse(_, holders) => ErrorDetail::new(ErrorCode::InUse, text).with_hint(match holders.first() {
            Some(Holder::Container(_) | Holder::NewContainer(_)) => "remove its containers first, or use -f",
            Some(Holder::Snapshots(_)) => "`orch snapshot ls --all` lists the snapshots; remove them first, or use -f",
            Some(Holder::Service(_) | Holder::Rollback(_)) => "take the stack down first, or use -f",
            _ => "use -f to remove its name anyway",
        }),
        ImageError::SeveralNames { .. } => {
            ErrorDetail::new(ErrorCode::Conflict, text).with_reason(Reason::SeveralNames)
        }
        // The client's data is invalid, so sending it again does not help.
        ImageError::Reference(_) | ImageError::Ambiguous { .. } | ImageError::Digest { .. } | ImageError::Load(_) => {
            ErrorDetail::new(ErrorCode::Invalid, text)
        }
        ImageError::Unpack { source, .. } if source.io().is_none() => ErrorDetail::new(ErrorCode::Invalid, text),
        ImageError::Store { .. } | ImageError::Unpack { .. } => ErrorDetail::new(ErrorCode::Failed, text),
    }
}

#[cfg(test)]
mod tests {
    use orch_engine::image::LoadError;

    use super::*;

    #[test]
    fn failed_copy_has_the_reason_of_the_kernels_error() {
        let reason = |kind: ErrorKind| {
            let error = orch_engine::copy::CopyError::Inside { doing: "open", path: "/a".into(), source: kind.into() };
            detail(&error.into()).reason
        };
        assert_eq!(reason(ErrorKind::NotADirectory), Some(Reason::PathMissing));
        assert_eq!(reason(ErrorKind::ReadOnlyFilesystem), Some(Reason::ReadOnly));
        assert_eq!(reason(ErrorKind::PermissionDenied), None);
    }

    #[test]
    fn image_errors_distinguish_bad_requests_from_host_failures() {
        let full = std::io::Error::from(std::io::ErrorKind::StorageFull);
        for (error, status) in [
            (ImageError::Load(LoadError::NotImages), 400),
            (ImageError::NotFound("a".to_owned()), 404),
            (ImageError::Store { doing: "write".to_owned(), source: full }, 500),
        ] {
            assert_eq!(image_detail(&error).status(), status, "{error}");
        }
    }
}
