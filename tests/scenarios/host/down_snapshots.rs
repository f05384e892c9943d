//! One host: `down -v` of a stack with `before_up` or a schedule leaves a snapshot that `undo` finds.

use orch_tests::host::Host;
use orch_tests::machine::Place;
use orch_tests::wait::{WAIT_TIMEOUT, until};

fn deployed(policy: &str) -> Host {
    let host = Host::with_busybox();
    host.stack(&format!(
        "name: shop
x-snapshots: {{{policy}}}
services:
  db: {{image: busybox, init: true, command: [sleep, infinity], volumes: ['data:/data', /anonymous]}}
  web: {{image: busybox, init: true, command: [sleep, infinity]}}
volumes: {{data: {{}}}}"
    ));
    host.up();
    host.exec("db", "echo orders | tee /data/f /anonymous/f");
    host
}

#[track_caller]
fn undo_brings_the_orders_back(host: &Host) {
    host.orch(&["undo"]).ok().says(&["snapshot down-"]);
    assert_eq!(host.exec("db", "cat /data/f /anonymous/f"), "orders\norders");
}

fn snapshots(host: &Host) -> usize {
    host.orch(&["snapshot", "ls", "-q"]).ok().text().lines().filter(|name| name.starts_with("down-")).count()
}

#[test]
fn undo_takes_back_down_v_also_after_the_next_up() {
    let host = deployed("schedule: '@yearly'");
    host.orch(&["down", "-v"]).ok().says(&["snapshot down-", "`orch undo`"]);
    assert_eq!(host.orch(&["volume", "ls", "-q"]).ok().text(), "");
    undo_brings_the_orders_back(&host);
    host.orch(&["down", "-v"]).ok();
    host.up();
    undo_brings_the_orders_back(&host);
}

#[test]
fn undo_takes_back_down_v_of_a_service_and_of_a_stack_that_is_down() {
    let host = deployed("before_up: true");
    host.orch(&["down", "-v", "db"]).ok();
    assert_eq!(host.orch(&["volume", "ls", "-q"]).ok().text(), "");
    undo_brings_the_orders_back(&host);
    host.orch(&["down"]).ok();
    host.orch(&["down", "-v"]).ok();
    undo_brings_the_orders_back(&host);
}

#[test]
fn down_takes_no_snapshot_of_a_copy_or_without_a_loss_and_releases_keep_it() {
    let host = deployed("before_up: true");
    host.orch(&["up", "--wait", "--copy", "a"]).ok();
    for arguments in [&["--copy", "a"][..], &["web"], &["--dry-run"]] {
        host.orch(&[&["down", "-v"], arguments].concat()).ok();
    }
    assert_eq!(snapshots(&host), 0);
    host.orch(&["down", "-v"]).ok();
    host.orch(&["down", "-v"]).ok();
    for _ in 0..7 {
        host.orch(&["up", "-d", "--force-recreate", "db"]).ok();
    }
    assert_eq!(snapshots(&host), 1);
}

#[test]
fn second_undo_after_down_v_keeps_the_new_orders() {
    let host = deployed("before_up: true");
    host.orch(&["down", "-v"]).ok();
    undo_brings_the_orders_back(&host);
    host.exec("db", "echo new >/data/f");
    host.orch(&["undo"]).code(1).says(&["replaced no data", "`orch snapshot restore down-"]);
    assert_eq!(host.exec("db", "cat /data/f"), "new");
}

#[test]
fn repeated_up_and_down_v_keep_the_snapshot_with_the_orders() {
    let host = deployed("before_up: true");
    host.orch(&["down", "-v"]).ok();
    let first = host.orch(&["snapshot", "ls", "-q"]).ok().text().to_owned();
    for _ in 0..6 {
        host.up();
        host.orch(&["down", "-v"]).ok();
    }
    assert_eq!(snapshots(&host), 7, "the trash would keep each of them");
    host.orch(&["undo"]).ok().says(&[&format!("`orch snapshot restore {first}`")]);
    host.orch(&["snapshot", "restore", &first]).ok();
    assert_eq!(host.exec("db", "cat /data/f"), "orders");
}

