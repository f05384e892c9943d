//! One host: snapshots in a repository, by command and by schedule. Debian's restic reads them.

use orch_tests::host::Host;
use orch_tests::machine::Place;
use orch_tests::output::Output;
use orch_tests::wait::{WAIT_TIMEOUT, until};

const SHOP: &str = "
name: shop
services:
  db: {image: busybox, init: true, command: [sleep, infinity], secrets: [password], volumes: ['data:/data', /var/anonymous]}
volumes: {data: {}}
secrets: {password: {file: ./password}}
";

fn snapshot(host: &Host, arguments: &[&str]) -> Output {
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
    snapshot(&new, &["pull", "one", "--repo", "repo"]).ok();
    snapshot(&new, &["restore", "one"]).ok();
    assert_eq!(look(&new), before);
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
    assert!(!repo.join("config").exists(), "a second repository was begun");
    let _ = std::fs::remove_dir_all(&repo);
    std::fs::rename(&away, &repo).expect("both are on one disk");
    until(WAIT_TIMEOUT, "the next backup clears it", || error().is_none());
    host.orch(&["down", "-v", "-t", "0"]).ok();
}
