//! Tar archives: the reader, and extraction as `cp` and `volume import` do it.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::path::Path;

use orch_engine::copy::{self, CopyError, CopyIn};
use orch_engine::engine::VolumeFiles;
use orch_engine::root::Root;

use crate::engine::tar_reader::{Archive, ArchiveError, Kind};
use crate::input::choice;
use crate::scratch::Scratch;
use crate::tar_seeds::with_checksums;

/// A source that returns at most `most` bytes for each read, as a socket does.
struct Pieces<'a> {
    rest: &'a [u8],
    most: usize,
}

impl Read for Pieces<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = buffer.len().min(self.most);
        self.rest.read(&mut buffer[..length])
    }
}

/// The complete entries as text, each with its data if `reads_data`, and whether the archive ended without an error.
fn entries(bytes: &[u8], most: usize, reads_data: bool) -> (Vec<(String, Vec<u8>)>, bool) {
    let mut archive = Archive::new(Pieces { rest: bytes, most });
    let mut found = Vec::new();
    let mut read = || -> Result<(), ArchiveError> {
        while let Some(entry) = archive.next()? {
            assert!(!entry.path.contains(&0) && !entry.link.contains(&0), "the kernel sees the whole name");
            assert!(entry.mode <= 0o7777 && entry.mtime.1 < 1_000_000_000, "{entry:?}");
            let (mut data, mut buffer) = (Vec::new(), [0; 700]);
            while reads_data && let count @ 1.. = archive.read_data(&mut buffer)? {
                data.extend_from_slice(&buffer[..count]);
            }
            let mut end = 0;
            for extent in entry.sparse.iter().flatten() {
                assert!(extent.offset >= end, "the parts of a sparse file are in order");
                end = extent.offset + extent.length;
            }
            assert!(end <= entry.size, "the parts of a sparse file are inside it");
            if reads_data && entry.kind == Kind::File {
                let stored = entry.sparse.as_ref().map(|extents| extents.iter().map(|extent| extent.length).sum());
                assert_eq!(data.len() as u64, stored.unwrap_or(entry.size), "a file has the promised bytes");
            }
            let numbers = (entry.kind, entry.mode, entry.uid, entry.gid, entry.mtime, entry.size, entry.device);
            let names = (entry.path.escape_ascii(), entry.link.escape_ascii());
            found.push((format!("{} {} {:?}", names.0, names.1, (numbers, &entry.xattrs, &entry.sparse)), data));
        }
        archive.drain()
    };
    let is_whole = read().is_ok();
    assert!(archive.headers() <= bytes.len() as u64 / 512, "each header takes a block");
    (found, is_whole)
}

/// The entries depend neither on the size of reads nor on whether the caller reads their data. A cut archive yields a prefix.
pub(crate) fn read(input: &[u8]) -> bool {
    let bytes = with_checksums(input);
    let (all, is_whole) = entries(&bytes, usize::MAX, true);
    assert_eq!(entries(&bytes, 1 + choice(input, 600), true), (all.clone(), is_whole), "with short reads");
    let (skipped, ends) = entries(&bytes, usize::MAX, false);
    assert_eq!(ends, is_whole, "with skipped data");
    assert!(all.iter().zip(&skipped).all(|(one, other)| one.0 == other.0), "with skipped data");
    let (cut, _) = entries(&bytes[..choice(input, bytes.len())], usize::MAX, true);
    assert!(all.starts_with(&cut), "a cut archive yields a prefix");
    is_whole
}

fn open(folder: &Path) -> OwnedFd {
    File::open(folder).expect("the folder exists").into()
}

fn extracted(archive: &[u8], options: &CopyIn) -> (Scratch, Result<(), CopyError>) {
    let scratch = Scratch::new();
    let result = copy::extract(&Root::from(open(&scratch.inside())), "/", archive, options);
    scratch.assert_nothing_escaped();
    (scratch, result)
}

fn packed(scratch: &Scratch) -> Result<Vec<u8>, CopyError> {
    let mut archive = Vec::new();
    VolumeFiles::from(open(&scratch.inside())).pack(&mut archive).map(|()| archive)
}

/// With any options, nothing is written outside the destination. An export of the files is imported, and gives the same export.
pub(crate) fn extract(input: &[u8]) -> bool {
    let archive = with_checksums(input);
    let bits = choice(input, 31);
    let [keep_owner, replace_kinds, follow, keep_top, update] = [1, 2, 4, 8, 16].map(|bit| bits & bit != 0);
    drop(extracted(&archive, &CopyIn { keep_owner, replace_kinds, follow, keep_top, update, owner: None }));

    let as_volume = CopyIn { keep_owner: true, replace_kinds: true, keep_top: true, ..CopyIn::default() };
    let (first, Ok(())) = extracted(&archive, &as_volume) else { return false };
    let exported = packed(&first).expect("imported files can be exported");
    let (second, result) = extracted(&exported, &as_volume);
    result.expect("an export can be imported");
    let again = packed(&second).expect("imported files can be exported");
    assert_eq!(entries(&again, usize::MAX, true), entries(&exported, usize::MAX, true), "a copy has the same files");
    true
}
