//! Reports of nodes. A report describes the current status, so applying it twice changes nothing, but repeats an event
//! of dropped log lines.

mod legacy;

use std::collections::{BTreeMap, BTreeSet};

use orch_assignment::NodeReport;
use orch_spec::id::{NetworkName, NodeId, TaskId};
use orch_spec::task::{DesiredTask, Health, TaskState, TaskStatus};

use crate::answer::Changes;
use crate::error::Refusal;
use crate::moment::Moment;
use crate::settle::{Settling, is_leaving};
use crate::state::{ReportOrder, State};
use crate::task::job;

/// What the reports of an entry leave to settle.
#[derive(Default)]
struct Marks {
    /// Tasks with a new status, …
    touched: Vec<TaskId>,
    /// … and those of them that are gone.
    removed: Vec<TaskId>,
    /// Stacks with a task that has failed too often.
    failing: BTreeSet<String>,
    /// Stacks with news of their answers.
    answered: BTreeSet<String>,
    frees_resources: bool,
    /// A node may have taken a task out of load balancing.
    confirms_drains: bool,
}

impl State {
    /// Refuses reports that are older than the last one. A half-dead connection or an abandoned proposal may deliver them late.
    pub(crate) fn report(
        &mut self,
        moment: Moment,
        reports: &[(&NodeId, ReportOrder, &NodeReport)],
        changes: &mut Changes,
    ) -> Result<(), Refusal> {
        let turns = self.latest_turns(reports)?;

        // The rare reports come first: they settle at once, and must not find the others half done.
        for &(node, _, report) in reports {
            if self.record_rare_report(moment, node, report, changes) {
                self.name_reporter(node);
            }
        }

        let mut marks = Marks::default();
        for &(node, _, report) in reports {
            self.record_frequent_report(moment, node, report, &mut marks, changes);
        }
        self.settle_marks(moment, marks, changes);

        for (node, turn) in turns {
            if let Some(node) = self.nodes.get_mut(node) {
                node.last_report = turn;
            }
        }
        Ok(())
    }

    /// The last turn of each node among these reports. Refuses one that is older than the one before it.
    fn latest_turns<'r>(
        &self,
        reports: &[(&'r NodeId, ReportOrder, &NodeReport)],
    ) -> Result<BTreeMap<&'r NodeId, ReportOrder>, Refusal> {
        let mut turns = BTreeMap::new();
        for &(node, turn, _) in reports.iter().filter(|(_, turn, _)| *turn != ReportOrder::default()) {
            let last = turns.insert(node, turn).or_else(|| Some(self.nodes.get(node)?.last_report));
            if let Some(last) = last
                && turn < last
            {
                return Err(Refusal::Superseded { node: node.0.clone(), session: last.session });
            }
        }
        Ok(turns)
    }

    /// Records a report that leaves [`Marks`], and ignores all others.
    fn record_frequent_report(
        &mut self,
        moment: Moment,
        id: &NodeId,
        report: &NodeReport,
        marks: &mut Marks,
        changes: &mut Changes,
    ) {
        match report {
            NodeReport::Tasks(statuses) => {
                self.record_statuses(moment, id, statuses, marks, changes);
                self.name_reporter(id);
            }
            NodeReport::Applied { version } => {
                let Some(node) = self.nodes.get_mut(id).filter(|node| node.applied < *version) else { return };

                node.applied = *version;
                node.stale_subnets.clear();
                node.stale_addresses.clear();
                marks.confirms_drains = true;
            }
            NodeReport::Ingress(report) => {
                marks.confirms_drains = true;
                let Some(node) = self.nodes.get_mut(id) else { return };

                let previous = node.ingress.replace(report.clone()).unwrap_or_default();
                if previous.answers != report.answers {
                    let answers = previous.answers.iter().chain(&report.answers);
                    marks.answered.extend(answers.map(|answers| answers.stack.clone()));
                }
            }
            _ => {}
        }
    }

    fn settle_marks(&mut self, moment: Moment, marks: Marks, changes: &mut Changes) {
        for stack in &marks.answered {
            self.revise_by_answers(stack, moment.now_ms, changes);
        }

        let mut settling = Settling::new(self, moment, changes);
        if marks.frees_resources {
            settling.mark_placement();
        }
        if marks.confirms_drains {
            settling.confirm_drains();
        }
        for id in &marks.touched {
            settling.mark_task(id);
        }
        for stack in &marks.failing {
            settling.mark_relocation(stack);
        }
        for stack in &marks.answered {
            settling.mark_rollouts(stack);
        }
        for id in &marks.removed {
            settling.remove_task(id);
        }
        settling.run();
    }

