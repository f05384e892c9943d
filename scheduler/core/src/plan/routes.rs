//! Checks the planned routes of a stack against each other, and against those of other stacks.

use std::collections::BTreeMap;
use std::mem::discriminant;

use orch_spec::ingress::{KEY, host};

use super::draft::Draft;
use crate::error::{Clash, Refusal, SpecFault};
use crate::ingress::{ServedRoute, check_ports, is_open, routes_of};

pub(super) fn check(draft: &Draft<'_>) -> Result<(), Refusal> {
    let (state, own) = (draft.state, &draft.stack);
    let others = state.routes().filter(|it| it.stack != own.name);
    let (mut places, mut hosts) = (BTreeMap::new(), BTreeMap::new());
    for served in others.chain(routes_of(own, |id| draft.revision(id))) {
        let (owner, first) =
            (places.insert(served.route.place(), served), *hosts.entry(&served.route.host).or_insert(served));
        if served.stack != own.name {
            continue;
        }
        let ServedRoute { service, revision, route, .. } = served;
        if let Some(owner) = owner {
            let owner = state.routes().find(|it| it.route.place() == route.place()).unwrap_or(owner);
            let route = format!("{}{}", route.host, route.path);
            return Err(Clash::Route { route, stack: owner.stack.to_owned(), service: owner.service.to_owned() }.into());
        }
        // The content of a secret may differ: stacks get a renewed one in turn.
        if discriminant(&first.route.tls) != discriminant(&route.tls) {
            return Err(Clash::Tls {
                host: route.host.clone(),
                stack: first.stack.to_owned(),
                service: first.service.to_owned(),
            }
            .into());
        }
        let invalid = |why: &str| Err(SpecFault::Options(format!("service {service}: `{KEY}`: {why}")).into());
        if !revision.networks.values().filter_map(|name| draft.network(name)).any(|network| is_open(network.planned()))
        {
            return invalid("the service needs a network with IPv4 that is not `internal`, macvlan or ipvlan");
        }
        if own.data.copy.is_some() && !host::is_localhost(&route.host) {
            return invalid("a copy has only names below .localhost");
        }
    }
    // A port of another stack concerns only a stack with routes.
    let has_routes = places.values().any(|it| it.stack == own.name);
    let others = state.stacks.values().filter(|it| has_routes && it.name != own.name);
    for stack in others.chain([own]).filter(|_| !places.is_empty()) {
        stack.services.iter().try_for_each(|(name, it)| {
            check_ports(&state.ingress.settings, stack, name, draft.revision(it.revision))
        })?;
    }
    Ok(())
}

/// For a restore that removes a service: another one may then get the requests that its routes have refused.
pub(super) fn warn_of_lost_restrictions(draft: &mut Draft<'_>) {
    for ServedRoute { service, route, .. } in draft.state.stack_routes(&draft.stack.name) {
        let stays = || routes_of(&draft.stack, |id| draft.revision(id)).any(|it| it.route.place() == route.place());
        if route.is_restricted() && !stays() {
            draft
                .warn(format!("{}{} loses its `allow` or `basic_auth` with service {service}", route.host, route.path));
        }
    }
}
