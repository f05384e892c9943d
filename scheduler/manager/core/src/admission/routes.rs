//! Checks the planned routes of a stack against each other, and against those of other stacks.

mod legacy;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;

use orch_notice::{self as notice, Notice};
use orch_spec::ingress::{KEY, Route, host};

use super::effects::Effects;
use crate::error::{Clash, Refusal, SpecFault};
use crate::network::ingress::{ServedRoute, check_ports, is_open, routes_of};
use crate::plan::Records;
use crate::state::{Revision, Stack, State};

pub(super) fn check(effects: Effects<'_>) -> Result<(), Refusal> {
    let state = effects.state;
    let Some(planned) = &effects.records.stack else { return Ok(()) };
    let others = state.routes().filter(|served| served.stack != planned.name);

    let mut by_place = BTreeMap::new();
    let mut first_by_host = BTreeMap::new();
    for served in others.chain(routes_of(planned, |id| effects.revision(id))) {
        let route = served.route;
        let owner = by_place.insert(route.place(), served);
        let first = *first_by_host.entry(&route.host).or_insert(served);
        if served.stack != planned.name {
            continue;
        }

        if let Some(owner) = owner {
            let owner = state.routes().find(|present| present.route.place() == route.place()).unwrap_or(owner);
            if owner.stack != planned.name && is_public_copy(state, owner) {
                return Err(Clash::HostOfCopy { host: route.host.clone(), stack: owner.stack.to_owned() }.into());
            }
            let route = format!("{}{}", route.host, route.path);
            return Err(Clash::Route { route, stack: owner.stack.to_owned(), service: owner.service.to_owned() }.into());
        }
        // The content of a secret may differ: stacks get a renewed one in turn.
        if discriminant(&first.route.tls) != discriminant(&route.tls) {
            let host = route.host.clone();
            return Err(Clash::Tls { host, stack: first.stack.to_owned(), service: first.service.to_owned() }.into());
        }
        if let Some(why) = why_unservable(effects, planned, served) {
            return Err(SpecFault::Options(format!("service {}: `{KEY}`: {why}", served.service)).into());
        }
    }

    Ok(check_ports_of_all(effects)?)
}

fn is_public_copy(state: &State, served: ServedRoute<'_>) -> bool {
    !host::is_localhost(&served.route.host) && state.stacks[served.stack].data.copy.is_some()
}

/// Why the proxies cannot serve a route of the planned stack.
fn why_unservable(effects: Effects<'_>, planned: &Stack, served: ServedRoute<'_>) -> Option<&'static str> {
    let ServedRoute { revision, route, .. } = served;
    let settings = &effects.state.ingress.settings;

    if let Some(auth) = route.forward_auth.as_ref().filter(|auth| settings.has_port(auth.port)) {
        let (stack, name) = auth.target(&planned.name);
        let login_stack = if planned.name == stack { Some(planned) } else { effects.state.stacks.get(stack) };
        let login = login_stack.and_then(|stack| stack.services.get(name));
        if login.is_some_and(|service| effects.revision(service.revision).is_on_host()) {
            return Some("with `network_mode: host`, `forward_auth` needs a port that the ingress does not use");
        }
    }

    if revision.is_on_host() {
        // The proxy would send each request to itself.
        if route.redirect.is_none() && route.port.is_none_or(|port| settings.has_port(port)) {
            return Some("with `network_mode: host`, a route needs a `port` that the ingress does not use");
        }
    } else if !revision.networks.values().filter_map(|name| effects.network(name)).any(is_open) {
        return Some("the service needs a network with IPv4 that is not `internal`, macvlan or ipvlan");
    }

    if legacy::copies_have_only_local_names(effects.state)
        && planned.data.copy.is_some()
        && !host::is_localhost(&route.host)
    {
        return Some("a copy has only names below .localhost");
    }
    None
}

/// Refuses a published port that the ingress needs.
pub(super) fn check_ports_of_all(effects: Effects<'_>) -> Result<(), Clash> {
    let state = effects.state;
    let Some(planned) = &effects.records.stack else { return Ok(()) };
    let has_routes = routes_of(planned, |id| effects.revision(id)).next().is_some();
    let listens = has_routes || state.routes().any(|served| served.stack != planned.name);
    if !listens {
        return Ok(());
    }

    // A port of another stack concerns only a stack with routes.
    let others = state.stacks.values().filter(|stack| has_routes && stack.name != planned.name);
    for stack in others.chain([planned]) {
        for (name, service) in &stack.services {
            check_ports(&state.ingress.settings, stack, name, effects.revision(service.revision))?;
        }
    }
    Ok(())
}

/// Takes from a rollback the routes that have since gone to another service, or whose host another stack has. Returns warnings of that.
pub(super) fn drop_taken(state: &State, records: &mut Records) -> Vec<Notice> {
    let Some(stack) = records.stack.as_ref().map(|stack| stack.name.clone()) else { return Vec::new() };
    let present: BTreeSet<_> = state.stack_routes(&stack).map(|served| served.route.place()).collect();
    let foreign = state.foreign_hosts(|other| other != stack);
    let changed = Effects { state, records }.changed_services();
    let changed: Vec<(String, Revision)> = changed.map(|(name, revision)| (name.clone(), revision.clone())).collect();

    let mut warnings = Vec::new();
    for (name, mut revision) in changed {
        // The same plan may take the route from the service that has it now.
        let effects = Effects { state, records };
        let planned = effects.records.stack.iter().flat_map(|stack| routes_of(stack, |id| effects.revision(id)));
        let of_siblings: BTreeSet<_> =
            planned.filter(|served| served.service != name).map(|served| served.route.place()).collect();

        let mut free = Vec::new();
        for route in &revision.routes {
            let place = route.place();
            if of_siblings.contains(&place) || !present.contains(&place) && foreign(route).is_some() {
                let Route { host, path, .. } = route;
                warnings.push(notice::route_not_returned(&name, &host, &path));
            } else {
                free.push(route.clone());
            }
        }
        revision.set_routes(free);

        let Some(id) = records.stack.as_ref().map(|stack| stack.services[&name].revision) else { continue };
        let id = records.revise(state, id, revision);
        if let Some(service) = records.stack.as_mut().and_then(|stack| stack.services.get_mut(&name)) {
            service.revision = id;
        }
    }
    warnings
}
