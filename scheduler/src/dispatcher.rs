//! Derives the assignments of the nodes that are connected to this manager, and hands them to their sessions.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use orch_core::{Assignments, Changes, State};
use orch_spec::assignment::{NodeId, Parts};
use tokio::sync::watch;

use crate::pace;

type Session = watch::Sender<Arc<Parts>>;

/// See the module.
pub(crate) struct Dispatcher {
    assignments: Assignments,
    sessions: HashMap<NodeId, Session>,
    /// What `assignments` lacks of the state.
    pending: Changes,
    /// The earliest time of the next round.
    next_round: Instant,
}

impl Dispatcher {
    pub(crate) fn new(state: &State) -> Self {
        let assignments = Assignments::new(state);
        Self { assignments, sessions: HashMap::new(), pending: Changes::default(), next_round: Instant::now() }
    }

    /// When [`Dispatcher::dispatch`] has work, if changes wait.
    pub(crate) fn due(&self) -> Option<Instant> {
        (!self.pending.is_empty()).then_some(self.next_round)
    }

    /// Takes the changes that have led to this state, and sends all that wait if a round is due.
    pub(crate) fn dispatch(&mut self, state: &State, changes: Changes) {
        self.pending.merge(changes);
        if self.due().is_some_and(|due| due <= Instant::now()) {
            self.assignments.refresh(state, &std::mem::take(&mut self.pending));
            self.send_all(state);
        }
    }

    /// Starts again from the state of a raft snapshot.
    pub(crate) fn restore(&mut self, state: &State) {
        (self.assignments, self.pending) = (Assignments::new(state), Changes::default());
        self.send_all(state);
    }

    /// Sends a node its assignments from now on. While changes wait, it gets the first one with their round.
    pub(crate) fn connect(&mut self, state: &State, node: NodeId, session: Session) {
        if self.pending.is_empty() {
            Self::send(state, &node, &session, |node| self.assignments.parts_of(state, node));
        }
        self.sessions.insert(node, session);
    }

    fn send_all(&mut self, state: &State) {
        self.sessions.retain(|_, session| !session.is_closed());
        let parts_of = self.assignments.parts_of_many(state);
        let sent = self.sessions.iter().filter(|(node, session)| Self::send(state, node, session, &parts_of)).count();
        let share = sent as f64 / self.sessions.len().max(1) as f64;
        self.next_round = pace::next_round(state, share, self.next_round, Instant::now());
    }

    /// Returns whether the assignment is new to the node.
    fn send(state: &State, node: &NodeId, session: &Session, parts_of: impl Fn(&NodeId) -> Parts) -> bool {
        // A node that has not reported its facts yet has no assignment.
        if !state.nodes.contains_key(node) {
            return false;
        }
        let parts = parts_of(node);
        // Most of a node's reports do not change its assignment, and then it is not notified.
        session.send_if_modified(|sent| {
            let is_new = sent.version == 0 || !parts.repeats(sent);
            if is_new {
                *sent = Arc::new(parts);
            }
            is_new
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn node_that_connects_in_a_pause_gets_the_waiting_changes_with_their_round() {
        let mut state = State::new("c");
        state.nodes.insert("n".into(), Default::default());
        let mut dispatcher = Dispatcher::new(&state);
        dispatcher.next_round += Duration::from_secs(3600);
        state.index = 7;
        dispatcher.dispatch(&state, Changes { objects: true, ..Changes::default() });
        let (session, received) = watch::channel(Arc::default());
        dispatcher.connect(&state, "n".into(), session);
        assert_eq!(received.borrow().version, 0, "its tables would be older than its version");
        dispatcher.next_round = Instant::now();
        dispatcher.dispatch(&state, Changes::default());
        assert_eq!((received.borrow().version, dispatcher.due()), (7, None));
    }
}
