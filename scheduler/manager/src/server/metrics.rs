//! Metrics of the control plane: raft, nodes, services and certificates.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use orch_api::control::ServiceView;
use orch_api::exposition::{Column, Exposition, Kind, Labels, gauge};
use orch_core::{MemberRole, NodeState, Stack, State, state_word};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::Standing;
use crate::http::request_limits;
use crate::peer::Peers;
use crate::peer::forward::{Leader, Place};
use crate::peer::link::ClusterInfo;
use crate::server::view;

const SERVICES: &[Column<ServiceView>] = &[
    gauge("orch_service_tasks_desired", "Replicas that the service should have.", |s| Some(f64::from(s.desired))),
    gauge("orch_service_tasks_running", "Replicas that run.", |s| Some(f64::from(s.running))),
    gauge("orch_service_tasks_ready", "Replicas that run and are not unhealthy.", |s| Some(f64::from(s.ready))),
    gauge("orch_auto_update_failed", "Whether the last automatic update has failed.", |s| {
        s.auto_update.then(|| flag(s.auto_update_error.is_some()))
    }),
    gauge("orch_service_is_job", "Whether it is a job, or another service waits for it to complete.", |s| {
        Some(flag(s.job.is_some() || s.one_shot))
    }),
];

fn flag(value: bool) -> f64 {
    f64::from(u8::from(value))
}

/// Writes the metrics of a manager. Those of nodes, services and clients come from the leader only, so that their sum over all managers is
/// right.
pub fn write(leader: &Leader, out: &mut Exposition) {
    let leadership = leader.control.leadership().borrow().clone();
    let place = leader.place();
    let leads = place == Place::Here;
    let (index, voters, silent) = leader.control.read(|state| {
        let voters = state.members.managers.values().filter(|member| member.role == MemberRole::Voter);
        let voters: Vec<_> = voters.map(|member| &member.node).collect();
        let is_silent = |node| state.nodes.get(node).is_some_and(|node| node.observed != NodeState::Ready);
        (state.index, voters.len(), voters.iter().filter(|node| is_silent(**node)).count())
    });

    let is_voter = leadership.standing == Standing::Voter;
    let counters = leader.control.counters();
    let number = |counter: &AtomicU64| counter.load(Ordering::Relaxed) as f64;

    for (name, kind, help, value) in [
        (
            "orch_raft_has_leader",
            Kind::Gauge,
            "Whether this manager knows a leader; 0 = nothing can be changed.",
            flag(place != Place::Nowhere),
        ),
        ("orch_raft_is_leader", Kind::Gauge, "Whether this manager leads.", flag(leads)),
        ("orch_raft_is_voter", Kind::Gauge, "Whether this manager votes.", flag(is_voter)),
        ("orch_raft_term", Kind::Gauge, "Raft's term: it grows with each election.", leadership.term as f64),
        (
            "orch_raft_leader_changes_total",
            Kind::Counter,
            "New leaders that this manager has seen.",
            number(&counters.leader_changes),
        ),
        (
            "orch_raft_proposals_failed_total",
            Kind::Counter,
            "Proposals of this manager that were not committed.",
            number(&counters.failed_proposals),
        ),
        (
            "orch_raft_commit_index",
            Kind::Gauge,
            "Index of the last committed log entry.",
            number(&counters.commit_index),
        ),
        ("orch_raft_applied_index", Kind::Gauge, "Index of the last applied log entry.", index as f64),
        ("orch_raft_voters", Kind::Gauge, "Managers that vote.", voters as f64),
        ("orch_raft_voters_silent", Kind::Gauge, "Managers that vote and are silent.", silent as f64),
        (
            "orch_raft_tolerated_failures",
            Kind::Gauge,
            "How many more voting managers may fail before nothing can be changed; below 0 = that has happened.",
            voters as f64 - silent as f64 - (voters / 2 + 1) as f64,
        ),
    ] {
        out.value(name, kind, help, value);
    }
    out.histogram("orch_raft_fsync_duration_seconds", "Time to write log entries to the disk.", &counters.fsyncs);
    let help = "Time from the creation of a task to its first start, while this manager leads.";
    out.histogram("orch_scheduling_latency_seconds", help, &counters.task_starts);
    requests(out);

    if leads {
        let now = leader.control.now();
        let faults = leader.control.storage_faults();
        leader.control.read_present(|state| {
            cluster(state, out);
            problems(state, &crate::view::problems::all(state, now, &faults), out);
        });
    }

    let mut certificates = own_certificate(&leader.peers);
    if leads {
        leader.control.read(|state| certificates.extend(issued(state)));
    }
    write_certificates(&certificates, out);
}

