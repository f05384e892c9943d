//! Turns a command into an entry of the log, with the leader's review if it needs one.

use std::time::Duration;

use orch_api::clock::now_ms;
use orch_core::{Answer, Command, Entry, NotificationCommand, Refusal};
use orch_spec::request::Goal;

use super::threads::Message;
use super::{Control, MAX_COMMAND_BYTES, request};
use crate::raft::error::ProposeError;
use crate::raft::random::random;
use crate::view::node_name::hostname;

/// An entry that waits for so long may wait for a disk. Some faults of a node leave its log working.
const COMMIT_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How often an entry is proposed. Only a new leader, a change of the managers or a caller that has given up can outdate a review.
const MAX_ATTEMPTS: usize = 10;

impl Control {
    /// Proposes a command and waits until it is applied, and on disk where that is required.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn propose(&self, command: Command) -> Result<(u64, Answer), ProposeError> {
        self.propose_with(command, None).await
    }

    /// The same for a request whose client waits for a goal.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn propose_with(&self, command: Command, goal: Option<Goal>) -> Result<(u64, Answer), ProposeError> {
        let request = self.read(|state| request::number_command(state, &command));
        let mut entry =
            Entry { nonce: random(), request, initiator: request::initiator(), goal, ..Entry::new(0, command) };

        for _ in 0..MAX_ATTEMPTS {
            let result = self.append_in_turn(&mut entry).await;
            if !matches!(result, Err(ProposeError::Refused(Refusal::Unreviewed))) {
                return result;
            }
        }
        Err(Refusal::Unreviewed.into())
    }

    /// Entries without a review go to the log side by side. One with a review goes alone.
    async fn append_in_turn(&self, entry: &mut Entry) -> Result<(u64, Answer), ProposeError> {
        let shared_turn = self.turn.read().await;
        if !self.read(|state| state.needs_review(entry)) {
            self.stamp(entry);
            entry.review = None;
            return self.append(entry).await;
        }
        drop(shared_turn);

        let _turn = self.turn.write().await;
        if self.review(entry).is_err() {
            // A refusal never reaches the log, so nothing else would show that this manager's state is old.
            self.read_index().await?;
            self.review(entry)?;
        }
        self.append(entry).await
    }

    fn review(&self, entry: &mut Entry) -> Result<(), Refusal> {
        self.stamp(entry);
        entry.review = self.read(|state| state.review(entry))?;
        Ok(())
    }

    /// Gives an entry the present time: it may have waited for its turn.
    fn stamp(&self, entry: &mut Entry) {
        entry.now_ms = now_ms();
        entry.time_ms = Some(self.log_time());
    }

    async fn append(&self, entry: &Entry) -> Result<(u64, Answer), ProposeError> {
        // Nodes repeat these by themselves, so a single manager need not write them to disk at once.
        let durable = !matches!(
            entry.command,
            Command::Report { .. } | Command::Reports(_) | Command::ReserveAddress(_) | Command::ReleaseAddress { .. }
        );
        let data = encode(entry)?;
        if data.len() > MAX_COMMAND_BYTES {
            return Err(ProposeError::TooLarge { limit_mib: MAX_COMMAND_BYTES >> 20 });
        }

        // Most entries are reports. To tell whether one frees space takes a look at all tasks, so that waits for a full disk.
        let result = match self.send_to_log(data, durable, false).await {
            Err(ProposeError::Full(_)) if self.read(|state| state.frees_space(&entry.command)) => {
                self.send_to_log(encode(entry)?, durable, true).await
            }
            result => result,
        };

        if matches!(entry.command, Command::Report { .. } | Command::Reports(_)) {
            self.shared.faults.note_report(result.as_ref().err());
        }
        result
    }

    async fn send_to_log(
        &self,
        data: Vec<u8>,
        durable: bool,
        frees_space: bool,
    ) -> Result<(u64, Answer), ProposeError> {
        let permit = self.admission.clone().acquire_owned().await.map_err(|_| self.gone())?;
        tokio::select! {
            answer = self.ask(|reply| Message::Propose { data, durable, frees_space, reply, _permit: permit }) => answer?,
            // A person may wait for it. Reports wait on.
            why = self.hanging_write(), if durable => Err(ProposeError::Hanging(why)),
        }
    }

    /// Returns when a disk keeps an entry from being committed: this manager's, or those of a majority.
    async fn hanging_write(&self) -> String {
        loop {
            tokio::time::sleep(COMMIT_CHECK_INTERVAL).await;
            if let Some(why) = self.shared.faults.hanging_write().or_else(|| self.faults_of_majority()) {
                return why;
            }
        }
    }

    fn faults_of_majority(&self) -> Option<String> {
        let faults = self.shared.faults.all(None);
        self.read(|state| {
            let voters = state.members.voters();
            let nodes = voters.iter().filter_map(|id| Some(&state.members.managers.get(id)?.node));
            let of_voters: Vec<String> =
                nodes.filter_map(|node| Some(format!("on {}, {}", hostname(state, node), faults.get(node)?))).collect();

            let has_majority = 2 * (voters.len() - of_voters.len()) > voters.len();
            (!has_majority).then(|| format!("too few managers can store it: {}", of_voters.join("; ")))
        })
    }

    /// Proposes a change of a notification. If the only manager cannot store it, it stays in memory until [`Self::store_kept`] can.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub(crate) async fn propose_or_keep(&self, name: String, command: NotificationCommand) -> Result<(), ProposeError> {
        let mut entry = Entry { nonce: random(), ..Entry::new(0, Command::Notification { name, command }) };
        self.stamp(&mut entry);

        if self.shared.faults.first_kept().is_none() && self.shared.faults.hanging_write().is_none() {
            match self.append_in_turn(&mut entry).await {
                Err(ProposeError::Full(_) | ProposeError::Hanging(_) | ProposeError::Gone(Some(_)))
                    if self.is_only_manager() => {}
                result => return result.map(drop),
            }
        }
        self.shared.faults.keep(entry)
    }

    /// Stores the entries that [`Self::propose_or_keep`] has kept, as far as the log takes them. They keep the IDs of their messages.
    pub(crate) async fn store_kept(&self) {
        while let Some(mut entry) = self.shared.faults.first_kept()
            && self.shared.faults.hanging_write().is_none()
        {
            if !matches!(self.append_in_turn(&mut entry).await, Ok(_) | Err(ProposeError::Refused(_))) {
                return;
            }
            self.shared.faults.drop_first_kept();
        }
    }
}

fn encode(entry: &Entry) -> Result<Vec<u8>, ProposeError> {
    serde_json::to_vec(entry).map_err(|error| ProposeError::Unavailable(error.to_string()))
}
