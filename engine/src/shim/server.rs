//! The shim's event loop: one epoll, one thread, nothing that blocks except for the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::time::{Duration, Instant};

use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::wait::{Id, WaitPidFlag, waitid, waitpid};

use super::client::{Attachment, Client};
use super::launch::ShimError;
use super::leases::Leases;
use super::process::{Container, Exec, ReadResult};
use super::protocol::{Message, Notice, Reply, Request, Running, Target};
use super::starting::{DelayedStart, Starting};
use super::syncs::Syncs;
use crate::cgroup::Cgroup;
use crate::host::clock::now;
use crate::host::identity::Stat;
use crate::logs::Stream;
use crate::runtime::record::WriteRecord;
use crate::runtime::{Launcher, record};
use crate::sys::descriptor::{pidfd_open, pidfd_signal};

/// Size of one read of a container's output: the kernel's default size of a pipe, so that one read empties it.
pub(super) const OUTPUT_READ_BYTES: usize = 64 << 10;
/// Poll interval for a cgroup that is not empty yet.
const CLEANUP_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Poll interval for a terminal that no process has open; conmon's value.
const TERMINAL_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a container's output is paused for a slow interactive client: a stalled SSH connection recovers sooner, a dead one never.
const SLOW_CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
/// A shim without containers and clients exits after this.
const SHIM_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Events read from epoll at once.
const MAX_EPOLL_EVENTS: usize = 64;
/// By then the agent has removed the groups of exited containers, unless it is absent.
const GROUP_REMOVAL_DELAY: Duration = Duration::from_millis(100);

/// The containers with writable bind mounts.
#[derive(Debug, Default)]
pub(super) struct Watched {
    /// By container, each with its directory.
    pub(super) records: BTreeMap<String, (OwnedFd, WriteRecord)>,
    pub(super) is_in_epoll: bool,
}

/// The kind of a watched descriptor.
#[derive(Debug, Clone)]
pub(super) enum Source {
    Listener,
    Children,
    Client,
    /// A process that has not executed yet.
    Starting,
    Init(String),
    Output(String, usize),
    Input(String),
    Exec,
    /// A sync or an unmount has finished.
    Synced,
    /// A container has written through a bind mount.
    Writes,
}

/// The state of the loop.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) epoll: Epoll,
    pub(super) sources: BTreeMap<u64, Source>,
    next_token: u64,
    pub(super) launcher: Launcher,
    listener: UnixListener,
    children: SignalFd,
    pub(super) clients: BTreeMap<u64, (Client, EpollFlags)>,
    /// Processes that have not executed yet, by the token of their status socket.
    pub(super) starting: BTreeMap<u64, Starting>,
    pub(super) containers: BTreeMap<String, Container>,
    pub(super) execs: BTreeMap<u64, Exec>,
    /// One group below each parent in which this shim has created groups: the parents are removed when it exits.
    pub(super) parents: BTreeMap<String, Cgroup>,
    /// Groups of exited containers whose v1 directories are removed when the loop is idle.
    pub(super) emptied: Vec<Cgroup>,
    /// Containers whose exit is about to be sent, with their roots.
    pub(super) exited: Vec<(String, Option<OwnedFd>)>,
    pub(super) boot_id: String,
    buffer: Vec<u8>,
    pub(super) scratch: Vec<u8>,
    /// Syncs of exit records, and the container of each by number.
    pub(super) syncs: Option<Syncs>,
    pub(super) syncing: BTreeMap<u64, String>,
    /// The same for unmounts. They have their own threads, so that no exit waits for them.
    pub(super) unmounts: Option<Syncs>,
    pub(super) unmounting: BTreeMap<u64, String>,
    pub(super) next_sync: u64,
    /// Started with the first container that has a lease.
    pub(super) leases: Option<Leases>,
    /// Starts that wait for one of these.
    pub(super) delayed: Vec<DelayedStart>,
    pub(super) watched: Watched,
    idle_since: Option<Instant>,
    dismissed: bool,
    /// SIGTERM was received.
    terminated: bool,
}

