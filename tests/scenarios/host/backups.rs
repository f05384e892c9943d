//! One host: snapshots in a repository, by command and by schedule. Debian's restic reads them.

use orch_tests::host::Host;
use orch_tests::machine::Place;
use orch_tests::output::Output;
use orch_tests::wait::{WAIT_TIMEOUT, eventually, until};
use serde_json::{Value, json};

pub(crate) const SHOP: &str = "
name: shop
services:
  db: {image: busybox, init: true, command: [sleep, infinity], secrets: [password], volumes: ['data:/data', /var/anonymous]}
volumes: {data: {}}
secrets: {password: {file: ./password}}
";

pub(crate) fn snapshot(host: &Host, arguments: &[&str]) -> Output {
    host.invoke(&[&["-p", "shop", "snapshot"], arguments].concat()).env("ORCH_PASSPHRASE", "correct").run()
}

#[test]
fn backup_is_enough_for_a_new_host_and_for_restic() {
    orch_test_needs::program("restic");
    let host = Host::with_busybox();
    host.write("password", "hunter2");
    host.stack(SHOP);
    host.up();
    host.exec("db", "head -c 5000000 /dev/urandom >/data/big; echo nameless >/var/anonymous/f");
    let look = |host: &Host| {
        host.orch(&[
            "-p",
            "shop",
            "exec",
            "-T",
            "db",
            "sh",
            "-c",
            "sha256sum </data/big; cat /var/anonymous/f /run/secrets/password",
        ])
        .ok()
        .text()
        .to_owned()
    };
    let before = look(&host);
    host.orch(&["snapshot", "create", "one"]).ok();
    host.orch(&["snapshot", "push", "one", "--repo", "repo"]).code(2).says(&["ORCH_PASSPHRASE"]);
    snapshot(&host, &["push", "one", "--repo", "."]).code(1);
    snapshot(&host, &["push", "one", "--repo", "repo"]).ok().says(&["Pushed"]);
    snapshot(&host, &["push", "one", "--repo", "repo"]).ok().says(&["Exists"]);
    host.sh(Place::Host, &format!("rm $(ls -S {}/repo/data/*/* | head -n 1)", host.folder().display()));
    snapshot(&host, &["push", "one", "--repo", "repo"]).ok().says(&["has lost blocks", "Pushed"]);
    host.orch(&["snapshot", "create", "--force", "one"]).ok();
    snapshot(&host, &["push", "one", "--repo", "repo"]).code(1).says(&["--force"]);
    host.invoke(&["snapshot", "ls", "--repo", "repo"])
        .env("ORCH_PASSPHRASE", "wrong")
        .run()
        .code(1)
        .says(&["passphrase"]);
    let restic = format!("RESTIC_PASSWORD=correct restic --no-cache -q -r {}/repo", host.folder().display());
    let read = host.sh(
        Place::Host,
        &format!("{restic} check --read-data && {restic} dump --tag name=one latest /volumes/data/big | sha256sum"),
    );
    assert_eq!(read.trim(), before.lines().next().expect("a digest"));

    let new = Host::with_busybox();
    host.sh(Place::Host, &format!("cp -a {}/repo {}/", host.folder().display(), new.folder().display()));
    let folder = new.folder().display().to_string();
    new.sh(Place::Host, &format!("cd {folder}; cp -a repo damaged; f=$(ls -S damaged/data/*/* | head -n 1); printf xxxx | dd of=$f bs=1 seek=99999 conv=notrunc 2>&1"));
    snapshot(&new, &["pull", "one", "--repo", "damaged"]).code(1).says(&["data/"]);
    snapshot(&new, &["pull", "two", "--repo", "repo"]).code(1).says(&["no snapshot two"]);
    assert_eq!(snapshot(&new, &["ls", "-q"]).ok().text(), "");
    let damaged = format!("repo/snapshots/{}", "0".repeat(64));
    new.write(&damaged, "no snapshot");
    snapshot(&new, &["ls", "--repo", "repo"]).ok().prints(&["one"]).says(&[&damaged]);
    snapshot(&new, &["pull", "two", "--repo", "repo"]).code(1).says(&[&damaged]);
    snapshot(&new, &["pull", "one", "--repo", "repo"]).ok();
    std::fs::remove_file(new.folder().join(damaged)).expect("the file exists");
    snapshot(&new, &["restore", "one"]).ok();
    assert_eq!(look(&new), before);
    snapshot(&new, &["create", "--force", "one"]).ok();
    snapshot(&new, &["pull", "one", "--repo", "repo"]).code(1).says(&["another snapshot one here"]);
    snapshot(&new, &["pull", "one", "--repo", "absent"]).ok().says(&["Exists", "not compared"]);
    snapshot(&new, &["rm", "one", "--repo", "repo"]).ok();
    assert_eq!(snapshot(&new, &["ls", "-q", "--repo", "repo"]).ok().text(), "");
    for host in [host, new] {
        host.orch(&["-p", "shop", "down", "-v", "-t", "0"]).ok();
        snapshot(&host, &["rm", "one"]).ok();
        host.leaves_no_trace();
    }
}

