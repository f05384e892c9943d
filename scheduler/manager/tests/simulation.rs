//! Simulates a whole cluster in one thread from one seed: replicas on simulated disks and a simulated network, under all kinds of faults.
//!
//! Replicas, log and state machine are the real ones; only disk, network and clock are simulated. The properties of [`oracle`] are checked
//! after every event. There are two modes, as in TigerBeetle: in *safety* everything fails all the time and no property may be violated; in
//! *liveness* a majority stays healthy, all other faults become permanent, and there must be progress.
//!
//! A failing seed prints a command that runs it again; it is then added to [`REGRESSIONS`].

#![expect(clippy::print_stdout, reason = "prints what the runs have covered")]

#[path = "simulation/agent.rs"]
mod agent;
#[path = "simulation/endpoints.rs"]
mod endpoints;
#[path = "simulation/kind.rs"]
mod kind;
#[path = "simulation/network.rs"]
mod network;
#[path = "simulation/node.rs"]
mod node;
#[path = "simulation/oracle.rs"]
mod oracle;
#[allow(dead_code, reason = "shared with the tests of the single replica, which need more of it")]
#[path = "scheduler/simulated_disk.rs"]
mod simulated_disk;
#[path = "simulation/summary.rs"]
mod summary;
/// The same oracle as in the tests of the state machine.
#[path = "../core/tests/core/oracle.rs"]
mod tasks;
#[expect(dead_code, reason = "the tests of the state machine ask it more")]
#[path = "../core/tests/core/witness.rs"]
mod witness;
#[path = "simulation/world.rs"]
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;

use kind::Kind;
use summary::Summary;
use world::World;

/// Seeds of each mode in every test run.
const SEEDS: u64 = 160;

/// Seeds of runs in which managers move and are upgraded.
const SEEDS_WITH_MOVES: u64 = 60;

/// Seeds of each kind of runs with nodes: each does ten times as much work.
const SEEDS_WITH_NODES: u64 = 20;

/// Seeds of runs with leases: each lasts four times as long.
const SEEDS_WITH_LEASES: u64 = 20;

/// Seeds that have found bugs: each fails again when its bug is put back.
const REGRESSIONS: &[(&str, u64)] = &[
    // Acknowledging entries before they are on disk (R10).
    ("Safety", 1),
    // Applying a configuration change before its commit is durable (R4, R6).
    ("Safety", 9),
    // The library's `batch_append`: a follower acknowledged entries that it did not have, because a message's entries were not contiguous.
    ("Safety", 14),
    // A single voter sending messages as the leader in a term that was not on disk (R4).
    ("Safety", 2854),
    // A bug of the oracle: it used the log of a removed manager, in which that one was still alone (R6).
    ("Safety+Nodes", 9),
    // Another one: it did not notice that the last manager was alone, since that one restarted with an older raft snapshot (R3).
    ("Safety", 1402),
    // A bug of the simulation: it removed one of two voters while the other's disk was damaged (R14).
    ("Safety", 1080),
    // Joined containers waited indefinitely for a network owner that had been scaled down (O1), one of them in an update (O4).
    ("Safety+Nodes", 26),
    ("Safety+Nodes", 100),
    ("Liveness+Nodes", 196),
    // Two tasks of one slot remained when a service was rolled back while both were to take over (O3).
    ("Safety+Nodes", 224),
    // A leader whose disk hung in a reservation accepted no proposal, and kept the leadership (R14).
    ("Liveness", 67_075),
    // A manager that moved between its invitation and its first start never received the state.
    ("Safety+Moves", 82),
    ("Safety+Moves", 106),
    // A manager without a vote kept a leader that it did not hear any more, so it did not look for the others.
    ("Safety+Moves", 2),
    // Managers that had exchanged their addresses were never recorded at the new ones.
    ("Safety+Moves", 11),
    // A manager without the state had no address of a leader that had joined after it.
    ("Safety+Moves+Versions", 40),
    // A rule came into force while a manager of an older version was being added (W1).
    ("Safety+Moves+Versions", 21),
    // A manager with an old state had no address of a leader that had joined meanwhile (R14).
    ("Safety+Moves+Versions", 5749),
    // In the rollback of a job with `max_concurrent`, old and new tasks waited for each other (O1).
    ("Safety+Nodes+Leases", 5014),
    // The leader forgot in a power cut that the removal of the other voter was committed, and that one had exited (R14).
    ("Safety+Nodes+Jobs", 9074),
    // A bug of the oracle: it expected the limit of a job before its rule was in force (O8).
    // And tasks were not evaluated again when that rule came into force.
    ("Safety+Nodes+Jobs", 9136),
    // A manager began an election while it installed a raft snapshot, and the library panicked.
    ("Safety", 67_549),
    // One of two voters was elected during its removal, committed it and exited, and the other one missed the commit (R14).
    // And as a leader without a vote, it answered reads from an old state (R13).
    ("Safety+Nodes+Leases", 68_226),
    // A task took the fixed address of one in another slot and went first, which freed the address while that one served (I1).
    ("Safety+Nodes", 69_135),
];

