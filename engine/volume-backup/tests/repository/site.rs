//! A test's folder with its repository, and the steps that most tests take.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use orch_volume_backup::{Access, Backup, Error, Location, NewBackup, Repository, StoredVolume, Timeouts};
use tempfile::TempDir;

pub(crate) const PASSPHRASE: &str = "open sesame";
pub(crate) const MIB: usize = 1 << 20;

/// For tests that expect to meet a lock.
pub(crate) const NO_WAIT: Timeouts =
    Timeouts { lock: Duration::ZERO, silence: Duration::from_secs(14), outage: Duration::ZERO };

pub(crate) struct Site {
    top: TempDir,
    pub(crate) access: Access,
    /// The repository's files.
    pub(crate) repository: PathBuf,
}

impl Site {
    pub(crate) fn new() -> Result<Self> {
        let top = tempfile::tempdir()?;
        let repository = top.path().join("bucket/repository");
        Ok(Self { top, access: access(&repository), repository })
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.top.path().join(name)
    }

    pub(crate) fn open(&self) -> Result<Repository, Error> {
        Repository::open_or_create(&self.access)
    }

    /// A new folder with files of noise, each by its seed and size.
    pub(crate) fn volume(&self, files: &[(u64, usize)]) -> Result<PathBuf> {
        let folder = tempfile::tempdir_in(&self.top)?.keep();
        for (seed, size) in files {
            fs::write(folder.join(seed.to_string()), noise(*seed, *size))?;
        }
        Ok(folder)
    }

    /// Restores the volume `data`, and compares it with the folder.
    pub(crate) fn expect(&self, repository: &mut Repository, backup: &Backup, folder: &Path) -> Result<PathBuf> {
        let restored = self.volume(&[])?;
        repository.restore_volume(backup, "data", &restored, &|_| {})?;
        assert_eq!(describe(&restored)?, describe(folder)?);
        Ok(restored)
    }

    pub(crate) fn restic_command(&self) -> Command {
        orch_test_needs::program("restic");
        let mut command = Command::new("restic");
        command.current_dir(&self.top).env("RESTIC_PASSWORD", PASSPHRASE);
        command.arg("--no-cache").arg("--repo").arg(&self.repository);
        command
    }

    /// Runs restic on the repository's files, and returns all that it prints.
    pub(crate) fn restic(&self, arguments: &[&str]) -> Result<String> {
        let output = self.restic_command().args(arguments).output()?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        ensure!(output.status.success(), "restic {arguments:?}: {text}");
        Ok(text)
    }

    /// Without a lock, for which restic sleeps.
    pub(crate) fn check(&self) -> Result<String> {
        self.restic(&["check", "--read-data", "--no-lock"])
    }

    /// The files in a folder of the repository, the largest last.
    pub(crate) fn files(&self, folder: &str) -> Result<Vec<PathBuf>> {
        let mut files = paths(&self.repository.join(folder))?;
        files.retain(|path| path.is_file());
        files.sort_by_key(|path| path.metadata().map_or(0, |file| file.len()));
        Ok(files)
    }

    pub(crate) fn data_bytes(&self) -> Result<usize> {
        self.files("data")?.iter().map(|path| Ok(usize::try_from(path.metadata()?.len())?)).sum()
    }
}

pub(crate) fn access(folder: &Path) -> Access {
    Access { location: Location::Folder(folder.to_owned()), passphrase: PASSPHRASE.to_owned(), credentials: None }
}

/// Bytes that do not compress.
pub(crate) fn noise(seed: u64, size: usize) -> Vec<u8> {
    let mut state = seed.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mut bytes = Vec::with_capacity(size + 8);
    while bytes.len() < size {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend_from_slice(&state.to_le_bytes());
    }
    bytes.truncate(size);
    bytes
}

pub(crate) fn store(repository: &mut Repository, key: &str, folder: &Path) -> Result<StoredVolume, Error> {
    repository.store_volume("shop", key, folder, &|_| None, &|_| {})
}

pub(crate) fn commit(
    repository: &mut Repository,
    name: &str,
    volumes: &[StoredVolume],
    replaces: &[Backup],
) -> Result<Backup, Error> {
    let (time, document) = (jiff::Timestamp::now(), name.as_bytes());
    repository.commit(&NewBackup {
        stack: "shop",
        name,
        cause: "manual",
        cluster: "",
        time,
        document,
        volumes,
        replaces,
    })
}

