//! Decides when a problem gets its messages, so that a short one sends none and a flapping one few. No clock and no I/O.
//!
//! Only the waiting times are kept here. A new leader begins them again, which delays a message and never loses one.

use std::collections::BTreeMap;
use std::time::Duration;

use orch_api::clock::shortened;
use orch_core::{Notification, NotificationCommand, Problem, ProblemKind, State};

/// How long a problem must last for a message, milliseconds: the restart of an agent takes less.
const BEGIN_DELAY_MS: u64 = 5_000;
/// How long it must be gone for the message of its end, milliseconds, by how often it has come back.
const END_DELAYS_MS: [u64; 4] = [15_000, 60_000, 240_000, 960_000];
/// A problem that returns within this time after its end is flapping, milliseconds.
const FLAP_SPAN_MS: u64 = 1_800_000;

/// The waiting times of one notification, by [`Problem::key`]. All times are those of the log.
#[derive(Debug, Default)]
pub(super) struct Watch {
    /// Since when a problem without a message is there.
    seen_since: BTreeMap<String, u64>,
    /// Since when a problem with a message is gone.
    gone_since: BTreeMap<String, u64>,
    /// When a problem has last ended or was last seen after that, and how often it has ended.
    ends: BTreeMap<String, (u64, usize)>,
}

impl Watch {
    /// The messages that are due with these present problems.
    pub(super) fn step(
        &mut self,
        state: &State,
        notification: &Notification,
        all: &[Problem],
        now: u64,
    ) -> Option<NotificationCommand> {
        let present = of_interest(state, notification, all);
        for (key, (at, _)) in &mut self.ends {
            if present.contains_key(key) {
                *at = now;
            }
        }
        self.ends.retain(|_, (at, _)| at.saturating_add(FLAP_SPAN_MS) > now);

        let new = present.iter().filter(|(key, _)| !notification.open.contains_key(*key));
        self.seen_since = new.map(|(key, _)| (key.clone(), self.seen_since.get(key).copied().unwrap_or(now))).collect();
        let lasting = self.seen_since.iter().filter(|(_, since)| since.saturating_add(BEGIN_DELAY_MS) <= now);
        let mut begun: Vec<Problem> = lasting.filter_map(|(key, _)| present.get(key).copied().cloned()).collect();
        begun.sort_by_key(|problem| problem.kind);

        let gone = notification.open.iter().filter(|(_, open)| !all.iter().any(|problem| open.goes_on_as(problem)));
        self.gone_since =
            gone.map(|(key, _)| (key.clone(), self.gone_since.get(key).copied().unwrap_or(now))).collect();
        let mut ended = Vec::new();
        for (key, since) in &self.gone_since {
            let count = self.ends.get(key).map_or(0, |(_, count)| *count);
            let delay = shortened(Duration::from_millis(END_DELAYS_MS[count.min(END_DELAYS_MS.len() - 1)]));
            if Duration::from_millis(now.saturating_sub(*since)) >= delay {
                ended.push(key.clone());
            }
        }
        for key in &ended {
            let (at, count) = self.ends.entry(key.clone()).or_default();
            *at = now;
            *count += 1;
        }

        (!begun.is_empty() || !ended.is_empty()).then_some(NotificationCommand::Announce { begun, ended })
    }
}

/// The problems that a notification wants. The loss of a node stands for all that it has caused, and planned work is no news.
fn of_interest<'p>(state: &State, notification: &Notification, all: &'p [Problem]) -> BTreeMap<String, &'p Problem> {
    let nodes_down = all.iter().filter(|problem| problem.kind == ProblemKind::NodeDown);
    let lost: BTreeMap<&String, &Problem> = nodes_down.map(|problem| (&problem.object, problem)).collect();

    let mut wanted = BTreeMap::new();
    for problem in all.iter().filter(|problem| !problem.is_planned && state.is_for(notification, problem)) {
        let cause = problem.lost_node.as_ref().and_then(|node| lost.get(node).copied()).unwrap_or(problem);
        wanted.insert(cause.key(), cause);
    }
    wanted
}

