//! `orch.lock`: the digest of each image that a stack names by a tag.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use orch_console::exit::Failure;
use orch_oci::{Digest, Reference};
use orch_spec::model::{MountSource, PullPolicy, StackSpec};
use serde::Deserialize;

const NAME: &str = "orch.lock";
/// Enough for 5000 images.
const MAX_BYTES: u64 = 1 << 20;

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LockFile {
    /// By registry, repository and tag.
    pub images: BTreeMap<String, Digest>,
}

pub(crate) fn path(project: &str) -> PathBuf {
    Path::new(project).join(NAME)
}

/// The name of an entry; `None` for an image with a digest.
fn key(image: &str) -> Option<String> {
    let reference = Reference::parse(image).ok()?;
    if reference.digest().is_some() || Digest::parse(image).is_ok() {
        return None;
    }
    Some(reference.canonical())
}

/// Calls `visit` with service, entry and place of each image that needs an entry. `built`: the images that the stack builds.
pub(crate) fn each_image(spec: &mut StackSpec, built: &[String], mut visit: impl FnMut(&str, String, &mut String)) {
    let built: BTreeSet<String> = built.iter().filter_map(|image| key(image)).collect();
    for (name, service) in &mut spec.services {
        let is_free = service.pull_policy == Some(PullPolicy::Never) || service.auto_update() != Ok(None);
        let free = if is_free { key(&service.image) } else { None };
        let mounted = service.volumes.iter_mut().filter_map(|mount| match &mut mount.source {
            MountSource::Image { image, .. } => Some(image),
            _ => None,
        });
        for image in
            mounted.chain(service.pre_start.iter_mut().flat_map(|step| &mut step.image)).chain([&mut service.image])
        {
            if let Some(key) = key(image).filter(|key| !built.contains(key) && free.as_ref() != Some(key)) {
                visit(name, key, image);
            }
        }
    }
}

/// The first line of the YAML parser's message, without its advice to programmers.
fn short_message(text: &str) -> String {
    let line = text.lines().next().unwrap_or_default().trim_start_matches("error: ");
    line.split(", set Duplicate").next().unwrap_or_default().to_owned()
}

impl LockFile {
    /// `None` if there is no lock file.
    pub(crate) fn read(path: &Path) -> Result<Option<Self>, Failure> {
        let mut text = String::new();
        let parsed = match std::fs::File::open(path).and_then(|file| file.take(MAX_BYTES).read_to_string(&mut text)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && !path.is_symlink() => return Ok(None),
            Err(error) => Err(error.to_string()),
            Ok(size) if size as u64 == MAX_BYTES => Err("the limit is 1 MiB".to_owned()),
            Ok(_) => Self::parse(&text),
        };
        let hint = "restore it, or remove it and run `orch lock`";
        parsed.map(Some).map_err(|why| Failure::usage(format!("cannot read {}: {why}", path.display())).hint(hint))
    }

    fn parse(text: &str) -> Result<Self, String> {
        let written = serde_saphyr::from_str::<Self>(text).map_err(|error| short_message(&error.to_string()))?;
        let mut all = Self::default();
        for (name, digest) in written.images {
            let key = key(&name).ok_or_else(|| format!("{name:?} is no image with a tag"))?;
            if all.images.insert(key, digest).is_some() {
                return Err(format!("{name} has two entries"));
            }
        }
        Ok(all)
    }

    fn text(&self) -> String {
        let line = |(name, digest): (&String, &Digest)| {
            if name.starts_with('[') { format!("\n  \"{name}\": {digest}") } else { format!("\n  {name}: {digest}") }
        };
        let entries = if self.images.is_empty() { " {}".to_owned() } else { self.images.iter().map(line).collect() };
        format!("# Written by `orch lock`.\nimages:{entries}\n")
    }

    /// Replaces the file in one step.
    pub(crate) fn write(&self, path: &Path) -> io::Result<()> {
        let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let new = path.with_extension(format!("lock.{}", std::process::id()));
        let written = std::fs::write(&new, self.text());
        written.and_then(|()| orch_durable::rename(&new, &path)).inspect_err(|_| drop(std::fs::remove_file(&new)))
    }

    /// Adds the digests to the images of a stack. Returns those without an entry.
    pub(crate) fn apply(&self, spec: &mut StackSpec, built: &[String]) -> BTreeSet<String> {
        let mut missing = BTreeSet::new();
        each_image(spec, built, |_, key, image| match self.images.get(&key) {
            Some(digest) => *image = format!("{image}@{digest}"),
            None => {
                missing.insert(image.clone());
            }
        });
        missing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_file_is_read_as_editors_save_it_and_damage_is_refused() {
        let digest = Digest::of(b"");
        for names in [&[][..], &["docker.io/library/redis:7", "[::1]:5000/app:1"]] {
            let file = LockFile { images: names.iter().map(|name| ((*name).to_owned(), digest)).collect() };
            assert_eq!(LockFile::parse(&format!("\u{feff}{}", file.text().replace('\n', "\r\n"))), Ok(file));
        }
        for text in [
            "",
            "image: {}",
            "images: {a: sha256:12}",
            "images: {a: D, a: D}",
            "images: {a: D, 'a:latest': D}",
            "images:\n<<<<<<< ours\n  a: D",
        ] {
            assert!(LockFile::parse(&text.replace('D', &digest.to_string())).is_err(), "{text}");
        }
    }
}
