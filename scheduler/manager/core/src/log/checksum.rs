//! A checksum of the state at fixed log indexes, with which raft replicas compare their states.
//!
//! A large state is summed part by part, one part each time: the cost does not grow with the number of tasks, nothing is copied, and all
//! parts are compared in turn. The part depends only on the index and the state.
//!
//! The texts of warnings and the consequences are not summed. Managers that have applied the same entries with different versions may hold
//! different words, or know fewer of their fields.

use std::borrow::Cow;
use std::ops::Bound;

use orch_spec::id::TaskId;
use serde::Serialize;

use crate::state::identity::id_prefix;
use crate::state::{Event, Releases, StackSnapshot, State};

/// The state is summed at every 128th index.
pub const CHECKSUM_INTERVAL: u64 = 128;
/// Identifies the source of the state machine. Another build may word its messages differently, and the state holds some of them.
pub const SOURCE_FINGERPRINT: &str = env!("SOURCE_FINGERPRINT");
/// Approximate number of tasks in a part.
const TASKS_PER_PART: usize = 256;
/// Maximum number of parts.
const MAX_PARTS: usize = 1 << 15;
/// Parts of the event and request lists, which are bounded but larger than a small state. They are also summed in turn.
const LIST_PIECES: u64 = 32;

/// A checksum in progress.
struct Sum {
    sum: u32,
    buffer: Vec<u8>,
    /// The current part, of `parts`.
    part: usize,
    parts: usize,
    /// Single values met so far: each belongs to one part.
    singles: usize,
}

impl Sum {
    fn add(&mut self, value: &impl Serialize) {
        self.buffer.clear();
        serde_json::to_writer(&mut self.buffer, value).expect("types with text keys and finite numbers serialise");
        self.sum = crc32c::crc32c_append(self.sum, &self.buffer);
    }

    /// Adds the items of the current part.
    fn add_items(&mut self, all: impl IntoIterator<Item: Serialize>) {
        for item in all.into_iter().skip(self.part).step_by(self.parts) {
            self.add(&item);
        }
    }

    /// The range of task ids in the current part, by prefix, so that other tasks are not visited.
    fn ids(&self) -> (Bound<TaskId>, Bound<TaskId>) {
        let step = MAX_PARTS / self.parts;
        let at = |part: usize| TaskId::from(id_prefix(part * step));
        let from = if self.part == 0 { Bound::Unbounded } else { Bound::Included(at(self.part)) };
        let to = if self.part + 1 == self.parts { Bound::Unbounded } else { Bound::Excluded(at(self.part + 1)) };
        (from, to)
    }

    /// Adds a single value if it belongs to the current part.
    fn add_single(&mut self, value: &impl Serialize) {
        if self.singles % self.parts == self.part {
            self.add(value);
        }
        self.singles += 1;
    }
}

impl State {
    /// The checksum of one part of the state; `None` except at every [`CHECKSUM_INTERVAL`]th index, and with a single manager.
    pub fn sum(&self) -> Option<u32> {
        if self.members.managers.len() < 2 || !self.index.is_multiple_of(CHECKSUM_INTERVAL) {
            return None;
        }
        // Exhaustive, so that a new field cannot be forgotten.
        let Self {
            index,
            cluster,
            task_sequence,
            revision_sequence,
            stacks,
            revisions,
            tasks,
            names,
            successors,
            networks,
            volumes,
            secrets,
            configs,
            nodes,
            members,
            security,
            removed_nodes,
            cluster_settings,
            encryption,
            platforms,
            unplaced,
            draining_tasks,
            vni_cursor,
            mesh_changed,
            time,
            timers,
            backups,
            snapshots,
            restores,
            paused_schedules,
            stack_backups,
            kept_binds,
            folders,
            places,
            host_names,
            grants,
            ingress,
            trust,
            notifications,
            unconfirmed: _,
            requests,
            tracked,
            releases,
            quieted,
            removals,
            unwritten,
            versions,
            events,
        } = self;
        let records = tasks.len() + networks.len() + volumes.len() + nodes.len();
        let parts = (records / TASKS_PER_PART).max(1).next_power_of_two().min(MAX_PARTS);
        let part = usize::try_from(index / CHECKSUM_INTERVAL % parts as u64).expect("fewer parts than tasks");
        let mut sum = Sum { sum: 0, buffer: Vec::new(), part, parts, singles: 0 };
        sum.add(&(index, cluster, task_sequence, revision_sequence, vni_cursor, mesh_changed, time));
        sum.add(&(members, cluster_settings, tasks.len(), names.len(), successors.len()));
        sum.add_items(stacks);
        sum.add_items(revisions);
        for item in tasks.range(sum.ids()) {
            sum.add(&(item, names.get(&item.1.container_name)));
        }
        for item in successors.range(sum.ids()) {
            sum.add(&item);
        }
        sum.add_items(networks);
        sum.add_items(volumes);
        sum.add_items(snapshots.iter().map(|(id, snapshot)| (id, without_warnings(snapshot))));
        sum.add_items(restores);
        sum.add_items(paused_schedules);
        sum.add_items(stack_backups);
        sum.add_items(kept_binds);
        sum.add_items(folders);
        sum.add_items(places);
        sum.add_items(host_names);
        sum.add_items(grants);
        sum.add_items(tracked);
        sum.add_items(releases.iter().map(|(stack, releases)| (stack, without_consequences(releases))));
        sum.add_items(quieted);
        sum.add_items(removals);
        sum.add_items(unwritten);
        sum.add_items(versions);
        sum.add_items(notifications);
        sum.add_items(secrets);
        sum.add_items(configs);
        sum.add_items(nodes.iter());
        sum.add_items(platforms);
        sum.add_single(security);
        sum.add_single(encryption);
        sum.add_single(removed_nodes);
        sum.add_single(ingress);
        sum.add_single(trust);
        sum.add_single(unplaced);
        sum.add_single(draining_tasks);
        sum.add_single(timers);
        sum.add_single(backups);
        let piece = index / CHECKSUM_INTERVAL % LIST_PIECES;
        sum.add(&(requests.len(), events.len()));
        sum.add(&requests.piece(piece, LIST_PIECES));
        // All events since the last checksum, and the older ones of the current piece.
        let summed = |event: &&Event| {
            event.index + CHECKSUM_INTERVAL > *index || event.index / CHECKSUM_INTERVAL % LIST_PIECES == piece
        };
        for event in events.since(0).filter(summed) {
            sum.add(&without_warning_text(event));
        }
        Some(sum.sum)
    }
}

