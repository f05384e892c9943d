//! What a user cares about, as the probes find it: what is open, which data and secrets the services see, and what has backups.
//!
//! A probe without a clear answer gives no fact, so the last one stays. A sequence probes only what one of its files has ever had.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::observation::{Container, Observation, markers_in, text};
use super::probe::{self, OUTSIDE_PORTS, Outside, Reach};
use super::stack_file::{GUARDED_PATH, KEY, StackFile};
use crate::host::Host;

/// How long a running container may take to answer on its published port, on a busy machine.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// One side of a service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Aspect {
    Port(u16),
    /// By its path.
    Route(&'static str),
    /// By the port of the server.
    WayOut(u16),
    /// By its target.
    Mount(String),
    Key,
    Backups,
}

/// What a fact is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Subject {
    pub(super) stack: String,
    pub(super) service: String,
    pub(super) aspect: Aspect,
}

/// What a probe has found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Fact {
    Reach(Reach),
    /// The service has the port, and nothing answers there.
    Silent,
    /// The name of a volume or the end of a folder's path, and the markers in it.
    Data(String, BTreeSet<String>),
    /// A later content of the secret has a higher number.
    Key(u64),
    Scheduled(bool),
}

pub(super) type Situation = BTreeMap<Subject, Fact>;

fn subject(stack: &str, service: &str, aspect: Aspect) -> Subject {
    Subject { stack: stack.to_owned(), service: service.to_owned(), aspect }
}

/// The replicas that keep running. One that only waits for its replacement counts while it is alone.
fn servers(hosts: &Observation) -> impl Iterator<Item = &Container> {
    let is_replaced = |it: &Container| {
        hosts.is_leaving(it)
            && hosts.replicas(it.get("stack"), it.get("service")).any(|other| other.runs() && !hosts.is_leaving(other))
    };
    hosts.containers.iter().filter(move |it| {
        it.is_replica() && it.runs() && matches!(it.get("service"), "db" | "web" | "admin") && !is_replaced(it)
    })
}

/// Reads the markers through the mounts of named volumes and folders. `Invariant::DataStays` has the rules of anonymous volumes.
pub(super) fn data(hosts: &Observation) -> Situation {
    let mut facts = Situation::new();
    for container in servers(hosts) {
        for mount in container.mounts.iter().filter(|it| !matches!(it.folder.as_str(), "anonymous" | "shared")) {
            if let Some(markers) = container.root.as_ref().and_then(|root| markers_in(&root.join(&mount.folder))) {
                let aspect = Aspect::Mount(format!("/{}", mount.folder));
                let subject = subject(container.get("stack"), container.get("service"), aspect);
                facts.insert(subject, Fact::Data(mount.volume.clone(), markers));
            }
        }
    }
    facts
}

/// The hosts, and what probes them.
pub(super) struct Probes<'p> {
    pub(super) hosts: &'p [Host],
    pub(super) outside: &'p Outside,
    pub(super) now: &'p Observation,
}

impl Probes<'_> {
    pub(super) fn situation<'f>(&self, files: impl Iterator<Item = &'f StackFile>) -> Situation {
        let mut facts = data(self.now);
        for file in files {
            self.knock_at_ports(file, &mut facts);
            self.knock_at_routes(file, &mut facts);
            self.try_way_out(file, &mut facts);
        }
        for container in servers(self.now) {
            let path = container.root.as_ref().map(|root| root.join("run/secrets").join(KEY));
            if let Some(number) = path.and_then(|it| std::fs::read_to_string(it).ok()?.trim().parse().ok()) {
                facts.insert(subject(container.get("stack"), container.get("service"), Aspect::Key), Fact::Key(number));
            }
        }
        for stack in self.now.stacks.iter().filter(|it| self.now.service(text(it, "name"), "db").is_some()) {
            let fact = Fact::Scheduled(stack["backup"].is_object());
            facts.insert(subject(text(stack, "name"), "db", Aspect::Backups), fact);
        }
        facts.retain(|subject, _| !self.now.expires(&subject.stack));
        facts
    }

    fn serves(&self, stack: &str, service: &str) -> bool {
        self.now.replicas(stack, service).any(|it| it.get("state") == "running" && it.get("health") != "unhealthy")
    }

    fn knock_at_ports(&self, file: &StackFile, facts: &mut Situation) {
        for service in
            ["db", "web"].into_iter().filter(|it| file.has_had_port(it) || *it == "web" && file.has_had_login())
        {
            let Some(view) = self.now.service(file.name, service) else { continue };
            let port = file.port(service);
            let is_published = view["ports"].to_string().contains(&port.to_string());
            let is_awaited = is_published && self.serves(file.name, service) && !self.now.is_updating();
            let knock = || self.hosts.iter().map(|host| probe::port(host, port)).max().unwrap_or(Reach::Closed);
            let begun = Instant::now();
            let mut reach = knock();
            while reach == Reach::Closed && is_awaited && begun.elapsed() < PUBLISH_TIMEOUT {
                std::thread::sleep(POLL_INTERVAL);
                reach = knock();
            }
            let fact = if reach == Reach::Closed && is_published { Fact::Silent } else { Fact::Reach(reach) };
            facts.insert(subject(file.name, service, Aspect::Port(port)), fact);
        }
    }

    fn knock_at_routes(&self, file: &StackFile, facts: &mut Situation) {
        // Else the proxy would keep the request waiting.
        if !self.serves(file.name, "web") {
            return;
        }
        let routes =
            [("/", "/proc/version", file.has_had_login()), (GUARDED_PATH, "/etc/passwd", file.has_had("office"))];
        for (path, page, _) in routes.into_iter().filter(|(.., is_probed)| *is_probed) {
            if let Some(reach) = self.hosts.iter().filter_map(|host| probe::route(host, &file.host(), page)).max() {
                facts.insert(subject(file.name, "web", Aspect::Route(path)), Fact::Reach(reach));
            }
        }
    }

    fn try_way_out(&self, file: &StackFile, facts: &mut Situation) {
        if !file.has_had("egress") {
            return;
        }
        for container in servers(self.now).filter(|it| it.get("service") == "web") {
            let Some(root) = container.root.as_ref().filter(|_| container.get("stack").starts_with(file.name)) else {
                continue;
            };
            for port in OUTSIDE_PORTS {
                let Some(reach) = self.outside.way_out(root, port) else { continue };
                let subject = subject(container.get("stack"), "web", Aspect::WayOut(port));
                // One replica is enough to open it.
                if facts.get(&subject) != Some(&Fact::Reach(Reach::Open)) {
                    facts.insert(subject, Fact::Reach(reach));
                }
            }
        }
    }
}
