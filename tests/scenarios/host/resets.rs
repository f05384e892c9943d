//! One host: `reset`, and `snapshot create --stop`.

use std::time::Duration;

use nix::sys::signal::Signal;
use orch_tests::host::{Host, RUN};
use orch_tests::http::call_at_socket;
use orch_tests::machine::Place;
use orch_tests::wait::{WAIT_TIMEOUT, until};

/// The database notes each clean stop. The application ignores SIGTERM, so a reset that waited for it would never end.
const SHOP: &str = r#"
name: shop
services:
  db:
    image: busybox
    ports: ['80']
    volumes: ['data:/data', /anonymous]
    healthcheck: {test: wget -qO- 127.0.0.1/rows, interval: 1h}
    command: [sh, -c, 'trap "echo clean >>/data/stops; exit" TERM; [ -e /data/rows ] || touch /data/rows; httpd -f -h /data & wait']
  seed:
    image: busybox
    volumes: ['data:/data']
    healthcheck: {disable: true}
    depends_on: {db: {condition: service_healthy}}
    command: [sh, -c, 'echo ${ROW:-seeded} >>/data/rows']
  app:
    image: busybox
    environment: {MODE: '${MODE:-one}'}
    depends_on: {seed: {condition: service_completed_successfully}}
    stop_grace_period: ${GRACE:-1h}
    command: [sleep, infinity]
volumes: {data: {}}
"#;

fn seeded(extra: &str) -> Host {
    let host = Host::with_busybox();
    host.stack(&format!("{SHOP}{extra}"));
    host.up();
    host.orch(&["snapshot", "create", "seeded"]).ok();
    host
}

fn rows(host: &Host) -> String {
    host.exec("db", "echo $(cat /data/rows)")
}

fn folders(host: &Host) -> usize {
    std::fs::read_dir(host.data().join("engine/snapshots")).map_or(0, Iterator::count)
}

fn remove_all(host: Host) {
    host.orch(&["down", "-v", "-t", "0"]).ok();
    for name in host.orch(&["-q", "snapshot", "ls"]).ok().lines() {
        host.orch(&["snapshot", "rm", name]).ok();
    }
    until(WAIT_TIMEOUT, "the folders of snapshots are gone", || folders(&host) == 0);
    host.leaves_no_trace();
}

#[test]
fn reset_takes_back_the_data_and_keeps_everything_else() {
    let host = seeded("");
    host.exec("db", "seq 100000 >/data/large; echo nameless >/anonymous/f");
    host.orch(&["snapshot", "create", "--force", "seeded"]).ok();
    host.invoke(&["up", "-d", "--wait", "-t", "0", "--no-deps", "app"]).env("MODE", "two").run().ok();
    let listed = || {
        ["env", "release ls -q", "snapshot ls -q"]
            .map(|it| host.orch(&Vec::from_iter(it.split(' '))).ok().text().to_owned())
    };
    let (before, inode) = (listed(), host.exec("db", "stat -c %i /data/large"));
    for _ in 0..2 {
        host.exec("db", "echo tested >>/data/rows; mkdir /data/new; rm /anonymous/f; touch /layer");
        host.orch(&["reset", "--dry-run", "seeded"]).ok().prints(&["reset volume shop_data"]);
        assert_eq!(rows(&host), "seeded tested");
        host.orch(&["reset", "seeded"]).ok().says(&["Reset to snapshot"]);
        assert_eq!(host.container("db")["health"], "healthy");
        assert_eq!(
            host.exec("db", "echo $(ls /data; cat /data/rows /anonymous/f; ls /layer 2>/dev/null)"),
            "large rows seeded nameless"
        );
        assert_eq!(host.exec("app", "echo $MODE"), "two");
        assert_eq!((listed(), host.exec("db", "stat -c %i /data/large")), (before.clone(), inode.clone()));
    }
    assert_eq!(folders(&host), 1);
    host.orch(&["status"]).ok();
    remove_all(host);
}

#[test]
fn seed_runs_again_only_if_it_has_changed() {
    let host = seeded("");
    host.invoke(&["up", "-d", "--wait", "-t", "0"]).env("ROW", "migrated").run().ok();
    for _ in 0..2 {
        host.orch(&["reset", "seeded"]).ok();
        assert_eq!(rows(&host), "seeded migrated");
    }
    remove_all(host);
}

