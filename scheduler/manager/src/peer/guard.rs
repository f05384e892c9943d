//! Authorisation: checks the caller's certificate, the cluster's members and [`orch_api::access`] before any handler runs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::Router;
use axum::extract::{MatchedPath, Request, State as Inject};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use orch_api::access::{Access, Confinement};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::tls::whenever_valid;
use orch_api::{clock, routes};
use orch_identity::certificate::{Certificate, Validity};
use orch_spec::role::Role;
use parking_lot::RwLock;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, SignatureScheme};

use super::{Peers, confine, cutoff};
use crate::control::Control;
use crate::http::refused::Refused;

/// The caller of a request.
#[derive(Debug, Clone)]
pub enum Caller {
    /// A process on this host that may open the unix socket.
    Socket,
    /// A client without a certificate.
    Anonymous,
    /// A client with a certificate of this cluster's CA. Its validity is not checked yet.
    Certified(Arc<Certificate>),
}

/// Closes the connection of a request, also an upgraded one. The listener adds it to each request.
#[derive(Debug, Clone)]
pub(super) struct Closer(pub(super) tokio::sync::mpsc::Sender<()>);

/// The user at the other end of the unix socket: `alice@host1`. The listener adds it to each request.
#[derive(Debug, Clone)]
pub struct LocalUser(pub String);

/// An authorised caller. Handlers trust this, not what the request says about itself.
#[derive(Debug, Clone)]
pub struct Admitted {
    /// The node's id or the client's name.
    pub name: String,
    /// Its role in both its certificate and its record.
    pub role: Role,
    /// SHA-256 of its public key, hexadecimal.
    pub key: String,
    /// The only stacks that a client may see and change; empty = all.
    pub stacks: BTreeSet<String>,
}

impl Admitted {
    /// Whether it is a client that is bound to stacks.
    pub fn is_bound(&self) -> bool {
        !self.stacks.is_empty()
    }

    /// Whether it may see a stack; something without a stack has the name "".
    pub fn sees(&self, stack: &str) -> bool {
        self.stacks.is_empty() || self.stacks.contains(stack)
    }
}

/// Whether a certificate is accepted.
pub trait Admission: Send + Sync + 'static {
    /// The role in which the certificate's holder is admitted. The validity period has been checked.
    ///
    /// # Errors
    /// The reason for the refusal.
    fn admit(&self, certificate: &Certificate) -> Result<Role, ErrorDetail>;

    /// The same for a route that also needs a ticket.
    ///
    /// # Errors
    /// The reason for the refusal.
    fn admit_with_ticket(&self, certificate: &Certificate) -> Result<Role, ErrorDetail> {
        self.admit(certificate)
    }

    /// The control plane that knows the stacks of clients; a worker serves none.
    fn control(&self) -> Option<&Control> {
        None
    }
}

/// Admission on a manager, which knows all members.
#[derive(Debug, Clone)]
pub struct Members {
    /// The replicated state with the members.
    pub control: Control,
    /// Its own membership.
    pub peers: Peers,
}

impl Admission for Members {
    fn admit(&self, certificate: &Certificate) -> Result<Role, ErrorDetail> {
        let subject = &certificate.subject;
        let (is_open, cluster, role, is_removed) = self.control.read(|state| {
            let security = &state.security;
            let admitted = security.admits(&subject.name, subject.role, &certificate.key);
            let is_removed = subject.role.is_node() && security.revoked.contains_key(&subject.name);
            // A manager that has joined, or was promoted, after this state. A member must still have its recorded key.
            let is_later =
                subject.role == Role::Manager
                    && !is_removed
                    && self.peers.later_managers(state.index).iter().any(|node| {
                        node.0 == subject.name && (admitted.is_some() || !security.members.contains_key(node))
                    });
            let role = if is_later { Some(Role::Manager) } else { admitted };
            (security.is_open(), state.cluster.clone(), role, is_removed)
        });

        if !is_open {
            // A new manager has no state until another one has sent it: until then a manager's certificate is enough.
            let own = self.peers.membership().borrow().as_ref().map(|membership| membership.cluster.clone());
            if subject.role == Role::Manager && own.as_ref() == Some(&subject.cluster) {
                return Ok(Role::Manager);
            }
            return Err(ErrorDetail::new(
                ErrorCode::Unavailable,
                "this manager has just joined and has no member list yet",
            ));
        }
        if cluster != subject.cluster {
            return Err(ErrorDetail::new(ErrorCode::Forbidden, format!("this is not cluster {}", subject.cluster)));
        }
        if let Some(role) = role {
            return Ok(role);
        }

        let role = subject.role;
        let name = &subject.name;
        if is_removed {
            let text = format!("{role} {name} was removed from this cluster");
            let hint = "`orch cluster leave` on that host gives it a new identity; then it can join again";
            return Err(ErrorDetail::new(ErrorCode::Removed, text).with_hint(hint));
        }
        let hint = if role.is_node() {
            "that node needs `orch cluster leave --force` and a new join"
        } else {
            "an admin can create a new certificate with `orch cluster client create NAME`"
        };
        Err(ErrorDetail::new(ErrorCode::Forbidden, format!("{role} {name} is unknown or was revoked")).with_hint(hint))
    }

