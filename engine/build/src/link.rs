//! `COPY --link`: a layer that later builds put on other layers.
//!
//! It depends on the layers below only by the folders on the way to its destination. They are created in the empty layer with the attributes
//! that they have there, so the files are those of a copy without `--link`.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use nix::sys::stat::{FileStat, fstat};
use nix::unistd::{Gid, Uid};
use orch_dockerfile::ignore::Ignore;
use orch_dockerfile::plan::{Copy, Step};
use orch_engine::image::{CacheEntry, Digest};
use orch_engine::root::Root;

use crate::copy;
use crate::error::StepFailure;
use crate::key::Key;
use crate::put::{Target, set_attributes};
use crate::select::Piece;
use crate::stage_files::StageFiles;
use crate::work::Work;
use crate::{cache, owner};

/// A folder that exists below the new layer.
struct Folder {
    path: PathBuf,
    found: OwnedFd,
    stat: FileStat,
}

/// The folders on the way to a path without links, the highest first.
fn parent_folders(root: &Root, path: &[u8]) -> io::Result<Vec<Folder>> {
    let mut folders = Vec::new();
    let path = Path::new(std::ffi::OsStr::from_bytes(path));
    let mut above: Vec<&Path> = path.ancestors().filter(|path| !path.as_os_str().is_empty()).collect();
    above.reverse();
    for path in above {
        match root.open(path, OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW) {
            Ok(found) => folders.push(Folder { path: path.to_owned(), stat: fstat(&found)?, found }),
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR | libc::ELOOP)) => break,
            Err(error) => return Err(error),
        }
    }
    Ok(folders)
}

impl Work<'_> {
    /// Copies into an independent layer, or reuses one that an earlier build made on other layers. `contents` are digests of the copied
    /// files; `keys` are the step's keys on top of the stage's files.
    pub(crate) fn copy_linked(
        &self,
        step: &Step,
        copy: &Copy,
        files: &StageFiles,
        (pieces, exclude): (&[Piece], &Ignore),
        (contents, keys): (&[Digest], &[Digest]),
        is_repeated: bool,
    ) -> Result<(CacheEntry, bool), StepFailure> {
        let images = self.builder.engine.images();
        let lower = images.directories(&files.layers)?;
        let empty = [self.builder.folder.join("empty")];
        let below = if lower.is_empty() { &empty[..] } else { &lower[..] };
        let root = self.builder.engine.storage().merged(below)?;
        let resolver = Target { root: &root, owner: None, mode: None, cancel: &self.stop };
        let real = resolver.resolve(copy.destination.as_bytes())?;
        let folders = parent_folders(&root, &real)?;
        let mut destination = format!("/{}", String::from_utf8_lossy(&real));
        if copy.destination.ends_with('/') && !destination.ends_with('/') {
            destination.push('/');
        }
        let ids = copy.owner.as_deref().map(|owner| owner::resolve(&root, owner)).transpose()?;
        let copy = Copy { destination, owner: ids.map(|(uid, gid)| format!("{uid}:{gid}")), ..copy.clone() };

        let key = |content: &Digest| {
            let mut key = self.key("link", &[]);
            key.digest(Some(*content)).text(&copy.destination).text(copy.owner.as_deref().unwrap_or_default());
            for folder in &folders {
                key.bytes(folder.path.as_os_str().as_bytes());
                key.number(folder.stat.st_mode.into())
                    .number(folder.stat.st_uid.into())
                    .number(folder.stat.st_gid.into());
            }
            Key::finish(key)
        };
        let own: Vec<Digest> = contents.iter().map(key).collect();
        let on_these = |found: CacheEntry| {
            let layers = files.layers.iter().cloned().chain(found.layers).collect();
            CacheEntry { layers, ..found }
        };
        let found = cache::find(images, &own).map(on_these).or_else(|| self.caches.find(&own, &files.layers));
        if let Some(found) = found.filter(|_| !is_repeated) {
            cache::record(images, keys, &found);
            return Ok((found, true));
        }
        // A step without other keys is recorded under the key of its layer.
        let keys = if keys.is_empty() { &own } else { keys };
        let (mut made, is_cached) = self.cached_or(keys, step, files, is_repeated, |_, new| {
            for folder in &folders {
                let path = new.directory().join(&folder.path);
                std::fs::create_dir(&path)?;
                let owner = (Uid::from_raw(folder.stat.st_uid), Gid::from_raw(folder.stat.st_gid));
                set_attributes(&folder.found, &File::open(&path)?.into(), owner, folder.stat.st_mode, &folder.stat)?;
            }
            let root = Root::of_directory(&new.directory())?;
            copy::run(&root, &copy, pieces, exclude, self.plan.created, &self.stop)
        })?;
        made.keys.extend(&own);
        cache::record(images, keys, &made);
        let layers = made.layers.iter().skip(files.layers.len()).cloned().collect();
        cache::record(images, &own, &CacheEntry { layers, ..made.clone() });
        Ok((made, is_cached))
    }
}
