//! The one way into the state for plans.
//!
//! [`admit`] never sees the command. [`State::copy_records`] takes only what it returns, so a new command, route or origin cannot skip it.
//!
//! Every manager admits every plan, so only what keeps the state valid is checked here: no route is served twice, and no service names
//! a removed network or volume. All else is in the [`Verdict`] that the leader has given the plan.

use orch_notice as notice;

use super::bound::Bound;
use super::effects::Effects;
use super::grants::Requester;
use super::origin::Origin;
use super::{keep, legacy, routes};
use crate::answer::Answer;
use crate::error::Refusal;
use crate::plan::{Planned, Records};
use crate::state::State;
use crate::verdict::{Verdict, Verdicts};

/// Records that may enter the state. Only this module makes one.
pub(crate) struct Admitted(Records);

impl Admitted {
    pub(crate) fn records(&self) -> &Records {
        &self.0
    }

    pub(crate) fn into_records(self) -> Records {
        self.0
    }
}

/// Decides whether a plan may enter the state. `bound`: the limits of the client that has asked for it.
pub(crate) fn admit(
    state: &State,
    origin: Origin,
    bound: Option<&Bound>,
    verdicts: &mut Verdicts,
    mut planned: Planned,
) -> Result<(Admitted, Answer), Refusal> {
    if matches!(origin, Origin::Rollback | Origin::AutomaticRollback) {
        planned.answer.warnings.extend(routes::drop_taken(state, &mut planned.records));
    }

    let bound_of_release =
        if origin == Origin::AutomaticRollback { state.bound_of_release(&planned.records) } else { None };
    let bound = bound.or(bound_of_release.as_ref());
    let Planned { mut answer, mut records } = check_and_follow_verdict(state, origin, bound, verdicts, planned)?;

    // The plan is admitted. Nothing below refuses it.
    let requester = if bound.is_some() { Requester::BoundClient } else { Requester::Admin };
    answer.warnings.extend(state.plan_grants(&mut records, requester));
    Ok((Admitted(records), answer))
}

/// Admits a plan that brings no specification and needs no verdict: the next step of an update, a relocation or a job, or an address.
pub(crate) fn admit_continuation(planned: Planned) -> Admitted {
    Admitted(planned.records)
}

fn check_and_follow_verdict(
    state: &State,
    origin: Origin,
    bound: Option<&Bound>,
    verdicts: &mut Verdicts,
    planned: Planned,
) -> Result<Planned, Refusal> {
    if legacy::has_no_verdicts(state) || legacy::is_rollback_without_review(origin, verdicts) {
        return legacy::judge(state, origin, bound, planned);
    }
    let Planned { mut answer, mut records } = planned;

    let effects = Effects { state, records: &records };
    check_validity(effects, origin)?;
    let Verdict { kept, consequences, unconfirmed, waived, warnings } = next_verdict(verdicts, effects, origin, bound)?;

    if !kept.is_empty() {
        for value in &kept {
            keep::present_value(state, &mut records, value);
        }
        check_validity(Effects { state, records: &records }, origin)?;
    }

    answer.warnings.splice(0..0, consequences.iter().map(|consequence| notice::consequence(consequence)));
    answer.warnings.extend(warnings);
    answer.plan.consequences.clone_from(&consequences);
    records.consequences = consequences;
    records.unconfirmed = unconfirmed;
    records.waived = waived;
    Ok(Planned { answer, records })
}

fn next_verdict(
    verdicts: &mut Verdicts,
    plan: Effects<'_>,
    origin: Origin,
    bound: Option<&Bound>,
) -> Result<Verdict, Refusal> {
    match verdicts {
        Verdicts::Missing => Err(Refusal::Unreviewed),
        Verdicts::Recorded(left) => left.pop_front().ok_or(Refusal::Unreviewed)?.map_err(Refusal::ByLeader),
        // The only call of the leader's guards from here. No entry of the log takes this branch.
        Verdicts::Made(made) => {
            let verdict = plan.judge(origin, bound);
            made.push(verdict.clone().map_err(|refusal| refusal.to_string()));
            verdict
        }
    }
}

/// Refuses a plan that the state could not hold.
fn check_validity(effects: Effects<'_>, origin: Origin) -> Result<(), Refusal> {
    // It must not get stuck, and has given up the routes that others have taken.
    if origin == Origin::AutomaticRollback {
        return Ok(());
    }

    if origin.states_specification() || effects.changed_services().next().is_some() {
        routes::check(effects)?;
    } else if origin == Origin::Rollback {
        routes::check_ports_of_all(effects)?;
    }
    Ok(effects.check_objects()?)
}
