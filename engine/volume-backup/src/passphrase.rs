//! Changes the passphrase of a repository: a new key file comes, and then the others go. One always opens the repository.
//!
//! The master key stays, so no backup is written again.

use crate::config::{self, MAX_KEYS};
use crate::error::Error;
use crate::id::Id;
use crate::key::KeyFile;
use crate::storage::{Kind, Name};
use crate::vault::{MAX_SMALL_FILE_BYTES, Vault};

/// The key files that can be read.
fn keys(vault: &Vault) -> Result<Vec<(Id, KeyFile)>, Error> {
    let mut keys = Vec::new();
    for id in vault.storage.list(Kind::Key)?.into_iter().take(MAX_KEYS) {
        let text = match vault.storage.read(Name::File(Kind::Key, id), MAX_SMALL_FILE_BYTES) {
            Err(Error::Damaged { .. }) => None,
            text => text?,
        };
        keys.extend(text.and_then(|text| serde_json::from_slice(&text).ok()).map(|file| (id, file)));
    }
    Ok(keys)
}

/// Whether a passphrase gets the master key from a file. A creator that has lost a race may have left a file with another one.
fn opens(vault: &Vault, file: &KeyFile, passphrase: &str) -> bool {
    let Ok(Some(cipher)) = file.open(passphrase) else { return false };
    cipher.open(&vault.cipher.seal(b"probe")).is_some()
}

fn wrong_passphrase(vault: &Vault) -> Error {
    Error::Passphrase { location: vault.storage.location.clone() }
}

pub(crate) fn add(vault: &Vault, present: &str, new: &str) -> Result<(), Error> {
    if new.is_empty() {
        return Err(Error::Refused { reason: "the new passphrase must not be empty".to_owned() });
    }
    let keys = keys(vault)?;
    if keys.iter().any(|(_, file)| opens(vault, file, new)) {
        return Ok(());
    }
    if vault.storage.list(Kind::Key)?.len() >= MAX_KEYS {
        let reason = format!("the repository has {MAX_KEYS} keys already; `restic key remove` removes one");
        return Err(Error::Refused { reason });
    }
    let source = keys.iter().find(|(_, file)| opens(vault, file, present));
    let file = source.and_then(|(_, file)| file.with_passphrase(present, new));
    vault.storage.add(Kind::Key, file.ok_or_else(|| wrong_passphrase(vault))?.stamped())?;
    config::open(&vault.storage, new, false).map(drop)
}

pub(crate) fn remove_others(vault: &Vault, kept: &str, former: &str) -> Result<(), Error> {
    let (own, others): (Vec<_>, Vec<_>) = keys(vault)?.into_iter().partition(|(_, file)| opens(vault, file, kept));
    if own.is_empty() {
        return Err(wrong_passphrase(vault));
    }
    for (id, file) in others {
        if file.is_ours() || opens(vault, &file, former) {
            vault.storage.remove(Kind::Key, id)?;
        }
    }
    Ok(())
}
