//! `node add`: installs orch on hosts, and makes them a cluster or nodes of one.
//!
//! Every host joins as a worker, and becomes a manager only when a manager has reached it. So a closed port never costs the quorum.

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use orch_api::client::{Client, ClientError};
use orch_api::cluster::{ClusterView, InitRequest, JoinRequest, TokenRequest};
use orch_api::control::NodeView;
use orch_api::error::ErrorCode;
use orch_api::routes;
use orch_api::service::NodeUpdate;
use orch_console::args::{NodeAdd, RoleArg};
use orch_console::connect::{connect, connect_existing};
use orch_console::contexts::{Context, Contexts};
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::settings::{Reach, Settings};
use orch_console::ssh::Ssh;
use orch_spec::role::Role;
use tokio::time::Instant;

use super::executable::{Executable, Executables, check_versions};
use super::network::{FIREWALL_HINT, broken_tunnels, check_reach, port_of, reaches};
use super::server::{Purpose, Server, report};
use crate::commands::cluster::wait_for_membership;

/// Three managers survive the loss of one.
const DEFAULT_MANAGERS: usize = 3;
/// The token is used at once.
const TOKEN_LIFE_SECONDS: u64 = 300;
/// A small, busy server needs most of a minute to restart and to fetch the state.
const RESTART_TIMEOUT: Duration = Duration::from_secs(90);

/// The cluster that hosts are added to.
struct Cluster {
    /// The name of the cluster's context, if there is one.
    context: Option<String>,
    /// A manager; `None` until the first host has made the cluster.
    manager: Option<Client>,
    id: String,
    /// The number of managers.
    managers: usize,
    /// The managers among the hosts of this command.
    added_managers: Vec<(String, Client)>,
    /// The IDs of the hosts of this command that the managers reach.
    added_nodes: Vec<String>,
}

/// `node add`.
pub(in super::super) async fn run(settings: &Settings, args: &NodeAdd) -> Result<Exit> {
    let mut hosts = args.hosts.iter().map(|host| Ssh::parse(host)).collect::<Result<Vec<_>, _>>()?;
    let mut executables = Executables::open(&args.source).await?;
    let mut cluster = Cluster::find(settings, args, &mut hosts).await?;
    let mut failed = 0;
    for host in &hosts {
        if let Err(error) = cluster.add(settings, args, host, &mut executables).await {
            report(settings, host.host(), error);
            failed += 1;
        }
    }
    let has_closed_ports = !settings.dry_run && cluster.report_closed_ports().await?;
    if !settings.dry_run
        && cluster.manager.is_some()
        && let Some(name) = &cluster.context
    {
        cluster.make_current(settings, name).await?;
    }
    match failed {
        0 if has_closed_ports => {
            Err(Failure::new(Exit::Failed, "the hosts have joined, but cannot reach each other on all ports")
                .hint("open these ports between the hosts; orch changes no firewall")
                .into())
        }
        0 => Ok(Exit::Done),
        _ => Err(Failure::new(Exit::Failed, format!("{failed} of {} hosts could not be added", hosts.len())).into()),
    }
}

fn say(server: &Server, text: &str) {
    printer::message(&format!("{}: {text}", server.ssh.host()));
}

/// The executable that a host needs; `None` if the host keeps the one that it has.
async fn executable_to_install(server: &Server, executables: &mut Executables) -> Result<Option<Rc<Executable>>> {
    if server.has("cluster") && server.has("sum") {
        return Ok(None);
    }
    let executable = executables.get(server.machine()).await?;
    if executable.sum == server.fact("sum") {
        return Ok(None);
    }
    if server.has("version") {
        check_versions(server.fact("version"), &executable.version, false)?;
    }
    Ok(Some(executable))
}

