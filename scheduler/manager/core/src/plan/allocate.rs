//! Subnets for networks and addresses for tasks.

mod legacy;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use orch_assignment::NodeFacts;
use orch_notice as notice;
use orch_spec::address_pool::{AddressPool, DEFAULT_SIZE, Overlap};
use orch_spec::id::{NetworkName, TaskId};

use super::draft::Draft;
use crate::error::{Clash, Missing, Refusal, SpecFault};
use crate::state::address::Pool;
use crate::state::identity;
use crate::state::{NetworkDefinition, State};

/// Source of IPv4 subnets, in this order, unless a host has its own. Docker uses 172.17–31 and 192.168, Kubernetes distributions 10.42–43, 10.96 and 10.244, home
/// routers and clouds the low ends of 10, 172.16 and 192.168; conflicts are least likely in the middle of 10/8. The other two are for hosts
/// that route all of 10/8 into a VPN.
const IPV4_POOLS: [(Ipv4Addr, u8); 3] =
    [(Ipv4Addr::new(10, 210, 0, 0), 15), (Ipv4Addr::new(172, 28, 0, 0), 14), (Ipv4Addr::new(192, 168, 160, 0), 19)];
/// Subnets of one pool that are tried. The limit bounds the time of a plan, and is far more than the networks of a cluster.
const MAX_CANDIDATES: usize = 1 << 16;
/// Largest network: 4093 containers. A Linux bridge has 1023 ports, so a larger one would be useless.
const SHORTEST_PREFIX4: u8 = 20;
/// Largest network in a cluster, where each node has its own bridge: 65 533 containers.
const SHORTEST_CLUSTER_PREFIX4: u8 = 16;
/// A network has room for this many times its planned containers, so that scaling up and replacing need no new subnet.
const SUBNET_HEADROOM: usize = 2;
/// A shorter route is a default route in disguise (`0.0.0.0/1` of VPNs), which would overlap with everything.
const SHORTEST_ROUTE_PREFIX: u8 = 8;

/// The address pools of a network with this number of endpoints. The subnet of a LAN may equal a host route.
pub(crate) fn pools(
    draft: &mut Draft<'_>,
    network: &NetworkName,
    definition: &NetworkDefinition,
    endpoints: usize,
    is_lan: bool,
) -> Result<(Option<Pool>, Option<Pool>), Refusal> {
    let used = UsedSubnets::of(draft, network);
    let mut pool4 = match declared(network, definition, true)? {
        Some(pool) => Some(used.check(network, pool, is_lan)?),
        None if definition.enable_ipv4 => Some(used.free4(network, endpoints, draft.state.has_overlay())?),
        None => None,
    };
    let mut pool6 = match declared(network, definition, false)? {
        Some(pool) => Some(used.check(network, pool, is_lan)?),
        None if definition.enable_ipv6 => Some(used.free6(network, &draft.state.cluster)?),
        None => None,
    };

    // The declared subnet of a family that is switched off is checked, but not used.
    if !definition.enable_ipv4 {
        pool4 = None;
    }
    if !definition.enable_ipv6 {
        pool6 = None;
    }

    if !is_lan {
        for pool in pool4.iter().chain(&pool6) {
            warn_of_hidden_route(draft, &used, network, pool.subnet);
        }
    }
    Ok((pool4, pool6))
}

fn warn_of_hidden_route(draft: &mut Draft<'_>, used: &UsedSubnets, network: &NetworkName, subnet: IpNet) {
    if let Some((_, route)) = used.routes.iter().find(|(route, _)| Overlap::of(subnet, *route) == Overlap::Hides) {
        draft.warn(notice::subnet_hides_route(&subnet, &network, &route));
    }
}

