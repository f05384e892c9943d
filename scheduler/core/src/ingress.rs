//! The ingress: the containers behind each route, its certificates, and which nodes serve them.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::net::IpAddr;
use std::sync::Arc;

use orch_spec::assignment::{
    Backend, DesiredTask, IngressAssignment, KeyedChain, RouteAssignment, RouteBackend, TaskState,
};
use orch_spec::ingress::{Route, Tls, host, image_port};
use orch_spec::model::ContentBytes;

use crate::error::{Clash, Missing, Refusal};
use crate::operation::Moment;
use crate::rules;
use crate::state::{
    IngressCommand, IngressSettings, Network, Node, NodeState, Revision, RevisionId, RolloutState, Serving, Stack,
    State, Task,
};

/// A route with its service.
#[derive(Debug, Clone, Copy)]
pub struct ServedRoute<'s> {
    /// Its stack.
    pub stack: &'s str,
    /// Its service.
    pub service: &'s str,
    /// The specification of that service.
    pub revision: &'s Revision,
    /// The route.
    pub route: &'s Route,
}

impl ServedRoute<'_> {
    /// The certificate from its secrets.
    pub fn own_certificate(&self) -> Option<KeyedChain> {
        let Tls::Own { certificate, key } = &self.route.tls else { return None };
        let content = |key| Some(Arc::clone(&self.revision.unmounted_secrets.get(key)?.content));
        Some(KeyedChain { chain: content(certificate)?, key: content(key)? })
    }
}

/// The routes of a stack, whose specifications may be planned ones.
pub(crate) fn routes_of<'s>(
    stack: &'s Stack,
    revision: impl Fn(RevisionId) -> &'s Revision,
) -> impl Iterator<Item = ServedRoute<'s>> {
    // The run of a `pre_start` step has the specification of its service.
    stack.services.iter().filter(|(name, it)| it.job(name).is_none()).flat_map(move |(service, record)| {
        let revision = revision(record.revision);
        revision.routes.iter().map(move |route| ServedRoute { stack: &stack.name, service, revision, route })
    })
}

/// Whether the proxies of all nodes reach containers on a network.
pub(crate) fn is_open(network: &Network) -> bool {
    !network.definition.internal && network.lan.is_none() && network.pool4.is_some()
}

/// Refuses a service that publishes a port of the ingress.
pub(crate) fn check_ports(
    settings: &IngressSettings,
    stack: &Stack,
    service: &str,
    revision: &Revision,
) -> Result<(), Clash> {
    let tcp = revision
        .spec
        .ports
        .iter()
        .filter(|port| port.protocol == orch_spec::model::Protocol::Tcp && stack.data.copy.is_none());
    let mut fixed =
        tcp.filter_map(|port| port.published).filter(|range| range.start == range.end).map(|range| range.start);
    let taken = fixed.find(|port| [settings.http_port, settings.https_port].contains(port));
    taken
        .map_or(Ok(()), |port| Err(Clash::IngressPort { port, stack: stack.name.clone(), service: service.to_owned() }))
}

/// The part of one stack in the assignment.
#[derive(Debug, Clone, Default)]
pub(crate) struct Part {
    routes: Vec<RouteAssignment>,
    containers: Vec<Backend>,
    certificates: BTreeMap<String, KeyedChain>,
}

pub(crate) fn of_stack(state: &State, stack: &str) -> Part {
    let container = |task: &Task| {
        let node = task.node.clone()?;
        Some(Backend { address: state.routed_address(task)?, ready: state.node_state(&node) == NodeState::Ready, node })
    };
    let running = state.stack_tasks(stack).filter(|task| task.serving != Serving::No && state.is_routed(task));
    Part {
        routes: state.stack_routes(stack).map(|served| state.route_assignment(&served)).collect(),
        containers: running.filter_map(container).collect(),
        certificates: state
            .stack_routes(stack)
            .filter_map(|it| Some((it.route.host.clone(), it.own_certificate()?)))
            .collect(),
    }
}

