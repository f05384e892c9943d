//! Where the file of a stack comes from. A stack has only its name, so two projects can meet in one stack, and one project can get two.

use orch_notice as notice;
use orch_spec::model::StackSpec;
use orch_spec::request::{is_same_repository, project_folder};

use super::legacy;
use crate::log::command::UpOptions;
use crate::plan::draft::Draft;
use crate::state::{Stack, State};

/// Records the files of a plan, and warns if they may be those of another project. `options`: those of an `up`.
pub(super) fn record(draft: &mut Draft<'_>, spec: &StackSpec, files: &[String], options: Option<&UpOptions>) {
    let state = draft.state;
    if legacy::knows_no_repositories(state) {
        draft.warnings.extend(legacy::warning_of_other_file(&draft.stack, files));
        draft.stack.files = files.to_vec();
        return;
    }

    if may_be_of_other_project(&draft.stack, files, options) {
        draft.warn(notice::stack_from_other_file(&spec.name, &draft.stack.files.join(", ")));
    }
    if options.is_some_and(|options| options.is_named_by_file)
        && let Some(former) = former_name(state, &spec.name, files)
    {
        draft.warn(notice::stack_renamed(&spec.name, &former));
    }

    if let Some(options) = options {
        draft.stack.repository.clone_from(&options.repository);
    }
    draft.stack.files = files.to_vec();
}

fn may_be_of_other_project(stack: &Stack, files: &[String], options: Option<&UpOptions>) -> bool {
    if stack.files.is_empty() || project_folder(&stack.files) == project_folder(files) {
        return false;
    }

    let Some(options) = options else { return stack.repository.is_none() };
    // CI and a laptop deploy one repository from different paths.
    let repositories = stack.repository.as_ref().zip(options.repository.as_ref());
    !repositories.is_some_and(|(former, present)| is_same_repository(former, present))
        && options.has_former_file != Some(false)
}

/// The stack that has the volumes of these files, if they make a new one now.
fn former_name<'s>(state: &'s State, name: &str, files: &[String]) -> Option<&'s String> {
    if state.stacks.contains_key(name) || state.releases.contains_key(name) {
        return None;
    }

    let deployed = state.stacks.iter().map(|(name, stack)| (name, &stack.files, &stack.data));
    let down = state.releases.iter().map(|(name, releases)| (name, &releases.files, &releases.data));
    for (other, its_files, data) in deployed.chain(down) {
        let is_lasting_original = data.copy.is_none() && data.expires_at.is_none();
        if its_files.first() == files.first()
            && is_lasting_original
            && state.volumes.values().any(|volume| volume.stack == *other)
        {
            return Some(other);
        }
    }
    None
}
