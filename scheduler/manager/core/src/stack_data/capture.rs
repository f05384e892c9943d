//! Reads a stack from the state, which keeps no stack file: its specification, and where its volumes are.

mod legacy;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use orch_spec::id::NodeId;
use orch_spec::model::{Data, FileObjectSpec, IpamSpec, NetworkSpec, StackSpec, VolumeSpec};
use orch_spec::snapshot::Cause;
use orch_spec::task::anonymous_volume;
use orch_spec::{replicate, snapshot, swarm};
use orch_stamp::Claim;

use crate::error::{DataFault, Refusal};
use crate::state::{
    Network, NodeState, Release, Releases, Revision, SkipReason, SnapshotContent, SnapshotPart, Stack, State, Task,
    Volume,
};
use crate::task::dependency::namespace_services;
use crate::task::prospect::Prospect;
use crate::volume::home::lineage;

impl Task {
    /// The name of its anonymous volume at a path.
    pub(crate) fn anonymous_volume(&self, path: &str) -> String {
        let owner = self.anonymous_volumes_owner();
        anonymous_volume(owner, &self.stack, &self.service, self.slot, path)
    }
}

impl Volume {
    /// The nodes that have its data.
    pub(crate) fn places(&self) -> impl Iterator<Item = &NodeId> {
        let unpinned = if self.pinned.is_none() { Some(&self.nodes) } else { None };
        self.pinned.iter().chain(unpinned.into_iter().flatten())
    }
}

impl Stack {
    /// Why snapshots leave out a volume; `None` = they have it.
    pub(crate) fn skips(&self, volume: &Volume) -> Option<SkipReason> {
        if self.data.excluded.contains(&volume.name) {
            Some(SkipReason::Excluded)
        } else if !volume.has_own_files() {
            Some(SkipReason::FileSystem)
        } else {
            None
        }
    }
}

fn network_spec(state: &State, stack: &Stack, network: &Network) -> NetworkSpec {
    let name = network.name.0.clone();
    let mut definition = network.planned().definition.clone();
    if state.is_deployed_for(network, &stack.name) {
        // In a copy, it would name the original.
        definition.labels.remove(swarm::NAMESPACE);
    } else if network.stack != stack.name {
        return NetworkSpec { name, external: true, ..NetworkSpec::default() };
    }
    NetworkSpec {
        name,
        driver: Some(definition.driver),
        driver_opts: definition.driver_opts,
        ipam: IpamSpec { config: definition.pools, ..IpamSpec::default() },
        internal: definition.internal,
        enable_ipv4: Some(definition.enable_ipv4),
        enable_ipv6: Some(definition.enable_ipv6),
        labels: definition.labels,
        ..NetworkSpec::default()
    }
}

fn volume_spec(stack: &Stack, volume: &Volume) -> VolumeSpec {
    let excluded =
        stack.data.excluded.contains(&volume.name).then(|| (snapshot::VOLUME_KEY.to_owned(), Data::Bool(false)));
    let replicated = volume.replication.map(|replication| (replicate::KEY.to_owned(), replication.to_data()));
    VolumeSpec {
        name: volume.name.clone(),
        driver: Some(volume.driver.clone()),
        driver_opts: volume.driver_opts.clone(),
        external: volume.stack != stack.name,
        labels: volume.labels.clone(),
        extensions: excluded.into_iter().chain(replicated).collect(),
    }
}

/// Adds the secrets and configs of a service to the specification of its stack, with their contents.
fn add_file_objects(spec: &mut StackSpec, stack: &Stack, revision: &Revision) {
    // One file per grant, secrets first.
    let grants = revision.spec.secrets.iter().chain(&revision.spec.configs);
    let granted = grants.map(|grant| &grant.source).zip(&revision.files);

    for (key, file) in granted.chain(&revision.unmounted_secrets) {
        let origin = if file.secret && !file.external { stack.data.secret_origins.get(key) } else { None };
        let object = FileObjectSpec {
            name: file.name.clone(),
            external: file.external,
            content: Some((*file.content).clone()),
            origin: origin.cloned().unwrap_or_default(),
            ..FileObjectSpec::default()
        };

        let objects = if file.secret { &mut spec.secrets } else { &mut spec.configs };
        objects.insert(key.clone(), object);
    }
}