#[test]
fn schedule_thins_out_its_backups_and_reports_a_lost_mount() {
    let host = Host::with_busybox();
    host.write("password", "correct\n");
    host.stack(&format!("x-snapshots: {{schedule: '${{WHEN:-5s}}', keep: 1, repo: repo, passphrase: password}}{SHOP}"));
    host.invoke(&["config"]).env("WHEN", "sometimes").run().code(2).says(&["stack.yaml:1"]);
    host.up();
    let there = || snapshot(&host, &["ls", "--repo", "repo", "--format", "{{.name}}"]).lines().join(" ");
    until(WAIT_TIMEOUT, "the first backup", || there().starts_with("schedule-"));
    let first = there();
    host.orch(&["snapshot", "create", "mine"]).ok();
    host.orch(&["snapshot", "push", "mine"]).ok();
    until(WAIT_TIMEOUT, "a later backup replaces the first", || {
        there().starts_with("mine schedule-") && !there().contains(&first)
    });

    let (repo, away) = (host.folder().join("repo"), host.folder().join("away"));
    std::fs::rename(&repo, &away).expect("both are on one disk");
    let error = || host.orch(&["ls", "--format", "json"]).ok().json()["snapshot_error"].as_str().map(str::to_owned);
    until(WAIT_TIMEOUT, "the failure is shown", || error().is_some_and(|why| why.contains("mount")));
    host.down();
    host.up();
    until(WAIT_TIMEOUT, "the failure is shown after `down`", || error().is_some_and(|why| why.contains("mount")));
    host.orch(&["snapshot", "push", "mine"]).code(1).says(&["mount"]);
    assert!(!repo.join("config").exists(), "a second repository was begun");
    let _ = std::fs::remove_dir_all(&repo);
    std::fs::rename(&away, &repo).expect("both are on one disk");
    until(WAIT_TIMEOUT, "the next backup clears it", || error().is_none());
    host.orch(&["down", "-v", "-t", "0"]).ok();
}

#[test]
fn schedule_removes_only_what_its_own_keep_gives_up() {
    let [host, other] = [(); 2].map(|()| Host::with_busybox());
    let repo = host.folder().join("repo").display().to_string();
    let set = |host: &Host, policy: &str| {
        host.write("password", "correct");
        host.stack(&format!("x-snapshots: {{passphrase: password, {policy}}}{SHOP}"));
        host.up();
    };
    let list = |host: &Host, place: &[&str]| {
        let listed = snapshot(host, &[&["ls", "--format", "json"], place].concat()).json_lines();
        listed.iter().filter(|it| it["cause"] == "schedule").map(|it| it["created_at"].to_string()).collect::<Vec<_>>()
    };
    set(&host, "schedule: 1h, keep: 1");
    until(WAIT_TIMEOUT, "the first snapshot", || list(&host, &[]).len() == 1);
    host.orch(&["snapshot", "create", "old"]).ok();
    // `up` tries a new repository, so this one breaks afterwards.
    set(&host, "schedule: '@yearly', keep: 9, repo: broken");
    host.write("broken/config", "damaged");
    set(&host, "schedule: 2h, keep: 9, repo: broken");
    until(WAIT_TIMEOUT, "the backup fails", || host.orch(&["ls"]).transcript().contains("has failed"));
    assert_eq!(list(&host, &[]).len(), 2);
    host.orch(&["snapshot", "restore", "old"]).ok();
    host.orch(&["plan"]).ok().prints(&["nothing to do"]);
    set(&host, "schedule: 3h, keep: 9, repo: repo");
    until(WAIT_TIMEOUT, "only the newest stays on the host", || list(&host, &[]).len() == 1);
    let sent = list(&host, &["--repo", &repo]);
    assert_eq!(sent.len(), 3);

    set(&other, &format!("schedule: 5s, keep: 1, repo: {repo}"));
    let added = || list(&other, &["--repo", &repo]).into_iter().find(|it| !sent.contains(it));
    let first = eventually(WAIT_TIMEOUT, "a backup of the other host", || added().ok_or("none"));
    until(WAIT_TIMEOUT, "it replaces that one", || added().is_some_and(|it| it != first));
    assert_eq!(list(&host, &["--repo", &repo])[..3], sent);
    other.orch(&["down", "-v", "-t", "0"]).ok();
    other.orch(&["ci", "--", "true"]).ok().says(&["no effect in a stack that expires"]);
    host.stack(SHOP);
    host.orch(&["up", "-d", "db"]).ok().says(&["nothing to do"]);
    host.orch(&["up", "-d"]).ok().says(&["scheduled snapshots of stack shop end", "applied: change x-snapshots"]);
    host.orch(&["down", "-v", "-t", "0"]).ok();
}

/// The names of the scheduled snapshots on the host, or in a repository.
fn scheduled(host: &Host, place: &[&str]) -> Vec<String> {
    let listed = snapshot(host, &[&["ls", "-q"], place].concat()).ok();
    listed.text().lines().filter(|name| name.starts_with("schedule-")).map(str::to_owned).collect()
}

/// Waits until `keep: 1` has replaced a snapshot that is not among `spared`, and checks that those still exist.
#[track_caller]
fn is_thinned_out_beside(host: &Host, place: &[&str], spared: &[String]) {
    let others = || Vec::from_iter(scheduled(host, place).into_iter().filter(|name| !spared.contains(name)));
    let first = eventually(WAIT_TIMEOUT, "a further snapshot", || others().pop().ok_or("none"));
    until(WAIT_TIMEOUT, "a later one replaces it", || matches!(&others()[..], [only] if *only != first));
    let all = scheduled(host, place);
    assert!(spared.iter().all(|name| all.contains(name)), "{all:?} lacks one of {spared:?}");
}

