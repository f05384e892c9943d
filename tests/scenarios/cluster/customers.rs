//! Several customers on one cluster: each with a CI job and a colleague, and one who leaves.

use std::path::{Path, PathBuf};

use orch_tests::cluster::Hosts;
use orch_tests::machine::Place;
use orch_tests::output::Output;
use orch_tests::segment::address;
use orch_tests::wait::{WAIT_TIMEOUT, until};

/// A manager, a worker, and a laptop that is no member.
const ADMIN: usize = 1;
const WORKER: usize = 2;
const LAPTOP: usize = 3;

const IDLE: &str = "image: busybox, init: true, command: [sleep, infinity], deploy: {update_config: {monitor: 200ms}}";

fn cluster() -> Hosts {
    let hosts = Hosts::new(3);
    hosts.init();
    hosts.join(WORKER, &hosts.token(&["worker"])).ok();
    hosts.host(ADMIN).load("busybox");
    hosts.host(WORKER).load("busybox");
    hosts.wait_for_node_count(ADMIN, 2);
    hosts
}

/// Creates a certificate for these stacks, and returns its folder.
fn client(hosts: &Hosts, name: &str, role: &str, stacks: &[&str]) -> PathBuf {
    let folder = hosts.host(LAPTOP).folder().join(name);
    let out = folder.to_string_lossy();
    let mut arguments = vec!["cluster", "client", "create", name, "--role", role, "-o", &out];
    arguments.extend(stacks.iter().flat_map(|stack| ["--stack", *stack]));
    hosts.host(ADMIN).orch(&arguments).ok();
    folder
}

fn call(hosts: &Hosts, own: &Path, arguments: &[&str]) -> Output {
    let server = format!("tcp://{}", address(1));
    let all = [&["--host", server.as_str()], arguments].concat();
    hosts.host(LAPTOP).invoke(&all).env("ORCH_CERT_PATH", &own.to_string_lossy()).run()
}

/// A stack as in the guide on backups, with a database in a folder. `web`: further keys of that service.
fn shop(web: &str) -> String {
    format!(
        "name: shop
x-snapshots: {{schedule: '30 2 1 1 *', repo: ./backups, passphrase: backup, include: [./data]}}
services:
  web: {{{IDLE}, {web}}}
  db: {{{IDLE}, volumes: ['./data:/data', {{type: bind, source: ./cache, target: /cache, x-snapshot: false}}]}}
secrets: {{backup: {{file: pass}}}}
"
    )
}

/// A stack with one site.
fn site(name: &str) -> String {
    format!(
        "name: {name}
services:
  web: {{image: busybox, init: true, command: [httpd, -f, -h, /etc], x-ingress: {{host: {name}.test, port: 80, tls: none}}}}
"
    )
}

fn visit(hosts: &Hosts, node: u8, url: &str) {
    let is_served = || hosts.host(LAPTOP).curl(Place::Host, address(node), url).ends_with("200");
    until(WAIT_TIMEOUT, "the site answers", is_served);
}

#[test]
fn ci_deploys_a_stack_with_a_database_folder_and_backups_from_its_own_checkout() {
    let hosts = cluster();
    let (admin, laptop) = (hosts.host(ADMIN), hosts.host(LAPTOP));
    let ci = client(&hosts, "ci", "deploy", &["shop"]);
    admin.write("pass", "correct-horse");
    admin.stack(&shop("environment: [V=1]"));
    admin.up();
    admin.exec("db", "echo 42 orders >/data/orders");
    let start_of_db = || admin.exec("db", "cut -d' ' -f22 /proc/1/stat");
    let db = start_of_db();

    laptop.write("data/.gitkeep", "");
    laptop.stack(&shop("environment: [V=2]"));
    let deployed = call(&hosts, &ci, &["up", "--rollback"]).ok();
    assert!(!deployed.transcript().contains("./data"), "{}", deployed.transcript());
    assert_eq!(admin.exec("web", "echo $V").trim(), "2");

    laptop.stack(&shop("environment: [V=3], healthcheck: {test: 'false', interval: 200ms, retries: 1}"));
    let failed = call(&hosts, &ci, &["up", "--rollback"]).fails().says(&["is back at release 2"]);
    assert!(!failed.transcript().contains("not allowed"), "{}", failed.transcript());
    assert_eq!(start_of_db(), db);
    assert_eq!(admin.exec("web", "echo $V").trim(), "2");

    laptop.stack(&shop("environment: [V=2]"));
    call(&hosts, &ci, &["exec", "-T", "db", "cat", "/data/orders"]).ok().prints(&["42 orders"]);
    call(&hosts, &ci, &["run", "--rm", "-T", "db", "cat", "/data/orders"]).ok().prints(&["42 orders"]);
    call(&hosts, &ci, &["scale", "web=2"]).ok();

    // She gets no other path, and no other service gets this one.
    call(&hosts, &ci, &["run", "--rm", "-T", "-v", "/srv:/srv", "db", "true"]).fails().says(&["is not allowed"]);
    laptop.stack(&shop("volumes: ['./data:/data']"));
    call(&hosts, &ci, &["up", "-d"]).fails().says(&["service web", "is not allowed"]);
    laptop.stack(&shop("environment: [V=2]").replace("./cache", "./other"));
    call(&hosts, &ci, &["up", "-d"]).fails();

    // Nor does she enter a container to which an admin has given another folder.
    admin.orch(&["run", "-d", "--name", "import", "-v", "./of-wiki:/wiki", "web"]).ok();
    laptop.stack(&shop("environment: [V=2]"));
    call(&hosts, &ci, &["exec", "-T", "web", "true"]).fails().says(&["of-wiki", "is not allowed"]);

    admin.orch(&["snapshot", "create", "monday"]).ok();
    admin.orch(&["snapshot", "push", "monday"]).ok();
    assert_eq!(admin.exec("db", "cat /data/orders").trim(), "42 orders");
}

