//! Warnings about limits that a host accepts and cannot enforce.

use std::collections::BTreeSet;

use orch_spec::model::ServiceSpec;

use crate::client::Client;
use crate::routes;

/// A limit that not every host enforces, by its name in [`crate::node::Info::unenforced`].
pub const IO_WEIGHT: &str = "an I/O weight";

/// Those of such limits that a service has.
pub fn limits_of(spec: &ServiceSpec) -> impl Iterator<Item = &'static str> {
    let block = spec.blkio_config.as_ref();
    let has_weight = block.is_some_and(|block| block.weight.is_some() || !block.weight_device.is_empty());
    has_weight.then_some(IO_WEIGHT).into_iter()
}

/// A sentence for each of these limits that the called node does not enforce. Asks the node only if there are any.
pub async fn warnings(client: &Client, limits: impl IntoIterator<Item = &'static str>) -> Vec<String> {
    let limits = BTreeSet::from_iter(limits);
    if limits.is_empty() {
        return Vec::new();
    }
    // Without permission or with an older agent there are no warnings.
    let unenforced = client.call(&routes::INFO, [], &()).await.unwrap_or_default().unenforced;
    let warning = |limit| Some(format!("{limit} has no effect on this host: {}", unenforced.get(limit)?));
    limits.into_iter().filter_map(warning).collect()
}
