//! The holders of images that the engine cannot know.

use std::sync::Arc;
use std::time::{Duration, Instant};

use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::registry::{PullImage, PullWhen};
use orch_engine::holds::Holder;
use orch_engine::image::{Digest, Needs, Origin};

use crate::{Shared, chain};

/// The commands of stacks, and Compose, give it to each image that they build.
pub(crate) const PROJECT_LABEL: &str = "com.docker.compose.project";

/// How long a pulled image waits for its container: the command may still pull or build the other images of its stack.
const PULL_HOLD_TIME: Duration = Duration::from_secs(5 * 60);

/// Holds an image that is about to be pulled because a container lacks it. By its name, so that it is held as soon as it exists.
pub(crate) fn expect_container(shared: &Shared, image: &PullImage) {
    if image.when != PullWhen::Always && shared.engine.images().id_of(&image.name).is_none() {
        let mut pulled = shared.images.pulled.lock();
        pulled.retain(|_, since| since.elapsed() < PULL_HOLD_TIME);
        pulled.insert(image.name.clone(), Instant::now());
    }
}

/// Keeps a short disk from taking the images of a stack while its command pulls or builds the others.
pub(crate) fn expect_change(shared: &Shared, names: &[String]) {
    let ids: Vec<Digest> = names.iter().filter_map(|name| shared.engine.images().id_of(name)).collect();
    let mut found = shared.images.found.lock();
    found.retain(|_, since| since.elapsed() < PULL_HOLD_TIME);
    found.extend(ids.into_iter().map(|id| (id, Instant::now())));
}

/// Adds the images of [`expect_change`]. A prune does not ask for them: its user has not asked for that change.
pub(super) fn add_expected(shared: &Shared, needs: &mut Needs) {
    for (id, _) in shared.images.found.lock().iter().filter(|(_, since)| since.elapsed() < PULL_HOLD_TIME) {
        needs.entry(*id).or_default().push(Holder::Pull);
    }
}

/// Records who has asked for an image. Without the record, a short disk only spares the image.
pub(crate) fn note_origin(shared: &Shared, image: Digest, origin: Origin) {
    if let Err(error) = shared.engine.images().note_origin(image, origin) {
        tracing::warn!(error = chain(&error), %image, "failed to record the origin of an image");
    }
}

/// Ends those holds: a container has the image now.
pub(crate) fn note_container(shared: &Shared, image: Digest, is_of_stack: bool) {
    if is_of_stack && let Err(error) = shared.engine.images().note_deployed([image]) {
        tracing::warn!(error = chain(&error), %image, "failed to record that a stack has an image");
    }

    shared.images.found.lock().remove(&image);
    shared.images.pulled.lock().retain(|name, _| shared.engine.images().id_of(name) != Some(image));
}

/// The images that pulls, tasks and services need. With `may_be_partial`, a worker that reaches no manager leaves out those of services.
///
/// # Errors
/// Otherwise on such a worker. Any of its images may then be the only copy of one that is needed.
pub(crate) async fn find(shared: &Arc<Shared>, may_be_partial: bool) -> Result<Needs, ErrorDetail> {
    let of_services = match shared.control.needed_images().await {
        Err(error) if !may_be_partial => {
            let text = format!("this node cannot tell which images the services need: {}", error.message);
            let hint = "it needs contact to a manager; `image rm --force` does not";
            return Err(ErrorDetail::new(ErrorCode::Unavailable, text).with_hint(hint));
        }
        needed => needed.unwrap_or_default(),
    };
    shared.blocking(|shared| with_local(shared, of_services)).await
}

/// Adds the holders on this node, and looks up the names.
fn with_local(shared: &Shared, mut named: Vec<(String, Holder)>) -> Needs {
    let pulled = shared.images.pulled.lock().clone().into_iter().filter(|(_, since)| since.elapsed() < PULL_HOLD_TIME);
    named.extend(pulled.map(|(name, _)| (name, Holder::Pull)));
    for task in shared.lock().desired() {
        let images = task.spec.further_images().chain([&task.image_id]);
        named.extend(images.map(|image| (image.clone(), Holder::Container(task.container_name.clone()))));
    }

    let mut needs = Needs::new();
    for (image, holder) in named {
        let id = Digest::parse(&image).ok().or_else(|| shared.engine.images().id_of(&image));
        if let Some(id) = id {
            needs.entry(id).or_default().push(holder);
        }
    }
    needs
}
