//! The devices that a host's files describe, and the edits for requested ones.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use orch_notice::{self as notice, Notice};

use super::file::{Device, Edits, Spec};
use crate::config::hook::{Hook, HookMoment};
use crate::runtime::{DeviceEdits, EditedMount, EditedNode};

/// The name for all devices of a class.
const ALL_DEVICES: &str = "all";

/// The result of reading one file.
type FileRead = (PathBuf, Result<Spec, String>);

/// Devices by name. If two folders describe the same device, the later folder wins.
#[derive(Debug, Default)]
pub struct Registry {
    files: Vec<(PathBuf, Spec)>,
    /// `vendor.com/class=device` → file and device.
    devices: BTreeMap<String, (usize, usize)>,
    /// Devices that two files of the same folder describe.
    conflicts: BTreeMap<String, [PathBuf; 2]>,
    /// Unreadable files, with the reason.
    unreadable: Vec<(PathBuf, String)>,
}

/// A requested device cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CdiError {
    /// No file describes it.
    #[error("there is no CDI device {name}: {reason}")]
    Unknown {
        name: String,
        /// The available devices, or why there are none.
        reason: String,
    },
    /// Two files of one folder describe it.
    #[error("the CDI device {name} is described twice, by {} and {}; remove one of the two", files[0].display(), files[1].display())]
    Conflict { name: String, files: [PathBuf; 2] },
    /// Its description uses a feature that orch does not support.
    #[error("{}: {what}", file.display())]
    Unsupported { file: PathBuf, what: String },
}

impl Registry {
    /// Combines the files of several folders; later folders take precedence.
    pub(super) fn new(folders: Vec<Vec<FileRead>>) -> Self {
        let mut registry = Self::default();
        for files in folders {
            let mut own: BTreeMap<String, (usize, usize)> = BTreeMap::new();
            let mut conflicts = BTreeMap::new();
            for (path, read) in files {
                let spec = match read {
                    Ok(spec) => spec,
                    Err(reason) => {
                        registry.unreadable.push((path, reason));
                        continue;
                    }
                };
                let number = registry.files.len();
                for (index, device) in spec.devices.iter().enumerate() {
                    let name = format!("{}={}", spec.kind, device.name);
                    if let Some((other, _)) = own.insert(name.clone(), (number, index)) {
                        // The same file may have it twice.
                        let other = registry.files.get(other).map_or(&path, |(path, _)| path);
                        conflicts.insert(name, [other.clone(), path.clone()]);
                    }
                }
                registry.files.push((path, spec));
            }
            for (name, place) in own {
                registry.conflicts.remove(&name);
                registry.devices.insert(name, place);
            }
            registry.conflicts.append(&mut conflicts);
        }
        registry
    }

    /// Names of the described devices, including those that [`Self::edits`] refuses because of a conflict.
    pub fn names(&self) -> Vec<String> {
        self.devices.keys().cloned().collect()
    }

    /// Problems of the files, and parts that have no effect: for people.
    pub fn warnings(&self) -> Vec<Notice> {
        let unreadable = self.unreadable.iter().map(|(path, why)| notice::cdi_file_ignored(&path.display(), &why));
        let conflicts = self.conflicts.iter().map(|(name, files)| {
            notice::cdi_conflict(&CdiError::Conflict { name: name.clone(), files: files.clone() })
        });
        let with_rdt = self.files.iter().filter(|(_, spec)| {
            let devices = spec.devices.iter().map(|device| &device.container_edits);
            devices.chain([&spec.container_edits]).any(|edits| edits.intel_rdt.is_some())
        });
        let rdt = with_rdt.map(|(path, _)| notice::cdi_rdt_without_effect(&path.display()));
        unreadable.chain(conflicts).chain(rdt).collect()
    }

