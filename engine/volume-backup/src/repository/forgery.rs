//! Tests with files that only a holder of the passphrase can write, and that no honest writer does.

use anyhow::Result;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;
use crate::index::BlobKind;
use crate::location::Location;
use crate::storage::Name;

struct Forger {
    top: TempDir,
    access: Access,
    repository: Repository,
}

impl Forger {
    fn new() -> Result<Self> {
        let top = tempfile::tempdir()?;
        let location = Location::Folder(top.path().join("repository"));
        let access = Access { location, passphrase: "secret".to_owned(), credentials: None };
        let timeouts = Timeouts { lock: Duration::ZERO, ..Timeouts::default() };
        Ok(Self { top, repository: Repository::open_or_create_with(&access, timeouts)?, access })
    }

    /// Restores a volume with these entries, beneath `levels` folders that each have the next under all of `names`.
    fn restore(&mut self, nodes: &Value, levels: usize, names: &[&str]) -> Result<String> {
        let vault = &self.repository.vault;
        let (root, _) = write_blobs(vault, &Index::default(), |blobs| {
            let mut tree = |nodes: &Value| blobs.add(BlobKind::Tree, json!({"nodes": nodes}).to_string().into());
            let mut id = tree(nodes)?;
            for names in std::iter::repeat_n(names, levels).chain([&["data"][..], &["volumes"]]) {
                id = tree(&names.iter().map(|name| json!({"name": name, "type": "dir", "subtree": id})).collect())?;
            }
            Ok(id)
        })?;
        let time = Timestamp::now();
        let new = NewBackup {
            stack: "s",
            name: "n",
            cause: "c",
            cluster: "",
            time,
            document: b"",
            volumes: &[],
            replaces: &[],
        };
        let backup = Snapshot::write(vault, &new, root)?;
        let target = tempfile::tempdir_in(&self.top)?;
        let error = self.repository.restore_volume(&backup, "data", target.path(), &|_| {}).err();
        assert_eq!(std::fs::read_dir(&target)?.count(), 0);
        Ok(error.map(|error| format!("{:#}", anyhow::Error::from(error))).unwrap_or_default())
    }
}

#[test]
fn entries_that_could_lead_outside_are_refused_before_anything_is_created() -> Result<()> {
    let mut forger = Forger::new()?;
    let file = |name| json!({"name": name, "type": "file"});
    let link = json!({"name": "a", "type": "symlink", "linktarget": ".."});
    let folder = json!({"name": "a", "type": "dir", "subtree": Id([0; 32])});
    for (nodes, reason) in [
        (json!([file("..")]), "not the name of a file"),
        (json!([file("")]), "not the name of a file"),
        (json!([file("../a")]), "not the name of a file"),
        (json!([file(r"..\x2fa")]), "not the name of a file"),
        (json!([file(r"a\x00")]), "not the name of a file"),
        (json!([link, folder]), "repeated"),
        (json!([link, file("b"), file(r"\x61")]), "repeated"),
        (json!([{"name": "a", "type": "dir"}]), "without a tree"),
        (json!([{"name": "a", "type": "file", "uid": u32::MAX}]), "no valid owner"),
        (json!([{"name": "a", "type": "file", "size": 1_u64 << 60}]), "another size"),
    ] {
        let error = forger.restore(&nodes, 0, &[])?;
        assert!(error.contains(reason) && error.contains("repository/data/"), "{nodes}: {error}");
    }
    Ok(())
}

#[test]
fn trees_that_unfold_without_bounds_are_refused() -> Result<()> {
    let mut forger = Forger::new()?;
    assert!(forger.restore(&json!([]), 100, &["a", "b"])?.contains("no room"));
    assert!(forger.restore(&json!([]), 17_000, &["a"])?.contains("too many"));
    Ok(())
}

#[test]
fn index_cannot_make_a_tree_contain_itself_or_ask_for_gigabytes() -> Result<()> {
    let mut forger = Forger::new()?;
    let (vault, id) = (Arc::clone(&forger.repository.vault), Id([7; 32]));
    let nodes = json!([{"name": "a", "type": "dir", "subtree": id}]);
    let sealed = vault.cipher.seal(json!({"nodes": nodes}).to_string().as_bytes());
    let mut blob = json!({"id": id, "type": "tree", "offset": 0, "length": sealed.len()});
    let pack = vault.storage.add(Kind::Pack, sealed)?;
    vault.add(Kind::Index, &json!({"packs": [{"id": pack, "blobs": [blob]}]}))?;
    assert!(forger.restore(&nodes, 0, &[])?.contains(&format!("{pack}: the blob {id} has another content")));

    blob["uncompressed_length"] = u32::MAX.into();
    let index = vault.add(Kind::Index, &json!({"packs": [{"id": pack, "blobs": [blob]}]}))?;
    assert!(forger.restore(&nodes, 0, &[])?.contains(&format!("{index}: it lists a blob that is too large")));

    vault.add(Kind::Snapshot, &" ".repeat(17 << 20))?;
    assert!(forger.repository.damaged_backups()?.iter().any(|error| error.to_string().contains("too large")));
    Ok(())
}

#[test]
fn costly_keys_and_later_versions_are_refused() -> Result<()> {
    let forger = Forger::new()?;
    let vault = &forger.repository.vault;
    let error = || Repository::open(&forger.access).err().map(|error| error.to_string()).unwrap_or_default();
    std::fs::remove_file(forger.top.path().join("repository/config"))?;
    vault.storage.write(Name::Config, vault.cipher.seal(br#"{"version": 3, "id": "a"}"#))?;
    assert!(error().contains("version 3"));
    for (n, r, p) in
        [(1_u64 << 40, 8, 1), (2, u32::MAX, u32::MAX), (1 << 15, 8, 1 << 20), (1 << 63, u32::MAX, u32::MAX), (2, 0, 0)]
    {
        vault.storage.remove(Kind::Key, vault.storage.list(Kind::Key)?[0])?;
        let key = json!({"kdf": "scrypt", "N": n, "r": r, "p": p, "salt": "", "data": ""});
        let id = vault.storage.add(Kind::Key, key.to_string().into())?;
        assert!(error().contains(&format!("keys/{id}: its parameters")));
    }
    Ok(())
}

#[test]
fn lock_of_another_host_counts_for_thirty_minutes() -> Result<()> {
    let mut forger = Forger::new()?;
    for minutes in [31, 29] {
        let time = (Timestamp::now() - SignedDuration::from_mins(minutes)).to_string();
        let lock = json!({"time": time, "exclusive": true, "hostname": "elsewhere", "pid": i32::MAX});
        forger.repository.vault.add(Kind::Lock, &lock)?;
        assert_eq!(matches!(forger.repository.remove(&[]), Err(Error::Locked { .. })), minutes == 29);
    }
    Ok(())
}

#[test]
fn restore_goes_on_beside_an_exclusive_lock_and_names_it_if_data_is_missing() -> Result<()> {
    let mut forger = Forger::new()?;
    let _lock = forger.repository.lock(Sharing::Exclusive)?;
    assert_eq!(forger.restore(&json!([]), 0, &[])?, "");
    let error = forger.restore(&json!([{"name": "a", "type": "dir", "subtree": Id([0; 32])}]), 0, &[])?;
    assert!(error.contains("locked"), "{error}");
    Ok(())
}
