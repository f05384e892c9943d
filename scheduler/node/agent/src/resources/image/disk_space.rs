//! Removes unused images before their disk is full: see the rules in [`orch_engine::image::ImageStore::free_disk_space`].

use std::sync::Arc;
use std::time::Duration;

use super::needs;
use crate::{Shared, chain, now_ms};

/// Between two checks of the disk. Pulls check it themselves, so only writes of containers fill it in between.
const CHECK_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// On a full disk, the log of a removed container stays this long, milliseconds: it may explain a release that has just failed.
const SPARED_LOG_MS: u64 = 3_600_000;
/// A prune that frees less is no help.
const MIN_ADVISED_BYTES: u64 = 1_000_000;

/// Background task: checks the disk periodically.
pub(crate) async fn watch(shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        free_space(&shared, 0).await;
    }
}

/// Empties the trash and then removes unused images if the disk is filling up, until `wanted` more bytes fit. Failures are only logged: the
/// next write to a full disk fails by itself.
pub(crate) async fn free_space(shared: &Arc<Shared>, wanted: u64) {
    let _ = shared.blocking(move |shared| shared.engine.make_room_in_trash(wanted)).await;

    let Ok(mut needs) = needs::find(shared, false).await else { return };
    needs::add_expected(shared, &mut needs);
    let shared = shared.clone();
    let freeing =
        tokio::task::spawn_blocking(move || match shared.engine.images().free_disk_space(&needs, wanted, now_ms()) {
            Ok(cleared) if cleared.is_short => {
                shared.history.logs.remove(|log| log.removed_at.saturating_add(SPARED_LOG_MS) < now_ms());
                tracing::warn!(
                    free = cleared.disk_space.free_bytes,
                    wanted,
                    "the image disk is nearly full and no unused image is left to remove; see `orch system df`"
                );
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(error = chain(&error), "failed to free space on the image disk"),
        });
    let _ = freeing.await;
}

/// Whether `system prune --all` would free enough to be worth its advice.
pub(crate) async fn has_unused(shared: &Arc<Shared>) -> bool {
    let Ok(needs) = needs::find(shared, false).await else { return false };
    let usage = shared.blocking(move |shared| shared.engine.images().disk_usage(&needs)).await;
    usage.is_ok_and(|usage| usage.is_ok_and(|usage| usage.reclaimable + usage.build_cache >= MIN_ADVISED_BYTES))
}
