//! The trash in a cluster: removed volumes come back on their nodes.

use orch_tests::cluster::Hosts;
use orch_tests::wait::{WAIT_TIMEOUT, until};

const SHOP: &str = "name: shop
services:
  db:
    image: busybox
    init: true
    command: [sleep, infinity]
    volumes: ['data:/data', /anonymous]
    deploy: {update_config: {monitor: 200ms}, placement: {constraints: [node.hostname == HOST]}}
volumes: {data: {}}";

fn deployed_on_the_worker() -> Hosts {
    let hosts = Hosts::cluster(&["worker"]);
    hosts.load("busybox");
    let manager = hosts.host(1);
    manager.stack(&SHOP.replace("HOST", "host2"));
    manager.up();
    manager.exec("db", "echo orders | tee /data/f /anonymous/f");
    manager.orch(&["down", "-v"]).ok();
    hosts
}

#[test]
fn undo_returns_a_service_to_the_node_whose_trash_has_its_data() {
    let hosts = deployed_on_the_worker();
    let manager = hosts.host(1);
    manager.orch(&["system", "df", "-v"]).ok().prints(&["TRASH ID", "shop_data", "host2"]);
    manager.stack(&SHOP.replace("HOST", "host1"));
    manager.up();
    manager.exec("db", "echo new >/data/f");

    manager.orch(&["undo"]).ok();
    assert_eq!(manager.exec("db", "cat /data/f /anonymous/f"), "orders\norders");
    assert_eq!(hosts.running(2).len(), 1);

    manager.orch(&["undo"]).ok();
    assert_eq!(manager.exec("db", "cat /data/f"), "new");
}

#[test]
fn undo_and_erase_wait_for_a_node_that_does_not_answer() {
    let hosts = deployed_on_the_worker();
    let manager = hosts.host(1);
    hosts.host(2).stop_agent();
    manager.orch(&["undo"]).code(1).says(&["host2"]);
    manager.orch(&["down", "-v", "--erase"]).code(1).says(&["the trash of host2 is not erased"]);
    assert_eq!(manager.orch(&["ls", "-q"]).ok().text(), "");

    hosts.host(2).start_agent();
    until(WAIT_TIMEOUT, "the worker answers", || manager.orch(&["undo", "--dry-run"]).stdout.contains("shop_data"));
    hosts.wait_for_nodes(1);
    manager.orch(&["undo"]).ok();
    assert_eq!(manager.exec("db", "cat /data/f /anonymous/f"), "orders\norders");
}

#[test]
fn node_does_not_leave_with_the_snapshot_of_down_v() {
    let hosts = deployed_on_the_worker();
    let manager = hosts.host(1);
    manager.stack(&(SHOP.replace("HOST", "host2") + "\nx-snapshots: {before_up: true}"));
    manager.up();
    manager.exec("db", "echo orders >/data/f");
    manager.orch(&["down", "-v"]).ok();

    manager.orch(&["node", "drain", "host2"]).ok();
    hosts.host(2).orch(&["cluster", "leave"]).fails().says(&["shop/down-"]);
}

#[test]
fn moved_volume_stays_that_of_its_stack() {
    let hosts = Hosts::cluster(&["worker"]);
    hosts.load("busybox");
    let manager = hosts.host(1);
    manager.stack(&SHOP.replace("node.hostname == HOST", ""));
    manager.up();
    manager.exec("db", "echo orders >/data/f");
    let other = if hosts.running(1).is_empty() { "host1" } else { "host2" };
    manager.orch(&["volume", "mv", "shop_data", other]).ok();
    manager.orch(&["down", "-v"]).ok();

    let listing = manager.orch(&["system", "df", "-v"]).ok();
    let is_of_stack = |line: &&str| line.split_whitespace().skip(1).take(2).eq(["shop_data", "shop"]);
    assert!(listing.lines().iter().any(is_of_stack), "{}", listing.transcript());
}

#[test]
fn undo_takes_back_the_rolling_update_of_up_v() {
    let hosts = Hosts::cluster(&["worker"]);
    hosts.load("busybox");
    let manager = hosts.host(1);
    manager.stack(&SHOP.replace("HOST", "host2"));
    manager.up();
    manager.exec("db", "echo orders >/anonymous/f");

    manager.orch(&["up", "--wait", "-V"]).ok();
    assert_eq!(manager.exec("db", "echo later >/data/f; ls /anonymous"), "");
    manager.orch(&["undo"]).ok();
    assert_eq!(manager.exec("db", "cat /anonymous/f /data/f"), "orders\nlater");
}

#[test]
fn volume_that_has_just_moved_stays_in_the_trash_for_a_week() {
    let hosts = Hosts::cluster(&["worker"]);
    hosts.load("busybox");
    let manager = hosts.host(1);
    manager.stack(&SHOP.replace("HOST", "host2"));
    manager.up();
    manager.exec("db", "echo orders >/data/f");
    manager.orch(&["down"]).ok();

    manager.orch(&["volume", "mv", "shop_data", "host1"]).ok();
    manager.orch(&["volume", "rm", "shop_data"]).ok();
    let usage = manager.orch(&["system", "df", "-v"]).ok().stdout;
    let row = usage.lines().skip_while(|line| !line.contains("TRASH ID")).find(|line| line.contains("shop_data"));
    assert!(row.is_some_and(|row| row.contains("host1") && row.contains(" days")), "{usage}");
}

#[test]
fn undo_of_one_volume_says_which_anonymous_one_its_service_leaves() {
    let hosts = Hosts::cluster(&["worker"]);
    hosts.load("busybox");
    let manager = hosts.host(1);
    manager.stack(&SHOP.replace("node.hostname == HOST", ""));
    let start_beside = |paused: &str| {
        manager.orch(&["node", "update", "--availability", "pause", paused]).ok();
        manager.up();
        manager.orch(&["node", "update", "--availability", "active", paused]).ok();
    };
    start_beside("host1");
    manager.exec("db", "echo orders >/data/f");
    manager.orch(&["down", "-v"]).ok();
    start_beside("host2");
    manager.exec("db", "echo uploads >/anonymous/f");

    let undone = manager.orch(&["undo", "shop_data"]).ok();
    undone.says(&["service db gets an empty anonymous volume at /anonymous; its present one stays on host1"]);
    assert_eq!(manager.exec("db", "cat /data/f"), "orders");
}
