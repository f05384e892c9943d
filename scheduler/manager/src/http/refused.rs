//! Error responses, and the response for each error of the control plane.

use axum::Json;
use axum::extract::rejection::JsonRejection;
use axum::extract::rejection::QueryRejection;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use orch_api::error::{ErrorBody, ErrorCode, ErrorDetail, Reason};
use orch_core::{Clash, DataFault, Hint, Refusal, Unmet};

use crate::raft::error::ProposeError;

/// Largest JSON body, bytes: enough for a stack of 7000 small services, or one with its secrets and configs. It has to fit into an entry of
/// the log, at most 32 MiB.
pub(crate) const MAX_JSON_BYTES: usize = 16 << 20;
const BYTES_PER_MIB: f64 = 1_048_576.0;

/// The hint while there is no leader.
pub(crate) const NO_LEADER: &str = "containers keep running; try again when most managers reach each other: `orch cluster info`. If their addresses have changed, run \
     `orch cluster join ADDRESS…` on one of them with those of the others";

pub(crate) type Reply<T> = Result<Json<T>, Refused>;

/// A refused request.
pub(crate) struct Refused(ErrorDetail);

impl IntoResponse for Refused {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.0.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        (status, Json(ErrorBody { error: self.0 })).into_response()
    }
}

impl Refused {
    pub(crate) fn into_detail(self) -> ErrorDetail {
        self.0
    }
}

impl From<ErrorDetail> for Refused {
    fn from(detail: ErrorDetail) -> Self {
        Self(detail)
    }
}

impl From<Refusal> for Refused {
    fn from(refusal: Refusal) -> Self {
        let reason = match &refusal {
            Refusal::Selection(fault) if fault.is_of_file() => Some(Reason::InvalidFile),
            Refusal::Alive { .. } | Refusal::MayRun { .. } => Some(Reason::NodeIsUp),
            Refusal::Unmet(Unmet::OtherStack(_)) => Some(Reason::OtherStack),
            Refusal::Unmet(Unmet::OtherVersion(_)) => Some(Reason::OtherVersion),
            Refusal::Clash(Clash::Port { .. }) => Some(Reason::PortPublished),
            Refusal::Data(DataFault::Lasting { .. }) => Some(Reason::LastingData),
            _ => None,
        };
        let detail = ErrorDetail::new(refusal.code().into(), refusal.to_string()).with_reason(reason);
        Self(match refusal.hint() {
            Some(hint) => detail.with_hint(hint),
            None => detail,
        })
    }
}

impl From<ProposeError> for Refused {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Refused(refusal) => refusal.into(),
            other @ ProposeError::Unavailable(_) => {
                let hint = "containers keep running; repeat the command when this is repaired: `orch cluster info`, `orch node ls`";
                Self(ErrorDetail::new(ErrorCode::Unavailable, other.to_string()).with_hint(hint))
            }
            other @ ProposeError::Full(_) => {
                let hint = "containers keep running; `orch system df` shows what takes the space, and `orch system prune`, \
                            `orch stop`, `orch snapshot rm` and `orch down -v` still work";
                Self(ErrorDetail::new(ErrorCode::Unavailable, other.to_string()).with_hint(hint))
            }
            other @ ProposeError::Hanging(_) => {
                let hint = "containers keep running; `dmesg` on that host may say what is wrong with its disk. Remove other files from a full one, or enlarge it";
                Self(ErrorDetail::new(ErrorCode::Failed, other.to_string()).with_hint(hint))
            }
            other @ ProposeError::TooLarge { .. } => Self(ErrorDetail::new(ErrorCode::Invalid, other.to_string())),
            other @ ProposeError::ChangePending => {
                let hint = "repeat the command; `orch cluster info` shows which managers vote";
                Self(ErrorDetail::new(ErrorCode::Unavailable, other.to_string()).with_hint(hint))
            }
            // `peer::forward` then asks the other manager.
            other @ (ProposeError::NotLeader { .. } | ProposeError::Unknown) => {
                Self(ErrorDetail::new(ErrorCode::LeaderChanged, other.to_string()).with_hint(NO_LEADER))
            }
            ProposeError::Gone(ref fault) => {
                let hint = "containers keep running. If `orch status` names the disk, save data with `orch snapshot push` or \
                     `orch volume export`, and then reboot and repair the disk: no agent starts on it. Otherwise see the \
                     agent's log, restart it, and check whether the change was made";
                let reason = fault.is_none().then_some(Reason::AgentExits);
                Self(ErrorDetail::new(ErrorCode::Unavailable, error.to_string()).with_hint(hint).with_reason(reason))
            }
        }
    }
}

impl From<JsonRejection> for Refused {
    fn from(rejection: JsonRejection) -> Self {
        match rejection.status() {
            StatusCode::PAYLOAD_TOO_LARGE => too_large(None),
            _ => Self::unreadable(&rejection.body_text()),
        }
    }
}

impl Refused {
    /// A body that does not fit its route.
    pub(crate) fn unreadable(why: &dyn std::fmt::Display) -> Self {
        Self(
            ErrorDetail::new(ErrorCode::Invalid, format!("invalid request: {why}"))
                .with_hint("check that the command and the agent have the same version"),
        )
    }
}

impl From<QueryRejection> for Refused {
    fn from(rejection: QueryRejection) -> Self {
        Self(ErrorDetail::new(ErrorCode::Invalid, format!("invalid query: {}", rejection.body_text())))
    }
}

/// The refusal of a JSON body, with its size if the client has announced it.
pub(crate) fn too_large(length: Option<usize>) -> Refused {
    #[expect(clippy::cast_precision_loss, reason = "a tenth of a MiB is shown")]
    let size = length.map_or_else(|| "more".to_owned(), |length| format!("{:.1} MiB", length as f64 / BYTES_PER_MIB));
    let message = format!("the request is too large: {size} of JSON; the limit is {} MiB", MAX_JSON_BYTES >> 20);
    ErrorDetail::new(ErrorCode::TooLarge, message).with_hint("split the stack into several").into()
}
