//! Records that survive a restart of the agent: one small file per task, and one file per standalone container.
//!
//! Each file is written to a temporary one and renamed, so that a reader sees either the old or the new content. Records of tasks are not
//! fsynced: after a power failure no container runs, and what they hold (restart counts, stops by request) no longer matters. Records of
//! standalone containers are fsynced and have a copy, since nothing else holds their desired state.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use orch_api::control::NetworkConnect;
use orch_assignment::TaskAssignment;
use orch_engine::duplicate::{self, Content};
use orch_spec::id::TaskId;
use orch_spec::model::PortSpec;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize as SerializeDerive};

use crate::chain;
use crate::state::task::TaskRecord;

/// A standalone container, which belongs to no stack: an assignment of its own.
#[derive(Debug, Clone, Default, PartialEq, SerializeDerive, Deserialize)]
pub struct LocalTask {
    /// Its desired state; the task's id is the container's.
    pub task: TaskAssignment,
    /// Remove it once it has exited for good.
    pub auto_remove: bool,
    /// Networks on which it has reserved an address.
    pub reserved: Vec<String>,
    /// The requests that have connected it to networks after its creation, by network.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub connections: BTreeMap<String, NetworkConnect>,
    /// If it was created with `--publish-all`: the ports that this has added.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publish_all: Option<Vec<PortSpec>>,
}

/// Could not read or write a record.
#[derive(Debug, thiserror::Error)]
#[error("{doing} {path}")]
pub struct RecordError {
    /// `write`, `read`, `remove`.
    pub doing: &'static str,
    pub path: PathBuf,
    /// The system's error.
    #[source]
    pub source: std::io::Error,
}

/// The records of one agent.
#[derive(Debug)]
pub struct Records {
    tasks: PathBuf,
    locals: PathBuf,
    /// Held while the record of a standalone container is saved or removed, so that the newest state is written last. Taken before the
    /// state's lock.
    saving_locals: Mutex<()>,
    /// The same for the records of tasks. Two writers of one record would share its temporary file.
    saving_tasks: Mutex<()>,
}

impl Records {
    /// Creates the two directories below `data_dir` if they do not exist.
    ///
    /// # Errors
    /// When they cannot be created.
    pub fn open(data_dir: &Path) -> Result<Self, RecordError> {
        let tasks = data_dir.join("tasks");
        let locals = data_dir.join("local");
        let records = Self { tasks, locals, saving_locals: Mutex::default(), saving_tasks: Mutex::default() };
        for path in [&records.tasks, &records.locals] {
            std::fs::create_dir_all(path).map_err(|source| RecordError {
                doing: "create",
                path: path.clone(),
                source,
            })?;
        }
        Ok(records)
    }

    /// Reads all records; also returns the paths of those that cannot be parsed.
    pub fn read(&self) -> (BTreeMap<TaskId, TaskRecord>, BTreeMap<TaskId, LocalTask>, Vec<PathBuf>) {
        let mut bad = Vec::new();
        let tasks = read_all(&self.tasks, &mut bad);
        let locals = read_all(&self.locals, &mut bad);
        (tasks, locals, bad)
    }

    /// Writes what `unsaved` returns once earlier writes are complete, and passes it to `mark_saved` before the next write begins.
    /// `mark_saved` returns whether the task still exists. A failure is logged.
    pub(crate) fn save_task(
        &self,
        id: &TaskId,
        unsaved: impl FnOnce() -> Option<TaskRecord>,
        mark_saved: impl FnOnce(TaskRecord) -> bool,
    ) {
        let _turn = self.saving_tasks.lock();
        let Some(record) = unsaved() else { return };
        if let Err(e) = self.write_task(id, &record) {
            tracing::warn!(task = %id, error = chain(&e), "failed to write the task record");
            return;
        }

        // If the task was removed in the meantime, this write may have brought its record back.
        let is_known = mark_saved(record);
        if !is_known {
            self.remove_task(id);
        }
    }

    fn write_task(&self, id: &TaskId, record: &TaskRecord) -> Result<(), RecordError> {
        write(&self.tasks, id, &encode(&self.tasks, id, record)?, Lifetime::Boot)
    }