impl Server {
    pub(super) fn new(listener: UnixListener, launcher: Launcher) -> Result<Self, ShimError> {
        let fail = |doing| move |source: io::Error| ShimError { doing, source };
        let boot_id = record::boot_id().map_err(fail("read the boot id"))?;
        listener.set_nonblocking(true).map_err(fail("prepare the socket"))?;
        let epoll =
            Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC).map_err(|e| fail("create the epoll instance")(e.into()))?;
        // The runtime clears the mask again in each container.
        let mut mask = SigSet::empty();
        mask.add(Signal::SIGCHLD);
        mask.add(Signal::SIGTERM);
        // From the terminal that started us, or meant for the agent: ignored.
        mask.add(Signal::SIGHUP);
        mask.add(Signal::SIGINT);
        mask.thread_block().map_err(|e| fail("block SIGCHLD")(e.into()))?;
        let children = SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)
            .map_err(|e| fail("watch child processes")(e.into()))?;
        let mut server = Self {
            epoll,
            sources: BTreeMap::new(),
            next_token: 0,
            launcher,
            listener,
            children,
            clients: BTreeMap::new(),
            starting: BTreeMap::new(),
            containers: BTreeMap::new(),
            execs: BTreeMap::new(),
            parents: BTreeMap::new(),
            emptied: Vec::new(),
            exited: Vec::new(),
            boot_id,
            buffer: vec![0; OUTPUT_READ_BYTES],
            scratch: Vec::new(),
            syncs: None,
            syncing: BTreeMap::new(),
            unmounts: None,
            unmounting: BTreeMap::new(),
            next_sync: 0,
            leases: None,
            delayed: Vec::new(),
            watched: Watched::default(),
            idle_since: Some(Instant::now()),
            dismissed: false,
            terminated: false,
        };
        let listener = server.listener.as_fd().try_clone_to_owned().map_err(fail("watch the socket"))?;
        server.watch(&listener, EpollFlags::EPOLLIN, Source::Listener).map_err(fail("watch the socket"))?;
        let children = server.children.as_fd().try_clone_to_owned().map_err(fail("watch child processes"))?;
        server.watch(&children, EpollFlags::EPOLLIN, Source::Children).map_err(fail("watch child processes"))?;
        Ok(server)
    }

    /// Adds a descriptor to the loop.
    pub(super) fn watch(&mut self, descriptor: impl AsFd, what: EpollFlags, source: Source) -> io::Result<u64> {
        self.next_token += 1;
        self.epoll.add(descriptor, EpollEvent::new(what, self.next_token))?;
        self.sources.insert(self.next_token, source);
        Ok(self.next_token)
    }

    /// Stops watching the pidfd of a reaped container.
    pub(super) fn forget_init(&mut self, id: &str, token: u64) {
        if let Some(container) = self.containers.get(id) {
            let _ = self.epoll.delete(&container.init);
        }
        self.sources.remove(&token);
    }

    pub(super) fn unwatch(&mut self, descriptor: impl AsFd, token: u64) {
        // It may have been removed from the loop before, or never been in it.
        let _ = self.epoll.delete(descriptor);
        self.sources.remove(&token);
    }

    /// Runs until the shim is dismissed or idle.
    pub(super) fn run(&mut self) -> Result<(), ShimError> {
        let mut events = [EpollEvent::empty(); MAX_EPOLL_EVENTS];
        loop {
            let count = match self.epoll.wait(&mut events, self.timeout()) {
                Ok(count) => count,
                Err(nix::errno::Errno::EINTR) => 0,
                Err(errno) => return Err(ShimError { doing: "wait for events", source: errno.into() }),
            };
            for event in &events[..count] {
                self.dispatch(event.data(), event.events());
            }
            self.handle_timeouts();
            self.flush_clients();
            self.release_roots();
            if count == 0 {
                self.remove_emptied_groups();
            }
            if self.is_done() {
                self.remove_emptied_groups();
                self.parents.values().for_each(Cgroup::remove_parents);
                return Ok(());
            }
        }
    }

    fn is_done(&mut self) -> bool {
        if self.runs_something() {
            self.idle_since = None;
            self.dismissed = false;
            return false;
        }
        if !self.unmounting.is_empty() {
            // An agent that waits for this shim to exit must find nothing mounted.
            return false;
        }
        if self.dismissed || self.terminated {
            // All replies must have been sent.
            return self.clients.values().all(|(client, _)| !client.has_output());
        }
        if !self.clients.is_empty() {
            self.idle_since = None;
            return false;
        }
        self.idle_since.get_or_insert_with(Instant::now).elapsed() >= SHIM_IDLE_TIMEOUT
    }

    fn runs_something(&self) -> bool {
        !self.containers.is_empty() || !self.execs.is_empty() || !self.starting.is_empty() || !self.delayed.is_empty()
    }

    fn timeout(&self) -> EpollTimeout {
        let containers = self.containers.values();
        let is_timed = |c: &Container| c.shutdown.as_ref().is_some_and(|shutdown| shutdown.kill_at.is_some());
        let wait = if containers.clone().any(is_timed) {
            Some(TERMINAL_POLL_INTERVAL)
        } else if containers.clone().any(Container::is_cleaning_up) {
            Some(CLEANUP_POLL_INTERVAL)
        } else if containers
            .flat_map(|c| c.outputs.iter().flatten())
            .any(|o| o.poll_at.is_some() || o.paused_until.is_some())
        {
            Some(TERMINAL_POLL_INTERVAL)
        } else if !self.emptied.is_empty() {
            Some(GROUP_REMOVAL_DELAY)
        } else if let Some(first) = self.starting.values().map(Starting::deadline).min() {
            // Slightly later, so that the deadline has passed when it is checked.
            Some(first.saturating_duration_since(Instant::now()) + CLEANUP_POLL_INTERVAL)
        } else if self.idle_since.is_some() {
            Some(SHIM_IDLE_TIMEOUT / 4)
        } else {
            None
        };
        wait.and_then(|wait| EpollTimeout::try_from(wait).ok()).unwrap_or(EpollTimeout::NONE)
    }

    fn dispatch(&mut self, token: u64, what: EpollFlags) {
        let Some(source) = self.sources.get(&token).cloned() else { return };
        match source {
            Source::Listener => self.accept(),
            Source::Children => self.reap_orphans(),
            Source::Client => self.client_event(token, what),
            Source::Starting => self.check_start(token),
            Source::Init(container) => self.handle_container_exit(&container),
            Source::Output(container, index) => {
                // A terminal's input is written through the same descriptor.
                if what.contains(EpollFlags::EPOLLOUT) {
                    self.write_input(&container);
                }
                if what.intersects(EpollFlags::EPOLLIN | EpollFlags::EPOLLHUP | EpollFlags::EPOLLERR) {
                    self.read_output(&container, index);
                }
            }
            Source::Input(container) => {
                if what.contains(EpollFlags::EPOLLERR) {
                    self.close_input(&container, true);
                } else {
                    self.write_input(&container);
                }
            }
            Source::Exec => self.handle_exec_exit(token),
            Source::Synced => self.handle_synced(),
            Source::Writes => self.read_writes(),
        }
    }

    fn accept(&mut self) {
        while let Ok((socket, _)) = self.listener.accept() {
            // Only root can reach the socket's directory; this check holds even if its mode is changed.
            let is_root = nix::sys::socket::getsockopt(&socket, PeerCredentials).is_ok_and(|peer| peer.uid() == 0);
            if !is_root || socket.set_nonblocking(true).is_err() {
                continue;
            }
            if let Ok(token) = self.watch(&socket, EpollFlags::EPOLLIN, Source::Client) {
                self.clients.insert(token, (Client::new(socket), EpollFlags::EPOLLIN));
            }
        }
    }

    /// Handles SIGTERM (the host shuts down): stops all containers in order, since nothing would monitor them afterwards.
    fn terminate(&mut self) {
        self.terminated = true;
        self.finish_pending_starts();
        self.containers.values_mut().for_each(Container::begin_shutdown);
    }

    /// Whether SIGTERM was received.
    pub(super) fn is_shutting_down(&self) -> bool {
        self.terminated
    }

    /// Reaps orphans that were reparented to this subreaper. Our own children are reaped through their pidfds.
    fn reap_orphans(&mut self) {
        while let Ok(Some(signal)) = self.children.read_signal() {
            if signal.ssi_signo == libc::SIGTERM as u32 {
                self.terminate();
            }
        }
        let mut ours: Vec<i32> = Vec::new();
        loop {
            let peek = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
            let Ok(status) = waitid(Id::All, peek) else { return };
            let Some(pid) = status.pid() else { return };
            let started = self.starting_of(pid.as_raw()).is_some()
                || self.containers.values().any(|c| c.run.pid == pid.as_raw())
                || self.execs.values().any(|e| e.pid == pid.as_raw());
            if !started {
                let _ = waitpid(pid, Some(WaitPidFlag::WNOHANG));
            } else if ours.contains(&pid.as_raw()) {
                return;
            } else {
                // The kernel always reports the first of its list: reap our own child now, so that the next one is reported.
                ours.push(pid.as_raw());
                self.reap_child(pid.as_raw());
            }
        }
    }

    fn reap_child(&mut self, pid: i32) {
        if let Some(token) = self.starting_of(pid) {
            // It has failed, or exited right after its execve; in that case it is registered now.
            self.check_start(token);
        }
        let container = self.containers.iter().find(|(_, c)| c.run.pid == pid).map(|(id, _)| id.clone());
        if let Some(container) = container {
            self.handle_container_exit(&container);
        } else if let Some(token) = self.execs.iter().find(|(_, e)| e.pid == pid).map(|(token, _)| *token) {
            self.handle_exec_exit(token);
        }
    }

    // ---- clients ----

    fn client_event(&mut self, token: u64, what: EpollFlags) {
        let Some((client, _)) = self.clients.get_mut(&token) else { return };
        if what.intersects(EpollFlags::EPOLLIN | EpollFlags::EPOLLHUP | EpollFlags::EPOLLERR)
            && !client.input_blocked
            && client.fill().is_err()
        {
            // Process what was received before the disconnect.
            self.process(token);
            self.drop_client(token);
            return;
        }
        self.process(token);
    }

    /// Processes the requests received from a client.
    fn process(&mut self, token: u64) {
        loop {
            let Some((client, _)) = self.clients.get_mut(&token) else { return };
            if let Some(Attachment { container, stdin: true, .. }) = &client.attachment {
                // Its input waits until the container has started and reads.
                let input =
                    self.containers.get(container).map(|c| c.input.as_ref().is_some_and(|input| input.is_full()));
                client.input_blocked = input.unwrap_or(true);
                if client.input_blocked {
                    return;
                }
            }
            match client.next() {
                Ok(Some((Message::Request(number, request), descriptors))) => {
                    self.request(token, number, request, descriptors);
                }
                Ok(Some(_)) | Err(_) => {
                    self.drop_client(token);
                    return;
                }
                Ok(None) => return,
            }
        }
    }

    fn request(&mut self, token: u64, number: u64, request: Request, descriptors: Vec<OwnedFd>) {
        let (reply, passed) = match request {
            Request::Start(start) => {
                self.start((token, number), start, descriptors);
                return;
            }
            Request::Exec(exec) => {
                self.exec((token, number), exec);
                return;
            }
            Request::Subscribe => {
                // A new agent needs the complete list, including starts that the old agent requested.
                self.finish_pending_starts();
                if let Some((client, _)) = self.clients.get_mut(&token) {
                    client.subscribed = true;
                }
                (Reply::Containers(self.running()), Vec::new())
            }
            Request::List => {
                self.finish_pending_starts();
                (Reply::Containers(self.running()), Vec::new())
            }
            Request::Signal { target, signal, tree } => (self.signal(token, &target, signal, tree), Vec::new()),
            Request::Attach { container, stdin, pause_when_slow } => {
                if let Some((client, _)) = self.clients.get_mut(&token) {
                    client.attachment = Some(Attachment { container, stdin, pause_when_slow });
                }
                (Reply::Done, Vec::new())
            }
            Request::Input(bytes) => {
                self.input(token, &bytes);
                return;
            }
            Request::InputEnd => {
                self.input_end(token);
                return;
            }
            Request::Resize { container, rows, columns } => (self.resize(&container, rows, columns), Vec::new()),
            Request::CloseStdin { container } => {
                self.close_input(&container, false);
                (Reply::Done, Vec::new())
            }
            Request::ExpectRemoval { container } => {
                self.containers.entry(container).and_modify(|container| container.durable = false);
                (Reply::Done, Vec::new())
            }
            Request::Leave if !self.runs_something() => {
                self.dismissed = true;
                // The last close of a group of fanotify takes some 15 ms. The agent does that later, so that no `down` waits for it.
                let marks = self.launcher.marks().events().and_then(|group| group.try_clone_to_owned().ok());
                (Reply::Done, marks.into_iter().collect())
            }
            Request::Leave => {
                (Reply::Refused { message: format!("{} containers are running", self.containers.len()) }, Vec::new())
            }
        };
        self.answer((token, number), reply, passed);
    }

    /// Replies to a request, unless the client has disconnected.
    pub(super) fn answer(&mut self, (token, number): (u64, u64), reply: Reply, descriptors: Vec<OwnedFd>) {
        if let Some((client, _)) = self.clients.get_mut(&token) {
            client.reply(number, reply, descriptors);
        }
    }

    fn running(&self) -> Vec<Running> {
        self.containers.iter().map(|(id, c)| Running { container: id.clone(), run: c.run.clone() }).collect()
    }

    fn resize(&self, container: &str, rows: u16, columns: u16) -> Reply {
        let terminal =
            self.containers.get(container).and_then(|c| c.outputs[0].as_ref()).filter(|output| output.terminal);
        let Some(terminal) = terminal else {
            return Reply::Refused { message: format!("container {container} has no terminal") };
        };
        match crate::sys::descriptor::set_terminal_size(&terminal.descriptor, rows, columns) {
            Ok(()) => Reply::Done,
            Err(e) => Reply::Refused { message: format!("set the terminal's size: {e}") },
        }
    }

    fn signal(&mut self, owner: u64, target: &Target, signal: i32, tree: bool) -> Reply {
        let (pid, pidfd, group) = match target {
            Target::Container(id) => match self.containers.get(id) {
                Some(c) if c.cleanup.is_none() => (c.run.pid, &c.init, &c.group),
                _ => return Reply::Refused { message: format!("container {id} is not running") },
            },
            Target::Exec(number) => match self.execs.values().find(|e| e.owner == (owner, *number)) {
                Some(exec) => (exec.pid, &exec.pidfd, &exec.group),
                None => return Reply::Refused { message: "the process has ended".to_owned() },
            },
        };
        let processes = if tree { group.procs().unwrap_or_default() } else { Default::default() };
        let descendants = descendants(pid, &processes);
        let result = pidfd_signal(pidfd.as_fd(), signal);
        for process in descendants {
            // It may have exited since it was found.
            let _ = pidfd_signal(process.as_fd(), signal);
        }
        match result {
            Ok(()) => Reply::Done,
            Err(e) => Reply::Refused { message: format!("send signal {signal} to process {pid}: {e}") },
        }
    }

    fn drop_client(&mut self, token: u64) {
        let Some((client, _)) = self.clients.remove(&token) else { return };
        self.unwatch(client.socket(), token);
        if let Some(Attachment { container, stdin: true, .. }) = &client.attachment
            && self.containers.get(container).is_some_and(|c| c.stdin_once)
        {
            self.close_input(container, false);
        }
    }

    /// Sends queued messages and updates the watched events of each client.
    fn flush_clients(&mut self) {
        let mut gone = Vec::new();
        for (token, (client, watched)) in &mut self.clients {
            if client.flush().is_err() || (client.closing && !client.has_output()) {
                gone.push(*token);
                continue;
            }
            let mut wanted = EpollFlags::empty();
            wanted.set(EpollFlags::EPOLLIN, !client.input_blocked && !client.closing);
            wanted.set(EpollFlags::EPOLLOUT, client.has_output());
            if wanted != *watched && self.epoll.modify(client.socket(), &mut EpollEvent::new(wanted, *token)).is_ok() {
                *watched = wanted;
            }
        }
        for token in gone {
            self.drop_client(token);
        }
    }

    pub(super) fn resume_clients(&mut self, container: &str) {
        let waiting = |client: &Client| {
            client.input_blocked && client.attachment.as_ref().is_some_and(|a| a.container == container)
        };
        let tokens: Vec<u64> = self.clients.iter().filter(|(_, (c, _))| waiting(c)).map(|(token, _)| *token).collect();
        for token in tokens {
            if let Some((client, _)) = self.clients.get_mut(&token) {
                client.input_blocked = false;
            }
            self.process(token);
        }
    }

    // ---- input ----

    fn input(&mut self, token: u64, bytes: &[u8]) {
        let Some((Client { attachment: Some(Attachment { container, stdin: true, .. }), .. }, _)) =
            self.clients.get(&token)
        else {
            return;
        };
        let container = container.clone();
        if let Some(input) = self.containers.get_mut(&container).and_then(|c| c.input.as_mut())
            && !input.closing
        {
            input.pending.extend(bytes);
            self.write_input(&container);
        }
    }

    fn input_end(&mut self, token: u64) {
        let Some((Client { attachment: Some(Attachment { container, stdin: true, .. }), .. }, _)) =
            self.clients.get(&token)
        else {
            return;
        };
        let container = container.clone();
        if self.containers.get(&container).is_some_and(|c| c.stdin_once) {
            self.close_input(&container, false);
        }
    }

    /// Closes stdin once pending input is written, or at once if the container reads no more. A terminal stays open: it is also the
    /// output.
    fn close_input(&mut self, id: &str, broken: bool) {
        let Some(container) = self.containers.get_mut(id) else { return };
        let Some(input) = &mut container.input else { return };
        input.closing = true;
        if input.pipe.is_none() {
            container.input = None;
        } else if broken || input.pending.is_empty() {
            let token = input.token;
            let pipe = input.pipe.take();
            container.input = None;
            if let Some(pipe) = pipe {
                self.unwatch(&pipe, token);
            }
        }
        self.resume_clients(id);
    }

    fn write_input(&mut self, id: &str) {
        let Some(container) = self.containers.get_mut(id) else { return };
        let was_full = container.input.as_ref().is_some_and(super::process::Input::is_full);
        let open = container.write_input();
        let Some(input) = &container.input else { return };
        let (pending, closing, full, token) = (!input.pending.is_empty(), input.closing, input.is_full(), input.token);
        if !open || (closing && !pending) {
            self.close_input(id, true);
            return;
        }
        let mut wanted = EpollFlags::empty();
        wanted.set(EpollFlags::EPOLLOUT, pending);
        let target = match (&input.pipe, &container.outputs[0]) {
            (Some(pipe), _) => Some(pipe),
            (None, Some(output)) => {
                wanted.set(EpollFlags::EPOLLIN, output.paused_until.is_none());
                output.watched.then_some(&output.descriptor)
            }
            (None, None) => None,
        };
        if let Some(target) = target {
            let _ = self.epoll.modify(target, &mut EpollEvent::new(wanted, token));
        }
        if was_full && !full {
            self.resume_clients(id);
        }
    }

    // ---- output ----

    /// Reads a container's output once, and passes it to the log and to attached clients.
    pub(super) fn read_output(&mut self, id: &str, index: usize) -> Option<usize> {
        let container = self.containers.get_mut(id)?;
        let output = container.outputs[index].as_mut()?;
        let stream = if index == 0 { Stream::Stdout } else { Stream::Stderr };
        match output.read(&mut self.buffer) {
            ReadResult::Bytes(count) => {
                let data = &self.buffer[..count];
                container.log.take(stream, data, now(), &mut self.scratch);
                let mut behind = false;
                for (client, _) in self.clients.values_mut() {
                    if client.attachment.as_ref().is_some_and(|a| a.container == id) {
                        client.queue_output(if index == 0 { 1 } else { 2 }, data);
                        behind |= client.is_behind();
                    }
                }
                if behind && container.cleanup.is_none() {
                    output.paused_until = Some(Instant::now() + SLOW_CLIENT_TIMEOUT);
                    let _ =
                        self.epoll.modify(&output.descriptor, &mut EpollEvent::new(EpollFlags::empty(), output.token));
                }
                Some(count)
            }
            ReadResult::Nothing => None,
            ReadResult::HungUp if container.cleanup.is_none() => {
                // EPOLLHUP cannot be masked: remove the terminal from epoll and poll it.
                output.poll_at = Some(Instant::now() + TERMINAL_POLL_INTERVAL);
                if std::mem::take(&mut output.watched) {
                    let _ = self.epoll.delete(&output.descriptor);
                }
                None
            }
            ReadResult::End | ReadResult::HungUp => {
                container.log.end(stream, &mut self.scratch);
                if let Some(output) = container.outputs[index].take() {
                    self.unwatch(&output.descriptor, output.token);
                }
                None
            }
        }
    }

    /// Handles timeouts and polling.
    fn handle_timeouts(&mut self) {
        self.containers.values_mut().for_each(Container::enforce_stop_timeout);
        let late = |(token, starting): (&u64, &Starting)| (starting.deadline() <= Instant::now()).then_some(*token);
        let late: Vec<u64> = self.starting.iter().filter_map(late).collect();
        late.into_iter().for_each(|token| self.check_start(token));
        let ids: Vec<String> =
            self.containers.iter().filter(|(_, c)| c.needs_polling()).map(|(id, _)| id.clone()).collect();
        for id in ids {
            for index in 0..2 {
                self.poll_output(&id, index);
            }
            self.clean_up(&id);
        }
    }

    fn poll_output(&mut self, id: &str, index: usize) {
        let now = Instant::now();
        let Some(output) = self.containers.get_mut(id).and_then(|c| c.outputs[index].as_mut()) else { return };
        if output.poll_at.is_some_and(|at| at <= now) {
            output.poll_at = None;
            let event = EpollEvent::new(EpollFlags::EPOLLIN, output.token);
            output.watched = self.epoll.add(&output.descriptor, event).is_ok();
        }
        if let Some(until) = output.paused_until {
            let attached = |client: &Client| client.attachment.as_ref().is_some_and(|a| a.container == id);
            let mut behind = false;
            for (client, _) in self.clients.values_mut().filter(|(client, _)| attached(client) && client.is_behind()) {
                if until <= now {
                    client.notify(Notice::TooSlow);
                    client.closing = true;
                } else {
                    behind = true;
                }
            }
            if !behind {
                output.paused_until = None;
                let event = &mut EpollEvent::new(EpollFlags::EPOLLIN, output.token);
                let _ = self.epoll.modify(&output.descriptor, event);
            }
        }
    }
}

/// The processes among `candidates` (host pids of one cgroup) that descend from `root` or belong to its session. Each pidfd is checked
/// after opening, in case the pid was reused.
fn descendants(root: i32, candidates: &BTreeSet<i32>) -> Vec<OwnedFd> {
    let relation = |pid: i32| Stat::of(pid).map(|stat| (stat.parent, stat.session));
    let relations: BTreeMap<i32, (i32, i32)> =
        candidates.iter().filter_map(|&pid| Some((pid, relation(pid)?))).collect();
    let mut family = vec![root];
    let mut next = 0;
    while next < family.len() {
        let parent = family[next];
        next += 1;
        for (&pid, &(its_parent, session)) in &relations {
            if (its_parent == parent || session == root) && !family.contains(&pid) {
                family.push(pid);
            }
        }
    }
    family[1..]
        .iter()
        .filter_map(|&pid| {
            let process = pidfd_open(pid).ok()?;
            (relation(pid) == relations.get(&pid).copied()).then_some(process)
        })
        .collect()
}
