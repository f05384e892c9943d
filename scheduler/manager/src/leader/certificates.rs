//! Leader-only: orders the certificates that are due. The state says when; an order that a lost leader has begun is made again.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use orch_api::clock::now_ms;
use orch_api::error::chain;
use orch_assignment::KeyedChain;
use orch_certificate::acme::{self, Failure};
use orch_certificate::{Certificate, local};
use orch_core::{AcmeAccount, Command, IngressCommand, IngressSettings, IssuedCertificate, State};
use orch_spec::ingress::host;
use orch_spec::model::ContentBytes;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use super::legacy;
use crate::control::{Control, Reader};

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

/// Between two questions when to renew a certificate, unless the CA names a shorter time. Let's Encrypt asks for twice a day.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(12 * 3600);
/// The shortest time that a CA can name.
const MIN_RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The longest pause for a name without an address, milliseconds. The CA is not asked for it, and DNS often follows later.
const MAX_UNRESOLVED_PAUSE_MS: u64 = 3_600_000;
const UNRESOLVED: &str = "the name does not resolve";

/// The account with the settings for which it was opened.
type Session = Arc<Mutex<Option<(IngressSettings, acme::Account)>>>;

/// Runs until the control plane stops.
pub async fn run(control: Control) {
    control.while_leading(|| lead(&control)).await;
}

async fn lead(control: &Control) {
    let mut applied = control.watch();
    let mut orders = JoinSet::new();
    let session = Session::default();
    let mut running: HashMap<tokio::task::Id, String> = HashMap::new();
    // By host, the time of the next question for its renewal. A new leader asks at once.
    let mut checks: HashMap<String, u64> = HashMap::new();

    loop {
        applied.mark_unchanged();
        let now = now_ms();
        let times: Vec<(u64, String)> = control.read(|state| {
            let hosts = state.certified_hosts();
            checks.retain(|name, _| hosts.contains(name.as_str()));

            let mut times = Vec::new();
            for name in hosts {
                let check = renewable(state, name).map_or(u64::MAX, |_| checks.get(name).copied().unwrap_or(0));
                times.push((state.ingress.next_order(name, now).min(check), name.to_owned()));
            }
            times
        });

        for (_, name) in times.iter().filter(|(at, _)| *at <= now) {
            let beside = running.values().filter(|other| host::is_local(other) == host::is_local(name)).count();
            if beside < MAX_ORDERS && running.values().all(|other| other != name) {
                running.insert(orders.spawn(attend(control.clone(), session.clone(), name.clone())).id(), name.clone());
            }
        }

        let next = times.iter().filter(|(at, _)| *at > now).map(|(at, _)| Duration::from_millis(at - now)).min();
        let pause = READ_INTERVAL.max(control.read(crate::control::batching::round_interval));
        tokio::select! {
            Some(ended) = orders.join_next_with_id() => {
                let (id, pause) = ended.unwrap_or_else(|error| (error.id(), Some(RENEWAL_CHECK_INTERVAL)));
                checks.extend(running.remove(&id).zip(pause.map(|pause| now_ms() + pause.as_millis() as u64)));
            }
            () = tokio::time::sleep(next.unwrap_or_default().min(CLOCK_CHECK_INTERVAL)), if next.is_some() => {}
            changed = async { tokio::time::sleep(pause).await; applied.changed().await } => if changed.is_err() { return },
        }
    }
}

fn milliseconds(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since_epoch| since_epoch.as_millis() as u64)
}

/// The certificate of a host, if the present CA has issued it.
fn present<'s>(state: &'s State, name: &str) -> Option<&'s IssuedCertificate> {
    let issued = state.ingress.certificates.get(name)?.issued.as_ref();
    issued.filter(|issued| !host::is_local(name) && issued.directory == state.ingress.settings.acme_directory)
}

/// The same, if the CA can set the time of its renewal.
fn renewable<'s>(state: &'s State, name: &str) -> Option<&'s IssuedCertificate> {
    if legacy::orders_have_no_details(state) {
        return None;
    }

    let issued = present(state, name)?;
    (state.ingress.certificates[name].failures == 0).then_some(issued)
}

/// Does what is due for a host. After a question for its renewal, returns the time until the next one.
async fn attend(control: Control, session: Session, name: String) -> Option<Duration> {
    // A new leader may not have applied the last order yet.
    if control.read_index().await.is_err() {
        tokio::time::sleep(STORE_RETRY_DELAY).await;
        return None;
    }

    let settings = control.read(|state| state.ingress.settings.clone());
    if control.read(|state| state.ingress.next_order(&name, now_ms())) <= now_ms() {
        provide(&control, &session, &settings, &name).await;
        return None;
    }

    let issued = control.read(|state| renewable(state, &name).cloned())?;
    let Ok(account) = account(&control, &session, &settings).await else { return Some(RENEWAL_CHECK_INTERVAL) };
    let Some(renewal) = account.renewal(&issued.pair).await else { return Some(RENEWAL_CHECK_INTERVAL) };

    let [start, end] = [renewal.window.start, renewal.window.end].map(|time| milliseconds(time).min(issued.not_after));
    if !(start..=end).contains(&control.read(|state| state.ingress.next_order(&name, now_ms()))) {
        // The CA wants its clients spread over the window, and they have got their certificates at different times.
        let at = start + issued.issued_at.wrapping_mul(0x9e37_79b9) % (end - start + 1);
        tracing::info!(host = name, at, "the CA has moved the renewal of a certificate");
        store(&control, IngressCommand::Schedule(name, at)).await;
    }
    Some(renewal.ask_after.clamp(MIN_RENEWAL_CHECK_INTERVAL, RENEWAL_CHECK_INTERVAL))
}

