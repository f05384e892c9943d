//! Snapshots, and the commands for CI.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{InspectFormat, ListFormat, UpCommon};

#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Take a snapshot of all volumes at one instant; containers pause for a moment
    Create {
        /// Replace a snapshot of this name
        #[arg(long)]
        force: bool,
        /// Longest pause of the containers; default: `max_pause` of the stack file, else 10s
        #[arg(long, value_name = "TIME", value_parser = milliseconds)]
        max_pause: Option<u64>,
        /// Stop the services that write to the data, and start them again afterwards; a database in the snapshot then needs no recovery
        #[arg(long)]
        stop: bool,
        /// Its name; default: manual-DATE-TIME
        #[arg(value_parser = new_name)]
        name: Option<String>,
    },
    /// List the snapshots of the stack and its copies, the oldest first
    #[command(visible_alias = "list")]
    Ls {
        /// Those of all stacks
        #[arg(short = 'a', long)]
        all: bool,
        #[command(flatten)]
        repository: RepositoryOptions,
        #[command(flatten)]
        list: ListFormat,
    },
    /// Show snapshots in detail, without secrets
    Inspect {
        #[command(flatten)]
        format: InspectFormat,
        /// NAME or STACK/NAME
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Remove snapshots; with --repo those of a repository
    #[command(visible_alias = "remove")]
    Rm {
        #[command(flatten)]
        repository: RepositoryOptions,
        /// NAME or STACK/NAME
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Bring back the data, settings, secrets and images of a snapshot; the replaced data is kept in a new snapshot
    Restore {
        /// Bring back only the data, and keep the present settings and images
        #[arg(long)]
        data_only: bool,
        /// After a loss, take back the healthy volumes, too; and the volumes of other stacks that this one writes to
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        wait: RestoreWait,
        #[command(flatten)]
        repository: RepositoryOptions,
        /// NAME or STACK/NAME; `latest` = the newest backup of the stack's data. A backup is fetched first
        name: String,
    },
    /// Back up a snapshot: encrypt it and send it to a repository
    Push {
        /// Replace a snapshot of this name there
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        repository: RepositoryOptions,
        /// NAME or STACK/NAME
        name: String,
    },
    /// Test a backup: start a temporary copy of the stack on it, without ports, routes or internet access
    Verify(Verify),
    /// Fetch a backup from a repository
    Pull {
        #[command(flatten)]
        repository: RepositoryOptions,
        /// NAME, STACK/NAME or `latest`
        name: String,
    },
}

#[derive(Debug, Args)]
pub struct Verify {
    #[command(flatten)]
    pub repository: RepositoryOptions,
    /// Seconds to wait until all services of the copy are running and healthy; default: 600
    #[arg(long, value_name = "SECONDS")]
    pub wait_timeout: Option<u64>,
    /// NAME, STACK/NAME or `latest`
    #[arg(default_value = orch_spec::snapshot::LATEST)]
    pub name: String,
    /// A service and a command that checks the data in it; its exit code is that of orch
    #[arg(last = true, num_args = 2.., value_names = ["SERVICE", "COMMAND"])]
    pub check: Vec<String>,
}

#[derive(Debug, Args)]
pub struct RepositoryOptions {
    /// A folder on the node, or s3:https://HOST/BUCKET/PREFIX; default, except for ls and rm: `repo` of the stack's x-snapshots
    #[arg(long, value_name = "REPOSITORY")]
    pub repo: Option<String>,
    /// File with the passphrase of the repository; default: $ORCH_PASSPHRASE, else that of the stack file, else it is asked for
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct Undo {
    #[command(flatten)]
    pub wait: RestoreWait,
    /// Bring back only these removed volumes, by name or by their ID in `orch system df -v`
    pub volumes: Vec<String>,
}

#[derive(Debug, Args)]
pub struct RestoreWait {
    /// Seconds to wait until all services are running and healthy (exit code 124)
    #[arg(long, value_name = "SECONDS")]
    pub wait_timeout: Option<u64>,
}

#[derive(Debug, Args)]
pub struct Reset {
    /// Do not ask before discarding data through a context
    #[arg(short = 'y', long)]
    pub yes: bool,
    /// Seconds until a container is killed that also writes to data outside the snapshot; all others are killed at once
    #[arg(short = 't', long, value_name = "SECONDS", allow_negative_numbers = true)]
    pub timeout: Option<i64>,
    #[command(flatten)]
    pub wait: RestoreWait,
    /// The snapshot: NAME or STACK/NAME
    pub name: String,
}

// The options of `up` for the data of its stack.
#[derive(Debug, Default, Args)]
pub struct UpData {
    /// Take a snapshot first if anything changes, so that `orch undo` can return to it
    #[arg(long)]
    pub snapshot: bool,
    /// Fill the volumes that are created from this snapshot or backup; `latest` = the newest backup, `now` = from the running original of a copy
    #[arg(long, value_name = "SNAPSHOT")]
    pub from: Option<String>,
    /// Remove the stack with its volumes after this time, such as 30m
    #[arg(long, value_name = "TIME", value_parser = milliseconds)]
    pub ttl: Option<u64>,
}

#[derive(Debug, Args)]
#[command(mut_arg("build", |build| build.help("Has no effect: `ci` builds the images anyway, unless --no-build is given")))]
pub struct Ci {
    #[command(flatten)]
    pub common: UpCommon,
    /// Fill the volumes from this snapshot or backup; `latest` = the newest backup, `now` = from the running original of a copy
    #[arg(long, value_name = "SNAPSHOT")]
    pub from: Option<String>,
    /// Seconds to wait until all services are running and healthy (exit code 124)
    #[arg(long, value_name = "SECONDS")]
    pub wait_timeout: Option<u64>,
    /// After a failure, write states, events and logs to this folder
    #[arg(long, value_name = "DIR")]
    pub report: Option<PathBuf>,
    /// Only these services and their dependencies
    pub services: Vec<String>,
    /// The command; it runs on this machine, with the variables of `orch env`
    #[arg(last = true, required = true)]
    pub command: Vec<std::ffi::OsString>,
}

fn milliseconds(text: &str) -> Result<u64, String> {
    let time = text.parse::<orch_spec::model::Duration>().ok().and_then(|time| u64::try_from(time.as_millis()).ok());
    time.filter(|ms| *ms > 0).ok_or_else(|| "write a time with its unit, such as 500ms, 30s or 1h".to_owned())
}

fn new_name(text: &str) -> Result<String, String> {
    orch_spec::snapshot::check_name(text).map(|()| text.to_owned())
}
