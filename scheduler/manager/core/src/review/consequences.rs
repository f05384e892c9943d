//! Passes the consequences of a plan through the table, and writes what becomes of each into the verdict.

use super::keep;
use crate::admission::keep::present_value;
use crate::admission::origin::Origin;
use crate::consequence::Consequence;
use crate::error::ConsequenceFault;
use crate::plan::{Audience, Records};
use crate::situation::table::{Asked, Handling, handling};
use crate::situation::{Situation, consequences, continued_mistake};
use crate::state::{State, Unconfirmed};
use crate::verdict::Verdict;

/// Keeps the present value wherever the table says so. Returns the records with those values, if there is one.
pub(super) fn keep_present(state: &State, origin: Origin, records: &Records, verdict: &mut Verdict) -> Option<Records> {
    if is_stated(origin, records) {
        return None;
    }

    let mut changed: Option<Records> = None;
    for (consequence, handling) in weigh(state, origin, records) {
        if handling != Handling::Keep || costs_no_writes(state, origin, records, &consequence) {
            continue;
        }
        let changed = changed.get_or_insert_with(|| records.clone());
        let Some((kept, warning)) = keep::remedy(state, changed, &consequence) else { continue };

        present_value(state, changed, &kept);
        verdict.kept.push(kept);
        verdict.warnings.extend(warning);
    }
    verdict.warnings.dedup();
    changed
}

/// Refuses a plan, or notes what is announced and what waits for a person.
pub(super) fn judge(
    state: &State,
    origin: Origin,
    records: &Records,
    verdict: &mut Verdict,
) -> Result<(), ConsequenceFault> {
    let mut refused = Vec::new();
    for (consequence, handling) in weigh(state, origin, records) {
        match handling {
            Handling::Expected => {}
            _ if costs_no_writes(state, origin, records, &consequence) => verdict.waived.push(consequence),
            Handling::Announce => verdict.consequences.push(consequence),
            // A failed update must not get stuck.
            Handling::Refuse if origin != Origin::AutomaticRollback => refused.push(consequence.to_string()),
            Handling::Confirm | Handling::Keep | Handling::Refuse => {
                verdict.unconfirmed.push(consequence.clone());
                verdict.consequences.push(consequence);
            }
        }
    }

    if refused.is_empty() {
        Ok(())
    } else if records.audience == Audience::Pipeline {
        Err(ConsequenceFault::Unwanted(refused))
    } else {
        Err(ConsequenceFault::Unasked(refused))
    }
}

fn costs_no_writes(state: &State, origin: Origin, records: &Records, consequence: &Consequence) -> bool {
    // Only before these does the leader ask the nodes.
    let has_asked = matches!(origin, Origin::StackFile | Origin::Specification | Origin::Rollback);
    has_asked && records.stack.as_ref().is_some_and(|stack| state.costs_no_writes(&stack.name, consequence))
}

/// The unconfirmed consequences that are no longer true, each with its stack. They go, or a later change could bring them back.
pub(super) fn ended(state: &State) -> Vec<(String, Unconfirmed)> {
    let mut ended = Vec::new();
    for (stack, all) in &state.unconfirmed {
        let situation = Situation::present(state, stack);
        let untrue = all.iter().filter(|known| !situation.still_has(&known.consequence));
        ended.extend(untrue.map(|known| (stack.clone(), known.clone())));
    }
    ended
}

/// Whether a user has stated all that a plan of this origin does.
fn is_stated(origin: Origin, records: &Records) -> bool {
    match origin {
        Origin::StackFile | Origin::Specification | Origin::Connection | Origin::Request => true,
        // `up --from` is a restore, too.
        Origin::Restore => !records.is_way_back,
        Origin::Rollback | Origin::AutomaticRollback | Origin::NewContent | Origin::Unattended => false,
    }
}

