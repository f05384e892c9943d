//! Snapshots of stacks: their records, and which steps of them are due.
//!
//! The leader copies files, which the state machine does not see. Two rules make each step safe at any crash. A folder is recorded before a
//! node makes it, so none is left behind. And up to one entry a piece of work has only made copies, which the next leader removes; after
//! that entry ([`DataCommand::Restore`], [`DataCommand::FailOver`]) any leader finishes it, and no container starts before.

mod adopted;
mod binds;
mod capture;
mod folder_homes;
mod folder_move;
mod folder_survey;
mod folder_trouble;
mod folders;
mod import_size;
mod kept_secrets;
mod last_save;
mod latest;
mod leaving;
mod legacy;
mod lineage;
mod ownership;
mod places;
mod pull;
mod quiet;
mod removal;
mod replica;
mod restore;
mod saved_removal;
mod schedule;
mod status;
mod survey;
mod working_copy;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use binds::writable_binds;
pub use folder_move::FolderMove;
pub use folder_survey::FolderChange;
pub use kept_secrets::missing_secrets;
pub use leaving::Remains;
use orch_spec::id::NodeId;
use orch_spec::snapshot::Cause;
pub use replica::ReplicaGroup;
pub use restore::RestorePlan;
pub use status::BackupStatus;

use crate::admission::admit::admit;
use crate::admission::bound::Bound;
use crate::admission::origin::Origin;
use crate::answer::{Answer, Changes};
use crate::error::{DataFault, Missing, Refusal, SpecFault};
use crate::log::command::{Command, DataCommand, Down, Naming};
use crate::moment::Moment;
use crate::plan;
use crate::state::{
    CopiedFiles, NodeState, RestoreKind, Sighting, SnapshotPart, SnapshotPhase, Stack, StackSnapshot, State,
};

/// A step that the leader has to carry out.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Due {
    /// Exchange the volumes of a restore, and then [`DataCommand::Exchanged`].
    Exchange { id: String },
    /// Move a volume into a snapshot, and then [`DataCommand::Collected`].
    Collect { id: String, key: String },
    /// Remove a folder, and then [`DataCommand::Forget`].
    Remove { id: String, node: NodeId },
    /// [`DataCommand::Abandon`], unless this leader is filling the folder.
    Abandon { id: String },
    /// Start the containers that this work has stopped for a snapshot, unless this leader still does that work.
    Resume { work: String },
    /// [`DataCommand::FailOver`].
    FailOver { volume: String },
    /// Keep the replica of these volumes up to date, for as long as this is due.
    Replicate(ReplicaGroup),
}

impl State {
    /// The listed snapshots of an original stack, or of all; the oldest first.
    pub fn listed_snapshots(&self, stack: Option<&str>) -> Vec<&StackSnapshot> {
        let mut listed: Vec<_> = self.snapshots.values().filter(|snapshot| snapshot.is_listed()).collect();
        if let Some(stack) = stack {
            listed.retain(|snapshot| snapshot.stack == stack);
        }
        listed.sort_by_key(|snapshot| (snapshot.created_at, snapshot.named));
        listed
    }

    /// The listed snapshot of an original stack with this name.
    ///
    /// # Errors
    /// When there is none.
    pub fn snapshot_named(&self, stack: &str, name: &str) -> Result<&StackSnapshot, Refusal> {
        let found = self
            .snapshots
            .values()
            .find(|snapshot| snapshot.is_listed() && snapshot.stack == stack && snapshot.name == name);
        found.ok_or_else(|| DataFault::Unknown { stack: stack.to_owned(), name: name.to_owned() }.into())
    }

    /// The snapshots that `up` and restores of a stack have taken, the newest last.
    pub fn undo_snapshots(&self, stack: &str) -> Vec<&StackSnapshot> {
        let mut found = Vec::new();
        for snapshot in self.snapshots.values() {
            let is_for_undo = matches!(snapshot.cause, Cause::Up | Cause::Restore) && !snapshot.is_imported;
            if is_for_undo && snapshot.is_listed() && snapshot.taker() == stack {
                found.push(snapshot);
            }
        }

        found.sort_by_key(|snapshot| (snapshot.named, snapshot.created_at));
        found
    }

