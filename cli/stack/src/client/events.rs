//! Reads the stored events of a stack.

use orch_api::client::{Client, ClientError};
use orch_api::control::Event;
use orch_api::query::ClusterEventQuery;
use orch_api::routes;

/// The events after a log index.
pub(crate) async fn since(client: &Client, stack: &str, index: u64) -> Result<Vec<Event>, ClientError> {
    let query = ClusterEventQuery { since_index: Some(index), follow: false, stack: Some(stack.to_owned()) };
    let mut lines = client.call(&routes::EVENTS, [], &query).await?;

    let mut events = Vec::new();
    while let Some(event) = lines.next().await? {
        events.push(event);
    }
    Ok(events)
}
