//! Volumes on the nodes of a cluster, and what moves between nodes.

use nix::sys::signal::Signal;
use orch_tests::backup::PASSPHRASE;
use orch_tests::cluster::Hosts;
use orch_tests::host::Host;
use orch_tests::released;
use orch_tests::wait::{WAIT_TIMEOUT, eventually, until};
use serde_json::Value;

/// A service with data on the second host.
const DATABASE: &str = "
name: v
services:
  db:
    image: busybox
    init: true
    command: [sleep, infinity]
    volumes: ['d:/data']
    deploy: {placement: {constraints: ['node.labels.data == yes']}, update_config: {monitor: 200ms}}
volumes: {d: {}}
";

/// A cluster whose second host runs [`DATABASE`].
fn with_database(workers: usize) -> Hosts {
    let hosts = Hosts::cluster(&vec!["worker"; workers]);
    hosts.load("busybox");
    label(&hosts, "host2", "yes");
    hosts.host(1).stack(DATABASE);
    hosts.host(1).up();
    hosts
}

fn label(hosts: &Hosts, node: &str, value: &str) {
    hosts.host(1).orch(&["node", "update", "--label-add", &format!("data={value}"), node]).ok();
}

fn volumes(host: &Host) -> Vec<(String, String)> {
    let listed = host.orch(&["volume", "ls", "--format", "json"]).ok().json_lines();
    let text = |volume: &Value, key: &str| volume[key].as_str().unwrap_or_default().to_owned();
    listed.iter().map(|volume| (text(volume, "name"), text(volume, "node"))).collect()
}

#[test]
fn move_refuses_a_debug_shell_and_keeps_the_owner_of_a_new_volume() {
    let hosts = Hosts::cluster(&["worker"]);
    hosts.load("busybox");
    label(&hosts, "host2", "yes");
    let host = hosts.host(1);
    host.stack(&DATABASE.replace("init: true", "init: true\n    user: '1000'"));
    host.up();
    label(&hosts, "host1", "yes");
    host.orch(&["stop"]).ok();
    let shell = host.start(&["debug", "db", "sh", "-c", "echo open; sleep infinity"]);
    shell.prints("open");
    host.orch(&["volume", "mv", "v_d", "host1"])
        .fails()
        .says(&["the debug shell v-db-1-debug-", "end the debug shell"]);
    shell.signal(Signal::SIGKILL);
    until(WAIT_TIMEOUT, "the stand-in is gone", || {
        !host.orch(&["volume", "inspect", "v_d"]).ok().stdout.contains("-debug-")
    });
    host.orch(&["volume", "mv", "v_d", "host1"]).ok();
    host.up();
    assert_eq!(host.exec("db", "stat -c '%u:%g %a' /data"), "1000:0 775");
}

#[test]
fn docker_volume_rm_keeps_the_data_of_another_node() {
    let hosts = with_database(1);
    let host = hosts.host(1);
    let remove =
        |options: &[&str]| host.invoke(&[&["volume", "rm"], options, &["v_d"]].concat()).called("docker").run();
    host.exec("db", "echo kept >/data/file");
    remove(&[]).code(1);
    host.orch(&["rm", "-sf", "db"]).ok();
    let stays = ["the data of volume v_d stays on host2; `orch volume rm v_d` removes it"];
    remove(&[]).code(1).says(&stays);
    remove(&["-f"]).ok().says(&stays);
    host.up();
    assert_eq!(host.exec("db", "cat /data/file"), "kept");
    host.down();
    remove(&["-f"]).ok().says(&stays);
    assert_eq!(volumes(host), [("v_d".to_owned(), "host2".to_owned())]);
    host.orch(&["volume", "rm", "v_d"]).ok();
    assert!(!hosts.host(2).data().join("engine/volumes/v_d").exists());
    assert_eq!(remove(&["-f"]).ok().stderr, "");
}

#[test]
fn volumes_of_all_nodes_are_listed_and_removed_there() {
    let hosts = with_database(1);
    let host = hosts.host(1);
    assert_eq!(volumes(host), [("v_d".to_owned(), "host2".to_owned())]);
    host.orch(&["volume", "ls"]).ok().prints(&["NODE", "host2"]);
    let shown = host.orch(&["volume", "inspect", "v_d"]).ok().json();
    assert_eq!((&shown[0]["node"], &shown[0]["used_by"][0]), (&"host2".into(), &"v-db-1".into()), "{shown}");
    host.orch(&["volume", "rm", "v_d"]).fails().says(&["v_d is in use by container v-db-1 on host2"]);
    host.down();
    let data = hosts.host(2).data().join("engine/volumes/v_d");
    assert!(data.is_dir(), "`down` keeps volumes");
    host.orch(&["volume", "rm", "--node", "host1", "v_d"]).fails().says(&["host1 has no volume v_d"]);
    host.orch(&["volume", "rm", "--node", "host2", "v_d"]).ok();
    assert!(!data.exists(), "the volume is still there");
    host.orch(&["volume", "inspect", "v_d"]).fails().says(&["no such volume: v_d"]);
    hosts.segment.cut(2).expect("the port has a cable");
    host.orch(&["volume", "ls"]).ok().says(&["the volumes of host2 are missing here"]);
}

