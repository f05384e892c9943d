//! Commands say the cause first and once, and nothing that is of no use.

use std::net::TcpListener;

use nix::sys::signal::Signal;
use orch_tests::host::Host;
use orch_tests::machine::Place;
use orch_tests::wait::{WAIT_TIMEOUT, until};

const IDLE: &str = "image: busybox, init: true, command: sleep infinity";

fn lines_with<'t>(text: &'t str, words: &str) -> Vec<&'t str> {
    text.lines().filter(|line| line.contains(words)).collect()
}

#[test]
fn failed_dependency_is_named_first_and_once() {
    let host = Host::with_busybox();
    let after = |condition: &str| {
        let mut file = "name: s\nservices:\n  zdb: {image: busybox, command: [\"${PROGRAM}\"]}\n".to_owned();
        for name in ["a", "b", "c"] {
            file += &format!("  {name}: {{{IDLE}, depends_on: {{zdb: {{condition: {condition}}}}}}}\n");
        }
        host.stack(&format!("{file}  d: {{{IDLE}, depends_on: [a]}}\n"));
    };
    for (condition, program, cause) in [
        ("service_started", "missing", "error: container s-zdb-1: "),
        ("service_completed_successfully", "false", "container s-zdb-1 exited (1)"),
    ] {
        after(condition);
        let up = host.invoke(&["up", "-d"]).env("PROGRAM", program).run().fails();
        let error = Vec::from_iter(up.stderr.lines().skip_while(|line| !line.starts_with("error: ")).map(str::trim));
        assert!(error[0].contains(cause), "{}", up.transcript());
        assert_eq!(error[1..], ["cannot start for this reason: s-a-1, s-b-1, s-c-1, s-d-1"], "{}", up.transcript());
        assert!(lines_with(&up.stderr, "dependency failed to start").len() <= 1, "{}", up.transcript());
        host.orch(&["-p", "s", "down", "-t", "0"]).ok();
    }
}

#[test]
fn recreation_has_two_lines_in_a_log() {
    let host = Host::with_busybox();
    host.stack(&format!("name: s\nservices: {{web: {{{IDLE}}}}}"));
    host.up();
    let up = host.orch(&["up", "-d", "--force-recreate"]).ok();
    let lines = lines_with(&up.stderr, "s-web-1");
    // On a slow client, the work may be over before it is seen.
    let expected = ["container s-web-1  Recreating", "container s-web-1  Started"];
    assert!(lines == expected || lines == expected[1..], "{}", up.transcript());
    host.orch(&["down"]).ok().says(&["container s-web-1  Removed"]);
}

#[test]
fn taken_port_gets_a_hint_about_the_port() {
    let host = Host::with_busybox();
    let publish = |port: u16| host.stack(&format!("name: s\nservices: {{web: {{{IDLE}, ports: ['{port}:80']}}}}"));
    publish(8080);
    host.up();
    let _taken = host.inside(Place::Host, || TcpListener::bind("0.0.0.0:8081")).unwrap();
    publish(8081);
    let up = host.orch(&["up", "-d"]).fails().says(&["port 8081/tcp is in use", "hint: free the port"]);
    let status = host.orch(&["status"]).code(1).prints(&["service-unavailable", "next: orch -p s why web"]);
    for output in [up, status, host.orch(&["ps"]).ok(), host.orch(&["why", "web"]).ok()] {
        assert!(!output.transcript().contains("rollback"), "{}", output.transcript());
    }
}

#[test]
fn second_checkout_hears_of_copies_before_its_build() {
    let host = Host::with_busybox();
    host.write("Dockerfile", "FROM busybox\nRUN true\n");
    host.stack("services: {web: {build: ., init: true, command: sleep infinity, ports: ['8080:80']}}");
    host.orch(&["-p", "main", "up", "-d"]).ok();
    let images = host.images();
    for options in [&[][..], &["--build"]] {
        let up = host.orch(&[&["-p", "feature", "up", "-d"], options].concat());
        up.code(1).says(&["already published by main-web-1", "`--copy auto`"]);
        assert_eq!(host.images(), images, "it has built the image");
    }
    host.orch(&["-p", "main", "--copy", "auto", "up", "-d"]).ok();
}

