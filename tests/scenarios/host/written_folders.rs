//! A folder of the host is data once a container has written to it.

use orch_tests::guide;
use orch_tests::host::Host;
use orch_tests::host_kind::HostKind;
use orch_tests::machine::Place;
use orch_tests::wait::{WAIT_TIMEOUT, until};

const SHOP: &str = "{name: shop, services: {db: {image: busybox, init: true, command: [sleep, infinity], \
    restart: unless-stopped, volumes: ['${FOLDER:-./pg}:/data']}}}";

/// A running stack whose folder came with a file, as one from Docker does.
fn shop(kind: HostKind) -> Host {
    let host = Host::of_kind(kind);
    host.load("busybox");
    host.stack(SHOP);
    host.bash("mkdir pg other; echo old >pg/rows; echo other >other/rows; sleep 0.05").run().ok();
    host.up();
    host
}

/// Whether orch would object to another folder in its place.
fn is_data(host: &Host) -> bool {
    let other = host.invoke(&["up", "--dry-run"]).env("FOLDER", "./other").run().ok();
    other.transcript().contains("in place of its data")
}

#[test]
fn guide_of_folders_runs_as_shown() {
    guide::run(&Host::with_busybox(), "docs/guides/folders.md");
}

#[test]
fn write_of_a_container_makes_a_folder_data_and_a_read_does_not() {
    for kind in [HostKind::Root, HostKind::Rootless] {
        let host = shop(kind);
        host.exec("db", "cat /data/rows; ls -l /data");
        host.orch(&["restart"]).ok();
        host.orch(&["up", "--wait", "--force-recreate"]).ok();
        assert!(!is_data(&host), "{kind:?}");

        host.exec("db", "echo orders >>/data/rows");
        assert!(is_data(&host), "{kind:?}");

        host.orch(&["down"]).ok();
        host.up();
        assert!(is_data(&host), "{kind:?}: the next container has only read it");
    }
}

#[test]
fn edit_by_the_host_is_no_write() {
    let host = shop(HostKind::Root);
    host.bash("echo edited >>pg/rows; echo new >pg/new").run().ok();
    assert!(!is_data(&host));

    host.orch(&["down"]).ok();
    host.orch(&["ci", "--", "true"]).ok();
}

#[test]
fn write_is_seen_while_no_agent_runs_and_after_a_power_cut() {
    for loses_power in [false, true] {
        let host = shop(HostKind::Root);
        let pid = host.container("db")["pid"].to_string();
        host.kill_agent();
        host.sh(Place::Host, &format!("echo orders >>/proc/{pid}/root/data/rows"));
        if loses_power {
            host.lose_power();
        }

        host.start_agent();
        assert!(is_data(&host), "{loses_power}");
    }
}

#[test]
fn folder_that_came_with_files_gets_no_second_instance_and_no_tests_after_a_write() {
    let host = shop(HostKind::Root);
    host.exec("db", "echo orders >/data/rows");
    host.orch(&["-p", "staging", "up", "-d"]).code(1).says(&["shop-db-1"]);
    host.orch(&["up", "-d", "--copy", "test"]).code(1).says(&["would write to the folder"]);

    host.orch(&["down"]).ok();
    host.orch(&["ci", "--", "true"]).code(1).says(&["only for data that may be lost"]);
}

