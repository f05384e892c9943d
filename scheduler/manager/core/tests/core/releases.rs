//! Releases: what makes one, its result, and the ways back.

use std::collections::BTreeSet;
use std::sync::Arc;

use orch_assignment::PreStart;
use orch_core::{
    Answer, Availability, Command, DataCommand, Down, Entry, MemberChange, Naming, NodeState, Now, Refusal,
    ReleaseResult, Scale, StartRun, UpOptions, UpdateNode, rules,
};
use orch_spec::id::TaskId;
use orch_spec::request::Action;
use orch_spec::snapshot::Cause;
use orch_spec::task::TaskState;

use crate::fleet::Fleet;
use crate::protection::set_abilities;
use crate::world::stack;

/// A site behind a migration. The image `broken` exits with an error.
fn site(migration: &str, web: &str) -> String {
    format!(
        "services:
  db: {{image: db, volumes: ['data:/d']}}
  migrate: {{image: '{migration}', restart: 'no', depends_on: [db]}}
  web: {{image: '{web}', depends_on: {{migrate: {{condition: service_completed_successfully}}}}}}
volumes: {{data: {{}}}}"
    )
}

pub(crate) fn fleet() -> Fleet {
    let mut fleet = Fleet::new(2);
    fleet.broken.insert("broken".to_owned(), 1);
    fleet.ends.insert("migrate".to_owned(), 0);
    fleet
}

pub(crate) fn command(fleet: &Fleet, text: &str, options: UpOptions) -> Command {
    Command::ApplyStack(fleet.request(&Arc::new(stack("web", text)), options))
}

pub(crate) fn send(fleet: &mut Fleet, command: Command) -> Result<Answer, Refusal> {
    let result = fleet.apply(command).result;
    fleet.settle();
    fleet.pass(30_000);
    result
}

pub(crate) fn up(fleet: &mut Fleet, text: &str) -> Answer {
    send(fleet, command(fleet, text, UpOptions::default())).expect("it is accepted")
}

pub(crate) fn roll_back(fleet: &mut Fleet, release: Option<u64>) -> Result<Answer, Refusal> {
    send(fleet, Command::RollbackStack { stack: "web".to_owned(), release })
}

pub(crate) fn down(fleet: &mut Fleet, volumes: bool) {
    send(fleet, Command::RemoveStack(Down { stack: "web".to_owned(), volumes, ..Down::default() })).expect("it exists");
}

/// Takes a snapshot as the leader does before a release.
pub(crate) fn snapshot(fleet: &mut Fleet, name: &str) {
    snapshot_by(fleet, name, Cause::Up);
}

pub(crate) fn snapshot_by(fleet: &mut Fleet, name: &str, cause: Cause) {
    let (id, naming) = (name.to_owned(), Naming { name: Some(name.to_owned()), cause, force: false, unremoved: None });
    let begin = DataCommand::Begin { id: id.clone(), stack: "web".to_owned(), naming: Some(naming) };
    let complete = DataCommand::Complete {
        folder_ids: std::collections::BTreeMap::new(),
        id,
        paused_ms: 0,
        sizes: [("data".to_owned(), Default::default())].into(),
        images: Default::default(),
        force: false,
    };
    for step in [begin, complete] {
        fleet.apply(Command::Data(step)).result.expect("it is taken");
    }
}

fn results(fleet: &Fleet) -> String {
    let word = |result: &ReleaseResult| match result {
        ReleaseResult::Deploying(_) => "deploying",
        ReleaseResult::Ready => "ready",
        ReleaseResult::Failed(_) => "failed",
        ReleaseResult::Superseded => "superseded",
    };
    let kept = fleet.state.releases.get("web").into_iter().flat_map(|it| &it.kept);
    Vec::from_iter(kept.map(|it| format!("{} {}", it.number, word(&it.result)))).join(", ")
}

/// The tasks of a service whose containers run, with their images.
pub(crate) fn running(fleet: &Fleet, service: &str) -> Vec<(TaskId, String)> {
    let tasks = fleet.tasks(service).into_iter().filter(|task| task.has_process());
    tasks.map(|task| (task.id.clone(), fleet.state.revision(task.revision).spec.image.clone())).collect()
}

pub(crate) fn undo(fleet: &Fleet) -> String {
    fleet
        .state
        .undo("web")
        .map_or_else(|refusal| refusal.to_string(), |undo| format!("{} {:?}", undo.snapshot.name, undo.release))
}

