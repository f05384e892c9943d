//! Keeps the record of each stack's grants: what a plan gives, and what it takes away.
//!
//! An *admin* is any initiator that is not bound to stacks. Only an admin's plan gives or takes a right. A stack file or a way back replaces
//! the grants of the services that it states. Any other plan changes only those that it adds to a service or removes from it.
//!
//! An entry of the log changes the record in three steps:
//! 1. [`State::plan_grants`] computes the new record as a part of the plan. A plan does not know who has asked for it, so what it adds is
//!    [`UNSIGNED`].
//! 2. [`State::store_grants`] copies the record into the state. It tells the new grants from the others by their missing author.
//! 3. [`State::sign_grants`] writes the entry's initiator into them. Between two entries, every grant has an author.

mod adopt;
pub(crate) mod host_rights;
pub(super) mod legacy;
pub(crate) mod limits;
mod store;

use std::collections::{BTreeMap, BTreeSet};

use orch_assignment::FileAssignment;
use orch_notice::{self as notice, Notice};
use orch_spec::id::NetworkName;
use orch_spec::model::{MountSource, NetworkMode, ServiceSpec};

use crate::plan::Records;
use crate::state::identity::sha256_hex;
use crate::state::{
    Authored, ChosenRepository, GivenPolicy, Grant, Grants, NetworkDefinition, Revision, SecretId, ServiceRef, Stack,
    StackData, State,
};

/// Remembered secrets of bound clients, for each stack: enough for a dozen new ones in each kept release.
const KEPT_SUPPLIED_SECRETS: usize = 256;
/// The author of what no initiator is known for.
const UNKNOWN_ADMIN: &str = "an admin";
/// The author of a grant or a policy from its plan until the end of its entry.
const UNSIGNED: &str = "";
/// In place of an index in [`ChosenRepository::chosen`]. No entry has it, so no initiator is ever named as the one who has chosen.
const CHOSEN_BY_NO_ENTRY: u64 = 0;

/// The kind of initiator that has asked for a plan. The *author* of a grant is the name of that initiator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Requester {
    Admin,
    BoundClient,
}

impl State {
    /// Adds to a plan the grants that its stack has afterwards. Returns a warning.
    pub(crate) fn plan_grants(&self, records: &mut Records, requester: Requester) -> Option<Notice> {
        if legacy::records_no_grants(self) {
            return None;
        }
        let stack = records.stack.as_ref()?;
        let planned = PlannedStack { state: self, records, stack };
        let before = self.grants.get(&stack.name);
        let mut grants = before.cloned().unwrap_or_default();

        planned.record_services(&mut grants, requester);
        planned.record_removed_services(&mut grants, requester);
        if requester == Requester::BoundClient {
            note_supplied(&mut grants, &records.sent_secrets);
        }

        // `run` and an `up` of single services may create a stack without its policy. That must not end the recorded one.
        let present_policy = self.stacks.get(&stack.name).and_then(|present| present.data.policy.as_ref());
        let mut warning = None;
        if states_whole_stack(records) || present_policy != stack.data.policy.as_ref() {
            warning = planned.record_repository(&mut grants, requester);
            if requester == Requester::Admin {
                planned.record_policy(&mut grants);
            }
        }

        if before != Some(&grants) {
            records.grants = Some(grants);
        }
        warning
    }

    /// The writable bind mounts that an admin has given a stack: the service, the path on the host, and that in the container.
    pub fn given_folders(&self, stack: &str) -> Vec<(&str, &str, &str)> {
        let mut folders = Vec::new();
        for (service, entries) in self.grants.get(stack).into_iter().flat_map(|grants| &grants.services) {
            for grant in given_among(entries) {
                if let Grant::Bind(mount) = grant
                    && let MountSource::Bind { path, .. } = &mount.source
                    && !mount.read_only
                {
                    folders.push((service.as_str(), path.as_str(), mount.target.as_str()));
                }
            }
        }
        folders
    }
}