/// The pool that the file defines in one address family.
fn declared(network: &NetworkName, definition: &NetworkDefinition, ipv4: bool) -> Result<Option<Pool>, Refusal> {
    let fault = |problem: String| SpecFault::Network { network: network.clone(), problem };
    let mut found = None;
    for pool in &definition.pools {
        let Some(text) = &pool.subnet else { continue };
        let subnet: IpNet =
            text.parse().map_err(|_| fault(format!("`{text}` is not a subnet; use for example 10.20.0.0/16")))?;
        if matches!(subnet, IpNet::V4(_)) != ipv4 {
            continue;
        }

        let subnet = subnet.trunc();
        let (shortest, longest) = if ipv4 { (8, 30) } else { (16, 126) };
        if subnet.prefix_len() < shortest || subnet.prefix_len() > longest {
            return Err(fault(format!(
                "the subnet {subnet} is too large or too small; use a prefix from /{shortest} to /{longest}"
            ))
            .into());
        }

        let range = match &pool.ip_range {
            Some(text) => {
                let range: IpNet = text.parse().map_err(|_| fault(format!("`{text}` is not an address range")))?;
                if !subnet.contains(&range.network()) || !subnet.contains(&range.broadcast()) {
                    return Err(fault(format!("the ip_range {range} is outside of the subnet {subnet}")).into());
                }
                Some(range.trunc())
            }
            None => None,
        };

        let gateway = pool.gateway.unwrap_or_else(|| Pool::first_of(subnet));
        if !subnet.contains(&gateway) {
            return Err(fault(format!("the gateway {gateway} is outside of the subnet {subnet}")).into());
        }

        let mut made = Pool::new(subnet, range, gateway);
        for (name, address) in &pool.aux_addresses {
            made.reserved.insert(*address, format!("aux:{name}"));
        }
        if found.is_some() {
            return Err(fault("only one subnet per address family is supported".to_owned()).into());
        }
        found = Some(made);
    }
    Ok(found)
}

/// Subnets that a new one must not overlap with.
struct UsedSubnets {
    /// Subnets of other networks.
    networks: Vec<(IpNet, String)>,
    /// Routes of hosts.
    routes: Vec<(IpNet, String)>,
    /// The most that a network may do to one of them, if it has no choice.
    tolerated: Overlap,
    /// Where IPv4 subnets come from.
    pools: Vec<AddressPool>,
    /// A pool that is too small for a network is skipped.
    skips_small_pools: bool,
    /// The subnets that are taken last: see [`crate::Node::stale_subnets`].
    stale: BTreeSet<IpNet>,
}

impl UsedSubnets {
    fn of(draft: &Draft<'_>, except: &NetworkName) -> Self {
        let state = draft.state;
        let mut networks = Vec::new();
        let names = state.networks.keys().chain(draft.records.networks.keys());
        for network in names.filter(|name| *name != except).filter_map(|name| draft.network(name)) {
            for pool in network.pools().chain(network.planned().pools()) {
                networks.push((pool.subnet, format!("network {} ({})", network.name, pool.subnet)));
            }
        }

        Self {
            networks,
            routes: host_routes(state),
            tolerated: if legacy::avoids_all_host_routes(state) { Overlap::None } else { Overlap::Hides },
            pools: address_pools(state),
            skips_small_pools: legacy::skips_small_pools(state),
            stale: state
                .nodes
                .values()
                .flat_map(|node| &node.stale_subnets)
                .chain(declared_by_stacks(state))
                .copied()
                .collect(),
        }
    }

    fn is_free(&self, subnet: IpNet, tolerated: Overlap) -> bool {
        self.routes.iter().all(|(route, _)| Overlap::of(subnet, *route) <= tolerated)
            && first_overlap(self.networks.iter(), subnet).is_none()
    }

    fn check(&self, network: &NetworkName, pool: Pool, is_lan: bool) -> Result<Pool, Refusal> {
        // A host route with exactly this subnet may be the old bridge of this network. If it is not, the node reports an error.
        let clashing =
            self.routes.iter().filter(|(route, _)| !is_lan && Overlap::of(pool.subnet, *route) > self.tolerated);
        let route = clashing.min_by_key(|(route, _)| *route != pool.subnet && self.tolerated == Overlap::Hides);
        let route = route.filter(|(route, _)| *route != pool.subnet).map(|(_, owner)| owner.as_str());
        match first_overlap(self.networks.iter(), pool.subnet).or(route) {
            Some(other) => {
                let network = network.clone();
                let subnet = pool.subnet.to_string();
                let other = other.to_owned();
                Err(Clash::Subnet { network, subnet, other }.into())
            }
            None => Ok(pool),
        }
    }