#[test]
fn undo_brings_back_the_anonymous_volumes_of_rm_v_and_up_v() {
    let host = deployed("schedule: '@yearly'");
    host.orch(&["rm", "-sfv", "web"]).ok();
    host.orch(&["run", "--rm", "-T", "db", "true"]).ok();
    assert_eq!(snapshots(&host), 0);
    host.orch(&["rm", "-sfv"]).ok().says(&["snapshot down-", "`orch undo`"]);
    undo_brings_the_orders_back(&host);
    host.orch(&["container", "rm", "-fv", "shop-db-1"]).ok();
    host.up();
    undo_brings_the_orders_back(&host);
    host.orch(&["up", "--wait", "-V"]).ok();
    host.orch(&["undo"]).ok().says(&["snapshot up-"]);
    assert_eq!(host.exec("db", "cat /anonymous/f"), "orders");

    // The snapshot is not that of a later release.
    host.orch(&["rm", "-sfv"]).ok();
    host.up();
    host.bash("sed -i 's/init: true/init: true, environment: [VERSION=2]/' stack.yaml").run().ok();
    host.up();
    host.orch(&["undo"]).code(1);
}

#[test]
fn snapshot_of_a_removal_has_what_the_server_saves_at_its_stop() {
    let host = Host::with_busybox();
    host.stack(
        "name: shop
x-snapshots: {before_up: true}
services:
  db:
    image: busybox
    command: [sh, -c, 'trap \"cp /dev/shm/f /anonymous/f; exit\" TERM; touch /dev/shm/up; sleep infinity & wait']
    healthcheck: {test: [CMD, test, -e, /dev/shm/up], interval: 100ms, retries: 100}
    volumes: [/anonymous]",
    );
    host.up();

    for command in [&["down", "-v"][..], &["rm", "-sfv"], &["up", "--wait", "-V"]] {
        host.exec("db", &format!("echo {} >/dev/shm/f", command[0]));
        host.orch(command).ok();
        host.orch(&["undo"]).ok();
        assert_eq!(host.exec("db", "cat /anonymous/f"), command[0]);
    }
}

#[test]
fn snapshot_before_up_waits_for_a_server_that_is_saving_already() {
    let host = Host::with_busybox();
    let write_stack = |version: u32| {
        host.stack(&format!(
            "name: shop
x-snapshots: {{before_up: true}}
services:
  db:
    image: busybox
    command: [sh, -c, 'trap \"sleep 3; echo saved by {version} >>/data/f; exit\" TERM; touch /dev/shm/up; sleep infinity & wait']
    healthcheck: {{test: [CMD, test, -e, /dev/shm/up], interval: 100ms, retries: 100}}
    volumes: [/data]"
        ));
    };
    write_stack(1);
    host.up();

    write_stack(2);
    let _restart = host.start(&["restart"]);
    until(WAIT_TIMEOUT, "db is stopping", || host.orch(&["ps", "-a"]).stdout.contains("stopping"));
    host.up();
    host.orch(&["undo"]).ok();
    assert_eq!(host.exec("db", "head -1 /data/f"), "saved by 1");
}

#[test]
fn up_v_keeps_the_former_version_running_if_its_migration_fails() {
    let host = Host::with_busybox();
    let migrate = |step: &str| {
        host.stack(&format!(
            "name: shop
x-snapshots: {{before_up: true}}
services:
  db:
    image: busybox
    command: [sh, -c, 'trap \"echo saved >/anonymous/f; exit\" TERM; touch /dev/shm/up; sleep infinity & wait']
    healthcheck: {{test: [CMD, test, -e, /dev/shm/up], interval: 100ms, retries: 100}}
    pre_start: [{{command: [sh, -c, '{step}']}}]
    volumes: [/anonymous]"
        ));
        host.orch(&["up", "--wait", "-V"])
    };
    migrate("true").ok();

    migrate("exit 0").ok();
    host.orch(&["undo"]).ok();
    assert_eq!(host.exec("db", "cat /anonymous/f"), "saved");

    host.exec("db", "echo orders >/anonymous/g");
    migrate("false").code(1);
    assert_eq!(host.exec("db", "cat /anonymous/g"), "orders");
}

