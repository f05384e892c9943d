//! Settings of a command: global options and environment variables, resolved once before it runs.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use clap::ValueEnum;
use orch_api::client::{Endpoint, StaleIndex};
use orch_api::cluster::PORT;
use orch_api::tls::{Credentials, MANAGER_NAME, Trust, client_config};
use orch_launch::folders;

use crate::args::{ColorMode, Global, ProgressMode};
use crate::contexts::{Context, Contexts, DEFAULT_CONTEXT};
use crate::dialect::Dialect;
use crate::exit::{Exit, Failure};
use crate::printer;
use crate::remote::Remote;
use crate::ssh::Ssh;

/// Progress output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// One line per resource, redrawn in place.
    Tty,
    /// One line per change.
    Plain,
    /// One JSON object per change.
    Json,
    /// Nothing.
    Quiet,
}

/// Which hosts of a context may carry out a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// Any manager.
    Cluster,
    /// Only the context's own host: the command is about that machine.
    Host,
    /// That host in whichever cluster it is now: the command puts it into one.
    AnyCluster,
    /// This machine, unless an option names another.
    Local,
}

/// Settings of one command.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The words, streams and exit codes of the command.
    pub dialect: Dialect,
    /// Stack files as given; empty = search for one.
    pub files: Vec<String>,
    /// Stack name as given.
    pub project_name: Option<String>,
    /// `--copy`.
    pub copy: Option<String>,
    /// The host names of the agent's stacks, for a command that deploys a copy.
    pub known_hosts: Option<orch_spec::copy::KnownHosts>,
    /// The address of the agent, if it is not the default one.
    pub host: Option<String>,
    /// `--host` or `--context` as a variable, for a command that orch runs.
    pub target_variable: Option<(&'static str, String)>,
    /// Base folder of relative paths.
    pub project_directory: Option<PathBuf>,
    /// Enabled profiles.
    pub profiles: Vec<String>,
    /// Files with variables for interpolation, instead of `.env`.
    pub env_files: Vec<String>,
    /// Only those of `--env-file`.
    pub typed_env_files: Vec<String>,
    /// Socket of the agent.
    pub socket: PathBuf,
    /// Agent of another host.
    pub remote: Option<Endpoint>,
    /// What chooses that host, unless it is a single one by TLS.
    pub hosts: Option<Arc<Remote>>,
    /// The name of the context, if the host is that of one.
    pub context: Option<String>,
    /// The command line names neither that context nor a host, so the user may think of another one.
    pub is_context_implied: bool,
    /// Folder of the client certificate for it.
    pub certificates: Option<PathBuf>,
    /// Whether to start an agent if none is running: only for the default socket; with an explicit `--host` the agent must exist.
    pub start_agent: bool,
    /// Data directory of an agent that this command starts.
    pub data_dir: PathBuf,
    /// Run directory of that agent.
    pub run_dir: PathBuf,
    /// Instance name of that agent.
    pub instance: String,
    /// Progress output.
    pub progress: Progress,
    /// The node that builds images, as typed after `--builder`; `None` = the connected one.
    pub builder: Option<String>,
    /// Whether stdout is coloured.
    pub color_stdout: bool,
    /// Whether stderr is coloured.
    pub color_stderr: bool,
    /// Print only names and IDs.
    pub quiet: bool,
    /// `watch` names each batch of changed files.
    pub verbose: bool,
    /// Show changes without applying them.
    pub dry_run: bool,
    /// Include resources that no service uses.
    pub all_resources: bool,
    /// Every image needs an entry in the lock file.
    pub locked: bool,
    /// `down` with service names also removes containers of services that are no longer in the file.
    pub remove_orphans: bool,
    /// Write annotations and a summary for GitHub Actions.
    pub reports_to_github: bool,
    /// Set by the command's clients when an answer may be outdated.
    pub stale_index: StaleIndex,
    /// Shared by the command's clients, so that only the first one waits for a frozen agent.
    pub watchdog: orch_api::client::Watchdog,
    /// Set by the command's clients when the cluster replaces its CA.
    pub has_new_ca: Arc<AtomicBool>,
}

impl Global {
    /// `--project-directory`, or its variable.
    pub fn project_folder(&self) -> Option<PathBuf> {
        let variable = || std::env::var_os("ORCH_PROJECT_DIRECTORY").filter(|folder| !folder.is_empty());
        self.project_directory.clone().or_else(|| variable().map(PathBuf::from))
    }
}

