//! Copy storage against a model: a layer of the changes, merged over the image, gives the changed tree again.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

use proptest::prelude::*;

use super::*;

/// Path → mode and content.
fn tree(root: &Path) -> BTreeMap<PathBuf, (u32, Vec<u8>)> {
    let (mut found, mut folders) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            let metadata = path.symlink_metadata().unwrap();
            let content = match fs::read_link(&path) {
                Ok(target) => target.into_os_string().into_encoded_bytes(),
                Err(_) => fs::read(&path).unwrap_or_default(),
            };
            found.insert(path.strip_prefix(root).unwrap().to_owned(), (metadata.mode(), content));
            folders.extend(metadata.is_dir().then_some(path));
        }
    }
    found
}

/// Most edits fail on most trees, which changes nothing.
fn edit(root: &Path, (kind, one, other): &(u8, String, String)) {
    let (one, other) = (root.join(one), root.join(other));
    let _ = match kind {
        0 | 1 => fs::create_dir_all(one),
        2 | 3 => fs::write(one, other.strip_prefix(root).unwrap().as_os_str().as_encoded_bytes()),
        4 => fs::remove_dir_all(&one).or_else(|_| fs::remove_file(&one)),
        5 => fs::rename(one, other),
        6 => fs::hard_link(one, other),
        7 => symlink("/missing/target", one),
        _ => fs::set_permissions(one, fs::Permissions::from_mode(0o751)),
    };
}

fn folder(parent: &Path, name: &str) -> PathBuf {
    let path = parent.join(name);
    fs::create_dir_all(&path).unwrap();
    path
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: proptest::test_runner::RngSeed::Fixed(26), ..ProptestConfig::default() })]

    #[test]
    fn layers_of_changes_merge_to_the_changed_tree(
        steps in prop::collection::vec(prop::collection::vec((0..9_u8, "[ab](/[ab]){0,2}", "[ab](/[ab]){0,2}"), 0..12), 1..5),
    ) {
        let place = tempfile::tempdir().unwrap();
        let storage = Storage { kind: StorageKind::Copy, scratch: folder(place.path(), "scratch") };
        let mut layers = vec![folder(place.path(), "base/fs")];
        for (number, edits) in steps.iter().enumerate() {
            let root = folder(place.path(), &format!("{number}/root"));
            copy_layers(&layers, &root).unwrap();
            let below = storage.mountable(&layers).unwrap().remove(0);
            let before = tree(&below);
            edits.iter().for_each(|step| edit(&root, step));
            prop_assert_eq!(tree(&below), before, "the image is unchanged");
            layers.push(folder(place.path(), &format!("{number}/fs")));
            write_changes(&root, layers.last().unwrap()).unwrap();
            prop_assert_eq!(tree(&storage.mountable(&layers).unwrap()[0]), tree(&root));
        }
    }
}

#[test]
fn write_that_keeps_size_and_time_is_a_change_and_other_files_are_none() {
    let place = tempfile::tempdir().unwrap();
    let [image, root, layer] = ["image", "root", "layer"].map(|name| folder(place.path(), name));
    fs::write(image.join("changed"), "old").unwrap();
    fs::write(folder(&image, "kept").join("file"), "old").unwrap();
    copy_layers(&[image], &root).unwrap();
    let time = root.join("changed").metadata().unwrap().modified().unwrap();
    fs::write(root.join("changed"), "new").unwrap();
    File::open(root.join("changed")).unwrap().set_modified(time).unwrap();
    write_changes(&root, &layer).unwrap();
    assert_eq!(tree(&layer).into_keys().collect::<Vec<_>>(), [Path::new("changed")]);
}
