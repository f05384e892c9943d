//! Clusters of several nodes: placement, nodes that go down, drain or return, and load balancing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use orch_assignment::{Backend, NodeReport, RemoteEndpoint, device_labels};
use orch_core::{
    Availability, Command, Down, Explanation, Hint, NodeState, Refusal, Report, ReportOrder, ReserveAddress,
    RolloutState, Scale, Serving, UpdateNode,
};
use orch_spec::id::{NetworkName, NodeId};
use orch_spec::model::StackSpec;
use orch_spec::task::{DesiredTask, TaskState, TaskStatus};

use crate::fleet::Fleet;
use crate::world::stack;

pub(crate) fn file(text: &str) -> Arc<StackSpec> {
    Arc::new(stack("web", text))
}

pub(crate) fn up(fleet: &mut Fleet, text: &str) {
    let spec = file(text);
    fleet.up(&spec).expect("it can be brought up");
    fleet.settle();
    let again = fleet.plan(&spec).expect("the same request is still valid").plan;
    assert!(again.is_empty(), "a second plan is not empty:\n{again}");
}

fn label(fleet: &mut Fleet, node: &str, name: &str, value: &str) {
    let labels = BTreeMap::from([(name.to_owned(), value.to_owned())]);
    let _ = fleet.apply(Command::UpdateNode(UpdateNode { node: node.into(), labels, ..UpdateNode::default() }));
}

pub(crate) fn availability(fleet: &mut Fleet, node: &str, availability: Availability) {
    let request = UpdateNode { node: node.into(), availability: Some(availability), ..UpdateNode::default() };
    assert!(fleet.apply(Command::UpdateNode(request)).result.is_ok());
}

/// Number of running tasks of a service per node.
pub(crate) fn counts(fleet: &Fleet, service: &str) -> Vec<usize> {
    let running = fleet.running(service);
    fleet.hosts.keys().map(|node| running.iter().filter(|(_, on)| on == node).count()).collect()
}

pub(crate) fn rollout(fleet: &Fleet, service: &str) -> (RolloutState, String) {
    let service = &fleet.state.stacks["web"].services[service];
    let rollout = service.rollout.as_ref().expect("there was an update");
    (rollout.state, rollout.message.clone())
}

pub(crate) fn images(fleet: &Fleet, service: &str) -> Vec<String> {
    let stay = fleet.tasks(service).into_iter().filter(|task| task.is_replica());
    stay.map(|task| fleet.state.revision(task.revision).spec.image.clone()).collect()
}

#[test]
fn replicas_are_spread_evenly_and_each_slot_runs_once() {
    let mut fleet = Fleet::new(3);
    up(&mut fleet, "services: {app: {image: app, deploy: {replicas: 8}}}");
    let mut counts = counts(&fleet, "app");
    counts.sort_unstable();
    assert_eq!(counts, [2, 3, 3]);
    let slots: BTreeSet<u32> = fleet.running("app").into_iter().map(|(slot, _)| slot).collect();
    assert_eq!(slots.len(), 8);
    fleet.replay();
}

#[test]
fn tasks_are_spread_over_zones_before_nodes() {
    let mut fleet = Fleet::new(4);
    for (node, zone) in [("n1", "a"), ("n2", "a"), ("n3", "a"), ("n4", "b")] {
        label(&mut fleet, node, "zone", zone);
    }
    up(
        &mut fleet,
        "services: {app: {image: app, deploy: {replicas: 6, placement: {preferences: [{spread: node.labels.zone}]}}}}",
    );
    assert_eq!(counts(&fleet, "app"), [1, 1, 1, 3]);
}

#[test]
fn constraints_are_met_or_the_task_waits_with_the_reason() {
    let mut fleet = Fleet::new(3);
    label(&mut fleet, "n2", "disk", "ssd");
    let text = "services: {app: {image: app, deploy: {replicas: 2, placement: {constraints: [node.labels.disk == ssd], max_replicas_per_node: 1}}}}";
    up(&mut fleet, text);
    assert_eq!(counts(&fleet, "app"), [0, 1, 0]);
    let waiting = fleet.tasks("app").into_iter().find(|task| task.node.is_none()).expect("one waits").clone();
    assert_eq!(
        waiting.unplaced(),
        "no suitable node: 2 nodes do not meet `node.labels.disk == ssd`; 1 node has the maximum of 1 replicas (max_replicas_per_node)"
    );
    let explanation = Explanation::of(&fleet.state, &waiting.id).expect("it is there");
    assert_eq!((explanation.fitting(), explanation.nodes.len()), (0, 3));
    // The label moves to another node, and the task follows automatically.
    label(&mut fleet, "n3", "disk", "ssd");
    fleet.settle();
    assert_eq!(counts(&fleet, "app"), [0, 1, 1]);
}

#[test]
fn constraint_on_an_unknown_node_property_is_refused() {
    let mut fleet = Fleet::new(1);
    let spec = file("services: {app: {image: app, deploy: {placement: {constraints: [node.lables.disk == ssd]}}}}");
    let refusal = fleet.up(&spec).expect_err("the property is misspelt");
    assert_eq!(refusal.to_string(), "service app: placement uses the unknown node property `node.lables.disk`");
    let hint = refusal.hint().expect("a suggestion");
    assert!(hint.starts_with("did you mean `node.labels.disk`? known properties are node.id, "), "{hint}");
}

