//! Failures of registries as errors of the API.

use orch_api::error::{ErrorCode, ErrorDetail, Reason};
use orch_registry::{Failure, PullError};

use crate::chain;

/// The API's error code for a registry failure.
pub(crate) fn code(failure: &Failure) -> ErrorCode {
    match failure {
        Failure::AfterMirrors { failure, .. } => code(failure),
        Failure::Missing { .. } => ErrorCode::NotFound,
        Failure::Login { .. } => ErrorCode::Unauthenticated,
        Failure::Configuration(_) | Failure::UnusableLogin { .. } | Failure::Platform { .. } => ErrorCode::Invalid,
        failure if failure.is_transient() => ErrorCode::Unavailable,
        _ => ErrorCode::Failed,
    }
}

fn reason(failure: &Failure) -> Option<Reason> {
    match failure {
        Failure::AfterMirrors { failure, .. } => reason(failure),
        Failure::Login { user: None, .. } | Failure::UnusableLogin { .. } => Some(Reason::LoginRequired),
        Failure::Login { .. } => Some(Reason::LoginRefused),
        Failure::RateLimit { is_anonymous: true, .. } => Some(Reason::AnonymousRateLimit),
        _ => None,
    }
}

/// Converts a registry's error to the API's type.
pub(crate) fn detail(error: &PullError) -> ErrorDetail {
    ErrorDetail::new(code(&error.failure), chain(error))
        .with_reason(reason(&error.failure))
        .with_hint(error.hint().unwrap_or_default())
}