/// The present specifications of a stack's services.
pub(crate) fn present_revisions<'s>(state: &'s State, stack: &str) -> impl Iterator<Item = &'s Revision> {
    let services = state.stacks.get(stack).into_iter().flat_map(|stack| stack.services.values());
    services.map(|service| &**state.revision(service.revision))
}

/// The grants that an admin has given a stack.
pub(crate) fn given<'s>(state: &'s State, stack: &str) -> impl Iterator<Item = &'s Grant> + use<'s> {
    let services = state.grants.get(stack).into_iter().flat_map(|grants| grants.services.values());
    services.flat_map(|entries| given_among(entries))
}

pub(crate) fn is_given(state: &State, stack: &str, grant: &Grant) -> bool {
    given(state, stack).any(|given| given == grant)
}

/// The grants that an admin has given one service.
pub(crate) fn given_to<'s>(state: &'s State, service: ServiceRef<'_>) -> Vec<&'s Grant> {
    let Some(grants) = state.grants.get(service.stack) else { return Vec::new() };
    let Some(entries) = grants.services.get(service.name) else { return Vec::new() };
    given_among(entries).collect()
}

/// The grants of admins. The entries of a bound client give no right: they only keep a name from the clients of other stacks.
pub(crate) fn given_among(entries: &[Authored]) -> impl Iterator<Item = &Grant> {
    entries.iter().filter(|entry| !entry.is_of_bound_client).map(|entry| &entry.grant)
}

/// Whether a bound client has sent a secret with this digest, now or earlier.
pub(crate) fn is_supplied(state: &State, records: &Records, stack: &str, digest: &String) -> bool {
    records.sent_secrets.contains(digest)
        || state.grants.get(stack).is_some_and(|grants| grants.supplied.contains(digest))
}

pub(crate) fn secret_id(file: &FileAssignment) -> SecretId {
    if file.external { SecretId::External(file.name.clone()) } else { SecretId::Content(file.digest.clone()) }
}

/// The secrets of a stack's `x-snapshots`, by key.
pub(crate) fn policy_keys(data: &StackData) -> BTreeMap<String, SecretId> {
    let mut keys = BTreeMap::new();
    for (key, secret) in &data.secrets {
        let id = if secret.external {
            SecretId::External(secret.name.clone())
        } else {
            SecretId::Content(secret.content.as_ref().map(|content| sha256_hex(&content.0)).unwrap_or_default())
        };
        keys.insert(key.clone(), id);
    }
    keys
}

impl GivenPolicy {
    /// Whether a stack has this policy. A file may have newer keys to the same repository.
    pub(crate) fn is_in(&self, data: &StackData) -> bool {
        if data.policy.as_ref() != Some(&self.policy) {
            return false;
        }

        self.keys.iter().all(|(key, id)| match (id, data.secrets.get(key)) {
            (SecretId::External(name), Some(secret)) => secret.external && secret.name == *name,
            (SecretId::Content(_), Some(secret)) => !secret.external,
            (_, None) => false,
        })
    }
}

/// A definition without what has no effect.
pub(crate) fn without_labels(definition: &NetworkDefinition) -> NetworkDefinition {
    NetworkDefinition { labels: BTreeMap::new(), ..definition.clone() }
}

/// A stack as a plan leaves it.
#[derive(Clone, Copy)]
struct PlannedStack<'s> {
    state: &'s State,
    records: &'s Records,
    stack: &'s Stack,
}

