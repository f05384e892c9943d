//! An isolated machine that runs `orch`, with everything that a scenario does on it.

use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::ops::Deref;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicI64, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::Pid;
use serde_json::Value;

use crate::binary::binary;
use crate::host_kind::{HostKind, USER};
use crate::http;
use crate::image;
use crate::machine::{Machine, Place};
use crate::output::Output;
use crate::process::Identity;
use crate::terminal::Terminal;
use crate::traces::{Traces, tree};
use crate::wait::{WAIT_TIMEOUT, eventually, note_long_wait, until};

/// The run directory; /run is the machine's own.
pub const RUN: &str = "/run/orch";

/// The configuration of image registries, beside the host's other folders.
const REGISTRIES_FILE: &str = "registries.toml";
/// Tests contact no registry but those that they start themselves.
const BLOCK_ALL_REGISTRIES: &str = "[registry.\"*\"]\nblocked = true\n";
/// No command of a scenario takes this long; catches hangs.
const COMMAND_TIMEOUT: Duration = WAIT_TIMEOUT.saturating_mul(4);
/// How long the remains of a command may take to disappear: less than the minute after which an idle agent exits and takes them along.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

/// An isolated machine that runs `orch`; everything on it ends with the value.
#[derive(Debug)]
pub struct Host {
    machine: Machine,
    kind: HostKind,
    instance: String,
    temporary: tempfile::TempDir,
    before: Traces,
    program: Mutex<Option<PathBuf>>,
    /// Offset of orch's clock in seconds, from the next start of the agent on.
    pub clock_offset_seconds: AtomicI64,
    has_default_timers: bool,
    /// How long cleanup may take after the command that triggers it: the kernel deletes networks asynchronously.
    pub cleanup_timeout: Duration,
}

impl Deref for Host {
    type Target = Machine;

    fn deref(&self) -> &Machine {
        &self.machine
    }
}

impl Host {
    /// An empty machine: no agent, no image.
    ///
    /// # Panics
    /// When it cannot be created.
    #[must_use]
    #[track_caller]
    pub fn new() -> Self {
        Self::of_kind(HostKind::from_environment())
    }

    /// An empty machine of this kind.
    ///
    /// # Panics
    /// When it cannot be created.
    #[must_use]
    #[track_caller]
    pub fn of_kind(kind: HostKind) -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let machine = Machine::new().unwrap_or_else(|e| panic!("no machine for this scenario: {e:#}"));
        // No instance's name is part of another's.
        let instance = format!("t{}n{}z", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let temporary =
            tempfile::Builder::new().prefix("orch-test-").tempdir().expect("a temporary folder can be created");
        for folder in ["work", "data"] {
            std::fs::create_dir(temporary.path().join(folder)).expect("a folder can be created");
        }
        std::fs::write(temporary.path().join(REGISTRIES_FILE), BLOCK_ALL_REGISTRIES).expect("a file can be written");
        kind.set_up(&machine, temporary.path(), RUN).unwrap_or_else(|e| panic!("no user for this scenario: {e:#}"));
        let before =
            Traces::of(&machine, &instance).unwrap_or_else(|e| panic!("the machine cannot be inspected: {e:#}"));
        let program = Mutex::default();
        Self {
            machine,
            kind,
            instance,
            temporary,
            before,
            program,
            clock_offset_seconds: AtomicI64::new(0),
            has_default_timers: false,
            cleanup_timeout: CLEANUP_TIMEOUT,
        }
    }

    /// A machine whose orch has the image `busybox`; the first command starts the agent.
    ///
    /// # Panics
    /// When it cannot be created.
    #[must_use]
    #[track_caller]
    pub fn with_busybox() -> Self {
        let host = Self::new();
        host.load("busybox");
        host
    }

    /// Restarts the agent without `ORCH_SHORT_TIMERS`, for the scenario of a default.
    #[must_use]
    pub fn with_default_timers(mut self) -> Self {
        self.has_default_timers = true;
        self.stop_agent();
        self.start_agent();
        self
    }

