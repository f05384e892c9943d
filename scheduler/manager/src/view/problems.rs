//! The list of problems: those that [`State::problems`] finds, and those of routes and published ports. A pure function, like that one.

use std::collections::{BTreeMap, BTreeSet};

use orch_api::status::ProblemView;
use orch_certificate::Certificate;
use orch_core::{Now, Problem, ProblemKind, ServedRoute, ServiceRef, State};
use orch_notice as notice;
use orch_spec::id::NodeId;
use orch_spec::ingress::Tls;

use crate::view::ingress;
use crate::view::snapshot::time;
use crate::view::unpublished;

/// A certificate is a problem with less than this part of its life left: its renewal, which begins at a third, keeps failing.
const LAST_PART_OF_LIFE: u64 = 6;

/// All problems, the most urgent first. `faults`: the nodes that cannot store anything, each with the reason.
pub(crate) fn all(state: &State, now: Now, faults: &BTreeMap<NodeId, String>) -> Vec<Problem> {
    let mut problems = state.problems(now);
    for (node, why) in faults.iter().filter_map(|(id, why)| Some((state.nodes.get(id)?, why))) {
        let name = &node.facts.hostname;
        let problem = Problem::new(ProblemKind::NodeDown, "", name, notice::node_cannot_store(&name, &why));
        match problems.iter_mut().find(|known| known.key() == problem.key()) {
            Some(down) => *down = Problem { since: down.since, is_planned: down.is_planned, ..problem },
            None => problems.push(problem),
        }
    }

    for problem in unreachable_services(state) {
        if !problems.iter().any(|known| known.goes_on_as(&problem)) {
            problems.push(problem);
        }
    }

    let mut hosts = BTreeSet::new();
    for served in state.routes().filter(|served| served.route.tls != Tls::None) {
        if hosts.insert((served.stack, &served.route.host)) {
            problems.extend(certificate(state, &served, now));
        }
    }

    problems.sort_by(|one, other| (one.kind, &one.stack, &one.object).cmp(&(other.kind, &other.stack, &other.object)));
    problems
}

/// Services that clients cannot reach by a route or a published port, however well their containers are.
fn unreachable_services(state: &State) -> Vec<Problem> {
    let mut problems = Vec::new();
    for route in ingress::routes(state, state.routes()) {
        problems.extend(unreachable(state, ServiceRef { stack: &route.stack, name: &route.service }, &route.problems));
    }
    for stack in state.stacks.values() {
        for (name, service) in &stack.services {
            let reasons = unpublished::of_service(state, service);
            problems.extend(unreachable(state, ServiceRef { stack: &stack.name, name }, &reasons));
        }
    }
    problems
}

/// The problem of a service that runs, with the first of these reasons.
fn unreachable(state: &State, service: ServiceRef<'_>, reasons: &[String]) -> Option<Problem> {
    let why = reasons.first()?;
    if !state.service_tasks(service.stack, service.name).any(|task| task.is_replica() && task.has_process()) {
        return None;
    }

    let notice = notice::service_unreachable(&service.name, &service.stack, &why);
    Some(Problem::of_service(ProblemKind::ServiceUnavailable, service.stack, service.name, notice))
}

fn certificate(state: &State, served: &ServedRoute<'_>, now: Now) -> Option<Problem> {
    let host = &served.route.host;
    let view = ingress::certificate(state, served);
    let life = match served.own_certificate() {
        Some(pair) => Certificate::read(&pair).ok().map(|read| (read.not_before, read.not_after)),
        None => {
            state.ingress.certificates.get(host)?.issued.as_ref().map(|issued| (issued.issued_at, issued.not_after))
        }
    };
    let last_part = life.map(|(from, until)| until - until.saturating_sub(from) / LAST_PART_OF_LIFE);

    let error = if view.error.is_empty() { String::new() } else { format!(": {}", view.error) };
    let is_own_and_unusable = served.own_certificate().is_some() && !view.error.is_empty();
    let notice = match (life, last_part) {
        _ if is_own_and_unusable => notice::certificate_unusable(&host, &error),
        (Some((_, until)), _) if until <= now.wall => notice::certificate_expired(&host, &error),
        (Some((_, until)), Some(from)) if from <= now.wall => notice::certificate_expires(&host, &time(until), &error),
        (None, _) if !view.error.is_empty() => notice::certificate_missing(&host, &error),
        _ => return None,
    };

    let problem = Problem::new(ProblemKind::Certificate, served.stack, host, notice);
    let since = last_part.filter(|from| *from <= now.wall);
    Some(Problem { since, services: vec![served.service.to_owned()], ..problem })
}

/// The problem that only a manager without a leader knows of. `refusal`: why it cannot connect to another node.
pub(crate) fn no_leader(refusal: Option<String>) -> Problem {
    let mut problem = Problem::new(ProblemKind::QuorumAtRisk, "", "cluster", notice::no_leader());
    problem.message.extend(refusal.map(|refusal| format!("; {refusal}")));
    problem
}

/// A problem as clients and receivers get it.
pub(crate) fn view(problem: &Problem) -> ProblemView {
    ProblemView {
        kind: problem.kind.as_str().to_owned(),
        stack: problem.stack.clone(),
        object: problem.object.clone(),
        services: problem.services.clone(),
        since: problem.since.map(|ms| time(ms - ms % 1000)),
        message: problem.message.clone(),
        hint: problem.hint.clone(),
    }
}
