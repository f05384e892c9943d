//! Forwards what only the leader can answer, so that a client may ask any manager.
//!
//! A change is forwarded as a whole with the manager's own certificate: the guard here has checked the caller's permission. It is repeated
//! under the same number ([`request`](crate::control::request)) until a leader has answered, so a caller notices neither a leader that crashes
//! before it answers nor a change of leaders. Reads are answered from this manager's state as soon as it has everything that was
//! acknowledged anywhere; without a quorum they are answered from the present state and labelled with its index.

use std::time::{Duration, Instant};

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State as Inject};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http_body_util::LengthLimitError;
use hyper::header::{CONTENT_TYPE, HOST};
use orch_api::client::{REQUEST_HEADER, STALE};
use orch_api::cluster::PeerView;
use orch_api::error::{ErrorBody, ErrorCode, ErrorDetail};
use orch_api::routes;
use orch_api::tls::node_name;
use orch_core::security::Member;
use orch_core::{Command, Initiator, State};
use orch_spec::id::NodeId;
use orch_spec::role::Role;

use super::guard::{Admitted, LocalUser};
use super::{CallError, Peers, addresses};
use crate::control::Control;
use crate::control::request::{self, Number};
use crate::http::refused::{MAX_JSON_BYTES, NO_LEADER, Refused, too_large};
use crate::raft::error::ProposeError;
use crate::raft::node::Leadership;

/// Marks a request that a manager has forwarded: it is not forwarded again.
const FORWARDED_HEADER: &str = "orch-forwarded";
/// The request's number, between managers.
const REQUEST_NUMBER_HEADER: &str = "orch-request-number";
/// Who has sent the request to the first manager, between managers.
const INITIATOR_HEADER: &str = "orch-initiator";
/// How long a request waits for a leader: an election takes about a second.
const LEADER_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a request is repeated in all: well below the time for which its number is remembered.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
/// After an attempt that took longer than this, the wait for the next leader starts again.
const LONG_ATTEMPT: Duration = Duration::from_secs(1);
/// How long to wait for a leader that this manager no longer receives anything from while it knows no other: it may be working on the very
/// request that has removed this manager from the log.
const SILENT_LEADER_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout of a connection to the leader.
const LEADER_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of one attempt to forward a repeatable command.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(4);
/// How often to check for a leader, and to repeat a request.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a read waits for a leader, which knows the commit index: an election takes about a second.
const READ_LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// Largest body that is forwarded, bytes: the API's limit, and as much again for JSON escapes.
const MAX_FORWARDED_BYTES: usize = 2 * MAX_JSON_BYTES;

/// Where the leader is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// This manager leads.
    Here,
    /// Another manager leads.
    There(PeerView),
    /// This manager knows no leader.
    Nowhere,
}

/// The connection to the leader. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Leader {
    /// This manager.
    pub control: Control,
    /// Its connections.
    pub peers: Peers,
}

pub(super) fn peer_view(node: &NodeId, member: &Member) -> PeerView {
    PeerView { node: node.0.clone(), role: member.role.into(), address: member.address.clone() }
}

/// All managers with their addresses.
pub fn managers(state: &State) -> Vec<PeerView> {
    state.security.managers().map(|(node, member)| peer_view(node, member)).collect()
}

/// The leader's place according to this state.
pub(super) fn place_in(state: &State, leadership: &Leadership) -> Place {
    match &leadership.leader {
        _ if leadership.is_leader => Place::Here,
        Some(leader) => {
            let found = state.security.members.get(leader).filter(|member| member.role == Role::Manager);
            found.map_or(Place::Nowhere, |member| Place::There(peer_view(leader, member)))
        }
        // A standalone host leads itself without an election.
        None if state.members.managers.len() <= 1 && !state.security.is_open() => Place::Here,
        None => Place::Nowhere,
    }
}

impl Leader {
    /// Where the leader is.
    pub fn place(&self) -> Place {
        let leadership = self.control.leadership().borrow().clone();
        match self.control.read(|state| place_in(state, &leadership)) {
            Place::There(leader) => self.peers.correct(vec![leader]).pop().map_or(Place::Nowhere, Place::There),
            place => place,
        }
    }

    /// All managers with their newest known addresses.
    pub fn managers(&self) -> Vec<PeerView> {
        let mut listed = self.control.read(managers);
        if listed.is_empty() {
            listed = self.peers.membership().borrow().as_ref().map(addresses::stored_managers).unwrap_or_default();
        }
        self.peers.correct(listed)
    }

