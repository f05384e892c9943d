//! Fetches images that tasks of this node need from other nodes: first the manifest, then the missing layers one by one, each from any
//! node that has it. If the source node fails, the next one resumes a partial layer. All tasks that need an image wait for one fetch, and
//! their statuses show its progress.
//!
//! The image store verifies the content ([`orch_engine::image::Offer`]). The control plane chooses the source nodes: the leader gives
//! each node a turn with one source, so that an image which many want spreads from node to node.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use orch_api::client::Lines;
use orch_api::client::blob::BlobStream;
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::image::{AssignedSource, Holder, ImageName, ImageOffer, MissingBlob, NamedImage, Ticket};
use orch_assignment::TaskAssignment;
use orch_engine::image::{BlobTransfer, Digest, MissingContent, Naming, Offer, TransferError, is_disk_full};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::download::pull_by_id;
use super::rate::RateMeter;
use crate::host::body::{MAX_QUEUED_LAYER_CHUNKS, reader};
use crate::host::units::format_bytes;
use crate::state::plan::Resource;
use crate::state::retry_delay::retry_delay;
use crate::{Shared, chain, now_ms};

/// A source node that sends nothing for this time is given up. A disk under load needs less for the next chunk.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(10);
/// After so many slow sources, this node's own link is the likely cause, and it stays with the fastest of them.
const MAX_SLOW_SOURCES: usize = 4;
/// Delay before the first retry in milliseconds, doubled with each further one.
const FIRST_FETCH_RETRY_MS: u64 = 500;
/// Longest delay before a retry in milliseconds: short, so that a returning node is soon used.
const MAX_FETCH_RETRY_MS: u64 = 10_000;

/// Why a fetch failed.
#[derive(Debug)]
struct FetchError {
    text: String,
    /// Whether a retry could succeed.
    is_transient: bool,
    /// Whether the disk of this node is full: no source node is at fault.
    is_disk_full: bool,
    /// The source works, but only at this rate, bytes a second.
    slow_rate: Option<u64>,
}

impl FetchError {
    fn transient(text: impl Into<String>) -> Self {
        Self { text: text.into(), is_transient: true, is_disk_full: false, slow_rate: None }
    }

    fn permanent(text: impl Into<String>) -> Self {
        Self { text: text.into(), is_transient: false, is_disk_full: false, slow_rate: None }
    }
}

impl From<TransferError> for FetchError {
    fn from(error: TransferError) -> Self {
        Self { text: chain(&error), is_transient: false, is_disk_full: error.is_disk_full(), slow_rate: None }
    }
}

/// The images that references name on this node, and since when.
pub(crate) fn named(shared: &Shared, references: &[String]) -> BTreeMap<String, Option<NamedImage>> {
    let images = shared.engine.images();
    let mut all = BTreeMap::new();
    for reference in references {
        let found = images.named(reference);
        let is_pulled = images.confirmed(reference).is_some();
        let named = found.map(|(id, since)| NamedImage {
            id: id.to_string(),
            since,
            platform: images.platform(id).unwrap_or_default(),
            is_pulled,
        });
        all.insert(reference.clone(), named);
    }
    all
}

/// Converts an offer of the image store to the API's type.
pub(crate) fn to_api(offer: Offer) -> ImageOffer {
    let names = offer.names.into_iter().map(|naming| ImageName { name: naming.name, since: naming.since });
    ImageOffer { id: offer.id.to_string(), manifest: offer.manifest, config: offer.config, names: names.collect() }
}

/// Converts an offer from the API's type.
///
/// # Errors
/// When the id is not a digest.
pub(crate) fn from_api(offer: ImageOffer) -> Result<Offer, String> {
    let id = Digest::parse(&offer.id).map_err(|error| format!("{}: {error}", offer.id))?;
    let names =
        offer.names.into_iter().map(|name| Naming { name: name.name, since: name.since, digest: None, checked: 0 });
    Ok(Offer { id, manifest: offer.manifest, config: offer.config, names: names.collect(), any_platform: false })
}

/// Converts the list of missing layers to the API's type.
pub(crate) fn missing_blobs(wanted: &[MissingContent]) -> Vec<MissingBlob> {
    wanted.iter().map(|missing| MissingBlob { digest: missing.digest.to_string(), size: missing.size }).collect()
}