fn run(kind: Kind, seed: u64) -> Summary {
    match catch_unwind(AssertUnwindSafe(|| World::new(kind, seed).run())) {
        Ok(summary) => summary,
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map_or_else(
                || panic.downcast_ref::<&str>().copied().unwrap_or("no reason given").to_owned(),
                Clone::clone,
            );
            panic!(
                "seed {seed} of {kind}: {text}\n\
                 again: ORCH_SIM={kind}:{seed} cargo test -p orch-scheduler --test simulation one_seed -- --nocapture"
            )
        }
    }
}

/// Runs seeds on two threads and adds up their summaries.
fn sweep(kind: Kind, first: u64, count: u64) -> Summary {
    let next = std::sync::atomic::AtomicU64::new(first);
    let total = Mutex::new(Summary::default());
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                    if seed >= first + count {
                        return;
                    }
                    let summary = run(kind, seed);
                    *total.lock().expect("no thread panics with it") += summary;
                }
            });
        }
    });
    total.into_inner().expect("all threads are done")
}

/// Fails when a sweep has not covered enough.
fn require_coverage(total: &Summary) {
    println!("{total:?}");
    for (what, count) in [
        ("acknowledged changes", total.acknowledged),
        ("linearizable reads", total.reads),
        ("elections", total.leaders),
        ("losses of power", total.power_losses),
        ("killed processes", total.kills),
        ("lost messages", total.lost_messages),
        ("snapshots installed", total.restored),
        ("snapshots stored", total.stored),
        ("members added", total.added),
        ("members removed", total.removed),
        ("promoted learners", total.promoted),
        ("checksums of states", total.sums),
        ("events sent to watchers", total.followed),
        ("watched managers", total.attached),
        ("snapshots during a watch", total.skipped),
    ] {
        assert!(count > 10, "the seeds have covered too few {what}: {count}");
    }
}

#[test]
fn acknowledged_changes_are_applied_exactly_once_under_any_fault() {
    let mut total = sweep(Kind::SAFETY, 0, SEEDS);
    require_coverage(&total);
    // About one seed in a hundred damages a snapshot, and each change of the product moves it.
    for first in (SEEDS..5 * SEEDS).step_by(40) {
        if total.damaged_snapshots == 0 {
            total += sweep(Kind::SAFETY, first, 40);
        }
    }
    assert!(total.damaged > total.damaged_snapshots, "no seed has damaged a log");
    assert!(total.damaged_snapshots > 0, "no seed has damaged a snapshot");
}

#[test]
fn healthy_majority_makes_progress() {
    let total = sweep(Kind::LIVENESS, 0, SEEDS);
    assert_eq!(total.live, SEEDS, "every seed ends with progress");
    println!("{total:?}");
}

#[test]
fn managers_that_move_and_run_different_versions_agree() {
    let total = sweep(Kind { moves: true, versions: true, ..Kind::SAFETY }, 0, SEEDS_WITH_MOVES);
    println!("{total:?}");
    assert_eq!(total.agreed, SEEDS_WITH_MOVES, "every seed ends with the newest rule in force");
    for (what, count) in [
        ("new addresses", total.moved),
        ("new addresses between an invitation and the first start", total.moved_early),
        ("managers that were found at a new address", total.found),
    ] {
        assert!(count > 3, "the seeds have covered too few {what}: {count}");
    }
}

