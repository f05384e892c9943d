//! The difference of two desired states with the same nodes, tunnels and ports: containers and services that come and go. Pure.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use orch_shared_set::SharedSet;
use serde::{Deserialize, Serialize};

use crate::fabric::cluster::{
    Backend, DesiredCluster, Mesh, MeshBackend, MeshPort, Opening, Overlay, RemoteEndpoint, Service,
};

/// The part of a list between its unchanged start and its unchanged end.
#[derive(Debug, Serialize, Deserialize)]
struct Splice<T> {
    start: usize,
    removed: Vec<T>,
    added: Vec<T>,
}

impl<T: Clone + Eq> Splice<T> {
    fn between(before: &[T], after: &[T]) -> Self {
        let start = before.iter().zip(after).take_while(|(one, other)| one == other).count();
        let (before, after) = (&before[start..], &after[start..]);
        let end = before.iter().rev().zip(after.iter().rev()).take_while(|(one, other)| one == other).count();
        Self { start, removed: before[..before.len() - end].to_vec(), added: after[..after.len() - end].to_vec() }
    }

    fn apply(self, list: &mut Vec<T>) -> Option<()> {
        let fits = list.get(self.start..)?.starts_with(&self.removed);
        fits.then(|| drop(list.splice(self.start..self.start + self.removed.len(), self.added)))
    }

    fn items(&self) -> impl Iterator<Item = &T> {
        self.removed.iter().chain(&self.added)
    }
}

/// The items that a set loses and gains.
#[derive(Debug, Serialize, Deserialize)]
struct SetEdit<T>([Vec<T>; 2]);

impl<T: Copy + Ord> SetEdit<T> {
    fn between(before: &SharedSet<T>, after: &SharedSet<T>) -> Self {
        let change = before.change_to(after);
        Self([change.removed, change.added].map(|all| all.into_iter().copied().collect()))
    }

    fn apply(self, set: &mut SharedSet<T>) {
        let [removed, added] = self.0;
        removed.iter().for_each(|it| _ = set.remove(it));
        set.extend(added);
    }

    fn items(&self) -> impl Iterator<Item = &T> {
        self.0.iter().flatten()
    }
}

/// See the module. The numbers are positions in the lists of [`DesiredCluster`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ContainerChange {
    version: u64,
    /// The containers of overlay networks.
    remotes: Vec<(usize, SetEdit<RemoteEndpoint>)>,
    /// `None` = only their backends differ.
    services: Option<Splice<Arc<Service>>>,
    service_backends: Vec<(usize, Splice<Backend>)>,
    port_backends: Vec<(usize, Splice<MeshBackend>)>,
    containers: Option<SetEdit<(Ipv4Addr, IpAddr)>>,
    openings: Option<SetEdit<Opening>>,
}

