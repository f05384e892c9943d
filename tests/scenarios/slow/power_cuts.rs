//! Power cuts that lose all that was not synced, on real file systems. What a command has confirmed is there afterwards, and what it
//! has not confirmed is whole or missing.
//!
//! `ORCH_TESTS_POWER_CUTS` sets the number of cuts on each file system.

use std::time::Duration;

use orch_tests::disk::{Disk, FileSystem};
use orch_tests::host::Host;
use orch_tests::random::SeededRandom;
use orch_tests::registry::Registry;
use orch_tests::wait::{WAIT_TIMEOUT, eventually, print_note};
use orch_tests::{image, released};

const DEFAULT_CUTS: u64 = 20;
/// About the time of the slowest command.
const LONGEST_DELAY: Duration = Duration::from_millis(400);
/// A volume has this many files besides its marker, so that a copy takes a while.
const FILES: u32 = 40;

fn stack(version: u64) -> String {
    format!(
        "name: shop
services:
  db:
    {{image: busybox, init: true, command: sleep infinity, restart: always, volumes: ['data:/data'], environment: {{V: '{version}'}}}}
volumes: {{data: {{}}}}"
    )
}

struct Machine<'h> {
    host: &'h Host,
    random: SeededRandom,
    /// How many commands had ended before their cut.
    confirmed: u64,
}

impl Machine<'_> {
    /// Cuts the power during a command or just after it, and boots. Returns whether the command had succeeded.
    fn cut_during(&mut self, arguments: &[&str]) -> bool {
        let mut command = self.host.start(arguments);
        if self.random.below(2) == 0 {
            command.exits_within(WAIT_TIMEOUT).ok();
            Disk::of(self.host).cut_power();
            Disk::of(self.host).reboot();
            self.confirmed += 1;
            return true;
        }

        self.random.delay(LONGEST_DELAY);
        let has_ended = command.ended();
        Disk::of(self.host).cut_power();
        if has_ended {
            command.exits_within(WAIT_TIMEOUT).ok();
        } else {
            // It would start an agent.
            drop(command);
        }

        Disk::of(self.host).reboot();
        self.confirmed += u64::from(has_ended);
        has_ended
    }

    /// Waits until `db` runs by itself, and returns the output of a script in it.
    fn inside(&self, script: &str) -> String {
        eventually(WAIT_TIMEOUT, "db runs after the boot", || {
            let output = self.host.orch(&["exec", "-T", "db", "sh", "-c", &format!("{script}; echo end")]);
            output.stdout.strip_suffix("end\n").map(|text| text.trim().to_owned()).ok_or_else(|| output.transcript())
        })
    }

    /// Writes a marker into all files of the volume, and syncs them as a database does.
    fn write(&self, marker: &str) {
        self.inside(&format!("for n in $(seq {FILES}); do yes {marker} | head -n 5000 >/data/$n; done; sync -f /data"));
    }

    /// The marker of the volume, if all its files are whole and have the same one.
    fn read(&self) -> String {
        let counted = self.inside("cat /data/* | uniq -c");
        let marker = counted.strip_prefix(&format!("{} ", FILES * 5000)).filter(|marker| !marker.contains('\n'));
        marker.unwrap_or_else(|| panic!("the data is torn: {counted:.300}")).to_owned()
    }

    fn up(&mut self, round: u64) {
        self.write("kept");
        let before = self.inside("echo $V");
        self.host.stack(&stack(round));

        let is_confirmed = self.cut_during(&["up", "-d", "--wait"]);

        let after = self.inside("echo $V");
        assert!(after == round.to_string() || !is_confirmed && after == before, "version {after} runs");
        self.host.up();
        assert_eq!(self.read(), "kept");
    }

    fn snapshot(&mut self, round: u64) {
        let name = format!("s{round}");
        self.write(&name);

        let is_confirmed = self.cut_during(&["snapshot", "create", &name]);

        assert_eq!(self.read(), name);
        let is_listed = self.host.orch(&["snapshot", "ls", "-q"]).ok().lines().contains(&name.as_str());
        assert!(is_listed || !is_confirmed, "the snapshot is lost");
        if is_listed {
            self.write("later");
            self.host.orch(&["snapshot", "restore", &name]).ok();
            assert_eq!(self.read(), name);
            self.host.orch(&["snapshot", "rm", &name]).ok();
        }
    }

    fn restore(&mut self, round: u64) {
        let name = format!("r{round}");
        self.write(&name);
        self.host.orch(&["snapshot", "create", &name]).ok();
        self.write("later");

        let is_confirmed = self.cut_during(&["snapshot", "restore", &name]);

        let found = self.read();
        assert!(found == name || !is_confirmed && found == "later", "the data is {found}");
        eventually(WAIT_TIMEOUT, "the restore has ended", || {
            let removal = self.host.orch(&["snapshot", "rm", &name]);
            if removal.code == 0 { Ok(()) } else { Err(removal.transcript()) }
        });
    }

    fn delete(&mut self, round: u64) {
        let marker = format!("d{round}");
        self.write(&marker);

        let is_confirmed = self.cut_during(&["down", "-v", "-t", "0"]);

        let volumes = self.host.orch(&["volume", "ls", "-q"]).ok();
        assert!(!is_confirmed || volumes.text().is_empty(), "{} is back", volumes.text());
        self.host.orch(&["down", "-v", "-t", "0"]).ok();
        self.host.orch(&["undo"]).ok();
        assert_eq!(self.read(), marker);
    }

    fn pull(&mut self, registry: &Registry<'_>, round: u64) {
        let (name, content) = (format!("pulled:{round}"), format!("{round}\n").repeat(200_000));
        let root = self.host.folder().join("root.tar");
        image::root_archive(&root, &[("content", &content)]);
        let reference = format!("{}/{name}", registry.address());
        self.host.orch(&["image", "import", "root.tar", &reference]).ok();
        self.host.orch(&["image", "push", &reference]).ok();
        self.host.orch(&["image", "rm", &reference]).ok();

        let is_confirmed = self.cut_during(&["image", "pull", &reference]);

        let pull = if is_confirmed { "--pull=never" } else { "--pull=missing" };
        let read =
            self.host.orch(&["container", "run", "--rm", pull, &reference, "/bin/busybox", "cat", "/content"]).ok();
        assert!(read.stdout == content, "the image has {} other bytes", read.stdout.len());
        self.host.orch(&["image", "rm", &reference]).ok();
    }
}