#[test]
fn reader_gets_the_requests_of_her_own_sites_from_all_nodes_and_none_of_a_former_owner() {
    let hosts = cluster();
    let admin = hosts.host(ADMIN);
    for name in ["shop", "wiki"] {
        admin.stack(&site(name));
        admin.up();
    }
    let reader = client(&hosts, "viewer", "read", &["wiki"]);
    visit(&hosts, 1, "http://wiki.test/hostname");
    visit(&hosts, 2, "http://wiki.test/hosts");
    visit(&hosts, 1, "http://shop.test/passwd");

    let logs = |own: &Path, host: &[&str]| call(&hosts, own, &[&["ingress", "logs"], host].concat()).ok();
    for host in [&[][..], &["wiki.test"]] {
        let own = logs(&reader, host).prints(&["wiki.test/hostname", "wiki.test/hosts"]);
        assert!(!own.text().contains("shop"), "{}", own.text());
    }
    assert_eq!(logs(&reader, &["shop.test"]).text(), "");

    admin.orch(&["down", "-v", "--erase"]).ok();
    admin.up();
    assert_eq!(logs(&client(&hosts, "next", "read", &["wiki"]), &[]).text(), "");
    admin.orch(&["ingress", "logs"]).ok().prints(&["shop.test/passwd"]);
    assert_eq!(admin.orch(&["-p", "wiki", "ingress", "logs"]).ok().text(), "");
}