#[test]
fn archive_of_a_volume_fills_another_one_on_any_node() {
    let hosts = with_database(1);
    let host = hosts.host(1);
    host.exec("db", "cd /data; echo hello >f; ln f g; chown 7:8 f; chmod 4711 f; chmod 1777 .; truncate -s 100M hole");
    host.orch(&["volume", "export", "-o", "v.tar", "v_d"]).ok().says(&["v-db-1 uses volume v_d"]);
    let length = std::fs::metadata(host.folder().join("v.tar")).expect("the archive exists").len();
    assert!(length < 1 << 20, "the hole is in the archive: {length} bytes");
    host.orch(&["volume", "import", "copy", "v.tar"]).ok();
    host.orch(&["volume", "import", "copy", "v.tar"]).fails().says(&["copy has files already", "--force"]);
    host.orch(&["volume", "import", "--force", "copy", "v.tar"]).ok();
    host.orch(&["volume", "import", "--force", "v_d", "v.tar"]).fails().says(&["in use by container v-db-1"]);
    let list = "cd /data; stat -c '%n %u:%g %a %h %s' . f g hole; cat g; du -k hole | cut -f1";
    let listed = host.orch(&["container", "run", "--rm", "-v", "copy:/data", "busybox", "sh", "-c", list]).ok();
    let wanted = [". 0:0 1777 2 ", "f 7:8 4711 2 6", "g 7:8 4711 2 6", "hole 0:0 644 1 104857600", "hello", "0"];
    for (line, wanted) in listed.lines().iter().zip(wanted) {
        assert!(line.starts_with(wanted), "{line:?} instead of {wanted:?}");
    }
    assert_eq!(listed.lines().len(), wanted.len());
}

#[test]
fn volume_moves_with_its_service() {
    let hosts = with_database(2);
    let host = hosts.host(1);
    host.exec("db", "echo precious >/data/file");
    let there = |number: usize| hosts.host(number).data().join("engine/volumes/v_d/data/file").exists();
    host.orch(&["volume", "mv", "v_d", "host3"]).fails().says(&["host3 cannot run service db", "node.labels.data"]);
    label(&hosts, "host3", "yes");
    host.orch(&["volume", "mv", "v_d", "host3"]).ok().says(&["both copies are equal"]);
    assert_eq!(host.exec("db", "cat /data/file").trim(), "precious");
    assert_eq!(volumes(host), [("v_d".to_owned(), "host3".to_owned())]);
    assert_eq!((there(2), there(3)), (false, true));
}

/// Waits until the service runs on this host with its data, and no other host has a copy.
fn has_moved(host: &Host, to: &str, after: &str) {
    eventually(2 * WAIT_TIMEOUT, &format!("the service runs on {to} after {after}"), || {
        let (found, read) = (volumes(host), host.orch(&["-p", "v", "exec", "-T", "db", "cat", "/data/file"]));
        let is_there = found == [("v_d".to_owned(), to.to_owned())] && read.text().trim() == "precious";
        if is_there { Ok(()) } else { Err(format!("{found:?} {}", read.transcript())) }
    });
}

#[test]
fn move_of_a_volume_ends_without_the_processes_that_began_it() {
    let hosts = Hosts::cluster(&["manager", "manager", "worker", "worker"]);
    hosts.load("busybox");
    for node in ["host4", "host5"] {
        label(&hosts, node, "yes");
    }
    let host = hosts.host(1);
    host.stack(DATABASE);
    host.up();
    host.exec("db", "echo precious >/data/file; dd if=/dev/urandom of=/data/rest bs=1M count=64 2>/dev/null");
    let mut from = volumes(host).pop().expect("it has a node").1;
    for killed in ["the command", "the leader", "the agent of the new node", "the agent of the former node"] {
        let to = if from == "host4" { "host5" } else { "host4" };
        let number = |name: &str| name.trim_start_matches("host").parse::<usize>().expect("a number");
        let leader = hosts.leader(1);
        // The command runs where nothing else is killed.
        let asked = hosts.host(if leader == 1 { 2 } else { 1 });
        let moving = asked.start(&["volume", "mv", "v_d", to]);
        moving.says("moving v_d");
        let victim = match killed {
            "the leader" => Some(leader),
            "the agent of the new node" => Some(number(to)),
            "the agent of the former node" => Some(number(&from)),
            _ => None,
        };
        if let Some(number) = victim {
            hosts.host(number).kill_agent();
            hosts.host(number).start_agent();
        }
        moving.signal(Signal::SIGKILL);
        drop(moving);
        has_moved(asked, to, &format!("the end of {killed}"));
        from = to.to_owned();
    }
    // A node that is gone takes no data: the service starts again where it is.
    let to = if from == "host4" { "host5" } else { "host4" };
    hosts.segment.cut(to.trim_start_matches("host").parse().expect("a number")).expect("the port has a cable");
    let moving = host.start(&["volume", "mv", "v_d", to]).exits_within(3 * WAIT_TIMEOUT);
    moving.fails().says(&[&format!("the data of v_d stays on {from}")]);
    host.becomes("db", "running where its data is", |task| task["state"] == "running");
    assert_eq!(host.exec("db", "cat /data/file").trim(), "precious");
}

