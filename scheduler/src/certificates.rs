//! Leader-only: orders the certificates that are due. The state says when; an order that a lost leader has begun is made again.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use orch_api::clock::now_ms;
use orch_api::error::chain;
use orch_certificate::{Certificate, acme, local};
use orch_core::{AcmeAccount, Command, IngressCommand, IngressSettings, IssuedCertificate, State};
use orch_spec::assignment::KeyedChain;
use orch_spec::ingress::host;
use orch_spec::model::ContentBytes;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use crate::control::Control;

/// Orders at the same time, of each CA: a slow name delays no other, and many names are no flood.
const MAX_ORDERS: usize = 8;
/// Longest sleep while there are hosts: the clock may be set meanwhile.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Shortest time between two reads of all routes, however often the state changes.
const READ_INTERVAL: Duration = Duration::from_millis(20);
/// How long nodes may need to serve a change. Those that are behind then are named, or count as suspect.
const NODES_TIMEOUT: Duration = Duration::from_secs(3);
/// Between attempts to store the outcome of an order, which must not be repeated for that.
const STORE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// A CA may quote a stranger's page in its error.
const MAX_ERROR_LETTERS: usize = 400;

/// The account with the settings for which it was opened.
type Session = Arc<Mutex<Option<(IngressSettings, acme::Account)>>>;

/// Runs until the control plane stops.
pub async fn run(control: Control) {
    control.while_leading(|| lead(&control)).await;
}

async fn lead(control: &Control) {
    let (mut applied, mut orders, session) = (control.watch(), JoinSet::new(), Session::default());
    let mut running: HashMap<tokio::task::Id, String> = HashMap::new();
    loop {
        applied.mark_unchanged();
        let now = now_ms();
        let times: Vec<(u64, String)> = control.read(|state| {
            state.certified_hosts().into_iter().map(|name| (state.ingress.next_order(name), name.to_owned())).collect()
        });
        for (_, name) in times.iter().filter(|(at, _)| *at <= now) {
            let beside = running.values().filter(|other| host::is_local(other) == host::is_local(name)).count();
            if beside < MAX_ORDERS && running.values().all(|other| other != name) {
                running
                    .insert(orders.spawn(provide(control.clone(), session.clone(), name.clone())).id(), name.clone());
            }
        }
        let next = times.iter().filter(|(at, _)| *at > now).map(|(at, _)| Duration::from_millis(at - now)).min();
        tokio::select! {
            Some(ended) = orders.join_next_with_id() => drop(running.remove(&ended.map_or_else(|error| error.id(), |(id, ())| id))),
            () = tokio::time::sleep(next.unwrap_or_default().min(CLOCK_CHECK_INTERVAL)), if next.is_some() => {}
            changed = async { tokio::time::sleep(READ_INTERVAL).await; applied.changed().await } => if changed.is_err() { return },
        }
    }
}

/// Orders one certificate, and records the outcome.
async fn provide(control: Control, session: Session, name: String) {
    // A new leader may not have applied the last order yet.
    if control.read_index().await.is_err() || control.read(|state| state.ingress.next_order(&name)) > now_ms() {
        return tokio::time::sleep(STORE_RETRY_DELAY).await;
    }
    let settings = control.read(|state| state.ingress.settings.clone());
    let outcome = order(&control, &session, &settings, &name).await.and_then(|pair| {
        let (not_after, issued_at) = (Certificate::read(&pair)?.not_after, now_ms());
        if not_after <= issued_at {
            return Err("the new certificate has expired; check the clock of the leader".to_owned());
        }
        Ok(IssuedCertificate { pair, issued_at, not_after, directory: settings.acme_directory.clone() })
    });
    match &outcome {
        Ok(_) => tracing::info!(host = name, "got a certificate"),
        Err(_) if control.read(|state| state.ingress.settings != settings) => return,
        Err(error) => tracing::warn!(host = name, error, "failed to get a certificate"),
    }
    let outcome =
        outcome.map_err(|error| error.chars().filter(|it| !it.is_control()).take(MAX_ERROR_LETTERS).collect());
    while propose(&control, IngressCommand::Ordered(name.clone(), outcome.clone())).await.is_err() {
        tokio::time::sleep(STORE_RETRY_DELAY).await;
    }
}

async fn propose(control: &Control, command: IngressCommand) -> Result<(), String> {
    control.propose(Command::Ingress(command)).await.map(drop).map_err(|error| chain(&error))
}

async fn order(
    control: &Control,
    session: &Session,
    settings: &IngressSettings,
    name: &str,
) -> Result<KeyedChain, String> {
    if host::is_local(name) {
        return local::issue(&local_authority(control).await?, name, SystemTime::now())
            .map_err(|error| error.to_string());
    }
    if !acme::resolves(name).await {
        return Err("the name does not resolve".to_owned());
    }
    let account = account(control, session, settings).await?;
    wait_for_nodes(control).await;
    let ordered = account.order(name).await;
    if ordered.is_err() {
        // The CA may have lost the account.
        session.lock().await.take();
    }
    ordered
}

async fn account(control: &Control, session: &Session, settings: &IngressSettings) -> Result<acme::Account, String> {
    let mut session = session.lock().await;
    if let Some((_, account)) = session.as_ref().filter(|(opened, _)| opened == settings) {
        return Ok(account.clone());
    }
    let known = control.read(|state| state.ingress.account.clone());
    let key = known.as_ref().map_or_else(acme::new_key, |account| Ok(account.key.0.clone()))?;
    let directory = acme::Directory::new(&settings.acme_directory, &settings.acme_ca)?;
    let account = directory.account(&key, &settings.acme_email).await?;
    if known.is_none() {
        let record = AcmeAccount { key: ContentBytes(key), thumbprint: account.thumbprint().to_owned() };
        propose(control, IngressCommand::Account(record)).await?;
    }
    *session = Some((settings.clone(), account.clone()));
    Ok(account)
}

/// The local CA, which is created when it is first needed.
pub(crate) async fn local_authority(control: &Control) -> Result<KeyedChain, String> {
    let known = || control.read(|state| state.ingress.authority.clone());
    if known().is_none() {
        let made = local::authority(&control.read(|state| state.cluster.clone()), SystemTime::now());
        propose(control, IngressCommand::Authority(made.map_err(|error| error.to_string())?)).await?;
    }
    known().ok_or_else(|| "the local authority was not stored".to_owned())
}

/// Waits until all reachable nodes serve the present routes and certificates. Returns the names of those that do not.
pub(crate) async fn wait_for_nodes(control: &Control) -> Vec<String> {
    let version = control.read(|state| state.mesh_changed);
    let behind = |state: &State| -> Vec<String> {
        let behind = state.proxy_nodes().filter(|node| !node.serves(version) && state.routes().next().is_some());
        behind.map(|node| node.facts.hostname.clone()).collect()
    };
    control.wait_until(NODES_TIMEOUT, |state| behind(state).is_empty()).await;
    control.read(behind)
}
