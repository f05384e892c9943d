//! A container's life cycle: create, start, stop, remove.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::link::{LinkError, SHIM_EXIT_POLL_INTERVAL, ShimLink};
use super::missing_command::NOT_FOUND;
use super::{Container, ContainerInfo, Engine, EngineError, EventKind, Inner, StartTimes};
use crate::chain;
use crate::config::name::is_valid_name;
use crate::config::{ContainerConfig, ContainerId, ContainerLease, InjectedFile, MountKind, NetworkNs, UserNamespace};
use crate::container::{ContainerState, Phase, directory};
use crate::files::io_error::IoError;
use crate::host::clock::now;
use crate::lease::HostLease;
use crate::logs::LogPlan;
use crate::runtime;
use crate::runtime::record::{ExitRecord, Loss, write_exit};
use crate::shim::protocol::{Reply, Request, Start, Target};
use crate::storage::{StorageKind, copy_layers};
use crate::volume::{Removal, VolumeError, is_generated_name};

/// How long to wait for a process after SIGKILL. It dies in milliseconds, or hangs in the kernel. Docker waits ten seconds; callers need
/// an answer within five.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a dismissed shim to exit, so that no process is left when a removal returns.
const SHIM_EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// What holds for one run of a container.
#[derive(Debug, Default)]
pub struct StartSettings<'s> {
    /// Replaces the configured network namespace.
    pub network: Option<NetworkNs>,
    /// Further variables, `NAME=value`, which are in no file.
    pub env: Vec<String>,
    /// For a container with a lease: the [`HostLease::epoch`] in which its start was decided.
    pub epoch: u64,
    /// A pipe: the process waits until it has a byte, and fails if it is closed empty.
    pub network_ready: Option<&'s OwnedFd>,
    /// Replaces the configured /etc/hosts.
    pub etc_hosts: Option<String>,
    /// Replaces the configured /etc/resolv.conf.
    pub etc_resolv_conf: Option<String>,
}

impl Engine {
    /// Creates a container with its volumes. It exists only once this returns, and then survives a power cut.
    ///
    /// # Errors
    /// A name or id that is taken, an image that is not there, a configuration that is wrong, a full disk.
    pub fn create(&self, config: ContainerConfig) -> Result<(), EngineError> {
        self.inner.create(config)
    }

    /// Supplies a container's secrets and configs again: their contents are never on disk, so they are missing after a restart of the
    /// host, and a start fails.
    ///
    /// # Errors
    /// `NotFound`, or a tmpfs that cannot be written.
    pub fn supply_files(&self, id: &ContainerId, files: &[InjectedFile]) -> Result<(), EngineError> {
        let container = self.inner.container(id)?;
        self.inner.write_injected(&container.config(), files)?;
        Ok(())
    }

    /// Starts a container. `network` replaces the configured network namespace for this run. Returns once its program executes; the
    /// returned state may already be `Exited`.
    ///
    /// # Errors
    /// [`EngineError::NotStarted`] with the code a client should exit with; `Phase` when it runs already.
    pub fn start(&self, id: &ContainerId, network: Option<NetworkNs>) -> Result<ContainerState, EngineError> {
        self.inner.start(id, StartSettings { network, ..StartSettings::default() })
    }

    /// The same with further settings for this run.
    ///
    /// # Errors
    /// As [`Engine::start`], and when the container's lease has run out since its start was decided.
    pub fn start_with(&self, id: &ContainerId, settings: StartSettings<'_>) -> Result<ContainerState, EngineError> {
        self.inner.start(id, settings)
    }

    /// The host's lease.
    pub fn lease(&self) -> HostLease {
        HostLease::read(&self.inner.lease_path())
    }

