//! Tests power cuts at every operation of the store.
//!
//! A [`Watch`] records what a power cut would leave: for a file the bytes at its last fsync, for a directory the names at its last fsync,
//! and everything below at a syncfs. A scenario is repeated and stopped before its first, second, … operation; each time three disks are
//! rebuilt and the store is opened on them. Each must contain everything that was acknowledged, complete, and nothing incomplete may be
//! visible or take space.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;

use super::disk::{Act, Disk, Watch};
use super::remote::Remote;
use super::remote::tar::{Tar, dir, file};
use super::{Digest, ImageError, ImageStore, ImportOptions, UnpackLimits};

/// Identifies a file or directory regardless of its name: inode numbers are reused, so it includes the creation time.
type Identity = (u64, Option<SystemTime>);

#[derive(Default)]
struct Durable {
    operations: usize,
    cut: bool,
    files: HashMap<Identity, Vec<u8>>,
    directories: HashMap<Identity, BTreeMap<OsString, (Identity, bool)>>,
}

struct Recorder {
    stop_before: usize,
    durable: Mutex<Durable>,
}

fn identity(path: &Path) -> (Identity, bool) {
    let meta = fs::symlink_metadata(path).unwrap();
    ((meta.ino(), meta.created().ok()), meta.is_dir())
}

impl Durable {
    fn keep_names(&mut self, path: &Path) {
        let names = fs::read_dir(path)
            .unwrap()
            .map(|entry| entry.unwrap())
            .map(|entry| (entry.file_name(), identity(&entry.path())));
        self.directories.insert(identity(path).0, names.collect());
    }

    fn keep_all(&mut self, path: &Path) {
        let (key, is_dir) = identity(path);
        if !is_dir {
            self.files.insert(key, fs::read(path).unwrap());
            return;
        }
        self.keep_names(path);
        for entry in fs::read_dir(path).unwrap() {
            self.keep_all(&entry.unwrap().path());
        }
    }

    /// The disk with synced names only; a file with a synced name but without synced content is empty.
    fn rebuild(&self, key: Identity, at: &Path) {
        fs::create_dir(at).unwrap();
        for (name, (key, is_dir)) in self.directories.get(&key).into_iter().flatten() {
            if *is_dir {
                self.rebuild(*key, &at.join(name));
            } else {
                fs::write(at.join(name), self.files.get(key).map_or(&[][..], Vec::as_slice)).unwrap();
            }
        }
    }

    /// The disk with all names but only synced contents: file systems may write the names first.
    fn rebuild_names(&self, from: &Path, at: &Path) {
        fs::create_dir(at).unwrap();
        for entry in fs::read_dir(from).unwrap() {
            let path = entry.unwrap().path();
            let (key, is_dir) = identity(&path);
            let target = at.join(path.file_name().unwrap());
            if is_dir {
                self.rebuild_names(&path, &target);
            } else {
                fs::write(target, self.files.get(&key).map_or(&[][..], Vec::as_slice)).unwrap();
            }
        }
    }
}

impl Watch for Recorder {
    fn before(&self, _: Act<'_>) -> io::Result<()> {
        let mut durable = self.durable.lock();
        durable.operations += 1;
        durable.cut |= durable.operations == self.stop_before;
        if durable.cut { Err(io::Error::other("the power is cut")) } else { Ok(()) }
    }

    fn after(&self, act: Act<'_>) {
        let mut durable = self.durable.lock();
        match act {
            // After the cut, running operations of other threads do not become durable.
            _ if durable.cut => {}
            Act::SyncFile(path) => drop(durable.files.insert(identity(path).0, fs::read(path).unwrap())),
            Act::SyncDir(path) => durable.keep_names(path),
            Act::SyncAll(path) => durable.keep_all(path),
            Act::Create(_) | Act::Write(_) | Act::Rename(..) | Act::MakeDir(_) | Act::Remove(_) | Act::Unpack(_) => {}
        }
    }
}

/// Names and their images.
type Names = BTreeMap<String, Digest>;

