//! The complete steps of a build, in order. A builder needs no knowledge of the Dockerfile language for them.

use std::collections::BTreeMap;

use orch_oci::{ImageConfig, Platform};

/// The stages that a target needs, each after those it uses. The last one is the target.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Plan {
    /// The stages.
    pub stages: Vec<Stage>,
    /// `SOURCE_DATE_EPOCH`: the time of creation of the image, in seconds since 1970.
    pub created: Option<i64>,
}

/// One stage.
#[derive(Debug, Clone, PartialEq)]
pub struct Stage {
    /// Its name, or its number in the Dockerfile.
    pub name: String,
    /// Its `FROM` instruction.
    pub lines: Lines,
    /// Its initial files.
    pub base: Source,
    /// The platform of its image.
    pub platform: Platform,
    /// Its steps in order.
    pub steps: Vec<Step>,
    /// The configuration of its image.
    pub config: ImageConfig,
    /// From `MAINTAINER`, or the base's.
    pub author: String,
}

/// Lines of the Dockerfile, counted from 1, both inclusive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lines {
    /// The first line.
    pub first: u32,
    /// The last line.
    pub last: u32,
}

/// A source of files.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// No files.
    Scratch,
    /// Another stage, by its index in [`Plan::stages`].
    Stage(usize),
    /// An image.
    Image(ImageRequest),
    /// The build context.
    Context,
    /// A named context (`--build-context`) that is no image: a folder, an archive, a repository.
    Named(String),
}

/// An image that a build needs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ImageRequest {
    /// Its name, as after `FROM`.
    pub reference: String,
    /// The wanted platform.
    pub platform: Platform,
}

/// One instruction.
#[derive(Debug, Clone, PartialEq)]
pub struct Step {
    /// Its lines in the Dockerfile. An `ONBUILD` instruction of the base has the lines of `FROM`.
    pub lines: Lines,
    /// The instruction on one line, for progress and errors: `COPY . /app`.
    pub text: String,
    /// The entry `created_by` of the image's history, without secrets; `None` for instructions that leave none (`ARG` does leave one).
    pub created_by: Option<String>,
    /// The change to the files; `None` when only the configuration changes.
    pub action: Option<Action>,
}

/// A step's change to the files of its stage. Each action makes one layer.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// `RUN`.
    Run(Run),
    /// `COPY` and `ADD`.
    Copy(Copy),
    /// `WORKDIR`: creates a missing folder and its parents.
    CreateFolder {
        /// Absolute path.
        path: String,
        /// The owner of what is created, as in `USER`; empty for root.
        user: String,
    },
}

/// A command to run in the stage.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Run {
    /// The whole command, with the shell of the shell form.
    pub args: Vec<String>,
    /// All variables: those of the image, of the stage's arguments, and the default `PATH`.
    pub env: BTreeMap<String, String>,
    /// Proxy settings given as build arguments: variables of the command, but no part of its identity.
    pub proxies: BTreeMap<String, String>,
    /// Absolute path.
    pub working_dir: String,
    /// As in `USER`; empty for root.
    pub user: String,
    /// Its network.
    pub network: Network,
    /// `--security=insecure`: all capabilities and devices.
    pub privileged: bool,
    /// Mounts in the order of the instruction.
    pub mounts: Vec<Mount>,
    /// Here-documents that are run as programs: each is a file in the container, mode 0755, for this step only. By absolute path.
    pub scripts: BTreeMap<String, String>,
}

/// The network of a command.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Network {
    /// The one chosen for the build.
    #[default]
    Default,
    /// Only `lo`.
    None,
    /// The host's.
    Host,
}

/// A mount of one command.
#[derive(Debug, Clone, PartialEq)]
pub struct Mount {
    /// Absolute path.
    pub target: String,
    /// The source and its options.
    pub kind: MountKind,
}

