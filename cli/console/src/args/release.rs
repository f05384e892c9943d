//! The arguments of `release` and `rollback`.

use clap::{Args, Subcommand};

use super::options::{InspectFormat, ListFormat};

#[derive(Debug, Subcommand)]
pub enum ReleaseCommand {
    /// List the releases of the stack, the present one first
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        list: ListFormat,
    },
    /// Show releases with their images and services
    Inspect {
        #[command(flatten)]
        format: InspectFormat,
        /// Their numbers
        #[arg(required = true)]
        numbers: Vec<u64>,
    },
}

#[derive(Debug, Args)]
pub struct Rollback {
    /// Seconds to wait until all services are running and healthy (exit code 124)
    #[arg(long, value_name = "SECONDS")]
    pub wait_timeout: Option<u64>,
    /// The number of the release; default: the last ready one that has another version
    #[arg(value_parser = number)]
    pub release: Option<u64>,
}

fn number(text: &str) -> Result<u64, &'static str> {
    text.parse().map_err(|_| "use a number of `orch release ls`; `orch service rollback NAME` rolls back one service")
}
