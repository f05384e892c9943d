//! The state and the services that all parts of the agent share. The modules below hold state that has locks of its own; the
//! code that acts on it is in the other folders.

mod builds;
mod former_ports;
mod images;
mod layer_sizes;
mod networking;
mod removals;
mod sent_archives;
mod served_network;
mod tickets;
mod underlays;

use std::sync::Arc;

use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::histogram::Histogram;
use orch_api::plane::ControlPlane;
use orch_engine::engine::Engine;
use orch_netd::Netd;
use orch_netd::dns::Dns;
use orch_spec::id::TaskId;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

use crate::history::{journal, removed_logs};
use crate::state::State;
use crate::state::record::Records;
use crate::state::task::ObservedTask;
use crate::{AgentConfig, chain, history};
pub(crate) use builds::Builds;
pub(crate) use images::Images;
pub(crate) use networking::{Encrypting, Lowered, Networking, ServedNames};
pub(crate) use served_network::{OwnNames, ServedNetwork, warn_refused};
pub(crate) use underlays::{Path, describe_software_checksums};

/// State and services that all parts of the agent share.
pub struct Shared {
    pub(crate) config: AgentConfig,
    pub(crate) engine: Engine,
    pub(crate) netd: Arc<Netd>,
    pub(crate) dns: Arc<Dns>,
    pub(crate) control: Arc<dyn ControlPlane>,
    pub(crate) records: Records,
    pub(crate) removed_logs: removed_logs::RemovedLogs,
    pub(crate) history: history::History,
    pub(crate) log_drivers: orch_logging::LogDrivers,
    pub(crate) state: Mutex<State>,
    /// Held from reading a container's state in the engine until it is stored in `state`, so that an older reading never replaces a newer
    /// one.
    pub(crate) observing: Mutex<()>,
    /// The same for volumes.
    pub(crate) observing_volumes: Mutex<()>,
    pub(crate) network: Networking,
    pub(crate) images: Images,
    pub(crate) builds: Builds,
    /// The latest events of containers.
    pub(crate) journal: journal::Journal,
    /// Durations of planning rounds.
    pub(crate) plan_times: Histogram,
    pub(crate) layer_sizes: Arc<layer_sizes::LayerSizes>,
    /// Why the data directory took no writes at the last look.
    pub(crate) disk_fault: Mutex<Option<String>>,
    /// Wakes the reconcile loop after a change.
    pub(crate) dirty: Notify,
    /// Incremented with every change, for requests that wait for one.
    pub(crate) version: watch::Sender<u64>,
}

impl Shared {
    /// Locks the state.
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Runs blocking work on a thread.
    pub(crate) async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, ErrorDetail> {
        let shared = self.clone();
        tokio::task::spawn_blocking(move || work(&shared))
            .await
            .map_err(|e| ErrorDetail::new(ErrorCode::Failed, chain(&e)))
    }

    /// The process limit of a container or a build step that sets none. `None` = no limit, or this host cannot enforce one.
    pub(crate) fn default_pids_limit(&self) -> Option<i64> {
        if !self.engine.layout().has("pids") {
            return None;
        }
        crate::host::process_limit::default_limit(self.config.pids_limit)
    }

    /// Marks the state as changed.
    pub(crate) fn touch(&self) {
        self.version.send_modify(|v| *v += 1);
        self.dirty.notify_one();
    }

    /// Kills containers whose stop a later request has overtaken. The loop plans nothing for them until they exit.
    pub(crate) fn cut_stops_short(&self) {
        for container in self.lock().stops_to_kill() {
            let engine = self.engine.clone();
            // Fails if the container has exited in the meantime, which is fine.
            tokio::task::spawn_blocking(move || engine.kill(&container, nix::libc::SIGKILL));
        }
    }

    /// Writes a task's record if it differs from its file; most tasks never need one.
    pub(crate) fn save_task(&self, id: &TaskId) {
        self.records.save_task(
            id,
            || self.lock().observed.tasks.get(id).and_then(ObservedTask::unsaved_record),
            |record| {
                let mut state = self.lock();
                let Some(seen) = state.observed.tasks.get_mut(id) else { return false };
                seen.saved = record;
                true
            },
        );
    }
}
