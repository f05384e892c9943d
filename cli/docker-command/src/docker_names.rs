//! Fields of listings with the names and values of Docker and Compose, beside orch's own, for scripts that were written for them.

use std::collections::BTreeMap;

use orch_api::control::{StackSummary, TaskView, VolumeView};
use orch_api::node::{ContainerView, ImageView, Stats};
use orch_console::cells::{ago, shown_state, state_name, timestamp};
use orch_console::units::{memory_size, size};
use orch_spec::task::TaskState;
use serde::Serialize;

use crate::port_text::{Port, port_text};

/// A published port.
#[derive(Debug, Serialize)]
pub struct PublishedPort {
    pub host_ip: String,
    pub published: u16,
    pub target: u16,
    pub protocol: String,
}

impl PublishedPort {
    /// For [`port_text`].
    pub fn shown(&self) -> Port<'_> {
        Port { published: Some((&self.host_ip, self.published)), target: self.target, protocol: &self.protocol }
    }
}

/// A container in `ps`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Container {
    #[serde(rename = "ID")]
    id: String,
    name: String,
    names: String,
    image: String,
    pub command: String,
    project: String,
    service: String,
    created_at: String,
    running_for: String,
    state: String,
    pub status: String,
    health: String,
    exit_code: i32,
    pub ports: String,
    publishers: Vec<Publisher>,
    labels: String,
    networks: String,
    mounts: String,
    local_volumes: String,
    size: String,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Publisher {
    #[serde(rename = "URL")]
    url: String,
    target_port: u16,
    published_port: u16,
    protocol: String,
}

impl Container {
    /// `container` is the node's view of it, if it was requested.
    pub fn new(task: &TaskView, health: &str, ports: &[PublishedPort], container: Option<&ContainerView>) -> Self {
        let status = &task.status;
        let created = status.created_at.or(Some(task.created_at));
        let publisher = |port: &PublishedPort| Publisher {
            url: port.host_ip.clone(),
            target_port: port.target,
            published_port: port.published,
            protocol: port.protocol.clone(),
        };
        let labels = container.into_iter().flat_map(|container| &container.labels);
        Self {
            id: status.container.clone(),
            name: task.container_name.clone(),
            names: task.container_name.clone(),
            image: task.image.clone(),
            command: container.map(|container| format!("{:?}", container.command)).unwrap_or_default(),
            project: task.stack.clone(),
            service: task.service.clone(),
            created_at: timestamp(created),
            running_for: ago(created),
            state: shown_state(status.state, status.sleeping),
            status: status_text(task, health),
            health: health.to_owned(),
            exit_code: status.exit_code.unwrap_or(0),
            ports: port_text(ports.iter().map(PublishedPort::shown)),
            publishers: ports.iter().map(publisher).collect(),
            labels: pairs(labels),
            networks: task.networks.values().map(|place| place.network.as_str()).collect::<Vec<_>>().join(","),
            mounts: container.map(|c| [&c.volumes[..], &c.binds].concat().join(",")).unwrap_or_default(),
            local_volumes: container.map_or(0, |container| container.volumes.len()).to_string(),
            // Docker's value when the size was not requested.
            size: "0B".to_owned(),
        }
    }

    /// Gives `CreatedAt` Docker's format. Under orch's own name, scripts expect RFC 3339.
    pub fn set_created_at(&mut self, milliseconds: u64) {
        self.created_at = crate::docker::time(i64::try_from(milliseconds / 1000).unwrap_or_default());
    }

    /// Adds the ports of Docker's listing that are not published.
    pub fn add_exposed_ports(&mut self, listed: &serde_json::Value) {
        let exposed = listed.as_array().into_iter().flatten().filter(|port| port.get("PublicPort").is_none());
        let exposed = exposed.filter_map(|port| {
            let (target_port, protocol) = (u16::try_from(port["PrivatePort"].as_u64()?).ok()?, port["Type"].as_str()?);
            Some(Publisher { url: String::new(), target_port, published_port: 0, protocol: protocol.to_owned() })
        });
        let is_new = |new: &Publisher| {
            !self.publishers.iter().any(|it| it.target_port == new.target_port && it.protocol == new.protocol)
        };
        let exposed: Vec<Publisher> = exposed.filter(is_new).collect();
        self.publishers.extend(exposed);
        self.publishers.sort_by_key(|port| port.target_port);
        self.ports = port_text(self.publishers.iter().map(|port| Port {
            published: (port.published_port != 0).then_some((port.url.as_str(), port.published_port)),
            target: port.target_port,
            protocol: &port.protocol,
        }));
    }
}

/// `Up 3 seconds (healthy)`, `Exited (3) 2 minutes ago`; for other states the reason.
fn status_text(task: &TaskView, health: &str) -> String {
    let status = &task.status;
    let since = |then| ago(then).trim_end_matches(" ago").to_owned();
    let code = status.exit_code.unwrap_or(0);
    let why = [&task.blocked, &status.error, &status.note].into_iter().find(|text| !text.is_empty()).cloned();
    let waits = || {
        let texts: Vec<&str> = task.waiting_on.iter().map(|wait| wait.text.as_str()).collect();
        if texts.is_empty() { String::new() } else { format!("waits for {}", texts.join(", ")) }
    };
    match status.state {
        TaskState::Running if status.sleeping => format!("Sleeping {}", since(status.finished_at)),
        TaskState::Running | TaskState::Paused => {
            let mut text = format!("Up {}", since(status.started_at));
            match (health, status.state) {
                (_, TaskState::Paused) => text.push_str(" (Paused)"),
                ("", _) => {}
                ("starting", _) => text.push_str(" (health: starting)"),
                _ => text.push_str(&format!(" ({health})")),
            }
            text
        }
        TaskState::Exited => format!("Exited ({code}) {}", ago(status.finished_at)).trim_end().to_owned(),
        TaskState::Restarting => format!("Restarting ({code}) {}", ago(status.finished_at)).trim_end().to_owned(),
        state => {
            let word = state_name(state);
            let word = word[..1].to_uppercase() + &word[1..];
            let why = why.unwrap_or_else(waits);
            if why.is_empty() { word } else { format!("{word}: {why}") }
        }
    }
}

