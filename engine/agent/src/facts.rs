//! The facts about this host that the control plane needs for placement.

use std::sync::atomic::Ordering::Relaxed;

use orch_engine::cdi::Registry;
use orch_netd::Netd;
use orch_spec::assignment::{NodeFacts, device_labels};

use crate::AgentConfig;
use crate::network::cluster;

/// The facts that a node reports about itself.
pub fn facts(config: &AgentConfig, netd: &Netd) -> NodeFacts {
    let memory = std::fs::read_to_string("/proc/meminfo").ok().and_then(|text| {
        let line = text.lines().find(|l| l.starts_with("MemTotal:"))?;
        line.split_whitespace().nth(1)?.parse::<u64>().ok()
    });
    let own = config.address.and_then(|address| match config.translated.load(Relaxed) {
        true => cluster::source_towards(address),
        false => Some(address),
    });
    NodeFacts {
        id: config.node.clone(),
        hostname: hostname(),
        routes: netd.host_routes().unwrap_or_default().iter().map(ToString::to_string).collect(),
        cpus: std::thread::available_parallelism().map_or(1, |n| u32::try_from(n.get()).unwrap_or(1)),
        memory: memory.unwrap_or(0) * 1024,
        platform: platform(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        address: config.address,
        labels: device_labels(&Registry::read(&config.cdi_folders).names()),
        mtu: own.and_then(|address| netd.underlay_mtu(address).ok()).unwrap_or(0),
        ..NodeFacts::default()
    }
}

/// This host's name.
pub(crate) fn hostname() -> String {
    nix::sys::utsname::uname().map(|host| host.nodename().to_string_lossy().into_owned()).unwrap_or_default()
}

/// `linux/amd64` and the like.
fn platform() -> String {
    let host = orch_engine::image::Platform::host();
    format!("{}/{}", host.os, host.architecture)
}
