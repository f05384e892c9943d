//! Networks and volumes: those of stacks, and those created manually.

mod legacy;

use std::collections::BTreeMap;
use std::net::IpAddr;

use orch_notice as notice;
use orch_spec::id::{NetworkName, TaskId};
use orch_spec::lan::{self, Lan};
use orch_spec::model::{StackSpec, VolumeSpec};
use orch_spec::task::TaskState;

use super::allocate::{self, Claim};
use super::draft::Draft;
use super::revision::{BRIDGE_NETWORK, network_spec};
use super::{Moment, Planned, ResourceKind, Verb};
use crate::error::{Clash, Missing, Refusal, SpecFault};
use crate::log::command::{NewNetwork, NewVolume, ReserveAddress};
use crate::state::{
    Network, NetworkDefinition, NetworkPhase, NodeState, Reservation, State, Task, Volume, reservation_holder,
};
use crate::volume::home::new_id;

/// Maximum length of the name of a network, volume or container. Linux limits file names to 255 bytes, and suffixes are added.
const MAX_NAME_LENGTH: usize = 200;

/// Letters, digits, `.`, `-`, `_`; starts with a letter or digit.
pub(crate) fn is_name(name: &str) -> bool {
    name.len() <= MAX_NAME_LENGTH && orch_spec::name::is_plain(name)
}

/// Creates or updates the networks that a specification uses.
pub(crate) fn ensure_networks(
    draft: &mut Draft<'_>,
    stack: &StackSpec,
    networks: &BTreeMap<String, NetworkName>,
    endpoints: &BTreeMap<NetworkName, usize>,
) -> Result<(), Refusal> {
    for (key, name) in networks {
        if !draft.seen.insert((ResourceKind::Network, name.0.clone())) {
            continue;
        }
        if !is_name(name.as_str()) {
            return Err(SpecFault::Name { kind: "network", name: name.0.clone() }.into());
        }

        let spec = network_spec(stack, key).filter(|spec| spec.name == name.0);
        let count = endpoints.get(name).copied().unwrap_or(1);
        match spec {
            Some(spec) if spec.external => {
                require_network(draft, key, name)?;
                warn_of_local_network(draft, name);
            }
            Some(spec) => ensure_network(draft, key, name, NetworkDefinition::from(&spec), count)?,
            None if name.as_str() == BRIDGE_NETWORK => {
                if draft.network(name).is_none() {
                    add_network(draft, "", BRIDGE_NETWORK, name, NetworkDefinition::default(), count)?;
                }
            }
            None => require_network(draft, key, name)?,
        }

        if draft.network(name).is_some() {
            reserve_fixed_addresses(draft, stack, key, name);
        }
    }
    Ok(())
}

fn warn_of_local_network(draft: &mut Draft<'_>, name: &NetworkName) {
    if legacy::overlooks_local_networks(draft.state) {
        return;
    }

    let is_local = draft.network(name).is_some_and(|network| !network.spans_nodes() && network.lan.is_none());
    if is_local && draft.state.has_several_nodes() {
        draft.warn(notice::network_on_one_node(&name));
    }
}

pub(super) fn require_network(draft: &Draft<'_>, key: &str, name: &NetworkName) -> Result<(), Refusal> {
    match draft.network(name) {
        Some(network) if network.phase != NetworkPhase::Removing => Ok(()),
        _ => {
            let name = name.0.clone();
            let key = key.to_owned();
            let stack = draft.stack.name.clone();
            Err(Missing::External { kind: "network", name, key, stack }.into())
        }
    }
}

