//! Refuses plans whose containers would lack a protection that their file asks for: `encrypted` networks and `x-egress`.

use orch_spec::assignment::NetworkName;

use super::draft::Records;
use crate::error::ProtectionFault;
use crate::rules;
use crate::state::{Network, Revision, RevisionId, State};

fn network<'s>(state: &'s State, records: &'s Records, name: &NetworkName) -> Option<&'s Network> {
    records.networks.get(name).or_else(|| state.networks.get(name)).map(Network::planned)
}

fn revision<'s>(state: &'s State, records: &'s Records, id: RevisionId) -> &'s Revision {
    records.revisions.get(&id).unwrap_or_else(|| state.revision(id))
}

/// Checks a plan that applies services or networks.
pub(crate) fn check_protection(state: &State, records: &Records) -> Result<(), ProtectionFault> {
    if state.is_cluster() && state.follows(rules::ENCRYPTION) && !state.encryption.is_on() {
        // Also unchanged networks: an older version has created them with a warning.
        let services = records.stack.iter().flat_map(|stack| stack.services.values());
        let used = services.flat_map(|service| revision(state, records, service.revision).networks.values());
        let new = records.networks.keys().filter(|name| !state.networks.contains_key(*name));
        if let Some(found) =
            used.chain(new).filter_map(|name| network(state, records, name)).find(|it| it.is_encrypted())
        {
            return Err(ProtectionFault::Unencrypted { network: found.name.clone() });
        }
    }
    check_egress(state, records)
}

/// Checks the services and tasks of a plan that have `x-egress`.
pub(crate) fn check_egress(state: &State, records: &Records) -> Result<(), ProtectionFault> {
    let services = records.stack.iter().flat_map(|stack| &stack.services).map(|(name, it)| (name, it.revision, None));
    let tasks = records.tasks.values().filter(|task| !task.is_retiring());
    for (service, id, task) in services.chain(tasks.map(|task| (&task.service, task.revision, Some(task)))) {
        let revision = revision(state, records, id);
        if !revision.limits_egress {
            continue;
        }
        let fault = |why| ProtectionFault::Egress { service: service.clone(), why };
        revision.spec.egress().map_err(fault)?;
        let mut names = revision.networks.values().chain(task.into_iter().flat_map(|task| task.networks()));
        if let Some(name) = names.find(|name| network(state, records, name).is_some_and(|it| it.lan.is_some())) {
            return Err(fault(format!("`x-egress` cannot be combined with the macvlan or ipvlan network {name}")));
        }
    }
    Ok(())
}
