//! Renews a node's certificate at a random point between half and four fifths of its life, and at once when the node's role or the
//! certificate authority has changed. A manager signs its own certificate, a worker asks a manager.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use orch_api::cluster::{AuthorityPhase, CertificateAnswer, CertificateRequest};
use orch_api::tls::{MANAGER_NAME, node_name};
use orch_api::{clock, routes};
use orch_core::{AuthorityCommand, Command, SecurityCommand};
use orch_identity::Authorities;
use orch_identity::authority::{Authority, NODE_LIFE, Request};
use orch_identity::certificate::{Subject, Validity};
use orch_spec::role::Role;
use ring::rand::{SecureRandom, SystemRandom};
use tokio::sync::watch;

use super::Peers;
use super::authority::phase;
use super::forward::Leader;
use crate::control::Control;
use crate::raft::node::{Leadership, Standing};

/// Pause after a failed renewal.
const RENEWAL_RETRY_DELAY: Duration = Duration::from_secs(5);
/// First pause of a manager that was removed from the log and does not know its new role yet.
const ROLE_CHECK_DELAY: Duration = Duration::from_millis(200);
/// How often a node that was notified of a new role asks for it, with a pause that doubles each time: six seconds in all.
const MAX_ROLE_CHECKS: u32 = 6;
/// Pause after a renewal for a new CA, until the managers have noticed it.
const PHASE_CHECK_DELAY: Duration = Duration::from_millis(300);
/// How long a manager that another one has refused waits for a leader.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Between two renewals of a certificate that is not valid yet.
const EARLY_RENEWAL_PAUSE: Duration = Duration::from_secs(60);
/// The clock may be set: it is checked at least this often.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// No certificate could be issued.
#[derive(Debug, thiserror::Error)]
pub enum RenewalError {
    /// The cluster is not open.
    #[error("the cluster has no CA yet")]
    Closed,
    /// The CA.
    #[error(transparent)]
    Authority(#[from] orch_identity::authority::AuthorityError),
    /// The files of the identity.
    #[error(transparent)]
    Identity(#[from] orch_identity::IdentityError),
    /// TLS.
    #[error(transparent)]
    Peer(#[from] super::PeerError),
    /// The request.
    #[error("ask a manager for a certificate")]
    Ask(#[from] super::CallError),
    /// The response.
    #[error("the manager's answer is not understood")]
    Answer(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// A certificate of a former CA would replace one of a newer CA.
    #[error("the manager does not know the cluster's new CA yet")]
    Outdated,
    /// The confirmation.
    #[error("confirm the new certificate")]
    Confirm(#[from] orch_api::error::ErrorDetail),
    /// No manager to ask.
    #[error("no manager is known that could be asked")]
    NoManager,
}

/// What issues certificates at one moment.
#[derive(Debug)]
pub struct Issuer {
    /// The cluster's certificate authority.
    pub authority: Authority,
    /// The CAs that a node stores with its certificate.
    pub authorities: Authorities,
    /// The life of the certificates of nodes.
    pub life: Duration,
}

/// What issues certificates according to this manager's state.
///
/// # Errors
/// See [`RenewalError`].
pub fn issuer(control: &Control) -> Result<Issuer, RenewalError> {
    let (authorities, key, life) = control.read(|state| {
        let security = &state.security;
        let authorities = security.is_open().then(|| authorities_of(security));
        (authorities, security.authority_key.clone(), security.certificate_life)
    });
    let authorities = authorities.ok_or(RenewalError::Closed)?;
    let authority = Authority::read(&authorities.trusted[0], &key.0)?;
    let life = if life == 0 { NODE_LIFE } else { Duration::from_secs(life) };
    Ok(Issuer { authority, authorities, life })
}

/// Milliseconds since the epoch.
pub fn millis(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// The cluster and this node's role in the replicated state.
fn role_of(control: &Control, peers: &Peers) -> Option<(String, Role)> {
    control.read(|state| {
        let member = state.security.members.get(peers.node())?;
        Some((state.cluster.clone(), member.role))
    })
}

/// Signs a manager's own certificate.
///
/// # Errors
/// See [`RenewalError`].
pub fn renew_here(control: &Control, peers: &Peers) -> Result<(), RenewalError> {
    let Issuer { authority, authorities, life } = issuer(control)?;
    check_generation(peers, &authorities)?;
    let Some((cluster, role)) = role_of(control, peers) else { return Err(RenewalError::Closed) };
    let subject = Subject { name: peers.node().0.clone(), role, cluster };
    let request = Request::read(&peers.identity().request()?)?;
    let certificate = authority.issue(&subject, &request, clock::now(), life)?;
    peers.identity().keep_certificate(&certificate, &authorities)?;
    peers.reload()?;
    Ok(())
}

/// Refuses CAs that are older than that of this node's certificate: they come from a manager whose state is behind, and other nodes
/// may not trust them any longer.
fn check_generation(peers: &Peers, authorities: &Authorities) -> Result<(), RenewalError> {
    let is_older = peers.authority_phase().is_some_and(|present| authorities.generation() < present.generation);
    if is_older { Err(RenewalError::Outdated) } else { Ok(()) }
}

/// Records in the log that this manager has a certificate of the present CA, if the others wait for that.
async fn confirm(leader: &Leader) -> Result<(), RenewalError> {
    let node = leader.peers.node();
    let wanted = leader.control.read(|state| phase(state, node));
    if !wanted.pending || leader.peers.authority_phase().is_none_or(|stored| stored.generation != wanted.generation) {
        return Ok(());
    }
    Ok(leader.propose(renewed(node.0.clone(), wanted.generation)).await?)
}

/// The command that records a certificate of the present CA.
pub fn renewed(name: String, generation: u32) -> Command {
    Command::Security(SecurityCommand::Authority(AuthorityCommand::Renewed { name, generation }))
}

/// Asks any other manager for the next certificate. The present one may have expired.
///
/// # Errors
/// See [`RenewalError`].
pub async fn renew_there(peers: &Peers) -> Result<CertificateAnswer, RenewalError> {
    let managers = peers.membership().borrow().as_ref().map(|m| m.managers.clone()).unwrap_or_default();
    let request = BASE64.encode(peers.identity().request()?);
    let body = CertificateRequest { request, generation: peers.authority_phase().map(|phase| phase.generation) };

    let mut last = RenewalError::NoManager;
    // A manager that was removed from the log does not know its own new role.
    for manager in managers.into_iter().filter(|manager| manager.node != *peers.node()) {
        let name = if manager.node.0.is_empty() { MANAGER_NAME.to_owned() } else { node_name(&manager.node.0) };
        let answer = match peers.call(&manager.address, &name, routes::PEER_CERTIFICATE.with([], &body)).await {
            Ok(answer) => answer,
            Err(error) => {
                last = error.into();
                continue;
            }
        };

        let certificate = BASE64.decode(&answer.certificate).map_err(|e| RenewalError::Answer(e.into()))?;
        let sent = Authorities::decode(&answer.authorities).map_err(|e| RenewalError::Answer(e.into()))?;
        let authorities = match sent {
            Some(sent) => sent,
            None => Authorities::from(&peers.identity().credentials()?.ok_or(RenewalError::Closed)?),
        };
        if let Err(error) = check_generation(peers, &authorities) {
            last = error;
            continue;
        }

        peers.identity().keep_certificate(&certificate, &authorities)?;
        peers.reload()?;
        return Ok(answer);
    }
    Err(last)
}

fn random_share() -> f64 {
    let mut bytes = [0; 4];
    // Without random numbers the middle will do.
    if SystemRandom::new().fill(&mut bytes).is_err() {
        return 0.5;
    }
    f64::from(u32::from_le_bytes(bytes)) / f64::from(u32::MAX)
}

/// Waits until this manager is removed from the log; indefinitely on a worker.
async fn removed(leadership: &mut Option<tokio::sync::watch::Receiver<Leadership>>) {
    let gone = match leadership {
        Some(known) => known.wait_for(|known| known.standing == Standing::Removed).await.is_ok(),
        None => false,
    };
    if !gone {
        std::future::pending::<()>().await;
    }
}

/// Waits until another manager has refused this one as a manager while it knows no leader: it may have been demoted while it was offline.
/// Waits indefinitely on a worker. A manager whose state is behind refuses it too, but then there is a leader, at the latest after a
/// moment.
async fn doubted(peers: &Peers, leadership: Option<&tokio::sync::watch::Receiver<Leadership>>) {
    let Some(leadership) = leadership else { return std::future::pending().await };
    loop {
        peers.doubted().await;
        tokio::time::sleep(LEADER_WAIT_TIMEOUT).await;
        if leadership.borrow().leader.is_none() {
            return;
        }
    }
}

/// Waits until the managers want certificates of another phase than the stored ones. A phase of an older CA comes from a manager whose
/// state is behind.
async fn outdated(peers: &Peers, wanted: &mut watch::Receiver<Option<AuthorityPhase>>) {
    let is_outdated = |wanted: &Option<AuthorityPhase>| {
        let both = wanted.zip(peers.authority_phase());
        both.is_some_and(|(wanted, stored)| wanted.generation >= stored.generation && wanted != stored)
    };
    if wanted.wait_for(is_outdated).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Renews the certificate until the node's role differs from its membership, or the manager has a new number. The caller then restarts the
/// process in the new role. `leader` is set on a manager, which has this `number`; `role_changed` and another phase of the `authority` trigger
/// a renewal.
pub async fn keep(
    peers: Peers,
    leader: Option<Leader>,
    number: u64,
    role_changed: std::sync::Arc<tokio::sync::Notify>,
    mut authority: watch::Receiver<Option<AuthorityPhase>>,
) -> CertificateAnswer {
    let mut share = random_share();
    let mut pause = ROLE_CHECK_DELAY;
    let mut tries = 0;
    let mut leadership = leader.as_ref().map(|leader| leader.control.leadership());
    loop {
        let Some(certificate) = peers.certificate() else {
            // A standalone host has no certificate before the cluster is opened.
            let mut membership = peers.membership();
            let _ = membership.changed().await;
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };

        // A clock that was ahead has dated it, so other nodes refuse it.
        let is_early = certificate.validity(clock::now()) == Validity::Early;
        let due = if is_early { clock::now() } else { certificate.renew_at(share) };
        let wait = due.duration_since(clock::now()).unwrap_or_default();
        let known = leadership.clone();
        // The certificate is saved first, so another role in it shows a change that was interrupted.
        let mut is_doubted =
            peers.membership().borrow().as_ref().is_some_and(|known| known.role != certificate.subject.role);
        let mut is_notified = false;
        let mut is_outdated = false;
        if !wait.is_zero() && !is_doubted {
            tokio::select! {
                () = tokio::time::sleep(wait.min(CLOCK_CHECK_INTERVAL)) => continue,
                () = role_changed.notified() => is_notified = true,
                () = removed(&mut leadership) => {}
                () = doubted(&peers, known.as_ref()) => is_doubted = true,
                () = outdated(&peers, &mut authority) => is_outdated = true,
            }
        }

        let is_removed =
            is_doubted || leadership.as_ref().is_some_and(|known| known.borrow().standing == Standing::Removed);
        let renewed = match &leader {
            Some(leader) if !is_removed => match renew_here(&leader.control, &peers) {
                Ok(()) => confirm(leader).await.map(|()| None),
                Err(error) => Err(error),
            },
            _ => renew_there(&peers).await.map(Some),
        };
        let answer = match renewed {
            Ok(answer) => answer,
            Err(error) => {
                if !peers.is_removed() {
                    tracing::warn!(error = orch_api::error::chain(&error), "cannot renew this node's certificate");
                }
                if is_notified {
                    role_changed.notify_one();
                }
                peers.pause(RENEWAL_RETRY_DELAY).await;
                continue;
            }
        };

        share = random_share();
        let until = peers.certificate().map_or(0, |certificate| millis(certificate.not_after));
        tracing::info!(until, "renewed this node's certificate");

        if let Some(answer) = answer {
            let role = peers.membership().borrow().as_ref().map(|membership| membership.role.to_string());
            let has_new_role = role.is_some_and(|role| role != answer.role);
            // Numbers only grow: a manager that was demoted and promoted again while it was offline has a greater one.
            let has_new_number = is_removed && answer.manager_number.is_some_and(|given| given > number);
            if has_new_role || has_new_number {
                return answer;
            }
        }

        tries = if is_notified && tries < MAX_ROLE_CHECKS { tries + 1 } else { 0 };
        if tries > 0 {
            // The manager that answered may not have applied the new role yet.
            tokio::time::sleep(ROLE_CHECK_DELAY * 2u32.pow(tries - 1)).await;
            role_changed.notify_one();
        }
        if is_early {
            // If the wrong clock is this node's, the new certificate is early too.
            tokio::time::sleep(EARLY_RENEWAL_PAUSE).await;
        }
        if is_outdated {
            // The managers' answer to the new certificate takes a moment.
            tokio::time::sleep(PHASE_CHECK_DELAY).await;
        }
        if is_removed {
            // The new role may be recorded a moment after the removal from the log.
            tokio::time::sleep(pause).await;
            pause = RENEWAL_RETRY_DELAY.min(2 * pause);
        }
    }
}

/// The CAs of the replicated state.
pub(super) fn authorities_of(security: &orch_core::Security) -> Authorities {
    let mut all = Authorities::only(&security.authority);
    if let Some(previous) = &security.predecessor {
        all.links = vec![previous.link.clone(), previous.certificate.clone()];
        if previous.trusted {
            all.trusted.push(previous.certificate.clone());
        }
    }
    all
}
