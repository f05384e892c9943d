//! Arguments of `container run`: Docker's options, as far as orch supports them. [`crate::unsupported`] explains the others.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use clap::{ArgAction, Args};

use super::options::PULL_POLICIES;

#[derive(Debug, Args)]
pub struct ContainerRun {
    /// Run in the background and print the container ID
    #[arg(short = 'd', long)]
    pub detach: bool,
    /// Keep standard input open
    #[arg(short = 'i', long)]
    pub interactive: bool,
    /// Allocate a terminal
    #[arg(short = 't', long)]
    pub tty: bool,
    /// Remove the container when it exits
    #[arg(long)]
    pub rm: bool,
    /// Container name
    #[arg(long)]
    pub name: Option<String>,
    /// Write the container ID to this file, which must not exist
    #[arg(long, value_name = "FILE")]
    pub cidfile: Option<PathBuf>,
    /// Pull policy: always, missing (default) or never
    #[arg(long, value_name = "WHEN", value_parser = PULL_POLICIES, hide_possible_values = true)]
    pub pull: Option<String>,
    /// Pull without showing progress
    #[arg(long)]
    pub quiet_pull: bool,
    /// Platform of the image, such as `linux/arm64` [default: that of the host]
    #[arg(long, value_name = "OS/ARCH", env = "DOCKER_DEFAULT_PLATFORM")]
    pub platform: Option<String>,
    /// Show only these streams of the container: stdin, stdout, stderr; repeatable
    #[arg(short = 'a', long, value_name = "STREAM", value_parser = ["stdin", "stdout", "stderr"], ignore_case = true, hide_possible_values = true)]
    pub attach: Vec<String>,
    /// Mount orch's socket for Docker's clients at /var/run/docker.sock
    #[arg(long)]
    pub use_api_socket: bool,
    /// Further link-local address; repeatable
    #[arg(long, value_name = "IP")]
    pub link_local_ip: Vec<std::net::IpAddr>,
    /// Memory nodes that it may use (0-1)
    #[arg(long, value_name = "LIST")]
    pub cpuset_mems: Option<String>,
    /// Relative weight on a block device; repeatable
    #[arg(long, value_name = "DEVICE:WEIGHT")]
    pub blkio_weight_device: Vec<String>,
    /// Bytes a second that it may read from a block device; repeatable
    #[arg(long, value_name = "DEVICE:BYTES")]
    pub device_read_bps: Vec<String>,
    /// Bytes a second that it may write to a block device; repeatable
    #[arg(long, value_name = "DEVICE:BYTES")]
    pub device_write_bps: Vec<String>,
    /// Reads a second from a block device; repeatable
    #[arg(long, value_name = "DEVICE:N")]
    pub device_read_iops: Vec<String>,
    /// Writes a second to a block device; repeatable
    #[arg(long, value_name = "DEVICE:N")]
    pub device_write_iops: Vec<String>,
    /// Set an environment variable, or pass it on from this shell; repeatable
    #[arg(short = 'e', long, value_name = "KEY[=VALUE]")]
    pub env: Vec<String>,
    /// Mount a volume or folder: [SOURCE:]TARGET[:OPTIONS]; repeatable
    #[arg(short = 'v', long, value_name = "VOLUME")]
    pub volume: Vec<String>,
    /// Mount a volume, folder or tmpfs: type=bind|volume|tmpfs,source=…,target=…[,readonly][,…]; repeatable
    #[arg(long, value_name = "MOUNT")]
    pub mount: Vec<String>,
    /// Mount the volumes of another container: NAME[:ro]; repeatable
    #[arg(long, value_name = "CONTAINER")]
    pub volumes_from: Vec<String>,
    /// Mount a tmpfs; repeatable
    #[arg(long, value_name = "PATH[:OPTIONS]")]
    pub tmpfs: Vec<String>,
    /// Publish a port: [[HOST_IP:]HOST_PORT:]PORT[/PROTOCOL]; repeatable
    #[arg(short = 'p', long, value_name = "PORT")]
    pub publish: Vec<String>,
    /// Publish all exposed ports of the image and --expose to free host ports
    #[arg(short = 'P', long)]
    pub publish_all: bool,
    /// Expose a port for --publish-all: PORT[-PORT][/PROTOCOL]; repeatable
    #[arg(long, value_name = "PORT")]
    pub expose: Vec<String>,
    /// Network: `bridge`, `none`, `host`, `container:NAME`, or a network name; repeatable for networks
    #[arg(long, value_name = "NETWORK", alias = "net")]
    pub network: Vec<String>,
    /// Network alias; repeatable
    #[arg(long, value_name = "NAME", alias = "net-alias")]
    pub network_alias: Vec<String>,
    /// Reach another container by a second name, too; repeatable
    #[arg(long, value_name = "CONTAINER[:NAME]")]
    pub link: Vec<String>,
    /// IPv4 address on the network
    #[arg(long, value_name = "IP")]
    pub ip: Option<Ipv4Addr>,
    /// IPv6 address on the network
    #[arg(long, value_name = "IP")]
    pub ip6: Option<Ipv6Addr>,
    /// Host name of the container
    #[arg(short = 'h', long, value_name = "NAME")]
    pub hostname: Option<String>,
    /// Domain name of the container
    #[arg(long, value_name = "NAME")]
    pub domainname: Option<String>,
    /// MAC address on the network
    #[arg(long, value_name = "MAC")]
    pub mac_address: Option<String>,
    /// User that runs the command
    #[arg(short = 'u', long, value_name = "USER[:GROUP]")]
    pub user: Option<String>,
    /// Supplementary group; repeatable
    #[arg(long, value_name = "GROUP")]
    pub group_add: Vec<String>,
    /// Working folder in the container
    #[arg(short = 'w', long, value_name = "DIR")]
    pub workdir: Option<String>,
    /// Override the entry point of the image
    #[arg(long, value_name = "COMMAND")]
    pub entrypoint: Option<String>,
    /// Number of CPUs
    #[arg(long, value_name = "N")]
    pub cpus: Option<String>,
    /// CPUs to run on, such as 0-1,3
    #[arg(long, value_name = "LIST")]
    pub cpuset_cpus: Option<String>,
    /// Relative CPU weight
    #[arg(short = 'c', long, value_name = "N")]
    pub cpu_shares: Option<u64>,
    /// CPU quota per period in microseconds, instead of --cpus
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub cpu_quota: Option<i64>,
    /// Length of the CPU period in microseconds
    #[arg(long, value_name = "N")]
    pub cpu_period: Option<u64>,
    /// Memory limit, such as 512m
    #[arg(short = 'm', long, value_name = "BYTES")]
    pub memory: Option<String>,
    /// Limit of memory plus swap; -1 = unlimited
    #[arg(long, value_name = "BYTES", allow_negative_numbers = true)]
    pub memory_swap: Option<String>,
    /// Memory that is reserved for the container when the host runs low
    #[arg(long, value_name = "BYTES")]
    pub memory_reservation: Option<String>,
    /// Relative block I/O weight, 10..1000
    #[arg(long, value_name = "N")]
    pub blkio_weight: Option<u16>,
    /// Parent cgroup
    #[arg(long, value_name = "PATH")]
    pub cgroup_parent: Option<String>,
    /// Limit of processes
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub pids_limit: Option<i64>,
    /// Size of /dev/shm
    #[arg(long, value_name = "BYTES")]
    pub shm_size: Option<String>,
    /// Mount the root file system read-only
    #[arg(long)]
    pub read_only: bool,
    /// Add a capability; repeatable
    #[arg(long, value_name = "CAP")]
    pub cap_add: Vec<String>,
    /// Drop a capability; repeatable
    #[arg(long, value_name = "CAP")]
    pub cap_drop: Vec<String>,
    /// Security option: no-new-privileges, seccomp=…, apparmor=…, systempaths=unconfined; repeatable
    #[arg(long, value_name = "OPTION")]
    pub security_opt: Vec<String>,
    /// Give the container all capabilities and devices
    #[arg(long)]
    pub privileged: bool,
    /// Device HOST[:CONTAINER[:rwm]], or a CDI name such as vendor.com/class=device; repeatable
    #[arg(long, value_name = "DEVICE")]
    pub device: Vec<String>,
    /// GPUs: `all`, a number, or device=0
    #[arg(long, value_name = "GPUS")]
    pub gpus: Option<String>,
    /// `runc` or `crun`, which mean orch's own runtime; `nvidia` adds the GPUs of `NVIDIA_VISIBLE_DEVICES`
    #[arg(long, value_name = "NAME")]
    pub runtime: Option<String>,
    /// Device cgroup rule, such as `c 1:3 mr`; repeatable
    #[arg(long, value_name = "RULE")]
    pub device_cgroup_rule: Vec<String>,
    /// Run a small init as PID 1
    #[arg(long)]
    pub init: bool,
    /// Restart policy: no, always, on-failure[:N], unless-stopped
    #[arg(long, value_name = "POLICY")]
    pub restart: Option<String>,
    /// Resource limit (ulimit) NAME=SOFT[:HARD]; repeatable
    #[arg(long, value_name = "LIMIT")]
    pub ulimit: Vec<String>,
    /// Kernel parameter KEY=VALUE; repeatable
    #[arg(long, value_name = "KEY=VALUE")]
    pub sysctl: Vec<String>,
    /// Label KEY=VALUE; repeatable
    #[arg(short = 'l', long, value_name = "KEY=VALUE")]
    pub label: Vec<String>,
    /// File of labels; repeatable
    #[arg(long, value_name = "FILE")]
    pub label_file: Vec<String>,
    /// Host entry HOST:IP; repeatable
    #[arg(long, value_name = "HOST:IP")]
    pub add_host: Vec<String>,
    /// DNS server; repeatable
    #[arg(long, value_name = "IP")]
    pub dns: Vec<String>,
    /// DNS search domain; repeatable
    #[arg(long, value_name = "DOMAIN")]
    pub dns_search: Vec<String>,
    /// DNS resolver option; repeatable
    #[arg(long, value_name = "OPTION", alias = "dns-opt")]
    pub dns_option: Vec<String>,
    /// PID namespace: host or container:NAME
    #[arg(long, value_name = "MODE")]
    pub pid: Option<String>,
    /// IPC namespace: private, host, none, shareable or container:NAME
    #[arg(long, value_name = "MODE")]
    pub ipc: Option<String>,
    /// UTS namespace: host
    #[arg(long, value_name = "MODE")]
    pub uts: Option<String>,
    /// Cgroup namespace: private or host
    #[arg(long, value_name = "MODE")]
    pub cgroupns: Option<String>,
    /// User namespace: host, auto for a separate ID range, or keep-id to act as yourself without root
    #[arg(long, value_name = "MODE")]
    pub userns: Option<String>,
    /// Signal that stops the container
    #[arg(long, value_name = "SIGNAL")]
    pub stop_signal: Option<String>,
    /// Seconds to wait for the container to stop before it is killed
    #[arg(long, value_name = "SECONDS", allow_negative_numbers = true)]
    pub stop_timeout: Option<i64>,
    /// Annotation KEY=VALUE; repeatable
    #[arg(long, value_name = "KEY=VALUE")]
    pub annotation: Vec<String>,
    /// Log driver: json-file, none, syslog, journald, loki, otlp, fluentd or gelf
    #[arg(long, value_name = "DRIVER")]
    pub log_driver: Option<String>,
    /// Log option KEY=VALUE; repeatable
    #[arg(long, value_name = "KEY=VALUE")]
    pub log_opt: Vec<String>,
    /// OOM score adjustment, -1000..1000
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub oom_score_adj: Option<i64>,
    /// Do not kill it when it is out of memory; only with cgroup v1
    #[arg(long)]
    pub oom_kill_disable: bool,
    /// How readily its memory is swapped, 0..100; only with cgroup v1
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub memory_swappiness: Option<i64>,
    /// Health check command, run by a shell
    #[arg(long, value_name = "COMMAND")]
    pub health_cmd: Option<String>,
    /// Interval of health checks
    #[arg(long, value_name = "DURATION")]
    pub health_interval: Option<String>,
    /// Timeout of a health check
    #[arg(long, value_name = "DURATION")]
    pub health_timeout: Option<String>,
    /// Time after the start in which failed health checks do not count
    #[arg(long, value_name = "DURATION")]
    pub health_start_period: Option<String>,
    /// Interval of health checks during the start period
    #[arg(long, value_name = "DURATION")]
    pub health_start_interval: Option<String>,
    /// Disable the health check of the image
    #[arg(long, conflicts_with = "health_cmd")]
    pub no_healthcheck: bool,
    /// Consecutive failures until the container is unhealthy
    #[arg(long, value_name = "N")]
    pub health_retries: Option<u32>,
    /// Key sequence that detaches
    #[arg(long, value_name = "KEYS", default_value = "ctrl-p,ctrl-q")]
    pub detach_keys: String,
    /// Forward signals to the container [default: true]
    #[arg(long, default_value_t = true, action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true", require_equals = true, hide_default_value = true)]
    pub sig_proxy: bool,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    pub help: Option<bool>,
    /// Image, then a command and its arguments
    #[arg(required = true, trailing_var_arg = true, num_args = 1.., value_names = ["IMAGE", "COMMAND"])]
    pub words: Vec<String>,
}

/// Splits the words of `run` into the name and the command. They are one argument of orch, because options that follow a first one, as in
/// `run postgres -c fsync=off`, would be taken for those of orch.
pub fn name_and_command(words: &[String]) -> (&str, &[String]) {
    words.split_first().map_or(("", words), |(name, command)| (name.as_str(), command))
}