    /// Loads an image of the examples.
    #[track_caller]
    pub fn load(&self, name: &str) {
        self.orch(&["image", "load", "-i", &image::archive(name).to_string_lossy()]).ok();
    }

    /// The working folder of commands; its `stack.yaml` is the stack file.
    #[must_use]
    pub fn folder(&self) -> PathBuf {
        self.temporary.path().join("work")
    }

    /// The data directory.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.temporary.path().join("data")
    }

    pub(crate) fn log_path(&self) -> PathBuf {
        self.temporary.path().join("agent.log")
    }

    /// The instance name, which keeps several orchs on one kernel apart.
    #[must_use]
    pub fn instance(&self) -> &str {
        &self.instance
    }

    pub(crate) fn program(&self) -> PathBuf {
        self.program.lock().expect("no thread panics while it holds the lock").clone().unwrap_or_else(binary)
    }

    /// Starts agents with this executable from now on; `None` = the binary under test.
    ///
    /// # Panics
    /// Never: no thread panics while it holds the lock.
    pub fn set_program(&self, program: Option<&Path>) {
        *self.program.lock().expect("no thread panics while it holds the lock") = program.map(Path::to_path_buf);
    }

    /// Writes a file in the working folder.
    ///
    /// # Panics
    /// When it cannot be written.
    pub fn write(&self, path: &str, text: &str) {
        let path = self.folder().join(path);
        if let Some(folder) = path.parent() {
            std::fs::create_dir_all(folder).expect("a folder can be created");
        }
        std::fs::write(&path, text).expect("a file can be written");
        for own in path.ancestors().take_while(|own| self.kind.is_rootless() && own.starts_with(self.folder())) {
            std::os::unix::fs::chown(own, Some(USER), Some(USER)).expect("a file can be given to the user");
        }
    }

    /// Replaces the agent's registry configuration; the default blocks all registries.
    ///
    /// # Panics
    /// When it cannot be written.
    pub fn registries(&self, text: &str) {
        std::fs::write(self.temporary.path().join(REGISTRIES_FILE), text).expect("a file can be written");
    }

    /// Writes the stack file.
    pub fn stack(&self, text: &str) {
        self.write("stack.yaml", text);
    }

    /// Sets the environment of this host's orch on a command, and nothing else.
    pub fn prepare(&self, command: &mut Command) {
        command.env_clear().current_dir(self.folder());
        command.env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin");
        command.env("HOME", self.folder()).env("PWD", self.folder()).env("LANG", "C.UTF-8");
        command.env("ORCH_DATA_DIR", self.data()).env("ORCH_RUN_DIR", RUN).env("ORCH_INSTANCE", &self.instance);
        command.env("ORCH_REGISTRIES", self.temporary.path().join(REGISTRIES_FILE));
        self.kind.prepare(command);
        if !self.has_default_timers {
            command.env("ORCH_SHORT_TIMERS", "1");
        }
        match self.clock_offset_seconds.load(Ordering::Relaxed) {
            0 => {}
            off => drop(command.env("ORCH_CLOCK_OFFSET", off.to_string())),
        }
    }

    /// Runs `act` on the machine. See [`Machine::inside`].
    ///
    /// # Panics
    /// When the machine is gone.
    #[track_caller]
    pub fn inside<T: Send>(&self, place: Place, act: impl FnOnce() -> T + Send) -> T {
        self.machine.inside(place, act).unwrap_or_else(|e| panic!("the machine cannot be entered: {e:#}"))
    }

    /// Runs a shell script on the machine and returns its output.
    ///
    /// # Panics
    /// When it fails.
    #[track_caller]
    pub fn sh(&self, place: Place, script: &str) -> String {
        self.machine.run(place, "/bin/sh", &["-ec", script]).unwrap_or_else(|e| panic!("{e:#}"))
    }

    /// `orch arguments…`, to be configured before it starts.
    #[must_use]
    pub fn invoke(&self, arguments: &[&str]) -> Invocation<'_> {
        let arguments = arguments.iter().map(|a| (*a).to_owned()).collect();
        let name = "orch".to_owned();
        let (environment, folder, stdin) = (Vec::new(), self.folder(), Vec::new());
        Invocation { host: self, executable: binary(), name, arguments, environment, folder, stdin }
    }

    /// `bash -c script` with the user and environment of this host's orch, to be configured before it starts.
    #[must_use]
    pub fn bash(&self, script: &str) -> Invocation<'_> {
        Invocation { executable: "/bin/bash".into(), ..self.invoke(&["-c", script]).called("bash") }
    }

    /// Runs `orch arguments…` and waits until it exits.
    #[track_caller]
    pub fn orch(&self, arguments: &[&str]) -> Output {
        self.invoke(arguments).run()
    }

    /// Starts `orch arguments…`.
    #[track_caller]
    #[must_use]
    pub fn start(&self, arguments: &[&str]) -> Running<'_> {
        self.invoke(arguments).start()
    }

    /// Starts `orch arguments…` on a terminal.
    #[track_caller]
    #[must_use]
    pub fn terminal(&self, arguments: &[&str]) -> Terminal {
        let program = binary();
        Terminal::start(&program.to_string_lossy(), arguments, |command| {
            self.prepare(command);
            command.env("TERM", "xterm");
            self.inside(Place::Host, || command.spawn().expect("setsid can be started"))
        })
    }

    /// `up -d --wait` of the stack file, which must succeed.
    #[track_caller]
    pub fn up(&self) {
        self.orch(&["up", "-d", "--wait", "--wait-timeout", "120"]).ok();
    }

    /// `down` of the stack file, which must succeed.
    #[track_caller]
    pub fn down(&self) {
        self.orch(&["down", "-t", "2"]).ok();
    }

    /// All references of all images.
    #[track_caller]
    #[must_use]
    pub fn images(&self) -> Vec<String> {
        let images = self.orch(&["image", "ls", "--format", "json"]).ok().json_lines();
        let names = images.iter().filter_map(|i| i["references"].as_array()).flatten();
        names.filter_map(|n| n.as_str().map(str::to_owned)).collect()
    }

    /// All containers of the stack as `ps -a --format json` lists them, including stopped ones and one-offs.
    #[track_caller]
    #[must_use]
    pub fn ps(&self) -> Vec<Value> {
        self.orch(&["ps", "-a", "--format", "json"]).ok().json_lines()
    }

    /// The first replica of a service.
    ///
    /// # Panics
    /// When it has none.
    #[track_caller]
    #[must_use]
    pub fn container(&self, service: &str) -> Value {
        let all = self.ps();
        let found = all.iter().filter(|c| c["service"] == service).min_by_key(|c| c["slot"].as_u64());
        found.cloned().unwrap_or_else(|| panic!("no container of service {service} among {all:?}"))
    }

    /// The process of a container that `ps` listed.
    ///
    /// # Panics
    /// When it has none.
    #[track_caller]
    #[must_use]
    pub fn process(&self, container: &Value) -> Identity {
        let pid = container["pid"].as_i64().and_then(|p| i32::try_from(p).ok());
        pid.and_then(|p| self.processes().identity(p)).unwrap_or_else(|| panic!("no process: {container}"))
    }

    /// The processes of all running containers, by name.
    #[track_caller]
    #[must_use]
    pub fn running(&self) -> std::collections::BTreeMap<String, Identity> {
        let name = |c: &Value| c["name"].as_str().unwrap_or_default().to_owned();
        self.ps().iter().filter(|c| c["state"] == "running").map(|c| (name(c), self.process(c))).collect()
    }

    /// Waits until the first replica of a service satisfies `wanted`, and returns it.
    #[track_caller]
    pub fn becomes(&self, service: &str, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        eventually(WAIT_TIMEOUT, &format!("{service} is {what}"), || {
            let container = self.ps().into_iter().find(|c| c["service"] == service);
            match container {
                Some(container) if wanted(&container) => Ok(container),
                Some(container) => Err(container.to_string()),
                None => Err("it has no container".to_owned()),
            }
        })
    }

    /// Runs `exec -T SERVICE sh -c SCRIPT` and returns its output.
    #[track_caller]
    pub fn exec(&self, service: &str, script: &str) -> String {
        self.orch(&["exec", "-T", service, "sh", "-c", script]).ok().text().to_owned()
    }

    /// Requests a page.
    ///
    /// # Errors
    /// When the request fails.
    pub fn page(
        &self,
        from: Place,
        address: impl Into<IpAddr> + Send,
        port: u16,
        path: &str,
    ) -> Result<String, String> {
        let address = SocketAddr::new(address.into(), port);
        self.inside(from, || http::get(address, path))
    }

    /// Erases the removed volumes that would expire by themselves.
    #[track_caller]
    pub fn erase_trash(&self) {
        let slots = std::fs::read_dir(self.data().join("engine/volumes/.trash")).into_iter().flatten().flatten();
        for id in slots.map(|slot| slot.file_name().to_string_lossy().into_owned()).collect::<Vec<_>>() {
            self.orch(&["volume", "rm", "--force", "--erase", &id]).ok();
        }
    }

    /// Compares the machine with its state before the scenario: first while the agent still runs (nothing of a stack may be left), then
    /// without it (nothing at all). Run `down` first, with `-v` where there are volumes.
    ///
    /// # Panics
    /// With everything that was left behind.
    #[track_caller]
    pub fn leaves_no_trace(self) {
        self.erase_trash();
        let agent = self.agent().map(|a| format!("{}: ", a.pid));
        // Standalone containers share one network and one shim, which may stay as long as the agent.
        let shared = agent.is_some() && self.orch(&["network", "ls", "-q"]).stdout.lines().any(|n| n == "bridge");
        self.compare("with the agent running", |kind, thing| match kind {
            "process" => {
                agent.as_ref().is_some_and(|a| thing.starts_with(a.as_str()))
                    || thing.contains("/engine/shim/containers@")
                    || thing.contains("orch relay ")
            }
            // The parent groups of standalone containers stay with their shim.
            "control group" => thing.ends_with("/containers") || thing.ends_with(&self.instance),
            "mount" => thing == format!("{RUN}/netd/netns (tmpfs)"),
            "link" | "route" => shared && (thing.contains("orb-") || thing.contains(" table local ")),
            // The agent keeps its own group, table and socket as long as it runs; elements of the table must be gone.
            "packet filter" => shared || !thing.contains("elements"),
            _ => true,
        });
        // Before the agent stops: it deletes discarded directories in the background.
        self.state_is_empty();
        self.stop_agent();
        // The agent's log and lock, the host's lease, which shims read without an agent, and the empty folders of its run directory.
        // An ordinary user also keeps the empty file that the private network was bound to.
        let kept =
            ["", "network", "agent.log", "agent.lock", "engine/", "engine/containers/", "engine/root/", "engine/shim/"];
        self.compare("without an agent", |kind, thing| {
            let is_kept = |rest: &str| kept.contains(&rest) || rest.starts_with("engine/lease-");
            kind == "file in /run" && thing.strip_prefix("orch/").is_some_and(is_kept)
        });
    }

    /// Asserts that the data directory holds only what exists without containers and volumes: its skeleton, the control log, images, and
    /// what outlives a stack: the history, and the list of the user's folders that have data.
    #[track_caller]
    fn state_is_empty(&self) {
        const FRAME: &[&str] = &[
            "agent.lock",
            "agent/",
            "agent/boot-id",
            "agent/local/",
            "agent/tasks/",
            "engine/",
            "engine/containers/",
            "engine/format",
            "engine/images/",
            "engine/images/boot-id",
            "engine/images/ingest/",
            "engine/images/refs.copy.json",
            "engine/images/refs.json",
            "engine/lock",
            "engine/snapshots/",
            "engine/trash/",
            "engine/volumes/",
            "engine/written-paths.json",
            "id-map",
            "namespace/",
            "node-id",
        ];
        let of_images = [
            "build/",
            "engine/images/blobs/",
            "engine/images/layers/",
            "engine/images/steps/",
            "engine/init-layer/",
            "engine/reserve/",
            "control/",
            "control.before-upgrade/",
            "history/",
        ];
        // The disk decides how long a deletion takes: one that discards blocks needs seconds for a few thousand files.
        let discarded = self.data().join("engine/trash");
        until(WAIT_TIMEOUT.max(self.cleanup_timeout), "the discarded directories are gone", || {
            tree(&discarded).is_empty()
        });
        eventually(self.cleanup_timeout, "the data directory holds nothing of a stack", || {
            let mut left = tree(&self.data());
            left.retain(|path| !FRAME.contains(&path.as_str()) && !of_images.iter().any(|p| path.starts_with(p)));
            left.truncate(20);
            if left.is_empty() { Ok(()) } else { Err(format!("\n  {}", left.join("\n  "))) }
        });
    }

    #[track_caller]
    fn compare(&self, when: &str, allowed: impl Fn(&str, &str) -> bool) {
        eventually(self.cleanup_timeout, &format!("the machine's state is as before, {when}"), || {
            let now = Traces::of(&self.machine, &self.instance).map_err(|e| format!("{e:#}"))?;
            let differences = [now.beyond(&self.before, &allowed), now.missing(&self.before)].concat();
            if differences.is_empty() { Ok(()) } else { Err(format!("\n  {}", differences.join("\n  "))) }
        });
    }
}

