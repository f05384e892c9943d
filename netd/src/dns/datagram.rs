//! UDP: a few threads, each with an epoll set of sandboxes' sockets, which receive and send many datagrams in one system call.

use std::collections::HashMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{SocketAddrV4, UdpSocket};
use std::os::fd::AsRawFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};

use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::socket::{MsgFlags, MultiHeaders, SockaddrIn, recvmmsg, sendmmsg};
use parking_lot::Mutex;

use super::listener::DnsClient;
use super::query::Transport;
use super::random::Shuffle;
use super::serve::{ReplyTo, Shared};

/// Datagrams received in one call. Under load a call costs as much as a datagram, so thirty-two make its cost negligible. It also limits
/// what one busy sandbox gets before the next one is served.
const DATAGRAMS_PER_CALL: usize = 32;
/// Maximum size of a query in bytes. Longer ones are truncated and then refused as malformed; a question with EDNS needs some 300.
const MAX_QUERY_BYTES: usize = 4096;
/// Sockets reported by one epoll call.
const MAX_EVENTS_PER_WAIT: usize = 64;
/// The number of the stop event.
const STOP_EVENT: u64 = u64::MAX;

/// A sandbox's UDP socket.
#[derive(Debug)]
struct Receiver {
    socket: Arc<UdpSocket>,
    client: Arc<DnsClient>,
}

/// An epoll set, shared by its thread and those that add sockets.
#[derive(Debug)]
struct SocketSet {
    epoll: Epoll,
    stop: EventFd,
    stopping: AtomicBool,
    /// By event number. Locked while a batch of events is handled: when [`Datagrams::remove`] returns, the socket is no longer in use and
    /// the port is free.
    receivers: Mutex<HashMap<u64, Receiver>>,
}

/// The threads that serve UDP.
#[derive(Debug)]
pub(crate) struct Datagrams {
    sets: Vec<Arc<SocketSet>>,
    threads: Vec<JoinHandle<()>>,
    next: AtomicU64,
}

/// A socket that is served.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Serving(u64);

impl Datagrams {
    /// Starts the threads.
    pub(crate) fn start(count: usize, shared: &Arc<Shared>) -> io::Result<Datagrams> {
        let mut datagrams = Datagrams { sets: Vec::new(), threads: Vec::new(), next: AtomicU64::new(0) };
        for index in 0..count.max(1) {
            let set = Arc::new(SocketSet {
                epoll: Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?,
                stop: EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?,
                stopping: AtomicBool::new(false),
                receivers: Mutex::default(),
            });
            set.epoll.add(&set.stop, EpollEvent::new(EpollFlags::EPOLLIN, STOP_EVENT))?;
            let (serving, shared) = (set.clone(), shared.clone());
            datagrams.sets.push(set);
            let thread = thread::Builder::new().name(format!("dns-udp-{index}"));
            datagrams.threads.push(thread.spawn(move || serve(&serving, &shared))?);
        }
        Ok(datagrams)
    }

    /// Serves a socket.
    pub(crate) fn add(&self, socket: UdpSocket, client: Arc<DnsClient>) -> io::Result<Serving> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let set = self.set(number);
        let socket = Arc::new(socket);
        let mut receivers = set.receivers.lock();
        set.epoll.add(&socket, EpollEvent::new(EpollFlags::EPOLLIN, number))?;
        receivers.insert(number, Receiver { socket, client });
        Ok(Serving(number))
    }

    /// Stops serving a socket and closes it.
    pub(crate) fn remove(&self, serving: Serving) {
        let set = self.set(serving.0);
        let mut receivers = set.receivers.lock();
        if let Some(receiver) = receivers.remove(&serving.0) {
            let _ = set.epoll.delete(&receiver.socket);
        }
    }

    fn set(&self, number: u64) -> &SocketSet {
        // The remainder is less than the number of sets.
        &self.sets[(number % self.sets.len() as u64) as usize]
    }
}

