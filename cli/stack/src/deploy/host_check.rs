//! Checks, before any change, that the host has the runtimes and devices of services and the parent interfaces of networks. Problems are
//! shown at their position in the stack file.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::Result;
use orch_api::client::Client;
use orch_api::control::PlanView;
use orch_api::{routes, unenforced};
use orch_console::exit::{Exit, Failure};
use orch_console::settings::Settings;
use orch_console::{mac_ports, printer};
use orch_notice::{self as notice, Notice};
use orch_spec::diagnostic::Diagnostic;
use orch_spec::lan::lan;
use orch_spec::model::{MountSource, NamespaceMode, NetworkMode, ServiceSpec};

use crate::progress::ObservedStack;
use crate::project::shown_warnings;
use crate::project::stack_file::Loaded;

/// Checks these services and their networks; `None` = all.
///
/// # Errors
/// When something is missing; all problems have been printed.
pub(crate) async fn check(
    settings: &Settings,
    client: &Client,
    loaded: &Loaded,
    chosen: Option<&BTreeSet<String>>,
) -> Result<()> {
    let services =
        || loaded.spec.services.iter().filter(|(name, _)| chosen.is_none_or(|chosen| chosen.contains(*name)));
    let unknown =
        services().filter_map(|(name, spec)| Some(loaded.unknown_runtime(name, &spec.check_runtime().err()?)));
    refuse(settings, loaded, &unknown.collect::<Vec<_>>())?;
    let mut parents: Vec<(&str, String)> = Vec::new();
    for (key, network) in &loaded.spec.networks {
        let is_used = services().any(|(_, spec)| spec.networks.contains_key(key));
        if is_used
            && !network.external
            && let Some(driver) = &network.driver
            && let Ok(Some(lan)) = lan(driver, &network.driver_opts)
        {
            parents.push((key, lan.parent));
        }
    }
    let mut limits: Vec<&str> = services().flat_map(|(_, spec)| unenforced::limits_of(spec)).collect();
    let mut warnings = unenforced::warnings(client, limits.clone()).await;
    if !warnings.is_empty() && client.call(&routes::CLUSTER, [], &()).await?.open {
        // A cluster places tasks on nodes that have the controllers.
        limits.retain(|limit| unenforced::CONTROLLERS.iter().all(|(_, name)| name != limit));
        warnings = unenforced::warnings(client, limits).await;
    }
    printer::warnings(&warnings);
    let writers = services().filter(|(_, spec)| writes_as_caller(spec)).map(|(name, _)| name.as_str());
    warn_of_subordinate_ids(client, loaded, &writers.collect::<Vec<_>>()).await;
    if parents.is_empty() && !services().any(|(_, spec)| spec.wants_cdi_devices()) {
        return Ok(());
    }
    // Without permission or with an older agent, the start of the container reports the problem.
    let Ok(info) = client.call(&routes::INFO, [], &()).await else { return Ok(()) };
    let cluster = client.call(&routes::CLUSTER, [], &()).await?;
    if cluster.has_other_nodes() {
        // Other nodes may have other devices and interfaces.
        return Ok(());
    }
    let mut problems: Vec<Diagnostic> = Vec::new();
    if let Some(devices) = info.cdi_devices {
        let missing = services().filter_map(|(name, spec)| Some((name, spec.cdi_devices(&devices).err()?)));
        problems.extend(missing.map(|(name, device)| loaded.missing_device(name, &device)));
    }
    if let Some(interfaces) = info.parents {
        let missing = parents.iter().filter(|(_, parent)| !has_interface(&interfaces, parent));
        problems.extend(missing.map(|(key, parent)| loaded.missing_parent(key, parent, &interfaces)));
    }
    refuse(settings, loaded, &problems)
}

/// Checks the ports of services that are about to start; `None` = all. `scale` has the values of `--scale`.
///
/// # Errors
/// When one is taken on the Mac around this host.
pub(crate) fn check_ports(
    settings: &Settings,
    loaded: &Loaded,
    chosen: Option<&BTreeSet<String>>,
    scale: &BTreeMap<String, u32>,
) -> Result<()> {
    let mut ports = Vec::new();
    let mut warnings = BTreeSet::new();
    for (name, service) in &loaded.spec.services {
        let replicas = scale.get(name).copied().unwrap_or(service.replicas());
        if replicas > 0 && chosen.is_none_or(|chosen| chosen.contains(name)) {
            ports.extend(&service.ports);
            warnings.extend(unserved_address(loaded, service).map(|address| notice::port_refuses_ipv6(name, &address)));
        }
    }

    let subject = format!("IPv6 of stack {}", loaded.spec.name);
    if !warnings.is_empty() && shown_warnings::are_new(&subject, warnings.iter().map(Notice::to_string).collect()) {
        printer::warnings(&warnings);
    }
    Ok(mac_ports::check_published(settings, ports)?)
}

