//! Arguments of the commands that connect to registries.

use clap::Args;

use super::options::ListFormat;

#[derive(Debug, Args)]
pub struct StackPull {
    /// Continue, and exit with 0, if some images cannot be pulled
    #[arg(long)]
    pub ignore_pull_failures: bool,
    /// Also pull the images of dependencies
    #[arg(long)]
    pub include_deps: bool,
    /// Skip images of services with a `build` section
    #[arg(long)]
    pub ignore_buildable: bool,
    /// `missing`: only images that are not on the host; `always`: all images; default: `pull_policy` of the service
    #[arg(long, value_name = "POLICY", value_parser = ["missing", "always"])]
    pub policy: Option<String>,
    /// Only these services
    pub services: Vec<String>,
}

#[derive(Debug, Args)]
pub struct StackPush {
    /// Continue, and exit with 0, if some images cannot be pushed
    #[arg(long)]
    pub ignore_push_failures: bool,
    /// Also push the images of dependencies
    #[arg(long)]
    pub include_deps: bool,
    /// Only these services
    pub services: Vec<String>,
}

#[derive(Debug, Args)]
pub struct ImagePull {
    /// Platform of the image, such as `linux/arm64` [default: that of the host]
    #[arg(long, value_name = "OS/ARCH")]
    pub platform: Option<String>,
    /// Pull all tags of the repositories
    #[arg(short = 'a', long)]
    pub all_tags: bool,
    /// Images: [REGISTRY/]NAME[:TAG][@DIGEST]
    #[arg(required = true)]
    pub images: Vec<String>,
}

#[derive(Debug, Args)]
pub struct ImagePush {
    /// Compression of uncompressed layers: every engine reads gzip; zstd is smaller and faster
    #[arg(long, value_name = "HOW", default_value = "gzip", value_parser = ["gzip", "zstd"])]
    pub compression: String,
    /// Push all local tags of the name
    #[arg(short = 'a', long)]
    pub all_tags: bool,
    /// Images: [REGISTRY/]NAME[:TAG]
    #[arg(required = true)]
    pub images: Vec<String>,
}

#[derive(Debug, Args)]
pub struct ImageSearch {
    /// Maximum number of results
    #[arg(long, value_name = "N", default_value_t = 25)]
    pub limit: u32,
    #[command(flatten)]
    pub list: ListFormat,
    /// Search term on Docker Hub; REGISTRY/TERM for another registry
    pub term: String,
}

#[derive(Debug, Args)]
pub struct Login {
    /// User name
    #[arg(short = 'u', long, value_name = "USER")]
    pub username: Option<String>,
    /// Read the password or token from standard input
    #[arg(long, conflicts_with = "password")]
    pub password_stdin: bool,
    /// Password; visible in the process list, prefer --password-stdin
    #[arg(short = 'p', long, value_name = "PASSWORD")]
    pub password: Option<String>,
    /// Registry [default: Docker Hub]
    #[arg(value_name = "REGISTRY")]
    pub server: Option<String>,
}

#[derive(Debug, Args)]
pub struct Logout {
    /// Log out from all registries
    #[arg(short = 'a', long, conflicts_with = "server")]
    pub all: bool,
    /// Registry [default: Docker Hub]
    #[arg(value_name = "REGISTRY")]
    pub server: Option<String>,
}

#[derive(Debug, Args)]
pub struct Outdated {
    #[command(flatten)]
    pub list: ListFormat,
    /// Only these services
    pub services: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Lock {
    /// Resolve the tags again
    #[arg(long)]
    pub update: bool,
    /// Only the tags of these services
    #[arg(requires = "update")]
    pub services: Vec<String>,
}

#[derive(Debug, clap::Subcommand)]
pub enum TrustCommand {
    /// Pull the images of a pattern only with a signature of this key or identity
    Add {
        /// A repository, or its beginning and `*`
        pattern: String,
        /// Public key, such as cosign.pub
        #[arg(long, value_name = "FILE", required_unless_present = "identity", conflicts_with_all = ["identity", "issuer", "trusted_root"])]
        key: Option<std::path::PathBuf>,
        /// Address or URL in the signer's certificate, or its beginning and `*`
        #[arg(long, requires = "issuer")]
        identity: Option<String>,
        /// OpenID provider of that identity
        #[arg(long, value_name = "URL")]
        issuer: Option<String>,
        /// Sigstore's trusted_root.json, in place of the built-in one
        #[arg(long, value_name = "FILE")]
        trusted_root: Option<std::path::PathBuf>,
    },
    /// List the rules
    #[command(alias = "list")]
    Ls(ListFormat),
    /// Remove the rules of a pattern
    #[command(alias = "remove")]
    Rm {
        /// The pattern
        pattern: String,
        /// Only this signer, as `ls` shows it
        #[arg(long)]
        signer: Option<String>,
    },
}
