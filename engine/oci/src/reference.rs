//! Image references: `[registry/]path[:tag][@digest]`.
//!
//! References are compared in canonical form (`docker.io/library/busybox:latest`) and shown as the user wrote them.

use std::fmt;

use crate::digest::{Digest, DigestError};

/// The registry's limit for the length of a name; here it includes tag and digest, which is stricter and simpler.
const MAX_REFERENCE_BYTES: usize = 255;

/// A parsed reference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reference {
    written_name: String,
    registry: String,
    path: String,
    tag: Option<String>,
    digest: Option<Digest>,
}

/// An invalid reference.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid image reference {reference:?}: {reason}")]
pub struct ReferenceError {
    /// The reference (its beginning, if it is very long).
    pub reference: String,
    pub reason: String,
}

impl Reference {
    /// Parses a reference by the grammar of the distribution project.
    pub fn parse(text: &str) -> Result<Self, ReferenceError> {
        Self::parse_parts(text).map_err(|reason| ReferenceError {
            reference: text.chars().take(MAX_REFERENCE_BYTES + 1).collect(),
            reason,
        })
    }

    fn parse_parts(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Err("it is empty".into());
        }
        let (rest, digest) = match text.split_once('@') {
            Some((rest, digest)) => {
                (rest, Some(Digest::parse(digest).map_err(|error: DigestError| error.to_string())?))
            }
            None => (text, None),
        };
        if rest.len() > MAX_REFERENCE_BYTES {
            return Err(format!("it is longer than {MAX_REFERENCE_BYTES} characters"));
        }
        // A colon after the last slash starts a tag; an earlier one belongs to the registry's port.
        let last = rest.rfind('/').map_or(0, |slash| slash + 1);
        let (name, tag) = match rest[last..].find(':') {
            Some(colon) => (&rest[..last + colon], Some(&rest[last + colon + 1..])),
            None => (rest, None),
        };
        if let Some(tag) = tag {
            check_tag(tag)?;
        }
        let (registry, path) = match name.split_once('/') {
            Some((first, path)) if is_registry(first) => (first, path),
            _ => ("docker.io", name),
        };
        let registry = if registry == "index.docker.io" { "docker.io" } else { registry };
        check_registry(registry)?;
        path.split('/').try_for_each(check_component)?;
        if Digest::from_hex(name).is_some() {
            return Err("64 hex digits are an image id, not a name".into());
        }
        let path =
            if registry == "docker.io" && !path.contains('/') { format!("library/{path}") } else { path.to_owned() };
        Ok(Self {
            written_name: name.to_owned(),
            registry: registry.to_owned(),
            path,
            tag: tag.map(str::to_owned),
            digest,
        })
    }

    /// The registry's host; `docker.io` by default.
    pub fn registry(&self) -> &str {
        &self.registry
    }

    /// The repository's path in the registry, with `library/` for official images of Docker Hub.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// The tag as written.
    pub fn tag(&self) -> Option<&str> {
        self.tag.as_deref()
    }

    /// The digest, which takes precedence over the tag.
    pub fn digest(&self) -> Option<Digest> {
        self.digest
    }

    /// The repository as written, without tag and digest.
    pub fn name(&self) -> &str {
        &self.written_name
    }

    /// `registry/path`.
    pub fn repository(&self) -> String {
        format!("{}/{}", self.registry, self.path)
    }

    /// `registry/path:tag`, by default with `latest`: the key of a name in the store.
    pub fn canonical(&self) -> String {
        format!("{}/{}:{}", self.registry, self.path, self.tag.as_deref().unwrap_or("latest"))
    }

    /// For listings: the name as written, and its tag.
    pub fn display(&self) -> String {
        format!("{}:{}", self.written_name, self.tag.as_deref().unwrap_or("latest"))
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.written_name)?;
        if let Some(tag) = &self.tag {
            write!(f, ":{tag}")?;
        }
        if let Some(digest) = &self.digest {
            write!(f, "@{digest}")?;
        }
        Ok(())
    }
}

impl std::str::FromStr for Reference {
    type Err = ReferenceError;

    fn from_str(text: &str) -> Result<Self, ReferenceError> {
        Self::parse(text)
    }
}

/// As in the distribution project: the first component is a registry if it cannot be a Docker Hub user.
fn is_registry(first: &str) -> bool {
    first == "localhost" || first.contains(['.', ':']) || first.chars().any(|c| c.is_ascii_uppercase())
}

