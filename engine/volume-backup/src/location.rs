//! Where a repository is, and what opens it.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use reqwest::Url;

use crate::error::Error;

/// restic's other kinds of storage.
const OTHER_SCHEMES: &[&str] = &["sftp", "rest", "b2", "azure", "gs", "swift", "rclone", "local"];

/// The place of a repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    /// A folder of this host, by its absolute path.
    Folder(PathBuf),
    /// A bucket, or a part of one.
    S3 {
        /// `https://HOST[:PORT]` or `http://HOST[:PORT]`.
        endpoint: String,
        /// The bucket's name.
        bucket: String,
        /// Empty, or a path without `/` at its ends.
        prefix: String,
    },
}

impl FromStr for Location {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let parsed = match text.split_once(':') {
            _ if text.starts_with('/') => Ok(Self::Folder(text.into())),
            Some(("s3", rest)) => bucket(rest),
            Some((scheme, _)) if OTHER_SCHEMES.contains(&scheme) => {
                Err(format!("restic's `{scheme}:` is not supported"))
            }
            _ => Err("it is neither an absolute path nor an address that begins with `s3:`".to_owned()),
        };
        parsed.map_err(|reason| Error::Location { text: without_password(text), reason })
    }
}

fn without_password(text: &str) -> String {
    match (text.split_once(':'), text.rsplit_once('@')) {
        (Some((scheme, _)), Some((_, rest))) if !scheme.contains('@') => format!("{scheme}:…@{rest}"),
        _ => text.to_owned(),
    }
}

fn bucket(text: &str) -> Result<Location, String> {
    let (scheme, rest) = text.split_once("://").unwrap_or(("https", text.trim_start_matches('/')));
    if !matches!(scheme, "http" | "https") {
        return Err("S3 needs https or http".to_owned());
    }
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    if host.contains('@') {
        return Err("keys belong in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, not in the address".to_owned());
    }
    let url = Url::parse(&format!("{scheme}://{host}")).ok().filter(|_| !host.contains(['?', '#', '\\']));
    let endpoint = url.ok_or("its host or port is not valid")?.origin().ascii_serialization();
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
    let (bucket, prefix) = parts.split_first().ok_or("it names no bucket")?;
    // A URL resolves these, so the request would reach another prefix or bucket.
    if parts.iter().any(|part| matches!(*part, "." | "..") || part.contains(char::is_control)) {
        return Err("its path has `.`, `..` or a control character".to_owned());
    }
    if !bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte)) {
        return Err("the name of a bucket has only letters, digits, `.`, `-` and `_`".to_owned());
    }
    Ok(Location::S3 { endpoint, bucket: (*bucket).to_owned(), prefix: prefix.join("/") })
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(path) => path.display().fmt(f),
            Self::S3 { endpoint, bucket, prefix } if prefix.is_empty() => write!(f, "s3:{endpoint}/{bucket}"),
            Self::S3 { endpoint, bucket, prefix } => write!(f, "s3:{endpoint}/{bucket}/{prefix}"),
        }
    }
}

/// Keys for S3. No other source of keys is asked: without these, requests are anonymous.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// `AWS_ACCESS_KEY_ID`.
    pub access_key_id: String,
    /// `AWS_SECRET_ACCESS_KEY`.
    pub secret_access_key: String,
    /// `AWS_SESSION_TOKEN`.
    pub session_token: Option<String>,
    /// `AWS_DEFAULT_REGION`. Without it, the region in the name of an Amazon host, or `us-east-1`. A server that names another one is believed.
    pub region: Option<String>,
    /// Certificates in PEM that are trusted beside the host's: a private CA, or that of the server itself.
    pub certificates: Option<String>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("region", &self.region).finish_non_exhaustive()
    }
}

/// All that opens a repository.
#[derive(Clone, PartialEq, Eq)]
pub struct Access {
    /// Its place.
    pub location: Location,
    /// The passphrase of one of its keys.
    pub passphrase: String,
    /// Ignored for a folder.
    pub credentials: Option<Credentials>,
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").field("location", &self.location).finish_non_exhaustive()
    }
}

/// How long operations wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timeouts {
    /// For the locks of other processes.
    pub lock: Duration,
    /// For a sign of life from the S3 server. A request fails at the second such silence, or when `outage` is over.
    pub silence: Duration,
    /// For the return of an S3 server that has answered before.
    pub outage: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        // A usual push or removal ends within two minutes. A dead server is reported within 30 s. An upload of hours should
        // survive the restart of a server or a router.
        Self { lock: Duration::from_secs(120), silence: Duration::from_secs(14), outage: Duration::from_secs(600) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_are_shown_in_one_form() {
        for (text, shown) in [
            ("/srv/a:b", "/srv/a:b"),
            ("s3:Example.com/b", "s3:https://example.com/b"),
            ("s3://example.com/b/", "s3:https://example.com/b"),
            ("s3:http://[::1]:9000/b//p q/r/", "s3:http://[::1]:9000/b/p q/r"),
        ] {
            let location: Location = text.parse().unwrap();
            assert_eq!(location.to_string(), shown);
            assert_eq!(shown.parse::<Location>().unwrap(), location);
        }
    }

    #[test]
    fn refusal_gives_the_reason_and_no_password() {
        for (text, reason) in [
            ("backups", "absolute path"),
            ("sftp:host:/a", "`sftp:`"),
            ("rest:https://user:secret@host/", "`rest:`"),
            ("s3:https://user:secret@host/b", "AWS_ACCESS_KEY_ID"),
            ("s3:ftp://host/b", "https or http"),
            ("s3:host", "no bucket"),
            ("s3:host:port/b", "host or port"),
            ("s3:host/b/../c", "`..`"),
        ] {
            let message = text.parse::<Location>().unwrap_err().to_string();
            assert!(message.contains(reason) && !message.contains("secret"), "{message}");
        }
    }
}
