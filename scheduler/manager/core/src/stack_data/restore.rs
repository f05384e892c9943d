//! Gives a stack the data of a snapshot: `snapshot restore`, `reset` and `up --from`.

mod host_names;
mod legacy;
mod reset;
mod scope;
mod volumes;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use orch_notice::{self as notice, Notice};
use orch_spec::id::NodeId;
use orch_spec::model::StackSpec;
use orch_spec::snapshot::Cause;
use orch_spec::task::DesiredTask;
use orch_stamp::{Claim, Expected, Phase};

use super::Sizes;
use crate::admission::admit::{Admitted, admit};
use crate::admission::bound::Bound;
use crate::admission::origin::Origin;
use crate::answer::{Answer, Changes};
use crate::consequence::Store;
use crate::error::{DataFault, Refusal, VolumeFault};
use crate::log::command::{ApplyStack, Command, RestoreStack, RestoreTarget, Spared};
use crate::moment::Moment;
use crate::plan::{self, Planned, Records, RollbackScope};
use crate::settle::Settling;
use crate::state::{
    Exchange, RestoreKind, RestoreSummary, RestoredFrom, Restoring, Revision, RevisionId, ScheduleHold, SkipReason,
    SnapshotContent, SnapshotPart, SnapshotPhase, Stack, StackSnapshot, State, Task, Volume,
};
use crate::task::place::{NodeCheck, Obstacle};
use crate::verdict::Verdicts;
use crate::volume::home::{lineage, successor_id};

/// What a restore would do.
#[derive(Debug, Clone)]
pub struct RestorePlan {
    /// The changes of containers, and warnings.
    pub answer: Answer,
    /// The volumes that get data.
    pub exchanges: Vec<Exchange>,
    /// The image IDs that the restore needs, each with its name.
    pub images: BTreeMap<String, String>,
}

/// A [`RestorePlan`] with its records.
struct Prepared {
    plan: RestorePlan,
    request: ApplyStack,
    admitted: Admitted,
    /// Where the data is that the restore replaces.
    replaced: Vec<SnapshotPart>,
    /// The included folders that return to the files which an earlier restore has left on their former node.
    returns: Vec<Exchange>,
    /// The host names that replicas get with their data.
    host_names: BTreeMap<String, String>,
}

/// A restore that is being planned.
#[derive(Clone, Copy)]
struct Restore<'r> {
    source: &'r StackSnapshot,
    request: &'r ApplyStack,
    /// The keys of the parts that the nodes have copied; `None` before they have.
    copied: Option<&'r BTreeSet<String>>,
    /// The parts that are not restored, by key.
    spared: &'r BTreeMap<String, Spared>,
    bound: Option<&'r Bound>,
    /// The stack gets the specification of the snapshot, too.
    is_whole: bool,
    /// `up --from`: only new volumes get data.
    is_fill: bool,
    moment: Moment,
}

/// The IDs of the images that get containers, each with its name.
fn used_images(content: &SnapshotContent) -> BTreeMap<String, String> {
    let mut images = BTreeMap::new();
    for (service, id) in &content.images {
        if id.is_empty() || content.replicas.get(service) == Some(&0) {
            continue;
        }

        let name = content.spec.services.get(service).map(|spec| spec.image.clone());
        images.insert(id.clone(), name.unwrap_or_default());
    }
    images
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
        if let Some(previous) = &self.pinned
            && previous != node
        {
            self.retired.insert(previous.clone(), Phase::Aside);
        }
        self.pin(node, false);
    }
}

/// Whether a service is deployed as a snapshot has it.
fn is_unchanged(source: &SnapshotContent, deployed: &SnapshotContent, name: &str) -> bool {
    source.spec.services.get(name) == deployed.spec.services.get(name)
        && source.replicas.get(name) == deployed.replicas.get(name)
        && source.images.get(name) == deployed.images.get(name)
}

/// The jobs that do not run again, because the data of a snapshot has what they do. A stack that is down may have lost what its snapshot
/// has skipped.
fn completed_jobs(
    source: &SnapshotContent,
    deployed: &SnapshotContent,
    is_whole: bool,
    is_revived: bool,
) -> BTreeSet<String> {
    if is_revived && !source.skipped.is_empty() {
        return BTreeSet::new();
    }

    source.completed_jobs.iter().filter(|name| is_whole || is_unchanged(source, deployed, name)).cloned().collect()
}

/// The named volume or the folder of an exchange.
fn store_of(exchange: &Exchange) -> Option<Store> {
    if exchange.is_anonymous() {
        return None;
    }

    let name = exchange.volume.clone();
    Some(if exchange.is_folder() { Store::Path(name) } else { Store::Volume { name, subpath: None } })
}

