//! Folders of the host in snapshots. A restore exchanges their content: users and mounts refer to the folder itself.
//!
//! Containers have written that content, so it is reached by descriptors, and no link in it is followed.

use std::io;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

use super::attributes::Attributes;
use super::mirror::{self, Index, Mirror, Source};
use super::{DATA_DIRECTORY, Progress, Size, SnapshotError, SnapshotStore, Turn, folder_name, open_folder, space};
use crate::container::directory::make;
use crate::copy::tree::names;
use crate::files::io_error::IoError;
use crate::files::mount_table::mount_points;

/// Beside `data`: what the folder had, until the exchange is over.
const FORMER_DIRECTORY: &str = "former";

/// How the exchange of a folder has ended.
#[derive(Debug, Default)]
pub struct Exchanged {
    /// The size of the former content, if the snapshot has it now.
    pub kept: Option<Size>,
    /// A disk was full. The folder has its former content, or none if that does not fit any more.
    pub is_given_up: bool,
}

/// Whether the name of a volume in a snapshot is the path of a folder.
pub fn is_path(name: &str) -> bool {
    name.starts_with('/')
}

/// Whether a folder exists and has something in it.
pub fn has_files(folder: &str) -> bool {
    std::fs::read_dir(folder).is_ok_and(|mut files| files.next().is_some())
}

/// What tells a folder from a later one at its path, such as the empty one that a container creates after a loss.
pub fn data_id(folder: &str) -> Option<String> {
    let found = statx(CWD, folder, AtFlags::empty(), StatxFlags::INO | StatxFlags::BTIME).ok()?;
    Some(format!("{:x}.{:x}.{:x}", found.stx_ino, found.stx_btime.tv_sec, found.stx_btime.tv_nsec))
}

fn cannot_move(path: &Path) -> bool {
    let found = statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty());
    found.is_ok_and(|it| it.stx_attributes.intersects(StatxAttributes::IMMUTABLE | StatxAttributes::APPEND))
}

fn refused(folder: &Path, why: impl Into<String>) -> SnapshotError {
    SnapshotError::Folder { path: folder.to_owned(), why: why.into() }
}

impl SnapshotStore {
    /// The path of a folder without links; `None` = it is missing.
    pub(super) fn resolve_folder(&self, folder: &Path) -> Result<Option<PathBuf>, SnapshotError> {
        let real = match folder.canonicalize() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return match folder.ancestors().find(|it| it.is_symlink() && !it.exists()) {
                    Some(link) => Err(refused(folder, format!("the target of the link {} is missing", link.display()))),
                    None => Ok(None),
                };
            }
            real => real.map_err(IoError::on("open", folder))?,
        };
        let own = self.roots.data_directory();
        let own = own.canonicalize().unwrap_or_else(|_| own.to_owned());
        match () {
            () if !real.is_dir() => Err(refused(folder, "it is no folder")),
            () if own.starts_with(&real) || real.starts_with(&own) => {
                Err(refused(folder, "it overlaps orch's data directory"))
            }
            () => Ok(Some(real)),
        }
    }

    /// Refuses a folder whose content cannot be set aside.
    pub(crate) fn check_folder(&self, folder: &Path) -> Result<(), SnapshotError> {
        let Some(real) = self.resolve_folder(folder)? else { return Ok(()) };
        let entries = std::fs::read_dir(&real).map_err(IoError::on("read", folder))?.flatten().map(|it| it.path());
        if let Some(fixed) = entries.chain([real.clone()]).find(|it| cannot_move(it)) {
            return Err(refused(folder, format!("{} is immutable or append-only; see `chattr`", fixed.display())));
        }
        let mounts = mount_points(&real).map_err(IoError::on("look for mounts in", folder))?;
        match mounts.iter().find(|below| !below.as_os_str().is_empty()) {
            Some(below) => Err(refused(folder, format!("{} is a mount point in it", below.display()))),
            None => Ok(()),
        }
    }

    /// Refuses a folder on another file system whose content does not fit into a snapshot, or whose disk has no room for `incoming`.
    pub(crate) fn check_room_for(&self, folder: &Path, incoming: Size) -> Result<(), SnapshotError> {
        // New snapshots are on the disk of the volumes.
        let own = self.roots.volumes();
        let device = |path| nix::sys::stat::stat(path).map(|it| it.st_dev);
        let Some(disk) = folder.ancestors().find(|it| it.exists()).filter(|it| device(*it) != device(own)) else {
            return Ok(());
        };
        let mut present = Size::default();
        if disk == folder {
            present = mirror::measure(&open_folder(folder)?, None).map_err(IoError::on("read", folder))?.0;
        }
        space::check(own, space::needed(present, false))?;
        // The present files leave before the others come.
        let further = space::needed(incoming, false).saturating_sub(space::needed(present, false));
        space::check(disk, further).map_err(|error| refused(folder, format!("its disk has {error}")))
    }

    /// Exchanges the content of a folder with that of `key` in a snapshot. After a crash, a second call goes on where the first has
    /// stopped. It gives up when a disk is full: the stack would wait for as long as that lasts.
    pub(crate) fn exchange_folder(
        &self,
        id: &str,
        key: &str,
        folder: &Path,
        keeps_files: bool,
    ) -> Result<Exchanged, SnapshotError> {
        let turn = self.turn(id);
        let (data, former) = (turn.place(key).join(DATA_DIRECTORY), turn.place(key).join(FORMER_DIRECTORY));
        let step = |name: &str| format!("{}.{name}", folder_name(key));
        let is_done = |name: &str| turn.folder.join(step(name)).exists();
        if !is_done("filled") && !is_done("given-up") {
            if !data.is_dir() {
                return Err(SnapshotError::Missing { key: key.to_owned() });
            }
            if keeps_files && !former.exists() && has_files(&folder.to_string_lossy()) {
                return Ok(Exchanged::default());
            }
            self.check_folder(folder)?;
            std::fs::create_dir_all(folder).map_err(IoError::on("create", folder))?;
            make(&former, 0o700).map_err(IoError::on("create", &former))?;
            if !(move_content(&turn, (folder, &former), &step("emptied"))?
                && move_content(&turn, (&data, folder), &step("filled"))?)
            {
                turn.mark(&step("given-up"))?;
            }
        }
        let is_given_up = is_done("given-up");
        if is_given_up && !is_done("emptied") {
            self.discard(&turn.place(key))?;
        } else if former.exists() {
            if is_given_up {
                // If they do not fit either, the snapshot still has them.
                copy_content(&former, folder)?;
                self.discard(&data)?;
            }
            // It replaces the empty folder.
            std::fs::rename(&former, &data).map_err(IoError::on("move", &former))?;
        }
        Ok(Exchanged { kept: self.kept(turn, key)?, is_given_up })
    }
}

