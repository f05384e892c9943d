//! Single services that clients read, change and write back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use orch_core::rules::NEWEST;
use orch_core::{
    Answer, ChangeObject, Command, Down, MemberChange, NewNetwork, NewObject, ObjectKind, PutService, Refusal,
    RolloutState, Scale, Unmet, UpdateNode,
};
use orch_spec::id::TaskId;
use orch_spec::load::{LoadRequest, ReadError, Source, load};
use orch_spec::model::{
    ContentBytes, CopyOf, GrantSpec, MountSource, MountSpec, NetworkMode, ServiceSpec, StackSpec, VolumeSpec,
};
use orch_spec::swarm;
use orch_spec::task::Health;

use crate::cluster::{file, images, rollout, up};
use crate::fleet::Fleet;
use crate::world::stack;

/// The request that writes a service of the stack `web` back as it is.
pub(crate) fn unchanged(fleet: &Fleet, service: &str) -> PutService {
    let version = fleet.state.service_version("web", service);
    let spec = version.map(|it| fleet.state.definition("web", &it.settings)).unwrap_or_default();
    let (stack, service) = ("web".to_owned(), service.to_owned());
    PutService { stack, service, spec: Arc::new(spec), version: version.map(|it| it.index), ..PutService::default() }
}

fn put(fleet: &mut Fleet, request: PutService) -> Result<Answer, Refusal> {
    let result = fleet.apply(Command::PutService(request)).result;
    fleet.settle();
    result
}

/// Changes a service, or creates it.
fn change(fleet: &mut Fleet, service: &str, edit: impl FnOnce(&mut ServiceSpec)) -> Result<Answer, Refusal> {
    let mut request = unchanged(fleet, service);
    let spec = Arc::make_mut(&mut request.spec);
    if spec.image.is_empty() {
        "app:1".clone_into(&mut spec.image);
    }
    edit(spec);
    request.image_id = format!("sha256:{}", spec.image);
    for mount in &spec.volumes {
        let MountSource::Volume { name: Some(name), .. } = &mount.source else { continue };
        let volume = VolumeSpec { name: name.clone(), external: !name.starts_with("web_"), ..VolumeSpec::default() };
        request.volumes.insert(name.clone(), volume);
    }
    put(fleet, request)
}

fn roll_back(fleet: &mut Fleet, service: &str) -> Result<Answer, Refusal> {
    let previous =
        fleet.state.service_version("web", service).and_then(|it| it.previous.as_ref()).expect("previous settings");
    let spec = Arc::new(fleet.state.definition("web", previous));
    put(fleet, PutService { spec, is_rollback: true, ..unchanged(fleet, service) })
}

fn mount(spec: &mut ServiceSpec, volume: &str) {
    let source =
        MountSource::Volume { name: Some(volume.to_owned()), nocopy: false, subpath: None, labels: BTreeMap::new() };
    spec.volumes.push(MountSpec { source, target: format!("/{volume}"), read_only: false });
}

fn remove(fleet: &mut Fleet, service: &str) {
    let down = Down { stack: "web".to_owned(), services: vec![service.to_owned()], ..Down::default() };
    fleet.apply(Command::RemoveStack(down)).result.expect("it can be removed");
    fleet.settle();
}

fn tasks(fleet: &Fleet) -> BTreeSet<TaskId> {
    fleet.state.tasks.keys().cloned().collect()
}

/// A stack file; every other file has one line.
struct Text<'t>(&'t str);

impl Source for Text<'_> {
    fn read(&self, path: &str, _: usize) -> Result<Vec<u8>, ReadError> {
        Ok(if path == "/stack.yaml" { self.0 } else { "A=1" }.into())
    }

    fn is_file(&self, path: &str) -> bool {
        path == "/stack.yaml"
    }
}

#[test]
fn definition_of_every_stack_file_changes_nothing_when_it_is_written_back() {
    let mut count = 0;
    for (path, text) in orch_test_needs::stack_files() {
        let (files, project_name) = (vec!["/stack.yaml".to_owned()], Some("web".to_owned()));
        let request = LoadRequest { files, project_name, working_dir: "/".to_owned(), ..LoadRequest::default() };
        let (mut fleet, spec) = (Fleet::new(1), load(&request, &Text(&text)).spec);
        let Some(spec) = spec.map(Arc::new).filter(|it| fleet.up(it).is_ok()) else { continue };
        fleet.settle();
        for (name, _) in spec.services.iter().filter(|(_, it)| !it.deploy.mode.is_job() && it.provider.is_none()) {
            let (before, path) = (fleet.state.stacks["web"].services[name].revision, path.display());
            let answer = fleet.apply(Command::PutService(unchanged(&fleet, name))).result;
            let plan = answer.unwrap_or_else(|refusal| panic!("{path}: {refusal}")).plan;
            assert!(plan.is_empty() && plan.settings.is_empty(), "{path}: {plan}");
            assert_eq!(fleet.state.stacks["web"].services[name].revision, before, "{path}: {name}");
            count += 1;
        }
    }
    assert!(count > 15, "only {count} services were deployed");
}

