//! orch in a CI job's container that has no privileges. The recipe of examples/ci starts that container, with orch in place of Docker.
//! tests/peers/unprivileged has the real engines.

use std::io::Write;
use std::net::{TcpListener, UdpSocket};

use nix::libc::{AF_NETLINK, ENOSYS, EPERM, EPROTONOSUPPORT, NETLINK_NETFILTER};
use orch_tests::binary::binary;
use orch_tests::host::Host;
use orch_tests::host_kind::HostKind;
use orch_tests::image;
use orch_tests::machine::{NEIGHBOUR, Place};
use orch_tests::output::Output;
use orch_tests::tidy::repository;
use orch_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

const STACK: &str = "
name: job
services:
  web:
    image: busybox
    init: true
    command: sh -c 'echo hello >/tmp/page; exec httpd -f -p 80 -h /tmp'
    ports: ['8080:80']
    healthcheck: {test: 'wget -qO- http://127.0.0.1/page', interval: 200ms, start_period: 5m}
  client: {image: busybox, init: true, command: sleep infinity}
  stranger: {image: busybox, init: true, command: sleep infinity, networks: [other]}
networks: {other: {}}
";

/// Root with those of an engine's default capabilities that orch uses.
const AS_ROOT: &str = "--user 0 --cap-add SETUID --cap-add SETGID --cap-add SETFCAP";

/// A host whose folder has the recipe, and `docker` as a link to orch.
fn host_with_recipe() -> Host {
    orch_test_needs::program("gosu");
    let host = Host::of_kind(HostKind::Root);
    host.load("busybox");
    host.stack(STACK);
    let recipes = repository().join("examples/ci");
    let script =
        format!("cp -r {} ci; cp \"$(command -v gosu)\" .; ln -s {} docker", recipes.display(), binary().display());
    host.bash(&format!("set -e; {script}; chmod -R a+rX .")).run().ok();
    host
}

/// Starts the job's container by the recipe, with further options.
fn start_job(host: &Host, options: &str) {
    let (orch, images) = (binary(), image::folder());
    let mounts = format!("-v {}:/bin/orch:ro -v {}:/images:ro -v $PWD:/job:ro", orch.display(), images.display());
    let script = format!("ci/docker-run.sh -d --init --name job {mounts} -w /job {options} busybox sleep infinity");
    host.bash(&script).env("ENGINE", "./docker").run().ok();
}

#[track_caller]
fn in_job(host: &Host, script: &str) -> Output {
    host.orch(&["container", "exec", "job", "sh", "-ec", script])
}

/// Makes the recipe's profile refuse a call with these arguments.
fn refuse(host: &Host, call: &str, arguments: &[(u8, i32)], errno: i32) {
    let text =
        std::fs::read_to_string(repository().join("examples/ci/seccomp.json")).expect("the recipe has a profile");
    let mut profile: Value = serde_json::from_str(&text).expect("the profile is JSON");
    let rules = profile["syscalls"].as_array_mut().expect("the profile has rules");
    rules[0]["names"].as_array_mut().expect("the first rule has orch's calls").retain(|name| name != call);
    let equals = |(index, value): &(u8, i32)| json!({"index": index, "op": "SCMP_CMP_EQ", "value": value});
    let arguments: Vec<Value> = arguments.iter().map(equals).collect();
    rules.insert(0, json!({"names": [call], "action": "SCMP_ACT_ERRNO", "errnoRet": errno, "args": arguments}));
    host.write("ci/seccomp.json", &profile.to_string());
}

/// Starts the stack and checks its names, its port and the separation of its networks. Returns the warnings of the agent's start.
fn services_are_linked(host: &Host) -> String {
    let warnings = in_job(host, "test ! -e /dev/net/tun; orch image load -i /images/busybox.tar").ok().stderr.clone();
    in_job(host, "orch up -d --wait").ok();
    assert_eq!(in_job(host, "orch exec -T client wget -qO- http://web/page").ok().text(), "hello");
    assert_eq!(in_job(host, "wget -qO- http://127.0.0.1:8080/page").ok().text(), "hello");
    let address = in_job(host, "orch exec -T web hostname -i").ok().text().to_owned();
    let ping = |service: &str| in_job(host, &format!("orch exec -T {service} ping -c 1 -W 1 {address}"));
    ping("client").ok();
    ping("stranger").code(1);
    warnings
}

/// A script that stops the agent, and then fetches the page of `web` by its name.
fn ask_next_agent(run_dir: &str) -> String {
    format!(
        "kill $(cat /tmp/orch/agent.lock); while [ -S {run_dir}/orch.sock ]; do sleep 0.1; done
        orch up -d --wait >&2; orch exec -T client wget -qO- http://web/page"
    )
}

