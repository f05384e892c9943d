//! Starts this host from a backup: with the whole state of the lost cluster or single host.
//!
//! The new files are complete in a folder of their own before anything is replaced. The next start of the process puts them in place, and
//! can repeat that after a crash.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use orch_api::backup::{RemoteVolume, RestoreQuery, Restored};
use orch_api::clock;
use orch_api::cluster::PORT;
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::quorum::Quorum;
use orch_core::{Security, State};
use orch_identity::authority::{Authority, NODE_LIFE, Request};
use orch_identity::certificate::Subject;
use orch_identity::moved::MovedManagers;
use orch_identity::{Identity, ManagerAddress, Membership, write_private};
use orch_spec::id::NodeId;
use orch_spec::role::Role;

use super::Host;
use super::entry::{self, INVITATION_FILE, failed};
use super::interface::is_own;
use super::renewal::millis;
use crate::control::Control;
use crate::peer::backup_content::Backup;
use crate::raft::node::FIRST_ID;
use crate::raft::only_manager::OnlyManager;
use crate::raft::start::{self, Invitation};
use crate::storage::disk::Directory;
use crate::storage::disk::remove_folder;
use crate::view::node_name::hostname;

/// The folder with the new files.
const STAGED_DIR: &str = "restored";
/// The same while it is incomplete.
const INCOMPLETE_DIR: &str = "restored.part";
/// In that folder: the containers of the replaced cluster must be removed.
const EVICT_FILE: &str = "evict";
/// The folders that are replaced. One former version of each is kept beside it.
const REPLACED: [&str; 2] = ["identity", "control"];

/// Prepares the state of a backup for the next start. The process must be restarted when this returns.
///
/// # Errors
/// When the backup cannot be read, or would replace something and `force` is not set.
pub async fn restore(
    host: &Host,
    control: &Control,
    query: &RestoreQuery,
    content: Vec<u8>,
) -> Result<Restored, ErrorDetail> {
    let present = host.peers.membership().borrow().clone();
    if !query.force {
        check_replaceable(control, present.as_ref())?;
    }

    let decoding = tokio::task::spawn_blocking(move || Backup::decode(&content)).await;
    let decoded = decoding.map_err(|e| failed("read the backup", &e))?;
    let Backup { term, mut state } =
        decoded.map_err(|e| ErrorDetail::new(ErrorCode::Invalid, format!("the backup: {e}")))?;

    let volumes: BTreeSet<&str> = query.volumes.split(',').filter(|name| !name.is_empty()).collect();
    let mut restored =
        Restored { cluster: state.cluster.clone(), changed_at: state.changed_at(), ..Restored::default() };
    let expiring = state.stacks.values().filter(|stack| stack.data.expires_at.is_some());
    restored.lasting = expiring.map(|stack| stack.name.clone()).collect();
    restored.held_schedules = state.hold_schedules(control.read(|old| old.cluster != restored.cluster));
    state.skip_schedules(millis(clock::now()));

    let staging = Staging::begin(&host.data_dir).map_err(|e| failed("prepare the restored files", &e))?;
    let node = if state.security.is_open() {
        let node = host.peers.node().clone();
        let (advertise, listen) = addresses(query, present.as_ref()).await?;
        restored.found = state.take_volumes(&node, &volumes);
        restored.others = hostnames(&state, &node);
        restored.waiting = remote_volumes(&state, &node);
        restored.address = advertise.to_string();
        staging.join_cluster(host, term, &mut state, advertise, listen)?;
        node
    } else {
        // A single host is one node, so this machine becomes that node.
        let node = state.nodes.keys().next().or_else(|| state.members.managers.values().next().map(|m| &m.node));
        let node = node.cloned().unwrap_or_else(|| host.peers.node().clone());
        state.end_volume_work();

        let empty = missing_volumes(&state, &volumes);
        if !empty.is_empty() && !query.force {
            let text = format!("this host does not have the data of the volumes {}", empty.join(", "));
            let hint = "copy them to this host first, or use --force to start with empty ones";
            return Err(ErrorDetail::new(ErrorCode::Conflict, text).with_hint(hint));
        }

        // Otherwise `--force` was needed to replace this host's stacks, and says nothing about data.
        if present.is_none() && control.read(entry::owns).is_none() {
            state.give_up_volumes(&empty, millis(clock::now()));
            restored.empty = empty;
        } else {
            restored.waiting = empty.into_iter().map(|name| RemoteVolume { name, node: String::new() }).collect();
        }

        let invitation = Invitation { id: FIRST_ID, cluster: state.cluster.clone() };
        staging.write_log(&invitation, term, &state)?;
        node
    };

    // Nodes of the same cluster keep their containers.
    let replaces =
        control.read(|old| old.cluster != restored.cluster && (present.is_some() || entry::owns(old).is_some()));
    staging.finish(&node, replaces).map_err(|e| failed("write the restored files", &e))?;
    tracing::warn!(cluster = restored.cluster, %node, index = state.index, "restored the state of a backup: restarting");
    Ok(Restored { node: node.0, ..restored })
}

