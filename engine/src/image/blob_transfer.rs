//! The transfer of one blob into the store.

use std::io::{self, BufReader, Read, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::blobs::{BlobWriter, FreshBlob};
use super::growing::{Growth, growing};
use super::offer::MissingContent;
use super::pipeline::{Order, Pipeline, Place, Ticket};
use super::transit::Transit;
use super::{Digest, ImageStore};

/// Interval at which a transfer extends the deadline of its image: far shorter than needed.
const DEADLINE_EXTENSION_INTERVAL: Duration = Duration::from_secs(60);

/// Size of one read of the source.
const TRANSFER_READ_BYTES: usize = 128 << 10;

/// A blob that is being transferred, from one or several sources in sequence. If it is dropped early, the received part stays on disk.
pub struct BlobTransfer {
    writer: BlobWriter,
    missing: MissingContent,
    received: u64,
    /// Bytes received in an earlier transfer.
    resumed: u64,
    /// Bytes of the next source to skip, because they have been received.
    skip: u64,
    growth: Growth,
    unpacking: Unpacking,
    claim: Option<Claim>,
    transit: Arc<Mutex<Transit>>,
    last_extension: Instant,
}

/// Unpacking starts with the first data, which for small files and slow connections may be some time after the beginning.
enum Unpacking {
    Later(Pipeline, Box<Order>),
    Begun(Ticket),
    Failed,
}

/// The exclusive right to write the part of a blob. Its digest is in `claimed`.
pub(super) struct Claim {
    transit: Arc<Mutex<Transit>>,
    digest: Digest,
}

impl Claim {
    pub(super) fn new(transit: &Arc<Mutex<Transit>>, digest: Digest) -> Self {
        Self { transit: Arc::clone(transit), digest }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.transit.lock().claimed.remove(&self.digest);
    }
}

impl BlobTransfer {
    /// With a claim, writes the blob's part, which is kept; without one, a temporary file.
    pub(super) fn new(
        store: &ImageStore,
        missing: MissingContent,
        compressed: bool,
        place: Place,
        claim: Option<Claim>,
    ) -> io::Result<Self> {
        let writer = if claim.is_some() {
            store.blobs.part(missing.digest, missing.size)?
        } else {
            store.blobs.writer(compressed)?
        };
        let (growth, blob) = growing(writer.reader()?);
        let order = Order {
            blob,
            is_compressed: compressed,
            place,
            layers: Arc::clone(&store.layers),
            limits: store.limits.clone(),
            disk: store.disk.clone(),
        };
        let resumed = writer.earlier();
        Ok(Self {
            writer,
            missing,
            received: resumed,
            resumed,
            skip: 0,
            growth,
            unpacking: Unpacking::Later(store.pipeline.clone(), Box::new(order)),
            claim,
            transit: Arc::clone(&store.transit),
            last_extension: Instant::now(),
        })
    }

    pub(super) fn missing(&self) -> MissingContent {
        self.missing
    }

    /// The number of bytes received, including earlier transfers: the offset for the next source. When the blob is complete, no source is
    /// needed.
    pub fn received(&self) -> u64 {
        self.received
    }

    pub(super) fn was_resumed(&self) -> bool {
        self.resumed > 0
    }

    /// For a source that always sends the blob from its first byte: skips what has been received.
    #[must_use]
    pub fn from_start(mut self) -> Self {
        self.skip = self.received;
        self
    }

    /// Receives bytes until the source ends or fails; those received before a failure are kept.
    ///
    /// # Errors
    /// The source's, the disk's, and [`io::ErrorKind::InvalidData`] for more bytes than were promised.
    pub fn read(&mut self, source: impl Read, compressed: bool) -> io::Result<()> {
        let mut source: Box<dyn Read + '_> = if compressed {
            Box::new(zstd::stream::read::Decoder::with_buffer(BufReader::with_capacity(TRANSFER_READ_BYTES, source))?)
        } else {
            Box::new(source)
        };
        let skip = std::mem::take(&mut self.skip);
        io::copy(&mut source.by_ref().take(skip), &mut io::sink())?;
        let mut buffer = vec![0; TRANSFER_READ_BYTES];
        loop {
            let count = match source.read(&mut buffer) {
                Ok(0) => return Ok(()),
                Ok(count) => count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            if self.received + count as u64 > self.missing.size {
                let text = format!("received more than the expected {} bytes", self.missing.size);
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
            self.writer.write_all(&buffer[..count])?;
            self.received += count as u64;
            self.growth.reached(self.writer.length());
            self.unpack();
            if self.last_extension.elapsed() > DEADLINE_EXTENSION_INTERVAL {
                self.transit.lock().extend_deadline(self.missing.digest);
                self.last_extension = Instant::now();
            }
        }
    }

    /// Starts unpacking the layer while the rest is received.
    fn unpack(&mut self) {
        if let Unpacking::Later(..) = self.unpacking
            && let Unpacking::Later(pipeline, order) = std::mem::replace(&mut self.unpacking, Unpacking::Failed)
        {
            self.unpacking = Unpacking::Begun(pipeline.submit(*order));
        }
    }

    /// The complete blob with its digest, and the layer that is being unpacked.
    pub(super) fn finish(mut self) -> io::Result<(FreshBlob, Option<Ticket>, Option<Claim>)> {
        self.unpack();
        let blob = self.writer.finish()?;
        self.growth.finish(blob.length()?);
        let ticket = match self.unpacking {
            Unpacking::Begun(ticket) => Some(ticket),
            _ => None,
        };
        Ok((blob, ticket, self.claim))
    }
}