/// Writes the metrics of a worker.
pub fn write_worker(peers: &Peers, cluster: &ClusterInfo, out: &mut Exposition) {
    let connected = flag(*cluster.connected.borrow());
    out.value("orch_worker_connected", Kind::Gauge, "Whether this worker is connected to a manager.", connected);
    requests(out);
    write_certificates(&own_certificate(peers), out);
}

fn requests(out: &mut Exposition) {
    let mut requests = out.metric("orch_api_requests_total", Kind::Counter, "Answered requests of clients and nodes.");
    for (code, count) in request_limits::answered() {
        requests.sample(&Labels::new(&[("code", code.as_str())]), count as f64);
    }
}

/// The list of `status`, and the notifications that cannot deliver it.
fn problems(state: &State, all: &[orch_core::Problem], out: &mut Exposition) {
    out.value("orch_problems", Kind::Gauge, "Problems that `orch status` lists.", all.len() as f64);

    let mut each = out.metric("orch_problem", Kind::Gauge, "A problem that `orch status` lists; always 1.");
    let labels: BTreeSet<_> =
        all.iter().map(|problem| (problem.kind.as_str(), &problem.stack, &problem.object)).collect();
    for (kind, stack, object) in labels {
        each.sample(&Labels::new(&[("kind", kind), ("stack", stack), ("object", object)]), 1.0);
    }

    let mut failing =
        out.metric("orch_notification_failing", Kind::Gauge, "Whether the last call of a notification has failed.");
    for (name, notification) in &state.notifications {
        failing.sample(&Labels::new(&[("notification", name)]), flag(notification.failure.is_some()));
    }
}

/// The status that `ls` shows.
fn stack_backups(state: &State, out: &mut Exposition) {
    type Value = fn(&orch_api::control::BackupView) -> Option<f64>;
    let metrics: [(&str, &str, Value); 4] = [
        (
            "orch_stack_backup_verified_time_seconds",
            "When a backup has last passed a verification, seconds since 1970.",
            |backup| Some(backup.verified_at.as_ref()?.parse::<jiff::Timestamp>().ok()?.as_second() as f64),
        ),
        ("orch_stack_backup_age_seconds", "Age of the newest complete backup of a stack.", |backup| {
            backup.age_seconds.map(|age| age as f64)
        }),
        ("orch_stack_backup_missing_mounts", "Writable mounts that this backup lacks.", |backup| {
            Some(backup.missing.len() as f64)
        }),
        (
            "orch_stack_backup_error",
            "Whether the schedule of a stack has failed, is late, or waits for an `up`.",
            |backup| Some(flag(backup.error.is_some())),
        ),
    ];

    let stacks = state.stacks.values();
    let all: Vec<_> =
        stacks.filter_map(|stack| Some((&stack.name, crate::view::snapshot::backup(state, stack)?))).collect();
    for (name, help, value) in metrics {
        let mut metric = out.metric(name, Kind::Gauge, help);
        for (stack, value) in all.iter().filter_map(|(stack, backup)| Some((stack, value(backup)?))) {
            metric.sample(&Labels::new(&[("stack", stack)]), value);
        }
    }
}

/// The states of each service's tasks, and the restarts of the tasks that have any.
fn tasks(state: &State, out: &mut Exposition) {
    let mut counts: BTreeMap<(&str, &str, &str), u32> = BTreeMap::new();
    let mut restarts = out.metric("orch_task_restarts_total", Kind::Counter, "Restarts of a task that has had any.");
    for task in state.tasks.values() {
        let word = if view::down_node(state, task).is_some() { "unreachable" } else { state_word(task.status.state) };
        let record = state.stacks.get(&task.stack).and_then(|stack| stack.services.get(&task.service));
        let service = record.and_then(|record| record.job(&task.service)).unwrap_or(&task.service);
        *counts.entry((&task.stack, service, word)).or_default() += 1;
        if task.status.restarts > 0 {
            let labels = Labels::new(&[("stack", &task.stack), ("service", service), ("task", task.id.as_str())]);
            restarts.sample(&labels, f64::from(task.status.restarts));
        }
    }

    let mut states = out.metric("orch_task_state", Kind::Gauge, "Tasks by service and state.");
    for ((stack, service, word), count) in counts {
        states.sample(&Labels::new(&[("stack", stack), ("service", service), ("state", word)]), f64::from(count));
    }
}