/// Whether the `up` of a restore gives a service a replica in this slot.
fn has_slot(request: &ApplyStack, service: &str, slot: u32) -> bool {
    request.options.scale.get(service).is_some_and(|count| slot <= *count)
}

/// Whether a specification has the volume, the included folder or the service that a part belongs to.
fn has_place_for(spec: &StackSpec, part: &SnapshotPart) -> bool {
    if let Some((service, ..)) = part.anonymous() {
        return spec.services.contains_key(service);
    }

    spec.snapshot_policy().include.contains_key(&part.key)
        || spec.volumes.iter().any(|(key, volume)| volume.name == part.name || part.key.split('@').next() == Some(key))
}

impl State {
    /// Whether a volume is being exchanged.
    pub(crate) fn is_restoring(&self, volume: &str) -> bool {
        self.restores.values().flat_map(|restoring| &restoring.exchanges).any(|exchange| exchange.volume == volume)
    }

    /// Whether a task must not be created before a restore is over.
    pub(crate) fn awaits_restore(&self, task: &Task) -> bool {
        !self.restores.is_empty()
            && (self
                .restores
                .values()
                .any(|restoring| restoring.stack == task.stack && restoring.kind != RestoreKind::Failover)
                || self.revision(task.revision).volumes.values().any(|name| self.is_restoring(name)))
    }

    /// Refuses a change of a stack whose volumes are being exchanged.
    ///
    /// # Errors
    /// Names the nodes.
    pub fn check_not_restoring(&self, stack: &str) -> Result<(), Refusal> {
        let Some(restoring) = self.restores.values().find(|restoring| restoring.stack == stack) else { return Ok(()) };
        let nodes: BTreeSet<&str> = restoring.exchanges.iter().map(|exchange| self.hostname(&exchange.node)).collect();
        let nodes: Vec<&str> = nodes.into_iter().collect();
        Err(DataFault::Restoring { stack: stack.to_owned(), nodes: nodes.join(", ") }.into())
    }

    /// The same for a volume.
    pub(crate) fn check_not_exchanged(&self, volume: &str) -> Result<(), Refusal> {
        let holding = self
            .restores
            .values()
            .find(|restoring| restoring.exchanges.iter().any(|exchange| exchange.volume == volume));
        holding.map_or(Ok(()), |restoring| self.check_not_restoring(&restoring.stack))
    }

    /// The plan of a restore before the nodes have copied anything.
    pub(crate) fn admit_restore(
        &self,
        source: &StackSnapshot,
        target: &RestoreTarget,
        bound: Option<&Bound>,
        verdicts: &mut Verdicts,
    ) -> Result<RestorePlan, Refusal> {
        Ok(self.prepare(source, target, None, bound, verdicts, Moment::default())?.plan)
    }

    /// The snapshot whose data a restore brings back.
    pub(crate) fn source_of(&self, request: &RestoreStack) -> Result<&StackSnapshot, DataFault> {
        let source = self.snapshots.get(&request.source).filter(|source| source.is_listed() || source.id == request.id);
        source.ok_or_else(|| DataFault::Changed { what: "the snapshot".to_owned() })
    }

    /// The `up` of a restore, with the stack that it brings back unless it only fills new volumes.
    pub(crate) fn restore_request(
        &self,
        source: &StackSnapshot,
        target: &RestoreTarget,
    ) -> Result<(ApplyStack, Option<SnapshotContent>), Refusal> {
        let (name, equal_images, folders) = match target {
            RestoreTarget::Up(request) => return Ok(((**request).clone(), None)),
            RestoreTarget::Stack { name, equal_images, folders, .. } => (name, equal_images, folders),
        };

        let mut content = if target.takes_specification(source) {
            let mut content = (*source.content).clone();
            content.failed_tools.extend(self.known_tools(name, source));
            content
        } else {
            self.content_for_other_data(name, target.is_after_loss() || target.reset().is_some())?
        };

        Arc::make_mut(&mut content.spec).move_included(&self.present_folders(name, folders));
        for id in content.images.values_mut() {
            *id = equal_images.get(id).unwrap_or(id).clone();
        }
        Ok((plan::up_of(&content, true), Some(content)))
    }