#[test]
fn ls_shows_what_a_stack_has_left_and_erasing_it_ends_its_grants() {
    let hosts = cluster();
    let (admin, laptop) = (hosts.host(ADMIN), hosts.host(LAPTOP));
    let ci = client(&hosts, "ci", "deploy", &["shop"]);
    let agency = client(&hosts, "agency", "deploy", &["shop", "wiki"]);
    admin.write("hook", "http://127.0.0.1:9/");
    admin.orch(&["notify", "add", "chat", "--stack", "shop", "--url-file", "hook"]).ok();
    admin.write("pass", "correct-horse");
    admin.stack(&shop("environment: [V=1]"));
    admin.up();
    admin.exec("db", "echo 42 orders >/data/orders");
    admin.orch(&["snapshot", "create", "monday"]).ok();
    admin.orch(&["snapshot", "push", "monday"]).ok();

    call(&hosts, &ci, &["-p", "shop", "down", "-v", "--yes"]).fails().says(&["x-snapshots.include"]);
    admin.orch(&["down", "-v"]).ok();
    let data = admin.folder().join("data").display().to_string();
    admin.orch(&["ls", "-a"]).ok().prints(&["shop", &data, "monday", "backups", "ci.", "agency.", "chat"]);
    assert_eq!(admin.orch(&["ls", "-a", "-q"]).ok().text(), "");
    admin.orch(&["--dry-run", "down", "-v", "--erase"]).ok().says(&["would end the access of client ci."]);

    admin.orch(&["down", "-v", "--erase"]).ok().says(&["client ci.", "notification chat", &data, "monday"]);
    call(&hosts, &ci, &["ls"]).fails();
    call(&hosts, &agency, &["-p", "shop", "ps"]).fails().says(&["may only see and change the stacks wiki"]);
    let left = admin.orch(&["ls", "-a", "--filter", "name=shop"]).ok().prints(&[&data, "monday"]);
    assert!(!left.text().contains("clients") && !left.text().contains("chat"), "{}", left.text());

    // The next customer gets the name, and nothing else.
    let next = client(&hosts, "next", "deploy", &["shop"]);
    laptop.stack(&format!("name: shop\nservices: {{db: {{{IDLE}, volumes: ['{data}:/data']}}}}"));
    call(&hosts, &next, &["up", "-d"]).fails().says(&["is not allowed"]);
    laptop.stack(&format!("name: shop\nservices: {{db: {{{IDLE}}}}}"));
    call(&hosts, &next, &["up", "-d", "--wait"]).ok();
    assert_eq!(call(&hosts, &next, &["snapshot", "ls", "-q"]).ok().text(), "");
    for command in ["restore monday", "rm monday", "create --force monday", "restore latest"] {
        let words: Vec<&str> = ["snapshot"].into_iter().chain(command.split(' ')).collect();
        call(&hosts, &next, &words).fails();
    }

    // A bound client ends no grant.
    call(&hosts, &next, &["down", "-v", "--erase", "--yes"]).ok();
    call(&hosts, &next, &["ls"]).ok();

    admin.orch(&["-p", "shop", "down", "-v", "--erase"]).ok();
    admin.orch(&["snapshot", "rm", "monday"]).ok();
    admin.orch(&["snapshot", "rm", "monday", "--repo", "backups"]).ok();
    std::fs::remove_dir_all(&data).expect("the folder exists");
    let left = admin.orch(&["ls", "-a", "--filter", "name=shop"]).ok();
    assert!(!left.text().contains("shop"), "{}", left.text());
}

#[test]
fn df_has_the_volumes_and_folders_of_all_nodes() {
    let hosts = cluster();
    let admin = hosts.host(ADMIN);
    let placed = "image: busybox, init: true, command: [sleep, infinity], deploy: {placement: {constraints: [node.role == worker]}}";
    admin.stack(&format!("name: shop\nservices: {{db: {{{placed}, volumes: ['data:/data', './photos:/photos']}}}}\nvolumes: {{data: {{}}}}"));
    admin.up();
    admin.exec("db", "head -c 3000000 /dev/urandom >/data/orders; head -c 5000000 /dev/urandom >/photos/cat");

    let shown = admin.orch(&["system", "df", "-v"]).ok();
    let row = |first: &str| shown.lines().into_iter().find(|line| line.starts_with(first)).unwrap_or_default();
    for (first, parts) in [("volumes", &["3"][..]), ("folders", &["5"]), ("shop_data", &["3", "host2"]), ("host2", &[])]
    {
        assert!(row(first).contains("MB") && parts.iter().all(|part| row(first).contains(part)), "{}", shown.text());
    }

    let report = admin.orch(&["system", "df", "--format", "json"]).ok().json();
    assert_eq!(report["folders"][0]["node"], "host2");
    assert!(report["folders"][0]["bytes"].as_u64() >= Some(5_000_000), "{report}");

    admin.orch(&["down", "-v", "--erase"]).ok().says(&["photos on host2"]);
    admin.orch(&["ls", "-a"]).ok().prints(&["photos on host2"]);
    admin.orch(&["system", "df", "-v"]).ok().prints(&["photos"]);
}

#[test]
fn node_leaves_when_the_repository_has_all_its_snapshots() {
    let hosts = cluster();
    let (admin, worker) = (hosts.host(ADMIN), hosts.host(WORKER));
    admin.write("pass", "correct-horse");
    admin.stack(&format!(
        "name: shop
x-snapshots: {{schedule: '30 2 1 1 *', repo: ./backups, passphrase: backup}}
services: {{db: {{{IDLE}, volumes: ['data:/data']}}}}
volumes: {{data: {{}}}}
secrets: {{backup: {{file: pass}}}}"
    ));
    admin.orch(&["node", "update", "--availability", "pause", "host1"]).ok();
    admin.up();
    admin.orch(&["node", "update", "--availability", "active", "host1"]).ok();
    for name in ["monday", "tuesday"] {
        admin.orch(&["snapshot", "create", name]).ok();
        admin.orch(&["snapshot", "push", name]).ok();
    }
    admin.orch(&["volume", "mv", "shop_data", "host1"]).ok();
    admin.orch(&["node", "drain", "host2"]).ok();

    admin.orch(&["snapshot", "rm", "monday", "--repo", "backups"]).ok();
    let refused = worker.orch(&["cluster", "leave"]).fails().says(&["shop/monday", "orch snapshot push"]);
    assert!(!refused.transcript().contains("tuesday") && !refused.transcript().contains("cannot notify"));

    admin.orch(&["snapshot", "push", "monday"]).ok();
    worker.orch(&["cluster", "leave"]).ok();
}

