//! Intercepts system calls of another process: seccomp's notifications, and as much of ptrace(2) as it takes to insert calls.

use std::ffi::{c_int, c_long, c_uint, c_ulong, c_void};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::fs::FileExt;

use nix::errno::Errno;

use super::raw::{CAPABILITY_VERSION, Sys};

// From include/uapi/linux/seccomp.h, ptrace.h and elf.h.
const NOTIFICATION_RECEIVE: c_ulong = 0xc050_2100;
const NOTIFICATION_SEND: c_ulong = 0xc018_2101;
const NOTIFICATION_CONTINUE: u32 = 1;
const GET_SYSCALL_INFO: c_uint = 0x420e;
const SYSCALL_INFO_ENTRY: u8 = 1;
const GENERAL_REGISTERS: usize = 1;
#[cfg(target_arch = "aarch64")]
const CALL_NUMBER_REGISTER: usize = 0x404;

/// A function may use so much below its stack pointer.
const RED_ZONE_BYTES: u64 = 128;

/// A system call that waits for an answer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Notification {
    id: u64,
    pub(crate) thread: i32,
    pub(crate) number: c_long,
    pub(crate) arguments: [u64; 6],
}

/// What becomes of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answer {
    /// It returns 0 and does nothing.
    Succeed,
    /// It returns this error.
    Fail(Errno),
    /// The kernel runs it.
    Continue,
}

/// The next call of a filter's listener. `ENOENT`: a signal has interrupted it meanwhile.
pub(crate) fn receive(listener: BorrowedFd<'_>) -> Sys<Notification> {
    // SAFETY: the struct has only integers, and the kernel demands that all are zero.
    let mut found: libc::seccomp_notif = unsafe { std::mem::zeroed() };
    // SAFETY: this request fills one `struct seccomp_notif`, and `found` is a live one.
    Errno::result(unsafe { libc::ioctl(listener.as_raw_fd(), NOTIFICATION_RECEIVE, &raw mut found) })?;
    Ok(Notification {
        id: found.id,
        thread: found.pid.cast_signed(),
        number: found.data.nr.into(),
        arguments: found.data.args,
    })
}

/// Ends the wait of a call.
pub(crate) fn answer(listener: BorrowedFd<'_>, call: &Notification, answer: Answer) -> Sys<()> {
    let flags = if answer == Answer::Continue { NOTIFICATION_CONTINUE } else { 0 };
    let error = if let Answer::Fail(errno) = answer { -(errno as i32) } else { 0 };
    let mut response = libc::seccomp_notif_resp { id: call.id, val: 0, error, flags };
    // SAFETY: this request reads one `struct seccomp_notif_resp`, and `response` is a live one.
    Errno::result(unsafe { libc::ioctl(listener.as_raw_fd(), NOTIFICATION_SEND, &raw mut response) }).map(drop)
}

/// Where a traced thread stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stop {
    /// It has executed another program.
    Exec,
    /// After [`Tracee::interrupt`].
    Interrupted,
    CallEntry,
    CallExit,
}

/// A thread that the calling thread traces. Each thread traces at most one.
#[derive(Debug)]
pub(crate) struct Tracee {
    /// It becomes the id of its process when it executes a program.
    pub(crate) thread: i32,
}

impl Tracee {
    /// Begins to trace a thread, which keeps running.
    pub(crate) fn seize(thread: i32) -> Sys<Self> {
        let tracee = Self { thread };
        tracee.request(libc::PTRACE_SEIZE, libc::PTRACE_O_TRACESYSGOOD | libc::PTRACE_O_TRACEEXEC)?;
        Ok(tracee)
    }

    /// Makes it stop. A call that waits for its answer starts again afterwards.
    pub(crate) fn interrupt(&self) -> Sys<()> {
        self.request(libc::PTRACE_INTERRUPT, 0)
    }

    /// Lets a stopped thread run on its own again.
    pub(crate) fn detach(&self) -> Sys<()> {
        self.request(libc::PTRACE_DETACH, 0)
    }

