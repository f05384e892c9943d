//! Snapshots in a repository. Each node stores or fetches its own volumes; the leader's node lists, commits and removes.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::try_join_all;
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::snapshot::step::{RepositoryAction, RepositoryAnswer, RepositoryJob, Sizes, Step, StoredBackup};
use orch_api::snapshot::{RepositoryAccess, WorkResult};
use orch_core::{CopiedFiles, DataCommand, StackSnapshot};
use orch_spec::assignment::NodeId;

use super::job::Job;
use super::{Data, document, refused};
use crate::snapshot_view;

/// A repository during a job.
pub(crate) struct Repository<'r> {
    data: &'r Data,
    job: &'r Job,
    access: RepositoryAccess,
    /// Its id, once known: all nodes must reach the same one.
    pub(super) id: Option<String>,
    /// A client that is bound to stacks can read it.
    pub(crate) is_bound: bool,
    /// Why the last listing lacks backups.
    damage: Vec<String>,
}

fn result(snapshot: &StackSnapshot, is_unchanged: bool) -> WorkResult {
    WorkResult { snapshots: vec![snapshot_view::snapshot(snapshot)], is_unchanged, ..WorkResult::default() }
}

impl Data {
    pub(crate) fn repository<'r>(&'r self, job: &'r Job, access: RepositoryAccess) -> Repository<'r> {
        Repository { data: self, job, access, id: None, is_bound: false, damage: Vec::new() }
    }
}