    /// Writes the record of a standalone container. It is on disk when this returns, except for one that is removed on exit anyway.
    ///
    /// # Errors
    /// The file system's.
    pub fn write_local(&self, local: &LocalTask) -> Result<(), RecordError> {
        let id = &local.task.id;
        let text = encode(&self.locals, id, local)?;
        let path = path(&self.locals, id);

        duplicate::remove_copy(&path);
        write(&self.locals, id, &text, if local.auto_remove { Lifetime::Run } else { Lifetime::Durable })?;
        duplicate::write_copy(&path, &text);
        Ok(())
    }

    /// Writes what `current` returns once earlier writes are complete; nothing if the container has been removed.
    ///
    /// # Errors
    /// The file system's.
    pub fn save_local(&self, current: impl FnOnce() -> Option<LocalTask>) -> Result<(), RecordError> {
        let _turn = self.saving_locals.lock();
        current().map_or(Ok(()), |local| self.write_local(&local))
    }

    /// Removes a task's record.
    pub fn remove_task(&self, id: &TaskId) {
        remove(&self.tasks, id);
    }

    /// Removes the record of a standalone container. This can take tens of milliseconds when many files are created and removed.
    pub fn remove_local(&self, id: &TaskId) {
        let _turn = self.saving_locals.lock();
        remove(&self.locals, id);
    }
}

fn remove(dir: &Path, id: &TaskId) {
    let path = path(dir, id);
    duplicate::remove_copy(&path);
    // A missing file is as good as removed, and one that stays is dropped at the next start.
    let _ = std::fs::remove_file(path);
}

fn path(dir: &Path, id: &TaskId) -> PathBuf {
    dir.join(format!("{id}.json"))
}

fn read_all<T: DeserializeOwned>(dir: &Path, bad: &mut Vec<PathBuf>) -> BTreeMap<TaskId, T> {
    let mut all = BTreeMap::new();
    let Ok(entries) = std::fs::read_dir(dir) else { return all };
    for entry in entries.flatten() {
        let mut path = entry.path();
        if path.extension().is_some_and(|extension| extension == duplicate::COPY) {
            // The file of this copy may be missing.
            path.set_extension("json");
        }
        let Some(id) = path.file_name().and_then(|n| n.to_str()).and_then(|n| n.strip_suffix(".json")) else {
            // A temporary file of an interrupted write.
            let _ = std::fs::remove_file(&path);
            continue;
        };

        let id = TaskId::from(id);
        if all.contains_key(&id) || bad.contains(&path) {
            continue;
        }
        match read_one(&path) {
            Some(value) => drop(all.insert(id, value)),
            None => bad.push(path),
        }
    }
    all
}

fn read_one<T: DeserializeOwned>(path: &Path) -> Option<T> {
    match duplicate::read(path).ok()? {
        Content::Whole(text) | Content::Unconfirmed(text) => serde_json::from_slice(&text).ok(),
        Content::Restored(text) => {
            let value = serde_json::from_slice(&text).ok()?;
            tracing::warn!(path = %path.display(), "restored a damaged record from its copy");
            // The copy stays, so if this write fails the file is restored at the next start.
            let _ = std::fs::write(path, &text);
            Some(value)
        }
    }
}

fn encode(dir: &Path, id: &TaskId, value: &impl Serialize) -> Result<Vec<u8>, RecordError> {
    serde_json::to_vec(value).map_err(|e| RecordError { doing: "write", path: path(dir, id), source: e.into() })
}

/// How long a record is needed.
#[derive(Clone, Copy, PartialEq)]
enum Lifetime {
    /// Until its container exits, which is often before the file would reach the disk.
    Run,
    /// While the host is up.
    Boot,
    /// Also after a power failure.
    Durable,
}

fn write(dir: &Path, id: &TaskId, text: &[u8], lifetime: Lifetime) -> Result<(), RecordError> {
    let target = path(dir, id);
    let part = dir.join(format!("{id}.part"));
    replace(&part, &target, text, lifetime).map_err(|source| RecordError { doing: "write", path: target, source })
}

/// Writes `part`, and puts it in the place of `target`.
fn replace(part: &Path, target: &Path, text: &[u8], lifetime: Lifetime) -> std::io::Result<()> {
    std::fs::write(part, text)?;
    if lifetime == Lifetime::Durable {
        return orch_durable::rename(part, target);
    }

    // ext4 and btrfs write a file out when it replaces another, but not when the two are exchanged.
    if lifetime == Lifetime::Run && renameat2(AT_FDCWD, part, AT_FDCWD, target, RenameFlags::RENAME_EXCHANGE).is_ok() {
        return std::fs::remove_file(part);
    }
    std::fs::rename(part, target)
}

#[cfg(test)]
mod tests;
