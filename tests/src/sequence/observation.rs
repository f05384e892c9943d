//! What the hosts have after a step: read from the API, from the kernel and from the disks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;

use super::stack_file::SAVED;
use super::stack_file::{BINDS, CONFIGURATION, DATABASE_FOLDER, FOLDERS};
use crate::host::{Host, RUN};
use crate::http::call_at_socket;

/// Markers are empty files whose names begin with this.
pub(super) const MARKER: &str = "marker-";
/// The folder of the removed volumes, among the others.
const TRASH: &str = ".trash";
/// Longer than any request takes that only reads.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// A field that is a text; empty if it is missing.
pub(super) fn text<'v>(value: &'v Value, field: &str) -> &'v str {
    value[field].as_str().unwrap_or_default()
}

/// The values of an answer of the API: a list, one value, or a value in each line.
pub(super) fn get(host: &Host, path: &str) -> Result<Vec<Value>, String> {
    let answer = call_at_socket(&host.path(format!("{RUN}/orch.sock")), ["GET", path], &[], "", READ_TIMEOUT)?;
    if answer.status != 200 {
        return Err(format!("GET {path}: {}", answer.body));
    }
    // The sizes of a stream's chunks have lines of their own.
    let lines = answer.body.lines().filter(|line| line.starts_with(['[', '{']));
    let values = lines.map(|line| serde_json::from_str::<Value>(line).map_err(|e| format!("GET {path}: {e}")));
    let values = values.collect::<Result<Vec<_>, _>>()?.into_iter();
    Ok(values.flat_map(|value| value.as_array().cloned().unwrap_or_else(|| vec![value])).collect())
}

/// What tells the state of a task, a container, a stack or a volume.
fn brief(object: &Value) -> String {
    let fields = [
        "/name",
        "/container_name",
        "/desired",
        "/state",
        "/status/state",
        "/status/health",
        "/status/note",
        "/again",
        "/waiting_on",
    ];
    fields.iter().filter_map(|field| Some(format!("{field}: {} ", object.pointer(field)?))).collect()
}

/// The markers in a folder; `None` if it is gone.
pub(super) fn markers_in(folder: &Path) -> Option<BTreeSet<String>> {
    let names = std::fs::read_dir(folder).ok()?.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned());
    Some(names.filter(|name| name.starts_with(MARKER)).collect())
}

fn saved_below(folder: &Path) -> Vec<String> {
    let files = crate::traces::tree(folder);
    let names = files.iter().filter_map(|path| path.rsplit('/').next());
    names.filter(|name| name.starts_with(SAVED)).map(str::to_owned).collect()
}

/// The folders that stacks may mount.
fn binds() -> impl Iterator<Item = String> {
    let names = [BINDS[0].1, BINDS[1].1, DATABASE_FOLDER];
    FOLDERS.into_iter().flat_map(move |(_, folder, _)| names.map(|name| format!("{folder}/{name}")))
}

/// Where a host of three has the files of its own disks, below the working folder. The numbers begin with 1.
pub(super) fn disks_of(host: usize) -> String {
    format!("disks/host{host}")
}

/// A volume or a bind mount in a running container.
#[derive(Debug, Clone)]
pub(super) struct Mount {
    /// Its name. That of a bind mount is the end of its path, such as `shop/files`.
    pub(super) volume: String,
    /// Such as `data`.
    pub(super) folder: String,
    pub(super) is_writable: bool,
}

/// A container.
#[derive(Debug, Clone)]
pub(super) struct Container {
    pub(super) view: Value,
    /// Its files, while it has a process.
    pub(super) root: Option<PathBuf>,
    pub(super) mounts: Vec<Mount>,
    /// The version of the files that were sent for it; `None` without such a mount.
    pub(super) sent_version: Option<String>,
}

