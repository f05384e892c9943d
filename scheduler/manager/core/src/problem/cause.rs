//! Why a container does not do its work. Problems, notifications, `why` and the errors of `up` and `ci` all take their cause from here.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;

use orch_spec::id::NodeId;
use orch_spec::task::{DesiredTask, Health, TaskState};

use super::{Now, node};
use crate::state::{Availability, Crash, State, Task};
use crate::task::crash::{CRASH_WINDOW_MS, CRASHES_OF_A_LOOP, SHORTEST_RUN_MS};
use crate::task::place::local_records;
use crate::task::prospect::{self, Awaited, Prospect};

/// What is wrong with one container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Symptom {
    NodeDown(String),
    /// Its data is on this node, which takes no tasks.
    NodeDrained(String),
    NoNode(String),
    /// It waits for other containers, or for its data.
    Waits(String),
    /// A container that it waits for has failed.
    Blocked(String),
    CannotStart(String),
    OutOfMemory,
    /// With the last exit code.
    CrashLoop(Option<i32>),
    Exited(Option<i32>),
    AwaitsRestart,
    Unhealthy,
    NotHealthyYet,
    NotStarted(String),
    /// Only its own processes reach this address.
    Loopback(SocketAddr),
    /// It listens at this address, and clients come to that port.
    OtherPort(SocketAddr, u16),
}

/// What else explains a symptom.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Origin {
    /// A service that the container needs.
    Service { service: String, container: String, symptom: Symptom },
    /// A node of the stack loses these packets.
    BrokenPath { node: String, paths: String },
}

/// The trouble of a container, and where it comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cause {
    pub service: String,
    pub container: String,
    pub(super) symptom: Symptom,
    pub(super) origin: Option<Origin>,
}

impl Symptom {
    fn is_of_socket(&self) -> bool {
        matches!(self, Self::Loopback(_) | Self::OtherPort(..))
    }

    fn is_of_node(&self) -> bool {
        matches!(self, Self::NodeDown(_) | Self::NodeDrained(_))
    }
}

impl Cause {
    /// Whether neither the service's own program nor its settings are to blame, and so no release that has changed only these.
    pub(super) fn is_elsewhere(&self) -> bool {
        self.origin.is_some() || self.symptom.is_of_node()
    }

    /// The same for a release that has changed these services.
    pub(super) fn is_beyond(&self, changed: &[String]) -> bool {
        match &self.origin {
            Some(Origin::Service { service, symptom, .. }) => symptom.is_of_node() || !changed.contains(service),
            Some(Origin::BrokenPath { .. }) => true,
            None => self.symptom.is_of_node(),
        }
    }

    /// Whether it says more than the state of the container, which each command shows.
    pub fn is_hidden(&self) -> bool {
        self.has_telling_origin() || self.is_of_socket() || self.symptom.is_of_node()
    }

    /// Whether the program does not listen where its routes or published ports lead.
    pub fn is_of_socket(&self) -> bool {
        self.symptom.is_of_socket()
    }

    /// The service that has the first trouble.
    pub fn first_service(&self) -> &str {
        match &self.origin {
            Some(Origin::Service { service, .. }) => service,
            Some(Origin::BrokenPath { .. }) | None => &self.service,
        }
    }

    /// A wait names its container already.
    fn has_telling_origin(&self) -> bool {
        let is_waiting = matches!(self.symptom, Symptom::Waits(_) | Symptom::Blocked(_));
        match &self.origin {
            Some(Origin::Service { symptom, .. }) if is_waiting => {
                symptom.is_of_node() || matches!(symptom, Symptom::OutOfMemory | Symptom::Loopback(_))
            }
            origin => origin.is_some(),
        }
    }

    /// What the sentence adds to the symptom, after a semicolon; empty without an origin.
    pub(super) fn origin_clause(&self) -> String {
        match &self.origin {
            Some(origin) if self.has_telling_origin() => format!("; {origin}"),
            _ => String::new(),
        }
    }
}