fn ensure_network(
    draft: &mut Draft<'_>,
    key: &str,
    name: &NetworkName,
    definition: NetworkDefinition,
    endpoints: usize,
) -> Result<(), Refusal> {
    let stack = draft.stack.name.clone();
    if draft.network(name).is_some_and(|network| draft.state.is_deployed_for(network, &stack)) {
        // After a rollback or a restore, `docker stack rm` still removes it. `up` takes it over.
        if draft.is_way_back() {
            return require_network(draft, key, name);
        }
        let network = draft.network_mut(name);
        network.stack = stack.clone();
        network.key = key.to_owned();
    }

    take_equal_driver(draft, name, &definition.driver);
    let Some(present) = draft.network(name) else {
        return add_network(draft, &stack, key, name, definition, endpoints);
    };
    if present.stack != stack {
        return Err(other_owner(draft, "network", name.as_str(), &present.stack));
    }

    let removing = present.phase == NetworkPhase::Removing;
    let mut change = changed(&present.planned().definition, &definition);
    if change.is_empty()
        && draft.recreates
        && present.planned().lan.is_none()
        && let Some(lan) = lan_of(draft.state, name, &definition)?
    {
        change = format!("moved from a bridge to the LAN of {}", lan.parent);
    }
    if change.is_empty() && !removing {
        if present.planned().definition.labels != definition.labels {
            draft.network_mut(name).planned_mut().definition.labels = definition.labels;
        }
        return Ok(());
    }

    if legacy::replaces_networks_in_use(draft.state) {
        return replace_network(draft, key, name, definition, endpoints, &change);
    }
    let is_in_use = !removing && !present.users.is_empty();
    if is_in_use && !draft.recreates {
        draft.warn(notice::network_not_changed(&name, &change));
        return Ok(());
    }
    replace_network(draft, key, name, definition, endpoints, &change)
}

/// Changes a network of the stack between `overlay` and `bridge` in place. Both reach all nodes, and each is the default of one client.
fn take_equal_driver(draft: &mut Draft<'_>, name: &NetworkName, driver: &str) {
    if !draft.state.is_cluster() || legacy::tells_overlay_from_bridge(draft.state) {
        return;
    }

    let spans = |driver: &str| matches!(driver, "overlay" | "bridge");
    if let Some(present) = draft.network(name)
        && present.stack == draft.stack.name
        && present.is_active()
        && present.definition.driver != driver
        && spans(&present.definition.driver)
        && spans(driver)
    {
        driver.clone_into(&mut draft.network_mut(name).definition.driver);
    }
}

/// The refusal of a network or volume that belongs to the stack `owner`, or to none.
fn other_owner(draft: &Draft<'_>, kind: &'static str, name: &str, owner: &str) -> Refusal {
    let owner =
        if owner.is_empty() { "no stack (it was created manually)".to_owned() } else { format!("stack {owner}") };
    Clash::Owner { kind, name: name.to_owned(), owner, stack: draft.stack.name.clone() }.into()
}

/// Replaces a network under the same name. Only possible if no other stack and no standalone container uses it.
fn replace_network(
    draft: &mut Draft<'_>,
    key: &str,
    name: &NetworkName,
    definition: NetworkDefinition,
    endpoints: usize,
    change: &str,
) -> Result<(), Refusal> {
    let present = draft.network(name).expect("only a network that exists is replaced");
    let strangers = present.users.iter().filter_map(|id| draft.task(id)).filter(|task| task.stack != draft.stack.name);
    let mut users: Vec<String> = strangers.map(|task| task.container_name.clone()).collect();
    users.extend(present.reservations.values().map(|reservation| reservation.name.clone()));

    let mut exited: Vec<TaskId> = Vec::new();
    for task in one_offs_on(draft, present) {
        if task.status.state == TaskState::Exited {
            exited.push(task.id.clone());
        } else {
            users.push(task.container_name.clone());
        }
    }
    if !users.is_empty() {
        return Err(Clash::NetworkShared { name: name.0.clone(), change: change.to_owned(), users }.into());
    }

    for id in &exited {
        draft.retire(id);
        draft.task_operation(Verb::Remove, id, "it cannot outlive its network");
    }

    let lan = lan_of(draft.state, name, &definition)?;
    let (pool4, pool6) = allocate::pools(draft, name, &definition, endpoints, lan.is_some())?;
    let stack = draft.stack.name.clone();
    let key = key.to_owned();
    let created_at = draft.moment.now_ms;
    let successor =
        Network { name: name.clone(), stack, key, definition, lan, pool4, pool6, created_at, ..Network::default() };
    draft.network_mut(name).phase = NetworkPhase::Replacing(Box::new(successor));

    let cause = if change.is_empty() { "it was being removed".to_owned() } else { change.to_owned() };
    draft.object_operation(Verb::Recreate, ResourceKind::Network, name.as_str(), cause);
    Ok(())
}

