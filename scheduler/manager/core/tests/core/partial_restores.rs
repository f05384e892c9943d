//! What a restore leaves alone, what it says, and how long the replaced data stays.

use std::collections::BTreeMap;
use std::sync::Arc;

use orch_core::{
    Answer, Command, DataCommand, Down, Naming, NodeState, RestoreStack, RestoreTarget, StackSnapshot, UpOptions,
};
use orch_spec::snapshot::Cause;

use crate::fleet::Fleet;
use crate::releases::{down, fleet, send, snapshot, up};
use crate::world::stack;

const SHOP: &str = "services:
  db: {image: 'db:1', volumes: ['data:/d'], deploy: {placement: {constraints: ['node.id == n1']}}}
  files: {image: files, volumes: ['uploads:/u']}
volumes: {data: {}, uploads: {}}";

/// Takes a snapshot with all its parts.
pub(crate) fn take(fleet: &mut Fleet, name: &str) -> StackSnapshot {
    let id = name.to_owned();
    let naming = Some(Naming { name: Some(id.clone()), cause: Cause::Manual, force: false, unremoved: None });
    let begin = DataCommand::Begin { id: id.clone(), stack: "web".to_owned(), naming };
    fleet.apply(Command::Data(begin)).result.expect("it begins");
    let sizes = fleet.state.snapshots[name].parts.iter().map(|it| (it.key.clone(), Default::default())).collect();
    let complete = DataCommand::Complete {
        id,
        paused_ms: 0,
        sizes,
        folder_ids: BTreeMap::new(),
        images: Default::default(),
        force: false,
    };
    fleet.apply(Command::Data(complete)).result.expect("it ends");
    fleet.state.snapshots[name].clone()
}

fn target(fleet: &Fleet, source: &StackSnapshot, is_all: bool) -> RestoreTarget {
    let mut target = RestoreTarget::Stack {
        name: "web".to_owned(),
        data_only: false,
        equal_images: BTreeMap::new(),
        folders: BTreeMap::new(),
        spared: BTreeMap::new(),
        reset: None,
    };
    if !is_all {
        fleet.state.narrow_restore(source, &mut target, true);
    }
    target
}

/// The keys that a restore would fill, and its warnings.
fn plan(fleet: &Fleet, source: &StackSnapshot, is_all: bool) -> (Vec<String>, String) {
    let plan = fleet.state.plan_restore(None, source, &target(fleet, source, is_all)).expect("it is admitted");
    (plan.exchanges.into_iter().map(|it| it.key).collect(), plan.answer.warnings.join("\n"))
}

/// Carries a restore out as the leader does. The replaced data gets the ID `id`.
fn restore(fleet: &mut Fleet, source: &StackSnapshot, is_all: bool, id: &str) -> Answer {
    let keys = plan(fleet, source, is_all).0;
    let target = target(fleet, source, is_all);
    let reserve = DataCommand::Reserve { id: id.to_owned(), stack: "web".to_owned(), nodes: Default::default() };
    fleet.apply(Command::Data(reserve)).result.expect("the ID is free");
    let copied = keys.iter().cloned().collect();
    let request = RestoreStack { source: source.id.clone(), id: id.to_owned(), copied, target };
    let answer = send(fleet, Command::Data(DataCommand::Restore(Box::new(request)))).expect("it is admitted");
    let kept = keys.into_iter().map(|key| (key, Default::default())).collect();
    let done = DataCommand::Exchanged { id: id.to_owned(), kept, folder_ids: BTreeMap::new(), is_incomplete: false };
    send(fleet, Command::Data(done)).expect("it ends");
    answer
}

/// The node of `uploads` is lost after a release, and the backup from before is pulled to the other one.
fn after_loss() -> (Fleet, StackSnapshot) {
    let mut fleet = fleet();
    let on_second = "['uploads:/u'], deploy: {placement: {constraints: ['node.id == n2']}}";
    up(&mut fleet, &SHOP.replace("['uploads:/u']", on_second));
    up(&mut fleet, SHOP);
    let mut backup = take(&mut fleet, "night");
    up(&mut fleet, &SHOP.replace("db:1", "db:2"));
    fleet.hosts.get_mut(&"n2".into()).expect("it is there").linked = false;
    fleet.observe("n2", NodeState::Down);
    fleet.settle();
    backup.id = "pulled".to_owned();
    fleet.state.place_pulled(&mut backup, &"n1".into());
    let reserve = DataCommand::Reserve { id: backup.id.clone(), stack: "web".to_owned(), nodes: ["n1".into()].into() };
    for step in [reserve, DataCommand::Import(Box::new(backup))] {
        fleet.apply(Command::Data(step)).result.expect("it is pulled");
    }
    let pulled = fleet.state.snapshots["pulled"].clone();
    (fleet, pulled)
}

