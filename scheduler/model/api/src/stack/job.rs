//! Jobs, their schedules and runs.

use orch_notice::Notice;
use serde::{Deserialize, Serialize};

/// The progress of a job. Its number of tasks is `ServiceView::desired`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct JobView {
    /// Tasks that have ended with exit code 0.
    pub completed: u32,
    /// Tasks that have failed and are not tried again.
    pub failed: u32,
    /// Tasks that may run at the same time.
    pub max_concurrent: u32,
    /// When it runs; `None` = by `up` or on request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<ScheduleView>,
    /// The latest run of the service's own tasks. Other runs are services of their own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run: Option<JobRunView>,
}

/// The schedule of a job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ScheduleView {
    /// The cron expression.
    pub cron: String,
    /// Its time zone.
    pub time_zone: String,
    /// `skip`, `allow` or `replace`.
    pub overlap: String,
    /// The next run, milliseconds since the epoch.
    pub next: Option<u64>,
}

/// A run of a job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct JobRunView {
    /// The service in the stack file.
    pub job: String,
    /// Its number, from 1.
    pub number: u64,
    /// The scheduled time, milliseconds since the epoch; `None` = a user started it.
    pub scheduled_at: Option<u64>,
    /// Milliseconds since the epoch.
    pub started_at: u64,
    /// Milliseconds since the epoch; `None` = it is in progress.
    pub finished_at: Option<u64>,
    /// 0 = all tasks have completed; else that of a failed one.
    pub exit_code: Option<i32>,
    /// Why it failed, if the exit code does not tell.
    pub error: String,
}

/// The run that a request has started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct JobRunResponse {
    /// Index of the state that has it.
    pub index: u64,
    /// Id of the service that is the run.
    pub id: String,
    /// Warnings for the user.
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub warnings: Vec<Notice>,
}
