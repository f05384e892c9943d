//! The messages between agent and proxy: a length, JSON, and listening sockets beside them.
//!
//! A new agent takes over from the proxy of any earlier version, so the framing, [`Call::Greet`] and [`Call::Retire`] never change.

use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::net::TcpListener;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use orch_api::histogram::Histogram;
use orch_assignment::IngressAssignment;
use orch_spec::id::NodeId;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::container_change::ContainerChange;

/// The proxy's socket in its folder.
pub(crate) const SOCKET_FILE: &str = "proxy.sock";
/// Enough for 10 000 routes with certificates. The agent does not trust the proxy's lengths.
const MAX_MESSAGE_BYTES: u64 = 128 << 20;
/// Room for more sockets than two ports of two families need.
const ANCILLARY_BYTES: usize = rustix::cmsg_space!(ScmRights(16));

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Call {
    /// Answered by its [`program`], with its listening sockets.
    Greet,
    /// Replaces the routes and the listening sockets of the proxy on this node.
    Configure(NodeId, Arc<IngressAssignment>),
    /// Changes the containers of the routes that this connection has configured.
    Change(NodeId, ContainerChange),
    /// Answered by the tasks that get no new requests, and still have some.
    Busy,
    /// Closes the listening sockets. The process exits with its last connection.
    Retire,
    /// Answered by [`Statistics`].
    Statistics,
    /// Answered by the number of the last request, and those after this one.
    Requests(u64),
    /// Answered by the routes that have server errors, or whose release is new.
    Answers,
    /// Forgets the requests of this stack.
    EraseRequests(String),
}

/// The counters of a proxy.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Statistics {
    /// Host, service, status and number of requests. The first two are empty for requests without a route.
    pub requests: Vec<(String, String, u16, u64)>,
    /// The durations of all requests.
    pub durations: Arc<Histogram>,
    /// Each host with the end of its certificate, milliseconds since the epoch.
    pub expiries: Vec<(String, u64)>,
    /// Open connections of clients.
    pub connections: usize,
}

/// Device and inode of this process's program.
pub(crate) fn program() -> io::Result<(u64, u64)> {
    std::fs::metadata("/proc/self/exe").map(|file| (file.dev(), file.ino()))
}

pub(crate) fn send(mut stream: &UnixStream, message: &impl Serialize, listeners: &[TcpListener]) -> io::Result<()> {
    let text = serde_json::to_vec(message)?;
    let sockets: Vec<_> = listeners.iter().map(AsFd::as_fd).collect();
    let mut space = [MaybeUninit::uninit(); ANCILLARY_BYTES];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    ancillary.push(SendAncillaryMessage::ScmRights(&sockets));
    let length = (text.len() as u64).to_be_bytes();
    rustix::io::retry_on_intr(|| sendmsg(stream, &[IoSlice::new(&length)], &mut ancillary, SendFlags::NOSIGNAL))?;
    stream.write_all(&text)
}

pub(crate) fn receive<T: DeserializeOwned>(stream: &UnixStream) -> io::Result<(T, Vec<TcpListener>)> {
    let (mut length, mut space) = ([0; 8], [MaybeUninit::uninit(); ANCILLARY_BYTES]);
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    rustix::io::retry_on_intr(|| {
        recvmsg(stream, &mut [IoSliceMut::new(&mut length)], &mut ancillary, RecvFlags::CMSG_CLOEXEC)
    })?;
    let mut listeners = Vec::new();
    for message in ancillary.drain() {
        if let RecvAncillaryMessage::ScmRights(sockets) = message {
            listeners.extend(sockets.map(TcpListener::from));
        }
    }
    let mut text = Vec::new();
    if stream.take(u64::from_be_bytes(length).min(MAX_MESSAGE_BYTES)).read_to_end(&mut text)? == 0 {
        return Err(io::ErrorKind::ConnectionAborted.into());
    }
    Ok((serde_json::from_slice(&text)?, listeners))
}
