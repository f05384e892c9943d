//! Replicas of volumes, and the failover to them.
//!
//! A replica becomes the volume only when the leases of all its tasks on the former node have run out, so there are never two writers. That
//! node's copy is set aside, and becomes a snapshot when the node returns.

use std::collections::{BTreeMap, BTreeSet};

use orch_spec::id::NodeId;
use orch_spec::snapshot::Cause;
use orch_spec::task::DesiredTask;

use super::{Due, legacy};
use crate::answer::Changes;
use crate::consequence::Consequence;
use crate::error::{DataFault, Refusal};
use crate::moment::Moment;
use crate::state::{
    Exchange, Failover, Node, NodeState, RestoreKind, Restoring, SnapshotPart, SnapshotPhase, StackSnapshot, State,
    Task, Volume, VolumeReplica,
};

/// Volumes that services mount together, which have one replica.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplicaGroup {
    pub stack: String,
    /// Their names, each with the id of its data.
    pub volumes: BTreeMap<String, String>,
    /// Their node.
    pub from: NodeId,
    /// The node of the volume replica.
    pub to: NodeId,
    /// The interval, milliseconds.
    pub every_ms: u64,
}

impl Volume {
    /// The replica, unless a restore or a person has replaced the volume's data since. An outdated one only shortens the next transfer.
    pub fn current_replica(&self) -> Option<&VolumeReplica> {
        let is_current = !self.removing && self.replicated.as_ref() == self.data.as_ref().map(|data| &data.id);
        if is_current { self.replica.as_ref() } else { None }
    }
}

impl State {
    /// The volumes with files of their own that move with this one.
    fn group(&self, name: &str) -> Vec<&Volume> {
        self.joined_volumes(name)
            .iter()
            .filter_map(|name| self.volumes.get(name))
            .filter(|volume| volume.has_own_files())
            .collect()
    }

    /// The tasks that mount one of these volumes, by its name or by `volumes_from`.
    fn users<'s>(&'s self, group: &'s [&Volume]) -> impl Iterator<Item = &'s Task> {
        let mut users: Vec<&Task> =
            group.iter().flat_map(|volume| &volume.users).filter_map(|id| self.tasks.get(id)).collect();
        if legacy::overlooks_inherited_volumes(self) {
            return users.into_iter();
        }

        let homes: BTreeSet<&NodeId> = group.iter().filter_map(|volume| volume.pinned.as_ref()).collect();
        let neighbours = homes.into_iter().filter_map(|id| self.nodes.get(id)).flat_map(|node| &node.tasks);
        let mut heirs: Vec<&Task> = neighbours.filter_map(|id| self.tasks.get(id)).collect();
        heirs.retain(|task| !self.revision(task.revision).spec.volumes_from.is_empty());

        // A task that inherits mounts can pass them on.
        let mut next = 0;
        while let Some(&source) = users.get(next) {
            users.extend(heirs.extract_if(.., |task| self.inherits_mounts(task, source)));
            next += 1;
        }
        users.into_iter()
    }

    /// Whether the `volumes_from` of a task names the container or the service of `source`.
    fn inherits_mounts(&self, task: &Task, source: &Task) -> bool {
        self.revision(task.revision).spec.volumes_from.iter().any(|from| {
            if from.container {
                from.source == source.container_name
            } else {
                from.source == source.service && task.stack == source.stack
            }
        })
    }

    pub(super) fn due_replica_steps(&self) -> Vec<Due> {
        if !self.is_cluster() {
            return Vec::new();
        }

        let mut due = Vec::new();
        let mut seen = BTreeSet::new();
        for volume in self.volumes.values().filter(|volume| volume.replication.is_some()) {
            if seen.contains(&volume.name) {
                continue;
            }
            let group = self.group(&volume.name);
            seen.extend(group.iter().map(|volume| &volume.name));
            if self.odd_volume(volume, &group).is_some() {
                continue;
            }

            if self.may_fail_over(&group) {
                due.push(Due::FailOver { volume: volume.name.clone() });
            }
            due.extend(self.replication(&group).map(Due::Replicate));
        }
        due
    }

