//! Decides whether a backup is fetched, and by which nodes.

use orch_spec::id::NodeId;
use orch_spec::model::{Constraint, MountSource, StackSpec};

use crate::error::{DataFault, Refusal};
use crate::state::{Availability, NodeState, SnapshotPart, StackSnapshot, State};
use crate::task::place::holds;

impl State {
    /// The snapshot here that makes the pull of a backup needless: it is the same one, and can be restored.
    ///
    /// # Errors
    /// When another snapshot has its name.
    pub fn pulled_already(&self, backup: &StackSnapshot) -> Result<Option<&StackSnapshot>, Refusal> {
        let stack = &backup.stack;
        let name = &backup.name;
        if self.snapshot_named(stack, name).is_ok_and(|present| present.created_at != backup.created_at) {
            return Err(DataFault::Another { stack: stack.clone(), name: name.clone() }.into());
        }
        Ok(self.usable_snapshot(stack, name))
    }

    /// The snapshot of this name, if the nodes of all its volumes are up.
    pub fn usable_snapshot(&self, stack: &str, name: &str) -> Option<&StackSnapshot> {
        let present = self.snapshot_named(stack, name).ok()?;
        let is_reachable = present.parts.iter().all(|part| self.check_reachable(part).is_ok());
        if is_reachable { Some(present) } else { None }
    }

    /// Gives each volume a node that can run its services: its former one, else the one that has the volume now, else `own`, else any.
    /// Volumes that were on one node stay together, because a service may mount several.
    pub fn place_pulled(&self, snapshot: &mut StackSnapshot, own: &NodeId) {
        let former = snapshot.parts.clone();
        let spec = &snapshot.content.spec;
        for part in &mut snapshot.parts {
            let together = || former.iter().filter(|other| other.hostname == part.hostname);
            let wanted: Vec<_> = together().flat_map(|other| constraints_of_users(spec, other)).collect();
            let home = together().find_map(|it| match self.volumes.get(&it.name) {
                Some(volume) => volume.pinned.as_ref(),
                None => self.homes_of(&snapshot.stack, &it.name)?.first(),
            });
            let best = self.nodes.iter().filter(|(_, node)| node.state == NodeState::Ready).max_by_key(|(id, node)| {
                let is_former = node.facts.hostname == part.hostname;
                let fits = node.availability == Availability::Active && wanted.iter().all(|it| holds(it, id, node));
                // The volume of a global service belongs to its node in any case.
                (is_former && part.key.contains('@'), fits, is_former, Some(*id) == home, *id == own)
            });
            part.node = best.map_or(own, |(id, _)| id).clone();
            part.hostname = self.hostname(&part.node).to_owned();
        }
    }
}

/// The placement constraints of the services that mount a part.
fn constraints_of_users<'s>(spec: &'s StackSpec, part: &SnapshotPart) -> Vec<&'s Constraint> {
    let is_part = |source: &MountSource| match source {
        MountSource::Bind { path, .. } => part.is_folder() && super::folders::is_within(path, &part.name),
        MountSource::Volume { name: Some(key), .. } => *key == part.key,
        _ => false,
    };
    let users = spec.services.iter().filter(|(name, service)| {
        part.anonymous().is_some_and(|(of, ..)| of == *name) || service.volumes.iter().any(|it| is_part(&it.source))
    });
    users.flat_map(|(_, service)| &service.deploy.placement.constraints).collect()
}