    /// Renews the host's lease.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn renew_lease(&self, lease: HostLease) -> Result<(), EngineError> {
        let path = self.inner.lease_path();
        Ok(lease.write(&path).map_err(IoError::on("write", &path))?)
    }

    /// Sends a signal to a container's first process.
    ///
    /// # Errors
    /// `Phase` when it does not run.
    pub fn kill(&self, id: &ContainerId, signal: i32) -> Result<(), EngineError> {
        self.inner.kill(id, signal)
    }

    /// Stops a container: its stop signal (or `signal`), its grace period (or `timeout` seconds; negative waits indefinitely), then
    /// SIGKILL. Succeeds for a container that is not running.
    ///
    /// # Errors
    /// [`EngineError::Stuck`] when it does not even die of SIGKILL.
    pub fn stop(
        &self,
        id: &ContainerId,
        signal: Option<i32>,
        timeout: Option<i64>,
    ) -> Result<ContainerState, EngineError> {
        self.inner.stop(id, signal, timeout)
    }

    /// Announces that a running container will be removed, also after a power cut. Its exit is then reported without waiting for the disk.
    pub fn expect_removal(&self, id: &ContainerId) {
        let link = self.inner.container(id).and_then(|container| container.running_link("stop it"));
        if let Some(link) = link.ok().filter(|link| link.reads_plans()) {
            // The stop that follows reports a shim that fails.
            let _ = link.call(Request::ExpectRemoval { container: id.0.clone() }, Vec::new());
        }
    }

    /// Freezes a container.
    ///
    /// # Errors
    /// `Phase` when it does not run.
    pub fn pause(&self, id: &ContainerId) -> Result<(), EngineError> {
        self.inner.set_paused(id, true)
    }

    /// Resumes a frozen container.
    ///
    /// # Errors
    /// `Phase` when it is not frozen.
    pub fn unpause(&self, id: &ContainerId) -> Result<(), EngineError> {
        self.inner.set_paused(id, false)
    }

    /// Waits until a container has exited (at most for `limit`) and returns its state. Also waits for one that was never started.
    ///
    /// # Errors
    /// `NotFound`.
    pub fn wait(&self, id: &ContainerId, limit: Option<Duration>) -> Result<ContainerState, EngineError> {
        let container = self.inner.container(id)?;
        Ok(container.wait(limit, |phase| matches!(phase, Phase::Exited | Phase::Removing)))
    }

    /// Removes a container: its process (with `force`), its directory, its anonymous volumes (with `volumes`).
    ///
    /// # Errors
    /// `Phase` when it runs and `force` is not given.
    pub fn remove(&self, id: &ContainerId, force: bool, volumes: bool) -> Result<(), EngineError> {
        self.inner.remove(id, force, volumes)
    }

    /// Renames a container.
    ///
    /// # Errors
    /// `Conflict` when the name is taken.
    pub fn rename(&self, id: &ContainerId, name: &str) -> Result<(), EngineError> {
        check_name(name)?;
        let container = self.inner.container(id)?;
        let _operation = container.operation.lock();
        let old = {
            let mut containers = self.inner.containers.lock();
            if containers.names.get(name).is_some_and(|owner| owner != id) {
                return Err(EngineError::Conflict(format!("the container name {name:?} is already in use")));
            }
            containers.names.insert(name.to_owned(), id.clone());
            container.config()
        };
        let config = Arc::new(ContainerConfig { name: name.to_owned(), ..(*old).clone() });
        let written = directory::rewrite(&container.directory, &config);
        let hold = super::usage::hold(&self.images().holds, &config);
        let mut containers = self.inner.containers.lock();
        if let Err(source) = written {
            if old.name != name {
                containers.names.remove(name);
            }
            return Err(EngineError::Io(IoError {
                doing: "write the configuration in",
                path: container.directory.clone(),
                source,
            }));
        }
        if old.name != name {
            containers.names.remove(&old.name);
        }
        containers.holds.entry(id.clone()).and_modify(|former| *former = hold);
        *container.config.lock() = config;
        Ok(())
    }

    /// Dismisses shims that run nothing: called when the agent exits because it is idle.
    pub fn retire(&self) {
        let links: Vec<Arc<ShimLink>> = self.inner.links.lock().values().cloned().collect();
        for link in links {
            self.inner.dismiss(&link);
        }
    }
}

