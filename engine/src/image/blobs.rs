//! Content-addressed blobs: `blobs/sha256/<hex>`, or `<hex>.zst` if compressed at rest.
//!
//! A blob's digest is always that of its own bytes. An uncompressed layer tar is kept under its digest but compressed with zstd: see the
//! decision in [`super`]. Blobs that were received compressed are kept unchanged, since their digest could not be reproduced.
//!
//! A blob that is being transferred is written to `ingest/<hex>.part`. That file outlives the transfer and the process: the next transfer
//! resumes at its end. It is not trusted before the digest of the whole blob has been verified.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use orch_oci::{Digest, Hasher};
use parking_lot::Mutex;

use super::disk::{Disk, DiskFile};

/// zstd's level 1: a Debian root file system shrinks to about 40 %, nearly at the speed of the disk.
pub(crate) const AT_REST_LEVEL: i32 = 1;

pub(crate) struct Blobs {
    directory: PathBuf,
    ingest: PathBuf,
    next: AtomicU64,
    disk: Disk,
    /// The latest call of [`Self::mark_used`] that has reached the disk.
    marked: Mutex<Option<(Digest, Instant)>>,
}

/// The resolution of file times. One start uses its image four times.
const MARK_INTERVAL: Duration = Duration::from_millis(4);

/// Smaller blobs are transferred again faster than they are worth keeping.
const MIN_KEPT_BYTES: u64 = 1 << 20;
/// File extension of parts.
const PART_EXTENSION: &str = ".part";

/// A blob being written.
pub(crate) struct BlobWriter {
    output: Output,
    hasher: Hasher,
    /// Bytes of an earlier transfer at the start of the file that are not hashed yet.
    unhashed: u64,
    path: PathBuf,
    /// Keep the file when the writer is dropped.
    is_part: bool,
    disk: Disk,
}

/// The received part of a blob.
pub(crate) struct Part {
    pub(crate) digest: Digest,
    pub(crate) bytes: u64,
    pub(crate) written: SystemTime,
    pub(crate) path: PathBuf,
}

enum Output {
    AsIs(DiskFile),
    Compressed(Box<zstd::stream::write::Encoder<'static, DiskFile>>),
}

/// A complete blob that is not visible in the store yet. Dropping it removes its file, unless it was transferred.
#[derive(Debug)]
pub(crate) struct FreshBlob {
    pub(crate) digest: Digest,
    /// Size of the blob itself, not of its file.
    pub(crate) size: u64,
    path: PathBuf,
    compressed: bool,
    is_part: bool,
    is_durable: bool,
    disk: Discard,
}

/// A disk to remove a file with.
struct Discard(Disk);

impl std::fmt::Debug for Discard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Disk")
    }
}

impl Blobs {
    /// `root` must contain `blobs/sha256` and `ingest`.
    pub(crate) fn new(root: &Path, disk: Disk) -> Self {
        Self {
            directory: root.join("blobs/sha256"),
            ingest: root.join("ingest"),
            next: AtomicU64::new(0),
            disk,
            marked: Mutex::default(),
        }
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Starts a blob; `compress` keeps it compressed at rest.
    pub(crate) fn writer(&self, compress: bool) -> io::Result<BlobWriter> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let path = self.ingest.join(number.to_string());
        let file = self.disk.create(path.clone())?;
        let output = if compress {
            Output::Compressed(Box::new(zstd::stream::write::Encoder::new(file, AT_REST_LEVEL)?))
        } else {
            Output::AsIs(file)
        };
        Ok(BlobWriter { output, hasher: Hasher::default(), unhashed: 0, path, is_part: false, disk: self.disk.clone() })
    }

    /// Resumes a blob where its last transfer ended. The caller ensures that there is only one writer.
    pub(crate) fn part(&self, digest: Digest, size: u64) -> io::Result<BlobWriter> {
        let path = self.ingest.join(format!("{}{PART_EXTENSION}", digest.hex()));
        let mut file = self.disk.append(path.clone())?;
        if file.length() > size {
            file.cut(0)?;
        }
        // It is in use: restart its age.
        file.touch()?;
        let unhashed = file.length();
        let (output, hasher) = (Output::AsIs(file), Hasher::default());
        Ok(BlobWriter { output, hasher, unhashed, path, is_part: true, disk: self.disk.clone() })
    }

    /// All parts, including those of running transfers.
    pub(crate) fn parts(&self) -> io::Result<Vec<Part>> {
        let mut parts = Vec::new();
        for entry in std::fs::read_dir(&self.ingest)? {
            let entry = entry?;
            let name = entry.file_name();
            let digest = name.to_str().and_then(|name| name.strip_suffix(PART_EXTENSION)).and_then(Digest::from_hex);
            // A part may just have become a blob.
            let (Some(digest), Ok(meta)) = (digest, entry.metadata()) else { continue };
            parts.push(Part { digest, bytes: meta.len(), written: meta.modified()?, path: entry.path() });
        }
        Ok(parts)
    }