    fn control(&self) -> Option<&Control> {
        Some(&self.control)
    }
}

/// Admission on a worker, which serves only managers and nodes with a ticket, and knows the revoked ones.
#[derive(Debug, Clone, Default)]
pub struct ManagersOnly {
    /// The cluster.
    pub cluster: String,
    /// Names whose certificates are revoked.
    pub revoked: Arc<RwLock<BTreeSet<String>>>,
}

impl Admission for ManagersOnly {
    fn admit(&self, certificate: &Certificate) -> Result<Role, ErrorDetail> {
        self.admit_if(certificate, certificate.subject.role == Role::Manager)
    }

    fn admit_with_ticket(&self, certificate: &Certificate) -> Result<Role, ErrorDetail> {
        self.admit_if(certificate, certificate.subject.role.is_node())
    }
}

impl ManagersOnly {
    fn admit_if(&self, certificate: &Certificate, has_role: bool) -> Result<Role, ErrorDetail> {
        let subject = &certificate.subject;
        let is_revoked = self.revoked.read().contains(&subject.name);
        if !has_role || subject.cluster != self.cluster || is_revoked {
            let text = "this node is a worker: it serves managers only";
            return Err(ErrorDetail::new(ErrorCode::Forbidden, text).with_hint("ask a manager"));
        }
        Ok(subject.role)
    }
}

/// Puts the guard before a router: a request that the access table does not allow never reaches a handler.
pub fn guarded(router: Router, admission: Arc<dyn Admission>) -> Router {
    router.layer(from_fn_with_state(admission, check))
}

async fn check(Inject(admission): Inject<Arc<dyn Admission>>, mut request: Request, next: Next) -> Response {
    let path = request.extensions().get::<MatchedPath>();
    let rule = path.and_then(|path| routes::find(request.method(), path.as_str()));
    // A request without a caller came in through a listener that did not set one.
    let caller = request.extensions().get::<Caller>().cloned().unwrap_or(Caller::Anonymous);
    let admitted = match authorize(&caller, rule.map(|rule| rule.access), admission.as_ref(), clock::now()) {
        Ok(Some(admitted)) => admitted,
        Ok(None) => return next.run(request).await,
        Err(mut detail) => {
            detail.message = format!("{} {}: {}", request.method(), request.uri().path(), detail.message);
            return Refused::from(detail).into_response();
        }
    };

    request.extensions_mut().insert(admitted.clone());
    let Some(control) = admission.control() else { return next.run(request).await };
    if let Some(closer) = request.extensions().get::<Closer>()
        && !admitted.role.is_node()
    {
        tokio::spawn(close_when_revoked(control.clone(), admitted.name.clone(), closer.clone()));
    }
    if admitted.stacks.is_empty() {
        return next.run(request).await;
    }

    let client = confine::Client { name: &admitted.name, stacks: &admitted.stacks };
    let confinement = rule.map_or(Confinement::Closed, |rule| confine::confinement(rule, request.method()));
    confine::run(control, &client, confinement, request, next).await
}

async fn close_when_revoked(control: Control, client: String, Closer(closer): Closer) {
    tokio::select! {
        () = closer.closed() => {}
        () = cutoff::until(&control, |state| state.security.revoked.contains_key(&client)) => {
            // A client that revokes itself gets its answer.
            tokio::time::sleep(Duration::from_millis(500)).await;
            let _ = closer.try_send(());
        }
    }
}

/// Authorises a request; `Ok(None)` admits it without a name.
fn authorize(
    caller: &Caller,
    rule: Option<Access>,
    admission: &dyn Admission,
    now: SystemTime,
) -> Result<Option<Admitted>, ErrorDetail> {
    if matches!(caller, Caller::Socket) {
        return Ok(None);
    }

    // A route that the table lacks is open to the unix socket only, and the response does not reveal whether it exists.
    let rule = rule.unwrap_or(Access::Socket);
    let Caller::Certified(certificate) = caller else {
        if rule == Access::Everybody {
            return Ok(None);
        }
        return Err(ErrorDetail::new(ErrorCode::Unauthenticated, format!("this needs {}", rule.needs()))
            .with_hint("`orch cluster client create NAME` on a manager makes a client certificate"));
    };

    let subject = &certificate.subject;
    match certificate.validity(now) {
        Validity::Valid => {}
        Validity::Expired | Validity::Early if rule == Access::Renewal => {}
        Validity::Expired => return Err(validity_error(certificate, now, "expired", certificate.not_after)),
        Validity::Early => return Err(validity_error(certificate, now, "begins", certificate.not_before)),
    }

    let role = if rule == Access::Ticket {
        admission.admit_with_ticket(certificate)?
    } else {
        admission.admit(certificate)?
    };
    if !rule.allows(role) {
        let text = format!("{} has the role {role}, and may not do this; it needs {}", subject.name, rule.needs());
        return Err(ErrorDetail::new(ErrorCode::Forbidden, text));
    }

    let name = subject.name.clone();
    let stacks = match admission.control() {
        Some(control) if !role.is_node() => {
            control.read(|state| state.security.clients.get(&name).map(|client| client.stacks.clone()))
        }
        _ => None,
    };
    Ok(Some(Admitted { name, role, key: certificate.key.clone(), stacks: stacks.unwrap_or_default() }))
}

