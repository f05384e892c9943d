//! When the trash must make room.

use std::time::Duration;

/// The trash keeps nothing unless one part in this many of the disk is free.
const RESERVE_DIVISOR: u64 = 10;
/// Bytes per second that a fast disk takes. The free space must last from one check to the next.
const FASTEST_WRITER: u64 = 4 << 30;
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// The clock may be set, and empty files take inodes without bytes.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The space of a disk, counted as `df` does: without the blocks that only root may use.
#[derive(Debug, Clone, Copy)]
pub(super) struct Disk {
    pub(super) used_bytes: u64,
    pub(super) free_bytes: u64,
    /// 0 if the file system has no such limit.
    pub(super) inodes: u64,
    pub(super) free_inodes: u64,
}

impl Disk {
    /// Whether the trash must make room, if `wanted` further bytes are about to be written.
    pub(super) fn is_short(&self, wanted: u64) -> bool {
        let reserve = (self.used_bytes + self.free_bytes) / RESERVE_DIVISOR;
        self.free_bytes < reserve.saturating_add(wanted) || self.free_inodes < self.inodes / RESERVE_DIVISOR
    }

    /// The time until the next check.
    pub(super) fn check_interval(&self) -> Duration {
        Duration::from_millis(self.free_bytes / (FASTEST_WRITER / 1000)).clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(free_gib: u64) -> Disk {
        Disk { used_bytes: (100 - free_gib) << 30, free_bytes: free_gib << 30, inodes: 1000, free_inodes: 500 }
    }

    #[test]
    fn disk_is_short_below_a_tenth_of_its_bytes_or_inodes() {
        assert!(!disk(10).is_short(0) && disk(9).is_short(0));
        assert!(!disk(30).is_short(20 << 30) && disk(30).is_short(21 << 30));
        assert!(Disk { free_inodes: 99, ..disk(50) }.is_short(0));
        assert!(!Disk { inodes: 0, free_inodes: 0, ..disk(50) }.is_short(0), "no limit on inodes");
    }

    #[test]
    fn fuller_disk_is_checked_more_often() {
        assert_eq!([0, 8, 90].map(|free| disk(free).check_interval().as_millis()), [25, 2000, 10_000]);
    }
}
