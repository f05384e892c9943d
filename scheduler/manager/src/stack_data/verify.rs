//! Proves a backup by starting the application on it, in a [sealed](orch_spec::copy::seal) stack copy.
//!
//! The copy has a short time to live, which this work renews. So it goes even if the agent or the command is killed.

pub(super) mod bare_server;
mod last_lines;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use orch_api::control::Goal;
use orch_api::error::{ErrorCode, ErrorDetail, Reason};
use orch_api::snapshot::step::Step;
use orch_api::snapshot::{VERIFY_TTL_MS, WorkResult};
use orch_core::{
    ApplyStack, Command, DataCommand, NodeState, RestoreStack, RestoreTarget, StackSnapshot, State, Task, UpOptions,
};
use orch_notice::{self as notice, Notice};
use orch_spec::copy::{CopyOf, HostPath, seal};
use orch_spec::id::TaskId;
use orch_spec::model::{Constraint, ConstraintOperator, MountSource, ServiceSpec, StackSpec};
use orch_spec::request::RequestResult;
use orch_spec::snapshot::{LATEST, same_repo};
use orch_spec::task::{Health, TaskState};

use super::job::Job;
use super::{Data, Repository, legacy, refused};
use crate::control::request;
use crate::view;

/// The names of these copies begin so.
const NAME_PREFIX: &str = "verify-";
/// How long the services may take to get ready, unless the request says otherwise: a large database replays its log for minutes.
const READY_TIMEOUT: Duration = Duration::from_secs(600);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
/// How long to wait until the copy is gone. Its containers are killed, so only a node that is down takes longer.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a service without a health check must keep running. It counts as ready before it has read its data.
const WATCH_TIME: Duration = Duration::from_secs(5);

/// How a backup is verified.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Verification {
    pub(crate) timeout: Option<Duration>,
    /// The copy stays for the client, once it is ready.
    pub(crate) keep: bool,
    pub(crate) dry_run: bool,
    /// A user has asked for it. The schedule records its runs itself.
    pub(crate) is_manual: bool,
}

/// The sources of a service's bind mounts.
fn binds(service: &ServiceSpec) -> impl Iterator<Item = &String> {
    service.volumes.iter().filter_map(|mount| match &mount.source {
        MountSource::Bind { path, .. } => Some(path),
        _ => None,
    })
}

fn failed(text: String) -> ErrorDetail {
    ErrorDetail::new(ErrorCode::Failed, text)
}

/// A task without a health check, as it was when the copy got ready.
struct Watched {
    service: String,
    restarts: u32,
}

fn unchecked_tasks(state: &State, copy: &str) -> BTreeMap<TaskId, Watched> {
    let mut watched = BTreeMap::new();
    for task in state.stack_tasks(copy) {
        if task.status.health == Health::None && task.status.state == TaskState::Running {
            watched.insert(task.id.clone(), Watched { service: task.service.clone(), restarts: task.status.restarts });
        }
    }
    watched
}

/// The service of the first watched task that is gone, was restarted, or has exited with an error.
fn crashed_service(state: &State, watched: &BTreeMap<TaskId, Watched>) -> Option<String> {
    for (id, before) in watched {
        let Some(Task { status, .. }) = state.tasks.get(id) else { return Some(before.service.clone()) };
        let has_failed = status.state == TaskState::Exited && status.exit_code != Some(0);
        if status.restarts > before.restarts || has_failed {
            return Some(before.service.clone());
        }
    }
    None
}

