//! The problem of a service that answers with server errors.

use std::collections::BTreeMap;

use orch_assignment::{Comparison, RouteAnswers};

use super::{Problem, ProblemKind, release};
use crate::release::answers::describe_worse;
use crate::state::{Stack, State};

pub(super) fn problems(state: &State, stack: &Stack) -> Vec<Problem> {
    let mut by_service: BTreeMap<&str, Vec<&RouteAnswers>> = BTreeMap::new();
    for answers in state.present_answers(&stack.name).filter(|answers| stack.services.contains_key(&answers.service)) {
        by_service.entry(&answers.service).or_default().push(answers);
    }

    let mut problems = Vec::new();
    let mut with_culprit = Vec::new();
    for answers in by_service.values() {
        let Some(problem) = problem(answers) else { continue };
        match answers.iter().filter_map(|answers| answers.culprit).min() {
            Some(index) => with_culprit.push((problem, Some(index))),
            None => problems.push(problem),
        }
    }
    problems.extend(release::name_recent(state, stack, with_culprit));
    problems
}

/// `all`: what each node reports for each host of one service.
fn problem(all: &[&RouteAnswers]) -> Option<Problem> {
    let worst = all.iter().max_by_key(|answers| (answers.error_percent, answers.comparison))?;
    let what = match worst.error_percent {
        Some(percent) => format!("answers {percent} % of the requests for {} with server errors (5xx)", worst.host),
        None if worst.comparison == Comparison::Worse => describe_worse(worst),
        None => return None,
    };

    let problem = Problem::of_service(ProblemKind::ServerErrors, &worst.stack, &worst.service, &what);
    Some(Problem { since: all.iter().filter_map(|answers| answers.since).min(), ..problem })
}