impl Settings {
    /// Resolves the settings.
    ///
    /// # Errors
    /// When `--host` or the context is invalid.
    pub fn new(global: &Global, dialect: Dialect, reach: Reach) -> Result<Self, Failure> {
        let variable = |name: &str| std::env::var_os(name).filter(|v| !v.is_empty());
        let run_dir = folders::run_dir().map_err(|error| Failure::new(Exit::Failed, error.to_string()))?;
        let data_dir = folders::data_dir();
        let is_typed = global.host.is_some() || global.context.is_some();
        let target = if reach == Reach::Local && !is_typed { None } else { target(global)? };
        let stderr = std::io::stderr().is_terminal();
        let dumb = variable("TERM").is_some_and(|term| term == "dumb");
        let color = |terminal: bool| match global.color {
            ColorMode::Always => true,
            ColorMode::Never => false,
            ColorMode::Auto if variable("COMPOSE_ANSI").is_some_and(|when| when == "always") => true,
            ColorMode::Auto if variable("COMPOSE_ANSI").is_some_and(|when| when == "never") => false,
            ColorMode::Auto => terminal && !dumb && variable("NO_COLOR").is_none(),
        };
        let compose = std::env::var("COMPOSE_PROGRESS").ok();
        let compose = compose.and_then(|mode| ProgressMode::from_str(&mode, true).ok());
        let mode =
            if global.progress == ProgressMode::Auto { compose.unwrap_or(global.progress) } else { global.progress };
        let progress = match mode {
            _ if global.quiet => Progress::Quiet,
            ProgressMode::Tty => Progress::Tty,
            ProgressMode::Plain => Progress::Plain,
            ProgressMode::Json => Progress::Json,
            ProgressMode::Quiet => Progress::Quiet,
            ProgressMode::Auto if stderr && !dumb => Progress::Tty,
            ProgressMode::Auto => Progress::Plain,
        };
        let list = |name: &str, separator: char| -> Vec<String> {
            let text = std::env::var(name).unwrap_or_default();
            text.split(separator).map(str::trim).filter(|s| !s.is_empty()).map(str::to_owned).collect()
        };
        let yes = |name: &str| orch_spec::load::is_true(&std::env::var(name).unwrap_or_default());
        if yes("COMPOSE_STATUS_STDOUT") {
            printer::print_messages_to_stdout();
        }
        crate::next_step::remember(global, crate::grammar::takes_option);
        if global.quiet {
            printer::silence_notes();
        }
        if progress == Progress::Json {
            printer::print_messages_as_json();
        }
        let or = |typed: &[String], fallback: Vec<String>| if typed.is_empty() { fallback } else { typed.to_vec() };
        let local = Self {
            dialect,
            files: global.files.clone(),
            project_name: global.project_name.clone(),
            copy: global.copy.clone(),
            known_hosts: None,
            host: None,
            target_variable: global
                .host
                .clone()
                .map(|host| ("ORCH_HOST", host))
                .or(global.context.clone().map(|name| ("ORCH_CONTEXT", name))),
            project_directory: global.project_folder(),
            profiles: or(&global.profiles, list("COMPOSE_PROFILES", ',')),
            typed_env_files: global.env_files.clone(),
            env_files: or(&global.env_files, list("COMPOSE_ENV_FILES", ',')),
            socket: run_dir.join("orch.sock"),
            remote: None,
            hosts: None,
            context: None,
            is_context_implied: !is_typed,
            certificates: None,
            start_agent: true,
            data_dir,
            run_dir,
            instance: std::env::var("ORCH_INSTANCE").unwrap_or_default(),
            progress,
            builder: None,
            color_stdout: color(std::io::stdout().is_terminal()),
            color_stderr: progress != Progress::Json && color(stderr),
            quiet: global.quiet,
            verbose: global.verbose,
            dry_run: global.dry_run,
            all_resources: global.all_resources,
            locked: global.locked,
            remove_orphans: yes("COMPOSE_REMOVE_ORPHANS"),
            reports_to_github: false,
            stale_index: StaleIndex::default(),
            watchdog: orch_api::client::Watchdog::default(),
            has_new_ca: Arc::default(),
        };
        match target {
            Some((name, context)) => local.aimed_at(name, context, reach),
            None => Ok(local),
        }
    }

    /// The same settings for the hosts of a context; `name` is `None` for one that is not stored.
    ///
    /// # Errors
    /// When a host is invalid, or needs a certificate that is not there.
    pub fn aimed_at(&self, name: Option<String>, context: Context, reach: Reach) -> Result<Self, Failure> {
        let certificates = context.host.starts_with("tcp://").then(|| certificates(&context));
        let (host, start_agent) = (Some(context.host.clone()), false);
        let aimed =
            Self { host, context: name.clone(), certificates, start_agent, remote: None, hosts: None, ..self.clone() };
        if let Some(path) = context.host.strip_prefix("unix://").filter(|path| path.starts_with('/')) {
            return Ok(Self { socket: PathBuf::from(path), ..aimed });
        }
        let urls = if reach == Reach::Cluster { context.hosts() } else { vec![context.host.clone()] };
        let endpoint = |url: String| remote(&url, &context, &self.has_new_ca).map(|endpoint| (url, endpoint));
        let hosts = urls.into_iter().map(endpoint).collect::<Result<Vec<_>, _>>()?;
        if let ([(_, only @ Endpoint::Tls { .. })], None) = (&hosts[..], &name) {
            return Ok(Self { socket: PathBuf::new(), remote: Some(only.clone()), ..aimed });
        }
        let hosts = Remote::new(hosts, name.filter(|_| reach != Reach::AnyCluster).map(|name| (name, context)));
        Ok(Self { socket: PathBuf::new(), remote: Some(Endpoint::Other(hosts.clone())), hosts: Some(hosts), ..aimed })
    }