#[test]
fn of_two_writes_with_one_version_one_succeeds_and_every_command_makes_a_version() {
    let mut fleet = Fleet::new(2);
    up(&mut fleet, "services: {app: {image: app}}");
    let is_stale = |result| matches!(result, Err(Refusal::Unmet(Unmet::OtherVersion(_))));
    let request = unchanged(&fleet, "app");
    // A restart and its statuses are no change.
    fleet.restart("app").result.expect("it can be restarted");
    fleet.settle();
    assert!(put(&mut fleet, request.clone()).is_ok());
    assert!(is_stale(put(&mut fleet, request)));

    let request = unchanged(&fleet, "app");
    let scale = Scale { stack: "web".to_owned(), services: [("app".to_owned(), 2)].into(), ..Scale::default() };
    fleet.apply(Command::Scale(scale)).result.expect("it can be scaled");
    assert!(is_stale(put(&mut fleet, request)));

    let request = unchanged(&fleet, "app");
    remove(&mut fleet, "app");
    change(&mut fleet, "app", |_| {}).expect("it can be created again");
    assert!(is_stale(put(&mut fleet, request)));

    let update = UpdateNode { node: "n1".into(), version: Some(0), ..UpdateNode::default() };
    assert!(fleet.apply(Command::UpdateNode(update.clone())).result.is_ok());
    assert!(is_stale(fleet.apply(Command::UpdateNode(update)).result));
    fleet.replay();
}

#[test]
fn only_a_service_of_swarm_stops_when_no_node_meets_its_constraint() {
    let mut fleet = Fleet::new(1);
    let label = |fleet: &mut Fleet, zone: &str| {
        let labels = [("zone".to_owned(), zone.to_owned())].into();
        assert!(
            fleet
                .apply(Command::UpdateNode(UpdateNode { node: "n1".into(), labels, ..UpdateNode::default() }))
                .result
                .is_ok()
        );
        fleet.settle();
        let placed = fleet.state.tasks.values().filter(|it| it.node.is_some());
        BTreeSet::from_iter(placed.map(|it| it.service.clone())).into_iter().collect::<Vec<_>>().join(" ")
    };
    label(&mut fleet, "a");
    up(&mut fleet, "services: {file: {image: app, deploy: {placement: {constraints: [node.labels.zone == a]}}}}");
    change(&mut fleet, "swarm", |spec| {
        spec.labels.insert(swarm::LABEL.to_owned(), swarm::IN_STACK.to_owned());
        spec.deploy.placement.constraints = vec!["node.labels.zone==a".parse().expect("a constraint")];
    })
    .expect("a new service");
    assert_eq!(label(&mut fleet, "b"), "file");
    assert_eq!(label(&mut fleet, "a"), "file swarm");
}

#[test]
fn writes_of_one_deploy_are_one_release() {
    let mut fleet = Fleet::new(1);
    let deploy = |fleet: &mut Fleet, services: &[(&str, &str)]| {
        for (service, image) in services {
            change(fleet, service, |spec| spec.image = format!("app:{image}")).expect("it can be written");
        }
        fleet.state.releases["web"].count
    };
    assert_eq!(deploy(&mut fleet, &[("a", "1"), ("b", "1"), ("c", "1")]), 1);
    assert_eq!(deploy(&mut fleet, &[("c", "1"), ("a", "2"), ("b", "2")]), 2);
    assert_eq!(deploy(&mut fleet, &[("c", "3")]), 3, "the last deploy has written it too");
    fleet.pass(30_000);
    assert_eq!(deploy(&mut fleet, &[("a", "4"), ("b", "4")]), 4);
    fleet.apply(Command::RollbackStack { stack: "web".to_owned(), release: None }).result.expect("a rollback");
    assert_eq!(["a", "b", "c"].map(|it| unchanged(&fleet, it).spec.image.clone()), ["app:2", "app:2", "app:3"]);
    remove(&mut fleet, "c");
    deploy(&mut fleet, &[("a", "5"), ("b", "5")]);
    fleet.pass(30_000);
    deploy(&mut fleet, &[("a", "6"), ("b", "6")]);
    fleet.apply(Command::RollbackStack { stack: "web".to_owned(), release: None }).result.expect("a rollback");
    assert_eq!(Vec::from_iter(fleet.state.stacks["web"].services.keys()), ["a", "b"], "a removed service stays so");
    fleet.replay();
}

