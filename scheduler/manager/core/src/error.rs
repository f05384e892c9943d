//! Why a command is refused. A refused command changes nothing.

mod consequence;
mod data;
pub(crate) mod node_property;
mod protection;
mod release;
mod unmet;

pub use self::consequence::ConsequenceFault;
pub use self::data::DataFault;
pub use self::protection::ProtectionFault;
pub use self::release::ReleaseFault;
pub use self::unmet::Unmet;
use std::net::IpAddr;

use orch_spec::id::NetworkName;
use orch_spec::request::SelectionFault;

use crate::error::node_property::node_property;
use crate::state::{MemberRefusal, SecurityFault, ServiceRef};

/// An error's stable code for programs, and a hint for users.
pub trait Hint {
    /// `not_found`, `conflict`, `invalid`, `in_use`, `unavailable`, `superseded`.
    fn code(&self) -> &'static str;
    /// What the user can do about it, if known.
    fn hint(&self) -> Option<String>;
}

/// Why a command is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The request is invalid.
    #[error(transparent)]
    Spec(#[from] SpecFault),
    /// The request refers to something that does not exist.
    #[error(transparent)]
    Missing(#[from] Missing),
    /// The request conflicts with something that exists.
    #[error(transparent)]
    Clash(#[from] Clash),
    /// The change of managers is not possible.
    #[error(transparent)]
    Member(#[from] MemberRefusal),
    /// The security command is not possible.
    #[error(transparent)]
    Security(#[from] SecurityFault),
    /// Traffic would lack its protection.
    #[error(transparent)]
    Protection(#[from] ProtectionFault),
    /// The volume cannot be moved.
    #[error(transparent)]
    Volume(#[from] VolumeFault),
    /// A snapshot, a copy or a time to live is not possible.
    #[error(transparent)]
    Data(#[from] DataFault),
    /// The plan has consequences that must not happen.
    #[error(transparent)]
    Consequence(#[from] ConsequenceFault),
    /// There is no way back.
    #[error(transparent)]
    Release(#[from] ReleaseFault),
    /// The client is bound to stacks.
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
    /// The stack file leaves open what is meant.
    #[error(transparent)]
    Selection(#[from] SelectionFault),
    /// The stack is not as the request presumes.
    #[error(transparent)]
    Unmet(#[from] Unmet),
    /// The leader has refused a plan in its review, in these words.
    #[error("{0}")]
    ByLeader(String),
    /// The entry lacks a review of the state as it is now. The leader reviews it again.
    #[error("the state has changed since the leader checked this change")]
    Unreviewed,
    /// The stack is being removed.
    #[error("stack {stack} is being removed")]
    Busy { stack: String },
    /// The node holds the only copy of volumes that are in use.
    #[error("node {node} holds the only copy of volume {}", list(volumes))]
    OnlyCopy {
        /// The node's host name.
        node: String,
        volumes: Vec<String>,
    },
    /// The node holds the only copy of volumes, and is down, so nothing can be moved from it.
    #[error("node {node} holds the only copy of volume {}, and is down", list(volumes))]
    LostCopy {
        /// The node as the user has named it.
        node: String,
        volumes: Vec<String>,
    },
    /// The node holds the only copy of folders that services mount.
    #[error("node {node} holds the only copy of folder {}", list(folders))]
    OnlyFolder {
        /// The node's host name.
        node: String,
        folders: Vec<String>,
    },
    /// Only nodes that are down can be removed without `force`.
    #[error("node {node} is still up")]
    Alive {
        /// The node's host name.
        node: String,
    },
    /// A container that never runs twice may still be running on a node that does not answer.
    #[error("{container} may still be running on node {node}, and must not run twice")]
    MayRun {
        /// The node's host name.
        node: String,
        container: String,
    },
    /// The node has already sent a newer report.
    #[error("node {node} has already sent a newer report")]
    Superseded {
        node: String,
        /// The session of that report.
        session: u64,
    },
    /// The resource is in use.
    #[error("{kind} {name} is in use by {}", list(users))]
    InUse {
        /// `network` or `volume`.
        kind: &'static str,
        name: String,
        /// Containers or stacks that use it.
        users: Vec<String>,
    },
}

/// A volume cannot be moved.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VolumeFault {
    /// No node has its data, or all may have.
    #[error("volume {0} has no node of its own")]
    Unpinned(String),
    /// The volume is there already.
    #[error("volume {name} is already on {node}")]
    There {
        name: String,
        /// The node's host name.
        node: String,
    },
    /// An earlier move has not ended.
    #[error(
        "the last move of volume {name} has not ended: {node} keeps its copy until the service runs on the new node"
    )]
    Unfinished {
        name: String,
        /// Host name of the node with the former copy.
        node: String,
    },
    /// One of the two nodes is down.
    #[error("volume {name} cannot be moved while node {node} is down")]
    Down {
        name: String,
        /// The node's host name.
        node: String,
    },
    /// The tasks of the volume wait for a person.
    #[error("{0}")]
    Problem(String),
    /// The volume's files are not orch's to copy.
    #[error("volume {name} cannot be moved: its files are at {device}, as its driver options say")]
    Foreign {
        name: String,
        /// The option `device`.
        device: String,
    },
    /// The volume cannot start empty where it has files.
    #[error("{node} has a copy of volume {name}")]
    NotEmpty {
        name: String,
        /// The node's host name.
        node: String,
    },
    /// The node cannot run a service that uses it.
    #[error("node {node} cannot run service {service}, which uses volume {name}: it {why}")]
    Unfit {
        /// The volume.
        name: String,
        /// The node's host name.
        node: String,
        service: String,
        /// The obstacle.
        why: String,
    },
}

/// An invalid request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpecFault {
    /// An invalid name.
    #[error("{kind} name `{name}` is not valid")]
    Name {
        /// The kind of the named resource.
        kind: &'static str,
        name: String,
    },
    /// A reference to an undefined key.
    #[error("service {service} refers to {kind} {key}, which the stack does not define")]
    Undefined {
        /// The service that refers to it.
        service: String,
        /// `network`, `volume`, `secret`, `config`, `service`.
        kind: &'static str,
        key: String,
    },
    /// A dependency cycle.
    #[error("dependency cycle between services: {}", services.join(" -> "))]
    Cycle {
        /// The cycle; the first service is repeated at the end.
        services: Vec<String>,
    },
    /// Too many replicas.
    #[error("service {service} has {wanted} replicas; the limit is {limit}")]
    TooMany {
        service: String,
        /// The requested number.
        wanted: u64,
        /// The maximum.
        limit: u64,
    },
    /// A fixed container name with several replicas.
    #[error("service {service} has {replicas} replicas, but container_name {name} allows only one")]
    NamedReplicas { service: String, name: String, replicas: u32 },
    /// A fixed address with several replicas.
    #[error(
        "service {service} has {replicas} replicas, but its fixed address {address} on network {network} allows only one"
    )]
    AddressedReplicas { service: String, network: NetworkName, address: IpAddr, replicas: u32 },
    /// A secret or config without content.
    #[error("service {service}: {kind} {key} has no content ({why})")]
    NoContent {
        service: String,
        /// `secret` or `config`.
        kind: &'static str,
        key: String,
        /// Why there is none.
        why: &'static str,
    },
    /// An invalid network definition or address.
    #[error("network {network}: {problem}")]
    Network {
        network: NetworkName,
        /// What is wrong with it.
        problem: String,
    },
    /// An unknown property in a placement constraint or preference.
    #[error("service {service}: placement uses the unknown node property `{key}`")]
    Property {
        service: String,
        /// The property.
        key: String,
    },
    /// Options that contradict each other, or an invalid value.
    #[error("{0}")]
    Options(String),
    /// An unsupported setting.
    #[error("{of}: {what} is not supported")]
    Unsupported {
        /// The service or volume.
        of: String,
        /// The setting.
        what: String,
        /// The alternative.
        hint: &'static str,
    },
}

/// Something that does not exist.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Missing {
    /// A host whose certificate orch provides.
    #[error("no route has the host {0} and `tls: auto`")]
    Host(String),
    /// No such stack.
    #[error("no such stack: {0}")]
    Stack(String),
    /// No such service in the stack.
    #[error("no such service: {service} (stack {stack} has {})", list(has))]
    Service {
        stack: String,
        service: String,
        /// The services of the stack.
        has: Vec<String>,
    },
    /// A container's name stands where a service is expected.
    #[error("no such service: {container}")]
    ServiceOfContainer { container: String, service: String },
    /// No such task.
    #[error("no such task: {0}")]
    Task(String),
    /// No such network.
    #[error("no such network: {0}")]
    Network(String),
    /// No such volume.
    #[error("no such volume: {0}")]
    Volume(String),
    /// A volume that a deployed service mounts was removed.
    #[error("volume {name} of service {service} was removed")]
    RemovedVolume {
        /// The volume.
        name: String,
        service: String,
    },
    /// No such node.
    #[error("no such node: {0}")]
    Node(String),
    /// No previous version for a rollback.
    #[error("service {service} of stack {stack} has no previous version to roll back to")]
    Version { stack: String, service: String },
    /// A secret or config.
    #[error("no such {kind}: {name}")]
    Object {
        /// `secret` or `config`.
        kind: &'static str,
        name: String,
    },
    /// An external network, volume, secret or config, which must be created first.
    #[error("external {kind} {name} (key {key} of stack {stack}) does not exist")]
    External {
        /// `network` or `volume`.
        kind: &'static str,
        name: String,
        /// The key in the file.
        key: String,
        stack: String,
    },
    /// A container whose namespace another one joins.
    #[error("service {service} joins the {namespace} namespace of {with}, which has no container")]
    Namespace {
        service: String,
        /// `network`, `pid`, `ipc`.
        namespace: &'static str,
        /// The missing service or container.
        with: String,
    },
}

/// A conflict with something that exists.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Clash {
    /// Host and path belong to another service.
    #[error("{route} is a route of service {service} of stack {stack}")]
    Route { route: String, stack: String, service: String },
    /// A host has one source of certificates.
    #[error("all routes of {host} need the same `tls`, and service {service} of stack {stack} has another")]
    Tls { host: String, stack: String, service: String },
    /// A stack copy asks for a host name of another stack.
    #[error("a copy cannot serve {host}: stack {stack} has that name")]
    HostForCopy { host: String, stack: String },
    /// A stack asks for a host name of a stack copy.
    #[error("the copy {stack} serves {host}, and shares it with no other stack")]
    HostOfCopy { host: String, stack: String },
    /// A service publishes a port of the ingress.
    #[error("port {port}/tcp is needed by the ingress and by service {service} of stack {stack}")]
    IngressPort { port: u16, stack: String, service: String },
    /// A port that is already published on the host.
    #[error("port {port}/{protocol} of {wants} is already published by {has}")]
    Port {
        port: u16,
        protocol: String,
        /// The container that requests it.
        wants: String,
        /// The container that publishes it.
        has: String,
        rival: PortRival,
    },
    /// A port range without a free port.
    #[error("no free port in {first}-{last}/{protocol} for {wants}")]
    PortRange {
        /// First port.
        first: u16,
        /// Last port.
        last: u16,
        protocol: String,
        /// The container that requests one.
        wants: String,
    },
    /// A container name that is in use.
    #[error("container name {name} of {wants} is already used by {has}")]
    ContainerName {
        name: String,
        /// The service that requests it.
        wants: String,
        /// The service that uses it.
        has: String,
        /// Both are of one stack, so the second may be the former name of the first.
        is_sibling: bool,
    },
    /// An address that is in use.
    #[error("address {address} of {wants} on network {network} is already used by {has}")]
    Address {
        address: IpAddr,
        network: NetworkName,
        /// The holder that requests it.
        wants: String,
        /// The holder that uses it.
        has: String,
    },
    /// A network without a free address.
    #[error("network {network} ({subnet}) has no free address for {wants}")]
    Exhausted {
        network: NetworkName,
        subnet: String,
        /// The holder that requests one.
        wants: String,
    },
    /// A subnet that overlaps with another one.
    #[error("subnet {subnet} of network {network} overlaps with {other}")]
    Subnet {
        network: NetworkName,
        subnet: String,
        /// `network x (10.0.0.0/24)` or `the host's route 10.0.0.0/8`.
        other: String,
    },
    /// No free subnet.
    #[error("no free subnet for network {network}: all of {pools} overlap with other networks or host routes")]
    NoSubnet {
        network: NetworkName,
        /// The pools that were tried.
        pools: String,
    },
    /// A network or volume of this name that belongs to another stack.
    #[error("{kind} {name} already exists and belongs to {owner}, not to stack {stack}")]
    Owner {
        /// `network` or `volume`.
        kind: &'static str,
        name: String,
        /// `stack x` or `no stack (it was created manually)`.
        owner: String,
        /// The stack that requests it.
        stack: String,
    },
    /// A network that must be recreated but has users outside of the stack.
    #[error("network {name} must be recreated ({change}) but is also used by {}", list(users))]
    NetworkShared {
        name: String,
        change: String,
        /// The other users.
        users: Vec<String>,
    },
    /// An existing volume with a different definition; recreating it would delete its data.
    #[error("volume {name} already exists with a different definition ({change})")]
    VolumeChanged { name: String, change: String },
    /// The name is already in use.
    #[error("{kind} {name} already exists")]
    Exists {
        /// `network`, `volume` or `container`.
        kind: &'static str,
        name: String,
    },
}

/// Why a client that is bound to stacks is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Forbidden {
    /// Another stack, or something that belongs to none.
    #[error("client {client} may only change the stacks {}", stacks.join(", "))]
    Stack { client: String, stacks: Vec<String> },
    /// A setting that reaches beyond the stack.
    #[error("{of}: `{setting}` is not allowed for client {client}")]
    Setting {
        /// The service, network or volume.
        of: String,
        /// The setting, as in the stack file.
        setting: String,
        client: String,
    },
    /// A network, volume, secret or config of others.
    #[error("{kind} {name} does not belong to the stacks of client {client}")]
    Object {
        /// `network`, `volume`, `secret` or `config`.
        kind: &'static str,
        name: String,
        client: String,
    },
    /// A name for an image that others may run.
    #[error(
        "client {client} may not name an image {name}: the name must begin with {}-, and no other stack or privileged service may run it",
        stacks.join("- or ")
    )]
    Image { name: String, client: String, stacks: Vec<String> },
    /// An image without its name.
    #[error("client {client} may not use the image {image} by its ID: it could have the files of another stack")]
    ImageId { image: String, client: String },
    /// A subnet that would hide other machines or networks.
    #[error("network {network}: the subnet {subnet} {why}, and is not allowed for client {client}")]
    Subnet { network: String, subnet: ipnet::IpNet, why: &'static str, client: String },
    /// The content of a secret that an admin has taken away.
    #[error("the stack no longer has this content of secret {name}, and client {client} may not bring it back")]
    FormerSecret { name: String, client: String },
    /// The end or a change of an admin's `x-snapshots`.
    #[error("{author} has set the `x-snapshots` of stack {stack}, and client {client} may not remove or change it")]
    Policy { stack: String, author: String, client: String },
    /// The end of an admin's login.
    #[error("{author} has set the login of {route}, and client {client} may not lift it")]
    Login { route: String, author: String, client: String },
}

impl Forbidden {
    fn hint(&self) -> &'static str {
        match self {
            Self::Stack { .. } | Self::Setting { .. } | Self::Object { .. } | Self::Image { .. } => {
                "the client is bound to stacks; ask an administrator of the cluster"
            }
            Self::ImageId { .. } => "write the name of the image",
            Self::Subnet { .. } => "choose another subnet, or remove `ipam` so that orch chooses one",
            Self::FormerSecret { .. } => {
                "deploy that version with `orch up` and your own file of the secret, or ask an administrator"
            }
            Self::Policy { .. } => {
                "deploy with the same `x-snapshots`; while the stack has it, `orch up SERVICE` keeps it. An administrator can change it"
            }
            Self::Login { .. } => {
                "keep its route with the same `basic_auth` and `forward_auth`, or ask an administrator"
            }
        }
    }
}

