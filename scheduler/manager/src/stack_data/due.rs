//! Carries out the steps that the state or the clock makes due. A new leader finds the same ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use orch_api::clock::now_ms;
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::snapshot::step::{ExchangedFolder, Step};
use orch_core::stack_data::{Due, Sizes};
use orch_core::{CopiedFiles, DataCommand, Exchange, RestoreKind, StackSnapshot, State};
use orch_spec::id::NodeId;
use orch_stamp::LocalCopy;
use tokio::time::{Instant, sleep};

use super::job::Job;
use super::{Data, legacy, survey};
use crate::control::Reader;
use crate::peer::link::AbortOnDrop;

/// Shortest time between two reads of what is due, however often the state changes. A restore does not wait for it: its stack is down.
const DUE_READ_INTERVAL: Duration = Duration::from_millis(10);
/// Longest sleep while something is due at a time: the clock may be set meanwhile.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long nothing expires under a new leader, or after a pause of its host: clients could not renew a time to live before.
const EXPIRY_DELAY: Duration = Duration::from_secs(5);
/// A timer that is this late shows a pause of the host, or a step of its clock.
const PAUSE: Duration = Duration::from_secs(3);
/// How long a restore waits for the report of a new volume. Until that, its data counts as missing.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Containers may wait for the step.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Step(Due),
    /// Remove this stack, whose time to live has ended at this time.
    Expire(String, u64),
    /// Run the schedule of this stack, whose last run has ended with this clock and this time of a failure.
    Schedule(String, (u64, Option<u64>)),
    /// Verify the newest backup of this stack, for this time.
    Verify(String, u64),
    /// Survey this node once, while it has these snapshots.
    Survey(NodeId, BTreeSet<String>),
}

/// The work that is due, and the time of the next.
fn due(control: &Reader, state: &State, now: u64, expiry_from: u64) -> (BTreeSet<Work>, Option<u64>) {
    let steps = state.due_data_steps_with(|node| control.has_stepped_back(node));
    let mut work: BTreeSet<Work> = steps.into_iter().map(Work::Step).collect();
    work.extend(survey::due(state).into_iter().map(|(node, ids)| Work::Survey(node, ids)));

    let mut next = None;
    for stack in state.stacks.values() {
        let expires_at = if stack.removing.is_none() { stack.data.expires_at } else { None };
        let expiry = expires_at.map(|at| (at.max(expiry_from), Work::Expire(stack.name.clone(), at)));
        let retry = state.next_retry(stack, now);
        let run = state.next_scheduled_run(stack, now).into_iter().chain(retry).min();
        let run = run.map(|at| (at, Work::Schedule(stack.name.clone(), (stack.data.scheduled_until, retry))));
        let verification = state.next_verification(stack, now).map(|at| (at, Work::Verify(stack.name.clone(), at)));

        for (at, timed) in [expiry, run, verification].into_iter().flatten() {
            if at <= now {
                work.insert(timed);
            } else {
                next = next.into_iter().chain([at]).min();
            }
        }
    }
    (work, next)
}

/// Runs until the control plane stops.
pub(super) async fn run(data: Data) {
    let mut applied = data.control().watch();
    let mut leadership = data.control().leadership();
    let mut running: BTreeMap<Work, AbortOnDrop> = BTreeMap::new();
    // The term in which this manager leads, and since when without a pause.
    let mut led_since: Option<(u64, Instant)> = None;
    // By the wall clock: the monotonic one stands still in a suspended host.
    let mut expected_at: Option<SystemTime> = None;

    loop {
        applied.mark_unchanged();
        let now = now_ms();
        let has_paused = expected_at.is_some_and(|at| at + PAUSE < orch_api::clock::now());
        let present = leadership.borrow_and_update().clone();
        led_since = match led_since {
            _ if !present.is_leader => None,
            Some((term, since)) if term == present.term && !has_paused => Some((term, since)),
            _ => Some((present.term, Instant::now())),
        };

        let read_from = Instant::now();
        let (mut work, next) = match led_since {
            Some((_, since)) => {
                let delay = u64::try_from(EXPIRY_DELAY.saturating_sub(since.elapsed()).as_millis()).unwrap_or(0);
                data.read(|state| due(data.control(), state, now, if delay > 0 { now + delay } else { 0 }))
            }
            None => (BTreeSet::new(), None),
        };
        let read_time = read_from.elapsed();
        work.retain(
            |work| !matches!(work, Work::Step(Due::Abandon { id } | Due::Resume { work: id }) if data.is_filling(id)),
        );

        // What is no longer due is aborted: its connections close, and the nodes end their steps.
        running.retain(|running, _| work.contains(running));
        for work in work {
            running
                .entry(work)
                .or_insert_with_key(|work| AbortOnDrop(tokio::spawn(carry_out(data.clone(), work.clone()))));
        }

        let rest = next.map(|next| Duration::from_millis(next - now).min(CLOCK_CHECK_INTERVAL));
        expected_at = rest.map(|rest| SystemTime::UNIX_EPOCH + Duration::from_millis(now) + rest);
        tokio::select! {
            changed = applied.changed() => if changed.is_err() { return },
            changed = leadership.changed() => if changed.is_err() { return },
            () = data.0.job_ended.notified() => {}
            () = sleep(rest.unwrap_or_default()), if rest.is_some() => {}
        }

        let is_restoring = data.read(|state| !state.restores.is_empty());
        sleep(if is_restoring { read_time } else { DUE_READ_INTERVAL }).await;
    }
}

