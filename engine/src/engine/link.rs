//! The agent's connection to a shim.
//!
//! One thread per shim reads its messages: replies go to the waiting caller, notices to the engine; the end of the stream means that the
//! shim has exited.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::num::NonZeroUsize;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, RwLock};

use crate::shim::frame::{FrameError, Outgoing, Reader};
use crate::shim::protocol::{Message, Notice, PLAN_FORMAT, Reply, Request, Running, VERSION};

/// Timeout of a reply: a start waits at most 60 s for its child (runtime), and requests may be queued.
const SHIM_REPLY_TIMEOUT: Duration = Duration::from_secs(120);
/// A dismissed shim exits within a millisecond.
pub(super) const SHIM_EXIT_POLL_INTERVAL: Duration = Duration::from_micros(200);
/// Stack of the reading thread: it decodes small structs and updates the engine's state.
const READER_STACK_BYTES: usize = 256 << 10;

/// A shim could not be reached or replied with an error.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// It could not be started.
    #[error("start the shim for {group:?}")]
    Spawn {
        /// The group of the shim.
        group: String,
        #[source]
        source: io::Error,
    },
    /// It has exited, or was never running.
    #[error("the shim of {group:?} has exited")]
    Gone {
        /// The group of the shim.
        group: String,
    },
    /// It is running but does not reply.
    #[error("the shim of {group:?} did not reply within {} s", SHIM_REPLY_TIMEOUT.as_secs())]
    Silent {
        /// The group of the shim.
        group: String,
    },
    /// The connection failed.
    #[error("exchange messages with the shim of {group:?}")]
    Frame {
        /// The group of the shim.
        group: String,
        #[source]
        source: FrameError,
    },
    /// It refused the request.
    #[error("{0}")]
    Refused(String),
}

/// The exit of an exec, reported by the thread that reads the shim's connection.
#[derive(Debug, Default)]
pub(super) struct ExecExit {
    pub(super) code: Mutex<Option<i32>>,
    pub(super) reported: Condvar,
}

impl ExecExit {
    fn report(&self, code: i32) {
        self.code.lock().get_or_insert(code);
        self.reported.notify_all();
    }
}

type Waiting = BTreeMap<u64, SyncSender<(Reply, Vec<OwnedFd>)>>;

/// One connection to a shim.
pub(crate) struct ShimLink {
    pub(crate) group: String,
    socket: UnixStream,
    path: PathBuf,
    sending: Mutex<()>,
    /// `None` once the connection has ended.
    waiting: Mutex<Option<Waiting>>,
    next: AtomicU64,
    ended: AtomicBool,
    /// Execs whose exit has not been reported.
    execs: Mutex<BTreeMap<u64, Arc<ExecExit>>>,
    /// The connection has ended, and the process is reaped if this engine started it.
    reaped: AtomicBool,
    /// Set if this engine started the shim, so that it can be reaped.
    child: Mutex<Option<Child>>,
    /// Read-locked while a container is started, so that the shim is not dismissed at that moment.
    pub(crate) starting: RwLock<()>,
}

impl std::fmt::Debug for ShimLink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShimLink").field("group", &self.group).field("path", &self.path).finish_non_exhaustive()
    }
}

/// The file name of a shim's socket: short, unique, and readable where the name allows.
pub(crate) fn socket_name(group: &str, number: Option<NonZeroUsize>) -> String {
    let number = number.map(|number| format!("@{number}")).unwrap_or_default();
    format!("{}{number}@{VERSION}-{PLAN_FORMAT:08x}.sock", socket_group(group))
}

/// The part of the socket's name for the group; it has no `@`.
fn socket_group(group: &str) -> String {
    use sha2::Digest;
    let plain = group.bytes().all(|b| b.is_ascii_alphanumeric() || b"_.-".contains(&b));
    // sockaddr_un holds 107 bytes; `/proc/self/fd/NNNNN/` takes 20 of them.
    if plain && !group.is_empty() && group.len() <= 60 {
        return group.to_owned();
    }
    let digest = sha2::Sha256::digest(group.as_bytes());
    format!("#{}", hex::encode(&digest[..20]))
}

/// A path for a socket in a directory whose own path may be too long for a socket address. The descriptor must outlive its use.
fn short_path(directory: &impl AsFd, name: &str) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}/{name}", directory.as_fd().as_raw_fd()))
}

/// Connects to a shim. `None`: there is none, and a leftover socket is removed.
pub(crate) fn connect(directory: &Path, name: &str) -> io::Result<Option<UnixStream>> {
    let opened = std::fs::File::open(directory)?;
    match UnixStream::connect(short_path(&opened, name)) {
        Ok(socket) => Ok(Some(socket)),
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => {
            let _ = std::fs::remove_file(directory.join(name));
            Ok(None)
        }
        Err(e) => Err(e),
    }
}

