//! One host: whatever removes a volume, its data can come back.

use std::path::PathBuf;

use nix::sys::signal::Signal;
use orch_tests::host::Host;
use orch_tests::machine::Place;
use orch_tests::output::Output;
use orch_tests::traces::tree;
use orch_tests::wait::{WAIT_TIMEOUT, until};
use serde_json::Value;

/// The database saves only when it stops, as Redis does.
const SHOP: &str = "name: shop
services:
  db:
    image: busybox
    command: [sh, -c, 'trap \"cp /dev/shm/f /data/saved; exit 0\" TERM; touch /dev/shm/up; sleep infinity & wait']
    healthcheck: {test: [CMD, test, -e, /dev/shm/up], interval: 100ms, retries: 100}
    environment: [VERSION=1]
    volumes: ['data:/data', /anonymous]
  web: {image: busybox, init: true, command: [sleep, infinity], volumes: ['media:/media']}
volumes: {data: {}, media: {x-snapshot: false}}";

fn deployed_on(host: Host) -> Host {
    host.load("busybox");
    host.stack(SHOP);
    host.up();
    host.exec("db", "echo orders | tee /data/f /anonymous/f /dev/shm/f");
    host.exec("web", "echo films >/media/f");
    host
}

fn deployed() -> Host {
    deployed_on(Host::new())
}

#[track_caller]
fn assert_has_all_data(host: &Host) {
    assert_eq!(host.exec("db", "cat /data/f /anonymous/f"), "orders\norders");
    assert_eq!(host.exec("web", "cat /media/f"), "films");
}

/// The oldest first.
fn trash(host: &Host) -> Vec<Value> {
    let usage = host.orch(&["system", "df", "--format", "json"]).ok().json();
    usage["trash"].as_array().cloned().unwrap_or_default()
}

fn names_in_trash(host: &Host) -> Vec<String> {
    trash(host).iter().map(|volume| volume["name"].as_str().unwrap_or_default().to_owned()).collect()
}

fn in_volume(host: &Host, volume: &str, script: &str) -> String {
    let mount = format!("{volume}:/v");
    host.orch(&["container", "run", "--rm", "-v", &mount, "busybox", "sh", "-c", script]).ok().text().to_owned()
}

fn volumes_folder(host: &Host) -> PathBuf {
    host.data().join("engine/volumes")
}

/// Rewrites the record of a volume, as if it had been created so many days earlier.
fn make_older(host: &Host, volume: &str, days: u64) {
    let file = volumes_folder(host).join(volume).join("volume.json");
    let script = format!(
        "created=$(sed 's/.*\"created\":\\([0-9]*\\).*/\\1/' {file}); sed -i \"s/$created/$((created - {days} * 86400000000000))/\" {file}",
        file = file.display()
    );
    host.sh(Place::Host, &script);
}

fn days_kept(volume: &Value) -> u64 {
    let time = |field: &str| volume[field].as_u64().unwrap_or_default();
    (time("expires_at") - time("removed_at")) / 86_400_000
}

#[test]
fn undo_after_down_v_brings_back_the_stack_with_all_its_data_and_its_last_save() {
    let host = deployed();
    let down = host.orch(&["down", "-v"]).ok();
    assert!(!down.stderr.contains("trash"), "a script gets no note: {}", down.transcript());
    assert_eq!(host.orch(&["volume", "ls", "-q"]).ok().text(), "");

    host.orch(&["undo", "--dry-run"]).ok().prints(&["restore volume shop_data"]);
    assert_eq!(trash(&host).len(), 3);

    let undo = host.orch(&["undo"]).ok();
    assert!(!undo.stderr.contains("warning"), "{}", undo.transcript());
    assert_has_all_data(&host);
    assert_eq!(host.exec("db", "cat /data/saved"), "orders");
    assert_eq!(trash(&host).len(), 0);

    let running = host.running();
    host.orch(&["undo"]).code(1);
    host.up();
    assert_eq!(host.running(), running);
    host.orch(&["down", "-v", "--erase"]).ok();
    host.leaves_no_trace();
}

