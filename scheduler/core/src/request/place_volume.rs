//! Where the data of a volume is, and moves of it to another node.
//!
//! A move has three steps; [`volume_move`](crate::volume::moves) says which are due. The volume is held: its tasks stop, and their replacements wait. The data is copied, which the state machine does
//! not see. Then the volume is pinned to the new node, where the replacements start. Until it is released, the record names the node with the
//! former copy. After a failure at any point, one of the nodes has the whole data, and the record says which.

use std::collections::{BTreeMap, BTreeSet};

use orch_spec::id::NodeId;
use orch_stamp::{Claim, Expected, LocalCopy, Phase};

use crate::error::{Missing, Refusal, VolumeFault};
use crate::log::command::{PlaceVolume, VolumeStep};
use crate::operation::{Changes, Moment};
use crate::rules;
use crate::settle::Settling;
use crate::state::{NodeState, Revision, RevisionId, State, Task, Volume, VolumeMove};
use crate::task::place::{NodeCheck, Obstacle, local_volumes};

impl Volume {
    /// Its data is on this node now. `was_moved` = the files have been copied there, so the former copy is to be removed.
    pub(crate) fn pin(&mut self, node: &NodeId, was_moved: bool) {
        let former = self.pinned.replace(node.clone()).filter(|former| former != node);
        if let Some(former) = &former {
            self.nodes.remove(former);
        }
        self.nodes.insert(node.clone());
        self.moved_from = former.filter(|_| was_moved);
        (self.moving, self.awaits_service) = (None, false);
    }
}

impl State {
    /// A volume and all that must be on the same node, because services mount them together.
    pub fn joined_volumes(&self, name: &str) -> BTreeSet<String> {
        let services = self.stacks.values().flat_map(|stack| stack.services.values().map(|service| service.revision));
        let used: BTreeSet<RevisionId> = services.chain(self.tasks.values().map(|task| task.revision)).collect();
        let used: Vec<&Revision> =
            used.iter().map(|id| &**self.revision(*id)).filter(|revision| !revision.volumes.is_empty()).collect();
        let mut joined = BTreeSet::from([name.to_owned()]);
        loop {
            let known = joined.len();
            for revision in &used {
                if local_volumes(self, revision).any(|volume| joined.contains(volume)) {
                    joined.extend(local_volumes(self, revision).cloned());
                }
            }
            if joined.len() == known {
                return joined;
            }
        }
    }

    /// Whether a task must leave its node, because a volume that it mounts or inherits is being moved or is on another node.
    pub(crate) fn must_follow_volume(&self, task: &Task) -> bool {
        let mut volumes = local_volumes(self, self.revision(task.revision));
        let spec = &self.revision(task.revision).spec;
        let lacks_source = |node| task.bound.is_none() && self.missing_source(&task.stack, spec, node).is_some();
        task.node.as_ref().is_some_and(|node| volumes.any(|name| self.is_moving(name)) || lacks_source(node))
            || self.has_data_elsewhere(task)
    }

    /// Whether the data of a volume that a task mounts is on another node than the task.
    pub(crate) fn has_data_elsewhere(&self, task: &Task) -> bool {
        let mut volumes = local_volumes(self, self.revision(task.revision)).filter_map(|name| self.volumes.get(name));
        task.node.is_some() && volumes.any(|it| it.data.is_some() && it.pinned.is_some() && it.pinned != task.node)
    }

    /// Whether a volume is being moved to another node.
    pub(crate) fn is_moving(&self, name: &str) -> bool {
        self.volumes.get(name).is_some_and(|volume| volume.moving.is_some())
    }

    /// A volume of a task that the managers copy as soon as no container has it. No replacement of the task gets a node before that.
    pub(crate) fn volume_to_copy(&self, task: &Task) -> Option<&Volume> {
        let mut volumes = local_volumes(self, self.revision(task.revision)).filter_map(|name| self.volumes.get(name));
        volumes.find(|volume| volume.moving.as_ref().is_some_and(|it| it.managed) && self.tracks_requests())
    }

