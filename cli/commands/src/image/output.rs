//! `image build --output`: the result as a folder or an archive.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use orch_api::client::Client;
use orch_api::query::{ImageQuery, ImagesQuery};
use orch_api::routes;
use orch_console::exit::Failure;
use orch_notice as notice;

use crate::download::write_archive;

/// Where the result goes beside the image store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Output {
    /// The image's files in a folder.
    Folder(PathBuf),
    /// The image's files as a tar; without a path on standard output.
    Tar(Option<PathBuf>),
    /// The image as an archive.
    Image(Option<PathBuf>),
}

/// What all values of `--output` ask for.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Outputs {
    pub(super) files: Vec<Output>,
    /// Further names of the image.
    pub(super) names: Vec<String>,
    pub(super) push: bool,
}

/// Parses the options. An image that is only to be in the image store gives none.
pub(super) fn parse(texts: &[String]) -> Result<Outputs, Failure> {
    let mut outputs = Outputs::default();
    for text in texts {
        parse_one(text, &mut outputs)?;
    }
    Ok(outputs)
}

fn parse_one(text: &str, outputs: &mut Outputs) -> Result<(), Failure> {
    if !text.contains('=') {
        outputs.files.push(if text == "-" { Output::Tar(None) } else { Output::Folder(text.into()) });
        return Ok(());
    }
    let invalid = |why: &str| Failure::usage(format!("--output {text}: {why}"));
    let mut kind = String::new();
    let mut target = None;
    for part in orch_console::notation::fields(text) {
        match part.split_once('=').unwrap_or((&part, "true")) {
            ("type", value) => value.clone_into(&mut kind),
            ("dest" | "destination", value) => target = Some(PathBuf::from(value)),
            ("name", names) => outputs.names.extend(names.split(',').map(str::to_owned)),
            ("push", "true") => outputs.push = true,
            ("push", "false") | ("tar" | "store" | "unpack", "true") => {}
            ("tar", _) => {
                return Err(
                    invalid("orch writes an image only as an archive").hint("omit `tar=false`, and unpack the file")
                );
            }
            ("push-by-digest", "true") => return Err(invalid("orch pushes an image only by its name")),
            ("push", _) => return Err(invalid("`push` is true or false")),
            (key, _) => orch_console::printer::say(notice::output_key_without_effect(&key)),
        }
    }
    let target = target.filter(|path| path.as_os_str() != "-");
    outputs.push |= kind == "registry";
    let file = match (kind.as_str(), target) {
        ("local", Some(folder)) => Some(Output::Folder(folder)),
        ("local", None) => return Err(invalid("`dest=FOLDER` is missing")),
        ("tar", target) => Some(Output::Tar(target)),
        ("oci", target) => Some(Output::Image(target)),
        // Without a file, Docker loads the image, which orch always does.
        ("docker", Some(target)) => Some(Output::Image(Some(target))),
        ("docker" | "image" | "registry" | "cacheonly", _) => None,
        _ => {
            return Err(invalid(&format!("unknown type {kind:?}"))
                .hint("known are local, tar, oci, docker, image and registry"));
        }
    };
    outputs.files.extend(file);
    Ok(())
}

/// Writes the image with this id.
pub(super) async fn write(client: &Client, id: &str, tags: &[String], output: &Output) -> Result<()> {
    let files = routes::IMAGE_FILES.with([], &ImageQuery::new(id));
    match output {
        Output::Folder(folder) => {
            orch_console::output_file::create_folder(folder).with_context(|| format!("create {}", folder.display()))?;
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
        let all = |text: &str| parse(&[text.to_owned()]);
        let parsed = |text: &str| all(text).unwrap().files.pop();
        let pushed = Outputs { names: vec!["a".into(), "b".into()], push: true, files: Vec::new() };
        assert_eq!(all("type=image,\"name=a,b\",push=true").unwrap(), pushed);
        assert!(all("type=registry").unwrap().push && all("type=oci,dest=x,tar=false").is_err());
        assert_eq!(parsed("out"), Some(Output::Folder("out".into())));
        assert_eq!(parsed("-"), Some(Output::Tar(None)));
        assert_eq!(parsed("type=local,dest=out"), Some(Output::Folder("out".into())));
        assert_eq!(parsed("type=tar,dest=x.tar"), Some(Output::Tar(Some("x.tar".into()))));
        assert_eq!(parsed("type=docker"), None);
        assert_eq!(parsed("type=oci,dest=-"), Some(Output::Image(None)));
        assert!(all("type=local").is_err() && all("type=zip,dest=x").is_err());
    }
}
