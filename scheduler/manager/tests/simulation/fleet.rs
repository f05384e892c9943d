//! Agents in the simulated cluster: their sessions and heartbeats, how the leader observes them, and a user who changes services.
//!
//! | property | where |
//! |---|---|
//! | T1–T5, T7, S1–S4, S7, I1, O2, O3, O8 in every state | [`crate::tasks`], after every entry |
//! | O1 the desired state is reached in the end, O4 every update ends | [`World::require_convergence`] |
//! | N1 no assignment is older than the last one, or has a gap | [`crate::agent::Agent::receive`] |
//! | T8, N1 no report is followed by an older one | [`crate::oracle::Oracle::heard`] |
//! | T9, T10, O7 nothing accumulates, and a container's exit creates nothing new | [`crate::tasks`], after every entry |
//! | I3, I6 what nodes know about other nodes | [`crate::endpoints`], and [`World::missing_endpoints`] once converged |
//! | N2 a task with a lease never runs twice, O8 nor do more tasks of its job than may | [`World::require_single_holders`] |
//! | N3 suspect within two seconds, and ready again without intervention | [`World::cut_shortly`] |
//! | N4 nothing is replaced after a short network failure | [`World::cut_shortly`] |
//! | a service that lacks containers has a problem | [`World::require_problems`] |
//! | N5 a new leader restarts nothing and marks no node | [`World::change_leader`], [`World::observe`] |

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use orch_assignment::{Assignment, Parts};
use orch_core::{
    ApplyStack, Assignments, Availability, ClusterSettings, Command, Entry, NodeState, ReportOrder, Scale, Serving,
    State, UpOptions, UpdateNode, UpdateService,
};
use orch_scheduler::control::due_commands::{self, Observation};
use orch_scheduler::control::lease::Confirmation;
use orch_scheduler::peer::assignments::{AssignmentSender, RowCache};
use orch_scheduler::peer::heartbeat::{HEARTBEAT_INTERVAL, LastHeartbeats, Liveness, SUSPECT_AFTER};
use orch_scheduler::peer::session::LEADERLESS_TIMEOUT;
use orch_session::{ManagerMessage, NodeMessage};
use orch_spec::id::{NodeId, TaskId};
use orch_spec::load::{LoadRequest, ReadError, Skip, Source, load};
use orch_spec::model::StackSpec;
use orch_spec::task::{DesiredTask, TaskState, TaskStatus};
use raft::StateRole;

use super::{Event, MS, SECOND, World};
use crate::agent::{Agent, Luck, Session};
use crate::kind::Kind;
use crate::node::Proposal;

#[path = "leases.rs"]
mod leases;
#[path = "unattended.rs"]
mod unattended;
use leases::Reading;
pub(crate) use leases::{Claim, Holder};

/// How often an agent checks its containers.
const AGENT_POLL_INTERVAL: u64 = 60 * MS;
/// How often the leader checks the nodes.
const OBSERVATION_INTERVAL: u64 = 200 * MS;
/// How long a manager's proposal may take before it is repeated.
const PROPOSAL_REPEAT_DELAY: u64 = 1_500 * MS;
/// How long the cluster may take to converge: the updates of all services in a row, with their dependencies.
const CONVERGENCE_TIMEOUT: u64 = 120 * SECOND;