    /// Carries out a step of a move.
    pub(crate) fn place_volume(
        &mut self,
        moment: Moment,
        request: &PlaceVolume,
        changes: &mut Changes,
    ) -> Result<(), Refusal> {
        if !self.is_restore_stuck_at(&request.volume) {
            self.check_not_exchanged(&request.volume)?;
        }
        if let VolumeStep::Pin { node } = &request.step
            && self.pin_to_replica(moment, &request.volume, node, changes)?
        {
            return Ok(());
        }
        self.check_not_exchanged(&request.volume)?;
        let Some(volume) = self.volumes.get(&request.volume) else {
            return Err(Missing::Volume(request.volume.clone()).into());
        };
        let mut joined = self.joined_volumes(&request.volume);
        // A move has one source. The volumes of a service that has not started may be on several nodes, or on none yet.
        if matches!(request.step, VolumeStep::Move { .. }) && self.tracks_requests() {
            let is_apart = |other: &Volume| other.pinned != volume.pinned;
            joined.retain(|name| !self.volumes.get(name).is_some_and(is_apart));
        }
        // A client of an older version ends its own move with a pin. Any other pin is a person's choice.
        let has_arrived = |node: &NodeId| {
            let is_own = |moving: &VolumeMove| !moving.managed && moving.to == *node;
            volume.moving.as_ref().is_some_and(|moving| !self.follows(rules::VOLUME_STAMPS) || is_own(moving))
        };
        let was_moved = matches!(&request.step, VolumeStep::Pin { node } if has_arrived(node));
        match &request.step {
            VolumeStep::Arrive { since, .. } | VolumeStep::GiveUp { since, .. }
                if volume.moving.as_ref().is_none_or(|moving| moving.since != *since) =>
            {
                // It was given up, or repeated with another node.
                return Ok(());
            }
            VolumeStep::Arrive { .. } | VolumeStep::GiveUp { .. } | VolumeStep::Forget { .. } => {
                self.continue_move(moment, request, &joined, changes);
                return Ok(());
            }
            VolumeStep::Hold { to } | VolumeStep::Move { to } => {
                let Some(node) = self.nodes.get(to) else { return Err(Missing::Node(to.0.clone()).into()) };
                if volume.pinned.is_none() {
                    return Err(VolumeFault::Unpinned(volume.name.clone()).into());
                }
                if volume.pinned.as_ref() == Some(to) {
                    let (name, node) = (volume.name.clone(), node.facts.hostname.clone());
                    return Err(VolumeFault::There { name, node }.into());
                }
                if let (VolumeStep::Move { .. }, Some(from)) = (&request.step, &volume.moved_from) {
                    let node = self.nodes.get(from).map_or_else(|| from.0.clone(), |node| node.facts.hostname.clone());
                    return Err(VolumeFault::Unfinished { name: volume.name.clone(), node }.into());
                }
                self.check_volume_users(&joined, to)?;
                self.check_movable(&joined, to)?;
            }
            VolumeStep::Pin { node } | VolumeStep::Empty { node } if !was_moved => {
                self.check_volume_users(&joined, node)?;
                if matches!(request.step, VolumeStep::Empty { .. })
                    && self.local_copy(node, &request.volume).and_then(LocalCopy::stamp).is_some()
                {
                    let node = self.hostname(node).to_owned();
                    return Err(VolumeFault::NotEmpty { name: request.volume.clone(), node }.into());
                }
                self.choose_copies(moment, &joined, request, node);
                // Its tasks leave their node, as in a move with a copy.
                self.hold_volumes(&joined, node, false);
                self.settle_volumes(moment, &joined, changes);
            }
            VolumeStep::Pin { node } | VolumeStep::Empty { node } => self.choose_copies(moment, &joined, request, node),
            VolumeStep::Release => {}
        }
        let index = self.index;
        if let VolumeStep::Hold { to } | VolumeStep::Move { to } = &request.step {
            self.hold_volumes(&joined, to, matches!(request.step, VolumeStep::Move { .. }));
        }
        for volume in self.volumes.values_mut().filter(|volume| joined.contains(&volume.name)) {
            match &request.step {
                VolumeStep::Pin { node } | VolumeStep::Empty { node } => volume.pin(node, was_moved),
                VolumeStep::Release => (volume.moving, volume.moved_from) = (None, None),
                _ => {}
            }
            volume.changed = index;
        }
        changes.objects = true;
        let (action, node) = match &request.step {
            VolumeStep::Hold { to } | VolumeStep::Move { to } => ("hold", Some(to)),
            VolumeStep::Pin { node } | VolumeStep::Empty { node } => ("pin", Some(node)),
            _ => ("release", None),
        };
        let attributes: Vec<_> = node.map(|node| ("node", node.0.clone())).into_iter().collect();
        self.event(moment, "volume", action, &request.volume, &request.volume, "", &attributes);
        self.settle_volumes(moment, &joined, changes);
        Ok(())
    }

    /// Records that a person has chosen the copies of a node. They become new data, and all other copies are set aside, so that none is
    /// ever taken for an older state of them.
    fn choose_copies(&mut self, moment: Moment, volumes: &BTreeSet<String>, request: &PlaceVolume, node: &NodeId) {
        if !self.follows(rules::VOLUME_STAMPS) {
            return;
        }
        for name in volumes {
            let Some(volume) = self.volumes.get(name).filter(|volume| volume.has_own_files()) else { continue };
            let has_data = self.local_copy(node, name).and_then(LocalCopy::stamp).is_some();
            let may_create =
                matches!(request.step, VolumeStep::Empty { .. }) || volume.data.is_none() && volume.pinned.is_none();
            let claim = if may_create && !has_data { Claim::First } else { Claim::Chosen };
            // The present copy keeps its id, by which a restore finds its later generations.
            let is_present = |data: &Expected| {
                let is_there = self.local_copy(node, name).is_some_and(|copy| data.allows_start(copy));
                is_there && volume.pinned.as_ref() == Some(node)
            };
            let data =
                volume.data.clone().filter(is_present).or_else(|| self.new_data(volume, node, claim, moment.nonce));
            let of_data = self.stamps(name).filter(|(_, stamp)| volume.includes(stamp)).map(|(node, _)| node);
            let others = of_data.chain(&volume.pinned).chain(&volume.moved_from).chain(volume.retired.keys());
            let retired: BTreeMap<_, _> =
                others.filter(|other| *other != node).map(|other| (other.clone(), Phase::Aside)).collect();
            if let Some(volume) = self.volumes.get_mut(name) {
                (volume.data, volume.retired) = (data, retired);
            }
        }
    }

