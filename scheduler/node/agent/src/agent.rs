//! Starts an agent, and is the handle that the rest of the process holds.

mod image_source;

use std::sync::Arc;

use orch_api::exposition::Exposition;
use orch_api::histogram::Histogram;
use orch_api::image::NamedImage;
use orch_api::plane::ControlPlane;
use orch_assignment::NodeFacts;
use orch_engine::engine::{Engine, EngineConfig, EngineError};
use orch_netd::dns::handover::Inherited;
use orch_netd::dns::{Dns, DnsConfig};
use orch_netd::{Netd, NetdConfig};
use orch_registry::Registries;
use orch_session::NodeLink;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::history::{journal, removed_logs};
use crate::host::config::{AgentConfig, HOST_SHUTDOWN_TIMEOUT, LOCAL_GROUP};
use crate::reconcile::observe;
use crate::resources::facts::facts;
use crate::resources::image::{disk_space, fetch};
use crate::resources::network::{names, paths};
use crate::routes::metrics;
use crate::shared::{Builds, Images, Networking, Shared};
use crate::state::boot;
use crate::state::record::{RecordError, Records};
use crate::{build, chain, reconcile, routes};

/// How long DNS queries wait for the first assignment: longer than an election. Without a leader, other names must resolve after all.
const NAMES_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(8);

