//! What a container with `x-egress` has asked for.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use orch_api::egress::EgressView;
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_netd::SandboxId;
use orch_netd::egress::Asked;

use super::{Answer, blocking, find};
use crate::{Shared, now_ms};

/// Empty without the key, and for a joined container: its owner has its destinations.
pub(super) async fn list(State(shared): State<Arc<Shared>>, Path(id): Path<String>) -> Answer<Vec<EgressView>> {
    let container = find(&shared, &id)?;
    blocking(move || {
        let sandbox =
            shared.lock().observed.tasks.iter().find_map(|(task, seen)| {
                (seen.container.as_ref()?.id == container).then(|| SandboxId(task.to_string()))
            });
        let Some(guard) = sandbox.and_then(|id| shared.netd.guard(&id)) else { return Ok(Json(Vec::new())) };
        let asked = guard.asked().map_err(|error| ErrorDetail::new(ErrorCode::Failed, error.to_string()))?;
        let view = |Asked { destination, allowed, count, age }| EgressView {
            destination,
            allowed,
            count,
            last: now_ms().saturating_sub(age.as_millis() as u64),
        };
        Ok(Json(asked.into_iter().map(view).collect()))
    })
    .await
}