#[test]
fn keep_spares_the_backups_of_a_volume_that_was_recreated() {
    let (host, place) = (Host::with_busybox(), ["--repo", "repo"]);
    host.write("password", "correct");
    host.stack(&format!("x-snapshots: {{schedule: 5s, keep: 1, repo: repo, passphrase: password}}{SHOP}"));
    host.up();
    until(WAIT_TIMEOUT, "the repository exists", || snapshot(&host, &["ls", "--repo", "repo"]).code == 0);
    is_thinned_out_beside(&host, &place, &[]);
    host.down();
    let last = Vec::from_iter(scheduled(&host, &[]).pop());
    host.orch(&["volume", "rm", "shop_data"]).ok();
    let spared = [scheduled(&host, &place), last].concat();
    host.up();
    is_thinned_out_beside(&host, &place, &spared);
    host.orch(&["down", "-v", "-t", "0"]).ok();
}

#[test]
fn keep_spares_the_snapshots_of_an_anonymous_volume_that_was_recreated() {
    let host = Host::with_busybox();
    host.write("password", "");
    host.stack(&format!("x-snapshots: {{schedule: 5s, keep: 1}}{}", SHOP.replace("'data:/data', ", "")));
    host.up();
    is_thinned_out_beside(&host, &[], &[]);
    host.orch(&["down", "-v", "-t", "0"]).ok();
    let spared = scheduled(&host, &[]);
    host.up();
    is_thinned_out_beside(&host, &[], &spared);
    host.orch(&["down", "-v", "-t", "0"]).ok();
}

#[test]
fn keep_follows_the_data_that_a_restore_brings_back() {
    let host = Host::with_busybox();
    host.write("password", "");
    host.stack(&format!("x-snapshots: {{schedule: 5s, keep: 1}}{}", SHOP.replace(", /var/anonymous", "")));
    host.up();
    until(WAIT_TIMEOUT, "the first snapshot", || !scheduled(&host, &[]).is_empty());
    for step in [&["create", "lost"][..], &["push", "lost", "--repo", "repo"], &["rm", "lost"]] {
        snapshot(&host, step).ok();
    }
    host.orch(&["down", "-v", "-t", "0"]).ok();
    let lost = scheduled(&host, &[]);
    host.up();
    is_thinned_out_beside(&host, &[], &lost);
    host.down();
    let replaced = Vec::from_iter(scheduled(&host, &[]).into_iter().filter(|name| !lost.contains(name)));
    snapshot(&host, &["pull", "lost", "--repo", "repo"]).ok();
    snapshot(&host, &["restore", "lost"]).ok().says(&["removes no old snapshots"]);
    let restored = scheduled(&host, &[]).len();
    until(WAIT_TIMEOUT, "snapshots add up", || scheduled(&host, &[]).len() >= restored + 2);
    host.orch(&["up", "-d"]).ok().says(&["confirm the schedule"]);
    until(WAIT_TIMEOUT, "the restored data expires", || !scheduled(&host, &[]).iter().any(|it| lost.contains(it)));
    is_thinned_out_beside(&host, &[], &replaced);
    host.orch(&["down", "-v", "-t", "0"]).ok();
}

/// The field `backup` of the only stack.
fn status(host: &Host) -> Value {
    host.orch(&["ls", "--format", "json"]).ok().json()["backup"].clone()
}

fn read(host: &Host, file: &str) -> String {
    host.orch(&["-p", "shop", "exec", "-T", "db", "cat", file]).ok().text().to_owned()
}

#[test]
fn schedule_begins_beside_an_unhealthy_service_and_says_what_it_lacks() {
    let host = Host::with_busybox();
    host.write("password", "correct");
    let side = "  side: {image: busybox, init: true, command: [sleep, infinity], volumes: ['./files:/files'],
    healthcheck: {test: 'false', interval: 100ms, retries: 1}}\nvolumes:";
    let stack = |repo: &str| {
        let shop = SHOP.replace("\nvolumes:", &format!("\n{side}"));
        host.stack(&format!("x-snapshots: {{schedule: 24h, repo: {repo}, passphrase: password}}{shop}"));
    };
    stack("password");
    host.orch(&["up", "-d"]).code(1).says(&["cannot use its repository"]);
    assert_eq!(host.orch(&["ls", "-aq"]).ok().text(), "");
    stack("repo");
    let files = host.folder().join("files").display().to_string();
    let warning = format!("not in the backups of shop: {files} (bind mount)");
    host.orch(&["up", "-d"]).ok().says(&[&warning]);
    until(WAIT_TIMEOUT, "the first backup", || status(&host)["age_seconds"].is_u64());
    let backup = status(&host);
    assert_eq!((&backup["missing"], &backup["error"]), (&json!([files]), &Value::Null));
    assert_eq!(json!(scheduled(&host, &["--repo", "repo"])), json!([backup["name"]]));
    host.orch(&["ls"]).ok().says(&[&warning]);
    snapshot(&host, &["rm", "--repo", "repo", backup["name"].as_str().expect("it has a name")]).ok();
    assert_eq!(status(&host)["age_seconds"], Value::Null);
    host.orch(&["down", "-v", "-t", "0"]).ok();
}