impl Data {
    /// `snapshot verify`.
    pub(crate) async fn verify(
        &self,
        job: &Job,
        mut repository: Repository<'_>,
        stack: &str,
        name: &str,
        how: Verification,
    ) -> Result<WorkResult, ErrorDetail> {
        if self.read(legacy::backups_have_no_records) {
            return Err(ErrorDetail::new(ErrorCode::Conflict, "a manager of an older version cannot verify backups"));
        }

        let turn = repository.turns().read_owned().await;
        let newest = repository.known(stack).filter(|known| name == LATEST || name == known.name);
        let found = repository.find(stack, name, true).await.and_then(|found| match &newest {
            Some(known) if known.created_at > found.1.created_at && !repository.damage.is_empty() => {
                Err(repository.unknown(stack, &known.name))
            }
            _ => Ok(found),
        });

        // A newer backup may arrive during the verification.
        let chosen = if newest.is_some() { LATEST } else { name };
        let (backup, mut snapshot) = match (found, newest) {
            (Ok(found), _) => found,
            // A wrong name or passphrase says nothing about the backups.
            (Err(error), Some(_)) if error.code == ErrorCode::NotFound || error.reason == Some(Reason::Damaged) => {
                return Err(self.record_failure(&repository, stack, chosen, how, error).await);
            }
            (Err(error), _) => return Err(error),
        };

        let copy = CopyOf { original: stack.to_owned(), name: format!("{NAME_PREFIX}{:.8}", job.id) };
        let mut result = WorkResult { snapshots: vec![view::snapshot::snapshot(&snapshot)], ..WorkResult::default() };
        result.warnings.clone_from(&repository.damage);
        result.warnings.extend(bare_server::needs(&snapshot, &repository.extras));
        if !how.dry_run {
            match repository.check_images(&backup, &snapshot).await {
                Ok(warnings) => result.warnings.extend(warnings),
                Err(error) => return Err(self.record_failure(&repository, stack, chosen, how, error).await),
            }
        }

        let target = self.sealed_copy(job, &mut snapshot, &copy, &mut result.warnings).await?;
        let plan = self.read(|state| state.plan_restore(request::initiator().as_ref(), &snapshot, &target));
        let copied: BTreeSet<String> =
            plan.map_err(refused)?.exchanges.into_iter().map(|exchange| exchange.key).collect();
        let unused = snapshot.parts.iter().filter(|part| !copied.contains(&part.key));
        result.warnings.extend(unused.map(|part| notice::volume_not_verified(&part.key)));
        if how.dry_run {
            return Ok(result);
        }

        let name = std::mem::take(&mut snapshot.name);
        if let Err(error) = repository.fetch(backup, &mut snapshot).await {
            return Err(self.record_failure(&repository, stack, chosen, how, error).await);
        }
        drop(turn);

        self.propose(DataCommand::Import(Box::new(snapshot))).await?;
        let restore = RestoreStack { source: job.id.clone(), id: job.id.clone(), copied, target };
        let command = Command::Data(DataCommand::Restore(Box::new(restore)));
        let (_, answer) = self.control().propose_with(command, Some(Goal::Ready)).await.map_err(refused)?;

        let copy = copy.stack();
        let start = async {
            self.await_ready(job, &copy, answer.tracked, how.timeout.unwrap_or(READY_TIMEOUT)).await?;
            self.watch_unchecked(job, &copy).await
        };
        let started = tokio::select! {
            started = start => started,
            never = self.keep_alive(&copy) => never,
        };
        if started.is_ok() && how.keep {
            return Ok(WorkResult { copy: Some(copy), ..result });
        }

        let details = if started.is_err() { self.last_lines(&copy).await } else { Vec::new() };
        let removed = self.remove_copy(job, stack, &copy).await?;
        if let Err(error) = started {
            let message = format!("the stack does not get ready on backup {name}: {}", error.message);
            let hint = "the copy reaches nothing outside; `orch up --copy NAME --from BACKUP` makes one that stays";
            let error = ErrorDetail { message, details: details.into(), ..error.with_hint(hint) };
            return Err(self.record_failure(&repository, stack, chosen, how, error).await);
        }

        self.record_verdict(stack, &repository.access.repo, chosen, None).await?;
        result.warnings.extend(removed.warnings);
        Ok(result)
    }

    /// Records the damage and the verdict of a failed verification. Returns the error for the client.
    async fn record_failure(
        &self,
        repository: &Repository<'_>,
        stack: &str,
        name: &str,
        how: Verification,
        error: ErrorDetail,
    ) -> ErrorDetail {
        let error = repository.note_damage(stack, error).await;
        if how.is_manual && !how.dry_run {
            // The client gets the error in any case.
            let _ = self.record_verdict(stack, &repository.access.repo, name, Some(error.message.clone())).await;
        }
        error
    }

