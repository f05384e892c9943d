//! The consequences that wait for a person.

use std::collections::BTreeMap;

use orch_notice as notice;

use super::{Problem, ProblemKind};
use crate::consequence::Consequence;
use crate::situation::Situation;
use crate::state::{Stack, State, Unconfirmed};

/// One problem for each service or volume.
pub(super) fn problems(state: &State) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (stack, all) in &state.unconfirmed {
        let Some(record) = state.stacks.get(stack).filter(|record| record.removing.is_none()) else { continue };
        let situation = Situation::present(state, stack);

        let mut by_object: BTreeMap<&str, Vec<&Unconfirmed>> = BTreeMap::new();
        for one in all.iter().filter(|one| situation.still_has(&one.consequence)) {
            let is_removal = matches!(one.consequence, Consequence::RemovedService { .. });
            let is_deployed =
                one.consequence.service().is_none_or(|name| record.services.contains_key(name) != is_removal);
            if is_deployed && !awaits_node(state, stack, &one.consequence) {
                by_object.entry(one.consequence.object(stack)).or_default().push(one);
            }
        }

        for (object, waiting) in by_object {
            problems.push(problem_of_object(record, object, &waiting));
        }
    }
    problems
}

fn problem_of_object(stack: &Stack, object: &str, waiting: &[&Unconfirmed]) -> Problem {
    let mut sentences: Vec<String> = waiting.iter().map(|unconfirmed| unconfirmed.consequence.to_string()).collect();
    // Several replicas may have left one node.
    sentences.dedup();

    let name = &stack.name;
    let notice = notice::consequence_unconfirmed(&name, &sentences.join("; "));
    let mut problem = Problem::new(ProblemKind::Consequence, name, object, notice);
    problem.since = waiting.iter().map(|unconfirmed| unconfirmed.since).max();
    if stack.services.contains_key(object) {
        problem.services.push(object.to_owned());
    }
    problem
}

/// Whether the replica that is to leave its anonymous volumes has no node yet. It may still return to them.
fn awaits_node(state: &State, stack: &str, consequence: &Consequence) -> bool {
    let Consequence::LeftVolume { service, slot, .. } = consequence else { return false };
    state.slot_tasks(stack, service, *slot).filter(|task| task.is_replica()).all(|task| task.node.is_none())
}
