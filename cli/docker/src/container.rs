//! Containers.

pub(crate) mod archive;
pub(crate) mod changes;
pub(crate) mod create;
pub(crate) mod endpoint;
pub(crate) mod inspect;
pub(crate) mod lifecycle;
pub(crate) mod list;
pub(crate) mod log;
pub(crate) mod record;
pub(crate) mod request;
pub(crate) mod session;
mod stack;
pub(crate) mod state;
pub(crate) mod top;

use orch_api::client::ClientError;
use orch_api::node::ContainerView;
use orch_api::routes;

use crate::Docker;
use crate::refusal::{Answer, Refusal};

impl Docker {
    /// Finds a container by id, the beginning of one, or its name.
    pub(crate) async fn container(&self, reference: &str) -> Answer<ContainerView> {
        let name = reference.strip_prefix('/').unwrap_or(reference);
        self.orch.call(&routes::CONTAINER, [name], &()).await.map_err(|e| missing(e, reference))
    }
}

/// An error of a request about a container, with Docker's words if there is no such container.
pub(crate) fn missing(error: ClientError, reference: &str) -> Refusal {
    let refusal = Refusal::from(error);
    if refusal.is_not_found() { Refusal::not_found(format!("No such container: {reference}")) } else { refusal }
}
