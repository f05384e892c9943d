//! Clients that are bound to stacks: what they may change.
//!
//! Such a client must not reach the host or the containers of others. The log takes none of its commands without a review, so no route
//! of the API is a way around. The client's own settings are limited, and so are those that others have given its stacks: it could otherwise enter a
//! privileged container, or share its namespaces and mounts. `granted` says which it may keep.
//!
//! What belongs to others is open to the client only as far as an admin has given it to the stack: see `admission::grants`.

mod claims;
mod granted;
mod images;
mod protection;

use std::collections::{BTreeMap, BTreeSet};

use orch_assignment::FileAssignment;
use orch_spec::id::NetworkName;
use orch_spec::model::{ServiceSpec, StackSpec};
use orch_spec::request::{Action, Effect};

pub use self::images::BorrowedImage;
use crate::admission::bound::Bound;
use crate::admission::grants::{self, given, host_rights, is_given};
use crate::error::{Forbidden, Refusal};
use crate::log::command::{ApplyStack, Command, DataCommand, RunOneOff};
use crate::plan::Records;
use crate::state::{
    AuthorityCommand, Grant, Initiator, Revision, RevisionId, SecurityCommand, ServiceRef, Stack, State,
};

/// The stack of what belongs to the whole cluster, or does not exist. No client is bound to it.
const NO_STACK: &str = "";

/// A service that a plan changes. What it has now is not judged again.
#[derive(Clone, Copy)]
struct Keeper<'s> {
    state: &'s State,
    stack: &'s str,
    service: &'s str,
}

impl Keeper<'_> {
    /// Whether its deployed version passes a test.
    fn has(self, test: impl Fn(&Revision) -> bool) -> bool {
        let deployed = self.state.service_record(self.stack, self.service);
        deployed.is_ok_and(|service| test(self.state.revision(service.revision)))
    }

    /// Whether it mounts an external secret or config already, or an admin has let its stack mount that.
    fn may_mount(self, file: &FileAssignment) -> bool {
        let grant = Grant::External { name: file.name.clone(), is_secret: file.secret, is_mounted: true };
        self.has(|present| present.files.iter().any(|used| is_same_object(used, file)))
            || is_given(self.state, self.stack, &grant)
    }

    /// The same for an external secret that gets into no container, such as the key of a route.
    fn may_use_unmounted(self, file: &FileAssignment) -> bool {
        let grant = Grant::External { name: file.name.clone(), is_secret: file.secret, is_mounted: false };
        self.has(|present| present.unmounted_secrets.values().any(|used| is_same_object(used, file)))
            || is_given(self.state, self.stack, &grant)
    }
}

impl Bound {
    pub(super) fn require_stack(&self, stack: &str) -> Result<(), Forbidden> {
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
        match host_rights::beyond_container(spec, has_log_drivers) {
            Some(setting) => Err(self.setting(format!("service {name}"), setting)),
            None => Ok(()),
        }
    }

    /// Checks a service as a request states it, without what an admin has given it. A stored one goes to [`Self::check_revision`].
    fn check_given_service(&self, state: &State, service: ServiceRef<'_>, spec: &ServiceSpec) -> Result<(), Forbidden> {
        let mut rest = spec.clone();
        granted::remove_recorded(state, service, &mut rest);
        self.check_service(service.name, &rest, true)
    }

    /// Checks a stack file before it is planned.
    fn check_spec(&self, state: &State, spec: &StackSpec) -> Result<(), Forbidden> {
        self.require_stack(&spec.name)?;
        // A copy shares the snapshots of its original.
        if let Some(copy) = &spec.copy {
            self.require_stack(&copy.original)?;
        }

        let present = state.stacks.get(&spec.name);
        for (name, service) in &spec.services {
            // A deployed service that has settings of an admin is judged by its plan, which shows what changes.
            if let Some(deployed) = present.and_then(|stack| stack.services.get(name))
                && self.check_revision(state, name, state.revision(deployed.revision)).is_err()
            {
                continue;
            }
            self.check_given_service(state, ServiceRef { stack: &spec.name, name }, service)?;
        }

        self.check_volume_options(state, spec, present.is_some())
    }

