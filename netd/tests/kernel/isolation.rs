//! Which connections work, and which source address they have.

use std::net::SocketAddr;

use orch_netd::{EndpointConfig, NetworkConfig, PortRequest};

use crate::world::*;

fn at(address: &str, port: u16) -> SocketAddr {
    format!("{address}:{port}").parse().unwrap()
}

#[test]
fn nineteen_connection_paths_work_with_br_netfilter_on_and_off() {
    with_and_without_br_netfilter(|world| {
        let netd = world.open();
        for config in [network("a", 1), network("b", 2), NetworkConfig { internal: true, ..network("shut", 3) }] {
            netd.ensure_network(&config).unwrap();
        }
        let loopback = PortRequest::tcp(8081, 80).on(address("127.0.0.1"));
        let web = Container::new(
            &netd,
            &sandbox("web", &[("a", [10, 1, 0, 2].into())], &[PortRequest::tcp(8080, 80), loopback]),
        );
        let friend = Container::new(&netd, &sandbox("friend", &[("a", [10, 1, 0, 3].into())], &[]));
        let other = Container::new(&netd, &sandbox("other", &[("b", [10, 2, 0, 2].into())], &[]));
        let shut =
            Container::new(&netd, &sandbox("shut", &[("shut", [10, 3, 0, 2].into())], &[PortRequest::tcp(8082, 80)]));
        for container in [&web, &friend, &other, &shut] {
            container.serve(80);
            container.serve(81);
        }
        serve(&world.lan, 80);
        serve(&world.host, 9000);
        let host = HOST.to_string();

        // 1. A LAN neighbour reaches a published port with its own address.
        assert_seen(&world.lan, at(&host, 8080), NEIGHBOUR);
        // 2, 3. It cannot reach a container's address, whether the port is published or not.
        assert_unreachable(&world.lan, at("10.1.0.2", 80));
        assert_unreachable(&world.lan, at("10.1.0.2", 81));
        // 4, 5. The host reaches it through loopback and through its own address.
        seen(&world.host, at("127.0.0.1", 8080)).unwrap();
        seen(&world.host, at(&host, 8080)).unwrap();
        // 6, 7. A port published on loopback is reachable from the host only.
        seen(&world.host, at("127.0.0.1", 8081)).unwrap();
        assert_unreachable(&world.lan, at(&host, 8081));
        world.lan_ip("rule add to 127.0.0.0/8 lookup 7 pref 0");
        world.lan_ip("rule add pref 1 lookup local");
        world.lan_ip("rule del pref 0 lookup local");
        assert_unreachable(&world.lan, at("127.0.0.1", 8081));
        // 8. A container reaches itself through a published port.
        seen(&web.namespace, at(&host, 8080)).unwrap();
        // 9, 10. So does another container of its network, by the host's address and by the gateway's.
        seen(&friend.namespace, at(&host, 8080)).unwrap();
        seen(&friend.namespace, at("10.1.0.1", 8080)).unwrap();
        // 11. So does a container of another network, with its own address.
        assert_seen(&other.namespace, at(&host, 8080), address("10.2.0.2"));
        // 12. Containers of one network reach each other with their own addresses.
        assert_seen(&friend.namespace, at("10.1.0.2", 80), address("10.1.0.3"));
        assert_eq!(seen_by_udp(&friend.namespace, at("10.1.0.2", 80), ANSWER_TIMEOUT).unwrap(), address("10.1.0.3"));
        // 13. Containers of different networks do not.
        assert_unreachable(&other.namespace, at("10.1.0.2", 80));
        // 14. Outgoing connections have the host's address.
        assert_seen(&web.namespace, at(&NEIGHBOUR.to_string(), 80), HOST);
        // 15 to 18. An internal network has no outgoing traffic, not even to published ports, and no incoming.
        assert_unreachable(&shut.namespace, at(&NEIGHBOUR.to_string(), 80));
        shut.namespace.run(|| ip("route add default via 10.3.0.1")).unwrap();
        assert_unreachable(&shut.namespace, at(&NEIGHBOUR.to_string(), 80));
        assert_unreachable(&shut.namespace, at(&host, 8080));
        assert_unreachable(&shut.namespace, at("10.1.0.2", 80));
        assert_unreachable(&web.namespace, at("10.3.0.2", 80));
        assert_eq!(shut.sandbox.ports, [], "it has no way in");
        // 19. The host reaches an internal container.
        assert_seen(&world.host, at("10.3.0.2", 80), address("10.3.0.1"));

        // In addition: the host's own services at the gateway's address stay reachable, from containers and from the host.
        seen(&web.namespace, at("10.1.0.1", 9000)).unwrap();
        seen(&world.host, at("10.1.0.1", 9000)).unwrap();
    });
}

