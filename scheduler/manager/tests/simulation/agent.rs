//! A simulated agent: containers on the virtual clock, and the node's side of the sessions with managers.
//!
//! It uses the real [`Outbox`], [`AssignmentReceiver`] and messages. Only containers are simulated: creating and starting them and becoming healthy takes
//! time, and some fail.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use orch_api::query::SessionQuery;
use orch_assignment::{Assignment, NodeFacts, NodeReport, TaskAssignment};
use orch_scheduler::peer::assignments::AssignmentReceiver;
use orch_scheduler::peer::link::Outbox;
use orch_session::{ManagerMessage, NodeMessage};
use orch_spec::id::{NodeId, TaskId};
use orch_spec::model::HealthTest;
use orch_spec::task::{DesiredTask, Health, TaskState, TaskStatus};

use crate::simulated_disk::Random;
use crate::world::{Claim, Holder, MS};

/// See the module. Containers and the last applied assignment survive a restart of the process.
#[derive(Debug)]
pub(crate) struct Agent {
    pub(crate) name: NodeId,
    pub(crate) number: u8,
    /// Its process is running.
    pub(crate) up: bool,
    /// It and the managers can reach each other.
    pub(crate) linked: bool,
    /// Its disk is read-only, full, or out of inodes, so no container is created or started. Its session goes on.
    pub(crate) has_failed_disk: bool,
    /// Its host stands still. Its connections stay open.
    pub(crate) is_paused: bool,
    /// Since when it has been running and reachable without interruption.
    pub(crate) well_since: u64,
    pub(crate) session: Option<Session>,
    /// The manager that it tries next.
    pub(crate) turn: usize,
    pub(crate) assigned: Assignment,
    /// The last change that was acknowledged before its process started: its first assignment contains it.
    pub(crate) floor: u64,
    pub(crate) containers: BTreeMap<TaskId, Container>,
    pub(crate) outbox: Outbox,
    receiver: AssignmentReceiver,
    /// The tasks that it has reported on in this run.
    said: BTreeMap<TaskId, TaskStatus>,
    said_facts: bool,
    said_applied: u64,
    said_gone: BTreeSet<String>,
    /// Starts and exits of containers that were not requested.
    pub(crate) accidents: u64,
    /// Its leases.
    pub(crate) holder: Holder,
}

/// A container.
#[derive(Debug, Clone)]
pub(crate) struct Container {
    pub(crate) status: TaskStatus,
    /// When its next step is finished.
    due: u64,
    /// Set for one that must not run twice.
    pub(crate) claim: Option<Claim>,
}

/// The agent's end of a connection.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) number: u64,
    pub(crate) place: usize,
    pub(crate) life: u64,
    has_all: bool,
}

/// The random behaviour of containers.
#[derive(Debug, Default)]
pub(crate) struct Luck {
    /// Images whose containers exit at once.
    pub(crate) broken: BTreeSet<String>,
    /// Containers occasionally exit by themselves.
    pub(crate) accidents: bool,
}

impl Agent {
    pub(crate) fn new(number: u8) -> Self {
        Self {
            name: NodeId(format!("agent-{number}")),
            number,
            up: true,
            linked: true,
            has_failed_disk: false,
            is_paused: false,
            well_since: 0,
            session: None,
            turn: usize::from(number),
            assigned: Assignment::default(),
            floor: 0,
            containers: BTreeMap::new(),
            outbox: Outbox::default(),
            receiver: AssignmentReceiver::default(),
            said: BTreeMap::new(),
            said_facts: false,
            said_applied: 0,
            said_gone: BTreeSet::new(),
            accidents: 0,
            holder: Holder::default(),
        }
    }

    pub(crate) fn is_healthy(&self) -> bool {
        self.up && self.linked
    }

    /// Whether it sends heartbeats that count.
    pub(crate) fn is_beating(&self) -> bool {
        self.is_healthy() && !self.has_failed_disk && !self.is_paused
    }