#[test]
fn rollback_of_an_unproved_secret_outlives_a_scale_but_not_new_containers() {
    let mut fleet = Fleet::new(1);
    let secret = |byte| {
        let content = Arc::new(ContentBytes(vec![byte]));
        NewObject { kind: ObjectKind::Secret, name: "word".to_owned(), content, labels: BTreeMap::new() }
    };
    let content = |fleet: &Fleet| fleet.state.revision(fleet.tasks("app")[0].revision).files[0].content.0[0];
    fleet.apply(Command::CreateObject(secret(1))).result.expect("a secret");
    let grant = GrantSpec { source: "word".to_owned(), target: "/word".to_owned(), ..GrantSpec::default() };
    change(&mut fleet, "app", |spec| spec.secrets.push(grant)).expect("it can be created");
    let NewObject { kind, name, content: new, .. } = secret(2);
    fleet.apply(Command::ChangeObject(ChangeObject { kind, name, content: new })).result.expect("a new content");
    // A password that has proved itself would stay.
    assert!(fleet.state.stacks["web"].services["app"].is_rolling());
    roll_back(&mut fleet, "app").expect("a rollback");
    let request = unchanged(&fleet, "app");
    put(&mut fleet, request).expect("a write");
    assert_eq!(content(&fleet), 1);
    let request = PutService { force: true, ..unchanged(&fleet, "app") };
    put(&mut fleet, request).expect("a write");
    assert_eq!(content(&fleet), 2);
}

#[test]
fn rollback_brings_back_what_swarm_cannot_express() {
    let mut fleet = Fleet::new(1);
    let text =
        "{services: {app: {image: app, ports: ['127.0.0.1:80:80'], configs: [own]}}, configs: {own: {content: a}}}";
    up(&mut fleet, text);
    let before = unchanged(&fleet, "app").spec;
    change(&mut fleet, "app", |spec| (spec.ports, spec.configs) = Default::default()).expect("it can be changed");
    roll_back(&mut fleet, "app").expect("a rollback");
    assert_eq!(unchanged(&fleet, "app").spec, before);
}

#[test]
fn joined_container_follows_the_update_of_its_owner() {
    let mut fleet = Fleet::new(1);
    up(&mut fleet, "services: {db: {image: app}, side: {image: app, network_mode: 'service:db'}}");
    let before = tasks(&fleet);
    change(&mut fleet, "db", |spec| spec.tty = true).expect("it can be changed");
    assert!(before.is_disjoint(&tasks(&fleet)));
    assert!(fleet.tasks("side")[0].namespace_parents().eq([&fleet.tasks("db")[0].id]));
}

#[test]
fn creation_overwrites_nothing() {
    let mut fleet = Fleet::new(1);
    up(&mut fleet, "services: {a_b: {image: app}}");
    let mut create = |stack: &str, service: &str, kind: &str| {
        let labels = [(swarm::LABEL.to_owned(), kind.to_owned())].into();
        let spec = Arc::new(ServiceSpec { image: "app".to_owned(), labels, ..ServiceSpec::default() });
        put(
            &mut fleet,
            PutService { stack: stack.to_owned(), service: service.to_owned(), spec, ..PutService::default() },
        )
        .is_ok()
    };
    let (alone, in_stack) = (swarm::ALONE, swarm::IN_STACK);
    for (stack, service, kind) in [
        ("web", "a_b", in_stack),
        ("web", "A_b", in_stack),
        ("web_a", "b", in_stack),
        ("web_a_b", "Web_a_b", alone),
        ("web", "web", alone),
    ] {
        assert!(!create(stack, service, kind), "{stack} {service}");
    }
    assert!(create("db", "Db", alone) && create("web", "c", in_stack));
    assert!(!create("db", "db", alone) && !create("db", "other", in_stack));
}