/// The stack's containers of `run` on a network. They are not recreated, so its replacement would wait for them without end.
fn one_offs_on<'d>(draft: &'d Draft<'_>, network: &Network) -> Vec<&'d Task> {
    if legacy::waits_for_one_offs(draft.state) {
        return Vec::new();
    }

    let users = network.users.iter().filter_map(|id| draft.task(id));
    users.filter(|task| task.stack == draft.stack.name && task.one_off && !task.is_retiring()).collect()
}

fn add_network(
    draft: &mut Draft<'_>,
    stack: &str,
    key: &str,
    name: &NetworkName,
    definition: NetworkDefinition,
    endpoints: usize,
) -> Result<(), Refusal> {
    let lan = lan_of(draft.state, name, &definition)?;
    let (pool4, pool6) = allocate::pools(draft, name, &definition, endpoints, lan.is_some())?;
    let network = Network {
        name: name.clone(),
        stack: stack.to_owned(),
        key: key.to_owned(),
        definition,
        lan,
        pool4,
        pool6,
        created_at: draft.moment.now_ms,
        ..Network::default()
    };
    draft.records.networks.insert(name.clone(), network);
    draft.object_operation(Verb::Create, ResourceKind::Network, name.as_str(), String::new());
    Ok(())
}

/// The LAN to which a new network connects its containers.
fn lan_of(state: &State, name: &NetworkName, definition: &NetworkDefinition) -> Result<Option<Lan>, Refusal> {
    if legacy::makes_only_bridges(state) {
        return Ok(None);
    }
    lan::lan(&definition.driver, &definition.driver_opts).map_err(|bad| {
        let problem = format!("invalid option `{}={}`; use {}", bad.key, bad.value, bad.possible);
        SpecFault::Network { network: name.clone(), problem }.into()
    })
}

/// Reserves the fixed addresses of services, whether they run or not.
fn reserve_fixed_addresses(draft: &mut Draft<'_>, stack: &StackSpec, key: &str, name: &NetworkName) {
    let prefix = format!("{}/", stack.name);
    let mut declared = BTreeMap::new();
    for (service, spec) in &stack.services {
        let Some(attachment) = spec.networks.get(key) else { continue };
        for address in [attachment.ipv4_address, attachment.ipv6_address].into_iter().flatten() {
            declared.insert(address, format!("{prefix}{service}"));
        }
    }

    if let Some(network) = draft.network(name) {
        let reserved = network.planned().pools().flat_map(|pool| pool.reserved.clone());
        let of_stack: BTreeMap<IpAddr, String> = reserved.filter(|(_, owner)| owner.starts_with(&prefix)).collect();
        if of_stack == declared {
            return;
        }
    }

    for (address, owner) in &declared {
        let service = &owner[prefix.len()..];
        let fixed_name = stack.services[service].container_name.as_deref();
        let is_own =
            |holder: &str| fixed_name == Some(holder) || holder.starts_with(&format!("{}-{service}-", stack.name));
        allocate::warn_of_stale_address(draft, *address, &format!("service {service}"), is_own);
    }

    let planned = draft.network_mut(name).planned_mut();
    for pool in [&mut planned.pool4, &mut planned.pool6].into_iter().flatten() {
        pool.reserved.retain(|_, owner| !owner.starts_with(&prefix));
        let inside = declared.iter().filter(|(address, _)| pool.subnet.contains(*address));
        pool.reserved.extend(inside.map(|(address, owner)| (*address, owner.clone())));
    }
}

/// The differences between two definitions that affect containers.
fn changed(old: &NetworkDefinition, new: &NetworkDefinition) -> String {
    let mut reasons = Vec::new();
    if old.driver != new.driver {
        reasons.push(format!("driver changed ({} → {})", old.driver, new.driver));
    }
    if old.driver_opts != new.driver_opts {
        reasons.push("driver_opts changed".to_owned());
    }
    if old.internal != new.internal {
        reasons.push(format!("internal changed ({} → {})", old.internal, new.internal));
    }
    if old.enable_ipv4 != new.enable_ipv4 {
        reasons.push(format!("enable_ipv4 changed ({} → {})", old.enable_ipv4, new.enable_ipv4));
    }
    if old.enable_ipv6 != new.enable_ipv6 {
        reasons.push(format!("enable_ipv6 changed ({} → {})", old.enable_ipv6, new.enable_ipv6));
    }
    if old.pools != new.pools {
        reasons.push("ipam changed".to_owned());
    }
    reasons.join("; ")
}

