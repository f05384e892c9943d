//! A service runs where the files of its bind mounts are, and services that share data get one node.

use std::collections::BTreeSet;

use orch_core::drain::{self, Fate};
use orch_core::rules::NEWEST;
use orch_core::{
    Action, Availability, Command, Down, Finding, FolderSurvey, MemberChange, NodeState, PathContent, UpOptions,
    UpdateNode,
};
use orch_spec::id::NodeId;

use crate::cluster::{file, up};
use crate::fleet::Fleet;

const HOUR_MS: u64 = 3_600_000;

/// A stack whose `db` writes to `/pg`, and has this `deploy`.
fn database(deploy: &str) -> String {
    format!("services: {{db: {{image: db, volumes: ['/pg:/data'], deploy: {{{deploy}}}}}}}")
}

fn on(node: &str) -> String {
    format!("placement: {{constraints: [node.id == {node}]}}")
}

fn nodes_of(fleet: &Fleet, service: &str) -> Vec<String> {
    Vec::from_iter(BTreeSet::from_iter(fleet.running(service).into_iter().map(|(_, node)| node.0)))
}

/// Records an answer of each ready node: `finding` for these nodes, and a missing path for the others.
fn record(fleet: &mut Fleet, path: &str, (nodes, finding): (&[&str], Finding), is_requested: bool) -> Vec<String> {
    let ready = fleet.state.nodes.iter().filter(|(_, node)| node.state == NodeState::Ready);
    let answer = |id: &NodeId| if nodes.contains(&id.as_str()) { finding } else { Finding::default() };
    let found = [(path.to_owned(), ready.map(|(id, _)| (id.clone(), answer(id))).collect())].into();
    let survey = FolderSurvey { stack: "web".to_owned(), found, is_requested, ..Default::default() };
    let answer = fleet.apply(Command::RecordFolders(survey)).result.expect("a survey is never refused");
    fleet.settle();
    answer.warnings.into_iter().map(String::from).collect()
}

/// The survey of a request, in which only these nodes have files at the path.
pub(crate) fn find_files(fleet: &mut Fleet, path: &str, nodes: &[&str]) -> Vec<String> {
    record(fleet, path, (nodes, Finding { content: PathContent::Data, ..Finding::default() }), true)
}

fn set(fleet: &mut Fleet, node: &str, availability: Availability) {
    let request = UpdateNode { node: node.into(), availability: Some(availability), ..UpdateNode::default() };
    fleet.apply(Command::UpdateNode(request)).result.expect("the node exists");
    fleet.settle();
}

fn down(fleet: &mut Fleet) {
    fleet.apply(Command::RemoveStack(Down { stack: "web".to_owned(), ..Down::default() })).result.expect("it exists");
    fleet.settle();
}

/// Three nodes, and a database that has written to its folder on `n2`.
fn database_on_n2(rules: u32) -> Fleet {
    let mut fleet = Fleet::with_rules(3, rules);
    up(&mut fleet, &database(&on("n2")));
    up(&mut fleet, &database(""));
    fleet
}

#[test]
fn written_folder_holds_its_service_through_drain_failure_and_down() {
    let mut fleet = database_on_n2(NEWEST);
    let planned = drain::plan(&fleet.state, &"n2".into()).remove(0);
    assert!(matches!(planned.fate, Fate::Waits { .. }) && planned.folders == ["/pg"], "{planned:?}");
    set(&mut fleet, "n2", Availability::Drain);
    assert_eq!(nodes_of(&fleet, "db"), [""; 0]);
    assert!(fleet.tasks("db")[0].unplaced().starts_with("folder /pg is on host-n2, which is drained"));
    assert!(fleet.state.check_has_no_folders(&"n2".into()).is_err());
    assert!(fleet.state.check_has_no_folders(&"n1".into()).is_ok());
    set(&mut fleet, "n2", Availability::Active);

    fleet.observe("n2", NodeState::Down);
    fleet.pass(HOUR_MS);
    assert_eq!(fleet.tasks("db").len(), 1);
    fleet.observe("n2", NodeState::Ready);
    fleet.pass(HOUR_MS);
    for _ in 0..6 {
        down(&mut fleet);
        // A stale copy on another node does not count.
        find_files(&mut fleet, "/pg", &["n1", "n2"]);
        up(&mut fleet, &database(""));
        assert_eq!(nodes_of(&fleet, "db"), ["n2"]);
    }
    fleet.replay();
}

#[test]
fn running_cluster_adopts_its_folders_and_nothing_moves() {
    let mut fleet = database_on_n2(27);
    assert!(matches!(drain::plan(&fleet.state, &"n2".into())[0].fate, Fate::Moves(_)));
    let task = fleet.tasks("db")[0].id.clone();
    fleet.apply(Command::Member(MemberChange::Rules { newest: NEWEST })).result.expect("rules only grow");
    fleet.settle();
    assert_eq!(fleet.tasks("db")[0].id, task);
    assert!(matches!(drain::plan(&fleet.state, &"n2".into())[0].fate, Fate::Waits { .. }));
}

