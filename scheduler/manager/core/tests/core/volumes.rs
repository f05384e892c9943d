//! Volumes on the nodes of a cluster: moves to another node, and what a drain says beforehand.

use std::collections::{BTreeMap, BTreeSet};

use orch_core::drain::{self, Fate};
use orch_core::volume_move::Due;
use orch_core::{
    Act, Action, Availability, Command, Hint, NodeState, PlaceVolume, Refusal, Scale, UpdateNode, VolumeFault,
    VolumeMoveEnd, VolumeStep,
};
use orch_spec::id::NodeId;
use orch_spec::task::TaskState;

use crate::cluster::up;
use crate::fleet::Fleet;

const DATABASE: &str =
    "services: {db: {image: db, volumes: ['data:/data', 'log:/log']}, app: {image: app}}\nvolumes: {data: {}, log: {}}";

fn step(fleet: &mut Fleet, step: VolumeStep) -> Result<(), Refusal> {
    let result = fleet.apply(Command::PlaceVolume(PlaceVolume { volume: "web_data".to_owned(), step })).result;
    fleet.settle();
    result.map(drop)
}

/// The node that has the data, and another one.
fn places(fleet: &Fleet) -> (NodeId, NodeId) {
    let home = fleet.state.volumes["web_data"].pinned.clone().expect("its service runs");
    let other = fleet.hosts.keys().find(|node| **node != home).expect("there are several").clone();
    (home, other)
}

#[test]
fn service_waits_while_its_volumes_move_and_then_runs_on_the_new_node() {
    let mut fleet = Fleet::new(3);
    up(&mut fleet, DATABASE);
    let (home, other) = places(&fleet);
    step(&mut fleet, VolumeStep::Hold { to: other.clone() }).expect("it can move");
    assert_eq!(fleet.running("db"), [], "its files must not change while they are copied");
    let waiting = fleet.tasks("db").into_iter().find(|task| task.is_replica()).expect("it is to run again");
    let why = "no suitable node: 3 nodes do not take it while volume web_data is being moved";
    assert_eq!(waiting.unplaced(), why);
    // A volume that the service mounts too moves with it.
    let since = fleet.state.volumes["web_log"].moving.clone().expect("it moves too").since;
    step(&mut fleet, VolumeStep::Hold { to: other.clone() }).expect("a repeated command continues the move");
    assert_eq!(fleet.state.volumes["web_log"].moving.as_ref().map(|moving| moving.since), Some(since));
    step(&mut fleet, VolumeStep::Pin { node: other.clone() }).expect("its data has arrived");
    assert_eq!(fleet.running("db"), [(1, other.clone())]);
    assert_eq!(fleet.state.volumes["web_data"].moved_from, Some(home));
    step(&mut fleet, VolumeStep::Release).expect("the former copy is gone");
    assert_eq!(fleet.state.volumes["web_data"].moved_from, None);
    assert_eq!(fleet.running("db"), [(1, other)]);
    fleet.replay();
}

#[test]
fn released_volume_stays_where_its_data_is() {
    let mut fleet = Fleet::new(2);
    up(&mut fleet, DATABASE);
    let (home, other) = places(&fleet);
    step(&mut fleet, VolumeStep::Hold { to: other }).expect("it can move");
    step(&mut fleet, VolumeStep::Release).expect("the move is given up");
    assert_eq!(fleet.running("db"), [(1, home)]);
    fleet.replay();
}

#[test]
fn stopped_service_follows_its_volume_and_stays_stopped() {
    let mut fleet = Fleet::new(2);
    up(&mut fleet, DATABASE);
    let (_, other) = places(&fleet);
    let act = |action: Action| {
        Command::Act(Act {
            stack: "web".to_owned(),
            services: vec!["db".to_owned()],
            tasks: Vec::new(),
            action,
            timeout: None,
            signal: None,
            no_deps: false,
            remove_volumes: false,
            stop: false,
            implicit: false,
            for_snapshot: None,
        })
    };
    assert!(fleet.apply(act(Action::Stop)).result.is_ok());
    fleet.settle();
    step(&mut fleet, VolumeStep::Hold { to: other.clone() }).expect("it can move");
    step(&mut fleet, VolumeStep::Pin { node: other.clone() }).expect("its data has arrived");
    assert_eq!(fleet.running("db"), []);
    let task = fleet.tasks("db")[0];
    assert_eq!((task.node.as_ref(), task.status.state), (Some(&other), TaskState::Created));
    assert!(fleet.apply(act(Action::Start)).result.is_ok());
    fleet.settle();
    assert_eq!(fleet.running("db"), [(1, other)]);
}

