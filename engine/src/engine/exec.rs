//! Execs: additional processes in a running container.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::link::{ExecExit, LinkError, ShimLink};
use super::missing_command::{NOT_FOUND, missing_interpreter};
use super::{Engine, EngineError};
use crate::config::{ContainerId, ProcessConfig};
use crate::container::Phase;
use crate::files::root::Root;
use crate::runtime::toolbox::Toolbox;
use crate::runtime::{self, ExecPlan, Identity, RunningContainer};
use crate::shim::protocol::{self, Reply, Request, Target};

/// The process to execute in a container, and its streams.
#[derive(Debug, Clone, Default)]
pub struct ExecOptions {
    /// The process. Environment and limits are added to the container's; an empty user or directory means the container's. `tty` gives it
    /// a terminal.
    pub process: ProcessConfig,
    /// All capabilities and no filter.
    pub privileged: bool,
    /// Do not connect its streams: output goes to /dev/null.
    pub detach: bool,
    /// Lines and columns of its terminal.
    pub size: Option<(u16, u16)>,
}

/// A process in a container. Its streams are used directly, without a proxy.
#[derive(Debug)]
pub struct ExecSession {
    /// Host pid.
    pub pid: i32,
    /// The terminal's master: read, write, resize. Only with a terminal.
    pub terminal: Option<OwnedFd>,
    /// Write end of its stdin. Without a terminal, and only when `stdin_open` was asked for.
    pub stdin: Option<OwnedFd>,
    /// Read end of its stdout. Without a terminal.
    pub stdout: Option<OwnedFd>,
    /// Read end of its stderr. Without a terminal.
    pub stderr: Option<OwnedFd>,
    /// Kill it and all its descendants when this session is dropped.
    pub kill_on_drop: bool,
    number: u64,
    link: Arc<ShimLink>,
    exit: Arc<ExecExit>,
}

impl ExecSession {
    /// Its exit code, 128+N for a signal; waits at most for `limit`. 137 when its shim was lost, which kills it.
    pub fn wait(&self, limit: Option<Duration>) -> Option<i32> {
        let deadline = limit.and_then(|limit| Instant::now().checked_add(limit));
        let mut code = self.exit.code.lock();
        while code.is_none() {
            let left = deadline.map_or(Duration::from_secs(3600), |d| d.saturating_duration_since(Instant::now()));
            if left.is_zero() {
                break;
            }
            self.exit.reported.wait_for(&mut code, left);
        }
        *code
    }

    /// Sends it a signal; with `tree`, also to the processes it started (a health probe that timed out, with its children).
    ///
    /// # Errors
    /// When it has ended.
    pub fn signal(&self, signal: i32, tree: bool) -> Result<(), EngineError> {
        self.link.call(Request::Signal { target: Target::Exec(self.number), signal, tree }, Vec::new())?;
        Ok(())
    }

    /// Sets the size of its terminal.
    ///
    /// # Errors
    /// `Invalid` when it has none (any more).
    pub fn resize(&self, rows: u16, columns: u16) -> Result<(), EngineError> {
        let terminal =
            self.terminal.as_ref().ok_or_else(|| EngineError::Invalid("the process has no terminal".to_owned()))?;
        crate::sys::descriptor::set_terminal_size(terminal, rows, columns)
            .map_err(|e| EngineError::Invalid(format!("cannot set the terminal's size: {e}")))
    }
}

impl Drop for ExecSession {
    fn drop(&mut self) {
        if self.kill_on_drop && self.exit.code.lock().is_none() {
            // The process or the shim may have exited by now, which is fine.
            let _ = self.signal(libc::SIGKILL, true);
        }
        self.link.forget_exec(self.number);
    }
}

impl Engine {
    /// Starts another process in a running container. It joins the container's namespaces and cgroup and is killed with it.
    ///
    /// # Errors
    /// `Phase` when the container does not run or is paused; [`EngineError::NotStarted`] with 126 or 127 when the command cannot be
    /// executed.
    pub fn exec(&self, id: &ContainerId, options: &ExecOptions) -> Result<ExecSession, EngineError> {
        self.exec_with(id, options, None)
    }