fn without_warnings(snapshot: &StackSnapshot) -> Cow<'_, StackSnapshot> {
    let mut snapshot = Cow::Borrowed(snapshot);
    if snapshot.restored.is_some()
        && let Some(restored) = &mut snapshot.to_mut().restored
    {
        restored.warnings.clear();
    }
    snapshot
}

fn without_consequences(releases: &Releases) -> Cow<'_, Releases> {
    let mut releases = Cow::Borrowed(releases);
    if releases.kept.iter().any(|release| !release.consequences.is_empty()) {
        for release in &mut releases.to_mut().kept {
            release.consequences.clear();
        }
    }
    releases
}

/// An automatic rollback has no client to answer, so its warnings become events.
fn without_warning_text(event: &Event) -> Cow<'_, Event> {
    if event.action != "warning" {
        return Cow::Borrowed(event);
    }
    Cow::Owned(Event { attributes: Vec::new(), ..event.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Task;
    use crate::state::{Member, MemberRole, RestoreSummary};

    /// A state with two managers and this number of tasks.
    fn of(tasks: u32) -> State {
        let mut state = State::new("c");
        for id in 1..=2 {
            let member =
                Member { node: format!("n{id}").as_str().into(), address: String::new(), role: MemberRole::Voter };
            state.members.managers.insert(id, member);
        }
        for number in 0..tasks {
            let id = crate::state::identity::task_id("c", 1, number.into());
            state.tasks.get_or_insert_with(&id, Task::default).id = id.clone();
        }
        state
    }

    #[test]
    fn every_difference_between_states_reaches_a_checksum() {
        let (one, mut other) = (of(5_000), of(5_000));
        other.tasks.values_mut().nth(3_333).expect("there are more").slot = 9;
        let differ = |one: &State, other: &State| {
            let at = |state: &State, index| State { index, ..state.clone() }.sum().expect("it is summed there");
            (1..=32).filter(|turn| at(one, turn * CHECKSUM_INTERVAL) != at(other, turn * CHECKSUM_INTERVAL)).count()
        };
        assert_eq!(differ(&one, &one.clone()), 0);
        assert_eq!(differ(&one, &other), 1, "one of 32 parts differs");
        let other = State { removed_nodes: ["gone".into()].into(), ..one.clone() };
        assert_eq!(differ(&one, &other), 1);
        let mut other = one.clone();
        other.events.push(Event { index: 5, ..Event::default() });
        assert_eq!(differ(&one, &other), 32, "an additional event is detected at once");
        let mut same_count = one.clone();
        same_count.events.push(Event { index: 5, id: "t".to_owned(), ..Event::default() });
        assert_eq!(differ(&same_count, &other), 2, "a different event: when it is new, and in its piece");
        let asked = |number| {
            let mut state = one.clone();
            state.requests.note(number, 0, &crate::answer::Answer::default(), Vec::new());
            state
        };
        assert_eq!(differ(&asked(7), &one), 32);
        assert!((1..=2).contains(&differ(&asked(7), &asked(u64::MAX))));
        let other = State { time: 1, ..one.clone() };
        assert_eq!(differ(&one, &other), 32);
    }

    #[test]
    fn words_of_warnings_and_notes_reach_no_checksum() {
        let sums = |warning: &str, notes: &[&str]| -> Vec<Option<u32>> {
            let notes = notes.iter().map(|note| orch_notice::Notice::relayed(*note)).collect();
            let answer = crate::answer::Answer { notes, ..Default::default() };
            let mut state = of(0);
            state.requests.note(7, 0, &answer, vec![orch_notice::Notice::relayed(warning)]);
            state.requests.keep_plan(7, &answer);

            let restored = Some(RestoreSummary {
                warnings: vec![orch_notice::Notice::relayed(warning)],
                ..RestoreSummary::default()
            });
            state.snapshots.insert("s".to_owned(), StackSnapshot { restored, ..StackSnapshot::default() });
            let attributes = vec![("message".into(), warning.to_owned())];
            state.events.push(Event { action: "warning".into(), attributes, ..Event::default() });

            (1..=LIST_PIECES).map(|turn| State { index: turn * CHECKSUM_INTERVAL, ..state.clone() }.sum()).collect()
        };
        assert_eq!(sums("in these words", &[]), sums("in other words", &["a new note"]));
    }

    #[test]
    fn state_is_summed_only_at_fixed_indexes_and_with_several_managers() {
        let mut state = State { index: CHECKSUM_INTERVAL, ..of(0) };
        assert!(state.sum().is_some());
        state.index += 1;
        assert_eq!(state.sum(), None);
        state.index = 2 * CHECKSUM_INTERVAL;
        state.members.managers.remove(&2);
        assert_eq!(state.sum(), None);
    }
}
