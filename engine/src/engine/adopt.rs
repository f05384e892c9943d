//! Opening an engine: loads the records, adopts running containers and records lost ones.

use std::path::Path;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::data_dir::DataDir;
use super::link::{self, LinkError, ShimLink};
use super::written_paths::WrittenPaths;
use super::{Container, Containers, DebugLess, EngineConfig, EngineError, EventKind, Inner, event};
use crate::cgroup::{Cgroup, Layout};
use crate::container::directory::Found;
use crate::container::{Phase, directory};
use crate::files::io_error::IoError;
use crate::host::clock::now;
use crate::image::ImageStore;
use crate::runtime::apparmor::Profiles;
use crate::runtime::record::{EXIT_FILE, ExitRecord, Loss, RUN_FILE, RunRecord, boot_id, read_json, write_exit};
use crate::runtime::{Identity, cgroup_root};
use crate::shim::protocol::{Notice, Request, Running, Target};
use crate::storage::Storage;
use crate::volume::VolumeStore;

/// Directories waiting to be deleted; beyond this, removals block.
const MAX_QUEUED_DELETIONS: usize = 1024;
/// How long to wait for the killed processes of a lost run before its exit is recorded anyway.
const LOST_RUN_KILL_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn open(config: EngineConfig) -> Result<Arc<Inner>, EngineError> {
    let data = DataDir::open(&config.data_dir, config.storage)?;
    // A boot empties the run directory. The boot ID does not show that for a host that is a container itself.
    let is_after_boot = !config.run_dir.join("shim").exists();
    std::fs::create_dir_all(&config.run_dir).map_err(IoError::on("create", &config.run_dir))?;
    for child in ["", "shim", "containers", "root"] {
        let path = config.run_dir.join(child);
        directory::make(&path, 0o710).map_err(IoError::on("create", &path))?;
    }
    let images = ImageStore::open_for(config.data_dir.join("images"), data.storage)?;
    let storage = Storage { kind: data.storage, scratch: config.run_dir.join("root") };
    let volumes = VolumeStore::open(&data.volumes, &data.discarded, config.has_trash, images.holds.clone())?;
    let boot_id = boot_id().map_err(IoError::on("read", Path::new("/proc/sys/kernel/random/boot_id")))?;
    let (to_delete, queue) = sync_channel(MAX_QUEUED_DELETIONS);
    let snapshots = crate::snapshot::SnapshotStore::new(
        crate::snapshot::Roots::new(config.data_dir.join("snapshots"), &data.volumes),
        data.discarded.clone(),
        to_delete.clone(),
    );
    snapshots.fill_reserve();
    // A refusal costs only time.
    let _ = directory::spread(&data.containers);
    let Found { whole, unreadable } =
        directory::scan(&data.containers).map_err(IoError::on("read", &data.containers))?;
    let mut containers = Containers::default();
    for container in &unreadable {
        tracing::error!("{container}");
        if let Some(name) = &container.name {
            containers.names.insert(name.clone(), container.id.clone());
        }
    }
    for (path, config) in whole {
        if let Some(other) = containers.names.insert(config.name.clone(), config.id.clone()) {
            tracing::error!(name = config.name, %other, id = %config.id, "duplicate container name");
        }
        if let Some(ids) = config.user_namespace.ids()
            && let Err(e) = containers.reserve_ids(ids, &config)
        {
            tracing::error!(id = %config.id, error = %e, "duplicate user namespace ids");
        }
        containers.shims.add(&config);
        containers.holds.insert(config.id.clone(), super::usage::hold(&images.holds, &config));
        containers.by_id.insert(config.id.clone(), Arc::new(Container::new(path, config)));
    }
    let mut layout = Layout::detect()?;
    // Processes cannot be moved between groups: an agent that runs in another cgroup than the last one (started manually, then as a unit)
    // keeps using the groups of the running containers.
    let running = containers.by_id.values().filter_map(|container| records(container).0);
    let mut running = running.filter(|run| run.boot_id == boot_id).map(|run| (run.pid, run.start_time));
    if let Some((pid, _)) = running.find(|(pid, start_time)| Identity { pid: *pid, start_time: *start_time }.exists()) {
        layout.adopt_base_of(pid, &cgroup_root(&config.instance))?;
    }
    let written_paths = WrittenPaths::read(&config.data_dir);
    let inner = Arc::new(Inner {
        config,
        data,
        layout,
        storage,
        boot_id,
        images: DebugLess(images),
        volumes,
        snapshots,
        held_volumes: super::pause::HeldVolumes::default(),
        profiles: Profiles::default(),
        written_paths: Mutex::new(written_paths),
        containers: Mutex::new(containers),
        unreadable,
        links: Mutex::default(),
        spawning: Mutex::new(()),
        injecting: Mutex::new(()),
        removing_group: Mutex::new(()),
        events: event::EventHub::default(),
        to_delete,
    });
    super::discarded::start(&inner.data.discarded, queue)
        .map_err(IoError::on("start a thread to empty", &inner.data.discarded))?;
    inner.adopt(is_after_boot)?;
    inner.sweep_run_dir();
    Ok(inner)
}

