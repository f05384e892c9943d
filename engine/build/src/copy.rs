//! `COPY`, `ADD` and `WORKDIR`: files into a stage.

use std::fs::File;
use std::io::{self, BufReader, Cursor, Read};
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use nix::sys::stat::{SFlag, futimens};
use nix::sys::time::TimeSpec;
use orch_dockerfile::ignore::Ignore;
use orch_dockerfile::plan::{Copy, Mode};
use orch_engine::copy::{CopyIn, extract};
use orch_engine::image::{Digest, decompress};
use orch_engine::root::Root;

use crate::cancel::Cancel;
use crate::error::StepFailure;
use crate::fingerprint::{self, Contents};
use crate::key::Key;
use crate::put::Target;
use crate::select::{Piece, split};
use crate::tree::{Found, Tree, is_folder, join, kind};
use crate::{mode, owner};

/// Docker's mode for here-documents.
const TEXT_MODE: u32 = 0o644;

/// Bytes that an accepted archive may lack at its end: all but the first byte of its two closing blocks.
pub(crate) const ARCHIVE_END_BYTES: u64 = 2 * 512 - 1;

/// The part of a copy's keys that its instruction decides.
pub(crate) fn describe(key: &mut Key, copy: &Copy) {
    key.text(&copy.destination).text(copy.owner.as_deref().unwrap_or_default());
    match &copy.mode {
        None => key.text("keep"),
        Some(Mode::Octal(bits)) => key.number((*bits).into()),
        Some(Mode::Symbolic(text)) => key.text(text),
    };
    key.number(copy.parents.into()).text(&format!("{:?}", copy.unpack));
    key.texts(copy.exclude.iter().map(String::as_str));
}

/// Adds the copied files to a key.
pub(crate) fn add_pieces(key: &mut Key, pieces: &[Piece], exclude: &Ignore, contents: &Contents) -> io::Result<()> {
    for piece in pieces {
        match piece {
            Piece::Text { name, content } => drop(key.text(name).text(content)),
            Piece::File { tree, found, name, parents, may_unpack, revision } => {
                key.bytes(name).bytes(parents.as_deref().unwrap_or_default()).number((*may_unpack).into());
                match revision {
                    Some(revision) => drop(key.digest(Some(*revision)).bytes(&found.path)),
                    None => fingerprint::add(key, tree, found, exclude, contents)?,
                }
            }
        }
    }
    Ok(())
}

/// Copies everything into the stage.
pub(crate) fn run(
    root: &Root,
    copy: &Copy,
    pieces: &[Piece],
    exclude: &Ignore,
    latest: Option<i64>,
    cancel: &Cancel,
) -> Result<(), StepFailure> {
    copy.mode.as_ref().map_or(Ok(()), mode::check)?;
    let ids = copy.owner.as_deref().map(|owner| owner::resolve(root, owner)).transpose()?;
    let target = Target { root, owner: ids, mode: copy.mode.as_ref(), cancel };
    let destination = copy.destination.as_bytes();
    for piece in pieces {
        match piece {
            Piece::Text { name, content } => {
                let file = target.write(name.as_bytes(), destination, &mut Cursor::new(content), TEXT_MODE)?;
                // Here-documents have no time of their own; with a fixed one the same text always gives the same layer.
                let time = TimeSpec::new(latest.unwrap_or(0), 0);
                futimens(&file, &TimeSpec::UTIME_OMIT, &time)?;
            }
            Piece::File { tree, found, name, parents, may_unpack, .. } => {
                if *may_unpack && unpack(&target, tree, found, destination)? {
                    continue;
                }
                match parents {
                    None => {
                        target.copy(tree, found, name, destination, exclude).map_err(|error| failed(found, error))?
                    }
                    Some(parents) => {
                        let mut to = join(destination.trim_ascii_end(), parents);
                        to.push(b'/');
                        if is_folder(&found.stat) {
                            to.extend(name);
                        }
                        target.copy(tree, found, name, &to, exclude).map_err(|error| failed(found, error))?;
                    }
                }
            }
        }
    }
    Ok(())
}

/// An error of the kernel says what failed, but not on what.
fn failed(found: &Found, error: io::Error) -> StepFailure {
    match error.raw_os_error() {
        Some(_) => StepFailure::new(format!("cannot copy /{}: {error}", String::from_utf8_lossy(&found.path))),
        None => error.into(),
    }
}

/// Unpacks a file if it is an archive, by its content.
fn unpack(target: &Target<'_>, tree: &Tree, found: &Found, destination: &[u8]) -> Result<bool, StepFailure> {
    if kind(&found.stat) != SFlag::S_IFREG {
        return Ok(false);
    }
    let open = || -> io::Result<_> { decompress(BufReader::new(tree.open_file(&found.folder, &found.name)?)) };
    let is_archive = open().and_then(|content| {
        let mut archive = tar::Archive::new(content);
        let first = archive.entries()?.next();
        first.is_some_and(|entry| entry.is_ok()).then_some(()).ok_or_else(|| io::Error::other("no archive"))
    });
    if is_archive.is_err() {
        return Ok(false);
    }
    // `--chmod` does not concern archives.
    let folder = Target { mode: None, ..*target }.folder_for_content(destination)?;
    let options = CopyIn { keep_owner: true, replace_kinds: true, owner: target.owner, ..CopyIn::default() };
    // The folder is the archive's root, also for links in it. Some archives end right after the last file.
    let mut content = open()?.chain(io::repeat(0).take(ARCHIVE_END_BYTES));
    let failed = |error: &dyn std::error::Error| {
        StepFailure::new(format!("cannot unpack {}: {}", shown(&found.path), orch_engine::chain(error)))
    };
    extract(&Root::from(folder), "/", &mut content, &options).map_err(|error| failed(&error))?;
    orch_oci::verify_checksum(&mut content).map_err(|error| failed(&error))?;
    Ok(true)
}

fn shown(path: &[u8]) -> String {
    String::from_utf8_lossy(split(path).1).into_owned()
}

/// `WORKDIR`: creates a missing folder and its parents.
pub(crate) fn create_folder(root: &Root, path: &str, user: &str, cancel: &Cancel) -> Result<(), StepFailure> {
    let mut target = Target { root, owner: None, mode: None, cancel };
    let real = target.resolve(path.as_bytes())?;
    if !user.is_empty() {
        target.owner = Some(owner::resolve(root, user)?);
    }
    target.make_folders(&real)?;
    Ok(())
}

/// A folder with downloaded files. Dropping it removes them.
pub(crate) struct Downloads {
    path: PathBuf,
}

impl Downloads {
    pub(crate) fn new(parent: &std::path::Path) -> io::Result<Self> {
        use std::os::unix::fs::DirBuilderExt;
        static NEXT: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
        let number = NEXT.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let path = parent.join(format!("{}-{number}", std::process::id()));
        std::fs::DirBuilder::new().mode(0o700).create(&path)?;
        Ok(Self { path })
    }

    pub(crate) fn path(&self) -> &std::path::Path {
        &self.path
    }

    /// Its files as a tree.
    pub(crate) fn tree(&self, identity: Option<Digest>) -> io::Result<Tree> {
        let tree = Tree::from_layers(OwnedFd::from(File::open(&self.path)?), identity);
        Ok(Tree { owned_by_root: true, ..tree })
    }
}

impl Drop for Downloads {
    fn drop(&mut self) {
        // The next agent removes any leftovers when it starts.
        orch_engine::depth::remove_all(&self.path).ok();
    }
}
