//! What a restore says about its scope: the data that stays, and what goes back besides data.

use std::collections::BTreeSet;

use orch_notice::{self as notice, Notice};
use orch_spec::snapshot::Cause;

use super::{Restore, legacy};
use crate::log::command::Spared;
use crate::plan::{Records, are_other_images, changed_keys};
use crate::state::{Exchange, ServiceRef, SnapshotContent, SnapshotPart, StackSnapshot, State};

/// The keys that a warning names for one service. `--dry-run` shows the plan.
const MAX_NAMED_KEYS: usize = 6;

/// The warning for a part whose former data is on a node that is down.
pub(super) fn of_awaited(source: &StackSnapshot, part: &SnapshotPart) -> Notice {
    let SnapshotPart { name, hostname, .. } = part;
    notice::former_data_on_down_node(&name, &hostname, &source.name)
}

fn of_spared(Restore { source, spared, .. }: &Restore<'_>) -> Vec<Notice> {
    let all = format!("`orch snapshot restore --all {}`", source.name);
    let mut warnings = Vec::new();
    let mut healthy = BTreeSet::new();
    let mut unremoved = BTreeSet::new();
    for part in &source.parts {
        let name = if part.anonymous().is_some() { &part.key } else { &part.name };
        match spared.get(&part.key) {
            Some(Spared::Healthy) => {
                healthy.insert(name.as_str());
            }
            Some(Spared::OfStack(owner)) => warnings.push(notice::volume_of_other_stack_spared(&name, &owner, &all)),
            Some(Spared::Unremoved) => {
                unremoved.insert(if part.anonymous().is_some() {
                    format!("anonymous volume {name}")
                } else {
                    name.clone()
                });
            }
            None => {}
        }
    }

    if !unremoved.is_empty() {
        let names = unremoved.into_iter().collect::<Vec<_>>().join(", ");
        warnings.push(notice::only_removed_data_restored(&names, &all));
    }
    if !healthy.is_empty() {
        let names = healthy.into_iter().collect::<Vec<_>>().join(", ");
        warnings.push(notice::only_lost_data_restored(&names, &all));
    }
    warnings
}

impl State {
    /// A removed volume comes back on its former node, and its services follow it. Their other anonymous volumes stay behind.
    pub(super) fn warnings_of_followers(&self, stack: &str, exchanges: &[Exchange]) -> Vec<Notice> {
        let Some(record) = self.stacks.get(stack) else { return Vec::new() };

        let mut warnings = Vec::new();
        for (name, _, revision) in self.file_services(record) {
            let is_own_anonymous =
                |exchange: &Exchange| exchange.is_anonymous() && exchange.key.starts_with(&format!("{name}."));
            if exchanges.iter().any(is_own_anonymous) {
                continue;
            }

            let mut mounted =
                exchanges.iter().filter(|it| revision.volumes.values().any(|volume| *volume == it.volume));
            let former =
                mounted.find_map(|it| self.volumes.get(&it.volume)?.pinned.as_ref().filter(|home| **home != it.node));
            warnings.extend(former.and_then(|node| self.warning_of_move(ServiceRef { stack, name }, revision, node)));
        }
        warnings
    }

    /// Copies share the names of snapshots with their original, so a name may lead to test data, or to that of a job that runs at the
    /// same time.
    pub(super) fn warning_of_other_copy(&self, restore: &Restore<'_>, is_reset: bool) -> Option<Notice> {
        let Restore { source, request, .. } = restore;
        let taker = source.taker();
        if source.copy.is_none() || taker == request.spec.name {
            return None;
        }

        let name = &source.name;
        if is_reset && self.stacks.contains_key(&taker) {
            return Some(notice::snapshot_of_other_copy(&name, &taker));
        }
        if request.spec.copy.is_some() || restore.is_fill || legacy::names_no_gone_copy(self) {
            return None;
        }
        Some(notice::snapshot_of_copy(&name, &taker))
    }

    /// The warnings of a restore that gives a stack the version `content`, by the planned `records`.
    pub(super) fn warnings_of_scope(
        &self,
        restore: &Restore<'_>,
        content: &SnapshotContent,
        records: &Records,
    ) -> Vec<Notice> {
        let source = restore.source;
        let mut warnings = of_spared(restore);
        warnings.extend(source.awaited.iter().map(|part| of_awaited(source, part)));
        for service in &content.left_out {
            warnings.push(notice::service_lacks_source(&service));
        }

        let changes = if restore.is_whole { self.changes_of_services(source, content, records) } else { Vec::new() };
        if !changes.is_empty() && source.is_of_removed_volumes() {
            warnings.push(notice::settings_go_back(&changes.join("; ")));
        } else if !changes.is_empty() && !matches!(source.cause, Cause::Up | Cause::Restore) {
            // The snapshots of `undo` are there to bring a version back.
            let first = if self.stacks.contains_key(&restore.request.spec.name) { "" } else { "after an `orch up`, " };
            warnings.push(notice::settings_go_back_with_data(&changes.join("; "), &first, &source.name));
        }
        warnings
    }

    /// A phrase for each service that a plan changes. It names only keys: values may be passwords.
    fn changes_of_services(&self, source: &StackSnapshot, content: &SnapshotContent, records: &Records) -> Vec<String> {
        let Some(planned) = &records.stack else { return Vec::new() };
        let released = self.released_stack(&planned.name);
        let Some(present) = self.stacks.get(&planned.name).or(released.as_ref()) else { return Vec::new() };

        let mut changes = Vec::new();
        for (name, old, revision) in self.file_services(present) {
            let Some(new) = planned.services.get(name) else {
                // No snapshot has a tool that has ended, and a service that it has left out has its own warning.
                if !revision.has_profile() && !content.left_out.contains(name) {
                    changes.push(format!("{name}: removed"));
                }
                continue;
            };

            let wanted = self.revision_after_restore(records, new.revision);
            let mut keys = changed_keys(revision, wanted);
            // A stack that is down has forgotten a `scale`.
            if released.is_none() && old.replicas != new.replicas && !wanted.spec.deploy.mode.is_global() {
                keys.insert("replicas".to_owned());
            }

            let has_other_image = keys.remove("image") || are_other_images(&old.image_id, &new.image_id);
            let mut named: Vec<String> = keys.into_iter().collect();
            if has_other_image {
                named.insert(0, "image".to_owned());
            }
            if named.len() > MAX_NAMED_KEYS {
                let more = named.split_off(MAX_NAMED_KEYS).len();
                named.push(format!("and {more} more"));
            }
            if !named.is_empty() {
                changes.push(format!("{name}: {}", named.join(", ")));
            }
        }

        // A service that comes back with its removed volumes is what the user has asked for.
        if source.is_of_removed_volumes() {
            return changes;
        }

        let added = planned.services.keys().filter(|name| !present.services.contains_key(*name));
        changes.extend(added.map(|name| format!("{name}: added")));
        changes
    }
}
