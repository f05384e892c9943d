//! Snapshots across hosts, and replicas of volumes.

use std::time::Duration;

use orch_tests::cluster::Hosts;
use orch_tests::host::Host;
use orch_tests::machine::Place;
use orch_tests::wait::{WAIT_TIMEOUT, eventually, print_duration, until};
use serde_json::Value;

/// `first` writes each number before it sends it to `second`, on another host, which writes it too.
const CHAIN: &str = r#"
name: shop
services:
  second:
    image: busybox
    init: true
    volumes: ['second:/data', /anonymous]
    command: [sh, -c, '${IDLE:+exec sleep infinity;} exec nc -ll -p 7 -e sh -c "while read n; do echo \$$n >>/data/log; done"']
    deploy: {placement: {constraints: [node.hostname == host3]}}
  first:
    image: busybox
    init: true
    volumes: ['first:/data']
    command: [sh, -c, '${IDLE:+exec sleep infinity;} until nc second 7 </dev/null; do sleep 0.1; done; i=0; while :; do i=$$((i+1)); echo $$i >>/data/log; echo $$i; usleep 500; done | nc second 7']
    deploy: {placement: {constraints: [node.hostname != host3]}, update_config: {monitor: 200ms}}
volumes: {first: {}, second: {}}
"#;

const REPLICATED: &str = "
name: shop
services:
  db:
    image: busybox
    init: true
    command: [sleep, '7654322']
    volumes: ['data:/data']
    deploy: {x-stop-after-disconnect: 5s, placement: {constraints: [node.hostname != host1]}, update_config: {monitor: 200ms}}
volumes: {data: {x-replicate: {every: 2s, max_loss: '${LOSS:-5m}'}}}
";

/// Beside the usual time, a lease has to run out.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(120);

fn volume(host: &Host, name: &str) -> Value {
    let copies = host.orch(&["volume", "ls", "--format", "json"]).ok().json_lines();
    copies.into_iter().find(|it| it["name"] == name && it["stamp"]["phase"] == "live").unwrap_or_default()
}

fn number(node: &Value) -> usize {
    node.as_str().and_then(|name| name.strip_prefix("host")?.parse().ok()).expect("a host name")
}

fn exec(host: &Host, service: &str, script: &str) -> String {
    eventually(FAILOVER_TIMEOUT, "the container answers", || {
        let output = host.orch(&["exec", "-T", service, "sh", "-c", &format!("{script}; echo; echo end")]);
        output.text().strip_suffix("end").map(|text| text.trim().to_owned()).ok_or_else(|| output.transcript())
    })
}

#[test]
fn snapshot_is_one_instant_on_all_hosts_and_volumes_return_to_their_nodes() {
    let hosts = Hosts::cluster(&["worker", "worker"]);
    hosts.load("busybox");
    let host = hosts.host(1);
    host.stack(CHAIN);
    host.up();
    exec(host, "second", "echo nameless >/anonymous/f; until [ -s /data/log ]; do sleep 0.1; done");
    for name in ["a", "b"] {
        host.orch(&["snapshot", "create", name]).ok();
    }
    host.invoke(&["up", "-d", "--wait"]).env("IDLE", "1").run().ok();
    let home = volume(host, "shop_first")["node"].clone();
    let other = format!("host{}", 3 - number(&home));
    host.orch(&["volume", "mv", "shop_first", &other]).ok();
    exec(host, "first", "echo moved >/data/log");
    for name in ["a", "b"] {
        host.orch(&["snapshot", "restore", "--data-only", name]).ok();
        let last = |service| exec(host, service, "tail -n 1 /data/log").parse::<u64>().expect("a number");
        assert!(last("second") <= last("first"), "snapshot {name} has a number that was not sent yet");
        assert_eq!(volume(host, "shop_first")["node"], home);
    }
    assert_eq!(exec(host, "second", "cat /anonymous/f"), "nameless");
    let replaced = host.orch(&["-q", "snapshot", "ls"]).ok().lines()[2].to_owned();
    host.orch(&["snapshot", "restore", &replaced]).ok();
    assert_eq!(exec(host, "first", "cat /data/log"), "moved");
    assert_eq!(volume(host, "shop_first")["node"], other.as_str());

    let home = home.as_str().expect("a host name");
    host.orch(&["node", "update", "--availability", "drain", home]).ok();
    host.orch(&["snapshot", "restore", "a"]).code(1).says(&[&format!("node {home} cannot run service first")]);
    host.orch(&["node", "update", "--availability", "active", home]).ok();

    hosts.partition(&[3], &[1, 2]);
    host.orch(&["snapshot", "create", "cut"]).code(1).says(&["host3"]);
    host.orch(&["snapshot", "restore", "a"]).code(1).says(&["host3"]);
    assert_eq!(exec(host, "first", "cat /data/log"), "moved");
}

