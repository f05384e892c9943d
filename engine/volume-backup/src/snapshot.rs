//! restic's snapshot files, and the two trees at the top of a backup.

use std::collections::{BTreeMap, HashMap};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::backup::{Backup, NewBackup};
use crate::blob::BlobReader;
use crate::block::BLOCK_BYTES;
use crate::error::Error;
use crate::id::Id;
use crate::index::BlobKind;
use crate::json::{self, Time};
use crate::name;
use crate::pack::BlobWriter;
use crate::storage::{Kind, Name};
use crate::threads::for_each;
use crate::tree::{Node, NodeKind, TreeWriter, look_up};
use crate::vault::Vault;

const DOCUMENT: &str = "snapshot.json";
const VOLUMES: &str = "volumes";

/// A specification with its secrets and configs has a few megabytes at most.
const MAX_DOCUMENT_BYTES: usize = 64 << 20;

/// For a stack, a name and a cause. All snapshots of a repository are in memory at once.
const MAX_LABEL_BYTES: usize = 1024;

/// How often the snapshots are listed while some vanish. Only a long removal outlasts that.
const MAX_LISTINGS: usize = 5;

#[derive(Serialize, Deserialize)]
struct SnapshotFile {
    time: Time,
    tree: Id,
    #[serde(skip_deserializing)]
    paths: Vec<String>,
    #[serde(default)]
    hostname: String,
    #[serde(default, deserialize_with = "json::nullable")]
    tags: Vec<String>,
}

#[derive(Clone)]
pub(crate) struct Snapshot {
    pub(crate) id: Id,
    pub(crate) tree: Id,
    /// `None` for a snapshot that is not orch's.
    pub(crate) backup: Option<Backup>,
}

impl Snapshot {
    fn new(id: Id, file: &SnapshotFile) -> Self {
        let label = |text: &str| (text.len() <= MAX_LABEL_BYTES).then(|| text.to_owned());
        let tag = |prefix| label(file.tags.iter().find_map(|tag| tag.strip_prefix(prefix))?);
        let backup = || {
            let (stack, name, cause) = (label(&file.hostname)?, tag("name=")?, tag("cause=")?);
            Some(Backup {
                id: id.to_string(),
                stack,
                name,
                cause,
                cluster: tag("cluster=").unwrap_or_default(),
                time: file.time.0,
            })
        };
        Self { id, tree: file.tree, backup: backup() }
    }

    fn read(vault: &Vault, id: Id) -> Result<Option<Self>, Error> {
        Ok(vault.read(Kind::Snapshot, id)?.map(|file| Self::new(id, &file)))
    }

    /// The snapshot of a backup; `None` if it is gone, or not orch's.
    pub(crate) fn of(vault: &Vault, backup: &Backup) -> Result<Option<Self>, Error> {
        let Some(id) = Id::parse(&backup.id) else { return Ok(None) };
        Ok(Self::read(vault, id)?.filter(|snapshot| snapshot.backup.is_some()))
    }

    pub(crate) fn write(vault: &Vault, new: &NewBackup<'_>, tree: Id) -> Result<Backup, Error> {
        let cluster = (!new.cluster.is_empty()).then(|| format!("cluster={}", new.cluster));
        let file = SnapshotFile {
            time: Time::from_nanoseconds(new.time.as_nanosecond()),
            tree,
            paths: vec![format!("/{DOCUMENT}"), format!("/{VOLUMES}")],
            hostname: new.stack.to_owned(),
            tags: [format!("name={}", new.name), format!("cause={}", new.cause)].into_iter().chain(cluster).collect(),
        };
        let snapshot = Self::new(vault.add(Kind::Snapshot, &file)?, &file);
        Ok(snapshot.backup.expect("`check` has bounded the labels"))
    }

    /// The entry of a volume, and its tree.
    pub(crate) fn volume(&self, blobs: &mut BlobReader<'_>, key: &str) -> Result<Option<(Node, Id)>, Error> {
        let node = look_up(blobs, self.tree, &[VOLUMES, &folder_name(key)?])?;
        Ok(node.filter(|node| node.kind == NodeKind::Dir).and_then(|node| node.subtree.map(|tree| (node, tree))))
    }

    pub(crate) fn document(&self, blobs: &mut BlobReader<'_>) -> Result<Vec<u8>, Error> {
        let vault = blobs.vault;
        let damaged = |reason| vault.storage.damaged(Name::File(Kind::Snapshot, self.id), reason);
        let node = look_up(blobs, self.tree, &[DOCUMENT])?.filter(|node| node.kind == NodeKind::File);
        let mut document = Vec::new();
        for id in node.ok_or_else(|| damaged("it has no /snapshot.json"))?.content {
            document.extend(blobs.read(id, blobs.find(BlobKind::Data, id)?)?);
            if document.len() > MAX_DOCUMENT_BYTES {
                return Err(damaged("its /snapshot.json is too large"));
            }
        }
        Ok(document)
    }
}

