//! Problems and their messages in a cluster.

use orch_tests::cluster::Hosts;
use orch_tests::receiver::Receiver;
use orch_tests::segment::address;
use orch_tests::wait::{WAIT_TIMEOUT, eventually, until};

/// The host outside the cluster.
const OUTSIDE: u8 = 4;

#[test]
fn lost_leader_loses_no_message_and_its_services_add_none() {
    let hosts = Hosts::new(OUTSIDE);
    hosts.init();
    [2, 3].into_iter().for_each(|number| drop(hosts.join(number, &hosts.token(&["manager"])).ok()));
    hosts.wait_for_voter_count(3);
    let (leader, receiver) = (hosts.leader(1), Receiver::start(hosts.host(OUTSIDE.into()), address(OUTSIDE)));
    let other = hosts.host(leader % 3 + 1);
    other.load("busybox");
    other.orch(&["notify", "add", "team", "--url", &receiver.url()]).ok();
    let pinned = format!("deploy: {{placement: {{constraints: [node.hostname==host{leader}]}}}}");
    other.stack(&format!(
        "name: shop\nservices:\n\
         \x20 db: {{image: busybox, init: true, command: sleep infinity, volumes: ['data:/data'], healthcheck: {{test: 'true', interval: 1s}}, {pinned}}}\n\
         \x20 web: {{image: busybox, init: true, command: sleep infinity, {pinned}}}\n\
         volumes: {{data: {{}}}}\n"
    ));
    other.up();
    other.orch(&["ps"]).ok().prints(&["NODE", &format!("host{leader}"), "(healthy)"]);

    // This message is still queued when its leader is lost.
    receiver.answer(503);
    other.write("bad.yaml", "name: bad\nservices: {once: {image: busybox, command: 'false', restart: 'no'}}\n");
    other.orch(&["-f", "bad.yaml", "up", "-d"]);
    until(WAIT_TIMEOUT, "the message waits", || other.orch(&["notify", "ls"]).ok().stdout.contains("503"));
    hosts.segment.cut(u8::try_from(leader).unwrap()).unwrap();
    receiver.answer(200);
    assert_eq!(receiver.gets("begin", "service-unavailable")["problem"]["stack"], "bad");
    let down = receiver.gets("begin", "node-down");
    assert!(down["text"].as_str().unwrap().contains("replicas of shop_db, shop_web wait"), "{down}");
    receiver.gets("begin", "quorum-at-risk");
    let listed = other.orch(&["ps"]).ok().prints(&["Unknown (its node is down)"]);
    assert!(!listed.stdout.contains("healthy"), "{}", listed.stdout);
    hosts.host(leader).orch(&["status"]).code(1).prints(&["the managers have no leader"]);

    eventually(WAIT_TIMEOUT * 3, "both services count as unavailable", || {
        let all = other.orch(&["-p", "shop", "status", "--format", "json"]).json_lines();
        if all.len() == 2 { Ok(()) } else { Err(format!("{all:?}")) }
    });
    other.orch(&["why", "web"]).ok().prints(&["not on: host"]);
    hosts.segment.reconnect(u8::try_from(leader).unwrap()).unwrap();
    receiver.gets("end", "node-down");
    let messages = receiver.messages();
    assert!(messages.iter().all(|it| it["problem"]["stack"] != "shop"), "{messages:#?}");
    let ids: std::collections::BTreeSet<_> = messages.iter().map(|it| it["id"].as_str()).collect();
    assert!(messages.len() <= ids.len() + 1, "{messages:#?}");
}

#[test]
fn volume_without_a_replica_has_its_message() {
    let hosts = Hosts::cluster(&[]);
    let host = hosts.host(1);
    host.load("busybox");
    let receiver = Receiver::start(host, address(1));
    host.orch(&["notify", "add", "team", "--url", &receiver.url(), "--stack", "shop"]).ok();
    host.stack(
        "name: shop\nservices: {db: {image: busybox, init: true, command: sleep infinity, volumes: ['data:/data']}}\n\
         volumes: {data: {x-replicate: {every: 1m, max_loss: 5m}}}\n",
    );
    host.up();
    assert_eq!(receiver.gets("begin", "replica")["problem"]["object"], "shop_data");
}

#[test]
fn drained_node_sends_no_message_and_status_names_the_replicas_that_stay_together() {
    let hosts = Hosts::cluster(&["worker"]);
    let manager = hosts.host(1);
    let receiver = Receiver::start(manager, address(1));
    hosts.load("busybox");
    manager.orch(&["notify", "add", "team", "--url", &receiver.url()]).ok();
    let idle = "image: busybox, init: true, command: sleep infinity";
    manager.stack(&format!(
        "name: shop\nservices:
  db: {{{idle}, volumes: ['data:/data'], deploy: {{placement: {{constraints: [node.hostname==host2]}}}}}}
  web: {{{idle}, deploy: {{replicas: 2}}}}
volumes: {{data: {{}}}}"
    ));
    manager.up();

    manager.orch(&["node", "drain", "host2"]).ok();
    let status = manager.orch(&["status"]).fails().prints(&["waits for its data on node host2, which is drained"]);
    assert!(!status.stdout.contains("rollback"), "{status:?}");

    // A later problem has its message, so the drain has had time for one.
    manager.write("other.yaml", "services: {app: {image: busybox, restart: always, command: 'false'}}");
    manager.orch(&["-f", "other.yaml", "-p", "other", "up", "-d"]);
    receiver.gets("begin", "crash-loop");
    assert_eq!(receiver.messages().len(), 1, "{:?}", receiver.messages());
    manager.orch(&["-p", "other", "down"]).ok();

    manager.orch(&["node", "update", "--availability", "active", "host2"]).ok();
    until(WAIT_TIMEOUT, "the database is back", || manager.orch(&["status"]).code == 0);
    manager.orch(&["status"]).ok().says(&["all replicas of service web of stack shop are on node host1"]);
    manager.orch(&["cluster", "rebalance"]).ok();
    assert_eq!(manager.orch(&["status"]).ok().stderr, "");
}