impl Inner {
    /// Updates every container's state from the records on disk and from the live shims.
    fn adopt(self: &Arc<Self>, is_after_boot: bool) -> Result<(), EngineError> {
        for container in self.all() {
            let (run, exit) = records(&container);
            let mut state = container.state.lock();
            if let Some(run) = &run {
                state.public.run(run);
            }
            if let Some(mut exit) = exit.filter(|exit| is_exit_of_run(exit, run.as_ref())) {
                // A shim that is asked to end cannot know that its host shuts down.
                if exit.error == Loss::ShimGone.text() && (is_after_boot || exit.boot_id != self.boot_id) {
                    Loss::HostRestarted.text().clone_into(&mut exit.error);
                }
                state.public.exit(&exit);
            }
        }
        let directory = self.config.run_dir.join("shim");
        let io = |source| IoError { doing: "read", path: directory.clone(), source };
        for entry in std::fs::read_dir(&directory).map_err(io)? {
            let name = entry.map_err(io)?.file_name();
            let Some(name) = name.to_str() else { continue };
            if let Err(error) = self.adopt_shim(&directory, name) {
                tracing::error!(socket = name, error = &error as &dyn std::error::Error, "failed to adopt a shim");
            }
        }
        for container in self.all() {
            let ended = container.state().phase == Phase::Exited;
            if ended && container.config().auto_remove {
                self.remove_later(&container);
                continue;
            }
            let adopted = container.state.lock().link.is_some();
            if !adopted && container.state().phase.is_alive() {
                self.record_loss(&container, if is_after_boot { Loss::HostRestarted } else { Loss::ShimGone });
            }
        }
        Ok(())
    }

    fn adopt_shim(self: &Arc<Self>, directory: &Path, name: &str) -> Result<(), EngineError> {
        let path = directory.join(name);
        let connected = link::connect(directory, name);
        let Some(socket) = connected.map_err(IoError::on("connect to", &path))? else {
            return Ok(());
        };
        // Used in messages only; a hashed name does not reveal its group.
        let group = name.split_once('@').map_or(name, |(group, _)| group);
        let (link, running) = self.open_link(group, name, socket, None)?;
        for Running { container: id, run } in running {
            let known = self.containers.lock().by_id.get(&crate::config::ContainerId(id.clone())).cloned();
            let Some(container) = known else {
                if self.is_unreadable(&id) {
                    tracing::warn!(
                        container = id,
                        "container with an unreadable configuration keeps running unmanaged"
                    );
                    continue;
                }
                tracing::warn!(container = id, "killing a container that has no directory");
                let target = Target::Container(id);
                let _ = link.call(Request::Signal { target, signal: libc::SIGKILL, tree: false }, Vec::new());
                continue;
            };
            let frozen = self.cgroup(&container).is_ok_and(|group| group.is_frozen());
            let mut state = container.state.lock();
            // The container may have exited after the shim replied: then the notice arrived first.
            if state.reported_exit.as_ref().is_some_and(|exit| exit.is_exit_of(&run)) {
                continue;
            }
            state.public.run(&run);
            if frozen {
                state.public.phase = Phase::Paused;
            }
            state.link = Some(Arc::clone(&link));
        }
        Ok(())
    }

    /// Whether the container exists but its configuration cannot be read.
    pub(super) fn is_unreadable(&self, id: &str) -> bool {
        self.unreadable.iter().any(|container| container.id.0 == id)
    }

