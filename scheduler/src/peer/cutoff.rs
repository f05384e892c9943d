//! Connections that end with a change of the cluster's state: when their client is revoked, or their node is down.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use orch_core::{NodeState, State};
use orch_spec::assignment::NodeId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::control::Control;

/// Shortest time between two checks of the state for one connection, however often the state changes.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Time for a node that is recorded as down, but accepts a connection, to be recorded as ready.
const RETURN_TIME: Duration = Duration::from_secs(10);

/// A stream that fails from the moment at which a future gives a reason, also while a read or a write waits.
pub(super) struct Cutoff<S> {
    stream: S,
    reason: Result<BoxFuture<'static, &'static str>, &'static str>,
}

impl<S> Cutoff<S> {
    pub(super) fn new(stream: S, reason: impl Future<Output = &'static str> + Send + 'static) -> Self {
        Self { stream, reason: Ok(reason.boxed()) }
    }

    /// A connection to a node.
    pub(super) fn while_up(stream: S, control: &Control, node: &NodeId) -> Self {
        let (control, node) = (control.clone(), node.clone());
        Self::new(stream, async move {
            let is_down = |state: &State| state.nodes.get(&node).is_none_or(|node| node.observed == NodeState::Down);
            if control.read(is_down) {
                tokio::time::sleep(RETURN_TIME).await;
            }
            until(&control, is_down).await;
            "the node is down"
        })
    }

    fn check(&mut self, context: &mut Context<'_>) -> io::Result<Pin<&mut S>>
    where
        S: Unpin,
    {
        if let Ok(Poll::Ready(reason)) = self.reason.as_mut().map(|reason| reason.poll_unpin(context)) {
            self.reason = Err(reason);
        }
        match self.reason {
            Ok(_) => Ok(Pin::new(&mut self.stream)),
            Err(reason) => Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason)),
        }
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
        self.check(context)?.poll_read(context, into)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Cutoff<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check(context)?.poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(context)?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(context)?.poll_shutdown(context)
    }
}
