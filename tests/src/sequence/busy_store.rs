//! Keeps the image store of a host busy. A removal then has to wait between its look at what is in use and its deletion.

use std::sync::OnceLock;
use std::time::Duration;

use super::{Finding, Invariant};
use crate::host::Host;
use crate::image;

/// Enough that unpacking them outlasts the creation of a container.
const FILE_COUNT: usize = 2000;
/// Much shorter than the unpacking.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The archive of an image with many files. The first host that needs it makes it, and does not keep the image.
fn large_image(host: &Host) -> &'static [u8] {
    static ARCHIVE: OnceLock<Vec<u8>> = OnceLock::new();
    ARCHIVE.get_or_init(|| {
        let names = Vec::from_iter((0..FILE_COUNT).map(|number| format!("tmp/{number}")));
        let files = Vec::from_iter(names.iter().map(|name| (name.as_str(), "")));
        image::root_archive(&host.folder().join("root.tar"), &files);
        host.orch(&["image", "import", "root.tar", "large"]).ok();
        host.orch(&["image", "save", "-o", "large.tar", "large"]).ok();
        host.orch(&["image", "rm", "large"]).ok();
        std::fs::read(host.folder().join("large.tar")).expect("the archive can be read")
    })
}

fn is_unpacking(host: &Host) -> bool {
    let mut layers =
        std::fs::read_dir(host.path(host.data()).join("engine/images/layers")).into_iter().flatten().flatten();
    layers.any(|layer| layer.file_name().to_string_lossy().starts_with("tmp-"))
}

/// Begins `commands` when the host unpacks a large image. They must not make its load fail.
pub(super) fn while_loading<T>(host: &Host, limit: Duration, commands: impl FnOnce() -> T) -> Result<T, Finding> {
    std::fs::write(host.folder().join("large.tar"), large_image(host)).expect("the archive can be written");
    let (result, loaded) = std::thread::scope(|scope| {
        let load = scope.spawn(|| host.start(&["image", "load", "-i", "large.tar"]).exits_within(limit));
        while !load.is_finished() && !is_unpacking(host) {
            std::thread::sleep(POLL_INTERVAL);
        }
        (commands(), load.join().expect("the load ends"))
    });
    // The next load has to unpack it again. A prune may have been quicker.
    host.orch(&["image", "rm", "large"]);
    if loaded.code == 0 { Ok(result) } else { Err(Invariant::DataStays.broken(loaded.transcript())) }
}
