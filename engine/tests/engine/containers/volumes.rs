//! Volumes: filled from the image once, kept, shared, removed.

use std::os::unix::fs::{MetadataExt, PermissionsExt};

use orch_engine::config::{ContainerConfig, Mount, MountKind};
use orch_engine::engine::EngineError;
use orch_engine::holds::Holder;
use orch_engine::image::ImportOptions;
use orch_engine::volume::{FileSystem, Import};
use orch_engine::volume::{Removal, VolumeError};

use super::support::{Host, eventually, image, random_hex};
use orch_engine::chain;

fn volume(name: &str, target: &str) -> Mount {
    let kind = MountKind::Volume { name: name.to_owned(), nocopy: false, subpath: String::new() };
    Mount { target: target.to_owned(), kind, read_only: false }
}

fn import(host: &Host, more: &[(&str, &str)]) -> String {
    let options = ImportOptions { reference: Some(format!("i{}", &random_hex()[..8])), ..ImportOptions::default() };
    host.engine().images().import(image(more).as_slice(), &options).unwrap().id.to_string()
}

fn with_volume(host: &Host, image_id: &str, name: &str, target: &str, script: &str) -> ContainerConfig {
    ContainerConfig {
        image_id: image_id.to_owned(),
        mounts: vec![volume(name, target)],
        ..host.container(&["/bin/sh", "-c", script])
    }
}

#[test]
fn empty_volume_is_filled_from_the_image_once() {
    let host = Host::new();
    let image_id =
        import(&host, &[("var/lib/db/one", "1\n"), ("var/lib/db/sub/two", "2\n"), ("var/lib/db/link", "->sub/two")]);
    let script =
        "chown 1000:1000 /var/lib/db 2>/dev/null; cat /var/lib/db/one /var/lib/db/link; echo new > /var/lib/db/one";
    let (_, output) = host.run(with_volume(&host, &image_id, "db", "/var/lib/db", script));
    assert_eq!(output, "1\n2\n");
    // Not empty any more: nothing is copied over the written files.
    let (_, output) =
        host.run(with_volume(&host, &image_id, "db", "/var/lib/db", "cat /var/lib/db/one; rm -r /var/lib/db/sub"));
    assert_eq!(output, "new\n");
    let data = host.engine().volumes().inspect("db").unwrap().data;
    assert!(data.join("link").symlink_metadata().unwrap().is_symlink());
    assert!(!data.join("sub").exists());
    // Without copying.
    let mut config = with_volume(&host, &image_id, "raw", "/var/lib/db", "ls /var/lib/db");
    config.mounts[0].kind = MountKind::Volume { name: "raw".to_owned(), nocopy: true, subpath: String::new() };
    assert_eq!(host.run(config).1, "");
    for name in ["db", "raw"] {
        assert!(
            matches!(host.engine().remove_volume(name, &Removal::Requested, Vec::new), Err(VolumeError::Held { .. })),
            "a container still mounts it"
        );
    }
    for info in host.engine().list() {
        host.engine().remove(&info.config.id, true, true).unwrap();
    }
    // Named volumes stay until they are removed by name.
    assert_eq!(host.engine().volumes().list().unwrap().len(), 2);
    host.engine().remove_volume("db", &Removal::Requested, Vec::new).unwrap();
    assert!(matches!(
        host.engine().remove_volume("db", &Removal::Requested, Vec::new),
        Err(VolumeError::NotFound { .. })
    ));
}

#[test]
fn removed_volume_stays_in_the_trash_until_it_expires() {
    let mut host = Host::new();
    for name in ["old", "wanted"] {
        let volume = host.engine().volumes().create(name, Default::default()).unwrap();
        std::fs::write(volume.data.join("f"), name).unwrap();
        host.engine().remove_volume(name, &Removal::Requested, Vec::new).unwrap();
    }
    let removed = host.engine().volumes().trash().list();
    // What a crash leaves between the folder and the rename.
    let folder = host.config.data_dir.join("volumes/.trash");
    host.close();
    std::fs::create_dir(folder.join("abc")).unwrap();

    let engine = host.open();
    let trash = engine.volumes().trash();
    assert_eq!(trash.list(), removed);
    trash.expire(removed[0].expires() - 1);
    engine.make_room_in_trash(u64::MAX / 2);
    assert_eq!(trash.list(), removed);

    trash.reserve(&removed[1].id).unwrap();
    trash.expire(removed[1].expires());
    assert!(matches!(engine.bring_back_volume(&removed[0].id), Err(VolumeError::NotInTrash { .. })));
    engine.bring_back_volume(&removed[1].id).unwrap();
    assert_eq!(std::fs::read(engine.volumes().inspect("wanted").unwrap().data.join("f")).unwrap(), b"wanted");
    assert!(!folder.exists());
}

