//! The conclusions of `why`: the cause of an exit, dead ports, the release before the trouble, and the next step. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use orch_api::control::{ServiceView, StackView, TaskView};
use orch_api::history::{ExitCause, LastExit};
use orch_api::release::{ReleaseList, ReleaseOriginView};
use orch_api::status::ProblemView;
use orch_console::cells::milliseconds;
use orch_spec::task::{DesiredTask, Health, PortAssignment, TaskState};
use serde::Serialize;

use super::{Container, Explanation};

/// A release is the likely cause of a failure within this time, milliseconds: also of one in the night after it.
const SUSPECT_MS: u64 = 12 * 3_600_000;
/// A range of published ports must not fill the screen.
const MAX_PORTS: usize = 5;

/// A release that has changed the service.
#[derive(Debug, Default, Serialize)]
pub(super) struct Release {
    pub(super) number: u64,
    /// RFC 3339.
    pub(super) created_at: String,
    pub(super) initiator: String,
    pub(super) is_rollback: bool,
    /// The keys of the service that it has changed.
    pub(super) changes: Vec<String>,
    /// `rollback` takes it back, and it came shortly before the trouble.
    #[serde(skip)]
    pub(super) is_suspect: bool,
}

/// Whether a problem belongs into the explanation of a service with these tasks.
pub(super) fn concerns(problem: &ProblemView, service: &ServiceView, tasks: &[&TaskView]) -> bool {
    match problem.kind.as_str() {
        // Without a leader, all else may be outdated.
        "quorum-at-risk" => true,
        "node-down" => tasks.iter().any(|task| task.hostname == problem.object),
        "disk-low" | "broken-path" => tasks.iter().any(|task| super::status::is_on_node(task, &problem.object)),
        _ => problem.stack == service.stack && problem.services.contains(&service.name),
    }
}

/// A release that has failed for several services has the reason of only one, which may be another.
pub(super) fn narrow(problem: &mut ProblemView, service: &str) {
    if problem.kind == "release-failed" && problem.services.len() > 1 {
        problem.message = format!(
            "the last release of stack {} has failed for {} services, {service} among them",
            problem.stack,
            problem.services.len()
        );
    }
}

/// The networks of a service, and the services that are only on others.
pub(super) fn networks(view: &StackView, service: &str) -> (Vec<String>, Vec<String>) {
    let mut by_service: BTreeMap<&str, BTreeSet<&String>> = BTreeMap::new();
    for task in view.tasks.iter().filter(|task| !task.one_off && !task.networks.is_empty()) {
        by_service.entry(&task.service).or_default().extend(task.networks.keys());
    }
    let Some(own) = by_service.get(service) else { return Default::default() };
    let apart = by_service.iter().filter(|(_, networks)| networks.is_disjoint(own));
    (own.iter().map(|key| (*key).clone()).collect(), apart.map(|(name, _)| (*name).to_owned()).collect())
}

/// The cause of an exit, for people.
pub(super) fn cause(exit: &LastExit) -> String {
    match (&exit.cause, exit.exit_code) {
        (ExitCause::OutOfMemory, _) => {
            "killed for lack of memory; raise its memory limit, or give the host more".to_owned()
        }
        (ExitCause::Unhealthy, _) => "orch stopped it, because its health check failed and it was unhealthy".to_owned(),
        (ExitCause::HostRestart, _) => "the host was restarted: it was shut down, lost power or crashed".to_owned(),
        (ExitCause::Lost, _) => format!("it did not exit by itself: {}", exit.error),
        (_, None) => "it was restarted before its exit code was reported".to_owned(),
        (_, Some(code)) => {
            let signal = nix::sys::signal::Signal::try_from(code.saturating_sub(128)).ok();
            let hint = if exit.hint.is_empty() { String::new() } else { format!("; {}", exit.hint) };
            format!("exit code {code}{}{hint}", signal.map(|signal| format!(" ({signal})")).unwrap_or_default())
        }
    }
}