impl PlannedStack<'_> {
    /// The owner and the definition of a network. A release remembers those that `down` has removed.
    fn network(self, key: &str, name: &NetworkName) -> Option<(String, NetworkDefinition)> {
        if let Some(network) = self.records.networks.get(name).or_else(|| self.state.networks.get(name)) {
            let network = network.planned();
            return Some((network.stack.clone(), without_labels(&network.definition)));
        }

        let release = self.state.releases.get(&self.stack.name)?.present()?;
        let released = release.networks.get(key)?;
        if released.external {
            return None;
        }
        Some((self.stack.name.clone(), without_labels(&released.into())))
    }

    /// The grants that a version of a service needs. Of its settings that reach the host, not all are listed: see [`host_grants`].
    fn grants_of(self, revision: &Revision) -> Vec<Grant> {
        let spec = &revision.spec;
        let mut grants = host_grants(spec);
        grants.extend(self.network_grants(revision));
        grants.extend(self.volume_grants(revision));
        grants.extend(file_grants(revision));
        grants.extend(route_grants(revision));
        grants.extend(spec.container_name.clone().map(Grant::ContainerName));
        grants.extend(spec.further_images().chain([&spec.image]).cloned().map(Grant::Image));
        grants
    }

    fn network_grants(self, revision: &Revision) -> Vec<Grant> {
        let mut grants = Vec::new();
        for (key, name) in &revision.networks {
            let Some((owner, definition)) = self.network(key, name) else { continue };

            // A stack that only joins the network of another does not get its interface or its subnets.
            if owner == self.stack.name {
                if limits::beyond_network(&definition).is_some() {
                    grants.push(Grant::Interface { network: name.clone(), definition });
                } else {
                    grants.extend(limits::declared_subnets(&definition).into_iter().map(Grant::Subnet));
                }
            }
            grants.push(Grant::Network { name: name.clone(), owner });
        }
        grants
    }

    fn volume_grants(self, revision: &Revision) -> Vec<Grant> {
        let mut grants = Vec::new();
        for name in revision.volumes.values() {
            let Some(volume) = self.records.volumes.get(name).or_else(|| self.state.volumes.get(name)) else {
                continue;
            };

            grants.push(Grant::Volume { name: name.clone(), owner: volume.stack.clone() });
            if !volume.driver_opts.is_empty() {
                grants.push(Grant::VolumeOptions { volume: name.clone(), options: volume.driver_opts.clone() });
            }
        }
        grants
    }

    /// Records the grants of each service that the plan changes or states.
    fn record_services(self, grants: &mut Grants, requester: Requester) {
        let Self { state, records, stack } = self;
        let present = state.stacks.get(&stack.name);

        for (name, service) in &stack.services {
            let is_run_of_job = service.job(name).is_some();
            let is_stated = records.stated.as_ref().is_some_and(|stated| stated.services.contains(name));
            let deployed = present.and_then(|present| present.services.get(name)).map(|deployed| deployed.revision);
            let is_untouched = deployed == Some(service.revision) && !is_stated;
            if is_run_of_job || is_untouched {
                continue;
            }

            let revision = records.revisions.get(&service.revision).unwrap_or_else(|| state.revision(service.revision));
            let new = self.grants_of(revision);
            let entries = grants.services.entry(name.clone()).or_default();
            if requester == Requester::BoundClient {
                replace_entries_of_clients(entries, new);
                continue;
            }

            let old = deployed.map(|id| self.grants_of(state.revision(id)));
            if let Some(old) = &old {
                forget_dropped_secrets(&mut grants.supplied, old, &new);
            }
            match old {
                Some(old) if !is_stated => record_difference(entries, &old, new),
                _ => replace_all_entries(entries, new),
            }
        }
    }

    /// A whole file ends the grants of the services that it lacks, and so does an admin who removes one service of several.
    fn record_removed_services(self, grants: &mut Grants, requester: Requester) {
        let Self { state, records, stack } = self;
        let present = state.stacks.get(&stack.name);
        // Grants outlive a `down`, so that a bound client can bring the stack back.
        let is_down = stack.removing.is_some() || stack.services.is_empty();

        for (name, entries) in &mut grants.services {
            let was_deployed = present.is_some_and(|present| present.services.contains_key(name));
            let is_removed = was_deployed && !is_down && !stack.services.contains_key(name);
            let has_left_file = states_whole_stack(records) && !stack.is_of_file(name);
            match requester {
                Requester::Admin if is_removed || has_left_file => entries.clear(),
                Requester::BoundClient if has_left_file => entries.retain(|entry| !entry.is_of_bound_client),
                Requester::Admin | Requester::BoundClient => {}
            }
        }

        grants.services.retain(|_, entries| !entries.is_empty());
    }

    /// Records the `x-snapshots` of an admin's plan.
    fn record_policy(self, grants: &mut Grants) {
        let data = &self.stack.data;
        let Some(policy) = data.policy.clone() else {
            grants.policy = None;
            return;
        };

        let keys = policy_keys(data);
        let author = match grants.policy.take() {
            Some(recorded) if recorded.policy == policy && recorded.keys == keys => recorded.author,
            _ => UNSIGNED.to_owned(),
        };
        grants.policy = Some(GivenPolicy { policy, keys, has_bound_repo: data.has_bound_repo, author });
    }

    /// Records where the stack's backups go. Returns a warning if a stack file takes over the repository of a removed client.
    fn record_repository(self, grants: &mut Grants, requester: Requester) -> Option<Notice> {
        let Self { state, records, stack } = self;
        let Some(repo) = stack.data.repo() else {
            grants.repository = None;
            return None;
        };
        let is_bound = stack.data.has_bound_repo;
        let mut choice = ChosenRepository { repo: repo.clone(), client: None, is_bound, chosen: state.index };

        // A user who deploys a whole file with the repository of a removed client chooses that repository again.
        let is_whole_file = records.stated.as_ref().is_some_and(|stated| stated.is_whole && stated.is_file);
        if is_whole_file && let Some(client) = grants.former_repo_client(stack, &state.security.clients) {
            let warning = notice::backups_return_to_repository(&stack.name, &repo, &client);
            grants.repository = Some(choice);
            return Some(warning);
        }

        if grants.repository.as_ref().is_some_and(|recorded| recorded.repo == *repo) {
            return None;
        }

        // A bound client that returns to an admin's repository has not chosen it.
        if requester == Requester::BoundClient && !is_bound {
            choice.chosen = CHOSEN_BY_NO_ENTRY;
        }
        grants.repository = Some(choice);
        None
    }
}

