//! Keeps the node's proxy running with the assigned routes, and reports what it serves.
//!
//! The agent binds the ports and keeps copies of the sockets, so connections wait while a proxy is replaced.

use std::io;
use std::net::TcpListener;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use orch_assignment::{Comparison, IngressAssignment, IngressReport, NodeReport, RouteAnswers};
use orch_engine::image::ImageConfig;
use orch_ingress::Proxy;
use orch_spec::id::TaskId;
use tokio::net::unix::pipe::Receiver;
use tokio::sync::mpsc;

use crate::{Shared, chain};

/// Between two questions whether a drained container still has requests. Its stop waits for the answer.
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Between attempts to bind a port that is in use, or to start a proxy.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Between two questions for server errors while a release is new. A rollback waits for the answer.
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The same at other times. It also shows whether the proxy answers.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long new routes wait for netd's routes to other nodes' containers.
const NETWORK_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Supervisor {
    proxy: Option<Proxy>,
    /// The proxy of the former executable, until its last connection ends.
    retired: Option<Proxy>,
    listeners: Vec<TcpListener>,
    /// What the proxy serves.
    served: Option<Arc<IngressAssignment>>,
}

/// The TCP ports that an image exposes.
pub(crate) fn exposed_ports(image: &ImageConfig) -> Vec<u16> {
    image.exposed_ports.keys().filter_map(|port| port.trim_end_matches("/tcp").parse().ok()).collect()
}

/// The tasks with a route to the port of their image that have not read it, each with that image.
fn unread_images(shared: &Shared) -> Vec<(TaskId, String)> {
    let state = shared.lock();
    let tasks = state.assignment.tasks.iter().filter(|task| task.route_ports.contains(&None));
    let unread = tasks
        .filter_map(|task| state.observed.tasks.get_key_value(&task.id))
        .filter(|(_, seen)| seen.image_ports.is_none());
    unread.filter_map(|(id, seen)| Some((id.clone(), seen.container.as_ref()?.image_id.clone()))).collect()
}

fn read_images(shared: &Shared) {
    for (id, image) in unread_images(shared) {
        let ports =
            shared.engine.images().resolve(&image).map(|image| exposed_ports(&image.config)).unwrap_or_default();
        shared.lock().observed.tasks.entry(id).and_modify(|seen| seen.image_ports = Some(ports));
        shared.touch();
    }
}

fn is_undecided(answers: &RouteAnswers) -> bool {
    matches!(answers.comparison, Comparison::Equal | Comparison::Doubtful)
}

/// Background task. Until the first assignment, the proxy of the former agent serves on.
pub(crate) async fn supervise(shared: Arc<Shared>, reports: mpsc::Sender<NodeReport>) {
    let mut changes = shared.version.subscribe();
    let mut supervisor = Supervisor::default();
    let mut reported: Option<IngressReport> = None;
    while !shared.lock().assigned && changes.changed().await.is_ok() {}

    loop {
        let assignment = shared.lock().assignment.clone();
        let wanted = assignment.ingress.clone();
        let is_behind =
            || wanted != supervisor.served && shared.lock().endpoints_applied < assignment.endpoints_version;
        let _ =
            tokio::time::timeout(NETWORK_TIMEOUT, async { while is_behind() && changes.changed().await.is_ok() {} })
                .await;

        let inner = shared.clone();
        let began = Instant::now();
        let step =
            tokio::task::spawn_blocking(move || (supervisor.step(&inner, assignment.ingress.as_ref()), supervisor));
        let report;
        (report, supervisor) = step.await.unwrap_or_default();

        if let Some(new) = &report
            && report != reported
        {
            for error in &new.problems {
                if reported.as_ref().is_none_or(|old| !old.problems.contains(error)) {
                    tracing::warn!(error, "the ingress has a fault, will retry");
                }
            }
            if reports.send(NodeReport::Ingress(new.clone())).await.is_err() {
                return;
            }
        }

        let pause = match &report {
            Some(report) if !report.busy.is_empty() => BUSY_POLL_INTERVAL,
            Some(report) if !report.problems.is_empty() => RETRY_DELAY,
            Some(report) if report.answers.iter().any(is_undecided) => RELEASE_POLL_INTERVAL,
            _ => CHECK_INTERVAL,
        };
        reported = report;

        let exit = supervisor
            .proxy
            .as_ref()
            .and_then(|proxy| proxy.as_fd().try_clone_to_owned().and_then(Receiver::from_owned_fd_unchecked).ok());
        let is_current = || {
            let assigned = shared.lock().assignment.ingress.clone();
            assigned == wanted && (wanted.is_none() || unread_images(&shared).is_empty())
        };
        tokio::select! {
            () = async { while is_current() && changes.changed().await.is_ok() {} } => {}
            Some(_) = async { exit.as_ref()?.readable().await.ok() } => {}
            () = tokio::time::sleep(pause.max(began.elapsed())), if wanted.is_some() => {}
        }
    }
}

