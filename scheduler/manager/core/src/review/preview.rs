//! `plan` and `--dry-run`: what a request would do, and whether it would be admitted.

use std::collections::BTreeMap;

use orch_notice as notice;
use orch_spec::request::Change;
use orch_spec::role::Role;

use super::{check_command, check_restore};
use crate::admission::admit::admit;
use crate::admission::grants::present_revisions;
use crate::admission::origin::Origin;
use crate::answer::Answer;
use crate::error::Refusal;
use crate::log::command::{ApplyStack, Command, RestoreTarget};
use crate::moment::Moment;
use crate::plan;
use crate::stack_data::RestorePlan;
use crate::state::{Initiator, Revision, StackData, StackSnapshot, State};
use crate::verdict::Verdicts;

impl State {
    /// The plan of an `up` by this initiator.
    ///
    /// # Errors
    /// Why it is refused.
    pub fn plan_up(&self, initiator: Option<&Initiator>, request: &ApplyStack) -> Result<Answer, Refusal> {
        let bound = self.bound(initiator)?;
        check_command(self, bound.as_ref(), &Command::ApplyStack(request.clone()))?;

        let hides_secrets = self.may_only_read(initiator) && !request.spec.secrets.is_empty();
        let blind = if hides_secrets { Some(self.with_present_secrets(request)) } else { None };
        let planned = plan::plan_up(self, blind.as_ref().unwrap_or(request), Moment::default())?;
        let (_, mut answer) = admit(self, Origin::StackFile, bound.as_ref(), &mut Verdicts::to_be_made(), planned)?;

        if hides_secrets {
            answer.warnings.push(notice::secrets_not_compared());
        }
        Ok(answer)
    }

    fn may_only_read(&self, initiator: Option<&Initiator>) -> bool {
        let Some(Initiator::Client(name)) = initiator else { return false };
        self.security.clients.get(name).is_none_or(|client| client.role == Role::Read)
    }

    /// The state once these networks are removed with the standalone containers on them, to plan what follows.
    #[must_use]
    pub fn without_networks(&self, names: &[String]) -> Self {
        let mut state = self.clone();
        state.networks.retain(|name, network| {
            let is_removed = network.stack.is_empty() && names.contains(&name.0) && network.all_users().is_empty();
            !is_removed
        });
        state
    }

    /// The plan of a change by this initiator.
    ///
    /// # Errors
    /// Why it is refused.
    pub fn plan_change(&self, initiator: Option<&Initiator>, stack: &str, change: &Change) -> Result<Answer, Refusal> {
        self.preview(initiator, &Command::Change { stack: stack.to_owned(), change: Box::new(change.clone()) })
    }

    /// The plan of a rollback by this initiator.
    ///
    /// # Errors
    /// Why it is refused.
    pub fn plan_rollback(
        &self,
        initiator: Option<&Initiator>,
        stack: &str,
        number: Option<u64>,
    ) -> Result<Answer, Refusal> {
        self.preview(initiator, &Command::RollbackStack { stack: stack.to_owned(), release: number })
    }

    fn preview(&self, initiator: Option<&Initiator>, command: &Command) -> Result<Answer, Refusal> {
        let bound = self.bound(initiator)?;
        check_command(self, bound.as_ref(), command)?;

        let plan = self.plan_command(Moment::default(), command, bound.as_ref())?;
        let (origin, planned) = plan.expect("the command has one plan");
        let (_, answer) = admit(self, origin, bound.as_ref(), &mut Verdicts::to_be_made(), planned)?;
        Ok(answer)
    }

    /// What a restore would do for the one who asks. `source` need not be recorded yet.
    ///
    /// # Errors
    /// Why it is refused.
    pub fn plan_restore(
        &self,
        initiator: Option<&Initiator>,
        source: &StackSnapshot,
        target: &RestoreTarget,
    ) -> Result<RestorePlan, Refusal> {
        let bound = self.bound(initiator)?;
        check_restore(self, bound.as_ref(), source, target)?;
        self.admit_restore(source, target, bound.as_ref(), &mut Verdicts::to_be_made())
    }

    /// The settings of a stack before and after an `up` that changes the passphrase of its repository. `None` = the stack has no
    /// schedule with that repository, or the repository is not that of this bound client.
    ///
    /// # Errors
    /// Why the `up` is refused.
    pub fn plan_passphrase_change(
        &self,
        initiator: Option<&Initiator>,
        request: &ApplyStack,
    ) -> Result<Option<(StackData, StackData)>, Refusal> {
        self.plan_up(initiator, request)?;
        let planned = plan::plan_up(self, request, Moment::default())?.records.stack.map(|stack| stack.data);
        let Some(present) = self.settings_of(&request.spec.name) else { return Ok(None) };
        let Some(planned) = planned else { return Ok(None) };

        let repo = present.scheduled().and_then(|policy| policy.repo);
        let is_same = repo.is_some() && repo == planned.scheduled().and_then(|policy| policy.repo);
        let may_use = present.has_bound_repo || !self.is_bound(initiator)?;
        Ok((is_same && may_use).then_some((present, planned)))
    }

    /// The request with the deployed contents of its secrets, so that its plan confirms no guess of them.
    fn with_present_secrets(&self, request: &ApplyStack) -> ApplyStack {
        let mut spec = (*request.spec).clone();
        let files = || present_revisions(self, &request.spec.name).flat_map(Revision::all_files);
        let of_policy = self.stacks.get(&request.spec.name).into_iter().flat_map(|stack| stack.data.secrets.values());
        let of_policy: BTreeMap<_, _> = of_policy.map(|secret| (&secret.name, &secret.content)).collect();

        for secret in spec.secrets.values_mut().filter(|secret| secret.content.is_some()) {
            let content = match files().find(|file| file.secret && file.name == secret.name) {
                Some(file) => Some((*file.content).clone()),
                None => of_policy.get(&secret.name).and_then(|content| (*content).clone()),
            };
            secret.content = Some(content.unwrap_or_default());
        }
        ApplyStack { spec: spec.into(), ..request.clone() }
    }
}