#[test]
fn latest_is_never_the_backup_of_an_empty_volume_by_surprise() {
    let host = Host::with_busybox();
    host.invoke(&["secret", "create", "word", "-"]).stdin("correct").run().ok();
    let shop = SHOP.replace("{file: ./password}", "{external: true, name: word}");
    host.stack(&format!("x-snapshots: {{repo: repo, passphrase: password}}{shop}"));
    let back_up = |name: &str| ["create", "push", "rm"].map(|verb| host.orch(&["snapshot", verb, name]).ok());
    host.up();
    host.exec("db", "echo orders >/data/f");
    back_up("full");
    host.orch(&["down", "-v", "-t", "0"]).ok();
    host.up();
    back_up("empty");
    host.orch(&["snapshot", "restore", "latest"]).code(1).says(&["full (of former volumes", "empty (of the present"]);
    let listed = snapshot(&host, &["ls", "--repo", "repo", "--format", "json"]).ok().json_lines();
    assert_eq!(listed.iter().map(|it| it["other_data"] == true).collect::<Vec<_>>(), [true, false]);
    host.orch(&["snapshot", "restore", "full"]).ok();
    host.exec("db", "echo damaged >/data/f");
    snapshot(&host, &["restore", "full", "--repo", "absent"]).code(1);
    assert_eq!(read(&host, "/data/f"), "damaged");
    host.orch(&["snapshot", "restore", "latest"]).ok().says(&["backup full"]);
    assert_eq!(read(&host, "/data/f"), "orders");
    host.orch(&["down", "-v", "-t", "0"]).ok();
}

#[test]
fn host_that_restores_a_backup_sends_none_before_an_up() {
    let [host, drill] = [(); 2].map(|()| Host::with_busybox());
    let repo = host.folder().join("repo").display().to_string();
    for host in [&host, &drill] {
        host.write("password", "correct");
        host.stack(&format!("x-snapshots: {{schedule: 24h, repo: {repo}, passphrase: password}}{SHOP}"));
    }
    host.up();
    until(WAIT_TIMEOUT, "the first backup", || status(&host)["name"].is_string());
    let sent = scheduled(&host, &["--repo", &repo]);
    let file = host.folder().join("stack.yaml").display().to_string();
    for _ in 0..2 {
        drill.orch(&["snapshot", "restore", "latest"]).ok().says(&["makes no backups", "`orch up` confirms it"]);
        drill.orch(&["status"]).code(1).prints(&[&format!("next: orch -p shop -f {file} up -d")]);
        drill.orch(&["snapshot", "create"]).ok();
        drill.down();
    }
    assert_eq!(scheduled(&host, &["--repo", &repo]), sent);
    drill.up();
    until(WAIT_TIMEOUT, "its own backup", || scheduled(&drill, &["--repo", &repo]).len() == 2);
    assert_eq!(status(&drill)["problems"], json!([]));
    for host in [host, drill] {
        host.orch(&["down", "-v", "-t", "0"]).ok();
    }
}

#[test]
fn included_folders_are_in_backups_and_copies_get_volumes() {
    let host = Host::with_busybox();
    let (top, sh) = (host.folder().display().to_string(), |script: String| host.sh(Place::Host, &script));
    // One folder is on the file system of the snapshots, and one is not.
    sh(format!("cd {top}; mkdir disk outside; echo kept >outside/f; mount -t tmpfs none disk"));
    let stack = |include: &str| {
        host.stack(&format!(
            "name: shop
x-snapshots: {{include: [{include}]}}
services: {{db: {{image: busybox, init: true, command: [sleep, infinity], volumes: ['./photos:/a', 'files:/b']}}}}
volumes: {{files: {{driver_opts: {{type: none, o: bind, device: {top}/disk}}}}}}"
        ));
    };
    stack("./photo");
    host.orch(&["config"]).code(2).says(&["`./photo` is neither"]);
    stack("./photos, files");
    host.up();
    host.exec("db", "for top in /a /b; do mkdir $top/dir; echo cat >$top/dir/f; done");
    for step in [&["create", "one"][..], &["push", "one", "--repo", "repo"], &["rm", "one"]] {
        assert!(!snapshot(&host, step).ok().transcript().contains("warning"));
    }
    host.exec(
        "db",
        &format!("for top in /a /b; do rm -r $top/dir; ln -s {top}/outside $top/dir; echo dog >$top/g; done"),
    );
    let look = || sh(format!("cd {top}; stat -c %i photos disk; grep -r . photos disk outside | sort"));
    let (damaged, inodes) = (look(), sh(format!("cd {top}; stat -c %i photos disk")));
    snapshot(&host, &["restore", "one", "--repo", "repo"]).ok();
    let restored = format!("{}\ndisk/dir/f:cat\noutside/f:kept\nphotos/dir/f:cat", inodes.trim());
    assert_eq!(look().trim(), restored);

    host.orch(&["up", "-d", "--wait", "--copy", "fix", "--from", "now"]).ok();
    let script = "cat /a/dir/f /b/dir/f; echo bird | tee /a/dir/f >/b/dir/f";
    assert_eq!(host.orch(&["--copy", "fix", "exec", "-T", "db", "sh", "-c", script]).ok().lines(), ["cat", "cat"]);
    host.orch(&["--copy", "fix", "down", "-v", "-t", "0"]).ok();
    assert_eq!(look().trim(), restored);
    host.orch(&["undo"]).ok();
    assert_eq!(look(), damaged);
    host.orch(&["down", "-v", "-t", "0"]).ok();
    sh(format!("umount {top}/disk"));
}