#[test]
fn several_problems_are_one_line_of_ps_and_why_keeps_to_its_service() {
    let host = Host::with_busybox();
    host.stack(&format!(
        "name: s
services:
  a: {{image: busybox, command: [first-missing], networks: [back]}}
  b: {{image: busybox, command: [second-missing], networks: [back]}}
  c: {{image: busybox, command: [third-missing], networks: [back]}}
  web: {{{IDLE}, networks: [front]}}
networks: {{back: {{}}, front: {{}}}}"
    ));
    host.orch(&["up", "-d", "--wait"]).fails();
    until(WAIT_TIMEOUT, "three services have failed", || {
        let problems = host.orch(&["why", "--format", "json"]).ok().json_lines();
        problems.iter().filter(|problem| problem["kind"] == "service-unavailable").count() == 3
    });
    let ps = host.orch(&["ps"]).ok().says(&["problems, with a, b", "see `orch status`"]);
    assert_eq!(ps.stderr.lines().count(), 1, "{}", ps.transcript());
    for (service, own, other) in [("a", "first-missing", "second-missing"), ("b", "second-missing", "first-missing")] {
        let why = host.orch(&["why", service]).ok().prints(&[own]);
        assert!(!why.stdout.contains(other), "{}", why.transcript());
    }
    host.orch(&["why"]).ok().prints(&["first-missing", "second-missing"]);
    host.orch(&["why", "web"]).ok().prints(&["networks: front; it shares none with a, b"]);
}

#[test]
fn commands_take_the_name_of_a_container_that_ps_shows() {
    let host = Host::with_busybox();
    let command = "[sh, -c, 'hostname | tee /name; exec sleep infinity']";
    host.stack(&format!("name: s\nservices: {{web: {{image: busybox, init: true, command: {command}, scale: 2}}}}"));
    host.up();
    let name = host.orch(&["exec", "-T", "--index", "2", "web", "hostname"]).ok().text().to_owned();
    until(WAIT_TIMEOUT, "the second replica has printed its name", || {
        host.orch(&["logs", "--no-log-prefix", "s-web-2"]).ok().text() == name
    });
    assert_eq!(host.orch(&["logs", "--since", "1h", "--no-log-prefix", "s-web-2"]).ok().text(), name);
    assert_eq!(host.orch(&["exec", "-T", "s-web-2", "hostname"]).ok().text(), name);
    host.orch(&["cp", "s-web-2:/etc/hostname", "copied"]).ok();
    assert_eq!(std::fs::read_to_string(host.folder().join("copied")).unwrap().trim(), name);
    assert_eq!(host.orch(&["ps", "--format", "{{.Name}}", "s-web-2"]).ok().text(), "s-web-2");
    host.orch(&["logs", "s-web-3"]).fails().says(&["no such service: s-web-3"]);
}

#[test]
fn unset_variables_and_a_mistyped_profile_get_one_warning_each() {
    let host = Host::new();
    host.stack("services: {web: {image: busybox, profiles: [tools], environment: {A: $ONE, B: $TWO, C: $THREE$ONE}}}");
    let config = host.orch(&["--profile", "tool", "config"]).ok();
    let config = config.says(&["3 variables are not set, so the empty text is used: ONE, TWO, THREE"]);
    let config = config.says(&["no service has the profile `tool`", "did you mean `tools`?"]);
    assert_eq!(lines_with(&config.stderr, "warning").len(), 2, "{}", config.transcript());
    for (profiles, warns) in [("tools", false), ("of-another-project", false), ("tool", true)] {
        let config = host.invoke(&["config"]).env("COMPOSE_PROFILES", profiles).run().ok();
        assert_eq!(config.stderr.contains("profile"), warns, "{}", config.transcript());
    }
}

#[test]
fn edits_that_a_mount_covers_need_no_build() {
    let host = Host::with_busybox();
    host.write(
        "Dockerfile",
        "FROM busybox\nCOPY app/packages*.txt /\nRUN cat /packages.txt\nCOPY app /app\nCOPY start /\n",
    );
    for file in ["app/packages.txt", "app/code", "start"] {
        host.write(file, "one");
    }
    host.stack("services: {web: {build: ., init: true, command: sleep infinity, volumes: ['./app:/app:ro']}}");
    for (file, needs_build) in [("app/code", false), ("app/new", false), ("app/packages.txt", true), ("start", true)] {
        host.orch(&["up", "-d", "--build"]).ok();
        host.write(file, "two");
        let up = host.orch(&["up", "-d"]).ok();
        assert_eq!(up.stderr.contains("the sources of web have changed"), needs_build, "{file}: {}", up.transcript());
    }
}