    /// On opening: removes files that only their own process could have completed.
    pub(crate) fn clean(&self) -> io::Result<()> {
        let parts: Vec<PathBuf> = self.parts()?.into_iter().map(|part| part.path).collect();
        for entry in std::fs::read_dir(&self.ingest)? {
            let path = entry?.path();
            if !parts.contains(&path) {
                self.disk.remove_file(&path)?;
            }
        }
        Ok(())
    }

    /// On opening: turns blobs that no image references into parts again. They were received for an image that was incomplete when its
    /// process ended, and need not be transferred again.
    pub(crate) fn restore_parts(&self, needed: &BTreeSet<Digest>) -> io::Result<()> {
        for (path, digest, bytes) in self.list()? {
            let Some(digest) = digest.filter(|digest| !needed.contains(digest)) else { continue };
            if bytes >= MIN_KEPT_BYTES && path == self.path(digest, false) {
                self.disk.rename(&path, &self.ingest.join(format!("{}{PART_EXTENSION}", digest.hex())))?;
            }
        }
        Ok(())
    }

    /// Writes a small blob.
    pub(crate) fn write(&self, bytes: &[u8]) -> io::Result<FreshBlob> {
        let mut writer = self.writer(false)?;
        writer.write_all(bytes)?;
        writer.finish()
    }

    /// Makes a durable blob visible. The caller syncs the directory. An existing blob is replaced: the new one has just been verified,
    /// the old one may have been damaged.
    pub(crate) fn publish(&self, blob: &FreshBlob) -> io::Result<()> {
        self.disk.rename(&blob.path, &self.path(blob.digest, blob.compressed))?;
        let other_form = self.path(blob.digest, !blob.compressed);
        if other_form.exists() { self.disk.remove_file(&other_form) } else { Ok(()) }
    }

    fn path(&self, digest: Digest, compressed: bool) -> PathBuf {
        self.directory.join(if compressed { format!("{}.zst", digest.hex()) } else { digest.hex() })
    }

    fn find(&self, digest: Digest) -> Option<(PathBuf, bool)> {
        [true, false].into_iter().map(|zst| (self.path(digest, zst), zst)).find(|(path, _)| path.exists())
    }

    pub(crate) fn has(&self, digest: Digest) -> bool {
        self.find(digest).is_some()
    }

    /// Records that an image is in use: sets the modification time of its configuration. Not synced.
    pub(crate) fn mark_used(&self, id: Digest) {
        let mut marked = self.marked.lock();
        if marked.is_some_and(|(last, at)| last == id && at.elapsed() < MARK_INTERVAL) {
            return;
        }
        *marked = Some((id, Instant::now()));
        drop(marked);
        if let Some((path, _)) = self.find(id)
            && let Ok(file) = File::open(path)
        {
            file.set_modified(SystemTime::now()).ok();
        }
    }

    /// When an image was last used or received, milliseconds since the epoch. 0 if that is not known.
    pub(crate) fn last_use(&self, id: Digest, now: u64) -> u64 {
        let time = self.find(id).and_then(|(path, _)| std::fs::metadata(path).ok()?.modified().ok());
        let since = time.and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
        let used_at = since.map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX));
        orch_duration::StoredTime::of(used_at).or_epoch(now)
    }

    /// Opens a blob and returns its own bytes, even if it is compressed at rest.
    pub(crate) fn open(&self, digest: Digest) -> io::Result<Box<dyn BufRead + Send>> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, format!("blob {digest} is not in the store"));
        let (path, compressed) = self.find(digest).ok_or_else(missing)?;
        reader(&path, compressed)
    }

    /// Opens the file of a blob; also returns whether it is compressed at rest.
    pub(crate) fn open_at_rest(&self, digest: Digest) -> io::Result<(File, bool)> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, format!("blob {digest} is not in the store"));
        let (path, compressed) = self.find(digest).ok_or_else(missing)?;
        Ok((File::open(path)?, compressed))
    }

    /// Gives a blob a further name in a folder, which takes no space. On another file system that is a symbolic link.
    pub(crate) fn link_into(&self, digest: Digest, folder: &Path) -> io::Result<()> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, format!("blob {digest} is not in the store"));
        let (path, _) = self.find(digest).ok_or_else(missing)?;
        let target = folder.join(path.file_name().unwrap_or_default());
        if target.exists() || std::fs::hard_link(&path, &target).is_ok() {
            return Ok(());
        }
        std::os::unix::fs::symlink(std::path::absolute(&path)?, &target)
    }

    /// Reads a small blob and checks its digest.
    pub(crate) fn read(&self, digest: Digest, limit: u64) -> io::Result<Vec<u8>> {
        let bytes = read_small(self.open(digest)?, limit)?;
        if Digest::of(&bytes) == digest {
            return Ok(bytes);
        }
        Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("blob {digest} is damaged on disk: its digest is {}", Digest::of(&bytes)),
        ))
    }

    /// All files with their digests and sizes on disk.
    pub(crate) fn list(&self) -> io::Result<Vec<(PathBuf, Option<Digest>, u64)>> {
        let mut found = Vec::new();
        for entry in std::fs::read_dir(&self.directory)? {
            let entry = entry?;
            let name = entry.file_name();
            let digest = name.to_str().and_then(|name| Digest::from_hex(name.strip_suffix(".zst").unwrap_or(name)));
            found.push((entry.path(), digest, entry.metadata()?.len()));
        }
        Ok(found)
    }
}

