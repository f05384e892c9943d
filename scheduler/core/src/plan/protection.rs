//! Refuses plans whose containers would lack a protection that their file asks for: `encrypted` networks, `x-egress` and a `runtime`.

use ipnet::IpNet;
use orch_spec::assignment::{EncryptionStep, NetworkName};

use super::draft::Records;
use crate::error::ProtectionFault;
use crate::rules;
use crate::state::{Network, Revision, RevisionId, State, Task};

/// The addresses that netd gives nodes inside WireGuard.
const INNER_RANGES: [&str; 2] = ["240.0.0.0/20", "fd6f:7263:6877::/116"];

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
    if state.encryption.is_wanted || state.encryption.step != EncryptionStep::Off {
        records.networks.values().try_for_each(check_inner_ranges)?;
    }
    check_runtimes(state, records)?;
    check_egress(state, records)
}

/// Checks the changed services and the new tasks of a plan. What an older version has deployed does not block other services.
pub(crate) fn check_runtimes(state: &State, records: &Records) -> Result<(), ProtectionFault> {
    let services = records.stack.iter().flat_map(|stack| &stack.services).map(|(name, it)| (name, it.revision));
    let changed = services.filter(|(_, id)| records.revisions.contains_key(id));
    let new = records.tasks.values().filter(|task| !state.tasks.contains_key(&task.id));
    changed
        .chain(new.map(|task| (&task.service, task.revision)))
        .try_for_each(|(service, id)| state.check_runtime(service, revision(state, records, id)))
}

impl State {
    /// Refuses a revision whose runtime orch does not provide.
    pub(crate) fn check_runtime(&self, service: &str, revision: &Revision) -> Result<(), ProtectionFault> {
        match revision.spec.check_runtime() {
            Err(runtime) if self.follows(rules::RUNTIMES) => {
                Err(ProtectionFault::Runtime { service: service.to_owned(), runtime })
            }
            _ => Ok(()),
        }
    }
}

/// Refuses a network whose route would take the traffic of all tunnels.
pub(crate) fn check_inner_ranges(network: &Network) -> Result<(), ProtectionFault> {
    let subnets = || network.pools().chain(network.planned().pools()).map(|pool| pool.subnet);
    let mut ranges = INNER_RANGES.iter().filter_map(|text| text.parse::<IpNet>().ok());
    let taken = ranges.find(|range| subnets().any(|subnet| subnet.contains(range) || range.contains(&subnet)));
    taken.map_or(Ok(()), |range| Err(ProtectionFault::InnerRange { network: network.name.clone(), range }))
}

/// Refuses to restart a container that its node would not start again: an older version has created it without its `x-egress`.
pub(super) fn check_restartable(state: &State, task: &Task) -> Result<(), ProtectionFault> {
    let revision = state.revision(task.revision);
    if state.follows(rules::EGRESS) && revision.spec.limits_egress() && !revision.limits_egress {
        let why = "an older orch has created its containers without their `x-egress`; run `orch up`".to_owned();
        return Err(ProtectionFault::Egress { service: task.service.clone(), why });
    }
    Ok(())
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
