//! The one sentence of each consequence. It has no content of a secret, and no address of a repository, which may have a password.

use std::fmt::{self, Display, Formatter};

use super::{Consequence, Lifted, OpenPort, Opening, Protection, Store};

impl Display for Consequence {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::OtherData { service, path, before, after }
            | Self::OtherCheckout { service, path, before, after: Some(after) } => {
                write!(f, "service {service} gets {after} at {path}, in place of its data in {before}")
            }
            Self::CoveredByMemory { service, path, store } => {
                write!(f, "service {service} gets a tmpfs at {path}, which hides its data in {store}")
            }
            Self::RenamedVolume { service, former, path } => {
                write!(f, "service {service} does not get the anonymous volume that service {former} has at {path}")
            }
            Self::LostMount { service, path, store: Store::Anonymous, .. } => {
                write!(
                    f,
                    "service {service} no longer has its anonymous volume at {path}, unless its image declares one"
                )
            }
            Self::OtherNode { service, folder, hostname, .. } => write!(
                f,
                "service {service} leaves {hostname}, and gets the files that another node has in {folder}; they may be older"
            ),
            Self::GoneFolder { service, folder } => {
                write!(f, "service {service} has written to {folder}, which is gone; it starts on an empty one")
            }
            Self::WritablePath { service, folder } => write!(f, "service {service} can write to the host's {folder}"),
            Self::LostHost { service, host } => {
                write!(f, "{host} is no longer served: service {service} has no route for it")
            }
            Self::NewRoute { service, host, path } => {
                write!(f, "{host}{path} opens to all, and leads to service {service}")
            }
            Self::LostMount { service, path, store, moved_to: None }
            | Self::OtherCheckout { service, path, before: store, after: None } => {
                write!(f, "service {service} no longer has {store} at {path}")
            }
            Self::LostMount { service, path, store, moved_to: Some(new) } => {
                write!(f, "service {service} has {store} at {new}, and no longer finds its data at {path}")
            }
            Self::RemovedService { service, store } => {
                write!(f, "service {service} is removed, and its data stays behind in {store}")
            }
            Self::SharedData { service, store, other_stack, .. } => {
                write!(f, "service {service} writes to {store}, which has data of stack {other_stack}")
            }
            Self::SharedByReplicas { service, volume } => write!(
                f,
                "all replicas of service {service} write to volume {volume} on one node; in Swarm each node has a volume of its own"
            ),
            Self::LeftVolume { service, paths, hostname, .. } => {
                let paths = paths.join(", ");
                write!(f, "service {service} has left {hostname}, which has its anonymous volume at {paths}")
            }
            Self::StayingVolume { service, paths } => {
                write!(f, "service {service}: the anonymous volume at {paths} does not move to another node")
            }
            Self::EmptyVolume { service, paths } => {
                write!(f, "service {service}: new containers get an empty anonymous volume at {paths}")
            }
            Self::BecomesGlobal { service, store: Store::Path(path), hostname } => {
                write!(f, "service {service} becomes global: only on {hostname} does folder {path} have its data")
            }
            Self::BecomesGlobal { service, store, hostname } => {
                write!(f, "service {service} becomes global: only on {hostname} does {store} have its data")
            }
            Self::InheritsFromGlobal { service, source } => write!(
                f,
                "service {service} sees other data on each node: it has the volumes of the global service {source}"
            ),
            Self::MovedImageVolume { service, path, new } => write!(
                f,
                "service {service} no longer has its anonymous volume at {path}: its new image declares an empty one at {new}"
            ),
            Self::LeftFolder { service, folder, hostname, .. } => {
                write!(f, "service {service} has left {hostname}, which has what it wrote to {folder}")
            }
            Self::TwoWriters { service, store } => write!(
                f,
                "with `order: start-first`, two containers of service {service} write to {store} during each update"
            ),
            Self::UnguardedRoute { service, host, path, route } => {
                write!(f, "{host}{path} leads to service {service} without the restrictions of {route}")
            }
            Self::LostWrites { volume, hostname, seconds, .. } => write!(
                f,
                "the failover of volume {volume} has lost up to {seconds} s of writes; a snapshot gets them when {hostname} is back"
            ),
            Self::FormerSecret { service, secret, .. } => {
                write!(f, "service {service} gets a former content of secret {secret}")
            }
            Self::WiderPort { service, port, before } => {
                let before = before.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
                write!(f, "{port} of service {service} opens {}; it was only on {before}", port.reach())
            }
            Self::NewPort { service, port } => write!(f, "{port} of service {service} opens {}", port.reach()),
            Self::OpenPath { service, host, path, lifted, .. } => {
                write!(f, "{host}{path} {lifted}: service {service} gets its requests")
            }
            Self::UnguardedPort { service, port, route } => write!(
                f,
                "{port} leads to service {service} without the restrictions of {route}; remove it, or publish it on 127.0.0.1"
            ),
            Self::UnpublishedPort { service, port } => {
                write!(
                    f,
                    "{port} of service {service} is not published to other machines: all networks of the service are `internal`"
                )
            }
            Self::WayOut { service, opening } => write!(f, "service {service} {opening}"),
            Self::SharedNetwork { service, network } => {
                write!(f, "service {service} joins network {network}, where other stacks can reach it")
            }
            Self::HostRight { service, right, .. } => {
                write!(f, "service {service} gets a right on its host: `{right}`")
            }
            Self::RunsAgain { service, .. } => write!(f, "service {service} has completed, and runs again"),
            Self::Starts { service } => write!(f, "service {service} was stopped, and starts"),
            Self::Unattended { service, key } => {
                write!(f, "service {service} gets `{key}`, and acts without a request")
            }
            Self::LessProtection(protection) => protection.fmt(f),
            Self::Unknown(_) => f.write_str("a change has a consequence that only a later version of orch can show"),
        }
    }
}

