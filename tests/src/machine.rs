//! An isolated machine on this kernel: its own network, mounts, processes and host name, with a neighbour on its LAN.
//!
//! Process 1 is a small shell that exits when its standard input is closed, however the test ends; all processes, mounts and networks of
//! the machine go with it. Control groups belong to the host's kernel, so they are found by the instance's name.

use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::sched::{CloneFlags, setns, unshare};

use crate::process::Processes;

/// The machine's address on its LAN (RFC 5737, for documentation: no real network has it).
pub const ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
/// The neighbour's address.
pub const NEIGHBOUR: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 2);

/// Sets up the machine from inside its namespaces and stays as its process 1. procfs and sysfs show the namespaces of the process that
/// mounts them, so both are mounted again; the control groups below sysfs are bound into the new one. Mount events are shared, as systemd
/// does.
const PROCESS_1: &str = concat!(
    include_str!("machine/namespaces.sh"),
    r#"
# The neighbour is the upstream DNS server.
echo 'nameserver 198.51.100.2' >/run/resolv.conf
mount --bind /run/resolv.conf /etc/resolv.conf
unshare --net sleep infinity &
lan=$!
until [ "$(readlink /proc/$lan/ns/net)" != "$(readlink /proc/self/ns/net)" ]; do :; done
# No link-local addresses: they would appear some time after everything else.
configure() {
	echo "link set lo up
link set lan0 addrgenmode none
address add 198.51.100.$1/24 dev lan0
address add fd00:1ab::$1/64 dev lan0 nodad
link set lan0 up
route add default via 198.51.100.$2"
}
ip link add lan0 type veth peer name lan0 netns "$lan"
configure 1 2 | ip -batch -
configure 2 1 | nsenter --net="/proc/$lan/ns/net" ip -batch -
# Until the kernel has detected the carrier, routes are marked linkdown and IPv6 routes are missing.
until ip -6 route show table local | grep -q 'ff00::/8 dev lan0' && ! ip route | grep -q linkdown; do sleep 0.01; done
# Standard input closes when the test ends; until then, `wait` reaps orphans, as every process 1 must.
exec 3<&0 </dev/null
cat <&3 >/dev/null &
end=$!
# Traces compare command lines, which change only at execve, a moment after the fork.
until [ "$(tr '\0' ' ' </proc/$lan/cmdline)+$(tr '\0' ' ' </proc/$end/cmdline)" = "sleep infinity +cat " ]; do :; done
echo "ready $lan"
wait "$end" || true
"#
);

/// A network namespace of the machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// The machine itself.
    Host,
    /// Its neighbour on the LAN: another network, the same files.
    Neighbour,
}

/// A running machine.
#[derive(Debug)]
pub struct Machine {
    process_1: Child,
    /// Process 1 exits when this is closed.
    _alive: ChildStdin,
    neighbour: i32,
}

impl Machine {
    /// Creates a machine.
    ///
    /// # Errors
    /// When it cannot be created, usually for lack of root.
    pub fn new() -> Result<Self> {
        ensure!(
            nix::unistd::geteuid().is_root(),
            "needs root: containers, networks and control groups are made for real"
        );
        // Namespaces belong to a thread; this one exits when process 1 has inherited them.
        let made = std::thread::spawn(|| -> Result<Child> {
            unshare(
                CloneFlags::CLONE_NEWNET
                    | CloneFlags::CLONE_NEWNS
                    | CloneFlags::CLONE_NEWPID
                    | CloneFlags::CLONE_NEWUTS,
            )
            .context("unshare")?;
            let mut shell = Command::new("/bin/sh");
            shell.args(["-c", PROCESS_1, "process-1"]).current_dir("/");
            shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
            shell.spawn().context("start process 1 of a machine")
        });
        let mut process_1 = made.join().map_err(|_| anyhow::anyhow!("the thread that makes a machine panicked"))??;
        let (Some(alive), Some(stdout)) = (process_1.stdin.take(), process_1.stdout.take()) else { bail!("no pipes") };
        let mut ready = String::new();
        BufReader::new(stdout).read_line(&mut ready).context("read what process 1 says")?;
        let Some(neighbour) = ready.strip_prefix("ready ").and_then(|n| n.trim().parse().ok()) else {
            drop(alive);
            let output = process_1.wait_with_output().context("wait for process 1")?;
            bail!("a machine could not be set up: {}", String::from_utf8_lossy(&output.stderr).trim());
        };
        Ok(Self { process_1, _alive: alive, neighbour })
    }

    /// The folder of process 1 in this test's procfs.
    fn process_1_folder(&self) -> PathBuf {
        PathBuf::from(format!("/proc/{}", self.process_1.id()))
    }