#[test]
fn only_another_specification_or_image_makes_a_release() {
    let (mut fleet, first) = (fleet(), site("m:1", "web:1"));
    up(&mut fleet, &first);
    up(&mut fleet, &first);
    let scale = Scale { stack: "web".to_owned(), services: [("web".to_owned(), 2)].into(), ..Scale::default() };
    send(&mut fleet, Command::Scale(scale)).expect("it is accepted");
    up(&mut fleet, &first.replace("'web:1',", "'web:1', deploy: {replicas: 3},"));
    down(&mut fleet, false);
    up(&mut fleet, &first);
    assert_eq!(results(&fleet), "1 ready");
    up(&mut fleet, &site("m:2", "web:2").replace("image: db,", "image: db, environment: {PASSWORD: hunter2},"));
    assert_eq!(results(&fleet), "1 ready, 2 ready");
    assert_eq!(fleet.state.releases["web"].kept[1].changes, ["db: environment PASSWORD", "migrate, web: image"]);
    down(&mut fleet, true);
    assert!(fleet.state.releases.is_empty() && fleet.state.revisions.is_empty());
    fleet.replay();
}

#[test]
fn failed_migration_leaves_the_former_container_serving_also_through_the_rollback() {
    for web in ["web:2'", "web:2', container_name: 'site'"] {
        let mut fleet = fleet();
        let name = &web["web:2'".len()..];
        let file = |migration, web| site(migration, web).replace(&format!("{web}'"), &format!("{web}'{name}"));
        up(&mut fleet, &file("m:1", "web:1"));
        let serving = running(&fleet, "web");
        up(&mut fleet, &file("broken", "web:2"));
        fleet.pass(3_600_000);
        assert_eq!((results(&fleet).as_str(), &running(&fleet, "web")), ("1 ready, 2 failed", &serving));
        fleet.ends.clear();
        roll_back(&mut fleet, None).expect("release 1 was ready");
        assert_eq!((results(&fleet).as_str(), &running(&fleet, "web")), ("1 ready, 2 failed, 3 ready", &serving));
        assert!(fleet.tasks("migrate").iter().all(|task| task.status.started_at.is_none()), "it has run again");
        fleet.ends.insert("migrate".to_owned(), 0);
        up(&mut fleet, &file("m:1", "web:1"));
        assert!(fleet.tasks("migrate").iter().all(|task| task.status.started_at.is_some()), "`up` runs it");
        up(&mut fleet, &file("m:3", "web:3"));
        assert_eq!(running(&fleet, "web")[0].1, "web:3");
    }
}

/// A site on one of two nodes, whose second release has failed in its migration.
fn after_failed_migration(extra: &str) -> Fleet {
    let mut fleet = fleet();
    let file = |migration, web| site(migration, web).replace("depends_on: {m", &format!("{extra}depends_on: {{m"));
    up(&mut fleet, &file("m:1", "web:1"));
    up(&mut fleet, &file("broken", "web:2"));
    fleet
}

fn images(fleet: &Fleet, service: &str) -> Vec<String> {
    running(fleet, service).into_iter().map(|(_, image)| image).collect()
}

#[test]
fn stop_and_start_after_a_failed_migration_bring_back_the_version_that_served() {
    for extra in ["", "container_name: site, ", "deploy: {update_config: {order: start-first}}, "] {
        let mut fleet = after_failed_migration(extra);
        let serving = running(&fleet, "web");
        for (action, expected) in [(Action::Stop, &[][..]), (Action::Start, &serving), (Action::Restart, &serving)] {
            fleet.act(action, &[]).result.expect("it is accepted");
            fleet.settle();
            fleet.pass(3_600_000);
            assert_eq!(running(&fleet, "web"), expected, "{extra}{action:?}");
        }
        assert_eq!(results(&fleet), "1 ready, 2 failed");
        up(&mut fleet, &site("m:3", "web:3"));
        assert_eq!(images(&fleet, "web"), ["web:3"]);
        fleet.replay();
    }
}

#[test]
fn version_that_serves_after_a_failed_migration_moves_off_a_drained_or_lost_node() {
    for (is_lost, replicas) in [(false, 1), (true, 1), (false, 2), (true, 2)] {
        let mut fleet = after_failed_migration(&format!("deploy: {{replicas: {replicas}}}, "));
        for node in ["n1", "n2"] {
            let availability = |fleet: &mut Fleet, availability| {
                let request = UpdateNode { node: node.into(), availability, ..UpdateNode::default() };
                send(fleet, Command::UpdateNode(request)).expect("it exists");
            };
            let link = |fleet: &mut Fleet, state| {
                fleet.hosts.get_mut(&node.into()).expect("it exists").linked = state == NodeState::Ready;
                fleet.observe(node, state);
                fleet.settle();
            };
            if is_lost {
                link(&mut fleet, NodeState::Down)
            } else {
                availability(&mut fleet, Some(Availability::Drain))
            }
            assert_eq!(images(&fleet, "web"), vec!["web:1"; replicas], "{node}, lost: {is_lost}");
            let mut serving = fleet.tasks("web").into_iter().filter(|task| task.has_process());
            assert!(serving.all(|task| task.node != Some(node.into())), "{node}, lost: {is_lost}");
            link(&mut fleet, NodeState::Ready);
            availability(&mut fleet, Some(Availability::Active));
        }
    }
}