/// What every node serves; `None` = nothing.
pub(crate) fn assignment<'p>(state: &State, parts: impl Iterator<Item = &'p Part>) -> Option<Arc<IngressAssignment>> {
    let settings = &state.ingress.settings;
    let mut all = IngressAssignment {
        version: state.mesh_changed,
        http_port: settings.http_port,
        https_port: settings.https_port,
        trusted_proxies: settings.trusted_proxies.clone(),
        thumbprint: state.ingress.account.as_ref().map(|account| account.thumbprint.clone()),
        ..IngressAssignment::default()
    };
    for part in parts {
        all.routes.extend_from_slice(&part.routes);
        all.containers.extend_from_slice(&part.containers);
        all.certificates.extend(part.certificates.clone());
    }
    let issued =
        |host: &String| Some((host.clone(), state.ingress.certificates.get(host)?.issued.as_ref()?.pair.clone()));
    all.certificates
        .extend(all.routes.iter().filter(|it| it.route.tls == Tls::Auto).filter_map(|it| issued(&it.route.host)));
    (!all.routes.is_empty() || !all.containers.is_empty()).then(|| Arc::new(all))
}

impl State {
    /// Whether all managers know `x-ingress` and `x-idle`.
    pub fn serves_routes(&self) -> bool {
        self.follows(rules::ROUTES_AND_SLEEP)
    }

