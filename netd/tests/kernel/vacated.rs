//! Calls to the address of a sandbox that is gone.

use std::io::{ErrorKind, Write};
use std::net::{Ipv6Addr, SocketAddr, UdpSocket};

use orch_netd::SandboxConfig;

use crate::world::*;

/// A sandbox on the network `a`, with both families.
fn member(id: &str, n: u8, subnet6: Ipv6Addr) -> SandboxConfig {
    let mut config = sandbox(id, &[("a", [10, 1, 0, n].into())], &[]);
    config.endpoints[0].ipv6 = Some(Ipv6Addr::from(subnet6.to_bits() | u128::from(n)));
    config
}

#[test]
fn calls_to_a_removed_sandbox_are_refused_until_its_address_is_used_again() {
    with_and_without_br_netfilter(|world| {
        let mut netd = world.open();
        let config = dual_network("a", 1);
        let std::net::IpAddr::V6(subnet6) = config.subnet6.unwrap().first() else { unreachable!() };
        netd.ensure_network(&config).unwrap();
        let caller = Container::new(&netd, &member("caller", 2, subnet6));
        let replica = |id: &str| member(id, 3, subnet6);
        let targets = [address("10.1.0.3"), replica("").endpoints[0].ipv6.unwrap().into()];
        let targets = targets.map(|target| SocketAddr::new(target, 80));

        for (id, restarts) in [("first", false), ("second", true), ("third", false)] {
            let server = Container::new(&netd, &replica(id));
            server.serve(80);
            let calls = [&caller.namespace, &world.host].into_iter().flat_map(|from| targets.map(|to| (from, to)));
            for (from, to) in calls.clone() {
                seen(from, to).unwrap_or_else(|error| panic!("{id} at {to}: {error}"));
            }
            let mut open = connect(&caller.namespace, targets[0], ANSWER_TIMEOUT).unwrap();
            line(&mut open).unwrap();

            netd.remove_sandboxes(&[server.id()]).unwrap();
            for (from, to) in calls {
                assert_eq!(seen(from, to).unwrap_err().kind(), ErrorKind::ConnectionRefused, "{id} at {to}");
            }
            let socket = caller.namespace.run(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
            socket.connect(targets[0]).unwrap();
            let by_udp = ask_by_udp(&socket, targets[0], ANSWER_TIMEOUT);
            assert_eq!(by_udp.unwrap_err().kind(), ErrorKind::ConnectionRefused);
            open.write_all(b"hello\n").unwrap();
            assert_eq!(line(&mut open).unwrap_err().kind(), ErrorKind::ConnectionReset);
            if restarts {
                drop(netd);
                netd = world.open();
            }
        }

        assert!(nft("list ruleset").contains("10.1.0.3"));
        netd.remove_sandboxes(&[caller.id()]).unwrap();
        assert!(!nft("list ruleset").contains("10.1.0.3"), "an empty network has no callers");
    });
}
