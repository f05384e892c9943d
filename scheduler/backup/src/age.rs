//! Encrypted files in the [age format](https://age-encryption.org/v1), which other tools open, too.
//!
//! A random file key encrypts the content in chunks (ChaCha20-Poly1305). The header holds that key, encrypted with a passphrase (scrypt) or
//! for the owners of private keys (X25519). Not the crate `age`: it would add a hundred crates for translations and hardware keys. The
//! primitives are those of well-known crates.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use bech32::primitives::decode::CheckedHrpstring;
use bech32::{Bech32, Hrp};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};
use ring::{hkdf, hmac};
use x25519_dalek::{PublicKey as Point, StaticSecret};

/// The first line, without the version.
pub const FORMAT: &[u8; 19] = b"age-encryption.org/";
/// The only version.
const VERSION: &[u8] = b"v1";
/// Length of the file key, bytes.
const FILE_KEY_BYTES: usize = 16;
/// Length of the random number before the content, bytes.
const NONCE_BYTES: usize = 16;
/// Length of a salt of scrypt, bytes.
const SALT_BYTES: usize = 16;
/// Length of an authentication tag, bytes.
const TAG_BYTES: usize = 16;
/// Length of a chunk of the content, bytes.
const CHUNK_BYTES: usize = 64 << 10;
/// Columns of a full line of base64.
const COLUMNS: usize = 64;
/// A longer line is no part of a header.
const MAX_LINE_BYTES: usize = 4 << 10;

/// Cost of a new passphrase: scrypt uses 2^17 KiB of memory, as OWASP recommends.
const COST: u8 = 17;
/// Largest accepted cost: 1 GiB of memory. A file from elsewhere must not use up the host's.
const MAX_COST: u8 = 20;

/// Prefix of a public key as text.
const PUBLIC_PREFIX: &str = "age";
/// Prefix of a private key as text, which is written in capitals.
const PRIVATE_PREFIX: &str = "age-secret-key-";

/// Why a file cannot be decrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AgeError {
    /// Another kind of file.
    #[error("it is not an encrypted file (age)")]
    Foreign,
    /// A later version of the format.
    #[error("it has a later version of the age format")]
    Newer,
    /// Changed or cut.
    #[error("it is damaged or incomplete")]
    Damaged,
    /// The passphrase is wrong. A damaged header looks the same.
    #[error("the passphrase is wrong")]
    WrongPassphrase,
    /// Encrypted for other keys.
    #[error("it was encrypted for another key")]
    WrongKey,
    /// A private key was given.
    #[error("it was encrypted with a passphrase, not for a key")]
    NeedsPassphrase,
    /// A passphrase was given.
    #[error("it was encrypted for a key, not with a passphrase")]
    NeedsKey,
    /// The passphrase is too expensive to check.
    #[error("its passphrase takes more than 1 GiB of memory to check")]
    Costly,
}

/// A text is no key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not an age key")]
pub struct NoKey;

/// A key that encrypts. As text it begins with `age1`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PublicKey(Point);

/// A key that decrypts. As text it begins with `AGE-SECRET-KEY-1`.
#[derive(Clone)]
pub struct PrivateKey(StaticSecret);

fn read_key(text: &str, prefix: &str) -> Result<[u8; 32], NoKey> {
    let checked = CheckedHrpstring::new::<Bech32>(text).map_err(|_| NoKey)?;
    if checked.hrp() != Hrp::parse(prefix).map_err(|_| NoKey)? {
        return Err(NoKey);
    }
    checked.byte_iter().collect::<Vec<u8>>().try_into().map_err(|_| NoKey)
}

fn write_key(key: &[u8; 32], prefix: &str) -> Result<String, fmt::Error> {
    bech32::encode::<Bech32>(Hrp::parse(prefix).map_err(|_| fmt::Error)?, key).map_err(|_| fmt::Error)
}

impl FromStr for PublicKey {
    type Err = NoKey;

