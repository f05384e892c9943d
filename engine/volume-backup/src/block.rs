//! A file's content as blocks at fixed offsets, and the blobs that stand for holes.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::LazyLock;

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use crate::error::Error;
use crate::id::Id;
use crate::index::BlobKind;
use crate::pack::BlobWriter;

/// Databases change pages in place, so fixed offsets find the unchanged parts without a rolling hash.
pub(crate) const BLOCK_BYTES: u64 = 1 << 20;

/// The sizes of the blobs of zeros. The larger is restic's largest blob, and keeps the list of 1 TiB of holes at 9 MB.
const HOLE_BYTES: [u64; 2] = [8 * BLOCK_BYTES, BLOCK_BYTES];

static HOLES: LazyLock<[(u64, Id); 2]> =
    LazyLock::new(|| HOLE_BYTES.map(|size| (size, Id::of(&vec![0; size as usize]))));

/// The smallest hole of the usual file systems.
pub(crate) const PAGE_BYTES: usize = 4096;

/// Whether a blob of that length is one of those that stand for holes.
pub(crate) fn is_hole(id: Id, length: u64) -> bool {
    HOLE_BYTES.contains(&length) && HOLES.contains(&(length, id))
}

/// Stores the first `size` bytes of the file without reading its holes.
pub(crate) fn store(
    file: &File,
    size: u64,
    blobs: &mut BlobWriter<'_>,
    progress: &dyn Fn(u64),
    failed: &dyn Fn(io::Error) -> Error,
) -> Result<Vec<Id>, Error> {
    let (mut content, mut offset, mut data) = (Vec::new(), 0, 0);
    while offset < size {
        if data <= offset && size - offset >= BLOCK_BYTES {
            data = match seek(file, SeekFrom::Data(offset)) {
                Err(Errno::NXIO) => size,
                other => other.unwrap_or(offset).min(size),
            };
        }
        let length = match HOLE_BYTES.iter().position(|length| offset + length <= data) {
            Some(which) => {
                let (length, id) = HOLES[which];
                if !blobs.has(BlobKind::Data, id) {
                    blobs.add(BlobKind::Data, vec![0; length as usize])?;
                }
                content.push(id);
                length
            }
            None => {
                let length = BLOCK_BYTES.min(size - offset);
                let mut block = vec![0; length as usize];
                file.read_exact_at(&mut block, offset).map_err(failed)?;
                content.push(blobs.add(BlobKind::Data, block)?);
                length
            }
        };
        offset += length;
        progress(length);
    }
    Ok(content)
}

/// Writes into a file that already has its size. Whole pages of zeros stay holes.
pub(crate) fn write(file: &File, offset: u64, content: &[u8]) -> io::Result<()> {
    let mut start = 0;
    for (number, page) in content.as_chunks::<PAGE_BYTES>().0.iter().enumerate() {
        if *page == [0; PAGE_BYTES] {
            file.write_all_at(&content[start..number * PAGE_BYTES], offset + start as u64)?;
            start = (number + 1) * PAGE_BYTES;
        }
    }
    file.write_all_at(&content[start..], offset + start as u64)
}
