//! Fills an empty volume with the image's files at its mount point: contents, owners, modes, extended attributes, links.
//!
//! All paths are resolved within the image's root (CVE-2022-23648: an image whose volume path led to the host's /etc). The files are
//! written to a private directory, and then renamed into the volume. A record of them lets the volume [`follow`] its image.

mod follow;

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;

use super::{DATA_DIRECTORY, VolumeError, VolumeStore};
use crate::container::directory::{make, remove_tree};
use crate::copy::tree;
use crate::files::depth::STACK_BYTES;
use crate::files::io_error::IoError;
use crate::files::root::Root;
use crate::image_files::listing::Listing;
use crate::image_files::origin::Origin;
use crate::image_files::record::{self, Record};

/// Beside `data`: its next content, until that is complete.
const NEW_DIRECTORY: &str = "data.new";

impl VolumeStore {
    /// Copies the image's files at `target` into an empty volume, or into its empty folder `subpath`. `is_shared`: another container has it too.
    pub(crate) fn copy_up(
        &self,
        (name, subpath): (&str, &str),
        layers: &[PathBuf],
        target: &str,
        origin: impl FnOnce() -> Option<Origin>,
        is_shared: impl FnOnce() -> bool,
    ) -> Result<(), VolumeError> {
        let _changing = self.changing.lock();
        let directory = self.root.join(name);
        let data = directory.join(DATA_DIRECTORY);
        if !subpath.is_empty() {
            return fill_folder(layers, target, &data, subpath);
        }
        let mut entries = std::fs::read_dir(&data).map_err(IoError::on("read", &data))?;
        if entries.next().is_some() {
            return Ok(());
        }
        let how = match () {
            () if self.is_mounted(name) => Fill::InPlace,
            () if is_shared() => Fill::ByEntries,
            () => Fill::AtOnce,
        };

        record::forget(&directory).map_err(IoError::on("write in", &directory))?;
        let origin = if how == Fill::InPlace { None } else { origin() };
        // The image may have nothing to copy. Then all that the volume gets is added.
        if let Some(origin) = origin.as_ref().filter(|_| self.is_anonymous(name)) {
            let empty = Record::of_copy(origin, Listing::default());
            empty.create(&directory).map_err(IoError::on("write in", &directory))?;
        }
        copy_up(layers, target, &data, how, origin.filter(|origin| !origin.layers.is_empty()).as_ref())
    }
}

/// Copies a folder with its attributes, and writes it to the disk.
fn copy_durably(from: &OwnedFd, to: &OwnedFd) -> io::Result<()> {
    tree::copy(from, to)?;
    tree::copy_attributes(from, to)?;

    // Before any rename, so that no file of the volume is incomplete after a power cut.
    Ok(nix::unistd::syncfs(to)?)
}

/// The same, with a record of the files in `place`. Another thread reads them meanwhile, so that the start waits no longer.
fn copy_and_record(from: &OwnedFd, to: &OwnedFd, place: &Path, origin: &Origin) -> io::Result<()> {
    std::thread::scope(|scope| {
        let reader = std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, || Listing::read(from))?;
        copy_durably(from, to)?;
        let listing = reader.join().map_err(|_| io::Error::other("reading the image's files panicked"))??;

        Record::of_copy(origin, listing).replace(place)
    })
}

/// The merged `layers`, mounted for a moment beside the volume's `data`.
fn image_root(layers: &[PathBuf], data: &Path) -> Result<Root, VolumeError> {
    let volume = data.parent().unwrap_or(data);
    let scratch = volume.join("mount");
    let root = make(&scratch, 0o700).and_then(|()| Root::of_layers(layers, None, &scratch));
    let _ = std::fs::remove_dir(&scratch);
    Ok(root.map_err(IoError::on("mount the image for", volume))?)
}

