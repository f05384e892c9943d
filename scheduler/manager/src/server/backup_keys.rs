//! New keys to the repository of a schedule: by `secret update`, and by `up --change-passphrase`.

use std::collections::BTreeSet;
use std::time::Duration;

use orch_api::error::{ErrorCode, ErrorDetail, Reason};
use orch_api::snapshot::RepositoryAccess;
use orch_core::stack_data::missing_secrets;
use orch_core::{ApplyStack, ChangeObject, ScheduleHold, StackData, StackPart, State};
use orch_notice::{self as notice, Notice};
use orch_spec::model::StackSpec;

use crate::control::request;
use crate::stack_data::{Data, refused};

/// A bucket that does not answer must not hold a new password back for long.
const REPOSITORY_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns a warning for each repository that the new content does not open.
///
/// # Errors
/// When the present passphrase opens a repository, and the new one does not. The secret may be the last copy of that passphrase.
pub(super) async fn check(data: &Data, change: &ChangeObject) -> Result<Vec<Notice>, ErrorDetail> {
    let mut warnings = Vec::new();
    for (stack, present) in data.control().read(|state| schedules(state, change)) {
        let mut planned = present.clone();
        planned.set_external_secret(&change.name, &change.content);
        if planned.keys() == present.keys() {
            continue;
        }

        let Err(why) = try_keys(data, &stack, &planned).await else { continue };

        if passphrase(&planned) != passphrase(&present) && try_keys(data, &stack, &present).await.is_ok() {
            let text = format!("secret {} is the passphrase of backups, and with this content {why}", change.name);
            let hint = "create another secret, name it in `x-snapshots.passphrase`, and run `orch up --change-passphrase`; \
                        or give the repository the new passphrase first, with `restic key add`";
            return Err(ErrorDetail::new(ErrorCode::Conflict, text).with_hint(hint));
        }
        warnings.push(notice::repository_unusable(&why));
    }
    Ok(warnings)
}

/// The content of the secret with the passphrase.
fn passphrase(settings: &StackData) -> Option<&[u8]> {
    let [passphrase, _credentials] = settings.keys();
    passphrase
}

/// The settings of the stacks whose schedules send backups with this secret.
fn schedules(state: &State, change: &ChangeObject) -> Vec<(String, StackData)> {
    let mut schedules = Vec::new();
    for user in state.object_users(change.kind, &change.name) {
        if matches!(user.part, StackPart::Backups | StackPart::Down)
            && let Some(settings) = state.settings_of(&user.stack)
            && settings.scheduled().is_some_and(|policy| policy.repo.is_some())
            && settings.hold != Some(ScheduleHold::Everything)
            && schedules.iter().all(|(stack, _)| *stack != user.stack)
        {
            schedules.push((user.stack, settings));
        }
    }
    schedules
}

async fn try_keys(data: &Data, stack: &str, settings: &StackData) -> Result<(), String> {
    match tokio::time::timeout(REPOSITORY_TIMEOUT, data.try_repository(stack, settings, &BTreeSet::new())).await {
        Ok(tried) => tried.map(drop).map_err(|error| error.message),
        Err(_) => Err(format!("the repository of stack {stack} does not answer")),
    }
}

/// Refuses a change of the passphrase if the client lacks the new one. The deployed content cannot stand in for it.
pub(super) fn check_has_passphrase(spec: &StackSpec) -> Result<(), ErrorDetail> {
    let passphrase = spec.snapshot_policy().passphrase;
    let missing = missing_secrets(spec, &BTreeSet::new());
    let Some((key, why)) = missing.into_iter().find(|(key, _)| passphrase.as_ref() == Some(key)) else {
        return Ok(());
    };
    let text = format!("cannot read the new passphrase in secret `{key}`: {why}");
    Err(ErrorDetail::new(ErrorCode::Invalid, text).with_reason(Reason::InvalidFile))
}

/// A repository that both the deployed and the new passphrase open.
pub(super) struct PassphraseChange<'d> {
    data: &'d Data,
    stack: String,
    previous: StackData,
    planned: StackData,
}

impl<'d> PassphraseChange<'d> {
    /// The step before the `up`.
    pub(super) async fn begin(data: &'d Data, up: &ApplyStack) -> Result<Self, ErrorDetail> {
        let planned = data.control().read(|state| state.plan_passphrase_change(request::initiator().as_ref(), up));
        let Some((previous, planned)) = planned.map_err(refused)? else {
            let text =
                "--change-passphrase needs a deployed schedule with the same repository, which this client may use";
            let hint = "for a repository without a schedule, use `restic key passwd`; a new repository needs no option";
            return Err(ErrorDetail::new(ErrorCode::Conflict, text).with_hint(hint));
        };

        data.add_passphrase(&previous, &planned).await?;
        Ok(Self { data, stack: up.spec.name.clone(), previous, planned })
    }

    /// The step after the `up`. Warns if the passphrase is the deployed one, or if the former one stays.
    pub(super) async fn finish(self) -> Vec<Notice> {
        let mut warnings = Vec::new();
        let previous = passphrase(&self.previous).map(RepositoryAccess::passphrase_in);
        let planned = passphrase(&self.planned).map(RepositoryAccess::passphrase_in);
        if previous == planned {
            warnings.push(notice::passphrase_unchanged(&self.stack));
        }

        // Also with an unchanged passphrase, because an interrupted change may have left the previous one.
        match self.data.remove_previous_passphrase(&self.stack, &self.previous, &self.planned).await {
            Ok(stays) => warnings.extend(stays),
            Err(error) => warnings.push(notice::former_passphrase_still_opens(&error.message)),
        }
        warnings
    }
}