/// Each bind, the log driver and a shared network of a service, and only the first of its other settings that reach the host.
///
/// A service with `privileged` and `cap_add` gets one [`Grant::HostAccess`]. That grant allows a bound client nothing: it marks the service as
/// one that only an admin may deploy, and for that one setting is enough.
fn host_grants(spec: &ServiceSpec) -> Vec<Grant> {
    let mut rest = spec.clone();
    let binds = rest.volumes.extract_if(.., |mount| matches!(mount.source, MountSource::Bind { .. }));
    let mut grants: Vec<Grant> = binds.map(Grant::Bind).collect();
    grants.extend(rest.logging.take().map(Grant::Logging));
    if let NetworkMode::Service(other) = &spec.network_mode {
        grants.push(Grant::NetworkOf(other.clone()));
    }

    let has_log_drivers = false;
    grants.extend(host_rights::beyond_container(&rest, has_log_drivers).map(Grant::HostAccess));
    grants
}

/// The secrets and configs of a service.
fn file_grants(revision: &Revision) -> Vec<Grant> {
    let mut grants = Vec::new();
    for file in &revision.files {
        if file.external {
            grants.push(Grant::External { name: file.name.clone(), is_secret: file.secret, is_mounted: true });
        } else if file.secret {
            grants.push(Grant::Secret(file.digest.clone()));
        }
    }
    for file in revision.unmounted_secrets.values() {
        if file.external {
            grants.push(Grant::External { name: file.name.clone(), is_secret: file.secret, is_mounted: false });
        }
    }
    grants
}