impl Repository<'_> {
    fn unknown(&self, stack: &str, name: &str) -> ErrorDetail {
        if !self.damage.is_empty() {
            let text = format!("no snapshot {name} of stack {stack} can be read: {}", self.damage.join("; "));
            return ErrorDetail::new(ErrorCode::Failed, text).with_hint("`restic check --read-data` lists all damage");
        }
        ErrorDetail::new(ErrorCode::NotFound, format!("{} has no snapshot {name} of stack {stack}", self.access.repo))
            .with_hint("`orch snapshot ls --all --repo` lists its snapshots")
    }

    async fn on(
        &self,
        node: &NodeId,
        action: RepositoryAction,
        id: &str,
        sizes: Sizes,
    ) -> Result<RepositoryAnswer, ErrorDetail> {
        let job =
            RepositoryJob { access: self.access.clone(), expected: self.id.clone(), action, folders: BTreeMap::new() };
        self.data.step(self.job, node, &Step::Repository { job: Box::new(job), id: id.to_owned(), sizes }).await
    }

    async fn here(&mut self, step: &str, action: RepositoryAction) -> Result<Vec<StoredBackup>, ErrorDetail> {
        self.job.begin(step);
        let answer = self.on(self.data.own_node(), action, "", Sizes::new()).await?;
        (self.id, self.damage) = (Some(answer.id), answer.damage);
        Ok(answer.backups)
    }

    /// Runs an action on each node of a snapshot, with its volumes.
    async fn on_nodes(
        &self,
        snapshot: &StackSnapshot,
        action: RepositoryAction,
    ) -> Result<Vec<RepositoryAnswer>, ErrorDetail> {
        let mut nodes: BTreeMap<&NodeId, Sizes> = BTreeMap::new();
        for part in &snapshot.parts {
            self.data.read(|state| state.check_reachable(part)).map_err(refused)?;
            let size = part.size.unwrap_or_default();
            nodes.entry(&part.node).or_default().insert(part.key.clone(), (size.files, size.bytes));
        }
        let is_spread =
            nodes.keys().any(|node| *node != self.data.own_node()) && orch_spec::snapshot::is_folder(&self.access.repo);
        let calls: Vec<_> =
            nodes.into_iter().map(|(node, sizes)| self.on(node, action.clone(), &snapshot.id, sizes)).collect();
        try_join_all(calls).await.map_err(|error| match is_spread {
            true => {
                error.with_hint("in a cluster, a folder must be the same on the leader and on the nodes of the volumes")
            }
            false => error,
        })
    }

    pub(super) async fn backups(
        &mut self,
        stack: Option<&str>,
        name: Option<&str>,
        with_documents: bool,
        may_create: bool,
    ) -> Result<Vec<StoredBackup>, ErrorDetail> {
        let (stack, name) = (stack.map(str::to_owned), name.map(str::to_owned));
        self.here("reading the repository", RepositoryAction::List { stack, name, with_documents, may_create }).await
    }

    /// `snapshot ls --repo`.
    pub(crate) async fn list(&mut self, stack: Option<&str>) -> Result<WorkResult, ErrorDetail> {
        let backups = self.backups(stack, None, true, false).await?;
        let mut result = WorkResult { warnings: self.damage.clone(), ..WorkResult::default() };
        for backup in &backups {
            match document::decode(backup) {
                Ok(snapshot) => result.snapshots.push(snapshot_view::snapshot(&snapshot)),
                Err(error) => result.warnings.push(error.message),
            }
        }
        Ok(result)
    }

    /// `snapshot push`.
    pub(crate) async fn push(
        &mut self,
        mut snapshot: StackSnapshot,
        force: bool,
        dry_run: bool,
    ) -> Result<WorkResult, ErrorDetail> {
        let (stack, name) = (snapshot.stack.clone(), snapshot.name.clone());
        let scheduled = self.data.read(|state| {
            let data = &state.stacks.get(&stack)?.data;
            data.scheduled()?
                .repo
                .filter(|repo| std::path::Path::new(repo) == std::path::Path::new(&self.access.repo))
                .and(data.repository.clone())
        });
        self.id = self.id.take().or(scheduled);
        let present = match self.backups(Some(&stack), Some(&name), false, !dry_run).await {
            Err(error) if self.id.is_some() && matches!(error.code, ErrorCode::NotFound | ErrorCode::Conflict) => {
                let way_out = "To use another repository there, run `up` once without `schedule`";
                return Err(ErrorDetail::new(
                    error.code,
                    format!("{}; the schedule had one there, so is a mount lost? {way_out}", error.message),
                ));
            }
            Err(error) if dry_run && error.code == ErrorCode::NotFound => Vec::new(),
            present => present?,
        };
        if let Some(same) = present.iter().find(|backup| backup.time == snapshot.created_at && !force) {
            self.here("checking the backup", RepositoryAction::Verify { backup: same.id.clone() }).await?;
            if self.damage.is_empty() {
                return Ok(result(&snapshot, true));
            }
        } else if !present.is_empty() && !force {
            let text = format!("{} has another snapshot {name} of stack {stack}", self.access.repo);
            return Err(ErrorDetail::new(ErrorCode::Conflict, text).with_hint("--force replaces it"));
        }
        if dry_run {
            return Ok(result(&snapshot, false));
        }
        let mut warnings = self.damage.clone();
        if self.is_bound {
            let withheld = self.data.read(|state| state.withhold_secrets(&mut snapshot));
            warnings.extend(withheld.iter().map(|it| format!("the backup lacks {it}, which this client may not read")));
        }
        self.job.begin("sending volumes");
        let stored = self.on_nodes(&snapshot, RepositoryAction::Store { stack }).await?;
        self.data.describe_images(Arc::make_mut(&mut snapshot.content)).await?;
        let backup = document::encode(&snapshot, self.data.read(|state| state.cluster.clone()));
        let (volumes, replaces) =
            (stored.into_iter().flat_map(|it| it.volumes).collect(), present.into_iter().map(|it| it.id).collect());
        self.here("writing the snapshot", RepositoryAction::Commit { backup, volumes, replaces }).await?;
        Ok(WorkResult { warnings, ..result(&snapshot, false) })
    }

    /// `snapshot pull`.
    pub(crate) async fn pull(&mut self, stack: &str, name: &str, dry_run: bool) -> Result<WorkResult, ErrorDetail> {
        let found = self.backups(Some(stack), Some(name), true, false).await;
        let backup = match found.and_then(|mut found| found.pop().ok_or_else(|| self.unknown(stack, name))) {
            Ok(backup) => backup,
            Err(error) => {
                let warnings = vec![format!("the snapshot here is not compared with a backup: {}", error.message)];
                let present = self.data.read(|state| state.usable_snapshot(stack, name).cloned()).ok_or(error)?;
                return Ok(WorkResult { warnings, ..result(&present, true) });
            }
        };
        let mut snapshot = StackSnapshot { id: self.job.id.clone(), ..document::decode(&backup)? };
        if let Some(present) =
            self.data.read(|state| state.pulled_already(&snapshot).map(Option::<&_>::cloned)).map_err(refused)?
        {
            return Ok(result(&present, true));
        }
        let own = self.data.own_node();
        self.data.control().wait_until(std::time::Duration::from_secs(5), |state| state.nodes.contains_key(own)).await;
        self.data.read(|state| state.place_pulled(&mut snapshot, own));
        if dry_run {
            return Ok(result(&snapshot, false));
        }
        let nodes = snapshot.parts.iter().map(|part| part.node.clone()).collect();
        self.data.propose(DataCommand::Reserve { id: snapshot.id.clone(), stack: stack.to_owned(), nodes }).await?;
        self.job.begin("fetching volumes");
        let sizes: Sizes = self
            .on_nodes(&snapshot, RepositoryAction::Fetch { backup: backup.id })
            .await?
            .into_iter()
            .flat_map(|it| it.sizes)
            .collect();
        for part in &mut snapshot.parts {
            part.size = sizes.get(&part.key).map(|&(files, bytes)| CopiedFiles { files, bytes });
        }
        let pulled = result(&snapshot, false);
        match self.data.propose(DataCommand::Import(Box::new(snapshot.clone()))).await {
            // Another job has pulled it meanwhile.
            Err(_) if self.data.read(|state| matches!(state.pulled_already(&snapshot), Ok(Some(_)))) => {
                Ok(WorkResult { is_unchanged: true, ..pulled })
            }
            imported => imported.map(|_| pulled),
        }
    }

    /// `snapshot rm --repo`, with stacks and names.
    pub(crate) async fn remove(
        &mut self,
        names: &[(String, String)],
        dry_run: bool,
    ) -> Result<WorkResult, ErrorDetail> {
        let mut backups = self.backups(None, None, false, false).await?;
        backups.retain(|backup| names.iter().any(|(stack, name)| backup.stack == *stack && backup.name == *name));
        if let Some((stack, name)) =
            names.iter().find(|(stack, name)| !backups.iter().any(|it| it.stack == *stack && it.name == *name))
        {
            return Err(self.unknown(stack, name));
        }
        let named = |backup: &StoredBackup| {
            snapshot_view::snapshot(&StackSnapshot {
                name: backup.name.clone(),
                stack: backup.stack.clone(),
                ..StackSnapshot::default()
            })
        };
        let snapshots = backups.iter().map(named).collect();
        if !dry_run {
            self.remove_backups(backups).await?;
        }
        Ok(WorkResult { snapshots, ..WorkResult::default() })
    }

    pub(super) async fn remove_backups(&mut self, backups: Vec<StoredBackup>) -> Result<(), ErrorDetail> {
        let backups = backups.into_iter().map(|backup| backup.id).collect();
        self.here("freeing space", RepositoryAction::Remove { backups }).await.map(drop)
    }
}
