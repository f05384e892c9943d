//! PID 1 for `init: true`: forwards signals to the program, reaps orphans, and exits with the program's status.
//!
//! It is orch itself, executed again by the container's first process instead of the user's command: a fork would keep the shim's memory
//! (other containers' environments) inside a container. It runs before main, from `.init_array`: so every program that contains the
//! engine can be its own reaper without extra code, Rust's runtime is not set up, and PID 1 stays as small as a process can be. It uses
//! no allocation and raw calls only, as in [`super::child`], since its second half is a child between clone and exec, too.

use std::ffi::{CStr, c_char, c_int};
use std::os::fd::RawFd;

use nix::errno::Errno;

use super::child::{Failure, Record, STATUS, Step};
use super::raw;

/// Arguments before the program's own: the name that selects the reaper, and the number of the status socket.
pub(crate) const ARGUMENTS: [&CStr; 2] = [c"orch-init", c"5"];

/// With this command the reaper's child executes nothing and waits for SIGTERM: the container needs no program of its image.
pub(crate) const IDLE: &CStr = c"orch-idle";

/// The status socket's number, as in [`ARGUMENTS`].
pub(super) const SOCKET: RawFd = 5;

/// glibc calls the functions in this section before main, with main's arguments.
#[used]
// SAFETY: the section holds function pointers of exactly this type on glibc, also in static programs; the function does nothing unless
// the program was started under the reaper's name.
#[unsafe(link_section = ".init_array")]
static BEFORE_MAIN: extern "C" fn(c_int, *const *const c_char, *const *const c_char) = before_main;

extern "C" fn before_main(argc: c_int, argv: *const *const c_char, envp: *const *const c_char) {
    if argc < 3 {
        return;
    }
    // SAFETY: argc ≥ 3, so argv[0] and argv[1] are strings of the kernel's making that live as long as the process.
    let (name, socket) = unsafe { (CStr::from_ptr(*argv), CStr::from_ptr(*argv.add(1))) };
    // Only as PID 1, so that the name has no effect elsewhere.
    if name != ARGUMENTS[0] || socket != ARGUMENTS[1] || std::process::id() != 1 {
        return;
    }
    // SAFETY: two arguments precede the program's, and the array goes on to its null pointer.
    reap(unsafe { argv.add(2) }, envp)
}

/// Signals that concern PID 1 itself and must not be blocked.
const OWN: [c_int; 9] = [
    libc::SIGFPE,
    libc::SIGILL,
    libc::SIGSEGV,
    libc::SIGBUS,
    libc::SIGABRT,
    libc::SIGTRAP,
    libc::SIGSYS,
    libc::SIGTTIN,
    libc::SIGTTOU,
];

fn reap(argv: *const *const c_char, envp: *const *const c_char) -> ! {
    let held = OWN.iter().fold(u64::MAX, |mask, signal| mask & !(1 << (signal - 1)));
    let Ok(before) = raw::set_signal_mask(held) else { raw::exit(125) };
    // A write to the terminal from the background must not stop PID 1.
    raw::ignore_signal(libc::SIGTTIN);
    raw::ignore_signal(libc::SIGTTOU);
    let args = raw::CloneArgs { exit_signal: libc::SIGCHLD as u64, ..raw::CloneArgs::default() };
    // SAFETY: no flags; the child goes straight into `execute`, which neither allocates nor returns.
    let cloned = unsafe { raw::clone3(&args) };
    // The default filter fails clone3 with ENOSYS, as for every container without CAP_SYS_ADMIN. SAFETY: as above, by the older call.
    let cloned = if cloned == Err(Errno::ENOSYS) { unsafe { raw::fork() } } else { cloned };
    match cloned {
        Ok(0) => {
            // The program must not find the socket among the descriptors of PID 1. Other signals reach PID 1 too, which forwards them.
            while raw::wait_signal() != Ok(libc::SIGCONT) {}
            execute(argv, envp, before)
        }
        Ok(child) => {
            raw::close(SOCKET);
            let _ = raw::kill(child, libc::SIGCONT);
            supervise(child)
        }
        Err(errno) => {
            let failure = Failure { step: Step::Exec, errno, argument: 0 };
            let _ = raw::send_with_fd(SOCKET, &Record::Failed(failure).encode(), None);
            raw::exit(125)
        }
    }
}

