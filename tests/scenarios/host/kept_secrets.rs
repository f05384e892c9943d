//! One host: `up` keeps a deployed secret that its client lacks.

use orch_tests::host::Host;

const SHOP: &str = "
name: shop
x-snapshots: {schedule: '@yearly', repo: repo, passphrase: backup}
services:
  db: {image: busybox, init: true, command: [sleep, infinity], secrets: [password, token], volumes: ['data:/data']}
volumes: {data: {}}
secrets: {password: {file: ./password}, token: {environment: TOKEN}, backup: {file: ./passphrase}}
";

#[test]
fn missing_secret_keeps_its_deployed_content_or_that_of_the_snapshot() {
    let host = Host::with_busybox();
    host.stack(SHOP);
    host.orch(&["up", "-d"]).code(2).says(&["cannot read secret `password`", "`TOKEN` is not set"]);
    host.write("password", "hunter2");
    host.write("passphrase", "correct");
    host.invoke(&["up", "--wait"]).env("TOKEN", "-abc").run().ok();
    host.bash("rm password passphrase").run().ok();

    host.orch(&["plan"]).ok().prints(&["nothing to do"]);
    host.stack(&SHOP.replace("init: true", "init: true, environment: [VERSION=2]"));
    assert!(!host.orch(&["up", "--wait"]).ok().stderr.contains("secret"));
    let read = "cat /run/secrets/password /run/secrets/token";
    assert_eq!(host.exec("db", read), "hunter2-abc");
    host.orch(&["run", "--rm", "-T", "db", "sh", "-c", read]).ok().prints(&["hunter2-abc"]);
    host.orch(&["snapshot", "create", "night"]).ok();
    host.orch(&["snapshot", "push", "night"]).ok();

    // A copy gets the secrets of its original only with its data.
    host.orch(&["up", "-d", "--copy", "a"]).code(2).says(&["cannot read secret `password`"]);
    host.orch(&["up", "-d", "--copy", "a", "--from", "night", "--dry-run"]).ok();
    host.orch(&["up", "--wait", "--copy", "a", "--from", "night"]).ok().says(&["has the content of the snapshot"]);
    host.orch(&["exec", "--copy", "a", "-T", "db", "sh", "-c", read]).ok().prints(&["hunter2-abc"]);

    // Another file or variable means another content.
    for (from, to, key) in [("./password", "./staging", "`password`"), ("TOKEN", "STAGING", "`token`")] {
        host.stack(&SHOP.replace(from, to));
        host.orch(&["up", "-d"]).code(2).says(&["cannot read secret", key]);
        host.orch(&["up", "-d", "--copy", "b", "--from", "night"]).fails().says(&["cannot read secret", key]);
    }
    host.write("checkout/stack.yaml", SHOP);
    let plan = host.orch(&["-f", "checkout/stack.yaml", "plan"]);
    assert!(plan.code != 1 && !plan.stderr.contains("cannot read secret"), "{plan:?}");

    host.stack(&SHOP.replace("token", "other"));
    host.orch(&["up", "-d"]).code(2).says(&["cannot read secret `other`"]);
}

fn deployed() -> Host {
    let host = Host::with_busybox();
    host.stack(&SHOP.replace("environment: TOKEN", "file: ./password"));
    host.write("password", "hunter2");
    host.write("passphrase", "correct");
    host.up();
    host
}

#[test]
fn up_warns_once_of_a_secret_that_becomes_empty() {
    let host = deployed();
    host.write("password", "");
    host.orch(&["up", "--wait"]).ok().says(&["secret `password` loses its content", "/password is empty"]);
    assert!(!host.orch(&["up", "--wait"]).ok().stderr.contains("loses its content"));
}

#[test]
fn change_of_the_passphrase_needs_its_file_and_says_if_it_is_the_same() {
    let host = deployed();
    let change = ["up", "-d", "--change-passphrase"];
    host.orch(&change).ok().says(&["the passphrase is unchanged"]);
    host.bash("rm passphrase").run().ok();
    host.orch(&change).code(2).says(&["cannot read the new passphrase", "/passphrase"]);
    host.write("passphrase", "new");
    assert!(!host.orch(&change).ok().stderr.contains("unchanged"));
}

#[test]
fn repository_opens_with_the_deployed_passphrase_and_names_its_only_stack() {
    let host = deployed();
    host.exec("db", "echo orders >/data/f");
    host.orch(&["snapshot", "create", "night"]).ok();
    host.orch(&["snapshot", "push", "night"]).ok();
    host.bash("mv passphrase key").run().ok();
    host.orch(&["snapshot", "ls", "--repo", "repo"]).ok().prints(&["night"]);
    host.orch(&["snapshot", "ls", "--repo", "other"]).code(1).says(&["set ORCH_PASSPHRASE"]);

    host.orch(&["down", "-v"]).ok();
    host.orch(&["snapshot", "rm", "night"]).ok();
    host.bash("rm stack.yaml").run().ok();
    let keys = ["--repo", "repo", "--passphrase-file", "key"];
    host.orch(&[&["snapshot", "ls"], &keys[..]].concat()).ok().prints(&["shop/night"]);
    host.orch(&[&["snapshot", "restore", "latest"], &keys[..]].concat()).ok();
    host.orch(&["-p", "shop", "exec", "-T", "db", "cat", "/data/f"]).ok().prints(&["orders"]);
}
