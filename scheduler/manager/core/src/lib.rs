//! The replicated state machine: the desired state of the cluster as a pure function of a log of commands.
//!
//! [`State`] is everything that managers agree on. [`State::apply`] takes the next [`Entry`] of the log and is total: a command that cannot
//! be carried out returns a [`Refusal`] and changes nothing. Every change of intent goes the same way, *plan → admit → execute → settle*:
//!
//! * [`plan`] compares the request with the state and returns a [`Plan`], a graph of operations with their causes. The same function
//!   answers `orch plan`.
//! * `admit` checks that the state can hold the plan's records, and follows the verdict that the leader has put into the entry
//!   ([`State::review`]).
//! * executing copies the plan's records into the state; it decides nothing.
//! * `settle` checks every task that may be affected and decides how much of its desired state is assigned to its node now: a task waits
//!   for the old container of its slot and for its dependencies, and stops only after its dependents.
//!
//! `tracking` then sets the results of the requests that clients wait for.
//!
//! [`Assignments`] derives from the state what each node must run.
//!
//! Deliberately absent: clocks, random numbers, hash maps and I/O; times and seeds come with the log entry. Restarting crashed containers
//! is also absent: the agent does it, so that it works without a manager, and only the task statuses arrive here.
#![forbid(unsafe_code)]

mod admission;
mod answer;
mod assignment;
mod consequence;
mod error;
mod log;
mod moment;
mod network;
mod node;
mod operation;
pub mod plan;
mod problem;
mod release;
mod request;
mod review;
pub mod rules;
mod settle;
mod situation;
pub mod stack_data;
mod state;
mod task;
mod verdict;
mod volume;

// The log: what the state machine takes, and what it answers.
pub use answer::{Answer, Changes, Repeated, Targets};
pub use error::{
    Clash, ConsequenceFault, DataFault, Forbidden, Hint, Missing, ProtectionFault, Refusal, ReleaseFault, SpecFault,
    Unmet, VolumeFault,
};
pub use log::checksum::{CHECKSUM_INTERVAL, SOURCE_FINGERPRINT};
pub use log::command::{Command, Entry, Outcome};
pub use log::encoding;
pub use log::review::Review;
pub use operation::Plan;

// The state, and what is derived from it.
pub use assignment::Assignments;
pub use state::{Event, EventRing, IdMap, State, Timer};

// Requests and their results.
pub use state::{Initiator, OpenRequest, Progress, Requests, TrackedRequest, Wish};

// Stacks, services and jobs.
pub use log::command::{Act, Action, ApplyStack, Down, PutService, Scale, StartRun, UpOptions, UpdateService};
pub use state::{JobRun, Removing, Revision, RevisionId, Service, ServiceRef, Stack};

// Tasks and their placement.
pub use log::command::{MoveTask, RunOneOff, SetTaskDesired};
pub use state::{Crash, Serving, Task, TaskIndex, Tasks, Wait, state_word};
pub use task::lease;
pub use task::place::{Explanation, Obstacle};
pub use task::prospect::{Awaited, Cause, Prospect};

// Updates.
pub use state::{AutoUpdateCommand, AutoUpdateStep, AutoUpdates, TaggedImage};
pub use state::{Rollout, RolloutRules, RolloutState, SlotReplacement};

// Releases and former versions.
pub use release::Undo;
pub use state::{
    PreviousVersion, Release, ReleaseOrigin, ReleaseResult, Releases, Series, ServiceSettings, ServiceVersion,
};

// Secrets and configs.
pub use log::command::{ChangeObject, LabelObject, NewObject};
pub use plan::{Edits, ObjectUser, StackPart};
pub use state::{FileObject, ObjectKind};

// Networks.
pub use log::command::{AttachTask, DetachTask, NewNetwork, ReserveAddress};
pub use network::endpoint::DRAIN_GRACE_MS;
pub use state::address::Pool;
pub use state::{MeshPort, Network, NetworkDefinition, NetworkPhase, Reservation, Vip};

// The ingress.
pub use network::ingress::ServedRoute;
pub use state::{
    AcmeAccount, ExternalAccount, HostCertificate, Ingress, IngressCommand, IngressSettings, IssuedCertificate,
};

// Volumes.
pub use log::command::{NewVolume, PlaceVolume, VolumeStep};
pub use state::{AnonymousVolume, CopiedFiles, Volume, VolumeMove, VolumeMoveEnd};
pub use volume::moves as volume_move;

// Folders of the hosts.
pub use log::command::{FolderSurvey, MovedFolder};
pub use state::{
    Finding, Folder, FolderWriter, MountedFiles, PathContent, Places, Successor, data_binds, is_system_path,
};

// Snapshots, backups and replicas of volumes.
pub use log::command::{DataCommand, Naming, Reset, RestoreStack, RestoreTarget, Spared};
pub use state::{
    BackupRecord, Exchange, Failover, Hold, HostNames, KnownBackup, KnownFolder, LastCopy, PausedSchedule, Quieted,
    Removal, RestoreKind, RestoreSummary, Restoring, ScheduleHold, Sighting, SkipReason, SnapshotContent, SnapshotPart,
    SnapshotPhase, StackData, StackSnapshot, VolumeReplica,
};

// Nodes.
pub use log::command::{Report, UpdateNode};
pub use node::{drain, rebalance};
pub use state::{Availability, ClusterSettings, Node, NodeRole, NodeState, ReportOrder, Usage};

// Managers, and the backups of their state.
pub use state::{BackupCommand, BackupFailure, BackupSchedule, Backups, MadeBackup};
pub use state::{Member, MemberChange, MemberRefusal, MemberRole, Members};

// Certificates, encryption and signatures.
pub use log::command::TrustCommand;
pub use state::security;
pub use state::{AuthorityCommand, Predecessor, Security, SecurityCommand, SecurityFault};
pub use state::{Encryption, EncryptionCommand, KeyStep};

// What stacks have been given.
pub use review::BorrowedImage;
pub use state::{Authored, ChosenRepository, GivenPolicy, Grant, Grants, SecretId};

// Problems and notifications.
pub use consequence::{Consequence, Lifted, OpenPort, Opening, Protection, Store};
pub use problem::Now;
pub use situation::NewMounts;
pub use state::Unconfirmed;
pub use state::{Message, Notification, NotificationCommand, NotificationSettings, Problem, ProblemKind};
