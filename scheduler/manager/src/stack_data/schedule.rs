//! The schedule of `x-snapshots`: takes a snapshot, sends it to the repository, and removes those that `keep` does not name.

use std::collections::{BTreeMap, BTreeSet};

use axum::body::to_bytes;
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::node::VolumeView;
use orch_api::routes;
use orch_core::{DataCommand, Naming, SnapshotPart, StackData, StackSnapshot};
use orch_spec::snapshot::{Cause, Policy};

use super::job::Job;
use super::{Capture, Data, Stopped, document};
use crate::http::refused::MAX_JSON_BYTES;

impl Data {
    /// Runs the schedule of a stack, or repeats its failed run, if that is due.
    pub(super) async fn run_schedule(&self, stack: &str) -> Result<(), ErrorDetail> {
        let now = orch_api::clock::now_ms();
        let due = self.read(|state| {
            let record = state.stacks.get(stack)?;
            let is_new = state.next_scheduled_run(record, now).is_some_and(|at| at <= now);
            // A repetition leaves the clock alone.
            let at = if is_new { now } else { record.data.scheduled_until };
            (is_new || state.next_retry(record, now)? <= now).then(|| (record.data.clone(), at))
        });
        let Some((settings, at)) = due else { return Ok(()) };

        let filling = self.fill();
        let mut repository = settings.repository.clone();
        let backed_up = self.back_up(&filling.job, stack, at, &settings, &mut repository).await;
        let error = backed_up.err().map(|error| error.message);
        if let Some(error) = &error {
            tracing::warn!(stack, error, "a scheduled snapshot has failed");
        }

        // The stack may have got another repository meanwhile.
        let is_same =
            self.read(|state| state.stacks.get(stack).is_none_or(|record| record.data.policy == settings.policy));
        let (repository, error) = if is_same { (repository, error) } else { (None, None) };
        self.propose(DataCommand::Scheduled { stack: stack.to_owned(), at, repository, error }).await.map(drop)
    }

    async fn back_up(
        &self,
        job: &Job,
        stack: &str,
        at: u64,
        settings: &StackData,
        known: &mut Option<String>,
    ) -> Result<(), ErrorDetail> {
        let Policy { keep, repo, .. } = settings.scheduled().unwrap_or_default();
        let mut older: Vec<StackSnapshot> = self.read(|state| {
            let listed = state.listed_snapshots(Some(stack)).into_iter();
            listed.filter(|earlier| earlier.cause == Cause::Schedule && !earlier.is_imported).cloned().collect()
        });
        // Those of a clock that was ahead take no place of `keep`. They stay: the present clock may be the wrong one.
        let now = orch_api::clock::now_ms();
        older.retain(|earlier| earlier.created_at <= now);

        // A repetition sends the snapshot of the failed run. With new ones, an outage of the repository would use up `keep`.
        let snapshot = match older.pop_if(|earlier| at == settings.scheduled_until && earlier.created_at >= at) {
            Some(taken) => taken,
            None => {
                let naming = Naming { cause: Cause::Schedule, ..Naming::default() };
                self.capture(job, &Capture { stack, naming, ..Capture::default() }, &mut Stopped::default()).await?;
                self.record(&job.id)?
            }
        };

        let mut created = BTreeMap::new();
        for part in snapshot.parts.iter().filter(|part| !part.is_folder()) {
            created.extend(self.creation_time(part).await.map(|at| (part.key.clone(), at)));
        }

        // After `down -v` by mistake, snapshots of the empty volumes must not push out those of the lost data.
        let expired = |earlier: &[StackSnapshot]| {
            let times = snapshot.supersedes(earlier, &created).into_iter().chain([snapshot.created_at]);
            if settings.hold.is_none() { keep.expired(times) } else { BTreeSet::new() }
        };
        let old = expired(&older);
        let ids = older.extract_if(.., |earlier| old.contains(&earlier.created_at)).map(|earlier| earlier.id).collect();
        self.propose(DataCommand::Remove { ids }).await?;
        if repo.is_none() {
            return Ok(());
        }

        let no_passphrase = || ErrorDetail::new(ErrorCode::Failed, "the passphrase of the repository is empty");
        let mut repository = self.own_repository(job, settings).ok_or_else(no_passphrase)?;
        repository.push(snapshot.clone(), false, false).await?;
        known.clone_from(&repository.id);

        let mut backups = repository.backups(Some(stack), None, true, false).await?;
        // A snapshot leaves the host early only once the repository has it.
        for snapshot in older {
            let ids = [snapshot.id.clone()].into();
            let is_there = backups.iter().any(|backup| backup.time == snapshot.created_at);
            if is_there || repository.push(snapshot, false, false).await.is_ok() {
                self.propose(DataCommand::Remove { ids }).await?;
            }
        }

        // A laptop or a new host with the same stack file must not push out the backups of the real data.
        let cluster = self.read(|state| state.cluster.clone());
        backups.retain(|backup| backup.cause == Cause::Schedule.as_str() && backup.cluster == cluster);
        backups.retain(|backup| backup.time <= now.max(snapshot.created_at));
        let readable: Vec<_> = backups.iter().filter_map(|backup| document::decode(backup).ok()).collect();
        let old = expired(&readable);
        backups.retain(|backup| old.contains(&backup.time) && backup.time != snapshot.created_at);
        if backups.is_empty() { Ok(()) } else { repository.remove_backups(backups, true).await }
    }

    /// When the volume of a part was created on its node, milliseconds since the epoch; `None` = the node does not tell.
    async fn creation_time(&self, part: &SnapshotPart) -> Option<u64> {
        let body = self.ask(&part.node, routes::NODE_VOLUME.with([&part.name], &()).into_raw(), None).await.ok()?;
        let volume: VolumeView = serde_json::from_slice(&to_bytes(body, MAX_JSON_BYTES).await.ok()?).ok()?;
        volume.created_at.parse::<jiff::Timestamp>().ok()?.as_millisecond().try_into().ok()
    }
}