#[test]
fn scale_and_labels_replace_no_container_and_a_second_rollback_undoes_the_first() {
    let mut fleet = Fleet::new(2);
    change(&mut fleet, "app", |spec| spec.deploy.replicas = Some(2)).expect("it can be created");
    let first = tasks(&fleet);
    change(&mut fleet, "app", |spec| spec.deploy.labels = [("a".to_owned(), "b".to_owned())].into()).expect("labels");
    change(&mut fleet, "app", |spec| spec.deploy.replicas = Some(3)).expect("it can be scaled");
    roll_back(&mut fleet, "app").expect("the number goes back");
    assert_eq!(tasks(&fleet), first);

    change(&mut fleet, "app", |spec| "app:2".clone_into(&mut spec.image)).expect("it can be updated");
    for wanted in ["app:1", "app:2"] {
        fleet.pass(20_000);
        fleet.settle();
        roll_back(&mut fleet, "app").expect("it can be rolled back");
        for _ in 0..4 {
            fleet.pass(6_000);
            fleet.settle();
        }
        assert_eq!(images(&fleet, "app"), [wanted; 2]);
        assert_eq!(fleet.state.stacks["web"].services["app"].image_id, format!("sha256:{wanted}"));
        assert_eq!(rollout(&fleet, "app").0, RolloutState::RolledBack);
    }
    fleet.replay();
}

#[test]
fn upgrade_and_a_change_of_deploy_labels_recreate_no_container() {
    let text = |value: u8| format!("services: {{app: {{image: app, deploy: {{labels: {{a: '{value}'}}}}}}}}");
    let mut fleet = Fleet::with_rules(1, 26);
    up(&mut fleet, &text(1));
    assert!(!fleet.plan(&file(&text(2))).expect("a plan").plan.is_empty(), "managers of 0.2.0 recreate them");
    let before = tasks(&fleet);
    fleet.apply(Command::Member(MemberChange::Rules { newest: NEWEST })).result.expect("the rules");
    up(&mut fleet, &text(1));
    up(&mut fleet, &text(2));
    assert_eq!(tasks(&fleet), before);
    assert_eq!(unchanged(&fleet, "app").spec.deploy.labels["a"], "2");
}

#[test]
fn volumes_outlive_their_services_and_the_stack_goes_with_the_last_one() {
    let mut fleet = Fleet::new(2);
    change(&mut fleet, "db", |spec| mount(spec, "web_data")).expect("it can be created");
    change(&mut fleet, "cache", |spec| mount(spec, "data")).expect("it can be created");
    let content = fleet.state.content_of(&fleet.state.stacks["web"]).spec;
    let names = BTreeSet::from_iter(content.volumes.values().map(|it| (it.name.as_str(), it.external)));
    assert_eq!(names, [("data", true), ("web_data", false)].into(), "a key means one volume in the whole stack");
    let volumes = |fleet: &Fleet| {
        Vec::from_iter(fleet.state.volumes.values().map(|it| (it.name.clone(), it.pinned.clone(), it.data.clone())))
    };
    let before = volumes(&fleet);
    remove(&mut fleet, "db");
    assert!(fleet.state.stacks.contains_key("web"));
    remove(&mut fleet, "cache");
    assert!(fleet.state.stacks.is_empty() && fleet.state.networks.is_empty() && fleet.state.versions.is_empty());
    change(&mut fleet, "db", |spec| mount(spec, "web_data")).expect("it can be created again");
    assert_eq!(volumes(&fleet), before);
    fleet.replay();
}

#[test]
fn former_settings_keep_no_secret_and_the_rollback_that_needs_it_is_refused() {
    let mut fleet = Fleet::new(1);
    let (kind, name, content) = (ObjectKind::Secret, "word".to_owned(), Arc::new(ContentBytes(vec![1])));
    let secret = NewObject { kind, name: name.clone(), content, labels: BTreeMap::new() };
    fleet.apply(Command::CreateObject(secret)).result.expect("a secret");
    let grant = GrantSpec { source: name.clone(), target: "/word".to_owned(), ..GrantSpec::default() };
    change(&mut fleet, "app", |spec| spec.secrets.push(grant)).expect("it can be created");
    change(&mut fleet, "app", |spec| spec.secrets.clear()).expect("it can be changed");
    fleet.apply(Command::RemoveObject { kind, name: name.clone() }).result.expect("no service uses it");
    assert!(roll_back(&mut fleet, "app").expect_err("its secret is gone").to_string().contains("secret word"));
    fleet.pass(1_000);
    let fresh = NewObject { kind, name, content: Arc::new(ContentBytes(vec![2])), labels: BTreeMap::new() };
    fleet.apply(Command::CreateObject(fresh)).result.expect("a secret");
    roll_back(&mut fleet, "app").expect("a secret has the name");
    assert_eq!(fleet.state.revision(fleet.state.stacks["web"].services["app"].revision).files[0].content.0, [2]);
}