/// Whether the program is to blame for an exit.
pub(super) fn is_failure(exit: &LastExit) -> bool {
    match exit.cause {
        ExitCause::Unhealthy | ExitCause::OutOfMemory => true,
        ExitCause::Program => exit.exit_code != Some(0),
        ExitCause::Stopped | ExitCause::HostRestart | ExitCause::Lost | ExitCause::Other(_) => false,
    }
}

/// A sentence for each published TCP port that no connection reaches.
pub(super) fn dead_ports(published: &[PortAssignment], listeners: &[SocketAddr]) -> Vec<String> {
    let targets: BTreeSet<u16> = published.iter().filter(|it| it.protocol == "tcp").map(|it| it.target).collect();
    let mut sentences = Vec::new();
    for port in targets {
        let on_port = || listeners.iter().filter(|address| address.port() == port);
        if on_port().any(|address| !address.ip().to_canonical().is_loopback()) {
            continue;
        }
        let others = Vec::from_iter(listeners.iter().take(MAX_PORTS).map(SocketAddr::to_string)).join(", ");
        sentences.push(match on_port().next() {
            Some(address) => {
                format!("its program listens only on {address}, and a published port needs 0.0.0.0:{port}")
            }
            None if others.is_empty() => format!("nothing listens on its port {port}"),
            None => format!("nothing listens on its port {port}; its program listens on {others}"),
        });
    }
    sentences.truncate(MAX_PORTS);
    sentences
}

impl Explanation {
    /// Whether something is wrong with the service itself at this moment.
    pub(super) fn has_trouble(&self) -> bool {
        self.problems.iter().any(|problem| problem.stack == self.stack)
            || !self.completes && self.ready < self.desired
            || self.containers.iter().any(|it| !it.ports.is_empty() || !it.check_error.is_empty())
    }

    /// The container whose program has failed last.
    pub(super) fn last_failure(&self) -> Option<&Container> {
        self.containers.iter().filter(|it| it.has_failed).max_by_key(|it| it.finished_at)
    }
}

/// The last release that has changed the service before its last failure, or before now.
pub(super) fn release(explanation: &Explanation, list: &ReleaseList, now: u64) -> Option<Release> {
    let failed_at = explanation.last_failure().and_then(|it| it.finished_at).unwrap_or(now);
    let mut changing = list.releases.iter().filter(|it| !it.changes_of(&explanation.service).is_empty());
    let found = changing.find(|it| milliseconds(&it.created_at).is_some_and(|time| time <= failed_at))?;
    let age = failed_at.saturating_sub(milliseconds(&found.created_at)?);
    let is_rollback = found.origin == ReleaseOriginView::Rollback;
    let is_present = list.releases.first().is_some_and(|present| present.number == found.number);
    let can_go_back =
        list.rollback.is_some() && !explanation.is_working_copy && !explanation.cause_view.is_beyond_release;
    Some(Release {
        number: found.number,
        created_at: found.created_at.clone(),
        initiator: found.initiator.clone(),
        is_rollback,
        changes: found.changes_of(&explanation.service).into_iter().map(str::to_owned).collect(),
        is_suspect: is_present && !is_rollback && can_go_back && age <= SUSPECT_MS,
    })
}

