//! Whatever the export of a volume writes, its import reads: random trees with every kind of name, attribute and hole.

use std::collections::BTreeMap;
use std::ffi::{CString, OsStr};
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{Mode, SFlag, UtimensatFlags, makedev, mknod, utimensat};
use nix::sys::time::TimeSpec;
use orch_engine::volume::Import;
use orch_engine::xattr;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use super::support::Host;

#[derive(Debug, Clone)]
enum Kind {
    /// Its size, and the pieces that are no holes.
    File(u64, Vec<(u64, Vec<u8>)>),
    /// With a default ACL for this user.
    Folder(Option<u32>),
    Symlink(Vec<u8>),
    /// Another name for the entry before.
    HardLink,
    Node(SFlag),
}

#[derive(Debug, Clone)]
struct Entry {
    name: Vec<u8>,
    /// Chooses among the folders so far.
    parent: usize,
    kind: Kind,
    owner: (u32, u32),
    mode: u32,
    modified: (i64, i64),
    attributes: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Bytes that formats treat specially are frequent.
fn text(most: usize) -> impl Strategy<Value = Vec<u8>> {
    vec(prop_oneof![proptest::sample::select(b"\n =%3D25./\\a".to_vec()), 1..=255_u8], 1..=most)
}

fn entry() -> impl Strategy<Value = Entry> {
    let name = prop_oneof![text(6), text(255), Just(b".wh.a".to_vec())];
    let kind = prop_oneof![
        3 => (0..1_u64 << 20, vec((0..1_u64 << 20, vec(any::<u8>(), 0..5000)), 0..6)).prop_map(|(size, pieces)| Kind::File(size, pieces)),
        3 => proptest::option::of(1030..1040_u32).prop_map(Kind::Folder),
        2 => prop_oneof![text(8), text(300)].prop_map(Kind::Symlink),
        1 => Just(Kind::HardLink),
        1 => proptest::sample::select(vec![SFlag::S_IFIFO, SFlag::S_IFCHR, SFlag::S_IFBLK, SFlag::S_IFSOCK]).prop_map(Kind::Node),
    ];
    let id = || prop_oneof![0..2000_u32, 0..u32::MAX];
    let modified = (-2_000_000_000..10_000_000_000_i64, prop_oneof![Just(0), 0..1_000_000_000_i64]);
    let attributes = vec((text(12), vec(prop_oneof![Just(b'\n'), any::<u8>()], 0..120)), 0..3);
    (name, any::<usize>(), kind, (id(), id()), 0..0o10000_u32, modified, attributes).prop_map(
        |(name, parent, kind, owner, mode, modified, attributes)| Entry {
            name,
            parent,
            kind,
            owner,
            mode,
            modified,
            attributes,
        },
    )
}

/// A POSIX ACL as the kernel stores it, which gives a user all rights.
fn acl(user: u32) -> Vec<u8> {
    let entries = [(1_u16, u32::MAX), (2, user), (4, u32::MAX), (0x10, u32::MAX), (0x20, u32::MAX)];
    let bytes = entries.iter().flat_map(|(tag, id)| [&tag.to_le_bytes()[..], &[7, 0], &id.to_le_bytes()].concat());
    2_u32.to_le_bytes().into_iter().chain(bytes).collect()
}

fn create(top: &Path, entries: &[Entry]) {
    let (mut folders, mut made): (_, Vec<(PathBuf, &Entry)>) = (vec![top.to_owned()], Vec::new());
    for entry in entries {
        let name: Vec<u8> = entry.name.iter().map(|byte| if *byte == b'/' { b'_' } else { *byte }).collect();
        let path = folders[entry.parent % folders.len()].join(OsStr::from_bytes(&name));
        if path.symlink_metadata().is_ok() {
            continue;
        }
        match &entry.kind {
            Kind::File(size, pieces) => {
                let file = File::create(&path).unwrap();
                file.set_len(*size).unwrap();
                pieces.iter().for_each(|(offset, bytes)| file.write_all_at(bytes, *offset).unwrap());
            }
            Kind::Folder(_) => {
                fs::create_dir(&path).unwrap();
                folders.push(path.clone());
            }
            Kind::Symlink(target) => symlink(OsStr::from_bytes(target), &path).unwrap(),
            Kind::Node(kind) => mknod(&path, *kind, Mode::empty(), makedev(240, 70_000)).unwrap(),
            Kind::HardLink => {
                if let Some((first, _)) = made.last().filter(|(_, entry)| !matches!(entry.kind, Kind::Folder(_))) {
                    fs::hard_link(first, &path).unwrap();
                }
                continue;
            }
        }
        made.push((path, entry));
    }
    for (path, entry) in &made {
        lchown(path, Some(entry.owner.0), Some(entry.owner.1)).unwrap();
        if matches!(entry.kind, Kind::File(..) | Kind::Folder(_)) {
            let file = File::open(path).unwrap();
            for (name, value) in &entry.attributes {
                xattr::set(&file, &CString::new([b"user.", name.as_slice()].concat()).unwrap(), value).unwrap();
            }
            if let Kind::Folder(Some(user)) = entry.kind {
                xattr::set(&file, c"system.posix_acl_default", &acl(user)).unwrap();
            }
        }
        if !matches!(entry.kind, Kind::Symlink(_)) {
            fs::set_permissions(path, fs::Permissions::from_mode(entry.mode)).unwrap();
        }
        let time = TimeSpec::new(entry.modified.0, entry.modified.1);
        utimensat(AT_FDCWD, path, &time, &time, UtimensatFlags::NoFollowSymlink).unwrap();
    }
}

/// All that the kernel says about a tree, without the archive's code. Sockets are in no archive.
fn describe(top: &Path, path: &Path, into: &mut BTreeMap<PathBuf, (String, Vec<u8>)>) {
    let it = path.symlink_metadata().unwrap();
    let mut attributes = BTreeMap::new();
    if it.is_file() || it.is_dir() {
        let file = File::open(path).unwrap();
        attributes.extend(
            xattr::list(&file).unwrap().into_iter().map(|name| (name.clone(), xattr::get(&file, &name).unwrap())),
        );
    }
    let numbers = (it.mode(), it.uid(), it.gid(), it.mtime(), it.mtime_nsec(), it.nlink(), it.rdev());
    let has_holes = it.is_file() && it.len() > it.blocks() * 512 + (256 << 10);
    let text =
        format!("{numbers:?} {attributes:?} {:?} {has_holes}", fs::read_link(path).ok().map(PathBuf::into_os_string));
    if !it.file_type().is_socket() {
        let content = if it.is_file() { fs::read(path).unwrap() } else { Vec::new() };
        into.insert(path.strip_prefix(top).unwrap().to_owned(), (text, content));
    }
    for child in it.is_dir().then(|| fs::read_dir(path).unwrap()).into_iter().flatten() {
        describe(top, &child.unwrap().path(), into);
    }
}

#[test]
fn import_of_an_export_is_equal_to_the_volume() {
    let (host, count) = (Host::new(), std::cell::Cell::new(0));
    let engine = host.engine();
    let config = Config { cases: 40, failure_persistence: None, max_shrink_iters: 200, ..Config::default() };
    let mut runner = TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let checked = runner.run(&vec(entry(), 1..14), |entries| {
        let [from, to] = ["from", "to"].map(|name| format!("{name}{}", count.replace(count.get() + 1)));
        create(&engine.volumes().create(&from, BTreeMap::new()).unwrap().data, &entries);
        let mut archive = Vec::new();
        engine.volume_files(&from).unwrap().pack(&mut archive).unwrap();
        engine.import_volume(&to, archive.as_slice(), &Import::default()).unwrap();
        let [original, copy] = [&from, &to].map(|name| {
            let (top, mut all) = (engine.volumes().inspect(name).unwrap().data, BTreeMap::new());
            describe(&top, &top, &mut all);
            all
        });
        prop_assert!(original.keys().eq(copy.keys()), "{:?} {:?}", original.keys(), copy.keys());
        for (path, (text, content)) in &original {
            prop_assert_eq!(text, &copy[path].0, "{:?}", path);
            prop_assert!(*content == copy[path].1, "the content of {:?} differs", path);
        }
        let [original, copy] = [&from, &to].map(|name| engine.volume_files(name).unwrap().summarise().unwrap());
        prop_assert_eq!(original, copy);
        Ok(())
    });
    checked.unwrap_or_else(|failure| panic!("{:.3000}", failure.to_string()));
}
