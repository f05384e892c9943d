//! Finds a program that listens only on loopback, where neither a published port nor another container reaches it. The task's status
//! then says so, and the managers name it as a cause.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use orch_netd::{Namespace, tcp};
use orch_spec::task::Loopback;
use tokio::time::Instant;

use super::Run;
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

        let found = find(&listeners);
        let is_closed = found.as_ref().is_some_and(|found| found.is_all);
        record(&shared, &run, found);

        let mut later = LOOK_AGES_MS.iter().map(|ms| started + Duration::from_millis(*ms));
        let next = later.find(|time| *time > Instant::now());
        let again = is_closed.then(|| Instant::now() + LOOK_INTERVAL);
        let Some(next) = next.into_iter().chain(again).min() else { return };
        due = next;
    }
}

fn record(shared: &Shared, run: &Run, found: Option<Loopback>) {
    let found = found.map(|found| (run.started_at, found));
    let mut state = shared.lock();
    let Some(seen) = state.observed.tasks.get_mut(&run.task).filter(|seen| seen.loopback != found) else { return };
    seen.loopback = found;
    drop(state);
    shared.touch();
}

/// The sockets whose port is open only on loopback. Pure.
fn find(listeners: &[SocketAddr]) -> Option<Loopback> {
    let (local, open): (Vec<SocketAddr>, Vec<SocketAddr>) =
        listeners.iter().partition(|address| address.ip().to_canonical().is_loopback());

    let mut addresses = local;
    addresses.retain(|address| {
        address.port() < FIRST_EPHEMERAL_PORT && open.iter().all(|other| other.port() != address.port())
    });
    addresses.truncate(MAX_ADDRESSES);
    if addresses.is_empty() { None } else { Some(Loopback { addresses, is_all: open.is_empty() }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ports_without_another_socket_are_found() {
        let found = |listeners: &str| {
            let listeners: Vec<SocketAddr> = listeners.split_whitespace().map(|text| text.parse().unwrap()).collect();
            find(&listeners).map(|found| (found.addresses[0].to_string(), found.is_all))
        };

        assert_eq!(found("127.0.0.1:6379 [::1]:6379"), Some(("127.0.0.1:6379".to_owned(), true)));
        assert_eq!(found("0.0.0.0:80 127.0.0.1:2019"), Some(("127.0.0.1:2019".to_owned(), false)));
        assert_eq!([found(""), found("127.0.0.1:80 10.0.0.2:80"), found("127.0.0.1:41234")], [None, None, None]);
    }
}
