//! The problem of a service that answers with server errors.

use std::collections::BTreeMap;

use orch_assignment::{Comparison, RouteAnswers};
use orch_notice as notice;

use super::cause::Origin;
use super::{Now, Problem, ProblemKind, release};
use crate::state::{Stack, State};

pub(super) fn problems(state: &State, stack: &Stack, now: Now) -> Vec<Problem> {
    let mut by_service: BTreeMap<&str, Vec<&RouteAnswers>> = BTreeMap::new();
    for answers in state.present_answers(&stack.name).filter(|answers| stack.services.contains_key(&answers.service)) {
        by_service.entry(&answers.service).or_default().push(answers);
    }
    by_service.values().filter_map(|answers| problem(state, answers, now)).collect()
}

/// `all`: what each node reports for each host of one service.
fn problem(state: &State, all: &[&RouteAnswers], now: Now) -> Option<Problem> {
    let worst = all.iter().max_by_key(|answers| (answers.error_percent, answers.comparison))?;
    let RouteAnswers { stack, service, host, .. } = worst;
    if worst.error_percent.is_none() && worst.comparison != Comparison::Worse {
        return None;
    }

    let origin =
        state.service_tasks(stack, service).find(|task| task.is_replica()).and_then(|task| state.origin(task, now));
    let cause = origin.as_ref().map(|origin| format!("; {origin}")).unwrap_or_default();
    let notice = match worst.error_percent {
        Some(percent) => notice::server_errors(&service, &stack, &percent, &host, &cause),
        None => notice::new_server_errors(&service, &stack, &host, &cause),
    };
    let mut problem = Problem::of_service(ProblemKind::ServerErrors, stack, service, notice);
    problem.since = all.iter().filter_map(|answers| answers.since).min();

    match (&origin, all.iter().filter_map(|answers| answers.culprit).min()) {
        (Some(Origin::Service { symptom, .. }), _) => problem.note_node(symptom),
        (None, Some(index)) if !state.have_other_cause(worst) => release::name_recent(state, &mut problem, Some(index)),
        (Some(Origin::BrokenPath { .. }) | None, _) => {}
    }
    Some(problem)
}
