//! restic's authenticated encryption: a nonce, the text under AES-256 in counter mode, and its Poly1305-AES tag.

use aes::cipher::{BlockCipherEncrypt, InnerIvInit, KeyInit, StreamCipher};
use aes::{Aes128Enc, Aes256Enc};
use poly1305::Poly1305;
use poly1305::universal_hash::UniversalHash;
use ring::rand::{SecureRandom, SystemRandom};
use subtle::ConstantTimeEq;

/// The length of the nonce, and of the tag.
const PART_BYTES: usize = 16;

/// What encryption adds to a text.
pub(crate) const OVERHEAD_BYTES: usize = 2 * PART_BYTES;

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("every supported kernel has getrandom");
    bytes
}

pub(crate) struct Cipher {
    text: Aes256Enc,
    nonce: Aes128Enc,
    multiplier: [u8; 16],
}

impl Cipher {
    /// From 32 bytes for AES-256, then `k` and `r` of Poly1305-AES.
    pub(crate) fn new(key: &[u8; 64]) -> Self {
        Self {
            text: Aes256Enc::new_from_slice(&key[..32]).expect("32 bytes"),
            nonce: Aes128Enc::new_from_slice(&key[32..48]).expect("16 bytes"),
            multiplier: key[48..].try_into().expect("16 bytes"),
        }
    }

    /// Appends the encrypted text to `out`.
    pub(crate) fn seal_into(&self, text: &[u8], out: &mut Vec<u8>) {
        let nonce = random();
        out.reserve(text.len() + OVERHEAD_BYTES);
        out.extend_from_slice(&nonce);
        let start = out.len();
        out.extend_from_slice(text);
        self.apply(&nonce, &mut out[start..]);
        let tag = self.tag(&nonce, &out[start..]);
        out.extend_from_slice(&tag);
    }

    pub(crate) fn seal(&self, text: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        self.seal_into(text, &mut out);
        out
    }

    /// The text, unless it was changed or has another key.
    pub(crate) fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_first_chunk::<PART_BYTES>()?;
        let (text, tag) = rest.split_last_chunk::<PART_BYTES>()?;
        bool::from(self.tag(nonce, text).ct_eq(tag)).then(|| {
            let mut text = text.to_vec();
            self.apply(nonce, &mut text);
            text
        })
    }

    fn apply(&self, nonce: &[u8; PART_BYTES], text: &mut [u8]) {
        let core = ctr::CtrCore::inner_iv_init(self.text.clone(), nonce.into());
        ctr::Ctr128BE::<Aes256Enc>::from_core(core).apply_keystream(text);
    }

    fn tag(&self, nonce: &[u8; PART_BYTES], text: &[u8]) -> [u8; PART_BYTES] {
        let mut pad = (*nonce).into();
        self.nonce.encrypt_block(&mut pad);
        let mut key = [0; 32];
        key[..16].copy_from_slice(&self.multiplier);
        key[16..].copy_from_slice(&pad);
        let mut mac = Poly1305::new(&key.into());
        // Only `update` takes several blocks at a time.
        let (blocks, rest) = poly1305::Block::slice_as_chunks(text);
        mac.update(blocks);
        mac.compute_unpadded(rest).into()
    }
}
