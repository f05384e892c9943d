//! Asks the user's systemd for a delegated control group. Without one, containers run without limits.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use orch_engine::cgroup::Layout;
use orch_launch::folders;

/// systemd moves the process a moment after its answer.
const MOVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Moves this process into the scope of its instance, unless it has a group already. Best effort.
pub(super) fn enter(instance: &str) {
    let has_group = || Layout::detect().is_ok_and(|layout| !layout.is_empty());
    let bus = folders::session_dir().map(|folder| folder.join("bus")).filter(|bus| bus.exists() && !has_group());
    let Some(bus) = bus else { return };
    let (unit, pid) = (format!("orch-{instance}.scope"), std::process::id().to_string());
    let properties = format!("fail 3 PIDs au 1 {pid} Delegate b true CollectMode s inactive-or-failed 0");
    let start: Vec<&str> =
        ["StartTransientUnit", "ssa(sv)a(sa(sv))", &unit].into_iter().chain(properties.split(' ')).collect();
    // Containers of a former agent keep the scope. Once it has controllers, processes must be in its leaf.
    let attach = |group: &str| call(&bus, &["AttachProcessesToUnit", "ssau", &unit, group, "1", &pid]);
    if call(&bus, &start) || attach("/engine") || attach("") {
        let began = Instant::now();
        while !has_group() && began.elapsed() < MOVE_TIMEOUT {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

fn call(bus: &Path, arguments: &[&str]) -> bool {
    let mut command = Command::new("busctl");
    command.env("DBUS_SESSION_BUS_ADDRESS", format!("unix:path={}", bus.display()));
    command.args([
        "--user",
        "--timeout=5",
        "call",
        "org.freedesktop.systemd1",
        "/org/freedesktop/systemd1",
        "org.freedesktop.systemd1.Manager",
    ]);
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}
