//! The names that distinguish the commands of one request.

use super::{Command, DataCommand};

impl Command {
    /// The name of the command in the log. The numbers of requests follow from it, so no version changes it.
    pub fn name(&self) -> &'static str {
        match self {
            Self::ApplyStack(_) => "apply_stack",
            Self::Change { .. } => "change",
            Self::RemoveStack(_) => "remove_stack",
            Self::Act(_) => "act",
            Self::Scale(_) => "scale",
            Self::RunOneOff(_) => "run_one_off",
            Self::SetTaskDesired(_) => "set_task_desired",
            Self::Report { .. } => "report",
            Self::Reports(_) => "reports",
            Self::CreateNetwork(_) => "create_network",
            Self::RemoveNetwork { .. } => "remove_network",
            Self::CreateVolume(_) => "create_volume",
            Self::RemoveVolume { .. } => "remove_volume",
            Self::PlaceVolume(_) => "place_volume",
            Self::CreateObject(_) => "create_object",
            Self::ChangeObject(_) => "change_object",
            Self::LabelObject(_) => "label_object",
            Self::RemoveObject { .. } => "remove_object",
            Self::ReserveAddress(_) => "reserve_address",
            Self::AttachTask(_) => "attach_task",
            Self::DetachTask(_) => "detach_task",
            Self::ReleaseAddress { .. } => "release_address",
            Self::Member(_) => "member",
            Self::Security(_) => "security",
            Self::FormCluster(_) => "form_cluster",
            Self::Encryption(_) => "encryption",
            Self::ObserveNode { .. } => "observe_node",
            Self::ObserveNodes(_) => "observe_nodes",
            Self::ObserveSilence { .. } => "observe_silence",
            Self::RecordPlatforms(_) => "note_platforms",
            Self::RecordFolders(_) => "record_folders",
            Self::UpdateNode(_) => "update_node",
            Self::RemoveNode { .. } => "remove_node",
            Self::StartRun(_) => "start_run",
            Self::MoveTask(_) => "move_task",
            Self::UpdateService(_) => "update_service",
            Self::PutService(_) => "put_service",
            Self::RollbackService { .. } => "rollback_service",
            Self::RollbackStack { .. } => "rollback_stack",
            Self::Ingress(_) => "ingress",
            Self::AutoUpdate(_) => "auto_update",
            Self::Trust(_) => "trust",
            Self::Notification { .. } => "notification",
            Self::Confirm { .. } => "confirm",
            Self::Backups(_) => "backups",
            Self::Data(_) => "data",
            Self::Tick => "tick",
        }
    }

    /// Tells commands of one name apart, where a request may propose several and may leave some out when it is repeated.
    pub fn subject(&self) -> Option<&str> {
        match self {
            Self::RemoveNetwork { name } => Some(name.as_str()),
            Self::RemoveVolume { name } => Some(name),
            Self::Data(step) => Some(step.name()),
            _ => None,
        }
    }
}

impl DataCommand {
    fn name(&self) -> &'static str {
        match self {
            Self::Begin { .. } => "begin",
            Self::BeginWithAdopted { .. } => "begin_with_adopted",
            Self::Reserve { .. } => "reserve",
            Self::Complete { .. } => "complete",
            Self::Import(_) => "import",
            Self::Surveyed { .. } => "surveyed",
            Self::Remove { .. } => "remove",
            Self::Abandon { .. } => "abandon",
            Self::Forget { .. } => "forget",
            Self::Restore(_) => "restore",
            Self::Exchanged { .. } => "exchanged",
            Self::Collected { .. } => "collected",
            Self::Replicated { .. } => "replicated",
            Self::FailOver { .. } => "fail_over",
            Self::Scheduled { .. } => "scheduled",
            Self::BackedUp { .. } => "backed_up",
            Self::Damaged { .. } => "damaged",
            Self::Verified { .. } => "verified",
            Self::Renew { .. } => "renew",
            Self::Expire { .. } => "expire",
            Self::EndGrants { .. } => "end_grants",
            Self::InRepository { .. } => "in_repository",
        }
    }
}
