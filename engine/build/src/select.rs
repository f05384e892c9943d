//! Finds the sources of a copy: paths, patterns, downloads, here-documents.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

use orch_dockerfile::wildcard::{Wildcard, is_pattern};
use orch_engine::image::Digest;

use crate::error::StepFailure;
use crate::tree::{Child, Found, Tree, is_folder, join};

/// Something to copy.
pub(crate) enum Piece {
    /// A file or folder of a tree.
    File {
        tree: Arc<Tree>,
        found: Box<Found>,
        /// The last part of its path as it was written.
        name: Vec<u8>,
        /// With `--parents`: the folders that the destination gets.
        parents: Option<Vec<u8>>,
        /// It is unpacked if it is an archive.
        may_unpack: bool,
        /// Replaces the content in cache keys.
        revision: Option<Digest>,
    },
    /// A here-document.
    Text { name: String, content: String },
}

/// The files that a path or pattern names, sorted.
///
/// # Errors
/// When a path without a pattern names nothing.
pub(crate) fn find(
    tree: &Arc<Tree>,
    path: &str,
    keeps_parents: bool,
    may_unpack: bool,
) -> Result<Vec<Piece>, StepFailure> {
    // The paths that are kept begin after `/./`.
    let pivot = path.find("/./").map(|at| path[..at].trim_matches('/').len()).filter(|_| keeps_parents);
    let path = clean(path.as_bytes());
    let paths = if is_pattern(&path) { matching(tree, &path, keeps_parents)? } else { vec![path.clone()] };
    let mut pieces = Vec::new();
    for one in paths {
        let found =
            tree.find(&one, true).map_err(|error| StepFailure::new(format!("cannot read {}: {error}", shown(&one))))?;
        let Some(found) = found else {
            // A pattern can match a broken link.
            if is_pattern(&path) {
                continue;
            }
            return Err(missing(tree, &one));
        };
        let (folder, name) = split(&one);
        let parents = keeps_parents.then(|| {
            let start = pivot.map_or(0, |pivot| if pivot == 0 { 0 } else { pivot + 1 });
            folder.get(start..).unwrap_or_default().to_vec()
        });
        pieces.push(Piece::File {
            tree: Arc::clone(tree),
            found: Box::new(found),
            name: name.to_vec(),
            parents,
            may_unpack,
            revision: None,
        });
    }
    Ok(pieces)
}

/// A path that is no pattern; an empty one is the root.
pub(crate) fn find_literally(
    tree: &Arc<Tree>,
    path: &[u8],
    may_unpack: bool,
    revision: Option<Digest>,
) -> Result<Vec<Piece>, StepFailure> {
    let path = clean(path);
    let found = tree.find(&path, true)?.ok_or_else(|| missing(tree, &path))?;
    let name = split(&path).1.to_vec();
    Ok(vec![Piece::File { tree: Arc::clone(tree), found: Box::new(found), name, parents: None, may_unpack, revision }])
}

fn shown(path: &[u8]) -> String {
    format!("/{}", String::from_utf8_lossy(path))
}

pub(crate) fn split(path: &[u8]) -> (&[u8], &[u8]) {
    path.iter().rposition(|byte| *byte == b'/').map_or((b"", path), |at| (&path[..at], &path[at + 1..]))
}

/// Without `.`, `..` and repeated slashes; `..` does not lead out of the root.
fn clean(path: &[u8]) -> Vec<u8> {
    let mut names: Vec<&[u8]> = Vec::new();
    for name in path.split(|byte| *byte == b'/') {
        match name {
            b"" | b"." => {}
            b".." => drop(names.pop()),
            name => names.push(name),
        }
    }
    names.join(&b'/')
}

/// The error for a path that does not exist, with the reason if the ignore file excludes it, or else a similar name.
fn missing(tree: &Tree, path: &[u8]) -> StepFailure {
    let failure = StepFailure::new(format!("\"{}\": not found", shown(path)));
    if tree.ignore.excludes(path) {
        let line = tree.ignore.deciding_line(path).unwrap_or(0);
        return failure.hint(format!("line {line} of the ignore file excludes it"));
    }
    if let Ok(Some(link)) = tree.find(path, false)
        && let Ok(target) = tree.read_link(&link.folder, &link.name)
    {
        return failure.hint(format!("it is a link to {}, which is not in the build context", target.display()));
    }
    let (folder, name) = split(path);
    let Ok(Some(found)) = tree.find(folder, true) else { return failure };
    if !is_folder(&found.stat) {
        return failure;
    }
    let opened = tree.open_folder(&found.folder, &found.name);
    let children = opened.and_then(|opened| tree.children(&opened, &found.path)).unwrap_or_default();
    let same = |child: &[u8]| child.eq_ignore_ascii_case(name) || child.starts_with(name) || name.starts_with(child);
    match children.iter().find(|child| !name.is_empty() && same(child.name.as_bytes())) {
        Some(child) => failure.hint(format!("there is {}", shown(&join(folder, child.name.as_bytes())))),
        None => failure,
    }
}

/// Paths that match a pattern part by part. With `--parents`, `**` matches any number of folders.
fn matching(tree: &Tree, pattern: &[u8], deep: bool) -> Result<Vec<Vec<u8>>, StepFailure> {
    let mut parts: Vec<&[u8]> = pattern.split(|byte| *byte == b'/').collect();
    parts.dedup_by(|part, before| deep && *part == b"**" && part == before);
    let first = parts.iter().position(|part| is_pattern(part)).unwrap_or(parts.len());
    let mut paths = BTreeSet::from([parts[..first].join(&b'/')]);
    for (place, part) in parts.iter().enumerate().skip(first) {
        let invalid = || StepFailure::new(format!("invalid pattern {:?}", String::from_utf8_lossy(part)));
        let wildcard = Wildcard::parse(part).ok_or_else(invalid)?;
        let (is_any_depth, is_last) = (deep && *part == b"**", place + 1 == parts.len());
        let mut waiting = Vec::from_iter(std::mem::take(&mut paths));
        while let Some(path) = waiting.pop() {
            if is_any_depth && paths.contains(&path) {
                continue;
            }
            let Some(children) = list(tree, &path)? else { continue };
            // Below the pattern's beginning links are not followed.
            let children = children.iter().filter(|child| is_folder(&child.stat) || (is_last && !is_any_depth));
            let names = children.map(|child| child.name.as_bytes());
            if is_any_depth {
                waiting.extend(names.map(|name| join(&path, name)));
                paths.insert(path);
            } else {
                paths.extend(names.filter(|name| wildcard.matches(name)).map(|name| join(&path, name)));
            }
        }
    }
    Ok(paths.into_iter().collect())
}

/// The entries of the folder at `path`; `None` if there is no folder.
fn list(tree: &Tree, path: &[u8]) -> Result<Option<Vec<Child>>, StepFailure> {
    let Some(found) = tree.find(path, true)?.filter(|found| is_folder(&found.stat)) else { return Ok(None) };
    crate::tree::check_depth(path, path)?;
    let children = tree.open_folder(&found.folder, &found.name).and_then(|folder| tree.children(&folder, &found.path));
    children.map(Some).map_err(|source| StepFailure::new(format!("cannot list {}: {source}", shown(path))))
}
