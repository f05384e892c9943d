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
use orch_console::connect::{connect, connect_existing};
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::settings::Settings;
use orch_console::units::size;
use orch_notice as notice;
use orch_oci::Digest;
use orch_spec::model::{MountSource, MountSpec, StackSpec};

use self::archive::Packed;
use crate::project::stack_file::{self, Loaded};

/// Loads the stack file for a command that creates containers, and connects. A dry run sends nothing, and names what it would.
///
/// # Errors
/// When the file is invalid, the agent cannot be reached, or files cannot be sent.
pub(crate) async fn load(settings: &Settings, services: &[String]) -> Result<(Loaded, Client)> {
    load_with_data(settings, services, false).await
}

/// As [`load`]. `has_source`: a snapshot fills the stack, and may have the secrets that this machine lacks.
///
/// # Errors
/// As [`load`].
pub(crate) async fn load_with_data(
    settings: &Settings,
    services: &[String],
    has_source: bool,
) -> Result<(Loaded, Client)> {
    let mut loaded = stack_file::load_to_deploy(settings, services)?;
    if !loaded.missing_secrets().is_empty() && !has_source && !was_deployed(settings, &loaded.spec.name).await {
        loaded.print_problems(settings, loaded.missing_secrets());
        return Err(Failure::reported(Exit::Usage).into());
    }
    let client = connect(settings)?;
    super::given_folders::follow(settings, &client, &mut loaded).await?;

    let mut binds = Vec::new();
    for (name, service) in &loaded.spec.services {
        binds.extend(local_binds(&loaded.spec, name, &service.volumes, |path| loaded.is_of_project(name, path)));
    }
    let sender = Sender { settings, client: &client, loaded: &loaded };
    for (bind, image) in sender.send_all(&binds, &[], services).await? {
        if let Some(service) = Arc::make_mut(&mut loaded.spec).services.get_mut(&bind.service) {
            mount_image(&mut service.volumes, &bind, &image);
        }
    }
    Ok((loaded, client))
}

/// Whether the leader may have the secrets of a stack. If it cannot be asked, the next request says why.
async fn was_deployed(settings: &Settings, stack: &str) -> bool {
    let Ok(client) = connect_existing(settings) else { return true };
    let Some(client) = client else { return false };
    let releases = client.call(&routes::RELEASES, [stack], &()).await;
    !matches!(releases, Err(ClientError::Refused(refusal)) if refusal.code == ErrorCode::NotFound)
}

/// The mounts of `run --volume` for a service, with their files sent like those of the stack file.
///
/// # Errors
/// When one is invalid, or its files cannot be sent.
pub(crate) async fn mounts(
    settings: &Settings,
    client: &Client,
    loaded: &Loaded,
    (service, texts): (&str, &[String]),
) -> Result<Vec<MountSpec>> {
    let mut mounts = stack_file::mounts(texts)?;
    let mut binds = Vec::new();
    for text in texts {
        let is_of_project =
            |path: &str| text.starts_with('.') || Path::new(path).starts_with(loaded.project_directory());
        let typed = stack_file::mounts(std::slice::from_ref(text))?;
        binds.extend(local_binds(&loaded.spec, service, &typed, is_of_project));
    }
    for (bind, image) in (Sender { settings, client, loaded }).send_all(&binds, &mounts, &[]).await? {
        mount_image(&mut mounts, &bind, &image);
    }
    Ok(mounts)
}

/// Warns of sent files that were edited since, for a command that keeps the containers. With a bind mount they would see the edit.
pub(crate) async fn warn_of_edits(client: &Client, loaded: &Loaded, services: &[String]) {
    let mut mounts = loaded.spec.services.values().flat_map(|service| &service.volumes);
    if !mounts.any(|mount| mount.read_only && matches!(mount.source, MountSource::Bind { .. })) {
        return;
    }
    let mut deployed = client.call(&routes::STACK, [&loaded.spec.name], &()).await.unwrap_or_default().services;
    deployed
        .retain(|service| !service.sent_files.is_empty() && (services.is_empty() || services.contains(&service.name)));
    let mut edited = BTreeSet::new();
    for service in &deployed {
        for mount in loaded.spec.services.get(&service.name).into_iter().flat_map(|spec| &spec.volumes) {
            if let (MountSource::Bind { path, .. }, Some(sent)) = (&mount.source, service.sent_files.get(&mount.target))
                && pack(loaded, path).is_ok_and(|(name, _)| name != *sent)
            {
                edited.insert(loaded.relative_path(path));
            }
        }
    }
    for path in edited {
        printer::say(notice::sent_file_outdated(&path));
    }
}

