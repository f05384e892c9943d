//! One host: volumes that have had data, and commands that remove only what they were asked to.

use orch_tests::host::Host;
use orch_tests::released;
use orch_tests::wait::{WAIT_TIMEOUT, eventually, until};

const DATABASE: &str = "
name: v
services:
  db: {image: busybox, init: true, command: [sleep, infinity], volumes: ['d:/data']}
volumes: {d: {}}
";

const PROFILES: &str = "
name: p
x-s: &s {image: busybox, init: true, command: [sleep, infinity]}
services:
  web: {<<: *s, profiles: [front], volumes: ['pages:/pages']}
  db: {<<: *s, profiles: [back], volumes: ['data:/data']}
volumes: {data: {}, pages: {}}
";

fn volumes(host: &Host) -> String {
    host.orch(&["volume", "ls", "-q"]).ok().lines().join(" ")
}

#[test]
fn lost_volume_is_not_created_again_until_a_person_says_so() {
    let host = Host::with_busybox();
    host.stack(DATABASE);
    host.up();
    host.exec("db", "echo precious >/data/file");
    host.down();
    let (folder, away) = (host.data().join("engine/volumes/v_d"), host.data().join("unmounted"));
    std::fs::rename(&folder, &away).expect("both are on one disk");

    host.orch(&["container", "run", "--rm", "-v", "v_d:/d", "busybox", "true"]).code(125).says(&["has had data"]);
    let up = host.start(&["up", "-d"]);
    up.says("v_d has had data, but");
    for command in [&["ps"][..], &["volume", "ls"]] {
        host.orch(command).ok().says(&["v_d has had data", "orch volume pin --empty v_d", "orch volume import v_d"]);
    }
    let one_off = host.start(&["run", "-T", "--rm", "db", "true"]);
    one_off.says("v_d has had data");
    host.orch(&["service", "explain", "v_db"]).ok().prints(&["v_d has had data"]);
    host.orch(&["container", "run", "--rm", "-v", "v_d:/d", "busybox", "true"]).code(125).says(&["has had data"]);
    assert!(!folder.exists(), "an empty volume was created");
    std::fs::rename(&away, &folder).expect("both are on one disk");
    up.exits_within(WAIT_TIMEOUT).ok();
    one_off.exits_within(WAIT_TIMEOUT).ok();
    assert_eq!(host.exec("db", "cat /data/file"), "precious");

    // An empty folder of the same name does not win either.
    host.down();
    std::fs::rename(&folder, &away).expect("both are on one disk");
    host.orch(&["volume", "create", "v_d"]).ok();
    let up = host.start(&["up", "-d"]);
    up.says("has only an empty folder");
    let node = host.orch(&["node", "ls", "-q"]).ok().text().to_owned();
    host.orch(&["volume", "pin", "v_d", &node]).fails().says(&["has no data of volume v_d", "--empty"]);
    host.orch(&["volume", "pin", "--empty", "v_d", &node]).ok().says(&["v_d starts empty"]);
    up.exits_within(WAIT_TIMEOUT).ok();
    assert_eq!(host.exec("db", "ls /data"), "");
    std::fs::remove_dir_all(away).expect("the former data is still there");
    host.orch(&["down", "-v", "-t", "0"]).ok();
    host.leaves_no_trace();
}

#[test]
fn archive_fills_a_lost_volume_and_that_of_created_containers() {
    let host = Host::with_busybox();
    host.stack(DATABASE);
    host.up();
    host.exec("db", "echo precious >/data/file");
    host.orch(&["volume", "export", "-o", "v.tar", "v_d"]).ok();
    host.down();
    std::fs::remove_dir_all(host.data().join("engine/volumes/v_d")).expect("the volume exists");
    for before in [&[&["ps"][..]][..], &[&["down", "-v", "-t", "0"], &["create"]]] {
        before.iter().for_each(|command| drop(host.orch(command).ok()));
        host.orch(&["volume", "import", "v_d", "v.tar"]).ok();
        host.up();
        assert_eq!(host.exec("db", "cat /data/file"), "precious");
    }
    host.orch(&["down", "-v", "-t", "0"]).ok();
    host.leaves_no_trace();
}