#[test]
fn data_of_a_host_that_joins_again_is_given_back_to_its_service() {
    let hosts = with_database(1);
    let host = hosts.host(1);
    host.exec("db", "echo precious >/data/file");
    host.orch(&["node", "rm", "host2"]).fails().says(&["only copy of volume v_d", "with an empty volume"]);
    hosts.segment.cut(2).expect("the port has a cable");
    label(&hosts, "host1", "yes");
    eventually(WAIT_TIMEOUT, "the node is down", || {
        let state = hosts.states(1);
        if state["host2"] == "down" { Ok(()) } else { Err(format!("{state:?}")) }
    });
    host.orch(&["node", "rm", "--force", "host2"]).ok().says(&["volume v_d was on host2"]);
    let own = hosts.id(1);
    host.becomes("db", "running with an empty volume", |task| task["node"] == *own && task["state"] == "running");
    hosts.segment.reconnect(2).expect("the port has a cable");
    hosts.host(2).orch(&["cluster", "leave", "--force"]).ok();
    hosts.join(2, &hosts.token(&["worker"])).ok();
    hosts.wait_for_nodes(1);
    label(&hosts, "host2", "yes");
    host.orch(&["service", "explain", "db"]).ok().says(&["host2 has another volume v_d", "orch volume pin v_d host2"]);
    host.orch(&["volume", "pin", "v_d", "host2"]).ok().says(&["orch volume rm --node host1 v_d"]);
    assert_eq!(host.exec("db", "cat /data/file").trim(), "precious");
    host.orch(&["volume", "rm", "--node", "host1", "v_d"]).ok();
    assert_eq!(volumes(host), [("v_d".to_owned(), "host2".to_owned())]);
}

#[test]
fn up_fails_for_a_service_whose_volumes_are_on_two_nodes() {
    let hosts = with_database(1);
    let host = hosts.host(1);
    let other = "other: {image: busybox, init: true, command: sleep infinity, volumes: ['e:/e'], deploy: {placement: {constraints: [node.hostname == host1]}}}";
    let both = "both: {image: busybox, init: true, command: sleep infinity, volumes: ['d:/d', 'e:/e']}";
    host.stack(&format!("name: v\nvolumes: {{d: {{}}, e: {{}}}}\nservices: {{{other}}}"));
    host.up();
    host.stack(&format!("name: v\nvolumes: {{d: {{}}, e: {{}}}}\nservices: {{{other}, {both}}}"));
    // The orphan `db` still has the volume `d`.
    let up = host.invoke(&["up", "--wait"]).env("COMPOSE_IGNORE_ORPHANS", "1").run();
    up.fails().says(&["cannot start", "volume v_d is on host2 and volume v_e on host1"]);
}

#[test]
fn drain_says_beforehand_what_moves_and_what_waits() {
    const MOVES: &str = "
name: m
services:
  app: {image: busybox, init: true, command: [sleep, infinity], deploy: {placement: {constraints: ['node.role == worker']}}}
  done: {image: busybox, command: 'true', deploy: {mode: global-job}}
";
    let hosts = with_database(2);
    let host = hosts.host(1);
    hosts.host(1).orch(&["node", "update", "--availability", "pause", "host3"]).ok();
    host.write("m.yaml", MOVES);
    host.orch(&["-f", "m.yaml", "up", "-d", "--wait"]).ok();
    hosts.host(1).orch(&["node", "update", "--availability", "active", "host3"]).ok();
    let plan = host.orch(&["node", "drain", "--plan", "host2"]).ok();
    assert!(!plan.stdout.contains("m-done"), "{}", plan.stdout);
    plan.prints(&["m-app-1", "moves to host3", "v-db-1", "stops and waits: only host2 has volume v_d"]);
    assert_eq!(host.container("db")["state"], "running", "a dry run changes nothing");
    host.orch(&["node", "drain", "host2"]).ok().says(&["warning: v-db-1 stops and waits", "orch volume mv v_d"]);
}

#[test]
fn prune_cleans_all_nodes_and_names_those_that_do_not_answer() {
    let hosts = with_database(1);
    let host = hosts.host(1);
    host.down();
    hosts.host(2).orch(&["container", "run", "--name", "old", "busybox", "true"]).ok();
    let pruned = host.orch(&["system", "prune", "--all-nodes", "--all-volumes", "-a", "-f"]).ok();
    pruned.prints(&["host1: ", "host2: ", " reclaimed"]).says(&["on 2 nodes"]);
    assert_eq!(volumes(host), []);
    let left = hosts.host(2).orch(&["container", "ls", "-a", "-q"]).ok();
    assert_eq!(left.text(), "");
    hosts.segment.cut(2).expect("the port has a cable");
    host.orch(&["system", "prune", "--all-nodes", "-f"]).fails().prints(&["host2: not cleaned"]);
}

