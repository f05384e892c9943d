//! Stacks and placements, drawn from a seed.

use std::net::{IpAddr, Ipv6Addr};

use crate::random::SeededRandom;
use crate::segment;

/// The container's port behind a published port.
pub(super) const PUBLISHED_TARGET: u16 = 80;
/// The container's port behind a route.
pub(super) const ROUTE_TARGET: u16 = 81;
/// All ports on which containers listen. No way in leads to the last one.
pub(super) const CONTAINER_PORTS: [u16; 3] = [PUBLISHED_TARGET, ROUTE_TARGET, 82];
/// The port on which hosts and machines outside listen.
pub(super) const MACHINE_PORT: u16 = 7000;
/// The stacks. The first one has a copy.
pub(super) const STACKS: [&str; 2] = ["shop", "wiki"];
/// The name of that copy.
pub(super) const COPY: &str = "fix";
/// The external network that all stacks may join.
pub(super) const SHARED: &str = "shared";

const SERVICES: [&str; 3] = ["web", "api", "db"];
const FIRST_PUBLISHED_PORT: u16 = 8000;

/// The addresses of the machine at a port of the switch.
pub(super) fn addresses(port: u8) -> [IpAddr; 2] {
    [segment::address(port).into(), Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, port.into()).into()]
}

/// The switch's port of the machine outside that uses this node as its router.
pub(super) fn outside_port(node: u8) -> u8 {
    100 + node
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Protocol {
    Tcp,
    Udp,
}

pub(super) const PROTOCOLS: [Protocol; 2] = [Protocol::Tcp, Protocol::Udp];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Network {
    /// Its key in the stack file, and the name of its interface in containers.
    pub(super) key: &'static str,
    pub(super) is_internal: bool,
    pub(super) has_ipv6: bool,
}

/// The addresses on which a port is published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Binding {
    All,
    Loopback,
    /// The IPv4 address of this node.
    Node(u8),
    /// All addresses, with `mode: host`.
    HostMode,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Port {
    pub(super) binding: Binding,
    pub(super) protocols: Vec<Protocol>,
}

/// An entry of `x-egress`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Listed {
    Everything,
    Address(IpAddr),
    Port(IpAddr, u16),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Service {
    pub(super) stack: String,
    pub(super) name: &'static str,
    pub(super) is_copy: bool,
    /// An update raises it.
    pub(super) version: u8,
    /// `None`: a replica on every node.
    pub(super) node: Option<u8>,
    pub(super) networks: Vec<Network>,
    /// The number that it has on the host, if it has a `port`.
    pub(super) published: u16,
    pub(super) port: Option<Port>,
    pub(super) has_route: bool,
    pub(super) egress: Option<Vec<Listed>>,
    pub(super) starts_first: bool,
    pub(super) sleeps: bool,
}

impl Service {
    /// What a step of a build is: a container on a network of its own host.
    pub(super) fn build() -> Self {
        Self {
            stack: "build".to_owned(),
            name: "step",
            is_copy: false,
            version: 1,
            node: Some(1),
            networks: vec![Network { key: "eth0", is_internal: false, has_ipv6: false }],
            published: 0,
            port: None,
            has_route: false,
            egress: None,
            starts_first: false,
            sleeps: false,
        }
    }

    /// The value of the variable by which its containers are recognised.
    pub(super) fn label(&self) -> String {
        format!("{}/{}/{}", self.stack, self.name, self.version)
    }

    /// Whether both are versions of one service.
    pub(super) fn is(&self, other: &Service) -> bool {
        (&self.stack, self.name) == (&other.stack, other.name)
    }

    /// The host name of its route, if it has one.
    pub(super) fn site(&self) -> String {
        match self.is_copy {
            true => format!("{}.{}.test.{COPY}.localhost", self.name, STACKS[0]),
            false => format!("{}.{}.test", self.name, self.stack),
        }
    }

    pub(super) fn network_name(&self, key: &str) -> String {
        if key == SHARED { SHARED.to_owned() } else { format!("{}_{key}", self.stack) }
    }

    pub(super) fn is_on(&self, network_name: &str) -> bool {
        self.networks.iter().any(|network| self.network_name(network.key) == network_name)
    }

    /// The networks that lead out.
    pub(super) fn open_networks(&self) -> impl Iterator<Item = &Network> {
        self.networks.iter().filter(|network| !network.is_internal)
    }

    /// The network of its main address.
    pub(super) fn main_network(&self) -> Option<&Network> {
        self.open_networks().min_by_key(|network| self.network_name(network.key))
    }

    pub(super) fn runs_on(&self, node: u8) -> bool {
        self.node.is_none_or(|own| own == node)
    }
}

/// The hosts, and all that runs on them.
#[derive(Debug, Clone)]
pub(super) struct Plan {
    /// One node is a single host, not a cluster.
    pub(super) nodes: u8,
    pub(super) is_encrypted: bool,
    pub(super) shared: Network,
    pub(super) services: Vec<Service>,
}

impl Plan {
    pub(super) fn draw(random: &mut SeededRandom, nodes: u8) -> Self {
        let is_encrypted = nodes > 1 && one_in(random, 2);
        let shared = Network { key: SHARED, is_internal: false, has_ipv6: one_in(random, 2) };
        let mut plan = Self { nodes, is_encrypted, shared, services: Vec::new() };

        let mut published = FIRST_PUBLISHED_PORT;
        for stack in STACKS {
            let front = Network { key: "front", is_internal: false, has_ipv6: one_in(random, 2) };
            let back = Network { key: "back", is_internal: !one_in(random, 4), has_ipv6: one_in(random, 2) };
            let choices = [&[front][..], &[front], &[back], &[back], &[front, back], &[front, shared], &[back, shared]];
            for name in SERVICES {
                published += 1;
                let node = (nodes == 1 || !one_in(random, 4)).then(|| plan.draw_node(random));
                let networks = pick(random, &choices).to_vec();
                let service = Service { stack: stack.to_owned(), name, node, networks, published, ..Service::build() };
                plan.services.push(plan.with_drawn_access(random, service));
            }
        }

        let copy =
            |service: &Service| Service { stack: format!("{}-{COPY}", STACKS[0]), is_copy: true, ..service.clone() };
        let copies: Vec<Service> = plan.services[..SERVICES.len()].iter().map(copy).collect();
        plan.services.extend(copies);
        plan
    }

    pub(super) fn draw_node(&self, random: &mut SeededRandom) -> u8 {
        pick(random, &Vec::from_iter(1..=self.nodes))
    }

    /// The plan after an update of the last stack: two of its services get other ways in and out.
    pub(super) fn updated(&self, random: &mut SeededRandom) -> Self {
        let mut plan = self.clone();
        let unchanged = pick(random, &SERVICES);
        for service in plan.services.iter_mut().filter(|service| service.stack == STACKS[1]) {
            if service.name == unchanged {
                continue;
            }

            let had_port = service.port.is_some();
            *service = self.with_drawn_access(random, Service { version: 2, ..service.clone() });
            // Two containers cannot hold one port of a host.
            service.starts_first = !had_port && one_in(random, 2);
        }
        plan
    }

    /// The plan in which a service of each stack has `x-idle`.
    pub(super) fn with_sleepers(&self, random: &mut SeededRandom) -> Self {
        let mut plan = self.clone();
        for stack in STACKS {
            let name = pick(random, &SERVICES);
            for service in plan.services.iter_mut().filter(|service| service.stack == stack) {
                service.sleeps = service.name == name;
            }
        }
        plan
    }

    fn with_drawn_access(&self, random: &mut SeededRandom, service: Service) -> Service {
        let node = service.node.unwrap_or(1);
        let binding =
            pick(random, &[Binding::All, Binding::All, Binding::Loopback, Binding::Node(node), Binding::HostMode]);
        let protocols = pick(random, &[&PROTOCOLS[..], &PROTOCOLS, &[Protocol::Tcp], &[Protocol::Udp]]).to_vec();
        let port = (!one_in(random, 4)).then_some(Port { binding, protocols });

        let has_route = service.main_network().is_some() && one_in(random, 2);
        let egress = one_in(random, 3).then(|| self.draw_egress(random));
        Service { port, has_route, egress, ..service }
    }

    fn draw_egress(&self, random: &mut SeededRandom) -> Vec<Listed> {
        if one_in(random, 6) {
            return vec![Listed::Everything];
        }

        let node = self.draw_node(random);
        let hosts = addresses(node).map(Listed::Address);
        let servers = addresses(outside_port(node)).map(|address| Listed::Port(address, MACHINE_PORT));
        let ingress = Listed::Port(addresses(1)[0], 80);
        hosts.into_iter().chain(servers).chain([ingress]).filter(|_| one_in(random, 3)).collect()
    }
}

pub(super) fn one_in(random: &mut SeededRandom, count: u64) -> bool {
    random.below(count) == 0
}

pub(super) fn pick<T: Clone>(random: &mut SeededRandom, choices: &[T]) -> T {
    let count = u64::try_from(choices.len()).expect("a length fits");
    choices[usize::try_from(random.below(count)).expect("a place fits")].clone()
}
