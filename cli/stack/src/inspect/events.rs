//! `events`.

use std::collections::BTreeMap;

use anyhow::Result;
use orch_api::client::Client;
use orch_api::control::Event;
use orch_api::query::ClusterEventQuery;
use orch_api::routes;
use orch_console::args::Events;
use orch_console::cells::timestamp;
use orch_console::connect::connect;
use orch_console::exit::Exit;
use orch_console::printer;
use orch_console::settings::Settings;
use orch_docker_command::docker_names::Actor;

use crate::logs;
use crate::project::stack_file;

/// Prints the events of a stack, or of all stacks.
pub async fn run(settings: &Settings, args: Events) -> Result<Exit> {
    let bound = |flag, text: &Option<String>| text.as_ref().map(|text| logs::parse_time(flag, text)).transpose();
    let since = bound("since", &args.since)?;
    let until = bound("until", &args.until)?;
    let client = connect(settings)?;
    let as_json = args.json || args.format == "json";
    let stack = stack_file::name_if_any(settings)?;
    let until = until.map(|until| until.parse::<jiff::Timestamp>()).transpose()?;
    let since = since.map(|since| since.parse::<jiff::Timestamp>()).transpose()?;
    let left = until.map(|until| until.duration_since(jiff::Timestamp::now()));
    let over = left.is_some_and(|left| !left.is_positive());
    let since_index = if since.is_some() || over { Some(args.since_index.unwrap_or(0)) } else { args.since_index };
    let query = ClusterEventQuery { since_index, follow: !args.no_follow && !over, stack };
    let mut events = client.call(&routes::EVENTS, [], &query).await?;
    let mut containers = if as_json { Containers::known(&client, query.stack).await? } else { Containers::default() };
    let wait = if over { None } else { left.and_then(|left| std::time::Duration::try_from(left).ok()) };
    let end = tokio::time::sleep(wait.unwrap_or_default());
    tokio::pin!(end);
    loop {
        let event = tokio::select! {
            event = events.next() => event?,
            () = &mut end, if wait.is_some() => return Ok(Exit::Done),
            _ = tokio::signal::ctrl_c() => return Ok(Exit::Code(130)),
        };
        let Some(event) = event else { return Ok(Exit::Done) };
        let at = i64::try_from(event.time).ok().and_then(|at| jiff::Timestamp::from_millisecond(at).ok());
        if at < since || (until.is_some() && at > until) {
            continue;
        }
        let service = event.attributes.get("service").cloned().unwrap_or_default();
        if !args.services.is_empty() && !args.services.contains(&service) {
            continue;
        }
        let time = timestamp(Some(event.time));
        if as_json {
            let container = containers.container_id(&event);
            printer::json(&with_docker_names(&event, &time, &service, &container)?)?;
        } else {
            let attributes: Vec<String> = event.attributes.iter().map(|(k, v)| format!("{k}={v}")).collect();
            let attributes = printer::inert(&attributes.join(", "));
            let by = if event.initiator.is_empty() { String::new() } else { format!(" by {}", event.initiator) };
            printer::line(&format!("{time} {} {} {} ({attributes}){by}", event.kind, event.action, event.name));
        }
    }
}

/// Adds Docker's fields. `id` stays the task ID; `container` and `Actor.ID` are the container ID.
fn with_docker_names(event: &Event, time: &str, service: &str, container: &str) -> Result<serde_json::Value> {
    let mut value = serde_json::to_value(event)?;
    let mut attributes = event.attributes.clone();
    attributes.insert("name".to_owned(), event.name.clone());
    let id = if container.is_empty() { &event.id } else { container };
    value["time"] = time.into();
    value["service"] = service.into();
    value["container"] = container.into();
    value["Type"] = event.kind.as_str().into();
    value["Action"] = event.action.as_str().into();
    value["Actor"] = serde_json::to_value(Actor { id: id.to_owned(), attributes })?;
    Ok(value)
}

/// Maps tasks to containers: events name the task, and only the one of its creation names the container.
#[derive(Default)]
struct Containers {
    by_task: BTreeMap<String, String>,
}

impl Containers {
    /// Reads the mapping from all past events.
    async fn known(client: &Client, stack: Option<String>) -> Result<Self> {
        let mut containers = Self::default();
        let query = ClusterEventQuery { since_index: Some(0), follow: false, stack };
        let mut events = client.call(&routes::EVENTS, [], &query).await?;
        while let Some(event) = events.next().await? {
            containers.container_id(&event);
        }
        Ok(containers)
    }

    /// Container of an event; empty if it has none.
    fn container_id(&mut self, event: &Event) -> String {
        if event.kind != "container" {
            return String::new();
        }
        if let Some(container) = event.attributes.get("container") {
            self.by_task.insert(event.id.clone(), container.clone());
        }
        self.by_task.get(&event.id).cloned().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_has_docker_fields_and_keeps_its_own() {
        let attributes = BTreeMap::from([("service".to_owned(), "web".to_owned())]);
        let event = Event {
            kind: "container".into(),
            action: "die".into(),
            id: "t1".into(),
            name: "s-web-1".into(),
            attributes,
            ..Event::default()
        };
        let value = with_docker_names(&event, "now", "web", "c1").unwrap();
        assert_eq!((&value["id"], &value["name"], &value["service"]), (&"t1".into(), &"s-web-1".into(), &"web".into()));
        assert_eq!((&value["container"], &value["Actor"]["ID"]), (&"c1".into(), &"c1".into()));
        assert_eq!(value["Actor"]["Attributes"]["name"], "s-web-1");
    }
}
