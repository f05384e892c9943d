//! Reads the processes of a starting container, and the sockets on which they listen. It connects to none: programs would log that.

use std::collections::BTreeSet;
use std::path::Path;

use orch_netd::Namespace;
use orch_netd::tcp::{self, Listener};
use orch_spec::model::Protocol;

use super::Run;
use super::stage::{self, Process, Stage};
use crate::Shared;

/// `__SO_ACCEPTCON`, as `/proc/net/unix` prints it.
const LISTENING_FLAGS: &str = "00010000";

/// A container at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Look {
    pub(super) stage: Stage,
    /// The TCP ports on which it listens for others.
    pub(super) ports: BTreeSet<u16>,
    /// The CPU time of its present processes.
    pub(super) cpu_ms: u64,
}

impl Look {
    const NOTHING: Self = Self { stage: Stage::Preparing, ports: BTreeSet::new(), cpu_ms: 0 };
}

/// What a look has to find out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Question {
    /// Whether a check may succeed. Mostly the ports answer that, which costs far less than the processes.
    MayBeReady,
    /// Whether a temporary server runs.
    HasTemporaryServer,
}

/// The TCP ports that the image and the service of a container name.
pub(super) fn declared_ports(shared: &Shared, run: &Run) -> BTreeSet<u16> {
    let mut ports = BTreeSet::new();
    if let Ok(container) = shared.engine.inspect(&run.container)
        && let Ok(image) = shared.engine.images().resolve(&container.config.image_id)
    {
        ports.extend(crate::ingress::exposed_ports(&image.config));
    }
    if let Some(task) = shared.lock().task(&run.task) {
        let published = task.spec.ports.iter().filter(|it| it.protocol == Protocol::Tcp);
        let exposed = task.spec.expose.iter().filter(|it| it.protocol == Protocol::Tcp);
        ports.extend(published.map(|it| it.target));
        ports.extend(exposed.flat_map(|it| it.start..=it.end));
        ports.extend(task.route_ports.iter().flatten());
    }
    ports
}

/// Looks at a container. One that cannot be read counts as preparing, so it gets its checks by the interval.
pub(super) fn look(shared: &Shared, run: &Run, declared: &BTreeSet<u16>, question: Question) -> Look {
    let Some(first) = run.first_process(shared) else { return Look::NOTHING };
    let namespace = Namespace::open(Path::new(&format!("/proc/{first}/ns/net")));
    let Ok(listeners) = namespace.and_then(|it| it.run(tcp::listening_sockets)) else { return Look::NOTHING };
    let (local, open): (Vec<Listener>, Vec<Listener>) =
        listeners.into_iter().partition(|it| it.address.ip().to_canonical().is_loopback());
    if question == Question::MayBeReady && open.is_empty() && !declared.is_empty() {
        return Look::NOTHING;
    }
    let mut stand_ins =
        BTreeSet::from_iter(local.iter().filter(|it| declared.contains(&it.address.port())).map(|it| it.inode));
    stand_ins.extend(unix_listeners(&std::fs::read_to_string(format!("/proc/{first}/net/unix")).unwrap_or_default()));
    let mut found = shared.engine.top(&run.container).unwrap_or_default();
    found.retain(|it| it.state != 'Z');
    found.sort_by_key(|it| (it.started_ms, it.pid));
    let cpu_ms = found.iter().map(|it| it.cpu_ms).sum();
    let mut processes = Vec::new();
    for process in found {
        // The network may be that of the host or of another container, and the name server listens in it, too.
        let own = sockets_of(process.pid);
        let ports = open.iter().filter(|it| own.contains(&it.inode)).map(|it| it.address.port()).collect();
        let stands_in = !own.is_disjoint(&stand_ins);
        let listens_locally = stands_in || local.iter().any(|it| own.contains(&it.inode));
        processes.push(Process {
            pid: process.pid,
            parent: process.parent,
            started_ms: process.started_ms,
            is_active: matches!(process.state, 'R' | 'D'),
            command: process.command,
            ports,
            listens_locally,
            stands_in,
        });
    }
    let ports = processes.iter().flat_map(|it| it.ports.iter().copied()).collect();
    Look { stage: stage::judge(&processes, first, declared), ports, cpu_ms }
}

/// The inodes of the sockets that a process has open.
fn sockets_of(pid: i32) -> BTreeSet<u64> {
    let inode = |entry: std::fs::DirEntry| {
        let target = std::fs::read_link(entry.path()).ok()?;
        target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
    };
    std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten().filter_map(inode).collect()
}

/// The inodes of the listening sockets in `/proc/net/unix`: `Num RefCount Protocol Flags Type St Inode Path`.
fn unix_listeners(table: &str) -> impl Iterator<Item = u64> {
    table.lines().filter_map(|line| {
        let mut fields = line.split_ascii_whitespace();
        if fields.nth(3)? != LISTENING_FLAGS {
            return None;
        }
        fields.nth(2)?.parse().ok()
    })
}