fn pairs<'l>(labels: impl Iterator<Item = (&'l String, &'l String)>) -> String {
    labels.map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

/// A stack in `ls`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Stack {
    name: String,
    status: String,
    config_files: String,
}

impl Stack {
    pub fn new(stack: &StackSummary) -> Self {
        Self { name: stack.name.clone(), status: stack.status.clone(), config_files: stack.files.join(",") }
    }
}

/// An image in `images`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Image {
    #[serde(rename = "ID")]
    id: String,
    container_name: String,
    pub repository: String,
    pub tag: String,
    pub platform: String,
    size: u64,
    pub created: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_tag_time: Option<String>,
}

impl Image {
    /// `inspected` is the node's description of the image; null if the node lacks it.
    pub fn new(task: &TaskView, id: &str, known: Option<&ImageView>, inspected: &serde_json::Value) -> Self {
        let platform = ["Os", "Architecture", "Variant"].into_iter().filter_map(|field| inspected[field].as_str());
        let platform: Vec<&str> = platform.filter(|part| !part.is_empty()).collect();
        let name = task.image.split('@').next().unwrap_or_default();
        let tagged = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
        let (repository, tag) = tagged.unwrap_or((name, "latest"));
        Self {
            id: id.to_owned(),
            container_name: task.container_name.clone(),
            repository: repository.to_owned(),
            tag: tag.to_owned(),
            platform: platform.join("/"),
            last_tag_time: inspected["Metadata"]["LastTagTime"].as_str().map(str::to_owned),
            size: known.map_or(0, |image| image.size),
            created: known.map(|image| image.created.clone()).unwrap_or_default(),
        }
    }
}

/// A volume in `volumes`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Volume {
    name: String,
    driver: String,
    labels: String,
    mountpoint: String,
    scope: &'static str,
    /// What only Docker's cluster volumes and its disk usage have.
    #[serde(flatten)]
    unknown: BTreeMap<&'static str, &'static str>,
}

impl Volume {
    pub fn new(volume: &VolumeView, mountpoint: &str) -> Self {
        let mut labels = volume.labels.clone();
        labels.extend(orch_docker_socket::project_labels(&volume.stack, "volume", &volume.key));
        Self {
            name: volume.name.clone(),
            driver: volume.driver.clone(),
            labels: pairs(labels.iter()),
            mountpoint: mountpoint.to_owned(),
            scope: "local",
            unknown: ["Availability", "Group", "Links", "Size", "Status"].map(|name| (name, "N/A")).into(),
        }
    }
}

/// A container in `stats`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Usage {
    #[serde(rename = "ID")]
    id: String,
    container: String,
    name: String,
    #[serde(rename = "CPUPerc")]
    cpu: String,
    mem_usage: String,
    #[serde(rename = "MemPerc")]
    memory: String,
    #[serde(rename = "NetIO")]
    net: String,
    #[serde(rename = "BlockIO")]
    block: String,
    #[serde(rename = "PIDs")]
    pids: String,
}

impl Usage {
    /// `id` is the ID as it is shown, `container` the word by which the user has named it, and `limit` `None` for no limit of memory.
    pub fn new(
        [id, container]: [String; 2],
        now: &Stats,
        limit: Option<u64>,
        cpu_percent: f64,
        memory_percent: f64,
    ) -> Self {
        let limit = limit.map_or_else(|| "-".to_owned(), memory_size);
        Self {
            id,
            container,
            name: now.name.clone(),
            cpu: format!("{cpu_percent:.2}%"),
            mem_usage: format!("{} / {limit}", memory_size(now.memory)),
            memory: format!("{memory_percent:.2}%"),
            net: format!("{} / {}", size(now.net_rx), size(now.net_tx)),
            block: format!("{} / {}", size(now.block_read), size(now.block_write)),
            pids: now.pids.to_string(),
        }
    }

    /// Cells of the table.
    pub fn cells(&self) -> Vec<String> {
        [&self.id, &self.name, &self.cpu, &self.mem_usage, &self.memory, &self.net, &self.block, &self.pids]
            .map(Clone::clone)
            .into()
    }
}

/// The subject of an event, as Docker names it.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Actor {
    #[serde(rename = "ID")]
    pub id: String,
    pub attributes: BTreeMap<String, String>,
}

#[cfg(test)]
mod tests {
    use orch_spec::task::TaskStatus;

    use super::*;

    #[test]
    fn container_status_uses_the_words_of_docker() {
        let task = |state, exit_code| TaskView {
            status: TaskStatus { state, exit_code, ..TaskStatus::default() },
            ..TaskView::default()
        };
        assert!(status_text(&task(TaskState::Running, None), "healthy").starts_with("Up "));
        assert!(status_text(&task(TaskState::Running, None), "healthy").ends_with(" (healthy)"));
        assert!(status_text(&task(TaskState::Paused, None), "").ends_with(" (Paused)"));
        assert_eq!(status_text(&task(TaskState::Exited, Some(3)), ""), "Exited (3)");
        assert_eq!(status_text(&task(TaskState::Created, None), ""), "Created");
    }
}
