//! One host: snapshots, restores and `undo`.

use std::time::Duration;

use nix::sys::signal::Signal;
use orch_tests::backup::PASSPHRASE;
use orch_tests::host::Host;
use orch_tests::host_kind::HostKind;
use orch_tests::wait::{WAIT_TIMEOUT, until};

const SHOP: &str = "
name: shop
services:
  db: {image: busybox, init: true, command: [sleep, infinity], environment: {MODE: '${MODE:-one}'}, volumes: ['data:/data', /anonymous]}
volumes: {data: {}}
";

/// Two volumes that get the same numbers, one after the other, and enough files for a pause that can be seen.
const WRITER: &str = r#"
name: shop
services:
  db:
    image: busybox
    init: true
    volumes: ['a:/a', 'b:/b']
    command: [sh, -c, '${IDLE:+exec sleep infinity;} cd /a; seq 2000 | xargs touch; i=0; while :; do i=$$((i+1)); echo $$i >>/a/log; echo $$i >>/b/log; done']
volumes: {a: {}, b: {}}
"#;

fn names(host: &Host) -> String {
    host.orch(&["-q", "snapshot", "ls"]).ok().lines().join(" ")
}

fn folders(host: &Host) -> usize {
    std::fs::read_dir(host.data().join("engine/snapshots")).map_or(0, Iterator::count)
}

fn remove_all(host: Host) {
    host.orch(&["--profile", "*", "down", "-v", "-t", "0"]).ok();
    for name in host.orch(&["-q", "snapshot", "ls"]).ok().lines() {
        host.orch(&["snapshot", "rm", name]).ok();
    }
    until(WAIT_TIMEOUT, "the folders of snapshots are gone", || folders(&host) == 0);
    host.leaves_no_trace();
}

#[test]
fn restore_gives_back_files_and_stack_after_down_v() {
    let host = Host::with_busybox();
    host.stack(SHOP);
    host.up();
    host.exec(
        "db",
        "cd /data; echo one >a; chmod 2640 a; touch -d '2020-02-02 02:02:02' a; ln a b; ln -s /etc/passwd link; mkfifo pipe; \
         mkdir -m 700 empty; truncate -s 1G holes; echo end >>holes; echo nameless >/anonymous/f",
    );
    let look = || {
        host.exec("db", "cd /data; stat -c '%n %F %a %s %h %Y' a b holes pipe; stat -c '%n %a' *; readlink link; cat a /anonymous/f; du -m holes")
    };
    let (before, process) = (look(), host.running());
    assert_eq!(host.orch(&["snapshot", "create", "first"]).ok().text(), "first");
    assert_eq!(host.running(), process);

    host.exec("db", "cd /data; echo two >a; rm b link; echo new >later; chmod 777 empty; rm /anonymous/f");
    host.orch(&["snapshot", "restore", "first"]).ok().says(&["the data that is replaced"]);
    assert_eq!(look(), before);
    host.orch(&["plan"]).ok().prints(&["nothing to do"]);
    host.orch(&["undo"]).ok();
    assert_eq!(host.exec("db", "cat /data/a /data/later; ls /anonymous"), "two\nnew");

    host.orch(&["down", "-v", "-t", "0"]).ok();
    host.invoke(&["-p", "shop", "snapshot", "restore", "first"]).folder(std::path::Path::new("/")).run().ok();
    assert_eq!(look(), before);
    remove_all(host);
}