impl Container {
    /// Waits until `wanted` accepts the phase, at most for `limit`.
    fn wait(&self, limit: Option<Duration>, wanted: impl Fn(Phase) -> bool) -> ContainerState {
        let deadline = limit.and_then(|limit| Instant::now().checked_add(limit));
        let mut state = self.state.lock();
        let exit_count = state.exit_count;
        while !wanted(state.public.phase) {
            if state.exit_count != exit_count
                && let Some(exited) = &state.last_exit
            {
                return exited.clone();
            }
            let left = deadline.map_or(Duration::from_secs(3600), |d| d.saturating_duration_since(Instant::now()));
            if left.is_zero() {
                break;
            }
            self.changed.wait_for(&mut state, left);
        }
        state.public.clone()
    }

    fn wait_for_exit(&self, limit: Option<Duration>) -> Option<ContainerState> {
        let state = self.wait(limit, |phase| !phase.is_alive());
        (!state.phase.is_alive()).then_some(state)
    }
}

impl Inner {
    pub(super) fn create(self: &Arc<Self>, mut config: ContainerConfig) -> Result<(), EngineError> {
        check_config(&config)?;
        let hold = super::usage::hold(&self.images.0.holds, &config);
        // Repairs missing layers now, so that the start is fast and errors show at creation.
        self.layers(&config)?;
        if let (StorageKind::Overlay, Some(why)) = (self.storage.kind, &self.data.overlay_obstacle) {
            return Err(EngineError::Invalid(format!(
                "{} was created with overlay storage, and {why}; move it to a file system such as ext4, or set ORCH_DATA_DIR to an empty folder",
                self.config.data_dir.display()
            )));
        }
        let (id, name) = (config.id.clone(), config.name.clone());
        {
            let mut containers = self.containers.lock();
            if containers.by_id.contains_key(&id) {
                return Err(EngineError::Conflict(format!("the container id {id} is already in use")));
            }
            if let Some(holder) = containers.names.get(&name) {
                let unreadable = self.unreadable.iter().find(|container| container.id == *holder);
                let hint = unreadable.map_or_else(
                    || format!("`orch container rm -f {name}` removes the container that has it"),
                    ToString::to_string,
                );
                return Err(EngineError::Conflict(format!("the container name {name:?} is already in use: {hint}")));
            }
            // Reserved before the disk is touched, so that two containers cannot get the same name or ids.
            containers.allocate_ids(&mut config, &self.config.instance)?;
            containers.names.insert(name.clone(), id.clone());
            config.shim = containers.shims.choose(&config.group);
            containers.shims.add(&config);
        }
        let result = self.create_on_disk(config.clone());
        match result {
            Ok(container) => {
                self.containers.lock().holds.insert(id.clone(), hold);
                self.containers.lock().by_id.insert(id.clone(), container);
                self.events.send(&id, &name, EventKind::Created);
                Ok(())
            }
            Err(e) => {
                let mut containers = self.containers.lock();
                containers.names.remove(&name);
                containers.release_ids(&config);
                containers.shims.remove(&config);
                Err(e)
            }
        }
    }

    fn create_on_disk(&self, config: ContainerConfig) -> Result<Arc<Container>, EngineError> {
        for mount in &config.mounts {
            if let MountKind::Volume { name, .. } = &mount.kind {
                let is_anonymous = is_generated_name(name) && !config.borrowed_volumes.contains(name);
                self.volumes.ensure(&config.group, name, is_anonymous)?;
                if !mount.read_only {
                    self.volumes.note_writer(name)?;
                }
            }
        }
        if !config.files.is_empty() {
            self.write_injected(&config, &config.files).inspect_err(|_| self.remove_generated(&config.id))?;
        }
        let containers = &self.data.containers;
        let layers = match self.storage.kind {
            StorageKind::Overlay => None,
            StorageKind::Copy => Some([self.layers(&config)?, vec![self.data.init_layer.clone()]].concat()),
        };
        let fill = |root: &Path| {
            let Some(layers) = &layers else { return Ok(()) };
            copy_layers(layers, root)?;
            if config.is_durable() { Ok(nix::unistd::syncfs(std::fs::File::open(root)?)?) } else { Ok(()) }
        };
        let path = directory::create(containers, &config, fill).map_err(|source| {
            self.remove_generated(&config.id);
            EngineError::Io(IoError { doing: "create the container's directory in", path: containers.clone(), source })
        })?;
        Ok(Arc::new(Container::new(path, config)))
    }