    fn from_str(text: &str) -> Result<Self, NoKey> {
        read_key(text, PUBLIC_PREFIX).map(|key| Self(Point::from(key)))
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&write_key(self.0.as_bytes(), PUBLIC_PREFIX)?)
    }
}

impl FromStr for PrivateKey {
    type Err = NoKey;

    /// Reads a key file: one line with the key, and comments that begin with `#`.
    fn from_str(text: &str) -> Result<Self, NoKey> {
        let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        let key = read_key(lines.next().ok_or(NoKey)?, PRIVATE_PREFIX)?;
        lines.next().map_or(Ok(Self(StaticSecret::from(key))), |_| Err(NoKey))
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKey")
    }
}

impl PrivateKey {
    /// A new key.
    pub fn generate() -> Self {
        Self(StaticSecret::from(random()))
    }

    /// The key that encrypts for this one.
    pub fn public(&self) -> PublicKey {
        PublicKey(Point::from(&self.0))
    }

    /// The content of a key file.
    pub fn to_file(&self) -> String {
        let key = write_key(self.0.as_bytes(), PRIVATE_PREFIX).unwrap_or_default().to_uppercase();
        format!("# public key: {}\n{key}\n", self.public())
    }
}

/// How a file is encrypted.
#[derive(Clone, Copy)]
pub enum Lock<'a> {
    /// With a passphrase.
    Passphrase(&'a str),
    /// For the owner of a private key.
    Key(PublicKey),
}

/// How a file is decrypted.
#[derive(Clone, Copy)]
pub enum Unlock<'a> {
    /// With a passphrase.
    Passphrase(&'a str),
    /// With a private key.
    Key(&'a PrivateKey),
}

/// # Panics
/// When the system has no random numbers, which it always has once it is up (getrandom(2)).
fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("a running system has random numbers");
    bytes
}

fn derive(secret: &[u8], salt: &[u8], info: &[u8]) -> [u8; 32] {
    let mut key = [0; 32];
    let info = [info];
    let expanded = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(secret);
    expanded.expand(&info, hkdf::HKDF_SHA256).and_then(|out| out.fill(&mut key)).expect("32 bytes are one block");
    key
}

fn cipher(key: &[u8; 32]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key).expect("the key has the cipher's length"))
}

fn scrypt_key(passphrase: &str, salt: &[u8], cost: u8) -> [u8; 32] {
    let salt = [b"age-encryption.org/v1/scrypt", salt].concat();
    let mut key = [0; 32];
    let params = scrypt::Params::new(cost, 8, 1).expect("the cost is limited");
    scrypt::scrypt(passphrase.as_bytes(), &salt, &params, &mut key).expect("the key has a valid length");
    key
}

fn x25519_key(shared: &[u8; 32], share: &Point, to: &Point) -> [u8; 32] {
    derive(shared, &[share.as_bytes(), to.as_bytes()].map(|part| &part[..]).concat(), b"age-encryption.org/v1/X25519")
}

/// Encrypts the file key. Each wrapping key is used once, so the nonce is constant.
fn wrap(key: &[u8; 32], file_key: &[u8; FILE_KEY_BYTES]) -> String {
    let mut sealed = file_key.to_vec();
    let nonce = Nonce::assume_unique_for_key([0; 12]);
    cipher(key).seal_in_place_append_tag(nonce, Aad::empty(), &mut sealed).expect("a key is short enough");
    BASE64.encode(sealed)
}

fn unwrap(key: &[u8; 32], mut body: Vec<u8>) -> Option<[u8; FILE_KEY_BYTES]> {
    let nonce = Nonce::assume_unique_for_key([0; 12]);
    let opened = cipher(key).open_in_place(nonce, Aad::empty(), &mut body).ok()?;
    (*opened).try_into().ok()
}

/// Encrypts a file.
pub fn encrypt(content: &[u8], lock: Lock<'_>) -> Vec<u8> {
    encrypt_at(content, lock, COST)
}

