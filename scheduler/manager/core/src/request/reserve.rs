//! Which entries may use the room that the log keeps for a full disk.

use orch_spec::request::{Action, Effect};
use orch_spec::task::DesiredTask;

use crate::log::command::{Command, DataCommand};
use crate::state::{NetworkPhase, State};

impl State {
    /// Whether a command removes or stops something, or is a step of that. Nothing else can free a full disk.
    pub fn frees_space(&self, command: &Command) -> bool {
        let ends = |action: &Action| matches!(action, Action::Stop | Action::Kill | Action::Remove);
        match command {
            Command::RemoveStack(_)
            | Command::RemoveVolume { .. }
            | Command::RemoveNetwork { .. }
            | Command::RemoveObject { .. }
            | Command::RemoveNode { .. }
            | Command::ReleaseAddress { .. } => true,
            // A removal waits for a dead node until it is recorded as down.
            Command::ObserveNode { .. } | Command::ObserveNodes(_) | Command::ObserveSilence { .. } => true,
            Command::Act(request) => ends(&request.action),
            Command::SetTaskDesired(request) => matches!(request.desired, DesiredTask::Stopped | DesiredTask::Removed),
            Command::Change { change, .. } => match &change.effect {
                Effect::Down(_) => true,
                Effect::Act(action, _) => ends(action),
                Effect::Wait { .. } => false,
            },
            Command::Data(
                DataCommand::Remove { .. }
                | DataCommand::Forget { .. }
                | DataCommand::Abandon { .. }
                | DataCommand::Collected { .. }
                | DataCommand::Expire { .. }
                | DataCommand::EndGrants { .. },
            ) => true,
            // A removal goes on by the reports of its nodes, and these keep their order.
            Command::Report { .. } | Command::Reports(_) | Command::Tick => self.has_removal_in_progress(),
            _ => false,
        }
    }

    fn has_removal_in_progress(&self) -> bool {
        self.stacks.values().any(|stack| stack.removing.is_some())
            || self.volumes.values().any(|volume| volume.removing)
            || self.networks.values().any(|network| matches!(network.phase, NetworkPhase::Removing))
            || self.tasks.values().any(|task| match task.desired() {
                DesiredTask::Removed => true,
                DesiredTask::Stopped => task.has_process(),
                _ => false,
            })
    }
}