#[test]
fn write_keeps_the_secrets_of_a_stack_file_and_the_addresses_of_other_services() {
    let mut fleet = Fleet::new(1);
    up(
        &mut fleet,
        "services:
  app: {image: app, configs: [own], networks: [back]}
  db: {image: db, networks: {back: {ipv4_address: 10.9.0.9}}}
configs: {own: {content: hello}}
networks: {back: {ipam: {config: [{subnet: 10.9.0.0/24}]}}}",
    );
    let reserved =
        |fleet: &Fleet| fleet.state.networks.values().next().and_then(|it| it.pool4.clone()).map(|it| it.reserved);
    let before = reserved(&fleet);
    change(&mut fleet, "app", |spec| "/moved".clone_into(&mut spec.configs[0].target)).expect("it can be changed");
    let files = &fleet.state.revision(fleet.state.stacks["web"].services["app"].revision).files;
    assert_eq!((files[0].target.as_str(), &files[0].content.0[..]), ("/moved", &b"hello"[..]));
    assert_eq!(reserved(&fleet), before);
}

#[test]
fn up_takes_over_a_stack_that_a_client_of_swarm_has_made() {
    let mut fleet = Fleet::new(2);
    let mut network = NewNetwork { name: "web_default".into(), ..NewNetwork::default() };
    network.definition.labels.insert(swarm::NAMESPACE.to_owned(), "web".to_owned());
    "overlay".clone_into(&mut network.definition.driver);
    fleet.apply(Command::CreateNetwork(network)).result.expect("a network");
    let edit = |spec: &mut ServiceSpec| {
        spec.networks.insert("web_default".to_owned(), Default::default());
        mount(spec, "web_data");
    };
    change(&mut fleet, "db", edit).expect("it can be created");
    let data = fleet.state.volumes["web_data"].data.clone();
    up(&mut fleet, "services: {db: {image: 'app:2', volumes: ['data:/d']}}\nvolumes: {data: {}}");
    assert_eq!((images(&fleet, "db"), &fleet.state.volumes["web_data"].data), (vec!["app:2".to_owned()], &data));
    remove(&mut fleet, "db");
    assert!(fleet.state.stacks.contains_key("web"), "a stack of a file stays");
}

#[test]
fn rollback_of_a_service_brings_its_published_ports_back() {
    let mut fleet = Fleet::new(2);
    up(&mut fleet, "services: {app: {image: 'app:1', ports: ['8080:80']}}");
    fleet.broken.insert("broken".to_owned(), 1);
    let bad =
        "services: {app: {image: broken, ports: ['9090:90'], deploy: {update_config: {failure_action: rollback}}}}";
    fleet.up(&file(bad)).expect("it is admitted");
    for _ in 0..4 {
        fleet.settle();
        fleet.pass(6_000);
    }
    let ports = &fleet.state.stacks["web"].services["app"].mesh_ports;
    assert_eq!((images(&fleet, "app"), ports[0].published, ports[0].target), (vec!["app:1".to_owned()], 8080, 80));
    let version = fleet.state.service_version("web", "app").expect("a version");
    assert_eq!(version.previous, None, "no rollback leads to the version that has failed");
}

#[test]
fn warning_of_a_constraint_names_the_volume_that_holds_the_tasks_and_says_that_they_stop() {
    let mut fleet = Fleet::new(2);
    change(&mut fleet, "db", |spec| {
        spec.labels.insert(swarm::LABEL.to_owned(), swarm::IN_STACK.to_owned());
        mount(spec, "web_data");
    })
    .expect("a new service");
    let home = fleet.state.nodes[&fleet.running("db")[0].1].facts.hostname.clone();
    let elsewhere = format!("node.hostname!={home}").parse().expect("a constraint");
    let warnings =
        change(&mut fleet, "db", |spec| spec.deploy.placement.constraints = vec![elsewhere]).expect("a write").warnings;
    assert!(warnings[0].starts_with(&format!("service db: volume web_data is on {home}, which ")), "{warnings:?}");
    assert!(warnings[0].ends_with("so its tasks stop; `orch volume mv web_data NODE` moves it"), "{warnings:?}");
    assert_eq!(fleet.running("db"), []);
}

#[test]
fn new_service_does_not_get_the_anonymous_volumes_of_a_removed_one() {
    let mut fleet = Fleet::new(1);
    let renews = |fleet: &mut Fleet| {
        change(fleet, "db", |_| {}).expect("it can be created");
        fleet.tasks("db").last().expect("a task").has_new_volumes()
    };
    assert!(!renews(&mut fleet));
    let containers = fleet.hosts.values_mut().flat_map(|it| it.containers.values_mut());
    containers.for_each(|(_, status)| status.anonymous_volumes = vec!["/data".to_owned()]);
    change(&mut fleet, "other", |_| {}).expect("it can be created");
    fleet.hosts.values_mut().for_each(|it| it.linked = false);
    remove(&mut fleet, "db");
    assert!(renews(&mut fleet));
}

