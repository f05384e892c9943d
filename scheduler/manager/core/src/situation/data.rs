//! Which data each mount of a service shows, who else writes to it, and which contents its secrets have.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use orch_spec::model::{MountSource, MountSpec, UpdateOrder, VolumeSpec, VolumesFrom, step};
use orch_spec::swarm;

use super::view::{Member, ServicePresence, Situation};
use super::{ChangedService, share_image};
use crate::consequence::{Consequence, Store};
use crate::state::{Folder, Revision, ServiceRef, Task, is_system_path, paths_overlap};

#[derive(Clone)]
struct Mount {
    store: Store,
    is_writable: bool,
}

/// By the path in the container.
type Mounts<'s> = BTreeMap<&'s str, Mount>;

/// Data that a stack writes to.
struct WrittenStore<'s> {
    stack: &'s str,
    /// Of the service that writes to it.
    revision: &'s Revision,
    store: Store,
}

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
        // The mounts of a `pre_start` step have no data that the service could miss.
        mounts.retain(|path, mount| self.is_data(&mount.store) && step::split(path).is_none());

        if first.is_some() && !replicas.any(|task: &Task| task.was_started()) {
            // Earlier tasks may have written, as when a replica waits for the node that has its data.
            let earlier = self.mounts_when_ready(member);
            mounts.retain(|path, mount| mount.is_writable && shows(&earlier, path, &mount.store));
            return mounts;
        }

        let declared: Vec<_> = if member.presence == ServicePresence::Down {
            // Only those anonymous volumes count that `down` has left.
            mounts.retain(|_, mount| mount.store != Store::Anonymous);
            let left = self.state.anonymous_volumes(self.stack).map(|(.., volume)| volume);
            left.filter(|volume| volume.service == member.name && !volume.removing).map(|volume| &volume.path).collect()
        } else {
            first.iter().flat_map(|task| &task.status.anonymous_volumes).collect()
        };
        for path in declared {
            mounts.entry(path.trim_end_matches('/')).or_insert(Mount { store: Store::Anonymous, is_writable: true });
        }

        mounts.retain(|_, mount| mount.is_writable || self.has_written_to(member, &mount.store));
        mounts
    }

    /// The stores that may be or become data of a service, by their paths in its containers.
    pub(super) fn writable_stores(&self, member: &Member<'s>) -> BTreeMap<&'s str, Store> {
        let mut mounts = self.mounts(member);
        mounts.retain(|path, mount| {
            let may_become_data =
                matches!(&mount.store, Store::Path(folder) if !self.state.is_never_data(self.stack, folder));
            mount.is_writable && may_become_data && step::split(path).is_none()
        });
        mounts.extend(self.written_mounts(member));
        mounts.into_iter().map(|(path, mount)| (path, mount.store)).collect()
    }

    /// Whether a store has data: a container has written to it, and it is neither the project's folder nor marked `x-snapshot: false`.
    pub(super) fn is_data(&self, store: &Store) -> bool {
        match store {
            Store::Path(path) => self.state.is_data_folder(self.stack, path),
            Store::Volume { name, .. } => self.settings.is_none_or(|settings| !settings.excluded.contains(name)),
            Store::Anonymous => true,
        }
    }

    /// Whether a service has written to data that it only reads now, in a release that the stack still has.
    fn has_written_to(&self, member: &Member<'s>, store: &Store) -> bool {
        let releases = self.state.releases.get(self.stack).into_iter().flat_map(|releases| &releases.kept);
        let versions =
            releases.filter(|release| release.is_ready()).filter_map(|release| release.services.get(member.name));
        let mut revisions = versions.map(|version| self.state.revision(version.revision));
        revisions.any(|revision| {
            let mut written = revision.spec.volumes.iter().filter(|mount| !mount.read_only);
            written.any(|mount| self.store_of(revision, &mount.source).as_ref() == Some(store))
        })
    }

    /// Whether a store of this stack is a folder that `stack` has under another path.
    fn is_same_folder(&self, own: &Store, stack: &str, other: &Store) -> bool {
        let (Store::Path(own), Store::Path(other)) = (own, other) else { return false };
        let folders = self.state.folder(self.stack, own).zip(self.state.folder(stack, other));
        folders.is_some_and(|(own, other)| own.is_same_as(other))
    }

    /// Whether a write to a store of this stack can change one of another stack.
    fn is_shared(&self, own: &Store, other: &WrittenStore<'_>) -> bool {
        overlap(own, &other.store) || self.is_same_folder(own, other.stack, &other.store)
    }

    /// Whether a service would share a store with a service of another stack that counts on having it alone. Different programs may share
    /// a folder, as a downloader and a media server do.
    fn is_contested(&self, member: &Member<'_>, own: &Store, other: &WrittenStore<'_>) -> bool {
        let Store::Path(path) = &other.store else { return self.is_shared(own, other) };
        let is_same_build = member.revision.spec.build.is_some() && other.revision.spec.build.is_some();
        self.is_shared(own, other)
            && (is_same_build || share_image(member.revision, other.revision))
            && (!self.state.is_code_folder(other.stack, path) || self.has_newer_writes(own, other.stack, path))
    }

    /// Whether the findings of this stack show writes to a folder that those of `stack` do not yet.
    fn has_newer_writes(&self, own: &Store, stack: &str, path: &str) -> bool {
        let Store::Path(own) = own else { return false };
        self.state.folder(self.stack, own).is_some_and(Folder::is_written) && !self.state.is_never_data(stack, path)
    }

    /// The data that the old and the new container of a service write to at the same time in an update.
    fn written_twice(&self, member: &Member<'s>) -> Vec<Consequence> {
        let update = member.revision.spec.deploy.update_config.as_ref();
        if member.replicas != 1 || update.is_none_or(|update| update.order != Some(UpdateOrder::StartFirst)) {
            return Vec::new();
        }

        let stores = self.written_stores(member).filter(|store| self.is_data(store));
        stores.map(|store| Consequence::TwoWriters { service: member.name.to_owned(), store }).collect()
    }

    /// Another stack that writes to a volume or into a folder, or whose snapshots include a part of it. That stack may be down.
    /// A stack that only mounts a folder above it, as a file manager does, does not count.
    pub(crate) fn other_writer(&self, own: &Store) -> Option<&'s str> {
        let others = self.stores_of(|name| name != self.stack);
        others.iter().find(|other| self.reaches_into(own, other)).map(|other| other.stack)
    }

    fn reaches_into(&self, own: &Store, other: &WrittenStore<'_>) -> bool {
        let (Store::Path(folder), Store::Path(path)) = (own, &other.store) else { return overlap(own, &other.store) };

        let policy = self.state.settings_of(other.stack).and_then(|settings| settings.policy);
        Path::new(path).starts_with(folder)
            || self.is_same_folder(own, other.stack, &other.store)
            || policy.is_some_and(|policy| policy.include.values().any(|included| paths_overlap(included, folder)))
    }

    /// The mounts that a service had in the last ready release.
    fn mounts_when_ready(&self, member: &Member<'s>) -> Mounts<'s> {
        let releases = self.state.releases.get(self.stack).filter(|releases| !releases.is_reset);
        let ready = releases.and_then(|releases| releases.kept.iter().rfind(|release| release.is_ready()));
        let Some(version) = ready.and_then(|release| release.services.get(member.name)) else { return Mounts::new() };
        self.mounts(&Member { revision: self.state.revision(version.revision), ..*member })
    }

    /// The volumes and paths of the host that a service can write to.
    pub(super) fn written_stores(&self, member: &Member<'s>) -> impl Iterator<Item = Store> + use<'s> {
        let written = self.mounts(member).into_values().filter(|mount| mount.is_writable);
        written.map(|mount| mount.store).filter(|store| *store != Store::Anonymous)
    }

    /// The data that other stacks write to, or have written to before their `down`. Copies and their original have a check of their own.
    fn stores_of_others(&self) -> Vec<WrittenStore<'s>> {
        let state = self.state;
        let copy = self.settings.and_then(|settings| settings.copy.as_ref());
        let original = copy.map_or(self.stack, |copy| &copy.original);
        self.stores_of(|name| name != self.stack && state.original_of(name) != original)
    }

    fn stores_of(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<WrittenStore<'s>> {
        let state = self.state;
        let down =
            state.releases.iter().filter(|(name, releases)| !releases.is_reset && !state.stacks.contains_key(*name));
        let mut stores = Vec::new();
        for name in state.stacks.keys().chain(down.map(|(name, _)| name)).filter(|name| is_wanted(name)) {
            let other = Situation::present(state, name);
            for member in other.members() {
                let revision = member.revision;
                stores.extend(other.written_stores(member).map(|store| WrittenStore { stack: name, revision, store }));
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
        let local = member
            .revision
            .written_volumes()
            .filter(|name| self.volume(name).is_some_and(|volume| volume.has_own_files()));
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
    before: &Situation<'s>,
    after: &Situation<'s>,
    changed: ChangedService<'_, 's>,
    found: &mut Vec<Consequence>,
) {
    let ChangedService { old, new } = changed;
    let mounts = after.mounts(new);
    let old_mounts = old.map(|old| before.mounts(old)).unwrap_or_default();

    if let Some(old) = old {
        let written = before.written_mounts(old);
        let change = MountChange { service: new.name, written: &written, of_file: &old_mounts, mounts: &mounts };
        compare_mounts(after, change, found);
        find_covered(change, found);
        find_covered_by_memory(&written, old, new, found);
        if old.name != new.name {
            for (path, _) in written.iter().filter(|(_, mount)| mount.store == Store::Anonymous) {
                found.push(Consequence::RenamedVolume {
                    service: new.name.to_owned(),
                    former: old.name.to_owned(),
                    path: (*path).to_owned(),
                });
            }
        }
        if old.replicas == 1 && before.written_twice(old).is_empty() {
            found.extend(after.written_twice(new));
        }
        compare_nodes(after, new, found);
        compare_secrets(after, old, new, found);
    }

    for (path, mount) in mounts.iter().filter(|(_, mount)| mount.is_writable) {
        if let Store::Path(folder) = &mount.store
            && !old_mounts.get(path).is_some_and(|old| old.is_writable)
        {
            found.push(Consequence::WritablePath { service: new.name.to_owned(), folder: folder.clone() });
        }
    }

    let known = old.map(|old| before.shared_by_replicas(old)).unwrap_or_default();
    found.extend(after.shared_by_replicas(new).into_iter().filter(|shared| !known.contains(shared)));
}

/// The mounts of a service before and after a plan.
#[derive(Clone, Copy)]
struct MountChange<'a> {
    service: &'a str,
    /// The old mounts that it has written to.
    written: &'a Mounts<'a>,
    /// All old mounts, without the anonymous volumes that only the image declares.
    of_file: &'a Mounts<'a>,
    /// The new mounts.
    mounts: &'a Mounts<'a>,
}

/// Finds the paths that no longer show the data which the service has written there.
fn compare_mounts(situation: &Situation<'_>, change: MountChange<'_>, found: &mut Vec<Consequence>) {
    let MountChange { service, written, of_file, mounts } = change;
    for (path, Mount { store, .. }) in written {
        if shows(mounts, path, store) {
            continue;
        }

        let service = service.to_owned();
        let before = store.clone();
        let after = mounts.get(path).map(|mount| mount.store.clone());
        let moved_to = mounts.iter().find(|(_, mount)| mount.store == *store).map(|(path, _)| (*path).to_owned());
        let is_of_file = of_file.contains_key(path);
        let path = (*path).to_owned();
        found.push(match after {
            Some(after) if situation.is_same_folder(store, situation.stack, &after) => continue,
            Some(after) => Consequence::OtherData { service, path, before, after },
            None if *store == Store::Anonymous && !is_of_file => continue,
            None if *store == Store::Anonymous => {
                Consequence::LostMount { service, path, store: before, moved_to: None }
            }
            None => Consequence::LostMount { service, path, store: before, moved_to },
        });
    }
}

/// Finds the new writable mounts that hide a part of the data which is mounted above them.
fn find_covered(change: MountChange<'_>, found: &mut Vec<Consequence>) {
    let MountChange { service, written, of_file, mounts } = change;
    for (path, mount) in mounts {
        let is_new = !of_file.contains_key(path) && !written.contains_key(path);
        if !is_new || !mount.is_writable || step::split(path).is_some() {
            continue;
        }

        let Some((top, above)) = written.iter().rfind(|(top, _)| Path::new(path).starts_with(top)) else { continue };
        // The change of the mount above says all.
        let stays = above.store == Store::Anonymous || shows(mounts, top, &above.store);
        if stays && !shows(written, path, &mount.store) {
            found.push(Consequence::OtherData {
                service: service.to_owned(),
                path: (*path).to_owned(),
                before: above.store.clone(),
                after: mount.store.clone(),
            });
        }
    }
}

/// The paths at which a service mounts a tmpfs.
fn memory_paths<'s>(member: &Member<'s>) -> impl Iterator<Item = &'s str> {
    let spec = &member.revision.spec;
    let mounts = spec
        .volumes
        .iter()
        .filter(|mount| matches!(mount.source, MountSource::Tmpfs { .. }))
        .map(|mount| &mount.target);
    mounts.chain(spec.tmpfs.iter().map(|mount| &mount.target)).map(|path| path.trim_end_matches('/'))
}