/// Starts a shim and connects to it. The socket is bound before the shim runs, so connecting never waits.
pub(crate) fn spawn(
    directory: &Path,
    group: &str,
    name: &str,
    command: &[OsString],
) -> Result<(UnixStream, Child), LinkError> {
    let fail = |source| LinkError::Spawn { group: group.to_owned(), source };
    let opened = std::fs::File::open(directory).map_err(fail)?;
    let listener = UnixListener::bind(short_path(&opened, name)).map_err(fail)?;
    let path = directory.join(name);
    let (program, arguments) = command.split_first().ok_or_else(|| fail(io::ErrorKind::InvalidInput.into()))?;
    // Our own executable is started from a sealed copy, so that the shim need not re-execute itself. The descriptor must stay open until
    // the child has executed.
    let own = program == "/proc/self/exe";
    let sealed = if own { Some(crate::runtime::sealed_executable().map_err(fail)?) } else { None };
    let path_of_program =
        sealed.as_ref().map_or_else(|| program.clone(), |fd| format!("/proc/self/fd/{}", fd.as_raw_fd()).into());
    let child = Command::new(path_of_program)
        .arg0(if own { std::env::args_os().next().unwrap_or_default() } else { program.clone() })
        .args(arguments)
        .arg(&path)
        .env_clear()
        .stdin(Stdio::from(OwnedFd::from(listener)))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    let child = child.map_err(|source| {
        let _ = std::fs::remove_file(&path);
        fail(source)
    })?;
    let socket = UnixStream::connect(short_path(&opened, name)).map_err(fail)?;
    Ok((socket, child))
}

impl ShimLink {
    /// Subscribes on a connected socket and starts the thread that reads it. `on_notice` is called for each notice, `on_end` once.
    pub(crate) fn open(
        group: &str,
        path: PathBuf,
        socket: UnixStream,
        child: Option<Child>,
        on_notice: impl Fn(&Arc<ShimLink>, Notice) + Send + 'static,
        on_end: impl FnOnce(&Arc<ShimLink>) + Send + 'static,
    ) -> Result<(Arc<Self>, Vec<Running>), LinkError> {
        let spawn_error = |source| LinkError::Spawn { group: group.to_owned(), source };
        let reading = socket.try_clone().map_err(spawn_error)?;
        let link = Arc::new(Self {
            group: group.to_owned(),
            socket,
            path,
            sending: Mutex::new(()),
            waiting: Mutex::new(Some(BTreeMap::new())),
            next: AtomicU64::new(1),
            ended: AtomicBool::new(false),
            execs: Mutex::default(),
            reaped: AtomicBool::new(false),
            child: Mutex::new(child),
            starting: RwLock::new(()),
        });
        let reader_link = Arc::clone(&link);
        // The thread starts after the reply to Subscribe has been read; notices that arrive earlier wait in the socket.
        let mut reader = Reader::default();
        let running = link.subscribe(&reading, &mut reader)?;
        std::thread::Builder::new()
            .name("shim-link".to_owned())
            .stack_size(READER_STACK_BYTES)
            .spawn(move || {
                reader_link.read(&reading, reader, &on_notice);
                reader_link.close();
                on_end(&reader_link);
            })
            .map_err(spawn_error)?;
        Ok((link, running))
    }

    fn subscribe(&self, socket: &UnixStream, reader: &mut Reader) -> Result<Vec<Running>, LinkError> {
        let fail = |source| LinkError::Frame { group: self.group.clone(), source };
        Outgoing::new(VERSION, &Message::Request(0, Request::Subscribe), Vec::new())
            .and_then(|mut frame| frame.send(socket.as_fd()))
            .map_err(fail)?;
        loop {
            match reader.next::<Message>(VERSION).map_err(fail)? {
                Some((Message::Reply(0, Reply::Containers(running)), _)) => return Ok(running),
                Some(_) => return Err(fail(FrameError::Malformed("expected the list of containers".to_owned()))),
                None => {
                    reader.fill(socket).map_err(fail)?;
                }
            }
        }
    }

    fn read(self: &Arc<Self>, socket: &UnixStream, mut reader: Reader, on_notice: &impl Fn(&Arc<ShimLink>, Notice)) {
        loop {
            match reader.next::<Message>(VERSION) {
                Ok(Some((Message::Reply(number, reply), descriptors))) => {
                    if let Some(waiting) = self.waiting.lock().as_mut().and_then(|w| w.remove(&number)) {
                        // The caller may have timed out.
                        let _ = waiting.try_send((reply, descriptors));
                    }
                }
                Ok(Some((Message::Notice(notice), _))) => on_notice(self, notice),
                Ok(Some((Message::Request(..), _))) | Err(_) => return,
                Ok(None) => {
                    if reader.fill(socket).is_err() {
                        return;
                    }
                }
            }
        }
    }

