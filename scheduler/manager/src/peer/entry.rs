//! How a node creates a cluster, joins one, and leaves it.
//!
//! Joining and leaving change the parts of the process (with or without a control plane, another log), so both end with a restart. Running
//! containers are not affected.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use orch_api::client::connect_tls;
use orch_api::clock::{self, now_ms};
use orch_api::cluster::{
    Admission, AdmissionRequest, InitRequest, JoinRequest, Joined, PORT, Readmission, ReadmissionRequest,
};
use orch_api::encryption::Implementation;
use orch_api::error::{ErrorCode, ErrorDetail, chain};
use orch_api::routes;
use orch_api::tls::{CLOCK_SKEW, MANAGER_NAME, Trust, client_config, node_name};
use orch_core::security::Candidate;
use orch_core::{Command, EncryptionCommand, SecurityCommand, State};
use orch_notice::{self as notice, Notice};
use orch_spec::role::Role;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::client::TlsStream;

use super::leader::nodes::announce;

pub use super::Host;
use orch_identity::authority::Authority;
use orch_identity::moved::MovedManagers;
use orch_identity::token::JoinToken;
use orch_identity::{Authorities, ManagerAddress, Membership, write_private};

use super::interface::{self, is_own};
use super::leader::backups;
use super::renewal::renew_here;
use super::{CallError, Peers, call};
use crate::control::Control;
use crate::http::refused::Refused;
use crate::raft::node::FIRST_ID;
use crate::raft::start::Invitation;

/// A larger difference between clocks causes a warning, milliseconds.
const MAX_CLOCK_DIFFERENCE_MS: u64 = 60_000;
/// Timeout of a join: most of the other managers must accept a new manager into the log.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// For each address of a manager. A private address of another network gives no answer at all.
const JOIN_CONNECT_TIMEOUT: Duration = Duration::from_secs(8);

/// The file with a new manager's raft id.
pub(super) const INVITATION_FILE: &str = "invitation.json";

pub(super) fn failed(doing: &str, error: &dyn std::error::Error) -> ErrorDetail {
    ErrorDetail::new(ErrorCode::Failed, format!("{doing}: {}", chain(error)))
}

fn invalid(text: String) -> ErrorDetail {
    ErrorDetail::new(ErrorCode::Invalid, text)
}

/// `address`, `address:port` or `[address]:port` as an address with a port.
///
/// # Errors
/// When the text is none of these. Names are not resolved: a cluster must start without a name server.
pub fn place(text: &str, what: &str) -> Result<SocketAddr, ErrorDetail> {
    let bare = text.trim_start_matches('[').trim_end_matches(']');
    let address = text.parse().or_else(|_| bare.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, PORT)));
    address.map_err(|_| invalid(format!("{what} `{text}` is not an IP address, with or without a port")))
}

/// The address of this host's default route.
pub(super) fn default_address() -> Result<IpAddr, ErrorDetail> {
    interface::default_address().map_err(|e| {
        let text = format!("this host has no default route to take its address from: {e}");
        ErrorDetail::new(ErrorCode::Invalid, text).with_hint("set the address with --advertise-addr")
    })
}

/// Checks that an address can be advertised, and binds the listening socket.
pub(super) async fn listen(advertise: SocketAddr, listen: &str) -> Result<(TcpListener, SocketAddr), ErrorDetail> {
    if advertise.ip().is_unspecified() || advertise.ip().is_multicast() || advertise.port() == 0 {
        return Err(invalid(format!("{advertise} is not an address that other hosts can connect to")));
    }
    let listen = if listen.is_empty() {
        let any: IpAddr = if advertise.is_ipv4() { [0; 4].into() } else { [0_u16; 8].into() };
        SocketAddr::new(any, advertise.port())
    } else {
        place(listen, "--listen-addr")?
    };
    let listener = TcpListener::bind(listen).await.map_err(|e| {
        ErrorDetail::new(ErrorCode::Conflict, format!("cannot listen on {listen}: {e}"))
            .with_hint("the port may be in use: choose another one with --listen-addr and --advertise-addr")
    })?;
    Ok((listener, listen))
}

