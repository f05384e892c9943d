//! Trees: the entries of one folder as JSON, sorted by name. They are read and written one entry at a time.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use serde::{Deserialize, Serialize};

use crate::blob::BlobReader;
use crate::error::Error;
use crate::id::Id;
use crate::index::{BlobKind, MAX_TREE_BYTES};
use crate::json::{self, Binary, Time};
use crate::name;
use crate::pack::BlobWriter;

/// setuid, setgid and sticky: their bits in the kernel, and in Go.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum NodeKind {
    #[default]
    File,
    Dir,
    Symlink,
    /// A block device.
    Dev,
    CharDev,
    Fifo,
    /// A socket, or what another system has. It is not restored.
    #[serde(other)]
    Socket,
}

impl NodeKind {
    /// The mode as Go has it, from the kernel's.
    pub(crate) fn mode(self, mode: u32) -> u32 {
        let kind = match self {
            Self::File => 0,
            Self::Dir => 1 << 31,
            Self::Symlink => 1 << 27,
            Self::Dev => 1 << 26,
            Self::CharDev => 1 << 26 | 1 << 21,
            Self::Fifo => 1 << 25,
            Self::Socket => 1 << 24,
        };
        SPECIAL_BITS.iter().filter(|(bit, _)| mode & bit != 0).fold(kind | mode & 0o777, |all, (_, go)| all | go)
    }
}