#[test]
fn rebalancing_fills_a_new_node_and_serves_all_the_time() {
    const WEB: &str = "
name: web
services:
  app:
    image: busybox
    init: true
    command: [sh, -c, 'mkdir /www; echo page >/www/index.html; exec httpd -f -p 80 -h /www']
    ports: ['8080:80']
    healthcheck: {test: [CMD, wget, -q, -O, /dev/null, 'http://127.0.0.1/'], interval: 1s, start_interval: 100ms, start_period: 5s}
    deploy: {replicas: 4}
";
    let hosts = Hosts::cluster(&["worker", "worker"]);
    hosts.load("busybox");
    let host = hosts.host(1);
    host.orch(&["node", "drain", "host3"]).ok();
    host.stack(WEB);
    host.up();
    host.orch(&["node", "update", "--availability", "active", "host3"]).ok();
    let planned = host.orch(&["--dry-run", "cluster", "rebalance"]).ok();
    assert_eq!(planned.lines().len(), 1, "{}", planned.text());
    let (moved, answers) = hosts.with_requests(2, || host.orch(&["cluster", "rebalance"]).ok());
    moved.prints(&["-> host3"]).says(&["1 task moved"]);
    for pages in answers {
        assert!(pages.keys().all(|page| page.as_deref() == Ok("page\n")), "{pages:?}");
    }
    host.orch(&["cluster", "rebalance"]).ok().says(&["distributed evenly"]);
}

#[test]
fn rebalancing_does_not_wait_for_a_container_that_cannot_get_ready() {
    let hosts = Hosts::cluster(&["worker"]);
    hosts.load("busybox");
    let host = hosts.host(1);
    host.orch(&["node", "drain", "host2"]).ok();
    host.stack(
        "name: web
services:
  db: {image: busybox, init: true, command: [sleep, infinity], volumes: ['data:/data']}
  app:
    image: busybox
    init: true
    command: [sleep, infinity]
    environment: {NODE: '{{.Node.Hostname}}'}
    healthcheck: {test: 'test $$NODE = host1', interval: 200ms, retries: 2}
    depends_on: [db]
    deploy: {replicas: 2}
volumes: {data: }",
    );
    host.up();
    host.orch(&["node", "update", "--availability", "active", "host2"]).ok();
    host.orch(&["container", "stop", "web-db-1"]).ok();
    assert_eq!(host.orch(&["cluster", "rebalance"]).ok().text(), "", "a new container would wait for db");
    host.up();
    let before = hosts.running(1);
    host.orch(&["cluster", "rebalance"]).fails().says(&["has not moved to host2", "unhealthy"]);
    assert_eq!(hosts.running(1), before);
}

#[test]
fn restore_of_a_backup_from_before_a_move_follows_the_data() {
    let hosts = with_database(2);
    let host = hosts.host(1);
    host.exec("db", "echo precious >/data/file");
    label(&hosts, "host3", "yes");
    let backup = host.folder().join("before.age");
    host.back_up(&backup);
    host.orch(&["volume", "mv", "v_d", "host3"]).ok();
    host.restore(&backup, PASSPHRASE, &["--dry-run"]).ok().prints(&["no copy of a volume is touched"]);
    host.restore(&backup, PASSPHRASE, &["--force"]).ok();
    has_moved(host, "host3", "the restore");
}

#[test]
fn move_to_a_node_that_vanishes_is_given_up_and_a_pin_during_it_keeps_all_copies() {
    let hosts = with_database(2);
    let host = hosts.host(1);
    host.exec("db", "echo old >/data/file");
    host.orch(&["volume", "export", "-o", "old.tar", "v_d"]).ok();
    host.orch(&["volume", "import", "--node", "host1", "v_d", "old.tar"]).ok();
    host.exec("db", "echo precious >/data/file");
    ["host1", "host3"].iter().for_each(|node| label(&hosts, node, "yes"));
    let read = || host.orch(&["exec", "-T", "db", "cat", "/data/file"]).text().to_owned();
    let agent = hosts.host(3).agent().expect("it answers");
    let begin_move = || {
        hosts.wait_for_nodes(1);
        // The node still counts as ready, and answers no call.
        hosts.host(3).signal(agent, Signal::SIGSTOP);
        let moving = host.start(&["volume", "mv", "v_d", "host3"]);
        moving.says("moving v_d");
        moving
    };
    begin_move().exits_within(2 * WAIT_TIMEOUT).fails().says(&["host3", "stays on host2"]);
    eventually(WAIT_TIMEOUT, "the service runs again", || {
        Some(read()).filter(|it| it != "precious").map_or(Ok(()), Err)
    });
    hosts.host(3).signal(agent, Signal::SIGCONT);

    let moving = begin_move();
    host.orch(&["volume", "pin", "v_d", "host1"]).ok().says(&["the copy on host2 stays"]);
    moving.exits_within(WAIT_TIMEOUT).fails();
    hosts.host(3).signal(agent, Signal::SIGCONT);
    assert_eq!(read(), "old");
    eventually(WAIT_TIMEOUT, "the former copy is set aside", || {
        let shown = host.orch(&["volume", "inspect", "--node", "host2", "v_d"]).ok().json();
        if shown[0]["stamp"]["phase"] == "aside" { Ok(()) } else { Err(shown.to_string()) }
    });
    host.orch(&["system", "prune", "-af", "--all-volumes", "--all-nodes"]);
    host.orch(&["volume", "pin", "v_d", "host2"]).ok();
    assert_eq!(read(), "precious");
}

