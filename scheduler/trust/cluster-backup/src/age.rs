//! Encrypted files in the [age format](https://age-encryption.org/v1), which other tools open, too.
//!
//! The crate `age` does the cryptography. This module sets the cost of passphrases, and names the reasons why a file does not open.
#![expect(
    deprecated,
    reason = "the crate prefers post-quantum keys; users and schedules have X25519 keys, which every age tool reads"
)]

use std::fmt;
use std::io::{Read, Write};
use std::str::FromStr;

use age::secrecy::ExposeSecret;
use age::{DecryptError, Decryptor, Encryptor, scrypt, x25519};

/// The first line, without the version.
pub const FORMAT: &[u8; 19] = b"age-encryption.org/";

/// Cost of a new passphrase: scrypt uses 2^17 KiB of memory, as OWASP recommends.
const COST: u8 = 17;
/// Largest accepted cost: 1 GiB of memory. A file from elsewhere must not use up the host's.
const MAX_COST: u8 = 20;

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
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublicKey(x25519::Recipient);

/// A key that decrypts. As text it begins with `AGE-SECRET-KEY-1`.
#[derive(Clone)]
pub struct PrivateKey(x25519::Identity);

impl FromStr for PublicKey {
    type Err = NoKey;

    /// Reads a key in either case.
    fn from_str(text: &str) -> Result<Self, NoKey> {
        let key = text.to_ascii_lowercase().parse().map_err(|_| NoKey)?;
        // A point of low order has no private key and gives every sender the secret zero, at which the crate panics.
        let point = bech32::decode(text).ok().and_then(|(_, bytes)| bytes.try_into().ok()).ok_or(NoKey)?;
        if x25519_dalek::x25519([1; 32], point) == [0; 32] { Err(NoKey) } else { Ok(Self(key)) }
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for PrivateKey {
    type Err = NoKey;

    /// Reads a key file: one line with the key in either case, and comments that begin with `#`.
    fn from_str(text: &str) -> Result<Self, NoKey> {
        let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        let key = lines.next().ok_or(NoKey)?.to_ascii_uppercase().parse().map_err(|_| NoKey)?;
        lines.next().map_or(Ok(Self(key)), |_| Err(NoKey))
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
        Self(x25519::Identity::generate())
    }

    /// The key that encrypts for this one.
    pub fn public(&self) -> PublicKey {
        PublicKey(self.0.to_public())
    }

    /// The content of a key file.
    pub fn to_file(&self) -> String {
        format!("# public key: {}\n{}\n", self.public(), self.0.to_string().expose_secret())
    }
}

/// How a file is encrypted.
#[derive(Clone)]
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

/// Encrypts a file.
pub fn encrypt(content: &[u8], lock: Lock<'_>) -> Vec<u8> {
    encrypt_at(content, lock, COST)
}

fn encrypt_at(content: &[u8], lock: Lock<'_>, cost: u8) -> Vec<u8> {
    let recipient: Box<dyn age::Recipient> = match lock {
        Lock::Passphrase(passphrase) => {
            let mut recipient = scrypt::Recipient::new(passphrase.into());
            recipient.set_work_factor(cost);
            Box::new(recipient)
        }
        Lock::Key(PublicKey(key)) => Box::new(key),
    };
    let encryptor =
        Encryptor::with_recipients(std::iter::once(&*recipient)).expect("one recipient conflicts with no other");
    let written = encryptor.wrap_output(Vec::new()).and_then(|mut writer| {
        writer.write_all(content)?;
        writer.finish()
    });
    written.expect("writing to memory does not fail")
}

/// Reads a file for [`decrypt`]. Of a file in another format it reads only the beginning, which `decrypt` refuses.
///
/// # Errors
/// Those of the source.
pub fn read(mut source: impl Read) -> std::io::Result<Vec<u8>> {
    let mut file = Vec::new();
    source.by_ref().take(FORMAT.len() as u64).read_to_end(&mut file)?;
    if file == FORMAT {
        source.read_to_end(&mut file)?;
    }
    Ok(file)
}

/// Decrypts a file.
///
/// # Errors
/// See [`AgeError`]. Any changed, missing or additional byte is found.
pub fn decrypt(file: &[u8], unlock: Unlock<'_>) -> Result<Vec<u8>, AgeError> {
    if !file.starts_with(FORMAT) {
        return Err(AgeError::Foreign);
    }
    let decryptor = Decryptor::new_buffered(file).map_err(reason)?;
    let identity: Box<dyn age::Identity> = match (unlock, decryptor.is_scrypt()) {
        (Unlock::Passphrase(passphrase), true) => {
            let mut identity = scrypt::Identity::new(passphrase.into());
            identity.set_max_work_factor(MAX_COST);
            Box::new(identity)
        }
        (Unlock::Key(key), false) => Box::new(key.0.clone()),
        (Unlock::Passphrase(_), false) => return Err(AgeError::NeedsKey),
        (Unlock::Key(_), true) => return Err(AgeError::NeedsPassphrase),
    };
    let mut reader = decryptor.decrypt(std::iter::once(&*identity)).map_err(reason)?;
    let mut content = Vec::with_capacity(file.len());
    reader.read_to_end(&mut content).map_err(|_| AgeError::Damaged)?;
    Ok(content)
}

fn reason(error: DecryptError) -> AgeError {
    match error {
        DecryptError::UnknownFormat => AgeError::Newer,
        DecryptError::ExcessiveWork { .. } => AgeError::Costly,
        // Only a passphrase fails in this way: a key that unwraps nothing does not match.
        DecryptError::DecryptionFailed => AgeError::WrongPassphrase,
        DecryptError::NoMatchingKeys => AgeError::WrongKey,
        _ => AgeError::Damaged,
    }
}

#[cfg(test)]
mod tests;
