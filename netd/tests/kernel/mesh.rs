//! Cluster-wide published ports.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;

use orch_netd::{DesiredCluster, Mesh, MeshBackend, MeshPort, Namespace, Opening, Protocol, UnderlayVerdict};

use crate::cluster::*;
use crate::world::*;

const SILENCE_DURATION: Duration = Duration::from_millis(300);
/// The LAN's own address, which no host has.
const CLIENT: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 200);

fn nth(n: usize) -> Ipv4Addr {
    inside(1, u8::try_from(n).unwrap() + 2)
}

fn at(address: impl Into<IpAddr>, port: u16) -> SocketAddr {
    SocketAddr::new(address.into(), port)
}

/// Publishes the containers of these hosts with these weights: port 8080 for port 80 and port 8081 for port 81, TCP and UDP.
fn ports(cluster: &Cluster, n: usize, backends: &[(usize, u16)]) -> Vec<MeshPort> {
    let backend = |target: u16| {
        let of = move |(host, weight): &(usize, u16)| MeshBackend {
            address: nth(*host),
            target,
            weight: *weight,
            node: (*host != n).then(|| cluster.hosts[*host].address.into()),
        };
        backends.iter().map(of).collect::<Vec<_>>()
    };
    let kinds = [(Protocol::Tcp, 80), (Protocol::Udp, 80), (Protocol::Tcp, 81), (Protocol::Udp, 81)];
    kinds
        .map(|(protocol, target)| MeshPort {
            protocol,
            host_ip: None,
            subnets: Vec::new(),
            is_internal: false,
            port: 8000 + target,
            backends: backend(target),
        })
        .to_vec()
}

fn desired(cluster: &Cluster, n: usize, version: u64, backends: &[(usize, u16)]) -> DesiredCluster {
    let all: Vec<(Ipv4Addr, usize)> = (0..cluster.hosts.len()).map(|n| (nth(n), n)).chain([(nth(9), 0)]).collect();
    let mesh = Some(Mesh {
        vni: 4096,
        containers: Default::default(),
        ports: ports(cluster, n, backends).into_iter().map(Into::into).collect(),
    });
    DesiredCluster { mesh, ..cluster.desired(n, version, &[("a", 7, &all)]) }
}

fn apply(cluster: &Cluster, version: u64, backends: &[(usize, u16)]) {
    for (n, host) in cluster.hosts.iter().enumerate() {
        host.apply(&desired(cluster, n, version, backends));
    }
}

/// Network `a` with a container on each host in `with`, which returns its host's number on port 80 and its client's address on port 81.
fn stage(cluster: &Cluster, with: &[usize], backends: &[(usize, u16)]) -> Vec<Container> {
    apply(cluster, 1, backends);
    let make = |n: &usize| {
        let host = &cluster.hosts[*n];
        host.netd().ensure_network(&network("a", 1)).unwrap();
        let container = host.container(&sandbox(&format!("c{n}"), &[("a", nth(*n))], &[]));
        let name = n.to_string();
        serve_saying(&container.namespace, 80, move |_| name.clone());
        container.serve(81);
        container
    };
    with.iter().map(make).collect()
}

/// The containers that answer `count` connections to port 8080 of an address.
fn answers(from: &Namespace, address: impl Into<IpAddr> + Copy, count: usize) -> Vec<String> {
    let mut answers: BTreeMap<String, usize> = BTreeMap::new();
    for _ in 0..count {
        let who = line(&mut connect(from, at(address, 8080), ANSWER_TIMEOUT).unwrap()).unwrap();
        *answers.entry(who).or_default() += 1;
    }
    answers.into_keys().collect()
}

#[test]
fn every_host_forwards_its_port_to_all_containers_with_client_address() {
    in_cluster(|cluster| {
        let _containers = stage(cluster, &[0, 1, 2], &[(0, 1), (1, 1), (2, 1)]);
        for host in &cluster.hosts {
            assert_eq!(answers(&cluster.lan, host.address, 60), ["0", "1", "2"], "through {}", host.address);
            for _ in 0..9 {
                assert_seen(&cluster.lan, at(host.address, 8081), CLIENT);
                assert_eq!(seen_by_udp(&cluster.lan, at(host.address, 8081), ANSWER_TIMEOUT).unwrap(), CLIENT);
            }
        }
    });
}