#[test]
fn undo_takes_back_down_v_after_an_up_with_an_included_folder() {
    let host = Host::with_busybox();
    host.write("photos/f", "cat");
    host.stack(
        "name: shop
x-snapshots: {before_up: true, include: [./photos]}
services: {db: {image: busybox, init: true, command: [sleep, infinity], volumes: ['data:/data', './photos:/photos']}}
volumes: {data: {}}",
    );
    host.up();
    host.exec("db", "echo orders >/data/f");

    host.orch(&["down", "-v"]).ok();
    host.up();
    host.orch(&["undo"]).ok().says(&["snapshot down-"]);
    assert_eq!(host.exec("db", "cat /data/f /photos/f"), "orders\ncat");
}

#[test]
fn down_v_saves_the_volumes_if_the_included_folder_cannot_be_copied() {
    let host = Host::new();
    host.move_to_small_disk();
    host.load("busybox");
    host.write("photos/f", "cat");
    host.stack(
        "name: shop
x-snapshots: {before_up: true, include: [./photos]}
services: {db: {image: busybox, init: true, command: [sleep, infinity], volumes: ['data:/data', './photos:/photos']}}
volumes: {data: {}}",
    );
    host.up();
    host.exec("db", "echo orders >/data/f; echo dog >/photos/f; cat /dev/zero >/data/filler 2>/dev/null; true");

    host.orch(&["down", "-v"]).ok().says(&["the snapshot has only the removed volumes"]);
    let remove_filler = format!("find {}/engine/snapshots -name filler -delete", host.data().display());
    host.sh(Place::Host, &remove_filler);

    host.orch(&["undo"]).ok();
    assert_eq!(host.exec("db", "cat /data/f /photos/f"), "orders\ndog");
}

fn on_small_disk(command: &str) -> Host {
    let host = Host::new();
    host.move_to_small_disk();
    host.load("busybox");
    host.stack(&format!(
        "name: shop
x-snapshots: {{before_up: true}}
services: {{db: {{image: busybox, init: true, command: [sh, -c, '{command}'], volumes: ['data:/data', /anonymous]}}}}
volumes: {{data: {{}}}}"
    ));
    host.up();
    host
}

#[test]
fn snapshot_of_down_v_is_the_volume_itself_and_needs_no_room() {
    let host = on_small_disk("sleep infinity");
    host.exec("db", "echo orders | tee /data/f /anonymous/f; cat /dev/zero >/data/filler 2>/dev/null; true");
    let inode = host.exec("db", "stat -c %i /data/f");

    host.orch(&["down", "-v"]).ok().says(&["snapshot down-"]);
    assert_eq!(host.orch(&["volume", "ls", "-q"]).ok().text(), "");
    let found = format!("find {}/engine/snapshots -name f -printf '%i\\n'", host.data().display());
    let inodes = host.bash(&found).run().ok().text().to_owned();
    assert!(inodes.lines().count() == 2 && inodes.lines().any(|line| line == inode), "{inodes}");

    host.orch(&["down", "-v", "--erase"]).ok();
    assert_eq!(snapshots(&host), 0);
}

#[test]
fn containers_run_again_if_their_last_save_fits_into_no_snapshot() {
    let host = on_small_disk("trap \"cp /dev/shm/f /anonymous/f; exit\" TERM; sleep infinity & wait");
    host.exec("db", "yes | head -c $(df -k /data | awk 'END {printf \"%d\", $(NF-2) * 700}') >/dev/shm/f");

    host.orch(&["up", "-d", "-V"]).code(1).says(&["run again"]);
    host.exec("db", "test -s /anonymous/f");
}

