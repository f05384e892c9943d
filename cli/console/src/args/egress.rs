//! Arguments of the `egress` commands.

use clap::Subcommand;

use super::options::ListFormat;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum EgressCommand {
    /// List the destinations that running containers with `x-egress` have asked for
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        list: ListFormat,
        /// Services; default: all
        #[arg(value_name = "SERVICE")]
        services: Vec<String>,
    },
}
