//! `x-stop-after-disconnect`: a container that never runs twice, on a node that is cut off and whose agent cannot stop anything.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use orch_tests::cluster::Hosts;
use orch_tests::host::Host;
use orch_tests::wait::{WAIT_TIMEOUT, eventually, print_duration, print_note};

/// An argument by which the container's process is found from outside.
const MARK: &str = "7654321";
const STACK: &str = "
name: single
services:
  one:
    image: busybox
    command: sleep 7654321
    deploy: {x-stop-after-disconnect: 5s}
";
/// Beside the usual time, the lease has to run out.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(120);

/// Whether the container's process exists on a host. Asks no agent.
fn runs_on(host: &Host) -> bool {
    let processes = host.processes();
    processes.all().into_iter().any(|pid| processes.command(pid).contains(MARK))
}

/// The hosts on which the container runs. Seen twice, so that one that has just ended does not count.
fn holders(hosts: &Hosts) -> Vec<usize> {
    let seen: Vec<usize> = (1..=hosts.hosts.len()).filter(|number| runs_on(hosts.host(*number))).collect();
    seen.into_iter().filter(|number| runs_on(hosts.host(*number))).collect()
}

fn holder(hosts: &Hosts) -> Option<usize> {
    holders(hosts).first().copied()
}

/// Ends the observation, also when the test fails.
struct End<'a>(&'a AtomicBool);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Cuts off the node `former`, which has the container, and its agent with `disable`; it comes back with `enable`.
fn cut_off(former: usize, disable: impl FnOnce(&Host), enable: impl FnOnce(&Host)) {
    let hosts = Hosts::managers(3);
    hosts.load("busybox");
    let others: Vec<usize> = (1..=3).filter(|number| *number != former).collect();
    let set_others = |availability: &str| {
        for number in &others {
            let name = format!("host{number}");
            hosts.host(1).orch(&["node", "update", "--availability", availability, &name]).ok();
        }
    };
    set_others("pause");
    hosts.host(1).stack(STACK);
    hosts.host(1).orch(&["up", "-d", "--wait"]).ok();
    assert_eq!(holders(&hosts), [former]);
    set_others("active");
    let (done, observations) = (AtomicBool::new(false), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        let watching = scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                let holders = holders(&hosts);
                assert!(holders.len() < 2, "the container runs on the hosts {holders:?}");
                observations.fetch_add(1, Ordering::Relaxed);
            }
        });
        let (begun, end) = (Instant::now(), End(&done));
        disable(hosts.host(former));
        hosts.partition(&[former], &others);
        eventually(REPLACEMENT_TIMEOUT, "the container ends on the node that is cut off", || {
            if runs_on(hosts.host(former)) { Err("it runs") } else { Ok(()) }
        });
        print_duration("until it ended", begun);
        let next = eventually(REPLACEMENT_TIMEOUT, "the container runs elsewhere", || {
            holder(&hosts).ok_or_else(|| hosts.host(others[0]).orch(&["ps"]).stdout)
        });
        print_duration("until it ran elsewhere", begun);
        assert_ne!(next, former);
        hosts.heal();
        enable(hosts.host(former));
        hosts.wait_for_nodes(others[0]);
        eventually(WAIT_TIMEOUT, "nothing is left on the node that is back", || {
            let output = hosts.host(former).orch(&["container", "ls", "-a", "-q"]);
            if output.code == 0 && holder(&hosts) == Some(next) { Ok(()) } else { Err(output.stderr) }
        });
        drop(end);
        watching.join().expect("it never ran twice");
    });
    print_note(&format!("{} observations", observations.into_inner()));
}

#[test]
fn standalone_writer_of_a_volume_has_the_lease_of_its_service() {
    let hosts = Hosts::managers(3);
    hosts.load("busybox");
    let host = hosts.host(3);
    host.stack(
        "name: shop
services:
  db:
    image: busybox
    command: sleep infinity
    volumes: ['data:/data']
    deploy: {x-stop-after-disconnect: 5s, placement: {constraints: [node.hostname == host3]}}
volumes: {data: {}}",
    );
    host.orch(&["up", "--wait"]).ok();
    for (mount, argument) in
        [("--volumes-from=shop-db-1", MARK), ("-vshop_data:/data", MARK), ("-vshop_data:/data:ro", "999")]
    {
        host.orch(&["container", "run", "-d", mount, "busybox", "sleep", argument]).ok();
    }
    assert!(runs_on(host));

    hosts.partition(&[3], &[1, 2]);
    eventually(REPLACEMENT_TIMEOUT, "the writers end", || if runs_on(host) { Err("one runs") } else { Ok(()) });
    let processes = host.processes();
    assert!(processes.all().into_iter().any(|pid| processes.command(pid).contains("999")), "the reader runs");
    hosts.heal();
    hosts.wait_for_nodes(1);
}

#[test]
fn container_ends_on_a_node_that_is_cut_off_without_an_agent() {
    cut_off(3, Host::kill_agent, |host| host.start_agent());
}

#[test]
fn container_ends_on_the_first_node_of_the_cluster_whose_agent_is_paused() {
    let agent = |host: &Host| host.agents().into_iter().next().expect("an agent runs");
    cut_off(1, |host| host.signal(agent(host), Signal::SIGSTOP), |host| host.signal(agent(host), Signal::SIGCONT));
}

#[test]
fn update_that_starts_first_is_refused() {
    let host = Host::new();
    host.stack("services:\n  one:\n    image: busybox\n    deploy:\n      x-stop-after-disconnect: 10s\n      update_config: {order: start-first}\n");
    host.orch(&["config", "-q"]).fails().says(&[
        "stack.yaml:6",
        "start-first",
        "x-stop-after-disconnect",
        "stop-first",
    ]);
    host.stack("services:\n  one:\n    image: busybox\n    deploy: {x-stop-after-disconnect: 1s}\n");
    host.orch(&["config", "-q"]).fails().says(&["stack.yaml:4", "`5s` to `1h`"]);
}

#[test]
fn first_renewal_during_a_start_does_not_fail_it() {
    let hosts = Hosts::cluster(&["worker"]);
    hosts.load("busybox");
    // The leader renews nothing while no service has a lease. After the shortest lease, the first renewal begins an epoch.
    std::thread::sleep(Duration::from_secs(5));
    hosts.host(1).stack(
        "services:
  one:
    image: busybox
    init: true
    command: [sleep, infinity]
    pre_start: [{command: [sleep, '3'], per_replica: true}, {command: ['true'], per_replica: true}]
    deploy: {replicas: 2, x-stop-after-disconnect: 10m}",
    );
    hosts.host(1).orch(&["up", "-d", "--wait"]).ok();
    assert_eq!(hosts.running(1).len() + hosts.running(2).len(), 2);
}