fn check_registry(registry: &str) -> Result<(), String> {
    let (host, port) = match registry.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => (host, Some(port)),
        _ => (registry, None),
    };
    if port.is_some_and(|port| port.is_empty() || port.len() > 5 || !port.bytes().all(|b| b.is_ascii_digit())) {
        return Err(format!("{registry:?} has an invalid port"));
    }
    let address = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let good = match address {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => host.split('.').all(|label| {
            !label.is_empty()
                && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
                && !label.starts_with('-')
                && !label.ends_with('-')
        }),
    };
    if good { Ok(()) } else { Err(format!("{host:?} is not a host name")) }
}

fn check_component(component: &str) -> Result<(), String> {
    if component.is_empty() {
        return Err("a part of the name is empty".into());
    }
    if component.bytes().any(|b| b.is_ascii_uppercase()) {
        return Err("a repository name must be lower case".into());
    }
    // Runs of letters and digits, separated by one dot, one or two underscores, or any number of dashes.
    let alphanumeric = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    let bytes = component.as_bytes();
    let mut at = 0;
    loop {
        let run = bytes[at..].iter().take_while(|b| alphanumeric(**b)).count();
        if run == 0 {
            return Err(format!("{component:?} is not made of a-z, 0-9 and single separators . _ __ -"));
        }
        at += run;
        if at == bytes.len() {
            return Ok(());
        }
        let separator = bytes[at..].iter().take_while(|b| !alphanumeric(**b)).count();
        match &bytes[at..at + separator] {
            b"." | b"_" | b"__" => {}
            dashes if dashes.iter().all(|b| *b == b'-') => {}
            _ => return Err(format!("{component:?} is not made of a-z, 0-9 and single separators . _ __ -")),
        }
        at += separator;
    }
}

fn check_tag(tag: &str) -> Result<(), String> {
    let word = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
    let good = (1..=128).contains(&tag.len())
        && tag.bytes().enumerate().all(|(at, b)| word(b) || (at > 0 && (b == b'.' || b == b'-')));
    if good { Ok(()) } else { Err(format!("the tag {tag:?} is not 1 to 128 of A-Z a-z 0-9 _ . -")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_match_in_canonical_form_and_display_as_written() {
        for (written, canonical, display) in [
            ("busybox", "docker.io/library/busybox:latest", "busybox:latest"),
            ("busybox:1.36", "docker.io/library/busybox:1.36", "busybox:1.36"),
            ("docker.io/busybox", "docker.io/library/busybox:latest", "docker.io/busybox:latest"),
            (
                "index.docker.io/library/busybox",
                "docker.io/library/busybox:latest",
                "index.docker.io/library/busybox:latest",
            ),
            ("me/app", "docker.io/me/app:latest", "me/app:latest"),
            ("localhost/app:x", "localhost/app:x", "localhost/app:x"),
            ("localhost:5000/a/b__c", "localhost:5000/a/b__c:latest", "localhost:5000/a/b__c:latest"),
            ("[::1]:5000/a", "[::1]:5000/a:latest", "[::1]:5000/a:latest"),
            ("ghcr.io/o/r:V1.0-rc_2", "ghcr.io/o/r:V1.0-rc_2", "ghcr.io/o/r:V1.0-rc_2"),
        ] {
            let reference = Reference::parse(written).unwrap();
            assert_eq!((reference.canonical().as_str(), reference.display().as_str()), (canonical, display));
            assert_eq!(reference.to_string(), written);
        }
    }

    #[test]
    fn reference_keeps_both_tag_and_digest() {
        let digest = Digest::of(b"x");
        let reference = Reference::parse(&format!("a/b:t@{digest}")).unwrap();
        assert_eq!((reference.tag(), reference.digest()), (Some("t"), Some(digest)));
    }

    #[test]
    fn invalid_reference_is_refused() {
        let long = "a".repeat(256);
        let id = "a".repeat(64);
        for bad in [
            "",
            ":",
            "@",
            "a:",
            "a@",
            "a@sha256:zz",
            "a@md5:00",
            "A",
            "a//b",
            "/a",
            "a/",
            "a b",
            "a..b",
            "a___b",
            "-a",
            "a-",
            "..",
            "../x",
            "a/../b",
            "a:b:c",
            "host:port/a",
            "a:\u{e9}",
            "a.-b/c",
            &long,
            &id,
            "ex ample.com/a",
            "[::zz]/a",
        ] {
            assert!(Reference::parse(bad).is_err(), "{bad:?} was taken for a reference");
        }
    }
}
