//! Three ordinary days. Their transcripts have one message for each mistake, and no other.

use orch_tests::binary::binary;
use orch_tests::host::Host;
use orch_tests::host_kind::HostKind;
use orch_tests::machine::Place;
use orch_tests::servers::Servers;
use orch_tests::tidy::repository;
use orch_tests::{day, image};

/// Drops by default, and admits what docs/guides/servers.md lists, and ssh.
const FIREWALL: &str = "nft -f - <<RULES
table inet wall {
    chain input {
        type filter hook input priority 0; policy drop;
        iif lo accept
        ct state established,related accept
        tcp dport { 22, 80, 443 } accept
        ip saddr 192.0.2.0/24 tcp dport 7373 accept
        ip saddr 192.0.2.0/24 udp dport { 14789, 14790 } accept
    }
}
RULES";

#[test]
fn developer_works_on_a_node_project() {
    let host = Host::of_kind(HostKind::Root);
    for name in ["node", "postgres", "redis"] {
        host.load(name);
    }

    day::run(&host, "tests/scenarios/slow/days/laptop.md", |event| panic!("unknown event: {event}"));
    host.leaves_no_trace();
}

#[test]
fn job_of_ci_runs_without_privileges() {
    let host = Host::of_kind(HostKind::Root);
    host.load("busybox");
    let (recipes, orch, images) = (repository().join("examples/ci"), binary(), image::folder());
    let mounts = format!("-v {}:/bin/orch:ro -v {}:/images:ro -v $PWD/repo:/repo", orch.display(), images.display());
    let script = format!(
        "set -e; cp -r {} ci; ln -s {} docker; mkdir -m 777 repo; chmod -R a+rX .
        ENGINE=./docker ci/docker-run.sh -d --init --name job {mounts} -w /repo busybox sleep infinity",
        recipes.display(),
        orch.display()
    );
    host.bash(&script).run().ok();

    day::run(&host, "tests/scenarios/slow/days/ci.md", |event| panic!("unknown event: {event}"));
    host.orch(&["container", "rm", "-fv", "job"]).ok();
    host.erase_trash();
    host.leaves_no_trace();
}

#[test]
fn operator_runs_a_shop_behind_firewalls() {
    let servers = Servers::new(3);
    servers.laptop().load("busybox");
    for folder in ["shop", "runner"] {
        let _ = servers.private_folder(folder);
    }
    for number in 1..=3 {
        servers.hosts.host(number).sh(Place::Host, FIREWALL);
    }

    day::run(servers.laptop(), "tests/scenarios/slow/days/operator.md", |event| {
        let (name, what) = event.split_once(' ').expect("an event names a host");
        let server = servers.hosts.host(name.trim_start_matches("host").parse().expect("hosts have numbers"));
        match what {
            "is switched off" => server.lose_power(),
            "boots" => {
                server.sh(Place::Host, FIREWALL);
                server.orch(&["system", "info"]).ok();
            }
            _ => panic!("unknown event: {event}"),
        }
    });
}
