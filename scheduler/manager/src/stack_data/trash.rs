//! The removed volumes of a stack: finds them on the nodes, brings them back, or erases them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use orch_api::clock::now_ms;
use orch_api::control::Goal;
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::fan_out::fan_out;
use orch_api::node::VolumeView;
use orch_api::routes;
use orch_api::snapshot::WorkResult;
use orch_api::snapshot::step::Step;
use orch_api::trash::{Erased, StackTrash, StackTrashed, TrashScope, TrashState, TrashedVolume};
use orch_core::{DataCommand, RestoreTarget, SnapshotPart, StackSnapshot, State};
use orch_notice as notice;
use orch_spec::RemovedVolume;
use orch_spec::id::NodeId;

use super::job::Job;
use super::restore::{Manner, Source};
use super::{Data, refused};
use crate::control::request;

/// A node answers from its memory.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How far the time of a removal on its node may be before that in the log, milliseconds: clocks differ, and a prune is reported later.
const CLOCK_TOLERANCE_MS: u64 = 10 * 60_000;

/// What the state knows of a stack's removed volumes, for one client.
struct Known {
    stack: String,
    /// The stack before its last removal, with the volumes that went.
    removed: Option<StackSnapshot>,
    /// That removal is the next step of `undo`.
    is_step: bool,
    /// The stack as it is, with its volumes.
    present: Option<StackSnapshot>,
    /// See [`State::owns_removed_data_since`].
    owned_since: u64,
}

impl Known {
    fn read(state: &State, stack: &str) -> Result<Self, ErrorDetail> {
        let initiator = request::initiator();
        let owned_since = state.owns_removed_data_since(initiator.as_ref()).map_err(refused)?;

        let removal = state.removals.get(stack).filter(|removal| removal.before.created_at >= owned_since);
        Ok(Self {
            stack: stack.to_owned(),
            removed: removal.map(|removal| removal.before.clone()),
            is_step: removal.is_some() && state.removal_to_undo(stack).is_some(),
            present: state.stack_with_volumes(stack, now_ms()),
            owned_since,
        })
    }

    fn removed_parts(&self) -> impl Iterator<Item = &SnapshotPart> {
        self.removed.iter().flat_map(|snapshot| &snapshot.parts)
    }

    fn present_parts(&self) -> impl Iterator<Item = &SnapshotPart> {
        self.present.iter().flat_map(|snapshot| &snapshot.parts)
    }

    /// The stack's volumes among those in the trash of a node, which has the newest last.
    fn select(&self, node: &NodeId, volumes: Vec<TrashedVolume>) -> Vec<StackTrashed> {
        let mut selected = Vec::new();
        for volume in volumes {
            if self.owns(&volume) {
                let replaces = self.place_of(node, &volume).map(|part| part.key.clone());
                selected.push(StackTrashed { volume, node: node.0.clone(), removed_as: None, replaces });
            }
        }

        for part in self.removed_parts().filter(|part| self.is_step && part.node == *node) {
            // A later stack of this name may have left such a volume too. Only a prune is recorded after its time.
            let began = self.removed.as_ref().map_or(0, |snapshot| snapshot.created_at);
            let fitting = selected.iter_mut().filter(|found| self.is_removed_part(part, &found.volume));
            let nearest =
                fitting.min_by_key(|found| (found.volume.removed_at < began, found.volume.removed_at.abs_diff(began)));
            if let Some(found) = nearest {
                found.removed_as = Some(part.key.clone());
            }
        }
        selected
    }

    /// Whether a removed volume is the stack's, and the client's.
    fn owns(&self, volume: &TrashedVolume) -> bool {
        if volume.removed_at < self.owned_since {
            return false;
        }
        if !volume.stack.is_empty() {
            return volume.stack == self.stack;
        }

        // An earlier version has not recorded whose it is. A bound client chooses the names of her volumes, so those prove nothing.
        let mut parts = self.removed_parts().chain(self.present_parts()).filter(|part| part.name == volume.name);
        let is_bound = self.owned_since > 0;
        parts.any(|part| !is_bound || volume.anonymous || part.data.is_some() && part.data == volume.data)
    }

