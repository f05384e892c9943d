//! The probes of network paths on one host, and the repair of what other programs undo.

use orch_tests::host::Host;
use orch_tests::machine::{ADDRESS, Place};
use orch_tests::wait::{WAIT_TIMEOUT, eventually, until};

/// `web` logs each connection, and `sleeper` would wake for one.
const STACK: &str = "name: shop
services:
  web: {image: busybox, init: true, command: [httpd, -fvv, -h, /etc], ports: ['8080:80']}
  side: {image: busybox, init: true, command: [sleep, infinity], ports: ['8081:80']}
  sleeper: {image: busybox, init: true, command: [httpd, -fvv, -h, /etc], ports: ['8082:80'], x-idle: 1s}";

fn shop() -> Host {
    let host = Host::with_busybox();
    host.stack(STACK);
    host.up();
    host
}

#[test]
fn probes_reach_no_program_and_no_other_machine() {
    let host = shop();
    host.becomes("sleeper", "asleep", |it| it["state"] == "sleeping");
    let asleep = host.container("sleeper");
    let counter =
        "table ip seen { chain c { type filter hook prerouting priority 0; ip protocol { tcp, udp } counter; }; }";
    host.sh(Place::Neighbour, &format!("nft '{counter}'"));
    host.orch(&["system", "doctor"]).prints(&[
        "ok   path from containers to the outside: works",
        "ok   path between containers of one host: works",
        "ok   path to published ports: works",
    ]);
    let seen = host.sh(Place::Neighbour, "nft list table ip seen; nft delete table ip seen");
    assert!(seen.contains("packets 0 "), "{seen}");
    assert_eq!(host.orch(&["logs"]).ok().text(), "");
    assert_eq!(host.container("sleeper")["started_at"], asleep["started_at"]);
    assert_eq!(host.container("sleeper")["state"], "sleeping");

    // A host without a way out has nothing to probe there.
    let route = host.sh(Place::Host, "ip route show default; ip route del default");
    host.orch(&["system", "doctor"]).prints(&[
        "ok   path from containers to the outside: none; this host has no default route",
        "ok   path to published ports: works from this host; not tried from outside",
    ]);
    host.sh(Place::Host, &format!("ip route add {route}"));
    host.down();
    assert!(!host.sh(Place::Host, "nft list tables").contains("probes"));
    host.leaves_no_trace();
}

#[test]
fn blocked_way_out_is_a_problem_with_its_rule_until_the_rule_is_gone() {
    let host = shop();
    let chain =
        r#"chain gate { type filter hook forward priority 5; iifname "orb-*" oifname != "orb-*" ct state new drop; }"#;
    host.sh(Place::Host, &format!("nft 'table inet stranger {{ {chain}; }}'"));
    let words =
        "loses packets from containers to the outside: the rule with handle 2 in chain `gate` of table `inet stranger`";
    host.orch(&["system", "doctor"]).code(1).prints(&[words, "nft -a list chain inet stranger gate"]);
    eventually(WAIT_TIMEOUT, "status has the problem", || {
        let status = host.orch(&["status"]);
        if status.code == 1 && status.stdout.contains(words) { Ok(()) } else { Err(status.transcript()) }
    });
    host.sh(Place::Host, "nft delete table inet stranger");
    until(WAIT_TIMEOUT, "the problem ends", || host.orch(&["status"]).code == 0);
    until(WAIT_TIMEOUT, "nothing is traced", || !host.sh(Place::Host, "nft list tables").contains("trace"));
}

#[test]
fn agent_without_probes_says_so_in_the_checks() {
    let host = Host::new();
    host.start_agent_with(&["--path-probes", "false"]);
    host.orch(&["system", "doctor"]).prints(&["ok   path probes: none; ORCH_PATH_PROBES is false"]);
}

#[test]
fn deleted_bridge_is_restored_after_the_kernels_event() {
    let host = shop();
    let bridge = host.sh(Place::Host, "ip -o link show type bridge | cut -d' ' -f2 | tr -d ':\\n'");
    host.sh(Place::Host, &format!("ip link del {bridge}"));
    // A sweep has other words.
    until(WAIT_TIMEOUT, "the event is logged", || host.agent_log().contains(&format!("repair link {bridge}")));
    until(WAIT_TIMEOUT, "the port answers", || {
        host.curl(Place::Neighbour, ADDRESS, "-m 2 http://web:8080/hostname").ends_with("200")
    });
}

#[test]
fn forwarding_that_a_program_keeps_turning_off_is_restored_and_named_once() {
    let host = shop();
    let warnings = || host.agent_log().matches("restoring it").count();
    let turn_off = || {
        host.sh(Place::Host, "echo 0 >/proc/sys/net/ipv4/ip_forward");
        until(WAIT_TIMEOUT, "it is on", || host.sh(Place::Host, "cat /proc/sys/net/ipv4/ip_forward").trim() == "1");
    };
    // A sweep may come first, and has other words.
    until(WAIT_TIMEOUT, "an event leads to the repair", || {
        turn_off();
        warnings() > 0
    });
    turn_off();
    turn_off();
    assert_eq!(warnings(), 1, "{}", host.agent_log());
    assert!(host.agent_log().contains("turn on net.ipv4.ip_forward"));
}

#[test]
fn closed_forwarding_is_a_problem_of_a_stack_whose_only_service_may_sleep() {
    let host = Host::of_kind(orch_tests::host_kind::HostKind::Root);
    host.load("busybox");
    host.stack("services: {web: {image: busybox, init: true, command: httpd -f, ports: ['8080:80'], x-idle: 10m}}");
    host.up();

    host.sh(
        Place::Host,
        "nft 'table inet guard { chain gate { type filter hook forward priority 0; policy drop; }; }'",
    );
    until(WAIT_TIMEOUT, "the path is broken", || host.orch(&["status"]).stdout.contains("broken-path"));
    host.orch(&["why"]).ok().prints(&["broken-path"]);
    host.orch(&["why", "web"]).ok().prints(&["broken-path", "next: orch system doctor"]);
    host.orch(&["ps"]).ok().says(&["chain `gate`"]);
    host.down();
}