#[test]
fn volume_does_not_move_to_a_node_that_cannot_run_its_service() {
    let mut fleet = Fleet::new(2);
    let text = "services: {db: {image: db, volumes: ['data:/data'], deploy: {placement: {constraints: [node.hostname == host-n1]}}}}\nvolumes: {data: {}}";
    up(&mut fleet, text);
    let refused = step(&mut fleet, VolumeStep::Hold { to: "n2".into() }).expect_err("its constraint names the first");
    assert_eq!(
        refused.to_string(),
        "node host-n2 cannot run service db, which uses volume web_data: it does not meet `node.hostname == host-n1`"
    );
    assert!(refused.hint().is_some());
    let there = step(&mut fleet, VolumeStep::Hold { to: "n1".into() }).expect_err("it is there");
    assert!(matches!(there, Refusal::Volume(VolumeFault::There { .. })), "{there}");
    assert_eq!(fleet.running("db").len(), 1, "a refused move stops nothing");
}

#[test]
fn volume_of_a_returned_node_is_given_back_to_its_service() {
    let mut fleet = Fleet::new(2);
    up(&mut fleet, DATABASE);
    let (home, other) = places(&fleet);
    fleet.hosts.get_mut(&home).expect("it is there").linked = false;
    fleet.observe(home.as_str(), NodeState::Down);
    assert!(fleet.apply(Command::RemoveNode { node: home.clone(), force: true }).result.is_ok());
    fleet.settle();
    assert_eq!(fleet.running("db").last(), Some(&(1, other)), "with an empty volume");
    // The host has joined again, with a new identity and its old data.
    fleet.hosts.remove(&home);
    fleet.join("n3", &std::collections::BTreeMap::new());
    step(&mut fleet, VolumeStep::Pin { node: "n3".into() }).expect("it can run there");
    assert_eq!(fleet.running("db"), [(1, "n3".into())]);
    assert_eq!(fleet.state.volumes["web_data"].moved_from, None, "nothing was copied, so both stay");
    fleet.replay();
}

#[test]
fn drain_plan_names_what_moves_and_what_waits_and_changes_nothing() {
    let mut fleet = Fleet::new(2);
    up(&mut fleet, DATABASE);
    let (home, other) = places(&fleet);
    let text = "services: {db: {image: db, volumes: ['data:/data', 'log:/log']}, app: {image: app, deploy: {replicas: 4}}, all: {image: all, deploy: {mode: global}}}\nvolumes: {data: {}, log: {}}";
    up(&mut fleet, text);
    let before = fleet.state.clone();
    let planned: Vec<String> = drain::plan(&fleet.state, &home)
        .into_iter()
        .map(|task| match task.fate {
            Fate::Moves(to) => format!("{} -> {to}", task.container.trim_end_matches(char::is_numeric)),
            Fate::Waits { why, volumes } => format!("{} waits: {why} [{}]", task.container, volumes.join(" ")),
            Fate::Ends => "a global task ends".to_owned(),
            Fate::Stays => format!("{} stays", task.container),
        })
        .collect();
    assert_eq!(fleet.state, before);
    let waits = |line: &String| line.starts_with("web-db-1 waits") && line.ends_with("[web_data web_log]");
    assert!(planned.iter().any(|line| waits(line) && line.contains("1 node is drained")), "{planned:?}");
    assert!(planned.contains(&"a global task ends".to_owned()), "{planned:?}");
    let moves = planned.iter().filter(|line| **line == format!("web-app- -> {other}")).count();
    let request = UpdateNode { node: home, availability: Some(Availability::Drain), ..UpdateNode::default() };
    let there = fleet.running("app").iter().filter(|(_, node)| *node == request.node).count();
    assert_eq!(moves, there, "{planned:?}");
    assert!(fleet.apply(Command::UpdateNode(request)).result.is_ok());
    fleet.settle();
    assert_eq!((fleet.running("db").len(), fleet.running("app").len()), (0, 4), "as planned");
}