    fn free4(&self, network: &NetworkName, endpoints: usize, cluster: bool) -> Result<Pool, Refusal> {
        let shortest = if cluster { SHORTEST_CLUSTER_PREFIX4 } else { SHORTEST_PREFIX4 };
        let wanted = endpoints.saturating_mul(SUBNET_HEADROOM);

        // A VPN may route all private ranges.
        for tolerated in [Overlap::None, self.tolerated] {
            let subnets = self.pools.iter().flat_map(|pool| self.subnets_of(pool, shortest, wanted));
            let mut free = subnets.filter(|subnet| self.is_free(*subnet, tolerated));
            let fresh = free.clone().find(|subnet| !self.stale.iter().any(|stale| overlaps(*stale, *subnet)));
            if let Some(subnet) = fresh.or_else(|| free.next()) {
                return Ok(Pool::new(subnet, None, Pool::first_of(subnet)));
            }
        }

        let pools = self.pools.iter().map(|pool| pool.base.to_string()).collect::<Vec<_>>().join(", ");
        Err(Clash::NoSubnet { network: network.clone(), pools }.into())
    }

    /// The smallest subnets of a pool that have `wanted` addresses, but none with a prefix below `shortest`.
    fn subnets_of(
        &self,
        pool: &AddressPool,
        shortest: u8,
        wanted: usize,
    ) -> impl Iterator<Item = IpNet> + Clone + use<> {
        let largest = if self.skips_small_pools { 0 } else { pool.base.prefix_len() };
        let shortest = shortest.max(largest).min(pool.size);

        let mut prefixes = (shortest..=pool.size).rev();
        let prefix = prefixes.find(|prefix| (1_usize << (32 - prefix)).saturating_sub(3) >= wanted).unwrap_or(shortest);
        pool.base.subnets(prefix).into_iter().flatten().map(IpNet::V4).take(MAX_CANDIDATES)
    }

    /// A /64 of the cluster's unique local prefix (RFC 4193): `fd`, 40 bits derived from the cluster's id, a number.
    fn free6(&self, network: &NetworkName, cluster: &str) -> Result<Pool, Refusal> {
        let id = identity::global_id(cluster);
        let first = u16::from_be_bytes([0xfd, id[0]]);
        let second = u16::from_be_bytes([id[1], id[2]]);
        let third = u16::from_be_bytes([id[3], id[4]]);

        for tolerated in [Overlap::None, self.tolerated] {
            for number in 0..=u16::MAX {
                let base = Ipv6Addr::new(first, second, third, number, 0, 0, 0, 0);
                let subnet = IpNet::V6(Ipv6Net::new(base, 64).expect("64 is a valid prefix"));
                if self.is_free(subnet, tolerated) {
                    return Ok(Pool::new(subnet, None, Pool::first_of(subnet)));
                }
            }
        }

        Err(Clash::NoSubnet { network: network.clone(), pools: "the cluster's IPv6 prefix".to_owned() }.into())
    }
}

/// The subnets that stacks have declared. One that is down needs them again.
fn declared_by_stacks(state: &State) -> impl Iterator<Item = &IpNet> {
    let grants = state.grants.iter().filter(|(stack, _)| state.may_return(stack)).flat_map(|(_, grants)| grants.all());
    grants.filter_map(|grant| if let crate::state::Grant::Subnet(subnet) = grant { Some(subnet) } else { None })
}

/// The routes of all hosts, each with its name in messages.
pub(crate) fn host_routes(state: &State) -> Vec<(IpNet, String)> {
    let mut routes = Vec::new();
    for node in state.nodes.values() {
        let parsed = node.facts.routes.iter().filter_map(|route| route.parse::<IpNet>().ok());
        for route in parsed.filter(|route| route.prefix_len() >= SHORTEST_ROUTE_PREFIX) {
            let what = if route.prefix_len() == route.max_prefix_len() {
                format!("the address {}, which is needed by", route.addr())
            } else {
                format!("the route {route} of")
            };
            routes.push((route, format!("{what} host {}", node.facts.hostname)));
        }
    }
    routes
}

