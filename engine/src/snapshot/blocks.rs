//! The content of one file, with its holes. The file may change while it is read.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, copy_file_range, fallocate};
use nix::unistd::{Whence, lseek};

/// Bytes that are compared at once: both buffers stay in the CPU's cache.
pub(super) const COMPARED_BYTES: usize = 128 << 10;
/// Bytes that are copied at once, between two looks at the deadline.
const COPIED_BYTES: u64 = 16 << 20;

fn signed(offset: u64) -> i64 {
    i64::try_from(offset).unwrap_or(i64::MAX)
}

/// The next range with data at or after an offset, below `size`.
pub(super) fn next_data(file: &File, offset: u64, size: u64) -> io::Result<Option<Range<u64>>> {
    let seek = |from: u64, whence| lseek(file, signed(from), whence).map(i64::unsigned_abs);
    let found = match seek(offset, Whence::SeekData).and_then(|start| Ok(start..seek(start, Whence::SeekHole)?)) {
        Ok(range) => range.start..range.end.max(range.start + 1).min(size),
        Err(Errno::ENXIO) => return Ok(None),
        // The file system does not tell where holes are.
        Err(Errno::EINVAL | Errno::EOPNOTSUPP) => offset..size,
        Err(errno) => return Err(errno.into()),
    };
    Ok(Some(found).filter(|range| !range.is_empty()))
}

/// Fills a buffer; what lies behind the end of the file reads as zeros.
pub(super) fn read(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read_at(&mut buffer[filled..], offset + filled as u64)? {
            0 => break,
            count => filled += count,
        }
    }
    buffer[filled..].fill(0);
    Ok(())
}

/// Makes a range read as zeros, without blocks where the file system can.
pub(super) fn clear(file: &File, range: Range<u64>) -> io::Result<()> {
    let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    let mut offset = range.start;
    while let Some(data) = next_data(file, offset, range.end)? {
        match fallocate(file, flags, signed(data.start), signed(data.end - data.start)) {
            Err(Errno::EOPNOTSUPP) => {
                for (at, length) in pieces(data.clone()) {
                    file.write_all_at(&vec![0; length], at)?;
                }
            }
            result => result?,
        }
        offset = data.end;
    }
    Ok(())
}

fn pieces(range: Range<u64>) -> impl Iterator<Item = (u64, usize)> {
    let end = range.end;
    range.step_by(COMPARED_BYTES).map(move |at| (at, (end - at).min(COMPARED_BYTES as u64) as usize))
}

/// Copies a file into an empty one. `step` gets the bytes of each piece, and may end the copy.
pub(super) fn copy(from: &File, to: &File, size: u64, step: &mut dyn FnMut(u64) -> io::Result<()>) -> io::Result<()> {
    let mut offset = 0;
    while offset < size
        && let Some(data) = next_data(from, offset, size)?
    {
        offset = data.start;
        while offset < data.end {
            let (mut source, mut target) = (signed(offset), signed(offset));
            let most = (data.end - offset).min(COPIED_BYTES) as usize;
            match copy_file_range(from, Some(&mut source), to, Some(&mut target), most) {
                // The file has become shorter.
                Ok(0) => return to.set_len(size),
                Ok(count) => {
                    offset += count as u64;
                    // The disk works while the rest is copied, so the final sync is short.
                    if offset < data.end {
                        crate::sys::file::begin_write_back(to);
                    }
                    step(count as u64)?;
                }
                Err(Errno::EXDEV | Errno::EINVAL | Errno::EOPNOTSUPP | Errno::ENOSYS) => {
                    return update(from, to, size, step);
                }
                Err(errno) => return Err(errno.into()),
            }
        }
    }
    if offset < size { to.set_len(size) } else { Ok(()) }
}

/// Makes a file equal to another one by writing only the pieces that differ.
pub(super) fn update(from: &File, to: &File, size: u64, step: &mut dyn FnMut(u64) -> io::Result<()>) -> io::Result<()> {
    to.set_len(size)?;
    let length = size.min(COMPARED_BYTES as u64) as usize;
    let (mut wanted, mut present) = (vec![0; length], vec![0; length]);
    let mut offset = 0;
    while let Some(data) = next_data(from, offset, size)? {
        clear(to, offset..data.start)?;
        offset = data.end;
        for (at, length) in pieces(data) {
            read(from, &mut wanted[..length], at)?;
            read(to, &mut present[..length], at)?;
            if wanted[..length] != present[..length] {
                to.write_all_at(&wanted[..length], at)?;
            }
            step(length as u64)?;
        }
    }
    clear(to, offset..size)
}
