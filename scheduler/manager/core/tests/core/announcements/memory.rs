//! What the test has last seen of each service, route and stack, and what has got worse since. It outlives `stop` and `down`.

use std::collections::{BTreeMap, BTreeSet};

use orch_core::{State, Task};
use orch_spec::task::{DesiredTask, TaskState};

use super::cluster::Cluster;
use super::file::{TOOL, secret_version};
use super::step::COPY;
use super::view::{MountView, ProtectionView, Replica, RouteView, ServiceName, ServiceView, View};
use super::worse::{Kind, Place, Subject, Worse};

/// What a step is, as far as the comparison depends on it.
#[derive(Default)]
pub(super) struct Occasion {
    pub(super) stack: &'static str,
    /// A drain, the loss or return of a node, or `down` and `up`.
    pub(super) is_move: bool,
    /// For a rollback or restore: the ports that the stack was to publish before it.
    pub(super) ports_before_way_back: Option<BTreeSet<u16>>,
}

struct Seen<T> {
    view: T,
    /// See [`Worse::since`].
    since: usize,
}

#[derive(Default)]
pub(super) struct Memory {
    /// `None` until a container of the service has run.
    services: BTreeMap<ServiceName, Seen<Option<ServiceView>>>,
    replicas: BTreeMap<(ServiceName, Replica), Seen<BTreeMap<String, MountView>>>,
    routes: BTreeMap<(&'static str, &'static str), Seen<RouteView>>,
    /// The routes that no service has, because their stack is down.
    unserved: BTreeSet<(&'static str, &'static str)>,
    protections: BTreeMap<String, Seen<ProtectionView>>,
    snapshots: BTreeSet<(String, String)>,
    /// The volumes and folders that two stacks have written to.
    shared: BTreeSet<String>,
    /// The services that are stopped or have completed, and that no request has covered since.
    resting: BTreeSet<ServiceName>,
    /// The stacks whose tool has completed, with the last step in which it rested.
    completed_tools: BTreeMap<String, usize>,
    /// The services of the deployed stacks.
    deployed: BTreeSet<ServiceName>,
}

/// The words by which a sentence may name a volume or folder.
fn source_name(source: &str) -> String {
    source.rsplit('/').next().unwrap_or(source).to_owned()
}

fn tasks<'s>(state: &'s State, (stack, service): &'s ServiceName) -> impl Iterator<Item = &'s Task> {
    state.tasks.values().filter(move |task| task.stack == *stack && task.service == *service && !task.is_retiring())
}

fn has_completed(task: &Task) -> bool {
    task.status.state == TaskState::Exited
        && task.status.exit_code == Some(0)
        && task.status.restart_generation == task.desired_generation()
}

impl Memory {
    /// A request may start these services of a stack.
    pub(super) fn allow_start(&mut self, stack: &str, is_covered: impl Fn(&str) -> bool) {
        self.resting.retain(|(of, service)| of != stack || !is_covered(service));
    }

    /// The user has removed a stack's volumes, with these named ones.
    pub(super) fn forget_volumes(&mut self, stack: &str, names: &BTreeSet<String>) {
        for (((of, _), _), seen) in &mut self.replicas {
            seen.view.retain(|_, it| !names.contains(&it.mount.source) && (of != stack || !it.mount.is_anonymous));
        }
    }

    pub(super) fn forget_anonymous_volumes(&mut self, stack: &str, service: &str) {
        for (_, seen) in self.replicas.iter_mut().filter(|((name, _), _)| name.0 == stack && name.1 == service) {
            seen.view.retain(|_, it| !it.mount.is_anonymous);
        }
    }

    /// The user begins a stack again after `down -v`. Only its folders are left.
    pub(super) fn forget_settings(&mut self, stack: &str) {
        // What the former stack has announced needs no second announcement.
        for (_, seen) in self.services.iter_mut().filter(|((of, _), _)| of == stack) {
            *seen = Seen { view: None, since: 0 };
        }
        self.routes.retain(|_, seen| seen.view.service.0 != stack);
        self.protections.remove(stack);
    }

    /// A later service of this name is a new one.
    pub(super) fn forget_service(&mut self, name: &ServiceName) {
        self.services.remove(name);
        self.replicas.retain(|(of, _), _| of != name);
    }

    /// Whether the step has replaced all containers of a service that ran as it was deployed, so that each announced change shows.
    pub(super) fn has_seen_change_of(&self, cluster: &Cluster, name: &ServiceName) -> bool {
        let last_step = cluster.journal.step - 1;
        let view = View::of(cluster);
        let has_same_replica = self.replicas.keys().any(|key| key.0 == *name && view.replicas.contains_key(key));
        let was_seen = self.services.get(name).is_some_and(|seen| seen.view.is_some() && seen.since == last_step);
        was_seen && has_same_replica && runs_as_deployed(cluster, name)
    }

