//! `ADD` of downloaded files.

use std::fs::{File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use orch_engine::image::Digest;

use crate::error::StepFailure;
use crate::host::{DownloadRequest, Host};

/// Docker's mode for downloaded files.
const DOWNLOAD_MODE: u32 = 0o600;

/// Downloads a file into a folder and returns its name.
pub(crate) fn file(
    host: &dyn Host,
    url: &str,
    checksum: Option<&str>,
    authorization: Option<&str>,
    folder: &Path,
) -> Result<String, StepFailure> {
    let path = url.split(['?', '#']).next().unwrap_or(url);
    let path = path.split_once("://").map_or(path, |(_, rest)| rest);
    let name = path.split_once('/').and_then(|(_, path)| path.rsplit('/').next()).unwrap_or_default();
    if matches!(name, "" | "." | "..") {
        return Err(
            StepFailure::new(format!("{url} has no file name")).hint("write the name at the end of the destination")
        );
    }
    let target = folder.join(name);
    let mut file = File::create_new(&target)?;
    let downloaded =
        host.download(DownloadRequest { url, authorization, has_checksum: checksum.is_some() }, &mut file)?;
    file.set_permissions(Permissions::from_mode(DOWNLOAD_MODE))?;
    let modified = downloaded.modified.and_then(|seconds| u64::try_from(seconds).ok()).unwrap_or(0);
    file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(modified))?;
    if let Some(expected) = checksum {
        let actual = Digest::of_reader(File::open(&target)?)?.to_string();
        if actual != expected {
            return Err(StepFailure::new(format!("{url} has the checksum {actual}, not {expected}")));
        }
    }
    Ok(name.to_owned())
}
