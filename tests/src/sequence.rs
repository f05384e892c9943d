//! The test of sequences: a careless operator works with the real executable, and a model checks after each step what a user relies on.
//!
//! [`draw`] makes a [`Sequence`] from a seed, [`play`] runs it on new hosts, and [`shrink`] cuts a failing one down. A sequence is text, so a
//! finding becomes a regression test that does not depend on the generator.
//!
//! The model does not predict orch. It writes a marker into each volume and container that runs, and knows from one table
//! (`permission`) what each command may take away. [`Invariant`] lists what it checks.

mod announcement;
mod backups;
mod busy_store;
mod die_events;
mod fault;
mod generator;
mod goal;
mod intent;
#[expect(dead_code, reason = "other tests use the rest of it")]
#[path = "../../scheduler/manager/core/tests/core/key_samples.rs"]
mod key_samples;
mod last_save;
mod model;
mod observation;
mod permission;
mod probe;
mod samples;
mod situation;
mod stack_file;
mod status;
mod step;
mod world;
mod worsening;

use std::collections::BTreeMap;
use std::fmt;

pub use generator::{Focus, draw, generated};
pub use step::{Sequence, Setup};

/// What a user relies on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// Data stays unless a command may delete it, no service starts on older data, and no command changes the volumes of another stack.
    /// What a command deletes can come back, unless it was `reset` or had `--erase`.
    DataStays,
    /// Every command ends, and so does the work that it has started.
    CommandsEnd,
    /// Exit code 0 means that the goal held at some moment after the request. After a restore, each writable mount has the data of the
    /// snapshot, unless there was a warning. `undo` restores that of the last ready release.
    SuccessIsTrue,
    /// A refused command and a dry run change nothing.
    RefusalChangesNothing,
    /// A command removes no volume that its `--dry-run` has not named.
    DryRunIsComplete,
    /// A completed job runs again only on request.
    JobsRunOnRequest,
    /// A protection ends only by `up`, or with a warning.
    ProtectionsStay,
    /// Whatever got worse was announced, by the step and its dry run or by `status`: a port or a way out opens, a login or the backups end,
    /// a mount sees other data, a secret gets its former content, a service starts unasked. No move or outage shows a mount other data.
    WorseIsAnnounced,
    /// A client that is bound to its stack learns no secret of others.
    SecretsStay,
    /// An event comes after the state that it announces.
    EventsFollowState,
    /// A volume that is listed with a usable replica fails over, and its service runs. A plan has no changes that only a reader sees.
    ListsAreTrue,
    /// A migration that fails leaves the site serving, and so does a command that is not meant to stop it.
    SiteStaysUp,
    /// A schedule makes backups or reports an error, and `keep` never deletes the newest backup of any data.
    BackupsStay,
    /// `status` is silent exactly when the services answer and the backups are current, but for its time of grace and for recent crashes.
    /// It lists a consequence only with a cause, and until it is confirmed.
    StatusIsTrue,
    /// A host with a fault does what its stacks ask, or has a problem. It lists no dead container as running.
    FaultsAreProblems,
    /// A container has the files that were sent with its version, also after a rollback, a restore or a prune.
    FilesMatchRelease,
    /// A folder that no container writes to is in no warning, refusal or problem.
    UnwrittenIsNoData,
    /// After everything is removed, nothing is left.
    NothingIsLeft,
}

/// A broken invariant.
#[derive(Debug, Clone)]
pub struct Finding {
    /// Which one.
    pub invariant: Invariant,
    /// What was seen.
    pub text: String,
}

impl Invariant {
    fn broken(self, text: impl Into<String>) -> Finding {
        Finding { invariant: self, text: text.into() }
    }
}

/// What became of a sequence.
#[derive(Debug, Default)]
pub struct Report {
    /// The steps that were played, including the one with the finding.
    pub steps: usize,
    /// By command: how often it ran, and how often it succeeded.
    pub commands: BTreeMap<String, (usize, usize)>,
    /// The steps with the output of their commands.
    pub transcript: String,
    /// The first finding, at which the sequence ends.
    pub finding: Option<Finding>,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.invariant, self.text)
    }
}

