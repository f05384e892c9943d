//! One host: a backup has all that a bare server needs, and `verify` proves that.

use orch_tests::host::Host;
use orch_tests::image::{archive, root_archive};
use orch_tests::machine::Place;
use orch_tests::registry::{Registry, Settings};
use orch_tests::wait::{WAIT_TIMEOUT, until};

use crate::backups::{SHOP, snapshot};

const NO_REGISTRIES: &str = "[registry.\"*\"]\nblocked = true\n";
const IDLE: &str = "image: busybox, init: true, command: [sleep, infinity]";

/// A stack whose schedule runs at these times.
fn shop(schedule: &str, services: &str) -> String {
    format!(
        "name: shop
x-snapshots: {{schedule: '{schedule}', keep: 100, repo: repo, passphrase: backup}}
volumes: {{data: {{}}}}
secrets: {{backup: {{file: ./passphrase}}}}
services:
{services}"
    )
}

fn deployed(services: &str) -> Host {
    let host = Host::with_busybox();
    host.write("passphrase", "correct");
    host.stack(&shop("@yearly", services));
    host.up();
    host
}

fn database() -> String {
    format!("  db: {{{IDLE}, volumes: ['data:/data']}}")
}

/// Leaves the snapshot only in the repository.
fn back_up(host: &Host, name: &str) {
    for verb in ["create", "push", "rm"] {
        host.orch(&["snapshot", verb, name]).ok();
    }
}

#[test]
fn copy_starts_from_a_backup_by_its_name_or_latest() {
    let host = deployed(&database());
    for name in ["monday", "tuesday"] {
        host.exec("db", &format!("echo {name} >/data/f"));
        back_up(&host, name);
    }
    host.orch(&["up", "-d", "--copy", "a", "--from", "latest", "--dry-run"]).ok().says(&["Would be pulled"]);
    for (copy, from, data) in [("a", "latest", "tuesday"), ("b", "monday", "monday")] {
        host.orch(&["up", "--wait", "--copy", copy, "--from", from]).ok();
        host.orch(&["exec", "--copy", copy, "-T", "db", "cat", "/data/f"]).ok().prints(&[data]);
    }
    host.orch(&["up", "-d", "--copy", "c", "--from", "friday"]).code(1).says(&["no snapshot friday"]);
}

#[test]
fn failed_verification_shows_the_log_and_names_what_a_new_server_needs() {
    let db = "  db: {image: busybox, init: true, volumes: ['data:/data', './passphrase:/config:ro'],
    command: [sh, -c, 'cat /data/panic && exit 1; exec sleep infinity']}";
    let host = deployed(db);
    host.exec("db", "echo bad checkpoint >/data/panic");
    back_up(&host, "night");
    host.orch(&["snapshot", "verify"]).code(1).says(&["last lines of shop-verify-", "| bad checkpoint"]);
    host.orch(&["snapshot", "verify", "--dry-run"]).ok().says(&["a new server needs", "/passphrase"]);
}

#[test]
fn verification_fails_for_an_image_that_only_this_host_has() {
    let host = Host::new();
    let registry = Registry::open(&host);
    registry.push(&archive("busybox"), "library/busybox:latest");
    registry.is_docker_hub();
    host.write("passphrase", "correct");
    host.stack(&shop("@yearly", &database()));
    host.up();
    back_up(&host, "night");
    let stored = host.bash("du -sk repo | cut -f 1").run().ok();
    assert!(stored.text().parse::<u32>().is_ok_and(|kib| kib < 300), "the registry has the image: {}", stored.text());
    host.orch(&["snapshot", "verify"]).ok();
    let pulled = registry.digest("library/busybox:latest");
    host.registries(NO_REGISTRIES);
    host.orch(&["snapshot", "verify"]).code(1).says(&["a new server cannot pull", &pulled]);
}