    /// The volume that keeps a group from being replicated, and from failing over.
    fn odd_volume<'v>(&self, volume: &Volume, group: &[&'v Volume]) -> Option<&'v Volume> {
        group.iter().copied().find(|other| {
            other.replication.is_none() || other.pinned != volume.pinned || self.check_at_rest(other).is_err()
        })
    }

    /// Whether a node can take over these volumes.
    fn may_have_replica(&self, group: &[&Volume], node: &NodeId) -> bool {
        // A copy that is there may have writes of its own, and only a person removes it.
        let is_free =
            group.iter().all(|volume| self.local_copy(node, &volume.name).is_some_and(|copy| copy.stamp().is_none()));
        let names = group.iter().map(|volume| volume.name.clone()).collect();
        is_free && self.node_state(node) == NodeState::Ready && self.check_services_fit(&names, node).is_ok()
    }

    fn replication(&self, group: &[&Volume]) -> Option<ReplicaGroup> {
        let first = group.first()?;
        let from = first.pinned.as_ref().filter(|node| self.node_state(node) == NodeState::Ready)?;
        let to = self.replica_node(group, from)?;

        let mut volumes = BTreeMap::new();
        for volume in group {
            let data = volume.data.as_ref()?;
            // An empty or outdated copy must not replace the volume replica.
            if !data.allows_start(self.local_copy(from, &volume.name)?) {
                return None;
            }
            volumes.insert(volume.name.clone(), data.id.clone());
        }

        Some(ReplicaGroup {
            stack: first.stack.clone(),
            volumes,
            from: from.clone(),
            to: to.clone(),
            every_ms: group
                .iter()
                .filter_map(|volume| volume.replication)
                .map(|replication| replication.every_ms)
                .min()?,
        })
    }

    /// The node for the replica of a group: the one that has it, or else the suitable one with the fewest replicas.
    fn replica_node<'s>(&'s self, group: &[&'s Volume], from: &NodeId) -> Option<&'s NodeId> {
        // A short silence is no reason to send everything to another node.

        if let Some(VolumeReplica { node, .. }) = &group.first()?.replica
            && node != from
            && (self.node_state(node) == NodeState::Suspect || self.may_have_replica(group, node))
        {
            return Some(node);
        }

        // Only tasks tell which nodes can run the services.
        self.users(group).next()?;
        let replicas = self.volumes.values().filter_map(|volume| volume.replica.as_ref());
        let suitable = self.nodes.keys().filter(|node| *node != from && self.may_have_replica(group, node));
        suitable.min_by_key(|node| replicas.clone().filter(|replica| replica.node == **node).count())
    }

    /// The IDs of the images that a node needs after a failover of those of these volumes whose replica it has.
    pub fn replica_images<'n>(&self, node: &NodeId, volumes: impl Iterator<Item = &'n String>) -> Vec<String> {
        let mut volumes: Vec<&Volume> = volumes.filter_map(|name| self.volumes.get(name)).collect();
        volumes.retain(|volume| volume.replica.as_ref().is_some_and(|replica| replica.node == *node));

        let users = self.users(&volumes).filter(|task| task.is_replica() && !task.image_id.is_empty());
        let ids: BTreeSet<String> = users.map(|task| task.image_id.clone()).collect();
        ids.into_iter().collect()
    }

    /// The id of the volume replica that a group has on its node `to`.
    pub fn replica_id(&self, group: &ReplicaGroup) -> Option<&str> {
        let mut replicas = group.volumes.keys().map(|name| self.volumes.get(name)?.replica.as_ref());
        let first = replicas.next()??;
        let is_same = first.node == group.to && replicas.all(|other| other.is_some_and(|other| other.id == first.id));

        let mut others = self.volumes.values().filter(|volume| !group.volumes.contains_key(&volume.name));
        let has_others = others.any(|volume| volume.replica.as_ref().is_some_and(|replica| replica.id == first.id));

        let is_usable = is_same && !has_others && self.snapshots.get(&first.id)?.nodes.contains(&group.from);
        if is_usable { Some(&first.id) } else { None }
    }

    pub(super) fn record_replica(
        &mut self,
        replica: &VolumeReplica,
        from: &NodeId,
        volumes: &BTreeMap<String, String>,
        changes: &mut Changes,
    ) -> Result<(), Refusal> {
        let is_current = volumes.iter().all(|(name, data)| self.is_replicated_from(name, from, data));
        match self.snapshots.get_mut(&replica.id) {
            Some(snapshot)
                if is_current && matches!(snapshot.phase, SnapshotPhase::Filling | SnapshotPhase::Replica) =>
            {
                snapshot.phase = SnapshotPhase::Replica;
                // An `up` has taken the removal back.
                snapshot.last_copies.retain(|name, _| !volumes.contains_key(name));
            }
            _ => return Err(DataFault::Changed { what: "the volume".to_owned() }.into()),
        }

        for volume in self.volumes.values_mut().filter(|volume| volumes.contains_key(&volume.name)) {
            // The loss that was measured for an older state is an upper bound for this one, too.
            let loss = volume.current_replica().and_then(|previous| previous.loss);
            volume.replicated = volumes.get(&volume.name).cloned();
            volume.replica = Some(VolumeReplica { loss, ..replica.clone() });
            volume.changed = self.index;
        }
        changes.objects = true;
        Ok(())
    }

    /// Whether a volume still wants a replica, and has the data with this ID on the node `from`.
    fn is_replicated_from(&self, name: &str, from: &NodeId, data_id: &str) -> bool {
        let Some(volume) = self.volumes.get(name) else { return false };
        volume.replication.is_some()
            && volume.pinned.as_ref() == Some(from)
            && volume.data.as_ref().is_some_and(|data| data.id == data_id)
    }

    /// Notes what the replicas of a silent node's volumes lack, once no task can write there any more.
    pub(crate) fn record_losses(&mut self, moment: Moment, node: &NodeId) {
        let Some(&Node { down_since, silent_ms, .. }) = self.nodes.get(node) else { return };

        let mut losses = Vec::new();
        for volume in self.volumes.values().filter(|volume| volume.pinned.as_ref() == Some(node)) {
            let Some(replica) = &volume.replica else { continue };
            if replica.loss.is_some_and(|(since, _)| since == down_since) {
                continue;
            }

            let group = self.group(&volume.name);
            let there = self.users(&group).filter(|task| task.node.as_ref() == Some(node));
            let Some(end) = there.filter_map(|task| self.lease_end_ms(task)).max() else { continue };
            if end <= silent_ms && self.all_have_leases(&group) {
                losses.push((volume.name.clone(), self.replica_age(replica, moment).saturating_sub(silent_ms - end)));
            }
        }

        for (name, loss) in losses {
            if let Some(replica) = self.volumes.get_mut(&name).and_then(|volume| volume.replica.as_mut()) {
                replica.loss = Some((down_since, loss));
            }
        }
    }

    /// The age of a replica in milliseconds, by the clock that shows more. The log's time stands still without a leader, and the clocks of
    /// two leaders differ.
    fn replica_age(&self, replica: &VolumeReplica, moment: Moment) -> u64 {
        moment.now_ms.saturating_sub(replica.taken_at).max(self.time.saturating_sub(replica.taken_time))
    }

    /// The milliseconds of writes that a volume's replica lacks at most, if its node is down and its leases are over.
    fn loss_ms(&self, volume: &Volume) -> Option<u64> {
        let node = self.nodes.get(volume.pinned.as_ref()?).filter(|node| node.state == NodeState::Down)?;
        volume.replica.as_ref()?.loss.filter(|(since, _)| *since == node.down_since).map(|(_, loss)| loss)
    }

    /// The one replica of all of these volumes, if its node can take over.
    fn usable_replica<'v>(&self, group: &[&'v Volume]) -> Option<&'v VolumeReplica> {
        let replica = group.first()?.replica.as_ref()?;
        let is_shared = group.iter().all(|volume| volume.current_replica().is_some_and(|other| other.id == replica.id));
        if is_shared && self.may_have_replica(group, &replica.node) { Some(replica) } else { None }
    }

    /// The one replica of all of these volumes that a person can choose, if its node can take over.
    fn last_replica<'v>(&self, group: &[&'v Volume]) -> Option<&'v VolumeReplica> {
        let replica = self.offered_replica(group.first()?)?;
        let is_shared =
            group.iter().all(|volume| self.offered_replica(volume).is_some_and(|other| other.id == replica.id));
        if is_shared && self.may_have_replica(group, &replica.node) { Some(replica) } else { None }
    }

    /// The replica that a person can choose. One from before the last restore or pin counts once the volume's node is removed: it may be
    /// the last copy.
    pub fn offered_replica<'v>(&self, volume: &'v Volume) -> Option<&'v VolumeReplica> {
        if legacy::offers_only_current_replicas(self) {
            return volume.current_replica();
        }

        let is_lost = volume.pinned.as_ref().is_none_or(|node| !self.nodes.contains_key(node));
        if is_lost && !volume.removing {
            return volume.replica.as_ref();
        }
        volume.current_replica()
    }

    /// A task that may still write to one of these volumes on a node that is down.
    fn possible_writer<'s>(&'s self, group: &'s [&Volume]) -> Option<&'s Task> {
        let is_down = |task: &&Task| task.node.as_ref().is_some_and(|node| self.node_state(node) == NodeState::Down);
        self.users(group).filter(is_down).find(|task| !self.is_lost(task))
    }

    /// A task of another stack or of `run` has no lease, so nothing ends its writes.
    fn all_have_leases(&self, group: &[&Volume]) -> bool {
        self.users(group).all(|task| task.assigned().is_none() || !task.may_live() || self.lease_end_ms(task).is_some())
    }

    fn may_fail_over(&self, group: &[&Volume]) -> bool {
        group.iter().all(|volume| self.is_loss_allowed(volume))
            && self.users(group).any(|task| task.desired() == DesiredTask::Running)
            && self.all_have_leases(group)
            && self.possible_writer(group).is_none()
            && self.usable_replica(group).is_some()
    }

    /// Whether the writes that a volume's replica lacks are known, and within `max_loss`.
    fn is_loss_allowed(&self, volume: &Volume) -> bool {
        let Some(replication) = volume.replication else { return false };
        self.loss_ms(volume).is_some_and(|loss| loss <= replication.max_loss_ms)
    }

    /// Whether a restore waits for a node that is down, and only for the volumes that fail over together with this one.
    pub(crate) fn is_restore_stuck_at(&self, name: &str) -> bool {
        if legacy::lets_restores_block_failovers(self) {
            return false;
        }

        let group = self.group(name);
        for restoring in self.restores.values().filter(|restoring| restoring.kind == RestoreKind::Restore) {
            if restoring.exchanges.iter().all(|exchange| exchange.volume != name) {
                continue;
            }

            let waits_only_for_group = restoring.exchanges.iter().all(|exchange| {
                let is_stuck = self.node_state(&exchange.node) == NodeState::Down;
                let is_of_group = group.iter().any(|volume| volume.name == exchange.volume);
                is_stuck == is_of_group
            });
            if waits_only_for_group {
                return true;
            }
        }
        false
    }

    /// Lets restores go on without these volumes. What their node has becomes a snapshot of the failover. The node may have exchanged them
    /// already, and then their last writes are in the snapshot of the restore: that stays until a person removes it.
    fn leave_out_of_restores(&mut self, volumes: &BTreeSet<String>) {
        for (id, restoring) in &mut self.restores {
            let dropped = restoring.exchanges.extract_if(.., |exchange| volumes.contains(&exchange.volume)).count();
            if dropped > 0
                && let Some(snapshot) = self.snapshots.get_mut(id)
            {
                snapshot.cause = Cause::Failover;
            }
        }
    }

    /// `volume pin` to the node of the replica of a volume whose own data is out of reach. Returns whether it is that.
    pub(crate) fn pin_to_replica(
        &mut self,
        moment: Moment,
        name: &str,
        node: &NodeId,
        changes: &mut Changes,
    ) -> Result<bool, Refusal> {
        let Some(volume) = self.volumes.get(name) else { return Ok(false) };
        if volume.replica.as_ref().is_none_or(|replica| replica.node != *node) {
            return Ok(false);
        }

        let group = self.group(name);
        let is_down = volume.pinned.as_ref().is_none_or(|home| self.node_state(home) == NodeState::Down);
        if !is_down && self.volume_problem(volume).is_none() || self.last_replica(&group).is_none() {
            return Ok(false);
        }
        if let Some(task) = self.possible_writer(&group) {
            let node = task.node.as_ref().map_or("", |node| self.hostname(node)).to_owned();
            return Err(Refusal::MayRun { node, container: task.container_name.clone() });
        }

        self.leave_out_of_restores(&group.iter().map(|volume| volume.name.clone()).collect());
        self.fail_over(moment, name, changes);
        Ok(true)
    }

    /// Why a volume with `x-replicate` would not fail over now; `None` = it would, or needs no replica.
    pub fn replica_problem(&self, volume: &Volume, now_ms: u64) -> Option<String> {
        let replication = volume.replication?;
        if !self.is_cluster() || self.check_at_rest(volume).is_err() {
            return None;
        }
        let from = volume.pinned.as_ref().filter(|node| self.node_state(node) == NodeState::Ready)?;

        let group = self.group(&volume.name);
        let taken = volume.replica.as_ref().map_or(volume.created_at, |replica| replica.taken_at);
        let why = if let Some(odd) = self.odd_volume(volume, &group) {
            let what = if odd.replication.is_none() { "has no `x-replicate`" } else { "is busy or on another node" };
            &format!("a service mounts it together with volume {}, which {what}", odd.name)
        } else if let Some(folder) = self.users(&group).find_map(|task| self.pinning_folders(task).pop()) {
            &format!("a service mounts it together with folder {folder}, which no other node has")
        } else if !self.nodes.keys().any(|node| node != from && self.may_have_replica(&group, node)) {
            "no other node is ready, has this version of orch, can run its services and is free of other copies"
        } else if orch_spec::StoredTime::of(taken).age_ms(now_ms).is_none_or(|age| age > replication.max_loss_ms) {
            "none was completed within `max_loss`; the log of the leader names failures"
        } else if !self.all_have_leases(&group) {
            "a container without a lease mounts it: one of `run`, of another stack, or from before `x-replicate`"
        } else {
            return None;
        };
        Some(format!("volume {} has no usable replica: {why}", volume.name))
    }

    /// The way out by its replica, for a volume whose tasks wait.
    pub(crate) fn replica_way_out(&self, volume: &Volume) -> Option<String> {
        let Some(replica) = volume.current_replica() else {
            let node = self.hostname(&self.last_replica(&self.group(&volume.name))?.node);
            return Some(format!(
                "`orch volume pin {} {node}` uses its replica from before the last restore or pin",
                volume.name
            ));
        };

        let node = self.hostname(&replica.node);
        let loss = self.loss_ms(volume).map(|loss| format!(" and loses up to {} s of writes", loss.div_ceil(1000)));
        Some(format!("`orch volume pin {} {node}` uses its replica{}", volume.name, loss.unwrap_or_default()))
    }

    pub(super) fn fail_over(&mut self, moment: Moment, name: &str, changes: &mut Changes) {
        let group = self.group(name);
        let Some(&first) = group.first() else { return };
        let Some(replica) = first.replica.clone() else { return };

        let stack = first.stack.clone();
        let from = first.pinned.clone();
        let to = replica.node.clone();
        let age = self.replica_age(&replica, moment);
        let failover = Failover {
            from: from.as_ref().map_or("", |node| self.hostname(node)).to_owned(),
            to: self.hostname(&to).to_owned(),
            at: moment.now_ms,
            lost_seconds: self.loss_ms(first).unwrap_or(age).div_ceil(1000),
        };
        let names: BTreeSet<String> = group.iter().map(|volume| volume.name.clone()).collect();

        if let Some(from) = &from {
            let id = format!("{}-former", replica.id);
            let snapshot = StackSnapshot {
                id: id.clone(),
                phase: SnapshotPhase::Collecting,
                parts: self.parts_left_on(from, &group),
                nodes: [from.clone()].into(),
                ..self.new_snapshot(&stack, Some(Cause::Failover), moment.now_ms)
            };
            self.snapshots.insert(id.clone(), snapshot);
            self.list_if_collected(moment, &id);
        }

        let exchanges = names
            .iter()
            .map(|name| Exchange {
                key: name.clone(),
                volume: name.clone(),
                node: to.clone(),
                origin: None,
                removed: None,
            })
            .collect();
        self.restores.insert(
            replica.id.clone(),
            Restoring { stack: stack.clone(), kind: RestoreKind::Failover, exchanges, reset_from: None },
        );
        if let Some(snapshot) = self.snapshots.get_mut(&replica.id) {
            snapshot.phase = SnapshotPhase::Exchanging;
        }

        // The tasks leave their node, as in a move.
        let joined = self.joined_volumes(name);
        self.hold_volumes(&joined, &to, false);
        self.settle_volumes(moment, &joined, changes);
        for volume in self.volumes.values_mut() {
            volume.replica.take_if(|other| other.id == replica.id);
            if names.contains(&volume.name) {
                volume.take_copy_of(&to, moment);
                volume.last_failover = Some(failover.clone());
                volume.changed = self.index;
            } else if joined.contains(&volume.name) {
                volume.pin(&to, false);
            }
        }

        self.report_lost_writes(&names, &failover);
        let attributes =
            [("from", failover.from), ("to", failover.to), ("lost_seconds", failover.lost_seconds.to_string())];
        for name in &names {
            self.event(moment, "volume", "failover", name, name, &stack, &attributes);
        }

        changes.objects = true;
        self.settle_volumes(moment, &joined, changes);
    }

    fn report_lost_writes(&mut self, volumes: &BTreeSet<String>, failover: &Failover) {
        if legacy::reports_no_lost_writes(self) {
            return;
        }

        for name in volumes {
            let Some(stack) = self.volumes.get(name).map(|volume| volume.stack.clone()) else { continue };
            let Failover { from, at, lost_seconds, to: _ } = failover.clone();
            let lost = Consequence::LostWrites { volume: name.clone(), hostname: from, seconds: lost_seconds, at };
            self.await_confirmation(&stack, lost, at);
        }
    }

    /// The parts for the data that a failover leaves on the former node of a group.
    fn parts_left_on(&self, from: &NodeId, group: &[&Volume]) -> Vec<SnapshotPart> {
        let mut parts = Vec::new();
        for volume in group {
            let has_data = match self.local_copy(from, &volume.name) {
                Some(copy) => copy.stamp().is_some(),
                None if legacy::saves_only_reported_copies(self) => false,
                // After a recovery of the cluster, a node that is down has reported nothing.
                None => self.nodes.contains_key(from) && volume.data.is_some(),
            };
            if has_data {
                parts.push(self.part(volume.key.clone(), &volume.name, from));
            }
        }
        parts
    }
}
