//! The results of requests: each is set once, by what has happened, whatever a client has seen of it.

use std::collections::BTreeSet;
use std::sync::Arc;

use orch_core::{Availability, Awaited, Command, Prospect, Scale, State, UpOptions, UpdateNode};
use orch_spec::id::TaskId;
use orch_spec::request::{
    ActOptions, Action, Change, DownOptions, Effect, ExitRule, Exits, Goal, RequestResult, Services,
};
use orch_spec::task::{DesiredTask, TaskState, TaskStatus};

use crate::fleet::Fleet;
use crate::turbulence::Dice;
use crate::world::stack;

const SHOP: &str = "services:
  db: {image: db, healthcheck: {test: [CMD, ok]}, volumes: ['data:/d']}
  web: {image: 'web:1', depends_on: {db: {condition: service_healthy}}}
volumes: {data: {}}";

fn send(fleet: &mut Fleet, command: Command, goal: Goal) -> u64 {
    fleet.apply_with(command, Some(goal)).result.expect("it is accepted").tracked.expect("it has a record")
}

fn up_command(fleet: &Fleet, text: &str) -> Command {
    Command::ApplyStack(fleet.request(&Arc::new(stack("web", text)), UpOptions::default()))
}

fn up_without_orphans(fleet: &Fleet, text: &str) -> Command {
    let options = UpOptions { remove_orphans: true, ..UpOptions::default() };
    Command::ApplyStack(fleet.request(&Arc::new(stack("web", text)), options))
}

fn up(fleet: &mut Fleet, text: &str, goal: Goal) -> u64 {
    send(fleet, up_command(fleet, text), goal)
}

fn change(services: Services, effect: Effect) -> Command {
    Command::Change { stack: "web".to_owned(), change: Box::new(Change::new(services.into(), effect)) }
}

fn named(service: &str) -> Services {
    Services::Named([service.to_owned()].into())
}

fn act(fleet: &mut Fleet, action: Action, services: Services) -> u64 {
    send(fleet, change(services, Effect::Act(action, ActOptions::default())), action.goal())
}

fn down(fleet: &mut Fleet, volumes: bool) -> u64 {
    send(fleet, change(Services::All, Effect::Down(DownOptions { volumes, ..DownOptions::default() })), Goal::Removed)
}

fn rest(fleet: &mut Fleet) {
    fleet.settle();
    fleet.pass(20_000);
}

fn result(fleet: &Fleet, id: u64) -> String {
    match fleet.state.tracked[&id].result() {
        None => "open".to_owned(),
        Some(RequestResult::Reached { exit_code: None }) => "reached".to_owned(),
        Some(RequestResult::Reached { exit_code: Some(code) }) => format!("exit code {code}"),
        Some(RequestResult::Failed(faults)) => Vec::from_iter(faults.iter().map(|it| it.text.as_str())).join("; "),
        Some(RequestResult::Superseded { by, fault, .. }) => format!("{} (+{})", fault.text, by - id),
    }
}

fn running_shop() -> Fleet {
    let mut fleet = Fleet::new(2);
    let id = up(&mut fleet, SHOP, Goal::Ready);
    rest(&mut fleet);
    assert_eq!(result(&fleet, id), "reached");
    fleet
}

#[test]
fn container_without_a_health_check_is_ready_after_some_uptime() {
    let mut fleet = Fleet::new(1);
    let (started, ready) = (up(&mut fleet, SHOP, Goal::Started), up(&mut fleet, SHOP, Goal::Ready));
    fleet.settle();
    assert_eq!([result(&fleet, started), result(&fleet, ready)], ["reached", "open"]);
    fleet.pass(300);
    assert_eq!(result(&fleet, ready), "reached");
}

#[test]
fn clock_of_a_node_that_is_ahead_does_not_prolong_the_wait() {
    let mut fleet = Fleet::new(1);
    up(&mut fleet, SHOP, Goal::Started);
    fleet.settle();
    let mut status = fleet.tasks("web")[0].status.clone();
    status.started_at = Some(fleet.clock + 3_600_000);
    fleet
        .hosts
        .values_mut()
        .for_each(|host| drop(host.containers.insert(status.task.clone(), ("web".into(), status.clone()))));
    fleet.settle();
    let id = up(&mut fleet, SHOP, Goal::Ready);
    fleet.pass(400);
    assert_eq!(result(&fleet, id), "reached");
}