#[test]
fn terminal_gets_one_line_that_names_the_way_back() {
    let host = deployed();
    let down = host.terminal(&["down", "-v"]).exits_within(WAIT_TIMEOUT).ok();
    assert_eq!(
        down.transcript().matches("the trash keeps the data for 5 minutes; `orch undo` brings it back").count(),
        1
    );

    in_volume(&host, "notes", "echo a >/v/f");
    let removal = host.terminal(&["volume", "rm", "notes"]).exits_within(WAIT_TIMEOUT).ok();
    assert!(removal.transcript().contains("`orch undo notes` brings it back"), "{}", removal.transcript());
}

#[test]
fn undo_after_the_next_up_returns_to_the_version_of_the_data_and_a_second_one_reverses_it() {
    let host = deployed();
    host.orch(&["down", "-v"]).ok();
    host.stack(&SHOP.replace("VERSION=1", "VERSION=2"));
    host.up();
    host.exec("db", "echo new >/data/f");

    host.orch(&["undo"]).ok().says(&["settings and images go back"]);
    assert_has_all_data(&host);
    assert_eq!(host.exec("db", "echo $VERSION"), "1");

    host.orch(&["undo"]).ok();
    assert_eq!(host.exec("db", "cat /data/f; echo $VERSION"), "new\n2");
}

#[test]
fn undo_takes_back_each_command_that_removes_a_part_of_the_data() {
    let host = deployed();
    let removals: [&[&[&str]]; 7] = [
        &[&["down", "-v", "db"]],
        &[&["down", "-v", "db"], &["up", "--wait"]],
        &[&["down", "-v", "db"], &["down", "-v"]],
        &[&["rm", "-sfv"]],
        &[&["up", "--wait", "-V"]],
        &[&["down"], &["volume", "rm", "shop_data", "shop_media"]],
        &[&["down"], &["volume", "prune", "-f", "--all"]],
    ];
    for commands in removals {
        for command in commands {
            host.orch(command).ok();
        }
        let undo = host.orch(&["undo"]).ok();
        assert!(!undo.stderr.contains("warning"), "after {commands:?}: {}", undo.transcript());
        assert_has_all_data(&host);
    }
}

#[test]
fn undo_leaves_the_volumes_of_an_earlier_removal_alone() {
    let host = deployed();
    host.orch(&["down", "-v", "web"]).ok();
    host.up();
    host.exec("web", "echo newer >/media/f");

    host.orch(&["down", "-v", "db"]).ok();
    host.orch(&["undo"]).ok();
    assert_eq!(host.exec("db", "cat /data/f"), "orders");
    assert_eq!(host.exec("web", "cat /media/f"), "newer");
}

#[test]
fn older_data_of_a_stack_comes_back_by_its_id_and_its_name() {
    let host = deployed();
    for _ in 0..3 {
        host.orch(&["down", "-v"]).ok();
        host.up();
        host.exec("db", "echo fixture >/data/f");
    }

    let real = trash(&host).into_iter().find(|volume| volume["name"] == "shop_data").expect("the trash has it");
    host.orch(&["undo", real["id"].as_str().expect("it has an ID")]).ok();
    host.orch(&["undo", "shop_media"]).ok();
    assert_eq!(host.exec("db", "cat /data/f"), "orders");
    assert_eq!(host.exec("web", "cat /media/f"), "films");
}

#[test]
fn undo_after_later_releases_only_names_the_removed_data() {
    let host = deployed();
    host.orch(&["down", "-v"]).ok();
    for version in ["VERSION=2", "VERSION=3"] {
        host.stack(&SHOP.replace("VERSION=1", version));
        host.up();
    }

    let refusal = host.orch(&["undo"]).code(1);
    let advice = refusal.stderr.split('`').find(|text| text.starts_with("orch undo ")).expect("it names a command");
    host.orch(&Vec::from_iter(advice.split(' ').skip(1))).ok();
    assert_has_all_data(&host);
    assert_eq!(host.exec("db", "echo $VERSION"), "3");
}

