//! What nodes remember: the logs of removed containers, samples of services, and the last exit of a container.

use std::net::SocketAddr;

use orch_notice::Notice;
use serde::{Deserialize, Serialize};

use crate::wire::word::words;

/// How long logs and samples are kept, seconds: a fault of the weekend is still there after a short holiday.
pub const KEPT_SECONDS: u64 = 7 * 86_400;

/// Selects lines from the logs of a stack's removed containers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct FormerLogQuery {
    /// Only these services, separated by commas. A job includes its runs.
    pub services: Option<String>,
    /// Only the replica with this number.
    pub slot: Option<u32>,
    /// Only this many of the last lines of each container.
    pub tail: Option<u64>,
    /// RFC 3339: not before.
    pub since: Option<String>,
    /// RFC 3339: not after.
    pub until: Option<String>,
}

/// A line of a removed container, or a warning.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct FormerLine {
    pub service: String,
    /// The number of the replica; 0 for a one-off container.
    pub slot: u32,
    /// RFC 3339 with nanoseconds.
    pub time: String,
    /// `stdout` or `stderr`.
    pub stream: String,
    /// Text, with its newline unless it is a part.
    pub log: String,
    /// Why the lines of a node are missing. The other fields are empty then.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub warning: Option<Notice>,
}

/// Selects samples of a stack.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct UsageQuery {
    /// Only these services, separated by commas. A job includes its runs.
    pub services: Option<String>,
    /// Not before this time, seconds since the epoch.
    pub since: u64,
    /// Not after this time, seconds since the epoch; default: now.
    pub until: Option<u64>,
    /// The length of a period in seconds. It is raised to whole minutes, and so that there are at most 400 periods.
    pub step: u64,
}

impl UsageQuery {
    const MAX_PERIODS: u64 = 400;

    /// The same query within the kept time, with a step that limits the size of the answer.
    #[must_use]
    pub fn bounded(self, now: u64) -> Self {
        let until = self.until.unwrap_or(now).min(now);
        let since = self.since.max(now.saturating_sub(KEPT_SECONDS));
        let shortest = until.saturating_sub(since).div_ceil(Self::MAX_PERIODS).max(1);
        Self { since, step: self.step.clamp(shortest, KEPT_SECONDS).next_multiple_of(60), ..self }
    }
}

/// Whether a list of services that are separated by commas has this one. No list has all.
pub fn selects(services: Option<&str>, service: &str) -> bool {
    services.is_none_or(|list| list.split(',').any(|name| name == service))
}

/// The samples of a stack.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Usage {
    /// The length of each period, seconds.
    pub step: u64,
    /// By service, then by time. A period in which a service has had no container and no request is missing.
    pub periods: Vec<UsagePeriod>,
    /// Why the samples of nodes are missing.
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub warnings: Vec<Notice>,
}

/// What all containers of a service have used in a period.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct UsagePeriod {
    pub service: String,
    /// Its beginning, seconds since the epoch.
    pub time: u64,
    /// The mean; 100 = one CPU.
    pub cpu_percent: f64,
    /// The highest sample of each node, added up; bytes.
    pub memory: u64,
    /// Restarts by the restart policy.
    pub restarts: u64,
    /// Requests to its routes.
    pub requests: u64,
    /// Those of them with a status of 500 or more.
    pub errors: u64,
}

/// What the node of a container knows beyond its status.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Diagnosis {
    /// The end of its last run. A start by a user clears it.
    pub last_exit: Option<LastExit>,
    /// The TCP addresses that listen in its network namespace; null unless it runs.
    pub listeners: Option<Vec<SocketAddr>>,
    /// Why orch could not start its last health check; empty if it could.
    pub check_error: String,
    /// It was healthy and is unhealthy now, and a `deploy.restart_policy` would restart it.
    pub lacks_restart_policy: bool,
}

/// The end of one run of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct LastExit {
    pub cause: ExitCause,
    pub exit_code: Option<i32>,
    /// Milliseconds since the epoch. After a loss of power it is the time at which the agent has started again.
    pub finished_at: Option<u64>,
    /// What has ended it from outside, for the cause `lost`.
    pub error: String,
    /// The output of its last health check, if that has failed.
    pub health_output: String,
    /// The last lines of its log.
    pub log: Vec<String>,
    /// A limit of its host that explains these lines.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub hint: String,
}

words! {
    /// What has ended a run of a container.
    ExitCause {
        /// The program has exited, or a signal has killed it.
        Program = "program",
        /// A user has stopped it.
        Stopped = "stopped",
        /// orch has stopped it for its health check.
        Unhealthy = "unhealthy",
        OutOfMemory = "out-of-memory",
        HostRestart = "host-restart",
        /// It went down with its shim, or its lease ran out.
        Lost = "lost",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_is_limited_to_the_kept_time_and_to_few_periods() {
        let now = 100 * KEPT_SECONDS;
        let bounded = |since, step| {
            let query = UsageQuery { since, step, ..UsageQuery::default() }.bounded(now);
            (now.saturating_sub(query.since), query.step)
        };
        assert_eq!(bounded(now - 3600, 0), (3600, 60));
        assert_eq!(bounded(now - 3600, 61), (3600, 120));
        assert_eq!(bounded(0, 60), (KEPT_SECONDS, 1560));
        assert_eq!(bounded(u64::MAX, u64::MAX), (0, KEPT_SECONDS));
    }
}
