//! Locations for cache import and export: `--cache-from` and `--cache-to`, in the syntax of `docker buildx`.

use std::path::PathBuf;

/// The location of a build cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CacheLocation {
    /// `type=local`: a folder.
    Folder(PathBuf),
    /// `type=registry`: an image in a registry.
    Registry(String),
    /// `type=inline`: the new image itself.
    Inline,
}

/// The destination of a cache export.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CacheTarget {
    /// The location that is written.
    pub location: CacheLocation,
    /// `mode=max`: export all stages, not only those that the image is built on.
    pub has_all_stages: bool,
    /// `ignore-error`: the build succeeds even if the export fails.
    pub ignores_errors: bool,
}

/// An unusable cache location.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CacheLocationError {
    /// A service that orch does not use.
    #[error("caches of the type {0} are not supported: the build goes on without this one")]
    Unsupported(String),
    /// A mistake.
    #[error("invalid cache {text:?}: {reason}")]
    Invalid {
        /// As it was written.
        text: String,
        reason: &'static str,
    },
}

impl CacheLocation {
    /// Parses a value of `--cache-from`. A name alone is an image.
    ///
    /// # Errors
    /// A mistake, or a service that is not supported.
    pub fn parse(text: &str) -> Result<Self, CacheLocationError> {
        let invalid = |reason| Err(CacheLocationError::Invalid { text: text.to_owned(), reason });
        if !text.contains('=') {
            return Ok(Self::Registry(text.to_owned()));
        }
        let part = |name: &str| {
            let parts = text.split(',').filter_map(|part| part.split_once('='));
            parts
                .filter(|(key, value)| *key == name && !value.is_empty())
                .map(|(_, value)| value.to_owned())
                .next_back()
        };
        match part("type").unwrap_or_default().as_str() {
            "registry" => {
                part("ref").map_or_else(|| invalid("`ref=IMAGE` is missing"), |name| Ok(Self::Registry(name)))
            }
            "local" => {
                let folder = part("src").or_else(|| part("dest"));
                folder.map_or_else(
                    || invalid("`src=FOLDER` or `dest=FOLDER` is missing"),
                    |it| Ok(Self::Folder(it.into())),
                )
            }
            "inline" => Ok(Self::Inline),
            "" => invalid("`type=registry`, `type=local` or `type=inline` is missing"),
            other => Err(CacheLocationError::Unsupported(other.to_owned())),
        }
    }
}

impl CacheTarget {
    /// Parses a value of `--cache-to`.
    ///
    /// # Errors
    /// A mistake, or a service that is not supported.
    pub fn parse(text: &str) -> Result<Self, CacheLocationError> {
        let has = |wanted: &str| text.split(',').any(|part| part == wanted);
        let mode = text.split(',').find_map(|part| part.strip_prefix("mode="));
        if mode.is_some_and(|mode| !matches!(mode, "min" | "max")) {
            let reason = "`mode` is `min` or `max`";
            return Err(CacheLocationError::Invalid { text: text.to_owned(), reason });
        }
        Ok(Self {
            location: CacheLocation::parse(text)?,
            has_all_stages: mode == Some("max"),
            ignores_errors: has("ignore-error=true"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_locations_use_buildx_syntax() {
        let location = |text: &str| CacheLocation::parse(text).map_err(|error| error.to_string());
        assert_eq!(location("registry.test/app:cache"), Ok(CacheLocation::Registry("registry.test/app:cache".into())));
        assert_eq!(location("type=registry,ref=r.test/a"), Ok(CacheLocation::Registry("r.test/a".into())));
        assert_eq!(location("type=local,src=/a"), Ok(CacheLocation::Folder("/a".into())));
        assert!(location("type=registry").unwrap_err().contains("`ref=IMAGE` is missing"));
        assert!(location("type=gha,scope=x").unwrap_err().contains("type gha are not supported"));
        let target = |text: &str| CacheTarget::parse(text).map(|target| (target.has_all_stages, target.ignores_errors));
        assert_eq!(target("type=local,dest=/a"), Ok((false, false)));
        assert_eq!(target("type=registry,ref=a,mode=max,ignore-error=true"), Ok((true, true)));
        assert!(target("type=local,dest=/a,mode=all").is_err());
    }
}
