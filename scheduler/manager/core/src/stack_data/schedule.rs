//! When the schedule of `x-snapshots` runs, and what holds it back.

use std::collections::{BTreeMap, BTreeSet};

use orch_spec::StoredTime;
use orch_spec::id::NodeId;
use orch_spec::model::{MountSource, ServiceSpec, StackSpec};
use orch_spec::snapshot::{LATEST, Policy, When};
use orch_spec::task::{DesiredTask, Health, TaskState};
use sha2::{Digest, Sha256};

use super::folders::is_within;
use super::legacy;
use crate::log::command::ApplyStack;
use crate::moment::Moment;
use crate::plan;
use crate::state::{
    Availability, Node, NodeRole, NodeState, PausedSchedule, RestoredFrom, ScheduleHold, Stack, StackData,
    StackSnapshot, State, Task,
};
use crate::task::place::holds;

/// How long a snapshot that is due waits for a stack that starts, milliseconds. Most databases create their files in this time.
const START_LIMIT_MS: u64 = 60_000;
/// How long a snapshot that is due waits for the result of a release, milliseconds: longer than the deadline of an update.
const RELEASE_LIMIT_MS: u64 = 15 * 60_000;
/// When a failed run is repeated, milliseconds. The delay doubles with each failure in a row.
const FIRST_RETRY_DELAY_MS: u64 = 60_000;
/// So a repository that is back gets its backup within a quarter of an hour.
const MAX_RETRY_DELAY_MS: u64 = 15 * 60_000;

impl StackData {
    /// The stack's `x-snapshots`, if that has a schedule. The data of a stack with a time to live is not worth a backup.
    pub fn scheduled(&self) -> Option<Policy> {
        let may_run = self.expires_at.is_none() && !self.is_down;
        self.policy.as_deref().filter(|policy| policy.schedule.is_some() && may_run).cloned()
    }

    /// The repository that the stack's `x-snapshots` names.
    pub fn repo(&self) -> Option<&String> {
        self.policy.as_ref()?.repo.as_ref()
    }

    /// The contents of the secrets with the passphrase and the credentials of its repository.
    pub fn keys(&self) -> [Option<&[u8]>; 2] {
        let policy = self.policy.as_deref().cloned().unwrap_or_default();
        [policy.passphrase, policy.credentials].map(|key| Some(&*self.secrets.get(&key?)?.content.as_ref()?.0))
    }

    /// Tells the passphrase of a stack's repository from its others.
    pub(crate) fn passphrase_digest(&self, stack: &str) -> Option<String> {
        let [passphrase, _credentials] = self.keys();
        let digest = Sha256::new().chain_update(stack).chain_update([0]).chain_update(passphrase?.trim_ascii_end());
        Some(hex::encode(digest.finalize()))
    }
}

impl Stack {
    /// Since when the stack has run with its schedule, milliseconds since the epoch.
    pub(super) fn scheduled_since(&self, now_ms: u64) -> u64 {
        let created_at = StoredTime::exact(self.created_at).or_epoch(now_ms);
        created_at.max(StoredTime::exact(self.data.scheduled_since).or_epoch(now_ms))
    }
}

impl State {
    /// When the next snapshot of a stack is due, milliseconds since the epoch. One that was missed is made up for, once.
    pub fn next_snapshot(&self, stack: &Stack, now_ms: u64) -> Option<u64> {
        let when = self.running_schedule(stack)?.schedule?;
        let until = StoredTime::exact(stack.data.scheduled_until).or_epoch(now_ms);
        let due = if until == 0 { 0 } else { when.after(until)? };

        // The volumes of a stack that starts are not complete yet.
        let since = stack.scheduled_since(now_ms);
        if due < since && !self.stack_tasks(&stack.name).filter(|task| task.is_replica()).all(has_started) {
            return Some(when.after(since)?.min(since.saturating_add(START_LIMIT_MS)));
        }
        Some(due)
    }

    /// When the leader takes that snapshot. In the middle of a release, the data may fit neither version.
    pub fn next_scheduled_run(&self, stack: &Stack, now_ms: u64) -> Option<u64> {
        let due = self.next_snapshot(stack, now_ms)?;
        let Some((_, deploying)) = self.release_in_progress(stack) else { return Some(due) };
        // A series of releases must not hold it back for longer.
        let waits_since = deploying.created_at.min(due.max(stack.scheduled_since(now_ms)));
        Some(due.max(waits_since.saturating_add(RELEASE_LIMIT_MS)))
    }