    /// Refuses to move volumes whose data is missing, or is not orch's to copy, and moves with a node that is down.
    fn check_movable(&self, volumes: &BTreeSet<String>, to: &NodeId) -> Result<(), VolumeFault> {
        let volumes = volumes.iter().filter_map(|name| self.volumes.get(name));
        for volume in volumes.filter(|_| self.follows(rules::VOLUME_STAMPS)) {
            if let Some(node) = volume.pinned.iter().chain([to]).find(|node| self.node_state(node) == NodeState::Down) {
                return Err(VolumeFault::Down { name: volume.name.clone(), node: self.hostname(node).to_owned() });
            }
            if let Some(problem) = self.volume_problem(volume) {
                return Err(VolumeFault::Problem(problem));
            }
            // The files of a tmpfs end with its last container anyway.
            if !volume.has_own_files() && volume.driver_opts.get("type").is_none_or(|kind| kind != "tmpfs") {
                let device = volume.driver_opts.get("device").cloned().unwrap_or_default();
                return Err(VolumeFault::Foreign { name: volume.name.clone(), device });
            }
        }
        Ok(())
    }

    pub(crate) fn hold_volumes(&mut self, volumes: &BTreeSet<String>, to: &NodeId, managed: bool) {
        let index = self.index;
        for volume in self.volumes.values_mut().filter(|volume| volumes.contains(&volume.name)) {
            let begun = volume.moving.take().filter(|moving| moving.to == *to);
            let (since, was_managed) = begun.map_or((index, false), |moving| (moving.since, moving.managed));
            volume.moving = Some(VolumeMove { to: to.clone(), since, managed: managed || was_managed });
            volume.last_move = None;
        }
    }

    /// Moves and places the tasks that use these volumes.
    pub(crate) fn settle_volumes(&mut self, moment: Moment, volumes: &BTreeSet<String>, changes: &mut Changes) {
        let users = volumes.iter().filter_map(|name| self.volumes.get(name)).flat_map(|volume| &volume.users);
        let stacks: BTreeSet<String> =
            users.filter_map(|id| self.tasks.get(id)).map(|task| task.stack.clone()).collect();
        let mut settling = Settling::new(self, moment, changes);
        for stack in &stacks {
            settling.mark_stack(stack);
            settling.mark_relocation(stack);
        }
        settling.mark_placement();
        settling.run();
    }

    /// Refuses a move when the node cannot run the services of these volumes, or when containers of `orch run` use them: they would not be
    /// started again.
    fn check_volume_users(&self, volumes: &BTreeSet<String>, to: &NodeId) -> Result<(), Refusal> {
        self.check_services_fit(volumes, to)?;
        for volume in volumes.iter().filter_map(|name| self.volumes.get(name)) {
            let users: Vec<&Task> = volume.users.iter().filter_map(|id| self.tasks.get(id)).collect();
            // One that waits for a node gets the new one, and one on a node that is down must not block the way out.
            let is_gone = |task: &Task| task.node.as_ref().is_none_or(|node| self.node_state(node) == NodeState::Down);
            let is_bound = |task: &Task| task.one_off && !(is_gone(task) && self.follows_stamps());
            let one_offs = users.iter().filter(|task| is_bound(task)).map(|task| task.container_name.clone());
            let one_offs: Vec<String> = one_offs.collect();
            if !one_offs.is_empty() {
                return Err(Refusal::InUse { kind: "volume", name: volume.name.clone(), users: one_offs });
            }
        }
        Ok(())
    }

    /// Refuses a node that cannot run the services of these volumes.
    pub(crate) fn check_services_fit(&self, volumes: &BTreeSet<String>, to: &NodeId) -> Result<(), Refusal> {
        let Some(node) = self.nodes.get(to) else { return Err(Missing::Node(to.0.clone()).into()) };
        for volume in volumes.iter().filter_map(|name| self.volumes.get(name)) {
            let users = volume.users.iter().filter_map(|id| self.tasks.get(id));
            for task in users.filter(|task| task.is_replica() && !task.cleared) {
                let obstacle = NodeCheck::new(self, task).without_volumes().obstacle(to, node, None);
                if let Some(obstacle) = obstacle.filter(|obstacle| !matches!(obstacle, Obstacle::MaxReplicas(_))) {
                    let (name, service) = (volume.name.clone(), task.service.clone());
                    let (node, why) = (node.facts.hostname.clone(), obstacle.on_one());
                    return Err(VolumeFault::Unfit { name, node, service, why }.into());
                }
            }
        }
        Ok(())
    }
}
