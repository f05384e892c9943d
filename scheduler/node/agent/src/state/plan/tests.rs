//! Tests the planner as text: a simulated host executes the planned operations until the plan is empty.

use std::sync::Arc;

use orch_assignment::{
    Assignment, EndpointAssignment, NetworkAssignment, TaskAssignment, TaskNetwork, VolumeAssignment,
};
use orch_engine::config::ContainerId;
use orch_spec::id::{NetworkName, TaskId};
use orch_spec::model::{HookSpec, RestartPolicy, ServiceSpec};
use orch_spec::task::{DesiredTask, TaskState};

use super::{MissingImage, Observed, Operation, Resource, plan};
use crate::state::task::{Activity, BACKOFF_FIRST_MS, ContainerState, ObservedContainer, TaskError, status};

const NOW: u64 = 1_000_000;

fn task(id: &str, desired: DesiredTask) -> TaskAssignment {
    TaskAssignment {
        id: TaskId::from(id),
        stack: "s".into(),
        service: id.into(),
        slot: 1,
        container_name: format!("s-{id}-1"),
        spec: Arc::new(ServiceSpec { restart: Some(RestartPolicy::Always), ..ServiceSpec::default() }),
        desired,
        network: TaskNetwork::Endpoints {
            endpoints: vec![EndpointAssignment {
                network: NetworkName::from("s_default"),
                ..EndpointAssignment::default()
            }],
            ports: vec![],
        },
        volumes: [("data".to_owned(), "s_data".to_owned())].into(),
        ..TaskAssignment::default()
    }
}

fn assignment(tasks: Vec<TaskAssignment>) -> Assignment {
    let tasks = tasks.into_iter().map(Arc::new).collect();
    let network = NetworkAssignment {
        name: NetworkName::from("s_default"),
        stack: "s".into(),
        key: "default".into(),
        icc: true,
        ..NetworkAssignment::default()
    };
    let volume = VolumeAssignment {
        name: "s_data".into(),
        stack: "s".into(),
        external: false,
        driver: String::new(),
        driver_opts: Default::default(),
        labels: Default::default(),
        ..VolumeAssignment::default()
    };
    Assignment { version: 1, networks: vec![network], volumes: vec![volume], tasks, ..Assignment::default() }
}

/// A simulated host that executes operations at once and without failures.
struct Host {
    assignment: Assignment,
    observed: Observed,
    now: u64,
}

impl Host {
    fn new(tasks: Vec<TaskAssignment>) -> Self {
        Self { assignment: assignment(tasks), observed: Observed::default(), now: NOW }
    }

    fn plan(&self) -> Vec<Operation> {
        let desired: Vec<&TaskAssignment> = self.assignment.tasks.iter().map(Arc::as_ref).collect();
        plan(&self.assignment, &desired, &self.observed, self.now).operations
    }

    fn execute(&mut self, operation: &Operation) {
        let now = self.now;
        let tasks = &self.assignment.tasks;
        let name = |id: &TaskId| tasks.iter().find(|task| task.id == *id).map(|task| task.container_name.clone());
        let mut container = |id: &TaskId, state: ContainerState| {
            let seen = self.observed.tasks.entry(id.clone()).or_default();
            let made = ObservedContainer {
                id: ContainerId(format!("c-{id}")),
                name: seen
                    .container
                    .as_ref()
                    .map(|former| former.name.clone())
                    .or_else(|| name(id))
                    .unwrap_or_default(),
                state,
                pid: None,
                exit_code: Some(0),
                oom_killed: false,
                lost: false,
                created_at: now,
                started_at: Some(now),
                finished_at: Some(now),
                image_id: String::new(),
                anonymous_volumes: Vec::new(),
            };
            seen.container = Some(made);
        };
        match operation {
            Operation::CreateNetwork(name) => {
                self.observed.networks.insert(name.clone());
            }
            Operation::RemoveNetwork(name) => {
                self.observed.networks.remove(name);
            }
            Operation::CreateVolume(name) | Operation::StampVolume(name) => {
                self.observed.volumes.insert(name.clone());
            }
            Operation::RemoveVolume(name) => {
                self.observed.volumes.remove(name);
                self.assignment.removed_volumes.retain(|v| v != name);
            }
            Operation::FetchImage(image) => drop(self.observed.images.remove(image)),
            Operation::CreateContainer(id) => {
                container(id, ContainerState::Created);
                self.observed.tasks.entry(id.clone()).or_default().record.error = None;
            }
            Operation::StartContainer { task, .. } => {
                container(task, ContainerState::Running);
                let desired = self.assignment.tasks.iter().map(Arc::as_ref).find(|t| t.id == *task);
                let own = desired.is_some_and(|t| matches!(t.network, TaskNetwork::Endpoints { .. }));
                let generation = desired.map_or(0, |t| t.restart_generation);
                let seen = self.observed.tasks.entry(task.clone()).or_default();
                seen.sandbox = own;
                seen.attached = desired.into_iter().flat_map(super::networks_of).cloned().collect();
                seen.record.restart_generation = generation;
                seen.record.stopped_by_request = false;
            }
            Operation::StopContainer { task, by_request } => {
                container(task, ContainerState::Exited);
                self.observed.tasks.entry(task.clone()).or_default().record.stopped_by_request = *by_request;
            }
            Operation::PauseContainer(id) => container(id, ContainerState::Paused),
            Operation::UnpauseContainer(id) => container(id, ContainerState::Running),
            Operation::RemoveSandbox(id) => {
                let seen = self.observed.tasks.entry(id.clone()).or_default();
                (seen.sandbox, seen.attached) = (false, Default::default());
            }
            Operation::Connect(id, network) => {
                self.observed.tasks.entry(id.clone()).or_default().attached.insert(network.clone());
            }
            Operation::Disconnect(id, network) => {
                self.observed.tasks.entry(id.clone()).or_default().attached.remove(network);
            }
            Operation::RemoveContainer(id) => {
                self.observed.tasks.remove(id);
            }
        }
    }

