//! Clients that are bound to stacks: what they may change.
//!
//! Such a client must not reach the host or the containers of others. Every command is checked here, as a part of applying it, so no route
//! of the API is a way around. Its own settings are limited, and so are those that others have given its stacks: it could otherwise enter a
//! privileged container, or share its namespaces and mounts. Only a release may keep those: see `granted`.

mod backup;
mod granted;
mod limits;

use std::collections::{BTreeMap, BTreeSet};

use orch_assignment::FileAssignment;
use orch_spec::id::NetworkName;
use orch_spec::lan::is_lan_driver;
use orch_spec::model::{ServiceSpec, StackSpec};
use orch_spec::network_option::BRIDGE_NAME;

use crate::error::{Forbidden, Refusal};
use crate::log::command::{ApplyStack, Command, DataCommand, Entry};
use crate::plan::Records;
use crate::rules;
use crate::state::{AuthorityCommand, Initiator, Revision, SecurityCommand, SecurityFault, State};

/// A client that is bound to stacks.
#[derive(Debug, Clone)]
pub(crate) struct Bound {
    client: String,
    stacks: BTreeSet<String>,
}

impl Bound {
    pub(crate) fn require_stack(&self, stack: &str) -> Result<(), Forbidden> {
        if self.stacks.contains(stack) {
            return Ok(());
        }
        Err(Forbidden::Stack { client: self.client.clone(), stacks: self.stacks.iter().cloned().collect() })
    }

    fn setting(&self, of: String, setting: impl Into<String>) -> Forbidden {
        Forbidden::Setting { of, setting: setting.into(), client: self.client.clone() }
    }

    fn object(&self, kind: &'static str, name: &str) -> Forbidden {
        Forbidden::Object { kind, name: name.to_owned(), client: self.client.clone() }
    }

    fn check_service(&self, name: &str, spec: &ServiceSpec, has_log_drivers: bool) -> Result<(), Forbidden> {
        match limits::beyond_container(spec, has_log_drivers) {
            Some(setting) => Err(self.setting(format!("service {name}"), setting)),
            None => Ok(()),
        }
    }

    /// `may_keep`: what an admin has deployed may stay. Changes of such services are judged by their plan.
    fn check_spec(&self, state: &State, spec: &StackSpec, may_keep: bool) -> Result<(), Forbidden> {
        self.require_stack(&spec.name)?;
        let present = state.stacks.get(&spec.name).filter(|_| may_keep);
        if state.keeps_stack_data() {
            // A copy shares the snapshots of its original.
            spec.copy.iter().try_for_each(|copy| self.require_stack(&copy.original))?;
            match present.filter(|it| it.data.policy.as_ref() == spec.stored_policy()) {
                Some(_) => self.check_policy_secrets(state, spec)?,
                None => self.check_policy(state, spec)?,
            }
        }
        for (name, service) in &spec.services {
            let deployed = present.and_then(|it| it.services.get(name)).map(|it| state.revision(it.revision));
            if deployed.is_none_or(|it| self.check_revision(state, name, it).is_ok()) {
                self.check_service(name, service, state.follows(rules::LOG_DRIVERS))?;
            }
        }
        for (key, volume) in &spec.volumes {
            let full = if volume.name.is_empty() { format!("{}_{key}", spec.name) } else { volume.name.clone() };
            let is_present = state.volumes.get(&full).is_some_and(|present| present.driver_opts == volume.driver_opts);
            // The local driver has the options of mount(8). Others may have created a remote file system for the stack.
            if !volume.driver_opts.is_empty() && (!is_present || is_of_host(&volume.driver_opts) && present.is_none()) {
                return Err(self.setting(format!("volume {key}"), "driver_opts"));
            }
        }
        let is_kept = |key: &String, network: &orch_spec::model::NetworkSpec| {
            let mut own =
                state.networks.values().filter(|it| present.is_some() && it.stack == spec.name && it.key == *key);
            own.any(|it| {
                it.name.as_str() == network.name
                    && it.definition.driver == network.driver.as_deref().unwrap_or("bridge")
                    && it.definition.driver_opts == network.driver_opts
            })
        };
        for (key, network) in spec.networks.iter().filter(|(key, network)| !is_kept(key, network)) {
            if let Some(driver) = network.driver.as_deref().filter(|driver| is_lan_driver(driver)) {
                return Err(self.setting(format!("network {key}"), format!("driver: {driver}")));
            }
            // Rules of the host's firewall may trust an interface by its name.
            if network.driver_opts.contains_key(BRIDGE_NAME) {
                return Err(self.setting(format!("network {key}"), format!("driver_opts: {BRIDGE_NAME}")));
            }
        }
        Ok(())
    }

