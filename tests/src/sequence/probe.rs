//! Knocks at ports and routes, and tries the way out of a container. All of it stays in the namespaces of the hosts.

use std::io::{BufRead as _, BufReader, ErrorKind, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use nix::sched::{CloneFlags, setns};

use crate::host::Host;
use crate::machine::{ADDRESS, NEIGHBOUR, Place};

/// The ports of the servers beside each host. `x-egress` may allow the first alone.
pub(super) const OUTSIDE_PORTS: [u16; 2] = [81, 82];
/// orch refuses at once, and the kernel accepts at once.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Enough for a server that has just started. A later answer counts as none.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// From where a way is open. Each is worse than the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reach {
    Closed,
    Loopback,
    Open,
}

/// The status of the answer to a request; `None` without one.
fn status(address: Ipv4Addr, port: u16, name: &str, path: &str) -> Option<u16> {
    let mut stream = TcpStream::connect_timeout(&SocketAddr::from((address, port)), CONNECT_TIMEOUT).ok()?;
    stream.set_read_timeout(Some(ANSWER_TIMEOUT)).ok()?;
    stream.write_all(format!("HEAD {path} HTTP/1.0\r\nHost: {name}\r\n\r\n").as_bytes()).ok()?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).ok()?;
    line.split(' ').nth(1)?.parse().ok()
}

/// From where a published port of a host answers. The neighbour knocks last, so a port that opens meanwhile is not taken for a local one.
pub(super) fn port(host: &Host, port: u16) -> Reach {
    let answers = |place, address| host.inside(place, || status(address, port, "orch", "/")).is_some();
    let is_local = answers(Place::Host, Ipv4Addr::LOCALHOST);
    match answers(Place::Neighbour, ADDRESS) {
        true => Reach::Open,
        false if is_local => Reach::Loopback,
        false => Reach::Closed,
    }
}

/// Whether a stranger gets a page, or needs a login; `None` if no service answers.
pub(super) fn route(host: &Host, name: &str, page: &str) -> Option<Reach> {
    match host.inside(Place::Neighbour, || status(ADDRESS, 80, name, page))? {
        200 => Some(Reach::Open),
        401 => Some(Reach::Closed),
        _ => None,
    }
}

/// The servers on the neighbours of the hosts.
#[derive(Debug)]
pub(super) struct Outside(Vec<TcpListener>);

impl Outside {
    pub(super) fn beside(hosts: &[Host]) -> Self {
        let mut listeners = Vec::new();
        for host in hosts {
            for port in OUTSIDE_PORTS {
                let listener = host.inside(Place::Neighbour, || TcpListener::bind((NEIGHBOUR, port)));
                let listener = listener.expect("the neighbour's ports are free");
                listener.set_nonblocking(true).expect("a socket can be configured");
                listeners.push(listener);
            }
        }
        Self(listeners)
    }

    /// Whether the container with these files reaches a server; `None` if it has exited, or its network does not answer.
    pub(super) fn way_out(&self, root: &Path, port: u16) -> Option<Reach> {
        let network = std::fs::File::open(root.with_file_name("ns/net")).ok()?;
        // A namespace belongs to a thread.
        let connect = std::thread::spawn(move || {
            setns(&network, CloneFlags::CLONE_NEWNET).ok()?;
            match TcpStream::connect_timeout(&SocketAddr::from((NEIGHBOUR, port)), CONNECT_TIMEOUT) {
                Ok(_) => Some(Reach::Open),
                Err(error) => (error.kind() == ErrorKind::ConnectionRefused).then_some(Reach::Closed),
            }
        });
        let reach = connect.join().expect("a connection does not panic");
        // A full queue would drop later connections.
        for listener in &self.0 {
            while listener.accept().is_ok() {}
        }
        reach
    }
}