/// Creates or updates the volumes that a specification uses.
pub(crate) fn ensure_volumes(
    draft: &mut Draft<'_>,
    stack: &StackSpec,
    volumes: &BTreeMap<String, String>,
) -> Result<(), Refusal> {
    for (key, name) in volumes {
        if !draft.seen.insert((ResourceKind::Volume, name.clone())) {
            continue;
        }
        if !is_name(name) {
            return Err(SpecFault::Name { kind: "volume", name: name.clone() }.into());
        }

        let Some(spec) = stack.volumes.get(key) else { continue };
        take_over_volume(draft, key, spec);
        ensure_volume(draft, &stack.name, key, name, spec)?;
    }
    Ok(())
}

fn ensure_volume(draft: &mut Draft<'_>, stack: &str, key: &str, name: &str, spec: &VolumeSpec) -> Result<(), Refusal> {
    if spec.external {
        return require_volume(draft, stack, key, name);
    }
    let Some(present) = draft.volume(name) else {
        check_supported(draft.state, name, spec)?;
        warn_of_unknown_copies(draft, name);
        add_volume(draft, key, name, spec);
        return Ok(());
    };

    check_volume(present, draft, spec)?;
    if present.labels == spec.labels && !present.removing {
        return Ok(());
    }

    // The node of a volume that is being removed may have removed the files already.
    let data = orch_stamp::Expected::new(new_id(draft.moment.nonce), orch_stamp::Claim::First);
    let volume = draft.volume_mut(name);
    if volume.removing && volume.data.is_some() {
        volume.data = Some(data);
    }
    volume.labels.clone_from(&spec.labels);
    volume.removing = false;
    Ok(())
}

/// Refuses an external volume that neither has a record nor is on a node.
fn require_volume(draft: &mut Draft<'_>, stack: &str, key: &str, name: &str) -> Result<(), Refusal> {
    if draft.volume(name).is_some() {
        return Ok(());
    }
    if draft.state.stamps(name).next().is_none() {
        let name = name.to_owned();
        return Err(Missing::External { kind: "volume", name, key: key.to_owned(), stack: stack.to_owned() }.into());
    }

    // Docker's API creates volumes on the node alone, and a restored state may be older than the volume.
    add_external_volume(draft, name);
    Ok(())
}

/// Records a volume that belongs to no stack.
pub(super) fn add_external_volume(draft: &mut Draft<'_>, name: &str) {
    let name = name.to_owned();
    let driver = "local".to_owned();
    let created_at = draft.moment.now_ms;
    let volume = Volume { name: name.clone(), key: name.clone(), driver, created_at, ..Volume::default() };
    draft.records.volumes.insert(name, volume);
}

/// Gives a stack the volume that `volume create` has made under its default name, as scripts do that fill it before the first `up`.
fn take_over_volume(draft: &mut Draft<'_>, key: &str, spec: &VolumeSpec) {
    if legacy::refuses_created_volumes(draft.state) {
        return;
    }

    let name = &spec.name;
    let stack = draft.stack.name.clone();
    // A way back must not take a volume that the stack has given up since.
    if spec.external || *name != format!("{stack}_{key}") || draft.is_way_back() {
        return;
    }
    if !draft.volume(name).is_some_and(|volume| volume.stack.is_empty() && volume_changes(volume, spec).is_empty()) {
        return;
    }

    let copy = draft.stack.data.copy.clone();
    let volume = draft.volume_mut(name);
    volume.stack.clone_from(&stack);
    key.clone_into(&mut volume.key);
    volume.copy = copy;
    if spec.is_excluded() {
        draft.stack.data.excluded.insert(name.clone());
    }

    draft.plan.settings.push(format!("take over volume {name}"));
    draft.warn(notice::volume_taken_over(&name, &stack));
}

/// After a restore, a node that has not reported yet may have data that the backup does not know.
fn warn_of_unknown_copies(draft: &mut Draft<'_>, name: &str) {
    let state = draft.state;
    if legacy::knows_no_copies(state) {
        return;
    }

    let silent = state.nodes.values().filter(|node| node.volumes.is_none() && node.state != NodeState::Ready);
    let silent: Vec<&str> = silent.map(|node| node.facts.hostname.as_str()).collect();
    if !silent.is_empty() {
        let nodes = silent.join(", ");
        draft.warn(notice::volume_maybe_elsewhere(&name, &nodes));
    }
}

