//! Generates the list in `docs/messages.md` from the table of notices, and checks their next steps against the grammar.
//! `UPDATE_EXPECT=1` rewrites the page.

use clap::error::ErrorKind;
use orch_notice::{Kind, Level, SUBJECTS};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/messages.md");
/// The line that ends the hand-written part of the page.
const MARKER: &str = "<!-- Generated from here on: UPDATE_EXPECT=1 cargo test -p orch-console messages -->\n";

fn kinds() -> impl Iterator<Item = &'static Kind> {
    SUBJECTS.iter().flat_map(|(_, kinds)| *kinds)
}

/// A template with each fact replaced by what `value` makes of its name.
fn filled(template: &str, value: impl Fn(&str) -> String) -> String {
    let template = template.replace("{{", "\u{1}").replace("}}", "\u{2}");
    let mut pieces = template.split('{');
    let mut text = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (fact, rest) = piece.split_once('}').expect("each fact ends");
        text += &value(fact.trim_end_matches(":#"));
        text += rest;
    }
    text.replace('\u{1}', "{").replace('\u{2}', "}")
}

fn list() -> String {
    let shown = |template: &str| filled(template, |fact| format!("‹{}›", fact.replace('_', " "))).replace('|', "\\|");

    let mut page = String::new();
    for (title, kinds) in SUBJECTS {
        let are_problems = kinds.iter().all(|kind| kind.level == Level::Problem);
        let columns = if are_problems { "message | next step" } else { "level | message" };
        page += &format!("\n## {title}\n\n| kind | {columns} |\n|---|---|---|\n");

        for kind in *kinds {
            let (name, message) = (kind.name.replace('_', " "), shown(kind.template));
            let once = if kind.repeats { "" } else { ", once" };
            page += &match kind.level {
                Level::Problem => format!("| {name} | {message} | `{}` |\n", shown(kind.next_step)),
                Level::Warning => format!("| {name} | warning{once} | {message} |\n"),
                Level::Note => format!("| {name} | note{once} | {message} |\n"),
            };
        }
    }
    page
}

#[test]
fn manual_lists_all_messages() {
    let page = std::fs::read_to_string(PAGE).expect("the page exists");
    let (written, found) = page.split_once(MARKER).expect("the page has the marker");
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        return std::fs::write(PAGE, [written, MARKER, &list()].concat()).expect("the page can be written");
    }
    assert!(found == list(), "docs/messages.md is outdated; UPDATE_EXPECT=1 rewrites it");
}

/// The commands that a kind names, with a sample for each fact.
fn steps(kind: &Kind) -> Vec<String> {
    let sample = |fact: &str| {
        let value = match fact {
            "command" => "up",
            "kind" => "secret",
            "nodes" => "",
            _ => "1",
        };
        value.to_owned()
    };
    let sentence = filled(kind.template, sample);
    let quoted = sentence.split('`').skip(1).step_by(2).map(str::to_owned);

    let next_step = filled(kind.next_step, sample);
    let of_problem = next_step.split(" $(").map(|command| command.trim_end_matches(')').to_owned());
    quoted.chain(of_problem).filter(|command| command.starts_with("orch ")).collect()
}

#[test]
fn every_next_step_is_a_command_with_options_that_exist() {
    let all: Vec<(&str, String)> =
        kinds().flat_map(|kind| steps(kind).into_iter().map(|step| (kind.name, step))).collect();
    assert!(all.len() > 100, "{all:?}");

    for (name, step) in all {
        // A sentence may name a command without its arguments.
        let error = super::parse(step.split_whitespace()).err().map(|error| error.kind());
        let is_known = matches!(error, None | Some(ErrorKind::MissingRequiredArgument | ErrorKind::DisplayHelp))
            || step.ends_with("--repo");
        assert!(is_known, "{name}: `{step}`: {error:?}");
    }
}

#[test]
fn next_step_of_a_problem_names_its_stack() {
    for kind in kinds().filter(|kind| kind.level == Level::Problem) {
        let command = kind.next_step.strip_prefix("orch ").unwrap_or_else(|| panic!("{} has no next step", kind.name));
        // `why` takes a service as STACK/SERVICE, too.
        let needs_folder = super::takes_option("project-name", command) && command != "why {first}";
        assert!(!needs_folder, "{}: `{}` works only in the project's folder", kind.name, kind.next_step);
    }
}