/// Fetches an image and stores the outcome in the state; the loop then plans again.
pub(crate) async fn fetch(shared: Arc<Shared>, image: String) {
    let outcome = match shared.images.fetches.acquire().await {
        Ok(_turn) => attempt(&shared, &image).await,
        Err(_) => return,
    };

    let mut state = shared.lock();
    match outcome {
        Ok(()) => drop(state.observed.images.remove(&image)),
        Err(FetchError { text, is_transient: false, .. }) => {
            tracing::warn!(image, error = text, "image fetch failed");
            state.observed.images.remove(&image);
            state.observed.failures.insert(Resource::Image(image), text);
        }
        Err(FetchError { text, is_transient: true, .. }) => {
            let missing = state.observed.images.entry(image.clone()).or_default();
            let pause = retry_delay(FIRST_FETCH_RETRY_MS, missing.tries, MAX_FETCH_RETRY_MS);
            if missing.note != text {
                tracing::info!(image, error = text, "image fetch failed, will retry");
            }

            missing.busy = false;
            missing.tries = missing.tries.saturating_add(1);
            missing.again_at = now_ms().saturating_add(pause);
            missing.note = text;
        }
    }
    drop(state);

    shared.touch();
}

/// Fetches the image that has this name on another node, by its name. Returns whether there is one.
///
/// # Errors
/// Why the fetch failed.
pub(crate) async fn fetch_named(shared: &Arc<Shared>, name: &str) -> Result<bool, String> {
    let Some(image) = shared.control.image_named(name.to_owned()).await else { return Ok(false) };
    let Ok(_turn) = shared.images.fetches.acquire().await else { return Ok(false) };
    attempt(shared, &image.id).await.map_err(|error| error.text)?;

    // This node may have had the image under another name, as with the sent files of a stack and its copy.
    let images = shared.engine.images();
    if images.named(name).is_none() {
        let naming = Naming { name: name.to_owned(), since: image.since, digest: None, checked: 0 };
        let offer = images.offer(&image.id).map_err(|error| chain(&error))?;
        images.adopt(&Offer { names: vec![naming], any_platform: true, ..offer }).map_err(|error| chain(&error))?;
    }
    Ok(true)
}

/// Fetches the images that a task uses beside its own, and that this node lacks: mounted ones and those of `pre_start` steps. Must run on a
/// thread for blocking work. An image that is missing is reported by the operation that needs it.
pub(crate) fn fetch_further(shared: &Arc<Shared>, task: &TaskAssignment) {
    for name in task.spec.further_images() {
        if shared.engine.images().find(name).is_err()
            && let Err(error) = Handle::current().block_on(fetch_named(shared, name))
        {
            tracing::warn!(image = name, error, "image fetch failed");
        }
    }
}

/// Fetches an image by its id from the nodes that have it. `false` if none has it or the fetch failed.
pub(crate) async fn fetch_by_id(shared: &Arc<Shared>, image: &str) -> bool {
    let holders = shared.control.image_holders(image.to_owned()).await;
    if !holders.is_ok_and(|holders| !holders.have.is_empty()) {
        return false;
    }

    let Ok(_turn) = shared.images.fetches.acquire().await else { return false };
    match attempt(shared, image).await {
        Ok(()) => true,
        Err(error) => {
            tracing::info!(
                image,
                error = error.text,
                "failed to fetch the image from other nodes; pulling from its registry"
            );
            false
        }
    }
}

/// Shows the progress of a fetch in the statuses of all tasks that wait for it.
fn show_progress(shared: &Shared, image: &str, text: String) {
    if let Some(missing) = shared.lock().observed.images.get_mut(image) {
        missing.note = text;
    }
    shared.touch();
}

/// The image's name for messages and for a pull: the one that the first task that needs it uses.
fn display_name(shared: &Shared, image: &str) -> String {
    let state = shared.lock();
    let name = state.desired().into_iter().find(|task| task.image_id == image).map(|task| {
        let name = &task.spec.image;
        task.image_digest.as_ref().map_or(name.clone(), |digest| format!("{name}@{digest}"))
    });
    name.unwrap_or_else(|| image.to_owned())
}

