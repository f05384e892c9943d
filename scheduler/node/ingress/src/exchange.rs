//! A request in progress, and the body of its answer.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::{Method, Response, StatusCode};

use crate::backend::Claim;
use crate::clients::Open;
use crate::compress::Compressed;
use crate::history::{Counter, Record};
use crate::refusal::Refusal;
use crate::server::Server;

/// Dropping it records the request.
pub(crate) struct Exchange {
    pub(crate) server: &'static Server,
    pub(crate) open: Open,
    pub(crate) began: Instant,
    pub(crate) record: Record,
    /// `None` = it is not recorded.
    pub(crate) counter: Option<Arc<Counter>>,
    pub(crate) content: Content,
    /// The container has the request until its answer has passed.
    pub(crate) claim: Option<Claim>,
    pub(crate) is_http1: bool,
}

pub(crate) enum Content {
    Own(Option<Bytes>),
    Relayed(Incoming),
    Compressed(Box<Compressed<Incoming>>),
}

impl Exchange {
    pub(crate) fn text(&mut self, status: StatusCode, text: String) -> Response<()> {
        self.content = Content::Own((self.record.method != Method::HEAD).then(|| text.into()));
        let mut response = Response::new(());
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        response
    }

    pub(crate) fn refuse(&mut self, (status, why): Refusal) -> Response<()> {
        self.record.reason = why;
        self.text(status, format!("{status}: {why}\n"))
    }

    /// A refusal with the user's own page. Only the history has its reason.
    pub(crate) fn page(&mut self, (status, why): Refusal, html: &str) -> Response<()> {
        self.record.reason = why;
        let mut response = self.text(status, html.to_owned());
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        response
    }
}

impl Body for Exchange {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let frame = match &mut self.content {
            Content::Own(text) => Poll::Ready(text.take().map(Frame::data)),
            Content::Relayed(body) => Pin::new(body).poll_frame(context)?,
            Content::Compressed(body) => body.poll_frame(context)?,
        };
        if !self.is_http1 {
            self.open.set_sending(frame.is_ready());
        }
        let frame = ready!(frame);
        self.record.bytes += frame.as_ref().and_then(Frame::data_ref).map_or(0, |data| data.len() as u64);
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        match &self.content {
            Content::Own(text) => text.is_none(),
            Content::Relayed(body) => body.is_end_stream(),
            Content::Compressed(body) => body.has_ended(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Own(text) => SizeHint::with_exact(text.as_ref().map_or(0, |text| text.len() as u64)),
            Content::Relayed(body) => body.size_hint(),
            Content::Compressed(_) => SizeHint::default(),
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        if let Some(counter) = &self.counter {
            self.record.duration = self.began.elapsed();
            self.server.history.add(std::mem::take(&mut self.record), counter);
        }
    }
}