    /// The newest snapshot that a stack has taken here. For a stack that is down, it has the last known `x-snapshots`.
    pub(crate) fn newest_snapshot(&self, stack: &str) -> Option<&StackSnapshot> {
        self.snapshots
            .values()
            .filter(|snapshot| snapshot.is_listed() && !snapshot.is_imported && !snapshot.is_of_erased_stack)
            .filter(|snapshot| !snapshot.content.spec.services.is_empty() && snapshot.taker() == stack)
            .max_by_key(|snapshot| snapshot.named)
    }

    /// Refuses to give up a node with snapshots that only a person may remove, or that have the only copy of replaced or removed data.
    /// One that a repository has just had is no loss.
    ///
    /// # Errors
    /// Names them.
    pub fn check_has_no_snapshots(&self, node: &NodeId, now_ms: u64) -> Result<(), Refusal> {
        let mut names = Vec::new();
        for snapshot in self.listed_snapshots(None) {
            let is_kept =
                matches!(snapshot.cause, Cause::Manual | Cause::Failover | Cause::Restore) || snapshot.is_of_down();
            let on_its_way = snapshot.awaited.iter().filter(|_| snapshot.is_of_down());
            let is_saved = self.is_saved_without(snapshot, node, now_ms);
            if is_kept && !is_saved && snapshot.parts.iter().chain(on_its_way).any(|part| part.node == *node) {
                names.push(format!("{}/{}", snapshot.stack, snapshot.name));
            }
        }

        if names.is_empty() {
            return Ok(());
        }
        Err(DataFault::OnNode { node: self.hostname(node).to_owned(), names: names.join(", ") }.into())
    }

    /// The original of a stack, which has its snapshots: the stack itself unless it is a copy.
    pub fn original_of<'s>(&'s self, stack: &'s str) -> &'s str {
        match self.stacks.get(stack) {
            Some(record) => record.data.copy.as_ref().map_or(stack, |copy| &copy.original),
            // A copy that is gone may have left snapshots.
            None if self.snapshots.values().any(|snapshot| snapshot.stack == stack) => stack,
            None => self
                .snapshots
                .values()
                .find(|snapshot| snapshot.taker() == stack)
                .map_or(stack, |snapshot| &snapshot.stack),
        }
    }

    /// Whether the leader has work to do at some time without a request.
    pub fn has_data_work(&self) -> bool {
        self.stacks.values().any(|stack| stack.data.expires_at.is_some() || stack.data.scheduled().is_some())
            || self.snapshots.values().any(|snapshot| !snapshot.is_listed() || !snapshot.awaited.is_empty())
    }

    /// The steps that are due.
    pub fn due_data_steps(&self) -> BTreeSet<Due> {
        self.due_data_steps_with(|_| false)
    }

    /// The same with the removals on those nodes that count as down, and still answer.
    pub fn due_data_steps_with(&self, answers: impl Fn(&NodeId) -> bool) -> BTreeSet<Due> {
        let mut due = BTreeSet::new();
        for (id, restoring) in &self.restores {
            if restoring.kind != RestoreKind::Restore || !self.has_task_to_stop(&restoring.stack) {
                due.insert(Due::Exchange { id: id.clone() });
            }
        }

        for (id, snapshot) in &self.snapshots {
            match snapshot.phase {
                SnapshotPhase::Replica if self.is_replica_of_a_volume(id) => {}
                SnapshotPhase::Filling | SnapshotPhase::Replica => {
                    due.insert(Due::Abandon { id: id.clone() });
                }
                SnapshotPhase::Collecting | SnapshotPhase::Ready => {
                    let missing = snapshot.uncollected().filter(|part| self.can_collect(snapshot, part));
                    due.extend(missing.map(|part| Due::Collect { id: id.clone(), key: part.key.clone() }));
                }
                SnapshotPhase::Removing
                    if self.restores.values().any(|restoring| restoring.reset_from.as_ref() == Some(id)) => {}
                SnapshotPhase::Removing => {
                    let nodes = snapshot.nodes.iter().filter(|node| !self.is_known_as_down(node) || answers(node));
                    due.extend(nodes.map(|node| Due::Remove { id: id.clone(), node: node.clone() }));
                }
                SnapshotPhase::Exchanging => {}
            }
        }

        let stopped = self.quieted.keys().filter(|work| self.next_resumption(work).is_some());
        due.extend(stopped.map(|work| Due::Resume { work: work.clone() }));

        due.extend(self.due_replica_steps());
        due
    }