#[test]
fn undo_of_down_v_of_a_service_leaves_the_other_services_alone() {
    let host = Host::with_busybox();
    host.stack(
        "name: shop
x-snapshots: {before_up: true}
services:
  db: {image: busybox, init: true, command: [sleep, infinity], volumes: ['data:/data', 'cache:/cache']}
  web: {image: busybox, init: true, command: [sleep, infinity], volumes: ['media:/media', /anonymous]}
volumes: {data: {}, media: {}, cache: {x-snapshot: false}}",
    );
    host.up();
    host.exec("db", "echo orders | tee /data/f /cache/f");

    host.orch(&["down", "-v", "db"]).ok().says(&["keeps the data without shop_cache"]);
    host.exec("web", "echo later | tee /media/f /anonymous/f /f");
    let undone = host.orch(&["undo"]).ok().says(&["`orch undo shop_cache`"]);
    assert!(!undone.stderr.contains("keeps its present data"), "{}", undone.stderr);
    assert_eq!(host.exec("db", "cat /data/f"), "orders");
    assert_eq!(host.exec("web", "cat /media/f /anonymous/f /f"), "later\nlater\nlater");
}

const IDLE: &str = "image: busybox, init: true, command: [sleep, infinity]";

#[test]
fn data_that_down_v_leaves_has_a_snapshot_before_the_next_release() {
    let host = Host::with_busybox();
    host.orch(&["volume", "create", "ledger"]).ok();
    let release = |start: &str| {
        host.stack(&format!(
            "name: shop
x-snapshots: {{before_up: true}}
services:
  db: {{image: busybox, init: true, command: [sh, -c, '{start}; sleep infinity'], volumes: ['ledger:/ledger', 'data:/data']}}
volumes: {{data: {{}}, ledger: {{external: true}}}}"
        ));
        host.up();
    };
    release("true");
    host.exec("db", "echo orders | tee /ledger/f /data/f");

    host.orch(&["down", "-v"]).ok();
    release("echo broken >/ledger/f");
    host.orch(&["undo"]).ok();
    assert_eq!(host.exec("db", "cat /ledger/f /data/f"), "orders\norders");
}

#[test]
fn removals_in_a_row_are_one_step_for_undo() {
    let host = Host::with_busybox();
    host.stack(&format!(
        "name: shop
x-snapshots: {{before_up: true}}
services: {{db: {{{IDLE}, volumes: ['data:/data']}}, web: {{{IDLE}, volumes: ['media:/data']}}}}
volumes: {{data: {{}}, media: {{}}}}"
    ));
    host.up();
    host.exec("db", "echo orders >/data/f");

    host.orch(&["down", "-v", "db"]).ok();
    host.exec("web", "echo later >/data/f");
    host.orch(&["down", "-v", "web"]).ok();
    assert_eq!(snapshots(&host), 1);
    host.orch(&["undo"]).ok();
    assert_eq!(["db", "web"].map(|service| host.exec(service, "cat /data/f")), ["orders", "later"]);
}

#[test]
fn snapshot_of_rm_v_has_a_volume_that_another_container_inherits() {
    let host = Host::with_busybox();
    host.stack(&format!(
        "name: shop
x-snapshots: {{before_up: true}}
services: {{db: {{{IDLE}, volumes: [/data]}}, side: {{{IDLE}, volumes_from: [db]}}}}"
    ));
    host.up();
    host.exec("db", "echo orders >/data/f");

    host.orch(&["rm", "-sfv", "db"]).ok();
    host.orch(&["down", "-v"]).ok();
    host.orch(&["undo"]).ok().says(&["snapshot down-"]);
    assert_eq!(host.exec("db", "cat /data/f"), "orders");
}