fn containers_have_a_way_out(host: &Host) {
    let listener = host.inside(Place::Neighbour, || TcpListener::bind("0.0.0.0:7000").expect("the port is free"));
    std::thread::spawn(move || listener.accept().expect("a client connects").0.write_all(b"outside"));
    assert_eq!(in_job(host, &format!("orch exec -T client nc {NEIGHBOUR} 7000")).ok().text(), "outside");
    let through_port = "orch container run --rm --add-host job:host-gateway busybox wget -qO- http://job:8080/page";
    assert_eq!(in_job(host, through_port).ok().text(), "hello");

    // busybox's nslookup is its only UDP client.
    let server = host.inside(Place::Neighbour, || UdpSocket::bind((NEIGHBOUR, 53)).expect("the port is free"));
    server.set_read_timeout(Some(WAIT_TIMEOUT)).expect("the socket is open");
    let ask = format!("orch exec -T client nslookup -type=a example.test. {NEIGHBOUR}");
    let asking = host.start(&["container", "exec", "job", "sh", "-c", &ask]);
    let mut query = [0; 512];
    let (length, client) = server.recv_from(&mut query).expect("the query arrives");
    // The same message as an answer: no such name.
    query[2..4].copy_from_slice(&[0x81, 0x83]);
    server.send_to(&query[..length], client).expect("the answer is sent");
    asking.prints("NXDOMAIN");
}

/// `su` has one thread, and `gosu` several.
fn entry_points_change_their_user(host: &Host) {
    let entry_point = "echo app:x:999:998::/:/bin/sh >>/etc/passwd; echo app:x:998: >>/etc/group
        mkdir -m 700 /data; chown app:app /data; exec $0 'id -u; id -g; stat -c %u:%g /data; touch /data/file; ! su -c true 2>&-'";
    for switch in ["su app -c", "/gosu app sh -c"] {
        let run =
            ["orch", "container", "run", "--rm", "-v", "/job/gosu:/gosu", "busybox", "sh", "-ec", entry_point, switch];
        let output = host.orch(&[&["container", "exec", "job"], &run[..]].concat());
        assert_eq!(output.ok().text(), "999\n998\n999:998", "{switch}");
    }
}

#[test]
fn user_without_capabilities_runs_linked_services_with_a_masked_proc_and_one_id() {
    let host = host_with_recipe();
    start_job(&host, "");
    in_job(&host, "id -u; cat /proc/self/status").ok().prints(&["1000\n", "CapBnd:\t0000000000000000", "Seccomp:\t2"]);
    let limits = ["/proc is masked", "can read each other's files", "share one", "systempaths=unconfined"];
    let said = services_are_linked(&host);
    assert!(!said.contains("warning"), "{said}");
    in_job(&host, "orch system doctor").ok().prints(&limits);
    containers_have_a_way_out(&host);
    entry_points_change_their_user(&host);

    let on_jobs_network = "orch container run --rm --network host busybox wget -qO- http://127.0.0.1:8080/page";
    assert_eq!(in_job(&host, on_jobs_network).ok().text(), "hello");
    in_job(&host, "orch cp web:/tmp/page /tmp/page; cat /tmp/page; orch top").ok().prints(&["hello", "httpd"]);

    let refused = in_job(&host, "orch container run --rm --sysctl net.core.somaxconn=512 busybox true");
    refused.code(125).says(&["sysctls.net.core.somaxconn", "procMount: Unmasked"]);
    let refused = in_job(&host, "orch network create --ipv6 six; orch container run --rm --network six busybox true");
    refused.code(125).says(&["IPv6 is not possible here, because /proc is masked"]);
    let without_capability = "orch container run --rm --cap-drop SETUID -v /job/gosu:/gosu busybox /gosu 999 true";
    in_job(&host, without_capability).code(1);
    in_job(&host, "orch down -t 0; while pidof orch-users; do sleep 0.1; done").ok();
}

#[test]
fn limits_of_a_job_are_named_where_they_apply() {
    let host = host_with_recipe();
    let drops_root = "import os, threading, time
threading.Thread(target=time.sleep, args=(1000,)).start()
os.setuid(70)
if 'EXITS' in os.environ: os._exit(0)";
    host.write("limits/drop.py", drops_root);
    host.write("limits/Dockerfile", "FROM busybox\nRUN mkdir /data && chown 1000:1000 /data && su -c true root\n");
    let stack = "services:
  web: {image: busybox, user: '1000', command: httpd -f -p 80}
  threads:
    image: busybox
    volumes: ['/python/usr:/python/usr:ro', './drop.py:/python/drop.py:ro']
    command: sh -c 'ln -s usr/lib usr/lib64 /python; exec chroot /python /usr/bin/python3 /drop.py'";
    host.write("limits/stack.yaml", stack);
    host.bash("chmod -R a+rX limits").run().ok();
    start_job(&host, "-v /usr:/python/usr:ro");
    in_job(&host, "orch image load -i /images/busybox.tar").ok();
    in_job(&host, "orch image build limits").fails().says(&["no subordinate ids", "`USER` works"]);
    in_job(&host, "cd limits; orch up -d --wait web").fails().says(&["note: /proc is masked here"]);
    in_job(&host, "cd limits; orch up -d threads").ok();
    in_job(&host, "cd limits; orch run --rm -T -e EXITS=1 threads").ok().says(&["stays root"]);
    for (command, words) in [("logs threads", "asked for user 70, but stays root"), ("why web", "/proc is masked here")]
    {
        eventually(WAIT_TIMEOUT, words, || {
            let output = in_job(&host, &format!("cd limits; orch {command}")).transcript();
            if output.matches(words).count() == 1 { Ok(()) } else { Err(output) }
        });
    }
}