/// Copies all that is in one folder to another. Returns whether there was room; if not, it leaves nothing of the copy.
fn copy_content(from: &Path, to: &Path) -> Result<bool, SnapshotError> {
    let (source, target) = (open_folder(from)?, open_folder(to)?);
    let clear = || {
        let removed = names(&source).and_then(|all| all.iter().try_for_each(|name| mirror::remove(&target, name)));
        removed.map_err(IoError::on("remove files in", to))
    };
    // What an interrupted copy has left.
    clear()?;
    let copied = Mirror::new(from, to, Index::default(), None)?.round(Source::AtRest, &Progress::default());
    let sync = |_| Ok(nix::unistd::syncfs(&target).map_err(|errno| IoError::on("write", to)(errno.into()))?);
    match copied.and_then(sync) {
        Ok(()) => return Ok(true),
        Err(error) if error.is_lack_of_space() => {}
        Err(error) => return Err(error),
    }
    clear()?;
    Ok(false)
}

/// Moves all that is in one folder to another, and gives that its attributes. Does nothing once the snapshot has the mark `done`.
/// Returns whether there was room; if not, nothing has moved.
fn move_content(turn: &Turn<'_>, (from, to): (&Path, &Path), done: &str) -> Result<bool, SnapshotError> {
    let (copied, is_marked) = (format!("{done}.copied"), |mark: &str| turn.folder.join(mark).exists());
    if is_marked(done) {
        return Ok(true);
    }
    let (source, target, failed) = (open_folder(from)?, open_folder(to)?, || IoError::on("move the files of", from));
    let all = names(&source).map_err(failed())?;
    if !is_marked(&copied) {
        let attributes = Attributes::read(&source).map_err(failed())?;
        match all.iter().try_for_each(|name| nix::fcntl::renameat(&source, &**name, &target, &**name)) {
            Ok(()) => attributes.write(&target).map_err(failed())?,
            Err(Errno::EXDEV) if copy_content(from, to)? => turn.mark(&copied)?,
            Err(Errno::EXDEV) => return Ok(false),
            Err(errno) => return Err(failed()(errno.into()).into()),
        }
    }
    if is_marked(&copied) {
        all.iter().try_for_each(|name| mirror::remove(&source, name)).map_err(failed())?;
    }
    nix::unistd::syncfs(&source).map_err(|errno| failed()(errno.into()))?;
    turn.mark(done)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::Roots;

    #[test]
    fn interrupted_exchange_goes_on_and_loses_nothing() -> Result<(), Box<dyn std::error::Error>> {
        // How many of the four moves were done before the crash.
        for moved in 0..=4 {
            let top = tempfile::tempdir()?;
            let (folder, engine) = (top.path().join("photos"), top.path().join("engine"));
            [&folder, &engine].into_iter().try_for_each(std::fs::create_dir)?;
            let store = SnapshotStore::new(
                Roots::new(engine.join("snapshots"), &engine),
                engine,
                std::sync::mpsc::sync_channel(1).0,
            );
            let data = store.create("id", "key", Size::default())?;
            let former = data.with_file_name(FORMER_DIRECTORY);
            std::fs::create_dir(&former)?;
            let moves =
                [(&folder, &former, "a"), (&folder, &former, "b"), (&data, &folder, "b"), (&data, &folder, "c")];
            for (from, _, name) in moves {
                std::fs::write(from.join(name), if *from == folder { "former" } else { "restored" })?;
            }
            moves[..moved].iter().try_for_each(|(from, to, name)| std::fs::rename(from.join(name), to.join(name)))?;
            if moved > 2 {
                store.turn("id").mark("key.emptied")?;
            }
            for _ in 0..2 {
                assert_eq!(store.exchange_folder("id", "key", &folder, false)?.kept.map(|size| size.files), Some(2));
                let read =
                    |top: &Path| ["a", "b", "c"].map(|it| std::fs::read_to_string(top.join(it)).unwrap_or_default());
                assert_eq!([read(&folder), read(&data)], [["", "restored", "restored"], ["former", "former", ""]]);
            }
        }
        Ok(())
    }
}