impl Default for Host {
    fn default() -> Self {
        Self::new()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.agent_log();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("-- last lines of the agent log:\n{}", lines[lines.len().saturating_sub(40)..].join("\n"));
        }
        // Only groups without processes can be removed.
        self.machine.end();
        let mut groups = crate::traces::groups(&self.instance);
        groups.sort_by_key(|g| std::cmp::Reverse(g.len()));
        for group in groups {
            let _ = std::fs::remove_dir(group);
        }
    }
}

/// One run of `orch` or of a shell, to be configured before it starts.
#[derive(Debug, Clone)]
pub struct Invocation<'a> {
    host: &'a Host,
    executable: PathBuf,
    /// By what name the executable is called.
    name: String,
    arguments: Vec<String>,
    environment: Vec<(String, String)>,
    folder: PathBuf,
    stdin: Vec<u8>,
}

impl<'a> Invocation<'a> {
    /// Calls the executable by another name, as a link to it does.
    #[must_use]
    pub fn called(mut self, name: &str) -> Self {
        name.clone_into(&mut self.name);
        self
    }

    /// Sets an environment variable.
    #[must_use]
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.environment.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Sets the working folder.
    #[must_use]
    pub fn folder(mut self, folder: &Path) -> Self {
        self.folder = folder.to_path_buf();
        self
    }