    /// Records and settles a report that leaves no [`Marks`]. Returns whether it is one.
    fn record_rare_report(
        &mut self,
        moment: Moment,
        node: &NodeId,
        report: &NodeReport,
        changes: &mut Changes,
    ) -> bool {
        match report {
            NodeReport::Tasks(_) | NodeReport::Applied { .. } | NodeReport::Ingress(_) => return false,
            NodeReport::Facts(facts) => self.record_facts(moment, node, facts, changes),
            NodeReport::NetworksRemoved(names) => self.record_removed_networks(moment, node, names, changes),
            NodeReport::VolumesRemoved(names) => self.record_removed_volumes(moment, node, names, changes),
            NodeReport::Volumes { all, copies } => self.record_copies(moment, node, *all, copies, changes),
            NodeReport::Encryption(report) => self.record_encryption(node, report, changes),
            NodeReport::LogsDropped(dropped) => {
                let attributes = [
                    ("service", dropped.service.clone()),
                    ("node", node.0.clone()),
                    ("container", dropped.container.clone()),
                    ("lines", dropped.lines.to_string()),
                    ("reason", dropped.reason.clone()),
                ];
                self.event(
                    moment,
                    "container",
                    "logs_dropped",
                    &dropped.task,
                    &dropped.name,
                    &dropped.stack,
                    &attributes,
                );
            }
            NodeReport::Underlay(failures) => self.record_underlay(moment, node, failures, changes),
        }
        true
    }

    fn record_statuses(
        &mut self,
        moment: Moment,
        node: &NodeId,
        statuses: &[TaskStatus],
        marks: &mut Marks,
        changes: &mut Changes,
    ) {
        let mut touched = Vec::new();
        let mut frees_resources = false;
        for status in statuses {
            let Some(old) = self.store_status(node, status) else { continue };
            let id = &status.task;
            let changes_use = job::has_stopped(status) != job::has_stopped(&old);
            frees_resources |= changes_use && job::is_task(self, &self.tasks[id]);

            if status.container.is_empty() && !old.anonymous_volumes.is_empty() {
                self.record_anonymous_volumes(id, &old.anonymous_volumes);
                changes.objects = true;
            }
            if status.container != old.container || status.anonymous_volumes != old.anonymous_volumes {
                self.note_host_name(id);
            }
            if old.anonymous_volumes.is_empty() {
                self.note_moved_image_volumes(id);
            }

            self.refresh_availability(id);
            self.note_crash(id, &old);
            if status.image_ports != old.image_ports {
                self.touch_endpoints(id);
            }
            if self.note_failure(moment, id, &old) {
                marks.failing.insert(self.tasks[id].stack.clone());
            }

            self.status_events(moment, &old, status);
            touched.push(id.clone());
        }

        if frees_resources {
            self.recount_usage(node);
            marks.frees_resources = true;
        }
        let removed =
            statuses.iter().filter(|status| status.state == TaskState::Removed && touched.contains(&status.task));
        marks.removed.extend(removed.map(|status| status.task.clone()));
        marks.touched.extend(touched);
    }

    /// Returns the previous status; `None` if this one is no news, or if the node has no container of the task.
    fn store_status(&mut self, node: &NodeId, reported: &TaskStatus) -> Option<TaskStatus> {
        let task = self.tasks.get(&reported.task)?;
        let is_on_node = task.node.as_ref() == Some(node) && task.assigned().is_some() && !task.is_cleared();
        if !is_on_node || task.status == *reported {
            return None;
        }

        let is_over = match task.desired() {
            DesiredTask::Running => true,
            DesiredTask::Stopped if legacy::keeps_stopped_one_off(self) => false,
            DesiredTask::Stopped => true,
            DesiredTask::Created | DesiredTask::Paused | DesiredTask::Removed => false,
        };

        let mut status = reported.clone();
        legacy::drop_unknown_fields(self, &mut status);
        let task = self.tasks.get_mut(&reported.task)?;
        let old = task.record_status(status);
        task.changed = self.index;

        // `run --rm`.
        if task.remove_ended && is_over && reported.state == TaskState::Exited {
            task.retire();
            task.remove_volumes(true);
        }
        Some(old)
    }

