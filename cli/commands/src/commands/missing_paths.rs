//! Finds the services whose containers cannot start because the host lacks a path. Their present containers must not be replaced.

use std::collections::{BTreeMap, BTreeSet};

use orch_api::client::Client;
use orch_api::control::PlanView;
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::routes;
use orch_spec::model::{MountSource, ServiceSpec, StackSpec};

/// The file name of Docker's socket. A bind never creates a folder of that name.
const DOCKER_SOCKET: &str = "/docker.sock";

/// A missing path of each such service.
#[derive(Debug, Default)]
pub(crate) struct MissingPaths(BTreeMap<String, String>);

impl MissingPaths {
    /// Asks the agent of a single host. In a cluster the paths may be on other nodes, and a rolling update stops at its first failure.
    pub(crate) async fn of(client: &Client, spec: &StackSpec) -> Self {
        let paths: BTreeSet<String> = spec.services.values().flat_map(required).collect();
        if paths.is_empty() || !client.call(&routes::CLUSTER, [], &()).await.is_ok_and(|cluster| !cluster.open) {
            return Self::default();
        }
        // Without permission or with an older agent, the start of the container reports the problem.
        let missing = client.call(&routes::MISSING_PATHS, [], &Vec::from_iter(paths)).await.unwrap_or_default();
        let missing = BTreeSet::from_iter(missing);
        let first = |service| required(service).find(|path| missing.contains(path));
        Self(spec.services.iter().filter_map(|(name, service)| Some((name.clone(), first(service)?))).collect())
    }

    /// Whether the host has all paths.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// [`Self::check`] for the containers that a plan recreates.
    ///
    /// # Errors
    /// As there.
    pub(crate) fn check_plan(&self, plan: &PlanView) -> Result<(), ErrorDetail> {
        self.check(plan.operations.iter().filter(|op| op.action == "recreate").map(|op| &op.service))
    }

    /// Refuses to replace the containers of these services if one of them lacks a path.
    ///
    /// # Errors
    /// For the first that does.
    pub(crate) fn check<'a>(&self, replaced: impl IntoIterator<Item = &'a String>) -> Result<(), ErrorDetail> {
        let Some((service, path)) = replaced.into_iter().find_map(|service| self.0.get_key_value(service)) else {
            return Ok(());
        };
        let text = format!("service {service}: {path} does not exist on this host, so its containers stay as they are");
        Err(ErrorDetail::new(ErrorCode::Failed, text).with_hint(match path.ends_with(DOCKER_SOCKET) {
            true => "run `orch system docker-socket on`",
            false => "create it, or correct the path in the stack file",
        }))
    }
}

/// The paths of the host without which a container of the service does not start.
fn required(service: &ServiceSpec) -> impl Iterator<Item = String> {
    let binds = service.volumes.iter().filter_map(|mount| match &mount.source {
        MountSource::Bind { path, create_host_path, .. } if !create_host_path || path.ends_with(DOCKER_SOCKET) => {
            Some(path.clone())
        }
        _ => None,
    });
    let devices = service.devices.iter().filter(|device| !device.is_cdi()).map(|device| device.source.clone());
    binds.chain(devices).chain(service.use_api_socket.then(|| format!("/var/run{DOCKER_SOCKET}")))
}
