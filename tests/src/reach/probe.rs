//! Makes thousands of attempts at once. One thread opens the sockets of servers and clients in the namespaces of the parties, and serves
//! them all.
//!
//! Each request has the number of its attempt, and each answer that of its server. A server records a request before it answers, so a
//! datagram counts even if the answer is lost. Requests are HTTP, so that they also pass a route.

use std::ffi::OsString;
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrStorage, connect, setsockopt, socket, sockopt};

use super::attempt::Attempt;
use super::party::Party;
use super::plan::{CONTAINER_PORTS, MACHINE_PORT, Protocol};

/// How long servers listen after the last attempt has begun. The kernel repeats a lost SYN after one second.
const LISTEN_TIME: Duration = Duration::from_millis(1200);
/// A burst can overflow a queue, so clients repeat their datagrams.
const REPEAT_INTERVAL: Duration = Duration::from_millis(500);
/// The longest sleep between two looks at the clock.
const POLL_TIMEOUT_MS: u16 = 50;
/// More than any request or answer.
const BUFFER_BYTES: usize = 2048;

/// How an attempt has ended for its client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    /// By this party.
    Answered(usize),
    Refused,
    /// An error, or the first line of an answer that no party has sent.
    Failed(String),
    Silent,
}

/// A request at a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Arrival {
    /// The party and its port.
    pub(super) server: (usize, u16),
    /// The client's address, as the server sees it.
    pub(super) peer: IpAddr,
}

/// What has become of an attempt.
#[derive(Debug, Clone)]
pub(super) struct Trace {
    pub(super) outcome: Outcome,
    pub(super) arrivals: Vec<Arrival>,
}

/// Makes the attempts. Waits up to `timeout` for those that are `awaited`.
pub(super) fn run(parties: &[Party], attempts: &[Attempt], awaited: &[bool], timeout: Duration) -> Vec<Trace> {
    static ROUNDS: AtomicU32 = AtomicU32::new(0);
    let (_, most_files) = getrlimit(Resource::RLIMIT_NOFILE).expect("the limit can be read");
    setrlimit(Resource::RLIMIT_NOFILE, most_files, most_files).expect("the limit can be raised");

    let traces = vec![Trace { outcome: Outcome::Silent, arrivals: Vec::new() }; attempts.len()];
    let mut prober = Prober { round: ROUNDS.fetch_add(1, Ordering::Relaxed), attempts, sockets: Vec::new(), traces };
    // The thread changes its namespace.
    std::thread::scope(|scope| {
        scope.spawn(|| {
            prober.begin(parties);
            prober.finish(awaited, timeout);
        });
    });
    prober.traces
}

enum Socket {
    Listener { listener: TcpListener, server: (usize, u16) },
    Accepted { stream: TcpStream, arrival: Arrival, request: String },
    DatagramServer { socket: UdpSocket, server: (usize, u16) },
    Connecting { stream: TcpStream, attempt: usize },
    Asking { stream: TcpStream, attempt: usize, answer: String },
    DatagramClient { socket: UdpSocket, attempt: usize },
}

impl Socket {
    fn awaits(&self) -> (BorrowedFd<'_>, PollFlags) {
        match self {
            Self::Listener { listener, .. } => (listener.as_fd(), PollFlags::POLLIN),
            Self::Accepted { stream, .. } | Self::Asking { stream, .. } => (stream.as_fd(), PollFlags::POLLIN),
            Self::Connecting { stream, .. } => (stream.as_fd(), PollFlags::POLLOUT),
            Self::DatagramServer { socket, .. } | Self::DatagramClient { socket, .. } => {
                (socket.as_fd(), PollFlags::POLLIN)
            }
        }
    }
}

struct Prober<'a> {
    /// Tells late requests of an earlier round from those of this one.
    round: u32,
    attempts: &'a [Attempt],
    sockets: Vec<Socket>,
    traces: Vec<Trace>,
}

