//! Finds the images of a snapshot, on the nodes and in registries.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use axum::body::to_bytes;
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::node::ImageView;
use orch_api::query::{ImageListQuery, ImageQuery};
use orch_api::routes;
use orch_api::snapshot::step::Step;
use orch_core::{NodeState, SnapshotContent, State};
use serde_json::Value;

use super::Data;
use super::host_paths::NODE_TIMEOUT;
use super::job::Job;
use crate::http::refused::MAX_JSON_BYTES;

/// The fields of `image inspect` that decide what a container does. An id also covers times and history.
const ESSENTIAL_FIELDS: [&str; 4] = ["RootFS", "Config", "Os", "Architecture"];

/// Whether the registry of a reference runs on a node, and so is lost with the cluster.
fn is_on_a_node(state: &State, reference: &str) -> bool {
    let Some((registry, _)) = reference.split_once('/') else { return false };
    let host = host_of(registry);
    let is_loopback = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    is_loopback
        || state.nodes.values().any(|node| node.facts.hostname == host)
        || state.security.members.values().any(|member| host_of(&member.address) == host)
}

fn is_of_docker_hub(reference: &str) -> bool {
    let registry = reference.split_once('/').map(|(first, _)| first).filter(|first| first.contains(['.', ':']));
    registry.is_none_or(|registry| registry.ends_with("docker.io"))
}

/// An address without its port.
fn host_of(address: &str) -> &str {
    let with_port = address.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    with_port.map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

impl Data {
    /// The images of all nodes.
    pub(super) async fn images(&self) -> Result<Vec<ImageView>, ErrorDetail> {
        let query = ImageListQuery { all_nodes: true, ..ImageListQuery::default() };
        let body = self.ask(self.own_node(), routes::IMAGES.with([], &query).into_raw(), None).await?;
        let listed = serde_json::from_slice(&to_bytes(body, MAX_JSON_BYTES).await.unwrap_or_default());
        listed.map_err(|error| ErrorDetail::new(ErrorCode::Failed, format!("cannot list the images: {error}")))
    }

    /// The id and the essential fields of an image, from the first node that has it.
    pub(super) async fn essentials(&self, image: &str) -> Option<(String, String)> {
        let nodes: Vec<_> = self.read(|state| {
            state.nodes.iter().filter(|(_, node)| node.state == NodeState::Ready).map(|(id, _)| id.clone()).collect()
        });

        for node in nodes {
            let call = routes::INSPECT_IMAGE.with([], &ImageQuery::new(image)).into_raw();
            let Ok(body) = self.ask(&node, call, None).await else { continue };
            let found: Value = serde_json::from_slice(&to_bytes(body, MAX_JSON_BYTES).await.ok()?).ok()?;
            let fields = Value::from_iter(ESSENTIAL_FIELDS.map(|field| found[field].clone()));
            return Some((found["Id"].as_str()?.to_owned(), fields.to_string()));
        }
        None
    }

    /// Adds what another host needs to find the images.
    pub(super) async fn describe_images(&self, job: &Job, content: &mut SnapshotContent) -> Result<(), ErrorDetail> {
        for image in self.images().await?.into_iter().filter(|image| content.images.values().any(|id| *id == image.id))
        {
            content.essentials.extend(self.essentials(&image.id).await);
            for digest in image.confirmed_digests {
                if !self.read(|state| is_on_a_node(state, &digest)) && !self.is_gone_from_registry(job, &digest).await {
                    content.digests.insert(image.id, digest);
                    break;
                }
            }
        }
        Ok(())
    }

    /// Whether a registry says that it no longer has an image, as after a clean-up of old tags. Docker Hub counts each question as a pull.
    async fn is_gone_from_registry(&self, job: &Job, reference: &str) -> bool {
        if is_of_docker_hub(reference) {
            return false;
        }

        let find = Step::FindInRegistry { reference: reference.to_owned() };
        let answer = tokio::time::timeout(NODE_TIMEOUT, self.step::<()>(job, self.own_node(), &find)).await;
        matches!(answer, Ok(Err(error)) if error.code == ErrorCode::NotFound)
    }

    /// Takes ids with names. For each that no node has, returns the id of the same image, imported or built at another time.
    /// For a name in `rebuilt`, any image will do.
    /// Without one it fails, and the command pulls the references that the error names.
    pub(super) async fn equal_images(
        &self,
        content: &SnapshotContent,
        needed: &BTreeMap<String, String>,
        rebuilt: &[String],
    ) -> Result<BTreeMap<String, String>, ErrorDetail> {
        let present = self.images().await?;

        let mut equal = BTreeMap::new();
        let mut names = Vec::new();
        let mut digests = Vec::new();
        for (id, name) in needed {
            if present.iter().any(|image| image.id == *id) {
                continue;
            }
            if let Some((other, fields)) = self.essentials(name).await
                && (content.essentials.get(id) == Some(&fields) || rebuilt.contains(name))
            {
                equal.insert(id.clone(), other);
                continue;
            }

            names.push(format!("{name} ({id})"));
            // The tag may still name the same layers.
            digests.push(content.digests.get(id).unwrap_or(name).clone());
        }

        let is_present = |name: &String| present.iter().any(|image| image.references.contains(name));
        let lost_files = content.sent_files().filter(|name| !needed.is_empty() && !is_present(name));
        names.extend(lost_files.cloned().collect::<BTreeSet<_>>());
        if names.is_empty() {
            return Ok(equal);
        }

        let text = format!("no node has the images of the snapshot: {}", names.join(", "));
        let hint = "pull or load exactly these; `orch up --from NAME` takes the data with the images of the stack file";
        Err(ErrorDetail {
            subjects: digests.into_iter().collect(),
            ..ErrorDetail::new(ErrorCode::ImageMissing, text).with_hint(hint)
        })
    }
}