#[test]
fn containers_without_icc_reach_only_each_others_published_ports() {
    in_world(|world| {
        let netd = world.open();
        netd.ensure_network(&NetworkConfig { icc: false, ..network("a", 1) }).unwrap();
        let web = Container::new(&netd, &sandbox("web", &[("a", [10, 1, 0, 2].into())], &[PortRequest::tcp(8080, 80)]));
        let friend = Container::new(&netd, &sandbox("friend", &[("a", [10, 1, 0, 3].into())], &[]));
        web.serve(80);
        serve(&world.lan, 80);
        std::fs::write("/proc/sys/net/bridge/bridge-nf-call-iptables", "0").unwrap();
        assert_unreachable(&friend.namespace, at("10.1.0.2", 80));
        // Nor through the gateway.
        friend.namespace.run(|| ip("route add 10.1.0.2/32 via 10.1.0.1")).unwrap();
        assert_unreachable(&friend.namespace, at("10.1.0.2", 80));
        seen(&friend.namespace, at(&HOST.to_string(), 8080)).unwrap();
        seen(&web.namespace, at(&HOST.to_string(), 8080)).unwrap();
        assert_seen(&friend.namespace, at(&NEIGHBOUR.to_string(), 80), HOST);
    });
}

#[test]
fn published_port_answers_clients_on_the_other_networks_of_its_container() {
    with_and_without_br_netfilter(|world| {
        let netd = world.open();
        for config in [network("a", 1), network("b", 2), network("c", 3)] {
            netd.ensure_network(&config).unwrap();
        }
        let both = [("a", [10, 1, 0, 2].into()), ("b", [10, 2, 0, 2].into())];
        let web = Container::new(&netd, &sandbox("web", &both, &[PortRequest::tcp(8080, 80)]));
        let friend = Container::new(&netd, &sandbox("friend", &[("b", [10, 2, 0, 3].into())], &[]));
        let other = Container::new(&netd, &sandbox("other", &[("c", [10, 3, 0, 3].into())], &[]));
        web.serve(80);
        let port = at(&HOST.to_string(), 8080);

        seen(&friend.namespace, port).unwrap();
        seen(&web.namespace, at("10.2.0.1", 8080)).unwrap();
        assert_seen(&other.namespace, port, address("10.3.0.3"));

        netd.connect(&web.id(), &EndpointConfig::new("c", [10, 3, 0, 2].into())).unwrap();
        seen(&other.namespace, port).unwrap();
        netd.disconnect(&web.id(), &"c".into()).unwrap();
        assert_seen(&other.namespace, port, address("10.3.0.3"));
    });
}

#[test]
fn ports_of_the_ingress_are_closed_to_internal_networks_also_for_the_next_agent() {
    in_world(|world| {
        let netd = world.open();
        netd.ensure_network(&NetworkConfig { internal: true, ..network("early", 1) }).unwrap();
        netd.set_proxy_ports(&[80].into()).unwrap();
        netd.ensure_network(&NetworkConfig { internal: true, ..network("late", 2) }).unwrap();
        netd.ensure_network(&network("open", 3)).unwrap();
        let [early, late, open] = [("early", 1), ("late", 2), ("open", 3)]
            .map(|(name, n)| Container::new(&netd, &sandbox(name, &[(name, [10, n, 0, 2].into())], &[])));
        serve(&world.host, 80);
        serve(&world.host, 9000);
        let check = || {
            seen(&early.namespace, at("10.1.0.1", 80)).unwrap_err();
            seen(&late.namespace, at("10.2.0.1", 80)).unwrap_err();
            seen(&late.namespace, at("10.2.0.1", 9000)).unwrap();
            seen(&open.namespace, at("10.3.0.1", 80)).unwrap();
        };
        check();

        drop(netd);
        let netd = world.open();
        check();

        netd.set_proxy_ports(&[].into()).unwrap();
        seen(&early.namespace, at("10.1.0.1", 80)).unwrap();
    });
}