    /// Opens a session and returns its request and first reports. Every fourth session is that of a released agent, which gets wholes.
    pub(crate) fn connect(&mut self, number: u64, place: usize, life: u64) -> (SessionQuery, Vec<NodeMessage>) {
        self.session = Some(Session { number, place, life, has_all: false });
        let query = self.receiver.connect(number, self.assigned.version);
        (if number.is_multiple_of(4) { SessionQuery::default() } else { query }, self.outbox.again())
    }

    /// Kills the process; containers keep running.
    pub(crate) fn kill(&mut self) {
        (self.up, self.session) = (false, None);
        (self.assigned, self.outbox) = (Assignment::default(), Outbox::default());
        self.receiver = AssignmentReceiver::default();
        self.said.clear();
        (self.said_facts, self.said_applied) = (false, 0);
        self.said_gone.clear();
    }

    /// Receives a message; returns whether it completes an assignment.
    pub(crate) fn receive(&mut self, assigned: ManagerMessage) -> bool {
        let Some(session) = &mut self.session else { return false };
        if let ManagerMessage::Taken(number) = assigned {
            self.outbox.taken(number);
        }
        let Some(new) = self.receiver.receive(assigned).expect("I3: a node follows its manager") else { return false };
        let (name, version, former) = (&self.name, new.version, self.assigned.version);
        let is_first = !std::mem::replace(&mut session.has_all, true);
        assert!(version > former || is_first && version == former, "N1: {name} got version {version} after {former}");
        assert!(
            !is_first || version >= self.floor,
            "N1: {name} got version {version} after a restart, and {} was acknowledged before",
            self.floor
        );
        self.assigned = (*new).clone();
        true
    }

    /// Advances all containers and returns new reports. Without a session they are stored.
    pub(crate) fn look(&mut self, now: u64, luck: &Luck, random: &mut Random) -> Vec<NodeMessage> {
        let mut reports = Vec::new();
        if !self.said_facts {
            self.said_facts = true;
            reports.push(NodeReport::Facts(self.facts()));
        }
        // Nothing is removed before the first assignment of this run has arrived.
        if self.assigned.version > 0 {
            let wanted: BTreeSet<&TaskId> = self.assigned.tasks.iter().map(|task| &task.id).collect();
            self.containers.retain(|id, _| wanted.contains(id));
            self.said.retain(|id, _| wanted.contains(id));
            let statuses = self.run_tasks(now, luck, random);
            if !statuses.is_empty() {
                reports.push(NodeReport::Tasks(statuses));
            }
            if self.assigned.endpoints_version > self.said_applied {
                self.said_applied = self.assigned.endpoints_version;
                reports.push(NodeReport::Applied { version: self.said_applied });
            }
            reports.extend(self.removed());
        }
        reports.into_iter().map(|report| self.outbox.put(report)).collect()
    }

    fn facts(&self) -> NodeFacts {
        NodeFacts {
            id: self.name.clone(),
            hostname: self.name.0.clone(),
            cpus: 4,
            memory: 8 << 30,
            platform: "linux/amd64".to_owned(),
            address: Some(IpAddr::from([192, 168, 7, self.number])),
            ..NodeFacts::default()
        }
    }

    /// Networks and volumes that are to be removed disappear at once; reported once while they are to be removed.
    fn removed(&mut self) -> Vec<NodeReport> {
        let networks = self.assigned.removed_networks.clone();
        let volumes = self.assigned.removed_volumes.clone();
        let going: BTreeSet<String> =
            networks.iter().map(|name| name.0.clone()).chain(volumes.iter().cloned()).collect();
        let is_new = going.difference(&self.said_gone).next().is_some();
        self.said_gone = going;
        let mut reports = Vec::new();
        if is_new && !networks.is_empty() {
            reports.push(NodeReport::NetworksRemoved(networks));
        }
        if is_new && !volumes.is_empty() {
            reports.push(NodeReport::VolumesRemoved(volumes.into_iter().map(|name| (name, None)).collect()));
        }
        reports
    }