#[test]
fn backup_during_a_release_has_the_version_that_serves() {
    let file = |version: u32| {
        let script = "until [ $$VERSION = 1 ] || [ -e /data/end ]; do sleep 0.1; done; [ $$VERSION = 1 ]";
        let services = format!(
            "  migrate: {{image: busybox, command: [sh, -c, '{script}'], environment: [VERSION={version}], volumes: ['data:/data']}}
  web: {{{IDLE}, environment: [VERSION={version}], volumes: ['data:/data'], deploy: {{update_config: {{monitor: 0s}}}},
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}}}"
        );
        shop("@yearly", &services)
    };
    let host = Host::with_busybox();
    host.write("passphrase", "correct");
    host.stack(&file(1));
    host.up();
    host.stack(&file(2));
    let release = host.start(&["up", "--rollback"]);
    until(WAIT_TIMEOUT, "the migration runs", || {
        host.orch(&["exec", "-T", "migrate", "sh", "-c", "echo $VERSION"]).text() == "2"
    });
    back_up(&host, "night");
    host.exec("migrate", "touch /data/end");
    release.exits_within(WAIT_TIMEOUT).fails();
    host.orch(&["snapshot", "restore", "night"]).ok();
    assert_eq!(host.exec("web", "echo $VERSION"), "1");
}

#[test]
fn passphrase_changes_once_no_other_stack_needs_the_former_one() {
    orch_test_needs::program("restic");
    let host = deployed(&database());
    back_up(&host, "night");
    host.orch(&["-p", "blog", "up", "--wait"]).ok();
    let opens = |passphrase: &str| {
        host.invoke(&["snapshot", "ls", "--repo", "repo"]).env("ORCH_PASSPHRASE", passphrase).run().code == 0
    };
    host.write("passphrase", "new");
    host.orch(&["up", "-d"]).code(1).says(&["wrong passphrase", "--change-passphrase"]);
    host.orch(&["up", "-d", "--change-passphrase", "--dry-run"]).ok();
    assert!(!opens("new"));
    host.orch(&["up", "-d", "--change-passphrase"]).ok().says(&["other stacks use that repository: blog"]);
    assert!(opens("correct") && opens("new"));
    host.orch(&["-p", "blog", "up", "-d", "--change-passphrase"]).ok();
    assert!(!opens("correct") && opens("new"));
    host.bash("RESTIC_PASSWORD=new restic --no-cache -r repo dump latest /snapshot.json").run().ok();
    // The deployed passphrase is the new one.
    host.bash("rm stack.yaml").run().ok();
    host.orch(&["-p", "shop", "snapshot", "pull", "night"]).ok();
}

#[test]
fn former_passphrase_comes_back_only_with_a_word() {
    let host = deployed(&database());
    back_up(&host, "night");
    let change = ["up", "-d", "--change-passphrase", "--refuse-consequences"];
    host.write("passphrase", "new");
    host.orch(&change).ok();
    host.orch(&["down"]).ok();
    host.orch(&change).ok();

    host.write("passphrase", "correct\n");
    host.orch(&change).code(1).says(&["get a former passphrase again"]);
    host.invoke(&["snapshot", "ls", "--repo", "repo"]).env("ORCH_PASSPHRASE", "correct").run().code(1);
    host.orch(&change[..3]).ok().says(&["get a former passphrase again"]);
}

/// A further host with the same stack file as `first`, and the path of their repository.
fn beside(first: &Host) -> (Host, String) {
    let (host, repo) = (Host::with_busybox(), first.folder().join("repo").display().to_string());
    host.stack(&shop("@yearly", &database()).replace("repo: repo", &format!("repo: {repo}")));
    (host, repo)
}

#[test]
fn former_passphrase_stays_while_another_host_needs_it() {
    let production = deployed(&database());
    back_up(&production, "monday");
    let (staging, repo) = beside(&production);
    staging.write("passphrase", "correct");
    staging.up();
    staging.write("passphrase", "new");
    staging.orch(&["up", "-d", "--change-passphrase"]).ok().says(&["shop of another host or cluster"]);
    back_up(&production, "tuesday");
    production.write("passphrase", "new");
    production.orch(&["up", "-d", "--change-passphrase"]).ok();
    back_up(&production, "wednesday");
    assert!(!staging.orch(&["up", "-d", "--change-passphrase"]).ok().stderr.contains("still opens"));
    staging.invoke(&["snapshot", "ls", "--repo", &repo]).env("ORCH_PASSPHRASE", "correct").run().code(1);
}

