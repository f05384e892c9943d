//! The host names, subnets and other names of stacks that a bound client may not take, also while those stacks are down.

use ipnet::IpNet;
use orch_spec::address_pool::Overlap;
use orch_spec::id::NetworkName;
use orch_spec::ingress::{Route, host};

use crate::admission::bound::Bound;
use crate::admission::grants::{is_given, limits, route_host_and_path, without_labels};
use crate::error::Forbidden;
use crate::plan::{Records, host_routes};
use crate::state::{Grant, Network, State};

impl Bound {
    /// The grants of the other stacks. Those of a stack copy end with its `down`, and those of any stack with `down -v`.
    pub(super) fn claims_of_others<'s>(&'s self, state: &'s State) -> impl Iterator<Item = &'s Grant> {
        let others = state.grants.iter().filter(|(stack, _)| !self.stacks.contains(*stack) && state.may_return(stack));
        others.flat_map(|(_, grants)| grants.all())
    }

    /// Whether a route would get requests for a host of another stack. That stack may return by a restore, even after `down -v`.
    pub(super) fn is_claimed_host(&self, state: &State, stack: &str, route: &Route) -> bool {
        // A stack that had its route first keeps it, also beside the wildcard of another.
        let own_grants = state.grants.get(stack);
        let had_route = own_grants
            .is_some_and(|grants| grants.all().any(|grant| route_host_and_path(grant) == Some(route.place())));

        for (name, grants) in &state.grants {
            if self.stacks.contains(name) {
                continue;
            }
            for (claimed, _) in grants.all().filter_map(route_host_and_path) {
                if claimed == route.host {
                    return true;
                }
                if !had_route && host::overlap(claimed, &route.host) {
                    return true;
                }
            }
        }
        false
    }

    /// Whether another stack will need a network of this name when it returns.
    pub(super) fn is_claimed_network(&self, state: &State, network: &NetworkName) -> bool {
        self.claims_of_others(state).any(|grant| match grant {
            Grant::Network { name, owner } => name == network && !self.stacks.contains(owner),
            _ => false,
        })
    }

    /// Judges the networks that a plan creates or defines differently.
    pub(super) fn check_network_definitions(
        &self,
        state: &State,
        records: &Records,
        stack: &str,
    ) -> Result<(), Forbidden> {
        for network in records.networks.values().map(Network::planned) {
            let definition = without_labels(&network.definition);
            let present =
                state.networks.get(&network.name).map(|present| without_labels(&present.planned().definition));
            if present.as_ref() == Some(&definition) {
                continue;
            }

            if let Some(setting) = limits::beyond_network(&definition) {
                if is_given(state, stack, &Grant::Interface { network: network.name.clone(), definition }) {
                    continue;
                }
                return Err(self.setting(format!("network {}", network.key), setting));
            }

            let present = present.filter(|present| limits::beyond_network(present).is_none());
            let kept = present.as_ref().map(limits::declared_subnets).unwrap_or_default();
            for subnet in limits::declared_subnets(&definition) {
                if !kept.contains(&subnet)
                    && let Some(why) = self.why_subnet_is_closed(state, stack, subnet)
                {
                    let network = network.key.clone();
                    return Err(Forbidden::Subnet { network, subnet, why, client: self.client.clone() });
                }
            }
        }
        Ok(())
    }

    /// A network that reaches the host stays with its stack until `down`, also after an admin has taken it from the services.
    pub(super) fn check_own_network(&self, state: &State, name: &NetworkName) -> Result<(), Forbidden> {
        let Some(network) = state.networks.get(name).map(Network::planned) else { return Ok(()) };
        let Some(setting) = limits::beyond_network(&network.definition) else { return Ok(()) };
        let grant = Grant::Interface { network: name.clone(), definition: without_labels(&network.definition) };
        if is_given(state, &network.stack, &grant) {
            return Ok(());
        }
        Err(self.setting(format!("network {}", network.key), setting))
    }

    /// The hosts send all traffic for a subnet to its containers.
    fn why_subnet_is_closed(&self, state: &State, stack: &str, subnet: IpNet) -> Option<&'static str> {
        let grant = Grant::Subnet(subnet);
        if is_given(state, stack, &grant) {
            return None;
        }

        let overlaps = |other: &IpNet| Overlap::of(subnet, *other) != Overlap::None;
        // The route may be that of the network's old bridge.
        let had_it = state.grants.get(stack).is_some_and(|grants| grants.all().any(|recorded| *recorded == grant));

        if !limits::is_private(subnet) {
            Some("is no private range")
        } else if host_routes(state).iter().any(|(route, _)| overlaps(route) && !(had_it && *route == subnet)) {
            Some("overlaps with a network of a host")
        } else if self.claims_of_others(state).any(|claim| matches!(claim, Grant::Subnet(other) if overlaps(other))) {
            Some("overlaps with a subnet of another stack")
        } else {
            None
        }
    }
}
