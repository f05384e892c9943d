//! The table of consequences: what each kind of request announces, refuses, or leaves as a problem.

use std::collections::BTreeMap;
use std::sync::Arc;

use orch_core::{
    Answer, Availability, ChangeObject, Command, Down, NewObject, Now, ObjectKind, ProblemKind, UpOptions, UpdateNode,
};
use orch_spec::model::ContentBytes;
use orch_spec::request::Action;
use orch_spec::snapshot::Cause;

use crate::fleet::Fleet;
use crate::protection::set_abilities;
use crate::releases::{command, down, fleet, roll_back, send, snapshot, snapshot_by, up};
use crate::ways_back::restore;
use crate::world::stack;

/// A stack with the service `app`, which has these keys.
fn file(keys: &str) -> String {
    format!(
        "services: {{app: {{image: app, {keys}}}}}
volumes: {{data: {{}}, other: {{}}}}
networks: {{inner: {{internal: true}}}}"
    )
}

fn able_fleet() -> Fleet {
    let mut fleet = fleet();
    for node in ["n1", "n2"] {
        set_abilities(&mut fleet, node, "x-egress,x-ingress");
    }
    fleet
}

fn said(answer: &Answer) -> Vec<String> {
    let sentences = Vec::from_iter(answer.plan.consequences.iter().map(ToString::to_string));
    assert!(
        answer.warnings.get(..sentences.len()).is_some_and(|first| *first == *sentences),
        "they come first: {:?}",
        answer.warnings
    );
    sentences
}

fn unconfirmed(fleet: &Fleet) -> Vec<String> {
    let problems = fleet.state.problems(Now { log: fleet.clock, wall: fleet.clock });
    problems.into_iter().filter(|it| it.kind == ProblemKind::Consequence).map(|it| it.message).collect()
}

const ROUTE: &str = "x-ingress: {host: a.test, tls: none, port: 80}";
const GUARDED: &str = "x-ingress: {host: a.test, tls: none, port: 80, allow: [10.0.0.0/8]}";

#[test]
fn changed_file_announces_what_gets_worse_once_and_also_after_down() {
    let guarded_port = format!("{GUARDED}, ports: ['8080:80']");
    let cases = [
        (
            "ports: ['127.0.0.1:81:80']",
            "ports: ['81:80']",
            "port 81 of service app opens to all machines; it was only on 127.0.0.1",
        ),
        (GUARDED, ROUTE, "a.test/ loses its `allow`, and opens to all addresses: service app gets its requests"),
        (
            GUARDED,
            &guarded_port,
            "port 8080 leads to service app without the restrictions of a.test/; remove it, or publish it on 127.0.0.1",
        ),
        ("x-egress: []", "", "service app loses `x-egress`, and can connect to any address"),
        (
            "x-egress: [a.test]",
            "x-egress: [a.test, b.test]",
            "service app gets an `x-egress` that allows further destinations",
        ),
        ("networks: [inner]", "", "service app gets a network that is not `internal`, and can connect to the outside"),
        (
            "networks: [inner]",
            "networks: [inner], ports: ['81:80']",
            "port 81 of service app is not published to other machines: all networks of the service are `internal`",
        ),
        (
            "volumes: ['data:/d']",
            "volumes: ['data:/d', 'other:/d/pg']",
            "service app gets volume web_other at /d/pg, in place of its data in volume web_data",
        ),
        ("", "cap_add: [SYS_ADMIN]", "service app gets a right on its host: `cap_add: SYS_ADMIN`"),
        (
            "volumes: ['data:/d']",
            "volumes: ['other:/d']",
            "service app gets volume web_other at /d, in place of its data in volume web_data",
        ),
        (
            "volumes: ['data:/d']",
            "volumes: ['data:/e']",
            "service app has volume web_data at /e, and no longer finds its data at /d",
        ),
        ("volumes: ['/srv/a:/d']", "", "service app no longer has the host's /srv/a at /d"),
    ];
    for (before, after, sentence) in cases {
        for is_down in [false, true] {
            let mut fleet = able_fleet();
            up(&mut fleet, &file(before));
            if is_down {
                down(&mut fleet, false);
            }
            let request = fleet.request(&Arc::new(stack("web", &file(after))), UpOptions::default());
            assert_eq!(said(&fleet.state.plan_up(None, &request).expect("it is admitted")), [sentence]);
            assert_eq!(said(&up(&mut fleet, &file(after))), [sentence], "down: {is_down}");
            let release = fleet.state.releases["web"].present().expect("it has one");
            assert_eq!(Vec::from_iter(release.consequences.iter().map(ToString::to_string)), [sentence]);
            assert_eq!(said(&up(&mut fleet, &file(&format!("user: ann, {after}")))), [""; 0], "{sentence}");
        }
    }
}