#[test]
fn host_without_containers_forwards_published_ports() {
    in_cluster(|cluster| {
        let _containers = stage(cluster, &[1], &[(1, 1)]);
        for host in &cluster.hosts {
            assert_seen(&cluster.lan, at(host.address, 8081), CLIENT);
        }
        // Only the published port, not the container itself.
        cluster.lan.run(|| ip(&format!("route add 10.1.0.0/24 via {}", cluster.hosts[1].address))).unwrap();
        assert_unreachable(&cluster.lan, at(nth(1), 81));
    });
}

#[test]
fn hosts_and_containers_reach_published_ports_by_any_address() {
    in_cluster(|cluster| {
        let containers = stage(cluster, &[0, 1, 2], &[(0, 1), (1, 1), (2, 1)]);
        let caller = cluster.hosts[0].container(&sandbox("caller", &[("a", nth(9))], &[]));
        cluster.hosts[0].netd().ensure_network(&network("b", 2)).unwrap();
        let stranger = cluster.hosts[0].container(&sandbox("stranger", &[("b", inside(2, 2))], &[]));
        let own: IpAddr = cluster.hosts[0].address.into();
        let other: IpAddr = cluster.hosts[1].address.into();
        let from = [&cluster.hosts[0].namespace, &caller.namespace, &stranger.namespace, &containers[0].namespace];
        for from in from {
            assert_eq!(answers(from, own, 40), ["0", "1", "2"]);
            assert_eq!(answers(from, other, 40), ["0", "1", "2"]);
        }
        for address in ["127.0.0.1", "::1"] {
            assert_eq!(answers(&cluster.hosts[0].namespace, address.parse::<IpAddr>().unwrap(), 40), ["0", "1", "2"]);
            for _ in 0..6 {
                seen_by_udp(&cluster.hosts[0].namespace, at(address.parse::<IpAddr>().unwrap(), 8081), ANSWER_TIMEOUT)
                    .unwrap();
            }
        }
        // A container of another network keeps its address, whichever container answers.
        for _ in 0..9 {
            assert_seen(&stranger.namespace, at(own, 8081), inside(2, 2));
        }
    });
}

#[test]
fn large_packets_pass_the_mesh_in_both_directions() {
    in_cluster(|cluster| {
        let _containers = stage(cluster, &[1], &[(1, 1)]);
        let mut stream = connect(&cluster.lan, at(cluster.hosts[0].address, 8080), ANSWER_TIMEOUT).unwrap();
        line(&mut stream).unwrap();
        let bytes = vec![b'x'; 1 << 20];
        let mut reader = stream.try_clone().unwrap();
        let back = std::thread::spawn(move || {
            let mut back = vec![0; 1 << 20];
            reader.set_read_timeout(Some(ANSWER_TIMEOUT)).unwrap();
            std::io::Read::read_exact(&mut reader, &mut back).map(|()| back)
        });
        stream.write_all(&bytes).unwrap();
        assert!(back.join().unwrap().unwrap() == bytes);
    });
}

