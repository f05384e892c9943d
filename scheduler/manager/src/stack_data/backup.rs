//! Snapshots in a repository. Each node stores or fetches its own volumes; the leader's node lists, commits and removes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use orch_api::control::ApplyResponse;
use orch_api::error::{ErrorCode, ErrorDetail, Reason};
use orch_api::snapshot::step::{RepositoryAction, RepositoryAnswer, RepositoryJob, Sizes, Step, StoredBackup};
use orch_api::snapshot::{RepositoryAccess, SnapshotView, WorkResult};
use orch_core::{CopiedFiles, DataCommand, KnownBackup, Sighting, StackData, StackSnapshot};
use orch_notice::{self as notice, Notice};
use orch_spec::id::NodeId;
use orch_spec::snapshot::{Cause, LATEST, same_repo};
use tokio::sync::RwLock;

use super::document::Extras;
use super::job::{Job, shared_lock};
use super::{Data, document, legacy, refused};
use crate::view;

/// How long freeing space waits for this cluster's other work in the repository. After that, the repository's locks decide.
pub(super) const OTHER_WORK_TIMEOUT: Duration = Duration::from_secs(30);
/// How often volumes are sent when another cluster or restic frees their blocks before the backup is written.
const MAX_PUSH_ATTEMPTS: usize = 3;
/// A pull imports a snapshot by one entry of the log. The rest of that entry is for its header, and the names of other nodes.
const MAX_IMPORT_BYTES: usize = crate::control::MAX_COMMAND_BYTES - (64 << 10);
const TOO_LARGE_HINT: &str = "put large files into an image or a volume, run `orch up`, and take a new snapshot";

/// A repository during a job.
pub(crate) struct Repository<'r> {
    pub(super) data: &'r Data,
    pub(super) job: &'r Job,
    pub(super) access: RepositoryAccess,
    /// Its id, once known: all nodes must reach the same one.
    pub(super) id: Option<String>,
    /// A client that is bound to stacks can read it.
    pub(super) is_bound: bool,
    /// The job has created it.
    is_new: bool,
    /// Why the last listing lacks backups.
    pub(super) damage: Vec<Notice>,
    /// Those of the backup that was found last.
    pub(super) extras: Extras,
}

/// What an answer says of a repository that was created. Its name may have a typing error.
#[derive(Debug, Default)]
pub(crate) struct Creation {
    repo: Option<String>,
    warning: Option<Notice>,
}

impl Creation {
    pub(crate) fn add_to(self, response: &mut ApplyResponse) {
        response.created_repository = self.repo;
        response.warnings.extend(self.warning);
    }
}

fn result(snapshot: &StackSnapshot, is_unchanged: bool) -> WorkResult {
    WorkResult { snapshots: vec![view::snapshot::snapshot(snapshot)], is_unchanged, ..WorkResult::default() }
}

/// The view of a backup that shows only its stack and its name.
fn view_of_name(backup: &StoredBackup) -> SnapshotView {
    let named = StackSnapshot { name: backup.name.clone(), stack: backup.stack.clone(), ..StackSnapshot::default() };
    view::snapshot::snapshot(&named)
}

/// Refuses a snapshot that no pull could import.
fn check_size(snapshot: &StackSnapshot, hint: &str) -> Result<(), ErrorDetail> {
    let size = snapshot.import_size();
    if size <= MAX_IMPORT_BYTES {
        return Ok(());
    }

    let text = format!(
        "the settings, secrets and configs of snapshot {} take {} MiB, and a backup can be restored only with less than {} MiB",
        snapshot.name,
        size.div_ceil(1 << 20),
        MAX_IMPORT_BYTES.div_ceil(1 << 20)
    );
    Err(ErrorDetail::new(ErrorCode::Invalid, text).with_hint(hint))
}

impl Data {
    pub(crate) fn repository<'r>(&'r self, job: &'r Job, access: RepositoryAccess, is_bound: bool) -> Repository<'r> {
        Repository {
            data: self,
            job,
            access,
            id: None,
            is_bound,
            is_new: false,
            damage: Vec::new(),
            extras: Extras::default(),
        }
    }

