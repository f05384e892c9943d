//! Sandboxes on a LAN of the host, by macvlan and ipvlan.

use std::net::{Ipv4Addr, SocketAddr};

use orch_netd::{
    DesiredNetworking, EndpointConfig, IpvlanFlag, IpvlanMode, Lan, LanLink, MacvlanMode, NetOp, Netd, NetworkConfig,
    PortRequest, SandboxConfig,
};

use crate::world::*;

const BRIDGE: LanLink = LanLink::Macvlan(MacvlanMode::Bridge);
/// Addresses of containers on the LAN.
const FIRST: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 50);
const SECOND: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 51);

fn at(address: Ipv4Addr, port: u16) -> SocketAddr {
    SocketAddr::new(address.into(), port)
}

fn on_lan(parent: &str, link: LanLink) -> NetworkConfig {
    NetworkConfig {
        subnet4: Some("198.51.100.0/24".parse().unwrap()),
        gateway4: Some(NEIGHBOUR),
        lan: Some(Lan { parent: parent.to_owned(), link }),
        ..network("lan", 1)
    }
}

fn nothing_to_do(netd: &Netd, config: &NetworkConfig, sandboxes: &[SandboxConfig]) {
    let desired = DesiredNetworking { networks: vec![config.clone()], sandboxes: sandboxes.to_vec() };
    let report = netd.sync(&desired).unwrap();
    assert!(report.done.is_empty() && report.failed.is_empty(), "{report:?}");
}

#[test]
fn containers_on_a_lan_are_reachable_from_it_and_from_each_other() {
    in_world(|world| {
        let netd = world.open();
        serve(&world.lan, 80);
        let config = on_lan("up0", BRIDGE);
        netd.ensure_network(&config).unwrap();
        let wanted = [
            sandbox("web", &[("lan", FIRST)], &[PortRequest::tcp(8080, 80)]),
            sandbox("client", &[("lan", SECOND)], &[]),
        ];
        // Another host had the address until now, and the neighbour has its MAC cached.
        world.lan_ip(&format!("neigh replace {FIRST} lladdr 02:00:00:00:00:99 dev lan0 nud reachable"));
        let (web, client) = (Container::new(&netd, &wanted[0]), Container::new(&netd, &wanted[1]));
        web.serve(80);
        assert_seen(&world.lan, at(FIRST, 80), NEIGHBOUR);
        assert_seen(&web.namespace, at(NEIGHBOUR, 80), FIRST);
        assert_seen(&client.namespace, at(FIRST, 80), SECOND);
        assert_eq!(web.sandbox.ports, [], "no port of the host leads to a LAN");
        nothing_to_do(&netd, &config, &wanted);
        // A new sandbox gets the same addresses at once, even while the old namespace is still open.
        for _ in 0..3 {
            netd.remove_sandboxes(&[web.id()]).unwrap();
            netd.create_sandbox(&wanted[0]).unwrap();
        }
        let web = Container::find(&netd, "web");
        netd.disconnect(&web.id(), &"lan".into()).unwrap();
        assert_unreachable(&world.lan, at(FIRST, 80));
        netd.connect(&web.id(), &EndpointConfig::new("lan", FIRST)).unwrap();
        web.serve(80);
        assert_seen(&world.lan, at(FIRST, 80), NEIGHBOUR);
    });
}

#[test]
fn lan_interfaces_survive_a_restart_and_return_with_their_parent() {
    in_world(|world| {
        world.host_ip("link add card0 type veth peer name card1");
        let config = NetworkConfig { gateway4: None, ..on_lan("card0", BRIDGE) };
        let wanted = [sandbox("web", &[("lan", FIRST)], &[])];
        let netd = world.open();
        netd.ensure_network(&config).unwrap();
        netd.create_sandbox(&wanted[0]).unwrap();
        drop(netd);
        let netd = world.open();
        nothing_to_do(&netd, &config, &wanted);
        world.host_ip("link del card0");
        nothing_to_do(&netd, &config, &wanted);
        world.host_ip("link add card0 type veth peer name card1");
        let desired = DesiredNetworking { networks: vec![config.clone()], sandboxes: wanted.to_vec() };
        assert_eq!(netd.sync(&desired).unwrap().done, [NetOp::RepairEndpoint("web".into(), "lan".into())]);
        let web = Container::find(&netd, "web");
        assert!(web.namespace.run(|| ip("-4 addr show eth0")).unwrap().contains(&FIRST.to_string()));
        nothing_to_do(&netd, &config, &wanted);
        world.host_ip("link del card0");
    });
}

