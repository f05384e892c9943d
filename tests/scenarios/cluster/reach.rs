//! The packets between drawn stacks agree with the model of connections, and the manual shows that model.

use std::collections::BTreeSet;

use orch_tests::reach::{self, Report, table};
use orch_tests::tidy::repository;

/// Runs these seeds, or `$ORCH_TESTS_SEED`.
fn check(nodes: u8, seeds: impl Iterator<Item = u64>) -> Vec<Report> {
    let seeds: Vec<u64> = match std::env::var("ORCH_TESTS_SEED") {
        Ok(seed) => vec![seed.parse().expect("ORCH_TESTS_SEED is a number")],
        Err(_) => seeds.collect(),
    };
    let reports: Vec<Report> = seeds.iter().map(|seed| reach::run(*seed, nodes)).collect();

    let failed = seeds.iter().zip(&reports).filter(|(_, report)| !report.is_clean());
    let failed: Vec<String> = failed.map(|(seed, report)| format!("ORCH_TESTS_SEED={seed}: {report}")).collect();
    assert!(failed.is_empty(), "the packets differ from the model\n{}", failed.join("\n"));
    reports
}

#[test]
fn drawn_single_hosts_agree_with_the_model() {
    check(1, 1..=6);
}

#[test]
fn drawn_clusters_of_two_agree_with_the_model() {
    check(2, 11..=16);
}

#[test]
fn drawn_clusters_of_three_agree_with_the_model() {
    check(3, 21..=24);
}

#[test]
fn one_cluster_agrees_with_every_cell_of_the_table() {
    let reports = check(2, 10..=10);

    let tried: BTreeSet<_> = reports[0].tried.keys().copied().collect();
    let untried: Vec<_> = table::cells().filter(|cell| !tried.contains(cell)).collect();
    assert_eq!(untried, [], "choose a seed that draws them");
}

#[test]
fn manual_shows_the_model() {
    let page = std::fs::read_to_string(repository().join(table::PAGE)).unwrap();
    let table = table::text();
    assert!(page.contains(&format!("\n\n{table}\n")), "{} must have this table:\n\n{table}", table::PAGE);
}