#[test]
fn database_stops_after_the_site_although_a_rollback_has_left_the_migration_without_a_container() {
    let mut fleet = after_failed_migration("");
    roll_back(&mut fleet, None).expect("release 1 was ready");
    fleet.apply(Command::RemoveStack(Down { stack: "web".to_owned(), ..Down::default() })).result.expect("it exists");
    assert!(fleet.tasks("db").iter().all(|task| !crate::witness::is_drained(task) && !task.waits().is_empty()));
    fleet.settle();
    assert!(fleet.state.tasks.is_empty());
}

#[test]
fn release_that_changes_only_the_migration_waits_for_its_end() {
    let mut fleet = fleet();
    up(&mut fleet, &site("m:1", "web:1"));
    fleet.ends.clear();
    up(&mut fleet, &site("m:2", "web:1"));
    assert_eq!(results(&fleet), "1 ready, 2 deploying");
}

#[test]
fn commands_after_a_failed_update_act_on_the_container_that_serves() {
    let crashed = || {
        let (mut fleet, beside) =
            (fleet(), "healthcheck: {test: ok}, deploy: {update_config: {order: start-first}}, depends_on: {m");
        up(&mut fleet, &site("m:1", "web:1").replace("depends_on: {m", beside));
        up(&mut fleet, &site("m:1", "broken").replace("depends_on: {m", beside));
        fleet
    };
    let actions =
        [(Action::Remove, Some(TaskState::Running)), (Action::Pause, Some(TaskState::Paused)), (Action::Stop, None)];
    for (action, expected) in actions {
        for mut fleet in [after_failed_migration(""), crashed()] {
            fleet.act(action, &["web"]).result.expect("it is accepted");
            fleet.settle();
            fleet.pass(3_600_000);
            let [task] = fleet.tasks("web")[..] else { panic!("{action:?} does not leave one container") };
            let image = &fleet.state.revision(task.revision).spec.image;
            assert_eq!((image.as_str(), task.has_process().then_some(task.status.state)), ("web:1", expected));
        }
    }
    let warnings = after_failed_migration("").restart("web").result.expect("it is accepted").warnings;
    assert!(warnings[0].starts_with("service web runs its former version"), "{warnings:?}");
}

/// Each route with the number of containers behind it.
fn routes(fleet: &Fleet) -> Vec<String> {
    let routes = fleet.state.routes().map(|it| fleet.state.route_assignment(&it));
    let guard = |route: &orch_spec::ingress::Route| if route.is_restricted() { " restricted" } else { "" };
    routes.map(|it| format!("{} {}{}", it.route.host, it.backends.len(), guard(&it.route))).collect()
}

fn fleet_with_proxies() -> Fleet {
    let mut fleet = fleet();
    ["n1", "n2"].into_iter().for_each(|node| set_abilities(&mut fleet, node, orch_spec::ingress::KEY));
    fleet
}

#[test]
fn version_that_serves_keeps_its_routes_and_restrictions() {
    let file = |migration, web, route: &str| {
        let route = route.replace("ALLOW", "allow: [10.0.0.0/8]");
        site(migration, web)
            .replace("depends_on: {m", &format!("x-ingress: {{port: 80, tls: none, host: {route}}}, depends_on: {{m"))
    };
    // The former route and the new one; the routes after the failure, and after a rollback.
    let cases: [(_, _, &[&str], _); 4] = [
        ("old.test", "new.test", &["new.test 0", "old.test 1"], "old.test 1"),
        ("old.test", "new.test, ALLOW", &["new.test 0 restricted", "old.test 1 restricted"], "old.test 1 restricted"),
        ("old.test, ALLOW", "old.test", &["old.test 1 restricted"], "old.test 1 restricted"),
        ("old.test, ALLOW", "new.test", &["new.test 0", "old.test 1 restricted"], "old.test 1 restricted"),
    ];
    for (former, new, failed, rolled_back) in cases {
        let mut fleet = fleet_with_proxies();
        up(&mut fleet, &file("m:1", "web:1", former));
        up(&mut fleet, &file("broken", "web:2", new));
        assert_eq!(routes(&fleet), failed);
        roll_back(&mut fleet, None).expect("release 1 was ready");
        assert_eq!(routes(&fleet), [rolled_back]);
        up(&mut fleet, &file("m:2", "web:2", "new.test"));
        assert_eq!(routes(&fleet), ["new.test 1"]);
        fleet.replay();
    }
}

