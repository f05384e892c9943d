//! `RUN`: a command in a container on the stage's layers. Its writes are the next layer.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use nix::fcntl::OFlag;
use orch_dockerfile::plan::Run;
use orch_engine::config::{ContainerConfig, ContainerId, Logging, NetworkNs, Resources};
use orch_engine::engine::{Engine, EngineError};
use orch_engine::image::Platform;
use orch_engine::logs::reader::LogQuery;
use orch_engine::privilege::Privilege;
use orch_engine::root::Root;

use crate::cancel::Cancel;
use crate::error::StepFailure;
use crate::event::Event;
use crate::excess::Excess;
use crate::host::{Connection, Host};
use crate::key::Key;
use crate::mount::Mounts;
use crate::request::Settings;

/// Marks the containers of builds: those of an agent that was killed are removed by the next one.
pub(crate) const BUILD_LABEL: &str = "io.orch.build";
/// Size of each of the two log files that buffer output for a slow client.
const LOG_FILE_BYTES: u64 = 64 << 20;
/// The last lines of a failed command, which have its error.
const ERROR_LINES: u64 = 20;
/// Lines that come within this time are reported together.
const OUTPUT_INTERVAL: Duration = Duration::from_millis(50);
/// Output is reported at once when it reaches this size.
const OUTPUT_BYTES: usize = 16 << 10;
/// Lines between the log and the report: enough for both to work at once.
const WAITING_LINES: usize = 256;
/// BuildKit's host name. It is fixed, because programs write it into files.
const HOST_NAME: &str = "buildkitsandbox";
/// The build argument that sets another one.
pub(crate) const HOST_NAME_ARGUMENT: &str = "BUILDKIT_SANDBOX_HOSTNAME";
/// The error of execve(2) for a program of another CPU.
const FOREIGN_PROGRAM: &str = "exec format error";

/// The part of a command's keys that its instruction decides. Proxies, secrets and host names have no part in it.
pub(crate) fn describe(key: &mut Key, run: &Run) {
    key.texts(run.args.iter().map(String::as_str));
    key.number(run.env.len() as u64);
    for (name, value) in &run.env {
        key.text(name).text(value);
    }
    key.text(&run.working_dir).text(&run.user).text(&format!("{:?}", run.network)).number(run.privileged.into());
    key.number(run.scripts.len() as u64);
    for (path, text) in &run.scripts {
        key.text(path).text(text);
    }
}

/// A command to run.
pub(crate) struct Command<'c> {
    pub(crate) engine: &'c Engine,
    pub(crate) host: &'c dyn Host,
    pub(crate) settings: &'c Settings,
    pub(crate) cancel: &'c Cancel,
    pub(crate) run: &'c Run,
    pub(crate) platform: &'c Platform,
    /// The host name, if the build sets one.
    pub(crate) host_name: Option<&'c String>,
    /// The step's index in the plan.
    pub(crate) index: usize,
    /// The layers below, lowest first.
    pub(crate) lower: Vec<PathBuf>,
}

/// A container that is removed when this is dropped.
pub(crate) struct StepContainer<'c> {
    engine: &'c Engine,
    pub(crate) id: ContainerId,
}

impl Drop for StepContainer<'_> {
    fn drop(&mut self) {
        match self.engine.remove(&self.id, true, true) {
            Ok(()) | Err(EngineError::NotFound { .. }) => {}
            Err(error) => {
                tracing::warn!(container = %self.id, error = orch_engine::chain(&error), "cannot remove a build container");
            }
        }
    }
}

/// A network that is released when this is dropped.
struct Connected<'c> {
    host: &'c dyn Host,
    connection: Option<Connection>,
}

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        if let Some(connection) = self.connection.take() {
            self.host.disconnect(connection);
        }
    }
}

