//! Which data each mount of a service shows, who else writes to it, and which contents its secrets have.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use orch_spec::model::{MountSource, MountSpec, VolumeSpec, VolumesFrom};
use orch_spec::swarm;

use super::view::{Member, Presence, Situation};
use crate::consequence::{Consequence, Store};
use crate::state::{Revision, Task, is_system_path, paths_overlap};

#[derive(Clone)]
struct Mount {
    store: Store,
    is_writable: bool,
}

/// By the path in the container.
type Mounts<'s> = BTreeMap<&'s str, Mount>;

impl<'s> Situation<'s> {
    /// The mounts of a service that show data, with those that it inherits.
    fn mounts(&self, member: &Member<'s>) -> Mounts<'s> {
        let mut mounts = Mounts::new();
        let mut seen = BTreeSet::from([member.name]);
        let mut queue = vec![(member.revision, false)];
        while let Some((revision, is_read_only)) = queue.pop() {
            for MountSpec { source, target, read_only } in &revision.spec.volumes {
                if let Some(store) = self.store_of(revision, source) {
                    let mount = Mount { store, is_writable: !read_only && !is_read_only };
                    mounts.entry(target.trim_end_matches('/')).or_insert(mount);
                }
            }
            for VolumesFrom { source, container, read_only } in &revision.spec.volumes_from {
                if let Some(other) = self.member(source)
                    && !container
                    && seen.insert(other.name)
                {
                    queue.push((other.revision, is_read_only || *read_only));
                }
            }
        }
        mounts
    }

    fn store_of(&self, revision: &Revision, source: &MountSource) -> Option<Store> {
        // Without `..`, so that a new key must be judged here.
        match source {
            MountSource::Volume { name: None, subpath: _, nocopy: _, labels: _ } => Some(Store::Anonymous),
            MountSource::Volume { name: Some(key), subpath, nocopy: _, labels: _ } => {
                let volume = self.volume(revision.volumes.get(key)?).filter(|volume| !volume.removing)?;
                if volume.driver_opts.get("type").is_some_and(|kind| kind == "tmpfs") {
                    return None;
                }
                match (VolumeSpec::bound_folder(&volume.driver_opts), subpath) {
                    (Some(folder), None) => host_path(folder),
                    _ => Some(Store::Volume { name: volume.name.clone(), subpath: subpath.clone() }),
                }
            }
            MountSource::Bind { path, create_host_path: _, propagation: _, recursive: _, selinux: _ } => {
                host_path(path)
            }
            MountSource::Tmpfs { size: _, mode: _ }
            | MountSource::Image { image: _, subpath: _ }
            | MountSource::Other { kind: _, source: _ } => None,
        }
    }

    /// The mounts that a service has written to, with the anonymous volumes that only its image declares.
    fn written_mounts(&self, member: &Member<'s>) -> Mounts<'s> {
        let mut replicas = self.state.service_tasks(self.stack, member.name).filter(|task| !task.one_off).peekable();
        let first = replicas.peek().copied();
        let mut mounts = self.mounts(member);
        if first.is_some() && !replicas.any(|task: &Task| task.was_started()) {
            // Earlier tasks may have written, as when a replica waits for the node that has its data.
            let earlier = self.mounts_when_ready(member);
            mounts.retain(|path, mount| mount.is_writable && shows(&earlier, path, &mount.store));
            return mounts;
        }
        let mut declared = Vec::from_iter(first.iter().flat_map(|task| &task.status.anonymous_volumes));
        if member.presence == Presence::Down {
            let left = self.state.anonymous_volumes(self.stack).map(|(.., volume)| volume);
            let left = Vec::from_iter(left.filter(|it| it.service == member.name && !it.removing).map(|it| &it.path));
            mounts.retain(|_, mount| mount.store != Store::Anonymous);
            declared = left;
        }
        for path in declared {
            mounts.entry(path.trim_end_matches('/')).or_insert(Mount { store: Store::Anonymous, is_writable: true });
        }
        mounts.retain(|_, mount| mount.is_writable);
        mounts
    }

    /// The mounts that a service had in the last ready release.
    fn mounts_when_ready(&self, member: &Member<'s>) -> Mounts<'s> {
        let releases = self.state.releases.get(self.stack).filter(|it| !it.is_reset);
        let ready = releases.and_then(|it| it.kept.iter().rfind(|release| release.is_ready()));
        let Some(version) = ready.and_then(|it| it.services.get(member.name)) else { return Mounts::new() };
        self.mounts(&Member { revision: self.state.revision(version.revision), ..*member })
    }

    /// The volumes and paths of the host that a service can write to.
    pub(super) fn written_stores(&self, member: &Member<'s>) -> impl Iterator<Item = Store> + use<'s> {
        let written = self.mounts(member).into_values().filter(|mount| mount.is_writable);
        written.map(|mount| mount.store).filter(|store| *store != Store::Anonymous)
    }

    /// The data that other stacks write to, or have written to before their `down`. Copies and their original have a guard of their own.
    fn stores_of_others(&self) -> Vec<(Store, &'s str)> {
        let state = self.state;
        let copy = self.settings.and_then(|it| it.copy.as_ref());
        let original = copy.map_or(self.stack, |copy| &copy.original);
        let down = state.releases.iter().filter(|(name, it)| !it.is_reset && !state.stacks.contains_key(*name));
        let mut stores = Vec::new();
        for name in state.stacks.keys().chain(down.map(|(name, _)| name)) {
            if name == self.stack || state.original_of(name) == original {
                continue;
            }
            let other = Situation::present(state, name);
            for member in other.members() {
                stores.extend(other.written_stores(member).map(|store| (store, name.as_str())));
            }
        }
        stores
    }

    /// The volumes that all replicas of a service of Swarm write to.
    fn shared_by_replicas(&self, member: &Member<'s>) -> Vec<Consequence> {
        let spec = &member.revision.spec;
        let is_of_swarm = spec.labels.contains_key(swarm::LABEL);
        if !is_of_swarm || member.replicas < 2 || spec.deploy.mode.is_global() || !self.state.has_several_nodes() {
            return Vec::new();
        }
        let local =
            member.revision.written_volumes().filter(|name| self.volume(name).is_some_and(|it| it.has_own_files()));
        local
            .map(|name| Consequence::SharedByReplicas { service: member.name.to_owned(), volume: name.clone() })
            .collect()
    }
}

fn host_path(path: &str) -> Option<Store> {
    if is_system_path(path) { None } else { Some(Store::Path(path.to_owned())) }
}

/// Whether a write to one can change the other.
fn overlap(one: &Store, other: &Store) -> bool {
    match (one, other) {
        (Store::Volume { name: one, subpath: a }, Store::Volume { name: other, subpath: b }) => {
            one == other && a.as_ref().zip(b.as_ref()).is_none_or(|(a, b)| paths_overlap(a, b))
        }
        (Store::Path(one), Store::Path(other)) => paths_overlap(one, other),
        _ => false,
    }
}

/// Whether a path of the container shows this data: by a mount of its own, or as a part of the folder that is mounted above it.
fn shows(mounts: &Mounts<'_>, path: &str, store: &Store) -> bool {
    let nearest = mounts.iter().rfind(|(target, _)| Path::new(path).starts_with(target));
    match (nearest, store) {
        (Some((target, mount)), _) if *target == path => mount.store == *store,
        (Some((target, Mount { store: Store::Path(above), .. })), Store::Path(folder)) => {
            Path::new(path).strip_prefix(target).is_ok_and(|rest| Path::new(above).join(rest) == Path::new(folder))
        }
        _ => false,
    }
}

pub(super) fn compare<'s>(
    (before, old): (&Situation<'s>, Option<&Member<'s>>),
    (after, new): (&Situation<'s>, &Member<'s>),
    found: &mut Vec<Consequence>,
) {
    if let Some(old) = old {
        compare_mounts(&before.written_mounts(old), &before.mounts(old), &after.mounts(new), new.name, found);
        compare_secrets(after, old, new, found);
    }
    let known = old.map(|old| before.shared_by_replicas(old)).unwrap_or_default();
    found.extend(after.shared_by_replicas(new).into_iter().filter(|it| !known.contains(it)));
}

/// `of_file`: the former mounts without the anonymous volumes that only the image declares.
fn compare_mounts(
    written: &Mounts<'_>,
    of_file: &Mounts<'_>,
    mounts: &Mounts<'_>,
    service: &str,
    found: &mut Vec<Consequence>,
) {
    for (path, Mount { store, .. }) in written {
        if shows(mounts, path, store) {
            continue;
        }
        let service = service.to_owned();
        let own = mounts.get(path);
        let path = (*path).to_owned();
        if let Some(Mount { store: after, .. }) = own {
            found.push(Consequence::OtherData { service, path, before: store.clone(), after: after.clone() });
        } else if *store != Store::Anonymous {
            let moved_to = mounts.iter().find(|(_, it)| it.store == *store).map(|(path, _)| (*path).to_owned());
            found.push(Consequence::LostMount { service, path, store: store.clone(), moved_to });
        } else if of_file.contains_key(path.as_str()) {
            found.push(Consequence::LostMount { service, path, store: Store::Anonymous, moved_to: None });
        }
    }
}

fn compare_secrets(after: &Situation<'_>, old: &Member<'_>, new: &Member<'_>, found: &mut Vec<Consequence>) {
    for file in new.revision.all_files().filter(|file| file.secret) {
        let had_other =
            old.revision.all_files().any(|it| it.secret && it.name == file.name && it.digest != file.digest);
        let is_newest = file.external && after.state.secrets.get(&file.name).is_some_and(|it| it.digest == file.digest);
        let service = new.name.to_owned();
        let former = Consequence::FormerSecret { service, secret: file.name.clone(), digest: file.digest.clone() };
        if had_other && !is_newest && !found.contains(&former) {
            found.push(former);
        }
    }
}

/// Finds the data that a stack begins to share with another one.
pub(super) fn find_shared<'s>(
    before: &Situation<'s>,
    after: &Situation<'s>,
    pairs: &[(Option<&Member<'s>>, &Member<'s>)],
    found: &mut Vec<Consequence>,
) {
    let mut new_stores = BTreeMap::new();
    for (old, new) in pairs {
        let own = Vec::from_iter(old.iter().flat_map(|old| before.written_stores(old)));
        for store in after.written_stores(new).filter(|store| !own.contains(store)) {
            new_stores.entry(store).or_insert(new.name);
        }
    }
    if new_stores.is_empty() {
        return;
    }
    for member in before.members() {
        for store in before.written_stores(member) {
            new_stores.remove(&store);
        }
    }
    let others = after.stores_of_others();
    for (store, service) in new_stores {
        if let Some((_, stack)) = others.iter().find(|(other, _)| overlap(&store, other)) {
            found.push(Consequence::SharedData {
                service: service.to_owned(),
                store,
                other_stack: (*stack).to_owned(),
            });
        }
    }
}

/// Finds the services that go without a successor, and leave data that no other service writes to.
pub(super) fn find_removed<'s>(before: &Situation<'s>, after: &Situation<'s>, found: &mut Vec<Consequence>) {
    let mut removed =
        before.members().filter(|it| it.presence == Presence::Deployed && after.member(it.name).is_none()).peekable();
    if removed.peek().is_none() {
        return;
    }
    let used = BTreeSet::from_iter(after.members().flat_map(|member| after.written_stores(member)));
    for member in removed {
        if let Some(store) = before.written_stores(member).find(|store| !used.contains(store)) {
            found.push(Consequence::RemovedService { service: member.name.to_owned(), store });
        }
    }
}

pub(super) fn still_has<'s>(situation: &Situation<'s>, member: &Member<'s>, consequence: &Consequence) -> bool {
    match consequence {
        Consequence::OtherData { path, after, .. } => shows(&situation.mounts(member), path, after),
        Consequence::LostMount { path, store, .. } => !shows(&situation.mounts(member), path, store),
        Consequence::SharedData { store, .. } => {
            situation.written_stores(member).any(|own| own == *store)
                && situation.stores_of_others().iter().any(|(other, _)| overlap(store, other))
        }
        Consequence::LeftVolume { slot, node, .. } => {
            let mut tasks = situation.state.slot_tasks(situation.stack, member.name, *slot);
            tasks.rfind(|task| task.is_replica()).is_some_and(|task| task.node.as_ref() != Some(node))
        }
        Consequence::FormerSecret { secret, digest, .. } => {
            member.revision.all_files().any(|file| file.name == *secret && file.digest == *digest)
        }
        _ => situation.shared_by_replicas(member).contains(consequence),
    }
}
