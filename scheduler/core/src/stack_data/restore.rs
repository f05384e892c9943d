//! Gives a stack the data of a snapshot: `snapshot restore` and `up --from`.

use std::collections::{BTreeMap, BTreeSet};

use orch_spec::id::{NodeId, TaskId};
use orch_spec::model::StackSpec;
use orch_spec::snapshot::Cause;
use orch_spec::task::DesiredTask;
use orch_stamp::{Claim, Expected, LocalCopy, Phase};

use super::Sizes;
use crate::error::{DataFault, Refusal, VolumeFault};
use crate::guards::admit::{Admitted, Origin, admit};
use crate::guards::rights::Bound;
use crate::log::command::{ApplyStack, Command, RestoreStack, RestoreTarget, UpOptions};
use crate::operation::{Answer, Changes, Moment};
use crate::plan::{self, Planned, Records, Restored};
use crate::rules;
use crate::settle::Settling;
use crate::state::{
    Exchange, Initiator, RestoreKind, RestoreSummary, Restoring, Revision, ScheduleHold, Service, SnapshotContent,
    SnapshotPart, SnapshotPhase, Stack, StackSnapshot, State, Task, Volume,
};
use crate::task::place::{NodeCheck, Obstacle};
use crate::volume::home::{lineage, successor_id};

/// What a restore would do.
#[derive(Debug, Clone)]
pub struct RestorePlan {
    /// The changes of containers, and warnings.
    pub answer: Answer,
    /// The volumes that get data.
    pub exchanges: Vec<Exchange>,
    /// The image ids that it needs, each with its name.
    pub images: BTreeMap<String, String>,
}

/// A [`RestorePlan`] with its records.
struct Prepared {
    plan: RestorePlan,
    request: ApplyStack,
    admitted: Admitted,
    /// Where the data is that it replaces.
    former: Vec<SnapshotPart>,
    /// The included folders that return to the files which an earlier restore has left on their former node.
    returns: Vec<Exchange>,
}

impl Volume {
    /// Makes the copy that a node has, or is about to get, its data. All others are set aside.
    pub(super) fn take_copy_of(&mut self, node: &NodeId, moment: Moment) {
        self.set_aside_for(node);
        self.data = Some(Expected::new(successor_id(self.data.as_ref(), moment), Claim::Chosen));
    }

    /// Pins it to a node, and sets the copy on its former node aside.
    pub(crate) fn set_aside_for(&mut self, node: &NodeId) {
        self.retired.remove(node);
        self.retired.extend(self.pinned.clone().filter(|former| former != node).map(|former| (former, Phase::Aside)));
        self.pin(node, false);
    }
}

/// The jobs that do not run again, because the data of a snapshot has what they do. A stack that is down may have lost what its snapshot
/// has skipped.
fn completed_jobs(
    source: &SnapshotContent,
    deployed: &SnapshotContent,
    is_whole: bool,
    is_revived: bool,
) -> BTreeSet<String> {
    let is_same = |name: &&String| {
        is_whole
            || source.spec.services.get(*name) == deployed.spec.services.get(*name)
                && source.replicas.get(*name) == deployed.replicas.get(*name)
                && source.images.get(*name) == deployed.images.get(*name)
    };
    let jobs = source.completed_jobs.iter().filter(|_| !is_revived || source.skipped.is_empty());
    jobs.filter(is_same).cloned().collect()
}

impl State {
    /// Whether a volume is being exchanged.
    pub(crate) fn is_restoring(&self, volume: &str) -> bool {
        self.restores.values().flat_map(|restoring| &restoring.exchanges).any(|exchange| exchange.volume == volume)
    }

    /// Whether a task must not be created before a restore is over.
    pub(crate) fn awaits_restore(&self, task: &Task) -> bool {
        !self.restores.is_empty()
            && (self.restores.values().any(|it| it.stack == task.stack && it.kind != RestoreKind::Failover)
                || self.revision(task.revision).volumes.values().any(|name| self.is_restoring(name)))
    }

