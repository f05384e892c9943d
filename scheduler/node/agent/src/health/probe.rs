//! Runs commands in containers on behalf of the agent: health probes with a timeout, and the parts that hooks share with them.

use std::io::Read;
use std::os::fd::OwnedFd;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use orch_engine::config::{ContainerId, ProcessConfig};
use orch_engine::engine::{Engine, EngineError, ExecOptions, ExecSession};

/// Output of a command that is kept: Docker's limit. Docker keeps the beginning, but a traceback has its error at the end.
const MAX_OUTPUT_BYTES: usize = 4096;
/// How long to wait for remaining output after a process has exited.
const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// A timeout that is noticed this late shows a pause of the agent.
const PAUSE: Duration = Duration::from_millis(500);

/// Runs a probe. Returns its exit code, if it ended within its timeout, and the end of its output.
///
/// # Errors
/// When it could not be started.
pub(crate) fn run(
    engine: &Engine,
    container: &ContainerId,
    process: ProcessConfig,
    timeout: Duration,
) -> Result<(Option<i32>, String), EngineError> {
    let mut session = engine.exec(container, &ExecOptions { process, privileged: false, detach: false, size: None })?;
    session.kill_on_drop = true;
    let readers = read_output(&mut session);

    let began = Instant::now();
    let mut code = session.wait(Some(timeout));
    if code.is_none() && began.elapsed() > timeout + PAUSE {
        // The agent has stood still, and maybe the probe with it. Its exit may be waiting to be read.
        code = session.wait(Some(timeout));
    }

    let mut output = finish(session, readers);
    if code.is_none() {
        output.push_str(&format!("the probe timed out after {timeout:?}"));
    }
    Ok((code, output))
}

/// Reads the output of a process in the background, so that the process never blocks on a full pipe.
pub(crate) fn read_output(session: &mut ExecSession) -> Vec<JoinHandle<String>> {
    [session.stdout.take(), session.stderr.take()].into_iter().flatten().map(collect).collect()
}

/// Kills a process that is still running, and returns the end of its output.
pub(crate) fn finish(session: ExecSession, output: Vec<JoinHandle<String>>) -> String {
    if session.wait(Some(Duration::ZERO)).is_none() {
        // Including its children: if `sleep` hangs, killing only the shell that waits for it does not help.
        let _ = session.signal(Signal::SIGKILL as i32, true);
        let _ = session.wait(Some(Duration::from_secs(1)));
    }
    drop(session);
    // Background processes of the command can keep its output open as long as the container runs.
    let deadline = Instant::now() + OUTPUT_DRAIN_TIMEOUT;
    while output.iter().any(|reader| !reader.is_finished()) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(1));
    }
    output.into_iter().filter(JoinHandle::is_finished).map(|reader| reader.join().unwrap_or_default()).collect()
}

/// Reads a stream to its end on a thread, and keeps the last bytes.
fn collect(from: OwnedFd) -> JoinHandle<String> {
    std::thread::spawn(move || {
        let mut file = std::fs::File::from(from);
        let mut kept = Vec::new();
        let mut buffer = [0u8; 4096];
        while let Ok(count) = file.read(&mut buffer) {
            if count == 0 {
                break;
            }
            kept.extend_from_slice(&buffer[..count]);
            kept.drain(..kept.len().saturating_sub(MAX_OUTPUT_BYTES));
        }
        String::from_utf8_lossy(&kept).into_owned()
    })
}