#[test]
fn data_comes_back_for_other_images_if_its_own_are_gone() {
    let host = deployed();
    host.orch(&["down", "-v", "--rmi", "all"]).ok();
    host.orch(&["image", "prune", "-f", "-a"]).ok();
    host.orch(&["undo"]).code(1).says(&["run `orch up`, and then `orch undo`"]);

    host.load("busybox");
    host.write("Dockerfile", "FROM busybox\nLABEL version=2");
    host.orch(&["image", "build", "-t", "newer", "."]).ok();
    host.orch(&["image", "rm", "-f", "busybox", "busybox:bookworm", "busybox:1.35.0"]);
    host.stack(&SHOP.replace("image: busybox", "image: newer"));
    host.up();
    host.orch(&["undo"]).ok();
    assert_has_all_data(&host);
}

#[test]
fn volume_without_a_stack_comes_back_by_its_name_also_after_a_power_cut() {
    let host = Host::with_busybox();
    in_volume(&host, "notes", "echo first >/v/f");
    host.orch(&["volume", "rm", "notes"]).ok();
    host.orch(&["volume", "inspect", "notes"]).fails();
    host.lose_power();
    host.start_agent();

    host.orch(&["undo", "notes"]).ok();
    assert_eq!(in_volume(&host, "notes", "cat /v/f"), "first");
    host.orch(&["undo", "notes"]).code(1).says(&["the trash has no volume notes"]);

    // The volume that has the name by now takes its place in the trash.
    host.orch(&["volume", "export", "-o", "first.tar", "notes"]).ok();
    in_volume(&host, "notes", "echo second >/v/f");
    host.orch(&["volume", "import", "--force", "notes", "first.tar"]).ok();
    for content in ["second", "first"] {
        host.orch(&["undo", "notes"]).ok();
        assert_eq!(in_volume(&host, "notes", "cat /v/f"), content);
    }
}

#[test]
fn empty_volume_leaves_nothing_and_an_anonymous_one_of_a_container_stays() {
    let host = Host::with_busybox();
    host.orch(&["container", "run", "--rm", "-v", "/v", "busybox", "true"]).ok();
    assert_eq!(trash(&host).len(), 0);

    host.orch(&["container", "run", "--rm", "-v", "/v", "busybox", "sh", "-c", "echo result >/v/f"]).ok();
    let name = names_in_trash(&host).pop().expect("the trash has the volume");
    host.orch(&["undo", &name]).ok();
    assert_eq!(in_volume(&host, &name, "cat /v/f"), "result");
}

#[test]
fn erase_leaves_no_file_of_its_subject_and_spares_all_others() {
    let host = deployed();
    in_volume(&host, "notes", "echo private >/v/f");
    in_volume(&host, "other", "echo other >/v/f");
    host.orch(&["volume", "rm", "other"]).ok();
    host.orch(&["down", "-v"]).ok();
    host.stack(&format!("{SHOP}\nx-snapshots: {{before_up: true}}"));
    host.up();
    host.exec("db", "echo orders | tee /data/f /anonymous/f");

    host.orch(&["down", "-v", "--erase", "db"]).code(2);
    host.orch(&["down", "-v", "--erase"]).ok();
    host.orch(&["volume", "rm", "--erase", "notes"]).ok();
    assert_eq!(names_in_trash(&host), ["other"]);
    let search = format!(
        "cd {}; grep -rlxE 'orders|films|private' volumes snapshots trash || true",
        host.data().join("engine").display()
    );
    until(WAIT_TIMEOUT, "the snapshot's files are gone too", || host.sh(Place::Host, &search).is_empty());
    host.orch(&["undo"]).code(1);

    host.orch(&["volume", "prune", "-f", "--erase"]).ok();
    assert_eq!(trash(&host).len(), 0);
}