    /// Proposes a command at the leader until it is accepted or refused. Only for commands that may be repeated.
    ///
    /// # Errors
    /// The state machine's refusal, or `unavailable`.
    pub async fn propose(&self, command: Command) -> Result<(), ErrorDetail> {
        self.propose_at(command, |place| place).await
    }

    /// Proposes a command through another manager, when this one does not lead or must not.
    ///
    /// # Errors
    /// See [`Leader::propose`].
    pub async fn propose_elsewhere(&self, command: Command) -> Result<(), ErrorDetail> {
        // A removed raft replica may never learn of the new leader; any other manager forwards the command.
        let node = self.peers.node().clone();
        let mut others = self.control.read(managers);
        others.retain(|manager| manager.node != node.0);
        let mut turn = 0;
        self.propose_at(command, |_| {
            turn += 1;
            others.get(turn % others.len().max(1)).cloned().map_or(Place::Nowhere, Place::There)
        })
        .await
    }

    async fn propose_at(&self, command: Command, mut choose: impl FnMut(Place) -> Place) -> Result<(), ErrorDetail> {
        let until = Instant::now() + LEADER_TIMEOUT;
        let mut last = ErrorDetail::new(ErrorCode::Unavailable, "the cluster has no leader now");
        loop {
            match choose(self.place()) {
                Place::Here => match self.control.propose(command.clone()).await {
                    Ok(_) => return Ok(()),
                    Err(error @ (ProposeError::NotLeader { .. } | ProposeError::Unknown)) => {
                        last = Refused::from(error).into_detail();
                    }
                    Err(error) => return Err(Refused::from(error).into_detail()),
                },
                Place::There(leader) => {
                    let body = serde_json::to_vec(&command)
                        .map_err(|e| ErrorDetail::new(ErrorCode::Failed, format!("the command cannot be sent: {e}")))?;
                    let name = node_name(&leader.node);
                    let posting = self.peers.call(&leader.address, &name, routes::PEER_PROPOSAL.with([], &body));
                    match tokio::time::timeout(PROPOSAL_TIMEOUT, posting).await {
                        Ok(Ok(_)) => return Ok(()),
                        Ok(Err(CallError::Refused(detail))) if !is_transient(&detail) => return Err(detail),
                        Ok(Err(CallError::Refused(detail))) => last = detail,
                        Ok(Err(error)) => last = unreachable(&leader, &error),
                        Err(_) => last = unreachable(&leader, &timed_out().into()),
                    }
                }
                Place::Nowhere => {}
            }

            if Instant::now() > until {
                return Err(final_error(last));
            }
            self.wait_for_leader().await;
        }
    }
}

fn unreachable(leader: &PeerView, error: &CallError) -> ErrorDetail {
    let text = format!(
        "the leader {} at {} cannot be reached: {}",
        leader.node,
        leader.address,
        orch_api::error::chain(error)
    );
    leader_changed(text)
}

fn timed_out() -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::TimedOut, "timed out")
}

/// An error after which the request may be repeated at another leader.
fn leader_changed(text: impl Into<String>) -> ErrorDetail {
    ErrorDetail::new(ErrorCode::LeaderChanged, text).with_hint(NO_LEADER)
}

fn is_transient(detail: &ErrorDetail) -> bool {
    matches!(detail.code, ErrorCode::Unavailable | ErrorCode::LeaderChanged)
}

/// The error that the client gets after the last attempt.
fn final_error(detail: ErrorDetail) -> ErrorDetail {
    if detail.code == ErrorCode::LeaderChanged {
        ErrorDetail { code: ErrorCode::Unavailable, ..detail }
    } else {
        detail
    }
}

/// Forwards requests to the leader before routes that only the leader can answer.
pub fn to_leader(router: Router, leader: Leader) -> Router {
    router.route_layer(from_fn_with_state(leader, pass))
}

async fn pass(Inject(leader): Inject<Leader>, request: Request, next: Next) -> Response {
    if request.method() == Method::GET {
        return leader.read(request, next).await;
    }

    let forwarded = request.headers().contains_key(FORWARDED_HEADER);
    let number = number(&request);
    let initiator = initiator(&request);
    let (parts, body) = request.into_parts();
    let body = match to_bytes(body, MAX_FORWARDED_BYTES).await {
        Ok(body) => body,
        Err(e) if std::error::Error::source(&e).is_some_and(|cause| cause.is::<LengthLimitError>()) => {
            return too_large(None).into_response();
        }
        Err(e) => {
            let text = format!("the request could not be read: {e}");
            return Refused::from(ErrorDetail::new(ErrorCode::Invalid, text)).into_response();
        }
    };

    let change = Change { number, initiator, parts, body, next };
    if forwarded {
        return match leader.place() {
            Place::Here => change.carry_out().await.unwrap_or_else(|again| Refused::from(again).into_response()),
            // The manager that forwarded the request asks the next leader.
            _ => Refused::from(leader_changed("the leader has changed during the request")).into_response(),
        };
    }
    leader.carry_out(&change).await
}

