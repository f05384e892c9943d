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
    host.orch(&["up", "--wait"]).ok().says(&["secret `password` keeps its deployed content", "secret `backup` keeps"]);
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

    host.stack(&SHOP.replace("token", "other"));
    host.orch(&["up", "-d"]).code(2).says(&["cannot read secret `other`"]);
}
