//! Which volume or folder gets each part of a snapshot.

use orch_notice as notice;
use orch_spec::id::{NodeId, TaskId};
use orch_spec::snapshot::Cause;
use orch_stamp::LocalCopy;

use super::{Restore, legacy};
use crate::answer::Answer;
use crate::error::{DataFault, Refusal};
use crate::moment::Moment;
use crate::plan::Records;
use crate::state::{Exchange, Revision, SnapshotPart, Stack, State, Volume};

impl State {
    /// The volumes that get data, and where the data is that they have now.
    pub(super) fn plan_exchanges(
        &self,
        restore: &Restore<'_>,
        records: &mut Records,
        answer: &mut Answer,
    ) -> Result<(Vec<Exchange>, Vec<SnapshotPart>), Refusal> {
        let Restore { source, request, copied, spared, is_fill, .. } = *restore;

        let mut parts: Vec<&SnapshotPart> =
            source.parts.iter().filter(|part| !source.is_stand_in(part) && !spared.contains_key(&part.key)).collect();
        // A node may have pulled the volumes of a global service for several hosts. Its own comes first.
        parts.sort_by_key(|part| part.key.split_once('@').is_some_and(|(_, host)| host != part.hostname));

        let mut exchanges = Vec::new();
        let mut replaced = Vec::new();
        for part in parts {
            let is_copied = copied.is_none_or(|copied| copied.contains(&part.key));
            if is_fill && !is_copied {
                continue;
            }

            let Some((volume, present)) = self.target_of(restore, records, part, &exchanges)? else {
                if !is_fill {
                    answer.warnings.push(notice::part_not_restored(&part.key));
                }
                continue;
            };

            self.check_reachable_in(source, part)?;
            self.check_users_fit(records, &volume, part)?;
            if !is_copied {
                return Err(DataFault::Changed { what: format!("stack {}", request.spec.name) }.into());
            }

            if !is_fill {
                replaced.push(self.part_of(&request.spec.name, part.key.clone(), &volume, &present));
            }
            let origin = if legacy::records_no_origins(self) { None } else { part.origin().map(str::to_owned) };
            let removed = part.removed.clone().filter(|_| source.is_of_removed_volumes());
            exchanges.push(Exchange { key: part.key.clone(), volume, node: part.node.clone(), origin, removed });
        }
        Ok((exchanges, replaced))
    }

    /// The volume or folder that gets a part, and the node that may have its present data.
    fn target_of(
        &self,
        restore: &Restore<'_>,
        records: &mut Records,
        part: &SnapshotPart,
        planned: &[Exchange],
    ) -> Result<Option<(String, NodeId)>, Refusal> {
        if let Some(slot) = part.anonymous() {
            return Ok(self.anonymous_target(records, part, slot, restore.is_fill));
        }
        if let Some(folder) = self.folder_target(records, part, restore.is_whole, restore.is_fill)? {
            return Ok(Some((folder, part.node.clone())));
        }

        let Some(name) = self.name_for(restore, part) else { return Ok(None) };
        if planned
            .iter()
            .any(|exchange| exchange.volume == *name && (exchange.is_pinned() || exchange.node == part.node))
        {
            return Ok(None);
        }
        self.named_target(records, name, part, restore.is_fill, restore.moment)
    }

    /// The name of the volume that a part is meant for.
    fn name_for<'r>(&self, restore: &Restore<'r>, part: &'r SnapshotPart) -> Option<&'r String> {
        let spec = &restore.request.spec;
        let by_name = spec.volumes.values().find(|volume| volume.name == part.name);
        if restore.is_whole {
            // Each volume gets back what it had, also one that no service mounted at that time.
            let is_own =
                self.volumes.get(&part.name).is_some_and(|volume| volume.stack == spec.name || restore.bound.is_none());
            return if by_name.is_some() || is_own { Some(&part.name) } else { None };
        }

        let key = part.key.split('@').next().unwrap_or_default();
        let declared = by_name.or(spec.volumes.get(key))?;
        let has_excluded = restore.source.cause == Cause::Failover || restore.source.is_of_removed_volumes();
        if declared.is_excluded() && !has_excluded { None } else { Some(&declared.name) }
    }

    /// Whether a restore of a stack may replace a volume: the stack can write to it, before or after the restore, owns it, or creates it.
    fn may_replace(&self, records: &Records, stack: &Stack, volume: &Volume) -> bool {
        if legacy::replaces_any_volume(self) || !self.volumes.contains_key(&volume.name) {
            return true;
        }

        let present = self.stacks.get(&stack.name).into_iter().flat_map(|record| record.services.values());
        let services = stack.services.values().chain(present);
        let revisions: Vec<&Revision> =
            services.map(|service| self.revision_after_restore(records, service.revision)).collect();
        if revisions.iter().any(|revision| revision.written_volumes().any(|name| *name == volume.name)) {
            return true;
        }

        let is_mounted = revisions.iter().any(|revision| mounts(revision, volume));
        volume.stack == stack.name && (is_mounted || !self.is_handed_over(volume))
    }

