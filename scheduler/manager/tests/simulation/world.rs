//! The simulation: hosts, a network between them, clients, an operator, and faults, in the order of a virtual clock.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

use bytes::Bytes;
use orch_api::lease::LeaseGrant;
use orch_core::rules::NEWEST;
use orch_core::{Command, NewObject, ObjectKind, Refusal};
use orch_scheduler::raft::node::wire::{self, Frame};
use orch_scheduler::raft::node::{ELECTION_TICKS, Failure, Settings, TICK_MS, VOTER_TIMEOUT_TICKS, Work};
use orch_scheduler::{Invitation, Standing, StartError};
use orch_spec::id::NodeId;
use orch_spec::model::ContentBytes;
use raft::StateRole;

use crate::kind::{Kind, Mode};
use crate::network::{Network, Weather};
use crate::node::{Done, Node, Proposal};
use crate::oracle::{Oracle, hash};
use crate::simulated_disk::{Loss, Random, SimulatedDisk};
use crate::summary::Summary;

#[path = "addresses.rs"]
mod addresses;
use addresses::Moves;
#[path = "faults.rs"]
mod faults;
#[path = "fleet.rs"]
mod fleet;
use fleet::Fleet;
pub(crate) use fleet::{Claim, Desk, Holder};
#[path = "recover.rs"]
mod recover;
#[path = "twist.rs"]
mod twist;
#[path = "versions.rs"]
mod versions;
pub(crate) use versions::{Programs, is_unreadable};
#[path = "watch.rs"]
mod watch;
pub(crate) use watch::EventLog;
use watch::Watchers;

pub(crate) const MS: u64 = 1_000;
const SECOND: u64 = 1_000 * MS;
/// How long faults happen.
const FAULT_PHASE: u64 = 12 * SECOND;
/// The same with leases, which run out after seconds.
const LONG_FAULT_PHASE: u64 = 45 * SECOND;
/// How long the cluster may take to recover completely after the last fault.
const RECOVERY_TIMEOUT: u64 = 14 * SECOND;
/// Disk operations that replace a log by a raft snapshot and a new log, and one more.
const REPLACEMENT_OPERATIONS: usize = 13;
/// The shortest time after which a silent voter loses its vote: longer than most restarts.
const SHORT_VOTER_TIMEOUT_TICKS: u64 = 4 * ELECTION_TICKS as u64;
/// How long a healthy majority may take to accept a change: five election timeouts of the slowest, and a second for the change.
const PROGRESS_TIMEOUT: u64 = (5 * 2 * ELECTION_TICKS as u64 * TICK_MS + 1_000) * MS;

/// The events of the simulation.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Tick(usize, u64),
    Deliver(usize, usize, Vec<u8>),
    Write(usize, u64),
    Apply(usize, u64),
    Built(usize, u64, u64, u64, Vec<u8>),
    Start(usize),
    Client(usize),
    Operator,
    Fault,
    Heal,
    Recover(usize),
    Look(usize),
    Beat(usize),
    ManagerMessage(usize, u64, Vec<u8>),
    Steward(usize, u64),
    User,
    Accident,
    RecoverAgent(usize),
    /// A heartbeat of a node to a manager, and when it was sent by the node's clock.
    Heartbeat(usize, usize, u64),
    /// The renewal of a node's leases: its age, the assignment that it needs, and when the heartbeat was sent.
    Renewal(usize, u64, u64, u64),
    Move,
    Search(usize, u64),
}

/// See the module.
pub(crate) struct World {
    kind: Kind,
    random: Random,
    now: u64,
    order: u64,
    queue: BinaryHeap<Reverse<(u64, u64, Event)>>,
    nodes: Vec<Node>,
    network: Network,
    oracle: Oracle,
    fleet: Fleet,
    moves: Moves,
    watchers: Watchers,
    summary: Summary,
    next_command: u64,
    trouble: bool,
    /// The members no longer change.
    settled: bool,
    compact_at: u64,
    trailing: u64,
    /// How long a voter may be silent until it loses its vote, ticks. In every other run it is short, so that this happens often.
    voter_timeout: u64,
    /// The state contains something large.
    large: bool,
    /// Members that the operator is about to remove because their disk is damaged.
    broken: BTreeSet<usize>,
    /// Power failures happen preferably while a log is being replaced, and managers do not notice broken connections of nodes. Set in every
    /// fourth run; the other runs keep the events that they had before this was added.
    harsh: bool,
    /// Print every event.
    trace: bool,
}

