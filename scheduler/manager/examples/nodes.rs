//! Simulated nodes, for `tests/bench/nodes`. They join real managers and speak the real protocol; their containers only pretend.
//!
//! `nodes FOLDER MANAGER TOKEN VERSION FIRST_ADDRESS COUNT` prints the figures of all nodes for each line of its input, and ends with that.
//! The nodes count the bytes of their tables and do not read the rows: a thousand real nodes would have a thousand CPUs for that.
#![expect(clippy::print_stdout, reason = "prints figures")]

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::io::BufRead;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use axum::{Json, Router};
use futures_util::StreamExt;
use orch_api::clock::now_ms;
use orch_api::cluster::{JoinRequest, PORT};
use orch_api::error::{ErrorBody, ErrorCode, ErrorDetail};
use orch_api::query::SessionQuery;
use orch_api::routes;
use orch_api::tls::node_name;
use orch_assignment::{
    Assignment, EncryptionReport, IngressReport, NodeFacts, NodeReport, TaskAssignment, Topic, VolumeReports,
};
use orch_identity::{Identity, ManagerAddress};
use orch_scheduler::peer::link::{Outbox, placed};
use orch_scheduler::peer::listener::{self, Routers};
use orch_scheduler::peer::{Host, Lane, Peers, assignments, entry, heartbeat};
use orch_session::{MAX_FRAME, ManagerMessage, SESSION, TABLE_FORMAT};
use orch_spec::id::{NodeId, TaskId};
use orch_spec::task::{DesiredTask, TaskState, TaskStatus};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::runtime::Handle;

/// The network to which the benchmark adds replicas.
const NETWORK: &str = "s0_default";
/// Nodes that join at once.
const CONCURRENT_JOINS: usize = 32;
/// As long as a real node waits at most between two attempts.
const RECONNECT_DELAY: Duration = Duration::from_millis(400);

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Default, Serialize)]
struct Figures {
    /// Whether its session has brought an assignment.
    is_assigned: bool,
    /// Of all frames that its sessions have received, without TLS.
    bytes: usize,
    /// Its running tasks, by the hash of their specification.
    running: BTreeMap<String, usize>,
    started: usize,
    assignments: usize,
    /// Whether it is on [`NETWORK`].
    has_network: bool,
    /// The time of its last assignment, milliseconds since the epoch.
    assigned_at: u64,
}

struct Node {
    peers: Peers,
    figures: Arc<Mutex<Figures>>,
    outbox: Outbox,
    /// Without what the tables have, unless the manager sends wholes.
    assignment: Assignment,
    checksums: BTreeMap<Topic, u64>,
    statuses: BTreeMap<TaskId, TaskStatus>,
    applied: u64,
    has_reported_volumes: bool,
}

