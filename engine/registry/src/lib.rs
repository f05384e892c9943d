//! The client of image registries: pull, push, login and search by the OCI distribution protocol.
//!
//! [`Registries`] is the entry: a cheaply cloned handle, one for each agent. It finds a registry's servers in the host's configuration
//! files (`configuration`), sends them requests (`transport`) with the required tokens (`session`, `token`), and returns manifests
//! ([`RemoteImage`]) and layers ([`BlobStream`]).
//!
//! *Invariants: credentials go to the host they are for, and to its token server if no third party can read them there (`realm`).
//! Everything that is read has a limit of size and of time. Nothing is stored on disk. Names are never resolved by the C library.
//! Digests of manifests and configurations are checked here, those of layers when they are unpacked.*

#![forbid(unsafe_code)]
#![expect(
    clippy::result_large_err,
    reason = "an error ends a request over the network, which costs far more than its copy"
)]

mod address;
mod answer;
mod blob;
mod body;
mod challenge;
mod configuration;
mod download;
mod endpoint;
mod failure;
mod limits;
mod login;
mod manifest;
mod name_server;
mod names;
mod page;
mod platform;
mod progress;
mod proxy;
mod pull;
mod push;
mod realm;
mod redirect;
mod retry;
mod search;
mod session;
mod sign_in;
mod signature;
mod source;
mod stamp;
mod tag;
mod tls;
mod token;
mod transport;
mod upload;
mod wait;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

pub use blob::{BlobStatus, BlobStream};
pub use download::DownloadOptions;
pub use failure::{Failure, PullError};
pub use limits::Limits;
pub use login::{Login, Logins};
pub use progress::PushProgress;
pub use pull::RemoteImage;
pub use push::{PushError, Pushed};
pub use search::{Found, SearchError};
pub use sign_in::{LoginError, SignedIn};
pub use wait::with_notes;

use configuration::{Configuration, Files};
use endpoint::{Endpoint, Purpose, Scheme};
use names::Names;
use orch_notice::Notice;
use parking_lot::Mutex;
use proxy::ProxySettings;
use session::Shared;
use transport::Transport;

/// The location of the configuration, and the limits.
#[derive(Debug, Clone)]
pub struct Options {
    /// The folder below which `etc/…` is looked for; `/` except in tests.
    pub root: PathBuf,
    /// orch's own file, when it is not `etc/orch/registries.toml`.
    pub file: Option<PathBuf>,
    /// Variables with proxies; `None` takes those of the process.
    pub environment: Option<BTreeMap<String, String>>,
    /// Bounds of time and size.
    pub limits: Limits,
}

impl Default for Options {
    fn default() -> Self {
        Self { root: PathBuf::from("/"), file: None, environment: None, limits: Limits::default() }
    }
}

/// The client of all registries. Clones share connections and tokens.
#[derive(Clone)]
pub struct Registries {
    files: Arc<Files>,
    configuration: Arc<Mutex<Arc<Configuration>>>,
    shared: Arc<Shared>,
}

impl Registries {
    /// Reads the configuration. [`Registries::warnings`] lists its mistakes.
    pub fn open(options: Options) -> Self {
        let files = Files::below(&options.root, options.file);
        let proxies = match options.environment {
            Some(variables) => ProxySettings::from_variables(|name| variables.get(name).cloned()),
            None => ProxySettings::from_variables(|name| std::env::var(name).ok()),
        };
        let names = Arc::new(Names::new(&options.root));
        let configuration = Configuration::read(&files);
        for warning in &configuration.warnings {
            tracing::warn!(%warning, "invalid registry configuration");
        }
        let transport = Transport::new(names, proxies, options.limits);
        transport.reset(&configuration.proxies);
        Self {
            files: Arc::new(files),
            configuration: Arc::new(Mutex::new(Arc::new(configuration))),
            shared: Arc::new(Shared::new(transport)),
        }
    }

    /// The mistakes in the configuration files, each with file and line.
    pub async fn warnings(&self) -> Vec<Notice> {
        self.configuration().await.warnings.clone()
    }

    /// The configuration, read again if the files changed.
    async fn configuration(&self) -> Arc<Configuration> {
        let this = self.clone();
        let read = tokio::task::spawn_blocking(move || {
            let mut kept = this.configuration.lock();
            if kept.stamp != this.files.stamp() {
                *kept = Arc::new(Configuration::read(&this.files));
                this.shared.transport.reset(&kept.proxies);
            }
            Arc::clone(&kept)
        });
        match read.await {
            Ok(configuration) => configuration,
            // The runtime is shutting down: no further request uses this.
            Err(_) => Arc::clone(&self.configuration.lock()),
        }
    }

    /// The servers to ask for a repository, the registry itself last.
    async fn endpoints(&self, registry: &str, repository: &str, purpose: Purpose) -> Result<Vec<Endpoint>, Failure> {
        let configuration = self.configuration().await;
        let mut endpoints = configuration.endpoints(registry, repository, purpose)?;
        if configuration.has_insecure_networks() {
            for endpoint in endpoints.iter_mut().filter(|endpoint| endpoint.scheme == Scheme::Https) {
                let host = configuration::without_port(&endpoint.host);
                let addresses = self.shared.transport.names.addresses(host).await.unwrap_or_default();
                if configuration.in_insecure_network(&addresses) {
                    endpoint.scheme = Scheme::Either;
                    endpoint.trust.unverified = true;
                }
            }
        }
        Ok(endpoints)
    }
}