#[test]
fn project_folder_and_build_context_are_no_data() {
    let host = Host::with_busybox();
    host.write("api/Dockerfile", "FROM busybox");
    host.write("src/main", "code");
    host.stack(
        "name: shop
services:
  web: {image: busybox, init: true, command: [sleep, infinity], volumes: ['.:/app']}
  api: {build: ./api, init: true, command: [sleep, infinity], volumes: ['./api:/app']}
  job:
    {image: busybox, init: true, command: [sleep, infinity], volumes: [{type: bind, source: ./src, target: /app, x-snapshot: false}]}",
    );
    host.up();
    for service in ["web", "api", "job"] {
        host.exec(service, "echo cache >/app/cache");
    }

    let snapshot = host.orch(&["snapshot", "create"]).ok();
    let project = host.folder().display().to_string();
    for (folder, is_named) in [("", true), ("/api", true), ("/src", false)] {
        assert_eq!(snapshot.stderr.contains(&format!("{project}{folder} (bind")), is_named, "{}", snapshot.stderr);
    }

    let second = host.orch(&["-p", "second", "up", "--wait"]).ok();
    assert!(!second.stderr.contains("warning"), "{}", second.stderr);
    host.orch(&["down"]).ok();
    host.orch(&["ci", "--", "true"]).ok();
}

#[test]
fn service_waits_for_a_written_folder_after_a_boot() {
    let host = shop(HostKind::Root);
    host.exec("db", "echo orders >/data/rows");
    host.lose_power();
    host.bash("mv pg disk; mkdir pg").run().ok();
    host.start_agent();

    until(WAIT_TIMEOUT, "the reason is shown", || host.orch(&["why", "db"]).transcript().contains("pg is gone"));
    host.bash("rmdir pg; mv disk pg").run().ok();
    host.becomes("db", "running", |container| container["state"] == "running");
    assert_eq!(host.exec("db", "cat /data/rows"), "orders");
    until(WAIT_TIMEOUT, "no problem is left", || host.orch(&["status"]).stdout.contains("no problems"));
}

#[test]
fn export_and_sizes_take_a_folder_and_listings_of_volumes_do_not() {
    let host = shop(HostKind::Root);
    host.exec("db", "echo orders >/data/rows");

    host.orch(&["volume", "export", "./pg", "-o", "pg.tar"]).ok();
    assert_eq!(host.bash("mkdir out; tar -xf pg.tar -C out; cat out/rows").run().ok().text(), "orders");
    host.orch(&["volume", "export", "./missing", "-o", "none.tar"]).code(1).says(&["missing"]);
    host.orch(&["system", "df", "-v"]).ok().prints(&["FOLDER", "/pg"]);
    assert_eq!(host.orch(&["volume", "ls", "-q"]).ok().text(), "");
}

#[test]
fn only_up_takes_the_mount_point_that_a_service_waits_for() {
    let host = Host::with_busybox();
    host.stack(
        "name: shop
x-snapshots: {schedule: 5s, include: [./pg]}
services:
  db: {image: busybox, init: true, command: [sleep, infinity], restart: unless-stopped, environment: [V], volumes: ['./pg:/data']}
  dump: {image: busybox, command: [touch, /data/dump], volumes: ['./pg:/data'], deploy: {mode: replicated-job}, x-schedule: '0 0 29 2 *'}",
    );
    host.up();
    host.invoke(&["up", "--wait"]).env("V", "2").run().ok();
    host.exec("db", "echo orders >/data/rows");
    host.lose_power();
    host.bash("mv pg disk; mkdir pg").run().ok();
    host.start_agent();
    until(WAIT_TIMEOUT, "the reason is shown", || host.orch(&["why", "db"]).transcript().contains("pg is gone"));

    host.orch(&["run", "--rm", "db", "touch", "/data/new"]).fails().says(&["pg is gone"]);
    host.orch(&["job", "run", "dump"]).fails();
    until(WAIT_TIMEOUT, "the schedule fails", || {
        host.orch(&["status"]).stdout.contains("the folder is gone; bring it back")
    });
    for command in [&["scale", "db=2"][..], &["rollback"]] {
        host.orch(command).fails().says(&["the folder is gone; bring it back"]);
    }
    assert_eq!(host.bash("ls pg").run().ok().text(), "");

    host.bash("rmdir pg; mv disk pg").run().ok();
    host.becomes("db", "running", |container| container["state"] == "running");
    assert_eq!(host.exec("db", "cat /data/rows"), "orders");
}
