//! `orch ui`, in Chromium and by plain requests.

use nix::sys::signal::Signal;
use orch_tests::browser::{self, Browser, ENTER};
use orch_tests::cluster::Hosts;
use orch_tests::host::Host;
use orch_tests::machine::Place;
use orch_tests::segment::address;
use orch_tests::wait::{WAIT_TIMEOUT, eventually};

const MARKUP: &str = "<script>document.title=1</script><img src=x id=parsed>";

const SHOP: &str = r#"
name: shop
services:
  web:
    image: busybox
    init: true
    command: [sh, -c, 'echo >>/starts; echo "MARKUP"; printf "\033[32mstart\033[0m %d\n" $$(wc -l </starts); exec httpd -f']
    environment: {PASSWORD: hunter2}
    volumes: ["data:/data"]
    x-ingress: shop.localhost
  zreport:
    image: busybox
    command: [sh, -c, "echo no figures; exit 3"]
    depends_on: [web]
    deploy: {mode: replicated-job, restart_policy: {condition: none}}
    x-schedule: "0 0 29 2 *"
volumes: {data: {}}
"#;

#[test]
fn page_shows_and_changes_a_stack_and_finds_its_agent_again() {
    let host = Host::with_busybox();
    let ui = host.start(&["ui", "--no-open"]);
    let page = Browser::open(&host, &browser::address(&ui));
    page.shows(&["No stacks"], &[]);
    assert_eq!(page.evaluate("location.hash"), "#/");
    host.stack(&SHOP.replace("MARKUP", MARKUP));
    host.orch(&["up", "-d"]).ok();
    host.orch(&["snapshot", "create", "monday"]).ok();
    page.click("shop");
    page.shows(&["1/1", " %", "shop.localhost", "local, ready", "monday"], &[]);
    assert_eq!(page.evaluate("document.querySelectorAll('.graph path').length"), 1);

    page.press(&format!("j{ENTER}"));
    page.shows(&[MARKUP, "web-1 start 1"], &[]);
    assert_eq!(page.evaluate("document.querySelectorAll('#parsed, body script').length"), 0);
    page.click("Restart");
    page.press(ENTER);
    page.shows(&["web-1 start 2"], &["this host?"]);
    page.press(&format!("/start [2-9]{ENTER}"));
    page.shows(&["1 of 4 lines", "start 2"], &["start 1"]);
    page.press("s");
    page.shows(&["may contain passwords"], &["hunter2"]);
    page.click("Show settings and environment");
    page.shows(&["hunter2"], &[]);
    page.press("e");
    page.shows(&["user:root"], &[]);
    page.press("h");
    page.shows(&["Each bar is a minute", "Memory", "Errors (5xx)", "Restarts"], &[]);
    page.click("Week");
    page.shows(&["Each bar is 60 min"], &[]);
    assert_eq!(page.evaluate("document.querySelectorAll('.bars.memory rect').length > 0"), true);
    assert_eq!(page.evaluate("document.querySelectorAll('.bars.memory line.release').length"), 1);
    page.press("w");
    page.shows(&["service web of stack shop: 1 of 1 replicas ready; no problems"], &["last release"]);
    page.press("l");

    host.kill_agent();
    page.shows(&["No connection", "cannot reach the orch agent"], &[]);
    host.start_agent();
    page.click("Scale");
    page.press(&format!("2{ENTER}"));
    page.shows(&["2 of 2", "web-2 start 1", "6 lines"], &["No connection"]);

    page.click("zreport");
    page.click("Run");
    page.press(ENTER);
    page.shows(&["no figures", "exit code 3"], &["this host?"]);
    page.press("1");
    page.shows(&["1 in trouble", "zreport"], &[]);
    assert_eq!(page.evaluate("document.querySelector('td').textContent"), "zreport");
    page.has_stayed_on_loopback_without_errors();
}

const LAPTOP: &str = r#"
name: shop
services:
  migrate: {image: busybox, command: [echo, migrated]}
  web:
    image: busybox
    init: true
    command: [sh, -c, "echo serving; exec httpd -f"]
    ports: ["8080:80", "127.0.0.1:5432:5432"]
    depends_on: {migrate: {condition: service_completed_successfully}}
"#;

#[test]
fn page_of_a_stack_has_its_ports_its_log_and_a_button_to_stop_it() {
    let host = Host::with_busybox();
    host.stack(LAPTOP);
    host.up();
    let ui = host.start(&["ui", "--no-open"]);
    let page = Browser::open(&host, &browser::address(&ui));
    page.click("shop");
    page.shows(&["migrate-1 migrated", "web-1 serving", "127.0.0.1:5432→5432", "done"], &["0/1", "Loading"]);
    let links = "[...document.querySelectorAll('a.site')].map(link => link.href).join()";
    assert_eq!(page.evaluate(links), "http://localhost:8080/");
    page.click("Stop");
    page.press(ENTER);
    host.becomes("web", "it has stopped", |it| it["state"] == "exited");
    page.shows(&["stopped"], &["this host?"]);
    page.click("Start");
    page.press(ENTER);
    host.becomes("web", "it runs", |it| it["state"] == "running");
    page.has_stayed_on_loopback_without_errors();
}

/// The delay holds an update after its first replica.
const SPREAD: &str = r#"
name: shop
services:
  web:
    image: busybox
    init: true
    command: [sh, -c, "echo version $${VERSION:-1}; exec sleep infinity"]
    deploy: {replicas: 3, update_config: {delay: 1h, monitor: 100ms}, rollback_config: {parallelism: 0, monitor: 100ms}}
  big:
    image: busybox
    deploy: {replicas: 0, resources: {reservations: {memory: 9000g}}}
