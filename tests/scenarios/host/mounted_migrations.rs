//! `before_up` and `undo` for a migration whose files are in a bind mount, so that a new one makes no release.

use orch_tests::host::Host;

/// A stack in its second release, which has a snapshot. It has taken one order since.
fn shop(mount: &str) -> Host {
    let host = Host::with_busybox();
    host.write("app/steps/1", "true\n");
    for version in [1, 2] {
        host.stack(&format!(
            "x-snapshots: {{before_up: true}}
services:
  migrate: {{image: busybox, command: sh -c 'cat /app/steps/* | sh', volumes: ['{mount}', 'data:/data']}}
  web:
    image: busybox
    init: true
    command: sleep infinity
    environment: [V={version}]
    volumes: ['{mount}', 'data:/data']
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
volumes: {{data: {{}}}}"
        ));
        host.up();
    }
    host.exec("web", "echo 42 >/data/orders");
    host
}

fn snapshots(host: &Host) -> Vec<String> {
    host.orch(&["snapshot", "ls", "-q"]).ok().text().lines().map(str::to_owned).collect()
}

/// The version and the orders.
fn state(host: &Host) -> String {
    host.exec("web", "echo $V $(cat /data/orders 2>/dev/null)").trim().to_owned()
}

#[test]
fn up_with_the_same_files_takes_no_snapshot_and_leaves_the_target_of_undo() {
    let host = shop("./app:/app");
    let before = snapshots(&host);

    host.up();
    std::fs::remove_file(host.folder().join("app/steps/1")).unwrap();
    host.write("app/steps/1", "true\n");
    host.up();
    host.orch(&["down"]).ok();
    host.up();
    assert_eq!(snapshots(&host), before);

    host.orch(&["undo"]).ok();
    assert_eq!(state(&host), "1");
    host.down();
}

#[test]
fn undo_takes_back_a_new_file_after_any_number_of_repetitions() {
    let host = shop("./app:/app:ro");
    host.write("app/steps/2", "rm -f /data/orders\n");
    host.up();
    assert_eq!(state(&host), "2");

    let after_edit = snapshots(&host);
    for _ in 0..6 {
        host.up();
    }
    assert_eq!(snapshots(&host), after_edit);
    for _ in 0..6 {
        host.orch(&["up", "--wait", "--force-recreate"]).ok();
    }
    host.orch(&["undo"]).ok();
    assert_eq!(state(&host), "2 42");

    // The file is still there, and the restored data has not seen it.
    host.exec("web", "echo 43 >>/data/orders");
    host.up();
    assert_eq!(state(&host), "2");
    host.up();
    host.orch(&["undo"]).ok();
    assert_eq!(state(&host), "2 42 43");
    host.down();
}

#[test]
fn undo_passes_over_the_tries_to_repair_a_failed_migration() {
    let host = shop("./app:/app:ro");
    for step in ["rm /data/orders; exit 1", "exit 2"] {
        host.write("app/steps/2", step);
        host.orch(&["up", "--wait"]).fails();
    }

    host.orch(&["undo"]).ok();
    assert_eq!(state(&host), "2 42");
    host.down();
}

#[test]
fn undo_takes_back_the_last_of_the_files_that_came_while_the_stack_was_down() {
    let host = shop("./app:/app:ro");
    for (path, step) in [("app/steps/2", "true\n"), ("app/steps/3", "rm /data/orders\n")] {
        host.exec("web", "echo 43 >>/data/orders");
        host.orch(&["down"]).ok();
        host.write(path, step);
        host.up();
    }
    assert_eq!(state(&host), "2");

    host.orch(&["undo"]).ok();
    assert_eq!(state(&host), "2 42 43 43");
    host.down();
}

#[test]
fn files_of_containers_push_out_neither_the_snapshot_of_a_migration_nor_the_target_of_undo() {
    let host = shop("./app:/app");
    host.exec("web", "echo start >/app/log");
    host.up();
    let before = snapshots(&host);
    host.exec("web", "echo more >>/app/log");
    host.up();
    assert_eq!(snapshots(&host), before);

    host.write("app/steps/2", "rm -f /data/orders\n");
    host.up();
    let mut saved = snapshots(&host);
    saved.retain(|name| !before.contains(name));
    assert_eq!(saved.len(), 1);
    for upload in 0..6 {
        host.exec("web", &format!("echo x >/app/upload-{upload}"));
        host.up();
    }

    // The snapshots leave out a folder with data, so a restore runs the migration again.
    std::fs::remove_file(host.folder().join("app/steps/2")).unwrap();
    host.orch(&["undo"]).ok();
    assert_eq!(state(&host), "1");
    host.orch(&["snapshot", "restore", &saved[0]]).ok();
    assert_eq!(state(&host), "2 42");
    host.down();
}