    /// Refuses a change of a stack whose volumes are being exchanged.
    ///
    /// # Errors
    /// Names the nodes.
    pub fn check_not_restoring(&self, stack: &str) -> Result<(), Refusal> {
        let Some(restoring) = self.restores.values().find(|it| it.stack == stack) else { return Ok(()) };
        let nodes: BTreeSet<&str> = restoring.exchanges.iter().map(|it| self.hostname(&it.node)).collect();
        Err(DataFault::Restoring { stack: stack.to_owned(), nodes: Vec::from_iter(nodes).join(", ") }.into())
    }

    /// The same for a volume.
    pub(crate) fn check_not_exchanged(&self, volume: &str) -> Result<(), Refusal> {
        let holding = self.restores.values().find(|it| it.exchanges.iter().any(|it| it.volume == volume));
        holding.map_or(Ok(()), |restoring| self.check_not_restoring(&restoring.stack))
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
        Ok(self.prepare(source, target, None, bound.as_ref(), Moment::default())?.plan)
    }

    /// The `up` of a restore, with the stack that it brings back unless it only fills new volumes.
    fn restore_request(
        &self,
        source: &StackSnapshot,
        target: &RestoreTarget,
    ) -> Result<(ApplyStack, Option<SnapshotContent>), Refusal> {
        Ok(match target {
            RestoreTarget::Up(request) => ((**request).clone(), None),
            RestoreTarget::Stack { name, equal_images, folders, .. } => {
                let mut content = match self.stacks.get(name) {
                    _ if target.takes_specification(source) => {
                        let mut content = (*source.content).clone();
                        content.failed_tools.extend(self.known_tools(name, source));
                        content
                    }
                    Some(stack) => {
                        let mut content = self.serving_content(stack);
                        // Tools that have ended are not run again, and stay services of the stack.
                        let spec = std::sync::Arc::make_mut(&mut content.spec);
                        let tools = stack
                            .services
                            .keys()
                            .filter(|it| self.follows(rules::OWN_DATA) && !spec.services.contains_key(*it));
                        spec.inactive_services = tools.cloned().collect();
                        content
                    }
                    None => return Err(DataFault::NoSpecification { stack: name.clone() }.into()),
                };
                std::sync::Arc::make_mut(&mut content.spec).move_included(&self.present_folders(name, folders));
                for id in content.images.values_mut() {
                    *id = equal_images.get(id).unwrap_or(id).clone();
                }
                let options = UpOptions {
                    force_recreate: true,
                    remove_orphans: true,
                    scale: content.replicas.clone(),
                    ..UpOptions::default()
                };
                (
                    ApplyStack {
                        spec: content.spec.clone(),
                        files: content.files.clone(),
                        options,
                        images: BTreeMap::new(),
                    },
                    Some(content),
                )
            }
        })
    }