#[test]
fn move_names_anonymous_volumes_keeps_a_tmpfs_and_refuses_a_folder_of_the_host() {
    let hosts = with_database(1);
    let host = hosts.host(1);
    let with = |options: &str| {
        DATABASE
            .replace("'d:/data'", "'d:/data', 'o:/o', /anon")
            .replace("{d: {}}", &format!("{{d: {{}}, o: {{driver_opts: {{{options}}}}}}}"))
    };
    host.stack(&with("type: tmpfs, device: tmpfs, o: size=1m"));
    host.up();
    label(&hosts, "host1", "yes");
    host.orch(&["volume", "mv", "v_d", "host1"]).ok().says(&["anonymous volume", "of v-db-1", "does not move"]);
    assert!(host.exec("db", "grep ' /o ' /proc/mounts").contains("size=1024k"));
    host.orch(&["down", "-v", "-t", "0"]).ok();
    host.stack(&with("type: none, device: /tmp, o: bind"));
    host.up();
    let other = if volumes(host).contains(&("v_d".to_owned(), "host1".to_owned())) { "host2" } else { "host1" };
    host.orch(&["volume", "mv", "v_d", other]).fails().says(&["v_o cannot be moved", "/tmp", "orch volume pin"]);
    host.orch(&["volume", "export", "-o", "o.tar", "v_o"]).fails().says(&["is the folder /tmp"]);
    host.orch(&["volume", "import", "v_o", "stack.yaml"]).fails().says(&["is the folder /tmp"]);
}

#[test]
fn calls_to_a_node_end_when_it_is_down() {
    let hosts = with_database(1);
    let host = hosts.host(1);
    let shell = host.start(&["exec", "-T", "db", "sh", "-c", "echo inside; sleep 600"]);
    shell.prints("inside");
    // Its kernel still acknowledges every packet.
    let agent = hosts.host(2).agent().expect("it answers");
    hosts.host(2).signal(agent, Signal::SIGSTOP);
    let export = host.start(&["volume", "export", "--node", "host2", "-o", "v.tar", "v_d"]);
    shell.exits_within(2 * WAIT_TIMEOUT).fails();
    export.exits_within(2 * WAIT_TIMEOUT).fails();
    assert!(!host.folder().join("v.tar").exists());
    hosts.host(2).signal(agent, Signal::SIGCONT);
}

#[test]
fn former_copy_outlives_the_stop_of_a_service_that_was_never_ready() {
    let hosts = with_database(1);
    let host = hosts.host(1);
    let checked = "    healthcheck: {test: 'test ! -e /data/sick', interval: 200ms, retries: 1000, start_period: 1h, start_interval: 200ms}\n";
    host.stack(&DATABASE.replace("    init: true\n", &format!("    init: true\n{checked}")));
    host.up();
    host.exec("db", "touch /data/sick; echo precious >/data/file");
    label(&hosts, "host1", "yes");
    host.orch(&["volume", "mv", "--wait-timeout", "3", "v_d", "host1"]).code(124);
    eventually(WAIT_TIMEOUT, "the service spoils its data", || {
        let written = host.orch(&["exec", "-T", "db", "sh", "-c", "echo spoilt >/data/file"]);
        if written.code == 0 { Ok(()) } else { Err(written.transcript()) }
    });
    host.orch(&["stop", "-t", "0"]).ok();
    host.orch(&["volume", "mv", "v_d", "host2"]).fails().says(&["orch volume pin v_d host2"]);
    host.orch(&["volume", "pin", "v_d", "host2"]).ok();
    let data = hosts.host(2).data().join("engine/volumes/v_d/data/file");
    assert_eq!(std::fs::read_to_string(data).expect("the copy is there"), "precious\n");
}

#[test]
fn anonymous_volume_of_an_image_is_named_before_a_label_a_role_or_the_file_moves_its_task() {
    let hosts = Hosts::cluster(&["worker", "worker"]);
    hosts.load("busybox");
    let host = hosts.host(1);
    host.orch(&["node", "update", "--availability", "pause", "host3"]).ok();
    host.write("Dockerfile", "FROM busybox\nVOLUME /var/lib/db\n");
    host.orch(&["image", "build", "-t", "db", "."]).ok();
    let on = |constraint: &str| {
        let rest = format!("deploy: {{placement: {{constraints: ['{constraint}']}}}}");
        host.stack(&format!("name: v\nservices:\n  db: {{image: db, init: true, command: [sleep, infinity], {rest}}}"));
        host.orch(&["up", "-d", "--wait"]).ok()
    };
    label(&hosts, "host2", "yes");
    on("node.labels.data == yes");
    let harmless = host.orch(&["node", "update", "--label-add", "data=yes", "host1"]).ok();
    assert!(!harmless.stderr.contains("anonymous"), "{}", harmless.stderr);
    let named = ["anonymous volume", "of v-db-1", "does not move"];
    host.orch(&["node", "update", "--label-rm", "data", "host2"]).ok().says(&named);
    host.up();
    on("node.role == worker").says(&["the anonymous volume at /var/lib/db does not move"]);
    host.orch(&["node", "update", "--availability", "active", "host3"]).ok();
    host.orch(&["node", "promote", "host2"]).ok().says(&named);
}

