//! A client's stream of HTTP/1, watched for what hyper does not tell: when a head begins, when an answer has left, and a
//! `Content-Length` beside `Transfer-Encoding`, which it drops.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::clients::{Connection, Phase};

const LENGTH: &[u8] = b"content-length:";

pub(crate) struct Watched<S> {
    stream: S,
    connection: Arc<Connection>,
    /// The beginning of the present line of a head.
    line: Vec<u8>,
    is_blocked: bool,
}

/// Whether these further bytes of a head have a `Content-Length`.
fn has_length(line: &mut Vec<u8>, bytes: &[u8]) -> bool {
    for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
        line.extend(piece.iter().take(LENGTH.len() - line.len()));
        let (is_found, is_end) = (line.eq_ignore_ascii_case(LENGTH), line == b"\r\n" || line == b"\n");
        if is_found || piece.ends_with(b"\n") {
            line.clear();
        }
        if is_found || is_end {
            return is_found;
        }
    }
    false
}

impl<S> Watched<S> {
    pub(crate) fn new(stream: S, connection: Arc<Connection>) -> Self {
        Self { stream, connection, line: Vec::new(), is_blocked: false }
    }

    fn note_write<T>(&mut self, result: Poll<T>) -> Poll<T> {
        if std::mem::replace(&mut self.is_blocked, result.is_pending()) || self.is_blocked {
            let mut activity = self.connection.watch.activity.lock();
            (activity.phase, activity.since) =
                (if self.is_blocked { Phase::Sending } else { Phase::Idle }, Instant::now());
        }
        result
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Watched<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (this, before) = (self.get_mut(), buffer.filled().len());
        ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
        let mut activity = this.connection.watch.activity.lock();
        if activity.requests == 0 {
            if activity.phase == Phase::Idle {
                (activity.phase, activity.since) = (Phase::Head, Instant::now());
            }
            activity.has_length |= has_length(&mut this.line, &buffer.filled()[before..]);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Watched<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.note_write(result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_flush(context);
        self.note_write(result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn length_is_found_in_any_pieces_of_a_head_but_not_in_a_body() {
        let head = b"POST / HTTP/1.1\r\nA: b\r\nContent-LENGTH: 1\r\n\r\n";
        for size in 1..head.len() {
            let mut line = Vec::new();
            assert!(head.chunks(size).any(|piece| has_length(&mut line, piece)), "{size}");
        }
        assert!(!has_length(&mut Vec::new(), b"POST / HTTP/1.1\r\nX-Content-Length: 1\r\n\r\nContent-Length: 1\r\n"));
    }
}
