//! The arguments of `why`, `notify` and `port-forward`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::options::ListFormat;

#[derive(Debug, Args)]
pub struct Why {
    /// Output format
    #[arg(long, value_name = "FORMAT", default_value = "text", value_parser = ["text", "json"])]
    pub format: String,
    /// A service of this stack, or STACK/SERVICE; default: list the problems of this stack
    pub service: Option<String>,
}

#[derive(Debug, Subcommand)]
pub enum NotifyCommand {
    /// Send a message to a URL when a problem begins and when it ends
    Add(NotifyAdd),
    /// List the notifications, with their failures
    #[command(visible_alias = "list")]
    Ls(ListFormat),
    /// Send a test message
    Test {
        /// Name of the notification
        name: String,
    },
    /// Remove notifications
    #[command(visible_alias = "remove")]
    Rm {
        /// Their names
        #[arg(required = true)]
        names: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub struct NotifyAdd {
    /// File with the URL, which is stored as a secret; `-` reads standard input
    #[arg(long, value_name = "FILE", required_unless_present = "url", conflicts_with = "url")]
    pub url_file: Option<PathBuf>,
    /// The URL; other users of this machine can see a command line
    #[arg(long, value_name = "URL")]
    pub url: Option<String>,
    /// A further header, or @FILE with one in each line; repeatable
    #[arg(long, value_name = "NAME: VALUE")]
    pub header: Vec<String>,
    /// File with a Go template for the body, instead of JSON
    #[arg(long, value_name = "FILE")]
    pub template: Option<PathBuf>,
    /// Only the problems of this stack; repeatable
    #[arg(long = "stack", value_name = "STACK")]
    pub stacks: Vec<String>,
    /// Send no problems, but call the URL at this interval while the cluster has a leader
    #[arg(long, value_name = "TIME", conflicts_with = "stacks")]
    pub heartbeat: Option<String>,
    /// Change the notification of this name
    #[arg(long)]
    pub replace: bool,
    /// Its name
    pub name: String,
}

#[derive(Debug, Args)]
pub struct PortForward {
    /// Number of the replica; default: one that is ready
    #[arg(long, value_name = "N")]
    pub index: Option<u32>,
    /// A service of this stack, or STACK/SERVICE
    pub service: String,
    /// TCP ports of the container, each with the port on this machine if that differs; local port 0 takes a free one
    #[arg(required = true, value_name = "[LOCAL:]PORT")]
    pub ports: Vec<String>,
}