    fn close(&self) {
        self.ended.store(true, Ordering::Release);
        // The dropped senders wake all waiting callers.
        *self.waiting.lock() = None;
        let _ = self.socket.shutdown(std::net::Shutdown::Both);
        if let Some(mut child) = self.child.lock().take() {
            // The shim has closed its socket: it is dead or about to exit. After a malformed frame it may still be alive; then it is
            // killed, because its containers can no longer be monitored.
            let deadline = Instant::now() + Duration::from_secs(1);
            while matches!(child.try_wait(), Ok(None)) {
                if Instant::now() > deadline {
                    let _ = child.kill();
                    let _ = child.wait();
                    break;
                }
                std::thread::sleep(SHIM_EXIT_POLL_INTERVAL);
            }
        }
        for exit in std::mem::take(&mut *self.execs.lock()).into_values() {
            // Processes of a dead shim are killed: as by SIGKILL.
            exit.report(137);
        }
        self.reaped.store(true, Ordering::Release);
    }

    /// Whether the connection has ended and the process is reaped, if this engine started it.
    pub(crate) fn is_reaped(&self) -> bool {
        self.reaped.load(Ordering::Acquire)
    }

    /// Registers an exec before it is started, so that its exit is not missed.
    pub(crate) fn expect_exec(&self, number: u64, exit: Arc<ExecExit>) {
        self.execs.lock().insert(number, exit);
        if self.is_ended() {
            self.exec_exited(number, 137);
        }
    }

    pub(crate) fn forget_exec(&self, number: u64) {
        self.execs.lock().remove(&number);
    }

    pub(crate) fn exec_exited(&self, number: u64, code: i32) {
        if let Some(exit) = self.execs.lock().remove(&number) {
            exit.report(code);
        }
    }

    /// The path of its socket.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Whether it is a shim of this group, of any version.
    pub(crate) fn is_of(&self, group: &str) -> bool {
        let name = self.path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        name.split_once('@').is_some_and(|(its, _)| its == socket_group(group))
    }

    /// Whether it can read the plans of this version.
    pub(crate) fn reads_plans(&self) -> bool {
        let name = self.path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        name.ends_with(&format!("@{VERSION}-{PLAN_FORMAT:08x}.sock"))
    }

    /// Whether the connection has ended.
    pub(crate) fn is_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    /// Closes the connection; the shim keeps running.
    pub(crate) fn disconnect(&self) {
        // The shim stays a child of this process but is not waited for: it outlives the agent.
        drop(self.child.lock().take());
        let _ = self.socket.shutdown(std::net::Shutdown::Both);
    }

    /// Sends a request and waits for the reply.
    pub(crate) fn call(&self, request: Request, descriptors: Vec<OwnedFd>) -> Result<(Reply, Vec<OwnedFd>), LinkError> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let frame = Outgoing::new(VERSION, &Message::Request(number, request), descriptors);
        let mut frame = frame.map_err(|source| LinkError::Frame { group: self.group.clone(), source })?;
        let (sender, receiver) = sync_channel(1);
        match self.waiting.lock().as_mut() {
            Some(waiting) => waiting.insert(number, sender),
            None => return Err(self.gone()),
        };
        let sent = {
            let _one_at_a_time = self.sending.lock();
            frame.send(self.socket.as_fd())
        };
        drop(frame);
        match sent {
            Ok(_) => {}
            Err(FrameError::Closed) => return Err(self.gone()),
            Err(source) => return Err(LinkError::Frame { group: self.group.clone(), source }),
        }
        match receiver.recv_timeout(SHIM_REPLY_TIMEOUT) {
            Ok((Reply::Refused { message }, _)) => Err(LinkError::Refused(message)),
            Ok(answer) => Ok(answer),
            Err(RecvTimeoutError::Disconnected) => Err(self.gone()),
            Err(RecvTimeoutError::Timeout) => Err(LinkError::Silent { group: self.group.clone() }),
        }
    }

    fn gone(&self) -> LinkError {
        LinkError::Gone { group: self.group.clone() }
    }

    /// A number for an exec, unique on this connection.
    pub(crate) fn next_number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Another connection to the same shim.
    pub(crate) fn connect_again(&self) -> Result<UnixStream, LinkError> {
        let (Some(directory), Some(name)) = (self.path.parent(), self.path.file_name().and_then(|n| n.to_str())) else {
            return Err(self.gone());
        };
        let opened = std::fs::File::open(directory).map_err(|_| self.gone())?;
        UnixStream::connect(short_path(&opened, name)).map_err(|_| self.gone())
    }
}