    /// An empty volume leaves nothing in the trash, so the newest one of a name may be from an earlier removal.
    fn is_removed_part(&self, part: &SnapshotPart, volume: &TrashedVolume) -> bool {
        let began = self.removed.as_ref().map_or(0, |snapshot| snapshot.created_at);
        let is_same_data = match (&part.data, &volume.data) {
            (Some(recorded), Some(stamped)) => recorded == stamped,
            _ => volume.removed_at.saturating_add(CLOCK_TOLERANCE_MS) >= began,
        };
        part.name == volume.name && is_same_data
    }

    /// The present volume whose place a removed one would take. A global service has one on each node.
    fn place_of(&self, node: &NodeId, volume: &TrashedVolume) -> Option<&SnapshotPart> {
        let former = self.removed_parts().find(|part| part.name == volume.name && volume.anonymous);
        self.present_parts().find(|part| {
            let is_same = part.name == volume.name || former.is_some_and(|former| former.key == part.key);
            is_same && (part.node == *node || !part.key.contains('@'))
        })
    }

    /// The anonymous volumes of the last removal that `up -V` may have left on a node: the trash lacks them, and no service has them.
    fn left_behind<'k>(&'k self, node: &NodeId, found: &[StackTrashed]) -> Vec<&'k SnapshotPart> {
        let mut left = Vec::new();
        for part in self.removed_parts().filter(|part| self.is_step && part.node == *node) {
            let is_found = found.iter().any(|found| found.removed_as.as_ref() == Some(&part.key));
            let is_replaced = self.present_parts().any(|now| now.key == part.key && now.name != part.name);
            if part.anonymous().is_some() && is_replaced && !is_found {
                left.push(part);
            }
        }
        left
    }

    /// The source of a restore that brings back these volumes. With `is_whole`, it has the version before the last removal.
    fn source(&self, state: &State, volumes: &[&StackTrashed], is_whole: bool) -> Option<StackSnapshot> {
        let base = if is_whole { self.removed.as_ref()? } else { self.present.as_ref()? };

        let mut parts = BTreeMap::new();
        for found in volumes {
            let key = if is_whole { found.removed_as.as_ref()? } else { found.replaces.as_ref()? };
            let part = base.parts.iter().find(|part| part.key == *key)?;
            let node = NodeId(found.node.clone());
            let hostname = state.nodes.get(&node)?.facts.hostname.clone();
            let removed = match found.volume.state {
                TrashState::Kept => RemovedVolume::InTrash(found.volume.id.clone()),
                TrashState::LeftBehind => RemovedVolume::LeftBehind(found.volume.name.clone()),
                TrashState::Erased => return None,
            };

            // Backups know data by its first ID.
            let restored = part.restored.clone().filter(|_| part.data == found.volume.data);
            let data = found.volume.data.clone();
            parts.insert(key, SnapshotPart { node, hostname, data, restored, removed: Some(removed), ..part.clone() });
        }

        // What has completed on the present data says nothing about that of another version.
        let mut content = base.content.clone();
        if self.removed.as_ref().is_none_or(|removed| !removed.content.is_same_version(&content)) {
            Arc::make_mut(&mut content).forget_completed();
        }
        Some(StackSnapshot { parts: parts.into_values().collect(), content, ..base.clone() })
    }
}

fn has_changed(stack: &str) -> ErrorDetail {
    let text = format!("the trash no longer has these volumes of stack {stack}, or the stack has changed meanwhile");
    ErrorDetail::new(ErrorCode::NotFound, text).with_hint("`orch system df -v` lists the trash")
}

impl Data {
    /// What the nodes have of a stack's removed volumes.
    pub(crate) async fn trash_of(&self, stack: &str, scope: TrashScope) -> Result<StackTrash, ErrorDetail> {
        // Most removals of containers take no volume.
        if scope == TrashScope::LastRemoval && self.read(|state| state.removal_to_undo(stack).is_none()) {
            return Ok(StackTrash::default());
        }
        Ok(self.find_removed(&self.read(|state| Known::read(state, stack))?, scope).await)
    }