impl Hint for Refusal {
    fn code(&self) -> &'static str {
        match self {
            Self::Selection(fault) if !fault.is_of_file() => "conflict",
            Self::Spec(_) | Self::Selection(_) => "invalid",
            Self::Protection(fault) => fault.code(),
            Self::Missing(_) => "not_found",
            Self::Clash(_) | Self::Volume(_) | Self::Unmet(_) | Self::ByLeader(_) => "conflict",
            Self::Security(fault) => fault.code(),
            Self::Data(fault) => fault.code(),
            Self::Consequence(fault) => fault.code(),
            Self::Release(fault) => fault.code(),
            Self::Forbidden(_) => "forbidden",
            Self::Busy { .. } | Self::Unreviewed => "unavailable",
            Self::Superseded { .. } => "superseded",
            Self::Member(MemberRefusal::Unknown(_)) => "not_found",
            Self::Member(_) => "conflict",
            Self::InUse { .. }
            | Self::Alive { .. }
            | Self::MayRun { .. }
            | Self::OnlyCopy { .. }
            | Self::OnlyFolder { .. }
            | Self::LostCopy { .. } => "in_use",
        }
    }

    fn hint(&self) -> Option<String> {
        match self {
            Self::Spec(fault) => fault.hint(),
            Self::Selection(fault) => Some(fault.hint()),
            Self::Unmet(unmet) => unmet.hint().map(str::to_owned),
            Self::Protection(fault) => fault.hint(),
            Self::Missing(missing) => missing.hint(),
            Self::Clash(clash) => clash.hint(),
            Self::Volume(fault) => fault.hint(),
            Self::Data(fault) => fault.hint(),
            Self::Consequence(fault) => fault.hint(),
            Self::Release(fault) => fault.hint(),
            Self::Security(fault) => fault.hint(),
            Self::Forbidden(fault) => Some(fault.hint().to_owned()),
            Self::Busy { stack } => Some(format!("try again when `orch ls` no longer lists {stack}")),
            Self::Superseded { .. } | Self::ByLeader(_) | Self::Unreviewed => None,
            Self::Alive { node } => Some(format!(
                "run `orch cluster leave` on {node}, from another machine with `--host ssh://USER@HOST`; or drain and stop it first; \
                 --force removes it anyway"
            )),
            Self::MayRun { .. } => {
                Some("wait until `orch ps` shows it on another node, or switch the host off and use --force".to_owned())
            }
            Self::OnlyCopy { .. } => Some(
                "move it with `orch volume mv`; `cluster leave --force` lets its containers wait for the data, \
                 `node rm --force` starts them on other nodes with an empty volume"
                    .to_owned(),
            ),
            Self::OnlyFolder { .. } => Some(
                "take its services down, copy it to the same path of another node, constrain them to that node, and run `orch up`; \
                 `cluster leave --force` lets its containers wait for the files, `node rm --force` gives them up"
                    .to_owned(),
            ),
            Self::LostCopy { node, .. } => Some(format!(
                "if it is lost for good, first run `orch snapshot restore latest` for each stack that has a backup; \
                 `orch node rm --force {node}` starts the remaining containers on other nodes with an empty volume"
            )),
            Self::InUse { kind: "secret", .. } => Some(
                "remove the services that use the secret first, or take it out of the stack file and run `orch up`"
                    .to_owned(),
            ),
            Self::InUse { kind, .. } => Some(format!("remove the containers or services that use the {kind} first")),
            Self::Member(MemberRefusal::Last { .. }) => Some(
                "add another manager and wait until it votes, or dissolve the cluster by removing its last node"
                    .to_owned(),
            ),
            Self::Member(_) => None,
        }
    }
}

