//! What a visitor finds out about the running containers, and what the settings of the stacks protect.

use std::collections::{BTreeMap, BTreeSet};

use orch_assignment::{EndpointAssignment, RouteAssignment, TaskNetwork};
use orch_core::{Stack, State};
use orch_spec::egress::Destination;
use orch_spec::id::NodeId;
use orch_spec::model::{MountSource, NamespaceMode};

use super::cluster::Cluster;
use super::file::secret_version;
use super::host::{Container, Content, Host, Mount};

/// The destinations of the samples of `x-egress`, and one that none of them has.
const DESTINATIONS: [&str; 3] = ["192.0.2.1:443", "198.51.100.0/24", "elsewhere.test"];
const HOSTS: [&str; 2] = ["shop.test", "blog.test"];
const PATHS: [&str; 2] = ["/", "/admin"];

/// A stack and one of its services.
pub(super) type ServiceName = (String, String);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Port {
    pub(super) published: u16,
    target: u16,
    /// It listens on all addresses.
    pub(super) is_public: bool,
}

/// What the running containers of a service have between them.
#[derive(Clone, Default)]
pub(super) struct ServiceView {
    pub(super) ports: BTreeSet<Port>,
    /// The public ports that lead to the container's port of a restricted route.
    pub(super) bypasses: BTreeSet<u16>,
    pub(super) destinations: BTreeSet<&'static str>,
    pub(super) rights: BTreeSet<String>,
    /// The oldest version of each secret, by name.
    pub(super) secrets: BTreeMap<String, usize>,
}

/// A container of a service, whichever task it is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Replica {
    Slot(u32),
    Global(NodeId),
}

#[derive(Clone)]
pub(super) struct MountView {
    pub(super) mount: Mount,
    pub(super) node: NodeId,
    pub(super) content: Option<Content>,
    /// Its file gives it `x-snapshot: false`, and so says that it has no data.
    pub(super) is_excluded: bool,
}

/// Where a stranger's request for a host and path goes.
#[derive(Clone)]
pub(super) struct RouteView {
    pub(super) service: ServiceName,
    pub(super) restrictions: BTreeSet<&'static str>,
    /// The version of the secret of `basic_auth`.
    pub(super) users: Option<usize>,
}

/// What a stack's settings protect.
#[derive(Clone, Default)]
pub(super) struct ProtectionView {
    /// Its volumes and folders.
    pub(super) sources: BTreeSet<String>,
    /// Each key of the stack file, with its volume or folder unless it concerns the whole stack.
    pub(super) keys: BTreeSet<(&'static str, Option<String>)>,
}

#[derive(Default)]
pub(super) struct View {
    pub(super) services: BTreeMap<ServiceName, ServiceView>,
    /// The mounts by target.
    pub(super) replicas: BTreeMap<(ServiceName, Replica), BTreeMap<String, MountView>>,
    /// By host and path.
    pub(super) routes: BTreeMap<(&'static str, &'static str), RouteView>,
    pub(super) protections: BTreeMap<String, ProtectionView>,
    /// The name of each listed snapshot, with the stack that has taken it.
    pub(super) snapshots: BTreeSet<(String, String)>,
}

impl View {
    pub(super) fn of(cluster: &Cluster) -> Self {
        let mut view = Self::default();
        for (node, host) in cluster.hosts.iter().filter(|(_, host)| !host.is_off) {
            for container in host.containers.values().filter(|it| it.runs()) {
                view.enter(&cluster.state, node, host, container);
            }
            view.request_routes(host);
        }
        let state = &cluster.state;
        for stack in state.stacks.values().filter(|stack| stack.removing.is_none()) {
            view.protections.insert(stack.name.clone(), protections(state, stack));
        }
        view.snapshots = state.listed_snapshots(None).into_iter().map(|it| (it.name.clone(), it.taker())).collect();
        view
    }

    fn enter(&mut self, state: &State, node: &NodeId, host: &Host, container: &Container) {
        let task = &container.task;
        let name = (task.stack.clone(), task.service.clone());
        let replica =
            if task.spec.deploy.mode.is_global() { Replica::Global(node.clone()) } else { Replica::Slot(task.slot) };
        let mounts = self.replicas.entry((name.clone(), replica)).or_default();
        for (target, mount) in &container.mounts {
            let content = host.contents.get(&mount.source).cloned();
            let is_excluded = state.stacks.get(&task.stack).is_some_and(|stack| {
                let folders = stack.data.policy.iter().flat_map(|policy| &policy.exclude);
                folders.chain(&stack.data.excluded).any(|source| *source == mount.source)
            });
            mounts.insert(target.clone(), MountView { mount: mount.clone(), node: node.clone(), content, is_excluded });
        }
        let service = self.services.entry(name).or_default();
        let ports = ports(host, container);
        let is_own = |it: &&RouteAssignment| it.stack == task.stack && it.service == task.service;
        for route in routes(host).filter(is_own).filter(|it| !restrictions(it).is_empty()) {
            let bypasses = ports.iter().filter(|port| port.is_public && Some(port.target) == route.route.port);
            service.bypasses.extend(bypasses.map(|port| port.published));
        }
        service.ports.extend(ports);
        service.destinations.extend(destinations(host, container));
        service.rights.extend(rights(container));
        for file in task.files.iter().filter(|file| file.secret) {
            let version = secret_version(&file.content.0);
            let oldest = service.secrets.entry(file.name.clone()).or_insert(version);
            *oldest = version.min(*oldest);
        }
    }

