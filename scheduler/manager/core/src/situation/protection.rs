//! Which data has snapshots, backups and replicas.

use std::collections::BTreeSet;
use std::path::Path;

use orch_spec::snapshot::{Policy, When};

use super::ChangedService;
use super::view::{Member, Situation};
use crate::consequence::{Consequence, Protection, Store};
use crate::state::StackData;

pub(super) fn compare(before: &Situation<'_>, after: &Situation<'_>, found: &mut Vec<Consequence>) {
    let (Some(old), Some(new)) = (before.settings, after.settings) else { return };
    let mut ended = Vec::new();
    if old.policy != new.policy || old.excluded != new.excluded {
        compare_policies(after, old, new, &mut ended);
    }

    if new.passphrase_digest(after.stack).is_some_and(|digest| old.former_passphrases.contains(&digest)) {
        ended.push(Protection::FormerPassphrase { stack: after.stack.to_owned() });
    }

    for planned in after.plan.iter().flat_map(|plan| plan.volumes.values()) {
        let Some(had) = before.volume(&planned.name).and_then(|volume| volume.replication) else { continue };
        let volume = planned.name.clone();
        match planned.replication {
            None => ended.push(Protection::Replica { volume }),
            Some(has) if has.every_ms > had.every_ms => ended.push(Protection::ReplicaInterval { volume }),
            Some(_) => {}
        }
    }
    found.extend(ended.into_iter().map(Consequence::LessProtection));
}

/// Finds the volumes with a replica whose service begins to write to a folder: that holds the service on its node.
pub(super) fn compare_failovers<'s>(
    before: &Situation<'s>,
    after: &Situation<'s>,
    changed: ChangedService<'_, 's>,
    found: &mut Vec<Consequence>,
) {
    let Some(old) = changed.old else { return };
    if blocked_failover(before, old).is_none() {
        found.extend(blocked_failover(after, changed.new).map(Consequence::LessProtection));
    }
}

fn blocked_failover<'s>(situation: &Situation<'s>, member: &Member<'s>) -> Option<Protection> {
    let is_replicated = |name: &str| situation.volume(name).is_some_and(|volume| volume.replication.is_some());
    let volume = member.revision.volumes.values().find(|name| is_replicated(name))?.clone();

    let state = situation.state;
    let holds_service =
        |store: &Store| matches!(store, Store::Path(path) if !state.is_code_folder(situation.stack, path));
    let beside = situation.written_stores(member).find(holds_service).filter(|_| state.has_several_nodes())?;
    Some(Protection::Failover { volume, beside })
}

fn compare_policies(after: &Situation<'_>, old: &StackData, new: &StackData, ended: &mut Vec<Protection>) {
    // A stack without `x-snapshots` has manual snapshots.
    let had = old.policy.as_deref().cloned().unwrap_or_default();
    // Without `..`, so that a new key must be judged here.
    let Policy {
        before_up,
        schedule,
        verify,
        keep,
        repo,
        include,
        // The repository is tried with them before the plan, `compare` sees their contents, and the others take no data out of a snapshot.
        passphrase: _,
        credentials: _,
        max_pause_ms: _,
        exclude: _,
    } = new.policy.as_deref().cloned().unwrap_or_default();

    let stack = || after.stack.to_owned();
    if had.before_up && !before_up {
        ended.push(Protection::BeforeUp { stack: stack() });
    }
    if had.schedule.is_some() && schedule.is_none() {
        ended.push(Protection::Schedule { stack: stack(), has_backups: had.repo.is_some() });
        return;
    }
    if had.repo.is_some() && had.repo != repo {
        ended.push(Protection::Repository { stack: stack(), is_moved: repo.is_some() });
    }
    if had.verify.is_some() && verify.is_none() && repo.is_some() {
        ended.push(Protection::Verification { stack: stack() });
    }
    let schedules = had.schedule.as_ref().zip(schedule.as_ref());
    if schedules.is_some_and(|(old, new)| old != new && longest_gap(new) > longest_gap(old)) {
        ended.push(Protection::Frequency { stack: stack() });
    }
    if had.schedule.is_some() && keep.is_less_than(&had.keep) {
        ended.push(Protection::Retention { stack: stack() });
    }

    let written: BTreeSet<_> = after.members().flat_map(|member| after.written_stores(member)).collect();
    for store in written {
        let is_left_out = match &store {
            Store::Volume { name, .. } => {
                after.state.volumes.contains_key(name) && new.excluded.contains(name) && !old.excluded.contains(name)
            }
            Store::Path(path) => {
                let contains_path = |folder: &String| Path::new(path).starts_with(folder);
                had.include.values().any(contains_path) && !include.values().any(contains_path)
            }
            Store::Anonymous => false,
        };
        if is_left_out {
            ended.push(Protection::Snapshots(store));
        }
    }
}

/// The longest time between two runs of a schedule, in milliseconds. A fixed span keeps the result the same at any time.
fn longest_gap(schedule: &When) -> u64 {
    /// 2024-01-08, a week without a change of daylight saving time.
    const START_MS: u64 = 1_704_672_000_000;
    /// The runs cover a weekend, and there are at least so many.
    const SPAN_MS: u64 = 8 * 24 * 3_600_000;
    const MIN_RUNS: usize = 9;
    if let When::Every(interval) = schedule {
        return *interval;
    }
    let runs = std::iter::successors(schedule.after(START_MS), |time| schedule.after(*time));
    let runs = runs.enumerate().take_while(|(number, time)| *number < MIN_RUNS || *time < START_MS + SPAN_MS);
    let times: Vec<u64> = runs.map(|(_, time)| time).collect();
    times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(u64::MAX)
}
