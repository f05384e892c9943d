//! The replicated state machine: the desired state of the cluster as a pure function of a log of commands.
//!
//! [`State`] is everything that managers agree on. [`State::apply`] takes the next [`Entry`] of the log and is total: a command that cannot
//! be carried out returns a [`Refusal`] and changes nothing. Every change of intent goes the same way, *plan → admit → execute → settle*:
//!
//! * [`plan`] compares the request with the state and returns a [`Plan`], a graph of operations with their causes. The same function
//!   answers `orch plan`.
//! * `admit` decides from the plan's records whether they may enter the state.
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

mod assignment;
mod error;
mod guards;
mod log;
mod network;
mod node;
mod operation;
pub mod plan;
mod problem;
mod release;
mod request;
pub mod rules;
mod settle;
pub mod stack_data;
mod state;
mod task;
mod volume;

pub use assignment::Assignments;
pub use error::ProtectionFault;
pub use error::{Clash, DataFault, Forbidden, Hint, Missing, Refusal, ReleaseFault, SpecFault, Unmet, VolumeFault};
pub use guards::trust::TrustCommand;
pub use log::checksum::{CHECKSUM_INTERVAL, SOURCE_FINGERPRINT};
pub use log::command::{
    Act, Action, ApplyStack, AttachTask, ChangeObject, Command, DetachTask, Down, Entry, LabelObject, MoveTask,
    NewNetwork, NewObject, NewVolume, Outcome, PlaceVolume, PutService, Report, ReserveAddress, RunOneOff, Scale,
    SetTaskDesired, StartRun, UpOptions, UpdateNode, UpdateService, VolumeStep,
};
pub use log::command::{DataCommand, Naming, RestoreStack, RestoreTarget};
pub use log::encoding;
pub use network::endpoint::DRAIN_GRACE_MS;
pub use network::ingress::ServedRoute;
pub use node::{drain, rebalance};
pub use operation::{Answer, Changes, Plan, Targets};
pub use problem::Now;
pub use release::Undo;
pub use state::address::Pool;
pub use state::security;
pub use state::{
    AcmeAccount, ExternalAccount, HostCertificate, Ingress, IngressCommand, IngressSettings, IssuedCertificate,
};
pub use state::{
    AnonymousVolume, AuthorityCommand, Availability, BackupCommand, BackupFailure, BackupSchedule, Backups,
    ClusterSettings, CopiedFiles, Event, EventRing, FileObject, Former, IdMap, Initiator, JobRun, MadeBackup, Member,
    MemberChange, MemberRefusal, MemberRole, Members, MeshPort, Network, NetworkDefinition, NetworkPhase, Node,
    NodeRole, NodeState, ObjectKind, Predecessor, Removing, ReportOrder, Requests, Reservation, Revision, RevisionId,
    Rollout, RolloutRules, RolloutState, Security, SecurityCommand, SecurityFault, Service, Serving, SlotReplacement,
    Stack, State, Task, TaskIndex, Tasks, Timer, Usage, Vip, Volume, VolumeMove, VolumeMoveEnd, Wait, state_word,
};
pub use state::{AutoUpdateCommand, AutoUpdateStep, AutoUpdates, TaggedImage};
pub use state::{
    BackupRecord, Exchange, Failover, KnownBackup, KnownFolder, PausedSchedule, Replica, RestoreKind, RestoreSummary,
    Restoring, ScheduleHold, SkipReason, SnapshotContent, SnapshotPart, SnapshotPhase, StackData, StackSnapshot,
};
pub use state::{Crash, Message, Notification, NotificationCommand, NotificationSettings};
pub use state::{Encryption, EncryptionCommand, KeyStep};
pub use state::{OpenRequest, Progress, Release, ReleaseOrigin, ReleaseResult, Releases, TrackedRequest, Wish};
pub use state::{Problem, ProblemKind, Series, ServiceSettings, ServiceVersion};
pub use task::lease;
pub use task::place::{Explanation, Obstacle};
pub use task::prospect::{Awaited, Cause, Prospect};
pub use volume::moves as volume_move;