    /// The present version of a stack, for a restore of data alone. With `may_be_down`, that may be the version before its `down`.
    fn content_for_other_data(&self, name: &str, may_be_down: bool) -> Result<SnapshotContent, DataFault> {
        let released = if may_be_down { self.released_stack(name) } else { None };
        let stack = self.stacks.get(name).or(released.as_ref());
        let stack = stack.ok_or_else(|| DataFault::NoSpecification { stack: name.to_owned() })?;

        let mut content = self.serving_content(stack);
        if legacy::removes_ended_tools(self) {
            return Ok(content);
        }

        // Tools that have ended are not run again, and stay services of the stack.
        let spec = Arc::make_mut(&mut content.spec);
        spec.inactive_services =
            stack.services.keys().filter(|name| !spec.services.contains_key(*name)).cloned().collect();
        Ok(content)
    }

    fn prepare(
        &self,
        source: &StackSnapshot,
        target: &RestoreTarget,
        copied: Option<&BTreeSet<String>>,
        bound: Option<&Bound>,
        verdicts: &mut Verdicts,
        moment: Moment,
    ) -> Result<Prepared, Refusal> {
        let (request, content) = self.restore_request(source, target)?;
        let is_whole = target.takes_specification(source);
        let is_fill = content.is_none();
        let spared = target.spared();
        let restore = Restore { source, request: &request, copied, spared, bound, is_whole, is_fill, moment };
        if target.reset().is_some() {
            self.check_reset(&restore)?;
        }

        let Planned { mut answer, mut records } = self.plan_services(&restore, target, content.as_ref())?;
        let returns = if is_fill { Vec::new() } else { self.return_folders(source, &mut records, &mut answer)? };
        let (exchanges, replaced) = self.plan_exchanges(&restore, &mut records, &mut answer)?;
        answer.warnings.extend(self.warning_of_other_copy(&restore, target.reset().is_some()));
        if let Some(reset) = target.reset() {
            self.check_discarded(&restore, &exchanges)?;
            if let Some(targets) = &mut answer.targets {
                let waiting = reset::waiting_for(&request.spec, self.services_kept_by_reset(&restore));
                targets.services.retain(|name| !waiting.contains(name));
            }
            self.hasten_stops(&mut records, &exchanges, reset);
            records.reset_to = Some(source.name.clone());
        }

        self.check_together(&records)?;
        self.check_has_target(source, &request.spec, exchanges.is_empty() && !is_whole)?;
        // Removed volumes come back beside the others, which are meant to keep their data.
        if !is_fill && !source.is_of_removed_volumes() {
            answer.warnings.extend(self.check_kept_volumes(source, &records, &exchanges, is_whole)?);
            let spared_parts = source.parts.iter().filter(|part| spared.contains_key(&part.key));
            let known: Vec<SnapshotPart> = replaced.iter().chain(spared_parts).cloned().collect();
            answer.warnings.extend(self.left_anonymous_volumes(source, &request, &known));
            self.check_has_collected(source, &exchanges, &returns)?;
        }
        if source.is_of_removed_volumes() {
            answer.warnings.extend(self.warnings_of_followers(&request.spec.name, &exchanges));
        }
        if let Some(content) = &content {
            answer.warnings.extend(self.warnings_of_what_goes_back(&restore, content, &records));
            records.rewritten = exchanges.iter().filter_map(store_of).collect();
        }

        let filled: Vec<Exchange> = exchanges.iter().chain(&returns).cloned().collect();
        let host_names = self.plan_host_names(&source.content, &filled, &mut records);
        let images = content.as_ref().map(used_images).unwrap_or_default();

        let (admitted, answer) = admit(self, Origin::Restore, bound, verdicts, Planned { answer, records })?;
        Ok(Prepared {
            plan: RestorePlan { answer, exchanges, images },
            request,
            admitted,
            replaced,
            returns,
            host_names,
        })
    }

    /// Names what goes back beside the data: settings and images.
    fn warnings_of_what_goes_back(
        &self,
        restore: &Restore<'_>,
        content: &SnapshotContent,
        records: &Records,
    ) -> Vec<Notice> {
        if legacy::names_only_data(self) {
            return Vec::new();
        }

        self.warnings_of_scope(restore, content, records)
    }