#[test]
fn setting_turns_the_trash_off_and_empties_it() {
    let host = deployed();
    host.orch(&["down", "-v", "web"]).ok();
    host.stop_agent();
    host.start_agent_with(&["--trash", "false"]);
    until(WAIT_TIMEOUT, "the trash is empty", || trash(&host).is_empty());

    host.orch(&["down", "-v"]).ok();
    assert_eq!(trash(&host).len(), 0);
    host.orch(&["undo"]).code(1);
}

#[test]
fn data_keeps_its_age_through_an_undo() {
    let host = deployed();
    make_older(&host, "shop_data", 3);
    make_older(&host, "shop_media", 400);
    for _ in 0..2 {
        host.orch(&["down", "-v"]).ok();
        let mut days: Vec<u64> = trash(&host).iter().map(days_kept).collect();
        days.sort_unstable();
        assert_eq!(days, [0, 3, 7]);
        host.up();
        host.orch(&["undo"]).ok();
    }
}

#[test]
fn short_disk_takes_the_youngest_data_first_and_no_write_fails() {
    let host = Host::new();
    host.move_to_small_disk();
    let host = deployed_on(host);
    make_older(&host, "shop_data", 30);
    host.orch(&["down", "-v"]).ok();

    // Together they write more than the disk has.
    for job in 0..30 {
        in_volume(&host, &format!("job{job}"), "head -c 1000000 /dev/zero >/v/f");
        host.orch(&["volume", "rm", &format!("job{job}")]).ok();
    }
    let names = names_in_trash(&host);
    assert!(names.len() < 30 && names.contains(&"shop_data".to_owned()), "{names:?}");

    host.orch(&["undo"]).ok();
    assert_eq!(host.exec("db", "cat /data/f"), "orders");
}

#[test]
fn removal_on_a_short_disk_is_immediate_and_says_so() {
    let host = Host::new();
    host.move_to_small_disk();
    let host = deployed_on(host);
    host.exec("web", "yes | head -c $(df -k /media | awk 'END {printf \"%d\", $(NF-2) * 980}') >/media/f");

    host.orch(&["down", "-v", "web"]).ok().says(&["less than a tenth of the disk is free", "shop_media"]);
    assert_eq!(trash(&host).len(), 0);
    host.orch(&["undo"]).code(1).says(&["volume shop_media cannot come back"]);
}

#[test]
fn trash_makes_room_for_a_container_that_writes() {
    let host = Host::new();
    host.move_to_small_disk();
    host.load("busybox");
    in_volume(&host, "old", "head -c 4000000 /dev/zero >/v/f");
    host.orch(&["volume", "rm", "old"]).ok();

    in_volume(&host, "new", "yes | head -c $(df -k /v | awk 'END {printf \"%d\", $(NF-2) * 980}') >/v/f");
    until(WAIT_TIMEOUT, "the trash is empty", || trash(&host).is_empty());
    in_volume(&host, "new", "head -c 3000000 /dev/zero >/v/g");
}

#[test]
fn undo_of_more_than_half_the_disk_needs_no_copy() {
    let host = Host::new();
    host.move_to_small_disk();
    let host = deployed_on(host);
    host.exec("db", "yes | head -c $(df -k /data | awk 'END {printf \"%d\", $(NF-2) * 700}') >/data/large");

    host.orch(&["down", "-v"]).ok();
    host.orch(&["undo"]).ok();
    host.exec("db", "test -s /data/large");
}

/// Kills the agent as soon as a command has made a file whose path ends so, or has ended. Then starts it again.
fn kill_agent_during(host: &Host, arguments: &[&str], folder: &str, sign: &str) {
    let agent = host.agent().expect("the agent runs");
    let folder = host.data().join("engine").join(folder);
    let before = tree(&folder);

    let mut command = host.start(arguments);
    while !command.ended() && !tree(&folder).iter().any(|path| path.ends_with(sign) && !before.contains(path)) {
        std::thread::yield_now();
    }
    host.kill(agent, Signal::SIGKILL);
    host.start_agent();
    command.exits_within(WAIT_TIMEOUT * 2);
}

