//! Compares the problems that `status` lists with what the hosts have.

use std::time::Duration;

use serde_json::Value;

use super::observation::{Observation, text};
use crate::host::Host;
use crate::machine::Place;
use crate::wait::{WAIT_TIMEOUT, until};

/// How long `status` may be silent about a service that does not answer.
pub(super) const GRACE: Duration = Duration::from_secs(60);

/// Whether a task belongs to a service, or to a run of it.
fn is_of(task: &Value, stack: &str, service: &str) -> bool {
    task["stack"] == stack && task["one_off"] != true && text(task, "service").starts_with(service)
}

/// Whether a task that is to run does its work and has never failed, by its container on the host.
fn is_well(hosts: &Observation, task: &Value) -> bool {
    let container = hosts.containers.iter().find(|it| it.view["id"] == task["status"]["container"]);
    let works = container.is_some_and(|it| match it.get("state") {
        "running" => matches!(it.get("health"), "healthy" | "none" | "") && task["status"]["restarts"] == 0,
        state => state == "exited" && it.view["exit_code"] == 0,
    });
    task["desired"] != "running" || works && task["blocked"] == ""
}

/// `status` names no service that answers, and is not silent about one that has failed for good or about a backup that is not current.
pub(super) fn check(hosts: &Observation) -> Result<(), String> {
    // A released executable has no list.
    let Some(problems) = &hosts.problems else { return Ok(()) };
    for problem in problems.iter().filter(|it| !text(it, "message").contains("cannot be reached")) {
        let stack = text(problem, "stack");
        let has_failed = |service: &str| {
            let is_paused = |it: &Value| {
                it["stack"] == stack && it["name"] == service && text(it, "update_status").ends_with("paused")
            };
            let has_failed_run = |it: &Value| {
                it["stack"] == stack && it["job"]["run"]["job"] == service && it["job"]["run"]["exit_code"] != 0
            };
            hosts.services.iter().any(|it| is_paused(it) || has_failed_run(it))
                || hosts.tasks.iter().any(|task| is_of(task, stack, service) && !is_well(hosts, task))
        };
        let services = Vec::from_iter(problem["services"].as_array().into_iter().flatten().filter_map(Value::as_str));
        // `announcement` judges the consequences.
        let is_of_health = !matches!(text(problem, "kind"), "certificate" | "consequence");
        if is_of_health && !services.is_empty() && !services.iter().copied().any(has_failed) {
            return Err(format!("{services:?} are well, and status says: {}", problem["message"]));
        }
    }
    let is_named = |stack: &Value, wanted: &dyn Fn(&Value) -> bool| {
        problems.iter().any(|it| it["stack"] == *stack && it["kind"] != "consequence" && wanted(it))
    };
    for task in
        hosts.tasks.iter().filter(|it| it["desired"] == "running" && it["one_off"] != true && it["again"] != true)
    {
        let is_server = matches!(text(task, "service"), "web" | "db");
        let has_exited = task["status"]["state"] == "exited" && task["status"]["exit_code"] != 0;
        let is_replaced = hosts.has_waiting_replacement(text(task, "stack"), text(task, "service"));
        let names_it = |it: &Value| it["services"].as_array().is_some_and(|all| all.contains(&task["service"]));
        if is_server
            && has_exited
            && !is_replaced
            && !hosts.expires(text(task, "stack"))
            && !is_named(&task["stack"], &names_it)
        {
            return Err(format!("{} has failed, and status does not name its service", task["container_name"]));
        }
    }
    let is_held =
        |stack: &&Value| stack["backup"]["missing"].to_string().contains('/') && stack["expires_at"].is_null();
    match hosts.stacks.iter().filter(is_held).find(|stack| !is_named(&stack["name"], &|it| it["kind"] == "backup")) {
        // The next backup may have come between the two reads.
        Some(stack) if stack["backup"]["problems"].to_string().contains("bind mount") => {
            Err(format!("the backups of {} lack a folder, and status is silent", stack["name"]))
        }
        _ => Ok(()),
    }
}

/// Whether the web service of a stack serves a page through `port-forward`.
fn serves(host: &Host, stack: &str) -> bool {
    let mut forward = host.start(&["port-forward", &format!("{stack}/web"), "0:80"]);
    until(WAIT_TIMEOUT, "port-forward listens or ends", || forward.ended() || forward.stdout().contains(" -> "));
    let address = forward.stdout().split(' ').next().and_then(|it| it.parse().ok());
    address.is_some_and(|address| host.inside(Place::Host, || crate::http::get(address, "/etc/passwd")).is_ok())
}

/// Requests the pages, runs `status`, and compares the two. They may disagree for the time of [`GRACE`].
pub(super) fn ask(host: &Host, hosts: &Observation) -> Result<(), String> {
    let Some(problems) = &hosts.problems else { return Ok(()) };
    let mut lacking = Vec::new();
    for stack in hosts.stacks.iter().map(|it| text(it, "name")).filter(|name| !hosts.expires(name)) {
        let is_wanted = |service: &str| {
            let mut tasks = hosts.tasks.iter().filter(|it| is_of(it, stack, service));
            // One that waits for other containers has ten minutes.
            tasks.any(|it| it["desired"] == "running" && it["waiting_on"].as_array().is_none_or(Vec::is_empty))
        };
        let runs = |service| {
            hosts.replicas(stack, service).any(|it| it.get("state") == "running" && it.get("health") != "unhealthy")
        };
        let has_page = serves(host, stack);
        if has_page != runs("web") {
            return Err(format!("web of {stack} runs: {}; port-forward gets its page: {has_page}", runs("web")));
        }
        // A release in progress has ten minutes, too.
        let present = hosts.releases.get(stack).and_then(|all| all.first());
        let is_deploying = hosts.is_updating() || present.is_some_and(|it| it["result"] == "deploying");
        let silent =
            [("web", has_page), ("db", runs("db"))].into_iter().filter(|(name, answers)| !answers && is_wanted(name));
        lacking.extend(silent.filter(|_| !is_deploying).map(|(name, _)| (stack, name)));
    }
    let status = host.orch(&["status"]);
    if (status.code == 0) != problems.is_empty() {
        return Err(format!("the API has {} problems, and {}", problems.len(), status.transcript()));
    }
    let is_silent = |stack: &str| problems.iter().all(|it| it["stack"] != stack || it["kind"] == "consequence");
    if let Some((stack, service)) = lacking.iter().find(|(stack, _)| is_silent(stack)) {
        return Err(format!("{service} of {stack} does not answer, and status is silent about that stack"));
    }
    // `check` judges the problems of services. All hosts are up, and no route has a certificate.
    let is_true = |it: &&Value| match text(it, "kind") {
        "node-down" | "quorum-at-risk" | "certificate" => false,
        "backup" => hosts.stacks.iter().any(|stack| stack["name"] == it["stack"] && stack["backup"].is_object()),
        _ => true,
    };
    problems.iter().find(|it| !is_true(it)).map_or(Ok(()), |it| Err(format!("status says: {}", it["message"])))
}