fn route_grants(revision: &Revision) -> impl Iterator<Item = Grant> {
    revision.routes.iter().map(|route| Grant::Route {
        host: route.host.clone(),
        path: route.path.clone(),
        users: route.basic_auth.as_ref().and_then(|key| revision.unmounted_secrets.get(key)).map(secret_id),
        forward_auth: route.forward_auth.clone(),
    })
}

/// Whether a plan is that of a stack file or a way back, and names no single services.
fn states_whole_stack(records: &Records) -> bool {
    records.stated.as_ref().is_some_and(|stated| stated.is_whole)
}

/// For a service that a bound client deploys. What an admin has given stays, even if the client's version does not use it.
fn replace_entries_of_clients(entries: &mut Vec<Authored>, new: Vec<Grant>) {
    entries.retain(|entry| !entry.is_of_bound_client || new.contains(&entry.grant));
    add(entries, new, Requester::BoundClient);
}

/// For a service that an admin states or creates. The admin gives all that it has, also what a bound client had set first.
fn replace_all_entries(entries: &mut Vec<Authored>, new: Vec<Grant>) {
    entries.retain(|entry| !entry.is_of_bound_client && new.contains(&entry.grant));
    add(entries, new, Requester::Admin);
}

/// For a service that an admin changes without stating it. A new content of one secret must not turn all that a bound client has set
/// into the admin's grants.
fn record_difference(entries: &mut Vec<Authored>, old: &[Grant], mut new: Vec<Grant>) {
    entries.retain(|entry| new.contains(&entry.grant) || !old.contains(&entry.grant));
    new.retain(|grant| !old.contains(grant));
    add(entries, new, Requester::Admin);
}

/// A secret that an admin takes from a service no longer counts as sent by a bound client: the client could otherwise roll back to it.
fn forget_dropped_secrets(supplied: &mut Vec<String>, old: &[Grant], new: &[Grant]) {
    for grant in old {
        if let Grant::Secret(dropped) = grant
            && !new.contains(grant)
        {
            supplied.retain(|digest| digest != dropped);
        }
    }
}

/// Adds the grants that a service lacks.
fn add(entries: &mut Vec<Authored>, grants: Vec<Grant>, requester: Requester) {
    let is_of_bound_client = requester == Requester::BoundClient;
    for grant in grants {
        if entries.iter().all(|entry| entry.grant != grant) {
            entries.push(Authored { grant, author: UNSIGNED.to_owned(), is_of_bound_client });
        }
    }
}

/// Remembers the secrets that a bound client has sent as the latest ones, and forgets the oldest.
fn note_supplied(grants: &mut Grants, digests: &BTreeSet<String>) {
    grants.supplied.retain(|digest| !digests.contains(digest));

    let room = KEPT_SUPPLIED_SECRETS.saturating_sub(digests.len());
    let surplus = grants.supplied.len().saturating_sub(room);
    grants.supplied.drain(..surplus);

    grants.supplied.extend(digests.iter().cloned());
}

/// Gives an author to what has none.
fn sign(grants: &mut Grants, author: &str) {
    for entry in grants.services.values_mut().flatten() {
        if entry.author == UNSIGNED {
            author.clone_into(&mut entry.author);
        }
    }
    if let Some(policy) = &mut grants.policy
        && policy.author == UNSIGNED
    {
        author.clone_into(&mut policy.author);
    }
}

/// The repository of an image: its name without tag, digest and default registry.
pub(crate) fn repository(image: &str) -> &str {
    let name = image.split('@').next().unwrap_or(image);
    let name = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(name, _)| name);
    let name = name.strip_prefix("docker.io/").or_else(|| name.strip_prefix("index.docker.io/")).unwrap_or(name);
    name.strip_prefix("library/").unwrap_or(name)
}

/// `None` = the grant is not that of a route.
pub(crate) fn route_host_and_path(grant: &Grant) -> Option<(&str, &str)> {
    if let Grant::Route { host, path, .. } = grant { Some((host, path)) } else { None }
}
