//! Files that commands write for the user: new, private, and renamed into place when they are complete.
//!
//! A command that writes to a path of the user in another way calls [`check`] first.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

pub use orch_desktop::folders::check_output as check;
use tempfile::NamedTempFile;

/// A file that is being written. Dropping it leaves what was at its path before.
pub enum OutputFile {
    /// A temporary file beside the path.
    New(NamedTempFile, PathBuf),
    /// A pipe, a device or a descriptor such as `/dev/stdout`, which must not be replaced.
    Special(File),
}

impl OutputFile {
    /// Begins a file. A symbolic link to a file is replaced, and that file stays as it is.
    pub fn create(path: &Path) -> io::Result<Self> {
        let is_descriptor = ["/dev/stdout", "/dev/stderr", "/dev/fd", "/proc"].iter().any(|it| path.starts_with(it));
        if is_descriptor || path.metadata().is_ok_and(|present| !present.is_file()) {
            return File::options().append(true).open(path).map(Self::Special);
        }
        check(path)?;
        let path = std::path::absolute(path)?;
        let folder = path.parent().ok_or(io::ErrorKind::IsADirectory)?;
        let file = tempfile::Builder::new().prefix(".orch-").suffix(".part").tempfile_in(folder)?;
        Ok(Self::New(file, path))
    }

    /// Appends bytes.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::New(file, _) => file.as_file().write_all(bytes),
            Self::Special(file) => file.write_all(bytes),
        }
    }

    /// Syncs the file and gives it its name.
    pub fn finish(self) -> io::Result<()> {
        let Self::New(file, path) = self else { return Ok(()) };
        orch_durable::rename(file.path(), &path)
    }
}

/// Creates a folder for such files, with its parents.
pub fn create_folder(path: &Path) -> io::Result<()> {
    check(path)?;
    std::fs::create_dir_all(path)
}

/// Writes a whole file in place, with the usual mode.
pub fn overwrite(path: &Path, bytes: &[u8]) -> io::Result<()> {
    check(path)?;
    std::fs::write(path, bytes)
}

/// Writes a whole file.
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = OutputFile::create(path)?;
    file.write(bytes)?;
    file.finish()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileTypeExt, PermissionsExt};

    use super::*;

    #[test]
    fn files_are_private_complete_and_touch_no_other() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        std::fs::write(path("backup.part"), "the user's").unwrap();
        std::fs::write(path("backup.c"), "former").unwrap();
        let mut files = ["backup.a", "backup.b", "backup.c"].map(|name| OutputFile::create(&path(name)).unwrap());
        files.iter_mut().zip([b"a", b"b", b"c"]).for_each(|(file, text)| file.write(text).unwrap());
        let [a, b, abandoned] = files;
        a.finish().and_then(|()| b.finish()).unwrap();
        drop(abandoned);
        let read = ["a", "b", "c", "part"].map(|end| std::fs::read_to_string(path(&format!("backup.{end}"))).unwrap());
        assert_eq!(read, ["a", "b", "former", "the user's"]);
        assert_eq!(path("backup.a").metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(folder.path().read_dir().unwrap().count(), 4);
    }

    #[test]
    fn target_of_a_link_and_devices_stay() {
        let folder = tempfile::tempdir().unwrap();
        let (link, target) = (folder.path().join("link"), folder.path().join("target"));
        std::fs::write(&target, "former").unwrap();
        std::os::unix::fs::symlink(&target, &link).unwrap();
        write(&link, b"new").unwrap();
        assert!(std::fs::read(link).unwrap() == b"new" && std::fs::read(target).unwrap() == b"former");
        assert!(matches!(OutputFile::create(Path::new("/dev/null")).unwrap(), OutputFile::Special(_)));
        assert!(Path::new("/dev/null").metadata().unwrap().file_type().is_char_device());
    }
}
