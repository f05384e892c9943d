//! Small tar archives with every kind of entry and extension.

use tar::{EntryType, Header};

const BLOCK_BYTES: usize = 512;

/// The archive with a valid checksum in each block that has the magic of a header. Without that, no mutated header would be read.
pub(crate) fn with_checksums(input: &[u8]) -> Vec<u8> {
    let mut archive = input.to_vec();
    for block in archive.as_chunks_mut::<BLOCK_BYTES>().0.iter_mut().filter(|block| block[257..].starts_with(b"ustar"))
    {
        let mut header = Header::from_byte_slice(block).clone();
        header.set_cksum();
        block.copy_from_slice(header.as_bytes());
    }
    archive
}

fn header(mut header: Header, kind: u8, path: &[u8], link: &[u8], size: usize) -> Header {
    // The library's setters refuse the paths that matter most.
    let old = header.as_old_mut();
    for (field, text) in [(&mut old.name, path), (&mut old.linkname, link)] {
        field.iter_mut().zip(text).for_each(|(place, byte)| *place = *byte);
    }
    header.set_entry_type(EntryType::new(kind));
    header.set_mode(0o755);
    if matches!(kind, b'3' | b'4') {
        // A major number for local use, which has no driver. In a layer, device 0:0 would be a whiteout.
        header.set_device_major(60).expect("the header is ustar");
    }
    header.set_mtime(1_700_000_000);
    header.set_size(size as u64);
    header
}

fn blocks(mut header: Header, data: &[u8]) -> Vec<u8> {
    header.set_cksum();
    let mut bytes = [header.as_bytes(), data].concat();
    bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
    bytes
}

/// An entry with data.
pub(crate) fn entry(kind: u8, path: impl AsRef<[u8]>, data: impl AsRef<[u8]>) -> Vec<u8> {
    blocks(header(Header::new_ustar(), kind, path.as_ref(), b"", data.as_ref().len()), data.as_ref())
}

/// A hard (`1`) or symbolic (`2`) link.
pub(crate) fn link(kind: u8, path: impl AsRef<[u8]>, target: impl AsRef<[u8]>) -> Vec<u8> {
    blocks(header(Header::new_ustar(), kind, path.as_ref(), target.as_ref(), 0), b"")
}

/// A PAX header for the next entry (`x`) or for all (`g`).
fn pax(kind: u8, records: &[&str]) -> Vec<u8> {
    // Three digits, a blank and a newline.
    let records: Vec<_> = records.iter().map(|record| format!("{:03} {record}\n", record.len() + 5)).collect();
    entry(kind, "pax", records.concat())
}

/// The old GNU format: one part in the header, and one in the next block.
fn gnu_sparse() -> Vec<u8> {
    let mut header = header(Header::new_gnu(), b'S', b"holes", b"", 4);
    let gnu = header.as_gnu_mut().expect("the header is GNU's");
    gnu.sparse[0].set_offset(4096);
    gnu.sparse[0].set_length(2);
    gnu.set_real_size(20_000);
    gnu.set_is_extended(true);
    let mut more = tar::GnuExtSparseHeader::new();
    more.sparse_mut()[0].set_offset(12_288);
    more.sparse_mut()[0].set_length(2);
    blocks(header, &[more.as_bytes().as_slice(), b"abcd"].concat())
}

pub(crate) fn all() -> Vec<Vec<u8>> {
    let file = |path: &str| entry(b'0', path, "text");
    let mut wide = header(Header::new_gnu(), b'0', b"wide", b"", 0);
    // Too large for octal digits.
    wide.set_uid(3_000_000_000);
    let mut prefixed = header(Header::new_ustar(), b'0', b"name", b"", 0);
    prefixed.as_ustar_mut().expect("the header is ustar").prefix[..3].copy_from_slice(b"a/b");
    let archives = [
        vec![entry(b'5', "./", ""), entry(b'5', "a/", ""), file("a/b"), link(b'1', "c", "a/b"), link(b'2', "d", "a")],
        vec![entry(b'6', "fifo", ""), entry(b'3', "char", ""), entry(b'4', "block", ""), entry(b'V', "label", "")],
        vec![blocks(wide, b""), blocks(prefixed, b""), blocks(header(Header::new_old(), 0, b"v7", b"", 0), b"")],
        vec![entry(b'L', "long", "n/".repeat(60) + "n\0"), entry(b'K', "long", "t".repeat(120)), link(b'2', "l", "t")],
        vec![pax(b'g', &["uid=7", "gid=8"]), pax(b'x', &["path=a/é", "size=4", "mtime=-1.25"]), file("a")],
        vec![pax(b'x', &["SCHILY.xattr.user.a%3Db=c\nd"]), file("a"), pax(b'x', &["linkpath=a"]), link(b'1', "b", "")],
        vec![gnu_sparse()],
        vec![pax(b'x', &["GNU.sparse.size=9000", "GNU.sparse.offset=8192", "GNU.sparse.numbytes=4"]), file("s")],
        vec![pax(b'x', &["GNU.sparse.size=9000", "GNU.sparse.map=0,1,8192,3"]), file("s")],
        vec![
            pax(b'x', &["GNU.sparse.major=1", "GNU.sparse.minor=0", "GNU.sparse.name=s", "GNU.sparse.realsize=9000"]),
            entry(b'0', "map", format!("{:\0<512}text", "1\n8192\n4\n")),
        ],
        // From the root of an extraction, and from that of a layer, these links lead to the scratch folder's `outside`.
        vec![link(b'2', "l", "../outside"), file("l/file"), link(b'1', "h", "l/file")],
        vec![link(b'2', "l", "../../../../outside"), entry(b'5', "outside", ""), file("l/file")],
        vec![file("a/b"), entry(b'0', "a/.wh.b", ""), entry(b'0', "a/.wh..wh..opq", ""), entry(b'0', ".wh.d", "")],
    ];
    archives.iter().map(|entries| [entries.concat(), vec![0; BLOCK_BYTES]].concat()).collect()
}
