//! A published port with the sockets that reserve it: some only block the number, the relay serves on the others.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::error::NetdError;
use crate::kernel::port::{HeldSocket, Reservation};
use crate::model::config::PublishedPort;
use crate::ports::relay::{Relay, Served};

/// A published port of this host.
#[derive(Debug)]
pub(crate) struct HeldPort {
    pub(crate) port: PublishedPort,
    /// Sockets that only block the port number.
    _idle: Vec<HeldSocket>,
    /// Sockets that the relay serves.
    served: Vec<Served>,
    /// Keeps the port open in another process, or counts it in this one.
    _claim: Option<Box<dyn std::fmt::Debug + Send + Sync>>,
}

/// The addresses to which a published port is forwarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct TargetAddresses {
    pub(crate) ipv4: Option<Ipv4Addr>,
    pub(crate) ipv6: Option<Ipv6Addr>,
}

impl TargetAddresses {
    /// Both, as a list.
    pub(crate) fn all(&self) -> Vec<IpAddr> {
        self.ipv4.map(IpAddr::V4).into_iter().chain(self.ipv6.map(IpAddr::V6)).collect()
    }

    /// Whether there is no address.
    pub(crate) fn is_empty(&self) -> bool {
        self.ipv4.is_none() && self.ipv6.is_none()
    }

    /// The target for clients of one family: an address of the same family if there is one.
    fn for_clients(&self, ipv4: bool) -> Option<IpAddr> {
        let (four, six) = (self.ipv4.map(IpAddr::V4), self.ipv6.map(IpAddr::V6));
        if ipv4 { four.or(six) } else { six.or(four) }
    }
}

impl HeldPort {
    /// Starts the relay on the sockets of a reservation that need it.
    ///
    /// A container without IPv6 would see each IPv6 client as its gateway, which applications trust as their proxy. So between IP versions
    /// the relay serves only `localhost`. The kernel refuses the other clients, and they try the other version.
    pub(crate) fn serve(
        relay: &Relay,
        reservation: Reservation,
        targets: &TargetAddresses,
    ) -> Result<HeldPort, NetdError> {
        let port = reservation.port;
        let mut held = HeldPort { port, _idle: Vec::new(), served: Vec::new(), _claim: None };
        for socket in reservation.sockets {
            let local = match &socket {
                HeldSocket::Tcp(listener) => listener.local_addr(),
                HeldSocket::Udp(socket) => socket.local_addr(),
                HeldSocket::Idle(_) => {
                    held._idle.push(socket);
                    continue;
                }
            };
            let local = local.map_err(NetdError::system("read a socket's address"))?;
            let Some(target) = targets.for_clients(local.is_ipv4()) else { continue };
            if target.is_ipv4() != local.is_ipv4()
                && let Err(error) = socket.admit_only_loopback()
            {
                tracing::warn!(%local, %error, "failed to close a port to the other IP version: its clients appear as the gateway");
            }

            let served = relay.serve(socket, SocketAddr::new(target, port.target));
            held.served.push(served.map_err(NetdError::system(format!("serve port {}", port.host_port)))?);
        }
        Ok(held)
    }

    /// A port that another process serves until `claim` is dropped.
    pub(crate) fn elsewhere(port: PublishedPort, claim: impl std::fmt::Debug + Send + Sync + 'static) -> HeldPort {
        HeldPort { port, _idle: Vec::new(), served: Vec::new(), _claim: Some(Box::new(claim)) }
    }

    /// Keeps `claim` for as long as the port.
    pub(crate) fn with_claim(self, claim: impl std::fmt::Debug + Send + Sync + 'static) -> HeldPort {
        HeldPort { _claim: Some(Box::new(claim)), ..self }
    }

    /// Releases ports. All sockets begin to close before the first is waited for.
    pub(crate) fn close(ports: Vec<HeldPort>) {
        ports.iter().flat_map(|port| &port.served).for_each(Served::stop);
        drop(ports);
    }
}
