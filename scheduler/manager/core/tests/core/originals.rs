//! A copy is not the original: what it does not do by itself, and whose snapshots it leaves alone.

use std::sync::Arc;

use orch_core::{
    Answer, Command, DataCommand, Hold, Naming, NotificationCommand, NotificationSettings, Now, Problem, ProblemKind,
    Refusal, UpOptions,
};
use orch_notice::Notice;
use orch_spec::copy::CopyOf;
use orch_spec::model::ContentBytes;
use orch_spec::snapshot::Cause;

use crate::fleet::Fleet;
use crate::releases::{command, down, fleet, roll_back, send, snapshot, up};
use crate::world::stack;

const SHOP: &str = "services:
  db: {image: db, volumes: ['data:/d']}
  mail: {image: mail, x-schedule: '@yearly', deploy: {mode: replicated-job}}
volumes: {data: {}}";

fn up_copy(fleet: &mut Fleet, name: &str, ttl_ms: Option<u64>) -> Answer {
    let mut spec = stack(&format!("web-{name}"), SHOP);
    spec.copy = Some(CopyOf { original: "web".to_owned(), name: name.to_owned() });
    let request = fleet.request(&Arc::new(spec), UpOptions { ttl_ms, ..UpOptions::default() });
    send(fleet, Command::ApplyStack(request)).expect("it is accepted")
}

fn notify(fleet: &mut Fleet, name: &str, stacks: &[&str]) {
    let stacks = stacks.iter().map(|it| (*it).to_owned()).collect();
    let url = ContentBytes(Vec::new());
    let settings = NotificationSettings { url, headers: Vec::new(), template: None, stacks, heartbeat_ms: None };
    let command = Command::Notification { name: name.to_owned(), command: NotificationCommand::Set(settings) };
    send(fleet, command).expect("it is accepted");
}

fn held(fleet: &Fleet) -> Vec<String> {
    let problems = fleet.state.problems(Now { log: fleet.state.time, wall: fleet.clock });
    problems.into_iter().filter(|it| it.kind == ProblemKind::Held).map(|it| it.object).collect()
}

fn replace(fleet: &mut Fleet, stack: &str, name: &str) -> Result<Answer, Refusal> {
    let naming = Some(Naming { name: Some(name.to_owned()), cause: Cause::Manual, force: true, unremoved: None });
    let id = format!("{stack}-{}", fleet.state.index);
    fleet.apply(Command::Data(DataCommand::Begin { id: id.clone(), stack: stack.to_owned(), naming })).result?;
    let sizes = [("data".to_owned(), Default::default())].into();
    let complete = DataCommand::Complete {
        id,
        paused_ms: 0,
        sizes,
        folder_ids: Default::default(),
        images: Default::default(),
        force: true,
    };
    fleet.apply(Command::Data(complete)).result
}

#[test]
fn copy_says_once_what_it_holds_and_reports_only_where_it_is_named() {
    let mut fleet = fleet();
    notify(&mut fleet, "team", &[]);
    notify(&mut fleet, "me", &["web-fix"]);
    let of_copy = |answer: Answer| Vec::from_iter(answer.warnings.into_iter().filter(|it| it.contains("is a copy")));
    assert_eq!(of_copy(up(&mut fleet, SHOP)), [""; 0]);
    let first = of_copy(up_copy(&mut fleet, "fix", None));
    assert!(first[0].contains("no scheduled runs of mail"), "{first:?}");
    assert_eq!(of_copy(up_copy(&mut fleet, "fix", None)), [""; 0]);
    let state = &fleet.state;
    assert_eq!(["web", "web-fix"].map(|it| state.stacks[it].data.held_as()), [None, Some(Hold::Copy)]);
    let gets = |name: &str, stack| {
        state.is_for(
            &state.notifications[name],
            &Problem::of_service(ProblemKind::CrashLoop, stack, "db", Notice::relayed("fails")),
        )
    };
    assert_eq!([gets("team", "web"), gets("team", "web-fix"), gets("me", "web-fix")], [true, false, true]);
    assert_eq!(held(&fleet), [""; 0]);
}

#[test]
fn state_that_is_restored_elsewhere_waits_visibly_for_a_person() {
    let mut fleet = fleet();
    up(&mut fleet, SHOP);
    notify(&mut fleet, "team", &[]);
    assert_eq!(fleet.state.hold_schedules(false), [""; 0]);
    assert_eq!(fleet.state.hold_schedules(true).len(), 2);
    assert_eq!(held(&fleet), ["web", "team"]);

    let run = command(&fleet, SHOP, UpOptions { incidental: true, ..UpOptions::default() });
    send(&mut fleet, run).expect("it is accepted");
    down(&mut fleet, false);
    roll_back(&mut fleet, Some(1)).expect("release 1 was ready");
    assert_eq!(fleet.state.stacks["web"].data.held_as(), Some(Hold::Restored));

    assert_eq!(up(&mut fleet, SHOP).plan.settings, ["confirm scheduled jobs and automatic updates"]);
    assert!(fleet.state.stacks["web"].services["mail"].scheduled_until + 60_000 > fleet.clock);
    let test = NotificationCommand::Delivered("test".to_owned());
    send(&mut fleet, Command::Notification { name: "team".to_owned(), command: test }).expect("it is accepted");
    assert_eq!(held(&fleet), [""; 0]);
}