    /// `may_keep`: a volume that mounts a path of the host may stay as it is.
    fn check_volume_options(&self, state: &State, spec: &StackSpec, may_keep: bool) -> Result<(), Forbidden> {
        for (key, volume) in &spec.volumes {
            // The local driver has the options of mount(8).
            let options = &volume.driver_opts;
            if options.is_empty() {
                continue;
            }

            let name = if volume.name.is_empty() { format!("{}_{key}", spec.name) } else { volume.name.clone() };
            let is_allowed = match state.volumes.get(&name) {
                // Others may have created a remote file system for the stack.
                Some(present) => present.driver_opts == *options && (may_keep || !is_of_host(options)),
                None => {
                    let grant = Grant::VolumeOptions { volume: name, options: options.clone() };
                    !is_of_host(options) && is_given(state, &spec.name, &grant)
                }
            };
            if !is_allowed {
                return Err(self.setting(format!("volume {key}"), "driver_opts"));
            }
        }
        Ok(())
    }

    /// Checks a present stack, whose services others may have applied. The client could replace each by a release, and so reach all that it
    /// has, unless it is as good as root.
    pub(super) fn check_present(&self, state: &State, stack: &str) -> Result<(), Forbidden> {
        self.require_stack(stack)?;
        for (name, revision) in running_revisions(state, stack) {
            self.check_within_service(state, ServiceRef { stack, name }, state.revision(revision))?;
        }
        Ok(())
    }

    /// Checks a stack whose data the client reads or replaces. An included folder may have more files than its services mount.
    fn check_present_data(&self, state: &State, stack: &str) -> Result<(), Forbidden> {
        self.check_present(state, stack)?;

        let given = state.given_folders(stack);
        if included_folders(state, stack).iter().all(|folder| given.iter().any(|(_, path, _)| path == folder)) {
            return Ok(());
        }
        Err(self.setting(format!("stack {stack}"), "x-snapshots.include"))
    }

    pub(super) fn check_revision(&self, state: &State, service: &str, revision: &Revision) -> Result<(), Forbidden> {
        self.check_service(service, &revision.spec, revision.sends_logs)?;
        for name in revision.volumes.values() {
            if state.volumes.get(name).is_some_and(|volume| is_of_host(&volume.driver_opts)) {
                return Err(self.setting(format!("volume {name}"), "driver_opts"));
            }
        }
        Ok(())
    }

    /// A restore writes the data of all services, and the included folders of the host.
    pub(super) fn check_restore(&self, state: &State, request: &ApplyStack) -> Result<(), Forbidden> {
        let stack = &request.spec.name;
        self.check_spec(state, &request.spec)?;
        self.check_volume_options(state, &request.spec, false)?;
        self.check_present_data(state, stack)?;
        if !included_folders(state, stack).is_empty() || !request.spec.snapshot_policy().include.is_empty() {
            return Err(self.setting(format!("stack {stack}"), "x-snapshots.include"));
        }
        Ok(())
    }

    fn check_data(&self, state: &State, command: &DataCommand) -> Result<(), Forbidden> {
        let of_snapshot =
            |id: &String| self.require_stack(state.snapshots.get(id).map_or(NO_STACK, |snapshot| &snapshot.stack));
        match command {
            DataCommand::Begin { stack, .. } | DataCommand::BeginWithAdopted { stack, .. } => {
                self.require_stack(state.original_of(stack))?;
                self.require_stack(stack)
            }
            DataCommand::Reserve { stack, .. }
            | DataCommand::BackedUp { stack, .. }
            | DataCommand::InRepository { stack, .. }
            | DataCommand::Damaged { stack, .. }
            | DataCommand::Verified { stack, .. } => self.require_stack(stack),
            DataCommand::Renew { stack, .. } => self.check_present(state, stack),
            DataCommand::Complete { id, .. } => of_snapshot(id),
            DataCommand::Import(snapshot) => of_snapshot(&snapshot.id).and(self.require_stack(&snapshot.stack)),
            DataCommand::Remove { ids } => ids.iter().try_for_each(|id| {
                let removal = state.removals.iter().find(|(_, removal)| removal.before.id == *id);
                removal.map_or_else(|| of_snapshot(id), |(stack, _)| self.require_stack(stack))
            }),
            // `check_restore` judges what it brings back.
            DataCommand::Restore(request) => of_snapshot(&request.id),
            DataCommand::Abandon { .. }
            | DataCommand::Forget { .. }
            | DataCommand::Surveyed { .. }
            | DataCommand::Exchanged { .. }
            | DataCommand::Collected { .. }
            | DataCommand::Replicated { .. }
            | DataCommand::FailOver { .. }
            | DataCommand::Scheduled { .. }
            | DataCommand::EndGrants { .. }
            | DataCommand::Expire { .. } => self.require_stack(NO_STACK),
        }
    }