/// `db` is healthy only on good data.
const CHECKED: &str = "
name: shop
services:
  db:
    image: busybox
    init: true
    container_name: database
    command: [httpd, -f, -p, '80', -h, /data]
    ports: ['8080:80']
    volumes: ['data:/data', './photos:/photos', './logs:/logs', './password:/config']
    healthcheck: {test: 'test ! -e /data/damaged', interval: 100ms, retries: 1}
  web: {image: busybox, init: true, command: [sleep, infinity], depends_on: {db: {condition: service_healthy}}}
volumes: {data: {}}
secrets: {password: {file: ./password}}
";

fn stacks(host: &Host) -> String {
    host.orch(&["ls", "-aq"]).ok().text().to_owned()
}

#[test]
fn verify_starts_a_sealed_copy_on_the_backup_and_removes_it() {
    let host = Host::with_busybox();
    host.write("password", "correct");
    host.stack(&format!(
        "x-snapshots: {{schedule: '@yearly', repo: repo, passphrase: password, include: [./photos]}}{CHECKED}"
    ));
    host.up();
    let back_up = |name: &str| ["create", "push", "rm"].map(|verb| host.orch(&["snapshot", verb, name]).ok());
    host.exec("db", "echo orders >/data/f; echo cat >/photos/f");
    back_up("good");
    host.exec("db", "echo later >/data/f");
    let check = |service: &str, script: &str| host.orch(&["snapshot", "verify", "--", service, "sh", "-c", script]);
    check("db", "exit 3").code(3);
    assert_eq!(status(&host)["verified_at"], Value::Null);
    host.orch(&["ls"]).ok().says(&["the command has failed on the newest backup"]);
    let script = "cat /data/f /photos/f; echo copy | tee /data/f /photos/f /logs/f /config >/dev/null; true";
    assert_eq!(check("db", script).ok().lines(), ["orders", "cat"]);
    assert_eq!(host.exec("db", "cat /data/f /photos/f /config; ls /logs"), "later\ncat\ncorrect");
    assert!(status(&host)["verified_at"].is_string());
    // The first address of a network is that of the host, where the original publishes its port.
    let fetch = "for at in database $(hostname -i | sed 's/[0-9]*$/1/'):8080; do wget -qO- $at/f || echo refused; done";
    assert_eq!(host.exec("web", fetch), "later\nlater");
    assert_eq!(check("web", fetch).ok().lines(), ["orders", "refused"]);

    host.exec("db", "touch /data/damaged");
    back_up("bad");
    host.orch(&["snapshot", "verify"]).code(1).says(&["does not get ready on backup bad", "unhealthy"]);
    host.orch(&["snapshot", "verify", "good"]).ok().says(&["Verified"]);
    host.orch(&["snapshot", "verify", "other"]).code(1).says(&["no snapshot other"]);
    host.orch(&["ls"]).ok().says(&["does not get ready on backup bad"]);
    assert_eq!(stacks(&host), "shop");
    assert_eq!(host.orch(&["volume", "ls", "-q"]).ok().text(), "shop_data");
    assert_eq!(snapshot(&host, &["ls", "-q"]).ok().text(), "");
    host.orch(&["down", "-v", "-t", "0"]).ok();
    snapshot(&host, &["rm", snapshot(&host, &["ls", "-q"]).ok().text()]).ok();
    host.leaves_no_trace();
}

#[test]
fn schedule_verifies_the_newest_backup_and_reports_a_bad_one() {
    let host = Host::with_busybox();
    host.write("password", "correct");
    host.stack(&format!(
        "x-snapshots: {{schedule: 5s, verify: 5s, keep: 1, repo: repo, passphrase: password}}{CHECKED}"
    ));
    host.up();
    let status = || host.orch(&["ls", "--format", "json"]).ok().json_lines()[0]["backup"].clone();
    until(WAIT_TIMEOUT, "a backup is verified", || status()["verified_at"].is_string());
    host.exec("db", "touch /data/damaged");
    until(WAIT_TIMEOUT, "the failure is shown", || {
        status()["error"].as_str().is_some_and(|it| it.contains("verification"))
    });
    until(WAIT_TIMEOUT, "the next copy exists", || stacks(&host).contains("shop-verify-"));
    host.kill_agent();
    host.start_agent();
    host.orch(&["down", "-v", "-t", "0"]).ok();
    until(WAIT_TIMEOUT, "the copy is gone", || stacks(&host).is_empty());
}

/// A stack that includes `./photos`, with more of `x-snapshots`, and more services.
fn gallery(policy: &str, services: &str) -> String {
    format!(
        "name: shop
x-snapshots: {{include: [./photos], repo: repo, passphrase: password, {policy}}}
secrets: {{password: {{file: ./password}}}}
services:
  db: {{image: busybox, init: true, command: [sleep, infinity], volumes: ['./photos:/data']}}
{services}"
    )
}

fn host_with_gallery(policy: &str, services: &str) -> Host {
    let host = Host::with_busybox();
    host.write("password", "correct");
    host.write("photos/f", "cat");
    host.stack(&gallery(policy, services));
    host
}

fn back_up(host: &Host, name: &str) {
    for verb in ["create", "push", "rm"] {
        host.orch(&["snapshot", verb, name]).ok();
    }
}

