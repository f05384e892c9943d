//! Tests whether the underlay carries tunnels, when a node joins: otherwise only large packets would fail later.
//!
//! The other side needs no helper. The kernel answers a datagram to a closed port with "port unreachable" and a connection with a reset,
//! both only if the checksum was right. Probes with the mesh's packet mark go through the tunnel. The answers return outside the tunnel, so
//! each node tests its own direction.
//!
//! A firewall drops packets to closed ports, too. So a lost probe proves a wrong checksum only if the same probe arrives outside the tunnel.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn, bind, connect, getsockopt, recv, sendto,
    setsockopt, socket, sockopt,
};
use nix::sys::time::TimeVal;

use crate::error::NetdError;
use crate::fabric::cluster::Underlay;
use crate::host::Host;
use crate::model::mark::NodeMark;

/// Timeout for an answer: the longest round trip on earth takes some 300 ms.
const PROBE_TIMEOUT: Duration = Duration::from_millis(400);
/// The shortest timeout once the round trip is known, as a busy host answers late.
const MIN_PROBE_TIMEOUT: Duration = Duration::from_millis(100);
/// Attempts before a probe counts as lost. Packets get lost, and one of the ports may be open.
const PROBE_ATTEMPTS: u16 = 3;
/// The first port to probe, which is rarely open (traceroute's).
const FIRST_PROBE_PORT: u16 = 33_434;
/// Bytes of the headers before a datagram's content: IP 20, UDP 8.
const DATAGRAM_HEADER_BYTES: u32 = 28;
/// The smallest packet that every link must carry, in bytes (RFC 791).
const MIN_PACKET_BYTES: u32 = 576;

/// Result of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnderlayVerdict {
    /// Packets of full size arrive intact.
    Carries {
        /// MTU inside the tunnel, in bytes.
        mtu: u32,
    },
    /// Nothing arrives, neither inside nor outside a tunnel.
    Unreachable,
    /// The node answers, but tunnelled packets do not arrive.
    Filtered {
        /// UDP port of the tunnels.
        port: u16,
    },
    /// The same in a cluster that encrypts.
    FilteredEncrypted {
        /// UDP port of WireGuard.
        port: u16,
        /// UDP port of the tunnels inside it.
        inner: u16,
    },
    /// Only small packets arrive.
    TooSmall {
        /// MTU inside the tunnel according to the interface here.
        mtu: u32,
        /// The largest size that arrived.
        fits: u32,
        /// Bytes that the tunnel adds to both.
        overhead: u32,
    },
    /// Packets arrive with wrong checksums. [`Underlay::own_checksums`](crate::fabric::cluster::Underlay) avoids that.
    Checksums,
}

impl fmt::Display for UnderlayVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UnderlayVerdict::Carries { mtu } => write!(f, "tunnels carry packets of {mtu} bytes"),
            UnderlayVerdict::Unreachable => f.write_str("the node does not answer: check its address, and that it is up"),
            UnderlayVerdict::Filtered { port } => write!(
                f,
                "the node answers, but not through a tunnel: let UDP port {port} pass between the nodes (firewall, security \
                 group), or choose another port for the cluster; or the node has no tunnel to us yet"
            ),
            UnderlayVerdict::FilteredEncrypted { port, inner } => write!(
                f,
                "the node answers, but not through a tunnel: let UDP port {port} pass between the nodes, and port {inner} on the links \
                 orw-* in the node's own firewall; `orch cluster encryption` shows the handshakes"
            ),
            UnderlayVerdict::TooSmall { mtu, fits, overhead } => write!(
                f,
                "packets of {fits} bytes pass through a tunnel, packets of {mtu} bytes do not: the path between the nodes carries only \
                 {} of the {} bytes that the link here allows; set the link's MTU to that",
                fits + overhead,
                mtu + overhead
            ),
            UnderlayVerdict::Checksums => f.write_str(
                "packets arrive through a tunnel with wrong checksums: the network card or its driver computes them wrongly for \
                 tunnelled packets",
            ),
        }
    }
}

impl UnderlayVerdict {
    /// Whether tunnels work as they should.
    pub fn is_good(&self) -> bool {
        matches!(self, UnderlayVerdict::Carries { .. })
    }
}

