//! Problems on one host: `status`, `why`, the listings and the notifications show the same ones.

use std::net::Ipv4Addr;

use orch_tests::host::Host;
use orch_tests::machine::Place;
use orch_tests::receiver::{REASON, Receiver, SECRET_PATH};
use orch_tests::wait::{WAIT_TIMEOUT, eventually, until};
use serde_json::Value;

/// A stack whose service runs this script, with these further settings.
fn shop(script: &str, settings: &str) -> String {
    format!("name: shop\nservices:\n  web: {{image: busybox, init: true, command: [sh, -c, '{script}'], {settings}}}\n")
}

/// A host with a notification.
fn watched_host() -> (Host, Receiver) {
    let host = Host::with_busybox();
    let receiver = Receiver::start(&host, Ipv4Addr::LOCALHOST);
    host.orch(&["notify", "add", "team", "--url", &receiver.url()]).ok();
    (host, receiver)
}

#[track_caller]
fn problem(host: &Host, kind: &str) -> Value {
    eventually(WAIT_TIMEOUT * 3, &format!("status has a problem {kind}"), || {
        let all = host.orch(&["status", "--format", "json"]).json_lines();
        all.iter().find(|it| it["kind"] == kind).cloned().ok_or(format!("{all:#?}"))
    })
}

#[track_caller]
fn is_well(host: &Host) {
    assert_eq!(host.orch(&["status"]).ok().text(), "no problems");
}