    /// Checks a present stack. Its services may have been applied by others.
    pub(crate) fn check_present(&self, state: &State, stack: &str) -> Result<(), Forbidden> {
        self.require_stack(stack)?;
        let Some(record) = state.stacks.get(stack) else { return Ok(()) };
        let of_services = record.services.iter().map(|(name, service)| (name, service.revision));
        let of_tasks = state.stack_tasks(stack).map(|task| (&task.service, task.revision));
        let all: BTreeSet<_> = of_services.chain(of_tasks).collect();
        all.into_iter()
            .try_for_each(|(service, revision)| self.check_revision(state, service, state.revision(revision)))
    }

    pub(crate) fn check_revision(&self, state: &State, service: &str, revision: &Revision) -> Result<(), Forbidden> {
        self.check_service(service, &revision.spec, revision.sends_logs)?;
        for name in revision.volumes.values() {
            if state.volumes.get(name).is_some_and(|volume| is_of_host(&volume.driver_opts)) {
                return Err(self.setting(format!("volume {name}"), "driver_opts"));
            }
        }
        Ok(())
    }

    pub(crate) fn check_apply(&self, state: &State, request: &ApplyStack) -> Result<(), Forbidden> {
        self.check_spec(state, &request.spec, state.follows(rules::GRANTED_SETTINGS))?;
        self.check_release(state, &request.spec.name)
    }

    /// A restore writes the data of all services, so none may have a setting of an admin.
    pub(crate) fn check_restore(&self, state: &State, request: &ApplyStack) -> Result<(), Forbidden> {
        self.check_spec(state, &request.spec, false)?;
        self.check_present(state, &request.spec.name)
    }

    /// Checks a stack before a release, whose plan is judged later.
    pub(crate) fn check_release(&self, state: &State, stack: &str) -> Result<(), Forbidden> {
        if state.follows(rules::GRANTED_SETTINGS) {
            self.require_stack(stack)
        } else {
            self.check_present(state, stack)
        }
    }

    /// A folder as repository is a file of the host, and an external secret is not the stack's.
    pub(crate) fn check_policy(&self, state: &State, spec: &StackSpec) -> Result<(), Forbidden> {
        let (policy, of) = (spec.snapshot_policy(), || format!("stack {}", spec.name));
        if policy.repo.as_deref().is_some_and(orch_spec::snapshot::is_folder) {
            return Err(self.setting(of(), "a folder as x-snapshots.repo"));
        }
        if !policy.include.is_empty() && state.records_backups() {
            return Err(self.setting(of(), "x-snapshots.include"));
        }
        self.check_policy_secrets(state, spec)
    }

    fn check_policy_secrets(&self, state: &State, spec: &StackSpec) -> Result<(), Forbidden> {
        let policy = spec.snapshot_policy();
        let present = state.stacks.get(&spec.name).map(|stack| &stack.data);
        let is_unchanged = |key: &str| {
            let is_same = |data: &crate::StackData| {
                data.secrets.get(key).map(|it| &it.name) == spec.secrets.get(key).map(|it| &it.name)
            };
            present.is_some_and(|data| is_same(data) && data.policy.as_ref() == spec.stored_policy())
        };
        let mut external = policy.secrets().filter(|key| !is_unchanged(key)).filter_map(|key| spec.secrets.get(key));
        external.find(|secret| secret.external).map_or(Ok(()), |secret| Err(self.object("secret", &secret.name)))
    }

