//! What all requests and answers share: errors, quoted output, times, words and the frames of streams.

pub mod clock;
pub mod error;
pub mod excerpt;
#[cfg(test)]
pub(crate) mod schema;
pub mod stream;
pub(crate) mod word;
