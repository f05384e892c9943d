//! Converts limits to the files of v1 and v2. Writes nothing; looks up block devices by path.

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use super::Setting;
use super::layout::{CgroupError, Layout};
use crate::config::{BlkioLimit, Resources};

/// The default CFS period in µs, also the kernel's.
const DEFAULT_CPU_PERIOD_US: u64 = 100_000;

/// Docker's minimum: with less, not even a shell starts.
const MIN_MEMORY_BYTES: u64 = 6 << 20;

/// The files to write for these limits, in order. A limit without its controller is left out: clients warn of it.
///
/// # Errors
/// [`CgroupError::Limit`] for a limit that makes no sense,
/// [`CgroupError::Read`] for a block device that is none.
pub fn settings(resources: &Resources, layout: &Layout) -> Result<Vec<Setting>, CgroupError> {
    let mut lowering = Lowering { layout, settings: Vec::new() };
    let steps =
        [Lowering::memory, Lowering::cpu, Lowering::cpuset, Lowering::memory_nodes, Lowering::pids, Lowering::io];
    for step in steps {
        match step(&mut lowering, resources) {
            Ok(()) | Err(CgroupError::NoController { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(lowering.settings)
}

struct Lowering<'a> {
    layout: &'a Layout,
    settings: Vec<Setting>,
}

/// The hierarchy that has a controller.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Version {
    One,
    Two,
}

impl Lowering<'_> {
    fn version(&self, what: &str, v1: &'static str, v2: &'static str) -> Result<Version, CgroupError> {
        if self.layout.v1_of(v1).is_some() {
            Ok(Version::One)
        } else if self.layout.v2_has(v2) {
            Ok(Version::Two)
        } else {
            Err(CgroupError::NoController { what: what.to_owned(), controller: v2 })
        }
    }

    fn push(&mut self, controller: &str, file: &str, value: impl ToString, optional: bool) {
        let (controller, file) = (controller.to_owned(), file.to_owned());
        self.settings.push(Setting { controller, file, value: value.to_string(), optional });
    }

    fn memory(&mut self, resources: &Resources) -> Result<(), CgroupError> {
        let limit = resources.memory.filter(|limit| *limit > 0);
        if let Some(limit) = limit {
            if limit < MIN_MEMORY_BYTES {
                return refuse("memory", format!("{limit} bytes are below the minimum of 6 MiB"));
            }
            // Twice the memory by default: as much swap as memory.
            let total = match resources.memory_swap.filter(|swap| *swap != 0) {
                None => i64::try_from(limit.saturating_mul(2)).unwrap_or(-1),
                Some(-1) => -1,
                Some(total) if u64::try_from(total).is_ok_and(|total| total >= limit) => total,
                Some(total) => {
                    return refuse(
                        "memory_swap",
                        format!("{total} is below the memory limit {limit}; it is the sum of memory and swap"),
                    );
                }
            };
            match self.version("a memory limit", "memory", "memory")? {
                Version::One => {
                    self.push("memory", "memory.limit_in_bytes", limit, false);
                    // Missing when the kernel does not account swap.
                    self.push("memory", "memory.memsw.limit_in_bytes", total, true);
                }
                Version::Two => {
                    let swap =
                        u64::try_from(total).map_or_else(|_| "max".to_owned(), |total| (total - limit).to_string());
                    self.push("", "memory.swap.max", swap, true);
                    self.push("", "memory.max", limit, false);
                }
            }
        }
        if let Some(reservation) = resources.memory_reservation.filter(|reservation| *reservation > 0) {
            if limit.is_some_and(|limit| reservation > limit) {
                return refuse("memory_reservation", format!("{reservation} is above the memory limit"));
            }
            match self.version("a memory reservation", "memory", "memory")? {
                Version::One => self.push("memory", "memory.soft_limit_in_bytes", reservation, false),
                Version::Two => self.push("", "memory.low", reservation, false),
            }
        }
        // v2 has neither; loading the stack file warns about it.
        if self.layout.v1_of("memory").is_some() {
            if let Some(swappiness) = resources.memory_swappiness {
                if swappiness > 100 {
                    return refuse("memory_swappiness", format!("{swappiness} is not within 0..100"));
                }
                self.push("memory", "memory.swappiness", swappiness, true);
            }
            if resources.oom_kill_disable {
                self.push("memory", "memory.oom_control", 1, false);
            }
        }
        Ok(())
    }

    fn cpu(&mut self, resources: &Resources) -> Result<(), CgroupError> {
        if let Some(shares) = resources.cpu_shares.filter(|shares| *shares > 0) {
            match self.version("a CPU weight", "cpu", "cpu")? {
                Version::One => self.push("cpu", "cpu.shares", shares.clamp(2, 262_144), false),
                Version::Two => self.push("", "cpu.weight", weight(shares), false),
            }
        }
        let (period, quota) = match resources.nano_cpus.filter(|cpus| *cpus > 0) {
            Some(_) if resources.cpu_quota.is_some() || resources.cpu_period.is_some() => {
                return refuse("cpus", "it cannot be combined with a CPU period or quota".to_owned());
            }
            // A billionth of a CPU is a ten-thousandth of a µs of the period; the kernel accepts no quota below 1000 µs.
            Some(cpus) => {
                (Some(DEFAULT_CPU_PERIOD_US), Some(i64::try_from(cpus / 10_000).unwrap_or(i64::MAX).max(1000)))
            }
            None => {
                (resources.cpu_period.filter(|period| *period > 0), resources.cpu_quota.filter(|quota| *quota != 0))
            }
        };
        if period.is_none() && quota.is_none() {
            return Ok(());
        }
        if let Some(period) = period.filter(|period| !(1000..=1_000_000).contains(period)) {
            return refuse("cpu_period", format!("{period} µs is not within 1000..1000000"));
        }
        if let Some(quota) = quota.filter(|quota| *quota != -1 && *quota < 1000) {
            return refuse("cpu_quota", format!("{quota} µs is below 1000"));
        }
        match self.version("a CPU limit", "cpu", "cpu")? {
            Version::One => {
                if let Some(period) = period {
                    self.push("cpu", "cpu.cfs_period_us", period, false);
                }
                if let Some(quota) = quota {
                    self.push("cpu", "cpu.cfs_quota_us", quota, false);
                }
            }
            Version::Two => {
                let quota =
                    quota.filter(|quota| *quota > 0).map_or_else(|| "max".to_owned(), |quota| quota.to_string());
                self.push("", "cpu.max", format!("{quota} {}", period.unwrap_or(DEFAULT_CPU_PERIOD_US)), false);
            }
        }
        Ok(())
    }

    fn cpuset(&mut self, resources: &Resources) -> Result<(), CgroupError> {
        let Some(set) = resources.cpuset.as_deref().filter(|set| !set.is_empty()) else { return Ok(()) };
        let range = |word: &str| {
            word.split('-').all(|number| !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit()))
        };
        if !set.split(',').all(range) {
            return refuse("cpuset", format!("{set:?} is not a list such as `0-3,5`"));
        }
        // For a missing CPU the kernel returns a bare error number, and under cgroup v2 no error at all.
        let online = std::fs::read_to_string("/sys/devices/system/cpu/online").unwrap_or_default();
        if let (Some(last), Some(wanted)) = (last_processor(&online), last_processor(set))
            && wanted > last
        {
            return refuse("cpuset", format!("CPU {wanted} does not exist; this host has {}", online.trim()));
        }
        match self.version("a CPU set", "cpuset", "cpuset")? {
            Version::One => self.push("cpuset", "cpuset.cpus", set, false),
            Version::Two => self.push("", "cpuset.cpus", set, false),
        }
        Ok(())
    }

    fn memory_nodes(&mut self, resources: &Resources) -> Result<(), CgroupError> {
        let Some(nodes) = resources.cpuset_mems.as_deref().filter(|nodes| !nodes.is_empty()) else { return Ok(()) };
        match self.version("a set of memory nodes", "cpuset", "cpuset")? {
            Version::One => self.push("cpuset", "cpuset.mems", nodes, false),
            Version::Two => self.push("", "cpuset.mems", nodes, false),
        }
        Ok(())
    }

    fn pids(&mut self, resources: &Resources) -> Result<(), CgroupError> {
        let Some(limit) = resources.pids else { return Ok(()) };
        // As with Docker: zero and negative mean unlimited. That is written too, since an update may lift a limit.
        let limit = if limit > 0 { limit.to_string() } else { "max".to_owned() };
        match self.version("a process limit", "pids", "pids")? {
            Version::One => self.push("pids", "pids.max", limit, false),
            Version::Two => self.push("", "pids.max", limit, false),
        }
        Ok(())
    }

    fn io(&mut self, resources: &Resources) -> Result<(), CgroupError> {
        if let Some(value) = resources.blkio_weight.filter(|weight| *weight > 0) {
            if !(10..=1000).contains(&value) {
                return refuse("blkio_weight", format!("{value} is not within 10..1000"));
            }
            // Whether either file exists depends on the I/O scheduler, so a weight is best effort.
            match self.version("an I/O weight", "blkio", "io")? {
                Version::One => {
                    self.push("blkio", "blkio.bfq.weight", value, true);
                    self.push("blkio", "blkio.weight", value, true);
                }
                Version::Two => {
                    self.push("", "io.bfq.weight", value, true);
                    self.push("", "io.weight", 1 + (u32::from(value) - 10) * 9999 / 990, true);
                }
            }
        }
        for limit in &resources.blkio {
            let device = block_device(limit)?;
            let version = self.version("an I/O limit", "blkio", "io")?;
            let (v1, v2) = match limit.kind.as_str() {
                "read_bps" => ("blkio.throttle.read_bps_device", "rbps"),
                "write_bps" => ("blkio.throttle.write_bps_device", "wbps"),
                "read_iops" => ("blkio.throttle.read_iops_device", "riops"),
                "write_iops" => ("blkio.throttle.write_iops_device", "wiops"),
                "weight" => {
                    let value = format!("{device} {}", limit.value);
                    match version {
                        Version::One => self.push("blkio", "blkio.weight_device", value, true),
                        Version::Two => self.push("", "io.bfq.weight", value, true),
                    }
                    continue;
                }
                other => return refuse("blkio", format!("{other:?} is not a block device limit")),
            };
            match version {
                Version::One => self.push("blkio", v1, format!("{device} {}", limit.value), false),
                Version::Two => self.push("", "io.max", format!("{device} {v2}={}", limit.value), false),
            }
        }
        Ok(())
    }
}