    /// The repository of a stack's `x-snapshots`, with the keys in its secrets; `None` = it names no repository, or no passphrase.
    pub(crate) fn own_repository<'r>(&'r self, job: &'r Job, settings: &StackData) -> Option<Repository<'r>> {
        let repo = settings.repo()?.clone();
        let [passphrase, credentials] = settings.keys();
        let passphrase = RepositoryAccess::passphrase_in(passphrase?);
        if passphrase.is_empty() {
            return None;
        }

        let credentials = RepositoryAccess::credentials_in(credentials.unwrap_or_default());
        Some(self.repository(job, RepositoryAccess { repo, passphrase, credentials }, settings.has_bound_repo))
    }

    /// Opens or creates the repository of a schedule, and lets each of these nodes write to it.
    pub(crate) async fn try_repository(
        &self,
        stack: &str,
        settings: &StackData,
        nodes: &BTreeSet<NodeId>,
    ) -> Result<Creation, ErrorDetail> {
        let job = Job::default();
        let tried = async {
            let Some(mut repository) = self.own_repository(&job, settings) else {
                return Err(ErrorDetail::new(ErrorCode::Invalid, "its passphrase is empty"));
            };
            repository.id.clone_from(&settings.repository);
            repository.backups(Some(stack), None, false, true).await?;

            let mut writes = Vec::new();
            for node in nodes {
                writes.push(repository.on(node, RepositoryAction::Store { stack: stack.to_owned() }, "", Sizes::new()));
            }
            try_join_all(writes).await.map_err(|error| repository.explain_spread(error))?;
            Ok(repository.creation(stack))
        };

        tried.await.map_err(|error: ErrorDetail| {
            let message = format!("the schedule of stack {stack} cannot use its repository: {}", error.message);
            ErrorDetail { code: ErrorCode::Failed, message, ..error }
        })
    }
}