#[test]
fn restored_state_removes_no_anonymous_volume() {
    let mut fleet = Fleet::new(2);
    crate::protection::set_abilities(&mut fleet, "n2", orch_assignment::NodeFacts::ANONYMOUS_VOLUMES);
    fleet.with_volume.insert("db".to_owned());
    up(&mut fleet, "services: {db: {image: db, deploy: {placement: {constraints: [node.hostname == host-n2]}}}}");
    fleet.observe("n2", orch_core::NodeState::Down);
    let down = Down { stack: "web".to_owned(), volumes: true, ..Down::default() };
    fleet.apply(Command::RemoveStack(down)).result.expect("it can be removed");
    let removals = |fleet: &Fleet| {
        Vec::from_iter(fleet.state.nodes.values().flat_map(|it| it.anonymous_volumes.values()).map(|it| it.removing))
    };
    assert_eq!(removals(&fleet), [true]);
    fleet.state.end_volume_work();
    assert_eq!(removals(&fleet), [false]);
}

#[test]
fn down_keeps_a_volume_that_a_service_of_another_stack_mounts_without_tasks() {
    let mut fleet = Fleet::new(1);
    up(&mut fleet, "{services: {db: {image: db, volumes: ['data:/d', 'own:/o']}}, volumes: {data: {}, own: {}}}");
    let other =
        "{services: {tool: {image: tool, scale: 0, volumes: ['web_data:/d']}}, volumes: {web_data: {external: true}}}";
    fleet.up(&Arc::new(stack("other", other))).expect("it can be brought up");
    let down = Down { stack: "web".to_owned(), volumes: true, ..Down::default() };
    let answer = fleet.apply(Command::RemoveStack(down)).result.expect("it can be removed");
    fleet.settle();
    assert_eq!(answer.warnings, ["volume web_data is kept: it is still used by service other_tool"]);
    assert_eq!(Vec::from_iter(fleet.state.volumes.keys()), ["web_data"]);
    assert_eq!(Vec::from_iter(fleet.state.stacks.keys()), ["other"]);
}

#[test]
fn snapshot_leaves_out_the_services_that_need_the_namespace_of_a_removed_one() {
    let mut fleet = Fleet::new(1);
    up(
        &mut fleet,
        "services:
  vpn: {image: app}
  side: {image: app, network_mode: 'service:vpn'}
  debug: {image: app, pid: 'service:side'}
  web: {image: app, depends_on: [side]}",
    );
    remove(&mut fleet, "vpn");
    let saved = fleet.state.content_of(&fleet.state.stacks["web"]).spec;
    assert_eq!(Vec::from_iter(saved.services.keys()), ["web"]);
    Fleet::new(1).up(&saved).expect("it can be brought up");
}

#[test]
fn plan_names_the_changes_of_a_service_whose_network_is_recreated() {
    let text = |it: bool| {
        format!("{{services: {{app: {{image: app, tty: {it}}}}}, networks: {{default: {{internal: {it}}}}}}}")
    };
    let mut fleet = Fleet::new(1);
    up(&mut fleet, &text(false));
    let plan = fleet.plan(&file(&text(true))).expect("a plan").plan.to_string();
    assert!(plan.contains("network web_default is recreated; tty "), "{plan}");
}

#[test]
fn no_write_lets_a_copy_reach_its_original() {
    let mut fleet = Fleet::new(1);
    let text = "{services: {app: {image: app, volumes: ['data:/d']}}, volumes: {data: {}}}";
    up(&mut fleet, text);
    let copy = Some(CopyOf { original: "web".to_owned(), name: "fix".to_owned() });
    fleet.up(&Arc::new(StackSpec { copy, ..stack("web-fix", text) })).expect("a copy");
    let port = file("services: {app: {image: app, ports: ['80:80']}}").services["app"].ports.clone();
    let mut write = |edit: &dyn Fn(&mut ServiceSpec)| {
        let version = fleet.state.service_version("web-fix", "app").expect("a version");
        let (mut spec, version) = (fleet.state.definition("web-fix", &version.settings), Some(version.index));
        edit(&mut spec);
        let (stack, service) = ("web-fix".to_owned(), "app".to_owned());
        let request = PutService { stack, service, spec: Arc::new(spec), version, ..PutService::default() };
        put(&mut fleet, request).map_or_else(|refusal| refusal.to_string(), |_| String::new())
    };
    assert!(write(&|spec| mount(spec, "web_data")).contains("cannot write to the volume web_data"));
    assert!(write(&|spec| spec.ports.clone_from(&port)).contains("cannot publish a port"));
    let on_host = write(&|spec| (spec.network_mode, spec.networks) = (NetworkMode::Host, BTreeMap::new()));
    assert!(on_host.contains("cannot use the network of the host"), "{on_host}");
    let read_only = write(&|spec| {
        mount(spec, "web_data");
        spec.volumes[1].read_only = true;
    });
    assert_eq!(read_only, "");
}

