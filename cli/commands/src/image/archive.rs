//! Finds Dockerfile and ignore file in a build context that is an archive, without unpacking it.

use std::fs::File;
use std::io::{BufReader, Seek};
use std::path::{Component, Path};

use anyhow::{Context, Result};
use orch_console::input_file::{self, MAX_DOCKERFILE_BYTES};

/// What a build needs to know before the archive is sent.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Texts {
    pub(super) dockerfile: Option<String>,
    /// Name and text.
    pub(super) ignore: Option<(String, String)>,
}

/// Reads the texts; `None` when the file is no archive.
///
/// # Errors
/// When the archive is damaged.
pub(super) fn texts(mut file: &File, dockerfile: &str) -> Result<Option<Texts>> {
    file.rewind()?;
    let mut archive = tar::Archive::new(orch_oci::decompress(BufReader::new(file))?);
    let mut texts = Texts::default();
    let own_ignore = format!("{dockerfile}.dockerignore");
    for (index, entry) in archive.entries()?.enumerate() {
        let mut entry = match entry {
            Err(_) if index == 0 => return Ok(None),
            entry => entry.context("read the archive on standard input")?,
        };
        let path = plain(&entry.path()?);
        let mut read = || -> Result<String> {
            let text = input_file::read(&mut entry, MAX_DOCKERFILE_BYTES)
                .context("read the Dockerfile or its ignore file from the archive on standard input")?;
            Ok(String::from_utf8_lossy(&text).into_owned())
        };
        if path == plain(Path::new(dockerfile)) {
            texts.dockerfile = Some(read()?);
        } else if path == plain(Path::new(&own_ignore)) {
            // The Dockerfile's own ignore file replaces that of the context.
            texts.ignore = Some((own_ignore.clone(), read()?));
        } else if path == ".dockerignore" && texts.ignore.is_none() {
            texts.ignore = Some((path, read()?));
        }
    }
    Ok(Some(texts))
}

/// The path without `./` and slashes at its ends.
fn plain(path: &Path) -> String {
    let parts = path.components().filter_map(|part| match part {
        Component::Normal(name) => Some(name.to_string_lossy()),
        _ => None,
    });
    parts.collect::<Vec<_>>().join("/")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::io::Write;

    use super::*;

    fn archive(files: &[(&str, &str)]) -> File {
        let mut builder = tar::Builder::new(tempfile::tempfile().unwrap());
        for (name, text) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            builder.append_data(&mut header, name, text.as_bytes()).unwrap();
        }
        builder.into_inner().unwrap()
    }

    #[test]
    fn dockerfile_and_its_ignore_file_are_found_in_an_archive() {
        let files = [("./.dockerignore", "a"), ("./sub/x", "FROM a"), ("sub/x.dockerignore", "b")];
        let found = texts(&archive(&files), "./sub/x").unwrap().unwrap();
        assert_eq!(found.dockerfile.as_deref(), Some("FROM a"));
        assert_eq!(found.ignore.unwrap().1, "b");
        let found = texts(&archive(&files), "Dockerfile").unwrap().unwrap();
        assert_eq!((found.dockerfile, found.ignore), (None, Some((".dockerignore".into(), "a".into()))));
    }

    #[test]
    fn a_dockerfile_is_no_archive() {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(b"FROM busybox\n").unwrap();
        assert_eq!(texts(&file, "Dockerfile").unwrap(), None);
    }
}
