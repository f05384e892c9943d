//! What goes back when a service returns to a former version, by a rollback or a restore.
//!
//! *Content* goes back. *Policy* stays as it is now: the addresses of ports, the restrictions and own certificates of routes, the contents of
//! secrets, and the lease of a service with a replicated volume. A stack's `x-snapshots`, and the `x-snapshot` and `x-replicate` of its
//! volumes, are policy too; they are no part of a service, and only `up` writes them. Policy outlives `down`: the last release has it.

mod legacy;
mod secrets;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use orch_notice::{self as notice, Notice};
use orch_spec::ingress::{Route, Tls};
use orch_spec::model::PortSpec;

pub(super) use self::secrets::keep_secrets;
use super::draft::PreviousSecrets;
use super::revision::with_new_hash;
use crate::consequence::OpenPort;
use crate::network::ingress::{ServedRoute, restricted_route_above};
use crate::state::{Release, Revision, ServiceRef, State};

impl State {
    /// The services of a stack's last release that `down` has removed.
    pub(crate) fn down_services<'s>(&'s self, stack: &'s str) -> impl Iterator<Item = (&'s str, &'s Revision)> {
        let deployed = self.stacks.get(stack);
        let releases = self.releases.get(stack);
        let last = releases.and_then(|releases| releases.present().filter(|last| last.number == releases.count));

        let released = last.into_iter().flat_map(|last| &last.services);
        let down = released.filter(move |(name, _)| deployed.is_none_or(|stack| !stack.services.contains_key(*name)));
        down.map(|(name, version)| (name.as_str(), &**self.revision(version.revision)))
    }

    /// The routes whose restrictions a way back must keep: those that a stack serves, and those of its services that are down.
    pub(crate) fn policy_routes<'s>(&'s self, stack: &'s str) -> impl Iterator<Item = ServedRoute<'s>> {
        let down = self.down_services(stack).flat_map(move |(service, revision)| {
            revision.routes.iter().map(move |route| ServedRoute { stack, service, revision, route })
        });
        self.stack_routes(stack).chain(down)
    }
}

/// Gives the former version of a service the policy of the present stack. Returns warnings of that, and of protections that go back.
///
/// `takes_routes`: the service gets back the routes that another service of the stack has now, as in a restore.
pub(crate) fn carry_policy(
    state: &State,
    service: ServiceRef<'_>,
    previous: &mut Revision,
    takes_routes: bool,
    going_back: PreviousSecrets,
) -> Vec<Notice> {
    let ServiceRef { stack, name } = service;
    let undoes_failure = only_failures_followed(state, service, &previous.routes);

    let mut warnings = match present_revision(state, service) {
        Some(present) => keep_policy_of(state, service, previous, present),
        None => Vec::new(),
    };

    if takes_routes {
        previous.take_restrictions(state.policy_routes(stack).filter(|route| route.service != name));
    }
    if !undoes_failure {
        let present_routes: Vec<_> = state.policy_routes(stack).collect();
        if previous.restrict_returning(&present_routes) {
            warnings.push("gets a route back with the restrictions that its requests have now");
        }
    }

    let of_secrets = keep_secrets(state, service, previous, going_back);
    warnings.into_iter().map(|text| notice::policy_kept(&name, &text)).chain(of_secrets).collect()
}

/// The specification that has the present policy of a service: the deployed one, or after `down` that of the last release.
fn present_revision<'s>(state: &'s State, service: ServiceRef<'s>) -> Option<&'s Revision> {
    if let Some(deployed) = state.stacks.get(service.stack).and_then(|stack| stack.services.get(service.name)) {
        return Some(&**state.revision(deployed.revision));
    }

    state.down_services(service.stack).find(|(name, _)| *name == service.name).map(|(_, revision)| revision)
}

const KEEPS_ROUTES: &str = "keeps its present routes, with their `allow`, `basic_auth` and `forward_auth`";
const KEEPS_CERTIFICATE: &str = "keeps its present certificate";

/// Gives `previous` the policy that the same service has in `present`. Returns what the warnings say of the service.
fn keep_policy_of(
    state: &State,
    service: ServiceRef<'_>,
    previous: &mut Revision,
    present: &Revision,
) -> Vec<&'static str> {
    if legacy::keeps_less_policy(state) {
        return legacy::keep_policy_of(state, previous, present);
    }

    // Without `..`, so that a new key must be judged here. A key of the stack file that the control plane acts on has a field.
    let Revision {
        // Content: it belongs to the container, or to how that is updated. The addresses of its ports are policy.
        spec: _,
        hash: _,
        networks: _,
        volumes: _,
        idle_ms: _,
        updates_itself: _,
        needs_devices: _,
        sends_logs: _,
        // Configs are content. For secrets see `keep_secrets`.
        files: _,
        // Content, and a consequence.
        limits_egress: _,
        // Policy: they need no new container.
        routes: _,
        unmounted_secrets: _,
        // Policy as far as a volume needs it: the planner gives that lease to every specification.
        lease_ms: _,
    } = present;

    let mut warnings = Vec::new();
    if keep_port_addresses(state, service, previous, present) {
        warnings.push("keeps the present addresses of its ports");
    }
    let renamed = present.with_hosts_of(previous);
    if previous.keep_restrictions(&renamed) {
        warnings.push(KEEPS_ROUTES);
    }
    if previous.keep_certificates(present) {
        warnings.push(KEEPS_CERTIFICATE);
    }
    warnings
}

