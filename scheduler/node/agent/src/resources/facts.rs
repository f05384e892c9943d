//! The facts about this host that the control plane needs for placement.

use std::sync::atomic::Ordering::Relaxed;

use orch_api::unenforced::CONTROLLERS;
use orch_assignment::{NodeFacts, device_labels};
use orch_engine::cdi::Registry;

use crate::Shared;
use crate::host::uname::hostname;
use crate::resources::network::cluster;

/// The names under which emulators register with binfmt_misc, each with its architecture.
const EMULATORS: [(&str, &str); 8] = [
    ("qemu-i386", "386"),
    ("qemu-x86_64", "amd64"),
    ("rosetta", "amd64"),
    ("qemu-arm", "arm"),
    ("qemu-aarch64", "arm64"),
    ("qemu-ppc64le", "ppc64le"),
    ("qemu-riscv64", "riscv64"),
    ("qemu-s390x", "s390x"),
];

/// A disk is low with less than a tenth free: the removal of unused images, which begins earlier, has not helped.
const LOW_DISK_SHARE: u64 = 10;
/// A tenth of a large disk is more than a day of writes needs.
const AMPLE_DISK_BYTES: u64 = 20 << 30;

/// The bytes of memory that the machine has; 0 if the kernel does not say.
pub(crate) fn memory() -> u64 {
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let line = text.lines().find(|line| line.starts_with("MemTotal:"));
    line.and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok()).unwrap_or(0) * 1024
}

/// The facts that a node reports about itself.
pub(crate) fn facts(shared: &Shared) -> NodeFacts {
    let Shared { config, netd, engine, .. } = shared;
    let mut labels = device_labels(&Registry::read(&config.cdi_folders).names());

    let missing = CONTROLLERS.into_iter().map(|(name, _)| name).filter(|name| !engine.layout().has(name));
    let missing = missing.chain((!engine.layout().freezes()).then_some("freezer")).collect();
    for (label, list) in [(NodeFacts::EMULATED, emulated()), (NodeFacts::MISSING_CONTROLLERS, missing)] {
        if !list.is_empty() {
            labels.insert(label.to_owned(), list.join(","));
        }
    }

    if !config.address_pools.is_empty() {
        let pools: Vec<String> = config.address_pools.iter().map(ToString::to_string).collect();
        labels.insert(NodeFacts::ADDRESS_POOLS.to_owned(), pools.join(","));
    }
    if config.data_dir != std::path::Path::new("/var/lib/orch") {
        labels.insert(NodeFacts::DATA_DIR.to_owned(), config.data_dir.display().to_string());
    }

    if let Some(rest) = low_disk(shared) {
        labels.insert(NodeFacts::DISK_LOW.to_owned(), config.data_dir.display().to_string());
        labels.insert(NodeFacts::DISK_REST.to_owned(), rest);
        if shared.images.has_no_unused.load(Relaxed) {
            labels.insert(NodeFacts::DISK_NEEDED.to_owned(), true.to_string());
        }
    }

    let broken = shared.network.broken_paths.lock().clone();
    if !broken.is_empty() {
        let paths: Vec<String> = broken.iter().map(ToString::to_string).collect();
        labels.insert(NodeFacts::BROKEN_PATHS.to_owned(), paths.join("; "));
        let peers: Option<Vec<String>> = broken.iter().map(|path| Some(path.peer?.to_string())).collect();
        labels.extend(peers.map(|peers| (NodeFacts::BROKEN_PATH_PEERS.to_owned(), peers.join(","))));
    }

    let abilities = [
        &orch_spec::model::LIVE_KEYS[..],
        &[orch_spec::egress::KEY, NodeFacts::ENCRYPTION, orch_spec::log_driver::ABILITY, orch_spec::trust::ABILITY],
        &[NodeFacts::CONFIRMED_STOPS, NodeFacts::ANONYMOUS_VOLUMES, NodeFacts::ROUTE_KEYS, NodeFacts::KEEP_ID],
        &[NodeFacts::REPLICA_LINKS, NodeFacts::CHANGING_MTU, NodeFacts::STACK_NAMES, NodeFacts::SAVED_REMOVALS],
        &[NodeFacts::CLIENT_LIMITS],
    ]
    .concat();
    labels.insert(NodeFacts::ABILITIES.to_owned(), abilities.join(","));

    NodeFacts {
        id: config.node.clone(),
        hostname: hostname(),
        routes: netd.host_routes().unwrap_or_default().iter().map(ToString::to_string).collect(),
        cpus: std::thread::available_parallelism().map_or(1, |n| u32::try_from(n.get()).unwrap_or(1)),
        memory: memory(),
        platform: platform(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        address: config.address,
        labels,
        mtu: mtu(shared).unwrap_or(0),
        ..NodeFacts::default()
    }
}

/// The MTU of the interface towards the other nodes.
pub(crate) fn mtu(Shared { config, netd, .. }: &Shared) -> Option<u32> {
    // The agent of the first manager has started without an address.
    let address = config.address.or_else(|| Some(netd.cluster().underlay?.address))?;
    let own = if config.translated.load(Relaxed) { cluster::source_towards(address) } else { Some(address) };
    netd.underlay_mtu(own?).ok()
}

/// What is left of the disk of the data directory, if it is nearly out of bytes or of files. In whole percent, so it seldom changes.
pub(crate) fn low_disk(shared: &Shared) -> Option<String> {
    let disk = shared.engine.images().disk_space().ok()?;
    let (free, all, of) = if disk.free_bytes < (disk.bytes / LOW_DISK_SHARE).min(AMPLE_DISK_BYTES) {
        (disk.free_bytes, disk.bytes, crate::host::units::format_bytes(disk.bytes))
    } else if disk.free_files < disk.files / LOW_DISK_SHARE / 2 {
        (disk.free_files, disk.files, format!("{} inodes", disk.files))
    } else {
        return None;
    };

    Some(match free * 100 / all {
        0 if free == 0 => format!("nothing of {of} is free"),
        0 => format!("less than 1 % of {of} is free"),
        percent => format!("{percent} % of {of} is free"),
    })
}

/// `linux/amd64` and the like.
fn platform() -> String {
    let host = orch_engine::image::Platform::host();
    format!("{}/{}", host.os, host.architecture)
}

/// The architectures whose programs an emulator runs in containers. That needs the flag `F`: no image has the emulator's file.
fn emulated() -> Vec<&'static str> {
    let mut found: Vec<_> = EMULATORS
        .into_iter()
        .filter(|(name, _)| works_in_containers(name))
        .map(|(_, architecture)| architecture)
        .collect();
    found.dedup();
    found
}

fn works_in_containers(emulator: &str) -> bool {
    let entry = std::fs::read_to_string(format!("/proc/sys/fs/binfmt_misc/{emulator}")).unwrap_or_default();
    let has_flag = entry.lines().any(|line| line.strip_prefix("flags:").is_some_and(|flags| flags.contains('F')));
    entry.starts_with("enabled") && has_flag
}