impl Display for Store {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Volume { name, subpath: None } => write!(f, "volume {name}"),
            Self::Volume { name, subpath: Some(subpath) } => write!(f, "{subpath} of volume {name}"),
            Self::Path(path) => write!(f, "the host's {path}"),
            Self::Anonymous => f.write_str("an anonymous volume"),
        }
    }
}

impl Display for OpenPort {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match &self.published {
            Some(published) => write!(f, "port {published}")?,
            None => write!(f, "port {}", self.target)?,
        }
        if self.protocol == "tcp" { Ok(()) } else { write!(f, "/{}", self.protocol) }
    }
}

impl OpenPort {
    fn reach(&self) -> String {
        self.address.map_or_else(|| "to all machines".to_owned(), |address| format!("on {address}"))
    }
}

impl Display for Lifted {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::BasicAuth => "loses its login (`basic_auth`)",
            Self::ForwardAuth => "loses its login (`forward_auth`)",
            Self::Allow => "loses its `allow`, and opens to all addresses",
            Self::PartOfAllow => "opens to addresses that its `allow` has refused",
        })
    }
}

impl Display for Opening {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotInternal => "gets a network that is not `internal`, and can connect to the outside",
            Self::NoEgress => "loses `x-egress`, and can connect to any address",
            Self::WiderEgress => "gets an `x-egress` that allows further destinations",
        })
    }
}

impl Display for Protection {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Schedule { stack, has_backups } => {
                let backups = if *has_backups { ", and so do its backups" } else { "" };
                write!(
                    f,
                    "the scheduled snapshots of stack {stack} end{backups}: its file has no `x-snapshots.schedule`"
                )
            }
            Self::Repository { stack, is_moved: false } => {
                write!(f, "the backups of stack {stack} end: its file has no `x-snapshots.repo`")
            }
            Self::Repository { stack, is_moved: true } => {
                write!(f, "the backups of stack {stack} go to another repository from now on")
            }
            Self::BeforeUp { stack } => {
                write!(
                    f,
                    "releases of stack {stack} get no snapshot for `undo`: its file has no `x-snapshots.before_up`"
                )
            }
            Self::Verification { stack } => {
                write!(f, "the backups of stack {stack} are no longer verified: its file has no `x-snapshots.verify`")
            }
            Self::Frequency { stack } => {
                write!(
                    f,
                    "stack {stack} gets snapshots and backups less often: its `x-snapshots.schedule` has longer gaps"
                )
            }
            Self::Retention { stack } => {
                write!(f, "stack {stack} keeps fewer snapshots and backups: its `x-snapshots.keep` is smaller")
            }
            Self::FormerPassphrase { stack } => {
                write!(f, "the backups of stack {stack} get a former passphrase again, in place of the present one")
            }
            Self::Snapshots(store) => write!(f, "snapshots and backups no longer have {store}"),
            Self::ReplicaInterval { volume } => {
                write!(f, "volume {volume} is replicated less often, so a failover loses more")
            }
            Self::Failover { volume, beside } => {
                write!(f, "volume {volume} cannot fail over: its service also writes to {beside}, which has no replica")
            }
            Self::Replica { volume } => write!(f, "volume {volume} loses its replica: its file has no `x-replicate`"),
        }
    }
}
