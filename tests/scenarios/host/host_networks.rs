//! orch in the networks and with the files that hosts really have.

use orch_tests::host::Host;
use orch_tests::machine::{NEIGHBOUR, Place};

const SLEEPER: &str = "image: busybox, init: true, command: sleep infinity";

fn address(host: &Host) -> String {
    host.container("a")["networks"]["default"]["ipv4"].as_str().expect("it has an address").to_owned()
}

#[test]
fn network_works_within_wider_routes_and_covers_no_address_of_the_host() {
    let host = Host::with_busybox();
    let with_subnet = |subnet: &str| {
        host.stack(&format!(
            "services: {{a: {{{SLEEPER}}}}}\nnetworks: {{default: {{ipam: {{config: [{{subnet: {subnet}}}]}}}}}}"
        ))
    };
    host.sh(
        Place::Host,
        &format!("for range in 10.0.0.0/8 172.16.0.0/12 192.168.0.0/16; do ip route add $range via {NEIGHBOUR}; done"),
    );
    host.stack(&format!("services: {{a: {{{SLEEPER}}}}}"));
    host.orch(&["up", "-d", "--wait"]).ok().says(&["lies within the route 10.0.0.0/8"]);
    host.down();
    with_subnet("172.20.0.0/24");
    host.orch(&["up", "-d", "--wait"]).ok().says(&["lies within the route 172.16.0.0/12"]);
    assert!(address(&host).starts_with("172.20.0."));
    host.sh(Place::Host, &format!("ip route add 172.20.0.0/25 via {NEIGHBOUR} table 52"));
    host.orch(&["system", "doctor"]).fails().prints(&["172.20.0.0/25 by", "of the network 172.20.0.0/24"]);
    host.down();
    with_subnet("198.51.100.0/25");
    host.orch(&["up", "-d"]).fails().says(&["the address 198.51.100.1"]);
}

#[test]
fn subnets_come_from_the_pools_of_the_host() {
    let host = Host::new();
    host.invoke(&["network", "create", "first"]).env("ORCH_ADDRESS_POOLS", "172.29.0.0/26:26,172.31.0.0/26").run().ok();
    host.load("busybox");
    host.stack(&format!("services: {{a: {{{SLEEPER}}}}}"));
    host.up();
    assert!(address(&host).starts_with("172.31.0."));
    host.orch(&["network", "create", "third"]).fails().says(&["172.29.0.0/26, 172.31.0.0/26", "ORCH_ADDRESS_POOLS"]);
}

#[test]
fn each_start_gets_the_name_servers_of_the_host() {
    let host = Host::with_busybox();
    host.stack(&format!("services: {{a: {{{SLEEPER}}}, b: {{{SLEEPER}, network_mode: host}}}}"));
    host.up();
    host.sh(Place::Host, "printf 'nameserver 192.0.2.53\\nsearch later.example\\n' >/run/resolv.conf");
    host.orch(&["restart", "-t", "0"]).ok();
    assert!(host.exec("a", "cat /etc/resolv.conf").contains("search later.example"));
    assert!(host.exec("b", "cat /etc/resolv.conf").contains("search later.example"));
}

#[test]
fn mount_follows_a_link_into_a_missing_folder_and_names_a_source_of_the_wrong_kind() {
    let host = Host::with_busybox();
    host.write("zone", "zone\n");
    host.write("folder/file", "file\n");
    host.write(
        "Dockerfile",
        "FROM busybox\nRUN ln -s ../usr/share/zoneinfo/Etc/UTC /etc/localtime && ln -s /srv/a/b /data && echo a >/conf",
    );
    let with = |mounts: &str| {
        host.stack(&format!("services: {{a: {{build: ., init: true, command: sleep infinity, volumes: [{mounts}]}}}}"))
    };
    with("'./zone:/etc/localtime:ro', './folder:/data/below'");
    host.up();
    assert_eq!(host.exec("a", "cat /usr/share/zoneinfo/Etc/UTC /srv/a/b/below/file"), "zone\nfile");
    with("'./missing:/conf'");
    host.orch(&["up", "-d"]).fails().says(&["/missing on /conf", "an empty folder, and the image a file"]);
    with("'./zone:/etc'");
    host.orch(&["up", "-d"]).fails().says(&["/zone on /etc", "the host has a file"]);
}

