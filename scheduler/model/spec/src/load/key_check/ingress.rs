//! The routes of a stack file: their mistakes with places, and their names in a copy.

use std::collections::{BTreeMap, BTreeSet};

use crate::extension::ingress::{KEY, Route, host, users};
use crate::model::lan::is_lan_driver;
use crate::model::{CopyOf, NetworkMode, NetworkSpec, ServiceSpec, StackSpec};
use crate::syntax::code;
use crate::syntax::diagnostic::{Diagnostic, Report};
use crate::syntax::node::Node;

const NEEDS_NETWORK: &str = "needs a network with IPv4 that is not `internal`, macvlan or ipvlan";

/// Reports the mistakes in the routes of all services.
pub(super) fn check(report: &mut Report, tree: &Node, spec: &StackSpec) {
    let mut places = BTreeMap::new();
    let mut sources = BTreeMap::new();
    for (name, service) in &spec.services {
        let Some(all) = tree.get("services").and_then(|it| it.get(name)?.get(KEY)) else { continue };
        for (node, route) in all.as_list().unwrap_or(std::slice::from_ref(all)).iter().zip(service.each_route()) {
            let error = |key: &str, text: &str| {
                let span = if node.get(key).is_some() { node.key_span(key) } else { node.span };
                Diagnostic::error(code::BAD_VALUE, format!("service `{name}`: `{KEY}`: {text}")).at(span, "")
            };
            let route = match route {
                Ok(route) => route,
                Err(mistake) => {
                    report.add(error(&mistake.key, &mistake.text));
                    continue;
                }
            };
            if let Some((key, text)) = missing_part(spec, service, &route) {
                report.add(error(key, &text));
            }
            if let Some(first) = places.insert((route.host.clone(), route.path.clone()), node.span) {
                report
                    .add(error("", &format!("{}{} has two routes", route.host, route.path)).at(first, "the other one"));
            }
            let (tls, first) = sources.entry(route.host.clone()).or_insert((route.tls.clone(), node.span));
            if *tls != route.tls {
                report.add(
                    error("tls", &format!("all routes of {} need the same `tls`", route.host))
                        .at(*first, "this one differs"),
                );
            }
        }
    }
}

/// Whether the proxies can connect to the containers of a service.
fn is_reachable(spec: &StackSpec, service: &ServiceSpec) -> bool {
    let is_closed = |it: &NetworkSpec| {
        it.internal || it.enable_ipv4 == Some(false) || it.driver.as_deref().is_some_and(is_lan_driver)
    };
    match service.network_mode {
        NetworkMode::Stack => {
            service.networks.is_empty()
                || !service.networks.keys().all(|key| spec.networks.get(key).is_some_and(is_closed))
        }
        NetworkMode::Host => true,
        _ => false,
    }
}

/// What a route needs from the rest of the file and does not find, with its key.
fn missing_part(spec: &StackSpec, service: &ServiceSpec, route: &Route) -> Option<(&'static str, String)> {
    if !is_reachable(spec, service) {
        let advice = match &service.network_mode {
            NetworkMode::Service(owner) => format!("; give the route to `{owner}`, whose network it shares"),
            _ => String::new(),
        };
        return Some(("", format!("the service {NEEDS_NETWORK}{advice}")));
    }
    if let Some((stack, name)) = route.forward_auth.as_ref().map(|auth| auth.target(&spec.name))
        && stack == spec.name
        && !spec.inactive_services.iter().any(|it| it == name)
    {
        match spec.services.get(name) {
            None => {
                return Some((
                    "forward_auth",
                    format!("the file has no service `{name}`; `stack` names another stack"),
                ));
            }
            Some(auth) if !is_reachable(spec, auth) => {
                return Some(("forward_auth", format!("service `{name}` {NEEDS_NETWORK}")));
            }
            Some(_) => {}
        }
    }
    if let Some(secret) = route.secrets().find(|key| !spec.secrets.contains_key(*key)) {
        let key = if route.basic_auth.as_ref() == Some(secret) { "basic_auth" } else { "tls" };
        return Some((key, format!("the file defines no secret `{secret}`")));
    }
    let (key, secret) = spec.secrets.get_key_value(route.basic_auth.as_ref()?)?;
    users(&secret.content.as_ref()?.0).err().map(|why| ("basic_auth", format!("secret `{key}`: {why}")))
}

fn routes(tree: &mut Node) -> impl Iterator<Item = &mut Node> {
    let services = tree.get_mut("services").and_then(Node::as_map_mut).into_iter().flatten();
    services.filter_map(|(_, entry)| entry.node.get_mut(KEY)).flat_map(Node::one_or_list_mut)
}

/// Gives the routes of a copy names below `.localhost`, except those that it `keeps`. That gets a name, and whether its service has a
/// profile.
pub(crate) fn rewrite_routes_for_copy(tree: &mut Node, copy: &CopyOf, keeps: impl Fn(&str, bool) -> bool) {
    let name_in = |node: &Node| host::parse(node.as_text()?).ok();
    let host_of = |route: &Node| name_in(route.get("host").unwrap_or(route));

    let mut renamed = BTreeSet::new();
    for (_, service) in tree.get("services").into_iter().flat_map(Node::entries) {
        let Some(all) = service.node.get(KEY) else { continue };
        let has_profile = service.node.get("profiles").is_some_and(|profiles| !profiles.items().is_empty());
        let names = all.as_list().unwrap_or(std::slice::from_ref(all)).iter().filter_map(host_of);
        renamed.extend(names.filter(|name| !keeps(name, has_profile)));
    }

    let rename = |node: &mut Node| {
        if let Some(name) = name_in(node).filter(|name| renamed.contains(name)) {
            *node = Node::text(host::in_copy(&name, &copy.name), node.span);
        }
    };
    for route in routes(tree) {
        // The only client is the host itself, and an own certificate lacks the new name.
        if host_of(route).is_some_and(|name| renamed.contains(&name))
            && let Some(map) = route.as_map_mut()
        {
            map.retain(|key, entry| &**key != "allow" && (&**key != "tls" || entry.node.as_map().is_none()));
        }

        rename(route);
        for key in ["host", "redirect"] {
            if let Some(host) = route.get_mut(key) {
                rename(host);
            }
        }
        if let Some(auth) = route.get_mut("forward_auth").and_then(Node::as_map_mut) {
            auth.retain(|key, entry| &**key != "stack" || entry.node.as_text() != Some(&copy.original));
        }
    }
}