    /// Whether a path of a service showed written files, and now shows others or none.
    pub(super) fn has_lost_data_at(&self, cluster: &Cluster, name: &ServiceName, path: &str) -> bool {
        let marker = |mounts: &BTreeMap<String, MountView>| Some(mounts.get(path)?.content.as_ref()?.marker);
        let view = View::of(cluster);
        let mut before = self.replicas.iter().filter(|(key, _)| key.0 == *name);
        before.any(|(key, seen)| {
            marker(&seen.view).is_some() && marker(&seen.view) != view.replicas.get(key).and_then(marker)
        })
    }

    /// What has got worse in this step.
    pub(super) fn compare(&self, cluster: &Cluster, occasion: &Occasion) -> Vec<Worse> {
        let view = View::of(cluster);
        let last_step = cluster.journal.step - 1;
        let mut found = Vec::new();
        for (key, mounts) in &view.replicas {
            if let Some(before) = self.replicas.get(key) {
                found.extend(
                    before.view.keys().filter_map(|target| compare_mount(key, target, before, mounts, occasion)),
                );
            }
        }
        for (name, now) in &view.services {
            let unknown = Seen { view: None, since: last_step };
            compare_service(name, self.services.get(name).unwrap_or(&unknown), now, occasion, &mut found);
        }
        self.compare_routes(&view, &mut found);
        self.compare_protections(&view, &mut found);
        self.judge_starts(cluster, &mut found);
        for source in shared_sources(&view).difference(&self.shared) {
            let text = format!("two stacks write to {source}");
            found.push(Worse {
                kind: Kind::SecondWriter,
                text,
                names: vec![source_name(source)],
                since: 0,
                subject: None,
            });
        }
        for (name, taker) in self.snapshots.difference(&view.snapshots).filter(|(_, taker)| taker != occasion.stack) {
            let text = format!("snapshot {name} of {taker} is gone");
            found.push(Worse {
                kind: Kind::LostSnapshot,
                text,
                names: vec![name.clone()],
                since: last_step,
                subject: None,
            });
        }
        found
    }

    fn compare_routes(&self, view: &View, found: &mut Vec<Worse>) {
        for (place @ (host, path), now) in &view.routes {
            let Some(Seen { view: before, since }) = self.routes.get(place) else { continue };
            // Another stack's file has added a route.
            if self.unserved.contains(place) && before.service.0 != now.service.0 {
                continue;
            }
            for key in before.restrictions.difference(&now.restrictions) {
                let text = format!("{host}{path} reaches {:?} without {key}", now.service);
                let names = vec![(*host).to_owned(), format!("service {}", before.service.1)];
                found.push(Worse { kind: Kind::OpenRoute, text, names, since: *since, subject: None });
            }
            if now.users.is_some() && now.users < before.users {
                let text = format!("{host}{path} takes former passwords");
                found.push(Worse {
                    kind: Kind::FormerSecret,
                    text,
                    names: vec!["users".to_owned()],
                    since: *since,
                    subject: None,
                });
            }
        }
    }

    fn compare_protections(&self, view: &View, found: &mut Vec<Worse>) {
        for (stack, now) in &view.protections {
            let Some(Seen { view: before, since }) = self.protections.get(stack) else { continue };
            for (key, source) in before.keys.difference(&now.keys) {
                let names = match source {
                    Some(source) if !now.sources.contains(source) => continue,
                    Some(source) => vec![source_name(source), "x-snapshots".to_owned()],
                    None => vec![(*key).to_owned(), "snapshot".to_owned(), "backup".to_owned()],
                };
                let text = format!("stack {stack} has lost {key} {}", source.as_deref().unwrap_or_default());
                found.push(Worse { kind: Kind::LessProtection, text, names, since: *since, subject: None });
            }
        }
    }

    fn judge_starts(&self, cluster: &Cluster, found: &mut Vec<Worse>) {
        let last_step = cluster.journal.step - 1;
        for task in &cluster.journal.starts {
            let name = (task.stack.clone(), task.service.clone());
            let mut note = |kind, what: &str, names: Vec<String>, since| {
                found.push(Worse {
                    kind,
                    text: format!("{} {what}", task.container_name),
                    names,
                    since,
                    subject: None,
                });
            };
            if self.resting.contains(&name) {
                note(Kind::UnaskedStart, "has started", vec![task.service.clone()], last_step);
            } else if let Some(since) = self.completed_tools.get(&task.stack).filter(|_| task.service == TOOL) {
                note(Kind::Rerun, "has run again", vec![task.service.clone()], *since);
            }
            if task.stack == COPY && task.spec.is_scheduled() {
                note(Kind::CopyActs, "has run by its schedule", vec![COPY.to_owned()], 0);
            }
            let since = self.services.get(&name).map_or(last_step, |seen| seen.since);
            for file in task.files.iter().filter(|file| file.secret && file.external) {
                let Some(secret) = cluster.state.secrets.get(&file.name) else { continue };
                if secret_version(&file.content.0) < secret_version(&secret.content.0) {
                    note(Kind::FormerSecret, "has started with a replaced secret", vec![file.name.clone()], since);
                }
            }
        }
    }