    pub(super) fn check_command(&self, state: &State, command: &Command) -> Result<(), Forbidden> {
        let of_task = |id| state.tasks.get(id).map_or(NO_STACK, |task| task.stack.as_str());
        match command {
            Command::ApplyStack(request) => self.check_spec(state, &request.spec),
            Command::RunOneOff(request) => self.check_one_off(state, request),
            Command::UpdateService(request) => {
                self.check_given_service(
                    state,
                    ServiceRef { stack: &request.stack, name: &request.service },
                    &request.spec,
                )?;
                self.check_present(state, &request.stack)
            }
            Command::RemoveStack(request) => self.check_removal(state, &request.stack, request.volumes),
            Command::Change { stack, change } if keeps_containers(&change.effect) => self.require_stack(stack),
            Command::Change { stack, change } => {
                self.check_removal(state, stack, matches!(&change.effect, Effect::Down(options) if options.volumes))
            }
            Command::RollbackStack { stack, .. } | Command::Confirm { stack, .. } => self.require_stack(stack),
            Command::Data(command) => self.check_data(state, command),
            Command::StartRun(request) => self.check_present(state, &request.stack),
            Command::Scale(request) => self.check_present(state, &request.stack),
            Command::RollbackService { stack, .. } => self.check_present(state, stack),
            Command::Act(request) => {
                for task in &request.tasks {
                    self.require_stack(of_task(task))?;
                }
                self.check_present(state, &request.stack)
            }
            Command::SetTaskDesired(request) => self.check_present(state, of_task(&request.task)),
            Command::AttachTask(request) => {
                let stack = of_task(&request.task);
                self.check_present(state, stack)?;
                let owner = state.networks.get(&request.network).map(|network| network.stack.as_str());
                let service = state.tasks.get(&request.task).map_or("", |task| &task.service);
                self.check_network(Keeper { state, stack, service }, &request.network, owner)
            }
            Command::DetachTask(request) => self.check_present(state, of_task(&request.task)),
            Command::RemoveNetwork { name } => {
                self.require_stack(state.networks.get(name).map_or(NO_STACK, |network| &network.stack))
            }
            Command::RemoveVolume { name } => {
                let stack = state.volumes.get(name).map_or(NO_STACK, |volume| &volume.stack);
                self.require_stack(stack)?;
                self.check_removal_of_data(state, stack)
            }
            // Made by agents and the control plane in the course of a request.
            Command::Report { .. }
            | Command::Reports(_)
            | Command::RecordPlatforms(_)
            | Command::RecordFolders(_)
            | Command::ObserveNode { .. }
            | Command::ObserveNodes(_)
            | Command::ObserveSilence { .. }
            | Command::Tick => Ok(()),
            // The client confirms that it has a certificate of the present CA.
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
            | Command::RemoveNode { .. } => self.require_stack(NO_STACK),
        }
    }

    fn check_removal(&self, state: &State, stack: &str, with_volumes: bool) -> Result<(), Forbidden> {
        self.check_present(state, stack)?;
        if with_volumes { self.check_removal_of_data(state, stack) } else { Ok(()) }
    }

    /// The client cannot restore a stack that includes folders, so she may not remove its data either.
    fn check_removal_of_data(&self, state: &State, stack: &str) -> Result<(), Forbidden> {
        if !included_folders(state, stack).is_empty() {
            return Err(self.setting(format!("stack {stack}"), "down -v or volume rm with x-snapshots.include"));
        }
        Ok(())
    }