impl<'c> Command<'c> {
    /// Runs the command until it exits. The container keeps its files, also after a failure.
    pub(crate) fn execute(&self, mounts: Mounts) -> Result<(StepContainer<'c>, Result<(), StepFailure>), StepFailure> {
        let connected = Connected { host: self.host, connection: Some(self.host.connect(self.run.network)?) };
        let network = connected.connection.as_ref().map_or(NetworkNs::None, |it| it.namespace.clone());
        let resolv_conf = connected.connection.as_ref().and_then(|it| it.resolv_conf.clone());
        let id = ContainerId(random_id()?);
        let config = self.config(&id, &mounts, resolv_conf);
        self.engine.create(config)?;
        let container = StepContainer { engine: self.engine, id };
        // Proxies and secrets are variables of the process only: they are never on disk.
        let mut env: Vec<String> = self.run.proxies.iter().map(|(name, value)| format!("{name}={value}")).collect();
        env.extend(mounts.env.iter().cloned());
        let ended = std::thread::scope(|scope| {
            let started = self.engine.start_with(
                &container.id,
                orch_engine::engine::StartSettings { network: Some(network), env, ..Default::default() },
            );
            // A command that exits at once has output, too.
            let following = started.is_ok().then(|| scope.spawn(|| self.follow(&container.id)));
            let ended = started.map_err(|error| self.not_started(error)).and_then(|_| self.wait(&container.id));
            if ended.is_err() {
                // Ends the log, too.
                self.engine.stop(&container.id, Some(libc::SIGKILL), Some(0)).ok();
            }
            following.map(std::thread::ScopedJoinHandle::join);
            ended
        });
        Ok((container, ended))
    }

    fn not_started(&self, error: EngineError) -> StepFailure {
        let host = Platform::host();
        match error {
            EngineError::NotStarted { message, .. }
                if self.platform.architecture != host.architecture
                    && message.to_lowercase().contains(FOREIGN_PROGRAM) =>
            {
                let text = format!("this host ({host}) cannot run programs for {}", self.platform);
                StepFailure::new(text).hint(
                    "install an emulator that registers with binfmt_misc, as the package `qemu-user-static` does, or build \
                     on a node with that platform; steps that only copy files work for all platforms",
                )
            }
            EngineError::NotStarted { code, message } => {
                StepFailure { exit_code: Some(code), ..StepFailure::new(message) }
            }
            other => other.into(),
        }
    }

    fn wait(&self, id: &ContainerId) -> Result<(), StepFailure> {
        loop {
            let state = self.engine.wait(id, Some(crate::CANCEL_CHECK_INTERVAL))?;
            if !state.phase.is_alive() {
                let code = state.exit_code.unwrap_or(125);
                if code == 0 {
                    return Ok(());
                }
                let command = self.run.args.last().map(|arg| arg.trim()).unwrap_or_default();
                let command: String = command.lines().next().unwrap_or_default().chars().take(200).collect();
                let mut failure = StepFailure::new(format!("the command `{command}` exited with code {code}"));
                if state.oom_killed {
                    failure = failure.hint("it ran out of memory");
                } else if self.lacks_ids(id) {
                    failure = failure.hint(
                        "orch has no subordinate ids here, so a step cannot change its user; `USER` works, \
                         and `orch system doctor` says how to get more ids",
                    );
                }
                let failure = failure.explain_full_disk(self.engine.images());
                return Err(StepFailure { exit_code: Some(code), ..failure });
            }
            self.cancel.check()?;
        }
    }

    /// Whether a command has ended with the kernel's error for an id that does not exist, or for setting groups.
    fn lacks_ids(&self, id: &ContainerId) -> bool {
        if !Privilege::current().has_one_id() {
            return false;
        }
        let log = self.engine.logs(id, LogQuery { tail: Some(ERROR_LINES), ..LogQuery::default() });
        log.into_iter()
            .flatten()
            .map_while(Result::ok)
            .map(|line| line.text.to_lowercase())
            .any(|line| line.contains("invalid argument") || line.contains("groups") && line.contains("not permitted"))
    }

    /// Reports the output, also that of a command which then is silent.
    fn follow(&self, id: &ContainerId) {
        let (sender, lines) = mpsc::sync_channel(WAITING_LINES);
        std::thread::scope(|scope| {
            scope.spawn(move || {
                let log = self.engine.logs(id, LogQuery { follow: true, ..LogQuery::default() });
                // An error means that the reporting thread has ended.
                log.into_iter().flatten().flatten().try_for_each(|line| sender.send(line.text)).ok();
            });
            self.report(&lines);
        });
    }