impl Cluster {
    /// Finds the cluster that the options mean. If that is a single host so far, it moves to the front of `hosts`.
    async fn find(settings: &Settings, args: &NodeAdd, hosts: &mut [Ssh]) -> Result<Self> {
        let new = |context| Self {
            context,
            manager: None,
            id: String::new(),
            managers: 0,
            added_managers: Vec::new(),
            added_nodes: Vec::new(),
        };
        if args.name.is_some() && settings.target_variable.is_some() && args.name != settings.context {
            return Err(Failure::usage("--name cannot be combined with --host or another --context").into());
        }
        let local = if args.name.is_none() && settings.host.is_none() {
            connect_existing(settings).ok().flatten()
        } else {
            None
        };
        let is_in_local_cluster = match &local {
            Some(client) => client.call(&routes::CLUSTER, [], &()).await?.open,
            None => false,
        };
        let is_current = args.name.is_none() && (settings.host.is_some() || is_in_local_cluster);
        let name = args.name.clone().unwrap_or_else(|| hosts[0].host().replace([':', '%'], "-"));
        let settings = if is_current {
            settings.clone()
        } else {
            Contexts::check_name(&name)?;
            let Some(context) = Contexts::read()?.contexts.remove(&name) else { return new(Some(name)).checked(args) };
            settings.aimed_at(Some(name), context, Reach::Cluster)?
        };
        let place = settings.context.as_ref().map_or("the cluster".to_owned(), |name| format!("context {name}"));
        let client = connect(&settings)?;
        let view = client.call(&routes::CLUSTER, [], &()).await.map_err(|error| {
            Failure::new(Exit::Failed, format!("{place}: {}", orch_api::error::chain(&error)))
                .hint("for a new cluster, use a new `--name`, or `orch context rm` the former one")
        })?;
        if view.open {
            // A host that replaces a lost manager becomes one.
            let nodes = client.call(&routes::NODES, [], &()).await?;
            let managers = nodes.iter().filter(|node| node.role == "manager" && node.state.as_str() != "down").count();
            return Self { manager: Some(client), id: view.id, managers, ..new(settings.context) }.checked(args);
        }
        let own = settings.host.as_deref().and_then(Ssh::from_url).map(|ssh| ssh.to_string());
        let Some(place) = hosts.iter().position(|host| Some(host.to_string()) == own) else {
            return Err(Failure::new(Exit::Failed, format!("{place} is a single host, and no cluster"))
                .hint("name that host first to make it a cluster with the others, or use a new `--name` for a cluster without it")
                .into());
        };
        hosts[..=place].rotate_right(1);
        new(settings.context).checked(args)
    }

    /// Refuses options that do not fit the cluster.
    fn checked(self, args: &NodeAdd) -> Result<Self> {
        if self.manager.is_none() && args.role == Some(RoleArg::Worker) {
            return Err(Failure::usage("a new cluster needs a manager")
                .hint("add its first host without `--role worker`")
                .into());
        }
        Ok(self)
    }

    async fn add(
        &mut self,
        settings: &Settings,
        args: &NodeAdd,
        host: &Ssh,
        executables: &mut Executables,
    ) -> Result<()> {
        let server = Server::open(host).await?;
        server.check_cluster(&self.id)?;
        let is_member = server.has("cluster");
        let executable = executable_to_install(&server, executables).await?;
        if self.managers > 0 && !is_member && server.has("stack") {
            let text = format!("it runs the stack {}, which the cluster would not know about", server.fact("stack"));
            return Err(Failure::new(Exit::Failed, text).hint("take its stacks down first; their volumes stay").into());
        }
        let is_set_up = is_member && server.has("answers") && server.has("service") == server.has("systemd");
        if !is_set_up {
            server.check_rights()?;
        }
        let is_manager = args.role.map_or(self.managers < DEFAULT_MANAGERS, |role| role == RoleArg::Manager);
        if settings.dry_run {
            self.describe(&server, executable.as_ref().map(|new| new.version.as_str()), is_manager);
            return Ok(());
        }
        if !is_set_up {
            self.set_up(&server, executable.as_deref()).await?;
        }
        if !server.has("systemd") {
            printer::message(&format!(
                "warning: {} has no systemd, so a boot does not start `orch agent`; add it to its init system",
                host.host()
            ));
        }
        let client = server.client();
        let mut view = client.call(&routes::CLUSTER, [], &()).await?;
        if view.removed {
            return Err(Failure::new(Exit::Failed, "it was removed from the cluster, and has not left it yet")
                .hint(format!("run `orch --host {host} cluster leave`, and then this command again"))
                .into());
        }
        match self.manager.clone() {
            None => view = self.init(args, &server, &client, &view).await?,
            Some(manager) => {
                if !view.open {
                    view = join(&manager, &client).await?;
                }
                self.remember(&server, &view.node)?;
                check_reach(&manager, &view).await?;
                if is_manager && view.role != "manager" {
                    check_address(&manager, &view).await?;
                    view = promote(&manager, &client, &view.node).await?;
                    self.managers += 1;
                }
            }
        }
        say(&server, &format!("{} at {}", view.role, view.address));
        self.added_nodes.push(view.node.clone());
        if view.role == "manager" {
            self.added_managers.push((host.host().to_owned(), client));
        }
        Ok(())
    }

