//! The record of a volume's data follows what the nodes report about their disks; [`orch_stamp`] has the rules of single copies.
//!
//! When the expected copy is not there, the record moves to a newer generation on another node. If there is none, its tasks wait, and
//! [`State::volume_problem`] names the ways out.

use std::collections::{BTreeMap, BTreeSet};

use orch_notice::{self as notice, Notice};
use orch_spec::id::NodeId;
use orch_spec::task::DesiredTask;
use orch_stamp::{Claim, Expected, LocalCopy, Phase, Stamp};

use super::legacy;
use crate::answer::Changes;
use crate::moment::Moment;
use crate::state::{NodeState, State, Volume};

/// After this time a node has created an assigned volume, milliseconds.
const CREATION_LIMIT_MS: u64 = 60_000;

/// Where the tasks of a volume can run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Home<'s> {
    /// The volume has no data yet.
    Anywhere,
    /// On the node with its data.
    Node(&'s NodeId),
    /// A person has to choose.
    Undecided,
    /// A node that is about to report may have data that is newer than the restored state.
    Unreported,
}

impl Volume {
    /// Whether its files are in the node's data directory, and not on a file system or in a folder that its options name.
    pub fn has_own_files(&self) -> bool {
        self.driver == "local" && self.driver_opts.is_empty()
    }

    /// Whether a copy is this volume's data, or belongs to one of its moves.
    pub(crate) fn includes(&self, stamp: &Stamp) -> bool {
        self.data.as_ref().is_some_and(|data| data.id == stamp.id) && stamp.phase != Phase::Aside
    }
}

/// The id of data that begins with this entry.
pub(crate) fn new_id(nonce: u64) -> String {
    format!("{nonce:016x}")
}

/// The first id of some data, and when a restore or a failover has last replaced that data.
pub(crate) fn lineage(id: &str) -> (&str, u64) {
    id.split_once('-').map_or((id, 0), |(first, time)| (first, time.parse().unwrap_or(0)))
}

/// The id of data that replaces other data. By it, a restored state can tell which of two live copies is the later one.
pub(crate) fn successor_id(replaced: Option<&Expected>, moment: Moment) -> String {
    let Some((first, time)) = replaced.map(|replaced| lineage(&replaced.id)) else { return new_id(moment.nonce) };
    format!("{first}-{}", moment.now_ms.max(time.saturating_add(1)))
}

impl State {
    /// What a node has reported about a volume; `None` = it has not reported yet, or runs a version without stamps.
    pub fn local_copy(&self, node: &NodeId, name: &str) -> Option<&LocalCopy> {
        Some(self.nodes.get(node)?.volumes.as_ref()?.get(name).unwrap_or(&LocalCopy::Missing))
    }

