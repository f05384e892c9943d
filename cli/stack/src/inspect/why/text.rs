//! The answer of `why` as text, for the command and the web UI.

use orch_api::history::ExitCause;
use orch_console::cells::{ago, milliseconds};
use orch_console::printer::inert;

use super::story::Release;
use super::{Container, Explanation};

impl Explanation {
    /// Its lines, without control characters.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = vec![self.headline()];
        lines.extend(self.problems.iter().map(|problem| format!("{}: {}", problem.kind, problem.message)));
        // The line of a dead port says the same about a socket on loopback.
        let is_said = self.problems.iter().any(|problem| problem.message.contains(&self.cause))
            || self.cause_view.first_service == self.service && self.containers.iter().any(|one| !one.ports.is_empty());
        if self.cause_view.is_hidden && !is_said {
            lines.push(format!("cause: {}", self.cause));
        }
        if !self.unreachable.is_empty() {
            let others = self.unreachable.join(", ");
            lines.push(format!("networks: {}; it shares none with {others}", self.networks.join(", ")));
        }
        for container in &self.containers {
            lines.push(String::new());
            add_container(container, &mut lines);
        }
        if self.further > 0 {
            lines.push(String::new());
            lines.push(format!(
                "{} more containers are not well; `orch -p {} ps -a` lists them",
                self.further, self.stack
            ));
        }
        // The first release has changed nothing, and no release has the code of a working copy.
        if let Some(release) = self.release.as_ref().filter(|release| release.number > 1 && !self.is_working_copy) {
            lines.push(String::new());
            lines.push(self.release_line(release));
        }
        if !self.next.is_empty() {
            lines.push(String::new());
            lines.push(format!("next: {}", orch_console::next_step::alone(&self.next)));
        }
        lines.iter().map(|line| inert(line)).collect()
    }

    fn headline(&self) -> String {
        let Self { stack, service, ready, desired, .. } = self;
        let count = if self.completes { String::new() } else { format!(": {ready} of {desired} replicas ready") };
        let verdict = if self.containers.iter().any(|it| !it.ports.is_empty()) {
            "; a published port does not answer"
        } else if self.has_trouble() || !self.problems.is_empty() {
            ""
        } else if self.last_failure().is_some() {
            "; it has failed before"
        } else {
            "; no problems"
        };
        format!("service {service} of stack {stack}{count}{verdict}")
    }

    fn release_line(&self, release: &Release) -> String {
        let title = if self.last_failure().is_some() { "release before the exit" } else { "last release" };
        let kind = if release.is_rollback { ", a rollback" } else { "" };
        let by = if release.initiator.is_empty() { String::new() } else { format!(" by {}", release.initiator) };
        let when = ago(milliseconds(&release.created_at));
        format!("{title}: {}{kind}, {when}{by}: {}", release.number, release.changes.join(", "))
    }
}

fn add_container(container: &Container, lines: &mut Vec<String>) {
    let node = if container.node.is_empty() { String::new() } else { format!(" on {}", container.node) };
    let restarts = match container.restarts {
        0 => String::new(),
        1 => ", restarted once".to_owned(),
        count => format!(", restarted {count} times"),
    };
    lines.push(format!("{}{node}: {}{restarts}", container.name, container.state));
    let exit = match container.finished_at {
        // The kernel has killed a child, and the container goes on.
        None if container.exit_cause == ExitCause::OutOfMemory && container.restarts == 0 => "a process".to_owned(),
        None => "last exit".to_owned(),
        // A host without power records no time.
        time if container.exit_cause == ExitCause::HostRestart => format!("last exit, noticed {}", ago(time)),
        time => format!("last exit, {}", ago(time)),
    };
    let mut facts = vec![
        (exit.as_str(), &container.last_exit),
        ("error", &container.error),
        ("orch cannot start the health check, so the check does not count", &container.check_error),
    ];
    facts.extend(container.ports.iter().map(|text| ("port", text)));
    facts.extend(container.waiting_on.iter().map(|text| ("waits for", text)));
    facts.extend(container.nodes.iter().map(|text| ("not on", text)));
    lines.extend(facts.iter().filter(|(_, text)| !text.is_empty()).map(|(title, text)| format!("  {title}: {text}")));
    if container.lacks_restart_policy {
        lines.push(
            "  not restarted: `deploy.restart_policy: {condition: any}` restarts a container that hangs".to_owned(),
        );
    }

    let health: Vec<String> = container.health_output.lines().map(orch_api::excerpt::line).collect();
    add_block("output of the health check", &health, lines);
    add_block("last log lines before the exit", &container.log_before_exit, lines);
    let title = if container.log_before_exit.is_empty() { "last log lines" } else { "log lines since" };
    add_block(title, without_overlap(&container.log_before_exit, &container.log), lines);
}

/// The later lines of a log without those at their beginning with which the earlier lines end.
fn without_overlap<'l>(earlier: &[String], later: &'l [String]) -> &'l [String] {
    let overlap = (0..=later.len()).rfind(|count| earlier.ends_with(&later[..*count]));
    &later[overlap.unwrap_or(0)..]
}

fn add_block(title: &str, block: &[String], lines: &mut Vec<String>) {
    if !block.is_empty() {
        lines.push(format!("  {title}:"));
        lines.extend(block.iter().map(|line| format!("  | {line}")));
    }
}