impl Container {
    fn new(host: &Host, view: Value) -> Self {
        let process = view["pid"].as_i64().map(|pid| host.path(format!("/proc/{pid}")));
        let table =
            process.iter().filter_map(|it| std::fs::read_to_string(it.join("mountinfo")).ok()).collect::<String>();
        // proc(5): the fourth field is the folder that is mounted; then come the mount point and its options.
        let mount = |line: &str| {
            let mut fields = line.split(' ').skip(3);
            let source = fields.next()?;
            let volume = source.split_once("/engine/volumes/").and_then(|(_, rest)| rest.split('/').next());
            let folder = || binds().filter(|it| source.ends_with(it)).max_by_key(String::len);
            let volume = volume.map(str::to_owned).or_else(folder)?;
            Some(Mount {
                volume,
                folder: fields.next()?[1..].to_owned(),
                is_writable: fields.next()?.starts_with("rw"),
            })
        };
        let (root, point) = (process.map(|it| it.join("root")), format!("/{CONFIGURATION}"));
        let is_sent = |line: &str| {
            let mut fields = line.split(' ').skip(3);
            fields.next().is_some_and(|source| source.ends_with("/content")) && fields.next() == Some(&point)
        };
        let sent = root.as_ref().filter(|_| table.lines().any(is_sent));
        // Its process may have exited.
        let sent_version = sent.and_then(|root| std::fs::read_to_string(root.join(CONFIGURATION).join("version")).ok());
        let mut mounts = Vec::from_iter(table.lines().filter_map(mount));
        // A volume that is a tmpfs keeps no markers, but it must hide none.
        if table.lines().any(|line| line.contains(" /data ") && line.contains(" - tmpfs ")) {
            let mut names = view["volumes"].as_array().into_iter().flatten().filter_map(Value::as_str);
            let own = names.find(|name| name.ends_with("data") && name.starts_with(text(&view, "stack")));
            mounts.extend(own.map(|it| Mount { volume: it.to_owned(), folder: "data".to_owned(), is_writable: false }));
        }
        Self { mounts, root, sent_version, view }
    }

    pub(super) fn get(&self, field: &str) -> &str {
        text(&self.view, field)
    }

    pub(super) fn runs(&self) -> bool {
        matches!(self.get("state"), "running" | "paused")
    }

    pub(super) fn is_replica(&self) -> bool {
        !self.get("stack").is_empty() && self.view["slot"] != 0
    }
}

/// The hosts at one moment.
#[derive(Debug, Clone, Default)]
pub(super) struct Observation {
    pub(super) containers: Vec<Container>,
    pub(super) tasks: Vec<Value>,
    pub(super) services: Vec<Value>,
    pub(super) stacks: Vec<Value>,
    /// As the managers record them.
    pub(super) volumes: Vec<Value>,
    pub(super) snapshots: Vec<Value>,
    pub(super) events: Vec<Value>,
    /// As `status` lists them; `None` from a released executable.
    pub(super) problems: Option<Vec<Value>>,
    /// By stack, the present one first.
    pub(super) releases: BTreeMap<String, Vec<Value>>,
    /// By service: which of `basic_auth` and `x-egress` it has.
    pub(super) protections: BTreeMap<String, BTreeSet<&'static str>>,
    /// The IDs of the images of all hosts.
    pub(super) images: BTreeSet<String>,
    /// The names of the folders.
    pub(super) volumes_on_disk: BTreeSet<String>,
    /// Marker → the volumes that have it.
    pub(super) in_volumes: BTreeMap<String, BTreeSet<String>>,
    pub(super) in_snapshots: BTreeSet<String>,
    /// The markers of the removed volumes that the nodes list as able to come back.
    pub(super) in_trash: BTreeSet<String>,
    /// The files that databases have saved at their stop: anywhere, and in snapshots.
    pub(super) saved: BTreeSet<String>,
    pub(super) saved_in_snapshots: BTreeSet<String>,
}

impl Observation {
    /// The part that shows whether work is in progress.
    pub(super) fn of_api(hosts: &[Host]) -> Result<Self, String> {
        let mut containers = Vec::new();
        for host in hosts {
            containers.extend(get(host, "/v1/containers?all=true")?.into_iter().map(|view| Container::new(host, view)));
        }
        let get = |path| get(&hosts[0], path);
        Ok(Self {
            containers,
            tasks: get("/v1/tasks")?,
            services: get("/v1/services")?,
            stacks: get("/v1/stacks")?,
            volumes: get("/v1/volumes")?,
            snapshots: get("/v1/snapshots")?,
            ..Self::default()
        })
    }