#[test]
fn what_a_file_adds_or_closes_is_no_consequence() {
    let mut fleet = able_fleet();
    let steps = [
        "",
        "ports: ['81:80']",
        "ports: ['127.0.0.1:81:80'], volumes: ['data:/d', '/srv/app/logs:/app/logs']",
        "volumes: ['data:/d', '/srv/app:/app', '/etc/app:/etc/app:ro'], x-egress: [a.test, b.test]",
        "volumes: ['data:/d', '/srv/app:/app', '/etc/new:/etc/app:ro'], x-egress: [a.test]",
    ];
    for keys in steps {
        assert_eq!(said(&up(&mut fleet, &file(keys))), [""; 0], "{keys}");
    }
}

#[test]
fn end_of_each_protection_is_announced() {
    let text = |policy: &str, volume: &str| {
        format!(
            "x-snapshots: {{{policy}}}\nservices: {{app: {{image: app, volumes: ['data:/d']}}}}\nvolumes: {{data: {{{volume}}}}}"
        )
    };
    let cases = [
        (
            text("keep: 9", "x-replicate: 1m"),
            "the scheduled snapshots of stack web end: its file has no `x-snapshots.schedule`",
        ),
        (
            text("schedule: '@daily', keep: 9", "x-replicate: 1m"),
            "stack web gets snapshots and backups less often: its `x-snapshots.schedule` has longer gaps",
        ),
        (
            text("schedule: 1h, keep: 2", "x-replicate: 1m"),
            "stack web keeps fewer snapshots and backups: its `x-snapshots.keep` is smaller",
        ),
        (
            text("schedule: '0 8-18 * * 1-5', keep: 9", "x-replicate: 1m"),
            "stack web gets snapshots and backups less often: its `x-snapshots.schedule` has longer gaps",
        ),
        (
            text("schedule: 1h, keep: 9", "x-replicate: 1h"),
            "volume web_data is replicated less often, so a failover loses more",
        ),
        (text("schedule: 1h, keep: 9", ""), "volume web_data loses its replica: its file has no `x-replicate`"),
        (
            text("schedule: 1h, keep: 9", "x-replicate: 1m, x-snapshot: false"),
            "snapshots and backups no longer have volume web_data",
        ),
    ];
    for (after, sentence) in cases {
        let mut fleet = Fleet::single_host();
        up(&mut fleet, &text("schedule: 1h, keep: 9", "x-replicate: 1m"));
        assert_eq!(said(&up(&mut fleet, &after)), [sentence]);
    }
}

#[test]
fn other_data_is_a_problem_until_it_is_confirmed_and_no_rollback_returns_to_the_former() {
    let mut fleet = fleet();
    up(&mut fleet, &file("volumes: ['data:/d']"));
    up(&mut fleet, &file("volumes: ['other:/d']"));
    let problem = "stack web: service app gets volume web_other at /d, in place of its data in volume web_data";
    assert_eq!(unconfirmed(&fleet), [problem]);
    up(&mut fleet, &file("volumes: ['other:/d'], user: ann"));
    assert_eq!(unconfirmed(&fleet), [problem], "a pipeline's next `up` confirms nothing");
    let confirm = |object: &str| Command::Confirm { stack: "web".to_owned(), objects: vec![object.to_owned()] };
    send(&mut fleet, confirm("db")).expect("it is accepted");
    assert_eq!(unconfirmed(&fleet), [problem]);
    send(&mut fleet, confirm("app")).expect("it is accepted");
    assert_eq!(unconfirmed(&fleet), [""; 0]);

    let refusal = roll_back(&mut fleet, Some(1)).expect_err("the service would lose today's data").to_string();
    assert!(refusal.contains("gets volume web_data at /d"), "{refusal}");
    fleet.replay();
}

#[test]
fn rollback_of_a_failed_release_returns_to_its_data_and_addresses() {
    let mut fleet = fleet();
    up(&mut fleet, &file("volumes: ['data:/d'], ports: ['81:80']"));
    up(&mut fleet, &file("volumes: ['other:/d'], ports: ['127.0.0.1:81:80']").replace("image: app", "image: broken"));
    let answer = roll_back(&mut fleet, None).expect("the release has failed");
    assert!(said(&answer).iter().any(|it| it.contains("port 81 of service app opens")), "{:?}", answer.warnings);
    assert_eq!(unconfirmed(&fleet), [""; 0]);
}