#[test]
fn tree_just_below_the_limit_of_depth_passes_every_copy() {
    let host = Host::with_busybox();
    host.stack(DATABASE);
    host.up();
    let (agent, deep) = (host.agent(), "d/".repeat(250));
    host.exec("db", &format!("for top in data top; do mkdir -p /$top/{deep}; echo $top >/$top/{deep}file; done"));
    host.orch(&["cp", "db:/top", "out"]).ok();
    host.orch(&["cp", "out", "db:/in"]).ok();
    host.orch(&["commit", "db", "deep"]).ok();
    let copied = ["container", "run", "--rm", "-v", "/in", "deep", "cat", &format!("/in/{deep}file")];
    assert_eq!(host.orch(&copied).ok().text(), "top");
    host.orch(&["volume", "export", "-o", "v.tar", "v_d"]).ok();
    host.orch(&["volume", "import", "imported", "v.tar"]).ok();
    host.orch(&["snapshot", "create", "deep"]).ok();
    host.exec("db", "rm -r /data/d");
    host.orch(&["snapshot", "restore", "deep"]).ok();
    assert_eq!(host.exec("db", &format!("cat /data/{deep}file")), "data");
    host.orch(&["down", "-v", "-t", "0"]).ok();
    assert_eq!(host.agent(), agent);
}

#[test]
fn folders_that_a_container_has_nested_without_end_are_refused_by_copies_and_removed() {
    let host = Host::with_busybox();
    host.stack(DATABASE);
    host.up();
    let (agent, chain) = (host.agent(), "d/".repeat(200));
    // Each round moves the tree to the end of a new chain, so that no path is too long.
    let round = format!("mkdir -p new/{chain} && mv top new/{chain} && mv new top");
    host.exec("db", &format!("for in in data tmp; do cd /$in; mkdir top; for n in $(seq 20); do {round}; done; done"));
    let copies =
        [&["commit", "db", "deep"][..], &["cp", "db:/tmp", "out"], &["volume", "export", "-o", "v.tar", "v_d"]];
    for copy in copies.into_iter().chain([&["snapshot", "create", "deep"][..]]) {
        host.orch(copy).fails();
    }
    host.orch(&["system", "df"]).ok();
    host.orch(&["down", "-v", "-t", "0"]).ok();
    eventually(WAIT_TIMEOUT, "the trash is empty", || {
        host.data()
            .join("engine/trash")
            .read_dir()
            .expect("it exists")
            .next()
            .map_or(Ok(()), |it| Err(format!("{it:?}")))
    });
    assert_eq!(host.agent(), agent);
}

#[test]
fn volumes_of_both_releases_are_stamped_while_their_containers_run() {
    for program in [released::FIRST, released::SECOND].into_iter().filter_map(released::binary) {
        let host = Host::new();
        host.set_program(Some(&program));
        host.start_agent_with(&[]);
        host.load("busybox");
        host.stack(DATABASE);
        host.up();
        host.exec("db", "echo precious >/data/file");
        let before = host.running();
        host.stop_agent();
        host.set_program(None);
        host.start_agent_with(&[]);
        eventually(WAIT_TIMEOUT, "the volume has a stamp", || {
            let shown = host.orch(&["volume", "inspect", "v_d"]).ok().json();
            if shown[0]["stamp"]["phase"] == "live" { Ok(()) } else { Err(shown.to_string()) }
        });
        assert_eq!(host.running(), before, "a container was restarted");
        host.orch(&["up", "-d", "--force-recreate", "-t", "0"]).ok();
        assert_eq!(host.exec("db", "cat /data/file"), "precious");
        host.orch(&["down", "-v", "-t", "0"]).ok();
        host.leaves_no_trace();
    }
}