/// The same for a new tmpfs.
fn find_covered_by_memory(written: &Mounts<'_>, old: &Member<'_>, new: &Member<'_>, found: &mut Vec<Consequence>) {
    for path in memory_paths(new) {
        if written.contains_key(path) || memory_paths(old).any(|had| had == path) {
            continue;
        }

        if let Some((_, above)) = written.iter().rfind(|(top, _)| Path::new(path).starts_with(top)) {
            let service = new.name.to_owned();
            found.push(Consequence::CoveredByMemory { service, path: path.to_owned(), store: above.store.clone() });
        }
    }
}

/// Finds the folders whose nodes the new placement of a service excludes, while another node has files at their paths.
fn compare_nodes(after: &Situation<'_>, new: &Member<'_>, found: &mut Vec<Consequence>) {
    let state = after.state;
    for mounted in state.mounted_folders(after.stack, new.name, new.revision) {
        if let Some(nodes) = &mounted.nodes
            && mounted.is_written
            && !mounted.is_included
        {
            found.extend(state.change_of_node(ServiceRef { stack: after.stack, name: new.name }, &mounted.path, nodes));
        }
    }
}

/// A secret is the same one by its name, or by its path in the container: users of Swarm give each content a name of its own.
fn compare_secrets(after: &Situation<'_>, old: &Member<'_>, new: &Member<'_>, found: &mut Vec<Consequence>) {
    for file in new.revision.all_files().filter(|file| file.secret) {
        let is_newest =
            file.external && after.state.secrets.get(&file.name).is_some_and(|secret| secret.digest == file.digest);
        let mut other_contents = old.revision.all_files().filter(|had| had.secret && had.digest != file.digest);
        let replaces_content = other_contents.any(|had| {
            if had.name == file.name { !is_newest } else { !had.target.is_empty() && had.target == file.target }
        });
        if !replaces_content {
            continue;
        }

        let service = new.name.to_owned();
        let consequence = Consequence::FormerSecret { service, secret: file.name.clone(), digest: file.digest.clone() };
        if !found.contains(&consequence) {
            found.push(consequence);
        }
    }
}

