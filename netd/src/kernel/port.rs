//! Ports of the host. While published, they are reserved by our own sockets, so that no other program takes them; and if one is in use, its
//! owner is found. The sockets listen, because Lima and WSL forward only such ports to the desktop.
//!
//! A socket on the address of a copy keeps other programs from listening on that port of all addresses. So the agent has such sockets
//! only where a desktop forwards them.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6, TcpListener, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::{fs, io};

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, Backlog, SockFlag, SockType, SockaddrIn, SockaddrIn6, SockaddrStorage, UnixAddr, bind, getsockname,
    listen, setsockopt, socket, sockopt,
};

use crate::model::config::{PortRequest, Protocol, PublishedPort};

/// Attempts to find a number that is free on IPv4 and IPv6. One fails only if the number is in use on one family alone.
const ANY_PORT_ATTEMPTS: usize = 16;
/// The state of a listening socket in `/proc/net/tcp`.
const LISTENING: u8 = 10;
/// The owner of the agent's sockets that have SO_REUSEPORT. Only sockets of one user can share a port, and no program runs as this one.
const SHARING_USER: u32 = u32::MAX - 2;

/// The owner of a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PortOwner {
    /// A process of this host.
    Process {
        /// Its number.
        pid: u32,
        /// Its name (`/proc/PID/comm`).
        name: String,
    },
    /// A sandbox of this netd.
    Sandbox(String),
    /// The container of such a sandbox, by the name that only the caller knows.
    Container(String),
    /// No visible process has the socket: it is in another PID namespace, or closing.
    Unknown,
}

impl fmt::Display for PortOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PortOwner::Process { pid, name } => write!(f, "{name} (pid {pid})"),
            PortOwner::Sandbox(id) => write!(f, "sandbox {id}"),
            PortOwner::Container(name) => write!(f, "container {name}"),
            PortOwner::Unknown => f.write_str("a process that cannot be seen from here"),
        }
    }
}

/// Why a port cannot be published.
#[derive(Debug, thiserror::Error)]
pub enum PortError {
    /// The port is in use.
    #[error("port {port}/{protocol}{} is in use by {owner}", on_address(.address))]
    Taken {
        /// The port of the host.
        port: u16,
        /// Its protocol.
        protocol: Protocol,
        /// The requested address.
        address: Option<IpAddr>,
        /// Its owner.
        owner: PortOwner,
    },
    /// All ports of the range are in use.
    #[error("no port of {first}-{last}/{protocol}{} is free; {first} is in use by {owner}", on_address(.address))]
    AllTaken {
        /// The first port of the range.
        first: u16,
        /// The last one.
        last: u16,
        /// Their protocol.
        protocol: Protocol,
        /// The requested address.
        address: Option<IpAddr>,
        /// The owner of the first one.
        owner: PortOwner,
    },
    /// No interface of this host has the address.
    #[error("cannot publish port {port}/{protocol} on {address}: no interface of this host has that address")]
    NoSuchAddress {
        /// The port of the host.
        port: u16,
        /// Its protocol.
        protocol: Protocol,
        /// The address.
        address: IpAddr,
    },
    /// Only root may listen on it.
    #[error(
        "port {port}/{protocol} needs root: publish a higher port, or let root run `sysctl net.ipv4.ip_unprivileged_port_start={port}`"
    )]
    Privileged {
        /// The port of the host.
        port: u16,
        /// Its protocol.
        protocol: Protocol,
    },
    /// The kernel refused the socket.
    #[error("cannot reserve port {port}/{protocol}: {source}")]
    Socket {
        /// The port of the host.
        port: u16,
        /// Its protocol.
        protocol: Protocol,
        /// The kernel's answer.
        source: io::Error,
    },
}

/// The process that holds a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Holder {
    /// The agent. `forwards4`: the kernel forwards IPv4, so its socket only reserves the port.
    Agent { forwards4: bool },
    /// The relay of an ordinary user. `has_neighbour`: it has the same port for a copy or its original.
    Relay { has_neighbour: bool },
}

impl Holder {
    /// Whether the ports of copies have sockets, which stand beside those of their originals.
    fn binds_copies(self) -> bool {
        matches!(self, Holder::Relay { .. }) || orch_desktop::forwards_ports()
    }
}

/// The sockets beside which a port is bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Beside {
    Nothing,
    /// Those of a copy or its original, which have SO_REUSEPORT.
    Neighbours,
    /// Any TCP socket, by the kernel's repair mode. Only for a socket that accepts no connection.
    Anything,
}

