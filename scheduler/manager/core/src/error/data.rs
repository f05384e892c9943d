//! Why a command on the data of a stack is refused.

use super::Hint;

/// Why a command on the data of a stack is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DataFault {
    #[error("stack {stack} has no snapshot {name}")]
    Unknown { stack: String, name: String },
    #[error("stack {stack} has a snapshot {name} already")]
    Taken { stack: String, name: String },
    #[error("snapshot {name} belongs to stack {taker}, not to stack {stack}")]
    OfOther { name: String, taker: String, stack: String, original: String },
    #[error("snapshot {name} still waits for data on {node}")]
    Awaited { name: String, node: String },
    #[error("snapshot {name} has data that was removed before this client got the stack")]
    FormerOwner { name: String },
    #[error("stack {stack} has another snapshot {name} here than in the repository")]
    Another { stack: String, name: String },
    #[error("{what} has changed meanwhile")]
    Changed { what: String },
    #[error("the volumes of stack {stack} are being restored on {nodes}")]
    Restoring { stack: String, nodes: String },
    #[error("volume {volume} cannot be used now: {why}")]
    Volume { volume: String, why: String },
    #[error("cannot move {folder}: {why}")]
    Unmovable { folder: String, why: String },
    #[error("volume {key} is on node {node}, which {state}")]
    Node { key: String, node: String, state: &'static str },
    #[error("stack {stack} does not exist, and gets only the data of this snapshot")]
    NoSpecification { stack: String },
    #[error("stack {stack} is the copy {copy} of {original}")]
    IsCopy { stack: String, original: String, copy: String },
    #[error("stack {stack} or its volumes exist, and it is no copy of {original}")]
    IsNoCopy { stack: String, original: String },
    #[error("stack {stack} would have the address {address} of stack {other}")]
    Address { stack: String, other: String, address: std::net::Ipv4Addr },
    #[error("service {service} cannot {what}: stack {stack} is a copy")]
    NotInCopy { service: String, stack: String, what: String },
    #[error("service {service} would run on the folder {folder}, as stack {stack} does with the same image in {twin}")]
    SecondInstance { service: String, folder: String, stack: String, twin: String },
    #[error("service {service} would write to {store} beside the orphan {twin}, which can damage a database")]
    Renamed { service: String, store: String, twin: String },
    #[error("{what}, and `ci` or `--ttl` would remove data that was meant to stay")]
    Lasting { what: String },
    #[error("volume {volume} has files, and `driver_opts` would hide them")]
    Hidden { volume: String },
    #[error("no volume would get data: the snapshot has {has}, and stack {stack} has {wants}")]
    NoTarget { has: String, stack: String, wants: String },
    #[error("the repository has backups of different data of stack {stack}; the newest of each are {newest}")]
    Lineages { stack: String, newest: String },
    #[error("the newest backup of stack {stack} is {one} or {other}: their times may be those of a wrong clock")]
    UnknownOrder { stack: String, one: String, other: String },
    #[error("node {node} has the files of the snapshots {names}")]
    OnNode { node: String, names: String },
    #[error("a reset would discard the data of stack {stack}, which `x-snapshots` protects")]
    Protected { stack: String, name: String },
    #[error("snapshot {name} has no data, so a reset would change none: it leaves out {skipped}")]
    NothingToReset { name: String, skipped: String },
    #[error("a reset would discard the data in {data}, but {why}")]
    NotOwnData { data: String, why: String, name: String },
    #[error("container {container} of `orch run` uses {data}, which the reset would replace")]
    RunHasData { container: String, data: String },
}

impl Hint for DataFault {
    fn code(&self) -> &'static str {
        match self {
            Self::Unknown { .. } | Self::NoSpecification { .. } => "not_found",
            _ => "conflict",
        }
    }

    fn hint(&self) -> Option<String> {
        Some(match self {
            Self::Unknown { .. } => "`orch snapshot ls` lists the snapshots".to_owned(),
            Self::Taken { .. } => "choose another name, or replace it with --force".to_owned(),
            Self::OfOther { name, original, .. } => {
                format!("choose another name; `orch -p {original} --copy '' snapshot rm {name}` removes that snapshot")
            }
            Self::FormerOwner { name } => format!("an admin can run `orch snapshot restore {name}`"),
            Self::Awaited { node, .. } => {
                format!("bring that node back; if it is lost for good, run `orch node rm --force {node}`")
            }
            Self::Another { name, .. } => format!("`orch snapshot rm {name}` removes the one here"),
            Self::Changed { .. } => "nothing was changed; try again".to_owned(),
            Self::Restoring { .. } => {
                "wait until that is over; a node that is lost for good needs `orch node rm --force`".to_owned()
            }
            Self::Node { .. } => {
                "`orch node ls` shows the nodes; `orch snapshot restore latest` brings the newest backup to another one"
                    .to_owned()
            }
            Self::OnNode { .. } => {
                "`orch snapshot push` saves them, or checks their backups if it has run over an hour ago; `orch snapshot rm` or orch's --force gives them up".to_owned()
            }
            Self::Protected { name, .. } => format!(
                "`orch snapshot restore --data-only {name}` does the same, and keeps the present data in a new snapshot; a copy of the stack (--copy) can be reset"
            ),
            Self::NotOwnData { name, .. } => {
                format!("`orch snapshot restore --data-only {name}` keeps the present data in a new snapshot")
            }
            Self::NothingToReset { .. } => {
                "keep the data in a volume, or list its folder under `x-snapshots.include`; then take the snapshot again".to_owned()
            }
            Self::RunHasData { .. } => {
                "stop that container; if it is data that may stay, give it `x-snapshot: false` and take the snapshot again".to_owned()
            }
            Self::Hidden { .. } => "remove the options to keep its data, or give the volume another `name`".to_owned(),
            Self::NoTarget { .. } => "give the volume its former key in the stack file".to_owned(),
            Self::Lineages { .. } | Self::UnknownOrder { .. } => {
                "name one of them in place of `latest`; to give existing volumes its data, use `orch snapshot restore NAME`".to_owned()
            }
            Self::Volume { .. } | Self::Unmovable { .. } => return None,
            Self::NoSpecification { .. } => "`orch up --from NAME` starts the stack with that data".to_owned(),
            Self::IsCopy { original, copy, .. } => format!("select it with `-p {original} --copy {copy}`"),
            Self::IsNoCopy { .. } | Self::Address { .. } => "give the copy another name with --copy".to_owned(),
            Self::SecondInstance { .. } => "give this stack a folder of its own; if both can share it, use `up --share-binds`".to_owned(),
            Self::Renamed { .. } => "after a rename, `orch up -d --remove-orphans` removes the orphan first, and keeps that data; COMPOSE_IGNORE_ORPHANS=1 runs both".to_owned(),
            Self::NotInCopy { .. } => "put the change into the stack file: `orch up --copy` adapts it".to_owned(),
            Self::Lasting { .. } => "`--copy NAME` or `--copy auto` runs a second stack with volumes of its own".to_owned(),
        })
    }
}

impl DataFault {
    /// A written folder is missing or empty, as on a disk that is not mounted.
    pub(crate) fn awaited_folder(path: &str) -> Self {
        let why = "the folder is gone; bring it back, or run `orch up` to start empty".to_owned();
        Self::Volume { volume: path.to_owned(), why }
    }
}