#[test]
fn change_to_global_mode_that_cannot_keep_a_container_names_the_way_out() {
    let hosts = with_database(1);
    let host = hosts.host(1);
    host.exec("db", "echo precious >/data/file");
    label(&hosts, "host1", "yes");
    host.stack(&DATABASE.replace("deploy: {", "deploy: {mode: global, "));
    host.orch(&["up", "-d"]).fails().says(&["a change to `mode: global`", "orch rm -s"]);
    host.orch(&["rm", "-sf", "db"]).ok();
    host.orch(&["up", "-d", "--wait"]).ok().says(&["only on host2 does volume v_d have its data"]);
    assert_eq!(host.orch(&["exec", "-T", "--index", "2", "db", "cat", "/data/file"]).ok().text().trim(), "precious");
}

#[test]
fn move_runs_no_finished_task_again_but_a_start_does() {
    let hosts = with_database(1);
    let host = hosts.host(1);
    let once = |name: &str, rest: &str| {
        format!(
            "  {name}: {{image: busybox, command: [sh, -c, 'echo {name} >>/data/runs'], volumes: ['d:/data'], {rest}}}\n"
        )
    };
    let job = "deploy: {mode: replicated-job}";
    let services =
        once("seed", job) + &once("plain", "restart: 'no'") + &once("yearly", &format!("{job}, x-schedule: '@yearly'"));
    let waits = "    depends_on: {seed: {condition: service_completed_successfully}}\n";
    host.stack(&DATABASE.replace("volumes: {d: {}}", &format!("{waits}{services}volumes: {{d: {{}}}}")));
    host.orch(&["up", "-d"]).ok();
    host.orch(&["job", "run", "yearly"]).ok();
    host.becomes("plain", "it has exited", |row| row["state"] == "exited");
    let runs = || host.exec("db", "sort /data/runs | xargs").trim().to_owned();
    label(&hosts, "host1", "yes");
    for node in ["host1", "host2", "host1"] {
        host.orch(&["volume", "mv", "v_d", node]).ok();
        assert_eq!(runs(), "plain seed yearly", "on {node}");
        assert_eq!(volumes(host), [("v_d".to_owned(), node.to_owned())]);
    }
    assert_eq!(host.container("seed")["state"], "exited");
    host.orch(&["logs"]).ok();
    host.orch(&["start", "plain"]).ok();
    host.orch(&["job", "run", "yearly"]).ok();
    eventually(WAIT_TIMEOUT, "both have run again", || {
        Some(runs()).filter(|runs| runs != "plain plain seed yearly yearly").map_or(Ok(()), Err)
    });
    host.orch(&["down", "-v", "-t", "0"]).ok();
    assert_eq!(volumes(host), []);
}

#[test]
fn commands_that_wait_for_the_node_of_a_volume_name_the_ways_out_and_do_not_block_them() {
    let hosts = with_database(1);
    let host = hosts.host(1);
    host.down();
    label(&hosts, "host1", "yes");
    hosts.host(2).lose_power();
    eventually(WAIT_TIMEOUT, "host2 is down", || {
        Some(hosts.states(1)).filter(|it| it["host2"] != "down").map_or(Ok(()), |it| Err(format!("{it:?}")))
    });
    let run = host.start(&["run", "--rm", "db", "true"]);
    run.says("orch volume pin --empty v_d");
    run.signal(Signal::SIGINT);
    run.exits_within(WAIT_TIMEOUT).code(130);
    assert_eq!(host.ps(), [] as [Value; 0]);
    let up = host.start(&["up", "-d", "--wait"]);
    up.says("orch volume pin --empty v_d");
    host.orch(&["volume", "pin", "--empty", "v_d", "host1"]).ok();
    up.exits_within(WAIT_TIMEOUT).ok();
}

#[test]
fn service_that_inherits_mounts_runs_and_moves_with_their_source() {
    let hosts = with_database(1);
    let host = hosts.host(1);
    let heir = "  a: {image: busybox, init: true, command: [sleep, infinity], volumes_from: [db]}\n";
    host.down();
    host.stack(&DATABASE.replace("volumes: {d: {}}", &format!("{heir}volumes: {{d: {{}}}}")));
    host.up();
    host.exec("a", "echo precious >/data/file");
    host.orch(&["container", "run", "--rm", "-v", "v_d:/d", "busybox", "true"]).code(125).says(&["is on host2"]);
    label(&hosts, "host1", "yes");
    host.orch(&["volume", "mv", "v_d", "host1"]).ok();
    host.becomes("a", "it runs again", |row| row["state"] == "running");
    assert_eq!([host.exec("a", "cat /data/file").trim(), host.exec("db", "cat /data/file").trim()], ["precious"; 2]);
}