#[test]
fn image_of_another_platform_waits_for_a_matching_node() {
    let mut fleet = Fleet::new(2);
    let made_for = |platform: &str| BTreeMap::from([("sha256:app000000000".to_owned(), platform.to_owned())]);
    let _ = fleet.apply(Command::RecordPlatforms(made_for("linux/arm64")));
    up(&mut fleet, "services: {app: {image: app}, other: {image: other}}");
    let waiting = fleet.tasks("app")[0].clone();
    assert_eq!(waiting.image_id, "sha256:app000000000");
    let text = "no suitable node: 2 nodes do not run linux/arm64, the platform of the image";
    assert_eq!((waiting.node.clone(), waiting.unplaced()), (None, text));
    assert_eq!(counts(&fleet, "other").iter().sum::<usize>(), 1, "an image of unknown platform runs anywhere");
    // The architecture as uname(2) names it.
    fleet.join("n3", &BTreeMap::from([("platform", "linux/aarch64")]));
    fleet.settle();
    assert_eq!(counts(&fleet, "app"), [0, 0, 1]);
}

#[test]
fn service_with_a_gpu_runs_on_a_node_with_one() {
    let mut fleet = Fleet::new(3);
    let text = "services: {app: {image: app, gpus: all}, named: {image: app, devices: [nvidia.com/gpu=0]}}";
    up(&mut fleet, text);
    assert_eq!(fleet.tasks("app")[0].unplaced(), "no suitable node: 3 nodes do not have the requested devices");
    // Its driver is installed, and the node reports the device.
    let mut facts = fleet.state.nodes[&NodeId::from("n2")].facts.clone();
    facts.labels = device_labels(&["nvidia.com/gpu=0".to_owned(), "nvidia.com/gpu=all".to_owned()]);
    fleet.report(&"n2".into(), NodeReport::Facts(facts));
    fleet.settle();
    assert_eq!([counts(&fleet, "app"), counts(&fleet, "named")], [[0, 1, 0], [0, 1, 0]]);
}

#[test]
fn constraints_with_in_and_exists_are_supported() {
    let mut fleet = Fleet::new(3);
    label(&mut fleet, "n1", "zone", "a");
    label(&mut fleet, "n2", "zone", "b");
    let place = |constraint: &str| {
        format!(
            "services: {{app: {{image: app, deploy: {{replicas: 2, placement: {{constraints: ['{constraint}']}}}}}}}}"
        )
    };
    up(&mut fleet, &place("node.labels.zone in (a, c)"));
    assert_eq!(counts(&fleet, "app"), [2, 0, 0]);
    // Changed constraints: tasks move to matching nodes and are replaced before they stop. The plan shows it.
    let planned = fleet.plan(&file(&place("node.labels.zone !exists"))).expect("it can be planned").plan;
    let said = "1 recreate container web-app-1: host-n1 does not meet `node.labels.zone !exists`\n\
                2 recreate container web-app-2: host-n1 does not meet `node.labels.zone !exists`\n";
    assert_eq!(planned.to_string(), said);
    up(&mut fleet, &place("node.labels.zone !exists"));
    fleet.pass(60_000);
    assert_eq!(counts(&fleet, "app"), [0, 0, 2]);
    assert!(fleet.plan(&file(&place("node.labels.zone !exists"))).expect("it can be planned").plan.is_empty());
    // A constraint that no node meets moves nothing, but causes a warning.
    let answer = fleet.plan(&file(&place("node.labels.zone == nowhere"))).expect("it can be planned");
    assert!(answer.plan.is_empty(), "{}", answer.plan);
    let warning =
        "service app: no other node meets `node.labels.zone == nowhere` and has room, so its tasks stay where they are";
    assert_eq!(answer.warnings, [warning]);
    up(&mut fleet, &place("node.labels.zone notin (a)"));
    fleet.pass(60_000);
    assert_eq!(counts(&fleet, "app")[0], 0);
}

#[test]
fn resources_are_never_reserved_twice_and_reused_when_free() {
    let mut fleet = Fleet::new(2);
    let text = |replicas: u32| {
        format!(
            "services: {{app: {{image: app, deploy: {{replicas: {replicas}, resources: {{reservations: {{cpus: '1.5', memory: 1G}}}}}}}}}}"
        )
    };
    up(&mut fleet, &text(5));
    // Two fit on four CPUs.
    assert_eq!(counts(&fleet, "app"), [2, 2]);
    let waiting = fleet.tasks("app").into_iter().filter(|task| task.node.is_none()).collect::<Vec<_>>();
    assert_eq!(waiting.len(), 1);
    assert_eq!(waiting[0].unplaced(), "no suitable node: 2 nodes do not have enough free CPU time");
    fleet.join("n3", &BTreeMap::new());
    fleet.settle();
    assert_eq!(counts(&fleet, "app"), [2, 2, 1]);
    // A full node can still replace its own tasks.
    up(&mut fleet, &text(5).replace("image: app", "image: app, command: other"));
    fleet.pass(120_000);
    assert_eq!(rollout(&fleet, "app").0, RolloutState::Completed);
    assert_eq!(counts(&fleet, "app").iter().sum::<usize>(), 5);
}

#[test]
fn host_port_is_published_once_per_node() {
    let mut fleet = Fleet::new(2);
    up(
        &mut fleet,
        "services: {app: {image: app, ports: [{target: 80, published: '8080', mode: host}], deploy: {replicas: 3}}}",
    );
    assert_eq!(counts(&fleet, "app"), [1, 1]);
    let waiting = fleet.tasks("app").into_iter().find(|task| task.node.is_none()).expect("one waits");
    assert_eq!(waiting.unplaced(), "no suitable node: 2 nodes have port 8080 in use");
}

