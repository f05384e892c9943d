//! The list of images and their names: `refs.json`, the file that makes everything in the store visible.
//!
//! It is replaced as a whole (write, fsync, rename, fsync of the directory): a few kilobytes for a hundred images, written only when an
//! image is added, removed or renamed. Blobs and layers that it does not reference are garbage.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use orch_oci::{Digest, Reference};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::disk::Disk;
use super::offer::Naming;

/// The only supported format version.
const REFS_VERSION: u32 = 1;

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Refs {
    /// By image id, the digest of the configuration.
    pub(crate) images: BTreeMap<Digest, Record>,
    /// The list was lost and rebuilt from the blobs. Unreferenced blobs may belong to an image that was not recognized, so nothing is
    /// removed until a user prunes.
    pub(crate) is_rebuilt: bool,
}

/// `refs.json`. Unknown fields are ignored.
#[derive(Serialize, Deserialize)]
struct RefsFile<'a> {
    version: u32,
    #[serde(borrow)]
    images: &'a RawValue,
    /// The digest of version and images, to detect damage. Files of the first release have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sum: Option<Digest>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_rebuilt: bool,
}

fn sum_of(images: &RawValue) -> Digest {
    Digest::of(format!("{REFS_VERSION}{images}").as_bytes())
}

/// The content of a list file.
pub(crate) enum Stored {
    Whole(Refs),
    Missing,
    /// With the reason.
    Damaged(String),
}

/// One image.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) manifest: Digest,
    /// When it was added to this store, RFC 3339.
    pub(crate) added: String,
    /// Canonical name → the name as the user wrote it.
    #[serde(default)]
    pub(crate) names: BTreeMap<String, String>,
    /// Canonical name → when it was assigned, milliseconds since the epoch; for names from older versions, `added` applies.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) since: BTreeMap<String, u64>,
    /// `name@sha256:…`: the digests, of an index or a manifest, by which registries know the image. They stay when the tag moves to
    /// another image.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) digests: BTreeSet<String>,
    /// Canonical name → the registry's last answer for the tag.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) confirmed: BTreeMap<String, Confirmed>,
    /// Its last name was assigned to another image or removed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_leftover: bool,
    /// Who has asked for it.
    #[serde(default, skip_serializing_if = "Origin::is_unknown")]
    pub(crate) origin: Origin,
    /// A stack has had it since it last got a name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) was_deployed: bool,
    /// The services that have had it, as 0.4 has recorded them. [`Refs::read`] turns them into the two fields above.
    #[serde(default, skip_serializing)]
    pub(super) users: Vec<String>,
    /// It has come from a user's archive, which may be gone. No pull or build brings it back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_from_archive: bool,
    /// Digest of a layer that is kept as a plain tar → its gzip form.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) gzip: BTreeMap<Digest, GzipForm>,
    /// The images of the same build for other platforms.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) variants: BTreeSet<Digest>,
}

/// Who has asked for an image. A later variant overrides an earlier one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    /// It is from `image build` or `container run`, the base of a build, or from an earlier version.
    #[default]
    Unknown,
    /// A stack has pulled or built it.
    Stack,
    /// A person has pulled, loaded, committed or tagged it.
    Person,
}

impl Origin {
    fn is_unknown(&self) -> bool {
        *self == Self::Unknown
    }
}

/// A registry's answer for a tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Confirmed {
    pub(crate) digest: Digest,
    /// When it was received, milliseconds since the epoch.
    pub(crate) at: u64,
}

/// The compressed form of a layer, which is not stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GzipForm {
    /// The compression method that produces these bytes.
    pub(crate) form: u32,
    pub(crate) digest: Digest,
    pub(crate) size: u64,
}

impl Record {
    /// A new image without a name.
    pub(crate) fn new(manifest: Digest, added: String) -> Self {
        Self {
            manifest,
            added,
            names: BTreeMap::new(),
            since: BTreeMap::new(),
            digests: BTreeSet::new(),
            confirmed: BTreeMap::new(),
            is_leftover: false,
            origin: Origin::Unknown,
            was_deployed: false,
            users: Vec::new(),
            is_from_archive: false,
            gzip: BTreeMap::new(),
            variants: BTreeSet::new(),
        }
    }