/// What a mistake has become, if a plan changes its path again, and not back. The data that a person has last confirmed is still missing.
pub(crate) fn continued_mistake(after: &Situation<'_>, mistake: &Consequence) -> Option<Consequence> {
    let Consequence::OtherData { service, path, before: confirmed, after: mistaken } = mistake else { return None };
    let mounts = after.mounts(after.member(service)?);
    if shows(&mounts, path, confirmed) || shows(&mounts, path, mistaken) {
        return None;
    }

    let (service, path, before) = (service.clone(), path.clone(), confirmed.clone());
    match mounts.get(path.as_str()) {
        Some(mount) => Some(Consequence::OtherData { service, path, before, after: mount.store.clone() }),
        // The mistake was a mount that has covered a part of the data.
        None if mounts.values().any(|mount| mount.store == before) => None,
        None => Some(Consequence::LostMount { service, path, store: before, moved_to: None }),
    }
}

/// Finds the data that a stack begins to share with another one.
pub(super) fn find_shared<'s>(
    before: &Situation<'s>,
    after: &Situation<'s>,
    changed: &[ChangedService<'_, 's>],
    found: &mut Vec<Consequence>,
) {
    let mut new_stores = BTreeMap::new();
    for ChangedService { old, new } in changed {
        let had: Vec<_> = old.iter().flat_map(|old| before.written_stores(old)).collect();
        for store in after.written_stores(new).filter(|store| !had.contains(store)) {
            new_stores.entry(store).or_insert(*new);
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
    for (store, member) in new_stores {
        let contested = others.iter().find(|other| after.is_contested(member, &store, other));
        if let Some(WrittenStore { stack, store: other, .. }) = contested {
            let is_running = after.state.stacks.contains_key(*stack);
            let is_same =
                matches!(store, Store::Path(_)) && *other == store || after.is_same_folder(&store, stack, other);
            let is_its_own = is_running && is_same;
            found.push(Consequence::SharedData {
                service: member.name.to_owned(),
                store,
                other_stack: (*stack).to_owned(),
                is_its_own,
            });
        }
    }
}

/// Finds the services that go without a successor, and leave data that no other service writes to.
pub(super) fn find_removed<'s>(before: &Situation<'s>, after: &Situation<'s>, found: &mut Vec<Consequence>) {
    let mut removed = before
        .members()
        .filter(|old| old.presence == ServicePresence::Deployed && after.member(old.name).is_none())
        .peekable();
    if removed.peek().is_none() {
        return;
    }

    let used: BTreeSet<_> = after.members().flat_map(|member| after.written_stores(member)).collect();
    for member in removed {
        if let Some(store) = before.written_stores(member).find(|store| !used.contains(store) && before.is_data(store))
        {
            found.push(Consequence::RemovedService { service: member.name.to_owned(), store });
        }
    }
}

pub(super) fn still_has<'s>(situation: &Situation<'s>, member: &Member<'s>, consequence: &Consequence) -> bool {
    match consequence {
        Consequence::OtherData { path, after, .. } => shows(&situation.mounts(member), path, after),
        Consequence::LostMount { path, store, .. } => !shows(&situation.mounts(member), path, store),
        Consequence::CoveredByMemory { path, .. } => memory_paths(member).any(|memory| memory == path),
        Consequence::TwoWriters { .. } => situation.written_twice(member).contains(consequence),
        Consequence::MovedImageVolume { path, .. } => {
            let mut replicas = situation.state.service_tasks(situation.stack, member.name).filter(|it| it.is_replica());
            !replicas.any(|task| task.status.anonymous_volumes.contains(path))
        }
        Consequence::LeftFolder { node, .. } => {
            let mut tasks = situation.state.service_tasks(situation.stack, member.name);
            !tasks.any(|task| task.is_replica() && task.node.as_ref() == Some(node))
        }
        Consequence::GoneFolder { folder, .. } => {
            // A service that waits for its folder says so itself.
            let waits = situation.state.folder(situation.stack, folder).is_some_and(Folder::is_awaited)
                && situation.state.is_between_runs(situation.stack, member.name);
            !waits && situation.written_stores(member).any(|store| store == Store::Path(folder.clone()))
        }
        Consequence::WritablePath { folder, .. } => {
            situation.written_stores(member).any(|store| store == Store::Path(folder.clone()))
        }
        Consequence::OtherNode { folder, node, .. } => {
            let record =
                situation.state.folder(situation.stack, folder).and_then(|folder| folder.writers.get(member.name));
            record.is_some_and(|writer| writer.target.is_some() && !writer.nodes.contains(node))
        }
        Consequence::SharedData { store, .. } => {
            situation.written_stores(member).any(|written| written == *store)
                && situation.stores_of_others().iter().any(|other| situation.is_shared(store, other))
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