/// The next command for this service. `tasks`: those of the explanation's containers.
pub(super) fn next_step(explanation: &Explanation, view: &StackView, tasks: &[&TaskView], now: u64) -> Option<String> {
    let Explanation { stack, service, problems, .. } = explanation;
    // Most hints lead to this command, or to a listing that says less.
    let circular = [format!("orch -p {stack} why {service}"), format!("orch -p {stack} ps -a")];
    if let Some(own) = problems.iter().find(|it| it.stack == *stack && !circular.contains(&it.hint)) {
        return Some(own.hint.clone());
    }
    let first = &explanation.cause_view.first_service;
    if !first.is_empty() && first != service {
        return Some(format!("orch -p {stack} why {first}"));
    }
    if let Some(path) = problems.iter().find(|problem| problem.kind == "broken-path") {
        return Some(path.hint.clone());
    }
    if let Some(step) = tasks.iter().zip(&explanation.containers).find_map(|(task, it)| step_of_task(view, task, it)) {
        return Some(step);
    }
    let failure = explanation.last_failure();
    let failed_at = failure.and_then(|it| it.finished_at);
    let release = explanation.release.as_ref();
    let is_recent = |time: u64| now.saturating_sub(time) <= SUSPECT_MS;
    if !explanation.has_trouble() && !failed_at.is_some_and(is_recent) {
        // The containers that explain a rollback are gone, and their logs are not.
        let rolled_back_at = milliseconds(&release.filter(|it| it.is_rollback)?.created_at)?;
        let hours = hours_before(rolled_back_at, now);
        return is_recent(rolled_back_at).then(|| format!("orch -p {stack} logs --since {hours}h {service}"));
    }
    if let Some(disk) = problems.iter().find(|it| it.kind == "disk-low") {
        return Some(disk.hint.clone());
    }
    // Its message says whether a rollback helps: the errors may be a stranger's, or those of another service.
    if problems.iter().any(|it| it.kind == "server-errors") && failure.is_none() {
        return Some(format!("orch -p {stack} logs --since 1h"));
    }
    let is_broken = failure.is_some() || tasks.iter().any(|task| task.status.health == Health::Unhealthy);
    if is_broken && release.is_some_and(|it| it.is_suspect) {
        return Some(format!("orch -p {stack} rollback"));
    }
    let command = if failure.is_some_and(|it| it.exit_cause == ExitCause::OutOfMemory) { "stats" } else { "logs" };
    is_broken.then(|| {
        format!("orch -p {stack} {command} --since {}h {service}", hours_before(failed_at.unwrap_or(now), now))
    })
}

/// The hours from a while before a time until now.
fn hours_before(time: u64, now: u64) -> u64 {
    (now.saturating_sub(time) + 1_800_000).div_ceil(3_600_000)
}

/// The step for a task that does not run for a reason outside of its program.
fn step_of_task(view: &StackView, task: &TaskView, container: &Container) -> Option<String> {
    let stack = &view.name;
    let lacks_node = task.is_unreachable || task.node.is_empty();
    let mut volumes = view.volumes.iter().filter(|volume| volume.users.contains(&task.container_name));
    let is_running = task.status.state == TaskState::Running && !task.is_unreachable;
    if !is_running && volumes.any(|volume| !volume.problem.is_empty() || task.is_unreachable) {
        return Some("orch volume ls".to_owned());
    }
    if let Some(wait) = task.waiting_on.iter().find(|wait| wait.kind == "dependency") {
        return Some(format!("orch -p {stack} why {}", wait.on));
    }
    if lacks_node {
        return Some("orch node ls".to_owned());
    }
    let went_down = matches!(container.exit_cause, ExitCause::HostRestart | ExitCause::Lost);
    let stays_down = task.status.state == TaskState::Exited && (went_down || task.desired == DesiredTask::Stopped);
    let is_run = view.services.iter().any(|it| it.name == task.service && it.job.is_some());
    (stays_down && !is_run).then(|| format!("orch -p {stack} start {}", task.service))
}

#[cfg(test)]
mod tests {
    use orch_api::control::VolumeView;
    use orch_api::release::ReleaseView;

    use super::*;

    const HOUR: u64 = 3_600_000;

    fn explanation(container: Container, problems: &[(&str, &str, &str)]) -> Explanation {
        let problem = |(kind, stack, hint): &(&str, &str, &str)| ProblemView {
            kind: (*kind).to_owned(),
            stack: (*stack).to_owned(),
            hint: (*hint).to_owned(),
            ..ProblemView::default()
        };
        Explanation {
            stack: "shop".to_owned(),
            service: "db".to_owned(),
            problems: problems.iter().map(problem).collect(),
            containers: vec![container],
            ..Explanation::default()
        }
    }

