//! Interfaces, addresses and routes over rtnetlink: requests built with the rtnetlink crates, sent in batches.
//!
//! rtnetlink's own connection sends one datagram for each request and needs an async runtime. A sandbox takes a dozen requests whose
//! answers matter only if one fails, so only its builders are used, and [`crate::kernel::netlink`] sends.

pub(crate) mod lan;
mod refusal;
pub(crate) mod tunnel;

use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use rtnetlink::packet_core::{Emitable, Parseable};
use rtnetlink::packet_route::address::{AddressAttribute, AddressFlags, AddressMessage, AddressScope};
use rtnetlink::packet_route::link::{
    InfoBridgePort, InfoData, InfoKind, InfoPortData, InfoPortKind, InfoVeth, LinkAttribute, LinkFlags, LinkInfo,
    LinkLayerType, LinkMessage, LinkMode, State,
};
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteMetric, RouteType};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::{AddressMessageBuilder, LinkBridge, LinkMessageBuilder, LinkUnspec, RouteMessageBuilder};

use crate::kernel::namespace::Namespace;
use crate::kernel::netlink::{
    Batch, CREATE, DUMP, EXCL, MODULE_LOAD_TIMEOUT, NetlinkError, NetlinkSocket, attribute, consistent, nest,
};
use crate::model::address::{Mac, Prefix, octets};

use std::os::fd::AsRawFd;

/// Index of `lo` in every namespace.
pub(crate) const LOOPBACK_INDEX: u32 = 1;

/// Each attempt starts modprobe.
const MODULE_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// An interface as observed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ObservedLink {
    pub(crate) index: u32,
    pub(crate) name: String,
    pub(crate) up: bool,
    /// Index of the bridge it belongs to.
    pub(crate) master: Option<u32>,
    pub(crate) mtu: u32,
    pub(crate) is_bridge: bool,
    /// Represents hardware, not a virtual interface.
    pub(crate) is_card: bool,
}

/// An observed route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ObservedRoute {
    /// `None`: the default route.
    pub(crate) destination: Option<Prefix>,
    /// Index of the interface it leads through.
    pub(crate) link: Option<u32>,
    /// That of a route of IPv4. Those of IPv6 are link-local.
    pub(crate) gateway: Option<IpAddr>,
}

/// A veth pair.
#[derive(Debug, Clone)]
pub(crate) struct VethPair<'a> {
    pub(crate) host_name: &'a str,
    pub(crate) bridge: u32,
    pub(crate) namespace: &'a Namespace,
    pub(crate) name: &'a str,
    pub(crate) mac: Mac,
    pub(crate) mtu: u32,
    /// Cannot exchange frames with other isolated ports of the bridge.
    pub(crate) isolated: bool,
    /// Description shown by `ip link`.
    pub(crate) alias: String,
}

/// A batch of requests.
#[derive(Debug, Default)]
pub(crate) struct LinkBatch {
    batch: Batch,
    /// The requests that create bridges and veth pairs. The kernel loads their modules at the first one.
    creations: Vec<usize>,
}

impl LinkBatch {
    pub(crate) fn new() -> LinkBatch {
        LinkBatch::default()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.batch.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.batch.len()
    }

    fn push(&mut self, message: &RouteNetlinkMessage, flags: u16) {
        self.batch.push(message.message_type(), flags, |bytes| {
            // Only an attribute beyond 64 KiB fails. The request then stays empty, and the kernel refuses it.
            if let Err(error) = message.emit(bytes) {
                tracing::warn!(%error, "cannot encode a request for the kernel");
            }
        });
    }

    fn push_creation(&mut self, message: LinkMessage) {
        self.creations.push(self.len());
        self.push(&RouteNetlinkMessage::NewLink(message), CREATE | EXCL);
    }

    /// Whether it has created nothing because the kernel does not know the type of interface.
    fn lacks_module(&self, errors: &[NetlinkError]) -> bool {
        let is_unknown = |at: &usize| errors.iter().any(|it| it.request == *at && it.errno == Errno::EOPNOTSUPP);
        self.creations.iter().all(is_unknown)
    }

