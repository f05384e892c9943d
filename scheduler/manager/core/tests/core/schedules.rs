//! The schedule of `x-snapshots`: its clock, its holds, and the status of its backups.

use std::sync::Arc;

use orch_core::rules::NEWEST;
use orch_core::{
    Availability, Command, DataCommand, Down, KnownBackup, NodeState, ScheduleHold, SnapshotPhase, StackSnapshot,
    UpdateNode,
};
use orch_spec::model::ContentBytes;
use orch_spec::snapshot::Cause;

use crate::cluster::{file, up};
use crate::fleet::Fleet;
use crate::folders::find_files;

/// The clock and the error after a failed run at time 7, a `down`, and an `up` with this schedule.
fn clock_after_restart(rules: u32, volumes: bool, schedule: &str) -> (u64, bool) {
    let stack = |schedule: &str| format!("x-snapshots: {{schedule: {schedule}}}\nservices: {{db: {{image: db}}}}");
    let mut fleet = Fleet::with_rules(1, rules);
    up(&mut fleet, &stack("24h"));
    let run =
        DataCommand::Scheduled { stack: "web".to_owned(), at: 7, repository: None, error: Some("full".to_owned()) };
    for command in
        [Command::Data(run), Command::RemoveStack(Down { stack: "web".to_owned(), volumes, ..Down::default() })]
    {
        fleet.apply(command).result.expect("the stack exists");
        fleet.settle();
    }
    assert!(fleet.state.stacks.is_empty());
    up(&mut fleet, &stack(schedule));
    let data = &fleet.state.stacks["web"].data;
    (data.scheduled_until, data.snapshot_error.is_some())
}

#[test]
fn schedule_keeps_its_clock_through_down_and_up() {
    assert_eq!([false, true].map(|volumes| clock_after_restart(NEWEST, volumes, "24h")), [(7, true); 2]);
    assert_eq!(clock_after_restart(NEWEST, false, "1h"), (0, false), "another schedule begins with a snapshot");
    assert_eq!(clock_after_restart(26, false, "24h"), (0, false), "entries of 0.2.0 replay as before");
}

#[test]
fn run_that_succeeds_after_a_down_is_not_repeated_by_the_next_up() {
    let stack = "x-snapshots: {schedule: 24h}\nservices: {db: {image: db}}";
    for (rules, error, clock) in [(28, None, 7), (28, Some("full".to_owned()), 0), (27, None, 0)] {
        let mut fleet = Fleet::with_rules(1, rules);
        up(&mut fleet, stack);
        let down = Down { stack: "web".to_owned(), ..Down::default() };
        let run = DataCommand::Scheduled { stack: "web".to_owned(), at: 7, repository: None, error };
        for command in [Command::RemoveStack(down), Command::Data(run)] {
            fleet.apply(command).result.expect("it is accepted");
            fleet.settle();
        }
        up(&mut fleet, stack);
        assert_eq!(fleet.state.stacks["web"].data.scheduled_until, clock);
    }
}

const MINUTE_MS: u64 = 60_000;

/// A stack with an hourly backup, and these mounts.
fn backed_up(mounts: &str) -> String {
    format!(
        "x-snapshots: {{schedule: 1h, repo: /repo, passphrase: word}}
services: {{db: {{image: db, volumes: [{mounts}]}}}}
volumes: {{data: {{}}, new: {{}}, cache: {{x-snapshot: false}}, share: {{driver_opts: {{type: nfs, device: ':/a'}}}}}}
secrets: {{word: {{external: true}}}}"
    )
}

fn deploy(fleet: &mut Fleet, mounts: &str) {
    let mut spec = file(&backed_up(mounts));
    Arc::make_mut(&mut spec).secrets.values_mut().for_each(|it| it.content = Some(ContentBytes(b"word".to_vec())));
    fleet.up(&spec).expect("it can be brought up");
    fleet.settle();
}

fn change(fleet: &mut Fleet, command: DataCommand) {
    fleet.apply(Command::Data(command)).result.expect("the stack exists");
}