#[test]
fn every_way_back_keeps_the_address_of_a_port_also_after_the_volumes_are_gone() {
    for way in ["rollback", "service", "restore", "down -v"] {
        let mut fleet = fleet();
        up(&mut fleet, &file("volumes: ['data:/d'], ports: ['81:80']"));
        snapshot_by(&mut fleet, "open", Cause::Manual);
        let closed = file("volumes: ['data:/d'], ports: ['127.0.0.1:81:80'], user: ann");
        up(&mut fleet, &closed);
        if way == "down -v" {
            down(&mut fleet, true);
        }
        let service = Command::RollbackService { stack: "web".to_owned(), service: "app".to_owned() };
        let answer = match way {
            "rollback" => roll_back(&mut fleet, None).expect("release 1 was ready"),
            "service" => send(&mut fleet, service).expect("it has a former version"),
            _ => restore(&mut fleet, "open"),
        };
        assert_eq!(said(&answer), [""; 0], "{way}");
        let spec = &fleet.state.revision(fleet.state.stacks["web"].services["app"].revision).spec;
        assert_eq!((spec.user.as_deref(), spec.ports[0].host_ip), (None, Some([127, 0, 0, 1].into())), "{way}");
    }
}

#[test]
fn side_effect_that_cannot_be_kept_is_a_problem_until_the_file_puts_it_right() {
    let mut fleet = able_fleet();
    up(&mut fleet, "services: {old: {image: 'app:1', volumes: ['data:/d']}}\nvolumes: {data: {}}");
    snapshot(&mut fleet, "open");
    let renamed = "services: {new: {image: 'app:2', volumes: ['data:/d'], x-egress: []}}\nvolumes: {data: {}}";
    let options = UpOptions { remove_orphans: true, ..UpOptions::default() };
    let request = command(&fleet, renamed, options.clone());
    send(&mut fleet, request).expect("it is accepted");
    let sentence = "service old loses `x-egress`, and can connect to any address";
    assert_eq!(said(&roll_back(&mut fleet, None).expect("release 1 was ready")), [sentence]);
    assert_eq!(unconfirmed(&fleet), [format!("stack web: {sentence}")]);
    up(&mut fleet, &renamed.replace("new", "old"));
    assert!(fleet.state.unconfirmed.is_empty());
}

#[test]
fn removal_by_a_client_without_warnings_leaves_a_problem_in_the_stack_that_gets_the_requests() {
    let mut fleet = able_fleet();
    up(&mut fleet, &file(ROUTE));
    let admin = Arc::new(stack("admin", &file(&GUARDED.replace("port: 80", "port: 80, path: /admin"))));
    fleet.up(&admin).expect("the path is free");
    send(&mut fleet, Command::RemoveStack(Down { stack: "admin".to_owned(), ..Down::default() })).expect("it exists");
    assert_eq!(
        unconfirmed(&fleet),
        ["stack web: a.test/admin loses its `allow`, and opens to all addresses: service app gets its requests"]
    );
    fleet.up(&admin).expect("the path is free");
    assert_eq!(unconfirmed(&fleet), [""; 0]);
}

#[test]
fn twin_on_a_folder_is_refused_while_the_first_runs_and_announced_while_it_is_down() {
    let mut fleet = Fleet::single_host();
    let text = file("volumes: ['/srv/pg:/d', '/var/run/docker.sock:/s']");
    up(&mut fleet, &text);
    let staging = Arc::new(stack("staging", &text));
    assert!(fleet.up(&staging).expect_err("its twin runs").to_string().contains("web-app-1"));

    down(&mut fleet, false);
    let sentence = "service app writes to the host's /srv/pg, which has data of stack web";
    assert_eq!(said(&fleet.up(&staging).expect("the file asks for it")), [sentence]);
    assert_eq!(said(&fleet.up(&staging).expect("nothing changes")), [""; 0]);
}

#[test]
fn different_programs_share_a_folder_without_a_word() {
    let mut fleet = Fleet::single_host();
    up(&mut fleet, &file("volumes: ['/srv/films:/d']"));
    let player = Arc::new(stack("player", "services: {tv: {image: player, volumes: ['/srv/films:/d']}}"));
    assert_eq!(said(&fleet.up(&player).expect("nothing forbids it")), [""; 0]);
}