/// Refuses to create or join a cluster when this node is already a member of one.
fn require_alone(peers: &Peers) -> Result<(), ErrorDetail> {
    match &*peers.membership().borrow() {
        None => Ok(()),
        Some(membership) => {
            let text = format!("this node is a {} of cluster {} already", membership.role, membership.cluster);
            Err(ErrorDetail::new(ErrorCode::Conflict, text).with_hint("run `orch cluster leave` first"))
        }
    }
}

/// Opens this host's own cluster to other nodes. Running containers are not affected.
///
/// # Errors
/// When the cluster is open already, or its address cannot be used.
pub async fn init(host: &Host, control: &Control, request: &InitRequest) -> Result<(), ErrorDetail> {
    require_alone(&host.peers)?;
    let advertise = init_address(&request.advertise)?;
    let (listener, listen) = listen(advertise, &request.listen).await?;
    let encrypts = chooses_encryption(host, control, request)?;

    let cluster = control.read(|state| state.cluster.clone());
    let node = host.peers.node().clone();
    // An earlier attempt may have been interrupted after this step.
    if !control.read(|state| state.security.is_open()) {
        let authority = Authority::make(&cluster, clock::now()).map_err(|e| failed("make the CA", &e))?;
        let key = host.peers.identity().key_digest().map_err(|e| failed("make this node's key", &e))?;
        let open = SecurityCommand::Open {
            authority: authority.certificate().to_vec(),
            key: orch_core::security::SecretBytes(authority.key()),
            certificate_life: request.certificate_life,
            first: Candidate { node: node.clone(), key, address: advertise.to_string() },
        };
        propose(control, Command::Security(open)).await?;
    }

    if encrypts != control.read(|state| state.encryption.is_wanted) {
        let command = if encrypts { EncryptionCommand::On } else { EncryptionCommand::Off };
        propose(control, Command::Encryption(command)).await?;
    }

    renew_here(control, &host.peers).map_err(|e| failed("issue this node's certificate", &e))?;
    let address = advertise.to_string();
    announce(control, &node, &address).await?;
    let membership = Membership {
        cluster,
        role: Role::Manager,
        advertise: address.clone(),
        listen: listen.to_string(),
        translated: !is_own(advertise.ip()),
        interface: String::new(),
        moved: MovedManagers::default(),
        managers: vec![ManagerAddress { node, address }],
    };
    enter(host, membership)?;
    let _ = host.listeners.send(listener).await;
    Ok(())
}

/// The address that the first manager advertises. `given` is an address, the name of an interface, or empty, each with or without a port.
fn init_address(given: &str) -> Result<SocketAddr, ErrorDetail> {
    let with_port = given.split_once(':').and_then(|(name, port)| Some((name, port.parse().ok()?)));
    let (name, port) = with_port.unwrap_or((given, PORT));
    if name.is_empty() {
        return Ok(SocketAddr::new(default_address()?, port));
    }

    match interface::address_of(&interface::addresses(), name) {
        Some(address) => Ok(SocketAddr::new(address, port)),
        None => place(given, "--advertise-addr"),
    }
}

/// Whether a new cluster encrypts. WireGuard in user space is too slow to be a default.
fn chooses_encryption(host: &Host, control: &Control, request: &InitRequest) -> Result<bool, ErrorDetail> {
    let allowed = control.read(State::check_can_encrypt);
    let encrypts =
        request.encryption.unwrap_or_else(|| allowed.is_ok() && (host.wireguard)() == Ok(Implementation::Kernel));
    if encrypts {
        (host.wireguard)()
            .and(allowed.map_err(|fault| fault.to_string()))
            .map_err(|why| ErrorDetail::new(ErrorCode::Conflict, format!("this host cannot encrypt: {why}")))?;
    } else if let Err(fault) = control.read(State::check_needs_no_encryption) {
        return Err(ErrorDetail::new(ErrorCode::Conflict, fault.to_string()).with_hint("use `--encryption on`"));
    }
    Ok(encrypts)
}

