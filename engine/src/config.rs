//! The configuration of one container, complete. It knows no service, stack file or network plan; the agent lowers a task to these types.
//! It is stored as JSON in the container's directory and read back after a restart of the agent, so fields are only ever added, with a
//! default.

pub(crate) mod capability;
pub(crate) mod device_rule;
pub(crate) mod environment;
pub(crate) mod hook;
pub(crate) mod ids;
pub(crate) mod name;

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use orch_holder::Holder;
use serde::{Deserialize, Serialize};

pub use crate::config::ids::IdRange;
pub use crate::lease::ContainerLease;

/// A container's identity: 64 lower-case hex digits, as users of Docker expect. Random, never reused.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ContainerId(pub String);

impl ContainerId {
    /// The first twelve digits: what listings show and what the default hostname is.
    pub fn short(&self) -> &str {
        self.0.get(..12).unwrap_or(&self.0)
    }
}

impl std::fmt::Display for ContainerId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

/// One container, complete: the defaults of the image are already merged in.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ContainerConfig {
    /// Identity; also the directory name.
    pub id: ContainerId,
    /// Name for people, unique on this host; `[a-zA-Z0-9][a-zA-Z0-9_.-]*`.
    pub name: String,
    /// The group whose shim runs it: the stack's name, or the engine's own group for containers that belong to no stack.
    pub group: String,
    /// The number of its shim in a large group. The engine chooses it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shim: Option<NonZeroUsize>,
    /// The image reference as the user wrote it, for display.
    pub image: String,
    /// The image's id (`sha256:…` of its config), which decides the layers.
    pub image_id: String,
    /// The lower directories, lowest first, instead of an image's: for a step of a build.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layers: Option<Vec<PathBuf>>,
    /// The command and its user.
    pub process: ProcessConfig,
    /// Host name inside; empty means the short id.
    pub hostname: String,
    /// NIS domain name; empty means none.
    #[serde(default)]
    pub domainname: String,
    /// Its namespaces.
    pub namespaces: Namespaces,
    /// Its user namespace.
    #[serde(default)]
    pub user_namespace: UserNamespace,
    /// Without root, its processes act as the user who runs orch, whichever user they are inside.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_id: bool,
    /// Mounts beyond the runtime's defaults, in any order; the runtime sorts them by depth.
    #[serde(default)]
    pub mounts: Vec<Mount>,
    /// Volumes among them that it asks for by name although that looks like a generated one. They are not removed with it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub borrowed_volumes: Vec<String>,
    /// Secrets and configs: files on a tmpfs, bind-mounted read-only.
    #[serde(default)]
    pub files: Vec<InjectedFile>,
    /// Content of /etc/hosts, /etc/resolv.conf. `None`: the runtime writes a minimal one (hosts), or none (resolv.conf).
    #[serde(default)]
    pub etc_hosts: Option<String>,
    /// See `etc_hosts`.
    #[serde(default)]
    pub etc_resolv_conf: Option<String>,
    /// The container whose network it joined: both share one /etc/hosts, also when one of them writes to it. `etc_hosts` applies when
    /// that container has been removed.
    #[serde(default)]
    pub hosts_of: Option<ContainerId>,
    /// As `hosts_of`, for /etc/resolv.conf.
    #[serde(default)]
    pub resolv_conf_of: Option<ContainerId>,
    /// Limits, lowered to cgroup v1 or v2 files.
    #[serde(default)]
    pub resources: Resources,
    /// Device nodes to add.
    #[serde(default)]
    pub devices: Vec<Device>,
    /// Devices by their names in the host's device files: `vendor.com/class=device`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cdi_devices: Vec<String>,
    /// Raw device cgroup rules, `c 1:3 rwm`.
    #[serde(default)]
    pub device_cgroup_rules: Vec<String>,
    /// Namespaced kernel parameters.
    #[serde(default)]
    pub sysctls: BTreeMap<String, String>,
    /// All capabilities, all devices, no default seccomp profile, no masked paths.
    #[serde(default)]
    pub privileged: bool,
    /// `security_opt: systempaths=unconfined` clears the masked and read-only paths.
    #[serde(default)]
    pub systempaths_unconfined: bool,
    /// Paths that are hidden; `None`: the runtime's list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub masked_paths: Option<Vec<String>>,
    /// Paths that are read-only; `None`: the runtime's list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_only_paths: Option<Vec<String>>,
    /// The container may write to its own control group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub writable_cgroups: bool,
    /// Targets of read-only binds below which the host's mounts stay writable.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub writable_below: Vec<String>,
    /// AppArmor confinement.
    #[serde(default = "AppArmor::of_older_versions")]
    pub apparmor: AppArmor,
    /// Root file system mounted read-only.
    #[serde(default)]
    pub read_only: bool,
    /// Size of /dev/shm in bytes; 0 means 64 MiB.
    #[serde(default)]
    pub shm_size: u64,
    /// Run a reaper as PID 1 in front of the process.
    #[serde(default)]
    pub init: bool,
    /// Signal that asks it to stop, by number. SIGTERM (15) unless image or user say otherwise.
    pub stop_signal: i32,
    /// Seconds between that signal and SIGKILL. Negative: wait indefinitely.
    pub stop_timeout: i64,
    /// Log settings.
    #[serde(default)]
    pub logging: Logging,
    /// Labels, by which the caller finds its containers.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// OCI annotations, kept and shown.
    #[serde(default)]
    pub annotations: BTreeMap<String, String>,
    /// Remove the container once it has exited.
    #[serde(default)]
    pub auto_remove: bool,
    /// Removed on exit (`run --rm`, carried out by the caller): neither its configuration, its own layer nor its exit record need survive
    /// a power cut.
    #[serde(default)]
    pub ephemeral: bool,
    /// The container that it stands in for. Users set labels, so this is not one: a stand-in is removed without a request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stand_in_for: Option<ContainerId>,
    /// It is killed when the host's lease has run out for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<ContainerLease>,
    /// Opaque to the engine: caller data that must survive a restart (restart policy, network request, health check).
    #[serde(default)]
    pub caller: serde_json::Value,
}

