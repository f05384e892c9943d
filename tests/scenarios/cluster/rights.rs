//! Clients that are bound to stacks, and the names of those who change something.

use std::path::{Path, PathBuf};

use orch_tests::client::{Call, Request, rules};
use orch_tests::cluster::Hosts;
use orch_tests::host::Host;
use orch_tests::output::Output;
use orch_tests::segment::address;
use orch_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::Value;

/// The name in each manager's certificate.
const MANAGER_NAME: &str = "manager.orch.internal";
/// Two managers and a laptop, which is no member.
const ADMIN: usize = 1;
const SERVER: usize = 2;
const LAPTOP: usize = 3;

const BLOG: &str = "
name: blog
services:
  db: {image: busybox, command: [sleep, infinity], init: true, privileged: true, volumes: ['data:/data'], deploy: {update_config: {monitor: 200ms}}}
volumes: {data: {}}
";

/// A stack whose service has these further settings.
fn shop(settings: &str) -> String {
    format!(
        "name: shop\nservices:\n  web: {{image: busybox, command: [sleep, infinity], init: true, {settings}}}\n\
         volumes: {{data: {{}}}}\n"
    )
}

const VOLUME: &str = "volumes: ['data:/data'], deploy: {update_config: {monitor: 200ms}}";

fn cluster() -> Hosts {
    let hosts = Hosts::new(3);
    hosts.init();
    let token = hosts.token(&["manager"]);
    hosts.join(SERVER, &token).ok();
    hosts.host(ADMIN).load("busybox");
    hosts.host(SERVER).load("busybox");
    hosts
}

/// Creates a client certificate and returns its folder and its name.
#[track_caller]
fn client(hosts: &Hosts, name: &str, options: &[&str]) -> (PathBuf, String) {
    let folder = hosts.host(LAPTOP).folder().join(name);
    let out = folder.to_string_lossy().into_owned();
    let create = ["cluster", "client", "create", name, "-o", &out];
    let named = hosts.host(ADMIN).orch(&[&create, options].concat()).ok().text().to_owned();
    (folder, named)
}

/// Runs a command on the laptop, at the manager that does not lead.
fn call(hosts: &Hosts, own: &Path, arguments: &[&str]) -> Output {
    let server = format!("tcp://{}", address(2));
    let all = [&["--host", server.as_str()], arguments].concat();
    hosts.host(LAPTOP).invoke(&all).env("ORCH_CERT_PATH", &own.to_string_lossy()).run()
}

/// The first container of a service, as a manager lists it.
#[track_caller]
fn task(host: &Host, stack: &str) -> Value {
    let tasks = host.orch(&["-p", stack, "ps", "--format", "json"]).ok().json_lines();
    tasks.into_iter().next().expect("the stack has a container")
}