/// Copies the folder `target` of the merged `layers` into the folder `subpath` of `data`, if that exists and is empty.
fn fill_folder(layers: &[PathBuf], target: &str, data: &Path, subpath: &str) -> Result<(), VolumeError> {
    let folder = OFlag::O_RDONLY | OFlag::O_DIRECTORY;
    let volume = Root::from(OwnedFd::from(File::open(data).map_err(IoError::on("open", data))?));
    // The mount reports what is wrong with the path.
    let Ok(to) = volume.open(subpath, folder) else { return Ok(()) };
    let entries = std::fs::read_dir(format!("/proc/self/fd/{}", to.as_raw_fd()));
    if entries.map_err(IoError::on("read", &data.join(subpath)))?.next().is_some() {
        return Ok(());
    }
    let Ok(from) = image_root(layers, data)?.open(target, folder) else { return Ok(()) };
    Ok(tree::copy(&from, &to).map_err(IoError::on("copy the image's content into", &data.join(subpath)))?)
}

/// How the files get into a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fill {
    /// The copy replaces the volume's directory: after a power cut the volume is either empty or complete.
    AtOnce,
    /// The entries of the copy move into the directory. Another container may have that mounted, and would keep a replaced one.
    ByEntries,
    /// They are copied into the directory, which is a file system of its own.
    InPlace,
}

/// Copies `target` of the merged `layers` into `data`, which must be empty. With an `origin`, the files are recorded.
fn copy_up(
    layers: &[PathBuf],
    target: &str,
    data: &Path,
    how: Fill,
    origin: Option<&Origin>,
) -> Result<(), VolumeError> {
    let volume = data.parent().unwrap_or(data);
    let new = volume.join(NEW_DIRECTORY);
    let root = image_root(layers, data)?;
    let source = match root.open(target, OFlag::O_PATH) {
        Ok(found) => found,
        // Nothing to copy: the image does not have the path.
        Err(e) if matches!(e.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR | libc::ELOOP)) => return Ok(()),
        Err(e) => return Err(IoError::on("open in the image", Path::new(target))(e).into()),
    };
    let source = File::from(source);
    let meta = source.metadata().map_err(IoError::on("read the attributes of", Path::new(target)))?;
    if !meta.is_dir() {
        return Err(VolumeError::OverFile { path: target.to_owned() });
    }
    if how == Fill::InPlace {
        let copied = || -> io::Result<()> {
            let from = root.open(target, OFlag::O_RDONLY | OFlag::O_DIRECTORY)?;
            tree::copy(&from, &File::open(data)?.into())
        };
        copied().map_err(IoError::on("copy the image's content into", data))?;
        return Ok(());
    }
    // An empty folder of root has nothing for a volume that a user has got, and must not take it back.
    let is_given = data.metadata().is_ok_and(|folder| folder.uid() != 0);
    let source: OwnedFd = source.into();
    if is_given && meta.uid() == 0 && tree::names(&source).is_ok_and(|names| names.is_empty()) {
        return Ok(());
    }
    remove_tree(&new).map_err(IoError::on("remove", &new))?;
    let copied = || -> io::Result<()> {
        make(&new, 0o700)?;
        let from = root.open(target, OFlag::O_RDONLY | OFlag::O_DIRECTORY)?;
        let to: OwnedFd = File::open(&new)?.into();
        match origin {
            Some(origin) => copy_and_record(&from, &to, volume, origin)?,
            None => copy_durably(&from, &to)?,
        }
        if how == Fill::AtOnce {
            // rename(2) may replace an empty directory.
            return orch_durable::rename(&new, data);
        }
        let directory = File::open(data)?;
        for entry in std::fs::read_dir(&new)?.collect::<io::Result<Vec<_>>>()? {
            let name = entry.file_name();
            // What the other container has written meanwhile stays.
            match crate::files::rename::to_new_name((&to, name.as_os_str()), (&directory, name.as_os_str())) {
                Ok(()) | Err(nix::errno::Errno::EEXIST) => {}
                Err(error) => return Err(error.into()),
            }
        }
        tree::copy_attributes(&from, &directory.try_clone()?.into())?;
        directory.sync_all()?;
        remove_tree(&new)
    };
    copied().map_err(|source| {
        let _ = remove_tree(&new);
        VolumeError::Io(IoError { doing: "copy the image's content into", path: data.to_owned(), source })
    })
}