    /// Lets a stopped thread run to the entry or the exit of a call.
    pub(crate) fn run_to(&mut self, stop: Stop) -> Sys<()> {
        self.request(libc::PTRACE_SYSCALL, 0)?;
        self.wait_for(stop)
    }

    /// Waits until a running thread gets there. Its signals reach it as usual. `ESRCH`: it has exited, and needs [`Tracee::reap`].
    pub(crate) fn wait_for(&mut self, wanted: Stop) -> Sys<()> {
        let shows_calls = matches!(wanted, Stop::CallEntry | Stop::CallExit);
        let resume = if shows_calls { libc::PTRACE_SYSCALL } else { libc::PTRACE_CONT };
        loop {
            if Self::next_is_exit()? {
                return Err(Errno::ESRCH);
            }
            let status = self.next_status()?;
            let signal = libc::WSTOPSIG(status);
            let stop = match status >> 16 {
                libc::PTRACE_EVENT_EXEC => Stop::Exec,
                libc::PTRACE_EVENT_STOP if signal == libc::SIGTRAP => Stop::Interrupted,
                // Its process is stopped, and stays so until SIGCONT.
                libc::PTRACE_EVENT_STOP => {
                    self.request(libc::PTRACE_LISTEN, 0)?;
                    continue;
                }
                _ if signal == libc::SIGTRAP | 0x80 => self.side_of_call()?,
                // Every stop uses up a pending interruption.
                _ if wanted == Stop::Interrupted => {
                    self.interrupt()?;
                    self.request(resume, signal)?;
                    continue;
                }
                _ => {
                    self.request(resume, signal)?;
                    continue;
                }
            };
            if stop == wanted {
                return Ok(());
            }
            self.request(resume, 0)?;
        }
    }

    /// At the entry of a call: makes the thread give up all capabilities first.
    pub(crate) fn drop_capabilities(&mut self) -> io::Result<()> {
        // The header of capset(2), and two halves without a bit.
        let mut arguments = [0; 32];
        arguments[..4].copy_from_slice(&CAPABILITY_VERSION.to_ne_bytes());

        let header = stack_pointer(&self.registers()?) - RED_ZONE_BYTES - arguments.len() as u64;
        File::options().write(true).open(format!("/proc/{}/mem", self.thread))?.write_all_at(&arguments, header)?;
        Ok(self.insert_call(libc::SYS_capset, [header, header + 8])?)
    }

    /// At the entry of a call: runs another call first. The thread repeats its own call when it continues.
    pub(crate) fn insert_call(&mut self, number: c_long, arguments: [u64; 2]) -> Sys<()> {
        let own = self.registers()?;
        self.replace_call(own, number, arguments)?;
        self.run_to(Stop::CallExit)?;
        let result = result_of_call(&self.registers()?);
        self.set_registers(GENERAL_REGISTERS, before_call(own))?;
        if result < 0 { Err(Errno::from_raw(-result as i32)) } else { Ok(()) }
    }

    /// Waits for the end of a thread. Its parent learns of that only afterwards.
    pub(crate) fn reap(&mut self) {
        while self.next_status().is_ok() {}
    }

    /// Waits for the next status, and leaves it in the kernel.
    fn next_is_exit() -> Sys<bool> {
        // SAFETY: the struct has only integers.
        let mut found: libc::siginfo_t = unsafe { std::mem::zeroed() };
        let flags = libc::WEXITED | libc::WNOWAIT | libc::__WALL | libc::__WNOTHREAD;
        // SAFETY: `found` is a live `siginfo_t`.
        Errno::result(unsafe { libc::waitid(libc::P_ALL, 0, &raw mut found, flags) })?;
        Ok([libc::CLD_EXITED, libc::CLD_KILLED, libc::CLD_DUMPED].contains(&found.si_code))
    }

    fn next_status(&mut self) -> Sys<c_int> {
        let mut status = 0;
        // SAFETY: `status` is a live int.
        let found = unsafe { libc::waitpid(-1, &raw mut status, libc::__WALL | libc::__WNOTHREAD) };
        self.thread = Errno::result(found)?;
        if libc::WIFSTOPPED(status) { Ok(status) } else { Err(Errno::ESRCH) }
    }