/// The changes of the items of two lists; `None` = their `settings` differ.
fn changes<'l, T: Eq, S: Eq, C>(
    [before, after]: [&'l [T]; 2],
    settings: impl Fn(&'l T) -> S,
    change: impl Fn(&T, &T) -> C,
) -> Option<Vec<(usize, C)>> {
    let changed = before.iter().zip(after).enumerate().filter(|(_, (one, other))| one != other);
    let change = |(place, (one, other))| (settings(one) == settings(other)).then(|| (place, change(one, other)));
    (before.len() == after.len()).then(|| changed.map(change).collect())?
}

impl ContainerChange {
    /// `None` = more than that differs.
    pub(crate) fn between(before: &DesiredCluster, after: &DesiredCluster) -> Option<Self> {
        // The patterns name every field, so a new one cannot be forgotten here.
        let DesiredCluster { version, underlay, peers, overlays, services, mesh, openings, encryption } = after;
        if (underlay, peers, encryption) != (&before.underlay, &before.peers, &before.encryption) {
            return None;
        }
        let remotes = changes(
            [&before.overlays, overlays],
            |Overlay { network, vni, underlay_mtu, changes_mtu, remote: _ }| (network, vni, underlay_mtu, changes_mtu),
            |one, other| SetEdit::between(&one.remote, &other.remote),
        )?;
        let mut change = Self { version: *version, remotes, ..Self::default() };
        let backends = changes(
            [&before.services, services],
            |it| {
                let Service { vip, networks, backends: _ } = &**it;
                (vip, networks)
            },
            |one, other| Splice::between(&one.backends, &other.backends),
        );
        match backends {
            Some(backends) => change.service_backends = backends,
            None => change.services = Some(Splice::between(&before.services, services)),
        }
        match (&before.mesh, mesh) {
            (None, None) => {}
            (Some(before), Some(Mesh { vni, ports, containers })) if before.vni == *vni => {
                change.containers = Some(SetEdit::between(&before.containers, containers));
                change.port_backends = changes(
                    [&before.ports, ports],
                    |it| {
                        let MeshPort { protocol, host_ip, port, is_internal, subnets, backends: _ } = &**it;
                        (protocol, host_ip, port, is_internal, subnets)
                    },
                    |one, other| Splice::between(&one.backends, &other.backends),
                )?;
            }
            _ => return None,
        }
        match (&before.openings, openings) {
            (None, None) => {}
            (Some(before), Some(after)) => change.openings = Some(SetEdit::between(before, after)),
            _ => return None,
        }
        Some(change)
    }

    /// The openings that it removes, and those that it adds.
    pub(crate) fn openings(&self) -> [&[Opening]; 2] {
        match &self.openings {
            Some(SetEdit([removed, added])) => [removed, added],
            None => [&[], &[]],
        }
    }

    /// The containers whose addresses leave the other nodes, and those that it adds there. `after` is the state after it.
    pub(crate) fn remotes(&self, after: &DesiredCluster) -> [Vec<&RemoteEndpoint>; 2] {
        let (mut gone, mut arrived) = (Vec::new(), Vec::new());
        for (place, SetEdit([removed, added])) in &self.remotes {
            // A container that moves keeps its addresses.
            let is_gone = |former: &&RemoteEndpoint| {
                let by_address = |other: &RemoteEndpoint| (other.ipv4, other.ipv6).cmp(&(former.ipv4, former.ipv6));
                after.overlays[*place].remote.range(by_address).next().is_none()
            };
            gone.extend(removed.iter().filter(is_gone));
            arrived.extend(added);
        }
        [gone, arrived]
    }

    /// The state after it; `None` = it was made from another one.
    pub(crate) fn apply(self, mut state: DesiredCluster) -> Option<DesiredCluster> {
        for (place, edit) in self.remotes {
            edit.apply(&mut state.overlays.get_mut(place)?.remote);
        }
        if let Some(splice) = self.services {
            splice.apply(&mut state.services)?;
        }
        for (place, splice) in self.service_backends {
            splice.apply(&mut Arc::make_mut(state.services.get_mut(place)?).backends)?;
        }
        for (place, splice) in self.port_backends {
            splice.apply(&mut Arc::make_mut(state.mesh.as_mut()?.ports.get_mut(place)?).backends)?;
        }
        if let Some(edit) = self.containers {
            edit.apply(&mut state.mesh.as_mut()?.containers);
        }
        if let Some(edit) = self.openings {
            edit.apply(state.openings.as_mut()?);
        }
        Some(DesiredCluster { version: self.version, ..state })
    }

    /// The states before and after it, with nothing but what the mesh has of the changed containers. Ports share the route to a container, so
    /// an unchanged port may be among that. `None` = the mesh is unchanged.
    pub(crate) fn mesh_parts(&self, before: &DesiredCluster, after: &DesiredCluster) -> Option<[DesiredCluster; 2]> {
        let backends = self.port_backends.iter().flat_map(|(_, it)| it.items()).map(|it| it.address);
        let changed =
            BTreeSet::from_iter(self.containers.iter().flat_map(SetEdit::items).map(|it| it.0).chain(backends));
        let (former, mesh) = before.mesh.as_ref().zip(after.mesh.as_ref()).filter(|_| !changed.is_empty())?;
        let has_one = |port: &MeshPort| port.backends.iter().any(|it| changed.contains(&it.address));
        let ports = former.ports.iter().cloned().zip(mesh.ports.iter().cloned());
        let (former_ports, ports) = ports.filter(|(one, other)| one != other || has_one(one)).unzip();
        Some([(former, former_ports), (mesh, ports)].map(|(mesh, ports)| {
            let containers =
                changed.iter().flat_map(|address| mesh.containers.range(|it| it.0.cmp(address))).copied().collect();
            let mesh = Some(Mesh { vni: mesh.vni, ports, containers });
            DesiredCluster { underlay: after.underlay, mesh, ..DesiredCluster::default() }
        }))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::fabric::cluster::Underlay;
    use crate::fabric::mesh;
    use crate::model::config::Protocol;

    /// From the last bytes of each container's address and node, and the number of its list.
    fn cluster(all: &[(u8, u8, u8)]) -> DesiredCluster {
        let node = |last| IpAddr::from([192, 0, 2, last]);
        let opening = |(address, _)| Opening { address, protocol: crate::Protocol::Tcp, port: 80, is_public: true };
        let of = |list| all.iter().filter(move |it| it.2 == list).map(|it| (Ipv4Addr::new(10, 0, 0, it.0), node(it.1)));
        let service = |list| Service {
            vip: [10, 0, 1, list].into(),
            networks: Vec::new(),
            backends: of(list).map(|it| Backend { address: it.0.into(), weight: 1 }).collect(),
        };
        let port = |list| MeshPort {
            protocol: Protocol::Tcp,
            host_ip: None,
            subnets: Vec::new(),
            is_internal: false,
            port: u16::from(list),
            backends: of(list)
                .map(|it| MeshBackend { address: it.0, target: 80, weight: 1, node: Some(it.1) })
                .collect(),
        };
        let remote = of(0).map(|it| RemoteEndpoint::new(it.0, it.1)).collect();
        DesiredCluster {
            version: all.len() as u64,
            underlay: Some(Underlay { address: node(0), port: 1, own_checksums: false, translated: None }),
            peers: vec![node(1), node(2)],
            overlays: vec![Overlay { network: "net".into(), vni: 1, underlay_mtu: 0, changes_mtu: true, remote }],
            services: (0..3).map(service).filter(|it| !it.backends.is_empty()).map(Arc::new).collect(),
            mesh: Some(Mesh { vni: 2, ports: (0..3).map(port).map(Arc::new).collect(), containers: of(3).collect() }),
            openings: Some(of(1).map(opening).collect()),
            encryption: None,
        }
    }

    fn difference<T: Ord + Clone>([before, after]: [BTreeSet<T>; 2]) -> [BTreeSet<T>; 2] {
        [&before - &after, &after - &before]
    }

    proptest! {
        #[test]
        fn change_leads_to_the_later_state_and_has_all_that_differs_in_the_mesh(all in vec(((0..6u8, 0..4u8, 0..4u8), 0..9u8), 0..14)) {
            let states = [0, 1].map(|left_out| cluster(&Vec::from_iter(all.iter().filter(|it| it.1 != left_out).map(|it| it.0))));
            let [before, after] = &states;
            let change = ContainerChange::between(before, after).unwrap();
            let numbers = mesh::assign_numbers(&after.peers, &[].into());
            let differences = |states: &[DesiredCluster; 2]| (
                difference(states.each_ref().map(|it| mesh::container_routes(it, None, &numbers, "mesh"))),
                difference(states.each_ref().map(|it| mesh::port_elements(it, &numbers, |_| true))),
            );
            prop_assert_eq!(differences(&change.mesh_parts(before, after).unwrap_or_default()), differences(&states));
            let remotes = states.each_ref().map(|state| BTreeSet::from_iter(state.overlays[0].remote.iter().map(|remote| remote.ipv4)));
            let [gone, arrived] = change.remotes(after).map(|all| BTreeSet::from_iter(all.iter().map(|remote| remote.ipv4)));
            prop_assert_eq!(&(&(&remotes[0] | &arrived) - &gone), &remotes[1]);
            prop_assert_eq!(&change.apply(before.clone()).unwrap(), after);
        }
    }
}
