//! The forwarder: one task that tracks the questions sent upstream, so that each is sent once for all waiting clients.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use hickory_proto::op::ResponseCode;
use tokio::sync::mpsc;
use tokio::task::{Id, JoinSet};

use super::cache::Question;
use super::exchange::Exchange;
use super::reply::UpstreamReply;
use super::serve::{Counters, Forward, Shared, render};

/// Queries waiting for the forwarder. It takes them as they arrive, so a full queue means overload.
pub(crate) const FORWARD_QUEUE_LENGTH: usize = 4096;
/// Concurrent upstream questions. Each takes a few sockets, and the agent must not run out of descriptors.
const MAX_UPSTREAM_QUESTIONS: usize = 512;

/// Runs until the senders are dropped.
pub(crate) async fn run(mut queries: mpsc::Receiver<Forward>, shared: Arc<Shared>) {
    let mut forwarder = Forwarder {
        shared,
        exchange: Arc::new(Exchange::default()),
        waiting: HashMap::new(),
        questions: HashMap::new(),
        running: JoinSet::new(),
    };
    loop {
        tokio::select! {
            query = queries.recv() => match query {
                Some(query) => forwarder.enqueue(query),
                None => return,
            },
            Some(done) = forwarder.running.join_next_with_id() => match done {
                Ok((id, reply)) => forwarder.finish(id, reply),
                Err(error) => {
                    tracing::error!(%error, "a DNS exchange panicked");
                    forwarder.finish(error.id(), None);
                }
            },
        }
    }
}

struct Forwarder {
    shared: Arc<Shared>,
    exchange: Arc<Exchange>,
    /// The queries waiting for each question. Limited by the slots of each sandbox.
    waiting: HashMap<Question, Vec<Forward>>,
    /// The question of each task.
    questions: HashMap<Id, Question>,
    running: JoinSet<Option<UpstreamReply>>,
}

impl Forwarder {
    fn enqueue(&mut self, forward: Forward) {
        if let Some(waiting) = self.waiting.get_mut(&forward.question) {
            waiting.push(forward);
            return;
        }
        // The answer may have arrived since the caller searched the cache.
        let now = Instant::now();
        if let Some(reply) = self.shared.cache.get(&forward.question, now) {
            let answer = render(&reply, &forward.query, forward.permit.as_ref(), now);
            return forward.reply.send(answer, &self.shared.counters);
        }
        if self.waiting.len() >= MAX_UPSTREAM_QUESTIONS || forward.question.upstreams.servers.is_empty() {
            return self.fail(forward);
        }
        let question = forward.question.clone();
        let (exchange, asked, namespace) = (self.exchange.clone(), question.clone(), forward.namespace.clone());
        let task = self.running.spawn(async move { exchange.ask(&asked, namespace).await });
        self.questions.insert(task.id(), question.clone());
        self.waiting.insert(question, vec![forward]);
    }

    fn finish(&mut self, task: Id, reply: Option<UpstreamReply>) {
        let Some(question) = self.questions.remove(&task) else { return };
        let waiting = self.waiting.remove(&question).unwrap_or_default();
        let Some(reply) = reply.map(Arc::new) else {
            return waiting.into_iter().for_each(|forward| self.fail(forward));
        };
        self.shared.cache.put(&question, &reply);
        let now = Instant::now();
        for forward in waiting {
            let answer = render(&reply, &forward.query, forward.permit.as_ref(), now);
            forward.reply.send(answer, &self.shared.counters);
        }
    }

    fn fail(&self, forward: Forward) {
        Counters::count(&self.shared.counters.failed);
        let answer = forward.query.failure(ResponseCode::ServFail);
        forward.reply.send(answer, &self.shared.counters);
    }
}