fn names(store: &ImageStore) -> Names {
    let images = store.list().unwrap();
    images.iter().flat_map(|image| image.references.iter().map(|name| (name.clone(), image.id))).collect()
}

fn options(name: &str) -> ImportOptions {
    ImportOptions {
        reference: Some(name.into()),
        created: Some("2024-01-01T00:00:00Z".into()),
        ..ImportOptions::default()
    }
}

fn layer(content: &str) -> Tar {
    Tar::new().add(dir("etc")).add(file("etc/content", content)).add(file("etc/more", vec![b'm'; 3000]))
}

fn archive() -> Vec<u8> {
    let layers = [layer("below").build(), Tar::new().add(file("etc/above", b"above")).build()];
    let diff_ids = layers.each_ref().map(|layer| Digest::of(layer));
    let config =
        serde_json::json!({"architecture": orch_oci::Platform::host().architecture, "os": "linux", "rootfs": {"type": "layers", "diff_ids": diff_ids}})
            .to_string();
    let manifest =
        serde_json::json!([{"Config": "c.json", "RepoTags": ["loaded:1"], "Layers": ["0.tar", "1.tar"]}]).to_string();
    let tar = Tar::new().add(file("0.tar", &layers[0])).add(file("1.tar", &layers[1]));
    tar.add(file("c.json", config)).add(file("manifest.json", manifest)).build()
}

fn remote() -> Remote {
    Remote::new("pulled:1", &[layer("pulled").build(), Tar::new().add(file("above", b"above")).build()])
}

type Step<'a> = Box<dyn Fn() -> Result<(), ImageError> + 'a>;

/// The steps of a scenario.
type Scenario = for<'a> fn(&'a ImageStore) -> Vec<Step<'a>>;

fn archives_and_names(store: &ImageStore) -> Vec<Step<'_>> {
    vec![
        Box::new(|| store.import(&layer("one").build()[..], &options("first")).map(drop)),
        Box::new(|| store.load(&archive()[..]).map(drop)),
        Box::new(|| store.tag("first", "second:x")),
        // The name moves to another image; the old one keeps its other name.
        Box::new(|| store.import(&layer("two").build()[..], &options("first")).map(drop)),
        Box::new(|| store.remove("second:x", &Default::default(), false).map(drop)),
        Box::new(|| store.import(&layer("below").build()[..], &options("shares-a-layer")).map(drop)),
        Box::new(|| store.remove("loaded:1", &Default::default(), false).map(drop)),
    ]
}

fn pulls(store: &ImageStore) -> Vec<Step<'_>> {
    vec![
        Box::new(|| store.import(&layer("one").build()[..], &options("first")).map(drop)),
        // Every blob is interrupted once.
        Box::new(|| remote().pull(store, 2).map_err(|error| super::store("pull", io::Error::other(error)))),
    ]
}

/// Runs the scenario until it ends or the power is cut; returns the names after each acknowledged step.
fn run(scenario: Scenario, root: &Path, disk: Disk) -> Vec<Names> {
    let mut acknowledged = vec![Names::new()];
    let Ok(store) = ImageStore::open_on(root.to_owned(), UnpackLimits::default(), disk) else { return acknowledged };
    for step in scenario(&store) {
        if step().is_err() {
            break;
        }
        acknowledged.push(names(&store));
        // Sequentially, so that the recorder sees no file vanish.
        store.layers.wait_until_synced();
    }
    // Running workers would change the disk during the check.
    store.pipeline.wait_until_idle();
    store.layers.wait_until_synced();
    acknowledged
}

fn count(at: PathBuf) -> usize {
    fs::read_dir(at).unwrap().count()
}