#[test]
fn bound_client_works_in_its_stacks_without_access_to_hosts() {
    let hosts = cluster();
    let (admin, laptop) = (hosts.host(ADMIN), hosts.host(LAPTOP));
    admin.stack(BLOG);
    admin.up();
    let (alice, name) = client(&hosts, "alice", &["--role", "deploy", "--stack", "shop"]);
    let alice = |arguments: &[&str]| call(&hosts, &alice, arguments);
    let listed = admin.orch(&["cluster", "client", "ls", "--format", "json"]).ok().json_lines();
    assert_eq!(listed[0]["stacks"], serde_json::json!(["shop"]), "{listed:?}");

    laptop.stack(&shop(VOLUME));
    alice(&["plan"]).code(10).prints(&["create container shop-web-1"]);
    alice(&["up", "-d", "--wait"]).ok();
    alice(&["exec", "-T", "web", "sh", "-c", "echo hello >/data/note"]).ok();
    alice(&["cp", "web:/data/note", "note"]).ok();
    assert_eq!(std::fs::read_to_string(laptop.folder().join("note")).ok().as_deref(), Some("hello\n"));
    assert_eq!(alice(&["run", "--rm", "-T", "web", "cat", "/data/note"]).ok().text(), "hello");
    alice(&["service", "update", "--env-add", "A=b", "shop_web"]).ok();
    assert_eq!(alice(&["exec", "-T", "web", "sh", "-c", "echo $A"]).ok().text(), "b");
    alice(&["logs"]).ok();
    assert_eq!(alice(&["volume", "ls", "-q"]).ok().text(), "shop_data");
    alice(&["volume", "ls"]).ok().prints(&["host", "shop-web-1"]);
    alice(&["volume", "inspect", "shop_data"]).ok().prints(&["shop-web-1"]);
    alice(&["volume", "inspect", "blog_data"]).fails().says(&["no such volume"]);
    alice(&["volumes"]).ok().prints(&["shop_data"]);
    alice(&["service", "explain", "shop_web"]).ok();
    assert_eq!(alice(&["ls", "-q"]).ok().text(), "shop");
    let events = alice(&["-p", "shop", "events", "--no-follow", "--since-index", "0", "--json"]).ok().json_lines();
    assert!(!events.is_empty() && events.iter().all(|event| event["attributes"]["stack"] == "shop"), "{events:?}");

    // What reaches beyond the stack is refused by its key, and nothing is created.
    let before = alice(&["ps", "-q"]).ok().stdout;
    for (service, key) in [
        ("privileged: true", "privileged"),
        ("pid: host", "pid: host"),
        ("network_mode: host", "network_mode: host"),
        ("cap_add: [SYS_ADMIN]", "cap_add: SYS_ADMIN"),
        ("devices: [/dev/kmsg]", "devices"),
        ("volumes: ['/etc:/host']", "volumes: /etc"),
        ("security_opt: ['seccomp=unconfined']", "security_opt: seccomp=unconfined"),
        ("post_start: [{command: id, privileged: true}]", "post_start: privileged"),
        ("pre_start: [{command: id, cap_add: [SYS_ADMIN]}]", "pre_start: cap_add: SYS_ADMIN"),
        ("pre_start: [{command: id, volumes: ['/etc:/host']}]", "volumes: /etc"),
    ] {
        laptop.stack(&shop(service));
        let refused = format!("service web: `{key}` is not allowed for client {name}");
        alice(&["up", "-d"]).code(1).says(&[&refused]);
        alice(&["plan"]).code(1).says(&[&refused]);
        alice(&["run", "--rm", "-T", "web", "true"]).fails().says(&[&refused]);
    }
    laptop.stack(&shop(VOLUME));
    assert_eq!(alice(&["ps", "-q"]).ok().stdout, before);
    alice(&["exec", "-T", "--privileged", "web", "true"]).fails().says(&["`--privileged` is not allowed"]);
    for other in [&["-p", "blog", "ps"][..], &["-p", "blog", "down"], &["volume", "create", "v"], &["node", "ls"]] {
        alice(other).fails().says(&["may only see and change the stacks shop"]);
    }

    // Her certificate follows the CA of the cluster.
    admin.orch(&["cluster", "ca", "rotate"]).ok().says(&[&name]);
    assert_eq!(alice(&["ls", "-q"]).ok().text(), "shop");
    let authority = admin.orch(&["cluster", "ca"]).ok();
    assert!(!authority.transcript().contains(&name), "{}", authority.transcript());

    // A deploy certificate without stacks keeps its rights.
    let (carol, _) = client(&hosts, "carol", &["--role", "deploy"]);
    laptop.stack(BLOG);
    call(&hosts, &carol, &["up", "-d", "--wait"]).ok();
    assert_eq!(call(&hosts, &carol, &["ls", "-q"]).ok().lines(), ["blog", "shop"]);
    laptop.stack(&shop(VOLUME));
    alice(&["down", "-t", "1"]).ok();
    alice(&["volume", "rm", "blog_data"]).fails();
    alice(&["volume", "rm", "--node", "host1", "shop_data"]).fails();
    alice(&["volume", "rm", "shop_data"]).ok();
    alice(&["up", "-d"]).ok();
    alice(&["down", "-v", "-t", "1"]).ok();
    assert_eq!(admin.orch(&["volume", "ls", "-q"]).ok().text(), "blog_data");
}