    fn check_one_off(&self, state: &State, request: &RunOneOff) -> Result<(), Forbidden> {
        self.check_given_service(
            state,
            ServiceRef { stack: &request.stack, name: &request.service },
            &request.one_off,
        )?;
        if request.container_name.as_deref().is_some_and(host_rights::is_like_id) {
            return Err(self.setting(format!("service {}", request.service), "container_name"));
        }

        if let Some(spec) = &request.spec {
            self.check_spec(state, spec)?;
            // A one-off is no service, so its plan would not show that it begins to mount a volume with a path of the host.
            self.check_volume_options(state, spec, false)?;
        }
        self.check_present(state, &request.stack)?;
        if let Some(name) = &request.container_name {
            self.check_container_name(state, &request.stack, name)?;
        }
        Ok(())
    }

    /// A network of the client's stacks, or one that an admin has connected the stack to.
    fn check_network(&self, keeper: Keeper<'_>, name: &NetworkName, owner: Option<&str>) -> Result<(), Forbidden> {
        let Some(owner) = owner else { return Ok(()) };
        if keeper.has(|present| present.networks.values().any(|used| used == name)) {
            return Ok(());
        }
        if self.stacks.contains(owner) {
            return self.check_own_network(keeper.state, name);
        }
        if is_given(keeper.state, keeper.stack, &Grant::Network { name: name.clone(), owner: owner.to_owned() }) {
            return Ok(());
        }
        Err(self.object("network", name.as_str()))
    }

    /// A volume of the client's stacks, or one that an admin has given the stack.
    fn check_volume(&self, keeper: Keeper<'_>, name: &str) -> Result<(), Forbidden> {
        if self.is_open_volume(keeper.state, keeper.stack, name)
            || keeper.has(|present| present.volumes.values().any(|used| used == name))
        {
            return Ok(());
        }
        Err(self.object("volume", name))
    }

    fn is_open_volume(&self, state: &State, stack: &str, name: &str) -> bool {
        if let Some(volume) = state.volumes.get(name) {
            let grant = Grant::Volume { name: name.to_owned(), owner: volume.stack.clone() };
            return self.stacks.contains(&volume.stack) || is_given(state, stack, &grant);
        }

        let has_own_name = name.strip_prefix(stack).is_some_and(|rest| rest.starts_with('_'));
        let grant = Grant::Volume { name: name.to_owned(), owner: stack.to_owned() };
        if !has_own_name && !is_given(state, stack, &grant) {
            return false;
        }

        // A name without a record may be that of a volume that only a node knows, for example of a standalone container.
        let is_on_node = state.nodes.values().flat_map(|node| &node.volumes).any(|volumes| volumes.contains_key(name));
        !is_on_node
    }

    fn check_container_name(&self, state: &State, stack: &str, name: &str) -> Result<(), Forbidden> {
        if !may_take(stack, name) {
            return Err(self.setting(format!("container {name}"), format!("a name that does not begin with {stack}-")));
        }
        if self.claims_of_others(state).any(|grant| matches!(grant, Grant::ContainerName(claimed) if claimed == name)) {
            return Err(self.object("container", name));
        }
        Ok(())
    }

    /// Refuses to start, stop or pause a container that is as good as root. The client could replace any other by a release.
    pub(super) fn check_touched_tasks(&self, state: &State, records: &Records) -> Result<(), Forbidden> {
        for task in records.tasks.values() {
            let revision = records.revisions.get(&task.revision).unwrap_or_else(|| state.revision(task.revision));
            self.check_released(state, &task.service, revision)?;
        }
        Ok(())
    }

    /// Checks the settings of a planned stack, and what the names in its new specifications refer to.
    pub(super) fn check_planned(&self, state: &State, records: &Records) -> Result<(), Forbidden> {
        let Some(planned) = &records.stack else { return Ok(()) };
        self.check_changed_services(state, records)?;
        self.check_planned_revisions(state, records, planned)?;
        self.check_network_definitions(state, records, &planned.name)?;
        self.check_planned_policy(state, records, planned)?;
        self.check_logins(state, records, planned)?;
        self.check_planned_volumes(state, records, &planned.name)
    }

    /// Checks the new specifications of a plan, and the stored ones that it brings back.
    fn check_planned_revisions(&self, state: &State, records: &Records, planned: &Stack) -> Result<(), Forbidden> {
        let stack = planned.name.as_str();
        for (id, revision) in &records.revisions {
            let service = service_with(records, planned, *id);
            self.check_planned_revision(Keeper { state, stack, service }, records, revision)?;
        }
        for (service, revision) in returning_revisions(state, planned) {
            self.check_planned_revision(Keeper { state, stack, service }, records, revision)?;
        }
        Ok(())
    }

