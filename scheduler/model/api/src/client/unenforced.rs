//! Warnings about limits that a host accepts and cannot enforce.

use std::collections::BTreeSet;

use orch_notice::{self as notice, Notice};
use orch_spec::model::ServiceSpec;

use crate::client::Client;
use crate::node::ContainerUpdate;
use crate::routes;

/// A limit that not every host enforces, by its name in [`crate::node::Info::unenforced`].
pub const IO_WEIGHT: &str = "an I/O weight";
/// The name of the protection from the OOM killer.
pub const OOM_PROTECTION: &str = "a negative `oom_score_adj`";
/// The name of a parent control group.
pub const PARENT_GROUP: &str = "`cgroup_parent`";
/// The cgroup controllers, each with the name of the limits that need it.
pub const CONTROLLERS: [(&str, &str); 5] = [
    ("cpu", "a CPU limit"),
    ("cpuset", "a CPU set"),
    ("io", "an I/O limit"),
    ("memory", "a memory limit"),
    ("pids", "a process limit"),
];

fn limit_of(controller: &str) -> Option<&'static str> {
    CONTROLLERS.into_iter().find(|(name, _)| *name == controller).map(|(_, limit)| limit)
}

/// Those of such limits that a service has.
pub fn limits_of(spec: &ServiceSpec) -> impl Iterator<Item = &'static str> + use<> {
    let block = spec.blkio_config.as_ref();
    let has_weight = block.is_some_and(|block| block.weight.is_some() || !block.weight_device.is_empty());
    let is_protected = spec.oom_score_adj.is_some_and(|score| score < 0);
    spec.controllers()
        .filter_map(limit_of)
        .chain(has_weight.then_some(IO_WEIGHT))
        .chain(spec.cgroup_parent.as_ref().map(|_| PARENT_GROUP))
        .chain(is_protected.then_some(OOM_PROTECTION))
}

/// Those of such limits that an update sets.
pub fn limits_of_update(update: &ContainerUpdate) -> impl Iterator<Item = &'static str> + use<> {
    let sets = [
        ("cpu", update.nano_cpus.or(update.cpu_shares).is_some() || update.cpu_quota.is_some()),
        ("cpuset", update.cpuset.is_some() || update.cpuset_mems.is_some()),
        ("io", update.blkio_weight.is_some()),
        ("memory", update.memory.or(update.memory_reservation).is_some()),
        ("pids", update.pids.is_some_and(|limit| limit > 0)),
    ];
    let limits = sets.into_iter().filter(|(_, is_set)| *is_set).filter_map(|(controller, _)| limit_of(controller));
    limits.chain(update.blkio_weight.map(|_| IO_WEIGHT))
}

/// A sentence for each of these limits that the called node does not enforce. Asks the node only if there are any.
pub async fn warnings(client: &Client, limits: impl IntoIterator<Item = &'static str>) -> Vec<Notice> {
    let limits = BTreeSet::from_iter(limits);
    if limits.is_empty() {
        return Vec::new();
    }
    // Without permission or with an older agent there are no warnings.
    let unenforced = client.call(&routes::UNENFORCED, [], &()).await.unwrap_or_default();
    let warning = |limit| Some(notice::limit_without_effect(&limit, &unenforced.get(limit)?));
    limits.into_iter().filter_map(warning).collect()
}
