//! Finds out whether the disks of the agent would take a write. It writes nothing, so an idle host spares its disk.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use orch_api::clock::shortened;

use crate::Shared;
use crate::state::boot::BOOT_ID_FILE;

const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// A probe that takes this long hangs. A busy disk takes seconds.
const LONGEST_PROBE: Duration = Duration::from_secs(20);
/// The records, the log and the folders of a start need far less.
const BYTES_OF_A_START: u64 = 16 << 20;
const FILES_OF_A_START: u64 = 100;

/// Background task: keeps [`Shared::disk_fault`] up to date.
pub(crate) async fn watch(shared: Arc<Shared>) {
    let opened = File::open(&shared.config.data_dir).ok().map(Arc::new);
    loop {
        tokio::time::sleep(shortened(PROBE_INTERVAL)).await;

        let opened = opened.clone();
        let probe = shared.blocking(move |shared| probe(shared, opened.as_deref()));
        tokio::pin!(probe);
        let found = match tokio::time::timeout(LONGEST_PROBE, &mut probe).await {
            Ok(found) => found,
            Err(_) => {
                note(&shared, Some(format!("the disk of {} does not answer", shared.config.data_dir.display())));
                probe.await
            }
        };
        note(&shared, found.unwrap_or_default());
    }
}

fn note(shared: &Shared, fault: Option<String>) {
    if std::mem::replace(&mut *shared.disk_fault.lock(), fault.clone()) == fault {
        return;
    }

    match fault {
        Some(why) => tracing::warn!(why, "this node cannot store anything"),
        None => tracing::info!("the disk takes writes again"),
    }
}

/// Whether a container that stops now could start again.
pub(crate) fn allows_start(shared: &Shared) -> bool {
    let has_room = shared.engine.images().disk_space().is_ok_and(|disk| {
        // Some file systems count no files.
        disk.free_bytes >= BYTES_OF_A_START && (disk.files == 0 || disk.free_files >= FILES_OF_A_START)
    });
    has_room && shared.disk_fault.lock().is_none()
}

/// Why the data directory takes no writes, or the disk of its volumes. It blocks while one hangs.
fn probe(shared: &Shared, opened: Option<&File>) -> Option<String> {
    let folder = &shared.config.data_dir;
    if opened.is_some_and(|opened| is_replaced(opened, folder)) {
        return Some(format!(
            "another folder has taken the place of {}, as when its disk is mounted late; restart the agent",
            folder.display()
        ));
    }

    fault_of(folder, &folder.join("agent").join(BOOT_ID_FILE)).or_else(|| {
        let (volumes, record) = shared.engine.volumes().file_on_own_disk()?;
        fault_of(volumes, &record)
    })
}

fn is_replaced(opened: &File, path: &Path) -> bool {
    let (Ok(former), Ok(present)) = (opened.metadata(), path.metadata()) else { return false };
    (former.dev(), former.ino()) != (present.dev(), present.ino())
}

/// After an error, ext4 and XFS refuse to open a file for writing, though their mount still counts as writable.
fn fault_of(folder: &Path, file: &Path) -> Option<String> {
    wait_for_answer(folder, file);
    match File::options().write(true).open(file).err()?.raw_os_error()? {
        nix::libc::EROFS => Some(format!("the disk of {} is read-only", folder.display())),
        nix::libc::EIO => Some(format!("the disk of {} has an I/O error", folder.display())),
        _ => None,
    }
}

/// A removal waits for a frozen file system, and a read past the page cache for its device.
fn wait_for_answer(folder: &Path, file: &Path) {
    #[repr(align(4096))]
    struct Block([u8; 4096]);

    let _ = std::fs::remove_dir(folder.join(".orch-no-such-folder"));
    let direct = File::options().read(true).custom_flags(nix::libc::O_DIRECT | nix::libc::O_NOATIME).open(file);
    let _ = direct.and_then(|mut file| file.read(&mut Block([0; 4096]).0));
}