impl Drop for Datagrams {
    fn drop(&mut self) {
        for set in &self.sets {
            set.stopping.store(true, Ordering::Relaxed);
            let _ = set.stop.write(1);
        }
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

fn serve(set: &SocketSet, shared: &Arc<Shared>) {
    let mut buffers = Buffers::new();
    let mut events = [EpollEvent::empty(); MAX_EVENTS_PER_WAIT];
    while shared.waits_for_names() {
        thread::sleep(super::serve::NAMES_POLL_INTERVAL);
    }
    while !set.stopping.load(Ordering::Relaxed) {
        let count = match set.epoll.wait(&mut events, EpollTimeout::NONE) {
            Ok(count) => count,
            Err(nix::errno::Errno::EINTR) => continue,
            Err(error) => {
                tracing::error!(%error, "failed to wait for DNS queries: a DNS thread ends");
                return;
            }
        };
        let receivers = set.receivers.lock();
        for event in &events[..count] {
            if let Some(receiver) = receivers.get(&event.data()) {
                buffers.serve(receiver, shared);
            }
        }
    }
}

/// The buffers of a thread, reused for each batch.
struct Buffers {
    input: Vec<[u8; MAX_QUERY_BYTES]>,
    received: MultiHeaders<SockaddrIn>,
    sent: MultiHeaders<SockaddrIn>,
    answers: Vec<(SockaddrIn, Vec<u8>)>,
    shuffle: Shuffle,
}

impl Buffers {
    fn new() -> Buffers {
        Buffers {
            input: vec![[0; MAX_QUERY_BYTES]; DATAGRAMS_PER_CALL],
            received: MultiHeaders::preallocate(DATAGRAMS_PER_CALL, None),
            sent: MultiHeaders::preallocate(DATAGRAMS_PER_CALL, None),
            answers: Vec::with_capacity(DATAGRAMS_PER_CALL),
            shuffle: Shuffle::new(),
        }
    }

    /// Receives up to a batch of datagrams from a socket and answers them.
    fn serve(&mut self, receiver: &Receiver, shared: &Shared) {
        let Buffers { input, received, answers, shuffle, .. } = self;
        let mut origins = [(0usize, None); DATAGRAMS_PER_CALL];
        let mut slices: Vec<[IoSliceMut<'_>; 1]> = input.iter_mut().map(|bytes| [IoSliceMut::new(bytes)]).collect();
        let count = {
            let descriptor = receiver.socket.as_raw_fd();
            let Ok(messages) = recvmmsg(descriptor, received, slices.iter_mut(), MsgFlags::MSG_DONTWAIT, None) else {
                return;
            };
            let mut count = 0;
            for (message, origin) in messages.zip(&mut origins) {
                *origin = (message.bytes, message.address);
                count += 1;
            }
            count
        };
        for (bytes, (length, address)) in input.iter().zip(&origins[..count]) {
            let Some(peer) = address else { continue };
            let reply = || ReplyTo::Udp(Arc::downgrade(&receiver.socket), SocketAddrV4::from(*peer));
            // The parser is a library, and its input is untrusted: if it panics, only this query gets no answer, and the DNS of all
            // sandboxes continues. No state can be inconsistent, as handling a query changes only counters.
            let handled = catch_unwind(AssertUnwindSafe(|| {
                shared.handle(&receiver.client, &bytes[..*length], Transport::Udp, shuffle, reply)
            }));
            let answer = handled.unwrap_or_else(|_| {
                tracing::error!(sandbox = %receiver.client.sandbox, "a DNS query caused a panic and is not answered");
                None
            });
            answers.extend(answer.map(|answer| (*peer, answer)));
        }
        self.send(&receiver.socket);
    }

    fn send(&mut self, socket: &UdpSocket) {
        let slices: Vec<[IoSlice<'_>; 1]> = self.answers.iter().map(|(_, answer)| [IoSlice::new(answer)]).collect();
        let peers: Vec<Option<SockaddrIn>> = self.answers.iter().map(|(peer, _)| Some(*peer)).collect();
        let mut first = 0;
        while first < slices.len() {
            let rest = (slices[first..].iter(), &peers[first..]);
            let descriptor = socket.as_raw_fd();
            first += match sendmmsg(descriptor, &mut self.sent, rest.0, rest.1, [], MsgFlags::MSG_DONTWAIT) {
                Ok(sent) => sent.count().max(1),
                // This answer cannot be sent, but others may; UDP clients retry.
                Err(_) => 1,
            };
        }
        self.answers.clear();
    }
}
