//! The step between a handler and the log: the waits and the checks that need I/O, which the state machine cannot make.
//!
//! A handler cannot propose. It gets a [`Plannable`] by waiting, and exchanges that and its command for a [`Checked`]. Only a `Checked`
//! reaches the [`Log`]. A dry run stops there, and so gets the refusals of the real request.

mod borrowed_images;
mod checks;
mod paths;

use std::time::Duration;

use orch_api::control::{ApplyResponse, Goal};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::snapshot::{SnapshotView, WorkResult};
use orch_core::{Answer, Command, NotificationCommand, RestoreTarget, State};
use orch_notice::{self as notice, Notice};
use orch_spec::id::NodeId;
use orch_spec::request::Effect;

use super::{Refused, Server, backup_keys, before_up, folders, response, volume};
use crate::control::Control;
use crate::raft::error::ProposeError;
use crate::stack_data::job::Job;
use crate::stack_data::{Creation, Manner, Source, Stopped, refused};
use crate::view;

/// How long a change waits for the first node after the agent's start.
const FIRST_NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a change waits for a `down` or a restore to finish: the usual grace period of containers, and some time for slow ones.
const BUSY_STACK_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a release waits for the uptime that the previous one lacks: 0.3 seconds, or 3 for a container that has been restarted.
const STEADYING_TIMEOUT: Duration = Duration::from_secs(5);

/// The control plane, of which handlers may call only what changes no stack.
pub(super) struct Log(Control);

impl Log {
    pub(super) fn new(control: Control) -> Self {
        Self(control)
    }

    pub(super) async fn read_index(&self) -> Result<u64, ProposeError> {
        self.0.read_index().await
    }

    pub(super) async fn add_manager(&self, node: NodeId, address: String) -> Result<(), ProposeError> {
        self.0.add_manager(node, address).await.map(drop)
    }

    pub(super) async fn remove_manager(&self, node: &NodeId) -> Result<(), ProposeError> {
        self.0.remove_manager(node).await
    }

    /// Records the outcome of a call, which a disk that takes no writes must not fail.
    pub(super) async fn record_notification(
        &self,
        name: String,
        outcome: NotificationCommand,
    ) -> Result<(), ProposeError> {
        self.0.propose_or_keep(name, outcome).await
    }

    pub(super) async fn create_local_authority(&self) -> Result<(), String> {
        crate::leader::certificates::local_authority(&self.0).await.map(drop)
    }
}

/// What a command does to the containers of a stack.
enum Impact<'c> {
    /// The command may create containers of this stack.
    Deploys(&'c str),
    /// The command is a `down` of this stack.
    Removes(&'c str),
    /// The command waits for nothing. A `stop` or `kill` must work at any time.
    Other,
}

fn impact(command: &Command) -> Impact<'_> {
    match command {
        Command::ApplyStack(up) => Impact::Deploys(&up.spec.name),
        Command::RunOneOff(run) => Impact::Deploys(&run.stack),
        Command::Scale(scale) => Impact::Deploys(&scale.stack),
        Command::StartRun(run) => Impact::Deploys(&run.stack),
        Command::UpdateService(update) => Impact::Deploys(&update.stack),
        Command::PutService(put) => Impact::Deploys(&put.stack),
        Command::RollbackService { stack, .. } | Command::RollbackStack { stack, .. } => Impact::Deploys(stack),
        Command::RemoveStack(down) => Impact::Removes(&down.stack),
        Command::Change { stack, change } if matches!(change.effect, Effect::Down(_)) => Impact::Removes(stack),
        _ => Impact::Other,
    }
}

/// Waits as long as a command needs, and checks it. A handler that builds its command from the state begins with [`Plannable::wait`].
pub(super) async fn check(server: &Server, command: Command) -> Result<Checked<'_>, Refused> {
    let plannable = match impact(&command) {
        Impact::Deploys(stack) => Plannable::wait(server, stack).await,
        Impact::Removes(stack) => {
            server.control.wait_until(BUSY_STACK_TIMEOUT, |state| state.check_not_restoring(stack).is_ok()).await;
            Plannable { server }
        }
        Impact::Other => Plannable { server },
    };
    plannable.check(command).await
}

