//! The parts of the agent process: control plane and node on a manager or a single host, only the node on a worker.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use axum::Router;
use orch_agent::{Agent, AgentConfig};
use orch_api::cluster::AuthorityPhase;
use orch_api::plane::ControlPlane;
use orch_assignment::Assignment;
use orch_core::{Command, NetworkDefinition, NewNetwork};
use orch_engine::storage::StorageKind;
use orch_identity::{Identity, Membership};
use orch_launch::AgentOptions;
use orch_netd::rootless::RelayConfig;
use orch_scheduler::control::OwnNode;
use orch_scheduler::peer::address::{change as address_change, discovery};
use orch_scheduler::peer::entry::{self, Host};
use orch_scheduler::peer::forward::{Leader, to_leader};
use orch_scheduler::peer::guard::{Admission, ManagersOnly, Members, guarded};
use orch_scheduler::peer::heartbeat::{self, LastHeartbeats};
use orch_scheduler::peer::leader::{backups, nodes, volume_moves};
use orch_scheduler::peer::link::{self, ClusterInfo};
use orch_scheduler::peer::listener::{self, Routers};
use orch_scheduler::peer::relay::{only_here, to_node};
use orch_scheduler::peer::session::Sessions;
use orch_scheduler::peer::transport::TlsTransport;
use orch_scheduler::peer::{Peers, authority, images, recovery, renewal, volumes};
use orch_scheduler::raft::thread_priority;
use orch_scheduler::server::cluster::{Manager, Worker, leader_routes, own_routes, urgent_routes, worker_routes};
use orch_scheduler::stack_data;
use orch_scheduler::{Bootstrap, Control, ControlConfig};
use orch_session::NodeLink;
use orch_spec::id::{NetworkName, NodeId};
use orch_spec::model::IpamPool;
use orch_spec::role::Role;
use orch_spec::task::TaskStatus;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, watch};

use super::control_plane::{ControlPlaneClient, NodeImages};
use super::metrics::{self, Plane, Source};
use super::port::bind;
use super::{boot, node_id};
use crate::{relay_process, repository_process, rootless};

/// Time for the containers of a cluster to exit when the node leaves it.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Between two attempts to save a new role: the disk may be full for long.
const ROLE_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The running parts of the agent.
pub(super) struct Composition {
    /// API of the unix socket.
    pub(super) router: Router,
    pub(super) agent: Agent,
    /// `None` on a worker.
    pub(super) control: Option<Control>,
    /// Notified when the process must restart in another role.
    pub(super) restart: Arc<Notify>,
    pub(super) peers: Peers,
    /// Tells the agent to remove all containers.
    evict: watch::Sender<bool>,
}

impl Composition {
    /// Starts the parts for the node's role.
    pub(super) async fn start(args: &AgentOptions, node: NodeId) -> Result<Self> {
        let peers = Peers::open(node, Identity::at(args.data_dir.join("identity")))?;
        let (listeners, sockets) = mpsc::channel(1);
        let host = Host {
            peers: peers.clone(),
            data_dir: args.data_dir.clone(),
            // `black_box` lets the tests patch the version in the binary.
            version: std::hint::black_box(env!("CARGO_PKG_VERSION")).to_owned(),
            listeners,
            wireguard: crate::tunnel_process::implementation,
            restart: Arc::default(),
        };
        let membership = peers.membership().borrow().clone();
        match membership {
            Some(membership) if membership.role == Role::Worker => worker(args, host, sockets, membership).await,
            _ => manager(args, host, sockets).await,
        }
    }

    /// After the node has left a cluster: records the subnet and the addresses that its standalone containers keep.
    pub(super) async fn adopt_addresses(&self) {
        if let Some((control, (name, subnet))) = self.control.as_ref().zip(self.agent.default_network()) {
            let pools = vec![IpamPool { subnet: Some(subnet), ..IpamPool::default() }];
            let definition = NetworkDefinition { pools, ..NetworkDefinition::default() };
            let network = NewNetwork { name: NetworkName(name), definition };
            if let Err(error) = control.propose(Command::CreateNetwork(network)).await {
                tracing::warn!(%error, "failed to record the default network");
            }
        }
        self.agent.reserve_addresses().await;
    }

