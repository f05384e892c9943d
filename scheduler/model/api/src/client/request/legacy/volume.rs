//! The decisions of [`crate::client::volume`] for an agent that does not make them itself.

use futures_util::future::BoxFuture;
use orch_spec::model::StackSpec;
use orch_spec::request::{Change, Effect, Services};
use serde_json::Value;

use super::lacks_route;
use crate::client::volume::{self, Cluster, Node};
use crate::client::{Answer, Client, ClientError};
use crate::routes;
use crate::routes::route::{RawCall, Server};
use crate::stack::change::ChangeRequest;
use crate::stack::control::UpOptions;
use crate::wire::error::{ErrorCode, ErrorDetail};

/// A cluster as a client reaches it.
pub(in crate::client::request) struct Remote<'c> {
    client: &'c Client,
    nodes: Vec<Node>,
}

fn detail(error: ClientError) -> ErrorDetail {
    match error {
        ClientError::Refused(detail) => detail,
        other => ErrorDetail::new(ErrorCode::Unavailable, other.to_string()),
    }
}

impl<'c> Remote<'c> {
    pub(in crate::client::request) async fn of(client: &'c Client) -> Result<Self, ClientError> {
        let views = match client.call(&routes::NODES, [], &()).await {
            // A client that is bound to stacks has only the records.
            Err(ClientError::Refused(refusal)) if refusal.code == ErrorCode::Forbidden => Vec::new(),
            views => views?,
        };
        let nodes = views.into_iter().map(|it| Node { is_down: it.is_unreachable(), id: it.id, hostname: it.hostname });
        Ok(Self { client, nodes: nodes.collect() })
    }
}

impl Cluster for Remote<'_> {
    fn nodes(&self) -> Vec<Node> {
        self.nodes.clone()
    }

    fn ask<'a>(&'a self, node: &'a Node, mut call: RawCall) -> BoxFuture<'a, Result<Value, ErrorDetail>> {
        if self.nodes.len() > 1 && call.rule.server == Server::NamedNode {
            call.add_to_query("node", &node.id);
        }
        Box::pin(async move { Value::receive(self.client, call).await.map_err(detail) })
    }

    fn remove_record<'a>(
        &'a self,
        name: &'a str,
        only_unused: bool,
        _: &'a [Node],
    ) -> BoxFuture<'a, Result<bool, ErrorDetail>> {
        Box::pin(async move {
            let record = async || {
                let records = self.client.call(&routes::VOLUMES, [], &()).await.map_err(detail)?;
                Ok::<_, ErrorDetail>(records.into_iter().find(|it| it.name == name))
            };
            if only_unused && record().await?.is_some_and(|it| it.declared) {
                return Err(ErrorDetail::new(ErrorCode::InUse, format!("a service mounts volume {name}")));
            }
            // It waits for the nodes.
            self.client.call(&routes::REMOVE_VOLUME, [name], &()).await.map_err(detail)?;
            Ok(record().await?.is_none())
        })
    }
}

impl Client {
    /// Refuses a stack file for the volumes that only nodes know. Later agents refuse it themselves.
    ///
    /// # Errors
    /// See [`volume::check_options`] and [`volume::check_expiry`].
    pub async fn check_volumes_for_released_agent(
        &self,
        spec: &StackSpec,
        options: &UpOptions,
    ) -> Result<(), ClientError> {
        let change = Change::new(Services::All.into(), Effect::Wait { since: None });
        let probe = routes::PLAN_CHANGE.with([&spec.name], &ChangeRequest { change, goal: None });
        if spec.volumes.is_empty() && options.ttl_ms.is_none()
            || !self.send(probe).await.is_err_and(|it| lacks_route(&it))
        {
            return Ok(());
        }
        let (cluster, records) = (Remote::of(self).await?, self.call(&routes::VOLUMES, [], &()).await?);
        volume::check_options(&cluster, spec, |name| records.iter().any(|it| it.name == name)).await?;
        if options.ttl_ms.is_some() && self.call(&routes::STACK, [&spec.name], &()).await.is_err() {
            let named = records.into_iter().filter(|it| it.stack == spec.name).map(|it| it.name);
            volume::check_expiry(&cluster, spec, &options.scale, named.collect()).await?;
        }
        Ok(())
    }
}
