//! Finds a program that listens only on loopback, or on none of the ports that are published or have a route. The task's status
//! then says so, and the managers name it as a cause.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use orch_netd::{Namespace, tcp};
use orch_spec::model::Protocol;
use orch_spec::task::Sockets;
use tokio::time::Instant;

use super::{Run, ready};
use crate::Shared;

/// Docker's address of the name server in a container.
const NAME_SERVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// The ages of a container at which its sockets are read, milliseconds. Programs open them within minutes, and most at once.
const LOOK_AGES_MS: [u64; 7] = [100, 400, 1_500, 5_000, 15_000, 45_000, 120_000];
/// Between two further looks, while the finding lasts: a temporary server may yet give way to the real one.
const LOOK_INTERVAL: Duration = Duration::from_secs(10);
/// A status is part of the managers' state.
const MAX_ADDRESSES: usize = 5;
/// From here on the kernel chooses ports by default. Runtimes such as Java open one for themselves.
const FIRST_EPHEMERAL_PORT: u16 = 32768;

/// The TCP addresses that listen in the network namespace of a process; `None` if that is the host's, which has other programs too.
pub(crate) fn listeners(pid: i32) -> Option<Vec<SocketAddr>> {
    let path = std::path::PathBuf::from(format!("/proc/{pid}/ns/net"));
    if std::fs::read_link(&path).ok()? == std::fs::read_link("/proc/self/ns/net").ok()? {
        return None;
    }

    let mut all = Namespace::open(&path).and_then(|namespace| namespace.run(tcp::listeners)).ok()?;
    all.retain(|address| address.ip() != NAME_SERVER);
    all.sort();
    all.dedup();
    Some(all)
}

/// Keeps the finding of one run up to date, until its program has settled.
pub(crate) async fn watch(shared: Arc<Shared>, run: Run) {
    let started = Instant::now().checked_sub(run.age).unwrap_or_else(Instant::now);
    let mut due = started + Duration::from_millis(LOOK_AGES_MS[0]);
    loop {
        tokio::time::sleep_until(due).await;
        let Some(pid) = run.first_process(&shared) else { return };
        let Ok(Some(listeners)) = tokio::task::spawn_blocking(move || listeners(pid)).await else { return };

        let found = find(&listeners, &wanted_ports(&shared, &run));
        let is_closed = found.is_some();
        record(&shared, &run, found);

        let mut later = LOOK_AGES_MS.iter().map(|ms| started + Duration::from_millis(*ms));
        let next = later.find(|time| *time > Instant::now());
        let again = is_closed.then(|| Instant::now() + LOOK_INTERVAL);
        let Some(next) = next.into_iter().chain(again).min() else { return };
        due = next;
    }
}

fn record(shared: &Shared, run: &Run, found: Option<Sockets>) {
    let found = found.map(|found| (run.started_at, found));
    let mut state = shared.lock();
    let Some(seen) = state.observed.tasks.get_mut(&run.task).filter(|seen| seen.sockets != found) else { return };
    seen.sockets = found;
    drop(state);
    shared.touch();
}

/// The ports of a container's routes, and the published ones.
fn wanted_ports(shared: &Shared, run: &Run) -> Vec<u16> {
    let mut ports = ready::route_ports(shared, run).unwrap_or_default();
    if let Some(spec) = ready::spec(shared, run) {
        ports.extend(spec.ports.iter().filter(|port| port.protocol == Protocol::Tcp).map(|port| port.target));
    }
    ports
}

/// A wanted port without any socket counts only if no other one is served: many files publish the port of a debugger that is off. Pure.
fn find(listeners: &[SocketAddr], wanted: &[u16]) -> Option<Sockets> {
    let is_local = |address: &SocketAddr| address.ip().to_canonical().is_loopback();
    let is_served = |port: u16| listeners.iter().any(|address| address.port() == port && !is_local(address));
    let is_wanted = |address: &SocketAddr| wanted.contains(&address.port());

    let mut addresses = listeners.to_vec();
    addresses.retain(|address| address.port() < FIRST_EPHEMERAL_PORT || is_wanted(address));
    if addresses.is_empty() {
        return None;
    }

    let on_loopback = addresses.iter().find(|address| is_wanted(address) && !is_served(address.port()));
    let unserved = match on_loopback {
        Some(address) => Some(address.port()),
        None if wanted.iter().any(|port| is_served(*port)) => None,
        None => wanted.first().copied(),
    };
    let are_local = listeners.iter().all(is_local);

    addresses.sort_by_key(|address| Some(address.port()) != unserved);
    addresses.truncate(MAX_ADDRESSES);
    (unserved.is_some() || are_local).then_some(Sockets { addresses, unserved, are_local })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sockets_that_clients_miss_are_found() {
        let found = |listeners: &str, wanted: &[u16]| {
            let listeners: Vec<SocketAddr> = listeners.split_whitespace().map(|text| text.parse().unwrap()).collect();
            let found = find(&listeners, wanted);
            found
                .map(|found| format!("{} {:?} {}", found.addresses[0], found.unserved, found.are_local))
                .unwrap_or_default()
        };

        assert_eq!(found("127.0.0.1:6379 [::1]:6379", &[]), "127.0.0.1:6379 None true");
        assert_eq!(found("0.0.0.0:80 127.0.0.1:9229", &[80, 9229]), "127.0.0.1:9229 Some(9229) false");
        assert_eq!(found("0.0.0.0:80", &[8080]), "0.0.0.0:80 Some(8080) false");

        assert_eq!(found("0.0.0.0:80 127.0.0.1:2019", &[80, 443]), "");
        assert_eq!(found("127.0.0.1:80 10.0.0.2:80", &[80]), "");
        assert_eq!([found("", &[80]), found("127.0.0.1:41234", &[])], ["", ""]);
    }
}