#[test]
fn managers_find_each_step_of_a_move_until_the_former_copy_is_gone() {
    let mut fleet = Fleet::new(3);
    up(&mut fleet, DATABASE);
    let (home, other) = places(&fleet);
    step(&mut fleet, VolumeStep::Move { to: other.clone() }).expect("it can move");
    assert_eq!(fleet.running("db"), []);
    let since = fleet.state.volumes["web_data"].moving.as_ref().expect("it moves").since;
    let volumes: BTreeSet<String> = ["web_data", "web_log"].map(str::to_owned).into();
    let copy = Due::Copy { since, from: Some(home.clone()), to: other.clone(), volumes, by_client: false };
    assert_eq!(fleet.state.due_volume_steps(), [copy].into());
    let arrived = |since| VolumeStep::Arrive { since, copies: BTreeMap::new() };
    step(&mut fleet, arrived(since - 1)).expect("nothing is wrong");
    assert_eq!(fleet.state.volumes["web_data"].pinned.as_ref(), Some(&home), "that was another move");

    fleet.sick.insert("db".to_owned());
    fleet.hosts.get_mut(&other).expect("it is there").linked = false;
    step(&mut fleet, arrived(since)).expect("its data has arrived");
    assert_eq!(fleet.state.due_volume_steps(), BTreeSet::new(), "the copy stays until the service runs");
    let again = step(&mut fleet, VolumeStep::Move { to: home.clone() }).expect_err("the former copy is there");
    assert!(matches!(again, Refusal::Volume(VolumeFault::Unfinished { .. })), "{again}");
    fleet.sick.clear();
    fleet.hosts.get_mut(&other).expect("it is there").linked = true;
    fleet.settle();
    assert_eq!(fleet.running("db"), [(1, other)]);
    let removals = ["web_data", "web_log"].map(|volume| {
        let (volume, from) = (volume.to_owned(), home.clone());
        Due::Remove { volume, from, by_client: false }
    });
    assert_eq!(fleet.state.due_volume_steps(), removals.into());
    step(&mut fleet, VolumeStep::Forget { from: home }).expect("it is gone");
    assert_eq!(fleet.state.due_volume_steps().len(), 1, "each volume has a copy of its own");
    fleet.replay();
}

#[test]
fn abandoned_move_starts_the_service_where_its_data_is_and_says_why() {
    let mut fleet = Fleet::new(2);
    up(&mut fleet, DATABASE);
    let (home, other) = places(&fleet);
    step(&mut fleet, VolumeStep::Move { to: other.clone() }).expect("it can move");
    let since = fleet.state.volumes["web_data"].moving.as_ref().expect("it moves").since;
    step(&mut fleet, VolumeStep::GiveUp { since, why: "disk full".to_owned() }).expect("it moves");
    assert_eq!(fleet.running("db"), [(1, home.clone())]);
    let ends: Vec<_> = fleet.state.volumes.values().map(|volume| volume.last_move.clone()).collect();
    let end = VolumeMoveEnd { since, result: Err("disk full".to_owned()) };
    assert_eq!(ends, [Some(end.clone()), Some(end)], "both volumes moved together");
    // A node that is removed takes no data with it.
    step(&mut fleet, VolumeStep::Move { to: other.clone() }).expect("it can move");
    assert!(fleet.apply(Command::RemoveNode { node: other, force: true }).result.is_ok());
    fleet.settle();
    assert_eq!((fleet.running("db"), fleet.state.due_volume_steps()), (vec![(1, home)], BTreeSet::new()));
    fleet.replay();
}