fn check_volume(present: &Volume, draft: &Draft<'_>, spec: &VolumeSpec) -> Result<(), Refusal> {
    if present.stack != draft.stack.name {
        return Err(other_owner(draft, "volume", &present.name, &present.stack));
    }
    let changes = volume_changes(present, spec);
    if changes.is_empty() {
        return Ok(());
    }
    Err(Clash::VolumeChanged { name: present.name.clone(), change: changes.join("; ") }.into())
}

/// How the driver and the options of a stack file differ from those of a volume.
fn volume_changes(present: &Volume, spec: &VolumeSpec) -> Vec<String> {
    let driver = crate::state::volume_driver(spec);
    let mut changes = Vec::new();
    if present.driver != driver {
        changes.push(format!("driver {} → {driver}", present.driver));
    }

    let keys: std::collections::BTreeSet<&String> = present.driver_opts.keys().chain(spec.driver_opts.keys()).collect();
    for key in keys {
        let old = present.driver_opts.get(key).map(String::as_str);
        let new = spec.driver_opts.get(key).map(String::as_str);
        if old != new {
            changes.push(format!("driver_opts {key} {} → {}", old.unwrap_or("unset"), new.unwrap_or("unset")));
        }
    }
    changes
}

/// Refuses unsupported volumes before anything is created. The local driver has the options of mount(8): for a host path or a file system.
fn check_supported(state: &State, name: &str, spec: &VolumeSpec) -> Result<(), Refusal> {
    let fault = |what, hint| SpecFault::Unsupported { of: format!("volume {name}"), what, hint };
    if let Some(driver) = spec.driver.as_deref().filter(|driver| !matches!(*driver, "" | "local")) {
        return Err(fault(format!("driver `{driver}`"), "the only driver is `local`").into());
    }
    if spec.driver_opts.is_empty() || binds_host_path(spec) || mounts_file_system(state, spec) {
        return Ok(());
    }

    let kind = match driver_option(spec, "type") {
        "" => "this combination".to_owned(),
        kind => format!("a device with `type: {kind}`"),
    };
    let hint =
        "use `type`, `device` and `o` as for mount(8); a path of the host is `type: none`, `o: bind`, `device: /path`";
    Err(fault(format!("{kind} in driver_opts"), hint).into())
}

fn driver_option<'v>(spec: &'v VolumeSpec, key: &str) -> &'v str {
    spec.driver_opts.get(key).map_or("", String::as_str)
}

fn binds_host_path(spec: &VolumeSpec) -> bool {
    let is_bind = driver_option(spec, "o").split(',').any(|word| matches!(word, "bind" | "rbind"));
    is_bind && driver_option(spec, "device").starts_with('/')
}

fn mounts_file_system(state: &State, spec: &VolumeSpec) -> bool {
    if legacy::mounts_no_file_systems(state) {
        return false;
    }

    !matches!(driver_option(spec, "type"), "" | "none") && !driver_option(spec, "device").is_empty()
}

/// Records that snapshots leave a volume out, if it has `x-snapshot: false`.
fn record_exclusion(draft: &mut Draft<'_>, name: &str, spec: &VolumeSpec) {
    if legacy::records_no_exclusions(draft.state) {
        return;
    }

    if spec.is_excluded() {
        draft.stack.data.excluded.insert(name.to_owned());
    }
}

pub(super) fn add_volume(draft: &mut Draft<'_>, key: &str, name: &str, spec: &VolumeSpec) {
    record_exclusion(draft, name, spec);

    let volume = Volume {
        name: name.to_owned(),
        stack: draft.stack.name.clone(),
        key: key.to_owned(),
        copy: draft.stack.data.copy.clone(),
        driver: crate::state::volume_driver(spec),
        driver_opts: spec.driver_opts.clone(),
        labels: spec.labels.clone(),
        created_at: draft.moment.now_ms,
        ..Volume::default()
    };
    draft.records.volumes.insert(name.to_owned(), volume);
    draft.object_operation(Verb::Create, ResourceKind::Volume, name, String::new());
}