    fn side_of_call(&self) -> Sys<Stop> {
        let mut kind = 0u8;
        // SAFETY: the kernel writes at most the given length: the first byte of `struct ptrace_syscall_info`.
        Errno::result(unsafe { libc::ptrace(GET_SYSCALL_INFO, self.thread, size_of::<u8>(), &raw mut kind) })?;
        Ok(if kind == SYSCALL_INFO_ENTRY { Stop::CallEntry } else { Stop::CallExit })
    }

    /// A request whose data is a number.
    fn request(&self, request: c_uint, data: c_int) -> Sys<()> {
        // SAFETY: all callers pass requests that touch no memory of this process.
        Errno::result(unsafe { libc::ptrace(request, self.thread, 0usize, c_long::from(data)) }).map(drop)
    }

    fn registers(&self) -> Sys<libc::user_regs_struct> {
        // SAFETY: the struct has only integers.
        let mut registers: libc::user_regs_struct = unsafe { std::mem::zeroed() };
        let mut part =
            libc::iovec { iov_base: (&raw mut registers).cast::<c_void>(), iov_len: size_of_val(&registers) };
        // SAFETY: `part` describes `registers`, and the kernel writes no more than its length.
        Errno::result(unsafe { libc::ptrace(libc::PTRACE_GETREGSET, self.thread, GENERAL_REGISTERS, &raw mut part) })?;
        // A 32-bit program has fewer.
        if part.iov_len == size_of_val(&registers) { Ok(registers) } else { Err(Errno::ENOEXEC) }
    }

    fn set_registers<T>(&self, set: usize, mut values: T) -> Sys<()> {
        let mut part = libc::iovec { iov_base: (&raw mut values).cast::<c_void>(), iov_len: size_of::<T>() };
        // SAFETY: `part` describes `values`, which the kernel only reads.
        Errno::result(unsafe { libc::ptrace(libc::PTRACE_SETREGSET, self.thread, set, &raw mut part) }).map(drop)
    }

    #[cfg(target_arch = "x86_64")]
    fn replace_call(&self, own: libc::user_regs_struct, number: c_long, [rdi, rsi]: [u64; 2]) -> Sys<()> {
        let replaced = libc::user_regs_struct { orig_rax: number.cast_unsigned(), rdi, rsi, ..own };
        self.set_registers(GENERAL_REGISTERS, replaced)
    }

    #[cfg(target_arch = "aarch64")]
    fn replace_call(&self, mut own: libc::user_regs_struct, number: c_long, arguments: [u64; 2]) -> Sys<()> {
        own.regs[..2].copy_from_slice(&arguments);
        self.set_registers(GENERAL_REGISTERS, own)?;
        self.set_registers(CALL_NUMBER_REGISTER, number as c_int)
    }
}

#[cfg(target_arch = "x86_64")]
fn stack_pointer(registers: &libc::user_regs_struct) -> u64 {
    registers.rsp
}

#[cfg(target_arch = "aarch64")]
fn stack_pointer(registers: &libc::user_regs_struct) -> u64 {
    registers.sp
}

#[cfg(target_arch = "x86_64")]
fn result_of_call(registers: &libc::user_regs_struct) -> i64 {
    registers.rax.cast_signed()
}

#[cfg(target_arch = "aarch64")]
fn result_of_call(registers: &libc::user_regs_struct) -> i64 {
    registers.regs[0].cast_signed()
}

/// The registers from the entry of a call, as they were one instruction earlier. `syscall` has two bytes.
#[cfg(target_arch = "x86_64")]
fn before_call(entry: libc::user_regs_struct) -> libc::user_regs_struct {
    libc::user_regs_struct { rax: entry.orig_rax, rip: entry.rip - 2, ..entry }
}

/// The registers from the entry of a call, as they were one instruction earlier. `svc` has four bytes.
#[cfg(target_arch = "aarch64")]
fn before_call(entry: libc::user_regs_struct) -> libc::user_regs_struct {
    libc::user_regs_struct { pc: entry.pc - 4, ..entry }
}
