//! A year of a small server: each day has a release, runs of a job, a backup, and a stack of CI with a new name.
//!
//! The days follow each other at once, and the agent's clock jumps with each month. `ORCH_TESTS_DAYS` sets the days of a month, and with
//! them the size of the disk: 30 give 2 GB. `ORCH_TESTS_RUNS` sets the runs of a day.

use std::sync::atomic::Ordering;

use orch_tests::disk::{Disk, FileSystem};
use orch_tests::host::Host;
use orch_tests::machine::Place;
use orch_tests::wait::{WAIT_TIMEOUT, print_note, until};

const MONTH_SECONDS: i64 = 30 * 86_400;
/// The images of a year would need half as much again as the disk has.
const IMAGE_MEBIBYTES: u32 = 8;
const DISK_MEBIBYTES_PER_DAY: u32 = 64;
/// The state remembers a hundred removed stacks, and fewer of all else.
const DAYS_TO_FILL: u32 = 120;

fn setting(name: &str, default: u32) -> u32 {
    std::env::var(name).map_or(default, |text| text.parse().expect("it is a number"))
}

fn stack(day: u32) -> String {
    format!(
        "name: shop
x-snapshots: {{schedule: 5s, repo: repository, passphrase: password, keep: 7}}
services:
  web: {{build: site, image: 'site:{day}', init: true, command: sleep infinity, restart: always, volumes: ['data:/data']}}
  report: {{image: 'site:{day}', command: date, deploy: {{mode: replicated-job}}, x-schedule: '0 * * * *'}}
volumes: {{data: {{}}}}
secrets: {{password: {{file: password}}}}"
    )
}

fn live_through(host: &Host, day: u32, runs: u32) {
    host.bash(&format!("head -c {IMAGE_MEBIBYTES}M /dev/urandom >site/code")).run().ok();
    host.stack(&stack(day));
    host.orch(&["up", "-d", "--build", "--wait"]).ok();
    host.exec("web", &format!("echo {day} >/data/day"));

    for _ in 0..runs {
        host.orch(&["job", "run", "report"]).ok();
    }

    let folder = format!("job{day}");
    let tests =
        "services: {test: {image: busybox, init: true, command: sleep infinity, volumes: ['data:/d', './out:/out']}}";
    host.write(&format!("{folder}/stack.yaml"), &format!("{tests}\nvolumes: {{data: {{}}}}"));
    for arguments in [&["up", "-d", "--wait"][..], &["down", "-v", "-t", "0"]] {
        host.invoke(arguments).folder(&host.folder().join(&folder)).run().ok();
    }
}

/// What the host uses at the end of a month.
#[derive(Debug)]
struct Use {
    disk_kib: u64,
    /// In the data directory, besides those of images, snapshots and the cache of builds.
    other_files: u64,
    state_kib: u64,
    agent_kib: u64,
}

fn measure(host: &Host) -> Use {
    let number = |script: &str| {
        let output = host.sh(Place::Host, &format!("cd {}; {script}", host.data().display()));
        output.trim().parse().unwrap_or_else(|_| panic!("`{script}` prints {output:?}"))
    };
    let agent = host.agent().expect("the agent runs").pid;
    let memory = std::fs::read_to_string(host.path(format!("/proc/{agent}/status"))).expect("the agent has a status");
    let anonymous = memory.lines().find_map(|line| line.strip_prefix("RssAnon:")?.trim().strip_suffix(" kB"));

    Use {
        disk_kib: number("df --output=used . | tail -n 1"),
        other_files: number(
            "find . -xdev \\( -name images -o -name snapshots -o -name build \\) -prune -o -print | wc -l",
        ),
        state_kib: number("du -k control/snapshot 2>/dev/null | cut -f 1 | grep . || echo 0"),
        agent_kib: anonymous.and_then(|kib| kib.parse().ok()).expect("the kernel counts it"),
    }
}

#[test]
fn year_of_releases_jobs_and_backups_fits_a_small_disk() {
    let (days, runs) = (setting("ORCH_TESTS_DAYS", 3), setting("ORCH_TESTS_RUNS", 2));
    let host = Host::with_busybox();
    Disk::attach(&host, FileSystem::Ext4, days * DISK_MEBIBYTES_PER_DAY);
    host.write("password", "correct");
    host.write("site/Dockerfile", "FROM busybox\nCOPY code /code\n");

    let mut months = Vec::new();
    for month in 0..12 {
        host.stop_agent();
        host.clock_offset_seconds.store(i64::from(month) * MONTH_SECONDS, Ordering::Relaxed);
        host.start_agent();

        (month * days..(month + 1) * days).for_each(|day| live_through(&host, day, runs));
        let backup = || host.orch(&["ls", "--format", "json"]).ok().json()["backup"]["age_seconds"].as_u64();
        until(WAIT_TIMEOUT, "there is a backup of today", || backup().is_some_and(|age| age < 60));

        let used = measure(&host);
        let Use { disk_kib, other_files, state_kib, agent_kib } = used;
        print_note(&format!(
            "month {}: disk {disk_kib} KiB, {other_files} files, state {state_kib} KiB, agent {agent_kib} KiB",
            month + 1
        ));
        months.push(used);
    }

    let (autumn, winter) = (&months[8], &months[11]);
    assert!(winter.other_files <= autumn.other_files * 11 / 10, "{months:#?}");
    if 9 * days >= DAYS_TO_FILL {
        assert!(winter.state_kib <= autumn.state_kib * 11 / 10, "{months:#?}");
    }
    host.orch(&["snapshot", "verify"]).ok();
}
