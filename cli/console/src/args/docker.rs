//! Arguments of the word `docker`: of those commands that orch answers in Docker's form. All others are commands of orch itself.

use clap::{Args, Parser, Subcommand};
use orch_spec::model::ByteSize;

fn bytes(text: &str) -> Result<u64, &'static str> {
    let size = text.parse::<ByteSize>().ok().and_then(|size| u64::try_from(size.0).ok());
    size.ok_or("use a size such as 500MB or 10GB")
}

/// Runs containers with Docker's commands
#[derive(Debug, Parser)]
#[command(name = "docker", disable_version_flag = true)]
pub struct Docker {
    /// Agent to connect to: that beside a unix:// socket, or ssh://[USER@]HOST; default: $DOCKER_HOST
    #[arg(short = 'H', long, value_name = "URL")]
    pub host: Option<String>,
    /// Context to use, from `orch context create`
    #[arg(short = 'c', long, value_name = "NAME")]
    pub context: Option<String>,
    /// Folder with config.json and Docker's contexts; default: $DOCKER_CONFIG
    #[arg(long, value_name = "DIR")]
    pub config: Option<String>,
    /// Accepted for scripts, no effect
    #[arg(short = 'l', long, value_name = "LEVEL", hide = true)]
    pub log_level: Option<String>,
    /// Accepted for scripts, no effect
    #[arg(short = 'D', long, hide = true)]
    pub debug: bool,
    /// Print the version
    #[arg(short = 'v', long)]
    pub version: bool,
    #[command(subcommand)]
    pub command: Option<DockerCommand>,
}