#[test]
fn first_task_goes_to_the_node_with_the_files() {
    for node in ["n1", "n2", "n3"] {
        for include in ["", "/pg"] {
            let mut fleet = Fleet::new(3);
            find_files(&mut fleet, "/pg", &[node]);
            up(&mut fleet, &format!("x-snapshots: {{include: [{include}]}}\n{}", database("replicas: 2")));
            assert_eq!(nodes_of(&fleet, "db"), [node]);
        }
    }
}

#[test]
fn constraint_moves_a_service_only_to_a_complete_copy() {
    let mut fleet = database_on_n2(NEWEST);
    find_files(&mut fleet, "/pg", &["n2"]);
    let warnings = fleet.up(&file(&database(&on("n3")))).expect("it is valid").warnings;
    assert!(warnings.iter().any(|it| it.contains("folder /pg is on host-n2")), "{warnings:?}");
    record(&mut fleet, "/pg", (&["n2", "n3"], Finding { content: PathContent::Data, ..Finding::default() }), false);
    assert_eq!(nodes_of(&fleet, "db"), ["n2"]);

    let warnings = find_files(&mut fleet, "/pg", &["n2", "n3"]);
    assert_eq!(warnings, ["service db moves, and uses the files that host-n3 has in /pg"]);
    assert_eq!(nodes_of(&fleet, "db"), ["n3"]);
    down(&mut fleet);
    up(&mut fleet, &database(""));
    assert_eq!(nodes_of(&fleet, "db"), ["n3"]);
}

#[test]
fn stopped_service_follows_a_folder_that_was_moved() {
    let mut fleet = database_on_n2(NEWEST);
    fleet.act(Action::Stop, &[]).result.expect("the stack exists");
    fleet.settle();
    let warnings = find_files(&mut fleet, "/pg", &["n1"]);
    assert!(warnings[0].ends_with("uses the files on host-n1"), "{warnings:?}");
    up(&mut fleet, &database(""));
    assert_eq!(nodes_of(&fleet, "db"), ["n1"]);
}

#[test]
fn forced_removal_gives_a_folder_up_unless_another_node_has_files() {
    for copies in [&["n2"][..], &["n2", "n3"]] {
        let mut fleet = database_on_n2(NEWEST);
        find_files(&mut fleet, "/pg", copies);
        fleet.apply(Command::RemoveNode { node: "n2".into(), force: true }).result.expect("the node exists");
        fleet.hosts.remove(&NodeId::from("n2"));
        fleet.settle();
        assert_eq!(nodes_of(&fleet, "db").len(), usize::from(copies.len() == 1));
        if copies.len() > 1 {
            find_files(&mut fleet, "/pg", copies);
            assert_eq!(nodes_of(&fleet, "db"), ["n3"]);
        }
    }
}

#[test]
fn reader_runs_only_on_nodes_that_have_the_files() {
    let mut fleet = Fleet::new(3);
    find_files(&mut fleet, "/conf", &["n1", "n3"]);
    up(&mut fleet, "services: {app: {image: app, volumes: ['/conf:/conf:ro'], deploy: {replicas: 4}}}");
    assert_eq!(nodes_of(&fleet, "app"), ["n1", "n3"]);
    set(&mut fleet, "n1", Availability::Drain);
    set(&mut fleet, "n3", Availability::Drain);
    assert_eq!(nodes_of(&fleet, "app"), [""; 0]);
    find_files(&mut fleet, "/conf", &["n1", "n2", "n3"]);
    assert_eq!(nodes_of(&fleet, "app"), ["n2"]);
}

#[test]
fn service_that_wants_a_folder_on_each_node_is_spread() {
    let share = Finding { is_network: true, ..Finding::default() };
    let socket = Finding { content: PathContent::Special, ..Finding::default() };
    let copies = Finding { content: PathContent::Data, ..Finding::default() };
    let cases = [
        ("/pg:/data", "replicas: 3", Finding::default(), 1),
        ("/pg:/data", "mode: global", Finding::default(), 3),
        ("/pg:/data", "replicas: 3, placement: {max_replicas_per_node: 1}", Finding::default(), 3),
        ("/pg:/var/log/app", "replicas: 3", Finding::default(), 3),
        ("/etc/localtime:/etc/localtime", "replicas: 3", Finding::default(), 3),
        ("/pg:/data", "replicas: 3", share, 3),
        ("/pg:/data", "replicas: 3", socket, 3),
        ("/pg:/data", "replicas: 3", copies, 3),
    ];
    for (mount, deploy, finding, expected) in cases {
        let mut fleet = Fleet::new(3);
        record(&mut fleet, "/pg", (&["n1", "n2", "n3"], finding), true);
        up(&mut fleet, &database(deploy).replace("/pg:/data", mount));
        assert_eq!(nodes_of(&fleet, "db").len(), expected, "{mount} {deploy} {finding:?}");
    }
}

