//! `network …`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::Result;
use orch_api::client::{Client, ClientError, escape};
use orch_api::control::{NetworkConnect, NetworkCreate, NetworkView};
use orch_api::error::ErrorCode;
use orch_api::node::ContainerView;
use orch_api::query::HolderQuery;
use orch_api::routes;
use orch_console::args::NetworkCommand;
use orch_console::connect;
use orch_console::exit::{Exit, Failure};
use orch_console::notation::labels;
use orch_console::printer::{self, Format};
use orch_console::settings::Settings;
use orch_console::terminal::confirmed;
use orch_docker_command::docker;
use orch_stack::client::each;
use orch_stack::client::lookup::container_view;

/// A node usually connects a container within milliseconds.
const CONTAINER_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(10);

/// Runs a `network` command.
pub(crate) async fn run(settings: &Settings, command: NetworkCommand) -> Result<Exit> {
    let client = connect::connect(settings)?;
    match command {
        NetworkCommand::Ls(list) => ls(settings, &client, &list.format).await?,
        NetworkCommand::Create {
            subnet,
            gateway,
            ip_range,
            aux_address,
            driver,
            opt,
            internal,
            attachable,
            ipv6,
            mut label,
            name,
        } => {
            if attachable && settings.dialect.is_docker() {
                label.push(orch_docker_socket::ATTACHABLE_LABEL.to_owned());
            }
            let warnings = orch_spec::network_option::warnings(&driver, &orch_console::notation::labels(&opt));
            printer::warnings(&warnings);
            let (subnet6, subnet4): (Vec<String>, Vec<String>) =
                subnet.into_iter().partition(|text| text.contains(':'));
            let gateways4 = gateway.iter().filter_map(|ip| if let IpAddr::V4(ip) = ip { Some(*ip) } else { None });
            let gateways6 = gateway.iter().filter_map(|ip| if let IpAddr::V6(ip) = ip { Some(*ip) } else { None });
            let request = NetworkCreate {
                name,
                driver,
                subnet4: only("--subnet", subnet4)?,
                ip_range4: ip_range,
                gateway4: only("--gateway", gateways4)?,
                subnet6: only("--subnet", subnet6)?,
                gateway6: only("--gateway", gateways6)?,
                aux_addresses: aux_address.iter().map(|text| auxiliary(text)).collect::<Result<BTreeMap<_, _>, _>>()?,
                driver_opts: labels(&opt),
                internal,
                enable_ipv6: ipv6,
                labels: labels(&label),
            };
            create(settings, &client, &request).await?;
        }
        NetworkCommand::Inspect { format, networks } => {
            return each::inspect(settings, &format, &networks, async |name| {
                let found = client.call(&routes::NETWORK.read_as::<serde_json::Value>(), [name], &()).await?;
                docker::with_fields(&client, &format, &format!("/networks/{}", escape(name)), found).await
            })
            .await;
        }
        NetworkCommand::Rm { networks } => {
            return each::each(settings, &networks, async |name| {
                client.call(&routes::REMOVE_NETWORK, [name], &()).await?;
                printer::line(name);
                Ok(())
            })
            .await;
        }
        NetworkCommand::Connect { link_local_ip, ip, ip6, alias, link: links, gw_priority, network, container } => {
            let links = links.iter().map(|text| alias_and_target(text)).collect();
            let request = NetworkConnect {
                network: docker::network_name(&client, &network).await,
                aliases: alias,
                ipv4: ip,
                ipv6: ip6,
                mac: None,
                gw_priority,
                links,
                link_local: link_local_ip,
            };
            if settings.dialect.is_docker() {
                docker::connect_network(&client, &container, &request).await?;
            } else {
                connect(&client, &container, &request).await?;
            }
        }
        NetworkCommand::Disconnect { force, network, container } => {
            let network = docker::network_name(&client, &network).await;
            disconnect(settings, &client, &container, &network, force).await?;
        }
        NetworkCommand::Prune { force } => prune(settings, &client, force).await?,
    }
    Ok(Exit::Done)
}

async fn prune(settings: &Settings, client: &Client, force: bool) -> Result<()> {
    if !force && !confirmed(settings.dialect, "Remove all unused networks that belong to no stack?") {
        return Err(Failure::new(Exit::Failed, "nothing removed").hint("answer y, or use -f").into());
    }
    let networks = client.call(&routes::NETWORKS, [], &()).await?;
    let is_unused =
        |network: &&NetworkView| network.stack.is_empty() && network.endpoints.is_empty() && !network.declared;
    for network in networks.iter().filter(is_unused) {
        client.call(&routes::REMOVE_NETWORK, [&network.name], &()).await?;
        printer::line(&network.name);
    }
    Ok(())
}