#[test]
fn rollback_over_two_renamed_hosts_opens_neither() {
    let file = |routes: [&str; 2]| {
        let routes = routes.map(|it| format!("{{port: 80, tls: none, host: {it}}}")).join(", ");
        format!("services: {{web: {{image: web, x-ingress: [{}]}}}}", routes.replace("ALLOW", "allow: [10.0.0.0/8]"))
    };
    let mut fleet = fleet_with_proxies();
    up(&mut fleet, &file(["admin.old.test, ALLOW", "www.old.test"]));
    up(&mut fleet, &file(["a.new.test", "z.new.test, ALLOW"]));
    roll_back(&mut fleet, None).expect("release 1 was ready");
    assert_eq!(routes(&fleet), ["a.new.test 1", "z.new.test 1 restricted"]);
}

#[test]
fn rollback_takes_a_route_back_from_a_service_that_it_removes_and_keeps_the_path_closed() {
    let service =
        |name, more| format!("{name}: {{image: web, x-ingress: {{port: 80, tls: none, host: a.test, {more}}}}}");
    let mut fleet = fleet_with_proxies();
    up(&mut fleet, &format!("services: {{{}}}", service("web", "")));
    let renamed =
        format!("services: {{{}, {}}}", service("app", ""), service("admin", "path: /admin, allow: [10.0.0.0/8]"));
    let request = command(&fleet, &renamed, UpOptions { remove_orphans: true, ..UpOptions::default() });
    send(&mut fleet, request).expect("it is accepted");
    let warnings = roll_back(&mut fleet, None).expect("release 1 was ready").warnings;
    assert_eq!(warnings, ["a.test/admin keeps its restrictions, now at service web"]);
    assert_eq!(routes(&fleet), ["a.test 1", "a.test 1 restricted"]);
}

#[test]
fn route_that_comes_back_below_a_restricted_path_is_open_only_if_no_ready_release_closed_it() {
    let file = |image: &str, path: &str, allow: &str| {
        let route = "x-ingress: {port: 80, tls: none, host: a.test, path:";
        format!(
            "services: {{web: {{image: {image}, {route} {path}}}}}, admin: {{image: web, {route} /admin, {allow}}}}}}}"
        )
    };
    // The images of the releases that restrict /admin, and whether /admin/stats of release 1 comes back restricted.
    for (images, is_restricted) in [(&["web"][..], true), (&["web", "broken"], true), (&["broken"], false)] {
        let mut fleet = fleet_with_proxies();
        up(&mut fleet, &file("web", "/admin/stats", ""));
        for image in images {
            up(&mut fleet, &file(image, "/", "allow: [10.0.0.0/8]"));
        }
        roll_back(&mut fleet, Some(1)).expect("release 1 was ready");
        let back = fleet.state.routes().find(|it| it.route.path == "/admin/stats").expect("it is served");
        assert_eq!(back.route.is_restricted(), is_restricted, "{images:?}");
    }
}

#[test]
fn every_way_back_mounts_an_included_folder_at_its_present_path() {
    let file = |version, folder| {
        let service = format!("{{image: 'web:{version}', volumes: ['{folder}:/a']}}");
        format!(
            "x-snapshots: {{include: [{folder}]}}
services: {{web: {service}}}"
        )
    };
    let moved = || {
        let mut fleet = fleet();
        for (version, folder) in [(1, "/a"), (2, "/a"), (3, "/a"), (4, "/b")] {
            let mut spec = stack("web", &file(version, "/photos"));
            let keys = spec.snapshot_policy().include.into_keys();
            spec.move_included(&keys.map(|key| (key, folder.to_owned())).collect());
            let request = fleet.request(&Arc::new(spec), UpOptions::default());
            send(&mut fleet, Command::ApplyStack(request)).expect("it is accepted");
        }
        fleet
    };
    let seen = |fleet: &Fleet| {
        let spec = &fleet.state.revision(fleet.tasks("web")[0].revision).spec;
        format!("{} {}", spec.image, Vec::from_iter(orch_core::stack_data::writable_binds(spec).cloned()).join(" "))
    };
    let (mut fleet, mut other) = (moved(), moved());
    roll_back(&mut fleet, Some(3)).expect("it is accepted");
    let returns_to = fleet.state.releases["web"].present().and_then(|it| it.returns_to);
    assert_eq!((seen(&fleet).as_str(), returns_to), ("web:3 /b", Some(3)));
    send(&mut other, Command::RollbackService { stack: "web".to_owned(), service: "web".to_owned() })
        .expect("it has a history");
    assert_eq!(seen(&other), "web:3 /b");
}