    /// When the last run of a stack's schedule is repeated, if it has failed; milliseconds since the epoch.
    pub fn next_retry(&self, stack: &Stack, now_ms: u64) -> Option<u64> {
        let record = self.running_schedule(stack).and(self.stack_backups.get(&stack.name))?;
        let delay = FIRST_RETRY_DELAY_MS << record.failures.checked_sub(1)?.min(8);
        let [failed_at, created_at] =
            [record.failed_at, stack.created_at].map(|at| StoredTime::exact(at).or_epoch(now_ms));
        Some(failed_at.max(created_at).saturating_add(delay.min(MAX_RETRY_DELAY_MS)))
    }

    /// When the newest backup of a stack is verified next, milliseconds since the epoch. An interval begins with the first backup.
    pub fn next_verification(&self, stack: &Stack, now_ms: u64) -> Option<u64> {
        let policy = self.running_schedule(stack)?;
        let when = policy.verify?;
        // There is nothing to verify before the first backup.
        self.known_backup(&stack.name, &policy.repo?)?;
        match StoredTime::exact(self.stack_backups.get(&stack.name)?.verified_until).or_epoch(now_ms) {
            0 if matches!(when, When::Every(_)) => Some(0),
            0 => when.after(stack.scheduled_since(now_ms)),
            until => when.after(until),
        }
    }

    /// Records the end of a verification.
    pub(super) fn record_verification(
        &mut self,
        moment: Moment,
        stack: &str,
        chosen: Option<&str>,
        error: &Option<String>,
    ) {
        let record = self.stack_backups.entry(stack.to_owned()).or_default();
        // An older backup that passes says nothing about the one that has failed.
        let is_newest =
            chosen.is_none_or(|name| name == LATEST || record.newest.values().any(|backup| backup.name == name));
        if is_newest {
            record.verify_error.clone_from(error);
        }
        if chosen.is_none() {
            record.verified_until = moment.now_ms;
        }

        match error {
            None => record.verified_at = Some(moment.now_ms),
            Some(error) => self.event(moment, "snapshot", "fail", stack, stack, stack, &[("reason", error.clone())]),
        }
    }

    /// The `x-snapshots` of a stack whose schedule may run now.
    pub(super) fn running_schedule(&self, stack: &Stack) -> Option<Policy> {
        let is_at_rest = stack.removing.is_none() && self.check_not_restoring(&stack.name).is_ok();
        let is_held = stack.data.held_as().is_some() && stack.data.sends_backups();
        if !is_at_rest || is_held || self.pauses_while_empty(stack) {
            return None;
        }

        let policy = stack.data.scheduled()?;
        if self.former_repo_client(stack).is_some() {
            return None;
        }
        Some(policy)
    }

    /// Snapshots of a stack whose last service was removed would push out all that can bring it back.
    fn pauses_while_empty(&self, stack: &Stack) -> bool {
        if legacy::schedules_empty_stacks(self) {
            return false;
        }

        stack.services.is_empty()
    }

    /// Records the end of a run for the time `at`.
    pub(super) fn record_scheduled_run(
        &mut self,
        moment: Moment,
        stack: &str,
        at: u64,
        repository: &Option<String>,
        error: &Option<String>,
    ) {
        if self.stacks.get(stack).is_some_and(|record| record.data.scheduled().is_some()) {
            self.advance_schedule(stack, at, repository, error);
            self.count_failures(moment, stack, error.is_some());
        } else if error.is_none() {
            self.advance_paused_schedule(stack, at);
        }

        if let Some(error) = error {
            self.event(moment, "snapshot", "fail", stack, stack, stack, &[("reason", error.clone())]);
        }
    }

