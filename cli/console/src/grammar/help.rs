//! The grammar as `--help` and the manual pages show it: each command with its examples, and only the options that apply to it.

use clap::{Arg, Command};

use super::sections::placed;
use super::shared_options::{Shown, shown};
use super::{FILE_ARGUMENT, PROJECT_ARGUMENT};

/// One command line each, with a comment after `#`. A line belongs to the first command of orch in it.
const EXAMPLES: &str = include_str!("examples.txt");

/// The grammar for an executable of this name.
pub fn command(executable: &str) -> Command {
    let mut root = super::command().bin_name(executable.to_owned());
    // This copies the global options into the commands.
    root.build();
    // The examples are not for the links `docker` and `docker-compose`.
    root.mut_subcommands(|command| described(command, "", !executable.starts_with("docker")))
}

/// Whether an option is a global one, or stands for one after the command.
pub(super) fn is_shared(arg: &Arg) -> bool {
    arg.is_global_set() || [FILE_ARGUMENT, PROJECT_ARGUMENT].contains(&arg.get_id().as_str())
}

fn described(command: Command, group: &str, has_examples: bool) -> Command {
    if command.get_name() == "help" {
        return command;
    }
    let name = format!("{group} {}", command.get_name()).trim_start().to_owned();
    let is_list = command.get_arguments().any(|arg| arg.get_long() == Some("no-trunc")) && !name.ends_with("stats");
    let command =
        command.mut_args(|arg| match arg.get_long().filter(|_| is_shared(&arg)).map(|it| shown(it, &name, is_list)) {
            Some(Shown::No) => arg.hide(true),
            Some(Shown::As(text)) => arg.help(text).help_heading(None),
            Some(Shown::Yes) | None => arg,
        });
    let command = command.mut_args(|arg| placed(arg, &name));

    let examples = examples(&command, &name);
    let command = if examples.is_empty() || !has_examples { command } else { command.after_help(text(&examples)) };
    command.mut_subcommands(|command| described(command, &name, has_examples))
}

/// The command lines of the command `name`, each with its comment.
pub(super) fn examples(command: &Command, name: &str) -> Vec<(&'static str, &'static str)> {
    let is_own = |line: &&str| {
        let mut words = line.split_whitespace().skip_while(|word| *word != "orch").skip(1);
        name.split(' ').all(|word| words.next() == Some(word))
            && words.next().is_none_or(|word| command.find_subcommand(word).is_none())
    };
    EXAMPLES.lines().filter(is_own).map(|line| line.split_once(" # ").unwrap_or((line, ""))).collect()
}

fn text(examples: &[(&str, &str)]) -> String {
    let entry = |(line, comment): &(&str, &str)| match *comment {
        "" => format!("  {line}"),
        _ => format!("  # {comment}\n  {line}"),
    };
    let entries: Vec<String> = examples.iter().map(entry).collect();
    format!("Example{}:\n{}", if entries.len() == 1 { "" } else { "s" }, entries.join("\n\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn help(words: &str) -> String {
        let line = format!("orch {words} --help");
        crate::grammar::parse(line.split(' ')).expect_err("it is help").to_string()
    }

    fn options(words: &str) -> Vec<String> {
        let text = help(words);
        let lines = text.lines().filter(|line| line.trim_start().starts_with('-') && !line.starts_with("       "));
        lines
            .filter_map(|line| line.split_whitespace().find(|word| word.starts_with("--")))
            .map(str::to_owned)
            .collect()
    }

    #[test]
    fn help_lists_only_the_options_that_apply() {
        assert_eq!(options("completion"), ["--help"]);
        assert_eq!(options("node promote"), ["--help", "--host", "--context"]);
        assert_eq!(options("context create"), ["--cert-path", "--description", "--host", "--help"]);
        let has = |words: &str, option: &str| options(words).iter().any(|it| it == option);
        assert!(has("up", "--dry-run") && has("up", "--profile") && has("up", "--file"));
        assert!(has("node drain", "--dry-run") && !has("node rm", "--dry-run") && !has("logs", "--dry-run"));
        assert!(has("down", "--all-resources") && has("watch", "--verbose") && has("image history", "--quiet"));
        assert!(has("container run", "--env-file") && !help("container run").contains("Stack options"));
    }

    fn without_example(command: &Command, name: &str, found: &mut Vec<String>) {
        for inner in command.get_subcommands().filter(|it| it.get_name() != "help" && !it.is_hide_set()) {
            let name = format!("{name} {}", inner.get_name()).trim_start().to_owned();
            if !inner.is_subcommand_required_set() && examples(inner, &name).is_empty() {
                found.push(name.clone());
            }
            without_example(inner, &name, found);
        }
    }

    #[test]
    fn every_command_has_an_example() {
        let mut found = Vec::new();
        without_example(&command("orch"), "", &mut found);
        assert_eq!(found, [""; 0], "add them to examples.txt");
        assert!(help("logs").contains("Examples:\n") && help("logs").contains("  orch logs -f web\n"));
    }

    #[test]
    fn every_example_is_a_valid_command_line() {
        for line in EXAMPLES.lines().filter(|line| !line.is_empty()) {
            let words = shlex::split(line).expect("its quotes are closed");
            let own = words
                .iter()
                .skip_while(|word| *word != "orch")
                .take_while(|word| !["|", ">", "<"].contains(&word.as_str()));
            let parsed = crate::grammar::parse(own).unwrap_or_else(|error| panic!("{line}: {error}"));
            assert!(!parsed.global.dry_run || crate::grammar::check_dry_run(&parsed.name).is_ok(), "{line}");
        }
    }
}