/// Starts the stack, and writes a row that the replica has. Returns the hosts of volume and replica.
fn replicated(hosts: &Hosts, max_loss: &str) -> (usize, usize) {
    replicated_stack(hosts, REPLICATED, max_loss)
}

fn replicated_stack(hosts: &Hosts, stack: &str, max_loss: &str) -> (usize, usize) {
    hosts.load("busybox");
    let host = hosts.host(1);
    host.stack(stack);
    host.invoke(&["up", "-d", "--wait"]).env("LOSS", max_loss).run().ok();
    exec(host, "db", "echo replicated >/data/rows");
    // The first new one may have begun before the write.
    for _ in 0..2 {
        let before = volume(host, "shop_data")["replica"].clone();
        until(WAIT_TIMEOUT, "a newer replica", || volume(host, "shop_data")["replica"] != before);
    }
    let found = volume(host, "shop_data");
    (number(&found["node"]), number(&found["replica"]["node"]))
}

fn runs_on(host: &Host) -> bool {
    host.processes().all().into_iter().any(|pid| host.processes().command(pid).contains("7654322"))
}

#[test]
fn volume_outlives_its_host_whose_data_becomes_a_snapshot() {
    let hosts = Hosts::managers(3);
    let ((old, new), host) = (replicated(&hosts, "5m"), hosts.host(1));
    hosts.partition(&[old], &[1, new]);
    let began = std::time::Instant::now();
    std::fs::write(hosts.host(old).data().join("engine/volumes/shop_data/data/late"), "cut off")
        .expect("the volume is there");
    until(FAILOVER_TIMEOUT, "the service runs on the node of the replica", || runs_on(hosts.host(new)));
    print_duration("failover with a lease of 5 s", began);
    assert!(!runs_on(hosts.host(old)), "two writers");
    assert_eq!(exec(host, "db", "cat /data/*"), "replicated");
    host.orch(&["volume", "ls"]).ok().says(&[&format!("moved from host{old} to host{new}"), "of writes are lost"]);

    hosts.heal();
    let name = eventually(FAILOVER_TIMEOUT, "the former data is a snapshot", || {
        let listed = host.orch(&["-q", "snapshot", "ls"]);
        listed.lines().first().map(|name| (*name).to_owned()).ok_or("none")
    });
    assert!(name.starts_with("failover-") && !runs_on(hosts.host(old)));
    host.orch(&["--copy", "rescue", "up", "-d", "--wait", "--from", &name]).ok();
    host.orch(&["--copy", "rescue", "exec", "-T", "db", "cat", "/data/late"]).ok().prints(&["cut off"]);
    until(WAIT_TIMEOUT, "a new replica", || volume(host, "shop_data")["replica"]["node"] == format!("host{old}"));
}

/// [`REPLICATED`] with a service that has the volume by `volumes_from`. [`runs_on`] sees both services.
fn with_sidecar(deploy: &str) -> String {
    let side = "image: busybox, init: true, command: [sleep, '7654322'], volumes_from: [db]";
    REPLICATED.replace("services:\n", &format!("services:\n  side: {{{side}, deploy: {deploy}}}\n"))
}

#[test]
fn failover_waits_for_the_lease_of_a_service_with_volumes_from() {
    let hosts = Hosts::cluster(&["worker", "worker"]);
    let (old, new) = replicated_stack(&hosts, &with_sidecar("{}"), "5m");
    hosts.partition(&[old], &[1, new]);
    until(FAILOVER_TIMEOUT, "a service runs on the node of the replica", || runs_on(hosts.host(new)));
    assert!(!runs_on(hosts.host(old)), "two writers");
    assert_eq!(exec(hosts.host(1), "side", "cat /data/rows"), "replicated");
}

