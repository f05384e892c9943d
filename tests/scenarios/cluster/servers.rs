//! Servers that a laptop sets up, upgrades and loses, by a real sshd. They have no systemd; `tests/deploy/laptop` has machines with it.

use std::path::Path;

use orch_tests::guide;
use orch_tests::machine::Place;
use orch_tests::released;
use orch_tests::segment::address;
use orch_tests::servers::{INSTALLED, Servers};
use orch_tests::wait::{WAIT_TIMEOUT, print_note, until};

/// `node add` of these servers, with further arguments.
fn add(servers: &Servers, numbers: &[u8], options: &[&str]) -> orch_tests::output::Output {
    let logins: Vec<String> = numbers.iter().map(|number| Servers::login(*number)).collect();
    servers.laptop().orch(&[&["node", "add"], options, &Vec::from_iter(logins.iter().map(String::as_str))].concat())
}

fn roles(servers: &Servers) -> Vec<String> {
    let mut listed = servers
        .laptop()
        .orch(&["node", "ls", "--format", "{{.Hostname}} {{.Role}}"])
        .ok()
        .lines()
        .into_iter()
        .map(str::to_owned)
        .collect::<Vec<_>>();
    listed.sort();
    listed
}

#[test]
fn guide_of_servers_runs_as_shown_and_its_context_outlives_the_first_manager() {
    let servers = Servers::new(3);
    let laptop = servers.laptop();
    laptop.load("busybox");
    let project = servers.private_folder("shop");
    guide::run(laptop, "docs/guides/servers.md");

    let up = || laptop.invoke(&["up", "-d"]).folder(&project).run().ok();
    laptop.write("shop/notes.txt", "no step copies this");
    assert!(!up().stderr.contains("edits of the sources"));
    laptop.write("shop/index.html", "second");
    up().says(&["edits of the sources of web need `orch up --build`"]);

    // One replica, whose image and file the other managers fetch in case its node is lost.
    laptop.write("shop/httpd.conf", "# second");
    laptop.invoke(&["up", "-d", "--wait", "--build", "--scale", "web=1"]).folder(&project).run().ok();
    let ids = |number| servers.hosts.host(number).orch(&["image", "ls", "-q"]).ok().lines().len();
    until(WAIT_TIMEOUT, "all managers have both versions", || ids(2) >= 4 && ids(3) >= 4);

    servers.hosts.segment.cut(1).unwrap();
    laptop.orch(&["node", "ls"]).ok().says(&["does not answer for context prod; using the manager"]);
    until(WAIT_TIMEOUT, "the node is down", || laptop.orch(&["status"]).stdout.contains("node host1 is down"));
    let page = || laptop.orch(&["-p", "shop", "exec", "-T", "web", "cat", "/www/index.html", "/etc/httpd.conf"]).stdout;
    until(WAIT_TIMEOUT, "it runs on another node", || page() == "second# second");
    laptop.orch(&["cluster", "leave", "--force"]).fails().says(&["cannot reach"]);
    laptop.orch(&["cluster", "upgrade"]).fails().says(&["host1: the node is down", "nothing was changed"]);

    // The host begins a life of its own, and the context does not follow it.
    servers.hosts.host(1).orch(&["cluster", "leave", "--force"]).ok();
    servers.hosts.segment.reconnect(1).unwrap();
    laptop.orch(&["system", "prune", "-af"]).fails().says(&["has left the cluster of this context"]);

    // It stands for a new server at the former address.
    let refused = add(&servers, &[1], &[]).fails().says(&["a former node with its address"]).stderr;
    let hint = refused.split('`').find_map(|it| it.strip_prefix("orch node rm ")).expect("the hint is a command");
    laptop.orch(&["node", "rm", hint]).ok();
    add(&servers, &[1], &[]).ok().says(&["manager at", "context prod has 3 nodes"]);
}

#[test]
fn each_bad_host_gets_its_sentence_and_the_command_can_be_repeated() {
    let servers = Servers::new(4);
    let host = |number| servers.hosts.host(number);
    add(&servers, &[1, 2], &["--name", "prod", "--dry-run"]).ok().prints(&["make a new cluster", "join as manager"]);
    assert!(!host(1).path(INSTALLED).exists() && !servers.laptop().folder().join(".config").exists());

    let close = |rule: &str| {
        format!(
            "nft 'add table inet fw; add chain inet fw in {{ type filter hook input priority 0; }}; add rule inet fw in {rule}'"
        )
    };
    host(2).sh(Place::Host, &close("tcp dport 7373 drop"));
    host(3).sh(Place::Host, "printf '#!/bin/sh\\n[ $1 = -m ] && echo riscv64 || echo Linux\\n' >/usr/local/bin/uname; chmod +x /usr/local/bin/uname");
    host(4).orch(&["cluster", "init", "--advertise-addr", &address(4).to_string()]).ok();
    let failed = add(&servers, &[9, 1, 2, 3, 4], &["--name", "prod"]).fails();
    failed.says(&[
        &format!("{}: ssh cannot reach it", address(9)),
        &format!("the managers cannot reach TCP port 7373 of {}", address(2)),
        &format!("{}: its architecture is riscv64", address(3)),
        &format!("{}: it is a node of another cluster", address(4)),
        "has no systemd",
        "4 of 5 hosts could not be added",
    ]);
    assert!(!host(3).path(INSTALLED).exists() && !host(4).path(INSTALLED).exists());
    assert_eq!(roles(&servers), ["host1 manager", "host2 worker"]);

    host(2).sh(Place::Host, "nft delete table inet fw");
    host(3).sh(Place::Host, &format!("rm /usr/local/bin/uname; {}", close("meta l4proto udp drop")));
    add(&servers, &[1, 2, 3], &[]).fails().says(&["do not reach host3", "UDP", "orch changes no firewall"]);
    assert_eq!(roles(&servers), ["host1 manager", "host2 manager", "host3 manager"]);
    assert!(!host(1).folder().join(".orch-upload").exists());

    servers.laptop().orch(&["node", "rm", "host3"]).fails().says(&["cluster leave", "--host ssh://"]);
    servers.laptop().orch(&["--host", &format!("ssh://{}", Servers::login(3)), "cluster", "leave"]).ok();
    assert_eq!(roles(&servers), ["host1 manager", "host2 manager"]);
    servers.laptop().orch(&["status"]).fails().prints(&["needs both of its 2 managers"]);
}

