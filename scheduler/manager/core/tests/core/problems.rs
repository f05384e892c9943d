//! Problems that take minutes or hours to begin.

use std::collections::BTreeMap;

use orch_assignment::{NodeFacts, NodeReport};
use orch_core::{Availability, Command, Now, StartRun};
use orch_spec::task::{Sockets, TaskState, TaskStatus};

use crate::cluster::{availability, up};
use crate::fleet::Fleet;

const MINUTE_MS: u64 = 60_000;

fn messages(fleet: &Fleet) -> Vec<String> {
    fleet.state.problems(Now { log: fleet.clock, wall: fleet.clock }).into_iter().map(|it| it.message).collect()
}

#[test]
fn run_that_keeps_its_schedule_skipping_for_an_hour_is_a_problem() {
    let mut fleet = Fleet::new(1);
    up(&mut fleet, "services: {dump: {image: dump, deploy: {mode: replicated-job}, x-schedule: '*/10 * * * *'}}");
    // The node never reports an exit.
    let mut after = |minutes: u64| {
        fleet.clock += minutes * MINUTE_MS;
        let run = StartRun { stack: "web".to_owned(), job: "dump".to_owned(), scheduled_at: Some(fleet.clock) };
        fleet.apply(Command::StartRun(run)).result.expect("it is a job");
        messages(&fleet)
    };
    assert_eq!((after(10), after(50)), (vec![], vec![]));
    assert_eq!(after(20), ["run 1 of job dump of stack web does not end: the later runs of its schedule are skipped"]);
}

#[test]
fn blocked_tunnel_is_a_problem_once_both_nodes_have_settled() {
    let mut fleet = Fleet::new(2);
    let report = |fleet: &mut Fleet, failures| fleet.report(&"n1".into(), NodeReport::Underlay(failures));
    report(&mut fleet, BTreeMap::from([("n2".into(), "no packet arrives".to_owned())]));
    assert_eq!(messages(&fleet), [""; 0]);
    fleet.pass(3 * MINUTE_MS);
    assert_eq!(messages(&fleet), ["containers on host-n1 do not reach those on host-n2: no packet arrives"]);
    report(&mut fleet, BTreeMap::new());
    assert_eq!(messages(&fleet), [""; 0]);
}

#[test]
fn broken_path_is_a_problem_unless_it_leads_to_a_node_that_is_gone() {
    let mut fleet = Fleet::new(2);
    let report = |fleet: &mut Fleet, node: &str, labels: &[(&str, &str)]| {
        let labels = labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let address = Some([192, 0, 2, if node == "n1" { 1 } else { 2 }].into());
        let facts = NodeFacts { labels, address, ..fleet.state.nodes[&node.into()].facts.clone() };
        fleet.report(&node.into(), NodeReport::Facts(facts));
        messages(fleet)
    };
    let paths = (NodeFacts::BROKEN_PATHS, "packets to the ingress: a rule drops them");
    report(&mut fleet, "n2", &[]);
    assert_eq!(report(&mut fleet, "n1", &[paths]), [""; 0], "the nodes have only just joined");
    fleet.pass(MINUTE_MS);
    let problem = ["node host-n1 loses packets to the ingress: a rule drops them"];
    assert_eq!(messages(&fleet), problem);
    assert_eq!(report(&mut fleet, "n1", &[paths, (NodeFacts::BROKEN_PATH_PEERS, "192.0.2.2")]), problem);
    assert_eq!(report(&mut fleet, "n1", &[paths, (NodeFacts::BROKEN_PATH_PEERS, "192.0.2.9")]), [""; 0]);
    assert_eq!(report(&mut fleet, "n1", &[]), [""; 0]);
}

#[test]
fn node_whose_mtu_is_too_small_for_its_ipv6_network_is_a_problem() {
    let mut fleet = Fleet::new(2);
    up(&mut fleet, "{services: {app: {image: app, deploy: {mode: global}}}, networks: {default: {enable_ipv6: true}}}");
    let mut with_mtu = |mtu| {
        let facts = NodeFacts { mtu, ..fleet.state.nodes[&"n2".into()].facts.clone() };
        fleet.report(&"n2".into(), NodeReport::Facts(facts));
        messages(&fleet)
    };
    assert_eq!(
        with_mtu(1329),
        ["network web_default has IPv6, which needs an MTU of 1280, but node host-n2 gives it only 1279"]
    );
    assert_eq!(with_mtu(1330), [""; 0]);
}

#[test]
fn quick_exit_with_success_is_a_crash_only_if_a_restart_follows() {
    for (state, crashes) in [(TaskState::Starting, 0), (TaskState::Exited, 0), (TaskState::Restarting, 1)] {
        let mut fleet = Fleet::new(1);
        up(&mut fleet, "services: {migrate: {image: migrate}}");
        let mut status = fleet.tasks("migrate")[0].status.clone();
        (status.state, status.exit_code, status.started_at, status.finished_at) = (state, Some(0), Some(1), Some(2));
        fleet.report(&"n1".into(), NodeReport::Tasks(vec![status]));
        assert_eq!(fleet.tasks("migrate")[0].crashes_of_this_start().count(), crashes, "{state:?}");
    }
}