async fn attempt(shared: &Arc<Shared>, image: &str) -> Result<(), FetchError> {
    // It may have been loaded in the meantime.
    if shared.engine.images().find(image).is_ok() {
        return Ok(());
    }

    let name = display_name(shared, image);
    let mut fetch = Fetch {
        shared,
        image,
        name: name.clone(),
        partial: None,
        ticket: None,
        offers: Vec::new(),
        failures: Vec::new(),
        slow: Some(Vec::new()),
    };

    // The turn lasts until this function returns, so the next nodes find the image here.
    let mut turn = shared.control.image_turn(image.to_owned()).await;
    if let Some(turn) = &mut turn
        && let Some(AssignedSource { holder, ticket }) = fetch.wait_for(turn).await
        && fetch.try_source(holder, ticket).await?
    {
        return Ok(());
    }

    let holders = shared.control.image_holders(image.to_owned()).await;
    let is_complete = holders.is_ok();
    let holders = match holders {
        Err(error) if fetch.slow_count() == 0 => {
            return Err(FetchError::transient(format!("cannot find nodes that have image {name}: {error}")));
        }
        // The slow source works without a manager.
        holders => holders.unwrap_or_default(),
    };

    if holders.have.is_empty() && fetch.slow_count() == 0 {
        show_progress(shared, image, format!("pulling {name}: no node has it"));
        let pulled = pull_by_id(shared, &name, image).await;
        return pulled.map_err(|error| {
            let mut text = format!("no node has image {name} ({image}), and it cannot be pulled: {error}");
            if !holders.silent.is_empty() {
                text.push_str(&format!("; unreachable nodes that may have it: {}", holders.silent.join(", ")));
            }
            // An unreachable node may answer later.
            let is_transient = error.code == ErrorCode::Unavailable || !holders.silent.is_empty();
            FetchError { text, is_transient, is_disk_full: false, slow_rate: None }
        });
    }

    for holder in holders.have {
        if !fetch.has_failed(&holder) && fetch.slow_count() < MAX_SLOW_SOURCES && fetch.try_source(holder, None).await?
        {
            return Ok(());
        }
    }

    // No quick source is left, so the slow ones get another try, the fastest first.
    let mut slow = fetch.slow.take().unwrap_or_default();
    slow.sort_by_key(|(rate, _)| std::cmp::Reverse(*rate));
    for (_, AssignedSource { holder, ticket }) in slow {
        if fetch.try_source(holder.clone(), ticket).await?
            || !fetch.has_failed(&holder) && fetch.try_source(holder, None).await?
        {
            return Ok(());
        }
    }

    let is_transient = !is_complete || fetch.failures.iter().any(|(_, error)| error.is_transient);
    let reasons: Vec<String> =
        fetch.failures.iter().map(|(holder, error)| format!("{}: {}", holder.hostname, error.text)).collect();
    let text = format!("image {} could not be fetched: {}", fetch.name, reasons.join("; "));
    // An unreachable node may have the image and answer later.
    Err(FetchError {
        text,
        is_transient: is_transient || !holders.silent.is_empty(),
        is_disk_full: false,
        slow_rate: None,
    })
}

/// One fetch, from one or more source nodes.
struct Fetch<'s> {
    shared: &'s Arc<Shared>,
    image: &'s str,
    name: String,
    /// A partially received layer, and from how many nodes it came.
    partial: Option<(Digest, BlobTransfer, u32)>,
    /// For the present source, as long as it works.
    ticket: Option<Ticket>,
    offers: Vec<(Holder, ImageOffer)>,
    /// The sources that have failed.
    failures: Vec<(Holder, FetchError)>,
    /// The sources that it has left because they are slow, with their rates; `None` = it leaves no further one.
    slow: Option<Vec<(u64, AssignedSource)>>,
}