    fn can_collect(&self, snapshot: &StackSnapshot, part: &SnapshotPart) -> bool {
        let awaits_removal = snapshot.is_of_down() && self.may_yet_arrive(&snapshot.stack, part);
        !awaits_removal && !self.is_known_as_down(&part.node)
    }

    /// Whether a stack has a retiring task on a node that can still stop it.
    fn has_task_to_stop(&self, stack: &str) -> bool {
        let mut retiring = self.stack_tasks(stack).filter(|task| task.is_retiring());
        retiring.any(|task| task.node.as_ref().is_some_and(|node| !self.is_known_as_down(node)))
    }

    fn is_replica_of_a_volume(&self, id: &str) -> bool {
        self.volumes.values().filter_map(|volume| volume.replica.as_ref()).any(|replica| replica.id == id)
    }

    pub(crate) fn change_data(
        &mut self,
        moment: Moment,
        command: &DataCommand,
        bound: Option<&Bound>,
        changes: &mut Changes,
    ) -> Result<Answer, Refusal> {
        if legacy::knows_no_snapshots(self) {
            return Err(SpecFault::Options("a manager of an older version does not know snapshots".to_owned()).into());
        }

        match command {
            DataCommand::Begin { id, stack, naming } => {
                let snapshot = self.plan_snapshot(stack, naming.as_ref(), moment.now_ms)?;
                self.snapshots.entry(id.clone()).or_insert(StackSnapshot { id: id.clone(), ..snapshot });
            }
            DataCommand::BeginWithAdopted { id, stack, adopted } => {
                let snapshot = self.plan_snapshot_with(stack, adopted, moment.now_ms)?;
                self.snapshots.entry(id.clone()).or_insert(StackSnapshot { id: id.clone(), ..snapshot });
            }
            DataCommand::Reserve { id, stack, nodes } => {
                let id = id.clone();
                let stack = stack.clone();
                let nodes = nodes.clone();
                self.snapshots.entry(id.clone()).or_insert(StackSnapshot { id, stack, nodes, ..Default::default() });
            }
            DataCommand::Complete { id, paused_ms, sizes, folder_ids, images, force } => {
                let mut snapshot = StackSnapshot { paused_ms: *paused_ms, ..self.filling(id)?.clone() };
                self.record_further_images(&mut snapshot, images);
                self.complete_snapshot(moment, snapshot, sizes, folder_ids, *force)?;
            }
            DataCommand::Import(snapshot) => self.import_snapshot(moment, snapshot, bound.is_some())?,
            DataCommand::Surveyed { node, missing, found } => self.record_survey(node, missing, found),
            DataCommand::Remove { ids } => self.remove_listed_snapshots(moment, ids),
            DataCommand::Abandon { id } => {
                if self.due_data_steps().contains(&Due::Abandon { id: id.clone() }) {
                    self.remove_snapshot(moment, id);
                }
            }
            DataCommand::Forget { id, node } => {
                if let Some(snapshot) =
                    self.snapshots.get_mut(id).filter(|snapshot| snapshot.phase == SnapshotPhase::Removing)
                {
                    snapshot.nodes.remove(node);
                    self.remove_snapshot(moment, id);
                }
            }
            DataCommand::Restore(request) => return self.restore(moment, request, bound, changes),
            DataCommand::Exchanged { id, kept, folder_ids, is_incomplete } => {
                self.record_restored_folders(id, folder_ids);
                if *is_incomplete {
                    self.hold_incomplete_restore(id);
                }
                self.finish_restore(moment, id, kept, *is_incomplete, changes);
            }
            DataCommand::Collected { id, key, size } => self.record_part(moment, id, key, *size),
            DataCommand::Replicated { replica, from, volumes } => {
                self.record_replica(replica, from, volumes, changes)?
            }
            DataCommand::FailOver { volume } => {
                if self.due_replica_steps().contains(&Due::FailOver { volume: volume.clone() }) {
                    self.fail_over(moment, volume, changes);
                }
            }
            DataCommand::Scheduled { stack, at, repository, error } => {
                self.record_scheduled_run(moment, stack, *at, repository, error)
            }
            DataCommand::BackedUp { stack, repo, newest } => self.record_backup(stack, repo, newest.as_ref()),
            DataCommand::Damaged { stack, repo, is_repaired } => self.record_damage(stack, repo, *is_repaired),
            DataCommand::Verified { stack, chosen, error } => {
                self.record_verification(moment, stack, chosen.as_deref(), error);
            }
            DataCommand::Renew { stack, ttl_ms, since } => {
                self.renew(stack, moment.now_ms.saturating_add(*ttl_ms), *since)?
            }
            DataCommand::Expire { stack, at } => self.expire(moment, stack, *at, changes)?,
            DataCommand::EndGrants { stack } => self.end_grants(moment, stack, changes)?,
            DataCommand::InRepository { stack, repo, times, seen_by } => {
                self.record_in_repository(stack, repo, times, &Sighting { at: moment.now_ms, nodes: seen_by.clone() })
            }
        }

        // Snapshots in progress hold volumes.
        changes.objects = true;
        Ok(Answer::default())
    }