#[test]
fn root_without_added_capabilities_gives_containers_all_ids() {
    let host = host_with_recipe();
    start_job(&host, AS_ROOT);
    services_are_linked(&host);
    assert!(!in_job(&host, "orch system doctor").ok().text().contains("share one"));
    entry_points_change_their_user(&host);
    let closed = "orch container run --rm -u 999 busybox sh -c ': >/etc/passwd'";
    in_job(&host, closed).fails().says(&["Permission denied"]);
    // A new agent finds the namespaces of the former one.
    assert_eq!(in_job(&host, &ask_next_agent("/run/orch")).ok().text(), "hello");
}

#[test]
fn unmasked_proc_gives_each_container_its_own() {
    let host = host_with_recipe();
    start_job(&host, "--security-opt systempaths=unconfined");
    assert!(!services_are_linked(&host).contains("masked"));
    let own = "orch container run --rm --privileged --sysctl net.core.somaxconn=512 busybox cat /proc/1/comm /proc/sys/net/core/somaxconn";
    assert_eq!(in_job(&host, own).ok().text(), "cat\n512");
}

#[test]
fn child_of_a_program_that_gosu_has_started_writes_to_its_log() {
    let host = host_with_recipe();
    start_job(&host, "--security-opt systempaths=unconfined");
    in_job(&host, "orch image load -i /images/busybox.tar").ok();

    let program = "echo logged | /bin/tee /proc/1/fd/1 >/dev/null; grep CapPrm /proc/1/status";
    let run = format!("orch container run --rm -v /job/gosu:/gosu busybox /gosu 999 sh -ec '{program}; true'");
    assert_eq!(in_job(&host, &run).ok().lines(), ["logged", "CapPrm:\t0000000000000000"]);
}

/// The profile answers as a kernel without netfilter's sockets does.
#[test]
fn without_nftables_services_are_linked_and_have_no_way_out() {
    let host = host_with_recipe();
    refuse(&host, "socket", &[(0, AF_NETLINK), (2, NETLINK_NETFILTER)], EPROTONOSUPPORT);
    start_job(&host, "");
    let limit = "reach neither the host nor the internet";
    assert!(services_are_linked(&host).contains(limit));
    in_job(&host, "orch system doctor").ok().prints(&["lacks CONFIG_NF_TABLES", limit]);
    in_job(&host, &format!("orch exec -T client nc {NEIGHBOUR} 7000")).fails().says(&["Network is unreachable"]);
    host.write("guarded.yaml", "{name: guarded, services: {app: {image: busybox, x-egress: [example.com]}}}");
    in_job(&host, "orch -f guarded.yaml run --rm -T app true").fails().says(&["`x-egress`", "needs nftables"]);
    // The next agent keeps to the mode of the network.
    assert_eq!(in_job(&host, &ask_next_agent("/tmp/orch-1000")).ok().says(&[limit]).text(), "hello");
    let log = in_job(&host, "orch down -t 0; cat /tmp/orch-1000/agent.log").ok().stdout.clone();
    assert!(!log.contains("failed to"), "{log}");
}

#[test]
fn error_and_doctor_name_the_missing_right() {
    let seccomp = ["`--security-opt seccomp=unconfined`", "`seccompProfile: {type: Unconfined}`"];
    let cases = [
        ("unshare", EPERM, "", seccomp),
        ("clone3", ENOSYS, AS_ROOT, seccomp),
        ("clone3", ENOSYS, "", seccomp),
        ("sethostname", EPERM, "", seccomp),
        ("pivot_root", EPERM, "", seccomp),
        ("reboot", EPERM, "--user 0", ["`--cap-add SETFCAP`", "`runAsUser: 1000`"]),
    ];
    let host = host_with_recipe();
    for (call, errno, options, words) in cases {
        refuse(&host, call, &[], errno);
        start_job(&host, options);
        in_job(&host, "orch image ls").code(1).says(&words);
        in_job(&host, "orch system doctor").code(1).prints(&words);
        host.orch(&["container", "rm", "-f", "job"]).ok();
    }
}

#[test]
fn postgresql_changes_its_user_and_passes_the_example_with_one_id() {
    let host = host_with_recipe();
    // The image's entry point then changes the owner of its data, and runs `su`.
    host.write("as-root.yaml", "services: {db: {user: root}}");
    start_job(&host, "");
    let job =
        "orch image load -i /images/postgres.tar; orch -f ci/stack.yaml -f as-root.yaml ci db -- orch run --rm tests";
    in_job(&host, job).ok().prints(&["all passed"]);
}