/// Parses `TARGET[:ALIAS]` of `--link`.
fn alias_and_target(text: &str) -> (String, String) {
    let (target, alias) = text.split_once(':').unwrap_or((text, text));
    (alias.to_owned(), target.to_owned())
}

async fn create(settings: &Settings, client: &Client, request: &NetworkCreate) -> Result<()> {
    let made = client.call(&routes::CREATE_NETWORK, [], request).await?;
    if settings.dialect.is_docker() {
        let shown = docker::get(client, &format!("/networks/{}", made.name)).await?;
        printer::line(shown["Id"].as_str().unwrap_or_default());
    } else {
        printer::line(&made.name);
    }
    Ok(())
}

async fn ls(settings: &Settings, client: &Client, format: &str) -> Result<()> {
    let networks = client.call(&routes::NETWORKS, [], &()).await?;
    let cells = |network: &NetworkView| {
        let subnets: Vec<&str> = network.subnet4.iter().chain(&network.subnet6).map(String::as_str).collect();
        vec![network.name.clone(), network.driver.clone(), network.stack.clone(), subnets.join(", ")]
    };
    let titles = ["NAME", "DRIVER", "STACK", "SUBNETS"];
    printer::listing(&Format::parse(format)?, settings.quiet, &networks, &titles, cells, |network| network.name.clone())
}

/// The only value of an address family.
fn only<T>(option: &str, values: impl IntoIterator<Item = T>) -> Result<Option<T>> {
    let mut values = values.into_iter();
    let first = values.next();
    if values.next().is_some() {
        return Err(Failure::usage(format!("{option}: use at most one IPv4 and one IPv6 value")).into());
    }
    Ok(first)
}

fn auxiliary(text: &str) -> Result<(String, IpAddr)> {
    let parsed = text.split_once('=').and_then(|(name, address)| Some((name.to_owned(), address.parse().ok()?)));
    Ok(parsed
        .ok_or_else(|| Failure::usage(format!("--aux-address {text}: use NAME=IP, for example router=10.9.0.5")))?)
}

async fn connect(client: &Client, container: &str, request: &NetworkConnect) -> Result<()> {
    let view = container_view(client, container).await?;
    let network = &request.network;
    if view.stack.is_empty() {
        client.call(&routes::CONNECT_CONTAINER, [&view.id], request).await?;
    } else {
        client.call(&routes::CONNECT_TASK, [&view.task], request).await?;
    }
    loop {
        let now = container_view(client, &view.id).await?;
        if now.networks.contains_key(network) {
            return Ok(());
        }
        if let Some(why) = now.network_errors.get(network) {
            // Remove the failed network again, so that the next start does not use it.
            let _ = leave(client, &view, network).await;
            let message = format!("cannot connect container {} to network {network}: {why}", view.name);
            return Err(Failure::new(Exit::Failed, message).into());
        }
        tokio::time::sleep(CONTAINER_POLL_INTERVAL).await;
    }
}

async fn disconnect(settings: &Settings, client: &Client, container: &str, network: &str, force: bool) -> Result<()> {
    let view = match container_view(client, container).await {
        Err(ClientError::Refused(detail)) if force && detail.code == ErrorCode::NotFound => {
            // A container that was lost with its host still holds its address.
            let endpoint = client.call(&routes::NETWORK, [network], &()).await?.endpoints.remove(container);
            if let Some(holder) = endpoint.map(|endpoint| endpoint.holder).filter(|holder| !holder.is_empty()) {
                client.call(&routes::RELEASE_ADDRESS, [network], &HolderQuery { holder }).await?;
            } else if settings.dialect.is_docker() {
                return Err(ClientError::Refused(detail).into());
            }
            return Ok(());
        }
        found => found?,
    };
    if force && !settings.dialect.is_docker() && !view.networks.contains_key(network) {
        return Ok(());
    }
    leave(client, &view, network).await?;
    while container_view(client, &view.id).await?.networks.contains_key(network) {
        tokio::time::sleep(CONTAINER_POLL_INTERVAL).await;
    }
    Ok(())
}

async fn leave(client: &Client, view: &ContainerView, network: &str) -> Result<()> {
    if view.stack.is_empty() {
        client.call(&routes::DISCONNECT_CONTAINER, [&view.id, network], &()).await?;
    } else {
        client.call(&routes::DISCONNECT_TASK, [&view.task, network], &()).await?;
    }
    Ok(())
}