    /// Adds the rest, with the events after this index.
    pub(super) fn complete(mut self, hosts: &[Host], since: u64) -> Result<Self, String> {
        self.problems = get(&hosts[0], "/v1/problems").ok();
        self.events = get(&hosts[0], &format!("/v1/events?since_index={since}&follow=false"))?;
        for id in self.services.iter().filter(|it| it["name"] == "web").map(|it| text(it, "id")) {
            let spec: String = get(&hosts[0], &format!("/v1/services/{id}"))?.iter().map(Value::to_string).collect();
            let found = ["basic_auth", "x-egress"].into_iter().filter(|key| spec.contains(key));
            self.protections.insert(id.to_owned(), found.collect());
        }
        for stack in self.stacks.iter().map(|it| text(it, "name")) {
            // A released executable has none.
            let list = get(&hosts[0], &format!("/v1/stacks/{stack}/releases")).unwrap_or_default();
            self.releases
                .extend(list.iter().filter_map(|it| Some((stack.to_owned(), it["releases"].as_array()?.clone()))));
        }
        for disk in (1..=hosts.len()).map(disks_of).chain([String::new()]) {
            for bind in binds() {
                self.saved.extend(saved_below(&hosts[0].folder().join(&disk).join(&bind)));
                for marker in markers_in(&hosts[0].folder().join(&disk).join(&bind)).into_iter().flatten() {
                    self.in_volumes.entry(marker).or_default().insert(bind.clone());
                }
            }
        }
        for host in hosts {
            self.images.extend(get(host, "/v1/images")?.iter().map(|it| text(it, "id").to_owned()));
            for volume in
                std::fs::read_dir(host.path(host.data()).join("engine/volumes")).into_iter().flatten().flatten()
            {
                let name = volume.file_name().to_string_lossy().into_owned();
                if name == TRASH {
                    continue;
                }
                for marker in markers_in(&volume.path().join("data")).into_iter().flatten() {
                    self.in_volumes.entry(marker).or_default().insert(name.clone());
                }
                self.volumes_on_disk.insert(name);
            }
            for volume in get(host, "/v1/node/trash")? {
                let folder = format!("engine/volumes/{TRASH}/{}/{}/data", text(&volume, "id"), text(&volume, "name"));
                self.in_trash.extend(markers_in(&host.path(host.data()).join(folder)).into_iter().flatten());
            }
            self.saved.extend(saved_below(&host.path(host.data()).join("engine/volumes")));
            self.saved_in_snapshots.extend(saved_below(&host.path(host.data()).join("engine/snapshots")));
            self.saved.extend(self.saved_in_snapshots.iter().cloned());
            let files = crate::traces::tree(&host.path(host.data()).join("engine/snapshots"));
            let names = files.iter().filter_map(|path| path.rsplit('/').next());
            self.in_snapshots.extend(names.filter(|name| name.starts_with(MARKER)).map(str::to_owned));
        }
        Ok(self)
    }

    /// What is still in progress; `None` = nothing.
    pub(super) fn work(&self) -> Option<String> {
        let is_busy = |task: &&Value| {
            let (status, waits) = (&task["status"], task["waiting_on"].as_array().map_or(&[][..], Vec::as_slice));
            let is_free = waits.is_empty() && task["blocked"] == "";
            waits.iter().any(|wait| wait["kind"] == "restore")
                || match (text(task, "desired"), text(status, "state")) {
                    ("removed", _) if waits.iter().any(|wait| wait["kind"] == "successor") => false,
                    // A stop creates no container. But a node that has created one must report it.
                    ("stopped", "assigned") => self.containers.iter().any(|it| it.view["task"] == task["id"]),
                    ("removed", _) | (_, "assigned" | "starting" | "stopping") => true,
                    ("running", "running") => task["again"] == true && is_free || status["health"] == "starting",
                    // Its volume waits for a person.
                    (_, "preparing") => !text(status, "note").contains("volume"),
                    ("running", "pending" | "created" | "paused") | ("created", "pending") => is_free,
                    ("running", _) => task["again"] == true && is_free,
                    ("stopped", "running" | "paused") | ("paused", "running") => true,
                    _ => false,
                }
        };
        let is_changing = |it: &&Value| matches!(text(it, "state"), "preparing" | "starting" | "stopping");
        let task = self.tasks.iter().find(is_busy);
        let container = || self.containers.iter().map(|it| &it.view).filter(|it| it["stack"] == "").find(is_changing);
        let removal = || self.stacks.iter().chain(&self.volumes).find(|it| it["removing"] == true);
        let moved = || self.volumes.iter().find(|it| !text(it, "moving_to").is_empty());
        task.or_else(container).or_else(removal).or_else(moved).map(brief)
    }