#[test]
fn leader_leaves_at_the_first_try_but_not_with_a_repository_that_only_it_has_seen() {
    let hosts = Hosts::managers(3);
    hosts.load("busybox");
    let leader = hosts.host(hosts.leader(1));
    let placed = format!("deploy: {{placement: {{constraints: [node.hostname == host{}]}}}}", hosts.leader(1));
    leader.stack(&format!(
        "name: shop\nservices: {{db: {{image: busybox, init: true, command: sleep 999, volumes: ['data:/d'], {placed}}}}}\nvolumes: {{data: }}"
    ));
    leader.up();
    leader.write("pass", "correct-horse");
    leader.orch(&["snapshot", "create", "monday"]).ok();
    leader.orch(&["snapshot", "push", "monday", "--repo", "backups", "--passphrase-file", "pass"]).ok();
    leader.orch(&["down", "-v"]).ok();

    leader.orch(&["cluster", "leave"]).fails().says(&["shop/monday"]);
    leader.orch(&["snapshot", "rm", "monday"]).ok();
    leader.orch(&["cluster", "leave"]).ok();
}

#[test]
fn next_customer_gets_neither_the_image_nor_a_volume_of_an_erased_stack() {
    let hosts = cluster();
    let admin = hosts.host(ADMIN);
    let former = client(&hosts, "former", "deploy", &["blog"]);
    let deploy = |customer: &str, volumes: &str| {
        admin.write("web/Dockerfile", &format!("FROM busybox\nRUN echo {customer} >/who\n"));
        let web = "build: web, init: true, command: sleep 999, deploy: {mode: global, update_config: {monitor: 200ms}}";
        admin.stack(&format!("name: blog\nservices: {{web: {{{web}, {volumes}"));
        admin.up();
    };
    deploy("first", "volumes: ['up:/up']}}\nvolumes: {up: }");
    admin.orch(&["snapshot", "create", "monday"]).ok();
    deploy("first", "}}");

    admin.orch(&["--dry-run", "down", "-v", "--erase"]).ok().says(&["would remove image blog-web"]);
    admin.orch(&["down", "-v", "--erase"]).ok().says(&["keep their access", "orch -p blog down -v --erase"]);
    call(&hosts, &former, &["ls"]).ok();
    admin.orch(&["-p", "blog", "down", "-v", "--erase"]).ok().says(&["client former.", "image blog-web"]);
    assert_eq!(admin.orch(&["volume", "ls", "-q"]).ok().text(), "");

    deploy("second", "}}");
    assert_eq!(admin.exec("web", "cat /who").trim(), "second");
}

#[test]
fn erasure_waits_for_the_staging_and_leaves_the_next_customer_no_latest_backup() {
    let hosts = cluster();
    let admin = hosts.host(ADMIN);
    let former = client(&hosts, "former", "deploy", &["wiki", "wiki-staging"]);
    client(&hosts, "tester", "deploy", &["wiki-staging"]);
    admin.write("pass", "correct-horse");
    admin.stack(&format!(
        "name: wiki
x-snapshots: {{schedule: '30 2 1 1 *', repo: ./backups, passphrase: backup}}
services: {{db: {{{IDLE}, volumes: ['data:/data']}}}}
volumes: {{data: {{}}}}
secrets: {{backup: {{file: pass}}}}"
    ));
    admin.up();
    admin.orch(&["snapshot", "create", "monday"]).ok();
    admin.orch(&["snapshot", "push", "monday"]).ok();
    admin.orch(&["up", "-d", "--wait", "--copy", "staging", "--from", "latest"]).ok();

    let erase = ["-p", "wiki", "down", "-v", "--erase"];
    let first = admin.orch(&erase).ok().says(&["still has the copies wiki-staging"]);
    assert!(!first.transcript().contains("undo"), "{}", first.transcript());
    call(&hosts, &former, &["ls"]).ok();

    admin.orch(&["down", "-v", "--copy", "staging"]).ok();
    admin.orch(&[&["--dry-run"][..], &erase].concat()).ok().says(&["access of client former.", "client tester."]);
    admin.orch(&erase).ok().says(&["client former.", "client tester."]);
    call(&hosts, &former, &["ls"]).fails();

    admin.up();
    admin.orch(&["up", "-d", "--copy", "staging", "--from", "latest"]).fails().says(&["has no backup of stack wiki"]);
    admin.orch(&["snapshot", "create", "tuesday"]).ok();
    admin.orch(&["snapshot", "push", "tuesday"]).ok();
    admin.orch(&["up", "-d", "--wait", "--copy", "staging", "--from", "latest"]).ok().says(&["tuesday"]);
}

