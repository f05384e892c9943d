//! One round of the matrix: its attempts, their packets, and the comparison.

use std::time::Duration;

use super::attempt::{self, Attempt};
use super::party::Party;
use super::plan::Plan;
use super::probe;
use super::verdict::{self, Difference, Report};
use crate::wait::print_note;

/// How long an allowed connection may take, also to wake a container on a loaded machine.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// All attempts at one time.
pub(super) struct Round<'a> {
    pub(super) phase: &'a str,
    pub(super) parties: &'a [Party],
    pub(super) attempts: Vec<Attempt>,
    /// The same attempts by the plan that an update replaces.
    pub(super) former: Vec<Attempt>,
    /// Whether the outcome of an attempt must be that of the model, and not only harmless.
    pub(super) is_due: &'a dyn Fn(&Attempt) -> bool,
    pub(super) timeout: Duration,
}

impl<'a> Round<'a> {
    pub(super) fn new(phase: &'a str, plan: &Plan, parties: &'a [Party]) -> Self {
        let attempts = attempt::all(plan, parties);
        Self { phase, parties, attempts, former: Vec::new(), is_due: &|_| true, timeout: ANSWER_TIMEOUT }
    }

    /// Makes the attempts, and reports the differences that `counts` accepts. Returns whether there were no others.
    pub(super) fn play(&self, report: &mut Report, counts: impl Fn(Difference) -> bool) -> bool {
        let is_unchanged =
            |number: usize| self.former.get(number).is_none_or(|former| *former == self.attempts[number]);
        let is_due = |number: usize| is_unchanged(number) && (self.is_due)(&self.attempts[number]);
        let is_awaited = |(number, attempt): (usize, &Attempt)| is_due(number) && attempt.is_allowed();
        let awaited: Vec<bool> = self.attempts.iter().enumerate().map(is_awaited).collect();
        let traces = probe::run(self.parties, &self.attempts, &awaited, self.timeout);

        let mut excused = Report::default();
        for (number, (attempt, trace)) in self.attempts.iter().zip(&traces).enumerate() {
            *report.tried.entry((attempt.client, attempt.target)).or_default() += 1;
            let versions: Vec<&Attempt> = [attempt].into_iter().chain(self.former.get(number)).collect();
            if let Some(difference) = verdict::difference(&versions, trace, is_due(number), self.parties) {
                let report = if counts(difference) { &mut *report } else { &mut excused };
                report.add_difference(self.phase, difference, attempt, trace, self.parties);
            }
        }

        if !excused.is_clean() {
            print_note(&format!("not open yet:{}", excused.findings()));
        }
        excused.is_clean()
    }

    pub(super) fn check(&self, report: &mut Report) {
        self.play(report, |_| true);
    }
}
