//! Asks the nodes whether containers have written to the mounts that a change may drop, before that change and after it.

use std::collections::BTreeSet;

use orch_api::clock::now_ms;
use orch_api::fan_out::fan_out;
use orch_core::{FolderSurvey, MountedFiles, NewMounts, NodeState, PathContent};
use orch_spec::id::NodeId;

use super::{Data, legacy};

impl Data {
    /// Records which of the files at stake have no writes, so that the review of a command raises no objection for them.
    pub(crate) async fn survey_mounts(&self, stack: &str, new: NewMounts<'_>) {
        if self.read(legacy::sees_no_writes) {
            return;
        }

        let at_stake = self.read(|state| state.files_at_stake(stack, new, now_ms()));
        let answers = self.find_writes(&at_stake).await;
        let mut survey = FolderSurvey { stack: stack.to_owned(), ..FolderSurvey::default() };
        for (files, is_written) in at_stake.into_iter().zip(answers) {
            if is_written == Some(false) {
                survey.unwritten.push(files);
            } else {
                survey.settled.push(files);
            }
        }

        if !survey.unwritten.is_empty() || self.read(|state| state.unwritten.contains_key(stack)) {
            self.propose_survey(survey).await;
        }
    }

    /// Makes it a problem if an old container has written to a dropped mount after all, as a server does that saves only at its stop.
    pub(super) async fn settle_unwritten(&self, stack: &str) {
        let mut survey = FolderSurvey { stack: stack.to_owned(), ..FolderSurvey::default() };
        for (files, loss) in self.read(|state| state.unwritten_to_settle(stack, now_ms())) {
            if loss.is_some() && self.find_writes(std::slice::from_ref(&files)).await == [Some(true)] {
                survey.late.extend(loss);
            }
            survey.settled.push(files);
        }

        if !survey.settled.is_empty() {
            self.propose_survey(survey).await;
        }
    }

    /// For each of these, whether a container has written to it on any node; `None` = a node has not answered.
    async fn find_writes(&self, all: &[MountedFiles]) -> Vec<Option<bool>> {
        let places: BTreeSet<&(NodeId, String)> = all.iter().flat_map(|files| &files.places).collect();
        let mut nodes: BTreeSet<&NodeId> = places.iter().map(|(node, _)| node).collect();
        self.read(|state| nodes.retain(|id| state.nodes.get(*id).is_some_and(|node| node.state == NodeState::Ready)));

        let mut questions = Vec::new();
        for node in nodes {
            let paths = places.iter().filter(|(other, _)| other == node).map(|(_, path)| path.clone());
            questions.push((node.clone(), paths.collect::<Vec<String>>()));
        }
        let answers = fan_out(&questions, |(node, paths)| self.findings_of(node, paths)).await;

        let mut found = std::collections::BTreeMap::new();
        for ((node, paths), findings) in questions.into_iter().zip(answers) {
            found.extend(paths.into_iter().map(|path| (node.clone(), path)).zip(findings.unwrap_or_default()));
        }

        let is_written = |files: &MountedFiles| {
            let mut is_written = false;
            for place @ (_, path) in &files.places {
                let finding = found.get(place)?;
                // A node sees the writes to a folder of the host only for the whole mount.
                is_written |= if files.is_part && path.starts_with('/') {
                    !matches!(finding.content, PathContent::Missing | PathContent::EmptyFolder)
                } else {
                    !finding.is_unwritten
                };
            }
            Some(is_written)
        };
        all.iter().map(is_written).collect()
    }
}
