//! The connections of clients: their number, their open requests and their time.
//!
//! At a limit, the client with the most gives way, so a flood keeps no other client out. One sweep watches all times, which costs a
//! request no timer.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::{Duration, Instant};

use hyper::header::HeaderValue;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use crate::headers;
use crate::limits::LINGER_TIMEOUT;
use crate::refusal::Malformed;

/// For the handshake and the head of a request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than the 60 s of most load balancers, so that they close first.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// The same for a trusted proxy. Google's balancer keeps a connection for 600 s, and Cloudflare for 900 s.
const TRUSTED_IDLE_TIMEOUT: Duration = Duration::from_secs(920);
/// That of an unused connection in a retired proxy. A client that asks again sooner reads in the answer that the connection ends.
const RETIRED_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Between the GOAWAY of HTTP/2 and the end of an unused connection.
const GOAWAY_TIME: Duration = Duration::from_secs(2);
/// Requests that a connection may cancel beyond those that it lets finish: a browser cancels at most all streams of a few pages.
const MAX_CANCELLED: usize = 1000;
/// When half of all requests are taken, one client gets no more than this part of them.
const CLIENT_SHARE: usize = 16;
/// The oldest connections of a client among which an unused one is closed first.
const EVICTION_CANDIDATES: usize = 32;

pub(crate) struct Clients {
    limit: usize,
    registry: Mutex<Registry>,
    requests: AtomicUsize,
    is_retired: AtomicBool,
}

#[derive(Default)]
struct Registry {
    clients: HashMap<IpAddr, Client>,
    /// Each client with the number of its connections.
    by_size: BTreeSet<(usize, IpAddr)>,
    count: usize,
    last_id: u64,
}

#[derive(Default)]
struct Client {
    connections: BTreeMap<u64, Arc<Watch>>,
    requests: Arc<AtomicUsize>,
}

/// The part of a connection that the sweep sees.
#[derive(Default)]
pub(crate) struct Watch {
    pub(crate) activity: Mutex<Activity>,
    /// Asks HTTP/2 to send GOAWAY.
    pub(crate) leave: Notify,
}

pub(crate) struct Activity {
    /// Open requests. No time runs while one of them waits for its container.
    pub(crate) requests: usize,
    /// Those whose answer waits for the client, by the flow control of HTTP/2.
    sending: usize,
    pub(crate) phase: Phase,
    pub(crate) since: Instant,
    is_trusted: bool,
    /// With HTTP/1: interim answers that have yet to be written.
    pub(crate) interim: Vec<u8>,
    /// With HTTP/1: the head that the next request without a host stands for.
    pub(crate) malformed: Option<Box<Malformed>>,
    /// With HTTP/1: the client may still be sending when the last answer has left.
    pub(crate) has_unread_bytes: bool,
    cancelled: usize,
    task: Option<AbortHandle>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Head,
    /// The client has yet to take the end of an answer.
    Sending,
    Idle,
    /// The last answer has left, and what the client still sends is dropped.
    Lingering,
}

/// A connection. It counts until this is dropped.
pub(crate) struct Connection {
    pub(crate) peer: IpAddr,
    pub(crate) peer_header: HeaderValue,
    /// It comes from this host's loopback addresses.
    pub(crate) is_local: bool,
    pub(crate) is_tls: bool,
    pub(crate) watch: Arc<Watch>,
    clients: &'static Clients,
    id: u64,
    client_requests: Arc<AtomicUsize>,
}

/// An open request.
pub(crate) struct Open {
    pub(crate) connection: Arc<Connection>,
    /// The client has more than its share.
    pub(crate) is_surplus: bool,
    pub(crate) is_answered: bool,
    is_sending: bool,
}

/// One customer of a provider has a whole /64.
pub(crate) fn client_of(peer: IpAddr) -> IpAddr {
    match peer {
        IpAddr::V4(_) => peer,
        IpAddr::V6(six) => Ipv6Addr::from_bits(six.to_bits() >> 64 << 64).into(),
    }
}

impl Registry {
    fn change<T>(&mut self, key: IpAddr, change: impl FnOnce(&mut Client) -> T) -> T {
        let client = self.clients.entry(key).or_default();
        let (before, result, after) = (client.connections.len(), change(client), client.connections.len());
        self.count = self.count + after - before;
        self.by_size.remove(&(before, key));
        match after {
            0 => drop(self.clients.remove(&key)),
            _ => drop(self.by_size.insert((after, key))),
        }
        result
    }

    fn evict(&mut self) -> Option<Arc<Watch>> {
        self.change(self.by_size.last()?.1, |client| {
            let oldest = client.connections.iter().take(EVICTION_CANDIDATES);
            let id = *oldest.min_by_key(|(_, watch)| watch.activity.lock().requests > 0)?.0;
            client.connections.remove(&id)
        })
    }
}

impl Default for Activity {
    fn default() -> Self {
        Self {
            requests: 0,
            sending: 0,
            phase: Phase::Head,
            since: Instant::now(),
            is_trusted: false,
            interim: Vec::new(),
            malformed: None,
            has_unread_bytes: false,
            cancelled: 0,
            task: None,
        }
    }
}

impl Activity {
    fn close(&self) {
        self.task.iter().for_each(AbortHandle::abort);
    }
}

impl Clients {
    pub(crate) fn new(limit: usize) -> Self {
        Self { limit, registry: Mutex::default(), requests: AtomicUsize::new(0), is_retired: AtomicBool::new(false) }
    }

    /// The requests that may wait for one service: the rest stay for the others.
    pub(crate) fn max_waiting(&self) -> usize {
        self.limit / 4
    }