    /// Plans and executes until nothing is left; one line an operation.
    fn settle(&mut self) -> String {
        let mut text = String::new();
        for _ in 0..20 {
            let operations = self.plan();
            if operations.is_empty() {
                return text;
            }
            for operation in operations {
                text.push_str(&format!("{operation}\n"));
                self.execute(&operation);
            }
        }
        panic!("planning again never gives the empty plan:\n{text}");
    }

    fn desire(&mut self, id: &str, desired: DesiredTask) {
        self.assignment
            .tasks
            .iter_mut()
            .filter(|t| t.id.to_string() == id)
            .for_each(|t| Arc::make_mut(t).desired = desired);
    }

    fn exit(&mut self, id: &str, code: i32) {
        if let Some(c) = self.observed.tasks.get_mut(&TaskId::from(id)).and_then(|t| t.container.as_mut()) {
            c.state = ContainerState::Exited;
            c.exit_code = Some(code);
            c.finished_at = Some(self.now);
        }
    }
}

#[test]
fn networks_and_volumes_are_created_before_containers() {
    let mut host = Host::new(vec![task("db", DesiredTask::Running)]);
    assert_eq!(
        host.settle(),
        "create network s_default\ncreate volume s_data\ncreate container of db\nstart container of db: desired\n"
    );
}

#[test]
fn failed_network_fails_only_the_tasks_that_need_it() {
    let mut host = Host::new(vec![task("db", DesiredTask::Running)]);
    host.execute(&Operation::CreateVolume("s_data".into()));
    let creating = Operation::CreateNetwork("s_default".into());
    assert_eq!(host.plan(), std::slice::from_ref(&creating), "the task waits");
    host.observed.failures.insert(Resource::Volume("s_default".into()), "a volume of the same name".into());
    assert_eq!(host.plan(), std::slice::from_ref(&creating));
    host.observed.failures.insert(Resource::Network("s_default".into()), "its subnet is taken".into());
    assert_eq!(host.plan(), [creating, Operation::CreateContainer("db".into())]);
}

#[test]
fn removed_task_is_stopped_first_and_its_network_removed_last() {
    let mut host = Host::new(vec![task("db", DesiredTask::Running)]);
    host.settle();
    host.desire("db", DesiredTask::Removed);
    assert_eq!(host.settle(), "stop container of db: requested\nremove container of db\n");
    host.assignment.tasks.clear();
    host.assignment.networks.clear();
    assert_eq!(host.settle(), "remove network s_default: no longer assigned\n");
}

#[test]
fn container_of_an_unknown_task_is_removed() {
    let mut host = Host::new(vec![task("db", DesiredTask::Running)]);
    host.settle();
    host.assignment.tasks.clear();
    host.assignment.networks.clear();
    assert_eq!(
        host.settle(),
        "stop container of db: requested\nremove container of db\nremove network s_default: no longer assigned\n"
    );
}

