//! The contents that a stack keeps for the secrets whose files or variables its client lacks.

use std::collections::BTreeSet;

use orch_spec::model::{ContentBytes, FileObjectOrigin, StackSpec};

use super::legacy;
use crate::state::{Initiator, Stack, StackSnapshot, State};

/// The secrets that these services or the schedule need, and that the file has no content for: each key with the place where the client has looked.
pub fn missing_secrets(spec: &StackSpec, services: &BTreeSet<String>) -> Vec<(String, String)> {
    let mut needed = BTreeSet::new();
    for service in services.iter().filter_map(|name| spec.services.get(name)) {
        needed.extend(service.secrets.iter().map(|grant| grant.source.clone()));
        needed.extend(service.unmounted_secrets());
    }
    let policy = spec.snapshot_policy();
    if policy.schedule.is_some() {
        needed.extend(policy.secrets().map(str::to_owned));
    }

    let mut missing = Vec::new();
    for (key, secret) in spec.secrets.iter().filter(|(key, secret)| needed.contains(*key) && secret.content.is_none()) {
        match &secret.origin {
            FileObjectOrigin::File(path) => missing.push((key.clone(), format!("there is no file {path}"))),
            FileObjectOrigin::Environment(name) => missing.push((key.clone(), format!("variable {name} is not set"))),
            FileObjectOrigin::Elsewhere | FileObjectOrigin::Inline => {}
        }
    }
    missing
}

impl State {
    /// The content that a stack has for a secret of its file, if that came from the same origin and this initiator may use it.
    pub fn deployed_secret(&self, initiator: Option<&Initiator>, file: &StackSpec, key: &str) -> Option<ContentBytes> {
        let stack = file.name.as_str();
        let released = self.released_stack(stack);
        let record = self.stacks.get(stack).or(released.as_ref())?;
        let known = record.data.secret_origins.get(key).or(record.data.secrets.get(key).map(|secret| &secret.origin));
        let wanted = &file.secrets.get(key)?.origin;
        let content = self.only_content(record, key)?;
        if known.is_some_and(|origin| !origin.fits(wanted)) {
            return None;
        }

        let is_own_key = record.data.has_bound_repo
            && record.data.secrets.get(key).is_some_and(|secret| secret.content.as_ref() == Some(content));
        let may_use = !self.is_bound(initiator).ok()? || is_own_key || self.may_read_secret(stack, stack, content);
        may_use.then(|| content.clone())
    }

    /// The content that a stack has for a secret of its `x-snapshots`, if the file has the same `x-snapshots` and uses the secret nowhere
    /// else. The secret then does only what it does now, so any client may leave it out.
    pub fn secret_of_same_policy(&self, file: &StackSpec, key: &str) -> Option<ContentBytes> {
        if legacy::needs_secrets_of_policy(self) {
            return None;
        }

        let policy = self.settings_of(&file.name)?.policy?;
        let is_same = *policy == file.snapshot_policy() && policy.secrets().any(|used| used == key);
        if !is_same || file.services.values().any(|service| service.uses_secret(key)) {
            return None;
        }
        self.deployed_secret(None, file, key)
    }

    /// The secrets that are empty in a stack file, but not in the deployed stack: each key with the reason. A failed `>FILE` leaves such a file.
    pub fn emptied_secrets(&self, initiator: Option<&Initiator>, spec: &StackSpec) -> Vec<(String, String)> {
        let mut emptied = Vec::new();
        for (key, secret) in &spec.secrets {
            if secret.content.as_ref().is_none_or(|content| !content.0.is_empty()) {
                continue;
            }

            let why = match &secret.origin {
                FileObjectOrigin::File(path) => format!("the file {path} is empty"),
                FileObjectOrigin::Environment(name) => format!("variable {name} is empty"),
                FileObjectOrigin::Elsewhere | FileObjectOrigin::Inline => continue,
            };
            if self.deployed_secret(initiator, spec, key).is_some_and(|content| !content.0.is_empty()) {
                emptied.push((key.clone(), why));
            }
        }
        emptied
    }

    /// The content that a snapshot has for a secret, if this initiator may use it.
    pub fn secret_in(
        &self,
        initiator: Option<&Initiator>,
        source: &StackSnapshot,
        file: &StackSpec,
        key: &str,
    ) -> Option<ContentBytes> {
        let wanted = &file.secrets.get(key)?.origin;
        let secret =
            source.content.spec.secrets.get(key).filter(|secret| !secret.external && secret.origin.fits(wanted))?;
        let content = secret.content.as_ref()?;
        let may_use = !self.is_bound(initiator).ok()? || self.may_read_secret(&source.stack, &source.taker(), content);
        may_use.then(|| content.clone())
    }

    /// `None` also if services differ in it, as after an `up` of some of them: only the user knows which content is right.
    fn only_content<'s>(&'s self, stack: &'s Stack, key: &str) -> Option<&'s ContentBytes> {
        let of_policy =
            stack.data.secrets.get(key).filter(|secret| !secret.external).and_then(|secret| secret.content.as_ref());
        let mut contents: Vec<_> = of_policy.into_iter().collect();
        for (.., revision) in self.file_services(stack).filter(|(_, service, _)| !service.orphan) {
            let secrets = revision.own_secrets().filter(|(other, _)| *other == key);
            contents.extend(secrets.map(|(_, file)| &*file.content));
        }
        contents.dedup();
        if let [only] = contents[..] { Some(only) } else { None }
    }
}