impl Hint for SecurityFault {
    fn code(&self) -> &'static str {
        match self {
            Self::Open
            | Self::OtherKey(_)
            | Self::LastManager(_)
            | Self::TooMany(_)
            | Self::Full
            | Self::Replacing(_) => "conflict",
            Self::Closed => "unavailable",
            Self::Token(_) | Self::Revoked(_) => "forbidden",
            Self::Stranger(_) | Self::Client(_) => "not_found",
            Self::Role { .. } => "invalid",
        }
    }

    fn hint(&self) -> Option<String> {
        Some(match self {
            Self::Open => "`orch cluster token worker` prints a join token for another host".to_owned(),
            Self::Closed => "run `orch cluster init` on it".to_owned(),
            Self::Token(_) => "`orch cluster token` on a manager prints a new one".to_owned(),
            Self::Revoked(_) => {
                "run `orch cluster leave --force` on that host to give it a new identity, then join again".to_owned()
            }
            Self::OtherKey(node) => format!("`orch node rm --force {node}` removes the old one"),
            Self::LastManager(_) => {
                "promote another node first; `orch cluster leave --force` on it dissolves the cluster".to_owned()
            }
            Self::Client(_) => "`orch cluster client ls` lists them".to_owned(),
            Self::TooMany(_) => "remove some first".to_owned(),
            Self::Full => "`orch node rm` removes nodes that are gone".to_owned(),
            Self::Replacing(_) => "`orch cluster ca` lists them".to_owned(),
            Self::Stranger(_) | Self::Role { .. } => return None,
        })
    }
}