#[test]
fn snapshot_of_stopped_servers_keeps_ports_and_runs_no_seed() {
    let host = Host::with_busybox();
    host.stack(SHOP);
    host.invoke(&["up", "-d", "--wait"]).env("GRACE", "0s").run().ok();
    let application = host.running().remove("shop-app-1");
    let addresses = host.orch(&["env"]).ok().text().to_owned();
    assert_eq!(host.orch(&["snapshot", "create", "--stop", "clean"]).ok().text(), "clean");
    assert_eq!(Vec::from_iter(host.running().into_keys()), ["shop-app-1", "shop-db-1"]);
    assert_eq!((rows(&host).as_str(), host.orch(&["env"]).ok().text()), ("seeded", addresses.as_str()));
    let processes = host.running();
    assert_eq!(processes.get("shop-app-1"), application.as_ref(), "it writes to no data");
    host.orch(&["snapshot", "create", "--stop", "clean"]).code(1).says(&["already"]);
    assert_eq!(host.running(), processes);
    host.orch(&["stop"]).ok();
    host.orch(&["reset", "clean"]).ok();
    assert_eq!(host.exec("db", "echo $(cat /data/rows /data/stops)"), "seeded clean");
    remove_all(host);
}

#[test]
fn protected_data_is_refused_with_the_way_on() {
    let host = seeded("x-snapshots: {before_up: true}\n");
    host.exec("db", "echo order >>/data/rows");
    for options in [&["reset", "seeded"][..], &["reset", "--dry-run", "seeded"]] {
        host.orch(options).code(1).says(&["`x-snapshots` protects", "orch snapshot restore --data-only seeded"]);
    }
    host.orch(&["reset", "missing"]).code(1).says(&["no snapshot missing"]);
    assert_eq!(rows(&host), "seeded order");

    host.orch(&["--copy", "test", "up", "-d", "--wait"]).ok();
    host.orch(&["--copy", "test", "exec", "-T", "db", "sh", "-c", "echo tested >>/data/rows"]).ok();
    host.orch(&["--copy", "test", "reset", "seeded"]).ok();
    assert_eq!(host.orch(&["--copy", "test", "exec", "-T", "db", "cat", "/data/rows"]).ok().text(), "seeded");
    assert_eq!(rows(&host), "seeded order");
    host.orch(&["--copy", "test", "down", "-v", "-t", "0"]).ok();
    remove_all(host);
}

#[test]
fn included_folder_is_reset_and_data_outside_the_snapshot_gets_a_clean_stop() {
    let host = Host::with_busybox();
    host.stack(
        r#"
name: shop
services:
  files: {image: busybox, volumes: ['./photos:/photos'], command: [sleep, infinity]}
  log: {image: busybox, volumes: ['./log:/log'], command: [sh, -c, 'trap "echo clean >/log/stop; exit" TERM; touch /log/up; sleep infinity & wait']}
x-snapshots: {include: [./photos]}
"#,
    );
    host.up();
    host.exec("files", "echo cat >/photos/a");
    host.exec("log", "until [ -e /log/up ]; do usleep 10000; done");
    host.orch(&["snapshot", "create", "seeded"]).ok();
    host.exec("files", "echo dog | tee /photos/a /photos/b");
    host.orch(&["reset", "seeded"]).ok().says(&["not reset", "/log"]);
    assert_eq!(host.exec("files", "cat /photos/*"), "cat");
    assert_eq!(host.exec("log", "cat /log/stop"), "clean");
    remove_all(host);
}