impl Prober<'_> {
    fn begin(&mut self, parties: &[Party]) {
        for (place, party) in parties.iter().enumerate().filter(|(_, party)| party.listens) {
            party.enter();
            self.listen(place, party);
        }

        for (place, party) in parties.iter().enumerate() {
            party.enter();
            for (number, _) in self.attempts.iter().enumerate().filter(|(_, attempt)| attempt.from == place) {
                self.connect(number, party);
            }
            self.serve(0);
        }
    }

    fn finish(&mut self, awaited: &[bool], timeout: Duration) {
        let began = Instant::now();
        let mut repeated = began;
        loop {
            let is_waiting =
                self.traces.iter().zip(awaited).any(|(trace, awaited)| *awaited && trace.outcome == Outcome::Silent);
            if began.elapsed() >= if is_waiting { timeout } else { LISTEN_TIME } {
                return;
            }

            if repeated.elapsed() >= REPEAT_INTERVAL {
                self.repeat_datagrams();
                repeated = Instant::now();
            }
            self.serve(POLL_TIMEOUT_MS);
        }
    }

    /// Each address has its own sockets, so that an answer comes from the address that was asked.
    fn listen(&mut self, place: usize, party: &Party) {
        // A container's own loopback address would answer in place of the host's, once its interface is removed.
        let (endpoints, ports): (Vec<_>, &[u16]) = match party.service() {
            Some(_) => (party.outer_endpoints().collect(), &CONTAINER_PORTS),
            None => (party.endpoints.iter().collect(), &[MACHINE_PORT]),
        };
        for (address, port) in endpoints.iter().flat_map(|own| ports.iter().map(|port| (own.address, *port))) {
            let sockets =
                TcpListener::bind((address, port)).and_then(|tcp| Ok((tcp, UdpSocket::bind((address, port))?)));
            let (listener, socket) = match sockets {
                Ok(sockets) => sockets,
                // An update has just removed the container.
                Err(error) if error.kind() == ErrorKind::AddrNotAvailable => continue,
                Err(error) => panic!("{} cannot listen on port {port} of {address}: {error}", party.name),
            };

            listener.set_nonblocking(true).and(socket.set_nonblocking(true)).expect("a socket can be set up");
            let server = (place, port);
            self.sockets.extend([Socket::Listener { listener, server }, Socket::DatagramServer { socket, server }]);
        }
    }

    fn connect(&mut self, attempt: usize, party: &Party) {
        let Attempt { to, protocol, .. } = self.attempts[attempt];
        let family = if to.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
        let kind = if protocol == Protocol::Tcp { SockType::Stream } else { SockType::Datagram };
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let client = socket(family, kind, flags, None).expect("the limit of open files suffices");
        if to.ip().is_loopback() && party.service().is_some() {
            aim_at_host(&client, party);
        }

        match (connect(client.as_raw_fd(), &SockaddrStorage::from(to)), protocol) {
            (Ok(()) | Err(Errno::EINPROGRESS), Protocol::Tcp) => {
                self.sockets.push(Socket::Connecting { stream: client.into(), attempt });
            }
            (Ok(()), Protocol::Udp) => {
                let socket = UdpSocket::from(client);
                match socket.send(self.request(attempt).as_bytes()) {
                    Ok(_) => self.sockets.push(Socket::DatagramClient { socket, attempt }),
                    Err(error) => self.end(attempt, Err(error)),
                }
            }
            (Err(errno), _) => self.end(attempt, Err(errno.into())),
        }
    }

    fn repeat_datagrams(&self) {
        for socket in &self.sockets {
            if let Socket::DatagramClient { socket, attempt } = socket {
                let _ = socket.send(self.request(*attempt).as_bytes());
            }
        }
    }

    fn request(&self, attempt: usize) -> String {
        let site = self.attempts[attempt].site.as_deref().unwrap_or("none");
        format!("GET /{}/{attempt} HTTP/1.1\r\nHost: {site}\r\nConnection: close\r\n\r\n", self.round)
    }

    /// Takes one step on each socket that is ready.
    fn serve(&mut self, timeout_ms: u16) {
        let waiting = self.sockets.iter().map(Socket::awaits).map(|(socket, flags)| PollFd::new(socket, flags));
        let mut waiting: Vec<PollFd<'_>> = waiting.collect();
        // A signal only ends the wait early.
        let _ = poll(&mut waiting, timeout_ms);
        let ready: Vec<bool> = waiting.iter().map(|socket| socket.any().unwrap_or(true)).collect();

        for (socket, is_ready) in std::mem::take(&mut self.sockets).into_iter().zip(ready) {
            let next = if is_ready { self.step(socket) } else { Some(socket) };
            self.sockets.extend(next);
        }
    }

    /// Returns the socket unless its work is done.
    fn step(&mut self, mut current: Socket) -> Option<Socket> {
        let mut buffer = [0; BUFFER_BYTES];
        match current {
            Socket::Listener { ref listener, server } => {
                while let Ok((stream, peer)) = listener.accept() {
                    let arrival = Arrival { server, peer: peer.ip() };
                    self.sockets.push(Socket::Accepted { stream, arrival, request: String::new() });
                }
            }
            Socket::Accepted { ref mut stream, arrival, ref mut request } => {
                let length = stream.read(&mut buffer).ok().filter(|length| *length > 0)?;
                request.push_str(&String::from_utf8_lossy(&buffer[..length]));
                if request.contains("\r\n\r\n") {
                    let _ = stream.write_all(self.answer(request, arrival)?.as_bytes());
                    return None;
                }
            }
            Socket::DatagramServer { ref socket, server } => {
                while let Ok((length, peer)) = socket.recv_from(&mut buffer) {
                    self.answer_datagram(socket, server, &buffer[..length], peer);
                }
            }
            Socket::Connecting { mut stream, attempt } => match stream.write_all(self.request(attempt).as_bytes()) {
                Ok(()) => return Some(Socket::Asking { stream, attempt, answer: String::new() }),
                Err(error) => {
                    self.end(attempt, Err(error));
                    return None;
                }
            },
            Socket::Asking { ref mut stream, attempt, ref mut answer } => match stream.read(&mut buffer) {
                Ok(length @ 1..) => answer.push_str(&String::from_utf8_lossy(&buffer[..length])),
                Err(error) if answer.is_empty() => {
                    self.end(attempt, Err(error));
                    return None;
                }
                _ => {
                    self.end(attempt, Ok(answer));
                    return None;
                }
            },
            Socket::DatagramClient { ref socket, attempt } => match socket.recv(&mut buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                received => {
                    self.end(attempt, received.map(|length| str::from_utf8(&buffer[..length]).unwrap_or_default()));
                    return None;
                }
            },
        }
        Some(current)
    }

    fn answer_datagram(&mut self, socket: &UdpSocket, server: (usize, u16), request: &[u8], peer: SocketAddr) {
        if let Some(answer) = self.answer(&String::from_utf8_lossy(request), Arrival { server, peer: peer.ip() }) {
            let _ = socket.send_to(answer.as_bytes(), peer);
        }
    }

    /// Records a request of this round, and returns the answer to it.
    fn answer(&mut self, request: &str, arrival: Arrival) -> Option<String> {
        let (attempt, _) = request.strip_prefix(&format!("GET /{}/", self.round))?.split_once(' ')?;
        self.traces.get_mut(attempt.parse::<usize>().ok()?)?.arrivals.push(arrival);

        let body = format!("party {}", arrival.server.0);
        Some(format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}", body.len()))
    }

    fn end(&mut self, attempt: usize, answer: std::io::Result<&str>) {
        self.traces[attempt].outcome = match answer {
            Ok(answer) => match answer.rsplit_once("party ").and_then(|(_, party)| party.parse().ok()) {
                Some(party) => Outcome::Answered(party),
                None => Outcome::Failed(answer.lines().next().unwrap_or("closed without an answer").to_owned()),
            },
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => Outcome::Refused,
            Err(error) => Outcome::Failed(error.to_string()),
        };
    }
}

/// Makes a container's socket send to the host's loopback addresses instead of its own, as any container can with a raw socket.
fn aim_at_host(socket: &OwnedFd, container: &Party) {
    let Some(endpoint) = container.outer_endpoints().next() else { return };
    std::fs::write("/proc/sys/net/ipv4/conf/all/route_localnet", "1").expect("the setting can be written");
    // It fails if an update has just removed the interface.
    let _ = setsockopt(socket, sockopt::BindToDevice, &OsString::from(&endpoint.interface));
}