    /// Checks the volumes that a plan takes over, creates or restores.
    fn check_planned_volumes(&self, state: &State, records: &Records, stack: &str) -> Result<(), Forbidden> {
        // An admin may have let the stack mount it, but its owner can also remove it.
        if let Some(volume) = records.taken_volumes(state).next() {
            return Err(self.object("volume", &volume.name));
        }

        // Restores and `--all-resources` also record volumes that no service mounts. The record makes them the stack's.
        let new = records.volumes.keys().filter(|name| !state.volumes.contains_key(*name));
        for name in new.chain(&records.restored_volumes) {
            self.check_volume(Keeper { state, stack, service: "" }, name)?;
        }
        Ok(())
    }

    fn check_planned_revision(
        &self,
        keeper: Keeper<'_>,
        records: &Records,
        revision: &Revision,
    ) -> Result<(), Forbidden> {
        let Keeper { state, stack, .. } = keeper;
        self.check_hosts(state, stack, revision)?;
        self.check_login_services(state, stack, revision)?;
        self.check_sent_files(keeper, revision)?;
        self.check_planned_networks(keeper, records, revision)?;

        if let Some(name) = &revision.spec.container_name
            && !keeper.has(|present| present.spec.container_name.as_ref() == Some(name))
            && !is_given(state, stack, &Grant::ContainerName(name.clone()))
        {
            self.check_container_name(state, stack, name)?;
        }

        for name in revision.volumes.values() {
            self.check_volume(keeper, name)?;
        }

        self.check_external_files(keeper, revision)?;
        self.check_secret_contents(keeper, records, revision)
    }

    /// Refuses a new route for a host of another stack.
    fn check_hosts(&self, state: &State, stack: &str, revision: &Revision) -> Result<(), Forbidden> {
        if revision.routes.is_empty() {
            return Ok(());
        }

        let foreign = state.foreign_hosts(|other| !self.stacks.contains(other));
        let present: BTreeSet<_> = state.stack_routes(stack).map(|served| served.route.place()).collect();
        for route in &revision.routes {
            let place = route.place();
            if present.contains(&place)
                || given(state, stack).any(|grant| grants::route_host_and_path(grant) == Some(place))
            {
                continue;
            }
            if foreign(route).is_some() || self.is_claimed_host(state, stack, route) {
                return Err(self.object("host", &route.host));
            }
        }
        Ok(())
    }

    /// Refuses a new `forward_auth` to another stack: the client would read the answers of a service that has no route for it.
    fn check_login_services(&self, state: &State, stack: &str, revision: &Revision) -> Result<(), Forbidden> {
        for auth in revision.routes.iter().filter_map(|route| route.forward_auth.as_ref()) {
            let (target, _) = auth.target(stack);
            if target == stack || self.stacks.contains(target) {
                continue;
            }

            let is_deployed = state.stack_routes(stack).any(|served| served.route.forward_auth.as_ref() == Some(auth));
            let is_granted = given(state, stack)
                .any(|grant| matches!(grant, Grant::Route { forward_auth: Some(granted), .. } if granted == auth));
            if !is_deployed && !is_granted {
                return Err(self.object("stack", target));
            }
        }
        Ok(())
    }

    fn check_planned_networks(
        &self,
        keeper: Keeper<'_>,
        records: &Records,
        revision: &Revision,
    ) -> Result<(), Forbidden> {
        let Keeper { state, stack, .. } = keeper;
        for name in revision.networks.values() {
            let network = state.networks.get(name).or_else(|| records.networks.get(name));
            self.check_network(keeper, name, network.map(|network| network.stack.as_str()))?;

            // Only a new network takes a name.
            if state.networks.contains_key(name)
                || is_given(state, stack, &Grant::Network { name: name.clone(), owner: stack.to_owned() })
            {
                continue;
            }
            if !may_take(stack, name.as_str()) || self.is_claimed_network(state, name) {
                return Err(self.object("network", name.as_str()));
            }
        }
        Ok(())
    }

