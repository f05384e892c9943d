//! Removes unused images before their disk is full: see the rules in [`orch_engine::image::ImageStore::free_disk_space`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use orch_api::error::{ErrorCode, ErrorDetail};
use orch_engine::image::Digest;

use crate::{Shared, chain, now_ms};

/// Between two checks of the disk. Pulls check it themselves, so only writes of containers fill it in between.
const CHECK_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// Background task: checks the disk periodically.
pub(crate) async fn watch(shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        free_space(&shared, 0).await;
    }
}

/// Removes unused images if the disk is filling up, until `wanted` more bytes fit. Failures are only logged: the next write to a full disk
/// fails by itself.
pub(crate) async fn free_space(shared: &Arc<Shared>, wanted: u64) {
    let Ok(needed) = needed(shared).await else { return };
    let shared = shared.clone();
    let freeing = tokio::task::spawn_blocking(move || {
        let used = used(&shared, needed);
        match shared.engine.images().free_disk_space(&used, wanted, now_ms()) {
            Ok(cleared) if cleared.is_short => {
                tracing::warn!(
                    free = cleared.disk_space.free_bytes,
                    wanted,
                    "the image disk is nearly full and no unused image is left to remove; see `orch system df`"
                );
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(error = chain(&error), "failed to free space on the image disk"),
        }
    });
    let _ = freeing.await;
}

/// Ids and names of the images that services may need later.
///
/// # Errors
/// On a worker that reaches no manager. Any of its images may then be the only copy of one that is needed.
pub(crate) async fn needed(shared: &Shared) -> Result<BTreeSet<String>, ErrorDetail> {
    shared.control.needed_images().await.map_err(|error| {
        let text = format!("this node cannot tell which images the services need: {}", error.message);
        ErrorDetail::new(ErrorCode::Unavailable, text)
            .with_hint("it needs contact to a manager; `image rm --force` does not")
    })
}

/// Images of containers and tasks, and the [`needed`] ones.
pub(crate) fn used(shared: &Shared, mut needed: BTreeSet<String>) -> BTreeSet<Digest> {
    for task in shared.lock().desired() {
        needed.extend(task.spec.further_images().chain([&task.image_id]).cloned());
    }
    let id = |image: &String| Digest::parse(image).ok().or_else(|| shared.engine.images().id_of(image));
    needed.iter().filter_map(id).chain(shared.engine.used_images()).collect()
}
