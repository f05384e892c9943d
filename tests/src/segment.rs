//! A network segment: a switch in its own network namespace, with one cable per machine that can be cut.

use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::process::{Child, ChildStdin, Command, Stdio};

use anyhow::{Context, Result, bail, ensure};

use crate::machine::Machine;

/// The switch: a bridge in its own network namespace, which exits with the test.
const SWITCH: &str = r"
set -eu
ip link set lo up
ip link add switch type bridge
ip link set switch addrgenmode none up
echo ready
exec cat >/dev/null
";

/// A switch with machines on it.
#[derive(Debug)]
pub struct Segment {
    switch: Child,
    /// The switch exits when this is closed.
    _alive: ChildStdin,
}

/// The address of the machine at this port (RFC 5737, for documentation: no real network has it).
#[must_use]
pub fn address(port: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, port)
}

impl Segment {
    /// A switch without machines.
    ///
    /// # Errors
    /// When it cannot be created, usually for lack of root.
    pub fn new() -> Result<Self> {
        let mut switch = Command::new("unshare")
            .args(["--net", "--kill-child", "/bin/sh", "-c", SWITCH])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("start a switch")?;
        let (Some(alive), Some(stdout)) = (switch.stdin.take(), switch.stdout.take()) else { bail!("no pipes") };
        let mut ready = String::new();
        BufReader::new(stdout).read_line(&mut ready).context("read what the switch says")?;
        ensure!(ready == "ready\n", "the switch could not be set up");
        Ok(Self { switch, _alive: alive })
    }

    /// Connects a machine to this port, with the port's address and host name.
    ///
    /// # Errors
    /// When the link cannot be created.
    pub fn plug(&self, machine: &Machine, port: u8) -> Result<Ipv4Addr> {
        let (switch, machine_id) = (self.switch.id().to_string(), machine.id().to_string());
        let cable = format!("port{port}");
        let words = ["link", "add", "name", &cable, "netns", &switch, "type", "veth", "peer", "name", "eth0"];
        ip(&[&words[..], &["netns", &machine_id]].concat())?;
        self.ip(&["link", "set", &cable, "addrgenmode", "none", "master", "switch", "up"])?;
        let address = address(port);
        let inside = |arguments: &[&str]| machine.run(crate::machine::Place::Host, "ip", arguments).map(drop);
        inside(&["link", "set", "eth0", "addrgenmode", "none"])?;
        inside(&["address", "add", &format!("{address}/24"), "dev", "eth0"])?;
        inside(&["link", "set", "eth0", "up"])?;
        machine.run(crate::machine::Place::Host, "hostname", &[&format!("host{port}")])?;
        Ok(address)
    }

    /// Cuts a cable in both directions; the machine's link stays up, so nothing reports the loss.
    ///
    /// # Errors
    /// When the port has no cable.
    pub fn cut(&self, port: u8) -> Result<()> {
        self.ip(&["link", "set", &format!("port{port}"), "nomaster"])
    }

    /// Reconnects a cable.
    ///
    /// # Errors
    /// When the port has no cable.
    pub fn reconnect(&self, port: u8) -> Result<()> {
        self.ip(&["link", "set", &format!("port{port}"), "master", "switch"])
    }

    /// The file of the switch's network namespace.
    pub(crate) fn namespace(&self) -> String {
        format!("/proc/{}/ns/net", self.switch.id())
    }

    fn ip(&self, arguments: &[&str]) -> Result<()> {
        let network = format!("--net={}", self.namespace());
        run("nsenter", &[&[network.as_str(), "ip"], arguments].concat())
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        let _ = self.switch.kill();
        let _ = self.switch.wait();
    }
}

fn ip(arguments: &[&str]) -> Result<()> {
    run("ip", arguments)
}

fn run(program: &str, arguments: &[&str]) -> Result<()> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("run {program}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`{program} {}` failed: {}", arguments.join(" "), said.trim());
    Ok(())
}
