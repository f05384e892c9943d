//! clap definitions of the command line, nothing else. [`crate::settings`] and the commands interpret the values.

mod backup;
mod build;
mod cluster;
mod container_change;
mod docker;
mod egress;
mod image_build;
mod ingress;
mod job;
mod listing;
mod objects;
mod options;
mod registry;
mod release;
mod run;
mod servers;
mod service;
mod session;
mod snapshot;
mod status;
mod ui;

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};

pub use backup::{ClusterBackup, ClusterRestore};
pub use build::{Build, Building, Watch};
pub use cluster::{
    CaCommand, ClientCommand, ClusterCa, ClusterCommand, ClusterInit, ClusterJoin, ClusterRecover, ClusterToken,
};
pub use container_change::{Commit, ContainerCommit, ContainerExport, ContainerUpdate, Export};
pub use docker::{Docker, DockerCommand, DockerImages, DockerList, DockerPrune, DockerPs, DockerStop};
pub use egress::EgressCommand;
pub use image_build::ImageBuild;
pub use ingress::{IngressCommand, IngressUpdate};
pub use job::{JobCommand, JobRun};
pub use listing::{CONTAINER_STATES, Config, Events, Graph, Images, Logs, Ls, Port, Ps, Stats};
pub use objects::{
    ContainerCommand, ContainerExec, ContainerLogs, ContainerLs, ContainerRm, ContainerStop, ContextCommand,
    ImageCommand, NetworkCommand, ObjectCommand, SystemCommand, VolumeCommand,
};
use options::PULL_POLICIES;
pub use options::{
    AttachOptions, ExecOptions, InspectFormat, ListFormat, LogSelection, ProcessOptions, ServiceWait, Status,
};
pub use registry::{
    ImagePull, ImagePush, ImageSearch, Lock, Login, Logout, Outdated, StackPull, StackPush, TrustCommand,
};
pub use release::{ReleaseCommand, Rollback};
pub use run::{ContainerRun, name_and_command};
pub use servers::{ClusterUpgrade, NodeAdd, ReleaseSource, RoleArg};
pub use service::{AvailabilityArg, NodeCommand, NodeUpdateArgs, ServiceCommand, ServiceUpdateArgs, TaskCommand};
pub use session::{Attach, DebugShell, Exec, Run};
pub use snapshot::{Ci, RepositoryOptions, Reset, RestoreWait, SnapshotCommand, Undo, UpData, Verify};
pub use status::{NotifyAdd, NotifyCommand, PortForward, Why};
pub use ui::Ui;

/// Run stacks of containers on one host or a cluster
#[derive(Debug, Parser)]
#[command(
    name = "orch",
    version,
    disable_help_subcommand = false,
    infer_long_args = false,
    after_help = "Go back:\n  \
                  rollback          to the former version; the data stays\n  \
                  undo              to the version and data before the last removal, restore or `up --snapshot`\n  \
                  snapshot restore  to the version and data of any snapshot; the present data is saved\n  \
                  reset             to the data of a snapshot, quickly, for tests; the present data is lost\n  \
                  up --from         fill new volumes from a snapshot or backup, as for a copy or a new host\n\n\
                  Find out:\n  \
                  status            what is wrong on this host or cluster\n  \
                  why SERVICE       why one service does not work\n  \
                  explain CODE      what an error in the stack file means\n  \
                  system doctor     whether this host can run containers\n  \
                  report            write states, events and logs to a folder, to read them later\n\n\
                  Run `orch up -d --wait` next to a stack.yaml or compose.yaml; `orch plan` shows the changes.\n\
                  Exit codes: 0 done, 1 failed, 2 usage error or invalid stack file, 10 `plan` found changes,\n\
                  124 timeout, 125/126/127 container not started / command not executable / not found,\n\
                  128+N killed by signal N."
)]
pub struct Cli {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub command: Command,
    /// The words of the command, such as `node drain`.
    #[arg(skip)]
    pub name: String,
}

/// Heading of the options that select the stack.
pub const STACK_OPTIONS: &str = "Stack options";
const COMMON_OPTIONS: &str = "Global options";