#[test]
fn container_that_cannot_start_again_fails_up_with_its_own_reason() {
    let host = Host::with_busybox();
    host.write("conf", "");
    host.stack(&format!("services: {{a: {{{SLEEPER}, restart: always, volumes: ['./conf:/etc/passwd']}}}}"));
    host.up();
    host.bash("rm conf; mkdir conf").run().ok();
    host.kill(host.process(&host.container("a")), nix::sys::signal::Signal::SIGKILL);
    host.becomes("a", "failed", |it| it["state"] == "failed");
    for up in [&["up", "-d"][..], &["up", "-d", "--wait"]] {
        host.orch(up).fails().says(&["/conf on /etc/passwd"]);
    }
    // A restart in between creates the folder again.
    host.bash("until rm -rf conf && : >conf; do :; done").run().ok();
    host.up();
}

#[test]
fn down_of_a_service_takes_no_tool_of_a_profile_for_the_sign_of_another_project() {
    let host = Host::with_busybox();
    let common = format!("name: shop\nservices:\n  db: {{{SLEEPER}}}\n  tool: {{{SLEEPER}, profiles: [tools]}}\n");
    host.write("main/compose.yaml", &format!("{common}  web: {{{SLEEPER}}}\n"));
    host.write("branch/compose.yaml", &common);
    let in_checkout = |name: &str, arguments: &[&str]| host.invoke(arguments).folder(&host.folder().join(name)).run();
    host.bash("for it in main branch; do git init -q $it; git -C $it remote add origin git@host:acme/shop; done")
        .run()
        .ok();
    in_checkout("main", &["up", "-d"]).ok();
    in_checkout("branch", &["down", "db"]).ok();
    assert_eq!(in_checkout("main", &["ps", "--format", "{{.Service}}"]).ok().lines(), ["web"]);
}

#[test]
fn down_spares_the_stack_of_another_project_with_the_same_name() {
    let host = Host::with_busybox();
    for (project, service) in [("shop", "db"), ("blog", "web"), ("moved", "db")] {
        host.write(
            &format!("{project}/docker/compose.yaml"),
            &format!("services: {{{service}: {{{SLEEPER}, volumes: ['data:/d']}}}}\nvolumes: {{data: }}"),
        );
    }
    let in_project = |project: &str, arguments: &[&str]| {
        host.invoke(arguments).folder(&host.folder().join(project).join("docker")).run()
    };
    in_project("shop", &["up", "-d"]).ok();
    in_project("blog", &["down", "-v"]).fails().says(&["stack docker stays", "shop/docker", "-p docker"]);
    in_project("shop", &["exec", "-T", "db", "true"]).ok();
    in_project("moved", &["down", "-v"]).ok().says(&["was last applied from"]);
    host.leaves_no_trace();
}

#[test]
fn failed_health_check_is_shown_when_another_service_waits_for_it() {
    let host = Host::with_busybox();
    host.stack(&format!(
        "services:
  a: {{{SLEEPER}, healthcheck: {{test: 'echo no route to it; false', interval: 100ms, retries: 1}}}}
  b: {{{SLEEPER}, depends_on: {{a: {{condition: service_healthy}}}}}}"
    ));
    host.orch(&["up", "-d"]).fails().says(&["no route to it"]);
}

#[test]
fn up_warns_of_a_port_on_an_ipv6_address_that_no_network_serves() {
    let host = Host::with_busybox();
    let up = |address: &str, networks: &str| {
        host.stack(&format!("services: {{web: {{{SLEEPER}, ports: ['[{address}]:8080:80']}}}}\n{networks}"));
        host.orch(&["up", "-d"]).ok().stderr
    };

    assert!(!up("::1", "").contains("enable_ipv6"));
    assert!(up("::", "").contains("service web refuses the clients of its port on ::"));
    assert!(!up("::", "networks: {default: {enable_ipv6: true}}").contains("enable_ipv6: true`"));
}