    fn prepare(
        &self,
        source: &StackSnapshot,
        target: &RestoreTarget,
        copied: Option<&BTreeSet<String>>,
        bound: Option<&Bound>,
        moment: Moment,
    ) -> Result<Prepared, Refusal> {
        let is_whole = target.takes_specification(source);
        let (request, content) = self.restore_request(source, target)?;
        let images = content.as_ref().map(|content| &content.images);
        // A stack that is down gets its last `x-snapshots`.
        let is_revived = images.is_some() && !self.stacks.contains_key(&request.spec.name);
        let last = is_revived.then(|| self.last_of_stack(&request.spec.name)).flatten();
        let newest = last.as_ref();
        if let Some(bound) = bound {
            bound.require_stack(&source.stack)?;
            bound.check_restore(self, &request)?;
            newest.into_iter().try_for_each(|it| bound.check_policy(self, &it.content.spec))?;
        }
        let keys = source.parts.iter().map(|part| part.key.as_str()).collect();
        let restored = content.as_ref().map(|it| {
            let mut completed = completed_jobs(&source.content, it, is_whole, is_revived);
            completed.extend(
                self.completed_at(source).filter(|_| is_whole && it.skipped.is_empty()).into_iter().flatten().cloned(),
            );
            Restored { images: &it.images, unstarted: &it.failed_tools, completed, keys, replaces_data: true }
        });
        let Planned { mut answer, mut records } = plan::plan_up_or_restore(self, &request, restored.as_ref(), moment)?;
        if let RestoreTarget::Stack { folders, .. } = target {
            answer.warnings.extend(self.record_present_folders(&mut records, folders));
        }
        let is_bound = if is_revived { newest.unwrap_or(source).has_bound_repo } else { bound.is_some() };
        self.record_who_chose_repo(&mut records, is_bound);
        if let Some(stack) = records.stack.as_mut().filter(|_| is_revived && newest.unwrap_or(source).is_foreign) {
            self.hold_restored_schedule(stack, true);
        }
        if source.content.spec.services.is_empty() && matches!(target, RestoreTarget::Stack { data_only: false, .. }) {
            answer.warnings.push("only the data is restored: the snapshot has no specification".to_owned());
        }
        let (mut exchanges, mut former) = (Vec::new(), Vec::new());
        let is_fill = images.is_none();
        let returns = if is_fill { Vec::new() } else { self.return_folders(source, &mut records, &mut answer)? };
        let mut parts = Vec::from_iter(source.parts.iter().filter(|part| !source.is_stand_in(part)));
        // A node may have pulled the volumes of a global service for several hosts. Its own comes first.
        parts.sort_by_key(|part| part.key.split_once('@').is_some_and(|(_, host)| host != part.hostname));
        for part in parts {
            let is_copied = copied.is_none_or(|copied| copied.contains(&part.key));
            let found = match part.anonymous() {
                _ if is_fill && !is_copied => continue,
                Some(slot) => self.anonymous_target(&mut records, part, slot, is_fill),
                None if let Some(folder) = self.folder_target(&mut records, part, is_whole, is_fill)? => {
                    Some((folder, part.node.clone()))
                }
                None => {
                    let key = part.key.split('@').next().unwrap_or_default();
                    let by_name = || request.spec.volumes.values().find(|it| it.name == part.name);
                    let declared = by_name()
                        .or(request.spec.volumes.get(key))
                        .filter(|it| !it.is_excluded() || source.cause == Cause::Failover);
                    // Each volume gets back what it had, also one that no service mounted at that time.
                    let is_own = |name: &&String| {
                        by_name().is_some()
                            || self
                                .volumes
                                .get(*name)
                                .is_some_and(|it| it.stack == request.spec.name || bound.is_none())
                    };
                    match if is_whole { Some(&part.name).filter(is_own) } else { declared.map(|it| &it.name) } {
                        Some(name)
                            if !exchanges.iter().any(|it: &Exchange| {
                                it.volume == *name && (it.is_pinned() || it.node == part.node)
                            }) =>
                        {
                            self.named_target(&mut records, name, part, is_fill, moment)?
                        }
                        _ => None,
                    }
                }
            };
            let Some((volume, present)) = found else {
                if !is_fill {
                    answer.warnings.push(format!(
                        "volume {} of the snapshot is not restored: the stack does not write to it, or leaves it out",
                        part.key
                    ));
                }
                continue;
            };
            self.check_reachable_in(source, part)?;
            self.check_users_fit(&records, &volume, part)?;
            if !is_copied {
                return Err(DataFault::Changed { what: format!("stack {}", request.spec.name) }.into());
            }
            former.extend((!is_fill).then(|| self.part_of(&request.spec.name, part.key.clone(), &volume, &present)));
            let origin = part.origin().filter(|_| self.follows(rules::DATA_ORIGINS)).map(str::to_owned);
            exchanges.push(Exchange { key: part.key.clone(), volume, node: part.node.clone(), origin });
        }
        self.check_together(&records)?;
        self.check_has_target(source, &request.spec, exchanges.is_empty() && !is_whole)?;
        if !is_fill {
            answer.warnings.extend(self.check_kept_volumes(source, &records, &exchanges, is_whole)?);
            answer.warnings.extend(self.left_anonymous_volumes(&request, &former));
        }
        let name = |service: &String| request.spec.services.get(service).map(|it| it.image.clone()).unwrap_or_default();
        let used = images
            .into_iter()
            .flatten()
            .filter(|(service, id)| !id.is_empty() && request.options.scale.get(*service) != Some(&0));
        let images: BTreeMap<_, _> = used.map(|(service, id)| (id.clone(), name(service))).collect();
        let (admitted, answer) = admit(self, Origin::Restore, bound, Planned { answer, records })?;
        Ok(Prepared { plan: RestorePlan { answer, exchanges, images }, request, admitted, former, returns })
    }