#[test]
fn test_inside_the_stack_survives_its_own_reset() {
    let host = Host::with_busybox();
    host.orch(&["system", "docker-socket", "on"]).ok();
    let tests = "  tests: {image: busybox, use_api_socket: true, depends_on: [app], command: [sleep, infinity]}\n";
    host.stack(&SHOP.replace("volumes: {data: {}}", &format!("{tests}volumes: {{data: {{}}}}")));
    host.up();
    host.orch(&["snapshot", "create", "seeded"]).ok();
    host.orch(&["run", "-d", "--no-deps", "--name", "runner", "app"]).ok();
    let callers = || {
        ["shop-tests-1", "runner"]
            .map(|name| host.orch(&["container", "inspect", "-f", "{{.State.Pid}}", name]).ok().text().to_owned())
    };
    let before = callers();
    for socket in ["orch.sock", "docker.sock"] {
        let reset = |body| {
            let socket = host.path(format!("{RUN}/{socket}"));
            call_at_socket(&socket, ["POST", "/v1/stacks/shop/reset"], &[], body, WAIT_TIMEOUT)
                .expect("the socket answers")
        };
        host.exec("db", "echo tested >>/data/rows");
        assert_eq!(reset(r#"{"snapshot": "missing"}"#).status, 404);
        assert_eq!(reset(r#"{"snapshot": "seeded"}"#).status, 200);
        assert_eq!(host.container("db")["health"], "healthy");
        assert_eq!((rows(&host).as_str(), callers()), ("seeded", before.clone()));
    }
    host.orch(&["run", "-d", "--no-deps", "--name", "writer", "seed", "sleep", "infinity"]).ok();
    host.orch(&["reset", "seeded"]).code(1).says(&["container writer", "shop_data"]);
    host.orch(&["down", "-t", "0"]).ok();
    host.orch(&["system", "docker-socket", "off"]).ok();
    remove_all(host);
}

#[test]
fn killed_agent_leaves_the_former_or_the_reset_data() {
    let host = seeded("");
    let write = |text: &str| {
        host.exec("db", &format!("for f in $(seq 300); do echo {text} | tee /data/f$f >/anonymous/f$f; done"))
    };
    write("saved");
    host.orch(&["snapshot", "create", "--force", "seeded"]).ok();
    write("timed");
    let began = std::time::Instant::now();
    host.orch(&["reset", "seeded"]).ok();
    let span: Duration = began.elapsed();
    for step in 0..16 {
        write(&step.to_string());
        let command = host.start(&["reset", "seeded"]);
        std::thread::sleep(span * step / 20);
        command.signal(Signal::SIGKILL);
        host.kill_agent();
        host.orch(&["up", "-d", "--wait", "db"]).ok();
        let found = host.exec("db", "echo $(cat /data/f* /anonymous/f* | uniq -c)");
        assert!(found == "600 saved" || found == format!("600 {step}"), "step {step}: {found}");
    }
    remove_all(host);
}

#[test]
fn data_of_another_stack_is_not_discarded() {
    let host = seeded("");
    let other = "{name: other, services: {db: {image: busybox, command: ['true'], volumes: ['data:/data']}}, volumes: {data: {name: shop_data, external: true}}}";
    host.write("other.yaml", other);
    host.orch(&["-f", "other.yaml", "up"]).ok();
    host.orch(&["-f", "other.yaml", "down"]).ok();
    host.exec("db", "echo other >>/data/rows");
    host.orch(&["reset", "seeded"]).code(1).says(&["stack other writes to it", "snapshot restore --data-only seeded"]);
    assert_eq!(rows(&host), "seeded other");
    host.orch(&["snapshot", "restore", "--dry-run", "--data-only", "seeded"])
        .ok()
        .says(&["stack other has data in volume shop_data"]);
    remove_all(host);
}

#[test]
fn reset_that_fails_half_way_starts_nothing_and_can_be_repeated() {
    let host = seeded("");
    host.exec("db", "echo tested >>/data/rows");
    let chattr = |flag: &str| {
        host.sh(Place::Host, &format!("chattr {flag} {}/engine/volumes/shop_data/data/rows", host.data().display()))
    };
    chattr("+a");
    host.orch(&["reset", "seeded"]).code(1).says(&["has failed half way", "reset it again"]);
    assert!(host.running().is_empty());
    host.orch(&["start", "db"]).code(125).says(&["shop_data is half reset"]);
    host.orch(&["snapshot", "create", "half"]).code(1).says(&["shop_data is half reset"]);
    chattr("-a");
    host.orch(&["reset", "seeded"]).ok();
    assert_eq!(rows(&host), "seeded");
    remove_all(host);
}

#[test]
fn reset_starts_a_stack_that_is_down_and_leaves_a_stopped_service() {
    let host = seeded("");
    host.exec("db", "echo tested >>/data/rows");
    host.orch(&["down", "-t", "0"]).ok();
    host.orch(&["reset", "seeded"]).ok();
    assert_eq!(rows(&host), "seeded");
    host.orch(&["stop", "-t", "0", "app"]).ok();
    host.orch(&["reset", "seeded"]).ok();
    assert_eq!(Vec::from_iter(host.running().into_keys()), ["shop-db-1"]);
    remove_all(host);
}
