//! One host: the message of a failure has its cause, short and readable.

use orch_tests::host::Host;

#[test]
fn failed_job_shows_its_first_line_without_colours_and_cuts_a_long_one() {
    let host = Host::with_busybox();
    host.write("migrate.sh", r"printf '\033[31mERROR\033[39m: no table userz\n'; seq 60; head -c 3000000 /dev/zero | tr '\0' x; echo; echo end; exit 1");
    host.stack(
        "name: shop
services:
  migrate: {image: busybox, command: [sh, /migrate.sh], volumes: ['./migrate.sh:/migrate.sh:ro']}
  api: {image: busybox, init: true, command: [sleep, infinity], depends_on: {migrate: {condition: service_completed_successfully}}}",
    );

    let up = host.orch(&["up", "-d", "--wait"]).code(1);
    let why = host.orch(&["why", "migrate"]).ok();
    for text in [up.stderr, why.stdout] {
        assert!(text.len() < 10_000, "{} bytes", text.len());
        assert!(["| ERROR: no table userz\n", "xx…\n", "| end\n"].iter().all(|part| text.contains(part)), "{text}");
    }
}

#[test]
fn failed_health_check_shows_the_end_of_its_output() {
    let host = Host::with_busybox();
    host.stack(
        "name: shop
services:
  db:
    image: busybox
    init: true
    command: [sleep, infinity]
    healthcheck: {test: 'seq 5000; echo Authentication failed; exit 1', interval: 100ms, retries: 1}",
    );

    host.orch(&["up", "-d", "--wait"]).code(1).says(&["Authentication failed"]);
    host.orch(&["why", "db"]).ok().prints(&["Authentication failed"]);
}

#[test]
fn up_ends_when_a_dependency_is_in_a_crash_loop() {
    let host = Host::with_busybox();
    host.stack(
        "name: shop
services:
  db:
    image: busybox
    command: [sh, -c, 'echo Permission denied; exit 1']
    restart: unless-stopped
    healthcheck: {test: 'false', interval: 30s, start_period: 90s}
  web: {image: busybox, init: true, command: [sleep, infinity], depends_on: {db: {condition: service_healthy}}}",
    );

    host.orch(&["up", "-d"]).code(1).says(&["shop-db-1 is in a crash loop", "| Permission denied"]);
    host.orch(&["ps", "-a"]).ok().prints(&["waits for service db to become healthy"]);
}

#[test]
fn commands_name_a_service_that_they_have_killed_after_its_grace_period() {
    let host = Host::with_busybox();
    let stack = |version: u8| {
        host.stack(&format!(
            "name: shop
services:
  db: {{image: busybox, command: [sleep, infinity], stop_grace_period: 1s, environment: {{V: {version}}}}}
  web: {{image: busybox, init: true, command: [sleep, infinity], stop_grace_period: 1s}}"
        ));
    };
    let warnings = |arguments: &[&str]| {
        host.orch(arguments).ok().stderr.matches("warning: service db did not stop in time").count()
    };
    stack(1);
    host.up();

    stack(2);
    assert_eq!(warnings(&["up", "-d", "--wait"]), 1);
    assert_eq!(warnings(&["restart"]), 1);
    assert_eq!(warnings(&["restart", "-t", "1"]), 0, "the user has asked for it");
    assert_eq!(warnings(&["stop"]), 1);
    assert_eq!(warnings(&["up", "-d", "--wait"]), 0);
    assert_eq!(warnings(&["down"]), 1);
}

#[test]
fn ci_names_a_crash_during_its_command_but_no_restart_that_the_command_asks_for() {
    let host = Host::with_busybox();
    host.write(
        "api.sh",
        "trap 'exit 1' TERM; until rm /die 2>/dev/null; do sleep 0.1; done; echo heap is gone; exit 7",
    );
    host.stack(
        "name: shop
services:
  api: {image: busybox, restart: always, command: [sh, /api.sh], volumes: ['./api.sh:/api.sh:ro']}",
    );
    let ci = |script: &str| {
        let script = format!("orch() {{ {} \"$@\"; }}; {script}", orch_tests::binary::binary().display());
        host.orch(&["ci", "--report", "report", "--", "sh", "-ec", &script]).ok()
    };

    let calm = ci("orch restart; orch stop; orch start; ! orch run --rm api false");
    assert!(!calm.stderr.contains("crashed") && !calm.stderr.contains("report written"), "{}", calm.stderr);

    let crashed = ci(
        "orch exec -T api touch /die; until orch events --since 1m --until 0s | grep -q exit_code=7; do sleep 0.1; done",
    );
    crashed.says(&["| heap is gone", "container shop-api-1 has crashed, with exit code 7, while", "report written"]);
}

#[test]
fn failure_of_mounted_code_is_one_problem_and_no_reason_for_a_rollback() {
    let host = Host::with_busybox();
    let stack = |version: u8| {
        host.stack(&format!(
            "name: shop
services:
  migrate: {{image: busybox, environment: {{V: {version}}}, command: [sh, /app/migrate.sh], volumes: ['.:/app', /data]}}
  api: {{image: busybox, init: true, command: [sleep, infinity], depends_on: {{migrate: {{condition: service_completed_successfully}}}}}}"
        ));
    };
    host.write("migrate.sh", "true");
    stack(1);
    host.up();

    host.write("migrate.sh", "exit 1");
    stack(2);
    let up = host.orch(&["up", "-d", "--wait"]).code(1);
    let status = host.orch(&["status"]).code(1).prints(&["service migrate of stack shop has failed"]);
    assert!(!status.stdout.contains("release-failed"), "{}", status.stdout);
    for output in [up, status, host.orch(&["ps"]).ok(), host.orch(&["why", "migrate"]).ok()] {
        assert!(!output.transcript().contains("rollback"), "{}", output.transcript());
    }

    host.write("migrate.sh", "true");
    host.up();
    host.write("migrate.sh", "exit 1");
    stack(3);
    let up = host.orch(&["up", "-d", "--wait", "--snapshot"]).code(1).says(&["`orch undo` returns to the data of"]);
    assert!(!up.stderr.contains("rollback"), "{}", up.stderr);
}

#[test]
fn run_says_that_its_image_is_older_than_the_sources() {
    let host = Host::with_busybox();
    host.write("Dockerfile", "FROM busybox\nCOPY test.sh /\n");
    host.write("test.sh", "echo old");
    host.stack("{name: shop, services: {tests: {build: ., command: [sh, /test.sh], profiles: [test]}}}");
    let run = || host.orch(&["run", "--rm", "tests"]).ok();
    assert!([run(), run()].iter().all(|output| !output.stderr.contains("--build")));

    host.write("test.sh", "echo newer");
    run().says(&["the sources of tests have changed", "`orch run --build tests`"]);
    host.orch(&["run", "--build", "tests"]).ok().prints(&["newer"]);
}