/// Proof that a request has waited for its stack.
pub(super) struct Plannable<'s> {
    server: &'s Server,
}

impl<'s> Plannable<'s> {
    /// A node must have reported its routes, which decide which addresses are free. A `down` or a restore of the stack must be finished,
    /// even when its client has disconnected. After a timeout the state machine says what is in the way.
    pub(super) async fn wait(server: &'s Server, stack: &str) -> Self {
        server.control.wait_until(FIRST_NODE_TIMEOUT, |state| !state.nodes.is_empty()).await;

        let is_at_rest = |state: &State| {
            let is_removing = state.stacks.get(stack).is_some_and(|record| record.removing.is_some());
            // After a crash, servers may still be saving for a snapshot that will never be taken.
            let is_quieted = state.awaits_resumption(stack);
            !is_removing && !is_quieted && !state.is_saving_removal(stack) && state.check_not_restoring(stack).is_ok()
        };
        server.control.wait_until(BUSY_STACK_TIMEOUT, is_at_rest).await;
        Self { server }
    }

    /// Changes nothing.
    pub(super) async fn check(self, command: Command) -> Result<Checked<'s>, Refused> {
        let existing_volumes = checks::run(self.server, &command).await?;
        let mut warnings = borrowed_images::check(self.server, &command).await?;
        warnings.extend(volume::check_other_writers(self.server, &command, &existing_volumes).await?);
        Ok(Checked { server: self.server, command, existing_volumes, warnings, new_snapshot: false })
    }
}

/// A command that has passed the checks.
#[must_use = "nothing has changed yet"]
pub(super) struct Checked<'s> {
    server: &'s Server,
    command: Command,
    /// The volumes that nodes have without a record, and that the command takes over.
    existing_volumes: Vec<String>,
    /// Of kept secrets, and of the images that bound clients of other stacks may have built.
    pub(super) warnings: Vec<Notice>,
    /// See [`ApplyRequest::new_snapshot`](orch_api::control::ApplyRequest::new_snapshot).
    pub(super) new_snapshot: bool,
}

/// What the leader has found and done before an entry.
#[derive(Default)]
struct Preparation {
    existing_volumes: Vec<String>,
    repository: Creation,
    snapshots: Vec<SnapshotView>,
    warnings: Vec<Notice>,
}

impl Preparation {
    fn add_to(self, response: &mut ApplyResponse) {
        response.warnings.extend(self.warnings);
        response.snapshots = self.snapshots;
        self.repository.add_to(response);
        volume::mark_existing(response, &self.existing_volumes);
    }
}

/// A command that is applied.
pub(super) struct Proposed {
    pub(super) index: u64,
    pub(super) answer: Answer,
    preparation: Preparation,
}

impl Proposed {
    pub(super) fn into_response(self) -> ApplyResponse {
        let mut response = response(self.index, self.answer);
        self.preparation.add_to(&mut response);
        response
    }
}