#[test]
fn scheduled_job_goes_on_behind_a_failed_migration_or_its_run_fails() {
    let file = |migration, job: &str| {
        let waits = "depends_on: {migrate: {condition: service_completed_successfully}}";
        let job = format!("{job}, x-schedule: '0 * * * *', deploy: {{mode: replicated-job}}, {waits}}}\n  web:");
        site(migration, "web:1").replacen("web:", &job, 1)
    };
    let run = |fleet: &mut Fleet, job: &str| {
        let run = StartRun { stack: "web".to_owned(), job: job.to_owned(), scheduled_at: Some(fleet.clock + 1) };
        let name = send(fleet, Command::StartRun(run)).expect("it is due").run.expect("it has a run");
        let run = fleet.state.stacks["web"].services[&name].run.clone().expect("it is recorded");
        let image = fleet.state.revision(fleet.tasks(&name)[0].revision).spec.image.clone();
        (image, run.exit_code, run.error)
    };
    let mut fleet = fleet();
    up(&mut fleet, &file("m:1", "mail: {image: 'mail:1'"));
    up(&mut fleet, &file("broken", "mail: {image: 'mail:2'"));
    assert_eq!(run(&mut fleet, "mail"), ("mail:1".to_owned(), Some(0), String::new()));
    up(&mut fleet, &file("broken", "new: {image: new"));
    let (_, exit_code, why) = run(&mut fleet, "new");
    assert!(exit_code.is_none() && why.starts_with("dependency failed to start: container web-migrate-1"), "{why}");
    fleet.replay();
}

#[test]
fn snapshot_after_a_failed_migration_has_the_version_that_serves() {
    let mut fleet = after_failed_migration("");
    snapshot(&mut fleet, "night");
    let content = &fleet.state.snapshots["night"].content;
    assert_eq!(Vec::from_iter(content.spec.services.values().map(|it| it.image.as_str())), ["db", "m:1", "web:1"]);
    assert_eq!(Vec::from_iter(&content.completed_jobs), ["migrate"]);
}

#[test]
fn former_migration_does_not_let_the_new_version_start() {
    let mut fleet = after_failed_migration("");
    let options = UpOptions { services: vec!["migrate".to_owned()], ..UpOptions::default() };
    let request = command(&fleet, &site("m:1", "web:1"), options);
    send(&mut fleet, request).expect("it is accepted");
    assert_eq!(images(&fleet, "web"), ["web:1"]);
}

#[test]
fn stop_and_start_during_a_migration_that_hangs_bring_back_the_version_that_served() {
    let mut fleet = fleet();
    up(&mut fleet, &site("m:1", "web:1"));
    fleet.ends.clear();
    up(&mut fleet, &site("m:2", "web:2"));
    for action in [Action::Stop, Action::Start] {
        fleet.act(action, &[]).result.expect("it is accepted");
        fleet.settle();
    }
    assert_eq!(images(&fleet, "web"), ["web:1"]);
}

#[test]
fn drain_does_not_wait_for_a_migration_that_has_run() {
    let mut fleet = fleet();
    up(&mut fleet, &site("m:1", "web:1"));
    assert!(orch_core::drain::has_ended(&fleet.state, fleet.tasks("migrate")[0]));
}

#[test]
fn scale_does_not_repeat_a_failed_migration() {
    let mut fleet = after_failed_migration("deploy: {replicas: 2}, ");
    let scale = Scale { stack: "web".to_owned(), services: [("web".to_owned(), 1)].into(), ..Scale::default() };
    let plan = send(&mut fleet, Command::Scale(scale)).expect("it is accepted").plan;
    assert!(plan.operations().iter().all(|(_, it, _)| it.service == "web"), "{plan}");
    assert_eq!(images(&fleet, "web"), ["web:1"]);
}

#[test]
fn run_does_not_deploy_what_was_taken_back() {
    let (mut fleet, bad) = (fleet(), site("destroys", "web:2"));
    up(&mut fleet, &site("m:1", "web:1"));
    up(&mut fleet, &bad);
    roll_back(&mut fleet, None).expect("release 1 was ready");
    let options = UpOptions { services: vec!["migrate".to_owned()], incidental: true, ..UpOptions::default() };
    let request = command(&fleet, &bad, options);
    assert_eq!(
        send(&mut fleet, request).expect("it is accepted").warnings,
        ["service migrate keeps its version: the stack file has that of release 2, which was taken back"]
    );
    assert_eq!(results(&fleet), "1 ready, 2 ready, 3 ready");
}