fn end_run(fleet: &mut Fleet, error: Option<&str>) {
    let (at, error) = (fleet.clock, error.map(str::to_owned));
    change(fleet, DataCommand::Scheduled { stack: "web".to_owned(), at, repository: None, error });
}

fn send_backup(fleet: &mut Fleet) {
    let snapshot = fleet.state.plan_snapshot("web", None, fleet.clock).expect("the stack exists");
    let newest = Some(KnownBackup::of(&StackSnapshot { name: "night".to_owned(), ..snapshot }));
    change(fleet, DataCommand::BackedUp { stack: "web".to_owned(), repo: "/repo".to_owned(), newest });
}

fn problems(fleet: &Fleet, minutes: u64) -> Vec<String> {
    let status = fleet.state.backup_status(&fleet.state.stacks["web"], fleet.clock + minutes * MINUTE_MS);
    status.expect("it has a schedule").problems
}

#[test]
fn push_lets_a_node_leave_with_a_snapshot_for_an_hour() {
    let mut fleet = Fleet::new(1);
    deploy(&mut fleet, "'data:/data'");
    let planned = fleet.state.plan_snapshot("web", None, fleet.clock).expect("the stack exists");
    let snapshot = StackSnapshot { phase: SnapshotPhase::Ready, cause: Cause::Manual, ..planned };
    let (node, times) = (snapshot.parts[0].node.clone(), [snapshot.created_at].into());
    fleet.state.snapshots.insert("monday".to_owned(), snapshot);
    let may_leave =
        |fleet: &Fleet, minutes| fleet.state.check_has_no_snapshots(&node, fleet.clock + minutes * MINUTE_MS).is_ok();
    assert!(!may_leave(&fleet, 0));

    let (stack, repo) = ("web".to_owned(), "s3:storage.example/backups".to_owned());
    change(&mut fleet, DataCommand::InRepository { stack, repo, times, seen_by: [node.clone()].into() });

    assert_eq!([0, 59, 61].map(|minutes| may_leave(&fleet, minutes)), [true, true, false]);
}

#[test]
fn failed_run_is_repeated_after_minutes() {
    let mut fleet = Fleet::new(1);
    deploy(&mut fleet, "'data:/data'");
    let delays = [Some("full"); 6].into_iter().chain([None]).map(|error| {
        end_run(&mut fleet, error);
        fleet.state.next_retry(&fleet.state.stacks["web"], fleet.clock).map(|at| (at - fleet.clock).div_ceil(MINUTE_MS))
    });
    assert_eq!(delays.collect::<Vec<_>>(), [Some(1), Some(2), Some(4), Some(8), Some(15), Some(15), None]);
}

#[test]
fn first_snapshot_waits_at_most_a_minute_for_the_start() {
    let mut fleet = Fleet::new(1);
    fleet.up(&file("x-snapshots: {schedule: 24h}\nservices: {db: {image: db}}")).expect("it can be brought up");
    let next = |fleet: &Fleet| fleet.state.next_snapshot(&fleet.state.stacks["web"], fleet.clock);
    assert_eq!(next(&fleet), Some(fleet.state.stacks["web"].created_at + MINUTE_MS));
    fleet.settle();
    assert_eq!(next(&fleet), Some(0));
}

#[test]
fn due_snapshot_waits_at_most_a_quarter_of_an_hour_for_a_release() {
    let stack = |image: &str| format!("x-snapshots: {{schedule: 5s}}\nservices: {{db: {{image: {image}}}}}");
    let mut fleet = Fleet::new(1);
    crate::releases::up(&mut fleet, &stack("one"));
    end_run(&mut fleet, None);
    let wait = |fleet: &Fleet| {
        let stack = &fleet.state.stacks["web"];
        Some(
            (fleet.state.next_scheduled_run(stack, fleet.clock)? - fleet.state.next_snapshot(stack, fleet.clock)?)
                .div_ceil(MINUTE_MS),
        )
    };
    assert_eq!(wait(&fleet), Some(0));
    fleet.up(&file(&stack("two"))).expect("it can be updated");
    assert_eq!(wait(&fleet), Some(15));
    let naming = orch_core::Naming::default();
    let snapshot = fleet.state.plan_snapshot("web", Some(&naming), fleet.clock).expect("the stack exists");
    assert_eq!(snapshot.content.spec.services["db"].image, "one");
    crate::releases::up(&mut fleet, &stack("two"));
    assert_eq!(wait(&fleet), Some(0));
}

