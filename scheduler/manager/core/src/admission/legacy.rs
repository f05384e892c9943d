//! Before 0.5, every manager judged every entry itself. These are the guards, rights and consequences of that time.
//!
//! They are frozen: a manager must accept and refuse an old entry exactly as the release did that has written it. Today's are in
//! [`crate::review`] and [`crate::situation`], and change freely. So do not repair a fault here, and do not share this code with those.

mod checks;
mod consequences;
mod data;
mod keep;
mod levels;
mod ports;
mod protection;
mod rights;
mod route_warnings;
mod situation;

use orch_notice::Notice;

pub(crate) use self::situation::drop_ended_consequences;
use super::bound::Bound;
use super::effects::Effects;
pub(super) use super::grants::legacy::records_no_grants;
use super::origin::Origin;
use crate::error::{Forbidden, Refusal};
use crate::log::command::{ApplyStack, Command};
use crate::plan::Planned;
use crate::rules::Level;
use crate::state::{StackSnapshot, State};
use crate::verdict::Verdicts;

/// Before 0.5, an entry carried no verdict of the leader.
pub(crate) fn has_no_verdicts(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// New rules may fail an update, and the entry that puts them in force has no review. That rollback is judged as before 0.5.
pub(super) fn is_rollback_without_review(origin: Origin, verdicts: &Verdicts) -> bool {
    origin == Origin::AutomaticRollback && matches!(verdicts, Verdicts::Missing)
}

/// Before 0.3, a stack did not record whether a bound client had chosen its repository.
pub(super) fn forgets_who_chose_repo(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// All that could refuse a plan or warn of it.
pub(super) fn judge(
    state: &State,
    origin: Origin,
    bound: Option<&Bound>,
    planned: Planned,
) -> Result<Planned, Refusal> {
    let bound = bound.map(rights::Bound::from);
    let mut planned = checks::check_and_judge(state, origin, bound.as_ref(), planned)?;
    planned.answer.warnings.extend(
        checks::warnings(Effects { state, records: &planned.records }, origin).into_iter().map(Notice::relayed),
    );
    Ok(planned)
}

/// The rights of a bound client, as far as they were checked before the plan.
pub(crate) fn check_command(state: &State, bound: Option<&Bound>, command: &Command) -> Result<(), Forbidden> {
    let Some(bound) = bound else { return Ok(()) };
    rights::Bound::from(bound).check_command(state, command)
}

/// The same for a restore from `source`. `last`: the last version of a stack that is down.
pub(crate) fn check_restore(
    state: &State,
    bound: Option<&Bound>,
    source: &StackSnapshot,
    request: &ApplyStack,
    last: Option<&StackSnapshot>,
) -> Result<(), Forbidden> {
    let Some(bound) = bound.map(rights::Bound::from) else { return Ok(()) };
    bound.require_stack(&source.stack)?;
    bound.check_restore(state, request)?;
    if let Some(last) = last {
        bound.check_revived_policy(state, &last.content.spec)?;
    }
    Ok(())
}