#[test]
fn container_whose_restart_is_blocked_has_not_ended() {
    let fleet = running_shop();
    let mut stored = serde_json::to_value(fleet.tasks("web")[0]).expect("a task serialises");
    stored["blocked"] = "db is stopped".into();
    let mut task: orch_core::Task = serde_json::from_value(stored).expect("a task deserialises");
    assert!(!fleet.state.prospect(&task).has_ended(), "`stop` would succeed while it runs");
    task.status.state = TaskState::Exited;
    assert!(fleet.state.prospect(&task).has_ended());
}

#[test]
fn failures_name_their_containers() {
    let mut fleet = Fleet::new(1);
    fleet.sick.insert("db".to_owned());
    let id = up(&mut fleet, SHOP, Goal::Ready);
    rest(&mut fleet);
    assert_eq!(
        result(&fleet, id),
        "container web-db-1 is unhealthy; \
         container web-web-1 cannot start: dependency failed to start: container web-db-1 is unhealthy"
    );
    for (code, expected) in [(0, "reached"), (3, "container web-once-1 exited (3)")] {
        let mut fleet = Fleet::new(1);
        fleet.ends.insert("once".to_owned(), code);
        let id = up(&mut fleet, "services: {once: {image: once, restart: 'no'}}", Goal::Ready);
        rest(&mut fleet);
        assert_eq!(result(&fleet, id), expected);
    }
}

fn report_status(fleet: &mut Fleet, service: &str, change: impl FnOnce(&mut TaskStatus)) {
    let task = &fleet.tasks(service)[0];
    let mut status = TaskStatus { task: task.id.clone(), ..task.status.clone() };
    change(&mut status);
    fleet.report(&"n1".into(), orch_assignment::NodeReport::Tasks(vec![status]));
}

fn crash_at(fleet: &mut Fleet, service: &str, time: u64) {
    report_status(fleet, service, |status| {
        (status.state, status.exit_code, status.oom_killed) = (TaskState::Restarting, Some(137), true);
        (status.started_at, status.finished_at, status.restarts) = (Some(time - 10), Some(time), 5);
    });
}

const BEHIND_A_CRASH: &str = "services:
  db: {image: db, restart: always, healthcheck: {test: [CMD, ok]}}
  web: {image: web, depends_on: {db: {condition: service_healthy}}}
  proxy: {image: proxy, depends_on: [web]}";
const CRASH_LOOP: &str = "container web-db-1 is in a crash loop: exited (137, out of memory), restarted 5 times";

#[test]
fn crash_loop_of_a_dependency_ends_the_wait_for_its_dependents() {
    for goal in [Goal::Started, Goal::Ready] {
        let mut fleet = Fleet::new(1);
        let id = up(&mut fleet, BEHIND_A_CRASH, goal);
        crash_at(&mut fleet, "db", 1000);
        assert_eq!(result(&fleet, id), CRASH_LOOP);
    }
}

#[test]
fn crashing_dependency_gets_time_while_another_service_starts() {
    let mut fleet = Fleet::new(1);
    let id = up(&mut fleet, &format!("{BEHIND_A_CRASH}\n  store: {{image: store}}"), Goal::Started);
    report_status(&mut fleet, "store", |status| (status.state, status.started_at) = (TaskState::Running, Some(500)));

    crash_at(&mut fleet, "db", 30_000);
    assert_eq!(result(&fleet, id), "open");
    crash_at(&mut fleet, "db", 31_000);
    assert_eq!(result(&fleet, id), CRASH_LOOP);
}

