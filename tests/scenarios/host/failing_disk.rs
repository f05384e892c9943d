//! One host whose disk is read-only or full: orch says what is true, and the commands that help still work.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use orch_tests::disk::{Disk, FileSystem};
use orch_tests::host::Host;
use orch_tests::machine::Place;
use orch_tests::receiver::Receiver;
use orch_tests::wait::{WAIT_TIMEOUT, until};

const IDLE: &str = "image: busybox, init: true, command: sleep infinity, restart: always";

/// A host on an ext4 of its own, with the stack `shop` and a notification.
fn shop() -> (Host, Receiver) {
    let host = Host::with_busybox();
    Disk::attach(&host, FileSystem::Ext4, 64);
    let receiver = Receiver::start(&host, Ipv4Addr::LOCALHOST);
    host.orch(&["notify", "add", "team", "--url", &receiver.url()]).ok();
    host.stack(&format!("name: shop\nservices: {{db: {{{IDLE}}}}}"));
    host.up();
    (host, receiver)
}

/// Kills the container of `db`, and waits until `ps` shows that it cannot start again.
fn crash(host: &Host) {
    host.kill(host.process(&host.container("db")), Signal::SIGKILL);
    host.becomes("db", "it has failed", |container| container["state"] == "failed");
}

#[test]
fn read_only_disk_is_a_problem_with_a_message_and_ps_stays_true() {
    let (host, receiver) = shop();

    Disk::of(&host).fail();

    let message = receiver.gets("begin", "node-down");
    assert!(message["text"].as_str().unwrap().contains("is read-only"), "{message}");
    let status = host.orch(&["status"]).code(1).prints(&["cannot store anything"]);
    assert!(!status.transcript().contains("leader"), "{}", status.transcript());

    crash(&host);
    let messages = receiver.messages();
    assert_eq!(messages.iter().filter(|message| message["problem"]["kind"] == "node-down").count(), 1, "{messages:#?}");
    host.orch(&["notify", "test", "team"]).ok();
}

#[test]
fn full_disk_takes_the_down_that_frees_it_and_the_host_heals() {
    let (host, receiver) = shop();
    host.write("hog.yaml", &format!("name: hog\nservices: {{a: {{{IDLE}, volumes: ['d:/d']}}}}\nvolumes: {{d: {{}}}}"));
    host.orch(&["-f", "hog.yaml", "up", "-d", "--wait"]).ok();
    host.orch(&["-p", "hog", "exec", "-T", "a", "dd", "if=/dev/zero", "of=/d/x", "bs=1M", "count=30"]).ok();
    Disk::of(&host).fill_with_log();

    crash(&host);
    host.orch(&["config", "create", "last", "config"]).fails().says(&["is full", "down -v"]);
    let begin = receiver.gets("begin", "node-down");
    assert!(begin["text"].as_str().unwrap().contains("is full"), "{begin}");

    host.orch(&["-p", "hog", "down", "-v", "-t", "0"]).ok();
    receiver.gets("end", "node-down");
    host.orch(&["restart", "db"]).ok();
    let messages = receiver.messages();
    assert_eq!(messages.iter().filter(|message| message["problem"]["kind"] == "node-down").count(), 2, "{messages:#?}");
}

/// The stack `shop` with a volume that has data, and with this `x-snapshots`.
fn protected_shop(host: &Host, policy: &str) {
    host.stack(&format!(
        "name: shop\nx-snapshots: {policy}\nservices: {{db: {{{IDLE}, volumes: ['data:/data']}}}}\nvolumes: {{data: {{}}}}"
    ));
    host.up();
    host.exec("db", "echo orders >/data/file");
}

#[test]
fn snapshot_is_sent_from_a_disk_that_is_full_or_read_only() {
    let host = Host::with_busybox();
    Disk::attach(&host, FileSystem::Ext4, 64);
    protected_shop(&host, "{}");
    let with_repo = |words: &[&str]| {
        host.invoke(&[&["snapshot"], words, &["--repo", "repo"]].concat()).env("ORCH_PASSPHRASE", "correct").run()
    };
    for name in ["full", "failed"] {
        host.orch(&["snapshot", "create", name]).ok();
    }

    Disk::of(&host).fill_with_log();
    with_repo(&["push", "full"]).ok();

    Disk::of(&host).free();
    Disk::of(&host).fail();
    host.orch(&["volume", "create", "other"]).fails().says(&["snapshot push"]);
    with_repo(&["push", "failed"]).ok();
    with_repo(&["ls"]).ok().prints(&["full", "failed"]);
}

#[test]
fn full_disk_takes_the_erasure_of_a_stack_with_snapshots() {
    let host = Host::with_busybox();
    Disk::attach(&host, FileSystem::Ext4, 64);
    protected_shop(&host, "{before_up: true}");
    host.down();
    until(WAIT_TIMEOUT, "the removal has freed its blocks", || {
        orch_tests::traces::tree(&host.path(host.data()).join("engine/trash")).is_empty()
    });
    Disk::of(&host).fill();

    host.orch(&["down", "-v", "--erase"]).ok();

    assert_eq!(host.orch(&["volume", "ls", "-q"]).ok().text(), "");
}