    /// Reads what earlier versions have recorded: there, a second name or an archive has kept an image.
    fn migrate(&mut self) {
        self.was_deployed |= !std::mem::take(&mut self.users).is_empty();
        if self.origin.is_unknown() && (self.is_from_archive || self.names.len() > 1) {
            self.origin = Origin::Person;
        }
    }

    /// Removes a name, and with the last name of a repository its digests there. Returns the name as the user wrote it.
    pub(crate) fn remove_name(&mut self, canonical: &str) -> Option<String> {
        let display = self.names.remove(canonical)?;
        self.since.remove(canonical);
        self.confirmed.remove(canonical);
        self.is_leftover = self.names.is_empty();
        let repository = |name: &str| Reference::parse(name).ok().map(|name| name.repository());
        let removed = repository(canonical);
        if !self.names.keys().any(|name| repository(name) == removed) {
            self.digests.retain(|name| repository(name) != removed);
        }
        Some(display)
    }

    /// Repositories (`registry/path`) that hold the image.
    pub(crate) fn repositories(&self) -> impl Iterator<Item = String> {
        self.digests.iter().filter_map(|name| Reference::parse(name).ok()).map(|name| name.repository())
    }

    /// `name@sha256:…`, as registries know the image; a name that no registry has confirmed gets the manifest's digest.
    pub(crate) fn repository_digests(&self) -> Vec<String> {
        let known: BTreeSet<String> = self.repositories().collect();
        let names = self.names.values().filter_map(|name| Reference::parse(name).ok());
        let own = names.filter(|name| !known.contains(&name.repository()));
        let own = own.map(|name| format!("{}@{}", name.name(), self.manifest));
        let digests: BTreeSet<String> = self.digests.iter().cloned().chain(own).collect();
        digests.into_iter().collect()
    }

    /// Whether the image has this digest in this repository.
    pub(crate) fn is_known_as(&self, id: Digest, name: &Reference, digest: Digest) -> bool {
        let repository = name.repository();
        let mut names = self.names.keys().chain(&self.digests).filter_map(|name| Reference::parse(name).ok());
        if digest == id || digest == self.manifest {
            return names.any(|name| name.repository() == repository);
        }
        names.any(|name| name.digest() == Some(digest) && name.repository() == repository)
    }

    /// When a name was assigned, milliseconds since the epoch.
    pub(crate) fn since(&self, canonical: &str) -> u64 {
        let added = || self.added.parse::<jiff::Timestamp>().map_or(0, millis);
        self.since.get(canonical).copied().unwrap_or_else(added)
    }
}

fn millis(time: jiff::Timestamp) -> u64 {
    u64::try_from(time.as_millisecond()).unwrap_or(0)
}

impl Refs {
    pub(crate) fn path(root: &Path) -> PathBuf {
        root.join("refs.json")
    }

    /// A copy of the list, in case the list is damaged.
    pub(crate) fn copy_path(root: &Path) -> PathBuf {
        root.join("refs.copy.json")
    }

