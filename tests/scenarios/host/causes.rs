//! Commands give the same cause for a failure, and say once what only orch knows.

use orch_tests::host::Host;
use orch_tests::host_kind::HostKind;
use orch_tests::machine::Place;
use orch_tests::wait::{WAIT_TIMEOUT, until};

const IDLE: &str = "image: busybox, init: true, command: sleep infinity";

fn kinds(host: &Host) -> Vec<String> {
    let problems = host.orch(&["status", "--format", "json"]).json_lines();
    problems.iter().map(|problem| problem["kind"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn up_status_and_why_name_a_dependency_that_listens_only_on_loopback() {
    let host = Host::with_busybox();
    let file = |app: &str| {
        host.stack(&format!(
            "name: shop\nservices:
  db: {{image: busybox, init: true, command: 'httpd -f -p 127.0.0.1:5432'}}
  app: {{image: busybox, init: true, command: \"{app}\", depends_on: [db]}}"
        ));
    };
    file("sleep infinity");
    host.up();
    assert_eq!(kinds(&host), [""; 0], "a socket on loopback is no trouble by itself");
    until(WAIT_TIMEOUT, "the node has read the sockets", || {
        file("nc db 5432");
        host.orch(&["up", "-d", "--wait"]).fails().stderr.contains("listens only on")
    });

    let cause = "shop-app-1 has exited with code 1; shop-db-1 listens only on 127.0.0.1:5432";
    let up = host.orch(&["up", "-d", "--wait"]).fails().says(&[cause]);
    assert!(!up.stderr.contains("rollback"), "{up:?}");
    host.orch(&["status"]).fails().prints(&[cause]);
    host.orch(&["why", "app"]).ok().prints(&[cause, "next: orch -p shop why db"]);
    assert_eq!(kinds(&host), ["service-unavailable"]);
    host.down();
}

#[test]
fn failed_release_and_the_services_behind_it_are_one_problem() {
    let host = Host::with_busybox();
    let file = |code: u8| {
        host.stack(&format!(
            "name: shop\nservices:
  migrate: {{image: busybox, command: sh -c 'exit {code}'}}
  web: {{{IDLE}, environment: [V={code}], depends_on: {{migrate: {{condition: service_completed_successfully}}}}}}"
        ));
    };

    // The first release has no way back.
    file(1);
    host.orch(&["up", "-d", "--wait"]).fails();
    assert_eq!(kinds(&host), ["job-failed"]);

    file(0);
    host.up();
    file(2);
    host.orch(&["up", "-d", "--wait"]).fails();
    assert_eq!(kinds(&host), ["release-failed"]);

    let step = host.orch(&["status", "--format", "{{.hint}}"]).fails().text().to_owned();
    host.invoke(&Vec::from_iter(step.split(' ').skip(1))).folder("/".as_ref()).run().ok();
    assert_eq!(kinds(&host), [""; 0]);
    host.down();
}

#[test]
fn next_step_repeats_the_options_that_have_chosen_the_stack_and_quiet_leaves_notes_out() {
    let host = Host::with_busybox();
    let file = |command: &str| {
        host.write("prod.yaml", &format!("services: {{web: {{image: busybox, init: true, command: '{command}'}}}}"))
    };
    let prod = |arguments: &[&str]| host.orch(&[&["-f", "prod.yaml", "-p", "prod"], arguments].concat());

    file("sleep infinity");
    prod(&["up", "-d", "--wait"]).ok();
    file("false");
    prod(&["up", "-d", "--wait"]).fails().says(&["`orch -f prod.yaml -p prod rollback` returns to release 1"]);

    prod(&["down"]).ok();
    prod(&["down"]).ok().says(&["note: nothing to remove"]);
    assert_eq!(prod(&["-q", "down"]).ok().stderr, "");
}

#[test]
fn up_names_a_port_that_the_firewall_of_the_host_does_not_close() {
    let host = Host::of_kind(HostKind::Root);
    host.load("busybox");
    let wall = "table inet wall { chain input { type filter hook input priority 0; policy drop; iif lo accept; \
                ct state established,related accept; tcp dport 8081 accept; }; }";
    host.sh(Place::Host, &format!("nft '{wall}'"));
    host.stack(&format!("services: {{db: {{{IDLE}, ports: ['8080:80', '8081:81', '127.0.0.1:8082:82']}}}}"));

    let warnings = |arguments: &[&str]| {
        let said = host.orch(arguments).ok().stderr;
        Vec::from_iter(said.lines().filter(|line| line.starts_with("warning")).map(str::to_owned))
    };
    assert_eq!(
        warnings(&["up", "-d"]),
        ["warning: port 8080 of service db is open to the network: published ports bypass the host's firewall; \
          `127.0.0.1:8080:80` keeps it local"]
    );
    assert_eq!(warnings(&["up", "-d", "--force-recreate"]), [""; 0]);
    host.down();
}

#[test]
fn up_names_the_stack_with_the_data_when_a_file_gives_the_project_another_name() {
    let host = Host::with_busybox();
    host.write(
        "compose.yaml",
        &format!("name: shop\nservices: {{db: {{{IDLE}, volumes: ['data:/d']}}}}\nvolumes: {{data: {{}}}}"),
    );
    host.up();
    host.orch(&["down"]).ok();
    assert!(!host.orch(&["-p", "test", "up", "-d"]).ok().stderr.contains("warning"));
    host.orch(&["-p", "test", "down", "-v"]).ok();

    host.write("compose.override.yaml", "name: store");
    host.orch(&["up", "-d"]).ok().says(&["stack store is new", "the data of this folder is in stack shop"]);
    assert!(!host.orch(&["up", "-d"]).ok().stderr.contains("warning"));
    host.down();
}

#[test]
fn localhost_is_no_ipv6_address_on_a_network_without_ipv6() {
    let host = Host::with_busybox();
    host.stack(&format!("services: {{web: {{{IDLE}}}}}"));
    host.up();
    assert_eq!(host.exec("web", "grep -E '\\slocalhost' /etc/hosts").trim(), "127.0.0.1\tlocalhost");
    host.down();
}

#[test]
fn step_of_a_build_sets_owners_with_a_single_id() {
    let host = Host::of_kind(HostKind::OneId);
    host.load("busybox");
    host.write(
        "Dockerfile",
        "FROM busybox
RUN mkdir -p /app/sub && touch /app/sub/file /app/group /app/back && ln -s /app/group /link && chown -R 1000:1001 /app
WORKDIR /app
RUN chown 5:7 ../link && chown 0:0 back && ! chown 5 missing
",
    );
    host.orch(&["image", "build", "-t", "app", "."]).ok();
    host.orch(&["image", "save", "-o", "app.tar", "app"]).ok();

    // Root's host shows what the image has.
    let root = Host::of_kind(HostKind::Root);
    root.invoke(&["image", "load"]).stdin(std::fs::read(host.folder().join("app.tar")).unwrap()).run().ok();
    let listing =
        root.orch(&["container", "run", "--rm", "app", "stat", "-c", "%u:%g", ".", "sub/file", "group", "back"]);
    assert_eq!(listing.ok().lines(), ["1000:1001", "1000:1001", "5:7", "0:0"]);
}

#[test]
fn build_names_a_folder_that_it_may_not_read_and_works_once_that_is_ignored() {
    let host = Host::of_kind(HostKind::OneId);
    host.load("busybox");
    host.write("Dockerfile", "FROM busybox\nCOPY . /app\n");
    host.sh(Place::Host, &format!("install -d -m 700 -o 999 {}/data/db", host.folder().display()));

    host.orch(&["image", "build", "."]).fails().says(&["the folder data/db", ".dockerignore"]);
    host.write(".dockerignore", "data/db");
    host.orch(&["image", "build", "."]).ok();
}

#[test]
fn key_without_effect_gets_one_warning_for_all_services() {
    let host = Host::new();
    let service = "{image: busybox, logging: {driver: json-file, options: {tag: x}}}";
    host.stack(&format!("services: {{a: {service}, b: {service}, c: {service}}}"));

    let said = host.orch(&["config"]).ok().says(&["in 2 more places"]).stderr;
    assert_eq!(said.matches("warning[").count(), 1, "{said}");
}

#[test]
fn waiting_up_and_its_timeout_name_a_route_that_finds_no_server() {
    let host = orch_tests::ingress::host();
    host.load("busybox");
    host.stack("name: s\nservices: {web: {image: busybox, init: true, command: httpd -f -p 5000, x-ingress: {host: a.test, port: 80, tls: none}}}");

    let cause = "s-web-1 listens on [::]:5000, but its clients come to port 80";
    let said = host.orch(&["up", "--wait", "--wait-timeout", "13"]).fails().stderr;
    assert!(said.contains(&format!("warning: {cause}")) && said.contains(&format!("\n  {cause}")), "{said}");
    host.down();
}

#[test]
fn detached_up_shows_the_output_of_a_failed_migration() {
    let host = Host::with_busybox();
    host.stack(&format!(
        "services:
  migrate: {{image: busybox, command: sh -c 'echo wrong password; exit 2'}}
  app: {{{IDLE}, depends_on: {{migrate: {{condition: service_completed_successfully}}}}}}"
    ));
    host.orch(&["up", "-d"]).fails().says(&["| wrong password"]);
    host.down();
}

#[test]
fn plan_names_a_new_scheduled_job() {
    let host = Host::with_busybox();
    host.stack(&format!("services:\n  web: {{{IDLE}}}"));
    host.up();

    let job = "purge: {image: busybox, command: 'true', deploy: {mode: replicated-job}, x-schedule: '0 3 * * *'}";
    host.stack(&format!("services:\n  web: {{{IDLE}}}\n  {job}"));
    host.orch(&["plan"]).prints(&["add the scheduled job purge"]);
    host.orch(&["up", "-d"]).ok().says(&["add the scheduled job purge"]);
    host.down();
}

#[test]
fn old_trouble_of_a_dependency_hides_no_failed_release() {
    let host = Host::with_busybox();
    // The first three starts of `db` fail.
    let db = "sh -c 'echo >>/starts; [ $$(wc -l </starts) -gt 3 ] && exec httpd -f'";
    let write = |command: &str| {
        let common = "image: busybox, init: true, restart: always";
        let file = format!(
            "services: {{db: {{{common}, command: \"{db}\"}}, web: {{{common}, command: {command}, depends_on: [db]}}}}"
        );
        host.write("stack.yaml", &file);
    };

    write("sleep infinity");
    host.orch(&["up", "-d"]);
    until(WAIT_TIMEOUT, "db stays up", || host.orch(&["exec", "-T", "db", "pidof", "httpd"]).code == 0);
    host.up();

    write("'false'");
    host.orch(&["up", "-d", "--wait"]).fails().says(&["rollback"]);
    assert!(kinds(&host).contains(&"release-failed".to_owned()), "{:?}", kinds(&host));
}
