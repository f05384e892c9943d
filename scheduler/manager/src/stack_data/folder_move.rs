//! `volume mv` of a folder: stop its services, copy and compare the files, rename the former copy, record the new home, start.
//!
//! Until the new home is recorded, any leader starts the stopped services again where they were. A repeated move finds the copy, and
//! goes on from there.

use std::collections::BTreeSet;

use orch_api::control::Goal;
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::host_paths::{FolderMoved, FolderQuery, MovedFolder, ReceivedFolder};
use orch_api::routes;
use orch_core::stack_data::FolderMove;
use orch_core::{Act, Action, Command, FolderSurvey, PathContent};
use orch_spec::id::NodeId;

use super::{Data, refused};
use crate::control::request;

impl Data {
    pub(crate) async fn move_folder(&self, path: &str, to: &NodeId) -> Result<FolderMoved, ErrorDetail> {
        let stack = self.plan_move(path, to)?.stack;
        let work = self.fill();
        let _turn = self.turn(&work.job, &stack).await;

        // The work that it has waited for may have changed the stack.
        let plan = self.plan_move(path, to)?;
        if plan.from == *to {
            return Ok(FolderMoved::default());
        }
        let needs_copy = self.needs_copy(path, &plan.from, to).await?;

        let servers =
            self.read(|state| state.servers_of(&stack, &plan.services).into_iter().cloned().collect::<Vec<_>>());
        if servers.is_empty() {
            return self.hand_over(path, &plan, to, needs_copy).await;
        }

        let ids = servers.iter().map(|task| task.id.clone()).collect();
        let quiet = self.quiet(Act::on_tasks(&stack, ids, Action::Stop)).await?;
        self.await_quiet(&quiet, || false).await;
        let moved = self.hand_over(path, &plan, to, needs_copy).await?;

        // The stopped tasks have been replaced by ones on the new node.
        let services: BTreeSet<String> = servers.into_iter().map(|task| task.service).collect();
        let start =
            Act { services: services.into_iter().collect(), ..Act::on_tasks(&stack, Vec::new(), Action::Start) };
        let started = self.propose_act(start, Some(Goal::Ready)).await?;
        self.await_started(started).await.map_err(|error| ErrorDetail {
            message: format!("the folder has moved, but {}", error.message),
            ..error
        })?;
        Ok(moved)
    }

    fn plan_move(&self, path: &str, to: &NodeId) -> Result<FolderMove, ErrorDetail> {
        self.read(|state| state.plan_folder_move(path, to)).map_err(|fault| refused(orch_core::Refusal::from(fault)))
    }

    /// Whether the new node lacks the files. Those that it has must be the copy of an earlier attempt.
    async fn needs_copy(&self, path: &str, from: &NodeId, to: &NodeId) -> Result<bool, ErrorDetail> {
        let found = self.inspect_paths([path.to_owned()].into()).await.remove(path).unwrap_or_default();
        let host = |node| self.hostname(node).unwrap_or_default();
        let refuse = |why: String| ErrorDetail::new(ErrorCode::Conflict, format!("cannot move {path}: {why}"));

        let (Some(source), Some(target)) = (found.get(from), found.get(to)) else {
            let silent = if found.contains_key(from) { to } else { from };
            return Err(refuse(format!("node {} does not answer", host(silent))));
        };
        if source.identity.is_some() && source.identity == target.identity {
            return Err(refuse(format!("{} sees the same folder", host(to))));
        }
        if matches!(target.content, PathContent::Missing | PathContent::EmptyFolder) {
            if source.has_lost_writes && source.content != PathContent::Data {
                let gone = refuse(format!("its data is gone from {}", host(from)));
                return Err(gone.with_hint("bring the folder back, for example by mounting its disk"));
            }
            return Ok(true);
        }

        // Its node compares the files that it has set aside.
        let may_be_set_aside = source.content == PathContent::Missing;
        if may_be_set_aside || self.summary(from, path).await?.summary == self.summary(to, path).await?.summary {
            return Ok(false);
        }
        Err(refuse(format!("{} has other files there", host(to))).with_hint("rename or remove them on that node"))
    }

    async fn hand_over(
        &self,
        path: &str,
        plan: &FolderMove,
        to: &NodeId,
        needs_copy: bool,
    ) -> Result<FolderMoved, ErrorDetail> {
        let query = FolderQuery { path: path.to_owned() };
        if needs_copy {
            let files = self.ask(&plan.from, routes::EXPORT_FOLDER.with([], &query).into_raw(), None).await?;
            drop(self.ask(to, routes::RECEIVE_FOLDER.with([], &query).into_raw(), Some(files)).await?);
        }
        let ReceivedFolder { summary, data_id } = self.summary(to, path).await?;

        let copy = MovedFolder { path: path.to_owned(), digest: summary.digest };
        let former = self.call(&plan.from, routes::SET_FOLDER_ASIDE.with([], &copy)).await?;

        let mut paths = self.read(|state| state.folder_paths(&plan.stack));
        paths.insert(path.to_owned());
        let survey = FolderSurvey {
            stack: plan.stack.clone(),
            found: self.inspect_paths(paths).await,
            moved: Some(orch_core::MovedFolder { path: path.to_owned(), to: to.clone(), data_id }),
            ..FolderSurvey::default()
        };
        let proposal = self.control().propose(Command::RecordFolders(survey));
        request::within(request::Number::new(), None, proposal).await.map_err(refused)?;

        let from = self.hostname(&plan.from).unwrap_or_default();
        Ok(FolderMoved { from, former, files: summary.files, bytes: summary.bytes, warnings: plan.warnings.clone() })
    }

    async fn summary(&self, node: &NodeId, path: &str) -> Result<ReceivedFolder, ErrorDetail> {
        self.call(node, routes::FOLDER_SUMMARY.with([], &FolderQuery { path: path.to_owned() })).await
    }
}
