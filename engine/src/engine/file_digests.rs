//! Digests of files of the host, which show later whether a container would find the same ones.

use std::fs::{File, Metadata};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use super::Engine;
use crate::config::is_kernel_path;

/// Ends the walk of a mount such as `/`. The entries after them go unseen.
const MAX_ENTRIES: usize = 200_000;
/// How much is read. For the files that do not fit, size and time stand in for the content.
const MAX_READ_BYTES: u64 = 32 << 20;

/// What is at and below some paths. A digest is `None` if there is no such file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FileDigests {
    /// Of the names and contents of the files to which no container writes.
    pub unwritten: Option<u64>,
    /// Of the names of the other files. Their contents change all the time, as those of logs do.
    pub written: Option<u64>,
}

impl Engine {
    /// The digests of the files at and below `paths`. `writable`: the paths that containers may write to.
    pub fn file_digests(&self, paths: &[PathBuf], writable: &[PathBuf]) -> FileDigests {
        let writes = writable.iter().zip(self.path_writes(writable));
        let written: Vec<&Path> = writes.filter(|(_, writes)| writes.is_written).map(|(path, _)| &**path).collect();
        digests(paths, &written)
    }
}

fn digests(paths: &[PathBuf], written_paths: &[&Path]) -> FileDigests {
    let mut unwritten: Option<Sha256> = None;
    let mut written: Option<Sha256> = None;
    let mut bytes_left = MAX_READ_BYTES;

    for (path, found) in paths.iter().flat_map(|path| files_at(path)) {
        let is_written = written_paths.iter().any(|written| path.starts_with(written));
        let digest = if is_written { &mut written } else { &mut unwritten }.get_or_insert_default();
        digest.update(path.as_os_str().as_encoded_bytes());
        digest.update([0]);
        if is_written {
            continue;
        }

        digest.update(found.len().to_le_bytes());
        match content(&path, &found, bytes_left) {
            Some(content) => {
                bytes_left -= found.len();
                digest.update(content);
            }
            None => digest.update([found.mtime().to_le_bytes(), found.mtime_nsec().to_le_bytes()].concat()),
        }
    }
    FileDigests { unwritten: unwritten.map(shorten), written: written.map(shorten) }
}

/// The content of a file, or the target of a link. `None` if it is too long, or cannot be read.
fn content(path: &Path, found: &Metadata, max_bytes: u64) -> Option<Vec<u8>> {
    if found.len() > max_bytes {
        return None;
    }
    if found.is_symlink() {
        return Some(path.read_link().ok()?.into_os_string().into_encoded_bytes());
    }

    let mut content = Vec::new();
    File::open(path).ok()?.take(found.len()).read_to_end(&mut content).ok()?;
    Some(content)
}

/// The files and links at and below a path, in a fixed order. `.git` is left out: a fetch changes it, and no program's files.
fn files_at(top: &Path) -> Vec<(PathBuf, Metadata)> {
    let mut files = Vec::new();
    let mut pending: Vec<_> = top.metadata().map(|found| (top.to_owned(), found)).into_iter().collect();

    for _ in 0..MAX_ENTRIES {
        let Some((path, found)) = pending.pop() else { break };
        if is_kernel_path(&path) || path.ends_with(".git") {
            continue;
        }

        if found.is_dir() {
            let entries = path.read_dir().into_iter().flatten().flatten().take(MAX_ENTRIES);
            let mut entries: Vec<_> =
                entries.filter_map(|entry| Some((entry.path(), entry.metadata().ok()?))).collect();
            entries.sort_by(|(one, _), (other, _)| other.cmp(one));
            pending.extend(entries);
        } else if found.is_file() || found.is_symlink() {
            files.push((path, found));
        }
    }
    files
}

fn shorten(digest: Sha256) -> u64 {
    digest.finalize().iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn digests_follow_contents_and_only_the_names_of_written_files() {
        let folder = tempfile::tempdir().unwrap();
        let top = folder.path();
        let logs = top.join("logs");
        let digests = || digests(&[top.to_owned()], &[&logs]);
        for name in ["logs", ".git"] {
            fs::create_dir(top.join(name)).unwrap();
        }
        assert_eq!(digests(), FileDigests::default());

        fs::write(top.join("1.sql"), "one").unwrap();
        fs::write(logs.join("today"), "a").unwrap();
        let first = digests();

        fs::remove_file(top.join("1.sql")).unwrap();
        fs::write(top.join("1.sql"), "one").unwrap();
        fs::write(top.join(".git/FETCH_HEAD"), "x").unwrap();
        fs::write(logs.join("today"), "ab").unwrap();
        nix::unistd::mkfifo(&top.join("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        assert_eq!(digests(), first, "after a new checkout, a fetch and a line in a log");

        fs::write(logs.join("tomorrow"), "").unwrap();
        let second = digests();
        assert_eq!(second.unwritten, first.unwritten);
        assert_ne!(second.written, first.written);

        fs::write(top.join("1.sql"), "two").unwrap();
        assert_ne!(digests().unwritten, second.unwritten);
        assert_eq!(digests().written, second.written);
    }
}