#[test]
fn nodes_converge_to_the_desired_state_under_any_fault() {
    let mut total = sweep(Kind { nodes: true, ..Kind::SAFETY }, 0, SEEDS_WITH_NODES);
    total += sweep(Kind { nodes: true, jobs: true, ..Kind::SAFETY }, 0, SEEDS_WITH_NODES);
    total += sweep(Kind { nodes: true, ..Kind::LIVENESS }, 0, SEEDS_WITH_NODES);
    println!("{total:?}");
    for (what, count) in [
        ("sessions of nodes", total.sessions),
        ("reports", total.reports),
        ("changes by users", total.used),
        ("accidents of nodes", total.accidents),
        ("nodes marked down", total.marked),
        ("converged clusters", total.rested),
        ("nodes after a short network failure", total.returned),
        ("new leaders of converged clusters", total.led_on),
    ] {
        assert!(count > 10, "the seeds have covered too few {what}: {count}");
    }
}

#[test]
fn tasks_with_a_lease_never_run_twice() {
    let total = sweep(Kind { nodes: true, leases: true, ..Kind::SAFETY }, 0, SEEDS_WITH_LEASES);
    println!("{total:?}");
    for (what, count) in [
        ("renewals of leases", total.renewed),
        ("containers whose lease ran out", total.expired),
        ("nodes marked down", total.marked),
        ("converged clusters", total.rested),
    ] {
        assert!(count > 10, "the seeds have covered too few {what}: {count}");
    }
}

#[test]
fn nodes_outlive_failed_disks_pauses_and_wrong_clocks_or_are_problems() {
    let total = sweep(Kind { nodes: true, unattended: true, ..Kind::SAFETY }, 0, SEEDS_WITH_NODES);
    println!("{total:?}");
    for (what, count) in [
        ("failed disks", total.failed_disks),
        ("pauses", total.pauses),
        ("wrong clocks", total.wrong_clocks),
        ("services that lack containers", total.named_lacks),
    ] {
        assert!(count > 5, "the seeds have covered too few {what}: {count}");
    }
}

#[test]
fn diverged_replica_is_quarantined_and_rejoins() {
    for leader in [true, false] {
        let runs = (0..12).filter(|seed| World::new(Kind::SAFETY, *seed).twist(leader)).count();
        assert!(runs > 3, "too few of the seeds have three managers: {runs}");
    }
}

#[test]
fn cluster_without_a_majority_is_recovered_on_one_manager() {
    for together in [false, true] {
        let runs = (0..30).filter(|seed| World::new(Kind::SAFETY, *seed).recover(together)).count();
        assert!(runs > 10, "too few of the seeds have three managers: {runs}");
    }
}

#[test]
fn regression_seeds_pass() {
    for (kind, seed) in REGRESSIONS {
        run(kind.parse().expect("a kind"), *seed);
    }
}

#[test]
fn same_seed_gives_the_same_run() {
    for kind in [Kind::SAFETY, Kind::LIVENESS, Kind { moves: true, ..Kind::SAFETY }] {
        assert_eq!(run(kind, 7), run(kind, 7), "{kind}");
    }
}

/// Runs the seeds in `ORCH_SIM=<kind>:<seed>[+<count>]`; without it, one seed that no other test runs.
#[test]
fn one_seed() {
    let wish = std::env::var("ORCH_SIM").unwrap_or_else(|_| format!("Safety:{SEEDS}"));
    let (kind, seeds) = wish.split_once(':').expect("ORCH_SIM=Safety:17");
    let (seed, count) = seeds.split_once('+').unwrap_or((seeds, "1"));
    let number = |text: &str| text.parse::<u64>().expect("a number");
    println!("{:?}", sweep(kind.parse().expect("a kind of run"), number(seed), number(count)));
}