/// Those of a service's bind mounts of the project that have files, or that are to be read and do not exist. An empty folder has nothing
/// to send.
fn local_binds(
    stack: &StackSpec,
    service: &str,
    mounts: &[MountSpec],
    is_of_project: impl Fn(&str) -> bool,
) -> Vec<LocalBind> {
    let has_content = |path: &str| {
        Path::new(path).is_file() || std::fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some())
    };
    let is_constrained = stack.services.get(service).is_some_and(|spec| !spec.deploy.placement.constraints.is_empty());
    let mut binds = Vec::new();
    for mount in mounts {
        let MountSource::Bind { path, .. } = &mount.source else { continue };
        if is_of_project(path) && (has_content(path) || mount.read_only && !Path::new(path).exists()) {
            binds.push(LocalBind {
                service: service.to_owned(),
                path: path.clone(),
                target: mount.target.clone(),
                is_constrained,
                is_written: writer(stack, (service, mounts), path).is_some(),
                is_remote: false,
                was_sent: false,
            });
        }
    }
    binds
}

fn mount_image(mounts: &mut [MountSpec], bind: &LocalBind, image: &str) {
    for mount in mounts.iter_mut().filter(|mount| mount.target == bind.target) {
        mount.source = MountSource::Image { image: image.to_owned(), subpath: Some(archive::TOP.to_owned()) };
    }
}

/// A service that writes to a path, or above or below it. Sent files would never show that. `own`: a service with further mounts.
fn writer<'a>(stack: &'a StackSpec, own: (&'a str, &'a [MountSpec]), source: &str) -> Option<&'a str> {
    let overlaps = |other: &String| Path::new(source).starts_with(other) || Path::new(other).starts_with(source);
    let writes = |mount: &MountSpec| {
        !mount.read_only && matches!(&mount.source, MountSource::Bind { path, .. } if overlaps(path))
    };
    let of_file = stack.services.iter().map(|(name, service)| (name.as_str(), &service.volumes[..]));
    [own].into_iter().chain(of_file).find(|(_, mounts)| mounts.iter().any(writes)).map(|(name, _)| name)
}

/// What becomes of a bind mount whose files the hosts lack.
#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Send,
    /// The mount stays a bind mount, with this warning.
    Keep(String),
    /// The service's containers have files that are gone here.
    Refuse,
}

/// `typed`: further mounts of the bind's service.
fn decide(stack: &StackSpec, typed: &[MountSpec], bind: &LocalBind, exists: bool) -> Decision {
    if !exists && bind.was_sent {
        return Decision::Refuse;
    }
    if !exists {
        return Decision::Keep("does not exist, so its containers may get an empty folder".to_owned());
    }
    match writer(stack, (&bind.service, typed), &bind.path) {
        Some(writer) => {
            let place = if writer == bind.service { String::new() } else { format!(" in service {writer}") };
            Decision::Keep(format!(
                "is only on this machine, so its containers get an empty folder: copy data to the same path of a host, or use a \
                 named volume; if containers only read it, add `:ro`{place} to have it sent"
            ))
        }
        None => Decision::Send,
    }
}

/// The name of the image with the files at a path, and their archive.
fn pack(loaded: &Loaded, path: &str) -> Result<(String, Packed), Failure> {
    let packed = archive::pack(Path::new(path), loaded.project_directory())?;
    Ok((orch_spec::sent_files::image(&loaded.spec.name, &Digest::of(&packed.tar).hex()), packed))
}

struct Sender<'a> {
    settings: &'a Settings,
    client: &'a Client,
    loaded: &'a Loaded,
}

