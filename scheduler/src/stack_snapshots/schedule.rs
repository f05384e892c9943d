//! The schedule of `x-snapshots`: takes a snapshot, sends it to the repository, and removes those that `keep` does not name.

use std::collections::BTreeMap;

use axum::body::to_bytes;
use orch_api::error::ErrorDetail;
use orch_api::node::VolumeView;
use orch_api::routes;
use orch_api::snapshot::RepositoryAccess;
use orch_core::{Command, DataCommand, Naming, SnapshotPart, Stack, StackData, StackSnapshot, State};
use orch_spec::snapshot::{Cause, Policy, When};

use super::job::Job;
use super::{Data, document};
use crate::refused::MAX_JSON_BYTES;
use crate::request;

/// When the next snapshot of a stack is due, milliseconds since the epoch. One that was missed is made up for, once.
pub(super) fn next(state: &State, stack: &Stack) -> Option<u64> {
    let until = stack.data.scheduled_until;
    let is_ready = || {
        let mut tasks = state.stack_tasks(&stack.name).filter(|task| task.is_replica());
        tasks.all(|task| task.is_ready() || task.desired != orch_spec::assignment::DesiredTask::Running)
    };
    let is_at_rest = stack.removing.is_none() && state.check_not_restoring(&stack.name).is_ok();
    let when = stack.data.scheduled().filter(|_| is_at_rest)?.schedule?;
    let after = |time: u64| match &when {
        When::Every(interval) => Some(time.saturating_add(*interval)),
        When::At(schedule) => schedule.next(time),
    };
    match after(until)? {
        _ if until == 0 => is_ready().then_some(0),
        // This time passed while the stack was down. Its volumes are complete only once it is ready.
        missed if missed < stack.created_at && !is_ready() => after(stack.created_at),
        at => Some(at),
    }
}

impl Data {
    /// Takes the snapshots for `undo` that a command needs.
    pub(crate) async fn snapshots_before(&self, command: &Command) -> Result<(), ErrorDetail> {
        let max_pause_ms =
            if let Command::ApplyStack(up) = command { up.spec.snapshot_policy().max_pause_ms } else { None };
        for stack in self.control().snapshots_before(command) {
            self.snapshot_for_undo(&stack, max_pause_ms).await?;
        }
        Ok(())
    }

    async fn snapshot_for_undo(&self, stack: &str, max_pause_ms: Option<u64>) -> Result<(), ErrorDetail> {
        let naming = Naming { cause: Cause::Up, ..Naming::default() };
        // Its entries are not those of the request: a repeated one may find the snapshot done, and must keep its own numbers.
        let creation = async { self.create(&self.fill().job, stack, naming, max_pause_ms, false).await.map(drop) };
        request::within(request::Number::new(), request::initiator(), creation).await
    }

    /// One run of the schedule.
    pub(super) async fn run_schedule(&self, stack: &str) -> Result<(), ErrorDetail> {
        let Some(settings) = self.read(|state| state.stacks.get(stack).map(|it| it.data.clone())) else {
            return Ok(());
        };
        let (filling, at, mut repository) = (self.fill(), orch_api::clock::now_ms(), settings.repository.clone());
        let error =
            self.back_up(&filling.job, stack, &settings, &mut repository).await.err().map(|error| error.message);
        if let Some(error) = &error {
            tracing::warn!(stack, error, "a scheduled snapshot has failed");
        }
        // The stack may have got another repository meanwhile.
        let is_same = self.read(|state| state.stacks.get(stack).is_some_and(|it| it.data.policy == settings.policy));
        let (repository, error) = if is_same { (repository, error) } else { (None, None) };
        self.propose(DataCommand::Scheduled { stack: stack.to_owned(), at, repository, error }).await.map(drop)
    }

    async fn back_up(
        &self,
        job: &Job,
        stack: &str,
        settings: &StackData,
        known: &mut Option<String>,
    ) -> Result<(), ErrorDetail> {
        let Policy { keep, repo, passphrase, credentials, .. } = settings.scheduled().unwrap_or_default();
        self.create(job, stack, Naming { cause: Cause::Schedule, ..Naming::default() }, None, false).await?;
        let snapshot = self.record(&job.id)?;
        let mut older: Vec<StackSnapshot> = self.read(|state| {
            let own = state.listed_snapshots(Some(stack)).into_iter();
            own.filter(|it| it.cause == Cause::Schedule && !it.is_imported && it.id != job.id).cloned().collect()
        });
        let mut created = BTreeMap::new();
        for part in &snapshot.parts {
            created.extend(self.creation_time(part).await.map(|at| (part.key.clone(), at)));
        }
        // After `down -v` by mistake, snapshots of the empty volumes must not push out those of the lost data.
        let is_ancestor = |earlier: &StackSnapshot| snapshot.descends_from(earlier, &created);
        let expired =
            keep.expired(older.iter().filter(|it| is_ancestor(it)).chain([&snapshot]).map(|it| it.created_at));
        let ids = older.extract_if(.., |it| expired.contains(&it.created_at)).map(|it| it.id).collect();
        self.propose(DataCommand::Remove { ids }).await?;
        let Some(repo) = repo else { return Ok(()) };
        let secret =
            |key: Option<String>| key.and_then(|key| settings.secrets.get(&key)?.content.clone()).unwrap_or_default().0;
        let (passphrase, credentials) = (
            RepositoryAccess::passphrase_in(&secret(passphrase)),
            RepositoryAccess::credentials_in(&secret(credentials)),
        );
        let mut repository = self.repository(job, RepositoryAccess { repo, passphrase, credentials });
        repository.is_bound = settings.has_bound_repo;
        repository.push(snapshot.clone(), false, false).await?;
        known.clone_from(&repository.id);
        let mut backups = repository.backups(Some(stack), None, true, false).await?;
        // A snapshot leaves the host early only once the repository has it.
        for snapshot in older {
            let (ids, is_there) =
                ([snapshot.id.clone()].into(), backups.iter().any(|it| it.time == snapshot.created_at));
            if is_there || repository.push(snapshot, false, false).await.is_ok() {
                self.propose(DataCommand::Remove { ids }).await?;
            }
        }
        // A laptop or a new host with the same stack file must not push out the backups of the real data.
        let cluster = self.read(|state| state.cluster.clone());
        backups.retain(|backup| backup.cause == Cause::Schedule.as_str() && backup.cluster == cluster);
        backups.retain(|backup| document::decode(backup).is_ok_and(|it| it.name == snapshot.name || is_ancestor(&it)));
        let expired = keep.expired(backups.iter().map(|backup| backup.time));
        backups.retain(|backup| expired.contains(&backup.time) && backup.name != snapshot.name);
        if backups.is_empty() { Ok(()) } else { repository.remove_backups(backups).await }
    }

    /// When the volume of a part was created on its node, milliseconds since the epoch; `None` = the node does not tell.
    async fn creation_time(&self, part: &SnapshotPart) -> Option<u64> {
        let body = self.ask(&part.node, routes::NODE_VOLUME.with([&part.name], &()).into_raw(), None).await.ok()?;
        let volume: VolumeView = serde_json::from_slice(&to_bytes(body, MAX_JSON_BYTES).await.ok()?).ok()?;
        volume.created_at.parse::<jiff::Timestamp>().ok()?.as_millisecond().try_into().ok()
    }
}
