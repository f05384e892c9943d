//! Makes the commands in a message act on the same host and stack as the command that prints it. After `orch -f prod.yaml --context eu up`,
//! a plain `orch rollback` would roll back another stack.

use std::sync::OnceLock;

use orch_notice::shell_word;

use crate::args::Global;

/// How a command begins in a sentence.
const OPENING: &str = "`orch ";
/// How a command begins inside another one.
const INNER_OPENING: &str = "$(orch ";

/// The options by which the user has chosen a host and a stack. A static, as the other settings of messages: any function may print one.
static SELECTION: OnceLock<Vec<Selector>> = OnceLock::new();

/// One option with its value.
#[derive(Debug)]
struct Selector {
    /// Its long name.
    option: &'static str,
    /// As it is typed.
    words: String,
    applies: Applies,
}

/// Whether the option with this long name applies to a command.
type Applies = fn(&str, &str) -> bool;

pub(crate) fn remember(global: &Global, applies: Applies) {
    SELECTION.get_or_init(|| selectors(global, applies));
}

fn selectors(global: &Global, applies: Applies) -> Vec<Selector> {
    let folder = global.project_directory.as_ref().map(|folder| folder.display().to_string());
    let options: [(&str, &str, &[String]); 7] = [
        ("context", "--context", global.context.as_slice()),
        ("host", "--host", global.host.as_slice()),
        ("file", "-f", &global.files),
        ("project-directory", "--project-directory", folder.as_slice()),
        ("env-file", "--env-file", &global.env_files),
        ("project-name", "-p", global.project_name.as_slice()),
        ("copy", "--copy", global.copy.as_slice()),
    ];

    let mut selectors = Vec::new();
    // A file from the standard input cannot be named again.
    for (option, flag, values) in options.into_iter().filter(|(_, _, values)| values.iter().all(|value| value != "-")) {
        selectors.extend(values.iter().map(|value| Selector {
            option,
            words: format!("{flag} {}", shell_word(value)),
            applies,
        }));
    }
    selectors
}

/// A sentence with the selection in each of its commands.
pub fn in_sentence(text: &str) -> String {
    complete(text, SELECTION.get().map_or(&[], Vec::as_slice))
}

/// The same for a command that stands alone.
pub fn alone(command: &str) -> String {
    in_sentence(&format!("`{command}"))[1..].to_owned()
}

fn complete(text: &str, selection: &[Selector]) -> String {
    complete_after(INNER_OPENING, &complete_after(OPENING, text, selection), selection)
}

fn complete_after(opening: &str, text: &str, selection: &[Selector]) -> String {
    let mut pieces = text.split(opening);
    let mut completed = pieces.next().unwrap_or_default().to_owned();
    for rest in pieces {
        completed += opening;
        for selector in selection.iter().filter(|selector| is_needed(selector, rest)) {
            completed += &selector.words;
            completed.push(' ');
        }
        completed += rest;
    }
    completed
}

/// `rest`: the text after `orch`.
fn is_needed(selector: &Selector, rest: &str) -> bool {
    let words: Vec<&str> = rest.split(['`', '(', ')']).next().unwrap_or_default().split(' ').collect();
    let is_of_host = matches!(selector.option, "context" | "host");
    let own: &[&str] = if is_of_host { &["--context", "--host"] } else { &["-p", "--copy", "-f"] };
    if words.iter().any(|word| own.contains(word)) {
        return false;
    }

    // Options before the command have one value each.
    let mut command = &words[..];
    while let [option, _, later @ ..] = command
        && option.starts_with('-')
    {
        command = later;
    }
    (selector.applies)(selector.option, &command[..command.len().min(2)].join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn completed(typed: &str, text: &str) -> String {
        let cli = crate::grammar::parse(typed.split(' ')).unwrap();
        complete(text, &selectors(&cli.global, crate::grammar::takes_option))
    }

    #[test]
    fn inner_command_gets_the_context_too() {
        assert_eq!(
            completed("orch --context eu ls", "`orch -p shop snapshot push $(orch -p shop snapshot create)`"),
            "`orch --context eu -p shop snapshot push $(orch --context eu -p shop snapshot create)`"
        );
    }

    #[test]
    fn step_gets_the_options_that_choose_its_host_and_stack() {
        let typed = "orch --context eu -f a.yaml -p shop up";
        let cases = [
            (
                "`orch rollback` or `orch up -d`",
                "`orch --context eu -f a.yaml -p shop rollback` or `orch --context eu -f a.yaml -p shop up -d`",
            ),
            ("`orch volume rm data`", "`orch --context eu volume rm data`"),
            ("`orch -p wiki why db`", "`orch --context eu -p wiki why db`"),
            ("`orch context use default`", "`orch context use default`"),
            ("orch up", "orch up"),
        ];
        for (text, expected) in cases {
            assert_eq!(completed(typed, text), expected);
        }

        assert_eq!(completed("orch up", "`orch undo`"), "`orch undo`");
        assert_eq!(completed("orch -f it's.yaml up", "`orch undo`"), r"`orch -f 'it'\''s.yaml' undo`");
    }
}
