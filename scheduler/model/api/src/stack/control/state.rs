//! The words of views: the states of nodes and updates, the roles of nodes, and the actions of events.

use orch_spec::role::Role;

use crate::wire::word::words;

words! {
    /// The state of a node, as the leader sees it.
    NodeState {
        /// It sends heartbeats.
        Ready = "ready",
        /// Its heartbeats are late.
        Suspect = "suspect",
        /// Its heartbeats have stopped.
        Down = "down",
    }
}

words! {
    /// The state of the last update of a service.
    UpdateState {
        /// Tasks are being replaced.
        Updating = "updating",
        /// The update has stopped after failures.
        Paused = "paused",
        /// All tasks are replaced.
        Completed = "completed",
        /// Tasks return to the previous specification.
        RollingBack = "rollback_started",
        /// The rollback has stopped after failures.
        RollbackPaused = "rollback_paused",
        /// All tasks have the previous specification again.
        RolledBack = "rollback_completed",
    }
}

words! {
    /// The role of a node.
    NodeRole {
        /// It also holds the replicated state.
        Manager = "manager",
        /// It only runs tasks.
        Worker = "worker",
    }
}

impl From<Role> for NodeRole {
    fn from(role: Role) -> Self {
        role.as_str().into()
    }
}

words! {
    /// What has happened, in an event. Actions that clients only print are `Other`.
    EventAction {
        /// The object was created.
        Create = "create",
        /// A container has started.
        Start = "start",
        /// A container's process has ended.
        Die = "die",
        /// A container was killed at the end of its `stop_grace_period`.
        StopTimeout = "stop_timeout",
        /// A change has been warned of.
        Warning = "warning",
    }
}