    fn check_data(&self, state: &State, command: &DataCommand) -> Result<(), Forbidden> {
        let of_snapshot = |id: &String| self.require_stack(state.snapshots.get(id).map_or("", |it| &it.stack));
        match command {
            DataCommand::Begin { stack, .. } => {
                self.require_stack(state.original_of(stack))?;
                self.check_release(state, stack)
            }
            DataCommand::Reserve { stack, .. }
            | DataCommand::BackedUp { stack, .. }
            | DataCommand::Damaged { stack, .. }
            | DataCommand::Verified { stack, .. } => self.require_stack(stack),
            DataCommand::Renew { stack, .. } => self.check_present(state, stack),
            DataCommand::Complete { id, .. } => of_snapshot(id),
            DataCommand::Import(snapshot) => of_snapshot(&snapshot.id).and(self.require_stack(&snapshot.stack)),
            DataCommand::Remove { ids } => ids.iter().try_for_each(of_snapshot),
            // Its plan is checked as that of an `up`.
            DataCommand::Restore(request) => of_snapshot(&request.id),
            DataCommand::Abandon { .. }
            | DataCommand::Forget { .. }
            | DataCommand::Surveyed { .. }
            | DataCommand::Exchanged { .. }
            | DataCommand::Collected { .. }
            | DataCommand::Replicated { .. }
            | DataCommand::FailOver { .. }
            | DataCommand::Scheduled { .. }
            | DataCommand::Expire { .. } => self.require_stack(""),
        }
    }

    fn check_command(&self, state: &State, command: &Command) -> Result<(), Forbidden> {
        let of_task = |id| state.tasks.get(id).map_or("", |task| task.stack.as_str());
        match command {
            Command::ApplyStack(request) => self.check_apply(state, request),
            Command::RunOneOff(request) => {
                self.check_service(&request.service, &request.one_off, state.follows(rules::LOG_DRIVERS))?;
                if request.container_name.as_deref().is_some_and(limits::is_like_id) {
                    return Err(self.setting(format!("service {}", request.service), "container_name"));
                }
                request.spec.iter().try_for_each(|spec| self.check_spec(state, spec, false))?;
                self.check_present(state, &request.stack)?;
                request
                    .container_name
                    .iter()
                    .try_for_each(|name| self.check_container_name(state, &request.stack, name))
            }
            Command::UpdateService(request) => {
                self.check_service(&request.service, &request.spec, state.follows(rules::LOG_DRIVERS))?;
                self.check_present(state, &request.stack)
            }
            Command::RemoveStack(request) => self.check_present(state, &request.stack),
            Command::Change { stack, .. } => self.check_present(state, stack),
            Command::RollbackStack { stack, .. } => self.check_release(state, stack),
            Command::Data(command) => self.check_data(state, command),
            Command::StartRun(request) => self.check_present(state, &request.stack),
            Command::Scale(request) => self.check_present(state, &request.stack),
            Command::RollbackService { stack, service } => {
                self.check_present(state, stack)?;
                let record = state.stacks.get(stack).and_then(|stack| stack.services.get(service));
                let former = record.and_then(|record| record.history.last());
                former.map_or(Ok(()), |former| self.check_revision(state, service, state.revision(former.revision)))
            }
            Command::Act(request) => {
                request.tasks.iter().try_for_each(|task| self.require_stack(of_task(task)))?;
                self.check_present(state, &request.stack)
            }
            Command::SetTaskDesired(request) => self.check_present(state, of_task(&request.task)),
            Command::AttachTask(request) => {
                let stack = of_task(&request.task);
                self.check_present(state, stack)?;
                let owner = state.networks.get(&request.network).map(|network| network.stack.as_str());
                self.check_network(state, stack, &request.network, owner)
            }
            Command::DetachTask(request) => self.check_present(state, of_task(&request.task)),
            Command::RemoveNetwork { name } => {
                self.require_stack(state.networks.get(name).map_or("", |network| &network.stack))
            }
            Command::RemoveVolume { name } => {
                self.require_stack(state.volumes.get(name).map_or("", |volume| &volume.stack))
            }
            // Made by agents and the control plane in the course of a request.
            Command::Report { .. }
            | Command::Reports(_)
            | Command::RecordPlatforms(_)
            | Command::ObserveNode { .. }
            | Command::ObserveNodes(_)
            | Command::ObserveSilence { .. }
            | Command::Tick => Ok(()),
            // It has a certificate of the present CA.
            Command::Security(SecurityCommand::Authority(AuthorityCommand::Renewed { name, .. }))
                if *name == self.client =>
            {
                Ok(())
            }
            // Of the whole cluster, or of no stack.
            Command::CreateNetwork(_)
            | Command::CreateVolume(_)
            | Command::CreateObject(_)
            | Command::ChangeObject(_)
            | Command::LabelObject(_)
            | Command::PutService(_)
            | Command::RemoveObject { .. }
            | Command::ReserveAddress(_)
            | Command::ReleaseAddress { .. }
            | Command::Member(_)
            | Command::Security(_)
            | Command::FormCluster(_)
            | Command::Encryption(_)
            | Command::UpdateNode(_)
            | Command::PlaceVolume(_)
            | Command::MoveTask(_)
            | Command::Ingress(_)
            | Command::AutoUpdate(_)
            | Command::Trust(_)
            | Command::Notification { .. }
            | Command::Backups(_)
            | Command::RemoveNode { .. } => self.require_stack(""),
        }
    }

