//! Deduplication of requests.
//!
//! When a leader dies after it has proposed a request, the answer is lost and the sender cannot know whether the request was applied. It
//! sends the request again with the same number. If the log then contains it twice, the second entry finds the number here and changes
//! nothing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use orch_notice::Notice;
use orch_spec::id::TaskId;
use serde::{Deserialize, Serialize};

use crate::answer::{Answer, Repeated, Targets};
use crate::operation::{Operation, Plan};

/// How long a request is remembered, milliseconds. Senders retry for a few seconds.
const REQUEST_LIFETIME_MS: u64 = 60_000;
/// Maximum number of remembered requests, which bounds their share of a snapshot after a burst.
const MAX_REQUESTS: usize = 16_384;
/// Maximum number of [items](KeptPlan::size) in all kept plans: less than a megabyte, and enough for a new stack of a thousand services.
const MAX_PLAN_ITEMS: usize = 4096;

/// The requests applied recently.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Requests {
    /// Request number → its answer.
    done: BTreeMap<u64, Done>,
    /// Times and request numbers, oldest first.
    order: VecDeque<(u64, u64)>,
    /// The numbers of the requests whose plans are kept, each with the plan's size, oldest first.
    #[serde(skip_serializing_if = "VecDeque::is_empty")]
    plan_sizes: VecDeque<(u64, usize)>,
}

/// The part of the answer that the state does not contain otherwise.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Done {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    task: Option<TaskId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    v4: Option<Ipv4Addr>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    v6: Option<Ipv6Addr>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    run: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tracked: Option<u64>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    images: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<Notice>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    plan: Option<Arc<KeptPlan>>,
}

/// The parts of an answer that grow with the stack.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct KeptPlan {
    /// As [`Plan::operations`] lists them: each with the numbers, from 1, of the earlier ones that it waits for.
    operations: Vec<(Operation, Vec<u32>)>,
    settings: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    consequences: Vec<crate::consequence::Consequence>,
    notes: Vec<Notice>,
    targets: Option<Targets>,
    is_whole: bool,
}

impl KeptPlan {
    /// Counts items and not bytes, because two builds may word a cause differently and must keep the same plans.
    fn size(answer: &Answer) -> usize {
        let mut size = answer.plan.len() + answer.plan.settings.len() + answer.notes.len();
        size += answer.plan.consequences.len();
        if let Some(targets) = &answer.targets {
            size += 1 + targets.services.len() + targets.tasks.len() + targets.removals.len() + targets.volumes.len();
        }
        size
    }

    fn of(answer: &Answer) -> Self {
        let operations = answer.plan.operations().into_iter();
        Self {
            operations: operations.map(|(_, operation, waits)| (operation.clone(), waits)).collect(),
            settings: answer.plan.settings.clone(),
            consequences: answer.plan.consequences.clone(),
            notes: answer.notes.clone(),
            targets: answer.targets.clone(),
            is_whole: answer.is_whole,
        }
    }

    fn answer(&self) -> Answer {
        let mut plan = Plan::default();
        plan.settings.clone_from(&self.settings);
        plan.consequences.clone_from(&self.consequences);
        let mut ids = BTreeMap::new();
        for (number, (operation, waits)) in (1_u32..).zip(&self.operations) {
            let id = plan.add(operation.clone());
            for earlier in waits.iter().filter_map(|number| ids.get(number)) {
                plan.order(*earlier, id);
            }
            ids.insert(number, id);
        }
        Answer {
            plan,
            notes: self.notes.clone(),
            targets: self.targets.clone(),
            is_whole: self.is_whole,
            repeated: Some(Repeated::WithPlan),
            ..Answer::default()
        }
    }
}

impl Requests {
    /// The answer to an applied request; `None` = not applied.
    pub(crate) fn answer(&self, request: u64) -> Option<Answer> {
        let Done { task, v4, v6, run, tracked, images, warnings, plan } = self.done.get(&request)?.clone();
        let planned = match plan {
            Some(plan) => plan.answer(),
            None => Answer { repeated: Some(Repeated::WithoutPlan), ..Answer::default() },
        };
        Some(Answer { task, run, tracked, images, warnings, addresses: (v4, v6), ..planned })
    }