/// Refuses to replace a cluster whose other managers would continue it without this one: both would run its services.
///
/// # Errors
/// When they have a majority.
pub fn check_others(quorum: &Quorum, own: &str) -> Result<(), ErrorDetail> {
    let voters = quorum.managers.iter().filter(|manager| manager.votes);
    let others = voters.clone().filter(|manager| manager.node != own && !manager.silent);
    let others: Vec<&str> = others.map(|manager| manager.hostname.as_str()).collect();
    if others.is_empty() || others.len() * 2 <= voters.count() {
        return Ok(());
    }

    let text = format!("the managers {} would continue the present cluster beside the restored one", others.join(", "));
    let hint = format!("run `orch node demote {}` first, and promote them again after the restore", others.join(" "));
    Err(ErrorDetail::new(ErrorCode::Conflict, text).with_hint(hint))
}

/// Refuses to replace a cluster, or stacks and containers.
fn check_replaceable(control: &Control, present: Option<&Membership>) -> Result<(), ErrorDetail> {
    let hint = "--force replaces it; volumes and images stay";
    if let Some(membership) = present {
        let text = format!("this node is a {} of cluster {}", membership.role, membership.cluster);
        return Err(ErrorDetail::new(ErrorCode::Conflict, text).with_hint(hint));
    }
    match control.read(entry::owns) {
        Some(what) => Err(ErrorDetail::new(ErrorCode::Conflict, format!("this host {what}")).with_hint(hint)),
        None => Ok(()),
    }
}

/// Where the node is reached, and where it listens.
async fn addresses(query: &RestoreQuery, present: Option<&Membership>) -> Result<(SocketAddr, String), ErrorDetail> {
    let advertise = match (query.advertise.as_str(), present) {
        ("", Some(present)) => entry::place(&present.advertise, "the node's address")?,
        ("", None) => SocketAddr::new(entry::default_address()?, PORT),
        (given, _) => entry::place(given, "--advertise-addr")?,
    };

    // The port of a present member is taken by this process.
    if let Some(present) = present
        && query.listen.is_empty()
        && present.listen.ends_with(&format!(":{}", advertise.port()))
    {
        return Ok((advertise, present.listen.clone()));
    }

    let (_, listen) = entry::listen(advertise, &query.listen).await?;
    Ok((advertise, listen.to_string()))
}

fn hostnames(state: &State, own: &NodeId) -> Vec<String> {
    let others = state.nodes.keys().filter(|node| *node != own).map(|node| hostname(state, node));
    others.collect::<BTreeSet<String>>().into_iter().collect()
}

fn remote_volumes(state: &State, own: &NodeId) -> Vec<RemoteVolume> {
    let mut remote = Vec::new();
    for volume in state.volumes.values() {
        let Some(node) = &volume.pinned else { continue };
        if volume.users.is_empty() || node == own {
            continue;
        }

        remote.push(RemoteVolume { name: volume.name.clone(), node: hostname(state, node) });
    }
    remote
}

/// Volumes in use whose data should be on this host and is not.
fn missing_volumes(state: &State, here: &BTreeSet<&str>) -> Vec<String> {
    let mut missing = Vec::new();
    for volume in state.volumes.values() {
        let needs_local_data = !volume.users.is_empty() && volume.driver_opts.is_empty();
        if needs_local_data && !here.contains(volume.name.as_str()) {
            missing.push(volume.name.clone());
        }
    }
    missing
}

/// The new files while they are written.
struct Staging {
    data_dir: PathBuf,
    folder: PathBuf,
}

impl Staging {
    fn begin(data_dir: &Path) -> io::Result<Self> {
        use std::os::unix::fs::DirBuilderExt as _;
        let folder = data_dir.join(INCOMPLETE_DIR);
        remove_folder(&folder)?;
        for folder in [&folder, &folder.join("identity")] {
            std::fs::DirBuilder::new().mode(0o700).create(folder)?;
        }
        Ok(Self { data_dir: data_dir.to_owned(), folder })
    }

    fn write_log(&self, invitation: &Invitation, term: u64, state: &State) -> Result<(), ErrorDetail> {
        let disk = Directory::make(self.folder.join("control")).map_err(|e| failed("create the control log", &e))?;
        start::create(Box::new(disk), invitation, term, state).map_err(|e| failed("write the control log", &e))
    }