    fn record_further_images(&self, snapshot: &mut StackSnapshot, images: &BTreeMap<String, String>) {
        if legacy::knows_further_images_by_name(self) {
            return;
        }

        Arc::make_mut(&mut snapshot.content).further_images.clone_from(images);
    }

    /// Lists a snapshot whose nodes have copied its volumes.
    fn complete_snapshot(
        &mut self,
        moment: Moment,
        mut snapshot: StackSnapshot,
        sizes: &Sizes,
        folder_ids: &BTreeMap<String, String>,
        force: bool,
    ) -> Result<(), Refusal> {
        for part in &mut snapshot.parts {
            part.size = sizes.get(&part.key).copied();
        }
        let folders = Self::identify_folders(&mut snapshot, folder_ids)?;

        let stack = snapshot.stack.clone();
        self.list_snapshot(moment, snapshot, force)?;
        self.remember_folders(&stack, folders);
        Ok(())
    }

    /// Records a snapshot from a repository. `is_bound`: a client that is bound to stacks has pulled it.
    fn import_snapshot(&mut self, moment: Moment, pulled: &StackSnapshot, is_bound: bool) -> Result<(), Refusal> {
        if legacy::lists_every_import(self) {
            return legacy::import_snapshot(self, moment, pulled);
        }

        let reserved = self.filling(&pulled.id)?;
        let nodes = reserved.nodes.clone();
        let mut pulled = legacy::without_unknown_fields(self, pulled);
        // A backup is foreign input, and must put nothing into a trash.
        pulled.last_copies.clear();

        // A snapshot without a name only fills a stack copy.
        if pulled.name.is_empty() {
            let phase = reserved.phase;
            self.snapshots.insert(pulled.id.clone(), StackSnapshot { nodes, phase, ..pulled });
            return Ok(());
        }

        let may_replace = matches!(self.pulled_already(&pulled), Ok(None));
        let snapshot =
            StackSnapshot { nodes, named: self.index, is_imported: true, has_bound_repo: is_bound, ..pulled };
        self.list_snapshot(moment, snapshot, may_replace)
    }

    fn remove_listed_snapshots(&mut self, moment: Moment, ids: &BTreeSet<String>) {
        self.removals.retain(|_, removal| !ids.contains(&removal.before.id));

        let listed: Vec<&String> =
            ids.iter().filter(|id| self.snapshots.get(*id).is_some_and(StackSnapshot::is_listed)).collect();
        for id in listed {
            self.remove_snapshot(moment, id);
        }
    }

