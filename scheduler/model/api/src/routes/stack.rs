//! Stacks, services, tasks and their events.

use crate::cluster::placement::TaskMoveRequest;
use crate::node::trash::{Erased, RemainsQuery, StackRemains, StackTrash, TrashScope};
use crate::routes::query::{ClusterEventQuery, ServiceQuery, TaskQuery};
use crate::routes::route::{Json, Lines, Query};
use crate::stack::change::{ChangeRequest, ChangeResponse, ProgressQuery, RequestLine};
use crate::stack::control::{
    ActRequest, AddressResponse, ApplyRequest, ApplyResponse, DesiredRequest, DownRequest, Event, IndexResponse,
    NetworkConnect, Reachability, RunRequest, RunResponse, ScaleRequest, ServiceView, StackChange, StackSummary,
    StackView, TakeoverRequest, TaskView,
};
use crate::stack::job::JobRunResponse;
use crate::stack::release::{ReleaseDetail, ReleaseList, RollbackRequest};
use crate::stack::service::{ServiceDetail, ServicePut, ServiceUpdate, TaskExplanation};
use crate::stack::snapshot::{
    RenewRequest, ResetRequest, SnapshotQuery, SnapshotRequest, SnapshotView, WorkResult, WorkView,
};

routes! {
    /// Those of the client's bind mounts whose sources the nodes lack: the client must send their files.
    PLAN_BINDS: POST "/v1/stacks/{name}/binds/plan", Json<Vec<crate::node::host_paths::LocalBind>> => Vec<crate::node::host_paths::LocalBind>,
        Read, Stack, ControlPlane;
    /// The services whose secrets, configs or variables differ from a stack file. `start` and `restart` keep the deployed ones.
    PLAN_EDITS: POST "/v1/stacks/{name}/edits/plan", Json<ApplyRequest> => Vec<crate::stack::change::ServiceEdits>,
        Deploy, Stack, ControlPlane;
    /// All stacks.
    STACKS: GET "/v1/stacks", () => Vec<StackSummary>, Read, Listed("/name"), ControlPlane;
    /// The project of each stack, also of those that are down.
    STACK_SOURCES: GET "/v1/stack-sources", () => Vec<crate::stack::control::StackSource>, Read, Listed("/name"), ControlPlane;
    /// What is left of each stack that is not deployed.
    STACK_REMAINS: GET "/v1/stack-remains", Query<RemainsQuery> => Vec<StackRemains>, Read, Closed, ControlPlane;
    /// A stack with its services, tasks, networks and volumes.
    STACK: GET "/v1/stacks/{name}", () => StackView, Read, Stack, ControlPlane;
    /// A stack as it is, then each change of it.
    WATCH_STACK: GET "/v1/stacks/{name}/watch", () => Lines<StackChange>, Read, Stack, ControlPlane;
    /// Waits, for seconds at most, until every node routes traffic to the present tasks of a stack.
    STACK_REACHABILITY: GET "/v1/stacks/{name}/reachable", () => Reachability, Read, Stack, ControlPlane;
    /// Returns the plan of `apply` without applying it.
    PLAN_STACK: POST "/v1/stacks/{name}/plan", Json<ApplyRequest> => ApplyResponse, Read, Stack, ControlPlane;
    /// Returns the plan that `apply` would have after the removal of some networks.
    PLAN_TAKEOVER: POST "/v1/stacks/{name}/takeover/plan", Json<TakeoverRequest> => ApplyResponse,
        Read, Closed, ControlPlane;
    /// Applies a stack file (`orch up`).
    APPLY_STACK: POST "/v1/stacks/{name}/apply", Json<ApplyRequest> => ApplyResponse, Deploy, Stack, ControlPlane;
    /// Removes, starts, stops, restarts, pauses or kills what a user has selected.
    CHANGE_STACK: POST "/v1/stacks/{name}/change", Json<ChangeRequest> => ChangeResponse, Deploy, Stack, ControlPlane;
    /// Returns the plan of `change` without applying it.
    PLAN_CHANGE: POST "/v1/stacks/{name}/change/plan", Json<ChangeRequest> => ChangeResponse,
        Read, Stack, ControlPlane;
    /// Waits for the result of a request with a goal. Results are kept for ten minutes.
    REQUEST: GET "/v1/stacks/{name}/requests/{id}", Query<ProgressQuery> => Lines<RequestLine>,
        Read, Stack, ControlPlane;
    /// The releases of a stack, also of one that is down.
    RELEASES: GET "/v1/stacks/{name}/releases", () => ReleaseList, Read, Stack, ControlPlane;
    /// One release with its services.
    RELEASE: GET "/v1/stacks/{name}/releases/{number}", () => ReleaseDetail, Read, Stack, ControlPlane;
    /// Returns all services to a former release.
    ROLL_BACK_STACK: POST "/v1/stacks/{name}/rollback", Json<RollbackRequest> => ApplyResponse, Deploy, Stack, ControlPlane;
    /// Removes the stack.
    REMOVE_STACK: POST "/v1/stacks/{name}/down", Json<DownRequest> => ApplyResponse, Deploy, Stack, ControlPlane;
    /// Starts, stops, restarts, pauses, kills or removes tasks of a stack.
    ACT_ON_STACK: POST "/v1/stacks/{name}/act", Json<ActRequest> => ApplyResponse, Deploy, Stack, ControlPlane;
    /// Sets numbers of replicas.
    SCALE_STACK: POST "/v1/stacks/{name}/scale", Json<ScaleRequest> => ApplyResponse, Deploy, Stack, ControlPlane;
    /// Creates a one-off task of a service.
    RUN_ONE_OFF: POST "/v1/stacks/{name}/run", Json<RunRequest> => RunResponse, Deploy, Stack, ControlPlane;
    /// Sets the time to live of a stack that has one.
    RENEW_STACK: POST "/v1/stacks/{name}/renew", Json<RenewRequest> => IndexResponse, Deploy, Stack, ControlPlane;
    /// Snapshots, the oldest first.
    SNAPSHOTS: GET "/v1/snapshots", Query<SnapshotQuery> => Vec<SnapshotView>, Read, Listed("/stack"), ControlPlane;
    /// Begins work on snapshots, and waits a moment for its end. It goes on without its client.
    SNAPSHOT_WORK: POST "/v1/stacks/{name}/snapshots", Json<SnapshotRequest> => WorkView, Deploy, Stack, ControlPlane;
    /// Discards the data of a stack for that of a snapshot, and answers when the stack is ready again.
    RESET_STACK: POST "/v1/stacks/{name}/reset", Json<ResetRequest> => WorkResult, Deploy, Stack, ControlPlane;
    /// What the nodes still have of the volumes that were removed from a stack.
    STACK_TRASH: POST "/v1/stacks/{name}/trash", Json<TrashScope> => StackTrash, Deploy, Stack, ControlPlane;
    /// Erases that, and the snapshots that `down -v` has left. Unless the client is bound, it also ends the grants of a stack that is gone.
    ERASE_STACK_TRASH: POST "/v1/stacks/{name}/trash/erase", () => Erased, Deploy, Stack, ControlPlane;
    /// Waits a moment for the end of work on snapshots.
    AWAIT_WORK: POST "/v1/stacks/{name}/work/{id}", () => WorkView, Deploy, Stack, ControlPlane;
    /// The progress of the snapshot that a change of the stack waits for; null if there is none.
    SNAPSHOT_PROGRESS: POST "/v1/stacks/{name}/work", () => Option<WorkView>, Deploy, Stack, ControlPlane;
    /// Services.
    SERVICES: GET "/v1/services", Query<ServiceQuery> => Vec<ServiceView>, Read, Listed("/stack"), ControlPlane;
    /// One service with its tasks.
    SERVICE: GET "/v1/services/{id}", () => ServiceDetail, Read, Listed("/service/stack"), ControlPlane;
    /// The same with its definition.
    SERVICE_DEFINITION: GET "/v1/services/{id}/definition", () => ServiceDetail, Read, Listed("/service/stack"), ControlPlane;
    /// Creates or replaces one service of a cluster. The rest of its stack stays as it is.
    PUT_SERVICE: PUT "/v1/stacks/{name}/services/{service}", Json<ServicePut> => ApplyResponse, Deploy, Closed, ControlPlane;
    /// Removes a service.
    REMOVE_SERVICE: DELETE "/v1/services/{id}", () => ApplyResponse, Deploy, Service, ControlPlane;
    /// Updates a service and rolls the change out.
    UPDATE_SERVICE: POST "/v1/services/{id}/update", Json<ServiceUpdate> => ApplyResponse,
        Deploy, Service, ControlPlane;
    /// Rolls back to the previous specification.
    ROLL_BACK_SERVICE: POST "/v1/services/{id}/rollback", () => ApplyResponse, Deploy, Service, ControlPlane;
    /// Starts a run of a job.
    RUN_JOB: POST "/v1/services/{id}/run", () => JobRunResponse, Deploy, Service, ControlPlane;
    /// Tasks.
    TASKS: GET "/v1/tasks", Query<TaskQuery> => Vec<TaskView>, Read, Listed("/stack"), ControlPlane;
    /// One task.
    TASK: GET "/v1/tasks/{id}", () => TaskView, Read, Listed("/stack"), ControlPlane;
    /// Explains the placement of a task, or what it waits for.
    EXPLAIN_TASK: GET "/v1/tasks/{id}/why", () => TaskExplanation, Read, Listed("/task/stack"), ControlPlane;
    /// Sets the desired state of one task.
    SET_TASK_DESIRED: POST "/v1/tasks/{id}/desired", Json<DesiredRequest> => IndexResponse,
        Deploy, Task, ControlPlane;
    /// Replaces a task on another node, without an interruption.
    MOVE_TASK: POST "/v1/tasks/{id}/move", Json<TaskMoveRequest> => IndexResponse, Admin, Closed, ControlPlane;
    /// Connects a task to a further network; its container's view lists the network once connected.
    CONNECT_TASK: POST "/v1/tasks/{id}/networks", Json<NetworkConnect> => AddressResponse,
        Deploy, Task, ControlPlane;
    /// Disconnects a task from a network.
    DISCONNECT_TASK: DELETE "/v1/tasks/{id}/networks/{name}", () => IndexResponse, Deploy, Task, ControlPlane;
    /// Past events, and with `follow` new ones.
    EVENTS: GET "/v1/events", Query<ClusterEventQuery> => Lines<Event>, Read, Events, ControlPlane;
}