impl Fetch<'_> {
    fn has_failed(&self, holder: &Holder) -> bool {
        self.failures.iter().any(|(tried, _)| tried == holder)
    }

    fn slow_count(&self) -> usize {
        self.slow.as_ref().map_or(0, Vec::len)
    }

    /// Waits for the source of a turn; `None` = there is none, or the leader no longer answers.
    async fn wait_for(&self, turn: &mut Lines<Option<AssignedSource>>) -> Option<AssignedSource> {
        loop {
            match tokio::time::timeout(SOURCE_TIMEOUT, turn.next()).await.ok()?.ok()?? {
                None => {
                    show_progress(self.shared, self.image, format!("waiting for a node that can send {}", self.name))
                }
                source => return source,
            }
        }
    }

    /// Returns whether the image has arrived from this node. Fails only if no other node would help.
    async fn try_source(&mut self, holder: Holder, ticket: Option<Ticket>) -> Result<bool, FetchError> {
        self.ticket = ticket;
        let Err(error) = self.from(&holder).await else { return Ok(true) };

        if let Some((rate, slow)) = error.slow_rate.zip(self.slow.as_mut()) {
            tracing::info!(image = self.image, node = %holder.node, rate, "the source of an image is slow, trying others");
            slow.push((rate, AssignedSource { holder, ticket: self.ticket.take() }));
            return Ok(false);
        }

        if error.is_disk_full {
            let name = &self.name;
            let host = crate::host::uname::hostname();
            let text = format!("image {name} could not be fetched: the disk of {host} is full: {}", error.text);
            return Err(FetchError { text, ..error });
        }

        tracing::warn!(image = self.image, node = %holder.node, error = error.text, "failed to fetch an image from a node");
        // Only the direct path may be at fault, so this node gets another attempt through a manager.
        if self.ticket.take().is_none() || !error.is_transient {
            self.failures.push((holder, error));
        }
        Ok(false)
    }

    /// Asks for a layer: directly if that works, else through a manager.
    async fn request(&mut self, digest: Digest, offset: u64, holder: &Holder) -> Result<BlobStream, ErrorDetail> {
        let control = &self.shared.control;
        if let Some(ticket) = self.ticket.take() {
            if let Some(stream) = control.ticket_blob(digest.to_string(), offset, holder.clone(), ticket.clone()).await
            {
                self.ticket = Some(ticket);
                return Ok(stream);
            }
            tracing::info!(
                image = self.image,
                address = ticket.address,
                "cannot fetch an image directly from its source"
            );
        }

        control.image_blob(self.image.to_owned(), digest.to_string(), offset, holder.clone()).await
    }

    /// Asks each source once, through a manager. So a source with a ticket can be tried again while no manager answers.
    async fn offer(&mut self, holder: &Holder) -> Result<ImageOffer, FetchError> {
        if let Some((_, offer)) = self.offers.iter().find(|(asked, _)| asked == holder) {
            return Ok(offer.clone());
        }

        let request = self.shared.control.image_offer(self.image.to_owned(), holder.clone());
        let offer = match tokio::time::timeout(SOURCE_TIMEOUT, request).await {
            Ok(Ok(offer)) => offer,
            Ok(Err(error)) => return Err(FetchError::transient(error.to_string())),
            Err(_) => return Err(FetchError::transient("the node does not answer")),
        };

        if offer.id != self.image {
            return Err(FetchError::permanent(format!("the node answered with another image: {}", offer.id)));
        }
        self.offers.push((holder.clone(), offer.clone()));
        Ok(offer)
    }

    async fn from(&mut self, holder: &Holder) -> Result<(), FetchError> {
        let offer = from_api(self.offer(holder).await?).map_err(FetchError::permanent)?;
        super::disk_space::free_space(self.shared, 0).await;

        let mut is_announced = false;
        loop {
            let store = self.shared.engine.images();
            let wanted = store.missing_blobs(&offer)?;
            let bytes = wanted.iter().map(|missing| missing.size).sum();
            if !is_announced {
                is_announced = true;
                let layers = if wanted.len() == 1 { "1 layer".to_owned() } else { format!("{} layers", wanted.len()) };
                let text =
                    format!("fetching {} from {} ({layers}, {})", self.name, holder.hostname, format_bytes(bytes));
                tracing::info!(image = self.image, node = %holder.node, layers = wanted.len(), bytes, "fetching image");
                show_progress(self.shared, self.image, text);
            }

            // A partially received layer first.
            let begun =
                self.partial.as_ref().and_then(|(digest, ..)| wanted.iter().find(|missing| missing.digest == *digest));
            let Some(missing) = begun.or(wanted.first()).copied() else { break };
            self.blob(&missing, holder, bytes).await?;
        }

        let inner = self.shared.clone();
        let adopted = tokio::task::spawn_blocking(move || {
            let image = inner.engine.images().adopt(&offer)?;
            // Any other image may be a person's, and this copy may outlive its source node.
            if image.config.labels.contains_key(super::needs::PROJECT_LABEL) {
                super::needs::note_origin(&inner, image.id, orch_engine::image::Origin::Stack);
            }
            Ok(())
        })
        .await;
        adopted.map_err(|error| FetchError::transient(error.to_string()))?.map_err(|error| match error {
            // Another request removed a layer in the meantime.
            TransferError::Incomplete { .. } => FetchError::transient(chain(&error)),
            error => FetchError::from(error),
        })
    }

    /// Receives a layer, or the rest of it. `wanted_bytes`: of all missing layers.
    async fn blob(&mut self, missing: &MissingContent, holder: &Holder, wanted_bytes: u64) -> Result<(), FetchError> {
        let partial = self.partial.take().filter(|(digest, ..)| *digest == missing.digest);
        let offset = partial.as_ref().map_or(0, |(_, incoming, _)| incoming.received());
        let request = self.request(missing.digest, offset, holder);
        let stream = match tokio::time::timeout(SOURCE_TIMEOUT, request).await {
            Ok(Ok(stream)) => stream,
            failed => {
                self.partial = partial;
                let text = match failed {
                    Ok(Err(error)) => error.to_string(),
                    _ => "the node does not answer".to_owned(),
                };
                return Err(FetchError::transient(text));
            }
        };

        let (incoming, sources) = match partial {
            Some((_, incoming, sources)) => (incoming, sources + 1),
            None => match self.shared.engine.images().begin_transfer(missing.digest, stream.compressed) {
                Err(TransferError::Present(_)) => return Ok(()),
                begun => (begun?.from_start(), 1),
            },
        };
        let mut meter =
            self.slow.is_some().then(|| RateMeter::new(wanted_bytes.saturating_sub(offset), Instant::now()));
        let (incoming, read) = receive(incoming, stream, meter.as_mut()).await?;

        if let Err(error) = read {
            let text = format!("layer {} failed after {}: {error}", missing.digest, format_bytes(incoming.received()));
            return Err(match error.kind() {
                ErrorKind::ConnectionAborted | ErrorKind::TimedOut => {
                    self.partial = Some((missing.digest, incoming, sources));
                    FetchError { slow_rate: meter.and_then(|meter| meter.slow_rate), ..FetchError::transient(text) }
                }
                // Space may be free later. The part received so far is deleted.
                _ if is_disk_full(&error) => FetchError { is_disk_full: true, ..FetchError::transient(text) },
                // The data is invalid, and would be the next time.
                _ => FetchError::permanent(text),
            });
        }
        if incoming.received() < missing.size {
            let text = format!(
                "layer {} ended after {} of {}",
                missing.digest,
                format_bytes(incoming.received()),
                format_bytes(missing.size)
            );
            self.partial = Some((missing.digest, incoming, sources));
            return Err(FetchError::transient(text));
        }

        let inner = self.shared.clone();
        let kept = tokio::task::spawn_blocking(move || inner.engine.images().finish_transfer(incoming)).await;
        // If several nodes sent parts of a damaged layer, any of them may be at fault: the whole layer is fetched again.
        kept.map_err(|error| FetchError::transient(error.to_string()))?
            .map_err(|error| FetchError { is_transient: sources > 1, ..FetchError::from(error) })
    }
}