impl Supervisor {
    fn step(&mut self, shared: &Shared, wanted: Option<&Arc<IngressAssignment>>) -> Option<IngressReport> {
        let folder = shared.config.ingress_dir();
        let Some(wanted) = wanted else {
            *self = Self::default();
            // Usually there is none.
            let _ = Proxy::connect(&folder).and_then(|proxy| proxy.retire());
            Proxy::dismiss(&folder);
            if let Err(error) = shared.netd.set_proxy_ports(&[].into()) {
                tracing::warn!(
                    error = chain(&error),
                    "failed to open the former ports of the ingress to internal networks"
                );
            }
            return None;
        };

        read_images(shared);

        // The proxy may have been killed, so a failure gets a second attempt.
        let report = self.serve_or_forget(shared, wanted).or_else(|_| self.serve_or_forget(shared, wanted));
        let report = report.unwrap_or_else(|error| IngressReport {
            problems: vec![format!("its proxy does not run: {error}; see the agent's log")],
            ..IngressReport::default()
        });
        Some(IngressReport { version: wanted.version, ..report })
    }

    /// After a failure, the next attempt looks for a proxy again and configures it in full.
    fn serve_or_forget(&mut self, shared: &Shared, wanted: &Arc<IngressAssignment>) -> io::Result<IngressReport> {
        let report = self.serve(shared, wanted);
        if report.is_err() {
            self.proxy = None;
            self.served = None;
        }
        report
    }

    fn serve(&mut self, shared: &Shared, wanted: &Arc<IngressAssignment>) -> io::Result<IngressReport> {
        let proxy = self.proxy.take().map_or_else(|| self.adopt_or_start(shared), Ok)?;
        let mut report = IngressReport::default();

        let ports = [wanted.http_port, wanted.https_port];
        let port_of = |socket: &TcpListener| socket.local_addr().map_or(0, |address| address.port());
        self.listeners.retain(|socket| ports.contains(&port_of(socket)));
        for port in ports {
            if self.listeners.iter().any(|socket| port_of(socket) == port) {
                continue;
            }
            match orch_netd::port::listeners(port) {
                Ok(sockets) => {
                    self.listeners.extend(sockets);
                    self.served = None;
                }
                Err(error) => report.problems.push(chain(&error)),
            }
        }

        if let Err(error) = shared.netd.set_proxy_ports(&self.listeners.iter().map(port_of).collect()) {
            report.problems.push(chain(&error));
        }

        if self.served.as_ref() != Some(wanted) {
            proxy.configure(&shared.config.node, self.served.as_deref(), wanted, &self.listeners)?;
            self.served = Some(wanted.clone());
            // Its last requests need the routes, too.
            self.retired.take_if(|old| {
                old.retire().and_then(|()| old.configure(&shared.config.node, None, wanted, &[])).is_err()
            });
        }

        report.busy = proxy.busy()?;
        report.answers = proxy.answers()?;
        self.retired.take_if(|old| old.busy().map(|busy| report.busy.extend(busy)).is_err());
        self.proxy = Some(proxy);
        Ok(report)
    }

    fn adopt_or_start(&mut self, shared: &Shared) -> io::Result<Proxy> {
        let folder = shared.config.ingress_dir();
        if let Ok(found) = Proxy::connect(&folder)
            && let Ok((is_same_program, listeners)) = found.greet()
            && !listeners.is_empty()
        {
            self.listeners = listeners;
            if is_same_program {
                return Ok(found);
            }
            self.retired = Some(found);
        }

        tracing::info!("starting the proxy of the ingress");
        // An ordinary user's containers are in a private network. The sockets stay in the host's.
        shared.netd.host().run(|| Proxy::start(&folder))?
    }
}