/// The program's own process: its own group, in the foreground if there is a terminal, then execvp(3).
fn execute(argv: *const *const c_char, envp: *const *const c_char, signals: u64) -> ! {
    // Neither can fail in a way that matters to the program.
    let _ = raw::setpgid();
    let _ = raw::take_foreground();
    raw::reset_signals();
    let _ = raw::set_signal_mask(signals);
    let _ = raw::dup3(SOCKET, STATUS, libc::O_CLOEXEC);
    raw::close(SOCKET);
    // SAFETY: argv is the rest of the kernel's array; its first string is the command, which `before_main` found present (argc ≥ 3).
    let command = unsafe { CStr::from_ptr(*argv) };
    if command == IDLE {
        raw::close(STATUS);
        while raw::wait_signal() != Ok(libc::SIGTERM) {}
        raw::exit(0);
    }
    let errno = execute_in_path(command, argv, envp);
    let failure = Failure { step: Step::Exec, errno, argument: 0 };
    let _ = raw::send_with_fd(STATUS, &Record::Failed(failure).encode(), None);
    raw::exit(127)
}

fn execute_in_path(command: &CStr, argv: *const *const c_char, envp: *const *const c_char) -> Errno {
    if command.to_bytes().contains(&b'/') {
        // SAFETY: both arrays are the kernel's, null-terminated.
        return unsafe { raw::exec(command, argv, envp) };
    }
    let mut refused = Errno::ENOENT;
    for directory in path(envp).split(|byte| *byte == b':').filter(|directory| directory.starts_with(b"/")) {
        let mut buffer = [0u8; libc::PATH_MAX as usize];
        let length = directory.len() + 1 + command.to_bytes().len();
        if length >= buffer.len() {
            continue;
        }
        buffer[..directory.len()].copy_from_slice(directory);
        buffer[directory.len()] = b'/';
        buffer[directory.len() + 1..length].copy_from_slice(command.to_bytes());
        let Ok(candidate) = CStr::from_bytes_until_nul(&buffer) else { continue };
        // SAFETY: both arrays are the kernel's, null-terminated.
        match unsafe { raw::exec(candidate, argv, envp) } {
            Errno::ENOENT | Errno::ENOTDIR => {}
            Errno::EACCES => refused = Errno::EACCES,
            errno => return errno,
        }
    }
    refused
}

/// PATH's value; nothing without one, since the plan always sets it.
fn path<'a>(mut envp: *const *const c_char) -> &'a [u8] {
    // SAFETY: the kernel's array of strings, ended by a null pointer, alive as long as the process.
    unsafe {
        while !(*envp).is_null() {
            if let Some(value) = CStr::from_ptr(*envp).to_bytes().strip_prefix(b"PATH=") {
                return value;
            }
            envp = envp.add(1);
        }
    }
    b""
}

/// Waits for signals: reaps children on SIGCHLD, forwards all others. Exits when the program has exited.
fn supervise(child: i32) -> ! {
    loop {
        match raw::wait_signal() {
            Ok(libc::SIGCHLD) => {
                while let Ok(Some((pid, status))) = raw::wait_any() {
                    if pid == child {
                        // The kernel kills all remaining processes of this namespace.
                        raw::exit(if libc::WIFSIGNALED(status) {
                            128 + libc::WTERMSIG(status)
                        } else {
                            libc::WEXITSTATUS(status)
                        });
                    }
                }
            }
            Ok(signal) => {
                // It has exited already: its SIGCHLD is pending.
                let _ = raw::kill(child, signal);
            }
            Err(_) => {}
        }
    }
}
