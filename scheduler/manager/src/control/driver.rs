//! The threads that drive a [`RaftNode`]: one for raft, one for the disk, one for the state.
//!
//! *raft* owns the raft node. It only waits for its inbox and its ticks, so that heartbeats leave in time whatever the disk and the state
//! machine do. *raft-log* owns the log: it writes in order, and combines all waiting appends into one fsync. *raft-apply* owns the state:
//! it applies entries, derives the nodes' assignments, and answers callers. A raft snapshot is encoded on a separate thread. The queues between
//! them only hold admitted work; [`Control`](crate::Control) and the raft node limit what is admitted.
//!
//! A panic of the raft library means that this disk or this driver is faulty: the raft node is quarantined, every caller gets an error, and
//! nothing is written or voted for any more.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use orch_api::error::chain;
use orch_core::Answer;
use orch_spec::id::NodeId;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{oneshot, watch};

use crate::control::applier::{self, ApplyTask};
use crate::control::faults::Faults;
use crate::control::log_clock::LogClock;
use crate::control::log_writer;
use crate::control::threads::{Counters, Message, Reply, Shared, gone, panic_text, spawn};
use crate::raft::before_upgrade;
use crate::raft::error::{ProposeError, StartError};
use crate::raft::node::{
    ELECTION_TICKS, Leadership, RaftNode, Settings, Standing, TICK_MS, Task, VOTER_TIMEOUT_TICKS, Work, Write,
};
use crate::raft::random::random;
use crate::raft::start::{self, Bootstrap, Invitation};
use crate::raft::transport::Transport;
use crate::storage::disk::Disk;

/// Messages that are handled in one batch.
const MAX_INBOX_BATCH: usize = 512;
/// The log is replaced by a raft snapshot when it is larger than this and than four snapshots, bytes. All of it is also in memory.
const LOG_COMPACTION_BYTES: u64 = 2 << 20;
/// Entries that stay in memory after a raft snapshot, so that a follower that is slightly behind needs none.
const TRAILING_ENTRIES: u64 = 2000;
/// Most ticks that are made up for after a stall: more would cause an unneeded election.
const MAX_CATCH_UP_TICKS: u32 = 2;
/// How long a shutdown waits for pending work.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The arguments of the driver.
pub(crate) struct Start {
    pub(crate) disk: Box<dyn Disk>,
    /// The folder of the disk.
    pub(crate) folder: PathBuf,
    pub(crate) bootstrap: Bootstrap,
    pub(crate) node: NodeId,
    pub(crate) address: String,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) inbox: (Sender<Message>, Receiver<Message>),
    /// Size of received messages in the inbox, bytes.
    pub(crate) received: Arc<AtomicUsize>,
}

type Ready = oneshot::Sender<Result<Arc<Shared>, StartError>>;

/// Runs until it is stopped. `ready` receives the result of the start.
pub(crate) fn run(start: Start, ready: Ready) {
    let mut ready = Some(ready);
    let opened = catch_unwind(AssertUnwindSafe(|| Driver::open(start)));
    let (mut driver, inbox) = match opened.unwrap_or_else(|panic| Err(StartError::Raft(panic_text(&*panic)))) {
        Ok(opened) => opened,
        Err(error) => {
            if let Some(ready) = ready.take() {
                let _ = ready.send(Err(error));
            }
            return;
        }
    };

    let shared = driver.shared.clone();
    let outcome = catch_unwind(AssertUnwindSafe(|| driver.serve(&inbox, &mut ready)));
    let error = match outcome {
        Ok(Ok(done)) => {
            // The log is closed before the caller is notified, since it may remove the directory then.
            driver.end();
            if let Some(done) = done {
                let _ = done.send(());
            }
            return;
        }
        Ok(Err(error)) => error,
        Err(panic) => StartError::Raft(panic_text(&*panic)),
    };

    let reason = match &error {
        StartError::Raft(text) => text.clone(),
        other => chain(other),
    };
    tracing::error!(reason, "the control plane has stopped: containers keep running, the log stays unchanged");
    // Set before waiting callers get their error, which contains the reason.
    *shared.gone.lock() = Some(reason);
    let quarantined = Leadership { standing: Standing::Quarantined, ..Leadership::default() };
    shared.leadership.send_replace(quarantined);
    driver.end();
    if let Some(ready) = ready.take() {
        let _ = ready.send(Err(error));
    }
}