#[test]
fn volumes_from_without_a_lease_prevents_the_failover() {
    let hosts = Hosts::cluster(&["worker", "worker"]);
    let host = hosts.host(1);
    let (old, new) = replicated_stack(&hosts, &with_sidecar("{x-stop-after-disconnect: false}"), "5m");
    host.orch(&["volume", "ls"]).ok().says(&["a container without a lease mounts it"]);
    // The replacement of such a container shows that the shorter lease of db is over.
    let deploy = "{x-stop-after-disconnect: 8s, replicas: 2, placement: {constraints: [node.role == worker]}}";
    let clock = format!("{{image: busybox, init: true, command: [sleep, infinity], deploy: {deploy}}}");
    host.write("clock.yaml", &format!("name: clock\nservices: {{clock: {clock}}}"));
    host.orch(&["-f", "clock.yaml", "up", "-d", "--wait"]).ok();
    let clocks = |number| hosts.running(number).keys().filter(|name| name.starts_with("clock")).count();
    until(WAIT_TIMEOUT, "the node of the volume has one of them", || clocks(old) == 1);
    hosts.partition(&[old], &[1, new]);
    until(FAILOVER_TIMEOUT, "the longer lease is over", || clocks(new) == 2);
    assert!(runs_on(hosts.host(old)) && !runs_on(hosts.host(new)), "two writers");
}

#[test]
fn node_of_a_replica_fetches_the_image_of_its_service() {
    let hosts = Hosts::cluster(&["worker", "worker"]);
    let host = hosts.host(1);
    host.load("busybox");
    host.stack(REPLICATED);
    host.up();
    let id = host.orch(&["image", "inspect", "-f", "{{.Id}}", "busybox"]).ok().stdout.trim().to_owned();
    let has_image = |number| hosts.host(number).orch(&["image", "inspect", &id]).code == 0;
    until(WAIT_TIMEOUT, "both workers have the image", || has_image(2) && has_image(3));
}

#[test]
fn pin_to_the_replica_ends_a_restore_that_waits_for_a_lost_node() {
    let hosts = Hosts::cluster(&["worker", "worker"]);
    let ((old, new), host) = (replicated(&hosts, "5m"), hosts.host(1));
    // It ignores the signal, so the restore waits for its end.
    host.stack(&REPLICATED.replace("init: true", "stop_grace_period: 10m"));
    host.up();
    host.orch(&["snapshot", "create", "first"]).ok();
    let container = host.container("db")["id"].clone();
    std::thread::scope(|scope| {
        let restore = scope.spawn(|| host.orch(&["snapshot", "restore", "first"]));
        let is_replaced = |it: &Value| it["id"] != container;
        until(WAIT_TIMEOUT, "the restore has begun", || host.ps().iter().any(is_replaced));
        hosts.partition(&[old], &[1, new]);
        until(FAILOVER_TIMEOUT, "the pin is accepted", || {
            host.orch(&["volume", "pin", "shop_data", &format!("host{new}")]).code == 0
        });
        restore.join().expect("it ends").code(1).says(&["volume shop_data is not restored"]);
    });
    until(WAIT_TIMEOUT, "the service runs on the node of the replica", || runs_on(hosts.host(new)));
    assert_eq!(exec(host, "db", "cat /data/rows"), "replicated");
    hosts.heal();
    until(FAILOVER_TIMEOUT, "the former data is a snapshot", || {
        host.orch(&["snapshot", "ls"]).text().contains("failover-")
    });
}

#[test]
fn completed_job_stays_completed_in_a_restore_and_a_move() {
    let hosts = Hosts::cluster(&["worker"]);
    hosts.load("busybox");
    let host = hosts.host(1);
    host.stack(
        "name: shop
services:
  seed: {image: busybox, command: [sh, -c, 'echo seeded >>/data/rows'], volumes: ['data:/data'], deploy: {mode: replicated-job}}
  db: {image: busybox, init: true, command: [sleep, infinity], volumes: ['data:/data']}
volumes: {data: {}}",
    );
    host.up();
    host.orch(&["snapshot", "create", "one"]).ok();
    host.orch(&["snapshot", "restore", "one"]).ok();
    let other = format!("host{}", 3 - number(&volume(host, "shop_data")["node"]));
    host.orch(&["volume", "mv", "shop_data", &other]).ok();
    host.up();
    assert_eq!(exec(host, "db", "cat /data/rows"), "seeded");
    host.orch(&["down", "-v"]).ok();
}