/// Gives each port of a former version its present addresses, if it would open to more machines. Returns whether there was one.
///
/// An address that no ready release has had may be the reason for the way back.
fn keep_port_addresses(state: &State, service: ServiceRef<'_>, previous: &mut Revision, present: &Revision) -> bool {
    let Some(releases) = state.releases.get(service.stack) else { return false };
    let ready =
        releases.present().filter(|release| release.is_ready()).or(releases.last_ready().map(|(ready, _)| ready));
    let Some(proven) = ready.and_then(|release| release.services.get(service.name)) else { return false };
    let proven = state.revision(proven.revision);

    let mut ports = Vec::new();
    for port in &previous.spec.ports {
        let kept = narrower_addresses(present, port);
        if kept.is_empty() || kept != narrower_addresses(proven, port) {
            ports.push(port.clone());
        } else {
            ports.extend(kept.into_iter().map(|host_ip| PortSpec { host_ip, ..port.clone() }));
        }
    }
    ports.dedup();
    if ports == previous.spec.ports {
        return false;
    }

    Arc::make_mut(&mut previous.spec).ports = ports;
    *previous = with_new_hash(state, std::mem::take(previous));
    true
}

/// The addresses on which `revision` publishes the same port, if none of them is as open as that of `port`.
fn narrower_addresses(revision: &Revision, port: &PortSpec) -> BTreeSet<Option<IpAddr>> {
    let wanted = OpenPort::of(port);
    let same: Vec<_> = revision.spec.ports.iter().map(OpenPort::of).filter(|open| open.is_same_as(&wanted)).collect();
    if same.iter().any(|open| open.is_as_open_as(&wanted)) {
        return BTreeSet::new();
    }

    same.iter().map(|open| open.address).collect()
}

/// Whether no ready release has replaced these routes of a service. What a failed release has closed was never meant to stay so.
fn only_failures_followed(state: &State, service: ServiceRef<'_>, routes: &[Route]) -> bool {
    let Some(releases) = state.releases.get(service.stack) else { return true };
    if releases.present().is_some_and(Release::is_ready) {
        return false;
    }
    let Some((last_ready, _)) = releases.last_ready() else { return true };

    last_ready.services.get(service.name).is_some_and(|version| state.revision(version.revision).routes == routes)
}

impl Revision {
    /// Whether this revision allows a destination or a client that `present` may refuse.
    pub(crate) fn lacks_protection_of(&self, present: &Self) -> bool {
        self.wider_egress(present).is_some() || !self.has_restrictions_of(present)
    }

    /// Whether the two revisions allow different destinations.
    pub(super) fn has_other_egress(&self, other: &Self) -> bool {
        self.wider_egress(other).is_some() || other.wider_egress(self).is_some()
    }

    /// The warning for a return from `present` to this revision, if that allows further destinations.
    fn wider_egress(&self, present: &Self) -> Option<&'static str> {
        if !present.limits_egress {
            return None;
        }
        let now = present.spec.egress().ok().flatten()?;