/// The snapshots that were read. Their files never change.
#[derive(Default)]
pub(crate) struct Snapshots(Mutex<HashMap<Id, Snapshot>>);

impl Snapshots {
    /// All snapshots, oldest first. It needs no lock.
    pub(crate) fn list(&self, vault: &Vault) -> Result<Vec<Snapshot>, Error> {
        let (found, mut damage) = self.list_intact(vault)?;
        damage.pop().map_or(Ok(found), Err)
    }

    /// The same without the damaged ones, and their errors.
    pub(crate) fn list_intact(&self, vault: &Vault) -> Result<(Vec<Snapshot>, Vec<Error>), Error> {
        let (mut found, damage) = (Vec::new(), Mutex::new(Vec::new()));
        // A snapshot that vanishes may have been replaced by one that the list lacks.
        for _ in 0..MAX_LISTINGS {
            let ids = vault.storage.list(Kind::Snapshot)?;
            let new: Vec<Id> = ids.iter().copied().filter(|id| !self.0.lock().contains_key(id)).collect();
            damage.lock().clear();
            for_each(&new, |&id| {
                match Snapshot::read(vault, id) {
                    Err(error @ Error::Damaged { .. }) => damage.lock().push(error),
                    snapshot => self.0.lock().extend(snapshot?.map(|snapshot| (id, snapshot))),
                }
                Ok(())
            })?;
            found = ids.iter().filter_map(|id| self.0.lock().get(id).cloned()).collect();
            if found.len() + damage.lock().len() == ids.len() {
                break;
            }
        }
        found.sort_by_key(|snapshot| snapshot.backup.as_ref().map(|backup| backup.time));
        Ok((found, std::mem::take(&mut *damage.lock())))
    }
}

/// The name of a volume in `/volumes`.
pub(crate) fn folder_name(key: &str) -> Result<String, Error> {
    let name = key.replace('%', "%25").replace('/', "%2F");
    if !name::is_plain(name.as_bytes()) {
        return Err(Error::Refused { reason: format!("{key:?} cannot be the key of a volume") });
    }
    Ok(name)
}

/// Refuses what a reader would refuse, and returns the entries of `/volumes` in their order.
pub(crate) fn check(new: &NewBackup<'_>) -> Result<Vec<Node>, Error> {
    let refused = |reason| Err(Error::Refused { reason });
    if new.document.len() > MAX_DOCUMENT_BYTES {
        return refused(format!("the description of the backup has more than {MAX_DOCUMENT_BYTES} bytes"));
    }
    if [new.stack, new.name, new.cause].iter().any(|label| label.len() > MAX_LABEL_BYTES) {
        return refused(format!("the stack, name or cause of the backup has more than {MAX_LABEL_BYTES} bytes"));
    }
    let mut nodes = BTreeMap::new();
    for volume in new.volumes {
        let name = folder_name(&volume.key)?;
        if nodes.insert(name.clone(), volume.node(&name)).is_some() {
            return refused(format!("the backup has the volume {:?} twice", volume.key));
        }
    }
    Ok(nodes.into_values().collect())
}

/// Stores the document and the trees above the volumes, and returns the root.
pub(crate) fn store_top(blobs: &mut BlobWriter<'_>, new: &NewBackup<'_>, volumes: Vec<Node>) -> Result<Id, Error> {
    let mtime = Time::from_nanoseconds(new.time.as_nanosecond());
    // The document has secrets, also after `restic restore`.
    let entry = |name: &str, kind: NodeKind, mode| Node {
        name: name.into(),
        kind,
        mode: kind.mode(mode),
        mtime,
        ..Node::default()
    };
    let blocks = new.document.chunks(BLOCK_BYTES as usize);
    let content = blocks.map(|block| blobs.add(BlobKind::Data, block.to_vec())).collect::<Result<_, _>>()?;
    let mut folder = TreeWriter::new();
    volumes.into_iter().for_each(|node| folder.add(node));
    let mut root = TreeWriter::new();
    root.add(Node { content, size: new.document.len() as u64, ..entry(DOCUMENT, NodeKind::File, 0o600) });
    root.add(Node { subtree: Some(folder.finish(blobs)?), ..entry(VOLUMES, NodeKind::Dir, 0o700) });
    root.finish(blobs)
}