#[test]
fn force_replaces_no_snapshot_that_another_stack_needs() {
    let mut fleet = fleet();
    up(&mut fleet, SHOP);
    up_copy(&mut fleet, "fix", None);
    up_copy(&mut fleet, "job", Some(3_600_000));
    snapshot(&mut fleet, "own");
    replace(&mut fleet, "web-fix", "branch").expect("the name is free");
    replace(&mut fleet, "web-job", "seed").expect("the name is free");
    for (stack, name, is_allowed) in [
        ("web-fix", "own", false),
        ("web", "branch", false),
        ("web-job", "branch", false),
        ("web", "own", true),
        ("web-fix", "branch", true),
        ("web-fix", "seed", true),
    ] {
        assert_eq!(replace(&mut fleet, stack, name).is_ok(), is_allowed, "{stack} {name}");
    }
    let state = &fleet.state;
    let removes = |stack, name| state.check_removable(stack, state.snapshot_named("web", name).unwrap()).is_ok();
    assert_eq!([removes("web-fix", "own"), removes("web-gone", "own")], [false; 2]);
    assert_eq!([removes("web-fix", "branch"), removes("web", "branch")], [true; 2]);
}

#[test]
fn problem_that_loses_its_subject_is_not_solved() {
    let mut fleet = fleet();
    up(&mut fleet, &format!("x-snapshots: {{schedule: 24h}}\n{SHOP}"));
    let of = |kind, stack: &str, object: &str| Problem::new(kind, stack, object, Notice::relayed(""));
    let backup = of(ProblemKind::Backup, "web", "web");
    let crash = Problem::of_service(ProblemKind::CrashLoop, "web", "db", Notice::relayed("fails"));
    let node = of(ProblemKind::NodeDown, "", &fleet.state.nodes[&"n2".into()].facts.hostname.clone());
    assert_eq!([&backup, &crash, &node].map(|it| fleet.state.why_unsolved(it)), [None, None, None]);
    assert!(fleet.state.why_unsolved(&of(ProblemKind::NodeDown, "", "gone")).is_some());
    up(&mut fleet, SHOP);
    assert!(fleet.state.why_unsolved(&backup).unwrap().contains("no longer has a schedule"));
    fleet.act(orch_spec::request::Action::Stop, &["db"]).result.expect("it runs");
    assert_eq!(fleet.state.why_unsolved(&crash).unwrap(), "service db is stopped");
    down(&mut fleet, false);
    assert_eq!(fleet.state.why_unsolved(&crash).unwrap(), "stack web is removed");
}

#[test]
fn cluster_succeeds_the_sender_of_its_data_once_that_has_missed_two_backups() {
    let mut fleet = Fleet::new(1);
    let file = "x-snapshots: {schedule: 1h}\nservices: {db: {image: db, volumes: ['data:/d']}}\nvolumes: {data: {}}";
    crate::releases::up(&mut fleet, file);
    let mut backup = fleet.state.plan_snapshot("web", None, fleet.clock).expect("the stack exists");
    let after = |minutes: u64| fleet.clock + minutes * 60_000;
    assert!(!fleet.state.has_replaced_cluster_of(&backup, after(59)));
    assert!(fleet.state.has_replaced_cluster_of(&backup, after(121)));
    backup.parts[0].data = Some("other".to_owned());
    assert!(!fleet.state.has_replaced_cluster_of(&backup, after(121)));
}

#[test]
fn copy_shares_a_node_with_the_host_port_of_its_original() {
    let file = |address: &str| {
        format!(
            "services: {{app: {{image: app, ports: [{{target: 80, published: '8080', mode: host, host_ip: {address}}}]}}}}"
        )
    };
    let mut fleet = Fleet::new(1);
    let copy = CopyOf { original: "web".to_owned(), name: "fix".to_owned() };
    let mut copied = stack("web-fix", &file(&copy.address().to_string()));
    copied.copy = Some(copy);

    for spec in [stack("web", &file("0.0.0.0")), copied] {
        let request = fleet.request(&Arc::new(spec), UpOptions::default());
        send(&mut fleet, Command::ApplyStack(request)).expect("it is accepted");
    }

    let placed = fleet.state.tasks.values().filter(|task| task.node.is_some());
    assert_eq!(placed.count(), 2);
}