    /// Whether a rolling update is in progress. It may wait for ten minutes, so its end is not required.
    pub(super) fn is_updating(&self) -> bool {
        self.services.iter().any(|it| matches!(text(it, "update_status"), "updating" | "rollback_started"))
    }

    /// Whether a container of a service still runs, while the task that replaces it waits.
    pub(super) fn has_waiting_replacement(&self, stack: &str, service: &str) -> bool {
        let mut tasks = self.tasks.iter().filter(|it| it["stack"] == stack && it["service"] == service);
        tasks.any(|it| it["desired"] == "removed" && it["status"]["state"] == "running")
    }

    /// Whether a container is to be removed, and runs only until its replacement is ready.
    pub(super) fn is_leaving(&self, container: &Container) -> bool {
        self.tasks.iter().any(|it| it["id"] == container.view["task"] && it["desired"] == "removed")
    }

    /// Whether a stack has a time to live, and so may go at any moment.
    pub(super) fn expires(&self, stack: &str) -> bool {
        self.stacks.iter().any(|it| it["name"] == stack && it["expires_at"].is_string())
    }

    /// Everything that a command creates, removes or asks for.
    pub(super) fn objects(&self) -> BTreeSet<String> {
        let lasts = |it: &&Value| !self.expires(text(it, "stack"));
        let tasks = self.tasks.iter().filter(lasts);
        let tasks = tasks.map(|it| format!("task {} {} {}", it["container_name"], it["id"], it["desired"]));
        let standalone = self.containers.iter().filter(|it| it.get("stack").is_empty());
        let standalone = standalone.map(|it| format!("container {} {}", it.get("name"), it.get("state")));
        let volumes = self.volumes.iter().filter(lasts).map(|it| format!("volume {}", it["name"]));
        let snapshots = self
            .snapshots
            .iter()
            .filter(|it| it["cause"] != "schedule")
            .map(|it| format!("snapshot {} {}", it["name"], it["created_at"]));
        tasks.chain(standalone).chain(volumes).chain(snapshots).collect()
    }

    /// The problems that stay until a person confirms them.
    pub(super) fn consequences(&self) -> impl Iterator<Item = &Value> {
        self.problems.iter().flatten().filter(|it| it["kind"] == "consequence")
    }

    pub(super) fn service(&self, stack: &str, name: &str) -> Option<&Value> {
        self.services.iter().find(|it| it["stack"] == stack && it["name"] == name)
    }

    pub(super) fn container(&self, name: &str) -> Option<&Container> {
        self.containers.iter().find(|it| it.get("name") == name)
    }

    pub(super) fn replicas<'o>(&'o self, stack: &'o str, service: &'o str) -> impl Iterator<Item = &'o Container> {
        self.containers
            .iter()
            .filter(move |it| it.is_replica() && it.get("stack") == stack && it.get("service") == service)
    }

    /// Whether a container, running or not, mounts a volume.
    pub(super) fn is_mounted(&self, volume: &str) -> bool {
        self.containers.iter().filter_map(|it| it.view["volumes"].as_array()).flatten().any(|it| it == volume)
    }

    /// The events of the step about the containers of a service.
    pub(super) fn events_of<'o>(&'o self, stack: &str, service: &'o str) -> impl Iterator<Item = &'o Value> {
        let prefix = format!("{stack}-{service}-");
        self.events
            .iter()
            .filter(move |it| it["attributes"]["service"] == service && text(it, "name").starts_with(&prefix))
    }
}
