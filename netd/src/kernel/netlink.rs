//! A netlink socket that sends many requests in one system call and reports which of them failed.
//!
//! The kernel answers failed requests in any case, so only the last request of a batch asks for an acknowledgement: a batch of a hundred
//! costs one `sendmsg` and, without failures, one `recvmsg`.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{setsockopt, sockopt};
use nix::sys::time::TimeVal;
use rtnetlink::sys::{Socket, SocketAddr};

/// `NLM_F_REQUEST`.
const REQUEST: u16 = 1;
/// `NLM_F_ACK`.
pub(crate) const ACK: u16 = 4;
/// `NLM_F_DUMP`.
pub(crate) const DUMP: u16 = 0x300;
/// `NLM_F_REPLACE`.
pub(crate) const REPLACE: u16 = 0x100;
/// `NLM_F_EXCL`.
pub(crate) const EXCL: u16 = 0x200;
/// `NLM_F_CREATE`.
pub(crate) const CREATE: u16 = 0x400;
/// `NLM_F_APPEND`.
pub(crate) const APPEND: u16 = 0x800;
/// `NLMSG_ERROR`: an error, or with code 0 an acknowledgement.
const ERROR: u16 = 2;
/// `NLMSG_DONE`: the end of a dump.
const DONE: u16 = 3;
/// `NLM_F_DUMP_INTR`: the list changed during the dump, so entries may be missing or duplicated.
const INTERRUPTED: u16 = 0x10;
/// How often to read a list that keeps changing. One attempt takes some hundred microseconds.
const MAX_DUMP_ATTEMPTS: usize = 50;
/// Bytes of a message header.
const MESSAGE_HEADER_BYTES: usize = 16;
/// `NLMSGERR_ATTR_MSG`: the kernel's explanation in an extended acknowledgement.
const ATTRIBUTE_MESSAGE: u16 = 1;
/// `NLM_F_ACK_TLVS`: attributes follow the error.
const ACK_TLVS: u16 = 0x200;
/// Send and receive buffers in bytes. The largest known batch, 10 000 ports with all their elements, has about 2 MB; the kernel also counts
/// its own overhead.
const SOCKET_BUFFER_BYTES: usize = 32 << 20;
/// The kernel answers before `sendmsg` returns, so an answer that is missing after this long never comes.
const NETLINK_TIMEOUT: Duration = Duration::from_secs(10);

/// The kernel's error for one request.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{errno}{}", detail(.message))]
pub struct NetlinkError {
    /// The error number.
    pub errno: Errno,
    /// The kernel's explanation, if any.
    pub message: Option<String>,
    /// Index of the failed request in its batch.
    pub request: usize,
}

fn detail(message: &Option<String>) -> String {
    message.as_ref().map(|text| format!(" ({text})")).unwrap_or_default()
}

impl NetlinkError {
    pub(crate) fn from_io(error: &io::Error) -> NetlinkError {
        NetlinkError {
            errno: error.raw_os_error().map_or(Errno::EIO, Errno::from_raw),
            message: Some("no answer from the netlink socket".into()),
            request: 0,
        }
    }
}

/// Time for a slow machine to load a kernel module. Meanwhile other requests for it fail with `EOPNOTSUPP`: busybox's modprobe does not wait
/// for a module that another one loads. A kernel without the module is reported that much later.
pub(crate) const MODULE_LOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// A batch of requests.
#[derive(Debug, Default, Clone)]
pub(crate) struct Batch {
    bytes: Vec<u8>,
    /// Where each request starts.
    starts: Vec<usize>,
}

impl Batch {
    pub(crate) fn new() -> Batch {
        Batch::default()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.starts.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.starts.len()
    }

    /// Adds a request; `body` writes what follows the header.
    pub(crate) fn push(&mut self, kind: u16, flags: u16, body: impl FnOnce(&mut Vec<u8>)) {
        let start = self.bytes.len();
        self.starts.push(start);
        self.bytes.extend_from_slice(&[0; MESSAGE_HEADER_BYTES]);
        body(&mut self.bytes);
        let length = self.bytes.len() - start;
        self.bytes[start..start + 4].copy_from_slice(&(length as u32).to_ne_bytes());
        self.bytes[start + 4..start + 6].copy_from_slice(&kind.to_ne_bytes());
        self.bytes[start + 6..start + 8].copy_from_slice(&(flags | REQUEST).to_ne_bytes());
        pad(&mut self.bytes);
    }

    /// Adds a header flag to a request.
    pub(crate) fn add_flag(&mut self, request: usize, flag: u16) {
        let at = self.starts[request] + 6;
        let flags = u16::from_ne_bytes([self.bytes[at], self.bytes[at + 1]]) | flag;
        self.bytes[at..at + 2].copy_from_slice(&flags.to_ne_bytes());
    }