/// Each request resolves a name, and fails if that takes as long as a lost query would.
const RESOLVING: &str = "
name: shop
services:
  db: {image: busybox, init: true, command: 'httpd -f -h /etc', deploy: {replicas: 3}}
  web:
    image: busybox
    init: true
    command: [sh, -c, 'while :; do if wget -qO/dev/null http://db/passwd; then echo ok; else echo failed; fi; usleep 20000; done']
    dns_opt: [attempts:1, timeout:30]
    depends_on: [db]
    deploy: {mode: global}
";

#[test]
fn upgrade_from_the_latest_release_fails_no_request() {
    let servers = Servers::new(3);
    let (hosts, laptop) = (&servers.hosts, servers.laptop());
    let former = released::binary(released::LATEST).unwrap_or_else(orch_tests::binary::binary);
    servers.install(&former);
    for number in 1..=3 {
        hosts.host(number).set_program(Some(Path::new(INSTALLED)));
        hosts.host(number).start_agent();
    }
    hosts.init();
    [2, 3].into_iter().for_each(|number| drop(hosts.join(number, &hosts.token(&["manager"])).ok()));
    hosts.wait_for_voter_count(3);
    hosts.host(1).load("busybox");
    hosts.host(1).stack(RESOLVING);
    hosts.host(1).up();
    let counts = || {
        let log = hosts.host(1).orch(&["logs", "web"]).ok().stdout;
        (log.matches("| ok").count(), log.matches("failed").count())
    };
    until(WAIT_TIMEOUT, "requests succeed", || counts().0 > 30);
    let before = counts();
    let running = [1, 2, 3].map(|number| hosts.running(number));

    laptop.orch(&["context", "create", "prod", "--host", &format!("ssh://{}", Servers::login(1))]).ok();
    laptop.orch(&["context", "use", "prod"]).ok();
    guide::run(laptop, "docs/guides/upgrade.md");

    let after = counts();
    print_note(&format!("requests in the upgrade: {}, failed: {}", after.0 - before.0, after.1 - before.1));
    assert!(after.0 > before.0 && after.1 == before.1, "{before:?} {after:?}");
    assert_eq!([1, 2, 3].map(|number| hosts.running(number)), running);
    let kept = hosts.host(2).data().join("before-upgrade");
    let [key, backup] = ["key", "state.backup"].map(|name| kept.join(name).display().to_string());
    let new = orch_tests::host::Host::new();
    new.orch(&["cluster", "restore", "--dry-run", "--key", &key, &backup]).ok().prints(&["the state returns to"]);
}

#[test]
fn guide_of_access_runs_as_shown() {
    let servers = Servers::new(1);
    servers.hosts.host(1).load("busybox");
    add(&servers, &[1], &["--name", "prod"]).ok();
    guide::run(servers.laptop(), "docs/guides/access.md");
}

#[test]
fn guide_of_maintenance_runs_as_shown_and_a_drain_without_it_says_what_it_waits_for() {
    let hosts = orch_tests::cluster::Hosts::managers(3);
    hosts.load("busybox");
    let host = hosts.host(1);
    guide::run(host, "docs/guides/maintenance.md");

    host.up();
    let server = host.container("db")["hostname"].as_str().unwrap().to_owned();
    let drain = host.start(&["node", "drain", &server]);
    drain.says("because its replacement cannot start");
    host.orch(&["volume", "mv", "shop_data", if server == "host1" { "host2" } else { "host1" }]).ok();
    drain.exits_within(WAIT_TIMEOUT).ok();
}

#[test]
fn user_by_ssh_reaches_the_agent_of_root_or_learns_of_the_group() {
    let servers = Servers::new(1);
    let server = servers.hosts.host(1);
    let laptop = servers.laptop();
    servers.add_user(1, "ann");
    add(&servers, &[1], &["--name", "prod"]).ok();
    let sharing = "ControlMaster auto\\nControlPath /run/ssh-%%C\\nControlPersist 10m\\n";
    let login = format!("ann@{}", address(1));
    laptop.bash(&format!("printf '{sharing}' >>.ssh/config; ssh {login} true >/dev/null 2>&1")).run().ok();
    let list = || laptop.orch(&["--host", &format!("ssh://{login}"), "node", "ls"]);
    list().fails().says(&["members of the group `orch`"]);

    // The shared connection lacks the new group.
    server.sh(Place::Host, "sed 's/^orch:.*/&ann/' /run/group >/run/new; cat /run/new >/run/group");
    list().ok().prints(&[&address(1).to_string()]);
    assert_eq!(server.agents().len(), 1);
}