    /// Creates a bridge, up. With an explicit MAC, as otherwise it would change with the ports.
    pub(crate) fn add_bridge(&mut self, name: &str, mac: Mac, mtu: u32) {
        // Without a querier multicast is flooded anyway. With snooping, each change of a port would restart a timer of every port.
        let bridge = LinkMessageBuilder::<LinkBridge>::new(name).mcast_snooping(false);
        let message = bridge.address(mac.0.to_vec()).mtu(mtu).up().build();
        self.push_creation(message);
    }

    /// Creates a veth pair whose other end is created inside the namespace: moving it there later takes 20 ms of waiting for RCU. Both
    /// ends are down. They get one queue: otherwise the kernel creates one for each CPU, and waits while it disables them.
    pub(crate) fn add_veth(&mut self, pair: &VethPair<'_>) {
        let peer = LinkMessageBuilder::<LinkUnspec>::new()
            .name(pair.name)
            .address(pair.mac.0.to_vec())
            .mtu(pair.mtu)
            .append_attribute(LinkAttribute::NumTxQueues(1))
            .append_attribute(LinkAttribute::NumRxQueues(1))
            .setns_by_fd(pair.namespace.as_raw_fd())
            .build();
        let message = LinkMessageBuilder::<LinkUnspec>::new_with_info_kind(InfoKind::Veth)
            .name(pair.host_name)
            .mtu(pair.mtu)
            .controller(pair.bridge)
            .append_attribute(LinkAttribute::NumTxQueues(1))
            .append_attribute(LinkAttribute::NumRxQueues(1))
            .set_info_data(InfoData::Veth(vec![InfoVeth::Peer(peer)]))
            .build();
        self.push_creation(message);
        self.set_port(pair.host_name, pair.isolated, &pair.alias);
    }

    /// Configures a bridge port. The kernel accepts this only for an existing interface.
    pub(crate) fn set_port(&mut self, name: &str, isolated: bool, alias: &str) {
        let port = vec![
            // With br_netfilter on, a container that connects to itself through a published port needs this.
            InfoBridgePort::HairpinMode(true),
            InfoBridgePort::Isolated(isolated),
        ];
        let message = LinkMessageBuilder::<LinkUnspec>::new()
            .name(name)
            .alias(alias)
            .set_port_kind(InfoPortKind::Bridge)
            .set_port_data(InfoPortData::BridgePort(port))
            .build();
        self.push(&RouteNetlinkMessage::NewLink(message), 0);
    }

    /// Stops a bridge port at once: unlike taking the interface down or out of the bridge, this does not wait. A dormant interface is not
    /// operational, so the bridge disables its port, and no late carrier event enables it again, as it would a port that was only set to
    /// disabled.
    pub(crate) fn stop_port(&mut self, name: &str) {
        let message = LinkMessageBuilder::<LinkUnspec>::new()
            .name(name)
            .append_attribute(LinkAttribute::OperState(State::Dormant))
            .append_attribute(LinkAttribute::Mode(LinkMode::Dormant))
            .build();
        self.push(&RouteNetlinkMessage::SetLink(message), 0);
    }

    /// The IPv4 settings of a bridge in a private namespace, without /proc/sys.
    pub(crate) fn configure_bridge(&mut self, index: u32, forwards: bool) {
        // From include/uapi/linux/if_link.h and ip.h. rtnetlink's crates write the settings in the form that the kernel sends, not in
        // the form that it accepts.
        const INET_CONF: u16 = 1;
        const FORWARDING: u16 = 1;
        const RP_FILTER: u16 = 8;
        const ROUTE_LOCALNET: u16 = 26;
        const LOOSE: u32 = 2;
        let settings = [(FORWARDING, u32::from(forwards)), (RP_FILTER, LOOSE), (ROUTE_LOCALNET, u32::from(forwards))];
        let write = |bytes: &mut Vec<u8>| {
            for (setting, value) in settings {
                attribute(bytes, setting, &value.to_ne_bytes());
            }
        };
        self.batch.push(libc::RTM_SETLINK, 0, |bytes| {
            // `struct ifinfomsg`: family and type, index, flags and their mask.
            for word in [0, index, 0, 0] {
                bytes.extend_from_slice(&word.to_ne_bytes());
            }
            nest(bytes, libc::IFLA_AF_SPEC, |bytes| {
                nest(bytes, libc::AF_INET as u16, |bytes| nest(bytes, INET_CONF, write));
            });
        });
    }

