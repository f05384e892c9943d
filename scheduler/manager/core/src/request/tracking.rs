//! What became of a request.
//!
//! A client that watches a stack sees merged snapshots, and cannot know what happened between them. The state machine sees every entry. So it
//! keeps a record of each request with a goal, judges it after each entry, and sets its result once.

mod contrary;
mod exit;
mod judge;
mod legacy;

use std::collections::BTreeSet;

use orch_assignment::NodeReport;
use orch_spec::id::TaskId;
use orch_spec::request::{Goal, RequestResult};
use orch_spec::task::{DesiredTask, Health, TaskState, TaskStatus};

use self::judge::Verdict;
use crate::answer::{Changes, Targets};
use crate::log::command::{Command, Entry};
use crate::settle::Settling;
use crate::state::{OpenRequest, Phase, Progress, Start, State, Task, TaskIndex, Timer, TrackedRequest, Wish};
use crate::task::job;
use crate::task::prospect::Prospect;

/// How long a result is kept, milliseconds: a client may have to wait for its agent to restart.
const RESULT_LIFETIME_MS: u64 = 600_000;
/// How often a request looks for containers that are overdue, milliseconds. No report says that nothing has happened.
const READY_LIMIT_CHECK_MS: u64 = 30_000;
/// Maximum number of records. It bounds their share of a snapshot, and the work for requests whose clients are gone.
const MAX_TRACKED_REQUESTS: usize = 1024;

/// A request beside the state that it is judged by.
#[derive(Clone, Copy)]
struct Subject<'s> {
    state: &'s State,
    /// The log index of the request.
    id: u64,
    goal: &'s Goal,
    open: &'s OpenRequest,
}

impl<'s> Subject<'s> {
    /// `now_ms`: the leader's clock.
    fn judge(self, now_ms: u64) -> Verdict {
        match self.goal {
            Goal::Exited(rule) => exit::judge(self, rule),
            _ => judge::judge(self, now_ms),
        }
    }

    fn service(self, name: &str) -> Option<&'s crate::state::Service> {
        self.state.stacks.get(&self.open.targets.stack)?.services.get(name)
    }

    fn service_tasks(self, name: &str) -> impl Iterator<Item = &'s Task> {
        self.state.service_tasks(&self.open.targets.stack, name)
    }

    /// Whether a service has run to its end, so that its removal undoes nothing.
    fn has_finished(self, name: &str) -> bool {
        let has_exited = |task| matches!(self.state.prospect(task), Prospect::Finished(_));
        self.service_tasks(name).filter(|task| task.is_replica()).all(has_exited)
            && !self.service(name).is_some_and(|service| service.is_rolling())
    }

    /// The tasks of the request. Containers of `run` belong to their user, unless they are named or removed. Every node has its own task of a global
    /// service, so nothing waits for that of a lost one.
    fn tasks(self) -> impl Iterator<Item = &'s Task> {
        self.tasks_but_settled(|_| false)
    }

    /// The same without the settled tasks of the selected services.
    fn tasks_but_settled(self, is_selected: impl Fn(&str) -> bool) -> impl Iterator<Item = &'s Task> {
        let targets = &self.open.targets;
        let stack = self.state.stacks.get(&targets.stack);
        let index = move |name: &String| {
            if is_selected(name) { stack?.unsettled_tasks.get(name) } else { stack?.tasks.get(name) }
        };
        let ids = targets.services.iter().filter_map(index).flat_map(TaskIndex::iter);
        let of_services = ids.filter_map(move |id| self.state.tasks.get(id));
        let is_lost = move |task: &Task| {
            self.state.revision(task.revision).spec.deploy.mode.is_global() && self.state.is_on_down_node(task)
        };
        let of_services =
            of_services.filter(move |task| (!task.one_off || *self.goal == Goal::Removed) && !is_lost(task));
        of_services.chain(targets.tasks.keys().filter_map(move |id| self.state.tasks.get(id)))
    }
}

impl State {
    /// Begins the record of the entry that was just carried out. Returns its ID.
    pub(crate) fn track(&mut self, goal: &Goal, targets: &Targets) -> u64 {
        let progress = Progress::Open(Box::new(self.open_request(goal, targets)));
        self.make_room_for_request();
        self.tracked.insert(self.index, TrackedRequest { stack: targets.stack.clone(), goal: goal.clone(), progress });
        self.index
    }