#[test]
fn no_route_opens_another_stack_to_a_bound_client() {
    let hosts = cluster();
    let admin = hosts.host(ADMIN);
    admin.stack(BLOG);
    admin.up();
    let db = task(admin, "blog");
    let text = |key: &str| db[key].as_str().unwrap_or_default().to_owned();
    let (own, _) = client(&hosts, "alice", &["--stack", "shop"]);
    let request = |rule: orch_tests::client::Rule| {
        let id = match rule.path.split('/').nth(2) {
            Some("containers") => text("id"),
            Some("services") => "blog_db".to_owned(),
            // A client chooses the id of its build context; it names no object of a stack.
            Some("build") => "own".to_owned(),
            _ => text("task"),
        };
        let name = match rule.path.split('/').nth(2) {
            Some("networks") => "blog_default",
            Some("volumes" | "node") => "blog_data",
            _ => "blog",
        };
        let path = rule.path.replace("{id}", &id).replace("{name}", name).replace("{digest}", "x");
        let body = match rule.path.rsplit('/').next() {
            Some("act") => r#"{"action": "stop"}"#,
            Some("scale") => r#"{"services": {"db": 0}}"#,
            Some("desired") => r#"{"desired": "removed"}"#,
            Some("update") => r#"{"force": true}"#,
            Some("copy") => r#"{"from": "host1", "to": "host2", "copy_of": "x"}"#,
            _ => "{}",
        };
        Request { method: rule.method, path, body: body.to_owned() }
    };
    let requests: Vec<Request> = rules().into_iter().map(request).collect();
    let before = hosts.running(ADMIN).len() + hosts.running(SERVER).len();
    let call = Call {
        from: hosts.host(LAPTOP),
        to: address(2),
        name: MANAGER_NAME,
        authority: &own.join("ca.pem"),
        own: Some(&own),
    };
    let answers = call.send(&requests);
    let shown: Vec<String> = requests
        .iter()
        .zip(&answers)
        // Refusals repeat the path.
        .filter(|(_, answer)| (200..300).contains(&answer.code) && answer.body.contains("blog"))
        .map(|(request, answer)| format!("{} {}: {} {}", request.method, request.path, answer.code, answer.body))
        .collect();
    assert!(shown.is_empty(), "{shown:#?}");
    // A route that takes an object refuses hers before it reads the request.
    let names_object = |request: &&Request| {
        request.path.contains("blog") || request.path.contains(&text("task")) || request.path.contains(&text("id"))
    };
    for (request, answer) in requests.iter().zip(&answers).filter(|(request, _)| names_object(request)) {
        assert!(matches!(answer.code, 403 | 404), "{} {}: {answer:?}", request.method, request.path);
    }
    let (reader, _) = client(&hosts, "rita", &["--role", "read"]);
    let (revoked, _) = client(&hosts, "rex", &["--role", "admin"]);
    admin.orch(&["cluster", "client", "rm", "rex"]).ok();
    eventually(WAIT_TIMEOUT, "the other manager knows it", || match self::call(&hosts, &revoked, &["ls"]).code {
        0 => Err("rex is admitted".to_owned()),
        _ => Ok(()),
    });
    for (own, allowed) in [(&reader, &["Read", "Everybody"][..]), (&revoked, &[])] {
        let refused = rules().into_iter().filter(|rule| !allowed.contains(&rule.access.as_str()));
        let refused: Vec<Request> = refused.map(request).collect();
        for (request, answer) in refused.iter().zip(Call { own: Some(own), ..call }.send(&refused)) {
            assert_eq!(answer.code, 403, "{} {} {}: {answer:?}", own.display(), request.method, request.path);
        }
    }
    assert!(answers.iter().all(|answer| answer.code != 0 || answer.error.contains("timed out")), "{answers:?}");
    assert_eq!(hosts.running(ADMIN).len() + hosts.running(SERVER).len(), before);
    assert_eq!(task(admin, "blog")["id"], db["id"]);
}