/// Repeats until the work is no longer due.
async fn carry_out(data: Data, work: Work) {
    let mut delay = FIRST_RETRY_DELAY;
    loop {
        let result = data.attempt(&work).await;
        if result.is_ok() && matches!(work, Work::Survey(..)) {
            return;
        }

        if let Work::Step(Due::Exchange { id }) = &work {
            let mut obstacles = data.0.obstacles.lock();
            let previous = obstacles.remove(id);
            if let Err(error) = &result {
                if previous.as_ref() != Some(&error.message) {
                    tracing::warn!(error = error.message, "cannot exchange the volumes of a restore, will retry");
                }
                obstacles.insert(id.clone(), error.message.clone());
            }
        } else if let Err(error) = &result {
            tracing::debug!(?work, error = error.message, "a step failed, will retry");
        }

        sleep(if result.is_ok() { MAX_RETRY_DELAY } else { delay }).await;
        delay = (delay * 2).min(MAX_RETRY_DELAY);
    }
}

fn size((files, bytes): (u64, u64)) -> CopiedFiles {
    CopiedFiles { files, bytes }
}

/// Whether the nodes have reported the named volumes of a restore.
fn are_volumes_reported(state: &State, id: &str) -> bool {
    let Some(restore) = state.restores.get(id) else { return true };
    let mut named = restore.exchanges.iter().filter(|exchange| !exchange.is_anonymous() && !exchange.is_folder());
    named.all(|exchange| state.local_copy(&exchange.node, &exchange.volume) != Some(&LocalCopy::Missing))
}

impl Data {
    async fn attempt(&self, work: &Work) -> Result<(), ErrorDetail> {
        let job = &Job::default();
        let command = match work.clone() {
            Work::Schedule(stack, _) => return self.run_schedule(&stack).await,
            Work::Step(Due::Replicate(group)) => {
                self.replicate(&group).await;
                return Ok(());
            }
            Work::Step(Due::Resume { work }) => return self.start_quieted(&work).await,
            Work::Verify(stack, _) => self.verify_by_schedule(stack).await,
            Work::Survey(node, _) => return self.survey(job, &node).await,
            Work::Expire(stack, at) => DataCommand::Expire { stack, at },
            Work::Step(Due::Abandon { id }) => DataCommand::Abandon { id },
            Work::Step(Due::FailOver { volume }) => DataCommand::FailOver { volume },
            Work::Step(Due::Exchange { id }) => self.exchange(job, &id).await?,
            Work::Step(Due::Collect { id, key }) => {
                DataCommand::Collected { size: self.collect(job, &id, &key).await?, id, key }
            }
            Work::Step(Due::Remove { id, node }) => {
                if self.read(|state| state.nodes.contains_key(&node)) {
                    self.remove_from(job, &node, &id).await?;
                }
                DataCommand::Forget { id, node }
            }
        };

        self.propose(command).await.map(drop)
    }

    /// Removes the folder of a snapshot from a node. The last copies of removed volumes go to its trash first.
    async fn remove_from(&self, job: &Job, node: &NodeId, id: &str) -> Result<(), ErrorDetail> {
        let StackSnapshot { stack, last_copies, .. } = self.record(id)?;

        let mut steps = Vec::new();
        for (volume, copy) in last_copies.into_iter().filter(|(_, copy)| copy.node == *node) {
            steps.push(Step::TrashReplica { id: id.to_owned(), volume, stack: stack.clone(), age_ms: copy.age_ms });
        }
        steps.push(Step::Remove { id: id.to_owned() });

        for step in steps {
            match self.step(job, node, &step).await {
                // An earlier version has no trash, or has made no folder.
                Err(error) if error.code == ErrorCode::Conflict => {}
                done => done?,
            }
        }
        Ok(())
    }

