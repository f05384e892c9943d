//! Deduplication of requests.
//!
//! When a leader dies after it has proposed a request, the answer is lost and the sender cannot know whether the request was applied. It
//! sends the request again with the same number. If the log then contains it twice, the second entry finds the number here and changes
//! nothing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{Ipv4Addr, Ipv6Addr};

use orch_spec::id::TaskId;
use serde::{Deserialize, Serialize};

use crate::operation::Answer;

/// How long a request is remembered, milliseconds. Senders retry for a few seconds.
const REQUEST_LIFETIME_MS: u64 = 60_000;
/// Maximum number of remembered requests, which bounds their share of a snapshot after a burst.
const MAX_REQUESTS: usize = 16_384;

/// The requests applied recently.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Requests {
    /// Request number → its answer.
    done: BTreeMap<u64, Done>,
    /// Times and request numbers, oldest first.
    order: VecDeque<(u64, u64)>,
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
    warnings: Vec<String>,
}

impl Requests {
    /// The answer to an applied request, without its plan; `None` = not applied.
    pub(crate) fn answer(&self, request: u64) -> Option<Answer> {
        let Done { task, v4, v6, run, tracked, images, warnings } = self.done.get(&request)?.clone();
        Some(Answer { task, run, tracked, images, warnings, addresses: (v4, v6), ..Answer::default() })
    }

    pub(crate) fn len(&self) -> usize {
        self.done.len()
    }

    /// One of several equal ranges of request numbers, which are evenly distributed.
    pub(crate) fn piece(&self, piece: u64, pieces: u64) -> impl Serialize {
        let width = u64::MAX / pieces;
        let from = piece * width;
        let to = if piece + 1 == pieces { u64::MAX } else { (piece + 1) * width - 1 };
        let done: Vec<(u64, Done)> = self.done.range(from..=to).map(|(number, done)| (*number, done.clone())).collect();
        let is_of = |(_, number): &&(u64, u64)| (from..=to).contains(number);
        let order: Vec<(u64, u64)> = self.order.iter().filter(is_of).copied().collect();
        (done, order)
    }

    /// Remembers a request and drops old ones. `now` is the log's time, milliseconds.
    pub(crate) fn note(&mut self, request: u64, now: u64, answer: &Answer, warnings: Vec<String>) {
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
            },
        );
        self.order.push_back((now, request));
        while self.order.len() > MAX_REQUESTS
            || self.order.front().is_some_and(|(time, _)| time + REQUEST_LIFETIME_MS < now)
        {
            let Some((_, old)) = self.order.pop_front() else { break };
            self.done.remove(&old);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, Entry, NewVolume, State};

    #[test]
    fn repeated_request_is_applied_once() {
        let mut state = State::new("cluster".to_owned());
        let make = Command::CreateVolume(NewVolume { name: "v".to_owned(), ..NewVolume::default() });
        let entry = |request, command: &Command| Entry {
            now_ms: 5,
            time_ms: None,
            nonce: 1,
            request,
            initiator: None,
            goal: None,
            command: command.clone(),
        };
        let done = |state: &mut State, index, request, command: &Command| {
            state.apply(index, &entry(request, command)).result.is_ok()
        };
        assert!(done(&mut state, 1, Some(7), &make));
        assert!(
            done(&mut state, 2, Some(7), &Command::RemoveVolume { name: "v".to_owned() }),
            "it was already applied"
        );
        assert!(state.volumes.contains_key("v"), "its number is not applied again, whatever the command");
        assert!(done(&mut state, 3, Some(8), &Command::RemoveVolume { name: "v".to_owned() }));
        assert!(done(&mut state, 4, Some(7), &make));
        assert!(!state.volumes.contains_key("v"), "a late repetition changes nothing");
        assert!(!done(&mut state, 5, Some(9), &Command::RemoveVolume { name: "v".to_owned() }), "a refused request");
        assert!(done(&mut state, 6, None, &make));
        assert!(done(&mut state, 7, Some(9), &Command::RemoveVolume { name: "v".to_owned() }), "can succeed later");
        assert_eq!(state.index, 7);
    }

    #[test]
    fn requests_are_remembered_for_a_minute_up_to_a_maximum() {
        let mut requests = Requests::default();
        requests.note(
            7,
            1000,
            &Answer { task: Some(TaskId::from("t")), ..Answer::default() },
            vec!["careful".to_owned()],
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
