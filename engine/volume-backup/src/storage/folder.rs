//! A repository in a folder. Another user may own it, so no link inside it is followed.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use rustix::fs::{self, AtFlags, FileType, Gid, Mode, OFlags, RenameFlags, Stat, Uid};
use rustix::io::Errno;

use super::{Backend, Kind, MAX_FILES, Name, too_many_files};
use crate::cipher::random;
use crate::descent::{FOLDER, names};
use crate::id::Id;

/// The folder of unfinished files. restic ignores it.
const TEMPORARY: &str = "tmp";

/// Locks and keys are written without a lock, so an unfinished one counts as left over only at this age.
const LEFTOVER_AGE_SECONDS: i64 = 3600;

/// How often a folder is listed while entries vanish. Only a long removal outlasts that.
const MAX_LISTINGS: usize = 5;

pub(super) struct Folder {
    path: PathBuf,
    /// Kept open, so that nothing is written beneath the mount point of a disk that is detached meanwhile.
    root: OnceLock<OwnedFd>,
}

impl Folder {
    pub(super) fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), root: OnceLock::new() }
    }

    fn root(&self) -> io::Result<&OwnedFd> {
        if let Some(root) = self.root.get() {
            return Ok(root);
        }
        let root = fs::open(&self.path, FOLDER - OFlags::NOFOLLOW, Mode::empty())?;
        Ok(self.root.get_or_init(|| root))
    }

    /// The folder of a path of the layout, and the last name. Caches drop empty folders, so writers `create` them.
    fn parent<'a>(&self, path: &'a str, create: bool) -> io::Result<(OwnedFd, &'a str)> {
        let mut folder = self.root()?.try_clone()?;
        let owner = fs::fstat(&folder)?;
        let mut parts = path.split('/');
        let last = parts.next_back().unwrap_or_default();
        for part in parts {
            folder = match fs::openat(&folder, part, FOLDER, Mode::empty()) {
                Err(Errno::NOENT) if create => make_folder(&folder, Path::new(part), &owner)?,
                Err(Errno::NOTDIR | Errno::LOOP) => {
                    return Err(io::Error::other(format!("{part} is a link or a file, not a folder")));
                }
                other => other?,
            };
            // A writer that was killed after `mkdir` has left the folder to root.
            if create && owner.st_uid != 0 && fs::fstat(&folder)?.st_uid == 0 {
                give(&folder, &owner)?;
            }
        }
        Ok((folder, last))
    }

    fn open(&self, name: Name) -> io::Result<(File, u64)> {
        let path = name.to_string();
        let (folder, last) = self.parent(&path, false)?;
        // Opening a device or a fifo has effects.
        if !is(&fs::statat(&folder, last, AtFlags::SYMLINK_NOFOLLOW)?, FileType::RegularFile) {
            return Err(io::Error::other("it is not a regular file"));
        }
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let file = File::from(fs::openat(&folder, last, flags, Mode::empty())?);
        let size = file.metadata()?.len();
        Ok((file, size))
    }

    /// The entries of a folder of the layout; none if it is missing.
    fn entries(&self, path: &str) -> io::Result<Vec<(String, Stat)>> {
        let folder = match self.parent(&format!("{path}/"), false) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            other => other?.0,
        };
        let mut entries = Vec::new();
        // A lock or snapshot that vanishes may have been replaced by one that the list lacks.
        for _ in 0..MAX_LISTINGS {
            let names = names(&folder)?;
            entries.clear();
            for name in &names {
                match fs::statat(&folder, name, AtFlags::SYMLINK_NOFOLLOW) {
                    Err(Errno::NOENT) => {}
                    stat => entries.push((format!("{path}/{}", name.display()), stat?)),
                }
            }
            if entries.len() == names.len() {
                break;
            }
        }
        Ok(entries)
    }

    /// What a folder at the top holds, with the files of the subfolders of `data` in their place.
    fn files(&self, top: &str) -> io::Result<Vec<(String, Stat)>> {
        let mut files = Vec::new();
        for (path, stat) in self.entries(top)? {
            if top == Kind::Pack.folder() && path.len() == "data/00".len() && is(&stat, FileType::Directory) {
                files.extend(self.entries(&path)?);
            } else {
                files.push((path, stat));
            }
            if files.len() > MAX_FILES {
                return Err(too_many_files());
            }
        }
        Ok(files)
    }
}

impl Backend for Folder {
    fn create(&self) -> io::Result<()> {
        let existing = self.path.ancestors().find(|path| path.exists()).ok_or(ErrorKind::NotFound)?;
        let mut folder = fs::open(existing, FOLDER - OFlags::NOFOLLOW, Mode::empty())?;
        let owner = fs::fstat(&folder)?;
        for part in self.path.iter().skip(existing.iter().count()) {
            folder = make_folder(&folder, Path::new(part), &owner)?;
        }
        self.root.get_or_init(|| folder);
        Ok(())
    }

