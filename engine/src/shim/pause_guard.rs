//! A process that lets the containers of a snapshot go on when the engine dies or stalls in their pause.

use std::ffi::OsString;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::cgroup::stop;

/// The first argument of the guard, in place of a shim's socket.
pub(crate) const GUARD_ARGUMENT: &str = "--thaw";

/// The guard. Its arguments are a time in milliseconds and the files of the freezers; it thaws then, or when its input ends.
/// The input has the ids of stopped processes.
pub(crate) fn guard(arguments: &[OsString]) -> ExitCode {
    let Some((time, files)) = arguments.split_first() else { return ExitCode::FAILURE };
    let until = Instant::now() + Duration::from_millis(time.to_str().and_then(|time| time.parse().ok()).unwrap_or(0));
    let left = || PollTimeout::try_from(until.saturating_duration_since(Instant::now())).unwrap_or(PollTimeout::MAX);
    let (input, mut pid, mut stopped) = (std::io::stdin(), [0; 4], Vec::new());
    while poll(&mut [PollFd::new(input.as_fd(), PollFlags::POLLIN)], left()) == Ok(1)
        && nix::unistd::read(&input, &mut pid) == Ok(pid.len())
    {
        stopped.push(i32::from_ne_bytes(pid));
    }
    stop::continue_all(&stopped);
    for file in files {
        let _ = std::fs::write(file, if Path::new(file).ends_with("cgroup.freeze") { "0" } else { "THAWED" });
    }
    ExitCode::SUCCESS
}
