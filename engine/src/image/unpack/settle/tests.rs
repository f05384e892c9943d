//! Unpacks random stacks of layers in order and ahead of time: the files must be equal.

use std::path::{Path, PathBuf};

use super::super::{UnpackLimits, unpack, unpack_without_lowers};
use super::settle;
use crate::image::disk::Disk;
use crate::image::remote::tar::{Member, Tar, dir, file, hardlink, member, symlink};

#[path = "../../../../tests/engine/image/tree.rs"]
#[allow(dead_code, reason = "only the listing is used")]
mod tree;

/// Later than any time in the archives.
const UNPACK_TIME: &str = "17";

/// `user::rwx,user:1:r--,group::r-x,mask::r-x,other::---`
const TEST_ACL: &[u8] = &[
    2, 0, 0, 0, 1, 0, 7, 0, 255, 255, 255, 255, 2, 0, 4, 0, 1, 0, 0, 0, 4, 0, 5, 0, 255, 255, 255, 255, 16, 0, 5, 0,
    255, 255, 255, 255, 32, 0, 0, 0, 255, 255, 255, 255,
];

struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % end
    }

    fn one<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.below(of.len())]
    }

    fn path(&mut self) -> String {
        let names: Vec<&str> = (0..1 + self.below(3)).map(|_| self.one(&["a", "b", "c", "d"])).collect();
        names.join("/")
    }

    fn entry(&mut self) -> Member {
        let path = self.path();
        let below = |name: String| path.rsplit_once('/').map_or(name.clone(), |(parent, _)| format!("{parent}/{name}"));
        let entry = match self.below(20) {
            0..6 => file(&path, path.repeat(self.below(3))).mode(self.one(&[0o644, 0o4755])),
            6..12 => dir(&path).mode(self.one(&[0o755, 0o1777, 0o700, 0o2755, 0o755, 0o755])),
            12..14 => symlink(&path, self.one(&["a", "/b", "../c", "b/c", "/d/a", "nowhere"])),
            14 => hardlink(&path, self.path()),
            15 | 16 => file(below(format!(".wh.{}", self.one(&["a", "b", "c", "d"]))), b""),
            17 => file(below(".wh..wh..opq".into()), b""),
            18 => dir("./").mode(self.one(&[0o755, 0o711])),
            _ => member(b'6', &path),
        };
        let entry = entry.owner(self.below(3) as u32, self.below(3) as u32).mtime(1_500_000_000 + self.below(9) as u64);
        let is_plain = matches!(entry.kind, b'0' | b'5') && !entry.name.windows(4).any(|name| name == b".wh.");
        match self.below(12) {
            0 if is_plain => entry.xattr("user.key", path.as_bytes()),
            1 if is_plain && entry.kind == b'5' => entry.xattr("system.posix_acl_default", TEST_ACL),
            _ => entry,
        }
    }

    fn layer(&mut self) -> Vec<u8> {
        (0..1 + self.below(7)).fold(Tar::new(), |tar, _| tar.add(self.entry())).build()
    }
}

/// Lists a tree. Directories without an entry have the time of the unpacking.
fn listing(root: &Path) -> Vec<String> {
    let masked = |line: String| {
        let words: Vec<&str> = line.split(' ').collect();
        let is_new = words.get(3).is_some_and(|time| time.starts_with(UNPACK_TIME) && time.contains('.'));
        if is_new { format!("{} {} {} now", words[0], words[1], words[2]) } else { line }
    };
    tree::listing(root).into_iter().map(masked).collect()
}

#[test]
fn layer_unpacked_early_equals_one_unpacked_in_order() {
    let (limits, disk) = (UnpackLimits::default(), Disk::default());
    let (mut settled, mut again, mut refused) = (0, 0, 0);
    for seed in 0..300 {
        let mut random = Random(seed);
        let home = tempfile::tempdir_in("/dev/shm").unwrap();
        let mut lowers: Vec<PathBuf> = Vec::new();
        for number in 0..3 {
            let layer = random.layer();
            let [in_order, ahead] = ["in-order", "ahead"].map(|name| home.path().join(format!("{name}-{number}")));
            std::fs::create_dir(&in_order).unwrap();
            std::fs::create_dir(&ahead).unwrap();
            let unpacked = unpack(&layer[..], &in_order, &lowers, &limits, &disk);
            if number > 0 {
                let early = unpack_without_lowers(&layer[..], &ahead, &limits, &disk);
                let early = early.ok().filter(|(_, assumed)| settle(&ahead, &lowers, assumed).unwrap());
                match (early, &unpacked) {
                    (None, _) => again += 1,
                    (Some((early, _)), Ok(unpacked)) => {
                        assert_eq!(early, *unpacked, "seed {seed}, layer {number}");
                        let (found, expected) = (listing(&ahead), listing(&in_order));
                        assert_eq!(found, expected, "seed {seed}, layer {number}");
                        settled += 1;
                    }
                    (Some(_), Err(error)) => panic!("seed {seed}, layer {number}: in order it fails: {error}"),
                }
            }
            if unpacked.is_err() {
                refused += 1;
                break;
            }
            lowers.insert(0, in_order);
        }
    }
    assert!(settled > 150 && again > 15, "{settled} settled, {again} unpacked again, {refused} refused");
}