"#;

#[test]
fn page_follows_an_update_on_three_hosts_and_explains_a_waiting_task() {
    let hosts = Hosts::cluster(&["worker", "worker"]);
    let (manager, worker) = (hosts.host(1), hosts.host(3));
    hosts.load("busybox");
    manager.stack(SPREAD);
    manager.up();
    let ui_of = |client: &[&str]| {
        let folder = worker.folder().join(client[0]).to_string_lossy().into_owned();
        manager.orch(&[&["cluster", "client", "create", "-o", &folder], client].concat()).ok();
        let ui = worker.invoke(&["--host", &format!("tcp://{}", address(1)), "ui", "--no-open"]);
        ui.env("ORCH_CERT_PATH", &folder).start()
    };
    let ui = ui_of(&["alice", "--role", "deploy"]);
    let page = Browser::open(worker, &browser::address(&ui));
    page.click("web");
    page.shows(&["3 nodes ready", "web-1 version 1", "web-2 version 1", "web-3 version 1"], &[]);
    // A log continues after its node was away.
    hosts.host(2).kill_agent();
    hosts.host(2).start_agent();
    let container = hosts.running(2).into_keys().next().unwrap();
    hosts.host(2).orch(&["container", "exec", &container, "sh", "-c", "echo back again >/proc/1/fd/1"]).ok();
    page.shows(&["3 nodes ready", "back again"], &[]);

    manager.orch(&["service", "update", "--detach", "--env-add", "VERSION=2", "shop_web"]).ok();
    page.shows(&["updating,", "of 3 replaced", "new, running", "old, running", "version 2"], &[]);
    assert_eq!(page.evaluate("document.querySelector('.hosts').children.length"), 3);
    page.click("Roll back");
    page.press(ENTER);
    page.shows(&["3 of 3"], &["replaced", "previous version"]);
    page.press("e");
    page.shows(&["client:alice"], &[]);

    manager.orch(&["service", "scale", "--detach", "shop_big=1"]).ok();
    page.click("big");
    page.click("Why?");
    let names = hosts.nodes(1);
    let names: Vec<&str> = names.iter().filter_map(|node| node["hostname"].as_str()).collect();
    page.shows(&[&names[..], &["shop-big-1", "unreserved, it needs 8.7TiB"]].concat(), &["Why?"]);
    page.click("Nodes");
    page.shows(&["manager, leader", "shop-web-3"], &[]);

    let of_reader = ui_of(&["bob", "--role", "read", "--stack", "shop"]);
    page.visit(&browser::address(&of_reader));
    page.click("web");
    page.click("Stop");
    page.press(ENTER);
    page.shows(&["may not do this", "web-1 version 1"], &["nodes ready"]);
    page.has_stayed_on_loopback_without_errors();
}

#[test]
fn server_of_the_page_refuses_strangers_and_unlisted_routes() {
    let host = Host::with_busybox();
    host.stack("name: s\nservices: {a: {image: busybox, init: true, command: [sleep, infinity]}}");
    host.up();
    host.orch(&["ui", "--listen", "0.0.0.0:7400"]).code(2).says(&["only loopback"]);
    host.write("bin/xdg-open", "#!/bin/sh\n{ stat -c %a \"$1\"; cat \"$1\"; } >opened\n");
    let folder = host.folder().display().to_string();
    host.sh(Place::Host, &format!("chmod +x {folder}/bin/xdg-open"));
    for (arguments, of_change) in [(&["ui", "--read-only"][..], "403"), (&["ui"], "200")] {
        let ui = host.invoke(arguments).env("PATH", &format!("{folder}/bin:/usr/bin:/bin")).start();
        let url = browser::address(&ui);
        eventually(WAIT_TIMEOUT, "the browser gets a private file", || {
            let text = std::fs::read_to_string(host.folder().join("opened")).unwrap_or_default();
            if text.starts_with("600\n") && text.contains(&url) { Ok(()) } else { Err(text) }
        });
        let (origin, token) = url.split_once("/#token=").unwrap();
        let login = format!("--oauth2-bearer {token}");
        for (status, request) in [
            ("200", "/".to_owned()),
            ("403", "/ -H 'Host: localhost.test'".to_owned()),
            ("401", "/v1/stacks".to_owned()),
            ("401", "/ui/live".to_owned()),
            ("401", format!("/v1/stacks {login}x")),
            ("200", format!("/v1/stacks {login}")),
            ("403", format!("/v1/stacks {login} -H 'Host: other.test:80'")),
            ("403", format!("/v1/cluster/backup {login}")),
            ("403", format!("/v1/containers/s-a-1/exec {login} --json {{}}")),
            ("403", format!(r#"/v1/stacks/s/act {login} --json '{{"action": "remove"}}'"#)),
            (of_change, format!(r#"/v1/stacks/s/act {login} --json '{{"action": "stop"}}'"#)),
        ] {
            let curl = format!("curl -s --noproxy '*' -o /dev/null -w '%{{http_code}}' {origin}{request}");
            assert_eq!(host.sh(Place::Host, &curl).trim(), status, "{arguments:?}: {request}");
        }
        ui.signal(Signal::SIGINT);
        ui.exits_within(WAIT_TIMEOUT).ok();
    }
}
