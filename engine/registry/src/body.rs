//! Reading a whole answer that should be small.

use bytes::{Bytes, BytesMut};
use reqwest::Response;

use crate::failure::Failure;
use crate::limits::Limits;
use crate::transport::{shown, unreachable};

/// The body of an answer, within the limits of size and time.
pub(crate) async fn read(mut response: Response, what: &str, limits: &Limits) -> Result<Bytes, Failure> {
    let host = shown(response.url());
    let too_large = |host: &str| {
        Failure::unusable(host, what, format!("is larger than the limit of {} bytes", limits.document_bytes))
    };
    if response.content_length().is_some_and(|length| length > limits.document_bytes as u64) {
        return Err(too_large(&host));
    }
    let whole = async {
        let mut body = BytesMut::new();
        while let Some(piece) = response.chunk().await.map_err(|error| unreachable(host.clone(), None, &error))? {
            if body.len() + piece.len() > limits.document_bytes {
                return Err(too_large(&host));
            }
            body.extend_from_slice(&piece);
        }
        Ok(body.freeze())
    };
    match tokio::time::timeout(limits.document_timeout, whole).await {
        Ok(result) => result,
        Err(_) => Err(Failure::Silent { host: host.clone(), proxy: None, waited: limits.document_timeout }),
    }
}

/// The beginning of an error's body; empty if it cannot be read.
pub(crate) async fn read_error(response: Response, limits: &Limits) -> Bytes {
    read(response, "an error message", limits).await.unwrap_or_default()
}
