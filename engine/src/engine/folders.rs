//! The folders of the host that containers write to, as archives and on their way to another node. Nothing here deletes a user's files.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use super::usage::tree_bytes;
use super::writes::place_at;
use super::{Engine, EngineError, VolumeFiles};
use crate::config::MountKind;
use crate::container::directory::remove_tree;
use crate::files::io_error::IoError;
use crate::files::rename;
use crate::snapshot::folder::has_files;
use crate::volume::{Content, archive};

impl Engine {
    /// Opens the files of a folder. Containers may change them meanwhile.
    ///
    /// # Errors
    /// When it is missing, or no folder.
    pub fn folder_files(&self, path: &Path) -> Result<VolumeFiles, EngineError> {
        let folder = File::open(path.join(".")).map_err(IoError::on("open the folder", path))?;
        Ok(OwnedFd::from(folder).into())
    }

    /// The bytes that a folder takes on its disk; 0 if it is missing.
    pub fn folder_bytes(&self, path: &Path) -> u64 {
        tree_bytes(path)
    }

    /// Unpacks an archive as a folder that is missing or empty. The folder appears whole or not at all, and counts as written.
    ///
    /// # Errors
    /// When the folder has files or is a mount point, or the archive cannot be unpacked.
    pub fn receive_folder(&self, path: &Path, archive: impl Read) -> Result<(), EngineError> {
        let real = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        if has_files(&real.to_string_lossy()) {
            return Err(EngineError::Conflict(format!("{} has files", path.display())));
        }

        let incoming = beside(&real, ".orch-incoming")?;
        remove_tree(&incoming).map_err(IoError::on("remove", &incoming))?;
        std::fs::create_dir_all(&incoming).map_err(IoError::on("create", &incoming))?;
        if let Err(error) = fill_and_rename(&incoming, archive, &real) {
            let _ = remove_tree(&incoming);
            return Err(error);
        }

        if let Some(place) = place_at(path) {
            self.inner.written_paths.lock().add(place);
        }
        Ok(())
    }

    /// Gives a folder that another node has now another name, so that no container starts on it. `copy`: the digest of that node's
    /// files. Returns the new path; a repeated call finds it again.
    ///
    /// # Errors
    /// When a container uses the folder, or its files differ from the copy. It then keeps its name.
    pub fn set_folder_aside(&self, path: &Path, copy: &str) -> Result<PathBuf, EngineError> {
        if path.symlink_metadata().is_err() {
            return self.find_set_aside(path, copy);
        }

        let aside = rename_to_free_name(path)?;

        // After the renaming, so that no start can come between.
        if let Err(error) = self.check_unchanged(path, &aside, copy) {
            std::fs::rename(&aside, path).map_err(IoError::on("give its name back to", &aside))?;
            return Err(error);
        }
        Ok(aside)
    }

    /// The folder that an earlier call has renamed. A folder may also be missing because its disk is not mounted.
    fn find_set_aside(&self, path: &Path, copy: &str) -> Result<PathBuf, EngineError> {
        for number in 1.. {
            let aside = name_aside(path, number)?;
            if aside.symlink_metadata().is_err() {
                break;
            }
            if self.folder_files(&aside)?.summarise()?.digest == copy {
                return Ok(aside);
            }
        }
        Err(EngineError::Conflict(format!(
            "{} is missing, so its files cannot be compared with the copy",
            path.display()
        )))
    }

    fn check_unchanged(&self, path: &Path, aside: &Path, copy: &str) -> Result<(), EngineError> {
        let is_within = |kind: &MountKind| matches!(kind, MountKind::Bind { source, .. } if source.starts_with(path));
        let mut running = self.list().into_iter().filter(|container| container.state.phase.is_alive());
        if let Some(user) = running.find(|it| it.config.mounts.iter().any(|mount| is_within(&mount.kind))) {
            return Err(EngineError::Conflict(format!("container {} uses {}", user.config.name, path.display())));
        }

        let Content { digest, .. } = self.folder_files(aside)?.summarise()?;
        if digest != copy {
            return Err(EngineError::Conflict(format!("the files in {} differ from their copy", path.display())));
        }
        Ok(())
    }
}

fn fill_and_rename(incoming: &Path, archive: impl Read, path: &Path) -> Result<(), EngineError> {
    let folder = File::open(incoming).map_err(IoError::on("open", incoming))?;
    archive::unpack_into(folder.try_clone().map_err(IoError::on("open", incoming))?.into(), archive)?;

    // The files reach the disk before they have their name, and the name before the former node gives its copy up.
    let finish = || -> io::Result<()> {
        nix::unistd::syncfs(&folder)?;
        std::fs::rename(incoming, path)?;
        Ok(nix::unistd::syncfs(&folder)?)
    };
    Ok(finish().map_err(IoError::on("create", path))?)
}

/// Renames `pg` to `pg.moved`, or to `pg.moved-2` if that is taken.
fn rename_to_free_name(path: &Path) -> Result<PathBuf, EngineError> {
    let here = nix::fcntl::AT_FDCWD;
    let mut number = 1;
    loop {
        let aside = name_aside(path, number)?;
        match rename::to_new_name((here, path), (here, &aside)) {
            Ok(()) => return Ok(aside),
            Err(nix::errno::Errno::EEXIST) => number += 1,
            Err(errno) => return Err(IoError::on("rename", path)(errno.into()).into()),
        }
    }
}

fn name_aside(path: &Path, number: u32) -> Result<PathBuf, EngineError> {
    beside(path, &if number == 1 { ".moved".to_owned() } else { format!(".moved-{number}") })
}

fn beside(path: &Path, suffix: &str) -> Result<PathBuf, EngineError> {
    let name = path.file_name().filter(|_| path.is_absolute());
    let mut name = name.ok_or_else(|| EngineError::Invalid(format!("{} cannot be moved", path.display())))?.to_owned();
    name.push(suffix);
    Ok(path.with_file_name(name))
}
