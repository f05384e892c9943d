//! The DNS names of a stack's tasks and services.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use orch_spec::assignment::{DesiredTask, Health, NetworkName, Row, TaskState, Topic};

use super::task::TaskInputs;
use crate::state::Serving;
use crate::tables::Tables;

/// A name resolves to its addresses of the first rank that has any.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Virtual,
    Healthy,
    Running,
    /// It has no address, and only makes the name exist.
    Declared,
}

type Name = (NetworkName, String);
/// What one task offers for a name.
type Candidate = (Rank, Option<IpAddr>);

/// The names of one stack.
#[derive(Debug, Clone, Default)]
pub(super) struct StackNames {
    /// Sorted, and repeated for each task that offers the same.
    candidates: BTreeMap<Name, Vec<Candidate>>,
    /// What the tables have of the names that have changed since [`StackNames::write_rows`].
    written: BTreeMap<Name, BTreeSet<Option<IpAddr>>>,
}

impl StackNames {
    /// Replaces the candidates of one task.
    pub(super) fn replace(&mut self, former: Option<&TaskInputs>, present: Option<&TaskInputs>) {
        let [former, present] = [former, present].map(|it| it.map(candidates).unwrap_or_default());
        for (name, candidate) in former.difference(&present) {
            let all = self.edit(name);
            if let Ok(place) = all.binary_search(candidate) {
                all.remove(place);
            }
        }
        for (name, candidate) in present.difference(&former) {
            let all = self.edit(name);
            all.insert(all.partition_point(|other| other <= candidate), *candidate);
        }
    }

    fn edit(&mut self, name: &Name) -> &mut Vec<Candidate> {
        let all = self.candidates.entry(name.clone()).or_default();
        self.written.entry(name.clone()).or_insert_with(|| chosen(all));
        all
    }

    /// Brings the rows of the changed names up to date.
    pub(super) fn write_rows(&mut self, tables: &mut Tables) {
        for (name, former) in std::mem::take(&mut self.written) {
            let present = chosen(&self.candidates[&name]);
            if present.is_empty() {
                self.candidates.remove(&name);
            }
            let (topic, name) = (Topic::Network(name.0), name.1);
            present.difference(&former).for_each(|address| tables.add(&topic, Row::Name(name.clone(), *address)));
            former.difference(&present).for_each(|address| tables.remove(&topic, Row::Name(name.clone(), *address)));
        }
    }
}

/// The addresses of a name, and `None` if it exists at all.
fn chosen(candidates: &[Candidate]) -> BTreeSet<Option<IpAddr>> {
    let Some((best, _)) = candidates.first() else { return BTreeSet::new() };
    let addresses = candidates.iter().take_while(|(rank, _)| rank == best).map(|(_, address)| *address);
    [None].into_iter().chain(addresses).collect()
}

/// The rank of a task's own addresses; `None` = it is not reachable by its names.
fn rank(TaskInputs { task, stack, .. }: &TaskInputs) -> Option<Rank> {
    if stack.is_cluster {
        return match task.serving {
            Serving::No | Serving::Leaving => None,
            Serving::Unready => Some(Rank::Running),
            Serving::Ready => Some(Rank::Healthy),
        };
    }
    let runs = matches!(task.status.state, TaskState::Running | TaskState::Paused)
        && matches!(task.assigned, Some(DesiredTask::Running | DesiredTask::Paused));
    runs.then_some(if task.status.health == Health::Unhealthy { Rank::Running } else { Rank::Healthy })
}

fn candidates(inputs: &TaskInputs) -> BTreeSet<(Name, Candidate)> {
    let ranked = |rank: Option<Rank>, addresses: [Option<IpAddr>; 2]| {
        let all = Vec::from_iter(addresses.into_iter().filter_map(|address| Some((rank?, Some(address?)))));
        (!all.is_empty()).then_some(all)
    };
    let mut all = BTreeSet::new();
    for (endpoint, of_endpoint) in inputs.task.endpoints().iter().zip(&inputs.endpoints) {
        let addresses = ranked(rank(inputs), [endpoint.ipv4.map(IpAddr::V4), endpoint.ipv6.map(IpAddr::V6)]);
        let addresses = addresses.unwrap_or_else(|| vec![(Rank::Declared, None)]);
        let vips = ranked(Some(Rank::Virtual), of_endpoint.vips);
        let (own, common) = names(inputs, &endpoint.network, of_endpoint.is_shared_with_original);
        for (names, offered) in [(own, &addresses), (common, vips.as_ref().unwrap_or(&addresses))] {
            for name in names {
                all.extend(offered.iter().map(|it| ((endpoint.network.clone(), name.to_ascii_lowercase()), *it)));
            }
        }
    }
    all
}

/// The names of a task on a network: those that give its own addresses, and those that give the virtual ones if its service has any.
fn names(inputs: &TaskInputs, network: &NetworkName, is_shared_with_original: bool) -> (Vec<String>, Vec<String>) {
    let TaskInputs { task, revision, .. } = inputs;
    let (stack, service, slot) = (&task.stack, &task.service, task.slot);
    let key = revision.networks.iter().find(|(_, name)| *name == network).map(|(key, _)| key);
    // On a network that only users connected it to, a task has its own name and the given aliases, as in Docker.
    let attached = task.attached.get(network);
    let (mut own, mut common) = (vec![task.container_name.clone()], attached.cloned().unwrap_or_default());
    if key.is_none() && attached.is_some() {
        return (own, common);
    }
    if !task.one_off && inputs.stack.is_copy {
        own.extend([format!("{slot}.{service}.{stack}"), format!("tasks.{service}.{stack}")]);
    }
    if is_shared_with_original {
        // The other names are the original's.
        common.extend((!task.one_off).then(|| format!("{service}.{stack}")));
        return (own, common);
    }
    if !task.one_off || task.use_aliases {
        common.extend([service.clone(), format!("{service}.{stack}")]);
        // Swarm's name, which `service ls` shows.
        common.extend(inputs.stack.is_cluster.then(|| format!("{stack}_{service}")));
        let attachment = key.and_then(|key| revision.spec.networks.get(key));
        common.extend(attachment.into_iter().flat_map(|attachment| attachment.aliases.iter().cloned()));
    }
    if !task.one_off {
        own.push(format!("{slot}.{service}"));
        if inputs.stack.is_cluster {
            own.extend([format!("{stack}-{service}-{slot}"), format!("tasks.{service}")]);
            own.extend([format!("tasks.{service}.{stack}"), format!("tasks.{stack}_{service}")]);
        }
    }
    (own, common)
}