    /// Moves the clock of a schedule past a run, and notes the repository that the run has found.
    fn advance_schedule(&mut self, stack: &str, at: u64, repository: &Option<String>, error: &Option<String>) {
        let until = self
            .stacks
            .get(stack)
            .map_or(0, |record| self.schedule_clock(record.data.scheduled_until, StoredTime::exact, at));
        let Some(Stack { data, .. }) = self.stacks.get_mut(stack) else { return };
        self.paused_schedules.remove(stack);
        data.scheduled_until = until.max(at);
        data.repository = data.repository.take().or(repository.clone());
        data.snapshot_error.clone_from(error);

        let repo = data.scheduled().and_then(|policy| policy.repo);
        for snapshot in self.snapshots.values_mut() {
            if snapshot.stack == stack
                && snapshot.repository.is_none()
                && snapshot.content.spec.snapshot_policy().repo == repo
            {
                snapshot.repository.clone_from(&data.repository);
            }
        }
    }

    /// The time up to which a schedule has run, as an entry for the time `at` reads it. `reading`: see [`StoredTime`].
    pub(crate) fn schedule_clock(&self, until: u64, reading: impl Fn(u64) -> StoredTime, at: u64) -> u64 {
        if legacy::trusts_future_times(self) {
            return until;
        }

        reading(until).or_epoch(at)
    }

    /// Counts the runs of a schedule that have failed in a row.
    fn count_failures(&mut self, moment: Moment, stack: &str, has_failed: bool) {
        if legacy::counts_no_failures(self) {
            return;
        }

        let record = self.stack_backups.entry(stack.to_owned()).or_default();
        if has_failed {
            record.failures = record.failures.saturating_add(1);
            record.failed_at = moment.now_ms;
        } else {
            record.failures = 0;
            record.failed_at = 0;
        }
    }

    /// Counts a run that has ended after the `down` of its stack, so that the next `up` does not repeat it.
    fn advance_paused_schedule(&mut self, stack: &str, at: u64) {
        if legacy::ignores_late_runs(self) {
            return;
        }

        if let Some(paused) = self.paused_schedules.get_mut(stack) {
            paused.until = paused.until.max(at);
        }
    }

    /// Keeps the clock of a stack that is being removed. Otherwise each `down` and `up` would take a snapshot, and push out an older one.
    pub(crate) fn pause_schedule(&mut self, stack: &str) {
        if legacy::forgets_clock_at_down(self) {
            return;
        }

        let data = self.stacks.get(stack).map(|record| &record.data).filter(|data| data.scheduled().is_some());
        if let Some(StackData { policy: Some(policy), scheduled_until, snapshot_error, hold, .. }) = data {
            let policy = policy.clone();
            let until = *scheduled_until;
            let error = snapshot_error.clone();
            self.paused_schedules.insert(stack.to_owned(), PausedSchedule { policy, until, error, hold: *hold });
        }
    }

    /// Holds back the schedule of a stack that a restore or a rollback creates.
    pub(crate) fn hold_restored_schedule(&self, stack: &mut Stack, source: RestoredFrom) {
        let is_foreign = source == RestoredFrom::OtherCluster;
        if legacy::runs_restored_schedules(self) {
            stack.data.hold = None;
            return;
        }

        let paused = self.paused_schedules.get(&stack.name).and_then(|paused| paused.hold);
        if legacy::holds_only_backups(self) {
            let hold = legacy::hold_of_schedule(&stack.data, is_foreign);
            stack.data.hold = hold.map(|hold| paused.unwrap_or(hold).max(hold));
            return;
        }

        // A stack that was restored on another host for a drill stays on hold until a real `up`. A `down` and another restore
        // must not lift the hold.
        let released = self.releases.get(&stack.name).and_then(|releases| releases.data.hold);
        let was_held = paused.max(released) == Some(ScheduleHold::Everything);
        stack.data.hold = hold(&stack.data, is_foreign || was_held);
    }

    /// Holds back the unattended work of a state that comes from a backup. `is_elsewhere`: this host was no node of that cluster.
    /// Returns a warning for each stack and notification that waits.
    pub fn hold_schedules(&mut self, is_elsewhere: bool) -> Vec<String> {
        if is_elsewhere {
            for paused in self.paused_schedules.values_mut() {
                paused.hold = Some(ScheduleHold::Everything);
            }
            for releases in self.releases.values_mut() {
                releases.data.hold = hold(&releases.data, true);
            }
            for notification in self.notifications.values_mut() {
                notification.is_held = true;
                // These messages are the original's to send.
                notification.open.clear();
                notification.queue.clear();
            }
        }

        for stack in self.stacks.values_mut() {
            stack.data.hold = hold(&stack.data, is_elsewhere).max(stack.data.hold);
        }

        let of_stacks = self.stacks.values().filter_map(|stack| self.describe_hold(stack));
        of_stacks
            .chain(self.notifications.iter().filter_map(|(name, notification)| notification.describe_hold(name)))
            .collect()
    }