#[test]
fn task_with_a_local_volume_waits_for_the_node_of_its_data() {
    let mut fleet = Fleet::new(3);
    let text = "services: {db: {image: db, volumes: ['data:/data']}}\nvolumes: {data: {}}";
    up(&mut fleet, text);
    let home = fleet.running("db")[0].1.clone();
    let pinned = fleet.state.volumes["web_data"].pinned.clone();
    assert_eq!(pinned.as_ref(), Some(&home));
    // The node is down: the task cannot run elsewhere, and its only copy is kept.
    fleet.hosts.get_mut(&home).expect("it is there").linked = false;
    fleet.observe(home.as_str(), NodeState::Down);
    fleet.settle();
    assert_eq!(fleet.tasks("db").len(), 1);
    assert_eq!(fleet.running("db"), [(1, home.clone())]);
    assert_eq!(fleet.state.only_copies(&home), ["web_data"]);
    // The node is drained: the task stops, and its replacement shows what it waits for.
    fleet.hosts.get_mut(&home).expect("it is there").linked = true;
    fleet.observe(home.as_str(), NodeState::Ready);
    availability(&mut fleet, home.as_str(), Availability::Drain);
    fleet.settle();
    assert_eq!(fleet.running("db"), []);
    let waiting = fleet.tasks("db").into_iter().find(|task| task.is_replica()).expect("it is to run again");
    assert_eq!(waiting.unplaced(), "no suitable node: 2 nodes do not have volume web_data; 1 node is drained");
    availability(&mut fleet, home.as_str(), Availability::Active);
    fleet.settle();
    assert_eq!(fleet.running("db"), [(1, home)]);
}

#[test]
fn suspect_node_receives_traffic_when_no_other_backend_is_left() {
    let mut fleet = Fleet::new(2);
    up(&mut fleet, "services: {app: {image: app, ports: ['8080:80'], deploy: {mode: global}}}");
    let asked = |fleet: &Fleet| {
        let assigned = &fleet.hosts[&"n1".into()].assigned;
        let of =
            |backends: &[Backend]| backends.iter().filter(|b| b.ready).map(|b| b.node.0.clone()).collect::<Vec<_>>();
        (of(&assigned.services[0].backends), of(&assigned.mesh_ports[0].backends))
    };
    let both = |nodes: &[&str]| {
        let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
        (nodes.clone(), nodes)
    };
    fleet.observe("n2", NodeState::Suspect);
    fleet.settle();
    assert_eq!(asked(&fleet), both(&["n1"]));
    fleet.observe("n1", NodeState::Suspect);
    fleet.settle();
    assert_eq!(asked(&fleet), both(&["n1", "n2"]), "a suspect node may only be busy");
    fleet.observe("n1", NodeState::Ready);
    fleet.settle();
    assert_eq!(asked(&fleet), both(&["n1"]));
}

#[test]
fn tasks_of_a_node_that_is_down_are_replaced_and_it_can_return() {
    let mut fleet = Fleet::new(3);
    up(&mut fleet, "services: {app: {image: app, deploy: {replicas: 6}}}");
    let lost: NodeId = "n2".into();
    fleet.hosts.get_mut(&lost).expect("it is there").linked = false;
    fleet.observe("n2", NodeState::Suspect);
    fleet.settle();
    // It receives no new connections, but nothing is replaced yet.
    assert!(
        fleet
            .tasks("app")
            .iter()
            .filter(|task| task.node.as_ref() == Some(&lost))
            .all(|task| task.serving() == Serving::Unready)
    );
    assert_eq!(fleet.tasks("app").len(), 6);
    fleet.observe("n2", NodeState::Down);
    // No replacement has started yet: the old tasks are the only replicas, and still count as used resources.
    assert_eq!(fleet.tasks("app").len(), 8);
    fleet.settle();
    let elsewhere = fleet.running("app").into_iter().filter(|(_, node)| *node != lost).count();
    assert_eq!(elsewhere, 6);
    let addresses: usize = fleet.state.networks.values().flat_map(|n| n.pools()).map(|pool| pool.held.len()).sum();
    assert_eq!(addresses, 7, "six tasks and the service");
    // It returns with its old tasks: these are removed, the replacements stay.
    fleet.hosts.get_mut(&lost).expect("it is there").linked = true;
    fleet.observe("n2", NodeState::Ready);
    fleet.settle();
    assert_eq!(counts(&fleet, "app"), [3, 0, 3]);
    fleet.replay();
}

#[test]
fn only_replica_on_a_returning_node_stays_until_it_is_replaced() {
    let mut fleet = Fleet::new(2);
    let text = "services: {app: {image: app, deploy: {placement: {constraints: [node.labels.gpu == yes]}}}}";
    label(&mut fleet, "n1", "gpu", "yes");
    up(&mut fleet, text);
    fleet.hosts.get_mut(&"n1".into()).expect("it is there").linked = false;
    fleet.observe("n1", NodeState::Down);
    fleet.settle();
    assert_eq!(fleet.tasks("app").len(), 2, "one on the node that is down, one without a node");
    fleet.hosts.get_mut(&"n1".into()).expect("it is there").linked = true;
    fleet.observe("n1", NodeState::Ready);
    fleet.settle();
    // It was never stopped, and nothing waits any more.
    let tasks = fleet.tasks("app");
    assert_eq!((tasks.len(), tasks[0].desired()), (1, DesiredTask::Running));
    assert_eq!(tasks[0].status.restart_generation, 0);
    assert_eq!(counts(&fleet, "app"), [1, 0]);
}