impl State {
    /// The cause of each service of a stack that has a container in trouble at this moment.
    pub fn causes(&self, stack: &str, now: Now) -> Vec<Cause> {
        let Some(record) = self.stacks.get(stack) else { return Vec::new() };

        let mut causes = Vec::new();
        for name in record.services.keys() {
            causes.extend(self.wanted_replicas(stack, name).find_map(|task| self.cause(task, now)));
        }
        causes
    }

    /// Whether a cause lies outside of what the present release of a stack has changed, so that no rollback helps.
    pub fn is_beyond_release(&self, stack: &str, cause: &Cause) -> bool {
        let release = self.releases.get(stack).and_then(|releases| releases.present());
        cause.is_beyond(&Vec::from_iter(release.into_iter().flat_map(|release| release.unproved.iter().cloned())))
    }

    /// `None` = the container does its work.
    pub(super) fn cause(&self, task: &Task, now: Now) -> Option<Cause> {
        let symptom = self.symptom(task, now)?;
        let is_own = symptom.is_of_node()
            || symptom.is_of_socket()
            || matches!(symptom, Symptom::NoNode(_) | Symptom::CannotStart(_) | Symptom::OutOfMemory);
        let origin = if is_own { None } else { self.origin(task, now) };
        Some(Cause { service: task.service.clone(), container: task.container_name.clone(), symptom, origin })
    }