    /// A network of the client's stacks, or one that the stack uses already: others have connected it.
    fn check_network(
        &self,
        state: &State,
        stack: &str,
        name: &NetworkName,
        owner: Option<&str>,
    ) -> Result<(), Forbidden> {
        let uses = |revision: &Revision| revision.networks.values().any(|used| used == name);
        if owner.is_none_or(|owner| self.stacks.contains(owner)) || present_revisions(state, stack).any(uses) {
            return Ok(());
        }
        Err(self.object("network", name.as_str()))
    }

    /// A volume of the client's stacks, or one that the stack mounts already.
    pub(crate) fn check_volume(&self, state: &State, stack: &str, name: &str) -> Result<(), Forbidden> {
        // A name without a record may be that of a volume that only a node knows, for example of a standalone container.
        let is_on_node = || state.nodes.values().flat_map(|node| &node.volumes).any(|own| own.contains_key(name));
        let is_own = match state.volumes.get(name) {
            Some(volume) => self.stacks.contains(&volume.stack),
            None => name.strip_prefix(stack).is_some_and(|rest| rest.starts_with('_')) && !is_on_node(),
        };
        let uses = |present: &Revision| present.volumes.values().any(|used| used == name);
        if is_own || present_revisions(state, stack).any(uses) { Ok(()) } else { Err(self.object("volume", name)) }
    }

    fn check_container_name(&self, state: &State, stack: &str, name: &str) -> Result<(), Forbidden> {
        if may_take(state, stack, name) {
            return Ok(());
        }
        Err(self.setting(format!("container {name}"), format!("a name that does not begin with {stack}-")))
    }

    /// Checks what the names in the new specifications refer to.
    pub(crate) fn check_planned(&self, state: &State, records: &Records) -> Result<(), Forbidden> {
        let Some(stack) = records.stack.as_ref().map(|stack| stack.name.as_str()) else { return Ok(()) };
        if state.follows(rules::GRANTED_SETTINGS) {
            self.check_changed_services(state, records)?;
        }
        let foreign = state.foreign_hosts(|other| !self.stacks.contains(other));
        let present: BTreeSet<_> = state.stack_routes(stack).map(|it| it.route.place()).collect();
        // A way back brings no new specification, but a stored one.
        let deployed = |name| Some(state.stacks.get(stack)?.services.get(name)?.revision);
        let services = records.stack.iter().flat_map(|it| &it.services).filter(|_| state.follows(rules::ADMISSION));
        let changed = services.filter(|(name, it)| it.job(name).is_none() && deployed(*name) != Some(it.revision));
        for revision in
            records.revisions.values().chain(changed.filter_map(|(_, it)| state.revisions.get(&it.revision)))
        {
            if let Some(route) =
                revision.routes.iter().find(|it| foreign(it).is_some() && !present.contains(&it.place()))
            {
                return Err(self.object("host", &route.host));
            }
            // The client would read the answers of a service that has no route for her.
            let mut asked = revision.routes.iter().filter_map(|it| it.forward_auth.as_ref());
            let is_given = |auth| state.stack_routes(stack).any(|it| it.route.forward_auth.as_ref() == Some(auth));
            if let Some(auth) = asked
                .find(|it| !self.stacks.contains(it.target(stack).0) && it.target(stack).0 != stack && !is_given(*it))
            {
                return Err(self.object("stack", auth.target(stack).0));
            }
            let mut images = revision.spec.further_images().chain([&revision.spec.image]);
            if let Some(image) = images.find(|it| orch_spec::sent_files::is_foreign(it, &self.stacks))
                && state.follows(rules::GRANTED_SETTINGS)
            {
                return Err(self.object("image", image));
            }
            for name in revision.networks.values() {
                let network = state.networks.get(name).or_else(|| records.networks.get(name));
                self.check_network(state, stack, name, network.map(|network| network.stack.as_str()))?;
                if !state.networks.contains_key(name) && !may_take(state, stack, name.as_str()) {
                    return Err(self.object("network", name.as_str()));
                }
            }
            if let Some(name) = &revision.spec.container_name
                && !present_revisions(state, stack).any(|present| present.spec.container_name.as_ref() == Some(name))
            {
                self.check_container_name(state, stack, name)?;
            }
            revision.volumes.values().try_for_each(|name| self.check_volume(state, stack, name))?;
            for file in revision.all_files().filter(|file| file.external) {
                let is_same = |used: &FileAssignment| used.name == file.name && used.secret == file.secret;
                // A key that others gave to a route does not get into a container.
                let is_mounted = revision.files.iter().any(is_same);
                let has = |present: &Revision| {
                    present.files.iter().any(is_same) || !is_mounted && present.unmounted_secrets.values().any(is_same)
                };
                if !present_revisions(state, stack).any(has) {
                    return Err(self.object(if file.secret { "secret" } else { "config" }, &file.name));
                }
            }
        }
        // Restores and `--all-resources` also record volumes that no service mounts. The record makes them the stack's.
        let is_new = |name: &&String| state.follows(rules::OWN_VOLUMES) && !state.volumes.contains_key(*name);
        let restored = records.restored_volumes.iter().filter(|_| state.follows(rules::OWN_VOLUMES));
        records.volumes.keys().filter(is_new).chain(restored).try_for_each(|name| self.check_volume(state, stack, name))
    }
}