impl ContainerConfig {
    /// The files and folders of the host that it can write to. The step of a build, which has `layers`, mounts only orch's own.
    pub fn writable_binds(&self) -> impl Iterator<Item = &Path> {
        self.mounts.iter().filter(|_| self.layers.is_none()).filter_map(Mount::writable_bind)
    }

    /// Whether it may be able to make a mount namespace of its own. The default filter allows that only with `SYS_ADMIN`.
    pub(crate) fn may_mount(&self) -> bool {
        let is_admin = |name: &String| matches!(name.to_uppercase().trim_start_matches("CAP_"), "SYS_ADMIN" | "ALL");
        self.privileged || self.process.seccomp != Seccomp::Default || self.process.cap_add.iter().any(is_admin)
    }

    /// A container that only runs a command: no image, no network, private namespaces, no limits.
    #[must_use]
    pub fn new(id: ContainerId, name: impl Into<String>, args: &[&str]) -> Self {
        Self {
            id,
            name: name.into(),
            group: String::new(),
            shim: None,
            image: String::new(),
            image_id: String::new(),
            layers: None,
            process: ProcessConfig { args: args.iter().map(|&word| word.to_owned()).collect(), ..Default::default() },
            hostname: String::new(),
            domainname: String::new(),
            namespaces: Namespaces {
                network: NetworkNs::None,
                pid: Share::Private,
                ipc: Share::Private,
                uts: Share::Private,
                cgroup: Share::Private,
            },
            user_namespace: UserNamespace::Host,
            keeps_id: false,
            mounts: Vec::new(),
            borrowed_volumes: Vec::new(),
            files: Vec::new(),
            etc_hosts: None,
            etc_resolv_conf: None,
            hosts_of: None,
            resolv_conf_of: None,
            resources: Resources::default(),
            devices: Vec::new(),
            cdi_devices: Vec::new(),
            device_cgroup_rules: Vec::new(),
            sysctls: BTreeMap::new(),
            privileged: false,
            systempaths_unconfined: false,
            masked_paths: None,
            read_only_paths: None,
            writable_cgroups: false,
            writable_below: Vec::new(),
            apparmor: AppArmor::Default,
            read_only: false,
            shm_size: 0,
            init: false,
            stop_signal: 15,
            stop_timeout: 10,
            logging: Logging::default(),
            labels: BTreeMap::new(),
            annotations: BTreeMap::new(),
            auto_remove: false,
            ephemeral: false,
            stand_in_for: None,
            lease: None,
            caller: serde_json::Value::Null,
        }
    }

    /// The container as a holder of its images and volumes.
    #[must_use]
    pub fn holder(&self) -> Holder {
        let name = self.name.clone();
        if self.stand_in_for.is_some() { Holder::DebugShell(name) } else { Holder::Container(name) }
    }

    /// Whether its records must survive a power cut.
    #[must_use]
    pub fn is_durable(&self) -> bool {
        !self.auto_remove && !self.ephemeral
    }
}

