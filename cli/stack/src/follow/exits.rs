//! Tells of the exits that a command's progress does not show: kills after the grace period, and crashes. It reads the stack's events,
//! because the containers may be gone or running again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use orch_api::client::Client;
use orch_api::control::{Event, EventAction};
use orch_api::history::ExitCause;
use orch_api::routes;
use orch_console::printer;
use orch_notice as notice;

use super::last_lines;
use crate::client::events;
use crate::progress::short_list;

/// A quicker command has waited for no grace period, and need not ask.
pub(super) const MIN_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Names the services that have not stopped in time since a log index, as far as `is_own` is true for them.
pub(super) async fn warn_of_kills(client: &Client, stack: &str, since: u64, is_own: impl Fn(&str) -> bool) {
    let events = events::since(client, stack, since).await.unwrap_or_default();
    let kills = events.iter().filter(|event| event.action == EventAction::StopTimeout);
    let services = kills.filter_map(|event| Some(event.attributes.get("service")?.as_str()));
    let services: BTreeSet<&str> = services.filter(|service| is_own(service)).collect();

    if !services.is_empty() {
        let noun = if services.len() == 1 { "service" } else { "services" };
        printer::say(notice::killed_after_grace_period(&noun, &short_list(services)));
    }
}

/// Names the containers that have crashed after a log index, with their last lines. Returns whether there were any.
pub(crate) async fn warn_of_crashes(client: &Client, stack: &str, since: u64) -> bool {
    let events = events::since(client, stack, since).await.unwrap_or_default();
    let mut crashes: BTreeMap<&str, (usize, &Event)> = BTreeMap::new();
    for event in events.iter().filter(|event| event.action == EventAction::Die) {
        if event.attributes.contains_key("crashed") {
            let count = crashes.get(event.name.as_str()).map_or(0, |(count, _)| *count);
            crashes.insert(&event.name, (count + 1, event));
        }
    }

    for (position, (name, (count, last))) in crashes.iter().enumerate() {
        if position < last_lines::FAILED_CONTAINERS_MAX
            && let Ok(diagnosis) = client.call(&routes::CONTAINER_DIAGNOSIS, [*name], &()).await
            && let Some(exit) = diagnosis.last_exit.filter(|exit| exit.cause != ExitCause::Stopped)
        {
            last_lines::print(name, &exit.log.iter().map(|line| format!("{line}\n")).collect());
        }

        let times = if *count == 1 { String::new() } else { format!(" {count} times") };
        let code = last.attributes.get("exit_code").filter(|code| !code.is_empty());
        let code = code.map(|code| format!(", with exit code {code},")).unwrap_or_default();
        printer::say(notice::crash_during_command(&name, &times, &code));
    }
    !crashes.is_empty()
}