#[test]
fn volume_whose_files_are_gone_can_be_created_again() {
    let host = Host::new();
    let image_id = import(&host, &[("deps/one", "1\n")]);
    host.run(with_volume(&host, &image_id, "deps", "/deps", "true"));
    let volumes = host.engine().volumes();

    std::fs::remove_dir_all(volumes.inspect("deps").unwrap().data).unwrap();
    assert!(volumes.create("deps", Default::default()).unwrap().is_empty());
}

#[test]
fn copy_up_preserves_owners_modes_and_links() {
    let host = Host::new();
    let mut tar = tar::Builder::new(Vec::new());
    let mut add = |kind, name: &str, mode, content: &[u8], link: Option<&str>| {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_uid(1000);
        header.set_gid(1001);
        header.set_mtime(1_000_000_000);
        header.set_size(content.len() as u64);
        match link {
            Some(link) => tar.append_link(&mut header, name, link).unwrap(),
            None => tar.append_data(&mut header, name, content).unwrap(),
        }
    };
    add(tar::EntryType::Directory, "data/", 0o2750, b"", None);
    add(tar::EntryType::Regular, "data/secret", 0o640, b"hidden", None);
    add(tar::EntryType::Link, "data/again", 0o640, b"", Some("data/secret"));
    add(tar::EntryType::Fifo, "data/pipe", 0o622, b"", None);
    let options = ImportOptions::default();
    let layer = tar.into_inner().unwrap();
    let image_id = host.engine().images().import(layer.as_slice(), &options).unwrap().id.to_string();
    let config = with_volume(&host, &image_id, "v", "/data", "true");
    let id = config.id.clone();
    host.engine().create(config).unwrap();
    // This image has no shell: the volume is filled, then the start fails.
    assert!(matches!(host.engine().start(&id, None), Err(EngineError::NotStarted { code: 127, .. })));
    let data = host.engine().volumes().inspect("v").unwrap().data;
    let meta = |name: &str| data.join(name).symlink_metadata().unwrap();
    let top = data.metadata().unwrap();
    assert_eq!((top.uid(), top.gid(), top.permissions().mode() & 0o7777), (1000, 1001, 0o2750));
    let secret = meta("secret");
    assert_eq!(
        (secret.uid(), secret.gid(), secret.permissions().mode() & 0o7777, secret.mtime()),
        (1000, 1001, 0o640, 1_000_000_000)
    );
    assert_eq!(meta("again").ino(), secret.ino());
    assert_eq!(meta("pipe").mode() & 0o170_777, 0o010_622);
}

#[test]
fn copy_up_never_reads_host_files() {
    let host = Host::new();
    // /srv leads out of the image, relatively and absolutely; resolved in the image it means its own /etc.
    for (link, target) in [("->../../../../../../etc", "/srv"), ("->/etc", "/srv"), ("->/", "/srv/etc")] {
        let image_id = import(&host, &[("srv", link), ("etc/marker", "of the image\n")]);
        let name = format!("v{}", &random_hex()[..8]);
        let config = with_volume(&host, &image_id, &name, target, "true");
        let id = config.id.clone();
        host.engine().create(config).unwrap();
        // Whether or not the mount itself is refused: what counts is what was copied.
        let _ = host.engine().start(&id, None);
        let data = host.engine().volumes().inspect(&name).unwrap().data;
        assert!(!data.join("shadow").exists(), "{link}");
        assert_eq!(std::fs::read_to_string(data.join("marker")).unwrap(), "of the image\n", "{link}");
        assert_eq!(std::fs::read_to_string(data.join("group")).unwrap().lines().count(), 2, "{link}");
    }
}

#[test]
fn volume_over_an_image_file_is_refused() {
    let host = Host::new();
    let image_id = import(&host, &[("srv/file", "x")]);
    let config = with_volume(&host, &image_id, "v", "/srv/file", "true");
    let id = config.id.clone();
    host.engine().create(config).unwrap();
    let error = host.engine().start(&id, None).unwrap_err();
    assert!(chain(&error).contains("over the existing file"), "{}", chain(&error));
}

#[test]
fn anonymous_volumes_are_removed_with_their_container() {
    let host = Host::new();
    for (with_volumes, left) in [(true, 0), (false, 1)] {
        let name = random_hex();
        let id = host.start(with_volume(&host, &host.image_id, &name, "/data", "echo x > /data/x"));
        host.wait(&id);
        host.engine().remove(&id, false, with_volumes).unwrap();
        assert_eq!(host.engine().volumes().list().unwrap().len(), left);
    }
}