        let then = if self.limits_egress { self.spec.egress().ok().flatten() } else { None };
        let Some(then) = then else { return Some("loses `x-egress`, which the former version lacks") };
        let is_wider = then.iter().any(|destination| !now.contains(destination));
        is_wider.then_some("gets its former `x-egress`, which allows other destinations")
    }

    /// This revision with the former hosts of renamed routes. A host is content, and its restrictions are not.
    ///
    /// A route counts as renamed only if no other one of its path could be: a wrong pair would open a restricted host.
    fn with_hosts_of(&self, previous: &Self) -> Self {
        let mut renamed = self.clone();
        for route in renamed.routes.iter_mut().filter(|route| route.redirect.is_none()) {
            let is_new = self.only_route_beyond(previous, &route.path).is_some_and(|new| new.host == route.host);
            if is_new && let Some(old) = previous.only_route_beyond(self, &route.path) {
                route.host.clone_from(&old.host);
                route.tls.clone_from(&old.tls);
            }
        }
        renamed
    }

    /// The route of this path whose host `other` lacks, if there is exactly one.
    fn only_route_beyond(&self, other: &Self, path: &str) -> Option<&Route> {
        let of_path = self.routes.iter().filter(|route| route.path == path);
        let mut beyond = of_path.filter(|route| other.routes.iter().all(|known| known.host != route.host));
        let first = beyond.next();
        if beyond.next().is_some() { None } else { first }
    }

    /// Whether this revision has every restricted route of `present`, with the same restrictions and passwords.
    fn has_restrictions_of(&self, present: &Self) -> bool {
        let restrictions = self.comparable_restrictions();
        present.comparable_restrictions().iter().all(|route| restrictions.contains(route))
    }

    /// The restricted routes, with only their places and restrictions.
    fn comparable_restrictions(&self) -> Vec<Route> {
        let mut restricted = Vec::new();
        for route in self.routes.iter().filter(|route| route.is_restricted()) {
            let mut bare = Route { host: route.host.clone(), path: route.path.clone(), ..Route::default() };
            bare.restrict(route.restrictions());

            // The port belongs to the version of the login service.
            if let Some(auth) = &mut bare.forward_auth {
                auth.port = 0;
            }
            // Passwords are the same by their content, whatever the name of their secret.
            let users = route.basic_auth.as_ref().and_then(|key| self.unmounted_secrets.get(key));
            bare.basic_auth = users.map(|secret| secret.digest.clone());
            restricted.push(bare);
        }
        restricted
    }

    /// Takes the routes of `present`, with its own ports, if its own would lift a restriction or bring back a password.
    fn keep_restrictions(&mut self, present: &Self) -> bool {
        if self.has_restrictions_of(present) {
            return false;
        }
        self.take_routes_with_own_ports(present);
        true
    }

    /// Takes the routes of `present`. A route that this revision has, too, keeps its port and protocol: they belong to the container.
    pub(super) fn take_routes_with_own_ports(&mut self, present: &Self) {
        let mut routes = Vec::new();
        for route in &present.routes {
            let old = self.routes.iter().find(|old| old.place() == route.place() && old.redirect == route.redirect);
            let old = old.unwrap_or(route);

            let mut kept = Route { port: old.port, h2c: old.h2c, https: old.https, ..route.clone() };
            if let Some(auth) = &mut kept.forward_auth
                && let Some(old_auth) = &old.forward_auth
                && auth.stack == old_auth.stack
                && auth.service == old_auth.service
            {
                auth.port = old_auth.port;
            }
            routes.push(kept);
        }

        self.take_routes_of(present, routes);
    }

    /// Takes these routes, with the secrets that `other` has for them.
    fn take_routes_of(&mut self, other: &Self, routes: Vec<Route>) {
        self.set_routes(routes);
        self.unmounted_secrets.extend(other.unmounted_secrets.clone());
        let used = self.spec.unmounted_secrets();
        self.unmounted_secrets.retain(|key, _| used.contains(key));
    }

    /// Takes the present content of the secrets of its own certificates. Returns whether one differed.
    ///
    /// The former certificate may have expired. And a renewal of two secrets leaves a version whose key does not fit.
    fn keep_certificates(&mut self, present: &Self) -> bool {
        let before = self.unmounted_secrets.clone();
        for route in &present.routes {
            let Tls::Own { certificate, key } = &route.tls else { continue };
            if !self.routes.iter().any(|old| old.tls == route.tls) {
                continue;
            }

            for name in [certificate, key] {
                if let Some(secret) = present.unmounted_secrets.get(name) {
                    self.unmounted_secrets.insert(name.clone(), secret.clone());
                }
            }
        }
        self.unmounted_secrets != before
    }

    /// Gives its routes the restrictions that they have now at another service, as after a rename.
    fn take_restrictions<'s>(&mut self, others: impl Iterator<Item = ServedRoute<'s>>) {
        let mut routes = self.routes.clone();
        for other in others.filter(|other| other.route.is_restricted()) {
            let Some(route) = routes.iter_mut().find(|route| route.place() == other.route.place()) else { continue };
            self.restrict_as(route, other);
        }
        self.set_routes(routes);
    }

    /// Gives each open route that the stack lacks now the restrictions of the one that has its requests. Returns whether there was one.
    fn restrict_returning(&mut self, present: &[ServedRoute<'_>]) -> bool {
        let mut routes = self.routes.clone();
        for route in routes.iter_mut().filter(|route| !route.is_restricted()) {
            if let Some(above) = restricted_route_above(route, present.iter().copied()) {
                self.restrict_as(route, above);
            }
        }

        let has_changed = routes != self.routes;
        self.set_routes(routes);
        has_changed
    }

    fn restrict_as(&mut self, route: &mut Route, other: ServedRoute<'_>) {
        route.restrict(other.route.restrictions());
        if let Some(key) = &route.basic_auth
            && let Some(users) = other.revision.unmounted_secrets.get(key)
        {
            self.unmounted_secrets.insert(key.clone(), users.clone());
        }
    }

    /// Also in the specification, from which snapshots and `service update` read them.
    pub(crate) fn set_routes(&mut self, routes: Vec<Route>) {
        if routes != self.routes {
            Arc::make_mut(&mut self.spec).set_routes(&routes);
            self.routes = routes;
        }
    }
}