    /// What the judge has to remember of the entry that was just carried out.
    pub(crate) fn open_request(&self, goal: &Goal, targets: &Targets) -> OpenRequest {
        let open = OpenRequest { targets: targets.clone(), ..OpenRequest::default() };
        let subject = Subject { state: self, id: self.index, goal, open: &open };
        let restarted = subject.tasks().filter(|task| task.status.restarts > 0);
        let restarts = restarted.map(|task| (task.id.clone(), task.status.restarts)).collect();

        let is_rolling = |name: &&String| subject.service(name).is_some_and(|service| service.is_rolling());
        // `start` and `restart` are about the containers that exist, whichever version they have.
        let awaits_updates = targets.sets_versions || targets.since.is_some() || *goal == Goal::Ready;
        let mut updates = BTreeSet::new();
        if awaits_updates {
            updates.extend(targets.services.iter().filter(is_rolling).cloned());
        }

        let wishes = targets.services.iter().filter_map(|name| Some((name.clone(), wish(subject, name)?))).collect();
        OpenRequest { restarts, updates, wishes, ..open }
    }

    fn make_room_for_request(&mut self) {
        let now = self.time;
        self.tracked.retain(|_, request| match request.progress {
            Progress::Open(_) => true,
            Progress::Ended { at, .. } => now < at.saturating_add(RESULT_LIFETIME_MS),
        });

        if self.tracked.len() >= MAX_TRACKED_REQUESTS {
            let oldest = self.tracked.iter().min_by_key(|(id, request)| (request.result().is_none(), **id));
            if let Some((&id, _)) = oldest {
                self.tracked.remove(&id);
            }
        }
    }

    /// Judges the open requests that an entry may have ended. Returns the tasks whose acts have failed with them.
    pub(crate) fn judge_requests(&mut self, entry: &Entry, changes: &mut Changes) -> Vec<TaskId> {
        let mut tracked = std::mem::take(&mut self.tracked);
        let mut refused = Vec::new();
        for (&id, request) in &mut tracked {
            let Progress::Open(open) = &mut request.progress else { continue };
            let Some(result) = self.judge_open(id, &request.goal, open, entry, changes) else { continue };
            if matches!(result, RequestResult::Failed(_)) {
                let subject = Subject { state: self, id, goal: &request.goal, open };
                refused.extend(subject.tasks().filter(|task| is_refused_act(self, task)).map(|task| task.id.clone()));
            }
            request.progress = Progress::Ended { at: self.time, result };
        }
        self.tracked = tracked;
        refused
    }

    /// The result of an open request, if an entry has ended it.
    pub(crate) fn judge_open(
        &mut self,
        id: u64,
        goal: &Goal,
        open: &mut OpenRequest,
        entry: &Entry,
        changes: &Changes,
    ) -> Option<RequestResult> {
        let subject = Subject { state: self, id, goal, open };
        if is_unaffected(subject, &entry.command, changes) {
            return None;
        }

        let is_request = entry.command.reports().next().is_none() && !matches!(entry.command, Command::Tick);
        let contrary = contrary::find(subject, is_request);
        let verdict = subject.judge(entry.now_ms);
        let fulfilled: Vec<_> = open.wishes.keys().filter(|name| subject.has_finished(name)).cloned().collect();
        for name in &fulfilled {
            open.wishes.remove(name);
        }
        if let Some(fault) = contrary {
            let initiator = crate::request::initiator::requester(entry).unwrap_or_default();
            return Some(RequestResult::Superseded { by: self.index, initiator, fault });
        }

        match verdict {
            Verdict::Ended(result) => return Some(result),
            Verdict::Waiting { awaited, has_limit } => {
                open.awaited = awaited;
                open.steady_since = None;
                if has_limit {
                    let next_check = self.time.saturating_add(1).next_multiple_of(READY_LIMIT_CHECK_MS);
                    self.set_timer(next_check, Timer::Request);
                }
            }
            Verdict::Steadying { ms } => {
                open.awaited = None;
                open.steady_since.get_or_insert(entry.now_ms);
                self.set_timer(self.time.saturating_add(ms), Timer::Request);
            }
            Verdict::Decided(code) => {
                open.awaited = None;
                open.exit_code = Some(code);
            }
        }
        None
    }

    /// Takes back acts whose requests have failed, so that they do not happen at some later time, when their dependencies recover.
    /// Returns whether there was one.
    pub(crate) fn withdraw(&mut self, mut refused: Vec<TaskId>, entry: &Entry, changes: &mut Changes) -> bool {
        refused.retain(|id| self.tasks.get(id).is_some_and(|task| is_refused_act(self, task)));
        if refused.is_empty() {
            return false;
        }

        for id in &refused {
            let Some(task) = self.tasks.get_mut(id) else { continue };
            task.withdraw_start();
            task.changed = self.index;
        }

        let mut settling = Settling::new(self, entry.moment(), changes);
        for id in &refused {
            settling.mark_task(id);
        }
        settling.run();
        true
    }