#[test]
fn loss_beyond_the_limit_waits_for_a_person() {
    let hosts = Hosts::managers(3);
    let ((old, new), host) = (replicated(&hosts, "6s"), hosts.host(1));
    hosts.partition(&[old], &[1, new]);
    let way_out = format!("`orch volume pin shop_data host{new}` uses its replica and loses up to");
    until(FAILOVER_TIMEOUT, "the loss is stated", || host.orch(&["volume", "ls"]).transcript().contains(&way_out));
    assert!(!runs_on(hosts.host(new)));
    host.orch(&["volume", "pin", "shop_data", &format!("host{new}")]).ok().says(&["of writes are lost"]);
    assert_eq!(exec(host, "db", "cat /data/rows"), "replicated");
}

/// The services of a replicated volume are stopped, so nothing fails over. Returns the name of the volume's node, which is down.
fn with_lost_node(hosts: &Hosts) -> String {
    let (old, new) = replicated(hosts, "5m");
    let host = hosts.host(1);
    host.orch(&["stop"]).ok();

    hosts.partition(&[old], &[1, new]);
    let name = format!("host{old}");
    until(FAILOVER_TIMEOUT, "the node is down", || hosts.states(1)[&name] == "down");
    name
}

fn wait_for_trash(host: &Host) {
    until(WAIT_TIMEOUT, "the trash has the replica", || host.orch(&["system", "df", "-v"]).stdout.contains("TRASH ID"));
}

#[test]
fn undo_takes_the_replica_if_the_node_of_a_removed_volume_never_returns() {
    let hosts = Hosts::cluster(&["worker", "worker"]);
    let host = hosts.host(1);
    let lost = with_lost_node(&hosts);

    host.orch(&["down", "-v"]);
    host.orch(&["node", "rm", "--force", &lost]).ok();
    wait_for_trash(host);

    host.orch(&["undo"]).ok();
    host.up();
    assert_eq!(exec(host, "db", "cat /data/rows"), "replicated");
}

#[test]
fn replica_goes_to_the_trash_after_the_node_of_its_volume_was_removed() {
    let hosts = Hosts::cluster(&["worker", "worker"]);
    let host = hosts.host(1);
    let lost = with_lost_node(&hosts);

    host.orch(&["node", "rm", "--force", &lost]).ok();
    host.orch(&["down", "-v"]).ok();
    wait_for_trash(host);

    host.up();
    host.orch(&["undo", "shop_data"]).ok();
    assert_eq!(exec(host, "db", "cat /data/rows"), "replicated");
}

#[test]
fn replica_goes_to_the_trash_if_the_node_of_its_volume_has_lost_the_files() {
    let hosts = Hosts::cluster(&["worker", "worker"]);
    let host = hosts.host(1);
    let home = hosts.host(replicated(&hosts, "5m").0);
    host.orch(&["stop"]).ok();

    home.stop_agent();
    std::fs::remove_dir_all(home.data().join("engine/volumes/shop_data")).expect("the volume is there");
    home.start_agent();
    until(WAIT_TIMEOUT, "the loss is known", || host.orch(&["volume", "ls"]).stderr.contains("does not have it"));

    host.orch(&["down", "-v"]).ok();
    wait_for_trash(host);
    host.orch(&["undo"]).ok();
    host.up();
    assert_eq!(exec(host, "db", "cat /data/rows"), "replicated");
}

#[test]
fn restore_of_the_cluster_does_not_take_back_a_failover() {
    let hosts = Hosts::cluster(&["worker", "worker"]);
    let ((old, new), host) = (replicated(&hosts, "5m"), hosts.host(1));
    let file = host.folder().join("backup");
    host.back_up(&file);
    hosts.partition(&[old], &[1, new]);
    until(FAILOVER_TIMEOUT, "the service runs on the node of the replica", || runs_on(hosts.host(new)));
    exec(host, "db", "echo later >/data/rows");
    host.orch(&["volume", "ls"]).ok().says(&["no usable replica"]);
    host.restore(&file, orch_tests::backup::PASSPHRASE, &["--force"]).ok();
    hosts.heal();
    until(FAILOVER_TIMEOUT, "the former copy is set aside", || host.orch(&["volume", "ls"]).text().contains("(aside)"));
    until(FAILOVER_TIMEOUT, "the service runs on its later data only", || {
        runs_on(hosts.host(new)) && !runs_on(hosts.host(old))
    });
    assert_eq!(exec(host, "db", "cat /data/rows"), "later");
}