#[test]
fn private_macvlan_isolates_containers_of_one_parent() {
    in_world(|world| {
        let netd = world.open();
        netd.ensure_network(&on_lan("up0", LanLink::Macvlan(MacvlanMode::Private))).unwrap();
        let web = Container::new(&netd, &sandbox("web", &[("lan", FIRST)], &[]));
        let client = Container::new(&netd, &sandbox("client", &[("lan", SECOND)], &[]));
        web.serve(80);
        assert_seen(&world.lan, at(FIRST, 80), NEIGHBOUR);
        assert_unreachable(&client.namespace, at(FIRST, 80));
    });
}

#[test]
fn missing_lan_parent_is_refused_with_a_list_of_interfaces() {
    in_world(|world| {
        let netd = world.open();
        for parent in ["nosuchcard0", "nosuchcard0.20"] {
            let refused = netd.ensure_network(&on_lan(parent, BRIDGE)).unwrap_err().to_string();
            assert!(refused.contains(&format!("`{parent}`")) && refused.contains("it has `up0`"), "{refused}");
        }
    });
}

#[test]
fn ipvlan_uses_the_parents_mac_or_is_refused_with_a_reason() {
    in_world(|world| {
        let netd = world.open();
        // With L3 the host routes, for a subnet to which the LAN has a route.
        world.lan_ip(&format!("route add 192.0.2.0/24 via {HOST}"));
        for mode in [IpvlanMode::L2, IpvlanMode::L3, IpvlanMode::L3s] {
            let mut config = on_lan("up0", LanLink::Ipvlan(mode, IpvlanFlag::Bridge));
            let mut own = FIRST;
            if mode != IpvlanMode::L2 {
                (config.subnet4, own) = (Some("192.0.2.0/24".parse().unwrap()), [192, 0, 2, 50].into());
                config.gateway4 = Some([192, 0, 2, 1].into());
            }
            netd.ensure_network(&config).unwrap();
            let wanted = sandbox("web", &[("lan", own)], &[]);
            match netd.create_sandbox(&wanted) {
                Err(error) if error.to_string().contains("kernel has no ipvlan") => {
                    assert_eq!(netd.sandboxes(), []);
                    return orch_test_needs::skip("a kernel with ipvlan");
                }
                made => drop(made.unwrap()),
            }
            let web = Container::find(&netd, "web");
            web.serve(80);
            assert_seen(&world.lan, at(own, 80), NEIGHBOUR);
            netd.remove_sandboxes(&[web.id()]).unwrap();
            netd.remove_networks(&["lan".into()]).unwrap();
        }
    });
}

#[test]
fn vlan_parent_is_created_and_removed_with_its_last_network() {
    in_world(|world| {
        let netd = world.open();
        let config = on_lan("up0.20", BRIDGE);
        if let Err(error) = netd.ensure_network(&config) {
            assert!(error.to_string().contains("create VLAN 20 on up0"), "{error}");
            return orch_test_needs::skip("a kernel with VLANs");
        }
        world.lan_ip("link add link lan0 name lan0.20 type vlan id 20");
        world.lan_ip("addr add 203.0.113.2/24 dev lan0.20");
        world.lan_ip("link set lan0.20 up");
        let other = NetworkConfig {
            id: "other".into(),
            subnet4: Some("203.0.113.0/24".parse().unwrap()),
            gateway4: None,
            ..config.clone()
        };
        netd.ensure_network(&other).unwrap();
        netd.remove_networks(&["lan".into()]).unwrap();
        assert_eq!(world.links(), ["up0.20"]);
        let web = Container::new(&netd, &sandbox("web", &[("other", [203, 0, 113, 50].into())], &[]));
        web.serve(80);
        assert_seen(&world.lan, at([203, 0, 113, 50].into(), 80), [203, 0, 113, 2]);
        netd.remove_sandboxes(&[web.id()]).unwrap();
        netd.remove_networks(&["other".into()]).unwrap();
        assert_eq!(world.links(), Vec::<String>::new());
    });
}