#[cfg(test)]
mod tests {
    use orch_core::{Command, Entry, NotificationSettings};
    use orch_spec::model::ContentBytes;

    use super::*;

    /// The messages, each with its second, for the problems that `at` gives for each second of `seconds`.
    fn messages(stacks: &[&str], seconds: u64, at: impl Fn(u64) -> Vec<Problem>) -> Vec<String> {
        let (mut state, mut watch, mut sent) = (State::new("c"), Watch::default(), Vec::new());
        let apply = |state: &mut State, command| {
            let command = Command::Notification { name: "team".to_owned(), command };
            let entry = Entry { nonce: state.index, ..Entry::new(0, command) };
            state.review_and_apply(&entry).result.unwrap();
        };
        let stacks = stacks.iter().map(|it| (*it).to_owned()).collect();
        let url = ContentBytes(Vec::new());
        let settings = NotificationSettings { url, headers: Vec::new(), template: None, stacks, heartbeat_ms: None };
        apply(&mut state, NotificationCommand::Set(settings));
        for second in 0..seconds {
            if let Some(command) = watch.step(&state, &state.notifications["team"], &at(second), second * 1000) {
                // A second leader proposes the same.
                [command.clone(), command].into_iter().for_each(|command| apply(&mut state, command));
            }
            for message in state.notifications["team"].queue.clone() {
                sent.push(format!(
                    "{second} {} {}",
                    if message.is_end { "end" } else { "begin" },
                    message.problem.key()
                ));
                apply(&mut state, NotificationCommand::Delivered(message.id));
            }
        }
        sent
    }

    fn service(kind: ProblemKind, stack: &str, name: &str) -> Problem {
        Problem::of_service(kind, stack, name, orch_notice::crash_loop(&name, &stack, &"it exits"))
    }

    #[test]
    fn problem_has_one_message_for_its_beginning_and_one_for_its_end() {
        let during =
            |end| move |second| Vec::from_iter((second < end).then(|| service(ProblemKind::CrashLoop, "shop", "web")));
        assert_eq!(messages(&[], 600, during(100)), ["5 begin crash-loop/shop/web", "115 end crash-loop/shop/web"]);
        assert_eq!(messages(&[], 600, during(4)), [""; 0]);
        assert_eq!(messages(&["blog"], 600, during(100)), [""; 0]);
    }

    #[test]
    fn flapping_problem_does_not_flood() {
        for period in [20, 60, 120, 400] {
            let flapping =
                |second| Vec::from_iter((second % period < 10).then(|| service(ProblemKind::CrashLoop, "shop", "web")));
            let sent = messages(&[], 86_400, flapping);
            assert!(sent.len() <= 7 && sent.last().unwrap().contains("begin"), "{period}: {sent:?}");
        }
    }

    #[test]
    fn lost_node_with_fifty_services_is_one_message() {
        let problems = |_| {
            let victim = |number: u32| Problem {
                lost_node: Some("host2".to_owned()),
                ..service(ProblemKind::ServiceUnavailable, "shop", &format!("s{number}"))
            };
            let node = Problem::new(ProblemKind::NodeDown, "", "host2", orch_notice::node_down(&"host2"));
            (0..50).map(victim).chain([node]).collect()
        };
        assert_eq!(messages(&[], 100, problems), ["5 begin node-down//host2"]);
        assert_eq!(messages(&["shop"], 100, problems), ["5 begin node-down//host2"]);
        assert_eq!(messages(&["blog"], 100, problems), [""; 0]);
    }

    #[test]
    fn service_that_stays_down_after_its_crashes_is_not_called_well() {
        let kind = |second| if second < 50 { ProblemKind::OutOfMemory } else { ProblemKind::ServiceUnavailable };
        let sent = messages(&[], 300, |second| vec![service(kind(second), "shop", "web")]);
        assert_eq!(sent, ["5 begin out-of-memory/shop/web", "55 begin service-unavailable/shop/web"]);
    }
}
