//! The latest requests of this node's proxy.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, Query, State};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::ingress::{RequestQuery, Requests};
use orch_ingress::Proxy;
use orch_spec::ingress::host;

use super::{Answer, blocking};
use crate::Shared;

pub(super) async fn requests(State(shared): State<Arc<Shared>>, Query(query): Query<RequestQuery>) -> Answer<Requests> {
    blocking(move || {
        let Ok(proxy) = Proxy::connect(&shared.config.ingress_dir()) else {
            return Ok(Json(Requests { last: query.after, requests: Vec::new() }));
        };
        let (last, mut requests) = proxy
            .requests(query.after)
            .map_err(|error| ErrorDetail::new(ErrorCode::Failed, format!("ask the proxy: {error}")))?;
        requests.retain(|request| {
            query.host.as_ref().is_none_or(|name| request.host == *name || host::wildcard(&request.host) == query.host)
        });

        let node = crate::host::uname::hostname();
        for request in &mut requests {
            request.node.clone_from(&node);
        }
        Ok(Json(Requests { last, requests }))
    })
    .await
}

pub(super) async fn erase_requests(State(shared): State<Arc<Shared>>, Path(stack): Path<String>) -> Answer<()> {
    blocking(move || {
        // The requests are only in the memory of a running proxy.
        if let Ok(proxy) = Proxy::connect(&shared.config.ingress_dir()) {
            proxy
                .erase_requests(&stack)
                .map_err(|error| ErrorDetail::new(ErrorCode::Failed, format!("ask the proxy: {error}")))?;
        }
        Ok(Json(()))
    })
    .await
}