    /// Plans the containers and the settings of the stack. `content`: the version that the stack returns to.
    fn plan_services(
        &self,
        restore: &Restore<'_>,
        target: &RestoreTarget,
        content: Option<&SnapshotContent>,
    ) -> Result<Planned, Refusal> {
        let Restore { source, request, bound, is_fill, moment, .. } = *restore;

        // A stack that is down gets its last `x-snapshots`.
        let is_revived = !is_fill && !self.stacks.contains_key(&request.spec.name);
        let last = if is_revived { self.last_of_stack(&request.spec.name) } else { None };
        if legacy::has_no_verdicts(self) {
            legacy::check_restore(self, bound, source, request, last.as_ref())?;
        }

        let mut planned = match content {
            None => plan::plan_up_or_restore(self, request, None, moment)?,
            Some(content) => self.plan_return_to(restore, target, content, is_revived)?,
        };
        let Planned { answer, records } = &mut planned;
        if let RestoreTarget::Stack { folders, .. } = target {
            answer.warnings.extend(self.record_present_folders(records, folders));
        }
        // A bound client has pulled it, and so has read its secrets.
        if source.is_imported && source.has_bound_repo {
            records.note_sent_secrets(&source.content.spec);
        }

        let settings = last.as_ref().unwrap_or(source);
        self.record_who_chose_repo(records, if is_revived { settings.has_bound_repo } else { bound.is_some() });
        if is_revived
            && settings.is_foreign
            && let Some(stack) = &mut records.stack
        {
            self.hold_restored_schedule(stack, RestoredFrom::OtherCluster);
        }

        if source.content.spec.services.is_empty() && matches!(target, RestoreTarget::Stack { data_only: false, .. }) {
            answer.warnings.push(notice::snapshot_without_specification());
        }
        Ok(planned)
    }

    /// The one-shots whose results a snapshot has in full. With the files that they mount today, they could damage its data again.
    fn completed_migrations(&self, source: &StackSnapshot, content: &SnapshotContent) -> BTreeSet<String> {
        if legacy::repeats_migrations(self) {
            return BTreeSet::new();
        }

        let is_code = |path: &String| self.is_code_folder(&content.spec.name, path);
        if source.content.skipped.keys().all(is_code) {
            reset::completed_services(source, content)
        } else {
            BTreeSet::new()
        }
    }

    /// Plans the way back to the version `content`. `is_revived`: the stack is down.
    fn plan_return_to(
        &self,
        restore: &Restore<'_>,
        target: &RestoreTarget,
        content: &SnapshotContent,
        is_revived: bool,
    ) -> Result<Planned, Refusal> {
        let Restore { source, is_whole, moment, .. } = *restore;

        let mut completed = completed_jobs(&source.content, content, is_whole, is_revived);
        if is_whole && content.skipped.is_empty() {
            completed.extend(self.completed_at(source).into_iter().flatten().cloned());
        }
        completed.extend(self.completed_migrations(source, content));
        // Removed volumes come back as these services have left them, and the others have not changed.
        let has_all_data = self.has_all_data(source, &content.spec.name);
        if source.is_of_removed_volumes() || source.has_moved_volumes() && has_all_data {
            completed.extend(source.content.completed_services.iter().cloned());
        }
        if target.is_after_loss() {
            completed.extend(scope::jobs_of_spared_data(source, target.spared(), content));
        }

        let mut scope = plan::RestoreScope::default();
        let mut unstarted = content.failed_tools.clone();
        if target.reset().is_some() {
            completed.extend(reset::completed_services(source, content));
            scope = plan::RestoreScope { is_reset: true, kept_services: self.services_kept_by_reset(restore) };
            unstarted.extend(self.left_stopped(restore));
        } else if source.is_of_removed_volumes() || source.has_moved_volumes() {
            let (running, stopped) = self.services_beside_removal(source, target.spared(), content);
            scope.kept_services = &running | &stopped;
            unstarted.extend(stopped);
        }

        let data = Some(source.parts.iter().map(|part| part.key.as_str()).collect());
        let secrets = plan::PreviousSecrets::OfStackFile;
        let way_back = RollbackScope::Stack { content, unstarted: &unstarted, completed, data, secrets, scope };
        let mut planned = plan::plan_way_back(self, way_back, moment)?;

        let mut prepared = source.content.prepared_services.clone();
        prepared.retain(|name| has_all_data && (is_whole || is_unchanged(&source.content, content, name)));
        plan::follow_restored_data(self, &mut planned.records, &prepared);
        Ok(planned)
    }

    /// Whether a stack gets all that its steps had prepared when a snapshot was taken. A removal leaves folders and file systems in place.
    fn has_all_data(&self, source: &StackSnapshot, stack: &str) -> bool {
        let is_of_removal = source.is_of_removed_volumes() || source.has_moved_volumes() && !source.is_imported;
        source.content.skipped.iter().all(|(path, why)| match why {
            SkipReason::Bind => is_of_removal || !self.is_data_folder(stack, path),
            SkipReason::FileSystem => is_of_removal,
            SkipReason::Excluded | SkipReason::Unreachable => false,
        })
    }

