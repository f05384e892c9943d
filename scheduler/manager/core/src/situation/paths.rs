//! Which route gets the requests for a host and path, whichever stack has it, and which clients that route refuses.

use std::collections::BTreeMap;

use orch_spec::ingress::{Route, host};

use super::view::{Member, ServicePresence, Situation};
use crate::consequence::{Consequence, Lifted};
use crate::network::ingress::{ServedRoute, routes_of};
use crate::state::paths_overlap;

/// Routes by host and path.
pub(crate) struct Routes<'s>(BTreeMap<(&'s str, &'s str), ServedRoute<'s>>);

impl<'s> Routes<'s> {
    fn new(routes: impl Iterator<Item = ServedRoute<'s>>) -> Self {
        Self(routes.map(|served| (served.route.place(), served)).collect())
    }

    /// The route that the proxies choose: that of the exact host before that of a wildcard, and then the longest path.
    pub(crate) fn serving(&self, (name, path): (&str, &str)) -> Option<ServedRoute<'s>> {
        let wildcard = host::wildcard(name);
        for name in [Some(name), wildcard.as_deref()].into_iter().flatten() {
            for prefix in std::path::Path::new(path).ancestors().filter_map(|ancestor| ancestor.to_str()) {
                if let Some(served) = self.0.get(&(name, prefix)) {
                    return Some(*served);
                }
            }
        }
        None
    }

    pub(super) fn serves_host(&self, name: &str) -> bool {
        let wildcard = host::wildcard(name);
        self.0.keys().any(|(host, _)| *host == name || Some(*host) == wildcard.as_deref())
    }
}

impl<'s> Member<'s> {
    fn routes(&self, stack: &'s str) -> impl Iterator<Item = ServedRoute<'s>> + use<'s> {
        let Self { name: service, revision, .. } = *self;
        revision.routes.iter().map(move |route| ServedRoute { stack, service, revision, route })
    }
}

impl<'s> Situation<'s> {
    /// The routes of the stack's services that run.
    fn running_routes(&self) -> impl Iterator<Item = ServedRoute<'s>> {
        let running = self.members().filter(|member| member.presence != ServicePresence::Down);
        running.flat_map(|member| member.routes(self.stack))
    }

    /// The routes of the stack's services that are down.
    fn down_routes(&self) -> impl Iterator<Item = ServedRoute<'s>> {
        let down = self.members().filter(|member| member.presence == ServicePresence::Down);
        down.flat_map(|member| member.routes(self.stack))
    }

    /// All routes that the proxies serve.
    pub(crate) fn served_routes(&self) -> Routes<'s> {
        let state = self.state;
        let others = state.stacks.values().filter(|stack| stack.name != self.stack && stack.removing.is_none());
        let foreign = others.flat_map(|stack| routes_of(stack, |id| state.revision(id)));
        Routes::new(foreign.chain(self.running_routes()))
    }
}

/// The route that has the requests for a place. If none has them, the one that had them before a `down`.
pub(crate) fn present_routes<'s>(
    situation: &Situation<'s>,
) -> impl Fn((&str, &str)) -> Option<ServedRoute<'s>> + use<'s> {
    let served = situation.served_routes();
    let down = Routes::new(situation.down_routes());
    move |place| served.serving(place).or_else(|| down.serving(place))
}

/// The host names that go while their service stays, as after a typo in the name or in the key.
pub(super) fn find_lost_hosts(
    after: &Situation<'_>,
    changed: super::ChangedService<'_, '_>,
    found: &mut Vec<Consequence>,
) {
    let super::ChangedService { old: Some(old), new } = changed else { return };
    if old.revision.routes == new.revision.routes || new.presence != ServicePresence::Deployed {
        return;
    }

    let served = after.served_routes();
    for route in old.revision.routes.iter().filter(|route| !served.serves_host(&route.host)) {
        let lost = Consequence::LostHost { service: new.name.to_owned(), host: route.host.clone() };
        if !found.contains(&lost) {
            found.push(lost);
        }
    }
}