#[test]
fn drained_node_is_emptied_without_unavailable_replicas() {
    let mut fleet = Fleet::new(3);
    up(&mut fleet, "services: {app: {image: app, healthcheck: {test: 'true'}, deploy: {replicas: 6}}}");
    availability(&mut fleet, "n1", Availability::Drain);
    while fleet.advance() {
        let ready = fleet.tasks("app").iter().filter(|task| task.serving() == Serving::Ready).count();
        assert!(ready >= 6, "only {ready} are ready");
    }
    assert_eq!(counts(&fleet, "app"), [0, 3, 3]);
}

#[test]
fn paused_node_keeps_its_tasks_and_gets_no_new_ones() {
    let mut fleet = Fleet::new(2);
    up(&mut fleet, "services: {app: {image: app, deploy: {replicas: 2}}}");
    availability(&mut fleet, "n1", Availability::Pause);
    up(&mut fleet, "services: {app: {image: app, deploy: {replicas: 6}}}");
    assert_eq!(counts(&fleet, "app"), [1, 5]);
}

#[test]
fn removing_a_node_removes_its_tasks_in_the_same_entry() {
    let mut fleet = Fleet::new(3);
    up(&mut fleet, "services: {app: {image: app, deploy: {replicas: 3}}}");
    let refused = fleet.apply(Command::RemoveNode { node: "n3".into(), force: false }).result;
    assert_eq!(refused.expect_err("it answers").to_string(), "node host-n3 is still up");
    fleet.hosts.get_mut(&"n3".into()).expect("it is there").linked = false;
    fleet.apply(Command::RemoveNode { node: "n3".into(), force: true }).result.expect("it is forced");
    assert!(fleet.state.tasks.values().all(|task| task.node.as_ref() != Some(&"n3".into())));
    fleet.hosts.remove(&"n3".into());
    fleet.settle();
    assert_eq!(counts(&fleet, "app").iter().sum::<usize>(), 3);
    // Later reports are ignored.
    let facts = orch_assignment::NodeFacts { id: "n3".into(), ..Default::default() };
    fleet.report(&"n3".into(), orch_assignment::NodeReport::Facts(facts));
    assert_eq!(fleet.state.nodes.len(), 2);
}

#[test]
fn global_service_has_one_task_per_suitable_node() {
    let mut fleet = Fleet::new(2);
    label(&mut fleet, "n2", "edge", "yes");
    up(
        &mut fleet,
        "services: {agent: {image: agent, deploy: {mode: global}}, edge: {image: edge, deploy: {mode: global, placement: {constraints: [node.labels.edge == yes]}}}}",
    );
    assert_eq!((counts(&fleet, "agent"), counts(&fleet, "edge")), (vec![1, 1], vec![0, 1]));
    fleet.join("n3", &BTreeMap::new());
    label(&mut fleet, "n3", "edge", "yes");
    fleet.settle();
    assert_eq!((counts(&fleet, "agent"), counts(&fleet, "edge")), (vec![1, 1, 1], vec![0, 1, 1]));
    availability(&mut fleet, "n2", Availability::Drain);
    fleet.settle();
    assert_eq!((counts(&fleet, "agent"), counts(&fleet, "edge")), (vec![1, 0, 1], vec![0, 0, 1]));
    // A global task on a node that is down is not replaced, and is there when the node returns.
    fleet.hosts.get_mut(&"n3".into()).expect("it is there").linked = false;
    fleet.observe("n3", NodeState::Down);
    fleet.settle();
    assert_eq!(fleet.tasks("agent").len(), 2);
    availability(&mut fleet, "n2", Availability::Active);
    fleet.settle();
    assert_eq!(counts(&fleet, "agent"), [1, 1, 1]);
}

#[test]
fn dependencies_hold_across_nodes() {
    let mut fleet = Fleet::new(3);
    let spec = file(
        "services: {web: {image: web, deploy: {replicas: 3}, depends_on: {db: {condition: service_healthy}}}, db: {image: db, healthcheck: {test: 'true'}, deploy: {replicas: 3}}}",
    );
    fleet.up(&spec).expect("it can be brought up");
    while fleet.step() {
        let healthy = fleet.tasks("db").iter().filter(|task| task.is_ready()).count();
        assert!(healthy == 3 || fleet.running("web").is_empty(), "web runs before all of db are healthy");
    }
    assert_eq!(fleet.running("web").len(), 3);
}

#[test]
fn task_stops_when_all_nodes_have_drained_it_or_time_is_up() {
    let mut fleet = Fleet::new(2);
    up(&mut fleet, "services: {app: {image: app, ports: ['8080:80'], deploy: {replicas: 2}}}");
    fleet.mute.insert("n2".into());
    let _ = fleet.apply(Command::Scale(orch_core::Scale {
        stack: "web".to_owned(),
        services: BTreeMap::from([("app".to_owned(), 1)]),
        ..Default::default()
    }));
    fleet.settle();
    let going = fleet.tasks("app").into_iter().find(|task| task.is_retiring()).expect("one is being removed").clone();
    assert_eq!((going.assigned(), going.serving()), (Some(DesiredTask::Running), Serving::Leaving));
    assert_eq!(going.waits()[0].text, "load balancers to drain it");
    // It remains a backend until it exits, so existing connections continue.
    let behind = |fleet: &Fleet| {
        let backends = &fleet.hosts[&"n1".into()].assigned.mesh_ports[0].backends;
        backends.iter().map(|backend| backend.ready).collect::<Vec<_>>()
    };
    assert_eq!(behind(&fleet).iter().filter(|ready| **ready).count(), 1);
    assert_eq!(behind(&fleet).len(), 2);
    fleet.mute.clear();
    fleet.settle();
    assert_eq!(fleet.tasks("app").len(), 1);
    assert_eq!(behind(&fleet), [true]);
    // A silent node delays this only for a limited time.
    fleet.mute.insert("n1".into());
    fleet.mute.insert("n2".into());
    let _ = fleet.apply(Command::RemoveStack(Down { stack: "web".to_owned(), ..Down::default() }));
    fleet.settle();
    assert_eq!(fleet.running("app").len(), 1);
    fleet.pass(3_100);
    assert_eq!(fleet.running("app").len(), 0);
    assert!(fleet.state.stacks.is_empty() && fleet.state.networks.is_empty());
}