#[test]
fn bound_client_takes_no_name_of_others_and_loses_its_shell_with_its_certificate() {
    let hosts = cluster();
    let (admin, laptop) = (hosts.host(ADMIN), hosts.host(LAPTOP));
    admin.orch(&["container", "run", "--rm", "-v", "shop_data:/v", "busybox", "touch", "/v/theirs"]).ok();
    let (alice, _) = client(&hosts, "alice", &["--stack", "shop"]);
    let network = "networks: {default: {name: wiki_default}}\n";
    for (file, refused) in [
        (shop(VOLUME), "shop_data"),
        (shop("container_name: wiki-w-1"), "wiki-w-1"),
        (shop("") + network, "wiki_default"),
    ] {
        laptop.stack(&file);
        eventually(WAIT_TIMEOUT, "the plan is refused", || match call(&hosts, &alice, &["plan"]) {
            plan if plan.code == 1 => Ok(()),
            plan => Err(plan.transcript()),
        });
        call(&hosts, &alice, &["up", "-d"]).code(1).says(&[refused]);
    }
    laptop.stack(&shop("container_name: shop-front"));
    call(&hosts, &alice, &["up", "-d", "--wait"]).ok();
    admin.stack(&shop(""));
    admin.orch(&["-p", "hidden", "up", "-d"]).ok();
    assert!(!call(&hosts, &alice, &["service", "inspect", "web"]).transcript().contains("hidden"));
    for separator in ["_", "/"] {
        call(&hosts, &alice, &["service", "inspect", &format!("shop{separator}web")]).ok().prints(&["shop-front"]);
        call(&hosts, &alice, &["service", "inspect", &format!("hidden{separator}web")]).fails();
        admin.orch(&["service", "inspect", &format!("hidden{separator}web")]).ok().prints(&["hidden"]);
    }
    let server = format!("tcp://{}", address(2));
    let shell = laptop.invoke(&["--host", &server, "exec", "-T", "web", "sh", "-c", "echo inside; sleep 600"]);
    let shell = shell.env("ORCH_CERT_PATH", &alice.to_string_lossy()).start();
    shell.prints("inside");
    admin.orch(&["cluster", "client", "rm", "alice"]).ok();
    shell.exits_within(WAIT_TIMEOUT).fails();
}

#[test]
fn role_read_learns_nothing_about_the_content_of_a_secret() {
    let hosts = cluster();
    let (admin, laptop) = (hosts.host(ADMIN), hosts.host(LAPTOP));
    let (rita, _) = client(&hosts, "rita", &["--role", "read"]);
    let file =
        shop("secrets: [word], deploy: {update_config: {monitor: 200ms}}") + "secrets: {word: {file: word.txt}}\n";
    let seen = |word: &str| {
        admin.stack(&file);
        admin.write("word.txt", word);
        admin.up();
        let id = task(admin, "shop")["id"].as_str().expect("it has a container").to_owned();
        let container = eventually(WAIT_TIMEOUT, "the other manager knows the container", || {
            let shown = call(&hosts, &rita, &["container", "inspect", &id]);
            if shown.code == 0 { Ok(shown.json()) } else { Err(shown.transcript()) }
        });
        let labels = container[0]["labels"].as_object().expect("it has labels");
        let hashes: Vec<String> =
            labels.iter().filter(|(key, _)| key.contains("hash")).map(|(_, hash)| hash.to_string()).collect();
        assert!(!hashes.is_empty() && container[0]["config"]["files"][0]["digest"] == "", "{container}");
        hashes
    };
    assert_eq!(seen("hunter1"), seen("hunter2"));
    laptop.stack(&file);
    let plan = |guess: &str| {
        laptop.write("word.txt", guess);
        let output = call(&hosts, &rita, &["plan"]).says(&["secrets are not compared"]);
        (output.code, output.stdout)
    };
    assert_eq!(plan("hunter2"), plan("wrong"));
}