/// Whether an address is that of a copy of a stack. Ports that are published on all addresses are not published on these.
pub(crate) fn is_copy_address(address: IpAddr) -> bool {
    matches!(address, IpAddr::V4(four) if four.octets()[0] == 127 && four.octets()[1] >= 128)
}

fn on_address(address: &Option<IpAddr>) -> String {
    address.map(|a| format!(" on {a}")).unwrap_or_default()
}

/// A socket that reserves a port.
#[derive(Debug)]
pub(crate) enum HeldSocket {
    /// Listens, for the relay to serve.
    Tcp(TcpListener),
    Udp(UdpSocket),
    /// Only reserves the number: the nftables table redirects all packets before they reach it.
    Idle(#[expect(dead_code, reason = "it keeps the port bound")] OwnedFd),
}

impl HeldSocket {
    /// Receives only from the loopback interface from now on. The port stays reserved on all its addresses.
    pub(crate) fn admit_only_loopback(&self) -> Result<(), Errno> {
        let loopback = OsString::from("lo");
        match self {
            HeldSocket::Tcp(listener) => setsockopt(listener, sockopt::BindToDevice, &loopback),
            HeldSocket::Udp(socket) => setsockopt(socket, sockopt::BindToDevice, &loopback),
            HeldSocket::Idle(_) => Ok(()),
        }
    }
}

/// A reserved port of the host.
#[derive(Debug)]
pub(crate) struct Reservation {
    pub(crate) port: PublishedPort,
    pub(crate) sockets: Vec<HeldSocket>,
}

/// Reserves a port in the calling thread's namespace. `forwards4`: the nftables table redirects all IPv4 packets, so that nothing needs to
/// serve the IPv4 socket.
pub(crate) fn reserve(request: &PortRequest, forwards4: bool) -> Result<Reservation, PortError> {
    try_reserve(request, Holder::Agent { forwards4 }).map_err(|(port, errno)| explain(request, port, errno))
}

/// Listens on a TCP port of all addresses, in the calling thread's namespace. The sockets do not block.
///
/// # Errors
/// Names the owner of a port that is in use.
pub fn listeners(port: u16) -> Result<Vec<TcpListener>, PortError> {
    let request = PortRequest { host_ip: None, host_ports: (port, port), target: port, protocol: Protocol::Tcp };
    let sockets = reserve(&request, false)?.sockets.into_iter();
    Ok(sockets
        .filter_map(|socket| if let HeldSocket::Tcp(listener) = socket { Some(listener) } else { None })
        .collect())
}

/// Like [`reserve`]; fails with the port and the kernel's answer.
pub(crate) fn try_reserve(request: &PortRequest, holder: Holder) -> Result<Reservation, (u16, Errno)> {
    let (first, last) = request.host_ports;
    let attempts = if (first, last) == (0, 0) { ANY_PORT_ATTEMPTS } else { 1 };
    for port in (0..attempts).flat_map(|_| first..=last.max(first)) {
        match bind_all(request, port, holder) {
            Ok((port, held)) => return Ok(reservation(request, port, held)),
            Err(Errno::EADDRINUSE) => {}
            Err(errno) => return Err((port, errno)),
        }
    }
    Err((first, Errno::EADDRINUSE))
}

fn reservation(request: &PortRequest, host_port: u16, sockets: Vec<HeldSocket>) -> Reservation {
    let PortRequest { host_ip, target, protocol, .. } = *request;
    Reservation { port: PublishedPort { host_ip, host_port, target, protocol }, sockets }
}

/// The error of a failed [`try_reserve`].
pub(crate) fn explain(request: &PortRequest, port: u16, errno: Errno) -> PortError {
    let (protocol, (first, last)) = (request.protocol, request.host_ports);
    match (errno, request.host_ip) {
        (Errno::EADDRINUSE, address) if last > first => {
            PortError::AllTaken { first, last, protocol, address, owner: owner(address, first, protocol) }
        }
        (Errno::EACCES, _) => PortError::Privileged { port, protocol },
        (Errno::EADDRINUSE, address) => {
            PortError::Taken { port, protocol, address, owner: owner(address, port, protocol) }
        }
        (Errno::EADDRNOTAVAIL, Some(address)) => PortError::NoSuchAddress { port, protocol, address },
        _ => PortError::Socket { port, protocol, source: errno.into() },
    }
}

/// Binds one port on all requested addresses; with 0 the kernel chooses it.
fn bind_all(request: &PortRequest, mut port: u16, holder: Holder) -> Result<(u16, Vec<HeldSocket>), Errno> {
    if request.protocol == Protocol::Sctp {
        // The kernel can forward SCTP without supporting its sockets.
        return if port == 0 { Err(Errno::EPROTONOSUPPORT) } else { Ok((port, Vec::new())) };
    }
    let is_fixed = port != 0 && request.host_ports.0 >= request.host_ports.1;
    if let Some(address) = request.host_ip.filter(|address| is_copy_address(*address))
        && is_fixed
        && holder == (Holder::Agent { forwards4: true })
    {
        return Ok((port, hold_for_copy(address, port, request.protocol, holder)?));
    }
    let addresses = match request.host_ip {
        Some(address) => vec![address],
        None => vec![Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()],
    };
    let mut held = Vec::with_capacity(addresses.len());
    let beside = if holder == (Holder::Relay { has_neighbour: true }) { Beside::Neighbours } else { Beside::Nothing };
    for address in &addresses {
        let mut bound = bind_one(*address, port, request.protocol, holder, beside);
        if matches!(bound, Err(Errno::EADDRINUSE))
            && is_fixed
            && holder.binds_copies()
            && *address == Ipv4Addr::UNSPECIFIED
            && only_copies_have(port, request.protocol)
        {
            bound = bind_one(*address, port, request.protocol, holder, Beside::Neighbours);
        }
        match bound {
            Ok((socket, chosen)) => {
                port = chosen;
                held.push(socket);
            }
            // The host has no IPv6.
            Err(Errno::EAFNOSUPPORT | Errno::EADDRNOTAVAIL) if request.host_ip.is_none() && address.is_ipv6() => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok((port, held))
}

/// Holds the port of a copy, which the nftables table redirects. A name reserves it, since the socket may stand beside any other.
fn hold_for_copy(address: IpAddr, port: u16, protocol: Protocol, holder: Holder) -> Result<Vec<HeldSocket>, Errno> {
    let mut held = vec![HeldSocket::Idle(claim(address, port, protocol)?)];
    if !holder.binds_copies() {
        return Ok(held);
    }
    let beside = if protocol == Protocol::Tcp { Beside::Anything } else { Beside::Neighbours };
    match bind_one(address, port, protocol, holder, beside) {
        Ok((socket, _)) => held.push(socket),
        // Another program has the UDP port on all addresses, or a sandbox forbids the repair mode. The port works without a socket.
        Err(error) => tracing::debug!(%address, port, %protocol, %error, "the port of a copy has no listening socket"),
    }
    Ok(held)
}

/// Whether every socket that receives on this IPv4 port has the address of a copy.
fn only_copies_have(port: u16, protocol: Protocol) -> bool {
    let has_port = |socket: &&ListedSocket| socket.local.port() == port && socket.local.is_ipv4();
    let receives = |socket: &&ListedSocket| protocol == Protocol::Udp || socket.state == LISTENING;
    let sockets = list_sockets(protocol);
    let addresses: Vec<IpAddr> = sockets.iter().filter(has_port).filter(receives).map(|it| it.local.ip()).collect();
    !addresses.is_empty() && addresses.into_iter().all(is_copy_address)
}

fn bind_one(
    address: IpAddr,
    port: u16,
    protocol: Protocol,
    holder: Holder,
    beside: Beside,
) -> Result<(HeldSocket, u16), Errno> {
    let idle = holder == (Holder::Agent { forwards4: true }) && address.is_ipv4();
    if protocol == Protocol::Udp {
        let fd = bound_socket(address, port, SockType::Datagram, holder, beside)?;
        admit_neighbours(&fd, address, protocol, holder)?;
        let port = local_port(&fd)?;
        return Ok((if idle { HeldSocket::Idle(fd) } else { HeldSocket::Udp(UdpSocket::from(fd)) }, port));
    }
    // Without SO_REUSEADDR, connections of an earlier owner in TIME_WAIT would block the port. With it, other programs could bind the port
    // too unless the socket listens. Listening sockets are also shown by `ss -l`.
    let fd = bound_socket(address, port, SockType::Stream, holder, beside)?;
    listen(&fd, Backlog::MAXALLOWABLE)?;
    admit_neighbours(&fd, address, protocol, holder)?;
    let port = local_port(&fd)?;
    Ok((if idle { HeldSocket::Idle(fd) } else { HeldSocket::Tcp(TcpListener::from(fd)) }, port))
}

/// A bound socket. SO_REUSEADDR is for TCP only: with UDP, others could then share the port.
fn bound_socket(address: IpAddr, port: u16, kind: SockType, holder: Holder, beside: Beside) -> Result<OwnedFd, Errno> {
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let fd: OwnedFd = socket(family, kind, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, None)?;
    if family == AddressFamily::Inet6 {
        // IPv4 addresses have their own socket.
        setsockopt(&fd, sockopt::Ipv6V6Only, &true)?;
    }
    if matches!(holder, Holder::Agent { .. }) && holder.binds_copies() && address.is_ipv4() {
        // Without root, the socket stays the user's.
        let _ = std::os::unix::fs::fchown(&fd, Some(SHARING_USER), None);
    }
    if beside != Beside::Nothing && address.is_ipv4() {
        setsockopt(&fd, sockopt::ReusePort, &true)?;
    }
    if kind == SockType::Stream {
        setsockopt(&fd, sockopt::ReuseAddr, &true)?;
    }
    // After SO_REUSEADDR, which would overwrite its effect.
    if beside == Beside::Anything {
        setsockopt(&fd, sockopt::TcpRepair, &1)?;
    }
    match SocketAddr::new(address, port) {
        SocketAddr::V4(v4) => bind(fd.as_raw_fd(), &SockaddrIn::from(v4))?,
        SocketAddr::V6(v6) => bind(fd.as_raw_fd(), &SockaddrIn6::from(v6))?,
    }
    Ok(fd)
}

/// Lets the port of a copy be bound beside that of its original, in either order. Set after the bind, so that this bind has failed
/// beside any other program.
fn admit_neighbours(fd: &OwnedFd, address: IpAddr, protocol: Protocol, holder: Holder) -> Result<(), Errno> {
    if !holder.binds_copies() {
        return Ok(());
    }
    // The agent's copies need no consent for TCP.
    let copies_need_consent = protocol == Protocol::Udp || matches!(holder, Holder::Relay { .. });
    if is_copy_address(address) || address == Ipv4Addr::UNSPECIFIED && copies_need_consent {
        setsockopt(fd, sockopt::ReusePort, &true)?;
    }
    Ok(())
}

/// Reserves the port of a copy by an abstract name.
fn claim(address: IpAddr, port: u16, protocol: Protocol) -> Result<OwnedFd, Errno> {
    let fd = socket(AddressFamily::Unix, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    bind(fd.as_raw_fd(), &UnixAddr::new_abstract(format!("orch/port/{address}:{port}/{protocol}").as_bytes())?)?;
    Ok(fd)
}

fn local_port(fd: &OwnedFd) -> Result<u16, Errno> {
    let address: SockaddrStorage = getsockname(fd.as_raw_fd())?;
    let v4 = address.as_sockaddr_in().map(SockaddrIn::port);
    v4.or(address.as_sockaddr_in6().map(SockaddrIn6::port)).ok_or(Errno::EAFNOSUPPORT)
}

/// A socket of this host, from `/proc/net/tcp` and similar files.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct UsedPort {
    /// Local address; unspecified = all.
    pub address: IpAddr,
    /// Local port.
    pub port: u16,
    /// Protocol.
    pub protocol: Protocol,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ListedSocket {
    pub(crate) local: SocketAddr,
    pub(crate) remote: SocketAddr,
    /// 10 = listening; for UDP, 7 = unconnected.
    pub(crate) state: u8,
    pub(crate) inode: u64,
}

/// Ports on which the calling thread's namespace receives.
#[must_use]
pub fn used() -> Vec<UsedPort> {
    let mut used = BTreeSet::new();
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        let receiving = if protocol == Protocol::Tcp { LISTENING } else { 7 };
        for socket in list_sockets(protocol).into_iter().filter(|s| s.state == receiving) {
            used.insert(UsedPort { address: socket.local.ip(), port: socket.local.port(), protocol });
        }
    }
    used.into_iter().collect()
}

pub(crate) fn list_sockets(protocol: Protocol) -> Vec<ListedSocket> {
    let mut sockets = Vec::new();
    for suffix in ["", "6"] {
        // `/proc/net` would show the namespace of the process's main thread.
        let file = format!("/proc/thread-self/net/{protocol}{suffix}");
        let text = fs::read_to_string(file).unwrap_or_default();
        sockets.extend(text.lines().skip(1).filter_map(parse_socket));
    }
    sockets
}

/// One line: `sl local_address rem_address st tx:rx tr:when retrnsmt uid timeout inode …`.
fn parse_socket(line: &str) -> Option<ListedSocket> {
    let mut fields = line.split_ascii_whitespace();
    let (local, remote) = (parse_address(fields.nth(1)?)?, parse_address(fields.next()?)?);
    let state = u8::from_str_radix(fields.next()?, 16).ok()?;
    Some(ListedSocket { local, remote, state, inode: fields.nth(5)?.parse().ok()? })
}

fn parse_address(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let port = u16::from_str_radix(port, 16).ok()?;
    // Words of four bytes, each printed as a number in host byte order.
    let mut bytes = Vec::with_capacity(16);
    for at in (0..address.len()).step_by(8) {
        bytes.extend_from_slice(&u32::from_str_radix(address.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    }
    Some(match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(v4) => SocketAddrV4::new(v4.into(), port).into(),
        Err(_) => SocketAddrV6::new(<[u8; 16]>::try_from(&bytes[..]).ok()?.into(), port, 0, 0).into(),
    })
}

/// The owner of a port.
fn owner(address: Option<IpAddr>, port: u16, protocol: Protocol) -> PortOwner {
    let clashes = |socket: &ListedSocket| {
        socket.local.port() == port
            && address.is_none_or(|wanted| socket.local.ip().is_unspecified() || socket.local.ip() == wanted)
    };
    let mut sockets: Vec<ListedSocket> = list_sockets(protocol).into_iter().filter(clashes).collect();
    // Listeners first: they are more likely the cause than their connections. Copies last: they rarely are.
    sockets.sort_by_key(|socket| (socket.state != LISTENING, is_copy_address(socket.local.ip())));
    sockets
        .iter()
        .filter(|socket| socket.inode != 0)
        .find_map(|socket| process_with(socket.inode))
        .unwrap_or(PortOwner::Unknown)
}

fn process_with(inode: u64) -> Option<PortOwner> {
    let wanted = format!("socket:[{inode}]");
    for process in fs::read_dir("/proc").ok()?.flatten() {
        let Some(pid) = process.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
        let Ok(descriptors) = fs::read_dir(process.path().join("fd")) else { continue };
        let has =
            descriptors.flatten().any(|fd| fs::read_link(fd.path()).is_ok_and(|link| link.as_os_str() == &*wanted));
        if has {
            let name = fs::read_to_string(process.path().join("comm")).unwrap_or_default().trim_end().to_owned();
            return Some(PortOwner::Process { pid, name });
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_net_tcp_lines_are_parsed_for_both_families() {
        let line =
            "   0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4242 1 0 100";
        let socket = parse_socket(line).unwrap();
        assert_eq!((socket.local.to_string(), socket.state, socket.inode), ("127.0.0.1:8080".into(), 10, 4242));
        let line =
            "   0: 00000000000000000000000001000000:0050 00000000000000000000000000000000:0000 0A 0:0 00:0 0 0 0 7 1";
        assert_eq!(parse_socket(line).unwrap().local.to_string(), "[::1]:80");
        assert_eq!(parse_socket("garbage"), None);
        let listed = |local: &str, state: &str| {
            let socket = parse_socket(&format!("   0: {local} 00000000:0000 {state} 0:0 00:0 0 0 0 7 1")).unwrap();
            (socket.local.to_string(), socket.state)
        };
        assert_eq!(listed("00000000:1538", "0A"), ("0.0.0.0:5432".to_owned(), 10));
        assert_eq!(listed("0300D20A:0050", "01"), ("10.210.0.3:80".to_owned(), 1), "a connection");
        assert_eq!(listed("00000000000000000000000000000000:0050", "0A").0, "[::]:80");
        assert_eq!(listed("0000000000000000FFFF00000100007F:0050", "0A").0, "[::ffff:127.0.0.1]:80");
    }

    #[test]
    fn reserved_port_is_refused_to_others_with_its_owner() {
        let loopback = |host| PortRequest::tcp(host, 80).on(Ipv4Addr::LOCALHOST.into());
        for forwards4 in [false, true] {
            let held = reserve(&loopback(0), forwards4).unwrap();
            let again = loopback(held.port.host_port);
            for forwards4 in [false, true] {
                let error = reserve(&again, forwards4).unwrap_err();
                let PortError::Taken { owner: PortOwner::Process { pid, .. }, .. } = &error else { panic!("{error}") };
                assert_eq!(*pid, std::process::id());
            }
            // The standard library sets SO_REUSEADDR.
            TcpListener::bind((Ipv4Addr::LOCALHOST, held.port.host_port)).unwrap_err();
            drop(held);
            reserve(&again, forwards4).unwrap();
        }
    }
}