    pub(crate) fn contains(&self, request: u64) -> bool {
        self.done.contains_key(&request)
    }

    pub(crate) fn len(&self) -> usize {
        self.done.len()
    }

    /// One of several equal ranges of request numbers, which are evenly distributed, for the checksum.
    ///
    /// Warnings and plans are left out. Only the sender of a repeated request reads them, so they may differ between versions.
    pub(crate) fn piece(&self, piece: u64, pieces: u64) -> impl Serialize {
        let width = u64::MAX / pieces;
        let from = piece * width;
        let to = if piece + 1 == pieces { u64::MAX } else { (piece + 1) * width - 1 };

        let mut done = Vec::new();
        for (number, answer) in self.done.range(from..=to) {
            done.push((*number, Done { warnings: Vec::new(), plan: None, ..answer.clone() }));
        }

        let is_of = |(_, number): &&(u64, u64)| (from..=to).contains(number);
        let order: Vec<(u64, u64)> = self.order.iter().filter(is_of).copied().collect();
        (done, order)
    }

    /// Remembers a request and drops old ones. `now` is the log's time, milliseconds.
    pub(crate) fn note(&mut self, request: u64, now: u64, answer: &Answer, warnings: Vec<Notice>) {
        let (v4, v6) = answer.addresses;
        self.done.insert(
            request,
            Done {
                task: answer.task.clone(),
                v4,
                v6,
                run: answer.run.clone(),
                tracked: answer.tracked,
                images: answer.images.clone(),
                warnings,
                plan: None,
            },
        );
        self.order.push_back((now, request));
        while self.order.len() > MAX_REQUESTS
            || self.order.front().is_some_and(|(time, _)| time + REQUEST_LIFETIME_MS < now)
        {
            let Some((_, old)) = self.order.pop_front() else { break };
            self.done.remove(&old);
            if self.plan_sizes.front().is_some_and(|(number, _)| *number == old) {
                self.plan_sizes.pop_front();
            }
        }
    }

