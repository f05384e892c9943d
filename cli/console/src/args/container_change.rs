//! Arguments of `container commit`, `export` and `update`.

use std::path::PathBuf;

use clap::Args;

#[derive(Debug, Args)]
pub struct CommitOptions {
    /// Author of the image
    #[arg(short = 'a', long)]
    pub author: Option<String>,
    /// Change the image's settings, as in a Dockerfile: `CMD ["serve"]`; repeatable
    #[arg(short = 'c', long, value_name = "INSTRUCTION")]
    pub change: Vec<String>,
    /// Comment for the image's history
    #[arg(short = 'm', long)]
    pub message: Option<String>,
    /// Pause the container meanwhile
    #[arg(short = 'p', long, default_value_t = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", action = clap::ArgAction::Set)]
    pub pause: bool,
}

#[derive(Debug, Args)]
pub struct Commit {
    #[command(flatten)]
    pub options: CommitOptions,
    /// Number of the replica
    #[arg(long, value_name = "N")]
    pub index: Option<u32>,
    /// The service
    pub service: String,
    /// Name of the image
    #[arg(value_name = "NAME[:TAG]")]
    pub image: Option<String>,
}

#[derive(Debug, Args)]
pub struct Export {
    /// Write to this file instead of standard output
    #[arg(short = 'o', long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Number of the replica
    #[arg(long, value_name = "N")]
    pub index: Option<u32>,
    /// The service
    pub service: String,
}

#[derive(Debug, Args)]
pub struct ContainerCommit {
    #[command(flatten)]
    pub options: CommitOptions,
    /// Name or ID
    pub container: String,
    /// Name of the image
    #[arg(value_name = "NAME[:TAG]")]
    pub image: Option<String>,
}

#[derive(Debug, Args)]
pub struct ContainerExport {
    /// Write to this file instead of standard output
    #[arg(short = 'o', long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Name or ID
    pub container: String,
}

#[derive(Debug, Args)]
pub struct ContainerUpdate {
    /// CPU time in each period, in microseconds; -1 lifts the limit
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub cpu_quota: Option<i64>,
    /// Length of that period, in microseconds
    #[arg(long, value_name = "N")]
    pub cpu_period: Option<u64>,
    /// Memory nodes that it may use (0-1)
    #[arg(long, value_name = "LIST")]
    pub cpuset_mems: Option<String>,
    /// Relative weight of block I/O, 10 to 1000
    #[arg(long, value_name = "N")]
    pub blkio_weight: Option<u16>,
    /// CPUs, such as 1.5
    #[arg(long, value_name = "N")]
    pub cpus: Option<String>,
    /// Relative CPU weight
    #[arg(short = 'c', long, value_name = "N")]
    pub cpu_shares: Option<u64>,
    /// CPUs to run on, such as 0-2,4
    #[arg(long, value_name = "LIST")]
    pub cpuset_cpus: Option<String>,
    /// Memory limit, such as 512m
    #[arg(short = 'm', long, value_name = "SIZE")]
    pub memory: Option<String>,
    /// Limit of memory and swap together; -1 = unlimited
    #[arg(long, value_name = "SIZE", allow_hyphen_values = true)]
    pub memory_swap: Option<String>,
    /// Memory that is reserved for the container when the host runs low
    #[arg(long, value_name = "SIZE")]
    pub memory_reservation: Option<String>,
    /// Process limit; -1 = unlimited
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub pids_limit: Option<i64>,
    /// Restart policy: `no`, `always`, `unless-stopped`, `on-failure[:N]`
    #[arg(long, value_name = "POLICY")]
    pub restart: Option<String>,
    /// Names or IDs
    #[arg(required = true)]
    pub containers: Vec<String>,
}