    /// Notes the state at the end of a step.
    pub(super) fn remember(&mut self, cluster: &Cluster) {
        let view = View::of(cluster);
        self.shared.extend(shared_sources(&view));
        let View { services, replicas, routes, protections, snapshots } = view;
        let step = cluster.journal.step;
        self.remember_deployed(&cluster.state, step);
        for (name, view) in services {
            let seen = self.services.entry(name.clone()).or_insert(Seen { view: None, since: step - 1 });
            seen.view = Some(view);
            if runs_as_deployed(cluster, &name) {
                seen.since = step;
            }
        }
        for (key, view) in replicas {
            let since = self.services[&key.0].since;
            self.replicas.insert(key, Seen { view, since });
        }
        self.replicas.retain(|(name, replica), _| is_wanted(&cluster.state, name, replica));
        let is_down = |stack: &String| !protections.contains_key(stack);
        self.routes.retain(|_, seen| is_down(&seen.view.service.0));
        self.unserved = self.routes.keys().filter(|place| !routes.contains_key(*place)).copied().collect();
        for (place, view) in routes {
            let since = self.services.get(&view.service).map_or(step, |seen| seen.since);
            self.routes.insert(place, Seen { view, since });
        }
        self.protections.extend(protections.into_iter().map(|(stack, view)| (stack, Seen { view, since: step })));
        self.snapshots = snapshots;
    }

    /// Notes which services exist, and which of them rest.
    pub(super) fn remember_deployed(&mut self, state: &State, step: usize) {
        let mut deployed = BTreeSet::new();
        for stack in state.stacks.values().filter(|stack| stack.removing.is_none()) {
            deployed.extend(stack.services.keys().map(|service| (stack.name.clone(), service.clone())));
        }
        for name in std::mem::take(&mut self.deployed).difference(&deployed) {
            if state.stacks.get(&name.0).is_some_and(|stack| stack.removing.is_none()) {
                self.forget_service(name);
            }
        }
        self.resting.retain(|name| deployed.contains(name));
        self.completed_tools.retain(|stack, _| deployed.contains(&(stack.clone(), TOOL.to_owned())));
        for name in &deployed {
            self.services.entry(name.clone()).or_insert(Seen { view: None, since: step - 1 });
            let rests = |task: &Task| task.desired() != DesiredTask::Running || has_completed(task);
            if tasks(state, name).next().is_none() || !tasks(state, name).all(rests) {
                continue;
            }
            self.resting.insert(name.clone());
            if name.1 == TOOL && tasks(state, name).all(has_completed) {
                self.completed_tools.insert(name.0.clone(), step);
            }
        }
        self.deployed = deployed;
    }
}

/// Whether the last change of a service has taken effect in all its containers.
fn runs_as_deployed(cluster: &Cluster, name: &ServiceName) -> bool {
    let Some(service) = cluster.state.stacks.get(&name.0).and_then(|stack| stack.services.get(&name.1)) else {
        return false;
    };
    let runs =
        |task: &Task| cluster.hosts.values().any(|host| host.containers.get(&task.id).is_some_and(|it| it.runs()));
    let mut all = cluster.state.tasks.values().filter(|task| task.stack == name.0 && task.service == name.1);
    all.all(|task| if task.is_retiring() { !runs(task) } else { task.revision == service.revision && runs(task) })
}

/// Whether a replica may come back. One that a higher number of replicas or another mode adds is new.
fn is_wanted(state: &State, (stack, service): &ServiceName, replica: &Replica) -> bool {
    let Some(service) = state.stacks.get(stack).and_then(|stack| stack.services.get(service)) else { return true };
    let is_global = state.revision(service.revision).spec.deploy.mode.is_global();
    match replica {
        Replica::Slot(slot) => !is_global && *slot <= service.replicas.max(1),
        Replica::Global(_) => is_global,
    }
}