#[test]
fn crash_loop_fails_the_request_unless_other_tasks_are_starting() {
    let mut fleet = Fleet::new(1);
    let id = up(&mut fleet, "services: {db: {image: db}, web: {image: web, restart: always}}", Goal::Ready);
    let mut status = fleet.tasks("web")[0].status.clone();
    status.task = fleet.tasks("web")[0].id.clone();
    (status.state, status.exit_code, status.restarts) = (TaskState::Restarting, Some(3), 5);
    let report = orch_assignment::NodeReport::Tasks;
    fleet.report(&"n1".into(), report(vec![status.clone()]));
    assert_eq!(result(&fleet, id), "open", "it may need the database");
    status.task = fleet.tasks("db")[0].id.clone();
    (status.state, status.exit_code, status.restarts) = (TaskState::Running, None, 0);
    fleet.report(&"n1".into(), report(vec![status]));
    assert_eq!(result(&fleet, id), "container web-web-1 is in a crash loop: exited (3), restarted 5 times");
}

#[test]
fn update_is_judged_by_its_end() {
    let rolling = |image| {
        format!("services: {{web: {{image: {image}, deploy: {{update_config: {{failure_action: rollback}}}}}}}}")
    };
    let mut fleet = Fleet::new(1);
    fleet.broken.insert("broken".to_owned(), 1);
    up(&mut fleet, &rolling("good"), Goal::Started);
    rest(&mut fleet);
    let id = up(&mut fleet, &rolling("broken"), Goal::Started);
    rest(&mut fleet);
    assert!(result(&fleet, id).starts_with("the update of service web was rolled back: "), "{}", result(&fleet, id));
    let wait = |since| change(named("web"), Effect::Wait { since });
    let (later, own) = (send(&mut fleet, wait(None), Goal::Ready), send(&mut fleet, wait(Some(id)), Goal::Ready));
    assert_eq!([result(&fleet, later), result(&fleet, own)], ["reached".to_owned(), result(&fleet, id)]);
}

#[test]
fn contrary_request_supersedes_and_the_same_one_does_not() {
    let stop = |fleet: &mut Fleet| act(fleet, Action::Stop, named("web"));
    let other_version = |fleet: &mut Fleet| up(fleet, &SHOP.replace("web:1", "web:2"), Goal::Ready);
    type Later<'a> = &'a dyn Fn(&mut Fleet) -> u64;
    let laters: [(Later, &str); 5] = [
        (&|fleet| up(fleet, SHOP, Goal::Ready), "reached"),
        (&|fleet| act(fleet, Action::Restart, Services::All), "reached"),
        (&stop, "service web was stopped by another command (+1)"),
        (&|fleet| down(fleet, false), "service db was removed by another command (+1)"),
        (&other_version, "service web was changed by another command (+1)"),
    ];
    for (later, expected) in laters {
        let mut fleet = Fleet::new(1);
        let (first, second) = (up(&mut fleet, SHOP, Goal::Ready), later(&mut fleet));
        rest(&mut fleet);
        assert_eq!([result(&fleet, first), result(&fleet, second)], [expected, "reached"]);
    }
    let mut fleet = running_shop();
    let (first, second) = (stop(&mut fleet), act(&mut fleet, Action::Start, named("web")));
    rest(&mut fleet);
    assert_eq!(
        [result(&fleet, first), result(&fleet, second)],
        ["service web was started by another command (+1)", "reached"]
    );
}

#[test]
fn result_outlives_what_happens_next() {
    let mut fleet = running_shop();
    let removal = down(&mut fleet, true);
    rest(&mut fleet);
    assert!(fleet.state.volumes.is_empty());
    up(&mut fleet, SHOP, Goal::Ready);
    assert_eq!(result(&fleet, removal), "reached");
    fleet.pass(600_000);
    up(&mut fleet, SHOP, Goal::Ready);
    assert!(!fleet.state.tracked.contains_key(&removal), "it is kept for ten minutes");
}