#[test]
fn restored_stack_has_the_passphrase_that_opened_the_repository() {
    let lost = deployed(&database());
    back_up(&lost, "monday");
    lost.write("passphrase", "new");
    lost.orch(&["up", "-d", "--change-passphrase"]).ok();
    let (host, repo) = beside(&lost);
    host.bash("rm stack.yaml").run().ok();
    let restore = ["-p", "shop", "snapshot", "restore", "latest", "--repo", &repo];
    host.invoke(&restore).env("ORCH_PASSPHRASE", "new").run().ok();
    for verb in ["create", "push"] {
        host.orch(&["-p", "shop", "snapshot", verb, "tuesday"]).ok();
    }
}

#[test]
fn backup_has_the_mounted_image_that_serves() {
    let lost = Host::with_busybox();
    let import = |version: &str| {
        root_archive(&lost.folder().join("theme.tar"), &[("version", version)]);
        lost.orch(&["image", "import", "theme.tar", "theme"]).ok();
    };
    import("serving");
    lost.write("passphrase", "correct");
    let db = database().replace("'data:/data'", "'data:/data', {type: image, source: theme, target: /theme}");
    lost.stack(&shop("@yearly", &db));
    lost.up();
    import("unreleased");
    back_up(&lost, "night");
    let (host, repo) = beside(&lost);
    host.write("passphrase", "correct");
    host.orch(&["snapshot", "restore", "night", "--repo", &repo]).ok();
    assert_eq!(host.exec("db", "cat /theme/version"), "serving");
}

#[test]
fn verification_names_the_folder_of_a_bound_volume() {
    let host = Host::with_busybox();
    host.write("passphrase", "correct");
    host.write("disk/file", "");
    let disk = host.folder().join("disk").display().to_string();
    let volumes = format!("data: {{}}, disk: {{driver_opts: {{type: none, o: bind, device: {disk}}}}}");
    let db = database().replace("'data:/data'", "'data:/data', 'disk:/disk'");
    host.stack(&shop("@yearly", &db).replace("data: {}", &volumes));
    host.up();
    back_up(&host, "night");
    host.orch(&["snapshot", "verify", "--dry-run"]).ok().says(&[&format!("a new server needs {disk} before")]);
}

/// Keeps an image out of backups, and out of reach.
fn push_to_lost_registry(host: &Host, image: &str) {
    let registry = Registry::open(host);
    registry.is_docker_hub();
    host.orch(&["image", "push", image]).ok();
    host.registries(NO_REGISTRIES);
}

#[test]
fn backup_has_an_image_that_its_registry_has_forgotten() {
    let lost = Host::with_busybox();
    let start = || Registry::start(&lost, Place::Neighbour, 5000, &Settings::default());
    let registry = start();
    let image = format!("{}/shop", registry.address());
    lost.registries(&format!("{NO_REGISTRIES}[registry.\"{}\"]\ninsecure = true\n", registry.address()));
    lost.orch(&["image", "tag", "busybox", &image]).ok();
    lost.orch(&["image", "push", &image]).ok();
    lost.write("passphrase", "correct");
    lost.stack(&shop("@yearly", &database().replace("busybox", &image)));
    lost.up();
    back_up(&lost, "monday");

    registry.stop();
    let _empty = start();
    back_up(&lost, "tuesday");

    let (bare, repo) = (Host::new(), lost.folder().join("repo").display().to_string());
    let restore = |name| {
        let arguments = ["-p", "shop", "snapshot", "restore", name, "--repo", &repo];
        bare.invoke(&arguments).env("ORCH_PASSPHRASE", "correct").run()
    };
    restore("monday").fails();
    restore("tuesday").ok();
}

#[test]
fn restore_takes_an_image_that_was_imported_again_but_no_other() {
    let host = Host::with_busybox();
    host.orch(&["container", "create", "--name", "files", "busybox", "true"]).ok();
    host.orch(&["container", "export", "-o", "files.tar", "files"]).ok();
    let import =
        |mode: &str| host.orch(&["image", "import", "--change", &format!("ENV MODE={mode}"), "files.tar", "own"]).ok();
    import("one");
    push_to_lost_registry(&host, "own");
    host.write("password", "");
    host.stack(&SHOP.replace("busybox", "own"));
    host.up();
    for step in [&["create", "one"][..], &["push", "one", "--repo", "repo"], &["rm", "one"]] {
        snapshot(&host, step).ok();
    }
    host.orch(&["down", "-v", "-t", "0"]).ok();
    host.orch(&["image", "rm", "own"]).ok();
    snapshot(&host, &["pull", "one", "--repo", "repo"]).ok();
    import("two");
    snapshot(&host, &["restore", "one"]).code(1).says(&["no node has the images of the snapshot: own"]);
    import("one");
    snapshot(&host, &["restore", "one"]).ok();
    assert_eq!(host.exec("db", "echo $MODE"), "one");
    host.orch(&["down", "-v", "-t", "0"]).ok();
}

