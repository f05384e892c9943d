//! Arguments of `ui`.

use clap::Args;

#[derive(Debug, Args)]
pub struct Ui {
    /// Serve the web UI at this loopback address; port 0 is a free one
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:0")]
    pub listen: String,
    /// Refuse every change
    #[arg(long)]
    pub read_only: bool,
    /// Only print the address; do not open a browser
    #[arg(long)]
    pub no_open: bool,
}