async fn propose(control: &Control, command: Command) -> Result<(), ErrorDetail> {
    control.propose(command).await.map(drop).map_err(|e| Refused::from(e).into_detail())
}

/// What keeps a host from giving up its own cluster.
pub(super) fn owns(state: &State) -> Option<String> {
    let stacks: Vec<&str> = state.stacks.keys().map(String::as_str).collect();
    if !stacks.is_empty() {
        return Some(format!("runs the stacks {}", stacks.join(", ")));
    }

    let reservations = state.networks.values().flat_map(|network| network.reservations.values());
    let containers: Vec<&str> = reservations.map(|reservation| reservation.name.as_str()).collect();
    if !containers.is_empty() {
        return Some(format!("runs the containers {}", containers.join(", ")));
    }

    None
}

/// Joins the cluster of another host. The process must be restarted when this returns.
///
/// # Errors
/// When this node is a member of a cluster, runs its own stacks or containers, cannot reach the manager, or is refused.
pub async fn join(host: &Host, control: Option<&Control>, request: &JoinRequest) -> Result<Joined, ErrorDetail> {
    require_alone(&host.peers)?;
    if let Some(control) = control {
        if control.read(|state| state.security.is_open()) {
            return Err(ErrorDetail::new(ErrorCode::Conflict, "this host already has its own cluster")
                .with_hint("`orch cluster leave --force` removes it"));
        }
        if let Some(what) = control.read(owns) {
            return Err(ErrorDetail::new(
                ErrorCode::Conflict,
                format!("this host {what}, which the cluster would not know about"),
            )
            .with_hint("take them down first; their volumes stay"));
        }
    }
    if request.token.is_empty() {
        return Err(invalid("this host is in no cluster: it needs a token to join one".to_owned()).with_token_hint());
    }
    let token: JoinToken = request.token.parse().map_err(|e| failed("read the token", &e).with_token_hint())?;

    let (manager, stream) = connect_any(request, &token).await?;
    let advertise = if request.advertise.is_empty() {
        let own = stream.get_ref().0.local_addr().map_err(|e| failed("find this host's own address", &e))?;
        SocketAddr::new(own.ip(), PORT)
    } else {
        place(&request.advertise, "--advertise-addr")?
    };
    let (listener, listen) = listen(advertise, &request.listen).await?;

    let own_request = host.peers.identity().request().map_err(|e| failed("make this node's key", &e))?;
    let asked = AdmissionRequest {
        token: token.id.clone(),
        secret: token.secret.clone(),
        node: host.peers.node().0.clone(),
        request: BASE64.encode(own_request),
        address: advertise.to_string(),
        version: host.version.clone(),
        rules: orch_core::rules::NEWEST,
        cannot_encrypt: (host.wireguard)().err(),
        now_ms: now_ms(),
    };
    let asking = call(stream, routes::PEER_ADMISSION.with([], &asked));
    let admission = answer_of(&manager.to_string(), asking).await?;

    // Release the port for the next process.
    drop(listener);
    keep(host, &admission, advertise, listen)?;

    let role = admission.role.as_str().into();
    let warnings = clock_warning(now_ms(), admission.now_ms).into_iter().collect();
    Ok(Joined { cluster: admission.cluster, node: host.peers.node().0.clone(), role, warnings, was_member: false })
}

/// Waits for the answer of the manager at this address, for as long as a join may take.
async fn answer_of<T>(manager: &str, asking: impl Future<Output = Result<T, CallError>>) -> Result<T, ErrorDetail> {
    match tokio::time::timeout(JOIN_TIMEOUT, asking).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(CallError::Refused(detail))) => Err(detail),
        Ok(Err(error)) => Err(ErrorDetail::new(ErrorCode::Unavailable, format!("{manager}: {}", chain(&error)))),
        Err(_) => Err(ErrorDetail::new(ErrorCode::Unavailable, format!("{manager} did not answer in time"))),
    }
}

