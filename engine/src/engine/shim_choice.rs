//! Spreads the containers of a large group over several shims.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;

use crate::config::ContainerConfig;

/// Each start copies the memory and the descriptors of its shim, six for each container.
const CONTAINERS_PER_SHIM: usize = 100;

/// The number of containers by group and shim.
#[derive(Debug, Default)]
pub(super) struct ShimLoads(BTreeMap<String, BTreeMap<Option<NonZeroUsize>, usize>>);

impl ShimLoads {
    /// The first shim of a group that has room.
    pub(super) fn choose(&self, group: &str) -> Option<NonZeroUsize> {
        let counts = self.0.get(group)?;
        let has_room = |shim: &_| counts.get(shim).is_none_or(|count| *count < CONTAINERS_PER_SHIM);
        (0..=counts.len()).map(NonZeroUsize::new).find(has_room).flatten()
    }

    pub(super) fn add(&mut self, config: &ContainerConfig) {
        *self.0.entry(config.group.clone()).or_default().entry(config.shim).or_default() += 1;
    }

    pub(super) fn remove(&mut self, config: &ContainerConfig) {
        let Some(counts) = self.0.get_mut(&config.group) else { return };
        counts.entry(config.shim).and_modify(|count| *count = count.saturating_sub(1));
        if counts.values().all(|count| *count == 0) {
            self.0.remove(&config.group);
        }
    }

    /// Whether a group has a container.
    pub(super) fn has(&self, group: &str) -> bool {
        self.0.contains_key(group)
    }
}
