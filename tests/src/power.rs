//! A power failure and reboot of a machine: only its disk survives.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::host::{Host, RUN};
use crate::machine::Place;
use crate::traces;
use crate::wait::{WAIT_TIMEOUT, until};

/// Removes what a reboot removes: mounts, files in memory, links and packet filters; and changes the boot id.
const BOOT: &str = r#"
for place in $(awk '{print $5}' /proc/self/mountinfo | grep -e "^@RUN/" -e "^@DATA/" | sort -r); do umount -l "$place" 2>/dev/null || true; done
rm -rf @RUN
for link in $(ip -o link | sed -n 's/^[0-9]*: \([^:@]*\).*/\1/p'); do
    case $link in lo | lan0 | eth0) ;; *) ip link delete "$link" 2>/dev/null || true ;; esac
done
nft list tables | while read -r table; do nft delete "$table" 2>/dev/null || true; done
umount /proc/sys/kernel/random/boot_id 2>/dev/null || true
cat /proc/sys/kernel/random/uuid >/run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
"#;

impl Host {
    /// Kills everything of orch at once and discards all state that is not on disk. Start the agent to continue.
    ///
    /// # Panics
    /// When a process does not exit.
    #[track_caller]
    pub fn lose_power(&self) {
        let ours = self.agents().into_iter().chain(self.shims()).chain(self.tunnel()).map(|process| process.pid);
        // All pids are collected first, so that the processes die at the same moment.
        let mut all: Vec<i32> = ours.filter_map(|pid| self.outer(pid)).collect();
        for group in traces::groups(self.instance()) {
            let members = std::fs::read_to_string(format!("{group}/cgroup.procs")).unwrap_or_default();
            all.extend(members.lines().filter_map(|line| line.parse::<i32>().ok()));
        }
        for pid in all {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        // Only groups without processes can be removed.
        until(WAIT_TIMEOUT, "all control groups of orch are gone", || {
            let mut groups = traces::groups(self.instance());
            groups.sort_by_key(|group| std::cmp::Reverse(group.len()));
            groups.iter().for_each(|group| drop(std::fs::remove_dir(group)));
            traces::groups(self.instance()).is_empty()
        });
        let data = self.data().display().to_string();
        self.sh(Place::Host, &BOOT.replace("@RUN", RUN).replace("@DATA", &data));
    }
}