/// The path to a node.
#[derive(Debug, Clone, Copy)]
struct Path {
    from: Ipv4Addr,
    to: Ipv4Addr,
    /// Mark that routes packets through the tunnel; 0: outside it.
    mark: u32,
    /// A TCP port that the node's firewall should let pass.
    open_port: u16,
}

impl Path {
    fn outside(self) -> Self {
        Self { mark: 0, ..self }
    }
}

/// Probes the tunnel to a peer with this number in marks. `mtu`: inside the tunnel.
pub(crate) fn run(
    host: &Host,
    peer: IpAddr,
    open_port: u16,
    underlay: Underlay,
    number: u16,
    mtu: u32,
) -> Result<UnderlayVerdict, NetdError> {
    let (IpAddr::V4(from), IpAddr::V4(to)) = (underlay.address, peer) else {
        return Err(NetdError::invalid(format_args!("node {peer}"), "only nodes with an IPv4 address can be probed"));
    };
    let overhead = host.mtu_at(underlay.address)?.saturating_sub(mtu);
    let path = Path { from, to, mark: NodeMark::of(number).bits(), open_port };
    let judged = host.run(|| judge(path, mtu, underlay.port, overhead))?;
    judged.map_err(NetdError::system(format!("probe the underlay to node {peer}")))
}

fn judge(path: Path, mtu: u32, port: u16, overhead: u32) -> io::Result<UnderlayVerdict> {
    let outside = path.outside();
    let mut start = Instant::now();
    let answers_datagrams = datagram_arrives(path, MIN_PACKET_BYTES)?;
    if !answers_datagrams {
        start = Instant::now();
        if !echo_arrives(path, MIN_PACKET_BYTES, PROBE_TIMEOUT)? {
            let answers =
                datagram_arrives(outside, MIN_PACKET_BYTES)? || echo_arrives(outside, MIN_PACKET_BYTES, PROBE_TIMEOUT)?;
            return Ok(if answers { UnderlayVerdict::Filtered { port } } else { UnderlayVerdict::Unreachable });
        }
    }
    let round_trip = start.elapsed();

    if !answers_datagrams && datagram_arrives(outside, MIN_PACKET_BYTES)? {
        return Ok(UnderlayVerdict::Checksums);
    }

    if !answers_datagrams || !datagram_arrives(path, mtu)? {
        if !echo_arrives(path, mtu, PROBE_TIMEOUT)? {
            return Ok(UnderlayVerdict::TooSmall { mtu, fits: largest_packet(path, mtu, round_trip)?, overhead });
        }
        if answers_datagrams {
            return Ok(UnderlayVerdict::Checksums);
        }
    }

    if !connection_arrives(path)? && connection_arrives(outside)? {
        return Ok(UnderlayVerdict::Checksums);
    }
    Ok(UnderlayVerdict::Carries { mtu })
}

/// The largest size that arrives, in bytes. It uses echo requests, since hosts limit other ICMP answers to one per second.
fn largest_packet(path: Path, mut too_large: u32, round_trip: Duration) -> io::Result<u32> {
    // Up to a dozen probes may time out, so the timeout adapts to the round trip.
    let wait = (round_trip * 8).clamp(MIN_PROBE_TIMEOUT, PROBE_TIMEOUT);

    let mut fits = MIN_PACKET_BYTES;
    while too_large - fits > 1 {
        let middle = fits.midpoint(too_large);
        if echo_arrives(path, middle, wait)? {
            fits = middle;
        } else {
            too_large = middle;
        }
    }
    Ok(fits)
}

