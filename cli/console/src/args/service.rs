//! Arguments of the `node`, `service` and `task` commands.

use clap::{Args, Subcommand, ValueEnum};

use super::LogStyle;
use super::options::{InspectFormat, ListFormat, LogSelection, ServiceWait};
use super::servers::{NodeAdd, RoleArg};

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum NodeCommand {
    /// Install orch on hosts by ssh, and make them a new cluster or nodes of the current one
    Add(NodeAdd),
    /// List nodes
    #[command(alias = "list")]
    Ls(ListFormat),
    /// List the tasks on nodes
    Ps {
        #[command(flatten)]
        list: ListFormat,
        /// Node IDs or host names
        #[arg(required = true)]
        nodes: Vec<String>,
    },
    /// Show details of nodes as JSON
    Inspect {
        #[command(flatten)]
        format: InspectFormat,
        /// Node IDs or host names
        #[arg(required = true)]
        nodes: Vec<String>,
    },
    /// Change the labels, availability or role of a node
    Update(NodeUpdateArgs),
    /// Drain nodes: move their tasks to other nodes; --dry-run shows what moves and what cannot
    Drain {
        /// Do not wait until the nodes are drained
        #[arg(short = 'd', long)]
        detach: bool,
        /// Timeout in seconds (exit code 124)
        #[arg(long, value_name = "SECONDS")]
        wait_timeout: Option<u64>,
        /// Node IDs or host names
        #[arg(required = true)]
        nodes: Vec<String>,
    },
    /// Promote workers to managers
    Promote {
        /// Node IDs or host names
        #[arg(required = true)]
        nodes: Vec<String>,
    },
    /// Demote managers to workers
    Demote {
        /// Node IDs or host names
        #[arg(required = true)]
        nodes: Vec<String>,
    },
    /// Remove nodes from the cluster; their tasks are started on other nodes
    Rm {
        /// Remove nodes even if they are reachable or hold the only copy of a volume
        #[arg(short = 'f', long)]
        force: bool,
        /// Node IDs or host names
        #[arg(required = true)]
        nodes: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub struct NodeUpdateArgs {
    /// Add or change a label; repeatable
    #[arg(long, value_name = "KEY=VALUE")]
    pub label_add: Vec<String>,
    /// Remove a label; repeatable
    #[arg(long, value_name = "KEY")]
    pub label_rm: Vec<String>,
    /// Availability for tasks
    #[arg(long, value_enum)]
    pub availability: Option<AvailabilityArg>,
    /// Role of the node
    #[arg(long, value_enum)]
    pub role: Option<RoleArg>,
    /// Node ID or host name
    pub node: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum AvailabilityArg {
    /// Accepts new tasks
    Active,
    /// Accepts no new tasks, keeps its running ones
    Pause,
    /// Accepts no new tasks; its tasks move to other nodes
    Drain,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum ServiceCommand {
    /// List the services of all stacks
    #[command(alias = "list")]
    Ls(ListFormat),
    /// List the tasks of services
    Ps {
        #[command(flatten)]
        list: ListFormat,
        /// Services: STACK_SERVICE, or SERVICE if the name is unique
        #[arg(required = true)]
        services: Vec<String>,
    },
    /// Show details of services as JSON
    Inspect {
        #[command(flatten)]
        format: InspectFormat,
        /// Service names
        #[arg(required = true)]
        services: Vec<String>,
    },
    /// Show the logs of a service's tasks
    Logs {
        #[command(flatten)]
        selection: LogSelection,
        #[command(flatten)]
        style: LogStyle,
        /// Service name
        service: String,
    },
    /// Set the number of replicas of services
    Scale {
        #[command(flatten)]
        wait: ServiceWait,
        /// Service and its number of replicas
        #[arg(required = true, value_name = "SERVICE=N")]
        services: Vec<String>,
    },
    /// Update the configuration of a service
    Update(Box<ServiceUpdateArgs>),
    /// Revert a service to its previous configuration
    Rollback {
        #[command(flatten)]
        wait: ServiceWait,
        /// Service name
        service: String,
    },
    /// Explain on which nodes a service's tasks can be placed, and why not on others
    Explain {
        /// Output format: `text` or `json`
        #[arg(long, value_name = "FORMAT", default_value = "text")]
        format: String,
        /// Service, or one replica: SERVICE.SLOT
        service: String,
    },
    /// Remove services and their tasks
    Rm {
        /// Service names
        #[arg(required = true)]
        services: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub struct ServiceUpdateArgs {
    #[command(flatten)]
    pub wait: ServiceWait,
    /// New image
    #[arg(long)]
    pub image: Option<String>,
    /// New number of replicas
    #[arg(long)]
    pub replicas: Option<u32>,
    /// Add or change an environment variable; repeatable
    #[arg(long, value_name = "KEY=VALUE")]
    pub env_add: Vec<String>,
    /// Remove an environment variable; repeatable
    #[arg(long, value_name = "KEY")]
    pub env_rm: Vec<String>,
    /// Add a placement constraint such as `node.labels.disk == ssd`; repeatable
    #[arg(long, value_name = "CONSTRAINT")]
    pub constraint_add: Vec<String>,
    /// Remove a placement constraint; repeatable
    #[arg(long, value_name = "CONSTRAINT")]
    pub constraint_rm: Vec<String>,
    /// Number of tasks updated at once; 0 = all
    #[arg(long, value_name = "N")]
    pub update_parallelism: Option<u32>,
    /// Delay between updates, such as 10s
    #[arg(long, value_name = "DURATION")]
    pub update_delay: Option<String>,
    /// Update order: `stop-first` or `start-first`
    #[arg(long, value_name = "ORDER")]
    pub update_order: Option<String>,
    /// Action on update failure: `pause`, `continue` or `rollback`
    #[arg(long, value_name = "ACTION")]
    pub update_failure_action: Option<String>,
    /// Recreate the tasks even if nothing changed
    #[arg(long)]
    pub force: bool,
    /// Revert to the previous configuration
    #[arg(long)]
    pub rollback: bool,
    /// Service: STACK_SERVICE, or SERVICE if the name is unique
    pub service: String,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum TaskCommand {
    /// List tasks
    #[command(alias = "list")]
    Ls(ListFormat),
    /// Explain the state and placement of a task
    Why {
        /// Output format: `text` or `json`
        #[arg(long, value_name = "FORMAT", default_value = "text")]
        format: String,
        /// Task ID or container name
        task: String,
    },
}