#[test]
fn folder_continues_the_data_that_a_restore_has_put_there() {
    let host = host_with_gallery("", "");
    let other_data = || -> Vec<Value> {
        let listed = snapshot(&host, &["ls", "--repo", "repo", "--format", "json"]).ok().json_lines();
        listed.iter().filter(|it| it["other_data"] == true).map(|it| it["name"].clone()).collect()
    };
    host.up();
    back_up(&host, "first");
    host.down();
    host.bash("rm -r photos").run().ok();
    host.orch(&["snapshot", "restore", "first"]).ok();
    back_up(&host, "second");
    assert_eq!(other_data(), Vec::<Value>::new());
    host.orch(&["snapshot", "restore", "latest"]).ok().says(&["backup second"]);

    host.orch(&["up", "-d", "--wait", "--copy", "test"]).ok();
    host.orch(&["--copy", "test", "snapshot", "create", "of-test"]).ok();
    host.orch(&["--copy", "test", "down", "-v", "-t", "0"]).ok();
    host.orch(&["snapshot", "restore", "of-test"]).ok();
    assert_eq!(other_data(), ["first", "second"]);
    host.orch(&["undo"]).ok();
    assert_eq!((other_data(), read(&host, "/data/f")), (Vec::new(), "cat".to_owned()));
    host.orch(&["down", "-v", "-t", "0"]).ok();
}

#[test]
fn restore_fills_the_folder_that_the_present_stack_file_names() {
    let side = "  side: {image: busybox, init: true, command: [sleep, infinity], volumes: ['./photos/small:/small']}";
    let host = host_with_gallery("", side);
    host.up();
    host.exec("side", "echo kitten >/small/f");
    host.orch(&["snapshot", "create", "one"]).ok();
    host.bash("mkdir new; cp stack.yaml password new").run().ok();
    let in_new = |arguments: &[&str]| host.invoke(arguments).folder(&host.folder().join("new")).run().ok();
    in_new(&["snapshot", "restore", "one"]).says(&["keeps its folder"]);
    host.down();
    host.bash("rm -r photos").run().ok();
    in_new(&["snapshot", "restore", "one"]);
    let files = || host.bash("grep -r . photos new/photos 2>/dev/null | sort").run().text().to_owned();
    assert_eq!(files(), "new/photos/f:cat\nnew/photos/small/f:kitten");
    let running = host.running();
    in_new(&["up", "-d", "--wait"]);
    assert_eq!(host.running(), running);
    host.exec("db", "echo dog >/data/f");
    host.orch(&["snapshot", "restore", "one"]).ok();
    assert_eq!((files(), read(&host, "/data/f")), ("new/photos/f:cat\nnew/photos/small/f:kitten".into(), "cat".into()));
    host.orch(&["down", "-v", "-t", "0"]).ok();
}

#[test]
fn full_disk_of_a_folder_refuses_a_restore_or_ends_it() {
    // It keeps the restore in the stop of the containers until the test has filled the disk.
    let slow = "  slow: {image: busybox, stop_grace_period: 1m, volumes: ['./talk:/talk'], command: [sh, -c,
    'trap \"touch /talk/stops; until test -e /talk/go; do sleep 0.1; done; exit\" TERM; while :; do sleep 0.1; done']}";
    let host = host_with_gallery("", slow);
    let sh = |script: &str| host.bash(script).run().ok().text().to_owned();
    sh("mount -t tmpfs -o size=8m none photos; head -c 4000000 /dev/urandom >photos/big");
    host.up();
    host.orch(&["snapshot", "create", "one"]).ok();
    sh("rm photos/big; echo today >photos/f; mount -o remount,size=2m photos");
    let running = host.running();
    host.orch(&["snapshot", "restore", "one"]).code(1).says(&["its disk has not enough space"]);
    assert_eq!(host.running(), running);

    sh("mount -o remount,size=8m photos");
    let restore = host.start(&["snapshot", "restore", "one"]);
    until(WAIT_TIMEOUT, "the containers stop", || host.folder().join("talk/stops").exists());
    sh("mount -o remount,size=2m photos; touch talk/go");
    restore.exits_within(WAIT_TIMEOUT).code(1).says(&["a disk is full; it has its former files", "orch undo"]);
    assert_eq!(sh("grep -r . photos"), "photos/f:today");
    for service in ["db", "slow"] {
        host.becomes(service, "it is not started", |it| it["state"] == "created");
    }
    host.orch(&["undo"]).ok();
    assert_eq!(read(&host, "/data/f"), "today");
    sh("mount -o remount,size=8m photos");
    host.orch(&["snapshot", "restore", "one"]).ok();
    assert_eq!(sh("ls photos"), "big");
    host.orch(&["down", "-v", "-t", "0"]).ok();
    sh("umount photos");
}

#[test]
fn schedule_fails_while_an_included_folder_is_gone() {
    let host = host_with_gallery("schedule: 5s", "");
    host.up();
    until(WAIT_TIMEOUT, "the first backup", || status(&host)["name"].is_string());
    host.bash("mv photos elsewhere").run().ok();
    until(WAIT_TIMEOUT, "the loss is shown", || {
        status(&host)["error"].as_str().is_some_and(|it| it.contains("is gone"))
    });
    host.orch(&["snapshot", "create"]).code(1).says(&["is gone"]);
    host.orch(&["snapshot", "restore", "latest"]).ok();
    assert_eq!(read(&host, "/data/f"), "cat");
    host.orch(&["down", "-v", "-t", "0"]).ok();
}

