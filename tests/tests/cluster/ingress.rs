//! `x-ingress` on three hosts, with pebble as the ACME CA.

use orch_tests::backup::PASSPHRASE;
use orch_tests::cluster::Hosts;
use orch_tests::host::Host;
use orch_tests::ingress::{ECHO, has};
use orch_tests::machine::Place;
use orch_tests::segment::address;
use orch_tests::wait::{WAIT_TIMEOUT, until};

const HTTPD: &str =
    "image: busybox, init: true, command: [sh, -c, 'echo page >/tmp/index.html; exec httpd -f -p 80 -h /tmp']";

/// Starts pebble and a name server on the last host, and returns that. `shop` points there, `elsewhere` at a machine without a server.
fn start_authority(hosts: &Hosts, seconds: u32) -> &Host {
    orch_test_needs::program("pebble");
    let (host, own) = (hosts.host(hosts.hosts.len()), address(hosts.hosts.len() as u8));
    host.write("pebble.json", &format!(
        r#"{{"pebble": {{"listenAddress": "{own}:14000", "managementListenAddress": "{own}:15000", "certificate": "acme.pem",
            "privateKey": "acme.key", "httpPort": 80, "tlsPort": 443, "certificateValidityPeriod": {seconds}}}}}"#
    ));
    let folder = host.folder();
    host.sh(Place::Host, &format!(
        "cd {}; exec >pebble.log 2>&1
        make='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
        $make -subj /CN=root -keyout root.key -out root.pem
        $make -subj /CN=acme -keyout acme.key -out acme.pem -CA root.pem -CAkey root.key -addext subjectAltName=IP:{own} -addext basicConstraints=CA:FALSE
        dnsmasq -C /dev/null -Rhz -a {own} --pid-file= --local=/example.com/ --host-record=shop.example.com,{own} --host-record=elsewhere.example.com,198.51.100.2
        env -i PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=0 pebble -config pebble.json -dnsserver {own}:53 &",
        folder.display()
    ));
    until(WAIT_TIMEOUT, "pebble answers", || {
        host.curl(Place::Host, own, &format!("-k -o issuer.pem https://{own}:15000/roots/0")) == "200"
    });
    hosts.hosts.iter().for_each(|host| drop(host.sh(Place::Host, &format!("echo nameserver {own} >/run/resolv.conf"))));
    let directory = format!("https://{own}:14000/dir");
    host.orch(&[
        "ingress",
        "update",
        "--acme-directory",
        &directory,
        "--acme-ca",
        "root.pem",
        "--acme-email",
        "ops@example.com",
    ])
    .ok();
    host
}

fn logged(authority: &Host, text: &str) -> usize {
    std::fs::read_to_string(authority.folder().join("pebble.log")).expect("pebble writes it").matches(text).count()
}

fn is_served(authority: &Host, node: u8) -> bool {
    authority.curl(Place::Host, address(node), "--cacert issuer.pem https://shop.example.com/").starts_with("page")
}

#[test]
fn one_certificate_serves_on_all_nodes_and_an_order_outlives_its_leader() {
    let hosts = Hosts::managers(3);
    hosts.load("busybox");
    let host = start_authority(&hosts, 86_400);
    host.stack(&format!(
        "name: shop\nservices: {{web: {{{HTTPD}, x-idle: 1s, ports: ['8080:80'], x-ingress: [shop.example.com, typo.example.com, elsewhere.example.com],
            deploy: {{placement: {{constraints: ['node.hostname == host2']}}}}}}}}"
    ));
    host.orch(&["up", "-d", "--wait"]).ok().says(&[
        "typo.example.com: failed: the name does not resolve",
        "elsewhere.example.com: failed:",
        "refused",
    ]);
    assert_eq!((logged(host, "Added order"), logged(host, "Issued certificate")), (2, 1));
    let sleeps = || host.becomes("web", "asleep", |it| it["state"] == "sleeping");
    sleeps();
    assert!((1..=3).all(|node| is_served(host, node)));
    host.orch(&["ingress", "logs"]).ok().prints(&["host1 ", "host2 ", "/.well-known/acme-challenge/"]);
    sleeps();
    has(&host.curl(Place::Host, address(1), "http://mesh:8080/"), &["page"]);

    // The challenge hangs until the leader is gone.
    let (leader, checks) = (hosts.leader(3), logged(host, "validate w/ HTTP: http://shop"));
    let other = hosts.host(leader % 3 + 1);
    host.sh(Place::Host, "nft 'table ip held { chain c { type filter hook input priority 0; tcp dport 80 drop; }; }'");
    let _renewal = other.start(&["ingress", "renew", "shop.example.com"]);
    until(WAIT_TIMEOUT, "the order has begun", || logged(host, "validate w/ HTTP: http://shop") > checks);
    hosts.host(leader).kill_agent();
    host.sh(Place::Host, "nft delete table ip held");
    until(WAIT_TIMEOUT, "the next leader has ordered it", || logged(host, "Issued certificate") >= 2);
}