    async fn find_removed(&self, known: &Known, scope: TrashScope) -> StackTrash {
        let is_needed = |node: &NodeId| known.is_step && known.removed_parts().any(|part| part.node == *node);
        let mut nodes = Vec::new();
        self.read(|state| {
            for (id, node) in state.nodes.iter().filter(|(id, _)| scope == TrashScope::All || is_needed(id)) {
                nodes.push((id.clone(), node.facts.hostname.clone(), self.control().is_unreachable(state, id)));
            }
        });

        let answers = fan_out(&nodes, |(id, _, is_down)| async move {
            if *is_down {
                return None;
            }
            tokio::time::timeout(ANSWER_TIMEOUT, self.find_removed_on(known, id)).await.ok().flatten()
        });
        let answers = answers.await;

        let has_no_services = known.removed.as_ref().is_some_and(|removed| removed.content.spec.services.is_empty())
            && self.read(|state| !state.stacks.contains_key(&known.stack));
        let mut trash = StackTrash { has_no_services, ..StackTrash::default() };
        for ((id, hostname, _), answer) in nodes.into_iter().zip(answers) {
            if let Some(volumes) = answer {
                trash.volumes.extend(volumes);
            } else {
                trash.silent.push(hostname);
                trash.is_incomplete |= is_needed(&id);
            }
        }
        trash.volumes.retain(|found| scope == TrashScope::All || found.removed_as.is_some());
        trash.volumes.sort_by_key(|found| found.volume.removed_at);
        trash
    }

    /// `None` = the node has not answered.
    async fn find_removed_on(&self, known: &Known, node: &NodeId) -> Option<Vec<StackTrashed>> {
        let volumes = match self.call(node, routes::NODE_TRASH.with([], &())).await {
            // An earlier version has no trash.
            Err(error) if error.code == ErrorCode::Conflict => return Some(Vec::new()),
            volumes => volumes.ok()?,
        };
        let mut found = known.select(node, volumes);

        let left = known.left_behind(node, &found);
        if left.is_empty() {
            return Some(found);
        }
        let on_node: Vec<VolumeView> = self.call(node, routes::NODE_VOLUMES.with([], &())).await.ok()?;
        for part in left.into_iter().filter(|part| on_node.iter().any(|volume| volume.name == part.name)) {
            let removed_at = known.removed.as_ref().map_or(0, |snapshot| snapshot.created_at);
            let volume = TrashedVolume {
                id: part.name.clone(),
                name: part.name.clone(),
                anonymous: true,
                stack: known.stack.clone(),
                state: TrashState::LeftBehind,
                removed_at,
                removed_ms_ago: now_ms().saturating_sub(removed_at),
                ..TrashedVolume::default()
            };
            let key = Some(part.key.clone());
            found.push(StackTrashed { volume, node: node.0.clone(), removed_as: key.clone(), replaces: key });
        }
        Some(found)
    }

    /// Gives a stack back its removed volumes with these IDs. With `is_whole`, it also returns to its version before the last removal.
    pub(crate) async fn bring_back(
        &self,
        job: &Job,
        stack: &str,
        ids: &BTreeSet<String>,
        is_whole: bool,
        dry_run: bool,
    ) -> Result<WorkResult, ErrorDetail> {
        let known = self.read(|state| Known::read(state, stack))?;
        let trash = self.find_removed(&known, if is_whole { TrashScope::LastRemoval } else { TrashScope::All }).await;
        let volumes: Vec<&StackTrashed> = trash.volumes.iter().filter(|found| ids.contains(&found.volume.id)).collect();
        if ids.is_empty() || volumes.len() < ids.len() {
            return Err(has_changed(stack));
        }

        let is_deployed = self.read(|state| state.stacks.contains_key(stack));
        let restore = async |is_whole: bool| {
            let source =
                self.read(|state| known.source(state, &volumes, is_whole)).ok_or_else(|| has_changed(stack))?;
            let target = RestoreTarget::Stack {
                name: stack.to_owned(),
                // A stack that is down comes back with its data.
                data_only: !is_whole && is_deployed,
                equal_images: BTreeMap::new(),
                folders: BTreeMap::new(),
                spared: BTreeMap::new(),
                reset: None,
            };
            let manner = Manner { is_all: true, ..Manner::plain(dry_run) };
            self.restore(job, Source::Removed(Box::new(source)), target, Some(Goal::Ready), manner).await
        };

        // A prune or `--rmi` may have taken the images, too. The data matters more than its version.
        let lacks_images = match restore(is_whole).await {
            Err(error) if error.code == ErrorCode::ImageMissing => error,
            result => return result,
        };
        if !is_whole || !is_deployed || volumes.iter().any(|found| found.replaces.is_none()) {
            let message =
                format!("the images that stack {stack} has had are gone: {}", lacks_images.subjects.join(", "));
            let hint = "run `orch up`, and then `orch undo`: it brings back the data for the new images";
            return Err(ErrorDetail { message, ..lacks_images }.with_hint(hint));
        }

        let mut result = restore(false).await?;
        result.warnings.push(notice::former_images_gone());
        Ok(result)
    }

