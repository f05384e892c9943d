//! The real state machine with simulated hosts, and the leader's work on their data.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use orch_assignment::{NodeFacts, NodeReport};
use orch_core::rules::NEWEST;
use orch_core::stack_data::{Due, ReplicaGroup, Sizes};
use orch_core::{
    Answer, Assignments, Changes, ClusterSettings, Command, CopiedFiles, DataCommand, Entry, Finding, FolderSurvey,
    Initiator, MemberChange, Naming, NodeState, PathContent, Refusal, Report, ReportOrder, RestoreKind, RestoreStack,
    RestoreTarget, StackSnapshot, State, VolumeReplica, data_binds,
};
use orch_spec::id::NodeId;
use orch_spec::model::ServiceSpec;
use orch_spec::snapshot::Cause;

use super::host::{Content, Host, Journal};

const SIZE: CopiedFiles = CopiedFiles { files: 1, bytes: 1 };
/// Longer than any lease.
const SILENCE_MS: u64 = 120_000;
/// Longer than a drain waits for a replacement.
const REST_MS: u64 = 900_000;

pub(super) struct Cluster {
    pub(super) state: State,
    assignments: Assignments,
    /// What `assignments` lacks.
    changes: Changes,
    pub(super) hosts: BTreeMap<NodeId, Host>,
    pub(super) journal: Journal,
    /// The contents of snapshots and replicas, by ID and key.
    saved: BTreeMap<(String, String), Content>,
    pub(super) clock: u64,
}

impl Cluster {
    /// One node is a single host.
    pub(super) fn new(nodes: u8) -> Self {
        let state = State::new("test-cluster");
        let mut cluster = Self {
            assignments: Assignments::new(&state),
            changes: Changes::default(),
            state,
            hosts: BTreeMap::new(),
            journal: Journal::default(),
            saved: BTreeMap::new(),
            clock: 1_000_000,
        };
        if nodes > 1 {
            cluster.lead(Command::FormCluster(ClusterSettings::default()));
        }
        cluster.lead(Command::Member(MemberChange::Rules { newest: NEWEST }));
        let abilities = [orch_spec::egress::KEY, NodeFacts::ANONYMOUS_VOLUMES, NodeFacts::ROUTE_KEYS];
        let abilities = [&orch_spec::model::LIVE_KEYS[..], &abilities, &[orch_spec::log_driver::ABILITY]].concat();
        for number in 1..=nodes {
            let node = NodeId(format!("n{number}"));
            let facts = NodeFacts {
                id: node.clone(),
                hostname: format!("host{number}"),
                cpus: 4,
                memory: 8 << 30,
                platform: "linux/amd64".to_owned(),
                address: Some(IpAddr::from([192, 168, 7, number])),
                labels: [(NodeFacts::ABILITIES.to_owned(), abilities.join(","))].into(),
                ..NodeFacts::default()
            };
            cluster.hosts.insert(node.clone(), Host::default());
            cluster.lead(Command::Report { node, turn: ReportOrder::default(), report: NodeReport::Facts(facts) });
        }
        cluster.settle();
        cluster
    }