    /// Adds the plan to the request that was just noted. The plans of older requests make room for it.
    pub(crate) fn keep_plan(&mut self, request: u64, answer: &Answer) {
        let size = KeptPlan::size(answer);
        if size == 0 || size > MAX_PLAN_ITEMS {
            return;
        }
        let Some(done) = self.done.get_mut(&request) else { return };
        done.plan = Some(Arc::new(KeptPlan::of(answer)));
        self.plan_sizes.push_back((request, size));

        let mut total: usize = self.plan_sizes.iter().map(|(_, size)| size).sum();
        while total > MAX_PLAN_ITEMS
            && let Some((oldest, size)) = self.plan_sizes.pop_front()
        {
            total -= size;
            if let Some(done) = self.done.get_mut(&oldest) {
                done.plan = None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::NEWEST;
    use crate::{Command, Entry, NewVolume, State};

    #[test]
    fn repeated_request_gets_its_plan_only_under_the_newest_rules() {
        for (rules, repeated, plan) in
            [(27, Repeated::WithoutPlan, ""), (NEWEST, Repeated::WithPlan, "1 create volume v\n")]
        {
            let mut state = State::new("cluster".to_owned());
            state.members.rules = rules;
            let command = Command::CreateVolume(NewVolume { name: "v".to_owned(), ..NewVolume::default() });
            let entry = Entry { nonce: 1, request: Some(7), ..Entry::new(5, command) };
            assert_eq!(state.review_and_apply(&entry).result.unwrap().repeated, None);
            let stored = serde_json::to_string(&state.requests).unwrap();
            assert_eq!(stored.contains("plan"), rules == NEWEST, "{stored}");
            state.requests = serde_json::from_str(&stored).unwrap();
            let again = state.review_and_apply(&entry).result.unwrap();
            assert_eq!((again.repeated, again.plan.to_string().as_str()), (Some(repeated), plan));
        }
    }

    #[test]
    fn oldest_plans_make_room_and_expired_ones_leave_nothing() {
        let mut requests = Requests::default();
        let mut apply = |request, now, size| {
            let answer = Answer { notes: vec![Notice::relayed(""); size], ..Answer::default() };
            requests.note(request, now, &answer, Vec::new());
            requests.keep_plan(request, &answer);
            let has_plan = |number: &u64| requests.answer(*number).is_some_and(|it| !it.notes.is_empty());
            (Vec::from_iter((1..=5).filter(has_plan)), requests.plan_sizes.len())
        };
        assert_eq!(apply(1, 0, MAX_PLAN_ITEMS - 1), (vec![1], 1));
        assert_eq!(apply(2, 0, 1), (vec![1, 2], 2));
        assert_eq!(apply(3, 0, MAX_PLAN_ITEMS + 1), (vec![1, 2], 2), "a plan that cannot fit pushes out none");
        assert_eq!(apply(4, 0, 1), (vec![2, 4], 2));
        assert_eq!(apply(5, REQUEST_LIFETIME_MS + 1, 1), (vec![5], 1));
    }

    #[test]
    fn repeated_request_is_applied_once() {
        let mut state = State::new("cluster".to_owned());
        let make = Command::CreateVolume(NewVolume { name: "v".to_owned(), ..NewVolume::default() });
        let entry = |request, command: &Command| Entry { nonce: 1, request, ..Entry::new(5, command.clone()) };
        let done = |state: &mut State, request, command: &Command| {
            state.review_and_apply(&entry(request, command)).result.is_ok()
        };
        assert!(done(&mut state, Some(7), &make));
        assert!(done(&mut state, Some(7), &Command::RemoveVolume { name: "v".to_owned() }), "it was already applied");
        assert!(state.volumes.contains_key("v"), "its number is not applied again, whatever the command");
        assert!(done(&mut state, Some(8), &Command::RemoveVolume { name: "v".to_owned() }));
        assert!(done(&mut state, Some(7), &make));
        assert!(!state.volumes.contains_key("v"), "a late repetition changes nothing");
        assert!(!done(&mut state, Some(9), &Command::RemoveVolume { name: "v".to_owned() }), "a refused request");
        assert!(done(&mut state, None, &make));
        assert!(done(&mut state, Some(9), &Command::RemoveVolume { name: "v".to_owned() }), "can succeed later");
        assert_eq!(state.index, 7);
    }

    #[test]
    fn requests_are_remembered_for_a_minute_up_to_a_maximum() {
        let mut requests = Requests::default();
        requests.note(
            7,
            1000,
            &Answer { task: Some(TaskId::from("t")), ..Answer::default() },
            vec![Notice::relayed("careful")],
        );
        assert_eq!(requests.answer(7).unwrap().warnings, ["careful"]);
        assert_eq!(requests.answer(7).and_then(|answer| answer.task), Some(TaskId::from("t")));
        assert!(requests.answer(8).is_none());
        requests.note(8, 1000 + REQUEST_LIFETIME_MS, &Answer::default(), Vec::new());
        assert!(requests.answer(7).is_some() && requests.answer(8).is_some());
        requests.note(9, 1001 + REQUEST_LIFETIME_MS, &Answer::default(), Vec::new());
        assert!(requests.answer(7).is_none() && requests.answer(8).is_some());
        for number in 0..MAX_REQUESTS as u64 {
            requests.note(100 + number, 1001 + REQUEST_LIFETIME_MS, &Answer::default(), Vec::new());
        }
        assert_eq!((requests.done.len(), requests.order.len()), (MAX_REQUESTS, MAX_REQUESTS));
        assert!(requests.answer(9).is_none() && requests.answer(100).is_some());
    }
}