#[test]
fn task_that_waits_for_one_that_never_runs_fails_its_request() {
    let mut fleet = running_shop();
    act(&mut fleet, Action::Stop, named("db"));
    rest(&mut fleet);
    let options = UpOptions { services: vec!["web".to_owned()], ..UpOptions::default() };
    let spec = Arc::new(stack("web", SHOP));
    let service = Arc::new(spec.services["web"].clone());
    let update = orch_core::UpdateService {
        stack: "web".to_owned(),
        service: "web".to_owned(),
        spec: service,
        image_id: String::new(),
        replicas: None,
        force: true,
    };
    let id = send(&mut fleet, Command::UpdateService(update), Goal::Ready);
    fleet.settle();
    assert!(
        result(&fleet, id).ends_with("dependency failed to start: container web-db-1 is stopped"),
        "{}",
        result(&fleet, id)
    );
    let id = send(&mut fleet, Command::ApplyStack(Fleet::new(0).request(&spec, options)), Goal::Ready);
    rest(&mut fleet);
    assert_eq!(result(&fleet, id), "reached", "it starts with its dependency");
}

#[test]
fn start_fails_at_once_if_only_a_drained_node_has_the_data() {
    let mut fleet = running_shop();
    let node = fleet.tasks("db")[0].node.clone().expect("it runs");
    let drain = UpdateNode { node, availability: Some(Availability::Drain), ..UpdateNode::default() };
    assert!(fleet.apply(Command::UpdateNode(drain)).result.is_ok());
    rest(&mut fleet);
    let id = up(&mut fleet, SHOP, Goal::Started);
    assert!(result(&fleet, id).contains("cannot start: no suitable node"), "{}", result(&fleet, id));
}

#[test]
fn exit_code_is_kept_although_its_container_is_removed() {
    let file = "services: {db: {image: db}, test: {image: test, restart: 'no'}}";
    let goal =
        || Goal::Exited(ExitRule { from: Some("test".to_owned()), ends_on: Exits::Failures, ..ExitRule::default() });
    let mut fleet = Fleet::new(1);
    fleet.ends.insert("test".to_owned(), 7);
    let id = up(&mut fleet, file, goal());
    fleet.settle();
    down(&mut fleet, false);
    fleet.settle();
    assert_eq!(result(&fleet, id), "exit code 7");

    fleet.ends.clear();
    let id = up(&mut fleet, file, goal());
    fleet.settle();
    down(&mut fleet, false);
    assert!(result(&fleet, id).starts_with("service test was removed before its exit code was known"));
}

#[test]
fn removal_of_a_container_that_has_completed_undoes_nothing() {
    let file = "services: {once: {image: once, restart: 'no'}, web: {image: web}}";
    for goal in [Goal::Ready, Goal::Exited(ExitRule { ends_on: Exits::Failures, ..ExitRule::default() })] {
        let mut fleet = Fleet::new(1);
        fleet.ends.insert("once".to_owned(), 0);
        let id = up(&mut fleet, file, goal);
        fleet.settle();
        act(&mut fleet, Action::Remove, Services::All);
        fleet.settle();
        assert_eq!((fleet.tasks("once").len(), result(&fleet, id)), (0, "open".to_owned()));
    }
}

#[test]
fn up_waits_for_the_orphans_that_it_removes() {
    let mut fleet = running_shop();
    let file = SHOP.lines().filter(|line| !line.contains("web:")).collect::<Vec<_>>().join("\n");
    let command = up_without_orphans(&fleet, &file);
    let id = send(&mut fleet, command, Goal::Started);
    assert_eq!(result(&fleet, id), "open");
    fleet.settle();
    assert_eq!(result(&fleet, id), "reached");
}

#[test]
fn request_does_not_wait_for_the_task_of_a_global_service_on_a_lost_node() {
    let mut fleet = Fleet::new(2);
    up(&mut fleet, "services: {web: {image: web, deploy: {mode: global}}}", Goal::Started);
    rest(&mut fleet);
    fleet.hosts.get_mut(&"n2".into()).expect("it has joined").linked = false;
    fleet.observe("n2", orch_core::NodeState::Down);
    // For so long, an unavailable replica delays the restart of the others.
    fleet.pass(600_000);
    for action in [Action::Restart, Action::Stop, Action::Start] {
        let id = act(&mut fleet, action, Services::All);
        rest(&mut fleet);
        assert_eq!(result(&fleet, id), "reached", "{action:?}");
    }
}

