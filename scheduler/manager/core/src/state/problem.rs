//! A problem, as listings show it and notifications keep it.

use orch_notice::Notice;
use serde::{Deserialize, Serialize};

/// The kinds of [`Problem`], the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProblemKind {
    /// The managers have no leader, or cannot lose another one.
    QuorumAtRisk,
    /// A node does not answer.
    NodeDown,
    /// A node loses packets of containers or of their clients.
    BrokenPath,
    /// The kernel has killed a container for lack of memory.
    OutOfMemory,
    /// A container keeps failing.
    CrashLoop,
    /// Fewer replicas are ready than wanted, or clients cannot reach them.
    ServiceUnavailable,
    /// A route answers with server errors.
    ServerErrors,
    /// A change has made something worse, and no person has confirmed that.
    Consequence,
    /// The last release has failed.
    ReleaseFailed,
    /// The last run of a job has failed.
    JobFailed,
    /// The disk of a node is nearly full.
    DiskLow,
    /// A backup has failed, is late, or is incomplete.
    Backup,
    /// A volume has no usable replica.
    Replica,
    /// A certificate is not issued, or expires soon.
    Certificate,
    /// Unattended work waits for a person after a restore.
    Held,
    /// A user of an external secret or config lacks its present content.
    OutdatedContent,
}

impl ProblemKind {
    /// The name in JSON and tables.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::QuorumAtRisk => "quorum-at-risk",
            Self::NodeDown => "node-down",
            Self::BrokenPath => "broken-path",
            Self::OutOfMemory => "out-of-memory",
            Self::CrashLoop => "crash-loop",
            Self::ServiceUnavailable => "service-unavailable",
            Self::ServerErrors => "server-errors",
            Self::Consequence => "consequence",
            Self::ReleaseFailed => "release-failed",
            Self::JobFailed => "job-failed",
            Self::DiskLow => "disk-low",
            Self::Backup => "backup",
            Self::Replica => "replica",
            Self::Certificate => "certificate",
            Self::Held => "held",
            Self::OutdatedContent => "outdated-content",
        }
    }
}

/// One problem. Its texts have no log lines and no output of health checks, which may have secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// What is wrong.
    pub kind: ProblemKind,
    /// Empty for a problem of a node or of the cluster.
    pub stack: String,
    /// The name of the service, stack, node, volume or host.
    pub object: String,
    /// The services of the stack that it concerns.
    pub services: Vec<String>,
    /// When it began, milliseconds since the epoch; `None` if the state does not say.
    pub since: Option<u64>,
    /// One sentence.
    pub message: String,
    /// The next command to type.
    pub hint: String,
    /// The host name of the node whose loss has caused it.
    pub lost_node: Option<String>,
    /// It follows from a node that a person has drained a short while ago. It gets no message, so the log never has this.
    #[serde(skip)]
    pub is_planned: bool,
}

impl Problem {
    /// A problem without a known beginning or cause.
    pub fn new(kind: ProblemKind, stack: &str, object: &str, notice: Notice) -> Self {
        Self {
            kind,
            stack: stack.to_owned(),
            object: object.to_owned(),
            services: Vec::new(),
            since: None,
            hint: notice.next_step().to_owned(),
            message: notice.into(),
            lost_node: None,
            is_planned: false,
        }
    }

    /// A problem of a service.
    pub fn of_service(kind: ProblemKind, stack: &str, service: &str, notice: Notice) -> Self {
        Self { services: vec![service.to_owned()], ..Self::new(kind, stack, service, notice) }
    }

    /// What stays the same for as long as it lasts.
    pub fn key(&self) -> String {
        // Each failed release and each consequence is news, also right after another one.
        let release = match self.since {
            Some(since) if matches!(self.kind, ProblemKind::ReleaseFailed | ProblemKind::Consequence) => {
                format!("/{since}")
            }
            _ => String::new(),
        };
        format!("{}/{}/{}{release}", self.kind.as_str(), self.stack, self.object)
    }

    /// Whether its trouble goes on as another problem. A service that has stopped crashing by staying down is not well, and neither is one
    /// that the problem of its database or of a release names now.
    pub fn goes_on_as(&self, other: &Self) -> bool {
        use ProblemKind::{CrashLoop, JobFailed, OutOfMemory, ReleaseFailed, ServiceUnavailable};
        if self.stack != other.stack {
            return false;
        }
        if self.kind == other.kind && self.object == other.object {
            return true;
        }

        let is_of_containers = |problem: &Self| {
            matches!(problem.kind, CrashLoop | OutOfMemory | ServiceUnavailable | JobFailed | ReleaseFailed)
        };
        is_of_containers(self)
            && is_of_containers(other)
            && self.services.iter().any(|name| other.services.contains(name))
    }
}
