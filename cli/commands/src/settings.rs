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

/// Progress output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    /// One line per resource, redrawn in place.
    Tty,
    /// One line per change.
    Plain,
    /// One JSON object per change.
    Json,
    /// Nothing.
    Quiet,
}

/// Settings of one command.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    /// The words, streams and exit codes of the command.
    pub dialect: Dialect,
    /// Stack files as given; empty = search for one.
    pub files: Vec<String>,
    /// Stack name as given.
    pub project_name: Option<String>,
    /// `--copy`.
    pub copy: Option<String>,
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
    /// `--progress plain` was given: builds also print the output of their steps.
    pub shows_output: bool,
    /// Node that builds images; `None` = the connected one.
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
    /// Set by the command's clients when the cluster replaces its CA.
    pub has_new_ca: Arc<AtomicBool>,
}

impl Settings {
    /// Resolves the settings.
    ///
    /// # Errors
    /// When `--host` or the context is invalid.
    pub(crate) fn new(global: &Global, dialect: Dialect) -> Result<Self, Failure> {
        let variable = |name: &str| std::env::var_os(name).filter(|v| !v.is_empty());
        let run_dir = folders::run_dir().map_err(|error| Failure::new(Exit::Failed, error.to_string()))?;
        let data_dir = folders::data_dir();
        let target = target(global)?;
        let has_new_ca = Arc::default();
        let (socket, remote) = match &target {
            None => (run_dir.join("orch.sock"), None),
            Some(target) => match target.host.strip_prefix("unix://") {
                Some(path) if path.starts_with('/') => (PathBuf::from(path), None),
                _ => (PathBuf::new(), Some(remote(target, &has_new_ca)?)),
            },
        };
        let certificates = target.as_ref().filter(|target| target.host.starts_with("tcp://")).map(certificates);
        let start_agent = target.is_none();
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
        let or = |typed: &[String], fallback: Vec<String>| if typed.is_empty() { fallback } else { typed.to_vec() };
        Ok(Self {
            dialect,
            files: global.files.clone(),
            project_name: global.project_name.clone(),
            copy: global.copy.clone(),
            host: target.map(|target| target.host),
            target_variable: global
                .host
                .clone()
                .map(|host| ("ORCH_HOST", host))
                .or(global.context.clone().map(|name| ("ORCH_CONTEXT", name))),
            project_directory: global
                .project_directory
                .clone()
                .or(std::env::var_os("ORCH_PROJECT_DIRECTORY").filter(|it| !it.is_empty()).map(PathBuf::from)),
            profiles: or(&global.profiles, list("COMPOSE_PROFILES", ',')),
            typed_env_files: global.env_files.clone(),
            env_files: or(&global.env_files, list("COMPOSE_ENV_FILES", ',')),
            socket,
            remote,
            certificates,
            start_agent,
            data_dir,
            run_dir,
            instance: std::env::var("ORCH_INSTANCE").unwrap_or_default(),
            progress,
            builder: None,
            shows_output: mode == ProgressMode::Plain && !global.quiet,
            color_stdout: color(std::io::stdout().is_terminal()),
            color_stderr: color(stderr),
            quiet: global.quiet,
            verbose: global.verbose,
            dry_run: global.dry_run,
            all_resources: global.all_resources,
            locked: global.locked,
            remove_orphans: yes("COMPOSE_REMOVE_ORPHANS"),
            reports_to_github: false,
            stale_index: StaleIndex::default(),
            has_new_ca,
        })
    }

    /// The settings of a command that reports to GitHub Actions, if it runs there.
    pub(crate) fn reporting_to_github(&self) -> Self {
        Self { reports_to_github: printer::is_on_github(), ..self.clone() }
    }

    /// For a wait whose steps the command prints itself.
    pub(crate) fn without_progress(&self) -> Self {
        Self { progress: Progress::Quiet, ..self.clone() }
    }

    /// Prints an error and returns its exit code.
    pub(crate) fn report(&self, error: &anyhow::Error) -> Exit {
        printer::failure(error, self.color_stderr, self.dialect)
    }

    /// Checks the syntax of a host without connecting to it.
    ///
    /// # Errors
    /// When it is invalid.
    pub(crate) fn check_host(host: &str) -> Result<(), Failure> {
        let absolute = host.strip_prefix("unix://").is_some_and(|path| path.starts_with('/'));
        let named = host.strip_prefix("tcp://").is_some_and(|address| !address.is_empty());
        if absolute || named { Ok(()) } else { ssh(host).map(drop) }
    }
}

/// Host that commands connect to; `None` = this host.
///
/// # Errors
/// When both options are given, or the context does not exist.
fn target(global: &Global) -> Result<Option<Context>, Failure> {
    let variable = |name: &str| std::env::var(name).ok().filter(|v| !v.is_empty());
    let host = |host: String| Some(Context { host, ..Context::default() });
    match (&global.host, &global.context) {
        (Some(_), Some(_)) => return Err(Failure::usage("--host and --context cannot be combined")),
        (Some(typed), None) => return Ok(host(typed.clone())),
        (None, Some(name)) if name == DEFAULT_CONTEXT => return Ok(None),
        (None, Some(name)) => return Ok(Contexts::read()?.find(name)?.cloned()),
        (None, None) => {}
    }
    if let Some(named) = variable("ORCH_HOST") {
        return Ok(host(named));
    }
    let known = Contexts::read()?;
    let name = variable("ORCH_CONTEXT").unwrap_or_else(|| known.current.clone());
    Ok(known.find(&name)?.cloned())
}

/// Endpoint of another host: `tcp://` with a client certificate, or `ssh://` with the user's ssh configuration.
fn remote(target: &Context, has_new_ca: &Arc<AtomicBool>) -> Result<Endpoint, Failure> {
    let host = target.host.as_str();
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
    let rest = host.strip_prefix("ssh://").ok_or_else(invalid)?.trim_end_matches('/');
    let (target, port) = match rest.rsplit_once(':') {
        Some((target, port)) if port.parse::<u16>().is_ok() => (target, Some(port)),
        _ => (rest, None),
    };
    // ssh would parse a target that begins with a dash as an option.
    if target.is_empty() || target.starts_with('-') || target.contains(char::is_whitespace) {
        return Err(invalid());
    }
    let program = std::env::var("ORCH_SSH").ok().filter(|p| !p.is_empty()).unwrap_or_else(|| "ssh".to_owned());
    let mut words = vec![program, "-T".to_owned()];
    words.extend(port.into_iter().flat_map(|port| ["-p".to_owned(), port.to_owned()]));
    words.extend(["--", target, "orch", "system", "dial-stdio"].map(str::to_owned));
    Ok(Endpoint::Program(words))
}

/// Folder with ca.pem, cert.pem and key.pem.
fn certificates(target: &Context) -> PathBuf {
    let variable = |name: &str| std::env::var_os(name).filter(|v| !v.is_empty()).map(PathBuf::from);
    let usual = || variable("ORCH_CERT_PATH").unwrap_or_else(|| variable("HOME").unwrap_or_default().join(".orch"));
    target.cert_path.clone().unwrap_or_else(usual)
}