    pub(super) fn start(
        self: &Arc<Self>,
        id: &ContainerId,
        settings: StartSettings<'_>,
    ) -> Result<ContainerState, EngineError> {
        let container = self.container(id)?;
        self.wait_for_snapshots(&container);
        self.check_volumes_are_whole(&container)?;
        let _operation = container.operation.lock();
        let phase = container.state().phase;
        if !matches!(phase, Phase::Created | Phase::Exited) {
            return Err(EngineError::Phase { name: container.name(), phase, wanted: "start it" });
        }
        let StartSettings { network, env, epoch, network_ready, etc_hosts, etc_resolv_conf } = settings;
        let mut config = (*container.config()).clone();
        (config.etc_hosts, config.etc_resolv_conf) =
            (etc_hosts.or(config.etc_hosts), etc_resolv_conf.or(config.etc_resolv_conf));
        if let Some(network) = network {
            config.namespaces.network = network;
        }
        config.process.env.extend(env);
        config.lease = config.lease.map(|lease| ContainerLease { epoch, ..lease });
        self.note_bind_sources(&container);
        let result = self.try_start(&container, &config, network_ready);
        if let Err(e) = &result {
            self.record_start_failure(&container, e);
        }
        result
    }

    fn try_start(
        self: &Arc<Self>,
        container: &Arc<Container>,
        config: &ContainerConfig,
        network_ready: Option<&OwnedFd>,
    ) -> Result<ContainerState, EngineError> {
        let begun = Instant::now();
        let plan = self.prepare(container, config)?;
        let prepared = Instant::now();
        // Retries once, in case the shim exits idle at this very moment.
        for last in [false, true] {
            let link = self.link(config)?;
            let _starting = link.starting.read();
            let directory = std::fs::File::open(&container.directory).map_err(|source| {
                EngineError::Io(IoError { doing: "open", path: container.directory.clone(), source })
            })?;
            let size = {
                let mut state = container.state.lock();
                state.reported_exit = None;
                state.terminal_size
            };
            let start = Request::Start(start_request(config, size, plan.clone()));
            let network_ready = network_ready
                .map(OwnedFd::try_clone)
                .transpose()
                .map_err(IoError::on("pass a pipe for", &container.directory))?;
            match link.call(start, network_ready.into_iter().chain([directory.into()]).collect()) {
                Ok((Reply::Started { run, times }, _)) => {
                    let has_ended = {
                        let mut state = container.state.lock();
                        state.public.run(&run);
                        let ns = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
                        let (prepare, ask) = (ns(prepared - begun), ns(prepared.elapsed()));
                        state.start_times = Some(StartTimes { prepare, ask, shim: times });
                        self.events.send(&container.id, &config.name, EventKind::Started { pid: run.pid });
                        let exit = state.reported_exit.clone().filter(|exit| exit.is_exit_of(&run));
                        match &exit {
                            Some(exit) => self.apply_exit(container, &mut state, exit),
                            None => state.link = Some(Arc::clone(&link)),
                        }
                        exit.is_some()
                    };
                    container.changed.notify_all();
                    if has_ended {
                        self.finish_exit(container);
                    } else if link.is_ended() {
                        // The shim died after its reply; the handler of its connection did not find this container yet.
                        self.record_loss(container, Loss::ShimKilled);
                    }
                    return Ok(container.state());
                }
                Ok((Reply::NotStarted { code, message }, _)) => {
                    let cause =
                        if code == NOT_FOUND { self.missing_interpreter_of_start(container, &plan) } else { None };
                    return Err(EngineError::NotStarted { code, message: cause.unwrap_or(message) });
                }
                Ok(_) => {
                    return Err(LinkError::Refused("the shim sent an unexpected reply".to_owned()).into());
                }
                Err(e) => {
                    // Whatever the shim has started: nothing may run unmanaged.
                    self.kill_group(container);
                    self.remove_group(container);
                    if last || !matches!(e, LinkError::Gone { .. }) {
                        return Err(e.into());
                    }
                }
            }
        }
        unreachable!("the second attempt returns")
    }

