//! `run` on a stack with data: the snapshot before its migration, the settings of a stack that is down, and turns for the shared steps.

use orch_tests::host::Host;
use orch_tests::wait::{WAIT_TIMEOUT, until};

const IDLE: &str = "image: busybox, init: true, command: sleep infinity";

/// Writes a file whose `app` has a shared step with this script, and these further keys.
fn write_file(host: &Host, script: &str, keys: &str) {
    host.stack(&format!(
        "name: shop
x-snapshots: {{before_up: true}}
services:
  db: {{{IDLE}, volumes: ['data:/data']}}
  app: {{{IDLE}, volumes: ['data:/data'], pre_start: [{{command: [sh, -c, '{script}'], volumes: [/scratch]}}], {keys}}}
volumes: {{data: {{}}}}"
    ));
}

/// A stack that is down, and whose volume has the file `old`.
fn down_with_data(keys: &str) -> Host {
    let host = Host::with_busybox();
    write_file(&host, "true", keys);
    host.up();
    host.exec("app", "touch /data/old");
    host.orch(&["down"]).ok();
    host
}

const MIGRATION: &str = "rm -f /data/old; touch /data/new";

#[test]
fn undo_returns_to_the_data_before_the_migration_of_a_run() {
    for (keys, is_released) in [("", false), ("", true), ("depends_on: [db]", true)] {
        let host = down_with_data(keys);
        host.orch(&["run", "--rm", "app", "true"]).ok();
        assert_eq!(host.orch(&["snapshot", "ls", "-q"]).ok().text(), "", "the version is the same");
        write_file(&host, MIGRATION, keys);
        for _ in 0..2 {
            let run = host.orch(&["run", "--rm", "app", "ls", "/data"]).ok().says(&["has the data from before it"]);
            assert_eq!(run.text(), "new");
        }
        if is_released {
            host.up();
        }
        host.orch(&["undo"]).ok();
        assert_eq!(host.exec("db", "ls /data"), "old", "{keys} {is_released}");
    }
}

#[test]
fn run_of_a_new_migration_service_takes_the_snapshot() {
    let host = Host::with_busybox();
    let write = |script: &str| {
        host.stack(&format!(
            "name: shop
x-snapshots: {{before_up: true}}
services:
  migrate: {{image: busybox, volumes: ['data:/data'], command: [sh, -c, '{script}']}}
  app: {{{IDLE}, volumes: ['data:/data'], depends_on: {{migrate: {{condition: service_completed_successfully}}}}}}
volumes: {{data: {{}}}}"
        ));
    };
    write("true");
    host.up();
    host.exec("app", "touch /data/old");
    host.orch(&["run", "--rm", "migrate"]).ok();
    write(MIGRATION);
    host.orch(&["run", "--rm", "migrate", "ls"]).ok();
    assert_eq!(host.orch(&["snapshot", "ls", "-q"]).ok().text(), "");
    host.orch(&["run", "--rm", "migrate"]).ok().says(&["has the data from before it"]);
    host.up();
    host.orch(&["undo"]).ok();
    assert_eq!(host.exec("app", "ls /data"), "old");
}

#[test]
fn run_keeps_the_snapshots_and_the_version_of_a_stack_that_is_down() {
    for is_removed in [true, false] {
        let host = down_with_data("");
        let run = host.orch(&["run", "--rm", "db", "true"]).ok();
        assert!(!run.stderr.contains("warning"), "{}", run.stderr);
        if is_removed {
            host.orch(&["down", "-v"]).ok().says(&["keeps the data"]);
        } else {
            write_file(&host, MIGRATION, "");
            host.up();
        }
        host.orch(&["undo"]).ok();
        assert_eq!(host.exec("app", "ls /data"), "old");
    }
}

#[test]
fn run_and_up_take_turns_for_the_shared_steps() {
    let host = Host::with_busybox();
    let up = ["up", "-d", "--wait"];
    let run = ["run", "--rm", "app", "test", "!", "-e", "/data/lock"];
    // The first start, an update, and a start after `down`.
    for (round, first, second) in [(1, &up[..], &run[..]), (2, &up, &run), (3, &run, &up)] {
        let script =
            format!("mkdir /data/lock || exit 1; until test -e /data/go{round}; do sleep 0.1; done; rmdir /data/lock");
        write_file(&host, &script, "");
        if round == 3 {
            host.orch(&["down", "app"]).ok();
        }
        host.orch(&["up", "-d", "--wait", "db"]).ok();
        let first = host.start(first);
        until(WAIT_TIMEOUT, "the step has begun", || host.exec("db", "ls /data").contains("lock"));
        let second = host.start(second);
        until(WAIT_TIMEOUT, "the second container waits", || {
            host.orch(&["ps", "-a", "--format", "json"]).ok().text().contains("to run `pre_start`")
        });
        host.exec("db", &format!("touch /data/go{round}"));
        first.exits_within(WAIT_TIMEOUT).ok();
        second.exits_within(WAIT_TIMEOUT).ok();
    }
}

#[test]
fn anonymous_volumes_of_a_step_go_with_a_restore_and_a_down() {
    let host = Host::with_busybox();
    for (script, command) in [("echo 1", "undo"), ("echo 2", "down")] {
        write_file(&host, "true", "");
        host.up();
        write_file(&host, script, "");
        host.up();
        host.orch(&[command]).ok();
        host.orch(&["down", "-v"]).ok();
        assert_eq!(host.orch(&["volume", "ls", "-q"]).ok().text(), "", "{command}");
    }
}
