//! Every pair of a client and a port, in the words of the model.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::model::{Client, Target, WayOut, allows};
use super::party::{Endpoint, Party, Role};
use super::plan::{
    Binding, CONTAINER_PORTS, Listed, MACHINE_PORT, PROTOCOLS, PUBLISHED_TARGET, Plan, Protocol, ROUTE_TARGET, Service,
    addresses, outside_port,
};

/// The port of the ingress.
const HTTP_PORT: u16 = 80;

/// One connection to try. Parties are named by their places in the list of parties.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Attempt {
    pub(super) from: usize,
    pub(super) to: SocketAddr,
    pub(super) protocol: Protocol,
    /// The host name in the request, for a route.
    pub(super) site: Option<String>,
    pub(super) client: Client,
    pub(super) target: Target,
    /// The parties at the target, each with its own port.
    pub(super) servers: Vec<(usize, u16)>,
}

impl Attempt {
    pub(super) fn is_allowed(&self) -> bool {
        allows(self.client, self.target)
    }
}

/// All attempts among these parties. Their order is the same for all versions of a plan.
pub(super) fn all(plan: &Plan, parties: &[Party]) -> Vec<Attempt> {
    let mut attempts = Vec::new();
    for (from, client) in parties.iter().enumerate() {
        let mut view = View { plan, parties, from, client, attempts: &mut attempts };
        for (place, party) in parties.iter().enumerate().filter(|(_, party)| party.listens) {
            match &party.role {
                Role::Container(service) => view.add_container(place, service),
                Role::Host => view.add_host(place),
                Role::Outside => view.add_outside(place),
            }
        }
        for (service, address) in &client.virtual_addresses {
            view.add_service(service, *address);
        }
    }
    attempts
}

/// The world as one client sees it.
struct View<'a> {
    plan: &'a Plan,
    parties: &'a [Party],
    from: usize,
    client: &'a Party,
    attempts: &'a mut Vec<Attempt>,
}

/// A target, with the parties that are there.
type Found = (Target, Vec<(usize, u16)>);