#[test]
fn disk_that_hangs_ends_a_change_and_is_a_problem() {
    let (host, receiver) = shop();
    let freeze = |option: &str| host.sh(Place::Host, &format!("fsfreeze {option} {}", host.data().display()));

    freeze("--freeze");
    let mut change = host.start(&["volume", "create", "data"]);
    // Nothing may panic before the thaw: no process can end on a frozen disk.
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !change.ended() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(100));
    }
    let status = host.orch(&["status"]);
    while receiver.messages().is_empty() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(100));
    }
    freeze("--unfreeze");

    change.exits_within(WAIT_TIMEOUT).fails().says(&["does not answer"]);
    status.code(1).prints(&["cannot store anything"]);
    receiver.gets("begin", "node-down");
    receiver.gets("end", "node-down");
}

#[test]
fn disk_that_hangs_on_an_idle_host_is_a_problem_that_the_doctor_names() {
    let (host, _receiver) = shop();
    let freeze = |option: &str| host.sh(Place::Host, &format!("fsfreeze {option} {}", host.data().display()));

    freeze("--freeze");
    // Nothing may panic before the thaw: no process can end on a frozen disk.
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while host.orch(&["status"]).code == 0 && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(500));
    }
    let (status, mut doctor) = (host.orch(&["status"]), host.start(&["system", "doctor"]));
    while !doctor.ended() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(100));
    }
    freeze("--unfreeze");

    status.code(1).prints(&["does not answer"]);
    doctor.exits_within(WAIT_TIMEOUT).fails().prints(&["FAIL disk", "does not answer"]);
    until(WAIT_TIMEOUT, "the problem ends", || host.orch(&["status"]).code == 0);
}

#[test]
fn disk_that_is_mounted_over_the_data_directory_is_a_problem() {
    let host = Host::with_busybox();
    let data = host.data().display().to_string();

    host.sh(Place::Host, &format!("mount -t tmpfs none {data}"));

    until(WAIT_TIMEOUT, "status names it", || host.orch(&["status"]).stdout.contains("restart the agent"));
    host.sh(Place::Host, &format!("umount -l {data}"));
    until(WAIT_TIMEOUT, "the problem ends", || host.orch(&["status"]).code == 0);
}

#[test]
fn idle_service_stays_awake_on_a_full_disk() {
    let host = Host::with_busybox();
    Disk::attach(&host, FileSystem::Ext4, 64);
    host.stack("services: {web: {image: busybox, init: true, command: httpd -f, expose: [80], x-idle: 3s}}");
    host.up();

    Disk::of(&host).fill();
    std::thread::sleep(Duration::from_secs(5));

    assert_eq!(host.container("web")["state"], "running");
    Disk::of(&host).free();
    host.becomes("web", "it sleeps", |container| container["state"] == "sleeping");
}

#[test]
fn doctor_names_a_disk_with_errors() {
    let host = Host::with_busybox();
    Disk::attach(&host, FileSystem::Xfs, 320);

    Disk::of(&host).cut_power();

    until(WAIT_TIMEOUT, "status names it", || host.orch(&["status"]).stdout.contains("has an I/O error"));
    host.orch(&["system", "doctor"]).fails().prints(&["FAIL disk", "dmesg"]);
}

/// A host whose volumes have an ext4 of their own, and their folder.
fn with_disk_for_volumes() -> (Host, String) {
    let host = Host::with_busybox();
    let volumes = host.data().join("engine/volumes").display().to_string();
    host.stop_agent();
    let script = format!(
        "truncate -s 32M {volumes}.disk; mkfs.ext4 -q -m 0 -e remount-ro {volumes}.disk; mount {volumes}.disk {volumes}"
    );
    host.sh(Place::Host, &script);
    (host, volumes)
}

#[test]
fn full_disk_of_the_volumes_takes_the_erasure_of_a_stack_with_snapshots() {
    let (host, volumes) = with_disk_for_volumes();
    protected_shop(&host, "{before_up: true}");
    host.sh(Place::Host, &format!("cd {volumes}/shop_data; seq $(stat -f -c %d .) | xargs touch"));

    host.orch(&["down", "-v", "--erase"]).ok();

    assert_eq!(host.orch(&["volume", "ls", "-q"]).ok().text(), "");
}

#[test]
fn read_only_disk_of_the_volumes_is_a_problem() {
    let (host, volumes) = with_disk_for_volumes();
    protected_shop(&host, "{}");

    host.sh(
        Place::Host,
        &format!("echo test >/sys/fs/ext4/$(basename $(findmnt -no SOURCE {volumes}))/trigger_fs_error"),
    );

    until(WAIT_TIMEOUT, "status names it", || host.orch(&["status"]).stdout.contains("volumes is read-only"));
}

#[test]
fn start_that_keeps_failing_is_tried_ever_less_often() {
    let (host, _receiver) = shop();
    // A run of this length resets the pauses.
    std::thread::sleep(Duration::from_secs(10));
    Disk::of(&host).fill();
    crash(&host);

    let attempt = |number: u64| {
        let seen = host.becomes("db", "it has tried again", |container| {
            container["restarts"].as_u64() >= Some(number) && container["state"] == "failed"
        });
        seen["finished_at"].as_str().unwrap().parse::<jiff::Timestamp>().unwrap()
    };
    let (fifth, sixth) = (attempt(5), attempt(6));
    assert!(sixth.duration_since(fifth).as_millis() >= 1600, "{fifth}, {sixth}");

    Disk::of(&host).free();
    until(WAIT_TIMEOUT, "it runs again", || host.container("db")["state"] == "running");
}
