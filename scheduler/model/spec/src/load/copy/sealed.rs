//! The stack copy of `snapshot verify`. It runs beside the original on the data of a backup, so it must not send mail, take jobs from a
//! queue or write to anything of the original: it has no routes, no published ports and no way out.
//!
//! A backup has no stack file, so this works on the typed model, unlike [`rewrite`](super::rewrite).

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::path::Path;

use orch_notice::{self as notice, Notice};
use serde::{Deserialize, Serialize};

use crate::model::{
    CopyOf, Data, LIVE_KEYS, MountSource, MountSpec, NamespaceMode, NetworkAttachment, NetworkMode, NetworkSpec,
    ServiceSpec, StackSpec, VolumeSpec,
};

/// The key of the network for services that were on none of the stack.
const DEFAULT_NETWORK: &str = "default";

/// What the source of a bind mount is. Where nodes differ, the greatest counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HostPath {
    /// A folder without a socket or a FIFO, or nothing.
    Folder,
    /// A regular file.
    File,
    /// A folder with a socket or a FIFO in it. A read-only mount does not keep a container from writing to those.
    FolderWithChannel,
    /// A socket or a device, or a folder for those.
    Channel,
}

/// Makes a sealed copy of a stack, without the services `left_out`. Returns a warning for each setting whose loss a service may notice.
pub fn seal(
    spec: &mut StackSpec,
    copy: &CopyOf,
    left_out: &BTreeSet<String>,
    look: impl Fn(&str) -> HostPath,
) -> Vec<Notice> {
    let (stack, included, mut warnings) = (copy.stack(), spec.snapshot_policy().include, Vec::new());
    let containers = spec.services.iter().map(|(name, service)| {
        (service.container_name.clone().unwrap_or_else(|| format!("{}-{name}-1", spec.name)), name.clone())
    });
    let containers: BTreeMap<String, String> = containers.collect();
    (spec.name, spec.copy) = (stack.clone(), Some(copy.clone()));
    spec.extensions.clear();
    spec.services.retain(|name, service| !left_out.contains(name) && !service.is_scheduled());
    let shared = shared_folders(spec, &look);
    let others = spec.volumes.iter().filter(|(key, _)| !included.contains_key(*key));
    let bound = others.filter_map(|(key, it)| Some((key.clone(), VolumeSpec::bound_folder(&it.driver_opts)?.clone())));
    let folders = Folders { bound: bound.collect(), included, shared };
    let kept: BTreeSet<String> = spec.services.keys().cloned().collect();
    for (name, service) in &mut spec.services {
        service.depends_on.retain(|needed, _| kept.contains(needed));
        let mut dropped = seal_service(service, &containers);
        service.volumes.retain_mut(|mount| seal_mount(mount, &folders, &look).map_err(|it| dropped.push(it)).is_ok());
        if service.network_mode == NetworkMode::Stack && service.networks.is_empty() {
            service.networks.insert(DEFAULT_NETWORK.to_owned(), NetworkAttachment::default());
            spec.networks.entry(DEFAULT_NETWORK.to_owned()).or_default();
        }
        if !dropped.is_empty() {
            warnings.push(notice::verified_without(&name, &dropped.join(", ")));
        }
    }
    for (key, network) in &mut spec.networks {
        let (name, enable_ipv6) = (format!("{stack}_{key}"), network.enable_ipv6);
        *network = NetworkSpec { name, enable_ipv6, internal: true, ..NetworkSpec::default() };
    }
    for key in folders.included.into_keys().chain(folders.shared.into_values()) {
        spec.volumes.insert(key, VolumeSpec::default());
    }
    for (key, volume) in &mut spec.volumes {
        let is_tmpfs = volume.driver_opts.get("type").is_some_and(|kind| kind == "tmpfs");
        let driver_opts = if is_tmpfs { take(&mut volume.driver_opts) } else { BTreeMap::new() };
        *volume = VolumeSpec { name: format!("{stack}_{key}"), driver_opts, ..VolumeSpec::default() };
    }
    warnings
}

