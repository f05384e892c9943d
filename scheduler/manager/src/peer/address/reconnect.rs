//! `cluster join` on a node that is in the cluster already: it learns from its operator where managers are now, and exchanges addresses
//! with them.

use futures_util::future::join_all;
use orch_api::cluster::{JoinRequest, Joined, KnownManagers};
use orch_api::error::{ErrorCode, ErrorDetail, chain};
use orch_api::tls::{MANAGER_NAME, digest};
use orch_identity::token::JoinToken;
use orch_notice::{self as notice, Notice};
use orch_spec::id::NodeId;

use super::discovery::contact_managers;
use super::exchange;
use crate::peer::entry::place;
use crate::peer::forward::Leader;
use crate::peer::interface::is_own;
use crate::peer::{Host, Peers};

/// Whether a request to join is for the cluster that this node is in, in its present role. A removed node must leave first.
pub fn is_for_own_cluster(peers: &Peers, request: &JoinRequest) -> bool {
    let Some(role) = peers.membership().borrow().as_ref().map(|known| known.role) else { return false };
    if peers.is_removed() {
        return false;
    }
    let is_own_token = || {
        let token: JoinToken = request.token.parse().ok()?;
        let credentials = peers.identity().credentials().ok()??;
        let is_known = credentials.authorities.iter().any(|authority| token.authority == digest(authority));
        Some(token.role == role && is_known)
    };
    request.token.is_empty() || is_own_token() == Some(true)
}

/// A manager that has answered.
struct Answer {
    address: String,
    known: KnownManagers,
}

/// Asks the managers at the given addresses. Returns warnings for those that do not answer; an error when none does.
async fn ask(
    peers: &Peers,
    known: &KnownManagers,
    request: &JoinRequest,
) -> Result<(Vec<Answer>, Vec<Notice>), ErrorDetail> {
    let given = [&request.manager].into_iter().chain(&request.others);
    let addresses: Vec<_> = given.map(|text| place(text, "the manager's address")).collect::<Result<_, _>>()?;
    let asking = addresses.iter().map(async |address| {
        let address = address.to_string();
        let answer = exchange::exchange(peers, &address, MANAGER_NAME, known).await;
        match answer {
            Ok(known) if known.node == peers.node().0 => Err(notice::own_address_given(&address)),
            Ok(known) => Ok(Answer { address, known }),
            Err(error) => Err(notice::no_manager_at_address(&address, &chain(&error))),
        }
    });
    let (mut answers, mut warnings) = (Vec::new(), Vec::new());
    for outcome in join_all(asking).await {
        match outcome {
            Ok(answer) => answers.push(answer),
            Err(why) => warnings.push(why),
        }
    }
    if answers.is_empty() {
        let hint =
            "give the present addresses of other managers; `orch cluster info` shows on each host where it is reached";
        let Joined { cluster, role, .. } = joined(peers, Vec::new());
        let text = format!("this node is a {role} of cluster {cluster} already; {}", warnings.join("; "));
        return Err(ErrorDetail::new(ErrorCode::Unavailable, text).with_hint(hint));
    }
    Ok((answers, warnings))
}

/// Changes the address that this node advertises, if the request names another one. Returns whether the process must restart.
fn change_address(peers: &Peers, advertise: &str) -> Result<bool, ErrorDetail> {
    if advertise.is_empty() {
        return Ok(false);
    }
    let address = place(advertise, "--advertise-addr")?;
    let mut is_new = false;
    let saved = peers.change_membership(|known| {
        is_new = known.advertise != address.to_string();
        known.advertise = address.to_string();
        known.translated = !is_own(address.ip());
        known.interface.clear();
    });
    saved.map_err(|e| ErrorDetail::new(ErrorCode::Failed, format!("save this node's address: {}", chain(&e))))?;
    Ok(is_new)
}

fn joined(peers: &Peers, warnings: Vec<Notice>) -> Joined {
    let (cluster, role) = match &*peers.membership().borrow() {
        Some(known) => (known.cluster.clone(), known.role.to_string()),
        None => Default::default(),
    };
    Joined { cluster, node: peers.node().0.clone(), role: role.as_str().into(), warnings, was_member: true }
}

/// On a manager.
///
/// # Errors
/// When no manager answers.
pub async fn as_manager(host: &Host, leader: &Leader, request: &JoinRequest) -> Result<Joined, ErrorDetail> {
    let must_restart = change_address(&host.peers, &request.advertise)?;
    // The only manager has no other one to ask.
    let is_alone = request.manager.is_empty() && leader.control.read(|state| state.security.managers().count() == 1);
    let (answers, warnings) =
        if is_alone { Default::default() } else { ask(&host.peers, &exchange::known(leader), request).await? };
    for Answer { address, known } in answers {
        exchange::found(leader, &NodeId(known.node), &address);
        exchange::learn(leader, known.managers).await;
    }
    // Each of them learns the addresses of the others.
    contact_managers(leader).await;
    if must_restart {
        host.restart.notify_one();
    }
    Ok(joined(&host.peers, warnings))
}

/// On a worker.
///
/// # Errors
/// When no manager answers.
pub async fn as_worker(host: &Host, request: &JoinRequest) -> Result<Joined, ErrorDetail> {
    let must_restart = change_address(&host.peers, &request.advertise)?;
    let known = exchange::known_by_worker(&host.peers);
    let (answers, warnings) = ask(&host.peers, &known, request).await?;
    if let Some(Answer { address, mut known }) = answers.into_iter().next() {
        for manager in known.managers.iter_mut().filter(|manager| manager.node == known.node) {
            manager.address.clone_from(&address);
        }
        exchange::replace(&host.peers, known);
    }
    if must_restart {
        host.restart.notify_one();
    }
    Ok(joined(&host.peers, warnings))
}