    /// Sets the description that `ip link` shows.
    pub(crate) fn set_alias(&mut self, name: &str, alias: &str) {
        let message = LinkMessageBuilder::<LinkUnspec>::new().name(name).alias(alias).build();
        self.push(&RouteNetlinkMessage::SetLink(message), 0);
    }

    /// Sets an interface up, and its MTU.
    pub(crate) fn set_up(&mut self, index: u32, mtu: Option<u32>) {
        let mut message = LinkMessageBuilder::<LinkUnspec>::new().ifindex(index).up();
        if let Some(mtu) = mtu {
            message = message.mtu(mtu);
        }
        self.push(&RouteNetlinkMessage::SetLink(message.build()), 0);
    }

    pub(crate) fn set_mtu(&mut self, index: u32, mtu: u32) {
        self.push(
            &RouteNetlinkMessage::SetLink(LinkMessageBuilder::<LinkUnspec>::new().ifindex(index).mtu(mtu).build()),
            0,
        );
    }

    /// Sets an interface up.
    pub(crate) fn set_up_by_name(&mut self, name: &str) {
        self.push(&RouteNetlinkMessage::SetLink(LinkMessageBuilder::<LinkUnspec>::new().name(name).up().build()), 0);
    }

    /// Attaches an interface to a bridge, and sets it up.
    pub(crate) fn set_controller(&mut self, name: &str, bridge: u32) {
        let message = LinkMessageBuilder::<LinkUnspec>::new().name(name).controller(bridge).up().build();
        self.push(&RouteNetlinkMessage::SetLink(message), 0);
    }

    /// Puts an interface into a group, which can be deleted in one request.
    pub(crate) fn set_group(&mut self, name: &str, group: u32) {
        let message = LinkMessageBuilder::<LinkUnspec>::new().name(name).link_group(group).build();
        self.push(&RouteNetlinkMessage::SetLink(message), 0);
    }

    /// Deletes all interfaces of a group, waiting for RCU only once.
    pub(crate) fn delete_group(&mut self, group: u32) {
        let message = LinkMessageBuilder::<LinkUnspec>::new().link_group(group).build();
        self.push(&RouteNetlinkMessage::DelLink(message), 0);
    }

    /// Deletes one interface.
    pub(crate) fn delete(&mut self, name: &str) {
        let message = LinkMessageBuilder::<LinkUnspec>::new().name(name).build();
        self.push(&RouteNetlinkMessage::DelLink(message), 0);
    }

    /// Adds an address to an interface. It is usable at once, without duplicate address detection, as addresses are unique.
    pub(crate) fn add_address(&mut self, index: u32, address: IpAddr, length: u8) {
        let message = match address {
            IpAddr::V4(v4) => {
                let mut message =
                    AddressMessageBuilder::<std::net::Ipv4Addr>::new().ifindex(index).address(v4, length).build();
                if v4.is_loopback() {
                    message.header.scope = AddressScope::Host;
                }
                message
            }
            IpAddr::V6(v6) => {
                let mut message =
                    AddressMessageBuilder::<std::net::Ipv6Addr>::new().ifindex(index).address(v6, length).build();
                message.attributes.push(AddressAttribute::Flags(AddressFlags::NoDad));
                message
            }
        };
        self.push(&RouteNetlinkMessage::NewAddress(message), CREATE | EXCL);
    }

    /// Adds a default route. `mtu`: limits packets through it, also those of the other side.
    pub(crate) fn add_default_route(&mut self, gateway: IpAddr, index: u32, mtu: Option<u32>) {
        let mut route = default_route(gateway, index);
        route.attributes.extend(mtu.map(|mtu| RouteAttribute::Metrics(vec![RouteMetric::Mtu(mtu)])));
        self.push(&RouteNetlinkMessage::NewRoute(route), CREATE | EXCL);
    }

