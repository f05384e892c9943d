//! The rules of the house, applied to this repository. What they are and that they can fail: `orch_tests::tidy`.

use std::path::Path;
use std::process::{Command, Output};

use orch_tests::tidy::{
    File, circles, decision, files, generator, guide, legacy, manifest, page, program, promise, reference, repository,
    request, source, wording,
};

/// Fails with all findings, one a line.
#[track_caller]
fn check(rule: &str, findings: Vec<String>) {
    assert!(findings.is_empty(), "{rule}; {} findings:\n  {}\n", findings.len(), findings.join("\n  "));
}

fn tree() -> Vec<File> {
    let tree = files(&repository()).expect("the repository can be read");
    assert!(tree.iter().any(|f| f.path == "cli/src/main.rs"), "the repository was not read");
    tree
}

#[test]
fn dependencies_point_down() {
    check(
        "arrows of the house point down only",
        manifest::forbidden_arrows(&manifest::packages(&repository()).expect("cargo reads the manifests")),
    );
}

#[test]
fn top_folders_depend_in_one_direction() {
    check(
        "cli/ stands on scheduler/, and that on engine/ and netd/",
        manifest::arrows_between_folders(&manifest::packages(&repository()).expect("cargo reads the manifests")),
    );
}

#[test]
fn the_specification_and_the_core_are_pure() {
    check(
        "pure crates reach no executor, system call or socket",
        manifest::impurities(&manifest::graph(&repository()).expect("cargo resolves the graph")),
    );
}

#[test]
fn commands_reach_no_part_of_the_daemon() {
    check(
        "clients of the API depend on neither engine, agent nor raft",
        manifest::daemon_in_clients(&manifest::graph(&repository()).expect("cargo resolves the graph")),
    );
}

#[test]
fn unsafe_code_is_in_one_place() {
    check("unsafe code lives in the engine's sys modules", source::unsafe_code(&tree()));
}

#[test]
fn file_names_are_nouns_for_what_they_hold() {
    check("files are the noun they define", source::empty_names(&tree()));
}

#[test]
fn no_test_is_turned_off() {
    check("no test is turned off", source::ignored_tests(&tree()));
}

#[test]
fn work_left_for_later_has_an_issue() {
    check("work left for later has an issue", source::unknown_work(&tree()));
}

#[test]
fn api_paths_stand_only_in_the_table_of_routes() {
    check("a route is declared once", source::literal_routes(&tree()));
}

#[test]
fn no_decision_depends_on_the_text_of_a_message() {
    check("code decides by typed reasons", decision::by_message(&tree(), decision::READERS));
}

#[test]
fn former_behaviour_stays_in_legacy() {
    check("today's path reads without its history", legacy::breaches(&tree()));
}

#[test]
fn judging_is_not_replayed() {
    check("a guard or a consequence changes without a level", legacy::replayed_judging(&tree()));
}

#[test]
fn the_core_is_deterministic() {
    check("pure code depends on its input alone", source::indeterminism(&tree()));
}

#[test]
fn every_promise_names_its_proof() {
    check("each promise names a test or benchmark that exists", promise::unproven(&tree()));
}

#[test]
fn pages_name_no_machine_but_the_readers() {
    check("pages hold for every reader's machine", page::foreign_paths(&tree()));
}

#[test]
fn links_of_pages_lead_somewhere() {
    check("links and paths in pages exist", page::broken_links(&tree()));
}

#[test]
fn guides_are_tests() {
    check("each block of a guide runs, or says why it cannot", guide::untested(&tree()));
}

#[test]
fn sequences_draw_every_command_and_route_that_changes_something() {
    let tree = tree();
    let routes = orch_tests::client::rules().into_iter().filter(|rule| rule.method != "GET");
    let routes = routes.map(|rule| format!("{} {}", rule.method, rule.path)).collect();
    let entries = [generator::commands(&tree), routes, generator::docker_routes(&tree)].concat();
    check(
        "the test of sequences keeps up with the product",
        generator::ungenerated(&entries, &orch_tests::sequence::generated(), generator::LEFT_OUT),
    );
    check(
        "the test of sequences draws each option that changes something",
        generator::ungenerated_options(&tree, &orch_tests::sequence::generated()),
    );
}

#[test]
fn every_warning_and_note_comes_from_the_table() {
    check("messages have one table", orch_tests::tidy::notice::outside_of_table(&tree()));
}

#[test]
fn command_sends_one_change() {
    check("a command states what its user means in one request", request::several_changes(&tree(), request::SEVERAL));
}

#[test]
fn reference_pages_list_every_variable_and_key() {
    let tree = tree();
    let mut findings = reference::unlisted_variables(&tree);
    findings.extend(reference::unlisted_keys(&tree));
    check("reference pages are complete", findings);
}

#[test]
fn setup_brings_every_program_that_tests_call() {
    let tree = tree();
    let packages = program::packages(program::called(&tree).keys());
    check("a fresh machine has what tests call", program::unlisted(&tree, &packages));
}

#[test]
fn sibling_modules_import_in_one_direction() {
    check("sibling modules import in one direction", circles::import_circles(&tree(), circles::KNOWN));
}

#[test]
fn indirect_words_only_become_fewer() {
    check("pages and code use the field's words", wording::indirect_words(&tree(), wording::MOST));
}

/// Runs `deploy/notices` with the licences that `policy` allows.
fn notices(policy: &Path) -> Output {
    let mut script = Command::new(repository().join("deploy/notices"));
    script.arg("--policy").arg(policy).output().expect("the script starts")
}

#[test]
fn every_linked_crate_has_an_allowed_licence_and_a_notice() {
    let output = notices(&repository().join("deny.toml"));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8_lossy(&output.stdout);
    for part in ["\ntokio ", " (zstd/)\n", "\nRust standard library ", "\nGNU C library "] {
        assert!(text.contains(part), "the notices lack {part:?}");
    }
}

#[test]
fn crate_with_a_licence_that_is_not_allowed_is_named() {
    let policy = tempfile::NamedTempFile::new().expect("a temporary file can be created");
    std::fs::write(policy.path(), "licenses.allow = ['Apache-2.0']").expect("the file can be written");
    let output = notices(policy.path());
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success());
    // `Apache-2.0 AND ISC` needs both licences, `MIT OR Apache-2.0` one of them.
    assert!(errors.contains("does not allow ring:") && !errors.contains("does not allow serde:"), "{errors}");
}

#[test]
fn page_is_small_and_never_parses_markup() {
    let page: Vec<File> = tree().into_iter().filter(|file| file.path.contains("/ui/page/")).collect();
    let text: String = page.iter().map(|file| file.text.as_str()).collect();
    assert!((1..=1500).contains(&text.lines().count()) && text.len() <= 150_000);
    let parsers = ["innerHTML", "outerHTML", "insertAdjacentHTML", "setHTML", "DOMParser", "document.write", "srcdoc"];
    check(
        "logs and labels stay text",
        parsers.into_iter().filter(|word| text.contains(word)).map(Into::into).collect(),
    );
}