impl Node {
    async fn run(mut self, first_turn: usize) {
        for turn in first_turn..=usize::MAX {
            let managers = self.peers.membership().borrow().as_ref().map(|it| it.managers.clone()).unwrap_or_default();
            // The figures show a node without a session.
            let _ = self.converse(&managers[turn % managers.len()]).await;
            self.figures.lock().is_assigned = false;
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
    }

    async fn converse(&mut self, manager: &ManagerAddress) -> Outcome<()> {
        let tables = Vec::from_iter(self.checksums.values().map(u64::to_string)).join(".");
        let query = SessionQuery { number: now_ms(), since: self.assignment.version, format: TABLE_FORMAT, tables };
        let (name, call) = (node_name(&manager.node.0), routes::PEER_SESSION.with([], &query));
        let mut connection = self.peers.upgrade(Lane::Ordinary, &manager.address, &name, call, SESSION).await?;
        orch_session::write_all(&mut connection, &self.outbox.again()).await?;
        self.assignment = Assignment { version: self.assignment.version, ..Assignment::default() };
        while let Some(frame) = orch_session::read_bytes(&mut connection, MAX_FRAME).await? {
            self.figures.lock().bytes += size_of::<u32>() + frame.len();
            let has_rows = assignments::is_compressed(&frame) || frame.starts_with(br#"{"rows":"#);
            if has_rows || !self.receive(serde_json::from_slice(&frame)?)? {
                continue;
            }
            let messages = Vec::from_iter(self.carry_out().into_iter().map(|report| self.outbox.put(report)));
            orch_session::write_all(&mut connection, &messages).await?;
        }
        Ok(())
    }

    /// Returns whether the message brings an assignment.
    fn receive(&mut self, message: ManagerMessage) -> Outcome<bool> {
        match message {
            ManagerMessage::Complete(assignment) => self.assignment = *assignment,
            ManagerMessage::Change { change, .. } => self.assignment = change.apply(&self.assignment)?,
            ManagerMessage::Difference(difference) => {
                if let Some((_, own)) = difference.own {
                    self.assignment = Assignment { tasks: std::mem::take(&mut self.assignment.tasks), ..*own };
                }
                difference.tasks.into_iter().try_for_each(|edit| edit.apply(&mut self.assignment.tasks))?;
                self.assignment.version = difference.version;
                self.assignment.endpoints_version = difference.endpoints_version;
                for (topic, checksum) in difference.tables {
                    self.checksums.remove(&topic);
                    self.checksums.extend(checksum.map(|checksum| (topic, checksum)));
                }
            }
            ManagerMessage::Taken(number) => {
                self.outbox.taken(number);
                return Ok(false);
            }
            ManagerMessage::Rows(_) | ManagerMessage::Managers { .. } | ManagerMessage::Role(_) => return Ok(false),
        }
        Ok(true)
    }

    /// Pretends to carry out the assignment at once, and returns what an agent would report.
    fn carry_out(&mut self) -> Vec<NodeReport> {
        let (assignment, mut figures) = (&self.assignment, self.figures.lock());
        let (mut changed, mut reports) = (Vec::new(), Vec::new());
        let assigned = BTreeSet::from_iter(assignment.tasks.iter().map(|task| &task.id));
        self.statuses.retain(|id, _| assigned.contains(id));
        figures.running.clear();
        figures.assignments += 1;
        for task in &assignment.tasks {
            let status = self.statuses.entry(task.id.clone()).or_default();
            if let Some(next) = next_status(task, status) {
                figures.started += usize::from(next.state == TaskState::Running);
                *status = next.clone();
                changed.push(next);
            }
            if status.state == TaskState::Running {
                *figures.running.entry(task.spec_hash.clone()).or_default() += 1;
            }
        }
        if !changed.is_empty() {
            reports.push(NodeReport::Tasks(changed));
        }
        if assignment.volume_reports == VolumeReports::All && !std::mem::replace(&mut self.has_reported_volumes, true) {
            reports.push(NodeReport::Volumes { all: true, copies: BTreeMap::new() });
        }
        if !assignment.removed_networks.is_empty() {
            reports.push(NodeReport::NetworksRemoved(assignment.removed_networks.clone()));
        }
        if let Some(encryption) = assignment.encryption.as_ref().filter(|it| it.recorded.is_none()) {
            // Base64 of 32 bytes. The node answers no handshake.
            let key = Some(format!("{:A<43}=", self.peers.node().as_str()));
            let (index, step) = (encryption.index, encryption.step);
            reports.push(NodeReport::Encryption(EncryptionReport { index, step, key, ..EncryptionReport::default() }));
        }
        if assignment.endpoints_version > self.applied {
            self.applied = assignment.endpoints_version;
            reports.push(NodeReport::Applied { version: self.applied });
            if self.checksums.contains_key(&Topic::Ingress) {
                reports.push(NodeReport::Ingress(IngressReport { version: self.applied, ..IngressReport::default() }));
            }
        }
        let networks =
            self.checksums.keys().filter_map(|it| if let Topic::Network(name) = it { Some(name) } else { None });
        figures.has_network = networks.chain(assignment.networks.iter().map(|it| &it.name)).any(|it| it.0 == NETWORK);
        (figures.is_assigned, figures.assigned_at) = (true, now_ms());
        reports
    }
}

/// The status that a task has once it is as desired, unless it has that already.
fn next_status(task: &TaskAssignment, status: &TaskStatus) -> Option<TaskStatus> {
    let (now, mut next) = (Some(now_ms()), status.clone());
    next.state = match task.desired {
        DesiredTask::Created => TaskState::Created,
        DesiredTask::Running => TaskState::Running,
        DesiredTask::Paused => TaskState::Paused,
        DesiredTask::Stopped => TaskState::Exited,
        DesiredTask::Removed => TaskState::Removed,
    };
    match next.state {
        state if state == status.state => return None,
        TaskState::Running => (next.started_at, next.pid) = (now, Some(4321)),
        TaskState::Exited | TaskState::Removed => (next.finished_at, next.pid, next.exit_code) = (now, None, Some(0)),
        _ => {}
    }
    (next.task, next.container) = (task.id.clone(), format!("{:0>64}", task.id.as_str()));
    (next.image_id, next.created_at) = (task.image_id.clone(), status.created_at.or(now));
    next.restart_generation = task.restart_generation;
    Some(next)
}

async fn join(folder: &Path, request: JoinRequest, version: &str, address: Ipv4Addr) -> Outcome<Node> {
    // As long as the id of a real node.
    let id = NodeId(format!("{:020x}", u32::from(address)));
    let data_dir = folder.join(&id.0);
    std::fs::create_dir_all(data_dir.join("identity"))?;
    let peers = Peers::open(id.clone(), Identity::at(data_dir.join("identity")))?;
    let host = Host {
        peers: peers.clone(),
        data_dir,
        version: version.to_owned(),
        wireguard: || Ok(orch_api::encryption::Implementation::Kernel),
        listeners: tokio::sync::mpsc::channel(1).0,
        restart: Arc::default(),
    };
    let request = JoinRequest { advertise: address.to_string(), listen: address.to_string(), ..request };
    entry::join(&host, None, &request).await?;
    peers.reload()?;
    // A new leader asks every node for its snapshots, until it gets an answer.
    let error = ErrorDetail::new(ErrorCode::Conflict, "a simulated node has no disk");
    let ordinary = Router::new().fallback(move || async move { (StatusCode::CONFLICT, Json(ErrorBody { error })) });
    let routers = Routers { ordinary, runtime: Handle::current(), urgent: Router::new() };
    tokio::spawn(listener::serve(TcpListener::bind((address, PORT)).await?, peers.clone(), routers));
    let facts = NodeFacts {
        hostname: format!("node-{address}"),
        id,
        cpus: 16,
        memory: 64 << 30,
        platform: format!("linux/{}", if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" }),
        version: version.to_owned(),
        mtu: 1500,
        labels: [(NodeFacts::ABILITIES.to_owned(), [NodeFacts::ENCRYPTION, orch_spec::ingress::KEY].join(","))].into(),
        ..NodeFacts::default()
    };
    let mut outbox = Outbox::default();
    outbox.put(placed(&peers, NodeReport::Facts(facts)));
    Ok(Node {
        peers,
        figures: Arc::default(),
        outbox,
        assignment: Assignment::default(),
        checksums: BTreeMap::new(),
        statuses: BTreeMap::new(),
        applied: 0,
        has_reported_volumes: false,
    })
}

fn main() -> Outcome<()> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [folder, manager, token, version, first, count] = &arguments[..] else {
        return Err("usage: nodes FOLDER MANAGER TOKEN VERSION FIRST_ADDRESS COUNT".into());
    };
    let (first, count) = (u32::from(first.parse::<Ipv4Addr>()?), count.parse::<u32>()?);
    let request = JoinRequest { token: token.clone(), manager: manager.clone(), ..JoinRequest::default() };
    let (runtime, urgent) = (tokio::runtime::Runtime::new()?, orch_scheduler::raft::thread_priority::runtime()?);
    let mut figures = Vec::new();
    runtime.block_on(async {
        let joins = (first..first + count).map(|it| join(Path::new(folder), request.clone(), version, it.into()));
        let mut joins = futures_util::stream::iter(joins).buffer_unordered(CONCURRENT_JOINS);
        while let Some(node) = joins.next().await {
            let node = node?;
            figures.push(node.figures.clone());
            urgent.spawn(heartbeat::beat(node.peers.clone(), heartbeat::Sender::Agent, std::sync::Arc::new(|| None)));
            tokio::spawn(node.run(figures.len()));
        }
        Outcome::Ok(())
    })?;
    for _ in std::io::stdin().lock().lines() {
        let all: Vec<_> = figures.iter().map(|it| serde_json::to_string(&*it.lock())).collect::<Result<_, _>>()?;
        println!("[{}]", all.join(","));
    }
    Ok(())
}
