//! `orch user-switch`: lets the processes of a container change their user where only one id exists.
//!
//! Entry points hand their files to a server's user and then become that user, with `gosu`, `su` or setuid(2). A call that only
//! pretends to succeed is not enough: the script would find itself root again, and PostgreSQL compares its user with the owner of its
//! files. So the process enters a nested user namespace, in which the only id has the number that it asked for. From then on the
//! kernel gives all answers, and nothing is traced or slower.
//!
//! A filter ([`seccomp::user_switch_filter`](crate::runtime::seccomp)) sends the calls that set ids to this process, which ends with the last
//! process that has the filter. The switch separates nothing: the new user owns all files, as root did.
//!
//! The steps of a build send it their calls of chown(2) instead: see [`owner`].

mod owner;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::{Arc, Weak, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use parking_lot::Mutex;

use crate::config::capability::capability_bit;
use crate::sys::intercept::{self, Answer, Notification, Stop, Tracee};
use crate::sys::raw;

/// The command word.
pub const COMMAND: &str = "user-switch";

/// As an argument, this id stands for "unchanged".
const UNCHANGED: u32 = u32::MAX;
/// Programs such as `gosu` execute another one within milliseconds.
const EXEC_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts the process for a filter's listener. The shim reaps it as it reaps orphans.
pub(crate) fn start(listener: OwnedFd) -> io::Result<()> {
    Command::new("/proc/self/exe").arg0("orch").arg(COMMAND).env_clear().stdin(listener).spawn().map(drop)
}

/// Runs the process. Its standard input is the listener.
pub fn main() -> ExitCode {
    crate::memory::limit_arenas(1);
    let _ = nix::sys::prctl::set_name(c"orch-users");
    let listener = io::stdin();
    let mut switches = Switches::default();
    loop {
        let mut waiting = [PollFd::new(listener.as_fd(), PollFlags::POLLIN)];
        if poll(&mut waiting, PollTimeout::NONE).is_err() {
            continue;
        }
        if waiting[0].revents().is_some_and(|events| !events.contains(PollFlags::POLLIN)) {
            // A tracer may still have its warning to print.
            for tracer in switches.tracers.into_values() {
                let _ = tracer.join();
            }
            return ExitCode::SUCCESS;
        }
        let call = match intercept::receive(listener.as_fd()) {
            Ok(call) => call,
            Err(Errno::ENOENT | Errno::EINTR) => continue,
            Err(_) => return ExitCode::FAILURE,
        };
        // The kernel refuses an id that does not exist, so a switch that cannot begin is an error of the caller.
        let answer = match owner::Chown::of(&call) {
            Some(chown) => chown.answer(),
            None => switches.handle(&call).unwrap_or(Answer::Continue),
        };
        // It fails for a call that was interrupted. That call comes again.
        let _ = intercept::answer(listener.as_fd(), &call, answer);
    }
}

/// What a call asks for. The id is the real one, which only a change for good sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Request {
    User(u32),
    Group(u32),
}