    /// Adds the route that comes with an IPv4 address, unless the host has one to that subnet.
    pub(crate) fn add_subnet_route(&mut self, subnet: Prefix, source: std::net::Ipv4Addr, index: u32) {
        self.batch.push(libc::RTM_NEWROUTE, CREATE | EXCL, |bytes| {
            bytes.extend_from_slice(&[libc::AF_INET as u8, subnet.length, 0, 0, libc::RT_TABLE_MAIN]);
            bytes.extend_from_slice(&[libc::RTPROT_KERNEL, libc::RT_SCOPE_LINK, libc::RTN_UNICAST, 0, 0, 0, 0]);
            attribute(bytes, libc::RTA_DST, &octets(subnet.first()));
            attribute(bytes, libc::RTA_OIF, &index.to_ne_bytes());
            attribute(bytes, libc::RTA_PREFSRC, &source.octets());
        });
    }

    /// Deletes a default route.
    pub(crate) fn delete_default_route(&mut self, gateway: IpAddr, index: u32) {
        self.push(&RouteNetlinkMessage::DelRoute(default_route(gateway, index)), 0);
    }
}

fn default_route(gateway: IpAddr, index: u32) -> RouteMessage {
    match gateway {
        IpAddr::V4(v4) => {
            RouteMessageBuilder::<std::net::Ipv4Addr>::new_static().gateway(v4).output_interface(index).build()
        }
        IpAddr::V6(v6) => {
            RouteMessageBuilder::<std::net::Ipv6Addr>::new_static().gateway(v6).output_interface(index).build()
        }
    }
}

/// An rtnetlink socket.
#[derive(Debug)]
pub(crate) struct LinkSocket {
    socket: NetlinkSocket,
}

impl LinkSocket {
    /// Opens one in the calling thread's namespace, and keeps working there.
    pub(crate) fn open() -> io::Result<LinkSocket> {
        Ok(LinkSocket { socket: NetlinkSocket::open(libc::NETLINK_ROUTE)? })
    }

    /// The number by which events name this socket as their origin.
    pub(crate) fn port(&self) -> u32 {
        self.socket.port()
    }

    /// Sends all requests and returns the error of each one that failed.
    pub(crate) fn send(&mut self, batch: LinkBatch) -> Result<(), Vec<NetlinkError>> {
        let start = Instant::now();
        while !batch.creations.is_empty() && start.elapsed() < MODULE_LOAD_TIMEOUT {
            match self.socket.send(batch.batch.clone()) {
                Err(errors) if batch.lacks_module(&errors) => std::thread::sleep(MODULE_POLL_INTERVAL),
                outcome => return outcome,
            }
        }
        self.socket.send(batch.batch)
    }

    fn dump(
        &mut self,
        message: &RouteNetlinkMessage,
        flags: u16,
        each: impl FnMut(u16, &[u8]),
    ) -> Result<(), NetlinkError> {
        let mut batch = LinkBatch::new();
        batch.push(message, flags);
        self.socket.dump(batch.batch, each)
    }

    /// All interfaces.
    pub(crate) fn links(&mut self) -> Result<Vec<ObservedLink>, NetlinkError> {
        consistent(|| {
            let mut links = Vec::new();
            self.dump(&RouteNetlinkMessage::GetLink(LinkMessage::default()), DUMP, |_, body| {
                links.extend(LinkMessage::parse(body).ok().map(observed_link));
            })?;
            Ok(links)
        })
    }

    /// The interface with this name; `None` when there is none.
    pub(crate) fn link(&mut self, name: &str) -> Result<Option<ObservedLink>, NetlinkError> {
        let mut link = None;
        let request = LinkMessageBuilder::<LinkUnspec>::new().name(name).build();
        // With an acknowledgement requested, the answer ends like that of a dump.
        let outcome = self.dump(&RouteNetlinkMessage::GetLink(request), crate::kernel::netlink::ACK, |_, body| {
            link = LinkMessage::parse(body).ok().map(observed_link);
        });
        match outcome {
            Err(error) if error.errno == Errno::ENODEV => Ok(None),
            Err(error) => Err(error),
            Ok(()) => Ok(link),
        }
    }

