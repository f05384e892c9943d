//! A copy with a public name.

use std::net::Ipv4Addr;

use orch_tests::host::Host;
use orch_tests::ingress::{ECHO, get, has, host};
use orch_tests::machine::Place;
use orch_tests::output::Output;

/// The stack `shop` with these routes.
fn write(host: &Host, routes: &str) {
    let update = "deploy: {update_config: {monitor: 200ms}}";
    host.echo_stack(&format!(
        "  web: {{{ECHO}, {update}, environment: ['WHO=${{ORCH_COPY:-original}}'], x-ingress: {routes}}}"
    ));
}

fn up_copy(host: &Host, copy: &str) -> Output {
    host.orch(&["up", "-d", "--wait", "--copy", copy])
}

#[test]
fn copy_keeps_only_the_names_that_no_other_stack_has_with_their_restrictions() {
    let host = host();
    write(&host, "{host: shop.test, tls: none}");
    host.up();

    let routes = "[{host: shop.test, tls: none}, {host: next.test, tls: none}, {host: office.test, tls: none, allow: [203.0.113.0/24]}]";
    write(&host, routes);
    up_copy(&host, "staging").ok().says(&["http://next.test/", "http://shop.test.staging.localhost/"]);
    has(&get(&host, "http://next.test/"), &["who=staging"]);
    has(&get(&host, "http://shop.test/"), &["who=original"]);
    has(&get(&host, "http://office.test/"), &["\n403"]);

    let before = host.orch(&["--copy", "staging", "ps", "-q"]).ok();
    up_copy(&host, "staging").ok().says(&["http://next.test/"]);
    assert_eq!(host.orch(&["--copy", "staging", "ps", "-q"]).ok().text(), before.text());

    up_copy(&host, "other").ok().says(&["http://next.test.other.localhost/"]);
    has(&get(&host, "http://next.test/"), &["who=staging"]);

    // The branch is merged, and the original wants a part of the name.
    write(&host, "[{host: shop.test, tls: none}, {host: next.test, path: /api, tls: none}]");
    host.orch(&["up", "-d"])
        .code(1)
        .says(&["the copy shop-staging serves next.test", "-p shop-staging --copy '' down"]);
    host.orch(&["-p", "shop-staging", "--copy", "", "down"]).ok();
    host.up();
    has(&get(&host, "http://next.test/api"), &["who=original"]);
}

#[test]
fn copy_does_not_take_the_name_of_an_original_that_is_unknown_down_or_removed() {
    let host = host();
    write(&host, "{host: shop.test, tls: none}");
    let stays_local = |copy: &str| {
        up_copy(&host, copy).ok();
        has(&get(&host, "http://shop.test/"), &["\n404"]);
        let url = format!("http://shop.test.{copy}.localhost/");
        has(&host.curl(Place::Host, Ipv4Addr::LOCALHOST, &url), &[&format!("who={copy}")]);
    };

    stays_local("first");
    host.orch(&["--copy", "", "up", "-d", "--wait"]).ok();
    host.orch(&["--copy", "", "down"]).ok();
    stays_local("second");
    host.orch(&["--copy", "", "up", "-d", "--wait"]).ok();
    host.orch(&["--copy", "", "down", "-v"]).ok();
    stays_local("third");
}

#[test]
fn copy_takes_no_name_of_a_profile_or_of_another_stack_that_is_down() {
    let host = host();
    write(&host, "{host: blog.test, tls: none}");
    host.orch(&["-p", "blog", "up", "-d", "--wait"]).ok();
    host.orch(&["-p", "blog", "down"]).ok();
    write(&host, "{host: shop.test, tls: none}");
    host.up();

    write(&host, "{host: blog.test, tls: none}");
    up_copy(&host, "fix").ok().says(&["http://blog.test.fix.localhost/"]);

    write(&host, "{host: admin.test, tls: none}, profiles: [tools]");
    let up = ["--profile", "tools", "up", "-d", "--wait", "--copy", "fix"];
    host.orch(&up).ok().says(&["http://admin.test.fix.localhost/"]);
}