impl View<'_> {
    fn add(&mut self, to: SocketAddr, protocol: Protocol, site: Option<String>, (target, servers): Found) {
        // Without an address of that version, the client sends nothing.
        if !self.client.outer_endpoints().any(|own| own.address.is_ipv4() == to.is_ipv4()) {
            return;
        }

        let client = match &self.client.role {
            Role::Container(service) => Client::Container(self.way_out(service, to)),
            Role::Host => Client::Host,
            Role::Outside => Client::Outside,
        };
        self.attempts.push(Attempt { from: self.from, to, protocol, site, client, target, servers });
    }

    fn way_out(&self, service: &Service, to: SocketAddr) -> WayOut {
        let lists = |listed: &Listed| match *listed {
            Listed::Everything => true,
            Listed::Address(address) => address == to.ip(),
            Listed::Port(address, port) => SocketAddr::new(address, port) == to,
        };
        if service.egress.as_ref().is_some_and(|list| !list.iter().any(lists)) {
            return WayOut::Unlisted;
        }

        let leads_out = match self.endpoint_with_gateway(to.ip()) {
            Some(own) => service.open_networks().any(|network| network.key == own.interface),
            None => service.open_networks().any(|network| to.is_ipv4() || network.has_ipv6),
        };
        if leads_out { WayOut::Open } else { WayOut::Internal }
    }

    fn endpoint_with_gateway(&self, address: IpAddr) -> Option<&Endpoint> {
        self.client.service()?;
        self.client.outer_endpoints().find(|own| own.gateway == address)
    }

    fn add_container(&mut self, place: usize, service: &Service) {
        let server = &self.parties[place];
        for endpoint in server.outer_endpoints() {
            let network = service.network_name(&endpoint.interface);
            let is_neighbour = self.client.service().is_some_and(|own| own.is_on(&network));
            let is_local = server.node == self.client.node && !matches!(self.client.role, Role::Outside);

            for (port, protocol) in
                CONTAINER_PORTS.into_iter().flat_map(|port| PROTOCOLS.map(|protocol| (port, protocol)))
            {
                let target = if is_neighbour {
                    Target::Neighbour
                } else if is_local {
                    Target::LocalContainer
                } else if self.is_way_in(service, endpoint, port, protocol) {
                    Target::RemoteWayIn
                } else {
                    Target::RemoteContainer
                };
                self.add(SocketAddr::new(endpoint.address, port), protocol, None, (target, vec![(place, port)]));
            }
        }
    }

    fn add_service(&mut self, service: &Service, address: IpAddr) {
        for port in CONTAINER_PORTS {
            for protocol in PROTOCOLS {
                let servers = self.containers(service, None, port);
                self.add(SocketAddr::new(address, port), protocol, None, (Target::Service, servers));
            }
        }
    }

    /// Whether a route or a port of the cluster leads to this port of a container.
    fn is_way_in(&self, service: &Service, endpoint: &Endpoint, port: u16, protocol: Protocol) -> bool {
        let Some(service) = self.plan.services.iter().find(|planned| planned.is(service)) else { return false };
        if endpoint.address.is_ipv6() || service.main_network().is_none_or(|main| main.key != endpoint.interface) {
            return false;
        }

        match (port, &service.port) {
            (ROUTE_TARGET, _) => service.has_route && protocol == Protocol::Tcp,
            (PUBLISHED_TARGET, Some(port)) => port.binding != Binding::HostMode && port.protocols.contains(&protocol),
            _ => false,
        }
    }

    fn add_outside(&mut self, place: usize) {
        if matches!(self.client.role, Role::Outside) {
            return;
        }

        for address in addresses(outside_port(self.parties[place].node)) {
            self.add_server(place, address, Target::Machine);
        }
    }

    fn add_server(&mut self, place: usize, address: IpAddr, target: Target) {
        for protocol in PROTOCOLS {
            self.add(SocketAddr::new(address, MACHINE_PORT), protocol, None, (target, vec![(place, MACHINE_PORT)]));
        }
    }

    fn add_host(&mut self, place: usize) {
        let node = self.parties[place].node;
        let numbers: BTreeSet<u16> = self.plan.services.iter().map(|service| service.published).collect();
        for address in self.addresses_of(node) {
            if address.is_loopback() && Some(address) != self.copy_address() {
                self.add_server(place, address, Target::Loopback);
            } else if self.endpoint_with_gateway(address).is_some() {
                self.add_server(place, address, Target::Gateway);
            } else if !address.is_loopback() {
                self.add_server(place, address, Target::Machine);
            }

            for (number, protocol) in numbers.iter().flat_map(|number| PROTOCOLS.map(|protocol| (*number, protocol))) {
                let to = SocketAddr::new(address, number);
                let found = self.plan.services.iter().find_map(|service| self.published(service, node, to, protocol));
                self.add(to, protocol, None, found.unwrap_or((Target::Nothing, Vec::new())));
            }
            for service in &self.plan.services {
                let found = self.route(service, address);
                self.add(SocketAddr::new(address, HTTP_PORT), Protocol::Tcp, Some(service.site()), found);
            }
        }
    }

    /// The addresses by which the client's packets get to a node.
    fn addresses_of(&self, node: u8) -> Vec<IpAddr> {
        let mut all = addresses(node).to_vec();
        if node != self.client.node {
            return all;
        }

        let loopback = [Ipv4Addr::LOCALHOST.into()].into_iter().chain(self.copy_address());
        match self.client.role {
            Role::Container(_) => all.extend(loopback.chain(self.client.outer_endpoints().map(|own| own.gateway))),
            Role::Host => all.extend(loopback.chain([Ipv6Addr::LOCALHOST.into()])),
            Role::Outside => all.extend(loopback),
        }
        all
    }

    fn copy_address(&self) -> Option<IpAddr> {
        self.parties.iter().find_map(|party| party.copy_address)
    }

    /// The port of this service at an address of a node, if it is published there.
    fn published(&self, service: &Service, node: u8, to: SocketAddr, protocol: Protocol) -> Option<Found> {
        let port = service
            .port
            .as_ref()
            .filter(|port| service.published == to.port() && port.protocols.contains(&protocol))?;
        let is_of_cluster = self.plan.nodes > 1 && port.binding != Binding::HostMode;
        let is_internal = service.main_network().is_none();
        // A node of a cluster publishes the port of an internal service only for its own replicas.
        let is_on_every_node = is_of_cluster && !is_internal;
        if is_internal && !is_of_cluster || !is_on_every_node && !service.runs_on(node) {
            return None;
        }

        let is_for_copy = Some(to.ip()) == self.copy_address();
        let is_bound = match port.binding {
            _ if service.is_copy || is_for_copy => service.is_copy && is_for_copy,
            Binding::All | Binding::HostMode => true,
            Binding::Loopback => to.ip() == Ipv4Addr::LOCALHOST,
            Binding::Node(bound) => to.ip() == addresses(bound)[0],
        };
        if !is_bound {
            return None;
        }

        let has_ipv6 = !is_of_cluster && service.open_networks().any(|network| network.has_ipv6);
        let target = match to.ip() {
            address if address.is_loopback() => Target::Loopback,
            IpAddr::V6(_) if !has_ipv6 => Target::OtherVersion,
            _ if is_internal && node == self.client.node => Target::InternalPort,
            _ if is_internal => Target::Nothing,
            _ => Target::Published,
        };
        Some((target, self.containers(service, (!is_on_every_node).then_some(node), PUBLISHED_TARGET)))
    }

    fn route(&self, service: &Service, address: IpAddr) -> Found {
        // The address of a copy has only its ports.
        if !service.has_route || service.is_copy && !address.is_loopback() || Some(address) == self.copy_address() {
            return (Target::Nothing, Vec::new());
        }

        let target = if address.is_loopback() { Target::Loopback } else { Target::Route };
        (target, self.containers(service, None, ROUTE_TARGET))
    }

    /// A port of the containers of a service, on one node or on all.
    fn containers(&self, service: &Service, node: Option<u8>, port: u16) -> Vec<(usize, u16)> {
        let serves = |party: &Party| {
            party.service().is_some_and(|own| own.is(service)) && node.is_none_or(|node| node == party.node)
        };
        self.parties.iter().enumerate().filter(|(_, party)| serves(party)).map(|(place, _)| (place, port)).collect()
    }
}
