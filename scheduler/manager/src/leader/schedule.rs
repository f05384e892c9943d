//! Leader-only: starts the runs of jobs at their scheduled times.
//!
//! The state machine accepts each scheduled time once, so a run that two leaders propose is started once.

use std::time::Duration;

use orch_api::clock::now_ms;
use orch_core::{Command, StartRun, State};

use super::legacy;
use crate::control::Control;
use crate::raft::error::ProposeError;

/// Longest sleep while there is a schedule: the clock may be set meanwhile.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Shortest time between two reads of all schedules, however often the state changes.
const SCHEDULE_READ_INTERVAL: Duration = Duration::from_secs(1);
/// How late the leader may look at a time that it has waited for, milliseconds.
const JUST_NOW_MS: u64 = 60_000;

/// The runs that are due at this time, and the time of the next one. All times are in milliseconds since the epoch.
pub fn due(state: &State, now: u64) -> (Vec<StartRun>, Option<u64>) {
    if legacy::jobs_have_no_schedules(state) {
        return (Vec::new(), None);
    }

    let mut runs = Vec::new();
    let mut next = None;
    for stack in state.stacks.values().filter(|stack| stack.removing.is_none() && stack.data.held_as().is_none()) {
        let jobs = stack.services.iter().filter(|(name, service)| !service.orphan && service.job(name).is_none());
        for (name, service) in jobs {
            let spec = &state.revision(service.revision).spec;
            let Some(schedule) = spec.is_scheduled().then(|| spec.schedule()).flatten() else { continue };

            let is_busy = stack.runs(name).any(|(_, run)| run.is_active());
            // After a wrong clock, no earlier time is made up for: it may have had its run.
            let until = state.job_time(service.scheduled_until).read(now).unwrap_or(now.saturating_sub(JUST_NOW_MS));
            if let Some(time) = schedule.due(until, now, is_busy) {
                runs.push(StartRun { stack: stack.name.clone(), job: name.clone(), scheduled_at: Some(time) });
            }
            next = next.into_iter().chain(schedule.next(now.max(until))).min();
        }
    }
    (runs, next)
}

/// Runs until the control plane stops.
pub async fn run(control: Control) {
    let mut applied = control.watch();
    let mut leadership = control.leadership();
    loop {
        applied.mark_unchanged();
        if !leadership.borrow_and_update().is_leader {
            if leadership.changed().await.is_err() {
                return;
            }
            continue;
        }

        let now = now_ms();
        let (runs, next) = control.read(|state| due(state, now));
        for run in runs {
            match control.propose(Command::StartRun(run)).await {
                Err(ProposeError::Gone(_)) => return,
                Err(error) => tracing::warn!(error = orch_api::error::chain(&error), "cannot start a scheduled run"),
                Ok(_) => {}
            }
        }

        let until_next = next.map(|next| Duration::from_millis(next.saturating_sub(now_ms())));
        let pause = until_next.map_or(SCHEDULE_READ_INTERVAL, |next| next.min(SCHEDULE_READ_INTERVAL));
        tokio::time::sleep(pause).await;

        let rest = async {
            match until_next {
                Some(next) => tokio::time::sleep(next.saturating_sub(pause).min(CLOCK_CHECK_INTERVAL)).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = rest => {}
            changed = applied.changed() => if changed.is_err() { return },
            changed = leadership.changed() => if changed.is_err() { return },
        }
    }
}