/// Connects to the first of the given managers that answers.
async fn connect_any(
    request: &JoinRequest,
    token: &JoinToken,
) -> Result<(SocketAddr, TlsStream<TcpStream>), ErrorDetail> {
    let config = client_config(Trust::Digest(token.authority), None).map_err(|e| failed("prepare TLS", &e))?;
    let mut first_error = None;
    for given in [&request.manager].into_iter().chain(&request.others) {
        let manager = place(given, "the manager's address")?;
        let address = manager.to_string();
        let connecting = connect_tls(&address, MANAGER_NAME, config.clone());
        let error = match tokio::time::timeout(JOIN_CONNECT_TIMEOUT, connecting).await {
            Ok(Ok(stream)) => return Ok((manager, stream)),
            Ok(Err(error)) => not_connected(manager, &error),
            Err(_) => ErrorDetail::new(ErrorCode::Unavailable, format!("{manager} did not answer in time")),
        };
        first_error.get_or_insert(error);
    }
    Err(first_error.unwrap_or_else(|| invalid("the address of a manager is missing".to_owned())))
}

trait TokenHint {
    fn with_token_hint(self) -> Self;
}

impl TokenHint for ErrorDetail {
    fn with_token_hint(mut self) -> Self {
        self.code = ErrorCode::Invalid;
        self.with_hint("`orch cluster token worker` or `orch cluster token manager` on a manager prints one")
    }
}

/// Explains why the TLS connection failed.
fn not_connected(manager: SocketAddr, error: &std::io::Error) -> ErrorDetail {
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match tls {
        Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)) => {
            let text = format!("{manager} is not in the cluster of this token");
            ErrorDetail::new(ErrorCode::Forbidden, text)
                .with_hint("check the token and the address; an intercepted connection looks the same")
        }
        Some(rustls::Error::InvalidCertificate(
            rustls::CertificateError::NotValidForName | rustls::CertificateError::NotValidForNameContext { .. },
        )) => ErrorDetail::new(ErrorCode::Invalid, format!("{manager} is a node of the cluster, but not a manager"))
            .with_hint("`orch cluster info` on any node lists the managers"),
        Some(other) => {
            ErrorDetail::new(ErrorCode::Failed, format!("{manager} does not respond like an orch manager: {other}"))
        }
        None => ErrorDetail::new(ErrorCode::Unavailable, format!("cannot connect to {manager}: {error}"))
            .with_hint("check that `orch cluster init` was run there and that the port is reachable"),
    }
}

/// Saves the admission; the membership comes last, since it makes the rest valid.
fn keep(host: &Host, admission: &Admission, advertise: SocketAddr, listen: SocketAddr) -> Result<(), ErrorDetail> {
    let identity = host.peers.identity();
    let authorities =
        Authorities::decode(&admission.authorities).map_err(|e| failed("read the manager's answer", &e))?;
    let authorities = match authorities {
        Some(authorities) => authorities,
        None => Authorities::only(&decode(&admission.authority)?),
    };
    let kept = identity.keep_certificate(&decode(&admission.certificate)?, &authorities);
    kept.map_err(|e| failed("keep the certificate", &e))?;

    let role: Role = admission.role.parse().map_err(|e| failed("read the manager's answer", &e))?;
    keep_invitation(host, admission.manager_number, &admission.cluster)?;

    let managers = admission
        .managers
        .iter()
        .map(|peer| ManagerAddress { node: peer.node.as_str().into(), address: peer.address.clone() });
    let membership = Membership {
        cluster: admission.cluster.clone(),
        role,
        advertise: advertise.to_string(),
        translated: !is_own(advertise.ip()),
        interface: String::new(),
        moved: MovedManagers::default(),
        listen: listen.to_string(),
        managers: managers.collect(),
    };
    enter(host, membership)
}

