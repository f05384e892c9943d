//! Loki's push and OTLP: a request for each batch.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use orch_spec::log_driver::{Destination, Format};
use reqwest::{Client, StatusCode, Url};
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;

use super::CONNECT_TIMEOUT;
use super::resolver::is_this_host;
use crate::format::{Chunk, end_list};

/// Enough for the reason of a refusal.
const MAX_ANSWER_BYTES: usize = 4096;

pub(super) struct Http {
    client: Client,
    url: Url,
    /// Only the first refusal in a row is logged.
    was_refused: bool,
}

impl Http {
    pub(super) fn new(url: &Url, tls: Option<ClientConfig>) -> io::Result<Self> {
        let mut builder = orch_https::client(url, RootCertStore::empty()).connect_timeout(CONNECT_TIMEOUT);
        if let Some(tls) = tls {
            builder = builder.tls_backend_preconfigured(tls);
        }
        if let Some(host) = url.host_str().filter(|host| is_this_host(host)) {
            builder = builder.no_proxy().resolve(host, (Ipv4Addr::LOCALHOST, 0).into());
        }
        Ok(Self { client: builder.build().map_err(io::Error::other)?, url: url.clone(), was_refused: false })
    }

    /// Returns the number of each chunk's lines that the server has refused.
    pub(super) async fn post(&mut self, destination: &Destination, chunks: &[Arc<Chunk>]) -> io::Result<Vec<u64>> {
        let list = if destination.format == Format::Loki { "streams" } else { "resourceLogs" };
        let mut body = format!(r#"{{"{list}":["#).into_bytes();
        chunks.iter().for_each(|chunk| body.extend(&chunk.bytes));
        end_list(&mut body, "]}")?;
        let mut request = self.client.post(self.url.clone()).header("Content-Type", "application/json").body(body);
        for (name, value) in &destination.headers {
            request = request.header(name, value);
        }
        let mut response = request.send().await.map_err(|e| io::Error::other(e.without_url()))?;
        let (status, mut answer) = (response.status(), Vec::new());
        while answer.len() < MAX_ANSWER_BYTES
            && let Ok(Some(bytes)) = response.chunk().await
        {
            answer.extend(bytes.iter().take(MAX_ANSWER_BYTES));
        }
        let is_transient = matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT);
        let mut refused = if status.is_success() {
            rejected_records(&answer).unwrap_or(0)
        } else if status.is_client_error() && !is_transient {
            u64::MAX
        } else {
            return Err(io::Error::other(format!("the server answered {status}")));
        };
        if refused > 0 && !self.was_refused {
            let answer = String::from_utf8_lossy(&answer);
            tracing::warn!(server = %destination.address, %status, ?answer, "the log server refuses lines");
        }
        self.was_refused = refused > 0;
        // The answer does not say whose lines they are.
        let share = |chunk: &Arc<Chunk>| {
            let lines = refused.min(chunk.lines);
            refused -= lines;
            lines
        };
        Ok(chunks.iter().map(share).collect())
    }
}

/// OTLP's partial success. Protobuf's JSON allows a number or a text.
fn rejected_records(answer: &[u8]) -> Option<u64> {
    let count = &serde_json::from_slice::<Value>(answer).ok()?["partialSuccess"]["rejectedLogRecords"];
    count.as_u64().or_else(|| count.as_str()?.parse().ok())
}
