//! Whatever got worse was announced: random steps on two stacks and a copy, whose files come from the samples of all keys.
//!
//! The test looks from outside, at the containers and disks of simulated nodes. It uses none of the product's own comparisons.
//! A change for the worse must be named in a warning of its request, or in a problem. What a consequence says is certain must
//! happen. A dry run gives the warnings of the real request,
//! and an ordinary release gives none.
//!
//! `ORCH_ANNOUNCEMENTS=FIRST+COUNT` plays other seeds. With a count of 1, it shortens the steps of each finding.

#[path = "announcements/cluster.rs"]
mod cluster;
#[path = "announcements/file.rs"]
mod file;
#[path = "announcements/host.rs"]
mod host;
#[path = "announcements/memory.rs"]
mod memory;
#[path = "announcements/operator.rs"]
mod operator;
#[path = "announcements/said.rs"]
mod said;
#[path = "announcements/step.rs"]
mod step;
#[path = "announcements/view.rs"]
mod view;
#[path = "announcements/worse.rs"]
mod worse;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::ops::Range;

use self::operator::{Operator, Record};
use self::step::{Deed, Step};
use self::worse::Kind;

/// Every third seed plays on a single host.
fn play(seed: u64, steps: &[Step]) -> Record {
    let mut operator = Operator::new(if seed.is_multiple_of(3) { 1 } else { 3 });
    for step in steps {
        operator.play(step);
    }
    operator.record
}

/// Leaves out the steps and edits without which a finding of this kind remains.
fn shorten(seed: u64, mut steps: Vec<Step>, kind: Kind) -> Vec<Step> {
    let still_fails = |steps: &[Step]| play(seed, steps).findings.iter().any(|it| it.kind == kind);
    for place in (0..steps.len()).rev() {
        let mut shorter = steps.clone();
        shorter.remove(place);
        if still_fails(&shorter) {
            steps = shorter;
        }
    }
    for place in 0..steps.len() {
        let Deed::Up(up) = steps[place].deed.clone() else { continue };
        for edit in (0..up.edits.len()).rev() {
            let mut shorter = steps.clone();
            if let Deed::Up(up) = &mut shorter[place].deed {
                up.edits.remove(edit);
            }
            if still_fails(&shorter) {
                steps = shorter;
            }
        }
    }
    steps
}

/// Fails with the earliest finding of each kind. Returns how many changes for the worse of each kind were announced, and under
/// `FalseAlarm` how many announcements were checked.
#[expect(clippy::print_stdout, reason = "the harness of the tests shows it on request")]
fn play_seeds(seeds: Range<u64>) -> BTreeMap<Kind, usize> {
    let mut announced = BTreeMap::new();
    let mut failed: BTreeMap<Kind, Vec<(usize, u64)>> = BTreeMap::new();
    for seed in seeds.clone() {
        let record = play(seed, &step::draw(seed));
        for kind in record.announced {
            *announced.entry(kind).or_default() += 1;
        }
        *announced.entry(Kind::FalseAlarm).or_default() += record.confirmed;
        for finding in record.findings {
            println!("seed {seed}, step {}: {:?}: {}", finding.step, finding.kind, finding.text);
            failed.entry(finding.kind).or_default().push((finding.step, seed));
        }
    }
    println!("announced: {announced:?}");
    let mut report = String::new();
    for (kind, places) in failed {
        let (last, seed) = places.iter().copied().min().expect("a kind has a finding");
        let mut steps = step::draw(seed);
        steps.truncate(last);
        if seeds.end - seeds.start == 1 {
            steps = shorten(seed, steps, kind);
        }
        let text = play(seed, &steps).text;
        let _ = writeln!(report, "{kind:?}, {} times; replay: ORCH_ANNOUNCEMENTS={seed}+1\n{text}", places.len());
    }
    assert!(report.is_empty(), "\n{report}");
    announced
}

#[test]
fn whatever_gets_worse_is_announced() {
    let wish = std::env::var("ORCH_ANNOUNCEMENTS").unwrap_or_else(|_| "0+4".to_owned());
    let (first, count) = wish.split_once('+').expect("FIRST+COUNT");
    let first: u64 = first.parse().expect("a number");
    let count: u64 = count.parse().expect("a number");
    play_seeds(first..first + count);
}

/// Each seed with what once went unannounced in it.
const REGRESSIONS: [(u64, &str); 11] = [
    (5, "an anonymous volume"),
    (8, "a mount of a replica that waited for a drained node"),
    (820_078, "a replaced secret in a container on a down node"),
    (820_107, "a rolling update to one port for two replicas"),
    (820_144, "an anonymous volume of a service that had become global"),
    (820_168, "another device"),
    (820_294, "a stopped container that started with its node"),
    (820_354, "a volume of a service that was down during a restore of data"),
    (830_120, "an anonymous volume of a service that joins a namespace on another node"),
    (830_311, "a port of a removed service that a rollback brought back"),
    (840_399, "the way out of a joined container"),
];

#[test]
fn former_findings_stay_announced() {
    for (seed, _) in REGRESSIONS {
        play_seeds(seed..seed + 1);
    }
}

#[test]
fn many_seeds_announce_each_kind_of_change() {
    let announced = play_seeds(4..100);
    for kind in Kind::ANNOUNCED {
        assert!(announced.contains_key(&kind), "no seed reaches {kind:?}: {announced:?}");
    }
    assert!(announced[&Kind::FalseAlarm] > 0, "no seed checks an announcement");
}