    /// Records a failed start in the container's state, also on disk.
    fn record_start_failure(&self, container: &Container, error: &EngineError) {
        let (code, message) = match error {
            EngineError::NotStarted { code, message } => (*code, message.clone()),
            other => (125, chain(other)),
        };
        let exit = ExitRecord {
            code,
            signal: 0,
            oom: false,
            finished_at: now(),
            pid: 0,
            start_time: 0,
            boot_id: self.boot_id.clone(),
            error: message,
        };
        let written =
            std::fs::File::open(&container.directory).and_then(|directory| write_exit(directory, &exit, true));
        if let Err(e) = written {
            tracing::warn!(container = %container.id, error = %e, "failed to record a failed start");
        }
        let mut state = container.state.lock();
        let was_created = state.public.phase == Phase::Created;
        state.public.exit(&exit);
        if was_created {
            // Docker's phase for a container that never ran.
            state.public.phase = Phase::Created;
            state.public.finished_at = None;
        }
        drop(state);
        container.changed.notify_all();
    }

    fn kill(&self, id: &ContainerId, signal: i32) -> Result<(), EngineError> {
        let container = self.container(id)?;
        if !container.state().phase.is_alive() {
            // A client can see the first output before the start is recorded.
            drop(container.operation.lock());
        }
        self.signal(&container, signal)?;
        if signal == libc::SIGKILL && container.state().phase == Phase::Paused {
            // v1's freezer delays even SIGKILL.
            self.thaw(&container)?;
        }
        Ok(())
    }

    fn signal(&self, container: &Container, signal: i32) -> Result<(), EngineError> {
        let link = container.running_link("send it a signal")?;
        let target = Target::Container(container.id.0.clone());
        match link.call(Request::Signal { target, signal, tree: false }, Vec::new()) {
            Ok(_) => Ok(()),
            // The container or its shim has exited; the state is about to be updated.
            Err(LinkError::Refused(message)) => Err(EngineError::Conflict(message)),
            Err(e) => Err(e.into()),
        }
    }

    fn thaw(&self, container: &Container) -> Result<(), EngineError> {
        self.cgroup(container)?.thaw()?;
        let mut state = container.state.lock();
        if state.public.phase == Phase::Paused {
            state.public.phase = Phase::Running;
            drop(state);
            self.events.send(&container.id, &container.name(), EventKind::Unpaused);
        }
        Ok(())
    }

    fn stop(&self, id: &ContainerId, signal: Option<i32>, timeout: Option<i64>) -> Result<ContainerState, EngineError> {
        let container = self.container(id)?;
        if !container.state().phase.is_alive() {
            return Ok(container.state());
        }
        let config = container.config();
        let signal = signal.unwrap_or(config.stop_signal);
        let grace = timeout.unwrap_or(config.stop_timeout);
        let sent = self.signal(&container, signal);
        if container.state().phase == Phase::Paused {
            self.thaw(&container)?;
        }
        if let Err(e) = sent {
            // The container has exited meanwhile, or the kernel does not know the signal: then there is no grace period.
            tracing::debug!(container = %id, error = &e as &dyn std::error::Error, "failed to deliver the stop signal");
        } else {
            let grace = u64::try_from(grace).ok().map(Duration::from_secs);
            if let Some(state) = container.wait_for_exit(grace) {
                return Ok(state);
            }
        }
        self.force_stop(&container)
    }

