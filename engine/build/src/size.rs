//! The size limit of build contexts that clients send.

use std::io::{self, Read};

/// A build context exceeds this host's limit.
#[derive(Debug, thiserror::Error)]
#[error(
    "the build context is larger than {} MB, the limit of this node: exclude files with .dockerignore, or raise \
     ORCH_BUILD_CONTEXT_LIMIT of its agent",
    most.div_ceil(1_000_000)
)]
pub struct ContextTooLarge {
    /// The limit in bytes.
    pub most: u64,
}

impl From<ContextTooLarge> for io::Error {
    fn from(error: ContextTooLarge) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// A reader that fails beyond a limit.
pub struct Limited<R> {
    content: R,
    left: u64,
    most: u64,
}

impl<R: Read> Limited<R> {
    /// Reads at most `most` bytes.
    pub fn new(content: R, most: u64) -> Self {
        Self { content, left: most, most }
    }

    /// Bytes that were read.
    pub fn bytes_read(&self) -> u64 {
        self.most - self.left
    }
}

impl<R: Read> Read for Limited<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.content.read(buffer)?;
        self.left = self.left.checked_sub(count as u64).ok_or(ContextTooLarge { most: self.most })?;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_than_the_limit_is_refused() {
        let read = |most| io::copy(&mut Limited::new([0; 1000].as_slice(), most), &mut io::sink());
        assert_eq!(read(1000).unwrap(), 1000);
        let error = read(999).unwrap_err().to_string();
        assert!(error.starts_with("the build context is larger than 1 MB"), "{error}");
    }
}