pub(super) fn compare(before: &Situation<'_>, after: &Situation<'_>, found: &mut Vec<Consequence>) {
    let old: Vec<_> = before.running_routes().map(|served| served.route).collect();
    let new: Vec<_> = after.running_routes().map(|served| served.route).collect();
    if old == new {
        return;
    }

    // Only the requests of a route that comes or goes can change their route, and those of a restricted one below a new route.
    let down = before.down_routes().map(|served| served.route);
    let restricted = old.into_iter().chain(down).filter(|route| route.is_restricted());
    let mut places: Vec<_> = restricted.map(Route::place).collect();
    places.extend(new.into_iter().map(Route::place));
    places.sort_unstable();
    places.dedup();

    let present = present_routes(before);
    let planned = after.served_routes();
    for place in places {
        let Some(next) = planned.serving(place) else { continue };
        let Some(previous) = present(place) else {
            if !next.route.is_restricted() && next.route.redirect.is_none() {
                let service = next.service.to_owned();
                let (host, path) = (place.0.to_owned(), place.1.to_owned());
                found.push(match bypassed_route(before, after, next) {
                    Some(route) => Consequence::UnguardedRoute {
                        service,
                        host,
                        path,
                        route: format!("{}{}", route.host, route.path),
                    },
                    None => Consequence::NewRoute { service, host, path },
                });
            }
            continue;
        };
        for lifted in lifted(previous.route, next.route) {
            found.push(Consequence::OpenPath {
                stack: next.stack.to_owned(),
                service: next.service.to_owned(),
                host: place.0.to_owned(),
                path: place.1.to_owned(),
                lifted,
            });
        }
    }
}

/// The restricted route whose pages a new, open route serves under another host name, unless they were open under some name before.
fn bypassed_route<'s>(before: &Situation<'s>, after: &Situation<'_>, new: ServedRoute<'_>) -> Option<&'s Route> {
    let same_port = |route: &&Route| route.redirect.is_none() && route.port == new.route.port;
    let old: Vec<&Route> = before.member(new.service)?.revision.routes.iter().filter(same_port).collect();
    let (old_routes, new_routes) = (present_routes(before), after.served_routes());

    old.iter().copied().filter(|route| route.is_restricted()).find(|guarded| {
        let path = if std::path::Path::new(&guarded.path).starts_with(&new.route.path) {
            &guarded.path
        } else {
            &new.route.path
        };
        let is_open = |served: ServedRoute<'_>| served.service == new.service && !served.route.is_restricted();
        paths_overlap(&guarded.path, &new.route.path)
            && new_routes.serving((&new.route.host, path)).is_some_and(is_open)
            && !old.iter().any(|route| old_routes((&route.host, path)).is_some_and(is_open))
    })
}

/// What the requests of `previous` lose if `next` gets them.
fn lifted(previous: &Route, next: &Route) -> Vec<Lifted> {
    let mut lifted = Vec::new();
    if next.redirect.is_some() {
        return lifted;
    }
    if !has_login(next) && previous.basic_auth.is_some() {
        lifted.push(Lifted::BasicAuth);
    } else if !has_login(next) && previous.forward_auth.is_some() {
        lifted.push(Lifted::ForwardAuth);
    }
    match (&previous.allow, &next.allow) {
        (Some(_), None) => lifted.push(Lifted::Allow),
        (Some(had), Some(all)) if !all.iter().all(|subnet| had.iter().any(|allowed| allowed.contains(subnet))) => {
            lifted.push(Lifted::PartOfAllow);
        }
        _ => {}
    }
    lifted
}

fn has_login(route: &Route) -> bool {
    route.basic_auth.is_some() || route.forward_auth.is_some()
}

pub(super) fn is_open(situation: &Situation<'_>, place: (&str, &str), lifted: Lifted) -> bool {
    let Some(ServedRoute { route, .. }) = present_routes(situation)(place) else { return false };
    route.redirect.is_none()
        && match lifted {
            Lifted::BasicAuth | Lifted::ForwardAuth => !has_login(route),
            Lifted::Allow => route.allow.is_none(),
            Lifted::PartOfAllow => true,
        }
}