    /// The edits for these devices. `vendor.com/class=all` means every device of the class, unless one has that name.
    ///
    /// # Errors
    /// [`CdiError`] for the first device that it cannot have.
    pub fn edits(&self, names: &[String]) -> Result<DeviceEdits, CdiError> {
        let mut chosen: Vec<(usize, usize)> = Vec::new();
        for name in names {
            for place in self.find(name)? {
                if !chosen.contains(&place) {
                    chosen.push(place);
                }
            }
        }
        let mut edits = DeviceEdits::default();
        let mut begun = BTreeSet::new();
        for (file, device) in chosen {
            let Some((path, spec)) = self.files.get(file) else { continue };
            if begun.insert(file) {
                add(&mut edits, path, &spec.container_edits)?;
            }
            if let Some(Device { container_edits, .. }) = spec.devices.get(device) {
                add(&mut edits, path, container_edits)?;
            }
        }
        Ok(edits)
    }

    fn find(&self, name: &str) -> Result<Vec<(usize, usize)>, CdiError> {
        if let Some(files) = self.conflicts.get(name) {
            return Err(CdiError::Conflict { name: name.to_owned(), files: files.clone() });
        }
        if let Some(place) = self.devices.get(name) {
            return Ok(vec![*place]);
        }
        let kind = name.split_once('=').map_or(name, |(kind, _)| kind);
        let siblings: Vec<&String> =
            self.devices.keys().filter(|known| known.split_once('=').is_some_and(|(of, _)| of == kind)).collect();
        if !siblings.is_empty() && name.strip_prefix(kind) == Some(&format!("={ALL_DEVICES}")) {
            return siblings
                .into_iter()
                .map(|sibling| self.find(sibling))
                .collect::<Result<Vec<_>, _>>()
                .map(|places| places.concat());
        }
        let reason = if !siblings.is_empty() {
            format!("there are {}", siblings.into_iter().map(String::as_str).collect::<Vec<_>>().join(", "))
        } else if let Some((path, why)) = self.unreadable.first() {
            format!("no file describes {kind}, and {} cannot be read: {why}", path.display())
        } else {
            format!("no file describes {kind}")
        };
        Err(CdiError::Unknown { name: name.to_owned(), reason })
    }
}

fn add(edits: &mut DeviceEdits, file: &Path, more: &Edits) -> Result<(), CdiError> {
    if !more.net_devices.is_empty() {
        let what = "`netDevices` moves network interfaces into the container, which orch does not do".to_owned();
        return Err(CdiError::Unsupported { file: file.to_owned(), what });
    }
    edits.env.extend(more.env.iter().cloned());
    edits.groups.extend(more.additional_gids.iter().copied().filter(|group| *group != 0));
    for node in &more.device_nodes {
        edits.nodes.retain(|other: &EditedNode| other.path != node.path);
        edits.nodes.push(EditedNode {
            path: node.path.clone(),
            host_path: if node.host_path.is_empty() { node.path.clone() } else { node.host_path.clone() },
            kind: node.kind.chars().next(),
            // Files that leave the number to the host have 0.
            number: Some((node.major, node.minor)).filter(|(major, _)| *major != 0),
            mode: node.file_mode,
            permissions: match node.permissions.as_str() {
                "" => "rwm".to_owned(),
                "none" => String::new(),
                some => some.to_owned(),
            },
            uid: node.uid,
            gid: node.gid,
        });
    }
    for mount in &more.mounts {
        edits.mounts.retain(|other: &EditedMount| other.target != mount.container_path);
        edits.mounts.push(EditedMount {
            source: mount.host_path.clone(),
            target: mount.container_path.clone(),
            kind: mount.kind.clone(),
            options: mount.options.clone(),
        });
    }
    for hook in &more.hooks {
        let moment = match hook.hook_name.as_str() {
            "createContainer" => HookMoment::CreateContainer,
            "startContainer" => HookMoment::StartContainer,
            other => {
                let what = format!(
                    "the hook {} is of the kind {other:?}, which orch does not run; it runs createContainer and startContainer",
                    hook.path
                );
                return Err(CdiError::Unsupported { file: file.to_owned(), what });
            }
        };
        let args = if hook.args.is_empty() { vec![hook.path.clone()] } else { hook.args.clone() };
        edits.hooks.push(Hook { moment, path: hook.path.clone(), args, env: hook.env.clone(), timeout: hook.timeout });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
