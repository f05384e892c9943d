//! The leader's review of a change, before it proposes it: is it refused, warned of, or has it consequences?
//!
//! The entry carries the [`Review`], and no manager judges again. So a guard, a right or a consequence can be added, changed or deleted here
//! without a level. A new guard belongs here, not in a planner or a handler. What makes a stack's data, access, runs or protection worse
//! needs no guard, but a place in [`crate::situation`].
//!
//! A review counts only for the very state that it has seen. So the leader proposes nothing beside a reviewed entry, and every manager
//! makes the same plans as the review has.
//!
//! Nothing that [`State::apply`] calls may use this folder, `situation` or `problem`. A tidy rule checks that. `admit` calls
//! [`Effects::judge`] only in a review or a dry run.

mod checks;
mod consequences;
mod copy_hosts;
mod data;
mod keep;
mod legacy;
mod ports;
mod preview;
mod protection;
mod rights;
mod second_instance;

pub use self::rights::BorrowedImage;
use crate::admission::admit::admit;
use crate::admission::bound::Bound;
use crate::admission::effects::Effects;
use crate::admission::origin::Origin;
use crate::admission::reviewed::{has_plan, has_update_that_rolls_back};
use crate::answer::Changes;
use crate::error::{DataFault, Refusal};
use crate::log::command::{Command, DataCommand, Entry, Naming, Outcome, RestoreTarget};
use crate::log::review::Review;
use crate::state::{StackSnapshot, State, Unconfirmed};
use crate::verdict::{Verdict, Verdicts};

impl Effects<'_> {
    /// The verdict on a plan. `bound`: the limits of the client that has asked for it.
    pub(crate) fn judge(self, origin: Origin, bound: Option<&Bound>) -> Result<Verdict, Refusal> {
        let state = self.state;
        let mut verdict = Verdict::default();

        // This changes the records, so it comes before their checks.
        let with_present_values = consequences::keep_present(state, origin, self.records, &mut verdict);
        let records = with_present_values.as_ref().unwrap_or(self.records);
        let plan = Effects { state, records };

        // Before the consequences: a client without the rights must not learn them.
        checks::check(plan, origin, bound)?;
        consequences::judge(state, origin, records, &mut verdict)?;

        verdict.warnings.extend(checks::warnings(plan, origin));
        Ok(verdict)
    }
}

impl State {
    /// The review that an entry must carry; `None` = it needs none.
    ///
    /// # Errors
    /// Why the entry is not proposed.
    pub fn review(&self, entry: &Entry) -> Result<Option<Review>, Refusal> {
        let is_repeated = entry.request.is_some_and(|request| self.has_applied(request));
        if is_repeated || !self.needs_review(entry) {
            return Ok(None);
        }

        let bound = self.bound(entry.initiator.as_ref())?;
        check_command(self, bound.as_ref(), &entry.command)?;

        let (verdicts, ended) = match self.judge_without_copy(entry, bound.as_ref())? {
            Some(verdicts) => (verdicts, Vec::new()),
            None => self.judge_on_copy(entry)?,
        };
        Ok(Some(Review { index: self.index, verdicts: verdicts.into_made(), ended }))
    }

    /// Applies an entry to a copy of the state. Returns the verdicts on its plans, and the unconfirmed consequences that it ends.
    fn judge_on_copy(&self, entry: &Entry) -> Result<(Verdicts, Vec<(String, Unconfirmed)>), Refusal> {
        let mut copy = self.clone();
        let Outcome { result, changes } = copy.apply_with(self.index + 1, entry, Ok(Verdicts::to_be_made()));
        result?;
        Ok((changes.verdicts, consequences::ended(&copy)))
    }

    /// The verdicts of an entry that makes at most one plan, and ends no consequence. Most do, and a copy would cost more than they.
    fn judge_without_copy(&self, entry: &Entry, bound: Option<&Bound>) -> Result<Option<Verdicts>, Refusal> {
        let asks_for_rollback = matches!(&entry.command, Command::ApplyStack(request) if request.options.rollback);
        if asks_for_rollback || self.may_roll_back() || !self.unconfirmed.is_empty() {
            return Ok(None);
        }

        let mut verdicts = Verdicts::to_be_made();
        if !has_plan(&entry.command) {
            return Ok(Some(verdicts));
        }
        let Some((origin, planned)) = self.plan_command(entry.moment(), &entry.command, bound)? else {
            return Ok(None);
        };
        if planned.records.stack.as_ref().is_some_and(has_update_that_rolls_back) {
            return Ok(None);
        }

        admit(self, origin, bound, &mut verdicts, planned)?;
        Ok(Some(verdicts))
    }

    /// Reviews an entry and applies it at the next index, as a leader would. For trials on a copy of the state.
    pub fn review_and_apply(&mut self, entry: &Entry) -> Outcome {
        match self.review(entry) {
            Ok(review) => self.apply(self.index + 1, &Entry { review, ..entry.clone() }),
            Err(refusal) => Outcome { result: Err(refusal), changes: Changes::default() },
        }
    }
}

/// The rights of a bound client, as far as they are checked before the plan.
fn check_command(state: &State, bound: Option<&Bound>, command: &Command) -> Result<(), Refusal> {
    if legacy::has_no_verdicts(state) {
        return Ok(legacy::check_command(state, bound, command)?);
    }
    let Some(client) = bound else { return Ok(()) };

    client.check_command(state, command)?;
    match command {
        Command::Data(DataCommand::Restore(restore)) => {
            check_restore(state, bound, state.source_of(restore)?, &restore.target)?;
        }
        Command::Data(DataCommand::Remove { ids }) => {
            for snapshot in ids.iter().filter_map(|id| state.snapshots.get(id)) {
                check_not_of_erased_stack(snapshot)?;
            }
        }
        Command::Data(DataCommand::Begin { stack, naming: Some(Naming { name: Some(name), .. }), .. }) => {
            if let Ok(replaced) = state.snapshot_named(state.original_of(stack), name) {
                check_not_of_erased_stack(replaced)?;
            }
        }
        _ => {}
    }
    Ok(())
}

/// A bound client neither removes nor replaces what a former owner of her stack's name has left.
fn check_not_of_erased_stack(snapshot: &StackSnapshot) -> Result<(), DataFault> {
    if snapshot.is_of_erased_stack {
        return Err(DataFault::FormerOwner { name: snapshot.name.clone() });
    }
    Ok(())
}

/// The rights for what a restore from `source` brings back.
fn check_restore(
    state: &State,
    bound: Option<&Bound>,
    source: &StackSnapshot,
    target: &RestoreTarget,
) -> Result<(), Refusal> {
    if legacy::has_no_verdicts(state) {
        return Ok(());
    }
    let Some(client) = bound else { return Ok(()) };

    client.require_stack(&source.stack)?;
    state.check_owns_snapshot(client, source)?;
    let (request, _) = state.restore_request(source, target)?;
    Ok(client.check_restore(state, &request)?)
}