    /// The settings of a command that reports to GitHub Actions, if it runs there.
    pub fn reporting_to_github(&self) -> Self {
        Self { reports_to_github: printer::is_on_github(), ..self.clone() }
    }

    /// For a wait whose steps the command prints itself.
    pub fn without_progress(&self) -> Self {
        Self { progress: Progress::Quiet, ..self.clone() }
    }

    /// Prints an error and returns its exit code.
    pub fn report(&self, error: &anyhow::Error) -> Exit {
        printer::failure(error, self.color_stderr, self.dialect)
    }

    /// Checks the syntax of a host without connecting to it.
    ///
    /// # Errors
    /// When it is invalid.
    pub fn check_host(host: &str) -> Result<(), Failure> {
        let absolute = host.strip_prefix("unix://").is_some_and(|path| path.starts_with('/'));
        let named = host.strip_prefix("tcp://").is_some_and(|address| !address.is_empty());
        if absolute || named { Ok(()) } else { ssh(host).map(drop) }
    }
}

/// Host that commands connect to, with the name of its context; `None` = this host.
///
/// # Errors
/// When both options are given, or the context does not exist.
fn target(global: &Global) -> Result<Option<(Option<String>, Context)>, Failure> {
    let variable = |name: &str| std::env::var(name).ok().filter(|v| !v.is_empty());
    let host = |host: String| Some((None, Context { host, ..Context::default() }));
    let named =
        |known: &Contexts, name: &str| Ok(known.find(name)?.map(|context| (Some(name.to_owned()), context.clone())));
    match (&global.host, &global.context) {
        (Some(_), Some(_)) => return Err(Failure::usage("--host and --context cannot be combined")),
        (Some(typed), None) => return Ok(host(typed.clone())),
        (None, Some(name)) if name == DEFAULT_CONTEXT => return Ok(None),
        (None, Some(name)) => return named(&Contexts::read()?, name),
        (None, None) => {}
    }
    if let Some(named) = variable("ORCH_HOST") {
        return Ok(host(named));
    }
    let known = Contexts::read()?;
    named(&known, &variable("ORCH_CONTEXT").unwrap_or_else(|| known.current.clone()))
}

/// Endpoint of another host: `tcp://` with a client certificate, or `ssh://` with the user's ssh configuration.
fn remote(host: &str, target: &Context, has_new_ca: &Arc<AtomicBool>) -> Result<Endpoint, Failure> {
    if let Some(address) = host.strip_prefix("tcp://") {
        let address = address.trim_end_matches('/');
        let has_port = address.rsplit_once(':').is_some_and(|(before, port)| {
            port.parse::<u16>().is_ok() && (!before.contains(':') || before.ends_with(']'))
        });
        let address = if has_port { address.to_owned() } else { format!("{address}:{PORT}") };
        let folder = certificates(target);
        let prepared = Credentials::read(&folder).and_then(|own| {
            let trust = Trust::Watched(own.authorities.clone(), has_new_ca.clone());
            client_config(trust, Some(&own))
        });
        let config = prepared.map_err(|e| {
            let source = std::error::Error::source(&e).map(|s| format!(": {s}")).unwrap_or_default();
            Failure::usage(format!("--host {host} needs a client certificate: {e}{source}")).hint(
                "create one with `orch cluster client create NAME` on a manager and set ORCH_CERT_PATH to its folder",
            )
        })?;
        return Ok(Endpoint::Tls { address, name: MANAGER_NAME.to_owned(), config });
    }
    ssh(host)
}

/// Endpoint behind ssh.
fn ssh(host: &str) -> Result<Endpoint, Failure> {
    let invalid = || {
        Failure::usage(format!("--host {host} is invalid"))
            .hint("use unix:///path/to/orch.sock, tcp://HOST[:PORT] or ssh://[USER@]HOST[:PORT]")
    };
    Ok(Endpoint::Other(Arc::new(Ssh::from_url(host).ok_or_else(invalid)?)))
}

/// Folder with ca.pem, cert.pem and key.pem.
fn certificates(target: &Context) -> PathBuf {
    let variable = |name: &str| std::env::var_os(name).filter(|v| !v.is_empty()).map(PathBuf::from);
    let usual = || variable("ORCH_CERT_PATH").unwrap_or_else(|| variable("HOME").unwrap_or_default().join(".orch"));
    target.cert_path.clone().unwrap_or_else(usual)
}