#[test]
fn route_keeps_its_port_when_that_is_no_longer_the_only_published_one() {
    let ports =
        |list: &str| file(&format!("services: {{app: {{image: app, ports: [{list}]}}}}")).services["app"].ports.clone();
    for (list, routed) in [("", 8000), ("'8100:8000', '9100:9000'", 8000), ("'8100:7000'", 7000)] {
        let mut fleet = Fleet::new(1);
        up(&mut fleet, "services: {app: {image: app, ports: ['8100:8000'], x-ingress: {host: a.test, tls: none}}}");
        change(&mut fleet, "app", |spec| spec.ports = ports(list)).expect("it can be changed");
        assert_eq!(unchanged(&fleet, "app").spec.routes().expect("its routes")[0].port, Some(routed), "{list}");
    }
}

/// Updates the service `app`, whose first new task is unhealthy.
fn pause_update(fleet: &mut Fleet, replicas: u32) {
    up(fleet, &format!("services: {{app: {{image: 'app:1', scale: {replicas}, healthcheck: {{test: 'true'}}}}}}"));
    fleet.sick.insert("app".to_owned());
    change(fleet, "app", |spec| "app:2".clone_into(&mut spec.image)).expect("it is admitted");
    assert_eq!(rollout(fleet, "app").0, RolloutState::Paused);
}

#[test]
fn scaling_down_in_a_paused_update_keeps_the_tasks_that_serve() {
    for with_scale in [true, false] {
        let mut fleet = Fleet::new(2);
        pause_update(&mut fleet, 3);
        let serving =
            BTreeSet::from_iter(fleet.state.tasks.values().filter(|it| it.is_ready()).map(|it| it.id.clone()));
        if with_scale {
            let scale = Scale { stack: "web".to_owned(), services: [("app".to_owned(), 2)].into(), ..Scale::default() };
            fleet.apply(Command::Scale(scale)).result.expect("it can be scaled");
            fleet.settle();
        } else {
            change(&mut fleet, "app", |spec| spec.deploy.replicas = Some(2)).expect("it can be scaled");
        }
        assert_eq!((serving.len(), tasks(&fleet)), (2, serving), "{with_scale}");
    }
}

#[test]
fn new_service_is_refused_if_the_place_of_its_volume_keeps_tasks_from_running() {
    let mut fleet = Fleet::new(2);
    change(&mut fleet, "backup", |spec| mount(spec, "data")).expect("it can be created");
    let home = fleet.state.nodes[&fleet.running("backup")[0].1].facts.hostname.clone();
    let elsewhere = change(&mut fleet, "db", |spec| {
        mount(spec, "data");
        spec.deploy.placement.constraints = vec![format!("node.hostname!={home}").parse().expect("a constraint")];
    });
    assert!(elsewhere.expect_err("it cannot run").to_string().contains("`orch volume mv data "));
    let spread = change(&mut fleet, "queue", |spec| {
        mount(spec, "other");
        (spec.deploy.replicas, spec.deploy.placement.max_replicas_per_node) = (Some(2), 1);
    });
    assert!(spread.expect_err("one cannot run").to_string().contains("a global service"));
}

#[test]
fn plan_shows_the_change_of_a_scheduled_job() {
    let text = |word: &str| {
        format!(
            "services: {{job: {{image: app, user: {word}, deploy: {{mode: replicated-job}}, x-schedule: '@yearly'}}}}"
        )
    };
    let mut fleet = Fleet::new(1);
    up(&mut fleet, &text("a"));
    let plan = fleet.plan(&file(&text("b"))).expect("a plan").plan;
    assert_eq!(plan.settings, ["change settings of service job: user changed (a → b)"]);
}

#[test]
fn release_of_a_deploy_names_only_what_differs_from_the_one_before() {
    let mut fleet = Fleet::new(1);
    for has_terminal in [false, true] {
        for service in ["a", "b"] {
            change(&mut fleet, service, |spec| spec.tty = has_terminal && service == "a").expect("it can be created");
        }
        ["a", "b"].iter().for_each(|service| remove(&mut fleet, service));
    }
    assert_eq!(fleet.state.releases["web"].kept.last().expect("a release").changes, ["a: tty"]);
}