/// The command, its working directory and its user.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ProcessConfig {
    /// argv; the first is looked up in the container's PATH when it has no slash.
    pub args: Vec<String>,
    /// `KEY=value`, already merged, last wins.
    pub env: Vec<String>,
    /// Working directory inside; created when missing. Empty means `/`.
    #[serde(default)]
    pub cwd: String,
    /// `user[:group]`, names or numbers, resolved inside the image. Empty means root.
    #[serde(default)]
    pub user: String,
    /// Supplementary groups, names or numbers.
    #[serde(default)]
    pub group_add: Vec<String>,
    /// Give it a terminal.
    #[serde(default)]
    pub tty: bool,
    /// Keep stdin open.
    #[serde(default)]
    pub stdin_open: bool,
    /// Close stdin when the first attached client disconnects (`run -i`).
    #[serde(default)]
    pub stdin_once: bool,
    /// Capabilities added to and dropped from the default fourteen; names with or without `CAP_`, or `ALL`.
    #[serde(default)]
    pub cap_add: Vec<String>,
    /// See `cap_add`.
    #[serde(default)]
    pub cap_drop: Vec<String>,
    /// Set no_new_privs.
    #[serde(default)]
    pub no_new_privileges: bool,
    /// System-call filter.
    #[serde(default)]
    pub seccomp: Seccomp,
    /// Resource limits by their short name (`nofile`): soft, hard; −1 is unlimited.
    #[serde(default)]
    pub ulimits: BTreeMap<String, (i64, i64)>,
    /// −1000..1000.
    #[serde(default)]
    pub oom_score_adj: i32,
}

/// System-call filter of a process.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Seccomp {
    /// The default profile.
    #[default]
    Default,
    /// No filter.
    Unconfined,
    /// A profile in Docker's JSON schema, its text.
    Profile(String),
}

/// AppArmor profile of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AppArmor {
    /// The default profile where the host has AppArmor; none for privileged containers.
    #[default]
    Default,
    /// None.
    Unconfined,
    /// A profile that is loaded in the kernel under this name.
    Profile(String),
}

impl AppArmor {
    /// Containers created before there was a default profile continue without one.
    fn of_older_versions() -> Self {
        Self::Unconfined
    }
}

/// Which namespaces a container shares.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Namespaces {
    /// Network.
    pub network: NetworkNs,
    /// Processes.
    pub pid: Share,
    /// System V IPC and POSIX queues, with /dev/shm.
    pub ipc: Share,
    /// Host name.
    pub uts: Share,
    /// Control groups' view.
    pub cgroup: Share,
}

/// Where a container's network comes from.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NetworkNs {
    /// A new one with only `lo`.
    None,
    /// The host's.
    Host,
    /// A namespace that netd made: a path to open (`/run/…/netns/…`).
    Path(PathBuf),
}

/// How one namespace is shared.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Share {
    /// Its own.
    #[default]
    Private,
    /// The host's.
    Host,
    /// That of another container of this engine, which must be running.
    Container(ContainerId),
    /// IPC only: no /dev/shm, no queues.
    None,
}

/// The user namespace of a container.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UserNamespace {
    /// The host's: root in the container is root on the host, confined by capabilities, filter, masked paths and device rules.
    #[default]
    Host,
    /// Its own, with ids that the engine allocates at creation and no other container has.
    Auto,
    /// Its own, with these ids: what the engine turns `Auto` into.
    Own(IdRange),
}

impl UserNamespace {
    /// The allocated ids.
    #[must_use]
    pub fn ids(self) -> Option<IdRange> {
        if let Self::Own(ids) = self { Some(ids) } else { None }
    }
}

/// A mount beyond the defaults.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Mount {
    /// Absolute path inside.
    pub target: String,
    /// What is mounted.
    pub kind: MountKind,
    /// Read-only, recursively for binds.
    #[serde(default)]
    pub read_only: bool,
}

impl Mount {
    /// The source, if the container can write to a file or folder of the host by this mount.
    fn writable_bind(&self) -> Option<&Path> {
        match &self.kind {
            MountKind::Bind { source, .. } if !self.read_only && !is_kernel_path(source) => Some(source),
            _ => None,
        }
    }
}

/// Such a path has no data, and what it leads to may depend on the process that looks, as with `/proc/self` and `/dev/stdout`.
pub(crate) fn is_kernel_path(path: &Path) -> bool {
    ["/proc", "/sys", "/dev"].iter().any(|folder| path.starts_with(folder))
}

