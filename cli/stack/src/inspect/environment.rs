//! `env`: where the services of a stack answer, as variables.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::Result;
use orch_api::client::Client;
use orch_api::control::TaskView;
use orch_api::routes;
use orch_console::connect::connect;
use orch_console::exit::Exit;
use orch_console::printer;
use orch_console::settings::Settings;
use orch_notice as notice;
use orch_spec::copy::{ADDRESS_VARIABLE, VARIABLE};
use orch_spec::task::DesiredTask;

use super::list::published_ports;
use crate::project::stack_file;

/// `env`.
pub async fn run(settings: &Settings) -> Result<Exit> {
    let stack = stack_file::name(settings)?;
    let client = connect(settings)?;
    for (name, value) in variables(settings, &client, &stack).await? {
        printer::line(&format!("{name}={value}"));
    }
    Ok(Exit::Done)
}

/// The variables of a stack.
pub(crate) async fn variables(settings: &Settings, client: &Client, stack: &str) -> Result<BTreeMap<String, String>> {
    let view = client.call(&routes::STACK, [stack], &()).await?;
    let mut variables = BTreeMap::new();
    let mut owners = BTreeMap::new();
    let stacks = client.call(&routes::STACKS, [], &()).await?;
    let summary = stacks.into_iter().find(|summary| summary.name == stack).unwrap_or_default();
    variables.extend(summary.copy.map(|copy| (VARIABLE.to_owned(), copy)));
    variables.extend(summary.address.map(|address| (ADDRESS_VARIABLE.to_owned(), address.to_string())));
    for service in &view.services {
        let is_replica =
            |task: &&TaskView| task.service == service.name && !task.one_off && task.desired != DesiredTask::Removed;
        let Some(task) = view.tasks.iter().find(is_replica) else { continue };
        let prefix = format!(
            "ORCH_{}",
            service.name.to_ascii_uppercase().replace(|letter: char| !letter.is_ascii_alphanumeric(), "_")
        );
        if let Some(first) = owners.insert(prefix.clone(), &service.name) {
            printer::say(notice::variables_of_other_service(&prefix, &first, &service.name));
            continue;
        }
        let own = own_address(task).map(|address| address.to_string());
        let ports = published_ports(&view, task);
        let host = match ports.first().map(|port| port.host_ip.parse::<IpAddr>()) {
            Some(Ok(bound)) if !bound.is_unspecified() => Some(bound.to_string()),
            Some(_) => Some(host_of(settings, client, task).await),
            None => own.clone(),
        };
        variables.extend(host.map(|host| (format!("{prefix}_HOST"), host)));
        variables.extend(own.map(|own| (format!("{prefix}_IP"), own)));
        for port in ports.iter().rev() {
            let suffix =
                if port.protocol == "tcp" { String::new() } else { format!("_{}", port.protocol.to_ascii_uppercase()) };
            variables.insert(format!("{prefix}_PORT_{}{suffix}", port.target), port.published.to_string());
        }
    }
    Ok(variables)
}

/// The address of a task, in the network `default` if it has one there.
fn own_address(task: &TaskView) -> Option<IpAddr> {
    let mut endpoints = task.networks.get("default").into_iter().chain(task.networks.values());
    endpoints.find_map(|endpoint| endpoint.ipv4.map(IpAddr::V4).or(endpoint.ipv6.map(IpAddr::V6)))
}

/// Where this machine reaches a port that is published on all addresses.
async fn host_of(settings: &Settings, client: &Client, task: &TaskView) -> String {
    // In a cluster, a task has ports of its own only with `mode: host`.
    if !task.status.ports.is_empty()
        && let Ok(node) = client.call(&routes::NODE, [&task.node], &()).await
        && !node.address.is_empty()
    {
        return without_port(&node.address).to_owned();
    }
    let remote = settings.host.as_deref().and_then(|url| url.strip_prefix("tcp://").or(url.strip_prefix("ssh://")));
    remote.map_or("127.0.0.1", |remote| without_port(remote.rsplit('@').next().unwrap_or(remote))).to_owned()
}

fn without_port(address: &str) -> &str {
    match address.strip_prefix('[') {
        Some(six) => six.split(']').next().unwrap_or(six),
        None if address.parse::<IpAddr>().is_ok() => address,
        None => address.split([':', '/']).next().unwrap_or(address),
    }
}