#[test]
fn container_is_created_after_the_old_one_releases_its_name() {
    // `down` and `up` while the node was down: it still has the old container, and the assignment does not mention it.
    let mut host = Host::new(vec![task("db", DesiredTask::Running)]);
    host.settle();
    let again = TaskAssignment { container_name: "s-db-1".into(), ..task("db2", DesiredTask::Running) };
    host.assignment.tasks = vec![again.into()];
    assert_eq!(
        host.settle(),
        "stop container of db: requested\nremove container of db\ncreate container of db2\nstart container of db2: desired\n"
    );
    // A container that stays keeps its name: creating the other one is attempted and fails with that reason.
    let other = TaskAssignment { container_name: "s-db-1".into(), ..task("db3", DesiredTask::Running) };
    host.assignment.tasks.push(other.into());
    assert!(host.plan().contains(&Operation::CreateContainer("db3".into())));
}

#[test]
fn volume_is_removed_after_the_containers_that_the_assignment_has_dropped() {
    let mut host = Host::new(vec![task("db", DesiredTask::Running)]);
    host.settle();
    host.assignment.tasks.clear();
    host.assignment.volumes.clear();
    host.assignment.removed_volumes.push("s_data".to_owned());
    let steps = host.settle();
    assert!(steps.ends_with("remove container of db\nremove volume s_data\n"), "{steps}");
}

#[test]
fn container_of_another_control_plane_is_kept() {
    let mut host = Host::new(vec![task("db", DesiredTask::Running)]);
    host.assignment.cluster = "old".into();
    host.settle();
    host.observed.tasks.values_mut().for_each(|t| t.cluster = "old".into());
    host.assignment = Assignment { version: 1, cluster: "new".into(), ..Assignment::default() };
    assert_eq!(host.settle(), "");
}

#[test]
fn exited_container_is_restarted_after_its_back_off() {
    let mut host = Host::new(vec![task("db", DesiredTask::Running)]);
    host.settle();
    host.exit("db", 1);
    assert_eq!(host.settle(), "");
    host.now += 100;
    assert_eq!(host.settle(), "start container of db: restart policy\n");
}

#[test]
fn container_lost_with_its_host_restarts_if_its_service_needs_it() {
    for (lost, comes_back, expected) in
        [(true, true, "start container of db: restart policy\n"), (true, false, ""), (false, true, "")]
    {
        let db = TaskAssignment { spec: Arc::default(), comes_back, ..task("db", DesiredTask::Running) };
        let mut host = Host::new(vec![db]);
        host.settle();
        host.exit("db", 137);
        let seen = host.observed.tasks.get_mut(&TaskId::from("db")).expect("the task exists");
        seen.container.as_mut().expect("it has a container").lost = lost;
        seen.sandbox = false;
        host.now += BACKOFF_FIRST_MS;
        assert_eq!(host.settle(), expected);
        host.desire("db", DesiredTask::Stopped);
        host.settle();
    }
}

#[test]
fn manually_stopped_container_stays_down_and_releases_its_ports() {
    let mut host = Host::new(vec![task("db", DesiredTask::Running)]);
    host.settle();
    host.desire("db", DesiredTask::Stopped);
    assert_eq!(host.settle(), "stop container of db: requested\nremove network namespace of db: not running\n");
    host.now += 1_000_000;
    assert_eq!(host.settle(), "");
    host.desire("db", DesiredTask::Running);
    assert_eq!(host.settle(), "start container of db: desired\n");
}

#[test]
fn requested_restart_is_executed_once() {
    let mut host = Host::new(vec![task("db", DesiredTask::Running)]);
    host.settle();
    Arc::make_mut(&mut host.assignment.tasks[0]).restart_generation = 3;
    assert_eq!(host.settle(), "stop container of db: restart\nstart container of db: restart requested\n");
}

#[test]
fn joined_network_namespace_exists_as_long_as_it_is_used() {
    let mut joined = task("joined", DesiredTask::Running);
    joined.network = TaskNetwork::Task(TaskId::from("owner"));
    let mut host = Host::new(vec![joined, task("owner", DesiredTask::Running)]);
    assert_eq!(
        host.settle(),
        "create network s_default\ncreate volume s_data\ncreate container of owner\ncreate container of joined\n\
         start container of owner: desired\nstart container of joined: desired\n"
    );
    host.desire("owner", DesiredTask::Stopped);
    assert_eq!(host.settle(), "stop container of owner: requested\n");
    host.desire("joined", DesiredTask::Stopped);
    assert_eq!(host.settle(), "stop container of joined: requested\nremove network namespace of owner: not running\n");
}