#[test]
fn undo_takes_back_an_upgrade_and_each_redo_keeps_its_data() {
    let host = Host::with_busybox();
    host.stack(SHOP);
    host.orch(&["up", "-d", "--snapshot"]).ok();
    host.orch(&["up", "-d", "--snapshot"]).ok();
    assert_eq!(names(&host), "");
    host.orch(&["undo"]).code(1).says(&["nothing to undo"]);
    host.exec("db", "echo old >/data/rows");
    host.invoke(&["up", "-d", "--snapshot"]).env("MODE", "two").run().ok().says(&["orch undo"]);
    host.exec("db", "echo migrated >/data/rows");
    host.orch(&["snapshot", "create", "mine"]).ok();
    for wanted in ["one old", "two migrated"].repeat(3) {
        host.orch(&["undo"]).ok();
        assert_eq!(host.exec("db", "echo $MODE $(cat /data/rows)"), wanted);
    }
    let causes: Vec<String> =
        host.orch(&["snapshot", "ls", "--format", "{{.cause}}"]).ok().lines().into_iter().map(str::to_owned).collect();
    assert_eq!(causes, ["manual", "restore", "restore", "restore", "restore", "restore", "restore"]);
    remove_all(host);
}

#[test]
fn all_volumes_are_of_one_instant() {
    volumes_are_of_one_instant(Host::new());
}

#[test]
fn volumes_are_of_one_instant_without_control_groups() {
    volumes_are_of_one_instant(Host::of_kind(HostKind::Rootless));
}

fn volumes_are_of_one_instant(host: Host) {
    host.load("busybox");
    host.stack(WRITER);
    host.up();
    host.exec("db", "until [ -s /b/log ]; do usleep 10000; done");
    for name in ["a", "b", "c"] {
        host.orch(&["snapshot", "create", name]).ok();
    }
    host.orch(&["snapshot", "create", "--max-pause", "1ms", "late"]).code(1).says(&["within the pause", "log"]);
    host.invoke(&["up", "-d"]).env("IDLE", "1").run().ok();
    for name in ["a", "b", "c"] {
        host.orch(&["snapshot", "restore", "--data-only", name]).ok();
        let ahead = host.exec("db", "echo $(($(wc -l </a/log) - $(wc -l </b/log)))");
        assert!(ahead == "0" || ahead == "1", "snapshot {name}: one volume is {ahead} lines ahead");
    }
    remove_all(host);
}

#[test]
fn refusals_change_nothing() {
    let host = Host::with_busybox();
    host.write("uploads/file", "");
    host.write("password", "hunter2");
    host.stack(
        "name: shop
services:
  db: {image: busybox, init: true, command: [sleep, infinity], secrets: [password], volumes: ['data:/data', 'cache:/cache', './uploads:/uploads']}
volumes: {data: {}, cache: {x-snapshot: false}}
secrets: {password: {file: ./password}}",
    );
    host.up();
    let write = |text: &str| host.exec("db", &format!("echo {text} | tee /data/f /cache/f"));
    write("1");
    assert!(!host.orch(&["snapshot", "create", "--dry-run", "a"]).ok().stderr.contains("uploads"));
    host.exec("db", "echo photo >/uploads/new");
    let created = host.orch(&["snapshot", "create", "a"]).ok().says(&["uploads (bind mount)"]);
    assert!(!created.stderr.contains("shop_cache"), "the file has left it out: {created:?}");
    assert!(!host.orch(&["snapshot", "inspect", "a"]).ok().text().contains("hunter"));
    write("2");
    let process = host.running();
    host.orch(&["snapshot", "create", "a"]).code(1).says(&["--force"]);
    host.orch(&["snapshot", "create", "now"]).code(2);
    host.orch(&["snapshot", "rm", "a", "missing"]).code(1).says(&["missing"]);
    host.orch(&["--dry-run", "snapshot", "restore", "a"])
        .ok()
        .prints(&["restore volume shop_data", "recreate container shop-db-1"]);
    host.orch(&["container", "create", "--name", "reader", "-v", "shop_data:/d", "busybox", "true"]).ok();
    host.orch(&["snapshot", "restore", "a"]).code(1).says(&["container reader"]);
    host.orch(&["container", "rm", "reader"]).ok();
    assert_eq!((names(&host).as_str(), host.running()), ("a", process));

    host.orch(&["snapshot", "restore", "a"]).ok();
    assert_eq!(host.exec("db", "cat /data/f /cache/f"), "1\n2");
    remove_all(host);
}

