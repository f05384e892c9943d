//! A repository in a bucket, by path-style requests.

mod connection;

use std::collections::HashSet;
use std::io::{self, ErrorKind};
use std::ops::ControlFlow;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use md5::{Digest, Md5};
use parking_lot::Mutex;
use reqwest::{Method, Url};
use rusty_s3::{Bucket, S3Action, UrlStyle};

use self::connection::{Connection, Request, text_of};
use super::{Backend, Kind, MAX_FILES, Name, too_many_files};
use crate::id::Id;
use crate::location::{Credentials, Timeouts};

/// How long a signature is valid. Each attempt has its own, so this only has to cover a wrong clock.
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(900);

/// A page has 1000 keys of at most 1024 bytes.
const MAX_PAGE_BYTES: usize = 8 << 20;

/// The region that servers without regions expect.
const DEFAULT_REGION: &str = "us-east-1";

pub(super) struct S3 {
    connection: Connection,
    endpoint: Url,
    /// With the region that requests are signed for.
    bucket: Mutex<Bucket>,
    keys: Option<rusty_s3::Credentials>,
    /// Empty, or with `/` at its end.
    prefix: String,
}

impl S3 {
    pub(super) fn new(
        endpoint: &str,
        bucket: &str,
        prefix: &str,
        credentials: Option<&Credentials>,
        timeouts: Timeouts,
    ) -> io::Result<Self> {
        let endpoint = Url::parse(endpoint).map_err(io::Error::other)?;
        let region = credentials.and_then(|keys| keys.region.as_deref()).filter(|region| !region.is_empty());
        let region = region.or_else(|| region_of(endpoint.host_str()?)).unwrap_or(DEFAULT_REGION).to_owned();
        let keys = credentials.map(|keys| {
            let (id, secret) = (keys.access_key_id.clone(), keys.secret_access_key.clone());
            match keys.session_token.clone().filter(|token| !token.is_empty()) {
                Some(token) => rusty_s3::Credentials::new_with_token(id, secret, token),
                None => rusty_s3::Credentials::new(id, secret),
            }
        });
        Ok(Self {
            connection: Connection::new(&endpoint, credentials.and_then(|it| it.certificates.as_deref()), timeouts)?,
            bucket: Bucket::new(endpoint.clone(), UrlStyle::Path, bucket.to_owned(), region)
                .map_err(io::Error::other)?
                .into(),
            endpoint,
            keys,
            prefix: if prefix.is_empty() { String::new() } else { format!("{prefix}/") },
        })
    }

    fn bucket(&self) -> Bucket {
        self.bucket.lock().clone()
    }

    /// Sends a request, and once more if the server names another region than the one that it was signed for.
    fn send(&self, request: &Request<'_>) -> io::Result<Vec<u8>> {
        let signed = self.bucket();
        self.connection.send(request).or_else(|error| {
            let Some(region) = self.connection.named_region().filter(|region| region != signed.region()) else {
                return Err(error);
            };
            *self.bucket.lock() = Bucket::new(self.endpoint.clone(), UrlStyle::Path, signed.name().to_owned(), region)
                .map_err(io::Error::other)?;
            self.connection.send(request)
        })
    }

    fn key(&self, name: Name) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Passes each path under `folder` to `take`, with its size. A missing bucket is empty.
    fn each(&self, folder: &str, mut take: impl FnMut(&str, u64) -> ControlFlow<()>) -> io::Result<()> {
        let (mut token, mut tokens, mut count) = (None::<String>, HashSet::new(), 0);
        loop {
            let sign = || {
                let bucket = self.bucket();
                let mut action = bucket.get_object(self.keys.as_ref(), "");
                action.query_mut().insert("list-type", "2");
                action.query_mut().insert("prefix", format!("{}{folder}", self.prefix));
                if let Some(token) = &token {
                    action.query_mut().insert("continuation-token", token.clone());
                }
                action.sign(SIGNATURE_LIFETIME)
            };
            let page = match self.send(&Request::new(Method::GET, &sign, MAX_PAGE_BYTES)) {
                // An empty list of locks or snapshots is a reason to remove data, so it must be the server's word.
                Err(error) if error.kind() == ErrorKind::NotFound && folder.is_empty() && token.is_none() => {
                    return Ok(());
                }
                other => other?,
            };
            let invalid = || io::Error::other("the server's answer is not a list of S3");
            let page = str::from_utf8(&page).ok().and_then(|text| roxmltree::Document::parse(text).ok());
            let page = page.ok_or_else(invalid)?;
            let root = Some(page.root_element()).filter(|root| root.has_tag_name("ListBucketResult"));
            let root = root.ok_or_else(invalid)?;
            for object in root.children().filter(|child| child.has_tag_name("Contents")) {
                let path = text_of(object, "Key").and_then(|key| key.strip_prefix(&self.prefix));
                let size = text_of(object, "Size").and_then(|size| size.parse().ok());
                let is_prefix = text_of(object, "Key") == self.prefix.strip_suffix('/');
                if !is_prefix && take(path.ok_or_else(invalid)?, size.ok_or_else(invalid)?).is_break() {
                    return Ok(());
                }
                count += 1;
            }
            if text_of(root, "IsTruncated") != Some("true") {
                return Ok(());
            }
            let next = text_of(root, "NextContinuationToken").filter(|next| tokens.insert(Id::of(next.as_bytes())));
            token = Some(next.ok_or_else(invalid)?.to_owned());
            if count.max(tokens.len()) > MAX_FILES {
                return Err(too_many_files());
            }
        }
    }
}

