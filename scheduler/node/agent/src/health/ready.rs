//! Waits until a container is ready, as `x-ready` in the stack file defines it: a listening port, an HTTP response or a log line.
//!
//! Many databases start with a temporary server on a loopback address, so only ports that other containers can reach count. The node reads
//! the listening ports from the kernel instead of connecting, since programs would log the connections.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use orch_engine::logs::reader::{LogQuery, LogReader, Next};
use orch_netd::{Namespace, tcp};
use orch_spec::model::{NetworkMode, ServiceSpec};
use orch_spec::ready::Ready;

use crate::Shared;
use crate::health::Run;

/// Short, because dependent containers start only after this one is ready.
const PORT_POLL_INTERVAL: Duration = Duration::from_millis(15);
/// Most servers listen sooner, and then cost no further report.
const EXPLAIN_INTERVAL: Duration = Duration::from_secs(3);
/// A container on the host's network sees all of the host's.
const MAX_NAMED_LISTENERS: usize = 5;
const HTTP_TIMEOUT: Duration = Duration::from_secs(5);
/// Enough for the status line of an HTTP response.
const STATUS_LINE_BYTES: u64 = 64;

/// Waits until the container is ready; `false` if it exits first.
pub(crate) async fn wait(shared: &Arc<Shared>, run: &Run, ready: Ready) -> bool {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let shared = shared.clone();
    let run = run.clone();
    // A thread of its own, because it enters the container's network namespace and stays there.
    let spawned = std::thread::Builder::new().name("ready".into()).spawn(move || {
        let outcome = check(&shared, &run, &ready).unwrap_or_else(|error| {
            tracing::warn!(container = run.container.0, %error, "failed to check whether the container is ready");
            false
        });
        let _ = sender.send(outcome);
    });
    spawned.is_ok() && receiver.await.unwrap_or(false)
}

fn check(shared: &Arc<Shared>, run: &Run, ready: &Ready) -> io::Result<bool> {
    match ready {
        Ready::Log(text) => wait_for_log_line(shared, run, text),
        Ready::Tcp(ports) if ports.is_empty() => wait_for_servers(shared, run, |servers| !servers.is_empty()),
        Ready::Tcp(ports) => wait_for_servers(shared, run, |servers| {
            ports.iter().all(|port| servers.iter().any(|server| server.port() == *port))
        }),
        Ready::Routes => wait_for_servers(shared, run, |servers| {
            // On the network of the host, the proxy connects by loopback.
            let is_on_host = spec(shared, run).is_some_and(|spec| spec.network_mode == NetworkMode::Host);
            let servers = if is_on_host { &tcp::listeners() } else { servers };
            route_ports(shared, run)
                .is_some_and(|ports| ports.iter().all(|port| servers.iter().any(|server| server.port() == *port)))
        }),
        Ready::Http { port, path } => wait_for_servers(shared, run, |servers| {
            let server = servers.iter().find(|server| port.is_none_or(|port| server.port() == port));
            // Django and Rails answer only for the names that they are given.
            let site = || site_name(&*spec(shared, run)?);
            let responds = |host: &str| server.is_some_and(|server| responds(*server, host, path).unwrap_or(false));
            responds("localhost") || server.is_some() && site().is_some_and(|host| responds(&host))
        }),
    }
}

/// A name by which requests reach the service. Invalid routes date from a version without `x-ingress`, and are not served.
fn site_name(spec: &ServiceSpec) -> Option<String> {
    let route = spec.routes().ok()?.into_iter().find(|route| route.redirect.is_none())?;
    Some(route.host.replace('*', "ready"))
}

pub(super) fn spec(shared: &Shared, run: &Run) -> Option<Arc<ServiceSpec>> {
    Some(Arc::clone(&shared.lock().task(&run.task)?.spec))
}

/// The ports of a container's routes, which can change while it runs; `None` until that of its image is known.
pub(super) fn route_ports(shared: &Shared, run: &Run) -> Option<Vec<u16>> {
    let state = shared.lock();
    let of_image = || orch_spec::ingress::image_port(state.observed.tasks.get(&run.task)?.image_ports.as_ref()?).ok();
    state.task(&run.task)?.route_ports.iter().map(|port| port.or_else(of_image)).collect()
}