impl SpecFault {
    fn hint(&self) -> Option<String> {
        Some(match self {
            Self::Name { kind: "stack", .. } => {
                "use lower-case letters, digits, `-` and `_`, at most 200; begin with a letter or digit".to_owned()
            }
            Self::Name { .. } => {
                "use letters, digits, `.`, `-` and `_`, at most 200 with the stack's name; begin with a letter or digit"
                    .to_owned()
            }
            Self::Cycle { .. } => "remove one of these depends_on entries, links or shared namespaces".to_owned(),
            Self::NamedReplicas { .. } => "remove container_name, or scale to 1".to_owned(),
            Self::AddressedReplicas { .. } => "remove the address, or scale to 1".to_owned(),
            Self::NoContent { kind, .. } => format!("give the {kind} a `file`, `environment` or `content`"),
            Self::Undefined { kind, key, .. } => {
                format!("add `{key}` to the stack's {kind}s, or correct the reference")
            }
            Self::Property { key, .. } => {
                let all = "known properties are node.id, node.hostname, node.ip, node.role, node.platform.os, node.platform.arch, \
                           node.labels.NAME and engine.labels.NAME";
                node_property(key).map_or_else(|| all.to_owned(), |meant| format!("{meant} {all}"))
            }
            Self::Unsupported { hint, .. } => (*hint).to_owned(),
            Self::TooMany { .. } | Self::Network { .. } | Self::Options(_) => return None,
        })
    }
}