fn has_folder(parts: &[SnapshotPart], folder: Option<String>) -> bool {
    folder.is_some_and(|folder| parts.iter().any(|part| part.name == folder))
}

impl State {
    /// The services of a stack that its file has, or had: orphans first, so that the keys of the others count.
    pub(crate) fn file_services<'s>(
        &'s self,
        stack: &'s Stack,
    ) -> impl Iterator<Item = (&'s String, &'s crate::Service, &'s Revision)> {
        let mut services: Vec<_> =
            stack.services.iter().filter(|(name, service)| service.job(name).is_none()).collect();
        services.sort_by_key(|(_, service)| !service.orphan);
        services.into_iter().map(|(name, service)| (name, service, &**self.revision(service.revision)))
    }

    /// By key, the named volumes that a stack mounts, and its others: those of `run`, of profiles that are off, and of former services.
    fn volumes_of<'s>(&'s self, stack: &'s Stack) -> BTreeMap<&'s String, &'s Volume> {
        let mounted = self.file_services(stack).flat_map(|(_, _, revision)| &revision.volumes);
        let mut volumes: BTreeMap<_, _> =
            mounted.filter_map(|(key, name)| Some((key, self.volumes.get(name)?))).collect();
        let names: BTreeSet<&String> = volumes.values().map(|volume| &volume.name).collect();

        for volume in self.volumes.values() {
            if volume.stack != stack.name || volume.removing || names.contains(&volume.name) {
                continue;
            }

            let key = if volumes.contains_key(&volume.key) { &volume.name } else { &volume.key };
            volumes.entry(key).or_insert(volume);
        }
        volumes
    }

    /// Whether a snapshot goes without the files on a node: they cannot be read, and no service needs them.
    fn is_out_of_reach(&self, stack: &Stack, volume: &Volume, node: &NodeId) -> bool {
        if self.node_state(node) != NodeState::Down && self.volume_problem(volume).is_none() {
            return false;
        }

        let is_needed = if volume.pinned.is_some() {
            self.file_services(stack).any(|(.., revision)| revision.volumes.values().any(|name| *name == volume.name))
        } else {
            let mut users = volume.users.iter().filter_map(|id| self.tasks.get(id));
            users.any(|task| task.is_replica() && task.node.as_ref() == Some(node))
        };
        !is_needed
    }

    /// Whether a service shares the namespaces or volumes of one that was removed. No restore could create its containers.
    fn has_lost_its_source(&self, stack: &Stack, revision: &Revision) -> bool {
        if legacy::keeps_services_without_source(self) {
            return false;
        }

        let mut unseen = vec![revision];
        let mut seen = BTreeSet::new();
        while let Some(Revision { spec, .. }) = unseen.pop() {
            let volume_sources =
                spec.volumes_from.iter().filter(|from| !from.container).map(|from| from.source.as_str());
            for source in namespace_services(spec).chain(volume_sources).filter(|source| seen.insert(*source)) {
                let Some(service) = stack.services.get(source) else { return true };
                unseen.push(self.revision(service.revision));
            }
        }
        false
    }

    /// Whether a job has completed, and snapshots have all that it mounts for writing.
    fn is_completed_job(&self, stack: &Stack, name: &str, service: &crate::Service) -> bool {
        let revision = self.revision(service.revision);
        if legacy::ignores_completed_jobs(self) || !revision.spec.deploy.mode.is_job() {
            return false;
        }

        let mut replicas = self.service_tasks(&stack.name, name).filter(|task| task.is_replica()).peekable();
        let has_completed = replicas.peek().is_some()
            && replicas
                .all(|task| task.revision == service.revision && self.prospect(task) == Prospect::Finished(Some(0)));
        if !has_completed {
            return false;
        }

        let mut volumes = revision.volumes.values().filter_map(|name| self.volumes.get(name));
        volumes.all(|volume| stack.skips(volume).is_none() || self.folder_of(stack, volume).is_some())
            && super::writable_binds(&revision.spec).all(|path| self.folder_with(stack, path).is_some())
    }

    /// The networks of a service, by key. A release remembers those that `down` has removed.
    fn networks_of_service<'s>(
        &'s self,
        stack: &'s Stack,
        revision: &'s Revision,
    ) -> impl Iterator<Item = (String, NetworkSpec)> {
        let joins_networks = revision.spec.network_mode == orch_spec::model::NetworkMode::Stack;
        let joined = joins_networks.then_some(&revision.networks).into_iter().flatten();
        joined.filter_map(|(key, name)| {
            let spec = match self.networks.get(name) {
                Some(network) => network_spec(self, stack, network),
                None => self.releases.get(&stack.name)?.present()?.networks.get(key)?.clone(),
            };
            Some((key.clone(), spec))
        })
    }

    /// The networks of all services of a stack.
    pub(crate) fn networks_of(&self, stack: &Stack) -> BTreeMap<String, NetworkSpec> {
        self.file_services(stack).flat_map(|(.., revision)| self.networks_of_service(stack, revision)).collect()
    }

    /// The stack as it is deployed, or as it was before `down`.
    pub fn content_of(&self, stack: &Stack) -> SnapshotContent {
        if !self.is_stack_down(&stack.name) {
            return self.content_in(stack, None);
        }
        self.content_in(stack, self.releases.get(&stack.name).and_then(Releases::present))
    }

    /// What a snapshot records of a stack.
    pub(super) fn snapshot_content(&self, stack: &Stack, cause: Option<Cause>) -> SnapshotContent {
        let mut content = match cause {
            Some(Cause::Manual | Cause::Schedule) => self.proved_content(stack),
            _ => self.serving_content(stack),
        };
        content.host_names = self.host_names_of(&stack.name);
        if legacy::forgets_completed_services(self) {
            return content;
        }

        let mut completed = self.completed_services(&stack.name);
        completed.extend(self.completed_before_down(&stack.name).into_iter().flatten().cloned());
        content.completed_services =
            completed.into_iter().filter(|name| content.spec.services.contains_key(name)).collect();
        content.prepared_services = self.prepared_services(&stack.name, &content);
        content
    }

    /// A stack that is down has no task that shows what has completed. Its last release does.
    fn completed_before_down(&self, stack: &str) -> Option<&BTreeSet<String>> {
        if legacy::forgets_what_completed_before_down(self) {
            return None;
        }

        let release = self.releases.get(stack).filter(|releases| !releases.is_reset)?.present()?;
        self.is_stack_down(stack).then_some(&release.completed)
    }

    /// The services with shared `pre_start` steps that have started a replica after those steps.
    fn prepared_services(&self, stack: &str, content: &SnapshotContent) -> BTreeSet<String> {
        let mut prepared = BTreeSet::new();
        if super::legacy::ignores_steps(self) {
            return prepared;
        }

        for (name, spec) in content.spec.services.iter().filter(|(_, spec)| spec.has_shared_steps()) {
            let mut started = self.service_tasks(stack, name).filter(|task| task.is_replica() && task.was_started());
            if started.any(|task| self.revision(task.revision).spec.pre_start == spec.pre_start) {
                prepared.insert(name.clone());
            }
        }
        prepared
    }

    /// The content of a stack with the services of a release. The tasks of other versions do not show which of them are tools.
    pub(crate) fn content_in(&self, stack: &Stack, release: Option<&Release>) -> SnapshotContent {
        let mut content = SnapshotContent { files: stack.files.clone(), ..SnapshotContent::default() };
        let mut spec = StackSpec { name: stack.name.clone(), copy: stack.data.copy.clone(), ..StackSpec::default() };
        spec.extensions.extend(stack.data.policy.as_ref().map(|policy| (snapshot::KEY.to_owned(), policy.to_data())));
        spec.secrets.clone_from(&stack.data.secrets);
        let folders = self.folder_parts(stack);

        for (name, service, revision) in self.file_services(stack) {
            if !self.is_saved(stack, release, name, revision) {
                continue;
            }

            let mut service_spec = (*revision.spec).clone();
            // `up --no-deps` has not deployed them.
            service_spec.depends_on.retain(|needed, _| {
                stack
                    .services
                    .get(needed)
                    .is_some_and(|other| self.is_saved(stack, release, needed, self.revision(other.revision)))
            });
            spec.networks.extend(self.networks_of_service(stack, revision));
            add_file_objects(&mut spec, stack, revision);

            for path in super::writable_binds(&service_spec) {
                if !has_folder(&folders, self.folder_with(stack, path)) {
                    content.skipped.insert(path.clone(), SkipReason::Bind);
                }
            }

            let starts_again = release.and_then(|release| self.starts_again(stack, name, release));
            let is_started = starts_again.unwrap_or_else(|| !self.is_failed_tool(stack, name, revision));
            if !is_started {
                content.failed_tools.insert(name.clone());
            }
            if self.is_completed_job(stack, name, service) {
                content.completed_jobs.insert(name.clone());
            }

            content.replicas.insert(name.clone(), service.replicas);
            content.images.insert(name.clone(), service.image_id.clone());
            spec.services.insert(name.clone(), service_spec);
        }
        content.left_out = self.left_out_services(stack);

        for (key, volume) in self.volumes_of(stack) {
            spec.volumes.insert(key.clone(), volume_spec(stack, volume));
            if let Some(reason) = stack.skips(volume)
                && !has_folder(&folders, self.folder_of(stack, volume))
            {
                content.skipped.insert(volume.name.clone(), reason);
            }
            for node in volume.places().filter(|node| self.is_out_of_reach(stack, volume, node)) {
                content.skipped.insert(format!("{}@{}", volume.name, self.hostname(node)), SkipReason::Unreachable);
            }
        }
        self.define_removed_volumes(stack, &mut spec);

        SnapshotContent { spec: Arc::new(spec), ..content }
    }

    /// The last version of a stack that is down may mount volumes that were removed since. No restore accepts a key without its volume.
    fn define_removed_volumes(&self, stack: &Stack, spec: &mut StackSpec) {
        if super::legacy::leaves_removed_volumes_undefined(self) {
            return;
        }

        for (.., revision) in self.file_services(stack).filter(|(name, ..)| spec.services.contains_key(*name)) {
            // One of another name may have been external.
            for (key, name) in revision.volumes.iter().filter(|(key, name)| **name == format!("{}_{key}", stack.name)) {
                spec.volumes
                    .entry(key.clone())
                    .or_insert_with(|| VolumeSpec { name: name.clone(), ..VolumeSpec::default() });
            }
        }
    }

    /// Whether the content of a stack has a service. It lacks the tools that have ended, and the services that no restore could create.
    fn is_saved(&self, stack: &Stack, release: Option<&Release>, name: &str, revision: &Revision) -> bool {
        let starts_again = release.and_then(|release| self.starts_again(stack, name, release));
        let is_finished = starts_again.is_none() && self.is_finished_tool(stack, name, revision);
        !is_finished && !self.has_lost_its_source(stack, revision)
    }

    /// The services that a snapshot lacks because they have lost their source.
    fn left_out_services(&self, stack: &Stack) -> BTreeSet<String> {
        if legacy::forgets_left_out_services(self) {
            return BTreeSet::new();
        }

        let lost = self.file_services(stack).filter(|(.., revision)| self.has_lost_its_source(stack, revision));
        lost.map(|(name, ..)| name.clone()).collect()
    }

    /// A part for the volume of this name on a node.
    pub(super) fn part(&self, key: String, name: &str, node: &NodeId) -> SnapshotPart {
        let volume = self.volumes.get(name).filter(|volume| volume.pinned.as_ref() == Some(node));
        let data = volume
            .and_then(|volume| volume.data.as_ref())
            .filter(|data| data.claim == Claim::Confirmed)
            .map(|data| data.id.clone());
        let hostname = self.hostname(node).to_owned();

        // Data that was recreated since the restore has another first id.
        let restored = match volume.and_then(|volume| volume.restored.as_ref()) {
            Some((first, origin)) if data.as_deref().is_some_and(|id| lineage(id).0 == first) => Some(origin.clone()),
            _ => None,
        };

        SnapshotPart {
            key,
            name: name.to_owned(),
            node: node.clone(),
            hostname,
            data,
            restored,
            size: None,
            removed: None,
        }
    }

    /// Refuses a snapshot of a stack that has lost the data of a mounted volume.
    pub(super) fn check_has_data(&self, stack: &Stack) -> Result<(), DataFault> {
        let mounted = self.file_services(stack).flat_map(|(_, _, revision)| revision.volumes.values());
        for volume in mounted.filter_map(|name| self.volumes.get(name)) {
            if stack.skips(volume).is_none()
                && let Some(why) = self.volume_problem(volume)
            {
                return Err(DataFault::Volume { volume: volume.name.clone(), why });
            }
        }
        Ok(())
    }

    /// The volumes that a snapshot of a stack has, by key.
    pub(crate) fn parts_of(&self, stack: &Stack) -> Vec<SnapshotPart> {
        let mut parts = BTreeMap::new();
        for (key, volume) in self.volumes_of(stack).into_iter().filter(|(_, volume)| stack.skips(volume).is_none()) {
            for node in volume.places().filter(|node| !self.is_out_of_reach(stack, volume, node)) {
                // Each task of a global service has its own.
                let key = if volume.pinned.is_some() { key.clone() } else { format!("{key}@{}", self.hostname(node)) };
                parts.insert(key, (volume.name.clone(), node));
            }
        }

        for (service, ..) in self.file_services(stack) {
            for task in self.service_tasks(&stack.name, service).filter(|task| task.is_replica()) {
                let Some(node) = &task.node else { continue };
                for path in &task.status.anonymous_volumes {
                    parts.insert(format!("{service}.{}:{path}", task.slot), (task.anonymous_volume(path), node));
                }
            }
        }

        // Those that the next container of a slot gets.
        let mut kept: Vec<_> = self.anonymous_volumes(&stack.name).collect();
        kept.sort_by_key(|(.., volume)| std::cmp::Reverse(volume.left_at));
        for (node, name, volume) in kept {
            let slot = self.slot_tasks(&stack.name, &volume.service, volume.slot).rfind(|task| task.is_replica());
            let is_next = slot.map_or(*name == volume.name_of_slot(), |task| {
                task.status.container.is_empty()
                    && task.node.as_ref() == Some(node)
                    && task.anonymous_volume(&volume.path) == *name
            });
            let is_wanted = stack
                .services
                .get(&volume.service)
                .is_some_and(|service| slot.is_some() || volume.slot <= service.replicas);

            if is_next && is_wanted && self.node_state(node) != NodeState::Down {
                parts
                    .entry(format!("{}.{}:{}", volume.service, volume.slot, volume.path))
                    .or_insert((name.clone(), node));
            }
        }

        parts
            .into_iter()
            .map(|(key, (name, node))| self.part(key, &name, node))
            .chain(self.folder_parts(stack))
            .collect()
    }

    /// Refuses a part whose node cannot answer.
    ///
    /// # Errors
    /// Names the node.
    pub fn check_reachable(&self, part: &SnapshotPart) -> Result<(), Refusal> {
        let state = match self.nodes.get(&part.node) {
            None => "was removed",
            Some(node) if node.state == NodeState::Down => "is down",
            Some(_) => return Ok(()),
        };
        Err(DataFault::Node { key: part.key.clone(), node: part.hostname.clone(), state }.into())
    }

    /// Refuses a volume that other work holds.
    pub(crate) fn check_at_rest(&self, volume: &Volume) -> Result<(), DataFault> {
        let why = if volume.moving.is_some() {
            "it is being moved"
        } else if volume.removing {
            "it is being removed"
        } else if self.is_restoring(&volume.name) {
            "it is being restored"
        } else {
            return Ok(());
        };
        Err(DataFault::Volume { volume: volume.name.clone(), why: why.to_owned() })
    }
}