    fn report(&self, lines: &Receiver<String>) {
        let report = |text: String| {
            if !text.is_empty() {
                self.host.report(Event::Output { index: self.index, text });
            }
        };
        let mut excess = Excess::default();
        while let Ok(mut text) = lines.recv() {
            let begun = Instant::now();
            while text.len() <= OUTPUT_BYTES
                && let Ok(line) = lines.recv_timeout(OUTPUT_INTERVAL.saturating_sub(begun.elapsed()))
            {
                text.push_str(&line);
            }
            report(excess.pass(text));
        }
        report(excess.end());
    }

    fn config(&self, id: &ContainerId, mounts: &Mounts, resolv_conf: Option<String>) -> ContainerConfig {
        let run = self.run;
        let settings = self.settings;
        let mut config = ContainerConfig::new(id.clone(), format!("build-{}", id.short()), &[]);
        config.group.clone_from(&settings.group);
        config.layers = Some(self.lower.clone());
        config.process.args.clone_from(&run.args);
        // Unlike containers, commands of a build do not get their host's name as a variable.
        config.process.env = vec!["HOSTNAME".into()];
        config.process.env.extend(run.env.iter().map(|(name, value)| format!("{name}={value}")));
        config.process.cwd.clone_from(&run.working_dir);
        config.process.user.clone_from(&run.user);
        config.process.ulimits.clone_from(&settings.ulimits);
        config.hostname = self.host_name.map_or(HOST_NAME, String::as_str).to_owned();
        config.privileged = run.privileged;
        config.shm_size = settings.shm_size;
        config.resources = Resources { pids: settings.max_processes, ..Resources::default() };
        config.mounts = mounts.mounts.clone();
        config.files.clone_from(&mounts.files);
        let own: String = settings.extra_hosts.iter().map(|(name, address)| format!("{address}\t{name}\n")).collect();
        let name = &config.hostname;
        config.etc_hosts =
            Some(format!("127.0.0.1\tlocalhost {name}\n::1\tlocalhost ip6-localhost ip6-loopback\n{own}"));
        config.etc_resolv_conf = resolv_conf;
        config.logging = Logging { max_size: LOG_FILE_BYTES, max_file: 2, none: false, joined: true };
        config.labels.insert(BUILD_LABEL.into(), String::new());
        config.ephemeral = true;
        // As the agent records it for its own containers.
        config.caller = serde_json::json!({"created_at": jiff::Timestamp::now().as_nanosecond() as i64});
        config
    }
}

fn random_id() -> io::Result<String> {
    let mut bytes = [0_u8; 32];
    io::Read::read_exact(&mut File::open("/dev/urandom")?, &mut bytes)?;
    Ok(hex::encode(bytes))
}

/// Directories that Docker's runtime creates in an image without them.
const RUNTIME_DIRECTORIES: [&str; 3] = ["dev", "proc", "sys"];

/// Adds the directories that every runtime needs, if the stage has none.
pub(crate) fn add_runtime_directories(stage: &Root, layer: &Path) -> io::Result<()> {
    for name in RUNTIME_DIRECTORIES {
        if matches!(stage.open(name, OFlag::O_PATH | OFlag::O_NOFOLLOW), Err(error) if error.kind() == io::ErrorKind::NotFound)
        {
            match std::fs::create_dir(layer.join(name)) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                _ => std::fs::set_permissions(layer.join(name), Permissions::from_mode(0o755))?,
            }
        }
    }
    Ok(())
}

/// Removes mount points that the runtime has created, if they are still empty.
pub(crate) fn remove_mount_points(layer: &Path, missing: &[PathBuf]) -> io::Result<()> {
    for path in missing {
        let path = layer.join(path);
        let Ok(stat) = path.symlink_metadata() else { continue };
        let removed = if stat.is_dir() {
            std::fs::remove_dir(&path)
        } else if stat.is_file() && stat.len() == 0 {
            std::fs::remove_file(&path)
        } else {
            continue;
        };
        match removed {
            Err(error) if error.kind() != io::ErrorKind::DirectoryNotEmpty => return Err(error),
            _ => {}
        }
    }
    Ok(())
}
