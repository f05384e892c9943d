//! The handle of the control plane: proposes commands, reads the state, connects nodes.
//!
//! Behind a [`Control`] run three threads: `driver` for raft, `log_writer` for the disk, and `applier` for the state, whose `dispatcher`
//! sends the nodes their assignments. `request` numbers commands, so that a repeated request is carried out once. On the leader,
//! `propose` reviews each change, [`due_commands`] proposes what the passing of time causes, by the `log_clock`, and [`lease`] renews
//! the leases of nodes. `faults` has what no entry can say: that a node cannot store.

pub(crate) mod applier;
pub(crate) mod batching;
pub(crate) mod dispatcher;
pub(crate) mod driver;
pub mod due_commands;
pub(crate) mod faults;
pub mod lease;
mod legacy;
pub(crate) mod log_clock;
pub(crate) mod log_writer;
mod propose;
mod reader;
pub(crate) mod reports;
pub(crate) mod request;
pub(crate) mod stall_detector;
pub(crate) mod threads;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use bytes::Bytes;
use orch_api::quorum::LogPosition;
use orch_assignment::{Assembler, Assignment, Parts};
use orch_spec::id::NodeId;
use tokio::sync::{RwLock, Semaphore, oneshot, watch};

use self::driver::Start;
pub use self::faults::OwnNode;
pub use self::reader::Reader;
use self::threads::{Counters, MAX_INBOX_BYTES, Message, gone, spawn};
use crate::raft::error::{ProposeError, StartError};
use crate::raft::start::{Bootstrap, Invitation};
use crate::raft::transport::{NoTransport, Transport};
use crate::storage::disk::{Directory, Disk};
use crate::storage::io_error::IoError;
use crate::storage::log::LogError;

/// Proposals that wait for the raft thread; further callers wait.
const MAX_PENDING_PROPOSALS: usize = 1024;
/// The log would take a larger record for damage at the next start. The rest is for the headers of raft and of the encryption.
pub(crate) const MAX_COMMAND_BYTES: usize = crate::storage::log::MAX_RECORD_BYTES - (1 << 20);

/// How long a change of the managers waits for the previous one, which takes a round of the log.
const MANAGER_CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest pause before such a change is tried again.
const MANAGER_CHANGE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Pause between two attempts to have the state confirmed by a leader.
const READ_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The configuration of a control plane.
#[derive(Clone)]
pub struct ControlConfig {
    /// Directory of the log and the raft snapshot.
    pub data_dir: PathBuf,
    /// The node it runs on.
    pub node: NodeId,
    /// The address at which other managers reach it, `host:port`; empty for a standalone host.
    pub address: String,
    /// Carries messages to other managers.
    pub transport: Arc<dyn Transport>,
    /// How to start without a log.
    pub bootstrap: Bootstrap,
}

impl ControlConfig {
    /// The configuration of a standalone host.
    pub fn alone(data_dir: PathBuf, node: NodeId) -> Self {
        let (address, transport) = (String::new(), Arc::new(NoTransport));
        Self { data_dir, node, address, transport, bootstrap: Bootstrap::Alone }
    }
}

impl std::fmt::Debug for ControlConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { data_dir, node, address, transport: _, bootstrap } = self;
        let mut out = f.debug_struct("ControlConfig");
        out.field("data_dir", data_dir).field("node", node).field("address", address);
        out.field("bootstrap", bootstrap).finish_non_exhaustive()
    }
}

/// See the module. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Control {
    reader: Reader,
    inbox: Arc<Inbox>,
    admission: Arc<Semaphore>,
    /// Held by each proposal until it is applied. One with a review holds it alone, so no entry comes between the two.
    turn: Arc<RwLock<()>>,
    /// Size of received messages that wait, bytes.
    received: Arc<AtomicUsize>,
}

impl std::ops::Deref for Control {
    type Target = Reader;

    fn deref(&self) -> &Reader {
        &self.reader
    }
}

/// The connection to the raft thread, which stops when the last handle is dropped.
#[derive(Debug)]
struct Inbox(Sender<Message>);

