//! Reads a file that must be small. A large one is a mistake, and must not fill the memory.

use std::io::{self, Read};

/// No request to the API is larger.
pub const MAX_DOCKERFILE_BYTES: u64 = 16 << 20;

/// All bytes of a source.
///
/// # Errors
/// Those of the source. `FileTooLarge` if it has more than `limit` bytes, which is a number of MiB.
pub fn read(source: impl Read, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(limit + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > limit {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("it has more than {} MiB", limit >> 20)));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_without_an_end_is_refused_and_one_at_the_limit_is_read() {
        assert_eq!(read(io::repeat(0), 1 << 20).unwrap_err().to_string(), "it has more than 1 MiB");
        assert_eq!(read(io::repeat(0).take(1 << 20), 1 << 20).unwrap().len(), 1 << 20);
    }
}
