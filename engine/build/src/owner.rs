//! `--chown` and `USER` by name: looked up in the files of the stage.

use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::fcntl::OFlag;
use nix::sys::stat::fstat;
use orch_engine::root::Root;

use crate::tree::kind;

/// Maximum size of a passwd or group file: 100 000 users fit.
const MAX_DATABASE_BYTES: u64 = 10 << 20;

/// An owner that cannot be found.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OwnerError {
    /// No database.
    #[error("cannot find the id of {name}: the image has no {file}")]
    NoDatabase { name: String, file: &'static str },
    /// The database cannot be read.
    #[error("cannot read {file} in the image")]
    Read {
        file: &'static str,
        #[source]
        source: io::Error,
    },
}

/// The ids of `user[:group]`, as names or numbers. Like BuildKit: a number alone is also the group, an unknown user is root, an unknown group
/// that of the user, and one without a name root's.
pub(crate) fn resolve(root: &Root, owner: &str) -> Result<(u32, u32), OwnerError> {
    let (user, group) = owner.split_once(':').map_or((owner, None), |(user, group)| (user, Some(group)));
    let number = |text: &str| text.parse::<u32>().ok();
    let (uid, own_group) = match number(user) {
        Some(uid) => (uid, uid),
        None if user.is_empty() => (0, 0),
        None => {
            let entry = entry(root, "/etc/passwd", user)?;
            let field = |at: usize| entry.as_ref().and_then(|fields| number(fields.get(at)?));
            (field(2).unwrap_or(0), field(3).unwrap_or(0))
        }
    };
    let gid = match group {
        None => own_group,
        Some("") => 0,
        Some(group) => match number(group) {
            Some(gid) => gid,
            None => entry(root, "/etc/group", group)?.and_then(|fields| number(fields.get(2)?)).unwrap_or(own_group),
        },
    };
    Ok((uid, gid))
}

/// The fields of the line that begins with this name; `None` if there is none.
fn entry(root: &Root, file: &'static str, name: &str) -> Result<Option<Vec<String>>, OwnerError> {
    let text = read(root, file).map_err(|source| OwnerError::Read { file, source })?;
    let text = text.ok_or_else(|| OwnerError::NoDatabase { name: name.to_owned(), file })?;
    let fields = text.lines().map(|line| line.split(':').map(str::to_owned).collect::<Vec<_>>());
    Ok(fields.into_iter().find(|fields| fields.first().is_some_and(|first| first == name)))
}

fn read(root: &Root, file: &str) -> io::Result<Option<String>> {
    // First with O_PATH, which neither opens a device nor blocks on a FIFO.
    let found: OwnedFd = match root.open(file, OFlag::O_PATH) {
        Ok(found) => found,
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR)) => return Ok(None),
        Err(error) => return Err(error),
    };
    if kind(&fstat(&found)?) != nix::sys::stat::SFlag::S_IFREG {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "it is not a regular file"));
    }
    let mut bytes = Vec::new();
    let opened = std::fs::File::open(format!("/proc/self/fd/{}", found.as_raw_fd()))?;
    opened.take(MAX_DATABASE_BYTES).read_to_end(&mut bytes)?;
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}
