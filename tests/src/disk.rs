//! A real file system for the data directory of a host, and its faults.

use crate::host::Host;
use crate::machine::Place;

/// The file system of a [`Disk`].
#[derive(Debug, Clone, Copy)]
pub enum FileSystem {
    /// It turns read-only after an error.
    Ext4,
    /// It needs 300 MiB at least.
    Xfs,
}

/// A loop device that holds the data directory.
pub struct Disk<'h> {
    host: &'h Host,
}

impl<'h> Disk<'h> {
    /// Moves the data directory of a host to a new file system, and restarts the agent.
    pub fn attach(host: &'h Host, file_system: FileSystem, mebibytes: u32) {
        let format = match file_system {
            FileSystem::Ext4 => "mkfs.ext4 -q -m 0 -b 4096 -i 32768 -e remount-ro",
            FileSystem::Xfs => "mkfs.xfs -q",
        };

        let disk = Self::of(host);
        host.stop_agent();
        disk.sh(&format!("truncate -s {mebibytes}M $DATA.disk && {format} $DATA.disk"));
        disk.sh(
            "cp -a $DATA /run/kept && mount -o loop $DATA.disk $DATA && cp -a /run/kept/. $DATA && rm -r /run/kept",
        );
        disk.sh("sync -f $DATA");
        host.start_agent();
    }

    /// The disk that [`Self::attach`] has given a host.
    #[must_use]
    pub fn of(host: &'h Host) -> Self {
        Self { host }
    }

    fn sh(&self, script: &str) {
        self.host.sh(Place::Host, &format!("DATA={}; {script}", self.host.data().display()));
    }

    /// Gives an ext4 an error.
    pub fn fail(&self) {
        self.sh("echo test >/sys/fs/ext4/$(basename $(findmnt -no SOURCE $DATA))/trigger_fs_error");
    }

    /// Leaves no free block.
    pub fn fill(&self) {
        let script = "cat /dev/zero >0; sync -f .; cat /dev/zero >>0; for n in $(seq 60); do echo x >$n; done";
        self.sh(&format!("mkdir $DATA/filler && cd $DATA/filler && (set +e; {script}; true) 2>/dev/null"));
    }

    /// Fills it, and then creates ever smaller configs until the control log takes none.
    pub fn fill_with_log(&self) {
        self.fill();

        let mut number = 0;
        for bytes in [200_000, 20_000, 2_000, 1] {
            self.host.write("config", &"x".repeat(bytes));
            while self.host.orch(&["config", "create", &format!("c{number}"), "config"]).stderr.is_empty() {
                number += 1;
            }
        }
    }

    /// Leaves no free inode.
    pub fn use_up_inodes(&self) {
        let script = "seq $(stat -f -c %d .) | xargs touch";
        self.sh(&format!("mkdir $DATA/filler && cd $DATA/filler && (set +e; {script}; true) 2>/dev/null"));
    }

    /// Takes back [`Self::fill`] or [`Self::use_up_inodes`].
    pub fn free(&self) {
        self.sh("rm -r $DATA/filler");
    }

    /// From now on nothing reaches the device: neither the page cache nor the journal in memory.
    pub fn cut_power(&self) {
        self.sh("xfs_io -x -c shutdown $DATA");
    }

    /// Ends all processes, mounts what the device had at [`Self::cut_power`] or [`Self::fail`], and starts the agent.
    pub fn reboot(&self) {
        self.host.lose_power();
        self.sh("for try in $(seq 100); do umount $DATA 2>/dev/null && break; sleep 0.05; done; ! mountpoint -q $DATA");
        self.sh("mount -o loop $DATA.disk $DATA && ls $DATA >/dev/null");
        self.host.start_agent();
    }
}