    fn number(&mut self, first: u32) {
        for (index, start) in self.starts.iter().enumerate() {
            let sequence = first.wrapping_add(index as u32);
            self.bytes[start + 8..start + 12].copy_from_slice(&sequence.to_ne_bytes());
        }
    }
}

/// Pads to netlink's alignment of four bytes.
fn pad(bytes: &mut Vec<u8>) {
    bytes.resize(bytes.len().next_multiple_of(4), 0);
}

/// Appends an attribute.
pub(crate) fn attribute(bytes: &mut Vec<u8>, kind: u16, value: &[u8]) {
    bytes.extend_from_slice(&((value.len() + 4) as u16).to_ne_bytes());
    bytes.extend_from_slice(&kind.to_ne_bytes());
    bytes.extend_from_slice(value);
    pad(bytes);
}

/// Appends a text attribute, with the NUL that the kernel expects.
pub(crate) fn text(bytes: &mut Vec<u8>, kind: u16, value: &str) {
    bytes.extend_from_slice(&((value.len() + 5) as u16).to_ne_bytes());
    bytes.extend_from_slice(&kind.to_ne_bytes());
    bytes.extend_from_slice(value.as_bytes());
    bytes.push(0);
    pad(bytes);
}

/// Appends a number in network byte order, which netfilter uses.
pub(crate) fn number(bytes: &mut Vec<u8>, kind: u16, value: u32) {
    attribute(bytes, kind, &value.to_be_bytes());
}

/// Appends an attribute that contains attributes.
pub(crate) fn nest(bytes: &mut Vec<u8>, kind: u16, inside: impl FnOnce(&mut Vec<u8>)) {
    let start = bytes.len();
    bytes.extend_from_slice(&[0; 4]);
    inside(bytes);
    let length = (bytes.len() - start) as u16;
    bytes[start..start + 2].copy_from_slice(&length.to_ne_bytes());
    // NLA_F_NESTED: optional for nf_tables, required by other subsystems.
    bytes[start + 2..start + 4].copy_from_slice(&(kind | 0x8000).to_ne_bytes());
}

/// The attributes in `bytes`: type without flags, and value. Stops at the first malformed one.
pub(crate) fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let length = usize::from(u16::from_ne_bytes(bytes.get(..2)?.try_into().ok()?));
        let kind = u16::from_ne_bytes(bytes.get(2..4)?.try_into().ok()?) & 0x3fff;
        let value = bytes.get(4..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or(&[]);
        Some((kind, value))
    })
}

/// A connected netlink socket of the namespace in which it was opened.
#[derive(Debug)]
pub(crate) struct NetlinkSocket {
    socket: Arc<Socket>,
    port: u32,
    sequence: u32,
    answer: Vec<u8>,
}

/// A socket's membership in a multicast group. It can change while another thread reads the socket.
#[derive(Debug)]
pub(crate) struct Membership {
    socket: Arc<Socket>,
    group: u32,
}

impl Membership {
    pub(crate) fn join(&self) -> io::Result<()> {
        self.socket.add_membership(self.group)
    }

    pub(crate) fn leave(&self) -> io::Result<()> {
        self.socket.drop_membership(self.group)
    }
}

/// One message from the kernel.
pub(crate) struct Message<'a> {
    pub(crate) kind: u16,
    flags: u16,
    sequence: u32,
    /// Port of the socket that sent the request.
    pub(crate) port: u32,
    pub(crate) body: &'a [u8],
}

fn messages(mut bytes: &[u8]) -> impl Iterator<Item = Message<'_>> {
    std::iter::from_fn(move || {
        let word = |at: usize| Some(u32::from_ne_bytes(bytes.get(at..at + 4)?.try_into().ok()?));
        let half = |at: usize| Some(u16::from_ne_bytes(bytes.get(at..at + 2)?.try_into().ok()?));
        let length = word(0)? as usize;
        let message = Message {
            kind: half(4)?,
            flags: half(6)?,
            sequence: word(8)?,
            port: word(12)?,
            body: bytes.get(MESSAGE_HEADER_BYTES..length)?,
        };
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or(&[]);
        Some(message)
    })
}

impl AsFd for NetlinkSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        (*self.socket).as_fd()
    }
}

