//! The users of secrets, what a way back does to their contents, and the services that a request has not named.

use std::collections::BTreeMap;
use std::sync::Arc;

use orch_core::{
    Answer, ChangeObject, Command, NewObject, Now, ObjectKind, ProblemKind, Refusal, StackPart, UpOptions,
};
use orch_spec::model::{ContentBytes, StackSpec};
use orch_spec::request::{ActOptions, Action, Change, Effect, Services};

use crate::fleet::Fleet;
use crate::protection::set_abilities;
use crate::releases::{command, down, roll_back, running, send, snapshot, up};
use crate::targets::{Way, go_back, ways};
use crate::ways_back::restore;
use crate::world::{stack, stack_with};

const BACKUPS: &str = "x-snapshots: {schedule: 1h, repo: /repo, passphrase: word}\n";

fn content(text: &str) -> Arc<ContentBytes> {
    Arc::new(ContentBytes(text.as_bytes().to_vec()))
}

fn with_secret(mut fleet: Fleet) -> Fleet {
    fleet.broken.insert("broken".to_owned(), 1);
    let name = "word".to_owned();
    let secret = NewObject { kind: ObjectKind::Secret, name, content: content("leaked"), labels: BTreeMap::new() };
    send(&mut fleet, Command::CreateObject(secret)).expect("it is new");
    fleet
}

fn update(fleet: &mut Fleet, text: &str) -> Answer {
    let change = ChangeObject { kind: ObjectKind::Secret, name: "word".to_owned(), content: content(text) };
    send(fleet, Command::ChangeObject(change)).expect("it exists")
}

fn remove(fleet: &mut Fleet) -> Result<Answer, Refusal> {
    send(fleet, Command::RemoveObject { kind: ObjectKind::Secret, name: "word".to_owned() })
}

fn file(image: &str, keys: &str) -> String {
    format!(
        "services: {{web: {{image: '{image}', volumes: ['data:/d'], secrets: [word], {keys}}}}}
volumes: {{data: {{}}}}
secrets: {{word: {{external: true}}}}"
    )
}

/// The stack with a secret of its own file.
fn with_own_secret(image: &str, text: &str) -> StackSpec {
    let mut spec = stack("web", &file(image, ""));
    for secret in spec.secrets.values_mut() {
        secret.external = false;
        secret.content = Some(ContentBytes::clone(&content(text)));
    }
    spec
}

fn up_with_own_secret(fleet: &mut Fleet, image: &str, text: &str) {
    let request = fleet.request(&Arc::new(with_own_secret(image, text)), UpOptions::default());
    send(fleet, Command::ApplyStack(request)).expect("it is accepted");
}

/// The image and the secret of the service.
fn deployed(fleet: &Fleet) -> String {
    let revision = fleet.state.revision(fleet.state.stacks["web"].services["web"].revision);
    format!("{} {}", revision.spec.image, String::from_utf8_lossy(&revision.files[0].content.0))
}

fn outdated(fleet: &Fleet) -> Vec<String> {
    let problems = fleet.state.problems(Now { log: fleet.clock, wall: fleet.clock });
    problems.into_iter().filter(|it| it.kind == ProblemKind::OutdatedContent).map(|it| it.message).collect()
}

fn users(fleet: &Fleet) -> Vec<StackPart> {
    fleet.state.object_users(ObjectKind::Secret, "word").into_iter().map(|user| user.part).collect()
}

fn passphrase(fleet: &Fleet) -> String {
    let settings = fleet.state.settings_of("web").expect("the stack is known");
    String::from_utf8_lossy(settings.keys()[0].expect("it has one")).into_owned()
}

/// A new fleet of each kind for each way back that it has.
fn each_way() -> Vec<(Fleet, Way)> {
    let mut all = Vec::new();
    for new in [Fleet::single_host, || Fleet::new(1)] {
        all.extend(ways(&new()).iter().map(|way| (with_secret(new()), *way)));
    }
    all
}

#[test]
fn every_way_back_keeps_a_new_password() {
    for (mut fleet, way) in each_way() {
        up(&mut fleet, &file("web:1", ""));
        snapshot(&mut fleet, "monday");
        up(&mut fleet, &file("web:2", ""));
        update(&mut fleet, "fresh");
        go_back(&mut fleet, way).expect("there is a former version");
        assert_eq!(deployed(&fleet), "web:1 fresh", "{way:?}");
        let warnings = restore(&mut fleet, "monday").warnings;
        assert!(
            warnings.iter().any(|warning| *warning == "service web keeps the present content of secret word"),
            "{warnings:?}"
        );
        assert_eq!((deployed(&fleet).as_str(), outdated(&fleet).len()), ("web:1 fresh", 0), "{way:?}");
        fleet.replay();
    }
}

