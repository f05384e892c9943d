//! What a command must know of the stacks before it reads its file: their projects, their host names, and the folders of an admin.

use std::collections::BTreeSet;

use axum::extract::State as Inject;
use axum::{Extension, Json};
use orch_api::control::{GivenFolder, StackSource};
use orch_core::{StackData, State};
use orch_spec::snapshot::is_folder;

use super::{Injected, Reply, legacy};
use crate::peer::guard::Admitted;

pub(super) async fn list(Inject(server): Injected, caller: Option<Extension<Admitted>>) -> Reply<Vec<StackSource>> {
    let bound_to = caller.map(|caller| caller.0.stacks).unwrap_or_default();
    if let Some(data) = &server.data {
        // A folder that came with files may have been written to since its last survey.
        for stack in &bound_to {
            let has_code =
                |state: &State| state.given_folders(stack).iter().any(|(_, path, _)| state.is_code_folder(stack, path));
            if server.control.read(has_code) {
                data.survey_folders(stack, BTreeSet::new(), false).await;
            }
        }
    }

    let is_bound = !bound_to.is_empty();
    Ok(Json(server.control.read(|state| sources(state, is_bound))))
}

/// Those of the deployed stacks, and of the stacks that have left a record.
fn sources(state: &State, is_bound: bool) -> Vec<StackSource> {
    let with_volumes: BTreeSet<&String> = state.volumes.values().map(|volume| &volume.stack).collect();
    let names: BTreeSet<&String> = state
        .stacks
        .keys()
        .chain(state.releases.keys())
        .chain(state.grants.keys())
        .chain(state.places.keys())
        .collect();
    let claimed = state.claimed_names();

    let mut sources = Vec::new();
    for name in names {
        let places = state.places.get(name).cloned().unwrap_or_default();
        let project = match (state.stacks.get(name), state.releases.get(name)) {
            (Some(stack), _) => StackSource {
                repository: stack.repository.clone(),
                is_deployed: true,
                ..of_project(&stack.files, &stack.data)
            },
            // It had a time to live, or an earlier version has deployed it.
            (None, Some(releases)) if places.files.is_empty() || releases.data.expires_at.is_some() => {
                of_project(&releases.files, &releases.data)
            }
            (None, _) => StackSource {
                files: places.files,
                repository: places.repository,
                copy: places.copy,
                ..StackSource::default()
            },
        };
        sources.push(StackSource {
            may_return: state.may_return(name),
            projects: places.projects,
            applied: places.applied,
            is_claimed: claimed.contains(name),
            name: name.clone(),
            has_volumes: with_volumes.contains(name),
            hosts: hosts(state, name),
            given_folders: if is_bound { given_folders(state, name) } else { Vec::new() },
            given_repository: if is_bound { given_repository(state, name) } else { None },
            ..project
        });
    }
    sources
}

fn of_project(files: &[String], data: &StackData) -> StackSource {
    StackSource {
        files: files.to_vec(),
        copy: data.copy.as_ref().map(|copy| copy.name.clone()),
        expires: data.expires_at.is_some(),
        ..StackSource::default()
    }
}

fn hosts(state: &State, stack: &str) -> Option<BTreeSet<String>> {
    if legacy::copies_have_only_local_names(state) {
        return None;
    }

    Some(state.hosts_of(stack).into_iter().map(str::to_owned).collect())
}

/// Not those with code: the client's checkout has other code, which would never get there.
fn given_folders(state: &State, stack: &str) -> Vec<GivenFolder> {
    let mut folders = Vec::new();
    for (service, path, target) in state.given_folders(stack) {
        if state.is_code_folder(stack, path) {
            continue;
        }
        folders.push(GivenFolder { service: service.to_owned(), path: path.to_owned(), target: target.to_owned() });
    }
    folders
}

fn given_repository(state: &State, stack: &str) -> Option<String> {
    let given = state.grants.get(stack)?.policy.as_ref()?;
    given.policy.repo.clone().filter(|repo| is_folder(repo))
}