    /// Opens the engine's connection to a shim.
    fn open_link(
        self: &Arc<Self>,
        group: &str,
        name: &str,
        socket: std::os::unix::net::UnixStream,
        child: Option<std::process::Child>,
    ) -> Result<(Arc<ShimLink>, Vec<Running>), LinkError> {
        let path = self.config.run_dir.join("shim").join(name);
        let (noticed, ended): (Weak<Self>, Weak<Self>) = (Arc::downgrade(self), Arc::downgrade(self));
        let on_notice = move |link: &Arc<ShimLink>, notice: Notice| match notice {
            Notice::Exited { container, exit } => {
                if let Some(inner) = noticed.upgrade() {
                    inner.exited(&crate::config::ContainerId(container), &exit);
                }
            }
            Notice::ExecExited { exec, code } => link.exec_exited(exec, code),
            Notice::Output { .. } | Notice::AttachEnded | Notice::TooSlow => {}
        };
        let on_end = move |link: &Arc<ShimLink>| {
            if let Some(inner) = ended.upgrade() {
                inner.link_ended(link);
            }
        };
        let (link, running) = ShimLink::open(group, path, socket, child, on_notice, on_end)?;
        self.links.lock().insert(name.to_owned(), Arc::clone(&link));
        Ok((link, running))
    }

    /// The shim of a container; started if there is none.
    pub(super) fn link(self: &Arc<Self>, config: &crate::config::ContainerConfig) -> Result<Arc<ShimLink>, LinkError> {
        let group = config.group.as_str();
        let name = link::socket_name(group, config.shim);
        if let Some(link) = self.links.lock().get(&name).filter(|link| !link.is_ended()) {
            return Ok(Arc::clone(link));
        }
        let _one_at_a_time = self.spawning.lock();
        if let Some(link) = self.links.lock().get(&name).filter(|link| !link.is_ended()) {
            return Ok(Arc::clone(link));
        }
        let directory = self.config.run_dir.join("shim");
        let connected = link::connect(&directory, &name);
        let connected = connected.map_err(|source| LinkError::Spawn { group: group.to_owned(), source })?;
        let (socket, child) = match connected {
            Some(socket) => (socket, None),
            None => {
                let (socket, child) = link::spawn(&directory, group, &name, &self.config.shim_command)?;
                (socket, Some(child))
            }
        };
        self.open_link(group, &name, socket, child).map(|(link, _)| link)
    }

    /// Handles a shim's report that a container has exited; the record is on disk.
    fn exited(self: &Arc<Self>, id: &crate::config::ContainerId, exit: &ExitRecord) {
        let Ok(container) = self.container(id) else { return };
        {
            let mut state = container.state.lock();
            state.reported_exit = Some(exit.clone());
            if (state.public.pid, state.public.start_time) != (exit.pid, exit.start_time) {
                // The reply to its start has not been processed yet.
                return;
            }
            self.apply_exit(&container, &mut state, exit);
        }
        self.finish_exit(&container);
    }

    /// Records an exit in the container's state and sends the event in one step, so that no removal event can precede it.
    pub(super) fn apply_exit(&self, container: &Container, state: &mut super::State, exit: &ExitRecord) {
        state.record_exit(exit);
        let kind = EventKind::Exited { code: exit.code, oom: exit.oom, error: exit.error.clone() };
        self.events.send(&container.id, &container.name(), kind);
    }

    /// Wakes waiters after an exit, and removes the container if it is to be removed automatically.
    pub(super) fn finish_exit(self: &Arc<Self>, container: &Arc<Container>) {
        container.changed.notify_all();
        if container.config().auto_remove {
            self.remove_later(container);
        }
    }

    /// Removes a container in a thread: the caller may be the thread that reads the reply which the removal waits for.
    fn remove_later(self: &Arc<Self>, container: &Container) {
        let (inner, id) = (Arc::clone(self), container.id.clone());
        let work = move || {
            if let Err(error) = inner.remove(&id, false, true) {
                let error = &error as &dyn std::error::Error;
                tracing::warn!(container = %id, error, "failed to remove a container after its exit");
            }
        };
        let thread = std::thread::Builder::new().name("engine-remove".to_owned()).stack_size(512 << 10).spawn(work);
        if let Err(e) = thread {
            tracing::warn!(container = %container.id, error = %e, "failed to start a thread for removing a container");
        }
    }

    /// A shim connection has closed: the containers of that shim are lost.
    fn link_ended(self: &Arc<Self>, link: &Arc<ShimLink>) {
        self.links.lock().retain(|_, known| !Arc::ptr_eq(known, link));
        for container in self.all() {
            let mine = container.state.lock().link.as_ref().is_some_and(|its| Arc::ptr_eq(its, link));
            if mine {
                self.record_loss(&container, Loss::ShimKilled);
            }
        }
        // A shim that was killed while it ran nothing leaves the parent groups behind. Groups that are not empty stay.
        let path = crate::runtime::cgroup_below(&self.config.instance, &link.group, "any");
        if let Ok(group) = Cgroup::open(&self.layout, &path) {
            group.remove_parents();
        }
    }

