//! Arguments of the `ingress` commands.

use clap::{Args, Subcommand};

use super::options::ListFormat;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum IngressCommand {
    /// List the routes of all stacks with their certificates
    #[command(alias = "list")]
    Ls(ListFormat),
    /// Show the latest requests of all nodes
    Logs {
        /// Keep showing new requests
        #[arg(short = 'f', long)]
        follow: bool,
        /// Show only so many of the former requests
        #[arg(short = 'n', long, value_name = "N")]
        tail: Option<usize>,
        #[command(flatten)]
        list: ListFormat,
        /// Only the requests for this host
        #[arg(value_name = "HOST", value_parser = orch_spec::ingress::host::parse)]
        name: Option<String>,
    },
    /// Print the certificate of the local CA
    Ca,
    /// Order the certificate of a host now
    Renew {
        /// The host of a route
        #[arg(value_name = "HOST", value_parser = orch_spec::ingress::host::parse)]
        name: String,
    },
    /// Show the settings of the ingress
    Inspect {
        /// `json` for one line, or a template
        #[arg(long)]
        format: Option<String>,
    },
    /// Change the settings of the ingress on all nodes; an empty value resets any but a port
    Update(IngressUpdate),
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub struct IngressUpdate {
    /// Port of HTTP; CAs check a name on port 80
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub http_port: Option<u16>,
    /// Port of HTTPS
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub https_port: Option<u16>,
    /// Directory of the ACME CA; by default Let's Encrypt
    #[arg(long, value_name = "URL")]
    pub acme_directory: Option<String>,
    /// Root certificates for the HTTPS of that directory
    #[arg(long, value_name = "FILE")]
    pub acme_ca: Option<String>,
    /// Contact of the ACME account
    #[arg(long, value_name = "ADDRESS")]
    pub acme_email: Option<String>,
    /// Key ID of an external account (EAB), for CAs such as ZeroSSL and Google
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    pub acme_eab_kid: Option<String>,
    /// HMAC key of that account; `-` reads it from standard input
    #[arg(long, value_name = "KEY", requires = "acme_eab_kid", allow_hyphen_values = true)]
    pub acme_eab_hmac_key: Option<String>,
    /// Believe the forwarding headers and the PROXY protocol of these clients; replaces the list
    #[arg(long, value_name = "SUBNET", value_delimiter = ',')]
    pub trusted_proxy: Option<Vec<String>>,
}