/// Opens the store on what a power cut left and compares it with what was acknowledged.
fn check(root: &Path, acknowledged: &Names, next: Option<&Names>, what: &str) {
    let store = ImageStore::open(root).unwrap_or_else(|error| panic!("{what}: does not open: {error}"));
    let found = names(&store);
    assert!(
        found == *acknowledged || Some(&found) == next,
        "{what}: {found:?} is neither {acknowledged:?} nor {next:?}"
    );
    let mut layers = BTreeSet::new();
    let mut blobs = BTreeSet::new();
    for (name, id) in &found {
        let image = store.resolve(name).unwrap_or_else(|error| panic!("{what}: {name}: {error}"));
        let content = |path: &str| image.layers.iter().rev().find_map(|layer| fs::read(layer.join(path)).ok());
        let expected = match name.as_str() {
            "loaded:1" | "shares-a-layer:latest" => vec!["below"],
            "pulled:1" => vec!["pulled"],
            _ => vec!["one", "two"],
        };
        let text = String::from_utf8(content("etc/content").unwrap_or_default()).unwrap();
        assert!(expected.contains(&text.as_str()), "{what}: {name} holds {text:?}");
        assert_eq!(content("etc/more"), Some(vec![b'm'; 3000]), "{what}: {name}");
        // Saving reads every blob completely.
        let mut saved = Vec::new();
        store.save(&[name], &mut saved).unwrap_or_else(|error| panic!("{what}: saving {name}: {error}"));
        layers.extend(image.layers.clone());
        blobs.extend(image.diff_ids.iter().copied().chain([*id, image.manifest]));
    }
    let ingest = fs::read_dir(root.join("ingest")).unwrap().map(|entry| entry.unwrap().path());
    let left: Vec<PathBuf> = ingest.filter(|path| path.extension().is_none_or(|name| name != "part")).collect();
    assert!(left.is_empty(), "{what}: {left:?}");
    assert_eq!(count(root.join("layers")), layers.len(), "{what}: a layer that nothing leads to");
    assert_eq!(count(root.join("blobs/sha256")), blobs.len(), "{what}: a blob that nothing leads to");
    store.import(&layer("one").build()[..], &options("after")).unwrap_or_else(|error| panic!("{what}: {error}"));
}

#[test]
fn power_cut_at_any_operation_loses_no_acknowledged_image() {
    cut_at_any_operation(archives_and_names, |_, _| {});
}

#[test]
fn pull_succeeds_after_a_power_cut_during_an_earlier_one() {
    cut_at_any_operation(pulls, |root, what| {
        let store = ImageStore::open(root).unwrap();
        remote().pull(&store, 1).unwrap_or_else(|error| panic!("{what}: {error}"));
        store.resolve("pulled:1").unwrap_or_else(|error| panic!("{what}: {error}"));
    });
}

fn cut_at_any_operation(scenario: Scenario, afterwards: impl Fn(&Path, &str)) {
    // In memory: only the recorded syncs matter, and a real disk would slow down each run.
    let work = tempfile::tempdir_in("/dev/shm").unwrap();
    let root = work.path().join("whole");
    let whole = run(scenario, &root, Disk::default());
    let steps = scenario(&ImageStore::open(&root).unwrap()).len();
    assert_eq!(whole.len(), steps + 1, "the scenario does not pass without a power cut");
    let mut cuts = 0;
    for stop_before in 1.. {
        let root = work.path().join("store");
        fs::create_dir(&root).unwrap();
        let recorder = Arc::new(Recorder { stop_before, durable: Mutex::default() });
        recorder.durable.lock().keep_all(&root);
        let acknowledged = run(scenario, &root, Disk::watched(recorder.clone()));
        let durable = recorder.durable.lock();
        let step = acknowledged.len() - 1;
        for (what, rebuild) in [("only what was synced", 0), ("all names, synced contents", 1), ("everything", 2)] {
            let copy = work.path().join("copy");
            match rebuild {
                0 => durable.rebuild(identity(&root).0, &copy),
                1 => durable.rebuild_names(&root, &copy),
                _ => fs::rename(&root, &copy).unwrap(),
            }
            let what = format!("cut before operation {stop_before}, in step {step}, {what}");
            check(&copy, &whole[step], whole.get(step + 1), &what);
            afterwards(&copy, &what);
            fs::remove_dir_all(&copy).unwrap();
        }
        if !durable.cut {
            break;
        }
        cuts += 1;
    }
    assert!(cuts > 50, "only {cuts} operations were seen: the store writes past its own hand on the disk");
}