struct Driver {
    raft_node: RaftNode,
    transport: Arc<dyn Transport>,
    shared: Arc<Shared>,
    writes: Option<Sender<Write>>,
    tasks: Option<Sender<ApplyTask>>,
    threads: Vec<JoinHandle<()>>,
    received: Arc<AtomicUsize>,
    /// Callers by the number of their proposal.
    waiting: HashMap<u64, Reply>,
    joining: HashMap<u64, (u64, oneshot::Sender<Result<Invitation, ProposeError>>)>,
    reading: HashMap<u64, oneshot::Sender<Result<u64, ProposeError>>>,
    next_number: u64,
    has_logged_full_disk: bool,
    ending: Option<(Instant, oneshot::Sender<()>)>,
}

impl Driver {
    fn open(start: Start) -> Result<(Self, Receiver<Message>), StartError> {
        let Start { disk, folder, bootstrap, node, address, transport, inbox: (events, inbox), received } = start;
        let election = (ELECTION_TICKS, 2 * ELECTION_TICKS);
        let faults = Faults::of(node.clone());
        let settings = Settings {
            node,
            address,
            election,
            nonce: random(),
            compact_at: LOG_COMPACTION_BYTES,
            trailing: TRAILING_ENTRIES,
            voter_timeout: VOTER_TIMEOUT_TICKS,
            rules: orch_core::rules::NEWEST,
        };

        let opened = start::open(disk, &bootstrap, settings)?;
        // Before the raft node's first write. The disks of tests have no folder.
        if opened.replica.has_opened_former_log() && folder.is_dir() {
            before_upgrade::save(&folder, opened.replica.position())?;
        }
        if opened.dropped > 0 {
            tracing::warn!(
                bytes = opened.dropped,
                "dropped the torn end of the control log; none of it had been acknowledged"
            );
        }

        let shared = Arc::new(Shared {
            applied: watch::Sender::new(opened.state.index),
            state: RwLock::new(Arc::new(opened.state)),
            security: watch::Sender::default(),
            gone: Mutex::default(),
            faults,
            leadership: watch::Sender::default(),
            time: LogClock::default(),
            counters: Counters::default(),
        });

        let (writes, jobs) = channel();
        let (tasks, todo) = channel();
        let keeping = spawn("raft-log", {
            let events = events.clone();
            let shared = shared.clone();
            let log = opened.log;
            move || log_writer::run(log, &jobs, &events, &shared)
        })?;
        let applying = spawn("raft-apply", {
            let shared = shared.clone();
            let term = opened.term;
            move || applier::run(shared, term, &todo, &events)
        })?;

        let driver = Self {
            raft_node: opened.replica,
            transport,
            shared,
            writes: Some(writes),
            tasks: Some(tasks),
            threads: vec![keeping, applying],
            received,
            waiting: HashMap::new(),
            joining: HashMap::new(),
            reading: HashMap::new(),
            next_number: 0,
            has_logged_full_disk: false,
            ending: None,
        };
        Ok((driver, inbox))
    }

