//! Arguments of the `cluster` commands.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::ListFormat;
use super::backup::{ClusterBackup, ClusterRestore};

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum ClusterCommand {
    /// Initialize a cluster on this host; running containers are not affected
    Init(ClusterInit),
    /// Join this host to a cluster, or tell a node of it the new addresses of its managers
    Join(ClusterJoin),
    /// Leave the cluster; its containers here are removed, volumes and images are kept
    Leave {
        /// Leave even if no manager is reachable, as the last node, or with the only copy of a volume
        #[arg(long)]
        force: bool,
    },
    /// Make this manager the only voter after the majority of the managers is lost for good
    Recover(ClusterRecover),
    /// Install this version of orch on all hosts by ssh, one after the other; containers keep running
    Upgrade(super::servers::ClusterUpgrade),
    /// Print a join token
    Token(ClusterToken),
    /// Write the whole state of the cluster to an encrypted file
    Backup(ClusterBackup),
    /// Start this host with the state of a backup
    Restore(ClusterRestore),
    /// Show the state of the cluster
    #[command(alias = "status")]
    Info {
        /// Output format: `text` or `json`
        #[arg(long, value_name = "FORMAT", default_value = "text")]
        format: String,
    },
    /// List the nodes of the cluster
    #[command(alias = "list")]
    Ls(ListFormat),
    /// Show the cluster's CA (certificate authority) and what still depends on a former one
    Ca(ClusterCa),
    /// Show or switch the encryption of the containers' traffic between nodes
    Encryption {
        /// `on` or `off` switches it, `rotate` replaces all keys; nothing is interrupted
        #[arg(value_parser = ["on", "off", "rotate"])]
        change: Option<String>,
        #[command(flatten)]
        list: ListFormat,
    },
    /// Move tasks from full to empty nodes, one after the other and without an interruption; --dry-run shows the moves
    Rebalance {
        /// Move at most this many tasks
        #[arg(long, value_name = "NUMBER")]
        max: Option<usize>,
    },
    /// Manage client certificates for remote access
    #[command(subcommand)]
    Client(ClientCommand),
}

#[derive(Debug, Args)]
pub struct ClusterInit {
    /// Address that other nodes connect to; default: the address of the default route
    #[arg(long, value_name = "IP[:PORT]")]
    pub advertise_addr: Option<String>,
    /// Listen address; default: all addresses, with the port of --advertise-addr
    #[arg(long, value_name = "IP[:PORT]")]
    pub listen_addr: Option<String>,
    /// Validity of node certificates, which are renewed automatically (168h)
    #[arg(long, value_name = "TIME")]
    pub cert_expiry: Option<String>,
    /// Encrypt the containers' traffic between nodes; default: `on` if the kernel has WireGuard
    #[arg(long, value_name = "on|off", value_parser = ["on", "off"])]
    pub encryption: Option<String>,
}

#[derive(Debug, Args)]
pub struct ClusterJoin {
    /// Join token from `orch cluster token` on a manager; `-` reads standard input. A node of the cluster needs none
    #[arg(long, value_name = "TOKEN", env = "ORCH_JOIN_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// Address that other nodes connect to; default: the address of the route to the manager
    #[arg(long, value_name = "IP[:PORT]")]
    pub advertise_addr: Option<String>,
    /// Listen address; default: all addresses, with the port of --advertise-addr
    #[arg(long, value_name = "IP[:PORT]")]
    pub listen_addr: Option<String>,
    /// Addresses of one or more managers
    #[arg(value_name = "IP[:PORT]", required = true)]
    pub managers: Vec<String>,
}

#[derive(Debug, Args)]
pub struct ClusterRecover {
    /// Address that other nodes connect to from now on; default: as before
    #[arg(long, value_name = "IP[:PORT]")]
    pub advertise_addr: Option<String>,
    /// Recover even if another manager has later changes, or enough managers answer
    #[arg(long)]
    pub force: bool,
    /// Do not ask for confirmation
    #[arg(short = 'y', long)]
    pub yes: bool,
}

#[derive(Debug, Args)]
pub struct ClusterCa {
    #[command(subcommand)]
    pub command: Option<CaCommand>,
    /// Output format: `text` or `json`
    #[arg(long, value_name = "FORMAT", default_value = "text")]
    pub format: String,
}

#[derive(Debug, Subcommand)]
pub enum CaCommand {
    /// Replace the CA and all certificates; nothing is interrupted
    Rotate {
        /// Drop the former CA now, for example because its key has leaked: nodes that are off must join again
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Args)]
pub struct ClusterToken {
    /// Role of the joining node: `worker` or `manager`
    #[arg(default_value = "worker", value_parser = ["worker", "manager"])]
    pub role: String,
    /// Revoke all earlier tokens of this role
    #[arg(long)]
    pub rotate: bool,
    /// Revoke all tokens of this role without creating one
    #[arg(long, conflicts_with_all = ["rotate", "ttl", "once"])]
    pub revoke: bool,
    /// Validity of the token; 0 = unlimited
    #[arg(long, value_name = "TIME", default_value = "24h")]
    pub ttl: String,
    /// Token can be used only once
    #[arg(long)]
    pub once: bool,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum ClientCommand {
    /// Create a client certificate and write it with its key to a folder
    Create {
        /// Name of the client
        name: String,
        /// Permissions: `read`, `deploy` or `admin`
        #[arg(long, default_value = "deploy", value_parser = ["read", "deploy", "admin"])]
        role: String,
        /// Stack that the client may see and change, without access to the hosts; repeatable; default: all stacks
        #[arg(long = "stack", value_name = "STACK")]
        stacks: Vec<String>,
        /// Validity of the certificate
        #[arg(long, value_name = "TIME", default_value = "2160h")]
        ttl: String,
        /// Folder for ca.pem, cert.pem and key.pem; default: a new folder named after the client
        #[arg(short = 'o', long, value_name = "DIR")]
        out: Option<PathBuf>,
    },
    /// List client certificates
    #[command(alias = "list")]
    Ls(ListFormat),
    /// Revoke client certificates
    #[command(alias = "revoke")]
    Rm {
        /// Names from `ls`; without the part after the dot, all certificates of that client
        #[arg(required = true)]
        names: Vec<String>,
    },
}