#[test]
fn undo_of_down_v_runs_no_seed_again() {
    let host = Host::with_busybox();
    host.write("conf/f", "settings");
    host.stack(&format!(
        "name: shop
x-snapshots: {{before_up: true}}
services:
  seed: {{image: busybox, command: [sh, -c, 'echo seed >/data/f'], volumes: ['data:/data']}}
  db: {{{IDLE}, volumes: ['data:/data', './conf:/conf'], depends_on: {{seed: {{condition: service_completed_successfully}}}}}}
volumes: {{data: {{}}}}"
    ));
    host.up();
    host.exec("db", "echo orders >/data/f");

    host.orch(&["down", "-v"]).ok();
    host.orch(&["undo"]).ok();
    assert_eq!(host.exec("db", "cat /data/f"), "orders");
}

#[test]
fn undo_takes_back_up_v_of_a_stack_that_is_down() {
    for policy in ["", "before_up: true", "schedule: '@yearly'"] {
        let host = deployed(policy);
        host.orch(&["down"]).ok();
        host.orch(&["up", "--wait", "-V"]).ok();
        host.orch(&["undo"]).ok();
        assert_eq!(host.exec("db", "cat /anonymous/f"), "orders", "{policy}");
    }
}

#[test]
fn search_through_old_snapshots_keeps_the_data_of_today() {
    let host = deployed("");
    host.orch(&["snapshot", "create", "old"]).ok();
    host.orch(&["snapshot", "restore", "old"]).ok();
    host.exec("db", "echo today >/data/f");

    let replaced = || -> Vec<String> {
        let names = host.orch(&["snapshot", "ls", "-q"]).ok();
        names.text().lines().filter(|name| name.starts_with("restore-")).map(Into::into).collect()
    };
    let first = replaced();
    host.orch(&["snapshot", "restore", "old"]).ok();
    let today = replaced().into_iter().find(|name| !first.contains(name)).expect("the restore has taken a snapshot");
    for _ in 0..6 {
        host.orch(&["snapshot", "restore", "old"]).ok();
    }

    host.orch(&["snapshot", "restore", &today]).ok();
    assert_eq!(host.exec("db", "cat /data/f"), "today");
}

#[test]
fn snapshot_before_up_has_the_last_save_of_a_service_that_is_renamed() {
    let host = Host::with_busybox();
    let write_stack = |service: &str| {
        host.stack(&format!(
            "name: shop
x-snapshots: {{before_up: true}}
services:
  {service}:
    image: busybox
    command: [sh, -c, 'trap \"echo saved by {service} >>/data/f; exit\" TERM; touch /dev/shm/up; sleep infinity & wait']
    healthcheck: {{test: [CMD, test, -e, /dev/shm/up], interval: 100ms, retries: 100}}
    volumes: ['data:/data']
volumes: {{data: {{}}}}"
        ));
    };
    write_stack("redis");
    host.up();

    write_stack("cache");
    host.orch(&["up", "--wait", "--remove-orphans"]).ok();
    host.orch(&["undo"]).ok();
    write_stack("redis");
    assert_eq!(host.exec("redis", "cat /data/f"), "saved by redis");
}

#[test]
fn snapshot_is_restored_although_its_version_mounts_a_volume_that_was_removed() {
    let host = Host::with_busybox();
    let deploy = |volume: &str| {
        host.stack(&format!(
            "name: shop
x-snapshots: {{before_up: true}}
services: {{db: {{image: busybox, init: true, command: [sleep, infinity], volumes: ['{volume}:/data']}}}}
volumes: {{{volume}: {{}}}}"
        ));
        host.up();
        host.exec("db", &format!("echo {volume} >/data/f"));
    };
    deploy("data");
    deploy("pgdata");
    host.orch(&["down"]).ok();
    host.orch(&["volume", "rm", "shop_pgdata"]).ok();

    deploy("data");
    host.orch(&["undo"]).ok();
    assert_eq!(host.exec("db", "ls /data"), "");
}