/// The services of a stack's file. The tasks of a job's runs count as the job's: a series for each run would grow without end.
fn declared_services<'s>(state: &State, stack: &'s Stack) -> BTreeMap<&'s str, ServiceView> {
    let views = stack
        .services
        .iter()
        .filter_map(|(name, service)| Some((name, service.job(name), view::service(state, &stack.name, name, false)?)));

    let mut declared = BTreeMap::new();
    let mut runs = Vec::new();
    for (name, job, view) in views {
        match job {
            Some(job) => runs.push((job, view)),
            None => drop(declared.insert(name.as_str(), view)),
        }
    }

    for (job, run) in runs {
        if let Some(job) = declared.get_mut(job) {
            job.running += run.running;
            job.ready += run.ready;
        }
    }
    declared
}

/// What the leader knows about nodes and services.
fn cluster(state: &State, out: &mut Exposition) {
    let mut counts: BTreeMap<(&str, &str), u32> = BTreeMap::new();
    let mut ready = out.metric("orch_node_ready", Kind::Gauge, "Whether a node is reachable.");
    for (id, node) in state.nodes.iter() {
        *counts.entry((node.role.as_str(), node.state.as_str())).or_default() += 1;
        let labels = [
            ("node", node.facts.hostname.as_str()),
            ("node_id", id.as_str()),
            ("role", node.role.as_str()),
            ("availability", node.availability.as_str()),
        ];
        ready.sample(&Labels::new(&labels), flag(node.state == NodeState::Ready));
    }

    let mut nodes = out.metric("orch_nodes", Kind::Gauge, "Nodes by role and state.");
    for ((role, state), count) in counts {
        nodes.sample(&Labels::new(&[("role", role), ("state", state)]), f64::from(count));
    }

    let mut failed =
        out.metric("orch_snapshot_failed", Kind::Gauge, "Whether the last scheduled snapshot of a stack has failed.");
    for stack in state.stacks.values().filter(|stack| stack.data.scheduled().is_some()) {
        failed.sample(&Labels::new(&[("stack", &stack.name)]), flag(stack.data.snapshot_error.is_some()));
    }
    stack_backups(state, out);

    let mut rows: Vec<(Labels, ServiceView)> = Vec::new();
    for (stack, record) in state.stacks.iter() {
        for (name, service) in declared_services(state, record) {
            rows.push((Labels::new(&[("stack", stack), ("service", name)]), service));
        }
    }
    out.table(&rows, SERVICES);
    tasks(state, out);

    if let Some(backups) = &state.backups {
        let help = "Whether the latest scheduled backup has failed.";
        out.value("orch_backup_failed", Kind::Gauge, help, flag(!backups.unresolved().is_empty()));
        let last = backups.last_at().unwrap_or_default() as f64;
        let help = "When the last scheduled backup was written, seconds since 1970; 0 = never.";
        out.value("orch_backup_last_time_seconds", Kind::Gauge, help, last);
    }

    let unplaced = state.unplaced.len() as f64;
    out.value("orch_tasks_unplaced", Kind::Gauge, "Tasks that wait for a node.", unplaced);
}

/// When a certificate expires.
struct Expiry {
    kind: &'static str,
    owner: String,
    /// Seconds since 1970.
    until: f64,
}

fn own_certificate(peers: &Peers) -> Vec<Expiry> {
    let Some(certificate) = peers.certificate() else { return Vec::new() };
    let until = certificate.not_after.duration_since(SystemTime::UNIX_EPOCH).map_or(0.0, |time| time.as_secs_f64());
    vec![Expiry { kind: "node", owner: peers.node().0.clone(), until }]
}

/// The CA's certificate and those of clients.
fn issued(state: &State) -> Vec<Expiry> {
    let mut issued = Vec::new();
    if let Ok((_, authority)) = X509Certificate::from_der(&state.security.authority) {
        let until = authority.validity().not_after.timestamp() as f64;
        issued.push(Expiry { kind: "authority", owner: state.cluster.clone(), until });
    }
    for (name, client) in &state.security.clients {
        issued.push(Expiry { kind: "client", owner: name.clone(), until: client.expires_at as f64 / 1000.0 });
    }
    issued
}

fn write_certificates(certificates: &[Expiry], out: &mut Exposition) {
    let help = "When a certificate expires, seconds since 1970.";
    let mut expiry = out.metric("orch_certificate_expiry_time_seconds", Kind::Gauge, help);
    for Expiry { kind, owner, until } in certificates {
        expiry.sample(&Labels::new(&[("kind", kind), ("owner", owner)]), *until);
    }
}