#[test]
fn rollback_finds_the_last_ready_release_after_any_number_of_attempts() {
    let mut fleet = fleet();
    up(&mut fleet, &site("m:1", "web:1"));
    assert_eq!(roll_back(&mut fleet, None).unwrap_err().to_string(), "stack web has no earlier release that was ready");
    for attempt in 0..25 {
        snapshot(&mut fleet, &format!("s{attempt}"));
        up(
            &mut fleet,
            &site("m:1", "broken").replace("'broken',", &format!("'broken', labels: {{try: '{attempt}'}},")),
        );
    }
    assert_eq!((fleet.state.releases["web"].kept.len(), undo(&fleet).as_str()), (22, "s0 Some(1)"));
    assert_eq!(fleet.state.undo_snapshots("web").len(), 5);
    assert_eq!(roll_back(&mut fleet, Some(3)).unwrap_err().to_string(), "stack web has no release 3");
    roll_back(&mut fleet, None).expect("release 1 is kept");
    assert_eq!(running(&fleet, "web")[0].1, "web:1");
    let warnings = up(&mut fleet, &site("m:1", "broken")).warnings;
    assert!(warnings.iter().any(|it| it.starts_with("service web gets the image of release 2 again")), "{warnings:?}");
}

#[test]
fn way_back_skips_what_a_rollback_has_left_and_keeps_the_data_from_before_the_first_attempt() {
    let mut fleet = fleet();
    up(&mut fleet, &site("m:1", "web:1"));
    snapshot(&mut fleet, "good");
    up(&mut fleet, &site("destroys", "web:2"));
    roll_back(&mut fleet, None).expect("release 1 was ready");
    assert_eq!(undo(&fleet), "good Some(1)");
    assert!(roll_back(&mut fleet, None).expect("it is repeated").plan.is_empty());
    for attempt in 0..12 {
        snapshot(&mut fleet, &format!("s{attempt}"));
        let retry = command(&fleet, &site("broken", "web:2"), UpOptions { rollback: true, ..UpOptions::default() });
        send(&mut fleet, retry).expect("it is accepted");
    }
    assert!(fleet.state.snapshots.get("good").is_some_and(|it| it.is_listed()));
}

#[test]
fn mixture_that_a_failure_action_leaves_is_no_way_back() {
    let mut fleet = fleet();
    let file = |migration, web: &str| {
        site(migration, web)
            .replace("depends_on: {m", "deploy: {update_config: {failure_action: rollback}}, depends_on: {m")
    };
    up(&mut fleet, &file("m:1", "web:1"));
    up(&mut fleet, &file("m:2", "broken"));
    up(&mut fleet, &file("m:2", "broken"));
    assert_eq!(fleet.state.rollback_target("web", None).map(|it| it.number), Ok(1));
}

#[test]
fn release_keeps_services_that_are_only_down_and_drops_orphans() {
    let mut fleet = fleet();
    let with_worker = site("m:1", "web:1").replace("volumes: {data", "  worker: {image: worker}\nvolumes: {data");
    up(&mut fleet, &with_worker);
    down(&mut fleet, false);
    let db = UpOptions { services: vec!["db".to_owned()], ..UpOptions::default() };
    let only_db = command(&fleet, &with_worker.replace("image: db", "image: 'db:2'"), db);
    send(&mut fleet, only_db).expect("it is accepted");
    up(&mut fleet, &site("m:1", "web:1"));
    let services =
        |release: usize| Vec::from_iter(fleet.state.releases["web"].kept[release].services.keys().cloned()).join(" ");
    assert_eq!([services(1), services(2)], ["db migrate web worker", "db migrate web"]);
}

#[test]
fn completed_migration_still_orders_the_start_in_a_rollback() {
    let mut fleet = fleet();
    let file = |db, web| {
        site(web, web)
            .replace("image: db,", &format!("image: '{db}', healthcheck: {{test: [CMD, ok]}},"))
            .replace("[db]", "{db: {condition: service_healthy}}")
    };
    up(&mut fleet, &file("db:1", "v1"));
    up(&mut fleet, &file("db:2", "v2"));
    fleet.sick.insert("db".to_owned());
    roll_back(&mut fleet, None).expect("release 1 was ready");
    assert_eq!((results(&fleet).as_str(), running(&fleet, "web")[0].1.as_str()), ("1 ready, 2 ready, 3 failed", "v2"));
}

