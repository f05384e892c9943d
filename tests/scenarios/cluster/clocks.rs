//! Hosts with wrong clocks: an hour off is harmless, more is reported.

use std::sync::atomic::Ordering;
use std::time::Instant;

use orch_tests::cluster::Hosts;
use orch_tests::wait::{WAIT_TIMEOUT, eventually, print_duration};

/// In seconds.
const HOUR: i64 = 3600;

/// Hosts in no cluster, whose clocks are off by these seconds.
fn hosts(clocks: &[i64]) -> Hosts {
    let hosts = Hosts::new(u8::try_from(clocks.len()).expect("host numbers fit"));
    for (host, off) in hosts.hosts.iter().zip(clocks).filter(|(_, off)| **off != 0) {
        host.stop_agent();
        host.clock_offset_seconds.store(*off, Ordering::Relaxed);
        host.start_agent();
    }
    hosts
}

/// Four tasks that are updated one after the other, each monitored for a second.
fn rolling(version: u32) -> String {
    format!(
        "
name: roll
services:
  idle:
    image: busybox
    init: true
    command: [sleep, infinity]
    environment: {{VERSION: '{version}'}}
    deploy: {{replicas: 4, update_config: {{parallelism: 1, delay: 500ms, monitor: 1s, order: start-first}}}}
"
    )
}

#[test]
fn rolling_update_survives_leaders_with_clocks_an_hour_apart() {
    let hosts = hosts(&[0, HOUR, -HOUR]);
    hosts.init();
    let token = hosts.token(&["manager"]);
    hosts.join(2, &token).ok().says(&["this host's clock is 60 min ahead of the cluster's"]);
    hosts.join(3, &token).ok().says(&["this host's clock is 60 min behind the cluster's"]);
    hosts.wait_for_voters();
    hosts.wait_for_nodes(1);
    hosts.hosts.iter().for_each(|host| host.load("busybox"));
    hosts.host(1).stack(&rolling(0));
    hosts.host(1).up();
    for version in 1..=2 {
        let leader = hosts.leader(1);
        let other = leader % 3 + 1;
        hosts.host(other).stack(&rolling(version));
        let update = hosts.host(other).start(&["up", "-d", "--wait"]);
        let is_new = |task: &serde_json::Value| task["up_to_date"] == true;
        eventually(WAIT_TIMEOUT, "the update is under way", || {
            let services = hosts.host(other).orch(&["service", "ls", "--format", "json"]).ok();
            if services.stdout.contains("updating") { Ok(()) } else { Err(services.transcript()) }
        });
        hosts.host(leader).kill_agent();
        let begun = Instant::now();
        update.exits_within(2 * WAIT_TIMEOUT).ok();
        print_duration("leader killed during an update → update completed", begun);
        let services = hosts.host(other).orch(&["service", "ls", "--format", "json"]).ok();
        assert!(services.stdout.contains("completed"), "{}", services.transcript());
        let tasks = hosts.host(other).ps();
        assert!(tasks.len() == 4 && tasks.iter().all(|task| is_new(task) || task["up_to_date"].is_null()), "{tasks:?}");
        hosts.host(leader).start_agent();
        hosts.wait_for_voters();
        hosts.wait_for_nodes(other);
    }
}

#[test]
fn managers_replace_the_certificates_of_a_clock_that_was_ahead() {
    let hosts = Hosts::managers(3);
    let boot = |off: i64| {
        hosts.hosts.iter().for_each(|host| host.stop_agent());
        for host in &hosts.hosts {
            host.clock_offset_seconds.store(off, Ordering::Relaxed);
            host.start_agent_without_waiting(&[]);
        }
    };

    boot(365 * 24 * HOUR);
    for host in &hosts.hosts {
        orch_tests::wait::until(WAIT_TIMEOUT, "it renews", || {
            host.agent_log().contains("renewed this node's certificate")
        });
    }
    boot(0);

    let create = || hosts.host(1).orch(&["volume", "create", "data"]);
    orch_tests::wait::until(WAIT_TIMEOUT * 2, "the cluster has a leader", || create().stdout.contains("data"));
    hosts.wait_for_nodes(1);
}

#[test]
fn manager_whose_clock_is_far_behind_names_the_certificate_that_it_refuses() {
    let hosts = Hosts::managers(3);
    let late = hosts.host(3);

    late.stop_agent();
    late.clock_offset_seconds.store(-4 * HOUR, Ordering::Relaxed);
    late.start_agent_without_waiting(&[]);

    eventually(WAIT_TIMEOUT, "status names the reason", || {
        let status = late.orch(&["status"]).transcript();
        if status.contains("have no leader") && status.contains("certificate") { Ok(()) } else { Err(status) }
    });
}

#[test]
fn clock_too_wrong_for_certificates_is_reported() {
    let hosts = hosts(&[0, -4 * HOUR, 4 * HOUR]);
    hosts.init();
    let token = hosts.token(&["worker", "--once"]);
    hosts.join(2, &token).fails().says(&["the node's clock is 240 min behind the cluster's", "set the clock"]);
    hosts.join(3, &token).fails().says(&["the node's clock is 240 min ahead of the cluster's"]);
    assert_eq!(hosts.nodes(1).len(), 1);
    // The rejected join did not use up the token.
    let set = |number: usize, off: i64| {
        let host = hosts.host(number);
        host.stop_agent();
        host.clock_offset_seconds.store(off, Ordering::Relaxed);
        host.start_agent();
    };
    set(2, 0);
    hosts.join(2, &token).ok();
    let connected = |wanted: bool| {
        eventually(WAIT_TIMEOUT, "the worker's connection is as expected", || {
            let info = hosts.info(2);
            if info["connected"] == wanted { Ok(()) } else { Err(info.to_string()) }
        });
    };
    connected(true);
    // The clock becomes wrong while the node is in the cluster.
    set(2, -4 * HOUR);
    connected(false);
    eventually(WAIT_TIMEOUT, "its log reports the clock", || {
        let log = hosts.host(2).agent_log();
        let named = "min by this host's clock; check the clocks of both hosts";
        if log.contains("its certificate becomes valid in 1") && log.contains(named) { Ok(()) } else { Err(log) }
    });
    set(2, 0);
    connected(true);
}