#[test]
fn change_has_a_consequence_only_if_its_effect_is_worse() {
    let step = "{command: [x], volumes: ['/srv/s:/s']}";
    let cases = [
        ("x-egress: ['*']", "x-egress: ['*.a.test', 10.0.0.0/8]", None),
        ("x-egress: ['*.a.test', 10.0.0.0/8]", "x-egress: [b.a.test, '*.c.a.test', '10.1.0.1:443']", None),
        ("x-egress: ['*.a.test']", "x-egress: [ba.test]", Some("further destinations")),
        ("x-egress: ['10.0.0.0/9:443']", "x-egress: ['10.128.0.1:443']", Some("further destinations")),
        ("x-egress: ['a.test:443']", "x-egress: [a.test]", Some("further destinations")),
        ("user: ann", "volumes: ['/etc:/host']", Some("right on its host")),
        ("user: ann", "volumes: ['/etc:/host:ro', '/etc/app:/app']", None),
        (&format!("pre_start: [{step}]"), &format!("pre_start: [{{command: [y]}}, {step}]"), None),
        (
            "volumes: ['/srv/pg:/d']",
            "volumes: ['/srv/pg:/d'], deploy: {update_config: {order: start-first}}",
            Some("two containers"),
        ),
        (
            "x-ingress: {host: a.test, port: 80, allow: [10.0.0.0/8]}",
            "x-ingress: [{host: a.test, port: 80, allow: [10.0.0.0/8]}, {host: b.test, port: 80}]",
            Some("without the restrictions of a.test"),
        ),
        (
            "x-ingress: [{host: a.test, port: 80, allow: [10.0.0.0/8]}, {host: b.test, port: 80}]",
            "x-ingress: [{host: a.test, port: 80, allow: [10.0.0.0/8]}, {host: b.test, port: 80}, {host: c.test, port: 80}]",
            None,
        ),
    ];

    for (before, after, expected) in cases {
        let mut fleet = able_fleet();
        up(&mut fleet, &file(before));
        let sentences = said(&fleet.up(&Arc::new(stack("web", &file(after)))).expect("the file asks for it"));
        match expected {
            Some(words) => assert!(sentences.len() == 1 && sentences[0].contains(words), "{after}: {sentences:?}"),
            None => assert_eq!(sentences, [""; 0], "{after}"),
        }
    }
}

#[test]
fn pipeline_gets_no_change_that_has_a_consequence() {
    let mut fleet = able_fleet();
    up(&mut fleet, &file("x-egress: []"));
    let options = UpOptions { refuse_consequences: true, ..UpOptions::default() };
    let request = command(&fleet, &file("x-egress: [], user: ann"), options.clone());
    send(&mut fleet, request).expect("it has none");
    let request = command(&fleet, &file("user: bob"), options);
    let refusal = send(&mut fleet, request).expect_err("it opens the way out").to_string();
    assert_eq!(refusal, "the change has consequences: service app loses `x-egress`, and can connect to any address");
    assert_eq!(fleet.state.releases["web"].count, 2);
}

#[test]
fn new_secret_starts_no_replica_that_is_stopped() {
    for mut fleet in [Fleet::single_host(), Fleet::new(2)] {
        let (kind, name) = (ObjectKind::Secret, "word".to_owned());
        let content = |text: &str| Arc::new(ContentBytes(text.into()));
        let secret = NewObject { kind, name: name.clone(), content: content("one"), labels: BTreeMap::new() };
        send(&mut fleet, Command::CreateObject(secret)).expect("it is new");
        up(&mut fleet, "services: {app: {image: app, secrets: [word], scale: 2}}\nsecrets: {word: {external: true}}");
        fleet.act(Action::Stop, &["app"]).result.expect("it runs");
        fleet.settle();
        let change = Command::ChangeObject(ChangeObject { kind, name, content: content("two") });
        assert_eq!(said(&send(&mut fleet, change).expect("it exists")), [""; 0]);
        assert_eq!(fleet.running("app"), []);
        fleet.act(Action::Start, &["app"]).result.expect("it is stopped");
        fleet.settle();
        assert_eq!(fleet.running("app").len(), 2);
        assert!(fleet.tasks("app").iter().all(|it| fleet.state.revision(it.revision).files[0].content.0 == b"two"));
    }
}

