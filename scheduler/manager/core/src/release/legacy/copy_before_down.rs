//! In 0.4, the leader copied all of a stack's data before a `down -v`. It still does so for the nodes of that version.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use orch_assignment::NodeFacts;
use orch_spec::request::{Effect, Services};
use orch_spec::snapshot::Cause;

use crate::answer::Answer;
use crate::log::command::{Command, Naming};
use crate::operation::Verb;
use crate::rules::Level;
use crate::state::{StackSnapshot, State, Task};

/// How long no number of `down -v` pushes out the snapshots of [`likely_real_data`], milliseconds.
const REAL_DATA_MS: u64 = 7 * 24 * 3_600_000;

/// The oldest and the largest snapshot of `down -v` from the week before the newest. A script may repeat `up` and `down -v`, and only the
/// first round has real data. The size alone does not show that, because a new database can be larger than one in use.
pub(in crate::release) fn likely_real_data<'s>(spared: &[&'s StackSnapshot]) -> Vec<&'s StackSnapshot> {
    let downs: Vec<&StackSnapshot> = spared.iter().copied().filter(|snapshot| snapshot.is_of_down()).collect();
    let newest = downs.iter().max_by_key(|down| down.named).map_or(0, |down| down.created_at);
    let recent = downs.iter().copied().filter(|down| newest.saturating_sub(down.created_at) < REAL_DATA_MS);

    let oldest = recent.clone().min_by_key(|down| down.named);
    let largest = recent.max_by_key(|down| (bytes_of(down), Reverse(down.named)));
    oldest.into_iter().chain(largest).collect()
}

fn bytes_of(snapshot: &StackSnapshot) -> u64 {
    snapshot.parts.iter().filter_map(|part| part.size).map(|size| size.bytes).sum()
}

fn is_down_of_all(command: &Command) -> bool {
    match command {
        Command::RemoveStack(down) => down.services.is_empty(),
        Command::Change { change, .. } => {
            matches!(change.effect, Effect::Down(_)) && change.selection.services == Services::All
        }
        _ => false,
    }
}

impl State {
    /// Whether the snapshot of a stack's `down -v` must be a copy, because a manager or a node with its data cannot move it there.
    pub fn copies_before_down(&self, stack: &str) -> bool {
        if self.predates(Level::V0_5) {
            return true;
        }

        let parts = self.stack_with_volumes(stack, 0).map(|snapshot| snapshot.parts).unwrap_or_default();
        let mut nodes = parts.iter().filter_map(|part| self.nodes.get(&part.node));
        nodes.any(|node| !node.has_ability(NodeFacts::SAVED_REMOVALS))
    }

    /// Records in the snapshot before a `down -v SERVICE` or `rm -v` which of its parts the command has left in place.
    pub(in crate::release) fn note_removed_parts(&mut self, command: &Command, answer: &Answer) {
        let Some(name) = self.protected_stack(command) else { return };
        let Some(targets) = &answer.targets else { return };
        let Some(id) = self.fresh_snapshot_of_down(&name) else { return };
        let Some(snapshot) = self.snapshots.get_mut(&id).filter(|copy| !copy.has_moved_volumes()) else { return };

        let mut staying = BTreeSet::new();
        for part in &snapshot.parts {
            let loses_service = part.anonymous().is_some_and(|(service, ..)| {
                let mut removals = answer.plan.unordered().filter(|operation| operation.verb == Verb::Remove);
                targets.services.contains(service) || removals.any(|operation| operation.service == service)
            });
            if !is_down_of_all(command) && !targets.volumes.contains(&part.name) && !loses_service {
                staying.insert(part.key.clone());
            }
        }

        if let Some(earlier) = &snapshot.unremoved {
            staying.retain(|key| earlier.contains(key));
        }
        snapshot.unremoved = Some(staying);
    }

    /// The name of the snapshot before a `down -v` or `rm -v` with this plan; `None` = it removes no data that a snapshot can have.
    pub fn naming_before_down(&self, name: &str, plan: &Answer, now_ms: u64) -> Option<Naming> {
        let down = self.stack_before_down(name);
        let stack = down.as_ref().or(self.stacks.get(name))?;
        // An earlier `down -v` has taken the snapshot.
        if stack.removing.is_some_and(|removing| removing.volumes) {
            return None;
        }

        let removals = plan.plan.unordered().filter(|operation| operation.verb == Verb::Remove);
        let removed: Vec<_> = removals.filter_map(|removal| self.tasks.get(removal.task.as_ref()?)).collect();
        let targets = plan.targets.as_ref();
        let loses_data = self.parts_of(stack).iter().any(|part| {
            targets.is_some_and(|targets| targets.volumes.contains(&part.name))
                || part.anonymous().is_some_and(|(service, slot, _)| {
                    let is_owner = |task: &&Task| !task.one_off && task.service == service && task.slot == slot;
                    targets.is_some_and(|targets| targets.services.contains(service)) || removed.iter().any(is_owner)
                })
        });

        loses_data.then(|| Naming {
            name: Some(self.name_for_removal(name, now_ms)),
            cause: Cause::Up,
            force: false,
            unremoved: None,
        })
    }
}
