//! Which connections are allowed. It follows from the manual's promises and from Docker, and knows nothing of orch's rules.

/// The side that opens a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Client {
    /// A container of any stack or copy, a `debug` shell beside it, or a step of a build.
    Container(WayOut),
    /// A program on a host.
    Host,
    /// A machine outside, even one that uses a host as its router.
    Outside,
}

/// What a container's own settings say about one destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WayOut {
    /// It has a network that leads out, and its `x-egress`, if any, lists the destination.
    Open,
    /// Only an `internal` network leads there, or none.
    Internal,
    /// Its `x-egress` does not list the destination.
    Unlisted,
}

/// What is at an address and port, seen from the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// Any port of a container, on a network that the client is on.
    Neighbour,
    /// Any port of the virtual address of a service, on a network that the client is on.
    Service,
    /// Any port of a container on the client's host, on another network.
    LocalContainer,
    /// The port of a container on another host to which a route or a port of the cluster leads.
    RemoteWayIn,
    /// Any other port of a container on another host.
    RemoteContainer,
    /// A published port.
    Published,
    /// A published port, by an IP version that does not lead to its container. The container could not see the client's address.
    OtherVersion,
    /// A port or route on a loopback address of the client's host. Copies have only those.
    Loopback,
    /// In a cluster, the published port of a service with only `internal` networks, on the client's host if it has a replica.
    InternalPort,
    /// A route of the ingress.
    Route,
    /// A server of the host, at the gateway address of one of the client's networks.
    Gateway,
    /// A server on a host or on a machine outside.
    Machine,
    /// A port or route that is not published, or not with this address or protocol.
    Nothing,
}

/// Whether the client reaches the target. If not, no packet of it may arrive.
#[must_use]
pub fn allows(client: Client, target: Target) -> bool {
    use Target::*;

    match (client, target) {
        (_, Nothing | RemoteContainer | OtherVersion) => false,
        (_, Neighbour | Service) => true,
        (_, LocalContainer | RemoteWayIn | Loopback | InternalPort) => client == Client::Host,
        (Client::Container(WayOut::Unlisted), _) => false,
        // As with Docker: the host is a member of each network.
        (Client::Container(WayOut::Internal), _) => target == Gateway,
        (_, Published | Route | Gateway | Machine) => true,
    }
}