    /// Warns of the anonymous volumes whose data a restore does not replace.
    fn left_anonymous_volumes(&self, request: &ApplyStack, replaced: &[SnapshotPart]) -> Vec<String> {
        let released = self.released_stack(&request.spec.name);
        let present = self.stacks.get(&request.spec.name).or(released.as_ref()).map(|stack| self.parts_of(stack));
        let returns = |service: &str, slot| request.options.scale.get(service).is_some_and(|count| slot <= *count);
        // The present stack may lack the service or the replica.
        let kept = self.anonymous_volumes(&request.spec.name);
        let kept = kept.filter(|(_, name, it)| returns(&it.service, it.slot) && **name == it.name_of_slot());
        let mut left = BTreeSet::from_iter(kept.map(|(.., it)| (it.service.as_str(), it.slot, it.path.as_str())));
        left.extend(present.iter().flatten().filter_map(SnapshotPart::anonymous));
        let warning = |&(service, slot, path): &(&str, u32, &str)| {
            let fate = if returns(service, slot) {
                "keeps its present data: the snapshot does not have it"
            } else {
                "loses its container and is in no new snapshot; it stays until `volume prune`"
            };
            format!("the anonymous volume {service}.{slot}:{path} {fate}")
        };
        left.difference(&replaced.iter().filter_map(SnapshotPart::anonymous).collect()).map(warning).collect()
    }

    /// Warns of the volumes with data that the planned stack writes to, and that a snapshot neither has nor has skipped. Refuses a
    /// restore of data that would fill only volumes which no service mounts any more.
    fn check_kept_volumes(
        &self,
        source: &StackSnapshot,
        records: &Records,
        exchanges: &[Exchange],
        is_whole: bool,
    ) -> Result<Vec<String>, DataFault> {
        let Some(stack) = &records.stack else { return Ok(Vec::new()) };
        let revision = |it: &Service| records.revisions.get(&it.revision).unwrap_or_else(|| self.revision(it.revision));
        let written = BTreeSet::from_iter(stack.services.values().flat_map(|it| revision(it).written_volumes()));
        let is_kept = |volume: &&Volume| {
            stack.skips(volume).is_none()
                && volume.places().next().is_some()
                && !source.content.skipped.contains_key(&volume.name)
                && source.parts.iter().all(|part| part.name != volume.name)
                && exchanges.iter().all(|it| it.volume != volume.name)
        };
        let kept = Vec::from_iter(written.into_iter().filter_map(|name| self.volumes.get(name)).filter(is_kept));
        // A tool that has ended may still mount a volume that the file has renamed.
        let starts =
            |name: &String| records.tasks.values().any(|it| it.service == *name && it.desired == DesiredTask::Running);
        let users = stack.services.iter().filter(|(name, it)| !revision(it).may_be_tool() || starts(name));
        let mounted = BTreeSet::from_iter(users.flat_map(|(_, it)| revision(it).volumes.values()));
        let is_unmounted = |it: &Exchange| self.volumes.contains_key(&it.volume) && !mounted.contains(&it.volume);
        let misses_all = !kept.is_empty() && !source.parts.is_empty() && exchanges.iter().all(is_unmounted);
        if misses_all && !is_whole && self.follows(rules::OWN_DATA) {
            return Err(DataFault::NoTarget {
                has: Vec::from_iter(source.parts.iter().map(|it| it.key.as_str())).join(", "),
                stack: stack.name.clone(),
                wants: Vec::from_iter(kept.iter().map(|it| it.key.as_str())).join(", "),
            });
        }
        Ok(kept
            .iter()
            .map(|it| format!("volume {} keeps its present data: the snapshot does not have it", it.name))
            .collect())
    }