#[test]
fn events_and_updates_name_who_asked_for_them() {
    let hosts = cluster();
    let admin = hosts.host(ADMIN);
    admin.stack(BLOG);
    admin.up();
    let (carol, name) = client(&hosts, "carol", &[]);
    call(&hosts, &carol, &["service", "update", "--env-add", "A=b", "blog_db"]).ok();
    let initiators = |kind: &str, action: &str| {
        let all = admin.orch(&["events", "--no-follow", "--since-index", "0", "--json"]).ok().json_lines();
        let found = all.iter().filter(|event| event["type"] == kind && event["action"] == action);
        found.map(|event| event["initiator"].as_str().unwrap_or_default().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(initiators("stack", "apply"), ["user:root@host1"]);
    assert_eq!(initiators("stack", "update"), [format!("client:{name}")]);
    let started = initiators("container", "start");
    assert!(started.len() == 2 && started.iter().all(|by| by.starts_with("node:host")), "{started:?}");
    // The update ends by itself, and was asked for by a client.
    eventually(WAIT_TIMEOUT, "the update has ended", || {
        let ended = initiators("service", "update");
        if ended == [format!("client:{name}")] { Ok(()) } else { Err(format!("{ended:?}")) }
    });
    admin.orch(&["events", "--no-follow", "--since-index", "0"]).ok().prints(&[&format!("by client:{name}")]);
    admin.orch(&["service", "explain", "blog_db"]).ok().prints(&[&name]);
}

#[test]
fn bound_client_restores_only_its_own_snapshots_and_settings() {
    let hosts = cluster();
    let admin = hosts.host(ADMIN);
    admin.stack(BLOG);
    admin.up();
    admin.orch(&["snapshot", "create", "theirs"]).ok();
    let (alice, _) = client(&hosts, "alice", &["--role", "deploy", "--stack", "shop"]);
    let alice = |arguments: &[&str]| call(&hosts, &alice, arguments);
    hosts.host(LAPTOP).stack(&shop(VOLUME));
    alice(&["up", "-d", "--wait"]).ok();
    alice(&["snapshot", "create", "own"]).ok();
    alice(&["snapshot", "restore", "own"]).ok();
    for verb in ["create", "inspect", "restore", "rm"] {
        alice(&["-p", "blog", "snapshot", verb, "theirs"]).fails();
    }
    admin.orch(&["snapshot", "inspect", "theirs"]).ok();

    std::fs::write(admin.folder().join("words"), "a passphrase").expect("the folder is writable");
    admin.stack(&(shop(VOLUME) + "x-snapshots: {repo: ./backups, passphrase: words}\nsecrets: {words: {file: words}}"));
    admin.up();
    admin.orch(&["snapshot", "create", "newest"]).ok();
    admin.orch(&["down", "-t", "0"]).ok();
    // The stack returns with the admin's repository, which she can neither use nor drop.
    alice(&["snapshot", "restore", "own"]).ok();
    alice(&["snapshot", "push", "own"]).fails();
    alice(&["up", "-d"]).fails().says(&["has set the `x-snapshots` of stack shop"]);
    alice(&["up", "-d", "web"]).ok();
}

#[test]
fn new_owner_of_a_name_gets_nothing_that_the_former_one_has_removed() {
    let hosts = cluster();
    let laptop = hosts.host(LAPTOP);
    laptop.stack(&shop(&VOLUME.replace("'data:/data'", "'data:/data', /anonymous")));
    let (alice, _) = client(&hosts, "alice", &["--role", "deploy", "--stack", "shop"]);
    let alice = |arguments: &[&str]| call(&hosts, &alice, arguments);
    let read = ["exec", "-T", "web", "cat", "/data/f", "/anonymous/f"];
    alice(&["up", "--wait"]).ok();
    alice(&["exec", "-T", "web", "sh", "-c", "echo orders | tee /data/f /anonymous/f"]).ok();
    alice(&["down", "-v"]).ok();
    alice(&["undo"]).ok();
    assert_eq!(alice(&read).ok().text(), "orders\norders");
    alice(&["down", "-v"]).ok();

    let (bob, _) = client(&hosts, "bob", &["--role", "deploy", "--stack", "shop"]);
    let bob = |arguments: &[&str]| call(&hosts, &bob, arguments);
    bob(&["undo"]).fails();
    bob(&["up", "--wait"]).ok();
    bob(&["undo", "shop_data"]).fails().says(&["the trash has no volume shop_data"]);
    // His own volumes are empty, so the trash has only hers under these names.
    bob(&["down", "-v"]).ok();
    bob(&["undo"]).fails();
    bob(&["down", "-v", "--erase"]).ok();

    // Nor does he get a volume of the admin by its name.
    let admin = hosts.host(ADMIN);
    admin.orch(&["container", "run", "--rm", "-v", "shop_dump:/v", "busybox", "touch", "/v/dump"]).ok();
    admin.orch(&["volume", "rm", "shop_dump"]).ok();
    let own = std::fs::read_to_string(laptop.folder().join("stack.yaml")).expect("it was written");
    laptop.stack(&own.replace("data", "dump"));
    bob(&["up", "--wait"]).ok();
    bob(&["undo", "shop_dump"]).fails().says(&["the trash has no volume shop_dump"]);
    bob(&["down", "-v"]).ok();
    laptop.stack(&own);

    alice(&["up", "--wait"]).ok();
    alice(&["undo", "shop_data"]).ok();
    assert_eq!(alice(&["exec", "-T", "web", "cat", "/data/f"]).ok().text(), "orders");
}

#[test]
fn new_owner_of_a_name_does_not_get_the_snapshot_of_a_removal() {
    let hosts = cluster();
    hosts.host(LAPTOP).stack(&(shop(VOLUME) + "\nx-snapshots: {before_up: true}"));
    let (alice, _) = client(&hosts, "alice", &["--role", "deploy", "--stack", "shop"]);
    let alice = |arguments: &[&str]| call(&hosts, &alice, arguments);
    alice(&["up", "--wait"]).ok();
    alice(&["exec", "-T", "web", "sh", "-c", "echo orders >/data/f"]).ok();
    alice(&["down", "-v"]).ok();
    let name = alice(&["snapshot", "ls", "-q"]).ok().text().to_owned();

    let (bob, _) = client(&hosts, "bob", &["--role", "deploy", "--stack", "shop"]);
    for command in
        [&["undo"][..], &["snapshot", "restore", &name], &["up", "--from", &name], &["snapshot", "rm", &name]]
    {
        call(&hosts, &bob, command).fails().says(&["removed before this client got the stack"]);
    }
    alice(&["undo"]).ok();
    assert_eq!(alice(&["exec", "-T", "web", "cat", "/data/f"]).ok().text(), "orders");
}

#[test]
fn bound_client_replaces_no_volume_of_others_that_its_snapshot_names() {
    let hosts = cluster();
    let admin = hosts.host(ADMIN);
    let with_name = |stack: &str| stack.replace("{data: {}}", "{data: {name: orders}}");
    for stack in [with_name(&shop(VOLUME)), shop("")] {
        admin.stack(&stack);
        admin.up();
    }
    admin.orch(&["snapshot", "create", "unmounted"]).ok();
    admin.orch(&["volume", "rm", "orders"]).ok();
    let (alice, _) = client(&hosts, "alice", &["--role", "deploy", "--stack", "shop"]);
    let is_refused = || {
        let restore = call(&hosts, &alice, &["-p", "shop", "snapshot", "restore", "unmounted"]);
        restore.fails().says(&["volume orders does not belong to the stacks"]);
    };
    eventually(WAIT_TIMEOUT, "the name is free", || {
        let left = admin.orch(&["volume", "ls", "-q"]).ok().text().to_owned();
        if left.is_empty() { Ok(()) } else { Err(left) }
    });
    is_refused();

    admin.stack(&with_name(BLOG));
    admin.up();
    admin.exec("db", "echo posts >/data/file");
    admin.down();
    is_refused();
    admin.up();
    assert_eq!(admin.exec("db", "cat /data/file"), "posts");
}

#[test]
fn bound_client_takes_no_request_from_another_stack() {
    let hosts = cluster();
    let admin = hosts.host(ADMIN);
    admin.stack(&BLOG.replace("privileged: true", "x-ingress: [blog.test, '*.blog.test']"));
    admin.orch(&["up", "-d"]).ok();
    admin.invoke(&["secret", "create", "theirs", "-"]).stdin("a:b").run().ok();
    let (alice, _) = client(&hosts, "alice", &["--role", "deploy", "--stack", "shop"]);
    let up = |route: &str| {
        hosts.host(LAPTOP).stack(&(shop(&format!("x-ingress: {route}")) + "secrets: {theirs: {external: true}}"));
        call(&hosts, &alice, &["up", "-d"])
    };
    up("{host: blog.test, path: /login}").fails().says(&["host blog.test"]);
    up("www.blog.test").fails().says(&["host www.blog.test"]);
    up("{host: shop.test, basic_auth: theirs}").fails().says(&["secret theirs"]);
    up("shop.test").ok();
    assert_eq!(call(&hosts, &alice, &["ingress", "ls", "-q"]).ok().text(), "https://shop.test/");
    call(&hosts, &alice, &["ingress", "update", "--trusted-proxy", "0.0.0.0/0"]).fails();
    assert_eq!(call(&hosts, &alice, &["ingress", "logs"]).ok().text(), "");
}

#[test]
fn image_of_a_bound_client_does_not_stand_in_for_a_public_one() {
    let hosts = cluster();
    let (admin, laptop) = (hosts.host(ADMIN), hosts.host(LAPTOP));
    let (alice, _) = client(&hosts, "alice", &["--stack", "shop"]);
    laptop.stack(&shop("build: .").replace("image: busybox", "image: 'shop:1'"));
    laptop.write("Dockerfile", "FROM busybox\nRUN touch /hers\n");
    call(&hosts, &alice, &["up", "-d", "--wait"]).ok();
    admin.stack(&BLOG.replace("image: busybox", "image: 'shop:1', pull_policy: never"));
    admin.orch(&["up", "-d"]).fails().says(&["bound to stack shop", "orch image pull shop:1"]);
    assert_eq!(admin.orch(&["ls", "-q"]).ok().text(), "shop");
}

#[test]
fn nodes_read_the_files_of_a_migration_only_for_a_client_that_may_mount_them() {
    let hosts = cluster();
    let (admin, laptop) = (hosts.host(ADMIN), hosts.host(LAPTOP));
    let (own, _) = client(&hosts, "alice", &["--stack", "shop"]);
    admin.write("steps/1", "true\n");
    let step = admin.folder().join("steps/1");
    let file = format!(
        "name: shop
x-snapshots: {{before_up: true}}
services:
  migrate: {{image: busybox, command: sh /step, volumes: ['{}:/step:ro', 'data:/data']}}
  web: {{image: busybox, command: [sleep, infinity], init: true, {VOLUME}, depends_on: {{migrate: {{condition: service_completed_successfully}}}}}}
volumes: {{data: {{}}}}",
        step.display()
    );
    admin.stack(&file);
    laptop.stack(&file);

    let accessed = || step.metadata().and_then(|found| found.accessed()).expect("the file exists");
    admin.bash("touch -a -d 2000-01-01 steps/1").run().ok();
    let unread = accessed();
    call(&hosts, &own, &["plan"]).fails().says(&["is not allowed for client"]);
    assert_eq!(accessed(), unread);
    admin.orch(&["up", "--dry-run"]).ok();
    assert_ne!(accessed(), unread);

    admin.up();
    admin.exec("web", "echo 42 >/data/orders");
    admin.write("steps/1", "rm -f /data/orders\n");
    admin.up();
    admin.up();
    admin.orch(&["undo"]).ok();
    assert_eq!(admin.exec("web", "cat /data/orders").trim(), "42");
}

#[test]
fn bound_client_deploys_a_stack_with_backups_without_their_passphrase_and_gets_no_right_to_it() {
    let hosts = cluster();
    let (admin, laptop) = (hosts.host(ADMIN), hosts.host(LAPTOP));
    let (own, _) = client(&hosts, "ci", &["--stack", "shop"]);
    let repo = admin.folder().join("repo");
    let file = |schedule: &str, settings: &str| {
        format!(
            "{}x-snapshots: {{schedule: '{schedule}', repo: {}, passphrase: backup}}\nsecrets: {{backup: {{file: pass}}}}\n",
            shop(&format!("{VOLUME}, {settings}")),
            repo.display()
        )
    };
    admin.write("pass", "correct-horse");
    admin.stack(&file("30 2 1 1 *", "environment: [V=1]"));
    admin.up();

    for version in ["2", "3"] {
        laptop.stack(&file("30 2 1 1 *", &format!("environment: [V={version}]")));
        call(&hosts, &own, &["up", "--rollback"]).ok();
        assert_eq!(admin.exec("web", "echo $V").trim(), version);
    }
    admin.orch(&["snapshot", "create", "monday"]).ok();
    admin.orch(&["snapshot", "push", "monday"]).ok();

    let others = [
        file("30 2 1 1 *", "secrets: [backup]"),
        file("30 2 1 1 *", "x-ingress: {host: shop.test, basic_auth: backup}"),
        file("30 3 1 1 *", ""),
    ];
    for other in others {
        laptop.stack(&other);
        call(&hosts, &own, &["up", "-d"]).fails().says(&["cannot read secret `backup`"]);
    }
    laptop.stack(&shop(VOLUME));
    call(&hosts, &own, &["up", "-d"]).fails().says(&["x-snapshots"]);
}

#[test]
fn bound_client_restarts_each_service_that_she_could_replace() {
    let hosts = cluster();
    let admin = hosts.host(ADMIN);
    let (own, _) = client(&hosts, "anna", &["--stack", "shop"]);
    let idle = "image: busybox, command: [sleep, infinity], init: true";
    admin.stack(
        &format!(
            "name: shop
services:
  web: {{{idle}}}
  db: {{{idle}, volumes: ['/srv/orders/data:/data']}}
  cache: {{{idle}}}
  agent: {{{idle}, privileged: true, depends_on: {{cache: {{condition: service_started, restart: true}}}}}}"
        )
        .replace("/srv/orders", &admin.folder().to_string_lossy()),
    );
    admin.up();
    let as_anna = |arguments: &[&str]| call(&hosts, &own, &[&["-p", "shop"], arguments].concat());
    let started = |service: &str| admin.exec(service, "cut -d' ' -f22 /proc/1/stat");

    let (web, agent) = (started("web"), started("agent"));
    for command in ["restart", "stop", "start", "pause", "unpause"] {
        as_anna(&[command, "web", "db"]).ok();
    }
    assert_ne!(started("web"), web);

    for arguments in
        [&["restart"][..], &["restart", "cache"], &["stop", "agent"], &["kill", "agent"], &["pause", "agent"]]
    {
        as_anna(arguments).fails().says(&["service agent", "privileged"]);
    }
    for arguments in [&["rm", "-fs", "web"][..], &["down", "web"]] {
        as_anna(arguments).fails().says(&["is not allowed"]);
    }
    assert_eq!(started("agent"), agent);

    admin.orch(&["stop", "agent"]).ok();
    as_anna(&["start", "agent"]).fails().says(&["service agent", "privileged"]);
}
