//! The users of secrets and configs that lack their present contents.

use orch_notice as notice;

use super::{Problem, ProblemKind, legacy};
use crate::plan::StackPart;
use crate::state::{Stack, State};

pub(super) fn problems(state: &State, stack: &Stack) -> Vec<Problem> {
    // The copy of a verification runs on the secrets of its backup.
    let is_passing_copy = stack.data.copy.is_some() && stack.data.expires_at.is_some();
    if is_passing_copy || legacy::ignores_outdated_contents(state) {
        return Vec::new();
    }

    let mut problems: Vec<Problem> = Vec::new();
    for ((kind, name), user) in state.object_uses(stack).into_iter().filter(|(_, user)| user.is_outdated) {
        let word = kind.as_str();
        let (subject, services) = match user.part {
            StackPart::Service(service) => (format!("service {service} of stack {} lacks", stack.name), vec![service]),
            StackPart::Backups => (format!("the backups of stack {} lack", stack.name), Vec::new()),
            StackPart::Run(_) | StackPart::Down => continue,
        };
        let notice = notice::content_outdated(&subject, &word, &name);
        let object = services.first().unwrap_or(&stack.name);

        // One problem for each user: they would share their key.
        match problems.iter_mut().find(|known| known.object == *object) {
            Some(known) => known.message = format!("{}; {notice}", known.message),
            None => {
                let problem = Problem::new(ProblemKind::OutdatedContent, &stack.name, object, notice);
                problems.push(Problem { services, ..problem });
            }
        }
    }
    problems
}