/// An IPv6 address that a port of a service names, although none of its networks can have IPv6. The clients of `::1` are served anyway.
fn unserved_address(loaded: &Loaded, service: &ServiceSpec) -> Option<IpAddr> {
    let mut networks = service.networks.keys().filter_map(|key| loaded.spec.networks.get(key));
    if service.network_mode != NetworkMode::Stack || networks.any(|it| it.external || it.enable_ipv6 == Some(true)) {
        return None;
    }

    service.ports.iter().filter_map(|port| port.host_ip).find(|address| address.is_ipv6() && !address.is_loopback())
}

/// Whether a service has the ID of the user who runs this command, and a folder of the host to write to.
fn writes_as_caller(spec: &ServiceSpec) -> bool {
    let caller = nix::unistd::getuid();
    let uid = spec.user.as_ref().and_then(|user| user.split(':').next()?.parse().ok());
    !caller.is_root()
        && uid == Some(caller.as_raw())
        && spec.userns_mode != NamespaceMode::KeepId
        && spec.volumes.iter().any(|mount| !mount.read_only && matches!(mount.source, MountSource::Bind { .. }))
}

/// Without root, a user's own ID in a container is another one on the host. Says so once for these services.
async fn warn_of_subordinate_ids(client: &Client, loaded: &Loaded, services: &[&str]) {
    if services.is_empty() {
        return;
    }
    let Ok(info) = client.call(&routes::INFO, [], &()).await else { return };
    if !info.rootless || info.user_ids == Some(1) {
        return;
    }
    let warning = |service: &&str| notice::user_cannot_write(&service);
    let warnings: Vec<Notice> = services.iter().map(warning).collect();
    if shown_warnings::are_new(
        &format!("users of stack {}", loaded.spec.name),
        warnings.iter().map(Notice::to_string).collect(),
    ) {
        printer::warnings(&warnings);
    }
}

fn refuse(settings: &Settings, loaded: &Loaded, problems: &[Diagnostic]) -> Result<()> {
    if problems.is_empty() {
        return Ok(());
    }
    loaded.print_problems(settings, problems);
    Err(Failure::reported(Exit::Failed).into())
}

/// Prints warnings about the agent's host, such as another firewall that blocks containers.
pub(crate) async fn print_host_warnings(client: &Client) {
    // Without permission or with an older agent there are no warnings.
    let Ok(info) = client.call(&routes::INFO, [], &()).await else { return };
    printer::warnings(&info.warnings);
}

/// Names the ports that a plan has opened to the network, although the host's firewall refuses them to its own programs.
pub(crate) async fn warn_of_open_ports(client: &Client, stack: &str, plan: &PlanView, observed: &ObservedStack) {
    let tasks = observed.tasks.values().filter(|task| !task.one_off);
    let published = Vec::from_iter(tasks.flat_map(|task| task.ports.iter().map(move |port| (&task.service, port))));
    if plan.operations.is_empty() || published.is_empty() {
        return;
    }
    // Without permission or with an older agent there are no warnings.
    let Ok(open) = client.call(&routes::PORTS_PAST_FIREWALL, [], &()).await else { return };

    let mut warnings = BTreeSet::new();
    for (service, port) in published.into_iter().filter(|(_, port)| port.host_ip.is_none_or(|ip| ip.is_unspecified())) {
        let (first, last) = port.host_ports;
        if let Some(number) = open.iter().find(|number| port.protocol == "tcp" && (first..=last).contains(number)) {
            warnings.insert(notice::port_passes_firewall(number, service, &port.target));
        }
    }
    if !warnings.is_empty()
        && shown_warnings::are_new(&format!("ports of stack {stack}"), warnings.iter().map(Notice::to_string).collect())
    {
        printer::warnings(&warnings);
    }
}

/// Whether the host has this interface, or the one that it is a VLAN of.
fn has_interface(interfaces: &[String], parent: &str) -> bool {
    let base = parent.rsplit_once('.').map(|(base, _)| base);
    interfaces.iter().any(|name| name == parent || Some(name.as_str()) == base)
}