    fn task() -> TaskView {
        TaskView {
            service: "db".to_owned(),
            container_name: "db-1".to_owned(),
            node: "n1".to_owned(),
            ..TaskView::default()
        }
    }

    fn failed(finished_at: u64) -> Container {
        Container { has_failed: true, finished_at: Some(finished_at), ..Container::default() }
    }

    #[test]
    fn next_step_is_never_that_of_an_unrelated_problem() {
        let volume = VolumeView { users: vec!["db-1".to_owned()], ..VolumeView::default() };
        let view = StackView { name: "shop".to_owned(), volumes: vec![volume], ..StackView::default() };
        let next = |container, problems: &[_], task: TaskView| {
            next_step(&explanation(container, problems), &view, &[&task], 0)
        };
        let quorum = ("quorum-at-risk", "", "orch node add --help");
        let disk = ("disk-low", "", "orch system prune");
        let own = ("job-failed", "shop", "orch -p shop why db");
        assert_eq!(next(Container::default(), &[quorum, disk], task()), None);
        assert_eq!(
            next(Container::default(), &[quorum], TaskView { is_unreachable: true, ..task() }).unwrap(),
            "orch volume ls"
        );
        assert_eq!(next(failed(0), &[quorum, own, disk], task()).unwrap(), "orch system prune");
        assert_eq!(next(failed(0), &[quorum, own], task()).unwrap(), "orch -p shop logs --since 1h db");
    }

    #[test]
    fn full_disk_concerns_the_services_of_its_node() {
        let problem = ProblemView { kind: "disk-low".to_owned(), object: "host1".to_owned(), ..ProblemView::default() };
        let on = |hostname: &str| {
            concerns(&problem, &ServiceView::default(), &[&TaskView { hostname: hostname.to_owned(), ..task() }])
        };
        assert_eq!(["host1", "", "host2"].map(on), [true, true, false]);
    }

    #[test]
    fn only_the_present_release_shortly_before_a_failure_is_suspect() {
        let made = |number, hour: u64, change: &str| ReleaseView {
            number,
            created_at: format!("1970-01-01T{hour:02}:00:00Z"),
            changes: vec![change.to_owned()],
            ..ReleaseView::default()
        };
        let mut list = ReleaseList { rollback: Some(1), ..ReleaseList::default() };
        list.releases = vec![made(2, 2, "db: image"), made(1, 0, "db, web: new")];
        let found = |list: &ReleaseList, hour| {
            release(&explanation(failed(hour * HOUR), &[]), list, 23 * HOUR).map(|it| (it.number, it.is_suspect))
        };
        assert_eq!([1, 3, 20].map(|hour| found(&list, hour)), [Some((1, false)), Some((2, true)), Some((2, false))]);
        list.releases.insert(0, made(3, 3, "web: image"));
        assert_eq!(found(&list, 4), Some((2, false)), "a rollback would take back another change");
    }

    #[test]
    fn published_port_needs_a_listener_beyond_loopback() {
        let port = PortAssignment { host_ip: None, host_ports: (80, 80), target: 8000, protocol: "tcp".to_owned() };
        let dead = |listener: &str| dead_ports(std::slice::from_ref(&port), &[listener.parse().unwrap()]).concat();
        assert_eq!([dead("0.0.0.0:8000"), dead("[::]:8000")], ["", ""]);
        assert_eq!(
            dead("[::1]:8000"),
            "its program listens only on [::1]:8000, and a published port needs 0.0.0.0:8000"
        );
        assert_eq!(dead("0.0.0.0:80"), "nothing listens on its port 8000; its program listens on 0.0.0.0:80");
    }
}
