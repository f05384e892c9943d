//! A careless operator's sequences of commands; see `orch_tests::sequence`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use orch_tests::random::SeededRandom;
use orch_tests::sequence::{Focus, Report, Sequence, Setup, draw, play, shrink};
use orch_tests::tidy::repository;

/// Sequences that run at the same time. Each mostly waits.
const PARALLEL: usize = 3;
/// The seeds of a run without a time.
const FIXED_SEEDS: Range<u64> = 1..8;
/// The same for sequences with faults, which take longer.
const FIXED_SEEDS_OF_FAULTS: Range<u64> = 2..8;

fn setting<T: std::str::FromStr>(name: &str) -> Option<T> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name}={text} is invalid")))
}

fn describe(title: &str, sequence: &Sequence, report: &Report) -> Option<String> {
    let finding = report.finding.as_ref()?;
    Some(format!("==== {title}: {finding}\n{sequence}---- with the output:{}", report.transcript))
}

/// Calls `job` with the numbers from 0 on, on several threads, until it returns `None`.
fn in_parallel<T: Send>(job: impl Fn(u64) -> Option<T> + Sync) -> Vec<T> {
    let (next, results) = (AtomicU64::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..PARALLEL {
            scope.spawn(|| {
                while let Some(result) = job(next.fetch_add(1, Ordering::Relaxed)) {
                    results.lock().expect("no thread panics while it holds the lock").push(result);
                }
            });
        }
    });
    results.into_inner().expect("no thread panics while it holds the lock")
}

/// The recorded sequences in parts, so that a failure and its second attempt play only a few.
mod former_findings_stay_repaired {
    macro_rules! parts {
        ($($name:ident)*) => {
            const PARTS: &[&str] = &[$(stringify!($name)),*];
            $(#[test]
            fn $name() {
                let part = PARTS.iter().position(|name| *name == stringify!($name)).expect("it is in the list");
                super::play_recorded(part, PARTS.len());
            })*
        };
    }
    parts!(part_1 part_2 part_3 part_4 part_5 part_6 part_7 part_8 part_9 part_10 part_11 part_12);
}

fn play_recorded(part: usize, parts: usize) {
    let path = setting("ORCH_TESTS_SEQUENCES")
        .unwrap_or_else(|| repository().join("tests/scenarios/slow/sequences/findings.txt"));
    let text = std::fs::read_to_string::<std::path::PathBuf>(path).expect("the file can be read");
    let mut failures = String::new();
    for text in text.split("\n\n").skip(part).step_by(parts) {
        let sequence: Sequence = text.parse().expect("a sequence");
        failures.extend(describe(text.lines().next().unwrap_or_default(), &sequence, &play(&sequence)));
    }
    assert!(failures.is_empty(), "{failures}");
}

/// Six seeds have all setups, and every other six are about consequences.
fn focus(seed: u64) -> Focus {
    let is_of_releases = setting("ORCH_TESTS_RELEASES");
    if setting("ORCH_TESTS_CONSEQUENCES").unwrap_or(seed / 6 % 2 == 1 && is_of_releases != Some(true)) {
        Focus::Consequences
    } else if is_of_releases.unwrap_or(seed % 5 == 4) {
        Focus::Releases
    } else {
        Focus::Any
    }
}

#[test]
fn new_sequences_keep_the_invariants() {
    let setup = |seed: u64| match seed % 6 {
        0 => Setup::Three,
        1 | 2 => Setup::Cluster,
        _ => Setup::Single,
    };
    search(FIXED_SEEDS, |seed| draw(seed, setting("ORCH_TESTS_SETUP").unwrap_or(setup(seed)), focus(seed)));
}

#[test]
fn host_with_faults_keeps_the_invariants() {
    search(FIXED_SEEDS_OF_FAULTS, |seed| draw(seed, Setup::Single, Focus::Faults));
}

/// Plays the sequences of seeds, and prints each finding at once: a long search goes on after it.
fn search(fixed_seeds: Range<u64>, sequence_of: impl Fn(u64) -> Sequence + Sync) {
    let end = setting("ORCH_TESTS_SECONDS").map(|seconds| Instant::now() + Duration::from_secs(seconds));
    let new_seed = || end.map(|_| SeededRandom::new("sequences").below(1 << 40));
    let first = setting("ORCH_TESTS_SEED").or_else(new_seed).unwrap_or(fixed_seeds.start);
    let reports = in_parallel(|number| {
        let goes_on = end.map_or(number < fixed_seeds.end - fixed_seeds.start, |end| Instant::now() < end);
        let seed = goes_on.then_some(first + number)?;
        let sequence = sequence_of(seed);
        let report = play(&sequence);
        let (steps, commands) = (report.steps, report.commands.clone());
        if report.finding.is_none() {
            return Some((steps, commands, false));
        }
        let (sequence, report) = shrink(&sequence, report, setting("ORCH_TESTS_SHRINK").unwrap_or(40));
        println!("{}", describe(&format!("ORCH_TESTS_SEED={seed}"), &sequence, &report)?);
        Some((steps, commands, true))
    });
    let mut commands: BTreeMap<&String, (usize, usize)> = BTreeMap::new();
    for (command, (all, succeeded)) in reports.iter().flat_map(|(_, commands, _)| commands) {
        let sum = commands.entry(command).or_default();
        *sum = (sum.0 + all, sum.1 + succeeded);
    }
    let steps: usize = reports.iter().map(|(steps, ..)| steps).sum();
    println!("{} sequences, {steps} steps; by command (all, succeeded): {commands:?}", reports.len());
    assert_eq!(reports.iter().filter(|(.., has_finding)| *has_finding).count(), 0, "sequences with a finding");
}