fn reader(path: &Path, compressed: bool) -> io::Result<Box<dyn BufRead + Send>> {
    decoded(File::open(path)?, compressed)
}

/// A blob's own bytes, read from its file.
pub(crate) fn decoded(at_rest: impl Read + Send + 'static, compressed: bool) -> io::Result<Box<dyn BufRead + Send>> {
    let file = BufReader::with_capacity(256 << 10, at_rest);
    if compressed {
        let decoder = zstd::stream::read::Decoder::with_buffer(file)?;
        return Ok(Box::new(BufReader::with_capacity(256 << 10, decoder)));
    }
    Ok(Box::new(file))
}

/// Reads a whole small document.
fn read_small(source: impl Read, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(limit + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > limit {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("it is larger than the limit of {limit} bytes"),
        ));
    }
    Ok(bytes)
}

impl BlobWriter {
    /// Bytes of earlier transfers, at the start of the blob.
    pub(crate) fn earlier(&self) -> u64 {
        self.unhashed
    }

    /// Bytes in the file.
    pub(crate) fn length(&self) -> u64 {
        match &self.output {
            Output::AsIs(file) => file.length(),
            Output::Compressed(encoder) => encoder.get_ref().length(),
        }
    }

    /// Opens the file for a reader that follows the writer.
    pub(crate) fn reader(&self) -> io::Result<File> {
        File::open(&self.path)
    }

    fn hash_earlier(&mut self) -> io::Result<()> {
        if self.unhashed > 0 {
            let mut file = File::open(&self.path)?.take(self.unhashed);
            let mut buffer = vec![0; 256 << 10];
            while file.limit() > 0 {
                match file.read(&mut buffer)? {
                    0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                    count => self.hasher.update(&buffer[..count]),
                }
            }
            self.unhashed = 0;
        }
        Ok(())
    }

    /// Completes the blob; it is neither durable nor visible yet.
    pub(crate) fn finish(mut self) -> io::Result<FreshBlob> {
        self.hash_earlier()?;
        let compressed = match &mut self.output {
            Output::AsIs(_) => false,
            Output::Compressed(encoder) => {
                encoder.do_finish()?;
                true
            }
        };
        let (digest, size) = std::mem::take(&mut self.hasher).finish();
        let path = std::mem::take(&mut self.path);
        Ok(FreshBlob {
            digest,
            size,
            path,
            compressed,
            is_part: self.is_part,
            is_durable: false,
            disk: Discard(self.disk.clone()),
        })
    }
}

impl Write for BlobWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.hash_earlier()?;
        match &mut self.output {
            Output::AsIs(file) => {
                let length = file.length();
                if let Err(error) = file.write_all(bytes) {
                    // On a full disk only the beginning of a chunk is written: truncate it, since the chunk is sent again later.
                    file.cut(length)?;
                    return Err(error);
                }
            }
            Output::Compressed(encoder) => encoder.write_all(bytes)?,
        }
        self.hasher.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for BlobWriter {
    fn drop(&mut self) {
        if !self.path.as_os_str().is_empty() && (!self.is_part || self.length() == 0) {
            // If that fails, the file is removed when the store is next opened.
            self.disk.remove_file(&self.path).ok();
        }
    }
}

impl FreshBlob {
    pub(crate) fn open(&self) -> io::Result<Box<dyn BufRead + Send>> {
        reader(&self.path, self.compressed)
    }

    /// Syncs its file, once.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        if !self.is_durable {
            self.disk.0.sync_file(&self.path)?;
            self.is_durable = true;
        }
        Ok(())
    }

    /// Size of its file.
    pub(crate) fn length(&self) -> io::Result<u64> {
        Ok(std::fs::metadata(&self.path)?.len())
    }

    /// Removes the file of an invalid blob, even if it was transferred.
    pub(crate) fn discard(mut self) {
        self.is_part = false;
    }

    /// All bytes of a small document.
    pub(crate) fn read(&self, limit: u64) -> io::Result<Vec<u8>> {
        read_small(self.open()?, limit)
    }
}

impl Drop for FreshBlob {
    fn drop(&mut self) {
        if !self.is_part {
            // A published blob has been renamed.
            self.disk.0.remove_file(&self.path).ok();
        }
    }
}