/// The pools of IPv4 subnets that the hosts have chosen, or else the default ones.
fn address_pools(state: &State) -> Vec<AddressPool> {
    if legacy::ignores_pools_of_hosts(state) {
        return default_pools();
    }

    let lists = state.nodes.values().filter_map(|node| node.facts.labels.get(NodeFacts::ADDRESS_POOLS));
    let mut pools: Vec<AddressPool> = Vec::new();
    for pool in lists.flat_map(|list| list.split(',')).filter_map(|text| text.parse().ok()) {
        if !pools.contains(&pool) {
            pools.push(pool);
        }
    }
    if pools.is_empty() { default_pools() } else { pools }
}

fn default_pools() -> Vec<AddressPool> {
    let base = |(address, length)| Ipv4Net::new(address, length).expect("the pools' prefixes are valid");
    IPV4_POOLS.map(|pool| AddressPool { base: base(pool), size: DEFAULT_SIZE }).into()
}

fn first_overlap<'t>(mut used: impl Iterator<Item = &'t (IpNet, String)>, subnet: IpNet) -> Option<&'t str> {
    used.find(|(other, _)| overlaps(*other, subnet)).map(|(_, owner)| owner.as_str())
}

fn overlaps(one: IpNet, other: IpNet) -> bool {
    one.contains(&other.network()) || other.contains(&one.network())
}

/// A request for addresses on a network.
pub(crate) struct Claim<'a> {
    /// The holder's name in pools.
    pub(crate) holder: String,
    /// The holder's name in messages.
    pub(crate) name: &'a str,
    /// Fixed addresses.
    pub(crate) fixed: [Option<IpAddr>; 2],
    /// What the old task of its slot has.
    pub(crate) replaces: Option<Held>,
}

/// The addresses that a task has on a network.
pub(crate) struct Held {
    /// The task's name in pools.
    pub(crate) holder: String,
    pub(crate) addresses: [Option<IpAddr>; 2],
}

/// The assigned addresses, and retiring tasks that still use them.
pub(crate) struct Addresses {
    pub(crate) ipv4: Option<Ipv4Addr>,
    pub(crate) ipv6: Option<Ipv6Addr>,
    /// Tasks that are being removed, and still use one of the addresses. The new holder must wait until they are gone.
    pub(crate) retiring_holders: Vec<TaskId>,
}

/// Assigns addresses of both families.
pub(crate) fn addresses(draft: &mut Draft<'_>, network: &NetworkName, claim: &Claim<'_>) -> Result<Addresses, Refusal> {
    // A person can remove the network of a service while it has no tasks.
    if draft.network(network).is_none() {
        return Err(Missing::Network(network.0.clone()).into());
    }

    let state = draft.state;
    let silent: Vec<_> = state.nodes.values().filter(|node| !node.stale_addresses.is_empty()).collect();
    let stale_count = silent.iter().map(|node| node.stale_addresses.len()).sum();
    let is_stale = |address: &IpAddr| {
        silent.iter().any(|node| node.stale_addresses.get(address).is_some_and(|owner| owner != claim.name))
    };

    let mut after = Vec::new();
    let mut given: [Option<IpAddr>; 2] = [None, None];
    for (family, slot) in given.iter_mut().enumerate() {
        let decision = decide(draft, network, claim, family)?;
        let Some(pool) = pool_mut(draft, network, family) else { continue };
        let address = match decision {
            Decision::Certain(address, retiring) => {
                pool.held.insert(address, claim.holder.as_str().into());
                after.extend(retiring);
                Some(address)
            }
            Decision::Any => {
                let fresh = pool.take_next_except(&claim.holder, stale_count, is_stale);
                fresh.or_else(|| pool.take_next(&claim.holder))
            }
        };
        let Some(address) = address else {
            let subnet = pool.subnet.to_string();
            return Err(Clash::Exhausted { network: network.clone(), subnet, wants: claim.name.to_owned() }.into());
        };

        // The address of a service is judged when it is reserved.
        if !silent.is_empty() && !pool.reserved.contains_key(&address) {
            warn_of_stale_address(draft, address, claim.name, |owner| owner == claim.name);
        }
        *slot = Some(address);
    }

    let ipv4 = given[0].and_then(|address| if let IpAddr::V4(address) = address { Some(address) } else { None });
    let ipv6 = given[1].and_then(|address| if let IpAddr::V6(address) = address { Some(address) } else { None });
    Ok(Addresses { ipv4, ipv6, retiring_holders: after })
}