    pub(crate) fn admit(&'static self, peer: IpAddr, is_local: bool, is_tls: bool) -> Arc<Connection> {
        let watch = Arc::<Watch>::default();
        let mut registry = self.registry.lock();
        if registry.count >= self.limit
            && let Some(evicted) = registry.evict()
        {
            evicted.activity.lock().close();
        }
        registry.last_id += 1;
        let id = registry.last_id;
        let client_requests = registry.change(client_of(peer), |client| {
            client.connections.insert(id, Arc::clone(&watch));
            Arc::clone(&client.requests)
        });
        Arc::new(Connection {
            peer,
            peer_header: headers::address(peer),
            is_local,
            is_tls,
            watch,
            clients: self,
            id,
            client_requests,
        })
    }

    pub(crate) fn count(&self) -> usize {
        self.registry.lock().count
    }

    pub(crate) fn retire(&self) {
        self.is_retired.store(true, Relaxed);
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(Relaxed)
    }

    /// Closes the connections whose time is up.
    pub(crate) fn sweep(&self, now: Instant) {
        let is_retired = self.is_retired();
        for watch in self.registry.lock().clients.values().flat_map(|client| client.connections.values()) {
            let activity = watch.activity.lock();
            let unused = if activity.requests == activity.sending { now - activity.since } else { Duration::ZERO };
            let limit = match activity.phase {
                _ if activity.sending > 0 => IDLE_TIMEOUT,
                Phase::Head => HEAD_TIMEOUT,
                Phase::Idle if is_retired => RETIRED_IDLE_TIMEOUT,
                Phase::Idle if activity.is_trusted => TRUSTED_IDLE_TIMEOUT,
                Phase::Lingering => LINGER_TIMEOUT,
                Phase::Idle | Phase::Sending => IDLE_TIMEOUT,
            };
            if unused >= limit {
                activity.close();
            } else if is_retired || unused + GOAWAY_TIME >= limit {
                watch.leave.notify_one();
            }
        }
    }
}

impl Connection {
    /// Runs the work that owns its socket. It is dropped when the connection has to end.
    pub(crate) fn spawn(&self, work: impl Future<Output: Send> + Send + 'static) {
        let mut activity = self.watch.activity.lock();
        activity.task = Some(tokio::spawn(work).abort_handle());
    }

    pub(crate) fn open(self: Arc<Self>, is_trusted: bool) -> Open {
        let (all, own, limit) = (
            self.clients.requests.fetch_add(1, Relaxed),
            self.client_requests.fetch_add(1, Relaxed),
            self.clients.limit,
        );
        let mut activity = self.watch.activity.lock();
        (activity.requests, activity.is_trusted) = (activity.requests + 1, is_trusted);
        drop(activity);
        let is_surplus = all >= limit || all >= limit / 2 && own >= limit / CLIENT_SHARE && !is_trusted;
        Open { connection: self, is_surplus, is_answered: false, is_sending: false }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.clients.registry.lock().change(client_of(self.peer), |client| client.connections.remove(&self.id));
    }
}

impl Open {
    /// Notes whether the answer now waits for the client, which has taken all of it so far.
    pub(crate) fn set_sending(&mut self, is_sending: bool) {
        if is_sending || self.is_sending {
            let mut activity = self.connection.watch.activity.lock();
            activity.sending = activity.sending + usize::from(is_sending) - usize::from(self.is_sending);
            (activity.since, self.is_sending) = (Instant::now(), is_sending);
        }
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.connection.clients.requests.fetch_sub(1, Relaxed);
        self.connection.client_requests.fetch_sub(1, Relaxed);
        let mut activity = self.connection.watch.activity.lock();
        (activity.requests, activity.phase, activity.since) = (activity.requests - 1, Phase::Idle, Instant::now());
        activity.sending -= usize::from(self.is_sending);
        activity.cancelled =
            if self.is_answered { activity.cancelled.saturating_sub(1) } else { activity.cancelled + 1 };
        if activity.cancelled > MAX_CANCELLED {
            activity.close();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connection_ends_when_its_client_holds_back_all_answers() {
        let clients = &*Box::leak(Box::new(Clients::new(64)));
        let connection = clients.admit(Ipv6Addr::LOCALHOST.into(), true, false);
        let (sender, receiver) = tokio::sync::oneshot::channel::<()>();
        connection.spawn(receiver);
        let mut requests = [false, true].map(|is_last| (Arc::clone(&connection).open(false), is_last));
        for (request, is_last) in &mut requests {
            request.set_sending(true);
            clients.sweep(Instant::now() + IDLE_TIMEOUT);
            tokio::task::yield_now().await;
            assert_eq!(sender.is_closed(), *is_last);
        }
    }

    #[test]
    fn flood_of_one_client_takes_nothing_from_another() {
        let clients = &*Box::leak(Box::new(Clients::new(64)));
        let admit = |peer: &str| clients.admit(peer.parse().unwrap(), false, false);
        let quiet = admit("192.0.2.1");
        let flood: Vec<_> = (0..500).map(|number| admit(&format!("2001:db8::{number}"))).collect();
        assert!(clients.count() == 64 && clients.registry.lock().clients.contains_key(&quiet.peer));
        let served: Vec<Open> = flood.into_iter().map(|it| it.open(false)).filter(|open| !open.is_surplus).collect();
        assert!(served.len() == 32 && !quiet.open(false).is_surplus);
        drop(served);
        assert_eq!((clients.count(), clients.requests.load(Relaxed)), (0, 0));
    }
}