fn encrypt_at(content: &[u8], lock: Lock<'_>, cost: u8) -> Vec<u8> {
    let file_key = random::<FILE_KEY_BYTES>();
    let stanza = match lock {
        Lock::Passphrase(passphrase) => {
            let salt = random::<SALT_BYTES>();
            format!("scrypt {} {cost}\n{}", BASE64.encode(salt), wrap(&scrypt_key(passphrase, &salt, cost), &file_key))
        }
        Lock::Key(PublicKey(to)) => {
            let secret = StaticSecret::from(random());
            let share = Point::from(&secret);
            let key = x25519_key(secret.diffie_hellman(&to).as_bytes(), &share, &to);
            format!("X25519 {}\n{}", BASE64.encode(share.as_bytes()), wrap(&key, &file_key))
        }
    };
    let mut out = [&FORMAT[..], VERSION, b"\n-> ", stanza.as_bytes(), b"\n---"].concat();
    let tag = hmac::sign(&header_key(&file_key), &out);
    out.extend_from_slice(format!(" {}\n", BASE64.encode(tag)).as_bytes());
    let nonce = random::<NONCE_BYTES>();
    out.extend_from_slice(&nonce);
    let cipher = cipher(&derive(&file_key, &nonce, b"payload"));
    out.reserve(content.len() + (content.len() / CHUNK_BYTES + 1) * TAG_BYTES);
    let chunks = content.len().div_ceil(CHUNK_BYTES).max(1);
    for number in 0..chunks {
        let from = number * CHUNK_BYTES;
        let mut chunk = content[from..content.len().min(from + CHUNK_BYTES)].to_vec();
        let nonce = chunk_nonce(number, number + 1 == chunks);
        cipher.seal_in_place_append_tag(nonce, Aad::empty(), &mut chunk).expect("a chunk is short enough");
        out.extend_from_slice(&chunk);
    }
    out
}

fn header_key(file_key: &[u8; FILE_KEY_BYTES]) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &derive(file_key, b"", b"header"))
}

/// Eleven bytes with the chunk's number, and one that tells whether it is the last.
fn chunk_nonce(number: usize, is_last: bool) -> Nonce {
    let mut nonce = [0; 12];
    nonce[3..11].copy_from_slice(&(number as u64).to_be_bytes());
    nonce[11] = u8::from(is_last);
    Nonce::assume_unique_for_key(nonce)
}

/// A wrapped file key.
struct Stanza<'f> {
    arguments: Vec<&'f str>,
    body: Vec<u8>,
}

/// A parsed header.
struct Header<'f> {
    stanzas: Vec<Stanza<'f>>,
    /// The part that the tag authenticates.
    signed: &'f [u8],
    tag: Vec<u8>,
    /// Everything behind it.
    rest: &'f [u8],
}

/// Takes a line without its end.
fn line<'f>(rest: &mut &'f [u8]) -> Result<&'f str, AgeError> {
    let end = rest.iter().take(MAX_LINE_BYTES).position(|byte| *byte == b'\n').ok_or(AgeError::Damaged)?;
    let line = std::str::from_utf8(&rest[..end]).map_err(|_| AgeError::Damaged)?;
    *rest = &rest[end + 1..];
    Ok(line)
}

fn header(file: &[u8]) -> Result<Header<'_>, AgeError> {
    let mut rest = file.strip_prefix(FORMAT).ok_or(AgeError::Foreign)?;
    if line(&mut rest)?.as_bytes() != VERSION {
        return Err(AgeError::Newer);
    }
    let mut stanzas = Vec::new();
    loop {
        let begin = file.len() - rest.len();
        let first = line(&mut rest)?;
        if let Some(tag) = first.strip_prefix("--- ") {
            let tag = BASE64.decode(tag).map_err(|_| AgeError::Damaged)?;
            return Ok(Header { stanzas, signed: &file[..begin + 3], tag, rest });
        }
        let arguments: Vec<&str> = first.strip_prefix("-> ").ok_or(AgeError::Damaged)?.split(' ').collect();
        let mut body = String::new();
        loop {
            let part = line(&mut rest)?;
            body.push_str(part);
            if part.len() < COLUMNS {
                break;
            }
        }
        stanzas.push(Stanza { arguments, body: BASE64.decode(body).map_err(|_| AgeError::Damaged)? });
    }
}

