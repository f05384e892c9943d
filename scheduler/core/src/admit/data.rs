//! Refuses plans that would hide data, or let data expire that was meant to stay.

use std::collections::BTreeSet;

use super::Effects;
use crate::error::DataFault;
use crate::state::AnonymousVolume;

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
