//! Bounds the log of an agent that a command has started. It is in `/run`, which is memory, and no journal rotates it.

use std::io;
use std::path::Path;

use orch_launch::LOG_FILE;

/// Some ten thousand lines.
const MAX_LOG_BYTES: u64 = 2 << 20;

/// Moves the lines of a large log to a second file, whose former lines go.
pub(super) fn rotate(run_dir: &Path) {
    let log = run_dir.join(LOG_FILE);
    if log.metadata().is_ok_and(|file| file.len() > MAX_LOG_BYTES)
        && let Err(error) = copy_and_empty(&log)
    {
        tracing::warn!(path = %log.display(), %error, "cannot rotate the agent's log");
    }
}

/// The agent's helpers append to the same open file, so it keeps its name. It is emptied also if there is no room for the copy.
fn copy_and_empty(log: &Path) -> io::Result<()> {
    let copied = std::fs::copy(log, log.with_added_extension("1"));
    std::fs::File::options().write(true).open(log)?.set_len(0)?;
    copied.map(drop)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn large_log_moves_aside_while_its_writers_go_on() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(LOG_FILE);
        let mut log = std::fs::File::options().create(true).append(true).open(&path).unwrap();
        let size = |path: &Path| path.metadata().unwrap().len();

        log.write_all(b"first\n").unwrap();
        rotate(folder.path());
        assert_eq!(size(&path), 6);

        log.write_all(&vec![b'x'; MAX_LOG_BYTES as usize]).unwrap();
        rotate(folder.path());
        log.write_all(b"next\n").unwrap();
        assert_eq!([size(&path), size(&folder.path().join("agent.log.1"))], [5, MAX_LOG_BYTES + 6]);
    }
}