/// Waits until `is_ready` accepts the addresses on which the container listens for others. The thread stays in the container's network
/// namespace.
fn wait_for_servers(shared: &Shared, run: &Run, is_ready: impl Fn(&[SocketAddr]) -> bool) -> io::Result<bool> {
    let Some(first) = run.first_process(shared) else { return Ok(false) };
    match Namespace::open(Path::new(&format!("/proc/{first}/ns/net"))) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        namespace => namespace?.enter()?,
    }

    let mut explain_at = Instant::now() + EXPLAIN_INTERVAL;
    let mut is_met = false;
    while run.first_process(shared).is_some() {
        let listeners = tcp::listeners();
        is_met = is_ready(&reachable(listeners.clone()));
        if is_met {
            break;
        }

        if Instant::now() > explain_at {
            explain_at += EXPLAIN_INTERVAL;
            run.explain(shared, unmet(&listeners, &route_ports(shared, run).unwrap_or_default()));
        }
        std::thread::sleep(PORT_POLL_INTERVAL);
    }

    run.explain(shared, String::new());
    Ok(is_met)
}

fn unmet(listeners: &[SocketAddr], route_ports: &[u16]) -> String {
    // Each sandbox has the socket of its name server.
    let of_container = listeners.iter().filter(|listener| listener.ip() != Ipv4Addr::new(127, 0, 0, 11));
    let named: Vec<String> = of_container.take(MAX_NAMED_LISTENERS).map(ToString::to_string).collect();
    let found = if named.is_empty() { "no port".to_owned() } else { named.join(", ") };

    let servers = reachable(listeners.to_vec());
    let lacking = route_ports.iter().find(|port| servers.iter().all(|server| server.port() != **port));
    let wanted =
        lacking.map_or("its `x-ready` is not met".to_owned(), |port| format!("its route needs 0.0.0.0:{port}"));
    format!("it listens on {found}, and {wanted}")
}

fn wait_for_log_line(shared: &Arc<Shared>, run: &Run, text: &str) -> io::Result<bool> {
    let directory = shared.engine.log_directory(&run.container).map_err(io::Error::other)?;
    let since = run.started_at.and_then(|millis| i64::try_from(millis).ok()).map(|millis| millis * 1_000_000);
    let query = LogQuery { since, follow: true, ..LogQuery::default() };
    let shared = shared.clone();
    let run = run.clone();
    let mut log =
        LogReader::open(&directory, query, move || run.first_process(&shared).is_none()).map_err(io::Error::other)?;

    loop {
        match log.next_within(Duration::from_secs(1)).map_err(io::Error::other)? {
            Next::Line(line) if line.text.contains(text) => return Ok(true),
            Next::Line(_) | Next::Idle => {}
            Next::End => return Ok(false),
        }
    }
}

/// Whether an HTTP request gets a 2xx or 3xx status.
fn responds(server: SocketAddr, host: &str, path: &str) -> io::Result<bool> {
    let ip = match server.ip() {
        ip if !ip.is_unspecified() => ip,
        IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
    };

    let mut stream = TcpStream::connect_timeout(&(ip, server.port()).into(), HTTP_TIMEOUT)?;
    stream.set_read_timeout(Some(HTTP_TIMEOUT))?;
    stream.set_write_timeout(Some(HTTP_TIMEOUT))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: orch\r\nConnection: close\r\n\r\n")?;

    let mut status = Vec::new();
    stream.take(STATUS_LINE_BYTES).read_to_end(&mut status)?;
    Ok(is_success(&String::from_utf8_lossy(&status)))
}

/// `HTTP/1.1 204 No Content`
fn is_success(status: &str) -> bool {
    status.starts_with("HTTP/") && status.split(' ').nth(1).is_some_and(|code| code.starts_with(['2', '3']))
}

/// The listening TCP addresses that other containers can reach.
fn reachable(listeners: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let servers = listeners.into_iter().map(|listener| SocketAddr::new(listener.ip().to_canonical(), listener.port()));
    servers.filter(|server| !server.ip().is_loopback()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_on_loopback_addresses_do_not_count() {
        let address = |address: &str| {
            reachable(vec![SocketAddr::new(address.parse().unwrap(), 5432)]).first().map(SocketAddr::to_string)
        };
        assert_eq!(address("0.0.0.0").as_deref(), Some("0.0.0.0:5432"));
        assert_eq!(address("10.210.0.3").as_deref(), Some("10.210.0.3:5432"));
        assert_eq!(address("127.0.0.1"), None, "a database's temporary server");
        assert_eq!(address("::").as_deref(), Some("[::]:5432"));
        assert_eq!(address("::1"), None);
        assert_eq!(address("::ffff:127.0.0.1"), None);
    }

    #[test]
    fn http_status_of_2xx_or_3xx_counts_as_ready() {
        assert!(is_success("HTTP/1.1 200 OK\r\n") && is_success("HTTP/1.0 302 Found"));
        assert!(
            !is_success("HTTP/1.1 503 Service Unavailable") && !is_success("SSH-2.0-OpenSSH 200") && !is_success("")
        );
    }
}