    /// Sets its standard input.
    #[must_use]
    pub fn stdin(mut self, bytes: impl Into<Vec<u8>>) -> Self {
        self.stdin = bytes.into();
        self
    }

    /// Runs it and waits until it exits.
    #[track_caller]
    pub fn run(self) -> Output {
        self.start().exits_within(COMMAND_TIMEOUT)
    }

    /// Starts it.
    ///
    /// # Panics
    /// When it cannot be started.
    #[track_caller]
    #[must_use]
    pub fn start(self) -> Running<'a> {
        let mut child = self.host.inside(Place::Host, || {
            let mut command = Command::new(&self.executable);
            self.host.prepare(&mut command);
            command
                .arg0(&self.name)
                .args(&self.arguments)
                .current_dir(&self.folder)
                .envs(self.environment.iter().cloned());
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
            command.spawn().expect("orch can be started")
        });
        let mut stdin = child.stdin.take().expect("it has a pipe");
        let bytes = self.stdin;
        std::thread::spawn(move || stdin.write_all(&bytes));
        let stdout = Collected::from(child.stdout.take());
        let stderr = Collected::from(child.stderr.take());
        let command = format!("{} {}", self.name, self.arguments.join(" "));
        Running { command, child, stdout, stderr, host: self.host }
    }
}