    /// SIGKILL to the first process, then to the whole cgroup, then an error.
    fn force_stop(&self, container: &Container) -> Result<ContainerState, EngineError> {
        if let Err(e) = self.signal(container, libc::SIGKILL) {
            tracing::debug!(container = %container.id, error = &e as &dyn std::error::Error, "failed to deliver SIGKILL");
        }
        if container.state().phase == Phase::Paused {
            self.thaw(container)?;
        }
        if let Some(state) = container.wait_for_exit(Some(KILL_TIMEOUT / 2)) {
            return Ok(state);
        }
        if let Ok(group) = self.cgroup(container) {
            // A failure shows below, as a process that is still running.
            let _ = group.kill();
        }
        if let Some(state) = container.wait_for_exit(Some(KILL_TIMEOUT / 2)) {
            return Ok(state);
        }
        let pid = container.state().pid;
        let wchan = std::fs::read_to_string(format!("/proc/{pid}/wchan")).unwrap_or_default();
        let wchan = if wchan.is_empty() || wchan == "0" { "unknown".to_owned() } else { wchan };
        Err(EngineError::Stuck { name: container.name(), pid, wchan })
    }

    fn set_paused(&self, id: &ContainerId, paused: bool) -> Result<(), EngineError> {
        let container = self.container(id)?;
        let _operation = container.operation.lock();
        let phase = container.state().phase;
        let (from, to, wanted) = if paused {
            (Phase::Running, Phase::Paused, "pause it")
        } else {
            (Phase::Paused, Phase::Running, "unpause it")
        };
        if phase != from {
            return Err(EngineError::Phase { name: container.name(), phase, wanted });
        }
        let group = self.cgroup(&container)?;
        let freezing = container.freezing.write();
        if paused { group.freeze() } else { group.thaw() }?;
        let mut state = container.state.lock();
        if state.public.phase != from {
            return Err(EngineError::Phase { name: container.name(), phase: state.public.phase, wanted });
        }
        state.public.phase = to;
        drop(state);
        drop(freezing);
        let kind = if paused { EventKind::Paused } else { EventKind::Unpaused };
        self.events.send(&container.id, &container.name(), kind);
        Ok(())
    }

    pub(super) fn remove(self: &Arc<Self>, id: &ContainerId, force: bool, volumes: bool) -> Result<(), EngineError> {
        let container = self.container(id)?;
        // Before taking the lock, so that a start that hangs can be killed.
        if force && container.state().phase.is_alive() {
            self.force_stop(&container)?;
        }
        let _operation = container.operation.lock();
        if force && container.state().phase.is_alive() {
            self.force_stop(&container)?;
        }
        {
            let mut state = container.state.lock();
            match state.public.phase {
                Phase::Created | Phase::Exited => state.public.phase = Phase::Removing,
                // Another caller removed it meanwhile.
                Phase::Removing => return Ok(()),
                phase => return Err(EngineError::Phase { name: container.name(), phase, wanted: "remove it" }),
            }
        }
        container.changed.notify_all();
        let config = container.config();
        self.remove_stand_ins(Some(id));
        // A start that was interrupted by a crash may have left one.
        self.remove_group(&container);
        self.remove_generated(id);
        self.keep_writes(&container);
        let discarded = directory::discard(&container.directory, &self.data.discarded);
        let discarded = match discarded {
            Ok(path) => path,
            Err(source) => {
                container.state.lock().public.phase = Phase::Exited;
                return Err(EngineError::Io(IoError { doing: "remove", path: container.directory.clone(), source }));
            }
        };
        {
            let mut containers = self.containers.lock();
            containers.by_id.remove(id);
            containers.holds.remove(id);
            containers.release_ids(&config);
            containers.shims.remove(&config);
            if containers.names.get(&config.name) == Some(id) {
                containers.names.remove(&config.name);
            }
        }
        self.delete_discarded(discarded);
        if volumes {
            self.remove_anonymous_volumes(&config);
        }
        self.events.send(id, &config.name, EventKind::Removed);
        if !self.config.resident_groups.contains(&config.group) {
            self.dismiss_group(&config.group);
        }
        Ok(())
    }

    /// Dismisses the shim of a group that has no containers left.
    fn dismiss_group(&self, group: &str) {
        if self.containers.lock().shims.has(group) {
            return;
        }
        let links: Vec<Arc<ShimLink>> = self.links.lock().values().filter(|link| link.is_of(group)).cloned().collect();
        for link in links {
            self.dismiss(&link);
        }
    }