fn validity_error(certificate: &Certificate, now: SystemTime, what: &str, when: SystemTime) -> ErrorDetail {
    let name = &certificate.subject.name;
    let text = match now.duration_since(when) {
        Ok(since) => format!("the certificate of {name} {what} {} ago by this host's clock", hours(since)),
        Err(ahead) => format!("the certificate of {name} {what} in {} by this host's clock", hours(ahead.duration())),
    };
    ErrorDetail::new(ErrorCode::Unauthenticated, text).with_hint("check the clocks of both hosts")
}

fn hours(time: Duration) -> String {
    let minutes = (time.as_secs() + 30) / 60;
    if minutes < 120 { format!("{minutes} min") } else { format!("{} h", (minutes + 30) / 60) }
}

/// Verifies client certificates by signature only. The guard checks the validity period: it can report what is wrong, and it lets a node
/// renew an expired certificate.
#[derive(Debug)]
pub(super) struct WheneverValid(pub(super) Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for WheneverValid {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        whenever_valid(UnixTime::since_unix_epoch(clock::since_epoch()), |now| {
            self.0.verify_client_cert(end_entity, intermediates, now)
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use orch_identity::certificate::Subject;

    use super::*;

    struct Everyone;

    impl Admission for Everyone {
        fn admit(&self, certificate: &Certificate) -> Result<Role, ErrorDetail> {
            Ok(certificate.subject.role)
        }
    }

    fn caller(role: Role, now: SystemTime) -> Caller {
        let hour = Duration::from_secs(3600);
        Caller::Certified(Arc::new(Certificate {
            subject: Subject { name: "x".to_owned(), role, cluster: "c".to_owned() },
            key: String::new(),
            not_before: now - hour,
            not_after: now + hour,
        }))
    }

    fn code(caller: &Caller, rule: Option<Access>, now: SystemTime) -> String {
        match authorize(caller, rule, &Everyone, now) {
            Ok(_) => "ok".to_owned(),
            Err(detail) => format!("{} {}", detail.code, detail.message),
        }
    }

    #[test]
    fn anonymous_callers_may_only_request_admission() {
        let now = SystemTime::now();
        for rule in routes::all() {
            let answer = code(&Caller::Anonymous, Some(rule.access), now);
            assert_eq!(answer == "ok", rule.path == "/v1/peer/admission", "{} {}", rule.method, rule.path);
        }
        assert!(code(&Caller::Anonymous, None, now).starts_with("unauthenticated"));
    }

    #[test]
    fn unlisted_route_is_open_to_the_unix_socket_only() {
        let now = SystemTime::now();
        for role in Role::ALL {
            assert!(code(&caller(role, now), None, now).starts_with("forbidden"), "{role}");
        }
        assert_eq!(code(&Caller::Socket, None, now), "ok");
    }

    #[test]
    fn expired_certificate_may_only_be_renewed() {
        let (made, later) = (SystemTime::now(), SystemTime::now() + Duration::from_secs(4 * 3600));
        let node = caller(Role::Worker, made);
        for rule in routes::all().filter(|rule| rule.access.allows(Role::Worker)) {
            let answer = code(&node, Some(rule.access), later);
            // Routes that need no certificate still refuse an expired one.
            assert_eq!(answer == "ok", rule.access == Access::Renewal, "{}: {answer}", rule.path);
        }
        let answer = code(&node, Some(Access::Node), later);
        assert!(answer.contains("expired 3 h ago by this host's clock"), "{answer}");
        assert_eq!(code(&node, Some(Access::Node), made + Duration::from_secs(2 * 3600)), "ok", "an hour is tolerated");
        let client = code(&caller(Role::Admin, made), Some(Access::Read), made + Duration::from_secs(3601));
        assert!(client.contains("expired"), "{client}");
        let early = code(&node, Some(Access::Node), made - Duration::from_secs(4 * 3600));
        assert!(early.contains("begins in 3 h by this host's clock"), "{early}");
    }
}