/// Backs up the folder as the volume `data`. The name is the document, too.
pub(crate) fn push(repository: &mut Repository, name: &str, folder: &Path) -> Result<Backup, Error> {
    let volume = store(repository, "data", folder)?;
    commit(repository, name, &[volume], &[])
}

/// An error with its sources.
pub(crate) fn message(error: Error) -> String {
    format!("{:#}", anyhow::Error::from(error))
}

/// The path and all beneath it, sorted.
pub(crate) fn paths(top: &Path) -> Result<Vec<PathBuf>> {
    let mut found = vec![top.to_owned()];
    if top.symlink_metadata().is_ok_and(|file| file.is_dir()) {
        for entry in fs::read_dir(top)? {
            found.extend(paths(&entry?.path())?);
        }
    }
    found.sort();
    Ok(found)
}

/// All that a backup keeps of each file.
pub(crate) fn describe(top: &Path) -> Result<BTreeMap<PathBuf, String>> {
    let (mut lines, mut first_names) = (BTreeMap::new(), HashMap::new());
    for path in paths(top)? {
        let (file, name) = (path.symlink_metadata()?, path.strip_prefix(top)?.to_owned());
        let content = if file.is_file() { fs::read(&path)? } else { Vec::new() };
        let (mut keys, mut value, mut attributes) = ([0; 4096], [0; 4096], BTreeMap::new());
        let length = rustix::fs::llistxattr(&path, &mut keys)?;
        for key in keys[..length].split(|byte| *byte == 0).filter(|key| !key.is_empty()).map(OsStr::from_bytes) {
            let length = rustix::fs::lgetxattr(&path, key, &mut value)?;
            attributes.insert(key, value[..length].to_vec());
        }
        let line = format!(
            "{:o} {:?} {attributes:?} {:?} {:?} {:?}",
            file.mode(),
            (file.uid(), file.gid(), file.mtime(), file.mtime_nsec(), file.rdev()),
            fs::read_link(&path).ok(),
            first_names.entry(file.ino()).or_insert_with(|| name.clone()),
            ring::digest::digest(&ring::digest::SHA256, &content),
        );
        lines.insert(name, line);
    }
    Ok(lines)
}

/// A folder with each kind of entry and attribute that restic 0.14 restores.
pub(crate) fn varied_volume(site: &Site) -> Result<PathBuf> {
    orch_test_needs::root();
    let folder = site.volume(&[(1, 0), (2, 1), (3, MIB), (4, 2 * MIB + 17), (5, 4096)])?;
    let script = r#"
        mkdir -p a/b empty sticky; seq 200000 >a/text; cp 4 a/b/copy; ln a/text a/b/second; ln a/text third
        echo x >"$(printf 'q"\\ \n\t\377\303\251\342\200\250<')"; mkdir "$(printf '\376')"
        ln -s ../missing a/link; mkfifo fifo; mknod char c 240 1; mknod block b 240 300
        truncate -s 20M sparse; echo x | dd of=sparse bs=1 seek=9500000 conv=notrunc status=none
        chown -h 1234:5678 . 2 3 a a/link fifo; chmod 6755 2; chmod 1777 sticky; chmod 2750 . a; chmod 0 5
        touch -h -d '2001-02-03 04:05:06.123456789' a/link a 3; touch -d '1960-01-01 00:00:00.5' 4
    "#;
    ensure!(Command::new("sh").args(["-ec", script]).current_dir(&folder).status()?.success());
    let entry = |tag: u8, permissions: u8, id: u32| [[tag, 0, permissions, 0], id.to_le_bytes()].concat();
    let mut acl = vec![2, 0, 0, 0];
    acl.extend([entry(1, 7, !0), entry(2, 5, 77), entry(4, 5, !0), entry(0x10, 5, !0), entry(0x20, 0, !0)].concat());
    let capability = [&[1, 0, 0, 2, 0, 4][..], &[0; 14]].concat();
    for (path, key, value) in [
        ("", "user.top", &b"\0\xff"[..]),
        ("4", "user.empty", b""),
        ("4", "system.posix_acl_access", &acl),
        ("a", "system.posix_acl_default", &acl),
        ("3", "security.capability", &capability),
    ] {
        rustix::fs::lsetxattr(folder.join(path), key, value, rustix::fs::XattrFlags::empty())?;
    }
    Ok(folder)
}