#[test]
fn restart_in_turn_fails_when_a_replica_is_in_a_crash_loop() {
    let mut fleet = Fleet::new(1);
    up(&mut fleet, "services: {web: {image: web, restart: always, deploy: {replicas: 2}}}", Goal::Ready);
    rest(&mut fleet);
    let id = act(&mut fleet, Action::Restart, Services::All);
    let is_due = |task: &&orch_core::Task| task.assigned_generation() == task.desired_generation();
    while !fleet.tasks("web").iter().any(is_due) {
        assert!(fleet.advance(), "one replica is restarted");
    }
    let first = fleet.tasks("web").into_iter().find(is_due).expect("it was found").clone();
    let mut status = first.status.clone();
    (status.task, status.restart_generation) = (first.id.clone(), first.desired_generation());
    (status.state, status.exit_code, status.restarts) = (TaskState::Restarting, Some(3), 5);
    fleet.report(&"n1".into(), orch_assignment::NodeReport::Tasks(vec![status]));
    assert_eq!(result(&fleet, id), "container web-web-1 is in a crash loop: exited (3), restarted 5 times");
}

#[test]
fn restart_that_has_failed_does_not_happen_later() {
    let mut fleet = running_shop();
    let started = |fleet: &Fleet| fleet.tasks("web")[0].status.started_at;
    let first_start = started(&fleet);
    fleet.sick.insert("db".to_owned());
    let id = act(&mut fleet, Action::Restart, Services::All);
    rest(&mut fleet);
    assert!(result(&fleet, id).ends_with("container web-db-1 is unhealthy"), "{}", result(&fleet, id));
    fleet.sick.clear();
    fleet.pass(600_000);
    act(&mut fleet, Action::Restart, named("db"));
    rest(&mut fleet);
    assert!(fleet.tasks("db")[0].is_ready());
    assert_eq!(started(&fleet), first_start);
}

#[test]
fn stop_names_a_node_that_is_down_after_the_other_containers_have_stopped() {
    let mut fleet = running_shop();
    let node = fleet.tasks("db")[0].node.clone().expect("it runs");
    fleet.hosts.get_mut(&node).expect("it has joined").linked = false;
    fleet.observe(&node.0, orch_core::NodeState::Down);
    let id = act(&mut fleet, Action::Stop, Services::All);
    rest(&mut fleet);
    let expected = format!("container web-db-1 is on host-{node}, which is down; the node does this when it returns");
    assert_eq!((result(&fleet, id), fleet.running("web").len()), (expected, 0));
}

#[test]
fn paused_container_is_not_ready() {
    let mut fleet = running_shop();
    act(&mut fleet, Action::Pause, named("web"));
    rest(&mut fleet);
    let id = up(&mut fleet, SHOP, Goal::Ready);
    rest(&mut fleet);
    assert_eq!(result(&fleet, id), "container web-web-1 is paused");
}

#[test]
fn service_without_a_container_gives_no_exit_code() {
    let mut fleet = Fleet::new(1);
    let rule = ExitRule { from: Some("test".to_owned()), ends_on: Exits::Failures, ..ExitRule::default() };
    let id = up(&mut fleet, "services: {test: {image: test, scale: 0}}", Goal::Exited(rule));
    assert_eq!(result(&fleet, id), "service test has no container that runs now, so it has no exit code");
}

#[test]
fn former_rules_keep_no_records() {
    let mut fleet = Fleet::with_rules(1, 26);
    let outcome = fleet.apply_with(up_command(&fleet, SHOP), Some(Goal::Ready));
    assert_eq!((outcome.result.expect("it is accepted").tracked, fleet.state.tracked.len()), (None, 0));
    assert!(fleet.apply(change(Services::All, Effect::Wait { since: None })).result.is_err());
}

/// What a user means by a goal, written without the judge.
fn holds(state: &State, services: &BTreeSet<String>, goal: &Goal) -> bool {
    let mut tasks = services.iter().flat_map(|name| state.service_tasks("web", name)).filter(|task| !task.one_off);
    match goal {
        Goal::Stopped => tasks.all(|task| !task.may_live()),
        Goal::Removed => tasks.all(|task| !task.is_retiring()),
        Goal::Ready => tasks.all(|task| task.is_ready() || !matches!(task.desired(), DesiredTask::Running)),
        _ => tasks.all(|task| task.was_started() || !matches!(task.desired(), DesiredTask::Running)),
    }
}