impl NetlinkSocket {
    /// Opens one of the given protocol (`NETLINK_ROUTE`, `NETLINK_NETFILTER`).
    pub(crate) fn open(protocol: i32) -> io::Result<NetlinkSocket> {
        // The kernel may have no netfilter at all. On this protocol it sends nothing, and refuses every request.
        let is_absent = protocol == libc::NETLINK_NETFILTER && crate::kernel::unfiltered::is_on();
        let protocol = if is_absent { libc::NETLINK_USERSOCK } else { protocol };
        let socket = Socket::new(protocol)?;
        // Explanations cost nothing without a failure. The copy of the request in each error is not needed.
        let _ = socket.set_ext_ack(true);
        let _ = socket.set_cap_ack(true);
        // Without CAP_NET_ADMIN in the initial user namespace, FORCE is refused and the ordinary limit applies.
        if setsockopt(&socket, sockopt::SndBufForce, &SOCKET_BUFFER_BYTES).is_err() {
            let _ = setsockopt(&socket, sockopt::SndBuf, &SOCKET_BUFFER_BYTES);
        }
        if setsockopt(&socket, sockopt::RcvBufForce, &SOCKET_BUFFER_BYTES).is_err() {
            let _ = setsockopt(&socket, sockopt::RcvBuf, &SOCKET_BUFFER_BYTES);
        }
        let answer = TimeVal::new(NETLINK_TIMEOUT.as_secs() as i64, 0);
        setsockopt(&socket, sockopt::ReceiveTimeout, &answer).map_err(io::Error::from)?;
        let port = socket.bind_auto()?.port_number();
        socket.connect(&SocketAddr::new(0, 0))?;
        Ok(NetlinkSocket { socket: Arc::new(socket), port, sequence: 1, answer: vec![0; 64 << 10] })
    }

    /// A membership in a multicast group, not joined yet.
    pub(crate) fn membership(&self, group: u32) -> Membership {
        Membership { socket: Arc::clone(&self.socket), group }
    }

    /// Sends all requests and returns the error of each one that failed. The kernel continues after a failure.
    pub(crate) fn send(&mut self, mut batch: Batch) -> Result<(), Vec<NetlinkError>> {
        if batch.is_empty() {
            return Ok(());
        }
        let last = batch.len() - 1;
        batch.add_flag(last, ACK);
        self.exchange(batch, last)
    }

    /// Sends a batch. The answer is complete with the acknowledgement of request `asking`.
    pub(crate) fn exchange(&mut self, mut batch: Batch, asking: usize) -> Result<(), Vec<NetlinkError>> {
        let first = self.sequence;
        self.sequence = self.sequence.wrapping_add(batch.len() as u32);
        batch.number(first);
        let io_error = |error: io::Error| vec![NetlinkError::from_io(&error)];
        self.socket.send(&batch.bytes, 0).map_err(io_error)?;
        let mut errors = Vec::new();
        loop {
            let length = self.receive().map_err(io_error)?;
            for message in messages(&self.answer[..length]) {
                let request = message.sequence.wrapping_sub(first) as usize;
                // Answers to an earlier exchange that timed out are skipped.
                if message.kind != ERROR || request >= batch.len() {
                    continue;
                }
                let error = read_error(&message, request);
                let failed_as_a_whole = error.is_some() && request == 0 && asking > 0;
                errors.extend(error);
                if request == asking || failed_as_a_whole && self.is_drained() {
                    return if errors.is_empty() { Ok(()) } else { Err(errors) };
                }
            }
        }
    }

    /// Whether no further answer is queued. The kernel queues all answers to a batch before `sendmsg` returns.
    fn is_drained(&self) -> bool {
        self.socket.recv(&mut [0], libc::MSG_DONTWAIT | libc::MSG_PEEK).is_err()
    }

    /// Sends one request, for a dump or with an acknowledgement, and passes the type and body of each answered object to `each`.
    ///
    /// # Errors
    /// Also when the list changed during the dump: see [`consistent`].
    pub(crate) fn dump(&mut self, mut request: Batch, mut each: impl FnMut(u16, &[u8])) -> Result<(), NetlinkError> {
        let sequence = self.sequence;
        self.sequence = self.sequence.wrapping_add(1);
        request.number(sequence);
        self.socket.send(&request.bytes, 0).map_err(|e| NetlinkError::from_io(&e))?;
        let mut interrupted = false;
        loop {
            let length = self.receive().map_err(|e| NetlinkError::from_io(&e))?;
            for message in messages(&self.answer[..length]).filter(|m| m.sequence == sequence) {
                interrupted |= message.flags & INTERRUPTED != 0;
                match message.kind {
                    DONE => return end_of_dump(&message, interrupted),
                    ERROR => return read_error(&message, 0).map_or(Ok(()), Err),
                    kind => each(kind, message.body),
                }
            }
        }
    }

    /// The port number by which the kernel distinguishes this socket's requests from others.
    pub(crate) fn port(&self) -> u32 {
        self.port
    }