    /// Warns of the anonymous volumes whose data a restore does not replace.
    fn left_anonymous_volumes(
        &self,
        source: &StackSnapshot,
        request: &ApplyStack,
        replaced: &[SnapshotPart],
    ) -> Vec<Notice> {
        let released = self.released_stack(&request.spec.name);
        let present = self.stacks.get(&request.spec.name).or(released.as_ref()).map(|stack| self.parts_of(stack));

        let mut left = BTreeSet::new();
        left.extend(present.iter().flatten().filter_map(SnapshotPart::anonymous));
        // The present stack may lack the service or the replica.
        for (_, name, volume) in self.anonymous_volumes(&request.spec.name) {
            if has_slot(request, &volume.service, volume.slot) && *name == volume.name_of_slot() {
                left.insert((volume.service.as_str(), volume.slot, volume.path.as_str()));
            }
        }

        let replaced: BTreeSet<_> = replaced.iter().filter_map(SnapshotPart::anonymous).collect();
        let mut warnings = Vec::new();
        for &(service, slot, path) in left.difference(&replaced) {
            let is_unremoved = source.unremoved.iter().any(|keys| keys.contains(&format!("{service}.{slot}:{path}")));
            if is_unremoved && has_slot(request, service, slot) {
                continue;
            }

            let fate = if has_slot(request, service, slot) {
                "keeps its present data: the snapshot does not have it"
            } else {
                "loses its container and is in no new snapshot; it stays until `volume prune`"
            };
            warnings.push(notice::anonymous_volume_not_restored(&service, &slot, &path, &fate));
        }
        warnings
    }

    /// Warns of the volumes with data that the planned stack writes to, and that a snapshot neither has nor has skipped. Refuses a
    /// restore of data that would fill only volumes which no service mounts any more.
    fn check_kept_volumes(
        &self,
        source: &StackSnapshot,
        records: &Records,
        exchanges: &[Exchange],
        is_whole: bool,
    ) -> Result<Vec<Notice>, DataFault> {
        let Some(stack) = &records.stack else { return Ok(Vec::new()) };
        let kept = self.kept_volumes(source, stack, records, exchanges);
        let warnings = kept.iter().map(|volume| notice::volume_not_in_snapshot(&volume.name)).collect();
        if legacy::succeeds_without_data(self) {
            return Ok(warnings);
        }
        if is_whole || kept.is_empty() || source.parts.is_empty() || self.fills_used_data(stack, records, exchanges) {
            return Ok(warnings);
        }

        let has: Vec<&str> = source.parts.iter().map(|part| part.key.as_str()).collect();
        let wants: Vec<&str> = kept.iter().map(|volume| volume.key.as_str()).collect();
        Err(DataFault::NoTarget { has: has.join(", "), stack: stack.name.clone(), wants: wants.join(", ") })
    }

    /// The volumes with data that the planned stack writes to, and that a snapshot neither has nor has skipped.
    fn kept_volumes(
        &self,
        source: &StackSnapshot,
        stack: &Stack,
        records: &Records,
        exchanges: &[Exchange],
    ) -> Vec<&Volume> {
        let mut written = BTreeSet::new();
        for service in stack.services.values() {
            written.extend(self.revision_after_restore(records, service.revision).written_volumes());
        }

        let mut kept = Vec::new();
        for volume in written.into_iter().filter_map(|name| self.volumes.get(name)) {
            if stack.skips(volume).is_some() || volume.places().next().is_none() {
                continue;
            }

            let is_in_snapshot = source.parts.iter().chain(&source.awaited).any(|part| part.name == volume.name);
            let gets_data = exchanges.iter().any(|exchange| exchange.volume == volume.name);
            let is_unremoved = source.unremoved.as_ref().is_some_and(|keys| keys.contains(&volume.key));
            if !is_in_snapshot && !is_unremoved && !gets_data && !source.content.skipped.contains_key(&volume.name) {
                kept.push(volume);
            }
        }
        kept
    }

    /// Whether a restore fills anything but existing volumes which no service of the planned stack mounts.
    fn fills_used_data(&self, stack: &Stack, records: &Records, exchanges: &[Exchange]) -> bool {
        let mut mounted = BTreeSet::new();
        for (name, service) in &stack.services {
            let revision = self.revision_after_restore(records, service.revision);
            let starts =
                || records.tasks.values().any(|task| task.service == *name && task.desired() == DesiredTask::Running);
            // A tool that has ended may still mount a volume that the file has renamed.
            if !revision.may_be_tool() || starts() {
                mounted.extend(revision.volumes.values());
            }
        }

        exchanges
            .iter()
            .any(|exchange| !self.volumes.contains_key(&exchange.volume) || mounted.contains(&exchange.volume))
    }