#[test]
fn node_that_stays_suspect_is_a_problem() {
    let mut fleet = Fleet::new(3);
    fleet.observe("n2", orch_core::NodeState::Suspect);
    fleet.pass(15_000);
    assert_eq!(messages(&fleet), [""; 0]);
    fleet.pass(6_000);
    let found = messages(&fleet);
    assert!(found.len() == 1 && found[0].contains("is not back from its restart"), "{found:?}");
    fleet.observe("n2", orch_core::NodeState::Ready);
    assert_eq!(messages(&fleet), [""; 0]);
}

/// Ends the container of a service for good, and returns whether its problem names a release.
fn blames_release(fleet: &mut Fleet, service: &str) -> bool {
    let task = fleet.tasks(service)[0].clone();
    let status =
        TaskStatus { task: task.id.clone(), state: TaskState::Exited, exit_code: Some(1), ..task.status.clone() };
    fleet.report(task.node.as_ref().expect("it runs"), NodeReport::Tasks(vec![status]));

    let problems = messages(fleet);
    let own = problems.iter().find(|message| message.starts_with(&format!("service {service} ")));
    own.unwrap_or_else(|| panic!("{problems:?}")).contains("rollback")
}

#[test]
fn problem_names_a_release_only_if_that_has_changed_the_service() {
    let mut fleet = Fleet::new(1);
    for version in ["1", "2"] {
        up(
            &mut fleet,
            &format!("services: {{app: {{image: 'app:{version}', restart: 'no'}}, db: {{image: db, restart: 'no'}}}}"),
        );
        fleet.pass(MINUTE_MS);
    }
    assert!(!blames_release(&mut fleet, "db"));
    assert!(blames_release(&mut fleet, "app"));
}

#[test]
fn crash_loop_is_over_when_the_container_has_outrun_it() {
    // A wait for a database, and a leak of handles.
    for (run_ms, is_over) in [(1_000, true), (MINUTE_MS, false)] {
        let mut fleet = Fleet::new(1);
        up(&mut fleet, "services: {app: {image: app, restart: always}}");
        fleet.pass(MINUTE_MS);

        for _ in 0..3 {
            fleet.clock += run_ms;
            let running = fleet.tasks("app")[0].status.clone();
            let (exit_code, finished_at) = (Some(1), Some(fleet.clock));
            let ended = TaskStatus { state: TaskState::Restarting, exit_code, finished_at, ..running.clone() };
            let again = TaskStatus { started_at: finished_at, restarts: running.restarts + 1, ..running };
            for status in [ended, again] {
                fleet.report(&"n1".into(), NodeReport::Tasks(vec![status]));
            }
        }
        let keeps_failing = |fleet: &Fleet| messages(fleet).iter().any(|message| message.contains("keeps failing"));
        assert!(keeps_failing(&fleet));

        fleet.clock += 30_000;
        assert_eq!(keeps_failing(&fleet), !is_over, "after runs of {run_ms} ms");
    }
}

#[test]
fn service_that_answers_at_one_published_port_can_be_reached() {
    for (listening, problems) in [("0.0.0.0:3000", 0), ("127.0.0.1:3000", 1)] {
        let mut fleet = Fleet::new(1);
        up(&mut fleet, "services: {app: {image: app, ports: ['3000:3000', '9229:9229']}}");
        let addresses = ["127.0.0.1:9229", listening].map(|address| address.parse().expect("it is one")).to_vec();
        let sockets = Some(Sockets { addresses, unserved: Some(9229), are_local: false });
        let status = TaskStatus { sockets, started_at: Some(fleet.clock), ..fleet.tasks("app")[0].status.clone() };
        fleet.report(&"n1".into(), NodeReport::Tasks(vec![status]));

        fleet.clock += 2 * MINUTE_MS;
        assert_eq!(messages(&fleet).len(), problems, "{listening}");
    }
}

#[test]
fn release_that_waits_for_a_drained_database_is_not_to_blame() {
    let file = |version| {
        format!(
            "services: {{db: {{image: db, volumes: ['data:/data']}}, app: {{image: 'app:{version}', depends_on: [db]}}}}\nvolumes: {{data: {{}}}}"
        )
    };
    let mut fleet = Fleet::new(2);
    up(&mut fleet, &file(1));
    fleet.pass(MINUTE_MS);
    let home = fleet.tasks("db")[0].node.clone().expect("it runs");
    availability(&mut fleet, home.as_str(), Availability::Drain);

    up(&mut fleet, &file(2));
    fleet.pass(2 * MINUTE_MS);
    let problems = fleet.state.problems(Now { log: fleet.clock, wall: fleet.clock });
    let hints = Vec::from_iter(problems.into_iter().map(|problem| problem.hint));
    assert_eq!(hints, [format!("orch node update --availability active host-{home}")]);
}