    /// Installs the executable, if there is one, and starts the agent.
    async fn set_up(&self, server: &Server, executable: Option<&Executable>) -> Result<()> {
        match executable {
            Some(new) => say(server, &format!("installing orch {}", new.version)),
            None => say(server, "starting its agent"),
        }
        server.install(Purpose::Add, &self.id, executable).await?;
        if server.fact("rights") != "root" {
            say(server, &format!("user {} is in the group orch, which is as powerful as root", server.fact("user")));
        }
        Ok(())
    }

    /// Says what a run would do.
    fn describe(&mut self, server: &Server, version: Option<&str>, is_manager: bool) {
        let install =
            version.map(|version| format!("install orch {version} as {}, ", server.fact("path"))).unwrap_or_default();
        let host = server.ssh.host();
        let role = if is_manager { "manager" } else { "worker" };
        let is_member = server.has("cluster");
        let step = if is_member && is_manager {
            "is a node already; a worker becomes a manager".to_owned()
        } else if is_member {
            "is a node already".to_owned()
        } else if self.managers == 0 {
            format!("{install}make a new cluster")
        } else {
            format!("{install}join as {role}")
        };
        printer::line(&format!("{host}: {step}"));
        if is_manager && !is_member {
            self.managers += 1;
        }
    }

    async fn init(
        &mut self,
        args: &NodeAdd,
        server: &Server,
        client: &Client,
        view: &ClusterView,
    ) -> Result<ClusterView> {
        // Before the cluster exists: after an interruption, only the context tells it from a cluster of others.
        if let Some(name) = &self.context {
            Contexts::change(|all| {
                let context = all.contexts.entry(name.clone()).or_default();
                context.host = server.ssh.to_string();
                context.cluster = view.id.clone();
            })?;
        }
        let is_usable = |address: &IpAddr| !address.is_loopback();
        let reached = server.fact("address").parse().ok().filter(is_usable).map(|address| address.to_string());
        let request = InitRequest {
            advertise: args.advertise_addr.clone().or(reached).unwrap_or_default(),
            ..InitRequest::default()
        };
        self.remember(server, &view.node)?;
        let view = client.call(&routes::INIT_CLUSTER, [], &request).await?;
        if view.encrypted == Some(false) {
            printer::message(
                "note: this kernel has no WireGuard, so traffic between containers is not encrypted; see `orch cluster encryption`",
            );
        }
        self.manager = Some(client.clone());
        self.id = view.id.clone();
        self.managers = 1;
        Ok(view)
    }

    /// Records in the context how a node is reached, for upgrades and for the loss of a manager.
    fn remember(&self, server: &Server, node: &str) -> Result<(), Failure> {
        let Some(name) = &self.context else { return Ok(()) };
        Contexts::change(|all| {
            if let Some(context) = all.contexts.get_mut(name) {
                context.nodes.insert(node.to_owned(), server.ssh.to_string());
            }
        })
    }

    async fn make_current(&self, settings: &Settings, name: &str) -> Result<()> {
        let Some(manager) = &self.manager else { return Ok(()) };
        let view = manager.call(&routes::CLUSTER, [], &()).await?;
        Contexts::change(|all| {
            if let Some(context) = all.contexts.get_mut(name) {
                let url = match context.nodes.get(&view.node) {
                    Some(url) if context.host.starts_with("ssh://") => url.clone(),
                    _ => context.host.clone(),
                };
                *context = Context { cluster: view.id.clone(), ..context.clone() }.with_managers(&view, &url);
            }
            // A context that was chosen for this command alone does not become the current one.
            if settings.context.as_deref() != Some(name) {
                name.clone_into(&mut all.current);
            }
        })?;
        let count = view.members.len();
        printer::message(&format!("context {name} has {count} {}", if count == 1 { "node" } else { "nodes" }));
        if settings.context.as_deref() != Some(name) {
            printer::message("commands now act on it; `orch context use default` returns to this machine");
        }
        Ok(())
    }