#[test]
fn replicas_that_write_on_several_nodes_at_the_upgrade_stay_free() {
    let mut fleet = Fleet::with_rules(3, 27);
    up(&mut fleet, &database("replicas: 2"));
    fleet.apply(Command::Member(MemberChange::Rules { newest: NEWEST })).result.expect("rules only grow");
    for node in nodes_of(&fleet, "db") {
        set(&mut fleet, &node, Availability::Drain);
    }
    assert_eq!(fleet.running("db").len(), 2);
}

#[test]
fn linked_services_get_the_node_that_suits_all_of_them() {
    let linked = |last: &str| {
        format!(
            "volumes: {{one: {{}}, two: {{}}}}
services:
  a: {{image: app, volumes: ['/up/small:/a:ro'], deploy: {{replicas: 2}}}}
  b: {{image: app, volumes: ['one:/a'], deploy: {{resources: {{reservations: {{memory: 5g}}}}}}}}
  c: {{image: app, volumes: ['two:/a', '/up:/b']}}
  d: {{image: app, volumes: ['one:/a', 'two:/b'], deploy: {{{last}}}}}"
        )
    };
    for (last, node) in [(on("n1"), "n1"), (on("n3"), "n3"), ("resources: {reservations: {memory: 5g}}".into(), "n4")] {
        let mut fleet = Fleet::new(3);
        fleet.join("n4", &[("memory", "17179869184")].into());
        up(&mut fleet, &linked(&last));
        for service in ["a", "b", "c", "d"] {
            assert_eq!(nodes_of(&fleet, service), [node], "{service}: {last}");
        }
    }
}

#[test]
fn services_that_constraints_keep_apart_have_a_folder_each() {
    let mut fleet = Fleet::new(3);
    let service = |node| format!("{{image: db, volumes: ['/pg:/data'], deploy: {{{}}}}}", on(node));
    up(&mut fleet, &format!("services: {{a: {}, b: {}}}", service("n1"), service("n2")));
    assert_eq!([nodes_of(&fleet, "a"), nodes_of(&fleet, "b")].concat(), ["n1", "n2"]);
    assert_eq!(fleet.state.split_folders("web").len(), 1);
}

#[test]
fn only_a_second_checkout_changes_a_folder_unasked() {
    let mut fleet = Fleet::single_host();
    up(&mut fleet, &database(""));
    for is_down in [false, true] {
        if is_down {
            down(&mut fleet);
        }
        let changes = |stack_file: &str, path: &str| {
            let mut request = fleet.request(&file(&database("").replace("/pg", path)), UpOptions::default());
            request.files = vec![stack_file.to_owned()];
            fleet.state.unasked_folder_changes(&request).len()
        };
        assert_eq!(changes("/bob/stack.yaml", "/bob/pg"), 1);
        assert_eq!(changes("/bob/stack.yaml", "/pg"), 0);
        assert_eq!(changes("/stack.yaml", "/disk/pg"), 0);
        assert_eq!(fleet.state.left_folders(&file(&database(""))).len(), usize::from(is_down));
    }
}

fn consequences(fleet: &Fleet) -> Vec<String> {
    let problems = fleet.state.problems(orch_core::Now { log: fleet.clock, wall: fleet.clock }).into_iter();
    problems.filter(|it| it.kind == orch_core::ProblemKind::Consequence).map(|it| it.message).collect()
}

#[test]
fn move_to_the_files_of_another_node_is_a_consequence_that_no_rollback_repeats() {
    let mut fleet = Fleet::new(3);
    up(&mut fleet, &database(&on("n2")));
    fleet.pass(30_000);
    find_files(&mut fleet, "/pg", &["n2", "n3"]);
    let sentence = "service db leaves host-n2, and gets the files that another node has in /pg; they may be older";
    assert_eq!(fleet.up(&file(&database(&on("n3")))).expect("it is valid").warnings, [sentence]);
    fleet.settle();
    fleet.pass(30_000);
    assert_eq!(nodes_of(&fleet, "db"), ["n3"]);
    assert_eq!(consequences(&fleet), [format!("stack web: {sentence}")]);
    let refusal = fleet.apply(Command::RollbackStack { stack: "web".to_owned(), release: None }).result;
    let refusal = refusal.expect_err("the files of n2 are older").to_string();
    assert!(refusal.contains("leaves host-n3"), "{refusal}");
}

