//! Services balanced over containers of several hosts.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use orch_netd::{Backend, DesiredCluster, Namespace, Service};

use crate::cluster::*;
use crate::world::*;

/// The service's address: in the network's subnet, and not assigned to a container.
const VIP: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 200);

fn nth(n: usize) -> Ipv4Addr {
    inside(1, u8::try_from(n).unwrap() + 2)
}

fn vip(port: u16) -> SocketAddr {
    SocketAddr::new(VIP.into(), port)
}

/// A service on network `a` with these weights for the containers of hosts 0, 1 and so on.
fn service(weights: &[u16]) -> Service {
    let backend = |(n, weight): (usize, &u16)| Backend { address: nth(n).into(), weight: *weight };
    Service { vip: VIP.into(), networks: vec!["a".into()], backends: weights.iter().enumerate().map(backend).collect() }
}

fn desired(cluster: &Cluster, n: usize, version: u64, services: Vec<Service>) -> DesiredCluster {
    let all: Vec<(Ipv4Addr, usize)> = (0..cluster.hosts.len()).map(|n| (nth(n), n)).chain([(nth(9), 0)]).collect();
    DesiredCluster {
        services: services.into_iter().map(Into::into).collect(),
        ..cluster.desired(n, version, &[("a", 7, &all)])
    }
}

fn apply(cluster: &Cluster, version: u64, services: &[Service]) {
    for (n, host) in cluster.hosts.iter().enumerate() {
        host.apply(&desired(cluster, n, version, services.to_vec()));
    }
}

/// Network `a` with a container on each host, which returns its host's number on port 80 and its client's address on port 81; and a client
/// next to the first one.
fn stage(cluster: &Cluster, services: &[Service]) -> (Vec<Container>, Container) {
    apply(cluster, 1, services);
    let make = |(n, host): (usize, &Host)| {
        host.netd().ensure_network(&network("a", 1)).unwrap();
        let container = host.container(&sandbox(&format!("c{n}"), &[("a", nth(n))], &[]));
        serve_saying(&container.namespace, 80, move |_| n.to_string());
        container.serve(81);
        container
    };
    let containers = cluster.hosts.iter().enumerate().map(make).collect();
    (containers, cluster.hosts[0].container(&sandbox("caller", &[("a", nth(9))], &[])))
}

/// The containers that answer `count` connections, with their numbers.
fn answers(from: &Namespace, count: usize) -> BTreeMap<String, usize> {
    let mut answers = BTreeMap::new();
    for _ in 0..count {
        let who = line(&mut connect(from, vip(80), ANSWER_TIMEOUT).unwrap()).unwrap();
        *answers.entry(who).or_default() += 1;
    }
    answers
}

fn who(answers: &BTreeMap<String, usize>) -> Vec<&str> {
    answers.keys().map(String::as_str).collect()
}

#[test]
fn service_is_balanced_over_all_hosts_with_client_address() {
    in_cluster(|cluster| {
        let (containers, caller) = stage(cluster, &[service(&[1, 1, 1])]);
        let answered = answers(&caller.namespace, 120);
        assert_eq!(who(&answered), ["0", "1", "2"], "{answered:?}");
        // Each can expect 40 of 120; fewer than 15 is less likely than one in a million.
        assert!(answered.values().all(|count| *count > 15), "{answered:?}");
        for _ in 0..12 {
            assert_seen(&caller.namespace, vip(81), nth(9));
            assert_eq!(seen_by_udp(&caller.namespace, vip(81), ANSWER_TIMEOUT).unwrap(), nth(9));
        }
        // A container of the service may reach itself.
        let answered = answers(&containers[1].namespace, 60);
        assert_eq!(who(&answered), ["0", "1", "2"], "{answered:?}");
        caller.namespace.run(|| run("ping", &format!("-c 1 -W 2 {VIP}"))).unwrap();
    });
}