    /// Records the events between two statuses of a task.
    fn status_events(&mut self, moment: Moment, old: &TaskStatus, new: &TaskStatus) {
        let id = &new.task;
        let had_died = self.has_reported_death(old, new);
        let has_exited = new.finished_at != old.finished_at || new.state == TaskState::Exited;
        let exit = if has_exited { self.exit_attributes(old, new) } else { Vec::new() };
        let mut emit = |action: &'static str, attributes: &[(&'static str, String)]| {
            self.task_event(moment, id, action, attributes)
        };

        if old.container.is_empty() && !new.container.is_empty() {
            emit("create", &[("container", new.container.clone()), ("image", new.image_id.clone())]);
        }

        if new.stop_timeout_at > old.stop_timeout_at {
            emit("stop_timeout", &[]);
        }

        let has_slept = new.sleeps > old.sleeps;
        if has_slept {
            emit("sleep", &[]);
        }
        let ended = new.finished_at.is_some() && new.finished_at != old.finished_at && !has_slept;
        if ended {
            if new.oom_killed {
                emit("oom", &[]);
            }
            emit("die", &exit);
        }

        if new.started_at.is_some() && new.started_at != old.started_at {
            let is_woken = (old.sleeping || has_slept) && new.restart_generation == old.restart_generation;
            if is_woken {
                emit("wake", &[]);
            } else if old.started_at.is_some() {
                emit("restart", &[]);
            } else {
                emit("start", &[]);
            }
        }

        if new.health != old.health && new.health != Health::None {
            let health = match new.health {
                Health::None | Health::Starting => "starting",
                Health::Healthy => "healthy",
                Health::Unhealthy => "unhealthy",
            };
            emit("health_status", &[("health", health.to_owned())]);
        }

        if new.state == old.state {
            return;
        }
        match new.state {
            TaskState::Paused => emit("pause", &[]),
            TaskState::Running if old.state == TaskState::Paused => emit("unpause", &[]),
            TaskState::Failed => emit("fail", &[("error", new.error.clone())]),
            TaskState::Exited if !ended && !had_died => emit("die", &exit),
            TaskState::Removed => emit("destroy", &[]),
            _ => {}
        }
    }

    /// The attributes of a `die` event. The failure of a job or of a one-off container is its result, and no crash.
    fn exit_attributes(&self, old: &TaskStatus, new: &TaskStatus) -> Vec<(&'static str, String)> {
        let mut attributes = vec![("exit_code", new.exit_code.map_or_else(String::new, |code| code.to_string()))];
        if legacy::marks_no_crashes(self) {
            return attributes;
        }

        let task = &self.tasks[&new.task];
        if !task.one_off && !job::is_task(self, task) && task.has_crashed(old) {
            attributes.push(("crashed", "true".to_owned()));
        }
        attributes
    }

    /// Whether the old status showed the exit of this run already, so that it has had its `die` event.
    fn has_reported_death(&self, old: &TaskStatus, new: &TaskStatus) -> bool {
        if legacy::repeats_die_event(self) {
            return false;
        }

        old.finished_at.is_some() && old.finished_at >= new.started_at && !old.sleeping
    }

    fn record_removed_networks(&mut self, moment: Moment, node: &NodeId, names: &[NetworkName], changes: &mut Changes) {
        for name in names {
            // A network that is still wanted will be recreated by its node; only those that are being removed count.
            if let Some(network) = self.networks.get_mut(name).filter(|network| is_leaving(network)) {
                network.nodes.remove(node);
            }
        }

        let mut settling = Settling::new(self, moment, changes);
        for name in names {
            settling.mark_network(name);
        }
        settling.run();
    }

    fn record_removed_volumes(
        &mut self,
        moment: Moment,
        node: &NodeId,
        names: &[(String, Option<String>)],
        changes: &mut Changes,
    ) {
        let index = self.index;
        for (name, error) in names {
            self.note_removal_on_node(moment, node, name);
            changes.objects |= self.nodes.get_mut(node).and_then(|node| node.anonymous_volumes.remove(name)).is_some();
            let Some(volume) = self.volumes.get_mut(name).filter(|volume| volume.removing && volume.users.is_empty())
            else {
                continue;
            };

            match error {
                None => {
                    volume.nodes.remove(node);
                    self.nodes.get_mut(node).and_then(|node| node.volumes.as_mut()?.remove(name));
                }
                Some(error) => {
                    volume.removing = false;
                    volume.error.clone_from(error);
                    let stack = volume.stack.clone();
                    self.event(moment, "volume", "fail", name, name, &stack, &[("error", error.clone())]);
                }
            }
            if let Some(volume) = self.volumes.get_mut(name) {
                volume.changed = index;
            }
            changes.objects = true;
        }

        let stacks: Vec<String> =
            names.iter().filter_map(|(name, _)| self.volumes.get(name)).map(|volume| volume.stack.clone()).collect();
        let mut settling = Settling::new(self, moment, changes);
        for (name, _) in names {
            settling.mark_volume(name);
        }
        for stack in stacks {
            settling.mark_stack(&stack);
        }
        settling.run();
    }
}