impl Repository<'_> {
    pub(super) fn unknown(&self, stack: &str, name: &str) -> ErrorDetail {
        if !self.damage.is_empty() {
            let text = format!("no snapshot {name} of stack {stack} can be read: {}", self.damage.join("; "));
            return ErrorDetail::new(ErrorCode::Failed, text)
                .with_hint("`restic check --read-data` lists all damage")
                .with_reason(Reason::Damaged);
        }

        let what = if name == LATEST { "backup".to_owned() } else { format!("snapshot {name}") };
        ErrorDetail::new(ErrorCode::NotFound, format!("{} has no {what} of stack {stack}", self.access.repo))
            .with_hint(format!("`orch snapshot ls --all --repo {}` lists its snapshots", self.access.repo))
    }

    async fn on(
        &self,
        node: &NodeId,
        action: RepositoryAction,
        id: &str,
        sizes: Sizes,
    ) -> Result<RepositoryAnswer, ErrorDetail> {
        let job = RepositoryJob::new(self.access.clone(), self.id.clone(), action);
        self.data.step(self.job, node, &Step::Repository { job: Box::new(job), id: id.to_owned(), sizes }).await
    }

    pub(super) async fn here(
        &mut self,
        step: &str,
        action: RepositoryAction,
    ) -> Result<Vec<StoredBackup>, ErrorDetail> {
        self.job.begin(step);
        let answer = self.on(self.data.own_node(), action, "", Sizes::new()).await?;

        self.id = Some(answer.id);
        self.damage = answer.damage.iter().map(|damage| notice::repository_damaged(damage)).collect();
        self.is_new |= answer.is_new;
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

        let calls: Vec<_> =
            nodes.into_iter().map(|(node, sizes)| self.on(node, action.clone(), &snapshot.id, sizes)).collect();
        try_join_all(calls).await.map_err(|error| self.explain_spread(error))
    }

    fn explain_spread(&self, error: ErrorDetail) -> ErrorDetail {
        if self.data.read(orch_core::State::has_several_nodes) && orch_spec::snapshot::is_folder(&self.access.repo) {
            return error
                .with_hint("in a cluster, a folder must be the same on the managers and on the nodes of the volumes");
        }
        error
    }

    fn creation(&self, stack: &str) -> Creation {
        if !self.is_new {
            return Creation::default();
        }

        let repo = &self.access.repo;
        let previous: Vec<_> = self.data.read(|state| state.repositories_of(stack)).into_iter().collect();
        let warning = (!previous.is_empty()).then(|| {
            let previous = previous.join(", ");
            notice::new_repository_is_empty(&stack, &previous, &repo)
        });
        Creation { repo: Some(repo.clone()), warning }
    }

    /// Shared by pushes and pulls, and exclusive for freeing space.
    pub(super) fn turns(&self) -> Arc<RwLock<()>> {
        shared_lock(&self.data.0.repositories, self.access.repo.trim_end_matches('/'))
    }

    /// Lets the cluster know the newest backup of a stack here.
    async fn record(&self, stack: &str, newest: Option<&StackSnapshot>) -> Result<(), ErrorDetail> {
        if self.data.read(legacy::backups_have_no_records) {
            return Ok(());
        }

        let command = DataCommand::BackedUp {
            stack: stack.to_owned(),
            repo: self.access.repo.clone(),
            newest: newest.map(KnownBackup::of),
        };
        self.data.propose(command).await.map(drop)
    }

    /// The same, unless it knows a newer one.
    async fn record_if_newer(&self, backup: &StackSnapshot) -> Result<(), ErrorDetail> {
        let known = self.known(&backup.stack).filter(|known| known.name != backup.name);
        let is_older = known.is_some_and(|known| {
            self.data.read(|state| state.is_older_than(backup, &known, orch_api::clock::now_ms()))
        });
        if is_older || backup.copy.is_some() {
            return Ok(());
        }

        self.unless_log_fails(self.record(&backup.stack, Some(backup)).await)
    }

    /// A backup is complete without its records, and matters most when the disk of the only manager is full or has failed.
    fn unless_log_fails(&self, recorded: Result<(), ErrorDetail>) -> Result<(), ErrorDetail> {
        let control = self.data.control();
        match recorded {
            Err(error) if control.is_only_manager() && (control.is_gone() || error.code == ErrorCode::Unavailable) => {
                tracing::warn!(error = error.message, "failed to record a backup");
                Ok(())
            }
            recorded => recorded,
        }
    }

    /// Lets the cluster know that the repository has a snapshot of the nodes. That of a bound client lacks secrets, and is hers to remove.
    async fn record_as_saved(&self, snapshot: &StackSnapshot, seen_by: BTreeSet<NodeId>) -> Result<(), ErrorDetail> {
        if self.is_bound || self.data.read(legacy::snapshots_know_no_repositories) {
            return Ok(());
        }

        let (stack, repo) = (snapshot.stack.clone(), self.access.repo.clone());
        let times = BTreeSet::from([snapshot.created_at]);
        self.unless_log_fails(
            self.data.propose(DataCommand::InRepository { stack, repo, times, seen_by }).await.map(drop),
        )
    }

    /// The nodes that open the repository in a push or pull of a snapshot.
    fn users_of(&self, snapshot: &StackSnapshot) -> BTreeSet<NodeId> {
        snapshot.parts.iter().map(|part| &part.node).chain([self.data.own_node()]).cloned().collect()
    }

    /// The reverse of [`Self::record_as_saved`], for those of a stack's snapshots whose time of creation `is_gone` selects.
    async fn record_as_unsaved(&self, stack: &str, is_gone: impl Fn(u64) -> bool) -> Result<(), ErrorDetail> {
        let repo = self.access.repo.clone();
        let mut times = BTreeSet::new();
        self.data.read(|state| {
            for snapshot in state.listed_snapshots(Some(stack)) {
                if is_gone(snapshot.created_at) && snapshot.repos.keys().any(|known| same_repo(known, &repo)) {
                    times.insert(snapshot.created_at);
                }
            }
        });
        if times.is_empty() {
            return Ok(());
        }

        let stack = stack.to_owned();
        self.data.propose(DataCommand::InRepository { stack, repo, times, seen_by: BTreeSet::new() }).await.map(drop)
    }

    /// Records damage that an error tells of, so that the next push reuses no damaged block. Returns the error with that way out.
    pub(super) async fn note_damage(&self, stack: &str, error: ErrorDetail) -> ErrorDetail {
        if error.reason != Some(Reason::Damaged) || self.data.read(legacy::backups_have_no_records) {
            return error;
        }

        let damaged =
            DataCommand::Damaged { stack: stack.to_owned(), repo: self.access.repo.clone(), is_repaired: false };
        if self.data.propose(damaged).await.is_err() {
            return error;
        }
        error.with_hint(
            "the next backup sends damaged blocks again: `orch snapshot create NAME`, then `orch snapshot push NAME`; \
             other backups may be intact, and `restic check --read-data` lists all damage",
        )
    }

    /// Takes the damaged blocks out of the repository, if a backup of the stack had any.
    async fn repair(&mut self, stack: &str) -> Result<(), ErrorDetail> {
        if !self.data.read(|state| state.has_found_damage(stack, &self.access.repo)) {
            return Ok(());
        }

        let _turn = tokio::time::timeout(OTHER_WORK_TIMEOUT, self.turns().write_owned()).await;
        self.here("looking for damaged blocks", RepositoryAction::Repair).await?;

        let repaired =
            DataCommand::Damaged { stack: stack.to_owned(), repo: self.access.repo.clone(), is_repaired: true };
        self.data.propose(repaired).await.map(drop)
    }

    /// The backup with a name or `latest`: its ID, and its snapshot. For `trusts_present` see [`orch_core::State::latest_backup`].
    pub(super) async fn find(
        &mut self,
        stack: &str,
        name: &str,
        trusts_present: bool,
    ) -> Result<(String, StackSnapshot), ErrorDetail> {
        let mut all = self.backups(Some(stack), Some(name).filter(|name| *name != LATEST), true, false).await?;
        let cluster = self.data.read(|state| state.cluster.clone());

        let time = if all.iter().any(|backup| backup.name == name) {
            // Two clusters can write one name at the same moment.
            all.iter()
                .filter(|backup| backup.name == name)
                .max_by_key(|backup| backup.cluster == cluster)
                .map(|backup| backup.time)
        } else {
            // The newest backup may be one of those that cannot be read.
            let decoded = all.iter().map(|backup| Ok((backup.cluster.clone(), document::decode(backup)?)));
            let decoded: Vec<_> = decoded.collect::<Result<_, ErrorDetail>>()?;
            let latest =
                self.data.read(|state| state.latest_backup(stack, &decoded, trusts_present, orch_api::clock::now_ms()));
            let latest = latest.map_err(refused)?;
            all.retain(|backup| latest.is_some_and(|latest| latest.name == backup.name));
            latest.map(|latest| latest.created_at)
        };
        let backup = all.iter().rfind(|backup| Some(backup.time) == time).ok_or_else(|| self.unknown(stack, name))?;

        self.extras = document::extras(backup);
        let is_foreign = self.is_foreign(backup, &cluster);
        let mut snapshot = StackSnapshot { id: self.job.id.clone(), is_foreign, named: 0, ..document::decode(backup)? };
        self.renew_passphrase(&mut snapshot);
        Ok((backup.id.clone(), snapshot))
    }

    /// Whether another cluster than this one has written a backup.
    fn is_foreign(&self, backup: &StoredBackup, cluster: &str) -> bool {
        if self.data.read(legacy::backups_have_no_records) {
            return false;
        }

        backup.cluster != cluster
    }

    /// Fills the folder of the job from the backup with this ID, and notes the sizes in its snapshot.
    pub(super) async fn fetch(&self, backup: String, snapshot: &mut StackSnapshot) -> Result<(), ErrorDetail> {
        let nodes = snapshot.parts.iter().map(|part| part.node.clone()).collect();
        self.data
            .propose(DataCommand::Reserve { id: snapshot.id.clone(), stack: snapshot.stack.clone(), nodes })
            .await?;

        self.job.begin("fetching volumes");
        let fetched = self.on_nodes(snapshot, RepositoryAction::Fetch { backup }).await?;

        let sizes: Sizes = fetched.into_iter().flat_map(|answer| answer.sizes).collect();
        for part in &mut snapshot.parts {
            part.size = sizes.get(&part.key).map(|&(files, bytes)| CopiedFiles { files, bytes });
        }
        Ok(())
    }

    pub(super) async fn backups(
        &mut self,
        stack: Option<&str>,
        name: Option<&str>,
        with_documents: bool,
        may_create: bool,
    ) -> Result<Vec<StoredBackup>, ErrorDetail> {
        let is_whole = name.is_none() && with_documents;
        let known_before = if is_whole { stack.and_then(|stack| self.known(stack)) } else { None };

        let list = RepositoryAction::List {
            stack: stack.map(str::to_owned),
            name: name.map(str::to_owned),
            with_documents,
            may_create,
        };
        let backups = self.here("reading the repository", list).await?;

        // The status must not name a backup that another program has removed. A push may have ended during the listing.
        if let Some(stack) = stack
            && let Some(known) = known_before
            && !backups.iter().any(|backup| backup.time == known.created_at)
            && self.damage.is_empty()
            && self.known(stack) == Some(known)
        {
            self.record_newest_of(stack, &backups).await?;
        }
        if let Some(stack) = stack.filter(|_| name.is_none()) {
            self.record_as_unsaved(stack, |time| backups.iter().all(|backup| backup.time != time)).await?;
        }
        Ok(backups)
    }

    /// Records the newest of these backups that has the stack's data, or that there is none.
    async fn record_newest_of(&self, stack: &str, backups: &[StoredBackup]) -> Result<(), ErrorDetail> {
        let mut left = backups.iter().filter_map(|backup| document::decode(backup).ok());
        let newest = left
            .rfind(|backup| backup.copy.is_none() && self.data.read(|state| state.has_data_of(backup) != Some(false)));
        self.record(stack, newest.as_ref()).await
    }

    pub(super) fn known(&self, stack: &str) -> Option<KnownBackup> {
        self.data.read(|state| state.known_backup(stack, &self.access.repo).cloned())
    }

    /// `snapshot ls --repo`.
    pub(crate) async fn list(&mut self, stack: Option<&str>) -> Result<WorkResult, ErrorDetail> {
        let backups = self.backups(stack, None, true, false).await?;
        let mut result = WorkResult { warnings: self.damage.clone(), ..WorkResult::default() };
        for backup in &backups {
            match document::decode(backup) {
                Ok(snapshot) => result.snapshots.push(self.data.read(|state| view::snapshot::listed(state, &snapshot))),
                Err(error) => result.warnings.push(notice::repository_unusable(&error.message)),
            }
        }
        Ok(result)
    }

    /// Refuses to replace a backup that another stack has made. Returns a warning if that stack no longer needs it.
    fn check_replaceable(&self, new: &StackSnapshot, backup: &StoredBackup) -> Result<Option<Notice>, ErrorDetail> {
        // `--force` is the way to replace a backup that cannot be read.
        let Ok(old) = document::decode(backup) else { return Ok(None) };

        let warning = self.data.read(|state| state.check_replaceable(&new.taker(), &old));
        let warning = warning.map_err(|refusal| self.of_other(&old, refused(refusal)))?;

        let Some(why) = self.data.read(|state| state.why_backup_must_stay(new, &old, &backup.cluster)) else {
            return Ok(warning);
        };
        let text = format!("backup {} of stack {} is not replaced: {why}", old.name, old.stack);
        Err(self.of_other(&old, ErrorDetail::new(ErrorCode::Conflict, text)))
    }

    /// Gives a refusal to touch the backup of another stack its way on.
    fn of_other(&self, StackSnapshot { stack, name, .. }: &StackSnapshot, refusal: ErrorDetail) -> ErrorDetail {
        let repo = &self.access.repo;
        refusal.with_hint(format!(
            "choose another name; `orch -p {stack} --copy '' snapshot rm --repo {repo} {name}` removes that backup"
        ))
    }

    /// `snapshot push`.
    pub(crate) async fn push(
        &mut self,
        mut snapshot: StackSnapshot,
        force: bool,
        dry_run: bool,
    ) -> Result<WorkResult, ErrorDetail> {
        self.check_is_outside_of(&snapshot)?;
        check_size(&snapshot, TOO_LARGE_HINT)?;

        let stack = snapshot.stack.clone();
        let name = snapshot.name.clone();
        let scheduled = self.data.read(|state| {
            let data = &state.stacks.get(&stack)?.data;
            data.scheduled()?.repo.filter(|repo| same_repo(repo, &self.access.repo)).and(data.repository.clone())
        });
        self.id = self.id.take().or(scheduled);

        // A failed repair must not keep the other blocks out.
        let mut warnings = Vec::new();
        if !dry_run && let Err(error) = self.repair(&stack).await {
            warnings.push(notice::backup_maybe_damaged(&error.message));
        }

        let _turn = self.turns().read_owned().await;
        let mut present = self.backups_before_push(&stack, &name, dry_run).await?;

        // Another cluster with the same schedule may have a backup of this name. That must not keep this backup out.
        let cluster = self.data.read(|state| state.cluster.clone());
        let is_name_of_other = !present.is_empty()
            && present.iter().all(|backup| backup.cluster != cluster && backup.time != snapshot.created_at);
        if snapshot.cause == Cause::Schedule && !force && is_name_of_other {
            snapshot.name = format!("{name}-{:.6}", cluster.to_lowercase());
            present = self.backups(Some(&stack), Some(&snapshot.name), true, false).await?;
        }

        for other in present.iter().filter(|backup| backup.time != snapshot.created_at) {
            warnings.extend(self.check_replaceable(&snapshot, other)?);
        }
        if let Some(same) = present.iter().find(|backup| backup.time == snapshot.created_at && !force) {
            self.here("checking the backup", RepositoryAction::Verify { backup: same.id.clone() }).await?;
            if self.damage.is_empty() {
                if !dry_run {
                    self.record_if_newer(&snapshot).await?;
                    self.record_as_saved(&snapshot, BTreeSet::from([self.data.own_node().clone()])).await?;
                }
                return Ok(WorkResult { warnings, ..result(&snapshot, true) });
            }
        } else if !present.is_empty() && !force {
            let text = format!("{} has another snapshot {name} of stack {stack}", self.access.repo);
            return Err(ErrorDetail::new(ErrorCode::Conflict, text).with_hint("--force replaces it"));
        }
        if dry_run {
            return Ok(WorkResult { warnings, ..result(&snapshot, false) });
        }

        let Creation { repo: created_repository, warning } = self.creation(&stack);
        warnings.extend(self.damage.iter().cloned().chain(warning));

        if self.is_bound {
            let withheld = self.data.read(|state| state.withhold_secrets(&mut snapshot));
            warnings.extend(withheld.iter().map(|secret| notice::backup_lacks_secret(&secret)));
        }
        self.data.describe_images(self.job, Arc::make_mut(&mut snapshot.content)).await?;
        check_size(&snapshot, TOO_LARGE_HINT)?;

        let (sent, lacking) = self.gather_sent_files(&snapshot).await?;
        warnings.extend(lacking);
        let (images, lacking) = self.gather_images(&snapshot.content).await?;
        warnings.extend(lacking);
        let sent_files = sent.iter().map(|file| file.name.clone()).collect();
        let extras = Extras { sent_files, stored_images: Some(images.clone()) };

        for attempt in 1.. {
            self.job.begin("sending volumes");
            let mut stored = self.on_nodes(&snapshot, RepositoryAction::Store { stack: stack.clone() }).await?;
            stored.push(self.store_sent_files(&stack, &sent).await?);
            stored.push(self.store_images(&stack, &images).await?);

            let commit = RepositoryAction::Commit {
                backup: document::encode(&snapshot, cluster.clone(), extras.clone()),
                volumes: stored.into_iter().flat_map(|answer| answer.volumes).collect(),
                replaces: present.iter().map(|backup| backup.id.clone()).collect(),
            };
            match self.here("writing the snapshot", commit).await {
                Ok(_) => break,
                Err(error) if error.code == ErrorCode::Conflict && attempt < MAX_PUSH_ATTEMPTS => {}
                Err(error) => return Err(error),
            }
        }

        self.record_if_newer(&snapshot).await?;
        self.record_as_saved(&snapshot, self.users_of(&snapshot)).await?;
        Ok(WorkResult { warnings, created_repository, ..result(&snapshot, false) })
    }

    fn check_is_outside_of(&self, snapshot: &StackSnapshot) -> Result<(), ErrorDetail> {
        let repo = Path::new(&self.access.repo);
        let Some(folder) = snapshot.parts.iter().find(|part| part.is_folder() && repo.starts_with(&part.name)) else {
            return Ok(());
        };

        let text = format!("the repository is in the included folder {}, so a restore would remove it", folder.name);
        Err(ErrorDetail::new(ErrorCode::Invalid, text))
    }

    /// The backups that have the name of a new one. Creates the repository, except in a dry run.
    async fn backups_before_push(
        &mut self,
        stack: &str,
        name: &str,
        dry_run: bool,
    ) -> Result<Vec<StoredBackup>, ErrorDetail> {
        match self.backups(Some(stack), Some(name), true, !dry_run).await {
            Err(error) if self.id.is_some() && matches!(error.code, ErrorCode::NotFound | ErrorCode::Conflict) => {
                let way_out = "To use another repository there, run `up` once without `schedule`";
                let text = format!("{}; the schedule had one there, so is a mount lost? {way_out}", error.message);
                Err(ErrorDetail::new(error.code, text))
            }
            Err(error) if dry_run && error.code == ErrorCode::NotFound => Ok(Vec::new()),
            present => present,
        }
    }

    /// `snapshot pull`.
    pub(crate) async fn pull(
        &mut self,
        stack: &str,
        name: &str,
        strict: bool,
        dry_run: bool,
    ) -> Result<WorkResult, ErrorDetail> {
        let _turn = self.turns().read_owned().await;
        let (backup, mut snapshot) = match self.find(stack, name, false).await {
            Ok(found) => found,
            Err(error) if strict => return Err(error),
            Err(error) => {
                let warnings = vec![notice::snapshot_not_compared(&error.message)];
                let present = self.data.read(|state| state.usable_snapshot(stack, name).cloned()).ok_or(error)?;
                return Ok(WorkResult { warnings, ..result(&present, true) });
            }
        };

        // `latest` may stand for an older backup than the user expects.
        let mut warnings = if name == LATEST { self.damage.clone() } else { Vec::new() };
        // The data is worth more than the images: another build can stand in for them.
        if !dry_run && let Err(error) = self.fetch_images(&backup, &snapshot.content, false).await {
            warnings.push(notice::repository_damaged(&self.note_damage(stack, error).await.message));
        }

        let present = self.data.read(|state| state.pulled_already(&snapshot).map(Option::<&_>::cloned));
        if let Some(present) = present.map_err(refused)? {
            if !dry_run {
                self.fetch_sent_files(&backup, &snapshot, false).await?;
            }
            return Ok(WorkResult { warnings, ..result(&present, true) });
        }

        // 0.3.0 has written backups of any size.
        if snapshot.import_size() > MAX_IMPORT_BYTES {
            self.data.read(|state| state.drop_known_contents(&mut snapshot));
            check_size(&snapshot, "create its external secrets and configs here first")?;
        }

        let own_node = self.data.own_node();
        self.data.control().wait_until(Duration::from_secs(5), |state| state.nodes.contains_key(own_node)).await;
        self.data.read(|state| state.place_pulled(&mut snapshot, own_node));
        if dry_run {
            return Ok(WorkResult { warnings, ..result(&snapshot, false) });
        }

        let fetched = async {
            self.fetch(backup.clone(), &mut snapshot).await?;
            self.fetch_sent_files(&backup, &snapshot, false).await
        };
        if let Err(error) = fetched.await {
            return Err(self.note_damage(stack, error).await);
        }
        if self.data.read(|state| state.has_data_of(&snapshot) != Some(false)) {
            self.record_if_newer(&snapshot).await?;
        }

        if !self.is_bound {
            let sighting = Sighting { at: orch_api::clock::now_ms(), nodes: self.users_of(&snapshot) };
            snapshot.repos.insert(self.access.repo.clone(), sighting);
        }
        let pulled = WorkResult { warnings, ..result(&snapshot, false) };
        match self.data.propose(DataCommand::Import(Box::new(snapshot.clone()))).await {
            // Another job has pulled it meanwhile.
            Err(_) if self.data.read(|state| matches!(state.pulled_already(&snapshot), Ok(Some(_)))) => {
                Ok(WorkResult { is_unchanged: true, ..pulled })
            }
            imported => imported.map(|_| pulled),
        }
    }

    /// `snapshot rm --repo`, by the stack `asker`, with stacks and names.
    pub(crate) async fn remove(
        &mut self,
        asker: &str,
        names: &[(String, String)],
        dry_run: bool,
    ) -> Result<WorkResult, ErrorDetail> {
        let is_copy = self.data.read(|state| names.iter().any(|(stack, _)| state.may_be_copy_of(asker, stack)));
        let mut backups = self.backups(None, None, is_copy, false).await?;
        backups.retain(|backup| names.iter().any(|(stack, name)| backup.stack == *stack && backup.name == *name));

        for (stack, name) in names {
            if !backups.iter().any(|backup| backup.stack == *stack && backup.name == *name) {
                return Err(self.unknown(stack, name));
            }
        }
        if is_copy {
            for backup in &backups {
                let snapshot = document::decode(backup)?;
                let checked = self.data.read(|state| state.check_removable(asker, &snapshot));
                checked.map_err(|refusal| self.of_other(&snapshot, refused(refusal)))?;
            }
        }

        let snapshots = backups.iter().map(view_of_name).collect();
        if !dry_run {
            self.remove_and_record(backups).await?;
        }
        Ok(WorkResult { snapshots, ..WorkResult::default() })
    }

    /// Removes backups, and corrects the status of each stack that loses its newest one.
    async fn remove_and_record(&mut self, backups: Vec<StoredBackup>) -> Result<(), ErrorDetail> {
        let mut stacks = BTreeSet::new();
        for backup in &backups {
            if self.known(&backup.stack).is_some_and(|known| known.name == backup.name) {
                stacks.insert(backup.stack.clone());
            }
        }

        let removed = self.remove_backups(backups, false).await;

        // They may be gone although their space is not freed. A listing corrects the status, unless it finds damage.
        for stack in stacks {
            let left = self.backups(Some(&stack), None, true, false).await?;
            if !self.damage.is_empty() {
                self.record_newest_of(&stack, &left).await?;
            }
        }
        removed
    }

    /// `are_expired`: it does not wait for other users of the repository, and may leave the space to a later removal.
    pub(super) async fn remove_backups(
        &mut self,
        backups: Vec<StoredBackup>,
        are_expired: bool,
    ) -> Result<(), ErrorDetail> {
        for backup in &backups {
            self.record_as_unsaved(&backup.stack, |time| time == backup.time).await?;
        }

        let backups = backups.into_iter().map(|backup| backup.id).collect();
        let _turn = tokio::time::timeout(OTHER_WORK_TIMEOUT, self.turns().write_owned()).await;
        self.here("freeing space", RepositoryAction::Remove { backups, are_expired }).await.map(drop)
    }
}
