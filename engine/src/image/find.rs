//! Finds images by reference.

use orch_oci::{Digest, Reference, ReferenceError};

use super::error::ImageError;
use super::refs::Refs;

/// A name that can be assigned to an image: a reference without digest.
pub(super) fn name_of(text: &str) -> Result<Reference, ReferenceError> {
    let reference = Reference::parse(text)?;
    if reference.digest().is_some() {
        let reason = "an image name cannot include a digest".to_owned();
        return Err(ReferenceError { reference: text.to_owned(), reason });
    }
    Ok(reference)
}

/// Names take precedence over ids, as with Docker: an image may be called `cafe`.
pub(super) fn find(refs: &Refs, wanted: &str) -> Result<Digest, ImageError> {
    /// As many as listings show.
    const SHORT_ID_DIGITS: usize = 12;
    // A whole id is no name, and needs no search.
    if let Ok(id) = Digest::parse(wanted)
        && refs.images.contains_key(&id)
    {
        return Ok(id);
    }
    if let Ok(reference) = Reference::parse(wanted) {
        let by_name = |canonical: &str| refs.images.iter().find(|(_, record)| record.names.contains_key(canonical));
        match reference.digest() {
            None => {
                if let Some((id, _)) = by_name(&reference.canonical()) {
                    return Ok(*id);
                }
            }
            // The digest identifies the image; the name must be one of its repositories.
            Some(digest) => {
                let found = refs.images.iter().find(|(id, record)| record.is_known_as(**id, &reference, digest));
                return found.map(|(id, _)| *id).ok_or_else(|| ImageError::NotFound(wanted.to_owned()));
            }
        }
    }
    let prefix = wanted.strip_prefix("sha256:").unwrap_or(wanted);
    if prefix.is_empty() || prefix.len() > 64 || !prefix.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) {
        // An untrusted reference may be megabytes long.
        return Err(ImageError::NotFound(wanted.chars().take(300).collect()));
    }
    // A client that may not list the files of other stacks must not find them by trying prefixes.
    let matching = refs.images.iter().filter(|(id, _)| id.hex().starts_with(prefix));
    let found = matching.filter(|(_, it)| {
        prefix.len() >= SHORT_ID_DIGITS || !it.names.keys().any(|name| orch_holder::sent_files::is_image(name))
    });
    let candidates: Vec<Digest> = found.map(|(id, _)| *id).collect();
    match candidates[..] {
        [] => Err(ImageError::NotFound(wanted.to_owned())),
        [id] => Ok(id),
        _ => Err(ImageError::Ambiguous {
            prefix: wanted.to_owned(),
            candidates: candidates.iter().map(Digest::to_string).collect(),
        }),
    }
}