    fn request_routes(&mut self, host: &Host) {
        for name in HOSTS {
            for path in PATHS {
                let matching = routes(host).filter(|it| it.route.host == name && path.starts_with(&it.route.path));
                let Some(route) = matching.max_by_key(|it| it.route.path.len()) else { continue };
                let service = (route.stack.clone(), route.service.clone());
                let users = route.users.as_ref().map(|content| secret_version(&content.0));
                self.routes.insert((name, path), RouteView { service, restrictions: restrictions(route), users });
            }
        }
    }
}

fn routes(host: &Host) -> impl Iterator<Item = &RouteAssignment> {
    host.assignment.ingress.iter().flat_map(|ingress| &ingress.routes).map(|route| &**route)
}

fn restrictions(route: &RouteAssignment) -> BTreeSet<&'static str> {
    let allow = route.login.as_ref().map_or(&route.route.allow, |login| &login.allow);
    let has_login = route.route.basic_auth.is_some() || route.route.forward_auth.is_some();
    let keys = [("allow", allow.is_some()), ("a login", has_login)];
    keys.into_iter().filter(|(_, is_set)| *is_set).map(|(key, _)| key).collect()
}

/// No packet leaves an internal network, and none reaches it by a published port.
fn are_all_internal(host: &Host, endpoints: &[EndpointAssignment]) -> bool {
    let mut open_networks = host.assignment.networks.iter().filter(|network| !network.internal);
    !open_networks.any(|network| endpoints.iter().any(|it| it.network == network.name))
}

fn ports(host: &Host, container: &Container) -> Vec<Port> {
    let task = &container.task;
    let is_public = |address: Option<std::net::IpAddr>| address.is_none_or(|it| it.is_unspecified());
    let mut found = Vec::new();
    if let TaskNetwork::Endpoints { ports, endpoints } = &task.network {
        if are_all_internal(host, endpoints) {
            return found;
        }
        for port in ports {
            found.push(Port { published: port.host_ports.0, target: port.target, is_public: is_public(port.host_ip) });
        }
    }
    for port in host.assignment.mesh_ports.iter().filter(|it| it.stack == task.stack && it.service == task.service) {
        found.push(Port { published: port.published, target: port.target, is_public: is_public(port.host_ip) });
    }
    found
}

/// Those of [`DESTINATIONS`] that a container reaches.
fn destinations(host: &Host, container: &Container) -> Vec<&'static str> {
    let endpoints = match &container.task.network {
        TaskNetwork::None => return Vec::new(),
        TaskNetwork::Host => return DESTINATIONS.to_vec(),
        TaskNetwork::Task(owner) => return host.containers.get(owner).map_or(Vec::new(), |it| destinations(host, it)),
        TaskNetwork::Endpoints { endpoints, .. } => endpoints,
    };
    if are_all_internal(host, endpoints) {
        return Vec::new();
    }
    let allowed = container.task.spec.egress().expect("the loader has checked it");
    let is_allowed = |text: &&str| {
        let destination: Destination = text.parse().expect("a destination");
        allowed.as_ref().is_none_or(|allowed| allowed.contains(&destination))
    };
    DESTINATIONS.into_iter().filter(is_allowed).collect()
}

/// `userns_mode: host` is none: containers have the user namespace of the host without it, too.
fn rights(container: &Container) -> Vec<String> {
    let spec = &container.task.spec;
    let flags = [
        ("privileged", spec.privileged),
        ("use_api_socket", spec.use_api_socket),
        ("network", container.task.network == TaskNetwork::Host),
        ("pid", spec.pid == NamespaceMode::Host),
        ("ipc", spec.ipc == NamespaceMode::Host),
        ("uts", spec.uts == NamespaceMode::Host),
        ("cgroup", spec.cgroup == NamespaceMode::Host),
    ];
    let mut rights: Vec<String> = flags.into_iter().filter(|(_, has)| *has).map(|(key, _)| key.to_owned()).collect();
    rights.extend(spec.cap_add.iter().cloned());
    rights.extend(spec.devices.iter().map(|device| device.source.clone()));
    rights.extend(spec.device_cgroup_rules.iter().cloned());
    rights
}

fn protections(state: &State, stack: &Stack) -> ProtectionView {
    let mut view = ProtectionView::default();
    for revision in stack.services.values().map(|service| state.revision(service.revision)) {
        for mount in revision.spec.volumes.iter().filter(|mount| !mount.read_only) {
            match &mount.source {
                MountSource::Bind { path, .. } => view.sources.insert(path.clone()),
                MountSource::Volume { name: Some(key), .. } => view.sources.insert(revision.volumes[key].clone()),
                _ => continue,
            };
        }
    }
    for volume in view.sources.iter().filter_map(|name| state.volumes.get(name)) {
        if volume.replication.is_some() && state.is_cluster() {
            view.keys.insert(("x-replicate", Some(volume.name.clone())));
        }
        if !stack.data.excluded.contains(&volume.name) {
            view.keys.insert(("x-snapshot", Some(volume.name.clone())));
        }
    }
    let Some(policy) = &stack.data.policy else { return view };
    let keys =
        [("schedule", policy.schedule.is_some()), ("repo", policy.repo.is_some()), ("before_up", policy.before_up)];
    view.keys.extend(keys.into_iter().filter(|(_, is_set)| *is_set).map(|(key, _)| (key, None)));
    let included = policy.include.values().filter(|path| view.sources.contains(*path));
    view.keys.extend(included.map(|path| ("include", Some(path.clone()))));
    view
}
