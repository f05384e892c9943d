//! Arguments of the read-only commands: stack file, containers, logs and events.

use std::path::PathBuf;

use clap::Args;

use super::ObjectCommand;
use super::options::{ListFormat, LogSelection};

/// Container states, as `ps` prints them.
pub const CONTAINER_STATES: [&str; 13] = [
    "pending",
    "assigned",
    "preparing",
    "created",
    "starting",
    "running",
    "sleeping",
    "paused",
    "restarting",
    "stopping",
    "exited",
    "failed",
    "removed",
];

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Config {
    /// Manage external configs; without a subcommand, the stack file is validated
    #[command(subcommand)]
    pub command: Option<ObjectCommand>,
    /// Output format: `yaml`, `json`, `kubernetes` (manifests) or `helm` (a chart, in the folder of `-o`)
    #[arg(long, value_name = "FORMAT", value_parser = ["yaml", "json", "kubernetes", "helm"])]
    pub format: Option<String>,
    /// Print the JSON schema of stack files, for completion in editors; needs no stack file
    #[arg(long, conflicts_with_all = [
        "format", "with_secrets", "only-services", "only-images", "only-volumes", "only-networks", "only-profiles", "only-models",
        "only-environment", "only-variables", "hash", "no_interpolate", "no_path_resolution", "no_normalize", "no_consistency",
        "no_env_resolution", "resolve_image_digests", "lock_image_digests", "only",
    ])]
    pub schema: bool,
    /// Put the contents of secrets into the manifests or the chart
    #[arg(long)]
    pub with_secrets: bool,
    /// Print only the service names
    #[arg(id = "only-services", long = "services")]
    pub services: bool,
    /// Print only the image names
    #[arg(id = "only-images", long = "images")]
    pub images: bool,
    /// Print only the volume names
    #[arg(id = "only-volumes", long = "volumes")]
    pub volumes: bool,
    /// Print only the network names
    #[arg(id = "only-networks", long = "networks")]
    pub networks: bool,
    /// Print only the profile names, enabled or not
    #[arg(id = "only-profiles", long = "profiles")]
    pub profiles: bool,
    /// Print only the model names
    #[arg(id = "only-models", long = "models")]
    pub models: bool,
    /// Print the variables used for interpolation, with their values
    #[arg(id = "only-environment", long = "environment")]
    pub environment: bool,
    /// Print the variables that the file refers to, with their defaults
    #[arg(id = "only-variables", long = "variables")]
    pub variables: bool,
    /// Print the hash of services: `*` or a comma-separated list
    #[arg(long, value_name = "SERVICES")]
    pub hash: Option<String>,
    /// Write to this file instead of standard output
    #[arg(short = 'o', long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Do not interpolate variables
    #[arg(long)]
    pub no_interpolate: bool,
    /// Do not resolve relative paths
    #[arg(long)]
    pub no_path_resolution: bool,
    /// Omit implied values: the default network, implicit dependencies, resource names
    #[arg(long)]
    pub no_normalize: bool,
    /// Do not check the consistency of the file
    #[arg(long)]
    pub no_consistency: bool,
    /// Do not read the `env_file` files of services
    #[arg(long)]
    pub no_env_resolution: bool,
    /// Pin image tags to their current digests
    #[arg(long)]
    pub resolve_image_digests: bool,
    /// Print an override file that pins only the image digests
    #[arg(long)]
    pub lock_image_digests: bool,
    /// Only these services
    pub only: Vec<String>,
}

// Of `images` and `volumes`. Not a doc comment: clap would use it as the description of the commands.
#[derive(Debug, Args)]
pub struct Images {
    #[command(flatten)]
    pub list: ListFormat,
    /// Only these services
    pub services: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Ps {
    /// Also show containers that are not running
    #[arg(short = 'a', long)]
    pub all: bool,
    /// Print only the service names
    #[arg(long = "services")]
    pub only_services: bool,
    /// Filter by state; repeatable
    #[arg(long, value_name = "STATE", value_parser = CONTAINER_STATES)]
    pub status: Vec<String>,
    /// Filter by `status=STATE`, same as --status; repeatable
    #[arg(long, value_name = "KEY=VALUE")]
    pub filter: Vec<String>,
    /// Include containers of services that are no longer in the file; `--orphans=false` omits them
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true", hide_possible_values = true)]
    pub orphans: bool,
    #[command(flatten)]
    pub list: ListFormat,
    /// Only these services
    pub services: Vec<String>,
}

#[derive(Debug, Args)]
#[command(mut_arg("follow", |follow| follow.help("Follow the log output (`-f` before `logs` is the stack file)")))]
pub struct Logs {
    #[command(flatten)]
    pub select: LogSelection,
    /// Show timestamps
    #[arg(short = 't', long)]
    pub timestamps: bool,
    /// Omit the `service-1 |` prefix
    #[arg(long)]
    pub no_log_prefix: bool,
    /// Do not colour the prefixes
    #[arg(long)]
    pub no_color: bool,
    /// Only the replica with this number
    #[arg(long, value_name = "N")]
    pub index: Option<u32>,
    /// Only these services
    pub services: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Stats {
    /// Print one sample instead of a live stream
    #[arg(long)]
    pub no_stream: bool,
    /// Also show containers that are not running
    #[arg(short = 'a', long)]
    pub all: bool,
    /// Show the history of each service since a time, or a duration ago (3h); a week is kept
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// With --since: end at a time, or a duration ago (1h)
    #[arg(long, value_name = "TIME", requires = "since")]
    pub until: Option<String>,
    #[command(flatten)]
    pub list: ListFormat,
    /// Only these services
    pub services: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Events {
    /// Output format: `text` or `json`
    #[arg(long, value_name = "FORMAT", default_value = "text")]
    pub format: String,
    /// Same as `--format json`
    #[arg(long)]
    pub json: bool,
    /// Show only events after this index
    #[arg(long, value_name = "INDEX")]
    pub since_index: Option<u64>,
    /// Print past events and exit
    #[arg(long)]
    pub no_follow: bool,
    /// Show only events since a time, or a duration ago (10m)
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Show only events until a time, then exit
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
    /// Only these services
    pub services: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Ls {
    /// Also show stacks without a running container, and what is left of removed ones
    #[arg(short = 'a', long)]
    pub all: bool,
    /// Filter by `name=PART`, a part of the stack name; repeatable
    #[arg(long, value_name = "KEY=VALUE")]
    pub filter: Vec<String>,
    #[command(flatten)]
    pub list: ListFormat,
}

#[derive(Debug, Args)]
pub struct Graph {
    /// Output format: `dot`, `mermaid` or `svg`
    #[arg(short = 'o', long, value_name = "FORMAT", default_value = "dot")]
    pub output: String,
}

#[derive(Debug, Args)]
pub struct Port {
    /// Protocol, if PORT does not include it: `tcp` or `udp`
    #[arg(long, default_value = "tcp")]
    pub protocol: String,
    /// Replica number
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub index: u32,
    /// Service
    pub service: String,
    /// Container port: 80, or 53/udp
    #[arg(value_name = "PORT[/PROTOCOL]")]
    pub port: String,
}