#[test]
fn stack_is_reachable_when_every_ready_node_routes_traffic_to_it() {
    let mut fleet = Fleet::new(3);
    let behind = |fleet: &Fleet, wanted: &BTreeMap<NodeId, u64>| -> Vec<String> {
        fleet.state.behind(wanted).map(|node| node.facts.hostname.clone()).collect()
    };
    let text = "services: {app: {image: app, ports: ['8080:80'], deploy: {replicas: 2}}, back: {image: back, deploy: {placement: {constraints: ['node.id == n1']}}}}";
    fleet.mute.insert("n3".into());
    up(&mut fleet, text);
    let wanted = fleet.state.leading("web");
    assert_eq!(wanted.len(), 3, "all nodes route a published port");
    let name = fleet.state.nodes[&"n3".into()].facts.hostname.clone();
    assert_eq!(behind(&fleet, &wanted), [name]);
    // Another new stack must not make this one unreachable again.
    let other = Arc::new(stack("other", "services: {x: {image: x, ports: ['9090:80']}}"));
    fleet.up(&other).expect("it can be brought up");
    fleet.mute.clear();
    fleet.settle();
    assert!(behind(&fleet, &wanted).is_empty() && behind(&fleet, &fleet.state.leading("web")).is_empty());
    // A node that is down is not waited for.
    fleet.mute.insert("n3".into());
    up(&mut fleet, &text.replace("replicas: 2", "replicas: 3"));
    let wanted = fleet.state.leading("web");
    assert_eq!(behind(&fleet, &wanted).len(), 1);
    fleet.observe("n3", NodeState::Suspect);
    assert!(behind(&fleet, &wanted).is_empty());
    assert!(fleet.state.leading("none").is_empty());
}

#[test]
fn restart_drains_one_task_at_a_time() {
    let mut fleet = Fleet::new(3);
    up(
        &mut fleet,
        "services: {app: {image: app, ports: ['8080:80'], deploy: {replicas: 5}, healthcheck: {test: 'true'}}}",
    );
    fleet.pass(1_000);
    assert!(fleet.restart("app").result.is_ok());
    let mut out_at_once = 0;
    while fleet.advance() {
        let tasks = fleet.tasks("app");
        out_at_once = out_at_once.max(tasks.iter().filter(|task| task.serving() != Serving::Ready).count());
    }
    assert_eq!(out_at_once, 1, "the others are available meanwhile");
    let started = |fleet: &Fleet| -> Vec<bool> {
        let tasks = fleet.tasks("app");
        tasks.iter().map(|task| task.status.restart_generation == 1 && task.serving() == Serving::Ready).collect()
    };
    assert_eq!(started(&fleet), [true; 5]);
    // Unhealthy tasks, nodes that are down and silent nodes do not delay others indefinitely.
    fleet.sick.insert("app".to_owned());
    assert!(fleet.restart("app").result.is_ok());
    fleet.settle();
    fleet.pass(5 * 610_000);
    assert!(fleet.tasks("app").iter().all(|task| task.status.restart_generation == 2));
    fleet.sick.clear();
    assert!(fleet.restart("app").result.is_ok());
    fleet.hosts.get_mut(&"n2".into()).expect("it is there").linked = false;
    fleet.settle();
    fleet.pass(3_100);
    fleet.observe("n2", NodeState::Down);
    fleet.settle();
    fleet.pass(60_000);
    assert!(fleet.tasks("app").iter().all(|task| task.desired_generation() == task.status.restart_generation));
    assert_eq!(fleet.running("app").iter().filter(|(_, node)| node.as_str() != "n2").count(), 5);
}