    pub(super) fn apply(&mut self, initiator: Option<&Initiator>, command: Command) -> Result<Answer, Refusal> {
        self.clock += 1;
        let nonce = (self.state.index + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut entry = Entry { nonce, initiator: initiator.cloned(), ..Entry::new(self.clock, command) };
        let outcome = crate::recorder::apply(&mut self.state, &mut entry);
        self.changes.merge(outcome.changes);
        outcome.result
    }

    /// Applies a command of the control plane itself, whose answer no person reads.
    pub(super) fn lead(&mut self, command: Command) {
        let _ = self.apply(None, command);
    }

    fn new_id(&self) -> String {
        format!("s{}", self.state.index)
    }

    pub(super) fn lose(&mut self, node: &NodeId) {
        self.host(node).power_off();
        self.lead(Command::ObserveNode { node: node.clone(), state: NodeState::Down });
        self.clock += SILENCE_MS;
        let down_since = self.state.nodes[node].down_since;
        self.lead(Command::ObserveSilence { node: node.clone(), down_since, silent_ms: SILENCE_MS });
    }

    pub(super) fn bring_back(&mut self, node: &NodeId) {
        self.host(node).is_off = false;
        self.lead(Command::ObserveNode { node: node.clone(), state: NodeState::Ready });
    }

    fn host(&mut self, node: &NodeId) -> &mut Host {
        self.hosts.get_mut(node).expect("no node is removed")
    }

    /// Everything happens that needs no person.
    pub(super) fn settle(&mut self) {
        let end = self.clock + REST_MS;
        for _ in 0..1000 {
            if self.run_agents() || self.work_on_data() {
                continue;
            }
            let Some(at) = self.state.next_timer().filter(|at| *at <= end) else { return };
            self.clock = self.clock.max(at);
            self.lead(Command::Tick);
        }
        panic!("the cluster does not come to rest");
    }

    /// Returns whether an agent has reported anything.
    fn run_agents(&mut self) -> bool {
        self.assignments.refresh(&self.state, &std::mem::take(&mut self.changes));
        let mut reports = Vec::new();
        for (node, host) in self.hosts.iter_mut().filter(|(_, host)| !host.is_off) {
            for report in host.act(self.assignments.of(&self.state, node), self.clock, &mut self.journal) {
                reports.push(Report { node: node.clone(), turn: ReportOrder::default(), report });
            }
        }
        if reports.is_empty() {
            return false;
        }
        self.apply(None, Command::Reports(reports)).expect("a report is never refused");
        true
    }

    /// Does one piece of the work that is due. Returns whether there was one.
    fn work_on_data(&mut self) -> bool {
        for due in self.state.due_data_steps() {
            let command = match due {
                Due::Abandon { id } => DataCommand::Abandon { id },
                Due::Remove { id, node } => DataCommand::Forget { id, node },
                Due::FailOver { volume } => DataCommand::FailOver { volume },
                Due::Collect { id, key } => self.collect(id, key),
                Due::Exchange { id } if self.may_exchange(&id) => self.exchange(id),
                Due::Exchange { .. } | Due::Replicate(_) | Due::Resume { .. } => continue,
            };
            self.lead(Command::Data(command));
            return true;
        }
        false
    }

    fn may_exchange(&self, id: &str) -> bool {
        self.state.restores[id].exchanges.iter().all(|it| !self.hosts[&it.node].is_off)
    }

    fn exchange(&mut self, id: String) -> DataCommand {
        let restoring = self.state.restores[&id].clone();
        let mut kept = Sizes::new();
        for exchange in restoring.exchanges {
            let key = (id.clone(), exchange.key.clone());
            let mut content = self.saved.remove(&key).unwrap_or_else(|| self.journal.new_content());
            if restoring.kind != RestoreKind::Failover {
                content.restored = Some((restoring.stack.clone(), self.journal.step));
            }
            let host = self.host(&exchange.node);
            if !exchange.is_folder() && !exchange.is_anonymous() {
                host.stamps.insert(exchange.volume.clone(), None);
            }
            if let Some(former) = host.contents.insert(exchange.volume, content) {
                self.saved.insert(key, former);
                kept.insert(exchange.key, SIZE);
            }
        }
        DataCommand::Exchanged { id, kept, folder_ids: BTreeMap::new(), is_incomplete: false }
    }

    /// Moves replaced data from its former node into a snapshot.
    fn collect(&mut self, id: String, key: String) -> DataCommand {
        let snapshot = &self.state.snapshots[&id];
        let part = snapshot.uncollected().find(|part| part.key == key).expect("it is due").clone();
        let mut size = None;
        if !self.state.is_in_use_again(snapshot, &part) {
            let host = self.host(&part.node);
            host.stamps.remove(&part.name);
            if let Some(content) = host.contents.remove(&part.name) {
                self.saved.insert((id.clone(), key.clone()), content);
                size = Some(SIZE);
            }
        }
        DataCommand::Collected { id, key, size }
    }

    /// Asks the nodes what they have at a stack's folders, and at those of these services. Returns warnings.
    pub(super) fn survey_folders<'s>(
        &mut self,
        stack: &str,
        services: impl IntoIterator<Item = &'s ServiceSpec>,
        is_requested: bool,
    ) -> Vec<String> {
        let mut paths = self.state.folder_paths(stack);
        paths.extend(services.into_iter().flat_map(data_binds).map(|(path, _)| path.clone()));
        let mut survey =
            FolderSurvey { stack: stack.to_owned(), found: BTreeMap::new(), is_requested, ..Default::default() };
        for path in paths {
            for (node, host) in self.hosts.iter().filter(|(_, host)| !host.is_off) {
                let content = if host.contents.contains_key(&path) { PathContent::Data } else { PathContent::Missing };
                let finding = Finding { content, ..Finding::default() };
                survey.found.entry(path.clone()).or_default().insert(node.clone(), finding);
            }
        }
        if survey.found.is_empty() || !self.state.is_news(&survey) {
            return Vec::new();
        }
        self.apply(None, Command::RecordFolders(survey))
            .expect("a survey is never refused")
            .warnings
            .into_iter()
            .map(String::from)
            .collect()
    }

