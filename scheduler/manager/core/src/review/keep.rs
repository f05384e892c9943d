//! Chooses the present values that stay, so that a consequence which no one has asked for does not happen.

use orch_notice::{self as notice, Notice};
use orch_spec::ingress::Route;

use crate::consequence::Consequence;
use crate::plan::Records;
use crate::situation::{Situation, present_routes};
use crate::state::{ServiceRef, State};
use crate::verdict::Kept;

/// What can be kept to avoid a consequence, with a warning if a user may miss what does not happen.
pub(super) fn remedy(state: &State, records: &Records, consequence: &Consequence) -> Option<(Kept, Option<Notice>)> {
    match consequence {
        Consequence::OpenPath { stack, service, host, path, .. } => {
            let kept = restrictions(state, records, ServiceRef { stack, name: service }, host, path)?;
            Some((kept, Some(notice::restrictions_follow_route(&host, &path, &service))))
        }
        Consequence::Starts { service } => Some((Kept::Stopped { service: service.clone() }, None)),
        Consequence::RunsAgain { service, .. } => Some((Kept::Completed { service: service.clone() }, None)),
        _ => None,
    }
}

/// A route for the service that gets the requests for a place, with the restrictions that those requests have now.
fn restrictions(state: &State, records: &Records, service: ServiceRef<'_>, host: &str, path: &str) -> Option<Kept> {
    let place = (host, path);
    let planned = records.stack.as_ref().filter(|stack| stack.name == service.stack)?;
    let before = Situation::present(state, service.stack);
    let restricted = present_routes(&before)(place)?;
    let open = Situation::planned(state, records, planned).served_routes().serving(place)?.route;
    // The service would get another path than it has got so far.
    if open.strip_path && open.path != "/" && open.path != path {
        return None;
    }

    let strip_path = open.strip_path && open.path == path;
    let mut route = Route { host: host.to_owned(), path: path.to_owned(), strip_path, ..open.clone() };
    route.restrict(restricted.route.restrictions());
    let users = route.basic_auth.as_ref().and_then(|key| restricted.revision.unmounted_secrets.get(key));
    Some(Kept::Restrictions {
        service: service.name.to_owned(),
        users: users.cloned().map(Box::new),
        route: Box::new(route),
    })
}
