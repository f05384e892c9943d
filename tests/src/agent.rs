//! Starting, stopping and killing the agent of a [`Host`].

use std::process::{Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::host::{Host, RUN};
use crate::machine::Place;
use crate::process::Identity;
use crate::wait::{WAIT_TIMEOUT, eventually, until};

impl Host {
    /// Starts `orch agent` as a supervisor would, and waits until it answers.
    ///
    /// # Panics
    /// When it does not answer.
    #[track_caller]
    pub fn start_agent(&self) {
        self.start_agent_with(&[]);
    }

    /// Starts `orch agent arguments…` and waits until it answers.
    ///
    /// # Panics
    /// When it does not answer.
    #[track_caller]
    pub fn start_agent_with(&self, arguments: &[&str]) {
        self.start_agent_without_waiting(arguments);
        // An agent that a command has started answers until the new one takes over.
        let stays = |agent: Identity| {
            let command = self.processes().command(agent.pid);
            command.contains("agent") && command.contains("--idle-exit") == arguments.contains(&"--idle-exit")
        };
        eventually(WAIT_TIMEOUT, "the agent answers", || {
            if self.agent().is_some_and(stays) { Ok(()) } else { Err(self.agent_log()) }
        });
    }

    /// Starts `orch agent arguments…` and does not wait for it.
    ///
    /// # Panics
    /// When the process cannot be spawned.
    pub fn start_agent_without_waiting(&self, arguments: &[&str]) {
        let log =
            std::fs::OpenOptions::new().create(true).append(true).open(self.log_path()).expect("the log can be opened");
        let child = self.inside(Place::Host, || {
            let mut command = Command::new(self.program());
            self.prepare(&mut command);
            command
                .arg("agent")
                .args(arguments)
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(log)
                .spawn()
                .expect("orch can be started")
        });
        // Tests detect its exit in the machine's procfs; this thread only reaps the zombie.
        std::thread::spawn(move || {
            let mut child = child;
            child.wait()
        });
    }

    /// The agent that answers on the socket, if any.
    #[must_use]
    pub fn agent(&self) -> Option<Identity> {
        if !self.path(format!("{RUN}/orch.sock")).exists() {
            return None;
        }
        let socket = format!("unix://{RUN}/orch.sock");
        let info = self.orch(&["--host", &socket, "system", "info", "--format", "json"]);
        if info.code != 0 {
            return None;
        }
        let pid = info.json()["agent_pid"].as_i64()?;
        self.processes().identity(i32::try_from(pid).ok()?)
    }

    /// All agent processes, including those that do not answer.
    #[must_use]
    pub fn agents(&self) -> Vec<Identity> {
        let all = self.processes().all().into_iter();
        let agents = all.filter(|pid| self.processes().command(*pid).contains("orch agent"));
        agents.filter_map(|pid| self.processes().identity(pid)).collect()
    }

    /// Kills the agent, as a crash would.
    ///
    /// # Panics
    /// When no agent runs.
    #[track_caller]
    pub fn kill_agent(&self) {
        let agent = self.agent().expect("an agent runs");
        self.kill(agent, Signal::SIGKILL);
    }

    /// Stops the agent as a supervisor would, and waits until it has exited; does nothing when no agent runs.
    ///
    /// # Panics
    /// When it does not exit.
    #[track_caller]
    pub fn stop_agent(&self) {
        if let Some(agent) = self.agent() {
            self.kill(agent, Signal::SIGTERM);
        }
    }

    /// Moves the agent's state to a small file system of its own, 24 MB.
    ///
    /// # Panics
    /// When it cannot be moved, or the agent does not answer afterwards.
    #[track_caller]
    pub fn move_to_small_disk(&self) {
        self.stop_agent();
        let data = self.data().display().to_string();
        let script =
            "cp -a {} /run/kept && mount -t tmpfs -o size=24m tmpfs {} && cp -a /run/kept/. {} && rm -r /run/kept";
        self.sh(Place::Host, &script.replace("{}", &data));
        self.start_agent();
    }

    /// Signals a process of the machine and waits until it has exited.
    ///
    /// # Panics
    /// When it does not exit.
    #[track_caller]
    pub fn kill(&self, process: Identity, signal: Signal) {
        self.signal(process, signal);
        until(WAIT_TIMEOUT, &format!("process {} exits after {signal}", process.pid), || {
            self.processes().has_ended(process)
        });
    }

    /// Signals a process of the machine.
    ///
    /// # Panics
    /// When there is no such process.
    #[track_caller]
    pub fn signal(&self, process: Identity, signal: Signal) {
        let outer = self.outer(process.pid).unwrap_or_else(|| panic!("there is no process {}", process.pid));
        // It may have exited just now.
        let _ = kill(Pid::from_raw(outer), signal);
    }

    /// The log of all agents so far.
    #[must_use]
    pub fn agent_log(&self) -> String {
        let read = |path| std::fs::read_to_string(path).unwrap_or_default();
        read(self.log_path()) + &read(self.path(format!("{RUN}/agent.log")))
    }

    /// The process with WireGuard in user space.
    #[must_use]
    pub fn tunnel(&self) -> Option<Identity> {
        let processes = self.processes();
        processes.identity(processes.all().into_iter().find(|pid| processes.command(*pid).starts_with("orch tunnel"))?)
    }

    /// The running shims.
    #[must_use]
    pub fn shims(&self) -> Vec<Identity> {
        let processes = self.processes();
        let shim = |pid: &i32| {
            let command = processes.command(*pid);
            let mut words = command.split(' ');
            words.next().is_some_and(|w| w.ends_with("orch")) && words.next() == Some("shim")
                || command.starts_with("orch-shim")
        };
        processes.all().into_iter().filter(shim).filter_map(|pid| processes.identity(pid)).collect()
    }
}
