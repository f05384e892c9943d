//! Arguments of the `job` commands.

use clap::{Args, Subcommand};

use super::LogStyle;
use super::options::{ListFormat, LogSelection};

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum JobCommand {
    /// List jobs with their schedule and last run, or the runs of one job
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        list: ListFormat,
        /// Job: STACK_SERVICE, or SERVICE if the name is unique
        job: Option<String>,
    },
    /// Run a job now, show its logs and return its exit code
    Run(JobRun),
    /// Show the logs of a job's latest run
    Logs {
        #[command(flatten)]
        selection: LogSelection,
        #[command(flatten)]
        style: LogStyle,
        /// Number of another run
        #[arg(long, value_name = "N")]
        run: Option<u64>,
        /// Job name
        job: String,
    },
    /// Remove runs of a job with their containers
    Rm {
        /// Also stop and remove runs that are in progress
        #[arg(short = 'f', long)]
        force: bool,
        /// Job name
        job: String,
        /// Numbers of the runs
        #[arg(required = true, value_name = "N")]
        runs: Vec<u64>,
    },
}

#[derive(Debug, Args)]
pub struct JobRun {
    /// Print the number of the run and return
    #[arg(short = 'd', long)]
    pub detach: bool,
    /// With -d: wait for the end of the run, without its logs
    #[arg(long)]
    pub wait: bool,
    /// Timeout in seconds (exit code 124); the run continues
    #[arg(long, value_name = "SECONDS")]
    pub wait_timeout: Option<u64>,
    /// Job name
    pub job: String,
}