#[test]
fn folder_that_is_gone_from_a_stopped_service_gets_one_line() {
    let mut fleet = database_on_n2(NEWEST);
    fleet.pass(30_000);
    fleet.act(Action::Stop, &["db"]).result.expect("it runs");
    fleet.settle();
    let sentence = "service db has written to /pg, which is gone; it starts on an empty one";
    assert_eq!(find_files(&mut fleet, "/pg", &[]), [sentence]);
    assert_eq!(consequences(&fleet), [""; 0]);
}

#[test]
fn node_with_the_folder_of_a_stack_that_is_down_cannot_just_leave() {
    let mut fleet = database_on_n2(NEWEST);
    down(&mut fleet);
    assert!(fleet.state.check_has_no_folders(&"n2".into()).is_err());
    assert!(fleet.state.check_has_no_folders(&"n1".into()).is_ok());
}

fn unwritten(content: PathContent) -> Finding {
    Finding { content, is_unwritten: true, folder_id: Some(1), ..Finding::default() }
}

/// `db` runs on `n2`, which has seen no write to `/pg`. `n3` has the same there, and `n1` nothing.
fn unwritten_on_n2(rules: u32, content: PathContent) -> Fleet {
    let mut fleet = database_on_n2(rules);
    let nothing = Finding { is_unwritten: true, ..Finding::default() };
    answer(&mut fleet, &[("n1", nothing), ("n2", unwritten(content)), ("n3", unwritten(content))]);
    fleet
}

fn answer(fleet: &mut Fleet, findings: &[(&str, Finding)]) {
    let answers = findings.iter().map(|(node, finding)| (NodeId::from(*node), *finding)).collect();
    let found = [("/pg".to_owned(), answers)].into();
    let survey = FolderSurvey { stack: "web".to_owned(), found, is_requested: false, ..Default::default() };
    fleet.apply(Command::RecordFolders(survey)).result.expect("a survey is never refused");
    fleet.settle();
}

#[test]
fn folder_holds_its_service_on_a_lost_node_only_after_a_write() {
    for (rules, is_unwritten, moves) in [(NEWEST, true, true), (NEWEST, false, false), (28, true, false)] {
        let mut fleet = unwritten_on_n2(rules, PathContent::Data);
        answer(&mut fleet, &[("n2", Finding { is_unwritten, ..unwritten(PathContent::Data) })]);

        fleet.observe("n2", NodeState::Down);
        fleet.pass(HOUR_MS);
        assert_eq!(nodes_of(&fleet, "db").contains(&"n3".to_owned()), moves, "{rules} {is_unwritten}");
        assert!(fleet.state.unconfirmed.is_empty());
        fleet.replay();
    }
}

#[test]
fn empty_folder_holds_its_service_on_a_drained_or_lost_node() {
    let mut fleet = unwritten_on_n2(NEWEST, PathContent::EmptyFolder);
    set(&mut fleet, "n2", Availability::Drain);
    assert_eq!(nodes_of(&fleet, "db"), [""; 0]);

    let mut fleet = unwritten_on_n2(NEWEST, PathContent::EmptyFolder);
    fleet.observe("n2", NodeState::Down);
    fleet.pass(HOUR_MS);
    assert!(nodes_of(&fleet, "db").iter().all(|node| node == "n2"));
}

#[test]
fn write_on_a_node_that_the_service_has_left_is_a_problem() {
    let mut fleet = unwritten_on_n2(NEWEST, PathContent::Data);
    set(&mut fleet, "n2", Availability::Drain);
    assert_eq!(nodes_of(&fleet, "db"), ["n3"]);
    assert!(fleet.state.unconfirmed.is_empty());

    answer(&mut fleet, &[("n2", Finding { is_unwritten: false, ..unwritten(PathContent::Data) })]);
    let sentences: Vec<_> = fleet.state.unconfirmed["web"].iter().map(|it| it.consequence.to_string()).collect();
    assert_eq!(sentences, ["service db has left host-n2, which has what it wrote to /pg"]);
}

#[test]
fn folder_of_an_earlier_version_stays_data_until_it_is_replaced() {
    let mut fleet = database_on_n2(NEWEST);
    answer(&mut fleet, &[("n1", Finding { is_unwritten: true, ..Finding::default() })]);
    answer(&mut fleet, &[("n3", Finding { is_unwritten: true, ..Finding::default() })]);
    answer(&mut fleet, &[("n2", Finding { content: PathContent::Data, ..Finding::default() })]);

    answer(&mut fleet, &[("n2", unwritten(PathContent::Data))]);
    assert!(fleet.state.is_data_folder("web", "/pg"));

    answer(&mut fleet, &[("n2", Finding { folder_id: Some(2), ..unwritten(PathContent::Data) })]);
    assert!(!fleet.state.is_data_folder("web", "/pg"));
}