#[test]
fn included_folder_that_would_lose_files_is_refused_before_anything_stops() {
    let host = host_with_gallery("", "");
    host.up();
    host.orch(&["snapshot", "create", "one"]).ok();
    snapshot(&host, &["push", "one", "--repo", "photos/repo"]).says(&["a restore would remove it"]);
    host.write("other/stack.yaml", &gallery("", ""));
    host.write("other/password", "correct");
    host.write("other/photos/.gitkeep", "");
    host.orch(&["-f", "other/stack.yaml", "up", "-d"]).code(1).says(&["would mount the empty"]);
    host.bash("mv photos disk; ln -s lost photos").run().ok();
    host.orch(&["snapshot", "restore", "one"]).code(1).says(&["the target of the link"]);
    assert_eq!(read(&host, "/data/f"), "cat");

    host.bash("rm photos; mv disk photos; mkdir big; ln -s ../big photos/sub").run().ok();
    let side =
        |mount: &str| format!("  side: {{image: busybox, init: true, command: [sleep, infinity], volumes: [{mount}]}}");
    host.stack(&gallery("", &side("'./photos/sub:/sub'")));
    host.up();
    host.orch(&["snapshot", "create"]).code(1).says(&["mount and include that path instead"]);
    host.orch(&["down", "-v", "-t", "0"]).ok();
    host.stack(&gallery("", &side("{type: bind, source: ./photos/tmp, target: /tmp, x-snapshot: false}")));
    host.orch(&["config"]).code(2).says(&["whose mount says"]);
    host.stack(&gallery("", "").replace("./photos", ".").replace("repo: repo", "repo: /repo"));
    host.orch(&["config"]).code(2).says(&["has the stack file"]);
}

#[test]
fn verify_reaches_no_socket_of_the_original_and_has_all_included_files() {
    let host = host_with_gallery("", "");
    let services = format!(
        "  writer: {{image: busybox, init: true, command: [sleep, infinity], volumes: ['./talk:/talk']}}
  reader:
    image: busybox
    init: true
    command: [sleep, infinity]
    volumes: ['./talk:/talk:ro', './foreign:/foreign:ro', 'inner:/inner']
volumes: {{inner: {{driver_opts: {{type: none, o: bind, device: {}/photos/inner}}}}}}",
        host.folder().display()
    );
    host.stack(&gallery("", &services));
    host.bash("mkdir -p talk foreign/run photos/inner; mkfifo talk/s foreign/run/s; echo dog >photos/inner/f")
        .run()
        .ok();
    host.up();
    back_up(&host, "one");
    let script = "find /talk /foreign -type p 2>/dev/null; cat /inner/f";
    assert_eq!(host.exec("reader", script).lines().count(), 3);
    assert_eq!(host.orch(&["snapshot", "verify", "--", "reader", "sh", "-c", script]).ok().lines(), ["dog"]);
    host.orch(&["up", "-d", "--wait", "--copy", "fix", "--from", "now", "--share-binds"]).ok();
    assert_eq!(host.orch(&["--copy", "fix", "exec", "-T", "reader", "cat", "/inner/f"]).ok().text(), "dog");
    host.orch(&["--copy", "fix", "down", "-v", "-t", "0"]).ok();
    host.orch(&["down", "-v", "-t", "0"]).ok();
}

#[test]
fn verify_fails_on_a_crash_after_the_start_and_on_a_damaged_newest_backup() {
    let app = "  app: {image: busybox, init: true, volumes: ['./photos:/data'],
    command: [sh, -c, 'test -e /data/bad || exec sleep infinity; sleep 2; exit 1']}";
    let host = host_with_gallery("", app).with_default_timers();
    host.up();
    back_up(&host, "good");
    host.bash("ls repo/data/*/* >packs; head -c 100000 /dev/urandom >photos/bad").run().ok();
    back_up(&host, "bad");
    host.orch(&["snapshot", "verify"]).code(1).says(&["backup bad", "app"]);
    host.bash("ls repo/data/*/* | grep -vFf packs | xargs truncate -s 10").run().ok();
    host.orch(&["snapshot", "verify"]).code(1).says(&["no snapshot bad of stack shop can be read"]);
    host.orch(&["down", "-v", "-t", "0"]).ok();
}

#[test]
fn push_after_a_failed_verify_repairs_the_damaged_block() {
    orch_test_needs::program("restic");
    let host = host_with_gallery("schedule: '@yearly'", "");
    host.bash("head -c 3000000 /dev/urandom >photos/big; echo only here >photos/old").run().ok();
    host.up();
    host.orch(&["ls"]).ok().prints(&["BACKUP", "none"]).says(&["shop has no backup yet"]);
    back_up(&host, "one");
    host.orch(&["ls"]).ok().prints(&[" ago"]);
    let damage = "f=$(ls -S repo/data/*/* | head -n 1); printf xxxx | dd of=$f bs=1 seek=99999 conv=notrunc";
    host.bash(&format!("rm photos/old; {damage}")).run().ok();
    host.orch(&["snapshot", "verify"]).code(1).says(&["is damaged", "`orch snapshot push NAME`"]);
    let error = status(&host)["error"].to_string();
    assert!(error.contains("verification of a backup of shop has failed: the repository is damaged"), "{error}");
    host.orch(&["status"]).code(1).prints(&["next: orch -p shop snapshot verify"]);
    back_up(&host, "two");
    host.orch(&["snapshot", "verify"]).ok();
    assert_eq!(status(&host)["problems"], json!([]));
    assert_eq!(host.orch(&["snapshot", "verify", "one", "--", "db", "cat", "/data/old"]).ok().text(), "only here");
    host.bash("RESTIC_PASSWORD=correct restic --no-cache -q -r repo check --read-data").run().ok();
    host.orch(&["down", "-v", "-t", "0"]).ok();
}