#[test]
fn port_without_backends_refuses_at_once() {
    in_cluster(|cluster| {
        let _containers = stage(cluster, &[1], &[]);
        let refused = |why: std::io::Error| assert_eq!(why.kind(), ErrorKind::ConnectionRefused, "{why}");
        for from in [&cluster.lan, &cluster.hosts[0].namespace] {
            refused(connect(from, at(cluster.hosts[0].address, 8080), ANSWER_TIMEOUT).unwrap_err());
            let socket = from.run(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
            socket.connect(at(cluster.hosts[0].address, 8080)).unwrap();
            socket.set_read_timeout(Some(ANSWER_TIMEOUT)).unwrap();
            socket.send(b"hello").unwrap();
            refused(socket.recv(&mut [0; 8]).unwrap_err());
        }
        apply(cluster, 2, &[(1, 1)]);
        assert_eq!(answers(&cluster.lan, cluster.hosts[0].address, 3), ["1"]);
        // No longer published: as if it had never been.
        for n in 0..3 {
            cluster.hosts[n].apply(&DesiredCluster { mesh: None, ..desired(cluster, n, 3, &[]) });
        }
        refused(connect(&cluster.lan, at(cluster.hosts[0].address, 8080), ANSWER_TIMEOUT).unwrap_err());
        cluster.hosts[0].namespace.run(|| TcpListener::bind("0.0.0.0:8080")).unwrap().unwrap();
    });
}

#[test]
fn draining_container_keeps_its_connections_until_it_is_removed() {
    in_cluster(|cluster| {
        let _containers = stage(cluster, &[0, 1, 2], &[(1, 1)]);
        let door = cluster.hosts[0].address;
        let mut stream = connect(&cluster.lan, at(door, 8080), ANSWER_TIMEOUT).unwrap();
        assert_eq!(line(&mut stream).unwrap(), "1");
        let datagrams = cluster.lan.run(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
        let ask = || {
            datagrams.set_read_timeout(Some(SILENCE_DURATION)).unwrap();
            datagrams.send_to(b"who", at(door, 8080)).unwrap();
            let mut bytes = [0; 8];
            datagrams.recv(&mut bytes).map(|length| String::from_utf8_lossy(&bytes[..length]).into_owned())
        };
        assert_eq!(ask().unwrap(), "1");
        apply(cluster, 2, &[(1, 0), (2, 1)]);
        assert_eq!(answers(&cluster.lan, door, 5), ["2"]);
        writeln!(stream, "still there").unwrap();
        assert_eq!(line(&mut stream).unwrap(), "still there");
        assert_eq!(ask().unwrap(), "1");
        apply(cluster, 3, &[(2, 1)]);
        eventually("a client that never pauses reaches another backend", || ask().is_ok_and(|who| who == "2"));
        // The next datagram of the client reaches a container that does not know it.
        let broken = || writeln!(&stream, "hello").is_err();
        eventually("the connection is broken", broken);
    });
}

#[test]
fn published_ports_keep_working_while_agents_restart() {
    in_cluster(|cluster| {
        let _containers = stage(cluster, &[1, 2], &[(1, 1), (2, 1)]);
        let door = cluster.hosts[0].address;
        let mut stream = connect(&cluster.lan, at(door, 8080), ANSWER_TIMEOUT).unwrap();
        line(&mut stream).unwrap();
        for host in &mut cluster.hosts {
            host.kill_agent();
        }
        assert_eq!(answers(&cluster.lan, door, 30), ["1", "2"], "without agents");
        for host in &mut cluster.hosts {
            host.start_agent();
        }
        assert_eq!(answers(&cluster.lan, door, 30), ["1", "2"], "with new ones");
        writeln!(stream, "still there").unwrap();
        assert_eq!(line(&mut stream).unwrap(), "still there");
        let again = desired(cluster, 0, 1, &[(1, 1), (2, 1)]);
        assert_eq!(cluster.hosts[0].apply(&again), Vec::<String>::new(), "nothing changes");
        // Objects that other programs delete are restored. Rules have the protocol that systemd-networkd spares.
        cluster.hosts[0].ip("rule del pref 18096 protocol kernel");
        cluster.hosts[1].ip("route flush table 1869742081");
        for n in [0, 1] {
            let netd = cluster.hosts[n].netd();
            let sandboxes = netd.sandboxes().into_iter().map(|sandbox| sandbox.config).collect();
            let report = netd.sync(&orch_netd::DesiredNetworking { networks: netd.networks(), sandboxes }).unwrap();
            assert_eq!(report.tunnels.done.len(), 1, "{report:?}");
        }
        assert_eq!(answers(&cluster.lan, door, 30), ["1", "2"]);
    });
}

#[test]
fn port_in_use_is_reported_and_the_others_are_published() {
    in_cluster(|cluster| {
        let squatter = cluster.hosts[0].namespace.run(|| TcpListener::bind("0.0.0.0:8080")).unwrap().unwrap();
        let wanted = desired(cluster, 0, 1, &[(0, 1)]);
        let report = cluster.hosts[0].netd().apply_cluster(&wanted).unwrap();
        // A port that is in use does not keep the version from taking effect.
        assert!(report.is_applied(), "{:?}", report.failed);
        let text: Vec<String> = report.refused.iter().map(ToString::to_string).collect();
        assert!(text.len() == 1 && text[0].starts_with("port 8080/tcp is in use by"), "{text:?}");
        // Connections to the port reach its owner.
        connect(&cluster.lan, at(cluster.hosts[0].address, 8080), ANSWER_TIMEOUT).unwrap();
        squatter.accept().unwrap();
        drop(squatter);
        let _containers = stage(cluster, &[0], &[(0, 1)]);
        assert_eq!(answers(&cluster.lan, cluster.hosts[0].address, 3), ["0"]);
    });
}

#[test]
fn forward_chain_that_drops_by_default_admits_the_mesh() {
    in_cluster(|cluster| {
        for host in &cluster.hosts {
            host.run("nft", "add table ip filter");
            host.run("nft", "add chain ip filter FORWARD { type filter hook forward priority 0 ; policy drop ; }");
        }
        let _containers = stage(cluster, &[1], &[(1, 1)]);
        for host in &cluster.hosts {
            assert_seen(&cluster.lan, at(host.address, 8081), CLIENT);
        }
        // Rules that are written again get new handles.
        let host = &cluster.hosts[1];
        let handles = || {
            let shown = host.run("nft", "-a list chain ip filter FORWARD");
            Vec::from_iter(shown.lines().filter_map(|line| Some(line.split_once("# handle")?.1.to_owned())))
        };
        let settled = handles();
        assert_eq!(settled.len(), 7, "the chain, and three rules each for bridges and tunnels");
        host.netd().ensure_network(&network("b", 2)).unwrap();
        assert_eq!(handles(), settled);
        for (n, host) in cluster.hosts.iter().enumerate() {
            host.apply(&DesiredCluster { mesh: None, ..desired(cluster, n, 2, &[]) });
            let shown = host.run("nft", "list chain ip filter FORWARD");
            assert!(!shown.contains("orx-"), "no port, no rule: {shown}");
        }
    });
}

#[test]
fn mesh_works_beside_programs_that_copy_or_set_marks() {
    in_cluster(|cluster| {
        let _containers = stage(cluster, &[1], &[(1, 1)]);
        let door = at(cluster.hosts[0].address, 8081);
        let other = &cluster.hosts[1];
        other.run("nft", "add table ip other");
        other.run("nft", "add chain ip other early { type filter hook prerouting priority mangle ; }");
        other.run("nft", "add chain ip other late { type filter hook forward priority 0 ; }");
        // No packet and no connection has a bit of Tailscale, kube-proxy or netavark.
        other.run("nft", "add rule ip other late meta mark & 0xffe000 != 0 drop");
        other.run("nft", "add rule ip other late ct mark & 0xffe000 != 0 drop");
        let like_tailscale = "ct state established,related ct mark & 0xff0000 != 0 meta mark set ct mark & 0xff0000";
        let like_wg_quick = "meta l4proto udp meta mark set ct mark";
        for rule in [like_tailscale, like_wg_quick, "meta mark set ct mark", "meta mark set 1"] {
            other.run("nft", "flush chain ip other early");
            other.run("nft", &format!("add rule ip other early {rule}"));
            assert_seen(&cluster.lan, door, CLIENT);
            let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
            socket.set_read_timeout(Some(ANSWER_TIMEOUT)).unwrap();
            // A connection has its mark only after its first packet.
            for _ in 0..2 {
                socket.send_to(b"who", door).unwrap();
                socket.recv(&mut [0; 64]).expect(rule);
            }
        }
    });
}

#[test]
fn mesh_works_with_br_netfilter_on() {
    in_cluster(|cluster| {
        for host in &cluster.hosts {
            let set = || std::fs::write("/proc/sys/net/bridge/bridge-nf-call-iptables", "1");
            if host.namespace.run(set).unwrap().is_err() {
                return orch_test_needs::skip("a kernel with br_netfilter");
            }
        }
        let containers = stage(cluster, &[0, 1, 2], &[(0, 1), (1, 1), (2, 1)]);
        assert_eq!(answers(&cluster.lan, cluster.hosts[0].address, 40), ["0", "1", "2"]);
        assert_eq!(answers(&containers[0].namespace, cluster.hosts[0].address, 40), ["0", "1", "2"]);
        assert_eq!(answers(&containers[0].namespace, cluster.hosts[1].address, 40), ["0", "1", "2"]);
        for _ in 0..9 {
            assert_seen(&cluster.lan, at(cluster.hosts[0].address, 8081), CLIENT);
        }
    });
}

#[test]
fn port_on_one_address_is_published_by_the_host_with_that_address() {
    in_cluster(|cluster| {
        let _containers = stage(cluster, &[1], &[(1, 1)]);
        cluster.hosts[0].ip("addr add 198.51.100.77/24 dev up0");
        let only = |cluster: &Cluster, n: usize, version: u64, backends: &[(usize, u16)]| {
            let mut desired = desired(cluster, n, version, backends);
            for port in desired.mesh.iter_mut().flat_map(|mesh| &mut mesh.ports) {
                std::sync::Arc::make_mut(port).host_ip = Some(address("198.51.100.77"));
            }
            desired
        };
        for (n, host) in cluster.hosts.iter().enumerate() {
            host.apply(&only(cluster, n, 2, &[(1, 1)]));
        }
        assert_seen(&cluster.lan, at(address("198.51.100.77"), 8081), CLIENT);
        for host in &cluster.hosts {
            assert_unreachable(&cluster.lan, at(host.address, 8081));
        }
        cluster.hosts[0].apply(&only(cluster, 0, 3, &[]));
        let why = connect(&cluster.lan, at(address("198.51.100.77"), 8080), ANSWER_TIMEOUT).unwrap_err();
        assert_eq!(why.kind(), ErrorKind::ConnectionRefused, "{why}");
    });
}

const OPEN_PORT: u16 = 7373;

#[test]
fn underlay_probe_reports_whether_tunnels_work_and_why_not() {
    in_cluster_of(2, 1500, |cluster| {
        apply(cluster, 1, &[]);
        let verdict = || cluster.hosts[0].netd().probe_underlay(cluster.hosts[1].address.into(), OPEN_PORT).unwrap();
        assert_eq!(verdict(), UnderlayVerdict::Carries { mtu: 1450 });
        // A switch port with a smaller MTU than the cards report.
        cluster.lan.run(|| ip("link set port2 mtu 1400")).unwrap();
        let small = verdict();
        assert_eq!(small, UnderlayVerdict::TooSmall { mtu: 1450, fits: 1350, overhead: 50 });
        assert!(small.to_string().contains("only 1400 of the 1500 bytes"), "{small}");
        cluster.lan.run(|| ip("link set port2 mtu 1500")).unwrap();
        let other = &cluster.hosts[1];
        other.run("nft", "add table inet fw");
        other.run("nft", "add chain inet fw input { type filter hook input priority 0 ; }");
        other.run("nft", &format!("add rule inet fw input udp dport {TUNNEL_PORT} drop"));
        assert_eq!(verdict(), UnderlayVerdict::Filtered { port: TUNNEL_PORT });
        // A card with wrong checksums: packets whose checksum it computed are dropped.
        other.run("nft", "flush chain inet fw input");
        other.run("nft", "add rule inet fw input iifname \"orx-*\" meta l4proto { tcp, udp } drop");
        assert_eq!(verdict(), UnderlayVerdict::Checksums);
        other.run("nft", "delete table inet fw");
        assert!(verdict().is_good());
        cluster.lan.run(|| ip("link set port2 down")).unwrap();
        assert_eq!(verdict(), UnderlayVerdict::Unreachable);
        cluster.hosts[0].netd().probe_underlay(address("192.0.2.9"), OPEN_PORT).unwrap_err();
    });
}

#[test]
fn underlay_probe_tells_a_firewall_from_wrong_checksums() {
    for refusal in ["drop", "reject with icmpx admin-prohibited"] {
        in_cluster_of(2, 1500, |cluster| {
            apply(cluster, 1, &[]);
            let other = &cluster.hosts[1];
            let verdict = || cluster.hosts[0].netd().probe_underlay(other.address.into(), OPEN_PORT).unwrap();
            other.run("nft", "add table inet fw");
            other.run("nft", "add chain inet fw input { type filter hook input priority 0 ; }");
            other.run("nft", "add rule inet fw input ip protocol icmp accept");
            other.run("nft", &format!("add rule inet fw input udp dport {TUNNEL_PORT} accept"));
            other.run("nft", &format!("add rule inet fw input tcp dport {OPEN_PORT} accept"));
            other.run("nft", &format!("add rule inet fw input {refusal}"));
            assert_eq!(verdict(), UnderlayVerdict::Carries { mtu: 1450 }, "{refusal}");

            cluster.lan.run(|| ip("link set port2 mtu 1400")).unwrap();
            assert_eq!(verdict(), UnderlayVerdict::TooSmall { mtu: 1450, fits: 1350, overhead: 50 });
            cluster.lan.run(|| ip("link set port2 mtu 1500")).unwrap();

            other.run("nft", "insert rule inet fw input iifname \"orx-*\" meta l4proto { tcp, udp } drop");
            assert_eq!(verdict(), UnderlayVerdict::Checksums);
        });
    }
}

#[test]
fn checksum_offload_is_disabled_for_all_tunnels_on_request() {
    in_cluster_of(2, 1500, |cluster| {
        apply(cluster, 1, &[]);
        let host = &cluster.hosts[0];
        let computed_by_card = || {
            let links = host.run("ip", "-br link show type vxlan");
            let names = links.lines().filter_map(|line| line.split_whitespace().next());
            let features = names.map(|name| host.run("ethtool", &format!("-k {name}")));
            let computed = features.map(|all| all.contains("tx-checksum-ip-generic: on"));
            computed.collect::<Vec<_>>()
        };
        assert_eq!(computed_by_card(), [true]);
        let mut wanted = desired(cluster, 0, 2, &[]);
        wanted.underlay.iter_mut().for_each(|underlay| underlay.own_checksums = true);
        host.apply(&wanted);
        assert_eq!(computed_by_card(), [false]);
        host.apply(&desired(cluster, 0, 3, &[]));
        assert_eq!(computed_by_card(), [true]);
    });
}

/// The container of host 1 has port 81 published. Its port 82 is for the proxies of other nodes, and port 83 for its own network.
fn guarded(cluster: &Cluster, n: usize, version: u64) -> DesiredCluster {
    let opening = |protocol, port, is_public| Opening { address: nth(1), protocol, port, is_public };
    let all = [opening(Protocol::Tcp, 81, true), opening(Protocol::Udp, 81, true), opening(Protocol::Tcp, 82, false)];
    let openings = all.into_iter().filter(|_| n == 1).collect();
    DesiredCluster { openings: Some(openings), ..desired(cluster, n, version, &[(1, 1)]) }
}

#[test]
fn host_forwards_only_its_published_ports_into_the_mesh() {
    in_cluster(|cluster| {
        // Without openings, the container's host admits everything, as one of 0.4.0 does.
        let _containers = stage(cluster, &[1], &[(1, 1)]);
        let door = &cluster.hosts[0];
        door.netd().ensure_network(&network("b", 2)).unwrap();
        let stranger = door.container(&sandbox("stranger", &[("b", inside(2, 2))], &[]));
        ip(&format!("route add 10.1.0.0/24 via {}", door.address));

        for (from, client) in [(&stranger.namespace, inside(2, 2)), (&cluster.lan, CLIENT)] {
            assert_seen(from, at(door.address, 8081), client);
            assert_unreachable(from, at(nth(1), 81));
        }
    });
}

#[test]
fn host_admits_connections_from_the_mesh_only_to_its_openings() {
    in_cluster(|cluster| {
        let containers = stage(cluster, &[1], &[(1, 1)]);
        containers[0].serve(82);
        containers[0].serve(83);
        for (n, host) in cluster.hosts.iter().enumerate() {
            host.apply(&guarded(cluster, n, 2));
        }
        cluster.hosts[1].kill_agent();
        cluster.hosts[1].start_agent();

        let door = &cluster.hosts[0];
        assert_seen(&cluster.lan, at(door.address, 8081), CLIENT);
        assert_eq!(seen_by_udp(&cluster.lan, at(door.address, 8081), ANSWER_TIMEOUT).unwrap(), CLIENT);
        seen(&door.namespace, at(nth(1), 82)).unwrap();
        assert_unreachable(&door.namespace, at(nth(1), 83));

        // A client that the other host forwards does not pass for that host.
        door.run("nft", "add table ip other");
        door.run("nft", "add chain ip other early { type nat hook prerouting priority -110 ; }");
        door.run("nft", &format!("add rule ip other early tcp dport 9001 dnat to {}:81", nth(1)));
        door.run("nft", &format!("add rule ip other early tcp dport 9002 dnat to {}:82", nth(1)));
        assert_seen(&cluster.lan, at(door.address, 9001), CLIENT);
        assert_unreachable(&cluster.lan, at(door.address, 9002));

        let mut changed = guarded(cluster, 1, 3);
        cluster.hosts[1].apply(&changed);
        let moved = Opening { address: nth(1), protocol: Protocol::Tcp, port: 83, is_public: false };
        changed.openings = Some([moved].into_iter().collect());
        cluster.hosts[1].apply(&changed);
        seen(&door.namespace, at(nth(1), 83)).unwrap();
        assert_unreachable(&door.namespace, at(nth(1), 82));
    });
}
