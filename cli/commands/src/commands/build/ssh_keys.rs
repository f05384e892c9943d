//! `--ssh ID=KEY_FILE`: an `ssh-agent` with these keys, which lives as long as this process. Builds never see a key itself.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result, ensure};

/// Runs the agent until standard input closes, which it does however this process ends. Prints the socket.
const SUPERVISOR: &str = r#"trap '' INT HUP TERM; folder=$(mktemp -d) || exit; eval "$(ssh-agent -s -a "$folder/agent")" >/dev/null
[ -z "$SSH_AGENT_PID" ] || { echo "$folder/agent"; read -r _; kill -KILL "$SSH_AGENT_PID"; }; rm -r "$folder""#;

/// They hold the pipes open.
static SUPERVISORS: Mutex<Vec<Child>> = Mutex::new(Vec::new());

/// Starts an agent with the keys in these files, which commas separate. Returns its socket.
pub(super) fn agent(files: &str) -> Result<String> {
    let open = |path: &str| Ok((path.to_owned(), File::open(path).with_context(|| path.to_owned())?));
    let keys = files.split(',').map(open).collect::<Result<Vec<_>>>()?;
    let mut command = Command::new("sh");
    command.args(["-c", SUPERVISOR]).env_remove("SSH_AGENT_PID");
    let mut supervisor = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let socket = supervisor.stdout.take().and_then(|out| BufReader::new(out).lines().next()?.ok());
    SUPERVISORS.lock().unwrap_or_else(PoisonError::into_inner).push(supervisor);
    let socket = socket.context("a key file needs the program ssh-agent, which did not start")?;
    for (path, key) in keys {
        // From standard input, it takes a key whatever the mode of its file is.
        let added = Command::new("ssh-add").args(["-q", "-"]).env("SSH_AUTH_SOCK", &socket).stdin(key).output();
        ensure!(
            added.context("run ssh-add")?.status.success(),
            "{path} is no socket of an SSH agent, and no usable key"
        );
    }
    Ok(socket)
}