/// The thread that calls.
#[derive(Debug, Clone, Copy)]
struct Caller {
    process: i32,
    has_threads: bool,
    capabilities: u64,
    /// Its user, if it has switched already.
    switched_to: Option<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Decision {
    Answer(Answer),
    /// A namespace gets its user and its group at once, so the group waits for the user.
    RememberGroup(u32),
    SwitchNow(u32),
    /// Only a process with one thread can enter a user namespace. Go's programs, such as `gosu`, have several.
    SwitchAtExec(u32),
}

fn decide(request: Request, caller: &Caller) -> Decision {
    let holds = |name: &str| capability_bit(name).is_some_and(|bit| caller.capabilities & bit != 0);
    match (request, caller.switched_to) {
        (Request::User(uid), Some(own)) if uid == own => Decision::Answer(Answer::Succeed),
        (Request::User(_), Some(_)) => Decision::Answer(Answer::Continue),
        (Request::User(_), None) if !holds("SETUID") => Decision::Answer(Answer::Continue),
        (Request::User(0 | UNCHANGED), None) => Decision::Answer(Answer::Succeed),
        (Request::User(uid), None) if caller.has_threads => Decision::SwitchAtExec(uid),
        (Request::User(uid), None) => Decision::SwitchNow(uid),
        (Request::Group(_), _) if !holds("SETGID") => Decision::Answer(Answer::Continue),
        (Request::Group(UNCHANGED), None) | (Request::Group(_), Some(_)) => Decision::Answer(Answer::Succeed),
        (Request::Group(gid), None) => Decision::RememberGroup(gid),
    }
}

impl Caller {
    fn read(thread: i32) -> io::Result<Self> {
        let status = std::fs::read_to_string(format!("/proc/{thread}/status"))?;
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim();
        let mut switched_to = None;
        if std::fs::read_link(format!("/proc/{thread}/ns/user"))? != std::fs::read_link("/proc/self/ns/user")? {
            let map = std::fs::read_to_string(format!("/proc/{thread}/uid_map"))?;
            switched_to = Some(map.split_whitespace().next().unwrap_or_default().parse().map_err(io::Error::other)?);
        }
        Ok(Self {
            process: field("Tgid:").parse().map_err(io::Error::other)?,
            has_threads: field("Threads:") != "1",
            capabilities: u64::from_str_radix(field("CapEff:"), 16).map_err(io::Error::other)?,
            switched_to,
        })
    }
}

/// The switches that have begun.
#[derive(Debug, Default)]
struct Switches {
    /// The group that each process has asked for.
    groups: BTreeMap<i32, u32>,
    /// The tracer of each thread that switches at its next exec.
    tracers: BTreeMap<i32, JoinHandle<()>>,
    /// The warning for each process with such threads. Its tracers and its timer own it.
    warnings: BTreeMap<i32, Weak<Warning>>,
}

/// Says to a process that it stays root, unless it executes another program in time.
#[derive(Debug)]
struct Warning {
    process: i32,
    uid: u32,
    /// `None` once the warning is printed or needless.
    log: Mutex<Option<File>>,
}

impl Warning {
    fn print(&self) {
        let Some(mut log) = self.log.lock().take() else { return };
        let text = format!(
            "orch: warning: a process has asked for user {}, but stays root with its capabilities: without subordinate ids, \
             a process with threads changes its user only when it executes a program; set `user:` instead\n",
            self.uid
        );
        let _ = log.write_all(text.as_bytes());
    }

    fn cancel(&self) {
        *self.log.lock() = None;
    }
}

impl Switches {
    fn handle(&mut self, call: &Notification) -> io::Result<Answer> {
        let id = call.arguments[0] as u32;
        let sets_user = [libc::SYS_setuid, libc::SYS_setreuid, libc::SYS_setresuid].contains(&call.number);
        let request = if sets_user { Request::User(id) } else { Request::Group(id) };
        let caller = Caller::read(call.thread)?;
        self.groups.retain(|process, _| Path::new(&format!("/proc/{process}")).exists());
        self.tracers.retain(|_, tracer| !tracer.is_finished());
        self.warnings.retain(|_, warning| warning.strong_count() > 0);
        let gid = self.groups.get(&caller.process).copied().unwrap_or(0);
        match decide(request, &caller) {
            Decision::Answer(answer) => return Ok(answer),
            Decision::RememberGroup(gid) => {
                self.groups.insert(caller.process, gid);
            }
            Decision::SwitchNow(uid) => {
                let mut tracee = Tracee::seize(call.thread)?;
                tracee.interrupt()?;
                match tracee.wait_for(Stop::Interrupted) {
                    Ok(()) => switch(tracee, |tracee| enter_namespace(tracee, uid, gid)),
                    Err(_) => tracee.reap(),
                }
            }
            Decision::SwitchAtExec(_) if self.tracers.contains_key(&call.thread) => {}
            Decision::SwitchAtExec(uid) => {
                let warning = self.warning(caller.process, uid)?;
                self.tracers.insert(call.thread, trace_until_exec(call.thread, uid, gid, warning)?);
            }
        }
        Ok(Answer::Succeed)
    }

