//! The keys of a route that turn clients away, or let a preflight past a login.

use orch_tests::ingress::{ECHO, deploy, get, has, host};
use orch_tests::machine::NEIGHBOUR;

#[test]
fn deny_and_rate_limit_hold_for_every_spelling_and_follow_a_trusted_proxy() {
    let host = host();
    let routes =
        "x-ingress: [{host: shop.test, tls: none}, {host: shop.test, tls: none, path: /login, rate_limit: 3/h},
    {host: api.test, tls: none, allow: [0.0.0.0/0], deny: [203.0.113.0/24]},
    {host: shop.test, tls: none, path: /files, deny: 203.0.113.7}, {host: shop.test, tls: none, path: /files/open}]";
    deploy(&host, routes);
    let ask = |client: &str, path: &str| {
        get(&host, &format!("-i --path-as-is -H 'X-Forwarded-For: {client}' 'http://shop.test{path}'"))
    };
    let status = |client: &str, path: &str| ask(client, path).rsplit('\n').next().unwrap().to_owned();

    // The header of a stranger neither denies it nor gives it another allowance.
    assert_eq!(status("203.0.113.7", "/files"), "200");
    assert_eq!([1, 2, 3, 4].map(|number| status(&format!("10.0.0.{number}"), "/login")), ["200", "200", "200", "429"]);

    host.orch(&["ingress", "update", "--trusted-proxy", &NEIGHBOUR.to_string()]).ok();
    let spellings = ["/login", "/LOGIN", "/a/../login", "//%6cogin;x"];
    assert_eq!(spellings.map(|path| status("10.0.0.1", path)), ["200", "200", "200", "429"]);
    has(&ask("10.0.0.1", "/login").to_lowercase(), &["retry-after: 1", "too many requests"]);
    assert_eq!([status("10.0.0.1", "/"), status("10.0.0.2", "/login")], ["200", "200"]);

    for path in ["/files", "/FILES/a", "/a/../files", "/files/;x/open"] {
        assert_eq!([status("203.0.113.7", path), status("10.0.0.3", path)], ["403", "200"], "{path}");
    }
    assert_eq!(["/", "/files/open"].map(|path| status("203.0.113.7", path)), ["200"; 2]);
    has(&get(&host, "-H 'X-Forwarded-For: 203.0.113.9' http://api.test/"), &["denied", "\n403"]);
    assert_eq!(status("unknown", "/files"), "403");

    // A new version of the service starts no new count.
    deploy(&host, &format!("environment: [V=2], {routes}"));
    assert_eq!(status("10.0.0.1", "/login"), "429");
    host.orch(&["ingress", "logs"]).ok().prints(&["this address is denied", "this client has sent too many requests"]);
}

#[test]
fn own_page_stands_in_for_a_stopped_service_and_comes_back_with_a_snapshot() {
    let host = host();
    let routes =
        "x-ingress: [{host: shop.test, tls: none, unavailable_page: down.html}, {host: plain.test, tls: none}]";
    host.echo_stack(&format!("  web: {{{ECHO}, {routes}}}"));
    host.orch(&["up", "-d"]).fails().says(&["cannot read `unavailable_page`", "there is no such file"]);
    host.write("down.html", &"x".repeat((64 << 10) + 1));
    host.orch(&["up", "-d"]).fails().says(&["larger than 64 KiB"]);

    host.write("down.html", "<p>Zurück um 12, ${NO_VARIABLE}</p>\n");
    host.up();
    host.orch(&["snapshot", "create", "noon"]).ok();
    has(&get(&host, "http://shop.test/"), &["GET /", "\n200"]);
    let running = host.running();
    host.write("down.html", "<p>later</p>\n");
    host.up();
    assert_eq!(host.running(), running);

    let page_of_stopped = || {
        host.orch(&["stop", "-t", "0"]).ok();
        get(&host, "-i http://shop.test/a")
    };
    has(
        &page_of_stopped().to_lowercase(),
        &["text/html; charset=utf-8", "cache-control: no-store", "<p>later", "\n503"],
    );
    has(&get(&host, "http://plain.test/"), &["no container that is ready", "\n503"]);

    std::fs::remove_file(host.folder().join("down.html")).unwrap();
    host.orch(&["snapshot", "restore", "noon"]).ok();
    has(&page_of_stopped(), &["<p>Zurück um 12, ${NO_VARIABLE}</p>"]);
}

#[test]
fn preflight_passes_a_login_and_brings_back_no_page() {
    let host = host();
    host.write("users", "ann:plum\n");
    host.echo_stack(&format!(
        "  login: {{{ECHO}}}
  web: {{{ECHO}, x-ingress: [{{host: closed.test, tls: none, basic_auth: users}}, {{host: basic.test, tls: none, basic_auth: users, preflight: true}},
    {{host: sso.test, tls: none, forward_auth: login/decide, preflight: true}}]}}
secrets: {{users: {{file: users}}}}"
    ));
    host.up();
    let head = "200 OK\r\nAccess-Control-Allow-Origin: https://app.test\r\nSet-Cookie: secret=1";
    let head = head.bytes().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
    let preflight = "-X OPTIONS -H 'Origin: https://app.test' -H 'Access-Control-Request-Method: PUT'";
    let ask = |name: &str, arguments: &str| get(&host, &format!("-i -H 'X-Answer: {head}' {arguments} http://{name}/"));

    has(&ask("closed.test", preflight), &["\n401"]);
    for (name, refusal) in [("basic.test", "\n401"), ("sso.test", "\n302")] {
        for _ in 0..2 {
            let answer = ask(name, preflight);
            has(&answer, &["Access-Control-Allow-Origin: https://app.test", "\n200"]);
            assert!(!answer.contains("secret") && !answer.contains("body="), "{answer}");
        }
        for further in ["-X GET", "-d body", "-u root:guess", "-b session=guess"] {
            has(&ask(name, &format!("{preflight} {further}")), &[refusal]);
        }
        has(&ask(name, "-X OPTIONS"), &[refusal]);
    }
    has(&ask("basic.test", "-u ann:plum"), &["secret=1", "body=", "\n200"]);
}
