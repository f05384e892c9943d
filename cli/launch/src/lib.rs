//! The contract between the commands and the agent that they start: its options, its line of readiness, the lock of its data directory, and
//! the checks of its host. Both sides depend on this crate and not on each other, so they compile side by side.
#![forbid(unsafe_code)]

pub mod data_lock;
pub mod folders;

use std::net::SocketAddr;
use std::path::PathBuf;

use orch_cluster_backup::summary::Summary;
use orch_spec::model::ByteSize;

pub use folders::{DEFAULT_DATA_DIR, DEFAULT_RUN_DIR};

/// The file in the run directory that gets the log of an agent which a command has started.
pub const LOG_FILE: &str = "agent.log";

/// Default of `ORCH_REGISTRIES`.
pub const DEFAULT_REGISTRIES: &str = "/etc/orch/registries.toml";
/// Line that the agent prints when its socket is ready. Each further line is a warning for the user.
pub const READY_LINE: &str = "ready\n";
/// Line that the agent prints instead when another agent keeps its data directory.
pub const LOCKED_LINE: &str = "locked\n";
/// The folders of the CDI specification. The second one takes precedence: drivers write there while the host runs.
const CDI_FOLDERS: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];

/// The entry points of the daemon, which `main` passes to the commands.
#[derive(Debug, Clone, Copy)]
pub struct Daemon {
    /// Runs the agent in this process until it exits.
    pub run_agent: fn(&AgentOptions) -> anyhow::Result<()>,
    /// Checks whether this host can run an agent with this data directory. The process must have one thread.
    pub check_host: fn(&std::path::Path) -> Vec<Finding>,
    /// Reads the decrypted content of a backup. Only the daemon knows the replicated state.
    pub read_backup: fn(&[u8]) -> anyhow::Result<Summary>,
}

/// Result of one check of `system doctor`.
#[derive(Debug, serde::Serialize)]
pub struct Finding {
    /// Name of the check.
    pub check: &'static str,
    /// Whether the host has passed it.
    pub ok: bool,
    /// The state of the host.
    pub found: String,
    /// The step that makes a failed check pass.
    pub remedy: String,
}

// No doc comment: clap would show it as the description of the command.
#[derive(Debug, Clone, clap::Args)]
pub struct AgentOptions {
    /// Folder of persistent state; without root ~/.local/share/orch
    #[arg(long, value_name = "DIR", env = "ORCH_DATA_DIR", default_value = DEFAULT_DATA_DIR)]
    pub data_dir: PathBuf,
    /// Folder of sockets and namespaces; without root $XDG_RUNTIME_DIR/orch
    #[arg(long, value_name = "DIR", env = "ORCH_RUN_DIR", default_value = DEFAULT_RUN_DIR)]
    pub run_dir: PathBuf,
    /// How a new data directory stores containers [default: overlay where it works, else copy]
    #[arg(long, value_name = "KIND", env = "ORCH_STORAGE", value_parser = ["overlay", "copy"])]
    pub storage: Option<String>,
    /// Instance name, if several agents run on one kernel
    #[arg(long, value_name = "NAME", env = "ORCH_INSTANCE", default_value = "")]
    pub instance: String,
    /// Registry configuration: mirrors, certificates and other options
    #[arg(long, value_name = "FILE", env = "ORCH_REGISTRIES", default_value = DEFAULT_REGISTRIES)]
    pub registries: PathBuf,
    /// Process limit of containers that set none; 0 = unlimited [default: an eighth of the host's limit]
    #[arg(long, value_name = "N", env = "ORCH_DEFAULT_PIDS_LIMIT", allow_negative_numbers = true)]
    pub default_pids_limit: Option<i64>,
    /// Run the health check of a starting container as soon as it listens; with `false`, only by its interval, as Docker does
    #[arg(long, value_name = "BOOL", env = "ORCH_EARLY_CHECKS", default_value = "true", action = clap::ArgAction::Set)]
    #[arg(value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true)]
    pub early_checks: bool,
    /// Probe the network paths of containers, published ports and routes, and report those that this host blocks
    #[arg(long, value_name = "BOOL", env = "ORCH_PATH_PROBES", default_value = "true", action = clap::ArgAction::Set)]
    #[arg(value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true)]
    pub path_probes: bool,
    /// Keep removed volumes for up to a week, so that `orch undo` can bring them back
    #[arg(long, value_name = "BOOL", env = "ORCH_TRASH", default_value = "true", action = clap::ArgAction::Set)]
    #[arg(value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true)]
    pub trash: bool,
    /// Ranges from which networks get their subnets, as BASE or BASE:SIZE [default: those of Docker's daemon.json, else orch's own]
    #[arg(long = "address-pool", value_name = "RANGE", env = "ORCH_ADDRESS_POOLS", value_delimiter = ',')]
    pub address_pools: Vec<String>,
    /// Log driver of containers that name none [default: json-file]
    #[arg(long, value_name = "DRIVER", env = "ORCH_LOG_DRIVER")]
    pub log_driver: Option<String>,
    /// Options of that driver
    #[arg(long, value_name = "KEY=VALUE,…", env = "ORCH_LOG_OPTIONS", hide_env_values = true)]
    pub log_options: Option<String>,
    /// Size of a build context that a client sends, and of all that are kept [default: a tenth of the disk]
    #[arg(long, value_name = "SIZE", env = "ORCH_BUILD_CONTEXT_LIMIT")]
    pub build_context_limit: Option<ByteSize>,
    /// Folder of CDI device specifications; the last one takes precedence; repeatable
    #[arg(long = "cdi-spec-dir", value_name = "DIR", env = "ORCH_CDI_SPEC_DIRS", value_delimiter = ':', default_values = CDI_FOLDERS)]
    pub cdi_spec_dirs: Vec<PathBuf>,
    /// Serve metrics for Prometheus at this address, to everyone who reaches it [default: only on the socket]
    #[arg(long, value_name = "ADDRESS:PORT", env = "ORCH_METRICS_ADDR")]
    pub metrics_addr: Option<SocketAddr>,
    /// Serve Docker's clients at docker.sock in the run folder, as `orch system docker-socket on` does
    #[arg(long, env = "ORCH_DOCKER_SOCKET", value_parser = clap::builder::FalseyValueParser::new())]
    pub docker_socket: bool,
    /// Exit after this many idle seconds without a container; 0 = never
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    pub idle_exit: u64,
}
