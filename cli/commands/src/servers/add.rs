//! `node add`: installs orch on hosts, and makes them a cluster or nodes of one.
//!
//! Every host joins as a worker, and becomes a manager only when a manager has reached it. So a closed port never costs the quorum.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;

use anyhow::Result;
use orch_api::client::Client;
use orch_api::cluster::{ClusterView, InitRequest};
use orch_api::control::{NodeRole, NodeView};
use orch_api::routes;
use orch_api::service::NodeUpdate;
use orch_console::args::{NodeAdd, RoleArg};
use orch_console::connect::{connect, connect_existing};
use orch_console::contexts::{Context, Contexts};
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::settings::{Reach, Settings};
use orch_console::ssh::Ssh;
use orch_notice as notice;
use orch_spec::role::Role;

use super::executable::{Executable, Executables, check_versions};
use super::joining::{Nodes, parse_address, restarted};
use super::nat::NamedNode;
use super::network::{broken_tunnels, check_reach, port_of, reaches};
use super::server::{Purpose, Server, report};

/// Three managers survive the loss of one.
const DEFAULT_MANAGERS: usize = 3;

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
    /// The hosts of this command that the managers reach.
    added_nodes: Vec<NamedNode>,
    /// Their clients, by node ID.
    clients: BTreeMap<String, Client>,
}

/// `node add`.
pub(crate) async fn run(settings: &Settings, args: &NodeAdd) -> Result<Exit> {
    let mut hosts = args.hosts.iter().map(|host| Ssh::parse(host)).collect::<Result<Vec<_>, _>>()?;
    let mut executables = Executables::open(&args.source).await?;
    let mut cluster = Cluster::find(settings, args, &mut hosts).await?;
    let mut failed = 0;
    for (place, host) in hosts.iter().enumerate() {
        let address = if place == 0 { args.advertise_addr.as_deref() } else { None };
        if let Err(error) = cluster.add(settings, args, host, address, &mut executables).await {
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
            clients: BTreeMap::new(),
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
            let managers =
                nodes.iter().filter(|node| node.role == NodeRole::Manager && node.state.as_str() != "down").count();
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

    /// Adds one host. `address`: the one that the user has given for it.
    async fn add(
        &mut self,
        settings: &Settings,
        args: &NodeAdd,
        host: &Ssh,
        address: Option<&str>,
        executables: &mut Executables,
    ) -> Result<()> {
        let has_given_ip = args.advertise_addr.as_deref().and_then(parse_address).is_some();
        if self.managers == 0 && address.is_none() && has_given_ip {
            let text = "it waits for the first host, which is to make the cluster with `--advertise-addr`";
            return Err(Failure::new(Exit::Failed, text).into());
        }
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
        let address = self.unless_taken(&server, address).await?;
        if settings.dry_run {
            self.describe(&server, executable.as_ref().map(|new| new.version.as_str()), is_manager, address);
            return Ok(());
        }
        if !is_set_up {
            self.set_up(&server, executable.as_deref()).await?;
        }
        if !server.has("systemd") {
            printer::say(notice::no_systemd(&host.host()));
        }
        let client = server.client();
        let mut view = client.call(&routes::CLUSTER, [], &()).await?;
        if view.removed {
            return Err(Failure::new(Exit::Failed, "it was removed from the cluster, and has not left it yet")
                .hint(format!("run `orch --host {host} cluster leave`, and then this command again"))
                .into());
        }
        let own =
            NamedNode { id: view.node.clone(), host: host.host().to_owned(), public: server.public_address().await };
        match self.manager.clone() {
            None => {
                view = self.init(args, &server, &client, &view).await?;
                if own.public.is_some() && args.advertise_addr.is_none() {
                    printer::say(notice::node_behind_nat(&own.host));
                }
            }
            Some(manager) => {
                let nodes = Nodes {
                    manager: &manager,
                    host,
                    context: self.context.as_deref(),
                    named: &self.added_nodes,
                    clients: &self.clients,
                };
                if !view.open {
                    let advertise = address.filter(|given| parse_address(given).is_some()).unwrap_or_default();
                    view = nodes.join(&client, advertise, args.advertise_addr.is_none()).await?;
                }
                self.remember(&server, &view.node)?;
                view = nodes.set_address(&client, view, &own, address).await?;
                check_reach(&manager, &view).await?;
                if is_manager && view.role != NodeRole::Manager {
                    check_address(&manager, &view).await?;
                    view = promote(&manager, &client, &view.node).await?;
                    self.managers += 1;
                }
            }
        }
        say(&server, &format!("{} at {}", view.role, view.address));
        self.added_nodes.push(NamedNode { id: view.node.clone(), ..own });
        self.clients.insert(view.node.clone(), client.clone());
        if view.role == NodeRole::Manager {
            self.added_managers.push((host.host().to_owned(), client));
        }
        Ok(())
    }

    /// The given address, unless another node has it: a script may pass the address of the cluster's first host with every further one.
    async fn unless_taken<'a>(&self, server: &Server, address: Option<&'a str>) -> Result<Option<&'a str>> {
        let ip = |text: &str| parse_address(text).map(|(ip, _)| ip);
        let (Some(manager), Some(given)) = (&self.manager, address.and_then(ip)) else { return Ok(address) };
        let members = manager.call(&routes::CLUSTER, [], &()).await?.members;
        let is_taken =
            members.iter().any(|member| member.node != server.fact("node") && ip(&member.address) == Some(given));
        Ok(if is_taken { None } else { address })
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
    fn describe(&mut self, server: &Server, version: Option<&str>, is_manager: bool, address: Option<&str>) {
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
        let address = address.map(|address| format!("; other nodes will reach it at {address}")).unwrap_or_default();
        printer::line(&format!("{host}: {step}{address}"));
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
            printer::say(notice::no_wireguard());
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
            printer::say(notice::former_node_listed(&old.hostname, &old.id));
        }
        let is_ready = |id: &str| nodes.iter().any(|node| node.id == id && node.state.as_str() == "ready");
        let mut closed = Vec::new();
        // The first manager has reached each host already.
        for (name, client) in self.added_managers.iter().skip(1) {
            for other in view.members.iter().filter(|member| is_ready(&member.node)) {
                if !reaches(client, &other.node).await {
                    closed.push(notice::cluster_port_closed(&name, &port_of(&other.address)));
                }
            }
        }
        // The managers stand for the former nodes, which may be hundreds.
        let is_probed = |node: &&NodeView| {
            self.clients.contains_key(&node.id) || node.role == NodeRole::Manager && node.state.as_str() == "ready"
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
    restarted(client, |view| view.role == NodeRole::Manager && !view.leader.is_empty() && !view.members.is_empty())
        .await
}