#[test]
fn managers_leave_the_move_of_an_older_client_to_it_at_first() {
    let mut fleet = Fleet::new(2);
    up(&mut fleet, DATABASE);
    let (_, other) = places(&fleet);
    step(&mut fleet, VolumeStep::Hold { to: other.clone() }).expect("it can move");
    let is_left = |due: &Due| matches!(due, Due::Copy { by_client: true, .. } | Due::Remove { by_client: true, .. });
    assert!(fleet.state.due_volume_steps().iter().all(is_left) && fleet.state.due_volume_steps().len() == 1);
    step(&mut fleet, VolumeStep::Pin { node: other }).expect("its data has arrived");
    assert!(fleet.state.due_volume_steps().iter().all(is_left) && fleet.state.due_volume_steps().len() == 2);
}

#[test]
fn task_whose_volume_was_removed_is_refused_until_up_creates_it_again() {
    let mut fleet = Fleet::new(2);
    up(&mut fleet, DATABASE);
    let scale = |fleet: &mut Fleet, replicas| {
        let services = [("db".to_owned(), replicas)].into();
        fleet.apply(Command::Scale(Scale { stack: "web".to_owned(), services, ..Scale::default() })).result.map(drop)
    };
    scale(&mut fleet, 0).expect("it can be scaled");
    fleet.settle();
    assert!(fleet.apply(Command::RemoveVolume { name: "web_data".to_owned() }).result.is_ok());
    fleet.settle();
    let refusal = scale(&mut fleet, 1).expect_err("its volume is gone");
    assert_eq!(refusal.to_string(), "volume web_data of service db was removed");
    up(&mut fleet, DATABASE);
    scale(&mut fleet, 1).expect("it has a volume again");
    fleet.settle();
    assert_eq!(fleet.running("db").len(), 1);
    fleet.replay();
}

#[test]
fn task_whose_network_was_removed_is_refused() {
    let mut fleet = Fleet::new(2);
    up(&mut fleet, "services: {app: {image: app, networks: [old], deploy: {replicas: 1}}}\nnetworks: {old: {}}");
    up(&mut fleet, "services: {app: {image: app, deploy: {replicas: 1}}}");
    fleet.pass(60_000);
    let _ = fleet.apply(Command::RemoveNetwork { name: "web_old".into() });
    fleet.settle();
    let _ = fleet.apply(Command::RollbackService { stack: "web".to_owned(), service: "app".to_owned() });
    fleet.pass(60_000);
    assert_eq!(fleet.running("app").len(), 1, "a rollback that cannot start a task stops none");

    up(&mut fleet, "services: {app: {image: app, deploy: {replicas: 0}}}");
    fleet.pass(60_000);
    assert!(fleet.apply(Command::RemoveNetwork { name: "web_default".into() }).result.is_ok());
    fleet.settle();
    let scale = Scale { stack: "web".to_owned(), services: [("app".to_owned(), 1)].into(), ..Scale::default() };
    let refusal = fleet.apply(Command::Scale(scale)).result.expect_err("its network is gone");
    assert_eq!(refusal.to_string(), "no such network: web_default");
    fleet.replay();
}

#[test]
fn changes_that_leave_data_behind_are_warned_of() {
    let text = |deploy: &str| {
        format!(
            "services: {{db: {{image: db, volumes: ['data:/data', /cache], deploy: {{{deploy}}}}}}}\nvolumes: {{data: {{}}}}"
        )
    };
    for (changed, warning) in [
        (text("placement: {constraints: [node.labels.a != b]}"), "the anonymous volume at /cache does not move"),
        (text("mode: global, placement: {constraints: [node.labels.a == b]}"), "does volume web_data have its data"),
        (
            text("update_config: {order: start-first}").replace("image: db", "image: 'db:2'"),
            "empty anonymous volume at /cache",
        ),
    ] {
        let mut fleet = Fleet::new(2);
        up(&mut fleet, &text(""));
        let warnings = fleet.up(&crate::cluster::file(&changed)).expect("it is admitted").warnings.concat();
        assert!(warnings.contains(warning), "{warnings}");
    }
}

