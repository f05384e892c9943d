//! Requests under former rules, and the step from one level of rules to the next.

use orch_notice::Notice;

pub(super) use crate::admission::legacy::{drop_ended_consequences, has_no_verdicts};
use crate::answer::Changes;
use crate::log::command::{ChangeObject, Command};
use crate::moment::Moment;
use crate::plan::{self, ObjectUser, StackPart};
use crate::rules::Level;
use crate::settle::Settling;
use crate::state::{ServiceRef, State};

/// Brings a state up to the rules that an entry has just put in force. `before`: the newest rule until then.
pub(super) fn adopt_new_rules(state: &mut State, before: u32, moment: Moment, changes: &mut Changes) {
    let newest = state.members.rules;
    let is_new = |level: Level| before < level.number() && level.number() <= newest;

    if is_new(Level::V0_3) {
        plan::drop_labels_from_digests(state);
        state.begin_releases(moment);
    }
    if is_new(Level::V0_4) {
        state.begin_grants();
    }
    if is_new(Level::V0_5) {
        state.begin_host_names();
    }
    if is_new(Level::V0_1) && state.has_swarm_defaults() {
        state.keep_ended_tasks();
        changes.stacks.extend(state.stacks.keys().cloned());
    }

    // New rules change what tasks wait for. The logs of versions without releases must replay without this step.
    if newest != before && !state.predates(Level::V0_3) {
        let stacks: Vec<String> = state.stacks.keys().cloned().collect();
        let mut settling = Settling::new(state, moment, changes);
        for stack in &stacks {
            settling.mark_stack(stack);
        }
        settling.mark_placement();
        settling.run();
    }
}

/// Before 0.1, events and updates did not name who had asked for them.
pub(super) fn names_no_initiators(state: &State) -> bool {
    state.predates(Level::V0_1)
}

/// Before 0.3, a request got no record, and its client judged the result.
pub(super) fn tracks_no_requests(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, the number of nodes had no limit.
pub(super) fn admits_any_number_of_nodes(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, the state was settled after each timer, and not once for all that are due.
pub(super) fn settles_each_timer(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.1, a job ran only by `up`.
pub(super) fn has_no_runs(state: &State) -> bool {
    state.predates(Level::V0_1)
}

/// Before 0.3, the plan of a run was not checked against the limits of a bound client.
pub(super) fn starts_runs_without_limits(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.2, clients moved volumes, and the records did not say which copy had the data.
pub(super) fn moves_volumes_without_stamps(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.3, a move took all volumes that services mount together, also those on other nodes.
pub(super) fn moves_volumes_from_all_nodes(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, a task waited for its replacement also if that waited for the copy of their volume.
pub(super) fn ignores_pending_copies(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.4, the answer to a repeated request had no plan.
pub(super) fn repeats_no_plan(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.3, the answer to a repeated request had no warnings.
pub(super) fn repeats_no_warnings(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.4, a stack from the backup of another cluster took automatic updates at once.
pub(super) fn updates_restored_stacks(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, only services used a secret or config.
pub(super) fn objects_know_only_services(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, each new content of a secret or config planned all of its services, and the same content none.
pub(super) fn renew_services(
    state: &mut State,
    moment: Moment,
    command: &Command,
    request: &ChangeObject,
    is_new: bool,
    changes: &mut Changes,
) -> Vec<Notice> {
    if !is_new {
        return Vec::new();
    }

    let mut warnings = Vec::new();
    for ObjectUser { stack, part, .. } in state.object_users(request.kind, &request.name) {
        if let StackPart::Service(name) = &part {
            warnings.extend(state.renew_service(moment, command, ServiceRef { stack: &stack, name }, request, changes));
        }
    }
    warnings
}