    /// Whether another stack mounts a volume, or did so until its `down`. If its owner does not, it has the data of that stack.
    fn is_handed_over(&self, volume: &Volume) -> bool {
        if legacy::replaces_handed_over_volumes(self) {
            return false;
        }

        let others = self.stacks.values().filter(|stack| stack.name != volume.stack);
        let mut deployed = others.flat_map(|stack| stack.services.values());
        let released = self.releases.keys().filter(|name| **name != volume.stack);
        let mut down = released.flat_map(|name| self.down_services(name));
        deployed.any(|service| mounts(self.revision(service.revision), volume))
            || down.any(|(_, revision)| mounts(revision, volume))
    }

    /// The anonymous volume that gets a part, and the node that may have its present data. Ties the new task to the node of the part.
    fn anonymous_target(
        &self,
        records: &mut Records,
        part: &SnapshotPart,
        (service, slot, path): (&str, u32, &str),
        is_fill: bool,
    ) -> Option<(String, NodeId)> {
        let stack = records.stack.as_ref()?;
        let id: TaskId = stack.tasks.get(service)?.of_slot(slot).next_back()?.clone();
        let before = self.slot_tasks(&stack.name, service, slot).rfind(|task| task.is_replica());
        if self.tasks.contains_key(&id) {
            return None;
        }

        let task = records.tasks.get_mut(&id)?;
        let keeps_its_volumes = is_fill && before.is_some() && !task.has_new_volumes();
        let is_tied_elsewhere = task.bound.as_ref().is_some_and(|node| *node != part.node);
        if keeps_its_volumes || is_tied_elsewhere {
            return None;
        }

        if self.places_tasks() {
            task.bound = Some(part.node.clone());
        }
        Some((task.anonymous_volume(path), before.and_then(|task| task.node.clone()).unwrap_or(part.node.clone())))
    }

    /// The same for a named volume, which it pins to that node.
    fn named_target(
        &self,
        records: &mut Records,
        name: &String,
        part: &SnapshotPart,
        is_fill: bool,
        moment: Moment,
    ) -> Result<Option<(String, NodeId)>, Refusal> {
        let Some(stack) = &records.stack else { return Ok(None) };
        let is_per_node = part.key.contains('@');
        let present = self.volumes.get(name);
        let Some(mut volume) = records.volumes.get(name).or(present).cloned() else { return Ok(None) };

        // A copy reads the external volumes of its original.
        let is_foreign = volume.stack != stack.name && (is_fill || stack.data.copy.is_some());
        let is_kept = is_fill && (present.is_some() || self.stamps(name).next().is_some());
        if !volume.has_own_files() || is_foreign || is_kept {
            return Ok(None);
        }
        records.restored_volumes.insert(name.clone());
        if !self.may_replace(records, stack, &volume) {
            return Ok(None);
        }

        if let Some(present) = present {
            self.check_at_rest(present)?;
        }
        let others = present.into_iter().flat_map(|volume| &volume.users).filter_map(|id| self.tasks.get(id));
        let users: Vec<String> =
            others.filter(|task| task.stack != stack.name).map(|task| task.container_name.clone()).collect();
        if !users.is_empty() {
            return Err(Refusal::InUse { kind: "volume", name: name.clone(), users });
        }

        let is_there = self.local_copy(&part.node, name).and_then(LocalCopy::stamp).is_some();
        let elsewhere = volume.pinned.clone().filter(|node| *node != part.node && !is_per_node);
        if elsewhere.is_some() && is_there {
            let host = &part.hostname;
            let why = format!(
                "{host} has a second copy of it, which may have newer data; `orch volume pin {name} {host}` chooses that one, and `orch volume rm --node {host} {name}` removes it"
            );
            return Err(DataFault::Volume { volume: name.clone(), why }.into());
        }

        // Reports lag: only the exchange shows whether the node had data.
        let present_node = elsewhere.unwrap_or(part.node.clone());
        if !is_per_node && volume.pinned.as_ref() != Some(&part.node) {
            volume.take_copy_of(&part.node, moment);
        }
        records.volumes.insert(name.clone(), volume);
        Ok(Some((name.clone(), present_node)))
    }
}

fn mounts(revision: &Revision, volume: &Volume) -> bool {
    revision.volumes.values().any(|name| *name == volume.name)
}