#[test]
fn export_and_renamed_container_hold_their_volume() {
    let host = Host::new();
    let engine = host.engine();
    let config = ContainerConfig { mounts: vec![volume("v", "/v")], ..host.container(&["/bin/true"]) };
    let id = config.id.clone();
    engine.create(config).unwrap();
    engine.rename(&id, "renamed").unwrap();
    let files = engine.volume_files("v").unwrap();
    let holders = || match engine.remove_volume("v", &Removal::Requested, Vec::new) {
        Err(VolumeError::Held { holders, .. }) => holders,
        removed => removed.map(|()| Vec::new()).unwrap(),
    };
    assert_eq!(holders(), [Holder::Container("renamed".to_owned()), Holder::Export]);
    engine.remove(&id, false, false).unwrap();
    assert_eq!(holders(), [Holder::Export]);
    files.pack(std::io::sink()).unwrap();
    assert_eq!(holders(), []);
}

#[test]
fn volume_name_cannot_escape_its_directory() {
    let host = Host::new();
    for bad in ["..", "../x", "a/b", "", ".x"] {
        assert!(host.engine().volumes().create(bad, Default::default()).is_err(), "{bad:?}");
        let config = with_volume(&host, &host.image_id, bad, "/data", "true");
        assert!(host.engine().create(config).is_err(), "{bad:?}");
    }
}

#[test]
fn volume_file_system_is_mounted_only_while_in_use() {
    let host = Host::new();
    let tmpfs = |options: &str| {
        Some(FileSystem { kind: "tmpfs".to_owned(), device: "tmpfs".to_owned(), options: options.to_owned() })
    };
    let volumes = host.engine().volumes();
    let made = volumes.create_with("fast", Default::default(), tmpfs("size=5m,uid=1000")).unwrap();
    assert_eq!(volumes.inspect("fast").unwrap().file_system, tmpfs("size=5m,uid=1000"));
    let mounted = || {
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
        mounts.contains(made.data.to_str().unwrap())
    };
    let image_id = import(&host, &[("d/default", "of the image\n")]);
    let with = |script: &str| with_volume(&host, &image_id, "fast", "/d", script);
    let first =
        host.start(with("grep ' /d ' /proc/mounts; stat -c %u /d; cat /d/default; echo one > /d/note; sleep 1000"));
    // The shim writes the log after the container has gone on.
    eventually("it has written", || made.data.join("note").exists() && host.output(&first).lines().count() == 3);
    let output = host.output(&first);
    assert!(
        output.contains("tmpfs /d tmpfs") && output.contains("size=5120k") && output.ends_with("1000\nof the image\n")
    );
    // Another one sees the same.
    let (_, output) = host.run(with("cat /d/note"));
    assert_eq!(output, "one\n");
    host.engine().release_volumes();
    assert!(mounted(), "one still runs");
    host.engine().stop(&first, None, Some(0)).unwrap();
    host.engine().release_volumes();
    assert!(!mounted(), "no container uses it");
    // Copying from a stopped container mounts it temporarily.
    host.engine().copy_out(&first, "/d/default", false).unwrap();
    for info in host.engine().list() {
        host.engine().remove(&info.config.id, true, true).unwrap();
    }
    host.engine().remove_volume("fast", &Removal::Requested, Vec::new).unwrap();
    assert!(!mounted());
    let nowhere = FileSystem { kind: "ext4".to_owned(), device: "/dev/no-such".to_owned(), options: String::new() };
    volumes.create_with("gone", Default::default(), Some(nowhere)).unwrap();
    let config = with_volume(&host, &host.image_id, "gone", "/d", "true");
    let id = config.id.clone();
    host.engine().create(config).unwrap();
    let error = chain(&host.engine().start(&id, None).unwrap_err());
    assert!(error.contains("/dev/no-such") && error.contains("gone"), "{error}");
}