    /// Works until it is stopped, and returns the sender that waits for that.
    fn serve(
        &mut self,
        inbox: &Receiver<Message>,
        ready: &mut Option<Ready>,
    ) -> Result<Option<oneshot::Sender<()>>, StartError> {
        crate::raft::thread_priority::raise_priority();
        let tick = Duration::from_millis(TICK_MS);
        let mut due = Instant::now() + tick;
        self.work();

        loop {
            self.announce(ready);
            let first = if self.raft_node.is_alone() && self.ending.is_none() {
                // Without other raft nodes no ticks are needed.
                due = Instant::now() + tick;
                inbox.recv().map_err(|_| RecvTimeoutError::Disconnected)
            } else {
                inbox.recv_timeout(due.saturating_duration_since(Instant::now()))
            };
            match first {
                Ok(first) => {
                    self.take(first)?;
                    for _ in 1..MAX_INBOX_BATCH {
                        let Ok(next) = inbox.try_recv() else { break };
                        self.take(next)?;
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(None),
            }

            let (ticks, next) = ticks_due(due, Instant::now(), tick);
            due = next;
            for _ in 0..ticks {
                self.raft_node.tick();
            }
            self.work();

            if let Some(contradiction) = self.raft_node.contradiction() {
                return Err(contradiction.clone().into());
            }
            if let Some((until, _)) = &self.ending
                && (self.raft_node.is_idle() && self.waiting.is_empty() || *until <= Instant::now())
            {
                return Ok(self.ending.take().map(|(_, done)| done));
            }
        }
    }

    /// Reports that the control plane is usable: at once in a larger cluster, and as soon as it leads when it is alone.
    fn announce(&self, ready: &mut Option<Ready>) {
        let usable = self.raft_node.has_others() || self.shared.leadership.borrow().is_leader;
        if usable && let Some(ready) = ready.take() {
            let _ = ready.send(Ok(self.shared.clone()));
        }
    }

    fn next_number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    fn take(&mut self, message: Message) -> Result<(), StartError> {
        match message {
            Message::Propose { data, durable, frees_space, reply, _permit } => {
                let number = self.next_number();
                self.waiting.insert(number, reply);
                if frees_space {
                    self.raft_node.propose_removal(number, data, durable);
                } else {
                    self.raft_node.propose(number, data, durable);
                }
            }
            Message::Add { node, address, reply } => {
                let number = self.next_number();
                let id = self.raft_node.add_member(number, node, address);
                self.joining.insert(number, (id, reply));
                let (relay, answer) = oneshot::channel();
                self.waiting.insert(number, relay);
                self.relay(number, answer);
            }
            Message::Remove { node, reply } => {
                let number = self.next_number();
                self.waiting.insert(number, reply);
                self.raft_node.remove_member(number, &node);
            }
            Message::StepAside { reply } => {
                let _ = reply.send(self.raft_node.step_aside());
            }
            Message::Position { reply } => {
                let _ = reply.send(self.raft_node.position());
            }
            Message::Read { reply } => {
                let number = self.next_number();
                self.reading.insert(number, reply);
                self.raft_node.read(number);
            }
            Message::Connect { node, assignments } => {
                let _ = self.tasks.as_ref().map(|to| to.send(ApplyTask::Connect { node, assignments }));
            }
            Message::Receive { from, bytes } => {
                self.received.fetch_sub(bytes.len(), Ordering::Relaxed);
                self.raft_node.receive(&from, bytes);
            }
            Message::Gone(node) => self.raft_node.process_exited(&node),
            Message::Written { number, space } => {
                self.raft_node.written(number, space);
                self.has_logged_full_disk = false;
                self.shared.faults.set_waiting_write(None);
            }
            Message::Full { number, why } => {
                if !std::mem::replace(&mut self.has_logged_full_disk, true) {
                    tracing::warn!(why, "the disk of the control log is full, will retry");
                }
                self.raft_node.full(number, why);
                self.shared.faults.set_waiting_write(self.raft_node.waits_for_space());
            }
            Message::Applied(applied) => self.raft_node.applied(applied),
            Message::Built { index, term, members, bytes } => self.raft_node.built(index, term, &members, bytes),
            Message::Checked { index, members } => self.raft_node.checked(index, members.as_ref()),
            Message::Failed(error) => return Err(error),
            Message::Shutdown(done) => {
                if let Some(successor) = self.raft_node.step_aside() {
                    tracing::info!(%successor, "handed the leadership over before the shutdown");
                }
                self.ending = Some((Instant::now() + SHUTDOWN_TIMEOUT, done));
            }
        }
        Ok(())
    }

    /// Sends an invitation once a manager was added.
    fn relay(&mut self, number: u64, answer: oneshot::Receiver<Result<(u64, Answer), ProposeError>>) {
        let Some((id, reply)) = self.joining.remove(&number) else { return };
        let cluster = self.raft_node.identity().cluster.clone();
        let shared = self.shared.clone();
        // A thread that waits for one answer: managers are seldom added.
        let waiting = spawn("raft-join", move || {
            let answer = answer.blocking_recv().unwrap_or_else(|_| Err(gone(&shared)));
            let _ = reply.send(answer.map(|_| Invitation { id, cluster }));
        });
        if let Err(error) = waiting {
            tracing::warn!(error = chain(&error), "cannot report that a manager was added");
        }
    }

    /// Does the raft node's work.
    fn work(&mut self) {
        let Work { messages, writes, tasks, failed, reads, leadership } = self.raft_node.work();
        let counters = &self.shared.counters;
        counters.commit_index.store(self.raft_node.raft().raft_log.committed, Ordering::Relaxed);
        counters.failed_proposals.fetch_add(failed.len() as u64, Ordering::Relaxed);

        for (to, message) in messages {
            self.transport.send(&to, message);
        }
        // A thread that has failed reports it in the inbox.
        for write in writes {
            let _ = self.writes.as_ref().map(|to| to.send(write));
        }

        for (number, failure) in failed {
            if let Some(reply) = self.waiting.remove(&number) {
                let _ = reply.send(Err(failure.into()));
            }
        }
        for task in tasks {
            let task = self.apply_task(task);
            let _ = self.tasks.as_ref().map(|to| to.send(task));
        }
        for (number, read) in reads {
            if let Some(reply) = self.reading.remove(&number) {
                let _ = reply.send(read.map_err(ProposeError::from));
            }
        }

        if let Some(leadership) = leadership {
            self.publish(leadership);
        }
    }

    /// A task for the state's thread. The callers that wait for its entries go with it.
    fn apply_task(&mut self, task: Task) -> ApplyTask {
        match task {
            Task::Apply(entries) => {
                let mut replies = HashMap::new();
                for number in entries.iter().filter_map(|entry| entry.number) {
                    if let Some(reply) = self.waiting.remove(&number) {
                        replies.insert(number, reply);
                    }
                }
                ApplyTask::Entries(entries, replies)
            }
            Task::Build => ApplyTask::Build,
            Task::Check(bytes) => ApplyTask::Check(bytes),
            Task::Restore(index) => ApplyTask::Restore(index),
        }
    }

    fn publish(&self, leadership: Leadership) {
        if leadership.leader.is_some() && leadership.leader != self.shared.leadership.borrow().leader {
            let leader = leadership.leader.as_ref().map_or("", |leader| leader.0.as_str());
            tracing::info!(leader, term = leadership.term, "the control plane has a leader");
            self.shared.counters.leader_changes.fetch_add(1, Ordering::Relaxed);
        }
        self.shared.leadership.send_replace(leadership);
    }

    /// Waits until the other threads have finished.
    fn end(&mut self) {
        drop((self.writes.take(), self.tasks.take()));
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

/// The number of ticks that are due, and the time of the next one.
fn ticks_due(due: Instant, now: Instant, tick: Duration) -> (u32, Instant) {
    let Some(late) = now.checked_duration_since(due) else { return (0, due) };
    let count = u32::try_from(late.as_nanos() / tick.as_nanos() + 1).unwrap_or(u32::MAX);
    if count <= MAX_CATCH_UP_TICKS { (count, due + tick * count) } else { (MAX_CATCH_UP_TICKS, now + tick) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_most_two_ticks_are_made_up_for_after_a_stall() {
        let (due, tick) = (Instant::now(), Duration::from_millis(50));
        let at = |milliseconds| due + Duration::from_millis(milliseconds);
        assert_eq!(ticks_due(at(1), due, tick), (0, at(1)), "not due yet");
        assert_eq!(ticks_due(due, at(3), tick), (1, at(50)), "slightly late, and the next one on time");
        assert_eq!(ticks_due(due, at(60), tick), (2, at(100)));
        assert_eq!(ticks_due(due, at(60_000), tick), (2, at(60_050)), "a stall must not cause an election");
    }
}
