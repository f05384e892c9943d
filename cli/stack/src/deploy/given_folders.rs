//! A bound client deploys from a checkout of her own, where `./data` is another path than in the admin's. She may mount only the admin's
//! folder, so her `./data` means that one.

use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use orch_api::client::Client;
use orch_api::control::GivenFolder;
use orch_console::settings::Settings;
use orch_spec::model::MountSource;
use orch_spec::snapshot::is_folder;

use crate::project::place::KnownStacks;
use crate::project::stack_file::Loaded;

/// Gives the written folders of a project, and that of its backups, the paths that an admin has deployed.
pub(super) async fn follow(settings: &Settings, client: &Client, loaded: &mut Loaded) -> Result<()> {
    let written = written_folders(loaded);
    let repository = loaded.spec.snapshot_policy().repo.filter(|repo| is_folder(repo));
    if settings.remote.is_none() || written.is_empty() && repository.is_none() {
        return Ok(());
    }

    let stacks = KnownStacks::default();
    let Some(source) = stacks.get(client).await?.iter().find(|source| source.name == loaded.spec.name) else {
        return Ok(());
    };
    let project = loaded.project_directory();
    let mut moves = moves(project, &written, &source.given_folders);
    moves.extend(
        repository
            .zip(source.given_repository.clone())
            .filter(|(own, given)| is_in_other_checkout(project, own, given)),
    );

    if !moves.is_empty() {
        Arc::make_mut(&mut loaded.spec).move_folders(&moves);
    }
    Ok(())
}

/// The writable bind mounts whose paths depend on the project's folder.
fn written_folders(loaded: &Loaded) -> Vec<GivenFolder> {
    let mut folders = Vec::new();
    for (name, service) in &loaded.spec.services {
        for mount in service.volumes.iter().filter(|mount| !mount.read_only) {
            if let MountSource::Bind { path, .. } = &mount.source
                && loaded.is_of_project(name, path)
            {
                folders.push(GivenFolder { service: name.clone(), path: path.clone(), target: mount.target.clone() });
            }
        }
    }
    folders
}

/// The path here and that of the admin, for each folder that both mount at one place of one service.
fn moves(project: &Path, written: &[GivenFolder], given: &[GivenFolder]) -> Vec<(String, String)> {
    let mut moves = Vec::new();
    for own in written {
        let at_same_place = given.iter().find(|given| given.service == own.service && given.target == own.target);
        if let Some(given) = at_same_place.filter(|given| is_in_other_checkout(project, &own.path, &given.path)) {
            moves.push((own.path.clone(), given.path.clone()));
        }
    }
    moves
}

/// Whether two paths differ only in the folder of the project. A new name in the file asks for another folder.
fn is_in_other_checkout(project: &Path, own: &str, given: &str) -> bool {
    let Some(name) = project.ancestors().find_map(|folder| Path::new(own).strip_prefix(folder).ok()) else {
        return false;
    };

    // The project's folder itself has the client's code, not the admin's.
    own != given && !name.as_os_str().is_empty() && Path::new(given).ends_with(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folder_follows_the_admins_only_with_the_same_service_target_and_name() {
        let folder = |service: &str, path: &str, target: &str| GivenFolder {
            service: service.to_owned(),
            path: path.to_owned(),
            target: target.to_owned(),
        };
        let given = [folder("db", "/srv/shop/data", "/data"), folder("web", "/srv/shop", "/app")];
        let moved = |service, path, target| {
            let moves = moves(Path::new("/ci/1/shop"), &[folder(service, path, target)], &given);
            moves.into_iter().next().map(|(_, to)| to)
        };

        assert_eq!(moved("db", "/ci/1/shop/data", "/data").as_deref(), Some("/srv/shop/data"));
        assert_eq!(moved("db", "/ci/1/data", "/data").as_deref(), Some("/srv/shop/data"));
        assert_eq!(moved("db", "/ci/1/shop/data2", "/data"), None);
        assert_eq!(moved("db", "/ci/1/shop/data", "/other"), None);
        assert_eq!(moved("web", "/ci/1/shop/data", "/data"), None);
        assert_eq!(moved("web", "/ci/1/shop", "/app"), None);
    }
}
