//! A walk over stored trees that reads no data: whether all blobs exist, and how much a restore would create.

use std::collections::HashMap;

use crate::blob::BlobReader;
use crate::block::is_hole;
use crate::descent::MAX_DEPTH;
use crate::error::Error;
use crate::id::Id;
use crate::index::{BlobKind, MAX_TREE_BYTES, Place};
use crate::tree::{NodeKind, TreeReader};

/// The trees on one path, which a walk holds in memory together.
const MAX_PATH_TREE_BYTES: u64 = 2 * MAX_TREE_BYTES as u64;

/// A backup has `/` and `/volumes` above a volume.
const MAX_LEVELS: u64 = MAX_DEPTH as u64 + 3;

/// What a tree unfolds to. A subtree counts each time that it occurs, so a few small trees can give huge sums.
#[derive(Clone, Copy, Default)]
pub(crate) struct Extent {
    pub(crate) entries: u64,
    /// The entries that are no hard links.
    pub(crate) inodes: u64,
    /// A lower bound for the space on a disk: the compressed size of those entries.
    pub(crate) bytes: u64,
    /// The most trees, and the most bytes of trees, on one path.
    levels: u64,
    tree_bytes: u64,
}

impl Extent {
    fn add(&mut self, other: Self) {
        self.entries = self.entries.saturating_add(other.entries);
        self.inodes = self.inodes.saturating_add(other.inodes);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.levels = self.levels.max(other.levels);
        self.tree_bytes = self.tree_bytes.max(other.tree_bytes);
    }
}

/// Reads each tree once. No tree can contain itself, because its ID is checked against its content.
pub(crate) struct Survey<'a> {
    pub(crate) blobs: BlobReader<'a>,
    known: HashMap<Id, Extent>,
}

impl<'a> Survey<'a> {
    pub(crate) fn new(blobs: BlobReader<'a>) -> Self {
        Self { blobs, known: HashMap::new() }
    }

    /// Calls `visit` for the blobs of all trees that this survey has not seen yet.
    pub(crate) fn walk(&mut self, root: Id, mut visit: impl FnMut(BlobKind, Id, Place)) -> Result<Extent, Error> {
        let mut stack: Vec<(Id, TreeReader, Extent)> = Vec::new();
        let (mut wanted, mut held) = (Some(root), 0);
        loop {
            if let Some(id) = wanted.take() {
                match (self.known.get(&id), stack.last_mut()) {
                    (Some(extent), Some((.., sum))) => sum.add(*extent),
                    (Some(extent), None) => return Ok(*extent),
                    (None, _) => {
                        visit(BlobKind::Tree, id, self.blobs.find(BlobKind::Tree, id)?);
                        let tree = TreeReader::open(&mut self.blobs, id)?;
                        held += tree.bytes() as u64;
                        check_path(&tree, stack.len() as u64 + 1, held)?;
                        stack.push((id, tree, Extent::default()));
                    }
                }
            }
            let (id, tree, sum) = stack.last_mut().expect("the walk returns when the root is known");
            let Some(node) = tree.next()? else {
                sum.levels += 1;
                sum.tree_bytes += tree.bytes() as u64;
                check_path(tree, sum.levels, sum.tree_bytes)?;
                held -= tree.bytes() as u64;
                self.known.insert(*id, *sum);
                wanted = Some(*id);
                stack.pop();
                continue;
            };
            let mut bytes = 0;
            for &id in node.content.iter().filter(|_| node.kind == NodeKind::File) {
                let place = self.blobs.find(BlobKind::Data, id)?;
                visit(BlobKind::Data, id, place);
                if !is_hole(id, place.plain_length()) {
                    bytes += place.plain_length().min(place.length.into());
                }
            }
            let own = u64::from(node.kind == NodeKind::Dir || node.links < 2);
            sum.add(Extent { entries: 1, inodes: own, bytes: own * bytes, ..Extent::default() });
            wanted = node.subtree.filter(|_| node.kind == NodeKind::Dir);
        }
    }
}

fn check_path(tree: &TreeReader, levels: u64, bytes: u64) -> Result<(), Error> {
    if levels > MAX_LEVELS || bytes > MAX_PATH_TREE_BYTES {
        return Err(tree.damaged("is on a path of too many or too large trees"));
    }
    Ok(())
}