fn decode(text: &str) -> Result<Vec<u8>, ErrorDetail> {
    BASE64.decode(text).map_err(|e| failed("read the manager's answer", &e))
}

fn enter(host: &Host, membership: Membership) -> Result<(), ErrorDetail> {
    crate::raft::before_upgrade::forget(&host.data_dir)
        .map_err(|e| failed("remove the state from before the upgrade", &e))?;
    host.peers.begin_membership(membership).map_err(|e| failed("remember the cluster", &e))
}

/// Saves a new manager's raft id, with which its control plane starts.
///
/// # Errors
/// The system's.
pub fn keep_invitation(host: &Host, number: Option<u64>, cluster: &str) -> Result<(), ErrorDetail> {
    let Some(id) = number else { return Ok(()) };
    let text = serde_json::to_vec(&Invitation { id, cluster: cluster.to_owned() })
        .map_err(|e| failed("write the invitation", &e))?;
    write_private(&host.data_dir.join("identity").join(INVITATION_FILE), &text)
        .map_err(|e| failed("keep the invitation", &e))
}

/// A new manager's stored invitation, if there is one.
pub fn invitation(data_dir: &Path) -> Option<Invitation> {
    let bytes = std::fs::read(data_dir.join("identity").join(INVITATION_FILE)).ok()?;
    serde_json::from_slice(&bytes).ok()
}

/// This manager's raft id.
pub fn number(data_dir: &Path) -> u64 {
    invitation(data_dir).map_or(FIRST_ID, |invitation| invitation.id)
}

/// How long a manager that has lost its log asks the others: they may be starting, too.
const READMISSION_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two rounds of requests.
const READMISSION_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Asks the other managers for a new raft id, because this manager's log is lost or damaged. It then receives the whole state from them. No
/// manager relies any longer on what it had promised under the former id.
///
/// # Errors
/// When no manager could be asked, or they refused.
pub async fn readmit(host: &Host) -> Result<(), ErrorDetail> {
    let old_id = number(&host.data_dir);
    let request = ReadmissionRequest { former: old_id };
    let until = tokio::time::Instant::now() + READMISSION_TIMEOUT;
    loop {
        let managers = host.peers.membership().borrow().as_ref().map(|m| m.managers.clone()).unwrap_or_default();
        let mut refused = ErrorDetail::new(ErrorCode::Unavailable, "this manager knows no other one");
        for manager in managers.into_iter().filter(|manager| manager.node != *host.peers.node()) {
            let name = if manager.node.0.is_empty() { MANAGER_NAME.to_owned() } else { node_name(&manager.node.0) };
            let asking = host.peers.call(&manager.address, &name, routes::PEER_READMISSION.with([], &request));
            let Readmission { node, manager_number, cluster } = match answer_of(&manager.address, asking).await {
                Ok(readmission) => readmission,
                Err(detail) => {
                    refused = detail;
                    continue;
                }
            };

            // With another manager's id, or its own old one, two raft nodes would vote as one.
            if node != host.peers.node().0 || manager_number <= old_id {
                let text = format!(
                    "{} assigned id {manager_number} to {node}, which is not a new id of this manager",
                    manager.address
                );
                return Err(ErrorDetail::new(ErrorCode::Failed, text));
            }

            tracing::warn!(number = manager_number, "rejoined the raft group under a new id");
            return keep_invitation(host, Some(manager_number), &cluster);
        }

        if tokio::time::Instant::now() > until {
            return Err(refused);
        }
        tokio::time::sleep(READMISSION_RETRY_DELAY).await;
    }
}

/// Warns when the clocks are far apart.
fn clock_warning(own: u64, theirs: u64) -> Option<Notice> {
    let apart = own.abs_diff(theirs);
    let side = if own > theirs { "ahead of" } else { "behind" };
    (theirs > 0 && apart > MAX_CLOCK_DIFFERENCE_MS).then(|| {
        let apart = roughly(apart);
        notice::clock_differs(&apart, &side)
    })
}