/// Collects a stream in a thread.
#[derive(Debug)]
struct Collected {
    bytes: Arc<Mutex<Vec<u8>>>,
    reader: std::thread::JoinHandle<()>,
}

impl Collected {
    fn from(stream: Option<impl std::io::Read + Send + 'static>) -> Self {
        let bytes = Arc::new(Mutex::new(Vec::new()));
        let shared = bytes.clone();
        let reader = std::thread::spawn(move || {
            let mut part = vec![0; 1 << 16];
            let Some(mut stream) = stream else { return };
            while let Ok(n) = stream.read(&mut part) {
                if n == 0 {
                    break;
                }
                shared.lock().expect("no thread panics while it holds the lock").extend_from_slice(&part[..n]);
            }
        });
        Self { bytes, reader }
    }

    fn so_far(&self) -> String {
        String::from_utf8_lossy(&self.bytes.lock().expect("no thread panics while it holds the lock")).into_owned()
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A running `orch`; it is killed when the value is dropped.
#[derive(Debug)]
pub struct Running<'a> {
    command: String,
    child: Child,
    stdout: Collected,
    stderr: Collected,
    host: &'a Host,
}

impl Running<'_> {
    /// Its standard output so far.
    #[must_use]
    pub fn stdout(&self) -> String {
        self.stdout.so_far()
    }

