//! A node that cannot store anything steps back, and the others go on without it.

use orch_tests::cluster::Hosts;
use orch_tests::disk::{Disk, FileSystem};
use orch_tests::wait::{WAIT_TIMEOUT, until};

fn shop(version: u32) -> String {
    let idle = "image: busybox, init: true, command: sleep infinity";
    format!("name: shop\nservices: {{web: {{{idle}, environment: {{V: '{version}'}}, deploy: {{replicas: 3}}}}}}")
}

/// A cluster with a replica on each node. Host 3 has an ext4 of its own, and does not lead.
fn cluster(role: &str) -> Hosts {
    let hosts = Hosts::new(3);
    Disk::attach(hosts.host(3), FileSystem::Ext4, 64);
    hosts.init();
    for number in [2, 3] {
        hosts.join(number, &hosts.token(&[role])).ok();
    }
    hosts.wait_for_node_count(1, 3);
    hosts.load("busybox");
    hosts.host(1).stack(&shop(1));
    hosts.host(1).up();
    assert_eq!(hosts.running(3).len(), 1);
    hosts
}

const HOG: &str = "name: hog
services:
  db: {image: busybox, init: true, command: sleep infinity, volumes: ['d:/d'], deploy: {placement: {constraints: [node.hostname == host3]}}}
volumes: {d: {}}";

fn goes_on_without_host_3(hosts: &Hosts, why: &str) {
    let first = hosts.host(1);
    until(WAIT_TIMEOUT, "status names the disk", || {
        let problems = first.orch(&["status"]).stdout;
        problems.contains("node host3 cannot store anything") && problems.contains(why)
    });
    until(WAIT_TIMEOUT, "its replica is replaced", || hosts.running(1).len() + hosts.running(2).len() == 3);

    first.stack(&shop(2));
    first.up();
}

fn let_the_log_grow(hosts: &Hosts) {
    hosts.host(1).write("config", &"x".repeat(400_000));
    for name in ["a", "b", "c", "d"] {
        hosts.host(1).orch(&["config", "create", name, "config"]).ok();
    }
}

#[test]
fn worker_with_a_read_only_disk_steps_back() {
    let hosts = cluster("worker");
    Disk::of(hosts.host(3)).fail();
    goes_on_without_host_3(&hosts, "read-only");
}

#[test]
fn container_of_a_suspect_node_that_cannot_store_is_not_shown_as_up() {
    let hosts = cluster("worker");
    let first = hosts.host(1);

    Disk::of(hosts.host(3)).fail();
    until(WAIT_TIMEOUT, "host3 is not ready", || {
        first.orch(&["node", "ls"]).stdout.lines().any(|row| row.contains("host3") && !row.contains("ready"))
    });

    let listed = first.orch(&["ps"]).ok().stdout;
    assert!(!listed.lines().any(|row| row.contains("host3") && row.contains(" running ")), "{listed}");
}

#[test]
fn manager_with_a_read_only_disk_reports_through_the_others() {
    let hosts = cluster("manager");
    hosts.wait_for_voter_count(3);
    let (first, failing) = (hosts.host(1), hosts.host(3));
    let container = failing.orch(&["container", "ls", "--format", "json"]).ok().json();
    let process = failing.process(&container);

    Disk::of(failing).fail();
    first.orch(&["volume", "create", "data"]).ok();
    failing.kill(process, nix::sys::signal::Signal::SIGKILL);

    until(WAIT_TIMEOUT, "it has a session", || failing.agent_log().contains("connected to a manager"));
    goes_on_without_host_3(&hosts, "read-only");
}

#[test]
fn manager_with_a_full_disk_steps_back_and_returns() {
    let hosts = cluster("manager");
    hosts.wait_for_voter_count(3);
    let (first, full) = (hosts.host(1), Disk::of(hosts.host(3)));
    full.fill();
    let_the_log_grow(&hosts);

    goes_on_without_host_3(&hosts, "is full");

    full.free();
    until(WAIT_TIMEOUT, "it is back, and has removed its old replica", || hosts.running(3).is_empty());
    until(WAIT_TIMEOUT, "the problem ends", || !first.orch(&["status"]).stdout.contains("host3"));
}

#[test]
fn down_frees_the_manager_whose_disk_its_volume_has_filled() {
    let hosts = cluster("manager");
    hosts.wait_for_voter_count(3);
    let first = hosts.host(1);
    first.stack(HOG);
    first.up();
    first.exec("db", "dd if=/dev/zero of=/d/junk bs=1M count=30");
    Disk::of(hosts.host(3)).fill();
    let_the_log_grow(&hosts);
    until(WAIT_TIMEOUT, "host3 is down", || first.orch(&["node", "ls"]).stdout.contains("down"));

    first.orch(&["down", "-v", "-t", "0"]).ok();

    hosts.wait_for_node_count(1, 3);
    until(WAIT_TIMEOUT, "the problem ends", || !first.orch(&["status"]).stdout.contains("cannot store"));
    assert_eq!(first.orch(&["volume", "ls", "-q"]).ok().text(), "");
}

#[test]
fn manager_that_has_stepped_back_exports_its_volume_and_removes_its_snapshot() {
    let hosts = cluster("manager");
    hosts.wait_for_voter_count(3);
    let first = hosts.host(1);
    first.stack(HOG);
    first.up();
    first.exec("db", "dd if=/dev/urandom of=/d/junk bs=1M count=15");
    first.orch(&["snapshot", "create", "large"]).ok();
    Disk::of(hosts.host(3)).fill();
    let_the_log_grow(&hosts);
    until(WAIT_TIMEOUT, "host3 is down", || first.orch(&["node", "ls"]).stdout.contains("down"));

    first.orch(&["restart", "db"]).fails().says(&["host3, which is down"]);
    first.orch(&["volume", "export", "hog_d", "-o", "saved.tar"]).ok();
    first.orch(&["snapshot", "rm", "large"]).ok();

    assert_eq!(first.bash("tar -xOf saved.tar --wildcards '*junk' | wc -c").run().ok().text(), (15 << 20).to_string());
    until(WAIT_TIMEOUT, "the problem ends", || !first.orch(&["status"]).stdout.contains("cannot store"));
}

#[test]
fn change_that_no_majority_can_store_ends_and_names_the_disks() {
    let hosts = cluster("manager");
    hosts.wait_for_voter_count(3);
    let first = hosts.host(1);
    Disk::attach(hosts.host(2), FileSystem::Ext4, 64);
    hosts.wait_for_node_count(1, 3);
    for number in [2, 3] {
        Disk::of(hosts.host(number)).fill();
    }

    first.write("config", &"x".repeat(400_000));
    let mut changes = (0..10).map(|number| first.orch(&["config", "create", &format!("c{number}"), "config"]));

    let refused = changes.find(|change| change.code != 0).expect("the logs cannot grow");
    refused.says(&["too few managers can store it", "on host2", "on host3", "is full"]);
}

#[test]
fn full_manager_removes_a_stack_whose_worker_has_died() {
    let hosts = Hosts::new(2);
    let manager = hosts.host(1);
    Disk::attach(manager, FileSystem::Ext4, 64);
    hosts.init();
    hosts.join(2, &hosts.token(&["worker"])).ok();
    hosts.wait_for_node_count(1, 2);
    hosts.load("busybox");
    manager.stack(&shop(1));
    manager.up();
    Disk::of(manager).fill_with_log();

    hosts.host(2).lose_power();

    manager.orch(&["down", "-t", "0"]).ok();
    assert_eq!(hosts.running(1).len(), 0);
}
