//! A node: wires the engine and netd together, runs the reconcile loop, reports status.
//!
//! Observe → plan → execute → report. [`plan`] is pure and makes all decisions; [`execute`] runs one operation on a thread of its own;
//! [`status`](task::status) derives the status of a task. Engine events, probe results and new assignments only change the [`state`] and
//! mark it dirty; the loop then plans again. A periodic sweep catches missed events.
//!
//! Tasks spawned: the loop, the reporters, one that receives assignments, one that applies the cluster network configuration, one that
//! probes the network paths to other nodes, one thread for engine events, one health probe per container that has a health check. Absent on
//! purpose: placement and start order, which the control plane decides.
#![forbid(unsafe_code)]

pub mod backoff;
mod body;
pub mod boot;
mod build;
mod cluster;
mod download;
mod execute;
mod fetch;
pub mod health;
mod hooks;
mod journal;
mod lan;
mod lease;
mod local;
mod logins;
pub mod lower;
mod metrics;
mod names;
mod observe;
pub mod plan;
mod probe;
mod process_limit;
mod pull;
mod push;
mod random;
mod ready;
mod reconcile;
pub mod record;
mod refusal;
mod removal;
mod removed_logs;
mod report;
mod retry_delay;
mod room;
pub mod routes;
pub mod state;
pub mod task;
mod underlay;
mod unrecorded;
mod view;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use orch_api::control::NodeLink;
pub(crate) use orch_api::error::chain;
use orch_api::exposition::Exposition;
use orch_api::histogram::Histogram;
use orch_api::image::NamedImage;
use orch_api::plane::ControlPlane;
use orch_engine::cdi::Registry;
use orch_engine::engine::{Engine, EngineConfig, EngineError};
use orch_netd::dns::{Dns, DnsConfig};
use orch_netd::{Netd, NetdConfig};
use orch_registry::Registries;
use orch_spec::assignment::{NodeFacts, NodeId, device_labels};
use tokio::sync::{Notify, watch};

pub use crate::build::LocalProcess;
use crate::record::{RecordError, Records};
use crate::state::State;

/// The group of standalone containers. Its shim keeps running as long as the agent, ready for the next container.
pub const LOCAL_GROUP: &str = "containers";

/// The network of standalone containers that specify none.
pub(crate) const DEFAULT_NETWORK: &str = "bridge";

/// Longest wait for containers to stop when the host shuts down; the systemd unit allows slightly more (`TimeoutStopSec`).
pub const HOST_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(600);

/// The configuration of an agent.
#[derive(Debug, Clone)]
pub struct AgentConfig {
    /// State that survives a reboot.
    pub data_dir: PathBuf,
    /// Sockets and namespaces.
    pub run_dir: PathBuf,
    /// Distinguishes several agents on one kernel; empty if there is only one.
    pub instance: String,
    /// orch's configuration file for image registries.
    pub registries: PathBuf,
    /// The node's identity.
    pub node: NodeId,
    /// The address at which other nodes reach this node's containers; `None` on a single host.
    pub address: Option<IpAddr>,
    /// Whether a router translates this host's own address to the one at which other nodes reach it. Changes when a cluster is created.
    pub translated: Arc<AtomicBool>,
    /// The command that the engine starts as its shim.
    pub shim_command: Vec<std::ffi::OsString>,
    /// Default process limit of a container: 0 or less = no limit, `None` = a share of the host's limit.
    pub pids_limit: Option<i64>,
    /// Bytes of a build context that a client sends, and of all that are kept; `None` = a share of the disk.
    pub build_context_limit: Option<u64>,
    /// Directories of CDI device files; later ones take precedence.
    pub cdi_folders: Vec<PathBuf>,
}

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

/// State and services that all parts of the agent share.
pub struct Shared {
    config: AgentConfig,
    engine: Engine,
    netd: Arc<Netd>,
    dns: Arc<Dns>,
    control: Arc<dyn ControlPlane>,
    records: Records,
    removals: removal::Removals,
    removed_logs: removed_logs::RemovedLogs,
    state: Mutex<State>,
    /// Held from reading a container's state in the engine until it is stored in `state`, so that an older reading never replaces a newer
    /// one.
    observing: Mutex<()>,
    /// What was last sent to the name server. Locked before `state`.
    names: Mutex<names::ServedNames>,
    /// The cluster network configuration that was last applied.
    applying: cluster::Applying,
    /// Results of probing the network paths to other nodes.
    underlays: Mutex<underlay::Underlays>,
    /// Image transfers to and from other nodes.
    transfers: fetch::Transfers,
    /// Image pulls from registries.
    pulls: pull::Pulls,
    /// Builds images; opened for the first one.
    builder: std::sync::OnceLock<orch_build::Builder>,
    /// Names of the network namespaces of builds.
    build_numbers: build::Numbers,
    sent_archives: build::SentArchives,
    /// The latest events of containers.
    journal: journal::Journal,
    /// Durations of planning rounds.
    plan_times: Histogram,
    /// Wakes the reconcile loop after a change.
    dirty: Notify,
    /// Incremented with every change, for requests that wait for one.
    version: watch::Sender<u64>,
}

impl Shared {
    /// Locks the state.
    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Marks the state as changed.
    fn touch(&self) {
        self.version.send_modify(|v| *v += 1);
        self.dirty.notify_one();
    }
}

/// Locks a mutex even after a panic in another thread. Such a panic is a bug that has ended one request; the agent's mutexes guard plain
/// data, so the other requests continue.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Milliseconds since the epoch.
pub(crate) fn now_ms() -> u64 {
    orch_api::clock::now_ms()
}