#[test]
fn up_and_push_say_that_they_have_created_a_repository() {
    let host = host_with_gallery("schedule: '@yearly'", "");
    let at = |name: &str| host.folder().join(name).display().to_string();
    let created = |name: &str| format!("repository {}", at(name));
    let first = host.orch(&["up", "-d"]).ok().says(&[&created("repo")]);
    assert!(!first.transcript().contains("has none of them"));
    host.orch(&["snapshot", "create", "one"]).ok();
    assert!(!host.orch(&["snapshot", "push", "one"]).ok().transcript().contains(&created("repo")));
    let warning = format!("has sent its backups to {}, and the new", at("repo"));
    host.stack(&gallery("schedule: '@yearly'", "").replace("repo: repo", "repo: rpeo"));
    host.orch(&["up", "-d"]).ok().says(&[&format!("{}  Created", created("rpeo")), &warning]);
    host.orch(&["snapshot", "push", "one", "--repo", "rope"])
        .ok()
        .says(&[&format!("{}  Created", created("rope")), &warning]);
    host.orch(&["down", "-v", "-t", "0"]).ok();
}

#[test]
fn hints_on_a_new_host_name_what_is_missing() {
    let host = host_with_gallery("schedule: '@yearly'", "");
    let web = "  web: {image: busybox, init: true, command: [httpd, -f, -p, '80'], ports: ['127.0.0.1:8080:80']}";
    host.stack(&gallery("schedule: '@yearly'", web));
    host.up();
    let list = || {
        let call = host.invoke(&["snapshot", "ls", "--repo", "s3:https://127.0.0.1:8080/bucket"]);
        call.env("AWS_ACCESS_KEY_ID", "a").env("AWS_SECRET_ACCESS_KEY", "b").run().code(1).transcript()
    };
    until(WAIT_TIMEOUT, "the server answers without TLS", || list().contains("write s3:http://"));
    assert!(!list().contains("AWS_CA_BUNDLE"));
    host.orch(&["snapshot", "create", "one"]).ok();
    host.down();
    host.bash("rm stack.yaml").run().ok();
    host.orch(&["snapshot", "restore", "one"]).code(2).says(&["name the stack with `-p NAME`"]);
    host.orch(&["up", "-d"]).code(2).says(&["`-f FILE`"]);
    let file = format!("that needs its stack file, which was {}/stack.yaml", host.folder().display());
    snapshot(&host, &["restore", "one"]).ok().says(&[&file]);
    host.orch(&["-p", "shop", "down", "-v", "-t", "0"]).ok();
}

#[test]
fn immutable_file_refuses_the_restore_of_its_folder_before_anything_stops() {
    orch_test_needs::program("chattr");
    let host = host_with_gallery("", "");
    host.up();
    host.orch(&["snapshot", "create", "one"]).ok();
    let running = host.running();
    host.bash("echo dog >photos/f; chattr +i photos/f").run().ok();
    let refused = host.orch(&["snapshot", "restore", "one"]);
    // Before any assertion: the folder of the host cannot be removed with the flag.
    host.bash("chattr -i photos/f").run().ok();
    refused.code(1).says(&["photos/f is immutable"]);
    assert_eq!((host.running(), read(&host, "/data/f")), (running, "dog".to_owned()));
    host.orch(&["down", "-v", "-t", "0"]).ok();
}

#[test]
fn earlier_restore_does_not_make_the_backup_of_an_empty_folder_the_latest() {
    let host = host_with_gallery("", "");
    host.stack(&gallery("", "volumes: {kept: {}}").replace("'./photos:/data'", "'./photos:/data', 'kept:/kept'"));
    host.up();
    back_up(&host, "full");
    host.orch(&["snapshot", "restore", "latest"]).ok();
    host.bash("mv photos lost").run().ok();
    host.orch(&["up", "-d", "--wait", "--force-recreate"]).ok();
    back_up(&host, "empty");
    host.orch(&["snapshot", "restore", "latest"]).code(1).says(&["full (of former volumes", "empty (of the present"]);
    host.orch(&["snapshot", "restore", "full"]).ok();
    host.orch(&["snapshot", "restore", "latest"]).ok().says(&["backup full"]);
    assert_eq!(read(&host, "/data/f"), "cat");
    host.orch(&["down", "-v", "-t", "0"]).ok();
}

#[test]
fn status_misses_a_volume_that_was_recreated_since_the_backup() {
    let host = Host::with_busybox();
    host.write("password", "correct");
    // No run is due: `down` would interrupt one that still tidies the repository, and the next `up` would repeat it.
    host.stack(&format!("x-snapshots: {{schedule: '0 0 29 2 *', repo: repo, passphrase: password}}{SHOP}"));
    host.up();
    back_up(&host, "first");
    assert_eq!((&status(&host)["name"], &status(&host)["missing"]), (&json!("first"), &json!([])));
    host.orch(&["down", "-v", "-t", "0"]).ok();
    host.up();
    let problem = "not in the backups of shop: shop_data (it was recreated; the next one will have it)";
    assert_eq!(status(&host)["problems"], json!([problem]));
    back_up(&host, "new");
    assert_eq!(status(&host)["problems"], json!([]));
    host.sh(Place::Host, &format!("rm {}/repo/snapshots/*", host.folder().display()));
    snapshot(&host, &["verify"]).code(1).says(&["has no backup of stack shop"]);
    assert_eq!(status(&host)["name"], Value::Null, "it names a backup that is gone");
    host.orch(&["down", "-v", "-t", "0"]).ok();
}