impl Sender<'_> {
    /// Sends what the hosts lack, and returns those mounts with their images. `chosen`: the services that the command is about; empty = all.
    async fn send_all(
        &self,
        binds: &[LocalBind],
        typed: &[MountSpec],
        chosen: &[String],
    ) -> Result<Vec<(LocalBind, String)>> {
        let mut images = BTreeMap::<String, String>::new();
        let mut sent = Vec::new();
        for bind in self.lacking(binds).await? {
            let about = format!("service {}: {}", bind.service, self.loaded.relative_path(&bind.path));
            let decision = decide(&self.loaded.spec, typed, &bind, Path::new(&bind.path).exists());
            match (decision, images.entry(bind.path.clone())) {
                (Decision::Keep(why), _) => printer::say(notice::file_not_sent(&about, &why)),
                (Decision::Refuse, _) => {
                    let text = format!("{about} is missing here, but its containers have it");
                    return Err(Failure::new(Exit::Failed, text).hint("bring it back, or remove the mount").into());
                }
                (Decision::Send, Entry::Occupied(known)) => sent.push((bind, known.get().clone())),
                (Decision::Send, Entry::Vacant(new)) => match self.send(&bind).await {
                    Ok(image) => sent.push((bind, new.insert(image).clone())),
                    Err(error) if !bind.was_sent && !chosen.is_empty() && !chosen.contains(&bind.service) => {
                        printer::say(notice::sending_failed(&error));
                    }
                    Err(error) => return Err(error),
                },
            }
        }
        Ok(sent)
    }

    /// Those of these mounts whose files the hosts lack.
    async fn lacking(&self, binds: &[LocalBind]) -> Result<Vec<LocalBind>> {
        if binds.is_empty() {
            return Ok(Vec::new());
        }
        let is_remote = self.settings.remote.is_some();
        let offered = Vec::from_iter(binds.iter().map(|bind| LocalBind { is_remote, ..bind.clone() }));
        let mut lacking = match self.client.call(&routes::PLAN_BINDS, [&self.loaded.spec.name], &offered).await {
            Err(ClientError::Refused(refusal)) if refusal.reason == Some(Reason::UnknownRoute) => {
                if is_remote {
                    printer::say(notice::files_not_sent_to_old_agent());
                }
                return Ok(Vec::new());
            }
            // A stack that the client may not change is refused with the request itself.
            Err(ClientError::Refused(refusal)) if refusal.code == ErrorCode::Forbidden => return Ok(Vec::new()),
            answer => answer?,
        };
        // A host gets no file that this command has not offered.
        let is_same = |a: &LocalBind, b: &LocalBind| a.service == b.service && a.path == b.path && a.target == b.target;
        lacking.retain(|bind| binds.iter().any(|offered| is_same(offered, bind)));
        let is_kept =
            |bind: &&LocalBind| lacking.iter().all(|other| other.path != bind.path) && Path::new(&bind.path).exists();
        let kept = BTreeSet::from_iter(binds.iter().filter(is_kept).map(|bind| &bind.path));
        if is_remote && !self.settings.quiet {
            for path in kept {
                printer::say(notice::hosts_have_own_file(&path));
            }
        }
        Ok(lacking)
    }

    /// Makes the image of a mount's files on the host, unless it is there. Returns its name.
    async fn send(&self, bind: &LocalBind) -> Result<String> {
        let Self { settings, client, loaded } = self;
        let shown = loaded.relative_path(&bind.path);
        let (name, packed) = pack(loaded, &bind.path)
            .map_err(|failure| failure.about(&format!("service {}: cannot send {shown} to the hosts", bind.service)))?;
        if Path::new(&bind.path).join(".env").exists() {
            printer::say(notice::env_file_sent(&shown));
        }
        let found = client.call(&routes::RESOLVE_IMAGES, [], &ImagesQuery { name: vec![name.clone()] }).await?;
        if found.values().any(Option::is_some) {
            return Ok(name);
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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_sent_unless_a_container_writes_to_them_or_they_are_missing() {
        let stack = stack_file::test_stack(&serde_json::json!({"name": "shop", "services": {
            "web": {"image": "x", "volumes": ["/p/site:/www:ro", "/p/logs/web:/logs:ro", "/p/seed:/seed"]},
            "db": {"image": "x", "volumes": ["/p/logs:/logs"]},
        }}));
        let decision = |typed: &[&str], path: &str, exists, was_sent| {
            let typed = stack_file::mounts(&Vec::from_iter(typed.iter().map(|text| (*text).to_owned()))).unwrap();
            let service = "web".to_owned();
            let path = path.to_owned();
            let target = String::new();
            let bind = LocalBind {
                service,
                path,
                target,
                is_constrained: false,
                is_written: false,
                is_remote: false,
                was_sent,
            };
            match decide(&stack, &typed, &bind, exists) {
                Decision::Keep(why) => why,
                other => format!("{other:?}"),
            }
        };
        assert_eq!(decision(&[], "/p/site", true, false), "Send");
        assert_eq!(decision(&[], "/p/site", false, true), "Refuse");
        assert!(decision(&[], "/p/site", false, false).starts_with("does not exist"));
        assert!(decision(&[], "/p/seed", true, false).contains("add `:ro` to have it sent"));
        assert!(decision(&[], "/p/logs/web", true, false).contains("add `:ro` in service db"));
        assert!(decision(&["/p/dump:/dump"], "/p/dump", true, false).contains("add `:ro` to have it sent"));
    }
}