#[test]
fn killed_agent_loses_nothing_in_a_removal_or_in_its_undo() {
    let host = deployed();
    for sign in ["volumes/", "closed", "data/f", "data.exchanged"] {
        kill_agent_during(&host, &["down", "-v"], "volumes/.trash", "data/");
        host.orch(&["down", "-v"]).ok();

        kill_agent_during(&host, &["undo"], "snapshots", sign);
        // Before its commit, the `undo` has changed nothing. After it, the next agent finishes it.
        if host.orch(&["ls", "-aq"]).ok().text().is_empty() {
            host.orch(&["undo"]).ok();
        }
        host.up();
        assert_has_all_data(&host);
    }
}

#[test]
fn undo_takes_back_down_v_if_the_volumes_have_a_disk_of_their_own() {
    let host = Host::with_busybox();
    host.stop_agent();
    host.sh(Place::Host, &format!("mount -t tmpfs tmpfs {}/engine/volumes", host.data().display()));
    host.start_agent();
    let host = deployed_on(host);

    host.orch(&["down", "-v"]).ok();
    host.up();
    host.exec("db", "echo new >/data/f");
    host.orch(&["undo"]).ok();
    assert_eq!(host.exec("db", "cat /data/f /anonymous/f"), "orders\norders");
    host.orch(&["undo"]).ok();
    assert_eq!(host.exec("db", "cat /data/f"), "new");

    host.orch(&["snapshot", "create", "first"]).ok();
    host.exec("db", "echo newer >/data/f");
    host.orch(&["snapshot", "restore", "first"]).ok();
    assert_eq!(host.exec("db", "cat /data/f"), "new");
    host.orch(&["undo"]).ok();
    assert_eq!(host.exec("db", "cat /data/f"), "newer");

    host.bash("printf '\\nx-snapshots: {before_up: true}' >>stack.yaml").run().ok();
    host.up();
    host.orch(&["down", "-v"]).ok();
    host.orch(&["undo"]).ok();
    assert_eq!(host.exec("db", "cat /data/f"), "newer");
    assert_eq!(host.orch(&["volume", "ls", "-q"]).ok().stdout.lines().count(), 3);
}

#[test]
fn snapshot_from_before_the_volumes_got_a_disk_is_restored_and_removed() {
    let host = deployed();
    host.orch(&["snapshot", "create", "first"]).ok();
    host.orch(&["down", "-v"]).ok();
    host.stop_agent();
    host.sh(Place::Host, &format!("mount -t tmpfs tmpfs {}/engine/volumes", host.data().display()));
    host.start_agent();

    host.up();
    host.exec("db", "echo new >/data/f");
    host.orch(&["snapshot", "restore", "first"]).ok();
    assert_eq!(host.exec("db", "cat /data/f /anonymous/f"), "orders\norders");

    for name in host.orch(&["snapshot", "ls", "-q"]).ok().stdout.lines() {
        host.orch(&["snapshot", "rm", name]).ok();
    }
    let left = format!(
        "cd {}/engine && find snapshots volumes/.snapshots volumes/.new-* -mindepth 1 2>/dev/null || true",
        host.data().display()
    );
    until(WAIT_TIMEOUT, "the snapshots are deleted", || host.sh(Place::Host, &left).is_empty());
}

#[test]
fn killed_agent_loses_nothing_on_the_way_into_the_snapshot_of_a_removal() {
    let host = deployed();
    host.bash("printf '\\nx-snapshots: {before_up: true}' >>stack.yaml").run().ok();
    for sign in ["volumes/", "/f", "data/data/"] {
        host.up();
        kill_agent_during(&host, &["down", "-v"], "snapshots", sign);
        host.orch(&["down", "-v"]).ok();

        host.orch(&["undo"]).ok();
        assert_eq!(host.exec("db", "cat /data/f /anonymous/f"), "orders\norders");
    }
}