fn weigh(state: &State, origin: Origin, records: &Records) -> Vec<(Consequence, Handling)> {
    let Some(stack) = &records.stack else { return Vec::new() };
    let is_unattended = matches!(origin, Origin::AutomaticRollback | Origin::Unattended);
    let audience = if is_unattended { Audience::NoOne } else { records.audience };

    let mut before = Situation::present(state, &stack.name);
    if origin == Origin::Specification && audience == Audience::NoOne {
        before.remember_services_of(stack);
    }
    let after = Situation::planned(state, records, stack);
    let mut found = consequences(&before, &after);
    found.extend_from_slice(&records.left_behind);

    let unconfirmed = state.unconfirmed.get(&stack.name).into_iter().flatten().map(|known| &known.consequence);
    let mistakes: Vec<&Consequence> = unconfirmed.filter(|known| before.still_has(known)).collect();
    let continued: Vec<_> = mistakes.iter().filter_map(|mistake| continued_mistake(&after, mistake)).collect();
    if found.is_empty() && continued.is_empty() {
        return Vec::new();
    }

    // A restore on a new host has no present values.
    let is_stated = is_stated(origin, records) || before.is_empty();
    let failure = if is_stated { None } else { Situation::before_failure(state, &stack.name) };
    let since_ready = failure.map(|ready| if ready.is_empty() { Vec::new() } else { consequences(&ready, &after) });

    // A further change of that path is no worse than the first, so no way back is refused for it.
    let mut weighed = Vec::new();
    for consequence in continued {
        let handling = handling(&consequence, Asked::Stated, audience);
        weighed.push((consequence, handling));
    }

    for consequence in found {
        let is_correction = corrects_mistake(&mistakes, &consequence);
        let asked = if is_correction {
            Asked::Implied
        } else if is_stated {
            Asked::Stated
        } else if matches!(origin, Origin::NewContent | Origin::Unattended) {
            asked_beside_request(state, origin, &stack.name, &consequence)
        } else {
            asked_by_way_back(state, origin, &stack.name, &consequence, since_ready.as_deref())
        };
        // No person needs to see that all is as it was.
        let audience = if is_correction && audience == Audience::NoOne { Audience::Person } else { audience };
        let handling = handling(&consequence, asked, audience);
        weighed.push((consequence, handling));
    }
    weighed
}

/// Whether a service returns to the data that an unconfirmed change has taken from it. That ends the problem, and is no new one.
fn corrects_mistake(mistakes: &[&Consequence], consequence: &Consequence) -> bool {
    let (service, path, store) = match consequence {
        Consequence::OtherData { service, path, after, .. } => (service, path, after),
        Consequence::LostMount { service, store, moved_to: Some(path), .. } => (service, path, store),
        Consequence::RenamedVolume { service, former, path } => {
            let reverse =
                Consequence::RenamedVolume { service: former.clone(), former: service.clone(), path: path.clone() };
            return mistakes.contains(&&reverse);
        }
        _ => return false,
    };
    mistakes.iter().any(|known| match known {
        Consequence::OtherData { service: known_service, path: known_path, before: lost, .. }
        | Consequence::LostMount { service: known_service, path: known_path, store: lost, .. } => {
            known_service == service && known_path == path && lost == store
        }
        _ => false,
    })
}

/// For a new secret and for unattended work: they are meant to change what they change, and to start nothing.
fn asked_beside_request(state: &State, origin: Origin, stack: &str, consequence: &Consequence) -> Asked {
    match consequence {
        // The file of the service asks for its runs and updates.
        Consequence::RunsAgain { is_tool: false, .. } if origin == Origin::Unattended => Asked::Stated,
        Consequence::RunsAgain { service, .. } if state.is_needed_by_others(stack, service) => Asked::Implied,
        Consequence::RunsAgain { .. } | Consequence::Starts { .. } => Asked::No,
        _ => Asked::Stated,
    }
}

/// `since_ready`: if the way back leaves a release that has never been ready, its consequences compared with the last ready one.
fn asked_by_way_back(
    state: &State,
    origin: Origin,
    stack: &str,
    consequence: &Consequence,
    since_ready: Option<&[Consequence]>,
) -> Asked {
    let is_same = |other: &Consequence| other.kind() == consequence.kind() && other.service() == consequence.service();
    match consequence {
        // A user has stopped this service, and not the stack.
        Consequence::Starts { .. }
            if state
                .stack_tasks(stack)
                .any(|task| task.is_replica() && !task.is_kept_stopped() && task.has_process()) =>
        {
            Asked::Implied
        }
        // A way back is a request to run that version.
        Consequence::RunsAgain { .. } | Consequence::Starts { .. } => Asked::Stated,
        Consequence::OtherData { .. }
        | Consequence::OtherNode { .. }
        | Consequence::LostMount { .. }
        | Consequence::RenamedVolume { .. }
            if origin == Origin::Restore =>
        {
            Asked::Implied
        }
        // What only a failed release has closed or moved was never meant to stay so.
        _ if since_ready.is_some_and(|all| !all.iter().any(is_same)) => Asked::Implied,
        _ => Asked::No,
    }
}
