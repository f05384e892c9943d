//! Tests a disk that becomes full at any operation of a pull: nothing incomplete becomes visible, the error explains it, and with free
//! space the same store completes the pull.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::disk::{Act, Disk, Watch};
use super::remote::Remote;
use super::remote::tar::{Tar, dir, file};
use super::{ImageStore, UnpackLimits};

/// Allows this many more operations that need space; removals always succeed.
struct Full(AtomicUsize);

impl Watch for Full {
    fn before(&self, act: Act<'_>) -> io::Result<()> {
        let needs_room = !matches!(act, Act::Remove(_) | Act::Rename(..) | Act::SyncDir(_) | Act::SyncFile(_));
        let left = self.0.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1));
        if left.is_err() && needs_room { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn after(&self, _: Act<'_>) {}
}

#[test]
fn pull_resumes_after_a_full_disk_at_any_operation() {
    let layers = ["below", "above"].map(|name| Tar::new().add(dir(name)).add(file(format!("{name}/f"), name)).build());
    let remote = Remote::new("app:1", &layers);
    let mut failures = 0;
    for operations in 0.. {
        let home = tempfile::tempdir_in("/dev/shm").unwrap();
        drop(ImageStore::open(home.path()).unwrap());
        let disk = Arc::new(Full(AtomicUsize::new(usize::MAX)));
        let store =
            ImageStore::open_on(home.path().to_owned(), UnpackLimits::default(), Disk::watched(disk.clone())).unwrap();
        disk.0.store(operations, Ordering::SeqCst);
        let result = remote.pull(&store, 2);
        disk.0.store(usize::MAX, Ordering::SeqCst);
        let Err(error) = result else { break };
        failures += 1;
        let text = error.to_string();
        assert!(text.contains("disk of the images is full"), "after {operations} operations: {text}");
        assert!(store.list().unwrap().is_empty(), "after {operations} operations");
        remote.pull(&store, 1).unwrap_or_else(|error| panic!("after {operations} operations: {error}"));
        let image = store.resolve("app:1").unwrap();
        assert_eq!(std::fs::read(image.layers[1].join("above/f")).unwrap(), b"above");
        store.pipeline.wait_until_idle();
        assert_eq!(std::fs::read_dir(home.path().join("ingest")).unwrap().count(), 0, "after {operations} operations");
        assert_eq!(std::fs::read_dir(home.path().join("layers")).unwrap().count(), 2, "after {operations} operations");
    }
    assert!(failures > 10, "only {failures} operations were seen");
}