#[test]
fn restore_after_a_loss_keeps_the_healthy_volume_and_its_version() {
    for is_down in [false, true] {
        let (mut fleet, backup) = after_loss();
        if is_down {
            down(&mut fleet, false);
        }
        let (keys, warnings) = plan(&fleet, &backup, false);
        assert_eq!(keys, ["uploads"]);
        assert!(warnings.contains("the data of web_data stay") && warnings.contains("--all night"), "{warnings}");
        restore(&mut fleet, &backup, false, "replaced");
        assert_eq!(crate::cluster::images(&fleet, "db"), ["db:2"]);
        let replaced = &fleet.state.snapshots["replaced"];
        let refusal = fleet.state.plan_restore(None, replaced, &target(&fleet, replaced, false)).unwrap_err();
        assert!(refusal.to_string().contains("still waits for data on"), "{refusal}");
        fleet.replay();
    }
}

#[test]
fn replaced_data_is_listed_and_comes_back_while_a_node_is_down() {
    let (mut fleet, backup) = after_loss();
    restore(&mut fleet, &backup, true, "replaced");
    let replaced = fleet.state.undo("web").expect("it is listed").snapshot.clone();
    let (keys, warnings) = plan(&fleet, &replaced, false);
    assert_eq!(keys, ["data"]);
    assert!(warnings.contains("web_uploads keeps its present data: its former data is on"), "{warnings}");
    assert!(fleet.state.check_removable("web", &replaced).is_err());

    let size = Some(Default::default());
    let collected = DataCommand::Collected { id: replaced.id, key: "uploads".to_owned(), size };
    fleet.apply(Command::Data(collected)).result.expect("it is recorded");
    let whole = &fleet.state.snapshots["replaced"];
    assert_eq!((whole.parts.len(), whole.awaited.len()), (2, 0));
}

#[test]
fn restore_leaves_the_volume_of_another_stack_also_while_that_is_down() {
    let mut fleet = Fleet::single_host();
    let owner = Arc::new(stack("shop", "{services: {db: {image: db, volumes: ['data:/d']}}, volumes: {data: {}}}"));
    let request = fleet.request(&owner, UpOptions::default());
    send(&mut fleet, Command::ApplyStack(request)).expect("it is accepted");
    let file = "services: {ui: {image: ui, volumes: ['shop_data:/s', 'own:/o']}}
volumes: {shop_data: {external: true}, own: {}}";
    up(&mut fleet, file);
    let source = take(&mut fleet, "monday");
    assert_eq!(plan(&fleet, &source, false).0, ["own"]);
    send(&mut fleet, Command::RemoveStack(Down { stack: "shop".to_owned(), ..Down::default() })).expect("it exists");
    let (keys, warnings) = plan(&fleet, &source, false);
    assert_eq!(keys, ["own"]);
    assert!(warnings.contains("shop_data keeps its present data, which is that of stack shop"), "{warnings}");
    assert_eq!(plan(&fleet, &source, true).0, ["own", "shop_data"]);
}

#[test]
fn restore_says_what_goes_back_besides_data() {
    let mut fleet = fleet();
    up(&mut fleet, SHOP);
    let source = take(&mut fleet, "good");
    assert_eq!(plan(&fleet, &source, false).1, "");
    up(&mut fleet, &SHOP.replace("'db:1',", "'db:2', environment: {PASSWORD: hunter2},"));
    let warnings = plan(&fleet, &source, false).1;
    assert!(warnings.contains("(db: image, environment") && warnings.contains("--data-only good"), "{warnings}");
    assert!(!warnings.contains("hunter2"), "{warnings}");
}

#[test]
fn snapshot_records_the_service_that_has_lost_its_network() {
    let mut fleet = Fleet::single_host();
    up(&mut fleet, "services: {web: {image: web}, vpn: {image: vpn}, db: {image: db, network_mode: 'service:vpn'}}");
    let removal = Down { stack: "web".to_owned(), services: vec!["vpn".to_owned()], ..Down::default() };
    send(&mut fleet, Command::RemoveStack(removal)).expect("it exists");
    let source = take(&mut fleet, "night");
    assert_eq!(Vec::from_iter(&source.content.left_out), ["db"]);
    assert!(plan(&fleet, &source, false).1.contains("service db gets no container"));
}

