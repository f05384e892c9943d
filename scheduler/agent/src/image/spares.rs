//! Gives a manager the images that no registry has, so that they outlive the node that has built or received them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use orch_engine::image::Digest;

use super::fetch::{fetch_by_id, fetch_named};
use crate::Shared;

/// After a failure: the node that has the image may be down, or this disk full.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Background task.
pub(crate) async fn keep(shared: Arc<Shared>) {
    let (mut images, mut is_complete) = (BTreeSet::new(), true);
    loop {
        tokio::select! {
            changed = shared.control.spare_images(images.clone()) => images = changed,
            () = tokio::time::sleep(RETRY_DELAY), if !is_complete => {}
        }
        is_complete = true;
        for image in &images {
            is_complete &= shared.engine.images().find(image).is_ok() || fetch(&shared, image).await;
        }
    }
}

async fn fetch(shared: &Arc<Shared>, image: &str) -> bool {
    // The node's own containers need the rest.
    if crate::facts::is_disk_low(shared) {
        return false;
    }
    match Digest::parse(image) {
        Ok(_) => fetch_by_id(shared, image).await,
        Err(_) => fetch_named(shared, image).await.unwrap_or(false),
    }
}
