//! The replicas of volumes in `volume ls` and `volume inspect`. A replica is no volume of its node.

use orch_api::control::{FailoverView, ReplicaView, VolumeView as Record};
use orch_api::node::VolumeView;
use orch_console::cells::{ago, milliseconds};
use orch_console::printer;
use orch_notice as notice;
use serde::Serialize;

/// A node's copy of a volume, with what the control plane knows of its replica.
#[derive(Serialize)]
pub(super) struct Row {
    #[serde(flatten)]
    pub(super) volume: VolumeView,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) replica: Option<ReplicaView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_failover: Option<FailoverView>,
}

impl Row {
    pub(super) fn new(mut volume: VolumeView, records: &[Record]) -> Self {
        let found = records.binary_search_by(|record| record.name.cmp(&volume.name)).ok().map(|at| &records[at]);
        let Some(record) = found.filter(|record| record.hostname == volume.node || volume.node.is_empty()) else {
            return Self { volume, replica: None, last_failover: None };
        };
        volume.held_by.extend(record.held_by.clone());
        Self { volume, replica: record.replica.clone(), last_failover: record.last_failover.clone() }
    }

    pub(super) fn replica_cell(&self) -> String {
        match &self.replica {
            Some(replica) => format!("{} ({})", replica.node, ago(milliseconds(&replica.taken_at))),
            None => String::new(),
        }
    }
}

/// States what a failover has lost, and why a further one is not possible.
pub(super) fn warn_of_failover(record: &Record) {
    printer::warnings(&record.replica_problem.as_ref().map(|why| notice::replica_in_trouble(why)));
    if let Some(FailoverView { from, to, at, lost_seconds }) = &record.last_failover {
        let name = &record.name;
        let from = if from.is_empty() { "a removed node" } else { from };
        printer::say(notice::failover_lost_writes(&name, &from, &to, &at, &lost_seconds));
    }
}