#[test]
fn anonymous_volume_that_a_drain_leaves_behind_is_a_problem() {
    let mut fleet = fleet();
    fleet.with_volume.insert("app".to_owned());
    up(&mut fleet, &file(""));
    let node = fleet.running("app")[0].1.clone();
    let host = fleet.state.nodes[&node].facts.hostname.clone();
    let drain = UpdateNode { node, availability: Some(Availability::Drain), ..UpdateNode::default() };
    send(&mut fleet, Command::UpdateNode(drain)).expect("it exists");
    assert_eq!(
        unconfirmed(&fleet),
        [format!("stack web: service app has left {host}, which has its anonymous volume at /data")]
    );
}

#[test]
fn corrected_mistake_ends_its_problem_and_leaves_no_other() {
    for mistake in ["volumes: ['other:/d']", "volumes: ['data:/e']", "volumes: ['data:/d'], tmpfs: /d/base"] {
        let mut fleet = Fleet::single_host();
        up(&mut fleet, &file("volumes: ['data:/d']"));
        up(&mut fleet, &file(mistake));
        assert_eq!(unconfirmed(&fleet).len(), 1, "{mistake}");
        up(&mut fleet, &file("volumes: ['data:/d']"));
        assert_eq!(unconfirmed(&fleet), [""; 0], "{mistake}");
    }
}

#[test]
fn data_that_a_release_only_reads_is_still_data() {
    let mut fleet = Fleet::single_host();
    up(&mut fleet, &file("volumes: ['data:/d']"));
    up(&mut fleet, &file("volumes: ['data:/d:ro']"));
    let sentence = "service app gets volume web_other at /d, in place of its data in volume web_data";
    assert_eq!(said(&up(&mut fleet, &file("volumes: ['other:/d']"))), [sentence]);
}

#[test]
fn rollback_announces_what_a_returning_service_may_do() {
    let mut fleet = able_fleet();
    let tool = format!("tool: {{image: tool, cap_add: [SYS_ADMIN], volumes: ['/srv/a:/a'], {ROUTE}}}");
    up(&mut fleet, &format!("services: {{app: {{image: app}}, {tool}}}"));
    let options = UpOptions { remove_orphans: true, ..UpOptions::default() };
    let request = command(&fleet, "services: {app: {image: app}}", options);
    send(&mut fleet, request).expect("it is accepted");
    let sentences = [
        "service tool can write to the host's /srv/a",
        "a.test/ opens to all, and leads to service tool",
        "service tool gets a right on its host: `cap_add: SYS_ADMIN`",
    ];
    assert_eq!(said(&roll_back(&mut fleet, None).expect("release 1 was ready")), sentences);
}

#[test]
fn rollback_announces_a_former_secret_that_had_another_name() {
    let text = |name: &str| {
        format!(
            "services: {{app: {{image: 'app:{name}', secrets: [{{source: {name}, target: key}}]}}}}\nsecrets: {{{name}: {{external: true}}}}"
        )
    };
    let mut fleet = Fleet::single_host();
    for name in ["one", "two"] {
        let content = Arc::new(ContentBytes(name.into()));
        let secret = NewObject { kind: ObjectKind::Secret, name: name.to_owned(), content, labels: BTreeMap::new() };
        send(&mut fleet, Command::CreateObject(secret)).expect("it is new");
        assert_eq!(said(&up(&mut fleet, &text(name))), [""; 0]);
    }
    let answer = roll_back(&mut fleet, None).expect("release 1 was ready");
    assert_eq!(said(&answer), ["service app gets a former content of secret one"]);
}

#[test]
fn renamed_service_does_not_leave_its_anonymous_volume_in_silence() {
    let named = |name: &str| format!("services: {{{name}: {{image: app, volumes: [/d]}}}}");
    let mut fleet = Fleet::single_host();
    up(&mut fleet, &named("db"));
    let options = UpOptions { remove_orphans: true, ..UpOptions::default() };
    let request = command(&fleet, &named("postgres"), options);
    let answer = send(&mut fleet, request).expect("it is accepted");
    assert_eq!(said(&answer), ["service postgres does not get the anonymous volume that service db has at /d"]);
    assert_eq!(unconfirmed(&fleet).len(), 1);
}

#[test]
fn rollback_names_the_stopped_service_that_it_starts() {
    let version = |number| format!("services: {{web: {{image: 'app:{number}'}}, mailer: {{image: 'app:{number}'}}}}");
    let mut fleet = Fleet::single_host();
    up(&mut fleet, &version(1));
    up(&mut fleet, &version(2));
    fleet.act(Action::Stop, &["mailer"]).result.expect("it runs");
    fleet.settle();
    assert_eq!(
        said(&roll_back(&mut fleet, None).expect("release 1 was ready")),
        ["service mailer was stopped, and starts"]
    );
}
