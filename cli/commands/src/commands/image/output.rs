//! `image build --output`: the result as a folder or an archive.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use orch_api::client::Client;
use orch_api::query::{ImageQuery, ImagesQuery};
use orch_api::routes;

use super::super::download::write_archive;
use crate::exit::Failure;

/// Where the result goes beside the image store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Output {
    /// Its files in a folder.
    Folder(PathBuf),
    /// Its files as a tar; without a path on standard output.
    Tar(Option<PathBuf>),
    /// The image as an archive.
    Image(Option<PathBuf>),
}

/// Parses the options. An image that is only to be in the image store gives none.
pub(super) fn parse(texts: &[String]) -> Result<Vec<Output>, Failure> {
    let parsed = texts.iter().map(|text| one(text)).collect::<Result<Vec<_>, _>>()?;
    Ok(parsed.into_iter().flatten().collect())
}

fn one(text: &str) -> Result<Option<Output>, Failure> {
    if text == "-" {
        return Ok(Some(Output::Tar(None)));
    }
    if !text.contains('=') {
        return Ok(Some(Output::Folder(text.into())));
    }
    let (mut kind, mut target) = ("", None);
    for part in text.split(',') {
        match part.split_once('=') {
            Some(("type", value)) => kind = value,
            Some(("dest" | "destination", value)) => target = Some(PathBuf::from(value)),
            _ => {}
        }
    }
    let target = target.filter(|path| path.as_os_str() != "-");
    match (kind, target) {
        ("local", Some(folder)) => Ok(Some(Output::Folder(folder))),
        ("local", None) => Err(Failure::usage(format!("--output {text}: `dest=FOLDER` is missing"))),
        ("tar", target) => Ok(Some(Output::Tar(target))),
        ("oci", target) => Ok(Some(Output::Image(target))),
        // Without a file, Docker loads the image, which orch always does.
        ("docker", Some(target)) => Ok(Some(Output::Image(Some(target)))),
        ("docker" | "image" | "cacheonly", _) => Ok(None),
        _ => {
            let failure = Failure::usage(format!("--output {text}: unknown type {kind:?}"));
            Err(failure.hint("known are local, tar, oci, docker and image"))
        }
    }
}

/// Writes the result.
pub(super) async fn write(client: &Client, id: &str, tags: &[String], output: &Output) -> Result<()> {
    let files = routes::IMAGE_FILES.with([], &ImageQuery::new(id));
    match output {
        Output::Folder(folder) => {
            std::fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
            let archive = tempfile::NamedTempFile::new_in(folder)?;
            write_archive(client.send(files).await?, Some(archive.path())).await?;
            unpack(archive.path(), folder).with_context(|| format!("write to {}", folder.display()))
        }
        Output::Tar(target) => write_archive(client.send(files).await?, target.as_deref()).await,
        Output::Image(target) => {
            let names: Vec<String> = if tags.is_empty() { vec![id.to_owned()] } else { tags.to_vec() };
            let archive = client.call(&routes::SAVE_IMAGES, [], &ImagesQuery { name: names }).await?;
            write_archive(archive, target.as_deref()).await
        }
    }
}

/// The files belong to the user, as with Docker.
fn unpack(archive: &Path, folder: &Path) -> std::io::Result<()> {
    let mut archive = tar::Archive::new(std::fs::File::open(archive)?);
    archive.set_preserve_permissions(true);
    archive.set_overwrite(true);
    archive.unpack(folder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outputs_are_those_of_docker() {
        let parsed = |text: &str| one(text).ok().flatten();
        assert_eq!(parsed("out"), Some(Output::Folder("out".into())));
        assert_eq!(parsed("-"), Some(Output::Tar(None)));
        assert_eq!(parsed("type=local,dest=out"), Some(Output::Folder("out".into())));
        assert_eq!(parsed("type=tar,dest=x.tar"), Some(Output::Tar(Some("x.tar".into()))));
        assert_eq!(parsed("type=docker"), None);
        assert_eq!(parsed("type=oci,dest=-"), Some(Output::Image(None)));
        assert!(one("type=local").is_err() && one("type=zip,dest=x").is_err());
    }
}