fn cuts() -> u64 {
    std::env::var("ORCH_TESTS_POWER_CUTS").map_or(DEFAULT_CUTS, |cuts| cuts.parse().expect("it is a number"))
}

fn loses_nothing_on(file_system: FileSystem) {
    let host = Host::with_busybox();
    Disk::attach(&host, file_system, 1024);
    let registry = Registry::open(&host);
    host.registries("");
    host.stack(&stack(0));
    host.up();

    let mut machine = Machine { host: &host, random: SeededRandom::new("power cuts"), confirmed: 0 };
    for round in 1..=cuts() {
        println!("round {round}");
        match round % 5 {
            0 => machine.up(round),
            1 => machine.snapshot(round),
            2 => machine.restore(round),
            3 => machine.delete(round),
            _ => machine.pull(&registry, round),
        }
    }
    print_note(&format!("{} cuts, {} of them after the command's end", cuts(), machine.confirmed));
}

#[test]
fn ext4_keeps_what_commands_have_confirmed() {
    loses_nothing_on(FileSystem::Ext4);
}

#[test]
fn xfs_keeps_what_commands_have_confirmed() {
    loses_nothing_on(FileSystem::Xfs);
}

#[test]
fn cut_loses_a_file_that_was_not_synced() {
    for file_system in [FileSystem::Ext4, FileSystem::Xfs] {
        let host = Host::with_busybox();
        Disk::attach(&host, file_system, 1024);
        host.stack(&stack(0));
        host.up();
        let machine = Machine { host: &host, random: SeededRandom::new("power cuts"), confirmed: 0 };
        machine.inside("echo kept >/data/synced; sync /data/synced /data; echo lost >/data/unsynced");

        Disk::of(&host).cut_power();
        Disk::of(&host).reboot();

        assert_eq!(machine.inside("cat /data/*"), "kept", "{file_system:?}");
    }
}

#[test]
fn upgrade_that_loses_its_power_is_repeated() {
    let former = released::binary(released::LATEST);
    for _ in 0..cuts().div_ceil(10) {
        let host = Host::new();
        host.set_program(former.as_deref());
        host.start_agent();
        Disk::attach(&host, FileSystem::Ext4, 1024);
        host.load("busybox");
        host.stack(&stack(0));
        host.up();
        let mut machine = Machine { host: &host, random: SeededRandom::new("power cuts"), confirmed: 0 };
        machine.write("former");

        host.stop_agent();
        host.set_program(None);
        host.start_agent_without_waiting(&[]);
        machine.random.delay(LONGEST_DELAY);
        Disk::of(&host).cut_power();
        Disk::of(&host).reboot();

        assert_eq!(machine.read(), "former");
        machine.up(1);
    }
}