#[test]
fn status_names_what_the_newest_backup_lacks() {
    let mut fleet = Fleet::new(1);
    let mounts = "'data:/data', 'cache:/cache', 'share:/share', '/pg:/pg', '/etc/db:/etc/db:ro', '/run/a.sock:/a.sock', \
                  {type: bind, source: /logs, target: /logs, x-snapshot: false}";
    deploy(&mut fleet, mounts);
    send_backup(&mut fleet);
    deploy(&mut fleet, &format!("{mounts}, 'new:/new'"));
    assert_eq!(
        problems(&fleet, 0),
        [
            "not in the backups of web: /pg (bind mount)",
            "not in the backups of web: web_new (the next one will have it)",
            "not in the backups of web: web_share (volume with driver_opts)",
        ]
    );
}

#[test]
fn backup_is_late_after_two_intervals() {
    let mut fleet = Fleet::new(1);
    deploy(&mut fleet, "'data:/data'");
    assert_eq!(problems(&fleet, 121), ["the schedule of web is late: there is no backup"]);
    send_backup(&mut fleet);
    assert_eq!(problems(&fleet, 119), [""; 0]);
    assert_eq!(problems(&fleet, 180), ["the schedule of web is late: its newest backup is 3 hours old"]);
}

#[test]
fn lack_of_a_backup_is_a_problem_unless_the_first_is_being_made() {
    let mut fleet = Fleet::new(1);
    deploy(&mut fleet, "'data:/data'");
    assert_eq!(problems(&fleet, 9), [""; 0]);
    assert!(matches!(&problems(&fleet, 11)[..], [only] if only.starts_with("web has no backup yet; ")));
    up(&mut fleet, "x-snapshots: {schedule: '@yearly'}\nservices: {db: {image: db}}");
    assert_eq!(problems(&fleet, 0), ["web has no scheduled snapshot yet"]);
}

#[test]
fn schedule_of_a_restored_cluster_waits_for_an_up() {
    for (is_elsewhere, hold) in [(false, ScheduleHold::Removals), (true, ScheduleHold::Everything)] {
        let mut fleet = Fleet::new(1);
        deploy(&mut fleet, "'data:/data'");
        assert_eq!(fleet.state.hold_schedules(is_elsewhere), problems(&fleet, 0));
        let stack = &fleet.state.stacks["web"];
        assert_eq!(
            (stack.data.hold, fleet.state.next_snapshot(stack, fleet.clock).is_none()),
            (Some(hold), is_elsewhere)
        );
        deploy(&mut fleet, "'data:/data'");
        assert_eq!(fleet.state.stacks["web"].data.hold, None);
    }
}

#[test]
fn older_backup_that_passes_leaves_the_failure_of_the_newest() {
    let mut fleet = Fleet::new(1);
    deploy(&mut fleet, "'data:/data'");
    send_backup(&mut fleet);
    let errors = [(None, Some("unhealthy")), (Some("older"), None), (Some("night"), None)].map(|(name, error)| {
        let (chosen, error) = (name.map(str::to_owned), error.map(str::to_owned));
        change(&mut fleet, DataCommand::Verified { stack: "web".to_owned(), chosen, error });
        fleet.state.stack_backups["web"].verify_error.is_some()
    });
    assert_eq!(errors, [true, true, false]);
}