    /// The warning for a process. The first of its threads starts the timer.
    fn warning(&mut self, process: i32, uid: u32) -> io::Result<Arc<Warning>> {
        if let Some(warning) = self.warnings.get(&process).and_then(Weak::upgrade) {
            return Ok(warning);
        }
        let warning = Arc::new(Warning { process, uid, log: Mutex::new(open_log(process)) });
        let timed = Arc::clone(&warning);
        std::thread::Builder::new().spawn(move || {
            std::thread::sleep(EXEC_TIMEOUT);
            timed.print();
        })?;
        self.warnings.insert(process, Arc::downgrade(&warning));
        Ok(warning)
    }
}

/// The standard error of a process, if that is a pipe or a terminal. A file has a format of its own.
fn open_log(process: i32) -> Option<File> {
    let path = format!("/proc/{process}/fd/2");
    let kind = std::fs::metadata(&path).ok()?.file_type();
    if !kind.is_fifo() && !kind.is_char_device() {
        return None;
    }
    File::options().write(true).custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY).open(path).ok()
}

/// Returns once the thread is traced, so that its exec cannot be missed.
fn trace_until_exec(thread: i32, uid: u32, gid: u32, warning: Arc<Warning>) -> io::Result<JoinHandle<()>> {
    let (report, reported) = mpsc::sync_channel(1);
    let tracer = std::thread::Builder::new().spawn(move || {
        let seized = Tracee::seize(thread);
        let _ = report.send(seized.as_ref().err().copied());
        let Ok(mut tracee) = seized else { return };
        match tracee.wait_for(Stop::Exec) {
            Ok(()) => {
                warning.cancel();
                return switch(tracee, |tracee| enter_namespace_after_exec(tracee, uid, gid));
            }
            // The whole process has ended. Its log stays open until it is reaped.
            Err(Errno::ESRCH) if thread == warning.process => warning.print(),
            Err(_) => {}
        }
        tracee.reap();
    })?;
    match reported.recv().map_err(io::Error::other)? {
        Some(errno) => Err(errno.into()),
        None => Ok(tracer),
    }
}

/// Switches a thread that has stopped. A thread that cannot switch is killed: it must not continue as root.
fn switch(mut tracee: Tracee, enter: impl FnOnce(&mut Tracee) -> io::Result<()>) {
    match enter(&mut tracee).and_then(|()| Ok(tracee.detach()?)) {
        Ok(()) => return,
        Err(error) if error.raw_os_error() == Some(libc::ESRCH) => {}
        Err(_) => drop(raw::kill(tracee.thread, libc::SIGKILL)),
    }
    tracee.reap();
}

fn enter_namespace(tracee: &mut Tracee, uid: u32, gid: u32) -> io::Result<()> {
    tracee.run_to(Stop::CallEntry)?;
    tracee.insert_call(libc::SYS_unshare, [libc::CLONE_NEWUSER as u64, 0])?;
    for (file, id) in [("uid_map", uid), ("gid_map", gid)] {
        std::fs::write(format!("/proc/{}/{file}", tracee.thread), format!("{id} 0 1"))?;
    }
    Ok(())
}

/// A new namespace gives all capabilities, and only an exec takes them from a user. With them, a program's children could not open its
/// `/proc/1/fd/1`.
fn enter_namespace_after_exec(tracee: &mut Tracee, uid: u32, gid: u32) -> io::Result<()> {
    enter_namespace(tracee, uid, gid)?;
    tracee.run_to(Stop::CallEntry)?;
    tracee.drop_capabilities()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_root_with_the_capability_switches_and_only_once() {
        let root = Caller { process: 7, has_threads: false, capabilities: u64::MAX, switched_to: None };
        let switched = Caller { switched_to: Some(999), ..root };
        let powerless = Caller { capabilities: 0, ..root };
        for (request, caller, decision) in [
            (Request::Group(998), root, Decision::RememberGroup(998)),
            (Request::User(999), root, Decision::SwitchNow(999)),
            (Request::User(999), Caller { has_threads: true, ..root }, Decision::SwitchAtExec(999)),
            (Request::User(UNCHANGED), root, Decision::Answer(Answer::Succeed)),
            (Request::User(999), switched, Decision::Answer(Answer::Succeed)),
            (Request::User(0), switched, Decision::Answer(Answer::Continue)),
            (Request::User(999), powerless, Decision::Answer(Answer::Continue)),
            (Request::Group(998), powerless, Decision::Answer(Answer::Continue)),
        ] {
            assert_eq!(decide(request, &caller), decision, "{request:?} of {caller:?}");
        }
    }
}
