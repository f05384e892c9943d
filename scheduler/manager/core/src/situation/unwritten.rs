//! A consequence for data exists exactly if a path that showed written files no longer shows them.
//!
//! Before a change of mounts, the leader asks the nodes about the files at stake. A server may save only at its stop, so it asks again when
//! the old containers are gone.

use std::collections::BTreeSet;
use std::path::Path;

use orch_spec::id::NodeId;
use orch_spec::model::{ServiceSpec, StackSpec};

use super::view::{Member, ServicePresence, Situation};
use crate::consequence::{Consequence, Store};
use crate::state::{Folder, MountedFiles, ServiceRef, State, Task, Volume};

/// No change follows its question later than this, milliseconds. A dry run is followed by none.
const UNUSED_ANSWER_MS: u64 = 3_600_000;

/// What a command says about the mounts of a stack's services.
#[derive(Debug, Clone, Copy)]
pub enum NewMounts<'c> {
    File(&'c StackSpec),
    Service(&'c str, &'c ServiceSpec),
    /// A rollback may change any.
    Unknown,
}

impl<'c> NewMounts<'c> {
    fn spec_of(self, service: &str) -> Option<&'c ServiceSpec> {
        match self {
            Self::File(file) => file.services.get(service),
            Self::Service(name, spec) if name == service => Some(spec),
            Self::Service(..) | Self::Unknown => None,
        }
    }

    fn may_change(self, member: &Member<'_>) -> bool {
        let Some(new) = self.spec_of(member.name) else {
            return match self {
                Self::File(file) => {
                    member.presence != ServicePresence::Orphan
                        && file.inactive_services.iter().all(|name| name != member.name)
                }
                Self::Service(..) => false,
                Self::Unknown => true,
            };
        };

        let old = member.revision;
        let is_renamed = |(key, name): (&String, &String)| matches!(self, Self::File(file) if file.volumes.get(key).is_none_or(|volume| volume.name != *name));
        new.volumes != old.spec.volumes
            || new.tmpfs != old.spec.tmpfs
            || new.volumes_from != old.spec.volumes_from
            || old.volumes.iter().any(is_renamed)
    }
}

impl MountedFiles {
    fn is_whole_folder(&self) -> bool {
        matches!(self.store, Store::Path(_)) && !self.is_part
    }
}

impl State {
    /// The files that a command may take from the services of a stack, or hide by a further mount.
    pub fn files_at_stake(&self, stack: &str, new: NewMounts<'_>, now_ms: u64) -> Vec<MountedFiles> {
        let situation = Situation::present(self, stack);
        let release = self.last_release(stack);

        let mut all = Vec::new();
        for member in situation.members().filter(|member| new.may_change(member)) {
            let stores = situation.writable_stores(member);
            let mut paths: BTreeSet<&str> = stores.keys().copied().collect();
            if let Some(spec) = new.spec_of(member.name) {
                let targets = spec.volumes.iter().map(|mount| &mount.target);
                let targets = targets.chain(spec.tmpfs.iter().map(|mount| &mount.target));
                paths.extend(targets.map(|target| target.trim_end_matches('/')));
            }

            for path in paths {
                let Some((target, store)) = stores.iter().rfind(|(target, _)| Path::new(path).starts_with(target))
                else {
                    continue;
                };
                let below = &path[target.len()..];
                let tops = self.places_of(ServiceRef { stack, name: member.name }, target, store);
                let is_known = matches!(store, Store::Path(top) if below.is_empty() && self.is_data_folder(stack, top));
                if tops.is_empty() || is_known {
                    continue;
                }

                all.push(MountedFiles {
                    service: member.name.to_owned(),
                    path: path.to_owned(),
                    store: store.clone(),
                    is_part: !below.is_empty(),
                    places: tops.into_iter().map(|(node, top)| (node.clone(), top + below)).collect(),
                    release,
                    asked_at: now_ms,
                    waived: None,
                });
            }
        }
        all
    }

    /// The nodes that have the store which a service mounts at `target`, each with its name or path there.
    fn places_of<'s>(&'s self, service: ServiceRef<'s>, target: &str, store: &Store) -> Vec<(&'s NodeId, String)> {
        let mut places = Vec::new();
        match store {
            Store::Volume { name, subpath } => {
                let top = subpath.as_ref().map_or(name.clone(), |subpath| format!("{name}/{subpath}"));
                let nodes = self.volumes.get(name).into_iter().flat_map(Volume::places);
                places.extend(nodes.map(|node| (node, top.clone())));
            }
            Store::Path(top) => {
                let homes = self.folder(service.stack, top).into_iter().flat_map(Folder::homes);
                places.extend(homes.map(|node| (node, top.clone())));
            }
            Store::Anonymous => {
                for task in self.service_tasks(service.stack, service.name).filter(|task| !task.one_off) {
                    let node = task.node.as_ref().filter(|_| task.was_started());
                    places.extend(node.map(|node| (node, task.anonymous_volume(target))));
                }
                for (node, name, volume) in self.anonymous_volumes(service.stack) {
                    if volume.service == service.name && volume.path == target {
                        places.push((node, name.clone()));
                    }
                }
            }
        }
        places
    }

    /// Whether a consequence is about files that the nodes have just found unwritten.
    pub(crate) fn costs_no_writes(&self, stack: &str, consequence: &Consequence) -> bool {
        let mut unwritten = self.unwritten.get(stack).into_iter().flatten();
        let Some(files) = unwritten.find(|files| files.are_lost_by(consequence)) else { return false };

        // The record of a folder tells whether all of it is written.
        !files.is_whole_folder() && files.release == self.last_release(stack)
    }

    fn last_release(&self, stack: &str) -> u64 {
        self.releases.get(stack).map_or(0, |releases| releases.count)
    }

    /// The unwritten mounts whose record can go, each with what a write since then has cost, if anything.
    pub fn unwritten_to_settle(&self, stack: &str, now_ms: u64) -> Vec<(MountedFiles, Option<Consequence>)> {
        let release = self.last_release(stack);

        let mut due = Vec::new();
        for files in self.unwritten.get(stack).into_iter().flatten() {
            if files.release == release && now_ms < files.asked_at.saturating_add(UNUSED_ANSWER_MS) {
                continue;
            }
            if files.release != release && self.runs_former_version(stack, &files.service) {
                continue;
            }

            // An unwritten folder is no data, so no change has a consequence for it.
            let MountedFiles { service, path, store, waived, .. } = files.clone();
            let of_folder = Consequence::LostMount { service, path, store, moved_to: None };
            let loss = if files.is_whole_folder() { Some(of_folder) } else { waived };
            let is_true =
                |loss: &Consequence| files.release != release && Situation::present(self, stack).still_has(loss);
            due.push((files.clone(), loss.filter(is_true)));
        }
        due
    }

    /// A node knows all writes of a container that it replaces only once that is gone.
    fn runs_former_version(&self, stack: &str, service: &str) -> bool {
        let present = self.stacks.get(stack).and_then(|stack| stack.services.get(service));
        let is_former = |task: &Task| present.is_none_or(|service| service.revision != task.revision);
        let mut former = self.service_tasks(stack, service).filter(|task| !task.one_off && is_former(task));
        former.any(|task| task.has_process() || task.is_retiring())
    }
}
