//! `volume mv` of a folder.

use orch_tests::cluster::Hosts;
use orch_tests::machine::Place;

const KEYS: &str = "image: busybox, init: true, deploy: {update_config: {monitor: 200ms}}";
const SAVES_AT_STOP: &str = r#"[sh, -c, 'trap "echo saved >>/data/rows; exit" TERM; sleep infinity & wait']"#;

/// A writer with these further mounts and a reader on host2, and the path of their folder. Each host has its own files there.
fn shop_on_the_worker(mounts: &str, of_stack: &str) -> (Hosts, String) {
    let hosts = Hosts::cluster(&["worker"]);
    hosts.load("busybox");
    let manager = hosts.host(1);
    let disk = manager.folder().join("disk").display().to_string();
    for number in [1, 2] {
        hosts.host(number).sh(Place::Host, &format!("mkdir -p {disk}; mount -t tmpfs none {disk}"));
    }

    manager.stack(&format!(
        "name: shop
services:
  db: {{{KEYS}, command: {SAVES_AT_STOP}, volumes: ['./disk/pg:/data'{mounts}]}}
  web: {{{KEYS}, command: [sleep, infinity], volumes: ['./disk/pg:/data:ro']}}
{of_stack}"
    ));
    manager.orch(&["node", "update", "--availability", "pause", "host1"]).ok();
    manager.up();
    manager.orch(&["node", "update", "--availability", "active", "host1"]).ok();
    manager.exec("db", "echo orders >/data/rows");
    (hosts, format!("{disk}/pg"))
}

#[test]
fn folder_moves_with_its_writer_and_reader_and_the_former_copy_stays() {
    for of_stack in ["", "x-snapshots: {include: [./disk/pg]}"] {
        let (hosts, folder) = shop_on_the_worker("", of_stack);
        let manager = hosts.host(1);

        manager.orch(&["volume", "mv", "./disk/pg", "host1"]).ok().says(&["host2 keeps its copy as", "pg.moved"]);
        assert_eq!((hosts.running(1).len(), hosts.running(2).len()), (2, 0), "{of_stack}");
        assert_eq!(manager.exec("web", "xargs </data/rows"), "orders saved");
        assert_eq!(hosts.host(2).sh(Place::Host, &format!("xargs <{folder}.moved/rows")).trim(), "orders saved");
        manager.up();
        manager.orch(&["snapshot", "create", "moved"]).ok();
        manager.orch(&["status"]).ok();

        manager.orch(&["volume", "mv", &folder, "host2"]).ok();
        manager.orch(&["volume", "export", &folder, "-o", "pg.tar"]).ok();
        let rows = manager.bash("mkdir out; tar -xf pg.tar -C out; xargs <out/rows").run().ok();
        assert_eq!(rows.text(), "orders saved saved");
    }
}

#[test]
fn move_replaces_no_files_and_leaves_no_running_service_without_its_volume() {
    let (hosts, folder) = shop_on_the_worker(", 'data:/more'", "volumes: {data: {}}");
    let manager = hosts.host(1);
    let mv = |what: &str| manager.orch(&["volume", "mv", what, "host1"]);
    mv("./disk/other").code(1).says(&["no service writes to it"]);
    mv(&folder).code(1).says(&["also needs volume shop_data", "`orch down`"]);

    manager.orch(&["down"]).ok();
    manager.sh(Place::Host, &format!("mkdir {folder}; echo own >{folder}/rows"));
    mv(&folder).code(1).says(&["host1 has other files there"]);

    manager.sh(Place::Host, &format!("rm -r {folder}"));
    mv(&folder).ok();
    mv("shop_data").ok();
    manager.up();
    assert_eq!(hosts.running(1).len(), 2);
    assert_eq!(manager.exec("db", "xargs </data/rows"), "orders saved");
}

#[test]
fn move_takes_no_other_files_for_a_missing_folder_and_goes_on_after_its_renaming() {
    let (hosts, folder) = shop_on_the_worker("", "");
    let (manager, worker) = (hosts.host(1), hosts.host(2));
    manager.orch(&["stop"]).ok();
    manager.sh(Place::Host, &format!("mkdir {folder}; echo stale >{folder}/rows"));
    worker.sh(Place::Host, &format!("mv {folder} {folder}.unmounted"));
    manager.orch(&["volume", "mv", &folder, "host1"]).code(1).says(&["is missing"]);

    let archive = manager.folder().join("rows.tar").display().to_string();
    // As after a crash between the renaming and the record of the new home.
    worker.sh(
        Place::Host,
        &format!("mv {folder}.unmounted {folder}; tar -cf {archive} --posix -C {folder} .; mv {folder} {folder}.moved"),
    );
    manager.sh(Place::Host, &format!("rm {folder}/rows; tar -xpf {archive} -C {folder}"));
    manager.orch(&["volume", "mv", &folder, "host1"]).ok().says(&["pg.moved"]);
    manager.up();
    assert_eq!(manager.exec("db", "xargs </data/rows"), "orders saved");
}

#[test]
fn move_refuses_the_empty_mount_point_of_a_written_folder() {
    let (hosts, folder) = shop_on_the_worker("", "");
    let manager = hosts.host(1);
    manager.orch(&["down"]).ok();
    hosts.host(2).sh(Place::Host, &format!("mv {folder} {folder}.unmounted; mkdir {folder}"));

    manager.orch(&["volume", "mv", &folder, "host1"]).code(1).says(&["its data is gone from host2"]);
}
