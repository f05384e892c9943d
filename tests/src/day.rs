//! Runs the transcript of a day. It is written as a guide is, but shows only the messages of its commands: errors with their details and
//! hints, warnings, notes and problems. Any other message fails the test.
//!
//! A command such as `: host2 reboots` is an event, which the scenario brings about.

use std::fs;

use crate::guide::{SHOW_EXIT_CODE, Shell, pattern};
use crate::guide_page::{self, Command, Step};
use crate::host::Host;
use crate::tidy::repository;

const LEVELS: [&str; 4] = ["error", "warning", "note", "hint"];

/// Runs the transcript at `path` of the repository, to its end.
///
/// # Panics
/// With all differences from the transcript.
#[track_caller]
pub fn run(host: &Host, path: &str, mut bring_about: impl FnMut(&str)) {
    let text = fs::read_to_string(repository().join(path)).unwrap_or_else(|e| panic!("{path}: {e}"));
    let steps = guide_page::steps(path, &text).unwrap_or_else(|findings| panic!("{}", findings.join("\n")));

    let mut shell = Shell::new(host);
    let mut differences = Vec::new();
    for (index, step) in steps.iter().enumerate() {
        match step {
            Step::File { name, text } => host.write(&shell.folder().join(name).to_string_lossy(), text),
            Step::Command(command) if let Some(event) = command.text.strip_prefix(": ") => bring_about(event),
            Step::Command(Command { line, text, expected }) => {
                let output = shell.run(text);
                let may_fail = matches!(steps.get(index + 1), Some(Step::Command(next)) if next.text == SHOW_EXIT_CODE);
                let said = if text == SHOW_EXIT_CODE { output.stdout.clone() } else { messages(&output.stdout) };

                if output.code != 0 && !may_fail || !pattern::matches(expected, &said) {
                    let (code, all) = (output.code, output.stdout);
                    differences.push(format!(
                        "{path}:{line}: `{text}` ended with {code}\n-- expected:\n{expected}-- output:\n{all}"
                    ));
                }
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// The lines of an output that are neither progress nor data.
fn messages(output: &str) -> String {
    let lines: Vec<&str> = output.lines().collect();

    let mut said = String::new();
    let mut is_in_error = false;
    for (index, line) in lines.iter().enumerate() {
        let level = line.split([':', '[']).next().filter(|word| LEVELS.contains(word) && word.len() < line.len());
        is_in_error = line.starts_with("error: ") || is_in_error && line.starts_with("  ");

        let is_problem = lines.get(index + 1).is_some_and(|next| next.starts_with("  next: "));
        let is_conclusion = ["next: ", "cause: "].iter().any(|start| line.trim_start().starts_with(start));
        if level.is_some() || is_in_error || is_problem || is_conclusion {
            said += line;
            said.push('\n');
        }
    }
    said
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_messages_count() {
        let said = "warning: w\nerror: e\n  detail\nhint: h\ncrash-loop: c\n  next: orch why\nerror[ORCH0001]: file\n";
        let output = format!("container a  Started\n{said}  | source\nweb-1  | error: of a program\n");
        assert_eq!(messages(&output), said);
    }
}
