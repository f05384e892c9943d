//! The protections of a service that returns to a former specification, by a rollback or a restore.
//!
//! Routes keep their restrictions, since those need no new container. `x-egress` belongs to the container, and goes back with a warning.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use orch_spec::ingress::Route;

use crate::error::Clash;
use crate::ingress::{ServedRoute, check_ports};
use crate::state::{Revision, RevisionId, Stack, State};

impl Revision {
    /// Takes the routes of `present`, with its own ports, if its own would lift a restriction or bring back a password.
    pub(crate) fn keep_restrictions(&mut self, present: &Self) -> bool {
        let restrictions = |of: &Self| {
            let users = |route: &Route| Some(of.unmounted_secrets.get(route.basic_auth.as_ref()?)?.digest.clone());
            let restricted = of.routes.iter().filter(|it| it.is_restricted());
            restricted
                .map(|it| (it.host.clone(), it.path.clone(), it.allow.clone(), users(it)))
                .collect::<BTreeSet<_>>()
        };
        if restrictions(present).is_subset(&restrictions(self)) {
            return false;
        }
        let with_own_port = |route: &Route| {
            let is_same = |own: &&Route| own.place() == route.place() && own.redirect == route.redirect;
            let own = self.routes.iter().find(is_same).unwrap_or(route);
            Route { port: own.port, h2c: own.h2c, ..route.clone() }
        };
        self.set_routes(present.routes.iter().map(with_own_port).collect());
        self.unmounted_secrets.extend(present.unmounted_secrets.clone());
        let used = self.spec.unmounted_secrets();
        self.unmounted_secrets.retain(|key, _| used.contains(key));
        true
    }

    /// Gives its routes the restrictions that they have now at another service, as after a rename.
    pub(crate) fn take_restrictions<'s>(&mut self, others: impl Iterator<Item = ServedRoute<'s>>) {
        let mut routes = self.routes.clone();
        for other in others.filter(|it| it.route.is_restricted()) {
            let Some(own) = routes.iter_mut().find(|it| it.place() == other.route.place()) else { continue };
            (own.allow, own.basic_auth) = (other.route.allow.clone(), other.route.basic_auth.clone());
            let users = |key: &String| Some((key.clone(), other.revision.unmounted_secrets.get(key)?.clone()));
            self.unmounted_secrets.extend(own.basic_auth.as_ref().and_then(users));
        }
        self.set_routes(routes);
    }

    /// Also in the specification, from which snapshots and `service update` read them.
    fn set_routes(&mut self, routes: Vec<Route>) {
        if routes != self.routes {
            Arc::make_mut(&mut self.spec).set_routes(&routes);
            self.routes = routes;
        }
    }

    /// Keeps the restrictions of `present`. Returns warnings of that, and of what it cannot keep.
    pub(crate) fn revert_from(&mut self, service: &str, present: &Self) -> Vec<String> {
        let list = |of: &Self| of.spec.egress().ok().flatten().filter(|_| of.limits_egress);
        let egress = match (list(present), list(self)) {
            (Some(_), None) => Some("loses `x-egress`, which the former version lacks"),
            (Some(now), Some(then)) if then.iter().any(|it| !now.contains(it)) => {
                Some("gets its former `x-egress`, which allows other destinations")
            }
            _ => None,
        };
        let routes =
            self.keep_restrictions(present).then_some("keeps its present routes, with their `allow` and `basic_auth`");
        egress.into_iter().chain(routes).map(|text| format!("service {service} {text}")).collect()
    }
}

impl State {
    /// Checks a rollback that a user asks for. Returns its warnings.
    pub(crate) fn check_rollback(
        &self,
        stack: &Stack,
        service: &str,
        former: RevisionId,
    ) -> Result<Vec<String>, Clash> {
        let mut former = Revision::clone(self.revision(former));
        let warnings = former.revert_from(service, self.revision(stack.services[service].revision));
        if !former.routes.is_empty() || self.routes().any(|it| (it.stack, it.service) != (&stack.name, service)) {
            for (of, (name, it)) in self.stacks.values().flat_map(|of| of.services.iter().map(move |it| (of, it))) {
                let revision =
                    if of.name == stack.name && name == service { &former } else { &**self.revision(it.revision) };
                check_ports(&self.ingress.settings, of, name, revision)?;
            }
        }
        Ok(warnings)
    }

    /// Prepares any rollback. It does not bring back a route that has since gone to another service, or whose host another stack has.
    pub(crate) fn revert_routes(&mut self, stack: &str, service: &str, id: RevisionId) {
        if self.revision(id).routes.is_empty() && self.stack_routes(stack).next().is_none() {
            return;
        }
        let mut former = Revision::clone(self.revision(id));
        if let Some(present) = self.stack_routes(stack).find(|it| it.service == service) {
            former.keep_restrictions(present.revision);
        }
        let owners: BTreeMap<_, _> = self.stack_routes(stack).map(|it| (it.route.place(), it.service)).collect();
        let foreign = self.foreign_hosts(|other| other != stack);
        let is_free =
            move |route: &&Route| owners.get(&route.place()).map_or(foreign(route).is_none(), |it| *it == service);
        former.set_routes(former.routes.iter().filter(is_free).cloned().collect());
        self.revisions.insert(id, Arc::new(former));
        self.mesh_changed = self.index;
    }
}
