//! What a command has promised by its success.

use super::intent::{End, Intent, Outcome};
use super::observation::{Container, Observation, text};

/// Whether a command cannot undo the work of another one, so that the goal of that one still holds after the step.
pub(super) fn is_harmless(intent: &Intent, to: &Intent) -> bool {
    match intent.command.as_str() {
        "plan" | "volume prune" | "network prune" | "image prune" | "image rm" | "snapshot push" => true,
        "container prune" | "system prune" => {
            !matches!(to.command.as_str(), "container stop" | "container kill" | "container create")
        }
        _ => false,
    }
}

/// The services that `up` is to start.
fn started_by(intent: &Intent) -> impl Iterator<Item = &'static str> {
    let servers = intent.file.iter().flat_map(|file| file.servers());
    servers.filter(|service| intent.selects(service) && !intent.has(&format!("--scale {service}=0")))
}

/// Checks what must have held at some moment of the step, whatever another command has done.
pub(super) fn check_moment(outcome: &Outcome, before: &Observation, after: &Observation) -> Result<(), String> {
    let intent = &outcome.intent;
    if intent.command != "up" || outcome.end != End::Succeeded {
        return Ok(());
    }
    for service in started_by(intent) {
        let events = || after.events_of(&intent.stack, service);
        let was = |wanted: &dyn Fn(&Container) -> bool| {
            before.replicas(&intent.stack, service).chain(after.replicas(&intent.stack, service)).any(wanted)
        };
        if !was(&Container::runs) && !events().any(|it| matches!(text(it, "action"), "start" | "restart")) {
            return Err(format!("service {service} has never started"));
        }
        let has_check = service == "db" && (intent.has_feature("slow") || intent.has_feature("unhealthy"));
        // `--no-recreate` may keep a container without the check.
        if intent.has("--wait")
            && has_check
            && !was(&|it| it.runs() && matches!(it.get("health"), "healthy" | "none"))
            && !events().any(|it| it["attributes"]["health"] == "healthy")
        {
            return Err(format!("service {service} has never been healthy"));
        }
    }
    Ok(())
}

/// Whether a user has kept this very container from running, while the database ran. A rollback that does not change it leaves it so.
fn was_stopped_beside_database(container: &Container, stack: &str, before: &Observation) -> bool {
    let task = before.tasks.iter().find(|it| it["status"]["container"] == container.get("id"));
    task.is_some_and(|it| matches!(text(it, "desired"), "stopped" | "created"))
        && before.replicas(stack, "db").any(Container::runs)
}

/// Checks what must hold after the step, if no other command has interfered.
pub(super) fn check_end(outcome: &Outcome, before: &Observation, after: &Observation) -> Result<(), String> {
    let (intent, stack) = (&outcome.intent, outcome.intent.stack.as_str());
    let is_done = outcome.end == End::Succeeded;
    let operand = intent.operands.first().map_or("", String::as_str);
    let servers = || {
        ["db", "web"].into_iter().filter(|it| {
            (intent.command == "rollback" || intent.selects(it)) && !(*it == "web" && intent.has_feature("no-web"))
        })
    };
    let mut selected = servers().flat_map(|service| after.replicas(stack, service));
    // The web service of a failed version exits by itself.
    let has_started = |it: &Container| it.runs() || it.view["exit_code"] == 1;
    // It is the last of the orphans that the API's `down` names.
    let is_kept = outcome.warns_of("are kept: ") && outcome.warns_of("web; --remove-orphans");
    let is_reached = match intent.command.as_str() {
        _ if intent.has_feature("nmae") => true,
        "up" if is_done && !intent.has("--exit-code-from") => {
            started_by(intent).all(|service| after.replicas(stack, service).any(has_started))
        }
        "rollback" if is_done => selected.all(|it| it.runs() || was_stopped_beside_database(it, stack, before)),
        "start" | "restart" if is_done => selected.all(has_started),
        "stop" | "kill" => selected.all(|it| !it.runs()),
        "down" => selected.all(|it| it.get("service") == "web" && is_kept),
        "rm" if intent.has("-s") => selected.next().is_none(),
        "container run" if intent.has("-d") => {
            after.containers.iter().any(|it| intent.has(&format!("--name {}", it.get("name"))) && it.runs())
        }
        "container start" | "container restart" if is_done => after.container(operand).is_some_and(has_started),
        "container stop" | "container kill" => after.container(operand).is_none_or(|it| !it.runs()),
        "container rm" => after.container(operand).is_none(),
        "volume rm" if is_done && !intent.has("--node") => !after.volumes_on_disk.contains(operand),
        "snapshot create" => after.snapshots.iter().any(|it| it["name"] == operand),
        _ => true,
    };
    if is_reached { Ok(()) } else { Err("its goal does not hold".to_owned()) }
}