/// Orders one certificate, and records the outcome.
async fn provide(control: &Control, session: &Session, settings: &IngressSettings, name: &str) {
    let outcome = order(control, session, settings, name).await.and_then(|pair| {
        let not_after = Certificate::read(&pair)?.not_after;
        let issued_at = now_ms();
        if not_after <= issued_at {
            return Err("the new certificate has expired; check the clock of the leader".into());
        }
        Ok(IssuedCertificate { pair, issued_at, not_after, directory: settings.acme_directory.clone() })
    });

    match &outcome {
        Ok(_) => tracing::info!(host = name, "got a certificate"),
        Err(_) if control.read(|state| state.ingress.settings != *settings) => return,
        Err(failure) => tracing::warn!(host = name, error = failure.text, "failed to get a certificate"),
    }

    store(control, IngressCommand::Ordered(name.to_owned(), outcome.clone().map_err(shown))).await;
    if let Err(failure) = outcome {
        schedule_retry(control, name, failure).await;
    }
}

/// The text of a failure as users see it.
fn shown(failure: Failure) -> String {
    failure.text.chars().filter(|letter| !letter.is_control()).take(MAX_ERROR_LETTERS).collect()
}

/// Moves the next order after a failure: to the time that the CA asks for, or forward for a name that does not resolve yet.
async fn schedule_retry(control: &Control, name: &str, failure: Failure) {
    if control.read(legacy::orders_have_no_details) {
        return;
    }

    let usual = control.read(|state| state.ingress.next_order(name, now_ms()));
    let at = match failure.retry_at {
        Some(wanted) => usual.max(milliseconds(wanted)),
        None if failure.text == UNRESOLVED => usual.min(now_ms() + MAX_UNRESOLVED_PAUSE_MS),
        None => usual,
    };
    if at != usual {
        store(control, IngressCommand::Schedule(name.to_owned(), at)).await;
    }
}

/// Proposes until it succeeds, or this manager stops leading.
async fn store(control: &Control, command: IngressCommand) {
    while propose(control, command.clone()).await.is_err() {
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
) -> Result<KeyedChain, Failure> {
    if host::is_local(name) {
        return local::issue(&local_authority(control).await?, name, SystemTime::now())
            .map_err(|error| error.to_string().into());
    }
    if !acme::resolves(name).await {
        return Err(UNRESOLVED.into());
    }

    let account = account(control, session, settings).await?;
    let publish = |token| async move {
        store_token(control, name, token).await;
        wait_for_nodes(control).await;
    };
    let replaced = control.read(|state| present(state, name).map(|issued| issued.pair.clone()));
    let ordered = account.order(name, replaced.as_ref(), publish).await;
    if ordered.is_err() {
        // The CA may have lost the account.
        session.lock().await.take();
    }
    ordered
}

/// Records the token of a challenge.
async fn store_token(control: &Control, name: &str, token: String) {
    if control.read(legacy::orders_have_no_details) {
        return;
    }

    store(control, IngressCommand::Token(name.to_owned(), token)).await;
}

async fn account(control: &Control, session: &Session, settings: &IngressSettings) -> Result<acme::Account, Failure> {
    let mut session = session.lock().await;
    if let Some((_, account)) = session.as_ref().filter(|(opened, _)| opened == settings) {
        return Ok(account.clone());
    }

    let known = control.read(|state| state.ingress.account.clone());
    let binding = settings.acme_binding.as_ref();
    let usable = known.as_ref().filter(|account| binding.is_none_or(|binding| binding.id == account.binding));
    let directory = acme::Directory::new(&settings.acme_directory, &settings.acme_ca)?;
    let credentials = binding.map(|binding| (binding.id.as_str(), &binding.key.0[..]));
    let (account, key) =
        directory.account(usable.map(|usable| &usable.key.0[..]), credentials, &settings.acme_email).await?;

    if usable.is_none_or(|usable| usable.key.0 != key) {
        let thumbprint = account.thumbprint().to_owned();
        let binding = binding.map(|binding| binding.id.clone()).unwrap_or_default();
        let command = if known.is_none() { IngressCommand::Account } else { IngressCommand::NewAccount };
        store(control, command(AcmeAccount { key: ContentBytes(key), thumbprint, binding })).await;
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
    known().ok_or_else(|| "the local CA was not stored".to_owned())
}

/// Waits until all reachable nodes serve the present routes and certificates. Returns the names of those that do not.
pub(crate) async fn wait_for_nodes(control: &Reader) -> Vec<String> {
    let version = control.read(|state| state.mesh_changed);
    control.wait_until(NODES_TIMEOUT, |state| nodes_behind(state, version).is_empty()).await;
    control.read(|state| nodes_behind(state, version))
}

fn nodes_behind(state: &State, version: u64) -> Vec<String> {
    if state.routes().next().is_none() {
        return Vec::new();
    }

    let behind = state.proxy_nodes().filter(|node| !node.serves(version));
    behind.map(|node| node.facts.hostname.clone()).collect()
}