impl Drop for Inbox {
    fn drop(&mut self) {
        let (done, _) = oneshot::channel();
        let _ = self.0.send(Message::Shutdown(done));
    }
}

impl Control {
    /// Opens the log, replays it, and joins the raft group. A single manager leads at once.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start(config: ControlConfig) -> Result<Self, StartError> {
        let path = config.data_dir.clone();
        let disk =
            Directory::make(path.clone()).map_err(|source| LogError::Io(IoError { doing: "create", path, source }))?;
        Self::start_with(Box::new(disk), config).await
    }

    /// Starts a standalone control plane on the given disk.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start_on(disk: Box<dyn Disk>) -> Result<Self, StartError> {
        let config = ControlConfig::alone(PathBuf::new(), NodeId::from("node"));
        Self::start_with(disk, config).await
    }

    /// Like [`Control::start`], on the given disk.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start_with(disk: Box<dyn Disk>, config: ControlConfig) -> Result<Self, StartError> {
        let ControlConfig { data_dir, node, address, transport, bootstrap } = config;
        let (messages, inbox) = channel();
        let (ready, started) = oneshot::channel();
        let received = Arc::new(AtomicUsize::new(0));
        let inbox = (messages.clone(), inbox);
        let start =
            Start { disk, folder: data_dir, bootstrap, node, address, transport, inbox, received: received.clone() };
        spawn("raft", move || driver::run(start, ready))?;
        let shared = started.await.map_err(|_| StartError::Raft("the thread ended".to_owned()))??;
        let admission = Arc::new(Semaphore::new(MAX_PENDING_PROPOSALS));
        let inbox = Arc::new(Inbox(messages));
        Ok(Self { reader: Reader { shared }, inbox, admission, turn: Arc::default(), received })
    }

    /// Starts `work` whenever this manager becomes the leader, and drops it when that ends. Returns with it, or with the control plane.
    pub(crate) async fn while_leading<F: Future<Output = ()>>(&self, work: impl Fn() -> F) {
        let mut leadership = self.leadership();
        while leadership.wait_for(|now| now.is_leader).await.is_ok() {
            tokio::select! {
                () = work() => return,
                _ = leadership.wait_for(|now| !now.is_leader) => {}
            }
        }
    }

    async fn ask<T>(&self, message: impl FnOnce(oneshot::Sender<T>) -> Message) -> Result<T, ProposeError> {
        let (reply, answer) = oneshot::channel();
        self.inbox.0.send(message(reply)).map_err(|_| self.gone())?;
        answer.await.map_err(|_| self.gone())
    }

    /// Receives a message of another manager. Never blocks: a message that cannot be queued is dropped.
    pub fn receive(&self, from: &NodeId, message: Bytes) {
        let waiting = self.received.fetch_add(message.len(), Ordering::Relaxed);
        if waiting > MAX_INBOX_BYTES {
            self.received.fetch_sub(message.len(), Ordering::Relaxed);
            return;
        }
        let _ = self.inbox.0.send(Message::Receive { from: from.clone(), bytes: message });
    }

    /// Lets the control plane ask the node in its own process, for what it cannot learn by the log.
    pub fn attach_node(&self, node: Box<dyn OwnNode>) {
        self.reader.shared.faults.attach(node);
    }

    /// Reports that the process of a manager has exited: if it led, an election starts without waiting for the timeout.
    pub fn leader_process_exited(&self, node: NodeId) {
        let _ = self.inbox.0.send(Message::Gone(node));
    }

    /// Makes a node a manager. It starts as a learner, and becomes a voter when it has caught up and that makes the number of voters odd.
    /// The node must be started with the returned invitation ([`Bootstrap::Join`]). Only the leader can do this.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn add_manager(&self, node: NodeId, address: String) -> Result<Invitation, ProposeError> {
        self.change_managers(|reply| Message::Add { node: node.clone(), address: address.clone(), reply }).await
    }

    /// Removes a manager. Only the leader can do this. A leader that is to be removed itself hands the leadership over and returns
    /// [`ProposeError::NotLeader`] with its successor, which must be asked instead.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn remove_manager(&self, node: &NodeId) -> Result<(), ProposeError> {
        self.change_managers(|reply| Message::Remove { node: node.clone(), reply }).await.map(|_| ())
    }

    /// Repeats a change of the managers until the previous one is done.
    async fn change_managers<T>(
        &self,
        change: impl Fn(oneshot::Sender<Result<T, ProposeError>>) -> Message,
    ) -> Result<T, ProposeError> {
        let until = tokio::time::Instant::now() + MANAGER_CHANGE_TIMEOUT;
        loop {
            let mut applied = self.watch();
            match self.ask(&change).await? {
                Err(ProposeError::ChangePending) if tokio::time::Instant::now() < until => {
                    // It is done when the log advances; otherwise the caller gets the error.
                    let _ = tokio::time::timeout(MANAGER_CHANGE_POLL_INTERVAL, applied.changed()).await;
                }
                done => return done,
            }
        }
    }

    /// How far this manager's log goes.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn position(&self) -> Result<LogPosition, ProposeError> {
        let mut position = self.ask(|reply| Message::Position { reply }).await?;
        if position.changed_at == 0 {
            position.changed_at = self.read(|state| state.time);
        }
        Ok(position)
    }

    /// Hands the leadership to another manager that is up to date and returns it; `None` when there is none, or this one does not lead.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn step_aside(&self) -> Result<Option<NodeId>, ProposeError> {
        self.ask(|reply| Message::StepAside { reply }).await
    }

    /// Waits until the state here has everything that was acknowledged anywhere before this call, and returns its index. Without this call
    /// the state may be stale; its index tells how old it is.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn read_index(&self) -> Result<u64, ProposeError> {
        let mut applied = self.watch();
        let index = self.ask(|reply| Message::Read { reply }).await??;
        let reached = applied.wait_for(|applied| *applied >= index).await.map(|applied| *applied);
        reached.map_err(|_| self.gone())
    }

    /// The same with repeated attempts: returns whether a leader has confirmed it in time.
    pub async fn catch_up(&self, time: Duration) -> bool {
        let confirming = async {
            while self.read_index().await.is_err() {
                tokio::time::sleep(READ_RETRY_DELAY).await;
            }
        };
        tokio::time::timeout(time, confirming).await.is_ok()
    }

    fn gone(&self) -> ProposeError {
        gone(&self.reader.shared)
    }

    /// Changes with the members of the cluster, their roles and addresses, and the CA.
    pub(crate) fn watch_security(&self) -> watch::Receiver<()> {
        self.reader.shared.security.subscribe()
    }

    /// A node's assignment in this manager's state, and every change of it. A later call for the same node replaces this one. Must be
    /// called within a tokio runtime.
    pub fn assignments(&self, node: NodeId) -> watch::Receiver<Arc<Assignment>> {
        let (sender, assignments) = watch::channel(Arc::default());
        let mut parts = self.assignment_parts(node);
        tokio::spawn(async move {
            let mut assembler = Assembler::default();
            while parts.changed().await.is_ok() {
                let newest = parts.borrow_and_update().clone();
                sender.send_replace(assembler.advance(newest));
            }
        });
        assignments
    }

    /// The same in parts.
    pub(crate) fn assignment_parts(&self, node: NodeId) -> watch::Receiver<Arc<Parts>> {
        let (assignments, parts) = watch::channel(Arc::default());
        // When the driver has stopped, the node learns that from its next report.
        let _ = self.inbox.0.send(Message::Connect { node, assignments });
        parts
    }

    pub(crate) fn counters(&self) -> &Counters {
        &self.reader.shared.counters
    }

    /// Whether the control plane has stopped.
    pub fn is_gone(&self) -> bool {
        self.reader.shared.gone.lock().is_some()
    }

    /// Stops the driver once pending commands are done; a leader hands the leadership over first.
    pub async fn shutdown(&self) {
        let (done, finished) = oneshot::channel();
        if self.inbox.0.send(Message::Shutdown(done)).is_ok() {
            let _ = finished.await;
        }
    }
}