    /// Moves the end of a stack's time to live, unless the stack was created after the entry `since`.
    fn renew(&mut self, stack: &str, expires_at: u64, since: Option<u64>) -> Result<(), Refusal> {
        let record = match self.stacks.get_mut(stack) {
            Some(record)
                if record.removing.is_none() && since.is_none_or(|since| record.data.expiring_since <= since) =>
            {
                record
            }
            _ => return Err(Missing::Stack(stack.to_owned()).into()),
        };
        if record.data.expires_at.is_none() {
            return Err(DataFault::Lasting { what: format!("stack {stack} has no time to live") }.into());
        }

        record.data.expires_at = Some(expires_at);
        Ok(())
    }

    fn expire(&mut self, moment: Moment, stack: &str, at: u64, changes: &mut Changes) -> Result<(), Refusal> {
        if self.stacks.get(stack).is_none_or(|record| record.data.expires_at != Some(at)) {
            return Ok(());
        }

        let down =
            Down { stack: stack.to_owned(), volumes: true, timeout: Some(0), remove_orphans: true, ..Down::default() };
        let (records, _) =
            admit(self, Origin::Unattended, None, &mut changes.verdicts, plan::plan_down(self, &down, moment)?)?;
        self.event(moment, "stack", "expire", stack, stack, stack, &[]);
        self.execute(moment, &Command::RemoveStack(down), records, changes);
        Ok(())
    }

    /// The record of a snapshot that is taken now.
    ///
    /// # Errors
    /// When the stack is unknown, the name is taken, or a volume cannot be reached.
    pub fn plan_snapshot(&self, stack: &str, naming: Option<&Naming>, now_ms: u64) -> Result<StackSnapshot, Refusal> {
        let may_be_down = match naming.map(|naming| naming.cause) {
            Some(Cause::Manual) if legacy::takes_no_snapshot_after_down(self) => false,
            Some(Cause::Up | Cause::Manual) => true,
            _ => false,
        };
        let down = if may_be_down || self.stacks.contains_key(stack) { self.stack_before_down(stack) } else { None };
        let record = down.as_ref().or(self.stacks.get(stack)).ok_or_else(|| Missing::Stack(stack.to_owned()))?;
        if record.removing.is_some() {
            return Err(Refusal::Busy { stack: stack.to_owned() });
        }
        self.check_not_restoring(stack)?;

        let mut snapshot = self.snapshot_of(Some(record), stack, naming.map(|naming| naming.cause), now_ms);
        snapshot.parts = self.parts_of(record);
        if let Some(keys) = naming.and_then(|naming| naming.unremoved.as_ref()) {
            snapshot.parts.retain(|part| keys.contains(&part.key));
            snapshot.unremoved = Some(keys.clone());
        }
        let may_be_partial = self.skip_lost_parts(&mut snapshot, naming);
        for part in &snapshot.parts {
            self.check_reachable(part)?;
            if let Some(volume) = self.volumes.get(&part.name) {
                self.check_at_rest(volume)?;
            }
        }
        if !may_be_partial {
            self.check_has_data(record)?;
        }
        if naming.is_some_and(|naming| naming.cause == Cause::Schedule) {
            self.check_has_folders(record)?;
        }
        snapshot.nodes = snapshot.parts.iter().map(|part| part.node.clone()).collect();

        if let Some(Naming { name: Some(name), force, .. }) = naming {
            orch_spec::snapshot::check_name(name).map_err(SpecFault::Options)?;
            snapshot.name.clone_from(name);
            self.replaced_by(&snapshot, *force)?;
        }
        Ok(snapshot)
    }

    /// Whether the stack is still as a snapshot has recorded it. `adopted`: the parts that are not the stack's yet.
    pub fn is_as_recorded(&self, snapshot: &StackSnapshot, adopted: &[SnapshotPart]) -> bool {
        let planned = if adopted.is_empty() {
            let name = snapshot.is_of_down().then(|| snapshot.name.clone());
            let naming = Naming { name, cause: snapshot.cause, force: true, unremoved: snapshot.unremoved.clone() };
            self.plan_snapshot(&snapshot.taker(), Some(&naming), 0)
        } else {
            self.plan_snapshot_with(&snapshot.taker(), adopted, 0)
        };

        planned.is_ok_and(|now| now.content.is_same_version(&snapshot.content) && now.parts == snapshot.parts)
    }

