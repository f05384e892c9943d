//! Keeps the secrets of others out of the backups that a bound client can read: those of its pushes, and of a schedule with its repository.

use std::collections::BTreeSet;
use std::sync::Arc;

use orch_spec::model::{ContentBytes, StackSpec};
use orch_spec::snapshot;

use super::grants::{is_given, present_revisions};
use super::legacy;
use crate::plan::Records;
use crate::state::identity::sha256_hex;
use crate::state::{Grant, ObjectKind, StackSnapshot, State};

impl State {
    /// Records whether a bound client has chosen the repository, if a plan changes that of its stack.
    pub(crate) fn record_who_chose_repo(&self, records: &mut Records, is_bound: bool) {
        if legacy::forgets_who_chose_repo(self) {
            return;
        }
        let Some(stack) = &mut records.stack else { return };
        let present_repo = self.stacks.get(&stack.name).and_then(|present| present.data.repo());
        if stack.data.repo() == present_repo {
            return;
        }

        // The stack may return to a repository that another author has chosen.
        let grants = self.grants.get(&stack.name);
        stack.data.has_bound_repo = if let Some(last) = grants.and_then(|grants| grants.repository.as_ref())
            && stack.data.repo() == Some(&last.repo)
        {
            last.is_bound
        } else if let Some(given) = grants.and_then(|grants| grants.policy.as_ref())
            && given.is_in(&stack.data)
        {
            given.has_bound_repo
        } else {
            is_bound
        };
    }

    /// Takes from a snapshot what a bound client may not read: the contents of the secrets and external configs that its stack does not
    /// mount, and an `x-snapshots` with the keys to a repository of others. Returns their names.
    pub fn withhold_secrets(&self, snapshot: &mut StackSnapshot) -> BTreeSet<String> {
        let taker = snapshot.taker();
        let spec = Arc::make_mut(&mut Arc::make_mut(&mut snapshot.content).spec);
        let policy = spec.snapshot_policy();
        let mut withheld = BTreeSet::new();

        if !snapshot.has_bound_repo {
            for key in policy.secrets() {
                spec.extensions.remove(snapshot::KEY);
                withheld.insert(snapshot::KEY.to_owned());
                if !spec.services.values().any(|service| service.uses_secret(key)) {
                    spec.secrets.remove(key);
                }
            }
        }

        // The key of a route may come from a file that only others have.
        for (key, secret) in spec.secrets.iter_mut().filter(|(_, secret)| !secret.external) {
            let is_mounted =
                spec.services.values().flat_map(|service| &service.secrets).any(|used| used.source == *key);
            let opens_her_repo = snapshot.has_bound_repo && policy.secrets().any(|used| used == key);
            // An old snapshot may have mounted what an admin has since taken away.
            let is_readable = is_mounted
                && secret.content.as_ref().is_none_or(|content| self.may_read_secret(&snapshot.stack, &taker, content));
            if !is_readable && !opens_her_repo {
                secret.content = None;
                withheld.insert(format!("secret {}", secret.name));
            }
        }

        self.withhold_external_objects(&snapshot.stack, spec, &mut withheld);
        withheld
    }

    /// Takes the contents of the external secrets and configs that a stack does not mount now. A restore takes them from the cluster.
    fn withhold_external_objects(&self, stack: &str, spec: &mut StackSpec, withheld: &mut BTreeSet<String>) {
        let mounted: Vec<_> = present_revisions(self, stack).flat_map(|revision| &revision.files).collect();
        for (kind, objects) in [(ObjectKind::Secret, &mut spec.secrets), (ObjectKind::Config, &mut spec.configs)] {
            let is_secret = kind == ObjectKind::Secret;
            for object in objects.values_mut().filter(|object| object.external) {
                if mounted.iter().any(|file| file.external && file.name == object.name && file.secret == is_secret) {
                    continue;
                }
                object.content = None;
                withheld.insert(format!("{} {}", kind.as_str(), object.name));
            }
        }
    }

    /// Whether the bound clients of a stack, or of the copy `taker`, may mount a secret from a file.
    pub(crate) fn may_read_secret(&self, stack: &str, taker: &str, content: &ContentBytes) -> bool {
        if legacy::records_no_grants(self) {
            return true;
        }

        let digest = sha256_hex(&content.0);
        self.has_secret(stack, &digest) || self.has_secret(taker, &digest)
    }

    /// Whether a stack mounts the secret with this digest, or has got it from a bound client or an admin.
    fn has_secret(&self, stack: &str, digest: &String) -> bool {
        present_revisions(self, stack).flat_map(|revision| &revision.files).any(|file| file.digest == *digest)
            || self.grants.get(stack).is_some_and(|grants| grants.supplied.contains(digest))
            || is_given(self, stack, &Grant::Secret(digest.clone()))
    }
}
