//! Sends the files that a stack mounts from the project's folder to hosts that lack them.
//!
//! Each such bind mount becomes the mount of an image whose name is the digest of its files. So an edit changes the service, a rollback
//! brings the former files back, and nodes fetch them from each other like any image.

mod archive;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use orch_api::client::{Client, ClientError};
use orch_api::error::{ErrorCode, Reason};
use orch_api::host_paths::LocalBind;
use orch_api::query::{ImageImportQuery, ImagesQuery};
use orch_api::routes;
use orch_oci::Digest;
use orch_spec::model::{MountSource, MountSpec};

use crate::connect::connect;
use crate::exit::{Exit, Failure};
use crate::printer;
use crate::settings::Settings;
use crate::stack_file::{self, Loaded};
use crate::units::size;

/// Loads the stack file for a command that creates containers, and connects. A dry run sends nothing, and names what it would.
///
/// # Errors
/// When the file is invalid, the agent cannot be reached, or files cannot be sent.
pub(crate) async fn load(settings: &Settings, services: &[String]) -> Result<(Loaded, Client)> {
    let mut loaded = stack_file::load(settings, services)?;
    let client = connect(settings)?;
    let binds = local_binds(&loaded);
    if binds.is_empty() {
        return Ok((loaded, client));
    }
    let lacking = match client.call(&routes::PLAN_BINDS, [&loaded.spec.name], &binds).await {
        Err(ClientError::Refused(it)) if it.reason == Some(Reason::UnknownRoute) => {
            if settings.remote.is_some() {
                printer::message(
                    "warning: the host runs an older orch, to which no files of the project are sent; run `orch cluster upgrade`",
                );
            }
            return Ok((loaded, client));
        }
        // A stack that the client may not change is refused with the request itself.
        Err(ClientError::Refused(it)) if it.code == ErrorCode::Forbidden => return Ok((loaded, client)),
        answer => answer?,
    };
    let is_kept = |bind: &&LocalBind| lacking.iter().all(|it| it.path != bind.path) && Path::new(&bind.path).exists();
    let kept = BTreeSet::from_iter(binds.iter().filter(is_kept).map(|bind| &bind.path));
    for path in kept.into_iter().filter(|_| settings.remote.is_some() && !settings.quiet) {
        printer::message(&format!("note: the hosts have their own {path}, so this machine's is not sent"));
    }
    let mut images: BTreeMap<String, String> = BTreeMap::new();
    for bind in lacking.iter().filter(|&bind| binds.contains(&LocalBind { was_sent: false, ..bind.clone() })) {
        let mounts = || loaded.spec.services[&bind.service].volumes.iter();
        let Some(place) = mounts().position(|mount| mount.target == bind.target) else { continue };
        let shown = loaded.relative_path(&bind.path);
        let warn = |text: &str| printer::message(&format!("warning: service {}: {shown} {text}", bind.service));
        if !Path::new(&bind.path).exists() {
            if bind.was_sent {
                let text = format!("service {}: {shown} is missing here, but its containers have it", bind.service);
                return Err(Failure::new(Exit::Failed, text).hint("bring it back, or remove the mount").into());
            }
            warn("does not exist, so its containers may get an empty folder");
            continue;
        }
        if let Some(writer) = writer(&loaded, &bind.path) {
            let way =
                if *writer == bind.service { "add `:ro`".to_owned() } else { format!("add `:ro` in service {writer}") };
            warn(&format!(
                "is only on this machine, so its containers get an empty folder: {way} to have it sent, use a named volume for \
                 data, or copy it to the same path of the hosts"
            ));
            continue;
        }
        let image = match images.entry(bind.path.clone()) {
            Entry::Occupied(known) => known.get().clone(),
            Entry::Vacant(new) => match send(settings, &client, &loaded, bind).await {
                Ok(image) => new.insert(image).clone(),
                // The command is about other services.
                Err(error) if !bind.was_sent && !services.is_empty() && !services.contains(&bind.service) => {
                    printer::message(&format!("warning: {error}"));
                    continue;
                }
                Err(error) => return Err(error),
            },
        };
        if let Some(service) = Arc::make_mut(&mut loaded.spec).services.get_mut(&bind.service) {
            service.volumes[place].source = MountSource::Image { image, subpath: Some(archive::TOP.to_owned()) };
        }
    }
    Ok((loaded, client))
}

/// A service that writes to a path, or above or below it. Sent files would never show what it writes.
fn writer<'l>(loaded: &'l Loaded, path: &str) -> Option<&'l String> {
    let overlaps = |other: &String| Path::new(path).starts_with(other) || Path::new(other).starts_with(path);
    let writes =
        |it: &MountSpec| !it.read_only && matches!(&it.source, MountSource::Bind { path, .. } if overlaps(path));
    loaded.spec.services.iter().find(|(_, service)| service.volumes.iter().any(writes)).map(|(name, _)| name)
}

/// The bind mounts of the project that have files, or that are to be read and do not exist. An empty folder has nothing to send.
fn local_binds(loaded: &Loaded) -> Vec<LocalBind> {
    let has_content =
        |path: &str| Path::new(path).is_file() || std::fs::read_dir(path).is_ok_and(|mut it| it.next().is_some());
    let mut binds = Vec::new();
    for (name, service) in &loaded.spec.services {
        for mount in &service.volumes {
            let MountSource::Bind { path, .. } = &mount.source else { continue };
            if loaded.is_of_project(name, path) && (has_content(path) || mount.read_only && !Path::new(path).exists()) {
                let is_constrained = !service.deploy.placement.constraints.is_empty();
                binds.push(LocalBind {
                    service: name.clone(),
                    path: path.clone(),
                    target: mount.target.clone(),
                    is_constrained,
                    was_sent: false,
                });
            }
        }
    }
    binds
}

/// Makes the image of a mount's files on the host, unless it is there. Returns its name.
async fn send(settings: &Settings, client: &Client, loaded: &Loaded, bind: &LocalBind) -> Result<String> {
    let shown = loaded.relative_path(&bind.path);
    let packed = archive::pack(Path::new(&bind.path), loaded.project_directory())
        .map_err(|failure| failure.about(&format!("service {}: cannot send {shown} to the hosts", bind.service)))?;
    let name = orch_spec::sent_files::image(&loaded.spec.name, &Digest::of(&packed.tar).hex());
    let found = client.call(&routes::RESOLVE_IMAGES, [], &ImagesQuery { name: vec![name.clone()] }).await?;
    if found.values().any(Option::is_some) {
        return Ok(name);
    }
    if Path::new(&bind.path).join(".env").exists() {
        printer::message(&format!(
            "warning: {shown} has a file .env, which is sent with it and not stored as a secret"
        ));
    }
    let bytes = packed.bytes;
    if !settings.dry_run {
        let query = ImageImportQuery {
            reference: Some(name.clone()),
            message: Some(shown.clone()),
            ..ImageImportQuery::default()
        };
        let content = futures_util::stream::iter([Ok(packed.dated(orch_api::clock::now_ms() / 1000)?.into())]);
        client.upload(routes::IMPORT_IMAGE.with([], &query), content).await?;
    }
    if !settings.quiet {
        let verb = if settings.dry_run { "`up` will send" } else { "sent" };
        printer::message(&format!("{verb} {shown} ({}) to the hosts, as image {name}", size(bytes)));
    }
    Ok(name)
}