impl Agent {
    /// Opens engine and networks, adopts running containers, and starts the reconcile loop. Blocks until everything is adopted.
    ///
    /// # Errors
    /// When another agent uses the data directory, or the host lacks a required feature.
    pub fn start(config: AgentConfig, link: NodeLink, control: Arc<dyn ControlPlane>) -> Result<Self, AgentError> {
        let engine = Engine::open(EngineConfig {
            data_dir: config.data_dir.join("engine"),
            run_dir: config.run_dir.join("engine"),
            instance: config.instance.clone(),
            shim_command: config.shim_command.clone(),
            resident_groups: vec![LOCAL_GROUP.to_owned()],
            cdi_folders: config.cdi_folders.clone(),
        })
        .map_err(|e| AgentError::Engine(Box::new(e)))?;
        let instance = if config.instance.is_empty() { "orch".to_owned() } else { config.instance.clone() };
        let netd = Netd::open(NetdConfig { instance, run_dir: config.run_dir.join("netd") })
            .map_err(|e| AgentError::Netd(Box::new(e)))?;
        let netd = Arc::new(netd);
        let dns = Arc::new(Dns::start(DnsConfig::default()).map_err(AgentError::Dns)?);
        let records = Records::open(&config.data_dir.join("agent"))?;
        let underlays = underlay::Underlays::new(netd.cluster().underlay);
        let mut state = observe::adopt(&engine, &netd, &records);
        let host_has_booted = boot::is_first_start(&config.data_dir.join("agent"));
        if host_has_booted {
            boot::start_locals(&mut state, &records);
        }
        let registries = orch_registry::Options { file: Some(config.registries.clone()), ..Default::default() };
        let containers = engine.list();
        let shared = Arc::new(Shared {
            journal: journal::Journal::new(containers.iter().map(|info| &*info.config)),
            config,
            engine,
            netd,
            dns,
            control,
            records,
            removals: removal::Removals::default(),
            removed_logs: removed_logs::RemovedLogs::default(),
            state: Mutex::new(state),
            observing: Mutex::default(),
            names: Mutex::default(),
            applying: cluster::Applying::default(),
            underlays: Mutex::new(underlays),
            transfers: fetch::Transfers::default(),
            pulls: pull::Pulls::new(Registries::open(registries)),
            builder: std::sync::OnceLock::new(),
            build_numbers: build::Numbers::default(),
            sent_archives: build::SentArchives::default(),
            plan_times: Histogram::default(),
            dirty: Notify::new(),
            version: watch::Sender::new(0),
        });
        names::attach_all(&shared);
        reconcile::spawn(&shared, link);
        tokio::spawn(room::watch(shared.clone()));
        build::clean(&shared);
        Ok(Self { shared, host_has_booted })
    }

    /// Whether this is the first agent since the host booted; see [`boot`].
    pub fn host_has_booted(&self) -> bool {
        self.host_has_booted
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
        facts(&self.shared.config, &self.shared.netd)
    }

    /// Writes the metrics of this node and its containers. Blocks.
    pub fn write_metrics(&self, out: &mut Exposition) {
        metrics::write(&self.shared, out);
    }

    /// Whether nothing runs, nothing is assigned and no operation is in progress.
    pub fn is_idle(&self) -> bool {
        self.shared.lock().is_idle()
    }

    /// Stops all containers because the host shuts down; desired states stay, so they start again with the host. Blocks until the
    /// containers have stopped, which is bounded by their grace periods and by [`HOST_SHUTDOWN_TIMEOUT`].
    pub fn stop_for_host_shutdown(&self) {
        self.shared.lock().host_is_shutting_down = true;
        self.shared.engine.stop_for_host_shutdown(HOST_SHUTDOWN_TIMEOUT);
    }

    /// Releases what is only kept for the next container: idle shims, the default network, firewall rules.
    pub fn release(&self) {
        if !self.is_idle() {
            return;
        }
        self.shared.engine.retire();
        if let Err(e) = self.shared.netd.teardown() {
            tracing::warn!(error = chain(&e), "failed to remove the networks");
        }
    }
}

/// The facts that a node reports about itself.
pub fn facts(config: &AgentConfig, netd: &Netd) -> NodeFacts {
    let memory = std::fs::read_to_string("/proc/meminfo").ok().and_then(|text| {
        let line = text.lines().find(|l| l.starts_with("MemTotal:"))?;
        line.split_whitespace().nth(1)?.parse::<u64>().ok()
    });
    let own = config.address.and_then(|address| match config.translated.load(Relaxed) {
        true => cluster::source_towards(address),
        false => Some(address),
    });
    NodeFacts {
        id: config.node.clone(),
        hostname: hostname(),
        routes: netd.host_routes().unwrap_or_default().iter().map(ToString::to_string).collect(),
        cpus: std::thread::available_parallelism().map_or(1, |n| u32::try_from(n.get()).unwrap_or(1)),
        memory: memory.unwrap_or(0) * 1024,
        platform: platform(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        address: config.address,
        labels: device_labels(&Registry::read(&config.cdi_folders).names()),
        mtu: own.and_then(|address| netd.underlay_mtu(address).ok()).unwrap_or(0),
        ..NodeFacts::default()
    }
}

/// This host's name.
pub(crate) fn hostname() -> String {
    nix::sys::utsname::uname().map(|host| host.nodename().to_string_lossy().into_owned()).unwrap_or_default()
}

/// `linux/amd64` and the like.
pub(crate) fn platform() -> String {
    let host = orch_engine::image::Platform::host();
    format!("{}/{}", host.os, host.architecture)
}