impl VolumeFault {
    fn hint(&self) -> Option<String> {
        match self {
            Self::Unpinned(_) => Some(
                "only volumes that a service uses on one node can be moved: not those of `mode: global`, and no network file systems"
                    .to_owned(),
            ),
            Self::There { .. } | Self::Down { .. } | Self::Problem(_) => None,
            Self::Foreign { name, .. } => {
                Some(format!("bring the files to the other node, and then run `orch volume pin {name} NODE`"))
            }
            Self::NotEmpty { name, node } => Some(format!(
                "`orch volume pin {name} {node}` uses it; `orch volume rm --node {node} {name}` removes it"
            )),
            Self::Unfinished { name, node } => {
                Some(format!("it ends when the service is ready; `orch volume pin {name} {node}` returns to the former copy"))
            }
            Self::Unfit { service, .. } => Some(format!("`orch service explain {service}` shows what each node lacks")),
        }
    }
}

impl Missing {
    fn hint(&self) -> Option<String> {
        Some(match self {
            Self::Host(_) => "`orch ingress ls` lists the routes".to_owned(),
            Self::Object { kind, .. } => format!("`orch {kind} ls` lists the {kind}s that exist"),
            Self::External { kind: kind @ ("secret" | "config"), name, .. } => {
                format!(
                    "create it with `orch {kind} create {name} FILE`, or remove `external: true` to let the stack create it"
                )
            }
            Self::External { kind, name, .. } => {
                let driver = if *kind == "network" { " (in a cluster with `-d overlay`)" } else { "" };
                format!(
                    "create it with `orch {kind} create {name}`{driver}, or remove `external: true` to let the stack create it"
                )
            }
            Self::RemovedVolume { .. } => "`orch up` creates the volumes of its file again, empty".to_owned(),
            Self::Stack(_) => "`orch ls` lists the stacks that exist".to_owned(),
            Self::Network(_) => "`orch network ls` lists the networks that exist".to_owned(),
            Self::Volume(_) => "`orch volume ls` lists the volumes that exist".to_owned(),
            Self::Namespace { with, .. } => format!("start {with} first"),
            Self::Task(_) => "`orch ps -a` lists the containers that exist".to_owned(),
            Self::Node(_) => "`orch node ls` lists the nodes".to_owned(),
            Self::Version { .. } => {
                "`orch release ls` lists the releases of its stack; `orch rollback N` returns to any".to_owned()
            }
            Self::ServiceOfContainer { container, service } => {
                format!("{container} is a container of service {service}; `orch container` acts on single containers")
            }
            Self::Service { .. } => return None,
        })
    }
}