fn retiring(state: &State) -> BTreeSet<TaskId> {
    state.tasks.values().filter(|task| task.is_retiring()).map(|task| task.id.clone()).collect()
}

/// Every chain of waits ends: at rest, a request without a result waits for a node.
#[test]
fn every_request_ends_and_only_with_a_goal_that_holds() {
    let job = "\n  job: {image: job, deploy: {mode: replicated-job}, depends_on: [db]}\nvolumes";
    let joined = "\n  side: {image: side, network_mode: 'service:web'}\nvolumes";
    let files = [
        SHOP.to_owned(),
        SHOP.replace("\nvolumes", job),
        SHOP.replace("\nvolumes", joined),
        SHOP.replace("web:1", "broken"),
        SHOP.replace("'web:1'", "'web:2', deploy: {update_config: {order: start-first}}"),
    ];
    let mut seen = BTreeSet::new();
    for seed in 0..60 {
        let (mut dice, mut fleet) = (Dice(seed), Fleet::new(2));
        fleet.broken.insert("broken".to_owned(), 1);
        fleet.ends.insert("job".to_owned(), 0);
        let mut open: Vec<(u64, BTreeSet<String>, Vec<TaskId>, Goal)> = Vec::new();
        for _ in 0..60 {
            let service = ["db", "web", "job", "side"][dice.roll(4)];
            let services = if dice.roll(2) == 0 { Services::All } else { named(service) };
            let action = [Action::Start, Action::Stop, Action::Restart, Action::Kill, Action::Remove][dice.roll(5)];
            let start = if dice.roll(2) == 0 { Goal::Started } else { Goal::Ready };
            let scale = Scale {
                stack: "web".to_owned(),
                services: [(service.to_owned(), dice.roll(3) as u32)].into(),
                ..Scale::default()
            };
            let (command, goal) = match dice.roll(12) {
                0..=1 => (up_command(&fleet, &files[dice.roll(files.len())]), start),
                2 => (up_without_orphans(&fleet, &files[dice.roll(files.len())]), start),
                3..=5 => (change(services, Effect::Act(action, ActOptions::default())), action.goal()),
                6 => (change(services, Effect::Down(DownOptions::default())), Goal::Removed),
                7 => (Command::Scale(scale), start),
                8 => (Command::RollbackService { stack: "web".to_owned(), service: "web".to_owned() }, Goal::Ready),
                9 => (Command::RollbackStack { stack: "web".to_owned(), release: None }, Goal::Ready),
                _ => (Command::Tick, start),
            };
            let leaving = retiring(&fleet.state);
            let answer = fleet.apply_with(command, Some(goal.clone())).result.unwrap_or_default();
            let removed = Vec::from_iter(retiring(&fleet.state).difference(&leaving).cloned());
            open.extend(answer.tracked.zip(answer.targets).map(|(id, targets)| (id, targets.services, removed, goal)));
            for _ in 0..dice.roll(6) {
                // One agent sends one report of tasks at most, so the state is that in which a result was set.
                open.retain(|(id, services, removed, goal)| {
                    let Some(result) = fleet.state.tracked[id].result() else { return true };
                    let is_reached = matches!(result, RequestResult::Reached { .. });
                    assert!(
                        !is_reached || holds(&fleet.state, services, goal),
                        "seed {seed}: {goal:?} of {id} does not hold"
                    );
                    let stays = removed.iter().find(|id| fleet.state.tasks.contains_key(id));
                    assert!(!is_reached || stays.is_none(), "seed {seed}: {id} has not removed {stays:?}");
                    seen.insert(std::mem::discriminant(result) == std::mem::discriminant(&RequestResult::REACHED));
                    false
                });
                fleet.step_host(&["n1", "n2"][dice.roll(2)].into());
            }
            open.retain(|(id, ..)| fleet.state.tracked[id].result().is_none());
        }
        fleet.settle();
        fleet.pass(3_600_000);
        let state = &fleet.state;
        let needs_node = state.tasks.values().any(|task| state.prospect(task) == Prospect::Waits(Awaited::Node));
        let open: Vec<_> = state.tracked.iter().filter(|(_, request)| request.result().is_none()).collect();
        let waiting: Vec<_> = state
            .tasks
            .values()
            .map(|task| (&task.container_name, task.desired(), state.prospect(task), task.waits()))
            .collect();
        assert!(open.is_empty() || needs_node, "seed {seed}: {open:?} wait for {waiting:?}");
    }
    assert_eq!(seen.len(), 2, "requests have succeeded and failed");
}