/// Writes a layer on a thread, while this task receives it and checks the timeout.
async fn receive(
    mut incoming: BlobTransfer,
    stream: BlobStream,
    mut meter: Option<&mut RateMeter>,
) -> Result<(BlobTransfer, std::io::Result<()>), FetchError> {
    let (sender, receiver) = mpsc::channel(MAX_QUEUED_LAYER_CHUNKS);
    let BlobStream { compressed, mut bytes } = stream;
    let writing = tokio::task::spawn_blocking(move || {
        let read = incoming.read(reader(receiver), compressed);
        (incoming, read)
    });

    loop {
        let piece = match tokio::time::timeout(SOURCE_TIMEOUT, bytes.next()).await {
            Ok(Ok(Some(piece)))
                if meter.as_mut().is_some_and(|meter| meter.finds_slow(piece.len(), Instant::now())) =>
            {
                Err(std::io::Error::new(ErrorKind::TimedOut, "too slow"))
            }
            Ok(Ok(Some(piece))) => Ok(piece),
            Ok(Ok(None)) => break,
            Ok(Err(error)) => {
                tracing::debug!(error = chain(&error), "connection lost during a layer transfer");
                Err(std::io::Error::new(ErrorKind::ConnectionAborted, "connection lost"))
            }
            Err(_) => Err(std::io::Error::new(ErrorKind::TimedOut, "no data received")),
        };

        let last = piece.is_err();
        if sender.send(piece).await.is_err() || last {
            break;
        }
    }

    drop(sender);
    writing.await.map_err(|error| FetchError::transient(format!("writing a layer panicked: {error}")))
}