    /// Refuses a part of a snapshot whose node cannot answer. The present volume may be elsewhere by now.
    fn check_reachable_in(&self, source: &StackSnapshot, part: &SnapshotPart) -> Result<(), Refusal> {
        let key =
            if source.name.is_empty() { part.key.clone() } else { format!("{} of snapshot {}", part.key, source.name) };
        self.check_reachable(&SnapshotPart { key, ..part.clone() })
    }

    /// Ties the services of each folder whose files the restore of `source` has left on another node to that node.
    fn return_folders(
        &self,
        source: &StackSnapshot,
        records: &mut Records,
        answer: &mut Answer,
    ) -> Result<Vec<Exchange>, Refusal> {
        let mut returns = Vec::new();
        for part in source.left_folders.iter().filter(|it| self.nodes.contains_key(&it.node)) {
            if self.folder_target(records, part, true, false)?.is_some_and(|folder| folder == part.name) {
                self.check_reachable_in(source, part)?;
                self.check_users_fit(records, &part.name, part)?;
                let (folder, host) = (&part.name, &part.hostname);
                answer.warnings.push(format!("the services of folder {folder} return to its files on {host}"));
                returns.push(Exchange {
                    key: part.key.clone(),
                    volume: folder.clone(),
                    node: part.node.clone(),
                    origin: None,
                });
            }
        }
        Ok(returns)
    }

    /// Refuses a restore that would report success without data, because the stack has none of the snapshot's volumes.
    fn check_has_target(&self, source: &StackSnapshot, spec: &StackSpec, gives_nothing: bool) -> Result<(), DataFault> {
        let is_known = |part: &SnapshotPart| match part.anonymous() {
            Some((service, ..)) => spec.services.contains_key(service),
            None if spec.snapshot_policy().include.contains_key(&part.key) => true,
            None => {
                spec.volumes.iter().any(|(key, it)| it.name == part.name || part.key.split('@').next() == Some(key))
            }
        };
        if !self.follows(rules::OWN_DATA)
            || !gives_nothing
            || source.parts.is_empty()
            || source.parts.iter().any(is_known)
        {
            return Ok(());
        }
        let list = |keys: Vec<&str>| if keys.is_empty() { "none".to_owned() } else { keys.join(", ") };
        let has = list(source.parts.iter().map(|part| part.key.as_str()).collect());
        Err(DataFault::NoTarget {
            has,
            stack: spec.name.clone(),
            wants: list(spec.volumes.keys().map(String::as_str).collect()),
        })
    }

    /// Whether a restore of a stack may replace a volume: the stack can write to it, before or after the restore, owns it, or creates it.
    fn may_replace(&self, records: &Records, stack: &Stack, volume: &Volume) -> bool {
        let present = self.stacks.get(&stack.name).into_iter().flat_map(|it| it.services.values());
        let revision = |it: &Service| records.revisions.get(&it.revision).unwrap_or_else(|| self.revision(it.revision));
        let writes = |revision: &Revision| revision.written_volumes().any(|name| *name == volume.name);
        let is_own = volume.stack == stack.name || !self.volumes.contains_key(&volume.name);
        !self.follows(rules::OWN_DATA)
            || is_own
            || stack.services.values().chain(present).any(|it| writes(revision(it)))
    }

    /// Refuses to put the volumes of one service on two nodes. Those that the snapshot lacks stay where they are.
    fn check_together(&self, records: &Records) -> Result<(), DataFault> {
        for task in records.tasks.values().filter(|task| !self.tasks.contains_key(&task.id)) {
            let revision = records.revisions.get(&task.revision).unwrap_or_else(|| self.revision(task.revision));
            let home = |name| Some((name, records.volumes.get(name).or(self.volumes.get(name))?.pinned.as_ref()?));
            let homes: Vec<_> =
                revision.volumes.values().filter(|_| !revision.spec.deploy.mode.is_global()).filter_map(home).collect();
            let moved = homes
                .iter()
                .find(|(name, node)| self.volumes.get(*name).and_then(|it| it.pinned.as_ref()) != Some(node));
            let Some(to) = task.bound.as_ref().or(moved.map(|(_, node)| *node)) else { continue };
            if let Some((name, node)) = homes.iter().find(|(_, node)| *node != to) {
                let (node, to, service) = (self.hostname(node), self.hostname(to), &task.service);
                let why = format!(
                    "it is on {node}, and the snapshot has the other data of service {service} on {to}; run `orch volume mv {name} {to}` first"
                );
                return Err(DataFault::Volume { volume: (*name).clone(), why });
            }
        }
        Ok(())
    }