#[test]
fn certificate_outlives_its_stack_and_is_part_of_a_backup() {
    let hosts = Hosts::managers(1);
    hosts.load("busybox");
    let host = start_authority(&hosts, 86_400);
    host.stack(&format!("name: shop\nservices: {{web: {{{HTTPD}, x-ingress: shop.example.com}}}}"));
    host.up();
    host.down();
    host.up();
    let file = host.folder().join("backup");
    host.back_up(&file);
    host.down();
    host.restore(&file, PASSPHRASE, &["--force"]).ok();
    until(WAIT_TIMEOUT, "the restored stack is served", || is_served(host, 1));
    assert_eq!(logged(host, "Added order"), 1);
    host.orch(&["ingress", "renew", "shop.example.com"]).ok();
    assert_eq!((logged(host, "Issued certificate"), logged(host, "accounts in memory")), (2, 1));
}

#[test]
fn certificate_renews_itself() {
    let hosts = Hosts::managers(1);
    hosts.load("busybox");
    let host = start_authority(&hosts, 9);
    host.stack(&format!("name: shop\nservices: {{web: {{{HTTPD}, x-ingress: shop.example.com}}}}"));
    host.up();
    until(2 * WAIT_TIMEOUT, "it is served after the first one has expired", || {
        logged(host, "Issued certificate") >= 3 && is_served(host, 1)
    });
}

/// `ORCH_TESTS_UPDATES` sets the number of updates; every fifth is followed by an upgrade of all nodes.
#[test]
fn no_request_fails_in_updates_upgrades_a_drain_and_a_lost_host() {
    let hosts = Hosts::managers(3);
    hosts.load("web");
    let host = hosts.host(1);
    let deploy = |version: usize| {
        host.echo_stack(&format!(
            "  web: {{{ECHO}, environment: [WHO={version}], x-ingress: {{host: shop.test, tls: none}}, deploy: {{replicas: 2, update_config: {{monitor: 100ms}},
    placement: {{constraints: ['node.hostname != host1']}}}}}}"
        ));
        host.up();
    };
    deploy(0);
    let updates = std::env::var("ORCH_TESTS_UPDATES").map_or(2, |count| count.parse().expect("it is a number"));
    let answers = host.under_load("POST", &[1, 2, 3].map(address), || {
        for version in 1..=updates {
            deploy(version);
            for node in hosts.hosts.iter().filter(|_| version % 5 == 1) {
                let former = node.proxies();
                node.replace_program();
                until(WAIT_TIMEOUT, "only the new proxy runs", || node.proxies().iter().all(|it| !former.contains(it)));
                hosts.wait_for_nodes(1);
            }
        }
        host.orch(&["node", "drain", "host2"]).ok();
        host.orch(&["node", "update", "--availability", "active", "host2"]).ok();
        host.orch(&["scale", "--wait", "web=3"]).ok();
    });
    assert_eq!(answers.len(), updates + 1);
    // A POST that was on its way to that host cannot be repeated.
    host.under_load("GET", &[1, 1, 2].map(address), || {
        hosts.segment.cut(3).expect("it has a cable");
        until(2 * WAIT_TIMEOUT, "its containers are replaced", || hosts.running(2).len() == 3);
    });
}