#[derive(Debug, Subcommand)]
pub enum DockerCommand {
    /// List containers
    Ps(DockerPs),
    /// List images
    Images(DockerImages),
    /// List networks
    #[command(name = "network-ls", hide = true)]
    Networks(DockerList),
    /// List volumes
    #[command(name = "volume-ls", hide = true)]
    Volumes(DockerList),
    /// Show the history of an image
    History {
        #[command(flatten)]
        list: DockerList,
        /// Sizes and dates for people
        #[arg(short = 'H', long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
        human: bool,
        /// Name or ID
        image: String,
    },
    /// Search Docker Hub for images
    Search {
        #[command(flatten)]
        list: DockerList,
        /// Maximum number of results
        #[arg(long, value_name = "N", default_value_t = 25)]
        limit: u32,
        /// Search term
        term: String,
    },
    /// Show details of containers, images, networks and volumes
    Inspect {
        /// Output format: `json`, or a template such as `{{.State.Status}}`
        #[arg(short = 'f', long, value_name = "FORMAT")]
        format: Option<String>,
        /// Only objects of this kind: container, image, network or volume
        #[arg(long = "type", value_name = "KIND", value_parser = ["container", "image", "network", "volume"])]
        kind: Option<String>,
        /// Measure the files of containers
        #[arg(short = 's', long)]
        size: bool,
        /// Names or IDs
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Show information about the host and the engine
    Info {
        /// Output format: `json`, or a template such as `{{.ServerVersion}}`
        #[arg(short = 'f', long, value_name = "FORMAT")]
        format: Option<String>,
    },
    /// Show the versions of the command and the engine
    Version {
        /// Output format: `json`, or a template such as `{{.Server.Version}}`
        #[arg(short = 'f', long, value_name = "FORMAT")]
        format: Option<String>,
    },
    /// Show events as they occur
    Events {
        /// Also those since a time, or a duration ago (10m)
        #[arg(long, value_name = "TIME")]
        since: Option<String>,
        /// Only those until a time, or a duration ago (10m)
        #[arg(long, value_name = "TIME")]
        until: Option<String>,
        /// Filter such as type=container, event=die or container=NAME; repeatable
        #[arg(short = 'f', long, value_name = "FILTER")]
        filter: Vec<String>,
        /// Output format: `json`, or a template such as `{{.Action}}`
        #[arg(long, value_name = "FORMAT")]
        format: Option<String>,
    },
    /// Start containers
    Start(DockerNames),
    /// Stop containers
    Stop(DockerStop),
    /// Restart containers
    Restart(DockerStop),
    /// Send a signal to containers
    Kill {
        /// Signal name or number
        #[arg(short = 's', long)]
        signal: Option<String>,
        /// Names or IDs
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Pause containers
    Pause(DockerNames),
    /// Unpause containers
    Unpause(DockerNames),
    /// Wait until containers exit and print their exit codes
    Wait(DockerNames),
    /// Remove containers
    Rm {
        /// Kill running containers first
        #[arg(short = 'f', long)]
        force: bool,
        /// Also remove their anonymous volumes
        #[arg(short = 'v', long)]
        volumes: bool,
        /// Names or IDs
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Remove images
    Rmi {
        /// Remove images even if containers use them
        #[arg(short = 'f', long)]
        force: bool,
        /// Names or IDs
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Remove networks
    #[command(name = "network-rm", hide = true)]
    NetworkRm(DockerRemoval),
    /// Remove volumes
    #[command(name = "volume-rm", hide = true)]
    VolumeRm(DockerRemoval),
    /// Show the disk usage
    #[command(name = "system-df", hide = true)]
    Df {
        /// List each image, container and volume
        #[arg(short = 'v', long)]
        verbose: bool,
        /// Output format: `table`, `json`, or a template such as `{{.Size}}`
        #[arg(long, value_name = "FORMAT")]
        format: Option<String>,
    },
    /// Show the platforms of an image in its registry
    #[command(name = "manifest-inspect", hide = true)]
    Manifest {
        /// Name of the image
        name: String,
    },
    /// Remove what nothing uses
    #[command(hide = true)]
    Prune(DockerPrune),
    /// List the published ports of a container, or the one of a port
    Port {
        /// Name or ID
        container: String,
        /// Port in the container
        #[arg(value_name = "PORT[/PROTOCOL]")]
        port: Option<String>,
    },
    /// Show the running processes of a container
    Top {
        /// Name or ID
        container: String,
        /// Options of ps
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        options: Vec<String>,
    },
    #[command(external_subcommand)]
    Other(Vec<String>),
}

#[derive(Debug, Args)]
pub struct DockerNames {
    /// Names or IDs
    #[arg(required = true)]
    pub names: Vec<String>,
}

#[derive(Debug, Args)]
pub struct DockerRemoval {
    /// Ignore those that do not exist
    #[arg(short = 'f', long)]
    pub force: bool,
    /// Names or IDs
    #[arg(required = true)]
    pub names: Vec<String>,
}

#[derive(Debug, Clone, Args)]
pub struct DockerPrune {
    /// containers, images, networks, volumes, build or system
    pub kind: String,
    /// With `system`: also anonymous volumes
    #[arg(long)]
    pub volumes: bool,
    /// Also those that have a name
    #[arg(short = 'a', long)]
    pub all: bool,
    /// Filter such as until=24h or label=KEY=VALUE; repeatable
    #[arg(long, value_name = "FILTER")]
    pub filter: Vec<String>,
    /// With `build`: keep this much of the cache, such as 10GB
    #[arg(long, alias = "keep-storage", value_name = "BYTES", value_parser = bytes)]
    pub reserved_space: Option<u64>,
    /// With `build`: shrink the cache to this size
    #[arg(long, value_name = "BYTES", value_parser = bytes)]
    pub max_used_space: Option<u64>,
    /// With `build`: shrink the cache until the disk has this much free space
    #[arg(long, value_name = "BYTES", value_parser = bytes)]
    pub min_free_space: Option<u64>,
    /// Do not ask for confirmation
    #[arg(short = 'f', long)]
    pub force: bool,
}

#[derive(Debug, Args)]
pub struct DockerStop {
    /// Seconds to wait for a container to stop before it is killed
    #[arg(short = 't', long = "timeout", alias = "time", value_name = "SECONDS", allow_negative_numbers = true)]
    pub timeout: Option<i64>,
    /// Signal to send instead of the container's stop signal
    #[arg(short = 's', long)]
    pub signal: Option<String>,
    /// Names or IDs
    #[arg(required = true)]
    pub names: Vec<String>,
}

#[derive(Debug, Args)]
pub struct DockerList {
    /// Filter such as name=web or label=KEY=VALUE; repeatable
    #[arg(short = 'f', long, value_name = "FILTER")]
    pub filter: Vec<String>,
    /// Output format: `table`, `json`, or a template such as `{{.Name}}` or `table {{.Name}}`
    #[arg(long, value_name = "FORMAT")]
    pub format: Option<String>,
    /// Do not shorten IDs and texts
    #[arg(long)]
    pub no_trunc: bool,
    /// Print only IDs
    #[arg(short = 'q', long)]
    pub quiet: bool,
}

#[derive(Debug, Args)]
pub struct DockerPs {
    #[command(flatten)]
    pub list: DockerList,
    /// Also show containers that are not running
    #[arg(short = 'a', long)]
    pub all: bool,
    /// Show the latest N containers, in any state
    #[arg(short = 'n', long, value_name = "N", allow_negative_numbers = true)]
    pub last: Option<i64>,
    /// Show the latest container, in any state
    #[arg(short = 'l', long)]
    pub latest: bool,
    /// Measure the files of containers
    #[arg(short = 's', long)]
    pub size: bool,
}

#[derive(Debug, Args)]
pub struct DockerImages {
    #[command(flatten)]
    pub list: DockerList,
    /// Accepted for scripts, no effect: there are no images without a purpose
    #[arg(short = 'a', long)]
    pub all: bool,
    /// Show digests
    #[arg(long)]
    pub digests: bool,
    /// Only images of this name
    pub name: Option<String>,
}