impl Backend for S3 {
    fn create(&self) -> io::Result<()> {
        // Keys that are limited to one bucket may not create it, even if it exists.
        match (self.list(Kind::Key), &self.keys) {
            (Err(error), Some(keys)) if error.kind() == ErrorKind::NotFound => {
                let sign = || self.bucket().create_bucket(keys).sign(SIGNATURE_LIFETIME);
                let mut request = Request::new(Method::PUT, &sign, MAX_PAGE_BYTES);
                if self.bucket().region() != DEFAULT_REGION {
                    let constraint = format!("<LocationConstraint>{}</LocationConstraint>", self.bucket().region());
                    request.body =
                        format!("<CreateBucketConfiguration>{constraint}</CreateBucketConfiguration>").into();
                }
                // Another creator may have been faster.
                self.send(&request).map(drop).or_else(|error| self.list(Kind::Key).map(drop).or(Err(error)))
            }
            (listed, _) => listed.map(drop),
        }
    }

    fn foreign_file(&self) -> io::Result<Option<String>> {
        let mut found = None;
        self.each("", |path, _| {
            // Consoles mark a folder by an empty object.
            if path.is_empty() || path.ends_with('/') || matches!(Name::parse(path), Some((Kind::Key, _))) {
                return ControlFlow::Continue(());
            }
            found = Some(path.to_owned());
            ControlFlow::Break(())
        })?;
        Ok(found)
    }

    fn list(&self, kind: Kind) -> io::Result<Vec<(Id, u64)>> {
        let mut files = Vec::new();
        self.each(&format!("{}/", kind.folder()), |path, size| {
            files.extend(Name::parse(path).filter(|(found, _)| *found == kind).map(|(_, id)| (id, size)));
            ControlFlow::Continue(())
        })?;
        Ok(files)
    }

    fn read(&self, name: Name, limit: usize) -> io::Result<Vec<u8>> {
        let key = self.key(name);
        let sign = || self.bucket().get_object(self.keys.as_ref(), &key).sign(SIGNATURE_LIFETIME);
        self.send(&Request::new(Method::GET, &sign, limit))
    }

    fn read_range(&self, name: Name, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let key = self.key(name);
        let sign = || self.bucket().get_object(self.keys.as_ref(), &key).sign(SIGNATURE_LIFETIME);
        let mut request = Request::new(Method::GET, &sign, length);
        request.headers.push(("range", format!("bytes={offset}-{}", (offset + length as u64).saturating_sub(1))));
        // The length tells whether the server knows ranges: rclone sends one with the status of a whole object.
        let no_ranges = || io::Error::other("the server does not support requests for a range");
        match self.send(&request) {
            Ok(content) if content.len() < length => Err(ErrorKind::UnexpectedEof.into()),
            Ok(content) => Ok(content),
            Err(error) if error.kind() == ErrorKind::FileTooLarge => Err(no_ranges()),
            Err(error) => Err(error),
        }
    }

    fn write(&self, name: Name, content: Vec<u8>) -> io::Result<()> {
        let key = self.key(name);
        // The server detects a damaged upload by it, and a bucket with Object Lock takes none without it.
        let checksum = BASE64_STANDARD.encode(Md5::digest(&content));
        let sign = || {
            let bucket = self.bucket();
            let mut action = bucket.put_object(self.keys.as_ref(), &key);
            action.headers_mut().insert("content-md5", &*checksum);
            action.sign(SIGNATURE_LIFETIME)
        };
        let mut request = Request::new(Method::PUT, &sign, MAX_PAGE_BYTES);
        request.body = content.into();
        request.headers.push(("content-md5", checksum.clone()));
        if name == Name::Config {
            request.headers.push(("if-none-match", "*".to_owned()));
            match self.send(&request) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Unsupported => drop(request.headers.pop()),
                other => return other.map(drop),
            }
        }
        self.send(&request).map(drop)
    }

    fn remove(&self, name: Name) -> io::Result<()> {
        let key = self.key(name);
        let sign = || self.bucket().delete_object(self.keys.as_ref(), &key).sign(SIGNATURE_LIFETIME);
        match self.send(&Request::new(Method::DELETE, &sign, MAX_PAGE_BYTES)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

/// The region in `s3.REGION.amazonaws.com` and its variants.
fn region_of(host: &str) -> Option<&str> {
    let last = host.strip_suffix(".amazonaws.com")?.rsplit('.').next()?;
    Some(last.strip_prefix("s3-").unwrap_or(last)).filter(|region| region.matches('-').count() >= 2)
}
