//! The file `config`, whose presence makes a place a repository: opening it, and creating it exactly once.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::cipher::{Cipher, random};
use crate::error::Error;
use crate::id::Id;
use crate::json;
use crate::key::KeyFile;
use crate::storage::{Kind, Name, Storage};
use crate::vault::MAX_SMALL_FILE_BYTES;

/// As many as restic tries. Each costs a run of scrypt.
pub(crate) const MAX_KEYS: usize = 20;

/// A creator writes `config` one request after its key. A key that stays alone for this long is that of a dead one.
const ABANDONED_KEY_AGE: Duration = Duration::from_secs(2);

/// Creators that meet wait a random time of at most 255 ms, so these are far more rounds than they need.
const MAX_CREATION_ROUNDS: usize = 200;

#[derive(Serialize, Deserialize)]
pub(crate) struct Config {
    pub(crate) version: u32,
    pub(crate) id: String,
    #[serde(default)]
    chunker_polynomial: String,
}

/// Opens the repository. With `tidy`, it removes keys that creators left who lost a race: restic fails on them.
pub(crate) fn open(storage: &Storage, passphrase: &str, tidy: bool) -> Result<(Config, Cipher), Error> {
    let sealed = read(storage)?.ok_or_else(|| Error::Missing { location: storage.location.clone() })?;
    let keys = storage.list(Kind::Key)?;
    let (mut opened, mut strays, mut damage) = (None, Vec::new(), None);
    for &id in keys.iter().take(MAX_KEYS) {
        let name = Name::File(Kind::Key, id);
        let attempt = storage.read(name, MAX_SMALL_FILE_BYTES).and_then(|text| {
            let Some(text) = text else { return Ok(None) };
            let file: KeyFile = serde_json::from_slice(&text).map_err(|error| storage.damaged(name, error))?;
            if opened.is_some() && !file.is_ours() {
                return Ok(None);
            }
            let cipher = file.open(passphrase).map_err(|reason| storage.damaged(name, reason))?;
            Ok(cipher.map(|cipher| (cipher.open(&sealed), cipher, file.is_ours())))
        });
        match attempt {
            Ok(Some((Some(text), cipher, _))) => opened = Some((text, cipher)),
            Ok(Some((None, _, is_ours))) => {
                strays.extend(is_ours.then_some(id));
                damage = Some(storage.damaged(Name::Config, "it does not decrypt"));
            }
            Ok(None) => {}
            Err(error @ Error::Damaged { .. }) => damage = Some(error),
            Err(error) => return Err(error),
        }
        if opened.is_some() && !tidy {
            break;
        }
    }
    let Some((text, cipher)) = opened else {
        let no_key = keys.is_empty().then(|| storage.damaged(Kind::Key.folder(), "there is no key"));
        return Err(damage.or(no_key).unwrap_or_else(|| Error::Passphrase { location: storage.location.clone() }));
    };
    let config: Config = serde_json::from_slice(&text).map_err(|error| storage.damaged(Name::Config, error))?;
    if !matches!(config.version, 1 | 2) {
        let (location, version) = (&storage.location, config.version);
        let reason = format!("the repository {location} has version {version} of the format; 1 and 2 are supported");
        return Err(Error::Refused { reason });
    }
    for id in strays.into_iter().filter(|_| tidy) {
        let _ = storage.remove(Kind::Key, id);
    }
    Ok((config, cipher))
}

/// The encrypted `config`; `None` in an empty place.
fn read(storage: &Storage) -> Result<Option<Vec<u8>>, Error> {
    if let Some(sealed) = storage.read(Name::Config, MAX_SMALL_FILE_BYTES)? {
        return Ok(Some(sealed));
    }
    let Some(file) = storage.foreign_file()? else { return Ok(None) };
    // The file may be that of a creator who has finished meanwhile.
    let sealed = storage.read(Name::Config, MAX_SMALL_FILE_BYTES)?;
    sealed.map(Some).ok_or_else(|| Error::Occupied { location: storage.location.clone(), file })
}

/// Creates the repository in an empty place, or opens that of a faster creator.
///
/// A creator writes its key, lists the keys, and goes on only if it is alone. That decides a race also on servers that
/// ignore the condition under which `config` is written.
pub(crate) fn create(storage: &Storage, passphrase: &str) -> Result<(Config, Cipher), Error> {
    if passphrase.is_empty() {
        return Err(Error::Refused { reason: "the passphrase of a new repository must not be empty".to_owned() });
    }
    let (mut key, cipher) = KeyFile::generate(passphrase);
    let config =
        Config { version: 2, id: Id(random()).to_string(), chunker_polynomial: format!("{:x}", chunker_polynomial()) };
    let sealed = cipher.seal(&json::encode(&config));
    storage.create()?;
    let mut seen_at = HashMap::new();
    for _ in 0..MAX_CREATION_ROUNDS {
        if read(storage)?.is_some() {
            break;
        }
        let own = storage.add(Kind::Key, key.stamped())?;
        let mut others = storage.list(Kind::Key)?;
        others.retain(|id| *id != own);
        let ages = others.iter().map(|id| seen_at.entry(*id).or_insert_with(Instant::now).elapsed());
        if ages.min().is_none_or(|age| age >= ABANDONED_KEY_AGE) && read(storage)?.is_none() {
            storage.write(Name::Config, sealed.clone())?;
            // The content decides: a repeated request is refused because of its own first attempt.
            if read(storage)?.is_none_or(|found| found == sealed) {
                others.into_iter().try_for_each(|id| storage.remove(Kind::Key, id))?;
                return Ok((config, cipher));
            }
        }
        storage.remove(Kind::Key, own)?;
        std::thread::sleep(Duration::from_millis(random::<1>()[0].into()));
    }
    open(storage, passphrase, true)
}

/// A random irreducible polynomial of degree 53 over GF(2). Only restic uses it, to cut the files of its own backups; with a known one, the
/// sizes of their blocks would betray known files.
fn chunker_polynomial() -> u64 {
    let candidates = std::iter::repeat_with(|| u64::from_le_bytes(random()) >> 11 | 1 << 53 | 1);
    candidates.into_iter().find(|it| is_irreducible(*it)).expect("the candidates never end")
}

/// Rabin's test for the prime degree 53: the polynomial has no root, and divides x^(2^53) - x.
fn is_irreducible(polynomial: u64) -> bool {
    let square = |value: u64| {
        (0..53).rev().fold(0, |product: u64, bit| {
            let shifted = if product >> 52 == 1 { product << 1 ^ polynomial } else { product << 1 };
            if value >> bit & 1 == 1 { shifted ^ value } else { shifted }
        })
    };
    polynomial & 1 == 1 && polynomial.count_ones() % 2 == 1 && (0..53).fold(0b10, |power, _| square(power)) == 0b10
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_repository_gets_its_own_irreducible_polynomial() {
        // That of restic's tests, and (x^2 + x + 1)(x^51 + x + 1).
        assert!(is_irreducible(0x3d_a335_8b4d_c173) && !is_irreducible(0b111 << 51 | 0b1001));
        assert_ne!(chunker_polynomial(), chunker_polynomial());
    }
}