#[test]
fn crash_loop_is_shown_everywhere_and_has_two_messages() {
    let (host, receiver) = watched_host();
    host.stack(&shop("until [ -e /go ]; do sleep 0.1; done; echo no database; exit 3", "restart: always"));
    host.up();
    is_well(&host);
    host.orch(&["exec", "-T", "web", "touch", "/go"]);
    let found = problem(&host, "crash-loop");
    assert_eq!([&found["stack"], &found["object"], &found["hint"]], ["shop", "web", "orch -p shop why web"]);
    assert!(found["since"].is_string(), "{found}");
    host.orch(&["status"])
        .code(1)
        .prints(&["crash-loop: service web of stack shop keeps failing", "next: orch -p shop why web"]);
    host.orch(&["why", "web"]).ok().prints(&["crash-loop", "exit code 3", "| no database"]);
    for listing in [&["ps"][..], &["ls"], &["service", "ls"]] {
        host.orch(listing).ok().says(&["warning: service web of stack shop keeps failing"]);
    }
    let metrics = host.sh(Place::Host, "curl -s --unix-socket /run/orch/orch.sock http://orch/metrics");
    assert!(metrics.contains(r#"orch_problem{kind="crash-loop",stack="shop",object="web"} 1"#), "{metrics}");
    let begin = receiver.gets("begin", "crash-loop");
    assert_eq!(begin["text"], begin["content"]);

    host.stack(&shop("exec sleep infinity", "restart: always"));
    host.up();
    is_well(&host);
    receiver.gets("end", "crash-loop");
    assert_eq!(receiver.messages().len(), 2, "{:#?}", receiver.messages());
}

#[test]
fn kill_for_memory_stays_a_problem_while_the_container_runs_again() {
    let (host, receiver) = watched_host();
    let script =
        "until [ -e /go ]; do sleep 0.1; done; [ -e /done ] && exec sleep infinity; touch /done; exec tail /dev/zero";
    host.stack(&shop(script, "restart: always, mem_limit: 16m, memswap_limit: 16m"));
    host.up();
    host.orch(&["exec", "-T", "web", "touch", "/go"]);
    host.becomes("web", "it runs again", |it| it["restarts"] == 1 && it["state"] == "running");
    problem(&host, "out-of-memory");
    host.orch(&["why", "web"]).ok().prints(&["killed for lack of memory"]);
    receiver.gets("begin", "out-of-memory");
    host.orch(&["stop"]).ok();
    is_well(&host);
    host.orch(&["start"]).ok();
    is_well(&host);
}

#[test]
fn kill_of_a_worker_process_for_memory_is_a_problem() {
    let host = Host::with_busybox();
    host.stack(&shop("exec sleep infinity", "mem_limit: 16m, memswap_limit: 16m"));
    host.up();
    host.orch(&["exec", "-T", "web", "tail", "/dev/zero"]).fails();
    problem(&host, "out-of-memory");
    host.orch(&["why", "web"]).ok().prints(&["1 of 1 replicas ready"]);
}

#[test]
fn why_names_the_port_on_which_a_service_listens_instead_of_that_of_its_route() {
    let host = Host::with_busybox();
    host.stack(&shop("exec httpd -f -p 8080", "x-ingress: {host: shop.test, port: 80}"));
    host.orch(&["up", "-d", "--wait", "--wait-timeout", "1"]).fails();
    until(WAIT_TIMEOUT, "it says why", || {
        host.orch(&["why", "web"]).stdout.contains(":8080, and its route needs 0.0.0.0:80")
    });
}

#[test]
fn job_that_fails_again_and_again_is_a_problem_before_its_run_ends() {
    let host = Host::with_busybox();
    host.stack(&shop("exit 1", "restart: on-failure, deploy: {mode: replicated-job}"));
    host.orch(&["up", "-d"]);
    assert!(problem(&host, "job-failed")["message"].as_str().unwrap().contains("does not end"));
}

#[test]
fn service_that_has_exited_is_named_by_ps_and_ls_which_do_not_list_it() {
    let (host, receiver) = watched_host();
    host.stack(&shop("until [ -e /go ]; do sleep 0.1; done; exit 4", "restart: 'no'"));
    host.up();
    host.orch(&["exec", "-T", "web", "touch", "/go"]);
    problem(&host, "service-unavailable");
    host.orch(&["ps"]).ok().says(&["has 0 of 1 replicas ready: shop-web-1 has exited with code 4"]);
    host.orch(&["ls"]).ok().prints(&["shop"]);
    receiver.gets("begin", "service-unavailable");
    host.down();
    is_well(&host);
    host.orch(&["-p", "shpo", "status"]).fails().says(&["no such stack"]);
}

#[test]
fn why_shows_the_output_of_a_failing_health_check() {
    let host = Host::with_busybox();
    host.stack(&shop(
        "exec sleep infinity",
        "healthcheck: {test: 'echo disk is gone; false', interval: 200ms, retries: 1}",
    ));
    host.orch(&["up", "-d", "--wait"]).fails();
    problem(&host, "service-unavailable");
    host.orch(&["why", "shop/web"]).ok().prints(&["0 of 1 replicas ready", "unhealthy", "| disk is gone"]);
    host.orch(&["service", "ls"]).ok().prints(&["0/1"]);
    host.orch(&["why", "db"]).fails().says(&["stack shop has no service db", "its services: web"]);
}

#[test]
fn release_that_is_rolled_back_at_once_has_its_message() {
    let (host, receiver) = watched_host();
    host.stack(&shop("exec sleep infinity", "restart: always"));
    host.up();
    host.stack(&shop("exit 1", "restart: always, healthcheck: {test: 'false', interval: 1s}"));
    host.orch(&["up", "--rollback"]).fails();
    is_well(&host);
    assert!(receiver.gets("begin", "release-failed")["text"].as_str().unwrap().contains("release 2 of stack shop"));
    receiver.gets("end", "release-failed");
}

#[test]
fn failed_job_is_a_problem_until_a_run_succeeds() {
    let (host, receiver) = watched_host();
    host.stack(&shop(
        "echo checked; test ! -e /flags/broken",
        "volumes: ['./flags:/flags'], restart: 'no', deploy: {mode: replicated-job}",
    ));
    host.up();
    host.write("flags/broken", "");
    host.orch(&["job", "run", "web"]).fails();
    assert_eq!(problem(&host, "job-failed")["message"], "run 2 of job web of stack shop has failed: exit code 1");
    host.orch(&["why", "web"]).ok().prints(&["exit code 1", "| checked"]);
    receiver.gets("begin", "job-failed");
    std::fs::remove_file(host.folder().join("flags/broken")).unwrap();
    host.orch(&["job", "run", "web"]).ok();
    is_well(&host);
}

#[test]
fn nearly_full_disk_has_its_message() {
    let (host, receiver) = watched_host();
    let host = host.with_default_timers();
    host.move_to_small_disk();
    let data = host.data().display().to_string();
    host.sh(
        Place::Host,
        &format!("fallocate -l $(($(df -k --output=avail {data} | tail -n 1) - 2000))K {data}/filler"),
    );
    assert!(problem(&host, "disk-low")["message"].as_str().unwrap().contains(&data));
    assert!(problem(&host, "disk-low")["message"].as_str().unwrap().contains("% of 24.0 MB is free"));
    receiver.gets("begin", "disk-low");
    host.sh(Place::Host, &format!("rm {data}/filler"));
    until(WAIT_TIMEOUT, "the problem is over", || host.orch(&["status"]).code == 0);
    receiver.gets("end", "disk-low");
}

#[test]
fn incomplete_backup_and_unusable_certificate_have_their_messages() {
    let (host, receiver) = watched_host();
    let route = "x-ingress: {host: shop.example.com, port: 80}";
    host.stack(&format!(
        "{}x-snapshots: {{schedule: '@daily'}}\n",
        shop("exec httpd -f", &format!("volumes: ['./uploads:/uploads'], {route}"))
    ));
    // No server listens there.
    host.orch(&["ingress", "update", "--acme-directory", "https://127.0.0.1:1/directory"]).ok();
    host.orch(&["up", "-d"]).ok();
    assert!(receiver.gets("begin", "backup")["text"].as_str().unwrap().contains("uploads (bind mount)"));
    assert_eq!(receiver.gets("begin", "certificate")["problem"]["object"], "shop.example.com");
}

#[test]
fn messages_wait_for_their_receiver_through_a_restart_of_the_agent() {
    let (host, receiver) = watched_host();
    let hanging = Receiver::start(&host, Ipv4Addr::LOCALHOST);
    hanging.answer(0);
    host.orch(&["notify", "add", "hanging", "--url", &hanging.url()]).ok();
    receiver.answer(503);
    host.stack(&shop("exit 4", "restart: 'no'"));
    host.orch(&["up", "-d"]);
    let listed = eventually(WAIT_TIMEOUT, "both fail", || {
        let listed = host.orch(&["notify", "ls"]).ok().stdout;
        if listed.contains("503") && listed.contains("does not answer") { Ok(listed) } else { Err(listed) }
    });
    let failed = host.orch(&["notify", "test", "team"]).fails().says(&["503"]).transcript();
    assert!(![listed, failed, host.agent_log()].iter().any(|text| text.contains(SECRET_PATH)));
    host.down();
    host.kill_agent();
    host.start_agent();
    receiver.answer(200);
    receiver.gets("end", "service-unavailable");
    let of_service = receiver.messages().into_iter().filter(|it| it["problem"]["kind"] == "service-unavailable");
    assert_eq!(Vec::from_iter(of_service.map(|it| it["event"].clone())), ["begin", "end"]);
}

#[test]
fn failed_test_shows_the_receivers_reason_without_the_url() {
    let (host, receiver) = watched_host();
    receiver.answer(400);
    let failed = host.orch(&["notify", "test", "team"]).fails();
    failed.says(&[&format!("400 Bad Request: {REASON} (2JPOST /…-… HTTP")]);
    let listed = host.orch(&["notify", "ls"]).ok().prints(&["400"]).transcript();
    assert!(!listed.contains(REASON) && !host.agent_log().contains(REASON), "{listed}");
    receiver.answer(429);
    host.orch(&["notify", "test", "team"]).fails().says(&["429", "hint: try again later"]);
}

#[test]
fn heartbeat_template_and_headers_reach_the_receiver() {
    let host = Host::new();
    let [pulse, ntfy] = [(); 2].map(|()| Receiver::start(&host, Ipv4Addr::LOCALHOST));
    host.write("ping.txt", &format!("\u{feff}{}\r\n", pulse.url()));
    host.orch(&["notify", "add", "pulse", "--url-file", "ping.txt", "--heartbeat", "1s"]).ok();
    until(WAIT_TIMEOUT, "three heartbeats", || {
        pulse.messages().iter().filter(|it| it["event"] == "heartbeat").count() >= 3
    });

    pulse.answer(orch_tests::receiver::ONLY_GET);
    until(WAIT_TIMEOUT, "a heartbeat by GET", || pulse.requests().iter().any(|(head, _)| head.starts_with("GET ")));

    host.write("body", "{{.text}}");
    let add =
        ["notify", "add", "ntfy", "--url", &ntfy.url(), "--template", "body", "--header", "Authorization: Bearer abc"];
    host.orch(&add).ok();
    host.orch(&add).ok();
    host.orch(&["notify", "test", "ntfy"]).ok();
    host.orch(&["notify", "ls"]).ok().prints(&["last message"]);
    let (head, body) = ntfy.requests().remove(0);
    assert!(head.contains("authorization: Bearer abc") && head.contains("content-type: text/plain"), "{head}");
    assert!(body.starts_with("orch on ") && body.contains("this is a test"), "{body}");

    host.orch(&add[..5]).fails().says(&["exists with other settings", "--replace"]);
    host.write("body", "{{.txt}}");
    host.orch(&[&add[..], &["--replace"]].concat()).fails().says(&["no field `txt`"]);
    host.orch(&["notify", "add", "bad", "--url", "hooks.example.com/x"]).fails().says(&["https://"]);
    host.orch(&["notify", "rm", "ntfy", "pulse"]).ok();
    assert_eq!(host.orch(&["notify", "ls", "-q"]).ok().text(), "");
}
