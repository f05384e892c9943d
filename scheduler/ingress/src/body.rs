//! The body of a request on its way to a container.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::time::Sleep;

use crate::headers;

/// The longest pause of a client within a body, as in nginx.
const PAUSE_LIMIT: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Upload {
    body: Option<Incoming>,
    /// A stream of gRPC may be silent for hours.
    may_pause: bool,
    pause: Option<Pin<Box<Sleep>>>,
}

impl Upload {
    pub(crate) fn new(body: Incoming, may_pause: bool) -> Self {
        Self { body: Some(body).filter(|body| !body.is_end_stream()), may_pause, pause: None }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        match Pin::new(body).poll_frame(context).map_err(io::Error::other)? {
            Poll::Pending if self.may_pause => Poll::Pending,
            Poll::Pending => {
                let pause = self.pause.get_or_insert_with(|| Box::pin(tokio::time::sleep(PAUSE_LIMIT)));
                pause.as_mut().poll(context).map(|()| Some(Err(io::ErrorKind::TimedOut.into())))
            }
            Poll::Ready(mut frame) => {
                self.pause = None;
                // Some servers merge trailers into the headers.
                if let Some(trailers) = frame.as_mut().and_then(Frame::trailers_mut) {
                    headers::remove_own(trailers, headers::is_forwarding);
                }
                Poll::Ready(frame.map(Ok))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or(SizeHint::with_exact(0), Body::size_hint)
    }
}
