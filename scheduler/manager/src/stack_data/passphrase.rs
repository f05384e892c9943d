//! Changes the passphrase of a stack's repository. The new one is added before the `up`, and the former one is removed after it.
//!
//! So the deployed passphrase opens the repository at any crash, and a repeated `up --change-passphrase` finishes the change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use orch_api::clock::now_ms;
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::snapshot::RepositoryAccess;
use orch_api::snapshot::step::{RepositoryAction, StoredBackup};
use orch_core::{StackData, StackSnapshot, State};
use orch_notice::{self as notice, Notice};
use orch_spec::model::ContentBytes;
use orch_spec::snapshot::{same_repo, time_text};

use super::backup::OTHER_WORK_TIMEOUT;
use super::job::Job;
use super::{Data, Repository, document};

fn passphrase_of(settings: &StackData) -> String {
    let [passphrase, _] = settings.keys();
    RepositoryAccess::passphrase_in(passphrase.unwrap_or_default())
}

/// Whether a stack of this cluster opens a repository with its passphrase.
fn uses_passphrase(state: &State, stack: &str, access: &RepositoryAccess) -> bool {
    state.settings_of(stack).is_some_and(|settings| {
        settings.repo().is_some_and(|repo| same_repo(repo, &access.repo))
            && passphrase_of(&settings) == access.passphrase
    })
}

/// The key of the secret with which the stack of a backup has opened this repository, and the passphrase in that secret.
fn recorded_passphrase(backup: &StackSnapshot, repo: &str) -> Option<(String, String)> {
    let policy = backup.content.spec.snapshot_policy();
    if !same_repo(&policy.repo?, repo) {
        return None;
    }

    let key = policy.passphrase?;
    let content = backup.content.spec.secrets.get(&key)?.content.as_ref()?;
    Some((key, RepositoryAccess::passphrase_in(&content.0)))
}

impl Repository<'_> {
    /// Gives a backup the passphrase that has opened this repository. The one that it has recorded may have been changed since.
    pub(super) fn renew_passphrase(&self, backup: &mut StackSnapshot) {
        let RepositoryAccess { repo, passphrase, .. } = &self.access;
        let Some((key, recorded)) = recorded_passphrase(backup, repo) else { return };
        if recorded == *passphrase {
            return;
        }

        if let Some(secret) = Arc::make_mut(&mut Arc::make_mut(&mut backup.content).spec).secrets.get_mut(&key) {
            secret.content = Some(ContentBytes(passphrase.clone().into_bytes()));
        }
    }

    /// Names the stacks of other clusters that may need another passphrase, by their newest backups among these.
    async fn users_elsewhere(&mut self, mut backups: Vec<StoredBackup>) -> Result<Vec<String>, ErrorDetail> {
        backups.sort_by_key(|backup| backup.time);
        let newest: BTreeMap<_, _> = backups.iter().map(|backup| ((&backup.stack, &backup.cluster), backup)).collect();

        let mut users = Vec::new();
        for StoredBackup { id, stack, name, time, .. } in newest.into_values() {
            let named = self.backups(Some(stack), Some(name), true, false).await?;
            let backup = named.iter().find(|backup| backup.id == *id).and_then(|backup| document::decode(backup).ok());
            if backup.is_none_or(|backup| self.may_need_other_passphrase(&backup)) {
                users.push(format!("{stack} of another host or cluster (last backup {})", time_text(*time)));
            }
        }
        Ok(users)
    }

    /// Whether the sender of a backup had another passphrase, and this cluster has not taken its place.
    fn may_need_other_passphrase(&self, backup: &StackSnapshot) -> bool {
        let recorded = recorded_passphrase(backup, &self.access.repo);
        if recorded.is_some_and(|(_, passphrase)| passphrase == self.access.passphrase) {
            return false;
        }

        !self.data.read(|state| state.has_replaced_cluster_of(backup, now_ms()))
    }
}

impl Data {
    fn planned_repository<'r>(&'r self, job: &'r Job, planned: &StackData) -> Result<Repository<'r>, ErrorDetail> {
        let empty = || ErrorDetail::new(ErrorCode::Invalid, "the new passphrase is empty");
        let mut repository = self.own_repository(job, planned).ok_or_else(empty)?;
        repository.id.clone_from(&planned.repository);
        Ok(repository)
    }

    /// Lets the `planned` passphrase open the repository, too.
    pub(crate) async fn add_passphrase(&self, present: &StackData, planned: &StackData) -> Result<(), ErrorDetail> {
        let job = Job::default();
        // The credentials of a bucket may change in the same `up`.
        let mut repository = self.planned_repository(&job, planned)?;
        // Another stack of the repository may have added it, and removed the present one.
        if repository.backups(Some(""), None, false, false).await.is_ok() {
            return Ok(());
        }

        let new = repository.access.clone();
        repository.access.passphrase = passphrase_of(present);
        repository.here("adding the passphrase", RepositoryAction::AddPassphrase { new }).await.map(drop)
    }

    /// Leaves only the `planned` passphrase, unless other stacks may need the `previous` one. Returns a warning then.
    pub(crate) async fn remove_previous_passphrase(
        &self,
        stack: &str,
        previous: &StackData,
        planned: &StackData,
    ) -> Result<Option<Notice>, ErrorDetail> {
        let job = Job::default();
        let mut repository = self.planned_repository(&job, planned)?;
        let backups = repository.backups(None, None, false, false).await?;
        let cluster = self.read(|state| state.cluster.clone());
        let (local, foreign): (Vec<_>, Vec<_>) = backups.into_iter().partition(|backup| backup.cluster == cluster);

        let mut others: BTreeSet<_> = local.into_iter().map(|backup| backup.stack).collect();
        self.read(|state| {
            for other in state.stacks.values().filter(|other| other.data.copy.is_none()) {
                if other.data.repo().is_some_and(|repo| same_repo(repo, &repository.access.repo)) {
                    others.insert(other.name.clone());
                }
            }
            others.retain(|other| other != stack && !uses_passphrase(state, other, &repository.access));
        });
        others.extend(repository.users_elsewhere(foreign).await?);
        if !others.is_empty() {
            return Ok(Some(notice::passphrase_kept_for_others(
                &repository.access.repo,
                &others.into_iter().collect::<Vec<_>>().join(", "),
            )));
        }

        // A push that has begun opens the repository again for each step.
        let _turn = tokio::time::timeout(OTHER_WORK_TIMEOUT, repository.turns().write_owned()).await;
        let former = RepositoryAccess { passphrase: passphrase_of(previous), ..RepositoryAccess::default() };
        repository.here("removing the former passphrase", RepositoryAction::RemoveOtherPassphrases { former }).await?;
        Ok(None)
    }
}