/// Whether a datagram in a packet of `size` bytes arrives intact.
fn datagram_arrives(path: Path, size: u32) -> io::Result<bool> {
    for attempt in 0..PROBE_ATTEMPTS {
        let client = UdpSocket::bind((path.from, 0))?;
        setsockopt(&client, sockopt::Mark, &path.mark)?;
        client.set_read_timeout(Some(PROBE_TIMEOUT))?;
        client.connect((path.to, FIRST_PROBE_PORT + attempt))?;
        // If a router has refused an earlier one for its size, the kernel would fragment this one, and the fragments would arrive.
        if getsockopt(&client, sockopt::IpMtu).is_ok_and(|known| u32::try_from(known).is_ok_and(|known| known < size)) {
            return Ok(false);
        }
        match client.send(&vec![0; (size - DATAGRAM_HEADER_BYTES) as usize]) {
            Err(error) if error.raw_os_error() == Some(libc::EMSGSIZE) => return Ok(false),
            // The error of an earlier attempt, or no route.
            Err(_) => continue,
            Ok(_) => {}
        }
        match client.recv(&mut [0; 16]) {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => return Ok(true),
            Ok(_) => return Ok(true),
            Err(_) => {}
        }
    }
    Ok(false)
}

/// Whether a TCP connection is answered, be it with a reset. The open port comes last, because its program sees the connection.
fn connection_arrives(path: Path) -> io::Result<bool> {
    for port in [FIRST_PROBE_PORT, FIRST_PROBE_PORT + 1, path.open_port, path.open_port] {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let client = socket(AddressFamily::Inet, SockType::Stream, flags, None)?;
        setsockopt(&client, sockopt::Mark, &path.mark)?;
        bind(client.as_raw_fd(), &SockaddrIn::from(SocketAddrV4::new(path.from, 0)))?;
        match connect(client.as_raw_fd(), &SockaddrIn::from(SocketAddrV4::new(path.to, port))) {
            Ok(()) | Err(Errno::ECONNREFUSED) => return Ok(true),
            Err(Errno::EINPROGRESS) => {}
            Err(_) => continue,
        }
        let mut fds = [PollFd::new(client.as_fd(), PollFlags::POLLOUT)];
        let timeout = PollTimeout::try_from(PROBE_TIMEOUT).unwrap_or(PollTimeout::ZERO);
        if poll(&mut fds, timeout)? > 0 {
            let outcome = Errno::from_raw(getsockopt(&client, sockopt::SocketError)?);
            if matches!(outcome, Errno::UnknownErrno | Errno::ECONNREFUSED) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Whether an echo request of this size is answered; no card computes its checksum. Each attempt waits this long.
fn echo_arrives(path: Path, size: u32, wait: Duration) -> io::Result<bool> {
    let flags = SockFlag::SOCK_CLOEXEC;
    let client: OwnedFd = socket(AddressFamily::Inet, SockType::Raw, flags, SockProtocol::Icmp)?;
    setsockopt(&client, sockopt::Mark, &path.mark)?;
    setsockopt(&client, sockopt::ReceiveTimeout, &TimeVal::new(0, wait.as_micros() as i64))?;
    bind(client.as_raw_fd(), &SockaddrIn::from(SocketAddrV4::new(path.from, 0)))?;
    let to = SockaddrIn::from(SocketAddrV4::new(path.to, 0));
    // Distinguishes our replies from those to other programs on this host.
    let identifier = (std::process::id() as u16).to_be_bytes();
    for attempt in 0..PROBE_ATTEMPTS {
        let sequence = attempt.to_be_bytes();
        let mut request = vec![8, 0, 0, 0, identifier[0], identifier[1], sequence[0], sequence[1]];
        let sum: u32 = request.chunks(2).map(|pair| u32::from(u16::from_be_bytes([pair[0], pair[1]]))).sum();
        let sum = !(((sum & 0xffff) + (sum >> 16)) as u16);
        request[2..4].copy_from_slice(&sum.to_be_bytes());
        // Zeros do not change the checksum. The IP header takes 20 bytes.
        request.resize(size as usize - 20, 0);
        if sendto(client.as_raw_fd(), &request, &to, MsgFlags::empty()).is_err() {
            continue;
        }
        let start = Instant::now();
        while start.elapsed() < wait {
            let mut packet = [0; 128];
            let Ok(length) = recv(client.as_raw_fd(), &mut packet, MsgFlags::empty()) else { break };
            let header = usize::from(packet[0] & 15) * 4;
            let from = <[u8; 4]>::try_from(&packet[12..16]).map(Ipv4Addr::from);
            let answer = packet.get(header..length).unwrap_or(&[]);
            if from.ok() == Some(path.to) && answer.first() == Some(&0) && answer.get(4..6) == Some(&identifier) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
