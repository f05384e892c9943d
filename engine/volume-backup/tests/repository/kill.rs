//! SIGKILL after each change that a push or a removal makes to a folder.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use orch_volume_backup::Repository;

use crate::site::{MIB, NO_WAIT, Site, access, commit, paths, push, store};

/// In the copy of a test that is to be killed: the test's folder.
const VICTIM: &str = "REPOSITORY_TEST_VICTIM";

/// Runs the test again as a victim, and kills it at that event in the repository. False if it ended before.
fn kill_at(site: &Site, test: &str, event: usize) -> Result<bool> {
    let events = Inotify::init(InitFlags::IN_CLOEXEC)?;
    // Each file passes through `tmp`, where it is created and moved away.
    let changes = AddWatchFlags::IN_CREATE | AddWatchFlags::IN_MOVED_FROM | AddWatchFlags::IN_DELETE;
    for folder in paths(&site.repository)?.iter().filter(|path| path.is_dir()) {
        events.add_watch(folder, if folder.ends_with("data") { AddWatchFlags::IN_DELETE } else { changes })?;
    }
    let mut command = Command::new(std::env::current_exe()?);
    let mut victim = command.args(["--exact", test]).env(VICTIM, site.path("")).stdout(Stdio::null()).spawn()?;
    let mut seen = 0;
    while seen < event {
        if poll(&mut [PollFd::new(std::os::fd::AsFd::as_fd(&events), PollFlags::POLLIN)], 10_u8)? > 0 {
            seen += events.read_events()?.len();
        } else if let Some(status) = victim.try_wait()? {
            ensure!(status.success(), "the victim failed by itself");
            return Ok(false);
        }
    }
    victim.kill()?;
    victim.wait()?;
    Ok(true)
}

/// Kills `work` at each event, always from the same start: the backups `old` and `kept`, which share a pack.
fn survives(test: &str, work: fn(&mut Repository, &Path) -> Result<()>) -> Result<()> {
    if let Some(top) = std::env::var_os(VICTIM) {
        let top = Path::new(&top);
        return work(&mut Repository::open(&access(&top.join("bucket/repository")))?, &top.join("new"));
    }
    let site = Site::new()?;
    let (kept_folder, mut repository) = (site.volume(&[(1, 50_000)])?, site.open()?);
    push(&mut repository, "old", &site.volume(&[(1, 50_000), (2, 200_000)])?)?;
    let kept = push(&mut repository, "kept", &kept_folder)?;
    std::fs::rename(site.volume(&[(3, 9 * MIB)])?, site.path("new"))?;
    std::fs::rename(&site.repository, site.path("start"))?;
    for event in 1.. {
        ensure!(Command::new("cp").arg("-al").arg(site.path("start")).arg(&site.repository).status()?.success());
        let was_killed = kill_at(&site, test, event)?;
        site.check()?;
        let mut repository = Repository::open_with(&site.access, NO_WAIT)?;
        let mut others = repository.backups()?;
        others.retain(|backup| *backup != kept);
        if let Some(new) = others.iter().find(|backup| backup.name == "new") {
            site.expect(&mut repository, new, &site.path("new"))?;
        }
        repository.remove(&others)?;
        site.expect(&mut repository, &kept, &kept_folder)?;
        assert!(site.data_bytes()? < 60_000 && site.files("locks")?.is_empty(), "after event {event}");
        if !was_killed {
            assert!(event > 10);
            break;
        }
        std::fs::remove_dir_all(&site.repository)?;
    }
    Ok(())
}

#[test]
fn killed_push_leaves_a_valid_repository() -> Result<()> {
    survives("kill::killed_push_leaves_a_valid_repository", |repository, folder| {
        let volume = store(repository, "data", folder)?;
        Ok(commit(repository, "new", &[volume], &[]).map(drop)?)
    })
}

#[test]
fn killed_removal_leaves_a_valid_repository() -> Result<()> {
    survives("kill::killed_removal_leaves_a_valid_repository", |repository, _| {
        Ok(repository.remove(&repository.backups()?[..1])?)
    })
}
