//! The engine: containers, images, volumes and logs of one host, behind one thread-safe, synchronous type.
//!
//! The shims own the running containers, and all records are on disk: the engine holds no state that it could not rebuild, so it may be
//! killed at any moment. On start it locks its data directory, reads the containers' records, connects to the live shims, and cleans up
//! the rest: a run that has neither a shim nor an exit record is recorded as lost, and its cgroup is killed.
//!
//! Threads: one per shim connection that reads it, one that deletes discarded directories, one that empties the trash of volumes.
//! Calls block in the caller's thread. Deliberately absent:
//! restart policies, health checks, networks, services. Those belong to the agent.

mod adopt;
mod attach;
mod bind_sources;
mod copy;
mod data_dir;
mod discarded;
mod event;
mod exec;
mod file_digests;
mod files;
mod first_start;
mod folders;
mod host_shutdown;
mod id_allocation;
mod layer;
mod lifecycle;
mod link;
mod missing_command;
mod newer_files;
mod observe;
mod pause;
mod prepare;
mod release;
mod shim_choice;
mod snapshots;
mod stand_in;
mod step;
mod update;
mod usage;
mod volume_owner;
mod volumes;
mod writes;
mod written_paths;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::mpsc::SyncSender;

use parking_lot::{Condvar, Mutex, RwLock};

pub use attach::{AttachError, AttachEvent, AttachInput, AttachOptions, AttachSession};
pub use data_dir::{DataDirError, read_format};
pub use event::{Event, EventKind, EventReceiver};
pub use exec::{ExecOptions, ExecSession};
pub use file_digests::FileDigests;
pub use files::FilesError;
pub use layer::ContainerFiles;
pub use lifecycle::StartSettings;
pub use link::LinkError;
pub use observe::ProcessInfo;
pub use usage::{ContainerUsage, DiskUsage};
pub use volumes::VolumeFiles;
pub use writes::PathWrites;

use self::pause::HeldVolumes;
use crate::cgroup::{CgroupError, Layout};
use crate::config::{ContainerConfig, ContainerId};
use crate::container::{ContainerState, Phase, Unreadable};
use crate::files::io_error::IoError;
use crate::image::{ImageError, ImageStore};
use crate::logs::reader::{LogError, LogQuery, LogReader};
use crate::runtime::PrepareError;
use crate::runtime::apparmor::{ProfileError, Profiles};
use crate::runtime::cdi::{CdiError, Registry};
use crate::runtime::record::ExitRecord;
use crate::shim::protocol;
use crate::snapshot::SnapshotStore;
use crate::storage::{Storage, StorageKind};
use crate::volume::{VolumeError, VolumeStore};
use data_dir::DataDir;
use link::ShimLink;

/// The directories of an engine and how it starts its shims.
#[derive(Debug, Clone)]
pub struct EngineConfig {
    /// Data that must survive a restart of the host.
    pub data_dir: PathBuf,
    /// Data that need not: sockets, generated files, secrets. Best on a tmpfs.
    pub run_dir: PathBuf,
    /// Part of the names of the engine's kernel objects; empty for the host's own engine.
    pub instance: String,
    /// The command of a shim: a program that calls [`crate::shim::main`] with the arguments that follow these.
    pub shim_command: Vec<OsString>,
    /// Groups whose shim stays while it has no container, because the next one follows soon: one-off containers.
    pub resident_groups: Vec<String>,
    /// Folders of device files ([`crate::runtime::cdi`]); the later ones take precedence.
    pub cdi_folders: Vec<PathBuf>,
    /// The storage that the data directory must have; `None` accepts any, and chooses one for a new directory.
    pub storage: Option<StorageKind>,
    /// Whether removed volumes stay in the trash for a while.
    pub has_trash: bool,
}

