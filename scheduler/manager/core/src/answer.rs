//! What a command gives back: its answer, and the parts of the state that it has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};

use orch_notice::Notice;
use orch_spec::id::TaskId;
use serde::{Deserialize, Serialize};

use crate::consequence::Consequence;
use crate::operation::Plan;
use crate::verdict::Verdicts;

/// The answer to a successful command.
#[derive(Debug, Clone, Default)]
pub struct Answer {
    /// The executed plan.
    pub plan: Plan,
    /// Warnings for the user.
    pub warnings: Vec<Notice>,
    /// Why something that the user may have meant is left alone.
    pub notes: Vec<Notice>,
    /// What the command acts on; `None` = nothing that a client could wait for.
    pub targets: Option<Targets>,
    /// The ID of its record, if it has a goal.
    pub tracked: Option<u64>,
    /// The request's selection has left no service out.
    pub is_whole: bool,
    /// The images that `down` was asked to name.
    pub images: BTreeSet<String>,
    /// The task created by `RunOneOff`.
    pub task: Option<TaskId>,
    /// The service of the run that `StartRun` has started.
    pub run: Option<String>,
    /// The addresses assigned by `ReserveAddress` or `AttachTask`.
    pub addresses: (Option<Ipv4Addr>, Option<Ipv6Addr>),
    /// Set if an earlier entry has carried out the same request.
    pub repeated: Option<Repeated>,
}

/// How much of the first answer a repeated request gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repeated {
    /// The whole answer.
    WithPlan,
    /// The state has not kept the plan, the notes and the targets.
    WithoutPlan,
}

/// What a request acts on, according to its plan.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Targets {
    pub stack: String,
    /// Services with all their replicas, also later ones.
    pub services: BTreeSet<String>,
    /// Single tasks, with the names of their containers.
    pub tasks: BTreeMap<TaskId, String>,
    /// The tasks that it removes beside the replicas of its services, such as orphans.
    pub removals: BTreeSet<TaskId>,
    /// The volumes that it removes.
    pub volumes: BTreeSet<String>,
    /// The request removes the stack itself.
    pub removes_stack: bool,
    /// The request states the specifications of its services, so that a later change of them supersedes it.
    pub sets_versions: bool,
    /// The log index from which on updates of its services are its own; `None` = its own index.
    pub since: Option<u64>,
    /// The log index of a release whose answers must be as good as those of the former one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trial: Option<u64>,
    /// A container that stays unready fails the request. `up --rollback` without a timeout asks for that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_ready_limit: bool,
}

impl Targets {
    /// Whole services.
    pub(crate) fn of_services(stack: &str, services: impl IntoIterator<Item = String>) -> Self {
        Self { stack: stack.to_owned(), services: services.into_iter().collect(), ..Self::default() }
    }

    /// Whole services, for a request that states their specifications.
    pub(crate) fn of_versions(stack: &str, services: impl IntoIterator<Item = String>) -> Self {
        Self { sets_versions: true, ..Self::of_services(stack, services) }
    }
}

/// The parts of the state that a command has changed, for whatever is derived from it.
#[derive(Debug, Clone, Default)]
pub struct Changes {
    /// Changed stacks.
    pub stacks: BTreeSet<String>,
    /// Networks and volumes have changed, or nodes.
    pub objects: bool,
    /// What the plans of the entry have announced, by stack. Its releases and its answer take them.
    pub consequences: Vec<(String, Consequence)>,
    /// For the plans that the entry has yet to make.
    pub(crate) verdicts: Verdicts,
}

impl Changes {
    /// A change of networks, volumes or nodes.
    pub fn of_objects() -> Self {
        Self { objects: true, ..Self::default() }
    }

    /// Whether nothing has changed.
    pub fn is_empty(&self) -> bool {
        self.stacks.is_empty() && !self.objects
    }

    /// Takes in another command's changes.
    pub fn merge(&mut self, other: Self) {
        self.stacks.extend(other.stacks);
        self.objects |= other.objects;
    }
}
