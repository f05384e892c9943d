//! Asks the nodes for digests of the files that the migrations of a stack mount.

use std::collections::{BTreeMap, BTreeSet};

use orch_api::fan_out::fan_out;
use orch_api::host_paths::{DigestQuery, DigestsView};
use orch_api::routes;
use orch_spec::model::{DependencyCondition, MountSource, MountSpec, ServiceSpec, StackSpec};
use orch_spec::request::MountedFiles;

use super::host_paths::NODE_TIMEOUT;
use super::{Data, legacy};

impl Data {
    /// The value of [`orch_spec::request::UpOptions::mounted_files`] for an `up` of these services.
    pub(crate) async fn mounted_files(
        &self,
        spec: &StackSpec,
        services: &[(&str, &ServiceSpec)],
    ) -> BTreeMap<String, MountedFiles> {
        let mut found = BTreeMap::new();
        if !spec.snapshot_policy().before_up || self.read(legacy::ignores_mounted_migrations) {
            return found;
        }

        let all_mounts = spec.services.values().flat_map(|service| &service.volumes);
        let writable = bind_sources(all_mounts.filter(|mount| !mount.read_only));
        for (name, service) in services {
            let paths = bind_sources(service.volumes.iter());
            if !paths.is_empty() && is_migration(spec, name) {
                let query = DigestQuery { paths, writable: writable.clone() };
                found.insert((*name).to_owned(), self.digests(&query).await);
            }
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