    /// The copies of a volume that have data.
    pub(crate) fn stamps<'s>(&'s self, name: &'s str) -> impl Iterator<Item = (&'s NodeId, &'s Stamp)> {
        self.nodes.iter().filter_map(move |(id, node)| Some((id, node.volumes.as_ref()?.get(name)?.stamp()?)))
    }

    pub(crate) fn home<'s>(&'s self, volume: &'s Volume) -> Home<'s> {
        if let Some(node) = &volume.pinned {
            return Home::Node(node);
        }
        if !volume.has_own_files() {
            return Home::Anywhere;
        }
        if volume.data.is_some() {
            return Home::Undecided;
        }
        if self.nodes.values().any(|node| node.owes_volumes && node.state != NodeState::Down) {
            return Home::Unreported;
        }

        let live: Vec<&NodeId> =
            self.stamps(&volume.name).filter(|(_, stamp)| stamp.is_live()).map(|(id, _)| id).collect();
        match live.as_slice() {
            [node] => Home::Node(node),
            [] if self.stamps(&volume.name).next().is_none() => Home::Anywhere,
            _ => Home::Undecided,
        }
    }

    /// New data of a volume on a node; `None` if the node does not stamp it.
    pub(crate) fn new_data(&self, volume: &Volume, node: &NodeId, claim: Claim, nonce: u64) -> Option<Expected> {
        // After a restore a node may not have reported yet.
        let stamps = self.local_copy(node, &volume.name).is_some() || volume.data.is_some();
        if volume.has_own_files() && stamps { Some(Expected::new(new_id(nonce), claim)) } else { None }
    }

    /// Ties a volume to the node of its first task.
    pub(crate) fn pin_first(&mut self, name: &str, node: &NodeId, nonce: u64) {
        let Some(volume) = self.volumes.get(name).filter(|volume| volume.pinned.is_none()) else { return };
        let data = volume.data.clone().or_else(|| self.new_data(volume, node, Claim::First, nonce));
        if let Some(volume) = self.volumes.get_mut(name) {
            volume.pinned = Some(node.clone());
            volume.data = data;
        }
    }

    /// Records the copies that a node reports. `all` = it has no others.
    pub(crate) fn record_copies(
        &mut self,
        moment: Moment,
        id: &NodeId,
        all: bool,
        copies: &BTreeMap<String, LocalCopy>,
        changes: &mut Changes,
    ) {
        if legacy::ignores_stamps(self) {
            return;
        }
        let Some(node) = self.nodes.get_mut(id) else { return };
        let is_first = node.volumes.is_none();
        if is_first && !all {
            return;
        }

        node.owes_volumes = false;
        let known = node.volumes.get_or_insert_default();
        let mut names: BTreeSet<String> = BTreeSet::new();
        if all {
            names.extend(known.keys().filter(|name| !copies.contains_key(*name)).cloned());
            known.retain(|name, _| copies.contains_key(name));
        }
        for (name, copy) in copies {
            let previous = match copy {
                LocalCopy::Missing => known.remove(name),
                copy => known.insert(name.clone(), copy.clone()),
            };
            if previous.unwrap_or_default() != *copy {
                names.insert(name.clone());
            }
        }

        if is_first {
            names.extend(self.volumes.keys().cloned());
            changes.objects = true;
        }
        self.follow_copies(moment, &names, changes);
    }

    /// Updates the records of these volumes from the reported copies, and lets their tasks follow.
    pub(crate) fn follow_copies(&mut self, moment: Moment, names: &BTreeSet<String>, changes: &mut Changes) {
        let mut known = BTreeSet::new();
        for name in names {
            let Some(previous) = self.volumes.get(name) else { continue };
            let volume = Volume { changed: self.index, ..self.followed(previous, moment.nonce) };
            if let Some(node) = &volume.pinned
                && volume.pinned != previous.pinned
                && self.places_tasks()
            {
                let attributes = [("node", node.0.clone())];
                self.event(moment, "volume", "pin", name, name, "", &attributes);
            }
            self.volumes.insert(name.clone(), volume);
            known.insert(name.clone());
        }

        if !known.is_empty() {
            changes.objects = true;
            self.settle_volumes(moment, &known, changes);
        }
    }

    /// The record that fits the reported copies.
    fn followed(&self, previous: &Volume, nonce: u64) -> Volume {
        let mut volume = previous.clone();
        let name = &previous.name;
        volume
            .retired
            .retain(|node, phase| self.local_copy(node, name).is_none_or(|copy| phase.retire(copy).is_some()));
        if volume.removing || !volume.has_own_files() {
            return volume;
        }

        // Earlier versions have pinned no volume on a single host.
        if !self.places_tasks() && volume.pinned.is_none() && (!volume.stack.is_empty() || !volume.users.is_empty()) {
            volume.pinned = volume.nodes.first().cloned();
        }

        let previous = &volume.clone();
        let at_home = previous.pinned.as_ref().and_then(|node| self.local_copy(node, name));
        let Some(mut data) = previous.data.clone().or_else(|| self.first_data(previous, at_home?, nonce)) else {
            return volume;
        };
        if data.claim == Claim::Handover && volume.retired.values().all(|phase| *phase == Phase::Aside) {
            data.claim = Claim::Arrived;
        }

        let live = at_home.and_then(LocalCopy::live);
        if let Some((node, stamp)) = self.successor(previous, &data) {
            volume.set_aside_for(node);
            data = Expected::confirmed(stamp);
            volume.replica = None;
        } else if let Some(stamp) = live.filter(|stamp| data.is_reached_by(stamp)) {
            data = Expected::confirmed(stamp);
        } else if data.claim == Claim::Confirmed || previous.pinned.is_none() {
            if let Some((node, found)) = self.continuation(previous, &data) {
                volume.pin(node, false);
                volume.retired.remove(node);
                data = found;
            } else if let Some(stamp) = live.filter(|stamp| stamp.id != data.id) {
                // A person has imported or chosen it since this record was written.
                data = Expected::confirmed(stamp);
                volume.moving = None;
            }
        }

        Volume { data: Some(data), ..volume }
    }

    /// The copy that a restore or a failover has put in the place of this data, if the record is older than that.
    fn successor<'s>(&'s self, volume: &'s Volume, data: &Expected) -> Option<(&'s NodeId, &'s Stamp)> {
        if data.claim != Claim::Confirmed {
            return None;
        }
        let (first, time) = lineage(&data.id);
        let live =
            self.stamps(&volume.name).filter(|(node, stamp)| stamp.is_live() && !volume.retired.contains_key(*node));
        let later = live.filter(|(_, stamp)| {
            let (origin, replaced_at) = lineage(&stamp.id);
            origin == first && replaced_at > time
        });
        later.max_by_key(|(_, stamp)| lineage(&stamp.id))
    }

    /// The data of a volume that was pinned before its node reported copies.
    fn first_data(&self, volume: &Volume, at_home: &LocalCopy, nonce: u64) -> Option<Expected> {
        let mut users = volume.users.iter().filter_map(|id| self.tasks.get(id));
        let is_mounted = users.any(|task| task.node == volume.pinned && !task.status.container.is_empty());
        let was_assigned = volume.nodes.contains(volume.pinned.as_ref()?)
            && volume.users.is_empty()
            && self.time.saturating_sub(volume.created_at) > CREATION_LIMIT_MS;

        Some(match at_home {
            LocalCopy::Missing if is_mounted || was_assigned => Expected::new(new_id(nonce), Claim::Confirmed),
            LocalCopy::Missing | LocalCopy::Blank => Expected::new(new_id(nonce), Claim::First),
            // A move that a client has carried out.
            LocalCopy::Stamped(Stamp { phase: Phase::Incoming | Phase::Aside, .. }) if is_mounted => {
                Expected::new(new_id(nonce), Claim::Chosen)
            }
            LocalCopy::Stamped(stamp) => Expected::confirmed(stamp),
        })
    }

    /// The node on which this data continues, if the record is behind the disks or its node has joined again under a new id.
    fn continuation<'s>(&'s self, volume: &'s Volume, data: &Expected) -> Option<(&'s NodeId, Expected)> {
        let reached: Vec<_> = self.stamps(&volume.name).filter(|(_, stamp)| data.is_reached_by(stamp)).collect();

        let live = reached.iter().copied().filter(|(_, stamp)| stamp.is_live());
        // A copy of the same generation was made manually, at an unknown time.
        let continuing = live.filter(|(_, stamp)| stamp.generation > data.generation || volume.pinned.is_none());
        if let Some((node, stamp)) = continuing.max_by_key(|(_, stamp)| stamp.generation) {
            return Some((node, Expected::confirmed(stamp)));
        }

        // A move that was interrupted between its two nodes.
        for &(_, handed) in &reached {
            let Phase::HandedOver { to } = &handed.phase else { continue };
            let incoming = handed.with(Phase::Incoming);
            if let Some(&(node, _)) = reached.iter().find(|(node, stamp)| node.0 == *to && **stamp == incoming) {
                let arrived =
                    Expected { id: handed.id.clone(), generation: handed.generation + 1, claim: Claim::Arrived };
                return Some((node, arrived));
            }
        }
        None
    }

    /// Why the tasks of a volume wait for a person, with the ways out; `None` = they do not.
    pub fn volume_problem(&self, volume: &Volume) -> Option<String> {
        self.volume_problem_at(volume, None)
    }

    /// Why the tasks of a volume wait for a person or for its node. With `now_ms` it tells the age of the newest backup, too.
    pub fn volume_trouble(&self, volume: &Volume, now_ms: Option<u64>) -> Option<String> {
        self.volume_problem_at(volume, now_ms).or_else(|| self.volume_absence(volume, now_ms))
    }

    /// The volumes and included folders that these services of a stack wait for, each with its ways out.
    pub fn lost_data(&self, stack: &str, is_meant: impl Fn(&String) -> bool, now_ms: u64) -> BTreeSet<String> {
        let mut mounted = BTreeSet::new();
        let mut troubles = BTreeSet::new();
        for task in self.stack_tasks(stack).filter(|task| task.is_replica() && is_meant(&task.service)) {
            mounted.extend(self.revision(task.revision).volumes.values());
            if task.node.is_none() || self.is_on_down_node(task) {
                troubles.extend(self.folder_trouble(task));
            }
        }

        for volume in mounted.into_iter().filter_map(|name| self.volumes.get(name)) {
            troubles.extend(self.volume_trouble(volume, Some(now_ms)));
        }
        troubles
    }

    fn volume_problem_at(&self, volume: &Volume, now_ms: Option<u64>) -> Option<String> {
        let name = &volume.name;
        if volume.removing || self.is_restoring(name) {
            return None;
        }

        let mut place = "NODE";
        let what = match (&volume.pinned, &volume.data) {
            (None, Some(_)) => "its node was removed".to_owned(),
            (None, None) if self.home(volume) == Home::Undecided && self.has_unplaced_user(volume) => {
                "none of its copies is known to be the newest".to_owned()
            }
            (_, None) => return None,
            (Some(node), Some(Expected { claim: Claim::Handover, .. })) => return self.unconfirmed_move(volume, node),
            (Some(node), Some(_))
                if self.node_state(node) == NodeState::Down
                    && self.stamps(name).any(|(other, stamp)| other != node && stamp.is_live()) =>
            {
                format!("its node {} is down", self.hostname(node))
            }
            (Some(node), Some(data)) => {
                let copy =
                    self.local_copy(node, name).filter(|copy| !data.is_met_by(copy) && data.take(copy).is_none())?;
                place = self.hostname(node);
                match copy {
                    LocalCopy::Missing => format!("{place} does not have it"),
                    LocalCopy::Blank => format!("{place} has only an empty folder"),
                    LocalCopy::Stamped(_) => format!("{place} has only an outdated copy"),
                }
            }
        };

        let ways = self.ways_out(volume, place, now_ms);
        Some(format!("volume {name} has had data, but {what}: bring the data back, or {}", ways.join(", or ")))
    }

    fn has_unplaced_user(&self, volume: &Volume) -> bool {
        volume.users.iter().any(|id| self.unplaced.contains(id))
    }

    /// Why a volume that was copied to the node `to` waits, if its old node is not there to give up its copy.
    fn unconfirmed_move(&self, volume: &Volume, to: &NodeId) -> Option<String> {
        let awaited = volume.retired.iter().filter(|(_, phase)| **phase != Phase::Aside);
        let from = awaited.map(|(id, _)| id).find(|id| self.node_state(id) != NodeState::Ready)?;

        let name = &volume.name;
        let from = self.hostname(from);
        let to = self.hostname(to);
        Some(format!("volume {name} waits until {from} confirms the move; `orch volume pin {name} {to}` ends the wait"))
    }

    /// The commands that give data to a volume which has lost its own. `place`: the node to name for an empty start.
    fn ways_out(&self, volume: &Volume, place: &str, now_ms: Option<u64>) -> Vec<String> {
        let name = &volume.name;
        let mut ways: Vec<String> = self.replica_way_out(volume).into_iter().collect();
        for (node, _) in self.stamps(name) {
            let host = self.hostname(node);
            ways.push(format!("`orch volume pin {name} {host}` uses the copy on {host}"));
        }
        ways.extend(self.backup_way_out(volume, now_ms));
        ways.push(format!("`orch volume import {name} FILE` fills it from an archive"));

        let is_taken = volume.pinned.as_ref().is_some_and(|home| self.stamps(name).any(|(node, _)| node == home));
        let place = if is_taken { "NODE" } else { place };
        ways.push(format!("`orch volume pin --empty {name} {place}` starts with an empty one"));
        ways
    }

    /// Why the tasks of a volume wait for its node, with the ways out; `None` = they do not.
    fn volume_absence(&self, volume: &Volume, now_ms: Option<u64>) -> Option<String> {
        if volume.users.is_empty() || volume.removing {
            return None;
        }
        let node = volume.pinned.as_ref().filter(|node| self.node_state(node) == NodeState::Down)?;
        let name = &volume.name;
        let node = self.hostname(node);

        let ways = self.replica_way_out(volume).into_iter().chain(self.backup_way_out(volume, now_ms));
        let ways: String = ways.map(|way| format!("or {way}, ")).collect();
        Some(format!(
            "volume {name} is on {node}, which is down: bring it back, {ways}or `orch volume import --node NODE {name} FILE` \
             and `orch volume pin {name} NODE` use an archive, or `orch volume pin --empty {name} NODE` starts with an empty one"
        ))
    }

    /// Begins the removal of a volume that a person has asked for, with the copies of its moves.
    pub(crate) fn begin_volume_removal(&mut self, name: &str) {
        let Some(volume) = self.volumes.get(name) else { return };
        let of_moves = self.stamps(name).filter(|(_, stamp)| volume.includes(stamp));
        let mut others: Vec<NodeId> = of_moves.map(|(node, _)| node.clone()).collect();
        others.extend(self.nodes_with_unused_copy(volume));

        let index = self.index;
        if let Some(volume) = self.volumes.get_mut(name) {
            volume.nodes.extend(others);
            volume.removing = true;
            volume.changed = index;
        }
    }

    /// On a single host, `--all-resources` creates a volume of a stack although no task brings it there.
    fn nodes_with_unused_copy(&self, volume: &Volume) -> Vec<NodeId> {
        if legacy::leaves_unused_copies(self) || self.places_tasks() || volume.stack.is_empty() {
            return Vec::new();
        }

        let mut nodes = Vec::new();
        for node in self.nodes.keys() {
            if self.local_copy(node, &volume.name).is_some_and(|copy| copy.stamp().is_none()) {
                nodes.push(node.clone());
            }
        }
        nodes
    }

    /// Warnings about what the removal of a volume leaves.
    pub(crate) fn volume_leftovers(&self, name: &str) -> Vec<Notice> {
        let Some(volume) = self.volumes.get(name) else { return Vec::new() };
        let mut warnings = Vec::new();
        for node in volume.nodes.iter().filter(|node| self.node_state(node) == NodeState::Down) {
            let host = self.hostname(node);
            warnings.push(notice::removal_awaits_node(&name, &host));
        }
        for (node, stamp) in self.stamps(name) {
            if !volume.nodes.contains(node) && !volume.includes(stamp) {
                let host = self.hostname(node);
                warnings.push(notice::other_copy_stays(&host, &name));
            }
        }
        warnings
    }

    pub(crate) fn hostname<'s>(&'s self, node: &'s NodeId) -> &'s str {
        self.nodes.get(node).map_or(node.as_str(), |node| &node.facts.hostname)
    }

    /// Prepares a state that may be older than the disks, after a restore or a recovery. Everything that would create, take or remove a
    /// copy ends, and the nodes report again.
    pub fn end_volume_work(&mut self) {
        self.doubt_snapshots();
        // The clients of tracked requests are gone, and the log may give their indexes to others.
        self.tracked.clear();

        for node in self.nodes.values_mut() {
            node.owes_volumes |= node.volumes.take().is_some();
            for volume in node.anonymous_volumes.values_mut() {
                volume.removing = false;
            }
        }

        for volume in self.volumes.values_mut() {
            volume.moving = None;
            volume.moved_from = None;
            volume.removing = false;
            volume.retired.clear();
            if let Some(data) = &mut volume.data {
                if matches!(data.claim, Claim::Handover | Claim::Arrived) {
                    data.generation -= 1;
                }
                data.claim = Claim::Confirmed;
            }
        }

        for stack in self.stacks.values_mut() {
            stack.data.expires_at = None;
        }
        for removing in self.stacks.values_mut().filter_map(|stack| stack.removing.as_mut()) {
            removing.volumes = false;
        }

        let removed = self.tasks.values().filter(|task| task.desired() == DesiredTask::Removed && !task.one_off);
        for id in removed.map(|task| task.id.clone()).collect::<Vec<_>>() {
            if let Some(task) = self.tasks.get_mut(&id) {
                task.remove_volumes(false);
            }
        }
    }

    /// For a restore on a host that the backup does not know: ties the volumes to it of which it has data, and returns them.
    pub fn take_volumes(&mut self, own: &NodeId, here: &BTreeSet<&str>) -> Vec<String> {
        if self.nodes.contains_key(own) {
            return Vec::new();
        }
        let pinned = self.volumes.values_mut().filter(|volume| volume.pinned.is_some());
        let mut found = Vec::new();
        for volume in pinned.filter(|volume| here.contains(volume.name.as_str())) {
            volume.pinned = Some(own.clone());
            volume.nodes.insert(own.clone());
            found.push(volume.name.clone());
        }
        found
    }

    /// For a restore in which a person gives up the data of these volumes: they start empty.
    pub fn give_up_volumes(&mut self, names: &[String], nonce: u64) {
        for volume in self.volumes.values_mut().filter(|volume| names.contains(&volume.name)) {
            volume.data = Some(Expected::new(new_id(nonce), Claim::First));
        }
    }
}
