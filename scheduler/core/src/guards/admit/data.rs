//! Refuses plans that would hide data, let data expire that was meant to stay, or let a stack copy change its original.

use std::collections::BTreeSet;

use orch_spec::model::NetworkMode;

use super::Effects;
use crate::error::DataFault;
use crate::state::{AnonymousVolume, Volume};

/// No option makes data expire that was meant to stay: a stack with a time to live has only volumes that it has made itself.
pub(super) fn check_expiry(effects: Effects<'_>) -> Result<(), DataFault> {
    let state = effects.state;
    let Some(stack) = effects.records.stack.as_ref().filter(|it| it.data.expires_at.is_some()) else { return Ok(()) };
    let name = &stack.name;
    let kept = || {
        let named = state.volumes.values().filter(|it| it.stack == *name).map(|it| it.name.clone());
        let slots: BTreeSet<_> = effects.new_tasks().map(|task| (&task.service, task.slot)).collect();
        let is_adopted = |name: &String, it: &AnonymousVolume| {
            !it.removing && slots.contains(&(&it.service, it.slot)) && *name == it.name_of_slot()
        };
        let anonymous = state.anonymous_volumes(name).filter(|(_, name, it)| is_adopted(name, it));
        named
            .chain(anonymous.map(|(_, name, it)| format!("{name} at {} of {}", it.path, it.service)))
            .collect::<Vec<_>>()
    };
    // Such as an imported one, which only its node knows.
    let adopted = effects.new_volumes().find(|it| it.stack == *name && state.stamps(&it.name).next().is_some());
    let what = match (effects.present(), adopted) {
        (Some(present), _) if present.data.expires_at.is_none() => format!("stack {name} exists"),
        (None, _) if !kept().is_empty() => format!("stack {name} has volumes ({})", kept().join(", ")),
        (_, Some(volume)) => format!("volume {} exists", volume.name),
        _ => return Ok(()),
    };
    Err(DataFault::Lasting { what })
}

/// Refuses `driver_opts` for a volume that a node has files of: its containers would not find them.
pub(super) fn check_hidden_files(effects: Effects<'_>) -> Result<(), DataFault> {
    let mut new = effects.new_volumes().filter(|volume| !volume.driver_opts.is_empty());
    let hiding = new.find(|volume| effects.state.stamps(&volume.name).next().is_some());
    hiding.map_or(Ok(()), |volume| Err(DataFault::Hidden { volume: volume.name.clone() }))
}

/// Refuses a specification with which a stack copy would reach the data or the addresses of its original.
pub(super) fn check_copy(effects: Effects<'_>) -> Result<(), DataFault> {
    let Some((stack, copy)) = effects.records.stack.as_ref().and_then(|it| Some((it, it.data.copy.as_ref()?))) else {
        return Ok(());
    };
    for (service, revision) in effects.changed_services() {
        let is_foreign = |it: &&Volume| it.stack != stack.name && it.copy.as_ref() != Some(copy);
        let is_outside =
            |it: &&Volume| !it.driver_opts.is_empty() && it.driver_opts.get("type").is_none_or(|it| it != "tmpfs");
        let what = if let Some(volume) = revision.written_volumes().filter_map(|it| effects.volume(it)).find(is_foreign)
        {
            format!("write to the volume {} of others", volume.name)
        } else if let Some(volume) = revision.written_volumes().filter_map(|it| effects.volume(it)).find(is_outside) {
            format!("write to the file system that the `driver_opts` of volume {} name", volume.name)
        } else if revision.spec.network_mode == NetworkMode::Host {
            "use the network of the host".to_owned()
        } else if revision.spec.ports.iter().any(|it| it.host_ip != Some(copy.address().into())) {
            format!("publish a port on another address than {}", copy.address())
        } else {
            continue;
        };
        return Err(DataFault::NotInCopy { service: service.clone(), stack: stack.name.clone(), what });
    }
    Ok(())
}

/// Warns of each service that mounts a volume with `x-replicate` beside one without: they can only fail over together.
pub(super) fn lost_failovers(effects: Effects<'_>) -> impl Iterator<Item = String> {
    effects.changed_services().filter_map(move |(service, revision)| {
        let volumes = revision.volumes.values().filter_map(|name| effects.volume(name)).filter(|it| it.has_own_files());
        let (replicated, others): (Vec<_>, Vec<_>) = volumes.partition(|it| it.replication.is_some());
        let (replicated, other) = (&replicated.first()?.name, &others.first()?.name);
        Some(format!(
            "volume {replicated} cannot fail over: service {service} also mounts {other}, which has no `x-replicate`"
        ))
    })
}