#[test]
fn containers_go_on_when_the_agent_stalls_or_dies_in_the_pause() {
    guard_ends_the_pause(Host::new());
}

#[test]
fn stopped_processes_go_on_when_the_agent_stalls_or_dies() {
    guard_ends_the_pause(Host::of_kind(HostKind::Rootless));
}

fn guard_ends_the_pause(host: Host) {
    host.load("busybox");
    host.stack(WRITER);
    host.up();
    host.exec("db", "until [ -s /b/log ]; do usleep 10000; done");
    let (process, log) = (host.running(), host.data().join("engine/volumes/shop_b/data/log"));
    let size = || std::fs::metadata(&log).map_or(0, |found| found.len());
    let has_guard = || host.processes().all().into_iter().any(|pid| host.processes().command(pid).contains("--thaw"));
    for signal in [Signal::SIGSTOP, Signal::SIGKILL] {
        let agent = host.agent().expect("the agent runs");
        // The guard shows that the signal has met the pause.
        until(WAIT_TIMEOUT * 4, "the agent is stopped in a pause", || {
            let mut command = host.start(&["snapshot", "create", "--max-pause", "1s", "--force", "cut"]);
            while !command.ended() && !has_guard() {}
            host.signal(agent, Signal::SIGSTOP);
            let is_in_pause = has_guard();
            if is_in_pause {
                command.signal(Signal::SIGKILL);
            } else {
                host.signal(agent, Signal::SIGCONT);
                command.exits_within(WAIT_TIMEOUT).ok();
            }
            is_in_pause
        });
        host.signal(agent, signal);
        until(WAIT_TIMEOUT, "the guard has thawed the container", || !has_guard());
        let before = size();
        until(WAIT_TIMEOUT, "the container writes", || size() > before);
        if signal == Signal::SIGSTOP {
            host.signal(agent, Signal::SIGCONT);
        }
    }
    host.orch(&["snapshot", "create", "after"]).ok();
    assert_eq!(host.running(), process);
    remove_all(host);
}

#[test]
fn killed_agent_leaves_the_former_or_the_restored_data() {
    let host = Host::with_busybox();
    host.stack(SHOP);
    host.up();
    host.exec("db", "cd /data; seq 300 | xargs touch; echo saved | tee /data/f /anonymous/f");
    host.orch(&["snapshot", "create", "saved"]).ok();
    let began = std::time::Instant::now();
    host.orch(&["snapshot", "restore", "saved"]).ok();
    // Most of that time is the wait for readiness.
    let span = began.elapsed().saturating_sub(Duration::from_millis(900)).max(Duration::from_millis(200));
    for step in 0..12 {
        host.exec("db", &format!("echo {step} | tee /data/f /anonymous/f"));
        let command = host.start(&["snapshot", "restore", "saved"]);
        std::thread::sleep(span * step / 12);
        command.signal(Signal::SIGKILL);
        host.kill_agent();
        host.up();
        let found = host.exec("db", "echo $(cat /data/f /anonymous/f)");
        if found == "saved saved" {
            host.orch(&["undo"]).ok();
        }
        assert_eq!(host.exec("db", "echo $(cat /data/f /anonymous/f)"), format!("{step} {step}"), "it had {found}");
    }
    remove_all(host);
}

#[test]
fn restore_prints_its_warnings_after_its_agent_was_killed() {
    let host = Host::with_busybox();
    let up = |keys: &str| {
        host.stack(&format!(
            "name: shop\nvolumes: {{data: }}\nservices: {{db: {{image: busybox, command: sleep 1d, volumes: [data:/data], {keys}}}}}"
        ));
        host.up();
    };
    up("init: true");
    host.orch(&["snapshot", "create", "open"]).ok();
    up("x-egress: [], stop_grace_period: 4s");
    let restore = host.start(&["snapshot", "restore", "open"]);
    until(WAIT_TIMEOUT, "the restore is committed", || restore.stderr().contains("stopping containers"));
    host.kill_agent();
    host.start_agent();
    restore.exits_within(WAIT_TIMEOUT).ok().says(&["loses `x-egress`"]);
    remove_all(host);
}