#[test]
fn global_service_has_its_volumes_of_all_nodes_in_snapshots() {
    let hosts = Hosts::cluster(&["worker"]);
    hosts.load("busybox");
    let host = hosts.host(1);
    host.stack("name: shop
services: {db: {image: busybox, init: true, command: [sleep, infinity], volumes: ['data:/data'], deploy: {mode: global}}}
volumes: {data: {}}");
    host.up();
    let files = [1, 2].map(|number| hosts.host(number).data().join("engine/volumes/shop_data/data/f"));
    let write = |text| files.iter().for_each(|file| std::fs::write(file, text).expect("the volume is there"));
    let read = || files.each_ref().map(|file| std::fs::read_to_string(file).expect("the file is there"));
    write("old");
    host.orch(&["snapshot", "create", "old"]).ok();
    write("new");
    host.orch(&["snapshot", "restore", "old"]).ok();
    assert_eq!(read(), ["old"; 2]);
    host.orch(&["undo"]).ok();
    assert_eq!(read(), ["new"; 2]);
    host.orch(&["node", "drain", "host2"]).ok();
    host.orch(&["snapshot", "create"]).ok().says(&["2 volumes"]);
}

#[test]
fn backup_of_a_lost_node_is_pulled_to_one_that_can_run_its_service() {
    let hosts = Hosts::cluster(&["worker", "worker"]);
    hosts.load("busybox");
    let host = hosts.host(1);
    host.stack(&REPLICATED.replace("x-replicate", "x-unused"));
    host.up();
    exec(host, "db", "echo saved >/data/rows");
    let snapshot =
        |words: &[&str]| host.invoke(&[&["snapshot"], words].concat()).env("ORCH_PASSPHRASE", "word").run().ok();
    snapshot(&["create", "one"]);
    snapshot(&["push", "one", "--repo", "repo"]);
    snapshot(&["pull", "one", "--repo", "repo"]).says(&["Exists"]);
    let lost = number(&volume(host, "shop_data")["node"]);
    hosts.partition(&[lost], &[1, 5 - lost]);
    until(WAIT_TIMEOUT, "the node is down", || hosts.states(1)[&format!("host{lost}")] == "down");
    snapshot(&["pull", "one", "--repo", "repo"]);
    snapshot(&["restore", "one"]);
    assert_eq!(exec(host, "db", "cat /data/rows"), "saved");
}

#[test]
fn one_command_brings_back_the_data_of_a_lost_node() {
    let hosts = Hosts::cluster(&["worker", "worker"]);
    hosts.load("busybox");
    let host = hosts.host(1);
    host.write("word", "correct");
    let policy = "x-snapshots: {repo: repo, passphrase: word}\nsecrets: {word: {file: word}}";
    host.stack(&format!("{policy}{}", REPLICATED.replace("x-replicate", "x-unused")));
    host.up();
    exec(host, "db", "echo saved >/data/rows");
    for verb in ["create", "push"] {
        host.orch(&["snapshot", verb, "night"]).ok();
    }
    let lost = number(&volume(host, "shop_data")["node"]);
    hosts.partition(&[lost], &[1, 5 - lost]);
    until(WAIT_TIMEOUT, "the way out is named", || {
        let listed = host.orch(&["volume", "ls"]).transcript();
        listed.contains("`orch -p shop snapshot restore latest` returns to the backup night")
            && listed.contains(" ago)")
    });
    host.orch(&["snapshot", "ls"]).ok().prints(&["out of reach"]);
    host.orch(&["snapshot", "restore", "latest"]).ok();
    assert_eq!(exec(host, "db", "cat /data/rows"), "saved");
}

#[test]
fn restore_after_a_loss_leaves_the_healthy_volume() {
    let hosts = Hosts::cluster(&["worker"]);
    hosts.load("busybox");
    let host = hosts.host(1);
    host.write("word", "correct");
    let file = |files: &str| {
        let idle = "image: busybox, init: true, command: [sleep, infinity]";
        format!(
            "name: shop
x-snapshots: {{repo: repo, passphrase: word}}
secrets: {{word: {{file: word}}}}
services:
  db: {{{idle}, volumes: ['data:/data'], deploy: {{placement: {{constraints: [node.hostname == host1]}}}}}}
  files: {{{idle}, volumes: ['uploads:/data'], deploy: {{placement: {{constraints: [{files}]}}}}}}
volumes: {{data: {{}}, uploads: {{}}}}"
        )
    };
    for constraint in ["node.hostname == host2", ""] {
        host.stack(&file(constraint));
        host.up();
    }
    exec(host, "files", "echo cat >/data/f");
    for verb in ["create", "push"] {
        host.orch(&["snapshot", verb, "night"]).ok();
    }
    exec(host, "db", "echo today >/data/f");
    hosts.partition(&[2], &[1]);
    until(WAIT_TIMEOUT, "the node is down", || hosts.states(1)["host2"] == "down");
    host.orch(&["snapshot", "restore", "latest"]).ok().says(&["only the lost data is restored", "shop_data"]);
    assert_eq!([exec(host, "db", "cat /data/f"), exec(host, "files", "cat /data/f")], ["today", "cat"]);
    host.orch(&["snapshot", "ls"]).ok().prints(&["restore-"]);
}

/// Two hosts, each with its own folder `disk`, and a stack on the second whose `db` has these mounts and the backup `night`.
fn stack_with_folder_on_a_worker(mounts: &str) -> Hosts {
    let hosts = Hosts::cluster(&["worker"]);
    hosts.load("busybox");
    let host = hosts.host(1);
    let disk = host.folder().join("disk").display().to_string();
    for number in [1, 2] {
        hosts.host(number).sh(Place::Host, &format!("mkdir -p {disk}; mount -t tmpfs none {disk}"));
    }
    hosts.host(2).sh(Place::Host, &format!("cd {disk}; mkdir photos run; echo cat >photos/f; mkfifo run/queue"));
    host.write("word", "correct");
    host.stack(&format!(
        "name: shop
x-snapshots: {{repo: repo, passphrase: word, include: [./disk/photos]}}
secrets: {{word: {{file: word}}}}
services: {{db: {{image: busybox, init: true, command: [sleep, infinity], volumes: ['./disk/photos:/data', {mounts}]}}}}"
    ));
    host.orch(&["node", "update", "--availability", "pause", "host1"]).ok();
    host.up();
    host.orch(&["node", "update", "--availability", "active", "host1"]).ok();
    for verb in ["create", "push"] {
        host.orch(&["snapshot", verb, "night"]).ok();
    }
    hosts
}

#[test]
fn one_command_brings_back_the_included_folder_of_a_lost_node() {
    let hosts = stack_with_folder_on_a_worker("");
    let host = hosts.host(1);
    host.write("bare.yaml", "name: bare\nservices: {db: {image: busybox, init: true, command: [sleep, infinity]}}");
    host.orch(&["-f", "bare.yaml", "up", "-d", "--wait"]).ok();
    host.orch(&["-f", "bare.yaml", "snapshot", "create", "empty"]).ok();
    hosts.partition(&[2], &[1]);
    until(WAIT_TIMEOUT, "the way out is named", || {
        let listed = host.orch(&["ps"]).transcript();
        listed.contains("is on host2, which is down") && listed.contains("restore latest` returns to the backup night")
    });
    host.orch(&["snapshot", "restore", "bare/empty"]).code(1).says(&["lacks a volume that is lost; folder"]);
    host.orch(&["snapshot", "restore", "latest"]).ok();
    assert_eq!(exec(host, "db", "cat /data/f"), "cat");
    host.orch(&["up", "-d", "--wait", "--force-recreate"]).ok();
    assert_eq!(host.bash("cat disk/photos/f").run().ok().text(), "cat");
}

#[test]
fn undo_of_a_restore_returns_to_the_folder_of_a_node_that_is_back() {
    let hosts = stack_with_folder_on_a_worker("");
    let host = hosts.host(1);
    exec(host, "db", "echo dog >/data/f");
    hosts.partition(&[2], &[1]);
    until(WAIT_TIMEOUT, "the node is down", || host.orch(&["ps"]).transcript().contains("is on host2, which is down"));
    host.orch(&["rollback", "1", "--wait-timeout", "1"]).says(&["photos is on host2, which is down"]);
    host.orch(&["snapshot", "restore", "latest"]).ok().says(&["photos stay on host2"]);
    host.orch(&["undo"]).code(1).says(&["is on node host2, which is down"]);
    hosts.heal();
    hosts.wait_for_nodes(1);
    for expected in ["dog", "cat", "dog"] {
        host.orch(&["undo"]).ok().says(&["return to its files on"]);
        assert_eq!(exec(host, "db", "cat /data/f"), expected);
    }
}

#[test]
fn verify_reaches_no_socket_that_only_a_worker_has() {
    let hosts = stack_with_folder_on_a_worker("'./disk/run:/talk:ro'");
    let (host, script) = (hosts.host(1), "find /talk -type p 2>/dev/null; cat /data/f");
    host.bash("mkdir disk/run").run().ok();
    assert_eq!(exec(host, "db", script), "/talk/queue\ncat");
    let verified = host.orch(&["snapshot", "verify", "--", "db", "sh", "-c", script]).ok().says(&["verified without"]);
    assert_eq!(verified.lines(), ["cat"]);
}

#[test]
fn snapshot_on_a_former_node_neither_splits_its_service_nor_leaves_unnoticed() {
    let hosts = Hosts::cluster(&["worker"]);
    hosts.load("busybox");
    let host = hosts.host(1);
    host.stack(
        "name: shop
services: {db: {image: busybox, init: true, command: [sleep, infinity], volumes: ['data:/data', 'cache:/cache']}}
volumes: {data: {}, cache: {x-snapshot: false}}",
    );
    host.orch(&["node", "update", "--availability", "pause", "host1"]).ok();
    host.up();
    host.orch(&["node", "update", "--availability", "active", "host1"]).ok();
    host.orch(&["snapshot", "create", "there"]).ok();
    host.orch(&["volume", "mv", "shop_data", "host1"]).ok();
    until(WAIT_TIMEOUT, "the way out is named", || {
        host.orch(&["snapshot", "restore", "there"]).code(1).transcript().contains("orch volume mv shop_cache host2")
    });
    hosts.host(2).orch(&["cluster", "leave"]).code(1).says(&["shop/there", "--force"]);
}

#[test]
fn restore_of_a_snapshot_from_before_the_replication_keeps_it() {
    let hosts = Hosts::cluster(&["worker", "worker"]);
    hosts.load("busybox");
    let host = hosts.host(1);
    host.stack(&REPLICATED.replace("x-replicate", "x-later"));
    host.up();
    host.orch(&["snapshot", "create", "alone"]).ok();
    replicated(&hosts, "5m");
    host.orch(&["snapshot", "restore", "alone"]).ok();
    let before = volume(host, "shop_data")["replica"].clone();
    until(WAIT_TIMEOUT, "a newer replica", || {
        ![&before, &Value::Null].contains(&&volume(host, "shop_data")["replica"])
    });
}

#[test]
fn keep_removes_snapshots_of_an_anonymous_volume_on_a_worker() {
    let hosts = Hosts::new(2);
    hosts.init();
    hosts.join(2, &hosts.token(&["worker"])).ok();
    hosts.wait_for_nodes(1);
    hosts.host(2).load("busybox");
    let manager = hosts.host(1);
    manager.stack(
        "x-snapshots: {schedule: 5s, keep: 1}
services:
  db:
    image: busybox
    init: true
    command: [sleep, infinity]
    volumes: [/anonymous]
    deploy: {placement: {constraints: [node.hostname == host2]}}",
    );
    manager.up();
    let listed = || manager.orch(&["snapshot", "ls", "--format", "json"]).ok().json_lines();
    let first = eventually(WAIT_TIMEOUT, "the first snapshot", || listed().pop().ok_or("none"));
    assert_eq!(first["volumes"][0]["node"], "host2");
    until(WAIT_TIMEOUT, "a later one replaces it", || !listed().iter().any(|it| it["name"] == first["name"]));
}

#[test]
fn restore_finds_an_image_that_the_leader_lacks() {
    let hosts = Hosts::cluster(&["worker"]);
    hosts.host(2).load("busybox");
    let manager = hosts.host(1);
    manager.stack(
        "services:
  db:
    image: busybox
    init: true
    command: [sleep, infinity]
    volumes: ['data:/data']
    deploy: {placement: {constraints: [node.hostname == host2]}}
volumes: {data: {}}",
    );
    manager.up();
    exec(manager, "db", "echo before >/data/f");
    manager.orch(&["snapshot", "create", "old"]).ok();
    exec(manager, "db", "echo after >/data/f");
    manager.orch(&["snapshot", "restore", "old"]).ok();
    assert_eq!(exec(manager, "db", "cat /data/f"), "before");
}