/// Prints a message.
fn trace(now: u64, from: &NodeId, to: &NodeId, bytes: &Bytes) {
    match wire::decode(bytes.clone()) {
        Ok((envelope, Frame::Messages(messages))) => {
            for message in messages {
                println!(
                    "{now:>9} {from}#{} -> {to}#{} {:?} term {} log {}.{} entries {} commit {} reject {}",
                    envelope.from,
                    envelope.to,
                    message.get_msg_type(),
                    message.term,
                    message.log_term,
                    message.index,
                    message.entries.len(),
                    message.commit,
                    message.reject
                );
            }
        }
        Ok((envelope, frame)) => {
            let text: String = format!("{frame:?}").chars().take(80).collect();
            println!("{now:>9} {from}#{} -> {to}#{} {text}", envelope.from, envelope.to);
        }
        Err(error) => println!("{now:>9} {from} -> {to} {error}"),
    }
}

impl World {
    pub(crate) fn new(kind: Kind, seed: u64) -> Self {
        let mut random = Random(seed.wrapping_mul(0x9e37_79b9) ^ if kind.mode == Mode::Safety { 1 } else { 2 });
        let count = [1, 2, 3, 3, 3, 4, 5, 5][random.below(8)];
        let weather = match random.below(3) {
            0 => Weather::FAIR,
            1 => Weather { loss: 20, double: 20, delay: (200, 20 * MS) },
            _ => Weather { loss: 150, double: 100, delay: (200, 200 * MS) },
        };
        let nodes: Vec<Node> = (0..count + 1)
            .map(|place| Node {
                name: NodeId(format!("host-{place}")),
                membership: addresses::membership(&addresses::first_address(place)),
                disk: SimulatedDisk::default(),
                invitation: None,
                life: 0,
                up: None,
                damaged: false,
                // Clocks differ by a few per cent.
                tick: TICK_MS * MS * (96 + random.below(9) as u64) / 100,
                slowness: [500, 5 * MS, 40 * MS][random.below(3)],
            })
            .collect();
        let (compact_at, trailing) = ([3_000, 20_000, 1 << 20][random.below(3)], [0, 5, 50][random.below(3)]);
        let large = random.below(20) == 0;
        Self {
            kind,
            random,
            large,
            now: 0,
            order: 0,
            queue: BinaryHeap::new(),
            oracle: Oracle::new(Programs::new(seed, kind.versions, &nodes)),
            nodes,
            network: Network::new(weather),
            fleet: Fleet::new(kind),
            moves: Moves::new(seed, kind.moves, count + 1),
            watchers: Watchers::new(seed),
            summary: Summary::default(),
            next_command: 0,
            trouble: true,
            settled: false,
            compact_at,
            trailing,
            voter_timeout: if seed.is_multiple_of(2) { SHORT_VOTER_TIMEOUT_TICKS } else { VOTER_TIMEOUT_TICKS },
            broken: BTreeSet::new(),
            harsh: seed % 4 == 3,
            trace: std::env::var_os("ORCH_SIM_TRACE").is_some(),
        }
    }

    fn at(&mut self, delay: u64, event: Event) {
        self.order += 1;
        self.queue.push(Reverse((self.now + delay, self.order, event)));
    }