    /// Updates the replicas of volumes. Then all containers write, so each replica lacks something.
    pub(super) fn replicate_and_write(&mut self) {
        for due in self.state.due_data_steps() {
            if let Due::Replicate(group) = due {
                self.replicate(group);
            }
        }
        for host in self.hosts.values_mut() {
            host.write();
        }
    }

    fn replicate(&mut self, group: ReplicaGroup) {
        let present = self.state.replica_id(&group).map(str::to_owned);
        let id = present.clone().unwrap_or_else(|| self.new_id());
        if present.is_none() {
            let nodes = [group.from.clone(), group.to.clone()].into();
            self.lead(Command::Data(DataCommand::Reserve { id: id.clone(), stack: group.stack, nodes }));
        }
        for name in group.volumes.keys() {
            self.save(&id, name, &group.from, name);
        }
        let replica =
            VolumeReplica { id, node: group.to, taken_at: self.clock, taken_time: self.state.time, loss: None };
        self.lead(Command::Data(DataCommand::Replicated { replica, from: group.from, volumes: group.volumes }));
    }

    fn save(&mut self, id: &str, key: &str, node: &NodeId, source: &str) {
        if let Some(content) = self.hosts[node].contents.get(source) {
            self.saved.insert((id.to_owned(), key.to_owned()), content.clone());
        }
    }

    pub(super) fn take_snapshot(&mut self, stack: &str, name: &str) -> Result<Answer, Refusal> {
        // The leader gives this warning, outside of the state machine.
        let other = self.state.snapshot_named(self.state.original_of(stack), name).ok();
        let warning = other.and_then(|other| self.state.check_replaceable(stack, other).ok()?);
        let id = self.new_id();
        let naming = Some(Naming { name: Some(name.to_owned()), cause: Cause::Manual, force: true, unremoved: None });
        self.apply(None, Command::Data(DataCommand::Begin { id: id.clone(), stack: stack.to_owned(), naming }))?;
        let mut sizes = Sizes::new();
        for part in self.state.snapshots[&id].parts.clone() {
            self.save(&id, &part.key, &part.node, &part.name);
            sizes.insert(part.key, SIZE);
        }
        let complete = DataCommand::Complete {
            id,
            paused_ms: 1,
            sizes,
            folder_ids: BTreeMap::new(),
            images: Default::default(),
            force: true,
        };
        let mut answer = self.apply(None, Command::Data(complete))?;
        answer.warnings.extend(warning);
        Ok(answer)
    }

    /// Copies the parts of a snapshot that a restore needs, and returns its command.
    pub(super) fn prepare_restore(
        &mut self,
        source: &StackSnapshot,
        target: RestoreTarget,
    ) -> Result<Command, Refusal> {
        let exchanges = self.state.plan_restore(None, source, &target)?.exchanges;
        let id = self.new_id();
        let nodes = exchanges.iter().map(|it| it.node.clone()).collect();
        self.lead(Command::Data(DataCommand::Reserve { id: id.clone(), stack: target.stack().to_owned(), nodes }));
        let copied: BTreeSet<String> = exchanges.into_iter().map(|it| it.key).collect();
        for key in &copied {
            if let Some(content) = self.saved.get(&(source.id.clone(), key.clone())) {
                self.saved.insert((id.clone(), key.clone()), content.clone());
            }
        }
        let request = RestoreStack { source: source.id.clone(), id, copied, target };
        Ok(Command::Data(DataCommand::Restore(Box::new(request))))
    }
}
