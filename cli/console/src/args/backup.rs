//! Arguments of `cluster backup` and `cluster restore`.

use std::path::PathBuf;

use clap::Args;

#[derive(Debug, Args)]
pub struct ClusterBackup {
    /// File to write; `-` for standard output. Without -o and --every: show the scheduled backups
    #[arg(short = 'o', long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// File with the passphrase; `-` reads standard input; default: ask on the terminal
    #[arg(long, value_name = "FILE", conflicts_with = "public_key")]
    pub passphrase_file: Option<PathBuf>,
    /// Encrypt for the owner of this key instead of with a passphrase (`age1…`)
    #[arg(long, value_name = "KEY")]
    pub public_key: Option<String>,
    /// Create a key pair, and write the private key to this new file
    #[arg(long, value_name = "FILE", conflicts_with_all = ["public_key", "passphrase_file"])]
    pub new_key: Option<PathBuf>,
    /// Let the managers write backups at this interval, for example 6h; 0 ends them
    #[arg(long, value_name = "TIME", conflicts_with_all = ["output", "passphrase_file"])]
    pub every: Option<String>,
    /// Number of backups to keep, on all managers together
    #[arg(long, value_name = "N", default_value_t = 10, requires = "every")]
    pub keep: u32,
    /// Folder for the backups of --every, on each manager
    #[arg(value_name = "DIR", requires = "every")]
    pub folder: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct ClusterRestore {
    /// Backup to read; `-` for standard input
    pub file: PathBuf,
    /// File with the passphrase; `-` reads standard input; default: ask on the terminal
    #[arg(long, value_name = "FILE", conflicts_with = "key")]
    pub passphrase_file: Option<PathBuf>,
    /// File with the private key, for a backup that was encrypted with a public key
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// Address that other nodes connect to; default: the address of the default route
    #[arg(long, value_name = "IP[:PORT]")]
    pub advertise_addr: Option<String>,
    /// Listen address; default: all addresses, with the port of --advertise-addr
    #[arg(long, value_name = "IP[:PORT]")]
    pub listen_addr: Option<String>,
    /// Replace the cluster or the stacks of this host, or start with empty volumes
    #[arg(long)]
    pub force: bool,
}
