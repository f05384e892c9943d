//! What a user cares about in a stack: which data each service sees, what is open, what runs, and what is protected.
//!
//! [`consequences`] compares the situation before a plan with that after it, and never sees the command. [`table`] says what becomes of
//! each difference for the worse. So a new key or command needs no check for each feature that it meets: it needs a place in the situation.

mod access;
mod data;
mod paths;
mod protection;
mod runs;
pub(crate) mod table;
mod unwritten;
mod view;

use orch_spec::model::NetworkMode;

pub(crate) use data::continued_mistake;
pub(crate) use paths::present_routes;
pub use unwritten::NewMounts;
pub(crate) use view::Situation;
use view::{Member, ServicePresence};

use crate::consequence::Consequence;
use crate::state::Revision;
pub(crate) use crate::volume::twins::repository;

/// What gets worse from one situation of a stack to the next: first for data, then for access, runs and protection.
pub(crate) fn consequences(before: &Situation<'_>, after: &Situation<'_>) -> Vec<Consequence> {
    let changed = changed_services(before, after);
    let mut found = Vec::new();

    for service in &changed {
        data::compare(before, after, *service, &mut found);
    }
    data::find_removed(before, after, &mut found);
    data::find_shared(before, after, &changed, &mut found);

    paths::compare(before, after, &mut found);
    for service in &changed {
        paths::find_lost_hosts(after, *service, &mut found);
        access::compare(before, after, *service, &mut found);
    }

    for service in &changed {
        runs::compare_unattended(service.old, service.new, &mut found);
    }
    runs::find_starts(after, &mut found);

    protection::compare(before, after, &mut found);
    for service in &changed {
        protection::compare_failovers(before, after, *service, &mut found);
    }
    found
}

/// A service as a plan leaves it, with what it was.
#[derive(Clone, Copy)]
struct ChangedService<'a, 's> {
    /// `None` = the service is new. It has another name if the plan renames it.
    old: Option<&'a Member<'s>>,
    new: &'a Member<'s>,
}

/// The services of `after` that may differ.
fn changed_services<'a, 's>(before: &'a Situation<'s>, after: &'a Situation<'s>) -> Vec<ChangedService<'a, 's>> {
    let mut leaving = Vec::new();
    for old in before.members() {
        let stays = after.member(old.name).is_some_and(|new| new.presence == ServicePresence::Deployed);
        if !stays && old.presence != ServicePresence::Orphan {
            leaving.push(old);
        }
    }

    let mut changed = Vec::new();
    for new in after.members() {
        let old = before.member(new.name).or_else(|| renamed(new, &leaving));
        let is_same = old.is_some_and(|old| {
            std::ptr::eq(old.revision, new.revision) && old.replicas == new.replicas && !before.runs_without(old)
        });
        // A joined container has the way out of its network owner.
        let is_joined = matches!(new.revision.spec.network_mode, NetworkMode::Service(_));
        if !is_same || is_joined || after.changes_network_of(new) {
            changed.push(ChangedService { old, new });
        }
    }
    changed
}

/// The service that a new one stands for: it leaves with the same plan, and has had one of its routes or volumes, or its image.
fn renamed<'a, 's>(new: &Member<'_>, leaving: &[&'a Member<'s>]) -> Option<&'a Member<'s>> {
    let new = new.revision;
    for sign in [share_route, share_volume, share_image] {
        for old in leaving {
            if old.presence == ServicePresence::Deployed && sign(old.revision, new) {
                return Some(old);
            }
        }
    }

    // A service that is down may only be left out of this `up`, so it needs a stronger sign.
    leaving.iter().copied().find(|old| {
        share_route(old.revision, new) || share_image(old.revision, new) && share_written_path(old.revision, new)
    })
}

fn share_route(old: &Revision, new: &Revision) -> bool {
    old.routes.iter().any(|had| new.routes.iter().any(|has| has.place() == had.place()))
}

fn share_volume(old: &Revision, new: &Revision) -> bool {
    old.written_volumes().any(|had| new.written_volumes().any(|has| has == had))
}

fn share_image(old: &Revision, new: &Revision) -> bool {
    repository(&old.spec.image) == repository(&new.spec.image)
}

/// Whether `new` mounts anything at a path in the container at which `old` has written.
fn share_written_path(old: &Revision, new: &Revision) -> bool {
    let mut written = old.spec.volumes.iter().filter(|mount| !mount.read_only);
    written.any(|had| new.spec.volumes.iter().any(|has| has.target == had.target))
}

impl Situation<'_> {
    /// Whether a consequence is still true of the stack. A later change may have put it right.
    pub(crate) fn still_has(&self, consequence: &Consequence) -> bool {
        use Consequence as C;
        match consequence {
            C::LostWrites { volume, .. } => return self.state.volumes.contains_key(volume),
            C::LessProtection(_) | C::RemovedService { .. } => return self.members().next().is_some(),
            C::OtherCheckout { .. } | C::Unknown(_) => return true,
            _ => {}
        }

        let Some(member) = consequence.service().and_then(|name| self.member(name)) else { return false };
        match consequence {
            C::OtherData { .. }
            | C::LostMount { .. }
            | C::CoveredByMemory { .. }
            | C::TwoWriters { .. }
            | C::LeftFolder { .. }
            | C::MovedImageVolume { .. }
            | C::OtherNode { .. }
            | C::GoneFolder { .. }
            | C::WritablePath { .. }
            | C::SharedData { .. }
            | C::SharedByReplicas { .. }
            | C::LeftVolume { .. }
            | C::FormerSecret { .. } => data::still_has(self, member, consequence),
            C::WiderPort { .. }
            | C::NewPort { .. }
            | C::UnguardedPort { .. }
            | C::UnpublishedPort { .. }
            | C::WayOut { .. }
            | C::SharedNetwork { .. }
            | C::HostRight { .. } => access::still_has(self, member, consequence),
            C::OpenPath { host, path, lifted, .. } => paths::is_open(self, (host, path), *lifted),
            C::UnguardedRoute { host, path, .. } => {
                member.revision.routes.iter().any(|route| route.place() == (host, path) && !route.is_restricted())
            }
            C::NewRoute { host, path, .. } => {
                member.revision.routes.iter().any(|route| route.place() == (host.as_str(), path.as_str()))
            }
            C::LostHost { host, .. } => !self.served_routes().serves_host(host),
            C::Unattended { key, .. } => runs::unattended(member.revision).contains(&key.as_str()),
            // They have happened.
            C::RunsAgain { .. }
            | C::StayingVolume { .. }
            | C::EmptyVolume { .. }
            | C::BecomesGlobal { .. }
            | C::InheritsFromGlobal { .. }
            | C::RenamedVolume { .. }
            | C::Starts { .. }
            | C::LostWrites { .. }
            | C::LessProtection(_)
            | C::RemovedService { .. }
            | C::OtherCheckout { .. }
            | C::Unknown(_) => true,
        }
    }
}
