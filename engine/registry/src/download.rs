//! Downloads of files for builds and imports: the same proxies, certificates and limits of time as for registries, but not their logins.

use std::io;

use reqwest::header::{AUTHORIZATION, HeaderValue, LAST_MODIFIED};
use reqwest::{Method, Url};

use crate::address::{Reach, Zone};
use crate::failure::Failure;
use crate::tls::Trust;
use crate::transport::Request;
use crate::{Registries, body};

/// A Dockerfile may come from anywhere: it reaches this host and its networks, but no cloud's metadata service.
const REACH: Reach = Reach::Redirected(Zone::Loopback);

/// The options of a download.
#[derive(Clone, Copy, Default)]
pub struct DownloadOptions<'o> {
    /// The value of `Authorization`. Hosts behind a redirect do not get it.
    pub authorization: Option<&'o str>,
    /// The caller compares the file with a checksum, so a redirect may lead from https to http.
    pub has_checksum: bool,
}

impl Registries {
    /// Downloads a file piece by piece. Returns when it was changed on its server, seconds since the epoch, if the server says so.
    ///
    /// # Errors
    /// Those of the network and the server, and of `write`.
    pub async fn download(
        &self,
        url: &str,
        write: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<Option<i64>, Failure> {
        self.download_with(url, DownloadOptions::default(), write).await
    }

    /// [`Registries::download`] with options.
    ///
    /// # Errors
    /// Those of the network and the server, and of `write`.
    pub async fn download_with(
        &self,
        url: &str,
        options: DownloadOptions<'_>,
        mut write: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<Option<i64>, Failure> {
        let parsed = Url::parse(url).map_err(|error| Failure::Local(format!("invalid address {url:?}: {error}")))?;
        let host = parsed.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        if host.parse().is_ok_and(|address| !REACH.allows(Zone::classify(address))) {
            return Err(Failure::Local(format!("{host} is a link-local address: nothing is downloaded from it")));
        }
        // The proxies in the files may have changed.
        self.configuration().await;
        let transport = &self.shared.transport;
        let mut request = Request::new(Method::GET, parsed);
        request.reach = REACH;
        request.allows_http = options.has_checksum;
        if let Some(authorization) = options.authorization {
            let mut value = HeaderValue::from_str(authorization)
                .map_err(|_| Failure::Local(format!("the secret for {host} has characters that no header has")))?;
            value.set_sensitive(true);
            request.private.insert(AUTHORIZATION, value);
        }
        let mut response = transport.send(&Trust::default(), request).await?;
        let status = response.status();
        if !status.is_success() {
            // The connection can be used again only if the answer was read.
            drop(body::read_error(response, &transport.limits).await);
            return Err(Failure::Local(format!("{host} answered {status}")));
        }
        let modified = response.headers().get(LAST_MODIFIED).and_then(|value| value.to_str().ok());
        let modified = modified.and_then(|text| jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(text).ok());
        let broken = |reason: String| Failure::Unreachable { host: host.clone(), proxy: None, reason, transient: true };
        loop {
            let piece = tokio::time::timeout(transport.limits.response_timeout, response.chunk()).await;
            let piece = piece.map_err(|_| broken("no data for too long".into()))?;
            let Some(piece) = piece.map_err(|error| broken(error.to_string()))? else { break };
            write(&piece).map_err(|error| Failure::Local(format!("cannot write the file: {error}")))?;
        }
        Ok(modified.map(|time| time.as_second()))
    }
}
