//! The steps by which a host joins a cluster, and gets an address that the other nodes reach. [`super::nat`] decides on the addresses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result};
use orch_api::client::{Client, ClientError};
use orch_api::cluster::{ClusterView, JoinRequest, Joined, PeerView, TokenRequest};
use orch_api::control::NodeRole;
use orch_api::error::ErrorCode;
use orch_api::routes;
use orch_console::contexts::Contexts;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::ssh::Ssh;
use orch_notice as notice;
use orch_spec::role::Role;
use tokio::time::Instant;

use super::nat::{self, Move, NamedNode, Obstacle};
use super::network::{FIREWALL_HINT, check_reach, port_of};
use crate::cluster::wait_for_membership;

/// The token is used at once.
const TOKEN_LIFE_SECONDS: u64 = 300;
/// A small, busy server needs most of a minute to restart and to fetch the state.
const RESTART_TIMEOUT: Duration = Duration::from_secs(90);
const VPN_HINT: &str =
    "connect the hosts by a VPN, and make the cluster with `--advertise-addr` and the first host's address there";

/// The nodes that a host meets.
pub(super) struct Nodes<'a> {
    pub(super) manager: &'a Client,
    /// The host, as the user has named it.
    pub(super) host: &'a Ssh,
    /// The name of the cluster's context, if there is one.
    pub(super) context: Option<&'a str>,
    /// The earlier hosts of this command.
    pub(super) named: &'a [NamedNode],
    /// Their clients, by node ID.
    pub(super) clients: &'a BTreeMap<String, Client>,
}

impl Nodes<'_> {
    /// Joins a host as a worker, with this address or that of its route to the managers, and returns its view. If it is outside the
    /// cluster's private network, and `may_move`, the cluster moves to public addresses; [`Nodes::set_address`] then connects the host.
    pub(super) async fn join(&self, client: &Client, advertise: &str, may_move: bool) -> Result<ClusterView> {
        let unreached = match self.admit(client, advertise, &[]).await? {
            Ok(joined) => return restarted(client, |view| view.id == joined.cluster && view.connected).await,
            Err(unreached) => unreached,
        };
        if !may_move {
            let hint =
                format!("{FIREWALL_HINT}. If `--advertise-addr` names an address of another network, correct it");
            return Err(unreached.hint(hint).into());
        }
        let outside = |way_on: &str| {
            let hint =
                format!("{FIREWALL_HINT}. If this host is outside the network of that private address, {way_on}");
            anyhow::Error::from(Failure::new(Exit::Failed, unreached.message.clone()).hint(hint))
        };
        let members = self.manager.call(&routes::CLUSTER, [], &()).await?.members;
        let moves = match nat::plan(&members, self.named) {
            Ok(moves) => moves,
            Err(Obstacle::NotNamed) => {
                return Err(outside(&format!(
                    "name all nodes before it, by their public addresses, and the cluster moves to these: `{}`",
                    self.command_with(&members)?
                )));
            }
            Err(Obstacle::NoPublicAddress(host)) => {
                return Err(outside(&format!("{host} needs a public address of its own; or {VPN_HINT}")));
            }
        };
        let public: Vec<String> = moves.iter().filter(|it| it.is_manager).map(|it| it.to.to_string()).collect();
        if public.is_empty() {
            return Err(unreached.into());
        }
        if let Some(closed) = self.closed_way(&moves).await {
            return Err(outside(&format!(
                "the nodes need their public addresses, but {closed}: open it, or {VPN_HINT}"
            )));
        }
        let joined = match self.admit(client, advertise, &public).await? {
            Ok(joined) => joined,
            Err(_) => {
                let text = format!("{}; nor does it reach the public address {}", unreached.message, public[0]);
                return Err(Failure::new(Exit::Failed, text).hint(FIREWALL_HINT).into());
            }
        };
        printer::say(notice::public_addresses_used());
        self.carry_out(&moves).await?;
        restarted(client, |view| view.id == joined.cluster).await
    }

    /// The command that names these nodes, as far as the context knows them, and then the host.
    fn command_with(&self, members: &[PeerView]) -> Result<String> {
        let mut command = "orch".to_owned();
        let mut known = BTreeMap::new();
        if let Some(name) = self.context {
            command = format!("orch --context {name}");
            known = Contexts::read()?.contexts.remove(name).unwrap_or_default().nodes;
        }
        let url = |member: &PeerView| known.get(&member.node).map_or("USER@ADDRESS", String::as_str);
        let urls = Vec::from_iter(members.iter().map(url));
        Ok(format!("{command} node add {} {}", urls.join(" "), self.host))
    }

    /// Asks for the admission at these addresses, by default at the managers' own. The inner error says that the host reaches none.
    async fn admit(&self, client: &Client, advertise: &str, at: &[String]) -> Result<Result<Joined, Failure>> {
        let token = TokenRequest { role: Role::Worker, rotate: false, life: Some(TOKEN_LIFE_SECONDS), once: true };
        let token = self.manager.call(&routes::CREATE_TOKEN, [], &token).await.context("cannot create a join token")?;
        let managers = if at.is_empty() { &token.managers } else { at };
        printer::message(&format!("{}: connecting to the cluster at {}", self.host.host(), managers.join(", ")));
        let request = JoinRequest { token: token.token.clone(), ..request(managers, advertise) };
        match client.call(&routes::JOIN_CLUSTER, [], &request).await {
            Ok(joined) => {
                printer::warnings(&joined.warnings);
                Ok(Ok(joined))
            }
            Err(ClientError::Refused(refusal)) if refusal.code == ErrorCode::Unavailable => {
                let text = format!("it cannot reach TCP port {}: {}", port_of(&request.manager), refusal.message);
                Ok(Err(Failure::new(Exit::Failed, text).hint(FIREWALL_HINT)))
            }
            Err(other) => Err(other.into()),
        }
    }

    /// A node that does not reach a manager at its public address. Many routers do not translate packets from inside, and the move would
    /// then cost the quorum.
    async fn closed_way(&self, moves: &[Move]) -> Option<String> {
        for from in moves {
            for to in moves.iter().filter(|to| to.is_manager && to.node != from.node) {
                let address = to.to.to_string();
                let request = request(std::slice::from_ref(&address), "");
                if self.clients[&from.node].call(&routes::JOIN_CLUSTER, [], &request).await.is_err() {
                    return Some(format!("{} cannot reach TCP port {}", from.host, port_of(&address)));
                }
            }
        }
        None
    }

    async fn carry_out(&self, moves: &[Move]) -> Result<()> {
        for Move { node, host, to, .. } in moves {
            let moved = self.advertise(&self.clients[node], node, *to).await;
            let view = moved.with_context(|| format!("cannot move {host} to {to}"))?;
            check_reach(self.manager, &view).await.map_err(|failure| failure.about(host))?;
            printer::message(&format!("{host}: {} at {to}", view.role));
        }
        Ok(())
    }

    /// Gives a node the address that the user has `given`, else the one that the cluster requires, and connects it to the managers.
    pub(super) async fn set_address(
        &self,
        client: &Client,
        view: ClusterView,
        own: &NamedNode,
        given: Option<&str>,
    ) -> Result<ClusterView> {
        let present: SocketAddr = view.address.parse().context("the node has no address")?;
        let cluster = self.manager.call(&routes::CLUSTER, [], &()).await?;
        let managers = other_managers(&cluster.managers, &view.node);
        let wanted = match given {
            Some(given) => given_address(given, present),
            None => {
                let managers: Vec<SocketAddr> = managers.iter().filter_map(|it| it.parse().ok()).collect();
                nat::required_address(present, own.public, &managers, self.named)
            }
        };
        let wanted = wanted.unwrap_or(present);
        if wanted == present && view.connected {
            return Ok(view);
        }
        if given.is_some() && view.role == NodeRole::Manager && !managers.is_empty() {
            let text = format!("it is a manager at {present}, and a wrong new address could cost the quorum");
            let command = format!("orch cluster join --advertise-addr {wanted} {}", managers.join(" "));
            let hint = format!("make sure that the other nodes reach {wanted}, and run `{command}` on the host");
            return Err(Failure::new(Exit::Failed, text).hint(hint).into());
        }
        self.advertise(client, &view.node, wanted).await
    }

    /// Gives a node this address and those of the managers, and waits until the cluster lists it there.
    async fn advertise(&self, client: &Client, node: &str, address: SocketAddr) -> Result<ClusterView> {
        let address = address.to_string();
        let cluster = self.manager.call(&routes::CLUSTER, [], &()).await?;
        client.call(&routes::JOIN_CLUSTER, [], &request(&other_managers(&cluster.managers, node), &address)).await?;
        let is_listed = |view: &ClusterView| view.members.iter().any(|it| it.node == node && it.address == address);
        restarted(self.manager, |view| !view.leader.is_empty() && is_listed(view)).await?;
        restarted(client, |view| view.connected && (view.role == NodeRole::Worker || !view.leader.is_empty())).await
    }
}