    /// Refuses an external secret or config that no admin has given the stack.
    fn check_external_files(&self, keeper: Keeper<'_>, revision: &Revision) -> Result<(), Forbidden> {
        for file in revision.all_files().filter(|file| file.external) {
            let is_mounted = revision.files.iter().any(|mounted| is_same_object(mounted, file));
            // A client that may mount a secret may also use it for a route. But a key that others gave to a route does not get into a container.
            let is_open = keeper.may_mount(file) || !is_mounted && keeper.may_use_unmounted(file);
            if !is_open {
                return Err(self.object(if file.secret { "secret" } else { "config" }, &file.name));
            }
        }
        Ok(())
    }

    /// Refuses to mount a secret from an admin's file that the stack no longer has, as a way back would.
    fn check_secret_contents(
        &self,
        keeper: Keeper<'_>,
        records: &Records,
        revision: &Revision,
    ) -> Result<(), Forbidden> {
        let Keeper { state, stack, .. } = keeper;
        for file in revision.files.iter().filter(|file| file.secret && !file.external) {
            let is_open = keeper.has(|present| present.files.iter().any(|mounted| mounted.digest == file.digest))
                || grants::is_supplied(state, records, stack, &file.digest)
                || is_given(state, stack, &Grant::Secret(file.digest.clone()));
            if !is_open {
                return Err(Forbidden::FormerSecret { name: file.name.clone(), client: self.client.clone() });
            }
        }
        Ok(())
    }
}

/// Whether a change removes nothing. Such a change is judged by its plan: see [`Bound::check_touched_tasks`].
fn keeps_containers(effect: &Effect) -> bool {
    match effect {
        Effect::Down(_) | Effect::Act(Action::Remove, _) => false,
        Effect::Act(..) | Effect::Wait { .. } => true,
    }
}

/// The service that a new specification is for: as its version, for one of its runs, or for a one-off.
fn service_with<'r>(records: &'r Records, planned: &'r Stack, id: RevisionId) -> &'r str {
    match planned.services.iter().find(|(_, service)| service.revision == id) {
        Some((name, service)) => service.job(name).unwrap_or(name),
        None => records.tasks.values().find(|task| task.revision == id).map_or("", |task| &task.service),
    }
}

/// Whether a new name begins with that of the stack. Any other might be one that another stack needs later.
fn may_take(stack: &str, name: &str) -> bool {
    name.strip_prefix(stack).is_some_and(|rest| rest.is_empty() || rest.starts_with(['_', '-']))
}

/// Whether two external files are the same secret or the same config, whatever their contents.
fn is_same_object(one: &FileAssignment, other: &FileAssignment) -> bool {
    one.name == other.name && one.secret == other.secret
}

/// The stored specifications to which the services of a planned stack return. A way back brings no new one.
fn returning_revisions<'s>(state: &'s State, planned: &'s Stack) -> Vec<(&'s str, &'s Revision)> {
    let present = state.stacks.get(&planned.name);
    let mut returning = Vec::new();
    for (name, service) in &planned.services {
        let deployed = present.and_then(|stack| stack.services.get(name)).map(|deployed| deployed.revision);
        if service.job(name).is_some() || deployed == Some(service.revision) {
            continue;
        }
        if let Some(stored) = state.revisions.get(&service.revision) {
            returning.push((name.as_str(), &**stored));
        }
    }
    returning
}

/// Whether the options of a volume may mount a path or a device of the host: they do not name a remote file system or memory.
fn is_of_host(options: &BTreeMap<String, String>) -> bool {
    let kind = options.get("type").map_or("", String::as_str);
    !options.is_empty() && !matches!(kind, "ceph" | "cifs" | "glusterfs" | "nfs" | "nfs4" | "tmpfs")
}

/// The specifications of a stack's services and tasks, by service.
fn running_revisions<'s>(state: &'s State, stack: &str) -> BTreeSet<(&'s String, RevisionId)> {
    let services = state.stacks.get(stack).into_iter().flat_map(|stack| &stack.services);
    let of_services = services.map(|(name, service)| (name, service.revision));
    of_services.chain(state.stack_tasks(stack).map(|task| (&task.service, task.revision))).collect()
}

/// The folders of the host that the snapshots of a stack have.
fn included_folders(state: &State, stack: &str) -> Vec<String> {
    let policy = state.settings_of(stack).and_then(|settings| settings.policy);
    policy.map(|policy| policy.include.values().cloned().collect()).unwrap_or_default()
}

impl State {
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
        Ok(bound.check_present_data(self, stack)?)
    }
}