#[test]
fn weights_determine_shares_of_connections() {
    in_cluster(|cluster| {
        let (_containers, caller) = stage(cluster, &[service(&[1, 9, 0])]);
        let answered = answers(&caller.namespace, 200);
        assert_eq!(who(&answered), ["0", "1"], "{answered:?}");
        // 20 are expected; more than 50 or none at all is less likely than one in a hundred million.
        assert!((1..50).contains(&answered["0"]), "{answered:?}");
    });
}

#[test]
fn no_connection_fails_while_the_number_of_backends_changes() {
    in_cluster(|cluster| {
        let (_containers, caller) = stage(cluster, &[service(&[1, 0, 0])]);
        let change =
            |version, weights: &[u16]| cluster.hosts[0].apply(&desired(cluster, 0, version, vec![service(weights)]));
        let (changing, ended) = std::sync::mpsc::channel::<()>();
        let client = &caller.namespace;
        std::thread::scope(|scope| {
            scope.spawn(move || {
                while ended.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {
                    answers(client, 1);
                }
            });
            for (version, weights) in (2..300).zip([[1, 1, 1], [0, 1, 0], [0, 5, 2], [1, 0, 1]].iter().cycle()) {
                change(version, weights);
            }
            // Named, so that a panic above drops it too.
            drop(changing);
        });
        for (version, weights, expected) in [(300, [0, 1, 1], ["1", "2"]), (301, [3, 2, 0], ["0", "1"])] {
            change(version, &weights);
            assert_eq!(who(&answers(client, 60)), expected);
        }
        for count in 2..50 {
            change(400 + u64::from(count), &[0, count, 0]);
            assert_eq!(who(&answers(client, 1)), ["1"]);
            let table = client.run(|| nft("list table inet orch-services")).unwrap();
            assert!(table.matches("@counts ").count() <= 17, "rules of earlier numbers pile up: {table}");
        }
    });
}

#[test]
fn large_service_grows_without_a_new_rule_and_uses_its_last_slots() {
    in_cluster(|cluster| {
        let (_containers, caller) = stage(cluster, &[service(&[1, 0, 0])]);
        let rules = || caller.namespace.run(|| nft("list chain inet orch-services balance")).unwrap();
        apply(cluster, 2, &[service(&[1, 1024, 0])]);
        let before = rules();
        // Slot 0 would get the 3 % of the draws that find no slot: 45, and not 1.5.
        let answered = answers(&caller.namespace, 1500);
        assert!(answered["1"] > 1485, "{answered:?}");
        apply(cluster, 3, &[service(&[1, 1024, 30])]);
        assert_eq!(rules(), before);
        assert!(answers(&caller.namespace, 1000).contains_key("2"));
    });
}