#[test]
fn snapshot_that_would_fill_the_disk_is_refused() {
    let host = Host::with_busybox();
    host.move_to_small_disk();
    host.stack(SHOP);
    host.up();
    host.exec("db", "head -c $(($(df -k /data | awk 'END {print $4}') * 600)) /dev/urandom >/data/big");
    host.orch(&["snapshot", "create"]).code(1).says(&["not enough space"]);
    until(WAIT_TIMEOUT, "its folder is gone", || folders(&host) == 0);
    assert_eq!(names(&host), "");
    host.orch(&["down", "-v", "-t", "0"]).ok();
}

#[test]
fn undo_gives_each_volume_its_own_data_back() {
    let host = Host::with_busybox();
    let up = |file: &str| {
        host.stack(file);
        host.orch(&["up", "-d", "--snapshot"]).ok();
    };
    let read = |volume: &str| {
        host.orch(&["container", "run", "--rm", "-v", &format!("{volume}:/v"), "busybox", "cat", "/v/f"])
            .ok()
            .text()
            .to_owned()
    };
    up(SHOP);
    host.exec("db", "echo old >/data/f");
    host.orch(&["snapshot", "create", "old"]).ok();
    host.exec("db", "echo new >/data/f");
    up(&SHOP.replace("data: {}", "data: {x-snapshot: false}"));
    host.orch(&["snapshot", "restore", "old"]).ok();
    host.orch(&["undo"]).ok();
    assert_eq!(read("shop_data"), "new");

    up(SHOP);
    up(&SHOP.replace("data: {}", "data: {name: other}"));
    host.exec("db", "echo other >/data/f");
    host.orch(&["snapshot", "restore", "old"]).ok();
    host.orch(&["undo"]).ok();
    assert_eq!([read("shop_data"), read("other")], ["new", "other"]);

    // This `up` mounts a volume again.
    up(SHOP);
    host.exec("db", "echo migrated >/data/f");
    host.orch(&["undo"]).ok();
    up(SHOP);
    assert_eq!([host.exec("db", "cat /data/f"), read("other")], ["new", "other"]);
    host.orch(&["volume", "rm", "other"]).ok();
    remove_all(host);
}

#[test]
fn snapshots_follow_the_disk_after_a_restore_of_the_cluster() {
    let host = Host::with_busybox();
    host.stack(SHOP);
    host.up();
    let file = host.folder().join("backup");
    for name in ["kept", "removed"] {
        host.orch(&["snapshot", "create", name]).ok();
    }
    host.back_up(&file);
    host.exec("db", "echo later >/data/f");
    host.orch(&["snapshot", "create", "later"]).ok();
    host.orch(&["snapshot", "rm", "removed"]).ok();
    host.exec("db", "rm /data/f");
    until(WAIT_TIMEOUT, "its folder is gone", || folders(&host) == 2);
    host.restore(&file, PASSPHRASE, &["--force"]).ok();
    until(WAIT_TIMEOUT, "the list is that of the disk", || names(&host) == "kept later");
    host.orch(&["snapshot", "restore", "later"]).ok().says(&["only the data"]);
    assert_eq!(host.exec("db", "cat /data/f"), "later");
    host.orch(&["down", "-v", "-t", "0"]).ok();
}

