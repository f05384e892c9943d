//! Notifies systemd by sd_notify(3) that the agent is ready, alive or stopping. Without systemd it does nothing.

use std::convert::Infallible;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use orch_agent::Agent;
use orch_api::routes;
use tower::ServiceExt;

/// A request that needs the async runtime, the router, and the lock of the replicated state.
const WATCHDOG_ROUTE: &orch_api::route::Rule = routes::CLUSTER.rule;

/// Connection to the supervisor of this process.
pub(super) struct Supervisor {
    /// Connected to `$NOTIFY_SOCKET`.
    socket: Option<UnixDatagram>,
    /// Interval of watchdog notifications.
    watchdog_interval: Option<Duration>,
}

impl Supervisor {
    /// From the environment, which is kept when the process restarts itself with the same PID.
    pub(super) fn from_environment() -> Self {
        let socket = std::env::var_os("NOTIFY_SOCKET").and_then(|name| connected(name.as_bytes()));
        let variable = |name| std::env::var(name).ok();
        let watchdog_interval = watchdog_interval(
            variable("WATCHDOG_USEC").as_deref(),
            variable("WATCHDOG_PID").as_deref(),
            &std::process::id().to_string(),
        );
        Self { socket, watchdog_interval }
    }

    /// The API is ready.
    pub(super) fn ready(&self) {
        self.notify("READY=1");
    }

    /// The process is exiting.
    pub(super) fn stopping(&self) {
        self.notify("STOPPING=1");
    }

    /// Notifies the watchdog periodically, each time after the process has answered its own request and acquired the lock of the node's
    /// reconcile loop. A process that cannot do that is killed and restarted, which affects no container. Disks, the leader and other nodes
    /// are deliberately not checked, because a restart would not repair them.
    pub(super) async fn watch(&self, router: &Router, agent: &Agent) -> Infallible {
        let Some(interval) = self.watchdog_interval.filter(|_| self.socket.is_some()) else {
            std::future::pending::<Infallible>().await
        };
        let mut ticks = tokio::time::interval(interval);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let mut request = axum::http::Request::new(Body::empty());
            *request.uri_mut() = axum::http::Uri::from_static(WATCHDOG_ROUTE.path);
            // Any response is fine.
            let _ = router.clone().oneshot(request).await;
            let _ = agent.is_idle();
            self.notify("WATCHDOG=1");
        }
    }

    fn notify(&self, message: &str) {
        if let Some(socket) = &self.socket
            && let Err(error) = socket.send(message.as_bytes())
        {
            tracing::debug!(%error, message, "cannot notify systemd");
        }
    }
}

/// Installed wherever systemd runs.
const SYSTEMCTL: &str = "systemctl";

/// Whether systemd is shutting down the host. Otherwise containers keep running when the agent exits.
pub(super) fn host_is_shutting_down() -> bool {
    if !Path::new("/run/systemd/system").exists() {
        return false;
    }
    let state = Command::new(SYSTEMCTL).arg("is-system-running").stderr(Stdio::null()).output();
    state.is_ok_and(|state| state.stdout.trim_ascii() == b"stopping")
}

/// Connects to a socket: a path, or an abstract name after `@`.
fn connected(name: &[u8]) -> Option<UnixDatagram> {
    let address = match name.split_first()? {
        (b'@', rest) => SocketAddr::from_abstract_name(rest),
        _ => SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(name)),
    };
    let socket = UnixDatagram::unbound().ok()?;
    socket.connect_addr(&address.ok()?).ok()?;
    Some(socket)
}

/// A third of systemd's timeout. `None` without a watchdog, or if it watches another process.
fn watchdog_interval(timeout_us: Option<&str>, watched_pid: Option<&str>, own: &str) -> Option<Duration> {
    if watched_pid.is_some_and(|pid| pid != own) {
        return None;
    }
    let timeout: u64 = timeout_us?.parse().ok()?;
    (timeout > 0).then(|| Duration::from_micros(timeout) / 3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watchdog_interval_is_a_third_of_the_timeout_and_only_for_its_pid() {
        assert_eq!(watchdog_interval(Some("60000000"), Some("7"), "7"), Some(Duration::from_secs(20)));
        assert_eq!(watchdog_interval(Some("60000000"), None, "7"), Some(Duration::from_secs(20)));
        assert_eq!(watchdog_interval(Some("60000000"), Some("8"), "7"), None);
        assert_eq!(watchdog_interval(Some("0"), Some("7"), "7"), None);
        assert_eq!(watchdog_interval(Some("soon"), None, "7"), None);
        assert_eq!(watchdog_interval(None, None, "7"), None);
    }

    #[test]
    fn path_and_abstract_sockets_are_notified() {
        let name = format!("orch-test-notify-{}", std::process::id());
        let path = std::env::temp_dir().join(&name);
        let _ = std::fs::remove_file(&path);
        let listeners = [
            (UnixDatagram::bind(&path).unwrap(), path.as_os_str().as_bytes().to_vec()),
            (
                UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap(),
                format!("@{name}").into_bytes(),
            ),
        ];
        for (listener, name) in listeners {
            Supervisor { socket: connected(&name), watchdog_interval: None }.ready();
            let mut message = [0; 16];
            let length = listener.recv(&mut message).unwrap();
            assert_eq!(message.get(..length), Some(b"READY=1".as_slice()));
        }
        std::fs::remove_file(&path).unwrap();
        assert!(connected(b"").is_none());
    }
}