#[test]
fn restore_of_a_backup_builds_a_lost_image_again() {
    let host = Host::with_busybox();
    let version = |text: &str| host.write("app/Dockerfile", &format!("FROM busybox\nENV VERSION={text}\n"));
    version("one");
    host.write("password", "");
    host.stack(&SHOP.replace("image: busybox", "build: app"));
    host.up();
    host.exec("db", "echo orders >/data/f");
    push_to_lost_registry(&host, "shop-db");
    for step in [&["create", "one"][..], &["push", "one", "--repo", "repo"], &["rm", "one"]] {
        snapshot(&host, step).ok();
    }
    host.orch(&["down", "-v", "-t", "0", "--rmi", "local"]).ok();
    version("two");
    snapshot(&host, &["restore", "latest", "--repo", "repo"]).ok().says(&["the present sources stand in"]);
    assert_eq!(host.exec("db", "cat /data/f; echo $VERSION"), "orders\ntwo");
    host.orch(&["down", "-v", "-t", "0"]).ok();
}

#[test]
fn up_after_a_restore_says_that_the_image_is_not_of_its_sources() {
    let host = Host::with_busybox();
    host.write("app/Dockerfile", "FROM busybox\nENV VERSION=one\n");
    host.write("password", "");
    host.stack(&SHOP.replace("image: busybox", "build: app"));
    host.up();
    for step in [&["create", "one"][..], &["push", "one", "--repo", "repo"]] {
        snapshot(&host, step).ok();
    }

    let bare = Host::with_busybox();
    bare.write("password", "");
    bare.write("app/Dockerfile", "FROM busybox\nENV VERSION=two\n");
    bare.stack(&SHOP.replace("image: busybox", "build: app"));
    bare.bash(&format!("cp -a {}/repo .", host.folder().display())).run().ok();
    snapshot(&bare, &["restore", "latest", "--repo", "repo"]).ok();

    bare.orch(&["up", "--wait"]).ok().says(&["db got the image of the snapshot", "`orch up --build`"]);
    bare.orch(&["up", "--wait", "--build"]).ok();
    assert_eq!(bare.exec("db", "echo $VERSION"), "two");
    assert!(!bare.orch(&["up", "--wait"]).ok().stderr.contains("--build"));
}

#[test]
fn backup_goes_to_its_own_repository_from_the_folder_of_another_stack() {
    let host = deployed(&database());
    host.write("wiki/passphrase", "another");
    host.write("wiki/stack.yaml", &shop("@yearly", &database()).replace("name: shop", "name: wiki"));
    host.orch(&["-f", "wiki/stack.yaml", "up", "--wait"]).ok();
    let in_repository = |folder: &str| {
        let (repo, passphrase) = (format!("{folder}/repo"), format!("{folder}/passphrase"));
        let listed =
            host.orch(&["snapshot", "ls", "--all", "-q", "--repo", &repo, "--passphrase-file", &passphrase]).ok();
        Vec::from_iter(listed.lines().into_iter().filter(|name| name.ends_with("day")).map(str::to_owned))
    };

    for name in ["monday", "tuesday", "wednesday"] {
        host.orch(&["-p", "wiki", "snapshot", "create", name]).ok();
    }
    host.orch(&["-p", "wiki", "snapshot", "push", "monday"]).ok();
    host.orch(&["snapshot", "push", "wiki/tuesday"]).ok();
    host.orch(&["-p", "wiki", "snapshot", "rm", "monday"]).ok();
    host.orch(&["-p", "wiki", "snapshot", "pull", "monday"]).ok().says(&["Pulled"]);
    host.orch(&["-p", "wiki", "snapshot", "push", "monday", "--repo", "repo"]).fails().says(&["needs a passphrase"]);
    host.orch(&["-p", "wiki", "down"]).ok();
    host.orch(&["-p", "wiki", "snapshot", "push", "wednesday"]).ok();

    assert_eq!(in_repository("wiki"), ["wiki/monday", "wiki/tuesday", "wiki/wednesday"]);
    assert_eq!(in_repository("."), [""; 0]);
}