    /// Runs all phases and returns what happened.
    pub(crate) fn run(mut self) -> Summary {
        // The first one creates the cluster; its id is fixed so that runs are reproducible.
        self.nodes[0].invitation = Some(Invitation { id: 1, cluster: "simulated".to_owned() });
        self.at(0, Event::Start(0));
        (0..3).for_each(|client| self.at(100 * MS, Event::Client(client)));
        self.at(300 * MS, Event::Operator);
        self.at(SECOND, Event::Fault);
        if self.fleet.wanted {
            self.begin_fleet();
        }
        self.begin_moves();
        self.run_until(if self.kind.leases { LONG_FAULT_PHASE } else { FAULT_PHASE });
        match self.kind.mode {
            Mode::Safety => self.require_recovery(),
            Mode::Liveness => self.require_progress(),
        }
        self.summary.leaders = self.oracle.leaders.len() as u64;
        self.summary
    }

    fn run_until(&mut self, end: u64) {
        while let Some(Reverse((time, _, _))) = self.queue.peek() {
            if *time > end {
                break;
            }
            let Some(Reverse((time, _, event))) = self.queue.pop() else { break };
            self.now = time;
            self.summary.events += 1;
            if self.trace
                && !matches!(
                    event,
                    Event::Tick(..)
                        | Event::Deliver(..)
                        | Event::Client(_)
                        | Event::Beat(_)
                        | Event::Heartbeat(..)
                        | Event::Steward(..)
                )
            {
                println!("{time:>9} {event:.200?}");
            }
            self.take(event);
            if self.summary.events.is_multiple_of(64) {
                self.compare();
            }
        }
        self.now = end;
    }

    fn compare(&self) {
        let up: Vec<_> = self.nodes.iter().filter_map(|node| node.up.as_ref()).collect();
        for pair in up.windows(2) {
            Oracle::compare_logs(&pair[0].replica, &pair[1].replica);
        }
    }

    fn take(&mut self, event: Event) {
        match event {
            Event::Tick(place, life) => {
                if let Some(up) = self.nodes[place].living(life) {
                    up.replica.tick();
                    let mut delay = self.nodes[place].tick;
                    // A process that is not scheduled for a while, or a suspended machine.
                    if self.trouble && self.random.below(2_000) == 0 {
                        delay += self.random.below(5_000) as u64 * MS;
                    }
                    self.at(delay, Event::Tick(place, life));
                    self.pump(place);
                }
            }
            Event::Deliver(from, to, bytes) => {
                let name = self.nodes[from].name.clone();
                if let Some(up) = &mut self.nodes[to].up {
                    up.replica.receive(&name, bytes.into());
                    self.pump(to);
                }
            }
            Event::Write(place, life) => self.write(place, life),
            Event::Apply(place, life) => {
                self.apply(place, life);
                self.save_managers(place);
            }
            Event::Built(place, life, index, term, bytes) => {
                if let Some(up) = self.nodes[place].living(life) {
                    let (_, _, state) = orch_scheduler::raft::node::decode_snapshot(&bytes).expect("our own snapshot");
                    up.replica.built(index, term, &state.members, bytes.into());
                    self.summary.stored += 1;
                    self.pump(place);
                }
            }
            Event::Start(place) => self.start(place),
            Event::Client(client) => self.client(client),
            Event::Operator => self.operate(),
            Event::Fault => self.cause_fault(),
            Event::Heal => self.network.heal(),
            Event::Recover(place) => {
                self.nodes[place].disk.set_room(None);
                self.nodes[place].disk.set_fails_to_sync(false);
            }
            Event::Look(place) => self.look(place),
            Event::Beat(place) => self.beat(place),
            Event::ManagerMessage(place, session, bytes) => self.deliver_to_agent(place, session, &bytes),
            Event::Steward(place, life) => self.observe(place, life),
            Event::User => self.use_cluster(),
            Event::Accident => self.accident(),
            Event::RecoverAgent(place) => self.recover_agent(place),
            Event::Heartbeat(place, manager, sent_at) => self.answer_heartbeat(place, manager, sent_at),
            Event::Renewal(place, age_ms, removed_at, sent_at) => {
                self.renew_leases(place, LeaseGrant { age_ms, removed_at }, sent_at);
            }
            Event::Move => self.move_hosts(),
            Event::Search(place, life) => self.search(place, life),
        }
    }