#[test]
fn start_waits_only_for_an_owner_that_returns() {
    for (restart, is_tried) in [(Some(RestartPolicy::Always), false), (None, true)] {
        let joined = TaskAssignment { pid_of: Some(TaskId::from("owner")), ..task("joined", DesiredTask::Created) };
        let spec = Arc::new(ServiceSpec { restart, ..ServiceSpec::default() });
        let mut host = Host::new(vec![joined, TaskAssignment { spec, ..task("owner", DesiredTask::Running) }]);
        host.settle();
        host.exit("owner", 0);
        host.desire("joined", DesiredTask::Running);
        assert_eq!(host.settle().contains("start container of joined"), is_tried);
    }
}

#[test]
fn container_is_created_after_the_owner_of_its_pid_namespace() {
    let mut joined = task("joined", DesiredTask::Running);
    joined.pid_of = Some(TaskId::from("owner"));
    let mut host = Host::new(vec![joined, task("owner", DesiredTask::Running)]);
    assert_eq!(
        host.settle(),
        "create network s_default\ncreate volume s_data\ncreate container of owner\ncreate container of joined\n\
         start container of owner: desired\nstart container of joined: desired\n"
    );
}

#[test]
fn pause_and_unpause_follow_the_desired_state() {
    let mut host = Host::new(vec![task("db", DesiredTask::Running)]);
    host.settle();
    host.desire("db", DesiredTask::Paused);
    assert_eq!(host.settle(), "pause container of db\n");
    host.desire("db", DesiredTask::Running);
    assert_eq!(host.settle(), "unpause container of db\n");
}

#[test]
fn container_counts_as_started_only_once_it_runs() {
    let mut host = Host::new(vec![task("db", DesiredTask::Running)]);
    host.settle();
    let id = TaskId::from("db");
    let mut state = |container: ContainerState, activity: Option<Activity>| {
        let seen = host.observed.tasks.get_mut(&id).expect("the task exists");
        seen.container.as_mut().expect("it has a container").state = container;
        seen.activity = activity;
        status(&host.assignment.tasks[0], Some(seen), host.now).state
    };
    assert_eq!(state(ContainerState::Created, Some(Activity::Creating)), TaskState::Created);
    assert_eq!(state(ContainerState::Created, Some(Activity::Starting)), TaskState::Created);
    assert_eq!(state(ContainerState::Running, Some(Activity::Starting)), TaskState::Running);
    assert_eq!(state(ContainerState::Running, None), TaskState::Running);
    assert_eq!(state(ContainerState::Exited, Some(Activity::Starting)), TaskState::Starting);
    // Hooks are part of the start.
    let mut hooked = (*host.assignment.tasks[0]).clone();
    Arc::make_mut(&mut hooked.spec).post_start = vec![HookSpec::default()];
    let mut state = |activity: Option<Activity>| {
        let seen = host.observed.tasks.get_mut(&id).expect("the task exists");
        let container = seen.container.as_mut().expect("it has a container");
        (container.state, container.started_at, seen.activity) = (ContainerState::Running, Some(1), activity);
        let status = status(&hooked, Some(seen), host.now);
        (status.state, status.started_at)
    };
    assert_eq!(state(Some(Activity::Starting)), (TaskState::Created, None));
    assert_eq!(state(None), (TaskState::Running, Some(1)));
}

/// A task whose container could not be created.
fn failing(spec: ServiceSpec) -> Host {
    let db = TaskAssignment { spec: Arc::new(spec), ..task("db", DesiredTask::Running) };
    let mut host = Host::new(vec![db]);
    host.execute(&Operation::CreateNetwork(NetworkName::from("s_default")));
    host.execute(&Operation::CreateVolume("s_data".into()));
    let error = TaskError { message: "no space left".into(), code: 125, reason: None, at: NOW };
    host.observed.tasks.entry(TaskId::from("db")).or_default().record.error = Some(error);
    host
}

