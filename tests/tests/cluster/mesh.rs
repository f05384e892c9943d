//! Ports that every host publishes, for clients that use several hosts at once, such as external load balancers.

use std::net::SocketAddr;

use orch_tests::cluster::Hosts;
use orch_tests::host::Host;
use orch_tests::http;
use orch_tests::machine::Place;
use orch_tests::segment::address;
use orch_tests::wait::{WAIT_TIMEOUT, eventually, until};

const PAGE: &str = "
name: page
services:
  web:
    image: busybox
    init: true
    command: [sh, -c, 'mkdir /www; echo here >/www/index.html; exec httpd -f -p 80 -h /www']
    deploy: {placement: {constraints: ['node.id == NODE']}}
    ports: ['8080:80']
";

#[test]
fn client_may_reuse_one_source_port_for_several_hosts() {
    let hosts = Hosts::cluster(&["worker", "worker"]);
    hosts.load("busybox");
    hosts.host(1).stack(&PAGE.replace("NODE", &hosts.id(1)));
    hosts.host(1).up();
    // A client outside the cluster, like an external load balancer. The container sees its original address, so nothing else
    // distinguishes its connections through several hosts.
    let client = Host::new();
    hosts.segment.plug(&client, 4).expect("the client can be connected");
    let way = |host: u8| SocketAddr::new(address(host).into(), 8080);
    let pages = client.inside(Place::Host, || {
        let mut held: Vec<_> = (1..=3).map(|host| (way(host), http::connect_from(40_000, way(host)))).collect();
        let asked = held.iter_mut().rev().map(|(way, stream)| {
            let stream = stream.as_mut().map_err(|error| error.clone())?;
            http::get_on(stream, &way.to_string(), "/")
        });
        asked.collect::<Vec<_>>()
    });
    assert_eq!(pages, vec![Ok("here\n".to_owned()); 3]);
    // Recently closed connections do not block new ones from the same port.
    for host in [1, 2, 3, 3, 2, 1] {
        let again = || http::get_on(&mut http::connect_from(40_001, way(host))?, &way(host).to_string(), "/");
        assert_eq!(client.inside(Place::Host, again).as_deref(), Ok("here\n"), "through host {host}");
    }
    hosts.host(1).down();
}

#[test]
fn ports_are_free_on_every_node_when_down_returns() {
    let hosts = Hosts::cluster(&["worker"]);
    hosts.load("busybox");
    hosts.host(1).stack(
        "services: {web: {image: busybox, init: true, command: sleep infinity, ports: ['20000-20999:20000-20999']}}",
    );
    hosts.host(1).up();
    hosts.host(1).orch(&["down"]).ok();
    for number in [2, 1] {
        hosts
            .host(number)
            .inside(Place::Host, || std::net::TcpListener::bind("0.0.0.0:20999"))
            .expect("the port is free");
    }
}

#[test]
fn all_names_of_a_service_mean_its_own_in_a_copy_on_a_shared_network() {
    let hosts = Hosts::new(1);
    let host = hosts.host(1);
    host.orch(&["cluster", "init", "--advertise-addr", "192.0.2.1"]).ok();
    host.load("busybox");
    let file = "name: shop
networks: {default: {external: true, name: shared}}
services:
  db: &db
    image: busybox
    scale: 2
    init: true
    command: [sh, -c, 'echo $COMPOSE_PROJECT_NAME >/tmp/index.html; exec httpd -f -h /tmp']
    x-ready: {tcp: 80}";
    host.stack(file);
    host.orch(&["network", "create", "-d", "overlay", "shared"]).ok();
    host.up();
    host.orch(&["--copy", "a", "up", "-d", "--wait"]).ok();
    let script = "for name in db db.shop shop_db shop-a_db 1.db shop-db-1 shop-db-2 tasks.db tasks.db.shop tasks.shop_db; do wget -qO- $name; done";
    assert_eq!(host.orch(&["--copy", "a", "exec", "-T", "db", "sh", "-c", script]).ok().lines(), ["shop-a"; 10]);
    host.stack(&format!("{file}\n  cache: *db"));
    host.up();
    let asked = host.orch(&["--copy", "a", "exec", "-T", "db", "wget", "-qO-", "cache"]).fails();
    assert!(asked.stderr.contains("bad address"), "{}", asked.transcript());
}

#[test]
fn ports_of_a_one_off_and_local_networks_are_not_ignored_silently() {
    let hosts = Hosts::new(2);
    let host = hosts.host(1);
    host.orch(&["cluster", "init", "--advertise-addr", "192.0.2.1"]).ok();
    hosts.join(2, &hosts.token(&["worker"])).ok();
    hosts.wait_for_node_count(1, 2);
    host.load("busybox");
    host.stack(
        "services:
  web:
    image: busybox
    init: true
    command: httpd -f -h /etc
    ports: ['8080:80']
    deploy: {placement: {constraints: [node.hostname == host1]}}
networks: {default: {external: true, name: local}}",
    );
    host.orch(&["network", "create", "local"]).ok();
    host.orch(&["up", "-d"]).ok().says(&["network local connects only containers on the same node"]);
    host.orch(&["run", "--rm", "--service-ports", "web", "true"]).ok().says(&["port 8080 leads to service web"]);
    host.orch(&["run", "-d", "-p", "9090:80", "web"]).ok();
    until(WAIT_TIMEOUT, "the one-off answers", || host.page(Place::Host, address(1), 9090, "/hosts").is_ok());
}

#[test]
fn failed_update_of_a_target_port_leaves_the_published_port_open() {
    let hosts = Hosts::cluster(&["worker"]);
    let host = hosts.host(1);
    host.load("busybox");
    let file = |command: &str, port: u16| {
        let web = format!("image: busybox, init: true, scale: 2, ports: ['83:{port}'], x-ready: {{tcp: {port}}}");
        format!("{{name: shop, services: {{web: {{{web}, command: [sh, -c, '{command}']}}}}}}")
    };
    host.stack(&file("echo old >/tmp/index.html; exec httpd -f -h /tmp", 80));
    host.up();
    host.stack(&file("exit 1", 9000));
    host.orch(&["up", "-d", "--wait"]).fails();
    let script = "for host in 192.0.2.1 192.0.2.2; do wget -qO- $host:83; done";
    eventually(WAIT_TIMEOUT, "the former replica answers on both nodes", || {
        let asked = host.orch(&["container", "run", "--rm", "--network", "host", "busybox", "sh", "-c", script]);
        if asked.lines() == ["old"; 2] { Ok(()) } else { Err(asked.transcript()) }
    });
}
