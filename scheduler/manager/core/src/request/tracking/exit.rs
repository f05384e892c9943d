//! Judges a request that waits for its containers to exit: an attached `up`.

use orch_spec::request::{ExitRule, Exits, Fault, RequestResult};

use super::Subject;
use super::judge::{Verdict, start_fault};
use crate::state::Task;
use crate::task::dependency;
use crate::task::prospect::{Cause, Prospect};

pub(super) fn judge(subject: Subject<'_>, rule: &ExitRule) -> Verdict {
    let state = subject.state;
    if let Some(code) = subject.open.exit_code.or_else(|| deciding_exit(subject, rule)) {
        // The client stops the others next. Their nodes may be starting them already, so that they would run after that.
        let is_about_to_start =
            |task: &Task| task.is_replica() && state.prospect(task) == Prospect::MayRun && task.status.note.is_empty();
        let result = RequestResult::Reached { exit_code: Some(code) };
        return if subject.tasks().any(is_about_to_start) { Verdict::Decided(code) } else { Verdict::Ended(result) };
    }

    if let Some(name) = &rule.from
        && rule.ends_on != Exits::Nothing
        && subject.service_tasks(name).all(|task| task.one_off)
    {
        let text = format!("service {name} has no container that runs now, so it has no exit code");
        return Verdict::Ended(RequestResult::Failed(vec![Fault::of_service(name, text)]));
    }

    for task in subject.tasks() {
        let is_awaited = rule.awaited.as_ref().is_none_or(|names| names.contains(&task.service));
        if is_awaited && (!state.prospect(task).has_ended() || rule.is_endless && task.is_replica()) {
            return Verdict::Waiting { awaited: Some(task.id.clone()), has_limit: false };
        }
    }

    // The service that decides was stopped. That does not count as a success.
    let deciding = subject.tasks().filter(|task| rule.from.as_ref() == Some(&task.service) && counts(subject, task));
    let deciding =
        deciding.filter(|task| !matches!(state.prospect(task), Prospect::Never(Cause::Unwanted | Cause::Blocked)));
    let exit_code = deciding.filter_map(|task| task.status.exit_code).find(|code| *code != 0);

    let mut wanted = subject.tasks().filter(|task| task.is_replica() && !task.is_kept_stopped());
    let fault = wanted.find_map(|task| start_fault(task, state.prospect(task)));
    Verdict::Ended(match (exit_code, fault) {
        (None, Some(fault)) => RequestResult::Failed(vec![fault]),
        _ => RequestResult::Reached { exit_code },
    })
}

/// The code of an exit that ends the request while others run.
fn deciding_exit(subject: Subject<'_>, rule: &ExitRule) -> Option<i32> {
    let state = subject.state;
    if rule.ends_on == Exits::Nothing {
        return None;
    }
    let stack = state.stacks.get(&subject.open.targets.stack)?;
    let awaited = dependency::awaited(stack.services.values().map(|service| &*state.revision(service.revision).spec));
    subject.tasks().filter(|task| counts(subject, task)).find_map(|task| {
        let code = match state.prospect(task) {
            Prospect::Finished(code) => code.unwrap_or(1),
            Prospect::Never(Cause::Failed) => task.status.error_code.unwrap_or(1),
            Prospect::Never(Cause::Blocked | Cause::BlockedRestart | Cause::ClosedNode | Cause::Unwanted) => 1,
            Prospect::Runs | Prospect::MayRun | Prospect::Retries | Prospect::Waits(_) => return None,
        };
        rule.ends_with(&task.service, code, awaited.contains(task.service.as_str())).then_some(code)
    })
}

/// Whether the exit of a task is a result of the request. Containers that are replaced give none.
fn counts(subject: Subject<'_>, task: &Task) -> bool {
    task.is_replica()
        && subject
            .service(&task.service)
            .is_some_and(|service| task.generation >= service.generation || !service.is_rolling())
}
