//! Writes the reports of nodes to the log. Those of many nodes share an entry: each entry costs the leader a connection, and every manager
//! a look at the updates and requests in progress.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_core::{Command, Report, ReportOrder, State};
use orch_spec::id::NodeId;
use tokio::sync::oneshot;

use super::forward::Leader;
use super::legacy;
use super::round_queue::RoundQueue;
use crate::control::batching;

/// Entries that one manager proposes at once. Reports share an entry only when more nodes than this report at the same time.
const MAX_ENTRIES_UNDER_WAY: u32 = 4;
/// An entry of several reports is no larger than this, bytes.
const MAX_ENTRY_BYTES: usize = 1 << 20;
/// Pause before an entry that no leader could take is proposed again.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The outcome of a report.
pub(super) enum Delivery {
    /// It is in the log, or was refused permanently.
    Taken,
    /// The node has reported something newer in the session of this number.
    Superseded(u64),
    /// The control plane has stopped.
    Stopped,
}

/// The reports of a manager's sessions that wait for the log. Each request has some of one node, in their order.
#[derive(Default)]
pub(super) struct ReportQueue(RoundQueue<Vec<Report>, Delivery, MAX_ENTRIES_UNDER_WAY>);

impl ReportQueue {
    /// Like [`propose_in_order`], in one entry with the other reports that wait.
    pub(super) async fn propose(self: &Arc<Self>, leader: &Leader, reports: Vec<Report>) -> Delivery {
        if leader.control.read(legacy::proposes_reports_singly) {
            return propose_in_order(leader, reports).await;
        }

        let bytes = serde_json::to_vec(&reports).map_or(0, |text| text.len());
        let delivery = self.0.push(reports, bytes);
        tokio::spawn(self.clone().propose_waiting(leader.clone()));
        delivery.await.unwrap_or(Delivery::Stopped)
    }

    async fn propose_waiting(self: Arc<Self>, leader: Leader) {
        let delay = leader.control.read(batching::report_delay);
        // In a large cluster one entry is under way at a time, so entries grow with the load instead of queuing up.
        let _permits = self.0.under_way.acquire_many(if delay.is_zero() { 1 } else { MAX_ENTRIES_UNDER_WAY }).await;
        if !delay.is_zero() && !self.0.is_empty() {
            tokio::time::sleep(delay).await;
        }

        let (reports, mut replies) = self.0.take_round(MAX_ENTRY_BYTES);
        if reports.is_empty() {
            return;
        }

        let began = Instant::now();
        let deliveries = tokio::select! {
            deliveries = propose_all(&leader, reports) => deliveries,
            // The nodes repeat their reports in their next sessions.
            _ = join_all(replies.iter_mut().map(oneshot::Sender::closed)) => return,
        };
        for (reply, delivery) in replies.into_iter().zip(deliveries) {
            let _ = reply.send(delivery);
        }

        if !delay.is_zero() {
            let pause = leader.control.read(|state| batching::entry_pause(state, began.elapsed()));
            tokio::time::sleep(pause).await;
        }
    }
}

async fn propose_all(leader: &Leader, reports: Vec<Vec<Report>>) -> Vec<Delivery> {
    let all = reports.concat();
    if all.len() > 1 && matches!(persist(leader, Command::Reports(all)).await, Some(Ok(()))) {
        return reports.iter().map(|_| Delivery::Taken).collect();
    }
    // An entry is refused as a whole, so each report has to learn its own outcome.
    join_all(reports.into_iter().map(|reports| propose_in_order(leader, reports))).await
}

/// Proposes the reports of one node, until one is not taken.
async fn propose_in_order(leader: &Leader, reports: Vec<Report>) -> Delivery {
    for report in reports {
        match propose(leader, report).await {
            Delivery::Taken => {}
            other => return other,
        }
    }
    Delivery::Taken
}

/// Proposes a report until it is accepted or refused, or the control plane has stopped.
pub(super) async fn propose(leader: &Leader, Report { node, turn, report }: Report) -> Delivery {
    match persist(leader, Command::Report { node: node.clone(), turn, report }).await {
        None => Delivery::Stopped,
        Some(Ok(())) => Delivery::Taken,
        Some(Err(error)) if error.code == ErrorCode::Superseded => {
            Delivery::Superseded(leader.control.read(|state| last_report(state, &node).session))
        }
        Some(Err(error)) => {
            // Repeating a refused report would block all later ones.
            tracing::warn!(%node, %error, "refused a report of this node");
            Delivery::Taken
        }
    }
}

/// Proposes a command until a leader answers; `None` = the control plane has stopped.
async fn persist(leader: &Leader, command: Command) -> Option<Result<(), ErrorDetail>> {
    loop {
        let answer = tokio::select! {
            answer = leader.propose(command.clone()) => answer,
            // A leader without power never answers, and other reports wait for this one.
            () = leader_is_replaced(leader) => continue,
        };
        match answer {
            Err(error) if error.code == ErrorCode::Unavailable => {}
            answer => return Some(answer),
        }
        if leader.control.is_gone() {
            return None;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Returns a moment after another manager leads: by then the answer of a leader that has handed over has arrived.
async fn leader_is_replaced(leader: &Leader) {
    let mut leadership = leader.control.leadership();
    let previous = leadership.borrow().leader.clone();
    // The sender lives as long as `leader`.
    let _ = leadership.wait_for(|now| previous.is_some() && now.leader.is_some() && now.leader != previous).await;
    tokio::time::sleep(RETRY_DELAY).await;
}

/// The number of the node's last report in this manager's state.
pub fn last_report(state: &State, node: &NodeId) -> ReportOrder {
    state.nodes.get(node).map(|node| node.last_report).unwrap_or_default()
}