/// The highest number of a list such as `0-3,5`.
fn last_processor(list: &str) -> Option<u32> {
    list.trim().split([',', '-']).filter_map(|number| number.parse().ok()).max()
}

fn refuse<T>(limit: &'static str, problem: String) -> Result<T, CgroupError> {
    Err(CgroupError::Limit { limit, problem })
}

/// `major:minor` of a block device.
fn block_device(limit: &BlkioLimit) -> Result<String, CgroupError> {
    let path = Path::new(&limit.path);
    let failed = |source| CgroupError::Read { path: PathBuf::from(path), source };
    let metadata = std::fs::metadata(path).map_err(failed)?;
    if !metadata.file_type().is_block_device() {
        return refuse("blkio", format!("{} is not a block device", path.display()));
    }
    Ok(format!("{}:{}", libc::major(metadata.rdev()), libc::minor(metadata.rdev())))
}

/// v1's shares (2..262144, default 1024) as v2's weight (1..10000, default 100): a curve through the three fixed points, as in runc 1.3.2
/// and crun 1.23; a straight line would map 1024 to 39 only.
fn weight(shares: u64) -> u64 {
    match shares {
        0..=2 => 1,
        262_144.. => 10_000,
        shares => {
            let log = (shares as f64).log2();
            let exponent = (log * log + 125.0 * log) / 612.0 - 7.0 / 34.0;
            10f64.powf(exponent).ceil() as u64
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::cgroup::Hierarchy;

    fn v2() -> Layout {
        let controllers = ["cpu", "cpuset", "io", "memory", "pids"].map(str::to_owned).into();
        Layout {
            v2: Some(Hierarchy { mount: "/sys/fs/cgroup".into(), base: String::new(), controllers }),
            v1: Vec::new().into(),
        }
    }

    fn v1() -> Layout {
        let hierarchy = |name: &str| Hierarchy {
            mount: Path::new("/sys/fs/cgroup").join(name),
            base: String::new(),
            controllers: name.split(',').map(str::to_owned).collect(),
        };
        Layout {
            v2: Some(Hierarchy {
                mount: "/sys/fs/cgroup/unified".into(),
                base: String::new(),
                controllers: BTreeSet::new(),
            }),
            v1: ["cpu,cpuacct", "cpuset", "memory", "pids", "blkio"].map(hierarchy).to_vec().into(),
        }
    }

    /// One line per setting.
    fn lines(resources: &Resources, layout: &Layout) -> Vec<String> {
        let line = |setting: Setting| {
            format!("{}={}{}", setting.file, setting.value, if setting.optional { " ?" } else { "" })
        };
        settings(resources, layout).unwrap().into_iter().map(line).collect()
    }

    #[test]
    fn cpu_shares_convert_to_the_published_weights() {
        let vectors = [
            (2, 1),
            (102, 17),
            (256, 35),
            (512, 59),
            (1024, 100),
            (2048, 174),
            (4096, 303),
            (8192, 532),
            (262_144, 10_000),
        ];
        for (shares, expected) in vectors {
            assert_eq!(weight(shares), expected, "{shares}");
        }
    }

    #[test]
    fn every_limit_maps_to_a_file_on_v1_and_v2() {
        let resources = Resources {
            nano_cpus: Some(1_500_000_000),
            cpu_shares: Some(512),
            cpuset: Some("0-1".to_owned()),
            memory: Some(64 << 20),
            memory_swap: Some(96 << 20),
            memory_reservation: Some(32 << 20),
            pids: Some(50),
            blkio_weight: Some(10),
            ..Resources::default()
        };
        assert_eq!(
            lines(&resources, &v2()),
            [
                "memory.swap.max=33554432 ?",
                "memory.max=67108864",
                "memory.low=33554432",
                "cpu.weight=59",
                "cpu.max=150000 100000",
                "cpuset.cpus=0-1",
                "pids.max=50",
                "io.bfq.weight=10 ?",
                "io.weight=1 ?",
            ]
        );
        assert_eq!(
            lines(&resources, &v1()),
            [
                "memory.limit_in_bytes=67108864",
                "memory.memsw.limit_in_bytes=100663296 ?",
                "memory.soft_limit_in_bytes=33554432",
                "cpu.shares=512",
                "cpu.cfs_period_us=100000",
                "cpu.cfs_quota_us=150000",
                "cpuset.cpus=0-1",
                "pids.max=50",
                "blkio.bfq.weight=10 ?",
                "blkio.weight=10 ?",
            ]
        );
    }

    #[test]
    fn swap_limit_is_the_sum_minus_the_memory_limit() {
        let with = |swap| Resources { memory: Some(64 << 20), memory_swap: swap, ..Resources::default() };
        assert_eq!(lines(&with(None), &v2())[0], "memory.swap.max=67108864 ?");
        assert_eq!(lines(&with(Some(64 << 20)), &v2())[0], "memory.swap.max=0 ?");
        assert_eq!(lines(&with(Some(-1)), &v2())[0], "memory.swap.max=max ?");
        assert!(settings(&with(Some(32 << 20)), &v2()).is_err());
    }

    #[test]
    fn limit_without_its_controller_is_left_out() {
        let bare = Layout { v2: v1().v2, v1: Vec::new().into() };
        assert!(lines(&Resources { memory: Some(64 << 20), ..Resources::default() }, &bare).is_empty());
    }
}
