//! What the leader decides about a plan.

use std::collections::VecDeque;

use orch_assignment::FileAssignment;
use orch_notice::Notice;
use orch_spec::ingress::Route;
use serde::{Deserialize, Serialize};

use crate::consequence::Consequence;

/// The verdicts on the plans of one entry, in the order of the plans. An error has the words of a refusal.
#[derive(Debug, Clone, Default)]
pub(crate) enum Verdicts {
    /// The entry has no review.
    #[default]
    Missing,
    /// Those of its review that no plan has taken yet.
    Recorded(VecDeque<Result<Verdict, String>>),
    /// The leader is reviewing the entry, and has made these so far.
    Made(Vec<Result<Verdict, String>>),
}

impl Verdicts {
    /// For a review or a dry run, in which each plan is judged.
    pub(crate) fn to_be_made() -> Self {
        Self::Made(Vec::new())
    }

    pub(crate) fn into_made(self) -> Vec<Result<Verdict, String>> {
        match self {
            Self::Made(made) => made,
            Self::Missing | Self::Recorded(_) => Vec::new(),
        }
    }
}

/// The terms on which a plan passes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Verdict {
    /// What the plan must leave as it is.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) kept: Vec<Kept>,
    /// What gets worse, and is announced.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) consequences: Vec<Consequence>,
    /// Those of them that wait for a person.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) unconfirmed: Vec<Consequence>,
    /// What would be announced if containers had written to the files. They may still do so when they stop.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) waived: Vec<Consequence>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<Notice>,
}

/// A present value that stays. Every manager changes the plan for it, so a new kind needs a level.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kept {
    /// A service gets a route with the restrictions that its requests have now. `users`: the secret of its `basic_auth`.
    Restrictions { service: String, route: Box<Route>, users: Option<Box<FileAssignment>> },
    /// The stopped replicas of a service do not start.
    Stopped { service: String },
    /// A service that has completed does not run again.
    Completed { service: String },
}