    /// Records how a backup has fared, if it is in the stack's own repository. An empty `repo` stands for that.
    async fn record_verdict(
        &self,
        stack: &str,
        repo: &str,
        name: &str,
        error: Option<String>,
    ) -> Result<(), ErrorDetail> {
        let own_repo = self.read(|state| state.stacks.get(stack)?.data.repo().cloned());
        if own_repo.is_some_and(|own_repo| repo.is_empty() || same_repo(repo, &own_repo)) {
            self.propose(DataCommand::Verified { stack: stack.to_owned(), chosen: Some(name.to_owned()), error })
                .await?;
        }
        Ok(())
    }

    /// The `up` of the copy. Gives the volumes of the snapshot their nodes.
    async fn sealed_copy(
        &self,
        job: &Job,
        snapshot: &mut StackSnapshot,
        copy: &CopyOf,
        warnings: &mut Vec<Notice>,
    ) -> Result<RestoreTarget, ErrorDetail> {
        let own_node = self.own_node();
        self.control().wait_until(Duration::from_secs(5), |state| state.nodes.contains_key(own_node)).await;
        self.read(|state| state.place_pulled(snapshot, own_node));

        let content = &snapshot.content;
        let mut spec = (*content.spec).clone();
        let (paths, searched) = self.look_at_binds(job, &spec).await;
        let look = |path: &str| paths.get(path).copied().unwrap_or(HostPath::Channel);
        warnings.extend(seal(&mut spec, copy, &(&content.completed_jobs | &content.failed_tools), look));
        for service in spec.services.values_mut().filter(|service| binds(service).next().is_some()) {
            service.deploy.placement.constraints.push(searched.clone());
        }

        let mut scale = content.replicas.clone();
        scale.retain(|service, _| spec.services.contains_key(service));
        let used = spec.services.iter().filter(|(name, _)| scale.get(*name) != Some(&0));
        let needed: BTreeMap<String, String> = used
            .filter_map(|(name, service)| Some((content.images.get(name)?.clone(), service.image.clone())))
            .filter(|(id, _)| !id.is_empty())
            .collect();

        let equal = self.equal_images(content, &needed, &[]).await?;
        let images = spec.services.iter().filter_map(|(name, service)| {
            let id = content.images.get(name)?;
            Some((service.image.clone(), equal.get(id).unwrap_or(id).clone()))
        });
        let images = images.collect();

        let options = UpOptions { scale, ttl_ms: Some(VERIFY_TTL_MS), ..UpOptions::default() };
        Ok(RestoreTarget::Up(Box::new(ApplyStack { spec: Arc::new(spec), files: Vec::new(), options, images })))
    }

    /// What the sources of a stack's bind mounts are on the nodes, and a constraint that selects the nodes that have answered.
    async fn look_at_binds(&self, job: &Job, spec: &StackSpec) -> (BTreeMap<String, HostPath>, Constraint) {
        let paths: BTreeSet<&String> = spec.services.values().flat_map(binds).collect();
        let nodes: Vec<_> = self.read(|state| {
            let up = state.nodes.iter().filter(|(_, node)| node.state != NodeState::Down && !paths.is_empty());
            up.map(|(id, _)| id.clone()).collect()
        });
        let step = Step::Look { paths: paths.into_iter().cloned().collect() };
        let answers =
            join_all(nodes.iter().map(|node| self.step::<BTreeMap<String, HostPath>>(job, node, &step))).await;

        let mut found = BTreeMap::new();
        let mut values = Vec::new();
        for (node, answer) in nodes.into_iter().zip(answers) {
            let Ok(answer) = answer else { continue };
            values.push(node.0);
            for (path, kind) in answer {
                let known = found.entry(path).or_insert(kind);
                *known = kind.max(*known);
            }
        }
        (found, Constraint { key: "node.id".to_owned(), operator: ConstraintOperator::In, values })
    }

    async fn keep_alive(&self, copy: &str) -> ! {
        loop {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            // The next attempt may succeed. A copy that is gone fails its request.
            let _ =
                self.propose(DataCommand::Renew { stack: copy.to_owned(), ttl_ms: VERIFY_TTL_MS, since: None }).await;
        }
    }