    /// Records the source of a restore whose files are removed volumes, and has the nodes keep those. Nothing is moved before its commit.
    pub(super) async fn reserve_removed(&self, job: &Job, source: &StackSnapshot) -> Result<(), ErrorDetail> {
        let mut by_node: BTreeMap<&NodeId, Vec<String>> = BTreeMap::new();
        for part in &source.parts {
            let ids = by_node.entry(&part.node).or_default();
            if let Some(RemovedVolume::InTrash(id)) = &part.removed {
                ids.push(id.clone());
            }
        }

        let nodes = by_node.keys().copied().cloned().collect();
        self.propose(DataCommand::Reserve { id: job.id.clone(), stack: source.stack.clone(), nodes }).await?;
        for (node, ids) in by_node {
            self.step::<()>(job, node, &Step::ReserveInTrash { ids }).await?;
        }

        let source = StackSnapshot { id: job.id.clone(), ..source.clone() };
        self.propose(DataCommand::Import(Box::new(source))).await.map(drop)
    }

    /// Erases the removed volumes of a stack, the record of its last removal, and the snapshots of its removals. If another project has
    /// had the name before, it spares all that may be that project's.
    pub(crate) async fn erase_trash_of(&self, stack: &str) -> Result<Erased, ErrorDetail> {
        let known = self.read(|state| Known::read(state, stack))?;
        let trash = self.find_removed(&known, TrashScope::All).await;

        let successor = self.read(|state| state.succeeding_project(stack).cloned());
        let is_own_volume = |volume: &TrashedVolume| {
            successor.as_ref().is_none_or(|own| volume.data.as_ref().is_some_and(|id| own.removed_data.contains(id)))
        };
        let is_own_snapshot = |snapshot: &StackSnapshot| {
            snapshot.created_at >= known.owned_since && successor.as_ref().is_none_or(|own| snapshot.named >= own.since)
        };

        let mut by_node: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
        let mut spared = Vec::new();
        for found in trash.volumes.iter().filter(|found| found.volume.state == TrashState::Kept) {
            if is_own_volume(&found.volume) {
                by_node.entry(NodeId(found.node.clone())).or_default().push(found.volume.id.clone());
            } else {
                spared.push(found.volume.id.as_str());
            }
        }

        let mut erased = Erased::default();
        if !spared.is_empty() {
            erased.warnings.push(notice::trash_of_earlier_project(&stack, &spared.join(" ")));
        }
        for (node, ids) in by_node {
            let volumes = self.call(&node, routes::ERASE_FROM_TRASH.with([], &ids)).await?;
            erased.volumes.extend(volumes.into_iter().map(|volume| volume.name));
        }

        if !trash.silent.is_empty() {
            let text = format!("the trash of {} is not erased: no answer", trash.silent.join(", "));
            return Err(ErrorDetail::new(ErrorCode::Failed, text).with_hint("repeat the command when the node is back"));
        }

        let removal = known.removed.iter().filter(|snapshot| is_own_snapshot(snapshot));
        let mut ids: BTreeSet<String> = removal.map(|snapshot| snapshot.id.clone()).collect();
        self.read(|state| {
            for snapshot in state.listed_snapshots(None).into_iter().filter(|snapshot| snapshot.taker() == stack) {
                if snapshot.is_of_down() && is_own_snapshot(snapshot) {
                    ids.insert(snapshot.id.clone());
                    erased.snapshots.push(snapshot.name.clone());
                } else if !snapshot.parts.is_empty() {
                    erased.kept_snapshots.push(snapshot.name.clone());
                }
            }
        });
        if !ids.is_empty() {
            self.propose(DataCommand::Remove { ids }).await?;
        }
        Ok(erased)
    }
}