    /// Does the replica's work.
    fn pump(&mut self, place: usize) {
        let node = &mut self.nodes[place];
        let Some(up) = &mut node.up else { return };
        up.propose_waiting();
        let Work { messages, writes, tasks, failed, reads, leadership } = up.replica.work();
        let role = up.replica.raft().state;
        if role == StateRole::Leader && up.replica.identity().id != 0 {
            self.oracle.leads(&up.replica);
        }
        match leadership.map(|leadership| leadership.standing) {
            // It has been removed, so its process exits.
            Some(Standing::Removed) => {
                node.up = None;
                return;
            }
            Some(Standing::Quarantined) => return self.quarantine(place, writes),
            _ => {}
        }
        for (to, bytes) in &messages {
            self.oracle.sent(&up.replica, bytes);
            if self.trace {
                trace(self.now, &node.name, to, bytes);
            }
        }
        up.writes.extend(writes);
        up.tasks.extend(tasks);
        for (number, failure) in failed {
            if let Some(data) = up.proposed.remove(&number)
                && failure != Failure::Unknown
            {
                self.oracle.refused(&data);
            }
            up.adding.remove(&number);
            up.removing.remove(&number);
            up.under_way.remove(&number);
            up.desk.came_of(number, false);
        }
        for (number, result) in reads {
            up.desk.came_of_reading(number, result.as_ref().ok().copied());
            if let (Some(floor), Ok(index)) = (up.reads.remove(&number), result) {
                self.oracle.read(floor, index);
                self.summary.reads += 1;
            }
        }
        let (write, work) = (!up.writing && !up.writes.is_empty(), !up.working && !up.tasks.is_empty());
        up.writing |= write;
        up.working |= work;
        let (life, slowness) = (node.life, node.slowness);
        if write {
            let mut delay = 50 + self.random.below(slowness as usize) as u64;
            if self.trouble && self.random.below(500) == 0 {
                delay += self.random.below(5_000) as u64 * MS;
            }
            self.at(delay, Event::Write(place, life));
        }
        if work {
            let delay = 10 + self.random.below(3_000) as u64;
            self.at(delay, Event::Apply(place, life));
        }
        for (to, bytes) in messages {
            let to = self.nodes.iter().position(|node| node.name == to).expect("messages go to existing hosts");
            if !self.is_addressed(place, to) {
                continue;
            }
            let arrivals = self.network.arrivals(place, to, &mut self.random);
            self.summary.lost_messages += u64::from(arrivals.is_empty());
            for delay in arrivals {
                self.at(delay, Event::Deliver(place, to, bytes.to_vec()));
            }
        }
    }

    fn write(&mut self, place: usize, life: u64) {
        let replaces = self.harsh && self.trouble && self.nodes[place].living(life).is_some_and(|up| up.replaces());
        if replaces && self.random.below(3) == 0 {
            self.stop(place, true);
            return self.at(100 * MS, Event::Start(place));
        }
        let together = self.random.below(4);
        let node = &mut self.nodes[place];
        let Some(up) = node.living(life) else { return };
        up.writing = false;
        let before = up.writes.len();
        match up.write(together) {
            Ok(()) if up.writes.len() < before || before == 0 => self.pump(place),
            Ok(()) => {
                // The disk is full: retry after a while.
                up.writing = true;
                self.summary.full += 1;
                self.pump(place);
                self.at(250 * MS, Event::Write(place, life));
            }
            Err(_) => {
                // The content of the disk is unknown: the process exits, and the machine restarts without unsynced data.
                self.summary.failed_syncs += 1;
                self.stop(place, true);
                self.at(SECOND, Event::Start(place));
            }
        }
    }