#[test]
fn names_virtual_addresses_and_ports_route_to_ready_tasks() {
    let mut fleet = Fleet::new(2);
    up(
        &mut fleet,
        "services: {app: {image: app, ports: ['8080:80', '9000-9010:90', '70'], deploy: {replicas: 2}}, rr: {image: rr, deploy: {endpoint_mode: dnsrr, replicas: 2}}}",
    );
    let assigned = fleet.assignments.of(&fleet.state, &"n1".into());
    assert!(assigned.tasks.iter().all(|task| task.comes_back), "in a cluster it is available again when its node is");
    let app = assigned.services.iter().find(|service| service.service == "app").expect("it is there");
    let rr = assigned.services.iter().find(|service| service.service == "rr").expect("it is there");
    assert_eq!((app.vips.len(), app.backends.len(), rr.vips.len(), rr.backends.len()), (1, 2, 0, 2));
    let name = |name: &str| {
        let found = assigned.names.iter().find(|known| known.name == name);
        found.unwrap_or_else(|| panic!("{name} is not known")).addresses.clone()
    };
    assert_eq!(name("app"), app.vips);
    assert_eq!((name("tasks.app").len(), name("rr").len(), name("web-app-1").len(), name("1.app").len()), (2, 2, 1, 1));
    let ports: Vec<(u16, u16)> = assigned.mesh_ports.iter().map(|port| (port.published, port.target)).collect();
    assert_eq!(ports, [(8080, 80), (9000, 90), (30000, 70)]);
    let overlay = assigned.networks[0].overlay.clone().expect("it spans nodes");
    assert_eq!((overlay.peers.len(), overlay.endpoints.len()), (1, 2));
    let mesh = assigned.mesh.expect("there are several");
    assert!(mesh.vni != overlay.vni && mesh.own.is_some() && mesh.peers.len() == 1);
    // Another service cannot publish a port that is in use on every node.
    let other = Arc::new(stack("other", "services: {x: {image: x, ports: ['8080:80']}}"));
    let refusal = fleet.up(&other).expect_err("it is taken");
    assert_eq!(refusal.to_string(), "port 8080/tcp of service x is already published by service app of stack web");
    let text = "services: {x: {image: x, ports: [{target: 80, published: 8080, mode: host}]}}";
    let refusal = fleet.up(&Arc::new(stack("other", text))).expect_err("it would fail on every node");
    assert_eq!(refusal.to_string(), "port 8080/tcp of service x is already published by service app of stack web");
    // Removing the stack with its data leaves nothing behind.
    let _ = fleet.apply(Command::RemoveStack(Down { stack: "web".to_owned(), volumes: true, ..Down::default() }));
    fleet.settle();
    assert!(fleet.state.networks.is_empty() && fleet.state.tasks.is_empty() && fleet.state.revisions.is_empty());
}

#[test]
fn standalone_container_is_routed_until_it_or_its_node_is_removed() {
    let mut fleet = Fleet::new(2);
    up(&mut fleet, "services: {app: {image: app, deploy: {placement: {constraints: ['node.id == n1']}}}}");
    let network: NetworkName = "web_default".into();
    let assigned = |fleet: &Fleet, node: &str| {
        let assigned = fleet.assignments.of(&fleet.state, &node.into());
        let found =
            assigned.networks.iter().find(|known| known.name == network).and_then(|known| known.overlay.clone());
        let endpoints = found.iter().flat_map(|overlay| overlay.endpoints.iter().cloned());
        (Vec::from_iter(endpoints), assigned.endpoints_version)
    };
    let names = |fleet: &Fleet| fleet.assignments.of(&fleet.state, &"n1".into()).names;
    assert!(fleet.state.networks[&network].nodes == BTreeSet::from(["n1".into()]));
    let reserve = |fleet: &mut Fleet, container: &str, mac: Option<&str>| {
        let (network, holder, name) = (network.clone(), container.to_owned(), container.to_owned());
        let (mac, node) = (mac.map(str::to_owned), Some("n2".into()));
        let request = ReserveAddress { network, holder, name, mac, node, ..ReserveAddress::default() };
        let answer = fleet.apply(Command::ReserveAddress(request)).result.expect("there is room");
        IpAddr::V4(answer.addresses.0.expect("it has IPv4"))
    };
    let (_, before) = assigned(&fleet, "n1");
    let ip = reserve(&mut fleet, "probe", Some("02:00:00:00:00:07"));
    let (there, version) = assigned(&fleet, "n1");
    assert_eq!(there, [RemoteEndpoint { ip, mac: "02:00:00:00:00:07".to_owned(), node: "n2".into() }]);
    assert!(version > before, "a client that waits for its routes waits for this version");
    assert!(names(&fleet).iter().any(|name| name.name == "probe" && name.addresses == [ip]));
    // Its node gets the network, and the endpoints on other nodes.
    assert_eq!(assigned(&fleet, "n2").0.iter().map(|endpoint| endpoint.node.as_str()).collect::<Vec<_>>(), ["n1"]);

    let release = Command::ReleaseAddress { network: network.clone(), holder: "probe".to_owned() };
    assert!(fleet.apply(release).result.is_ok());
    let (there, later) = assigned(&fleet, "n1");
    assert!(there.is_empty() && later > version);

    reserve(&mut fleet, "other", None);
    assert_eq!(assigned(&fleet, "n1").0.len(), 1);
    assert!(fleet.apply(Command::RemoveNode { node: "n2".into(), force: true }).result.is_ok());
    assert!(fleet.state.networks[&network].reservations.is_empty() && assigned(&fleet, "n1").0.is_empty());
    let _ = fleet.apply(Command::RemoveStack(Down { stack: "web".to_owned(), ..Down::default() }));
    fleet.settle();
    assert!(fleet.state.networks.is_empty(), "no old task delays it");
}

#[test]
fn restarting_task_is_replaced_when_its_node_goes_down() {
    for again in [true, false] {
        let mut fleet = Fleet::new(2);
        up(&mut fleet, "services: {app: {image: app}}");
        let task = fleet.tasks("app")[0];
        let node = task.node.clone().expect("it is placed");
        let status = TaskStatus { task: task.id.clone(), state: TaskState::Failed, again, ..task.status.clone() };
        fleet.report(&node, NodeReport::Tasks(vec![status]));
        fleet.hosts.get_mut(&node).expect("it is there").linked = false;
        fleet.observe(node.as_str(), NodeState::Down);
        fleet.settle();
        let elsewhere = fleet.running("app").iter().any(|(_, other)| *other != node);
        assert_eq!(elsewhere, again);
    }
}