    /// What is known of a stack that is down, in the form of a snapshot: its last release, or else its newest snapshot.
    pub(crate) fn last_of_stack(&self, name: &str) -> Option<StackSnapshot> {
        let released = self.released_stack(name).map(|stack| self.snapshot_of(Some(&stack), name, None, 0));
        released.or_else(|| self.newest_snapshot(name).cloned())
    }

    /// A record without volumes. With a cause it has a free name.
    fn new_snapshot(&self, taker: &str, cause: Option<Cause>, now_ms: u64) -> StackSnapshot {
        self.snapshot_of(self.stacks.get(taker).or(self.released_stack(taker).as_ref()), taker, cause, now_ms)
    }

    fn snapshot_of(&self, record: Option<&Stack>, taker: &str, cause: Option<Cause>, now_ms: u64) -> StackSnapshot {
        let copy = record.and_then(|record| record.data.copy.clone());
        let stack = copy.as_ref().map_or(taker, |copy| &copy.original).to_owned();
        StackSnapshot {
            name: cause.map(|cause| self.free_name(&stack, &cause.default_name(now_ms))).unwrap_or_default(),
            stack,
            copy: copy.map(|copy| copy.name),
            cause: cause.unwrap_or_default(),
            created_at: now_ms,
            repository: record.and_then(|record| record.data.repository.clone()),
            has_bound_repo: record.is_some_and(|record| record.data.has_bound_repo),
            named: self.index,
            content: Arc::new(record.map(|record| self.snapshot_content(record, cause)).unwrap_or_default()),
            ..StackSnapshot::default()
        }
    }

    pub(crate) fn free_name(&self, stack: &str, plain: &str) -> String {
        let mut names = (1..).map(|number| if number == 1 { plain.to_owned() } else { format!("{plain}-{number}") });
        names
            .find(|name| !self.snapshots.values().any(|snapshot| snapshot.stack == stack && snapshot.name == *name))
            .unwrap_or_default()
    }

    fn filling(&self, id: &str) -> Result<&StackSnapshot, DataFault> {
        let found = self.snapshots.get(id).filter(|snapshot| snapshot.phase == SnapshotPhase::Filling);
        found.ok_or_else(|| DataFault::Changed { what: "the leader".to_owned() })
    }

    /// The ID of the snapshot that has the name of a new one, and goes for it.
    fn replaced_by(&self, new: &StackSnapshot, force: bool) -> Result<Option<String>, Refusal> {
        let Ok(other) = self.snapshot_named(&new.stack, &new.name) else { return Ok(None) };
        self.check_may_replace(new, other)?;
        if !force {
            return Err(DataFault::Taken { stack: new.stack.clone(), name: new.name.clone() }.into());
        }
        Ok(Some(other.id.clone()))
    }

    fn check_may_replace(&self, new: &StackSnapshot, other: &StackSnapshot) -> Result<(), Refusal> {
        if legacy::replaces_any_snapshot(self) {
            return Ok(());
        }

        self.check_replaceable(&new.taker(), other)?;
        Ok(())
    }

    /// Lists a complete snapshot, and removes those that it supersedes.
    fn list_snapshot(&mut self, moment: Moment, mut snapshot: StackSnapshot, force: bool) -> Result<(), Refusal> {
        if let Some(other) = self.replaced_by(&snapshot, force)? {
            self.remove_snapshot(moment, &other);
        }

        snapshot.parts.retain(|part| part.size.is_some());
        snapshot.phase = SnapshotPhase::Ready;
        let taker = snapshot.taker();
        let cause = [("cause", snapshot.cause.as_str().to_owned())];
        self.event(moment, "snapshot", "create", &snapshot.id, &snapshot.name, &taker, &cause);
        let id = snapshot.id.clone();
        self.snapshots.insert(id.clone(), snapshot);

        for surplus in self.list_for_undo(&id, &taker) {
            self.remove_snapshot(moment, &surplus);
        }
        Ok(())
    }

