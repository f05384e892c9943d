//! System-call filters: compiles Docker's default profile, and custom profiles in its JSON format, to BPF programs.
//!
//! A filter depends on the profile and on the container's capabilities (a container that may mount must be able to call mount). It is
//! compiled once for each such pair and cached.

mod assemble;
mod profile;
mod table;

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// Cached filters; a host has few pairs of profile and capabilities. A program has 3 to 6 KiB.
const MAX_CACHED_FILTERS: usize = 64;

/// An invalid or unsupported profile.
#[derive(Debug, thiserror::Error)]
pub enum ProfileError {
    /// Not in Docker's JSON format.
    #[error("the profile is not in Docker's format")]
    Json(#[from] serde_json::Error),
    /// An unknown value, or an unsupported one (SCMP_ACT_NOTIFY).
    #[error("the profile's {what} {word:?} is not supported")]
    Word {
        /// `action`, `comparison` or `argument`.
        what: &'static str,
        word: String,
    },
    /// Larger than the kernel allows.
    #[error("the profile compiles to {instructions} instructions; the kernel allows 4096")]
    Size { instructions: usize },
    /// Too large to compile.
    #[error("the profile has more than {limit} rules, counted for each call and architecture")]
    Rules { limit: usize },
}

/// By profile and capabilities.
static COMPILED: Mutex<BTreeMap<(Source, u64), Vec<u8>>> = Mutex::new(BTreeMap::new());

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Default,
    DefaultWithUserSwitch,
    Custom(String),
}

/// The default profile for a container with these capabilities (bit n is capability n), as `struct sock_filter`s in native order.
///
/// # Errors
/// None in fact; the type is that of [`custom_filter`].
pub fn default_filter(capabilities: u64) -> Result<Vec<u8>, ProfileError> {
    compiled(Source::Default, capabilities)
}

/// Like [`default_filter`], and allows the one call that [`crate::runtime::user_switch`] inserts.
pub(crate) fn default_filter_with_user_switch(capabilities: u64) -> Result<Vec<u8>, ProfileError> {
    compiled(Source::DefaultWithUserSwitch, capabilities)
}

/// The second filter of a step of a build that has only one id.
pub(crate) fn owner_filter() -> Vec<u8> {
    assemble::assemble(&profile::owner_policy())
}

/// The second filter of a container that has only one id: see [`crate::runtime::user_switch`].
pub(crate) fn user_switch_filter() -> Vec<u8> {
    assemble::assemble(&profile::user_switch_policy())
}

/// A profile in Docker's JSON schema for a container with these capabilities.
///
/// # Errors
/// [`ProfileError`].
pub fn custom_filter(profile: &str, capabilities: u64) -> Result<Vec<u8>, ProfileError> {
    compiled(Source::Custom(profile.to_owned()), capabilities)
}

fn compiled(source: Source, capabilities: u64) -> Result<Vec<u8>, ProfileError> {
    let key = (source, capabilities);
    if let Some(program) = COMPILED.lock().get(&key) {
        return Ok(program.clone());
    }
    let policy = match &key.0 {
        Source::Default => profile::default_policy(capabilities),
        Source::DefaultWithUserSwitch => profile::with_user_switch(profile::default_policy(capabilities)),
        Source::Custom(text) => profile::custom_policy(text, capabilities)?,
    };
    let program = assemble::assemble(&policy);
    if program.len() / 8 > 4096 {
        return Err(ProfileError::Size { instructions: program.len() / 8 });
    }
    let mut kept = COMPILED.lock();
    if kept.len() >= MAX_CACHED_FILTERS {
        kept.clear();
    }
    kept.insert(key, program.clone());
    Ok(program)
}