    /// Requests an interface without parsing the answer.
    pub(crate) fn exists(&mut self, name: &str) -> bool {
        let request = RouteNetlinkMessage::GetLink(LinkMessageBuilder::<LinkUnspec>::new().name(name).build());
        !self.dump(&request, crate::kernel::netlink::ACK, |_, _| {}).is_err_and(|error| error.errno == Errno::ENODEV)
    }

    /// All addresses, each with the index of its interface.
    pub(crate) fn addresses(&mut self) -> Result<Vec<(u32, Prefix)>, NetlinkError> {
        consistent(|| self.read_addresses())
    }

    fn read_addresses(&mut self) -> Result<Vec<(u32, Prefix)>, NetlinkError> {
        let mut addresses = Vec::new();
        self.dump(&RouteNetlinkMessage::GetAddress(AddressMessage::default()), DUMP, |_, body| {
            let Ok(message) = AddressMessage::parse(body) else { return };
            let length = message.header.prefix_len;
            // A point-to-point link has its own address in LOCAL and the peer's in ADDRESS.
            let local = message.attributes.iter().find_map(|a| match a {
                AddressAttribute::Local(address) => Some(*address),
                _ => None,
            });
            let any = message.attributes.iter().find_map(|a| match a {
                AddressAttribute::Address(address) => Some(*address),
                _ => None,
            });
            addresses.extend(local.or(any).map(|address| (message.header.index, Prefix::new(address, length))));
        })?;
        Ok(addresses)
    }

    /// All unicast routes of all tables except the kernel's `local`: VPN clients often use tables of their own.
    pub(crate) fn routes(&mut self) -> Result<Vec<ObservedRoute>, NetlinkError> {
        consistent(|| self.read_routes())
    }

    fn read_routes(&mut self) -> Result<Vec<ObservedRoute>, NetlinkError> {
        let mut routes = Vec::new();
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let mut request = RouteMessage::default();
            request.header.address_family = family;
            self.dump(&RouteNetlinkMessage::GetRoute(request), DUMP, |_, body| {
                let Ok(message) = RouteMessage::parse(body) else { return };
                if message.header.kind == RouteType::Unicast {
                    routes.push(observed_route(&message));
                }
            })?;
        }
        Ok(routes)
    }
}

fn observed_link(message: LinkMessage) -> ObservedLink {
    let mut link = ObservedLink {
        index: message.header.index,
        name: String::new(),
        up: message.header.flags.contains(LinkFlags::Up),
        master: None,
        mtu: 0,
        is_bridge: false,
        is_card: message.header.link_layer_type != LinkLayerType::Loopback,
    };
    for attribute in message.attributes {
        match attribute {
            LinkAttribute::IfName(name) => link.name = name,
            LinkAttribute::Controller(index) => link.master = Some(index),
            LinkAttribute::Mtu(mtu) => link.mtu = mtu,
            LinkAttribute::LinkInfo(info) => {
                for info in info {
                    if let LinkInfo::Kind(kind) = info {
                        (link.is_bridge, link.is_card) = (kind == InfoKind::Bridge, false);
                    }
                }
            }
            _ => {}
        }
    }
    link
}

fn observed_route(message: &RouteMessage) -> ObservedRoute {
    let mut route = ObservedRoute { destination: None, link: None, gateway: None };
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(RouteAddress::Inet(v4)) => {
                route.destination = Some(Prefix::new((*v4).into(), message.header.destination_prefix_length));
            }
            RouteAttribute::Destination(RouteAddress::Inet6(v6)) => {
                route.destination = Some(Prefix::new((*v6).into(), message.header.destination_prefix_length));
            }
            RouteAttribute::Gateway(RouteAddress::Inet(v4)) => route.gateway = Some((*v4).into()),
            RouteAttribute::Oif(index) => route.link = Some(*index),
            _ => {}
        }
    }
    route
}