/// Creates a network manually.
pub(crate) fn plan_network(state: &State, request: &NewNetwork, moment: Moment) -> Result<Planned, Refusal> {
    if !is_name(request.name.as_str()) {
        return Err(SpecFault::Name { kind: "network", name: request.name.0.clone() }.into());
    }
    if state.networks.contains_key(&request.name) {
        return Err(Clash::Exists { kind: "network", name: request.name.0.clone() }.into());
    }

    let NetworkDefinition { driver, .. } = &request.definition;
    if lan::is_lan_driver(driver) && lan_of(state, &request.name, &request.definition)?.is_none() {
        let problem = if legacy::makes_only_bridges(state) {
            format!("a manager of an older version does not support the driver `{driver}`; upgrade all managers first")
        } else {
            format!(
                "the driver `{driver}` needs the option `parent`, the host's interface on the LAN (`-o parent=eth0`)"
            )
        };
        return Err(SpecFault::Network { network: request.name.clone(), problem }.into());
    }

    let mut draft = Draft::new(state, "", moment);
    add_network(&mut draft, "", request.name.as_str(), &request.name, request.definition.clone(), 1)?;
    // On every node at once: standalone containers may use it at any time.
    draft.network_mut(&request.name).nodes = state.nodes.keys().cloned().collect();
    Ok(without_stack(draft))
}

/// Creates a volume manually.
pub(crate) fn plan_volume(state: &State, request: &NewVolume, moment: Moment) -> Result<Planned, Refusal> {
    if !is_name(&request.name) {
        return Err(SpecFault::Name { kind: "volume", name: request.name.clone() }.into());
    }
    if state.volumes.contains_key(&request.name) {
        return Err(Clash::Exists { kind: "volume", name: request.name.clone() }.into());
    }

    let mut draft = Draft::new(state, "", moment);
    let driver = if request.driver.is_empty() { "local".to_owned() } else { request.driver.clone() };
    let driver_opts = request.driver_opts.clone();
    let labels = request.labels.clone();
    let spec = VolumeSpec { driver: Some(driver), driver_opts, labels, ..VolumeSpec::default() };
    add_volume(&mut draft, &request.name, &request.name, &spec);
    draft.volume_mut(&request.name).nodes = state.nodes.keys().cloned().collect();
    Ok(without_stack(draft))
}

/// Assigns addresses to a standalone container.
pub(crate) fn plan_reservation(state: &State, request: &ReserveAddress, moment: Moment) -> Result<Planned, Refusal> {
    let present = state.networks.get(&request.network).filter(|network| network.is_active());
    let Some(present) = present else { return Err(Missing::Network(request.network.0.clone()).into()) };

    let mut draft = Draft::new(state, "", moment);
    let mut fixed = [request.ipv4.map(IpAddr::V4), request.ipv6.map(IpAddr::V6)];
    if let Some(held) = present.reservations.get(&request.holder) {
        fixed = [fixed[0].or(held.ipv4.map(IpAddr::V4)), fixed[1].or(held.ipv6.map(IpAddr::V6))];
    }
    let holder = reservation_holder(&request.holder);
    let claim = Claim { holder: holder.clone(), name: &request.name, fixed, replaces: None };
    let grant = allocate::addresses(&mut draft, &request.network, &claim)?;

    let reservation = Reservation {
        name: request.name.clone(),
        aliases: request.aliases.clone(),
        ipv4: grant.ipv4,
        ipv6: grant.ipv6,
        mac: request.mac.clone(),
        node: request.node.clone().filter(|node| state.nodes.contains_key(node)),
    };
    let network = draft.network_mut(&request.network);
    // A stack's network exists only on nodes that use it.
    network.nodes.extend(reservation.node.clone());
    if let Some(old) = network.reservations.insert(request.holder.clone(), reservation) {
        // If an address has changed, the old one is released.
        let granted = [grant.ipv4.map(IpAddr::V4), grant.ipv6.map(IpAddr::V6)];
        for address in [old.ipv4.map(IpAddr::V4), old.ipv6.map(IpAddr::V6)].into_iter().flatten() {
            if granted.contains(&Some(address)) {
                continue;
            }
            for pool in [&mut network.pool4, &mut network.pool6].into_iter().flatten() {
                pool.release(address, &holder);
            }
        }
    }

    let mut planned = without_stack(draft);
    planned.answer.addresses = (grant.ipv4, grant.ipv6);
    Ok(planned)
}

fn without_stack(draft: Draft<'_>) -> Planned {
    let mut planned = draft.finish();
    planned.records.stack = None;
    planned
}