/// `containers` has the services of the original by the names of their containers. Returns the settings that it drops with a warning.
fn seal_service(service: &mut ServiceSpec, containers: &BTreeMap<String, String>) -> Vec<String> {
    for key in LIVE_KEYS.into_iter().chain([crate::extension::lease::KEY, crate::extension::egress::KEY]) {
        service.extensions.remove(key);
        service.deploy.extensions.remove(key);
    }
    // A proxy or a monitor of the original would find the copy by them.
    (service.labels, service.deploy.labels) = Default::default();
    service.environment.retain(|name, _| !super::proxies::NGINX_PROXY_VARIABLES.contains(&name.as_str()));
    (service.ports, service.mac_address, service.logging, service.dns, service.external_links) = Default::default();
    // The data decides where it runs, and the original has taken the room.
    (service.deploy.placement, service.deploy.resources.reservations, service.mem_reservation) = Default::default();
    let fixed_name = service.container_name.take();
    for attachment in service.networks.values_mut() {
        let aliases = take(&mut attachment.aliases).into_iter().chain(fixed_name.clone()).collect();
        *attachment = NetworkAttachment { aliases, ..NetworkAttachment::default() };
    }
    let own = |container: &String| containers.get(container).cloned();
    let (mode, leaves_network) = match take(&mut service.network_mode) {
        mode @ (NetworkMode::Stack | NetworkMode::None | NetworkMode::Service(_)) => (mode, false),
        NetworkMode::Container(name) if let Some(owner) = own(&name) => (NetworkMode::Service(owner), false),
        _ => (NetworkMode::Stack, true),
    };
    if mode == NetworkMode::Stack {
        // An internal network still reaches the host, and the ports that the original publishes there.
        service.extensions.insert(crate::extension::egress::KEY.to_owned(), Data::List(Vec::new()));
    }
    service.network_mode = mode;
    let mut shares_namespace = false;
    for mode in [&mut service.pid, &mut service.ipc, &mut service.uts] {
        match mode {
            NamespaceMode::Container(name) if let Some(owner) = own(name) => *mode = NamespaceMode::Service(owner),
            NamespaceMode::Host | NamespaceMode::Container(_) => {
                (*mode, shares_namespace) = (NamespaceMode::Default, true)
            }
            _ => {}
        }
    }
    let mut has_step_with_devices = false;
    for own in service.pre_start.iter_mut().filter_map(|step| step.own.as_mut()) {
        has_step_with_devices |= own.keys.remove("devices");
        shares_namespace |= own.keys.remove("uts");
        own.keys.retain(|key| !matches!(key.as_str(), "dns" | "labels" | "mem_reservation"));
        own.values.dns.clear();
    }
    let hooks = [&mut service.pre_start, &mut service.post_start, &mut service.pre_stop].into_iter().flatten();
    let has_privileged_hook = hooks.map(|hook| take(&mut hook.privileged)).filter(|was| *was).count() > 0;
    let dropped = [
        (leaves_network, "its network_mode"),
        (shares_namespace, "the namespaces of others"),
        (take(&mut service.privileged) || has_privileged_hook, "privileged"),
        (!take(&mut service.devices).is_empty() || has_step_with_devices, "devices"),
        (take(&mut service.use_api_socket), "use_api_socket"),
        (service.volumes_from.extract_if(.., |from| from.container).count() > 0, "volumes_from"),
    ];
    dropped.into_iter().filter(|(is_dropped, _)| *is_dropped).map(|(_, what)| what.to_owned()).collect()
}

/// The folders of the host that volumes of the copy stand for.
struct Folders {
    /// Those in the backup, by key.
    included: BTreeMap<String, String>,
    /// Those of the other volumes with `o: bind`, by key.
    bound: BTreeMap<String, String>,
    /// The keys of empty volumes, by path.
    shared: BTreeMap<String, String>,
}

/// The writable folders through which services may talk to each other, each with the key of the volume that they share in the copy.
fn shared_folders(spec: &StackSpec, look: impl Fn(&str) -> HostPath) -> BTreeMap<String, String> {
    let paths = |read_only: bool| -> BTreeSet<&String> {
        let mounts = spec.services.values().flat_map(|it| &it.volumes).filter(|it| it.read_only == read_only);
        mounts
            .filter_map(|it| if let MountSource::Bind { path, .. } = &it.source { Some(path) } else { None })
            .collect()
    };
    let read = paths(true);
    let shared = paths(false).into_iter().filter(|path| match look(path) {
        HostPath::FolderWithChannel => true,
        HostPath::Folder => read.contains(path),
        HostPath::File | HostPath::Channel => false,
    });
    shared.zip(1..).map(|(path, number)| (path.clone(), format!("shared-folder-{number}"))).collect()
}

/// An included folder becomes its volume, another writable folder an empty one, and a file read-only. The error is a path that must go.
fn seal_mount(mount: &mut MountSpec, folders: &Folders, look: impl Fn(&str) -> HostPath) -> Result<(), String> {
    let volume = |name, subpath| MountSource::Volume { name, nocopy: true, subpath, labels: BTreeMap::new() };
    let in_backup = |path: &Path| {
        let mut all = folders.included.iter();
        let (key, below) = all.find_map(|(key, folder)| Some((key, path.strip_prefix(folder).ok()?.to_str()?)))?;
        Some(volume(Some(key.clone()), Some(below.to_owned()).filter(|it| !it.is_empty())))
    };
    mount.source = match &mut mount.source {
        MountSource::Volume { name: Some(key), subpath, .. } if let Some(folder) = folders.bound.get(key) => {
            let path = Path::new(folder).join(subpath.as_deref().unwrap_or_default());
            let Some(source) = in_backup(&path) else { return Ok(()) };
            source
        }
        MountSource::Bind { path, create_host_path, .. } => match (in_backup(path.as_ref()), look(path)) {
            (Some(source), _) => source,
            _ if let Some(key) = folders.shared.get(path) => volume(Some(key.clone()), None),
            (_, HostPath::Channel | HostPath::FolderWithChannel) => return Err(path.clone()),
            (_, HostPath::Folder) if !mount.read_only => volume(None, None),
            (_, HostPath::Folder | HostPath::File) => {
                (mount.read_only, *create_host_path) = (true, false);
                return Ok(());
            }
        },
        _ => return Ok(()),
    };
    Ok(())
}
