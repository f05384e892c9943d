//! Leader-only: turns problems into messages, and delivers them.
//!
//! [`watch`] decides which messages are due, and the state queues them. Each receiver has a task of its own, so a slow one delays no other
//! and never the control plane. A message leaves the queue only after its receiver has accepted it: a new leader loses none, and repeats
//! at most the one that was under way. The only manager of a host or cluster also sends while it cannot store, and records that later.

mod answer;
pub(crate) mod body;
pub(crate) mod call;
mod watch;

use std::collections::BTreeMap;
use std::time::Duration;

use orch_core::{NotificationCommand, NotificationSettings};
use tokio::task::{AbortHandle, JoinSet};

use self::body::Event;
use self::watch::Watch;
use crate::control::Control;
use crate::raft::node::Standing;
use crate::view::problems;

/// Between two looks at the problems. Most begin by the passing of time, which no log entry announces.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Between two messages to one receiver: Slack accepts one a second.
const MESSAGE_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failed call doubles up to this, so a receiver that is back has its messages within a minute.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// Attempts for a message whose content the receiver rejects. It must not hold up the later ones.
const REJECTED_ATTEMPTS: u32 = 5;

/// Runs until the control plane stops, and beyond that if no other manager can report it.
pub async fn run(control: Control) {
    let mut leadership = control.leadership();
    let has_failed = async { leadership.wait_for(|now| now.standing == Standing::Quarantined).await.is_ok() };
    let has_failed = tokio::select! {
        () = control.while_leading(|| lead(&control)) => false,
        has_failed = has_failed => has_failed,
    };

    if has_failed && control.is_only_manager() {
        lead(&control).await;
    }
}

/// What the leader keeps for one notification.
struct Receiver {
    settings: NotificationSettings,
    watch: Watch,
    sending: AbortHandle,
}

async fn lead(control: &Control) {
    // Dropped with the leadership, which ends all calls.
    let mut senders = JoinSet::new();
    let mut receivers: BTreeMap<String, Receiver> = BTreeMap::new();

    // The state of a new leader may still lack entries of the previous one.
    while !control.is_gone() && control.read_index().await.is_err() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    let mut applied = control.watch();
    loop {
        applied.mark_unchanged();
        control.store_kept().await;
        let now = control.now();
        let faults = control.storage_faults();
        let commands = control.read_present(|state| {
            receivers.retain(|name, receiver| {
                let stays = state
                    .notifications
                    .get(name)
                    .is_some_and(|notification| notification.settings == receiver.settings && !notification.is_held);
                if !stays {
                    receiver.sending.abort();
                }
                stays
            });

            let is_needed =
                state.notifications.values().any(|notification| notification.settings.heartbeat_ms.is_none());
            let mut present = if is_needed { problems::all(state, now, &faults) } else { Vec::new() };
            present.extend(state.passed_problems(now));

            let mut commands = Vec::new();
            for (name, notification) in state.notifications.iter().filter(|(_, notification)| !notification.is_held) {
                let receiver = receivers.entry(name.clone()).or_insert_with(|| {
                    let settings = notification.settings.clone();
                    let sending = senders.spawn(send(control.clone(), name.clone(), settings.clone()));
                    Receiver { settings, watch: Watch::default(), sending }
                });
                let command = receiver.watch.step(state, notification, &present, now.log);
                commands.extend(command.map(|command| (name.clone(), command)));
            }
            commands
        });

        for (name, command) in commands {
            record(control, &name, command).await;
        }
        while senders.try_join_next().is_some() {}

        if receivers.is_empty() && applied.changed().await.is_err() {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Proposes a change; `false` if the log has not taken it.
async fn record(control: &Control, name: &str, command: NotificationCommand) -> bool {
    let proposed = control.propose_or_keep(name.to_owned(), command).await;
    proposed.inspect_err(|error| tracing::warn!(notification = name, %error, "cannot record a notification")).is_ok()
}

/// Calls one receiver for as long as its settings stay.
async fn send(control: Control, name: String, settings: NotificationSettings) {
    let heartbeat = settings.heartbeat_ms.map(Duration::from_millis);
    let mut failures = 0;
    let mut last_delivered = None;

    loop {
        let next = control.read_present(|state| state.notifications.get(&name)?.queue.front().cloned());
        let event = match next {
            // A heartbeat says that orch works.
            _ if heartbeat.is_some() && control.own_fault().is_none() => Event::Heartbeat,
            Some(message) => control.read_present(|state| Event::of(state, message)),
            None => {
                tokio::time::sleep(MESSAGE_INTERVAL).await;
                continue;
            }
        };

        let id = event.id();
        // A full disk may keep the log from recording a delivery. That must not repeat the message.
        let called = if last_delivered.as_ref() == Some(&id) {
            Ok(())
        } else {
            call::send(&control, &settings, &event, &id).await
        };
        failures = if called.is_ok() { 0 } else { failures + 1 };

        let known = control.read_present(|state| {
            state.notifications.get(&name).map(|known| (known.delivered_at, known.failure.clone()))
        });
        let (delivered_at, failure) = known.unwrap_or_default();
        let command = match called {
            // A heartbeat that works needs no log entries.
            Ok(()) if heartbeat.is_some() && delivered_at.is_some() && failure.is_none() => None,
            Ok(()) => {
                last_delivered = Some(id.clone());
                Some(NotificationCommand::Delivered(id))
            }
            Err(error) if failure.is_none_or(|(_, why)| why != error.text) => {
                tracing::warn!(notification = name, error = error.text, "cannot deliver a message");
                Some(NotificationCommand::Failed(error.text))
            }
            Err(error) if error.is_of_content && failures >= REJECTED_ATTEMPTS && heartbeat.is_none() => {
                failures = 0;
                Some(NotificationCommand::Dropped(id))
            }
            Err(_) => None,
        };
        if let Some(command) = command {
            record(&control, &name, command).await;
        }

        let retry = MESSAGE_INTERVAL.saturating_mul(1 << failures.min(8)).min(MAX_RETRY_DELAY);
        tokio::time::sleep(heartbeat.map_or(retry, |beat| if failures > 0 { retry.min(beat) } else { beat })).await;
    }
}