    /// Open requests that should have a result. Always empty, unless an entry was wrongly taken not to affect one; for tests.
    pub fn unjudged_requests(&self) -> Vec<u64> {
        let mut unjudged = Vec::new();
        for (&id, request) in &self.tracked {
            let Progress::Open(open) = &request.progress else { continue };
            let subject = Subject { state: self, id, goal: &request.goal, open };
            // At time 0, no uptime suffices.
            if contrary::find(subject, true).is_some() || matches!(subject.judge(0), Verdict::Ended(_)) {
                unjudged.push(id);
            }
        }
        unjudged
    }
}

/// Whether a dependency blocks something that is to happen once: the command of `run`, the start of a tool, or the restart of a container
/// that runs. That a service runs is no act but a state, and stays wanted. So does the run of a job, which users see in its list.
fn is_refused_act(state: &State, task: &Task) -> bool {
    if task.desired() != DesiredTask::Running || !task.is_blocked() {
        return false;
    }

    match task.phase() {
        Phase::Start(Start::Pending | Start::Held) => task.one_off || is_idle_tool(state, task),
        Phase::Start(Start::Released | Start::RestartHeld) => task.has_process() || is_idle_tool(state, task),
        Phase::Start(Start::Created) | Phase::Stop(_) => false,
    }
}

/// Whether a task is of a tool that runs nowhere at present, and is no run of a job.
fn is_idle_tool(state: &State, task: &Task) -> bool {
    if !state.revision(task.revision).may_be_tool() {
        return false;
    }

    let service = state.stacks.get(&task.stack).and_then(|stack| stack.services.get(&task.service));
    let is_run_of_job = service.is_some_and(|service| service.job(&task.service).is_some());
    !is_run_of_job && !state.service_tasks(&task.stack, &task.service).any(Task::has_process)
}

/// What a request has left a service as, if that has anything to create or run.
fn wish(subject: Subject<'_>, name: &str) -> Option<Wish> {
    let replicas = || subject.service_tasks(name).filter(|task| task.is_replica());
    let is_wanted = |task: &Task| match subject.goal {
        Goal::Created => task.status.container.is_empty() && !task.is_cleared(),
        _ => task.desired() == DesiredTask::Running && task.status.state != TaskState::Exited || task.awaits_restart(),
    };
    if !replicas().any(is_wanted) {
        return None;
    }

    let service = subject.service(name)?;
    let revision = subject.state.revision(service.revision);
    Some(Wish {
        hash: revision.hash.clone(),
        image_id: if revision.updates_itself { String::new() } else { service.image_id.clone() },
        stopped_slots: replicas().filter(|task| task.is_kept_stopped()).map(|task| task.slot).collect(),
    })
}

/// Whether a report cannot end a request. Judging looks at all of its tasks, and a large stack sends thousands of reports.
fn is_unaffected(subject: Subject<'_>, command: &Command, changes: &Changes) -> bool {
    let state = subject.state;
    let stack = &subject.open.targets.stack;
    let is_about_tasks = |report: &NodeReport| matches!(report, NodeReport::Tasks(_) | NodeReport::Applied { .. });
    if command.reports().next().is_none() || !command.reports().all(is_about_tasks) {
        return false;
    }
    if !changes.stacks.contains(stack) {
        return true;
    }

    let Some(awaited) = subject.open.awaited.as_ref().and_then(|id| state.tasks.get(id)) else { return false };
    awaited.changed < state.index
        && state.stacks.get(stack).is_some_and(|stack| stack.changed < state.index)
        && command.statuses().all(|status| is_progress(subject, awaited, status))
}

/// Whether a reported status cannot fail a request that still waits for the task `awaited`.
fn is_progress(subject: Subject<'_>, awaited: &Task, status: &TaskStatus) -> bool {
    if matches!(subject.goal, Goal::Stopped | Goal::Removed) {
        return true;
    }

    // One task of a job has completed, while the request waits for another one.
    if *subject.goal == Goal::Ready
        && status.state == TaskState::Exited
        && status.exit_code == Some(0)
        && let Some(task) = subject.state.tasks.get(&status.task)
        && task.service == awaited.service
        && job::is_task(subject.state, task)
    {
        return true;
    }

    status.state <= TaskState::Running && status.health != Health::Unhealthy
}
