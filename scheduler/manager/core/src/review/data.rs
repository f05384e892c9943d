//! Refuses plans that would hide data, let data expire that was meant to stay, or let a stack copy change its original.

use std::collections::BTreeSet;

use orch_notice::{self as notice, Notice};
use orch_spec::model::NetworkMode;

use crate::admission::effects::Effects;
use crate::consequence::Store;
use crate::error::DataFault;
use crate::plan::Records;
use crate::situation::Situation;
use crate::state::{Folder, State, Task, Volume, data_binds};

/// No option makes data expire that was meant to stay: a stack with a time to live has only volumes that it has made itself.
pub(super) fn check_expiry(effects: Effects<'_>) -> Result<(), DataFault> {
    let state = effects.state;
    let Some(stack) = effects.records.stack.as_ref().filter(|stack| stack.data.expires_at.is_some()) else {
        return Ok(());
    };
    let name = &stack.name;
    let present = effects.present();

    if present.is_some_and(|present| present.data.expires_at.is_none()) {
        return Err(DataFault::Lasting { what: format!("stack {name} exists") });
    }
    if present.is_none() {
        let left = left_volumes(effects, name);
        if !left.is_empty() {
            return Err(DataFault::Lasting { what: format!("stack {name} has volumes ({})", left.join(", ")) });
        }
    }

    // A node may have a volume without a record, such as an imported one.
    let adopted =
        effects.new_volumes().find(|volume| volume.stack == *name && state.stamps(&volume.name).next().is_some());
    if let Some(volume) = adopted.or(effects.records.taken_volumes(state).next()) {
        return Err(DataFault::Lasting { what: format!("volume {} exists", volume.name) });
    }
    Ok(())
}

/// The volumes that a stack which is down has left, and that its plan takes over.
fn left_volumes(effects: Effects<'_>, stack: &str) -> Vec<String> {
    let state = effects.state;
    let named = state.volumes.values().filter(|volume| volume.stack == stack);
    let mut left: Vec<String> = named.map(|volume| volume.name.clone()).collect();

    let slots: BTreeSet<_> = effects.new_tasks().map(|task| (&task.service, task.slot)).collect();
    for (_, name, volume) in state.anonymous_volumes(stack) {
        if !volume.removing && slots.contains(&(&volume.service, volume.slot)) && *name == volume.name_of_slot() {
            left.push(format!("{name} at {} of {}", volume.path, volume.service));
        }
    }
    left
}

/// Refuses new replicas for a service that waits for its written folder. They would begin on the empty mount point, which only `up` may ask for.
pub(super) fn check_awaited_folders(effects: Effects<'_>) -> Result<(), DataFault> {
    let state = effects.state;
    let Some(stack) = effects.records.stack.as_ref().filter(|stack| state.awaits_folders(&stack.name)) else {
        return Ok(());
    };

    let replicas = effects.new_tasks().filter(|task| task.is_replica());
    let started = replicas.map(|task| (&task.service, effects.revision(task.revision)));
    for (service, revision) in started.chain(effects.changed_services()) {
        // The disk may be back since the last survey.
        if revision.spec.deploy.mode.is_job() || state.service_tasks(&stack.name, service).any(Task::has_process) {
            continue;
        }

        let mut written = data_binds(&revision.spec).filter(|(_, mount)| !mount.read_only);
        if let Some((path, _)) =
            written.find(|(path, _)| state.folder(&stack.name, path).is_some_and(Folder::is_awaited))
        {
            return Err(DataFault::awaited_folder(path));
        }
    }
    Ok(())
}

/// Refuses `driver_opts` for a volume that a node has files of: its containers would not find them.
pub(super) fn check_hidden_files(effects: Effects<'_>) -> Result<(), DataFault> {
    for volume in effects.new_volumes() {
        if !volume.driver_opts.is_empty() && effects.state.stamps(&volume.name).next().is_some() {
            return Err(DataFault::Hidden { volume: volume.name.clone() });
        }
    }
    Ok(())
}

/// Refuses a specification with which a stack copy would reach the data or the addresses of its original.
pub(super) fn check_copy(effects: Effects<'_>) -> Result<(), DataFault> {
    let Some(stack) = &effects.records.stack else { return Ok(()) };
    let Some(copy) = &stack.data.copy else { return Ok(()) };

    for (service, revision) in effects.changed_services() {
        let written: Vec<&Volume> = revision.written_volumes().filter_map(|name| effects.volume(name)).collect();
        let foreign = written.iter().find(|volume| volume.stack != stack.name && volume.copy.as_ref() != Some(copy));
        let what = if let Some(volume) = foreign {
            format!("write to the volume {} of others", volume.name)
        } else if let Some(volume) = written.iter().find(|volume| names_lasting_file_system(volume)) {
            format!("write to the file system that the `driver_opts` of volume {} name", volume.name)
        } else if revision.spec.network_mode == NetworkMode::Host {
            "use the network of the host".to_owned()
        } else if revision.spec.ports.iter().any(|port| port.host_ip != Some(copy.address().into())) {
            format!("publish a port on another address than {}", copy.address())
        } else {
            continue;
        };
        return Err(DataFault::NotInCopy { service: service.clone(), stack: stack.name.clone(), what });
    }
    Ok(())
}

/// Whether the `driver_opts` of a volume name a file system other than a tmpfs. The original of a copy mounts the same one.
fn names_lasting_file_system(volume: &Volume) -> bool {
    !volume.driver_opts.is_empty() && volume.driver_opts.get("type").is_none_or(|kind| kind != "tmpfs")
}

/// Warns of each service that mounts a volume with `x-replicate` beside one without: they can only fail over together.
pub(super) fn lost_failovers(effects: Effects<'_>) -> impl Iterator<Item = Notice> {
    effects.changed_services().filter_map(move |(service, revision)| {
        let volumes =
            revision.volumes.values().filter_map(|name| effects.volume(name)).filter(|volume| volume.has_own_files());
        let (replicated, others): (Vec<_>, Vec<_>) = volumes.partition(|volume| volume.replication.is_some());
        let replicated = &replicated.first()?.name;
        let other = &others.first()?.name;
        Some(notice::failover_impossible(&replicated, &service, &other))
    })
}

/// Refuses a reset that would discard the data of another stack.
pub(super) fn check_reset(Effects { state, records }: Effects<'_>) -> Result<(), DataFault> {
    let Some(name) = &records.reset_to else { return Ok(()) };
    let Some((data, other)) = data_of_others(state, records).pop() else { return Ok(()) };

    let why = format!("stack {other} writes to it, too");
    Err(DataFault::NotOwnData { data: data.to_string(), why, name: name.clone() })
}

/// Warns of the data of other stacks that goes back with a restore.
pub(super) fn restored_data_of_others(Effects { state, records }: Effects<'_>) -> Vec<Notice> {
    let shared = data_of_others(state, records).into_iter();
    shared.map(|(data, other)| notice::restore_takes_shared_data(&other, &data)).collect()
}

/// The volumes and folders that a restore gives other data although another stack writes to them, each with that stack.
fn data_of_others<'r>(state: &'r State, records: &'r Records) -> Vec<(&'r Store, &'r str)> {
    let Some(stack) = &records.stack else { return Vec::new() };
    if records.rewritten.is_empty() {
        return Vec::new();
    }

    let situation = Situation::present(state, &stack.name);
    records.rewritten.iter().filter_map(|store| Some((store, situation.other_writer(store)?))).collect()
}
