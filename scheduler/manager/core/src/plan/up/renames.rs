//! Keeps a renamed service and its former container from writing to the same data.
//!
//! The plan refuses to create the one while the other exists, even stopped. So neither `start` nor a restore or a boot can start the two.
//! It knows a rename by the image or the mount path, and leaves alone a stack that has both already or ignores orphans.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::Path;

use orch_spec::model::StackSpec;

use super::legacy;
use super::orphans::{orphan_names, orphans};
use crate::error::DataFault;
use crate::plan::draft::Draft;
use crate::state::{Stack, Task};
use crate::volume::twins::Writer;

/// Before the services are planned: removes the orphans if one has their data, or else refuses a service that takes over such data.
pub(crate) fn guard_renames(draft: &mut Draft<'_>, spec: &StackSpec, removes_orphans: bool) -> Result<(), DataFault> {
    if legacy::starts_beside_renamed(draft.state) {
        return Ok(());
    }
    if !removes_orphans {
        return refuse_successors(draft, spec);
    }

    if has_orphan_with_data(draft, spec) {
        orphans(draft, spec, true);
    }
    Ok(())
}

fn has_orphan_with_data(draft: &Draft<'_>, spec: &StackSpec) -> bool {
    let state = draft.state;
    orphan_names(draft, spec).iter().any(|name| {
        let former = Writer::deployed(state, &spec.name, draft.revision(draft.stack.services[name].revision));
        spec.services.values().any(|service| Writer::of_file(state, spec, service).has_common_store(&former))
    })
}

fn refuse_successors(draft: &Draft<'_>, spec: &StackSpec) -> Result<(), DataFault> {
    let state = draft.state;
    let Some(present) = state.stacks.get(&spec.name) else { return Ok(()) };
    let orphaned = orphan_names(draft, spec);
    if orphaned.is_empty() || draft.ignores_orphans || draft.is_way_back() || is_other_part(present, draft, spec) {
        return Ok(());
    }

    let replicas = |name| state.service_tasks(&spec.name, name).filter(|task| task.is_replica() && !task.is_retiring());
    let writer = |task: &Task| Writer::deployed(state, &spec.name, state.revision(task.revision));
    let running: Vec<Writer<'_>> =
        spec.services.keys().filter_map(|name| replicas(name).find(|task| task.has_process())).map(writer).collect();

    let is_server = |task: &&Task| !state.is_meant_to_complete(task) && !state.has_completed(task);
    for orphan in orphaned.iter().filter_map(|name| replicas(name).find(is_server)) {
        let former = writer(orphan);
        for (name, service) in &spec.services {
            let deployed = present.services.get(name).map(|record| state.revision(record.revision));
            if deployed.is_some_and(|revision| Writer::deployed(state, &spec.name, revision).has_common_store(&former))
            {
                continue;
            }

            if let Some(store) = Writer::of_file(state, spec, service).data_taken_from(&former, &running) {
                return Err(DataFault::Renamed { service: name.clone(), store, twin: orphan.container_name.clone() });
            }
        }
    }
    Ok(())
}

/// Whether the file is no new version of the stack's last one, but adds services to its project, as `-f tools.yaml` does.
fn is_other_part(present: &Stack, draft: &Draft<'_>, spec: &StackSpec) -> bool {
    let has_same_file = !file_names(&present.files).is_disjoint(&file_names(&draft.stack.files));
    !has_same_file && !spec.services.keys().any(|name| present.is_of_file(name))
}

/// Each job of CI may have another folder.
fn file_names(files: &[String]) -> BTreeSet<&OsStr> {
    files.iter().filter_map(|file| Path::new(file).file_name()).collect()
}
