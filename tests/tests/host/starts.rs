//! What a container finds when it starts, and requests that must not start one.

use orch_tests::host::{Host, RUN};
use orch_tests::machine::Place;
use orch_tests::wait::{WAIT_TIMEOUT, until};

#[test]
fn container_that_configures_its_network_restarts_in_a_new_one() {
    let host = Host::with_busybox();
    let command = "[sh, -c, 'ip address add 192.0.2.9/32 dev eth0 && echo added; echo ended; exit 1']";
    host.stack(&format!("services: {{vpn: {{image: busybox, cap_add: [NET_ADMIN], ports: ['8080:80'], restart: 'on-failure:2', command: {command}}}}}"));
    host.orch(&["create"]).ok();
    // Its exit code depends on whether it sees the last failure.
    let _ = host.orch(&["start"]);
    let count = |word| host.orch(&["logs"]).ok().text().matches(word).count();
    until(WAIT_TIMEOUT, "it has run three times", || count("ended") == 3);
    assert_eq!(count("added"), 3);
    host.down();
    host.leaves_no_trace();
}

#[test]
fn mount_on_a_link_to_the_root_is_refused() {
    let host = Host::with_busybox();
    host.write("context/Dockerfile", "FROM busybox\nRUN ln -s / /top");
    host.orch(&["image", "build", "-t", "try", "context"]).ok();
    for [option, value] in [["-v", "/etc:/top:ro"], ["--tmpfs", "/top"]] {
        host.orch(&["container", "run", "--rm", option, value, "try", "true"])
            .fails()
            .says(&["cannot mount /top", "leads to /"]);
    }
    host.orch(&["container", "run", "--rm", "--tmpfs", "/top/below", "try", "grep", " /below ", "/proc/mounts"]).ok();
}

#[test]
fn body_of_the_wrong_shape_gets_an_error_in_json() {
    let host = Host::with_busybox();
    let curl = format!(
        r#"curl -s --unix-socket {RUN}/orch.sock http://orch/v1/containers -H content-type:application/json -d '{{"name":5}}'"#
    );
    let answer: serde_json::Value = serde_json::from_str(&host.sh(Place::Host, &curl)).expect("it is JSON");
    assert_eq!(answer["error"]["code"], "invalid", "{answer}");
}