/// The request's number: from the client's name for it, from the manager that forwarded it, or a new one.
fn number(request: &Request) -> Number {
    if let Some(number) = forwarded_number(request) {
        return number;
    }

    let Some(name) = request.headers().get(REQUEST_HEADER) else { return Number::new() };
    let caller = request.extensions().get::<Admitted>().map_or("", |caller| caller.name.as_str());
    Number::named(caller, name.as_bytes())
}

/// The number that another manager gave the request before it forwarded it.
fn forwarded_number(request: &Request) -> Option<Number> {
    if !request.headers().contains_key(FORWARDED_HEADER) {
        return None;
    }

    let header = request.headers().get(REQUEST_NUMBER_HEADER)?;
    std::str::from_utf8(header.as_bytes()).ok()?.parse().ok()
}

/// Who has sent the request, by the connection; a manager that forwards one says it.
fn initiator(request: &Request) -> Option<Initiator> {
    let caller = request.extensions().get::<Admitted>();
    match caller {
        Some(caller) if caller.role == Role::Manager => {
            let named = request.headers().get(INITIATOR_HEADER)?;
            serde_json::from_slice(named.as_bytes()).ok()
        }
        // A worker asks for its own agent, for example for an address.
        Some(caller) if caller.role.is_node() => None,
        Some(caller) => Some(Initiator::Client(caller.name.clone())),
        None => request.extensions().get::<LocalUser>().map(|user| Initiator::User(user.0.clone())),
    }
}

/// A change that may be repeated.
struct Change {
    number: Number,
    initiator: Option<Initiator>,
    parts: Parts,
    body: Bytes,
    next: Next,
}

impl Change {
    /// Runs the request on this manager. The error is one after which another leader may be asked. A request that has begun runs to
    /// completion even when the client disconnects: it may consist of several commands, and half of them would leave an unwanted state.
    async fn carry_out(&self) -> Result<Response, ErrorDetail> {
        let request = Request::from_parts(self.parts.clone(), Body::from(self.body.clone()));
        let handler = request::within(self.number, self.initiator.clone(), self.next.clone().run(request));
        // A disconnect drops this future, and the sender with it.
        let (_waiting, client) = tokio::sync::watch::channel(());
        let carrying_out = tokio::spawn(request::for_client(client, handler));
        match carrying_out.await {
            Ok(response) => check_leader(response).await,
            Err(_) => Ok(Refused::from(ErrorDetail::new(ErrorCode::Failed, "the request broke off inside the agent"))
                .into_response()),
        }
    }

    /// Runs the request on that leader, as long as it leads.
    async fn pass_on(&self, leader: &Leader, to: &PeerView) -> Result<Response, ErrorDetail> {
        let mut leadership = leader.control.leadership();
        let deposed = async {
            loop {
                let gone =
                    leadership.wait_for(|now| now.leader.as_ref().is_none_or(|leader| leader.0 != to.node)).await;
                if gone.is_ok_and(|now| now.leader.is_some()) {
                    return;
                }
                let known = leadership.wait_for(|now| now.leader.is_some());
                if tokio::time::timeout(SILENT_LEADER_TIMEOUT, known).await.is_err() {
                    return;
                }
            }
        };

        let asking = async {
            let name = node_name(&to.node);
            let connecting = leader.peers.connect(&to.address, &name);
            let stream =
                tokio::time::timeout(LEADER_CONNECT_TIMEOUT, connecting).await.unwrap_or_else(|_| Err(timed_out()));
            let stream = stream.map_err(|error| unreachable(to, &error.into()))?;
            match self.relay(stream).await {
                Ok(response) => check_leader(response).await,
                Err(error) => Err(leader_changed(format!("the connection to the leader {} broke: {error}", to.node))),
            }
        };

        tokio::select! {
            answer = asking => answer,
            // A leader that is cut off or stalled never answers.
            () = deposed => {
                Err(leader_changed(format!("manager {} no longer leads the cluster", to.node)))
            }
        }
    }