/// A stack whose `db` has these further keys, and writes to `/photos`.
fn gallery(include: &str, more: &str) -> String {
    format!(
        "x-snapshots: {{include: [{include}]}}
services:
  app: {{image: app, volumes: ['/photos/small:/a:ro']}}
  db: {{image: db, volumes: ['/photos:/a'], {more}}}"
    )
}

fn nodes_of(fleet: &Fleet, service: &str) -> Vec<String> {
    fleet.running(service).into_iter().map(|(_, node)| node.0).collect()
}

#[test]
fn only_node_saves_an_included_folder_that_no_container_writes_to() {
    let skipped = |mut fleet: Fleet| {
        up(&mut fleet, &gallery("/photos", "deploy: {replicas: 0}"));
        Vec::from_iter(fleet.state.content_of(&fleet.state.stacks["web"]).skipped.into_keys())
    };
    assert_eq!(skipped(Fleet::single_host()), [""; 0]);
    assert_eq!(skipped(Fleet::new(1)), [""; 0]);
    assert_eq!(skipped(Fleet::with_rules(1, 27)), ["/photos"]);
}

#[test]
fn included_folder_ties_all_its_users_to_the_node_of_its_first_writer() {
    let mut fleet = Fleet::new(3);
    up(&mut fleet, &gallery("/photos", "deploy: {replicas: 2, placement: {constraints: [node.id != n1]}}"));
    let home = nodes_of(&fleet, "db").remove(0);
    for _ in 0..3 {
        assert_eq!([nodes_of(&fleet, "db"), nodes_of(&fleet, "app")].concat(), [&*home; 3]);
        let down = Down { stack: "web".to_owned(), ..Down::default() };
        fleet.apply(Command::RemoveStack(down)).result.expect("the stack exists");
        fleet.settle();
        up(&mut fleet, &gallery("/photos", "deploy: {replicas: 2}"));
    }
    fleet.replay();

    let mut fleet = Fleet::new(3);
    up(&mut fleet, &gallery("/photos", "deploy: {mode: global}"));
    assert_eq!(nodes_of(&fleet, "db").len(), 3);
}

#[test]
fn service_waits_for_the_node_of_its_included_folder() {
    for (fault, reason) in [("down", "which is down"), ("drain", "which is drained"), ("rm", "was removed")] {
        let mut fleet = Fleet::new(3);
        // The folder is included while its service runs.
        up(&mut fleet, &gallery("", ""));
        up(&mut fleet, &gallery("/photos", ""));
        let node = fleet.running("db").remove(0).1;
        let command = match fault {
            "down" => Command::ObserveNode { node: node.clone(), state: NodeState::Down },
            "rm" => Command::RemoveNode { node: node.clone(), force: true },
            _ => Command::UpdateNode(UpdateNode {
                node: node.clone(),
                availability: Some(Availability::Drain),
                ..UpdateNode::default()
            }),
        };
        fleet.apply(command).result.expect("the node exists");
        fleet.pass(60 * MINUTE_MS);
        fleet.settle();
        let has_moved = |fleet: &Fleet| nodes_of(fleet, "db").iter().any(|it| *it != node.0);
        assert!(!has_moved(&fleet), "{fault}");
        let task = fleet.tasks("db").pop().expect("it has a task");
        let why = fleet.state.folder_trouble(task).expect("it waits");
        assert!(why.starts_with("folder /photos is on ") && why.contains(reason), "{why}");
        assert!(task.node.is_some() || task.unplaced() == why);
        let parts = fleet.state.plan_snapshot("web", None, 0).map(|it| it.parts.len());
        assert_eq!(parts.ok(), (fault == "drain").then_some(1), "no snapshot lacks the folder");
        let other = if node.as_str() == "n1" { "n2" } else { "n1" };
        let moved = format!("deploy: {{placement: {{constraints: [node.id == {other}]}}}}");
        find_files(&mut fleet, "/photos", &[node.as_str(), other]);
        fleet.up(&file(&gallery("", &moved))).expect("it is valid");
        fleet.settle();
        assert!(has_moved(&fleet), "{fault}");
    }
}