#[test]
fn undo_runs_no_seed_again() {
    let host = Host::with_busybox();
    let seed = "  seed: {image: busybox, command: [sh, -c, 'echo demo >/data/f'], volumes: ['data:/data']}\n  web:";
    host.stack(&SHOP.replace("  web:", seed));
    host.orch(&["up", "-d"]).ok();
    host.becomes("seed", "exited", |container| container["State"] == "exited");
    host.exec("db", "echo orders >/data/f");
    host.exec("web", "echo films >/media/f");

    let removals: [&[&[&str]]; 3] =
        [&[&["down", "-v", "web"]], &[&["down", "-v"]], &[&["down"], &["volume", "rm", "shop_data"]]];
    for commands in removals {
        for command in commands {
            host.orch(command).ok();
        }
        let undo = host.orch(&["undo"]).ok();
        assert!(!undo.stderr.contains("shop-seed-1  Started"), "after {commands:?}: {}", undo.transcript());
        assert_eq!(host.exec("db", "cat /data/f"), "orders", "after {commands:?}");
    }
    host.orch(&["undo"]).code(1).says(&["nothing to undo"]);
}

#[test]
fn ci_under_the_same_name_does_not_hide_the_removal() {
    let host = deployed();
    host.orch(&["down", "-v"]).ok();
    host.orch(&["up", "--wait", "--ttl", "1h"]).ok();
    host.exec("db", "echo fixture | tee /data/f /anonymous/f");
    host.orch(&["down", "-v"]).ok();

    host.orch(&["undo"]).ok();
    assert_has_all_data(&host);
}

#[test]
fn volume_does_not_come_back_in_place_of_that_of_another_stack() {
    let host = deployed();
    host.orch(&["down", "-v"]).ok();
    host.stack(&SHOP.replace("name: shop", "name: blog").replace("{data: {}", "{data: {name: shop_data}"));
    host.up();
    host.exec("db", "echo posts >/data/f");
    host.down();

    host.orch(&["undo", "shop_data"]).code(1).says(&["stack blog"]);
    assert_eq!(in_volume(&host, "shop_data", "cat /v/f"), "posts");
}

#[test]
fn undo_names_the_data_that_it_leaves_in_the_trash() {
    let host = deployed();
    let follow_note = |output: Output| {
        let note = output.stderr.lines().find(|line| line.starts_with("note:")).expect("there is a note");
        let advice = note.split('`').nth(1).expect("it names a command");
        host.orch(&Vec::from_iter(advice.split(' ').skip(1))).ok();
    };
    host.orch(&["down", "-v"]).ok();
    host.up();
    host.exec("db", "echo fixture | tee /data/f /anonymous/f");
    host.orch(&["down", "-v"]).ok();
    follow_note(host.orch(&["undo"]).ok());
    host.orch(&["undo", "media"]).ok();
    assert_has_all_data(&host);

    host.stack(&format!("{SHOP}\nx-snapshots: {{before_up: true}}"));
    host.up();
    host.orch(&["down", "-v"]).ok();
    follow_note(host.orch(&["undo"]).ok().says(&["snapshot down-"]));
    assert_has_all_data(&host);
}

#[test]
fn undo_takes_back_down_v_of_a_stack_that_only_run_has_used() {
    let host = Host::with_busybox();
    host.stack("{name: shop, services: {db: {image: busybox, volumes: ['data:/data']}}, volumes: {data: {}}}");
    host.orch(&["run", "--rm", "db", "sh", "-c", "echo orders >/data/f"]).ok();

    host.orch(&["down", "-v"]).ok();
    host.orch(&["undo"]).ok();
    assert_eq!(host.orch(&["run", "--rm", "db", "cat", "/data/f"]).ok().text(), "orders");
}
