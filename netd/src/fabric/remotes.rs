//! The entries of tunnels for containers on other nodes. A plan needs only those that may differ between two desired states. Pure.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::address::Mac;
use crate::cluster::{DesiredCluster, RemoteEndpoint};
use crate::config::NetworkId;
use crate::tunnel::TunnelSetup;

/// The containers whose entries a plan compares.
pub(super) enum Remotes {
    All,
    /// Those with one of these MACs or addresses. Several endpoints may share an entry, so an unchanged one may decide it.
    Changed(BTreeSet<Mac>, BTreeSet<IpAddr>),
}

impl Remotes {
    /// For two desired states with the same tunnels. It finds the fewest if their lists are sorted.
    pub(super) fn between(before: &DesiredCluster, after: &DesiredCluster) -> Self {
        let [networks_before, networks] = [before, after].map(|it| it.overlays.iter().map(|overlay| &overlay.network));
        if before.encryption != after.encryption || !networks_before.eq(networks) {
            return Self::All;
        }
        let mut changed: Vec<&RemoteEndpoint> = Vec::new();
        for (before, after) in before.overlays.iter().zip(&after.overlays) {
            let mut former = before.remote.iter().peekable();
            for remote in &after.remote {
                changed.extend(std::iter::from_fn(|| former.next_if(|it| *it != remote && *it < remote)));
                changed.extend(former.next_if_eq(&remote).is_none().then_some(remote));
            }
            changed.extend(former);
        }
        Self::Changed(
            changed.iter().filter_map(|it| it.mac()).collect(),
            changed.iter().flat_map(|it| it.addresses()).collect(),
        )
    }

    fn has(&self, remote: &RemoteEndpoint) -> bool {
        let Self::Changed(macs, addresses) = self else { return true };
        !macs.is_empty()
            && (remote.mac().is_some_and(|mac| macs.contains(&mac))
                || remote.addresses().any(|it| addresses.contains(&it)))
    }

    /// Adds their entries to the tunnels of a setup.
    pub(super) fn add(
        &self,
        mut setup: TunnelSetup,
        desired: &DesiredCluster,
        tunnel_of: impl Fn(&NetworkId) -> String,
    ) -> TunnelSetup {
        let mut entries = TunnelSetup::default();
        for overlay in &desired.overlays {
            let name = tunnel_of(&overlay.network);
            let Some(bridge) = setup.tunnels.get(&name).and_then(|tunnel| tunnel.bridge.as_ref()) else { continue };
            for remote in overlay.remote.iter().filter(|remote| self.has(remote)) {
                let Some(mac) = remote.mac() else { continue };
                entries.fdb.insert((name.clone(), mac), remote.node);
                setup.neighbours.extend(remote.addresses().map(|address| ((bridge.clone(), address), mac)));
            }
        }
        desired.encryption.iter().for_each(|encryption| encryption.divert(&mut entries));
        setup.fdb.extend(entries.fdb);
        setup
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::cluster::Overlay;
    use crate::tunnel::{self, Tunnel};

    /// From the last bytes of each container's address, MAC and node.
    fn cluster(remote: impl IntoIterator<Item = (u8, u8, u8)>) -> DesiredCluster {
        let endpoint = |(address, mac, node)| RemoteEndpoint {
            mac: Some(Mac([2, 0, 0, 0, 0, mac])),
            ..RemoteEndpoint::new([10, 0, 0, address].into(), [192, 0, 2, node].into())
        };
        let overlay = Overlay {
            network: "net".into(),
            vni: 1,
            underlay_mtu: 0,
            remote: remote.into_iter().map(endpoint).collect(),
        };
        DesiredCluster { overlays: vec![overlay], ..DesiredCluster::default() }
    }

    fn setup(remotes: &Remotes, desired: &DesiredCluster) -> TunnelSetup {
        let tunnel = Tunnel {
            vni: 1,
            local: [192, 0, 2, 9].into(),
            port: 1,
            mtu: 1450,
            bridge: Some("br".into()),
            mac: None,
            up: true,
        };
        let setup = TunnelSetup { tunnels: [("net".to_owned(), tunnel)].into(), ..TunnelSetup::default() };
        remotes.add(setup, desired, |network| network.0.clone())
    }

    #[test]
    fn one_more_container_is_one_entry() {
        let all = (0..200).map(|it| (it, it, 1));
        let (before, after) = (cluster(all.clone().filter(|it| it.0 != 70)), cluster(all));
        assert_eq!(setup(&Remotes::between(&before, &after), &after).fdb.len(), 1);
    }

    proptest! {
        #[test]
        fn changed_containers_give_the_plan_of_all(all in prop::collection::vec(((0..8u8, 0..8u8, 0..3u8), 0..8u8), 0..12)) {
            let [before, after] = [0, 1].map(|left_out| cluster(all.iter().filter(|it| it.1 != left_out).map(|it| it.0)));
            let plan = |remotes| tunnel::plan(&setup(&remotes, &after), &setup(&remotes, &before));
            prop_assert_eq!(plan(Remotes::between(&before, &after)), plan(Remotes::All));
        }
    }
}