    /// Refuses to tie new tasks to a node that cannot run them. Room and ports do not count: the former tasks still hold them.
    fn check_users_fit(&self, records: &Records, volume: &String, part: &SnapshotPart) -> Result<(), VolumeFault> {
        let Some(node) = self.nodes.get(&part.node).filter(|_| !part.key.contains('@')) else { return Ok(()) };
        for task in records.tasks.values().filter(|task| !self.tasks.contains_key(&task.id)) {
            let revision = records.revisions.get(&task.revision).unwrap_or_else(|| self.revision(task.revision));
            let is_slot =
                part.anonymous().is_some_and(|(service, slot, _)| (service, slot) == (&*task.service, task.slot));
            let has_folder = volume.starts_with('/') && self.writes_to_folder(Some(records), revision, volume);
            if !is_slot && !has_folder && !revision.volumes.values().any(|name| name == volume) {
                continue;
            }
            let obstacle =
                NodeCheck::with(self, task, revision).without_volumes().obstacle_if_up(&part.node, node, None);
            if let Some(
                obstacle @ (Obstacle::Availability(_)
                | Obstacle::Constraint(_)
                | Obstacle::Devices
                | Obstacle::Platform(_)
                | Obstacle::Version(_)
                | Obstacle::Image(_)
                | Obstacle::Controller(_)),
            ) = obstacle
            {
                let (name, service) = (format!("{} of the snapshot", part.key), task.service.clone());
                return Err(VolumeFault::Unfit { name, node: part.hostname.clone(), service, why: obstacle.on_one() });
            }
        }
        Ok(())
    }

    /// The anonymous volume that gets a part, and the node that may have its present data. Ties the new task to the node of the part.
    fn anonymous_target(
        &self,
        records: &mut Records,
        part: &SnapshotPart,
        (service, slot, path): (&str, u32, &str),
        is_fill: bool,
    ) -> Option<(String, NodeId)> {
        let stack = records.stack.as_ref()?;
        let id: TaskId = stack.tasks.get(service)?.of_slot(slot).next_back()?.clone();
        let before = self.slot_tasks(&stack.name, service, slot).rfind(|task| task.is_replica());
        let task = records.tasks.get_mut(&id).filter(|_| !self.tasks.contains_key(&id))?;
        if is_fill && before.is_some() && !task.renew_anonymous_volumes
            || task.bound.as_ref().is_some_and(|it| *it != part.node)
        {
            return None;
        }
        if self.places_tasks() {
            task.bound = Some(part.node.clone());
        }
        Some((task.anonymous_volume(path), before.and_then(|task| task.node.clone()).unwrap_or(part.node.clone())))
    }