#[test]
fn only_later_restores_push_out_replaced_data() {
    let mut fleet = Fleet::single_host();
    let file = |version: u32| {
        format!("{{services: {{db: {{image: 'db:{version}', volumes: ['data:/d']}}}}, volumes: {{data: {{}}}}}}")
    };
    up(&mut fleet, &file(0));
    let source = take(&mut fleet, "good");
    restore(&mut fleet, &source, false, "orders");
    for version in 1..9 {
        snapshot(&mut fleet, &format!("up{version}"));
        up(&mut fleet, &file(version));
    }
    assert!(fleet.state.snapshots["orders"].is_listed());
    assert_eq!(fleet.state.undo_snapshots("web").len(), 6);
    for number in 0..9 {
        restore(&mut fleet, &source, false, &format!("later{number}"));
    }
    assert!(fleet.state.snapshots["orders"].is_listed(), "the trash would still keep it");

    fleet.pass(8 * 24 * 3_600_000);
    restore(&mut fleet, &source, false, "last");
    let restores = fleet.state.undo_snapshots("web").into_iter().filter(|it| it.cause == Cause::Restore);
    assert_eq!(restores.count(), 5);
}

#[test]
fn replaced_data_is_young_only_if_the_last_restore_has_copied_it() {
    const HOUR_MS: u64 = 3_600_000;
    let file = "{services: {db: {image: db, volumes: ['data:/d']}}, volumes: {data: {}}}";
    let mut fleet = Fleet::single_host();
    up(&mut fleet, file);
    let source = take(&mut fleet, "good");
    let age_at_restore = |fleet: &mut Fleet, id: &str| {
        fleet.pass(HOUR_MS);
        restore(fleet, &source, false, id);
        let summary = fleet.state.snapshots[id].restored.as_ref().expect("it is of a restore");
        summary.replaced_age_ms.map(|age| age / HOUR_MS)
    };

    assert_eq!(age_at_restore(&mut fleet, "first"), None);
    assert_eq!(age_at_restore(&mut fleet, "second"), Some(1));

    // Any data may come into the volume of a stack that is down.
    down(&mut fleet, false);
    up(&mut fleet, file);
    assert_eq!(age_at_restore(&mut fleet, "third"), None);
    assert_eq!(age_at_restore(&mut fleet, "fourth"), Some(1));
}

#[test]
fn young_data_stays_if_its_source_is_gone() {
    for is_source_removed in [false, true] {
        let mut fleet = Fleet::single_host();
        up(&mut fleet, "{services: {db: {image: db, volumes: ['data:/d']}}, volumes: {data: {}}}");
        let (old, good) = (take(&mut fleet, "old"), take(&mut fleet, "good"));
        restore(&mut fleet, &good, false, "first");
        if is_source_removed {
            fleet.state.snapshots.remove(&good.id);
        }

        restore(&mut fleet, &old, false, "has-good-data");
        for round in 0..7 {
            fleet.pass(600_000);
            restore(&mut fleet, &old, false, &format!("search-{round}"));
        }
        let is_kept = fleet.state.snapshots.get("has-good-data").is_some_and(StackSnapshot::is_listed);
        assert_eq!(is_kept, is_source_removed);
    }
}

#[test]
fn pull_records_host_names_only_once_all_managers_know_them() {
    for (rules, count) in [(28, 0), (orch_core::rules::NEWEST, 1)] {
        let mut fleet = Fleet::with_rules(2, rules);
        up(&mut fleet, SHOP);
        let mut backup = StackSnapshot { id: "pulled".to_owned(), name: "day".to_owned(), ..take(&mut fleet, "night") };
        Arc::make_mut(&mut backup.content).host_names = [("db.1".to_owned(), "0123456789ab".to_owned())].into();

        let reserve =
            DataCommand::Reserve { id: backup.id.clone(), stack: "web".to_owned(), nodes: ["n1".into()].into() };
        for step in [reserve, DataCommand::Import(Box::new(backup))] {
            fleet.apply(Command::Data(step)).result.expect("it is pulled");
        }
        assert_eq!(fleet.state.snapshots["pulled"].content.host_names.len(), count);
    }
}
