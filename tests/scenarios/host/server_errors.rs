//! Releases are judged by their answers.
//!
//! `ORCH_TESTS_ROUNDS` says how many good releases meet a stranger.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use orch_tests::host::Host;
use orch_tests::ingress::{Connection, has};
use orch_tests::machine::{ADDRESS, Place};
use orch_tests::receiver::Receiver;
use orch_tests::wait::{WAIT_TIMEOUT, print_note, until};

/// Between two requests of one client.
const INTERVAL: Duration = Duration::from_millis(20);
const BUY: &str = "/cgi-bin/buy";
const CUSTOMER: (Place, &str) = (Place::Host, "/cgi-bin/buy?item=1");

/// `buy` answers with `STATUS`. In every version it fails for the item 999, and `crash` always does. The health check passes.
const SHOP: &str = r#"
name: shop
x-server: &server
  image: busybox
  init: true
  command:
    - sh
    - -c
    - |
      mkdir -p /tmp/www/cgi-bin; cd /tmp/www; echo ok >health
      echo '#!/bin/sh
      case $$QUERY_STRING$$SCRIPT_NAME in *999*|*crash) STATUS=500; esac
      [ -z "$$API" ] || wget -qO /dev/null $$API || STATUS=500
      printf "HTTP/1.1 $$STATUS Text\r\n$${RETRY:+Retry-After: 60\r\n}\r\n"' | tee cgi-bin/crash >cgi-bin/buy
      chmod +x cgi-bin/*; sleep $${DELAY:-0}; exec httpd -f
  healthcheck: {test: wget -qO- 127.0.0.1/health, interval: 1s, retries: 30}
services:
  web:
    <<: *server
    x-ingress: {host: shop.test, port: 80, tls: none}
"#;

fn write(host: &Host, variables: &str, rest: &str) {
    host.write("stack.yaml", &format!("{SHOP}    environment: {{{variables}}}\n{rest}"));
}

fn shop(variables: &str, rest: &str) -> Host {
    let host = Host::new();
    host.sh(Place::Host, "echo 0 >/proc/sys/net/ipv4/ip_unprivileged_port_start");
    host.start_agent();
    host.load("busybox");
    write(&host, variables, rest);
    host.up();
    for _ in 0..25 {
        assert_eq!(status(&host, CUSTOMER), 200);
    }
    host
}

fn status(host: &Host, (place, target): (Place, &str)) -> u16 {
    let request = format!("GET {target} HTTP/1.1\r\nHost: shop.test\r\n\r\n");
    let answer = host.inside(place, || Connection::open(ADDRESS)?.ask(&request)).expect("the proxy answers");
    answer.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("an answer has a status")
}

/// Repeats the requests of each client while `act` runs. Returns how many of each have failed.
fn with_clients<const N: usize>(host: &Host, clients: [(Place, &str); N], act: impl FnOnce()) -> [usize; N] {
    std::thread::scope(|scope| {
        let clients = clients.map(|client| {
            let (running, ended) = channel::<()>();
            let goes_on = move |_: &u16| ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout);
            let statuses = std::iter::repeat_with(move || status(host, client));
            (running, scope.spawn(move || statuses.take_while(goes_on).filter(|status| *status >= 500).count()))
        });
        act();
        clients.map(|(running, client)| {
            drop(running);
            client.join().expect("a client does not panic")
        })
    })
}

#[test]
fn release_that_answers_with_errors_is_rolled_back() {
    let host = shop("STATUS: 200", "");
    write(&host, "STATUS: 500", "");
    let [failed] = with_clients(&host, [CUSTOMER], || {
        let up = host.orch(&["up", "--rollback"]);
        assert_eq!(up.code, 1, "{}", up.stderr);
        has(&up.stderr, &["answers requests for shop.test with server errors", "back at release 1"]);
    });
    print_note(&format!("rolled back after {failed} failed requests"));
    assert_eq!(status(&host, CUSTOMER), 200);
    host.orch(&["status"]).ok();
}

#[test]
fn failure_action_counts_server_errors() {
    let rules = "    deploy:
      replicas: 3
      update_config: {order: start-first, failure_action: rollback, monitor: 30s, delay: 30s}
      rollback_config: {monitor: 200ms}";
    let host = shop("STATUS: 200", rules);
    write(&host, "STATUS: 500", rules);
    with_clients(&host, [CUSTOMER], || {
        let up = host.orch(&["up", "--wait"]);
        assert_eq!(up.code, 1, "{}", up.stderr);
        has(&up.stderr, &["rolled back", "with server errors"]);
        assert!(!up.stderr.contains("`orch rollback`"), "{}", up.stderr);
    });
    assert!((0..6).all(|_| status(&host, CUSTOMER) == 200));
}

#[test]
fn service_behind_the_route_counts_once_it_is_ready() {
    let (web, api) =
        ("STATUS: 200, API: 'http://api/cgi-bin/buy'", |it| format!("  api: {{<<: *server, environment: {{{it}}}}}"));
    let host = shop(web, &api("STATUS: 200"));
    write(&host, web, &api("STATUS: 200, DELAY: 5"));
    let [failed] = with_clients(&host, [CUSTOMER], || drop(host.orch(&["up", "--rollback"]).ok()));
    assert!(failed > 0);
    write(&host, web, &api("STATUS: 500"));
    with_clients(&host, [CUSTOMER], || has(&host.orch(&["up", "--rollback"]).stderr, &["back at release 2"]));
}

#[test]
fn errors_after_a_release_are_a_problem_that_names_it() {
    let host = shop("STATUS: 200", "");
    let receiver = Receiver::start(&host, ADDRESS);
    host.orch(&["notify", "add", "ops", "--url", &receiver.url()]).ok();
    write(&host, "STATUS: 500", "");
    host.up();
    with_clients(&host, [CUSTOMER], || {
        let message = receiver.gets("begin", "server-errors");
        let parts = ["service web of stack shop answers", "after release 2", "orch -p shop rollback"];
        has(message["text"].as_str().unwrap(), &parts);
    });
    host.orch(&["rollback"]).ok();
    until(WAIT_TIMEOUT, "the problem is over", || host.orch(&["status"]).code == 0);
}

fn results(host: &Host) -> Vec<String> {
    host.orch(&["release", "ls", "--format", "{{.result}}"]).ok().lines().into_iter().map(str::to_owned).collect()
}

#[test]
fn later_errors_fail_a_release_and_the_next_one_is_compared_with_the_last_good_one() {
    let host = shop("STATUS: 200", "");
    write(&host, "STATUS: 500", "");
    host.up();
    with_clients(&host, [CUSTOMER], || {
        until(WAIT_TIMEOUT, "the verdict is revised", || results(&host) == ["failed", "ready"]);
        let problems = host.orch(&["status", "--format", "{{.kind}}"]).fails();
        assert_eq!(problems.lines(), ["server-errors"]);

        // An `up` that changes nothing repairs nothing.
        host.orch(&["up", "-d"]).ok();
        assert_eq!(results(&host), ["failed", "ready"]);

        write(&host, "STATUS: 500, ATTEMPT: 2", "");
        host.orch(&["up", "--rollback"]).fails().says(&["release 1"]);
    });
    assert_eq!(status(&host, CUSTOMER), 200);
}

#[test]
fn later_errors_fail_no_release_if_a_user_has_taken_its_dependency_away() {
    let rest = "    depends_on: [api]\n  api: {<<: *server, environment: {STATUS: 200}}";
    let host = shop("STATUS: 200", rest);
    write(&host, "STATUS: 200, VERSION: 2", rest);
    host.up();

    host.orch(&["container", "rm", "-f", "shop-api-1"]).ok();
    // Real calls of it would each wait for their DNS query.
    host.exec("web", "sed -i '2i STATUS=500' /tmp/www/cgi-bin/buy");
    with_clients(&host, [CUSTOMER], || {
        until(WAIT_TIMEOUT, "the errors are a problem", || host.orch(&["status"]).stdout.contains("server-errors"));
        // The comparison needs more errors than their share does.
        assert!((0..50).all(|_| status(&host, CUSTOMER) == 500 && results(&host) == ["ready", "ready"]));
    });
    assert!(!host.orch(&["status"]).stdout.contains("rollback"));
}

#[test]
fn renamed_service_is_compared_with_the_former_one_of_its_host() {
    let host = shop("STATUS: 200", "");
    host.write("stack.yaml", &format!("{}    environment: {{STATUS: 500}}\n", SHOP.replace("  web:", "  app:")));
    with_clients(&host, [CUSTOMER], || {
        host.orch(&["up", "--rollback", "--remove-orphans"]).fails().says(&["service app answers requests"]);
    });
    assert_eq!(status(&host, CUSTOMER), 200);
}

#[test]
fn maintenance_page_fails_no_release() {
    let host = shop("STATUS: 200", "");
    write(&host, "STATUS: 503, RETRY: 1", "");
    let [failed] = with_clients(&host, [CUSTOMER], || drop(host.orch(&["up", "--rollback"]).ok()));
    assert!(failed >= 10, "{failed}");
    host.orch(&["status"]).ok();
}

#[test]
fn stranger_causes_no_rollback() {
    let rounds = std::env::var("ORCH_TESTS_ROUNDS").map_or(2, |rounds| rounds.parse().unwrap());
    let host = shop("STATUS: 200", "");
    let item = format!("{BUY}?item=999");
    for round in 0..rounds {
        // The stranger begins with the release, so the former one has not seen these requests in the first round.
        let strangers = ["/cgi-bin/crash", &item].map(|target| (Place::Neighbour, target));
        write(&host, &format!("STATUS: 200, ROUND: {round}"), "");
        let failed = with_clients(&host, [CUSTOMER, strangers[0], strangers[1]], || {
            host.orch(&["up", "--rollback"]).ok();
        });
        assert!(failed[0] == 0 && failed[1] >= 10 && failed[2] >= 10, "{failed:?}");
    }
    print_note(&format!("{rounds} releases, no rollback"));
}