    /// The same for a named volume, which it pins to that node.
    fn named_target(
        &self,
        records: &mut Records,
        name: &String,
        part: &SnapshotPart,
        is_fill: bool,
        moment: Moment,
    ) -> Result<Option<(String, NodeId)>, Refusal> {
        let Some(stack) = &records.stack else { return Ok(None) };
        let (is_per_node, present) = (part.key.contains('@'), self.volumes.get(name));
        let Some(mut volume) = records.volumes.get(name).or(present).cloned() else { return Ok(None) };
        // A copy reads the external volumes of its original.
        let is_foreign = volume.stack != stack.name && (is_fill || stack.data.copy.is_some());
        let is_kept = is_fill && (present.is_some() || self.stamps(name).next().is_some());
        if !volume.has_own_files() || is_foreign || is_kept {
            return Ok(None);
        }
        records.restored_volumes.insert(name.clone());
        if !self.may_replace(records, stack, &volume) {
            return Ok(None);
        }
        present.into_iter().try_for_each(|present| self.check_at_rest(present))?;
        let others = present.into_iter().flat_map(|it| &it.users).filter_map(|id| self.tasks.get(id));
        let users: Vec<String> =
            others.filter(|it| it.stack != stack.name).map(|it| it.container_name.clone()).collect();
        if !users.is_empty() {
            return Err(Refusal::InUse { kind: "volume", name: name.clone(), users });
        }
        let is_there = self.local_copy(&part.node, name).and_then(LocalCopy::stamp).is_some();
        let elsewhere = volume.pinned.clone().filter(|node| *node != part.node && !is_per_node);
        if elsewhere.is_some() && is_there {
            let host = &part.hostname;
            let why = format!(
                "{host} has a second copy of it, which may have newer data; `orch volume pin {name} {host}` chooses that one, and `orch volume rm --node {host} {name}` removes it"
            );
            return Err(DataFault::Volume { volume: name.clone(), why }.into());
        }
        // Reports lag: only the exchange shows whether the node had data.
        let former = elsewhere.unwrap_or(part.node.clone());
        if !is_per_node && volume.pinned.as_ref() != Some(&part.node) {
            volume.take_copy_of(&part.node, moment);
        }
        records.volumes.insert(name.clone(), volume);
        Ok(Some((name.clone(), former)))
    }

    pub(super) fn restore(
        &mut self,
        moment: Moment,
        request: &RestoreStack,
        bound: Option<&Bound>,
        changes: &mut Changes,
    ) -> Result<Answer, Refusal> {
        let (id, stack) = (&request.id, request.target.stack());
        let nodes = self.filling(id)?.nodes.clone();
        let source = self.snapshots.get(&request.source).filter(|source| source.is_listed() || source.id == *id);
        let source = source.ok_or_else(|| DataFault::Changed { what: "the snapshot".to_owned() })?;
        let Prepared { mut plan, request: apply, admitted, former, returns } =
            self.prepare(source, &request.target, Some(&request.copied), bound, moment)?;
        let kind =
            if matches!(request.target, RestoreTarget::Up(_)) { RestoreKind::Fill } else { RestoreKind::Restore };
        let mut kept =
            self.new_snapshot(stack, (kind == RestoreKind::Restore).then_some(Cause::Restore), moment.now_ms);
        if !self.stacks.contains_key(stack) && self.released_stack(stack).is_none() {
            // Volumes have outlived their stack and its releases.
            kept = StackSnapshot {
                stack: source.stack.clone(),
                copy: source.copy.clone(),
                content: source.content.clone(),
                has_bound_repo: source.has_bound_repo,
                is_foreign: source.is_foreign,
                named: 0,
                ..kept
            };
        }
        let nodes = nodes.into_iter().chain(former.iter().map(|part| part.node.clone())).collect();
        let (source_id, source_name) = (source.id.clone(), source.name.clone());
        let mut kept = StackSnapshot { id: id.clone(), phase: SnapshotPhase::Exchanging, parts: former, nodes, ..kept };
        self.pin_restored_folders(stack, &Vec::from_iter(plan.exchanges.iter().chain(&returns)), &mut kept);
        for SnapshotPart { name, hostname, .. } in &kept.left_folders {
            plan.answer.warnings.push(format!("the former files of folder {name} stay on {hostname}"));
        }
        kept.restored = self.tracks_requests().then(|| RestoreSummary {
            source: source_id.clone(),
            filled: plan.exchanges.iter().map(|it| (it.key.clone(), it.volume.clone())).collect(),
            warnings: plan.answer.warnings.clone(),
        });
        self.snapshots.insert(id.clone(), kept);
        self.restores.insert(id.clone(), Restoring { stack: stack.to_owned(), kind, exchanges: plan.exchanges });
        if !source_name.is_empty() {
            self.event(moment, "snapshot", "restore", &source_id, &source_name, stack, &[]);
        }
        self.execute(moment, &Command::ApplyStack(apply), admitted, changes);
        Ok(plan.answer)
    }

