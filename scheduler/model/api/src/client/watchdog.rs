//! Ends the requests of a command whose agent is frozen.
//!
//! An answer may rightly take hours, so no request has a time limit. Instead, when all connections are silent for a while, the agent is
//! asked something that it answers at once.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, sleep, sleep_until};

use super::{Client, ClientError, Connection, Endpoint};
use crate::routes;

/// After this time without a byte, the agent is asked.
const SILENCE: Duration = Duration::from_secs(10);
/// How long it has for its answer. Counted second by second, so that a pause of the whole host does not use it up.
const ANSWER_SECONDS: u64 = 25;
/// For so long, further requests fail at once. Many commands go on after a request that has failed.
const VERDICT_TIME: Duration = Duration::from_secs(5);

/// The agent at this place does not answer.
#[derive(Debug, Clone, thiserror::Error)]
#[error("the orch agent at {0} has not answered for {seconds} s; a restart of the agent leaves its containers running",
    seconds = SILENCE.as_secs() + ANSWER_SECONDS)]
pub struct Frozen(String);

impl Frozen {
    /// The cause of an error of a connection, if it is this.
    pub(super) fn cause_of(error: &(dyn std::error::Error + 'static)) -> Option<Self> {
        let mut causes = std::iter::successors(Some(error), |error| error.source());
        causes.find_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref::<Self>()).cloned()
    }
}

/// What the clients of one agent know of it. Clones share that.
#[derive(Debug, Clone, Default)]
pub struct Watchdog {
    signs: Arc<Mutex<Signs>>,
    /// Held by the one connection that asks.
    turn: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug, Default)]
struct Signs {
    /// When bytes have last passed.
    active_at: Option<Instant>,
    frozen_at: Option<Instant>,
}

impl Watchdog {
    fn signs(&self) -> MutexGuard<'_, Signs> {
        self.signs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note_activity(&self) {
        self.signs().active_at = Some(Instant::now());
    }

    /// Fails if the agent has just been found frozen.
    pub(super) fn check(&self, endpoint: &Endpoint) -> Result<(), Frozen> {
        let is_frozen = self.signs().frozen_at.is_some_and(|at| at.elapsed() < VERDICT_TIME);
        if is_frozen { Err(Frozen(endpoint.to_string())) } else { Ok(()) }
    }

    /// The same connection, whose reads fail once the agent is frozen.
    pub(super) fn watch(&self, stream: Box<dyn Connection>, endpoint: &Endpoint) -> Box<dyn Connection> {
        self.note_activity();
        let frozen = Box::pin(self.clone().wait_until_frozen(endpoint.clone()));
        Box::new(Watched { stream, watchdog: self.clone(), frozen: Some(frozen) })
    }

    async fn wait_until_frozen(self, endpoint: Endpoint) -> Frozen {
        loop {
            let active_at = self.signs().active_at;
            sleep_until(active_at.unwrap_or_else(Instant::now) + SILENCE).await;

            // A task of its own: a connection is only driven while it is read, and must not keep the turn meanwhile.
            let _ = tokio::spawn(self.clone().ask_if_silent(endpoint.clone(), active_at)).await;
            if let Err(frozen) = self.check(&endpoint) {
                return frozen;
            }
        }
    }

    /// Asks the agent, unless bytes have passed since `active_at`, and records the outcome.
    async fn ask_if_silent(self, endpoint: Endpoint, active_at: Option<Instant>) {
        let _turn = self.turn.lock().await;
        if self.signs().active_at != active_at || self.check(&endpoint).is_err() {
            return;
        }

        let time_is_up = async {
            for _ in 0..ANSWER_SECONDS {
                sleep(Duration::from_secs(1)).await;
            }
        };
        tokio::select! {
            () = answers(endpoint) => self.note_activity(),
            () = time_is_up => {
                let mut signs = self.signs();
                if signs.active_at == active_at {
                    signs.frozen_at = Some(Instant::now());
                }
            }
        }
    }
}

/// Returns with any answer, also a refusal. An agent that has exited has closed its connections, which tells their readers.
async fn answers(endpoint: Endpoint) {
    let client = Client::new(endpoint);
    while let Err(ClientError::Connect { source, .. }) = client.call(&routes::CLUSTER, [], &()).await
        && source.kind() == io::ErrorKind::TimedOut
    {}
}

struct Watched {
    stream: Box<dyn Connection>,
    watchdog: Watchdog,
    /// `None` once it has ended.
    frozen: Option<BoxFuture<'static, Frozen>>,
}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Some(mut frozen) = self.frozen.take() else { return Poll::Ready(Err(io::ErrorKind::TimedOut.into())) };

        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if read.is_ready() {
            self.watchdog.note_activity();
        } else if let Poll::Ready(frozen) = frozen.as_mut().poll(context) {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, frozen)));
        }
        self.frozen = Some(frozen);
        read
    }
}

impl AsyncWrite for Watched {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes));
        self.watchdog.note_activity();
        Poll::Ready(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