#[test]
fn renewed_anonymous_volume_stays_the_current_one_and_is_named_when_it_is_left() {
    let hosts = Hosts::cluster(&["worker"]);
    hosts.load("busybox");
    let host = hosts.host(1);
    let availability = |node: &str, word: &str| drop(host.orch(&["node", "update", "--availability", word, node]).ok());
    let with = |rest: &str| {
        host.stack(&format!(
            "services: {{a: {{image: busybox, init: true, command: [sleep, infinity], volumes: [/d], {rest}}}}}"
        ));
    };
    availability("host2", "pause");
    with("");
    host.up();
    host.exec("a", "touch /d/discarded");
    host.orch(&["up", "-d", "--wait", "-V", "--force-recreate"]).ok();
    assert_eq!(host.exec("a", "touch /d/current; ls /d").trim(), "current");
    host.down();
    host.up();
    assert_eq!(host.exec("a", "ls /d").trim(), "current");
    availability("host1", "pause");
    availability("host2", "active");
    with("environment: {A: b}");
    host.orch(&["up", "-d", "--wait"]).ok().says(&["the anonymous volume at /d does not move"]);
    host.down();
    availability("host2", "pause");
    availability("host1", "active");
    host.orch(&["up", "-d", "--wait"]).ok().says(&["the anonymous volume at /d does not move"]);
}

#[test]
fn service_that_was_global_can_move() {
    let hosts = with_database(1);
    let host = hosts.host(1);
    host.down();
    host.stack(&DATABASE.replace("deploy: {", "deploy: {mode: global, "));
    host.up();
    host.stack(DATABASE);
    host.up();
    label(&hosts, "host1", "yes");
    host.orch(&["volume", "mv", "v_d", "host1"]).ok();
}

#[test]
fn dockers_prune_of_a_volume_with_the_same_name_leaves_the_data_on_another_node() {
    let hosts = with_database(1);
    let host = hosts.host(1);
    host.exec("db", "echo precious >/data/file");
    host.orch(&["volume", "export", "-o", "v.tar", "v_d"]).ok();
    host.orch(&["volume", "import", "--node", "host1", "v_d", "v.tar"]).ok();
    host.stack(&DATABASE.replace("    volumes: ['d:/data']\n", "").replace("volumes: {d: {}}", ""));
    host.up();
    eventually(WAIT_TIMEOUT, "no container uses the volume", || {
        let listed = host.orch(&["volume", "ls"]).ok().stdout;
        if listed.contains("v-db-1") { Err(listed) } else { Ok(()) }
    });
    host.invoke(&["volume", "prune", "-af"]).called("docker").run().ok();
    assert!(hosts.host(2).data().join("engine/volumes/v_d/data/file").exists());
}

#[test]
fn prune_of_one_node_leaves_a_volume_whose_data_is_on_another() {
    let hosts = Hosts::cluster(&["worker"]);
    hosts.load("busybox");
    label(&hosts, "host2", "yes");
    let host = hosts.host(1);
    host.orch(&["volume", "create", "shared"]).ok();
    host.stack(&DATABASE.replace("{d: {}}", "{d: {name: shared, external: true}}"));
    host.up();
    host.exec("db", "echo precious >/data/file");
    host.down();
    host.orch(&["volume", "prune", "-af"]).ok().says(&["shared is kept for its data on host2"]);
    let file = hosts.host(2).data().join("engine/volumes/shared/data/file");
    assert!(file.exists());
    host.orch(&["system", "prune", "-af", "--all-volumes", "--all-nodes"]).ok();
    assert_eq!((volumes(host), file.exists()), (Vec::new(), false));
}

#[test]
fn prune_takes_the_volumes_of_removed_stacks_from_an_older_agent() {
    let Some(former) = released::binary(released::SECOND) else { return };
    let hosts = Hosts::with_program(1, Some(&former));
    let host = hosts.host(1);
    host.load("busybox");
    host.stack("name: v\nservices: {db: {image: busybox, init: true, command: sleep infinity, volumes: ['d:/d']}}\nvolumes: {d: {}}");
    host.up();
    host.set_program(None);
    assert!(host.orch(&["volume", "prune", "-af"]).ok().lines().is_empty());
    host.down();
    assert_eq!(host.orch(&["volume", "prune", "-af"]).ok().lines(), ["v_d"]);
}

#[test]
fn removal_chooses_among_the_copies_of_all_nodes() {
    remove_copies(None);
}

#[test]
fn removal_chooses_among_the_copies_of_nodes_of_the_latest_release() {
    remove_copies(released::binary(released::LATEST).as_deref());
}

#[test]
fn removal_chooses_among_the_copies_of_nodes_of_the_third_release() {
    remove_copies(released::binary(released::THIRD).as_deref());
}