#[test]
fn bound_client_removes_no_volume_beside_an_included_folder() {
    let hosts = cluster();
    let admin = hosts.host(ADMIN);
    let ci = client(&hosts, "ci", "deploy", &["shop"]);
    admin.stack(&format!(
        "name: shop
x-snapshots: {{include: [./photos]}}
services: {{db: {{{IDLE}, volumes: ['data:/data']}}, web: {{{IDLE}, volumes: ['./photos:/photos']}}}}
volumes: {{data: {{}}}}"
    ));
    admin.up();

    for removal in [&["-p", "shop", "down", "db"][..], &["-p", "shop", "down"]] {
        call(&hosts, &ci, removal).ok();
        call(&hosts, &ci, &["volume", "rm", "shop_data"]).fails().says(&["x-snapshots.include"]);
    }
    admin.orch(&["volume", "inspect", "shop_data"]).ok();
}

#[test]
fn erasure_needs_a_name_for_a_stack_that_has_only_a_client() {
    let hosts = cluster();
    let admin = hosts.host(ADMIN);
    admin.stack(&format!("name: shop\nservices: {{db: {{{IDLE}}}}}"));
    admin.orch(&["down", "-v", "--erase"]).ok();

    let ci = client(&hosts, "ci", "deploy", &["shop"]);
    admin.orch(&["down", "-v", "--erase"]).fails().says(&["stack shop stays", "-p shop"]);
    call(&hosts, &ci, &["ls"]).ok();
}

#[test]
fn erasure_spares_an_image_that_another_stack_names_in_another_way() {
    let hosts = cluster();
    let admin = hosts.host(ADMIN);
    admin.write("Dockerfile", "FROM busybox");
    admin.stack("name: api\nservices: {web: {build: ., init: true, command: sleep 999}}");
    admin.up();
    admin.stack("name: other\nservices: {web: {image: 'api-web:latest', init: true, command: sleep 999}}");
    admin.up();

    admin.orch(&["-p", "api", "down", "-v", "--erase"]).ok();
    admin.orch(&["image", "inspect", "api-web"]).ok();
}

#[test]
fn ci_is_refused_a_folder_with_code_instead_of_keeping_the_admins() {
    let hosts = cluster();
    let (admin, laptop) = (hosts.host(ADMIN), hosts.host(LAPTOP));
    let ci = client(&hosts, "ci", "deploy", &["blog"]);
    for (host, version) in [(admin, "1"), (laptop, "2")] {
        host.write("site/index.html", version);
        host.stack(&format!("name: blog\nservices: {{web: {{{IDLE}, volumes: ['./site:/site']}}}}"));
    }
    admin.up();

    call(&hosts, &ci, &["up", "-d"]).fails().says(&["add `:ro`", "is not allowed"]);
    laptop.stack(&format!("name: blog\nservices: {{web: {{{IDLE}, volumes: ['./site:/site:ro']}}}}"));
    call(&hosts, &ci, &["up", "-d", "--wait"]).ok();
    assert_eq!(admin.exec("web", "cat /site/index.html").trim(), "2");
}

#[test]
fn run_of_a_bound_client_mounts_no_idle_volume_with_a_path_of_the_host() {
    let hosts = cluster();
    let (admin, laptop) = (hosts.host(ADMIN), hosts.host(LAPTOP));
    let ci = client(&hosts, "ci", "deploy", &["blog"]);
    let file = |mounts: &str| {
        let volume = "{driver_opts: {type: none, o: bind, device: /etc}}";
        format!("name: blog\nservices: {{web: {{{IDLE}, volumes: [{mounts}]}}}}\nvolumes: {{etc: {volume}}}")
    };
    for mounts in ["'etc:/host:ro'", ""] {
        admin.stack(&file(mounts));
        admin.up();
    }

    laptop.stack(&file("'etc:/host:ro'"));
    call(&hosts, &ci, &["run", "--rm", "-T", "web", "true"]).fails().says(&["driver_opts"]);
}