const FILES: [&str; 3] = [
    r#"
services:
  web: {image: "web:1", ports: ["8080:80"], depends_on: {app: {condition: service_healthy}}, deploy: {replicas: 3, update_config: {order: start-first, parallelism: 2, monitor: 1s}}}
  app: {image: "app:1", healthcheck: {test: "true"}, deploy: {replicas: 2, update_config: {monitor: 1s}, resources: {reservations: {cpus: "0.5"}}}}
"#,
    r#"
services:
  web: {image: "web:2", ports: ["8080:80"], deploy: {replicas: 4, update_config: {order: start-first, failure_action: rollback, monitor: 1s}}}
  app: {image: "app:2", healthcheck: {test: "true"}, deploy: {replicas: 3, update_config: {monitor: 1s}, placement: {max_replicas_per_node: 2}}}
  every: {image: "every:1", deploy: {mode: global}}
"#,
    r#"
services:
  app: {image: "app:1", networks: {net: {ipv4_address: 10.9.0.9}}}
  side: {image: side, network_mode: "service:app"}
networks: {net: {ipam: {config: [{subnet: 10.9.0.0/24}]}}}
"#,
];
/// Files with jobs.
const JOB_FILES: [&str; 3] = [
    r#"
services:
  web: {image: "web:1", depends_on: {app: {condition: service_completed_successfully}}, deploy: {replicas: 2}}
  app: {image: "app:1", deploy: {mode: replicated-job, replicas: 5, resources: {reservations: {cpus: "2"}}}, x-job: {max_concurrent: 2}}
  every: {image: "every:1", deploy: {mode: global-job}}
"#,
    r#"
services:
  web: {image: "web:2", depends_on: {app: {condition: service_started, restart: true}}}
  app: {image: "app:2", deploy: {mode: replicated-job, replicas: 4}}
  every: {image: "every:1", deploy: {mode: global-job}, x-job: {max_concurrent: 1}}
"#,
    r#"
services:
  app: {image: "app:1", deploy: {mode: replicated-job, replicas: 6, placement: {max_replicas_per_node: 2}}, x-job: {max_concurrent: 3}}
  side: {image: side, deploy: {replicas: 2}}
"#,
];
/// Files with services that never run twice.
const LEASE_FILES: [&str; 3] = [
    r#"
services:
  web: {image: "web:1", ports: ["8080:80"], deploy: {replicas: 2, x-stop-after-disconnect: 5s, update_config: {monitor: 1s}}}
  app: {image: "app:1", healthcheck: {test: "true"}, deploy: {x-stop-after-disconnect: 8s, update_config: {parallelism: 0, monitor: 1s}}}
  side: {image: side}
"#,
    r#"
services:
  web: {image: "web:2", deploy: {replicas: 3, x-stop-after-disconnect: 6s, update_config: {failure_action: rollback, monitor: 1s}}}
  every: {image: "every:1", deploy: {mode: replicated-job, replicas: 5, x-stop-after-disconnect: 5s}, x-job: {max_concurrent: 1}}
"#,
    r#"
services:
  web: {image: "web:1", deploy: {x-stop-after-disconnect: 5s}}
  app: {image: "app:2", container_name: app, deploy: {x-stop-after-disconnect: true}}
  every: {image: "every:1", deploy: {mode: replicated-job, replicas: 4, x-stop-after-disconnect: 7s}, x-job: {max_concurrent: 2}}
"#,
];
const SERVICES: [&str; 4] = ["web", "app", "every", "side"];
const IMAGES: [&str; 3] = ["web:2", "app:2", "every:1"];

/// All agents and the behaviour of their containers.
#[derive(Debug, Default)]
pub(super) struct Fleet {
    /// Whether this run has agents.
    pub(super) wanted: bool,
    /// The stack files that users apply.
    files: &'static [Arc<StackSpec>],
    pub(super) agents: Vec<Agent>,
    pub(super) luck: Luck,
    sessions: u64,
    /// The only managers that nodes can reach; `None` = all.
    pub(super) reachable: Option<Vec<usize>>,
    /// The managers whose clock is wrong, each with its offset in milliseconds.
    clock_offsets: BTreeMap<usize, i64>,
}

/// The manager's side of an agent's session.
#[derive(Debug, Default)]
pub(crate) struct Served {
    number: u64,
    assigned: Option<Arc<Parts>>,
    sender: AssignmentSender,
    /// Arrival of the last message: messages stay in order.
    arrival: u64,
    queue: VecDeque<NodeMessage>,
    under_way: Option<UnderWay>,
}

/// A report that is being written to the log.
#[derive(Debug, Clone, Copy)]
struct UnderWay {
    leader: usize,
    life: u64,
    number: u64,
    began: u64,
}

/// What a manager's process knows about agents.
#[derive(Debug, Default)]
pub(crate) struct Desk {
    rows: RowCache,
    pub(crate) served: BTreeMap<usize, Served>,
    /// Results of its own proposals by number, once they are known.
    pub(crate) outcomes: BTreeMap<u64, Option<bool>>,
    pulse: LastHeartbeats,
    /// Since when it knows no leader.
    leaderless_since: Option<u64>,
    /// Since when it has led without interruption.
    leads_since: Option<u64>,
    observing: Option<(u64, u64)>,
    /// The term in which it has led last.
    led_in: u64,
    confirmation: Confirmation,
    reading: Option<Reading>,
}

impl Fleet {
    pub(super) fn new(kind: Kind) -> Self {
        static FILES_OF_SERVICES: OnceLock<Vec<Arc<StackSpec>>> = OnceLock::new();
        static FILES_OF_JOBS: OnceLock<Vec<Arc<StackSpec>>> = OnceLock::new();
        static FILES_WITH_LEASES: OnceLock<Vec<Arc<StackSpec>>> = OnceLock::new();
        let files = if kind.leases {
            FILES_WITH_LEASES.get_or_init(|| load_all(&LEASE_FILES))
        } else if kind.jobs {
            FILES_OF_JOBS.get_or_init(|| load_all(&JOB_FILES))
        } else {
            FILES_OF_SERVICES.get_or_init(|| load_all(&FILES))
        };
        Self { wanted: kind.nodes, files, ..Self::default() }
    }
}