#[test]
fn image_of_a_snapshot_names_its_holder() {
    let host = Host::with_busybox();
    host.stack(TESTED);
    host.up();
    host.orch(&["snapshot", "create", "good"]).ok();
    host.orch(&["down", "-v"]).ok();
    host.orch(&["image", "ls"]).ok().prints(&["a snapshot"]);
    let mut remove = vec!["image", "rm"];
    let names = host.images();
    remove.extend(names.iter().map(String::as_str));
    host.orch(&remove).fails().says(&["a snapshot of stack s", "`orch snapshot ls --all`"]);
}

const TESTED: &str = "
name: s
services:
  db: {image: busybox, init: true, command: sleep infinity, volumes: ['data:/data']}
  tests: {image: busybox, profiles: [test], depends_on: [db]}
volumes: {data: {}}
";

#[test]
fn cancelled_ci_kills_tests_that_ignore_the_signal() {
    let host = Host::with_busybox();
    host.stack(TESTED);
    let orch = orch_tests::binary::binary().to_string_lossy().into_owned();
    let tests = "echo testing; sleep 9999; true";
    let ci = host.start(&["ci", "-t", "1", "--", &orch, "run", "--rm", "tests", "sh", "-c", tests]);
    ci.prints("testing");
    ci.signal(Signal::SIGTERM);
    let ci = ci.exits_within(WAIT_TIMEOUT).code(143).says(&["stopping after SIGTERM", "killing it"]);
    assert!(!ci.stderr.contains("warning"), "{}", ci.transcript());
    host.leaves_no_trace();
}

#[test]
fn ci_refuses_kept_volumes_in_its_own_words_before_it_builds() {
    let host = Host::with_busybox();
    host.stack(TESTED);
    host.up();
    host.orch(&["down"]).ok();
    let images = host.images();
    host.write("Dockerfile", "FROM busybox\nRUN true\n");
    host.stack(&TESTED.replacen("image: busybox", "build: .", 1));
    host.orch(&["ci", "--", "true"]).code(1).says(&["has volumes (s_data), and `ci` or", "`--copy auto`"]);
    assert_eq!(host.images(), images, "it has built the image");
}

#[test]
fn failed_up_advises_no_rollback_that_has_happened() {
    let host = Host::with_busybox();
    let deploy =
        "deploy: {update_config: {failure_action: rollback, monitor: 100ms}, rollback_config: {monitor: 100ms}}";
    host.stack(&format!("name: s\nservices: {{web: {{{IDLE}, {deploy}}}}}"));
    host.up();
    host.stack(&format!("name: s\nservices: {{web: {{image: busybox, command: [missing], {deploy}}}}}"));
    let up = host.orch(&["up", "-d", "--wait"]).fails();
    assert!(!up.stderr.contains("orch rollback"), "{}", up.transcript());
}

#[test]
fn overtaken_up_advises_no_rollback_of_the_later_release() {
    let host = Host::with_busybox();
    let version = |keys: &str| host.stack(&format!("name: s\nservices: {{web: {{{IDLE}, {keys}}}}}"));
    version("labels: {version: '1'}");
    host.up();
    version("healthcheck: {test: 'false', interval: 1h, start_period: 1h}");
    let overtaken = host.start(&["up", "--rollback"]);
    overtaken.says("not healthy yet");
    version("healthcheck: {test: 'false', interval: 2h, start_period: 1h}");
    host.orch(&["up", "-d"]).ok();
    let overtaken = overtaken.exits_within(WAIT_TIMEOUT).fails().says(&["by another command"]);
    assert!(!overtaken.stderr.contains("orch rollback"), "{}", overtaken.transcript());
}

#[test]
fn schema_is_printed_without_a_stack_file_or_an_agent() {
    let host = Host::new();
    let committed =
        std::fs::read(orch_test_needs::repository().join("scheduler/model/spec/stack.schema.json")).unwrap();
    let committed: serde_json::Value = serde_json::from_slice(&committed).unwrap();
    assert!(host.orch(&["config", "--schema"]).ok().json() == committed);
    host.orch(&["config", "--schema", "--services"]).code(2).says(&["--services"]);
    assert!(host.agent().is_none());
}

#[test]
fn commands_list_no_past_runs_of_jobs() {
    let host = Host::with_busybox();
    host.stack(
        "services:
  web: {image: busybox, init: true, command: sleep infinity}
  report: {image: busybox, command: 'false', deploy: {mode: replicated-job, restart_policy: {condition: none}}, x-schedule: '@yearly'}",
    );
    host.up();
    host.orch(&["job", "run", "report"]).fails();

    for command in [&["up", "-d"][..], &["stop"], &["start"]] {
        let output = host.orch(command).ok().says(&["work-web-1"]);
        assert_eq!(lines_with(&output.stderr, "report-run"), [""; 0]);
    }
    host.down();
}