/// An operation of the engine failed.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// No such object.
    #[error("no such {kind}: {name}")]
    NotFound {
        /// The kind of object.
        kind: &'static str,
        /// The name or id that was requested.
        name: String,
    },
    /// A name or port that is taken, or an object that is in use.
    #[error("{0}")]
    Conflict(String),
    /// The container's phase does not allow the operation.
    #[error("container {name} is {phase}: cannot {wanted}")]
    Phase {
        /// The container's name.
        name: String,
        phase: Phase,
        wanted: &'static str,
    },
    /// An invalid request.
    #[error("{0}")]
    Invalid(String),
    /// The process did not start.
    #[error("{message}")]
    NotStarted {
        /// 125, 126 or 127: the exit code for a client.
        code: i32,
        /// The failed step and its cause.
        message: String,
    },
    /// A process that does not die of SIGKILL.
    #[error("container {name} cannot be killed: process {pid} hangs in the kernel ({wchan})")]
    Stuck {
        /// The container's name.
        name: String,
        pid: i32,
        /// Where in the kernel it sleeps.
        wchan: String,
    },
    /// The data directory.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// A part of the engine.
    #[error(transparent)]
    Part(#[from] PartError),
    /// A file operation.
    #[error(transparent)]
    Io(#[from] IoError),
}

/// Errors of the engine's parts, passed through.
#[derive(Debug, thiserror::Error)]
pub enum PartError {
    /// Images.
    #[error(transparent)]
    Image(#[from] ImageError),
    /// Volumes.
    #[error(transparent)]
    Volume(#[from] VolumeError),
    /// An invalid configuration.
    #[error(transparent)]
    Prepare(#[from] PrepareError),
    /// Control groups.
    #[error(transparent)]
    Cgroup(#[from] CgroupError),
    /// Generated files.
    #[error(transparent)]
    Files(#[from] FilesError),
    /// The shim.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// Logs.
    #[error(transparent)]
    Log(#[from] LogError),
    /// Attached sessions.
    #[error(transparent)]
    Attach(#[from] AttachError),
    /// Devices of the host's device files.
    #[error(transparent)]
    Cdi(#[from] CdiError),
    /// AppArmor.
    #[error(transparent)]
    Profile(#[from] ProfileError),
    /// Copying.
    #[error(transparent)]
    Copy(#[from] crate::copy::CopyError),
}

macro_rules! part_into_engine_error {
    ($($part:ty),*) => {
        $(impl From<$part> for EngineError {
            fn from(error: $part) -> Self {
                Self::Part(error.into())
            }
        })*
    };
}
part_into_engine_error!(
    ImageError,
    VolumeError,
    PrepareError,
    CgroupError,
    FilesError,
    LinkError,
    LogError,
    AttachError,
    CdiError,
    ProfileError,
    crate::copy::CopyError
);

/// A container and its state.
#[derive(Debug, Clone)]
pub struct ContainerInfo {
    /// Its configuration.
    pub config: Arc<ContainerConfig>,
    /// Its state.
    pub state: ContainerState,
}

/// One host's containers. Cheap to share: `Arc<Engine>`, or clones of it.
#[derive(Debug, Clone)]
pub struct Engine {
    pub(crate) inner: Arc<Inner>,
}

#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) config: EngineConfig,
    pub(crate) data: DataDir,
    layout: Layout,
    storage: Storage,
    boot_id: String,
    pub(crate) images: DebugLess<ImageStore>,
    volumes: VolumeStore,
    snapshots: SnapshotStore,
    pub(crate) held_volumes: HeldVolumes,
    profiles: Profiles,
    written_paths: Mutex<written_paths::WrittenPaths>,
    containers: Mutex<Containers>,
    /// Containers whose configuration cannot be read. They are left untouched.
    unreadable: Vec<Unreadable>,
    /// Open connections by the file name of the shim's socket.
    links: Mutex<BTreeMap<String, Arc<ShimLink>>>,
    /// Held while a shim is started, so that each group gets exactly one.
    spawning: Mutex<()>,
    /// Held while the tmpfs of secrets is mounted, unmounted, or gets a container's directory.
    injecting: Mutex<()>,
    /// Held while a control group is removed. The kernel removes one at a time, and lets the other threads spin.
    removing_group: Mutex<()>,
    events: event::EventHub,
    /// Queue of the thread that deletes discarded directories.
    to_delete: SyncSender<PathBuf>,
}

/// A value without a `Debug` implementation.
pub(crate) struct DebugLess<T>(pub(crate) T);

impl<T> std::fmt::Debug for DebugLess<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("…")
    }
}

#[derive(Debug, Default)]
struct Containers {
    by_id: BTreeMap<ContainerId, Arc<Container>>,
    names: BTreeMap<String, ContainerId>,
    shims: shim_choice::ShimLoads,
    /// What keeps the images and volumes of each container. Taken before this is locked: it may wait for a removal.
    holds: BTreeMap<ContainerId, crate::holds::Hold>,
    /// Containers by the first id of their own user namespace.
    ids: BTreeMap<u32, ContainerId>,
}

/// A container in memory.
#[derive(Debug)]
pub(crate) struct Container {
    id: ContainerId,
    pub(crate) directory: PathBuf,
    config: Mutex<Arc<ContainerConfig>>,
    state: Mutex<State>,
    changed: Condvar,
    /// Read-locked while an exec is started, write-locked while the container is frozen: a process that is frozen before its execve would
    /// block the shim.
    pub(crate) freezing: RwLock<()>,
    /// Read-locked while files are copied into it, write-locked by the pause of a snapshot.
    pub(crate) copying: RwLock<()>,
    /// See [`Engine::pauses`].
    pub(crate) pauses: AtomicU64,
    /// Serializes starts and removals. Taken before every other lock.
    pub(crate) operation: Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    public: ContainerState,
    /// The shim that runs it.
    link: Option<Arc<ShimLink>>,
    /// Initial rows and columns of its terminal.
    terminal_size: Option<(u16, u16)>,
    /// The last exit that its shim reported. The report may arrive before the reply to the start has been processed.
    reported_exit: Option<ExitRecord>,
    /// Number of exits, and the state after the last one: a waiter sees an exit even if the next run has begun.
    exit_count: u64,
    last_exit: Option<ContainerState>,
    /// How long the parts of the last start took.
    start_times: Option<StartTimes>,
}

impl State {
    /// Records the exit of a run.
    fn record_exit(&mut self, exit: &ExitRecord) {
        self.public.exit(exit);
        self.link = None;
        self.exit_count += 1;
        self.last_exit = Some(self.public.clone());
    }
}

/// How long the parts of a start took, in ns.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StartTimes {
    /// Reading the image, filling volumes, generating files, compiling the plan.
    pub prepare: u64,
    /// Finding or starting the shim, the request, and its reply.
    pub ask: u64,
    /// The parts measured by the shim.
    pub shim: protocol::StartTimes,
}

impl Container {
    fn new(directory: PathBuf, config: ContainerConfig) -> Self {
        Self {
            id: config.id.clone(),
            directory,
            config: Mutex::new(Arc::new(config)),
            state: Mutex::default(),
            changed: Condvar::new(),
            freezing: RwLock::new(()),
            copying: RwLock::new(()),
            pauses: AtomicU64::new(0),
            operation: Mutex::new(()),
        }
    }

    pub(crate) fn config(&self) -> Arc<ContainerConfig> {
        Arc::clone(&self.config.lock())
    }

    pub(crate) fn name(&self) -> String {
        self.config.lock().name.clone()
    }

    pub(crate) fn state(&self) -> ContainerState {
        self.state.lock().public.clone()
    }

    /// The shim that runs it, if it is alive.
    fn running_link(&self, wanted: &'static str) -> Result<Arc<ShimLink>, EngineError> {
        let state = self.state.lock();
        match &state.link {
            Some(link) if state.public.phase.is_alive() => Ok(Arc::clone(link)),
            _ => Err(EngineError::Phase { name: self.name(), phase: state.public.phase, wanted }),
        }
    }
}

impl Engine {
    /// Opens a data directory, loads its containers and takes over the running ones.
    ///
    /// # Errors
    /// [`EngineError::DataDir`] when another engine has the directory, or it is not one of ours; failures to read it.
    pub fn open(config: EngineConfig) -> Result<Self, EngineError> {
        adopt::open(config).map(|inner| Self { inner })
    }

    /// The images of this host.
    pub fn images(&self) -> &ImageStore {
        &self.inner.images.0
    }

    /// The volumes of this host. Remove them through [`Engine::remove_volume`].
    pub fn volumes(&self) -> &VolumeStore {
        &self.inner.volumes
    }

    /// Its configuration.
    pub fn config(&self) -> &EngineConfig {
        &self.inner.config
    }

    /// The control groups that containers get.
    pub fn layout(&self) -> &Layout {
        &self.inner.layout
    }

    /// Its storage.
    pub fn storage(&self) -> &Storage {
        &self.inner.storage
    }

    /// Why overlayfs does not work in the data directory, if it was tried. With overlay storage no container can then be created.
    pub fn overlay_obstacle(&self) -> Option<&str> {
        self.inner.data.overlay_obstacle.as_deref()
    }

    /// The devices that the host's device files currently describe.
    pub fn cdi_devices(&self) -> Registry {
        Registry::read(&self.inner.config.cdi_folders)
    }

    /// All containers, by id.
    pub fn list(&self) -> Vec<ContainerInfo> {
        let containers: Vec<_> = self.inner.containers.lock().by_id.values().cloned().collect();
        containers.iter().map(|c| ContainerInfo { config: c.config(), state: c.state() }).collect()
    }

    /// Containers whose configuration could not be read when the engine was opened. They keep their files, names and running processes.
    pub fn unreadable(&self) -> &[Unreadable] {
        &self.inner.unreadable
    }

    /// Finds a container by id, by name, or by a unique id prefix.
    ///
    /// # Errors
    /// `NotFound`; `Conflict` when several ids begin so.
    pub fn find(&self, reference: &str) -> Result<ContainerId, EngineError> {
        let containers = self.inner.containers.lock();
        if let Some(id) = containers.names.get(reference) {
            return Ok(id.clone());
        }
        let mut matching = containers.by_id.keys().filter(|id| !reference.is_empty() && id.0.starts_with(reference));
        match (matching.next(), matching.next()) {
            (Some(id), None) => Ok(id.clone()),
            (Some(_), Some(_)) => Err(EngineError::Conflict(format!("ambiguous container id prefix {reference:?}"))),
            (None, _) => Err(EngineError::NotFound { kind: "container", name: reference.to_owned() }),
        }
    }

    /// One container.
    ///
    /// # Errors
    /// `NotFound`.
    pub fn inspect(&self, id: &ContainerId) -> Result<ContainerInfo, EngineError> {
        let container = self.inner.container(id)?;
        Ok(ContainerInfo { config: container.config(), state: container.state() })
    }

    /// How long the parts of a container's last start took; `None` if this engine did not start it.
    ///
    /// # Errors
    /// `NotFound`.
    pub fn start_times(&self, id: &ContainerId) -> Result<Option<StartTimes>, EngineError> {
        Ok(self.inner.container(id)?.state.lock().start_times)
    }

    /// Subscribes to events from now on.
    pub fn events(&self) -> EventReceiver {
        self.inner.events.subscribe()
    }

    /// A container's log. A followed log ends with the container's run or its removal.
    ///
    /// # Errors
    /// `NotFound`, or when the log cannot be read.
    pub fn logs(&self, id: &ContainerId, query: LogQuery) -> Result<LogReader, EngineError> {
        let container = self.inner.container(id)?;
        let directory = container.directory.clone();
        let ended = move || matches!(container.state().phase, Phase::Exited | Phase::Removing);
        Ok(LogReader::open(&directory, query, ended)?)
    }

    /// The directory of a container's log files, for callers that read them directly.
    ///
    /// # Errors
    /// `NotFound`.
    pub fn log_directory(&self, id: &ContainerId) -> Result<PathBuf, EngineError> {
        Ok(self.inner.container(id)?.directory.clone())
    }
}

impl Inner {
    pub(crate) fn container(&self, id: &ContainerId) -> Result<Arc<Container>, EngineError> {
        let found = self.containers.lock().by_id.get(id).cloned();
        found.ok_or_else(|| match self.unreadable.iter().find(|container| container.id == *id) {
            Some(container) => EngineError::Conflict(container.to_string()),
            None => EngineError::NotFound { kind: "container", name: id.to_string() },
        })
    }

    pub(crate) fn all(&self) -> Vec<Arc<Container>> {
        self.containers.lock().by_id.values().cloned().collect()
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        for link in self.links.lock().values() {
            link.disconnect();
        }
    }
}