#[test]
fn replicas_that_become_global_keep_their_node() {
    let mut fleet = Fleet::new(1);
    up(&mut fleet, "services: {web: {image: web, deploy: {replicas: 3}}}");
    up(&mut fleet, "services: {web: {image: web, deploy: {mode: global}}}");
    assert_eq!((results(&fleet).as_str(), running(&fleet, "web").len()), ("1 ready, 2 ready", 1));
    roll_back(&mut fleet, None).expect("release 1 was ready");
    assert_eq!(running(&fleet, "web").len(), 3);
}

#[test]
fn undo_refuses_a_step_without_a_snapshot() {
    let mut fleet = fleet();
    up(&mut fleet, &site("m:1", "web:1"));
    snapshot(&mut fleet, "january");
    up(&mut fleet, &site("m:1", "web:2"));
    assert_eq!(undo(&fleet), "january Some(1)");
    up(&mut fleet, &site("m:1", "web:3"));
    assert_eq!(undo(&fleet), "nothing to undo: release 3 has no snapshot of the data from before it");
}

#[test]
fn release_that_asks_for_it_is_rolled_back_when_it_fails_or_is_late() {
    let stuck =
        site("m:2", "web:2").replace("'web:2',", "'web:2', deploy: {placement: {constraints: [node.labels.a==b]}},");
    let own_action =
        site("m:2", "broken").replace("'broken',", "'broken', deploy: {update_config: {failure_action: rollback}},");
    for bad in [site("m:2", "broken"), site("broken", "web:2"), stuck, own_action] {
        let mut fleet = fleet();
        up(&mut fleet, &site("m:1", "web:1"));
        let command =
            command(&fleet, &bad, UpOptions { rollback: true, ready_within_ms: Some(20_000), ..UpOptions::default() });
        send(&mut fleet, command).expect("it is accepted");
        assert_eq!(results(&fleet), "1 ready, 2 failed, 3 ready", "{bad}");
        let images =
            fleet.state.stacks["web"].services.values().map(|it| fleet.state.revision(it.revision).spec.image.as_str());
        assert_eq!(BTreeSet::from_iter(images), ["db", "m:1", "web:1"].into());
        fleet.replay();
    }
}

#[test]
fn failed_release_is_ready_after_a_retry_that_succeeds_and_a_created_one_after_its_start() {
    let mut fleet = fleet();
    up(&mut fleet, &site("broken", "web:1"));
    assert_eq!(results(&fleet), "1 failed");
    fleet.broken.clear();
    up(&mut fleet, &site("broken", "web:1"));
    assert_eq!(results(&fleet), "1 ready");
    let create = command(&fleet, &site("m:2", "web:2"), UpOptions { no_start: true, ..UpOptions::default() });
    send(&mut fleet, create).expect("it is accepted");
    assert_eq!(results(&fleet), "1 ready, 2 deploying");
    up(&mut fleet, &site("m:2", "web:2"));
    assert_eq!(results(&fleet), "1 ready, 2 ready");
}

#[test]
fn every_release_of_a_stack_with_before_up_needs_a_snapshot() {
    let mut fleet = fleet();
    let file = |web| site("m:1", web) + "\nx-snapshots: {before_up: true}";
    let is_due = |fleet: &Fleet, command: Command| {
        let entry = Entry::new(fleet.clock, command);
        fleet.state.snapshots_before(&entry) == [("web".to_owned(), false)]
    };
    let up_is_due = |fleet: &Fleet, web| is_due(fleet, command(fleet, &file(web), UpOptions::default()));
    assert!(!up_is_due(&fleet, "web:1"), "there is no data yet");
    up(&mut fleet, &file("web:1"));
    up(&mut fleet, &file("web:2"));
    assert!(!up_is_due(&fleet, "web:2") && up_is_due(&fleet, "web:3"));
    assert!(is_due(&fleet, Command::RollbackStack { stack: "web".to_owned(), release: None }));
    assert!(is_due(&fleet, Command::RollbackService { stack: "web".to_owned(), service: "web".to_owned() }));
    down(&mut fleet, false);
    assert!(!up_is_due(&fleet, "web:2") && up_is_due(&fleet, "web:3"));
    snapshot(&mut fleet, "down");
    assert!(!up_is_due(&fleet, "web:3"), "its client has taken it");
    assert_eq!(fleet.state.snapshots["down"].content.spec.services["web"].image, "web:2");
}

#[test]
fn stack_of_an_older_version_begins_with_release_one_and_keeps_its_undo() {
    let mut fleet = Fleet::with_rules(1, 26);
    fleet.ends.insert("migrate".to_owned(), 0);
    up(&mut fleet, &site("m:1", "web:1"));
    snapshot(&mut fleet, "old");
    up(&mut fleet, &site("m:1", "web:2"));
    assert_eq!(results(&fleet), "");
    send(&mut fleet, Command::Member(MemberChange::Rules { newest: rules::NEWEST })).expect("it is accepted");
    assert_eq!((results(&fleet).as_str(), undo(&fleet).as_str()), ("1 ready", "old None"));
}