    /// Exchanges the volumes of a restore. Returns the entry that records it.
    async fn exchange(&self, job: &Job, id: &str) -> Result<DataCommand, ErrorDetail> {
        let restoring = self.read(|state| state.restores.get(id).cloned());
        let keeps_files = restoring.as_ref().is_some_and(|restore| restore.kind == RestoreKind::Fill);
        let reset_from = restoring.as_ref().and_then(|restore| restore.reset_from.clone());

        let mut kept = Sizes::new();
        let mut folder_ids = BTreeMap::new();
        let mut is_incomplete = false;
        for exchange in restoring.into_iter().flat_map(|restore| restore.exchanges) {
            if !self.read(|state| state.nodes.contains_key(&exchange.node)) {
                continue;
            }

            let done = match &reset_from {
                Some(from) => self.reset_one(job, id, &exchange, from).await,
                None => self.exchange_one(job, id, &exchange, keeps_files).await,
            };
            match done {
                Ok(done) => {
                    kept.extend(done.kept.map(|replaced| (exchange.key.clone(), size(replaced))));
                    if let Some(why) = done.failure {
                        let hint = if reset_from.is_some() {
                            "the stack is not started; correct that, then reset it again"
                        } else {
                            "the stack is not started; free space, then restore it again, or go back with `orch undo`"
                        };
                        self.note_unfilled(id, why, hint);
                        is_incomplete = true;
                    } else if done.kept.is_some() || reset_from.is_some() {
                        folder_ids.extend(done.data_id.map(|data| (exchange.key, data)));
                    }
                }
                // The node has lost its disk. The record of the volume then says that its data is missing.
                Err(error) if error.code == ErrorCode::NotFound => {
                    let why = format!("volume {} is not restored: {}", exchange.volume, error.message);
                    self.note_unfilled(id, why, "restore it again");
                }
                Err(error) => return Err(error),
            }
        }

        self.control().wait_until(REPORT_TIMEOUT, |state| are_volumes_reported(state, id)).await;
        Ok(DataCommand::Exchanged { id: id.to_owned(), kept, folder_ids, is_incomplete })
    }

    /// A volume answers with the size of its former data alone.
    async fn exchange_one(
        &self,
        job: &Job,
        id: &str,
        exchange: &Exchange,
        keeps_files: bool,
    ) -> Result<ExchangedFolder, ErrorDetail> {
        let id = id.to_owned();
        let Exchange { key, volume, node, removed, .. } = exchange.clone();
        if exchange.is_folder() {
            return self.step(job, &node, &Step::ExchangeFolder { id, key, path: volume, keeps_files }).await;
        }

        let labels =
            self.read(|state| state.volumes.get(&volume).map(|record| record.labels.clone())).unwrap_or_default();
        let is_anonymous = exchange.is_anonymous();
        let is_held = self.read(legacy::is_exchange_held);
        let step = Step::Exchange { id, key, volume, labels, is_anonymous, keeps_files, is_held, from: removed };
        Ok(ExchangedFolder { kept: self.step(job, &node, &step).await?, ..ExchangedFolder::default() })
    }

    async fn reset_one(
        &self,
        job: &Job,
        id: &str,
        exchange: &Exchange,
        from: &str,
    ) -> Result<ExchangedFolder, ErrorDetail> {
        let Exchange { key, volume, node, .. } = exchange.clone();
        let labels =
            self.read(|state| state.volumes.get(&volume).map(|record| record.labels.clone())).unwrap_or_default();

        let is_anonymous = exchange.is_anonymous();
        let step = Step::Reset { id: id.to_owned(), from: from.to_owned(), key, volume, labels, is_anonymous };
        self.step(job, &node, &step).await
    }

    async fn collect(&self, job: &Job, id: &str, key: &str) -> Result<Option<CopiedFiles>, ErrorDetail> {
        let snapshot = self.record(id)?;
        let Some(part) = snapshot.uncollected().find(|part| part.key == key) else { return Ok(None) };
        if !self.read(|state| state.nodes.contains_key(&part.node)) {
            return Ok(None);
        }

        let (id, key) = (id.to_owned(), key.to_owned());
        let step = if snapshot.is_of_down() {
            Step::Measure { id, key }
        } else if self.read(|state| state.is_in_use_again(&snapshot, part)) {
            return Ok(None);
        } else {
            Step::Collect { id, key, volume: part.name.clone(), data: part.data.clone() }
        };
        Ok(self.step::<Option<_>>(job, &part.node, &step).await?.map(size))
    }
}