fn request(managers: &[String], advertise: &str) -> JoinRequest {
    JoinRequest {
        manager: managers.first().cloned().unwrap_or_default(),
        others: managers.iter().skip(1).cloned().collect(),
        advertise: advertise.to_owned(),
        ..JoinRequest::default()
    }
}

fn other_managers(managers: &[PeerView], node: &str) -> Vec<String> {
    managers.iter().filter(|manager| manager.node != node).map(|manager| manager.address.clone()).collect()
}

/// The value of `--advertise-addr` for a node that listens already.
fn given_address(given: &str, present: SocketAddr) -> Option<SocketAddr> {
    let Some((address, port)) = parse_address(given) else {
        printer::say(notice::node_keeps_address(&present));
        return None;
    };
    if port.is_some_and(|port| port != present.port()) {
        printer::say(notice::node_keeps_port(&present.port()));
    }
    Some(SocketAddr::new(address, present.port()))
}

/// `IP[:PORT]`; `None` for the name of an interface.
pub(super) fn parse_address(text: &str) -> Option<(std::net::IpAddr, Option<u16>)> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Some((address.ip(), Some(address.port())));
    }
    Some((text.trim_matches(['[', ']']).parse().ok()?, None))
}

/// Waits until the agent has restarted, and has such a view.
pub(super) async fn restarted(client: &Client, is_there: impl Fn(&ClusterView) -> bool) -> Result<ClusterView> {
    let deadline = Instant::now() + RESTART_TIMEOUT;
    while !wait_for_membership(client, &is_there).await {
        if Instant::now() > deadline {
            return Err(Failure::new(Exit::Failed, "it has joined, but does not get an answer of a manager")
                .hint("it keeps trying; `orch cluster info` on the host shows its state")
                .into());
        }
    }
    Ok(client.call(&routes::CLUSTER, [], &()).await?)
}
