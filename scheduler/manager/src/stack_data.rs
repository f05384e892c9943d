//! Leader-only: the work on snapshots, backups and volume replicas.
//!
//! A request starts a [`job`], which only copies until one log entry commits it. [`due`] finishes what is committed and removes what is not,
//! whichever leader began it; it also starts what the clock asks for.

mod backup;
mod backup_images;
mod before_change;
mod capture;
mod document;
mod due;
mod folder_move;
mod folders;
mod hidden_folders;
mod host_paths;
mod image;
pub(crate) mod job;
mod legacy;
mod mounted_files;
mod node;
mod passphrase;
mod quiet;
mod replaced_binds;
mod replicate;
mod restore;
mod schedule;
mod sent_files;
pub(crate) mod shared_binds;
mod stopped_capture;
mod survey;
mod take;
mod trash;
mod unwritten;
mod verify;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
pub(crate) use backup::{Creation, Repository};
pub(crate) use before_change::{Change, failure_of_removal};
pub(crate) use capture::{Capture, LastSave};
use orch_api::error::ErrorDetail;
use orch_core::{Answer, Command, DataCommand, State};
use parking_lot::Mutex;
pub(crate) use quiet::Stopped;
pub(crate) use restore::{Manner, Source, Undone};
use tokio::sync::Notify;
pub(crate) use verify::Verification;

use crate::control::Control;
use crate::http::refused::Refused;
use crate::peer::forward::Leader;

/// See the module. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Data(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    leader: Leader,
    /// The routes of this node's agent. A single host has no other way to them.
    own_node: Router,
    /// Jobs that run or have just ended, by id. Each may fill the folder of that id.
    jobs: Mutex<BTreeMap<String, Arc<job::Job>>>,
    /// By stack: its snapshots and restores take turns.
    turns: Mutex<BTreeMap<String, std::sync::Weak<tokio::sync::Mutex<()>>>>,
    /// By repository: freeing space waits for the pushes and pulls of this cluster, which have no lock there between their steps.
    repositories: Mutex<BTreeMap<String, std::sync::Weak<tokio::sync::RwLock<()>>>>,
    /// Why a due step of a restore keeps failing, by the id of the restore.
    obstacles: Mutex<BTreeMap<String, String>>,
    job_ended: Notify,
}

impl Data {
    /// Starts the work that needs no request. It runs until the control plane stops.
    pub fn start(leader: Leader, own_node: Router) -> Self {
        let (jobs, turns, repositories, obstacles, job_ended) = Default::default();
        let data = Self(Arc::new(Inner { leader, own_node, jobs, turns, repositories, obstacles, job_ended }));
        tokio::spawn(due::run(data.clone()));
        tokio::spawn(folders::run(data.clone()));
        data
    }

    pub(crate) fn control(&self) -> &Control {
        &self.0.leader.control
    }

    fn read<T>(&self, view: impl FnOnce(&State) -> T) -> T {
        self.control().read(view)
    }

    pub(crate) async fn propose(&self, command: DataCommand) -> Result<(u64, Answer), ErrorDetail> {
        self.control().propose(Command::Data(command)).await.map_err(refused)
    }
}

pub(crate) fn refused(error: impl Into<Refused>) -> ErrorDetail {
    error.into().into_detail()
}