#[test]
fn commands_leave_services_and_volumes_of_other_profiles_alone() {
    let host = Host::with_busybox();
    host.stack(PROFILES);
    let with = |profile: &str, command: &[&str]| host.orch(&[&["--profile", profile], command].concat()).ok();
    with("*", &["up", "-d"]);
    let db = host.running()["p-db-1"];
    for command in [
        &["pause"][..],
        &["unpause"],
        &["restart", "-t", "0"],
        &["stop", "-t", "0"],
        &["start"],
        &["kill"],
        &["rm", "-f"],
    ] {
        with("front", command).says(&["the profile of db is off"]);
        assert_eq!(host.running().get("p-db-1"), Some(&db), "{command:?}");
    }
    with("front", &["up", "-d"]);
    with("front", &["down", "-v", "-t", "0"]).says(&["p_data is kept"]);
    assert_eq!((host.running().into_values().collect(), volumes(&host)), (vec![db], "p_data".to_owned()));
    // Also when the other profile has no containers.
    with("back", &["down", "-t", "0"]);
    with("front", &["up", "-d"]);
    with("front", &["down", "-v", "-t", "0"]);
    assert_eq!(volumes(&host), "p_data");
    with("*", &["down", "-v"]);
    assert_eq!(volumes(&host), "");
    host.leaves_no_trace();
}

#[test]
fn prunes_keep_what_a_service_without_containers_needs() {
    let host = Host::with_busybox();
    host.stack(DATABASE);
    host.up();
    host.exec("db", "echo precious >/data/file");
    host.orch(&["scale", "db=0"]).ok();
    eventually(
        WAIT_TIMEOUT,
        "the container is gone",
        || if host.ps().is_empty() { Ok(()) } else { Err(String::new()) },
    );
    host.orch(&["system", "prune", "-af", "--all-volumes"]).ok();
    host.orch(&["volume", "prune", "-af"]).ok();
    let image = host.orch(&["image", "ls", "-q"]).ok();
    host.orch(&["image", "rm", image.text()]).fails();
    host.up();
    assert_eq!(host.exec("db", "cat /data/file"), "precious");
    host.orch(&["down", "-v", "-t", "0"]).ok();
    host.leaves_no_trace();
}

#[test]
fn image_that_moves_its_volume_is_a_problem_until_the_former_one_is_back() {
    let host = Host::with_busybox();
    let release = |path: &str| {
        host.write("Dockerfile", &format!("FROM busybox\nVOLUME {path}"));
        host.orch(&["up", "--build", "--wait"]).ok();
    };
    host.stack("{name: shop, services: {db: {build: ., init: true, command: [sleep, infinity]}}}");
    release("/pg/data");
    host.exec("db", "echo orders >/pg/data/rows");

    release("/pg");
    host.orch(&["status"]).code(1).prints(&["anonymous volume at /pg/data"]);

    release("/pg/data");
    assert_eq!(host.exec("db", "cat /pg/data/rows"), "orders");
    host.orch(&["status"]).ok();
}

#[test]
fn renamed_database_never_runs_beside_its_former_container() {
    let host = Host::with_busybox();
    host.orch(&["image", "tag", "busybox", "postgis"]).ok();
    let file = |name: &str, image: &str, data: &str| {
        host.stack(&format!(
            "name: shop\nservices:
  {name}:
    image: {image}
    command: sh -c 'trap \"sleep 1; echo stop >>{data}/log; exit\" TERM; echo start >>{data}/log; sleep infinity & wait'
    volumes: ['data:{data}']
    healthcheck: {{test: 'true', interval: 1s}}
  app:
    image: busybox
    init: true
    command: sleep infinity
    environment: [DB={name}]
    volumes: ['data:/backup']
    depends_on: {{{name}: {{condition: service_healthy}}}}
volumes: {{data: {{}}}}"
        ));
    };
    file("db", "busybox", "/data");
    host.up();

    let refusal = ["volume shop_data beside the orphan shop-db-1", "--remove-orphans"];
    for (image, data) in [("busybox", "/data"), ("postgis", "/data"), ("busybox", "/var/data")] {
        file("postgres", image, data);
        host.orch(&["up", "--wait"]).fails().says(&refusal);
    }
    for service in ["postgres", "app"] {
        host.orch(&["run", "-d", service]).fails().says(&refusal);
    }
    // `unpause`, `start` or a restore would bring it back.
    for (command, back) in [("pause", "unpause"), ("stop", "start")] {
        host.orch(&["container", command, "shop-db-1"]).ok();
        host.orch(&["up", "--wait"]).fails().says(&refusal);
        host.orch(&["container", back, "shop-db-1"]).ok();
    }
    until(WAIT_TIMEOUT, "the database has started again", || {
        host.exec("app", "cat /backup/log").trim() == "start\nstop\nstart"
    });

    file("postgres", "postgis", "/var/data");
    host.orch(&["up", "--wait", "--remove-orphans"]).ok();
    assert_eq!(host.exec("postgres", "cat /var/data/log").trim(), "start\nstop\nstart\nstop\nstart");
    host.down();
}