    /// Waits for notifications and passes them to `each`; `Ok(false)` when `stop` is readable or closed. Lost notifications are reported as
    /// one message without type and body.
    pub(crate) fn listen(&mut self, stop: BorrowedFd<'_>, mut each: impl FnMut(&Message<'_>)) -> io::Result<bool> {
        let mut fds = [PollFd::new((*self.socket).as_fd(), PollFlags::POLLIN), PollFd::new(stop, PollFlags::POLLIN)];
        match poll(&mut fds, PollTimeout::NONE) {
            Err(Errno::EINTR) => return Ok(true),
            Err(errno) => return Err(errno.into()),
            Ok(_) if fds[1].any() == Some(true) => return Ok(false),
            Ok(_) => {}
        }
        match self.receive() {
            Ok(length) => messages(&self.answer[..length]).for_each(|message| each(&message)),
            Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => {
                each(&Message { kind: 0, flags: 0, sequence: 0, port: 0, body: &[] });
            }
            Err(error) => return Err(error),
        }
        Ok(true)
    }

    /// Passes the notifications that have arrived to `each`, those of `most` datagrams. Lost ones are not reported.
    pub(crate) fn drain(&mut self, most: usize, mut each: impl FnMut(&Message<'_>)) {
        for _ in 0..most {
            match self.socket.recv(&mut self.answer, libc::MSG_DONTWAIT) {
                Ok(length) => messages(&self.answer[..length]).for_each(|message| each(&message)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(_) => {}
            }
        }
    }

    /// Reads one datagram into `answer`, and returns its length.
    fn receive(&mut self) -> io::Result<usize> {
        loop {
            match self.socket.recv(&mut self.answer, 0) {
                Ok(length) => return Ok(length),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
}

/// Repeats a dump while the list changes during it: missing entries would be taken for deleted ones.
///
/// # Errors
/// On any other failure, or when the list keeps changing.
pub(crate) fn consistent<T>(mut look: impl FnMut() -> Result<T, NetlinkError>) -> Result<T, NetlinkError> {
    let mut outcome = look();
    for _ in 1..MAX_DUMP_ATTEMPTS {
        match outcome {
            Err(error) if error.errno == Errno::EINTR => outcome = look(),
            other => return other,
        }
    }
    outcome
}

/// Evaluates the end of a dump.
fn end_of_dump(message: &Message<'_>, interrupted: bool) -> Result<(), NetlinkError> {
    if let Some(error) = read_error(message, 0) {
        return Err(error);
    }
    if interrupted {
        let message = Some("the list changed during the dump".to_owned());
        return Err(NetlinkError { errno: Errno::EINTR, message, request: 0 });
    }
    Ok(())
}

fn read_error(message: &Message<'_>, request: usize) -> Option<NetlinkError> {
    let code = i32::from_ne_bytes(message.body.get(..4)?.try_into().ok()?);
    if code == 0 {
        return None;
    }
    // With NETLINK_CAP_ACK the error is followed only by the header of the request, then by attributes.
    let explained = message.flags & ACK_TLVS != 0;
    let tail = message.body.get(4 + MESSAGE_HEADER_BYTES..).filter(|_| explained).unwrap_or(&[]);
    let text = attributes(tail)
        .find(|(kind, _)| *kind == ATTRIBUTE_MESSAGE)
        .map(|(_, value)| String::from_utf8_lossy(value).trim_end_matches('\0').to_owned());
    Some(NetlinkError { errno: Errno::from_raw(-code), message: text, request })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn done(code: i32) -> [u8; 4] {
        code.to_ne_bytes()
    }

    fn ended(body: &[u8], interrupted: bool) -> Option<Errno> {
        let message = Message { kind: DONE, flags: 0, sequence: 1, port: 1, body };
        end_of_dump(&message, interrupted).err().map(|error| error.errno)
    }

    #[test]
    fn interrupted_or_failed_dump_is_an_error() {
        assert_eq!(ended(&done(0), false), None);
        assert_eq!(ended(&[], false), None);
        assert_eq!(ended(&done(0), true), Some(Errno::EINTR));
        assert_eq!(ended(&done(-libc::EMSGSIZE), false), Some(Errno::EMSGSIZE));
    }

    #[test]
    fn interrupted_dump_is_repeated_a_limited_number_of_times() {
        let changed = || NetlinkError { errno: Errno::EINTR, message: None, request: 0 };
        let mut looks = 0;
        let outcome = consistent(|| {
            looks += 1;
            if looks < 3 { Err(changed()) } else { Ok(looks) }
        });
        assert_eq!(outcome.unwrap(), 3);
        assert_eq!(consistent::<()>(|| Err(changed())).unwrap_err().errno, Errno::EINTR);
    }
}