    fn run_tasks(&mut self, now: u64, luck: &Luck, random: &mut Random) -> Vec<TaskStatus> {
        let mut statuses = Vec::new();
        let waiting: BTreeSet<TaskId> = {
            let tasks = self.assigned.tasks.iter().filter(|task| !self.has_lease(task, now));
            tasks.map(|task| task.id.clone()).collect()
        };
        for task in &self.assigned.tasks {
            let status = TaskStatus { task: task.id.clone(), ..TaskStatus::default() };
            let fresh = || Container { status, due: 0, claim: Claim::of(task) };
            let mut container = self.containers.remove(&task.id).unwrap_or_else(fresh);
            if container.due <= now {
                let before = container.status.state;
                let next = next(&container.status, task, now, luck, random);
                let starts = next.state == TaskState::Running && before != TaskState::Running;
                let lacks_disk = self.has_failed_disk && (starts || next.state == TaskState::Created);
                if !(lacks_disk || starts && before != TaskState::Paused && waiting.contains(&task.id)) {
                    container.status = next;
                }
                if container.status.restarts > 0 && before == TaskState::Running && container.status.state != before {
                    self.accidents += 1;
                }
                container.due = now + (20 + random.below(600) as u64) * MS;
            }
            if self.said.get(&task.id) != Some(&container.status) {
                self.said.insert(task.id.clone(), container.status.clone());
                statuses.push(container.status.clone());
            }
            if container.status.state != TaskState::Removed {
                self.containers.insert(task.id.clone(), container);
            }
        }
        statuses
    }
}

/// The next status of a container.
fn next(now: &TaskStatus, task: &TaskAssignment, time: u64, luck: &Luck, random: &mut Random) -> TaskStatus {
    let mut next = now.clone();
    let lives = matches!(now.state, TaskState::Running | TaskState::Paused | TaskState::Restarting);
    let behind = now.restart_generation < task.restart_generation;
    let time = time / MS;
    match task.desired {
        DesiredTask::Removed | DesiredTask::Stopped if lives => {
            (next.state, next.exit_code, next.finished_at) = (TaskState::Exited, Some(143), Some(time));
        }
        DesiredTask::Removed => next.state = TaskState::Removed,
        DesiredTask::Created | DesiredTask::Running | DesiredTask::Paused if now.state < TaskState::Preparing => {
            next.state = TaskState::Preparing;
        }
        DesiredTask::Created | DesiredTask::Running | DesiredTask::Paused if now.state < TaskState::Created => {
            next.state = TaskState::Created;
            next.container = format!("c{}", task.id);
            next.created_at = Some(time);
        }
        DesiredTask::Running | DesiredTask::Paused
            if now.state == TaskState::Created || now.state == TaskState::Restarting || behind =>
        {
            next.state = TaskState::Running;
            next.restart_generation = task.restart_generation;
            next.started_at = Some(time);
            let checked = task.spec.healthcheck.as_ref();
            let checked = checked.is_some_and(|c| matches!(c.test, HealthTest::Command(_) | HealthTest::Shell(_)));
            next.health = if checked { Health::Starting } else { Health::None };
        }
        DesiredTask::Running if lives && luck.broken.contains(&task.spec.image) => end(&mut next, time),
        DesiredTask::Running if lives && task.spec.deploy.mode.is_job() && random.below(4) == 0 => {
            (next.state, next.exit_code, next.finished_at) = (TaskState::Exited, Some(0), Some(time));
        }
        DesiredTask::Running if lives && luck.accidents && random.below(60) == 0 => end(&mut next, time),
        DesiredTask::Running if lives && now.health == Health::Starting => next.health = Health::Healthy,
        DesiredTask::Paused if now.state == TaskState::Running => next.state = TaskState::Paused,
        DesiredTask::Running if now.state == TaskState::Paused => next.state = TaskState::Running,
        _ => {}
    }
    next
}

/// Exits by itself and is restarted in place.
pub(crate) fn end(status: &mut TaskStatus, time: u64) {
    (status.state, status.exit_code, status.finished_at) = (TaskState::Restarting, Some(1), Some(time));
    (status.health, status.restarts) = (Health::None, status.restarts + 1);
}