/// Passes over a finding whose text has one of the parts of `ORCH_TESTS_KNOWN`, so a frequent fault does not hide the rare ones.
fn unless_known(checked: Result<(), Finding>) -> Result<(), Finding> {
    let known = std::env::var("ORCH_TESTS_KNOWN").unwrap_or_default();
    let is_known = |finding: &Finding| known.split('|').any(|part| !part.is_empty() && finding.text.contains(part));
    checked.or_else(|finding| if is_known(&finding) { Ok(()) } else { Err(finding) })
}

/// Runs a sequence on new hosts.
#[must_use]
pub fn play(sequence: &Sequence) -> Report {
    let mut world = world::World::new(sequence.setup, sequence.has_fault_of_disk());
    let (mut model, mut report) = (model::Model::default(), Report::default());
    let mut announcements = announcement::Announcements::default();
    let mut memories = last_save::Memories::default();
    let mut play_steps = || {
        let mut before = world.observe(false)?;
        for step in &sequence.steps {
            report.steps += 1;
            report.transcript += &format!("\n{step}\n");
            let Some(done) = world.take(step, &before)? else { continue };
            report.transcript.extend(done.dry_run.iter().map(intent::Outcome::warnings_of_dry_run));
            for outcome in &done.outcomes {
                report.transcript += &outcome.transcript();
                let (all, succeeded) = report.commands.entry(outcome.intent.command.clone()).or_default();
                (*all, *succeeded) = (*all + 1, *succeeded + usize::from(outcome.has_succeeded()));
            }
            let mut after = world.observe(done.may_continue())?;
            let change = worsening::Change { done: &done, before: &before, after: &after };
            unless_known(announcements.check(change, world.situation(&after)))?;
            unless_known(model.check(&done, &before, &after))?;
            unless_known(memories.check(&done, &before, &after).map_err(|text| Invariant::DataStays.broken(text)))?;
            model.mark(&mut after);
            memories.fill(&after);
            announcements.note_markers(&after);
            before = after;
        }
        Ok(())
    };
    report.finding = play_steps()
        .and_then(|()| unless_known(world.check_events()))
        .and_then(|()| unless_known(world.remove_everything()))
        .err();
    report
}

/// The shortest sequence that `tries` attempts find with a finding of the same invariant. A race may not repeat, and then keeps its steps.
#[must_use]
pub fn shrink(sequence: &Sequence, report: Report, tries: usize) -> (Sequence, Report) {
    let invariant = |report: &Report| report.finding.as_ref().map(|finding| finding.invariant);
    let (wanted, played) = (invariant(&report), report.steps);
    let mut best = report;
    let steps = shortest(sequence.steps[..played].to_vec(), tries, |steps| {
        let report = play(&Sequence { setup: sequence.setup, steps: steps.to_vec() });
        let played = (invariant(&report) == wanted).then_some(report.steps)?;
        best = report;
        Some(played)
    });
    (Sequence { setup: sequence.setup, steps }, best)
}

/// Removes ever smaller runs of items. `fails` says after how many items a list fails.
fn shortest<T: Clone>(mut items: Vec<T>, mut tries: usize, mut fails: impl FnMut(&[T]) -> Option<usize>) -> Vec<T> {
    let mut length = items.len().div_ceil(2);
    while length > 0 {
        let mut start = 0;
        // The last item has the finding.
        while start + 1 < items.len() && tries > 0 {
            tries -= 1;
            let rest = [&items[..start], &items[(start + length).min(items.len() - 1)..]].concat();
            match fails(&rest) {
                Some(played) => items = rest[..played].to_vec(),
                None => start += length,
            }
        }
        length /= 2;
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shrinking_keeps_only_the_items_that_the_failure_needs() {
        let fails = |items: &[u32]| {
            let end = items.iter().position(|item| *item == 31)?;
            (items.contains(&4) && items.contains(&17)).then_some(end + 1)
        };
        assert_eq!(shortest((0..32).collect(), 100, fails), [4, 17, 31]);
        assert_eq!(shortest((0..32).collect(), 0, fails).len(), 32);
    }

    #[test]
    fn sequence_is_read_back_from_its_text() {
        for (seed, setup) in (0..300).zip([Setup::Single, Setup::Cluster, Setup::Three].into_iter().cycle()) {
            for focus in [Focus::Any, Focus::Releases, Focus::Consequences, Focus::Faults] {
                let sequence = draw(seed, setup, focus);
                assert_eq!(sequence.to_string().parse(), Ok(sequence));
            }
        }
    }
}