/// The agent could not be started.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// The engine could not be opened.
    #[error("open the engine")]
    Engine(#[source] Box<EngineError>),
    /// Existing networks could not be adopted.
    #[error("adopt the existing networks")]
    Netd(#[source] Box<orch_netd::NetdError>),
    /// The name server could not start.
    #[error("start the embedded name server")]
    Dns(#[source] orch_netd::dns::StartError),
    /// The records of the previous agent could not be read.
    #[error("read the agent's records")]
    Records(#[from] RecordError),
}

/// A running agent. Dropping it stops nothing: containers, networks and shims keep running.
#[derive(Clone)]
pub struct Agent {
    shared: Arc<Shared>,
    host_has_booted: bool,
}

impl Agent {
    /// Opens engine and networks, adopts running containers, and starts the reconcile loop. Blocks until everything is adopted.
    ///
    /// # Errors
    /// When another agent uses the data directory, or the host lacks a required feature.
    pub fn start(config: AgentConfig, link: NodeLink, control: Arc<dyn ControlPlane>) -> Result<Self, AgentError> {
        crate::stack_data::sent_files::remove_leftovers(&config.data_dir);
        crate::stack_data::sent_files::remove_leftovers(&config.run_dir);
        let engine = Engine::open(EngineConfig {
            data_dir: config.data_dir.join("engine"),
            run_dir: config.run_dir.join("engine"),
            instance: config.instance.clone(),
            shim_command: config.shim_command.clone(),
            resident_groups: vec![LOCAL_GROUP.to_owned()],
            cdi_folders: config.cdi_folders.clone(),
            storage: config.storage,
            has_trash: config.has_trash,
        })
        .map_err(|e| AgentError::Engine(Box::new(e)))?;

        let instance = if config.instance.is_empty() { "orch".to_owned() } else { config.instance.clone() };
        let networks = NetdConfig { instance, run_dir: config.run_dir.join("netd"), has_port_helpers: true };
        let netd = match config.relay.clone() {
            Some(relay) => Netd::open_rootless(networks, relay),
            None => Netd::open(networks),
        };
        let netd = Arc::new(netd.map_err(|e| AgentError::Netd(Box::new(e)))?);

        let dns = Arc::new(
            Dns::start(DnsConfig { names_timeout: NAMES_TIMEOUT, ..DnsConfig::default() }).map_err(AgentError::Dns)?,
        );
        dns.inherit(Inherited::take_over(&config.run_dir));

        let records = Records::open(&config.data_dir.join("agent"))?;
        let network = Networking::new(netd.cluster().underlay);
        engine.remove_stand_ins();
        let mut state = observe::adopt(&engine, &netd, &records);
        let host_has_booted = boot::is_first_start(&config.data_dir.join("agent"));
        if host_has_booted {
            boot::start_locals(&mut state, &records);
        }
        let has_lost_containers = state.observed.tasks.values().flat_map(|seen| &seen.container).any(|it| it.lost);
        state.observed.has_booted = host_has_booted || has_lost_containers;

        let registries = orch_registry::Options { file: Some(config.registries.clone()), ..Default::default() };
        let containers = engine.list();
        let shared = Arc::new(Shared {
            journal: journal::Journal::new(containers.iter().map(|info| &*info.config)),
            history: crate::history::History::new(&config.data_dir),
            config,
            engine,
            netd,
            dns,
            control,
            records,
            removed_logs: removed_logs::RemovedLogs::default(),
            log_drivers: orch_logging::LogDrivers::default(),
            state: Mutex::new(state),
            observing: Mutex::default(),
            observing_volumes: Mutex::default(),
            network,
            images: Images::new(Registries::open(registries)),
            builds: Builds::default(),
            plan_times: Histogram::default(),
            layer_sizes: Arc::default(),
            disk_fault: Mutex::default(),
            dirty: Notify::new(),
            version: watch::Sender::new(0),
        });

        names::attach_all(&shared);
        shared.dns.inherit(Inherited::default());
        crate::resources::copies::refresh_all(&shared);
        crate::resources::log_driver::adopt(&shared, &containers);

        reconcile::spawn(&shared, link);
        tokio::spawn(disk_space::watch(shared.clone()));
        tokio::spawn(crate::resources::disk_fault::watch(shared.clone()));
        tokio::spawn(crate::resources::image::spares::keep(shared.clone()));
        tokio::spawn(crate::monitoring::memory_kills::watch(shared.clone()));
        tokio::spawn(crate::monitoring::sampler::run(shared.clone()));
        build::clean(&shared);
        Ok(Self { shared, host_has_booted })
    }

    /// Whether this is the first agent since the host booted; see [`boot`].
    pub fn host_has_booted(&self) -> bool {
        self.host_has_booted
    }

    /// Why the data directory takes no writes, as after an error of its disk. A disk that is only full has no fault.
    pub fn disk_fault(&self) -> Option<String> {
        self.shared.disk_fault.lock().clone()
    }

    /// The present statuses of the assigned tasks.
    pub fn statuses(&self) -> Vec<orch_spec::task::TaskStatus> {
        let (state, now) = (self.shared.lock(), crate::now_ms());
        let tasks = state.assignment.tasks.iter();
        tasks.map(|task| crate::state::task::status(task, state.observed.tasks.get(&task.id), now)).collect()
    }

    /// Whether no container runs or is to run, and no route is served. The agent of a single host may exit then.
    pub fn is_at_rest(&self) -> bool {
        self.shared.lock().is_at_rest(crate::now_ms())
    }

    /// The node's part of the API.
    pub fn routes(&self) -> axum::Router {
        routes::routes(self.shared.clone())
    }

    /// The images that references name on this node, and since when.
    pub fn named_images(&self, references: &[String]) -> std::collections::BTreeMap<String, Option<NamedImage>> {
        fetch::named(&self.shared, references)
    }

    /// The facts that this node reports about itself.
    pub fn facts(&self) -> NodeFacts {
        facts(&self.shared)
    }

    /// Probes the paths of containers and their clients now, for `system doctor`. Blocks.
    pub fn check_paths(&self) -> Vec<orch_api::node::Finding> {
        let mut findings = paths::check(&self.shared);
        findings.extend(crate::resources::network::underlay::check(&self.shared));
        findings
    }

    /// Whether it answers the DNS queries of any container.
    pub fn serves_dns(&self) -> bool {
        !self.shared.dns.serving().is_empty()
    }

    /// Its engine.
    pub fn engine(&self) -> &Engine {
        &self.shared.engine
    }

    /// Writes the metrics of this node and its containers. Blocks.
    pub fn write_metrics(&self, out: &mut Exposition) {
        metrics::write(&self.shared, out);
    }

    /// Whether nothing runs, nothing is assigned and no operation is in progress.
    pub fn is_idle(&self) -> bool {
        self.shared.lock().is_idle()
    }

    /// Whether nothing is assigned, and only standalone containers are left.
    pub fn is_free_of_stacks(&self) -> bool {
        self.shared.lock().is_free_of_stacks()
    }

    /// Name and subnet of the default network, if this host has it.
    pub fn default_network(&self) -> Option<(String, String)> {
        let network = self.shared.netd.networks().into_iter().find(|network| network.id.0 == crate::DEFAULT_NETWORK)?;
        Some((network.id.0, network.subnet4?.to_string()))
    }

    /// Tells a new control plane the addresses that standalone containers have, so that it gives them to no other.
    pub async fn reserve_addresses(&self) {
        let locals: Vec<_> = self.shared.lock().locals.keys().cloned().collect();
        for id in locals {
            if let Err(error) = crate::reconcile::standalone::reserve_again(&self.shared, &id).await {
                tracing::warn!(container = %id, %error, "failed to reserve the addresses of a container");
            }
        }
    }

    /// Its log drivers, which outlive removed containers.
    pub fn log_drivers(&self) -> &orch_logging::LogDrivers {
        &self.shared.log_drivers
    }

    /// Stops all containers because the host shuts down; desired states stay, so they start again with the host. Blocks until the
    /// containers have stopped, which is bounded by their grace periods and by [`HOST_SHUTDOWN_TIMEOUT`].
    pub fn stop_for_host_shutdown(&self) {
        self.shared.lock().host_is_shutting_down = true;
        self.shared.engine.stop_for_host_shutdown(HOST_SHUTDOWN_TIMEOUT);
    }

    /// Releases what is only kept for the next container: idle shims, the default network, firewall rules.
    pub fn release(&self) {
        // Before its first assignment, it cannot tell whether the node answers for containers of others.
        let is_assigned = self.shared.lock().assigned;
        if !is_assigned || !self.is_idle() {
            return;
        }

        // A repair would take the removed bridge for another program's work, and create it again.
        *self.shared.network.is_released.lock() = true;

        self.shared.engine.retire();
        orch_ingress::Proxy::dismiss(&self.shared.config.ingress_dir());
        if let Err(e) = self.shared.netd.teardown() {
            tracing::warn!(error = chain(&e), "failed to remove the networks");
        }
        self.shared.engine.wait_for_deletions();
    }
}
