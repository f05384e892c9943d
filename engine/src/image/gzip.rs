//! Compresses a layer with gzip on several cores.
//!
//! The stream is split into parts of fixed size, and each becomes a separate gzip member: a gzip file may have many, and every image
//! client reads all of them. The result does not depend on the number of cores, so a layer usually gets the same digest again; another
//! version of the compressor, or another CPU, may produce other bytes.

use std::io::{self, Read, Write};

use flate2::{Compression, GzBuilder};
use parking_lot::{Condvar, Mutex};

/// To be increased whenever the output for the same layer changes: another part size, level or compressor. Remembered digests of other
/// forms are ignored.
pub(super) const GZIP_FORM: u32 = 1;

/// Uncompressed bytes per member: large enough that the empty dictionary at its start costs less than 1 %.
const MEMBER_BYTES: usize = 1 << 20;

/// 1.5 times as fast as zlib's default, 6, for 4 % more bytes.
const GZIP_LEVEL: u32 = 2;

/// State shared by the threads for reading.
struct Input<R> {
    source: R,
    /// Number of the next member.
    next: usize,
    ended: bool,
}

/// State shared by the threads for writing.
struct Output<W> {
    target: W,
    /// Number of the member that is written next.
    next: usize,
    error: Option<io::Error>,
}

/// Compresses `source` into `target` with this many threads. Each holds one member, which bounds the memory.
pub(super) fn compress<W: Write + Send>(source: impl Read + Send, target: W, threads: usize) -> io::Result<W> {
    compress_by(MEMBER_BYTES, source, target, threads)
}

fn compress_by<W: Write + Send>(
    member_bytes: usize,
    source: impl Read + Send,
    target: W,
    threads: usize,
) -> io::Result<W> {
    let input = Mutex::new(Input { source, next: 0, ended: false });
    let output = Mutex::new(Output { target, next: 0, error: None });
    let written = Condvar::new();
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                if let Err(error) = members(member_bytes, &input, &output, &written) {
                    output.lock().error.get_or_insert(error);
                }
                written.notify_all();
            });
        }
    });
    let output = output.into_inner();
    output.error.map_or(Ok(output.target), Err)
}

/// One thread: reads a part, compresses it, waits for its turn, writes it.
fn members<R: Read, W: Write>(
    member_bytes: usize,
    input: &Mutex<Input<R>>,
    output: &Mutex<Output<W>>,
    written: &Condvar,
) -> io::Result<()> {
    let mut piece = Vec::with_capacity(member_bytes);
    loop {
        let number = {
            let mut input = input.lock();
            piece.clear();
            if !input.ended {
                // A part that cannot be read leaves a gap in the order: the other threads must not wait for it.
                input.ended = true;
                input.source.by_ref().take(member_bytes as u64).read_to_end(&mut piece)?;
                input.ended = piece.len() < member_bytes;
            }
            // An empty layer still needs one member.
            if piece.is_empty() && input.next > 0 {
                return Ok(());
            }
            input.next += 1;
            input.next - 1
        };
        // No time and no name in the header: the output depends on the content only.
        let mut encoder = GzBuilder::new().write(Vec::with_capacity(member_bytes / 2), Compression::new(GZIP_LEVEL));
        encoder.write_all(&piece)?;
        let member = encoder.finish()?;
        let mut output = output.lock();
        while output.next != number && output.error.is_none() {
            written.wait(&mut output);
        }
        if output.error.is_some() {
            return Ok(());
        }
        output.target.write_all(&member)?;
        output.next += 1;
        written.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEST_MEMBER_BYTES: usize = 10_000;

    fn text(bytes: usize) -> Vec<u8> {
        (0_u32..)
            .flat_map(|number| format!("{}\n", number.wrapping_mul(2_654_435_761)).into_bytes())
            .take(bytes)
            .collect()
    }

    #[test]
    fn gzip_output_does_not_depend_on_the_thread_count() {
        for bytes in [0, 1, TEST_MEMBER_BYTES, 3 * TEST_MEMBER_BYTES + 17] {
            let plain = text(bytes);
            let one = compress_by(TEST_MEMBER_BYTES, &plain[..], Vec::new(), 1).unwrap();
            assert_eq!(one, compress_by(TEST_MEMBER_BYTES, &plain[..], Vec::new(), 5).unwrap(), "{bytes} bytes");
            let mut back = Vec::new();
            flate2::bufread::MultiGzDecoder::new(&one[..]).read_to_end(&mut back).unwrap();
            assert!(back == plain, "{bytes} bytes come back as {}", back.len());
        }
    }

    #[test]
    fn failing_source_or_target_stops_all_threads() {
        let broken = |_: &mut [u8]| -> io::Result<usize> { Err(io::Error::other("broken")) };
        struct Source<F>(F);
        impl<F: FnMut(&mut [u8]) -> io::Result<usize>> Read for Source<F> {
            fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
                (self.0)(buffer)
            }
        }
        let plain = text(5 * TEST_MEMBER_BYTES / 2);
        assert!(compress_by(TEST_MEMBER_BYTES, plain.chain(Source(broken)), Vec::new(), 4).is_err());
        let mut small = [0; 100];
        assert!(compress_by(TEST_MEMBER_BYTES, &plain[..], &mut small[..], 4).is_err());
    }
}