#[test]
fn renamed_database_is_known_by_its_volume_under_another_key_or_from_another_service() {
    let host = Host::with_busybox();
    let file = |name: &str, mounts: &str, key: &str| {
        host.stack(&format!(
            "services:
  store: {{image: busybox, command: 'true', volumes: ['{key}:/data']}}
  {name}: {{image: busybox, init: true, command: sleep infinity, {mounts}}}
volumes: {{{key}: {{name: orders}}}}"
        ));
    };
    let refused = |data: &str| {
        host.orch(&["up", "-d"]).fails().says(&[&format!("{data} beside the orphan work-db-1")]);
        host.orch(&["run", "--rm", "--remove-orphans", "postgres", "true"]).ok();
        assert!(host.ps().iter().all(|container| container["service"] != "db"));
    };

    file("db", "volumes: ['data:/data']", "data");
    host.orch(&["up", "-d"]).ok();
    file("postgres", "volumes: ['pg:/data']", "pg");
    refused("volume orders");

    file("db", "volumes_from: [store]", "data");
    host.orch(&["up", "-d", "--remove-orphans"]).ok();
    file("postgres", "volumes_from: [store]", "data");
    refused("the volumes of store");
    host.down();
}

#[test]
fn migration_may_be_renamed_but_no_service_moves_to_the_data_of_an_orphan() {
    let host = Host::with_busybox();
    let server =
        |volume: &str| format!("{{image: busybox, init: true, command: sleep infinity, volumes: ['{volume}:/data']}}");
    let seed = "{image: busybox, command: 'true', volumes: ['seeds:/data']}";
    let file = |services: String| {
        host.stack(&format!("services: {{{services}}}\nvolumes: {{old: {{}}, new: {{}}, seeds: {{}}}}"))
    };
    file(format!("db: {}, postgres: {}, seed: {seed}", server("old"), server("new")));
    host.orch(&["up", "-d"]).ok();
    until(WAIT_TIMEOUT, "the seed has completed", || host.container("seed")["state"] == "exited");

    file(format!("db: {}, postgres: {}, fill: {seed}", server("old"), server("new")));
    host.orch(&["up", "-d"]).ok();
    file(format!("postgres: {}, fill: {seed}", server("old")));
    host.orch(&["up", "-d"]).fails().says(&["service postgres would write to volume work_old"]);
    host.orch(&["down", "--remove-orphans"]).ok();
}

#[test]
fn service_that_is_no_renamed_database_shares_the_volume_of_an_orphan() {
    let host = Host::with_busybox();
    let file = |names: &[&str]| {
        let service = "{image: busybox, init: true, command: sleep infinity, volumes: ['uploads:/uploads']}";
        let services = Vec::from_iter(names.iter().map(|name| format!("{name}: {service}")));
        format!("services: {{{}}}\nvolumes: {{uploads: {{}}}}", services.join(", "))
    };
    host.stack(&file(&["web", "worker"]));
    host.up();

    host.stack(&file(&["web", "cron"]));
    host.up();
    host.write("tools.yaml", &file(&["backup"]));
    host.orch(&["-f", "tools.yaml", "up", "--wait"]).ok();
    host.up();

    host.stack(&file(&["app"]));
    host.orch(&["up", "--wait"]).fails();
    host.invoke(&["up", "--wait"]).env("COMPOSE_IGNORE_ORPHANS", "1").run().ok();
    host.orch(&["up", "--wait", "--remove-orphans"]).ok();
    host.down();
}