    /// Its standard error so far.
    #[must_use]
    pub fn stderr(&self) -> String {
        self.stderr.so_far()
    }

    /// Waits until its standard output contains this text.
    #[track_caller]
    pub fn prints(&self, text: &str) {
        eventually(WAIT_TIMEOUT, &format!("`{}` prints {text:?}", self.command), || {
            let (out, err) = (self.stdout(), self.stderr());
            if out.contains(text) { Ok(()) } else { Err(format!("stdout: {out}\nstderr: {err}")) }
        });
    }

    /// Waits until its standard error contains this text.
    #[track_caller]
    pub fn says(&self, text: &str) {
        eventually(WAIT_TIMEOUT, &format!("`{}` says {text:?}", self.command), || {
            let (out, err) = (self.stdout(), self.stderr());
            if err.contains(text) { Ok(()) } else { Err(format!("stdout: {out}\nstderr: {err}")) }
        });
    }

    /// Sends it a signal; does nothing when it has exited.
    ///
    /// # Panics
    /// Never: a process id fits.
    pub fn signal(&self, signal: Signal) {
        let pid = i32::try_from(self.child.id()).expect("a process id fits");
        let _ = nix::sys::signal::kill(Pid::from_raw(pid), signal);
    }

    /// Whether it has exited.
    pub fn ended(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits until it exits.
    ///
    /// # Panics
    /// When it does not exit in time, with its output so far.
    #[track_caller]
    pub fn exits_within(mut self, deadline: Duration) -> Output {
        let began = std::time::Instant::now();
        let status = loop {
            match self.child.try_wait() {
                Ok(Some(status)) => break status,
                Ok(None) if began.elapsed() < deadline => std::thread::sleep(Duration::from_millis(2)),
                _ => {
                    let _ = self.child.kill();
                    let (out, err) = (self.stdout(), self.stderr());
                    panic!("`{}` did not exit within {deadline:?}\n-- stdout:\n{out}\n-- stderr:\n{err}", self.command);
                }
            }
        };
        note_long_wait(&self.command, began);
        // An agent that the command started must hold none of its pipes, so both close when the command exits.
        eventually(CLEANUP_TIMEOUT, &format!("the pipes of `{}` close when it exits", self.command), || {
            let over = self.stdout.reader.is_finished() && self.stderr.reader.is_finished();
            if over { Ok(()) } else { Err("a process that it started holds them") }
        });
        let (stdout, stderr) = (self.stdout.so_far().into_bytes(), self.stderr.so_far().into_bytes());
        Output::new(self.command.clone(), &std::process::Output { status, stdout, stderr })
    }

    /// The host that it runs on.
    #[must_use]
    pub fn host(&self) -> &Host {
        self.host
    }
}
