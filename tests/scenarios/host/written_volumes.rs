//! A volume is data once a container has written to it, and only at the paths that it has written to.

use orch_tests::host::Host;
use orch_tests::wait::{WAIT_TIMEOUT, until};

/// A server with these further keys. At its stop it saves what it has in memory.
fn file(keys: &str) -> String {
    format!(
        "name: shop
services:
  db:
    image: busybox
    command: [sh, -c, 'trap \"cp /dev/shm/rows /data; exit\" TERM; touch /dev/shm/up; sleep infinity & wait']
    healthcheck: {{test: [CMD, test, -e, /dev/shm/up], interval: 100ms, retries: 100}}
    {keys}
volumes: {{one: {{}}, two: {{}}, three: {{}}}}"
    )
}

fn deployed(keys: &str) -> Host {
    let host = Host::with_busybox();
    host.stack(&file(keys));
    host.up();
    host
}

#[track_caller]
fn changes_in_silence(host: &Host, keys: &str) {
    host.stack(&file(keys));
    let up = host.orch(&["up", "--wait", "--refuse-consequences"]).ok();
    assert!(!up.stderr.contains("warning"), "{}", up.stderr);
}

#[test]
fn empty_volume_and_one_with_the_files_of_the_image_go_in_silence() {
    let host = deployed("volumes: ['one:/data', 'two:/etc', /cache]");
    changes_in_silence(&host, "volumes: ['three:/data']");
    host.orch(&["rollback"]).ok();
    host.orch(&["status"]).ok();

    host.exec("db", "echo admin >>/etc/passwd; touch /cache/page");
    host.stack(&file("volumes: ['one:/data']"));
    host.orch(&["up", "--dry-run"]).ok().says(&["volume shop_two at /etc", "anonymous volume at /cache"]);
}

#[test]
fn further_mount_hides_data_only_where_the_store_has_some() {
    for store in ["one", "./folder"] {
        let host = deployed(&format!("volumes: ['{store}:/data']"));
        host.exec("db", "mkdir /data/tmp /data/base; echo orders >/data/base/rows");
        changes_in_silence(&host, &format!("volumes: ['{store}:/data', 'two:/data/logs']\n    tmpfs: [/data/tmp]"));
        host.orch(&["status"]).ok();

        host.stack(&file(&format!("volumes: ['{store}:/data']\n    tmpfs: [/data/base]")));
        host.orch(&["up", "--dry-run"]).ok().says(&["tmpfs at /data/base, which hides its data"]);
    }
}

#[test]
fn first_save_at_the_stop_makes_the_dropped_mount_a_problem() {
    for (store, name) in [("one", "its data in volume shop_one"), ("./folder", "/folder at /data")] {
        let host = deployed(&format!("volumes: ['{store}:/data']"));
        host.exec("db", "echo orders >/dev/shm/rows");
        changes_in_silence(&host, "volumes: ['two:/data']");
        until(WAIT_TIMEOUT, "status has a problem", || host.orch(&["status"]).code == 1);
        host.orch(&["status"]).code(1).prints(&[name]);

        host.stack(&file(&format!("volumes: ['{store}:/data']")));
        host.up();
        assert_eq!(host.exec("db", "cat /data/rows"), "orders");
        host.orch(&["status"]).ok();
    }
}

#[test]
fn first_save_at_the_stop_is_also_missed_in_an_anonymous_volume() {
    let host = deployed("volumes: [/data]");
    host.exec("db", "echo orders >/dev/shm/rows");
    changes_in_silence(&host, "volumes: ['two:/data']");
    until(WAIT_TIMEOUT, "status has a problem", || host.orch(&["status"]).code == 1);
    host.orch(&["status"]).code(1).prints(&["volume shop_two at /data"]);

    host.orch(&["rollback"]).ok();
    assert_eq!(host.exec("db", "cat /data/rows"), "orders");
}

#[test]
fn second_mistake_is_compared_with_the_confirmed_data() {
    let host = deployed("volumes: ['one:/data']");
    host.exec("db", "echo orders >/data/orders");
    for (mistake, volume) in [("two", "shop_two"), ("three", "shop_three")] {
        host.stack(&file(&format!("volumes: ['{mistake}:/data']")));
        let sentence = format!("gets volume {volume} at /data, in place of its data in volume shop_one");
        host.orch(&["up", "--wait"]).ok().says(&[&sentence]);
        host.orch(&["status"]).code(1).prints(&[&sentence]);
    }

    host.exec("db", "echo late >/data/orders");
    host.orch(&["rollback", "1"]).ok();
    assert_eq!(host.exec("db", "cat /data/orders"), "orders");
    host.orch(&["status"]).ok();
}