/// Whether a new name begins with that of the stack. Any other might be one that another stack needs later.
fn may_take(state: &State, stack: &str, name: &str) -> bool {
    let is_own = name.strip_prefix(stack).is_some_and(|rest| rest.is_empty() || rest.starts_with(['_', '-']));
    is_own || !state.follows(rules::OWN_NAMES)
}

/// Whether the options of a volume may mount a path or a device of the host: they do not name a remote file system or memory.
fn is_of_host(options: &BTreeMap<String, String>) -> bool {
    let kind = options.get("type").map_or("", String::as_str);
    !options.is_empty() && !matches!(kind, "ceph" | "cifs" | "glusterfs" | "nfs" | "nfs4" | "tmpfs")
}

/// The present specifications of a stack's services.
pub(crate) fn present_revisions<'s>(state: &'s State, stack: &str) -> impl Iterator<Item = &'s Revision> {
    let services = state.stacks.get(stack).into_iter().flat_map(|stack| stack.services.values());
    services.map(|service| &**state.revision(service.revision))
}

impl State {
    /// The limits of an entry's initiator; `None` = there are none.
    pub(crate) fn bound(&self, initiator: Option<&Initiator>) -> Result<Option<Bound>, Refusal> {
        let Some(Initiator::Client(client)) = initiator.filter(|_| self.follows(rules::RIGHTS)) else {
            return Ok(None);
        };
        // Revoked since the request was admitted.
        let Some(grant) = self.security.clients.get(client) else {
            return Err(SecurityFault::Client(client.clone()).into());
        };
        let stacks = grant.stacks.clone();
        Ok((!stacks.is_empty()).then(|| Bound { client: client.clone(), stacks }))
    }

    /// Checks the command of an entry before it is planned.
    pub(crate) fn check_rights(&self, entry: &Entry) -> Result<Option<Bound>, Refusal> {
        let bound = self.bound(entry.initiator.as_ref())?;
        bound.iter().try_for_each(|bound| bound.check_command(self, &entry.command))?;
        Ok(bound)
    }

    /// Whether a client may enter containers of a stack: run commands in them, and copy files.
    ///
    /// # Errors
    /// Why not.
    pub fn check_entry(&self, client: &str, stack: &str) -> Result<(), Refusal> {
        match self.bound(Some(&Initiator::Client(client.to_owned())))? {
            Some(bound) => Ok(bound.check_present(self, stack)?),
            None => Ok(()),
        }
    }

    /// Checks that the one who asks may read the data of a stack and its copies.
    ///
    /// # Errors
    /// For a client that is bound to other stacks; for any bound client if `reaches_host`.
    pub fn check_data_access(
        &self,
        initiator: Option<&Initiator>,
        stack: &str,
        reaches_host: bool,
    ) -> Result<(), Refusal> {
        let Some(bound) = self.bound(initiator)? else { return Ok(()) };
        if reaches_host {
            return Err(bound.setting(format!("stack {stack}"), "a folder as repository").into());
        }
        Ok(bound.check_present(self, stack)?)
    }
}