    /// The settings of a stack after an `up` that gives its schedule another repository or other keys, and the nodes that will use them.
    /// `None` also for a request that the planner refuses.
    pub fn new_repository(&self, request: &ApplyStack) -> Option<(StackData, BTreeSet<NodeId>)> {
        let name = &request.spec.name;
        let Policy { repo: Some(repo), include, .. } = request.spec.snapshot_policy() else { return None };
        let data = plan::plan_up(self, request, Moment::default()).ok()?.records.stack?.data;
        data.scheduled()?;

        if let Some(previous) = self.settings_of(name)
            && previous.scheduled().is_some_and(|policy| policy.repo.as_ref() == Some(&repo))
            && previous.keys() == data.keys()
            && previous.hold != Some(ScheduleHold::Everything)
        {
            return None;
        }

        let mut nodes = BTreeSet::new();
        for (id, node) in self.nodes.iter().filter(|(_, node)| node.state == NodeState::Ready) {
            let mut services = request.spec.services.values();
            if node.role == NodeRole::Manager
                || services.any(|service| self.may_have_data(id, node, &request.spec, service, &include))
            {
                nodes.insert(id.clone());
            }
        }
        Some((data, nodes))
    }

    /// Whether a node has data of a service, or may get it. `include`: the included folders of the stack, by key.
    fn may_have_data(
        &self,
        id: &NodeId,
        node: &Node,
        stack: &StackSpec,
        service: &ServiceSpec,
        include: &BTreeMap<String, String>,
    ) -> bool {
        let mut homes = Vec::new();
        for mount in &service.volumes {
            if let MountSource::Volume { name: Some(key), .. } = &mount.source
                && let Some(declared) = stack.volumes.get(key)
                && let Some(volume) = self.volumes.get(&declared.name)
            {
                homes.extend(volume.pinned.as_ref());
            }
        }
        if !homes.is_empty() {
            return homes.contains(&id);
        }

        let fits = node.availability == Availability::Active
            && service.deploy.placement.constraints.iter().all(|constraint| holds(constraint, id, node));
        let has_volumes = service.volumes.iter().any(|mount| matches!(mount.source, MountSource::Volume { .. }))
            || super::writable_binds(service).any(|path| include.values().any(|folder| is_within(path, folder)));
        has_volumes && fits
    }

    /// The `x-snapshots` of a stack with their secrets. For a stack that is down they come from its releases, or its newest snapshot.
    pub fn settings_of(&self, stack: &str) -> Option<StackData> {
        if let Some(deployed) = self.stacks.get(stack) {
            return Some(StackData { is_down: false, ..deployed.data.clone() });
        }

        let mut settings = match self.released_stack(stack) {
            Some(released) => released.data,
            None => settings_in(self.newest_snapshot(stack)?),
        };
        self.renew_backup_keys(&mut settings);
        Some(settings)
    }
}

/// The hold of a stack that a restore has brought back. A stack copy is held in any case.
fn hold(data: &StackData, is_elsewhere: bool) -> Option<ScheduleHold> {
    if is_elsewhere && data.copy.is_none() {
        return Some(ScheduleHold::Everything);
    }
    data.scheduled().map(|_| ScheduleHold::Removals)
}

/// The `x-snapshots` that a stack had when it took a snapshot, with their secrets.
fn settings_in(snapshot: &StackSnapshot) -> StackData {
    StackData {
        policy: snapshot.content.spec.stored_policy().cloned(),
        secrets: snapshot.content.spec.secrets.clone(),
        repository: snapshot.repository.clone(),
        has_bound_repo: snapshot.has_bound_repo,
        ..StackData::default()
    }
}

/// Whether a task is past its start: it is ready, has failed or ended, or is not meant to run.
fn has_started(task: &Task) -> bool {
    task.is_ready()
        || task.desired() != DesiredTask::Running
        || task.status.health == Health::Unhealthy
        || task.status.state == TaskState::Exited
}

/// When a backup that should have followed this time is late by a whole interval.
pub(super) fn late_after(when: &When, time: u64) -> Option<u64> {
    when.after(when.after(time)?)
}