#[test]
fn removing_a_volume_keeps_its_mounted_file_system() {
    let mut host = Host::new();
    let file_system = FileSystem { kind: "tmpfs".to_owned(), device: "x".to_owned(), options: String::new() };
    let made = host.engine().volumes().create_with("remote", Default::default(), Some(file_system)).unwrap();
    let id = host.start(with_volume(&host, &host.image_id, "remote", "/d", "echo kept > /d/file; sleep 1000"));
    eventually("it has written", || made.data.join("file").exists());
    // Another process uses it, as a second host would use a file server.
    let other = std::fs::File::open(&made.data).unwrap();
    // Also when the agent was killed meanwhile, and finds it mounted.
    host.close();
    host.open();
    host.engine().remove(&id, true, true).unwrap();
    host.engine().remove_volume("remote", &Removal::Requested, Vec::new).unwrap();
    let file = nix::fcntl::openat(&other, "file", nix::fcntl::OFlag::O_RDONLY, nix::sys::stat::Mode::empty());
    assert!(file.is_ok(), "it was emptied with the trash");
}

#[test]
fn archive_has_everything_and_replaces_the_content_at_once() {
    let host = Host::new();
    let engine = host.engine();
    let data = engine.volumes().create("source", std::collections::BTreeMap::new()).unwrap().data;
    let script = "
        echo hello >file; ln file second; ln -s file link; mkfifo pipe; mkdir -p sub/empty; truncate -s 64M hole
        echo end >>hole; chown -h 1000:1001 file link sub .; chmod 4750 file; chmod 622 pipe; chmod 700 .
        touch -hd @1000000000 file hole link pipe sub/empty sub .
        setfattr -n user.note -v kept file 2>/dev/null || true";
    assert!(std::process::Command::new("sh").args(["-ec", script]).current_dir(&data).status().unwrap().success());
    let summary = engine.volume_files("source").unwrap().summarise().unwrap();
    let mut archive = Vec::new();
    engine.volume_files("source").unwrap().pack(&mut archive).unwrap();
    assert!(archive.len() < 1 << 20, "holes take {} bytes", archive.len());
    engine.import_volume("copy", archive.as_slice(), &Import::default()).unwrap();
    assert_eq!(engine.volume_files("copy").unwrap().summarise().unwrap(), summary);
    let copy = engine.volumes().inspect("copy").unwrap().data;
    let stat = |name: &str| copy.join(name).symlink_metadata().unwrap();
    assert_eq!((stat(".").uid(), stat(".").mode() & 0o7777, stat(".").mtime()), (1000, 0o700, 1_000_000_000));
    assert_eq!((stat("file").gid(), stat("file").mode() & 0o7777, stat("file").nlink()), (1001, 0o4750, 2));
    assert_eq!(stat("hole").len(), (64 << 20) + 4);
    assert!(stat("hole").blocks() * 512 < 1 << 20, "the hole is filled");
    // Any difference shows.
    std::fs::write(copy.join("sub/new"), "").unwrap();
    assert_ne!(engine.volume_files("copy").unwrap().summarise().unwrap().digest, summary.digest);
    // Files are replaced only on request, and never by a part of an archive.
    let refused = engine.import_volume("copy", archive.as_slice(), &Import::default()).unwrap_err();
    assert!(chain(&refused).contains("has files already"), "{}", chain(&refused));
    let replace = Import { replace: true, ..Import::default() };
    for length in (0..archive.len()).step_by(512).take_while(|length| archive[*length..].iter().any(|byte| *byte != 0))
    {
        assert!(engine.import_volume("copy", &archive[..length], &replace).is_err(), "{length} bytes of an archive");
    }
    assert!(copy.join("sub/new").exists(), "a broken archive has replaced the files");
    engine.import_volume("copy", archive.as_slice(), &replace).unwrap();
    assert!(!copy.join("sub/new").exists());
    // A repeated move replaces its own copy, another one does not.
    let copy_of = |name: &str| Import { copy_of: Some(name.to_owned()), ..Import::default() };
    engine.import_volume("moved", archive.as_slice(), &copy_of("7")).unwrap();
    engine.import_volume("moved", archive.as_slice(), &copy_of("7")).unwrap();
    assert!(engine.import_volume("moved", archive.as_slice(), &copy_of("8")).is_err());
}

#[test]
fn prunes_keep_the_volumes_of_containers_that_are_created_meanwhile() {
    let host = Host::new();
    let engine = host.engine();
    let mounting =
        |n| ContainerConfig { mounts: vec![volume(&format!("v{n}"), "/v")], ..host.container(&["/bin/true"]) };
    let configs: Vec<_> = (0..30).map(mounting).collect();
    std::thread::scope(|scope| {
        let creator = scope.spawn(move || {
            for config in configs {
                engine.create(config).unwrap();
            }
        });
        while !creator.is_finished() {
            for volume in engine.volumes().list().unwrap() {
                engine.remove_volume(&volume.name, &Removal::Pruned, Vec::new).unwrap_err();
            }
        }
    });
    assert_eq!(engine.volumes().list().unwrap().len(), 30);
}
