//! Nodes on which tasks keep failing.

use std::collections::BTreeSet;

use orch_assignment::NodeReport;
use orch_core::{NodeState, Task};
use orch_spec::id::{NodeId, TaskId};
use orch_spec::task::{TaskState, TaskStatus};

use crate::cluster::{file, up};
use crate::fleet::Fleet;

/// Lets the creation of the task fail this many times; its node keeps retrying.
pub(crate) fn fail(fleet: &mut Fleet, id: &TaskId, times: u32) {
    let node = fleet.state.tasks[id].node.clone().expect("it is placed");
    for _ in 0..times {
        fleet.clock += 1_000;
        let Some(task) = fleet.state.tasks.get(id) else { return };
        let (service, before) = (task.service.clone(), task.status.clone());
        let tries = TaskStatus { task: id.clone(), state: TaskState::Preparing, again: true, ..before };
        let fails = TaskStatus { state: TaskState::Failed, error: "no space left".to_owned(), ..tries.clone() };
        let host = fleet.hosts.get_mut(&node).expect("it is there");
        host.containers.insert(id.clone(), (service, fails.clone()));
        for status in [tries, fails] {
            fleet.report(&node, NodeReport::Tasks(vec![status]));
        }
    }
}

fn on<'f>(fleet: &'f Fleet, service: &str, node: &str) -> Vec<&'f Task> {
    let stay = fleet.tasks(service).into_iter().filter(|task| task.is_replica());
    stay.filter(|task| task.node.as_ref().is_some_and(|home| home.as_str() == node)).collect()
}

fn homes(fleet: &Fleet, service: &str) -> BTreeSet<NodeId> {
    fleet.tasks(service).into_iter().filter(|task| task.is_replica()).filter_map(|task| task.node.clone()).collect()
}

const THREE_SERVICES: &str =
    "services: {app: {image: app, deploy: {replicas: 3}}, other: {image: other, deploy: {replicas: 3}}}";

#[test]
fn task_that_keeps_failing_on_one_node_moves_to_another() {
    let mut fleet = Fleet::new(3);
    up(&mut fleet, THREE_SERVICES);
    let bad = on(&fleet, "app", "n2")[0].id.clone();
    fail(&mut fleet, &bad, 4);
    fleet.settle();
    assert!(!fleet.state.tasks[&bad].is_retiring(), "a few failures do not make a node faulty");
    fail(&mut fleet, &bad, 1);
    fleet.settle();
    assert_eq!((on(&fleet, "app", "n2").len(), fleet.running("app").len()), (0, 3));
    assert!(!fleet.state.tasks.contains_key(&bad));
    // Other tasks of the service also avoid the node, other services do not; after a while it is forgotten.
    up(&mut fleet, &THREE_SERVICES.replace("app, deploy: {replicas: 3}", "app, deploy: {replicas: 6}"));
    assert_eq!((on(&fleet, "app", "n2").len(), on(&fleet, "other", "n2").len()), (0, 1));
    fleet.pass(900_000);
    up(&mut fleet, &THREE_SERVICES.replace("app, deploy: {replicas: 3}", "app, deploy: {replicas: 8}"));
    assert_eq!(on(&fleet, "app", "n2").len(), 2);
    fleet.replay();
}

#[test]
fn faulty_node_is_the_last_choice_for_placement() {
    let mut fleet = Fleet::new(2);
    up(
        &mut fleet,
        "services: {app: {image: app}, other: {image: other}, third: {image: third, deploy: {replicas: 2}}}",
    );
    let home = homes(&fleet, "app").first().expect("it runs").clone();
    // Without another healthy replica, the service itself may be at fault.
    let app = fleet.tasks("app")[0].id.clone();
    fail(&mut fleet, &app, 6);
    fleet.settle();
    assert_eq!(homes(&fleet, "app"), [home.clone()].into());
    let third = on(&fleet, "third", home.as_str())[0].id.clone();
    fail(&mut fleet, &third, 5);
    fail(&mut fleet, &app, 1);
    fleet.settle();
    assert!(!homes(&fleet, "app").contains(&home) && !homes(&fleet, "third").contains(&home));
    // No other node is left, so this one is used.
    let other = homes(&fleet, "app").first().expect("it runs").clone();
    fleet.hosts.get_mut(&other).expect("it is there").linked = false;
    fleet.observe(other.as_str(), NodeState::Down);
    fleet.settle();
    assert_eq!(homes(&fleet, "app"), [home].into());
}