    fn dismiss(&self, link: &Arc<ShimLink>) {
        let _not_while_starting = link.starting.write();
        let Ok((_, slow_to_close)) = link.call(Request::Leave, Vec::new()) else { return };

        let deadline = Instant::now() + SHIM_EXIT_TIMEOUT;
        while !link.is_reaped() && Instant::now() < deadline {
            std::thread::sleep(SHIM_EXIT_POLL_INTERVAL);
        }
        if !slow_to_close.is_empty() {
            let _ = std::thread::Builder::new().name("close-marks".to_owned()).spawn(|| drop(slow_to_close));
        }
    }

    fn remove_anonymous_volumes(&self, config: &ContainerConfig) {
        for mount in &config.mounts {
            if let MountKind::Volume { name, .. } = &mount.kind
                && self.volumes.is_anonymous(name)
                && !config.borrowed_volumes.contains(name)
                && let Err(error) = self.remove_volume(name, &Removal::Requested, Vec::new)
                && !matches!(error, VolumeError::Held { .. })
            {
                tracing::warn!(
                    volume = name,
                    error = &error as &dyn std::error::Error,
                    "failed to remove an anonymous volume"
                );
            }
        }
    }

    /// The containers that mount a volume.
    pub(super) fn volume_users(&self, name: &str) -> Vec<ContainerInfo> {
        let uses = |config: &ContainerConfig| {
            config.mounts.iter().any(|mount| matches!(&mount.kind, MountKind::Volume { name: its, .. } if its == name))
        };
        let infos = self.all().into_iter().map(|c| ContainerInfo { config: c.config(), state: c.state() });
        infos.filter(|info| uses(&info.config)).collect()
    }
}

fn start_request(config: &ContainerConfig, terminal_size: Option<(u16, u16)>, plan: Vec<u8>) -> Start {
    Start {
        container: config.id.0.clone(),
        plan,
        // Docker's default size until the first client sets one.
        terminal: config.process.tty.then(|| terminal_size.unwrap_or((24, 80))),
        stdin: config.process.stdin_open,
        stdin_once: config.process.stdin_once,
        durable: config.is_durable(),
        log: log_plan(config),
    }
}

pub(super) fn log_plan(config: &ContainerConfig) -> LogPlan {
    let logging = &config.logging;
    LogPlan { none: logging.none, max_size: logging.max_size, max_file: logging.max_file, joined: logging.joined }
}

/// Validates what becomes a path or the name of a kernel object, before anything is created: `..` would lead outside.
fn check_config(config: &ContainerConfig) -> Result<(), EngineError> {
    let id = &config.id.0;
    if id.len() != 64 || !id.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b)) {
        return Err(EngineError::Invalid(format!("{id:?} is not a container id: 64 lower-case hex digits")));
    }
    check_name(&config.name)?;
    // An empty word fails only the start: people create such containers to copy files out of images without a command.
    if config.process.args.is_empty() {
        return Err(EngineError::Invalid("no command specified".to_owned()));
    }
    if config.logging.max_file == 0 {
        return Err(EngineError::Invalid("logging: max_file must be at least 1".to_owned()));
    }
    if config.user_namespace != UserNamespace::Host {
        runtime::check_user_namespace(config)?;
        if let Some(why) = runtime::user_namespaces_missing() {
            return Err(EngineError::Invalid(format!("`userns_mode: auto` is not possible here: {why}")));
        }
    }
    for mount in &config.mounts {
        if !Path::new(&mount.target).is_absolute() {
            return Err(EngineError::Invalid(format!("mount target {:?} is not an absolute path", mount.target)));
        }
    }
    Ok(())
}

fn check_name(name: &str) -> Result<(), EngineError> {
    if is_valid_name(name) {
        return Ok(());
    }
    Err(EngineError::Invalid(format!(
        "{name:?} is not a valid container name: letters, digits, `_`, `.` and `-`, the first a letter or digit"
    )))
}