/// Milliseconds in seconds or minutes.
fn roughly(milliseconds: u64) -> String {
    match (milliseconds + 500) / 1000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds => format!("{} min", (seconds + 30) / 60),
    }
}

/// Refuses a node whose clock is off by more than certificates allow: it could connect to no node, and its token would be used up. 0 =
/// unknown.
///
/// # Errors
/// How far the clock is off.
pub fn check_clock(theirs: u64, own: u64) -> Result<(), ErrorDetail> {
    let apart = own.abs_diff(theirs);
    if theirs == 0 || apart <= CLOCK_SKEW * 1000 {
        return Ok(());
    }
    let side = if theirs > own { "ahead of" } else { "behind" };
    let text = format!("the node's clock is {} {side} the cluster's; certificates tolerate 90 minutes", roughly(apart));
    Err(ErrorDetail::new(ErrorCode::Conflict, text).with_hint("set the clock that is wrong, then join again"))
}

/// The marker of a node that has left: its next start completes the removal of the cluster's files.
const LEFT_MARKER_FILE: &str = "left";

/// Marks this node as having left. Its next start gives it a new identity and its own cluster; volumes and images stay.
///
/// # Errors
/// The system's.
pub fn mark_left(host: &Host) -> Result<(), ErrorDetail> {
    write_private(&host.data_dir.join(LEFT_MARKER_FILE), b"").map_err(|e| failed("record that this node has left", &e))
}

/// Whether this node has left and still has the cluster's files.
pub fn has_left(data_dir: &Path) -> bool {
    data_dir.join(LEFT_MARKER_FILE).exists()
}

/// Removes the files of the cluster that this node has left: identity, log, node id. Can be repeated after a crash.
///
/// # Errors
/// The system's.
pub fn finish_leaving(data_dir: &Path) -> std::io::Result<()> {
    ignore_missing(std::fs::remove_dir_all(data_dir.join("identity")))?;
    ignore_missing(std::fs::remove_dir_all(data_dir.join("control")))?;
    crate::raft::before_upgrade::forget_all(data_dir)?;
    ignore_missing(std::fs::remove_file(data_dir.join("node-id")))?;
    backups::forget(data_dir)?;
    ignore_missing(std::fs::remove_file(data_dir.join(LEFT_MARKER_FILE)))
}

fn ignore_missing(removal: std::io::Result<()>) -> std::io::Result<()> {
    match removal {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_without_a_port_gets_the_default_port() {
        let read = |text| place(text, "it").map(|address| address.to_string()).map_err(|e| e.message);
        assert_eq!(read("192.0.2.1"), Ok("192.0.2.1:7373".to_owned()));
        assert_eq!(read("192.0.2.1:99"), Ok("192.0.2.1:99".to_owned()));
        assert_eq!(read("2001:db8::1"), Ok("[2001:db8::1]:7373".to_owned()));
        assert_eq!(read("[2001:db8::1]:99"), Ok("[2001:db8::1]:99".to_owned()));
        assert!(read("host.example").unwrap_err().contains("not an IP address"));
    }

    #[test]
    fn clock_warning_names_the_direction() {
        assert_eq!(clock_warning(100_000, 130_000), None);
        assert!(clock_warning(3_660_000, 60_000).unwrap().contains("60 min ahead of"));
        assert!(clock_warning(60_000, 3_660_000).unwrap().contains("60 min behind"));
        assert!(clock_warning(60_000, 3_659_000).unwrap().contains("60 min behind"));
    }

    #[test]
    fn clock_difference_beyond_the_certificates_tolerance_is_refused() {
        let hour = 3_600_000;
        assert_eq!(check_clock(0, 9 * hour), Ok(()), "an unknown time");
        assert_eq!(check_clock(10 * hour, 9 * hour), Ok(()));
        let refused = |theirs| check_clock(theirs, 9 * hour).unwrap_err().message;
        assert!(refused(13 * hour).contains("240 min ahead of the cluster's"));
        assert!(refused(5 * hour).contains("240 min behind the cluster's"));
    }
}