#[test]
fn stack_is_removed_although_a_node_is_down() {
    let mut fleet = Fleet::new(2);
    up(
        &mut fleet,
        "services: {app: {image: app, deploy: {replicas: 4}, depends_on: [db]}, db: {image: db, deploy: {replicas: 2}}}",
    );
    fleet.hosts.get_mut(&"n2".into()).expect("it is there").linked = false;
    fleet.observe("n2", NodeState::Down);
    let _ = fleet.apply(Command::RemoveStack(Down { stack: "web".to_owned(), ..Down::default() }));
    fleet.settle();
    assert!(fleet.state.stacks.is_empty(), "{:?}", fleet.state.tasks);
    assert!(!fleet.running("app").is_empty(), "the node that is down received no new assignment");
    fleet.hosts.get_mut(&"n2".into()).expect("it is there").linked = true;
    fleet.observe("n2", NodeState::Ready);
    fleet.settle();
    assert!(fleet.running("app").is_empty() && fleet.running("db").is_empty());
}

#[test]
fn failed_link_between_nodes_is_reported_once_and_moves_no_task() {
    let mut fleet = Fleet::new(2);
    up(&mut fleet, "services: {app: {image: app, deploy: {replicas: 2}}}");
    let before = fleet.running("app");
    let trouble = BTreeMap::from([("n2".into(), "no packet arrives".to_owned())]);
    for trouble in [trouble.clone(), trouble, BTreeMap::new()] {
        fleet.report(&"n1".into(), NodeReport::Underlay(trouble));
    }
    fleet.settle();
    assert_eq!(fleet.running("app"), before);
    let assigned = fleet.state.events.since(0).filter(|event| event.action.starts_with("underlay"));
    let assigned: Vec<_> = assigned
        .map(|e| (e.name.as_str(), e.action.as_ref(), e.attributes[0].1.as_str(), e.attributes[1].1.as_str()))
        .collect();
    let there = "host-n2";
    let expected =
        [("host-n1", "underlay_fails", there, "no packet arrives"), ("host-n1", "underlay_works", there, "")];
    assert_eq!(assigned, expected);
}

#[test]
fn containers_that_share_a_namespace_run_on_one_node() {
    let mut fleet = Fleet::new(3);
    up(
        &mut fleet,
        "services: {app: {image: app, deploy: {replicas: 3}}, side: {image: side, network_mode: 'service:app', deploy: {replicas: 3}}}",
    );
    let places = |fleet: &Fleet, service: &str| fleet.running(service);
    assert_eq!(places(&fleet, "app"), places(&fleet, "side"));
    fleet.hosts.get_mut(&"n1".into()).expect("it is there").linked = false;
    fleet.observe("n1", NodeState::Down);
    fleet.settle();
    let of = |fleet: &Fleet, service: &str| {
        let stay = fleet.tasks(service).into_iter().filter(|task| task.is_replica());
        stay.map(|task| (task.slot, task.node.clone(), task.status.state)).collect::<Vec<_>>()
    };
    assert_eq!(of(&fleet, "app"), of(&fleet, "side"));
    assert!(of(&fleet, "app").iter().all(|(_, _, state)| *state == TaskState::Running));
}

/// From the cluster simulator: Safety+Nodes:26 and 100.
#[test]
fn joined_container_follows_its_scaled_network_owner() {
    let mut fleet = Fleet::new(2);
    up(&mut fleet, "services: {app: {image: app}, side: {image: side, network_mode: 'service:app'}}");
    for replicas in [0, 1] {
        let services = BTreeMap::from([("app".to_owned(), replicas)]);
        let scale = Scale { stack: "web".to_owned(), services, ..Scale::default() };
        assert!(fleet.apply(Command::Scale(scale)).result.is_ok());
        fleet.settle();
    }
    let host = fleet.tasks("app")[0].id.clone();
    let joined: Vec<_> = fleet.tasks("side").iter().flat_map(|task| task.namespace_parents().cloned()).collect();
    assert_eq!(joined, [host]);
    assert_eq!(fleet.running("app"), fleet.running("side"));
}

/// From the cluster simulator: Safety+Nodes:224.
#[test]
fn rollback_keeps_one_task_per_slot() {
    let mut fleet = Fleet::new(2);
    let text = |tag: u8| {
        let rest = "healthcheck: {test: 'true'}, deploy: {update_config: {order: start-first}}";
        format!("services: {{app: {{image: 'app:{tag}', {rest}}}}}")
    };
    up(&mut fleet, &text(1));
    let place = fleet.tasks("app")[0].node.clone().expect("it runs");
    availability(&mut fleet, &place.0, Availability::Drain);
    let second = |fleet: &Fleet| fleet.tasks("app").into_iter().any(|t| t.is_replica() && t.has_process());
    while !second(&fleet) {
        assert!(fleet.step(), "a second task is created");
    }
    fleet.up(&file(&text(2))).expect("it can be brought up");
    assert_eq!(fleet.tasks("app").len(), 3, "two replaced tasks, and the newest");
    let back = Command::RollbackService { stack: "web".to_owned(), service: "app".to_owned() };
    assert!(fleet.apply(back).result.is_ok());
    fleet.settle();
    fleet.pass(60_000);
    assert_eq!(images(&fleet, "app"), ["app:1"]);
    assert_eq!(fleet.running("app").len(), 1);
}