/// The file key, with a passphrase. Nothing else may unwrap it, so that the passphrase also proves where the file comes from.
fn with_passphrase(stanzas: &[Stanza<'_>], passphrase: &str) -> Result<[u8; FILE_KEY_BYTES], AgeError> {
    let [Stanza { arguments, body }] = stanzas else { return Err(AgeError::NeedsKey) };
    let ["scrypt", salt, cost] = arguments[..] else { return Err(AgeError::NeedsKey) };
    let salt = BASE64.decode(salt).ok().filter(|salt| salt.len() == SALT_BYTES).ok_or(AgeError::Damaged)?;
    let is_number = cost.bytes().all(|digit| digit.is_ascii_digit()) && !cost.starts_with('0');
    let cost = cost.parse::<u8>().ok().filter(|_| is_number).ok_or(AgeError::Damaged)?;
    if cost > MAX_COST {
        return Err(AgeError::Costly);
    }
    unwrap(&scrypt_key(passphrase, &salt, cost), body.clone()).ok_or(AgeError::WrongPassphrase)
}

fn with_key(stanzas: &[Stanza<'_>], key: &PrivateKey) -> Result<[u8; FILE_KEY_BYTES], AgeError> {
    if stanzas.iter().any(|stanza| stanza.arguments[0] == "scrypt") {
        return Err(AgeError::NeedsPassphrase);
    }
    let open = |stanza: &Stanza<'_>| {
        let ["X25519", share] = stanza.arguments[..] else { return None };
        let share = Point::from(<[u8; 32]>::try_from(BASE64.decode(share).ok()?).ok()?);
        let shared = key.0.diffie_hellman(&share);
        let key = shared.was_contributory().then(|| x25519_key(shared.as_bytes(), &share, &Point::from(&key.0)))?;
        unwrap(&key, stanza.body.clone())
    };
    stanzas.iter().find_map(open).ok_or(AgeError::WrongKey)
}

/// Decrypts a file.
///
/// # Errors
/// See [`AgeError`]. Any changed, missing or additional byte is found.
pub fn decrypt(file: &[u8], unlock: Unlock<'_>) -> Result<Vec<u8>, AgeError> {
    let Header { stanzas, signed, tag, rest } = header(file)?;
    let file_key = match unlock {
        Unlock::Passphrase(passphrase) => with_passphrase(&stanzas, passphrase)?,
        Unlock::Key(key) => with_key(&stanzas, key)?,
    };
    hmac::verify(&header_key(&file_key), signed, &tag).map_err(|_| AgeError::Damaged)?;
    let (nonce, sealed) = rest.split_first_chunk::<NONCE_BYTES>().ok_or(AgeError::Damaged)?;
    let cipher = cipher(&derive(&file_key, nonce, b"payload"));
    let mut content = Vec::with_capacity(sealed.len());
    let chunks = sealed.len().div_ceil(CHUNK_BYTES + TAG_BYTES);
    for (number, chunk) in sealed.chunks(CHUNK_BYTES + TAG_BYTES).enumerate() {
        let (nonce, mut chunk) = (chunk_nonce(number, number + 1 == chunks), chunk.to_vec());
        let opened = cipher.open_in_place(nonce, Aad::empty(), &mut chunk).map_err(|_| AgeError::Damaged)?;
        // Only an empty file has an empty chunk.
        if opened.is_empty() && number > 0 {
            return Err(AgeError::Damaged);
        }
        content.extend_from_slice(opened);
    }
    if chunks == 0 { Err(AgeError::Damaged) } else { Ok(content) }
}

#[cfg(test)]
mod tests;