    /// Ends a run without a shim: kills its cgroup and records the exit, unless the shim recorded one.
    pub(super) fn record_loss(self: &Arc<Self>, container: &Arc<Container>, loss: Loss) {
        let (run, exit) = records(container);
        let exit = match (run, exit) {
            (run, Some(exit)) if is_exit_of_run(&exit, run.as_ref()) => exit,
            (run, _) => {
                let run =
                    run.unwrap_or(RunRecord { pid: 0, start_time: 0, boot_id: self.boot_id.clone(), started_at: 0 });
                let same_boot = run.boot_id == self.boot_id;
                let loss = if same_boot { loss } else { Loss::HostRestarted };
                if same_boot {
                    self.kill_group(container);
                }
                let exit = ExitRecord {
                    // As for a process killed by SIGKILL, which it was if it was still running.
                    code: 137,
                    signal: libc::SIGKILL,
                    oom: false,
                    finished_at: now(),
                    pid: run.pid,
                    start_time: run.start_time,
                    boot_id: run.boot_id,
                    error: loss.text().to_owned(),
                };
                let written =
                    std::fs::File::open(&container.directory).and_then(|directory| write_exit(directory, &exit, true));
                if let Err(e) = written {
                    tracing::error!(container = %container.id, error = %e, "failed to record a container's exit");
                }
                exit
            }
        };
        self.remove_group(container);
        {
            let mut state = container.state.lock();
            if !state.public.phase.is_alive() {
                return;
            }
            self.apply_exit(container, &mut state, &exit);
        }
        self.finish_exit(container);
    }

    pub(crate) fn cgroup(&self, container: &Container) -> Result<Cgroup, EngineError> {
        let path = crate::runtime::cgroup_path(&self.config.instance, &container.config());
        let group = Cgroup::open(&self.layout, &path)?;
        let run =
            self.layout.is_empty().then(|| records(container).0).flatten().filter(|run| run.boot_id == self.boot_id);
        Ok(group.with_first_process(run.map(|run| Identity { pid: run.pid, start_time: run.start_time })))
    }

    /// Kills everything in a container's cgroup and waits until it is empty.
    pub(super) fn kill_group(&self, container: &Container) {
        let Ok(group) = self.cgroup(container) else { return };
        let deadline = Instant::now() + LOST_RUN_KILL_TIMEOUT;
        while group.procs().is_ok_and(|procs| !procs.is_empty()) && Instant::now() < deadline {
            if let Err(error) = group.kill() {
                tracing::warn!(container = %container.id, error = &error as &dyn std::error::Error, "failed to kill a cgroup");
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Removes a container's cgroup. A live shim removes the parents.
    pub(super) fn remove_group(&self, container: &Container) {
        let group = container.config().group.clone();
        let watched = self.links.lock().values().any(|link| link.is_of(&group) && !link.is_ended());
        let remove_at_once = |cgroup: &Cgroup| {
            let _turn = self.removing_group.lock();
            cgroup.remove_at_once()
        };
        let remove = |cgroup: Cgroup| match watched {
            true if remove_at_once(&cgroup) => Ok(()),
            true => cgroup.remove_itself(),
            false => cgroup.remove(),
        };
        let removed = self.cgroup(container).and_then(|cgroup| Ok(remove(cgroup)?));
        if let Err(error) = removed {
            tracing::warn!(container = %container.id, error = &error as &dyn std::error::Error, "failed to remove a cgroup");
        }
    }
}

/// The last recorded start and exit of a container.
fn records(container: &Container) -> (Option<RunRecord>, Option<ExitRecord>) {
    let read =
        |e: std::io::Error| tracing::error!(container = %container.id, error = %e, "failed to read a container record");
    let run = read_json(&container.directory.join(RUN_FILE)).map_err(read).unwrap_or_default();
    let exit = read_json(&container.directory.join(EXIT_FILE)).map_err(read).unwrap_or_default();
    (run, exit)
}

/// Whether this exit belongs to that run, or to a later start that failed.
fn is_exit_of_run(exit: &ExitRecord, run: Option<&RunRecord>) -> bool {
    run.is_none_or(|run| exit.is_exit_of(run) || (exit.pid == 0 && exit.finished_at >= run.started_at))
}
