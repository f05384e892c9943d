//! Whether a volume has any file that is not as an image has put it there. The volume's record tells, so this needs no watch.

use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::listing::Listing;
use super::record::Record;

/// Bounds the work of one comparison. A volume with more files counts as written.
const MAX_COMPARED_FILES: usize = 20_000;

/// `data`: the files of the volume. Only those at or below `below` count.
pub(crate) fn has_written_files(data: &Path, below: &Path) -> io::Result<bool> {
    let place = data.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let recorded = Record::read(place).map(|record| record.listing).unwrap_or_default();
    let is_recorded = |path: &Path| recorded.items.contains_key(path.as_os_str().as_bytes());

    // Most volumes with data show that by their first file.
    let mut found = 0;
    let mut folders = vec![Path::new("").to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in data.join(&folder).read_dir()? {
            let entry = entry?;
            let path = folder.join(entry.file_name());
            if !path.starts_with(below) && !below.starts_with(&path) {
                continue;
            }

            found += 1;
            let is_folder = entry.file_type()?.is_dir();
            if found > MAX_COMPARED_FILES || !is_folder && !is_recorded(&path) {
                return Ok(true);
            }
            if is_folder {
                folders.push(path);
            }
        }
    }

    let is_below = |path: &[u8]| Path::new(std::ffi::OsStr::from_bytes(path)).starts_with(below);
    let mut of_image = recorded.items.iter().filter(|(path, item)| !item.is_folder && is_below(path)).peekable();
    if of_image.peek().is_none() {
        return Ok(false);
    }
    // The comparison reads the whole volume, so a small part of a large one counts as written.
    if !below.as_os_str().is_empty() {
        return Ok(true);
    }

    let present = Listing::read_beside(&File::open(data)?.into(), &[&recorded])?;
    Ok(of_image.any(|(path, item)| present.items.get(path) != Some(item)))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_added_changed_and_removed_files_are_writes() {
        let place = tempfile::tempdir().unwrap();
        let data = place.path().join("data");
        let is_written = |below: &str| has_written_files(&data, below.as_ref()).unwrap();
        fs::create_dir_all(data.join("html/empty")).unwrap();
        assert!(!is_written(""), "folders alone");

        fs::write(data.join("html/index"), "image").unwrap();
        assert!(is_written(""), "without a record");
        let listing = Listing::read(&File::open(&data).unwrap().into()).unwrap();
        Record { listing, ..Record::default() }.create(place.path()).unwrap();
        assert!(!is_written(""));

        fs::write(data.join("html/index"), "other").unwrap();
        assert!(is_written("") && is_written("html") && !is_written("tmp"));
        fs::remove_file(data.join("html/index")).unwrap();
        assert!(is_written(""));

        fs::write(data.join("html/index"), "image").unwrap();
        fs::write(data.join("html/empty/upload"), "").unwrap();
        assert!(is_written("") && is_written("html/empty") && !is_written("html/cache"));

        std::os::unix::fs::symlink("html/empty", data.join("link")).unwrap();
        assert!(is_written("link/upload"), "a link on the way");
    }
}