    fn foreign_file(&self) -> io::Result<Option<String>> {
        let root = match self.root() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            other => other?,
        };
        for name in names(root)?.iter().filter(|name| *name != "lost+found") {
            let name = name.to_string_lossy();
            if name != TEMPORARY && !Kind::ALL.iter().any(|kind| kind.folder() == name) {
                return Ok(Some(name.into_owned()));
            }
            let is_remnant = |path: &str| matches!(Name::parse(path), Some((Kind::Key, _))) || purpose(path).is_some();
            if let Some((path, _)) = self.files(&name)?.into_iter().find(|(path, _)| !is_remnant(path)) {
                return Ok(Some(path));
            }
        }
        Ok(None)
    }

    fn list(&self, kind: Kind) -> io::Result<Vec<(Id, u64)>> {
        let files = self.files(kind.folder())?.into_iter();
        Ok(files.filter_map(|(path, stat)| Some((Name::parse(&path)?.1, stat.st_size.cast_unsigned()))).collect())
    }

    fn read(&self, name: Name, limit: usize) -> io::Result<Vec<u8>> {
        let (file, size) = self.open(name)?;
        let mut content = vec![0; usize::try_from(size).ok().filter(|size| *size <= limit).ok_or(Errno::FBIG)?];
        file.read_exact_at(&mut content, 0).map(|()| content)
    }

    fn read_range(&self, name: Name, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut content = vec![0; length];
        self.open(name)?.0.read_exact_at(&mut content, offset).map(|()| content)
    }

    fn write(&self, name: Name, content: Vec<u8>) -> io::Result<()> {
        let path = name.to_string();
        let (folder, last) = self.parent(&path, true)?;
        let draft = format!("{TEMPORARY}/{}-{}", path.split('/').next().unwrap_or_default(), Id(random()));
        let (drafts, draft) = self.parent(&draft, true)?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mut file = File::from(fs::openat(&drafts, draft, flags, Mode::RUSR | Mode::WUSR)?);
        let mut publish = || {
            give(&file, &fs::fstat(self.root()?)?)?;
            file.write_all(&content)?;
            file.sync_all()?;
            match name {
                Name::Config => rename_once(&drafts, draft, &folder, last)?,
                Name::File(..) => fs::renameat(&drafts, draft, &folder, last)?,
            }
            sync(&folder)
        };
        let result = publish();
        if result.is_err() || name == Name::Config {
            let _ = fs::unlinkat(&drafts, draft, AtFlags::empty());
        }
        result
    }

    fn remove(&self, name: Name) -> io::Result<()> {
        let path = name.to_string();
        let removed = self.parent(&path, false).and_then(|(folder, last)| {
            fs::unlinkat(&folder, last, AtFlags::empty())?;
            // A pack or a lock that returns after a power loss harms nothing. The others refer to what is removed next.
            if matches!(name, Name::File(Kind::Pack | Kind::Lock, _)) { Ok(()) } else { sync(&folder) }
        });
        removed.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
    }

    fn remove_leftovers(&self) -> io::Result<()> {
        let now = jiff::Timestamp::now().as_second();
        for (path, stat) in self.entries(TEMPORARY)? {
            let is_old = now.saturating_sub(stat.st_mtime) > LEFTOVER_AGE_SECONDS;
            if purpose(&path).is_some_and(|purpose| is_old || !matches!(purpose, "locks" | "keys" | "config")) {
                let (folder, last) = self.parent(&path, false)?;
                fs::unlinkat(folder, last, AtFlags::empty())?;
            }
        }
        Ok(())
    }
}

fn is(stat: &Stat, kind: FileType) -> bool {
    FileType::from_raw_mode(stat.st_mode) == kind
}

/// The folder or file that an unfinished file was written for.
fn purpose(path: &str) -> Option<&str> {
    let (purpose, id) = path.strip_prefix(TEMPORARY)?.strip_prefix('/')?.split_once('-')?;
    Id::parse(id).map(|_| purpose)
}

fn make_folder(parent: &OwnedFd, name: &Path, owner: &Stat) -> io::Result<OwnedFd> {
    match fs::mkdirat(parent, name, Mode::RWXU) {
        Ok(()) | Err(Errno::EXIST) => {}
        Err(error) => return Err(error.into()),
    }
    let folder = fs::openat(parent, name, FOLDER, Mode::empty())?;
    give(&folder, owner)?;
    sync(parent).map(|()| folder)
}

/// Passes what root creates to the repository's owner, who can then copy or cache it.
fn give(file: impl AsFd, owner: &Stat) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    match fs::fchown(file, Some(Uid::from_raw(owner.st_uid)), Some(Gid::from_raw(owner.st_gid))) {
        // A file system without owners, a server that distrusts root, or an owner outside of the user namespace.
        Ok(()) | Err(Errno::PERM | Errno::INVAL | Errno::NOTSUP | Errno::NOSYS) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn sync(folder: &OwnedFd) -> io::Result<()> {
    match fs::fsync(folder) {
        // Some network file systems cannot sync a folder.
        Ok(()) | Err(Errno::INVAL | Errno::NOTSUP) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Gives the file its name unless that is taken. NFS lacks the first way, and FAT the second.
fn rename_once(from: &OwnedFd, draft: &str, to: &OwnedFd, name: &str) -> io::Result<()> {
    let mut result = fs::renameat_with(from, draft, to, name, RenameFlags::NOREPLACE);
    if matches!(result, Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP)) {
        result = fs::linkat(from, draft, to, name, AtFlags::empty());
    }
    if matches!(result, Err(Errno::PERM | Errno::NOSYS | Errno::NOTSUP)) {
        let is_taken = fs::statat(to, name, AtFlags::SYMLINK_NOFOLLOW).is_ok();
        result = if is_taken { Ok(()) } else { fs::renameat(from, draft, to, name) };
    }
    match result {
        Ok(()) | Err(Errno::EXIST) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