/// What the holder of a port is to the service that wants it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortRival {
    /// The service of the same name in another stack. The two are probably checkouts of one project.
    Twin,
    /// Another service of the same stack, which may be its former name.
    Sibling,
    Other,
}

impl PortRival {
    pub(crate) fn of(wants: ServiceRef<'_>, has: ServiceRef<'_>) -> Self {
        match (wants.stack == has.stack, wants.name == has.name) {
            (false, true) => Self::Twin,
            (true, false) => Self::Sibling,
            _ => Self::Other,
        }
    }
}

impl Clash {
    fn hint(&self) -> Option<String> {
        Some(match self {
            Self::Port { rival: PortRival::Twin, .. } => {
                "for a second checkout of a project, `--copy auto` or ORCH_COPY=auto gives it the same ports on an address of its own; \
                 or publish another port"
                    .to_owned()
            }
            Self::Port { rival: PortRival::Sibling, .. } => {
                "publish another port; `up --remove-orphans` frees those of a renamed service".to_owned()
            }
            Self::Port { rival: PortRival::Other, .. } => "publish another port, or a range such as `8080-8089:80`".to_owned(),
            Self::Route { .. } => {
                "choose another host or path; `up --remove-orphans` frees those of a renamed service".to_owned()
            }
            Self::Tls { .. } => "`orch ingress ls` shows the source of each certificate".to_owned(),
            Self::HostForCopy { .. } => "give the copy another host name".to_owned(),
            Self::HostOfCopy { stack, .. } => format!("choose another host name; if that copy is yours, `orch -p {stack} --copy '' down` frees this one"),
            Self::IngressPort { .. } => "publish another port, or see `orch ingress update --help`".to_owned(),
            Self::PortRange { .. } => "widen the range, or omit the host port to use any free one".to_owned(),
            Self::Exhausted { .. } => {
                "give the network a larger subnet (`ipam: config: - subnet: 10.20.0.0/16`)".to_owned()
            }
            Self::Subnet { .. } => "choose another subnet, or omit it to use a free one".to_owned(),
            Self::NoSubnet { .. } => "give the network a free subnet (`ipam: config: - subnet: …`), or the agent more ranges in ORCH_ADDRESS_POOLS".to_owned(),
            Self::Owner { kind, .. } => {
                format!("set `external: true` to use the existing {kind}, or give this one another `name`")
            }
            Self::NetworkShared { .. } => {
                "remove these containers first, or give the network another `name`".to_owned()
            }
            Self::VolumeChanged { name, .. } => {
                format!("remove it and its data with `orch volume rm {name}`, or give the new one another `name`")
            }
            Self::ContainerName { is_sibling: true, .. } => {
                "choose another name; `up --remove-orphans` frees that of a renamed service".to_owned()
            }
            Self::ContainerName { .. } | Self::Address { .. } | Self::Exists { .. } => return None,
        })
    }
}

/// Maximum number of names in one message.
const MAX_LISTED_NAMES: usize = 8;

fn list(names: &[String]) -> String {
    match names.len() {
        0 => "nothing".to_owned(),
        count if count > MAX_LISTED_NAMES => {
            format!("{} and {} more", names[..MAX_LISTED_NAMES].join(", "), count - MAX_LISTED_NAMES)
        }
        _ => names.join(", "),
    }
}
