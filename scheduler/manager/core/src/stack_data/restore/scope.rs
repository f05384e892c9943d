//! Which parts of a snapshot a restore leaves out, unless its user asks for all.
//!
//! The leader decides that before it copies anything, and the entry of the restore has the result.

use std::collections::{BTreeMap, BTreeSet};

use orch_spec::model::{MountSource, ServiceSpec, StackSpec, VolumeSpec};

use super::legacy;
use crate::log::command::{RestoreTarget, Spared};
use crate::stack_data::folders::is_within;
use crate::state::{NodeState, Releases, Revision, SnapshotContent, SnapshotPart, Stack, StackSnapshot, State, Volume};

/// What a stack has now in the place of a part.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Present {
    Healthy,
    /// Its services wait for the data, or have started without it.
    Lost,
    /// There is no data to keep, and no service misses any.
    Nothing,
}

/// The name of the volume that a specification has for a part.
pub(super) fn declared_name<'s>(spec: &'s StackSpec, part: &SnapshotPart) -> Option<&'s String> {
    let key = part.key.split('@').next().unwrap_or_default();
    let declared = spec.volumes.values().find(|volume| volume.name == part.name).or(spec.volumes.get(key))?;
    Some(&declared.name)
}

/// The completed jobs that have worked only on spared data: neither they nor their dependencies mount a restored part.
pub(super) fn jobs_of_spared_data(
    source: &StackSnapshot,
    spared: &BTreeMap<String, Spared>,
    present: &SnapshotContent,
) -> BTreeSet<String> {
    let restored: Vec<&SnapshotPart> = source.parts.iter().filter(|part| !spared.contains_key(&part.key)).collect();
    let touched = services_with(&restored, present);
    present.completed_jobs.iter().filter(|job| !touched.contains(job)).cloned().collect()
}

/// Whether a service of a stack mounts the data of a part.
fn mounts(stack: &StackSpec, name: &str, service: &ServiceSpec, part: &SnapshotPart, only_for_writing: bool) -> bool {
    if part.anonymous().is_some_and(|(owner, ..)| owner == name) {
        return true;
    }

    let mut wanted = service.volumes.iter().filter(|mount| !(only_for_writing && mount.read_only));
    wanted.any(|mount| has_data_of(stack, &mount.source, part))
}

/// Whether the source of a mount is the volume of a part, or lies in its folder.
fn has_data_of(stack: &StackSpec, source: &MountSource, part: &SnapshotPart) -> bool {
    match source {
        MountSource::Bind { path, .. } => part.is_folder() && is_within(path, &part.name),
        MountSource::Volume { name: Some(key), .. } => {
            let Some(volume) = stack.volumes.get(key) else { return false };
            let folder = VolumeSpec::bound_folder(&volume.driver_opts);
            Some(&volume.name) == declared_name(stack, part)
                || part.is_folder() && folder.is_some_and(|path| is_within(path, &part.name))
        }
        _ => false,
    }
}

impl StackSnapshot {
    /// The services that may write to its data.
    pub fn writers(&self) -> BTreeSet<String> {
        let spec = &self.content.spec;
        let mut writers = BTreeSet::new();
        for (name, service) in &spec.services {
            let inherits_mounts = service.volumes_from.iter().any(|from| !from.read_only);
            if inherits_mounts || self.parts.iter().any(|part| mounts(spec, name, service, part, true)) {
                writers.insert(name.clone());
            }
        }
        writers
    }
}

/// The services that mount one of these parts, or depend on a service that does.
pub(super) fn services_with<'c>(restored: &[&SnapshotPart], present: &'c SnapshotContent) -> BTreeSet<&'c String> {
    let mut touched: BTreeSet<&String> = BTreeSet::new();
    loop {
        let mut found = BTreeSet::new();
        for (name, service) in &present.spec.services {
            let has_data = restored.iter().any(|part| mounts(&present.spec, name, service, part, false));
            if has_data || service.depends_on.keys().any(|needed| touched.contains(needed)) {
                found.insert(name);
            }
        }

        if found == touched {
            return touched;
        }
        touched = found;
    }
}

