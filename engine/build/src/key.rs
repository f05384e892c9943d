//! Cache keys: digests of everything that decides the result of a step.

use orch_engine::image::Digest;
use sha2::{Digest as _, Sha256};

/// Increase it when an unchanged step starts to give a different result.
const KEY_VERSION: u8 = 3;

/// A key being written. Every field is preceded by its length, so that no two descriptions give the same bytes.
#[derive(Clone)]
pub(crate) struct Key(Sha256);

impl Key {
    pub(crate) fn new(kind: &str) -> Self {
        let mut key = Self(Sha256::new());
        key.0.update([KEY_VERSION]);
        key.text(kind);
        key
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.update((bytes.len() as u64).to_le_bytes());
        self.0.update(bytes);
        self
    }

    pub(crate) fn text(&mut self, text: &str) -> &mut Self {
        self.bytes(text.as_bytes())
    }

    pub(crate) fn number(&mut self, number: u64) -> &mut Self {
        self.0.update(number.to_le_bytes());
        self
    }

    pub(crate) fn texts<'t>(&mut self, texts: impl ExactSizeIterator<Item = &'t str>) -> &mut Self {
        self.number(texts.len() as u64);
        for text in texts {
            self.text(text);
        }
        self
    }

    /// A part that may be missing.
    pub(crate) fn digest(&mut self, digest: Option<Digest>) -> &mut Self {
        self.text(&digest.map(|digest| digest.to_string()).unwrap_or_default())
    }

    pub(crate) fn finish(self) -> Digest {
        let bytes: [u8; 32] = self.0.finalize().into();
        let hex = hex::encode(bytes);
        // 32 bytes always give 64 digits.
        Digest::from_hex(&hex).unwrap_or_else(|| Digest::of(&bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_do_not_run_into_each_other() {
        let key = |parts: &[&str]| {
            let mut key = Key::new("run");
            for part in parts {
                key.text(part);
            }
            key.finish()
        };
        assert_ne!(key(&["ab", "c"]), key(&["a", "bc"]));
        assert_ne!(key(&["a"]), key(&["a", ""]));
        assert_eq!(key(&["a"]), key(&["a"]));
    }
}