    async fn await_ready(
        &self,
        job: &Job,
        copy: &str,
        request: Option<u64>,
        timeout: Duration,
    ) -> Result<(), ErrorDetail> {
        let result = |state: &State| state.tracked.get(&request?)?.result().cloned();
        let ready = async {
            self.await_exchange(job).await?;
            job.begin("starting the copy");
            Ok::<_, ErrorDetail>(self.control().wait_until(timeout, |state| result(state).is_some()).await)
        };
        tokio::time::timeout(timeout, ready).await.unwrap_or(Ok(false))?;

        self.read(|state| match result(state) {
            Some(RequestResult::Reached { .. }) => Ok(()),
            Some(RequestResult::Failed(faults)) => {
                let texts: Vec<_> = faults.into_iter().map(|fault| fault.text).collect();
                Err(failed(texts.join("; ")))
            }
            Some(RequestResult::Superseded { .. }) => Err(failed(format!("another command has changed stack {copy}"))),
            None => {
                let late: BTreeSet<&str> =
                    state.stack_tasks(copy).filter(|task| !task.is_ready()).map(|task| &*task.service).collect();
                let late: Vec<_> = late.into_iter().collect();
                Err(failed(format!("after {} s it still waits for {}", timeout.as_secs(), late.join(", "))))
            }
        })
    }

    /// Fails if a service without a health check exits with an error soon after its start.
    async fn watch_unchecked(&self, job: &Job, copy: &str) -> Result<(), ErrorDetail> {
        let watched = self.read(|state| unchecked_tasks(state, copy));
        if !watched.is_empty() {
            job.begin("watching the services that have no health check");
            let limit = orch_api::clock::shortened(WATCH_TIME);
            self.control().wait_until(limit, |state| crashed_service(state, &watched).is_some()).await;
        }

        match self.read(|state| crashed_service(state, &watched)) {
            Some(service) => Err(failed(format!("service {service} has exited soon after its start"))),
            None => Ok(()),
        }
    }

    /// Removes the copy that a client has checked. `repo` and `name` are those of the backup.
    pub(crate) async fn end_verification(
        &self,
        job: &Job,
        stack: &str,
        copy: &str,
        repo: &str,
        name: &str,
        has_passed: bool,
    ) -> Result<WorkResult, ErrorDetail> {
        let removed = self.remove_copy(job, stack, copy).await?;
        let error = (!has_passed).then(|| match name {
            "" => "the command could not be run".to_owned(),
            LATEST => "the command has failed on the newest backup".to_owned(),
            name => format!("the command has failed on backup {name}"),
        });
        self.record_verdict(stack, repo, name, error).await.map(|()| removed)
    }

    async fn remove_copy(&self, job: &Job, stack: &str, copy: &str) -> Result<WorkResult, ErrorDetail> {
        let copy_of = self.read(|state| state.stacks.get(copy)?.data.copy.clone());
        if !copy_of.is_some_and(|copy_of| copy_of.original == stack && copy_of.name.starts_with(NAME_PREFIX)) {
            return Err(failed(format!("the stack copy {copy} of the verification is gone")));
        }

        job.begin("removing the copy");
        // It fails if the copy is being removed already.
        let _ = self.propose(DataCommand::Renew { stack: copy.to_owned(), ttl_ms: 0, since: None }).await;

        let is_gone = |state: &State| {
            !state.stacks.contains_key(copy) && state.volumes.values().all(|volume| volume.stack != copy)
        };
        let is_gone = self.control().wait_until(REMOVAL_TIMEOUT, is_gone).await;
        let warnings = if is_gone { Vec::new() } else { vec![notice::verification_still_ends(&copy)] };
        Ok(WorkResult { warnings, ..WorkResult::default() })
    }

    /// One run of `x-snapshots.verify`. Returns the entry that records it.
    pub(super) async fn verify_by_schedule(&self, stack: String) -> DataCommand {
        let filling = self.fill();
        let settings = self.read(|state| state.settings_of(&stack)).unwrap_or_default();
        let verified = match self.own_repository(&filling.job, &settings) {
            Some(repository) => self.verify(&filling.job, repository, &stack, LATEST, Verification::default()).await,
            None => Err(failed("the passphrase of the repository is empty".to_owned())),
        };

        let error = verified.err().map(|error| error.message);
        if let Some(error) = &error {
            tracing::warn!(stack, error, "a scheduled verification has failed");
        }
        DataCommand::Verified { stack, chosen: None, error }
    }
}