    fn apply(&mut self, place: usize, life: u64) {
        let node = &mut self.nodes[place];
        let Some(up) = node.living(life) else { return };
        up.working = false;
        let mut restored = false;
        match up.apply(&mut self.oracle) {
            Some(Done::Applied(batch)) => {
                for (_, change) in &batch.applied.changes {
                    match change {
                        orch_core::MemberChange::Promote { .. } => self.summary.promoted += 1,
                        orch_core::MemberChange::Demote { .. } => self.summary.demoted += 1,
                        orch_core::MemberChange::Add { .. } => self.summary.added += 1,
                        orch_core::MemberChange::Remove { .. } => self.summary.removed += 1,
                        _ => {}
                    }
                }
                self.summary.sums += batch.applied.sums.len() as u64;
                for (number, result) in &batch.answers {
                    // A command that the state refuses is finished, too, unless it lacks only a new review.
                    up.under_way.remove(number);
                    up.desk.came_of(*number, !matches!(result, Err(Refusal::Unreviewed)));
                }
                for (number, result) in batch.answers {
                    if let (Some(data), Ok((index, _))) = (up.proposed.remove(&number), &result) {
                        self.oracle.acknowledged(*index, &data);
                        self.summary.acknowledged += 1;
                    }
                    let (added, removed) = (up.adding.remove(&number), up.removing.remove(&number));
                    if let (Some((id, name)), Ok(_)) = (added, &result) {
                        self.invite(&name, id, place);
                        return self.pump(place);
                    }
                    if let (Some(name), Ok(_)) = (removed, &result) {
                        self.broken.retain(|broken| self.nodes[*broken].name != name);
                        return self.pump(place);
                    }
                }
            }
            Some(Done::Built { index, term, bytes }) => {
                let delay = self.random.below(50_000) as u64;
                self.at(delay, Event::Built(place, life, index, term, bytes.to_vec()));
            }
            Some(Done::Restored) => {
                self.summary.restored += 1;
                restored = true;
            }
            Some(Done::Outdated) => return self.outdated(place),
            Some(Done::Checked) | None => {}
        }
        self.pump(place);
        self.tell(place);
        self.watch(place, restored);
    }

    /// A manager has invited this host.
    fn invite(&mut self, name: &NodeId, id: u64, by: usize) {
        let place = self.nodes.iter().position(|node| node.name == *name).expect("only hosts are invited");
        if self.nodes[place].up.is_some() {
            self.stop(place, false);
        }
        self.nodes[place].invitation = Some(Invitation { id, cluster: "simulated".to_owned() });
        self.nodes[place].damaged = false;
        self.admit(place, by);
        let delay = self.random.below(500) as u64 * MS;
        self.at(delay, Event::Start(place));
    }

    fn start(&mut self, place: usize) {
        let (nonce, timeout) =
            (self.random.below(usize::MAX) as u64, ELECTION_TICKS + self.random.below(ELECTION_TICKS));
        if self.nodes[place].up.is_some() || self.nodes[place].invitation.is_none() {
            return;
        }
        let rules = self.version_at_start(place);
        let node = &mut self.nodes[place];
        node.disk.set_room(None);
        node.disk.set_fails_to_sync(false);
        let settings = Settings {
            node: node.name.clone(),
            address: node.membership.advertise.clone(),
            election: (timeout, timeout + 1),
            nonce,
            compact_at: self.compact_at,
            trailing: self.trailing,
            voter_timeout: self.voter_timeout,
            rules,
        };
        match node.start(settings, &mut self.oracle) {
            Ok(()) => {
                if self.trace
                    && let Some(up) = &node.up
                {
                    let log = &up.replica.raft().raft_log;
                    let last = (log.last_term(), log.last_index());
                    println!(
                        "{:>9} {} starts: {:?} {last:?} {:?}",
                        self.now,
                        node.name,
                        up.replica,
                        up.replica.configuration()
                    );
                }
                let (life, delay) = (node.life, node.tick);
                self.at(delay, Event::Tick(place, life));
                self.at(delay, Event::Steward(place, life));
                if self.moves.wanted {
                    self.at(delay, Event::Search(place, life));
                }
                self.pump(place);
                self.watch(place, false);
            }
            Err(StartError::Entry(why)) if rules < NEWEST => {
                assert!(why.contains("install a newer one"), "{why}");
                self.outdated(place);
            }
            Err(error) if node.damaged => {
                let _ = error;
                self.broken.insert(place);
            }
            Err(error) => panic!("R11: {} does not start after a crash: {error}", node.name),
        }
    }