#[test]
fn password_that_came_after_a_failed_release_stays() {
    for fleet in [Fleet::single_host(), Fleet::new(1)] {
        let mut fleet = with_secret(fleet);
        up(&mut fleet, &file("web:1", ""));
        up(&mut fleet, &file("broken", ""));
        update(&mut fleet, "fresh");
        roll_back(&mut fleet, None).expect("release 1 was ready");
        assert_eq!(deployed(&fleet), "web:1 fresh");
    }
}

#[test]
fn password_that_fails_goes_back_and_is_a_problem_until_the_next_update() {
    let mut fleet = with_secret(Fleet::new(1));
    up(&mut fleet, &file("web:1", "healthcheck: {test: ok}, deploy: {update_config: {failure_action: rollback}}"));
    fleet.sick.insert("web".to_owned());
    update(&mut fleet, "fresh");
    fleet.sick.clear();
    assert_eq!(deployed(&fleet), "web:1 leaked");
    assert_eq!(outdated(&fleet), ["service web of stack web lacks the present content of secret word"]);
    update(&mut fleet, "fresh");
    assert_eq!((deployed(&fleet).as_str(), outdated(&fleet).len()), ("web:1 fresh", 0));
    assert_eq!(fleet.state.secrets["word"].version, 2);
    fleet.replay();
}

#[test]
fn container_that_a_paused_update_has_left_is_outdated() {
    let mut fleet = with_secret(Fleet::new(1));
    up(&mut fleet, &file("web:1", "healthcheck: {test: ok}, deploy: {replicas: 2}"));
    fleet.sick.insert("web".to_owned());
    update(&mut fleet, "fresh");
    assert_eq!((deployed(&fleet).as_str(), outdated(&fleet).len()), ("web:1 fresh", 1));
    fleet.sick.clear();
    update(&mut fleet, "fresh");
    fleet.pass(60_000);
    assert_eq!(outdated(&fleet), [""; 0]);
}

#[test]
fn former_rules_take_a_password_back_and_report_nothing() {
    let mut fleet = with_secret(Fleet::with_rules(1, 27));
    up(&mut fleet, &format!("{BACKUPS}{}", file("web:1", "")));
    update(&mut fleet, "fresh");
    roll_back(&mut fleet, Some(1)).expect("it is kept");
    update(&mut fleet, "fresh");
    assert_eq!([deployed(&fleet), passphrase(&fleet)], ["web:1 leaked", "leaked"]);
    assert_eq!(outdated(&fleet), [""; 0]);
}

#[test]
fn stack_that_is_down_comes_back_with_the_present_password() {
    for has_data in [false, true] {
        let mut fleet = with_secret(Fleet::new(1));
        set_abilities(&mut fleet, "n1", orch_spec::ingress::KEY);
        let login = "x-ingress: {host: a.test, port: 80, tls: none, basic_auth: word}";
        up(&mut fleet, &format!("{BACKUPS}{}", file("web:1", login)));
        snapshot(&mut fleet, "monday");
        down(&mut fleet, false);
        assert_eq!(users(&fleet), [StackPart::Down]);
        update(&mut fleet, "fresh");
        if has_data {
            restore(&mut fleet, "monday");
        } else {
            roll_back(&mut fleet, Some(1)).expect("it is kept");
        }
        assert_eq!([deployed(&fleet), passphrase(&fleet)], ["web:1 fresh", "fresh"]);
        assert_eq!(outdated(&fleet), [""; 0], "the route has it too");
        fleet.replay();
    }
}

#[test]
fn backups_get_a_new_content_and_hold_their_secret() {
    let mut fleet = with_secret(Fleet::single_host());
    up(&mut fleet, &format!("{BACKUPS}{}", file("web:1", "").replace("secrets: [word], ", "")));
    assert_eq!(users(&fleet), [StackPart::Backups]);
    update(&mut fleet, "fresh");
    assert_eq!(passphrase(&fleet), "fresh");
    let refusal = remove(&mut fleet).expect_err("it is in use");
    assert_eq!(refusal.to_string(), "secret word is in use by `x-snapshots` of stack web");
    down(&mut fleet, false);
    remove(&mut fleet).expect("a stack that is down holds no secret");
}

#[test]
fn secret_of_a_stack_file_stays_when_the_code_goes_back() {
    for (mut fleet, way) in each_way() {
        up_with_own_secret(&mut fleet, "web:0", "first");
        up_with_own_secret(&mut fleet, "web:1", "first");
        snapshot(&mut fleet, "monday");
        up_with_own_secret(&mut fleet, "web:2", "second");
        go_back(&mut fleet, way).expect("there is a former version");
        assert_eq!(deployed(&fleet), "web:1 second", "{way:?}");
        if matches!(way, Way::Stack) {
            go_back(&mut fleet, way).expect("it can be repeated");
            assert_eq!(deployed(&fleet), "web:1 second");
        }
        go_back(&mut fleet, Way::Service).expect("there is a former version");
        assert_eq!(deployed(&fleet), "web:0 second", "{way:?}");
        restore(&mut fleet, "monday");
        assert_eq!(deployed(&fleet), "web:1 first", "it goes back with the data");
        fleet.replay();
    }
}

