//! Digests of files to copy: names, types, modes, owners, contents. Never times.
//!
//! A file is read again only when its device, inode, size or change time differs; no program can set the change time. Size and modification
//! time alone could match for different contents.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use nix::sys::stat::{FileStat, SFlag, fstat, major, minor};
use orch_dockerfile::ignore::Ignore;
use orch_engine::image::Digest;
use orch_engine::xattr;
use parking_lot::Mutex;

use crate::key::Key;
use crate::tree::{Found, Tree, check_depth, is_folder, join, kind};

/// A file that was changed so recently may be changed again without a new time: file systems count in up to two seconds.
const SETTLING_TIME: Duration = Duration::from_secs(2);
/// Files remembered for one context: 35 MB.
const MAX_KNOWN_FILES: usize = 500_000;

/// The kernel's record of a file.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Version {
    device: u64,
    inode: u64,
    size: u64,
    changed: (i64, i64),
}

impl Version {
    fn from_stat(stat: &FileStat) -> Self {
        let size = u64::try_from(stat.st_size).unwrap_or(0);
        Self { device: stat.st_dev, inode: stat.st_ino, size, changed: (stat.st_ctime, stat.st_ctime_nsec) }
    }

    fn is_settled(&self) -> bool {
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        u64::try_from(self.changed.0).is_ok_and(|changed| changed + SETTLING_TIME.as_secs() < since.as_secs())
    }
}

/// Known contents of the files of one context.
pub(crate) struct Contents {
    known: Mutex<Known>,
    /// `None` if the table is not stored.
    path: Option<PathBuf>,
}

#[derive(Default)]
struct Known {
    /// The flag says whether this build has used it.
    files: HashMap<Version, ([u8; 32], bool)>,
    has_new: bool,
}

/// Bytes of one file in the table on disk.
const ENTRY_BYTES: usize = 72;

impl Contents {
    /// Reads the table that earlier builds stored for this context; a damaged table is empty.
    pub(crate) fn open(folder: &Path, root: Option<&OwnedFd>) -> Self {
        let stat = root.and_then(|root| fstat(root).ok());
        let path = stat.map(|stat| folder.join(format!("{:x}-{:x}", stat.st_dev, stat.st_ino)));
        let known = path.as_ref().and_then(|path| std::fs::read(path).ok());
        let files = known.and_then(|bytes| decode(&bytes)).unwrap_or_default();
        Self { known: Mutex::new(Known { files, has_new: false }), path }
    }

    /// Writes the table if it has changed, without files that are gone.
    pub(crate) fn save(&self) -> io::Result<()> {
        let Some(path) = &self.path else { return Ok(()) };
        let mut known = self.known.lock();
        if !known.has_new {
            return Ok(());
        }
        known.has_new = false;
        let bytes = encode(&known.files);
        drop(known);
        let new = path.with_extension(format!("new-{:?}", std::thread::current().id()));
        std::fs::write(&new, bytes)?;
        std::fs::rename(&new, path)
    }

    /// The digest of a file's content and attributes.
    fn file(&self, stat: &FileStat, open: impl FnOnce() -> io::Result<File>) -> io::Result<[u8; 32]> {
        let version = Version::from_stat(stat);
        if let Some((digest, is_used)) = self.known.lock().files.get_mut(&version) {
            *is_used = true;
            return Ok(*digest);
        }
        let mut file = open()?;
        let digest = content(&mut file)?;
        let after = Version::from_stat(&fstat(&file)?);
        if after == version && version.is_settled() {
            let mut known = self.known.lock();
            if known.files.len() < MAX_KNOWN_FILES {
                known.files.insert(version, (digest, true));
                known.has_new = true;
            }
        }
        Ok(digest)
    }
}

fn encode(files: &HashMap<Version, ([u8; 32], bool)>) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(files.len() * ENTRY_BYTES + 32);
    for (version, (digest, _)) in files.iter().filter(|(_, (_, is_used))| *is_used) {
        for number in [version.device, version.inode, version.size] {
            bytes.extend(number.to_le_bytes());
        }
        bytes.extend(version.changed.0.to_le_bytes());
        bytes.extend(version.changed.1.to_le_bytes());
        bytes.extend(digest);
    }
    let sum = Digest::of(&bytes).bytes();
    bytes.extend(sum);
    bytes
}

