//! Removes sandboxes from the kernel in batches: whenever the kernel takes links down, it waits for a grace period with its network lock
//! held, once per message regardless of the number of links in it.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use orch_api::background;
use orch_netd::{Netd, SandboxId};
use tokio::sync::Notify;

use crate::{chain, lock};

/// The kernel has deleted the links of a removed sandbox after this time, unless something holds its namespace.
const LINK_DELETION_DELAY: Duration = Duration::from_secs(1);
/// Upper bound on waiting for a quiet period of [`LINK_DELETION_DELAY`].
const MAX_QUIET_WAIT: Duration = Duration::from_secs(10);

/// Removals that arrive while a batch is being removed form the next batch.
#[derive(Debug, Default)]
pub(crate) struct Removals {
    batches: Mutex<Batches>,
    batch_done: Condvar,
    /// Wakes [`Self::delete_lingering_links`].
    removed: Notify,
}

#[derive(Debug, Default)]
struct Batches {
    /// The next batch.
    waiting: Vec<SandboxId>,
    /// Number of batches that were started.
    started: u64,
    /// Number of finished batches: `started`, or one less.
    finished: u64,
}

impl Removals {
    /// Removes a sandbox, and blocks until that is done. A missing sandbox is fine; failures are logged.
    pub(crate) fn remove(&self, netd: &Netd, id: SandboxId) {
        let mut batches = lock(&self.batches);
        batches.waiting.push(id);
        let mine = batches.started + 1;
        while batches.finished < mine {
            if batches.finished < batches.started {
                batches = self.batch_done.wait(batches).unwrap_or_else(PoisonError::into_inner);
                continue;
            }
            let batch = std::mem::take(&mut batches.waiting);
            batches.started += 1;
            drop(batches);
            if let Err(e) = netd.remove_sandboxes(&batch) {
                tracing::warn!(error = chain(&e), "failed to remove network namespaces");
            }
            batches = lock(&self.batches);
            batches.finished += 1;
            self.batch_done.notify_all();
            self.removed.notify_one();
        }
    }

    /// Background task: deletes veth links of removed sandboxes that the kernel has not cleaned up. Links disappear with their namespace, which
    /// something can hold for minutes: one TCP connection with an unacknowledged last packet is enough.
    pub(crate) async fn delete_lingering_links(&self, netd: &Arc<Netd>) {
        loop {
            self.removed.notified().await;
            let quiet =
                async { while tokio::time::timeout(LINK_DELETION_DELAY, self.removed.notified()).await.is_ok() {} };
            // If removals never pause, links that the kernel is about to delete are deleted here too.
            let _ = tokio::time::timeout(MAX_QUIET_WAIT, quiet).await;
            let netd = netd.clone();
            match background::spawn_blocking(move || netd.delete_lingering_links()).await {
                Ok(Ok(())) => {}
                Ok(Err(e)) => tracing::warn!(error = chain(&e), "failed to delete the links of removed containers"),
                Err(e) => tracing::error!(error = %e, "deleting the links of removed containers panicked"),
            }
        }
    }
}