    fn wanted_replicas<'s>(&'s self, stack: &'s str, service: &'s str) -> impl Iterator<Item = &'s Task> {
        self.service_tasks(stack, service).filter(|task| {
            // A global service needs no task on a node that is down.
            let is_left_out = task.bound.is_some() && self.is_on_down_node(task);
            task.is_replica() && task.desired() == DesiredTask::Running && !is_left_out
        })
    }

    fn symptom(&self, task: &Task, now: Now) -> Option<Symptom> {
        let prospect = self.prospect(task);
        if !prospect.has_ended()
            && let Some(node) = node::cause(self, task)
        {
            return Some(Symptom::NodeDown(node));
        }
        if prospect == Prospect::Never(prospect::Cause::ClosedNode)
            && let Some(node) = self.drained_home(task)
        {
            return Some(Symptom::NodeDrained(self.hostname(node).to_owned()));
        }

        let crashes = recent_crashes(task, now);
        let has_lacked_memory = task.status.oom_killed && task.status.state != TaskState::Running;
        if has_lacked_memory || crashes.iter().any(|crash| crash.is_out_of_memory) {
            return Some(Symptom::OutOfMemory);
        }
        if crashes.len() >= CRASHES_OF_A_LOOP && !self.has_outrun(task, &crashes, now) {
            return Some(Symptom::CrashLoop(crashes.iter().rev().find_map(|crash| crash.exit_code)));
        }

        if self.is_up(task) {
            return wrong_socket(task);
        }
        if self.waits_for_socket(task) {
            return wrong_socket(task);
        }
        Some(symptom_of_missing(task, prospect))
    }

    /// Whether a task has worked for longer than all these crashes took. Then their cause is gone, as when its database has started.
    fn has_outrun(&self, task: &Task, crashes: &[&Crash], now: Now) -> bool {
        let span_ms =
            crashes.first().zip(crashes.last()).map_or(0, |(first, last)| last.time.saturating_sub(first.time));
        let uptime_ms = task.status.started_at.map_or(0, |started| now.wall.saturating_sub(started));
        self.is_up(task) && uptime_ms > span_ms.max(SHORTEST_RUN_MS)
    }

    /// Whether a task does its work. A node that is only suspect still has it.
    pub(super) fn is_up(&self, task: &Task) -> bool {
        match self.prospect(task) {
            Prospect::Runs => task.is_ready(),
            Prospect::Finished(code) => {
                let revision = self.revision(task.revision);
                let is_server = !revision.routes.is_empty() || !revision.spec.ports.is_empty();
                code == Some(0) && !task.is_retiring() && (!is_server || revision.spec.deploy.mode.is_job())
            }
            Prospect::MayRun | Prospect::Retries | Prospect::Waits(_) | Prospect::Never(_) => false,
        }
    }

    /// The drained node that has a volume or a folder of a task.
    fn drained_home<'s>(&'s self, task: &'s Task) -> Option<&'s NodeId> {
        let of_volumes = local_records(self, self.revision(task.revision)).filter_map(|volume| volume.pinned.as_ref());
        let of_folders = self.folders_of(task).into_iter().flat_map(|folder| folder.nodes.into_iter().flatten());
        of_volumes
            .chain(of_folders)
            .find(|id| self.nodes.get(*id).is_some_and(|node| node.availability == Availability::Drain))
    }

    /// Whether a container is not ready because its route finds no server. The temporary server of a database has no route.
    pub(super) fn waits_for_socket(&self, task: &Task) -> bool {
        let has_route = !self.revision(task.revision).routes.is_empty();
        has_route && task.status.state == TaskState::Running && wrong_socket(task).is_some()
    }

    /// The trouble of something that a task needs.
    pub(super) fn origin(&self, task: &Task, now: Now) -> Option<Origin> {
        self.troubled_dependency(task, now)
            .or_else(|| self.service_without_node(task, now))
            .or_else(|| self.broken_path_of(&task.stack, now))
    }

    /// The farthest troubled service in the chain of a task's dependencies.
    fn troubled_dependency(&self, task: &Task, now: Now) -> Option<Origin> {
        let mut seen = BTreeSet::from([&task.service]);
        let mut dependent = task;
        let mut found = None;
        loop {
            let needed = self.revision(dependent.revision).spec.depends_on.keys();
            let troubled = needed
                .filter(|name| seen.insert(*name))
                .find_map(|name| self.trouble_of_dependency(dependent, name, now));
            let Some((replica, symptom)) = troubled else { return found };

            found = Some(origin_in(replica, symptom));
            dependent = replica;
        }
    }

    /// A replica of a service, with its symptom, if none of them serves `dependent`.
    fn trouble_of_dependency<'s>(
        &'s self,
        dependent: &'s Task,
        service: &'s str,
        now: Now,
    ) -> Option<(&'s Task, Symptom)> {
        // A container in the network namespace of another one does reach its loopback.
        let uses_networks = !self.revision(dependent.revision).networks.is_empty();

        let mut first = None;
        for replica in self.wanted_replicas(&dependent.stack, service) {
            // Its crashes were over before the dependent was made.
            let is_over = self.is_up(replica) && replica.status.started_at.is_some_and(|at| at < dependent.created_at);
            let local = replica.status.sockets.as_ref().filter(|sockets| uses_networks && sockets.are_local);
            let symptom = match self.symptom(replica, now) {
                Some(symptom) if !symptom.is_of_socket() && !is_over => symptom,
                // Its published ports do not concern other containers.
                _ => Symptom::Loopback(*local?.addresses.first()?),
            };
            first.get_or_insert((replica, symptom));
        }
        first
    }

    /// Another service of the stack that has lost all its replicas to nodes. Many files leave `depends_on` out.
    fn service_without_node(&self, task: &Task, now: Now) -> Option<Origin> {
        let others = self
            .stacks
            .get(&task.stack)?
            .services
            .keys()
            .filter(|name| **name != task.service && !self.is_changed_alone(task, name));
        let mut troubled = others.filter_map(|name| self.trouble_of_dependency(task, name, now));
        let (replica, symptom) = troubled.find(|(_, symptom)| symptom.is_of_node())?;
        Some(origin_in(replica, symptom))
    }

    /// Whether a task's service has worked in an earlier release, and the present one has changed it, but not the service `other`. A guess
    /// about `other` must not hide that this release is bad.
    fn is_changed_alone(&self, task: &Task, other: &str) -> bool {
        let Some(releases) = self.releases.get(&task.stack) else { return false };
        let Some(present) = releases.present().filter(|present| !present.is_ready()) else { return false };

        let has_worked = releases.last_ready().is_some_and(|(ready, _)| ready.services.contains_key(&task.service));
        has_worked && present.unproved.contains(&task.service) && !present.unproved.contains(other)
    }

    fn broken_path_of(&self, stack: &str, now: Now) -> Option<Origin> {
        let used: BTreeSet<&NodeId> = self.stack_tasks(stack).filter_map(|task| task.node.as_ref()).collect();
        used.into_iter().filter_map(|id| self.nodes.get(id)).find_map(|node| {
            let paths = node::lost_paths(self, node, now)?.clone();
            Some(Origin::BrokenPath { node: node.facts.hostname.clone(), paths })
        })
    }
}