/// An entry of a folder.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Node {
    #[serde(with = "name")]
    pub(crate) name: OsString,
    #[serde(rename = "type")]
    pub(crate) kind: NodeKind,
    /// As Go has it.
    #[serde(default)]
    pub(crate) mode: u32,
    #[serde(default)]
    pub(crate) mtime: Time,
    /// A copy of `mtime`: the real one would change each tree with each backup.
    #[serde(default, skip_deserializing)]
    pub(crate) atime: Time,
    /// With `inode`, the file's version in the live volume; `None` if that is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ctime: Option<Time>,
    #[serde(default)]
    pub(crate) uid: u32,
    #[serde(default)]
    pub(crate) gid: u32,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) inode: u64,
    /// Entries with several `links` are one file if they agree in this and in `inode`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) device_id: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) size: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) links: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) linktarget: String,
    /// Only for a target that is not UTF-8. restic reads it since 0.17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) linktarget_raw: Option<Binary>,
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "json::nullable")]
    pub(crate) extended_attributes: Vec<ExtendedAttribute>,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) device: u64,
    #[serde(default, deserialize_with = "json::nullable")]
    pub(crate) content: Vec<Id>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) subtree: Option<Id>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExtendedAttribute {
    pub(crate) name: String,
    /// Only for a name that is not UTF-8. restic has no such field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) name_raw: Option<Binary>,
    #[serde(default, deserialize_with = "json::nullable")]
    pub(crate) value: Binary,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Bytes as a text, and also as they are if the text is not exact.
pub(crate) fn text_and_raw(bytes: &[u8]) -> (String, Option<Binary>) {
    (String::from_utf8_lossy(bytes).into_owned(), str::from_utf8(bytes).is_err().then(|| Binary(bytes.to_vec())))
}

/// The reverse of [`text_and_raw`].
pub(crate) fn exact<'a>(text: &'a str, raw: Option<&'a Binary>) -> &'a OsStr {
    OsStr::from_bytes(raw.map_or(text.as_bytes(), |raw| &raw.0))
}

impl Node {
    /// The permission bits as the kernel has them.
    pub(crate) fn permissions(&self) -> u32 {
        SPECIAL_BITS.iter().filter(|(_, go)| self.mode & go != 0).fold(self.mode & 0o777, |all, (bit, _)| all | bit)
    }
}

const OPENING: &[u8] = b"{\"nodes\":[";

pub(crate) struct TreeWriter(Vec<u8>);

impl TreeWriter {
    pub(crate) fn new() -> Self {
        Self(OPENING.to_vec())
    }

    /// Adds an entry whose name sorts after all earlier ones.
    pub(crate) fn add(&mut self, mut node: Node) {
        if self.0.len() > OPENING.len() {
            self.0.push(b',');
        }
        node.atime = node.mtime;
        serde_json::to_writer(&mut self.0, &node).expect("a node has no map, and memory takes all bytes");
    }

    /// Whether a reader would refuse the tree.
    pub(crate) fn is_too_large(&self) -> bool {
        self.0.len() + b"]}\n".len() > MAX_TREE_BYTES
    }

    pub(crate) fn finish(mut self, blobs: &mut BlobWriter<'_>) -> Result<Id, Error> {
        self.0.extend(b"]}\n");
        blobs.add(BlobKind::Tree, self.0)
    }
}

/// Gives the entries of a tree. Their names are plain and distinct, and each folder has a subtree.
pub(crate) struct TreeReader {
    text: Vec<u8>,
    position: usize,
    /// The name of the entry before; empty at the start.
    previous: OsString,
    /// An entry that [`Self::find`] has read too early.
    ahead: Option<Node>,
    id: Id,
    /// The pack, for errors.
    file: String,
}

impl TreeReader {
    pub(crate) fn open(blobs: &mut BlobReader<'_>, id: Id) -> Result<Self, Error> {
        let place = blobs.find(BlobKind::Tree, id)?;
        Self::new(blobs.read(id, place)?, id, blobs.file_of(place))
    }

    fn new(text: Vec<u8>, id: Id, file: String) -> Result<Self, Error> {
        let mut tree = Self { text, position: 0, previous: OsString::new(), ahead: None, id, file };
        let has_list = tree.skip(b"{") && tree.skip(b"\"nodes\"") && tree.skip(b":");
        if has_list && tree.skip(b"null") {
            (tree.text, tree.position) = (b"]".to_vec(), 0);
        } else if !(has_list && tree.skip(b"[")) {
            return Err(tree.damaged("has no list of entries"));
        }
        Ok(tree)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.text.len()
    }

    pub(crate) fn damaged(&self, reason: impl std::fmt::Display) -> Error {
        Error::Damaged { file: self.file.clone(), reason: format!("the tree {} {reason}", self.id) }
    }

    fn skip(&mut self, token: &[u8]) -> bool {
        let rest = self.text[self.position..].trim_ascii_start().strip_prefix(token);
        rest.map(|rest| self.text.len() - rest.len()).map(|position| self.position = position).is_some()
    }

    pub(crate) fn next(&mut self) -> Result<Option<Node>, Error> {
        if let Some(node) = self.ahead.take() {
            return Ok(Some(node));
        }
        if self.text[self.position..].trim_ascii_start().starts_with(b"]") {
            return Ok(None);
        }
        if !self.previous.is_empty() && !self.skip(b",") {
            return Err(self.damaged("is not valid JSON"));
        }
        let mut values = serde_json::Deserializer::from_slice(&self.text[self.position..]).into_iter::<Node>();
        let node = values.next().ok_or_else(|| self.damaged("ends early"))?;
        let node = node.map_err(|error| self.damaged(format_args!("has an invalid entry: {error}")))?;
        self.position += values.byte_offset();
        let fault = match &node.name {
            name if !name::is_plain(name.as_bytes()) => "is not the name of a file",
            name if *name <= self.previous => "is repeated or out of order",
            _ if node.kind == NodeKind::Dir && node.subtree.is_none() => "is a folder without a tree",
            // For `chown`, this number means no change, which would leave a setuid file to root.
            _ if node.uid == u32::MAX || node.gid == u32::MAX => "has no valid owner",
            _ => {
                self.previous.clone_from(&node.name);
                return Ok(Some(node));
            }
        };
        Err(self.damaged(format_args!("has the entry {:?}, which {fault}", node.name)))
    }

    /// The entry of that name. Names must be asked for in their order.
    pub(crate) fn find(&mut self, name: &OsStr) -> Result<Option<Node>, Error> {
        while let Some(node) = self.next()? {
            if node.name == name {
                return Ok(Some(node));
            }
            if *node.name > *name {
                self.ahead = Some(node);
                break;
            }
        }
        Ok(None)
    }
}

/// The entry at a path beneath a tree.
pub(crate) fn look_up(blobs: &mut BlobReader<'_>, root: Id, path: &[&str]) -> Result<Option<Node>, Error> {
    let mut found = Some(Node { subtree: Some(root), ..Node::default() });
    for name in path {
        let Some(tree) = found.and_then(|node| node.subtree) else { return Ok(None) };
        found = TreeReader::open(blobs, tree)?.find(OsStr::new(name))?;
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TREE: &str = r#"{ "nodes": [{"name":"a\\xff","type":"file","mtime":"2020-01-02T03:04:05.6+01:00","content":null},
        {"name":"b","type":"symlink","linktarget_raw":"/w==","extended_attributes":[{"name":"user.a","value":null}]} ] }"#;

    fn entries(text: &[u8]) -> Result<Vec<Node>, Error> {
        let mut tree = TreeReader::new(text.to_vec(), Id([0; 32]), String::new())?;
        std::iter::from_fn(|| tree.next().transpose()).collect()
    }

    #[test]
    fn trees_of_other_writers_are_read() {
        assert_eq!(entries(TREE.as_bytes()).unwrap().len(), 2);
        assert_eq!(entries(br#"{"nodes":null}"#).unwrap(), []);
    }

    proptest! {
        #[test]
        fn changed_tree_is_refused_or_has_plain_sorted_names(
            changes in prop::collection::vec((0..TREE.len(), prop::sample::select(&b"\"\\/.,:[]{}0ab\xff"[..])), 0..4),
            length in 0..2 * TREE.len(),
        ) {
            let mut text = TREE.as_bytes().to_vec();
            changes.into_iter().for_each(|(at, byte)| text[at] = byte);
            text.truncate(length);
            let nodes = entries(&text).unwrap_or_default();
            prop_assert!(nodes.iter().all(|node| name::is_plain(node.name.as_bytes())));
            prop_assert!(nodes.is_sorted_by(|a, b| a.name < b.name));
        }
    }
}
