//! The order of the checks before 0.5. The first refusal counts.

use std::collections::BTreeSet;

use orch_notice::Notice;

use super::rights::Bound;
use super::route_warnings::route_warnings;
use super::{consequences, data, levels, ports, protection};
use crate::admission::effects::Effects;
use crate::admission::origin::Origin;
use crate::admission::routes;
use crate::error::Refusal;
use crate::plan::Planned;
use crate::state::State;

/// All that can refuse a plan: the checks, and then the verdicts on its consequences.
pub(super) fn check_and_judge(
    state: &State,
    origin: Origin,
    bound: Option<&Bound>,
    mut planned: Planned,
) -> Result<Planned, Refusal> {
    planned
        .answer
        .warnings
        .extend(data::check_data_of_others(state, &planned.records)?.into_iter().map(Notice::relayed));
    if levels::compares_no_situations(state) {
        return check_and_warn_of_routes(state, origin, bound, planned);
    }
    let Planned { mut answer, mut records } = planned;

    // This changes the records, so it comes before their checks.
    answer.warnings.extend(consequences::keep_present(state, origin, &mut records).into_iter().map(Notice::relayed));

    // Before the consequences: a client without the rights must not learn them.
    check(Effects { state, records: &records }, origin, bound)?;

    consequences::judge(state, origin, &mut records)?;
    answer
        .warnings
        .splice(0..0, records.consequences.iter().map(|consequence| Notice::relayed(consequence.to_string())));
    answer.plan.consequences.clone_from(&records.consequences);
    Ok(Planned { answer, records })
}

/// Runs the checks that apply to a plan of this origin. The first refusal counts.
fn check(effects: Effects<'_>, origin: Origin, bound: Option<&Bound>) -> Result<(), Refusal> {
    // Whole stacks are checked when a user states them. Otherwise what an older version has deployed would block `stop` and `down`.
    let is_stated = matches!(origin, Origin::StackFile | Origin::Specification | Origin::Restore);
    let checks_effects = checks_effects(effects.state, origin);
    let has_new_specification = is_stated || checks_effects && effects.changed_services().next().is_some();

    // Validity: the ingress can serve every route.
    if has_new_specification {
        routes::check(effects)?;
    } else if origin == Origin::Rollback {
        routes::check_ports_of_all(effects)?;
    }

    // Judgement: the client's rights, and what the file asks for.
    if let Some(bound) = bound {
        bound.check_planned(effects.state, effects.records)?;
    }
    if has_new_specification {
        protection::check_networks(effects)?;
    }
    if is_stated {
        ports::check_rolling_updates(effects)?;
    }
    if is_stated || origin == Origin::Connection || checks_effects && effects.new_tasks().next().is_some() {
        protection::check_egress(effects)?;
    }
    if checks_effects || matches!(origin, Origin::StackFile | Origin::Restore) {
        data::check_expiry(effects)?;
    }
    if !checks_effects {
        return Ok(());
    }
    protection::check_runtimes(effects)?;

    // Validity: what the services name exists.
    effects.check_objects()?;

    // Judgement: data stays visible, and a copy leaves its original alone.
    data::check_hidden_files(effects)?;
    data::check_copy(effects)?;
    Ok(())
}

/// Whether a plan is checked by what it changes, also if no user has stated that. The rollback of a failed update must not get
/// stuck.
fn checks_effects(state: &State, origin: Origin) -> bool {
    if levels::ignores_effects(state) {
        return false;
    }

    origin != Origin::AutomaticRollback
}

/// The warnings about an admitted plan that follow from the nodes.
pub(super) fn warnings(effects: Effects<'_>, origin: Origin) -> Vec<String> {
    if levels::ignores_effects(effects.state) {
        return Vec::new();
    }

    match origin {
        Origin::Specification => data::lost_failovers(effects).collect(),
        Origin::Request | Origin::NewContent => unreachable_nodes(effects).into_iter().collect(),
        _ => Vec::new(),
    }
}

/// Before 0.4, a plan had no consequences, and got warnings of its routes instead.
fn check_and_warn_of_routes(
    state: &State,
    origin: Origin,
    bound: Option<&Bound>,
    mut planned: Planned,
) -> Result<Planned, Refusal> {
    let effects = Effects { state, records: &planned.records };
    check(effects, origin, bound)?;
    planned.answer.warnings.extend(route_warnings(effects, origin).into_iter().map(Notice::relayed));
    Ok(planned)
}

/// Warns of each node that is down, and has running containers that the plan stops, restarts or removes.
fn unreachable_nodes(Effects { state, records }: Effects<'_>) -> BTreeSet<String> {
    let mut warnings = BTreeSet::new();
    for task in records.tasks.values() {
        if let Some(present) = state.tasks.get(&task.id)
            && present.has_process()
            && state.is_on_down_node(present)
            && (present.desired(), present.desired_generation()) != (task.desired(), task.desired_generation())
            && let Some(node) = &present.node
        {
            let host = state.hostname(node);
            warnings
                .insert(format!("node {host} is down: its containers may keep running as they are until it returns"));
        }
    }
    warnings
}
