//! The last log lines of containers that have failed and were removed. A rollback removes a failed container within milliseconds, often
//! before the command that waits for the update has asked for its log.

use std::collections::VecDeque;

use orch_api::excerpt::{self, LINES_TO_READ};
use orch_engine::config::ContainerId;
use orch_engine::engine::Engine;
use orch_engine::logs::entry::LogLine;
use orch_engine::logs::reader::LogQuery;
use orch_spec::id::TaskId;
use parking_lot::Mutex;

/// Containers whose lines are kept: more than an update usually starts on one node at a time.
const MAX_CONTAINERS: usize = 16;
/// Exit codes of a success, of SIGKILL and of SIGTERM: every ordinary stop has one of them.
const ORDINARY_EXIT_CODES: [i32; 3] = [0, 137, 143];

/// See the module. In memory only, the oldest container first.
#[derive(Debug, Default)]
pub(crate) struct RemovedLogs(Mutex<VecDeque<(ContainerId, TaskId, Vec<LogLine>)>>);

impl RemovedLogs {
    /// Keeps the last lines of a container that is about to be removed, if it has failed.
    pub(crate) fn keep(&self, engine: &Engine, id: &ContainerId, task: &TaskId) {
        let Ok(info) = engine.inspect(id) else { return };
        if !info.state.oom_killed && info.state.exit_code.is_none_or(|code| ORDINARY_EXIT_CODES.contains(&code)) {
            return;
        }

        let query = LogQuery { tail: Some(LINES_TO_READ), ..LogQuery::default() };
        let mut lines = Vec::new();
        let mut continues = false;
        for entry in engine.logs(id, query).into_iter().flatten().map_while(Result::ok) {
            let is_beginning = !continues;
            continues = entry.is_partial();
            if is_beginning {
                lines.push(LogLine { text: excerpt::line(&entry.text) + "\n", ..entry });
            }
        }

        let mut all = self.0.lock();
        if all.len() == MAX_CONTAINERS {
            all.pop_front();
        }
        all.push_back((id.clone(), task.clone(), lines));
    }

    /// The kept lines of a container, by its whole id or that of its task: a command may never have seen the former.
    pub(crate) fn of(&self, id: &str) -> Option<Vec<LogLine>> {
        self.0
            .lock()
            .iter()
            .find(|(container, task, _)| container.0 == id || task.as_str() == id)
            .map(|(_, _, lines)| lines.clone())
    }
}