#[test]
fn secret_of_a_stack_file_goes_back_alone_or_with_a_failed_release() {
    for image in ["web:1", "broken"] {
        for (mut fleet, way) in each_way() {
            up_with_own_secret(&mut fleet, "web:1", "first");
            up_with_own_secret(&mut fleet, image, "second");
            go_back(&mut fleet, way).expect("there is a former version");
            assert_eq!(deployed(&fleet), "web:1 first", "{image}, {way:?}");
        }
    }
}

#[test]
fn edits_name_the_secrets_and_variables_that_differ() {
    let mut fleet = Fleet::single_host();
    up_with_own_secret(&mut fleet, "web:1", "first");
    assert_eq!(fleet.state.edits(&with_own_secret("web:2", "first"), "web"), Default::default());
    let mut edited = with_own_secret("web:1", "second");
    let environment = &mut edited.services.get_mut("web").expect("it is there").environment;
    environment.extend([("NEW".to_owned(), Some("1".to_owned())), ("UNSET".to_owned(), None)]);
    let edits = fleet.state.edits(&edited, "web");
    assert_eq!((edits.secrets, edits.variables), (["word".to_owned()].into(), ["NEW".to_owned()].into()));
}

#[test]
fn import_of_a_snapshot_grows_with_its_secrets_unless_the_cluster_has_them() {
    let mut fleet = with_secret(Fleet::single_host());
    update(&mut fleet, &"x".repeat(30_000));
    up(&mut fleet, &file("web:1", ""));
    snapshot(&mut fleet, "night");
    let mut night = fleet.state.snapshots["night"].clone();
    Fleet::single_host().state.drop_known_contents(&mut night);
    assert!(night.import_size() > 40_000, "base64 takes a third more");
    fleet.state.drop_known_contents(&mut night);
    assert!(night.import_size() < 10_000);
}

#[test]
fn run_leaves_a_server_its_version() {
    let text =
        |keys: &str, image: &str| format!("services: {{db: {{image: '{image}', {keys}}}}}\nvolumes: {{data: {{}}}}");
    let cases = [
        ("", false, "db:1"),
        ("", true, "db:2"),
        ("volumes: ['data:/d']", true, "db:1"),
        ("build: .", false, "db:2"),
        ("build: ., volumes: ['data:/d']", false, "db:1"),
    ];
    for (keys, is_stopped, expected) in cases {
        let mut fleet = Fleet::single_host();
        up(&mut fleet, &text(keys, "db:1"));
        if is_stopped {
            fleet.act(Action::Stop, &["db"]).result.expect("it can be stopped");
            fleet.settle();
        }
        let options = UpOptions { services: vec!["db".to_owned()], incidental: true, ..UpOptions::default() };
        let request = command(&fleet, &text(keys, "db:2"), options);
        let warnings = send(&mut fleet, request).expect("it is accepted").warnings;
        assert_eq!(running(&fleet, "db")[0].1, expected, "{keys}, {is_stopped}");
        assert_eq!(warnings.iter().any(|it| it.contains("`orch up db` applies")), expected == "db:1", "{warnings:?}");
    }
}

#[test]
fn start_and_restart_without_a_file_run_no_tool_again() {
    for (action, code) in [(Action::Start, 0), (Action::Start, 1), (Action::Restart, 0)] {
        let mut fleet = Fleet::single_host();
        fleet.ends.insert("seed".to_owned(), code);
        let text = "services: {db: {image: db}, seed: {image: seed, profiles: [tools]}}";
        let spec = stack_with("web", text, &[("COMPOSE_PROFILES".to_owned(), "tools".to_owned())].into());
        fleet.up(&Arc::new(spec)).expect("it can be brought up");
        fleet.settle();
        let mut changed = |action, services: &[String]| {
            let change = Change::new(Services::of(services).into(), Effect::Act(action, ActOptions::default()));
            let answer = send(&mut fleet, Command::Change { stack: "web".to_owned(), change: Box::new(change) });
            Vec::from_iter(
                answer.expect("it is accepted").plan.operations().iter().map(|(_, it, _)| it.service.clone()),
            )
        };
        changed(Action::Stop, &[]);
        assert_eq!(changed(action, &[]), ["db"], "{action:?}, {code}");
        assert_eq!(changed(action, &["seed".to_owned()]), ["seed"]);
    }
}