    /// The pid of process 1 in this test's pid namespace.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.process_1.id()
    }

    /// A path of the machine, as this test can open it.
    #[must_use]
    pub fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        self.process_1_folder().join("root").join(path.as_ref().strip_prefix("/").unwrap_or(path.as_ref()))
    }

    /// Its processes, by their pids on the machine.
    #[must_use]
    pub fn processes(&self) -> Processes {
        Processes::at(self.path("/proc"))
    }

    /// Runs `act` in the machine's namespaces, in a thread of its own: processes that it starts, connections that it opens and paths that
    /// it uses are the machine's.
    ///
    /// # Errors
    /// When the namespaces cannot be entered.
    pub fn inside<T: Send>(&self, place: Place, act: impl FnOnce() -> T + Send) -> Result<T> {
        let open = |path: PathBuf| std::fs::File::open(&path).with_context(|| format!("open {}", path.display()));
        let net = match place {
            Place::Host => open(self.process_1_folder().join("ns/net"))?,
            Place::Neighbour => open(self.processes().path(self.neighbour).join("ns/net"))?,
        };
        let (pid, mnt) = (open(self.process_1_folder().join("ns/pid"))?, open(self.process_1_folder().join("ns/mnt"))?);
        let uts = open(self.process_1_folder().join("ns/uts"))?;
        std::thread::scope(|scope| {
            let inside = scope.spawn(|| -> Result<T> {
                // setns(2): a thread that shares its root and working folder with others cannot change its mount namespace.
                unshare(CloneFlags::CLONE_FS).context("unshare(CLONE_FS)")?;
                setns(net.as_fd(), CloneFlags::CLONE_NEWNET).context("enter the network")?;
                setns(pid.as_fd(), CloneFlags::CLONE_NEWPID).context("enter the processes")?;
                setns(uts.as_fd(), CloneFlags::CLONE_NEWUTS).context("enter the host name")?;
                setns(mnt.as_fd(), CloneFlags::CLONE_NEWNS).context("enter the mounts")?;
                Ok(act())
            });
            match inside.join() {
                Ok(result) => result,
                Err(panic) => std::panic::resume_unwind(panic),
            }
        })
    }

    /// Runs a program of this host on the machine, and waits for it.
    ///
    /// # Errors
    /// When it cannot be started, or fails.
    pub fn run(&self, place: Place, program: &str, arguments: &[&str]) -> Result<String> {
        let output = self
            .inside(place, || Command::new(program).args(arguments).stdin(Stdio::null()).output())?
            .with_context(|| format!("run {program}"))?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "`{program} {}` failed: {}", arguments.join(" "), said.trim());
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// The pid of a machine's process in this test's pid namespace, which signals need.
    #[must_use]
    pub fn outer(&self, inner: i32) -> Option<i32> {
        let namespace = std::fs::read_link(self.process_1_folder().join("ns/pid_for_children")).ok()?;
        let here = Processes::at("/proc");
        here.all().into_iter().find(|pid| {
            let Some(numbers) = here.status(*pid, "NSpid") else { return false };
            let mut numbers = numbers.split_whitespace();
            // Processes of the machine have two pids; those of a container inside have one more.
            numbers.nth(1).and_then(|n| n.parse().ok()) == Some(inner) && self.holds(&here, *pid, &namespace)
        })
    }

    /// Whether a process belongs to this machine: its pid namespace is the machine's or, for a container's process, a child of it.
    fn holds(&self, here: &Processes, pid: i32, namespace: &Path) -> bool {
        if std::fs::read_link(here.path(pid).join("ns/pid")).is_ok_and(|ns| ns == namespace) {
            return true;
        }
        // A container's process is a descendant of a shim, which is in the machine's namespace.
        let mut at = pid;
        while let Some(parent) = here.parent(at).filter(|p| *p > 1) {
            if std::fs::read_link(here.path(parent).join("ns/pid")).is_ok_and(|ns| ns == namespace) {
                return true;
            }
            at = parent;
        }
        false
    }
}

impl Machine {
    /// Kills all processes of the machine, which frees everything they held.
    pub fn end(&mut self) {
        // SIGKILL for process 1 of a pid namespace kills every process in it, and `wait` returns when all of them have been reaped
        // (pid_namespaces(7)), including those that this test must reap. If the test has missed one, the deadline prevents a hang.
        let _ = self.process_1.kill();
        let deadline = Instant::now() + Duration::from_secs(30);
        while matches!(self.process_1.try_wait(), Ok(None)) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.end();
    }
}