fn decode(bytes: &[u8]) -> Option<HashMap<Version, ([u8; 32], bool)>> {
    let (entries, sum) = bytes.split_at_checked(bytes.len().checked_sub(32)?)?;
    if Digest::of(entries).bytes() != sum || entries.len() % ENTRY_BYTES != 0 {
        return None;
    }
    let mut files = HashMap::with_capacity(entries.len() / ENTRY_BYTES);
    for entry in entries.as_chunks::<ENTRY_BYTES>().0 {
        let number = |at: usize| Some(u64::from_le_bytes(entry.get(at..at + 8)?.try_into().ok()?));
        let signed = |at: usize| Some(i64::from_le_bytes(entry.get(at..at + 8)?.try_into().ok()?));
        let version =
            Version { device: number(0)?, inode: number(8)?, size: number(16)?, changed: (signed(24)?, signed(32)?) };
        files.insert(version, (entry.get(40..72)?.try_into().ok()?, false));
    }
    Some(files)
}

fn content(file: &mut File) -> io::Result<[u8; 32]> {
    let mut attributes = Vec::new();
    for name in xattr::list(&*file)?.iter().filter(|name| crate::put::is_copied(name)) {
        if let Some(value) = xattr::get(&*file, name)? {
            attributes.extend(name.to_bytes_with_nul());
            attributes.extend((value.len() as u64).to_le_bytes());
            attributes.extend(value);
        }
    }
    Ok(Digest::of_reader(attributes.as_slice().chain(file))?.bytes())
}

/// Adds a file, or a folder with everything below it, to a key. `exclude` is relative to it.
pub(crate) fn add(key: &mut Key, tree: &Tree, found: &Found, exclude: &Ignore, contents: &Contents) -> io::Result<()> {
    let mut walk = Walk { key, tree, exclude, contents, links: HashMap::new(), count: 0 };
    if !is_folder(&found.stat) {
        return walk.entry(&found.folder, &found.name, &found.stat, &found.path, b"");
    }
    let folder = tree.open_folder(&found.folder, &found.name)?;
    walk.attributes(&found.stat);
    walk.folder(&folder, &found.path, b"")
}

struct Walk<'w> {
    key: &'w mut Key,
    tree: &'w Tree,
    exclude: &'w Ignore,
    contents: &'w Contents,
    /// Inodes with several names → the number of the first one.
    links: HashMap<(u64, u64), u64>,
    count: u64,
}

impl Walk<'_> {
    fn attributes(&mut self, stat: &FileStat) {
        let (uid, gid) = self.tree.owner(stat);
        self.key.number(stat.st_mode.into()).number(uid.into()).number(gid.into());
    }

    /// `path` is relative to the tree's root, `below` to the copied folder.
    fn folder(&mut self, folder: &OwnedFd, path: &[u8], below: &[u8]) -> io::Result<()> {
        check_depth(path, below)?;
        let children = self.tree.children(folder, path)?;
        for child in children {
            let name = child.name.as_bytes();
            let (path, below) = (join(path, name), join(below, name));
            if self.exclude.excludes(&below) {
                if is_folder(&child.stat) && self.exclude.may_include_below(&below) {
                    self.key.bytes(&below);
                    self.attributes(&child.stat);
                    self.folder(&self.tree.open_folder(folder, &child.name)?, &path, &below)?;
                }
                continue;
            }
            self.key.bytes(&below);
            self.entry(folder, &child.name, &child.stat, &path, &below)?;
        }
        self.key.text("end");
        Ok(())
    }

    fn entry(
        &mut self,
        folder: &OwnedFd,
        name: &std::ffi::OsStr,
        stat: &FileStat,
        path: &[u8],
        below: &[u8],
    ) -> io::Result<()> {
        self.count += 1;
        self.attributes(stat);
        if !is_folder(stat) && stat.st_nlink > 1 {
            let first = *self.links.entry((stat.st_dev, stat.st_ino)).or_insert(self.count);
            if first != self.count {
                self.key.text("link").number(first);
            }
        }
        match kind(stat) {
            SFlag::S_IFDIR => self.folder(&self.tree.open_folder(folder, name)?, path, below),
            SFlag::S_IFREG => {
                let digest = self.contents.file(stat, || self.tree.open_file(folder, name));
                let digest = digest.map_err(|error| {
                    io::Error::new(error.kind(), format!("{}: {error}", String::from_utf8_lossy(path)))
                })?;
                self.key.bytes(&digest);
                Ok(())
            }
            SFlag::S_IFLNK => {
                let target = self.tree.read_link(folder, name)?;
                self.key.bytes(target.as_bytes());
                Ok(())
            }
            _ => {
                self.key.number(major(stat.st_rdev)).number(minor(stat.st_rdev));
                Ok(())
            }
        }
    }
}