    /// Reads the list or its copy.
    ///
    /// # Errors
    /// When the disk fails, and for a list that a later version has written.
    pub(crate) fn read(path: &Path) -> io::Result<Stored> {
        let bytes = match std::fs::read(path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Stored::Missing),
            Err(error) => return Err(error),
        };
        let damaged = |error: &dyn std::fmt::Display| Ok(Stored::Damaged(error.to_string()));
        let file: RefsFile<'_> = match serde_json::from_slice(&bytes) {
            Ok(file) => file,
            Err(error) => return damaged(&error),
        };
        let is_intact = file.sum.map(|sum| sum == sum_of(file.images));
        if file.version != REFS_VERSION && is_intact != Some(true) {
            let reason = format!("it has version {}, this program supports version {REFS_VERSION}", file.version);
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        if is_intact == Some(false) {
            return damaged(&"its checksum is wrong");
        }
        let mut images: BTreeMap<Digest, Record> = match serde_json::from_str(file.images.get()) {
            Ok(images) => images,
            Err(error) => return damaged(&error),
        };

        images.values_mut().for_each(Record::migrate);
        Ok(Stored::Whole(Self { images, is_rebuilt: file.is_rebuilt }))
    }

    pub(crate) fn save(&self, root: &Path, disk: &Disk) -> io::Result<()> {
        let images = serde_json::value::to_raw_value(&self.images)?;
        let sum = Some(sum_of(&images));
        let file = RefsFile { version: REFS_VERSION, images: &images, sum, is_rebuilt: self.is_rebuilt };
        let bytes = serde_json::to_vec(&file)?;
        let path = Self::path(root);
        let copy = Self::copy_path(root);
        match disk.replace(&path, &bytes) {
            // A removal frees space only after this step. Its list is shorter, and so fits into the blocks of the copy.
            Err(full) if matches!(full.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
                disk.replace_by_spare(&path, &copy, &bytes).map_err(|_| full)?;
            }
            other => other?,
        }
        // The list is saved; the copy is best effort. It keeps its blocks, which another program could take on a full disk.
        disk.overwrite(&copy, &bytes).or_else(|_| disk.write(&copy, &bytes)).ok();
        disk.keep_blocks(&copy).ok();
        Ok(())
    }

    /// Assigns a name to an image and removes it from any other.
    pub(crate) fn name(&mut self, id: Digest, canonical: &str, display: &str) {
        let now = millis(jiff::Timestamp::now());
        // If the clock was set back, this name must still be newer than the one it replaces.
        let former = self.images.values().filter(|record| record.names.contains_key(canonical));
        let after = former.map(|record| record.since(canonical) + 1).max().unwrap_or(0);
        self.set(id, canonical, display, now.max(after));
    }

    /// Like [`Self::name`], for a name assigned in another store at that time (0 = now), unless another image has received it later.
    pub(crate) fn name_since(&mut self, id: Digest, canonical: &str, display: &str, since: u64) {
        if since == 0 {
            return self.name(id, canonical, display);
        }
        let later =
            |(_, record): (_, &Record)| record.names.contains_key(canonical) && record.since(canonical) >= since;
        if !self.images.iter().any(later) {
            self.set(id, canonical, display, since);
        }
    }

    /// Assigns the names of an offer that no other image has received later, with their registries' answers.
    pub(crate) fn assign_names(&mut self, id: Digest, names: &[Naming]) {
        for naming in names {
            let Ok(reference) = Reference::parse(&naming.name) else { continue };
            // A name with a digest is not a tag: it only records how the registry knows the image.
            if reference.digest().is_none() {
                self.name_since(id, &reference.canonical(), &reference.display(), naming.since);
            }
            if let Some(digest) = naming.digest.or(reference.digest()) {
                self.confirm(id, &reference, digest, naming.checked);
            }
        }
    }

    fn set(&mut self, id: Digest, canonical: &str, display: &str, since: u64) {
        for (other, record) in &mut self.images {
            let had_name = record.names.remove(canonical).is_some();
            record.is_leftover |= had_name && record.names.is_empty();
            record.since.remove(canonical);
            if *other != id {
                record.confirmed.remove(canonical);
            }
        }
        if let Some(record) = self.images.get_mut(&id) {
            record.is_leftover = false;
            record.was_deployed = false;
            record.names.insert(canonical.to_owned(), display.to_owned());
            record.since.insert(canonical.to_owned(), since);
        }
    }

    /// Records that a registry knows an image by this digest at this time, unless there is a later answer.
    pub(crate) fn confirm(&mut self, id: Digest, name: &Reference, digest: Digest, at: u64) {
        let Some(record) = self.images.get_mut(&id) else { return };
        record.digests.insert(format!("{}@{digest}", name.name()));
        let canonical = name.canonical();
        if record.names.contains_key(&canonical)
            && record.confirmed.get(&canonical).is_none_or(|confirmed| confirmed.at <= at)
        {
            record.confirmed.insert(canonical, Confirmed { digest, at });
        }
    }
}