#[test]
fn failed_create_or_start_is_retried_by_the_restart_policy() {
    for policy in [RestartPolicy::Always, RestartPolicy::OnFailure { max_attempts: Some(3) }] {
        let mut host = failing(ServiceSpec { restart: Some(policy), ..ServiceSpec::default() });
        let failed = || status(&host.assignment.tasks[0], host.observed.tasks.get(&TaskId::from("db")), host.now);
        assert_eq!((failed().state, failed().again), (TaskState::Failed, true));
        assert_eq!(host.settle(), "", "the back-off has not passed");
        host.now += BACKOFF_FIRST_MS;
        assert_eq!(host.settle(), "create container of db\nstart container of db: desired\n");

        // As if the start had failed for the third time.
        let seen = host.observed.tasks.get_mut(&TaskId::from("db")).expect("the task exists");
        seen.container.as_mut().expect("it has a container").state = ContainerState::Created;
        seen.record.error =
            Some(TaskError { message: "port 80 is taken".into(), code: 125, reason: None, at: host.now });
        (seen.record.restarts, seen.record.short_runs) = (2, 3);
        assert_eq!(host.settle(), "");
        host.now += BACKOFF_FIRST_MS << 2;
        assert_eq!(host.settle(), "start container of db: restart policy\n");
    }
    let mut host = failing(ServiceSpec { restart: Some(RestartPolicy::Always), ..ServiceSpec::default() });
    host.now += BACKOFF_FIRST_MS;
    for other in [
        TaskAssignment { one_off: true, ..(*host.assignment.tasks[0]).clone() },
        TaskAssignment { stack: String::new(), ..(*host.assignment.tasks[0]).clone() },
        TaskAssignment { desired: DesiredTask::Stopped, ..(*host.assignment.tasks[0]).clone() },
    ] {
        host.assignment.tasks[0] = other.into();
        assert_eq!(host.settle(), "");
        assert!(!status(&host.assignment.tasks[0], host.observed.tasks.get(&TaskId::from("db")), host.now).again);
    }
}

#[test]
fn failed_create_without_policy_is_retried_only_on_request() {
    let mut host = failing(ServiceSpec::default());
    host.now += 3_600_000;
    assert_eq!(host.settle(), "");
    Arc::make_mut(&mut host.assignment.tasks[0]).restart_generation = 1;
    assert_eq!(host.settle(), "create container of db\nstart container of db: restart requested\n");
}

#[test]
fn tasks_with_the_same_missing_image_share_one_fetch() {
    let of = |id: &str| TaskAssignment { image_id: "sha256:a".into(), ..task(id, DesiredTask::Running) };
    let mut host = Host::new(vec![of("a"), of("b")]);
    host.observed.images.insert("sha256:a".into(), MissingImage::default());
    assert_eq!(
        host.settle(),
        "create network s_default\ncreate volume s_data\nfetch image sha256:a\n\
         create container of a\ncreate container of b\nstart container of a: desired\nstart container of b: desired\n"
    );
}

#[test]
fn failed_image_fetch_is_retried_after_backoff_only_while_needed() {
    let mut host = Host::new(vec![TaskAssignment { image_id: "sha256:a".into(), ..task("a", DesiredTask::Running) }]);
    host.settle();
    host.observed.tasks.clear();
    host.observed.images.insert("sha256:a".into(), MissingImage { again_at: NOW + 500, ..MissingImage::default() });
    let desired: Vec<&TaskAssignment> = host.assignment.tasks.iter().map(Arc::as_ref).collect();
    let waits = plan(&host.assignment, &desired, &host.observed, NOW);
    assert_eq!((waits.operations.len(), waits.wake_at), (0, Some(NOW + 500)));
    assert_eq!(plan(&host.assignment, &desired, &host.observed, NOW + 500).operations.len(), 1);
    host.desire("a", DesiredTask::Removed);
    assert_eq!(host.settle(), "");
}

#[test]
fn running_container_follows_network_changes() {
    let mut host = Host::new(vec![task("db", DesiredTask::Running)]);
    host.settle();
    let other = NetworkAssignment { name: "other".into(), ..host.assignment.networks[0].clone() };
    host.assignment.networks.push(other);
    let TaskNetwork::Endpoints { endpoints, .. } = host.assignment.tasks[0].network.clone() else {
        panic!("it has endpoints")
    };
    let first = endpoints[0].clone();
    let connect = |host: &mut Host, names: &[&str]| {
        let TaskNetwork::Endpoints { endpoints, .. } = &mut Arc::make_mut(&mut host.assignment.tasks[0]).network else {
            panic!("it has endpoints")
        };
        endpoints.clear();
        endpoints.extend(names.iter().map(|name| EndpointAssignment { network: (*name).into(), ..first.clone() }));
    };
    connect(&mut host, &["s_default", "other"]);
    assert_eq!(host.settle(), "create network other\nconnect db to network other\n");
    connect(&mut host, &["other"]);
    assert_eq!(host.settle(), "disconnect db from network s_default\n");
    // The bridge is removed after the last namespace on it.
    connect(&mut host, &[]);
    host.assignment.networks.pop();
    assert_eq!(host.settle(), "disconnect db from network other\nremove network other: no longer assigned\n");
    host.desire("db", DesiredTask::Stopped);
    assert_eq!(host.settle(), "stop container of db: requested\nremove network namespace of db: not running\n");
}