impl State {
    /// The services that keep their containers when removed volumes come back: those that run, and those that a user has stopped. Neither
    /// they nor their dependencies have any of that data.
    pub(super) fn services_beside_removal(
        &self,
        source: &StackSnapshot,
        spared: &BTreeMap<String, Spared>,
        content: &SnapshotContent,
    ) -> (BTreeSet<String>, BTreeSet<String>) {
        let restored: Vec<_> = source.parts.iter().filter(|part| !spared.contains_key(&part.key)).collect();
        let touched = services_with(&restored, content);

        let (mut running, mut stopped) = (BTreeSet::new(), BTreeSet::new());
        for (name, spec) in content.spec.services.iter().filter(|(name, _)| !touched.contains(name)) {
            let replicas: Vec<_> =
                self.service_tasks(&content.spec.name, name).filter(|task| task.is_replica()).collect();
            if replicas.is_empty() || !spec.volumes_from.is_empty() {
                continue;
            }

            if replicas.iter().all(|task| task.is_kept_stopped()) && !self.is_needed_by_others(&content.spec.name, name)
            {
                stopped.insert(name.clone());
            } else if replicas.iter().all(|task| task.has_process()) {
                running.insert(name.clone());
            }
        }
        (running, stopped)
    }

    /// Narrows a restore to what its user means. It spares the volumes of other stacks, and those that a removal has left.
    /// If `may_follow_loss` and the stack has lost some of the
    /// snapshot's data, it also spares the rest, and keeps the version that fits that rest.
    pub fn narrow_restore(&self, source: &StackSnapshot, target: &mut RestoreTarget, may_follow_loss: bool) {
        let is_whole = target.takes_specification(source);
        let RestoreTarget::Stack { name, data_only, spared, reset, .. } = target else { return };
        if legacy::spares_no_volumes(self) {
            return;
        }

        let released = self.released_stack(name);
        let stack = self.stacks.get(name.as_str()).or(released.as_ref());
        let present = stack.map(|stack| self.content_of(stack).spec).unwrap_or_default();

        if may_follow_loss && let Some(stack) = stack {
            let found: Vec<_> =
                source.parts.iter().map(|part| (part, self.present_data(stack, &present, part))).collect();
            if found.iter().any(|(_, data)| *data == Present::Lost) {
                let healthy = found.iter().filter(|(_, data)| *data == Present::Healthy);
                spared.extend(healthy.map(|(part, _)| (part.key.clone(), Spared::Healthy)));
            }
            if !spared.is_empty() {
                *data_only = true;
                return;
            }
        }

        if reset.is_none()
            && let Some(stack) = stack
        {
            let unremoved = self.unremoved_parts(source, stack, &present);
            spared.extend(unremoved.into_iter().map(|key| (key, Spared::Unremoved)));
        }

        // A stack copy writes to no volume of others.
        if present.copy.is_some() {
            return;
        }
        let wanted = if is_whole { &source.content.spec } else { &present };
        for part in &source.parts {
            let Some(volume) = declared_name(wanted, part).and_then(|name| self.volumes.get(name)) else { continue };
            let is_written = writes_to(wanted, volume) || writes_to(&present, volume);
            if is_written && volume.stack != *name && !self.is_volume_lost(volume) {
                spared.extend(self.other_user(name, volume).map(|other| (part.key.clone(), Spared::OfStack(other))));
            }
        }
    }