/// Warns if a silent node may still send the requests for another container to an address. `is_own` knows the heir's own containers.
pub(super) fn warn_of_stale_address(draft: &mut Draft<'_>, address: IpAddr, heir: &str, is_own: impl Fn(&str) -> bool) {
    let state = draft.state;
    for node in state.nodes.values() {
        let Some(owner) = node.stale_addresses.get(&address).filter(|owner| !is_own(owner)) else { continue };
        let host = &node.facts.hostname;
        draft.warn_once(notice::address_of_silent_node(&heir, &address, &host, &owner));
    }
}

fn pool_mut<'d>(draft: &'d mut Draft<'_>, network: &NetworkName, family: usize) -> Option<&'d mut Pool> {
    let planned = draft.network_mut(network).planned_mut();
    if family == 0 { planned.pool4.as_mut() } else { planned.pool6.as_mut() }
}

/// The address for a claim.
enum Decision {
    /// This one; the retiring task may still use it.
    Certain(IpAddr, Option<TaskId>),
    /// The next free one.
    Any,
}

fn decide(draft: &Draft<'_>, network: &NetworkName, claim: &Claim<'_>, family: usize) -> Result<Decision, Refusal> {
    let planned = draft.network(network).map(|network| network.planned());
    let pool = planned.and_then(|planned| if family == 0 { planned.pool4.as_ref() } else { planned.pool6.as_ref() });
    let fault = |problem: String| SpecFault::Network { network: network.clone(), problem };
    let Some(pool) = pool else {
        return match claim.fixed[family] {
            None => Ok(Decision::Any),
            Some(address) => Err(fault(format!(
                "{} requests {address}, but the network has no addresses of that family",
                claim.name
            ))
            .into()),
        };
    };

    if let Some(address) = claim.fixed[family] {
        if !pool.is_usable(address) {
            return Err(
                fault(format!("the address {address} of {} is not usable in {}", claim.name, pool.subnet)).into()
            );
        }
        let present = pool.held.get(&address).map(|holder| holder.as_str()).filter(|present| *present != claim.holder);
        let retiring = present.and_then(|holder| retiring_task(draft, holder));
        return match (present, retiring) {
            (Some(present), None) => {
                let has = holder_name(draft, network, present);
                let network = network.clone();
                let wants = claim.name.to_owned();
                Err(Clash::Address { address, network, wants, has }.into())
            }
            (_, retiring) => Ok(Decision::Certain(address, retiring)),
        };
    }

    if let Some(old) = &claim.replaces
        && let Some(address) = old.addresses[family]
        && pool.held.get(&address).is_some_and(|holder| holder.as_str() == old.holder)
        && !pool.reserved.contains_key(&address)
    {
        return Ok(Decision::Certain(address, None));
    }
    Ok(Decision::Any)
}

fn retiring_task(draft: &Draft<'_>, holder: &str) -> Option<TaskId> {
    let id = TaskId::from(holder.strip_prefix("task:")?);
    draft.task(&id).filter(|task| task.is_retiring()).map(|task| task.id.clone())
}

fn holder_name(draft: &Draft<'_>, network: &NetworkName, holder: &str) -> String {
    match holder.strip_prefix("task:") {
        Some(id) => draft.task(&TaskId::from(id)).map_or_else(|| id.to_owned(), |task| task.container_name.clone()),
        None => {
            let id = holder.strip_prefix("container:").unwrap_or(holder);
            let reservation = draft.network(network).and_then(|network| network.reservations.get(id));
            reservation.map_or_else(|| holder.to_owned(), |reservation| reservation.name.clone())
        }
    }
}