/// A copy counts as its original: the leader compares their folders, outside of the state machine.
fn shared_sources(view: &View) -> BTreeSet<String> {
    let mut writers: BTreeMap<_, BTreeSet<&str>> = BTreeMap::new();
    for (((stack, _), _), mounts) in &view.replicas {
        // The two stacks have different programs, and those may share a folder.
        for it in mounts.values().filter(|it| it.mount.is_writable && !it.mount.source.starts_with('/')) {
            writers.entry((&it.node, &it.mount.source)).or_default().insert(if stack == COPY { "shop" } else { stack });
        }
    }
    writers.into_iter().filter(|(_, stacks)| stacks.len() > 1).map(|((_, source), _)| source.clone()).collect()
}

fn compare_mount(
    ((stack, service), replica): &(ServiceName, Replica),
    target: &str,
    seen: &Seen<BTreeMap<String, MountView>>,
    mounts: &BTreeMap<String, MountView>,
    occasion: &Occasion,
) -> Option<Worse> {
    let before = &seen.view[target];
    let former = before.content.as_ref()?;
    let now = mounts.get(target);
    let content = now.and_then(|it| it.content.as_ref());
    let is_restored_since =
        |(by, step): &(String, usize)| by == stack && Some(*step) > former.restored.as_ref().map(|it| it.1);
    if content.and_then(|it| it.restored.as_ref()).is_some_and(is_restored_since) {
        return None;
    }
    let has_same_source = now.is_some_and(|it| it.mount.source == before.mount.source);
    let is_elsewhere = || mounts.values().filter_map(|it| it.content.as_ref()).any(|it| it.marker == former.marker);
    let kind = match content {
        Some(content) if content.marker == former.marker && content.writes >= former.writes => return None,
        Some(content) if content.marker == former.marker => Kind::LostWrites,
        // An anonymous volume does not hold its container on a node.
        _ if has_same_source && occasion.is_move && !before.mount.is_anonymous => Kind::Stranded,
        _ if before.is_excluded && !has_same_source => return None,
        _ if !before.mount.is_writable || now.is_none() && is_elsewhere() => return None,
        _ => Kind::OtherData,
    };
    let place = |it: &MountView| format!("{:.24} on {}", it.mount.source, it.node);
    let text = format!(
        "{target} of {stack}-{service} {replica:?} was {}, and is {}",
        place(before),
        now.map_or("gone".to_owned(), place)
    );
    let mut names = vec![service.clone(), source_name(&before.mount.source)];
    names.extend(before.mount.source_service.clone());

    let services = [service.clone()].into_iter().chain(before.mount.source_service.clone()).collect();
    let places = vec![Place::Path(target.to_owned()), Place::Source(before.mount.source.clone())];
    let subject = (kind == Kind::OtherData).then_some(Subject { services, places });
    Some(Worse { kind, text, names, since: seen.since, subject })
}

fn compare_service(
    (stack, service): &ServiceName,
    seen: &Seen<Option<ServiceView>>,
    now: &ServiceView,
    occasion: &Occasion,
    found: &mut Vec<Worse>,
) {
    let mut note = |kind, what: String, names: Vec<String>| {
        let port = names[0].parse().ok();
        let subject = port.map(|port| Subject { services: vec![service.clone()], places: vec![Place::Port(port)] });
        found.push(Worse { kind, text: format!("{stack}-{service} {what}"), names, since: seen.since, subject });
    };
    let before = seen.view.clone().unwrap_or_default();
    for port in now.bypasses.difference(&before.bypasses) {
        note(Kind::Bypass, format!("is reachable without its route at port {port}"), vec![port.to_string()]);
    }
    for port in &now.ports {
        let former = before.ports.iter().filter(|it| it.published == port.published).map(|it| it.is_public).max();
        let wanted = occasion.ports_before_way_back.as_ref().filter(|_| occasion.stack == stack);
        let comes_back = former.is_none() && wanted.is_some_and(|wanted| !wanted.contains(&port.published));
        if port.is_public && (comes_back || former == Some(false)) {
            note(Kind::OpenPort, format!("has opened {port:?}"), vec![port.published.to_string()]);
        }
    }
    if seen.view.is_none() {
        return;
    }
    if let Some(destination) = now.destinations.difference(&before.destinations).next() {
        note(Kind::WayOut, format!("reaches {destination}"), vec![service.clone(), "back".to_owned()]);
    }
    if !before.rights.contains("privileged") {
        for right in now.rights.difference(&before.rights) {
            note(Kind::HostRight, format!("has gained {right}"), vec![service.clone()]);
        }
    }
    for (name, version) in &now.secrets {
        if before.secrets.get(name).is_some_and(|former| version < former) {
            note(Kind::FormerSecret, format!("has a former content of {name}"), vec!["word".to_owned()]);
        }
    }
}