    /// The keys of the parts that the `down -v SERVICE` or `rm -v` of a snapshot has left, and that the stack still has. None after a later
    /// release: that may have migrated them, and its version goes back.
    fn unremoved_parts(&self, source: &StackSnapshot, stack: &Stack, spec: &StackSpec) -> Vec<String> {
        let Some(keys) = &source.unremoved else { return Vec::new() };
        let present = self.releases.get(&stack.name).and_then(Releases::present);
        if source.taker() != stack.name || present.is_some_and(|release| release.index > source.named) {
            return Vec::new();
        }

        let has_now = self.parts_of(stack);
        let mut unremoved = Vec::new();
        for part in source.parts.iter().filter(|part| keys.contains(&part.key)) {
            let is_in_place = has_now.iter().any(|now| now.name == part.name && now.data == part.data);
            if is_in_place && self.present_data(stack, spec, part) == Present::Healthy {
                unremoved.push(part.key.clone());
            }
        }
        unremoved
    }

    /// A stack beside `restored` whose data a volume has: its owner if that mounts it, or else any that writes to it. It may be down.
    fn other_user(&self, restored: &str, volume: &Volume) -> Option<String> {
        let others = self.stacks.keys().chain(self.releases.keys()).filter(|stack| *stack != restored);
        let users = others.filter(|stack| self.has_data_in(stack, volume));
        users.min_by_key(|stack| **stack != volume.stack).cloned()
    }

    /// Whether a stack writes to a volume, or owns and mounts it, or did so until its `down`.
    fn has_data_in(&self, stack: &str, volume: &Volume) -> bool {
        let services = self.stacks.get(stack).into_iter().flat_map(|record| record.services.values());
        let deployed = services.map(|service| -> &Revision { self.revision(service.revision) });
        let down = self.down_services(stack).map(|(_, revision)| revision);

        for revision in deployed.chain(down) {
            let is_mounted_by_owner =
                stack == volume.stack && revision.volumes.values().any(|name| *name == volume.name);
            if is_mounted_by_owner || revision.written_volumes().any(|name| *name == volume.name) {
                return true;
            }
        }
        false
    }

    fn is_volume_lost(&self, volume: &Volume) -> bool {
        let is_absent = volume.pinned.as_ref().is_some_and(|node| self.node_state(node) == NodeState::Down);
        is_absent || self.volume_problem(volume).is_some()
    }

    fn present_data(&self, stack: &Stack, spec: &StackSpec, part: &SnapshotPart) -> Present {
        let verdict = |is_lost| if is_lost { Present::Lost } else { Present::Healthy };
        let is_down = |node| self.node_state(node) == NodeState::Down;

        if let Some((service, slot, _)) = part.anonymous() {
            let mut tasks = self.slot_tasks(&stack.name, service, slot);
            let mut left = self.anonymous_volumes(&stack.name);
            return verdict(
                tasks.any(|task| self.is_on_down_node(task))
                    || left.any(|(node, _, volume)| volume.service == service && volume.slot == slot && is_down(node)),
            );
        }

        // The data of a global service belongs to its node, and no other node can take it over.
        if part.key.contains('@') {
            return Present::Healthy;
        }

        if let Some(folder) = self.included(stack).get(&part.key) {
            let mut homes = self.homes_of(&stack.name, folder).into_iter().flatten();
            let mut bound =
                self.volumes.values().filter(|volume| self.folder_of(stack, volume).as_ref() == Some(folder));
            return verdict(homes.any(is_down) || bound.any(|volume| self.is_volume_lost(volume)));
        }

        let Some(volume) = declared_name(spec, part).and_then(|name| self.volumes.get(name)) else {
            return Present::Nothing;
        };
        let is_mounted =
            self.file_services(stack).any(|(.., revision)| revision.volumes.values().any(|name| *name == volume.name));
        if self.is_volume_lost(volume) && !is_mounted {
            return Present::Nothing;
        }
        verdict(self.is_volume_lost(volume))
    }
}

/// Whether a service of a specification mounts a volume for writing.
fn writes_to(spec: &StackSpec, volume: &Volume) -> bool {
    let mut written = spec.services.values().flat_map(|service| &service.volumes).filter(|mount| !mount.read_only);
    written.any(|mount| match &mount.source {
        MountSource::Volume { name: Some(key), .. } => {
            spec.volumes.get(key).is_some_and(|declared| declared.name == volume.name)
        }
        _ => false,
    })
}