/// `agents`: their executable; `None` = the binary under test.
fn remove_copies(agents: Option<&std::path::Path>) {
    let hosts = Hosts::with_program(2, agents);
    hosts.init();
    hosts.join(2, &hosts.token(&["worker"])).ok();
    hosts.wait_for_nodes(1);
    hosts.load("busybox");
    let host = hosts.host(1);
    host.set_program(None);
    for number in [1, 2] {
        hosts.host(number).orch(&["container", "run", "--rm", "-v", "own:/v", "busybox", "touch", "/v/f"]).ok();
    }
    hosts.host(2).orch(&["container", "create", "--name", "user", "-v", "own:/v", "busybox"]).ok();
    host.orch(&["volume", "rm", "own"]).fails().says(&["own is in use by container user on host2"]);
    hosts.host(2).orch(&["container", "rm", "user"]).ok();
    host.orch(&["volume", "rm", "own"]).fails().says(&["several nodes have a volume own", "--node"]);
    host.orch(&["volume", "rm", "--node", "host1", "own"]).ok();
    assert_eq!(volumes(host), [("own".to_owned(), "host2".to_owned())]);
    host.orch(&["volume", "rm", "own"]).ok();
    assert_eq!(volumes(host), []);

    host.orch(&["volume", "create", "everywhere"]).ok();
    hosts.host(2).kill_agent();
    host.orch(&["volume", "rm", "everywhere"]).ok().says(&["host2 may have volume everywhere and will remove it"]);
}

#[test]
fn upgraded_manager_removes_a_volume_under_a_leader_of_the_latest_release() {
    remove_a_volume_under_a_leader_of(released::LATEST);
}

#[test]
fn upgraded_manager_removes_a_volume_under_a_leader_of_the_third_release() {
    remove_a_volume_under_a_leader_of(released::THIRD);
}

fn remove_a_volume_under_a_leader_of(release: &str) {
    let Some(former) = released::binary(release) else { return };
    let hosts = Hosts::with_program(3, Some(&former));
    hosts.init();
    for number in [2, 3] {
        hosts.join(number, &hosts.token(&["manager"])).ok();
    }
    hosts.wait_for_voters();
    let host = hosts.host(if hosts.leader(1) == 2 { 3 } else { 2 });
    host.stop_agent();
    host.set_program(None);
    host.start_agent();
    hosts.wait_for_nodes(1);
    host.orch(&["volume", "create", "data"]).ok();
    host.orch(&["volume", "rm", "data"]).ok();
    assert_eq!(volumes(host), []);
}

#[test]
fn node_that_was_down_removes_its_anonymous_volumes_only_after_down_v() {
    let hosts = Hosts::cluster(&["worker"]);
    hosts.load("busybox");
    let host = hosts.host(1);
    label(&hosts, "host2", "yes");
    host.stack(&DATABASE.replace("'d:/data'", "/data"));
    let orch = |stack: &str, words: &[&str]| host.orch(&[&["-p", stack], words].concat()).ok();
    for stack in ["kept", "removed", "again"] {
        orch(stack, &["up", "-d", "--wait"]);
        orch(stack, &["exec", "-T", "db", "touch", "/data/file"]);
    }
    hosts.host(2).stop_agent();
    until(WAIT_TIMEOUT, "the node is down", || hosts.states(1)["host2"] == "down");
    orch("kept", &["down"]);
    orch("removed", &["down", "-v"]);
    orch("again", &["down", "-v"]);
    host.orch(&["-p", "again", "up", "--wait", "--wait-timeout", "1"]).fails().says(&["a node to run on"]);
    hosts.host(2).start_agent();
    hosts.wait_for_nodes(1);
    until(WAIT_TIMEOUT, "two volumes are left", || volumes(host).len() == 2);
    label(&hosts, "host1", "yes");
    for (stack, files) in [("kept", "file"), ("removed", ""), ("again", "file")] {
        orch(stack, &["up", "-d", "--wait"]);
        assert_eq!(orch(stack, &["exec", "-T", "db", "ls", "/data"]).text().trim(), files, "{stack}");
    }
}

#[test]
fn job_run_fails_while_the_node_of_its_volume_is_drained() {
    let hosts = with_database(1);
    let host = hosts.host(1);
    let job = "  count: {image: busybox, command: [sh, -c, 'echo >>/data/runs'], volumes: ['d:/data'], deploy: {mode: replicated-job}}";
    host.stack(&DATABASE.replace("volumes: {d: {}}", &format!("{job}\nvolumes: {{d: {{}}}}")));
    host.orch(&["up", "-d", "--wait"]).ok();
    host.orch(&["node", "drain", "host2"]).ok();
    host.orch(&["job", "run", "count"]).fails().says(&[
        "run 2 of job count cannot start",
        "drained",
        "it starts once that changes",
    ]);
    host.orch(&["node", "update", "--availability", "active", "host2"]).ok();
    host.up();
    until(WAIT_TIMEOUT, "the second run", || host.exec("db", "wc -l </data/runs").trim() == "2");
}
