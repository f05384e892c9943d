//! Puts a file or folder in place so that it outlives a power cut.
//!
//! The control log and the image store do the same through disks of their own, whose faults their tests simulate.
#![forbid(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Renames a finished file, and returns when the disk has its content and its new name. A power cut before that leaves `to` as it was, or
/// whole. Of a folder, only the names in it are synced: the caller syncs its files.
///
/// # Errors
/// The system's error. The rename may have happened then.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    // A pipe in its place would wait for a writer.
    File::options().read(true).custom_flags(libc::O_NONBLOCK).open(from)?.sync_all()?;
    std::fs::rename(from, to)?;

    let folder = to.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    match File::open(folder) {
        // A folder may be writable without being readable.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        folder => folder?.sync_all(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_a_file_and_leaves_it_alone_without_a_new_one() {
        let folder = tempfile::tempdir().unwrap();
        let (part, path) = (folder.path().join("part"), folder.path().join("file"));
        std::fs::write(&path, "former").unwrap();
        std::fs::write(&part, "new").unwrap();

        rename(&part, &path).unwrap();

        assert_eq!(rename(&part, &path).unwrap_err().kind(), io::ErrorKind::NotFound);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "new");
    }
}