#[test]
fn snapshot_has_no_version_that_a_rollback_may_still_take_back() {
    for (rollback, recorded) in [(true, "db"), (false, "db2")] {
        let mut fleet = fleet();
        up(&mut fleet, &site("migrate", "web"));
        fleet.ends.clear();
        let next = site("endless", "web").replace("image: db", "image: db2");
        let release = command(&fleet, &next, UpOptions { rollback, ..UpOptions::default() });
        send(&mut fleet, release).expect("it is accepted");
        snapshot_by(&mut fleet, "night", Cause::Manual);
        assert_eq!(fleet.state.snapshots["night"].content.spec.services["db"].image, recorded);
    }
}

#[test]
fn release_that_never_gets_ready_is_a_problem_and_is_rolled_back() {
    let site =
        |image| format!("services: {{web: {{image: {image}, ports: ['80:80'], healthcheck: {{test: [CMD, ok]}}}}}}");
    let cases = [
        (rules::NEWEST, None, "1 ready, 2 failed, 3 ready"),
        (rules::NEWEST, Some(3_600_000), "1 ready, 2 deploying"),
        (28, None, "1 ready, 2 deploying"),
    ];

    for (rules, ready_within_ms, expected) in cases {
        let mut fleet = Fleet::single_host();
        fleet.state.members.rules = rules;
        fleet.starting.insert("deaf".to_owned());
        up(&mut fleet, &site("good"));
        let command =
            command(&fleet, &site("deaf"), UpOptions { rollback: true, ready_within_ms, ..UpOptions::default() });
        send(&mut fleet, command).expect("it is accepted");

        fleet.pass(60_000);
        let problems = fleet.state.problems(Now { log: fleet.clock, wall: fleet.clock });
        assert!(problems.iter().any(|problem| problem.message.contains("0 of 1 replicas ready")), "{problems:?}");

        fleet.pass(480_000);
        assert_eq!(results(&fleet), "1 ready, 2 deploying");
        fleet.pass(90_000);
        assert_eq!(results(&fleet), expected);
    }
}

#[test]
fn release_that_is_overdue_is_ready_when_its_slow_start_succeeds() {
    let site = |image| format!("services: {{web: {{image: {image}, healthcheck: {{test: [CMD, ok]}}}}}}");
    let mut fleet = Fleet::single_host();
    fleet.starting.insert("slow".to_owned());
    up(&mut fleet, &site("good"));
    up(&mut fleet, &site("slow"));
    fleet.pass(630_000);
    assert_eq!(results(&fleet), "1 ready, 2 failed");

    fleet.starting.clear();
    fleet.settle();
    assert_eq!(results(&fleet), "1 ready, 2 ready");
}

#[test]
fn removal_of_its_containers_makes_no_overdue_release_ready() {
    let site =
        |image| format!("services: {{web: {{image: {image}, healthcheck: {{test: [CMD, ok]}}}}, db: {{image: db}}}}");
    let mut fleet = Fleet::single_host();
    fleet.starting.insert("slow".to_owned());
    up(&mut fleet, &site("good"));
    up(&mut fleet, &site("slow"));
    fleet.pass(630_000);

    let down = Down { stack: "web".to_owned(), services: vec!["web".to_owned()], ..Down::default() };
    send(&mut fleet, Command::RemoveStack(down)).expect("it is accepted");
    fleet.settle();
    assert_eq!(results(&fleet), "1 ready, 2 failed");
}

#[test]
fn rollback_in_a_cluster_runs_no_shared_step() {
    let site = |image| format!("services: {{web: {{image: {image}, pre_start: [{{command: [migrate]}}]}}}}");
    let of_service = Command::RollbackService { stack: "web".to_owned(), service: "web".to_owned() };

    for (rules, expected) in [(rules::NEWEST, PreStart::PerReplica), (28, PreStart::All)] {
        let mut fleet = Fleet::with_rules(2, rules);
        up(&mut fleet, &site("one"));
        up(&mut fleet, &site("two"));
        assert_eq!(running(&fleet, "web")[0].1, "two");

        send(&mut fleet, of_service.clone()).expect("it is accepted");
        assert_eq!(running(&fleet, "web")[0].1, "one");
        let tasks = fleet.hosts.values().flat_map(|host| &host.assigned.tasks);
        let steps = Vec::from_iter(tasks.filter(|task| task.service == "web").map(|task| task.pre_start));
        assert_eq!(steps, [expected]);
        fleet.replay();
    }
}