/// Options that every command takes.
#[derive(Debug, Args)]
pub struct Global {
    /// Stack file; repeat to merge several; `-` reads standard input
    #[arg(short = 'f', long = "file", value_name = "FILE", help_heading = STACK_OPTIONS)]
    pub files: Vec<String>,
    /// Stack name; default: `name` in the stack file, else the name of its folder
    #[arg(short = 'p', long, value_name = "NAME", help_heading = STACK_OPTIONS)]
    pub project_name: Option<String>,
    /// Act on this copy of the stack; `auto` names it after this folder; default: $ORCH_COPY
    #[arg(long = "copy", id = "stack-copy", global = true, value_name = "NAME", help_heading = STACK_OPTIONS)]
    pub copy: Option<String>,
    /// Base folder of relative paths; default: the folder of the first stack file
    #[arg(long, global = true, value_name = "DIR", help_heading = STACK_OPTIONS)]
    pub project_directory: Option<PathBuf>,
    /// Enable a profile; repeatable, `*` enables all
    #[arg(long = "profile", global = true, value_name = "NAME", help_heading = STACK_OPTIONS)]
    pub profiles: Vec<String>,
    /// File with variables for interpolation, instead of `.env`; repeatable
    #[arg(long = "env-file", global = true, value_name = "FILE", help_heading = STACK_OPTIONS)]
    pub env_files: Vec<String>,
    /// Accepted for Compose compatibility, no effect: each node runs at most 16 operations at once
    #[arg(long, global = true, value_name = "N", allow_negative_numbers = true, help_heading = COMMON_OPTIONS)]
    pub parallel: Option<i32>,
    /// Host to connect to: ssh://[USER@]HOST[:PORT], tcp://HOST[:PORT] or unix://PATH; default: $ORCH_HOST
    #[arg(long, global = true, value_name = "URL", help_heading = COMMON_OPTIONS)]
    pub host: Option<String>,
    /// Context to use; default: $ORCH_CONTEXT, also from `.env`, else that of `orch context use`
    #[arg(long, global = true, value_name = "NAME", help_heading = COMMON_OPTIONS)]
    pub context: Option<String>,
    /// Progress output
    #[arg(
        long,
        global = true,
        value_enum,
        default_value_t = ProgressMode::Auto,
        env = "ORCH_PROGRESS",
        help_heading = COMMON_OPTIONS
    )]
    pub progress: ProgressMode,
    /// Coloured output
    #[arg(long, alias = "ansi", global = true, value_enum, default_value_t = ColorMode::Auto, help_heading = COMMON_OPTIONS)]
    pub color: ColorMode,
    /// Print only names and IDs
    #[arg(short = 'q', long, global = true, help_heading = COMMON_OPTIONS)]
    pub quiet: bool,
    /// Include the networks, volumes, secrets and configs that no service uses
    #[arg(long, global = true, help_heading = STACK_OPTIONS)]
    pub all_resources: bool,
    /// Refuse images without an entry in orch.lock
    #[arg(long, global = true, help_heading = STACK_OPTIONS)]
    pub locked: bool,
    /// Accepted for Compose compatibility, no effect: container names are always joined by `-`
    #[arg(long, global = true, hide = true)]
    pub compatibility: bool,
    /// Print each change that `watch` sees, and each volume in `system df`
    #[arg(long, global = true, help_heading = COMMON_OPTIONS)]
    pub verbose: bool,
    /// Show the changes without applying them; only for commands that change a stack
    #[arg(long, visible_alias = "plan", global = true, help_heading = COMMON_OPTIONS)]
    pub dry_run: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ProgressMode {
    Auto,
    Tty,
    Plain,
    Json,
    Quiet,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ColorMode {
    Auto,
    Always,
    Never,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum Command {
    /// Create and start the stack's containers and show their logs
    Up(Up),
    /// Stop and remove the stack's containers and networks
    Down(Down),
    /// Show what `up` would change, and why; exit code 10 if there are changes
    Plan(Plan),
    /// Validate the stack file and print it merged; or manage external configs
    #[command(alias = "convert")]
    Config(Config),
    /// List the stack's containers
    Ps(Ps),
    /// List the problems of the host or cluster; exit code 1 if there are any
    Status(Status),
    /// Explain what is wrong with a service
    Why(Why),
    /// Show the logs of services
    Logs(Logs),
    /// Run a command in a running container of a service
    Exec(Exec),
    /// Open a shell with tools beside a container, also one without a shell or one that has crashed
    Debug(DebugShell),
    /// Run a one-off container of a service
    Run(Run),
    /// Create containers without starting them
    Create(Create),
    /// Start existing containers
    Start(Start),
    /// Stop containers without removing them
    Stop(Stop),
    /// Restart containers; on a cluster in batches of the service's update parallelism
    Restart(Restart),
    /// Send a signal to containers, SIGKILL by default
    Kill(Kill),
    /// Pause containers
    Pause(Services),
    /// Unpause containers
    Unpause(Services),
    /// Remove stopped containers
    Rm(Rm),
    /// Attach to a service's running container
    Attach(Attach),
    /// Print the host address of a published port
    Port(Port),
    /// Reach a port of a service from this machine, also one that is not published
    PortForward(PortForward),
    /// Show the running processes of the stack's containers
    Top(Services),
    /// Show the resource usage of the stack's containers
    Stats(Stats),
    /// Show where containers connect to
    #[command(subcommand)]
    Egress(EgressCommand),
    /// Stream events of the stack's containers
    Events(Events),
    /// Copy files between a container and the local file system
    Cp(Cp),
    /// Make an image of the container of a service
    Commit(Commit),
    /// Write the files of the container of a service as a tar archive
    Export(Export),
    /// Wait until the containers of services exit
    Wait(Wait),
    /// Set the number of replicas of services
    Scale(Scale),
    /// List stacks
    Ls(Ls),
    /// List the images that the stack's containers use
    Images(Images),
    /// List the volumes that the stack uses
    Volumes(Images),
    /// Build the images of services
    Build(Build),
    /// Update containers when source files change
    Watch(Watch),
    /// Pull the images of services
    Pull(StackPull),
    /// Push the images of services that have a `build` section
    Push(StackPush),
    /// Search a registry for images
    Search(ImageSearch),
    /// List images with a newer version in their registry; without a stack file, checks all local images
    Outdated(Outdated),
    /// Pin the stack's images to their digests in orch.lock
    Lock(Lock),
    /// Print the stack's dependency graph
    Graph(Graph),
    /// Open the web UI: stacks, logs, updates and nodes
    Ui(Ui),
    /// Manage snapshots and backups of the stack's data
    Snapshot {
        #[command(subcommand)]
        command: SnapshotCommand,
    },
    /// Show the releases of the stack: each change of its services, with its result
    Release {
        #[command(subcommand)]
        command: ReleaseCommand,
    },
    /// Return all services to a former release, and keep the data
    Rollback(Rollback),
    /// Bring back removed volumes, return to the last ready release with its data, or take back the last restore
    Undo(Undo),
    /// Put the data back to a snapshot, and wait until the stack is ready. The present data is lost; code and settings stay
    Reset(Reset),
    /// Build and start the stack, run a command on this machine, and remove the stack with its volumes
    Ci(Ci),
    /// Print the addresses and ports of the services as NAME=value lines
    Env,
    /// Write the states, events and logs of the stack to a folder
    Report {
        /// The folder
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    /// Log in to a registry
    Login(Login),
    /// Log out from a registry
    Logout(Logout),
    /// Manage containers
    #[command(subcommand)]
    Container(Box<ContainerCommand>),
    /// Manage images
    #[command(subcommand)]
    Image(ImageCommand),
    /// Manage volumes
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Manage external secrets
    #[command(subcommand)]
    Secret(ObjectCommand),
    /// Manage networks
    #[command(subcommand)]
    Network(NetworkCommand),
    /// Manage the cluster
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Manage cluster nodes
    #[command(subcommand)]
    Node(NodeCommand),
    /// Show routes, certificates and requests, and configure the ingress
    #[command(subcommand)]
    Ingress(IngressCommand),
    /// Manage notifications: messages about problems
    #[command(subcommand)]
    Notify(NotifyCommand),
    /// Manage services
    #[command(subcommand)]
    Service(ServiceCommand),
    /// Run jobs, and show their runs and schedules
    #[command(subcommand)]
    Job(JobCommand),
    /// List and explain tasks
    #[command(subcommand)]
    Task(TaskCommand),
    /// Manage contexts: named hosts that commands connect to
    #[command(subcommand)]
    Context(ContextCommand),
    /// Manage this host
    #[command(subcommand)]
    System(SystemCommand),
    /// Run the agent in the foreground
    Agent(orch_launch::AgentOptions),
    /// Print a shell completion script
    Completion {
        /// Shell
        shell: clap_complete::Shell,
        /// Print the services that complete this command line instead
        #[arg(last = true, hide = true)]
        words: Vec<String>,
    },
    /// Show the manual page of a command; into a pipe, print its roff source
    Man {
        /// Write the pages of all commands to this folder
        #[arg(long, value_name = "DIR", conflicts_with = "words")]
        dir: Option<PathBuf>,
        /// The command, such as `snapshot restore`; default: orch itself
        #[arg(value_name = "COMMAND")]
        words: Vec<String>,
    },
    /// Explain a stack file error code, such as ORCH0107
    Explain {
        /// Error code
        code: String,
    },
    /// Print the version
    Version {
        /// Print only the version number
        #[arg(long)]
        short: bool,
        /// Output format: `json`
        #[arg(short = 'f', long, value_name = "FORMAT")]
        format: Option<String>,
    },
}

#[derive(Debug, Default, Args)]
pub struct UpCommon {
    /// Recreate all containers
    #[arg(long)]
    pub force_recreate: bool,
    /// Keep existing containers even if their configuration changed
    #[arg(long, conflicts_with = "force_recreate")]
    pub no_recreate: bool,
    /// Also recreate the containers of dependencies
    #[arg(long, conflicts_with = "no_recreate")]
    pub always_recreate_deps: bool,
    /// Recreate anonymous volumes empty instead of keeping their data
    #[arg(short = 'V', long)]
    pub renew_anon_volumes: bool,
    /// Do not start or change dependencies of the named services
    #[arg(long)]
    pub no_deps: bool,
    /// Remove containers of services that the file no longer has
    #[arg(long)]
    pub remove_orphans: bool,
    /// Number of replicas of a service, SERVICE=N; repeatable
    #[arg(long, value_name = "SERVICE=N")]
    pub scale: Vec<String>,
    /// Seconds to wait for a container to stop before it is killed
    #[arg(short = 't', long, value_name = "SECONDS", allow_negative_numbers = true)]
    pub timeout: Option<i64>,
    /// When to pull: always, missing, never or build; default: `pull_policy` of the service
    #[arg(long, value_name = "POLICY", value_parser = PULL_POLICIES, hide_possible_values = true)]
    pub pull: Option<String>,
    /// Pull without showing progress
    #[arg(long)]
    pub quiet_pull: bool,
    /// Let a copy, or a second stack from this file, write to the same bind mounts as its original
    #[arg(long)]
    pub share_binds: bool,
    #[command(flatten)]
    pub building: Building,
}

#[derive(Debug, Args)]
pub struct Up {
    #[command(flatten)]
    pub common: UpCommon,
    /// Take the stack over, although it was last applied from another project
    #[arg(short = 'y', long)]
    pub yes: bool,
    #[command(flatten)]
    pub data: UpData,
    /// Run in the background
    #[arg(short = 'd', long)]
    pub detach: bool,
    /// Wait until all services are running and healthy and one-shot jobs have completed; implies -d
    #[arg(long)]
    pub wait: bool,
    /// Timeout of --wait in seconds (exit code 124)
    #[arg(long, value_name = "SECONDS")]
    pub wait_timeout: Option<u64>,
    /// Roll the whole stack back if this release fails or times out; implies --wait
    #[arg(long, conflicts_with = "no_start")]
    pub rollback: bool,
    /// Change nothing if the plan has consequences for data, access, runs or backups
    #[arg(long)]
    pub refuse_consequences: bool,
    /// Give the repository of the scheduled backups the passphrase of the stack file, in place of the deployed one
    #[arg(long, conflicts_with_all = ["from", "rollback"])]
    pub change_passphrase: bool,
    /// Create containers without starting them
    #[arg(long)]
    pub no_start: bool,
    /// Stop all containers when one exits
    #[arg(long, conflicts_with = "detach")]
    pub abort_on_container_exit: bool,
    /// Stop all containers when one exits with an error
    #[arg(long, conflicts_with = "detach")]
    pub abort_on_container_failure: bool,
    /// Return the exit code of this service's container; implies --abort-on-container-exit
    #[arg(long, value_name = "SERVICE", conflicts_with = "detach")]
    pub exit_code_from: Option<String>,
    /// Show only the logs of this service; repeatable
    #[arg(long, value_name = "SERVICE")]
    pub attach: Vec<String>,
    /// Do not show the logs of this service; repeatable
    #[arg(long, value_name = "SERVICE")]
    pub no_attach: Vec<String>,
    /// Also show the logs of dependencies
    #[arg(long)]
    pub attach_dependencies: bool,
    #[command(flatten)]
    pub style: LogStyle,
    /// Update the containers when source files change, as `orch watch` does
    #[arg(short = 'w', long, conflicts_with_all = ["detach", "no_build", "no_start"])]
    pub watch: bool,
    /// Accepted for Compose compatibility, no effect: there is no interactive menu
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub menu: Option<bool>,
    /// Only these services and their dependencies
    pub services: Vec<String>,
}

#[derive(Debug, Default, Args)]
pub struct LogStyle {
    /// Omit the `service-1 |` prefix
    #[arg(long)]
    pub no_log_prefix: bool,
    /// Do not colour the prefixes
    #[arg(long)]
    pub no_color: bool,
    /// Show timestamps
    #[arg(long)]
    pub timestamps: bool,
}

#[derive(Debug, Args)]
pub struct Down {
    /// Also remove the volumes that the services mount, except external ones, and anonymous volumes
    #[arg(short = 'v', long)]
    pub volumes: bool,
    /// With -v: leave nothing of this project in the trash, remove its images STACK-SERVICE, and end the access of its clients
    #[arg(long, requires = "volumes", conflicts_with = "services")]
    pub erase: bool,
    /// Do not ask before deleting volumes through a context
    #[arg(short = 'y', long)]
    pub yes: bool,
    /// Also remove images: `all`, or `local` for those without an `image` name
    #[arg(long, value_name = "WHICH")]
    pub rmi: Option<String>,
    /// Apply -v and --rmi also to services that the file no longer has; `--remove-orphans=false` keeps their containers
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true)]
    pub remove_orphans: Option<bool>,
    /// Seconds to wait for a container to stop before it is killed
    #[arg(short = 't', long, value_name = "SECONDS", allow_negative_numbers = true)]
    pub timeout: Option<i64>,
    /// Only these services
    pub services: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Plan {
    #[command(flatten)]
    pub common: UpCommon,
    /// Output format: `text` or `json`
    #[arg(long, value_name = "FORMAT", default_value = "text", value_parser = ["text", "json"])]
    pub format: String,
    /// Only these services and their dependencies
    pub services: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Create {
    #[command(flatten)]
    pub common: UpCommon,
    /// Take the stack over, although it was last applied from another project
    #[arg(short = 'y', long)]
    pub yes: bool,
    /// Only these services and their dependencies
    pub services: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Services {
    /// Only these services
    pub services: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Start {
    /// Wait until all services are running and healthy
    #[arg(long)]
    pub wait: bool,
    /// Timeout of --wait in seconds (exit code 124)
    #[arg(long, value_name = "SECONDS")]
    pub wait_timeout: Option<u64>,
    /// Only these services
    pub services: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Stop {
    /// Seconds to wait for a container to stop before it is killed
    #[arg(short = 't', long, value_name = "SECONDS", allow_negative_numbers = true)]
    pub timeout: Option<i64>,
    /// Only these services
    pub services: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Restart {
    /// Seconds to wait for a container to stop before it is killed
    #[arg(short = 't', long, value_name = "SECONDS", allow_negative_numbers = true)]
    pub timeout: Option<i64>,
    /// Do not restart services that depend on these
    #[arg(long)]
    pub no_deps: bool,
    /// Wait until all services are running and healthy
    #[arg(long)]
    pub wait: bool,
    /// Timeout of --wait in seconds (exit code 124)
    #[arg(long, value_name = "SECONDS")]
    pub wait_timeout: Option<u64>,
    /// Only these services
    pub services: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Kill {
    /// Signal name or number
    #[arg(short = 's', long, default_value = "SIGKILL")]
    pub signal: String,
    /// Remove containers of services that the file no longer has
    #[arg(long)]
    pub remove_orphans: bool,
    /// Only these services
    pub services: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Rm {
    /// Do not ask for confirmation
    #[arg(short = 'f', long)]
    pub force: bool,
    /// Stop the containers first
    #[arg(short = 's', long)]
    pub stop: bool,
    /// Also remove their anonymous volumes
    #[arg(short = 'v', long)]
    pub volumes: bool,
    /// Only these services
    pub services: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Cp {
    /// Replica number
    #[arg(long, value_name = "N")]
    pub index: Option<u32>,
    /// Keep file owners
    #[arg(short = 'a', long)]
    pub archive: bool,
    /// Follow symbolic links in the source path
    #[arg(short = 'L', long)]
    pub follow_link: bool,
    /// Accepted for Compose compatibility, no effect: containers of `run` are always included
    #[arg(long, hide = true)]
    pub all: bool,
    /// SERVICE:PATH or a local path; `-` is a tar stream
    pub source: String,
    /// SERVICE:PATH or a local path; `-` is a tar stream
    pub destination: String,
}

#[derive(Debug, Args)]
pub struct Wait {
    /// Remove the stack after the containers have exited
    #[arg(long)]
    pub down_project: bool,
    /// Services to wait for
    #[arg(required = true)]
    pub services: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Scale {
    /// Do not start dependencies of these services
    #[arg(long)]
    pub no_deps: bool,
    /// Wait until the services are running and healthy
    #[arg(long)]
    pub wait: bool,
    /// SERVICE=N
    #[arg(required = true, value_name = "SERVICE=N")]
    pub scale: Vec<String>,
}
