//! Changes the passphrase of a stack's repository. The new one is added before the `up`, and the former one is removed after it.
//!
//! So the deployed passphrase opens the repository at any crash, and a repeated `up --change-passphrase` finishes the change.

use std::collections::BTreeSet;

use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::snapshot::RepositoryAccess;
use orch_api::snapshot::step::RepositoryAction;
use orch_core::{StackData, State};
use orch_spec::snapshot::same_repo;

use super::backup::OTHER_WORK_TIMEOUT;
use super::job::Job;
use super::{Data, Repository};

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

    /// Leaves only the `planned` passphrase, unless other stacks may need the `former` one. Returns a warning then.
    pub(crate) async fn remove_former_passphrase(
        &self,
        stack: &str,
        former: &StackData,
        planned: &StackData,
    ) -> Result<Option<String>, ErrorDetail> {
        let job = Job::default();
        let mut repository = self.planned_repository(&job, planned)?;
        let backups = repository.backups(None, None, false, false).await?;
        let mut others = BTreeSet::from_iter(backups.into_iter().map(|backup| backup.stack));
        self.read(|state| {
            let is_shared = |data: &StackData| data.repo().is_some_and(|it| same_repo(it, &repository.access.repo));
            let sharing = state.stacks.values().filter(|it| it.data.copy.is_none() && is_shared(&it.data));
            others.extend(sharing.map(|it| it.name.clone()));
            others.retain(|other| other != stack && !uses_passphrase(state, other, &repository.access));
        });
        if !others.is_empty() {
            return Ok(Some(format!(
                "the former passphrase still opens {}, because other stacks use that repository: {}; \
                 give them the new passphrase in the same way, or use `restic key remove`",
                repository.access.repo,
                Vec::from_iter(others).join(", ")
            )));
        }
        // A push that has begun opens the repository again for each step.
        let _turn = tokio::time::timeout(OTHER_WORK_TIMEOUT, repository.turns().write_owned()).await;
        let former = RepositoryAccess { passphrase: passphrase_of(former), ..RepositoryAccess::default() };
        repository.here("removing the former passphrase", RepositoryAction::RemoveOtherPassphrases { former }).await?;
        Ok(None)
    }
}