#[test]
fn service_that_fails_everywhere_moves_only_once() {
    let mut fleet = Fleet::new(4);
    up(&mut fleet, "services: {app: {image: app, deploy: {replicas: 2}}}");
    let mut made = 0;
    for _ in 0..20 {
        let slot = fleet.tasks("app").into_iter().rfind(|task| task.slot == 2).expect("its replacement").id.clone();
        let before = fleet.state.task_sequence;
        fail(&mut fleet, &slot, 5);
        fleet.settle();
        made += fleet.state.task_sequence - before;
    }
    assert_eq!(made, 1);
    // Replicas that all fail at once stay where they are.
    let mut fleet = Fleet::new(3);
    up(&mut fleet, THREE_SERVICES);
    let all: Vec<TaskId> = fleet.tasks("app").iter().map(|task| task.id.clone()).collect();
    for _ in 0..10 {
        all.iter().for_each(|id| fail(&mut fleet, id, 1));
    }
    fleet.settle();
    assert_eq!(fleet.tasks("app").iter().map(|task| task.id.clone()).collect::<Vec<_>>(), all);
}

#[test]
fn pinned_tasks_and_tasks_with_max_attempts_stay_on_a_faulty_node() {
    let mut fleet = Fleet::new(3);
    let text = "services: {every: {image: every, deploy: {mode: global}}, data: {image: data, volumes: ['d:/d'], deploy: {replicas: 2}}, few: {image: few, deploy: {replicas: 3, restart_policy: {max_attempts: 9}}}}\nvolumes: {d: {}}";
    fleet.up(&file(text)).expect("it can be brought up");
    fleet.settle();
    for service in ["every", "data", "few"] {
        let task = fleet.tasks(service)[0].id.clone();
        fail(&mut fleet, &task, 12);
        fleet.settle();
        assert!(!fleet.state.tasks[&task].is_retiring(), "{service}");
    }
}

#[test]
fn node_is_no_longer_faulty_once_its_tasks_are_healthy() {
    let mut fleet = Fleet::new(2);
    up(&mut fleet, "services: {app: {image: app, deploy: {mode: global}}}");
    let bad = on(&fleet, "app", "n2")[0].id.clone();
    let is_faulty = |fleet: &Fleet| fleet.state.faulty_services(&fleet.state.nodes[&"n2".into()]).count() == 1;
    fail(&mut fleet, &bad, 5);
    assert!(is_faulty(&fleet));
    // Its node has space again, and the next attempt succeeds.
    let (service, status) = fleet.hosts[&"n2".into()].containers[&bad].clone();
    let healthy = TaskStatus { state: TaskState::Running, error: String::new(), again: false, ..status };
    fleet.hosts.get_mut(&"n2".into()).expect("it is there").containers.insert(bad, (service, healthy.clone()));
    fleet.report(&"n2".into(), NodeReport::Tasks(vec![healthy]));
    assert!(is_faulty(&fleet), "it may fail again");
    fleet.pass(60_000);
    fleet.observe("n1", NodeState::Ready);
    assert!(!is_faulty(&fleet));
}

#[test]
fn failures_of_a_former_version_make_no_node_faulty() {
    let mut fleet = Fleet::new(3);
    up(&mut fleet, THREE_SERVICES);
    let former = fleet.tasks("app").last().expect("it runs").id.clone();

    fleet.up(&file(&THREE_SERVICES.replace("image: app", "image: app, command: fixed"))).expect("it is an update");
    fail(&mut fleet, &former, 5);
    assert!(fleet.state.tasks.contains_key(&former));
    assert!(fleet.state.nodes.values().all(|node| node.faulty.is_empty()));
}