#[test]
fn requests_say_that_a_global_service_is_out_of_reach() {
    let mut fleet = Fleet::new(2);
    let text =
        "services: {web: {image: web, deploy: {mode: global, placement: {constraints: ['node.hostname==host-n2']}}}}";
    crate::cluster::up(&mut fleet, text);
    fleet.hosts.get_mut(&"n2".into()).expect("it has joined").linked = false;
    fleet.observe("n2", orch_core::NodeState::Down);
    let id = up(&mut fleet, text, Goal::Ready);
    assert!(result(&fleet, id).contains("only on nodes that are down"), "{}", result(&fleet, id));
    let answer = fleet.apply(change(Services::All, Effect::Down(DownOptions::default()))).result.expect("it exists");
    assert_eq!(answer.warnings, ["node host-n2 is down: its containers may keep running as they are until it returns"]);
}

#[test]
fn tool_whose_start_has_failed_does_not_run_when_its_dependency_recovers() {
    let (mut fleet, mut spec) = (Fleet::new(1), stack("web", SHOP));
    spec.services.get_mut("web").expect("the file has it").profiles = ["tools".to_owned()].into();
    fleet.sick.insert("db".to_owned());
    let command = Command::ApplyStack(fleet.request(&Arc::new(spec), UpOptions::default()));
    send(&mut fleet, command.clone(), Goal::Started);
    rest(&mut fleet);
    assert!(matches!(fleet.state.releases["web"].kept[0].result, orch_core::ReleaseResult::Failed(_)));
    fleet.sick.clear();
    act(&mut fleet, Action::Restart, named("db"));
    rest(&mut fleet);
    assert_eq!(fleet.running("web"), []);
    send(&mut fleet, command, Goal::Started);
    rest(&mut fleet);
    assert_eq!(fleet.running("web").len(), 1);
}

#[test]
fn restart_leaves_a_run_that_could_not_start() {
    let mut fleet = Fleet::new(1);
    let text = "services: {db: {image: db}, bill: {image: bill, depends_on: [db], deploy: {mode: replicated-job}, x-schedule: '@daily'}}";
    crate::cluster::up(&mut fleet, text);
    act(&mut fleet, Action::Stop, Services::All);
    rest(&mut fleet);
    let run = orch_core::StartRun { stack: "web".to_owned(), job: "bill".to_owned(), scheduled_at: None };
    fleet.apply(Command::StartRun(run)).result.expect("it is a job");
    rest(&mut fleet);
    act(&mut fleet, Action::Restart, Services::All);
    rest(&mut fleet);
    assert_eq!(Vec::from_iter(fleet.state.tasks.values().filter(|it| it.was_started()).map(|it| &it.service)), ["db"]);
}

#[test]
fn stop_ends_at_any_moment_of_an_update() {
    for (order, action) in [("start-first", Action::Stop), ("start-first", Action::Kill), ("stop-first", Action::Stop)]
    {
        for steps in 0..8 {
            let mut fleet = running_shop();
            let web = format!("'web:2', deploy: {{update_config: {{order: {order}}}}}");
            up(&mut fleet, &SHOP.replace("'web:1'", &web).replace("image: db", "image: 'db:2'"), Goal::Ready);
            (0..steps).for_each(|_| _ = fleet.step());
            let id = act(&mut fleet, action, Services::All);
            rest(&mut fleet);
            assert_eq!(fleet.state.tracked[&id].result(), Some(&RequestResult::REACHED), "{order} {action:?} {steps}");
            assert!(fleet.state.tasks.values().all(|it| !it.has_process()), "{order} {action:?} {steps}");
        }
    }
}