    /// Names the ports that nodes cannot reach on each other. Returns whether there are any.
    async fn report_closed_ports(&self) -> Result<bool> {
        let Some(manager) = &self.manager else { return Ok(false) };
        let view = manager.call(&routes::CLUSTER, [], &()).await?;
        let nodes = manager.call(&routes::NODES, [], &()).await?;
        let is_replaced = |old: &&NodeView| nodes.iter().any(|node| node.hostname == old.hostname && node.id != old.id);
        for old in nodes.iter().filter(|node| node.state.as_str() == "down").filter(is_replaced) {
            printer::message(&format!(
                "note: a former {} is still listed; `orch node rm {}` removes it",
                old.hostname, old.id
            ));
        }
        let is_ready = |id: &str| nodes.iter().any(|node| node.id == id && node.state.as_str() == "ready");
        let mut closed = Vec::new();
        // The first manager has reached each host already.
        for (name, client) in self.added_managers.iter().skip(1) {
            for other in view.members.iter().filter(|member| is_ready(&member.node)) {
                if !reaches(client, &other.node).await {
                    closed.push(format!("{name} cannot reach TCP port {}", port_of(&other.address)));
                }
            }
        }
        // The managers stand for the former nodes, which may be hundreds.
        let is_probed = |node: &&NodeView| {
            self.added_nodes.contains(&node.id) || node.role == "manager" && node.state.as_str() == "ready"
        };
        let probed = Vec::from_iter(nodes.iter().filter(is_probed));
        if probed.len() > 1 && !self.added_nodes.is_empty() {
            printer::message("checking the network between the hosts");
            closed.extend(broken_tunnels(manager, &probed).await);
        }
        printer::warnings(&closed);
        Ok(!closed.is_empty())
    }
}

/// Joins as a worker. Returns the view of the new node.
async fn join(manager: &Client, client: &Client) -> Result<ClusterView> {
    let token = TokenRequest { role: Role::Worker, rotate: false, life: Some(TOKEN_LIFE_SECONDS), once: true };
    let token = manager.call(&routes::CREATE_TOKEN, [], &token).await.context("cannot create a join token")?;
    let mut managers = token.managers.into_iter();
    let first = managers.next().unwrap_or_default();
    let others = managers.collect();
    let request = JoinRequest { token: token.token, manager: first.clone(), others, ..JoinRequest::default() };
    let joined = client.call(&routes::JOIN_CLUSTER, [], &request).await.map_err(|error| match error {
        ClientError::Refused(refusal) if refusal.code == ErrorCode::Unavailable => {
            let text = format!("it cannot reach TCP port {}: {}", port_of(&first), refusal.message);
            anyhow::Error::from(Failure::new(Exit::Failed, text).hint(FIREWALL_HINT))
        }
        other => other.into(),
    })?;
    printer::warnings(&joined.warnings);
    restarted(client, |view| view.id == joined.cluster && view.connected).await
}

/// Refuses a manager at the address of a lost one: a host that was installed again.
async fn check_address(manager: &Client, node: &ClusterView) -> Result<()> {
    let members = manager.call(&routes::CLUSTER, [], &()).await?.members;
    let Some(former) = members.iter().find(|member| member.address == node.address && member.node != node.node) else {
        return Ok(());
    };
    Err(Failure::new(Exit::Failed, "it has joined as a worker, because a former node with its address is still listed")
        .hint(format!("run `orch node rm {}`, and then this command again", former.node))
        .into())
}

/// Makes a worker a manager.
async fn promote(manager: &Client, client: &Client, node: &str) -> Result<ClusterView> {
    let update = NodeUpdate { role: Some(Role::Manager.to_string()), ..NodeUpdate::default() };
    manager.call(&routes::UPDATE_NODE, [node], &update).await?;
    restarted(client, |view| view.role == "manager" && !view.leader.is_empty() && !view.members.is_empty()).await
}

/// Waits until the agent has restarted in its new role.
async fn restarted(client: &Client, is_there: impl Fn(&ClusterView) -> bool) -> Result<ClusterView> {
    let deadline = Instant::now() + RESTART_TIMEOUT;
    while !wait_for_membership(client, &is_there).await {
        if Instant::now() > deadline {
            return Err(Failure::new(Exit::Failed, "it has joined, but does not get an answer of a manager")
                .hint("it keeps trying; `orch cluster info` on the host shows its state")
                .into());
        }
    }
    Ok(client.call(&routes::CLUSTER, [], &()).await?)
}