#[test]
fn service_without_backends_refuses_and_removed_address_is_unreachable() {
    in_cluster(|cluster| {
        let (_containers, caller) = stage(cluster, &[service(&[])]);
        let refused = |why: std::io::Error| assert_eq!(why.kind(), ErrorKind::ConnectionRefused, "{why}");
        refused(connect(&caller.namespace, vip(80), ANSWER_TIMEOUT).unwrap_err());
        let socket = caller.namespace.run(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
        socket.connect(vip(80)).unwrap();
        socket.set_read_timeout(Some(ANSWER_TIMEOUT)).unwrap();
        // The kernel tells a datagram's sender at once that it was refused; a client that waits for an answer gets the reason.
        assert_eq!(socket.send(b"hello").unwrap_err().kind(), ErrorKind::PermissionDenied);
        refused(socket.recv(&mut [0; 8]).unwrap_err());
        // With all backends draining, as without any.
        apply(cluster, 2, &[service(&[0, 0, 0])]);
        refused(connect(&caller.namespace, vip(80), ANSWER_TIMEOUT).unwrap_err());
        apply(cluster, 3, &[service(&[0, 0, 1])]);
        assert_eq!(who(&answers(&caller.namespace, 5)), ["2"]);
        apply(cluster, 4, &[]);
        let error = connect(&caller.namespace, vip(80), Duration::from_millis(300)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut, "no such address any more: {error}");
    });
}

/// An open connection and its backend.
fn open(from: &Namespace) -> (TcpStream, String) {
    let mut stream = connect(from, vip(80), ANSWER_TIMEOUT).unwrap();
    let who = line(&mut stream).unwrap();
    (stream, who)
}

#[test]
fn draining_backend_keeps_connections_removed_backend_resets_them() {
    in_cluster(|cluster| {
        let (_containers, caller) = stage(cluster, &[service(&[1, 1, 1])]);
        // The kernel chooses at random: none of 64 at one backend is less likely than one in a hundred billion.
        let mut connections: Vec<_> = (0..64).map(|_| open(&caller.namespace)).collect();
        let backends: String = connections.iter().map(|(_, who)| who.as_str()).collect();
        assert!(backends.contains('1') && backends.contains(['0', '2']), "{backends}");
        apply(cluster, 2, &[service(&[1, 0, 1])]);
        let answered = answers(&caller.namespace, 40);
        assert_eq!(who(&answered), ["0", "2"], "{answered:?}");
        for (stream, who) in &mut connections {
            writeln!(stream, "still there").unwrap();
            assert_eq!(line(stream).unwrap(), "still there", "with {who}");
        }
        let mut without = service(&[1, 0, 1]);
        without.backends.remove(1);
        apply(cluster, 3, &[without]);
        for (stream, who) in &mut connections {
            stream.set_read_timeout(Some(if who == "1" { ANSWER_TIMEOUT } else { Duration::from_millis(1) })).unwrap();
            let error = stream.read(&mut [0]).unwrap_err();
            let expected = if who == "1" { ErrorKind::ConnectionAborted } else { ErrorKind::WouldBlock };
            assert_eq!(error.kind(), expected, "with {who}: {error}");
        }
    });
}

#[test]
fn continuous_udp_client_follows_its_service() {
    in_cluster(|cluster| {
        let (_containers, caller) = stage(cluster, &[service(&[0, 1, 0])]);
        let socket = caller.namespace.run(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
        let ask = || {
            socket.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
            socket.send_to(b"who", vip(80)).unwrap();
            let mut bytes = [0; 8];
            socket.recv(&mut bytes).map(|length| String::from_utf8_lossy(&bytes[..length]).into_owned())
        };
        assert_eq!(ask().unwrap(), "1");
        let mut only = service(&[0, 0, 1]);
        only.backends.drain(..2);
        apply(cluster, 2, &[only]);
        eventually("the other one answers", || ask().is_ok_and(|who| who == "2"));
    });
}

#[test]
fn services_are_available_only_to_sandboxes_on_their_networks() {
    in_cluster(|cluster| {
        let (_containers, caller) = stage(cluster, &[service(&[1, 1, 1])]);
        let host = &cluster.hosts[0];
        host.netd().ensure_network(&network("b", 2)).unwrap();
        let other = host.container(&sandbox("other", &[("b", inside(2, 2))], &[]));
        let reaches = |who: &Container| connect(&who.namespace, vip(80), Duration::from_millis(300)).is_ok();
        assert!(!reaches(&other));
        host.netd().connect(&other.id(), &orch_netd::EndpointConfig::new("a", nth(10))).unwrap();
        // Replies reach it only if the tunnels have its address.
        let remote = |n: usize| {
            let mut desired = desired(cluster, n, 2, vec![service(&[1, 1, 1])]);
            desired.overlays[0].remote.insert(orch_netd::RemoteEndpoint::new(nth(10), host.address.into()));
            desired
        };
        for (n, host) in cluster.hosts.iter().enumerate().take(3).skip(1) {
            host.apply(&remote(n));
        }
        // Its default route uses network b, but its source address is the one on network a.
        for _ in 0..6 {
            assert_seen(&other.namespace, vip(81), nth(10));
        }
        host.netd().disconnect(&other.id(), &"a".into()).unwrap();
        assert!(!reaches(&other));
        assert!(reaches(&caller));
    });
}

#[test]
fn next_agent_continues_services_and_an_unfinished_change() {
    in_cluster(|cluster| {
        let (_containers, caller) = stage(cluster, &[service(&[1, 0, 0])]);
        let mut connection = open(&caller.namespace).0;
        cluster.hosts[0].kill_agent();
        assert_eq!(who(&answers(&caller.namespace, 3)), ["0"], "without an agent");
        // The old one was killed after it had recorded the desired state, and before it changed anything.
        let next = desired(cluster, 0, 2, vec![service(&[0, 1, 0])]);
        std::fs::write(cluster.hosts[0].run_dir.join("cluster.json"), record(&next)).unwrap();
        cluster.hosts[0].start_agent();
        assert_eq!(who(&answers(&caller.namespace, 3)), ["1"]);
        writeln!(connection, "still there").unwrap();
        assert_eq!(line(&mut connection).unwrap(), "still there");
        assert_eq!(cluster.hosts[0].apply(&next), Vec::<String>::new(), "nothing changes");
        // A sandbox that is created before the first call to the new agent.
        let late = cluster.hosts[0].container(&sandbox("late", &[("a", nth(11))], &[]));
        let reached = connect(&late.namespace, vip(80), Duration::from_millis(300));
        assert!(reached.is_err_and(|error| error.kind() == ErrorKind::TimedOut), "host 1 has no entry yet");
        let table = late.namespace.run(|| nft("list table inet orch-services")).unwrap();
        assert!(table.contains("10.1.0.200"), "{table}");
    });
}

/// In the agent's format.
fn record(desired: &DesiredCluster) -> Vec<u8> {
    serde_json::to_vec(&serde_json::json!({ "desired": desired, "numbers": {} })).unwrap()
}

#[test]
fn services_and_tunnels_support_ipv6() {
    in_cluster_of(2, 1500, |cluster| {
        let six = |n: usize| format!("fd00:1::{:x}", n + 2).parse::<std::net::Ipv6Addr>().unwrap();
        let vip: std::net::IpAddr = address("fd00:1::c8");
        let mut services = vec![Service { vip, networks: vec!["a".into()], backends: Vec::new() }];
        let wanted = |n: usize, version: u64, services: &[Service]| {
            let mut desired = desired(cluster, n, version, services.to_vec());
            let with_ipv6 = |remote: &orch_netd::RemoteEndpoint| {
                let last = remote.ipv4.unwrap().octets()[3];
                orch_netd::RemoteEndpoint { ipv6: Some(six(usize::from(last) - 2)), ..*remote }
            };
            desired.overlays[0].remote = desired.overlays[0].remote.iter().map(with_ipv6).collect();
            desired
        };
        let containers: Vec<Container> = (0..2)
            .map(|n| {
                let host = &cluster.hosts[n];
                host.apply(&wanted(n, 1, &services));
                host.netd().ensure_network(&dual_network("a", 1)).unwrap();
                let mut config = sandbox(&format!("c{n}"), &[("a", nth(n))], &[]);
                config.endpoints[0].ipv6 = Some(six(n));
                let container = host.container(&config);
                container.serve(81);
                container
            })
            .collect();
        let caller = &containers[0].namespace;
        assert_seen(caller, SocketAddr::new(six(1).into(), 81), six(0));
        let there = SocketAddr::new(vip, 81);
        assert_eq!(connect(caller, there, ANSWER_TIMEOUT).unwrap_err().kind(), ErrorKind::ConnectionRefused);
        services[0].backends.push(Backend { address: six(1).into(), weight: 1 });
        (0..2).for_each(|n| drop(cluster.hosts[n].apply(&wanted(n, 2, &services))));
        assert_seen(caller, there, six(0));
        let mut stream = connect(caller, there, ANSWER_TIMEOUT).unwrap();
        line(&mut stream).unwrap();
        services[0].backends.clear();
        (0..2).for_each(|n| drop(cluster.hosts[n].apply(&wanted(n, 3, &services))));
        stream.set_read_timeout(Some(ANSWER_TIMEOUT)).unwrap();
        assert_eq!(stream.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionAborted);
    });
}