    fn remove_snapshot(&mut self, moment: Moment, id: &str) {
        // A node may be moving the only copy of some data into it.
        if self.snapshots.get(id).is_some_and(|snapshot| !snapshot.awaited.is_empty()) {
            return;
        }

        let Some(snapshot) = self.snapshots.remove(id) else { return };
        self.forget_snapshot(id, &snapshot.taker());
        if snapshot.is_listed() {
            self.event(moment, "snapshot", "remove", id, &snapshot.name, &snapshot.taker(), &[]);
        }

        if !snapshot.nodes.is_empty() {
            let StackSnapshot { id, stack, nodes, last_copies, .. } = snapshot;
            let phase = SnapshotPhase::Removing;
            self.snapshots
                .insert(id.clone(), StackSnapshot { id, stack, nodes, last_copies, phase, ..StackSnapshot::default() });
        }
    }

    /// Removes what `undo` of a copy would use: the copy is gone with its volumes.
    pub(crate) fn remove_undo_snapshots(&mut self, moment: Moment, copy: &str) {
        let of_copy = self.undo_snapshots(copy).into_iter().filter(|snapshot| snapshot.copy.is_some());
        let ids: Vec<String> = of_copy.map(|snapshot| snapshot.id.clone()).collect();
        for id in ids {
            self.remove_snapshot(moment, &id);
        }
    }

    fn record_part(&mut self, moment: Moment, id: &str, key: &str, size: Option<CopiedFiles>) {
        let Some(snapshot) = self.snapshots.get_mut(id) else { return };
        if let Some(place) = snapshot.awaited.iter().position(|part| part.key == key) {
            let part = snapshot.awaited.remove(place);
            let has_failed = self.volumes.get(&part.name).is_some_and(|volume| !volume.error.is_empty());
            if snapshot.has_moved_volumes() && (has_failed || size.is_none()) {
                snapshot.note_unremoved(&part, size.is_some());
            }
            if size.is_some() && snapshot.parts.iter().all(|known| known.key != key) {
                snapshot.parts.push(SnapshotPart { size, ..part });
            }
        }

        if snapshot.is_of_down() && snapshot.parts.is_empty() {
            return self.remove_snapshot(moment, id);
        }
        if snapshot.phase != SnapshotPhase::Collecting {
            return;
        }
        snapshot.parts.retain_mut(|part| {
            if part.key == key && part.size.is_none() {
                part.size = size;
                return size.is_some();
            }
            true
        });
        self.list_if_collected(moment, id);
    }

    fn list_if_collected(&mut self, moment: Moment, id: &str) {
        let Some(mut snapshot) = self.snapshots.get(id).cloned() else { return };
        self.await_parts_on_down_nodes(&mut snapshot);
        if snapshot.parts.iter().any(|part| part.size.is_none()) {
            return;
        }
        if snapshot.name.is_empty() || snapshot.parts.is_empty() && snapshot.cause == Cause::Failover {
            return self.remove_snapshot(moment, id);
        }

        // A person may have taken its name meanwhile.
        if self.snapshot_named(&snapshot.stack, &snapshot.name).is_ok() {
            snapshot.name = self.free_name(&snapshot.stack, &snapshot.cause.default_name(snapshot.created_at));
        }
        let _ = self.list_snapshot(moment, snapshot, false);
    }

    /// Lets the snapshot of a restore be listed without the parts on nodes that are down: `undo` needs the data that the restore has
    /// replaced on the other nodes.
    fn await_parts_on_down_nodes(&self, snapshot: &mut StackSnapshot) {
        if legacy::lists_only_whole_snapshots(self) || snapshot.cause != Cause::Restore || snapshot.name.is_empty() {
            return;
        }

        let absent = snapshot.parts.extract_if(.., |part| part.size.is_none() && self.is_known_as_down(&part.node));
        snapshot.awaited = absent.collect();
    }

    /// Whether a node is down. A node that was removed is not: no step waits for its return.
    fn is_known_as_down(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_some_and(|node| node.state == NodeState::Down)
    }
}

/// Sizes by the keys of volumes.
pub type Sizes = BTreeMap<String, CopiedFiles>;