    /// Kills a host's process, or turns its power off.
    fn stop(&mut self, place: usize, power: bool) {
        let node = &mut self.nodes[place];
        let Some(mut up) = node.up.take() else { return };
        if self.trace {
            println!("{:>9} {} stops, power {power}: {:?}", self.now, node.name, up.replica);
        }
        if power {
            if up.writing {
                // In the middle of a write, at any of its operations.
                let operations = if self.harsh && up.replaces() { REPLACEMENT_OPERATIONS } else { 5 };
                node.disk.stop_after(self.random.below(operations));
                let _ = up.write(self.random.below(3));
            }
            drop(up);
            let loss = match self.random.below(3) {
                0 => Loss::Everything,
                _ => Loss::Sectors(self.random.below(usize::MAX) as u64),
            };
            node.disk = node.disk.after_power_loss(loss);
            self.summary.power_losses += 1;
        } else {
            if up.writing && self.random.below(2) == 0 {
                let _ = up.write(0);
            }
            drop(up);
            node.disk = node.disk.copy();
            self.summary.kills += 1;
        }
    }

    fn leader(&self) -> Option<usize> {
        let leads = |node: &Node| {
            node.up.as_ref().filter(|up| up.replica.raft().state == StateRole::Leader).map(|up| up.replica.raft().term)
        };
        let leaders = self.nodes.iter().enumerate().filter_map(|(place, node)| Some((leads(node)?, place)));
        leaders.max().map(|(_, place)| place)
    }

    fn client(&mut self, client: usize) {
        let pause = 10 + self.random.below(120) as u64;
        self.at(pause * MS, Event::Client(client));
        let somewhere = self.random.below(self.nodes.len());
        let place = match self.leader() {
            Some(leader) if self.random.below(4) > 0 => leader,
            _ => somewhere,
        };
        if self.random.below(5) == 0 {
            self.read(somewhere);
        } else {
            self.propose(place);
        }
    }

    fn read(&mut self, place: usize) {
        let floor = self.oracle.last_acknowledged;
        let Some(up) = &mut self.nodes[place].up else { return };
        let number = up.number();
        up.reads.insert(number, floor);
        up.replica.read(number);
        self.pump(place);
    }

    fn propose(&mut self, place: usize) {
        if self.nodes[place].up.is_none() {
            return;
        }
        self.next_command += 1;
        let nonce = self.next_command;

        // These commands need no review, so many are under way at once.
        let kind = ObjectKind::Config;
        let create = |name: String, length: usize| {
            let content = Arc::new(ContentBytes(b"content".to_vec()));
            let labels = BTreeMap::from([("filler".to_owned(), "x".repeat(length))]);
            Command::CreateObject(NewObject { kind, name, content, labels })
        };
        let name = format!("config-{}", self.random.below(12));
        let command = if self.large && nonce.is_multiple_of(8) {
            // So that a raft snapshot has several pieces, and a disk fills up.
            create("large".to_owned(), 300_000)
        } else if self.large && nonce % 8 == 4 {
            Command::RemoveObject { kind, name: "large".to_owned() }
        } else if self.random.below(3) == 0 {
            Command::RemoveObject { kind, name }
        } else {
            create(name, self.random.below(200))
        };

        let durable = self.random.below(4) > 0;
        let Some(up) = &mut self.nodes[place].up else { return };
        let number = up.number();
        let entry = orch_core::Entry { nonce, ..orch_core::Entry::new(self.now / MS, command) };
        // A single manager may lose what needs no fsync: it was not promised to any client.
        up.waiting.push_back(Proposal { number, entry, durable, is_promised: durable });
        self.pump(place);
    }