    /// Removes all containers of a cluster that the node has left.
    pub(super) async fn evict(&self) {
        self.evict.send_replace(true);
        let emptied = async {
            while !self.agent.is_free_of_stacks() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        if tokio::time::timeout(EVICTION_TIMEOUT, emptied).await.is_err() {
            tracing::warn!("containers of the previous cluster did not exit in time");
        }
    }
}

/// The agent as the manager in its process sees it.
struct OwnAgent(Agent);

impl OwnNode for OwnAgent {
    fn statuses(&self) -> Vec<TaskStatus> {
        self.0.statuses()
    }

    fn disk_fault(&self) -> Option<String> {
        self.0.disk_fault()
    }
}

async fn manager(args: &AgentOptions, host: Host, sockets: mpsc::Receiver<TcpListener>) -> Result<Composition> {
    recovery::complete(&host).context("recover the cluster")?;
    let peers = host.peers.clone();
    let membership = peers.membership().borrow().clone();
    let urgent = thread_priority::runtime().context("start the thread for urgent work")?;
    let transport = TlsTransport::new(peers.clone(), Handle::current(), urgent.clone());
    let config = || ControlConfig {
        data_dir: args.data_dir.join("control"),
        node: peers.node().clone(),
        address: membership.as_ref().map(|membership| membership.advertise.clone()).unwrap_or_default(),
        transport: transport.clone(),
        bootstrap: match (entry::invitation(&args.data_dir), &membership) {
            (Some(invitation), _) => Bootstrap::Join(invitation),
            (None, Some(membership)) => Bootstrap::Never(membership.cluster.clone()),
            (None, None) => Bootstrap::Alone,
        },
    };
    let control = match Control::start(config()).await {
        Err(error) if error.is_loss() && membership.as_ref().is_some_and(Membership::has_others) => {
            tracing::error!(
                error = orch_api::error::chain(&error),
                "requesting the lost state from the other managers"
            );
            entry::readmit(&host).await.map_err(|refused| {
                let why =
                    format!("{}; the other managers refused to restore it: {refused}", orch_api::error::chain(&error));
                anyhow::anyhow!(why).context("open the control plane's state")
            })?;
            Control::start(config()).await
        }
        started => started,
    };
    let control = control.context("open the control plane's state")?;
    if membership.is_none()
        && let Err(other) = node_id::confirm(&control, peers.node()).await
    {
        control.shutdown().await;
        return Err(other.into());
    }
    transport.attach(control.clone());
    let leader = Leader { control: control.clone(), peers: peers.clone() };
    let (link, evict) = evictable(link::local(leader.clone()));
    let plane =
        ControlPlaneClient { peers: peers.clone(), leader: Some(leader.clone()), knowledge: ClusterInfo::default() };
    let agent = start_agent(args, &peers, link, Arc::new(plane)).await?;
    control.attach_node(Box::new(OwnAgent(agent.clone())));
    if agent.host_has_booted() {
        tokio::spawn(boot::start_stopped(leader.clone()));
    }
    let finder = Arc::new(NodeImages::new(agent.clone(), leader.clone()));
    let pulse = LastHeartbeats::default();
    tokio::spawn(nodes::run(leader.clone(), pulse.clone()));
    tokio::spawn(orch_scheduler::leader::schedule::run(control.clone()));
    tokio::spawn(orch_scheduler::leader::certificates::run(control.clone()));
    tokio::spawn(orch_scheduler::leader::notifier::run(control.clone()));
    tokio::spawn(volume_moves::run(leader.clone()));
    tokio::spawn(discovery::run_on_manager(leader.clone()));
    tokio::spawn(backups::run(leader.clone(), args.data_dir.clone()));
    let source = Source { agent: agent.clone(), plane: Plane::Manager(leader.clone()) };
    let own = Manager { leader: leader.clone(), host: host.clone(), pulse, sessions: Sessions::default() };
    let node_routes = agent.routes().merge(crate::host_check::routes(args.data_dir.clone(), agent.clone()));
    let data = stack_data::Data::start(leader.clone(), node_routes.clone());
    tokio::spawn(orch_scheduler::leader::auto_update::run(data.clone(), agent.clone()));
    let nodes = volumes::Nodes { leader: leader.clone(), own: node_routes.clone() };
    let of_leader =
        orch_scheduler::server::routes(control.clone(), finder.clone(), Some((data.clone(), nodes.clone())))
            .merge(orch_scheduler::server::snapshot::routes(data, nodes, finder));
    let router = to_leader(of_leader, leader.clone())
        .merge(own_routes(own.clone()))
        .merge(leader_routes(own.clone()))
        .merge(orch_scheduler::server::authority::routes(leader.clone()))
        .merge(images::routes(leader.clone()))
        .merge(volumes::routes(leader.clone()))
        .merge(metrics::routes(source, args.metrics_addr))
        .merge(to_node(node_routes, leader.clone()));
    let admission: Arc<dyn Admission> = Arc::new(Members { control: control.clone(), peers: peers.clone() });
    let ways = Routers {
        ordinary: guarded(router.clone(), admission.clone()),
        runtime: Handle::current(),
        urgent: guarded(urgent_routes(own), admission),
    };
    urgent.spawn(serve_others(sockets, peers.clone(), ways, membership));
    let checked = control.clone();
    urgent.spawn(heartbeat::beat(peers.clone(), heartbeat::Sender::Agent, Arc::new(move || checked.disk_fault())));
    let (wanted, authority) = watch::channel(None);
    tokio::spawn(authority::follow(leader.clone(), wanted));
    keep_certificate(&host, Some(leader), Arc::default(), authority);
    tokio::spawn(address_change::keep(host.clone()));
    let restart = host.restart.clone();
    Ok(Composition { router, agent, control: Some(control), restart, peers, evict })
}

async fn worker(
    args: &AgentOptions,
    host: Host,
    sockets: mpsc::Receiver<TcpListener>,
    membership: Membership,
) -> Result<Composition> {
    let peers = host.peers.clone();
    // The state of the single host is obsolete. One copy is kept for inspection.
    keep_single_host_state(&args.data_dir)?;
    let knowledge = ClusterInfo::default();
    let (link, evict) = evictable(link::remote(peers.clone(), knowledge.clone()));
    let plane = ControlPlaneClient { peers: peers.clone(), leader: None, knowledge: knowledge.clone() };
    let agent = start_agent(args, &peers, link, Arc::new(plane)).await?;
    let source = Source { agent: agent.clone(), plane: Plane::Worker(peers.clone(), knowledge.clone()) };
    let router = worker_routes(Worker { host: host.clone(), knowledge: knowledge.clone() })
        .merge(metrics::routes(source, args.metrics_addr))
        .merge(only_here(agent.routes().merge(crate::host_check::routes(args.data_dir.clone(), agent.clone()))));
    let admission: Arc<dyn Admission> =
        Arc::new(ManagersOnly { cluster: membership.cluster.clone(), revoked: knowledge.revoked.clone() });
    let urgent = thread_priority::runtime().context("start the thread for urgent work")?;
    // Workers receive no heartbeats.
    let ways =
        Routers { ordinary: guarded(router.clone(), admission), runtime: Handle::current(), urgent: Router::new() };
    urgent.spawn(serve_others(sockets, peers.clone(), ways, Some(membership)));
    let checked = agent.clone();
    urgent.spawn(heartbeat::beat(peers.clone(), heartbeat::Sender::Agent, Arc::new(move || checked.disk_fault())));
    keep_certificate(&host, None, knowledge.role_changed.clone(), knowledge.authority.subscribe());
    tokio::spawn(discovery::run_on_worker(peers.clone(), knowledge));
    tokio::spawn(address_change::keep(host.clone()));
    Ok(Composition { router, agent, control: None, restart: host.restart.clone(), peers, evict })
}

fn keep_single_host_state(data_dir: &Path) -> Result<()> {
    let (control, aside) = (data_dir.join("control"), data_dir.join("control.alone"));
    if control.exists() {
        let _ = std::fs::remove_dir_all(&aside);
        std::fs::rename(&control, &aside).with_context(|| format!("rename {}", control.display()))?;
    }
    Ok(())
}

async fn start_agent(
    args: &AgentOptions,
    peers: &Peers,
    link: NodeLink,
    plane: Arc<dyn ControlPlane>,
) -> Result<Agent> {
    let is_rootless = rootless::is_rootless(&args.run_dir);
    let config = AgentConfig {
        data_dir: args.data_dir.clone(),
        run_dir: args.run_dir.clone(),
        instance: args.instance.clone(),
        registries: args.registries.clone(),
        node: peers.node().clone(),
        address: link::advertised(peers),
        translated: follow_translation(peers),
        shim_command: vec!["/proc/self/exe".into(), "shim".into()],
        repository_command: vec!["/proc/self/exe".into(), repository_process::COMMAND.into()],
        pids_limit: args.default_pids_limit,
        checks_early: args.early_checks,
        probes_paths: args.path_probes,
        has_trash: args.trash,
        address_pools: super::address_pools::read(&args.address_pools)?,
        logging: orch_logging::host_default(args.log_driver.as_deref(), args.log_options.as_deref())
            .context("read ORCH_LOG_DRIVER and ORCH_LOG_OPTIONS")?,
        build_context_limit: args.build_context_limit.map(|size| size.limit().unwrap_or(u64::MAX)),
        cdi_folders: args.cdi_spec_dirs.clone(),
        storage: [StorageKind::Overlay, StorageKind::Copy]
            .into_iter()
            .find(|kind| Some(kind.name()) == args.storage.as_deref()),
        relay: is_rootless
            .then(|| RelayConfig { folder: args.run_dir.clone(), arguments: vec![relay_process::COMMAND.into()] }),
    };
    let handle = tokio::runtime::Handle::current();
    let started = tokio::task::spawn_blocking(move || {
        let _entered = handle.enter();
        Agent::start(config, link, plane)
    });
    Ok(started.await.context("start the node")??)
}

/// Whether this host is behind a router that translates its address, also after it has created a cluster.
fn follow_translation(peers: &Peers) -> Arc<AtomicBool> {
    let is_translated = |known: &Option<Membership>| known.as_ref().is_some_and(|known| known.translated);
    let mut membership = peers.membership();
    let flag = Arc::new(AtomicBool::new(is_translated(&membership.borrow_and_update())));
    let shown = flag.clone();
    tokio::spawn(async move {
        while membership.changed().await.is_ok() {
            shown.store(is_translated(&membership.borrow_and_update()), Ordering::Relaxed);
        }
    });
    flag
}

/// An interface that can make the agent remove all containers.
fn evictable(link: NodeLink) -> (NodeLink, watch::Sender<bool>) {
    let (evict, mut evicted) = watch::channel(false);
    let NodeLink { assignments: mut from, reports, leases } = link;
    let (to, assignments) = watch::channel(from.borrow().clone());
    tokio::spawn(async move {
        loop {
            let assignment = from.borrow_and_update().clone();
            let gone = *evicted.borrow_and_update();
            let version = assignment.version;
            if gone {
                let cluster = assignment.cluster.clone();
                to.send_replace(Arc::new(Assignment { version: version + 1, cluster, ..Assignment::default() }));
            } else if version > 0 {
                to.send_replace(assignment);
            }
            tokio::select! {
                changed = from.changed(), if !gone => if changed.is_err() { return },
                changed = evicted.changed() => if changed.is_err() { return },
            }
        }
    });
    (NodeLink { assignments, reports, leases }, evict)
}

/// Serves other hosts: at the address of the membership, or at the socket that `cluster init` opens later.
async fn serve_others(
    mut sockets: mpsc::Receiver<TcpListener>,
    peers: Peers,
    ways: Routers,
    membership: Option<Membership>,
) {
    let address = membership.and_then(|membership| membership.listen.parse::<SocketAddr>().ok());
    let socket = match address {
        Some(address) => Some(bind(address).await),
        // The socket was created by another runtime.
        None => sockets.recv().await.and_then(|socket| TcpListener::from_std(socket.into_std().ok()?).ok()),
    };
    let Some(socket) = socket else { return };
    tracing::info!(address = ?socket.local_addr().ok(), "listening for other hosts");
    listener::serve(socket, peers, ways).await;
}

/// Renews the certificate, and restarts the process when the node's role or manager number has changed.
fn keep_certificate(
    host: &Host,
    leader: Option<Leader>,
    role_changed: Arc<Notify>,
    authority: watch::Receiver<Option<AuthorityPhase>>,
) {
    let host = host.clone();
    let number = entry::number(&host.data_dir);
    tokio::spawn(async move {
        let become_other = renewal::keep(host.peers.clone(), leader, number, role_changed, authority).await;
        let Some(membership) = host.peers.membership().borrow().clone() else { return };
        let Ok(role) = become_other.role.parse() else { return };
        let save = || {
            entry::keep_invitation(&host, become_other.manager_number, &membership.cluster)?;
            anyhow::Ok(host.peers.change_membership(|it| it.role = role)?)
        };
        while let Err(error) = save() {
            tracing::error!(error = format!("{error:#}"), "failed to apply the new role of this node, will retry");
            tokio::time::sleep(ROLE_RETRY_DELAY).await;
        }
        tracing::info!(%role, "the role of this node has changed: restarting");
        host.restart.notify_one();
    });
}