    /// Makes this node the only manager of its cluster.
    fn join_cluster(
        &self,
        host: &Host,
        term: u64,
        state: &mut State,
        advertise: SocketAddr,
        listen: String,
    ) -> Result<(), ErrorDetail> {
        let identity = Identity::at(self.folder.join("identity"));
        let node = host.peers.node().clone();
        let cluster = state.cluster.clone();

        // A node of the same cluster keeps its key, by which others know it.
        if state.security.members.contains_key(&node) {
            identity.copy_key(host.peers.identity()).map_err(not_issued)?;
        }
        let key = identity.key_digest().map_err(not_issued)?;

        let now = clock::now();
        let address = advertise.to_string();
        let only = OnlyManager { node: node.clone(), key, address: address.clone(), now_ms: millis(now) };
        let invitation = Invitation { id: only.install(state), cluster: cluster.clone() };
        self.write_log(&invitation, term, state)?;

        let subject = Subject { name: node.0.clone(), role: Role::Manager, cluster: cluster.clone() };
        issue_certificate(&identity, &state.security, &subject, now).map_err(|e| not_issued(&*e))?;
        let text = serde_json::to_vec(&invitation).map_err(not_issued)?;
        write_private(&self.folder.join("identity").join(INVITATION_FILE), &text).map_err(not_issued)?;

        let membership = Membership {
            cluster,
            role: Role::Manager,
            advertise: address.clone(),
            translated: !is_own(advertise.ip()),
            interface: String::new(),
            moved: MovedManagers::default(),
            listen,
            managers: vec![ManagerAddress { node, address }],
        };
        identity.keep_membership(&membership).map_err(|e| failed("remember the cluster", &e))
    }

    /// Marks the files as complete.
    fn finish(self, node: &NodeId, evict: bool) -> io::Result<()> {
        write_private(&self.folder.join("node-id"), node.0.as_bytes())?;
        if evict {
            write_private(&self.folder.join(EVICT_FILE), b"")?;
        }

        let staged = self.data_dir.join(STAGED_DIR);
        remove_folder(&staged)?;
        orch_durable::rename(&self.folder, &staged)
    }
}

/// Issues this node's certificate with the restored CA, and saves it.
fn issue_certificate(
    identity: &Identity,
    security: &Security,
    subject: &Subject,
    now: SystemTime,
) -> Result<(), Box<dyn std::error::Error>> {
    let authority = Authority::read(&security.authority, &security.authority_key.0)?;
    let request = identity.request()?;
    let request = Request::read(&request)?;
    let life = match security.certificate_life {
        0 => NODE_LIFE,
        seconds => Duration::from_secs(seconds),
    };

    let certificate = authority.issue(subject, &request, now, life)?;
    identity.keep_certificate(&certificate, &super::renewal::authorities_of(security))?;
    Ok(())
}

fn not_issued(error: impl std::error::Error) -> ErrorDetail {
    failed("issue this node's certificate", &error)
}

/// Whether the next start replaces another cluster, whose containers must go.
pub fn replaces_cluster(data_dir: &Path) -> bool {
    data_dir.join(STAGED_DIR).join(EVICT_FILE).exists()
}

/// Puts restored files in place, if there are any. Can be repeated after a crash.
///
/// # Errors
/// The system's.
pub fn finish(data_dir: &Path) -> io::Result<()> {
    let staged = data_dir.join(STAGED_DIR);
    if !staged.exists() {
        return Ok(());
    }

    crate::raft::before_upgrade::forget(data_dir)?;
    for name in REPLACED {
        let new = staged.join(name);
        if !new.exists() {
            continue;
        }

        let old = data_dir.join(name);
        if old.exists() {
            let aside = data_dir.join(format!("{name}.replaced"));
            remove_folder(&aside)?;
            std::fs::rename(&old, aside)?;
        }
        std::fs::rename(new, old)?;
    }
    if staged.join("node-id").exists() {
        std::fs::rename(staged.join("node-id"), data_dir.join("node-id"))?;
    }

    std::fs::File::open(data_dir)?.sync_all()?;
    remove_folder(&staged)
}

#[cfg(test)]
mod tests {
    use orch_api::quorum::ManagerView;

    use super::*;

    #[test]
    fn restore_is_refused_while_other_managers_have_a_majority() {
        let manager = |name: &str, silent| {
            let (node, hostname) = (name.to_owned(), name.to_owned());
            ManagerView { node, hostname, votes: true, silent }
        };
        let of =
            |silent: [bool; 2]| Quorum::of(vec![manager("a", false), manager("b", silent[0]), manager("c", silent[1])]);
        let refused = check_others(&of([false, false]), "a").expect_err("b and c elect a leader");
        assert!(refused.hint.contains("demote b c"), "{}", refused.hint);
        assert!(check_others(&of([false, true]), "a").is_ok(), "b alone decides nothing");
        assert!(check_others(&Quorum::of(vec![manager("a", false)]), "a").is_ok());
    }

    #[test]
    fn interrupted_replacement_is_completed() {
        let dir = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = dir.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        let read = |path: &str| std::fs::read_to_string(dir.path().join(path)).unwrap_or_default();
        write("control/log", "old");
        write("restored/control/log", "new");
        write("restored/identity/cert.pem", "new");
        write("restored/node-id", "n");
        // A crash after the former log was set aside.
        std::fs::rename(dir.path().join("control"), dir.path().join("control.replaced")).unwrap();
        for _ in 0..2 {
            finish(dir.path()).unwrap();
            assert_eq!([read("control/log"), read("identity/cert.pem"), read("node-id")], ["new", "new", "n"]);
            assert_eq!(read("control.replaced/log"), "old");
            assert!(!dir.path().join(STAGED_DIR).exists());
        }
    }
}