/// A half-dead connection or an abandoned proposal may deliver it late.
#[test]
fn outdated_node_report_is_refused() {
    let mut fleet = Fleet::new(1);
    up(&mut fleet, "services: {app: {image: app}}");
    let before = fleet.tasks("app")[0].status.clone();
    let mut say = |session, number, state| {
        let turn = ReportOrder { session, number };
        let report = NodeReport::Tasks(vec![TaskStatus { state, ..before.clone() }]);
        let outcome = fleet.apply(Command::Report { node: "n1".into(), turn, report });
        (outcome.result.map(|_| ()), fleet.tasks("app")[0].status.state)
    };
    assert_eq!(say(7, 3, TaskState::Running), (Ok(()), TaskState::Running));
    let refused = Refusal::Superseded { node: "n1".to_owned(), session: 7 };
    assert_eq!(say(6, 9, TaskState::Starting), (Err(refused.clone()), TaskState::Running), "of an earlier session");
    assert_eq!(say(7, 2, TaskState::Starting), (Err(refused), TaskState::Running), "earlier in the same session");
    assert_eq!(say(7, 3, TaskState::Running).0, Ok(()), "repeated without an answer");
    assert_eq!(say(8, 1, TaskState::Stopping), (Ok(()), TaskState::Stopping));
}

#[test]
fn reports_that_share_an_entry_name_their_nodes_and_are_refused_together() {
    let mut fleet = Fleet::new(2);
    up(&mut fleet, "services: {app: {image: app, deploy: {mode: global}}}");
    let pause = |place: usize, number| {
        let task = fleet.tasks("app")[place];
        let report = NodeReport::Tasks(vec![TaskStatus { state: TaskState::Paused, ..task.status.clone() }]);
        Report { node: task.node.clone().expect("it runs"), turn: ReportOrder { session: 1, number }, report }
    };
    let (outdated, both) = (vec![pause(0, 5), pause(1, 5), pause(1, 4)], vec![pause(0, 5), pause(1, 5)]);
    let paused = |fleet: &Fleet| fleet.tasks("app").iter().filter(|it| it.status.state == TaskState::Paused).count();
    assert!(matches!(fleet.apply(Command::Reports(outdated)).result, Err(Refusal::Superseded { .. })));
    assert_eq!(paused(&fleet), 0);
    let name = |it: &Report| format!("node:{}", fleet.state.nodes[&it.node].facts.hostname);
    let names = Vec::from_iter(both.iter().map(name));
    assert!(fleet.apply(Command::Reports(both)).result.is_ok());
    assert_eq!(paused(&fleet), 2);
    let events = fleet.state.events.since(fleet.state.index - 1);
    assert_eq!(Vec::from_iter(events.map(|event| event.initiator.clone())), names);
    assert!(fleet.state.nodes.values().all(|node| node.last_report.number == 5));
}

#[test]
fn tasks_of_nodes_that_are_lost_together_move_once() {
    let mut fleet = Fleet::new(3);
    up(&mut fleet, "services: {app: {image: app, deploy: {replicas: 6}}}");
    let lost = ["n2", "n3", "unknown"].map(|node| (NodeId::from(node), NodeState::Down));
    fleet.hosts.retain(|node, _| node.as_str() == "n1");
    let created = fleet.state.task_sequence;
    assert!(fleet.apply(Command::ObserveNodes(lost.into())).result.is_ok());
    fleet.settle();
    assert_eq!((fleet.running("app").len(), fleet.state.task_sequence - created), (6, 4));
}

#[test]
fn snapshot_without_task_indexes_can_be_read() {
    let spec = Arc::new(stack("web", "services: {app: {image: app, deploy: {replicas: 3}}}"));
    let mut fleet = Fleet::new(2);
    fleet.up(&spec).expect("it is valid");
    let mut written = serde_json::to_value(&fleet.state).expect("a state serialises");
    written.as_object_mut().expect("a state").remove("names");
    let record = written["stacks"]["web"].as_object_mut().expect("a stack");
    record.remove("restless");
    record.remove("needs");
    let ids: Vec<&str> = fleet.state.tasks.keys().map(|id| id.as_str()).collect();
    record["tasks"]["app"] = serde_json::to_value(ids).expect("a list of ids");
    let mut read: orch_core::State = serde_json::from_value(written).expect("an older state can be read");
    read.rebuild_indexes();
    fleet.assignments = orch_core::Assignments::new(&read);
    fleet.state = read;
    fleet.settle();
    assert_eq!(fleet.running("app").len(), 3);
}

#[test]
fn reinstalled_host_is_reachable_despite_its_old_node_record() {
    let mut fleet = Fleet::new(3);
    let text = "services: {app: {image: app, ports: ['8080:80'], deploy: {mode: global}}}";
    up(&mut fleet, text);
    fleet.hosts.get_mut(&"n3".into()).expect("it is there").linked = false;
    fleet.observe("n3", NodeState::Down);
    fleet.join("n4", &BTreeMap::from([("address", "192.168.7.3")]));
    fleet.settle();
    let peers = |fleet: &Fleet, of: &str| {
        let assigned = fleet.assignments.of(&fleet.state, &of.into());
        let mesh: Vec<String> =
            assigned.mesh.iter().flat_map(|mesh| &*mesh.peers).map(|peer| peer.node.0.clone()).collect();
        let overlay = assigned.networks[0].overlay.iter().flat_map(|overlay| &*overlay.peers);
        let overlay: Vec<String> = overlay.map(|peer| peer.node.0.clone()).collect();
        assert_eq!(mesh, overlay);
        mesh
    };
    assert_eq!(peers(&fleet, "n4"), ["n1", "n2"]);
    assert_eq!(peers(&fleet, "n1"), ["n2", "n4"]);
    // A node that is down keeps its address while no other node has it: it may return soon.
    fleet.observe("n2", NodeState::Down);
    assert_eq!(peers(&fleet, "n1"), ["n2", "n4"]);
    fleet.observe("n4", NodeState::Down);
    fleet.observe("n4", NodeState::Ready);
    assert_eq!(peers(&fleet, "n1"), ["n2", "n4"]);
}