impl Checked<'_> {
    pub(super) async fn propose(self, goal: Option<Goal>) -> Result<Proposed, Refused> {
        let starts_containers =
            matches!(impact(&self.command), Impact::Deploys(_)) && matches!(goal, Some(Goal::Started | Goal::Ready));

        let mut stopped = Stopped::default();
        let mut preparation = match self.prepare(None, &mut stopped).await {
            Ok(preparation) => preparation,
            Err(error) => return Err(stopped.take_back(error).await.into()),
        };
        // A snapshot takes long. A user who has interrupted it expects no change, and may have sent the next command by now.
        if !preparation.snapshots.is_empty() && crate::control::request::is_abandoned() {
            let why = "the client has disconnected during the snapshot, so nothing was changed";
            return Err(stopped.take_back(ErrorDetail::new(ErrorCode::Failed, why)).await.into());
        }

        let deployed = match impact(&self.command) {
            Impact::Deploys(stack) => stack.to_owned(),
            Impact::Removes(_) | Impact::Other => String::new(),
        };
        let removes_data = self.server.control.read(|state| state.protected_stack(&self.command).is_some());
        if matches!(self.command, Command::RunOneOff(_)) {
            preparation.warnings.extend(preparation.snapshots.iter().map(before_up::warning_of_run));
        }

        let split_folders = || self.server.control.read(|state| state.split_folders(&deployed));
        let split_before = split_folders();
        let (index, mut answer) = match self.server.log.0.propose_with(self.command, goal).await {
            Ok(applied) => applied,
            Err(error) if stopped.is_empty() => return Err(error.into()),
            Err(error) => return Err(stopped.take_back(refused(error)).await.into()),
        };

        answer.warnings.extend(split_folders().difference(&split_before).cloned());
        answer.warnings.append(&mut preparation.warnings);
        if removes_data {
            let listed =
                self.server.control.read(|state| state.snapshot_of_removal(index).map(view::snapshot::snapshot));
            preparation.snapshots.extend(listed);
            answer.notes.extend(preparation.snapshots.iter().map(before_up::note_of_removal));
        }
        if starts_containers && let Some(targets) = &answer.targets {
            let now_ms = orch_api::clock::now_ms();
            let is_target = |service: &String| targets.services.contains(service);
            let lost = self.server.control.read(|state| state.lost_data(&targets.stack, is_target, now_ms));
            answer.warnings.extend(lost.iter().map(|why| notice::volume_unusable(why)));
        }
        Ok(Proposed { index, answer, preparation })
    }

    /// Proposes an `up` as a restore, which fills the new volumes from `source`.
    pub(super) async fn propose_with_data(
        self,
        job: &Job,
        source: Source,
        goal: Option<Goal>,
        dry_run: bool,
    ) -> Result<WorkResult, ErrorDetail> {
        let preparation = if dry_run {
            Preparation { existing_volumes: self.existing_volumes.clone(), ..Preparation::default() }
        } else {
            self.prepare(Some(job), &mut Stopped::default()).await?
        };

        let (Command::ApplyStack(up), Some(data)) = (self.command, &self.server.data) else {
            unreachable!("only the routes of snapshots call it, for an `up`");
        };
        let mut result =
            data.restore(job, source, RestoreTarget::Up(Box::new(up)), goal, Manner::plain(dry_run)).await?;
        preparation.add_to(result.applied.get_or_insert_default());
        Ok(result)
    }

    /// `up -d` returns before its release is ready. A release that follows at once would supersede it, and no rollback would go there.
    async fn await_previous_release(&self) {
        let control = &self.server.control;
        if let Impact::Deploys(stack) = impact(&self.command)
            && control.interrupts_steadying(stack, &self.command)
        {
            control.wait_until(STEADYING_TIMEOUT, |state| !state.is_release_steadying(stack)).await;
        }
    }

    /// The steps that leave something behind, and so follow all checks: a new repository of backups, the snapshots for `undo`, and
    /// the records of folders.
    async fn prepare(&self, job: Option<&Job>, stopped: &mut Stopped) -> Result<Preparation, ErrorDetail> {
        self.await_previous_release().await;

        let repository = match &self.command {
            Command::ApplyStack(up) => before_up::try_repository(self.server, up).await?,
            _ => Creation::default(),
        };
        let of_keys = match (&self.command, &self.server.data) {
            (Command::ChangeObject(change), Some(data)) => backup_keys::check(data, change).await?,
            _ => Vec::new(),
        };

        let (snapshots, mut warnings) =
            before_up::take_snapshots(self.server, &self.command, self.new_snapshot, job, stopped).await?;
        warnings.extend(of_keys);
        warnings.extend(folders::survey(self.server, &self.command).await);
        warnings.extend_from_slice(&self.warnings);
        Ok(Preparation { existing_volumes: self.existing_volumes.clone(), repository, snapshots, warnings })
    }
}
