//! Connections that end with a change of the cluster's state: when their client is revoked, or their node is down.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use orch_core::{NodeState, State};
use orch_spec::id::NodeId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::control::Control;

/// Shortest time between two checks of the state for one connection, however often the state changes.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Time for a node that is recorded as down, but accepts a connection, to be recorded as ready.
const RETURN_TIME: Duration = Duration::from_secs(10);

/// A stream that fails from the moment at which a future gives a reason, also while a read or a write waits.
pub(crate) struct Cutoff<S> {
    stream: S,
    /// One for each direction: two tasks may read and write, and a future wakes only the one that has polled it last.
    reading: Reason,
    writing: Reason,
}

type Reason = Shared<BoxFuture<'static, &'static str>>;

/// Fails once there is a reason.
fn check(reason: &mut Reason, context: &mut Context<'_>) -> io::Result<()> {
    // A copy of a shared future must not be polled after its end.
    let Poll::Ready(text) = reason.poll_unpin(context) else { return Ok(()) };
    *reason = std::future::ready(text).boxed().shared();
    Err(io::Error::new(io::ErrorKind::ConnectionAborted, text))
}

impl<S> Cutoff<S> {
    pub(super) fn new(stream: S, reason: impl Future<Output = &'static str> + Send + 'static) -> Self {
        let reason = reason.boxed().shared();
        Self { stream, reading: reason.clone(), writing: reason }
    }

    /// A connection to a node.
    pub(crate) fn while_up(stream: S, control: &Control, node: &NodeId) -> Self {
        let (control, node) = (control.clone(), node.clone());
        Self::new(stream, async move {
            let is_down = |state: &State| state.nodes.get(&node).is_none_or(|node| node.observed == NodeState::Down);
            if control.read(is_down) {
                tokio::time::sleep(RETURN_TIME).await;
            }

            until(&control, is_down).await;
            while control.has_stepped_back(&node) {
                tokio::time::sleep(CHECK_INTERVAL).await;
                until(&control, is_down).await;
            }
            "the node is down"
        })
    }
}

/// Returns when the state meets a condition; never, once the control plane has stopped.
pub(super) async fn until(control: &Control, is_met: impl Fn(&State) -> bool) {
    let mut applied = control.watch();
    loop {
        applied.mark_unchanged();
        if control.read(&is_met) {
            return;
        }
        if applied.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Cutoff<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        check(&mut self.reading, context)?;
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Cutoff<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        check(&mut self.writing, context)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        check(&mut self.writing, context)?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        check(&mut self.writing, context)?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn waiting_reader_is_cut_off_although_another_task_has_written_since() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let ((near, _far), (cut, reason)) = (tokio::io::duplex(16), tokio::sync::oneshot::channel());
        let (mut input, mut output) = tokio::io::split(Cutoff::new(near, async { reason.await.unwrap() }));
        let reader = tokio::spawn(async move { input.read_u8().await });
        tokio::task::yield_now().await;
        output.write_u8(1).await.unwrap();
        cut.send("revoked").unwrap();
        let read = tokio::time::timeout(Duration::from_secs(30), reader).await.expect("the reader is woken").unwrap();
        assert_eq!(read.unwrap_err().to_string(), "revoked");
        assert!(output.write_u8(2).await.is_err() && output.flush().await.is_err());
    }
}