/// `db` runs with `data` on `n1`. Its next version also mounts `log`, which is on `n2`, and a new volume.
fn update_with_volumes_apart() -> (Fleet, String) {
    let mut fleet = Fleet::new(2);
    let volumes = "volumes: {data: {}, log: {}, new: {}}";
    let on = |node| format!("deploy: {{placement: {{constraints: [node.hostname == host-{node}]}}}}");
    let file =
        |db: &str, app: &str| format!("services: {{db: {{image: db, {db}}}, app: {{image: app, {app}}}}}\n{volumes}");
    let (data, log) = ("volumes: ['data:/data']", "volumes: ['log:/log']");
    up(&mut fleet, &file(&format!("{data}, {}", on("n1")), &format!("{log}, {}", on("n2"))));
    up(&mut fleet, &file(data, log));
    fleet.pass(60_000);
    let text = file("volumes: ['data:/data', 'log:/log', 'new:/new']", log);
    up(&mut fleet, &text);
    assert_eq!(fleet.running("db"), [(1, "n1".into())], "the former version serves");
    (fleet, text)
}

/// Moves a volume as the managers do, and checks that no other one moves and that no container keeps it.
fn move_alone(fleet: &mut Fleet, name: &str, from: &str, to: &str) {
    let apply = |fleet: &mut Fleet, step| {
        fleet.apply(Command::PlaceVolume(PlaceVolume { volume: name.to_owned(), step })).result.expect("it can move");
        fleet.settle();
    };
    apply(fleet, VolumeStep::Move { to: to.into() });
    let volume = &fleet.state.volumes[name];
    let since = volume.moving.as_ref().expect("it moves").since;
    let copy = Due::Copy {
        since,
        from: Some(from.into()),
        to: to.into(),
        volumes: [name.to_owned()].into(),
        by_client: false,
    };
    assert_eq!(fleet.state.due_volume_steps(), [copy].into());
    assert!(volume.users.iter().all(|id| fleet.state.tasks[id].assigned().is_none()), "the copy waits for a container");
    apply(fleet, VolumeStep::Arrive { since, copies: BTreeMap::new() });
}

#[test]
fn move_brings_together_the_volumes_of_a_service() {
    let (mut fleet, _) = update_with_volumes_apart();
    move_alone(&mut fleet, "web_log", "n2", "n1");
    assert_eq!(fleet.running("db"), [(1, "n1".into())]);
    assert_eq!(fleet.state.volumes["web_new"].pinned, Some("n1".into()), "the next version has started");
    fleet.replay();
}

#[test]
fn move_takes_the_serving_version_along_while_the_next_one_has_no_node() {
    let (mut fleet, text) = update_with_volumes_apart();
    move_alone(&mut fleet, "web_data", "n1", "n2");
    assert_eq!(fleet.running("db"), [(1, "n2".into())]);
    up(&mut fleet, &text);
    assert_eq!(fleet.state.volumes["web_new"].pinned, Some("n2".into()), "the next version has started");
    fleet.replay();
}

#[test]
fn move_does_not_wait_for_a_paused_task_whose_replacement_has_no_node() {
    let (mut fleet, text) = update_with_volumes_apart();
    up(&mut fleet, &text.replace(", 'log:/log', 'new:/new'", ""));
    fleet.pass(60_000);
    fleet.act(Action::Pause, &["db"]).result.expect("it runs");
    fleet.settle();
    up(&mut fleet, &text);
    move_alone(&mut fleet, "web_data", "n1", "n2");
    assert_eq!(fleet.running("db"), [(1, "n2".into())]);
}

#[test]
fn refused_removal_of_the_last_manager_gives_up_no_volume() {
    use orch_core::security::{Candidate, SecretBytes, SecurityCommand};
    let mut fleet = Fleet::new(1);
    let first = Candidate { node: "n1".into(), key: "key".to_owned(), address: "n1:7373".to_owned() };
    let open = SecurityCommand::Open { authority: vec![1], key: SecretBytes(vec![2]), certificate_life: 0, first };
    fleet.apply(Command::Security(open)).result.expect("the cluster is new");
    fleet.report(&"n1".into(), orch_assignment::NodeReport::Volumes { all: true, copies: BTreeMap::new() });
    crate::cluster::up(&mut fleet, "services: {db: {image: db, volumes: ['data:/data']}}\nvolumes: {data: {}}");
    let before = fleet.state.volumes.clone();
    assert!(before["web_data"].data.is_some());
    fleet.apply(Command::RemoveNode { node: "n1".into(), force: true }).result.expect_err("it is the last manager");
    assert_eq!(fleet.state.volumes, before);
}