/// What is mounted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MountKind {
    /// A path of the host.
    Bind {
        /// Host path.
        source: PathBuf,
        /// Make the directory when it is missing.
        create_host_path: bool,
        /// `rprivate` (default), `private`, `rshared`, `shared`, `rslave`, `slave`.
        #[serde(default)]
        propagation: String,
        /// Take the mounts below the source along.
        #[serde(default = "yes")]
        recursive: bool,
    },
    /// A named or anonymous volume of this engine; copied up from the image when empty.
    Volume {
        /// The volume's name.
        name: String,
        /// Do not copy the image's content into an empty volume.
        #[serde(default)]
        nocopy: bool,
        /// A path below the volume's root.
        #[serde(default)]
        subpath: String,
    },
    /// The files of an image, read-only.
    Image {
        /// The image's id.
        image_id: String,
        /// A path below the image's root.
        #[serde(default)]
        subpath: String,
    },
    /// The merged files of these directories, lowest first, read-only: for a step of a build.
    Layers {
        /// The directories.
        lower: Vec<PathBuf>,
        /// A path in them.
        subpath: String,
    },
    /// A tmpfs; options as of mount(8): `size=…,mode=…,uid=…,gid=…,exec`.
    Tmpfs {
        /// Comma-separated options.
        options: String,
    },
}

fn yes() -> bool {
    true
}

/// A secret or config: content held by the caller, visible in the container as a file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct InjectedFile {
    /// Absolute path inside.
    pub target: String,
    /// The bytes. The engine never writes them to disk: they live on a tmpfs; the stored config keeps only `digest`.
    #[serde(skip)]
    pub content: Vec<u8>,
    /// sha256 of the content in hex, to detect changes.
    pub digest: String,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Permission bits.
    pub mode: u32,
    /// Only the container may read a secret; configs are shown in `inspect`.
    pub secret: bool,
    /// Owned by the user and group that the container runs as; `uid` and `gid` are ignored.
    #[serde(default)]
    pub of_user: bool,
}

/// A device node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Device {
    /// Path on the host.
    pub source: String,
    /// Path inside.
    pub target: String,
    /// Some of `rwm`.
    pub permissions: String,
}

/// Limits. `None` means the kernel's default.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Resources {
    /// CPU time in billionths of a CPU.
    pub nano_cpus: Option<u64>,
    /// CFS period in µs.
    pub cpu_period: Option<u64>,
    /// CFS quota in µs, −1 unlimited.
    pub cpu_quota: Option<i64>,
    /// Relative weight in Docker's shares, 2..262144.
    pub cpu_shares: Option<u64>,
    /// `0-3,5`.
    pub cpuset: Option<String>,
    /// Memory nodes, in the same notation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpuset_mems: Option<String>,
    /// Bytes.
    pub memory: Option<u64>,
    /// Memory plus swap in bytes, −1 unlimited. `None` with a memory limit: twice the memory.
    pub memory_swap: Option<i64>,
    /// Bytes protected (v2 memory.low) or the soft limit (v1).
    pub memory_reservation: Option<u64>,
    /// 0..100, v1 only.
    pub memory_swappiness: Option<u64>,
    /// v1 only.
    pub oom_kill_disable: bool,
    /// Processes; −1 unlimited.
    pub pids: Option<i64>,
    /// Relative block weight 10..1000.
    pub blkio_weight: Option<u16>,
    /// Raw (device path, rate) limits, bytes or operations a second.
    pub blkio: Vec<BlkioLimit>,
    /// Parent group below the engine's own root; cleaned, never above it.
    pub cgroup_parent: Option<String>,
}

/// One block device's throttle.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BlkioLimit {
    /// Path of a block device.
    pub path: String,
    /// Which counter: `read_bps`, `write_bps`, `read_iops`, `write_iops`, `weight`.
    pub kind: String,
    /// The rate or weight.
    pub value: u64,
}

/// The log of a container.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Logging {
    /// Bytes after which a file is rotated; 0 = never.
    pub max_size: u64,
    /// Files kept, at least 1.
    pub max_file: u32,
    /// Keep nothing.
    pub none: bool,
    /// Write lines that arrive together as one entry, with one time: for readers that want only the text, and programs that print millions
    /// of short lines.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joined: bool,
}

impl Default for Logging {
    /// 10 MiB × 3: a log never fills the disk by default (Docker's does).
    fn default() -> Self {
        Self { max_size: 10 << 20, max_file: 3, none: false, joined: false }
    }
}