    /// Ends all faults: after a while all replicas have the same state, and nothing is missing in it.
    fn require_recovery(&mut self) {
        self.end_faults();
        self.require_addresses();
        self.upgrade_all();
        let end = self.now + RECOVERY_TIMEOUT;
        self.run_until(end - 8 * SECOND);
        self.settled = true;
        self.run_until(end - SECOND);
        if self.fleet.wanted {
            self.require_convergence();
            self.cut_shortly();
            self.change_leader();
            self.require_convergence();
        }
        if self.kind.unattended {
            self.require_problems();
        }
        // All replicas are idle for the last moment.
        let speaks = |event: &Event| matches!(event, Event::Client(_) | Event::Look(_) | Event::Steward(..));
        let quiet = std::mem::take(&mut self.queue);
        self.queue = quiet.into_iter().filter(|Reverse((_, _, event))| !speaks(event)).collect();
        let end = self.now + SECOND;
        self.run_until(end);
        let leader = self.leader().expect("R14: there is a leader without faults");
        self.watch_to_the_end(leader);
        let up = self.nodes[leader].up.as_ref().expect("a leader is up");
        self.oracle.settle(&up.state, up.replica.identity().id);
        let (index, sum, members) = (up.state.index, hash(&up.state), up.state.members.clone());
        for node in self.nodes.iter().filter(|node| members.id_of(&node.name).is_some() && !node.damaged) {
            let up = node.up.as_ref().unwrap_or_else(|| panic!("{} is not up", node.name));
            assert_eq!((up.state.index, hash(&up.state)), (index, sum), "{} differs from the leader", node.name);
        }
    }

    /// A majority stays healthy while all others fail permanently: changes must be accepted.
    fn require_progress(&mut self) {
        self.end_faults();
        self.require_addresses();
        self.upgrade_all();
        self.settled = true;
        let calm = self.now + 6 * SECOND;
        self.run_until(calm);
        // Learners that are about to vote do so before other hosts fail: the quorum counts all voters.
        let awaited = |world: &Self| world.oracle.latest.learners().len() + world.oracle.latest.voters().len() % 2 > 1;
        while awaited(self) && self.now < calm + 6 * SECOND {
            let next = self.now + 100 * MS;
            self.run_until(next);
        }
        let voters = self.oracle.latest.voters();
        let named: Vec<usize> = voters
            .iter()
            .filter_map(|id| self.oracle.latest.managers.get(id))
            .filter_map(|member| self.nodes.iter().position(|node| node.name == member.node))
            .collect();
        let mut well: Vec<usize> = named.iter().copied().filter(|place| self.nodes[*place].up.is_some()).collect();
        assert!(well.len() > voters.len() / 2, "a majority is healthy after the faults");
        while well.len() > voters.len() / 2 + 1 {
            well.remove(self.random.below(well.len()));
        }
        for place in (0..self.nodes.len()).filter(|place| !well.contains(place)) {
            match self.random.below(4) {
                0 => self.stop(place, true),
                // It can send but not receive: its elections must not disturb the others.
                1 => self.network.deafen(place, self.nodes.len()),
                2 => self.network.cut_off(&BTreeSet::from([place]), self.nodes.len(), &mut self.random),
                _ => self.nodes[place].slowness = 30 * SECOND,
            }
        }
        let before = self.summary.acknowledged;
        let end = self.now + PROGRESS_TIMEOUT;
        while self.now < end && self.summary.acknowledged == before {
            let next = self.now + 10 * MS;
            self.run_until(next);
        }
        assert!(
            self.summary.acknowledged > before,
            "R14: {} of {} voters are healthy and accept no change",
            well.len(),
            voters.len()
        );
        // And progress continues.
        let (then, next) = (self.summary.acknowledged, self.now + 5 * SECOND);
        self.run_until(next);
        assert!(self.summary.acknowledged > then + 10, "R14: progress does not last");
        // Nodes that reach those managers converge.
        self.fleet.reachable = Some(well);
        self.require_convergence();
        self.summary.live = 1;
    }
}
