//! An assignment in parts: what only one node gets, and tables that nodes share.
//!
//! The lists that grow with the cluster are sets of rows, so a manager derives them once for all nodes, and a change is a few rows.

use std::collections::BTreeMap;
use std::mem::take;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    Assignment, Backend, IngressAssignment, KeyedChain, MeshPeer, MeshPortAssignment, NetworkName, NodeId, NodeKeys,
    RemoteEndpoint, RouteAssignment, RouteBackend, ServiceAssignment, SharedSet,
};

/// What a table is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Topic {
    /// The addresses and keys of all nodes.
    Nodes,
    /// The ports that every node publishes.
    Ports,
    /// The routes that every node serves.
    Ingress,
    /// One network. Only its nodes get it.
    Network(NetworkName),
}

/// The rows of a topic. Their order is that of the lists in an assignment.
pub type Table = SharedSet<Row>;

/// One item of a list in an assignment. A list within the item is empty: it has rows of its own, whose variants come later.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Row {
    /// A node with an address.
    Node(MeshPeer),
    /// The keys of a node.
    Keys(NodeId, NodeKeys),
    /// A node runs WireGuard in user space.
    UserSpace,
    /// A node of the network.
    Member(NodeId),
    /// The smallest MTU of the network's nodes.
    Mtu(u32),
    /// A container on the network.
    Endpoint(RemoteEndpoint),
    /// A name on the network, or one of its addresses.
    Name(String, Option<IpAddr>),
    /// A service on the network.
    Service(Box<ServiceAssignment>),
    /// A published port.
    Port(Box<MeshPortAssignment>),
    /// A backend of a stack's service or of its ports, with the slot and the creation number of its task.
    Backend(String, String, (u32, u64), Backend),
    /// The settings of the ingress.
    Ingress(Box<IngressAssignment>),
    /// Its version, which changes more often.
    IngressVersion(u64),
    /// A route.
    Route(RouteKey, Box<RouteAssignment>),
    /// A container behind a route.
    RouteBackend(RouteKey, Box<RouteBackend>),
    /// A container of a route's login service.
    LoginBackend(RouteKey, Box<RouteBackend>),
    /// One of [`IngressAssignment::containers`].
    Container(Backend),
    /// One of [`IngressAssignment::hosts`].
    Host(Backend),
    /// The certificate of a host name.
    Certificate(String, KeyedChain),
}

/// A stack, and the position of a route among those of that stack.
pub type RouteKey = (String, usize);

/// The assignment of one node, in parts.
#[derive(Debug, Clone, Default)]
pub struct Parts {
    /// See [`Assignment::version`].
    pub version: u64,
    /// See [`Assignment::endpoints_version`].
    pub endpoints_version: u64,
    /// The node's address. A node with the same address is no peer: it is this one, or this host before it was reinstalled.
    pub address: Option<IpAddr>,
    /// The assignment without its versions, and without what the tables have.
    pub own: Assignment,
    /// The tables that concern the node, unless they are empty.
    pub tables: BTreeMap<Topic, Arc<Table>>,
}

impl Parts {
    /// Whether nothing but the version has changed. It compares no rows: an unchanged table is the same allocation.
    pub fn repeats(&self, former: &Self) -> bool {
        let mut tables = self.tables.values().zip(former.tables.values());
        (self.endpoints_version, self.address) == (former.endpoints_version, former.address)
            && self.tables.len() == former.tables.len()
            && tables.all(|(table, former)| Arc::ptr_eq(table, former))
            && self.own == former.own
    }

    /// The rows of a topic.
    pub(super) fn table(&self, topic: &Topic) -> &Table {
        static EMPTY: Table = Table::new();
        self.tables.get(topic).map_or(&EMPTY, |table| table)
    }
}

/// The reverse of [`IngressAssignment::into_rows`].
pub(super) fn ingress<'r>(mut rows: impl Iterator<Item = &'r Row>) -> Option<IngressAssignment> {
    let Row::Ingress(settings) = rows.next()? else { return None };
    let mut ingress = (**settings).clone();
    let mut routes: BTreeMap<&RouteKey, RouteAssignment> = BTreeMap::new();
    for row in rows {
        match row {
            Row::IngressVersion(version) => ingress.version = *version,
            Row::Route(key, route) => _ = routes.insert(key, (**route).clone()),
            Row::RouteBackend(key, backend) => routes.get_mut(key)?.backends.push((**backend).clone()),
            Row::LoginBackend(key, backend) => routes.get_mut(key)?.login.as_mut()?.backends.push((**backend).clone()),
            Row::Container(backend) => ingress.containers.push(backend.clone()),
            Row::Host(backend) => ingress.hosts.push(backend.clone()),
            Row::Certificate(host, pair) => _ = ingress.certificates.insert(host.clone(), pair.clone()),
            _ => {}
        }
    }
    ingress.routes = routes.into_values().collect();
    Some(ingress)
}

impl IngressAssignment {
    /// The rows of [`Topic::Ingress`].
    pub fn into_rows(mut self) -> Vec<Row> {
        let mut rows = vec![Row::IngressVersion(take(&mut self.version))];
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for mut route in take(&mut self.routes) {
            let count = counts.entry(route.stack.clone()).or_default();
            let key = (route.stack.clone(), *count);
            *count += 1;
            let backends = take(&mut route.backends).into_iter();
            rows.extend(backends.map(|it| Row::RouteBackend(key.clone(), Box::new(it))));
            let logins = route.login.iter_mut().flat_map(|login| take(&mut login.backends));
            rows.extend(logins.map(|it| Row::LoginBackend(key.clone(), Box::new(it))));
            rows.push(Row::Route(key, Box::new(route)));
        }
        rows.extend(take(&mut self.containers).into_iter().map(Row::Container));
        rows.extend(take(&mut self.hosts).into_iter().map(Row::Host));
        rows.extend(take(&mut self.certificates).into_iter().map(|(host, pair)| Row::Certificate(host, pair)));
        rows.push(Row::Ingress(Box::new(self)));
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assignment::LoginAssignment;
    use crate::ingress::Route;

    #[test]
    fn ingress_is_the_same_after_it_was_rows() {
        let backend = |task: &str| RouteBackend {
            task: task.into(),
            container: task.to_owned(),
            address: ([10, 0, 0, 2], 80).into(),
            node: "n".into(),
            h2c: false,
            sleeps: false,
            https: false,
            is_on_host: false,
        };
        let route = |stack: &str, host: &str, task| RouteAssignment {
            route: Route { host: host.to_owned(), ..Route::default() },
            stack: stack.to_owned(),
            backends: vec![backend(task)],
            login: Some(LoginAssignment { backends: vec![backend("login")], ..LoginAssignment::default() }),
            ..RouteAssignment::default()
        };
        let container = |last: u8| Backend { address: [10, 0, 0, last].into(), node: "n".into(), ready: true };
        let pair = KeyedChain { chain: Arc::default(), key: Arc::default() };
        let ingress = IngressAssignment {
            version: 7,
            http_port: 80,
            routes: vec![route("a", "z.test", "1"), route("a", "y.test", "2"), route("b", "x.test", "3")],
            containers: vec![container(2), container(3)],
            hosts: vec![container(4)],
            certificates: [("z.test".to_owned(), pair)].into(),
            ..IngressAssignment::default()
        };
        let table = ingress.clone().into_rows().into_iter().collect();
        let parts = Parts { tables: [(Topic::Ingress, Arc::new(table))].into(), ..Parts::default() };
        assert_eq!(parts.whole().ingress, Some(Arc::new(ingress)));
    }
}