    /// The routes of all stacks.
    pub fn routes(&self) -> impl Iterator<Item = ServedRoute<'_>> {
        self.stacks.keys().flat_map(|stack| self.stack_routes(stack))
    }

    /// The routes of one stack.
    pub fn stack_routes(&self, stack: &str) -> impl Iterator<Item = ServedRoute<'_>> + use<'_> {
        let all = |stack| routes_of(stack, |id| self.revision(id)).chain(self.former_routes(stack));
        self.stacks.get(stack).into_iter().flat_map(all)
    }

    /// Whether an update has yet to replace a task. It keeps the routes of its own version, so a release that fails leaves the site as it was.
    fn is_outdated(&self, task: &Task) -> bool {
        !task.one_off && self.unfinished_generation(&task.stack, &task.service).is_some_and(|it| task.generation < it)
    }

    /// The generation of a service whose update is in progress or paused.
    fn unfinished_generation(&self, stack: &str, service: &str) -> Option<u64> {
        let service = self.stacks.get(stack)?.services.get(service).filter(|_| self.has_releases())?;
        let is_over = matches!(service.rollout.as_ref()?.state, RolloutState::Completed | RolloutState::RolledBack);
        (!is_over).then_some(service.generation)
    }

    /// The routes of a service's outdated tasks, the newest version first.
    fn outdated_routes<'s>(&'s self, stack: &'s str, service: &'s str) -> impl Iterator<Item = ServedRoute<'s>> {
        // Most services have no update, and then none of their tasks is read.
        let tasks = self.unfinished_generation(stack, service).map(|_| self.service_tasks(stack, service));
        let outdated = tasks.into_iter().flatten().filter(|task| self.is_outdated(task));
        let revisions = BTreeSet::from_iter(outdated.map(|task| task.revision)).into_iter().rev();
        revisions.map(|id| &**self.revision(id)).flat_map(move |revision| {
            revision.routes.iter().map(move |route| ServedRoute { stack, service, revision, route })
        })
    }

    /// The routes of a stack's outdated tasks that clash with no present route.
    fn former_routes<'s>(&'s self, stack: &'s Stack) -> Vec<ServedRoute<'s>> {
        let mut former: Vec<ServedRoute<'s>> = Vec::new();
        for served in stack.services.keys().flat_map(|service| self.outdated_routes(&stack.name, service)) {
            let route = served.route;
            let clashes = |it: ServedRoute<'_>| {
                it.route.place() == route.place()
                    || it.route.host == route.host && discriminant(&it.route.tls) != discriminant(&route.tls)
            };
            let present = [stack].into_iter().chain(self.stacks.values());
            let present = present.flat_map(|stack| routes_of(stack, |id| self.revision(id)));
            if !present.chain(former.iter().copied()).any(clashes) {
                former.push(served);
            }
        }
        former
    }

    /// A route as the proxies get it, and its passwords. It is that of the outdated tasks until a new one serves. It has the present
    /// restrictions of its path, and without any keeps those of the outdated tasks.
    fn effective_route(&self, served: &ServedRoute<'_>) -> (Route, Option<Arc<ContentBytes>>) {
        let ServedRoute { stack, service, route, .. } = *served;
        let outdated = self.outdated_routes(stack, service).find(|it| it.route.place() == route.place());
        let is_updated =
            || self.service_tasks(stack, service).any(|it| it.is_replica() && !self.is_outdated(it) && it.is_ready());
        let base = outdated.filter(|_| !is_updated()).unwrap_or(*served).route;
        let record = outdated.and_then(|_| self.stacks.get(stack)?.services.get(service));
        let present = record.map(|it| &**self.revision(it.revision)).and_then(|revision| {
            let same_path = revision.routes.iter().filter(|it| it.path == route.path);
            let route = same_path.max_by_key(|it| (it.host == route.host, it.is_restricted()))?;
            Some(ServedRoute { revision, route, ..*served })
        });
        let guard = [present, outdated].into_iter().flatten().find(|it| it.route.is_restricted()).unwrap_or(*served);
        let Route { allow, basic_auth, .. } = guard.route.clone();
        let users = basic_auth.as_ref().and_then(|key| guard.revision.unmounted_secrets.get(key));
        (Route { allow, basic_auth, tls: route.tls.clone(), ..base.clone() }, users.map(|it| Arc::clone(&it.content)))
    }

    /// The hosts whose certificates the leader provides.
    pub fn certified_hosts(&self) -> BTreeSet<&str> {
        self.routes().filter(|it| it.route.tls == Tls::Auto).map(|it| it.route.host.as_str()).collect()
    }

    /// The routes whose requests a task gets; `None` = it is no container of a service.
    fn task_routes(&self, task: &Task) -> Option<&[Route]> {
        let service = self.stacks.get(&task.stack).and_then(|stack| stack.services.get(&task.service));
        let is_served = !task.one_off && service.is_none_or(|it| it.job(&task.service).is_none());
        let revision = if self.is_outdated(task) { Some(task.revision) } else { service.map(|it| it.revision) };
        is_served.then(|| revision.and_then(|it| self.revisions.get(&it)).map_or(&[][..], |it| &it.routes))
    }

    /// Whether a task may have requests of the ingress.
    pub(crate) fn is_routed(&self, task: &Task) -> bool {
        self.task_routes(task)
            .is_some_and(|routes| !routes.is_empty() || !self.revision(task.revision).routes.is_empty())
    }

    /// A route as a task serves it. An update may change port and protocol, and the tasks that it has yet to replace keep theirs.
    fn as_served_by<'s>(&'s self, task: &Task, route: &'s Route) -> &'s Route {
        let own = &self.revision(task.revision).routes;
        own.iter().find(|own| own.place() == route.place() && own.redirect.is_none()).unwrap_or(route)
    }

    /// The ports on which a task gets requests; `None` = that of its image.
    pub(crate) fn route_ports(&self, task: &Task) -> BTreeSet<Option<u16>> {
        let forwarded = self.task_routes(task).into_iter().flatten().filter(|route| route.redirect.is_none());
        forwarded.map(|route| self.as_served_by(task, route).port).collect()
    }

    fn routed_address(&self, task: &Task) -> Option<IpAddr> {
        task.endpoints().iter().find(|it| self.networks.get(&it.network).is_some_and(is_open))?.ipv4.map(IpAddr::V4)
    }

    /// A route with its containers.
    pub fn route_assignment(&self, served: &ServedRoute<'_>) -> RouteAssignment {
        let (ServedRoute { stack, service, .. }, (route, users)) = (*served, self.effective_route(served));
        let is_same = |it: &Route| it.place() == route.place() && it.redirect.is_none();
        let serves = |task: &&Task| self.task_routes(task).is_some_and(|routes| routes.iter().any(is_same));
        let tasks = || self.service_tasks(stack, service).filter(|task| route.redirect.is_none() && serves(task));
        // As for published ports, healthy tasks on suspect nodes are better than none.
        let best = if tasks().any(|task| task.serving == Serving::Ready) { Serving::Ready } else { Serving::Unready };
        let backend = |task: &Task| {
            let own = self.as_served_by(task, &route);
            let port = own.port.or_else(|| image_port(task.status.image_ports.as_ref()?).ok())?;
            Some(RouteBackend {
                task: task.id.clone(),
                container: task.container_name.clone(),
                address: (self.routed_address(task)?, port).into(),
                node: task.node.clone()?,
                h2c: own.h2c,
                sleeps: self.revision(task.revision).idle_ms.is_some(),
            })
        };
        let is_expected = |task: &Task| {
            let has_ended = matches!(task.status.state, TaskState::Exited | TaskState::Failed) && !task.status.again;
            matches!(task.desired, DesiredTask::Running | DesiredTask::Paused)
                && (!has_ended || task.desired_generation > task.status.restart_generation)
        };
        let is_rolling =
            self.stacks.get(stack).and_then(|it| it.services.get(service)).is_some_and(|it| it.is_rolling());
        let ready =
            tasks().filter(|task| task.serving == best && task.status.state == TaskState::Running && task.is_ready());
        RouteAssignment {
            route: route.clone(),
            stack: stack.to_owned(),
            service: service.to_owned(),
            users,
            waits: is_rolling || tasks().any(is_expected),
            backends: ready.filter_map(backend).collect(),
        }
    }

    /// The nodes whose proxies the control plane waits for.
    pub fn proxy_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(|node| node.state == NodeState::Ready && node.has_ability(orch_spec::ingress::KEY))
    }

    /// Whether a route would take requests from a host of a stack that `is_other` selects.
    pub(crate) fn foreign_hosts<'s>(&'s self, is_other: impl Fn(&str) -> bool) -> impl Fn(&Route) -> Option<&'s str> {
        let owners: BTreeMap<&str, &str> =
            self.routes().filter(|it| is_other(it.stack)).map(|it| (&*it.route.host, it.stack)).collect();
        move |route| owners.get(&*route.host).or_else(|| owners.get(&*host::wildcard(&route.host)?)).copied()
    }

    pub(crate) fn change_ingress(&mut self, moment: Moment, command: &IngressCommand) -> Result<(), Refusal> {
        match command {
            IngressCommand::Configure(settings) => self.configure_ingress(settings)?,
            IngressCommand::Account(account) => _ = self.ingress.account.get_or_insert_with(|| account.clone()),
            IngressCommand::Authority(pair) => _ = self.ingress.authority.get_or_insert_with(|| pair.clone()),
            IngressCommand::Renew(host) if !self.certified_hosts().contains(&**host) => {
                return Err(Missing::Host(host.clone()).into());
            }
            IngressCommand::Renew(host) => {
                self.ingress.certificates.entry(host.clone()).or_default().is_requested = true
            }
            IngressCommand::Ordered(host, outcome) => {
                let wanted: BTreeSet<String> = self.certified_hosts().into_iter().map(str::to_owned).collect();
                let (all, now) = (&mut self.ingress.certificates, moment.now_ms);
                let is_costly = |name: &str, until| !host::is_local(name) && until > now;
                all.retain(|name, it| {
                    wanted.contains(name) || is_costly(name, it.issued.as_ref().map_or(it.retry_at, |it| it.not_after))
                });
                all.entry(host.clone()).or_default().record(outcome, now);
                let stack =
                    self.routes().find(|it| it.route.host == *host).map(|it| it.stack.to_owned()).unwrap_or_default();
                match outcome {
                    Ok(_) => self.event(moment, "certificate", "issue", host, host, &stack, &[]),
                    Err(why) => {
                        self.event(moment, "certificate", "fail", host, host, &stack, &[("error", why.clone())])
                    }
                }
            }
        }
        self.mesh_changed = self.index;
        Ok(())
    }

    fn configure_ingress(&mut self, settings: &IngressSettings) -> Result<(), Clash> {
        if self.routes().next().is_some() {
            for stack in self.stacks.values() {
                stack
                    .services
                    .iter()
                    .try_for_each(|(name, it)| check_ports(settings, stack, name, self.revision(it.revision)))?;
            }
        }
        if self.ingress.settings != *settings {
            self.ingress.settings = settings.clone();
            // The change may have removed the cause.
            self.ingress.certificates.values_mut().for_each(|it| it.is_requested |= it.failures > 0);
        }
        Ok(())
    }
}