    /// As [`Self::exec`], but the process has tools of the host in place of the container's programs. Without a command it is a shell.
    ///
    /// # Errors
    /// As [`Self::exec`]; `Invalid` when the host has no shell.
    pub fn debug(&self, id: &ContainerId, mut options: ExecOptions) -> Result<ExecSession, EngineError> {
        let toolbox = Toolbox::of_host();
        let mut env = Toolbox::environment();
        if options.process.args.is_empty() {
            let missing =
                || EngineError::Invalid("the node has no shell to lend: install bash or busybox there".to_owned());
            let (shell, prompt) = toolbox.shell().ok_or_else(missing)?;
            options.process.args = shell.iter().map(|&word| word.to_owned()).collect();
            env.push(format!("PS1={prompt}"));
        }
        options.process.env.splice(0..0, env);
        self.exec_with(id, &options, Some(toolbox))
    }

    fn exec_with(
        &self,
        id: &ContainerId,
        options: &ExecOptions,
        toolbox: Option<Toolbox>,
    ) -> Result<ExecSession, EngineError> {
        let container = self.inner.container(id)?;
        let _not_while_freezing = container.freezing.read();
        let state = container.state();
        if state.phase != Phase::Running {
            let name = container.name();
            return Err(EngineError::Phase { name, phase: state.phase, wanted: "execute a command in it" });
        }
        let mut link = container.running_link("execute a command in it")?;
        if !link.reads_plans() {
            // The shim is of an older version. Any shim can enter the container.
            link = self.inner.link(&container.config())?;
        }
        let config = runtime::ExecConfig { process: options.process.clone(), privileged: options.privileged };
        let init = Identity { pid: state.pid, start_time: state.start_time };
        let mut own = (*container.config()).clone();
        // A device file that was removed since the start does not affect running containers.
        if !own.cdi_devices.is_empty()
            && let Ok(edits) = self.inner.device_edits(&own)
        {
            own.process = runtime::with_edits(&own.process, &edits);
        }
        let running = RunningContainer {
            init,
            profile: if options.privileged { None } else { crate::runtime::apparmor::of_process(init) },
            config: own,
            instance: self.inner.config.instance.clone(),
            layout: self.inner.layout.clone(),
        };
        let mut planned = runtime::prepare_exec(&config, &running)?;
        if let Some(toolbox) = toolbox {
            runtime::add_tools(&mut planned, toolbox.into_files())?;
        }
        let plan = postcard::to_vec(&planned)
            .map_err(|e| EngineError::Invalid(format!("cannot encode the exec plan: {e}")))?;
        let number = link.next_number();
        let exit = Arc::new(ExecExit::default());
        link.expect_exec(number, Arc::clone(&exit));
        let terminal = options.process.tty.then(|| options.size.unwrap_or((24, 80)));
        let request = protocol::Exec {
            container: id.0.clone(),
            exec: number,
            plan,
            terminal,
            stdin: options.process.stdin_open,
            detach: options.detach,
        };
        let answer = link.call(Request::Exec(request), Vec::new());
        let (pid, descriptors) = match answer {
            Ok((Reply::ExecStarted { pid }, descriptors)) => (pid, descriptors),
            other => {
                link.forget_exec(number);
                return Err(match other {
                    Ok((Reply::NotStarted { code, message }, _)) => not_started(&planned, code, message),
                    Ok(_) => LinkError::Refused("the shim sent an unexpected reply".to_owned()).into(),
                    Err(LinkError::Refused(message)) => EngineError::Conflict(message),
                    Err(e) => e.into(),
                });
            }
        };
        let mut descriptors = descriptors.into_iter();
        let mut session = ExecSession {
            pid,
            terminal: None,
            stdin: None,
            stdout: None,
            stderr: None,
            kill_on_drop: false,
            number,
            link,
            exit,
        };
        if terminal.is_some() {
            session.terminal = descriptors.next();
        } else {
            session.stdout = descriptors.next();
            session.stderr = descriptors.next();
            session.stdin = descriptors.next();
        }
        Ok(session)
    }
}

fn not_started(plan: &ExecPlan, code: i32, message: String) -> EngineError {
    let cause = match Root::of_process(plan.container, None) {
        Ok(root) if code == NOT_FOUND && plan.tools.is_none() => missing_interpreter(&root, &plan.process),
        _ => None,
    };
    EngineError::NotStarted { code, message: cause.unwrap_or(message) }
}
