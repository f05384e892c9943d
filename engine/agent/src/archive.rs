//! Opens the archives that clients copy into containers.

use std::io::{self, BufReader, Cursor, Read, Seek};
use std::path::Path;

use orch_engine::copy::verify_entries;
use orch_engine::image::{decompress, verify_checksum};

/// Where the header of a tar has its magic word.
const TAR_MAGIC: std::ops::Range<usize> = 257..262;

/// The content of an archive. A plain one is streamed, and has no limit of size. A compressed one is first stored in `scratch` and
/// verified: its checksum comes last, when its files would have replaced others.
pub(crate) fn uncompressed(mut body: impl Read + 'static, scratch: &Path) -> io::Result<Box<dyn Read>> {
    let mut head = Vec::new();
    (&mut body).take(TAR_MAGIC.end as u64).read_to_end(&mut head)?;
    let is_plain = head.get(TAR_MAGIC) == Some(b"ustar");
    let mut whole: Box<dyn Read> = Box::new(Cursor::new(head).chain(body));
    if is_plain {
        return Ok(whole);
    }
    let mut file = tempfile::tempfile_in(scratch)?;
    io::copy(&mut whole, &mut file)?;
    let mut content = || {
        file.rewind()?;
        decompress(BufReader::new(file.try_clone()?))
    };
    let mut trial = content()?;
    verify_entries(&mut trial)?;
    verify_checksum(&mut trial)?;
    drop(trial);
    Ok(Box::new(content()?))
}