impl Desk {
    /// Records the result of this manager's own proposal.
    pub(crate) fn came_of(&mut self, number: u64, taken: bool) {
        if let Some(outcome) = self.outcomes.get_mut(&number) {
            *outcome = Some(taken);
        }
    }

    /// Records the result of a read.
    pub(crate) fn came_of_reading(&mut self, number: u64, index: Option<u64>) {
        if self.reading.is_some_and(|reading| reading.number == number) {
            self.reading = self.reading.filter(|_| index.is_some()).map(|reading| Reading { index, ..reading });
        }
    }
}

/// The virtual clock as a monotonic one.
fn instant(now: u64) -> Instant {
    static BEGIN: OnceLock<Instant> = OnceLock::new();
    *BEGIN.get_or_init(Instant::now) + Duration::from_micros(now)
}

fn load_all(files: &[&'static str]) -> Vec<Arc<StackSpec>> {
    struct Memory(&'static str);
    impl Source for Memory {
        fn read(&self, path: &str, _limit: usize) -> Result<Vec<u8>, ReadError> {
            if self.is_file(path) { Ok(self.0.as_bytes().to_vec()) } else { Err(ReadError::Missing) }
        }
        fn is_file(&self, path: &str) -> bool {
            path == "/stack.yaml"
        }
    }
    let spec = |text: &&'static str| {
        let request = LoadRequest {
            files: vec!["/stack.yaml".to_owned()],
            working_dir: "/".to_owned(),
            project_name: Some("web".to_owned()),
            skip: Skip { consistency: true, ..Skip::default() },
            ..LoadRequest::default()
        };
        let loaded = load(&request, &Memory(text));
        Arc::new(loaded.spec.unwrap_or_else(|| panic!("the stack file is invalid: {:?}", loaded.problems)))
    };
    files.iter().map(spec).collect()
}

fn up(spec: &Arc<StackSpec>) -> Command {
    let spec = Arc::clone(spec);
    let images = spec.services.values().map(|one| (one.image.clone(), format!("sha256:{}", one.image)));
    let images = images.collect();
    Command::ApplyStack(ApplyStack { spec, files: Vec::new(), options: UpOptions::default(), images })
}

impl World {
    /// Starts some agents, each with its own clocks.
    pub(super) fn begin_fleet(&mut self) {
        let count = 1 + self.random.below(4);
        self.fleet.luck.accidents = true;
        for place in 0..count {
            self.fleet.agents.push(Agent::new(u8::try_from(place + 1).expect("a small number")));
            let phase = self.random.below(300) as u64 * MS;
            self.at(400 * MS + phase, Event::Look(place));
            self.at(400 * MS + phase, Event::Beat(place));
        }
        self.at(600 * MS, Event::User);
        self.at(2 * SECOND, Event::Accident);
    }

    /// Proposes at the leader; returns the number and the manager.
    fn say(&mut self, command: Command, client: bool) -> Option<(usize, u64, u64)> {
        let leader = self.leader()?;
        let number = self.say_at(leader, command, client)?;
        Some((leader, self.nodes[leader].life, number))
    }

    fn say_at(&mut self, place: usize, command: Command, client: bool) -> Option<u64> {
        self.next_command += 1;
        let entry = Entry { nonce: self.next_command, ..self.entry_at(place, command) };
        let up = self.nodes[place].up.as_mut()?;
        let number = up.number();
        if !client {
            up.desk.outcomes.insert(number, None);
        }
        up.waiting.push_back(Proposal { number, entry, durable: true, is_promised: client });
        self.pump(place);
        Some(number)
    }

    /// An agent checks its containers, reports, and connects to a manager when it has no session.
    pub(super) fn look(&mut self, place: usize) {
        let delay = AGENT_POLL_INTERVAL / 2 + self.random.below(AGENT_POLL_INTERVAL as usize) as u64;
        self.at(delay, Event::Look(place));
        if self.kind.leases {
            self.enforce_leases(place);
        }
        let agent = &mut self.fleet.agents[place];
        if !agent.up || agent.is_paused {
            return;
        }
        let said = agent.look(self.now, &self.fleet.luck, &mut self.random);
        if self.kind.leases {
            self.require_single_holders();
        }
        let agent = &mut self.fleet.agents[place];
        said.iter().for_each(|said| self.oracle.said(&said.report));
        let stands = agent.session.as_ref().is_some_and(|session| {
            let served =
                self.nodes[session.place].up.as_ref().filter(|_| self.nodes[session.place].life == session.life);
            served.and_then(|up| up.desk.served.get(&place)).is_some_and(|served| served.number == session.number)
        });
        let reaches = |session: &Session| {
            let is_reachable = self.fleet.reachable.as_ref().is_none_or(|all| all.contains(&session.place));
            is_reachable && agent.holder.blind_for != Some(session.place)
        };
        let stands = stands && agent.session.as_ref().is_some_and(reaches);
        if !(stands && agent.linked) {
            agent.session = None;
            // Both sides notice the end of a connection, or the manager does not and continues with the reports that it has received.
            if !self.harsh {
                self.nodes
                    .iter_mut()
                    .filter_map(|node| node.up.as_mut())
                    .for_each(|up| drop(up.desk.served.remove(&place)));
            }
        }
        match &agent.session {
            Some(session) => {
                let (manager, number) = (session.place, session.number);
                self.receive_reports(manager, place, number, said);
            }
            None if agent.linked => self.connect(place),
            None => {}
        }
    }

    /// An agent tries the next manager.
    fn connect(&mut self, place: usize) {
        let agent = &mut self.fleet.agents[place];
        agent.turn += 1;
        let all: Vec<usize> = self.fleet.reachable.clone().unwrap_or_else(|| (0..self.nodes.len()).collect());
        let manager = all[agent.turn % all.len()];
        if agent.holder.blind_for == Some(manager) {
            return;
        }
        let node = &mut self.nodes[manager];
        // The real session of an agent that has restarted begins with a linearizable read (R13).
        let since = agent.assigned.version.max(agent.floor.min(self.oracle.last_acknowledged));
        let Some(up) = node.up.as_mut().filter(|up| up.state.index >= since) else { return };
        self.fleet.sessions += 1;
        let number = self.fleet.sessions;
        let (query, said) = agent.connect(number, manager, node.life);
        up.desk.served.insert(place, Served { number, sender: AssignmentSender::new(&query), ..Served::default() });
        self.summary.sessions += 1;
        self.receive_reports(manager, place, number, said);
        self.tell(manager);
    }

    /// A manager receives reports of a node.
    fn receive_reports(&mut self, manager: usize, place: usize, session: u64, said: Vec<NodeMessage>) {
        let Some(up) = &mut self.nodes[manager].up else { return };
        let Some(served) = up.desk.served.get_mut(&place).filter(|served| served.number == session) else { return };
        served.queue.extend(said);
        self.deliver(manager, place);
    }

    /// A manager writes a node's reports to the log one after the other, and acknowledges them.
    fn deliver(&mut self, manager: usize, place: usize) {
        let served = |world: &Self| -> Option<(Option<UnderWay>, Option<NodeMessage>)> {
            let served = world.nodes[manager].up.as_ref()?.desk.served.get(&place)?;
            Some((served.under_way, served.queue.front().cloned()))
        };
        let Some((under_way, Some(said))) = served(self) else { return };
        let outcome = under_way.map(|way| {
            let node = &self.nodes[way.leader];
            let up = node.up.as_ref().filter(|_| node.life == way.life);
            up.map_or(Some(false), |up| up.desk.outcomes.get(&way.number).copied().flatten())
                .or((self.now > way.began + PROPOSAL_REPEAT_DELAY).then_some(false))
        });
        match outcome {
            // In progress.
            Some(None) => return,
            Some(Some(true)) => {
                let number = said.number;
                if let Some(served) = self.nodes[manager].up.as_mut().and_then(|up| up.desk.served.get_mut(&place)) {
                    served.queue.pop_front();
                    served.under_way = None;
                }
                self.send(manager, place, serde_json::to_vec(&ManagerMessage::Taken(number)).expect("it serialises"));
                self.summary.reports += 1;
                return self.deliver(manager, place);
            }
            Some(Some(false)) | None => {}
        }
        let reaches = self.leader().is_some_and(|leader| leader == manager || self.network.passes(manager, leader));
        if !reaches {
            return;
        }
        let session = self.nodes[manager].up.as_ref().and_then(|up| up.desk.served.get(&place)).map_or(0, |s| s.number);
        let turn = ReportOrder { session, number: said.number };
        let command = Command::Report { node: self.fleet.agents[place].name.clone(), turn, report: said.report };
        let Some((leader, life, number)) = self.say(command, false) else { return };
        let began = self.now;
        if let Some(served) = self.nodes[manager].up.as_mut().and_then(|up| up.desk.served.get_mut(&place)) {
            served.under_way = Some(UnderWay { leader, life, number, began });
        }
    }

    fn send(&mut self, manager: usize, place: usize, bytes: Vec<u8>) {
        let delay = (200 + self.random.below(4_000)) as u64;
        let Some(served) = self.nodes[manager].up.as_mut().and_then(|up| up.desk.served.get_mut(&place)) else {
            return;
        };
        let arrival = (self.now + delay).max(served.arrival + 1);
        served.arrival = arrival;
        let number = served.number;
        self.at(arrival - self.now, Event::ManagerMessage(place, number, bytes));
    }

    /// A node receives a message of a manager.
    pub(super) fn deliver_to_agent(&mut self, place: usize, session: u64, bytes: &[u8]) {
        let agent = &mut self.fleet.agents[place];
        if !agent.is_healthy() || agent.session.as_ref().is_none_or(|present| present.number != session) {
            return;
        }
        let assigned = orch_scheduler::peer::assignments::decode(bytes).expect("a message of ours");
        // A single manager may have lost what no client waited for.
        agent.floor = agent.floor.min(self.oracle.last_acknowledged);
        if agent.receive(assigned) {
            self.oracle.assigned.has(&agent.name, &agent.assigned);
        }
    }

    /// A manager's state has changed: it sends its nodes their changed assignments and acknowledges their reports.
    pub(super) fn tell(&mut self, manager: usize) {
        let Some(up) = &mut self.nodes[manager].up else { return };
        let places: Vec<usize> = up.desk.served.keys().copied().collect();
        for place in places {
            let name = &self.fleet.agents[place].name;
            let Some(up) = &mut self.nodes[manager].up else { return };
            if up.state.nodes.contains_key(name) {
                let parts = Arc::new(up.assignments.parts_of(&up.state, name));
                let Some(served) = up.desk.served.get_mut(&place) else { continue };
                if served.assigned.as_ref().is_none_or(|old| !parts.repeats(old)) {
                    if !up.twisted {
                        let new = parts.whole();
                        crate::endpoints::names_are_right(&up.state, &new);
                        self.oracle.assigned.tells(name, &new);
                    }
                    let frames = served.sender.frames(&parts, &up.desk.rows).expect("messages serialise");
                    served.assigned = Some(parts);
                    frames.into_iter().for_each(|frame| self.send(manager, place, frame.into()));
                }
            }
            self.deliver(manager, place);
        }
    }

    /// A node sends a heartbeat.
    pub(super) fn beat(&mut self, place: usize) {
        self.at(HEARTBEAT_INTERVAL.as_micros() as u64, Event::Beat(place));
        if self.kind.leases {
            return self.send_heartbeats(place);
        }
        let now = instant(self.now);
        let Some(leader) = self.leader() else { return };
        let agent = &self.fleet.agents[place];
        if agent.is_beating()
            && let Some(up) = &self.nodes[leader].up
        {
            up.desk.pulse.record(&agent.name, now);
        }
    }

    /// The leading manager checks nodes and timers.
    pub(super) fn observe(&mut self, place: usize, life: u64) {
        let (now, has_leases) = (self.now, self.kind.leases);
        if has_leases {
            self.confirm_leadership(place, life);
        }
        let Some(up) = self.nodes[place].living(life) else { return };
        let lonely = up.replica.raft().leader_id == raft::INVALID_ID;
        up.desk.leaderless_since = lonely.then(|| up.desk.leaderless_since.unwrap_or(now));
        if up.desk.leaderless_since.is_some_and(|since| now > since + LEADERLESS_TIMEOUT.as_micros() as u64) {
            // Its nodes go to another manager.
            up.desk.served.clear();
        }
        if up.replica.raft().state != StateRole::Leader {
            up.desk.leads_since = None;
            return self.at(OBSERVATION_INTERVAL, Event::Steward(place, life));
        }
        let term = up.replica.raft().term;
        if std::mem::replace(&mut up.desk.led_in, term) != term && has_leases {
            up.desk.leads_since = None;
        }
        let from = *up.desk.leads_since.get_or_insert(now);
        let local = |time: u64| instant(if has_leases { leases::clock(place, time) } else { time });
        let done = up.desk.observing.is_none_or(|(number, began)| {
            up.desk.outcomes.get(&number).is_some_and(Option::is_some) || now > began + PROPOSAL_REPEAT_DELAY
        });
        let commands = if done {
            let seen = |node: &NodeId| {
                let state = match up.desk.pulse.liveness(node, local(from), local(now)) {
                    Liveness::Ready => NodeState::Ready,
                    Liveness::Suspect => NodeState::Suspect,
                    Liveness::Down => NodeState::Down,
                };
                let (_, silent) = up.desk.pulse.silence(node, local(from), local(now));
                let silent_ms = u64::try_from(silent.as_millis()).expect("a short run");
                Observation { state, has_heartbeat: up.desk.pulse.received_since(node, local(from)), silent_ms }
            };
            due_commands::due(&up.state, now / MS, seen)
        } else {
            Vec::new()
        };
        let leads = self.leader() == Some(place);
        for command in commands {
            let observed = match &command {
                Command::ObserveNode { node, state } => vec![(node, state)],
                Command::ObserveNodes(all) => all.iter().collect(),
                _ => Vec::new(),
            };
            for (node, _) in observed.into_iter().filter(|(_, state)| leads && **state != NodeState::Ready) {
                self.summary.marked += 1;
                let agent = self.fleet.agents.iter().find(|agent| agent.name == *node).expect("only agents are nodes");
                let is_well = agent.is_beating() && agent.holder.blind_for.is_none();
                let well = if is_well { now - agent.well_since } else { 0 };
                let limit = (SUSPECT_AFTER + HEARTBEAT_INTERVAL).as_micros() as u64;
                assert!(well < limit, "N5: {node} is marked down though it has been healthy for {} ms", well / MS);
            }
            let number = self.say_at(place, command, false);
            if let Some(up) = self.nodes[place].living(life) {
                up.desk.observing = number.map(|number| (number, now));
            }
        }
        self.at(OBSERVATION_INTERVAL, Event::Steward(place, life));
    }

    /// Causes a random fault of an agent.
    pub(super) fn accident(&mut self) {
        if !self.trouble {
            return;
        }
        let pause = (200 + self.random.below(2_500)) as u64;
        self.at(pause * MS, Event::Accident);
        let place = self.random.below(self.fleet.agents.len());
        if self.kind.leases {
            return self.interrupt(place);
        }
        if self.kind.unattended && self.random.below(4) > 0 {
            return self.cause_unattended_fault(place);
        }
        let back = (100 + self.random.below(7_000)) as u64;
        let agent = &mut self.fleet.agents[place];
        match self.random.below(3) {
            0 => agent.kill(),
            _ => (agent.linked, agent.session) = (false, None),
        }
        self.summary.accidents += 1;
        self.at(back * MS, Event::RecoverAgent(place));
    }

    /// An agent recovers.
    pub(super) fn recover_agent(&mut self, place: usize) {
        let agent = &mut self.fleet.agents[place];
        if agent.holder.blind_for.take().is_some() || !agent.is_beating() {
            agent.well_since = self.now;
        }
        if !agent.up {
            agent.floor = self.oracle.last_acknowledged;
        }
        (agent.up, agent.linked) = (true, true);
        (agent.has_failed_disk, agent.is_paused) = (false, false);
    }

    /// A user changes services.
    pub(super) fn use_cluster(&mut self) {
        let pause = (100 + self.random.below(900)) as u64;
        self.at(pause * MS, Event::User);
        if !self.trouble {
            return;
        }
        let Some(state) = self.leader().and_then(|leader| Some(&self.nodes[leader].up.as_ref()?.state)) else { return };
        if !state.is_cluster() {
            self.say(Command::FormCluster(ClusterSettings::default()), true);
            return;
        }
        let service = SERVICES[self.random.below(SERVICES.len())].to_owned();
        let stack = "web".to_owned();
        let command = match self.random.below(12) {
            0..=4 => up(&self.fleet.files[self.random.below(self.fleet.files.len())]),
            5 => {
                let services = BTreeMap::from([(service, u32::try_from(self.random.below(5)).expect("few"))]);
                Command::Scale(Scale { stack, services, ..Scale::default() })
            }
            6 => match changed(state, &service, self.next_command) {
                Some(command) => command,
                None => return,
            },
            7 => Command::RollbackService { stack, service },
            8 | 9 => {
                let node = self.fleet.agents[self.random.below(self.fleet.agents.len())].name.clone();
                let which = [Availability::Active, Availability::Active, Availability::Pause, Availability::Drain];
                let availability = Some(which[self.random.below(4)]);
                Command::UpdateNode(UpdateNode { node, availability, ..UpdateNode::default() })
            }
            _ => {
                let image = IMAGES[self.random.below(IMAGES.len())].to_owned();
                if !self.fleet.luck.broken.remove(&image) {
                    self.fleet.luck.broken.insert(image);
                }
                return;
            }
        };
        self.summary.used += 1;
        self.say(command, true);
    }

    /// Ends all faults of agents, and applies a stack file.
    pub(super) fn calm_fleet(&mut self) {
        self.fleet.luck = Luck::default();
        (0..self.fleet.agents.len()).for_each(|place| self.recover_agent(place));
    }

    /// O1, O4: the cluster converges to the desired state.
    pub(super) fn require_convergence(&mut self) {
        if !self.fleet.wanted {
            return;
        }
        let nodes: Vec<NodeId> = self.fleet.agents.iter().map(|agent| agent.name.clone()).collect();
        let mut commands = vec![Command::FormCluster(ClusterSettings::default())];
        commands.extend(nodes.into_iter().map(|node| {
            Command::UpdateNode(UpdateNode { node, availability: Some(Availability::Active), ..UpdateNode::default() })
        }));
        commands.push(up(&self.fleet.files[0]));
        for command in commands {
            self.propose_until_accepted(&command);
        }
        let end = self.now + CONVERGENCE_TIMEOUT;
        let mut missing = String::new();
        while self.now < end {
            let next = self.now + 500 * MS;
            self.run_until(next);
            match self.difference() {
                None => {
                    self.summary.rested += 1;
                    return;
                }
                Some(what) => missing = what,
            }
        }
        panic!("O1: not converged {} s after the last fault: {missing}", CONVERGENCE_TIMEOUT / SECOND);
    }

    /// Proposes until the command is accepted.
    fn propose_until_accepted(&mut self, command: &Command) {
        for _ in 0..40 {
            let said = self.say(command.clone(), false);
            let next = self.now + 300 * MS;
            self.run_until(next);
            let Some((leader, life, number)) = said else { continue };
            let taken = self.nodes[leader].living(life).and_then(|up| up.desk.outcomes.get(&number).copied().flatten());
            if taken == Some(true) {
                return;
            }
        }
        panic!("R14: no manager accepts {command:?}");
    }

    fn leading(&self) -> Option<&State> {
        Some(&self.nodes[self.leader()?].up.as_ref()?.state)
    }

    /// The first difference from the desired state.
    fn difference(&self) -> Option<String> {
        let Some(state) = self.leading() else { return Some("no leader".to_owned()) };
        for (name, service) in state.stacks.values().flat_map(|stack| &stack.services) {
            if service.is_rolling() {
                return Some(format!("{name} is updated: {:?}", service.rollout));
            }
            let there = state.service_tasks("web", name).filter(|task| task.is_replica()).count();
            if there != service.replicas as usize && !service.orphan {
                return Some(format!("{name} has {there} of {}", service.replicas));
            }
        }
        for task in state.tasks.values() {
            let name = &task.container_name;
            if task.is_retiring() {
                return Some(format!("{name} is not removed: {:?}", task.waits()));
            }
            // A task does not start when a user removes what it waits for. The last `up` starts all such tasks, except orphans.
            let service = state.stacks.get(&task.stack).and_then(|stack| stack.services.get(&task.service));
            let is_only_created = task.desired() == DesiredTask::Created && !task.is_assigned_to_run();
            if is_only_created && service.is_some_and(|it| it.orphan) {
                continue;
            }
            let agent = self.fleet.agents.iter().find(|agent| Some(&agent.name) == task.node.as_ref());
            let container = agent.and_then(|agent| agent.containers.get(&task.id));
            let is_of_job = state.revision(task.revision).spec.deploy.mode.is_job();
            let is_done = |status: &TaskStatus| match status.state {
                TaskState::Exited => is_of_job && status.exit_code == Some(0),
                state => !is_of_job && state == TaskState::Running,
            };
            if container.is_none_or(|one| !is_done(&one.status) || one.status != task.status) {
                return Some(format!("{name} is not as desired: {container:?} {task:?}"));
            }
        }
        let extra = self.fleet.agents.iter().find_map(|agent| {
            let id = agent.containers.keys().find(|id| !state.tasks.contains_key(id))?;
            Some(format!("{} has {id}, which is not assigned", agent.name))
        });
        let unready = state.nodes.values().find(|node| node.state != NodeState::Ready);
        let unready = unready.map(|node| format!("{} is {:?}", node.facts.hostname, node.state));
        extra.or(unready).or_else(|| self.missing_endpoints(state))
    }

    /// I3: endpoints that a node lacks, or still has though they were removed.
    fn missing_endpoints(&self, state: &State) -> Option<String> {
        let derived = Assignments::new(state);
        self.fleet.agents.iter().find_map(|agent| {
            let due = Assignment { version: agent.assigned.version, ..derived.of(state, &agent.name) };
            (agent.assigned != due).then(|| format!("{} has {:?} and not {due:?}", agent.name, agent.assigned))
        })
    }

    /// Every task with its starts, as its node has them.
    fn containers(&self) -> BTreeMap<TaskId, (NodeId, Option<u64>, u32)> {
        let all = self.fleet.agents.iter().flat_map(|agent| agent.containers.iter().map(move |one| (agent, one)));
        all.map(|(agent, (id, one))| (id.clone(), (agent.name.clone(), one.status.started_at, one.status.restarts)))
            .collect()
    }

    /// Whether any other node routes connections to this one.
    fn sends_to(&self, name: &NodeId) -> bool {
        let others = self.fleet.agents.iter().filter(|agent| agent.name != *name);
        let services = others.clone().flat_map(|agent| &agent.assigned.services).flat_map(|service| &service.backends);
        let ports = others.flat_map(|agent| &agent.assigned.mesh_ports).flat_map(|port| &port.backends);
        services.chain(ports).any(|backend| backend.ready && backend.node == *name)
    }

    /// The same, where they could be routed to another node: a suspect node still gets connections that only it can serve.
    fn sends_needlessly_to(&self, name: &NodeId) -> bool {
        let others = self.fleet.agents.iter().filter(|agent| agent.name != *name);
        let services = others.clone().flat_map(|agent| &agent.assigned.services).map(|service| &service.backends);
        let ports = others.flat_map(|agent| &agent.assigned.mesh_ports).map(|port| &port.backends);
        services.chain(ports).any(|backends| {
            let ready = |here: bool| backends.iter().any(|b| b.ready && (b.node == *name) == here);
            ready(true) && ready(false)
        })
    }

    /// N3, N4: a node has a short network failure.
    pub(super) fn cut_shortly(&mut self) {
        let Some(state) = self.leading() else { return };
        // A node with frequent failures must wait before it is ready again.
        let calm = |name: &NodeId| state.nodes.get(name).is_some_and(|node| node.recent_failures.is_empty());
        let place = self.fleet.agents.iter().position(|agent| calm(&agent.name) && !agent.containers.is_empty());
        let Some(place) = place else { return };
        let name = self.fleet.agents[place].name.clone();
        let before = self.containers();
        let sent = self.sends_to(&name);
        (self.fleet.agents[place].linked, self.fleet.agents[place].session) = (false, None);
        let next = self.now + 2 * SECOND;
        self.run_until(next);
        let state = self.leading().expect("N3: there is a leader");
        assert_eq!(state.nodes[&name].state, NodeState::Suspect, "N3: {name} has been cut off for two seconds");
        let serves =
            state.tasks.values().any(|task| task.node.as_ref() == Some(&name) && task.serving() == Serving::Ready);
        assert!(!serves && !self.sends_needlessly_to(&name), "N3: connections go to {name}, which is cut off");
        let next = self.now + 700 * MS;
        self.run_until(next);
        self.recover_agent(place);
        let next = self.now + 4 * SECOND;
        self.run_until(next);
        let state = self.leading().expect("N3: there is a leader");
        assert_eq!(state.nodes[&name].state, NodeState::Ready, "N3: {name} is back");
        // Tasks that were not healthy yet at the beginning may be healthy by now.
        assert!(self.sends_to(&name) || !sent, "N3: {name} is back, and gets connections again");
        assert_eq!(self.containers(), before, "N4: something was replaced or restarted");
        self.summary.returned += 1;
    }

    /// N5: another manager becomes the leader.
    pub(super) fn change_leader(&mut self) {
        let Some(leader) = self.leader().filter(|_| self.oracle.latest.voters().len() > 2) else { return };
        let before = self.containers();
        let since = |world: &Self| -> Option<Vec<(NodeState, u64)>> {
            Some(world.leading()?.nodes.values().map(|node| (node.state, node.since)).collect())
        };
        let nodes = since(self);
        self.stop(leader, true);
        self.at(3 * SECOND, Event::Start(leader));
        let next = self.now + 8 * SECOND;
        self.run_until(next);
        assert!(self.leader().is_some(), "R14: there is no leader");
        assert_eq!(since(self), nodes, "N5: a new leader has marked a node");
        assert_eq!(self.containers(), before, "N5: a new leader has replaced or restarted something");
        self.summary.led_on += 1;
    }
}

/// A service with a changed environment.
fn changed(state: &State, service: &str, number: u64) -> Option<Command> {
    let record = state.stacks.get("web")?.services.get(service)?;
    let mut spec = (*state.revision(record.revision).spec).clone();
    spec.environment.insert("COUNT".to_owned(), Some(number.to_string()));
    Some(Command::UpdateService(UpdateService {
        stack: "web".to_owned(),
        service: service.to_owned(),
        spec: Arc::new(spec),
        image_id: String::new(),
        replicas: None,
        force: false,
    }))
}
