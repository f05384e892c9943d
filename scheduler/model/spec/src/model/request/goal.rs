//! What a request waits for, and how it ends.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::model::task::StatusReason;

/// The state in which the containers of a request are when it has succeeded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Goal {
    /// They exist.
    Created,
    /// They have started.
    Started,
    /// They run and are healthy, or have exited with code 0.
    Ready,
    /// They are paused.
    Paused,
    /// They are not paused.
    Unpaused,
    /// They do not run.
    Stopped,
    /// They have run to their end, or the exit of one has decided.
    Exited(ExitRule),
    /// They are gone, with the networks and volumes that the request removes.
    Removed,
}

/// Which exit gives [`Goal::Exited`] its exit code.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ExitRule {
    /// The service whose exit code counts.
    pub from: Option<String>,
    /// The exits that end the request while other containers run. Unless it is `nothing`, so does each exit of `from`.
    pub ends_on: Exits,
    /// The services that must have exited otherwise; `None` = all of the request.
    pub awaited: Option<BTreeSet<String>>,
    /// Exited containers may be started again, so that only `ends_on` or their removal ends the request.
    pub is_endless: bool,
}

/// See [`ExitRule::ends_on`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Exits {
    /// None.
    #[default]
    Nothing,
    /// Those with another code than 0.
    Failures,
    /// All but the completions that other services wait for.
    Unexpected,
    /// All.
    All,
}

impl ExitRule {
    /// Whether this exit of a service ends the request. `is_awaited`: another service waits for its completion.
    pub fn ends_with(&self, service: &str, code: i32, is_awaited: bool) -> bool {
        let decides = self.from.as_deref() == Some(service);
        match self.ends_on {
            Exits::Nothing => false,
            Exits::Failures => decides || code != 0,
            Exits::Unexpected => decides || code != 0 || !is_awaited,
            Exits::All => true,
        }
    }
}

/// How a request has ended. It never changes afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum RequestResult {
    /// Its goal has held at some moment after it.
    Reached {
        /// The exit code that its [`ExitRule`] has chosen.
        exit_code: Option<i32>,
    },
    /// Its goal cannot be reached without a further request.
    Failed(Vec<Fault>),
    /// A later request has asked for the contrary.
    Superseded {
        /// The log index of that request.
        by: u64,
        /// Who has sent it, as in events; empty = the control plane itself.
        initiator: String,
        /// What it has done.
        fault: Fault,
    },
}

impl RequestResult {
    /// Success without an exit code.
    pub const REACHED: Self = Self::Reached { exit_code: None };
}

/// One reason why a request has not reached its goal.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Fault {
    /// One sentence.
    pub text: String,
    /// The service, if it concerns one.
    pub service: Option<String>,
    /// The task, if one has failed.
    pub task: Option<String>,
    /// Why that task has not started, without its name.
    pub cause: String,
    /// The same for programs.
    pub reason: Option<StatusReason>,
    /// Docker's exit code for that: 125, 126 or 127.
    pub exit_code: Option<i32>,
    /// The task has only taken too long, and may still become ready.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_overdue: bool,
}

impl Fault {
    /// A fault that concerns no service.
    pub fn new(text: String) -> Self {
        Self { text, ..Self::default() }
    }

    /// A fault of a whole service.
    pub fn of_service(service: &str, text: String) -> Self {
        Self { service: Some(service.to_owned()), ..Self::new(text) }
    }
}