#[test]
fn backup_leaves_a_full_disk_with_its_images() {
    let host = Host::new();
    host.move_to_small_disk();
    host.load("busybox");
    host.write("passphrase", "correct");
    host.stack(&shop("@yearly", &database()));
    host.up();
    host.exec("db", "echo orders >/data/f");
    host.orch(&["snapshot", "create", "monday"]).ok();

    host.exec("db", "cat /dev/zero >/data/filler 2>/dev/null; true");
    host.orch(&["snapshot", "push", "monday"]).ok();

    host.exec("db", "rm /data/filler");
    let bare = Host::new();
    let (repo, passphrase) = (host.folder().join("repo"), host.folder().join("passphrase"));
    bare.bash(&format!("cp -r {} {} .", repo.display(), passphrase.display())).run().ok();
    bare.orch(&["snapshot", "restore", "shop/monday", "--repo", "repo", "--passphrase-file", "passphrase"]).ok();
    assert_eq!(bare.orch(&["-p", "shop", "exec", "-T", "db", "cat", "/data/f"]).ok().text(), "orders");
}

#[test]
fn stacks_of_one_file_use_their_own_repositories_also_after_down() {
    let host = Host::with_busybox();
    let file = shop("@yearly", &database()).replace("name: shop\n", "").replace("schedule: '@yearly', keep: 100, ", "");
    host.stack(&file.replace("repo: repo", "repo: 'repo-${CUSTOMER}'"));
    host.write("passphrase", "correct");
    host.write("beta.env", "CUSTOMER=beta");
    host.write(".env", "CUSTOMER=acme");
    host.orch(&["-p", "acme", "up", "--wait"]).ok();
    host.orch(&["-p", "beta", "--env-file", "beta.env", "up", "--wait"]).ok();

    host.orch(&["-p", "beta", "snapshot", "create", "sunday"]).ok();
    host.orch(&["-p", "beta", "snapshot", "push", "sunday"]).fails().says(&["no repository"]);

    for name in ["monday", "tuesday"] {
        host.orch(&["-p", "acme", "snapshot", "create", name]).ok();
    }
    host.orch(&["-p", "acme", "down"]).ok();
    host.orch(&["-p", "acme", "snapshot", "push", "monday"]).ok();
    host.orch(&["-p", "acme", "down", "-v"]).ok();
    host.orch(&["-p", "acme", "snapshot", "push", "tuesday"]).ok();

    let listed = host.orch(&["snapshot", "ls", "--all", "-q", "--repo", "repo-acme"]).ok();
    assert_eq!(listed.lines(), ["acme/monday", "acme/tuesday"]);
}

#[test]
fn backup_from_before_the_first_up_fills_a_bare_host() {
    let file = format!("name: shop\nvolumes: {{data: {{}}}}\nservices:\n{}", database());
    let access = ["--repo", "repo", "--passphrase-file", "passphrase"];
    let host = Host::with_busybox();
    host.write("passphrase", "correct");
    host.stack(&file);
    host.orch(&["volume", "create", "shop_data"]).ok();
    host.orch(&["container", "run", "--rm", "-v", "shop_data:/data", "busybox", "sh", "-c", "echo orders >/data/f"])
        .ok();
    host.orch(&["up", "--wait", "--snapshot"]).ok();
    let name = host.orch(&["snapshot", "ls", "-q"]).ok().text().to_owned();
    host.orch(&[&["snapshot", "push", &name], &access[..]].concat()).ok();

    let bare = Host::with_busybox();
    bare.bash(&format!("cp -r {0}/repo {0}/passphrase .", host.folder().display())).run().ok();
    bare.stack(&file);
    bare.orch(&[&["snapshot", "pull", &name], &access[..]].concat()).ok();
    bare.orch(&["up", "--wait", "--from", &name]).ok();
    assert_eq!(bare.exec("db", "cat /data/f"), "orders");
}