    async fn relay(&self, stream: impl orch_api::client::Connection + 'static) -> Result<Response, axum::Error> {
        let mut sender = orch_api::client::handshake(Box::new(stream)).await.map_err(axum::Error::new)?;
        let mut request = hyper::Request::new(self.body.clone().into());
        *request.method_mut() = self.parts.method.clone();
        *request.uri_mut() = self.parts.uri.clone();

        let headers = request.headers_mut();
        headers.insert(HOST, HeaderValue::from_static("orch"));
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        headers.insert(FORWARDED_HEADER, HeaderValue::from_static("1"));
        if let Ok(number) = HeaderValue::from_str(&self.number.to_string()) {
            headers.insert(REQUEST_NUMBER_HEADER, number);
        }
        let initiator = self.initiator.as_ref().and_then(|initiator| serde_json::to_vec(initiator).ok());
        if let Some(Ok(initiator)) = initiator.map(|text| HeaderValue::from_bytes(&text)) {
            headers.insert(INITIATOR_HEADER, initiator);
        }

        let (parts, body) = sender.send_request(request).await.map_err(axum::Error::new)?.into_parts();
        // Read it whole: a truncated response is an error.
        let body = to_bytes(Body::new(body), MAX_FORWARDED_BYTES).await?;
        Ok(Response::from_parts(parts, Body::from(body)))
    }
}

/// Separates a response from an error that asks for another leader.
async fn check_leader(response: Response) -> Result<Response, ErrorDetail> {
    if response.status() != StatusCode::SERVICE_UNAVAILABLE {
        return Ok(response);
    }
    let (parts, body) = response.into_parts();
    let body = to_bytes(body, MAX_FORWARDED_BYTES).await.unwrap_or_default();
    match serde_json::from_slice::<ErrorBody>(&body) {
        Ok(ErrorBody { error }) if error.code == ErrorCode::LeaderChanged => Err(error),
        _ => Ok(Response::from_parts(parts, Body::from(body))),
    }
}

impl Leader {
    /// Waits for a moment, or until the leadership changes.
    async fn wait_for_leader(&self) {
        let mut leadership = self.control.leadership();
        let _ = tokio::time::timeout(LEADER_POLL_INTERVAL, leadership.changed()).await;
    }

    /// Runs a change once on the current leader and returns its response.
    async fn carry_out(&self, change: &Change) -> Response {
        let begin = Instant::now();
        let mut until = begin + LEADER_TIMEOUT;
        let no_leader = "the cluster has no leader: too few managers reach each other";
        let mut was_sent = false;
        let mut last = leader_changed(no_leader);

        loop {
            let asked = Instant::now();
            let answer = match self.place() {
                Place::Here => Some(change.carry_out().await),
                Place::There(place) => Some(change.pass_on(self, &place).await),
                Place::Nowhere => None,
            };
            match answer {
                Some(Ok(response)) => return response,
                Some(Err(again)) => {
                    last = again;
                    was_sent = true;
                }
                None if was_sent => last = leader_changed(format!("{no_leader}; the change may have been made or not")),
                None => {}
            }

            let now = Instant::now();
            if now.duration_since(asked) > LONG_ATTEMPT {
                until = (now + LEADER_TIMEOUT).min(begin + REQUEST_TIMEOUT);
            }
            if now > until {
                return Refused::from(final_error(last)).into_response();
            }
            self.wait_for_leader().await;
        }
    }

    /// Reads this manager's state once it is up to date. Without a leader it reads the present state and labels it as stale.
    async fn read(&self, request: Request, next: Next) -> Response {
        let mut leadership = self.control.leadership();
        let leaderless = async {
            loop {
                let _ = leadership.wait_for(|now| now.leader.is_none()).await;
                let elected = leadership.wait_for(|now| now.leader.is_some());
                if tokio::time::timeout(READ_LEADER_TIMEOUT, elected).await.is_err() {
                    return false;
                }
            }
        };
        let current = async {
            // A read fails when the leader changes, and is repeated.
            while self.control.read_index().await.is_err() {
                self.wait_for_leader().await;
            }
            true
        };

        // A manager that cannot store may never catch up.
        let limit = if self.control.disk_fault().is_some() { READ_LEADER_TIMEOUT } else { LEADER_TIMEOUT };
        let timeout = tokio::time::sleep(limit);
        let is_current = if self.control.is_gone() {
            // A single node knows everything without its log.
            !self.control.read(State::has_several_nodes)
        } else {
            tokio::select! {
                is_current = current => is_current,
                is_current = leaderless => is_current,
                () = timeout => false,
            }
        };

        let index = self.control.read(|state| state.index);
        let mut response = next.run(request).await;
        if !is_current {
            response.headers_mut().insert(STALE, HeaderValue::from(index));
        }
        response
    }
}
