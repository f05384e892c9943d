//! A stack copy shares no host name with another stack. It would get that stack's visitors, their cookies, and its certificate.

use std::collections::BTreeSet;

use orch_spec::ingress::host;

use crate::admission::effects::Effects;
use crate::admission::grants::route_host_and_path;
use crate::error::Clash;
use crate::network::ingress::routes_of;
use crate::state::State;

impl State {
    /// The host names that a stack serves, or will serve again when it returns from a `down`.
    pub fn hosts_of(&self, stack: &str) -> BTreeSet<&str> {
        let mut hosts: BTreeSet<&str> = self.stack_routes(stack).map(|served| &*served.route.host).collect();

        let was_copy = self.releases.get(stack).is_some_and(|releases| releases.data.copy.is_some());
        let is_copy = self.stacks.get(stack).map_or(was_copy, |deployed| deployed.data.copy.is_some());
        if !is_copy && let Some(grants) = self.grants.get(stack) {
            hosts.extend(grants.all().filter_map(route_host_and_path).map(|(host, _)| host));
        }
        hosts
    }
}

/// Refuses a new host name of a copy that another stack has, and the reverse.
pub(super) fn check(effects: Effects<'_>) -> Result<(), Clash> {
    let state = effects.state;
    let Some(planned) = &effects.records.stack else { return Ok(()) };
    let present: BTreeSet<&String> = state.stack_routes(&planned.name).map(|served| &served.route.host).collect();
    let mut new: BTreeSet<&String> =
        routes_of(planned, |id| effects.revision(id)).map(|served| &served.route.host).collect();
    new.retain(|name| !present.contains(name));

    for name in new {
        let Some(copy) = &planned.data.copy else {
            check_is_free_of_copies(state, name)?;
            continue;
        };

        // The copies of two stacks may have one name, and then share the hosts that their originals share.
        if host::is_localhost(name) {
            continue;
        }
        let returning = state.releases.keys().filter(|other| state.may_return(other));
        let mut others =
            state.stacks.keys().chain(returning).chain([&copy.original]).filter(|other| **other != planned.name);
        if let Some(other) = others.find(|other| state.hosts_of(other).iter().any(|taken| host::overlap(taken, name))) {
            return Err(Clash::HostForCopy { host: name.clone(), stack: other.clone() });
        }
    }
    Ok(())
}

fn check_is_free_of_copies(state: &State, name: &str) -> Result<(), Clash> {
    for stack in state.stacks.values().filter(|stack| stack.data.copy.is_some()) {
        if state.stack_routes(&stack.name).any(|served| served.route.host == name) {
            return Err(Clash::HostOfCopy { host: name.to_owned(), stack: stack.name.clone() });
        }
    }
    Ok(())
}