/// The source of a mount.
#[derive(Debug, Clone, PartialEq)]
pub enum MountKind {
    /// Files of the context, a stage or an image.
    Bind {
        /// The source of the files.
        from: Source,
        /// A path in them, relative to their root; `.` is the root.
        path: String,
        /// The command may write; what it writes is discarded.
        writable: bool,
    },
    /// A folder that later builds see again.
    Cache {
        /// Its name.
        id: String,
        /// The rule for concurrent use.
        sharing: Sharing,
        /// The source of its initial files, and the path in it.
        from: Option<(Source, String)>,
        /// Mode and owner of a new folder.
        permissions: Permissions,
        /// The command may not write.
        read_only: bool,
    },
    /// Memory.
    Tmpfs {
        /// Limit in bytes.
        size: Option<u64>,
    },
    /// A secret of the build as a file, unless `env` alone was asked for (then [`Mount::target`] is empty).
    Secret {
        /// Its name.
        id: String,
        /// Whether the step fails without it.
        required: bool,
        /// Mode and owner of the file.
        permissions: Permissions,
        /// The variable that contains it.
        env: Option<String>,
    },
    /// A socket of an SSH agent; `SSH_AUTH_SOCK` is its path.
    Ssh {
        /// Its name.
        id: String,
        /// Whether the step fails without it.
        required: bool,
        /// Mode and owner of the socket.
        permissions: Permissions,
    },
}

/// The rule for concurrent use of a cache mount.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Sharing {
    /// Any number of steps.
    #[default]
    Shared,
    /// One step; another one gets a folder of its own.
    Private,
    /// One step; another one waits.
    Locked,
}

/// Mode and owner of what a mount creates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Permissions {
    /// Permission bits.
    pub mode: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
}

/// Files to put into the stage.
#[derive(Debug, Clone, PartialEq)]
pub struct Copy {
    /// The source in which [`CopySource::Path`] is resolved.
    pub from: Source,
    /// The files to copy.
    pub sources: Vec<CopySource>,
    /// Absolute path; it ends with `/` if the instruction's does, or names a folder in another way (`.`).
    pub destination: String,
    /// `--chown` as written: names or numbers, `user[:group]`. `None`: root.
    pub owner: Option<String>,
    /// `--chmod`.
    pub mode: Option<Mode>,
    /// `--link`: the layer does not depend on those below.
    pub link: bool,
    /// `--parents`: the destination gets the whole paths of the sources.
    pub parents: bool,
    /// `--exclude`: patterns as in an ignore file.
    pub exclude: Vec<String>,
    /// Whether archives are unpacked: those of the context by default for `ADD`, downloaded ones only if asked for.
    pub unpack: Unpack,
}

/// Whether `ADD` unpacks archives.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Unpack {
    /// `COPY`, `ADD --unpack=false`.
    #[default]
    Never,
    /// `ADD`: local archives.
    Local,
    /// `ADD --unpack=true`: also downloaded ones.
    Always,
}

/// One source of a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CopySource {
    /// A path or pattern, relative to the root of [`Copy::from`]; `.` is the root. With [`Copy::parents`], the paths that are kept begin
    /// after `/./`, if it has that.
    Path(String),
    /// A here-document.
    Inline {
        /// The file's name.
        name: String,
        /// Its content.
        content: String,
    },
    /// A file to download.
    Url {
        /// Its address.
        url: String,
        /// `sha256:…`.
        checksum: Option<String>,
    },
    /// A git repository.
    Git {
        /// Its address, with `#reference:folder`.
        url: String,
        /// The expected commit.
        checksum: Option<String>,
        /// Keep `.git`.
        keep_git_dir: bool,
        /// The other options of its address.
        options: GitOptions,
    },
}

/// Options in the query of a git address.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GitOptions {
    /// `submodules=false`.
    pub skips_submodules: bool,
    /// `mtime=commit`: files get the time of the commit.
    pub has_commit_times: bool,
    /// `fetch-by-commit`: the checksum is fetched, wherever the reference points now.
    pub fetches_by_commit: bool,
}

impl CopySource {
    /// Whether it must be downloaded.
    #[must_use]
    pub fn is_remote(&self) -> bool {
        matches!(self, Self::Url { .. } | Self::Git { .. })
    }
}

/// Permission bits to set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mode {
    /// All bits.
    Octal(u32),
    /// Changes such as `u=rwX,go=rX`.
    Symbolic(String),
}