#[test]
fn snapshot_has_the_volumes_of_run_and_outlasts_retries_of_an_upgrade() {
    let host = Host::with_busybox();
    let tool = "  tool: {image: busybox, profiles: [tools], volumes: ['notes:/notes']}\nvolumes: {notes: {}, ";
    host.stack(&SHOP.replace("\nvolumes: {", &format!("\n{tool}")));
    host.up();
    host.orch(&["run", "--rm", "tool", "sh", "-c", "echo kept >/notes/f"]).ok();
    let upgrade = || {
        host.invoke(&["up", "-d", "--snapshot", "--force-recreate", "--scale", "db=2"]).env("MODE", "two").run().ok()
    };
    upgrade();
    let good = names(&host);
    (0..6).for_each(|_| drop(upgrade()));
    assert_eq!(names(&host).split(' ').count(), 5);
    host.orch(&["snapshot", "restore", "--dry-run", &good]).ok().says(&["anonymous volume db.2:/anonymous"]);
    host.orch(&["--profile", "*", "down", "-v", "-t", "0"]).ok();
    host.orch(&["snapshot", "restore", &good]).ok();
    assert_eq!(host.exec("db", "echo $MODE"), "one");
    host.orch(&["run", "--rm", "tool", "cat", "/notes/f"]).ok().prints(&["kept"]);
    remove_all(host);
}

#[test]
fn run_keeps_the_version_of_a_database_and_undo_repeats_no_finished_tool() {
    let host = Host::with_busybox();
    let tool = "\n  reset: {image: busybox, profiles: [tools], depends_on: [db], volumes: ['data:/data'], command: [rm, -f, /data/f]}\nvolumes:";
    host.stack(&format!("x-snapshots: {{before_up: true}}{}", SHOP.replace("\nvolumes:", tool)));
    host.orch(&["up", "-d", "reset"]).ok();
    host.orch(&["wait", "reset"]).ok();
    host.exec("db", "echo kept >/data/f");
    host.invoke(&["run", "--rm", "reset", "true"]).env("MODE", "two").run().ok().says(&["db keeps its version"]);
    host.invoke(&["up", "-d"]).env("MODE", "two").run().ok().says(&["orch undo"]);
    host.exec("db", "rm /data/f");
    assert_eq!(names(&host).split(' ').count(), 1, "the leader takes no second snapshot");
    host.orch(&["undo"]).ok();
    assert_eq!(host.exec("db", "echo $MODE $(cat /data/f)"), "one kept");
    remove_all(host);
}

#[test]
fn restore_keeps_the_service_of_a_profile_that_is_scaled_to_zero() {
    let host = Host::with_busybox();
    host.stack(&SHOP.replace("\nvolumes:", "\n  extra: {image: busybox, profiles: [more], scale: 0}\nvolumes:"));
    host.orch(&["--profile", "more", "up", "-d"]).ok();
    host.orch(&["snapshot", "create", "a"]).ok();
    host.orch(&["snapshot", "restore", "a"]).ok();
    host.orch(&["service", "ls"]).ok().prints(&["shop_extra"]);
    remove_all(host);
}

#[test]
fn restore_repeats_only_the_jobs_whose_results_its_data_lacks() {
    let host = Host::with_busybox();
    host.stack(
        "name: shop
services:
  migrate: {image: busybox, command: [sh, -c, 'echo ${STEP:-one} >>/data/log'], volumes: ['data:/data'], deploy: {mode: replicated-job}}
  db:
    image: busybox
    init: true
    command: [sleep, infinity]
    volumes: ['data:/data']
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes: {data: {}}",
    );
    let log = || host.exec("db", "echo $(cat /data/log)");
    host.up();
    host.orch(&["snapshot", "create", "first"]).ok();
    host.invoke(&["up", "--wait", "--snapshot"]).env("STEP", "two").run().ok();
    host.orch(&["undo"]).ok();
    assert_eq!(log(), "one");
    host.orch(&["up", "--wait"]).ok().says(&["up to date"]);
    host.orch(&["undo"]).ok();
    assert_eq!(log(), "one two");
    host.orch(&["snapshot", "restore", "--data-only", "first"]).ok();
    assert_eq!(log(), "one two");
    host.orch(&["down", "-v"]).ok();
    host.orch(&["snapshot", "restore", "first"]).ok();
    assert_eq!(log(), "one");
    host.orch(&["logs"]).ok();
    host.orch(&["start", "--wait", "migrate"]).ok();
    assert_eq!(log(), "one one");
}
