//! The data directory: one engine at a time, one format.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};

use crate::container::directory::{make, remove_tree};
use crate::io_error::IoError;
use crate::runtime::{create_init_layer, has_init_layer};

/// The format of the data directory. An engine refuses to open a directory of a later format.
const FORMAT: u32 = 1;
const FORMAT_FILE: &str = "format";
const LOCK_FILE: &str = "lock";

/// The data directory cannot be used.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the fields")]
pub enum DataDirError {
    /// Another engine uses it.
    #[error("{path} is in use by another orch (pid {holder})")]
    InUse {
        path: PathBuf,
        /// The pid in the lock file.
        holder: String,
    },
    /// Not a data directory of orch, or one of a later version.
    #[error("{path} is not a data directory that this version of orch can use: {why}")]
    Foreign { path: PathBuf, why: String },
    /// A file operation.
    #[error(transparent)]
    Io(#[from] IoError),
}

/// A locked data directory.
#[derive(Debug)]
pub(crate) struct DataDir {
    pub(crate) containers: PathBuf,
    pub(crate) volumes: PathBuf,
    pub(crate) trash: PathBuf,
    /// The layer between each image and the containers' own layers.
    pub(crate) init_layer: PathBuf,
    /// Held until the engine is dropped.
    _lock: Flock<File>,
}

impl DataDir {
    pub(crate) fn open(path: &Path) -> Result<Self, DataDirError> {
        std::fs::create_dir_all(path).map_err(IoError::on("create", path))?;
        let lock = take_lock(path)?;
        check_format(path)?;
        // 0710 and not 0711: only root may access the files below (CVE-2021-41091).
        make(path, 0o710).map_err(IoError::on("protect", path))?;
        let child = |name: &str| path.join(name);
        let directory = Self {
            containers: child("containers"),
            volumes: child("volumes"),
            trash: child("trash"),
            init_layer: child("init-layer"),
            _lock: lock,
        };
        // No running container uses a broken one: only a power cut breaks it, and that ended them all.
        if !has_init_layer(&directory.init_layer) {
            remove_tree(&directory.init_layer).map_err(IoError::on("remove", &directory.init_layer))?;
            create_init_layer(&directory.init_layer).map_err(IoError::on("create", &directory.init_layer))?;
        }
        for child in [&directory.containers, &directory.volumes, &directory.trash] {
            make(child, 0o710).map_err(IoError::on("create", child))?;
        }
        Ok(directory)
    }
}

fn take_lock(path: &Path) -> Result<Flock<File>, DataDirError> {
    let lock_path = path.join(LOCK_FILE);
    let io = |doing| IoError::on(doing, &lock_path);
    let file =
        File::options().read(true).write(true).create(true).truncate(false).open(&lock_path).map_err(io("open"))?;
    let mut lock = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(lock) => lock,
        Err((mut file, nix::errno::Errno::EWOULDBLOCK)) => {
            let mut holder = String::new();
            // The holder may be writing its pid right now: then it is unknown.
            let _ = file.read_to_string(&mut holder);
            let holder = if holder.trim().is_empty() { "unknown".to_owned() } else { holder.trim().to_owned() };
            return Err(DataDirError::InUse { path: path.to_owned(), holder });
        }
        Err((_, errno)) => return Err(io("lock")(errno.into()).into()),
    };
    lock.set_len(0).and_then(|()| lock.rewind()).map_err(io("write"))?;
    writeln!(lock, "{}", std::process::id()).map_err(io("write"))?;
    Ok(lock)
}

/// Initializes an empty directory; one that has files but no format file belongs to another program.
fn check_format(path: &Path) -> Result<(), DataDirError> {
    let foreign = |why: String| DataDirError::Foreign { path: path.to_owned(), why };
    let format = path.join(FORMAT_FILE);
    let io = |doing| IoError::on(doing, &format);
    match std::fs::read_to_string(&format) {
        Ok(text) => match text.strip_prefix("orch ").and_then(|number| number.trim().parse::<u32>().ok()) {
            Some(FORMAT) => Ok(()),
            Some(other) => Err(foreign(format!("its format is {other}, this version supports {FORMAT}"))),
            None => {
                Err(foreign(format!("its {FORMAT_FILE} file says {:?}", text.chars().take(40).collect::<String>())))
            }
        },
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            for entry in std::fs::read_dir(path).map_err(io("read"))? {
                let name = entry.map_err(io("read"))?.file_name();
                // An empty ext4 file system has `lost+found`.
                if !["lost+found", LOCK_FILE, "format.new"].iter().any(|known| name == *known) {
                    return Err(foreign(format!("it has {name:?} and no {FORMAT_FILE} file")));
                }
            }
            let new = path.join("format.new");
            let mut file = File::create(&new).map_err(io("write"))?;
            writeln!(file, "orch {FORMAT}").and_then(|()| file.sync_all()).map_err(io("write"))?;
            std::fs::rename(&new, &format).map_err(io("write"))?;
            File::open(path).and_then(|directory| directory.sync_all()).map_err(io("write"))?;
            Ok(())
        }
        Err(e) => Err(io("read")(e).into()),
    }
}