    /// A revision that the plan of a restore adds, or that the state has already.
    fn revision_after_restore<'r>(&'r self, records: &'r Records, id: RevisionId) -> &'r Revision {
        records.revisions.get(&id).unwrap_or_else(|| self.revision(id))
    }

    /// Refuses a restore that would succeed without data, because all of that is on a node that is down.
    fn check_has_collected(
        &self,
        source: &StackSnapshot,
        exchanges: &[Exchange],
        returns: &[Exchange],
    ) -> Result<(), Refusal> {
        if !exchanges.is_empty() || !returns.is_empty() {
            return Ok(());
        }
        let Some(part) = source.awaited.first() else { return Ok(()) };

        Err(DataFault::Awaited { name: source.name.clone(), node: self.hostname(&part.node).to_owned() }.into())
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
        for part in source.left_folders.iter().filter(|part| self.nodes.contains_key(&part.node)) {
            if self.goes_on_without(source, part) {
                answer.warnings.push(warnings::of_awaited(source, part));
                continue;
            }

            if self.folder_target(records, part, true, false)?.is_none_or(|folder| folder != part.name) {
                continue;
            }

            self.check_reachable_in(source, part)?;
            self.check_users_fit(records, &part.name, part)?;

            let SnapshotPart { name: folder, hostname: host, .. } = part;
            answer.warnings.push(notice::services_return_to_folder(&folder, &host));
            returns.push(Exchange {
                key: part.key.clone(),
                volume: folder.clone(),
                node: part.node.clone(),
                origin: None,
                removed: None,
            });
        }
        Ok(returns)
    }

    /// Whether a restore leaves out a folder on a node that cannot answer, because the snapshot has other data to bring back.
    fn goes_on_without(&self, source: &StackSnapshot, left_folder: &SnapshotPart) -> bool {
        if legacy::needs_every_node(self) {
            return false;
        }

        let has_other_data = source.parts.iter().any(|part| !source.is_stand_in(part));
        has_other_data && self.check_reachable(left_folder).is_err()
    }

    /// Refuses a restore that would report success without data, because the stack has none of the snapshot's volumes.
    fn check_has_target(&self, source: &StackSnapshot, spec: &StackSpec, gives_nothing: bool) -> Result<(), DataFault> {
        if legacy::succeeds_without_data(self) {
            return Ok(());
        }
        if !gives_nothing || source.parts.is_empty() || source.parts.iter().any(|part| has_place_for(spec, part)) {
            return Ok(());
        }

        let has: Vec<&str> = source.parts.iter().map(|part| part.key.as_str()).collect();
        let wants: Vec<&str> = spec.volumes.keys().map(String::as_str).collect();
        let wants = if wants.is_empty() { "none".to_owned() } else { wants.join(", ") };
        Err(DataFault::NoTarget { has: has.join(", "), stack: spec.name.clone(), wants })
    }

