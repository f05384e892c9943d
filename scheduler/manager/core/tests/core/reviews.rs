//! The leader judges a change before it proposes it, and no manager judges it again.

use orch_core::rules::{Level, NEWEST};
use orch_core::security::ClientGrant;
use orch_core::{Command, Entry, Initiator, MemberChange, Now, Refusal, State, UpOptions};
use orch_spec::role::Role;
use serde_json::json;

use crate::cluster::{file, images};
use crate::fleet::Fleet;
use crate::releases::{self, up};

const PLAIN: &str = "services: {app: {image: 'app:1'}}";
const PRIVILEGED: &str = "services: {app: {image: 'app:1', privileged: true}}";

fn up_entry(fleet: &Fleet, text: &str) -> Entry {
    let request = fleet.request(&file(text), UpOptions::default());
    Entry { nonce: fleet.clock, ..Entry::new(fleet.clock, Command::ApplyStack(request)) }
}

fn reviewed(state: &State, entry: Entry) -> Entry {
    Entry { review: state.review(&entry).expect("the review passes it"), ..entry }
}

fn apply(state: &mut State, entry: &Entry) -> Result<Vec<String>, Refusal> {
    state.apply(state.index + 1, entry).result.map(|answer| answer.warnings.into_iter().map(String::from).collect())
}

fn bound_client(fleet: &mut Fleet) -> Option<Initiator> {
    let grant = ClientGrant { role: Role::Deploy, expires_at: 9, created_at: 1, stacks: ["web".to_owned()].into() };
    fleet.state.security.clients.insert("alice".to_owned(), grant);
    Some(Initiator::Client("alice".to_owned()))
}

#[test]
fn manager_applies_what_a_leader_with_other_guards_has_passed() {
    let mut fleet = Fleet::new(1);
    let initiator = bound_client(&mut fleet);
    let of_admin = reviewed(&fleet.state, up_entry(&fleet, PRIVILEGED));
    let of_client = Entry { initiator, ..of_admin };

    let refusal = fleet.state.review(&of_client).expect_err("this version has the guard");
    assert!(matches!(refusal, Refusal::Forbidden(_)), "{refusal}");
    apply(&mut fleet.state, &of_client).expect("the entry has a review");
    assert!(fleet.state.stacks.contains_key("web"));
}

#[test]
fn entry_of_a_former_level_is_judged_by_every_manager() {
    let mut fleet = Fleet::with_rules(1, Level::V0_4.number());
    let entry = Entry { initiator: bound_client(&mut fleet), ..up_entry(&fleet, PRIVILEGED) };

    assert_eq!(fleet.state.review(&entry), Ok(None), "a manager of 0.4 would ignore a review");
    assert!(matches!(apply(&mut fleet.state, &entry), Err(Refusal::Forbidden(_))));
}

#[test]
fn warning_and_consequence_of_a_later_version_are_stored_as_they_came() {
    let mut fleet = Fleet::new(1);
    let consequence = json!({"new_kind": {"service": "app", "size": 7}});
    let mut entry = json!(reviewed(&fleet.state, up_entry(&fleet, PLAIN)));
    entry["review"]["verdicts"][0]["Ok"] =
        json!({"consequences": [consequence], "unconfirmed": [consequence], "warnings": ["in new words"]});

    let warnings = apply(&mut fleet.state, &serde_json::from_value(entry).expect("this version reads it"));
    assert_eq!(warnings.expect("it has a review").last().map(String::as_str), Some("in new words"));

    let stored = json!(fleet.state);
    assert_eq!(stored["unconfirmed"]["web"][0]["consequence"], consequence);
    let state: State = serde_json::from_value(stored).expect("a snapshot with it is readable");
    let problems = state.problems(Now { log: fleet.clock, wall: fleet.clock });
    assert!(problems.iter().any(|problem| problem.message.contains("a later version")), "{problems:?}");
}

#[test]
fn review_counts_only_for_the_state_that_it_has_seen() {
    let mut fleet = Fleet::new(1);
    fleet.up(&file(PLAIN)).expect("it is new");
    let late = reviewed(&fleet.state, up_entry(&fleet, "services: {app: {image: 'app:2'}}"));

    assert!(fleet.step(), "the node reports");
    let before = fleet.state.clone();
    assert_eq!(apply(&mut fleet.state, &late), Err(Refusal::Unreviewed));
    assert_eq!(fleet.state, State { index: before.index + 1, ..before });

    let again = reviewed(&fleet.state, late);
    apply(&mut fleet.state, &again).expect("it has been reviewed again");
}

#[test]
fn change_without_a_review_is_refused() {
    let mut fleet = Fleet::new(1);
    let entry = up_entry(&fleet, PLAIN);
    assert_eq!(apply(&mut fleet.state, &entry), Err(Refusal::Unreviewed));

    let command = Command::RemoveVolume { name: "of-others".to_owned() };
    let entry = Entry { initiator: bound_client(&mut fleet), ..Entry::new(fleet.clock, command) };
    assert_eq!(apply(&mut fleet.state, &entry), Err(Refusal::Unreviewed), "a bound client needs one for every command");
}

/// Deploys a file, and then the same with a broken image. Only during that update does a tick need a review.
fn fail_update(text: &str, options: UpOptions) -> Fleet {
    let mut fleet = releases::fleet();
    up(&mut fleet, text);
    fleet.broken.insert("app:2".to_owned(), 1);
    let tick = Entry::new(fleet.clock, Command::Tick);
    assert!(!fleet.state.needs_review(&tick));

    let request = fleet.request(&file(&text.replace("app:1", "app:2")), options);
    fleet.apply(Command::ApplyStack(request)).result.expect("it is valid");
    assert_eq!(apply(&mut fleet.state.clone(), &tick), Err(Refusal::Unreviewed), "it could show the failure");

    for _ in 0..100 {
        fleet.settle();
        fleet.pass(1000);
    }
    assert!(!fleet.state.needs_review(&tick));
    fleet
}

#[test]
fn entry_that_shows_a_failure_carries_the_verdict_on_its_rollback() {
    let by_action = "services: {app: {image: 'app:1', deploy: {update_config: {failure_action: rollback}}}}";
    let by_option = UpOptions { rollback: true, ..UpOptions::default() };

    for (text, options) in [(by_action, UpOptions::default()), (PLAIN, by_option)] {
        let fleet = fail_update(text, options);
        assert_eq!(images(&fleet, "app"), ["app:1"]);

        let of_nodes = fleet.log.iter().filter(|entry| !matches!(entry.command, Command::ApplyStack(_)));
        assert_eq!(of_nodes.filter(|entry| json!(entry)["review"]["verdicts"].is_array()).count(), 1, "{text}");
        fleet.replay();
    }
}

#[test]
fn change_of_the_managers_has_no_review_and_still_rolls_back() {
    let mut fleet = releases::fleet();
    up(&mut fleet, PLAIN);
    let options = UpOptions { rollback: true, ready_within_ms: Some(1000), ..UpOptions::default() };
    let request = fleet.request(&file("services: {app: {image: 'app:2'}}"), options);
    fleet.apply(Command::ApplyStack(request)).result.expect("it is valid");

    let late = Entry::new(fleet.clock + 2000, Command::Member(MemberChange::Rules { newest: NEWEST }));
    apply(&mut fleet.state, &late).expect("the raft node reviews nothing");
    let revision = fleet.state.stacks["web"].services["app"].revision;
    assert_eq!(fleet.state.revision(revision).spec.image, "app:1");
}
