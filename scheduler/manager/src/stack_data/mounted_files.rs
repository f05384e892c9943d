//! Asks the nodes for digests of the files that the migrations of a stack mount.

use std::collections::{BTreeMap, BTreeSet};

use orch_api::fan_out::fan_out;
use orch_api::host_paths::{DigestQuery, DigestsView};
use orch_api::routes;
use orch_core::ApplyStack;
use orch_spec::model::{DependencyCondition, MountSource, MountSpec, StackSpec};
use orch_spec::request::MountedFiles;

use super::host_paths::NODE_TIMEOUT;
use super::{Data, legacy};
use crate::control::request;

impl Data {
    /// The value of [`orch_spec::request::UpOptions::mounted_files`] for an `up` that changes these services.
    pub(crate) async fn mounted_files(&self, up: &ApplyStack, services: &[String]) -> BTreeMap<String, MountedFiles> {
        let mut found = BTreeMap::new();
        let spec = &up.spec;
        if !spec.snapshot_policy().before_up || self.read(legacy::ignores_mounted_migrations) {
            return found;
        }

        let migrations = services.iter().filter(|name| is_migration(spec, name));
        let mut mounting: Vec<_> =
            migrations.map(|name| (name, bind_sources(spec.services[name].volumes.iter()))).collect();
        mounting.retain(|(_, paths)| !paths.is_empty());
        if mounting.is_empty() {
            return found;
        }

        // A client that may not mount a path must not make the nodes read it. The entry says why a request is refused.
        let is_refused = self.read(|state| state.plan_up(request::initiator().as_ref(), up).is_err());
        let all_mounts = spec.services.values().flat_map(|service| &service.volumes);
        let writable = bind_sources(all_mounts.filter(|mount| !mount.read_only));
        for (name, paths) in mounting {
            let files = if is_refused {
                MountedFiles { is_partial: true, ..MountedFiles::default() }
            } else {
                self.digests(&DigestQuery { paths, writable: writable.clone() }).await
            };
            found.insert(name.clone(), files);
        }
        found
    }

    /// Asks all nodes: a stack that is down has no container that would show where the migration runs.
    async fn digests(&self, query: &DigestQuery) -> MountedFiles {
        let nodes = self.ready_nodes();
        let answers = fan_out(&nodes, |node| async move {
            let answer = self.answer_of::<DigestsView>(node, routes::FILE_DIGESTS.with([], query).into_raw());
            tokio::time::timeout(NODE_TIMEOUT, answer).await.ok()?
        });

        let mut files = MountedFiles::default();
        for answer in answers.await {
            let Some(digests) = answer else {
                files.is_partial = true;
                continue;
            };
            files.unwritten.extend(digests.unwritten);
            files.written.extend(digests.written);
        }
        files
    }
}

fn is_migration(spec: &StackSpec, name: &str) -> bool {
    let mut dependencies = spec.services.values().filter_map(|service| service.depends_on.get(name));
    dependencies.any(|dependency| dependency.condition == DependencyCondition::CompletedSuccessfully)
}

fn bind_sources<'m>(mounts: impl Iterator<Item = &'m MountSpec>) -> Vec<String> {
    let sources = mounts.filter_map(|mount| match &mount.source {
        MountSource::Bind { path, .. } => Some(path.clone()),
        _ => None,
    });
    sources.collect::<BTreeSet<_>>().into_iter().collect()
}