/// The symptom of a container whose routes or published ports find no server.
fn wrong_socket(task: &Task) -> Option<Symptom> {
    let sockets = task.status.sockets.as_ref()?;
    let (address, port) = (*sockets.addresses.first()?, sockets.unserved?);
    Some(if address.port() == port { Symptom::Loopback(address) } else { Symptom::OtherPort(address, port) })
}

fn origin_in(task: &Task, symptom: Symptom) -> Origin {
    Origin::Service { service: task.service.clone(), container: task.container_name.clone(), symptom }
}

/// Counts for each replica: the boot of a host ends all of them once, and is no loop.
pub(super) fn recent_crashes(task: &Task, now: Now) -> Vec<&Crash> {
    task.crashes_of_this_start().filter(|crash| crash.time.saturating_add(CRASH_WINDOW_MS) > now.log).collect()
}

fn symptom_of_missing(task: &Task, prospect: Prospect) -> Symptom {
    let status = &task.status;
    match prospect {
        Prospect::Never(prospect::Cause::Blocked | prospect::Cause::BlockedRestart) => {
            Symptom::Blocked(task.blocked().to_owned())
        }
        _ if task.node.is_none() && !task.unplaced().is_empty() => Symptom::NoNode(task.unplaced().to_owned()),
        Prospect::Waits(Awaited::Node | Awaited::Turn | Awaited::Others) => {
            Symptom::Waits(task.waits().first().map_or("others", |wait| &wait.text).to_owned())
        }
        _ if status.state == TaskState::Failed => Symptom::CannotStart(status.error.clone()),
        Prospect::Finished(code) => Symptom::Exited(code),
        Prospect::Runs if status.health == Health::Unhealthy => Symptom::Unhealthy,
        Prospect::Runs => Symptom::NotHealthyYet,
        Prospect::Retries => Symptom::AwaitsRestart,
        Prospect::MayRun | Prospect::Never(_) => Symptom::NotStarted(status.note.clone()),
    }
}

impl fmt::Display for Symptom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NodeDown(node) => write!(f, "waits for node {node}, which is down"),
            Self::NodeDrained(node) => write!(f, "waits for its data on node {node}, which is drained"),
            Self::NoNode(why) => write!(f, "has no node: {why}"),
            Self::Waits(what) => write!(f, "waits for {what}"),
            Self::Blocked(why) | Self::CannotStart(why) => write!(f, "cannot start: {why}"),
            Self::OutOfMemory => f.write_str("was killed for lack of memory"),
            Self::CrashLoop(Some(code)) => write!(f, "exits again and again, last with exit code {code}"),
            Self::CrashLoop(None) => f.write_str("exits again and again"),
            Self::Exited(Some(code)) => write!(f, "has exited with code {code}"),
            Self::Exited(None) => f.write_str("has exited"),
            Self::AwaitsRestart => f.write_str("waits for its restart"),
            Self::Unhealthy => f.write_str("is unhealthy"),
            Self::NotHealthyYet => f.write_str("runs, but has not become healthy"),
            Self::NotStarted(note) if note.is_empty() => f.write_str("has not started"),
            Self::NotStarted(note) => write!(f, "has not started: {note}"),
            Self::OtherPort(address, port) => write!(f, "listens on {address}, but its clients come to port {port}"),
            Self::Loopback(address) => {
                write!(f, "listens only on {address}, and other containers and hosts need 0.0.0.0:{}", address.port())
            }
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Service { container, symptom, .. } => write!(f, "{container} {symptom}"),
            Self::BrokenPath { node, paths } => write!(f, "node {node} loses {paths}"),
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}{}", self.container, self.symptom, self.origin_clause())
    }
}
