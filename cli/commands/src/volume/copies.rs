//! The copies of volumes on the nodes of a cluster, or on the only host.

use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;
use orch_api::client::{Client, ClientError};
use orch_api::control::{NodeRole, NodeView, VolumeView as ControlVolume};
use orch_api::error::ErrorCode;
use orch_api::node::VolumeView;
use orch_api::routes;
use orch_console::cells::timestamp;
use orch_console::printer;
use orch_notice as notice;

/// How long a node may take to list its volumes: five seconds to connect, and as long again for a busy disk.
const NODE_QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// A volume on one node.
#[derive(Debug, Clone)]
pub(crate) struct Copy {
    /// The node's id; empty on a single host.
    pub(crate) node: String,
    /// The volume. `node` is the host name.
    pub(crate) volume: VolumeView,
}

impl Copy {
    /// ` on host1`, or nothing on a single host.
    pub(crate) fn place(&self) -> String {
        if self.volume.node.is_empty() { String::new() } else { format!(" on {}", self.volume.node) }
    }
}

/// Volumes and where they are.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    /// By name, then by node.
    pub(crate) found: Vec<Copy>,
    /// Host names of the nodes that did not answer, with the reason.
    pub(crate) silent: Vec<(String, String)>,
    /// Several nodes were asked.
    pub(crate) clustered: bool,
    /// The ids of the nodes that cannot store anything.
    pub(crate) failing: Vec<String>,
}

impl Copies {
    /// Asks all nodes, or only one, for their volumes.
    pub(crate) async fn find(client: &Client, only: Option<&str>) -> Result<Self> {
        let cluster = client.call(&routes::CLUSTER, [], &()).await?;
        let is_member = cluster.is_member();
        let nodes: Vec<NodeView> = match only {
            Some(name) => vec![client.call(&routes::NODE, [name], &()).await?],
            None if is_member && cluster.role != NodeRole::Worker => match client.call(&routes::NODES, [], &()).await {
                Err(ClientError::Refused(refusal)) if refusal.code == ErrorCode::Forbidden => {
                    return Self::recorded(client).await;
                }
                nodes => nodes?,
            },
            None => {
                if is_member {
                    printer::say(notice::worker_lists_own_volumes());
                }
                let volumes = client.call(&routes::NODE_VOLUMES, [], &()).await?;
                let here = |volume| Copy { node: String::new(), volume };
                return Ok(Self { found: volumes.into_iter().map(here).collect(), ..Self::default() });
            }
        };

        let failing = nodes.iter().filter(|node| node.cannot_store).map(|node| node.id.clone()).collect();
        let mut copies = Self { clustered: is_member, failing, ..Self::default() };
        for (node, answer) in join_all(nodes.into_iter().map(|node| ask(client, node))).await {
            match answer {
                Ok(volumes) => copies.found.extend(volumes.into_iter().map(|volume| Copy {
                    node: node.id.clone(),
                    volume: VolumeView { node: node.hostname.clone(), ..volume },
                })),
                Err(why) => copies.silent.push((node.hostname, why)),
            }
        }
        copies.found.sort_by(|a, b| (&a.volume.name, &a.volume.node).cmp(&(&b.volume.name, &b.volume.node)));
        Ok(copies)
    }

    /// The volumes as the managers record them, for a client that is bound to stacks: it may not ask nodes.
    async fn recorded(client: &Client) -> Result<Self> {
        let volumes = client.call(&routes::VOLUMES, [], &()).await?;
        let copy = |volume: ControlVolume| Copy {
            node: volume.node,
            volume: VolumeView {
                name: volume.name,
                driver: volume.driver,
                created_at: timestamp(Some(volume.created_at)),
                labels: volume.labels,
                options: volume.driver_opts,
                used_by: volume.users,
                node: volume.hostname,
                ..VolumeView::default()
            },
        };
        Ok(Self { found: volumes.into_iter().map(copy).collect(), clustered: true, ..Self::default() })
    }

    /// Names the nodes that did not answer.
    pub(crate) fn warn(&self) {
        for (host, why) in &self.silent {
            printer::say(notice::volumes_of_node_missing(&host, &why));
        }
    }

    /// The copies of one volume.
    pub(crate) fn of<'c>(&'c self, name: &str) -> impl Iterator<Item = &'c Copy> {
        self.found.iter().filter(move |copy| copy.volume.name == name)
    }

    /// The error for a volume that no node has.
    pub(crate) fn missing(&self, name: &str) -> ClientError {
        let silent: Vec<&str> = self.silent.iter().map(|(host, _)| host.as_str()).collect();
        orch_api::volume::missing(name, &silent.join(", ")).into()
    }
}

async fn ask(client: &Client, node: NodeView) -> (NodeView, Result<Vec<VolumeView>, String>) {
    if node.is_unreachable() {
        return (node, Err("the node is down".to_owned()));
    }

    let call = routes::NODE_VOLUMES.with([], &()).on_node(&node.id);
    let answer = match tokio::time::timeout(NODE_QUERY_TIMEOUT, client.send(call)).await {
        Ok(answer) => answer.map_err(|error| error.to_string()),
        Err(_) => Err("the node does not answer".to_owned()),
    };
    (node, answer)
}

/// Names the nodes that have other data of the volumes that these containers mount. A host that was removed from the cluster and has joined
/// again brings its volumes back.
pub(crate) async fn print_unused(client: &Client, containers: &[&str]) -> Result<()> {
    let volumes = client.call(&routes::VOLUMES, [], &()).await?;
    let is_mounted = |volume: &&ControlVolume| volume.users.iter().any(|user| containers.contains(&user.as_str()));
    let mounted: Vec<&ControlVolume> = volumes
        .iter()
        .filter(|volume| !volume.stack.is_empty() && !volume.node.is_empty())
        .filter(is_mounted)
        .collect();
    if mounted.is_empty() {
        return Ok(());
    }
    let copies = Copies::find(client, None).await?;
    if !copies.clustered {
        return Ok(());
    }
    for volume in mounted {
        let is_other = |copy: &&Copy| copy.node != volume.node && copy.node != volume.moved_from;
        for copy in copies.of(&volume.name).filter(is_other) {
            let name = &volume.name;
            let node = &copy.volume.node;
            printer::say(notice::second_volume_on_node(&node, &name, &copy.volume.created_at));
        }
    }
    Ok(())
}