    /// Refuses to put the volumes of one service on two nodes. Those that the snapshot lacks stay where they are.
    fn check_together(&self, records: &Records) -> Result<(), DataFault> {
        for task in records.tasks.values().filter(|task| !self.tasks.contains_key(&task.id)) {
            let revision = self.revision_after_restore(records, task.revision);
            if revision.spec.deploy.mode.is_global() {
                continue;
            }

            let mut homes = Vec::new();
            for name in revision.volumes.values() {
                if let Some(volume) = records.volumes.get(name).or(self.volumes.get(name))
                    && let Some(node) = &volume.pinned
                {
                    homes.push((name, node));
                }
            }

            let moved = homes
                .iter()
                .find(|(name, node)| self.volumes.get(*name).and_then(|volume| volume.pinned.as_ref()) != Some(node));
            let Some(to) = task.bound.as_ref().or(moved.map(|(_, node)| *node)) else { continue };
            if let Some((name, node)) = homes.iter().find(|(_, node)| *node != to) {
                let node = self.hostname(node);
                let to = self.hostname(to);
                let service = &task.service;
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
        if part.key.contains('@') {
            return Ok(());
        }
        let Some(node) = self.nodes.get(&part.node) else { return Ok(()) };

        for task in records.tasks.values().filter(|task| !self.tasks.contains_key(&task.id)) {
            let revision = self.revision_after_restore(records, task.revision);
            let is_slot =
                part.anonymous().is_some_and(|(service, slot, _)| service == task.service && slot == task.slot);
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
                let name = format!("{} of the snapshot", part.key);
                let service = task.service.clone();
                return Err(VolumeFault::Unfit { name, node: part.hostname.clone(), service, why: obstacle.on_one() });
            }
        }
        Ok(())
    }

    pub(super) fn restore(
        &mut self,
        moment: Moment,
        request: &RestoreStack,
        bound: Option<&Bound>,
        changes: &mut Changes,
    ) -> Result<Answer, Refusal> {
        let id = &request.id;
        let stack = request.target.stack();
        // A reset has copied nothing ahead.
        let is_reset = request.target.reset().is_some();
        let nodes = if is_reset { BTreeSet::new() } else { self.filling(id)?.nodes.clone() };
        let source = self.source_of(request)?;
        let Prepared { mut plan, request: apply, admitted, replaced, returns, host_names } =
            self.prepare(source, &request.target, Some(&request.copied), bound, &mut changes.verdicts, moment)?;

        let kind =
            if matches!(request.target, RestoreTarget::Up(_)) { RestoreKind::Fill } else { RestoreKind::Restore };
        // Without a cause it gets no name, and is removed once the restore is over.
        let cause = if kind == RestoreKind::Restore && !is_reset { Some(Cause::Restore) } else { None };
        let mut kept = self.new_snapshot(stack, cause, moment.now_ms);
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

        // If they replace no data, there is nothing to return to: the stack has lacked these volumes.
        if source.is_of_removed_volumes() && !self.stacks.contains_key(stack) {
            kept.named = 0;
        }

        let nodes = nodes.into_iter().chain(replaced.iter().map(|part| part.node.clone())).collect();
        let source_id = source.id.clone();
        let source_name = source.name.clone();
        let mut kept =
            StackSnapshot { id: id.clone(), phase: SnapshotPhase::Exchanging, parts: replaced, nodes, ..kept };

        let filled: Vec<&Exchange> = plan.exchanges.iter().chain(&returns).collect();
        self.pin_restored_folders(stack, &filled, &mut kept);
        for SnapshotPart { name, hostname, .. } in &kept.left_folders {
            plan.answer.warnings.push(notice::former_files_stay(&name, &hostname));
        }
        kept.restored = self.restore_summary(&kept, &source_id, &plan);
        self.snapshots.insert(id.clone(), kept);

        let reset_from = if is_reset { Some(source_id.clone()) } else { None };
        let restoring = Restoring { stack: stack.to_owned(), kind, exchanges: plan.exchanges, reset_from };
        self.restores.insert(id.clone(), restoring);
        if !source_name.is_empty() {
            let action = if is_reset { "reset" } else { "restore" };
            self.event(moment, "snapshot", action, &source_id, &source_name, stack, &[]);
        }

        // The restore is the last step now.
        if kind == RestoreKind::Restore && !is_reset {
            self.removals.remove(stack);
        }

        self.restore_host_names(stack, host_names);
        self.execute(moment, &Command::ApplyStack(apply), admitted, changes);
        Ok(plan.answer)
    }

    /// What any leader needs to report on a restore.
    fn restore_summary(&self, kept: &StackSnapshot, source_id: &str, plan: &RestorePlan) -> Option<RestoreSummary> {
        if legacy::records_no_summary(self) {
            return None;
        }

        let replaced = self.origin_of_replaced_data(kept);
        Some(RestoreSummary {
            source: source_id.to_owned(),
            filled: plan.exchanges.iter().map(|exchange| (exchange.key.clone(), exchange.volume.clone())).collect(),
            warnings: plan.answer.warnings.clone(),
            replaced_age_ms: replaced.as_ref().map(|replaced| replaced.age_ms),
            replaced_sources: replaced.map(|replaced| replaced.sources).unwrap_or_default(),
        })
    }

    /// Leaves the start to a person, because only a part of the data is restored. Snapshots of that state push out no others.
    pub(super) fn hold_incomplete_restore(&mut self, id: &str) {
        let Some(stack) = self.restores.get(id).map(|restoring| restoring.stack.clone()) else { return };

        let mut waiting = Vec::new();
        for task in self.stack_tasks(&stack) {
            if task.desired() == DesiredTask::Running && task.assigned().is_none() && !task.is_cleared() {
                waiting.push(task.id.clone());
            }
        }
        for id in waiting {
            if let Some(task) = self.tasks.get_mut(&id) {
                task.cancel_start();
                task.changed = self.index;
            }
        }

        if let Some(Stack { data, .. }) = self.stacks.get_mut(&stack)
            && data.scheduled().is_some()
        {
            data.hold = data.hold.max(Some(ScheduleHold::Removals));
        }
    }

    /// Lets the containers of a restore start.
    pub(super) fn finish_restore(
        &mut self,
        moment: Moment,
        id: &str,
        kept: &Sizes,
        is_incomplete: bool,
        changes: &mut Changes,
    ) {
        let Some(Restoring { stack, exchanges, .. }) = self.restores.remove(id) else { return };

        for exchange in &exchanges {
            self.record_restored_volume(&stack, exchange);
        }
        for exchange in exchanges.iter().filter(|exchange| exchange.is_pinned()) {
            self.record_new_data(moment, exchange);
        }

        // After an incomplete restore, any store may still have its former files.
        let summary = self.snapshots.get(id).and_then(|snapshot| snapshot.restored.as_ref());
        let source = summary.filter(|_| !is_incomplete).map(|summary| summary.source.clone());
        for exchange in &exchanges {
            self.note_restored_data(&stack, exchange, source.as_deref(), moment.now_ms);
        }
        self.untie_tasks(&stack);

        self.begin_collecting(id, &exchanges, kept);
        self.list_if_collected(moment, id);

        changes.objects = true;
        self.settle_volumes(moment, &exchanges.into_iter().map(|exchange| exchange.volume).collect(), changes);
        let mut settling = Settling::new(self, moment, changes);
        settling.mark_stack(&stack);
        settling.mark_placement();
        settling.run();
    }

    /// Gives the data of a restored volume a new ID: no earlier copy may pass for an older state of it.
    fn record_new_data(&mut self, moment: Moment, exchange: &Exchange) {
        let Some(volume) = self.volumes.get_mut(&exchange.volume) else { return };
        if volume.pinned.as_ref() != Some(&exchange.node) {
            return;
        }

        let id = successor_id(volume.data.as_ref(), moment);
        if let Some(origin) = &exchange.origin {
            volume.restored = Some((lineage(&id).0.to_owned(), origin.clone()));
        }
        volume.data = Some(Expected::new(id, Claim::Chosen));
        volume.changed = self.index;
    }

    /// The ID of the data in a volume or folder on a node, also before that node has confirmed it.
    pub(crate) fn id_of_data(&self, stack: &str, name: &str, node: &NodeId) -> Option<String> {
        if let Some(volume) = self.volumes.get(name).filter(|volume| volume.pinned.as_ref() == Some(node)) {
            return Some(volume.data.as_ref()?.id.clone());
        }
        self.known_folders(stack, name).find(|(other, _)| *other == node).map(|(_, folder)| folder.id.clone())
    }

    /// Frees the placed tasks that a restore has tied to the nodes of their data. A task of a global service stays bound to its node.
    fn untie_tasks(&mut self, stack: &str) {
        let mut tied = Vec::new();
        for task in self.stack_tasks(stack) {
            if task.node.is_some() && task.bound.is_some() && !self.revision(task.revision).spec.deploy.mode.is_global()
            {
                tied.push(task.id.clone());
            }
        }

        for id in tied {
            if let Some(task) = self.tasks.get_mut(&id) {
                task.bound = None;
            }
        }
    }

    /// Records what the exchanges have moved into the snapshot of a restore. Its parts on other nodes have yet to be collected.
    fn begin_collecting(&mut self, id: &str, exchanges: &[Exchange], kept: &Sizes) {
        let Some(snapshot) = self.snapshots.get_mut(id) else { return };
        snapshot.parts.retain_mut(|part| {
            let is_exchanged = exchanges.iter().any(|exchange| exchange.key == part.key && exchange.node == part.node);
            part.size = if is_exchanged { kept.get(&part.key).copied() } else { None };
            part.size.is_some() || !is_exchanged
        });

        // There was neither a stack nor data, so there is nothing to return to.
        if snapshot.named == 0 && snapshot.parts.iter().all(|part| part.size.is_some_and(|size| size.files == 0)) {
            snapshot.name.clear();
        }
        snapshot.phase = SnapshotPhase::Collecting;
        snapshot.named = self.index;
    }

    /// Whether the volume of a part is in use on its node again, so that it must not be moved into its snapshot.
    pub fn is_in_use_again(&self, snapshot: &StackSnapshot, part: &SnapshotPart) -> bool {
        if let Some((service, slot, _)) = part.anonymous() {
            let taker = snapshot.taker();
            return self
                .slot_tasks(&taker, service, slot)
                .any(|task| task.is_replica() && task.node.as_ref() == Some(&part.node));
        }
        if part.data.is_none() {
            return true;
        }

        // A copy that a person chooses gets a new id, by which its node tells it from this data.
        let Some(volume) = self.volumes.get(&part.name) else { return false };
        volume.pinned.as_ref() == Some(&part.node)
            && volume.data.as_ref().is_some_and(|data| data.claim == Claim::Chosen)
    }
}
