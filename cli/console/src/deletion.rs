//! Names the context of a change on another host, and asks before a command deletes data there.
//!
//! The current context applies to every folder, so a user who means a local stack can reach production. Only a person at a terminal is
//! asked: scripts go on.

use std::io::IsTerminal;

use orch_notice as notice;

use crate::exit::{Exit, Failure};
use crate::printer;
use crate::settings::Settings;
use crate::terminal::confirmed;

/// How a command that deletes data is confirmed.
#[derive(Debug)]
pub enum Confirmation {
    /// By this question, which lacks the context.
    Question(String),
    /// The command has its own question, or an option has answered.
    Own,
}

/// Names the context of a command on another host, and asks. `is_change`: the command changes something. `confirmation` returns `None` if
/// it deletes no data.
///
/// # Errors
/// When the user declines.
pub fn confirm(
    settings: &Settings,
    is_change: bool,
    confirmation: impl FnOnce() -> Option<Confirmation>,
) -> Result<(), Failure> {
    let (Some(context), Some(host), Some(_)) = (&settings.context, &settings.host, &settings.remote) else {
        return Ok(());
    };
    let target = format!("context {context} ({host})");

    // A question that goes into a file would look like a hang.
    let may_ask = !settings.dry_run && std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
    let confirmation = if may_ask { confirmation() } else { None };
    let Some(Confirmation::Question(question)) = confirmation else {
        if confirmation.is_some() {
            printer::say(notice::deletion_target(&target));
        } else if is_change && settings.is_context_implied && !settings.quiet {
            // The first line of the command's progress: nothing is wrong, and there is nothing to do.
            printer::message(&format!("using {target}"));
        }
        return Ok(());
    };
    if !confirmed(settings.dialect, &format!("{question} in {target}?")) {
        let hint = "answer y, or reach this machine with `--context default`; with `</dev/null`, orch does not ask";
        return Err(Failure::new(Exit::Failed, "nothing removed").hint(hint));
    }
    Ok(())
}