    /// Leaves the start to a person, because only a part of the data is restored. Snapshots of that state push out no others.
    pub(super) fn hold_incomplete_restore(&mut self, id: &str) {
        let Some(stack) = self.restores.get(id).map(|it| it.stack.clone()) else { return };
        let waits = |it: &&Task| it.desired == DesiredTask::Running && it.assigned.is_none() && !it.cleared;
        for id in self.stack_tasks(&stack).filter(waits).map(|it| it.id.clone()).collect::<Vec<_>>() {
            if let Some(task) = self.tasks.get_mut(&id) {
                (task.desired, task.changed) = (DesiredTask::Created, self.index);
            }
        }
        if let Some(data) = self.stacks.get_mut(&stack).map(|it| &mut it.data).filter(|it| it.scheduled().is_some()) {
            data.hold = data.hold.max(Some(ScheduleHold::Removals));
        }
    }

    /// Lets the containers of a restore start.
    pub(super) fn finish_restore(&mut self, moment: Moment, id: &str, kept: &Sizes, changes: &mut Changes) {
        let Some(Restoring { stack, exchanges, .. }) = self.restores.remove(id) else { return };
        let index = self.index;
        exchanges.iter().for_each(|exchange| self.record_restored_volume(&stack, exchange));
        for exchange in exchanges.iter().filter(|it| it.is_pinned()) {
            if let Some(volume) =
                self.volumes.get_mut(&exchange.volume).filter(|it| it.pinned.as_ref() == Some(&exchange.node))
            {
                // New data: no former copy may pass for an older state of it.
                let id = successor_id(volume.data.as_ref(), moment);
                if let Some(origin) = &exchange.origin {
                    volume.restored = Some((lineage(&id).0.to_owned(), origin.clone()));
                }
                volume.data = Some(Expected::new(id, Claim::Chosen));
                volume.changed = index;
            }
        }
        let is_tied = |task: &&Task| {
            task.node.is_some() && task.bound.is_some() && !self.revision(task.revision).spec.deploy.mode.is_global()
        };
        for task in self.stack_tasks(&stack).filter(is_tied).map(|task| task.id.clone()).collect::<Vec<_>>() {
            self.tasks.get_mut(&task).into_iter().for_each(|task| task.bound = None);
        }
        if let Some(snapshot) = self.snapshots.get_mut(id) {
            snapshot.parts.retain_mut(|part| {
                let is_exchanged = exchanges.iter().any(|it| it.key == part.key && it.node == part.node);
                part.size = kept.get(&part.key).copied().filter(|_| is_exchanged);
                part.size.is_some() || !is_exchanged
            });
            // There was neither a stack nor data, so there is nothing to return to.
            if snapshot.named == 0 && snapshot.parts.iter().all(|part| part.size.is_some_and(|size| size.files == 0)) {
                snapshot.name.clear();
            }
            (snapshot.phase, snapshot.named) = (SnapshotPhase::Collecting, index);
        }
        self.list_if_collected(moment, id);
        changes.objects = true;
        self.settle_volumes(moment, &exchanges.into_iter().map(|it| it.volume).collect(), changes);
        let mut settling = Settling::new(self, moment, changes);
        settling.mark_stack(&stack);
        settling.mark_placement();
        settling.run();
    }

    /// Whether the volume of a part is in use on its node again, so that it must not be moved into its snapshot.
    pub fn is_in_use_again(&self, snapshot: &StackSnapshot, part: &SnapshotPart) -> bool {
        let is_there = |node: &Option<NodeId>| node.as_ref() == Some(&part.node);
        match part.anonymous() {
            Some((service, slot, _)) => {
                self.slot_tasks(&snapshot.taker(), service, slot).any(|it| it.is_replica() && is_there(&it.node))
            }
            // A copy that a person chooses gets a new id, by which its node tells it from this data.
            None => {
                part.data.is_none()
                    || self.volumes.get(&part.name).is_some_and(|volume| {
                        is_there(&volume.pinned) && volume.data.as_ref().is_some_and(|it| it.claim == Claim::Chosen)
                    })
            }
        }
    }
}
