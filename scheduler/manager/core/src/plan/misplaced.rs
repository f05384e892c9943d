//! Unchanged tasks on nodes that no longer match the service's placement settings.
//!
//! Nothing is planned here: [`relocate`](crate::settle::relocate) replaces such tasks, whether the file or the node has changed. But the plan must
//! mention it.

use orch_notice::{self as notice, Notice};
use orch_spec::id::{NodeId, TaskId};

use super::Verb;
use super::desired::DesiredService;
use super::draft::Draft;
use crate::task::place::{self, MountedFolder, NodeCheck, Obstacle, stops_on_unsuitable_node};

/// Adds an operation for each kept task that will be replaced on another node, and a warning if no node can take it.
pub(super) fn report_relocations(draft: &mut Draft<'_>, desired: &DesiredService<'_>, kept: &[TaskId]) {
    if !draft.state.places_tasks() || desired.keep {
        return;
    }

    let state = draft.state;
    let revision = draft.revision(desired.revision);
    let mut moves = Vec::new();
    let mut stuck = None;
    let mut check: Option<NodeCheck<'_>> = None;
    for task in kept.iter().filter_map(|id| draft.task(id)).filter(|task| task.is_wanted()) {
        let Some((home, node)) = task.node.as_ref().and_then(|home| state.nodes.get_key_value(home)) else { continue };
        let Some(missed) = place::unmet(state, &revision.spec, home, node) else { continue };

        let check = check.get_or_insert_with(|| NodeCheck::with(state, task, revision));
        if state.nodes.iter().any(|(id, node)| id != home && check.obstacle(id, node, None).is_none()) {
            moves.push((task.id.clone(), format!("{} {}", name(node, home), missed.on_one())));
        } else {
            stuck = Some((missed, home));
        }
    }

    for (task, cause) in moves {
        draft.task_operation(Verb::Recreate, &task, cause);
    }
    if let Some((missed, home)) = stuck {
        draft.warn(no_other_node(draft, desired, &missed, home));
    }
}

/// Says why the tasks on `home` cannot move, and what becomes of them.
fn no_other_node(draft: &Draft<'_>, desired: &DesiredService<'_>, missed: &Obstacle, home: &NodeId) -> Notice {
    let state = draft.state;
    let revision = draft.revision(desired.revision);
    let service = desired.service;
    let result = if stops_on_unsuitable_node(state, &revision.spec) { "stop" } else { "stay where they are" };

    if let Some(volume) =
        place::local_volumes(state, revision).find(|name| state.volumes[*name].pinned.as_ref() == Some(home))
    {
        let node = state.hostname(home);
        let missed = missed.on_one();
        return notice::volume_on_unsuitable_node(&service, &volume, &node, &missed, &result);
    }

    let folders = state.mounted_folders(&draft.stack.name, service, revision);
    let only_here = folders.iter().find(|folder| !folder.is_included && state.is_only_on(folder, home));
    if let Some(MountedFolder { path, .. }) = only_here {
        let node = state.hostname(home);
        let missed = missed.on_one();
        return notice::folder_on_unsuitable_node(&service, &path, &node, &missed, &result);
    }

    let wish = match missed {
        Obstacle::Constraint(constraint) => format!("meets `{constraint}` and"),
        _ => "of its platform".to_owned(),
    };
    notice::no_suitable_node(&service, &wish, &result)
}

fn name(node: &crate::state::Node, id: &NodeId) -> String {
    if node.facts.hostname.is_empty() { id.0.clone() } else { node.facts.hostname.clone() }
}