#[test]
fn paused_update_stays_so_through_a_scale_and_its_retry_costs_no_further_replica() {
    let mut fleet = Fleet::new(2);
    pause_update(&mut fleet, 2);
    // Between two failures, a task looks ready.
    let containers = fleet.hosts.values_mut().flat_map(|it| it.containers.values_mut());
    containers.for_each(|(_, it)| it.health = Health::Healthy);
    fleet.settle();
    let generation = fleet.state.stacks["web"].services["app"].generation;
    for replicas in [2, 3] {
        change(&mut fleet, "app", |spec| spec.deploy.replicas = Some(replicas)).expect("it is admitted");
        let old = images(&fleet, "app").iter().filter(|it| *it == "app:1").count();
        assert_eq!((rollout(&fleet, "app").0, old), (RolloutState::Paused, 1));
        assert_eq!(fleet.state.stacks["web"].services["app"].generation, generation + 1);
    }
}

#[test]
fn write_keeps_the_image_of_a_rollback_unless_it_is_forced() {
    let mut fleet = Fleet::new(1);
    let write = |fleet: &mut Fleet, id: &str, user: &str, force: bool| {
        let mut request = PutService { image_id: id.to_owned(), force, ..unchanged(fleet, "app") };
        let spec = Arc::make_mut(&mut request.spec);
        (spec.image, spec.user) = ("app".to_owned(), Some(user.to_owned()));
        let warnings = put(fleet, request).expect("a write").warnings.join(" ");
        fleet.pass(30_000);
        fleet.settle();
        (fleet.state.stacks["web"].services["app"].image_id.clone(), warnings.contains(" of release "))
    };
    write(&mut fleet, "good", "a", false);
    write(&mut fleet, "bad", "a", false);
    fleet.apply(Command::RollbackStack { stack: "web".to_owned(), release: None }).result.expect("a rollback");
    assert_eq!(write(&mut fleet, "bad", "b", false), ("good".to_owned(), true));
    assert_eq!(write(&mut fleet, "bad", "b", true), ("bad".to_owned(), true));
}

#[test]
fn service_without_a_stack_does_not_take_over_a_stack_that_is_down() {
    let mut fleet = Fleet::new(1);
    up(&mut fleet, "{services: {db: {image: db, volumes: ['data:/d']}}, volumes: {data: {}}}");
    fleet.apply(Command::RemoveStack(Down { stack: "web".to_owned(), ..Down::default() })).result.expect("a removal");
    fleet.settle();
    let alone =
        change(&mut fleet, "web", |spec| drop(spec.labels.insert(swarm::LABEL.to_owned(), swarm::ALONE.to_owned())));
    assert!(alone.expect_err("the name is taken").to_string().contains("stack web"));
}

#[test]
fn write_warns_when_a_volume_loses_its_failover() {
    let mut fleet = Fleet::new(2);
    up(&mut fleet, "{services: {db: {image: db, volumes: ['data:/d']}}, volumes: {data: {x-replicate: 10s}}}");
    let warnings = change(&mut fleet, "db", |spec| mount(spec, "cache")).expect("a write").warnings;
    assert_eq!(
        warnings,
        ["volume web_data cannot fail over: service db also mounts cache, which has no `x-replicate`"]
    );
}

#[test]
fn schedule_of_snapshots_rests_while_a_stack_has_no_service() {
    let mut fleet = Fleet::new(1);
    up(
        &mut fleet,
        "{x-snapshots: {schedule: 1h}, services: {db: {image: db, volumes: ['data:/d']}}, volumes: {data: {}}}",
    );
    let is_due = |fleet: &Fleet| fleet.state.next_snapshot(&fleet.state.stacks["web"], fleet.clock).is_some();
    remove(&mut fleet, "db");
    assert!(!is_due(&fleet));
    change(&mut fleet, "db", |spec| mount(spec, "web_data")).expect("it can be created again");
    assert!(is_due(&fleet));
}

#[test]
fn forced_update_begins_with_the_replica_that_is_not_available() {
    let mut fleet = Fleet::new(1);
    up(&mut fleet, "services: {app: {image: app, scale: 2, healthcheck: {test: 'true'}}}");
    let (before, last) = (tasks(&fleet), fleet.tasks("app")[1].id.clone());
    let containers = fleet.hosts.values_mut().filter_map(|it| it.containers.get_mut(&last));
    containers.for_each(|(_, it)| it.health = Health::Unhealthy);
    fleet.settle();
    let request = PutService { force: true, ..unchanged(&fleet, "app") };
    put(&mut fleet, request).expect("a write");
    assert!(before.is_disjoint(&tasks(&fleet)));
}
